//! A `jetwake adopt` process in the place of a server that is down, operated as a user would.

use std::process::Command;

use async_nats::Client as NatsClient;
use base64::prelude::{BASE64_STANDARD, Engine};
use jetwake::command::Message;
use jetwake::event::Request;
use jetwake::ids::{ByteCount, Sequence};
use jetwake::wire::GoTime;
use serde_json::{Value, json};

use super::bed::{Bed, api, name};
use crate::support::{Processes, Run, connect_to_node, ensure, eventually, optimized_jetwake};

/// The same intervals as the bed's servers have.
const TIMERS: [&str; 7] = [
    "election_min=800ms",
    "election_max=1800ms",
    "heartbeat=200ms",
    "lost_quorum=2s",
    "catchup_start=3s",
    "catchup_silence=6s",
    "catchup_retry=400ms",
];

/// The flags of a node that may lead, and then takes the messages of NATS clients.
pub(crate) const MAY_LEAD: &[&str] =
    &["--may-lead", "--clients-user", "app", "--clients-password", "app"];

pub(crate) struct Adopted {
    /// The server whose name it has.
    place: usize,
    stream: &'static str,
    flags: &'static [&'static str],
    /// The URL of the NATS server that it connects to. The default is the first that runs.
    pub(crate) via: Option<String>,
    address: String,
    process: Processes,
}

impl Adopted {
    /// A node with an empty directory, which does not run yet.
    pub(crate) fn new(place: usize, stream: &'static str, flags: &'static [&str]) -> Self {
        let process = Processes::new(|_| "adopted".into());
        Self { place, stream, flags, via: None, address: String::new(), process }
    }

    fn command(&self, bed: &Bed) -> Command {
        let server = self.via.clone().unwrap_or_else(|| bed.url(bed.running()[0]));
        let mut adopt = optimized_jetwake();
        adopt.args(["adopt", "--stream", self.stream, "--as", &name(self.place)]);
        adopt.args(["--server", &server, "--user", "sys", "--password", "sys"]);
        adopt.args(["--insecure-plaintext", "--dir"]).arg(self.process.dir(0));
        adopt.args(TIMERS.iter().flat_map(|timer| ["--timer", timer])).args(self.flags);
        adopt
    }

    /// Checks that the adoption is refused for this reason. Returns the error output.
    #[track_caller]
    pub(crate) fn is_refused(&self, bed: &Bed, reason: &str) -> String {
        self.command(bed).run().fails(1, reason)
    }

    /// Takes over the role of the server.
    pub(crate) fn run(&mut self, bed: &Bed) {
        self.run_with(bed, &[]);
    }

    /// Restarts it after a kill. It names the other servers, because some may be down.
    pub(crate) fn resume(&mut self, bed: &Bed) {
        let [first, second] = [1, 2].map(|step| name((self.place + step) % 3));
        self.run_with(bed, &["--resume", "--other", &first, "--other", &second]);
    }

    fn run_with(&mut self, bed: &Bed, flags: &[&str]) {
        let mut adopt = self.command(bed);
        adopt.args(flags).arg("--until-stdin-closes");
        self.address = self.process.launch(0, &mut adopt).listening();
    }

    pub(crate) fn kill(&mut self) {
        self.process.kill(0);
    }

    /// Waits until it exits by itself.
    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        self.process.process_mut(0).exit_code()
    }

    pub(crate) fn log(&self) -> String {
        self.process.log(0)
    }

    /// Causes the election after which a new node votes and acknowledges.
    pub(crate) async fn recover(&self, bed: &mut Bed, group: &str) {
        let leader = bed.leader(group).await;
        bed.step_down(leader, group, None).await.expect("the leader steps down");
        self.process.logs(0, "recovered from the other members").await;
    }

    pub(crate) async fn info(&self) -> Value {
        connect_to_node(&self.address).await.info(self.stream).await.expect("the stream's info")
    }

    /// Waits until its stream's info satisfies a condition.
    pub(crate) async fn until(&self, expected: &str, holds: impl Fn(&Value) -> bool) {
        eventually(expected, async || {
            let info = self.info().await;
            ensure(holds(&info), info)
        })
        .await;
    }

    pub(crate) async fn request(&self, request: Request) -> Result<Value, String> {
        let mut client = connect_to_node(&self.address).await;
        client.request_json(self.stream, &request).await.map_err(|error| error.to_string())
    }

    /// Asks it to step down, which fails if it does not lead.
    pub(crate) async fn step_down(&self) -> Result<Value, String> {
        self.request(Request::StepDown { to: None }).await
    }

    /// All messages of its replica.
    pub(crate) async fn messages(&self) -> Vec<Message> {
        let (mut client, mut all) = (connect_to_node(&self.address).await, Vec::new());
        let mut next = Some(Sequence::new(1));
        while let Some(first) = next {
            let read = client.read(self.stream, first, 4096, ByteCount::new(1 << 20)).await;
            let (mut messages, more) = read.expect("its messages");
            all.append(&mut messages);
            next = more;
        }
        all
    }

    pub(crate) async fn leads(&self) -> bool {
        self.info().await["cluster"]["leader"] == name(self.place)
    }

    /// Sends a request to the servers' API. Only a server that leads responds, so the node steps
    /// down if it runs and leads.
    async fn api(&self, client: &NatsClient, subject: &str, body: &Value) -> Result<Value, Value> {
        if self.process.runs(0) && self.leads().await {
            let _ = self.step_down().await;
        }
        api(client, &format!("STREAM.{subject}.{}", self.stream), body).await
    }

    /// Waits until its state is the servers' state, and then compares every message.
    pub(crate) async fn matches(&self, client: &NatsClient) {
        let keys =
            ["messages", "bytes", "first_seq", "last_seq", "num_deleted", "first_ts", "last_ts"];
        eventually("the servers' state", async || {
            let expected = self.api(client, "INFO", &json!({})).await?["state"].take();
            let info = self.info().await;
            let same = keys.iter().all(|key| expected[key] == info["state"][key]);
            // A replica that is not current refuses reads.
            let current = info["jetwake"]["current"] == true;
            ensure(same && current && expected["last_seq"].is_u64(), json!([expected, info]))
        })
        .await;
        self.compare(client, self.messages().await).await;
    }

    /// Checks that the server that leads the stream has each of these messages.
    pub(crate) async fn compare(&self, client: &NatsClient, messages: Vec<Message>) {
        assert!(!messages.is_empty());
        let encoded =
            |bytes: &[u8]| json!((!bytes.is_empty()).then(|| BASE64_STANDARD.encode(bytes)));
        for Message { sequence, time, subject, header, payload } in messages {
            let body = json!({"seq": sequence});
            let get = async || self.api(client, "MSG.GET", &body).await;
            let mut found = eventually(&format!("message {sequence}"), get).await["message"].take();
            assert_eq!(found["subject"].as_str().map(str::as_bytes), Some(&subject[..]));
            assert_eq!(found["data"], encoded(&payload), "{sequence}");
            assert_eq!(found["hdrs"], encoded(&header), "{sequence}");
            let found: GoTime = serde_json::from_value(found["time"].take()).expect("a time");
            assert_eq!(found, GoTime::from_time(time));
        }
    }
}
