//! `jetwake move` between real nats-servers and `jetwake serve`, as `docs/moving.md` describes it.

mod clients;
mod forwarding;
mod limits;
mod meanwhile;
mod reclaiming;
mod sides;
mod tripwire;

use std::time::Duration;

use async_nats::jetstream::{self, kv, object_store};
use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::time::{sleep, timeout};

use crate::support::{PATIENCE, Run, assert_contains, ensure, eventually, jetwake};
use clients::{Ledger, ack, consume, fill, publish, pull, sequence};
use sides::Sides;
use tripwire::Stopped;

fn orders(replicas: usize) -> Value {
    json!({ "name": "ORDERS", "subjects": ["orders.>"], "num_replicas": replicas })
}

async fn publishers_lose_nothing_in_a_switch_and_its_undo(size: usize) {
    let Some(sides) = Sides::start(size).await else { return };
    let (client, mut ledger) = (sides.old_client().await, Ledger::default());
    sides.old.create(orders(size)).await;
    sides.old.declare("ORDERS", "C", json!({})).await;
    let config = sides.old.config("ORDERS").await;
    ledger.during(&client, "orders.new", sides.run("mirror")).await.succeeds();
    assert_contains(sides.run("status").await.succeeds(), "on old, mirrored to new with a lag of");
    assert_eq!(consume(&client, "ORDERS", "C", 2).await, [1, 2]);

    print!("{}", ledger.during(&client, "orders.new", sides.run("switch ORDERS")).await.succeeds());
    ledger.assert_stored(&sides.new, "ORDERS").await;
    assert_eq!(sides.new.config("ORDERS").await, config);
    assert_eq!(consume(&sides.new_client().await, "ORDERS", "C", 2).await, [3, 4]);
    let declared = sides.old.ask("STREAM.UPDATE.ORDERS", orders(size)).await;
    assert_contains(declared.expect_err("the retired copy takes no subjects"), "sealed");

    print!("{}", ledger.during(&client, "orders.new", sides.run("undo ORDERS")).await.succeeds());
    ledger.assert_stored(&sides.old, "ORDERS").await;
    assert_eq!(sides.old.config("ORDERS").await, config);
    assert_eq!(consume(&client, "ORDERS", "C", 2).await, [5, 6]);
    assert_contains(sides.run("status").await.succeeds(), "on old, with a retired copy on new");
    sides.run("finish ORDERS").await.succeeds();
    assert!(!sides.new.has("ORDERS").await && sides.old.has("ORDERS").await);
}

test_cases!(publishers_lose_nothing_in_a_switch_and_its_undo: single_servers = 1, clusters = 3);

#[tokio::test]
async fn publishes_that_are_queued_at_the_retirement_are_moved() {
    let Some(sides) = Sides::start(1).await else { return };
    let client = sides.old_client().await;
    sides.old.create(orders(1)).await;
    let stopped = Stopped::at(&sides, "switch ORDERS --max-pause 60s", "jetwake-move.config").await;
    let inbox = client.new_inbox();
    let acks = client.subscribe(inbox.clone()).await.expect("a subscription");
    for _ in 0..9_000 {
        client
            .publish_with_reply("orders.new", inbox.clone(), "x".into())
            .await
            .expect("a publish");
    }
    // The response comes once the server has queued them all.
    client.request("$JS.API.INFO", "".into()).await.expect("a response");
    let acks = timeout(PATIENCE, acks.take(9_000).count());
    let (ended, acks) = tokio::join!(stopped.go_on(), acks);
    assert_contains(ended.succeeds(), "after sequence 9000,");
    assert_eq!(acks, Ok(9_000));
    assert_eq!(sides.new.info("ORDERS").await["state"]["messages"], 9_000);
}

#[tokio::test]
async fn options_deletes_purges_and_message_ids_are_kept() {
    let Some(sides) = Sides::start(1).await else { return };
    let (old, new, client) = (&sides.old, &sides.new, sides.old_client().await);
    old.create(json!({
        "name": "S", "subjects": ["s.>"], "description": "kept", "metadata": { "team": "a" },
        "max_msgs": 100, "max_age": 3_600_000_000_000_u64, "discard": "new", "allow_atomic": true,
        "allow_direct": true, "allow_msg_ttl": true, "allow_rollup_hdrs": true, "compression": "s2",
        "subject_transform": { "src": "s.>", "dest": "s.in.>" },
        "republish": { "src": "s.in.>", "dest": "copy.>" },
    }))
    .await;
    let delete = async |api: &sides::Api, sequence: u64| {
        api.call("STREAM.MSG.DELETE.S", json!({ "seq": sequence })).await;
    };
    for subject in ["s.a", "s.b", "s.a"] {
        fill(&client, subject, 4).await;
    }
    assert_eq!(publish(&client, "s.a", Some("id"), "once").await["seq"], 13);
    delete(old, fill(&client, "s.a", 1).await).await;
    sides.run("mirror S").await.succeeds();
    old.call("STREAM.PURGE.S", json!({ "seq": 3 })).await;
    old.call("STREAM.PURGE.S", json!({ "filter": "s.in.b" })).await;
    let before = old.config("S").await;
    // The last delete comes after the comparison that precedes the pause.
    let stopped = Stopped::at(&sides, "switch S", "jetwake-move.config").await;
    delete(old, 10).await;
    let contents = old.contents("S").await;
    stopped.go_on().await.succeeds();
    assert_eq!((contents.0, contents.1.len()), (14, 6));
    assert_eq!((new.contents("S").await, new.config("S").await), (contents, before.clone()));
    let repeated = publish(&client, "s.a", Some("id"), "twice").await;
    assert_eq!((&repeated["seq"], &repeated["duplicate"]), (&json!(13), &json!(true)));

    // nats-server's mirror does not follow a deleted end at all.
    assert_eq!(fill(&client, "s.a", 3).await, 17);
    delete(new, 16).await;
    delete(new, 17).await;
    let contents = new.contents("S").await;
    sides.run("undo S").await.succeeds();
    assert_eq!((old.contents("S").await, old.config("S").await), (contents, before));
    assert_eq!(fill(&client, "s.a", 1).await, 18);
}

#[tokio::test]
async fn a_stream_with_more_gaps_than_a_response_lists_is_compared() {
    let Some(sides) = Sides::start(1).await else { return };
    let client = sides.old_client().await;
    sides.old.create(orders(1)).await;
    fill(&client, "orders.kept", 3).await;
    for _ in 0..21 {
        join_all((0..1_000).map(|_| fill(&client, "orders.purged", 1))).await;
    }
    let last = fill(&client, "orders.kept", 9).await;
    sides.old.call("STREAM.PURGE.ORDERS", json!({ "filter": "orders.purged" })).await;
    sides.run("mirror").await.succeeds();
    for sequence in [2, last] {
        sides.old.call("STREAM.MSG.DELETE.ORDERS", json!({ "seq": sequence })).await;
    }
    // What is deleted after the last comparison must be found without reading all messages again.
    let stopped = Stopped::at(&sides, "switch ORDERS", "jetwake-move.config").await;
    let scans = client.subscribe("$JS.API.CONSUMER.MSG.NEXT.>").await;
    let mut scans = scans.expect("a subscription");
    for sequence in [1, last - 6, last - 5, last - 2] {
        sides.old.call("STREAM.MSG.DELETE.ORDERS", json!({ "seq": sequence })).await;
    }
    let contents = sides.old.contents("ORDERS").await;
    stopped.go_on().await.succeeds();
    assert!(scans.next().now_or_never().is_none());
    assert_eq!((contents.0, contents.1.len()), (21_012, 6));
    assert_eq!(sides.new.contents("ORDERS").await, contents);
}

#[tokio::test]
async fn a_mirror_that_lacks_a_message_is_not_promoted() {
    let Some(sides) = Sides::start(1).await else { return };
    let client = sides.old_client().await;
    sides.old.create(orders(1)).await;
    fill(&client, "orders.new", 3).await;
    sides.run("mirror").await.succeeds();
    sides.new.call("STREAM.MSG.DELETE.ORDERS", json!({ "seq": 2 })).await;
    sides.run("switch ORDERS").await.fails(1, "lacks 1 of its messages, from sequence 2 on");
    sides.run("undo ORDERS").await.succeeds();
    assert!(!sides.new.has("ORDERS").await);
    sides.run("switch ORDERS").await.succeeds();
    assert_eq!(sides.new.contents("ORDERS").await.1.len(), 3);
}

#[tokio::test]
async fn consumers_of_each_deliver_policy_keep_their_positions() {
    let Some(sides) = Sides::start(1).await else { return };
    let (old, client) = (&sides.old, sides.old_client().await);
    old.create(orders(1)).await;
    fill(&client, "orders.a", 3).await;
    let third = old.contents("ORDERS").await.1[2]["time"].take();
    let policies = [
        ("all", json!({ "deliver_policy": "all" }), 1),
        ("sequence", json!({ "deliver_policy": "by_start_sequence", "opt_start_seq": 2 }), 2),
        ("time", json!({ "deliver_policy": "by_start_time", "opt_start_time": third }), 3),
        ("last", json!({ "deliver_policy": "last" }), 3),
        (
            "subject",
            json!({ "deliver_policy": "last_per_subject", "filter_subject": "orders.*" }),
            3,
        ),
        ("new", json!({ "deliver_policy": "new" }), 4),
    ];
    for (name, config, _) in &policies {
        for user in ["idle", "stuck", "busy"] {
            old.declare("ORDERS", &format!("{name}_{user}"), config.clone()).await;
        }
    }
    let until = json!({ "pause_until": "2150-01-01T00:00:00Z" });
    old.declare("ORDERS", "paused", until.clone()).await;
    fill(&client, "orders.a", 7).await;
    for (name, _, first) in &policies {
        pull(&client, "ORDERS", &format!("{name}_stuck"), 1).await;
        let deliveries = pull(&client, "ORDERS", &format!("{name}_busy"), 3).await;
        assert_eq!(sequence(&deliveries[0]), *first);
        ack(&client, &deliveries[0]).await;
    }
    assert_contains(sides.run("switch ORDERS --drain 50ms").await.succeeds(), "19 consumers go on");
    sides.forward().await;
    for (name, config, first) in &policies {
        for (user, next) in [("idle", *first), ("stuck", *first), ("busy", first + 1)] {
            let name = format!("{name}_{user}");
            sides.new.declare("ORDERS", &name, config.clone()).await;
            assert_eq!(consume(&client, "ORDERS", &name, 2).await, [next, next + 1], "{name}");
        }
    }
    let paused = sides.new.call("CONSUMER.INFO.ORDERS.paused", Value::Null).await;
    assert_eq!(paused["config"]["pause_until"], until["pause_until"]);

    // nats-server positions a consumer of these policies only through a restore.
    sides.run("undo ORDERS").await.fails(1, "so pass --copy");
    assert_contains(sides.run("status").await.succeeds(), "on new, with a retired copy on old");
    assert_eq!(consume(&client, "ORDERS", "new_idle", 1).await, [6]);
    sides.run("undo ORDERS --copy").await.succeeds();
    sides.forward().await;
    for (name, config, first) in &policies {
        let name = format!("{name}_busy");
        old.declare("ORDERS", &name, config.clone()).await;
        assert_eq!(consume(&client, "ORDERS", &name, 1).await, [first + 3], "{name}");
    }
}

#[tokio::test]
async fn a_push_consumer_follows_by_itself_and_a_late_ack_counts() {
    let Some(sides) = Sides::start(1).await else { return };
    let client = sides.old_client().await;
    sides.old.create(orders(1)).await;
    let mut deliveries = client.subscribe("pushed").await.expect("a subscription");
    let mut next =
        async || timeout(PATIENCE, deliveries.next()).await.ok().flatten().expect("a delivery");
    sides.old.declare("ORDERS", "C", json!({ "deliver_subject": "pushed" })).await;
    fill(&client, "orders.new", 1).await;
    let first = next().await;
    let late_ack = async {
        let is_paused =
            async || sides.old.call("CONSUMER.INFO.ORDERS.C", Value::Null).await["paused"] == true;
        eventually("a pause", is_paused).await;
        sleep(Duration::from_millis(500)).await;
        let waiting = sides.new.call("CONSUMER.INFO.ORDERS.C", Value::Null).await;
        assert_eq!(waiting["paused"], true, "the new consumer waits for the ack");
        ack(&client, &first).await;
    };
    tokio::join!(sides.run("switch ORDERS --drain 60s"), late_ack).0.succeeds();
    fill(&client, "orders.new", 1).await;
    assert_eq!([sequence(&first), sequence(&next().await)], [1, 2]);
}

#[tokio::test]
async fn a_bucket_and_an_object_store_follow_through_the_mappings() {
    let Some(sides) = Sides::start(1).await else { return };
    let context = jetstream::new(sides.old_client().await);
    let config = kv::Config { bucket: "B".into(), history: 2, ..Default::default() };
    let bucket = context.create_key_value(config).await.expect("a bucket");
    let config = object_store::Config { bucket: "O".into(), ..Default::default() };
    let store = context.create_object_store(config).await.expect("a store");
    let (first, second) = (vec![1; 300_000], vec![2; 200_000]);
    store.put("file", &mut &first[..]).await.expect("a put");
    for key in ["kept", "kept", "purged", "kept"] {
        bucket.put(key, "old".into()).await.expect("a put");
    }
    sides.run("mirror").await.succeeds();
    bucket.purge("purged").await.expect("a purge");
    // That purges the first version's chunks.
    store.put("file", &mut &second[..]).await.expect("a put");
    for stream in ["KV_B", "OBJ_O"] {
        let before = (sides.old.contents(stream).await, sides.old.config(stream).await);
        sides.run(&format!("switch {stream}")).await.succeeds();
        assert_eq!((sides.new.contents(stream).await, sides.new.config(stream).await), before);
    }
    assert!(bucket.get("kept").await.is_err() && context.get_key_value("B").await.is_err());
    let again = kv::Config { bucket: "B".into(), history: 2, ..Default::default() };
    assert!(context.create_key_value(again.clone()).await.is_err());
    assert!(context.create_or_update_key_value(again).await.is_err());
    let again = object_store::Config { bucket: "O".into(), ..Default::default() };
    assert!(context.create_object_store(again).await.is_err());

    sides.forward().await;
    assert_eq!(bucket.update("kept", "new".into(), 4).await.expect("an update"), 6);
    assert_eq!(bucket.get("kept").await.expect("a get"), Some("new".into()));
    let mut watch = bucket.watch_with_history("kept").await.expect("a watch");
    assert_eq!(watch.next().await.expect("an entry").expect("an entry").revision, 6);
    let mut read = Vec::new();
    store.get("file").await.expect("the object").read_to_end(&mut read).await.expect("its chunks");
    assert!(read == second);

    sides.run("undo KV_B").await.succeeds();
    sides.forward().await;
    assert_eq!(bucket.get("kept").await.expect("a get"), Some("new".into()));
    assert_eq!(bucket.update("kept", "back".into(), 6).await.expect("an update"), 7);
}

async fn an_interest_stream_keeps_what_its_consumers_need(max_msgs: i64) {
    let Some(sides) = Sides::start(1).await else { return };
    let (old, new, client) = (&sides.old, &sides.new, sides.old_client().await);
    let config =
        json!({ "name": "S", "subjects": ["s.*"], "retention": "interest", "max_msgs": max_msgs });
    old.create(config).await;
    old.declare("S", "fast", json!({ "filter_subject": "s.a" })).await;
    old.attach("S", "slow", json!({ "filter_subject": "s.a", "ack_policy": "explicit" })).await;
    fill(&client, "s.a", 3).await;
    sides.run("mirror").await.succeeds();
    fill(&client, "s.a", 3).await;
    fill(&client, "s.unwanted", 1).await;
    consume(&client, "S", "fast", 5).await;
    consume(&client, "S", "slow", 2).await;
    sides.run("switch S").await.succeeds();
    // Under a size limit, acknowledged messages must not wait for the sweep.
    if max_msgs < 0 {
        sides.forward().await;
        sides.run("sweep").await.succeeds();
    }
    assert_eq!(new.config("S").await["retention"], "interest");
    new.await_count("S", 4).await;
    let moved = sides.new_client().await;
    assert_eq!(consume(&moved, "S", "slow", 2).await, [3, 4]);
    new.await_count("S", 2).await;

    sides.run("undo S").await.succeeds();
    sides.forward().await;
    sides.run("sweep").await.succeeds();
    assert_eq!(fill(&client, "s.a", 1).await, 8);
    assert_eq!(consume(&client, "S", "slow", 3).await, [5, 6, 8]);
    assert_eq!(consume(&client, "S", "fast", 2).await, [6, 8]);
    old.await_count("S", 0).await;
}

test_cases!(an_interest_stream_keeps_what_its_consumers_need: mirrored = -1, copied = 100);

#[tokio::test]
async fn an_undo_removes_the_mirrors_consumer_from_an_interest_stream() {
    let Some(mut sides) = Sides::start(1).await else { return };
    let old = sides.old.clone();
    old.create(json!({ "name": "S", "retention": "interest" })).await;
    old.declare("S", "C", json!({})).await;
    fill(&old.client, "S", 1).await;
    sides.run("mirror").await.succeeds();
    // A server that starts again has forgotten that its mirror has a durable consumer.
    sides.restart_new().await;
    sides.run("undo S").await.succeeds();
    assert_eq!(old.consumer_names("S").await, json!(["C"]));
}

async fn a_work_queue_is_copied_with_its_pending_jobs(size: usize) {
    let Some(sides) = Sides::start(size).await else { return };
    let (old, new, client) = (&sides.old, &sides.new, sides.old_client().await);
    old.create(
        json!({ "name": "Q", "subjects": ["q"], "retention": "workqueue", "num_replicas": size }),
    )
    .await;
    old.declare("Q", "C", json!({ "ack_wait": 600_000_000_000_u64 })).await;
    let config = old.config("Q").await;
    fill(&client, "q", 6).await;
    let taken = pull(&client, "Q", "C", 3).await;
    ack(&client, &taken[0]).await;
    ack(&client, &taken[2]).await;
    assert_contains(
        sides.run("mirror").await.succeeds(),
        "Q: is a work queue, so its switch copies it",
    );
    assert!(!new.has("Q").await);
    old.await_count("Q", 4).await;
    let contents = old.contents("Q").await;
    print!("{}", sides.run("switch Q --drain 50ms").await.succeeds());
    assert_eq!((new.contents("Q").await, new.config("Q").await), (contents, config.clone()));
    let moved = sides.new_client().await;
    if size > 1 {
        // The snapshot of a nats-server cluster takes a consumer back to its ack floor.
        assert_eq!(sequence(&pull(&moved, "Q", "C", 1).await[0]), 2);
    }
    assert_eq!(new.call("CONSUMER.INFO.Q.C", Value::Null).await["num_ack_pending"], 1);
    assert_eq!(consume(&moved, "Q", "C", 3).await, [4, 5, 6]);
    new.await_count("Q", 1).await;

    sides.run("undo Q --drain 50ms").await.succeeds();
    assert_eq!(old.config("Q").await, config);
    assert_eq!(fill(&client, "q", 1).await, 7);
    assert_eq!(old.call("CONSUMER.INFO.Q.C", Value::Null).await["num_ack_pending"], 1);
    assert_eq!(consume(&client, "Q", "C", 1).await, [7]);
    old.await_count("Q", 1).await;
}

test_cases!(a_work_queue_is_copied_with_its_pending_jobs: single_servers = 1, clusters = 3);

#[tokio::test]
async fn sources_and_mirrors_follow_their_origin_and_copy_each_message_once() {
    let Some(sides) = Sides::start(1).await else { return };
    let (old, new, client) = (&sides.old, &sides.new, sides.old_client().await);
    old.create(orders(1)).await;
    old.create(json!({ "name": "ARCHIVE", "sources": [{ "name": "ORDERS" }] })).await;
    old.create(json!({ "name": "COPY", "mirror": { "name": "ORDERS" } })).await;
    fill(&client, "orders.new", 3).await;
    sides.run("mirror").await.succeeds();
    sides.run("switch ARCHIVE").await.fails(1, "it copies ORDERS, so move ORDERS to new first");
    for (verb, api, last) in [("switch", new, 6), ("undo", old, 9)] {
        let printed = sides.run(&format!("{verb} ORDERS")).await.succeeds();
        assert_contains(printed, "ARCHIVE copies nothing new until");
        fill(&client, "orders.new", 2).await;
        sides
            .run("finish ORDERS --unmapped")
            .await
            .fails(1, "ARCHIVE still reads its retired copy");
        for stream in ["ARCHIVE", "COPY"] {
            sides.run(&format!("{verb} {stream}")).await.succeeds();
        }
        assert_eq!(publish(&client, "orders.last", None, verb).await["seq"], last);
        let (_, messages) = api.contents("ORDERS").await;
        api.await_count("COPY", last).await;
        assert_eq!(api.contents("COPY").await.1, messages);
        let payloads = |messages: &[Value]| {
            Vec::from_iter(messages.iter().map(|message| message["data"].clone()))
        };
        eventually("each message once", async || {
            let (_, archived) = api.contents("ARCHIVE").await;
            ensure(payloads(&archived) == payloads(&messages), archived)
        })
        .await;
    }
}

/// A request of each step of a switch, and what `status` says if the command is killed before it.
const STEPS: [(&str, &str); 8] = [
    ("new.API.CONSUMER.CREATE", "mirrored to new"),
    ("jetwake-move.config", "mirrored to new"),
    ("Nats-Expected-Last-Sequence", "PAUSED"),
    (r#""subjects":["orders.>"]"#, "PAUSED"),
    ("old.API.CONSUMER.PAUSE", "WITHOUT ITS CONSUMERS"),
    ("old.API.CONSUMER.INFO", "WITHOUT ITS CONSUMERS"),
    ("new.API.CONSUMER.PAUSE", "WITHOUT ITS CONSUMERS"),
    (r#""sealed":true"#, "WITHOUT ITS CONSUMERS"),
];

async fn a_switch_that_is_killed_at_any_step_ends_with(verb: &str) {
    let Some(sides) = Sides::start(1).await else { return };
    let (client, mut ledger) = (sides.old_client().await, Ledger::default());
    let (api, consumer) = match verb {
        "switch" => (&sides.new, sides.new_client().await),
        _ => (&sides.old, client.clone()),
    };
    sides.old.create(orders(1)).await;
    sides.old.declare("ORDERS", "C", json!({})).await;
    let config = sides.old.config("ORDERS").await;
    for (next, (request, status)) in (1..).zip(STEPS) {
        let steps = async {
            Stopped::at(&sides, "switch ORDERS", request).await.kill().await;
            assert_contains(sides.run("status").await.succeeds(), status);
            for _ in 0..2 {
                sides.run(&format!("{verb} ORDERS")).await.succeeds();
            }
        };
        ledger.during(&client, "orders.new", steps).await;
        assert_eq!(api.config("ORDERS").await, config, "{request}");
        assert_eq!(consume(&consumer, "ORDERS", "C", 1).await, [next], "{request}");
        sides.run("undo ORDERS").await.succeeds();
    }
    ledger.assert_stored(&sides.old, "ORDERS").await;
}

test_cases!(a_switch_that_is_killed_at_any_step_ends_with: a_repetition = "switch", an_undo = "undo");

#[tokio::test]
async fn a_copy_that_is_killed_at_any_step_is_repeated() {
    let Some(sides) = Sides::start(1).await else { return };
    let (client, moved) = (sides.old_client().await, sides.new_client().await);
    sides.old.create(json!({ "name": "Q", "subjects": ["q"], "retention": "workqueue" })).await;
    sides.old.declare("Q", "C", json!({})).await;
    let requests = [
        "jetwake-move.config",
        "$JS.SNAPSHOT.RESTORE",
        r#""subjects":["q"]"#,
        "new.API.CONSUMER.PAUSE",
    ];
    for (job, request) in (1..).zip(requests) {
        assert_eq!(fill(&client, "q", 1).await, job);
        Stopped::at(&sides, "switch Q", request).await.kill().await;
        sides.run("switch Q").await.succeeds();
        assert_eq!(consume(&moved, "Q", "C", 1).await, [job], "{request}");
        sides.run("undo Q").await.succeeds();
    }
}

#[tokio::test]
async fn a_pause_that_fails_gives_the_subjects_back() {
    let Some(sides) = Sides::start(1).await else { return };
    let client = sides.old_client().await;
    sides.old.create(orders(1)).await;
    let config = sides.old.config("ORDERS").await;
    let in_pause = "Nats-Expected-Last-Sequence";

    let stopped = Stopped::at(&sides, "switch ORDERS --max-pause 300ms", in_pause).await;
    sides.signal_new(Signal::STOP);
    let publisher = async {
        assert_eq!(fill(&client, "orders.new", 1).await, 1);
        sides.signal_new(Signal::CONT);
    };
    let (ended, ()) = tokio::join!(stopped.go_on(), publisher);
    ended.fails(1, "old serves the stream: the mirror has not caught up and been compared within --max-pause 300ms");

    let stopped = Stopped::at(&sides, "switch ORDERS --max-pause 60s", in_pause).await;
    stopped.interrupt();
    stopped.go_on().await.fails(1, "old serves the stream: interrupted");

    let stopped =
        Stopped::at(&sides, "switch ORDERS --max-pause 60s", r#""subjects":["orders.>"]"#).await;
    sides.new.create(json!({ "name": "RIVAL", "subjects": ["orders.rival"] })).await;
    stopped.go_on().await.fails(1, "old serves the stream: STREAM.UPDATE.ORDERS on new");
    assert_eq!(fill(&client, "orders.new", 1).await, 2);
    assert_eq!(sides.old.config("ORDERS").await, config);
}

#[tokio::test]
async fn a_signal_ends_a_drain_and_leaves_no_consumer_paused_unseen() {
    let Some(sides) = Sides::start(1).await else { return };
    let (old, client) = (&sides.old, sides.old_client().await);
    for (stream, retention, error) in [
        ("Q", "workqueue", "old serves the stream: interrupted"),
        ("S", "limits", "its consumers have yet to follow"),
    ] {
        old.create(json!({ "name": stream, "retention": retention })).await;
        old.declare(stream, "C", json!({})).await;
        fill(&client, stream, 2).await;
        pull(&client, stream, "C", 1).await;
        let words = format!("switch {stream} --drain 20s");
        let stopped = Stopped::at(&sides, &words, "old.API.CONSUMER.PAUSE").await;
        stopped.interrupt();
        stopped.go_on().await.fails(1, error);
    }
    assert_eq!(consume(&client, "Q", "C", 1).await, [2]);
    assert_contains(sides.run("status").await.succeeds(), "S  on new, WITHOUT ITS CONSUMERS");
}

#[tokio::test]
async fn a_copy_whose_target_falls_silent_gives_the_subjects_back() {
    let Some(sides) = Sides::start(1).await else { return };
    let client = sides.old_client().await;
    sides.old.create(json!({ "name": "Q", "retention": "workqueue" })).await;
    let stopped = Stopped::at(&sides, "switch Q", "$JS.SNAPSHOT.RESTORE").await;
    sides.signal_new(Signal::STOP);
    let publisher = async {
        assert_eq!(fill(&client, "Q", 1).await, 1);
        sides.signal_new(Signal::CONT);
    };
    tokio::join!(stopped.go_on(), publisher).0.fails(1, "old serves the stream: the restore on");
}

#[tokio::test]
async fn a_seal_whose_response_is_lost_is_repeated() {
    let Some(sides) = Sides::start(1).await else { return };
    sides.old.create(json!({ "name": "S", "allow_rollup_hdrs": true })).await;
    let stopped = Stopped::at(&sides, "switch S", r#""sealed":true"#).await;
    let mut sealed = sides.old.config("S").await;
    sealed["sealed"] = true.into();
    sides.old.call("STREAM.UPDATE.S", sealed).await;
    stopped.go_on().await.succeeds();
}

#[tokio::test]
async fn a_stream_stays_if_one_that_is_linked_to_it_cannot_follow() {
    let Some(sides) = Sides::start(1).await else { return };
    let sourcing = |name: &str, origins: &[&str]| {
        // nats-server allows a cycle only if the filters differ.
        let source = |origin: &&str| json!({ "name": origin, "filter_subject": origin });
        let sources = Vec::from_iter(origins.iter().map(source));
        json!({ "name": name, "sources": sources })
    };
    let cases = [
        ("A", json!({ "name": "QUEUE", "retention": "interest" }), "QUEUE is linked to it"),
        ("B", json!({ "name": "COUNT", "allow_msg_counter": true }), "COUNT is linked to it"),
        (
            "C",
            sourcing("ORPHAN", &["NONE"]),
            "ORPHAN is linked to it: it copies NONE, which is missing",
        ),
        ("D", sourcing("RING", &["SUM_D"]), "each of RING, SUM_D would have to follow another"),
    ];
    for (name, neighbour, why) in cases {
        let sum = sourcing(&format!("SUM_{name}"), &[name, neighbour["name"].as_str().unwrap()]);
        for config in [json!({ "name": name }), neighbour, sum] {
            sides.old.create(config).await;
        }
        sides.run(&format!("switch {name}")).await.fails(1, why);
        let status = sides.run("status").await.succeeds();
        let line = status.lines().find(|line| line.starts_with(&format!("{name} ")));
        assert_contains(line.expect("its line"), &format!("cannot be moved: {why}"));
    }
    assert_eq!(sides.new.call("STREAM.NAMES", Value::Null).await["total"], 0);
}

#[tokio::test]
async fn the_status_names_a_stream_that_does_not_respond() {
    let Some(mut sides) = Sides::start(3).await else { return };
    for (name, server) in [("KEPT", "s0"), ("LOST", "s2")] {
        sides.old.create(json!({ "name": name, "placement": { "tags": [server] } })).await;
    }
    sides.kill(2);
    let has_leader = async || sides.old.ask("STREAM.NAMES", Value::Null).await;
    eventually("a meta leader", has_leader).await;
    let status = sides.run("status").await.succeeds();
    assert_contains(status, "KEPT  on old\nLOST  does not respond on old");
}

#[tokio::test]
async fn what_cannot_move_is_refused_without_a_change() {
    let Some(sides) = Sides::start(1).await else { return };
    sides.new.create(json!({ "name": "TWICE", "subjects": ["taken.*"] })).await;
    let external = json!([{ "name": "O", "external": { "api": "$JS.far.API" } }]);
    let streams = [
        (json!({ "name": "COUNTER", "allow_msg_counter": true }), "a counter stream"),
        (json!({ "name": "JOBS", "allow_msg_schedules": true }), "its schedules"),
        (json!({ "name": "FAR", "sources": external }), "from another domain or account"),
        (json!({ "name": "INBOX", "subjects": ["_INBOX.a"] }), "overlaps _INBOX.>"),
        (
            json!({ "name": "TAKEN", "subjects": ["taken.a"] }),
            "TWICE on new takes its subject taken.a",
        ),
        (json!({ "name": "a\"b" }), "cannot be written in a mapping"),
        (json!({ "name": "$1" }), "cannot be written in a mapping"),
        (json!({ "name": "{{x}}", "subjects": ["x"] }), "cannot be written in a mapping"),
        (json!({ "name": "TWICE" }), "both old and new serve a stream of this name"),
    ];
    for (config, why) in streams {
        let name = config["name"].as_str().expect("a name");
        sides.old.create(config.clone()).await;
        let before = sides.old.config(name).await;
        for verb in ["mirror", "switch"] {
            sides.run(&format!("{verb} {name}")).await.fails(1, why);
        }
        assert_eq!(sides.old.config(name).await, before);
    }
    sides.old.create(json!({ "name": "READ", "retention": "interest" })).await;
    sides.old.attach("READ", "O", json!({ "ack_policy": "none", "mem_storage": true })).await;
    sides.run("switch READ").await.fails(1, "keeps messages for the ordered consumer O");
    assert_eq!(sides.new.call("STREAM.NAMES", Value::Null).await["streams"], json!(["TWICE"]));
    assert_contains(sides.run("mappings").await.stderr, "TWICE: both old and new serve");
    sides.run("sweep").await.fails(1, "TWICE: both old and new serve");
    assert_contains(sides.run("status").await.succeeds(), "COUNTER  on old, cannot be moved: ");
    sides.run("finish TAKEN").await.fails(1, "it has no retired copy");
    sides.run("switch NONE").await.fails(1, "neither old nor new has such a stream");
    sides.run("switch a.b").await.fails(2, "expected a name without dots");
    let server = format!("nats://{}", sides.address());
    let to = |domain| {
        jetwake(&["move", "--server", &server, "--from", "old", "--to", domain, "status"]).run()
    };
    to("old").fails(2, "expected another domain");
    to("mew").fails(1, "domain mew: check its name and the leaf connection: no responders\n");
    let mut through_new = sides.command_through(&sides.new_address(), "status");
    through_new.run().fails(1, "connect to a server of old");
}
