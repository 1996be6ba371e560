//! `jetwake shadow`: holds what the servers of a cluster have of a stream against each other, and keeps
//! a copy of it elsewhere.
//!
//! `source.rs` knows which servers keep the stream, `replica.rs` reads each server's own store,
//! `compare.rs` says where they differ, `copy.rs` keeps what a majority has, and `follow.rs` goes on with
//! all that while servers come and go.

mod compare;
mod copy;
mod follow;
mod replica;
mod source;

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};

use async_nats::{Event, ServerError};
use jetwake::command::Message;
use jetwake::ids::Sequence;
use jetwake::limits::Limits;
use jetwake::time::Time;
use jetwake::wire::StreamMessage;
use serde::Serialize;
use thiserror::Error;
use tokio::sync::mpsc;

use crate::text::printable;
use crate::transport::nats::{NatsAccess, NatsError};
use copy::Copy;
use follow::Comparator;
use source::Source;

#[doc(hidden)]
pub use ShadowEvent as News;
pub use compare::Divergence;

/// What to compare.
#[derive(Debug)]
pub struct ShadowOptions {
    /// The stream.
    pub stream: String,
    /// Where to keep the copy; without it the servers are compared and nothing is kept.
    pub dir: Option<PathBuf>,
    /// Whether to end once all that the stream had at the start is compared.
    pub once: bool,
    /// Whether to compare from the first message on, also where the copy says that it was done.
    pub again: bool,
}

/// What there is to tell while servers are compared; as JSON an object with one field, which says what
/// it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ShadowEvent {
    /// These servers are compared from now on.
    Compares {
        /// Those that are read.
        servers: Vec<String>,
        /// Those that keep the stream too and are not read: silent, catching up, or left out since they
        /// lack the end of the stream.
        away: Vec<String>,
        /// The first sequence that is read.
        from: Sequence,
    },
    /// Replicas differ, and did so again a moment later.
    Diverges(Divergence),
    /// The servers cannot be read now, and are tried again.
    Waits {
        /// What they said.
        why: String,
    },
}

impl fmt::Display for ShadowEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Compares { servers, away, from } => {
                write!(f, "compares {} from sequence {from} on", servers.join(", "))?;
                match away.is_empty() {
                    true => Ok(()),
                    false => write!(f, ", without {}", away.join(", ")),
                }
            }
            Self::Diverges(divergence) => write!(f, "diverges at {divergence}"),
            Self::Waits { why } => write!(f, "tries again: {why}"),
        }
    }
}

/// What was found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Summary {
    /// Messages that were compared, each counted once.
    pub compared: u64,
    /// The last sequence that was compared.
    pub last: Sequence,
    /// Ranges of sequences that are not the same everywhere.
    pub divergences: u64,
}

/// Why a stream cannot be followed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ShadowError {
    /// There is no server, or it does not let us in.
    #[error(transparent)]
    Nats(#[from] NatsError),
    /// The user may not do what is needed.
    #[error("the server refuses what is needed for it: {}", printable(.0))]
    Permission(String),
    /// JetStream does not serve this user.
    #[error("no JetStream answers: this user's account has none, or its servers are not there")]
    NoJetStream,
    /// There is no such stream, or there is none any more.
    #[error("there is no stream {0:?} in this user's account")]
    NoStream(String),
    /// To read it would change it.
    #[error(
        "stream {0:?} lets messages go once consumers have them: reading it would take them from others"
    )]
    Consumed(String),
    /// The servers do not hand out what they have.
    #[error("the stream cannot be read: {}", printable(.0))]
    Unread(String),
    /// The folder is not there, or has something else in it.
    #[error("{}: has no copy of a stream", .0.display())]
    NoCopy(PathBuf),
    /// The copy cannot be read or written.
    #[error("the copy: {0}")]
    Copy(String),
    /// What was found could not be told.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ShadowError {
    fn unread(why: impl fmt::Display) -> Self {
        Self::Unread(why.to_string())
    }
}

/// Compares until `stop` comes true, and tells what there is to tell.
///
/// # Errors
/// [`ShadowError`]. Servers that go away later are waited for.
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
            // Nobody hears of what happens after the end.
            let _ = sender.send(why.clone());
        }
    };
    let client = access.connect("jetwake shadow", on_event).await?;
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

/// Hands out the messages of a copy from a sequence on, until `take` wants no more.
///
/// # Errors
/// [`ShadowError::NoCopy`], [`ShadowError::Copy`] if it is one of another stream or cannot be read, and what
/// `take` says.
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
