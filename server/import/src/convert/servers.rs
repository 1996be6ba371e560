//! How the servers of a conversion learn each other's replicas and outcomes.
//!
//! Each request and each response carries its sender's status. A server stays until every other one has
//! all outcomes, because a restore needs a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jetwake::ids::PeerId;
use jetwake_disk::internals::check::ReplicaState;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::ConvertedStream;
use super::choice::Replicas;
use crate::client::Client;
use crate::exchange::SUBJECT;
use crate::run::Pace;
use crate::{LOG, Result, parse_json, to_json};

/// The time for which a request collects responses.
const ROUND: Duration = Duration::from_millis(250);

#[derive(Serialize, Deserialize)]
struct Status {
    server: String,
    /// The old replicas and the outcomes, by their groups.
    replicas: BTreeMap<String, ReplicaState>,
    outcomes: BTreeMap<String, ConvertedStream>,
    /// Whether the server has all outcomes.
    is_finished: bool,
}

struct Known {
    own: Status,
    others: BTreeMap<String, Status>,
    /// The servers that are finished, and have been told that this one is.
    released: BTreeSet<String>,
}

impl Known {
    fn all(&self) -> impl Iterator<Item = &Status> {
        self.others.values().chain([&self.own])
    }

    /// Notes the status in a request or response. Returns `None` for that of a server which converts nothing.
    fn learn(&mut self, json: &[u8]) -> Option<()> {
        let status: Status = parse_json(json).ok()?;
        if status.server != self.own.server {
            if status.is_finished && self.own.is_finished {
                self.released.insert(status.server.clone());
            }
            self.others.insert(status.server.clone(), status);
        }
        Some(())
    }

    fn groups(&self) -> BTreeMap<String, Replicas> {
        let mut groups = BTreeMap::<_, Replicas>::new();
        for Status { server, replicas, .. } in self.all() {
            for (group, state) in replicas {
                groups.entry(group.clone()).or_default().insert(server.clone(), state.clone());
            }
        }
        groups
    }
}

/// What this server knows of all, shared with the thread that answers the others.
#[derive(Clone)]
pub(super) struct Servers(Arc<Mutex<Known>>);

impl Servers {
    pub(super) fn new(server: &str, replicas: BTreeMap<String, ReplicaState>) -> Self {
        let own = Status {
            server: server.into(),
            replicas,
            outcomes: BTreeMap::new(),
            is_finished: false,
        };
        let known = Known { own, others: BTreeMap::new(), released: BTreeSet::new() };
        Self(Arc::new(Mutex::new(known)))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn own_name(&self) -> String {
        self.known().own.server.clone()
    }

    pub(super) fn own_outcomes(&self) -> Vec<ConvertedStream> {
        let mut outcomes = Vec::from_iter(self.known().own.outcomes.values().cloned());
        outcomes.sort_by(|one, other| one.name.cmp(&other.name));
        outcomes
    }

    pub(super) fn post(&self, group: &str, outcome: ConvertedStream) {
        self.known().own.outcomes.insert(group.into(), outcome);
    }

    /// The outcome that any server has for a group. A success comes first.
    pub(super) fn outcome(&self, group: &str) -> Option<ConvertedStream> {
        let known = self.known();
        let outcomes = known.all().filter_map(|status| status.outcomes.get(group));
        outcomes.max_by_key(|outcome| outcome.messages.is_ok()).cloned()
    }

    pub(super) fn answer(&self, request: &[u8]) -> Option<Vec<u8>> {
        let mut known = self.known();
        known.learn(request).map(|()| to_json(&known.own))
    }

    fn exchange(&self, client: &mut Client) -> Result<()> {
        let request = to_json(&self.known().own);
        client.send(SUBJECT, &request);
        while let Some(response) = client.response(ROUND)? {
            self.known().learn(&response);
        }
        Ok(())
    }

    /// Exchanges statuses until `attempt` succeeds. Its error names what it waits for.
    pub(super) fn wait<T>(
        &self,
        client: &mut Client,
        mut attempt: impl FnMut(&mut Client) -> Result<T, String>,
    ) -> Result<T> {
        let mut pace = Pace::new();
        loop {
            self.exchange(client)?;
            match attempt(client) {
                Ok(value) => return Ok(value),
                Err(awaited) if pace.is_due() => {
                    tracing::info!(target: LOG, "waiting for {awaited}")
                }
                Err(_) => {}
            }
        }
    }

    /// Waits for all members of the meta group and of the old streams. Returns the replicas by their groups.
    pub(super) fn gather(
        &self,
        client: &mut Client,
        is_clustered: bool,
    ) -> Result<BTreeMap<String, Replicas>> {
        let mut size = (!is_clustered).then_some(1);
        self.wait(client, |client| {
            size = size.or_else(|| meta_size(client));
            let known = self.known();
            let names = Vec::from_iter(known.all().map(|status| status.server.as_str()));
            let ids = BTreeSet::from_iter(names.iter().map(|name| PeerId::from_name(name)));
            let are_members_present = |replicas: &Replicas| {
                let latest = replicas.values().max_by_key(|state| state.position);
                latest.is_none_or(|state| {
                    state.size <= ids.len() && state.members.iter().all(|id| ids.contains(id))
                })
            };
            let groups = known.groups();
            if size.is_some_and(|size| size <= ids.len())
                && groups.values().all(are_members_present)
            {
                return Ok(groups);
            }
            Err(format!("all servers to run `jetwake convert`; so far: {}", names.join(", ")))
        })
    }

    /// Waits until no other server needs this one.
    pub(super) fn leave(&self, client: &mut Client) -> Result<()> {
        self.known().own.is_finished = true;
        self.wait(client, |_| {
            let known = self.known();
            let busy = known.others.keys().find(|server| !known.released.contains(*server));
            busy.map_or(Ok(()), |server| Err(format!("server {server:?} to finish")))
        })?;
        // A distant server may have dropped the last response as too late.
        self.exchange(client)
    }
}

/// The number of members of the meta group, once it has a leader.
fn meta_size(client: &mut Client) -> Option<usize> {
    client.send("$SYS.REQ.SERVER.PING.JSZ", b"{}");
    std::iter::from_fn(|| client.response(ROUND).ok()?).find_map(|response| {
        let meta = &parse_json::<Value>(&response).ok()?["data"]["meta_cluster"];
        meta["leader"].as_str().filter(|leader| !leader.is_empty())?;
        meta["cluster_size"].as_u64()?.try_into().ok()
    })
}
