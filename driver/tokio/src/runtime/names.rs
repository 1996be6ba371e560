//! Names of groups and servers, and the log lines for the node's reports.

use std::collections::BTreeMap;
use std::fmt::Display;

use jetwake::cluster::assignments::StreamKey;
use jetwake::command::{Report, Role};
use jetwake::config::GroupKind;
use jetwake::event::Request;
use jetwake::ids::{GroupId, GroupName, PeerId, Sequence, Term};
use jetwake::machine::ACCOUNT;
use jetwake::node::Node;
use jetwake::status::Unfit;
use jetwake::wire::ClientInfo;

use crate::LOG;
use crate::client::META_GROUP;
use crate::monitor::Kind;
use crate::text::printable;

/// Maps group and peer IDs to their names.
#[derive(Default)]
pub(super) struct Names {
    /// The groups that clients can address. A stream's name has no dot, so names cannot collide.
    by_name: BTreeMap<String, GroupId>,
    groups: BTreeMap<GroupId, Named>,
    servers: BTreeMap<PeerId, String>,
}

/// An open group.
pub(super) struct Named {
    /// `STREAM`, `STREAM.CONSUMER` or [`META_GROUP`]; the group's own name for any other.
    pub(super) name: String,
    pub(super) kind: Kind,
    /// Whether the meta group assigned the group to this server.
    pub(super) assigned: bool,
    /// Whether an empty disk is expected although the group has data: this server is not an initial
    /// member, or the meta group may have assigned it later.
    joins: bool,
}

/// A stream's name in requests, logs and metrics: `ACCOUNT/STREAM` outside the global account.
pub(super) fn stream_name(StreamKey { account, name }: &StreamKey) -> String {
    if account == ClientInfo::GLOBAL_ACCOUNT { name.clone() } else { format!("{account}/{name}") }
}

impl Names {
    pub(super) fn new(node: &Node) -> Self {
        let own = &node.config().name;
        let mut names = Self::default();
        // A joining server is not among its group's configured members.
        names.add_servers(std::slice::from_ref(own));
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
    pub(super) fn opened(&mut self, node: &Node, id: GroupId, group: &GroupName) {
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
    pub(super) fn closed(&mut self, id: GroupId) -> Option<Named> {
        let named = self.groups.remove(&id)?;
        if self.by_name.get(&named.name) == Some(&id) {
            self.by_name.remove(&named.name);
        }
        Some(named)
    }

    pub(super) fn group(&self, name: &[u8]) -> Option<GroupId> {
        self.by_name.get(std::str::from_utf8(name).ok()?).copied()
    }

    pub(super) fn stream(&self, group: GroupId) -> Option<&str> {
        self.groups.get(&group).filter(|named| named.kind == Kind::Stream).map(|named| &*named.name)
    }

    /// The open groups, in the order in which they were opened.
    pub(super) fn groups(&self) -> impl Iterator<Item = (GroupId, &Named)> {
        self.groups.iter().map(|(id, named)| (*id, named))
    }

    /// The reason why a client may not make this request, which would interfere with the meta group
    /// or with a consumer's delivery.
    pub(super) fn refusal(&self, group: GroupId, request: &Request) -> Option<&'static str> {
        match request {
            Request::AddPeer { .. } | Request::RemovePeer { .. } => {
                self.groups.get(&group)?.assigned.then_some(
                    "the meta group assigns its servers: change the replicas or the placement, or \
                     remove the peer, through the JetStream API",
                )
            }
            Request::Consumer(_) | Request::Forward { .. } => {
                let is_internal = self.groups.get(&group)?.kind != Kind::Stream;
                is_internal.then_some("only the servers make this request")
            }
            _ => None,
        }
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

    pub(super) fn server(&self, id: Option<PeerId>) -> String {
        id.map_or_else(
            || "none".into(),
            |id| self.servers.get(&id).cloned().unwrap_or_else(|| id.to_string()),
        )
    }

    /// Logs a report from the node.
    pub(super) fn log_report(&self, group: Option<GroupId>, report: &Report) {
        let named = group.and_then(|group| self.groups.get(&group));
        let joined = named.is_some_and(|named| named.joins);
        let group = printable(named.map_or("", |named| &named.name));
        let group = &*group;
        match report {
            Report::Role { role, term, leader }
                if named.is_some_and(|it| it.is_routine(*role, *term)) =>
            {
                tracing::debug!(target: LOG, group, ?role, %term, leader = self.server(*leader), "role");
            }
            Report::Opened { covered, last } if named.is_some_and(|named| named.assigned) => {
                tracing::debug!(target: LOG, group, snapshot = %covered, %last, "log opened");
            }
            Report::Opened { covered, last } => {
                tracing::info!(target: LOG, group, snapshot = %covered, %last, "log opened");
            }
            Report::Compacted { through, freed } => {
                let (records, bytes) = (freed.records, freed.bytes);
                tracing::info!(target: LOG, group, %through, records, bytes, "log compacted");
            }
            Report::CheckpointBegun { index } => {
                tracing::info!(target: LOG, group, %index, "snapshot started");
            }
            Report::SnapshotRefused(why) => {
                tracing::info!(target: LOG, group, "no snapshot taken: {}", self.readable(why));
            }
            Report::Paused => tracing::info!(target: LOG, group, "applying paused"),
            Report::Resumed { waiting } => {
                tracing::info!(target: LOG, group, waiting, "applying resumed");
            }
            Report::Traced { sequence, .. } => {
                let sequence = sequence.map(Sequence::get);
                tracing::info!(target: LOG, group, sequence, "message traced");
            }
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
            Report::Stuck(why) | Report::SetAside(why) => {
                tracing::error!(target: LOG, group, "{}", self.readable(why))
            }
            Report::Rescued { last, .. } => {
                tracing::warn!(target: LOG, group, %last, "rescued: the group continues from this replica")
            }
            Report::StoodAside(why) => {
                tracing::error!(target: LOG, group, "halted: {}", self.readable(why))
            }
            Report::SettingDiffers(difference) => {
                let difference = difference.describe(|id| self.server(Some(id)));
                tracing::warn!(target: LOG, group, "settings differ: {}", printable(&difference));
            }
            Report::Misuse(misuse) => {
                tracing::error!(target: LOG, group, "the driver broke its contract: {}", self.readable(misuse));
            }
            Report::ClientsUnreachable { to } => {
                let to = self.server(Some(*to));
                tracing::warn!(target: LOG, group, to, "no connection to the NATS server: leadership transferred");
            }
            Report::Behind(true) => {
                tracing::warn!(target: LOG, group, "the state machine is behind: replicas that keep up take the leadership");
            }
            Report::Behind(false) => {
                tracing::info!(target: LOG, group, "the state machine keeps up again")
            }
            Report::Fitness(Some(Unfit::Stopped)) => {}
            Report::Fitness(Some(why)) => {
                tracing::warn!(target: LOG, "unfit: {why}; fitter servers take over its groups");
            }
            Report::Fitness(None) => tracing::info!(target: LOG, "the server is fit again"),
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

impl Named {
    /// Whether a role is too common for the log of a node with thousands of assigned groups. Of
    /// their elections, the log shows only those that a stream's replica on this node wins.
    fn is_routine(&self, role: Role, term: Term) -> bool {
        self.assigned && (role != Role::Leader || term.get() == 1 || self.kind != Kind::Stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_peer_ids_in_a_text_become_names() {
        let mut names = Names::default();
        names.add_servers(&["n4".into()]);
        let [known, unknown] = ["n4", "n5"].map(PeerId::from_name);
        let text = format!("{known}: ({known}, {unknown}) x{known} ä\x1b{known}");
        assert_eq!(names.readable(&text), format!("n4: (n4, {unknown}) x{known} ä\\x1bn4"));
    }
}
