//! Stream catchup on its own: a [`Leader`] sends a [`Follower`] the messages of a [`Snapshot`].
//!
//! The two are the state machines that a node's streams run, without Raft. They use nats-server's
//! subjects and formats. `examples/catchup.rs` connects a pair.
//!
//! # The contract
//!
//! Neither does I/O or reads a clock. A driver repeats three calls, with a time that never decreases:
//!
//! 1. `poll` returns the next [`Command`]. Call it until it returns `None`,
//!    after `new` and after each input.
//! 2. `deadline` returns when to send `Event::DeadlineReached`.
//! 3. `handle` takes one [`Event`](crate::event::Event), and ignores those not named here.
//!
//! | Command | The driver | Event |
//! |---|---|---|
//! | `Send` | sends the message, which may be lost, duplicated or overtaken | `Received`, on the peer |
//! | `Subscribe`, `Unsubscribe` | selects messages, unless it passes on all | |
//! | `Read` | reads stored messages | `Read`, `LoadFailed` or `MessagesLost` |
//! | `Store` (follower) | writes a change with its mark, in order | `Stored` or `StoreFailed` |
//! | `SyncStore` (follower) | makes the changes durable | `StoreSynced` or `StoreFailed` |
//! | `Report` | logs it | |
//!
//! # Guarantees
//!
//! * The follower acknowledges only durable messages, and stores only those that it requested.
//! * It retries until it has them all, or [fails](Status::Failed) on one that no replica can send.
//!   After a crash, a new follower continues from the store.
//! * It holds up to one window of early messages, and the leader sends only the lost ones again.
//! * [`Status::Done`] means that the stores agree. The two compare digests of the messages that the
//!   follower had before its last request, which another source may have sent.
//!   Both read those once, with a round trip for each [`Limits::load`], so even a
//!   complete store needs the leader. nats-server has no digests, and only the count and
//!   the last sequence are then certain. A snapshot without any sequence accepts any later store.
//! * It makes progress on any link that carries one message within [`Timers::catchup_silence`]. The leader
//!   sends at the rate that it measures, so its deadline matters too.
//! * The leader sends at most one read beyond [`Limits::stream_catchup_bytes`] without an ack.
//! * The same seed and inputs produce the same commands, and no input causes a panic.
//!
//! The transport must not alter messages.

mod follower;
mod leader;
mod verify;

use alloc::vec::Vec;

use crate::command::Command;
use crate::config::{ConfigError, check_nonzero};
use crate::ids::{ByteCount, GroupId, GroupName, Index, PeerId, Term};
use crate::internal::context::Host;
use crate::limits::{Limits, Timers};
use crate::stream::sync_subject;
use crate::subject::Subject;
use crate::wire::StreamState;

pub use follower::{Follower, Status};
pub use leader::Leader;

/// The settings of either side.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// This replica.
    pub me: PeerId,
    /// The other replicas. A follower tries them in turn if the leader is unknown or fails.
    pub peers: Vec<PeerId>,
    /// The subject of the stream's sync requests.
    pub sync: Subject,
    /// The group that disk commands and reports name.
    pub group: GroupId,
    /// The source of inbox names. It must differ for each replica and each start.
    pub seed: u64,
    /// The limits on reads, decoding and bytes in flight. The store's size is the driver's concern.
    pub limits: Limits,
    /// The timeouts, of which those named `catchup_*` apply.
    pub timers: Timers,
}

impl Config {
    /// Creates the default settings, with the sync subject that a node uses for this group.
    pub fn new(name: &GroupName, me: PeerId, peers: &[PeerId], seed: u64) -> Self {
        let (limits, timers, sync) = (Limits::default(), Timers::default(), sync_subject(name));
        Self { me, peers: peers.into(), sync, group: GroupId(0), seed, limits, timers }
    }
}

/// A stream's state after a record of its log. Without a log, any rising version serves as the index.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Snapshot {
    /// The index of the record, from 1 on.
    pub index: Index,
    /// Its term.
    pub term: Term,
    /// The stream's counters and deleted sequences. See [`StreamState::of_messages`].
    pub state: StreamState,
}

impl Snapshot {
    /// Creates a snapshot.
    pub const fn new(index: Index, term: Term, state: StreamState) -> Self {
        Self { index, term, state }
    }
}

/// The state that a node otherwise lends to its streams.
fn host_of(config: &Config) -> Result<Host, ConfigError> {
    check_nonzero(&config.limits, &config.timers)?;
    if config.limits.members == 0 {
        let why = "found 0, expected at least 1".into();
        return Err(ConfigError { field: "limits.members".into(), why });
    }
    let limits = Limits { stored_bytes: ByteCount::MAX, ..config.limits.clone() };
    Ok(Host::new(limits, config.timers.clone(), config.seed))
}

/// The next command. Results need no routing to a group, so the outbox forgets its id.
fn next_command(host: &mut Host) -> Option<Command> {
    host.out.pop().inspect(|command| match *command {
        Command::Read { id, .. } => _ = host.out.take_load(id),
        Command::Store { id, .. } => _ = host.out.take_store(id),
        _ => {}
    })
}
