//! The `nats` tool backs a stream up from a real JetStream and restores it into jetwake, and back.

use std::path::Path;
use std::process::Command;

use async_nats::jetstream::{self, AckKind, consumer::PullConsumer};
use async_nats::{Client, HeaderMap};
use futures_util::StreamExt;
use serde_json::{Value, json};

use super::bed::{api, create, nats_tool, publish};
use super::rig::{Layout, Rig};
use crate::support::{Run, assert_contains, noise, tempdir};

const MESSAGES: u64 = 60;
const DELETED: [u64; 5] = [1, 2, 30, 31, MESSAGES];

/// Runs the tool with a directory as its last argument, and returns its error output if it fails.
async fn nats(rig: &Rig, command: &str, directory: &Path) -> Result<(), String> {
    let (home, mut tool) = (tempdir(), Command::new(nats_tool().expect("Go was found before")));
    tool.env("HOME", home.path()).env("XDG_CONFIG_HOME", home.path());
    tool.args(["--server", &rig.url(0), "--timeout", "30s"]).args(command.split(' '));
    tool.arg(directory).run_async().await.result().map(drop)
}

async fn ask(client: &Client, subject: &str, request: Value) -> Value {
    api(client, subject, &request).await.unwrap_or_else(|error| panic!("{subject}: {error}"))
}

async fn consumer(client: &Client) -> PullConsumer {
    jetstream::new(client.clone()).get_consumer_from_stream("C", "S").await.expect("a consumer")
}

/// Creates a stream with gaps, and a consumer with acknowledged, pending and redelivered messages.
async fn fill(client: &Client) {
    ask(client, "STREAM.CREATE.S", json!({"name": "S", "subjects": ["s.>"]})).await;
    let mut random = jetwake::internals::Random::new(1);
    for number in 1..=MESSAGES {
        let payload = noise(&mut random, number as usize * 800);
        let mut headers = HeaderMap::new();
        if number % 2 == 0 {
            headers.insert("Nats-Msg-Id", number.to_string());
        }
        let subject = format!("s.{}", number % 3);
        client.request_with_headers(subject, headers, payload.into()).await.expect("an ack");
    }
    for sequence in DELETED {
        ask(client, "STREAM.MSG.DELETE.S", json!({"seq": sequence})).await;
    }
    let hour = 3_600_000_000_000_u64;
    let pull = json!({"durable_name": "C", "ack_policy": "explicit", "ack_wait": hour});
    let push = json!({"deliver_subject": "push", "filter_subject": "s.1", "deliver_policy": "last",
        "inactive_threshold": hour});
    for (name, config) in [("C", pull), ("P", push)] {
        let request = json!({"stream_name": "S", "config": config});
        ask(client, &format!("CONSUMER.CREATE.S.{name}"), request).await;
    }
    let consumer = consumer(client).await;
    for ack in
        [AckKind::Ack, AckKind::Progress, AckKind::Ack, AckKind::Nak(None), AckKind::Progress]
    {
        let mut batch = consumer.batch().max_messages(1).messages().await.expect("a pull");
        let message = batch.next().await.expect("a message").expect("no error");
        message.double_ack_with(ack).await.expect("a confirmation");
    }
}

/// Everything about the stream and its consumers that a backup must keep.
async fn contents(client: &Client) -> Vec<Value> {
    let mut info = ask(client, "STREAM.INFO.S", json!({"deleted_details": true})).await;
    // Neither keeps the time of a deleted last message.
    info["state"]["last_ts"].take();
    let mut all = vec![info["state"].take()];
    for name in ["C", "P"] {
        let mut info = ask(client, &format!("CONSUMER.INFO.S.{name}"), json!({})).await;
        // nats-server makes a named ephemeral consumer durable while it restores it.
        for field in ["metadata", "durable_name"] {
            info["config"][field].take();
        }
        for position in ["delivered", "ack_floor"] {
            info[position]["last_active"].take();
        }
        let fields = [
            "config",
            "delivered",
            "ack_floor",
            "num_ack_pending",
            "num_redelivered",
            "num_pending",
        ];
        all.extend(fields.map(|field| json!({field: info[field]})));
    }
    for sequence in (1..=MESSAGES).filter(|sequence| !DELETED.contains(sequence)) {
        all.push(ask(client, "STREAM.MSG.GET.S", json!({"seq": sequence})).await);
    }
    all
}

async fn assert_contents(client: &Client, expected: &[Value]) {
    for (found, expected) in contents(client).await.iter().zip(expected) {
        assert_eq!(found, expected);
    }
}

#[tokio::test]
async fn a_backup_of_either_restores_into_the_other() {
    let Some(real) = Rig::start(Layout::nats(1)).await else { return };
    let Some(mut ours) = Rig::start(Layout::jetwake(3)).await else { return };
    let (of_real, of_ours) = (real.client(0).await, ours.client(0).await);
    let directory = tempdir();
    let (first, second) = (directory.path().join("first"), directory.path().join("second"));
    fill(&of_real).await;
    let expected = contents(&of_real).await;
    nats(&real, "stream backup S", &first).await.expect("a backup");
    create(&of_ours, &json!({"name": "PROBE", "num_replicas": 3})).await;

    let file = first.join("stream.arc.s2");
    let archive = std::fs::read(&file).expect("an archive");
    std::fs::write(&file, &archive[..archive.len() - 1]).expect("a writable file");
    let error = nats(&ours, "stream restore --replicas 3", &first).await.expect_err("truncated");
    assert_contains(error, &format!("at byte {} of the backup (after message", archive.len() - 1));
    std::fs::write(&file, &archive).expect("a writable file");
    nats(&ours, "stream restore --replicas 3", &first).await.expect("a restore");
    (0..3).for_each(|node| ours.kill(node));
    ours.run_all();
    for subject in ["STREAM.INFO.S", "CONSUMER.INFO.S.C", "CONSUMER.INFO.S.P"] {
        ours.leader_in(&of_ours, subject).await;
    }
    assert_contents(&of_ours, &expected).await;

    nats(&ours, "stream backup S --check --chunk-size 16KiB", &second).await.expect("a backup");
    nats(&ours, "backup validate", &second).await.expect("a valid backup");
    ask(&of_real, "STREAM.DELETE.S", json!({})).await;
    nats(&real, "stream restore --replicas 1", &second).await.expect("a restore");
    assert_contents(&of_real, &expected).await;
    for client in [&of_real, &of_ours] {
        assert_eq!(publish(client, "s.1", "next").await.expect("an ack")["seq"], MESSAGES + 1);
    }
}
