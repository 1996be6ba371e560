//! The publisher against scripted nodes. It finds and follows the leader, and each message is stored
//! once whatever happens to the leaders.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::{Answer, Message};
use jetwake::event::Request;
use jetwake::ids::Sequence;
use jetwake::time::Time;
use jetwake::wire::ApiError;
use jetwake_net::internals::client::publisher::{
    Published, Publisher, PublisherSettings, message_id_header,
};
use jetwake_net::internals::client::{Client, ClientError, NodeAddress};
use jetwake_net::internals::{Inbound, Transport};
use tokio::task::JoinHandle;

use crate::support::{
    PATIENCE, Run, assert_contains, eventually, jetwake, test_access, transport_settings,
};

/// The state that the nodes share.
#[derive(Default)]
struct Cluster {
    leader: Option<&'static str>,
    /// Messages by their header, which holds their id.
    stored: BTreeMap<Bytes, u64>,
    /// The payloads, in order.
    payloads: Vec<Bytes>,
    /// Publishes that reached a leader.
    publishes: u64,
    /// Nodes that refuse every request, and the error.
    refusing: BTreeMap<&'static str, ApiError>,
}

type Shared = Arc<Mutex<Cluster>>;

fn led_by(leader: &'static str) -> Shared {
    Arc::new(Mutex::new(Cluster { leader: Some(leader), ..Cluster::default() }))
}

impl Cluster {
    fn read(&self, first: Sequence) -> Answer {
        let message = |(sequence, payload): (u64, &Bytes)| Message {
            sequence: Sequence::new(sequence),
            time: Time::from_nanos(0),
            subject: Bytes::from_static(b"s.\xfe"),
            header: Bytes::from_static(b"\xff"),
            payload: payload.clone(),
        };
        let messages = (1..).zip(&self.payloads).map(message);
        Answer::Messages {
            messages: messages.filter(|it| it.sequence >= first).collect(),
            next: None,
        }
    }

    fn store(&mut self, header: &Bytes, payload: &Bytes) -> Answer {
        let next = self.payloads.len() as u64 + 1;
        let sequence = *self.stored.entry(header.clone()).or_insert(next);
        if sequence == next {
            self.payloads.push(payload.clone());
        }
        let duplicate = if sequence == next { "" } else { ",\"duplicate\":true" };
        json(format!("{{\"stream\":\"S\",\"seq\":{sequence}{duplicate}}}"))
    }
}

fn json(text: String) -> Answer {
    Answer::Json(text.into())
}

fn refusal(error: &ApiError) -> Answer {
    let error = serde_json::to_string(error).expect("an error serializes");
    json(format!("{{\"error\":{error},\"stream\":\"S\",\"seq\":0}}"))
}

/// A scripted node, which runs until it is dropped.
struct Node {
    address: NodeAddress,
    task: JoinHandle<()>,
}

impl Drop for Node {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Starts a node. While it leads, its script gets the header and payload of each publish, and
/// decides on the response.
async fn node(
    name: &'static str,
    cluster: &Shared,
    mut script: impl FnMut(&mut Cluster, &Bytes, &Bytes) -> Option<Answer> + Send + 'static,
) -> Node {
    let started = Transport::start(transport_settings(name, &[])).await;
    let (transport, mut inbound) = started.expect("a free port");
    let address = transport.address().to_string().parse().expect("an address");
    let cluster = Arc::clone(cluster);
    let task = tokio::spawn(async move {
        // It lives as long as the task.
        let _transport = transport;
        while let Some(inbound) = inbound.recv().await {
            let Inbound::Requests { client, requests } = inbound else { continue };
            for asked in requests {
                let mut cluster = cluster.lock().unwrap();
                let leads = cluster.leader == Some(name);
                let answer = match &asked.request {
                    _ if cluster.refusing.contains_key(name) => {
                        Some(refusal(&cluster.refusing[name]))
                    }
                    Request::Read { first, .. } => Some(cluster.read(*first)),
                    Request::Info => {
                        let leader = cluster.leader.unwrap_or_default();
                        Some(json(format!("{{\"cluster\":{{\"leader\":\"{leader}\"}}}}")))
                    }
                    Request::Publish { .. } if !leads => {
                        Some(refusal(&ApiError::CLUSTER_NOT_LEADER))
                    }
                    Request::Publish { header, payload, .. } => {
                        cluster.publishes += 1;
                        script(&mut cluster, header, payload)
                    }
                    _ => None,
                };
                if let Some(answer) = answer {
                    client.answer(asked.id, asked.weight, &answer);
                }
            }
        }
    });
    Node { address, task }
}

fn store_all(cluster: &mut Cluster, header: &Bytes, payload: &Bytes) -> Option<Answer> {
    Some(cluster.store(header, payload))
}

fn publisher(nodes: &[&Node]) -> Publisher {
    let nodes = nodes.iter().map(|node| node.address.clone()).collect();
    let settings = PublisherSettings {
        window: 100,
        timeout: Duration::from_secs(20),
        silence: Duration::from_millis(200),
    };
    Publisher::new(nodes, test_access(), "S", settings)
}

/// Publishes so many messages, and checks that each has one outcome.
async fn publish(publisher: &mut Publisher, many: u64) -> Vec<Published> {
    let mut outcomes = Vec::new();
    let mut offered = 0;
    while offered < many || !publisher.is_done() {
        while offered < many && publisher.has_capacity() {
            let number = publisher.offer(Request::Publish {
                subject: Bytes::from_static(b"s"),
                header: message_id_header(&offered.to_string()),
                payload: offered.to_string().into(),
            });
            assert_eq!(number, Ok(offered));
            offered += 1;
        }
        let done = tokio::time::timeout(Duration::from_secs(20), publisher.outcomes(&mut outcomes));
        done.await.expect("outcomes in time").expect("a leader");
    }
    let mut numbers: Vec<_> = outcomes.iter().map(|published| published.number).collect();
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..many), "every message has one outcome");
    outcomes
}

/// Checks that each acknowledged message is stored once, at its sequence.
fn check(cluster: &Shared, outcomes: &[Published]) {
    let cluster = cluster.lock().unwrap();
    assert_eq!(cluster.payloads.len(), outcomes.len());
    for published in outcomes {
        let stored = published.outcome.as_ref().expect("stored");
        let place = usize::try_from(stored.sequence).expect("a small sequence") - 1;
        assert_eq!(cluster.payloads[place], published.number.to_string());
    }
}

#[tokio::test]
async fn messages_go_to_the_leader_in_order() {
    let cluster = led_by("n2");
    let n1 = node("n1", &cluster, store_all).await;
    let n2 = node("n2", &cluster, store_all).await;
    let mut publisher = publisher(&[&n1, &n2]);
    let outcomes = publish(&mut publisher, 1000).await;
    check(&cluster, &outcomes);
    assert!(outcomes.iter().all(|done| done.outcome.as_ref().unwrap().sequence == done.number + 1));
    assert_eq!((publisher.leader(), publisher.leaders()), (Some("n2"), 1));
}

#[tokio::test]
async fn a_leader_that_steps_down_is_left_for_the_next() {
    let cluster = led_by("n2");
    let n1 = node("n1", &cluster, store_all).await;
    let n2 = node("n2", &cluster, |cluster, header, payload| {
        if cluster.publishes == 500 {
            cluster.leader = Some("n1");
        }
        Some(cluster.store(header, payload))
    })
    .await;
    let mut publisher = publisher(&[&n1, &n2]);
    check(&cluster, &publish(&mut publisher, 1000).await);
    assert_eq!((publisher.leader(), publisher.leaders()), (Some("n1"), 2));
}

#[tokio::test]
async fn a_message_that_a_dead_leader_did_not_acknowledge_is_not_stored_again() {
    let cluster = led_by("n2");
    let n1 = node("n1", &cluster, store_all).await;
    let (dies, dead) = tokio::sync::oneshot::channel();
    let mut dies = Some(dies);
    let n2 = node("n2", &cluster, move |cluster, header, payload| {
        let answer = cluster.store(header, payload);
        if cluster.publishes < 500 {
            return Some(answer);
        }
        // The connection closes before the acknowledgement.
        if let Some(dies) = dies.take() {
            let _ = dies.send(());
        }
        None
    })
    .await;
    let mut publisher = publisher(&[&n1, &n2]);
    let heir = Arc::clone(&cluster);
    let killer = tokio::spawn(async move {
        dead.await.expect("it dies");
        drop(n2);
        heir.lock().unwrap().leader = Some("n1");
    });
    let outcomes = publish(&mut publisher, 1000).await;
    killer.await.expect("no panic");
    check(&cluster, &outcomes);
    let duplicates = outcomes.iter().filter(|done| done.outcome.as_ref().unwrap().duplicate);
    assert!(duplicates.count() > 0, "nothing was sent twice: the situation did not occur");
    assert_eq!(publisher.leader(), Some("n1"));
}

#[tokio::test]
async fn a_silent_leader_is_left() {
    let cluster = led_by("n2");
    let n1 = node("n1", &cluster, store_all).await;
    let n2 = node("n2", &cluster, |cluster, header, payload| {
        (cluster.publishes < 300).then(|| cluster.store(header, payload))
    })
    .await;
    let mut publisher = publisher(&[&n1, &n2]);
    // The window is full at 400, so that the leader would be asked no further.
    let failover = async {
        eventually("350 publishes", async || cluster.lock().unwrap().publishes >= 350).await;
        cluster.lock().unwrap().leader = Some("n1");
    };
    let (outcomes, ()) = tokio::join!(publish(&mut publisher, 1000), failover);
    check(&cluster, &outcomes);
    assert_eq!(publisher.leader(), Some("n1"));
}

#[tokio::test]
async fn a_busy_leader_is_asked_again() {
    let cluster = led_by("n1");
    let n1 = node("n1", &cluster, |cluster, header, payload| {
        let busy = cluster.publishes.is_multiple_of(10);
        let error = busy.then(|| refusal(&ApiError::INSUFFICIENT_RESOURCES));
        error.or_else(|| Some(cluster.store(header, payload)))
    })
    .await;
    let mut publisher = publisher(&[&n1]);
    check(&cluster, &publish(&mut publisher, 500).await);
    assert_eq!(publisher.leaders(), 1);
    assert!(cluster.lock().unwrap().publishes > 550);
}

/// The publisher finds the same leader again, which has proposed the messages but not stored them.
#[tokio::test]
async fn a_slow_leaders_pending_messages_are_stored_once() {
    let cluster = led_by("n1");
    let n1 = node("n1", &cluster, |cluster, header, payload| {
        // The window is full at 100, and the publisher repeats all of it.
        match cluster.publishes {
            ..=100 => None,
            101..=400 => Some(refusal(&ApiError::STREAM_DUPLICATE_MESSAGE_CONFLICT)),
            _ => Some(cluster.store(header, payload)),
        }
    })
    .await;
    let mut publisher = publisher(&[&n1]);
    check(&cluster, &publish(&mut publisher, 300).await);
    assert_eq!(publisher.leaders(), 2);
}

#[tokio::test]
async fn later_messages_wait_for_those_that_are_sent_again() {
    let cluster = led_by("n1");
    let n1 = node("n1", &cluster, |cluster, header, payload| {
        Some(match cluster.publishes {
            2 => refusal(&ApiError::INSUFFICIENT_RESOURCES),
            _ => cluster.store(header, payload),
        })
    })
    .await;
    let mut publisher = publisher(&[&n1]);
    let offer = |publisher: &mut Publisher, number: u64| {
        let (header, payload) = (message_id_header(&number.to_string()), number.to_string().into());
        let request = Request::Publish { subject: Bytes::from_static(b"s"), header, payload };
        assert_eq!(publisher.offer(request), Ok(number));
    };
    // They leave together, and are answered together.
    offer(&mut publisher, 0);
    offer(&mut publisher, 1);
    let mut outcomes = Vec::new();
    publisher.outcomes(&mut outcomes).await.expect("a leader");
    assert_eq!(outcomes.len(), 1, "{outcomes:?}");
    offer(&mut publisher, 2);
    while !publisher.is_done() {
        publisher.outcomes(&mut outcomes).await.expect("a leader");
    }
    assert_eq!(cluster.lock().unwrap().payloads, ["0", "1", "2"]);
}

#[tokio::test]
async fn a_publishers_buffer_is_limited_in_bytes() {
    let mut publisher = publisher(&[]);
    let message = |mebibytes: usize| Request::Publish {
        subject: Bytes::from_static(b"s"),
        header: Bytes::new(),
        payload: vec![0; mebibytes << 20].into(),
    };
    for number in 0..32 {
        assert_eq!(publisher.offer(message(1)), Ok(number));
    }
    assert!(!publisher.has_capacity());
    assert!(publisher.offer(message(1)).is_err(), "32 MiB wait already");
}

#[tokio::test]
async fn a_refusal_is_an_outcome() {
    let cluster = led_by("n1");
    let n1 = node("n1", &cluster, |cluster, header, payload| {
        let even = cluster.publishes.is_multiple_of(2);
        let error = even.then(|| refusal(&ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM));
        error.or_else(|| Some(cluster.store(header, payload)))
    })
    .await;
    let outcomes = publish(&mut publisher(&[&n1]), 10).await;
    let (stored, refused): (Vec<_>, Vec<_>) =
        outcomes.iter().partition(|published| published.outcome.is_ok());
    assert_eq!((stored.len(), refused.len()), (5, 5));
    for published in refused {
        let error = published.outcome.as_ref().unwrap_err();
        assert!(error.is(&ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM), "{error}");
    }
}

#[tokio::test]
async fn a_missing_leader_is_an_error_after_the_patience() {
    let cluster = Shared::default();
    let n1 = node("n1", &cluster, store_all).await;
    let patience = Duration::from_millis(100);
    let nodes = [n1.address.clone(), "127.0.0.1:1".parse().expect("an address")];
    let found = Client::connect_to_leader(&nodes, &test_access(), "S", patience).await;
    let Err(error @ ClientError::NoLeader { .. }) = found else { panic!("{found:?}") };
    assert_contains(error, "stream \"S\" within 100ms; last: node ");
    let named = NodeAddress { name: Some("n9".into()), ..n1.address.clone() };
    let error = Client::connect_to_leader(&[named], &test_access(), "S", PATIENCE).await;
    assert_contains(error.expect_err("another name"), "found server \"n1\", expected \"n9\"");
}

#[tokio::test]
async fn the_search_for_a_leader_ends_only_when_every_node_refuses() {
    let cluster = Shared::default();
    let (n1, n2) = (node("n1", &cluster, store_all).await, node("n2", &cluster, store_all).await);
    let (nodes, access) = ([n1.address.clone(), n2.address.clone()], test_access());
    let find = |patience| Client::connect_to_leader(&nodes, &access, "S", patience);
    cluster.lock().unwrap().refusing.insert("n1", ApiError::STREAM_NOT_FOUND);
    let electing = find(Duration::from_millis(300)).await;
    assert!(matches!(electing, Err(ClientError::NoLeader { .. })), "{electing:?}");
    cluster.lock().unwrap().leader = Some("n2");
    assert_eq!(find(PATIENCE).await.expect("n2 keeps the stream").server(), "n2");
    for refusal in [ApiError::STREAM_NOT_FOUND, ApiError::new(403, 0, "not permitted")] {
        cluster.lock().unwrap().refusing.insert("n2", refusal.clone());
        let found = find(PATIENCE).await;
        assert!(matches!(&found, Err(ClientError::Refused(why)) if *why == refusal), "{found:?}");
    }
}

#[tokio::test]
async fn get_moves_past_a_node_that_refuses_and_fails_with_its_reason() {
    let cluster = Shared::default();
    let (n1, n2) = (node("n1", &cluster, store_all).await, node("n2", &cluster, store_all).await);
    cluster.lock().unwrap().payloads.push("m".into());
    cluster.lock().unwrap().refusing.insert("n1", ApiError::new(410, 0, "removed\n\x1b[2J"));
    let get = async |more: &[&str]| {
        let mut get = jetwake(&["get", "S", "--cluster", "test", "--insecure-plaintext", "--node"]);
        get.arg(format!("{},{}", n1.address, n2.address)).args(more).run_async().await
    };
    let reason = "node n1: removed\\n\\x1b[2J (0)\n";
    let output = get(&["--format", "json"]).await;
    assert_eq!(output.stderr, format!("warning: {reason}"));
    let message: serde_json::Value = serde_json::from_str(&output.stdout).expect("JSON");
    let fields = ["payload", "subject_base64", "header_base64"].map(|name| &message[name]);
    assert_eq!(fields, ["m", "cy7+", "/w=="]);

    cluster.lock().unwrap().refusing.insert("n2", ApiError::STREAM_NOT_FOUND);
    for flags in [&[][..], &["--follow"]] {
        assert_eq!(get(flags).await.fails(1, reason), format!("error: {reason}"));
    }
}
