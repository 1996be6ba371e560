//! Cuts a mirror whose origin went back, so that it can take other messages at the same sequences.
//!
//! The leader's disk sets the later messages aside, and that replica starts a new incarnation. The other
//! replicas are set aside whole.
//!
//! Invariant: the replica is marked before its store is cut, so it never serves in its old incarnation again.

use alloc::{format, vec};

use super::Superseded;
use crate::command::Report;
use crate::event::{Damage, Impairment};
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::ids::{GroupId, Sequence};
use crate::raft::LostState;
use crate::stream::mark_applied;

/// Cuts the messages after a sequence from a mirror that this node leads. Returns false if that must wait.
pub(crate) fn cut_mirror(groups: &mut Groups, id: GroupId, after: Sequence) -> bool {
    let is_ready = |group: &&Group| {
        let raft = &group.member.raft;
        // A record that the store has not applied would bring the later messages back.
        let is_idle = raft.queued_bytes() == 0 && group.applied() == raft.last_index();
        group.leading.is_some() && is_idle && group.member.takes_census()
    };
    let Some(mirror) = groups.group_at(id).filter(is_ready).and_then(Group::stream) else {
        return false;
    };
    let what = format!(
        "the origin went back: this mirror goes back from sequence {} to {after}, and sets the later \
         messages aside: `jetwake rescue` lists them",
        mirror.index().last()
    );
    groups.out.report(id, Report::WentBack(what));
    groups.with(id, |group, context| {
        let what = format!("the mirror is cut after sequence {after}");
        // The marks of a declared restore lead to a new incarnation, also after a crash.
        let marks = [Impairment::FORKED, Impairment::DECLARED];
        let [forked, declared] = marks.map(|mark| Damage::of_replica(mark, what.as_str()));
        if let Some(mirror) = group.stream_mut() {
            // Otherwise the log would bring back the records after the store's last mark.
            mark_applied(mirror, context.out);
        }
        group.member.raft.fence(context, LostState::Everything, vec![forked, declared]);
    });
    Superseded::cut(groups, id, after);
    true
}
