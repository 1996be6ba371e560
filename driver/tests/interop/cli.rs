//! The unchanged `nats` command line tool, on configured streams and on `jetwake serve`.

use std::process::Command;

use serde_json::{Value, json};

use super::bed::{Bed, Plan, Release, nats_tool};
use super::clients::serve_orders_and_bills;
use super::nodes::Nodes;
use super::rig::{Layout, Rig};
use crate::support::{Run, assert_contains, tempdir};

#[tokio::test]
async fn the_nats_tool_publishes_to_configured_streams_and_shows_them() {
    let Some(bed) = Bed::start(&Plan::plain(Release::Newest)).await else { return };
    let _nodes = Nodes::start(&bed).await;
    publish_and_show(&bed.url(0));
}

#[tokio::test]
async fn the_nats_tool_publishes_to_created_streams_and_shows_them() {
    let Some((rig, _)) = serve_orders_and_bills().await else { return };
    publish_and_show(&rig.url(0));
}

fn publish_and_show(url: &str) {
    let (program, home) = (nats_tool().expect("Go was found before"), tempdir());
    let run = |words: &str| {
        let mut nats = Command::new(&program);
        nats.env("HOME", home.path()).env("XDG_CONFIG_HOME", home.path());
        nats.args(["--server", url, "--user", "app", "--password", "app"]);
        nats.args(words.split(' ')).run()
    };
    let prints = |words: &str, parts: &[&str]| {
        let ended = run(words);
        ended.succeeds();
        parts.iter().for_each(|part| assert_contains(ended.printed(), part));
    };
    let parse = |words| serde_json::from_str::<Value>(&run(words).succeeds()).expect(words);

    prints("pub orders.new one", &[]);
    let with_id = "pub --jetstream -H Nats-Msg-Id:2 orders.new two";
    prints(with_id, &["Stored in Stream: ORDERS Sequence: 2"]);
    prints(with_id, &["Sequence: 2 Duplicate: true"]);
    assert_eq!(parse("req --raw orders.old three"), json!({"stream": "ORDERS", "seq": 3}));

    let state = &parse("stream info ORDERS --json")["state"];
    assert_eq!([&state["messages"], &state["last_seq"]], [3, 3], "{state}");
    let info = ["Subjects: orders.>", "Replicas: 3", "Leader: n", "Messages: 3"];
    prints("stream info ORDERS", &info);
    let second = parse("stream get ORDERS 2 --json");
    assert_eq!([&second["subject"], &second["data"]], ["orders.new", "dHdv"]);
    prints("stream get ORDERS --last-for orders.old", &["Item: ORDERS#3", "three"]);
    prints("stream ls --names", &["ORDERS", "BILLS"]);

    prints("stream rmm ORDERS 2 --force", &[]);
    run("stream get ORDERS 2").fails(1, "no message found");
    prints("stream purge ORDERS --keep 1 --force", &["Purged 1 messages from ORDERS"]);
}

#[tokio::test]
async fn a_trace_shows_the_stream_and_stores_only_when_it_delivers() {
    let Some(program) = nats_tool() else { return };
    let Some(rig) = Rig::start(Layout::jetwake(1)).await else { return };
    rig.create(&rig.client(0).await, json!({"name": "TRACED", "subjects": ["t.*"]})).await;
    let home = tempdir();
    let run = async |words: &str| {
        let mut nats = Command::new(&program);
        nats.env("HOME", home.path()).env("XDG_CONFIG_HOME", home.path());
        nats.args(["--server", &rig.url(0)]).args(words.split(' ')).run_async().await.succeeds()
    };
    for (words, stored) in [("trace t.a x", 0), ("trace --deliver t.a x", 1)] {
        let trace = run(words).await;
        assert_contains(&trace, "--J JetStream");
        assert_contains(&trace, "stream:\"TRACED\"");
        let info: Value =
            serde_json::from_str(&run("stream info TRACED --json").await).expect("JSON");
        assert_eq!(info["state"]["messages"], stored, "{words}");
    }
}
