//! Prepares a group of three for the retirement of two of its servers through lame duck mode.
//!
//! The third could not know whether the two have committed more without it. So it leads, and removes
//! one of them while the other still runs. As one of two members it has every committed record, and
//! can continue without loss if the operator removes both servers.
//!
//! Invariant: each commit still needs two disks, and the assignment keeps all three replicas.

use super::Groups;
use super::group::Group;
use crate::ids::PeerId;
use crate::internal::common::Common;
use crate::internal::context::Context;
use crate::raft::{Change, Raft};
use crate::replica::Member;
use crate::time::Time;
use crate::wire::control::Unfit;

/// The heartbeats for which the survivor first waits. If more servers follow, the whole cluster is
/// stopping, and the group keeps its three members.
const PATIENCE: u32 = 3;

/// A group of which only one server stays.
pub(super) struct Retirement {
    survivor: PeerId,
}

impl Retirement {
    /// Returns `None` unless two of the `target` members retire, and the meta group could remove them.
    pub(super) fn of(member: &Member, target: &[PeerId], common: &Common) -> Option<Self> {
        let (raft, fitness) = (&member.raft, &common.fitness);
        if fitness.retired.is_empty() || target.len() != 3 || !member.takes_census() {
            return None;
        }
        let stays = |peer: &&PeerId| match **peer == raft.me() {
            true => fitness.own.unfit != Some(Unfit::LameDuck),
            false => !fitness.retired.contains(*peer),
        };
        let mut staying = target.iter().filter(stays);
        let survivor = *staying.next()?;
        let servers = &common.cluster.meta_members;
        let applies = staying.next().is_none()
            && servers.iter().filter(stays).count() > servers.len() / 2
            && raft.members().contains(&survivor)
            && raft.members().iter().all(|member| target.contains(&member));
        applies.then_some(Self { survivor })
    }

    /// Takes the leader's next step if that is `due`. Returns the time of the one after it.
    pub(super) fn advance(
        &self,
        context: &mut Context<'_>,
        raft: &mut Raft,
        due: Option<Time>,
    ) -> Option<Time> {
        raft.stop_adding();
        let &[first, second] = &raft.others()[..] else { return None };
        let due = due.unwrap_or(context.now + context.timers.heartbeat * PATIENCE);
        if context.now < due {
            return Some(due);
        }
        let runs =
            |peer| raft.keeps_up(context, peer) && context.common.fitness.is_responsive(peer);
        if self.survivor == raft.me() && (runs(first) || runs(second)) {
            let leaving = if runs(first) { second } else { first };
            // A change that is rejected is retried.
            let _ = raft.change_members(context, Change::Remove(leaving));
        }
        Some(context.now + context.timers.heartbeat / 4)
    }
}

/// Whether a survivor still needs this server to commit its removal of the other member, which has retired
/// or [departed](super::departure).
pub(crate) fn is_needed(groups: &Groups) -> bool {
    let Groups { common, me, .. } = groups;
    groups.slots.iter().any(|Group { member, wanted, .. }| {
        let raft = &member.raft;
        let committed = raft.membership().at(raft.log().commit());
        let Some(wanted) = wanted.as_ref().filter(|_| committed.size() == 3) else { return false };
        let survives = |peer| peer != *me && common.fitness.is_responsive(peer);
        match Retirement::of(member, &wanted.members, common) {
            Some(Retirement { survivor }) => survives(survivor),
            None => {
                committed.contains(me)
                    && committed
                        .iter()
                        .any(|it| common.cluster.has_left(it) && !common.fitness.is_responsive(it))
                    && committed.iter().any(survives)
            }
        }
    })
}
