//! Replaces the replicas that a rescue has left behind with empty ones, and marks the empty replicas
//! of groups that are not new.
//!
//! Invariant: a replica of an older incarnation is set aside, never erased, while its group exists.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use super::gather::{facts, vacancy};
use super::{Copies, Divergence, alone, census};
use crate::cluster::assignments::Change;
use crate::command::{Command, LogChange, Report, SnapshotRefusal};
use crate::event::{AsideCopy, Damage, Impairment, Loss, Opened, RecoveryStatus, TermAndVote};
use crate::exchange::ToCoordinator;
use crate::groups::Groups;
use crate::groups::group::{Group, NewGroup, StateMachine};
use crate::ids::{GroupId, GroupName, Index, Sequence};
use crate::recovery::decide::has_lost_replica;
use crate::recovery::halt::Attempts;
use crate::recovery::{Incarnation, Policy};
use crate::sorted::{SortedMap, SortedSet};
use crate::wire::control::Channel;

/// The finding of a member that asks to be added again. It is stored, so its text must not change.
const FORMER_MEMBER: &str = "empty, because the group was rescued without this member";

/// The replicas of this node that were set aside or opened again.
#[derive(Debug, Default)]
pub(crate) struct Superseded {
    /// The configured groups among them. Their predecessors' events may still arrive.
    pub(crate) configured: SortedSet<GroupId>,
    /// Those whose empty successors are being opened.
    opening: SortedMap<GroupName, Successor>,
    /// The mirrors that are being opened after a cut.
    cut: SortedSet<GroupName>,
    /// What the predecessors of the replicas that are being opened have tried against a halt.
    tried: SortedMap<GroupName, Attempts>,
    /// The groups and names of the streams that ran here under the previous meta group.
    streams: Vec<(GroupName, String)>,
    /// Whether there was a previous meta group in this run.
    pub(super) has_replaced_meta: bool,
}

#[derive(Clone, Copy, Debug)]
struct Successor {
    incarnation: Incarnation,
    was_member: bool,
    /// Whether it is a copy that comes back, instead of an empty replica.
    is_copy: bool,
}

impl Superseded {
    /// Has the driver keep the data of an open group that issues no more writes.
    pub(in crate::groups) fn keep_data(groups: &mut Groups, old: &Group) {
        let last = super::describe(old).last_index;
        if last > Index::ZERO && !old.in_memory {
            let what = format!(
                "the group went on without this replica, whose data up to record {last} is set \
                 aside: `jetwake check` lists and exports it"
            );
            groups.out.report(old.id, Report::SetAside(what));
        }
        groups.out.push(Command::SetAside(old.id));
        Copies::refresh(groups);
    }

    /// Sets a replica aside, and opens an empty one or an earlier copy in this incarnation.
    pub(super) fn set_aside(
        groups: &mut Groups,
        id: GroupId,
        incarnation: Incarnation,
        copy: Option<AsideCopy>,
    ) {
        let Some(old) = groups.slots.get(id) else { return };
        let was_member = old.raft.may_be_elected()
            || old.census.as_ref().is_some_and(|it| it.rejoins || it.was_named);
        let successor = Successor { incarnation, was_member, is_copy: copy.is_some() };
        groups.superseded.opening.insert(old.raft.name().clone(), successor);
        Self::replace(groups, id, Self::keep_data);
        if let Some(copy) = copy {
            groups.out.push(Command::Reinstate(copy));
            Copies::refresh(groups);
        }
    }

    /// Opens an assigned stream again without its messages after a sequence, as the survivor of a rescue.
    pub(super) fn cut(groups: &mut Groups, id: GroupId, after: Sequence) {
        let Some(name) = groups.slots.get(id).map(|group| group.raft.name().clone()) else {
            return;
        };
        groups.superseded.cut.insert(name.clone());
        Self::replace(groups, id, |_, _| {});
        groups.out.push(Command::CutStream { name, after });
        Copies::refresh(groups);
    }

    /// Replaces a replica with one that starts from the same disk.
    pub(super) fn reopen(groups: &mut Groups, id: GroupId) {
        Self::replace(groups, id, |groups, old| {
            if (old.id.0 as usize) < groups.config.groups.len() {
                groups.out.push(Command::Reopen(old.id));
            }
        });
    }

    /// Stops a replica, and has its successor open after the commands of `prepare`.
    fn replace(groups: &mut Groups, id: GroupId, prepare: fn(&mut Groups, &Group)) {
        let is_own = |it: &Channel| groups.out.subscriber(&it.subject(groups.me)) == Some(id);
        let channels: Vec<_> = Channel::ALL.into_iter().filter(is_own).collect();
        let Some(mut old) = groups.remove_group(id) else { return };
        old.raft.end_checkpoint(&mut groups.out, &SnapshotRefusal::Over);
        prepare(groups, &old);
        groups.superseded.tried.insert(old.raft.name().clone(), old.halt.tried);
        if let Some(config) = groups.config.groups.get(id.0 as usize) {
            groups.add_group(id, NewGroup::from(config));
            groups.superseded.configured.insert(id);
            channels.into_iter().for_each(|channel| groups.listen(channel));
            return Self::inherit(groups, old.into_inner());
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
        groups.superseded.has_replaced_meta = true;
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
        let Some(group) = groups.slots.get_mut(id) else { return };
        let successor = groups.superseded.opening.remove(group.raft.name());
        let is_cut = groups.superseded.cut.remove(group.raft.name());
        group.halt.tried = groups.superseded.tried.remove(group.raft.name()).unwrap_or_default();
        let enabled = groups.pace.cluster.recovers
            && groups.pace.options.repair_logs
            && group.raft.has_only_jetwake_members();
        group.raft.policy = Policy { takes_census: enabled, in_memory: group.in_memory };
        groups.copies.offer_to(group);
        let is_unused = disk.is_blank() && disk.standing == RecoveryStatus::Unknown;
        let cluster = &groups.pace.cluster;
        let is_lost = |group: &Group| match group.wanted {
            Some(_) => has_lost_replica(&facts(group, cluster), vacancy(groups, group, &disk)),
            None => cluster.was_rolled_back,
        };
        let is_copy = successor.is_some_and(|it| it.is_copy) && !is_unused;
        let is_emptied =
            is_unused && (successor.is_some() || groups.slots.get(id).is_some_and(is_lost));
        let is_older = |group: &Group| !vacancy(groups, group, &disk).is_of_this_run;
        let is_declared = cluster.was_declared
            && successor.is_none()
            && groups.slots.get(id).is_some_and(is_older);
        if enabled && (is_copy || is_emptied) {
            let (file, what) = match successor {
                _ if is_copy => ("log", "this copy was set aside, and comes back for a rescue"),
                Some(Successor { was_member: true, .. }) => (Impairment::EMPTY_DISK, FORMER_MEMBER),
                _ => (Impairment::EMPTY_DISK, "empty, but the group is not new"),
            };
            let damage = Damage { file: file.into(), offset: None, what: what.into() };
            let mut impairment = Impairment { lost: Loss::Everything, found: vec![damage] };
            if is_declared {
                let what = "the restored disk is older than this replica";
                impairment.add(vec![Damage::of_replica(Impairment::DECLARED, what)]);
            }
            disk.standing = RecoveryStatus::Impaired(impairment.clone());
            groups.out.write(id, LogChange::Standing(disk.standing.clone()));
            groups.out.report(id, Report::Impaired(impairment));
            if let Some(Successor { incarnation, .. }) = successor
                && disk.vote.is_none_or(|it| it.term < incarnation.first_term())
            {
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
            if enabled && rejoins && group.wanted.is_none() {
                let census = census(group, context);
                (census.rejoins, census.has_marked_disk) = (true, has_marked_disk);
            }
            if is_unused {
                group.reviewed = context.pace.cluster.last_rollback();
            }
            if is_copy {
                census(group, context).consent(context);
            }
            if is_cut {
                Divergence::note_cut(group);
                census(group, context).choose(context);
            }
            alone::review(group, context);
            group.open(context, disk);
        });
    }
}
