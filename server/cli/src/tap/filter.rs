//! Resolves the names given to `--group` to Raft groups.
//!
//! jetwake derives a group's name from the name of its stream. nats-server draws it at random, and
//! the group's traffic does not name the stream, so the tap has to ask the servers.

use jetwake::ids::PeerId;
use serde_json::Value;

/// The subject on which every server lists its streams.
pub(super) const LOOKUP_SUBJECT: &str = "$SYS.REQ.SERVER.PING.JSZ";
/// Upstream: `JSzOptions` in `server/monitor.go`.
pub(super) const LOOKUP_REQUEST: &str = r#"{"accounts":true,"streams":true,"raft":true}"#;

/// The groups to show; all if no name is given.
pub(super) struct GroupFilter(Vec<Selection>);

struct Selection {
    name: String,
    /// The groups that the name may stand for. Accounts can have streams of the same name.
    groups: Vec<String>,
}

impl GroupFilter {
    pub(super) fn new(names: Vec<String>) -> Self {
        let select = |name: String| {
            let groups = vec![name.clone(), format!("S-{}", PeerId::from_name(&name))];
            Selection { name, groups }
        };
        Self(names.into_iter().map(select).collect())
    }

    pub(super) fn includes(&self, group: Option<&String>) -> bool {
        let selected = |group| self.0.iter().any(|selection| selection.groups.contains(group));
        self.0.is_empty() || group.is_some_and(selected)
    }

    /// Whether a name does not have the form of a group's name, and so may be a stream's.
    pub(super) fn needs_lookup(&self) -> bool {
        let is_group = |name: &str| match name.split('-').collect::<Vec<_>>()[..] {
            ["S", token] | ["S" | "C", _, token] => token.len() == 8,
            _ => name == "_meta_",
        };
        self.0.iter().any(|selection| !is_group(&selection.name))
    }

    /// Adds the groups from one server's response to the lookup.
    pub(super) fn learn(&mut self, response: &[u8]) {
        let response: Value = serde_json::from_slice(response).unwrap_or_default();
        let accounts = response["data"]["account_details"].as_array().into_iter().flatten();
        for stream in accounts.filter_map(|account| account["stream_detail"].as_array()).flatten() {
            let Some(group) = stream["stream_raft_group"].as_str() else { continue };
            for Selection { name, groups } in &mut self.0 {
                if stream["name"] == *name && !groups.iter().any(|known| known == group) {
                    groups.push(group.to_owned());
                }
            }
        }
    }

    /// The first name for which no group is active.
    pub(super) fn unmatched(&self, is_active: impl Fn(&str) -> bool) -> Option<&str> {
        let silent = |selection: &&Selection| !selection.groups.iter().any(|it| is_active(it));
        self.0.iter().find(silent).map(|selection| &*selection.name)
    }
}
