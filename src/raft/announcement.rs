//! Decides when a leader tells its followers of a commit that no further record follows.
//!
//! A client that waits for each response would cost every follower two messages for each record. A
//! follower without a waiting reader therefore marks its acks as *patient*. While all followers are, the
//! leader leaves the commit index to its next record, or announces it after a short delay. A follower that
//! gets a reader repeats its ack without the mark.
//!
//! Only the time at which followers apply a record depends on this.

use super::{Context, Raft, State};
use crate::ids::Index;
use crate::limits::Timers;
use crate::subject::Subject;
use crate::time::Time;

/// The reply subject of a patient ack. Nobody sends to it, and earlier releases ignore it.
const PATIENT: &str = "$NRG.LATER";
/// The longest delay of an announcement is a heartbeat interval divided by this.
const DELAYS_PER_HEARTBEAT: u32 = 200;

/// Whether an ack with this reply subject is patient.
pub(super) fn is_patient(reply: Option<&Subject>) -> bool {
    reply.is_some_and(|reply| reply.as_bytes() == PATIENT.as_bytes())
}

/// The leader's side.
#[derive(Debug, Default)]
pub(super) struct Announcement {
    /// The commit index last sent to the followers.
    pub(super) sent: Index,
    /// The time until which a later one may wait. A record does not reset it, so that a busy group seldom
    /// changes its timer. It is [`Time::ZERO`] if none may, which keeps every group smaller than an `Option`.
    deferred_until: Time,
}

impl Announcement {
    pub(super) const fn new(sent: Index) -> Self {
        Self { sent, deferred_until: Time::ZERO }
    }

    /// Notes a patient ack of a new record.
    pub(super) fn defer(&mut self, context: &Context<'_>) {
        let delay = context.timers.heartbeat / DELAYS_PER_HEARTBEAT;
        self.deferred_until = self.deadline().unwrap_or(context.now + delay);
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        (self.deferred_until > Time::ZERO).then_some(self.deferred_until)
    }

    pub(super) fn deadline_reached(&mut self, now: Time) {
        if self.deferred_until <= now {
            self.deferred_until = Time::ZERO;
        }
    }

    /// Whether the leader must announce this commit index now.
    pub(super) fn is_due(&self, commit: Index, all_are_patient: impl FnOnce() -> bool) -> bool {
        self.sent < commit && !(self.deadline().is_some() && all_are_patient())
    }
}

/// A follower's side: the readers that wait until it applies records.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    /// The time until which more of them are expected.
    until: Time,
    /// The last record with a patient ack.
    deferred: Index,
}

impl Readers {
    /// The reply subject for this member's ack of a record.
    pub(super) fn ack_mark(&mut self, context: &Context<'_>, index: Index) -> Option<Subject> {
        (context.common.defers_commits && self.until <= context.now).then(|| {
            self.deferred = index;
            Subject::from_static(PATIENT)
        })
    }

    /// Whether a leader that was lost a moment ago may have kept a commit from this member. A reader then
    /// waits for the next leader, or it would miss a message whose publisher has its ack.
    pub(crate) fn may_miss_commit(raft: &Raft, now: Time, timers: &Timers) -> bool {
        raft.log.commit() < raft.readers.deferred.min(raft.log.last().index)
            && now.since(raft.leader_seen) < timers.election_min
    }

    /// Whether a reader must call [`arrive`](Self::arrive).
    pub(crate) fn are_unexpected(raft: &Raft, now: Time, timers: &Timers) -> bool {
        matches!(raft.state, State::Follower(_)) && raft.readers.until <= now + timers.heartbeat / 2
    }

    /// Notes a reader. For a heartbeat interval, the follower asks for each commit at once.
    pub(crate) fn arrive(raft: &mut Raft, context: &mut Context<'_>) {
        let was_patient = raft.readers.until <= context.now;
        raft.readers.until = context.now + context.timers.heartbeat;
        if let State::Follower(follower) = &mut raft.state
            && was_patient
            && raft.log.commit() < follower.acknowledged
        {
            follower.owes_ack = true;
            raft.acknowledge(context);
        }
    }
}
