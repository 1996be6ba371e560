//! JetStream across a leaf connection: the API under a domain, mirrors and sources.

use async_nats::jetstream::consumer::{pull, push};
use async_nats::jetstream::{self, Context, kv, object_store};
use async_nats::{Client, HeaderMap};
use futures_util::{StreamExt, TryStreamExt};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;

use super::{JETWAKE_HUB, JETWAKE_LEAF, JETWAKE_ONLY, Pair, Port, Sites, remote};
use crate::bed;
use crate::gate::{Direction, Fate, Gate, Rule};
use crate::support::{ensure, eventually};

/// The servers of the two sides, if each is a cluster, and their domains.
const SIDES: [(usize, &str); 2] = [(0, "hub"), (3, "edge")];

/// Starts a hub and an edge with so many servers each. The edge dials `url`, or else the hub.
async fn start(sites: &mut Sites, servers: usize, url: Option<&str>) {
    for (first, domain) in SIDES {
        for at in first..first + servers {
            let leaves = match (first, url) {
                (0, _) => sites.accepting(at, "no_advertise: true"),
                (_, Some(url)) => remote(url, ""),
                (_, None) => sites.dialling(at - first, ""),
            };
            let cluster = if servers > 1 { sites.cluster(at, domain) } else { String::new() };
            sites.start(at, &(sites.jetstream(at, domain) + &leaves + &cluster)).await;
        }
    }
    for at in 3..3 + servers {
        sites.await_leaves(at, 1).await;
    }
}

fn sides([hub, edge]: Pair) -> Option<Sites> {
    Sites::new(&[hub, hub, hub, edge])
}

/// The payloads of a stream, once it has so many.
async fn payloads(client: &Client, stream: &str, count: usize) -> Vec<String> {
    eventually(&format!("{count} messages in {stream}"), async || {
        let info = bed::api(client, &format!("STREAM.INFO.{stream}"), &json!({})).await?;
        ensure(info["state"]["messages"].as_u64() >= Some(count as u64), info)
    })
    .await;
    let stream = jetstream::new(client.clone()).get_stream(stream).await.unwrap();
    let total = stream.cached_info().state.messages as usize;
    let consumer = stream.create_consumer(pull::OrderedConfig::default()).await.unwrap();
    let messages = consumer.messages().await.unwrap().take(total);
    messages
        .map_ok(|message| String::from_utf8_lossy(&message.payload).into_owned())
        .try_collect()
        .await
        .unwrap()
}

async fn use_streams(client: &Client, far: &Context, domain: &str, replicas: usize) {
    let subjects = vec![format!("{domain}.*")];
    let config = jetstream::stream::Config {
        name: domain.into(),
        subjects,
        num_replicas: replicas,
        allow_direct: true,
        ..Default::default()
    };
    let stream = eventually("a stream", async || far.create_stream(config.clone()).await).await;
    assert_eq!(bed::store(client, &format!("{domain}.a"), "one").await, 1);
    assert_eq!(
        eventually("a direct get", async || stream.direct_get(1).await).await.payload,
        "one"
    );
    assert!(
        jetstream::new(client.clone()).get_stream(domain).await.is_err(),
        "the other side's stream is local"
    );

    let durable_name = Some("puller".into());
    let mut puller =
        stream.create_consumer(pull::Config { durable_name, ..Default::default() }).await.unwrap();
    let message = puller.messages().await.unwrap().next().await.unwrap().unwrap();
    assert_eq!(message.subject.as_str(), format!("{domain}.a"));
    message.double_ack().await.unwrap();
    assert_eq!(puller.info().await.unwrap().ack_floor.stream_sequence, 1);

    let (deliver_subject, deliver_group) = (format!("to.{domain}"), Some("group".into()));
    let pusher = stream
        .create_consumer(push::Config { deliver_subject, deliver_group, ..Default::default() })
        .await
        .unwrap();
    let message = pusher.messages().await.unwrap().next().await.unwrap().unwrap();
    assert_eq!(
        (message.subject.as_str(), &message.payload[..]),
        (&*format!("{domain}.a"), &b"one"[..])
    );
}

async fn use_buckets(far: &Context, replicas: usize) {
    let config = kv::Config { bucket: "B".into(), num_replicas: replicas, ..Default::default() };
    let bucket = far.create_key_value(config).await.unwrap();
    assert_eq!(bucket.put("key", "value".into()).await.unwrap(), 1);
    let mut watch = bucket.watch_with_history("key").await.unwrap();
    assert_eq!(watch.next().await.unwrap().unwrap().value, "value");
    // A second copy of the put would have taken this revision.
    assert_eq!(bucket.put("key", "next".into()).await.unwrap(), 2);
}

async fn each_side_uses_the_others_jetstream((pair, servers): (Pair, usize)) {
    let Some(mut sites) = sides(pair) else { return };
    start(&mut sites, servers, None).await;
    for ((own, _), (_, domain)) in SIDES.into_iter().zip(SIDES.into_iter().rev()) {
        let client = sites.client(own + servers - 1).await;
        let far = jetstream::with_domain(client.clone(), domain);
        use_streams(&client, &far, domain, servers).await;
        use_buckets(&far, servers).await;
    }
    for ((own, _), (_, domain)) in SIDES.into_iter().zip(SIDES.into_iter().rev()) {
        let client = sites.client(own).await;
        let origin = json!({ "name": domain, "external": { "api": format!("$JS.{domain}.API") } });
        bed::create(
            &client,
            &json!({ "name": "MIRROR", "mirror": origin, "num_replicas": servers }),
        )
        .await;
        bed::create(
            &client,
            &json!({ "name": "SOURCE", "sources": [origin], "num_replicas": servers }),
        )
        .await;
        bed::store(&client, &format!("{domain}.b"), "two").await;
        for copy in ["MIRROR", "SOURCE"] {
            assert_eq!(payloads(&client, copy, 2).await, ["one", "two"], "{copy} of {domain}");
        }
    }
}

test_cases!(each_side_uses_the_others_jetstream:
    jetwake_hub = (super::JETWAKE_HUB, 1),
    jetwake_leaf = (super::JETWAKE_LEAF, 1),
    jetwake_hub_cluster = (super::JETWAKE_HUB, 3),
    jetwake_leaf_cluster = (super::JETWAKE_LEAF, 3),
    jetwake_clusters = (super::JETWAKE_ONLY, 3));

#[tokio::test]
async fn a_leaf_without_jetstream_sends_its_clients_to_its_default_domain() {
    let Some(mut sites) = Sites::new(&JETWAKE_LEAF) else { return };
    sites.start(0, &(sites.jetstream(0, "hub") + &sites.accepting(0, ""))).await;
    sites.start(1, &(sites.dialling(0, "") + "default_js_domain { '$G': hub }")).await;
    let client = sites.client(1).await;
    bed::create(&client, &json!({ "name": "S" })).await;
    assert_eq!(bed::store(&client, "S", "one").await, 1);
    use_buckets(&jetstream::new(client), 1).await;
}

#[tokio::test]
async fn a_leaf_in_an_account_without_jetstream_reaches_an_imported_api_by_its_domain() {
    let Some(mut sites) = Sites::new(&JETWAKE_HUB) else { return };
    let accounts = "accounts {
        A { jetstream: on, exports: [{ service: '$JS.API.INFO' }] }
        B { imports: [{ service: { account: A, subject: '$JS.API.INFO' } }] }
    }\n";
    let hub =
        sites.jetstream(0, "hub") + accounts + &sites.accepting(0, "authorization { account: B }");
    sites.start(0, &hub).await;
    sites.start(1, &sites.dialling(0, "")).await;
    let context = jetstream::with_domain(sites.client(1).await, "hub");
    let account = eventually("the account", async || context.query_account().await).await;
    assert_eq!(account.domain.as_deref(), Some("hub"));
}

#[tokio::test]
async fn an_empty_default_domain_lets_the_api_cross_as_it_is() {
    let Some(mut sites) = Sites::new(&JETWAKE_HUB) else { return };
    let shared = "default_js_domain { '$G': '' }\n";
    sites.start(0, &(sites.jetstream(0, "''") + shared + &sites.accepting(0, ""))).await;
    sites.start(1, &(sites.dialling(0, "") + shared)).await;
    let context = jetstream::new(sites.client(1).await);
    let config = object_store::Config { bucket: "O".into(), ..Default::default() };
    let store =
        eventually("a store", async || context.create_object_store(config.clone()).await).await;
    let (object, mut copy) = (vec![7; 3_000_000], Vec::new());
    store.put("file", &mut &object[..]).await.unwrap();
    store.get("file").await.unwrap().read_to_end(&mut copy).await.unwrap();
    assert!(copy == object);
}

#[tokio::test]
async fn the_largest_message_can_be_read_and_sourced_from_the_other_side() {
    let Some(mut sites) = sides(JETWAKE_ONLY) else { return };
    start(&mut sites, 1, None).await;
    let largest = "x".repeat(1 << 20);
    for ((own, domain), (other, _)) in SIDES.into_iter().zip(SIDES.into_iter().rev()) {
        let (near, far) = (sites.client(own).await, sites.client(other).await);
        let name = format!("OF_{domain}");
        bed::create(&near, &json!({ "name": name, "subjects": [domain] })).await;
        bed::store(&near, domain, largest.clone()).await;
        let stream = jetstream::with_domain(far.clone(), domain).get_stream(&name).await.unwrap();
        assert!(stream.get_raw_message(1).await.unwrap().payload == largest);
        let origin = json!({ "name": name, "external": { "api": format!("$JS.{domain}.API") } });
        bed::create(&far, &json!({ "name": "FIRST", "sources": [origin] })).await;
        assert!(payloads(&far, "FIRST", 1).await == [&largest[..]]);
    }
    // A source has added a header to this copy.
    let origin = json!({ "name": "FIRST", "external": { "api": "$JS.edge.API" } });
    let hub = sites.client(0).await;
    bed::create(&hub, &json!({ "name": "SECOND", "sources": [origin] })).await;
    assert!(payloads(&hub, "SECOND", 1).await == [largest]);
}

/// Stores numbers at the edge. A repeated publish has the same id.
async fn record(sites: &Sites, stored: &mut Vec<String>, count: usize) {
    let client = sites.client(3).await;
    for _ in 0..count {
        let number = stored.len().to_string();
        let headers =
            HeaderMap::from_iter([(async_nats::header::NATS_MESSAGE_ID, number.parse().unwrap())]);
        eventually("an ack at the edge", async || {
            let ack = client
                .request_with_headers("log.a", headers.clone(), number.clone().into())
                .await
                .ok()?;
            serde_json::from_slice::<Value>(&ack.payload).ok()?["seq"].as_u64()
        })
        .await;
        stored.push(number);
    }
}

async fn an_edge_that_is_cut_off_goes_on_and_the_hub_gets_each_message_once(
    (pair, retention): (Pair, &str),
) {
    let Some(mut sites) = sides(pair) else { return };
    let gate = Gate::before(sites.address(0, Port::Leaves));
    start(&mut sites, 1, Some(&gate.url)).await;
    bed::create(
        &sites.client(3).await,
        &json!({ "name": "LOG", "subjects": ["log.*"], "retention": retention }),
    )
    .await;
    let origin = json!({ "name": "LOG", "external": { "api": "$JS.edge.API" } });
    bed::create(&sites.client(0).await, &json!({ "name": "ALL", "sources": [origin] })).await;
    let mut stored = Vec::new();
    for victim in [None, Some(0), Some(3)] {
        record(&sites, &mut stored, 20).await;
        payloads(&sites.client(0).await, "ALL", stored.len()).await;
        // The link takes a few more, and then loses all that the edge sends.
        gate.set(Rule {
            direction: Direction::FromNode,
            subjects: "",
            after: 5,
            fate: Fate::Lost(u64::MAX),
        });
        record(&sites, &mut stored, 20).await;
        gate.stops().await;
        gate.cut();
        if let Some(at) = victim {
            sites.kill(at);
            sites.run(at).await;
        }
        record(&sites, &mut stored, 20).await;
        gate.open();
        gate.cut();
    }
    record(&sites, &mut stored, 1).await;
    assert_eq!(payloads(&sites.client(0).await, "ALL", stored.len()).await, stored);
}

test_cases!(an_edge_that_is_cut_off_goes_on_and_the_hub_gets_each_message_once:
    jetwake_hub = (super::JETWAKE_HUB, "limits"),
    jetwake_leaf = (super::JETWAKE_LEAF, "limits"),
    jetwake_only = (super::JETWAKE_ONLY, "limits"),
    from_a_work_queue = (super::JETWAKE_ONLY, "workqueue"));
