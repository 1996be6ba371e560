//! The open groups of a node, and what each of them replicates.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;

use super::Node;
use super::group::Group;
use crate::cluster::assignments::StreamKey;
use crate::ids::GroupId;
use crate::internal::hashed::HashMap;

/// An open group. It is `None` only while a step has taken the group out to borrow others beside it.
type Slot = Option<Box<Group>>;

/// The open groups, indexed by [`GroupId`]. Ids are never reused, so this is a map: a closed group
/// must cost neither memory nor time.
#[derive(Debug, Default)]
pub(super) struct Slots {
    slots: HashMap<usize, Slot>,
    order: BTreeSet<usize>,
}

impl Slots {
    pub(super) fn insert(&mut self, group: Group) {
        self.order.insert(group.id.0 as usize);
        self.slots.insert(group.id.0 as usize, Some(Box::new(group)));
    }

    pub(super) fn remove(&mut self, id: GroupId) -> Slot {
        self.order.remove(&(id.0 as usize));
        self.slots.remove(&(id.0 as usize))?
    }

    pub(super) fn get(&self, index: usize) -> Option<&Slot> {
        self.slots.get(&index)
    }

    pub(super) fn get_mut(&mut self, index: usize) -> Option<&mut Slot> {
        self.slots.get_mut(&index)
    }

    /// Borrows two groups at once. Fails unless they differ and both are open.
    pub(super) fn get_disjoint_mut(&mut self, [a, b]: [usize; 2]) -> Result<[&mut Slot; 2], ()> {
        match (a != b).then(|| self.slots.get_disjoint_mut([&a, &b])) {
            Some([Some(a), Some(b)]) => Ok([a, b]),
            _ => Err(()),
        }
    }

    /// The groups in the order of their ids.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Slot> + Clone {
        self.order.iter().filter_map(|index| self.slots.get(index))
    }

    /// The number of open groups.
    pub(super) fn len(&self) -> usize {
        self.order.len()
    }
}

impl Node {
    /// The open groups in ascending order: those of the configuration, and then those that the meta
    /// group has assigned to this server.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.groups.iter().flatten().map(|group| group.id)
    }

    /// The stream for which the meta group assigned a group to this server, and the consumer's name
    /// if it is a consumer's group. `None` for a configured or closed group.
    pub fn assigned_to(&self, group: GroupId) -> Option<(&StreamKey, Option<&str>)> {
        let consumer = || self.assigned.consumer_of(group).map(|(key, name)| (key, Some(name)));
        self.assigned.stream_of(group).map(|key| (key, None)).or_else(consumer)
    }
}
