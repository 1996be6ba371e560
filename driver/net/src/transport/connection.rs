//! Frame I/O and connection errors, shared by both ends of every connection.

use std::io;

use bytes::BytesMut;
use serde::Serialize;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::body::{Hello, decode_one};
use super::frame::{self, Frame, FrameError, Kind};
use super::trust::explain;
use crate::text::printable;

/// Maximum frame size during the handshake, in bytes.
const HELLO_LIMIT: usize = 4096;
/// Bytes by which the read buffer grows at a time.
const READ_BLOCK: usize = 256 * 1024;
/// Minimum free space in the read buffer, in bytes. With less, the buffer grows before a read.
const MIN_READ_SPACE: usize = 16 * 1024;

/// The reason that a connection ended or could not be established.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ConnectionError {
    /// An operating system or TLS error.
    #[error(transparent)]
    Io(io::Error),
    /// The input is not a valid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The other side has the wrong identity, or belongs to another cluster.
    #[error("{0}")]
    Identity(String),
    /// The other side refused the connection for this reason.
    #[error("refused by the other side: {}", printable(.0))]
    Refused(String),
    /// The other side closed the connection.
    #[error("closed by the other side")]
    Closed,
    /// Nothing was received within this timeout.
    #[error("timed out: nothing received for {0:?}")]
    Timeout(std::time::Duration),
    /// A newer connection from the same peer replaced this one.
    #[error("replaced by a newer connection")]
    Replaced,
    /// The handshake was too slow, and was evicted in favour of newer connections.
    #[error("handshake evicted by newer connections")]
    Displaced,
    /// This node is shutting down.
    #[error("this node is shutting down")]
    Stopping,
    /// The peer was removed from this node's peers, or has a new address.
    #[error("the peer was removed, or has a new address")]
    Reconfigured,
}

impl From<io::Error> for ConnectionError {
    fn from(error: io::Error) -> Self {
        let rejected = error.get_ref().and_then(|inner| explain(inner.downcast_ref()?));
        rejected.map_or(Self::Io(error), |why| Self::Identity(printable(&why).into_owned()))
    }
}

/// Reads frames from a byte stream.
#[derive(Debug)]
pub(crate) struct FrameReader<R> {
    reader: R,
    buffer: BytesMut,
    limit: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(reader: R) -> Self {
        Self { reader, buffer: BytesMut::new(), limit: HELLO_LIMIT }
    }

    /// Returns the stream, and the input after the last frame.
    pub(crate) fn into_parts(self) -> (R, BytesMut) {
        (self.reader, self.buffer)
    }

    /// Sets the size limit for later frames from the maximum size of one item.
    pub(crate) fn set_max_item(&mut self, max_item: u64) {
        let max_item = usize::try_from(max_item).unwrap_or(usize::MAX);
        // A frame just below `FRAME_FULL` can still take one item of the maximum size.
        self.limit = max_item.saturating_add(super::frame::FRAME_FULL);
    }

    /// Returns the next complete frame in the buffer, or `None` if more input is needed.
    pub(crate) fn buffered_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        frame::decode(&mut self.buffer, self.limit)
    }

    /// Reads from the stream once. Cancel safe.
    pub(crate) async fn read_more(&mut self) -> Result<usize, ConnectionError> {
        if self.buffer.capacity() - self.buffer.len() < MIN_READ_SPACE {
            self.buffer.reserve(READ_BLOCK);
        }
        match self.reader.read_buf(&mut self.buffer).await {
            Ok(0) => Err(ConnectionError::Closed),
            Ok(length) => Ok(length),
            // TLS reports this for a close without `close_notify`. That is safe to accept, because
            // a truncated frame is never decoded.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(ConnectionError::Closed)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Waits for the next frame, without a timeout. Cancel safe.
    pub(crate) async fn next_frame(&mut self) -> Result<Frame, ConnectionError> {
        loop {
            if let Some(frame) = self.buffered_frame()? {
                return Ok(frame);
            }
            self.read_more().await?;
        }
    }

    /// Reads the other side's hello, which must be its first frame, and its login if it has one.
    pub(crate) async fn hello(&mut self) -> Result<(Hello, Option<String>), ConnectionError> {
        let frame = self.hello_frame().await?;
        match decode_one(&frame) {
            Ok((hello, login)) => Ok((hello, Some(login))),
            Err(_) => Ok((decode_one(&frame)?, None)),
        }
    }

    /// Reads a frame of the handshake.
    pub(super) async fn hello_frame(&mut self) -> Result<Frame, ConnectionError> {
        let frame = self.next_frame().await?;
        match frame.kind {
            Kind::Hello => Ok(frame),
            Kind::Refusal => Err(ConnectionError::Refused(decode_one(&frame)?)),
            found => Err(FrameError::Unexpected { found }.into()),
        }
    }
}

/// Writes and flushes one frame.
pub(crate) async fn write_frame<T: Serialize>(
    writer: &mut (impl AsyncWrite + Unpin),
    kind: Kind,
    values: &[T],
) -> Result<(), ConnectionError> {
    let mut buffer = BytesMut::new();
    frame::encode(&mut buffer, kind, values)?;
    writer.write_all(&buffer).await?;
    writer.flush().await?;
    Ok(())
}

/// Writes a hello, with a `USER:PASSWORD` if there is one.
pub(super) async fn write_hello(
    writer: &mut (impl AsyncWrite + Unpin),
    hello: &Hello,
    login: Option<String>,
) -> Result<(), ConnectionError> {
    match login {
        Some(login) => write_frame(writer, Kind::Hello, &[(hello, login)]).await,
        None => write_frame(writer, Kind::Hello, &[hello]).await,
    }
}
