//! Brings a group that cannot elect a leader back into service.
//!
//! This module acts, and [`crate::recovery`] decides. A replica takes a `census` of the others, and
//! `gather` adds its own facts. A stuck group waits for an operator's `rescue`, whose survivor goes on
//! `alone`. The replicas that it has left behind are `set_aside`, and join again. `rollback` marks
//! the replicas that a restored disk has made unreliable, and `copies` brings back one that was set aside.
//! A replica that may not be given up waits in a conflict, which `divergence` follows. A `halted` replica is opened again, or rebuilt.

pub(super) mod alone;
mod census;
mod copies;
mod cut;
mod divergence;
mod gather;
mod halted;
mod listing;
mod rescue;
pub(crate) mod rollback;
mod set_aside;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

pub(super) use self::census::{Census, STUCK};
pub(super) use self::copies::Copies;
pub(crate) use self::cut::cut_mirror;
pub(super) use self::divergence::{CONFLICT, Divergence};
pub(crate) use self::gather::facts;
use self::gather::{describe, describe_to, takes_part};
pub(super) use self::halted::Halt;
pub(crate) use self::listing::{assigned_name, server_name};
pub(crate) use self::rescue::{MAX_LISTED, MAX_OPEN, Tickets};
pub(crate) use self::set_aside::Superseded;
use super::Groups;
use super::group::{Group, StateMachine};
use crate::command::{Command, Destination, LogChange};
use crate::context::Context;
use crate::event::{Damage, Impairment, RecoveryStatus};
use crate::ids::{GroupId, GroupName, Index, PeerId};
use crate::outbox::Outbox;
use crate::raft::{Change, ChangeError, LostState, Position, forget_deserted_leader};
use crate::recovery::decide::{Encounter, meet, rescues_itself};
use crate::recovery::{Incarnation, Phase};
use crate::wire::control::recovery::{Condition, Poll, Replica, Step};
use crate::wire::control::{Channel, Control, RecoveryMessage};

const FORKED: &str = "the state machine may have applied records that the group has replaced: delete \
    its own data, if it has any, and restart this server";

pub(crate) fn send(out: &mut Outbox, me: PeerId, to: PeerId, step: Step) {
    out.push(Command::Send {
        to: Destination::Peers(Arc::from([to])),
        subject: Channel::Recovery.subject(to),
        reply: None,
        payload: Control::Recovery(me, RecoveryMessage(step)).to_bytes(),
    });
}

/// Whether a rescue has ended this server's membership in a configured group, and it asks to be added.
pub(super) fn rejoins(group: &Group) -> bool {
    group.census.as_ref().is_some_and(|census| census.rejoins)
}

/// Whether clients must not read a replica: it is outside its group, or may be of another history.
pub(crate) fn is_withheld(group: &Group) -> bool {
    group.is_outside() || group.raft.recovery().is_forked()
}

/// Lets a stream's readers know whether they may have followed another history.
pub(super) fn tell_readers(group: &mut Group) {
    let has_replaced = Incarnation::of(group.raft.term()).has_replaced_history();
    if let Some(stream) = group.stream_mut() {
        stream.set_replaced_history(has_replaced);
    }
}

/// The best survivor, if the group needs a rescue.
pub(super) fn survivor(group: &Group) -> Option<PeerId> {
    group.census.as_ref().filter(|_| group.raft.phase == Phase::Stuck)?.survivor()
}

fn census<'a>(group: &'a mut Group, context: &mut Context<'_>) -> &'a mut Census {
    group.census.get_or_insert_with(|| Box::new(Census::new(context)))
}

/// Lets a server that has left the cluster lead only while no member on a remaining server can.
fn review_outsider(group: &mut Group, context: &mut Context<'_>) {
    let (raft, cluster) = (&group.raft, &context.pace.cluster);
    let Some(wanted) = group.wanted.as_ref().filter(|_| cluster.outside_of.is_some()) else {
        return;
    };
    let mut remaining = raft.others().iter().filter(|peer| cluster.is_left_to(peer));
    let yields = if raft.leader() == Some(raft.me()) {
        // A leader that has a replacement hands over when it is removed from the group.
        let stays = raft.leads() && wanted.members.contains(&raft.me());
        stays && remaining.any(|peer| raft.keeps_up(context, *peer))
    } else {
        remaining.next().is_some() && !group.census.as_ref().is_some_and(|it| it.needs_outsider)
    };
    group.raft.set_observer(context, yields);
}

/// Starts, advances or ends a group's census. Returns whether the group must settle again.
pub(super) fn settle(group: &mut Group, context: &mut Context<'_>) -> bool {
    if !group.raft.policy.takes_census {
        return false;
    }
    if group.raft.stands_aside() {
        Halt::settle(group, context);
        return false;
    }
    review_outsider(group, context);
    if group.raft.phase == Phase::Renumbering && !group.raft.is_survivor() {
        group.raft.phase.finish_rescue();
    }
    if rescues_itself(&facts(group, &context.pace.cluster)) && describe(group).exists() {
        Census::new(context).rescue_alone(group, context);
        return true;
    }
    // The notice interrupts the peer's campaign, which the rescue of a copy must not do.
    if let Some(peer) = group.raft.sightings.take_outdated()
        && !group.raft.recovery().is_forked()
    {
        let (raft, term) = (&group.raft, group.raft.term());
        let step = Step::Superseded { group: raft.name().as_str().into(), term };
        send(context.out, raft.me(), peer, step);
    }
    let has_met_outsider = !group.raft.is_opening()
        && group.raft.sightings.take_visitor()
        && context.pace.cluster.servers.iter().any(|server| !group.has(*server));
    if group.raft.sightings.take_claim() || has_met_outsider {
        census(group, context).verify(context, None);
    }
    if let Some(leader) = group.raft.sightings.take_leader()
        && Divergence::conflict(group) != Some(leader)
    {
        census(group, context).verify(context, Some(leader));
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
    if !persists && !needs_leader() {
        group.census = None;
        group.raft.phase.serve();
        group.raft.sightings.forget_responses();
        group.raft.await_census(context, false);
        return false;
    }
    let mut census = group.census.take().unwrap_or_else(|| Box::new(Census::new(context)));
    group.raft.phase.poll();
    let has_acted = census.advance(group, context);
    group.census = Some(census);
    has_acted
}

/// Wakes the groups that have waited until this server knows its assignments.
pub(super) fn assignments_known(groups: &mut Groups) {
    let has_waited = |group: &Group| {
        let facts = facts(group, &groups.pace.cluster);
        group.wanted.is_some() && (!group.raft.is_intact() || facts.disk.owes_review)
            || facts.is_overtaken()
    };
    for id in groups.select(has_waited) {
        groups.with(id, |_, _| {});
    }
    Superseded::report_unassigned(groups);
    Copies::refresh(groups);
    Tickets::meta_serves(groups);
}

/// Has the configured groups ask a server that is not their member whether it has rescued them.
/// It may have been removed without its knowledge, and no Raft message would reach it.
pub(super) fn peer_connected(groups: &mut Groups, peer: PeerId) {
    for id in (0..groups.config.groups.len() as u32).map(GroupId) {
        if groups.slots.get(id).is_some_and(|it| it.raft.is_opening() || !it.has(peer)) {
            groups.with(id, |group, _| group.raft.sightings.note_visitor());
        }
    }
}

/// The replicas whose contents a stop would take from other members.
fn shared_in_memory(groups: &Groups) -> impl Iterator<Item = &Group> {
    groups.slots.iter().filter(|group| {
        let is_shared = group.wanted.as_ref().is_some_and(|wanted| wanted.assigned.len() > 1);
        group.in_memory
            && is_shared
            && group.raft.policy.takes_census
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
        Step::Contest { group, term } => {
            let Some(id) = find(groups, &group) else { return };
            let by = server_name(groups, &sender);
            groups.with(id, |group, context| Divergence::contested(group, context, by, term));
        }
        Step::Survey { .. } | Step::Stuck { .. } | Step::Confirm { .. } | Step::Keep { .. } => {}
    }
}

/// The open group with this name, if it takes a census.
fn find(groups: &Groups, name: &str) -> Option<GroupId> {
    named(groups, name).filter(|group| group.raft.policy.takes_census).map(|group| group.id)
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
    groups.slots.get_mut(id)?.is_outlived |= is_outlived;
    Some(())
}

fn answer_poll(groups: &mut Groups, sender: PeerId, poll: Poll) {
    if let Some(id) = find(groups, &poll.group) {
        review_consumers(groups, id);
        if groups.slots.get(id).is_some_and(|it| it.raft.leader() == Some(sender)) {
            groups.with(id, |group, context| forget_deserted_leader(&mut group.raft, context));
        }
    }
    let awaits_meta =
        poll.assigned && groups.meta.is_some() && !groups.pace.cluster.knows_assignments;
    let replica = match named(groups, &poll.group) {
        Some(group) if !(awaits_meta && group.raft.is_opening()) => {
            describe_to(group, sender, groups.now, &groups.config.timers)
        }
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
    let Some(group) = groups.slots.get_mut(id) else { return };
    let has_called = group.census.as_ref().is_some_and(|it| it.verifies(sender, groups.now));
    let own = describe_to(group, groups.me, groups.now, &groups.config.timers);
    let term = replica.term;
    let encounter = meet(&facts(group, &groups.pace.cluster), &own, &replica, has_called);
    let is_chosen = group
        .census
        .as_ref()
        .is_some_and(|census| census.findings(groups.now, &groups.config.timers).is_chosen);
    let Group { raft, census: Some(census), .. } = group else { return };
    let is_named = replica.members.contains(&groups.me);
    census.was_named |= replica.has_records() && is_named;
    if !census.admit(groups.now, sender, nonce) {
        return;
    }
    // A log has every earlier record of the term in which it ends.
    let index = replica.commit.min(replica.last_index).min(raft.last_index());
    let committed = Position { index, term: replica.last_term };
    let committed = (!replica.is_term_assumed && is_named).then_some(committed);
    raft.sightings.note_response(sender, replica.has_leader);
    census.record(&mut raft.phase, groups.now, sender, replica);
    match encounter {
        Encounter::Ignore => {}
        Encounter::Halt | Encounter::SetAside(_) if is_chosen => {}
        Encounter::Apply => {
            if let Some(committed) = raft.committed_alone().or(committed) {
                groups.with(id, |group, _| group.raft.learn_committed(committed));
            }
        }
        Encounter::Fence => {
            let what = format!("{sender} knows of a rescue without this replica");
            let found = vec![Damage::of_replica("log", what)];
            groups.with(id, |group, context| {
                Divergence::fence(group, context, LostState::Records, found)
            });
        }
        Encounter::Halt => {
            groups.with(id, |group, context| group.raft.stop(context, FORKED.into()))
        }
        Encounter::Contest => {
            let step = Step::Contest { group: raft.name().as_str().into(), term };
            send(&mut groups.out, groups.me, sender, step);
        }
        Encounter::Fork => {
            let what = format!("this server founded the group again, which {sender} already had");
            let found = vec![Damage::of_replica(Impairment::FORKED, what)];
            groups.with(id, |group, context| {
                Divergence::fence(group, context, LostState::Everything, found)
            });
        }
        Encounter::SetAside(incarnation) => Superseded::set_aside(groups, id, incarnation, None),
    }
}
