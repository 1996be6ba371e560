//! `jetwake shadow`: compares the replicas of a stream in a NATS cluster, and keeps a local copy.
//!
//! `source.rs` finds the servers that have a replica, `replica.rs` reads each server's own store,
//! `compare.rs` finds divergences, and `copy.rs` stores the majority's version. `follow.rs` runs
//! the comparison as servers leave and return.

mod compare;
mod copy;
mod follow;
mod replica;
mod source;

use std::collections::BTreeMap;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use async_nats::{Event, ServerError};
use jetwake::command::Message;
use jetwake::ids::Sequence;
use jetwake::limits::Limits;
use jetwake::time::Time;
use jetwake::wire::StreamMessage;
use serde::Serialize;
use thiserror::Error;
use tokio::sync::mpsc;

use crate::nats_client;
use crate::text::printable;
use crate::transport::nats::{NatsAccess, NatsError};
use copy::Copy;
use follow::Comparator;
use source::Source;

pub(crate) use compare::Divergence;

/// Options for [`run`].
#[derive(Debug)]
pub struct ShadowOptions {
    /// The stream's name.
    pub stream: String,
    /// The directory of the local copy. If `None`, the servers are compared and nothing is stored.
    pub dir: Option<PathBuf>,
    /// Whether to stop after comparing the messages that the stream had at the start.
    pub once: bool,
    /// Whether to start at the first message, ignoring the progress saved in the copy.
    pub again: bool,
}

/// An event during a comparison. In JSON, an object whose single key names the variant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ShadowEvent {
    /// The set of compared servers changed.
    Compares {
        /// The servers that are read.
        servers: Vec<String>,
        /// The servers with a replica that are not read: unreachable, catching up, or excluded
        /// because they are missing the end of the stream.
        away: Vec<String>,
        /// The first sequence that is read.
        from: Sequence,
    },
    /// Replicas differ, and a second read confirmed it.
    Diverges(Divergence),
    /// The servers cannot be read at the moment. The comparison will retry.
    Waits {
        /// The cause.
        why: String,
    },
}

impl fmt::Display for ShadowEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Compares { servers, away, from } => {
                write!(f, "comparing {} from sequence {from}", servers.join(", "))?;
                match away.is_empty() {
                    true => Ok(()),
                    false => write!(f, ", without {}", away.join(", ")),
                }
            }
            Self::Diverges(divergence) => write!(f, "divergence at {divergence}"),
            Self::Waits { why } => write!(f, "retrying: {why}"),
        }
    }
}

/// The result of a comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Summary {
    /// Messages that were compared, each counted once.
    pub compared: u64,
    /// The last sequence that was compared.
    pub last: Sequence,
    /// The number of sequence ranges that differ.
    pub divergences: u64,
}

/// An error from comparing a stream or reading its copy.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ShadowError {
    /// The server is unreachable or rejected the connection.
    #[error(transparent)]
    Nats(#[from] NatsError),
    /// The user does not have a required permission.
    #[error("permission denied: {}", printable(.0))]
    Permission(String),
    /// JetStream is not available to this user.
    #[error("no response from JetStream: it is disabled for this account, or its servers are down")]
    NoJetStream,
    /// The stream does not exist, or was deleted.
    #[error("there is no stream {0:?} in this user's account")]
    NoStream(String),
    /// The stream has work queue or interest retention, so reading it would remove messages.
    #[error("stream {0:?} has work queue or interest retention: reading it would remove messages")]
    Consumed(String),
    /// The servers did not deliver the stream's messages.
    #[error("the stream cannot be read: {}", printable(.0))]
    Unread(String),
    /// The directory does not exist or does not contain a copy.
    #[error("{}: not a shadow copy", .0.display())]
    NoCopy(PathBuf),
    /// The copy cannot be read or written.
    #[error("shadow copy: {0}")]
    Copy(String),
    /// A callback failed, for example while writing output.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ShadowError {
    fn unread(why: impl fmt::Display) -> Self {
        Self::Unread(why.to_string())
    }
}

/// Compares the replicas until `stop` completes, and passes each event to `report`.
///
/// # Errors
/// [`ShadowError`]. Servers that become unreachable after the start are retried instead.
pub async fn run(
    access: &NatsAccess,
    options: ShadowOptions,
    report: impl FnMut(&ShadowEvent) -> io::Result<()>,
    stop: impl Future<Output = ()>,
) -> Result<Summary, ShadowError> {
    let (sender, mut refusals) = mpsc::unbounded_channel();
    let on_event = move |event: &Event| {
        if let Event::ServerError(ServerError::Other(why)) = event
            && why.contains("ermissions")
        {
            // The receiver is gone once the comparison has ended.
            let _ = sender.send(why.clone());
        }
    };
    let client = nats_client::connect(access, "jetwake shadow", on_event).await?;
    let follow = async {
        let source = Source::find(client, &options.stream).await?;
        let (mut copy, mut compared) = (None, BTreeMap::new());
        if let Some(dir) = &options.dir {
            let opened = copy.insert(Copy::open(dir)?);
            compared = opened.claim(source.name(), source.created())?;
        }
        if options.again {
            compared.clear();
        }
        let until = options.once.then(|| source.last());
        Comparator::new(source, copy, compared, report).run(until, stop).await
    };
    tokio::select! {
        biased;
        Some(why) = refusals.recv() => Err(ShadowError::Permission(why)),
        ended = follow => ended,
    }
}

/// Passes the messages of a copy to `take`, starting at `first`, until `take` returns false.
///
/// # Errors
/// [`ShadowError::NoCopy`], [`ShadowError::Copy`] if the copy belongs to another stream or cannot
/// be read, and any error from `take`.
pub async fn read_copy(
    dir: &Path,
    stream: &str,
    mut first: Sequence,
    mut take: impl FnMut(&Message) -> io::Result<bool>,
) -> Result<(), ShadowError> {
    let mut copy = Copy::existing(dir, stream)?;
    let limits = Limits::default();
    while first <= copy.last() {
        for stored in copy.read_from(first).await? {
            let record = StreamMessage::decode(&stored.record, &limits);
            let record = record.map_err(|error| ShadowError::Copy(error.to_string()))?;
            first = stored.sequence.next();
            let message = Message {
                sequence: stored.sequence,
                time: Time::from_nanos(u64::try_from(record.timestamp()).unwrap_or_default()),
                subject: record.share(record.subject()),
                header: record.share(record.header()),
                payload: record.share(record.payload()),
            };
            if !take(&message)? {
                return Ok(());
            }
        }
    }
    Ok(())
}
