//! Translates between a worker's own ids of disk commands and the node's, which ascend across all shards.
//!
//! Invariant: a worker learns of a completion only for commands whose ids on the node it covers.

use alloc::collections::VecDeque;

use crate::command::{Command, PageOperation, PinOperation};
use crate::event::Event;
use crate::ids::{GroupId, LoadId, StoreId, WriteId};
use crate::internal::hashed::HashMap;
use crate::internal::outbox::{Outbox, remove_sorted};
use crate::internal::sorted::SortedMap;

/// The pending commands of one worker.
#[derive(Debug, Default)]
pub(super) struct Numbering {
    writes: Pending<WriteId>,
    stores: Pending<StoreId>,
    syncs: HashMap<GroupId, Syncs>,
    /// The worker's ids by the node's.
    pub(super) loads: SortedMap<LoadId, LoadId>,
}

#[derive(Debug, Default)]
struct Syncs {
    /// The node's id of the group's last store change.
    last: StoreId,
    pending: Pending<StoreId>,
}

/// The node's and the worker's id of each command, in ascending order.
#[derive(Debug, Default)]
struct Pending<Id>(VecDeque<(Id, Id)>);

impl<Id: Copy + Ord> Pending<Id> {
    fn issue(&mut self, id: &mut Id, of_node: Id) {
        self.0.push_back((of_node, core::mem::replace(id, of_node)));
    }

    fn complete_through(&mut self, last: Id) -> Option<Id> {
        core::iter::from_fn(|| self.0.pop_front_if(|it| it.0 <= last)).last().map(|it| it.1)
    }

    fn complete(&mut self, id: Id) -> Option<Id> {
        remove_sorted(&mut self.0, id, |it| it.0).map(|it| it.1)
    }
}

impl Numbering {
    /// Gives a command the next id of the home shard's outbox.
    pub(super) fn issue(&mut self, command: &mut Command, out: &mut Outbox) {
        match command {
            Command::Write { id, .. } => self.writes.issue(id, out.unused_write()),
            Command::Store { id, group, .. } => {
                self.stores.issue(id, out.unused_store());
                self.syncs.entry(*group).or_default().last = *id;
            }
            Command::SyncStore { group, through } => {
                let syncs = self.syncs.entry(*group).or_default();
                syncs.pending.issue(through, syncs.last);
            }
            Command::Load { id, .. }
            | Command::LoadSnapshot { id, .. }
            | Command::Read { id, .. }
            | Command::ReadSummaries { id, .. }
            | Command::Pin { operation: PinOperation::Read { id, .. }, .. }
            | Command::Page {
                operation: PageOperation::Read { id, .. } | PageOperation::Load { id },
                ..
            } => {
                let own = core::mem::replace(id, out.unused_load());
                self.loads.insert(*id, own);
            }
            Command::CloseGroup(group) => _ = self.syncs.remove(group),
            _ => {}
        }
    }

    /// The worker's part in a completion of writes, if it has any.
    pub(super) fn complete(&mut self, event: &Event) -> Option<Event> {
        Some(match *event {
            Event::Written { through } => {
                Event::Written { through: self.writes.complete_through(through)? }
            }
            Event::Stored { through } => {
                Event::Stored { through: self.stores.complete_through(through)? }
            }
            Event::WrittenAhead(id) => Event::WrittenAhead(self.writes.complete(id)?),
            Event::StoredAhead(id) => Event::StoredAhead(self.stores.complete(id)?),
            Event::StoreSynced { group, through } => {
                let through = self.syncs.get_mut(&group)?.pending.complete_through(through)?;
                Event::StoreSynced { group, through }
            }
            _ => return None,
        })
    }
}
