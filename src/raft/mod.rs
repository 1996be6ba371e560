//! Raft consensus for one group, in the wire format of nats-server (NRG), with durability as an
//! event.
//!
//! The leader broadcasts append entries. A follower whose log does not match responds with a
//! catchup inbox, to which the leader sends the missing records, preceded by a snapshot if
//! necessary. Votes, terms and messages are those of the Raft paper in NRG's formats; the design
//! documents list the differences from nats-server. A *record* is one Raft log entry, stored as one
//! NRG append entry.
//!
//! *Parts* own their state and do not know [`Raft`]: `term`, `log`, `membership`, `snapshot`,
//! `recovery`, `apply_progress`, `read_index`, `replica_reads` and `loads`. They read a `view` of
//! the member, queue their own commands, and return what concerns the others. `Raft` connects them:
//!
//! * Roles: `election`, `first_election`, `leader`, `follower`, `forward`, `reads`.
//! * Liveness: `failover`, `sleep`.
//! * Replication: `catchup`, `announcement`, `apply`, `compaction`, `install`, `loaded`.
//! * Members: `member_changes`, `quorum`, `non_members`, `removed_replicas`.
//! * Startup and failures: `startup`, `recovering`, `replay`, `sole_recovery`, `corruption`,
//!   `mandate`, `sightings`, `room`, `fail_stop`, `drop_reason`.
//! * Inspection: `status`, `health`, `idle`, `awaited`, `invariants`.

mod announcement;
mod apply;
mod apply_progress;
mod awaited;
mod catchup;
mod compaction;
mod corruption;
mod drop_reason;
mod election;
mod elections;
mod fail_stop;
mod failover;
mod first_election;
mod follower;
mod forward;
mod health;
mod idle;
#[cfg(feature = "canaries")]
mod injected;
mod install;
pub(crate) mod invariants;
mod leader;
mod leader_repair;
mod loaded;
mod loads;
mod log;
mod log_memory;
mod mandate;
mod member_changes;
mod membership;
mod non_members;
mod progress;
mod quorum;
mod read_index;
mod reads;
mod recovering;
mod recovery;
mod removed_replicas;
mod replay;
mod replica_reads;
mod room;
mod sightings;
mod sleep;
mod snapshot;
mod sole_recovery;
mod startup;
mod status;
mod term;
mod view;
mod window;

use alloc::string::String;
use alloc::sync::Arc;

use bytes::Bytes;

use crate::command::{Command, Destination, Report, Role};
use crate::ids::{GroupId, GroupName, Index, LoadId, LogSize, PeerId, Term, WriteId};
use crate::internal::context::Context;
use crate::internal::outbox::Outbox;
use crate::internal::random::Random;
use crate::limits::Limits;
use crate::recovery::Incarnation;
use crate::subject::{self, Subject};
use crate::time::Time;
use crate::wake::{Wake, earliest};
use crate::wire::resend::Resend;
use crate::wire::{AppendEntry, ConfigureStream, RecordRequest, WireError};

use apply_progress::ApplyProgress;
use catchup::follower::ActiveCatchup;
use drop_reason::{DropReason, check_identity};
use election::Candidate;
use follower::Follower;
use leader::Leader;
use loads::{Load, Loads};
use log::Log;
use read_index::Rounds;
use recovery::{RecordServer, Recovery};
use snapshot::{InstallBarrier, Snapshots};
use startup::Startup;
use term::Terms;
use view::{Env, View, lend, view};

pub(crate) use announcement::Readers;
pub use awaited::{Awaited, AwaitedCommand};
pub use catchup::follower::{Cancelled, Catchup, Gap};
pub(crate) use failover::forget_deserted_leader;
pub use health::{Health, Lacking};
pub(crate) use leader::APPEND_ENTRY_OVERHEAD;
pub(crate) use leader::ProposeError;
pub use log::Position;
pub(crate) use log_memory::LogMemory;
pub(crate) use mandate::{LogDamage, Mandate, Rescue};
pub use membership::{Change, ChangeError};
pub(crate) use membership::{ChangeState, Membership};
pub(crate) use quorum::Members;
pub(crate) use read_index::ReadIndex;
pub(crate) use recovery::Founding;
pub(crate) use recovery::LostState;
pub(crate) use snapshot::Installed;
pub use status::{PeerStatus, Status};

/// Checks that a snapshot's data can be installed, before it replaces anything.
pub(crate) type SnapshotCheck = fn(&Bytes, &Limits) -> Result<(), WireError>;

/// The form in which a group's state machine saves and restores its state.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StateForm {
    /// In one piece, which the given function validates: the state machine is part of the core.
    Whole(SnapshotCheck),
    /// Likewise, with a stream's message ids. They count against no limit, so it may be sent in chunks.
    WithIds(SnapshotCheck),
    /// In chunks, if it is large.
    InParts,
}

/// The Raft state of one member of one group.
#[derive(Debug)]
pub(crate) struct Raft {
    group: GroupId,
    name: GroupName,
    me: PeerId,
    membership: Membership,
    subjects: Subjects,
    form: StateForm,
    pub(crate) terms: Terms,
    log: Log,
    snapshots: Snapshots,
    barrier: InstallBarrier,
    /// The last cancelled catchup, until the log is shown to be complete.
    cancelled: Option<(Gap, Cancelled)>,
    applies: ApplyProgress,
    /// The last time at which a leader was known.
    leader_seen: Time,
    /// Whether the last leader has named a successor, which does not serve yet and is not overdue.
    pub(crate) expects_successor: bool,
    /// Whether a leader sends no queued proposal, until this is cleared or its next heartbeat is due.
    pub(crate) keeps_proposals: bool,
    /// The pending loads for the state machine and for other members.
    loads: Loads,
    /// The rounds that confirm linearizable reads.
    rounds: Rounds,
    /// A follower's requests for the commit index, for linearizable reads.
    questions: replica_reads::Questions,
    /// The inbox for a leader's responses to calls, from the first call on.
    call_inbox: Option<Subject>,
    /// Whether the state machine is complete enough for this member to lead.
    may_lead: bool,
    pub(crate) lagging: apply::Lagging,
    /// Whether this member follows, acknowledges and votes, but never campaigns.
    observer: bool,
    /// See [`Setup::shared`](crate::Setup::shared).
    self_managed: bool,
    /// Whether a self-managed meta group assigned the group.
    assigned: bool,
    /// Whether this member should be the first leader of a new group.
    preferred: bool,
    /// The group's bootstrap history, as known at startup.
    founding: Founding,
    recovery: Recovery,
    record_server: RecordServer,
    mandate: Mandate,
    sightings: sightings::Sightings,
    /// Whether this start found that the log may have lost its end, and discarded nothing itself.
    lost_only_log_end: bool,
    /// See [`take_started_empty`](Self::take_started_empty).
    started_empty: bool,
    /// Whether the replica has given up data, and no id in the log says so yet.
    has_unrecorded_loss: bool,
    /// The record that a snapshot must cover to replace corrupt data.
    corrupt_through: Option<Index>,
    /// The catchups of followers that such data has ended since the last snapshot.
    blocked_catchups: u8,
    /// The snapshot to which the store was catching up before this start. The log has reached it.
    pub(crate) store_target: Index,
    room: room::Room,
    readers: Readers,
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
pub(crate) struct Subjects {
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
pub(crate) struct Committed {
    /// Its log index.
    pub index: Index,
    /// Its decoded form.
    pub entry: AppendEntry,
    /// Its bytes, which the entries share.
    pub record: Bytes,
}

impl StateForm {
    /// Checks that the state machine could restore this data.
    fn check(self, data: &Bytes, limits: &Limits) -> Result<(), WireError> {
        match self {
            Self::Whole(check) | Self::WithIds(check) => check(data, limits),
            Self::InParts => Ok(()),
        }
    }

    /// The bytes of a snapshot's data that count against [`Limits::snapshot`].
    fn limited_len(self, data: &[u8]) -> u64 {
        let sections = if self.has_ids() { ConfigureStream::length_of_sections(data) } else { 0 };
        (data.len() - sections) as u64
    }

    const fn has_ids(self) -> bool {
        matches!(self, Self::WithIds(_))
    }
}

impl State {
    const fn is_running(&self) -> bool {
        !matches!(self, Self::Startup(_) | Self::Halted(_))
    }

    const fn leader(&self) -> Option<&Leader> {
        if let Self::Leader(leader) = self { Some(leader) } else { None }
    }

    const fn follower(&self) -> Option<&Follower> {
        if let Self::Follower(follower) = self { Some(follower) } else { None }
    }

    fn catchup(&self) -> Option<&ActiveCatchup> {
        self.follower()?.catchup.as_ref()
    }

    const fn catchup_mut(&mut self) -> Option<&mut ActiveCatchup> {
        if let Self::Follower(follower) = self { follower.catchup.as_mut() } else { None }
    }

    /// The time of a follower's last contact with its leader, if it knows one.
    fn leader_contact(&self) -> Option<Time> {
        self.follower().filter(|it| it.leader.is_some()).map(|it| it.last_contact)
    }

    /// Whether the leader's lease is still valid, so that no election is needed.
    fn has_lease(&self, context: &Context<'_>, view: &View<'_>) -> bool {
        let lease = context.timers.election_min;
        match self {
            Self::Follower(follower) => {
                follower.leader.is_some()
                    && !follower.transfer
                    && follower.suspected_since.is_none()
                    && context.now.since(follower.last_contact) < lease
            }
            Self::Leader(leader) => {
                leader.quorum_reachable(view.membership.current(), view.me, context.now, lease)
            }
            _ => false,
        }
    }
}

impl Raft {
    /// Creates a member that waits for its disk to be opened. `members` are the group's initial
    /// members.
    pub(crate) fn new(
        group: GroupId,
        name: &GroupName,
        members: &[PeerId],
        me: PeerId,
        form: StateForm,
        context: &mut Context<'_>,
    ) -> Self {
        let members = Members::new(members.iter().copied());
        let subjects = Subjects::new(name, context.random);
        Self {
            group,
            name: name.clone(),
            me,
            self_managed: false,
            assigned: false,
            membership: Membership::new(me, members),
            subjects,
            form,
            terms: Terms::new(group),
            log: Log::new(group, Position::default(), context.limits.log_cache.get()),
            snapshots: Snapshots::new(group, form),
            barrier: InstallBarrier::default(),
            cancelled: None,
            applies: ApplyProgress::default(),
            leader_seen: Time::ZERO,
            expects_successor: false,
            keeps_proposals: false,
            loads: Loads::default(),
            rounds: Rounds::default(),
            questions: replica_reads::Questions::default(),
            call_inbox: None,
            may_lead: true,
            lagging: apply::Lagging::default(),
            observer: false,
            preferred: false,
            founding: Founding::Unknown,
            recovery: Recovery::default(),
            record_server: RecordServer::default(),
            sightings: sightings::Sightings::default(),
            mandate: Mandate::default(),
            lost_only_log_end: false,
            started_empty: false,
            has_unrecorded_loss: false,
            corrupt_through: None,
            blocked_catchups: 0,
            store_target: Index::ZERO,
            room: room::Room::default(),
            readers: Readers::default(),
            sleep: None,
            state: State::Startup(Startup::default()),
            #[cfg(feature = "canaries")]
            canary: context.limits.canary,
        }
    }

    /// Handles a message received on one of the group's subjects.
    pub(crate) fn handle_message(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        subject: &Subject,
        reply: Option<Subject>,
        payload: &Bytes,
    ) {
        if !self.state.is_running() || self.mandate.is_salvaging() {
            return;
        }
        self.wake(context);
        let mut handled = if *subject == self.subjects.append_entries {
            self.handle_append_entry(context, from, reply, payload)
        } else if *subject == self.subjects.append_replies {
            self.handle_append_response(context, from, reply, payload, 0)
        } else if let Some(round) = self.rounds.named_by(&self.subjects.append_replies, subject) {
            self.handle_append_response(context, from, reply, payload, round)
        } else if subject::is_catchup_progress(subject) {
            self.handle_catchup_progress(context, from, reply, payload)
        } else if *subject == self.subjects.votes && RecordRequest::is_one(payload) {
            if self.recovery.is_forked() {
                // Its record may differ from the group's, despite an equal term and index.
                return;
            }
            let env = lend!(self, context);
            match self.record_server.serve(env, &mut self.loads, from, reply, payload) {
                // The corrupt record hides the sender's removal, which the leader's log shows.
                Err(DropReason::NotAMember(peer)) if self.self_managed && !self.assigned => {
                    self.handle_learner(context, peer)
                }
                served => served,
            }
        } else if self.recovery.tail().is_some_and(|tail| tail.listens_at(subject)) {
            self.handle_record_response(context, from, payload)
        } else if *subject == self.subjects.votes {
            self.handle_vote_request(context, from, reply, payload)
        } else if *subject == self.subjects.vote_replies {
            self.handle_vote_response(context, from, payload)
        } else if *subject == self.subjects.removals {
            self.handle_removal(context, from, payload)
        } else {
            if let Some(catchup) = self.state.catchup_mut().filter(|own| own.inbox == *subject)
                && !Resend::is_one(payload)
            {
                catchup.arrivals.meter.note(context.now, payload);
            }
            self.handle_catchup_entry(context, subject, reply, payload)
        };
        while let Some(catchup) = self.state.catchup_mut()
            && let Some(early) = catchup.arrivals.pop(self.log.last().index)
        {
            let inbox = catchup.inbox.clone();
            handled = handled.and(self.handle_catchup_entry(
                context,
                &inbox,
                early.reply,
                &early.payload,
            ));
        }
        if let Err(DropReason::FarTerm { term, current }) = handled
            && self.mandate.policy.takes_census
            && Incarnation::of(term) > Incarnation::of(current)
        {
            // The census would not ask a server that the group has removed.
            let named = || AppendEntry::decode(payload).ok()?.leader;
            let sender =
                from.or_else(|| named().filter(|_| *subject == self.subjects.append_entries));
            match sender.filter(|peer| !self.members().contains(peer)) {
                Some(outsider) => self.sightings.note_leader(outsider),
                None => self.sightings.note_claim(),
            }
        } else if let Err(reason) = handled {
            let why = alloc::format!("{subject}: {reason}");
            context.out.report(self.group, Report::Refused { from, why });
        }
    }

    /// Handles the completion of all log writes up to `through`, which are now durable.
    pub(crate) fn handle_written(&mut self, context: &mut Context<'_>, through: WriteId) {
        if matches!(self.state, State::Halted(_)) {
            // The range may include a write that failed, so nothing may depend on it.
            return;
        }
        self.log.written(through);
        self.terms.written(through, context.out);
        self.snapshot_written(context, through);
        self.try_finish_recovery(context);
        match &mut self.state {
            State::Follower(_) => self.acknowledge(context),
            State::Candidate(candidate) => {
                candidate.written(context.now, view!(self), through);
                if candidate.has_won(self.membership.current()) {
                    self.become_leader(context);
                }
            }
            State::Leader(_) => self.advance_commit(context.now),
            State::Startup(_) | State::Halted(_) => {}
        }
    }

    /// Handles the expiry of [`deadline`](Self::deadline).
    pub(crate) fn handle_deadline(&mut self, context: &mut Context<'_>) {
        match &mut self.state {
            _ if self.sleep.is_some() => {}
            State::Follower(_) => self.follower_deadline(context),
            State::Candidate(candidate) => {
                if candidate.times_out(context.now) {
                    self.expects_successor = false;
                    self.campaign(context, election::CampaignReason::Timeout);
                }
            }
            State::Leader(_) => self.leader_deadline(context),
            State::Startup(_) | State::Halted(_) => {}
        }
    }

    /// The group's next deadline and its reason.
    pub(crate) fn deadline(&self) -> Option<(Time, Wake)> {
        match &self.state {
            _ if self.is_asleep() => None,
            State::Startup(_) | State::Halted(_) => None,
            State::Follower(follower) => {
                let repair = self.recovery.deadline().map(|time| (time, Wake::Repair));
                earliest!(repair, Some(follower.deadline()))
            }
            State::Candidate(candidate) => Some((candidate.until, Wake::Election)),
            State::Leader(leader) => leader.deadline(),
        }
    }

    /// Makes this member the preferred first leader: if the group turns out to be new, it campaigns
    /// before the others. Call before [`open`](Self::open).
    pub(crate) const fn prefer(&mut self) {
        self.preferred = true;
    }

    /// Sets whether the state machine is complete enough for this member to lead. A member whose
    /// stream is catching up votes, but does not campaign (nats-server defect 7040).
    pub(crate) fn set_may_lead(&mut self, may_lead: bool) {
        if !core::mem::replace(&mut self.may_lead, may_lead) {
            self.campaign_if_alone();
        }
    }

    /// Whether this member is the leader and has applied everything that earlier leaders committed.
    /// Only then may it accept proposals from clients.
    pub(crate) fn leads(&self) -> bool {
        self.state.leader().is_some_and(|leader| self.applies.dispatched() >= leader.first_index)
    }

    /// The term of this member's leadership, if it leads.
    pub(crate) fn leadership(&self) -> Option<Term> {
        self.leads().then_some(self.terms.current())
    }

    /// Advances the commit index to a record that another member knows to be committed. By the Log
    /// Matching Property, a log that contains this record contains all earlier ones, so no leader
    /// is needed to apply up to it.
    pub(crate) fn learn_committed(&mut self, position: Position) {
        let follows = matches!(self.state, State::Follower(_) | State::Candidate(_));
        if follows && self.log.contains(position) {
            self.log.commit_to(position.index);
        }
    }

    /// The group's name on the wire.
    pub(crate) const fn name(&self) -> &GroupName {
        &self.name
    }

    /// The term of the current leader, or of this member's own candidacy or leadership.
    pub(crate) const fn term(&self) -> Term {
        self.terms.current()
    }

    /// The index of the last record in the log.
    pub(crate) fn last_index(&self) -> Index {
        self.log.last().index
    }

    /// The log, with the commit index.
    pub(crate) const fn log(&self) -> &Log {
        &self.log
    }

    /// The current leader, if known.
    pub(crate) fn leader(&self) -> Option<PeerId> {
        match &self.state {
            State::Follower(follower) => follower.leader,
            State::Leader(_) => Some(self.me),
            _ => None,
        }
    }

    /// The members of the group except this one.
    pub(crate) const fn others(&self) -> &Arc<[PeerId]> {
        self.membership.others()
    }

    /// The other members, and the peers that a record in the log added or removed. One of them may
    /// hold the only copy of data that a new member is missing.
    pub(crate) const fn others_ever(&self) -> &Arc<[PeerId]> {
        self.membership.others_ever()
    }

    /// This member.
    pub(crate) const fn me(&self) -> PeerId {
        self.me
    }

    /// The members of the group.
    pub(crate) fn members(&self) -> &Members {
        self.membership.current()
    }

    /// The index and term of the last record dispatched to the state machine.
    pub(crate) fn handed(&self) -> Position {
        let term = self.log.term(self.applies.dispatched()).unwrap_or(self.log.base().term);
        Position { index: self.applies.dispatched(), term }
    }

    /// Whether the disk is being read.
    pub(crate) const fn is_opening(&self) -> bool {
        matches!(self.state, State::Startup(_))
    }

    /// Whether a leader is known, no catchup or snapshot is pending, and every record in the log
    /// has been dispatched to the state machine.
    pub(crate) fn is_current(&self) -> bool {
        let last = self.last_index();
        let gap = self.state.follower().is_some_and(|follower| follower.is_behind(last));
        let waits = gap || self.snapshots.replaces_state();
        self.leader().is_some() && !waits && self.applies.dispatched() >= last
    }

    /// Whether a load was issued by the group, as opposed to its state machine.
    pub(crate) fn owns_load(&self, load: LoadId) -> bool {
        let startup = matches!(&self.state, State::Startup(startup) if startup.awaits(load));
        let repair = self.recovery.tail().is_some_and(|tail| tail.awaits(load));
        startup || repair || self.loads.get(load).is_some() || self.snapshots.awaits(load)
    }

    /// The part of the log that a snapshot would free now.
    pub(crate) fn compactable(&self) -> LogSize {
        self.log.size_through(self.applies.applied())
    }

    /// Bytes of all uncompacted records: an upper limit on what a snapshot would free.
    pub(crate) const fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// Bytes of the last snapshot's data; zero if there is none.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.snapshots.bytes()
    }

    /// See [`Setup::shared`](crate::Setup::shared).
    pub(crate) const fn set_self_managed(&mut self) {
        self.self_managed = true;
    }

    /// Whether the configuration or the log has ever named this server as a member.
    pub(crate) const fn was_member(&self) -> bool {
        self.membership.was_member()
    }

    /// Records `now` as the last time with a known leader, if there is one.
    pub(crate) fn note_leader(&mut self, now: Time) {
        if self.leader().is_some() {
            self.leader_seen = now;
            if self.expects_successor && !self.state.follower().is_some_and(|it| it.transfer) {
                self.expects_successor = self.handed().term < self.term();
            }
        }
        self.expects_successor &= self.state.is_running();
    }

    fn members_changed(&mut self) {
        self.recovery.members_changed();
        if let State::Leader(leader) = &mut self.state {
            leader.update_recipients(self.membership.others());
        }
    }

    fn report_role(&self, out: &mut Outbox, role: Role) {
        let role = if role == Role::Follower { self.follower_role() } else { role };
        out.report(
            self.group,
            Report::Role { role, term: self.terms.current(), leader: self.leader() },
        );
    }
}

/// Builds a message to one peer.
fn send_to(peer: PeerId, subject: Subject, reply: Option<Subject>, payload: Bytes) -> Command {
    Command::Send { to: Destination::Peers(Arc::from([peer])), subject, reply, payload }
}

impl Subjects {
    fn new(group: &GroupName, random: &mut Random) -> Self {
        let append_replies = subject::inboxes::raft_reply(random);
        Self {
            append_entries: subject::append_entry(group),
            proposals: subject::proposal(group),
            removals: subject::remove_peer(group),
            votes: subject::vote(group),
            catchup_progress: subject::catchup_progress(&append_replies),
            append_replies,
            vote_replies: subject::inboxes::raft_reply(random),
        }
    }

    fn subscribe(&self, group: GroupId, out: &mut Outbox) {
        let inboxes = [&self.append_replies, &self.catchup_progress, &self.vote_replies];
        for subject in [&self.append_entries, &self.votes].into_iter().chain(inboxes) {
            out.subscribe(group, subject.clone());
        }
    }

    /// Builds a message on the subject of vote requests.
    fn to_voters(&self, to: Arc<[PeerId]>, reply: Option<&Subject>, payload: Bytes) -> Command {
        let (to, subject) = (Destination::Peers(to), self.votes.clone());
        Command::Send { to, subject, reply: reply.cloned(), payload }
    }

    /// The subjects of forwarded requests, to which only a leader subscribes.
    const fn forwarded(&self) -> [&Subject; 2] {
        [&self.proposals, &self.removals]
    }
}

#[cfg(test)]
mod tests;
