//! Publishes the advisories about servers: the meta leader's election, a removal, and a full disk.
//!
//! Upstream: `server/jetstream_events.go`.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};

use serde_json::{Value, json};

use crate::exchange::ToShard;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::meta_host::MetaHost;
use crate::ids::{PeerId, Term};

/// The state of the servers at the last review.
#[derive(Debug, Default)]
pub(super) struct Servers {
    /// The members of the meta group, with their names.
    members: BTreeMap<PeerId, String>,
    leading: Option<Term>,
    disk_full: bool,
}

fn describe(groups: &Groups, id: PeerId, name: &str) -> Value {
    json!({ "server": name, "server_id": id.to_string(), "cluster": groups.cluster })
}

impl Servers {
    pub(super) fn review(&mut self, MetaHost { groups, mail, .. }: &mut MetaHost) {
        let mut advise =
            |subject, kind, fields| mail.push_back(ToShard::Advisory { subject, kind, fields });
        let was_full = core::mem::replace(&mut self.disk_full, groups.common.occupancy.disk_full);
        if self.disk_full && !was_full {
            let fields = describe(groups, groups.me, &groups.config.name);
            advise("SERVER.OUT_OF_STORAGE", "server_out_of_space", fields);
        }
        let Some(meta) = groups.meta.and_then(|id| groups.group_at(id)) else { return };
        for (peer, name) in groups.peers.iter().filter(|(peer, _)| meta.has(**peer)) {
            self.members.entry(*peer).or_insert_with(|| name.clone());
        }
        let gone = self.members.keys().copied().find(|peer| !meta.has(*peer));
        // A leader that has removed itself has stepped down by the time that this is committed.
        if let Some(peer) = gone.filter(|_| meta.member.raft.status().change.is_none())
            && let Some(name) = self.members.remove(&peer)
            && (meta.leading.is_some() || meta.member.raft.leader().is_none() && peer == groups.me)
        {
            advise("SERVER.REMOVED", "server_removed", describe(groups, peer, &name));
        }
        if core::mem::replace(&mut self.leading, meta.leading) < meta.leading {
            let cluster = groups.inspect(meta.id, Group::cluster_info);
            let replicas = cluster.map(|cluster| cluster.replicas).unwrap_or_default();
            let fields = json!({ "leader": groups.config.name, "replicas": replicas, "cluster": groups.cluster });
            advise("DOMAIN.LEADER_ELECTED", "domain_leader_elected", fields);
        }
    }
}
