//! Order by key, dead letters and linearizable gets.
//!
//! The tests also print rates. To compare those, set `JETWAKE_MESSAGES` and `JETWAKE_KEYS`, and run an
//! optimized build with `--nocapture`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use async_nats::jetstream::AckKind;
use async_nats::jetstream::consumer::pull;
use futures_util::StreamExt;
use futures_util::future::{join_all, select_all};
use jetwake::internals::Random;
use serde_json::json;
use tokio::time::Instant;

use super::{context, ensure, eventually, filled, next};
use crate::support::{PATIENCE, env_number};

fn with_metadata(name: &str, key: &str, value: &str) -> pull::Config {
    let metadata = [(key.into(), value.into())].into();
    pull::Config { durable_name: Some(name.into()), metadata, ..Default::default() }
}

#[tokio::test]
async fn parallel_workers_get_each_key_in_order() {
    let Some((_rig, client, stream)) = filled(0, 0).await else { return };
    let (messages, keys) = (env_number("JETWAKE_MESSAGES", 400), env_number("JETWAKE_KEYS", 20));
    let (context, mut random) = (context(&client), Random::new(1));
    for first in (0..messages).step_by(1000) {
        let mut acks = Vec::new();
        for _ in first..messages.min(first + 1000) {
            let subject = format!("s.{}", random.below(keys));
            acks.push(context.publish(subject, vec![0; 128].into()).await.unwrap());
        }
        for ack in acks {
            ack.await.unwrap();
        }
    }
    for (name, key) in [("unordered", "unused"), ("ordered", "jetwake.order_by")] {
        let consumer = stream.create_consumer(with_metadata(name, key, "subject")).await.unwrap();
        let (last, count, start) = (RefCell::new(BTreeMap::new()), Cell::new(0), Instant::now());
        let work = async || {
            let mut deliveries = consumer.messages().await.unwrap();
            while count.get() < messages {
                let message = deliveries.next().await.unwrap().unwrap();
                let sequence = message.info().unwrap().stream_sequence;
                let before = last.borrow_mut().insert(message.subject.to_string(), sequence);
                assert!(
                    name == "unordered" || before < Some(sequence),
                    "{sequence} after {before:?}"
                );
                count.set(count.get() + 1);
                message.ack().await.unwrap();
            }
        };
        let workers = select_all((0..4).map(|_| Box::pin(work())));
        let patience = PATIENCE + Duration::from_millis(messages as u64);
        tokio::time::timeout(patience, workers).await.expect("all messages arrive");
        println!("{name}: {:.0} messages/s", messages as f64 / start.elapsed().as_secs_f64());
    }
}

#[tokio::test]
async fn a_terminated_message_arrives_as_a_dead_letter() {
    let Some((rig, client, stream)) = filled(1, 8).await else { return };
    let consumer = stream.create_consumer(with_metadata("C", "jetwake.dead_letter", "dead"));
    let message = next(&mut consumer.await.unwrap().messages().await.unwrap()).await;
    message.ack_with(AckKind::Term).await.unwrap();
    eventually("the letter waits", async || {
        let metrics: String = (0..3).map(|node| rig.http_get(node, "/metrics").1).collect();
        ensure(metrics.contains("jetwake_letters_waiting{consumer=\"S.C\"} 1\n"), metrics)
    })
    .await;
    rig.create(&client, json!({ "name": "DEAD", "subjects": ["dead"], "num_replicas": 3 })).await;
    let dead = context(&client).get_stream("DEAD").await.unwrap();
    let reader = dead.create_consumer(pull::Config::default()).await.unwrap();
    let letter = next(&mut reader.messages().await.unwrap()).await;
    let field = |name| letter.headers.as_ref().unwrap().get(name).unwrap().as_str();
    assert_eq!(letter.payload, message.payload);
    assert_eq!(["Jetwake-Dead-Subject", "Jetwake-Dead-Reason"].map(field), ["s.1", "terminated"]);
}

#[tokio::test]
async fn every_replica_returns_the_last_write_of_a_linearizable_bucket() {
    let Some((rig, client, _)) = filled(0, 0).await else { return };
    let (context, gets) = (context(&client), env_number("JETWAKE_MESSAGES", 320));
    for linearizable in ["false", "true"] {
        let config = json!({
            "name": format!("KV_{linearizable}"), "subjects": [format!("$KV.{linearizable}.>")],
            "num_replicas": 3, "allow_direct": true, "max_msgs_per_subject": 1,
            "metadata": { "jetwake.linearizable": linearizable },
        });
        rig.create(&client, config).await;
        let bucket = context.get_key_value(linearizable).await.unwrap();
        for _ in 0..30 {
            let revision = bucket.put("key", "value".into()).await.unwrap();
            let found = bucket.entry("key").await.unwrap().map(|entry| entry.revision);
            assert!(
                linearizable == "false" || found == Some(revision),
                "{found:?} after {revision}"
            );
        }
        let read = async || {
            for _ in 0..gets / 32 {
                assert_eq!(bucket.get("key").await.unwrap().unwrap(), "value");
            }
        };
        let start = Instant::now();
        join_all((0..32).map(|_| read())).await;
        let rate = gets as f64 / start.elapsed().as_secs_f64();
        println!("linearizable={linearizable}: {rate:.0} gets/s");
    }
}
