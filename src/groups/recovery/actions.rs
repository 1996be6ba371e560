//! Takes the steps of a group's recovery, and performs the member's actions on the state machine.

use alloc::vec::Vec;

use bytes::Bytes;

use super::Superseded;
use super::gather::{facts, lend, store};
use crate::canary::inject_bug;
use crate::event::{Damage, Damaged, Impairment};
use crate::groups::Groups;
use crate::groups::group::{Group, StateMachine};
use crate::ids::{GroupId, Index, Sequence};
use crate::internal::context::Context;
use crate::internal::sorted::sort_by_key;
use crate::raft::Position;
use crate::recovery::Incarnation;
use crate::recovery::alone::{Entry, knows_donors};
use crate::recovery::halt::Cause;
use crate::replica::{Action, Census};
use crate::stream::Donor;
use crate::wire::{DeleteRange, StorageType};

/// Tells the member and a stream whether this is the only replica.
#[inline(always)]
pub(in crate::groups) fn review_company(group: &mut Group, context: &mut Context<'_>) {
    let (member, around) = lend(group);
    member.review_company(context, &around);
    let facts = facts(group, &context.common.cluster);
    let (has_only_copy, survives) = (facts.has_only_copy(), facts.disk.is_survivor);
    // Without an assignment, a former member may have its replica for as long as it is a server.
    let has_former_member = facts.assignment.is_none()
        && !survives
        && facts.disk.others_ever.iter().any(|it| facts.cluster.servers.contains(it));
    let learners = match group.member.raft.joining() {
        _ if !has_only_copy || !context.common.disk.sets_aside => 0,
        Some(_) => facts.possible_learners().count(),
        None => facts.assigned_learners().count(),
    };
    let Group { member, machine: StateMachine::Stream(stream), .. } = group else { return };
    stream.learners = learners.try_into().unwrap_or(u8::MAX);
    let may_fetch = has_former_member && stream.holdings().is_some_and(|it| it.catches_up);
    stream.sole = Some(has_only_copy && !may_fetch);
    let is_renumbered =
        Incarnation::of_index(stream.applied()) >= Incarnation::of(member.raft.term());
    let lost = stream.lost_in_rescue.or(survives.then_some(false)).filter(|_| !is_renumbered);
    stream.lost_in_rescue = lost.map(|lost| lost || member.raft.is_intact());
}

/// Responds to the next rollback. Returns whether the group must settle again.
#[inline(always)]
pub(in crate::groups) fn review_rollback(group: &mut Group, context: &mut Context<'_>) -> bool {
    group.member.next_rollback(&context.common.cluster).is_some() && {
        let (member, around) = lend(group);
        member.review_rollback(context, &around)
    }
}

/// Takes the next step of a replica that goes on alone. Returns whether there was one.
pub(in crate::groups) fn advance_alone(group: &mut Group, context: &mut Context<'_>) -> bool {
    if salvage_messages(group, context) {
        return true;
    }
    if !group.member.goes_on_alone() {
        return false;
    }
    let store = store(group);
    let (member, around) = lend(group);
    let action = member.advance_alone(context, &around, store);
    action.is_some_and(|action| perform(group, context, action))
}

/// Starts, advances or ends the census. Returns whether the group must settle again.
pub(in crate::groups) fn settle_census(group: &mut Group, context: &mut Context<'_>) -> bool {
    let (member, around) = lend(group);
    let action = member.settle_census(context, &around);
    action.is_some_and(|action| perform(group, context, action))
}

/// Runs a step with the result of a read, and notes if that halts the replica.
pub(in crate::groups) fn after_read(group: &mut Group, step: impl FnOnce(&mut Group)) {
    let has_stopped = |group: &Group| {
        group.member.raft.is_halted()
            || group.stream().is_some_and(|stream| stream.stopped().is_some())
    };
    let had_stopped = has_stopped(group);
    step(group);
    if !had_stopped && has_stopped(group) {
        group.member.note_cause(Cause::Read);
    }
}

/// Handles a deadline of a group, if that has halted.
pub(in crate::groups) fn revive(groups: &mut Groups, id: GroupId) {
    if !groups.slots.get(id).is_some_and(|group| group.member.may_revive(groups.now)) {
        return;
    }
    groups.with(id, |group, context| {
        let (member, around) = lend(group);
        member.poll_while_halted(context, &around);
    });
    let Some((member, around)) = groups.slots.get_mut(id).map(lend) else { return };
    let time = (groups.now, &groups.config.timers);
    match member.revive(&mut groups.out, &around, &groups.common.cluster, time) {
        Some(Action::Reopen) => Superseded::reopen(groups, id),
        Some(Action::SetAside(incarnation)) => Superseded::set_aside(groups, id, incarnation, None),
        _ => {}
    }
}

/// Performs an action within a step. Returns whether that has changed anything.
fn perform(group: &mut Group, context: &mut Context<'_>, action: Action) -> bool {
    match (action, &mut group.machine) {
        (Action::Snapshot, _) => _ = group.begin_snapshot(context),
        (Action::Rescan, StateMachine::Stream(stream)) => stream.request_rescan(),
        (Action::NoteGap { .. }, StateMachine::Meta(meta)) => meta.has_gap = true,
        (Action::NoteGap { through }, StateMachine::Stream(stream)) => {
            stream.gaps_through = through
        }
        (Action::NoteGap { through }, StateMachine::Consumer(consumer)) => {
            consumer.note_gap(group.member.raft.last_index(), through);
        }
        (Action::Rebase, _) => return rebase(group, context),
        (Action::AcceptLoss(entry), _) => accept_loss(group, context, entry),
        _ => {}
    }
    true
}

/// The other replicas that may have messages which this one cannot read, the likeliest first.
fn donors(census: &Census) -> Vec<Donor> {
    let mut donors = Vec::new();
    for (peer, replica) in census.suppliers() {
        let log = replica.gap.map_or(replica.last_index, |gap| gap.previous());
        donors.extend(replica.stream.map(|held| Donor {
            peer,
            last: Sequence::new(held.last),
            log,
        }));
    }
    sort_by_key(&mut donors, |donor| core::cmp::Reverse(donor.last));
    donors
}

/// Has a stream read its store, and fetch or give up what it cannot read.
fn salvage_messages(group: &mut Group, context: &mut Context<'_>) -> bool {
    let may_ask = knows_donors(&facts(group, &context.common.cluster));
    let Group { member, machine: StateMachine::Stream(stream), .. } = group else {
        return false;
    };
    if member.raft.take_started_empty() && stream.config().storage == StorageType::File {
        member.raft.note_damage(context, missing_replica());
    }
    let donors = || member.census().map(donors).unwrap_or_default();
    let has_records = member.raft.has_records_after(stream.applied());
    member.phase().is_salvaging() && stream.rescan_if_requested(context)
        || may_ask && stream.is_sole() && stream.do_without_peers(context, &donors(), has_records)
}

fn rebase(Group { member, machine, .. }: &mut Group, context: &mut Context<'_>) -> bool {
    let raft = &mut member.raft;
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
    let Group { member, info, machine, .. } = group;
    let StateMachine::Stream(stream) = machine else { return member.accept_loss(context, None) };
    let is_in_files = stream.config().storage == StorageType::File;
    if is_in_files && member.raft.last_index() == Index::ZERO && member.raft.is_alone() {
        member.raft.note_damage(context, missing_replica());
    }
    let entry = entry.and_then(|entry| match entry {
        Entry::Skip => stream.skip_lost_sequences(context, info.created()),
        Entry::EndBatch => Some(DeleteRange::new(Sequence::new(1), 1).to_bytes()),
    });
    inject_bug!(context.limits, SequencesReused, entry = entry.filter(|_| false));
    inject_bug!(context.limits, EmptiedAfterRestore, {
        let (stream, last) = (stream.config().name.clone(), stream.index().last());
        let purge = crate::wire::StreamPurge { stream, last, ..Default::default() };
        let is_restored = member.raft.recovery().went_back();
        return member
            .accept_loss(context, if is_restored { Some(purge.to_bytes()) } else { entry });
    });
    member.accept_loss(context, entry);
}

fn missing_replica() -> Damaged {
    let what = "the stream's only replica is not on this disk, so it starts empty".into();
    Damaged::Store(Damage { file: Impairment::EMPTY_DISK.into(), offset: None, what })
}
