//! Raft consensus for one group, in the wire format of nats-server (NRG), with durability as an
//! event.
//!
//! The leader broadcasts append entries. A follower whose log does not match responds with a
//! catchup inbox, to which the leader sends the missing records, preceded by a snapshot if
//! necessary. Votes, terms and messages are those of the Raft paper in NRG's formats; the design
//! documents list the differences from nats-server. A *record* is one Raft log entry, stored as one
//! NRG append entry.
//!
//! * Roles: `election`, `first_election`, `term`, `leader`, `follower`, `forward`, `learners`.
//! * Liveness: `failover`, `sleep`.
//! * Reads: `read_index`, `replica_reads`.
//! * Replication: `log`, `catchup`, `snapshot`, `apply_progress`, `deferred_sends`.
//! * Members: `membership`, `quorum`, `removed_replicas`.
//! * Startup and failures: `startup`, `recovery`, `log_repair`, `sole_recovery`, `corruption`,
//!   `incarnation`, `room`, `fail_stop`, `drop_reason`.
//! * Inspection: `status`, `health`, `idle`, `awaited`, `invariants`.

mod apply_progress;
mod awaited;
mod catchup;
mod corruption;
mod deferred_sends;
mod drop_reason;
mod election;
mod fail_stop;
mod failover;
mod first_election;
mod follower;
mod forward;
mod health;
mod idle;
mod incarnation;
#[cfg(feature = "canaries")]
mod injected;
pub(crate) mod invariants;
mod leader;
mod learners;
mod log;
mod log_repair;
mod membership;
mod progress;
mod quorum;
mod read_index;
mod recovery;
mod removed_replicas;
mod replica_reads;
mod room;
mod sleep;
mod snapshot;
mod sole_recovery;
mod startup;
mod status;
mod term;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::command::{Command, Destination, Report, Role};
use crate::context::Context;
use crate::event::{Damage, TermAndVote};
use crate::ids::{GroupId, GroupName, Index, LoadId, LogSize, PeerId, Term, WriteId};
use crate::limits::Limits;
use crate::outbox::Outbox;
use crate::random::Random;
use crate::subject::{self, Subject};
use crate::time::Time;
use crate::wake::Wake;
use crate::wire::{AppendEntry, RecordRequest, WireError};

use apply_progress::ApplyProgress;
use deferred_sends::DeferredSends;
use drop_reason::{DropReason, check_identity};
use election::Candidate;
use follower::Follower;
use leader::Leader;
use log::Log;
use log_repair::{RecordInboxes, UnreadTail};
use read_index::Rounds;
use recovery::{IntactSince, RecoveryState};
use snapshot::SnapshotState;
use startup::Startup;

pub use awaited::{Awaited, AwaitedCommand};
pub use catchup::follower::{Cancelled, Catchup, Gap};
pub use health::{Health, Lacking};
pub(crate) use incarnation::Incarnation;
pub(crate) use leader::APPEND_ENTRY_OVERHEAD;
pub use leader::ProposeError;
pub use log::Position;
pub use membership::{Change, ChangeError, ChangeState, Membership};
pub use quorum::Members;
pub(crate) use read_index::ReadIndex;
pub use recovery::Founding;
pub use snapshot::Installed;
pub use status::{PeerStatus, Status};

/// Checks that a snapshot's data can be installed, before it replaces anything.
pub type SnapshotCheck = fn(&Bytes, &Limits) -> Result<(), WireError>;

/// The form in which a group's state machine saves and restores its state.
#[derive(Clone, Copy, Debug)]
pub enum StateForm {
    /// In one piece, which the given function validates: the state machine is part of the core.
    Whole(SnapshotCheck),
    /// In chunks, if it is large.
    InParts,
}

/// The Raft state of one member of one group.
#[derive(Debug)]
pub struct Raft {
    group: GroupId,
    name: GroupName,
    me: PeerId,
    membership: Membership,
    /// The membership last reported: the index of the last change, and whether it was uncommitted.
    reported_members: (Option<Index>, bool),
    /// All members except this one.
    others: Arc<[PeerId]>,
    /// All peers except this one that are members at any record of the log.
    others_ever: Arc<[PeerId]>,
    subjects: Subjects,
    form: StateForm,
    /// The term of the current leader, or of this member's own candidacy or leadership.
    term: Term,
    /// The persistent term and vote: the highest term in which this member has voted or
    /// acknowledged anything. It exceeds `term` only after candidacies that no other member
    /// supported.
    hard_state: TermAndVote,
    /// The latest write of the term and vote, or of the recovery state.
    term_written: WriteId,
    log: Log,
    snapshots: SnapshotState,
    /// The last cancelled catchup, until the log is shown to be complete.
    cancelled: Option<(Gap, Cancelled)>,
    commit: Index,
    /// The last committed record dispatched to the state machine.
    dispatched: Index,
    /// The progress that the state machine has reported on the dispatched records.
    apply_progress: ApplyProgress,
    /// The last time at which a leader was known.
    leader_seen: Time,
    /// The pending load of records for the state machine.
    applying: Option<LoadId>,
    loads: BTreeMap<LoadId, catchup::leader::Load>,
    deferred_sends: DeferredSends,
    /// The rounds that confirm linearizable reads.
    rounds: Rounds,
    /// A follower's requests for the commit index, for linearizable reads.
    questions: replica_reads::Questions,
    /// The inbox for a leader's responses to calls, from the first call on.
    call_inbox: Option<Subject>,
    /// Whether the state machine is complete enough for this member to lead.
    may_lead: bool,
    pub(crate) lagging: apply_progress::Lagging,
    /// Whether this member follows, acknowledges and votes, but never campaigns.
    observer: bool,
    /// Whether this node has been a member at any time since construction. False while it joins.
    was_member: bool,
    /// See [`Event::SelfManaged`](crate::event::Event::SelfManaged).
    self_managed: bool,
    /// Whether a self-managed meta group assigned the group.
    assigned: bool,
    /// Whether this member should be the first leader of a new group.
    preferred: bool,
    /// The group's bootstrap history, as known at startup.
    founding: Founding,
    /// The members to start with if every probed peer reports that the group is new.
    initial_members: Option<Membership>,
    /// Whether this member may vote and acknowledge.
    recovery: RecoveryState,
    /// The records from a corrupt one on, while they are being repaired.
    tail: Option<Box<UnreadTail>>,
    record_inboxes: RecordInboxes,
    pub(crate) census: sole_recovery::CensusLink,
    /// See [`lost_only_log_end`](Self::lost_only_log_end).
    lost_only_log_end: bool,
    /// See [`take_started_empty`](Self::take_started_empty).
    started_empty: bool,
    /// The point since which this member has been intact without interruption.
    intact_since: Option<IntactSince>,
    /// The damage found at startup.
    found: Vec<Damage>,
    /// The record that a snapshot must cover to replace corrupt data.
    pub(crate) corrupt_through: Option<Index>,
    room: room::Room,
    sleep: Option<sleep::Sleep>,
    state: State,
    /// A copy of `Limits::canary`, for methods that take no limits.
    #[cfg(feature = "canaries")]
    canary: Option<crate::canary::Canary>,
}

/// The role of a member, with the state specific to that role.
#[derive(Debug)]
enum State {
    /// Reading its disk.
    Startup(Startup),
    /// Halted for the given reason: it does not vote, acknowledge or lead.
    Halted(String),
    /// Following a leader, or waiting for one.
    Follower(Follower),
    /// Requesting votes.
    Candidate(Candidate),
    /// Leading the group.
    Leader(Leader),
}

/// The subjects of one group, built once.
#[derive(Debug)]
struct Subjects {
    append_entries: Subject,
    /// The subject on which the leader receives forwarded proposals.
    proposals: Subject,
    /// The subject on which the leader receives forwarded requests to remove a member.
    removals: Subject,
    votes: Subject,
    append_replies: Subject,
    /// The inbox on which the leader receives progress reports from followers that are catching up.
    catchup_progress: Subject,
    vote_replies: Subject,
}

/// A record that is durable on a quorum, ready for the state machine to apply.
#[derive(Clone, Debug)]
pub struct Committed {
    /// Its log index.
    pub index: Index,
    /// Its decoded form.
    pub entry: AppendEntry,
    /// Its bytes, which the entries share.
    pub record: Bytes,
}

impl Raft {
    /// Creates a member that waits for its disk to be opened. `members` are the group's initial
    /// members.
    pub fn new(
        group: GroupId,
        name: &GroupName,
        members: &[PeerId],
        me: PeerId,
        form: StateForm,
        context: &mut Context<'_>,
    ) -> Self {
        let members = Members::new(members.iter().copied());
        let subjects = Subjects::new(name, context.random);
        let mut raft = Self {
            group,
            name: name.clone(),
            me,
            others: Arc::from([]),
            others_ever: Arc::from([]),
            was_member: false,
            self_managed: false,
            assigned: false,
            membership: Membership::new(members),
            reported_members: (None, false),
            subjects,
            form,
            term: Term::ZERO,
            hard_state: TermAndVote::default(),
            term_written: WriteId::ZERO,
            log: Log::new(group, Position::default(), context.limits.log_cache.get()),
            snapshots: SnapshotState::default(),
            cancelled: None,
            commit: Index::ZERO,
            dispatched: Index::ZERO,
            apply_progress: ApplyProgress::default(),
            leader_seen: Time::ZERO,
            applying: None,
            loads: BTreeMap::new(),
            deferred_sends: DeferredSends::default(),
            rounds: Rounds::default(),
            questions: replica_reads::Questions::default(),
            call_inbox: None,
            may_lead: true,
            lagging: apply_progress::Lagging::default(),
            observer: false,
            preferred: false,
            founding: Founding::Unknown,
            initial_members: None,
            recovery: RecoveryState::Intact,
            tail: None,
            record_inboxes: RecordInboxes::new(),
            census: sole_recovery::CensusLink::default(),
            lost_only_log_end: false,
            started_empty: false,
            intact_since: None,
            found: Vec::new(),
            corrupt_through: None,
            room: room::Room::default(),
            sleep: None,
            state: State::Startup(Startup::default()),
            #[cfg(feature = "canaries")]
            canary: context.limits.canary,
        };
        raft.members_changed();
        raft
    }

    /// Handles a message received on one of the group's subjects.
    pub fn handle_message(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        subject: &Subject,
        reply: Option<Subject>,
        payload: &Bytes,
    ) {
        if matches!(self.state, State::Startup(_) | State::Halted(_)) || self.census.is_rescuing {
            return;
        }
        self.wake(context);
        let handled = if *subject == self.subjects.append_entries {
            self.handle_append_entry(context, from, reply, payload)
        } else if *subject == self.subjects.append_replies {
            self.handle_append_response(context, from, reply, payload, 0)
        } else if let Some(round) = self.round_of(subject) {
            self.handle_append_response(context, from, reply, payload, round)
        } else if *subject == self.subjects.catchup_progress {
            self.handle_catchup_progress(context, from, payload)
        } else if *subject == self.subjects.votes && RecordRequest::is_one(payload) {
            self.handle_record_request(context, from, reply, payload)
        } else if self.tail.as_ref().is_some_and(|tail| tail.listens_at(subject)) {
            self.handle_record_response(context, from, payload)
        } else if *subject == self.subjects.votes {
            self.handle_vote_request(context, from, reply, payload)
        } else if *subject == self.subjects.vote_replies {
            self.handle_vote_response(context, from, payload)
        } else if *subject == self.subjects.removals {
            self.handle_removal(context, from, payload)
        } else {
            self.handle_catchup_entry(context, subject, reply, payload)
        };
        if let Err(DropReason::FarTerm { term, current }) = handled
            && self.census.enabled
            && Incarnation::of(term) > Incarnation::of(current)
        {
            self.census.saw_newer = true;
        } else if let Err(reason) = handled {
            let why = alloc::format!("{subject}: {reason}");
            context.out.report(self.group, Report::Refused { from, why });
        }
    }

    /// Handles the completion of all log writes up to `through`, which are now durable.
    pub fn handle_written(&mut self, context: &mut Context<'_>, through: WriteId) {
        if matches!(self.state, State::Halted(_)) {
            // The range may include a write that failed, so nothing may depend on it.
            return;
        }
        self.log.written(through);
        self.deferred_sends.written(through, context.out);
        self.snapshot_written(context, through);
        self.try_finish_recovery(context);
        match &self.state {
            State::Follower(_) => self.acknowledge(context),
            State::Candidate(_) => self.count_votes(context, Some(through)),
            State::Leader(_) => self.advance_commit(),
            State::Startup(_) | State::Halted(_) => {}
        }
    }

    /// Handles the expiry of [`deadline`](Self::deadline).
    pub fn handle_deadline(&mut self, context: &mut Context<'_>) {
        match &self.state {
            _ if self.is_asleep() => {}
            State::Follower(_) => self.follower_deadline(context),
            State::Candidate(_) => self.candidate_deadline(context),
            State::Leader(_) => self.leader_deadline(context),
            State::Startup(_) | State::Halted(_) => {}
        }
    }

    /// The group's next deadline and its reason.
    pub fn deadline(&self) -> Option<(Time, Wake)> {
        match &self.state {
            _ if self.is_asleep() => None,
            State::Startup(_) | State::Halted(_) => None,
            State::Follower(follower) => {
                let request = self.tail.as_deref().and_then(UnreadTail::deadline);
                let repair = self.recovery.deadline().into_iter().chain(request);
                repair.map(|time| (time, Wake::Repair)).chain([follower.deadline()]).min()
            }
            State::Candidate(candidate) => Some((candidate.until, Wake::Election)),
            State::Leader(leader) => leader.deadline(),
        }
    }

    /// Makes this member the preferred first leader: if the group turns out to be new, it campaigns
    /// before the others. Call before [`open`](Self::open).
    pub const fn prefer(&mut self) {
        self.preferred = true;
    }

    /// Sets whether the state machine is complete enough for this member to lead. A member whose
    /// stream is catching up votes, but does not campaign (nats-server defect 7040).
    pub fn set_may_lead(&mut self, may_lead: bool) {
        if !core::mem::replace(&mut self.may_lead, may_lead) {
            self.campaign_if_alone();
        }
    }

    /// Whether this member is the leader and has applied everything that earlier leaders committed.
    /// Only then may it accept proposals from clients.
    pub fn leads(&self) -> bool {
        matches!(&self.state, State::Leader(leader) if self.dispatched >= leader.first_index)
    }

    /// The term of this member's leadership, if it leads.
    pub fn leadership(&self) -> Option<Term> {
        self.leads().then_some(self.term)
    }

    /// Advances the commit index to a record that another member knows to be committed. By the Log
    /// Matching Property, a log that contains this record contains all earlier ones, so no leader
    /// is needed to apply up to it.
    pub fn learn_committed(&mut self, position: Position) {
        let follows = matches!(self.state, State::Follower(_) | State::Candidate(_));
        if follows && self.log.term(position.index) == Some(position.term) {
            self.commit = self.commit.max(position.index);
        }
    }

    /// Returns the next record that is committed and durable here, each record once. Also returns
    /// `None` while the record is being loaded from disk, and after the member has halted: its
    /// state machine may have failed on the previous record, leaving its state unknown.
    pub fn next_committed(&mut self, context: &mut Context<'_>) -> Option<Committed> {
        if self.stands_aside() {
            return None;
        }
        let index = self.dispatched.next();
        if index > self.commit.min(self.log.durable()) {
            return None;
        }
        let waits = self.receiving_snapshot() || self.restore_pending() || self.paused();
        if waits || self.applying.is_some() {
            return None;
        }
        let Some(record) = self.log.record(index).cloned() else {
            self.load_for_machine(context, index);
            return None;
        };
        match AppendEntry::decode(&record) {
            Ok(entry) => {
                self.dispatched = index;
                Some(Committed { index, entry, record })
            }
            Err(error) => {
                self.halt(context, alloc::format!("log record {index}: {error}"));
                None
            }
        }
    }

    /// The group's name on the wire.
    pub const fn name(&self) -> &GroupName {
        &self.name
    }

    /// The term of the current leader, or of this member's own candidacy or leadership.
    pub(crate) const fn term(&self) -> Term {
        self.term
    }

    /// The index of the last record in the log.
    pub fn last_index(&self) -> Index {
        self.log.last().index
    }

    /// The last record that was compacted.
    pub(crate) fn compacted(&self) -> Index {
        self.log.base().index
    }

    /// The current leader, if known.
    pub fn leader(&self) -> Option<PeerId> {
        match &self.state {
            State::Follower(follower) => follower.leader,
            State::Leader(_) => Some(self.me),
            _ => None,
        }
    }

    /// The members of the group except this one.
    pub const fn others(&self) -> &Arc<[PeerId]> {
        &self.others
    }

    /// The other members, and the peers that a record in the log added or removed. One of them may
    /// hold the only copy of data that a new member is missing.
    pub const fn others_ever(&self) -> &Arc<[PeerId]> {
        &self.others_ever
    }

    /// This member.
    pub const fn me(&self) -> PeerId {
        self.me
    }

    /// The members of the group.
    pub fn members(&self) -> &Members {
        self.membership.current()
    }

    /// The index and term of the last record dispatched to the state machine.
    pub fn handed(&self) -> Position {
        let term = self.log.term(self.dispatched).unwrap_or(self.log.base().term);
        Position { index: self.dispatched, term }
    }

    /// Whether the disk is being read.
    pub const fn is_opening(&self) -> bool {
        matches!(self.state, State::Startup(_))
    }

    /// Whether a leader is known, no catchup or snapshot is pending, and every record in the log
    /// has been dispatched to the state machine.
    pub fn is_current(&self) -> bool {
        let gap = matches!(&self.state, State::Follower(it) if it.is_behind(self.log.last().index));
        let waits = self.restore_pending() || self.receiving_snapshot();
        self.leader().is_some() && !gap && !waits && self.dispatched >= self.log.last().index
    }

    /// Whether a load was issued by the group, as opposed to its state machine.
    pub fn owns_load(&self, load: LoadId) -> bool {
        let startup = matches!(&self.state, State::Startup(startup) if startup.awaits(load));
        startup || self.loads.contains_key(&load)
    }

    /// The part of the log that a snapshot would free now.
    pub fn compactable(&self) -> LogSize {
        self.log.size_through(self.machine_applied())
    }

    /// Bytes of all uncompacted records: an upper limit on what a snapshot would free.
    pub const fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// Bytes of the last snapshot's data; zero if there is none.
    pub fn snapshot_bytes(&self) -> u64 {
        self.snapshots.current.as_ref().map_or(0, |snapshot| snapshot.body.bytes())
    }

    /// See [`Event::SelfManaged`](crate::event::Event::SelfManaged).
    pub(crate) const fn set_self_managed(&mut self) {
        self.self_managed = true;
    }

    /// Whether the configuration or the log has ever named this server as a member.
    pub(crate) const fn was_member(&self) -> bool {
        self.was_member
    }

    /// Records `now` as the last time with a known leader, if there is one.
    pub fn note_leader(&mut self, now: Time) {
        if self.leader().is_some() {
            self.leader_seen = now;
        }
    }

    fn members_changed(&mut self) {
        self.was_member |= self.members().contains(&self.me);
        self.recovery.members_changed();
        self.others = self.members().iter().filter(|peer| *peer != self.me).collect();
        self.others_ever = self.membership.ever().filter(|peer| *peer != self.me).collect();
        self.update_recipients();
    }

    fn report_role(&self, out: &mut Outbox, role: Role) {
        let role = if role == Role::Follower { self.follower_role() } else { role };
        out.report(self.group, Report::Role { role, term: self.term, leader: self.leader() });
    }
}

/// Builds a message to one peer.
fn send_to(peer: PeerId, subject: Subject, reply: Option<Subject>, payload: Bytes) -> Command {
    Command::Send { to: Destination::Peers(Arc::from([peer])), subject, reply, payload }
}

impl Subjects {
    fn new(group: &GroupName, random: &mut Random) -> Self {
        let append_replies = subject::raft_reply(random);
        Self {
            append_entries: subject::append_entry(group),
            proposals: subject::proposal(group),
            removals: subject::remove_peer(group),
            votes: subject::vote(group),
            catchup_progress: subject::catchup_progress(&append_replies),
            append_replies,
            vote_replies: subject::raft_reply(random),
        }
    }

    fn subscribe(&self, group: GroupId, out: &mut Outbox) {
        let inboxes = [&self.append_replies, &self.catchup_progress, &self.vote_replies];
        for subject in [&self.append_entries, &self.votes].into_iter().chain(inboxes) {
            out.subscribe(group, subject.clone());
        }
    }
}
