//! The open groups of a node, by id.

use super::group::{Group, StateMachine};
use crate::consumer::Consumer;
use crate::ids::GroupId;
use crate::internal::hashed::HashMap;
use crate::internal::opaque_box::OpaqueBox;
use crate::internal::sorted::SortedSet;

/// The open groups. Ids are never reused, so this is a map: a closed group must cost neither memory
/// nor time.
#[derive(Debug, Default)]
pub(crate) struct Slots {
    slots: HashMap<GroupId, OpaqueBox<Group>>,
    order: SortedSet<GroupId>,
}

impl Slots {
    pub(super) fn insert(&mut self, group: Group) {
        self.order.insert(group.id);
        self.slots.insert(group.id, OpaqueBox::new(group));
    }

    pub(super) fn remove(&mut self, id: GroupId) -> Option<OpaqueBox<Group>> {
        self.order.remove(&id);
        self.slots.remove(&id)
    }

    pub(crate) fn get(&self, id: GroupId) -> Option<&Group> {
        self.slots.get(&id).map(|group| &**group)
    }

    pub(crate) fn get_mut(&mut self, id: GroupId) -> Option<&mut Group> {
        self.slots.get_mut(&id).map(|group| &mut **group)
    }

    pub(crate) fn consumer(&self, id: GroupId) -> Option<&Consumer> {
        match &self.get(id)?.machine {
            StateMachine::Consumer(consumer) => Some(consumer),
            _ => None,
        }
    }

    pub(crate) fn consumer_mut(&mut self, id: GroupId) -> Option<&mut Consumer> {
        match &mut self.get_mut(id)?.machine {
            StateMachine::Consumer(consumer) => Some(consumer),
            _ => None,
        }
    }

    /// Borrows a consumer's group and that of its stream; `None` unless both are open.
    pub(super) fn with_stream(
        &mut self,
        consumer: GroupId,
        stream: GroupId,
    ) -> Option<(&mut Group, &Group)> {
        match (consumer != stream).then(|| self.slots.get_disjoint_mut([&consumer, &stream]))? {
            [Some(consumer), Some(stream)] => Some((consumer, stream)),
            _ => None,
        }
    }

    /// Lends a stream's group beside the other groups, among which are its consumers.
    pub(crate) fn with_consumers(
        &mut self,
        stream: GroupId,
        step: impl FnOnce(&mut Group, &mut Self),
    ) {
        if let Some(mut group) = self.slots.remove(&stream) {
            step(&mut group, self);
            self.slots.insert(stream, group);
        }
    }

    /// The groups in the order of their ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Group> + Clone {
        self.order.iter().filter_map(|id| self.get(*id))
    }

    /// The number of open groups.
    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }
}
