//! Turns a group's state machine and assignment into the values that its member takes.

use crate::event::{AsideCopy, Opened};
use crate::groups::Groups;
use crate::groups::group::{Group, StateMachine};
use crate::groups::info_requests::PendingInfoRequests;
use crate::groups::resizing::ResizeTarget;
use crate::groups::routing::Routing;
use crate::internal::cluster_facts::ClusterFacts;
use crate::recovery::Facts;
use crate::recovery::alone::Store;
use crate::recovery::facts::{Assignment, Vacancy};
use crate::replica::{Machine, Member, StreamView, Surroundings};
use crate::time::Duration;
use crate::wire::StorageType;

/// The difference between two clocks that count as synchronized.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(100);

/// Each step of a group calls this. Inlining leaves only the values that the caller reads.
#[inline(always)]
fn gather<'a>(
    machine: &StateMachine,
    wanted: Option<&'a ResizeTarget>,
    info: &PendingInfoRequests,
    routing: &Routing,
    copy: Option<&'a AsideCopy>,
) -> Surroundings<'a> {
    let mut update = None;
    let (machine, is_in_service) = match machine {
        StateMachine::Stream(stream) => {
            update = Some(stream.updates().desired);
            let view = StreamView {
                position: stream.position(),
                holdings: stream.holdings(),
                update: stream.updates().logged,
            };
            let serves =
                stream.no_space().is_none() && !stream.is_catching_up() && stream.is_open();
            (Machine::Stream(view), serves)
        }
        StateMachine::Consumer(_) => (Machine::Consumer, true),
        StateMachine::Meta(meta) => (Machine::Meta, meta.was_current()),
        StateMachine::Plain(plain) => {
            (Machine::Plain { recovered: plain.recovered, has_state: plain.has_state }, true)
        }
    };
    let assignment = wanted.map(|wanted| Assignment {
        servers: &wanted.assigned,
        target: &wanted.members,
        incarnation: wanted.incarnation(),
        led: wanted.led,
        update,
    });
    Surroundings {
        machine,
        is_in_service,
        assignment,
        opened: info.opened,
        had_leader: info.had_leader,
        is_learner: routing.announce_at.is_some(),
        copy,
    }
}

#[inline(always)]
pub(in crate::groups) fn surroundings(group: &Group) -> Surroundings<'_> {
    gather(
        &group.machine,
        group.wanted.as_ref(),
        &group.info,
        &group.routing,
        group.copy.as_deref(),
    )
}

/// A group's member, and what it must be shown.
#[inline(always)]
pub(in crate::groups) fn lend(group: &mut Group) -> (&mut Member, Surroundings<'_>) {
    let Group { member, machine, wanted, info, routing, copy, .. } = group;
    (member, gather(machine, wanted.as_ref(), info, routing, copy.as_deref()))
}

#[inline(always)]
pub(crate) fn facts<'a>(group: &'a Group, cluster: &'a ClusterFacts) -> Facts<'a> {
    group.member.facts(&surroundings(group), cluster)
}

/// The state of a stream's store.
pub(super) fn store(group: &Group) -> Option<Store> {
    let (stream, raft) = (group.stream()?, &group.member.raft);
    Some(Store {
        is_idle: stream.is_current() && !stream.is_applying(),
        applied: stream.applied(),
        begun: stream.begun(),
        handed: raft.handed().index,
        awaits_snapshot: raft.restore_pending(),
        is_in_files: stream.config().storage == StorageType::File,
        has_batches: stream.config().allow_atomic,
        is_outlived: group.member.is_outlived,
    })
}

pub(super) fn vacancy(groups: &Groups, group: &Group, disk: &Opened) -> Vacancy {
    // A meta leader set the time of creation, so compare it by the known clock that is furthest ahead.
    // A time in the future shows a wrong clock, and the group then counts as older than this run.
    let by_peers =
        |time| Some((groups.common.wall.at(time) + groups.common.cluster.clock_lag).as_timestamp());
    let this_run = groups.started.and_then(by_peers)..=by_peers(groups.now + CLOCK_TOLERANCE);
    let meta = groups.view.meta.as_ref();
    Vacancy {
        is_new_to_disk: group.member.raft.is_new_to(disk),
        was_replicated: group.wanted.as_ref().is_some_and(|it| it.was_replicated()),
        is_of_this_run: this_run.contains(&group.info.created())
            && !groups.superseded.has_replaced_meta,
        is_of_this_disk: groups
            .common
            .cluster
            .disk_since
            .is_some_and(|it| by_peers(it) <= group.info.created()),
        is_from_backup: group.stream().is_some_and(|it| it.config().restore_id().is_some()),
        was_meta_impaired: meta.is_some_and(|it| it.was_impaired),
        is_meta_replicated: meta.is_some_and(|it| !it.others.is_empty()),
    }
}
