//! Discovers the running servers and their capabilities, from pings and status messages.
//!
//! Upstream: `$SYS.REQ.SERVER.PING`, `$SYS.SERVER.*.STATSZ` and `ServerCapability` in
//! `server/events.go`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_nats::{Client, Message};
use bytes::Bytes;
use futures_util::StreamExt;
use jetwake::ids::PeerId;
use serde::Deserialize;
use tokio::time::{Instant, timeout_at};

use super::{AdoptError, failed};

/// Every server in the cluster responds on this subject.
const PING: &str = "$SYS.REQ.SERVER.PING";
/// Every server publishes its status here at startup and periodically.
const STATS: &str = "$SYS.SERVER.*.STATSZ";
/// How long to collect responses to a ping.
const PING_TIMEOUT: Duration = Duration::from_millis(1500);
/// The interval between pings while waiting for the dead server to return.
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// The capability flag for reading binary stream snapshots.
const BINARY_SNAPSHOTS: u64 = 1 << 1;

/// The part of a status message that identifies the server.
#[derive(Deserialize)]
struct ServerStatus {
    server: Server,
}

/// The part of the meta leader's status message that lists the members.
#[derive(Deserialize)]
struct LeaderStatus {
    statsz: Stats,
}

#[derive(Deserialize)]
struct Stats {
    jetstream: JetStream,
}

#[derive(Deserialize)]
struct JetStream {
    meta: MetaGroup,
}

#[derive(Deserialize)]
struct MetaGroup {
    /// All members except the leader. Only the leader reports them.
    replicas: Vec<Replica>,
}

#[derive(Deserialize)]
struct Replica {
    peer: String,
    #[serde(default)]
    name: String,
}

/// The servers of a cluster.
#[derive(Debug, Default)]
pub(super) struct Cluster {
    /// The names of the running servers.
    pub(super) alive: BTreeSet<String>,
    /// Peer ids and names of the meta group's followers. Empty if no meta leader responded.
    pub(super) members: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Server {
    name: String,
    /// Capability flags. Servers before 2.10 omit them.
    #[serde(default)]
    flags: u64,
}

fn server_in(message: &Message) -> Option<Server> {
    serde_json::from_slice(&message.payload).ok().map(|status: ServerStatus| status.server)
}

/// Lists the meta group's members and the running servers.
pub(super) async fn cluster(client: &Client) -> Result<Cluster, AdoptError> {
    let inbox = client.new_inbox();
    let mut answers = client.subscribe(inbox.clone()).await.map_err(failed)?;
    client.publish_with_reply(PING, inbox, Bytes::new()).await.map_err(failed)?;
    let mut cluster = Cluster::default();
    let until = Instant::now() + PING_TIMEOUT;
    while let Ok(Some(answer)) = timeout_at(until, answers.next()).await {
        cluster.alive.extend(server_in(&answer).map(|server| server.name));
        if let Ok(LeaderStatus { statsz }) = serde_json::from_slice(&answer.payload) {
            cluster
                .members
                .extend(statsz.jetstream.meta.replicas.into_iter().map(|one| (one.peer, one.name)));
        }
    }
    match cluster.alive.is_empty() {
        true => Err(AdoptError::NoSystemAccount(PING)),
        false => Ok(cluster),
    }
}

/// Completes when the dead `server` is running again. For each other server, calls `reads_binary`
/// with whether it reads binary stream snapshots, on first contact and on every change.
///
/// # Errors
/// [`AdoptError::Connection`] if the connection or a subscription ends.
pub(crate) async fn returned(
    client: &Client,
    server: &str,
    mut reads_binary: impl FnMut(PeerId, bool),
) -> Result<(), AdoptError> {
    let mut known = BTreeMap::new();
    let mut stats = client.subscribe(STATS).await.map_err(failed)?;
    let inbox = client.new_inbox();
    let mut answers = client.subscribe(inbox.clone()).await.map_err(failed)?;
    let mut interval = tokio::time::interval(PING_INTERVAL);
    loop {
        let received = tokio::select! {
            _ = interval.tick() => {
                let sent = client.publish_with_reply(PING, inbox.clone(), Bytes::new());
                sent.await.map_err(failed)?;
                continue;
            }
            received = stats.next() => received,
            received = answers.next() => received,
        };
        let received = received.ok_or_else(|| failed("the subscription ended"))?;
        let Some(received) = server_in(&received) else { continue };
        if received.name == server {
            return Ok(());
        }
        let (peer, binary) =
            (PeerId::from_name(&received.name), received.flags & BINARY_SNAPSHOTS != 0);
        if known.insert(peer, binary) != Some(binary) {
            if !binary {
                tracing::warn!("{} supports only the legacy stream snapshot format", received.name);
            }
            reads_binary(peer, binary);
        }
    }
}
