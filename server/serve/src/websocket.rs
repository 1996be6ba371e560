//! WebSocket (RFC 6455) as a stream of bytes. NATS gives the borders of its messages no meaning.
//!
//! tungstenite supplies the handshake and the frames' format. Its message layer is not used, because
//! that holds each message whole: a browser sends any number of operations in one, and the router
//! could neither count that memory nor pause the sender.

mod cookies;
pub(crate) mod frames;
pub(crate) mod upgrade;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

use self::frames::{Decoder, unmask};

/// Maximum payload of a frame to a client.
const FRAME_BYTES: usize = 64 * 1024;

/// A connection after its upgrade. It holds at most one frame of output, and no data of its input.
pub(crate) struct Framed<S, R> {
    stream: S,
    pub(crate) decoder: Decoder,
    /// The unwritten part of a frame.
    output: Bytes,
    /// Returns the router's reason for closing the connection. `None` once that has been sent.
    reason: Option<R>,
}

/// Upstream: `wsEnqueueCloseMessage` in `websocket.go`.
fn close_code(reason: &str) -> CloseCode {
    match reason {
        "Client Closed" => CloseCode::Normal,
        "Server Shutdown" | "Stale Connection" => CloseCode::Away,
        "Protocol Violation" | "Parser Error" | "Unknown Protocol Operation" => CloseCode::Protocol,
        "Maximum Payload Violation" => CloseCode::Size,
        _ => CloseCode::Policy,
    }
}

impl<S: AsyncWrite + Unpin, R> Framed<S, R> {
    pub(crate) fn new(stream: S, reason: R) -> Self {
        Self { stream, decoder: Decoder::default(), output: Bytes::new(), reason: Some(reason) }
    }

    /// The end of a connection that this server has opened.
    pub(crate) fn to_server(stream: S, reason: R) -> Self {
        let mut this = Self::new(stream, reason);
        this.decoder.is_from_server = true;
        this
    }

    /// Makes the next frame from the start of these parts, and returns the length of its payload.
    fn frame(&mut self, opcode: OpCode, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let length = parts.iter().map(|it| it.len()).sum::<usize>().min(FRAME_BYTES);
        let mask = self
            .decoder
            .is_from_server
            .then(|| (jetwake_net::internals::randomness::draw() as u32).to_le_bytes());
        let header = FrameHeader { opcode, mask, ..FrameHeader::default() };
        let end = header.len(length as u64) + length;
        let mut frame = Vec::with_capacity(end);
        header.format(length as u64, &mut frame).map_err(io::Error::other)?;
        for part in parts {
            frame.extend_from_slice(&part[..part.len().min(end - frame.len())]);
        }
        if let Some(mut mask) = mask {
            unmask(&mut frame[end - length..], &mut mask);
        }
        self.output = frame.into();
        Ok(length)
    }

    /// Writes and flushes the current frame, and the answer to the last ping.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while !self.output.is_empty() {
                match ready!(Pin::new(&mut self.stream).poll_write(context, &self.output))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    length => self.output.advance(length),
                }
            }
            self.output = Bytes::new();
            let Some(ping) = self.decoder.ping.take().filter(|_| self.reason.is_some()) else {
                return Pin::new(&mut self.stream).poll_flush(context);
            };
            self.frame(OpCode::Control(Control::Pong), &[IoSlice::new(&ping)])?;
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin, R: Unpin> AsyncRead for Framed<S, R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let _ = self.poll_send(context)?;
        // After its own close frame, the server discards input until the client has seen that.
        if self.decoder.end.is_some() && self.reason.is_some() {
            return Poll::Ready(Ok(()));
        }
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        if buffer.filled().len() > start {
            let length = self.decoder.decode(&mut buffer.filled_mut()[start..]);
            buffer.set_filled(start + length);
            // An empty result would mean the end. Other connections get a turn before the next read.
            if length == 0 {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin, R: FnOnce() -> &'static str + Unpin> AsyncWrite for Framed<S, R> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_send(context))?;
        Poll::Ready(self.frame(OpCode::Data(Data::Binary), parts))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        if let Some(reason) = self.reason.take().map(|reason| reason()) {
            let code = u16::from(close_code(reason)).to_be_bytes();
            self.frame(
                OpCode::Control(Control::Close),
                &[&code, reason.as_bytes()].map(IoSlice::new),
            )?;
            ready!(self.poll_send(context))?;
        }
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
