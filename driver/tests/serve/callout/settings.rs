//! The configuration of a callout, its reloads, and the server's own client.

use rustix::process::Signal;
use serde_json::json;

use super::service::{ACCOUNTS, ISSUER, Service, authorization, start};
use super::{ALICE, apply, ask};
use crate::support::{Run, assert_contains, jetwake, utf8};
use crate::{REFUSED, Raw, Servers};

async fn admitted(servers: &Servers, service: &mut Service, account: &str) -> Raw {
    let mut client = apply(servers, ALICE).await;
    service.admit(json!({ "aud": account, "nats": { "subs": 1 } })).await;
    assert_eq!(client.line().await, "PONG");
    client
}

#[tokio::test]
async fn a_reload_keeps_a_client_unless_its_account_goes_or_the_logins_change() {
    let (servers, mut service) = start("").await;
    let mut of_app = admitted(&servers, &mut service, "APP").await;
    let mut of_lab = admitted(&servers, &mut service, "LAB").await;
    let mut waiting = apply(&servers, ALICE).await;
    let question = service.question().await;

    let conf = format!("{ACCOUNTS}{}", authorization("")).replace("LAB {}", "NEW {}");
    let conf = conf.replace("user: neighbour,", "user: neighbour, permissions { publish: a },");
    servers.reload(&conf, "Reloaded server").await;
    assert_eq!(of_lab.line().await, "");
    assert_eq!(ask(&mut of_app, "SUB a 1|SUB b 2|").await, "-ERR 'maximum subscriptions exceeded'");
    service.respond(&question, &question.response(json!({}))).await;
    assert_eq!(waiting.line().await, "PONG");
    let mut of_new = admitted(&servers, &mut service, "NEW").await;

    servers.reload(&conf.replace("neighbour", "lodger"), "Reloaded server").await;
    for client in [&mut of_app, &mut waiting, &mut of_new] {
        assert_eq!(client.line().await, "");
    }
    admitted(&servers, &mut service, "APP").await;
}

#[tokio::test]
async fn no_mapping_renames_a_request() {
    let (servers, mut service) = start("").await;
    let accounts = ACCOUNTS.replace("AUTH {", "AUTH { mappings { '$SYS.REQ.>': 'moved.>' },");
    servers.reload(&format!("{accounts}{}", authorization("")), "Reloaded server").await;
    admitted(&servers, &mut service, "APP").await;
}

#[tokio::test]
async fn a_reload_neither_changes_nor_removes_the_callout() {
    let mut servers = Servers::new();
    let conf =
        authorization("").replace("account: AUTH,", "").replace("timeout: 60", "timeout: 0.1");
    servers.start(0, &conf, &[]).await;
    servers.logs(0, r#"auth_callout.auth_users: there is no user "service""#).await;
    servers.reload("", "would no longer need credentials").await;
    let changed = conf.replace("[service]", "[other]");
    servers.reload(&changed, "authorization.auth_callout: a change needs a restart").await;
    assert_eq!(apply(&servers, "").await.line().await, REFUSED);
    assert_eq!(servers.get(0, "/varz").await.1["auth_required"], true);
}

#[tokio::test]
async fn the_servers_own_client_takes_no_place_and_delays_no_lame_duck() {
    let (mut servers, mut service) = start("max_connections: 2, lame_duck_grace_period: 100").await;
    let alice = admitted(&servers, &mut service, "APP").await;
    assert_contains(apply(&servers, ALICE).await.line().await, "maximum connections exceeded");
    drop((alice, service));
    servers.process(0).signal(Signal::USR2);
    assert_eq!(servers.process_mut(0).exit_code(), Some(0));
}

#[tokio::test]
async fn the_limits_of_an_account_apply_to_its_listed_and_delegated_users() {
    let limits = "limits { max_connections: 2, max_subs: 1, max_payload: 2 }";
    let accounts = ACCOUNTS
        .replace("LAB {}", &format!("LAB {{ {limits}, users: [{{ user: lab, password: p }}] }}"));
    let mut servers = Servers::new();
    servers.start(0, &format!("{accounts}{}", authorization("allowed_accounts: [APP]")), &[]).await;
    let mut service = Service::connect(&servers.address(0)).await;
    let listed = async || apply(&servers, r#""user":"lab","pass":"p","#).await;
    let mut clients = [listed().await, apply(&servers, ALICE).await];
    service.admit(json!({ "aud": "LAB" })).await;
    for client in &mut clients {
        assert_eq!(client.line().await, "PONG");
    }
    assert_contains(listed().await.line().await, "maximum account active connections exceeded");
    for client in &mut clients {
        assert_eq!(ask(client, "SUB a 1|SUB b 2|").await, "-ERR 'maximum subscriptions exceeded'");
        assert_eq!(ask(client, "PUB c 3|abc|").await, "-ERR 'Maximum Payload Violation'");
    }
}

#[tokio::test]
async fn the_services_account_learns_of_a_refusal() {
    let (servers, mut service) = start("").await;
    let mut neighbour = apply(&servers, r#""user":"service","pass":"p","#).await;
    assert_eq!(neighbour.line().await, "PONG");
    assert_eq!(ask(&mut neighbour, "SUB $SYS.ACCOUNT.CLIENT.AUTH.ERR 1|PING|").await, "PONG");
    let mut client = apply(&servers, ALICE).await;
    service.admit(json!({ "exp": 1 })).await;
    assert_eq!(client.line().await, REFUSED);
    assert_contains(neighbour.line().await, "MSG $SYS.ACCOUNT.CLIENT.AUTH.ERR");
    let event = neighbour.line().await;
    assert!(
        event.contains("it has expired") && event.contains("alice") && !event.contains("secret"),
        "{event}"
    );
}

#[test]
fn a_fault_names_its_file_line_and_key() {
    let servers = Servers::new();
    let check = |text: &str| {
        let file = servers.path("nats.conf");
        std::fs::write(
            &file,
            format!("host: 0.0.0.0\nauthorization {{ auth_callout {{\n{text}\n}} }}"),
        )
        .unwrap();
        jetwake(&["serve", "-t", "-c", utf8(&file)]).run()
    };
    let (key, seed) = (ISSUER.public_key(), ISSUER.seed().unwrap());
    let valid = format!("issuer: {key}, auth_users: [a]");
    check(&valid).succeeds();
    for (text, expected) in [
        (format!("issuer: {seed}"), "3: authorization.auth_callout.issuer: expected an account's"),
        (format!("issuer: {key}"), "2: authorization.auth_callout: expected auth_users"),
        ("users: [a]".into(), "2: authorization.auth_callout: expected an issuer"),
        (format!("{valid}\nxkey: {key}"), "4: authorization.auth_callout.xkey: expected a public"),
        (format!("{valid}\nacc: X"), "4: authorization.auth_callout.acc: there is no account"),
        (
            format!("{valid}\nallowed_accounts: [X]"),
            "4: authorization.auth_callout.allowed_accounts",
        ),
        (format!("{valid}\nisuer: x"), "4: authorization.auth_callout.isuer"),
    ] {
        let error = check(&text).result().expect_err(&text);
        assert_contains(&error, &format!("nats.conf:{expected}"));
        assert!(!error.contains(&seed));
    }
}
