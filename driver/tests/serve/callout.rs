//! Auth callout, with a service whose every response the test dictates.

mod service;
mod settings;

use std::io::{BufRead, BufReader, Write};
use std::time::{Duration, UNIX_EPOCH};

use async_nats::jetstream::{self, stream};
use serde_json::json;
use tokio::time::Instant;
use tungstenite::Message;

use self::service::{ACCOUNTS, Service, authorization, start};
use crate::support::{assert_contains, eventually};
use crate::tls::{self, certified, dial};
use crate::{REFUSED, Raw, Servers, create_orders};

const ALICE: &str = r#""user":"alice","pass":"secret","#;

/// A client whose first line shows the result of its login.
async fn apply(servers: &Servers, fields: &str) -> Raw {
    Raw::connect(&servers.address(0), fields, "PING|").await
}

/// Sends operations, and returns the next line.
async fn ask(client: &mut Raw, operations: &str) -> String {
    client.send(operations).await;
    client.line().await
}

#[tokio::test]
async fn the_service_gives_a_client_its_account_name_and_permissions() {
    let (servers, mut service) = start("").await;
    let mut alice = apply(&servers, ALICE).await;
    let rights = json!({ "name": "Alice", "aud": "LAB", "nats": { "pub": { "deny": ["b"] } } });
    let request = service.admit(rights).await;
    assert_eq!(
        request["connect_opts"],
        json!({ "user": "alice", "pass": "secret", "protocol": 0 })
    );
    assert_eq!(request["server_id"]["id"], servers.get(0, "/varz").await.1["server_id"]);
    assert_eq!(alice.line().await, "PONG");
    assert_contains(ask(&mut alice, "PUB b 0||").await, "Permissions Violation for Publish");
    ask(&mut alice, "SUB me 1|PUB $SYS.REQ.USER.INFO me 0||").await;
    let info = alice.line().await;
    assert!(info.contains(r#""user":"Alice""#) && info.contains(r#""account":"LAB""#), "{info}");

    let connect = async_nats::ConnectOptions::with_token("t".into()).connect(servers.address(0));
    let (client, _) = tokio::join!(connect, service.admit(json!({ "aud": "APP" })));
    create_orders(&client.unwrap(), 1).await;

    let mut operator = apply(&servers, "").await;
    service.admit(json!({ "aud": "SYS" })).await;
    assert_eq!(operator.line().await, "PONG");
    assert_contains(ask(&mut operator, "SUB me 1|PUB $SYS.REQ.SERVER.PING me 0||").await, "MSG me");
}

#[tokio::test]
async fn the_limits_of_a_user_apply_to_its_connection_alone() {
    let (servers, mut service) = start("").await;
    let limits = json!({ "nats": { "subs": 1, "payload": 2 } });
    let mut alice = apply(&servers, r#""protocol":1,"#).await;
    service.admit(limits.clone()).await;
    assert_eq!(alice.line().await, "PONG");
    assert_contains(alice.line().await, r#""max_payload":2,"#);
    assert_eq!(ask(&mut alice, "SUB a 1|SUB b 2|").await, "-ERR 'maximum subscriptions exceeded'");
    assert_eq!(ask(&mut service.client, "SUB b 2|PUB a 3|abc|PING|").await, "PONG");
    assert_eq!(ask(&mut alice, "PUB b 2|ab|PING|").await, "PONG");
    assert_eq!(ask(&mut alice, "PUB b 3|abc|").await, "-ERR 'Maximum Payload Violation'");

    let mut hasty = Raw::connect(&servers.address(0), "", "PUB b 3|abc|PING|").await;
    service.admit(limits).await;
    assert_eq!(hasty.line().await, "-ERR 'Maximum Payload Violation'");
}

#[tokio::test]
async fn only_the_first_response_counts_and_only_for_its_own_login() {
    let (servers, mut service) = start("max_payload: 2MB").await;
    let mut first = apply(&servers, ALICE).await;
    let earlier = service.question().await;
    let replayed = earlier.response(json!({}));
    for (response, cause) in [
        (replayed.clone(), "sub: expected the user_nkey of the request"),
        (String::new(), "it is empty"),
        ("e".repeat(1_500_000), "it is larger than 1 MiB"),
        (format!("{}AAAAAA", &replayed[..replayed.len() - 6]), "its signature is invalid"),
    ] {
        let mut client = apply(&servers, ALICE).await;
        let question = service.question().await;
        service.respond(&question, &response).await;
        service.respond(&question, &question.response(json!({}))).await;
        assert_eq!(client.line().await, REFUSED, "{cause}");
        servers.logs(0, &format!("auth callout: the response: {cause}")).await;
    }
    service.respond(&earlier, &replayed).await;
    service.respond(&earlier, "").await;
    assert_eq!(first.line().await, "PONG");
    assert_eq!(ask(&mut first, "PING|").await, "PONG");

    let mut lost = apply(&servers, ALICE).await;
    service.admit(json!({ "aud": "NOWHERE" })).await;
    assert_eq!(lost.line().await, REFUSED);
    servers.logs(0, r#"there is no account "NOWHERE""#).await;
    assert!(!servers.log(0).contains("secret"));
    assert_eq!(servers.get(0, "/varz").await.1["failed_logins"], 5);
}

#[tokio::test]
async fn silence_refuses_a_client_after_the_time_out() {
    let mut servers = Servers::new();
    let conf = authorization("").replace("timeout: 60", "timeout: 1");
    servers.start(0, &format!("{ACCOUNTS}{conf}"), &[]).await;
    let started = Instant::now();
    assert_eq!(apply(&servers, ALICE).await.line().await, REFUSED);
    assert!(started.elapsed() >= Duration::from_secs(1));
    servers.logs(0, r#"no service listens in account "AUTH""#).await;

    let mut service = Service::connect(&servers.address(0)).await;
    let mut client = apply(&servers, ALICE).await;
    service.question().await;
    assert_eq!(client.line().await, REFUSED);
    servers.logs(0, "no response in 1s").await;
}

#[tokio::test]
async fn many_logins_wait_at_once_and_their_responses_come_in_any_order() {
    let (servers, mut service) = start("").await;
    let (mut clients, mut questions) = (Vec::new(), Vec::new());
    for _ in 0..80 {
        clients.push(apply(&servers, ALICE).await);
    }
    for _ in &clients {
        questions.push(service.question().await);
    }
    for question in questions.iter().rev() {
        service.respond(question, &question.response(json!({}))).await;
    }
    for client in &mut clients {
        assert_eq!(client.line().await, "PONG");
    }
}

#[tokio::test]
async fn other_users_of_the_services_account_see_no_request() {
    let mut servers = Servers::new();
    servers.start(0, &format!("{ACCOUNTS}{}", authorization("allowed_accounts: [APP]")), &[]).await;
    let mut service = Service::connect(&servers.address(0)).await;
    let configured = apply(&servers, r#""user":"neighbour","pass":"p","#).await;
    let admitted = apply(&servers, ALICE).await;
    service.admit(json!({ "aud": "AUTH", "name": "service" })).await;
    for mut client in [configured, admitted] {
        assert_eq!(client.line().await, "PONG");
        for denied in
            ["SUB $SYS.REQ.USER.AUTH 1|", "PUB $SYS.REQ.USER.AUTH 0||", "PUB $SYS._INBOX.a.b 0||"]
        {
            assert_contains(ask(&mut client, denied).await, "Permissions Violation");
        }
        assert_eq!(ask(&mut client, "SUB > 2|PING|").await, "PONG");
        let mut other = apply(&servers, ALICE).await;
        service.admit(json!({})).await;
        assert_eq!(other.line().await, "PONG");
        assert_eq!(ask(&mut client, "PING|").await, "PONG");
    }
}

#[tokio::test]
async fn no_stream_stores_a_request_or_its_response() {
    let mut servers = Servers::new();
    let accounts = ACCOUNTS.replace("AUTH {", "AUTH { jetstream: on,");
    servers.start(0, &format!("{accounts}{}", authorization("allowed_accounts: [APP]")), &[]).await;
    let mut service = Service::connect(&servers.address(0)).await;
    let options =
        async_nats::ConnectOptions::with_user_and_password("neighbour".into(), "p".into());
    let neighbour = jetstream::new(options.connect(servers.address(0)).await.unwrap());
    let subjects = ["$SYS.REQ.USER.AUTH", "$SYS._INBOX.>", "last"].map(String::from).into();
    let config =
        stream::Config { name: "LOGINS".into(), subjects, no_ack: true, ..Default::default() };
    let logins = neighbour.create_stream(config).await.unwrap();

    let mut alice = apply(&servers, ALICE).await;
    service.admit(json!({})).await;
    assert_eq!(alice.line().await, "PONG");
    neighbour.publish("last", "".into()).await.unwrap();
    let first = eventually("a message", async || logins.get_raw_message(1).await).await;
    assert_eq!(first.subject.as_str(), "last");
}

#[tokio::test]
async fn a_client_is_disconnected_when_its_jwt_expires() {
    let (servers, mut service) = start("").await;
    let mut alice = apply(&servers, ALICE).await;
    let expiry = UNIX_EPOCH.elapsed().unwrap().as_secs() + 4;
    service.admit(json!({ "exp": expiry })).await;
    assert_eq!(alice.line().await, "PONG");
    assert_eq!(alice.line().await, "-ERR 'User Authentication Expired'");
    assert!(UNIX_EPOCH.elapsed().unwrap().as_secs() >= expiry);
    assert_eq!(alice.line().await, "");
}

#[tokio::test]
async fn the_service_learns_of_tls_and_websocket() {
    let (mut servers, files) = certified();
    let websocket = servers.ports.address(9);
    let conf = format!(
        "{ACCOUNTS}{}tls {{ {files}, verify: true }}, allow_non_tls: true
        websocket {{ listen: {websocket}, no_tls: true, token_cookie: session }}",
        authorization("")
    );
    servers.start(0, &conf, &[]).await;
    let mut service = Service::connect(&servers.address(0)).await;

    let mut plain = BufReader::new(dial(&servers.address(0)));
    plain.read_line(&mut String::new()).unwrap();
    let mut secure = tls::Client::named(&servers, "CN=app").secure(plain.into_inner());
    write!(secure, "CONNECT {{\"verbose\":false}}\r\nPING\r\n").unwrap();
    let session = &service.admit(json!({})).await["client_tls"];
    assert_eq!(BufReader::new(secure).lines().next().unwrap().unwrap(), "PONG");
    assert_eq!([&session["version"], &session["cipher"]], ["1.3", "TLS_AES_256_GCM_SHA384"]);
    let chain = session["verified_chains"][0].as_array().unwrap();
    assert_eq!(chain[1..], [std::fs::read_to_string(servers.path("certs/ca.pem")).unwrap()]);

    for (allowed, expected) in [("WEBSOCKET", "PONG"), ("STANDARD", REFUSED)] {
        let upgrade = tungstenite::ClientRequestBuilder::new("ws://localhost/".parse().unwrap());
        let upgrade = upgrade.with_header("Cookie", "session=t");
        let (mut socket, _) = tungstenite::client(upgrade, dial(&websocket)).unwrap();
        assert_contains(socket.read().unwrap().to_text().unwrap(), r#""auth_required":true"#);
        socket.send(Message::text("CONNECT {\"verbose\":false}\r\nPING\r\n")).unwrap();
        let types = json!({ "nats": { "allowed_connection_types": [allowed] } });
        let request = service.admit(types).await;
        assert_eq!(request["client_info"]["type"], "websocket");
        assert_eq!(request["connect_opts"]["auth_token"], "t");
        assert_eq!(socket.read().unwrap().to_text().unwrap().trim_end(), expected);
    }
}

#[tokio::test]
async fn the_service_may_be_connected_to_another_server() {
    let mut servers = Servers::new();
    let routes = [0, 1].map(|index| format!("n{index}={}", servers.ports.address(6 + index)));
    for index in 0..2 {
        let listen = servers.ports.address(6 + index);
        let cluster = format!("cluster {{ name: c, listen: {listen}, routes: {routes:?} }}");
        let conf = format!("{ACCOUNTS}{}{cluster}", authorization(""));
        servers.start(index, &conf, &["--insecure-plaintext"]).await;
    }
    let mut service = Service::connect(&servers.address(1)).await;
    assert_eq!(ask(&mut service.client, "SUB probe 2|UNSUB 2 1|PING|").await, "PONG");
    // Subscriptions cross a route in order.
    let fields = r#""user":"service","pass":"p","headers":true,"no_responders":true,"#;
    eventually("the service's subscriptions at the other server", async || {
        let probe = "SUB none 1|PUB probe none 0||PING|";
        Raw::connect(&servers.address(0), fields, probe).await.line().await == "PONG"
    })
    .await;
    assert_eq!(
        [service.client.line().await, service.client.line().await],
        ["MSG probe 2 none 0", ""]
    );
    let mut alice = apply(&servers, ALICE).await;
    let server = &service.admit(json!({})).await["server_id"];
    assert_eq!([&server["name"], &server["cluster"]], ["n0", "c"]);
    assert_eq!(alice.line().await, "PONG");
}
