//! An observer of a live group agrees after each step on leader, term, commit, members and log.

use bytes::Bytes;
use jetwake::ids::Index;
use jetwake::wire::AppendEntry;
use serde_json::{Value, json};

use super::bed::{Bed, Plan, Release, api, connect, orders, publish, store};
use super::member::{Listener, Member, Voice};
use crate::support::{ensure, eventually, unhex};

with_both_releases!(an_observer_agrees_with_the_servers);

struct Observed {
    bed: Bed,
    group: String,
    observer: Member,
    /// The fields of the group's status that are compared.
    keys: &'static [&'static str],
}

async fn an_observer_agrees_with_the_servers(release: Release) {
    let Some(mut bed) = Bed::start(&Plan::of(release, 3)).await else { return };
    let client = bed.client_of_all().await;
    let listener = Listener::new(connect(&bed.urls(), "sys").await).await;
    let group = bed.create(&client, orders()).await;
    let observer = listener.join("watcher", &[&group], Voice::Mute);
    let keys = &["peers", "term", "leader", "last", "commit"];
    let mut stage = Observed { bed, group: group.clone(), observer, keys };
    stage.agrees("a new group").await;

    for n in 0..20 {
        publish(&client, "orders.new", format!("order {n}")).await.expect("an ack");
    }
    let compared = stage.agrees("messages").await;
    assert!(compared >= 20, "{compared} records");

    api(&client, "STREAM.MSG.DELETE.ORDERS", &json!({"seq": 3})).await.expect("a deletion");
    api(&client, "STREAM.PURGE.ORDERS", &json!({"keep": 10})).await.expect("a purge");
    stage.agrees("a deletion and a purge").await;

    for _ in 0..3 {
        let (leader, term) = stage.leader_and_term().await;
        stage.bed.step_down(leader, &group, Some((leader + 1) % 3)).await.expect("a transfer");
        stage.agrees_after_term(term, "a transfer").await;
        store(&client, "orders.new", "next").await;
    }

    let (killed, term) = stage.leader_and_term().await;
    stage.bed.kill(killed);
    stage.agrees_after_term(term, "a kill of the leader").await;
    store(&client, "orders.new", "next").await;
    let leader = stage.bed.leader(&group).await;
    stage.bed.snapshot(leader, "ORDERS").await.expect("a snapshot");
    stage.bed.run(killed).await;
    store(&client, "orders.new", "next").await;
    stage.agrees("a snapshot and a catchup").await;

    // In 2.10 the members of a stream change by its assignment, not by an entry of its own group.
    if release.effective() == Release::Older {
        stage.keys = &keys[1..];
    }
    // The killed server may have led the meta group too, and an election drops updates.
    stage.bed.leader(crate::bed::META).await;
    for replicas in [2, 3] {
        let mut config = orders();
        config["num_replicas"] = json!(replicas);
        api(&client, "STREAM.UPDATE.ORDERS", &config).await.expect("an update");
        let members = |status: Value| status["peers"].as_array().map(Vec::len);
        let resized = async || members(stage.bed.settled(&group).await) == Some(replicas);
        eventually("the new members", resized).await;
        store(&client, "orders.new", "next").await;
        stage.agrees("a membership change").await;
    }
    assert_eq!(stage.observer.state().refusals, [""; 0]);
}

impl Observed {
    async fn leader_and_term(&mut self) -> (usize, Option<u64>) {
        let leader = self.bed.leader(&self.group).await;
        (leader, self.bed.group(leader, &self.group).await.expect("a status")["term"].as_u64())
    }

    async fn agrees_after_term(&mut self, term: Option<u64>, step: &str) {
        let is_newer = async || self.bed.settled(&self.group).await["term"].as_u64() > term;
        eventually(&format!("a new term after {step}"), is_newer).await;
        self.agrees(step).await;
    }

    /// Waits until the observer has the servers' status, and compares the logs. Returns the number
    /// of records, which depends on when the leader compacts its log.
    async fn agrees(&mut self, step: &str) -> usize {
        eventually(&format!("the same status after {step}"), async || {
            let (expected, found) = (self.bed.settled(&self.group).await, self.status());
            let same = self.keys.iter().all(|key| found[key] == expected[key]);
            ensure(same, (expected, found, self.observer.state().refusals.clone()))
        })
        .await;
        let leader = self.bed.leader(&self.group).await;
        let log = self.bed.ask(leader, json!({"do": "log", "group": self.group})).await;
        let log = log.expect("the log")["log"].take();
        let records = log.as_array().expect("a list");
        for record in records {
            let index = Index::new(record["index"].as_u64().expect("an index"));
            let found = self.observer.state().log().record(index).map(decode);
            assert_eq!(found, Some(decode(&unhex(&record["hex"]))), "after {step}: record {index}");
        }
        records.len()
    }

    /// The observer's status, in the servers' form.
    fn status(&self) -> Value {
        let status = self.observer.state().status(0);
        let mut peers: Vec<_> = status.members.iter().map(ToString::to_string).collect();
        peers.sort_unstable();
        json!({
            "term": status.term.get(),
            "leader": status.leader.map_or_else(String::new, |leader| leader.to_string()),
            "last": status.last.index.get(),
            "commit": status.commit.get(),
            "peers": peers,
        })
    }
}

/// A record without the leader's term, which differs between replicas.
fn decode(record: &Bytes) -> AppendEntry {
    let mut entry = AppendEntry::decode(record).expect("a record");
    entry.has_leader_term = false;
    entry.leader_term = Default::default();
    entry
}
