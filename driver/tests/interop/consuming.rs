//! Consumers, key-value buckets and object stores, as async-nats uses them.

use std::collections::BTreeSet;
use std::time::Duration;

use async_nats::Client;
use async_nats::jetstream::consumer::{AckPolicy, pull, push};
use async_nats::jetstream::stream::Stream;
use async_nats::jetstream::{self, AckKind, Context, kv, object_store};
use futures_util::StreamExt;
use serde_json::json;
use tokio::io::AsyncReadExt;

use super::bed::PATIENCE;
use super::leaf::{Rig, eventually, name};

/// Three nodes with the stream `S`, which has so many messages of so many bytes on `s.0` and `s.1`.
async fn filled(messages: u64, bytes: usize) -> Option<(Rig, Client, Stream)> {
    let rig = Rig::start(3).await?;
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

/// `JETWAKE_CONSUMER_KILLS` sets the number of rounds.
#[tokio::test]
async fn a_durable_consumer_loses_and_repeats_nothing_when_its_leader_is_killed() {
    let rounds = std::env::var("JETWAKE_CONSUMER_KILLS").map_or(1, |n| n.parse().unwrap());
    let total = (rounds + 1) * 40;
    let Some((mut rig, _client, stream)) = filled(total, 8).await else { return };
    let config = pull::Config {
        durable_name: Some("C".into()),
        ack_wait: Duration::from_secs(1),
        ..Default::default()
    };
    let consumer = stream.create_consumer(config).await.unwrap();
    let (mut acked, mut confirmed, mut kills) = (BTreeSet::new(), BTreeSet::new(), 0);
    while (acked.len() as u64) < total {
        let mut batch = eventually("a message", async || {
            let batch = consumer.batch().max_messages(10).expires(Duration::from_millis(300));
            let batch: Vec<_> = batch.messages().await?.collect().await;
            let batch: Vec<_> = batch.into_iter().map_while(Result::ok).collect();
            if batch.is_empty() { Err(async_nats::Error::from("none")) } else { Ok(batch) }
        })
        .await;
        for message in &batch {
            assert!(!confirmed.contains(&sequence(message)), "a confirmed message came again");
        }
        if kills < rounds && acked.len() as u64 >= kills * 40 + 20 {
            let leader = eventually("a leader", async || {
                let info = consumer.get_info().await.map_err(|error| error.to_string())?;
                let leader = info.cluster.and_then(|cluster| cluster.leader);
                (0..3).find(|node| Some(name(*node)) == leader).ok_or(format!("{leader:?}"))
            })
            .await;
            // One message stays unacknowledged, and the other acks race with the kill.
            batch.pop();
            for message in batch.drain(..) {
                message.ack().await.unwrap();
                acked.insert(sequence(&message));
            }
            rig.kill(leader);
            rig.run(leader);
            kills += 1;
        }
        for message in batch {
            acked.insert(sequence(&message));
            if let Ok(Ok(())) =
                tokio::time::timeout(Duration::from_secs(2), message.double_ack()).await
            {
                confirmed.insert(sequence(&message));
            }
        }
    }
    assert!(kills > 0 && confirmed.len() as u64 > total / 2, "{kills} {confirmed:?}");
}

#[tokio::test]
async fn key_value_buckets_and_object_stores_work() {
    let Some(rig) = Rig::start(3).await else { return };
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
