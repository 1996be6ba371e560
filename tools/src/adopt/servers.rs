//! Which servers run, and what they can: asked for, and listened for.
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

/// Every server of the cluster answers here.
const PING: &str = "$SYS.REQ.SERVER.PING";
/// What every server says of itself from time to time, and when it starts.
const STATS: &str = "$SYS.SERVER.*.STATSZ";
/// How long to wait for answers.
const PING_TIMEOUT: Duration = Duration::from_millis(1500);
/// How often to ask who is back.
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// Among what a server can: it reads snapshots of streams in their binary form.
const BINARY_SNAPSHOTS: u64 = 1 << 1;

/// What a server says of itself, as far as it matters here.
#[derive(Deserialize)]
struct ServerStatus {
    server: Server,
}

/// The way to what the leader of the meta group says of its members.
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
    /// All members but the leader, which alone tells them.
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
    /// The names of those that run.
    pub(super) alive: BTreeSet<String>,
    /// The ids and names of all members of the meta group but its leader; none if no leader told.
    pub(super) members: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Server {
    name: String,
    /// What it can, a bit each; servers before 2.10 say nothing of that.
    #[serde(default)]
    flags: u64,
}

fn server_in(message: &Message) -> Option<Server> {
    serde_json::from_slice(&message.payload).ok().map(|status: ServerStatus| status.server)
}

/// Which servers there are, and which of them run.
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

/// Comes true when a server is heard that was dead. Says of each other whether it reads binary snapshots
/// of streams, when that is heard first and when it changes.
///
/// # Errors
/// [`AdoptError::Connection`] if nobody can be heard any more.
pub async fn returned(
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
                tracing::warn!(
                    "{} reads snapshots of streams in their older form only",
                    received.name
                );
            }
            reads_binary(peer, binary);
        }
    }
}
