//! `jetwake shadow` on a live cluster. Its copy equals the stream, deletions and absent servers are
//! no divergence, and a replica that differs is found and named.

use std::path::Path;
use std::sync::{Arc, Mutex};

use highway::{HighwayHash, HighwayHasher, Key};
use jetwake::command::Message;
use jetwake::ids::Sequence;
use jetwake_tools::internals::shadow::{self, ShadowError, ShadowEvent, ShadowOptions, Summary};
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::bed::{Bed, Plan, Release, api, create, name, orders, publish};
use super::tap::login;
use crate::support::{
    PATIENCE, Run, assert_contains, assert_succeeds_unread, ensure, eventually, jetwake,
    json_lines, tempdir, utf8,
};

fn options(stream: &str, dir: Option<&Path>, once: bool) -> ShadowOptions {
    ShadowOptions { stream: stream.into(), dir: dir.map(Into::into), once, again: false }
}

/// A shadow that runs beside the test, as a user with only the documented permissions.
struct Shadow {
    stop: oneshot::Sender<()>,
    events: Arc<Mutex<Vec<ShadowEvent>>>,
    task: JoinHandle<Result<Summary, ShadowError>>,
}

impl Shadow {
    fn start(bed: &Bed, dir: &Path) -> Self {
        let (stop, stopped) = oneshot::channel::<()>();
        let events = Arc::new(Mutex::new(Vec::new()));
        let (access, options) = (login(bed.urls(), "shadow"), options("ORDERS", Some(dir), false));
        let record = Arc::clone(&events);
        let task = tokio::spawn(async move {
            let report = |event: &ShadowEvent| {
                record.lock().unwrap().push(event.clone());
                Ok(())
            };
            shadow::run(&access, options, report, async { drop(stopped.await) }).await
        });
        Self { stop, events, task }
    }

    /// Waits until it has reported so many times that it compares this number of servers.
    async fn compares(&self, count: usize, times: usize) {
        eventually("a comparison", async || {
            let events = self.events.lock().unwrap().clone();
            let found = events.iter().filter(|event| match event {
                ShadowEvent::Compares { servers, .. } => servers.len() == count,
                _ => false,
            });
            ensure(found.count() >= times, events)
        })
        .await;
    }
}

/// Compares the stream once, as this user.
async fn once(
    bed: &Bed,
    user: &str,
    stream: &str,
    dir: Option<&Path>,
) -> Result<Summary, ShadowError> {
    let (access, options) = (login(bed.urls(), user), options(stream, dir, true));
    shadow::run(&access, options, |_| Ok(()), sleep(PATIENCE)).await
}

/// The messages of the copy of a stream.
async fn copied(dir: &Path, stream: &str) -> Result<Vec<Message>, ShadowError> {
    let mut messages = Vec::new();
    let take = |message: &Message| {
        messages.push(message.clone());
        Ok(true)
    };
    shadow::read_copy(dir, stream, Sequence::new(1), take).await?;
    Ok(messages)
}

with_both_releases!(a_replica_that_differs_is_found);

async fn a_replica_that_differs_is_found(release: Release) {
    let Some(mut bed) = Bed::start(&Plan::of(release, 3)).await else { return };
    let client = bed.client(0).await;
    let group = bed.create(&client, orders()).await;
    let dir = tempdir();
    let dir = dir.path().join("copy");
    publish_some(&client, 1, 200).await;

    // Messages are added and deleted while it reads, and a server restarts.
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
    let block = bed.dir(down).join("jetstream/APP/streams/ORDERS/msgs/1.blk");
    for payload in ["order 043", "order 044"] {
        change(&block, "ORDERS", payload.as_bytes());
    }
    bed.run(down).await;
    shadow.compares(3, 2).await;
    let _ = shadow.stop.send(());
    let found = shadow.task.await.expect("it does not panic").expect("it reads all");
    assert_eq!(found.divergences, 0, "{:?}", shadow.events);

    // It resumes where the absent server stopped. From the start, there would be 501 messages.
    publish_some(&client, 501, 601).await;
    bed.settled(&group).await;
    let found = once(&bed, "shadow", "ORDERS", Some(&dir)).await.expect("it reads all");
    assert!(found.compared < 501 && found.divergences == 0, "{found:?}");
    assert_eq!(found.last, Sequence::new(601));

    let mut again = jetwake(&["shadow", "--stream", "ORDERS", "--once", "--again", "--json"]);
    again.args(["--server", &bed.url(0), "--user", "shadow", "--password", "shadow", "--dir"]);
    let again = again.arg(&dir).run();
    let mut lines = json_lines(&again.stdout);
    lines.retain(|line| line.get("waits").is_none());
    let mut versions = [vec![], vec![name(down)]];
    versions[0].extend((0..3).filter(|server| *server != down).map(name));
    // The version of the first server comes first.
    versions.sort();
    let divergence = json!({"first": 43, "last": 44, "versions": versions, "missing": []});
    let expected = [
        json!({"compares": {"servers": [name(0), name(1), name(2)], "away": [], "from": 1}}),
        json!({"diverges": divergence}),
        json!({"summary": {"compared": 501, "last": 601, "divergences": 1}}),
    ];
    assert_eq!((again.code, lines), (Some(1), expected.to_vec()));

    // The copy has the majority's messages.
    let copy = copied(&dir, "ORDERS").await.expect("a copy");
    assert!(copy.len() >= 500, "{}", copy.len());
    for message in copy {
        assert_eq!(message.payload, format!("order {:03}", message.sequence.get()));
    }
    assert_contains(copied(&dir, "OTHER").await.unwrap_err(), "belongs to stream \"ORDERS\"");
}

/// Publishes messages with these numbers, and deletes each sixth.
async fn publish_some(client: &async_nats::Client, first: u64, last: u64) {
    for n in first..=last {
        let (subject, payload) = (format!("orders.{}", n % 7), format!("order {n:03}"));
        publish(client, &subject, payload).await.expect("an ack");
        if n % 6 == 0 {
            // The killed server may have led the meta group, so a response may be lost.
            eventually("a deletion", async || {
                let deleted = api(client, "STREAM.MSG.DELETE.ORDERS", &json!({"seq": n})).await;
                deleted.map(drop).or_else(|error| ensure(error["err_code"] == 10043, error))
            })
            .await;
        }
    }
}

/// Changes the last byte of a message in the first block of a server's store, with a valid checksum.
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
async fn a_message_larger_than_one_pull_is_compared() {
    let accounts = "max_payload: 8MB\naccounts { APP { jetstream: enabled, users: [{ user: app, \
                    password: app }] } }\n";
    let plan = Plan { accounts: Some(accounts.into()), ..Plan::of(Release::Newest, 1) };
    let Some(bed) = Bed::start(&plan).await else { return };
    let client = bed.client(0).await;
    create(&client, &json!({"name": "ORDERS", "subjects": ["orders.>"]})).await;
    for mebibytes in [0, 5, 0, 5, 5] {
        publish(&client, "orders.new", "x".repeat(mebibytes << 20)).await.expect("an ack");
    }
    let dir = tempdir();
    let found = once(&bed, "app", "ORDERS", Some(dir.path())).await.expect("it reads all");
    assert_eq!(found, Summary { compared: 5, last: Sequence::new(5), divergences: 0 });
    let copy = copied(dir.path(), "ORDERS").await.expect("a copy");
    assert_eq!(copy.iter().map(|it| it.payload.len() >> 20).collect::<Vec<_>>(), [0, 5, 0, 5, 5]);
}

#[tokio::test]
async fn a_single_server_is_copied_and_refusals_name_their_reason() {
    let Some(bed) = Bed::start(&Plan::of(Release::Newest, 1)).await else { return };
    let client = bed.client(0).await;
    for config in [
        json!({"name": "ORDERS", "subjects": ["orders.>"]}),
        json!({"name": "WORK", "subjects": ["work"], "retention": "workqueue"}),
        json!({"name": "OTHER", "subjects": ["other"]}),
    ] {
        create(&client, &config).await;
    }
    publish_some(&client, 1, 3).await;
    let dir = tempdir();
    let dir = dir.path().join("copy");
    let found = once(&bed, "shadow", "ORDERS", Some(&dir)).await.expect("it reads all");
    assert_eq!(found, Summary { compared: 3, last: Sequence::new(3), divergences: 0 });
    assert_succeeds_unread(&["shadow", "--stream", "ORDERS", "--dir", utf8(&dir), "--print", "1"]);
    let server = ["--server", &bed.url(0), "--user", "shadow", "--password", "shadow"];
    assert_succeeds_unread(&[&["shadow", "--stream", "ORDERS", "--once"], &server[..]].concat());

    let refused = async |user: &str, stream: &str, dir: Option<&Path>, expected: &str| {
        assert_contains(once(&bed, user, stream, dir).await.expect_err(expected), expected);
    };
    refused("app", "NONE", None, "no stream \"NONE\"").await;
    refused("app", "WORK", None, "would remove messages").await;
    refused("app", "OTHER", Some(&dir), "copy: belongs to stream \"ORDERS\"").await;
    refused("sys", "ORDERS", None, "no response from JetStream").await;
    refused("shadow", "OTHER", None, "permission denied").await;
    refused("stranger", "ORDERS", None, "authorization violation").await;
    refused("app", "ORDERS", Some(&bed.dir(0)), "not empty and not a shadow copy").await;
    api(&client, "STREAM.DELETE.ORDERS", &json!({})).await.expect("a deletion");
    create(&client, &json!({"name": "ORDERS", "subjects": ["orders.>"]})).await;
    refused("app", "ORDERS", Some(&dir), "an earlier stream \"ORDERS\"").await;
}
