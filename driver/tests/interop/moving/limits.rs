//! Limits of streams and servers that a mirror cannot simply inherit.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::clients::{Ledger, consume, fill, publish};
use super::sides::Sides;
use super::tripwire::Stopped;
use crate::support::assert_contains;

const HOUR: u64 = 3_600_000_000_000;

#[tokio::test]
async fn a_limited_stream_with_a_purged_end_keeps_its_messages() {
    let Some(sides) = Sides::start(1).await else { return };
    let (old, client) = (&sides.old, sides.old_client().await);
    let limits = [
        json!({ "name": "BYTES", "max_bytes": 2_000, "max_age": HOUR }),
        json!({ "name": "REFUSING", "max_bytes": 2_000, "discard": "new" }),
        json!({ "name": "COUNT", "max_msgs": 25, "max_age": HOUR }),
    ];
    for mut config in limits {
        let name = config["name"].as_str().expect("a name").to_owned();
        config["subjects"] = json!([format!("{name}.*")]);
        old.create(config).await;
        fill(&client, &format!("{name}.kept"), 20).await;
        for _ in 0..10 {
            let purged = format!("{name}.purged");
            fill(&client, &purged, 5).await;
            old.call(&format!("STREAM.PURGE.{name}"), json!({ "filter": purged })).await;
        }
        let before = (old.contents(&name).await, old.config(&name).await);
        assert_eq!((before.0.0, before.0.1.len()), (70, 20));
        sides.run(&format!("mirror {name}")).await.succeeds();
        assert_contains(sides.run("status").await.succeeds(), "with a lag of 0");
        sides.run(&format!("switch {name}")).await.succeeds();
        assert_eq!((sides.new.contents(&name).await, sides.new.config(&name).await), before);
    }
}

#[tokio::test]
async fn a_message_that_the_mirror_drops_just_before_the_pause_stops_the_switch() {
    let Some(sides) = Sides::start(1).await else { return };
    let (old, client) = (&sides.old, sides.old_client().await);
    // The mirror still has message 3 when message 4 arrives, so its limit removes another.
    let limits = [
        (json!({ "name": "AGED", "max_msgs": 3, "max_age": HOUR }), 1),
        (json!({ "name": "KEYED", "max_msgs_per_subject": 2 }), 2),
    ];
    for (mut config, dropped) in limits {
        let name = config["name"].as_str().expect("a name").to_owned();
        config["subjects"] = json!([format!("{name}.*")]);
        old.create(config).await;
        fill(&client, &format!("{name}.a"), 1).await;
        fill(&client, &format!("{name}.b"), 2).await;
        let stopped = Stopped::at(&sides, &format!("switch {name}"), "jetwake-move.config").await;
        old.call(&format!("STREAM.MSG.DELETE.{name}"), json!({ "seq": 3 })).await;
        fill(&client, &format!("{name}.b"), 1).await;
        let lack = format!("lacks 1 of its messages, from sequence {dropped} on");
        stopped.go_on().await.fails(1, &lack);
        assert_eq!(old.contents(&name).await.1.len(), 3);
    }
}

#[tokio::test]
async fn a_stream_whose_messages_expire_all_the_time_is_switched() {
    let Some(sides) = Sides::start(1).await else { return };
    let client = sides.old_client().await;
    sides.old.create(json!({ "name": "S", "max_age": 300_000_000 })).await;
    let publisher = async || {
        for _ in 0..200 {
            fill(&client, "S", 1).await;
            sleep(Duration::from_millis(2)).await;
        }
    };
    publisher().await;
    for verb in ["switch S", "undo S"] {
        tokio::join!(sides.run(verb), publisher()).0.succeeds();
    }
    assert_eq!(fill(&client, "S", 1).await, 601);
}

#[tokio::test]
async fn a_replicated_stream_whose_first_message_is_always_replaced_moves_back() {
    let Some(sides) = Sides::start(3).await else { return };
    let (client, mut ledger) = (sides.old_client().await, Ledger::default());
    sides.old.create(json!({ "name": "S", "max_msgs_per_subject": 1, "num_replicas": 3 })).await;
    let config = sides.old.config("S").await;
    for _ in 0..4 {
        sides.run("switch S").await.succeeds();
        ledger.during(&client, "S", sides.run("undo S")).await.succeeds();
        assert_eq!(sides.old.config("S").await, config);
    }
}

#[tokio::test]
async fn a_stream_whose_limits_would_hinder_a_mirror_is_copied() {
    let Some(sides) = Sides::start(1).await else { return };
    let (old, client, moved) = (&sides.old, sides.old_client().await, sides.new_client().await);
    let (limited, consumers) = ("an interest stream with a size limit", "a stream with consumer");
    let streams = [
        (json!({ "name": "COUNT", "retention": "interest", "max_msgs": 1_000 }), limited),
        (json!({ "name": "BYTES", "retention": "interest", "max_bytes": 9_000 }), limited),
        (json!({ "name": "KEYS", "retention": "interest", "max_msgs_per_subject": 9 }), limited),
        (json!({ "name": "ACKS", "consumer_limits": { "max_ack_pending": 9 } }), consumers),
    ];
    for (config, why) in streams {
        let name = config["name"].as_str().expect("a name");
        old.create(config.clone()).await;
        old.declare(name, "C", json!({})).await;
        fill(&client, name, 3).await;
        let before = (old.contents(name).await, old.config(name).await);
        let printed = sides.run(&format!("mirror {name}")).await.succeeds();
        assert_contains(printed, &format!("{name}: is {why}"));
        assert_eq!(old.consumer_names(name).await, json!(["C"]));
        sides.run(&format!("switch {name}")).await.succeeds();
        assert_eq!((sides.new.contents(name).await, sides.new.config(name).await), before);
        assert_eq!(consume(&moved, name, "C", 3).await, [1, 2, 3]);
    }
}

#[tokio::test]
async fn a_message_above_a_lowered_max_msg_size_is_mirrored() {
    let Some(sides) = Sides::start(1).await else { return };
    let (old, new) = (&sides.old, &sides.new);
    old.create(json!({ "name": "S" })).await;
    publish(&old.client, "S", None, &"x".repeat(500)).await;
    old.call("STREAM.UPDATE.S", json!({ "name": "S", "max_msg_size": 100 })).await;
    let before = (old.contents("S").await, old.config("S").await);
    sides.run("switch S").await.succeeds();
    assert_eq!((new.contents("S").await, new.config("S").await), before);
    sides.run("undo S").await.succeeds();
    assert_eq!((old.contents("S").await, old.config("S").await), before);
}

async fn a_smaller_max_payload_on_the_new_side_is_refused_by(verb: &str) {
    let Some(sides) = Sides::start_with(1, "max_payload: 4MB\n").await else { return };
    sides.old.create(json!({ "name": "S" })).await;
    publish(&sides.old.client, "S", None, &"x".repeat(2_000_000)).await;
    sides.run(&format!("{verb} S")).await.fails(1, "give its servers a max_payload of 4194304");
    assert_eq!(sides.new.call("STREAM.NAMES", Value::Null).await["total"], 0);
}

test_cases!(a_smaller_max_payload_on_the_new_side_is_refused_by: mirror = "mirror", switch = "switch");
