//! Passes a driver's events to the receiving side of a catchup, and to the reads of its store.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};

use super::verify::{Scope, Verdict, Verification};
use super::{Config, Snapshot, host_of, next_command};
use crate::command::Command;
use crate::config::ConfigError;
use crate::event::{Event, Opened};
use crate::ids::{Index, PeerId, Sequence};
use crate::internal::context::Host;
use crate::stream::catchup::cancel::Stopped;
use crate::stream::catchup::follower::{Follower as Transfer, Outcome};
use crate::stream::catchup::response::Route;
use crate::stream::contents::Contents;
use crate::stream::repair::incomplete::{Counters, Target};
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
    /// The snapshot's counters.
    expected: Counters,
    /// `None` once there is nothing to compare.
    inherited: Option<Inherited>,
}

/// The messages that the store had before its last request. They may be of another source.
#[derive(Debug)]
struct Inherited {
    /// The last one within the snapshot, or zero.
    last: Sequence,
    /// What the transfer has shown of its server.
    route: Option<Route>,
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
    /// The transfer has ended, but the store's count or last sequence is not the snapshot's, or it has
    /// another message or a later state than the leader. A report says which.
    /// One of the two stores is incomplete or of another stream, or a nats-server has removed messages since.
    Differs,
    /// The store cannot be read or written, or a message cannot be transferred, for this reason.
    Failed(&'a str),
}

#[derive(Debug)]
enum Phase {
    Reading(Box<Restore>),
    Receiving(Box<Transfer>),
    Verifying(Box<Verification>),
    Done,
    Differs,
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
        let expected = Counters::of(index, state);
        let snapshot = decode_snapshot(&state.to_bytes(), &config.limits)
            .map_err(|error| invalid(error.to_string()))?;
        let peers = Peers::new(config.me, &config.peers);
        // Nothing here consults message ids.
        let stream = StreamConfig { duplicate_window: -1, ..StreamConfig::default() };
        let mut contents = Contents::new(config.group, config.sync.clone(), config.seed, &stream);
        contents.await_store(Target { index, term, snapshot });
        let (mut host, only_adds) = (host_of(&config)?, disk.only_adds.as_ref());
        let turn =
            &mut Turn { context: &mut host.context(now), contents: &mut contents, peers: &peers };
        let phase = match Restore::open(turn, disk.store, only_adds, false, Sequence::ZERO) {
            Some(restore) => Phase::Reading(Box::new(restore)),
            None => Phase::indexed(turn),
        };
        let held = disk.store.filter(|_| matches!(phase, Phase::Reading(_)));
        let last = held.map_or(Sequence::ZERO, |mark| mark.last.min(expected.last));
        let inherited = Some(Inherited { last, route: None });
        let mut follower = Self { host, contents, peers, phase, expected, inherited };
        follower.verify(now);
        Ok(follower)
    }

    /// Names the replica to request from, or `None` if it is unknown, as it is at first.
    pub fn set_leader(&mut self, now: Time, leader: Option<PeerId>) {
        let Self { host, contents, peers, phase, .. } = self;
        if core::mem::replace(&mut peers.leader, leader) == leader {
            return;
        }
        let turn = &mut Turn { context: &mut host.context(now), contents, peers };
        match phase {
            Phase::Receiving(transfer) => _ = transfer.leader_changed(turn),
            Phase::Verifying(verification) => verification.leader_changed(turn),
            _ => {}
        }
    }

    /// Handles a message, the result of a disk command, or the deadline.
    pub fn handle(&mut self, now: Time, event: Event) {
        let Self { host, contents, peers, phase, inherited, .. } = self;
        match event {
            Event::Stored { through } => return contents.store.stored(through),
            Event::StoreSynced { through, .. } => contents.store.synced(through),
            Event::DeadlineReached => host.common.work.free(now),
            _ => {}
        }
        let turn = &mut Turn { context: &mut host.context(now), contents, peers };
        let next = match (&mut *phase, event) {
            (Phase::Receiving(transfer), event) => {
                let next = receive(transfer, turn, event);
                if next.is_some() && transfer.ended_bare {
                    *inherited = None;
                } else if let Some(inherited) = inherited {
                    inherited.route = transfer.route;
                    if next.is_some() {
                        inherited.last = inherited.last.max(transfer.uncompared);
                    }
                }
                next
            }
            (Phase::Verifying(verification), event) => {
                verification.handle(turn, event).map(|verdict| Phase::verified(turn, verdict))
            }
            (Phase::Reading(_) | Phase::Done, Event::StoreFailed { failure, .. }) => {
                Some(Phase::failed(failure.to_string()))
            }
            (Phase::Reading(restore), event) => read(restore, turn, event),
            (Phase::Failed(stopped), Event::Received { from, subject, reply, payload }) => {
                return stopped.handle_message(turn.context, from, &subject, reply, &payload);
            }
            (Phase::Failed(stopped), _) => return stopped.handle_deadline(turn.context),
            (Phase::Done | Phase::Differs, _) => None,
        };
        if let Some(next) = next {
            *phase = next;
        }
        self.verify(now);
    }

    /// Starts to compare the inherited messages, once the transfer has ended and is durable.
    fn verify(&mut self, now: Time) {
        let Self { host, contents, peers, phase, expected, inherited } = self;
        if matches!(phase, Phase::Done)
            && !contents.store.syncing()
            && let Some(Inherited { last, route }) = inherited.take()
            && let Some(scope) = Scope::of(*expected, contents, last)
        {
            let turn = &mut Turn { context: &mut host.context(now), contents, peers };
            *phase = Phase::Verifying(Box::new(Verification::start(turn, scope, route)));
        }
    }

    /// Returns the next command.
    pub fn poll(&mut self) -> Option<Command> {
        next_command(&mut self.host)
    }

    /// The time of the next timeout, retry or sync.
    pub fn deadline(&self) -> Option<Time> {
        let own = match &self.phase {
            Phase::Reading(restore) => restore.deadline(),
            Phase::Receiving(transfer) => transfer.deadline(&self.contents),
            Phase::Failed(stopped) => stopped.deadline(),
            Phase::Verifying(verification) => verification.deadline(),
            Phase::Done | Phase::Differs => None,
        };
        own.into_iter().chain(self.host.common.work.deadline()).min()
    }

    /// Whether the catchup has ended, and how.
    pub fn status(&self) -> Status<'_> {
        match &self.phase {
            Phase::Done if !self.contents.store.syncing() => match &self.contents.until {
                Some(later) => Status::Overtaken(later),
                None if !self.expected.may_precede(self.contents.counters()) => Status::Differs,
                None => Status::Done,
            },
            Phase::Differs => Status::Differs,
            Phase::Failed(stopped) => Status::Failed(stopped.why()),
            _ => Status::CatchingUp,
        }
    }
}

impl Phase {
    fn verified(turn: &mut Turn<'_, '_>, verdict: Verdict) -> Self {
        match verdict {
            Verdict::Agrees => Self::Done,
            Verdict::Differs(sequence) => {
                turn.report(format!("message {sequence} is not the leader's: the store is of another stream, or damaged"));
                Self::Differs
            }
            Verdict::IsAhead => {
                turn.report("the leader has not had the store's state: the store is of another stream, or the leader is behind".into());
                Self::Differs
            }
            Verdict::Failed(why) => Self::failed(why),
        }
    }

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
        Event::Received { from, subject, reply, payload } => {
            restore.handle_message(turn, from, &subject, reply, &payload)
        }
        Event::DeadlineReached => restore.handle_deadline(turn),
        _ => return None,
    };
    if let Some(why) = restore.obstacle(&turn.peers.others) {
        return Some(Phase::failed(why.into()));
    }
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
    if let Some(why) = transfer.obstacle.lasting(&turn.peers.others) {
        return Some(Phase::failed(why.into()));
    }
    let Some(Outcome::Done { differing, .. }) = outcome else { return None };
    if differing.is_empty() {
        return Some(Phase::indexed(turn));
    }
    let suspect = SuspectRanges::new(turn.contents, &differing, turn.context.limits);
    let mut restore = Restore::rescan(turn.context, turn.contents, suspect);
    restore.read(turn);
    Some(Phase::Reading(Box::new(restore)))
}
