//! The stream ORDERS on three servers, one of which is down and replaced by an [`Adopted`] node.

use std::collections::BTreeMap;

use async_nats::Client;
use bytes::Bytes;
use serde_json::json;
use tokio::time::sleep;

use super::adopted::Adopted;
use super::bed::{Bed, ELECTION_MAX, HEARTBEAT, META, Plan, api, orders, publish};
use crate::support::{ensure, eventually};

pub(crate) struct Stage {
    pub(crate) node: Adopted,
    pub(crate) bed: Bed,
    /// A client at the router if there is one, or else at the first server.
    pub(crate) client: Client,
    pub(crate) group: String,
    /// The server that the node replaces.
    pub(crate) down: usize,
    /// The server that runs beside the first one.
    pub(crate) other: usize,
}

impl Stage {
    /// Publishes 100 messages and kills a follower. The node does not run yet.
    pub(crate) async fn new(plan: &Plan, flags: &'static [&str]) -> Option<Self> {
        let mut bed = Bed::start(plan).await?;
        let client = bed.client(if plan.router { 3 } else { 0 }).await;
        let mut config = orders();
        config["allow_direct"] = true.into();
        let group = bed.create(&client, config).await;
        publish_orders(&client, 0..100).await;
        let (down, other) = if bed.leader(&group).await == 2 { (1, 2) } else { (2, 1) };
        bed.kill(down);
        let mut node = Adopted::new(down, "ORDERS", flags);
        node.via = plan.router.then(|| bed.url(3));
        Some(Self { node, bed, client, group, down, other })
    }

    /// Like [`new`](Self::new), but the node has caught up, votes and acknowledges.
    pub(crate) async fn recovered(plan: &Plan, flags: &'static [&str]) -> Option<Self> {
        let mut stage = Self::new(plan, flags).await?;
        stage.adopt().await;
        stage.node.recover(&mut stage.bed, &stage.group).await;
        Some(stage)
    }

    /// Starts the node, and waits until it has caught up.
    pub(crate) async fn adopt(&mut self) {
        self.node.run(&self.bed);
        self.matches().await;
    }

    /// Waits until the node has the servers' state, and compares every message.
    pub(crate) async fn matches(&self) {
        self.node.matches(&self.client).await;
    }

    /// Like [`matches`](Self::matches), and checks these acknowledged messages. Returns the payload
    /// of every stored sequence.
    pub(crate) async fn assert_stored(
        &self,
        acked: &BTreeMap<u64, impl AsRef<[u8]>>,
    ) -> BTreeMap<u64, Bytes> {
        self.matches().await;
        let messages = self.node.messages().await.into_iter();
        let stored: BTreeMap<_, _> = messages.map(|it| (it.sequence.get(), it.payload)).collect();
        for (sequence, payload) in acked {
            assert!(stored.get(sequence).is_some_and(|it| it == payload.as_ref()), "{sequence}");
        }
        stored
    }

    /// Waits until a server's replica has the node's state.
    pub(crate) async fn follows(&mut self, server: usize) {
        let keys = ["messages", "bytes", "first_seq", "last_seq", "num_deleted", "last_ts"];
        eventually("the node's state on a server", async || {
            let list = self.bed.ask(server, json!({"do": "streams"})).await.expect("the streams");
            let (found, info) = (&list["streams"][0]["state"], self.node.info().await);
            ensure(keys.iter().all(|key| found[key] == info["state"][key]), json!([found, info]))
        })
        .await;
    }

    /// Waits until the servers agree on one of them as the leader.
    pub(crate) async fn leader(&mut self) -> usize {
        self.bed.leader(&self.group).await
    }

    /// Kills the node or a server.
    pub(crate) fn kill(&mut self, member: usize) {
        if member == self.down { self.node.kill() } else { self.bed.kill(member) }
    }

    /// Restarts the node or a server.
    pub(crate) async fn restart(&mut self, member: usize) {
        if member == self.down {
            // It reads its role from the meta group.
            self.bed.leader(META).await;
            self.node.resume(&self.bed);
        } else {
            self.bed.run(member).await;
        }
    }

    /// Makes the node the leader by a leadership transfer.
    pub(crate) async fn transfer_to_node(&mut self) {
        eventually("a transfer to the node", async || {
            let leads = self.node.leads().await;
            if !leads {
                self.bed.transfer(&self.group, self.down).await;
            }
            leads
        })
        .await;
    }

    /// The server that considers itself the leader.
    async fn leading_server(&mut self) -> Option<usize> {
        let statuses = self.bed.statuses(&self.group).await;
        statuses.iter().find(|(_, status)| status["state"] == "LEADER").map(|(server, _)| *server)
    }

    /// Makes any server the leader, and returns it.
    pub(crate) async fn elect_a_server(&mut self) -> usize {
        eventually("a server that leads", async || {
            let leader = self.leading_server().await;
            if leader.is_none() {
                let _ = self.node.step_down().await;
                sleep(HEARTBEAT).await;
            }
            leader
        })
        .await
    }

    /// Makes the node the leader. The servers do not transfer leadership in the name of a server
    /// that has long been down, so this also kills leaders.
    pub(crate) async fn elect_node(&mut self) {
        // A node that is behind cannot lead, and cannot catch up while the leaders keep changing.
        self.node.until("a current replica", |info| info["jetwake"]["current"] == true).await;
        eventually("the node to lead", async || {
            let Some(leader) = self.leading_server().await else { return self.node.leads().await };
            let _ = self.bed.step_down(leader, &self.group, Some(self.down)).await;
            sleep(HEARTBEAT * 2).await;
            if let Some(leader) = self.leading_server().await {
                self.bed.kill(leader);
                sleep(ELECTION_MAX).await;
                self.bed.run(leader).await;
            }
            false
        })
        .await;
    }
}

/// Publishes numbered messages. A server compresses some of them in its log.
pub(crate) async fn publish_orders(client: &Client, numbers: std::ops::Range<usize>) {
    for n in numbers {
        let payload = if n % 50 == 0 { "long ".repeat(4000) } else { format!("order {n}") };
        publish(client, &format!("orders.{}", n % 7), payload).await.expect("an ack");
    }
}

/// Deletes these messages, and purges most of one subject.
pub(crate) async fn remove_orders(client: &Client, sequences: [u64; 5]) {
    for sequence in sequences {
        let request = json!({"seq": sequence});
        api(client, "STREAM.MSG.DELETE.ORDERS", &request).await.expect("a message to delete");
    }
    let request = json!({"filter": "orders.3", "keep": 2});
    api(client, "STREAM.PURGE.ORDERS", &request).await.expect("messages to purge");
}
