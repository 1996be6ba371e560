//! A node follows a real leader in the place of a server that is down, from its log or from a
//! snapshot and a catchup, and ends with the same messages and state.

use super::adopted::Adopted;
use super::bed::{META, Plan, Release};
use super::stage::{Stage, publish_orders, remove_orders};
use crate::support::assert_contains;

with_both_releases!(a_new_node_catches_up_and_follows, only_a_dead_servers_role_is_taken_over);

async fn a_new_node_catches_up_and_follows(release: Release) {
    let Some(mut stage) = Stage::new(&Plan::of(release, 3), &[]).await else { return };
    remove_orders(&stage.client, [3, 4, 5, 17, 90]).await;
    stage.adopt().await;
    publish_orders(&stage.client, 100..150).await;
    stage.matches().await;
    assert!(!stage.node.log().contains("attempt 1"), "the log has everything");

    // After a compaction, a new node needs the snapshot and a catchup.
    stage.node = Adopted::new(stage.down, "ORDERS", &[]);
    for server in [0, stage.other] {
        stage.bed.snapshot(server, "ORDERS").await.expect("a snapshot");
    }
    stage.adopt().await;
    assert_contains(stage.node.log(), "attempt 1");
    remove_orders(&stage.client, [6, 8, 9, 19, 91]).await;
    publish_orders(&stage.client, 150..180).await;
    stage.matches().await;

    // From the next term on, the node and the leader are a quorum.
    stage.node.recover(&mut stage.bed, &stage.group).await;
    let leader = stage.leader().await;
    let follower = stage.other - leader;
    stage.bed.kill(follower);
    stage.client = stage.bed.client(leader).await;
    publish_orders(&stage.client, 180..200).await;
    // The node is no member of the meta group, and the API needs a quorum there.
    stage.bed.run(follower).await;
    stage.matches().await;
}

async fn only_a_dead_servers_role_is_taken_over(release: Release) {
    let Some(mut stage) = Stage::new(&Plan::of(release, 3), &[]).await else { return };
    for (place, stream, reason) in [
        (0, "ORDERS", "server \"S1\" is alive"),
        (8, "ORDERS", "server \"S9\" is not a member"),
        (stage.down, "OTHERS", "no stream \"OTHERS\""),
    ] {
        Adopted::new(place, stream, &[]).is_refused(&stage.bed, reason);
    }
    stage.adopt().await;
    let meta = stage.bed.group(0, META).await.expect("the meta group");
    assert_eq!(meta["peers"].as_array().map(Vec::len), Some(3), "the node joins nothing: {meta}");
    stage.bed.run(stage.down).await;
    assert_eq!(stage.node.exit_code(), Some(0), "it stops when the server returns");
    stage.node.is_refused(&stage.bed, "expected an empty directory");
    stage.bed.kill(stage.down);
    stage.bed.kill(stage.other);
    let error = Adopted::new(stage.down, "ORDERS", &[]).is_refused(&stage.bed, "error: ");
    assert!(error.contains("cannot reach") || error.contains("the meta group"), "{error}");
}
