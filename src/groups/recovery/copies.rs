//! Lists the replicas that were set aside or have no assignment, and brings one back for a rescue.
//!
//! Invariant: a copy that comes back is impaired, so it serves only as the survivor of a new incarnation.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{MAX_LISTED, Superseded};
use crate::command::Command;
use crate::event::AsideCopy;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::ids::{GroupId, GroupName};
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::recovery::Phase;
use crate::wire::control::recovery::ListedCopy;

#[derive(Debug, Default)]
pub(in crate::groups) struct Copies {
    by_group: SortedMap<GroupName, Vec<AsideCopy>>,
    /// Whether the driver owes a list, and whether the copies have changed since it was asked.
    is_listing: bool,
    is_stale: bool,
    /// Whether the list is from before the server learned its assignments.
    is_expired: bool,
    /// The groups in [`Phase::Reinstating`].
    due: SortedSet<GroupId>,
}

impl Copies {
    /// Handles [`Event::Copies`](crate::event::Event::Copies).
    pub(in crate::groups) fn update(groups: &mut Groups, copies: Vec<AsideCopy>) {
        let this = &mut groups.copies;
        this.by_group.clear();
        copies
            .into_iter()
            .for_each(|it| this.by_group.entry(it.group.clone()).or_default().push(it));
        for id in groups.names.values() {
            groups.slots.get_mut(*id).into_iter().for_each(|group| this.offer_to(group));
        }
        this.is_listing = false;
        if core::mem::take(&mut this.is_stale) {
            Self::refresh(groups);
        } else {
            this.is_expired = false;
        }
    }

    /// Asks for a new list, because other groups may be open than at the last one.
    pub(super) fn expire(groups: &mut Groups) {
        Self::refresh(groups);
        groups.copies.is_expired = groups.copies.is_listing;
    }

    pub(super) const fn is_expired(&self) -> bool {
        self.is_expired
    }

    /// Whether the disk has a replica of this group with messages, which was not open at the last list.
    pub(super) fn has_unassigned(&self, group: &GroupName) -> bool {
        self.by_group
            .get(group)
            .into_iter()
            .flatten()
            .any(|it| it.is_unassigned() && it.messages > 0)
    }

    /// Asks the driver for a new list.
    pub(in crate::groups) fn refresh(groups: &mut Groups) {
        if groups.copies.is_listing {
            groups.copies.is_stale = true;
        } else if groups.common.cluster.keeps_generations {
            groups.copies.is_listing = true;
            groups.out.push(Command::ListCopies);
        }
    }

    /// Gives an assigned stream its best copy. A configured group cannot be closed for the exchange.
    pub(super) fn offer_to(&self, group: &mut Group) {
        let copies = self.by_group.get(group.member.raft.name()).into_iter().flatten();
        let best = copies.filter(|it| !it.is_unassigned()).max_by_key(|it| it.last);
        group.copy = best.filter(|_| group.wanted.is_some()).cloned().map(Box::new);
    }

    /// The copies for an operator's list. Every shard knows all of them, and only one lists them.
    pub(super) fn list(groups: &mut Groups) -> Vec<ListedCopy> {
        if !groups.siblings.is_home() {
            return Vec::new();
        }
        // An operator repeats the request, and then sees what was opened or erased meanwhile.
        Self::refresh(groups);
        let is_certain =
            |it: &&AsideCopy| !it.is_unassigned() || groups.common.cluster.knows_assignments;
        let listed = |it: &AsideCopy| ListedCopy {
            server: groups.config.name.clone(),
            name: it.name.clone(),
            stream: it.stream.clone(),
            unassigned: it.is_unassigned(),
            messages: it.messages,
            last_seq: it.last.get(),
        };
        let copies = groups.copies.by_group.values().flatten();
        copies.filter(is_certain).take(MAX_LISTED).map(listed).collect()
    }

    /// Notes the result of a group's step.
    pub(in crate::groups) fn follow(&mut self, group: &Group) {
        if group.member.phase() == Phase::Reinstating {
            self.due.insert(group.id);
        }
    }

    /// Exchanges the replicas that have decided so for their copies.
    pub(in crate::groups) fn reinstate(groups: &mut Groups) {
        while let Some(id) = groups.copies.due.pop_first() {
            if let Some(Group { copy: Some(copy), member, .. }) = groups.slots.get(id)
                && let Some(incarnation) = member.newest_incarnation()
            {
                Superseded::set_aside(groups, id, incarnation, Some((**copy).clone()));
            }
        }
    }
}
