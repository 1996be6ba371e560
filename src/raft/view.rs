//! What the parts of a member may read while they handle an event. They change only themselves.

use bytes::Bytes;

use super::{Log, Membership, Position, Subjects};
use crate::ids::{GroupId, GroupName, Index, PeerId, Term};
use crate::internal::allowances::Allowances;
use crate::internal::fitness::Fitness;
use crate::internal::outbox::Outbox;
use crate::internal::random::Random;
use crate::limits::{Limits, Timers};
use crate::time::Time;
use crate::wire::{AppendEntryBuilder, SnapshotId, SnapshotTransfer, TransferMessage, VoteRequest};

/// A member's identity, term, log and members, read-only.
pub(crate) struct View<'a> {
    pub(crate) group: GroupId,
    pub(crate) name: &'a GroupName,
    pub(crate) me: PeerId,
    pub(crate) subjects: &'a Subjects,
    pub(crate) term: Term,
    /// The highest term in which this member has voted or acknowledged anything.
    pub(crate) promised: Term,
    pub(crate) log: &'a Log,
    pub(crate) membership: &'a Membership,
    /// The last record dispatched to the state machine.
    pub(crate) dispatched: Index,
    pub(crate) has_only_jetwake_members: bool,
}

/// Borrows a member's [`View`]. Unlike a method, it leaves the other fields free to change.
macro_rules! view {
    ($member:ident) => {
        &$crate::raft::View {
            group: $member.group,
            name: &$member.name,
            me: $member.me,
            has_only_jetwake_members: $member.assigned || $member.self_managed,
            subjects: &$member.subjects,
            term: $member.terms.current(),
            promised: $member.terms.promised(),
            log: &$member.log,
            membership: &$member.membership,
            dispatched: $member.applies.dispatched(),
        }
    };
}

/// A [`View`], with the share of the `Context` that a part needs to issue commands.
pub(crate) struct Env<'a> {
    pub(crate) view: &'a View<'a>,
    pub(crate) now: Time,
    pub(crate) limits: &'a Limits,
    pub(crate) allowed: &'a Allowances,
    pub(crate) fitness: &'a Fitness,
    pub(crate) timers: &'a Timers,
    pub(crate) random: &'a mut Random,
    pub(crate) out: &'a mut Outbox,
}

/// Builds the [`Env`] for one call to a part.
macro_rules! lend {
    ($member:ident, $context:ident) => {
        &mut $crate::raft::Env {
            view: $crate::raft::view!($member),
            now: $context.now,
            limits: $context.limits,
            allowed: &$context.common.allowed,
            fitness: &$context.common.fitness,
            timers: $context.timers,
            random: $context.random,
            out: $context.out,
        }
    };
}
pub(super) use {lend, view};

impl View<'_> {
    /// Encodes the record that follows the log's last.
    pub(super) fn next_record(&self, entries: AppendEntryBuilder, term: Term) -> Bytes {
        let last = self.log.last();
        entries.finish(self.me, term, self.log.commit(), last.term, last.index, Term::ZERO)
    }

    pub(super) fn heartbeat(&self) -> Bytes {
        self.next_record(AppendEntryBuilder::new(), self.term)
    }

    /// Encodes a vote request with the end of this log.
    pub(super) fn vote_request(&self, term: Term) -> Bytes {
        let Position { term: last_term, index: last_index } = self.log.last();
        VoteRequest { term, last_term, last_index, candidate: self.me }.to_bytes()
    }

    /// Encodes a message of a chunked snapshot transfer.
    pub(super) fn transfer(&self, snapshot: SnapshotId, body: TransferMessage) -> Bytes {
        SnapshotTransfer { sender: self.me, term: self.term, snapshot, body }.to_bytes()
    }
}
