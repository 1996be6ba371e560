//! Gathers the facts on which recovery decides, and a member's state for its peers. Nothing here changes it.

use super::census::Census;
use super::{Machine, Member, Surroundings};
use crate::event::Impairment;
use crate::ids::{Index, PeerId};
use crate::internal::cluster_facts::ClusterFacts;
use crate::limits::Timers;
use crate::raft::Health;
use crate::recovery::facts::Disk;
use crate::recovery::{Facts, Incarnation};
use crate::time::Time;
use crate::wire::control::recovery::{Condition, LogPoint, Messages, Provenance, Replica};

impl Member {
    /// Each step calls this. Inlining leaves only the facts that the caller reads.
    #[inline(always)]
    pub(crate) fn facts<'a>(
        &'a self,
        around: &Surroundings<'a>,
        cluster: &'a ClusterFacts,
    ) -> Facts<'a> {
        let (raft, stream) = (&self.raft, around.machine.stream());
        let disk = Disk {
            is_opening: raft.is_opening(),
            is_halted: raft.is_halted(),
            has_applied: matches!(around.machine, Machine::Plain { has_state: true, .. }),
            is_intact: raft.is_intact(),
            is_forked: raft.recovery().is_forked(),
            went_back: raft.recovery().went_back(),
            is_bypassed: self.divergence.as_ref().is_some_and(|parted| parted.is_bypassed()),
            is_declared: raft.recovery().is_declared(),
            is_expendable: raft.recovery().is_expendable(),
            has_new_writes: raft.log().writes().has_new(),
            is_member: raft.members().contains(&raft.me()),
            owes_review: self.reviewed < cluster.last_rollback(),
            is_corrupt: raft.log_damage().is_corrupt,
            term: raft.term(),
            is_compacted: raft.log().base().index > Index::ZERO,
            last_index: raft.last_index(),
            has_records: raft.recovery().stored_end(raft.log()).index > Index::ZERO
                || stream.is_some_and(|stream| stream.position.index > Index::ZERO),
            is_alone: raft.is_alone(),
            others: raft.others(),
            others_ever: raft.others_ever(),
            is_survivor: raft.is_survivor(),
            is_leaving_incarnation: self.phase().is_salvaging() && !raft.has_durable_term(),
            update: stream.map_or(0, |stream| stream.update),
        };
        Facts {
            me: raft.me(),
            kind: around.machine.kind(),
            policy: self.policy,
            disk,
            assignment: around.assignment,
            is_configured_alone: self.is_configured_alone,
            is_counted_alone: self.census().is_some_and(Census::is_alone),
            has_candidate: self.census().is_some_and(Census::has_candidate),
            awaits_census: self.awaits_census,
            awaits_learners: self.census().is_some_and(Census::awaits_learners),
            cluster,
        }
    }

    /// Whether the group may need this replica, as opposed to that of a removed server.
    pub(crate) fn takes_part(&self, around: &Surroundings<'_>) -> bool {
        let me = self.raft.me();
        around.assignment.is_some_and(|assignment| assignment.servers.contains(&me))
            || self.raft.may_be_elected()
            || (self.rejoins() || around.is_learner) && self.raft.last_index() > Index::ZERO
    }

    /// The state of this replica.
    pub(crate) fn describe(&self, around: &Surroundings<'_>) -> Replica {
        let mut replica = Replica {
            takes_part: self.takes_part(around),
            is_outlived: self.is_outlived,
            ..self.raft.describe()
        };
        match around.machine {
            Machine::Stream(stream) => {
                replica.stream = stream.holdings;
                if replica.stream.is_none() && replica.exists() {
                    replica.condition = Condition::Busy;
                }
                let applied = stream.position;
                if let Some(held) = &mut replica.stream {
                    // A survivor would take the messages from its log.
                    held.catches_up &= !self.raft.has_records_after(applied.index);
                }
                replica.gap.take_if(|gap| *gap <= applied.index);
                replica.commit = replica.commit.max(applied.index);
                if applied.index > replica.last_index {
                    (replica.last_term, replica.last_index) = (applied.term, applied.index);
                }
            }
            Machine::Plain { recovered, .. } => {
                // The state machine does not know the term of its last record.
                if Incarnation::of_index(recovered) == Incarnation::of(replica.term) {
                    replica.gap.take_if(|gap| *gap <= recovered);
                    replica.last_index = replica.last_index.max(recovered);
                }
            }
            Machine::Consumer | Machine::Meta => {}
        }
        if let (Some(copy), Some(own)) = (around.copy, replica.stream)
            && replica.exists()
            && (own.catches_up || !replica.has_records())
            && copy.last.get() > own.last
        {
            replica.condition = Condition::SetAside;
            replica.stream =
                Some(Messages { count: copy.messages, last: copy.last.get(), catches_up: true });
        }
        // The records that it has lost may have added it.
        replica.takes_part |=
            around.assignment.is_none() && !self.raft.is_intact() && replica.has_records();
        replica.provenance = self.provenance(around, &replica);
        replica
    }

    /// The state of this replica, with what it can prove to `recipient`.
    pub(crate) fn describe_to(
        &self,
        around: &Surroundings<'_>,
        recipient: PeerId,
        now: Time,
        timers: &Timers,
    ) -> Replica {
        let mut replica = self.describe(around);
        replica.provenance.has_served = self.takes_writes(around, now, timers);
        if let Some(divergence) = &self.divergence {
            divergence.state_in(&mut replica, recipient, now);
        }
        replica
    }

    /// Whether it has a live leader, and clients have written to it since it opened. A pause that would
    /// cause no election does not count.
    pub(super) fn takes_writes(
        &self,
        around: &Surroundings<'_>,
        now: Time,
        timers: &Timers,
    ) -> bool {
        let health = self.raft.health_at(now, timers.election_min);
        matches!(health, Health::Healthy | Health::Applying { .. })
            && around.is_in_service
            && self.raft.log().writes().has_new()
    }

    fn provenance(&self, around: &Surroundings<'_>, replica: &Replica) -> Provenance {
        let (log, recovery) = (self.raft.log(), self.raft.recovery());
        let last_write = log.writes().last();
        // A stream's first leader logs its configuration.
        let has_no_message = replica.stream.is_some_and(|held| held.last == 0 && !held.catches_up)
            && around
                .machine
                .stream()
                .is_some_and(|stream| stream.position.index >= last_write.index);
        let written = if replica.last_index > log.last().index {
            // The later records are unreadable, or only in the state machine.
            LogPoint { term: replica.last_term, index: replica.last_index }
        } else if has_no_message {
            LogPoint::default()
        } else {
            last_write.into()
        };
        Provenance {
            written,
            leads: self.raft.leader() == Some(self.raft.me()),
            is_restored: recovery.impairment().is_some_and(Impairment::is_of_restore),
            is_declared: recovery.is_declared(),
            is_expendable: recovery.is_expendable(),
            ..Provenance::default()
        }
    }
}
