//! Starts the repairs that a group's corrupt data needs, as soon as its state allows them.
//!
//! Invariant: a replica gives data up only if it is the only one, or the survivor of a rescue.

use bytes::Bytes;

use super::group::{Group, StateMachine};
use super::recovery::{Census, may_have_grown};
use crate::canary::inject_bug;
use crate::context::Context;
use crate::event::{Damage, Damaged, Impairment};
use crate::ids::{Index, Sequence};
use crate::raft::Incarnation;
use crate::raft::Position;
use crate::wire::{DeleteRange, StorageType};

impl Group {
    /// See [`Event::Corrupt`](crate::event::Event::Corrupt).
    pub(super) fn handle_corruption(&mut self, context: &mut Context<'_>, damaged: Damaged) {
        if let (StateMachine::Stream(stream), Damaged::Store(_)) = (&mut self.machine, &damaged) {
            stream.request_rescan();
        }
        self.raft.handle_corruption(context, damaged);
    }

    /// Tells Raft and the stream whether this is the only replica.
    #[inline(always)]
    pub(super) fn review_sole(&mut self, context: &Context<'_>) {
        let may_have_grown = may_have_grown(self, &context.pace.cluster);
        let (raft, cluster) = (&mut self.raft, &context.pace.cluster);
        let assigned = self.wanted.as_ref().map(|wanted| &wanted.assigned[..]);
        let is_named_alone = match assigned {
            // An assignment drops a server only after its removal is committed.
            Some(assigned) => {
                assigned == [raft.me()] && cluster.knows_assignments && !may_have_grown
            }
            // Another server may have been added since the configuration was written.
            None => {
                let is_current = !raft.census.enabled || cluster.servers.is_empty();
                self.configured_alone && raft.others().is_empty() && is_current
            }
        };
        let survives = raft.is_survivor();
        let is_counted_alone = self.census.as_deref().is_some_and(Census::is_alone);
        raft.census.may_exist_elsewhere = raft.census.enabled
            && !raft.is_intact()
            && assigned.is_none()
            && !is_counted_alone
            && cluster.servers.iter().any(|it| !raft.members().contains(it));
        raft.census.is_sole = (is_named_alone || survives || is_counted_alone && raft.is_alone())
            && !raft.is_leaving_incarnation();
        let StateMachine::Stream(stream) = &mut self.machine else { return };
        // An intact log knows the members, but a former one may still have its replica.
        let has_no_copy =
            || !assigned.unwrap_or(&[]).iter().any(|it| raft.others_ever().contains(it));
        let is_sole = !raft.is_opening()
            && match raft.is_intact() {
                true => raft.is_alone() && (raft.census.is_sole || has_no_copy()),
                false => raft.census.is_sole,
            };
        stream.sole = Some(is_sole);
        let is_renumbered = Incarnation::of_index(stream.applied()) >= Incarnation::of(raft.term());
        let lost = stream.lost_in_rescue.or(survives.then_some(false)).filter(|_| !is_renumbered);
        stream.lost_in_rescue = lost.map(|lost| lost || raft.is_intact());
    }

    /// Takes the next step in the recovery of a member that goes on alone. Returns whether there was
    /// one.
    fn recover_alone(&mut self, context: &mut Context<'_>) -> bool {
        let raft = &mut self.raft;
        let (is_rescue, started_empty) = (raft.census.is_rescuing, raft.take_started_empty());
        if let StateMachine::Stream(stream) = &mut self.machine {
            if started_empty && stream.config().storage == StorageType::File {
                raft.note_damage(context, missing_replica());
            }
            if is_rescue && stream.rescan_if_requested(context) {
                return true;
            }
            let donors = || self.census.as_deref().map(Census::donors).unwrap_or_default();
            if stream.is_sole(context) && stream.do_without_peers(context, &donors()) {
                return true;
            }
        }
        if !raft.census.is_sole {
            return false;
        }
        // A missing record costs a stream its messages, and a consumer a redelivery. Without one of
        // the meta group, a stream might lose a consumer, and then the messages that it kept for it.
        let may_skip = matches!(self.machine, StateMachine::Stream(_) | StateMachine::Consumer(_));
        if (may_skip || raft.is_survivor()) && raft.skip_corrupt_record(context) {
            match &mut self.machine {
                StateMachine::Meta(meta) => meta.has_gap = true,
                StateMachine::Stream(stream) => {
                    stream.gaps_through = raft.recovery().stored_end(raft.log()).index
                }
                StateMachine::Consumer(_) | StateMachine::Plain(_) => {}
            }
            return true;
        }
        if !raft.recovers_alone() {
            return raft.renumbers_to().is_some() && raft.is_intact() && raft.commit_alone();
        }
        let last = raft.last_index();
        let entry = match &mut self.machine {
            StateMachine::Stream(stream) if stream.is_current() && !stream.is_applying() => {
                if stream.applied() > last {
                    let data = stream.state_snapshot(context).filter(|_| !raft.snapshotting());
                    return data.map(|it| raft.rebase(context, stream.position(), it)).is_some();
                }
                if stream.begun() > last {
                    raft.fill(context);
                    return true;
                }
                // A survivor commits nothing before its record has made it the only member.
                if !is_rescue && raft.handed().index < last || raft.restore_pending() {
                    return !is_rescue && raft.commit_alone();
                }
                let has_batches = stream.config().allow_atomic;
                let is_file = stream.config().storage == StorageType::File;
                if is_file && last == Index::ZERO && raft.is_alone() {
                    raft.note_damage(context, missing_replica());
                }
                // A stream in memory that has lost everything starts again, as in nats-server.
                let skip = || stream.skip_lost_sequences(context, self.info.created());
                match is_rescue && raft.census.is_lossless {
                    // Any entry ends an incomplete batch, in which no snapshot can be taken.
                    true => has_batches.then(|| DeleteRange::new(Sequence::new(1), 1).to_bytes()),
                    false => (is_file || last > Index::ZERO || raft.census.is_outlived)
                        .then(skip)
                        .flatten(),
                }
            }
            StateMachine::Plain(plain) if is_rescue && plain.recovered > last => {
                // The state machine ignores a snapshot that it has applied.
                let position = Position { index: plain.recovered, term: raft.term() };
                let is_idle = !raft.snapshotting();
                return is_idle.then(|| raft.rebase(context, position, Bytes::new())).is_some();
            }
            StateMachine::Consumer(_) => None,
            StateMachine::Meta(_) if raft.lost_only_log_end => None,
            StateMachine::Meta(_) | StateMachine::Plain(_) if raft.is_survivor() => None,
            StateMachine::Stream(_) | StateMachine::Meta(_) | StateMachine::Plain(_) => {
                return false;
            }
        };
        inject_bug!(context.limits, SequencesReused, entry = entry.filter(|_| false));
        raft.accept_loss(context, entry);
        true
    }

    /// Returns whether a repair took a step, after which the group must settle again.
    #[inline(always)]
    pub(super) fn repair_disk(&mut self, context: &mut Context<'_>) -> bool {
        if context.pace.options.repair_logs && self.recover_alone(context) {
            return true;
        }
        if self.raft.needs_snapshot() && self.begin_snapshot(context) {
            self.raft.began_snapshot();
        }
        let StateMachine::Stream(stream) = &mut self.machine else { return false };
        // A rescan would abandon the stream's snapshot.
        !self.raft.is_opening() && !stream.snapshotting() && stream.rescan_if_requested(context)
    }
}

fn missing_replica() -> Damaged {
    let what = "the stream's only replica is not on this disk, so it starts empty".into();
    Damaged::Store(Damage { file: Impairment::EMPTY_DISK.into(), offset: None, what })
}
