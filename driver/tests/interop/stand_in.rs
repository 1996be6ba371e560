//! A member takes the place of a server that is down. A real server needs its vote to become
//! leader, and a real leader needs its acknowledgements to commit.

use std::time::Duration;

use async_nats::Client;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::bed::{Bed, META, Plan, Release, api, create, name, orders, publish, store};
use super::member::{Listener, Member, Voice};
use crate::support::{ensure, eventually};

with_both_releases!(a_server_is_elected_by_a_members_vote, a_server_commits_with_a_members_acks);

/// The server that has no groups.
const ROUTER: usize = 3;

/// A stream with three replicas, of which the member replaces one.
struct StandIn {
    bed: Bed,
    client: Client,
    group: String,
    member: Member,
    /// The leader, the other running server, and the one that is down.
    servers: [usize; 3],
    /// The sequence and payload of each acknowledged message.
    acknowledged: Vec<(u64, String)>,
}

impl StandIn {
    async fn start(release: Release) -> Option<Self> {
        let mut bed = Bed::start(&Plan::with_router(release, 3)).await?;
        let client = bed.client(ROUTER).await;
        let group = bed.create(&client, orders()).await;
        create(&client, &json!({"name": "OTHER", "subjects": ["other"], "num_replicas": 1})).await;
        let leader = bed.leader(&group).await;
        let servers = [leader, (leader + 1) % 3, (leader + 2) % 3];
        for group in [&group, META] {
            bed.settled(group).await;
        }
        bed.kill(servers[2]);
        let listener = Listener::new(bed.system(ROUTER).await).await;
        let member = listener.join(&name(servers[2]), &[&group, META], Voice::Speaks);
        let mut this = Self { bed, client, group, member, servers, acknowledged: Vec::new() };
        this.publish("with two servers").await;
        for group in [0, 1] {
            this.member.recovers(group).await;
        }
        this.caught_up().await;
        // On a busy machine, the leader may have changed.
        if this.bed.leader(&this.group).await != leader {
            this.servers.swap(0, 1);
        }
        Some(this)
    }

    async fn publish(&mut self, payload: &str) {
        let sequence = store(&self.client, "orders.new", payload.to_owned()).await;
        self.acknowledged.push((sequence, payload.to_owned()));
    }

    async fn status(&mut self, server: usize) -> Value {
        self.bed.group(server, &self.group).await.expect("the server has the group")
    }

    /// Waits until the member has the servers' whole log.
    async fn caught_up(&mut self) {
        let last = self.bed.settled(&self.group).await["last"].as_u64().expect("an index");
        self.member.until("the whole log", |state| state.status(0).durable.get() >= last).await;
    }

    /// Restarts the servers without the member, and checks that they have every acknowledged message.
    async fn nothing_is_lost(mut self) {
        self.member.state().voice = Voice::Mute;
        for server in self.servers {
            if !self.bed.runs(server) {
                self.bed.run(server).await;
            }
        }
        self.bed.leader(META).await;
        self.publish("with all servers").await;
        self.bed.settled(&self.group).await;
        for (sequence, payload) in &self.acknowledged {
            let found = api(&self.client, "STREAM.MSG.GET.ORDERS", &json!({"seq": sequence})).await;
            let found = found.unwrap_or_else(|error| panic!("message {sequence}: {error}"));
            assert_eq!(found["message"]["data"], BASE64_STANDARD.encode(payload), "{sequence}");
        }
    }
}

async fn a_server_is_elected_by_a_members_vote(release: Release) {
    let Some(mut stage) = StandIn::start(release).await else { return };
    let [first, second, _] = stage.servers;
    let granted = stage.member.state().granted;
    stage.bed.kill(first);
    assert_eq!(stage.bed.leader(&stage.group).await, second);
    assert!(stage.member.state().granted > granted, "a leader without the member's vote");
    // On a busy machine, it may be elected more than once.
    eventually("the member's vote for the leader's term", async || {
        let leader = stage.status(second).await;
        let vote = stage.member.state().log().vote.expect("a vote on disk");
        let for_it = vote.vote.is_some_and(|peer| leader["me"] == peer.to_string());
        ensure(for_it && leader["term"] == vote.term.get(), (vote, leader))
    })
    .await;
    stage.publish("after the election").await;
    stage.caught_up().await;

    // The member acknowledged a message that the first server is missing, so that must not lead.
    let denied = stage.member.state().denied;
    stage.bed.kill(second);
    stage.bed.run(first).await;
    stage.member.until("two denied votes", |state| state.denied >= denied + 2).await;
    assert_ne!(stage.status(first).await["state"], "LEADER");
    stage.bed.run(second).await;
    assert_eq!(stage.bed.leader(&stage.group).await, second);
    stage.nothing_is_lost().await;
}

async fn a_server_commits_with_a_members_acks(release: Release) {
    let Some(mut stage) = StandIn::start(release).await else { return };
    let [leader, second, _] = stage.servers;
    stage.bed.kill(second);
    for n in 0..20 {
        stage.publish(&format!("with one server {n}")).await;
    }
    let before = stage.status(leader).await["commit"].as_u64().expect("an index");
    stage.member.state().voice = Voice::Mute;
    let alone = publish(&stage.client, "orders.new", "without a quorum");
    let stalled = tokio::time::timeout(Duration::from_millis(500), alone).await;
    assert!(!matches!(stalled, Ok(Ok(_))), "only the leader has it: {stalled:?}");
    assert_eq!(stage.status(leader).await["commit"], before, "one of three is no quorum");
    stage.member.state().voice = Voice::Speaks;
    stage.publish("with a quorum again").await;
    assert!(stage.status(leader).await["commit"].as_u64() > Some(before));
    stage.nothing_is_lost().await;
}
