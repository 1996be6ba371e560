//! Mirrors and sources between a real JetStream and its leaf, `jetwake serve`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_nats::jetstream::{self, Context, kv, stream};
use async_nats::{Client, HeaderMap};
use serde_json::{Value, json};

use super::bed::nats_tool;
use super::rig::{Layout, Rig};
use crate::support::{Run, assert_contains, ensure, eventually, tempdir};

/// A nats-server in the domain `hub`, and its leaf, three servers of jetwake in the domain `edge`.
fn two_domains() -> Option<(Rig, Rig)> {
    let layout = Layout { jetstream: Some("domain: hub"), leafnodes: Some(""), ..Layout::nats(1) };
    let hub = Rig::spawn(layout)?;
    let leaf = Rig::spawn(Layout::jetwake(3).leaf_of(&hub, ""))?;
    Some((hub, leaf))
}

async fn create(js: &Context, config: Value) {
    let subject = format!("STREAM.CREATE.{}", config["name"].as_str().expect("it has a name"));
    eventually("the stream is created", async || {
        let response: Value =
            js.request(subject.clone(), &config).await.map_err(|e| json!(e.to_string()))?;
        response.get("error").cloned().map_or(Ok(()), Err)
    })
    .await;
}

/// Waits until a stream's info satisfies a condition.
async fn await_info(js: &Context, stream: &str, holds: impl Fn(&Value) -> bool) {
    eventually(stream, async || {
        let info = js.request(format!("STREAM.INFO.{stream}"), &json!({})).await;
        let info: Value = info.map_err(|error| json!(error.to_string()))?;
        ensure(holds(&info), info)
    })
    .await;
}

async fn get(js: &Context, stream: &str, sequence: u64) -> Value {
    let request = json!({ "seq": sequence });
    let get =
        async || js.request::<_, _, Value>(format!("STREAM.MSG.GET.{stream}"), &request).await;
    eventually("a response", get).await["message"].take()
}

/// Publishes a message with an id until it is acknowledged, and returns its sequence.
async fn publish(client: &Client, subject: &str, number: u64, payload: &str) -> u64 {
    let mut headers = HeaderMap::new();
    headers.insert("Nats-Msg-Id", number.to_string());
    let js = jetstream::new(client.clone());
    eventually("an acknowledgement", async || {
        js.publish_with_headers(subject.to_owned(), headers.clone(), payload.to_owned().into())
            .await?
            .await
    })
    .await
    .sequence
}

#[tokio::test]
async fn the_nats_tool_moves_a_live_stream_in_and_out() {
    let Some((real, _ours)) = two_domains() else { return };
    let client = real.client(0).await;
    let [hub, edge] = ["hub", "edge"].map(|name| jetstream::with_domain(client.clone(), name));
    create(&edge, json!({ "name": "READY", "num_replicas": 3 })).await;
    create(&hub, json!({ "name": "ORDERS", "subjects": ["orders.>"] })).await;
    for number in 1..=3 {
        publish(&client, "orders.new", number, &number.to_string()).await;
    }
    let before = get(&hub, "ORDERS", 3).await;
    let tool = nats_tool().expect("Go was found before");
    let home = tempdir();
    let script = format!(
        "nats() {{ {tool:?} --timeout 30s \"$@\"; }}
        nats consumer add ORDERS SHIPPING --pull --defaults
        nats consumer next ORDERS SHIPPING --ack
        nats kv add CONFIG --history 5
        nats kv put CONFIG key value
        {}",
        include_str!("migration/cut_over.sh")
    );
    let mut shell = std::process::Command::new("bash");
    shell.args(["-exc", &script]).env("NATS_URL", real.url(0));
    shell.current_dir(home.path()).env("HOME", home.path()).env("XDG_CONFIG_HOME", home.path());
    let done = AtomicBool::new(false);
    let commands = async {
        let ended = tokio::time::timeout(Duration::from_secs(180), shell.run_async()).await;
        assert_contains(ended.expect("the commands end").succeeds(), "\nsame\n");
        done.store(true, Ordering::Relaxed);
    };
    let publisher = async {
        let mut number = 3;
        loop {
            let last = done.load(Ordering::Relaxed);
            number += 1;
            assert_eq!(publish(&client, "orders.new", number, &number.to_string()).await, number);
            if last {
                return number;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let ((), count) = tokio::join!(commands, publisher);
    await_info(&hub, "ORDERS", |info| info["state"]["messages"] == count).await;
    assert_eq!(get(&hub, "ORDERS", 3).await, before);
    let moved = edge.get_stream("ORDERS").await.expect("the stream");
    for sequence in 1..=moved.cached_info().state.last_sequence {
        assert_eq!(get(&hub, "ORDERS", sequence).await, get(&edge, "ORDERS", sequence).await);
    }
    let consumer = moved.consumer_info("SHIPPING").await.expect("the consumer");
    assert_eq!(consumer.delivered.stream_sequence, 1);
    let old =
        hub.get_stream("KV_CONFIG").await.expect("the old bucket").cached_info().config.clone();
    let new = edge.get_stream("KV_CONFIG").await.expect("the bucket").cached_info().config.clone();
    let options = |config: stream::Config| {
        (config.allow_rollup, config.deny_delete, config.discard, config.max_messages_per_subject)
    };
    assert_eq!(options(new), options(old));
    let bucket = edge.get_key_value("CONFIG").await.expect("the bucket");
    assert_eq!(bucket.get("key").await.expect("a get"), Some("value".into()));
    bucket.purge("key").await.expect("a purge");
}

#[tokio::test]
async fn mirrors_and_sources_in_both_directions_survive_kills() {
    let Some((real, mut ours)) = two_domains() else { return };
    let client = real.client(0).await;
    let sides = ["hub", "edge"].map(|name| (name, jetstream::with_domain(client.clone(), name)));
    for ((name, js), replicas) in sides.iter().zip([1, 3]) {
        let subjects = [format!("{name}.>")];
        create(js, json!({ "name": "O", "subjects": subjects, "num_replicas": replicas })).await;
        for number in 1..=3 {
            publish(&client, &format!("{name}.a"), number, "early").await;
        }
        js.get_stream("O").await.expect("the stream").delete_message(2).await.expect("a delete");
    }
    for ((_, js), (from, replicas)) in sides.iter().zip([("edge", 1), ("hub", 3)]) {
        let mut origin = json!({ "name": "O", "external": { "api": format!("$JS.{from}.API") } });
        create(js, json!({ "name": "M", "mirror": origin, "num_replicas": replicas })).await;
        origin["subject_transforms"] = json!([{ "src": "*.a", "dest": "a" }]);
        create(js, json!({ "name": "S", "sources": [origin], "num_replicas": replicas })).await;
    }
    for node in 0..3 {
        ours.kill(node);
        for (name, _) in &sides {
            publish(&client, &format!("{name}.a"), 4 + 2 * node as u64, "late").await;
            publish(&client, &format!("{name}.b"), 5 + 2 * node as u64, "late").await;
        }
        await_info(&sides[1].1, "M", |info| info["state"]["last_seq"] == 5 + 2 * node).await;
        ours.run(node);
    }
    for ((_, js), (_, other)) in sides.iter().zip(sides.iter().rev()) {
        await_info(js, "M", |info| info["state"]["last_seq"] == 9).await;
        for sequence in 1..=9 {
            assert_eq!(get(js, "M", sequence).await, get(other, "O", sequence).await);
        }
        await_info(js, "S", |info| info["state"]["last_seq"] == 5).await;
        let source = js.get_stream("S").await.expect("the stream");
        for (sequence, origin) in (1..).zip(["1", "3", "4", "6", "8"]) {
            let message = source.get_raw_message(sequence).await.expect("a message");
            let field = message.headers.get("Nats-Stream-Source").expect("it names its origin");
            let fields: Vec<&str> = field.as_str().split(' ').collect();
            assert_eq!((message.subject.as_str(), &fields[1..4]), ("a", &[origin, "*.a", "a"][..]));
        }
    }
}

#[tokio::test]
async fn work_queues_are_drained_by_durable_sourcing_in_both_directions() {
    let Some((real, mut ours)) = two_domains() else { return };
    let client = real.client(0).await;
    let sides = ["hub", "edge"].map(|name| (name, jetstream::with_domain(client.clone(), name)));
    for ((name, js), replicas) in sides.iter().zip([1, 3]) {
        for stream in ["AUTO", "NAMED"] {
            let subjects = [format!("{name}.{stream}")];
            let config = json!({ "name": stream, "subjects": subjects, "retention": "workqueue", "num_replicas": replicas });
            create(js, config).await;
            publish(&client, &subjects[0], 0, "early").await;
        }
        let config = json!({ "durable_name": "C", "ack_policy": "flow_control", "deliver_subject": format!("from.{name}") });
        let request = json!({ "stream_name": "NAMED", "config": config });
        let created: Value =
            js.request("CONSUMER.CREATE.NAMED.C", &request).await.expect("a response");
        assert_eq!(created["config"]["max_ack_pending"], 1000, "{created}");
    }
    for ((_, js), (from, replicas)) in sides.iter().zip([("edge", 1), ("hub", 3)]) {
        let external = json!({ "api": format!("$JS.{from}.API") });
        let consumer = json!({ "name": "C", "deliver_subject": format!("from.{from}") });
        let sources = json!([
            { "name": "AUTO", "external": external },
            { "name": "NAMED", "external": external, "consumer": consumer },
        ]);
        create(js, json!({ "name": "S", "sources": sources, "num_replicas": replicas })).await;
    }
    for round in 1..=2 {
        for subject in ["hub.AUTO", "hub.NAMED", "edge.AUTO", "edge.NAMED"] {
            publish(&client, subject, round, "late").await;
        }
        for (_, js) in &sides {
            await_info(js, "S", |info| info["state"]["messages"] == 2 + 2 * round).await;
            for stream in ["AUTO", "NAMED"] {
                await_info(js, stream, |info| info["state"]["messages"] == 0).await;
            }
        }
        if round == 1 {
            (0..3).for_each(|node| ours.kill(node));
            ours.run_all();
        }
    }
    for ((_, js), (_, other)) in sides.iter().zip(sides.iter().rev()) {
        js.delete_stream("S").await.expect("a deletion");
        await_info(other, "AUTO", |info| info["state"]["consumer_count"] == 0).await;
    }
}

#[tokio::test]
async fn a_bucket_is_mirrored_from_another_domain() {
    let Some((real, _ours)) = two_domains() else { return };
    let client = real.client(0).await;
    let [hub, edge] = ["hub", "edge"].map(|name| jetstream::with_domain(client.clone(), name));
    let config = kv::Config { bucket: "B".into(), ..Default::default() };
    let bucket = hub.create_key_value(config).await.expect("a bucket");
    bucket.put("kept", "1".into()).await.expect("a put");
    bucket.put("purged", "2".into()).await.expect("a put");
    let external =
        Some(stream::External { api_prefix: "$JS.hub.API".into(), delivery_prefix: None });
    let origin = stream::Source { name: "B".into(), external, ..Default::default() };
    let config = kv::Config { bucket: "M".into(), mirror: Some(origin), ..Default::default() };
    let mirror = eventually("a mirror", async || edge.create_key_value(config.clone()).await).await;
    mirror.put("kept", "3".into()).await.expect("a put reaches the origin");
    bucket.purge("purged").await.expect("a purge");
    await_info(&edge, "KV_M", |info| info["state"]["last_seq"] == 4).await;
    hub.delete_key_value("B").await.expect("the origin is deleted");
    let get = async |key: &str| {
        let subject = format!("$JS.edge.API.DIRECT.GET.KV_M.$KV.B.{key}");
        client.request(subject, "".into()).await.expect("a response").payload
    };
    assert_eq!([get("kept").await, get("purged").await], ["3", ""]);
    await_info(&edge, "KV_M", |info| info["mirror"]["error"]["err_code"] == 10059).await;
}

#[tokio::test]
async fn a_stream_of_another_account_is_mirrored_with_flow_control() {
    let accounts = "accounts {
        OLD { jetstream: enabled, users: [{ user: old, password: old }], exports: [
            { service: '$JS.API.CONSUMER.>', response_type: stream }
            { service: '$JS.FC.>' }
            { stream: 'deliver.new.>' }
        ] }
        NEW { users: [{ user: new, password: new }], imports: [
            { service: { account: OLD, subject: '$JS.API.CONSUMER.>' }, to: 'JS.old.API.CONSUMER.>' }
            { service: { account: OLD, subject: '$JS.FC.>' } }
            { stream: { account: OLD, subject: 'deliver.new.>' } }
        ] }
    }";
    let layout = Layout { leafnodes: Some(""), ..Layout::nats(1) };
    let Some(real) = Rig::spawn(layout.with(accounts)) else { return };
    let Some(ours) = Rig::spawn(Layout::jetwake(1).leaf_of(&real, "new:new@")) else { return };
    let client = real.login(0, "old").await;
    let (old, new) = (jetstream::new(client.clone()), jetstream::new(ours.client(0).await));
    create(&old, json!({ "name": "O", "subjects": ["o.>"] })).await;
    // Three times the origin's first flow control window.
    for number in 1..=60 {
        publish(&client, "o.a@b", number, &"x".repeat(100_000)).await;
    }
    let external = json!({ "api": "JS.old.API", "deliver": "deliver.new" });
    create(&new, json!({ "name": "M", "mirror": { "name": "O", "external": external } })).await;
    await_info(&new, "M", |info| info["state"]["messages"] == 60 && info["mirror"]["lag"] == 0)
        .await;
    assert_eq!(get(&new, "M", 60).await, get(&old, "O", 60).await);
}
