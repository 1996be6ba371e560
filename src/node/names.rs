//! The names by which clients, logs and metrics refer to groups and servers.
//!
//! Invariant: a group has its name from its `OpenGroup` command to its `CloseGroup`, although the node
//! is ahead of the commands that its driver has polled.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};

use super::Node;
use crate::cluster::assignments::StreamKey;
use crate::config::GroupKind;
use crate::ids::{GroupId, GroupName, PeerId};
use crate::internal::sorted::SortedMap;
use crate::machine::ACCOUNT;
use crate::wire::ClientInfo;

/// The name of the meta group.
pub const META_GROUP: &str = ".meta";

/// What a group replicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The messages of a stream.
    Stream,
    /// The state of a consumer.
    Consumer,
    /// The cluster's assignments.
    Meta,
    /// An application's state machine.
    Other,
}

/// Maps group and peer IDs to their names.
#[derive(Debug, Default)]
pub struct Names {
    /// The groups that clients can address. A stream's name has no dot, so names cannot collide.
    by_name: SortedMap<String, GroupId>,
    groups: SortedMap<GroupId, Named>,
    servers: BTreeMap<PeerId, String>,
}

/// An open group.
#[derive(Debug)]
pub struct Named {
    /// `STREAM`, `STREAM.CONSUMER` or [`META_GROUP`]; the group's own name for any other.
    pub name: String,
    /// What the group replicates.
    pub kind: Kind,
    /// Whether the meta group assigned the group to this server.
    pub assigned: bool,
    /// Whether an empty disk is expected although the group has data: this server is not an initial
    /// member, or the meta group may have assigned it later.
    pub joins: bool,
}

/// A stream's name in requests, logs and metrics: `ACCOUNT/STREAM` outside the global account.
pub(super) fn stream_name(StreamKey { account, name }: &StreamKey) -> String {
    if account == ClientInfo::GLOBAL_ACCOUNT { name.clone() } else { format!("{account}/{name}") }
}

impl Names {
    /// Names the node's configured groups.
    pub fn new(node: &Node) -> Self {
        let own = &node.config().name;
        let mut names = Self::default();
        // A joining server is not among its group's configured members.
        names.add_servers(core::slice::from_ref(own));
        for (id, group) in (0..).map(GroupId).zip(&node.config().groups) {
            let (name, kind) = match &group.kind {
                GroupKind::Stream(stream) => (stream.name.as_str(), Kind::Stream),
                GroupKind::Meta(_) => (META_GROUP, Kind::Meta),
                GroupKind::Plain | GroupKind::Consumer(_) => (group.name.as_str(), Kind::Other),
            };
            let joins = !group.members.contains(own);
            names.add(id, Named { name: name.into(), kind, assigned: false, joins });
            names.add_servers(&group.members);
        }
        names
    }

    fn add(&mut self, id: GroupId, named: Named) {
        if named.kind != Kind::Other {
            self.by_name.entry(named.name.clone()).or_insert(id);
        }
        self.groups.insert(id, named);
    }

    /// Names a group that the meta group has assigned. The node may have closed it again already.
    pub fn opened(&mut self, node: &Node, id: GroupId, group: &GroupName) {
        let (name, kind) = match node.assigned_to(id) {
            Some((key, None)) if key.account == ACCOUNT => (key.name.clone(), Kind::Other),
            Some((stream, None)) => (stream_name(stream), Kind::Stream),
            Some((stream, Some(consumer))) => {
                (format!("{}.{consumer}", stream_name(stream)), Kind::Consumer)
            }
            None => (group.as_str().into(), Kind::Other),
        };
        self.add(id, Named { name, kind, assigned: true, joins: true });
    }

    /// Forgets a closed group, and returns its name.
    pub fn closed(&mut self, id: GroupId) -> Option<Named> {
        let named = self.groups.remove(&id)?;
        if self.by_name.get(&named.name) == Some(&id) {
            self.by_name.remove(&named.name);
        }
        Some(named)
    }

    /// The group with this name.
    pub fn group(&self, name: &[u8]) -> Option<GroupId> {
        self.by_name.get(core::str::from_utf8(name).ok()?).copied()
    }

    /// The name and kind of a group.
    pub fn get(&self, group: GroupId) -> Option<&Named> {
        self.groups.get(&group)
    }

    /// The name of a group, if it is a stream's.
    pub fn stream(&self, group: GroupId) -> Option<&str> {
        self.get(group).filter(|named| named.kind == Kind::Stream).map(|named| &*named.name)
    }

    /// The open groups, in the order in which they were opened.
    pub fn groups(&self) -> impl Iterator<Item = (GroupId, &Named)> {
        self.groups.iter().map(|(id, named)| (*id, named))
    }

    /// Learns the names of servers. Earlier names stay, as the log may still mention them.
    pub fn add_servers(&mut self, names: &[String]) {
        self.servers.extend(names.iter().map(|name| (PeerId::from_name(name), name.clone())));
    }

    /// Replaces the known peer IDs in a text by the names of their servers.
    pub fn readable(&self, text: &dyn core::fmt::Display) -> String {
        let text = text.to_string();
        let is_separator = |character: char| !character.is_ascii_alphanumeric();
        let mut named = String::with_capacity(text.len());
        for piece in text.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            let id = word.as_bytes().try_into().ok().and_then(PeerId::from_wire);
            named.push_str(id.and_then(|id| self.servers.get(&id)).map_or(word, String::as_str));
            named.push_str(&piece[word.len()..]);
        }
        named
    }

    /// A server's name, or else its ID.
    pub fn server(&self, id: PeerId) -> String {
        self.servers.get(&id).cloned().unwrap_or_else(|| id.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::rig::Rig;

    #[test]
    fn a_name_follows_its_stream_through_a_deletion() {
        let mut rig = Rig::with_stream();
        let first = rig.names.group(b"S").unwrap();
        rig.api("STREAM.DELETE.S", "");
        assert_eq!((rig.names.group(b"S"), rig.names.stream(first)), (None, None));
        rig.api("STREAM.CREATE.S", r#"{"name":"S"}"#);
        assert!(rig.names.group(b"S") > Some(first));
    }

    #[test]
    fn known_peer_ids_in_a_text_become_names() {
        let mut names = Names::default();
        names.add_servers(&["n4".into()]);
        let [known, unknown] = ["n4", "n5"].map(PeerId::from_name);
        let text = format!("{known}: ({known}, {unknown}) x{known} ä\x1b{known}");
        assert_eq!(names.readable(&text), format!("n4: (n4, {unknown}) x{known} ä\x1bn4"));
    }
}
