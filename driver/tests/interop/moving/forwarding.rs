//! The old cluster's clients after a switch: the mappings, and what is left on the retired copy.

use std::time::Duration;

use async_nats::{Client, ConnectOptions, Request, Subscriber};
use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::clients::{consume, fill, sequence};
use super::orders;
use super::sides::Sides;
use crate::support::{PATIENCE, assert_contains, eventually};

/// Sends a pull to the consumer `C`, and waits until the old side has it.
async fn waiting_pull(sides: &Sides, client: &Client, request: Value) -> Subscriber {
    let inbox = client.new_inbox();
    let responses = client.subscribe(inbox.clone()).await.expect("a subscription");
    let subject = "$JS.old.API.CONSUMER.MSG.NEXT.ORDERS.C";
    // The client's server may not know a new consumer's subscription yet. A malformed pull takes nothing.
    eventually("the consumer's refusal", async || client.request(subject, "{".into()).await).await;
    client.publish_with_reply(subject, inbox, request.to_string().into()).await.expect("a pull");
    let info = async || sides.old.call("CONSUMER.INFO.ORDERS.C", Value::Null).await;
    eventually("a waiting pull", async || info().await["num_waiting"] == 1).await;
    responses
}

/// The description of the status that ends a pull.
async fn end_of(pull: &mut Subscriber) -> String {
    let status = timeout(PATIENCE, pull.next()).await.ok().flatten().expect("a status");
    status.description.expect("a description")
}

#[tokio::test]
async fn the_mappings_leave_other_streams_and_other_mappings_alone() {
    let Some(sides) = Sides::start(1).await else { return };
    let client = sides.old_client().await;
    sides.old.create(orders(1)).await;
    for name in ["NEXT", "CREATE"] {
        sides.old.create(json!({ "name": name })).await;
        sides.run(&format!("switch {name}")).await.succeeds();
    }
    sides.new.create(json!({ "name": "a\"b" })).await;
    sides.forward().await;
    assert_eq!(fill(&client, "legacy", 1).await, 1);
    let config = json!({ "durable_name": "C", "ack_policy": "explicit" });
    let request = json!({ "stream_name": "ORDERS", "config": config }).to_string();
    let created = client.request("$JS.API.CONSUMER.DURABLE.CREATE.ORDERS.C", request.into()).await;
    created.expect("a response");
    assert_eq!(consume(&client, "ORDERS", "C", 1).await, [1]);
}

#[tokio::test]
async fn the_manuals_permissions_allow_and_deny_the_same_after_a_switch() {
    let users = r#"
        no_auth_user: admin
        authorization { users: [
          { user: admin, password: p }
          { user: app, password: p, permissions: { publish: {
            allow: ["$JS.API.>", "$KV.>", "$JS.new.API.>"]
            deny: ["$JS.API.STREAM.DELETE.>", "$KV.B.secret",
                   "$JS.new.API.STREAM.DELETE.>", "$JS.new.API.$KV.B.secret"]
          } } }
        ] }
    "#;
    let Some(sides) = Sides::start_with(1, users).await else { return };
    sides.old.create(json!({ "name": "KV_B", "subjects": ["$KV.B.>"] })).await;
    for step in ["status", "mirror", "switch KV_B"] {
        assert_contains(sides.run(step).await.stderr, "needs one for $JS.new.API.");
    }
    sides.forward().await;
    let login = ConnectOptions::with_user_and_password("app".into(), "p".into());
    let app = login.connect(sides.address()).await.expect("a connection");
    for subject in ["$JS.API.STREAM.DELETE.KV_B", "$KV.B.secret"] {
        let request = Request::new().timeout(Some(Duration::from_millis(300)));
        assert!(app.send_request(subject, request).await.is_err());
    }
    assert_eq!(fill(&app, "$KV.B.key", 1).await, 1);
}

#[tokio::test]
async fn a_sweep_needs_the_mappings_and_clears_the_retired_copy() {
    let Some(sides) = Sides::start(1).await else { return };
    let (old, new, client) = (&sides.old, &sides.new, sides.old_client().await);
    let ordered = json!({ "ack_policy": "none", "mem_storage": true, "deliver_subject": "o" });
    old.create(orders(1)).await;
    old.attach("ORDERS", "early", ordered.clone()).await;
    old.declare("ORDERS", "dropped", json!({})).await;
    let mut pushed = client.subscribe("pushed").await.expect("a subscription");
    let ephemeral =
        json!({ "ack_policy": "none", "deliver_subject": "pushed", "deliver_policy": "new" });
    fill(&client, "orders.new", 2).await;
    old.attach("ORDERS", "ephemeral", ephemeral).await;
    assert!(!sides.run("status").await.printed().contains("permission"));
    sides.run("switch ORDERS").await.succeeds();
    assert_eq!(old.consumer_names("ORDERS").await, json!(["dropped"]));
    fill(&client, "orders.new", 1).await;
    let delivery = timeout(PATIENCE, pushed.next()).await.ok().flatten().expect("a delivery");
    assert_eq!(sequence(&delivery), 3);

    new.call("CONSUMER.DELETE.ORDERS.dropped", Value::Null).await;
    old.attach("ORDERS", "again", ordered).await;
    old.declare("ORDERS", "late", json!({})).await;
    assert_eq!(consume(&client, "ORDERS", "late", 1).await, [1]);
    for step in ["sweep", "finish ORDERS"] {
        sides.run(step).await.fails(1, "requests still reach its retired copy");
    }
    sides.forward().await;
    sides.run("sweep").await.succeeds();
    assert_eq!(old.consumer_names("ORDERS").await, json!(["dropped", "late"]));
    assert_eq!(consume(&client, "ORDERS", "late", 2).await, [2, 3]);

    old.declare("ORDERS", "last", json!({})).await;
    sides.run("finish ORDERS").await.succeeds();
    assert_eq!(new.consumer_names("ORDERS").await, json!(["ephemeral", "last", "late"]));
}

#[tokio::test]
async fn a_sweep_sends_the_waiting_pulls_of_a_replicated_consumer_away() {
    let Some(sides) = Sides::start(3).await else { return };
    let client = sides.old_client().await;
    sides.old.create(orders(3)).await;
    sides.old.declare("ORDERS", "C", json!({})).await;
    let mut pull = waiting_pull(&sides, &client, json!({ "batch": 1 })).await;
    sides.run("switch ORDERS").await.succeeds();
    sides.forward().await;
    sides.run("sweep").await.succeeds();
    assert_eq!(end_of(&mut pull).await, "Leadership Change");
}

async fn a_waiting_pull_expires_before_its_consumer_is_deleted_by(words: &str) {
    let Some(sides) = Sides::start(1).await else { return };
    let client = sides.old_client().await;
    sides.old.create(orders(1)).await;
    sides.old.declare("ORDERS", "C", json!({})).await;
    sides.run("switch ORDERS").await.succeeds();
    // No mappings are loaded, so this client would pull there forever.
    let request = json!({ "batch": 1, "expires": 3_000_000_000_u64 });
    let mut pull = waiting_pull(&sides, &client, request.clone()).await;
    let puller = async {
        loop {
            let end = end_of(&mut pull).await;
            if end != "Request Timeout" {
                return end;
            }
            let (subject, inbox) = ("$JS.API.CONSUMER.MSG.NEXT.ORDERS.C", client.new_inbox());
            pull = client.subscribe(inbox.clone()).await.expect("a subscription");
            let sent = client.publish_with_reply(subject, inbox, request.to_string().into());
            sent.await.expect("a pull");
        }
    };
    let (ended, end) = tokio::join!(sides.run(words), puller);
    ended.succeeds();
    assert_ne!(end, "Consumer Deleted");
}

test_cases!(a_waiting_pull_expires_before_its_consumer_is_deleted_by: undo = "undo ORDERS", finish = "finish ORDERS --unmapped");

#[tokio::test]
async fn a_pull_that_never_expires_is_ended_only_on_request() {
    let Some(sides) = Sides::start(1).await else { return };
    let client = sides.old_client().await;
    sides.old.create(orders(1)).await;
    sides.old.declare("ORDERS", "C", json!({})).await;
    let mut pull = waiting_pull(&sides, &client, json!({ "batch": 1 })).await;
    sides.run("switch ORDERS").await.succeeds();
    sides.run("undo ORDERS").await.fails(1, "run finish with --end-pulls");
    sides.run("finish ORDERS --unmapped --end-pulls").await.succeeds();
    assert_eq!(end_of(&mut pull).await, "Consumer Deleted");
}
