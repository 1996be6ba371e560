//! The handle of a server in this process, beside a NATS client on a real socket.

use std::time::Duration;

use async_nats::jetstream::consumer::{PullConsumer, pull};
use async_nats::jetstream::{self, Context, Message, stream};
use futures_util::StreamExt;
use jetwake::wire::{AckPolicy, ConsumerConfig, StreamConfig};
use jetwake_serve::{Config, HandleError, Server};
use tokio::time::timeout;

/// The time after which a test fails instead of hanging.
const PATIENCE: Duration = Duration::from_secs(60);

async fn connect(server: &Server) -> Context {
    jetstream::new(async_nats::connect(server.url()).await.unwrap())
}

async fn pull_one(consumer: &PullConsumer) -> Message {
    let mut batch = consumer.batch().max_messages(1).expires(PATIENCE).messages().await.unwrap();
    batch.next().await.expect("a delivery").unwrap()
}

#[tokio::test]
async fn a_handle_and_a_nats_client_share_a_stream_and_a_consumer() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(Config::in_directory(dir.path())).await.unwrap();
    let handle = server.jetstream().expect("JetStream is on");
    let client = connect(&server).await;

    let stream = handle.create_stream(&StreamConfig::new("JOBS", ["jobs.>".into()])).await.unwrap();
    let config = ConsumerConfig {
        durable_name: "worker".into(),
        ack_policy: AckPolicy::Explicit,
        ..ConsumerConfig::default()
    };
    let of_handle = handle.create_consumer("JOBS", &config).await.unwrap();
    let mut of_client: PullConsumer =
        client.get_consumer_from_stream("worker", "JOBS").await.unwrap();

    // Both sides draw from one sequence.
    let first = client.publish("jobs.a", "from the client".into()).await.unwrap().await.unwrap();
    let second = stream.publish("jobs.b", "from the handle").await.unwrap();
    assert_eq!((first.sequence, second.sequence.get()), (1, 2));

    // Each side receives the other's message, and neither receives one that the other holds.
    let delivery = timeout(PATIENCE, of_handle.receive()).await.unwrap().unwrap();
    assert_eq!(delivery.message.payload, "from the client");
    let message = pull_one(&of_client).await;
    assert_eq!(
        (message.subject.as_str(), &message.payload[..]),
        ("jobs.b", &b"from the handle"[..])
    );
    assert_eq!(of_client.info().await.unwrap().num_ack_pending, 2);
    message.double_ack().await.unwrap();
    of_handle.ack(&delivery).await.unwrap();
    let info = of_client.info().await.unwrap();
    assert_eq!((info.num_ack_pending, info.ack_floor.stream_sequence), (0, 2));

    // A message that the handle returns goes to the client.
    stream.publish("jobs.c", "twice").await.unwrap();
    let delivery = timeout(PATIENCE, of_handle.receive()).await.unwrap().unwrap();
    of_handle.nak(&delivery, Duration::ZERO).await.unwrap();
    let message = pull_one(&of_client).await;
    let info = message.info().unwrap();
    assert_eq!((info.stream_sequence, info.delivered), (3, 2));

    server.stop().await.unwrap();
    assert_eq!(stream.publish("jobs.d", "late").await, Err(HandleError::Stopped));
}

#[tokio::test]
async fn a_handle_uses_and_deletes_what_a_nats_client_has_created() {
    let server = Server::start(Config::in_memory()).await.unwrap();
    let handle = server.jetstream().expect("JetStream is on");
    let client = connect(&server).await;
    let stream = client.create_stream(stream::Config::from("JOBS")).await.unwrap();
    let config = pull::Config { durable_name: Some("worker".into()), ..pull::Config::default() };
    stream.create_consumer(config).await.unwrap();

    handle.stream("JOBS").publish("JOBS", "one").await.unwrap();
    assert_eq!(stream.get_raw_message(1).await.unwrap().payload, "one");
    let worker = handle.consumer("JOBS", "worker");
    assert_eq!(timeout(PATIENCE, worker.receive()).await.unwrap().unwrap().message.payload, "one");

    handle.delete_stream("JOBS").await.unwrap();
    let error = client.get_stream("JOBS").await.expect_err("it is deleted").to_string();
    assert!(error.contains("stream not found"), "{error}");
    server.stop().await.unwrap();
}

#[tokio::test]
async fn a_server_has_a_handle_only_while_jetstream_is_on() {
    let on = Config::in_memory();
    let mut off = on.clone();
    off.jetstream = None;
    let mut server = Server::start(off.clone()).await.unwrap();
    assert!(server.jetstream().is_none());

    assert_eq!(server.reconfigure(&on).await.unwrap(), [""; 0]);
    let handle = server.jetstream().expect("JetStream is on");
    let stream = handle.create_stream(&StreamConfig::new("JOBS", ["jobs".into()])).await.unwrap();

    assert_eq!(server.reconfigure(&off).await.unwrap(), [""; 0]);
    assert!(server.jetstream().is_none());
    assert_eq!(stream.publish("jobs", "late").await, Err(HandleError::Stopped));
    server.stop().await.unwrap();
}
