//! A node among servers of two releases, which differ in what they send and understand.

use std::net::TcpStream;

use async_nats::{Client, HeaderMap};
use futures_util::StreamExt;
use jetwake::event::Request;
use jetwake::wire::{AppendEntry, EntryKind, StreamState};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::adopted::Adopted;
use super::bed::{Bed, HEARTBEAT, META, Plan, Release, name, orders};
use super::lead::publish_to_node;
use super::stage::{Stage, publish_orders};
use crate::support::{PATIENCE, eventually, unhex};

/// The first server has the newest release and the others the older one, so both releases remain
/// when a stage kills a server.
fn both() -> Plan {
    let releases = vec![Release::Newest, Release::Older, Release::Older];
    Plan { releases, ..Plan::of(Release::Newest, 3) }
}

/// Whether a group's leader sends its own term beside that of its records.
async fn sends_leader_term(system: &Client, group: &str) -> bool {
    let mut entries = system.subscribe(format!("$NRG.AE.{group}")).await.expect("a subscription");
    let entry = timeout(PATIENCE, entries.next()).await.expect("a heartbeat").expect("a server");
    AppendEntry::decode(&entry.payload).expect("an append entry").has_leader_term
}

#[tokio::test]
async fn each_release_sends_a_node_the_records_that_the_other_wrote() {
    if !Release::has_newest() {
        return;
    }
    let Some(mut stage) = Stage::new(&both(), &[]).await else { return };
    let (system, older) = (stage.bed.system(0).await, stage.other);
    stage.adopt().await;
    for (first, writer, sender) in [(100, 0, older), (160, older, 0)] {
        stage.bed.elect(&stage.group, writer).await;
        stage.node.kill();
        publish_orders(&stage.client, first..first + 30).await;
        stage.bed.elect(&stage.group, sender).await;
        assert_eq!(sends_leader_term(&system, &stage.group).await, sender == 0);
        stage.node.resume(&stage.bed);
        stage.matches().await;
        publish_orders(&stage.client, first + 30..first + 60).await;
        stage.matches().await;
    }
}

/// Announces a server as release 2.9, which has no capabilities, and waits until so many servers
/// have received that.
async fn announce_old(system: &Client, server: usize, receivers: usize) {
    let name = name(server);
    let status = json!({
        "server": {"name": name, "id": format!("old {name}"), "cluster": "BED", "ver": "2.9.25",
                   "jetstream": true, "seq": 1},
        "statsz": {},
    });
    let mut answers = system.subscribe("old.pong").await.expect("a subscription");
    let subject = format!("$SYS.SERVER.{name}.STATSZ");
    system.publish(subject, status.to_string().into()).await.expect("sent");
    // A server processes the two messages in order.
    let ping = system.publish_with_reply("$SYS.REQ.SERVER.PING.IDZ", "old.pong", "".into());
    ping.await.expect("sent");
    for _ in 0..receivers {
        timeout(PATIENCE, answers.next()).await.expect("an answer");
    }
}

/// Runs an action, and returns whether the next stream snapshot sent to a follower is binary.
async fn sends_binary(system: &Client, action: impl Future<Output = ()>) -> bool {
    let mut sent = system.subscribe("$NRG.CR.>").await.expect("a subscription");
    system.flush().await.expect("the server responds");
    action.await;
    let snapshot = async {
        while let Some(message) = sent.next().await {
            let part = AppendEntry::decode(&message.payload).expect("an append entry");
            let mut entries = part.entries.iter();
            let Some(snapshot) = entries.find(|entry| entry.kind == EntryKind::Snapshot) else {
                continue;
            };
            // Other snapshots belong to the meta group.
            match StreamState::is_encoded(&snapshot.data) {
                false if !snapshot.data.starts_with(b"{") => {}
                binary => return binary,
            }
        }
        panic!("the server is gone");
    };
    timeout(PATIENCE, snapshot).await.expect("a snapshot")
}

#[tokio::test]
async fn a_peer_without_binary_snapshots_is_sent_the_legacy_format() {
    let Some(mut stage) = Stage::new(&both(), &["--may-lead"]).await else { return };
    let (system, older) = (stage.bed.system(0).await, stage.other);
    // The newest release always writes the binary format.
    stage.bed.elect(&stage.group, older).await;
    announce_old(&system, stage.down, 2).await;
    stage.bed.snapshot(older, "ORDERS").await.expect("a snapshot");
    assert!(!sends_binary(&system, async { stage.node.run(&stage.bed) }).await, "from a server");
    stage.matches().await;

    stage.transfer_to_node().await;
    stage.bed.kill(older);
    publish_to_node(&stage.node, 0..20).await;
    announce_old(&system, older, 1).await;
    let legacy = format!("{} supports only the legacy stream snapshot format", name(older));
    eventually(&legacy, async || stage.node.log().contains(&legacy)).await;
    stage.node.request(Request::Snapshot).await.expect("a snapshot");
    assert!(!sends_binary(&system, stage.bed.run(older)).await, "from the node");
    stage.follows(older).await;
}

/// The assignment of a stream in the log of the meta group: its op, and JSON.
async fn assignment(bed: &mut Bed, stream: &str) -> String {
    let log = bed.ask(0, json!({"do": "log", "group": META})).await.expect("a log");
    let records = log["log"].as_array().expect("a list").iter();
    let records = records.map(|it| AppendEntry::decode(&unhex(&it["hex"])).expect("a record"));
    let entries = records.flat_map(|record| record.entries.iter().collect::<Vec<_>>());
    let texts = entries.filter_map(|entry| String::from_utf8(entry.data.to_vec()).ok());
    let name = format!("\"name\":\"{stream}\"");
    let mut found = texts.filter(|text| text.starts_with('\0') && text.contains(&name));
    found.next().unwrap_or_else(|| panic!("{stream} is not assigned: {log}"))
}

#[tokio::test]
async fn a_node_applies_newer_entries_and_refuses_unknown_options() {
    if !Release::has_newest() {
        return;
    }
    let Some(mut bed) = Bed::start(&both()).await else { return };
    let client = bed.client(0).await;
    // An older server drops the options that it does not know.
    bed.elect(META, 0).await;
    let mut config = orders();
    config["allow_atomic"] = true.into();
    let group = bed.create(&client, config).await;
    // An assignment as a future release would write it.
    let tomorrow = assignment(&mut bed, "ORDERS").await;
    let tomorrow = tomorrow.replace("ORDERS", "TOMORROW").replace("orders.", "tomorrow.");
    let tomorrow = tomorrow.replace(&group, "S-R3F-tomorrow");
    let tomorrow = tomorrow.replacen("\"subjects\":", "\"not_known\":true,\"subjects\":", 1);
    // The servers would remove an unsupported stream in its first seconds.
    let created = tomorrow.find("\"created\":\"").expect("when it was created") + 11;
    let tomorrow = [&tomorrow[..created], "2020", &tomorrow[created + 4..]].concat();
    let leader = bed.leader(META).await;
    let proposed = json!({"do": "propose", "group": META, "text": tomorrow});
    bed.ask(leader, proposed).await.expect("the leader proposes");
    bed.settled(META).await;

    bed.elect(&group, 0).await;
    bed.kill(2);
    let reason = "is not supported: unsupported - config error: unknown field \"not_known\"\n";
    assert!(Adopted::new(2, "TOMORROW", &[]).is_refused(&bed, reason).ends_with(reason));
    let mut node = Adopted::new(2, "ORDERS", &[]);
    node.run(&bed);
    node.recover(&mut bed, &group).await;
    bed.elect(&group, 0).await;
    // A new leader may receive only the end of a batch.
    let mut id = 0;
    let ack = eventually("a committed batch", async || {
        id += 1;
        let ack = batch(&client, id).await;
        if ack["count"] != 5 {
            sleep(HEARTBEAT).await;
            return Err(ack);
        }
        Ok(ack)
    });
    assert_eq!(ack.await["seq"], 5);
    // The older server exits at an op that it does not know. The node stores the batch.
    eventually("the server's exit", async || TcpStream::connect(bed.address(1)).is_err()).await;
    eventually("the batch on the node", async || node.messages().await.len() >= 5).await;
}

/// Publishes an atomic batch of five messages, and returns the response to the last.
async fn batch(client: &Client, id: u32) -> Value {
    let mut ack = Value::Null;
    for n in 1..=5 {
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Batch-Id", id.to_string());
        headers.insert("Nats-Batch-Sequence", n.to_string());
        if n == 5 {
            headers.insert("Nats-Batch-Commit", "1");
        }
        let sent = client.request_with_headers("orders.new", headers, format!("part {n}").into());
        // There may be no leader yet.
        let Ok(answer) = sent.await else { return Value::Null };
        ack = serde_json::from_slice(&answer.payload).unwrap_or_default();
    }
    ack
}
