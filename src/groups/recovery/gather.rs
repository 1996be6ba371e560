//! Gathers the facts on which recovery decides. Nothing here changes a group.

use super::{Census, rejoins};
use crate::event::{Impairment, Opened};
use crate::groups::Groups;
use crate::groups::group::{Group, StateMachine};
use crate::ids::{Index, PeerId};
use crate::internal::cluster_facts::ClusterFacts;
use crate::limits::Timers;
use crate::raft::Health;
use crate::recovery::alone::{Remains, Store};
use crate::recovery::facts::{Assignment, Disk, Vacancy};
use crate::recovery::{Facts, Incarnation, Kind};
use crate::time::{Duration, Time};
use crate::wire::StorageType;
use crate::wire::control::recovery::{Condition, LogPoint, Messages, Provenance, Replica};

/// The difference between two clocks that count as synchronized.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(100);

/// Each step of a group calls this. Inlining leaves only the facts that the caller reads.
#[inline(always)]
pub(crate) fn facts<'a>(group: &'a Group, cluster: &'a ClusterFacts) -> Facts<'a> {
    let raft = &group.raft;
    let stream = group.stream();
    let kind = match group.machine {
        StateMachine::Stream(_) => Kind::Stream,
        StateMachine::Consumer(_) => Kind::Consumer,
        StateMachine::Meta(_) => Kind::Meta,
        StateMachine::Plain(_) => Kind::Plain,
    };
    let disk = Disk {
        is_opening: raft.is_opening(),
        is_halted: raft.stands_aside(),
        has_applied: matches!(&group.machine, StateMachine::Plain(it) if it.has_state),
        is_intact: raft.is_intact(),
        is_forked: raft.recovery().is_forked(),
        went_back: raft.recovery().went_back(),
        is_bypassed: group.divergence.as_ref().is_some_and(|parted| parted.is_bypassed()),
        is_declared: raft.recovery().is_declared(),
        is_expendable: raft.recovery().is_expendable(),
        has_new_writes: raft.log().writes().has_new(),
        is_member: raft.members().contains(&raft.me()),
        owes_review: group.reviewed < cluster.last_rollback(),
        is_corrupt: raft.corrupt_through.is_some(),
        term: raft.term(),
        is_compacted: raft.log().base().index > Index::ZERO,
        last_index: raft.last_index(),
        has_records: raft.recovery().stored_end(raft.log()).index > Index::ZERO
            || stream.is_some_and(|it| it.position().index > Index::ZERO),
        is_alone: raft.is_alone(),
        others: raft.others(),
        others_ever: raft.others_ever(),
        is_survivor: raft.is_survivor(),
        is_leaving_incarnation: raft.phase.is_salvaging() && !raft.has_durable_term(),
        update: stream.map_or(0, |it| it.updates().logged),
    };
    let assignment = group.wanted.as_ref().map(|wanted| Assignment {
        servers: &wanted.assigned,
        target: &wanted.members,
        incarnation: wanted.incarnation(),
        led: wanted.led,
        update: stream.map(|it| it.updates().desired),
    });
    Facts {
        me: raft.me(),
        kind,
        policy: raft.policy,
        disk,
        assignment,
        is_configured_alone: group.configured_alone,
        is_counted_alone: group.census.as_deref().is_some_and(Census::is_alone),
        awaits_census: raft.awaits_census,
        cluster,
    }
}

pub(super) fn remains(group: &Group) -> Remains {
    let raft = &group.raft;
    match &group.machine {
        StateMachine::Stream(stream) => Remains::Stream(Store {
            is_idle: stream.is_current() && !stream.is_applying(),
            applied: stream.applied(),
            begun: stream.begun(),
            handed: raft.handed().index,
            awaits_snapshot: raft.restore_pending(),
            is_in_files: stream.config().storage == StorageType::File,
            has_batches: stream.config().allow_atomic,
            is_outlived: group.is_outlived,
        }),
        StateMachine::Consumer(_) => Remains::Consumer,
        StateMachine::Meta(_) => Remains::Meta { lost_only_end: raft.lost_only_log_end },
        StateMachine::Plain(plain) => Remains::Plain { applied: plain.recovered },
    }
}

pub(super) fn vacancy(groups: &Groups, group: &Group, disk: &Opened) -> Vacancy {
    // A meta leader set the time of creation, so compare it by the known clock that is furthest ahead.
    // A time in the future shows a wrong clock, and the group then counts as older than this run.
    let by_peers =
        |time| Some((groups.pace.wall.at(time) + groups.pace.cluster.clock_lag).as_timestamp());
    let this_run = groups.started.and_then(by_peers)..=by_peers(groups.now + CLOCK_TOLERANCE);
    let meta = groups.view.meta.as_ref();
    Vacancy {
        is_new_to_disk: group.raft.is_new_to(disk),
        was_replicated: group.wanted.as_ref().is_some_and(|it| it.was_replicated()),
        is_of_this_run: this_run.contains(&group.info.created())
            && !groups.superseded.has_replaced_meta,
        is_of_this_disk: groups
            .pace
            .cluster
            .disk_since
            .is_some_and(|it| by_peers(it) <= group.info.created()),
        is_from_backup: group.stream().is_some_and(|it| it.config().restore_id().is_some()),
        was_meta_impaired: meta.is_some_and(|it| it.was_impaired),
        is_meta_replicated: meta.is_some_and(|it| !it.others.is_empty()),
    }
}

/// Whether the group may need this replica, as opposed to that of a removed server.
pub(super) fn takes_part(group: &Group) -> bool {
    let is_assigned =
        group.wanted.as_ref().is_some_and(|it| it.assigned.contains(&group.raft.me()));
    is_assigned
        || group.raft.may_be_elected()
        || (rejoins(group) || group.routing.announce_at.is_some())
            && group.raft.last_index() > Index::ZERO
}

/// The state of a local replica.
pub(super) fn describe(group: &Group) -> Replica {
    let mut replica = Replica {
        takes_part: takes_part(group),
        is_outlived: group.is_outlived,
        ..group.raft.describe()
    };
    match &group.machine {
        StateMachine::Stream(stream) => {
            replica.stream = stream.holdings();
            if replica.stream.is_none() && replica.exists() {
                replica.condition = Condition::Busy;
            }
            let applied = stream.position();
            replica.gap.take_if(|gap| *gap <= applied.index);
            replica.commit = replica.commit.max(applied.index);
            if applied.index > replica.last_index {
                (replica.last_term, replica.last_index) = (applied.term, applied.index);
            }
        }
        StateMachine::Plain(plain) => {
            // The state machine does not know the term of its last record.
            if Incarnation::of_index(plain.recovered) == Incarnation::of(replica.term) {
                replica.gap.take_if(|gap| *gap <= plain.recovered);
                replica.last_index = replica.last_index.max(plain.recovered);
            }
        }
        StateMachine::Consumer(_) | StateMachine::Meta(_) => {}
    }
    if let (Some(copy), Some(own)) = (&group.copy, replica.stream)
        && replica.exists()
        && (own.catches_up || !replica.has_records())
        && copy.last.get() > own.last
    {
        replica.condition = Condition::SetAside;
        replica.stream =
            Some(Messages { count: copy.messages, last: copy.last.get(), catches_up: true });
    }
    // The records that it has lost may have added it.
    replica.takes_part |=
        group.wanted.is_none() && !group.raft.is_intact() && replica.has_records();
    replica.provenance = Some(provenance(group, &replica));
    replica
}

/// The state of a local replica, with what it can prove to `recipient`.
pub(super) fn describe_to(group: &Group, recipient: PeerId, now: Time, timers: &Timers) -> Replica {
    let mut replica = describe(group);
    if let Some(past) = &mut replica.provenance {
        past.has_served = takes_writes(group, now, timers);
    }
    if let Some(divergence) = &group.divergence {
        divergence.state_in(&mut replica, recipient, now);
    }
    replica
}

/// Whether a replica has a live leader, and clients have written to it since it opened.
pub(super) fn takes_writes(group: &Group, now: Time, timers: &Timers) -> bool {
    matches!(group.health(now, timers), Health::Healthy | Health::Applying { .. })
        && group.raft.log().writes().has_new()
}

fn provenance(group: &Group, replica: &Replica) -> Provenance {
    let (log, recovery) = (group.raft.log(), group.raft.recovery());
    let last_write = log.writes().last();
    // A stream's first leader logs its configuration.
    let has_no_message = replica.stream.is_some_and(|held| held.last == 0 && !held.catches_up)
        && group.stream().is_some_and(|stream| stream.position().index >= last_write.index);
    let written = if replica.last_index > log.last().index {
        // The later records are unreadable, or only in the state machine.
        LogPoint { term: replica.last_term, index: replica.last_index }
    } else if has_no_message {
        LogPoint::default()
    } else {
        last_write.into()
    };
    Provenance {
        written,
        leads: group.raft.leader() == Some(group.raft.me()),
        is_restored: recovery.impairment().is_some_and(Impairment::is_of_restore),
        is_declared: recovery.is_declared(),
        is_expendable: recovery.is_expendable(),
        ..Provenance::default()
    }
}
