//! Lists the replicas that were set aside, and brings one back for a rescue.
//!
//! Invariant: a copy that comes back is impaired, so it serves only as the survivor of a new incarnation.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::{MAX_LISTED, Superseded};
use crate::command::Command;
use crate::event::AsideCopy;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::ids::{GroupId, GroupName};
use crate::outbox::Outbox;
use crate::recovery::Phase;
use crate::wire::control::recovery::ListedCopy;

#[derive(Debug, Default)]
pub(in crate::groups) struct Copies {
    /// `None` if the driver does not list them.
    by_group: Option<BTreeMap<GroupName, Vec<AsideCopy>>>,
    /// Whether the driver owes a list, and whether the copies have changed since it was asked.
    is_listing: bool,
    is_stale: bool,
    /// The groups in [`Phase::Reinstating`].
    due: BTreeSet<GroupId>,
}

impl Copies {
    /// Handles [`Event::Copies`](crate::event::Event::Copies).
    pub(in crate::groups) fn update(groups: &mut Groups, copies: Vec<AsideCopy>) {
        let this = &mut groups.copies;
        let by_group = this.by_group.insert(BTreeMap::new());
        copies.into_iter().for_each(|it| by_group.entry(it.group.clone()).or_default().push(it));
        this.is_listing = false;
        if core::mem::take(&mut this.is_stale) {
            this.changed(&mut groups.out);
        }
        for id in groups.names.values() {
            groups.slots.get_mut(*id).into_iter().for_each(|group| this.offer_to(group));
        }
    }

    /// Asks the driver for a new list.
    pub(in crate::groups) fn changed(&mut self, out: &mut Outbox) {
        if self.is_listing {
            self.is_stale = true;
        } else if self.by_group.is_some() {
            self.is_listing = true;
            out.push(Command::ListCopies);
        }
    }

    /// Gives an assigned stream its best copy. A configured group cannot be closed for the exchange.
    pub(super) fn offer_to(&self, group: &mut Group) {
        let copies = self.by_group.as_ref().and_then(|it| it.get(group.raft.name()));
        let best = copies.into_iter().flatten().max_by_key(|it| it.last);
        group.copy = best.filter(|_| group.wanted.is_some()).cloned().map(Box::new);
    }

    /// The copies for an operator's list. Every shard knows all of them, and only one lists them.
    pub(super) fn list(groups: &Groups) -> impl Iterator<Item = ListedCopy> {
        let by_group = groups.copies.by_group.iter().filter(|_| groups.siblings.is_home());
        by_group.flat_map(BTreeMap::values).flatten().take(MAX_LISTED).map(|it| ListedCopy {
            server: groups.config.name.clone(),
            name: it.name.clone(),
            messages: it.messages,
            last_seq: it.last.get(),
        })
    }

    /// Notes the result of a group's step.
    pub(in crate::groups) fn follow(&mut self, group: &Group) {
        if group.raft.phase == Phase::Reinstating {
            self.due.insert(group.id);
        }
    }

    /// Exchanges the replicas that have decided so for their copies.
    pub(in crate::groups) fn reinstate(groups: &mut Groups) {
        while let Some(id) = groups.copies.due.pop_first() {
            if let Some(Group { copy: Some(copy), census: Some(census), .. }) = groups.slots.get(id)
            {
                let incarnation = census.newest_incarnation();
                Superseded::set_aside(groups, id, incarnation, Some((**copy).clone()));
            }
        }
    }
}
