//! Names of groups and servers, and the log lines for the node's reports.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use jetwake::command::Report;
use jetwake::config::GroupKind;
use jetwake::ids::{GroupId, PeerId};
use jetwake::node::Node;

use crate::LOG;
use crate::text::printable;

/// Maps group and peer IDs to their names.
pub(super) struct Names {
    streams: BTreeMap<String, GroupId>,
    pub(super) groups: Vec<String>,
    /// The groups that this server joins, because it is not an initial member.
    joined: BTreeSet<GroupId>,
    servers: BTreeMap<PeerId, String>,
}

impl Names {
    pub(super) fn new(node: &Node) -> Self {
        let own = &node.config().name;
        let mut names = Self {
            streams: BTreeMap::new(),
            groups: Vec::new(),
            joined: BTreeSet::new(),
            // A joining server is not among its group's configured members.
            servers: BTreeMap::from([(PeerId::from_name(own), own.clone())]),
        };
        for (id, group) in (0..).map(GroupId).zip(&node.config().groups) {
            let name = match &group.kind {
                GroupKind::Stream(stream) => {
                    names.streams.insert(stream.name.clone(), id);
                    stream.name.clone()
                }
                GroupKind::Plain | GroupKind::Consumer(_) | GroupKind::Meta(_) => {
                    group.name.as_str().to_owned()
                }
            };
            names.groups.push(name);
            if !group.members.contains(own) {
                names.joined.insert(id);
            }
            for member in &group.members {
                names.servers.insert(PeerId::from_name(member), member.clone());
            }
        }
        names
    }

    pub(super) fn group(&self, stream: &[u8]) -> Option<GroupId> {
        self.streams.get(std::str::from_utf8(stream).ok()?).copied()
    }

    pub(super) fn stream(&self, group: GroupId) -> Option<&str> {
        let name = self.groups.get(usize::try_from(group.0).ok()?)?;
        (self.streams.get(name) == Some(&group)).then_some(name)
    }

    /// The names of all streams, sorted.
    pub(super) fn streams(&self) -> impl Iterator<Item = &str> {
        self.streams.keys().map(String::as_str)
    }

    /// Learns the names of servers. Earlier names stay, as the log may still mention them.
    pub(super) fn add_servers(&mut self, names: &[String]) {
        self.servers.extend(names.iter().map(|name| (PeerId::from_name(name), name.clone())));
    }

    /// Formats a text from the core for display: known peer IDs become server names, and control
    /// characters are escaped.
    pub(super) fn readable(&self, text: &dyn Display) -> String {
        let text = text.to_string();
        let is_separator = |character: char| !character.is_ascii_alphanumeric();
        let mut named = String::with_capacity(text.len());
        for piece in text.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            let id = word.as_bytes().try_into().ok().and_then(PeerId::from_wire);
            named.push_str(id.and_then(|id| self.servers.get(&id)).map_or(word, String::as_str));
            named.push_str(&piece[word.len()..]);
        }
        printable(&named).into_owned()
    }

    fn server(&self, id: Option<PeerId>) -> String {
        id.map_or_else(
            || "none".into(),
            |id| self.servers.get(&id).cloned().unwrap_or_else(|| id.to_string()),
        )
    }

    /// Logs a report from the node.
    pub(super) fn log_report(&self, group: Option<GroupId>, report: &Report) {
        let joined = group.is_some_and(|group| self.joined.contains(&group));
        let group = group.and_then(|group| self.groups.get(usize::try_from(group.0).ok()?));
        let group = group.map_or("", String::as_str);
        match report {
            Report::Role { role, term, leader } => {
                let leader = self.server(*leader);
                tracing::info!(target: LOG, group, ?role, %term, leader, "role");
            }
            Report::Refused { from, why } => {
                tracing::warn!(
                    target: LOG, group,
                    from = self.server(*from),
                    "message refused: {}",
                    self.readable(why)
                );
            }
            Report::Catchup(phase) => {
                tracing::info!(target: LOG, group, "catchup: {}", self.readable(phase))
            }
            Report::Snapshot { index, installed: true } => {
                tracing::info!(target: LOG, group, %index, "installed the leader's snapshot");
            }
            Report::Snapshot { index, installed: false } => {
                tracing::info!(target: LOG, group, %index, "snapshot taken");
            }
            Report::Members { members, committed } => {
                let members: Vec<_> = members.iter().map(|id| self.server(Some(*id))).collect();
                tracing::info!(target: LOG, group, committed, "members: {}", members.join(", "));
            }
            Report::Impaired(impairment) if joined && impairment.is_of_empty_disk() => {
                tracing::info!(target: LOG, group, "joining: fetching the log from the other members");
            }
            Report::Repaired { last } if joined => {
                tracing::info!(target: LOG, group, %last, "joined: caught up with the group's log");
            }
            Report::Impaired(impairment) => {
                tracing::error!(target: LOG, group, "impaired: {}", self.readable(impairment))
            }
            Report::Repaired { last } => {
                tracing::warn!(target: LOG, group, %last, "recovered from the other members")
            }
            Report::Damaged(damaged) => {
                tracing::error!(target: LOG, group, "damaged: {}", damaged.damage())
            }
            Report::Differs { first, last, wrong } if wrong.is_empty() => {
                tracing::error!(target: LOG, group, %first, %last, "replicas differ, and there is no majority");
            }
            Report::Differs { first, last, wrong } => {
                let wrong: Vec<_> = wrong.iter().map(|id| self.server(Some(*id))).collect();
                let wrong = wrong.join(", ");
                tracing::error!(target: LOG, group, %first, %last, "replicas differ: repairing these messages on {wrong}");
            }
            Report::StoodAside(why) => {
                tracing::error!(target: LOG, group, "halted: {}", self.readable(why))
            }
            Report::SettingDiffers(difference) => {
                let difference = difference.describe(|id| self.server(Some(id)));
                tracing::warn!(target: LOG, group, "settings differ: {}", printable(&difference));
            }
            Report::SettingsAgree => {
                tracing::info!(target: LOG, group, "settings no longer differ between the reachable members");
            }
            Report::HandedOver { to } => {
                tracing::info!(target: LOG, group, to = self.server(Some(*to)), "leadership transferred");
            }
            other => {
                tracing::info!(target: LOG, group, "{}", self.readable(&format_args!("{other:?}")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_peer_ids_in_a_text_become_names() {
        let (streams, groups, joined, servers) = Default::default();
        let mut names = Names { streams, groups, joined, servers };
        names.add_servers(&["n4".into()]);
        let [known, unknown] = ["n4", "n5"].map(PeerId::from_name);
        let text = format!("{known}: ({known}, {unknown}) x{known} ä\x1b{known}");
        assert_eq!(names.readable(&text), format!("n4: (n4, {unknown}) x{known} ä\\x1bn4"));
    }
}
