//! Passes a driver's events to the receiving side of a catchup, and to the reads of its store.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};

use super::{Config, Host, Snapshot};
use crate::command::Command;
use crate::config::ConfigError;
use crate::event::{Event, Opened};
use crate::ids::{Index, PeerId, Sequence};
use crate::stream::catchup::cancel::Stopped;
use crate::stream::catchup::follower::{Follower as Transfer, Outcome};
use crate::stream::contents::Contents;
use crate::stream::repair::incomplete::Target;
use crate::stream::repair::rescan::SuspectRanges;
use crate::stream::repair::restore::{Restore, Restored};
use crate::stream::turn::{Peers, Turn};
use crate::stream::{Origins, decode_snapshot};
use crate::time::Time;
use crate::wire::{CatchupState, StreamConfig};

/// Brings a store up to one snapshot. See [the contract](super).
///
/// It reads the store, removes what the snapshot has deleted, and requests the rest. It also fetches
/// messages again that do not match the leader's digest or, given [`Config::peers`], that are lost.
#[derive(Debug)]
pub struct Follower {
    host: Host,
    contents: Contents,
    peers: Peers,
    phase: Phase,
    expected: Expected,
}

/// The snapshot's counters.
#[derive(Debug)]
struct Expected {
    index: Index,
    messages: u64,
    last: Sequence,
}

/// The state of a [`Follower`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Status<'a> {
    /// It waits for a peer or for its store.
    CatchingUp,
    /// The store durably has the messages of the snapshot, or of a later record.
    Done,
    /// Like `Done`, but the leader had reached this later state, and had removed some of the
    /// messages. Evict none by count or size before that record, or the replicas will differ.
    Overtaken(&'a CatchupState),
    /// The transfer has ended, but the store's count or last sequence is not the snapshot's. One of
    /// the two stores is incomplete or of another stream, or a nats-server has removed messages since.
    Differs,
    /// The store cannot be read or written, for this reason.
    Failed(&'a str),
}

#[derive(Debug)]
enum Phase {
    Reading(Box<Restore>),
    Receiving(Box<Transfer>),
    Done,
    Failed(Stopped),
}

impl Follower {
    /// Starts a catchup to `snapshot`, or continues the store's own if that is to a later one.
    /// Of `disk` it uses `store` and `only_adds`; the default describes an empty store.
    ///
    /// # Errors
    /// [`ConfigError`] if a limit or timer is zero, or the snapshot is invalid or exceeds the limits.
    pub fn new(
        now: Time,
        config: Config,
        disk: &Opened,
        snapshot: &Snapshot,
    ) -> Result<Self, ConfigError> {
        let Snapshot { index, term, ref state } = *snapshot;
        let invalid = |why| ConfigError { field: "snapshot".into(), why };
        if index == Index::ZERO || state.last == Sequence::MAX {
            return Err(invalid(
                "expected an index from 1 on, and a sequence after the last".into(),
            ));
        }
        let expected = Expected { index, messages: state.messages, last: state.last };
        let snapshot = decode_snapshot(&state.to_bytes(), &config.limits)
            .map_err(|error| invalid(error.to_string()))?;
        let (peers, stream) = (Peers::new(config.me, &config.peers), StreamConfig::default());
        let mut contents =
            Contents::new(config.group, config.sync.clone(), config.seed, &stream, 1);
        contents.await_store(Target { index, term, snapshot });
        let (mut host, only_adds) = (Host::new(config)?, disk.only_adds.as_ref());
        let turn =
            &mut Turn { context: &mut host.context(now), contents: &mut contents, peers: &peers };
        let phase = match Restore::open(turn, disk.store, only_adds, false, Sequence::ZERO) {
            Some(restore) => Phase::Reading(Box::new(restore)),
            None => Phase::indexed(turn),
        };
        Ok(Self { host, contents, peers, phase, expected })
    }

    /// Names the replica to request from, or `None` if it is unknown, as it is at first.
    pub fn set_leader(&mut self, now: Time, leader: Option<PeerId>) {
        let Self { host, contents, peers, phase, .. } = self;
        if core::mem::replace(&mut peers.leader, leader) != leader
            && let Phase::Receiving(transfer) = phase
        {
            transfer.leader_changed(&mut Turn { context: &mut host.context(now), contents, peers });
        }
    }

    /// Handles a message, the result of a disk command, or the deadline.
    pub fn handle(&mut self, now: Time, event: Event) {
        let Self { host, contents, peers, phase, .. } = self;
        match event {
            Event::Stored { through } => return contents.store.stored(through),
            Event::StoreSynced { through, .. } => contents.store.synced(through),
            Event::DeadlineReached => host.pace.work.free(now),
            _ => {}
        }
        let turn = &mut Turn { context: &mut host.context(now), contents, peers };
        let next = match (&mut *phase, event) {
            (Phase::Receiving(transfer), event) => receive(transfer, turn, event),
            (Phase::Reading(_) | Phase::Done, Event::StoreFailed { failure, .. }) => {
                Some(Phase::failed(failure.to_string()))
            }
            (Phase::Reading(restore), event) => read(restore, turn, event),
            (Phase::Failed(stopped), Event::Received { from, subject, reply, payload }) => {
                return stopped.handle_message(turn.context, from, &subject, reply, &payload);
            }
            (Phase::Failed(stopped), _) => return stopped.handle_deadline(turn.context),
            (Phase::Done, _) => None,
        };
        if let Some(next) = next {
            *phase = next;
        }
    }

    /// Returns the next command.
    pub fn poll(&mut self) -> Option<Command> {
        self.host.poll()
    }

    /// The time of the next timeout, retry or sync.
    pub fn deadline(&self) -> Option<Time> {
        let own = match &self.phase {
            Phase::Reading(restore) => restore.deadline(),
            Phase::Receiving(transfer) => transfer.deadline(&self.contents),
            Phase::Failed(stopped) => stopped.deadline(),
            Phase::Done => None,
        };
        own.into_iter().chain(self.host.pace.work.deadline()).min()
    }

    /// Whether the catchup has ended, and how.
    pub fn status(&self) -> Status<'_> {
        match &self.phase {
            Phase::Done if !self.contents.store.syncing() => {
                let Expected { index, messages, last } = self.expected;
                let differs = self.contents.differs_at(index, messages, last);
                match &self.contents.until {
                    Some(later) => Status::Overtaken(later),
                    None if differs => Status::Differs,
                    None => Status::Done,
                }
            }
            Phase::Failed(stopped) => Status::Failed(stopped.why()),
            _ => Status::CatchingUp,
        }
    }
}

impl Phase {
    /// The next phase once the index matches the store.
    fn indexed(turn: &mut Turn<'_, '_>) -> Self {
        if let Some(target) = turn.contents.awaited.take().filter(|it| it.is_needed(turn.contents))
        {
            let transfer = Transfer::start(turn, &mut Origins::default(), *target);
            return Self::Receiving(Box::new(transfer));
        }
        turn.contents.complete_snapshot(turn.context.out, turn.context.now);
        // An earlier run may have left unsynced changes.
        turn.contents.store.sync(turn.context.out);
        Self::Done
    }

    const fn failed(why: String) -> Self {
        Self::Failed(Stopped::new(why))
    }
}

/// Handles an event while the store is read. Returns the next phase, if this one ends.
fn read(restore: &mut Restore, turn: &mut Turn<'_, '_>, event: Event) -> Option<Phase> {
    let outcome = match event {
        Event::Read { load, messages, next } => restore.handle_read(turn, load, &messages, next),
        Event::MessagesLost { load, lost } if restore.reads(load) => {
            restore.handle_lost(turn, lost)
        }
        Event::LoadFailed { load, failure } if restore.reads(load) => {
            Err(format!("the store cannot be read: {failure}"))
        }
        Event::Received { from, subject, payload, .. } => {
            restore.handle_message(turn, from, &subject, &payload)
        }
        Event::DeadlineReached => restore.handle_deadline(turn),
        _ => return None,
    };
    match outcome {
        Ok(restored) => (restored == Restored::Fully).then(|| Phase::indexed(turn)),
        Err(why) => Some(Phase::failed(why)),
    }
}

/// Like [`read`], while the snapshot's messages arrive.
fn receive(transfer: &mut Transfer, turn: &mut Turn<'_, '_>, event: Event) -> Option<Phase> {
    let outcome = match event {
        Event::Received { from, subject, reply, payload } => {
            transfer.handle_message(turn, from, &subject, reply, &payload)
        }
        Event::StoreSynced { .. } => transfer.advance(turn),
        Event::DeadlineReached => transfer.handle_deadline(turn),
        Event::StoreFailed { failure, .. } => {
            return Some(Phase::Failed(transfer.handle_failure(turn, &failure.to_string())));
        }
        _ => None,
    };
    let Some(Outcome::Done { differing, .. }) = outcome else { return None };
    if differing.is_empty() {
        return Some(Phase::indexed(turn));
    }
    let suspect = SuspectRanges::new(turn.contents, &differing, turn.context.limits);
    let mut restore = Restore::rescan(turn.context, turn.contents, suspect);
    restore.read(turn);
    Some(Phase::Reading(Box::new(restore)))
}
