//! Replaces the replicas that a rescue has left behind with empty ones, and marks the empty replicas
//! of groups that are not new.
//!
//! Invariant: a replica of an older incarnation is set aside, never erased, while its group exists.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use super::census;
use crate::cluster::assignments::Change;
use crate::command::{Command, LogChange, Report, SnapshotRefusal};
use crate::event::{Damage, Impairment, Loss, Opened, RecoveryStatus, TermAndVote};
use crate::exchange::{MetaStatus, ToCoordinator};
use crate::groups::Groups;
use crate::groups::group::{Group, NewGroup, StateMachine};
use crate::ids::{GroupId, GroupName, Index};
use crate::raft::Incarnation;
use crate::time::Duration;
use crate::wire::control::Channel;

/// The difference between two clocks that count as synchronized.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(100);

/// The finding of a member that asks to be added again. It is stored, so its text must not change.
const FORMER_MEMBER: &str = "empty, because the group was rescued without this member";

/// The replicas of this node that were set aside.
#[derive(Debug, Default)]
pub(crate) struct Superseded {
    /// The configured groups among them. Their predecessors' events may still arrive.
    pub(crate) configured: BTreeSet<GroupId>,
    /// Those whose empty successors are being opened.
    opening: BTreeMap<GroupName, Successor>,
    /// The groups and names of the streams that ran here under the previous meta group.
    streams: Vec<(GroupName, String)>,
}

#[derive(Clone, Copy, Debug)]
struct Successor {
    incarnation: Incarnation,
    was_member: bool,
}

impl Superseded {
    /// Has the driver keep the data of an open group that issues no more writes.
    pub(in crate::groups) fn keep_data(groups: &mut Groups, old: &Group) {
        let last = super::describe(old).last_index;
        if last > Index::ZERO && !old.in_memory {
            let what = format!(
                "the group was rescued without this replica, whose data up to record {last} is set \
                 aside: `jetwake check` lists and exports it"
            );
            groups.out.report(old.id, Report::SetAside(what));
        }
        groups.out.push(Command::SetAside(old.id));
    }

    /// Sets a replica aside, and opens an empty one in a newer incarnation.
    pub(super) fn set_aside(groups: &mut Groups, id: GroupId, incarnation: Incarnation) {
        let is_own = |it: &Channel| groups.out.subscriber(&it.subject(groups.me)) == Some(id);
        let channels: Vec<_> = Channel::ALL.into_iter().filter(is_own).collect();
        let Some(mut old) = groups.remove_group(id) else { return };
        old.raft.end_checkpoint(&mut groups.out, &SnapshotRefusal::Over);
        Self::keep_data(groups, &old);
        let was_member = old.raft.may_be_elected()
            || old.census.as_ref().is_some_and(|it| it.rejoins || it.was_named);
        let successor = Successor { incarnation, was_member };
        groups.superseded.opening.insert(old.raft.name().clone(), successor);
        if let Some(config) = groups.config.groups.get(id.0 as usize) {
            groups.add_group(id, NewGroup::from(config));
            groups.superseded.configured.insert(id);
            channels.into_iter().for_each(|channel| groups.listen(channel));
            return Self::inherit(groups, *old);
        }
        groups.out.push(Command::CloseGroup(id));
        let change = match groups.assigned.consumer_of(id) {
            Some((key, name)) => Some(Change::ConsumerAssigned(key.clone(), name.into())),
            None => groups.assigned.stream_of(id).cloned().map(Change::StreamUpdated),
        };
        groups.assigned.take(id);
        groups.mail.extend(change.map(ToCoordinator::Repeat));
    }

    /// Notes the streams that run here, before a new replica of the meta group closes them.
    pub(crate) fn note_streams(groups: &mut Groups) {
        let stream = |group: &Group| {
            let key = groups.assigned.stream_of(group.id).filter(|_| !group.in_memory)?;
            Some((group.raft.name().clone(), key.name.clone()))
        };
        groups.superseded.streams = groups.slots.iter().filter_map(stream).collect();
    }

    /// Gives a configured group what the driver had told its predecessor.
    fn inherit(groups: &mut Groups, old: Group) {
        groups.with(old.id, |group, context| {
            group.set_self_managed(context);
            group.raft.set_observer(context, old.raft.status().observer);
            group.routing.announce_at = old.routing.announce_at;
            group.announced = old.announced;
            match (&mut group.machine, old.machine) {
                (StateMachine::Meta(meta), StateMachine::Meta(old)) => meta.succeed(*old),
                (StateMachine::Plain(plain), StateMachine::Plain(old)) => plain.succeed(&old),
                _ => {}
            }
            if old.raft.applies().paused() {
                group.raft.pause_applies(context);
            }
        });
    }

    /// Names the streams that ran here, and that the rescued meta group does not assign here.
    pub(super) fn report_unassigned(groups: &mut Groups) {
        for (group, stream) in core::mem::take(&mut groups.superseded.streams) {
            if let Some(meta) = groups.meta.filter(|_| !groups.names.contains_key(&group)) {
                let what = format!(
                    "the rescued meta group does not assign stream {stream:?} to this server, which \
                     keeps its data as {group}: `jetwake check` lists and exports it"
                );
                groups.out.report(meta, Report::SetAside(what));
            }
        }
    }

    /// Starts a group from its disk. An empty replica of a group that has had records is marked first,
    /// so that it never helps to found the group again.
    pub(in crate::groups) fn open(groups: &mut Groups, id: GroupId, mut disk: Opened) {
        let Some(group) = groups.slots.get(id) else { return };
        let successor = groups.superseded.opening.remove(group.raft.name());
        let enabled = groups.pace.cluster.recovers
            && groups.pace.options.repair_logs
            && group.raft.has_only_jetwake_members();
        let is_unused = disk.is_blank() && disk.standing == RecoveryStatus::Unknown;
        if enabled && is_unused && (successor.is_some() || has_lost_replica(groups, group, &disk)) {
            let was_member = successor.is_some_and(|it| it.was_member);
            let what = if was_member { FORMER_MEMBER } else { "empty, but the group is not new" };
            let damage =
                Damage { file: Impairment::EMPTY_DISK.into(), offset: None, what: what.into() };
            let impairment = Impairment { lost: Loss::Everything, found: vec![damage] };
            disk.standing = RecoveryStatus::Impaired(impairment.clone());
            groups.out.write(id, LogChange::Standing(disk.standing.clone()));
            groups.out.report(id, Report::Impaired(impairment));
            if let Some(Successor { incarnation, .. }) = successor {
                let vote = TermAndVote { term: incarnation.first_term(), vote: None };
                groups.out.write(id, LogChange::TermAndVote(*disk.vote.insert(vote)));
            }
        }
        let has_marked_disk = disk.standing == RecoveryStatus::Rejoining;
        let rejoins = match &disk.standing {
            RecoveryStatus::Impaired(it) => {
                it.found.iter().any(|damage| damage.what == FORMER_MEMBER)
            }
            _ => has_marked_disk,
        };
        groups.with(id, |group, context| {
            (group.raft.census.enabled, group.raft.census.in_memory) = (enabled, group.in_memory);
            if enabled && rejoins && group.wanted.is_none() {
                let census = census(group, context);
                (census.rejoins, census.has_marked_disk) = (true, has_marked_disk);
            }
            group.review_sole(context);
            group.open(context, disk);
        });
    }
}

/// Whether this server's empty replica of an assigned group may have had data before the server
/// started, and it matters if all replicas are empty. A stream in files must not repeat its
/// sequences, a plain group its indexes, and a replicated group its terms.
fn has_lost_replica(groups: &Groups, group: &Group, disk: &Opened) -> bool {
    let Some(wanted) = group.wanted.as_ref().filter(|_| !group.raft.is_new_to(disk)) else {
        return false;
    };
    let is_replicated = wanted.assigned.len() > 1;
    if group.in_memory {
        return is_replicated || wanted.was_replicated();
    }
    // A meta leader set the time of creation, so compare it by the known clock that is furthest ahead.
    // A time in the future shows a wrong clock, and the group then counts as older than this run.
    let by_peers =
        |time| Some((groups.pace.wall.at(time) + groups.pace.cluster.clock_lag).as_timestamp());
    let this_run = groups.started.and_then(by_peers)..=by_peers(groups.now + CLOCK_TOLERANCE);
    // An emptied server may have stopped just after it recovered the meta group's log. Only another
    // replica would still show that.
    let may_be_emptied =
        |meta: &MetaStatus| meta.was_impaired || !is_replicated && !meta.others.is_empty();
    // A restore may state an earlier time of creation, and no client has seen its stream.
    let is_restored = group.stream().is_some_and(|it| it.config().restore_id().is_some());
    (is_replicated || !is_restored && !matches!(group.machine, StateMachine::Consumer(_)))
        && !this_run.contains(&group.info.created())
        && groups.view.meta.as_ref().is_some_and(may_be_emptied)
}
