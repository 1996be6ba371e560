//! Logging in to a NATS server, the errors when that fails, and servers that restart.

use std::time::Duration;

use jetwake_tokio::transport::nats::NatsAccess;
use serde_json::Value;
use tokio::time::sleep;

use super::adopted::Adopted;
use super::bed::{Bed, Plan, Release, keys, publish};
use super::clients::Acked;
use super::nodes::{APP, Nodes};
use crate::support::{Run, assert_contains, certify, eventually, jetwake, tempdir};

/// A server's settings for an operator's accounts, whose users have credentials.
pub(crate) fn credentials(keys: &Value) -> String {
    let [operator, system, system_jwt, account, account_jwt] =
        ["operator", "system_account", "system_jwt", "user_account", "user_jwt"]
            .map(|key| keys[key].as_str().expect(key));
    format!(
        "operator: {operator}\nsystem_account: {system}\nresolver: MEMORY\n\
         resolver_preload {{\n {system}: {system_jwt}\n {account}: {account_jwt}\n}}\n"
    )
}

/// Three nodes with this login elect a leader, and store a message of a client with the same login.
async fn is_admitted(bed: &Bed, login: &str) {
    let nodes = Nodes::stopped(bed, login, "").run_all();
    let access = format!("servers = {:?}\n{login}", bed.urls());
    let access: NatsAccess = toml::from_str(&access).expect("valid settings");
    let client = jetwake_tools::internals::nats_client::connect(&access, "test", |_| {})
        .await
        .expect("the server admits it");
    nodes.leader(&client, "ORDERS").await;
    assert_eq!(publish(&client, "orders.new", "one").await.expect("an ack")["seq"], 1);
}

/// A node with this login does not start, and names the server and the reason.
#[track_caller]
fn is_rejected(bed: &Bed, login: &str, reason: &str) {
    let server = format!("NATS server {}: ", bed.url(0));
    assert_contains(Nodes::stopped(bed, login, "").refuse_to_start(&server).to_lowercase(), reason);
}

#[tokio::test]
async fn nodes_log_in_with_nkeys() {
    let dir = tempdir();
    let Some(keys) = keys(dir.path()) else { return };
    let accounts = format!("accounts {{ APP {{ users: [{{ nkey: {} }}] }} }}\n", keys["user_nkey"]);
    let plan = Plan { accounts: Some(accounts), ..Plan::plain(Release::Newest) };
    let Some(bed) = Bed::start(&plan).await else { return };
    let login = |file: &str| format!("nkey = {:?}", dir.path().join(file));
    is_admitted(&bed, &login("user.nk")).await;
    is_rejected(&bed, &login("stranger.nk"), "authorization violation");
    is_rejected(&bed, &login("user.creds"), "nkey");
    Nodes::stopped(&bed, &login("absent.nk"), "").refuse_to_start("absent.nk: No such file");
}

with_both_releases!(nodes_log_in_with_credentials);

async fn nodes_log_in_with_credentials(release: Release) {
    let dir = tempdir();
    let Some(keys) = keys(dir.path()) else { return };
    let plan = Plan { accounts: Some(credentials(&keys)), ..Plan::plain(release) };
    let Some(bed) = Bed::start(&plan).await else { return };
    let login = |file: &str| format!("credentials = {:?}", dir.path().join(file));
    is_admitted(&bed, &login("user.creds")).await;
    is_rejected(&bed, &login("stranger.creds"), "authorization violation");
    Nodes::stopped(&bed, &login("user.nk"), "").refuse_to_start("user.nk: ");
}

#[tokio::test]
async fn nodes_use_mutual_tls() {
    let dir = tempdir();
    certify(dir.path(), "S1 --client app").succeeds();
    let plan = Plan { tls: Some(dir.path().to_owned()), ..Plan::plain(Release::Newest) };
    let Some(bed) = Bed::start(&plan).await else { return };
    let [ca, certificate, key] = [("ca", "ca.pem"), ("certificate", "app.pem"), ("key", "app.key")]
        .map(|(key, file)| format!("\n{key} = {:?}", dir.path().join(file)));
    is_admitted(&bed, &format!("{APP}{ca}{certificate}{key}")).await;
    is_rejected(&bed, &format!("{APP}{certificate}{key}"), "from another certificate authority");
    is_rejected(&bed, &format!("{APP}{ca}"), "certificate");
    let wrong = format!("user = 'app'\npassword = 'wrong'{ca}{certificate}{key}");
    is_rejected(&bed, &wrong, "authorization violation");
    let no_key = Nodes::stopped(&bed, &format!("{APP}{ca}{certificate}"), "");
    no_key.refuse_to_start("certificate and key: expected both");
}

/// Runs `jetwake shadow` for a missing stream, and returns all that it printed.
fn shadow(arguments: &[&str], variables: &[(&str, &str)]) -> String {
    let mut program = jetwake(&["shadow", "--once", "--stream", "MISSING", "--log", "trace"]);
    program.args(arguments).envs(variables.iter().copied()).run().printed()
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
        let plan = Plan { accounts: Some(cases[0].0.into()), ..Plan::plain(Release::Newest) };
        let Some(bed) = Bed::start(&plan).await else { return };
        for (_, credentials, variables, admitted) in cases {
            let url = bed.url(0).replace("://", &format!("://{credentials}"));
            let log = shadow(&["--server", &format!("{url},{url}")], variables);
            assert_eq!(log.contains("connected successfully"), *admitted, "{credentials}: {log}");
            assert!(!log.contains("s3cr"), "{log}");
        }
    }
    assert!(!shadow(&["--help"], &[password]).contains("s3cr"));
}

#[tokio::test]
async fn a_server_ca_adds_to_the_roots_of_the_system() {
    let dirs = [(); 2].map(|()| tempdir());
    dirs.iter().for_each(|dir| drop(certify(dir.path(), "S1 --client app").succeeds()));
    let plan = Plan { tls: Some(dirs[0].path().to_owned()), ..Plan::plain(Release::Newest) };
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
    assert_contains(shadow(&flags, &[("SSL_CERT_FILE", &system)]), "connected successfully");
}

#[tokio::test]
async fn a_role_is_not_taken_over_without_system_account_or_jetstream() {
    for (plan, expected) in [
        (Plan { system: false, ..Plan::of(Release::Newest, 1) }, "must be in the system account"),
        (Plan::plain(Release::Newest), "the meta group: no heartbeat from a leader"),
    ] {
        let Some(bed) = Bed::start(&plan).await else { return };
        Adopted::new(2, "ORDERS", &[]).is_refused(&bed, expected);
    }
}

test_cases!(nothing_is_lost_when_servers_restart: one = (1, &[100, 1500]), three = (3, &[1500; 3]));

/// The servers are killed in turn, each for so many milliseconds. Nodes and clients move on to
/// another server, if there is one.
async fn nothing_is_lost_when_servers_restart((servers, outages): (usize, &[u64])) {
    let plan = Plan { jetstream: false, ..Plan::of(Release::Newest, servers) };
    let Some(mut bed) = Bed::start(&plan).await else { return };
    let (_nodes, client) = Nodes::start(&bed).await;
    let publishing = tokio::spawn(Acked::publish(client.clone(), 400));
    for (round, outage) in outages.iter().enumerate() {
        sleep(Duration::from_millis(300)).await;
        bed.kill(round % servers);
        sleep(Duration::from_millis(*outage)).await;
        bed.run(round % servers).await;
    }
    publishing.await.expect("all are stored").assert_stored(client).await;
}

/// The server responds to a vote request that has no subscriber with an empty message.
#[tokio::test]
async fn a_lone_node_does_not_take_no_responders_for_a_malformed_vote() {
    let Some(bed) = Bed::start(&Plan::plain(Release::Newest)).await else { return };
    let (mut nodes, _) = Nodes::start(&bed).await;
    nodes.kill(0);
    nodes.kill(1);
    eventually("six campaigns", async || nodes.log(2).matches("role=Candidate").count() >= 6).await;
    assert!(!nodes.log(2).contains("refused"));
}
