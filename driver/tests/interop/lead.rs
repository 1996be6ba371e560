//! A node leads a real group. The servers accept its entries, snapshot and catchup, end with the same
//! messages, and keep the stream when the node is gone.

use bytes::Bytes;
use jetwake::command::{RequestError, Success};
use jetwake::event::{Query, Request};
use jetwake::ids::Sequence;
use serde_json::json;

use super::adopted::Adopted;
use super::bed::{Plan, Release, api, name};
use super::member::{Listener, Voice};
use super::raw::header;
use super::stage::{Stage, publish_orders, remove_orders};
use crate::support::{assert_contains, eventually};

with_both_releases!(servers_follow_a_node, servers_confirm_linearizable_reads);

/// Publishes numbered messages directly to a node that leads.
pub(crate) async fn publish_to_node(node: &Adopted, numbers: std::ops::Range<usize>) {
    for n in numbers {
        let payload = if n % 20 == 0 { "wide ".repeat(4000) } else { format!("node {n}") };
        let (subject, payload) = (Bytes::from(format!("orders.{}", n % 7)), Bytes::from(payload));
        let header = match n % 3 {
            0 => header(format!("Nats-Msg-Id: node-{n}")).into(),
            _ => Bytes::new(),
        };
        node.request(Request::Publish { subject, header, payload }).await.expect("an ack");
    }
}

async fn servers_follow_a_node(release: Release) {
    let Some(mut stage) = Stage::new(&Plan::of(release, 3), &["--may-lead"]).await else { return };
    let delete = |sequence| Request::Delete { sequence: Sequence::new(sequence), no_erase: false };
    let other = stage.other;
    remove_orders(&stage.client, [3, 4, 5, 17, 90]).await;
    stage.adopt().await;
    stage.transfer_to_node().await;
    publish_to_node(&stage.node, 0..60).await;
    stage.node.request(delete(110)).await.expect("a message");
    let purge = Request::Purge { filter: "orders.4".into(), before: Sequence::ZERO, keep: 1 };
    stage.node.request(purge).await.expect("messages to purge");
    for server in [0, other] {
        stage.follows(server).await;
    }
    // A server returns after the log was compacted.
    stage.bed.kill(other);
    publish_to_node(&stage.node, 60..120).await;
    stage.node.request(delete(115)).await.expect("a message");
    stage.node.request(Request::Snapshot).await.expect("a snapshot");
    stage.bed.run(other).await;
    stage.follows(other).await;
    assert_contains(stage.node.log(), "requested messages");
    // A server returns, and finds the missing records in the log.
    stage.bed.kill(other);
    publish_to_node(&stage.node, 120..140).await;
    stage.bed.run(other).await;
    stage.follows(other).await;

    let (messages, before) = (stage.node.messages().await, stage.node.info().await);
    stage.node.kill();
    stage.leader().await;
    let after = api(&stage.client, "STREAM.INFO.ORDERS", &json!({})).await.expect("an info");
    assert_eq!(after["state"]["messages"], before["state"]["messages"]);
    assert_eq!(after["state"]["last_seq"], before["state"]["last_seq"]);
    stage.node.compare(&stage.client, messages).await;
    publish_orders(&stage.client, 0..11).await;
}

/// A read succeeds only if a server responds on the numbered reply subject.
async fn servers_confirm_linearizable_reads(release: Release) {
    let Some(mut stage) = Stage::new(&Plan::of(release, 3), &[]).await else { return };
    let listener = Listener::new(stage.bed.system(0).await).await;
    let member = listener.join(&name(stage.down), &[&stage.group], Voice::Speaks);
    member.recovers(0).await;
    member.submit(Request::Observe { observer: false }).await.expect("a follower");
    let read = || member.submit(Request::Linearizable(Query::Barrier));
    eventually("the member to lead", async || {
        let follows = matches!(read().await, Err(RequestError::NotLeader { .. }));
        if follows {
            stage.bed.transfer(&stage.group, stage.down).await;
        }
        !follows
    })
    .await;
    let outcome = read().await;
    assert!(matches!(outcome, Ok(Success::Readable { .. })), "{outcome:?}");
}
