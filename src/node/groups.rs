//! Lists the open groups of a node, and names what each of them replicates.

use super::Node;
use crate::cluster::assignments::StreamKey;
use crate::ids::GroupId;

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
