//! Servers of two releases in one cluster, ours among them: what one of them says that the other never knew,
//! or no longer says.

use std::net::TcpStream;

use async_nats::{Client, HeaderMap};
use bytes::Bytes;
use futures_util::StreamExt;
use jetwake::event::Request;
use jetwake::wire::{AppendEntry, EntryKind, StreamState};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::bed::{Bed, HEARTBEAT, META, PATIENCE, Plan, Release, name};
use super::follow::{publish_some, two_of_three};
use super::lead::{follows, lead};
use super::leaders::led_by;
use super::observe::unhex;
use super::ours::{Ours, refused};

/// The newest release at the client's server, the older one at both others: with one of those down both
/// releases are left.
fn both() -> Plan {
    let releases = vec![Release::Newest, Release::Older, Release::Older];
    Plan { releases, ..Plan::of(Release::Newest, 3) }
}

/// Whether the leader of a group tells its term apart from that of its records.
async fn tells_its_term(system: &Client, group: &str) -> bool {
    let subject = format!("$NRG.AE.{group}");
    let mut heard = system.subscribe(subject).await.expect("a subscription");
    let heard = timeout(PATIENCE, heard.next()).await.expect("a heartbeat").expect("a server");
    AppendEntry::decode(&heard.payload).expect("an append entry").has_leader_term
}

#[tokio::test]
async fn each_release_feeds_ours_with_what_the_other_wrote() {
    if !Release::newest_plays() {
        return;
    }
    let Some(mut bed) = Bed::start(&both()).await else { return };
    let (client, system) = (bed.client(0).await, bed.system(0).await);
    let (group, down) = two_of_three(&mut bed, &client).await;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut ours = Ours::adopt(&bed, down, "ORDERS", folder.path().join("ours"));
    ours.same_as(&client).await;
    let older = 3 - down;
    for (round, [writes, feeds]) in [[0, older], [older, 0]].into_iter().enumerate() {
        led_by(&mut bed, &group, writes).await;
        ours.kill();
        publish_some(&client, 100 + 60 * round, 130 + 60 * round).await;
        led_by(&mut bed, &group, feeds).await;
        assert_eq!(tells_its_term(&system, &group).await, feeds == 0);
        ours.resume(&bed, &[]);
        ours.same_as(&client).await;
        publish_some(&client, 130 + 60 * round, 160 + 60 * round).await;
        ours.same_as(&client).await;
    }
}

/// Says in a server's name that it is of a release before 2.10, which tells of nothing that it can, and waits
/// until so many servers have heard that.
async fn announce_old(system: &Client, server: usize, hear: usize) {
    let name = name(server);
    let told = json!({
        "server": {"name": name, "id": format!("old {name}"), "cluster": "BED", "ver": "2.9.25",
                   "jetstream": true, "seq": 1},
        "statsz": {},
    });
    let told = serde_json::to_vec(&told).expect("JSON of our own");
    let mut answers = system.subscribe("old.heard").await.expect("a subscription");
    system.publish(format!("$SYS.SERVER.{name}.STATSZ"), told.into()).await.expect("sent");
    // Answered in the same order.
    let ping = system.publish_with_reply("$SYS.REQ.SERVER.PING.IDZ", "old.heard", "".into());
    ping.await.expect("sent");
    for _ in 0..hear {
        timeout(PATIENCE, answers.next()).await.expect("an answer");
    }
}

/// Whether the next snapshot that a follower is sent while something is done is in the binary form.
async fn sends_binary<T>(system: &Client, during: impl Future<Output = T>) -> (bool, T) {
    let mut sent = system.subscribe("$NRG.CR.>").await.expect("a subscription");
    system.flush().await.expect("a server that answers");
    let done = during.await;
    let snapshot = async {
        while let Some(message) = sent.next().await {
            let part = AppendEntry::decode(&message.payload).expect("an append entry");
            let mut entries = part.entries.iter();
            let Some(snapshot) = entries.find(|entry| entry.kind == EntryKind::Snapshot) else {
                continue;
            };
            // Others are of the meta group.
            match StreamState::is_encoded(&snapshot.data) {
                false if !snapshot.data.starts_with(b"{") => {}
                binary => return binary,
            }
        }
        panic!("the server is gone");
    };
    (timeout(PATIENCE, snapshot).await.expect("a snapshot"), done)
}

#[tokio::test]
async fn who_reads_no_binary_snapshots_is_sent_the_older_form() {
    let Some(mut bed) = Bed::start(&both()).await else { return };
    let (client, system) = (bed.client(0).await, bed.system(0).await);
    let (group, down) = two_of_three(&mut bed, &client).await;
    let older = 3 - down;
    // The newest release writes the binary form, whoever reads it.
    led_by(&mut bed, &group, older).await;
    announce_old(&system, down, 2).await;
    let asked = json!({"do": "snapshot", "account": "APP", "stream": "ORDERS"});
    bed.ask(older, asked).await.expect("a snapshot");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let dir = folder.path().join("ours");
    let adopted = async { Ours::with(&bed, down, "ORDERS", dir, &["--may-lead"]) };
    let (binary, ours) = sends_binary(&system, adopted).await;
    assert!(!binary, "a real leader minds who cannot read it");
    ours.same_as(&client).await;

    lead(&mut bed, &group, &ours, down).await;
    bed.kill(older);
    for n in 0..20 {
        let (subject, payload) =
            (Bytes::from_static(b"orders.0"), Bytes::from(format!("ours {n}")));
        let publish = Request::Publish { subject, header: Bytes::new(), payload };
        ours.ask(&publish).await.expect("an ack");
    }
    announce_old(&system, older, 1).await;
    let heard = format!("{} supports only the legacy stream snapshot format", name(older));
    while !ours.log().contains(&heard) {
        sleep(HEARTBEAT).await;
    }
    ours.ask(&Request::Snapshot).await.expect("a snapshot");
    let (binary, ()) = sends_binary(&system, bed.run(older)).await;
    assert!(!binary, "so does ours");
    follows(&mut bed, older, &ours).await;
}

/// The assignment of a stream in the log of the meta group: its op, and JSON.
async fn assignment(bed: &mut Bed, stream: &str) -> String {
    let told = bed.ask(0, json!({"do": "log", "group": META})).await.expect("a log");
    let records = told["log"].as_array().expect("a list").iter();
    let records = records.map(|record| {
        let record = unhex(record["hex"].as_str().expect("hex"));
        AppendEntry::decode(&record).expect("a record")
    });
    let entries = records.flat_map(|record| record.entries.iter().collect::<Vec<_>>());
    let texts = entries.filter_map(|entry| String::from_utf8(entry.data.to_vec()).ok());
    let name = format!("\"name\":\"{stream}\"");
    let mut found = texts.filter(|text| text.starts_with('\0') && text.contains(&name));
    found.next().unwrap_or_else(|| panic!("{stream} is not assigned: {told}"))
}

#[tokio::test]
async fn what_only_newer_servers_know_is_kept_or_refused() {
    if !Release::newest_plays() {
        return;
    }
    let Some(mut bed) = Bed::start(&both()).await else { return };
    let client = bed.client(0).await;
    // An older one forgets what it does not know of a configuration.
    led_by(&mut bed, META, 0).await;
    let config = json!({
        "name": "ORDERS", "subjects": ["orders.>"], "num_replicas": 3, "allow_atomic": true
    });
    let group = bed.create(&client, config).await;
    // As a server of tomorrow would assign one.
    let tomorrow = assignment(&mut bed, "ORDERS").await;
    let tomorrow = tomorrow.replace("ORDERS", "TOMORROW").replace("orders.", "tomorrow.");
    let tomorrow = tomorrow.replace(&group, "S-R3F-tomorrow");
    let tomorrow = tomorrow.replacen("\"subjects\":", "\"not_known\":true,\"subjects\":", 1);
    // One that cannot be run would be removed in its first seconds.
    let created = tomorrow.find("\"created\":\"").expect("when it was created") + 11;
    let tomorrow = [&tomorrow[..created], "2020", &tomorrow[created + 4..]].concat();
    let leader = bed.leader(META).await;
    let proposed = json!({"do": "propose", "group": META, "text": tomorrow});
    bed.ask(leader, proposed).await.expect("the leader proposes");
    bed.settled(META).await;

    led_by(&mut bed, &group, 0).await;
    bed.kill(2);
    let folder = tempfile::tempdir().expect("a temporary folder");
    let error = refused(&bed, 2, "TOMORROW", &folder.path().join("tomorrow"));
    let expected = "is not supported: unsupported - config error: unknown field \"not_known\"\n";
    assert!(error.ends_with(expected), "{error}");
    let ours = Ours::adopt(&bed, 2, "ORDERS", folder.path().join("ours"));
    ours.counts(&mut bed, &group).await;
    led_by(&mut bed, &group, 0).await;
    // An older server ends where a log has an op that it does not know. Ours has the batch.
    let (mut committed, begun) = (batch(&client, 0).await, Instant::now());
    while committed["count"] != 5 {
        // Who has just begun to lead may know of the end alone.
        assert!(begun.elapsed() < PATIENCE, "{committed}");
        sleep(HEARTBEAT).await;
        committed = batch(&client, begun.elapsed().as_nanos()).await;
    }
    assert_eq!(committed["seq"], 5, "{committed}");
    let address = bed.url(1).replace("nats://", "");
    while TcpStream::connect(&address).is_ok() {
        sleep(HEARTBEAT).await;
    }
    while ours.messages().await.len() < 5 {
        sleep(HEARTBEAT).await;
    }
}

/// Publishes five messages that are stored together, and gives what the last is answered.
async fn batch(client: &Client, id: u128) -> Value {
    let mut ack = Value::Null;
    for n in 1..=5 {
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Batch-Id", id.to_string());
        headers.insert("Nats-Batch-Sequence", n.to_string());
        if n == 5 {
            headers.insert("Nats-Batch-Commit", "1");
        }
        let sent = client.request_with_headers("orders.new", headers, format!("part {n}").into());
        // Nobody may lead yet.
        let Ok(answer) = sent.await else { return Value::Null };
        ack = serde_json::from_slice(&answer.payload).unwrap_or_default();
    }
    ack
}
