//! The unchanged watchers and ordered consumers of async-nats, when their server is killed or hangs.

use async_nats::jetstream::consumer::{DeliverPolicy, pull};
use async_nats::jetstream::{self, kv};
use futures_util::StreamExt;
use rustix::process::Signal;
use tokio::time::timeout;

use super::start_all;
use crate::Servers;
use crate::support::{PATIENCE, eventually};

#[tokio::test]
async fn watches_go_on_without_a_missed_heartbeat_or_update() {
    for signal in [Signal::KILL, Signal::STOP] {
        let mut servers = Servers::new();
        start_all(&mut servers, "").await;
        let config =
            kv::Config { bucket: "B".into(), history: 64, num_replicas: 3, ..Default::default() };
        let admin = jetstream::new(servers.client(0).await);
        let bucket =
            eventually("a bucket", async || admin.create_key_value(config.clone()).await).await;
        bucket.put("idle", "before".into()).await.unwrap();
        let leader = bucket.status().await.unwrap().info.cluster.unwrap().leader.unwrap();
        let leader: usize = leader[1..].parse().unwrap();

        let mut context = jetstream::new(servers.client((leader + 1) % 3).await);
        let bucket = eventually("the bucket", async || context.get_key_value("B").await).await;
        // Only the requests that are repeated give up early.
        context.set_timeout(std::time::Duration::from_secs(1));
        let hasty = eventually("the bucket", async || context.get_key_value("B").await).await;
        // The first has received nothing when its server goes, and so cannot name a position.
        let mut idle = bucket.watch("idle").await.unwrap();
        let mut busy = bucket.watch("busy").await.unwrap();
        let ordered = pull::OrderedConfig {
            filter_subject: "$KV.B.busy".into(),
            deliver_policy: DeliverPolicy::New,
            ..Default::default()
        };
        let pulled = bucket.stream.create_consumer(ordered).await.unwrap();
        let first_name = pulled.cached_info().name.clone();
        let host = pulled.cached_info().cluster.clone().unwrap().leader.unwrap();
        assert_eq!(host, format!("n{leader}"));
        let mut pulled = pulled.messages().await.unwrap();
        let mut last = bucket.put("busy", "before".into()).await.unwrap();
        assert_eq!(busy.next().await.unwrap().unwrap().revision, last);
        assert_eq!(pulled.next().await.unwrap().unwrap().info().unwrap().stream_sequence, last);

        servers.process(leader).signal(signal);
        let first = last + 1;
        for key in ["busy", "idle", "busy"] {
            last = eventually("a write", async || hasty.put(key, "after".into()).await).await;
        }
        // A write whose ack was lost is there twice.
        for revision in first..=last {
            let get = async || hasty.stream.get_raw_message(revision).await;
            if eventually("the message", get).await.subject.ends_with("idle") {
                let entry = timeout(PATIENCE, idle.next()).await.unwrap().unwrap();
                assert_eq!(entry.unwrap().revision, revision);
                continue;
            }
            // A watcher reports a missed heartbeat as an error.
            let entry = timeout(PATIENCE, busy.next()).await.unwrap().unwrap();
            assert_eq!(entry.unwrap().revision, revision);
            let message = timeout(PATIENCE, pulled.next()).await.unwrap().unwrap().unwrap();
            assert_eq!(message.info().unwrap().stream_sequence, revision);
            assert_ne!(message.info().unwrap().consumer, first_name);
        }
    }
}
