//! The core's side of a plain group: committed entries are dispatched to the driver unchanged.

use alloc::collections::VecDeque;
use alloc::format;

use bytes::Bytes;

use super::group::StateMachine;
use super::lag::Lag;
use super::refusal;
use super::routing::{LABEL, NEVER};
use super::sweep::Sweep;
use crate::command::{CheckpointUpdate, Command, Report, Success};
use crate::event::SessionCapacity;
use crate::ids::{GroupId, Index, RequestId};
use crate::internal::context::Context;
use crate::internal::outbox::Outbox;
use crate::internal::response::Response;
use crate::machine::{SessionId, identity_of};
use crate::raft::{Committed, Installed, Raft};
use crate::time::Time;
use crate::wake::earliest;
use crate::wire::{ApiError, EntryKind};

/// The times that the state machine is asked for a requested snapshot, one heartbeat apart.
const SNAPSHOT_ATTEMPTS: u8 = 10;

/// The condition under which a replica takes proposals and linearizable reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Tenure {
    /// A configured group cannot be deleted, and always does.
    #[default]
    Permanent,
    /// A deleted group of the same name may still serve.
    Held,
    /// A placed group needs its server's lease, because it may have a successor.
    Leased,
}

impl Tenure {
    /// Ends the wait for a predecessor. A group with entries has served before, so some leader has waited.
    pub(super) fn release(&mut self) {
        if *self == Self::Held {
            *self = Self::Leased;
        }
    }

    /// Refuses a request that the replica must not serve now. Its sender may repeat it.
    pub(super) fn check(self, context: &Context<'_>) -> Result<(), ApiError> {
        match self {
            Self::Permanent => Ok(()),
            Self::Leased
                if context.common.fitness.lease_end.is_none_or(|end| context.now < end) =>
            {
                Ok(())
            }
            Self::Leased | Self::Held => Err(ApiError::CLUSTER_NOT_LEADER),
        }
    }

    /// Streams have their own [fence](super::view::View::is_fenced).
    pub(super) fn of(machine: &StateMachine) -> Self {
        if let StateMachine::Plain(plain) = machine { plain.tenure } else { Self::Permanent }
    }
}

/// The pending proposals of a plain group, and the progress of its state machine.
#[derive(Debug, Default)]
pub(crate) struct Plain {
    /// The undispatched entries of this leadership, in order. `None` stands for one that no local client
    /// waits for, or that continues a batch.
    waiting: VecDeque<Option<Proposal>>,
    sweep: Sweep,
    pub(crate) lag: Lag,
    pub(super) tenure: Tenure,
    pub(super) sessions: Option<SessionCapacity>,
    /// Whether the state machine has named this group as its own.
    pub(super) is_identified: bool,
    /// The last record that the state machine held at its start, until the log is known to have it.
    pub(super) recovered: Index,
    /// Whether the state machine holds any record.
    pub(super) has_state: bool,
    /// The bytes in `unprocessed` at which dispatching waits; `None` if it never does.
    pub(super) window: Option<u64>,
    /// The dispatched records that are not processed, with their sizes, and the sum of those.
    unprocessed: (VecDeque<(Index, u64)>, u64),
    requested: Option<RequestedSnapshot>,
}

/// A local client's proposal.
#[derive(Debug)]
struct Proposal {
    id: RequestId,
    /// The time at which its outcome is reported as unknown.
    until: Time,
    /// The number of its entries, if it is a batch.
    batch: Option<usize>,
}

/// A snapshot that a client waits for.
#[derive(Debug)]
struct RequestedSnapshot {
    /// The record that it must cover.
    through: Index,
    /// The time at which to ask the state machine again; `None` while a snapshot is in progress.
    ask_at: Option<Time>,
    attempts: u8,
}

impl Plain {
    /// Proposes a local client's entry, to respond once it is committed.
    pub(super) fn propose(
        &mut self,
        context: &mut Context<'_>,
        raft: &mut Raft,
        (id, until): (RequestId, Time),
        entry: &Bytes,
    ) -> Result<(), ApiError> {
        self.append(context, raft, None, entry)?;
        self.sweep.include(until);
        self.waiting.push_back(Some(Proposal { id, until, batch: None }));
        Ok(())
    }

    /// Like [`propose`](Self::propose), for entries that share a record and a response.
    pub(super) fn propose_batch(
        &mut self,
        context: &mut Context<'_>,
        raft: &mut Raft,
        id: RequestId,
        entries: &mut [Bytes],
    ) -> Result<(), ApiError> {
        let (count, max) = (entries.len(), usize::from(context.limits.append_entry_entries));
        if !(1..=max).contains(&count) {
            let description = format!("found {count} entries, expected 1 to {max}").into();
            return Err(ApiError { description, ..ApiError::BAD_REQUEST });
        }
        self.tenure.check(context)?;
        self.check_room(context)?;
        for entry in &mut *entries {
            if let Some(opening) = self.opening(context, raft, entry) {
                *entry = opening;
            }
        }
        let entries = entries.iter().map(|entry| (EntryKind::Normal, &entry[..]));
        raft.propose_together(context, entries).map_err(refusal)?;
        self.waiting.push_back(Some(Proposal { id, until: NEVER, batch: Some(count) }));
        self.waiting.extend((1..count).map(|_| None));
        Ok(())
    }

    /// Queues an entry for the log, after its sender's label if it has one.
    pub(super) fn append(
        &self,
        context: &mut Context<'_>,
        raft: &mut Raft,
        label: Option<&[u8]>,
        entry: &Bytes,
    ) -> Result<(), ApiError> {
        self.tenure.check(context)?;
        self.check_room(context)?;
        let opening = self.opening(context, raft, entry);
        let entry = (EntryKind::Normal, &opening.as_ref().unwrap_or(entry)[..]);
        let proposed = match label {
            Some(label) => raft.propose_together(context, [(LABEL, label), entry].into_iter()),
            None => raft.propose_together(context, [entry].into_iter()),
        };
        proposed.map_err(refusal)
    }

    /// The entry to log in place of one that opens a session.
    fn opening(&self, context: &mut Context<'_>, raft: &Raft, entry: &Bytes) -> Option<Bytes> {
        let capacity = self.sessions.filter(|_| *entry == SessionId::OPEN)?;
        // A node may restart with the same seed.
        let seed = context.random.bits() ^ context.now.as_nanos() ^ identity_of(raft.name());
        Some(SessionId::opening(capacity.sessions, seed))
    }

    /// Responds to the proposals whose time has ended. They may still be committed.
    pub(super) fn expire(&mut self, context: &mut Context<'_>) {
        if self.waiting.is_empty() {
            self.sweep = Sweep::default();
        } else if self.sweep.is_due(context.now) {
            let late =
                self.waiting.iter_mut().filter_map(|it| it.take_if(|it| it.until <= context.now));
            late.for_each(|it| {
                context.out.answer(it.id, Response::error(ApiError::CLUSTER_NOT_AVAIL))
            });
            self.sweep = Sweep::after(context, self.waiting.iter().flatten().map(|it| it.until));
        }
    }

    /// Continues with the state machine of a replica that was set aside.
    pub(super) const fn succeed(&mut self, old: &Self) {
        (self.window, self.sessions) = (old.window, old.sessions);
        self.has_state = old.has_state;
        self.lag.is_watched = old.lag.is_watched;
    }

    /// Refuses a proposal if too many wait for a slow state machine.
    fn check_room(&self, context: &Context<'_>) -> Result<(), ApiError> {
        let is_full =
            self.window.is_some() && self.waiting.len() >= context.limits.publishes_in_flight;
        if is_full { Err(ApiError::INSUFFICIENT_RESOURCES) } else { Ok(()) }
    }

    /// Notes the state machine's progress. Returns whether it takes another record.
    pub(super) fn processed(&mut self, through: Index) -> bool {
        let (records, total) = &mut self.unprocessed;
        while let Some((_, bytes)) = records.pop_front_if(|(index, _)| *index <= through) {
            *total -= bytes;
        }
        self.window.is_none_or(|window| records.is_empty() || *total < window)
    }

    /// Halts a member whose state machine holds records that its complete log does not. The two then
    /// belong to different histories.
    pub(super) fn check_recovered(&mut self, context: &mut Context<'_>, raft: &mut Raft) {
        if self.recovered > Index::ZERO && !raft.is_opening() && raft.is_intact() {
            let (applied, last) = (core::mem::take(&mut self.recovered), raft.last_index());
            self.tenure.release();
            if applied > last {
                let why = format!(
                    "the state machine has applied record {applied}, but the group's log ends at \
                     {last}: delete the state machine's data"
                );
                raft.stop(context, why);
            }
        }
    }

    /// Requests a snapshot of the dispatched records.
    pub(super) fn request_snapshot(&mut self, raft: &Raft) {
        let through = raft.handed().index;
        self.requested = Some(RequestedSnapshot { through, ask_at: None, attempts: 0 });
    }

    /// Asks the state machine for the requested snapshot. Returns whether it is on disk, or `None`
    /// while that is open.
    pub(super) fn settle_snapshot(
        &mut self,
        context: &mut Context<'_>,
        group: GroupId,
        raft: &Raft,
    ) -> Option<bool> {
        let requested = self.requested.as_mut()?;
        let is_done = raft.log().base().index >= requested.through;
        if !is_done && !raft.is_halted() {
            if raft.snapshotting() {
                requested.ask_at = None;
                return None;
            }
            if requested.ask_at.is_some_and(|due| context.now < due) {
                return None;
            }
            if requested.attempts < SNAPSHOT_ATTEMPTS {
                requested.attempts += 1;
                requested.ask_at = Some(context.now + context.timers.heartbeat);
                let news = CheckpointUpdate::Wanted { frees: raft.compactable() };
                context.out.push(Command::Checkpoint { group, news });
                return None;
            }
        }
        self.requested = None;
        Some(is_done)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let snapshot = self.requested.as_ref().and_then(|it| it.ask_at);
        earliest!(snapshot, self.timeout(), self.lag.deadline())
    }

    /// The time at which a proposal may expire.
    pub(super) fn timeout(&self) -> Option<Time> {
        self.sweep.0.filter(|time| *time < NEVER)
    }

    /// Records an accepted proposal that another member forwarded.
    pub(super) fn forwarded(&mut self) {
        self.waiting.push_back(None);
    }

    /// Dispatches a committed record, and responds to the clients that proposed its entries.
    /// Returns whether it had entries to dispatch.
    pub(super) fn apply(
        &mut self,
        group: GroupId,
        committed: &Committed,
        own: bool,
        out: &mut Outbox,
    ) -> bool {
        let entries = committed.entry.entries.data_of(EntryKind::Normal);
        if own {
            let index = committed.index;
            for position in 0..entries.len() {
                if let Some(Some(Proposal { id, batch, .. })) = self.waiting.pop_front() {
                    let success = match batch {
                        None => Success::Committed { index, position },
                        Some(count) => Success::CommittedBatch { index, position, count },
                    };
                    out.answer(id, success.into());
                }
            }
        }
        let any = !entries.is_empty();
        if any {
            self.has_state = true;
            self.tenure.release();
            if self.window.is_some() {
                self.unprocessed.0.push_back((committed.index, committed.record.len() as u64));
                self.unprocessed.1 += committed.record.len() as u64;
            }
            out.push(Command::Apply { group, index: committed.index, entries });
        }
        any
    }

    /// Dispatches a snapshot, or one chunk of it.
    pub(super) fn install(&mut self, group: GroupId, installed: Installed, out: &mut Outbox) {
        let Installed { position, offset, data, last } = installed;
        self.has_state = true;
        self.tenure.release();
        let index = position.index;
        out.push(match (offset, last) {
            (0, true) => Command::ApplySnapshot { group, index, data },
            _ => Command::ApplySnapshotPart { group, index, offset, part: data, last },
        });
    }

    /// Fails all pending proposals. The next leader may or may not commit them.
    pub(super) fn leadership_lost(&mut self, out: &mut Outbox) {
        for Proposal { id, .. } in self.waiting.drain(..).flatten() {
            out.answer(id, Response::error(ApiError::CLUSTER_NOT_AVAIL));
        }
    }
}

/// Halts a member whose state machine has data that `why` shows may be another group's.
pub(super) fn refuse_state(context: &mut Context<'_>, group: GroupId, raft: &mut Raft, why: &str) {
    let why = format!("the state machine's data {why}: delete it, and restart the server");
    context.out.report(group, Report::ForeignState(why.clone()));
    raft.stop(context, why);
}
