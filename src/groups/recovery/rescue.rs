//! Lists the stuck groups and the conflicts for an operator, and passes the consent on.
//!
//! Invariant: a consent covers only the groups and survivors that were listed for it. It names that
//! list by a random ticket, so a late or repeated message rescues nothing else. The only exception is
//! the groups that the meta group's survivor opens in its rescue: after a restart it does not know that
//! its last records are committed, and so cannot list the groups that they assign.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

use super::listing::{can_be_kept, conflict_entry, entry, is_meant, name_of};
use super::{Copies, surroundings};
use crate::exchange::{Choice, Listing};
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::ids::{GroupId, Index, PeerId};
use crate::raft::Health;
use crate::replica::Census;
use crate::time::Time;
use crate::wire::control::recovery::{Condition, HaltedReplica, StuckGroup, StuckList};

/// Maximum groups in a response, which must fit into one NATS message.
pub(crate) const MAX_LISTED: usize = 500;
/// Maximum surveys that a node runs, and tickets that it remembers.
pub(crate) const MAX_OPEN: usize = 64;

/// The recent lists, to which an operator may still consent.
#[derive(Debug, Default)]
pub(crate) struct Tickets {
    recent: VecDeque<Ticket>,
    /// The confirmed ticket under which this server is rescuing the meta group.
    of_meta: Option<Ticket>,
}

/// The groups that this node has listed in one response.
#[derive(Debug)]
struct Ticket {
    number: u64,
    until: Time,
    listed: Listed,
    /// The name in the request.
    only: Option<String>,
    /// The number of groups that the node had opened.
    opened: u64,
}

/// The local replicas of the listed groups.
#[derive(Debug, Default)]
struct Listed {
    /// The best survivors of stuck groups.
    survivors: Vec<GroupId>,
    /// The other replicas of stuck groups.
    others: Vec<GroupId>,
    /// The replicas in conflict with a history that serves.
    conflicts: Vec<GroupId>,
}

fn push(list: &mut StuckList, entry: impl FnOnce() -> StuckGroup) {
    match list.groups.len() < MAX_LISTED {
        true => list.groups.push(entry()),
        false => list.omitted += 1,
    }
}

/// Whether this server's replica is empty, and a server that awaits the meta group may have a better one.
fn may_have_unseen_replica(me: PeerId, census: &Census) -> bool {
    census.replicas.get(&me).is_some_and(|own| own.last_index == Index::ZERO)
        && census.replicas.values().any(|it| it.condition == Condition::AwaitsMetaGroup)
}

impl Tickets {
    /// Lists this server's conflicts, and the stuck groups of which it has the best replica. An assigned
    /// group cannot be rescued before the meta group, so `only` never excludes that if it is stuck.
    pub(crate) fn list(groups: &mut Groups, Listing { ticket, only, list, .. }: &mut Listing) {
        list.copies.extend(Copies::list(groups));
        let mut listed = Listed::default();
        for group in groups.slots.iter() {
            let name = name_of(groups, group);
            let is_meant = is_meant(only.as_deref(), group, &name);
            list.matched += u64::from(is_meant);
            if !is_meant && group.meta().is_none() {
                continue;
            }
            if group.member.raft.is_halted() {
                let server = groups.config.name.clone();
                let reason = group.member.with_remedy(group.status().aside.unwrap_or_default());
                list.halted.push(HaltedReplica { server, name, reason });
                list.halted.truncate(MAX_LISTED);
                continue;
            }
            let Some(census) = group.member.census() else {
                let health = groups.health(group.id, groups.now);
                let is_failing =
                    matches!(health, Some(Health::LeaderSilent { .. } | Health::NoQuorum { .. }));
                list.undecided += u64::from(is_failing);
                continue;
            };
            if let Some(leader) = group.member.conflict() {
                if is_meant {
                    listed.conflicts.push(group.id);
                    push(list, || conflict_entry(groups, group, census, name, leader));
                }
                continue;
            }
            match group.member.survivor() {
                None => {
                    list.undecided += u64::from(
                        group.member.raft.leader().is_none()
                            && group.member.takes_part(&surroundings(group))
                            || group.member.rejoins(),
                    )
                }
                Some(survivor) if survivor != groups.me => {
                    list.waiting += u64::from(group.member.takes_part(&surroundings(group)));
                    listed.others.push(group.id);
                }
                Some(_) if may_have_unseen_replica(groups.me, census) => list.waiting += 1,
                Some(_) => {
                    listed.survivors.push(group.id);
                    push(list, || entry(groups, group, census, name));
                }
            }
        }
        let until = groups.now + groups.config.timers.lost_quorum;
        groups.tickets.recent.truncate(MAX_OPEN - 1);
        groups.tickets.recent.push_front(Ticket {
            number: *ticket,
            until,
            listed,
            only: only.clone(),
            opened: groups.groups_opened,
        });
    }

    /// Acts on an operator's choice for a list. Returns whether one of these replicas is a survivor.
    pub(crate) fn confirm(
        groups: &mut Groups,
        number: u64,
        choice: Choice,
        includes_meta: bool,
    ) -> bool {
        let is_valid = |it: &Ticket| it.number == number && groups.now < it.until;
        let tickets = &mut groups.tickets.recent;
        let Some(ticket) = tickets.iter().position(is_valid).and_then(|at| tickets.remove(at))
        else {
            return false;
        };
        let has_survivor = match choice {
            Choice::Listed => ticket.listed.confirm(groups),
            Choice::ThisServer => ticket.listed.keep(groups),
            Choice::ServingOn(server) => {
                ticket.listed.yield_to(groups, server);
                return false;
            }
        };
        if includes_meta {
            groups.tickets.of_meta = Some(ticket);
        }
        has_survivor
    }

    /// Extends a consent to the groups that the meta group's rescue has opened.
    pub(super) fn meta_serves(groups: &mut Groups) {
        let Some(Ticket { only, opened, until, .. }) = groups.tickets.of_meta.take() else {
            return;
        };
        let is_rescued = groups.view.meta.as_ref().is_some_and(|meta| meta.is_alone);
        let is_covered = |it: &Group| {
            u64::from(it.id.0) >= opened && is_meant(only.as_deref(), it, &name_of(groups, it))
        };
        if is_rescued && groups.now < until {
            for id in groups.select(is_covered) {
                groups.with(id, |group, context| group.member.consent(context));
            }
        }
    }
}

impl Listed {
    /// Continues the stuck groups from their best survivors, and gives up the replicas in conflict.
    fn confirm(&self, groups: &mut Groups) -> bool {
        for &id in &self.survivors {
            groups.with(id, |group, context| {
                if group.member.survivor().is_some() {
                    group.member.consent(context);
                }
            });
        }
        for &id in &self.conflicts {
            groups.with(id, |group, context| {
                if group.member.conflict().is_some() {
                    group.member.give_up(context);
                }
            });
        }
        !self.survivors.is_empty()
    }

    /// Gives up the replicas that are in conflict with a history of which this server is a member.
    fn yield_to(&self, groups: &mut Groups, server: PeerId) {
        for &id in &self.conflicts {
            groups.with(id, |group, context| {
                if group.member.is_in_conflict_with(server) {
                    group.member.give_up(context);
                }
            });
        }
    }

    /// Continues each group from the local replica, unless that is empty.
    fn keep(&self, groups: &mut Groups) -> bool {
        let mut has_survivor = false;
        for &id in self.survivors.iter().chain(&self.others).chain(&self.conflicts) {
            groups.with(id, |group, context| {
                if can_be_kept(group) && group.member.can_be_chosen(&surroundings(group)) {
                    group.member.choose(context);
                    has_survivor = true;
                }
            });
        }
        has_survivor
    }
}
