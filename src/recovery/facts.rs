//! What a replica's disk, its assignment and its peers show, and what follows directly from that.

use super::Incarnation;
use super::verdict::View;
use crate::ids::{Index, PeerId, Term};
use crate::internal::cluster_facts::ClusterFacts;
use crate::internal::sorted::SortedMap;
use crate::limits::Timers;
use crate::time::{Duration, Time};
use crate::wire::control::recovery::Replica;

/// The kind of a group's state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Stream,
    Consumer,
    Meta,
    Plain,
}

impl Kind {
    /// Whether an only replica may give up a record without consent. That costs a stream its messages,
    /// and a consumer a redelivery. Without a record of the meta group, a stream might lose a consumer,
    /// and then the messages that it kept for it. Only an application knows what its records meant.
    pub(crate) const fn tolerates_gaps(self) -> bool {
        matches!(self, Self::Stream | Self::Consumer)
    }
}

/// How a group recovers. It is fixed when the replica opens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Policy {
    /// Whether the group takes a census when it has no leader.
    pub(crate) takes_census: bool,
    /// Whether a restart empties the replica.
    pub(crate) in_memory: bool,
}

/// Who else may have the group. A damaged log does not show that, because its lost records may have
/// added members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Company {
    /// The members that the log names, and any that its lost records added.
    #[default]
    Members,
    /// Any server: the group looks new, but may have grown beyond its configured members.
    AnyServer,
    /// Nobody, as something besides the log shows.
    Nobody,
}

/// What the local replica knows without asking its peers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts<'a> {
    pub(crate) me: PeerId,
    pub(crate) kind: Kind,
    pub(crate) policy: Policy,
    pub(crate) disk: Disk<'a>,
    /// `None` for a configured group.
    pub(crate) assignment: Option<Assignment<'a>>,
    /// Whether the group was opened with this member alone.
    pub(crate) is_configured_alone: bool,
    /// Whether a census has found no other member.
    pub(crate) is_counted_alone: bool,
    /// Whether a census has found a member with every committed record.
    pub(crate) has_candidate: bool,
    /// Whether it has just started, and an assigned server that is no member has yet to respond.
    pub(crate) awaits_census: bool,
    /// Whether it has just started or stepped down, and a [possible learner](Self::possible_learners) has yet to respond.
    pub(crate) awaits_learners: bool,
    pub(crate) cluster: &'a ClusterFacts,
}

/// What the replica's own log and store show.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Disk<'a> {
    pub(crate) is_opening: bool,
    pub(crate) is_halted: bool,
    /// Whether an application's state machine holds any record.
    pub(crate) has_applied: bool,
    /// Whether it has every vote and every acknowledged record.
    pub(crate) is_intact: bool,
    /// Whether its log may have left the group's history.
    pub(crate) is_forked: bool,
    /// Whether it is forked, or an earlier state of itself.
    pub(crate) went_back: bool,
    /// Whether it was intact until it learned, in this run, that restored servers went on without it.
    pub(crate) is_bypassed: bool,
    /// Whether an operator has declared its restore.
    pub(crate) is_declared: bool,
    /// Whether it may be set aside without further consent.
    pub(crate) is_expendable: bool,
    /// Whether a client may have written to its log since it opened.
    pub(crate) has_new_writes: bool,
    /// Whether its log names it as a member.
    pub(crate) is_member: bool,
    /// Whether it has yet to respond to a rollback that its server knows of.
    pub(crate) owes_review: bool,
    /// Whether a snapshot has yet to replace a corrupt record.
    pub(crate) is_corrupt: bool,
    pub(crate) term: Term,
    /// Whether a snapshot has replaced the log's first records.
    pub(crate) is_compacted: bool,
    /// The end of the readable log.
    pub(crate) last_index: Index,
    /// Whether the log or a stream's store has any record, readable or not.
    pub(crate) has_records: bool,
    /// Whether the log names this member and no other.
    pub(crate) is_alone: bool,
    pub(crate) others: &'a [PeerId],
    /// The other members, and those that the log has added or removed.
    pub(crate) others_ever: &'a [PeerId],
    /// Whether a rescue from this replica has begun and is not complete, also before a restart.
    pub(crate) is_survivor: bool,
    /// Whether a crash would still return that survivor to its old incarnation. It must give nothing
    /// up until then, or it would differ from the other replicas there.
    pub(crate) is_leaving_incarnation: bool,
    /// The number of the last update in a stream's log.
    pub(crate) update: u64,
}

/// What the meta group says about a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Assignment<'a> {
    /// The servers that may have a replica. One is dropped only after its removal is committed.
    pub(crate) servers: &'a [PeerId],
    /// The members that the meta group wants.
    pub(crate) target: &'a [PeerId],
    pub(crate) incarnation: Incarnation,
    /// The last term in which the local replica is known to have led.
    pub(crate) led: Option<Term>,
    /// The number of a stream's last update; `None` for other kinds.
    pub(crate) update: Option<u64>,
}

/// What a census has found.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Findings<'a> {
    /// The states of the servers that respond, including this one. All held at one time.
    pub(crate) replicas: &'a SortedMap<PeerId, Replica>,
    /// The time since any replica knew a leader.
    pub(crate) leaderless_for: Duration,
    /// The time since a state changed, other than its term.
    pub(crate) unchanged_for: Duration,
    /// Whether a server has just connected or claimed a rescue, and has time to respond.
    pub(crate) is_verifying: bool,
    /// Whether the members that a quorum needs were removed from the cluster, and have stopped.
    pub(crate) is_deserted: bool,
    /// Whether an operator has agreed to a rescue from this replica.
    pub(crate) has_consent: bool,
    /// Whether an operator has chosen this replica as the survivor, whatever the others have.
    pub(crate) is_chosen: bool,
    pub(crate) timers: &'a Timers,
}

impl Findings<'_> {
    pub(crate) fn any(&self, holds: impl Fn(&Replica) -> bool) -> bool {
        self.replicas.values().any(holds)
    }

    pub(crate) fn highest_term(&self) -> Term {
        self.replicas.values().map(|it| it.term.max(it.last_term)).max().unwrap_or_default()
    }
}

/// What a server knows about an assigned group of which its disk has nothing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Vacancy {
    /// Whether the meta group's log shows that the group has never been on this disk.
    pub(crate) is_new_to_disk: bool,
    pub(crate) was_replicated: bool,
    /// Whether the time of its creation lies after this server's start, and the server has kept its
    /// meta log since. Another history of the meta group may have had the replica erased.
    pub(crate) is_of_this_run: bool,
    /// Whether that time lies after the server's first start on this disk.
    pub(crate) is_of_this_disk: bool,
    /// Whether it is being restored from a backup.
    pub(crate) is_from_backup: bool,
    /// Whether this server's replica of the meta group has been impaired since the start.
    pub(crate) was_meta_impaired: bool,
    pub(crate) is_meta_replicated: bool,
}

impl<'a> Facts<'a> {
    /// The replicas as seen with every server that may be a member.
    pub(crate) fn view(&self, replicas: &'a SortedMap<PeerId, Replica>) -> View<'a> {
        let servers = self.assignment.map_or(&self.cluster.servers[..], |it| it.servers);
        View { servers, ..self.view_of_members(replicas) }
    }

    /// Like `view`, with only the servers that a log or the assignment names.
    pub(crate) fn view_of_members(&self, replicas: &'a SortedMap<PeerId, Replica>) -> View<'a> {
        View {
            me: self.me,
            replicas,
            servers: self.assignment.map_or(&[], |it| it.servers),
            target: self.assignment.map(|it| it.target),
            meta_members: &self.cluster.meta_members,
            in_memory: self.policy.in_memory,
            was_declared: self.cluster.was_declared,
            led: self.assignment.and_then(|it| it.led),
        }
    }

    fn is_assigned_alone(&self) -> bool {
        self.assignment.is_some_and(|it| it.servers == [self.me])
    }

    /// Whether a stream's assignment is from before the meta group's last rescue. That may have lost
    /// updates of the stream, its move to other servers, or some of its consumers.
    pub(crate) fn may_be_outdated(&self) -> bool {
        self.assignment.and_then(|it| it.update).is_some_and(|it| it < self.cluster.first_update)
    }

    /// Whether this is an assigned consumer whose move a rescued meta group may have lost.
    pub(crate) const fn may_have_moved(&self) -> bool {
        matches!(self.kind, Kind::Consumer)
            && self.assignment.is_some()
            && self.cluster.first_update > 0
    }

    /// Whether the meta group assigns a consumer to this server alone, or may once an operator has chosen
    /// between two of its histories.
    pub(crate) fn may_be_only_consumer(&self) -> bool {
        self.kind == Kind::Consumer
            && self.assignment.is_some()
            && (!self.cluster.knows_assignments
                || self.is_assigned_alone() && self.may_have_moved())
    }

    /// The servers to which a stream in files may have moved or grown without its assignment showing that, or
    /// from which it was removed after its declared snapshot.
    pub(crate) fn forgotten_holders(&self) -> impl Iterator<Item = PeerId> {
        let is_declared =
            self.disk.is_declared && self.kind == Kind::Stream && self.assignment.is_some();
        let is_possible = (self.may_be_outdated() || is_declared) && !self.policy.in_memory;
        let servers = self.cluster.servers.iter().copied();
        servers.filter(move |server| is_possible && !self.cluster.removed.contains(server))
    }

    /// Whether this replica of a stream in files was removed. The remaining members may have gone back since, to
    /// before their last messages.
    pub(crate) fn may_be_needed_again(&self) -> bool {
        self.kind == Kind::Stream
            && self.policy.takes_census
            && !self.policy.in_memory
            && self.disk.has_records
            && !self.cluster.removed.contains(&self.me)
            && self.assignment.is_some_and(|it| !it.servers.contains(&self.me))
    }

    /// Whether this is the intact and only member of a stream in files.
    fn is_lone_stream(&self) -> bool {
        let is_lone = self.disk.is_alone && self.disk.is_intact;
        is_lone && self.kind == Kind::Stream && !self.policy.in_memory
    }

    /// The servers that a stream's only member is to add.
    pub(crate) fn assigned_learners(&self) -> impl Iterator<Item = PeerId> {
        let servers = self.assignment.iter().flat_map(|it| it.servers).copied();
        servers.filter(|server| *server != self.me && self.is_lone_stream())
    }

    /// The servers that may have copied the messages of a stream's only member. No log names a server
    /// before it is added, so in a configured stream that is every server.
    pub(crate) fn possible_learners(&self) -> impl Iterator<Item = PeerId> {
        let is_possible = self.assignment.is_none() && self.is_lone_stream();
        let servers = self.cluster.servers.iter().copied();
        servers.filter(move |it| is_possible && *it != self.me).chain(self.assigned_learners())
    }

    /// Whether a stream's log has a configuration that its assignment must not replace. The local meta
    /// replica may lag, or the meta group may have lost updates.
    pub(crate) fn has_newer_config(&self) -> bool {
        let (assigned, logged) = (self.assignment.and_then(|it| it.update), self.disk.update);
        assigned.is_some_and(|it| it < logged || it == logged && self.may_be_outdated())
    }

    /// Whether the meta group should hear of the last update in a stream's log.
    #[inline]
    pub(crate) fn has_lost_update(&self) -> bool {
        self.assignment.and_then(|it| it.update).is_some_and(|it| it < self.disk.update)
            && self.policy.takes_census
            && self.cluster.knows_assignments
    }

    /// Whether the meta group may have lost consumers of a stream that was `created` at this time, in
    /// nanoseconds. An update of the stream ends that.
    pub(crate) fn may_have_lost_consumers(&self, created: Option<i64>) -> bool {
        let precedes = |fork: Time| {
            let update = self.assignment.and_then(|it| it.update);
            created < Some(fork.as_timestamp())
                && update.is_some_and(|it| it < self.cluster.first_update_at(fork))
        };
        self.may_be_outdated() || self.cluster.meta_forked_at.is_some_and(precedes)
    }

    /// Whether the assignment would show that the other members have removed this one. The meta group's
    /// rescue may have lost that, unless this replica has applied an update since.
    pub(crate) const fn knows_target(&self) -> bool {
        self.cluster.knows_assignments && self.disk.update >= self.cluster.first_update
    }

    /// The newest incarnation of a group in files that the meta group knows of.
    pub(crate) fn recorded_incarnation(&self) -> Incarnation {
        let assignment = self.assignment.filter(|_| !self.policy.in_memory);
        assignment.map(|it| it.incarnation).unwrap_or_default()
    }

    /// Whether this only replica's server has meanwhile run the group from another data directory.
    pub(crate) fn is_overtaken(&self) -> bool {
        Incarnation::of(self.disk.term) < self.recorded_incarnation()
            && self.is_assigned_alone()
            && self.disk.is_alone
            && self.disk.last_index > Index::ZERO
    }

    /// Whether both this replica's log and the meta group's may have lost the addition of other members,
    /// or a consumer's move to them.
    pub(crate) fn may_have_grown(&self) -> bool {
        !self.disk.is_intact
            && !self.disk.is_survivor
            && !self.cluster.servers.is_empty()
            && (self.may_be_outdated() || self.may_have_moved())
            && self.is_assigned_alone()
            && self.disk.has_records
    }

    #[inline]
    pub(crate) fn company(&self) -> Company {
        let Self { disk, cluster, policy, .. } = self;
        let is_named_alone = if self.assignment.is_some() {
            self.is_assigned_alone() && cluster.knows_assignments && !self.may_have_grown()
        } else {
            // Another server may have been added since the configuration was written.
            let is_current = !policy.takes_census || cluster.servers.is_empty();
            self.is_configured_alone && disk.others.is_empty() && is_current
        };
        let is_alone = is_named_alone || disk.is_survivor || self.is_counted_alone && disk.is_alone;
        if is_alone && !disk.is_leaving_incarnation {
            Company::Nobody
        } else if policy.takes_census
            && !disk.is_intact
            && self.assignment.is_none()
            && !self.is_counted_alone
            && cluster.servers.iter().any(|it| !disk.others.contains(it))
        {
            Company::AnyServer
        } else {
            Company::Members
        }
    }

    /// Whether no other server has a stream's messages, so that it gives up those that it cannot read.
    #[inline]
    pub(crate) fn has_only_copy(&self) -> bool {
        let is_sole = || self.company() == Company::Nobody;
        if !self.disk.is_intact {
            return !self.disk.is_opening && is_sole();
        }
        // An intact log knows the members, but a former one may still have its replica.
        let mut assigned = self.assignment.iter().flat_map(|it| it.servers);
        self.disk.is_alone && (is_sole() || !assigned.any(|it| self.disk.others_ever.contains(it)))
    }
}
