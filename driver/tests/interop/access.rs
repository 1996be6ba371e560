//! What a NATS server may ask for before it lets ours in, and what ours say when it does not; and what
//! becomes of them when the server goes and comes back.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use jetwake_driver::transport::nats::NatsAccess;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::bed::{Bed, PATIENCE, Plan, Release, name, publish};
use super::clients::{Kept, STREAMS, plain, ways};
use super::nodes::{Nodes, Settings, refused};
use super::ours;

/// A NATS server's settings of its accounts, of users of nkeys.
fn nkeys(told: &Value) -> String {
    format!("accounts {{ APP {{ users: [{{ nkey: {} }}] }} }}\n", told["user_nkey"])
}

/// The same, of an operator's accounts, whose users have credentials.
pub(crate) fn credentials(told: &Value) -> String {
    let text = |key: &str| told[key].as_str().expect("a text").to_owned();
    format!(
        "operator: {}\nsystem_account: {}\nresolver: MEMORY\nresolver_preload {{\n {}: {}\n {}: {}\n}}\n",
        text("operator"),
        text("system_account"),
        text("system_account"),
        text("system_jwt"),
        text("user_account"),
        text("user_jwt"),
    )
}

/// Certificates of one authority for a server, whose name is `S1`, and for clients of it.
fn certify(folder: &Path) {
    let mut certify = Command::new(env!("CARGO_BIN_EXE_jetwake"));
    certify.args(["certify", "S1", "--client", "app", "--dir"]).arg(folder);
    assert!(certify.output().expect("the program runs").status.success());
}

/// Both ways of our nodes, which prove who they are by this.
fn both(bed: &Bed, proof: &str) -> String {
    let access = format!("servers = [\"{}\"], {proof}", bed.url(0));
    format!(
        "transport = \"nats\"\nnats = {{ {access}, prefix = \"peers\" }}\n\
         nats_clients = {{ {access} }}\n"
    )
}

/// Three nodes elect a leader and store what a client publishes, which proves the same as they.
async fn works(bed: &Bed, proof: &str) {
    let nodes = Nodes::start(&Settings { ways: &both(bed, proof), streams: STREAMS });
    let access = format!("servers = [\"{}\"]\n{}", bed.url(0), proof.replace(", ", "\n"));
    let access: NatsAccess = toml::from_str(&access).expect("an access");
    let client = access.connect("test", |_| {}).await.expect("it lets us in");
    nodes.leader(&client, "ORDERS").await;
    let ack = publish(&client, "orders.new", "one").await.expect("an ack");
    assert_eq!(ack["seq"], 1);
}

/// What a node says that is not let in.
fn says(bed: &Bed, proof: &str) -> String {
    let said = refused(&Settings { ways: &both(bed, proof), streams: STREAMS });
    let server = bed.url(0).replace("nats://", "");
    assert!(said.contains(&format!("NATS server nats://{server}: ")), "{said}");
    said
}

#[tokio::test]
async fn nodes_prove_who_they_are_by_nkeys() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let Some(told) = super::bed::keys(folder.path()) else { return };
    let plan = Plan { accounts: Some(nkeys(&told)), ..plain(Release::Newest) };
    let Some(bed) = Bed::start(&plan).await else { return };
    let proof = |who: &str| format!("nkey = {:?}", folder.path().join(who).with_extension("nk"));
    works(&bed, &proof("user")).await;
    let said = says(&bed, &proof("stranger"));
    assert!(said.contains("authorization violation"), "{said}");
    let missing = refused(&Settings { ways: &both(&bed, &proof("nobody")), streams: STREAMS });
    assert!(missing.contains("nobody.nk: No such file"), "{missing}");
    let no_seed = format!("nkey = {:?}", folder.path().join("user.creds"));
    let no_seed = says(&bed, &no_seed);
    assert!(no_seed.contains("nkey"), "{no_seed}");
}

#[tokio::test]
async fn nodes_prove_who_they_are_by_credentials() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let Some(told) = super::bed::keys(folder.path()) else { return };
    for release in [Release::Newest, Release::Older] {
        let plan = Plan { accounts: Some(credentials(&told)), ..plain(release) };
        let Some(bed) = Bed::start(&plan).await else { return };
        let proof = |file: &str| format!("credentials = {:?}", folder.path().join(file));
        works(&bed, &proof("user.creds")).await;
        let said = says(&bed, &proof("stranger.creds"));
        assert!(said.contains("authorization violation"), "{said}");
        let ways = both(&bed, &proof("user.nk"));
        let no_credentials = refused(&Settings { ways: &ways, streams: STREAMS });
        assert!(no_credentials.contains("user.nk: "), "{no_credentials}");
    }
}

#[tokio::test]
async fn nodes_speak_tls_and_show_certificates() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    certify(folder.path());
    let plan = Plan { tls: Some(folder.path().to_owned()), ..plain(Release::Newest) };
    let Some(bed) = Bed::start(&plan).await else { return };
    let file = |name: &str| format!("{:?}", folder.path().join(name));
    let user = "user = \"app\", password = \"app\"";
    let ca = format!("ca = {}", file("ca.pem"));
    let shown = format!("certificate = {}, key = {}", file("app.pem"), file("app.key"));
    works(&bed, &format!("{user}, {ca}, {shown}")).await;

    let unknown = says(&bed, &format!("{user}, {shown}"));
    assert!(unknown.contains("from another certificate authority"), "{unknown}");
    let nothing_shown = says(&bed, &format!("{user}, {ca}"));
    assert!(nothing_shown.to_lowercase().contains("certificate"), "{nothing_shown}");
    let wrong = says(&bed, &format!("user = \"app\", password = \"wrong\", {ca}, {shown}"));
    assert!(wrong.contains("authorization violation"), "{wrong}");
    let half = format!("{user}, {ca}, certificate = {}", file("app.pem"));
    let half = refused(&Settings { ways: &both(&bed, &half), streams: STREAMS });
    assert!(half.contains("certificate and key: expected both"), "{half}");
}

/// Runs `jetwake shadow` for a missing stream, and returns all that it printed.
async fn shadow(arguments: &[&str], variables: &[(&str, &str)]) -> String {
    let mut program = tokio::process::Command::new(env!("CARGO_BIN_EXE_jetwake"));
    program.args(["shadow", "--once", "--stream", "MISSING", "--log", "trace"]).args(arguments);
    let output = program.envs(variables.iter().copied()).output().await.expect("it runs");
    String::from_utf8([output.stdout, output.stderr].concat()).expect("text")
}

#[tokio::test]
async fn credentials_from_a_url_or_the_environment_are_used_and_not_printed() {
    let users = "accounts { APP { users: [{ user: app, password: \"s3cr@t\" }] } }\n";
    let token = "authorization { token: \"s3cr@t\" }\n";
    let (user, password) = (("JETWAKE_NATS_USER", "app"), ("JETWAKE_NATS_PASSWORD", "s3cr@t"));
    let cases = [
        (users, "app:s3cr%40t@", &[][..], true),
        (users, "app:s3cr@t@", &[("JETWAKE_NATS_USER", "other")], true),
        (users, "app@", &[password], true),
        (users, "", &[user, password], true),
        (users, "app:s3cr%40t-wrong@", &[user, password], false),
        (token, "s3cr%40t@", &[], true),
        (token, "s3cr-wrong@", &[], false),
    ];
    for cases in cases.chunk_by(|a, b| a.0 == b.0) {
        let plan = Plan { accounts: Some(cases[0].0.into()), ..plain(Release::Newest) };
        let Some(bed) = Bed::start(&plan).await else { return };
        for (_, credentials, variables, admitted) in cases {
            let url = bed.url(0).replace("://", &format!("://{credentials}"));
            let said = shadow(&["--server", &format!("{url},{url}")], variables).await;
            assert_eq!(said.contains("connected successfully"), *admitted, "{credentials}: {said}");
            assert!(!said.contains("s3cr"), "{said}");
        }
    }
    assert!(!shadow(&["--help"], &[password]).await.contains("s3cr"));
}

#[tokio::test]
async fn a_server_ca_adds_to_the_roots_of_the_system() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    dirs.iter().for_each(|dir| certify(dir.path()));
    let plan = Plan { tls: Some(dirs[0].path().to_owned()), ..plain(Release::Newest) };
    let Some(bed) = Bed::start(&plan).await else { return };
    // A copy as an editor on Windows saves it.
    let saved = |dir: usize, name: &str| {
        let path = dirs[dir].path().join(name);
        let pem = std::fs::read_to_string(&path).expect("a file").replace('\n', "\r\n  ");
        let copy = format!("{}.txt", path.display());
        std::fs::write(&copy, format!("\u{feff}{pem}")).expect("a file");
        copy
    };
    let url = bed.url(0).replace("://", "://app:app@");
    let (ca, certificate, key) = (saved(1, "ca.pem"), saved(0, "app.pem"), saved(0, "app.key"));
    let flags = ["--server-ca", &ca, "--server-certificate", &certificate, "--server-key", &key];
    let system = dirs[0].path().join("ca.pem").display().to_string();
    let flags = [&flags[..], &["--server", &url]].concat();
    let said = shadow(&flags, &[("SSL_CERT_FILE", &system)]).await;
    assert!(said.contains("connected successfully"), "{said}");
}

#[tokio::test]
async fn a_role_is_not_taken_over_without_system_account_or_jetstream() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for (plan, expected) in [
        (Plan { system: false, ..Plan::of(Release::Newest, 1) }, "must be in the system account"),
        (plain(Release::Newest), "the meta group: no heartbeat from a leader"),
    ] {
        let Some(bed) = Bed::start(&plan).await else { return };
        let said = ours::refused(&bed, 2, "ORDERS", &folder.path().join("ours"));
        assert!(said.contains(expected), "{}: {said}", name(2));
    }
}

#[tokio::test]
async fn nothing_is_lost_when_the_server_restarts() {
    nothing_is_lost(1, &[100, 1500]).await;
}

/// Our nodes and their clients are at any of them, and go on at another.
#[tokio::test]
async fn nothing_is_lost_when_the_servers_of_a_cluster_restart_in_turn() {
    nothing_is_lost(3, &[1500, 1500, 1500]).await;
}

/// Our nodes meet at so many servers, which are killed in turn and are away so many milliseconds.
async fn nothing_is_lost(servers: usize, away: &[u64]) {
    let plan = Plan { jetstream: false, ..Plan::of(Release::Newest, servers) };
    let Some(mut bed) = Bed::start(&plan).await else { return };
    let nodes = Nodes::start(&Settings { ways: &ways(&bed, ""), streams: STREAMS });
    let client = bed.client_of_all().await;
    nodes.leader(&client, "ORDERS").await;
    let publishing = tokio::spawn(Kept::publish(client.clone(), 400));
    for (round, pause) in away.iter().enumerate() {
        sleep(Duration::from_millis(300)).await;
        bed.kill(round % servers);
        sleep(Duration::from_millis(*pause)).await;
        bed.run(round % servers).await;
    }
    let kept = publishing.await.expect("all are stored");
    nodes.leader(&client, "ORDERS").await;
    kept.is_all(client).await;
}

/// The server says that nobody hears a request for votes, by an empty message where votes are awaited.
#[tokio::test]
async fn a_node_that_is_alone_takes_silence_for_no_message() {
    let Some(bed) = Bed::start(&plain(Release::Newest)).await else { return };
    let mut nodes = Nodes::start(&Settings { ways: &ways(&bed, ""), streams: STREAMS });
    nodes.leader(&bed.client(0).await, "ORDERS").await;
    nodes.kill(0);
    nodes.kill(1);
    let begun = Instant::now();
    while nodes.log(2).matches("role=Candidate").count() < 6 {
        assert!(begun.elapsed() < PATIENCE, "it never asks for votes: {}", nodes.log(2));
        sleep(Duration::from_millis(50)).await;
    }
    assert!(!nodes.log(2).contains("refused"), "{}", nodes.log(2));
}
