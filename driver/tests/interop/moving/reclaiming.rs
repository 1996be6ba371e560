//! `reclaim`, while all or some of the new servers are down.

use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::clients::{consume, fill, sequence};
use super::orders;
use super::sides::Sides;
use super::tripwire::Stopped;
use crate::support::{PATIENCE, assert_contains, ensure, eventually};

const IN_PAUSE: &str = "Nats-Expected-Last-Sequence";
const BEFORE_SEAL: &str = r#""sealed":true"#;

/// The new server that has the stream's only replica.
async fn holder(sides: &Sides) -> usize {
    let leader = sides.new.info("ORDERS").await["cluster"]["leader"].take();
    leader.as_str().and_then(|name| name[1..].parse().ok()).expect("a server's name")
}

/// Waits until the new side refuses a request with this code.
async fn await_refusal(sides: &Sides, operation: &str, code: u64) {
    eventually("a refusal", async || {
        let response = sides.new.ask(operation, Value::Null).await;
        ensure(response.as_ref().is_err_and(|error| error["err_code"] == code), response)
    })
    .await;
}

#[tokio::test]
async fn a_pause_is_ended_without_the_new_side() {
    let Some(mut sides) = Sides::start(1).await else { return };
    let client = sides.old_client().await;
    sides.old.create(orders(1)).await;
    sides.old.declare("ORDERS", "C", json!({})).await;
    let config = sides.old.config("ORDERS").await;
    Stopped::at(&sides, "switch ORDERS --copy", IN_PAUSE).await.kill().await;
    sides.run("reclaim ORDERS").await.fails(1, "new responds, so run undo");
    sides.kill(1);
    sides.run("reclaim ORDERS").await.succeeds();
    assert_eq!(sides.old.config("ORDERS").await, config);
    assert_eq!(fill(&client, "orders.new", 1).await, 1);
    assert_eq!(consume(&client, "ORDERS", "C", 1).await, [1]);
    sides.run("reclaim ORDERS").await.fails(1, "it is not in a switch to new");
}

#[tokio::test]
async fn the_old_side_keeps_its_push_consumers_and_loses_the_mirrors() {
    let Some(mut sides) = Sides::start(1).await else { return };
    let (old, client) = (sides.old.clone(), sides.old_client().await);
    let mut pushed = client.subscribe("pushed").await.expect("a subscription");
    old.create(json!({ "name": "S", "retention": "interest" })).await;
    old.declare("S", "C", json!({ "deliver_subject": "pushed" })).await;
    let until = json!({ "pause_until": "2150-01-01T00:00:00Z" });
    old.declare("S", "paused", until.clone()).await;
    old.create(json!({ "name": "T", "retention": "interest" })).await;
    old.declare("T", "C", json!({})).await;
    Stopped::at(&sides, "switch S", BEFORE_SEAL).await.kill().await;
    Stopped::at(&sides, "switch T", IN_PAUSE).await.kill().await;
    sides.forward().await;
    sides.run("sweep").await.fails(1, "S: its switch or undo has not ended");
    sides.kill(1);
    let (mapped, unmapped) = (sides.run("reclaim S").await, sides.run("reclaim T").await);
    assert_contains(&mapped.stderr, "S: requests do not reach it: remove its mappings");
    assert!(!unmapped.printed().contains("mappings"), "{unmapped:?}");
    mapped.succeeds();
    unmapped.succeeds();
    assert_eq!(old.consumer_names("S").await, json!(["C", "paused"]));
    assert_eq!(old.consumer_names("T").await, json!(["C"]));
    let paused = old.call("CONSUMER.INFO.S.paused", Value::Null).await;
    assert_eq!(paused["config"]["pause_until"], until["pause_until"]);
    fill(&client, "S", 1).await;
    let delivery = timeout(PATIENCE, pushed.next()).await.ok().flatten().expect("a delivery");
    assert_eq!(sequence(&delivery), 1);
}

#[tokio::test]
async fn an_undo_is_completed_only_after_its_promotion() {
    let Some(mut sides) = Sides::start(1).await else { return };
    let client = sides.old_client().await;
    for (stream, request) in [("PAUSED", IN_PAUSE), ("PROMOTED", "new.API.CONSUMER.PAUSE")] {
        sides.old.create(json!({ "name": stream, "retention": "interest" })).await;
        sides.old.declare(stream, "C", json!({})).await;
        fill(&client, stream, 2).await;
        assert_eq!(consume(&client, stream, "C", 1).await, [1]);
        sides.run(&format!("switch {stream}")).await.succeeds();
        Stopped::at(&sides, &format!("undo {stream}"), request).await.kill().await;
    }
    sides.new.declare("PROMOTED", "late", json!({})).await;
    sides.kill(1);
    sides.run("reclaim PAUSED").await.fails(1, "may lack acknowledged messages");
    sides.run("reclaim PROMOTED").await.succeeds();
    assert_eq!(consume(&client, "PROMOTED", "C", 1).await, [2]);

    sides.start_new().await;
    sides.run("undo PROMOTED").await.succeeds();
    sides.run("finish PROMOTED").await.succeeds();
    assert_eq!(sides.old.config("PROMOTED").await["retention"], "interest");
    fill(&client, "PROMOTED", 1).await;
    assert_eq!(consume(&client, "PROMOTED", "late", 1).await, [2]);
}

#[tokio::test]
async fn a_server_that_runs_without_its_quorum_prevents_it() {
    let Some(mut sides) = Sides::start(3).await else { return };
    sides.old.create(orders(1)).await;
    Stopped::at(&sides, "switch ORDERS", BEFORE_SEAL).await.kill().await;
    let holder = holder(&sides).await;
    for server in (3..6).filter(|server| *server != holder) {
        sides.kill(server);
    }
    await_refusal(&sides, "INFO", 10008).await;
    sides.run("reclaim ORDERS").await.fails(1, "stop them all");
    assert_eq!(sides.old.config("ORDERS").await["subjects"], json!(["jetwake.move.old.ORDERS"]));
}

async fn the_copys_server_alone_is_down(request: &str) {
    let Some(mut sides) = Sides::start(3).await else { return };
    sides.old.create(orders(1)).await;
    Stopped::at(&sides, "switch ORDERS", request).await.kill().await;
    sides.kill(holder(&sides).await);
    await_refusal(&sides, "STREAM.INFO.ORDERS", 10118).await;
    let ended = sides.run("reclaim ORDERS").await;
    if request == IN_PAUSE {
        ended.succeeds();
        assert_eq!(fill(&sides.old_client().await, "orders.new", 1).await, 1);
    } else {
        ended.fails(1, "new has promoted its copy");
    }
}

test_cases!(the_copys_server_alone_is_down: paused = super::IN_PAUSE, promoted = super::BEFORE_SEAL);
