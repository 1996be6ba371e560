//! Compares the servers of the old cluster with those of the new one.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use jetwake::ids::PeerId;
use jetwake::wire::StorageType;
use serde_json::{Value, json};

use crate::client::Client;
use crate::inventory::Catalog;
use crate::plan::Inventories;
use crate::{Result, now, parse_json, to_json};

/// The time for which a complete new cluster waits for further servers of the old one.
const RETIREMENT_WAIT: Duration = Duration::from_secs(15);
/// The time after which the import goes on under a meta leader that does not import.
const STEP_DOWN_WAIT: Duration = Duration::from_secs(15);

/// The first stream or consumer whose state may be only on the `absent` servers.
///
/// Half of a group's servers share one with each of its quorums, so they have all that it has committed.
pub(crate) fn needs(catalog: &Catalog, absent: &BTreeSet<PeerId>) -> Option<String> {
    let lacks =
        |peers: &[PeerId]| peers.iter().filter(|it| absent.contains(it)).count() > peers.len() / 2;
    if lacks(&Vec::from_iter(catalog.peers.iter().copied())) {
        return Some("the meta group".into());
    }
    let mut streams = catalog.streams.iter();
    streams.find_map(|(key, stream)| {
        if stream.definition.config.storage == StorageType::Memory {
            return None;
        } else if lacks(&stream.definition.peers) {
            return Some(format!("stream {key:?}"));
        }
        let mut consumers = stream.consumers.iter();
        let (name, _) = consumers.find(|(_, it)| {
            !it.config.durable_name.is_empty() && !it.config.mem_storage && lacks(&it.peers)
        })?;
        Some(format!("consumer {name:?} of {key:?}"))
    })
}

/// Watches the meta group of the new cluster.
#[derive(Default)]
pub(crate) struct Members {
    complete_since: Option<Instant>,
    stepping_down_since: Option<Instant>,
}

impl Members {
    /// Whether the cluster has run for a while with no more servers than have `responded`. A cluster is
    /// founded only with all servers of its routes, so any other one is retired.
    pub(crate) fn are_complete(&mut self, client: &mut Client, responded: usize) -> Result<bool> {
        let is_complete = meta_group(client)?.is_some_and(|(_, size)| size <= responded as u64);
        self.complete_since = is_complete.then(|| self.complete_since.unwrap_or_else(now));
        Ok(self.complete_since.is_some_and(|since| since.elapsed() >= RETIREMENT_WAIT))
    }

    /// Whether one of the importing servers leads. If not, this asks for it: any other server would judge
    /// the streams as new ones.
    pub(crate) fn is_led_by(&mut self, client: &mut Client, all: &Inventories<'_>) -> Result<bool> {
        let Some((leader, _)) = meta_group(client)? else { return Ok(false) };
        if all.contains_key(&*leader)
            || self.stepping_down_since.get_or_insert_with(now).elapsed() >= STEP_DOWN_WAIT
        {
            return Ok(true);
        }
        let request = json!({ "placement": { "preferred": all.keys().next() } });
        client.send("$JS.API.META.LEADER.STEPDOWN", &to_json(&request));
        client.response(Duration::from_secs(1))?;
        Ok(false)
    }
}

/// The meta group's leader and its number of members, if a server knows a leader.
fn meta_group(client: &mut Client) -> Result<Option<(String, u64)>> {
    client.send("$SYS.REQ.SERVER.PING.JSZ", b"");
    while let Some(response) = client.response(Duration::from_millis(500))? {
        let response: Value = parse_json(&response).unwrap_or_default();
        let meta = &response["data"]["meta_cluster"];
        let leader = meta["leader"].as_str().filter(|name| !name.is_empty());
        if let Some((leader, size)) = leader.zip(meta["cluster_size"].as_u64()) {
            return Ok(Some((leader.into(), size)));
        }
    }
    Ok(None)
}
