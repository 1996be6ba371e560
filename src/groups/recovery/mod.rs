//! Brings a group that cannot elect a leader back into service.
//!
//! Its replicas take a `census` of each other, and reach a `verdict`. Unless that allows them to go on,
//! the group is *stuck*, and waits for an operator's `rescue`. The replicas that a rescue has left
//! behind are `set_aside`, and join again.

mod census;
mod rescue;
mod set_aside;
mod verdict;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

pub(super) use self::census::{Census, STUCK};
pub(crate) use self::rescue::{MAX_LISTED, MAX_OPEN, Tickets, assigned_name, server_name};
pub(crate) use self::set_aside::Superseded;
use super::Groups;
use super::group::{Group, StateMachine};
use crate::command::{Command, Destination, LogChange};
use crate::context::Context;
use crate::event::{Damage, RecoveryStatus};
use crate::ids::{GroupId, GroupName, Index, PeerId};
use crate::internal::cluster_facts::ClusterFacts;
use crate::outbox::Outbox;
use crate::raft::{Change, ChangeError, Incarnation, Position};
use crate::wire::control::recovery::{Condition, Poll, Replica, Step};
use crate::wire::control::{Channel, Control, RecoveryMessage};

pub(crate) fn send(out: &mut Outbox, me: PeerId, to: PeerId, step: Step) {
    out.push(Command::Send {
        to: Destination::Peers(Arc::from([to])),
        subject: Channel::Recovery.subject(to),
        reply: None,
        payload: Control::Recovery(me, RecoveryMessage(step)).to_bytes(),
    });
}

/// Whether the group may need this replica, as opposed to that of a learner or a removed server.
fn takes_part(group: &Group) -> bool {
    let is_assigned =
        group.wanted.as_ref().is_some_and(|it| it.assigned.contains(&group.raft.me()));
    is_assigned
        || group.raft.may_be_elected()
        || rejoins(group) && group.raft.last_index() > Index::ZERO
}

/// Whether a rescue has ended this server's membership in a configured group, and it asks to be added.
pub(super) fn rejoins(group: &Group) -> bool {
    group.census.as_ref().is_some_and(|census| census.rejoins)
}

/// The state of a local replica.
fn describe(group: &Group) -> Replica {
    let mut replica = Replica { takes_part: takes_part(group), ..group.raft.describe() };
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
    // The records that it has lost may have added it.
    replica.takes_part |=
        group.wanted.is_none() && !group.raft.is_intact() && replica.has_records();
    replica
}

fn census<'a>(group: &'a mut Group, context: &mut Context<'_>) -> &'a mut Census {
    group.census.get_or_insert_with(|| Box::new(Census::new(context)))
}

/// Whether a stream's assignment is from before the meta group's last rescue. That may have lost
/// updates of the stream, its move to other servers, or some of its consumers.
pub(crate) fn may_be_outdated(group: &Group, cluster: &ClusterFacts) -> bool {
    group.wanted.is_some()
        && group.stream().is_some_and(|it| it.updates().desired < cluster.first_update)
}

/// Whether the assignment would show that the other members have removed this one. The meta group's
/// rescue may have lost that, unless this replica has applied an update since.
fn knows_target(group: &Group, cluster: &ClusterFacts) -> bool {
    cluster.knows_assignments
        && group.stream().map_or(0, |it| it.updates().logged) >= cluster.first_update
}

/// The newest incarnation of a group in files that the meta group knows of.
fn recorded_incarnation(group: &Group) -> Incarnation {
    group
        .wanted
        .as_ref()
        .filter(|_| !group.in_memory)
        .map(|it| it.incarnation())
        .unwrap_or_default()
}

/// Whether this only replica's server has meanwhile run the group from another data directory.
fn is_overtaken(group: &Group) -> bool {
    let raft = &group.raft;
    Incarnation::of(raft.term()) < recorded_incarnation(group)
        && group.wanted.as_ref().is_some_and(|it| it.assigned == [raft.me()])
        && raft.is_alone()
        && raft.last_index() > Index::ZERO
}

/// Whether both this replica's log and the meta group's may have lost the addition of other members.
/// It needs a new incarnation, or their records would mix with its own once they are assigned again.
pub(super) fn may_have_grown(group: &Group, cluster: &ClusterFacts) -> bool {
    let raft = &group.raft;
    !raft.is_intact()
        && !raft.is_survivor()
        && !cluster.servers.is_empty()
        && may_be_outdated(group, cluster)
        && group.wanted.as_ref().is_some_and(|it| it.assigned == [raft.me()])
        && describe(group).has_records()
}

/// Starts, advances or ends a group's census. Returns whether the group must settle again.
pub(super) fn settle(group: &mut Group, context: &mut Context<'_>) -> bool {
    if !group.raft.census.enabled {
        return false;
    }
    let cluster = &context.pace.cluster;
    if cluster.knows_assignments
        && (is_overtaken(group) || may_have_grown(group, cluster))
        && describe(group).exists()
    {
        Census::new(context).rescue_alone(group, context);
        return true;
    }
    if let Some(peer) = group.raft.census.outdated.take() {
        let (raft, term) = (&group.raft, group.raft.term());
        let step = Step::Superseded { group: raft.name().as_str().into(), term };
        send(context.out, raft.me(), peer, step);
    }
    let has_met_outsider = !group.raft.is_opening()
        && core::mem::take(&mut group.raft.census.has_met_server)
        && context.pace.cluster.servers.iter().any(|server| !group.has(*server));
    if core::mem::take(&mut group.raft.census.saw_newer) || has_met_outsider {
        census(group, context).verify(context, None);
    }
    if group.wanted.is_none() && group.routing.announce_at.is_none() && group.raft.was_left_out() {
        census(group, context).rejoins = true;
    }
    let raft = &group.raft;
    if let Some(census) = &mut group.census {
        let committed = raft.membership().at(raft.handed().index);
        census.rejoins &= !(raft.last_index() > Index::ZERO && committed.contains(&raft.me()));
        // The disk must show that the replica rejoins: first by its impairment, then by this status.
        let marks = census.rejoins && raft.is_intact();
        if !raft.is_opening()
            && !raft.stands_aside()
            && core::mem::replace(&mut census.has_marked_disk, marks) != marks
            && raft.is_intact()
        {
            let status = if marks { RecoveryStatus::Rejoining } else { RecoveryStatus::Whole };
            context.out.write(group.id, LogChange::Standing(status));
        }
    }
    let persists = group.census.as_ref().is_some_and(|it| it.persists(context.now));
    // A member that was added at run time may have lost the record of that.
    let may_be_member = || takes_part(group) || !raft.is_intact();
    let needs_leader = || raft.leader().is_none() && !raft.is_opening() && may_be_member();
    if raft.stands_aside() || !persists && !needs_leader() {
        group.census = None;
        group.raft.census.leaderless.clear();
        group.raft.await_census(context, false);
        return false;
    }
    let mut census = group.census.take().unwrap_or_else(|| Box::new(Census::new(context)));
    let has_acted = census.advance(group, context);
    group.census = Some(census);
    has_acted
}

/// Wakes the groups that have waited until this server knows its assignments.
pub(super) fn assignments_known(groups: &mut Groups) {
    for id in groups.select(|it| it.wanted.is_some() && !it.raft.is_intact() || is_overtaken(it)) {
        groups.with(id, |_, _| {});
    }
    Superseded::report_unassigned(groups);
    Tickets::meta_serves(groups);
}

/// Has the configured groups ask a server that is not their member whether it has rescued them.
/// It may have been removed without its knowledge, and no Raft message would reach it.
pub(super) fn peer_connected(groups: &mut Groups, peer: PeerId) {
    for id in (0..groups.config.groups.len() as u32).map(GroupId) {
        if groups.slots.get(id).is_some_and(|it| it.raft.is_opening() || !it.has(peer)) {
            groups.with(id, |group, _| group.raft.census.has_met_server = true);
        }
    }
}

/// The replicas whose contents a stop would take from other members.
fn shared_in_memory(groups: &Groups) -> impl Iterator<Item = &Group> {
    groups.slots.iter().filter(|group| {
        let is_shared = group.wanted.as_ref().is_some_and(|wanted| wanted.assigned.len() > 1);
        group.in_memory
            && is_shared
            && group.raft.census.enabled
            && !group.raft.stands_aside()
            && group.raft.last_index() > Index::ZERO
    })
}

/// Has the replicas in memory find out whether the others have their contents.
pub(super) fn prepare_to_stop(groups: &mut Groups) {
    for id in shared_in_memory(groups).map(|group| group.id).collect::<Vec<_>>() {
        groups.with(id, |group, context| census(group, context).prepare_to_stop(context));
    }
}

/// See [`Node::is_needed`](crate::node::Node::is_needed).
pub(crate) fn is_needed(groups: &Groups) -> bool {
    shared_in_memory(groups).any(|group| {
        let wanted = group.wanted.iter().flat_map(|wanted| &wanted.members);
        wanted
            .filter(|peer| **peer != groups.me && groups.pace.fitness.is_responsive(**peer))
            .any(|peer| group.census.as_ref().is_none_or(|it| it.may_need_copy(peer, groups.now)))
    })
}

/// Handles another node's message about one group.
pub(crate) fn receive(groups: &mut Groups, sender: PeerId, RecoveryMessage(step): RecoveryMessage) {
    match step {
        Step::Poll(poll) => answer_poll(groups, sender, poll),
        Step::State { group, nonce, replica } => {
            let max = groups.config.limits.members;
            let fits = replica.members.len().max(replica.previous_members.len()) <= max;
            if let Some(id) = find(groups, &group).filter(|_| fits) {
                take_state(groups, id, sender, nonce, replica);
            }
        }
        Step::Campaign { group } => {
            if let Some(id) = find(groups, &group) {
                groups.with(id, |group, context| group.raft.campaign_without_leader(context));
            }
        }
        Step::Superseded { group, term } => {
            let Some(id) = find(groups, &group) else { return };
            groups.with(id, |group, context| {
                if Incarnation::of(term) > Incarnation::of(group.raft.term()) {
                    census(group, context).verify(context, Some(sender));
                }
            });
        }
        Step::Survey { .. } | Step::Stuck { .. } | Step::Confirm { .. } => {}
    }
}

/// The open group with this name, if it takes a census.
fn find(groups: &Groups, name: &str) -> Option<GroupId> {
    named(groups, name).filter(|group| group.raft.census.enabled).map(|group| group.id)
}

fn named<'a>(groups: &'a Groups, name: &str) -> Option<&'a Group> {
    groups.group_at(*groups.names.get(&GroupName::new(String::from(name)).ok()?)?)
}

/// Notes whether an empty stream in memory has a consumer with deliveries. That happens if the
/// last server with the messages stops after this one has copied the consumer, but not the stream.
fn review_consumers(groups: &mut Groups, id: GroupId) -> Option<()> {
    groups.slots.get(id).filter(|it| it.in_memory && it.raft.last_index() == Index::ZERO)?;
    let key = groups.assigned.stream_of(id)?;
    let consumer = |name| groups.group_at(groups.assigned_consumer(key, name)?);
    let is_outlived = groups.assigned.consumers_of(key).filter_map(consumer).any(|group| {
        matches!(&group.machine, StateMachine::Consumer(it) if it.state().delivered.consumer.get() > 0)
    });
    groups.slots.get_mut(id)?.raft.census.is_outlived |= is_outlived;
    Some(())
}

fn answer_poll(groups: &mut Groups, sender: PeerId, poll: Poll) {
    find(groups, &poll.group).and_then(|id| review_consumers(groups, id));
    let awaits_meta =
        poll.assigned && groups.meta.is_some() && !groups.pace.cluster.knows_assignments;
    let replica = match named(groups, &poll.group) {
        Some(group) if !(awaits_meta && group.raft.is_opening()) => describe(group),
        _ if awaits_meta => Replica { condition: Condition::AwaitsMetaGroup, ..Replica::default() },
        _ => Replica { condition: Condition::NoReplica, ..Replica::default() },
    };
    let incarnation = Some(Incarnation::of(replica.term)).filter(|it| *it > Incarnation::default());
    let rejoins = incarnation.is_some() && poll.rejoins.map(Incarnation::of) == incarnation;
    if let Some(id) = find(groups, &poll.group) {
        groups.with(id, |group, context| {
            let is_removed =
                group.meta().is_some() && context.pace.cluster.removed.contains(&sender);
            if rejoins && group.wanted.is_none() && !is_removed {
                readmit(group, context, sender);
            }
            if let Some(census) = &mut group.census {
                census.join_in(context.now);
            }
        });
    }
    let Poll { group, nonce, .. } = poll;
    send(&mut groups.out, groups.me, sender, Step::State { group, nonce, replica });
}

/// Adds a server again whose membership a rescue has ended. It repeats its request until then.
fn readmit(group: &mut Group, context: &mut Context<'_>, peer: PeerId) {
    group.rejoins_until = context.now + context.timers.lost_quorum;
    if let (StateMachine::Stream(stream), Some((other, since))) =
        (&mut group.machine, group.raft.joining_since())
        && other != peer
        && context.now.since(since) >= context.timers.election_min
        && !stream.serves(peer)
        && group.changes.is_empty()
    {
        // A server with every message goes ahead of one that is still copying.
        match stream.has_all(peer, group.raft.snapshot_sent(peer)) {
            true => group.raft.stop_adding(),
            false => stream.ask_for_all(context, &[group.raft.lacked_by(peer)]),
        }
    }
    match (group.raft.change_members(context, Change::Add(peer)), group.stream_mut()) {
        (Ok(()), Some(stream)) => stream.forget_of(context, peer),
        // A busy stream grows during each catchup, so the server does not wait for its turn to copy it.
        (Err(ChangeError::UnderWay), Some(_)) => _ = group.raft.handle_learner(context, peer),
        _ => {}
    }
}

fn take_state(groups: &mut Groups, id: GroupId, sender: PeerId, nonce: u64, replica: Replica) {
    let Some(Group { raft, census: Some(census), .. }) = groups.slots.get_mut(id) else { return };
    let (own, other) = (Incarnation::of(raft.term()), Incarnation::of(replica.term));
    let is_newer = other > own && !raft.is_opening();
    census.was_named |= replica.has_records() && replica.members.contains(&groups.me);
    // An impaired replica without a leader may need this one's messages.
    let has_state = replica.exists()
        && replica.last_index >= other.first_index()
        && (replica.has_leader || replica.condition == Condition::Intact);
    let has_leader = replica.has_leader;
    // A log has every earlier record of the term in which it ends.
    let index = replica.commit.min(replica.last_index).min(raft.last_index());
    let committed = Position { index, term: replica.last_term };
    let can_apply = !replica.is_term_assumed && replica.members.contains(&groups.me);
    if !census.receive(groups.now, sender, nonce, replica) {
        return;
    }
    match has_leader {
        true => raft.census.leaderless.remove(&sender),
        false => raft.census.leaderless.insert(sender),
    };
    if !is_newer {
        // The other replica may need the messages in those records.
        let committed = raft.committed_alone().or(can_apply.then_some(committed));
        if let Some(committed) = committed.filter(|_| !has_leader) {
            groups.with(id, |group, _| group.raft.learn_committed(committed));
        }
        return;
    }
    if has_state {
        Superseded::set_aside(groups, id, other);
    } else if raft.is_intact() {
        // This replica stays in place, because it is the best one if the survivor is lost too.
        let what = format!("{sender} knows of a rescue without this replica");
        let damage = Damage { file: "log".into(), offset: None, what };
        groups.with(id, |group, context| group.raft.fence(context, damage));
    }
}
