//! Consumers that clients create or change while their stream moves.

use serde_json::{Value, json};

use super::clients::{consume, fill};
use super::orders;
use super::sides::Sides;
use super::tripwire::Stopped;
use crate::support::assert_contains;

fn filter(subject: &str) -> Value {
    json!({ "filter_subject": subject })
}

async fn forward_and_sweep(sides: &Sides) {
    sides.forward().await;
    sides.run("sweep").await.succeeds();
}

#[tokio::test]
async fn changes_on_the_retired_copy_reach_the_new_side_once() {
    let Some(sides) = Sides::start(1).await else { return };
    let (old, new, client) = (&sides.old, &sides.new, sides.old_client().await);
    old.create(orders(1)).await;
    fill(&client, "orders.b", 1).await;
    fill(&client, "orders.a", 1).await;
    for name in ["paused", "updated", "recreated", "replaced", "declared"] {
        old.declare("ORDERS", name, filter("orders.a")).await;
        assert_eq!(consume(&client, "ORDERS", name, 1).await, [2]);
    }
    Stopped::at(&sides, "switch ORDERS", "Nats-Expected-Last-Sequence").await.kill().await;
    old.declare("ORDERS", "paused", filter("orders.*")).await;
    sides.run("switch ORDERS").await.succeeds();
    old.declare("ORDERS", "updated", filter("orders.*")).await;
    old.declare("ORDERS", "declared", filter("orders.a")).await;
    new.declare("ORDERS", "declared", filter("orders.*")).await;
    for (name, config) in
        [("recreated", filter("orders.*")), ("replaced", json!({ "deliver_policy": "last" }))]
    {
        old.call(&format!("CONSUMER.DELETE.ORDERS.{name}"), Value::Null).await;
        old.declare("ORDERS", name, config).await;
    }
    forward_and_sweep(&sides).await;
    fill(&client, "orders.b", 1).await;
    fill(&client, "orders.a", 1).await;
    for (name, next) in
        [("paused", 3), ("updated", 3), ("recreated", 1), ("replaced", 2), ("declared", 3)]
    {
        assert_eq!(consume(&client, "ORDERS", name, 1).await, [next], "{name}");
    }

    new.declare("ORDERS", "updated", filter("orders.c")).await;
    sides.run("sweep").await.succeeds();
    sides.run("finish ORDERS").await.succeeds();
    let info = new.call("CONSUMER.INFO.ORDERS.updated", Value::Null).await;
    assert_eq!(info["config"]["filter_subject"], "orders.c");
    assert_eq!(consume(&client, "ORDERS", "recreated", 1).await, [2]);
}

#[tokio::test]
async fn what_has_happened_on_the_new_side_outlasts_the_sweep() {
    let Some(sides) = Sides::start(1).await else { return };
    let (old, new, client) = (&sides.old, &sides.new, sides.old_client().await);
    let push = |subject: &str| json!({ "deliver_subject": subject, "deliver_policy": "new" });
    let _subscriber = client.subscribe("first").await.expect("a subscription");
    old.create(orders(1)).await;
    old.declare("ORDERS", "pushed", push("first")).await;
    for name in ["updated", "resumed", "paused"] {
        old.declare("ORDERS", name, json!({})).await;
    }
    fill(&client, "orders.a", 2).await;
    sides.run("switch ORDERS --drain 50ms").await.succeeds();
    old.declare("ORDERS", "pushed", push("second")).await;
    old.declare("ORDERS", "updated", filter("orders.b")).await;
    old.declare("ORDERS", "late", json!({})).await;
    old.call("CONSUMER.PAUSE.ORDERS.resumed", json!({})).await;
    old.call("CONSUMER.PAUSE.ORDERS.paused", json!({ "pause_until": "2150-01-01T00:00:00Z" }))
        .await;
    sides.forward().await;
    new.declare("ORDERS", "updated", filter("orders.*")).await;
    new.declare("ORDERS", "late", json!({})).await;
    for name in ["updated", "resumed", "late"] {
        assert_eq!(consume(&client, "ORDERS", name, 1).await, [1], "{name}");
    }

    let swept = sides.run("sweep").await;
    swept.succeeds();
    for name in ["updated", "pushed"] {
        assert_contains(&swept.stderr, &format!("{name} keeps its configuration on new"));
    }
    for name in ["updated", "resumed", "late"] {
        assert_eq!(consume(&client, "ORDERS", name, 1).await, [2], "{name}");
    }
    assert_eq!(new.call("CONSUMER.INFO.ORDERS.pushed", Value::Null).await["num_ack_pending"], 2);
    assert_eq!(new.call("CONSUMER.INFO.ORDERS.paused", Value::Null).await["paused"], true);
}

#[tokio::test]
async fn a_repeated_switch_follows_consumers_that_were_replaced_since() {
    let Some(sides) = Sides::start(1).await else { return };
    let (old, client, moved) = (&sides.old, sides.old_client().await, sides.new_client().await);
    old.create(orders(1)).await;
    fill(&client, "orders.b", 1).await;
    fill(&client, "orders.a", 1).await;
    old.declare("ORDERS", "C", filter("orders.a")).await;
    consume(&client, "ORDERS", "C", 1).await;
    Stopped::at(&sides, "switch ORDERS", r#""sealed":true"#).await.kill().await;
    old.call("CONSUMER.DELETE.ORDERS.C", Value::Null).await;
    old.declare("ORDERS", "C", filter("orders.b")).await;
    sides.run("switch ORDERS").await.succeeds();
    fill(&client, "orders.b", 1).await;
    assert_eq!(consume(&moved, "ORDERS", "C", 1).await, [1]);

    // A work queue has room for only one of the two.
    old.create(json!({ "name": "Q", "retention": "workqueue" })).await;
    old.declare("Q", "first", json!({})).await;
    fill(&client, "Q", 1).await;
    Stopped::at(&sides, "switch Q", "new.API.CONSUMER.PAUSE").await.kill().await;
    old.call("CONSUMER.DELETE.Q.first", Value::Null).await;
    old.declare("Q", "second", json!({})).await;
    sides.run("switch Q").await.succeeds();
    assert_eq!(consume(&moved, "Q", "second", 1).await, [1]);
}

#[tokio::test]
async fn an_interest_stream_keeps_its_messages_for_a_consumer_on_the_retired_copy() {
    let Some(sides) = Sides::start(1).await else { return };
    let client = sides.old_client().await;
    sides.old.create(json!({ "name": "S", "retention": "interest" })).await;
    let config = sides.old.config("S").await;
    sides.run("switch S").await.succeeds();
    sides.old.declare("S", "late", json!({})).await;
    fill(&client, "S", 2).await;
    forward_and_sweep(&sides).await;
    fill(&client, "S", 1).await;
    assert_eq!(consume(&client, "S", "late", 1).await, [1]);
    assert_eq!(sides.new.config("S").await, config);
    sides.new.await_count("S", 2).await;

    sides.new.call("STREAM.UPDATE.S", json!({ "name": "S", "retention": "limits" })).await;
    sides.run("sweep").await.succeeds();
    assert_eq!(sides.new.config("S").await["retention"], "limits");
}

#[tokio::test]
async fn a_consumer_that_the_snapshot_lacks_gets_its_position_from_a_repeated_switch() {
    let Some(sides) = Sides::start(1).await else { return };
    let client = sides.old_client().await;
    sides.old.create(orders(1)).await;
    Stopped::at(&sides, "switch ORDERS --copy", r#""sealed":true"#).await.kill().await;
    sides.old.declare("ORDERS", "tail", json!({ "deliver_policy": "new" })).await;
    fill(&client, "orders.new", 2).await;
    Stopped::at(&sides, "switch ORDERS", "new.API.CONSUMER.RESET").await.kill().await;
    sides.run("switch ORDERS").await.succeeds();
    fill(&client, "orders.new", 1).await;
    assert_eq!(consume(&sides.new_client().await, "ORDERS", "tail", 1).await, [1]);
}

async fn a_late_consumer_that_nats_server_cannot_position_starts_at_a_sequence(undo: &str) {
    let Some(sides) = Sides::start(1).await else { return };
    let client = sides.old_client().await;
    sides.old.create(orders(1)).await;
    fill(&client, "orders.new", 1).await;
    sides.run("switch ORDERS").await.succeeds();
    Stopped::at(&sides, undo, r#""sealed":true"#).await.kill().await;
    sides.new.declare("ORDERS", "tail", json!({ "deliver_policy": "new" })).await;
    fill(&client, "orders.new", 2).await;
    let ended = sides.run(undo).await;
    ended.succeeds();
    assert_contains(ended.stderr, "tail has the deliver policy by_start_sequence");
    assert_eq!(consume(&client, "ORDERS", "tail", 2).await, [2, 3]);
}

test_cases!(
    a_late_consumer_that_nats_server_cannot_position_starts_at_a_sequence:
    mirrored = "undo ORDERS",
    copied = "undo ORDERS --copy"
);
