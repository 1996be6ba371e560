//! A shard's view of the meta group and of the server's lease, as the coordinator last sent it.

use super::group::StateMachine;
use super::journal::Entry;
use super::{Groups, recovery};
use crate::cluster::assignments::{Assignments, StreamKey};
use crate::exchange::{ClusterView, Fence, MetaStatus, Openings, Reassignment};
use crate::ids::GroupId;
use crate::time::Time;
use crate::wire::{GoTime, StorageType};

#[derive(Debug, Default)]
pub(crate) struct View {
    pub(super) assignments: Assignments,
    pub(crate) meta: Option<MetaStatus>,
    pub(super) fence: Fence,
    /// For the batch of changes in progress.
    pub(super) openings: Openings,
    /// Whether the assignments are newer than `meta`, which says how far they can be trusted.
    pub(super) is_changing: bool,
}

impl View {
    pub(crate) const fn assignments(&self) -> &Assignments {
        &self.assignments
    }

    /// Updates the assignments, and returns the changes that the groups must follow.
    pub(crate) fn reassign(
        groups: &mut Groups,
        batch: Reassignment,
    ) -> crate::cluster::meta::Changes {
        let (view, Reassignment { changes, deltas, openings }) = (&mut groups.view, batch);
        for (change, delta) in changes.changes.iter().zip(deltas) {
            view.assignments.apply(change.stream(), delta);
        }
        (view.openings, view.is_changing) = (openings, true);
        groups.meta.into_iter().for_each(|id| groups.journal.push(Entry::Stepped(id)));
        changes
    }

    pub(crate) fn update(groups: &mut Groups, ClusterView { peers, facts, meta }: ClusterView) {
        let has_learned = facts.knows_assignments && !groups.common.cluster.knows_assignments;
        let has_rollback = facts.last_rollback() > groups.common.cluster.last_rollback();
        let may_list = facts.keeps_generations && !groups.common.cluster.keeps_generations;
        let has_new_members = facts.meta_members != groups.common.cluster.meta_members;
        (groups.peers, groups.common.cluster) = (peers, facts);
        if may_list && groups.siblings.is_home() {
            recovery::Copies::refresh(groups);
        }
        if has_rollback {
            groups.select(|_| true).into_iter().for_each(|id| groups.with(id, |_, _| {}));
        }
        let Some(meta @ MetaStatus { id, has_left, .. }) = meta else { return };
        let members = meta.others.clone();
        groups.common.cluster.outside_of = has_left.then(|| members.to_vec());
        let before = groups.view.meta.replace(meta).filter(|it| it.has_left).map(|it| it.others);
        (groups.view.openings, groups.view.is_changing) = (Openings::default(), false);
        groups.has_changed = true;
        groups.journal.push(Entry::Stepped(id));
        groups.stretch_timers();
        if before.as_ref() != has_left.then_some(&members) {
            // A server outside the meta group has no lease, so it leads only where no member can.
            for id in groups.select(|group| group.wanted.is_some()) {
                groups.with(id, |group, context| {
                    let has_member =
                        group.member.raft.others().iter().any(|it| members.contains(it));
                    group.member.raft.set_observer(context, has_left && has_member);
                });
            }
        }
        if has_new_members {
            let is_removed = |peer: &_| groups.common.cluster.has_left(*peer);
            for id in groups.select(|it| {
                it.member.raft.leads() && it.member.raft.others().iter().any(is_removed)
            }) {
                groups.with(id, |_, _| {});
            }
        }
        if has_learned {
            recovery::assignments_known(groups);
        }
    }

    /// Marks the stream that was created at this time as offline.
    pub(crate) fn stop_stream(&mut self, key: &StreamKey, created: GoTime, why: &str) {
        if self.assignments.stream(key).is_some_and(|it| it.assignment.created == created) {
            self.assignments.stop_stream(key, why.into());
        }
    }

    /// Handles [`ToShard::Release`](crate::exchange::ToShard::Release).
    pub(crate) fn release(groups: &mut Groups, name: &str) {
        if let Some(&id) = groups.names.get(name) {
            groups.with(id, |group, _| {
                group.has_predecessor = false;
                if let StateMachine::Plain(plain) = &mut group.machine {
                    plain.tenure.release();
                }
            });
        }
    }

    /// Whether a group is a stream that may have a successor, and must refuse requests.
    pub(crate) fn is_fenced(groups: &Groups, id: GroupId) -> bool {
        let Fence { linearizable, in_memory, in_files } = groups.view.fence;
        let has_come = |time: Option<Time>| time.is_some_and(|it| it <= groups.now);
        has_come(linearizable)
            && groups.assigned.stream_of(id).and(groups.stream(id)).is_some_and(|stream| {
                let is_in_memory = stream.config().storage == StorageType::Memory;
                stream.config().is_linearizable()
                    || has_come(if is_in_memory { in_memory } else { in_files })
            })
    }
}
