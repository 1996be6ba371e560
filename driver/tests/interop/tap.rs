//! `jetwake tap` on live clusters: what it tells, that it publishes nothing, and what it says where
//! there is nothing to see.

use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use jetwake::ids::{Index, PeerId, Term};
use jetwake::wire::VoteRequest;
use jetwake_driver::tap::{self, Show, TapError, TapOptions};
use jetwake_driver::transport::nats::NatsAccess;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::bed::{Bed, HEARTBEAT, PATIENCE, Plan, Release, publish};

/// Whether the program succeeds, and says nothing, whose output nobody reads.
pub(crate) fn succeeds_unread(arguments: &[&str]) -> bool {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut program = Command::new(env!("CARGO_BIN_EXE_jetwake"));
    let ended = program.args(arguments).stdout(writer).output().expect("the program runs");
    ended.status.success() && ended.stderr.is_empty()
}

/// What a tap writes, and a test reads meanwhile.
#[derive(Clone, Default)]
struct Written(Arc<Mutex<Vec<u8>>>);

impl Write for Written {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().expect("nobody panicked with it").extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Written {
    fn text(&self) -> String {
        let bytes = self.0.lock().expect("nobody panicked with it").clone();
        String::from_utf8(bytes).expect("text")
    }
}

/// A tap that runs beside the test.
pub(crate) struct Tap {
    stop: oneshot::Sender<()>,
    written: Written,
    /// How many subjects it listens to.
    subjects: usize,
    task: JoinHandle<Result<(), TapError>>,
}

impl Tap {
    pub(crate) fn start(access: NatsAccess, options: TapOptions) -> Self {
        let (stop, stopped) = oneshot::channel::<()>();
        let written = Written::default();
        let mut out = written.clone();
        let subjects = if options.record.is_some() { 3 } else { 9 };
        let task = tokio::spawn(async move {
            tap::run(&access, options, &mut out, async { drop(stopped.await) }).await
        });
        Self { stop, written, subjects, task }
    }

    /// Waits until it has written something.
    pub(crate) async fn until(&self, what: &str, wrote: impl Fn(&str) -> bool) {
        let begun = Instant::now();
        while !wrote(&self.written.text()) {
            let text = self.written.text();
            assert!(begun.elapsed() < PATIENCE, "never wrote {what}:\n{text}");
            tokio::time::sleep(HEARTBEAT).await;
        }
    }

    /// Waits until a server says that the tap listens to all that it has to.
    pub(crate) async fn listens(&self, bed: &mut Bed, server: usize) {
        for _ in 0..PATIENCE.as_millis() / HEARTBEAT.as_millis() {
            if client(bed, server).await["subscriptions"] == self.subjects {
                return;
            }
            tokio::time::sleep(HEARTBEAT).await;
        }
        let seen = client(bed, server).await;
        panic!("the tap never listened: {seen}; it wrote:\n{}", self.written.text());
    }

    /// Ends it, and gives all that it wrote.
    pub(crate) async fn stop(self) -> String {
        let _ = self.stop.send(());
        let done = self.task.await.expect("the tap does not panic");
        done.expect("the tap had all that it needs");
        self.written.text()
    }

    /// Waits until it ends by itself, which it does for a reason.
    async fn fails(self) -> TapError {
        let ended = tokio::time::timeout(PATIENCE, self.task).await.expect("it ends in time");
        ended.expect("the tap does not panic").expect_err("a reason")
    }
}

async fn client(bed: &mut Bed, server: usize) -> Value {
    let asked = json!({"do": "client", "name": "jetwake tap"});
    bed.ask(server, asked).await.expect("the clients of a server")
}

pub(crate) fn access(servers: Vec<String>, user: &str) -> NatsAccess {
    NatsAccess {
        servers,
        user: Some(user.into()),
        password: Some(user.into()),
        ..NatsAccess::default()
    }
}

pub(crate) const fn options(show: Show) -> TapOptions {
    TapOptions { show, record: None, groups: Vec::new() }
}

#[tokio::test]
async fn it_tells_what_happens_and_publishes_nothing() {
    tells_what_happens(Release::Newest).await;
}

#[tokio::test]
async fn it_tells_what_happens_among_older_servers() {
    tells_what_happens(Release::Older).await;
}

async fn tells_what_happens(release: Release) {
    let Some(mut bed) = Bed::start(&Plan::of(release, 3)).await else { return };
    let client_of_streams = bed.client_of_all().await;
    let config = json!({"name": "ORDERS", "subjects": ["orders.>"], "num_replicas": 3});
    let group = bed.create(&client_of_streams, config).await;
    let leader = bed.leader(&group).await;
    bed.settled(&group).await;
    let (down, stays) = ((leader + 1) % 3, (leader + 2) % 3);
    let client_of_streams = bed.client(stays).await;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let record = folder.path().join("exchange.jsonl");
    let mut options = options(Show::Story);
    options.record = Some(record.clone());
    let tap = Tap::start(access(vec![bed.url(stays)], "sys"), options);
    tap.listens(&mut bed, stays).await;

    bed.kill(down);
    for n in 0..100 {
        publish(&client_of_streams, "orders.new", format!("order {n}")).await.expect("an ack");
    }
    let snapshot = json!({"do": "snapshot", "account": "APP", "stream": "ORDERS"});
    bed.ask(leader, snapshot).await.expect("a snapshot");
    bed.run(down).await;
    bed.settled(&group).await;
    tap.until("a catchup", |told| told.contains("catchup ends")).await;
    bed.kill(leader);
    let next = bed.leader(&group).await;
    tap.until("a new leader", |told| told.contains("new leader; ")).await;
    let published = client(&mut bed, stays).await["published"].clone();
    assert_eq!(published, 0, "a tap only listens");
    bed.kill(stays);
    tap.until("that it is back", |told| told.matches("connected to a server").count() == 2).await;
    let told = tap.stop().await;

    let says = |what: &str| assert!(told.contains(what), "{what:?} is not in\n{told}");
    says("no contact with ");
    says("grants vote");
    says("new leader; ");
    says("rejects and requests catchup");
    says("once ");
    says(" catchup of ");
    says("disconnected; reconnecting");
    says(" 0 malformed, ");
    says(", missed 0 times");
    let last = told.lines().find(|line| line.starts_with(&group)).expect("a line of the group");
    let leads = last.split_whitespace().nth(1).map(str::to_owned);
    assert_eq!(leads, Some(format!("S{}", next + 1)), "{last}");

    let decoded = Command::new(env!("CARGO_BIN_EXE_jetwake"))
        .args(["decode", "--group", &group, "--trace"])
        .arg(&record)
        .output()
        .expect("the program runs");
    assert!(decoded.status.success(), "{}", String::from_utf8_lossy(&decoded.stderr));
    let story = String::from_utf8(decoded.stdout).expect("text");
    assert!(story.contains("requests votes"), "{story}");
    assert!(story.contains("appends message orders.new"), "{story}");
    keeps_the_rules(&record, &group);
}

/// What was recorded of a group can be replayed, and is what a group may do.
fn keeps_the_rules(record: &Path, group: &str) {
    let replayed = Command::new(env!("CARGO_BIN_EXE_jetwake"))
        .args(["replay", "--json"])
        .arg(record)
        .output()
        .expect("the program runs");
    let told = String::from_utf8(replayed.stdout).expect("text");
    assert!(replayed.status.success(), "{}\n{told}", String::from_utf8_lossy(&replayed.stderr));
    let last = told.lines().last().expect("how the groups stand");
    let last: Value = serde_json::from_str(last).expect("JSON");
    let stands = &last["state"]["groups"][group];
    let number = |name: &str| stands[name].as_u64().expect("a number");
    assert!(number("commit") > 100 && number("elections") > 0, "{stands}");
    assert_eq!((number("broken"), number("lacks")), (0, 0), "{told}");
}

/// Leaders append more than it takes a sample of; what else is said is told, all of it and once.
#[tokio::test]
async fn it_tells_of_every_vote_while_leaders_append_much() {
    const VOTES: u64 = 10_000;
    let Some(mut bed) = Bed::start(&Plan::of(Release::Newest, 1)).await else { return };
    let tap = Tap::start(access(bed.urls(), "sys"), options(Show::Story));
    tap.listens(&mut bed, 0).await;
    let client = bed.system(0).await;
    let (last_index, candidate) = (Index::ZERO, PeerId::from_name("S1"));
    for number in 1..=VOTES {
        let last_term = Term::new(number);
        let request = VoteRequest { term: last_term.next(), last_term, last_index, candidate };
        let request = Bytes::copy_from_slice(&request.to_bytes());
        let sent = client.publish_with_reply("$NRG.V.BUSY", "$NRG.R.abcdefgh", request);
        sent.await.expect("sent");
        client.publish("$NRG.AE.BUSY", vec![0; 256].into()).await.expect("sent");
        if number % 10 == 0 {
            client.flush().await.expect("sent");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    let last = format!("last log term {VOTES}");
    tap.until("the last vote", |told| told.contains(&last)).await;
    let told = tap.stop().await;
    assert_eq!(told.matches("requests votes").count() as u64, VOTES);
}

#[tokio::test]
async fn a_group_is_selected_by_its_stream_or_reported_as_missing() {
    let Some(mut bed) = Bed::start(&Plan::of(Release::Newest, 3)).await else { return };
    let client = bed.client_of_all().await;
    let config = json!({"name": "ORDERS", "subjects": ["orders.>"], "num_replicas": 3});
    let group = bed.create(&client, config).await;
    bed.settled(&group).await;
    let by_name = TapOptions { groups: vec!["ORDERS".into()], ..options(Show::Json) };
    let tap = Tap::start(access(bed.urls(), "sys"), by_name);
    tap.until("the stream's group", |output| output.contains(&group)).await;
    assert!(!tap.stop().await.contains("_meta_"));

    let mut program = tokio::process::Command::new(env!("CARGO_BIN_EXE_jetwake"));
    program.args(["tap", "--group", "orders", "--for", "1s", "--server", &bed.url(0)]);
    let output = program.args(["--user", "sys", "--password", "sys"]).output().await;
    let output = output.expect("the program runs");
    assert_eq!(output.status.code(), Some(1));
    assert!(output.stderr.starts_with(b"error: no such group: \"orders\""), "{output:?}");
}

#[tokio::test]
async fn a_reader_that_has_read_enough_is_no_failure() {
    let Some(bed) = Bed::start(&Plan::of(Release::Newest, 1)).await else { return };
    let server = ["--server", &bed.url(0), "--user", "sys", "--password", "sys"];
    assert!(succeeds_unread(&[&["tap", "--json", "--for", "1s"], &server[..]].concat()));
}

#[tokio::test]
async fn it_says_who_does_not_let_it_in() {
    let Some(bed) = Bed::start(&Plan::of(Release::Newest, 1)).await else { return };
    let stranger = Tap::start(access(bed.urls(), "stranger"), options(Show::Story));
    let why = stranger.fails().await;
    assert!(matches!(why, TapError::Nats(_)), "{why}");
    assert!(why.to_string().contains("authorization violation"), "{why}");
    let half = Tap::start(access(bed.urls(), "half"), options(Show::Story)).fails().await;
    assert!(matches!(&half, TapError::Permission(_)), "{half}");
    assert!(half.to_string().contains("$JSC"), "{half}");
    let nobody = access(vec!["nats://127.0.0.1:1".into()], "sys");
    let nobody = Tap::start(nobody, options(Show::Story)).fails().await;
    assert!(nobody.to_string().contains("127.0.0.1:1"), "{nobody}");
}

#[tokio::test]
async fn it_says_that_there_is_no_system_account() {
    let plan = Plan { system: false, ..Plan::of(Release::Newest, 1) };
    let Some(bed) = Bed::start(&plan).await else { return };
    let why = Tap::start(access(bed.urls(), "sys"), options(Show::Story)).fails().await;
    assert!(matches!(why, TapError::NotSystem), "{why}");
}

#[tokio::test]
async fn it_says_that_there_is_no_jetstream() {
    let plan = Plan { jetstream: false, ..Plan::of(Release::Newest, 1) };
    let Some(bed) = Bed::start(&plan).await else { return };
    let why = Tap::start(access(bed.urls(), "sys"), options(Show::Story)).fails().await;
    assert!(matches!(why, TapError::NoJetStream), "{why}");
}
