//! Clusters of real nats-servers. Each server is a process, so kills are real and releases can mix.
//!
//! The servers are built from `tests/interop/bed`. A test mostly waits for their timers, so several
//! clusters run at the same time: see [`AT_A_TIME`].

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use async_nats::{Client, RequestErrorKind};
use jetwake::ids::PeerId;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, SemaphorePermit};

pub(crate) use crate::support::PATIENCE;
use crate::support::{
    Ports, Processes, Run, assert_contains, deref_to_processes, ensure, eventually, within,
};

/// The maximum number of clusters that run at a time, whatever the number of test threads.
const AT_A_TIME: usize = 6;
/// The time in which a new cluster must elect a leader, and the number of clusters to try. Servers
/// of 2.10 that start together sometimes never elect one, or never learn of all others.
const FIRST_LEADER: Duration = Duration::from_secs(12);
const ATTEMPTS: usize = 6;
/// The timeout of a client's request.
const REQUEST: Duration = Duration::from_secs(3);
/// The factor by which the servers' elections and heartbeats are faster than the default.
const FASTER: u32 = 5;
pub(crate) const ELECTION_MIN: Duration = Duration::from_millis(4_000 / FASTER as u64);
pub(crate) const ELECTION_MAX: Duration = Duration::from_millis(9_000 / FASTER as u64);
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(1_000 / FASTER as u64);
/// A user with only the permissions that `jetwake shadow` documents, for the stream ORDERS.
const SHADOW: &str =
    "{ user: shadow, password: shadow, permissions: { subscribe: [\"_INBOX.>\"], publish: [
      \"$JS.API.STREAM.INFO.ORDERS\", \"$JS.API.CONSUMER.CREATE.ORDERS\",
      \"$JS.API.CONSUMER.DELETE.ORDERS.*\", \"$JS.API.CONSUMER.MSG.NEXT.ORDERS.*\"] } }";
/// The group that assigns streams to servers.
pub(crate) const META: &str = "_meta_";

/// A release of nats-server that the bed has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    /// As in `go.mod`.
    Newest,
    /// As in `older.mod`: no leader's term in append entries. `JETWAKE_OLDER=2.12` takes `2.12.mod` instead.
    Older,
}

impl Release {
    /// The release that runs in its place: `JETWAKE_RELEASE=older` replaces the newest.
    pub(crate) fn effective(self) -> Self {
        let older = std::env::var("JETWAKE_RELEASE").is_ok_and(|release| release == "older");
        if older { Self::Older } else { self }
    }

    /// Whether the newest release runs. If not, a test that needs it says so and passes.
    pub(crate) fn has_newest() -> bool {
        Self::Newest.effective() == Self::Newest || skip("JETWAKE_RELEASE=older")
    }

    /// The minor version, such as 10 for 2.10.
    pub(crate) fn minor(self) -> u32 {
        let older = std::env::var("JETWAKE_OLDER").unwrap_or_else(|_| "2.10".into());
        let older = older.strip_prefix("2.").and_then(|minor| minor.parse().ok());
        if self.effective() == Self::Newest {
            15
        } else {
            older.expect("JETWAKE_OLDER is a version")
        }
    }

    /// The server, which is built on first use.
    pub(crate) fn program(self) -> &'static Path {
        static BUILT: [OnceLock<PathBuf>; 2] = [OnceLock::new(), OnceLock::new()];
        let release = self.effective();
        let modules = match release.minor() {
            15 => "go.mod".into(),
            10 => "older.mod".into(),
            minor => format!("2.{minor}.mod"),
        };
        let build = || build("bed", &modules, ".", &format!("bed-2.{}", release.minor()));
        BUILT[release as usize].get_or_init(build)
    }
}

/// The newest nats-server, as built from `tests/interop/bed`. None if there is no Go.
pub(crate) fn server_program() -> Option<&'static Path> {
    has_go().then(|| Release::Newest.program())
}

/// The same release as its makers ship it, with its own flags and timers.
pub(crate) fn upstream() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| build("bed", "go.mod", "github.com/nats-io/nats-server/v2", "upstream"))
}

/// Builds a Go package with a module in `tests/interop`.
pub(crate) fn build(module: &str, module_file: &str, package: &str, name: &str) -> PathBuf {
    // Builds that run at once would each compile the packages that they share.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let mut go = Command::new("go");
    go.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/interop").join(module));
    go.arg("build");
    // Inlining, debug information, cgo and frequent collections cost more time than the tests gain.
    // A benchmark has no debug assertions, and gets the usual build.
    if cfg!(debug_assertions) {
        go.args(["-gcflags=all=-l -dwarf=false", "-ldflags=-w"]);
        go.env("CGO_ENABLED", "0").env("GOGC", "400");
    }
    go.args(["-modfile", module_file, "-o"]).arg(&program).arg(package).run().succeeds();
    program
}

/// Writes nkeys and credentials into a directory, and returns the values for a server's settings:
/// see `tests/interop/keys/main.go`. None if there is no Go.
pub(crate) fn keys(dir: &Path) -> Option<Value> {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    let program = has_go().then(|| BUILT.get_or_init(|| build("keys", "go.mod", ".", "keys")))?;
    Some(serde_json::from_str(&Command::new(program).arg(dir).run().succeeds()).expect("JSON"))
}

/// The `nats` command line tool of the release in `tests/interop/cli/go.mod`. None if there is no Go.
pub(crate) fn nats_tool() -> Option<PathBuf> {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    let build = || build("cli", "go.mod", "github.com/nats-io/natscli/nats", "nats");
    has_go().then(|| BUILT.get_or_init(build).clone())
}

/// The `nsc` tool of the release in `tests/interop/nsc/go.mod`. It needs Go.
pub(crate) fn nsc_tool() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| build("nsc", "go.mod", "github.com/nats-io/nsc/v2", "nsc"))
}

/// Whether the servers can be built. Without Go it says so, or fails in CI. `JETWAKE_INTEROP=off`
/// skips these tests, for a run of all the others.
fn has_go() -> bool {
    static FOUND: OnceLock<bool> = OnceLock::new();
    *FOUND.get_or_init(|| {
        if std::env::var("JETWAKE_INTEROP").is_ok_and(|value| value == "off") {
            return skip("JETWAKE_INTEROP=off");
        }
        let found = Command::new("go").arg("version").output().is_ok_and(|go| go.status.success());
        let ci = std::env::var("CI").is_ok_and(|ci| ci == "true");
        assert!(found || !ci, "Go is needed to run real nats-servers");
        found || skip("no Go")
    })
}

/// Prints why a test does not run, and returns false.
fn skip(reason: &str) -> bool {
    // The output of `eprintln!` would be shown only if the test fails.
    let _ = writeln!(std::io::stderr(), "skipped: {reason}");
    false
}

/// The settings of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The release of each server.
    pub(crate) releases: Vec<Release>,
    /// Whether there is a system account.
    pub(crate) system: bool,
    /// Whether JetStream is on.
    pub(crate) jetstream: bool,
    /// Whether the last server has no JetStream. Clients can stay connected there. It also gives a
    /// route to a server whose peers are down, which would not start its groups without one.
    pub(crate) router: bool,
    /// Settings of the accounts in place of the usual ones.
    pub(crate) accounts: Option<String>,
    /// A directory with the certificates of `S1` and its CA, if clients must use mutual TLS.
    pub(crate) tls: Option<PathBuf>,
    /// Further keys of the `jetstream` block.
    pub(crate) keys: String,
}

impl Plan {
    /// So many servers of one release.
    pub(crate) fn of(release: Release, servers: usize) -> Self {
        let releases = vec![release; servers];
        let (accounts, tls, keys) = Default::default();
        Self { releases, system: true, jetstream: true, router: false, accounts, tls, keys }
    }

    /// One server without JetStream.
    pub(crate) fn plain(release: Release) -> Self {
        Self { jetstream: false, ..Self::of(release, 1) }
    }

    /// So many servers, and one more that only routes.
    pub(crate) fn with_router(release: Release, servers: usize) -> Self {
        Self { router: true, ..Self::of(release, servers + 1) }
    }

    /// The number of servers that have groups.
    fn members(&self) -> usize {
        self.releases.len() - usize::from(self.router)
    }
}

/// A running cluster.
pub(crate) struct Bed {
    servers: Processes,
    releases: Vec<Release>,
    ports: Ports,
    _permit: SemaphorePermit<'static>,
}

deref_to_processes!(Bed, servers);

/// The name of a server.
pub(crate) fn name(server: usize) -> String {
    format!("S{}", server + 1)
}

/// The peer id of a server.
fn peer_id(server: usize) -> String {
    PeerId::from_name(&name(server)).to_string()
}

impl Bed {
    /// Starts a cluster and waits until it takes requests. None if there is no Go.
    pub(crate) async fn start(plan: &Plan) -> Option<Self> {
        static PERMITS: Semaphore = Semaphore::const_new(AT_A_TIME);
        if !has_go() {
            return None;
        }
        for _ in 0..ATTEMPTS {
            let _permit = PERMITS.acquire().await.expect("it is never closed");
            let (servers, releases) = (Processes::new(name), plan.releases.clone());
            let mut bed = Self { servers, releases, ports: Ports::claim(), _permit };
            // One after the other: servers that dial each other at the same moment may end with no
            // route between them.
            for server in 0..plan.releases.len() {
                let settings = settings(&bed, plan, server);
                std::fs::write(bed.file(server, "conf"), settings).expect("a writable directory");
                bed.run(server).await;
            }
            if !plan.jetstream || plan.releases.len() == 1 || bed.forms(plan.members()).await {
                return Some(bed);
            }
        }
        panic!("{ATTEMPTS} clusters took no stream in their first {FIRST_LEADER:?}");
    }

    /// Whether the meta group soon has a leader that can place a stream on all servers.
    async fn forms(&mut self, replicas: usize) -> bool {
        let client = self.client(0).await;
        let probe = json!({"name": "PROBE", "subjects": ["probe"], "num_replicas": replicas});
        let create = async || api(&client, "STREAM.CREATE.PROBE", &probe).await;
        within(FIRST_LEADER, async || self.agreed_leader(META).await).await.is_ok()
            && within(FIRST_LEADER, create).await.is_ok()
            && api(&client, "STREAM.DELETE.PROBE", &json!({})).await.is_ok()
    }

    /// The address at which a server accepts clients.
    pub(crate) fn address(&self, server: usize) -> String {
        self.ports.address(2 * server)
    }

    pub(crate) fn url(&self, server: usize) -> String {
        format!("nats://{}", self.address(server))
    }

    pub(crate) fn urls(&self) -> Vec<String> {
        (0..self.releases.len()).map(|server| self.url(server)).collect()
    }

    /// Starts a server, and waits until it accepts clients.
    pub(crate) async fn run(&mut self, server: usize) {
        let mut command = Command::new(self.releases[server].program());
        command.arg(self.file(server, "conf")).env("BED_FASTER", FASTER.to_string());
        let hello = self.launch(server, &mut command).next_line().await;
        assert_contains(hello.expect("the server starts"), "\"release\"");
    }

    /// Sends a command to a server's process: see `tests/interop/bed/main.go`.
    pub(crate) async fn ask(&mut self, server: usize, command: Value) -> Result<Value, Value> {
        let process = self.process_mut(server);
        process.send(command);
        response(process.next_line().await.expect("the server runs").as_bytes())
    }

    /// Asks a server for a snapshot of a stream. That fails if it has a current one.
    pub(crate) async fn snapshot(&mut self, server: usize, stream: &str) -> Result<Value, Value> {
        self.ask(server, json!({"do": "snapshot", "account": "APP", "stream": stream})).await
    }

    /// Asks a server to step down, in favour of one peer or any. That fails if it does not lead.
    pub(crate) async fn step_down(
        &mut self,
        server: usize,
        group: &str,
        to: Option<usize>,
    ) -> Result<Value, Value> {
        self.ask(server, json!({"do": "stepdown", "group": group, "peer": to.map(peer_id)})).await
    }

    /// Asks whichever server leads a group to transfer the leadership, and gives that some time.
    pub(crate) async fn transfer(&mut self, group: &str, to: usize) {
        for server in self.running() {
            let _ = self.step_down(server, group, Some(to)).await;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }

    /// Makes a server the leader of a group.
    pub(crate) async fn elect(&mut self, group: &str, server: usize) {
        eventually("the wanted leader", async || {
            let leader = self.leader(group).await;
            if leader != server {
                let _ = self.step_down(leader, group, Some(server)).await;
                tokio::time::sleep(HEARTBEAT * 2).await;
            }
            ensure(leader == server, leader)
        })
        .await;
    }

    /// The status of a group on a server, if it has the group.
    pub(crate) async fn group(&mut self, server: usize, group: &str) -> Option<Value> {
        self.ask(server, json!({"do": "group", "group": group})).await.ok()
    }

    /// The status of a group on each running server that has it.
    pub(crate) async fn statuses(&mut self, group: &str) -> Vec<(usize, Value)> {
        let mut statuses = Vec::new();
        for server in self.running() {
            statuses.extend(self.group(server, group).await.map(|status| (server, status)));
        }
        statuses
    }

    /// Waits until all running members of a group agree on a running leader, and returns it.
    pub(crate) async fn leader(&mut self, group: &str) -> usize {
        eventually(&format!("a leader of {group}"), async || self.agreed_leader(group).await).await
    }

    async fn agreed_leader(&mut self, group: &str) -> Result<usize, Vec<(usize, Value)>> {
        let all = self.statuses(group).await;
        match all.iter().find(|(_, status)| status["state"] == "LEADER") {
            Some((at, own)) if all.iter().all(|(_, it)| it["leader"] == own["me"]) => Ok(*at),
            _ => Err(all),
        }
    }

    /// Waits until all running members of a group have applied the same log. Returns their status.
    pub(crate) async fn settled(&mut self, group: &str) -> Value {
        eventually(&format!("the members of {group} to agree"), async || {
            let all = self.statuses(group).await;
            let Some((_, first)) = all.first() else { return Err(all) };
            let peers = first["peers"].as_array().cloned().unwrap_or_default();
            let is_member = |server: &usize| peers.contains(&peer_id(*server).into());
            let members = self.running().into_iter().filter(is_member).count().max(1);
            let same = |(_, status): &(usize, Value)| {
                let keys = ["term", "leader", "last", "commit", "peers"];
                status["last"] == status["applied"] && keys.iter().all(|it| status[it] == first[it])
            };
            let settled = all.len() == members && first["leader"] != "" && all.iter().all(same);
            if settled { Ok(first.clone()) } else { Err(all) }
        })
        .await
    }

    /// A client of the account that has the streams, at one server.
    pub(crate) async fn client(&self, server: usize) -> Client {
        connect(&[self.url(server)], "app").await
    }

    /// The same, at any server that runs.
    pub(crate) async fn client_of_all(&self) -> Client {
        connect(&self.urls(), "app").await
    }

    /// A client of the system account, at one server.
    pub(crate) async fn system(&self, server: usize) -> Client {
        connect(&[self.url(server)], "sys").await
    }

    /// Creates a replicated stream, and returns the name of its group.
    pub(crate) async fn create(&mut self, client: &Client, config: Value) -> String {
        create(client, &config).await;
        eventually("the stream's group", async || {
            for server in self.running() {
                let Ok(list) = self.ask(server, json!({"do": "streams"})).await else { continue };
                let streams = list["streams"].as_array().expect("a list");
                let found = streams.iter().find(|found| found["stream"] == config["name"]);
                if let Some(group) = found.and_then(|found| found["group"].as_str())
                    && !group.is_empty()
                {
                    return Some(group.to_owned());
                }
            }
            None
        })
        .await
    }
}

/// The configuration of the stream ORDERS, with three replicas.
pub(crate) fn orders() -> Value {
    json!({"name": "ORDERS", "subjects": ["orders.>"], "num_replicas": 3})
}

/// Connects as a user whose password is its name.
pub(crate) async fn connect(urls: &[String], user: &str) -> Client {
    let options = async_nats::ConnectOptions::with_user_and_password(user.into(), user.into());
    options.request_timeout(Some(REQUEST)).connect(urls).await.expect("the servers accept clients")
}

/// A JSON response, or the error in it.
fn response(bytes: &[u8]) -> Result<Value, Value> {
    let response: Value = serde_json::from_slice(bytes).expect("a JSON response");
    response.get("error").cloned().map_or(Ok(response), Err)
}

/// Sends a request to the JetStream API, and returns the response or its error.
pub(crate) async fn api(client: &Client, subject: &str, request: &Value) -> Result<Value, Value> {
    let reply = client.request(format!("$JS.API.{subject}"), request.to_string().into()).await;
    response(&reply.map_err(|error| json!(error.to_string()))?.payload)
}

/// Repeats an API request until it succeeds.
pub(crate) async fn granted(client: &Client, subject: &str, request: &Value) -> Value {
    eventually(subject, async || api(client, subject, request).await).await
}

/// Deletes a stream or a message. nats-server does not respond to the deletion of a stream without a
/// leader, although it performs it. After a silence, "not found" is therefore a success.
pub(crate) async fn delete(client: &Client, subject: &str, request: &Value) {
    let mut was_unanswered = false;
    eventually(subject, async || {
        let Err(error) = api(client, subject, request).await else { return Ok(()) };
        was_unanswered |= error.is_string();
        let description = error["description"].as_str().unwrap_or_default();
        let is_gone = description.contains("not found") || description.contains("no message");
        ensure(was_unanswered && is_gone, error)
    })
    .await;
}

/// Creates a stream. A leader that does not know all servers yet refuses that at first.
pub(crate) async fn create(client: &Client, config: &Value) {
    let name = config["name"].as_str().expect("a stream has a name");
    granted(client, &format!("STREAM.CREATE.{name}"), config).await;
}

/// Publishes to a stream, and returns the acknowledgement. Like the common clients, it retries for
/// a second while there are no responders, since a new leader may not have subscribed yet.
pub(crate) async fn publish(
    client: &Client,
    subject: &str,
    payload: impl Into<bytes::Bytes>,
) -> Result<Value, Value> {
    let (payload, mut tries) = (payload.into(), 0);
    loop {
        match client.request(subject.to_owned(), payload.clone()).await {
            Err(error) if error.kind() == RequestErrorKind::NoResponders && tries < 4 => tries += 1,
            reply => return response(&reply.map_err(|error| json!(error.to_string()))?.payload),
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

/// Repeats a publish until it is acknowledged, and returns its sequence.
pub(crate) async fn store(client: &Client, subject: &str, payload: impl Into<bytes::Bytes>) -> u64 {
    let payload = payload.into();
    let ack = eventually("an ack", async || publish(client, subject, payload.clone()).await).await;
    ack["seq"].as_u64().expect("an ack has a sequence")
}

fn settings(bed: &Bed, plan: &Plan, server: usize) -> String {
    let (name, listen, log) = (name(server), bed.address(server), bed.file(server, "log"));
    let mut text = format!("server_name: {name}\nlisten: {listen:?}\nlog_file: {log:?}\n");
    if plan.jetstream && server < plan.members() {
        let (store, keys) = (bed.dir(server), &plan.keys);
        text += &format!(
            "jetstream {{ store_dir: {store:?}, max_memory_store: 64MB, max_file_store: 1GB\n{keys} }}\n"
        );
    }
    if plan.releases.len() > 1 {
        let route = |server| bed.ports.address(2 * server + 1);
        // The meta group expects as many members as there are routes.
        let urls: Vec<_> = (0..plan.members()).map(|at| format!("nats://{}", route(at))).collect();
        let listen = route(server);
        text += &format!(
            "cluster {{ name: BED, listen: {listen:?}, pool_size: 1, routes: {urls:?} }}\n"
        );
    }
    if let Some(tls) = &plan.tls {
        let [ca, certificate, key] = ["ca.pem", "S1.pem", "S1.key"].map(|name| tls.join(name));
        text += &format!(
            "tls {{ ca_file: {ca:?}, cert_file: {certificate:?}, key_file: {key:?}, verify: true }}\n"
        );
    }
    if let Some(accounts) = &plan.accounts {
        return text + accounts;
    }
    let jetstream = if plan.jetstream { "jetstream: enabled, " } else { "" };
    text += &format!(
        "accounts {{\n  APP {{ {jetstream}users: [{{ user: app, password: app }}\n    {SHADOW}] }}\n"
    );
    if plan.system {
        text += "  SYS { users: [\n    { user: sys, password: sys }\n    { user: half, password: half, \
                 permissions: { subscribe: { deny: [\"$JSC.>\"] } } }\n  ] }\n}\n\
                 system_account: SYS\n";
    } else {
        text += "  OTHER { users: [{ user: sys, password: sys }] }\n}\n";
    }
    text
}
