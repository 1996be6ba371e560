//! Replaces the replicas that a rescue has left behind with empty ones, and opens each replica.
//!
//! Invariant: a replica of an older incarnation is set aside, never erased, while its group exists.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::gather::{facts, lend, surroundings, vacancy};
use super::{Copies, review_company};
use crate::cluster::assignments::Change;
use crate::command::{Command, Report, SnapshotRefusal};
use crate::event::{AsideCopy, Opened};
use crate::exchange::ToCoordinator;
use crate::groups::Groups;
use crate::groups::group::{Group, NewGroup, StateMachine};
use crate::ids::{GroupId, GroupName, Index, Sequence};
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::recovery::decide::has_lost_replica;
use crate::recovery::halt::Attempts;
use crate::recovery::{Incarnation, Policy};
use crate::replica::{Opening, Successor};
use crate::wire::control::Channel;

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
    /// Whether the meta group's replica is forked, and may have writes that the serving history lacks.
    pub(crate) may_lose_meta_writes: bool,
}

impl Superseded {
    /// Has the driver keep the data of an open group that issues no more writes.
    pub(in crate::groups) fn keep_data(groups: &mut Groups, old: &Group) {
        let last = old.member.describe(&surroundings(old)).last_index;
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
        let successor = old.member.successor(incarnation, copy.is_some());
        groups.superseded.opening.insert(old.member.raft.name().clone(), successor);
        Self::replace(groups, id, Self::keep_data);
        if let Some(copy) = copy {
            groups.out.push(Command::Reinstate(copy));
            Copies::refresh(groups);
        }
    }

    /// Opens an assigned stream again without its messages after a sequence, as the survivor of a rescue.
    pub(super) fn cut(groups: &mut Groups, id: GroupId, after: Sequence) {
        let Some(name) = groups.slots.get(id).map(|group| group.member.raft.name().clone()) else {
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
        old.member.raft.end_checkpoint(&mut groups.out, &SnapshotRefusal::Over);
        prepare(groups, &old);
        groups.superseded.tried.insert(old.member.raft.name().clone(), old.member.attempts());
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
            Some((group.member.raft.name().clone(), key.name.clone()))
        };
        groups.superseded.has_replaced_meta = true;
        groups.superseded.streams = groups.slots.iter().filter_map(stream).collect();
    }

    /// Gives a configured group what the driver had told its predecessor.
    fn inherit(groups: &mut Groups, old: Group) {
        groups.with(old.id, |group, context| {
            group.set_self_managed(context);
            group.member.raft.set_observer(context, old.member.raft.status().observer);
            group.routing.announce_at = old.routing.announce_at;
            group.announced = old.announced;
            match (&mut group.machine, old.machine) {
                (StateMachine::Meta(meta), StateMachine::Meta(old)) => meta.succeed(*old),
                (StateMachine::Plain(plain), StateMachine::Plain(old)) => plain.succeed(&old),
                _ => {}
            }
            if old.member.raft.applies().paused() {
                group.member.raft.pause_applies(context);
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

    /// Starts a group from its disk, with what the server knows of its past.
    pub(in crate::groups) fn open(groups: &mut Groups, id: GroupId, mut disk: Opened) {
        let Some(group) = groups.slots.get_mut(id) else { return };
        let (superseded, name) = (&mut groups.superseded, group.member.raft.name());
        let mut opening = Opening {
            successor: superseded.opening.remove(name),
            tried: superseded.tried.remove(name).unwrap_or_default(),
            is_cut: superseded.cut.remove(name),
            ..Opening::default()
        };
        let takes_census =
            groups.common.disk.sets_aside && group.member.raft.has_only_jetwake_members();
        group.member.set_policy(Policy { takes_census, in_memory: group.in_memory });
        groups.copies.offer_to(group);

        let Some(group) = groups.slots.get(id) else { return };
        let (cluster, vacancy) = (&groups.common.cluster, vacancy(groups, group, &disk));
        opening.may_be_lost = match group.wanted {
            Some(_) => has_lost_replica(&facts(group, cluster), vacancy),
            None => cluster.was_rolled_back,
        };
        opening.is_declared = cluster.was_declared && !vacancy.is_of_this_run;
        groups.with(id, |group, context| {
            let (member, around) = lend(group);
            member.prepare(context, &around, opening, &mut disk);
            review_company(group, context);
            group.open(context, disk);
        });
    }
}
