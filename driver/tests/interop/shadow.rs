//! `jetwake shadow` on a live cluster: a copy is as the servers are, deletions and servers that are away are
//! no divergence, and what one server has otherwise is found, with the server's name.

use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use highway::{HighwayHash, HighwayHasher, Key};
use jetwake::ids::Sequence;
use jetwake_driver::shadow::{self, News, ShadowError, ShadowOptions, Summary};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::bed::{Bed, HEARTBEAT, PATIENCE, Plan, Release, api, name, publish};
use super::tap::{access, succeeds_unread};

fn options(stream: &str, dir: Option<&Path>, once: bool) -> ShadowOptions {
    ShadowOptions { stream: stream.into(), dir: dir.map(Into::into), once, again: false }
}

/// A shadow that runs beside the test, as the user who may do no more than it needs.
struct Shadow {
    stop: oneshot::Sender<()>,
    told: Arc<Mutex<Vec<News>>>,
    task: JoinHandle<Result<Summary, ShadowError>>,
}

impl Shadow {
    fn start(bed: &Bed, dir: &Path) -> Self {
        let (stop, stopped) = oneshot::channel::<()>();
        let told = Arc::new(Mutex::new(Vec::new()));
        let (access, options) = (access(bed.urls(), "shadow"), options("ORDERS", Some(dir), false));
        let into = Arc::clone(&told);
        let task = tokio::spawn(async move {
            let tell = |news: &News| {
                into.lock().expect("nobody panicked").push(news.clone());
                Ok(())
            };
            shadow::run(&access, options, tell, async { drop(stopped.await) }).await
        });
        Self { stop, told, task }
    }

    /// Waits until it has told that it compares so many servers, for the so manieth time.
    async fn compares(&self, servers: usize, times: usize) {
        let begun = Instant::now();
        let is_it = |news: &&News| matches!(news, News::Compares { servers: all, .. } if all.len() == servers);
        loop {
            let told = self.told.lock().expect("nobody panicked").clone();
            if told.iter().filter(is_it).count() >= times {
                return;
            }
            assert!(begun.elapsed() < PATIENCE, "never {servers} servers: {told:?}");
            sleep(HEARTBEAT).await;
        }
    }

    async fn stop(self) -> (Summary, Vec<News>) {
        let _ = self.stop.send(());
        let summary = self.task.await.expect("it does not panic").expect("it reads all");
        let told = self.told.lock().expect("nobody panicked").clone();
        (summary, told)
    }
}

/// Whether the program succeeds that compares all once more, and what it says as JSON, but for servers that it
/// has to ask again.
fn compare_again(bed: &Bed, dir: &Path) -> (bool, Vec<Value>) {
    let mut program = Command::new(env!("CARGO_BIN_EXE_jetwake"));
    program.args(["shadow", "--stream", "ORDERS", "--once", "--again", "--json", "--dir"]).arg(dir);
    program.args(["--server", &bed.url(0), "--user", "shadow", "--password", "shadow"]);
    let ended = program.output().expect("the program runs");
    let lines = String::from_utf8(ended.stdout).expect("text");
    let lines = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    (ended.status.success(), lines.filter(|line| line.get("waits").is_none()).collect())
}

#[tokio::test]
async fn what_one_server_has_otherwise_is_found_among_the_newest_servers() {
    what_one_server_has_otherwise_is_found(Release::Newest).await;
}

#[tokio::test]
async fn what_one_server_has_otherwise_is_found_among_older_servers() {
    what_one_server_has_otherwise_is_found(Release::Older).await;
}

async fn what_one_server_has_otherwise_is_found(release: Release) {
    let Some(mut bed) = Bed::start(&Plan::of(release, 3)).await else { return };
    let client = bed.client(0).await;
    let config = json!({"name": "ORDERS", "subjects": ["orders.>"], "num_replicas": 3});
    let group = bed.create(&client, config).await;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let dir = folder.path().join("copy");
    publish_some(&client, 1, 200).await;

    // Messages come and go while it reads, and a server does.
    let shadow = Shadow::start(&bed, &dir);
    shadow.compares(3, 1).await;
    publish_some(&client, 201, 400).await;
    bed.settled(&group).await;
    let leader = bed.leader(&group).await;
    let down = (leader + 1) % 3;
    bed.kill(down);
    let client = bed.client(leader).await;
    publish_some(&client, 401, 500).await;
    shadow.compares(2, 1).await;
    let block = bed.folder(down).join("jetstream/APP/streams/ORDERS/msgs/1.blk");
    for payload in ["order 043", "order 044"] {
        change(&block, "ORDERS", payload.as_bytes());
    }
    bed.run(down).await;
    shadow.compares(3, 2).await;
    let (found, told) = shadow.stop().await;
    assert_eq!(found.divergences, 0, "{told:?}");

    // It goes on where the server was that had been away, and not at the beginning, where there are 501.
    publish_some(&client, 501, 601).await;
    bed.settled(&group).await;
    let (access, once) = (access(bed.urls(), "shadow"), options("ORDERS", Some(&dir), true));
    let found = shadow::run(&access, once, |_| Ok(()), std::future::pending()).await;
    let found = found.expect("it reads all");
    assert!(found.compared < 501 && found.divergences == 0, "{found:?}");
    assert_eq!(found.last, Sequence::new(601));

    let (succeeds, told) = compare_again(&bed, &dir);
    let mut versions = [vec![], vec![name(down)]];
    versions[0].extend((0..3).filter(|server| *server != down).map(name));
    // The first server's is the first.
    versions.sort();
    let divergence = json!({"first": 43, "last": 44, "versions": versions, "missing": []});
    let expected = [
        json!({"compares": {"servers": [name(0), name(1), name(2)], "away": [], "from": 1}}),
        json!({"diverges": divergence}),
        json!({"summary": {"compared": 501, "last": 601, "divergences": 1}}),
    ];
    assert_eq!(told, expected);
    assert!(!succeeds, "who runs it learns of it");
    the_copy_is_whole(&dir).await;
}

/// Publishes messages with these numbers, and deletes each sixth.
async fn publish_some(client: &async_nats::Client, first: u64, last: u64) {
    for n in first..=last {
        publish(client, &format!("orders.{}", n % 7), format!("order {n:03}"))
            .await
            .expect("an ack");
        if n % 6 == 0 {
            let asked = json!({"seq": n});
            // The server that was killed may have led the meta group, and answers may be lost with it.
            while let Err(why) = api(client, "STREAM.MSG.DELETE.ORDERS", &asked).await {
                if why["err_code"] == 10043 {
                    break;
                }
                sleep(HEARTBEAT).await;
            }
        }
    }
}

/// It has what most servers have, and no other stream gets into its folder.
async fn the_copy_is_whole(dir: &Path) {
    let mut payloads = Vec::new();
    let take = |message: &jetwake::command::Message| {
        payloads.push((message.sequence.get(), message.payload.clone()));
        Ok(true)
    };
    shadow::read_copy(dir, "ORDERS", Sequence::new(1), take).await.expect("a copy");
    assert!(payloads.len() >= 500, "{}", payloads.len());
    for (sequence, payload) in payloads {
        assert_eq!(payload, format!("order {sequence:03}"));
    }
    let other = shadow::read_copy(dir, "OTHER", Sequence::new(1), |_| Ok(true)).await;
    let other = other.expect_err("another stream").to_string();
    assert!(other.contains("belongs to stream \"ORDERS\""), "{other}");
}

/// Changes the last byte of a message in the first block of a server's store, with a checksum that is right.
fn change(block: &Path, stream: &str, payload: &[u8]) {
    let mut bytes = std::fs::read(block).expect("a block");
    let at = bytes.windows(payload.len()).position(|found| found == payload).expect("the message");
    let end = at + payload.len();
    bytes[end - 1] = b'?';
    // A record is its length, sequence, time, the subject's length, subject, payload and checksum.
    let length = |start: usize| u32::from_le_bytes(bytes[start..start + 4].try_into().expect("4"));
    let mut start = 0;
    while start + (length(start) as usize) < at {
        start += length(start) as usize;
    }
    let key = Sha256::digest(format!("{stream}-1"));
    let key = key.as_chunks::<8>().0;
    let lanes = std::array::from_fn(|lane| u64::from_le_bytes(key[lane]));
    let mut hasher = HighwayHasher::new(Key(lanes));
    hasher.append(&bytes[start + 4..start + 20]);
    hasher.append(&bytes[start + 22..end]);
    bytes[end..end + 8].copy_from_slice(&hasher.finalize64().to_le_bytes());
    std::fs::write(block, bytes).expect("the block");
}

#[tokio::test]
async fn a_message_is_compared_that_is_larger_than_what_is_asked_for_at_once() {
    let accounts = "max_payload: 8MB\naccounts { APP { jetstream: enabled, users: [{ user: app, \
                    password: app }] } }\n";
    let plan = Plan { accounts: Some(accounts.into()), ..Plan::of(Release::Newest, 1) };
    let Some(bed) = Bed::start(&plan).await else { return };
    let client = bed.client(0).await;
    super::bed::create(&client, &json!({"name": "ORDERS", "subjects": ["orders.>"]})).await;
    for mebibytes in [0, 5, 0, 5, 5] {
        publish(&client, "orders.new", "x".repeat(mebibytes << 20)).await.expect("an ack");
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (access, once) = (access(bed.urls(), "app"), options("ORDERS", Some(folder.path()), true));
    let found = shadow::run(&access, once, |_| Ok(()), sleep(Duration::from_secs(15))).await;
    let found = found.expect("it reads all");
    assert_eq!(found, Summary { compared: 5, last: Sequence::new(5), divergences: 0 });
    let mut lengths = Vec::new();
    let take = |message: &jetwake::command::Message| {
        lengths.push(message.payload.len() >> 20);
        Ok(true)
    };
    shadow::read_copy(folder.path(), "ORDERS", Sequence::new(1), take).await.expect("a copy");
    assert_eq!(lengths, [0, 5, 0, 5, 5]);
}

#[tokio::test]
async fn one_server_is_copied_and_what_cannot_be_followed_is_refused_with_its_reason() {
    let Some(bed) = Bed::start(&Plan::of(Release::Newest, 1)).await else { return };
    let client = bed.client(0).await;
    for config in [
        json!({"name": "ORDERS", "subjects": ["orders.>"]}),
        json!({"name": "WORK", "subjects": ["work"], "retention": "workqueue"}),
        json!({"name": "OTHER", "subjects": ["other"]}),
    ] {
        super::bed::create(&client, &config).await;
    }
    publish_some(&client, 1, 3).await;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let dir = folder.path().join("copy");
    let run = async |user: &str, stream: &str, dir: Option<&Path>| {
        let (access, options) = (access(bed.urls(), user), options(stream, dir, true));
        shadow::run(&access, options, |_| Ok(()), sleep(Duration::MAX)).await
    };
    let found = run("shadow", "ORDERS", Some(&dir)).await.expect("it reads all");
    assert_eq!(found, Summary { compared: 3, last: Sequence::new(3), divergences: 0 });
    let copy = dir.to_str().expect("a readable path");
    assert!(succeeds_unread(&["shadow", "--stream", "ORDERS", "--dir", copy, "--print", "1"]));
    let server = ["--server", &bed.url(0), "--user", "shadow", "--password", "shadow"];
    assert!(succeeds_unread(&[&["shadow", "--stream", "ORDERS", "--once"], &server[..]].concat()));

    let refused = async |user: &str, stream: &str, dir: Option<&Path>, expected: &str| {
        let why = run(user, stream, dir).await.expect_err("a reason").to_string();
        assert!(why.contains(expected), "{why:?} does not say {expected:?}");
    };
    refused("app", "NONE", None, "no stream \"NONE\"").await;
    refused("app", "WORK", None, "would remove messages").await;
    refused("app", "OTHER", Some(&dir), "copy: belongs to stream \"ORDERS\"").await;
    refused("sys", "ORDERS", None, "no response from JetStream").await;
    refused("shadow", "OTHER", None, "permission denied").await;
    refused("stranger", "ORDERS", None, "authorization violation").await;
    refused("app", "ORDERS", Some(&bed.folder(0)), "not empty and not a shadow copy").await;
    api(&client, "STREAM.DELETE.ORDERS", &json!({})).await.expect("a deletion");
    super::bed::create(&client, &json!({"name": "ORDERS", "subjects": ["orders.>"]})).await;
    refused("app", "ORDERS", Some(&dir), "an earlier stream \"ORDERS\"").await;
}
