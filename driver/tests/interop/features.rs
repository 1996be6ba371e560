//! A node follows streams that use the features of the newest release: from the log, from a snapshot
//! with a catchup, and live.

use async_nats::{Client, HeaderMap};
use futures_util::StreamExt;
use jetwake::ids::{Index, PeerId};
use jetwake::wire::{AppendEntry, EntryKind, SnapshotRequest};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::adopted::Adopted;
use super::bed::{Bed, Plan, Release};
use crate::support::{PATIENCE, eventually};

/// Publishes with headers, and waits for the acknowledgement.
async fn publish(client: &Client, subject: &str, headers: &[(&str, &str)], payload: &str) -> Value {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        map.append(*name, *value);
    }
    // There are no responders during an election.
    let send = async || {
        client
            .request_with_headers(subject.to_owned(), map.clone(), payload.to_owned().into())
            .await
    };
    let answer = eventually("a response", send).await.payload;
    if answer.is_empty() {
        // Part of a batch that is not committed yet.
        return Value::Null;
    }
    let answer: Value = serde_json::from_slice(&answer).expect("JSON");
    assert!(answer.get("error").is_none(), "{answer}");
    answer
}

/// Uses TTLs, batches, rollups, duplicates and the limit per subject.
async fn publish_everything(client: &Client, part: &str) {
    for n in 0..20 {
        let subject = format!("every.{}", n % 3);
        let id = format!("{part}-{n}");
        publish(client, &subject, &[("Nats-Msg-Id", &id)], &format!("{part} {n}")).await;
        publish(client, &subject, &[("Nats-Msg-Id", &id)], "a duplicate").await;
    }
    publish(client, "every.soon", &[("Nats-TTL", "1s")], "gone soon").await;
    publish(client, "every.late", &[("Nats-TTL", "1h"), ("Other", "kept")], "gone late").await;
    for n in 1..=5 {
        let place = n.to_string();
        let mut headers = vec![("Nats-Batch-Id", part), ("Nats-Batch-Sequence", &place)];
        if n == 5 {
            headers.push(("Nats-Batch-Commit", "1"));
        }
        let ack = publish(client, "every.batch", &headers, &format!("{part} of a batch {n}")).await;
        assert_eq!(n == 5, ack["count"] == 5, "{ack}");
    }
    publish(client, "every.1", &[("Nats-Rollup", "sub")], "all of it").await;
}

async fn count(client: &Client, times: usize) {
    for n in 0..times {
        let by = if n % 4 == 3 { "-100000000000000000000" } else { "+7" };
        publish(client, &format!("count.{}", n % 2), &[("Nats-Incr", by)], "").await;
    }
}

/// A real leader responds to a snapshot request in the same form as a node.
async fn a_server_sends_a_requested_snapshot(bed: &Bed, group: &str) {
    const INBOX: &str = "$NRG.R.snapshot";
    let system = bed.system(0).await;
    let mut live = system.subscribe(format!("$NRG.AE.{group}")).await.expect("a subscription");
    let mut inbox = system.subscribe(INBOX).await.expect("a subscription");
    let heartbeat = live.next().await.expect("a heartbeat");
    let term = AppendEntry::decode(&heartbeat.payload).expect("an append entry").term;
    let request = SnapshotRequest { term, index: Index::ZERO, peer: PeerId::from_name("S3") };
    let leader = heartbeat.reply.expect("the leader's inbox");
    system.publish_with_reply(leader, INBOX, request.to_bytes()).await.expect("a valid message");
    let answer = timeout(PATIENCE, inbox.next()).await.expect("an answer in time");
    let answer = AppendEntry::decode(&answer.expect("an answer").payload).expect("an append entry");
    let kinds: Vec<_> = answer.entries.iter().map(|entry| entry.kind).collect();
    assert_eq!(kinds, [EntryKind::Snapshot, EntryKind::PeerState]);
    assert!(answer.previous_index > Index::ZERO, "{answer:?}");
}

#[tokio::test]
async fn a_node_follows_the_features_of_the_newest_release() {
    if !Release::has_newest() {
        return;
    }
    let Some(mut bed) = Bed::start(&Plan::of(Release::Newest, 3)).await else { return };
    let client = bed.client(0).await;
    let every = json!({
        "name": "EVERY", "subjects": ["every.>"], "num_replicas": 3, "max_msgs_per_subject": 4,
        "allow_msg_ttl": true, "allow_atomic": true, "allow_rollup_hdrs": true, "compression": "s2"
    });
    let counts = json!({
        "name": "COUNTS", "subjects": ["count.>"], "num_replicas": 3, "allow_msg_counter": true
    });
    let groups = [bed.create(&client, every).await, bed.create(&client, counts).await];
    publish_everything(&client, "before").await;
    count(&client, 20).await;
    bed.kill(2);
    let client = bed.client(0).await;
    let adopt = |bed: &Bed, stream| {
        let mut node = Adopted::new(2, stream, &[]);
        node.run(bed);
        node
    };
    for stream in ["EVERY", "COUNTS"] {
        let node = adopt(&bed, stream);
        if stream == "EVERY" {
            // A replica removes expired messages when it applies the next one.
            publish(&client, "every.next", &[], "time goes on").await;
        }
        node.matches(&client).await;
    }
    for server in [0, 1] {
        for stream in ["EVERY", "COUNTS"] {
            let _ = bed.snapshot(server, stream).await;
        }
    }
    a_server_sends_a_requested_snapshot(&bed, &groups[0]).await;
    let node = adopt(&bed, "EVERY");
    node.matches(&client).await;
    // The node's recovery causes an election, in which a batch would be lost.
    node.recover(&mut bed, &groups[0]).await;
    bed.leader(&groups[0]).await;
    publish_everything(&client, "after").await;
    // The message with the short TTL expires on the node too.
    tokio::time::sleep(std::time::Duration::from_millis(2500)).await;
    publish(&client, "every.next", &[], "time goes on").await;
    node.matches(&client).await;
    let subjects: Vec<_> = node.messages().await.into_iter().map(|one| one.subject).collect();
    assert!(!subjects.iter().any(|subject| subject == "every.soon"), "{subjects:?}");
    assert!(subjects.iter().any(|subject| subject == "every.late"), "{subjects:?}");
    drop(node);
    let node = adopt(&bed, "COUNTS");
    node.matches(&client).await;
    node.recover(&mut bed, &groups[1]).await;
    bed.leader(&groups[1]).await;
    count(&client, 10).await;
    node.matches(&client).await;
}
