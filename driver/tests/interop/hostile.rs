//! Another client publishes malformed bytes on the peers' subjects. They are counted, no message is
//! lost, nothing panics, and no memory leaks.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use async_nats::Client;
use bytes::Bytes;
use futures_util::StreamExt;
use jetwake::ids::PeerId;
use jetwake::internals::Random;
use jetwake::wire::AppendEntry;
use jetwake_tools::internals::tap::{Show, TapOptions};
use serde_json::Value;

use super::bed::{Bed, Plan, Release};
use super::clients::Acked;
use super::member::{Listener, Voice};
use super::nodes::Nodes;
use super::tap::{Tap, login, tap_options};
use crate::support::memory;

/// The number of messages in one round, each different.
const ROUND: usize = 10_000;
/// The bytes by which a process may grow in the rounds after the first.
const GROWTH: u64 = 24 << 20;
/// Subjects of a group's members, of other groups, and of no group.
const SUBJECTS: [&str; 12] = [
    "$NRG.AE.HOSTILE",
    "$NRG.V.HOSTILE",
    "$NRG.P.HOSTILE",
    "$NRG.RP.HOSTILE",
    "$NRG.R.",
    "$NRG.CR.",
    "$NRG.AE.",
    "$NRG.nobody.knows.",
    "$JSC.SYNC.",
    "$JSC.R.",
    "$JSC.ACK.hostile1.",
    "$JSC.",
];
/// The number of messages between two flushes.
const BATCH: usize = 250;

#[tokio::test]
async fn hostile_bytes_are_counted_and_change_nothing() {
    let Some(mut bed) = Bed::start(&Plan::of(Release::Newest, 1)).await else { return };
    // A tap that records subscribes to everything.
    let record = tempfile::NamedTempFile::new().expect("a file");
    let options = TapOptions { record: Some(record.path().to_owned()), ..tap_options(Show::Json) };
    let tap = Tap::start(login(bed.urls(), "sys"), options);
    tap.listens(&mut bed, 0).await;
    let member = Listener::new(bed.system(0).await).await.join("S1", &["HOSTILE"], Voice::Mute);
    let (hostile, seeds, mut random) = (bed.system(0).await, corpora(), Random::new(11));
    round(&hostile, &SUBJECTS, &seeds, &mut random, |_| true).await;
    let mut resident = Vec::new();
    for markers in 1..=3 {
        round(&hostile, &SUBJECTS, &seeds, &mut random, |_| true).await;
        // The member receives the marker after the whole round.
        hostile.publish("$NRG.marker", Bytes::new()).await.expect("the server takes it");
        member.until("the marker", |state| state.markers == markers).await;
        resident.push(memory(std::process::id(), "VmRSS"));
    }
    assert!(resident[2] < resident[0] + GROWTH, "{resident:?}");
    assert!(!member.state().refusals.is_empty(), "nothing was refused");

    tap.until("all messages", |output| counts(output)["messages"] == 4 * ROUND + 3).await;
    let counts = counts(&tap.stop().await);
    assert_eq!(counts["missed"], 0, "{counts}");
    assert!(counts["malformed"].as_u64() > Some(1_000), "{counts}");
    assert!(counts["unknown"].as_u64() > Some(1_000), "{counts}");
}

/// The counts of the last state that a tap wrote.
fn counts(output: &str) -> Value {
    let states = output.lines().rev().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let mut counts = states.filter_map(|line| line.pointer("/state/counts").cloned());
    counts.next().unwrap_or_default()
}

/// Nodes receive the bytes among their own traffic, while a client publishes to their stream.
#[tokio::test]
async fn hostile_bytes_cost_a_stream_nothing() {
    let Some(bed) = Bed::start(&Plan::plain(Release::Newest)).await else { return };
    let (mut nodes, client) = Nodes::start(&bed).await;
    let subjects = peer_subjects(&client).await;
    let subjects: Vec<_> = subjects.iter().map(String::as_str).collect();
    let (hostile, seeds, mut random) = (bed.client(0).await, corpora(), Random::new(12));
    round(&hostile, &subjects, &seeds, &mut random, is_no_append_entry).await;
    let publishing = tokio::spawn(Acked::publish(client.clone(), 400));
    let before = nodes.memory("VmRSS");
    for _ in 0..2 {
        round(&hostile, &subjects, &seeds, &mut random, is_no_append_entry).await;
    }
    publishing.await.expect("all are stored").assert_stored(client).await;
    let grown = nodes.memory("VmRSS").saturating_sub(before);
    assert!(grown < 3 * GROWTH, "{grown} bytes more");
    for node in 0..3 {
        nodes.stop(node);
        let log = nodes.log(node);
        let counts = log.lines().rfind(|line| line.contains("stopped: ")).expect("its counts");
        let refused = counts.split(" refused ").last().and_then(|rest| rest.split(' ').next());
        let refused: u64 = refused.expect("a count").parse().expect("a number");
        assert!(refused > 1_000, "{counts}");
        assert!(log.lines().count() < 1_000, "it logs every refusal");
    }
}

/// A node believes a valid append entry from any client that may publish on its subjects.
fn is_no_append_entry(payload: &Bytes) -> bool {
    AppendEntry::decode(payload).is_err()
}

/// The subjects of the members of ORDERS, and all others that the nodes use within two seconds.
async fn peer_subjects(client: &Client) -> BTreeSet<String> {
    let group = format!("S-{}", PeerId::from_name("ORDERS"));
    let sync = PeerId::from_name(&group);
    let mut subjects = BTreeSet::from([format!("peers.$JSC.SYNC.{sync}")]);
    subjects.extend(["V", "P", "RP"].map(|kind| format!("peers.$NRG.{kind}.{group}")));
    let traffic = client.subscribe("peers.>").await.expect("a subscription");
    let traffic = traffic.take_until(tokio::time::sleep(Duration::from_secs(2)));
    for message in traffic.collect::<Vec<_>>().await {
        subjects.insert(message.subject.into_string());
        subjects.extend(message.reply.map(async_nats::Subject::into_string));
    }
    subjects
}

/// Publishes one round of mutated seeds. A subject that ends with a dot gets a random last token.
async fn round(
    client: &Client,
    subjects: &[&str],
    seeds: &[Bytes],
    random: &mut Random,
    sends: impl Fn(&Bytes) -> bool,
) {
    for n in 0..ROUND {
        let token = String::from_utf8(random.inbox_token().to_vec()).expect("digits");
        let mut subject = subjects[n % subjects.len()].to_owned();
        if subject.ends_with('.') {
            subject.push_str(&token);
        }
        let mut payload = seeds[random.below(seeds.len())].to_vec();
        for _ in 0..random.below(4) {
            if !payload.is_empty() {
                let at = random.below(payload.len());
                payload[at] = random.bits() as u8;
            }
        }
        if random.below(8) == 0 {
            payload.truncate(random.below(payload.len() + 1));
        }
        let (reply, payload) = (format!("$NRG.R.{token}"), Bytes::from(payload));
        if !sends(&payload) {
            continue;
        }
        let sent = client.publish_with_reply(subject, reply, payload).await;
        sent.expect("the server takes it");
        if n % BATCH == 0 {
            client.flush().await.expect("the server answers");
            tokio::task::yield_now().await;
        }
    }
    client.flush().await.expect("the server answers");
}

/// Every file of the fuzzers' corpora.
fn corpora() -> Vec<Bytes> {
    let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/corpus"));
    let mut seeds = Vec::new();
    for target in std::fs::read_dir(root).expect("the corpora") {
        for file in std::fs::read_dir(target.expect("a target").path()).expect("a corpus") {
            let bytes = std::fs::read(file.expect("a file").path()).expect("its bytes");
            // Larger ones would only slow the server down.
            seeds.extend((bytes.len() < 64 * 1024).then(|| Bytes::from(bytes)));
        }
    }
    assert!(seeds.len() > 100, "{} files", seeds.len());
    seeds
}
