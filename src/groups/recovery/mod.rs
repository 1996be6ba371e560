//! Connects the recovery of each [`Member`](crate::replica::Member) to its state machine and its server.
//!
//! `gather` shows a member its surroundings, and `actions` performs what it asks for. A stuck group
//! waits for an operator's `rescue`, for which `listing` describes it. The replicas that a rescue has left
//! behind are `set_aside`, and `copies` brings one back. `rollback` covers the replicas that are not open.
//! `unassigned` has the meta group take back a replica that it has forgotten.
//! This file passes the other servers' messages to the members.

mod actions;
mod copies;
mod cut;
mod gather;
mod listing;
mod rescue;
pub(crate) mod rollback;
mod set_aside;
mod unassigned;

use alloc::string::String;
use alloc::vec::Vec;

pub(super) use self::actions::{
    advance_alone, after_read, review_company, review_rollback, revive, settle_census,
};
pub(super) use self::copies::Copies;
pub(crate) use self::cut::cut_mirror;
pub(crate) use self::gather::facts;
use self::gather::lend;
pub(super) use self::gather::surroundings;
pub(crate) use self::listing::{assigned_name, server_name};
pub(crate) use self::rescue::{MAX_LISTED, MAX_OPEN, Tickets};
pub(crate) use self::set_aside::Superseded;
use super::Groups;
use super::group::{Group, StateMachine};
use crate::ids::{GroupId, GroupName, Index, PeerId};
use crate::internal::context::Context;
use crate::raft::{Change, ChangeError, forget_deserted_leader};
use crate::recovery::Incarnation;
use crate::replica::{Reaction, Response, send};
use crate::wire::control::RecoveryMessage;
use crate::wire::control::recovery::{Condition, Poll, Replica, Step};

/// Whether clients must not read a replica: it is outside its group, or may be of another history.
pub(crate) fn is_withheld(group: &Group) -> bool {
    group.is_outside() || group.member.raft.recovery().is_forked()
}

/// Lets a stream's readers know whether they may have followed another history.
pub(super) fn tell_readers(group: &mut Group) {
    let has_replaced = Incarnation::of(group.member.raft.term()).has_replaced_history();
    if let Some(stream) = group.stream_mut() {
        stream.set_replaced_history(has_replaced);
    }
}

/// Wakes the groups that have waited until this server knows its assignments.
pub(super) fn assignments_known(groups: &mut Groups) {
    let has_waited = |group: &Group| {
        let facts = facts(group, &groups.common.cluster);
        group.wanted.is_some() && (!group.member.raft.is_intact() || facts.disk.owes_review)
            || facts.is_overtaken()
    };
    for id in groups.select(has_waited) {
        groups.with(id, |_, _| {});
    }
    Superseded::report_unassigned(groups);
    Copies::expire(groups);
    Tickets::meta_serves(groups);
}

/// Has the configured groups ask a server that is not their member whether it has rescued them.
/// It may have been removed without its knowledge, and no Raft message would reach it.
pub(super) fn peer_connected(groups: &mut Groups, peer: PeerId) {
    for id in (0..groups.config.groups.len() as u32).map(GroupId) {
        if groups.slots.get(id).is_some_and(|it| it.member.raft.is_opening() || !it.has(peer)) {
            groups.with(id, |group, _| group.member.note_visitor());
        }
    }
}

/// The replicas whose contents a stop would take from other members.
fn shared_in_memory(groups: &Groups) -> impl Iterator<Item = &Group> {
    groups.slots.iter().filter(|group| {
        let is_shared = group.wanted.as_ref().is_some_and(|wanted| wanted.assigned.len() > 1);
        group.in_memory
            && is_shared
            && group.member.takes_census()
            && !group.member.raft.is_halted()
            && group.member.raft.last_index() > Index::ZERO
    })
}

/// Has the replicas in memory find out whether the others have their contents.
pub(super) fn prepare_to_stop(groups: &mut Groups) {
    for id in shared_in_memory(groups).map(|group| group.id).collect::<Vec<_>>() {
        groups.with(id, |group, context| group.member.prepare_to_stop(context));
    }
}

/// See [`Node::is_needed`](crate::node::Node::is_needed).
pub(crate) fn is_needed(groups: &Groups) -> bool {
    shared_in_memory(groups).any(|group| {
        let wanted = group.wanted.iter().flat_map(|wanted| &wanted.members);
        wanted
            .filter(|peer| **peer != groups.me && groups.common.fitness.is_responsive(**peer))
            .any(|peer| group.member.may_be_needed_by(peer, groups.now))
    })
}

/// Handles another node's message about one group.
pub(crate) fn receive(groups: &mut Groups, sender: PeerId, RecoveryMessage(step): RecoveryMessage) {
    match step {
        Step::Poll(poll) => answer_poll(groups, sender, poll),
        Step::State { group, nonce, replica } => {
            let fits = replica.fits(&groups.config.limits);
            if let Some(id) = find(groups, &group).filter(|_| fits) {
                take_response(groups, id, Response { sender, nonce, replica: *replica });
            }
        }
        Step::Campaign { group } => {
            if let Some(id) = find(groups, &group) {
                groups
                    .with(id, |group, context| group.member.raft.campaign_without_leader(context));
            }
        }
        Step::Superseded { group, term } => {
            let Some(id) = find(groups, &group) else { return };
            groups.with(id, |group, context| group.member.verify_claim(context, sender, term));
        }
        Step::Contest { group, term } => {
            let Some(id) = find(groups, &group) else { return };
            let by = server_name(groups, &sender);
            groups.with(id, |group, context| {
                let (member, around) = lend(group);
                member.contested(context, &around, &by, term);
            });
        }
        Step::Survey { .. }
        | Step::Stuck { .. }
        | Step::Confirm { .. }
        | Step::Keep { .. }
        | Step::Yield { .. } => {}
    }
}

/// The open group with this name, if it takes a census.
fn find(groups: &Groups, name: &str) -> Option<GroupId> {
    named(groups, name).filter(|group| group.member.takes_census()).map(|group| group.id)
}

fn named<'a>(groups: &'a Groups, name: &str) -> Option<&'a Group> {
    groups.group_at(*groups.names.get(&GroupName::new(String::from(name)).ok()?)?)
}

/// Notes whether an empty stream in memory has a consumer with deliveries. That happens if the
/// last server with the messages stops after this one has copied the consumer, but not the stream.
fn review_consumers(groups: &mut Groups, id: GroupId) -> Option<()> {
    groups.slots.get(id).filter(|it| it.in_memory && it.member.raft.last_index() == Index::ZERO)?;
    let key = groups.assigned.stream_of(id)?;
    let consumer = |name| groups.group_at(groups.assigned_consumer(key, name)?);
    let is_outlived = groups.assigned.consumers_of(key).filter_map(consumer).any(|group| {
        matches!(&group.machine, StateMachine::Consumer(it) if it.state().delivered.consumer.get() > 0)
    });
    groups.slots.get_mut(id)?.member.is_outlived |= is_outlived;
    Some(())
}

fn answer_poll(groups: &mut Groups, sender: PeerId, poll: Poll) {
    if let Some(id) = find(groups, &poll.group) {
        review_consumers(groups, id);
        if groups.slots.get(id).is_some_and(|it| it.member.raft.leader() == Some(sender)) {
            groups
                .with(id, |group, context| forget_deserted_leader(&mut group.member.raft, context));
        }
    }
    let awaits_meta =
        poll.assigned && groups.meta.is_some() && !groups.common.cluster.knows_assignments;
    let is_unopened = poll.assigned && !awaits_meta && named(groups, &poll.group).is_none();
    let claimed = match is_unopened {
        true => unassigned::claim(groups, &poll.group).then_some(Condition::Busy),
        false if awaits_meta => None,
        false => unassigned::claim_removed(groups, &poll.group, sender),
    };
    let replica = match named(groups, &poll.group) {
        _ if let Some(condition) = claimed => Replica { condition, ..Replica::default() },
        Some(group) if !(awaits_meta && group.member.raft.is_opening()) => group
            .member
            .describe_to(&surroundings(group), sender, groups.now, &groups.config.timers),
        _ if awaits_meta => Replica { condition: Condition::AwaitsMetaGroup, ..Replica::default() },
        _ => Replica { condition: Condition::NoReplica, ..Replica::default() },
    };
    if let Some(id) = find(groups, &poll.group) {
        groups.with(id, |group, context| {
            let is_removed =
                group.meta().is_some() && context.common.cluster.removed.contains(&sender);
            if poll.rejoins_with(&replica) && group.wanted.is_none() && !is_removed {
                readmit(group, context, sender);
            }
            group.member.note_poll(context.now);
        });
    }
    let Poll { group, nonce, .. } = poll;
    send(&mut groups.out, groups.me, sender, Step::State { group, nonce, replica: replica.into() });
}

/// Adds a server again whose membership a rescue has ended. It repeats its request until then.
fn readmit(group: &mut Group, context: &mut Context<'_>, peer: PeerId) {
    group.member.rejoins_until = context.now + context.timers.lost_quorum;
    if let (StateMachine::Stream(stream), Some((other, since))) =
        (&mut group.machine, group.member.raft.joining_since())
        && other != peer
        && context.now.since(since) >= context.timers.election_min
        && !stream.serves(peer)
        && group.changes.is_empty()
    {
        // A server with every message goes ahead of one that is still copying.
        match stream.has_all(peer, group.member.raft.snapshot_sent(peer)) {
            true => group.member.raft.stop_adding(),
            false => stream.ask_for_all(context, &[group.member.raft.lacked_by(peer)]),
        }
    }
    match (group.member.raft.change_members(context, Change::Add(peer)), group.stream_mut()) {
        (Ok(()), Some(stream)) => stream.forget_of(context, peer),
        // A busy stream grows during each catchup, so the server does not wait for its turn to copy it.
        (Err(ChangeError::UnderWay), Some(_)) => {
            _ = group.member.raft.handle_learner(context, peer)
        }
        _ => {}
    }
}

fn take_response(groups: &mut Groups, id: GroupId, response: Response) {
    let Some((member, around)) = groups.slots.get_mut(id).map(lend) else { return };
    if Some(id) == groups.meta && member.raft.recovery().is_forked() && response.replica.serves() {
        groups.superseded.may_lose_meta_writes |=
            !response.replica.continues(&member.describe(&around));
    }
    let time = (groups.now, &groups.config.timers);
    match member.take_response(&around, &groups.common.cluster, time, response) {
        None => {}
        Some(Reaction::Contest(peer, term)) => member.contest(&mut groups.out, peer, term),
        Some(Reaction::SetAside(incarnation)) => {
            Superseded::set_aside(groups, id, incarnation, None)
        }
        Some(reaction) => groups.with(id, |group, context| {
            let (member, around) = lend(group);
            member.react(context, &around, reaction);
        }),
    }
}
