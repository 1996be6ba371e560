//! `jetwake tap` on live clusters: what it reports, that it publishes nothing, and its errors.

use std::time::Duration;

use bytes::Bytes;
use jetwake::ids::{Index, PeerId, Term};
use jetwake::wire::VoteRequest;
use jetwake_tokio::transport::nats::NatsAccess;
use jetwake_tools::internals::tap::{self, Show, TapError, TapOptions};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::bed::{Bed, HEARTBEAT, Plan, Release, name, orders, publish};
use crate::support::{
    PATIENCE, Run, assert_contains, assert_succeeds_unread, ensure, eventually, jetwake, json_lines,
};

/// A tap that runs beside the test.
pub(crate) struct Tap {
    stop: oneshot::Sender<()>,
    output: NamedTempFile,
    /// The number of subjects that it subscribes to.
    subjects: usize,
    task: JoinHandle<Result<(), TapError>>,
}

impl Tap {
    pub(crate) fn start(access: NatsAccess, options: TapOptions) -> Self {
        let (stop, stopped) = oneshot::channel::<()>();
        let output = NamedTempFile::new().expect("a temporary file");
        let mut file = output.reopen().expect("the file");
        let subjects = if options.record.is_some() { 3 } else { 9 };
        let task = tokio::spawn(async move {
            tap::run(&access, options, &mut file, async { drop(stopped.await) }).await
        });
        Self { stop, output, subjects, task }
    }

    /// Waits until its output satisfies a condition.
    pub(crate) async fn until(&self, expected: &str, holds: impl Fn(&str) -> bool) {
        eventually(expected, async || {
            tokio::time::sleep(HEARTBEAT).await;
            let output = std::fs::read_to_string(&self.output).expect("text");
            ensure(holds(&output), output)
        })
        .await;
    }

    /// Waits until a server has all its subscriptions.
    pub(crate) async fn listens(&self, bed: &mut Bed, server: usize) {
        let listens = async || connection(bed, server).await["subscriptions"] == self.subjects;
        eventually("the tap's subscriptions", listens).await;
    }

    /// Stops it, and returns its output.
    pub(crate) async fn stop(self) -> String {
        let _ = self.stop.send(());
        self.task.await.expect("the tap does not panic").expect("the tap succeeds");
        std::fs::read_to_string(&self.output).expect("text")
    }
}

/// The error with which a tap ends by itself.
async fn failure(servers: Vec<String>, user: &str) -> TapError {
    let tap = Tap::start(login(servers, user), tap_options(Show::Story));
    let ended = tokio::time::timeout(PATIENCE, tap.task).await.expect("it ends in time");
    ended.expect("the tap does not panic").expect_err("an error")
}

/// A server's view of the tap's connection.
async fn connection(bed: &mut Bed, server: usize) -> Value {
    bed.ask(server, json!({"do": "client", "name": "jetwake tap"})).await.expect("its clients")
}

/// The login of a user whose password is its name.
pub(crate) fn login(servers: Vec<String>, user: &str) -> NatsAccess {
    let user = Some(user.to_owned());
    NatsAccess { servers, password: user.clone(), user, ..NatsAccess::default() }
}

pub(crate) const fn tap_options(show: Show) -> TapOptions {
    TapOptions { show, record: None, groups: Vec::new() }
}

with_both_releases!(it_reports_what_happens_and_publishes_nothing);

async fn it_reports_what_happens_and_publishes_nothing(release: Release) {
    let Some(mut bed) = Bed::start(&Plan::of(release, 3)).await else { return };
    let group = bed.create(&bed.client_of_all().await, orders()).await;
    let leader = bed.leader(&group).await;
    bed.settled(&group).await;
    let (down, stays) = ((leader + 1) % 3, (leader + 2) % 3);
    let (client, record) = (bed.client(stays).await, bed.path("exchange.jsonl"));
    let options = TapOptions { record: Some(record.clone()), ..tap_options(Show::Story) };
    let tap = Tap::start(login(vec![bed.url(stays)], "sys"), options);
    tap.listens(&mut bed, stays).await;

    bed.kill(down);
    for n in 0..100 {
        publish(&client, "orders.new", format!("order {n}")).await.expect("an ack");
    }
    bed.snapshot(leader, "ORDERS").await.expect("a snapshot");
    bed.run(down).await;
    bed.settled(&group).await;
    tap.until("a catchup", |output| output.contains("catchup ends")).await;
    bed.kill(leader);
    let next = bed.leader(&group).await;
    tap.until("a new leader", |output| output.contains("new leader; ")).await;
    assert_eq!(connection(&mut bed, stays).await["published"], 0, "a tap only listens");
    bed.kill(stays);
    tap.until("a reconnect", |output| output.matches("connected to a server").count() == 2).await;
    let output = tap.stop().await;
    for part in [
        "no contact with ",
        "grants vote",
        "rejects and requests catchup",
        "once ",
        " catchup of ",
        "disconnected; reconnecting",
        " 0 malformed, ",
        ", missed 0 times",
    ] {
        assert_contains(&output, part);
    }
    let row = output.lines().find(|line| line.starts_with(&group)).expect("the group's row");
    assert_eq!(row.split_whitespace().nth(1), Some(&*name(next)), "{row}");

    // The recording decodes, and its replay finds no violation.
    let story = jetwake(&["decode", "--group", &group, "--trace"]).arg(&record).run().succeeds();
    assert_contains(&story, "requests votes");
    assert_contains(&story, "appends message orders.new");
    let replayed = jetwake(&["replay", "--json"]).arg(&record).run().succeeds();
    let state = json_lines(&replayed).pop().expect("a last line")["state"]["groups"][group].take();
    let number = |name: &str| state[name].as_u64().expect("a number");
    assert!(number("commit") > 100 && number("elections") > 0, "{state}");
    assert_eq!((number("broken"), number("lacks")), (0, 0), "{replayed}");
}

/// The tap samples append entries, but reports each other message exactly once.
#[tokio::test]
async fn it_reports_every_vote_while_leaders_append_much() {
    const VOTES: u64 = 10_000;
    let Some(mut bed) = Bed::start(&Plan::of(Release::Newest, 1)).await else { return };
    let tap = Tap::start(login(bed.urls(), "sys"), tap_options(Show::Story));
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
    tap.until("the last vote", |output| output.contains(&last)).await;
    assert_eq!(tap.stop().await.matches("requests votes").count() as u64, VOTES);
}

#[tokio::test]
async fn a_group_is_selected_by_its_stream_or_reported_as_missing() {
    let Some(mut bed) = Bed::start(&Plan::of(Release::Newest, 3)).await else { return };
    let group = bed.create(&bed.client_of_all().await, orders()).await;
    bed.settled(&group).await;
    let by_name = TapOptions { groups: vec!["ORDERS".into()], ..tap_options(Show::Json) };
    let tap = Tap::start(login(bed.urls(), "sys"), by_name);
    tap.until("the stream's group", |output| output.contains(&group)).await;
    assert!(!tap.stop().await.contains("_meta_"));

    let mut tap = jetwake(&["tap", "--group", "orders", "--for", "1s", "--server", &bed.url(0)]);
    let error = "error: no such group: \"orders\"";
    let ended = tap.args(["--user", "sys", "--password", "sys"]).run();
    assert!(ended.fails(1, error).starts_with(error));
}

#[tokio::test]
async fn a_reader_that_has_read_enough_is_no_failure() {
    let Some(bed) = Bed::start(&Plan::of(Release::Newest, 1)).await else { return };
    let server = ["--server", &bed.url(0), "--user", "sys", "--password", "sys"];
    assert_succeeds_unread(&[&["tap", "--json", "--for", "1s"], &server[..]].concat());
}

#[tokio::test]
async fn a_failed_login_names_its_reason() {
    let Some(bed) = Bed::start(&Plan::of(Release::Newest, 1)).await else { return };
    let stranger = failure(bed.urls(), "stranger").await;
    assert!(matches!(stranger, TapError::Nats(_)), "{stranger}");
    assert_contains(stranger, "authorization violation");
    let half = failure(bed.urls(), "half").await;
    assert!(matches!(&half, TapError::Permission(_)), "{half}");
    assert_contains(half, "$JSC");
    assert_contains(failure(vec!["nats://127.0.0.1:1".into()], "sys").await, "127.0.0.1:1");
}

#[tokio::test]
async fn a_missing_system_account_or_jetstream_is_reported() {
    let plan = Plan { system: false, ..Plan::of(Release::Newest, 1) };
    let Some(bed) = Bed::start(&plan).await else { return };
    let error = failure(bed.urls(), "sys").await;
    assert!(matches!(error, TapError::NotSystem), "{error}");
    drop(bed);
    let Some(bed) = Bed::start(&Plan::plain(Release::Newest)).await else { return };
    let error = failure(bed.urls(), "sys").await;
    assert!(matches!(error, TapError::NoJetStream), "{error}");
}
