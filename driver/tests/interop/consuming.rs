//! Consumers, key-value buckets and object stores, as async-nats uses them.

mod extensions;
mod promises;
mod volume;

use async_nats::jetstream::consumer::{AckPolicy, pull, push};
use async_nats::jetstream::stream::Stream;
use async_nats::jetstream::{self, AckKind, Context, kv, object_store};
use async_nats::{Client, RequestErrorKind};
use futures_util::StreamExt;
use jetwake::ids::GroupName;
use jetwake_tokio::disk::Disk;
use serde_json::json;
use tokio::io::AsyncReadExt;

use super::bed::{api, granted};
use super::rig::{Layout, Rig};
use crate::support::{PATIENCE, ensure, env_number, eventually, json_lines, node_name};

/// Three servers with the stream `S`, which has so many messages of so many bytes on `s.0` and `s.1`.
async fn filled(messages: u64, bytes: usize) -> Option<(Rig, Client, Stream)> {
    // The meta group's log would otherwise grow in memory with each consumer.
    let layout = Layout { flags: &["--limit", "log_before_snapshot=256KiB"], ..Layout::jetwake(3) };
    let rig = Rig::start(layout).await?;
    let client = rig.client(0).await;
    rig.create(&client, json!({ "name": "S", "subjects": ["s.>"], "num_replicas": 3 })).await;
    let context = context(&client);
    let mut acks = Vec::new();
    for sequence in 1..=messages {
        let payload = format!("{sequence:0bytes$}");
        acks.push(context.publish(format!("s.{}", sequence % 2), payload.into()).await.unwrap());
    }
    for ack in acks {
        ack.await.unwrap();
    }
    Some((rig, client, context.get_stream("S").await.unwrap()))
}

fn context(client: &Client) -> Context {
    let mut context = jetstream::new(client.clone());
    context.set_timeout(PATIENCE);
    context
}

async fn next<T, E: std::fmt::Debug>(
    items: &mut (impl futures_util::Stream<Item = Result<T, E>> + Unpin),
) -> T {
    let item = tokio::time::timeout(PATIENCE, items.next()).await.expect("an item in time");
    item.expect("another item").expect("no error")
}

/// The stream sequence of a message, after a check of its subject and payload.
fn sequence(message: &jetstream::Message) -> u64 {
    let sequence = message.info().unwrap().stream_sequence;
    assert_eq!(message.subject.as_str(), format!("s.{}", sequence % 2));
    assert_eq!(String::from_utf8_lossy(&message.payload).parse(), Ok(sequence));
    sequence
}

#[tokio::test]
async fn pull_push_and_ordered_consumers_receive_every_match() {
    // Enough bytes for flow control.
    let Some((_rig, client, stream)) = filled(600, 8192).await else { return };
    let config = pull::Config { durable_name: Some("pull".into()), ..Default::default() };
    let mut consumer = stream.create_consumer(config).await.unwrap();
    assert_eq!(consumer.cached_info().num_pending, 600);
    let mut batch = consumer.fetch().max_messages(2).messages().await.unwrap();
    next(&mut batch).await.double_ack().await.unwrap();
    next(&mut batch).await.double_ack_with(AckKind::Nak(None)).await.unwrap();
    let mut messages = consumer.messages().await.unwrap();
    for expected in 2..=600 {
        let message = next(&mut messages).await;
        assert_eq!(sequence(&message), expected);
        assert_eq!(message.info().unwrap().pending, 600 - expected);
        match expected {
            600 => message.double_ack().await.unwrap(),
            _ => message.ack().await.unwrap(),
        }
    }
    let info = consumer.info().await.unwrap();
    assert_eq!((info.ack_floor.stream_sequence, info.num_ack_pending), (600, 0));

    let config = push::Config {
        deliver_subject: client.new_inbox(),
        deliver_group: Some("workers".into()),
        filter_subject: "s.0".into(),
        ack_policy: AckPolicy::All,
        max_ack_pending: 50,
        ..Default::default()
    };
    let consumer = stream.create_consumer(config).await.unwrap();
    let mut messages = consumer.messages().await.unwrap();
    for expected in (2..=600).step_by(2) {
        let message = next(&mut messages).await;
        assert_eq!(sequence(&message), expected);
        message.ack().await.unwrap();
    }

    let config = push::OrderedConfig { deliver_subject: client.new_inbox(), ..Default::default() };
    let mut pushed = stream.create_consumer(config).await.unwrap().messages().await.unwrap();
    let config = pull::OrderedConfig::default();
    let mut pulled = stream.create_consumer(config).await.unwrap().messages().await.unwrap();
    for expected in 1..=600 {
        for message in [next(&mut pushed).await, next(&mut pulled).await] {
            assert_eq!(sequence(&message), expected);
            assert_eq!(message.info().unwrap().consumer_sequence, expected, "it was not replaced");
        }
    }
}

/// `JETWAKE_ORDERED_CONSUMERS` sets their number.
#[tokio::test]
async fn dropped_ordered_consumers_leave_nothing_behind() {
    let count = env_number("JETWAKE_ORDERED_CONSUMERS", 24);
    let Some((mut rig, client, _)) = filled(1, 8).await else { return };
    let read_and_drop = async |number: usize| {
        let inbox = client.new_inbox();
        let mut messages = client.subscribe(inbox.clone()).await.unwrap();
        let config = json!({
            "name": format!("O{number}"), "deliver_subject": inbox, "ack_policy": "none",
            "max_deliver": 1, "mem_storage": true, "num_replicas": 1, "flow_control": true,
            "idle_heartbeat": 5_000_000_000_u64, "inactive_threshold": 1_000_000_000,
        });
        let request = json!({ "stream_name": "S", "config": config });
        let info = granted(&client, &format!("CONSUMER.CREATE.S.O{number}"), &request).await;
        let message = tokio::time::timeout(PATIENCE, messages.next()).await.unwrap().unwrap();
        assert_eq!(message.subject.as_str(), "s.1");
        // Only the node names the group of a single replica.
        let mut group = None;
        if number.is_multiple_of(21) {
            let node = (0..3).find(|node| info["cluster"]["leader"] == node_name(*node)).unwrap();
            let consumer = format!("S.O{number}");
            let own = async || rig.jetwake(&["info", &consumer, "--json"], &[node]).await;
            let own = &json_lines(&eventually("the consumer's group", own).await)[0];
            group = GroupName::new(own["cluster"]["raft_group"].as_str().expect("a group")).ok();
        }
        // The others expire.
        if number.is_multiple_of(2) {
            let _ = api(&client, &format!("CONSUMER.DELETE.S.O{number}"), &json!({})).await;
        }
        group
    };
    let (mut groups, mut memory) = (Vec::new(), Vec::new());
    for quarter in 0..4 {
        let numbers = futures_util::stream::iter(count * quarter / 4..count * (quarter + 1) / 4);
        let sampled = numbers.map(&read_and_drop).buffer_unordered((count / 10).clamp(1, 32));
        groups.extend(sampled.collect::<Vec<_>>().await.into_iter().flatten());
        memory.push(rig.memory("VmRSS") >> 10);
    }
    eprintln!("KiB of memory in all nodes, after each quarter of the consumers: {memory:?}");
    // A short run ends before the allocator's memory has settled.
    assert!(count < 5000 || memory[3] < memory[1] + 3000);
    for node in 0..3 {
        eventually("no consumer is left", async || {
            let (_, metrics) = rig.http_get(node, "/metrics");
            let mut lines = metrics.lines().filter(|line| line.contains("kind=\"consumer\""));
            let is_zero = |line: &str| line.ends_with(" 0");
            ensure(lines.next().is_some_and(is_zero) && lines.all(is_zero), metrics)
        })
        .await;
    }
    let pull = client.request("$JS.API.CONSUMER.MSG.NEXT.S.O1", "".into()).await;
    assert_eq!(pull.unwrap_err().kind(), RequestErrorKind::NoResponders);
    for node in 0..3 {
        rig.stop(node);
        let (_disk, opened) = Disk::open(&rig.dir(node), &groups, drop).unwrap();
        assert!(!opened.is_empty() && opened.iter().all(|disk| disk.is_blank()), "{opened:?}");
    }
}

#[tokio::test]
async fn key_value_buckets_and_object_stores_work() {
    let Some(rig) = Rig::start(Layout::jetwake(3)).await else { return };
    let context = context(&rig.client(0).await);
    let config =
        kv::Config { bucket: "B".into(), history: 5, num_replicas: 3, ..Default::default() };
    let bucket = context.create_key_value(config).await.unwrap();
    let mut changes = bucket.watch_all().await.unwrap();
    assert_eq!(bucket.create("a", "1".into()).await.unwrap(), 1);
    assert!(bucket.create("a", "2".into()).await.is_err());
    assert_eq!(bucket.update("a", "2".into(), 1).await.unwrap(), 2);
    assert!(bucket.update("a", "3".into(), 1).await.is_err());
    bucket.put("b", "1".into()).await.unwrap();
    bucket.put("c", "1".into()).await.unwrap();
    bucket.delete("b").await.unwrap();
    for expected in ["a Put", "a Put", "b Put", "c Put", "b Delete"] {
        let entry = next(&mut changes).await;
        assert_eq!(format!("{} {:?}", entry.key, entry.operation), expected);
    }
    // Any replica may answer a get, and it may lag.
    eventually("the value", async || match bucket.get("a").await {
        Ok(Some(value)) if value == "2" => Ok(()),
        other => Err(other),
    })
    .await;
    let keys = bucket.keys().await.unwrap().map(Result::unwrap);
    assert_eq!(keys.collect::<Vec<_>>().await, ["a", "c"]);
    let history = async || {
        let entries = bucket.history("a").await.unwrap();
        entries.map(|entry| entry.unwrap().revision).collect::<Vec<_>>().await
    };
    assert_eq!(history().await, [1, 2]);
    assert_eq!(next(&mut bucket.watch_with_history("a").await.unwrap()).await.value, "2");
    bucket.purge("a").await.unwrap();
    assert_eq!(history().await, [6]);

    let config = object_store::Config { bucket: "O".into(), num_replicas: 3, ..Default::default() };
    let mut store = context.create_object_store(config).await.unwrap();
    let mut changes = store.watch().await.unwrap();
    let content: Vec<u8> = (0..3_000_000_u32).map(|at| (at % 251) as u8).collect();
    store.put("large", &mut &content[..]).await.unwrap();
    store.put("small", &mut &b"text"[..]).await.unwrap();
    assert_eq!(next(&mut changes).await.name, "large");
    let mut read = Vec::new();
    store.get("large").await.unwrap().read_to_end(&mut read).await.unwrap();
    assert!(read == content);
    store.delete("large").await.unwrap();
    let names = store.list().await.unwrap().map(|info| info.unwrap().name);
    assert_eq!(names.collect::<Vec<_>>().await, ["small"]);
    store.seal().await.unwrap();
    assert!(store.put("late", &mut &b"text"[..]).await.is_err());
}
