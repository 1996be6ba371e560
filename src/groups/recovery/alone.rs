//! Performs the steps of a replica that goes on alone.
//!
//! Invariant: a replica gives data up only if it is the only one, or the survivor of a rescue.

use bytes::Bytes;

use super::Census;
use super::gather::{facts, remains};
use crate::canary::inject_bug;
use crate::context::Context;
use crate::event::{Damage, Damaged, Impairment};
use crate::groups::group::{Group, StateMachine};
use crate::ids::{Index, Sequence};
use crate::raft::Position;
use crate::recovery::alone::{Entry, Step, knows_donors, next_step, skips_corrupt_records};
use crate::recovery::{Company, Incarnation};
use crate::wire::{DeleteRange, StorageType};

/// Tells Raft and the stream whether this is the only replica.
#[inline(always)]
pub(in crate::groups) fn review(group: &mut Group, context: &Context<'_>) {
    let facts = facts(group, &context.pace.cluster);
    let has_only_copy = facts.has_only_copy();
    let survives = facts.disk.is_survivor;
    group.raft.company = facts.company();
    let Group { raft, machine: StateMachine::Stream(stream), .. } = group else { return };
    stream.sole = Some(has_only_copy);
    let is_renumbered = Incarnation::of_index(stream.applied()) >= Incarnation::of(raft.term());
    let lost = stream.lost_in_rescue.or(survives.then_some(false)).filter(|_| !is_renumbered);
    stream.lost_in_rescue = lost.map(|lost| lost || raft.is_intact());
}

/// Takes the next step. Returns whether there was one.
pub(in crate::groups) fn advance(group: &mut Group, context: &mut Context<'_>) -> bool {
    if salvage_messages(group, context) {
        return true;
    }
    if group.raft.company != Company::Nobody {
        return false;
    }
    if skips_corrupt_records(&facts(group, &context.pace.cluster)) && skip_record(group, context) {
        return true;
    }
    let raft = &mut group.raft;
    if !raft.recovers_alone() {
        return raft.renumbers_to().is_some() && raft.is_intact() && raft.commit_alone();
    }
    match next_step(raft.phase, &facts(group, &context.pace.cluster), remains(group)) {
        Step::Wait => return false,
        Step::Commit => return group.raft.commit_alone(),
        Step::Rebase => return rebase(group, context),
        Step::Fill => group.raft.fill(context),
        Step::Accept(entry) => accept_loss(group, context, entry),
    }
    true
}

/// Has a stream read its store, and fetch or give up what it cannot read.
fn salvage_messages(group: &mut Group, context: &mut Context<'_>) -> bool {
    let may_ask = knows_donors(&facts(group, &context.pace.cluster));
    let Group { raft, census, machine: StateMachine::Stream(stream), .. } = group else {
        return false;
    };
    if raft.take_started_empty() && stream.config().storage == StorageType::File {
        raft.note_damage(context, missing_replica());
    }
    let donors = || census.as_deref().map(Census::donors).unwrap_or_default();
    raft.phase.is_salvaging() && stream.rescan_if_requested(context)
        || may_ask && stream.is_sole(context) && stream.do_without_peers(context, &donors())
}

fn skip_record(Group { raft, machine, .. }: &mut Group, context: &mut Context<'_>) -> bool {
    if !raft.skip_corrupt_record(context, matches!(machine, StateMachine::Stream(_))) {
        return false;
    }
    let end = raft.recovery().stored_end(raft.log()).index;
    match machine {
        StateMachine::Meta(meta) => meta.has_gap = true,
        StateMachine::Stream(it) => it.gaps_through = end,
        StateMachine::Consumer(it) => it.note_gap(raft.last_index(), end),
        StateMachine::Plain(_) => {}
    }
    true
}

fn rebase(Group { raft, machine, .. }: &mut Group, context: &mut Context<'_>) -> bool {
    let (data, position) = match machine {
        StateMachine::Stream(stream) => (stream.state_snapshot(context), stream.position()),
        // The state machine ignores a snapshot that it has applied.
        StateMachine::Plain(plain) => {
            (Some(Bytes::new()), Position { index: plain.recovered, term: raft.term() })
        }
        StateMachine::Consumer(_) | StateMachine::Meta(_) => return false,
    };
    let Some(data) = data.filter(|_| !raft.snapshotting()) else { return false };
    raft.rebase(context, position, data);
    true
}

fn accept_loss(group: &mut Group, context: &mut Context<'_>, entry: Option<Entry>) {
    let Group { raft, info, machine, .. } = group;
    let StateMachine::Stream(stream) = machine else { return raft.accept_loss(context, None) };
    let is_in_files = stream.config().storage == StorageType::File;
    if is_in_files && raft.last_index() == Index::ZERO && raft.is_alone() {
        raft.note_damage(context, missing_replica());
    }
    let entry = entry.and_then(|entry| match entry {
        Entry::Skip => stream.skip_lost_sequences(context, info.created()),
        Entry::EndBatch => Some(DeleteRange::new(Sequence::new(1), 1).to_bytes()),
    });
    inject_bug!(context.limits, SequencesReused, entry = entry.filter(|_| false));
    inject_bug!(context.limits, EmptiedAfterRestore, {
        let (stream, last) = (stream.config().name.clone(), stream.index().last());
        let purge = crate::wire::StreamPurge { stream, last, ..Default::default() };
        let is_restored = raft.recovery().went_back();
        return raft.accept_loss(context, if is_restored { Some(purge.to_bytes()) } else { entry });
    });
    raft.accept_loss(context, entry);
}

fn missing_replica() -> Damaged {
    let what = "the stream's only replica is not on this disk, so it starts empty".into();
    Damaged::Store(Damage { file: Impairment::EMPTY_DISK.into(), offset: None, what })
}
