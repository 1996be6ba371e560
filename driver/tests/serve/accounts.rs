//! Several accounts on one listener.

use async_nats::jetstream::{self, consumer::pull, stream};
use async_nats::{Client, ConnectOptions, HeaderMap};
use futures_util::StreamExt;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{Ended, assert_contains, eventually, jetwake, utf8};
use crate::{Raw, Servers, create_orders};

const ACCOUNTS: &str = "accounts {
    B { jetstream { max_streams: 1 }, users: [{ user: b, password: p }] }
    A { jetstream: enabled, users: [{ user: a, password: p }] }
    CORE { users: [{ user: core, password: p }] }
    $SYS { users: [{ user: operator, password: p }] }
}";

async fn login(servers: &Servers, index: usize, user: &str) -> Client {
    let options = ConnectOptions::with_user_and_password(user.into(), "p".into());
    options.connect(servers.address(index)).await.unwrap()
}

async fn api(client: &Client, subject: &str, body: &str) -> Value {
    let response = client.request(format!("$JS.API.{subject}"), body.to_owned().into()).await;
    serde_json::from_slice(&response.unwrap().payload).unwrap()
}

#[tokio::test]
async fn each_account_of_a_cluster_has_its_own_subjects_streams_and_limits() {
    let mut servers = Servers::new();
    let routes = [0, 1].map(|at| format!("n{at}={}", servers.ports.address(6 + at))).join(",");
    for index in 0..2 {
        servers.start(index, ACCOUNTS, &["--routes", &routes, "--insecure-plaintext"]).await;
    }
    for (user, count) in [("a", 2), ("b", 3)] {
        let (reader, writer) = (login(&servers, 0, user).await, login(&servers, 1, user).await);
        let orders = create_orders(&reader, 2).await;
        let context = jetstream::new(writer);
        for sequence in 1..=count {
            let ack = eventually("an ack", async || {
                context.publish("orders.new", user.into()).await?.await
            })
            .await;
            assert_eq!(ack.sequence, sequence);
        }
        let consumer = orders.create_consumer(pull::Config::default()).await.unwrap();
        let message = consumer.messages().await.unwrap().next().await.unwrap().unwrap();
        assert_eq!(message.payload, user);
        message.double_ack().await.unwrap();
    }
    let [a, b, core] = [
        login(&servers, 0, "a").await,
        login(&servers, 1, "b").await,
        login(&servers, 0, "core").await,
    ];
    let second = r#"{"name":"SECOND"}"#;
    assert_eq!(api(&a, "STREAM.CREATE.SECOND", second).await["error"], Value::Null);
    assert_eq!(api(&b, "STREAM.CREATE.SECOND", second).await["error"]["err_code"], 10027);
    let info = api(&b, "INFO", "").await;
    assert_eq!([&info["streams"], &info["limits"]["max_streams"]], [1, 1]);
    assert_eq!(api(&core, "INFO", "").await["error"]["err_code"], 10039);
    let (_, page) = servers.get(0, "/jsz?streams=true&acc=B").await;
    let details = &page["account_details"];
    assert_eq!(
        json!([details[0]["name"], details[0]["stream_detail"][0]["name"], details[1]]),
        json!(["B", "ORDERS", null])
    );

    let operator = login(&servers, 1, "operator").await;
    assert_eq!(api(&operator, "ACCOUNT.PURGE.B", "").await["initiated"], true);
    eventually("the purge", async || api(&b, "STREAM.NAMES", "").await["total"] == 0).await;
    assert_eq!(api(&a, "STREAM.NAMES", "").await["total"], 2);

    servers.stop(0);
    let listed = Ended::from(jetwake(&["check", utf8(&servers.dir(0))]).output()).succeeds();
    assert_contains(listed, "stream A/ORDERS (");
}

#[tokio::test]
async fn an_application_cannot_make_jetstream_send_to_the_system_account() {
    let mut servers = Servers::new();
    servers.start(0, ACCOUNTS, &[]).await;
    let mut operator =
        Raw::connect(&servers.address(0), r#""user":"operator","pass":"p","#, "SUB > 1|PING|")
            .await;
    assert_eq!(operator.line().await, "PONG");
    let client = login(&servers, 0, "a").await;
    let mut own = client.subscribe("_SYS_.inbox").await.unwrap();
    let stream = json!({ "name": "S", "republish": { "src": "S", "dest": "_SYS_.inbox" } });
    api(&client, "STREAM.CREATE.S", &stream.to_string()).await;
    let config = json!({ "durable_name": "C", "deliver_subject": "_SYS_.inbox" });
    api(
        &client,
        "CONSUMER.CREATE.S.C",
        &json!({ "stream_name": "S", "config": config }).to_string(),
    )
    .await;
    client.request("S", "".into()).await.unwrap();
    for _ in 0..2 {
        tokio::time::timeout(crate::PATIENCE, own.next()).await.unwrap().unwrap();
    }
    operator.send("PING|").await;
    while let line = operator.line().await
        && line != "PONG"
    {
        // Only the server's own events arrive.
        assert!(line.starts_with("MSG $SYS."), "{line}");
        assert_contains(operator.line().await, r#""server":{"#);
    }
}

#[tokio::test]
async fn streams_from_before_the_first_account_are_reported_and_reached_as_the_global_accounts() {
    let mut servers = Servers::new();
    servers.start(0, "", &[]).await;
    create_orders(&servers.client(0).await, 1).await;
    servers.stop(0);
    servers.start(0, ACCOUNTS, &[]).await;
    servers.logs(0, "no user reaches the streams of the global account").await;
    servers.stop(0);
    servers.start(0, &ACCOUNTS.replace(" A {", " $G {"), &[]).await;
    let orders: stream::Stream =
        jetstream::new(login(&servers, 0, "a").await).get_stream("ORDERS").await.unwrap();
    assert_eq!(orders.cached_info().config.subjects, ["orders.>"]);
}

#[tokio::test]
async fn beside_other_accounts_the_global_one_has_jetstream_only_while_it_has_a_stream() {
    const DISABLED: u64 = 10039;
    let alone = "authorization { users: [{ user: g, password: p }] }\n";
    let (beside, mut servers) = (format!("{alone}{ACCOUNTS}"), Servers::new());
    let routes = [0, 1].map(|at| format!("n{at}={}", servers.ports.address(6 + at))).join(",");
    let flags = ["--routes", &routes, "--insecure-plaintext", "--threads", "2"];
    for index in 0..2 {
        servers.start(index, &beside, &flags).await;
    }
    create_orders(&login(&servers, 0, "a").await, 2).await;
    let clients = [login(&servers, 0, "g").await, login(&servers, 1, "g").await];
    let errors = async |subject: &str, body: &str| {
        let mut codes = Vec::new();
        for client in &clients {
            codes.push(api(client, subject, body).await["error"]["err_code"].as_u64());
        }
        codes
    };
    let reload = async |text: &str| {
        for index in 0..2 {
            let count = || servers.log(index).matches("Reloaded server").count();
            let before = count();
            servers.configure(index, text);
            servers.process(index).signal(Signal::HUP);
            eventually("the reload", async || count() > before).await;
        }
    };
    let second = r#"{"name":"SECOND"}"#;
    for (subject, body) in
        [("INFO", ""), ("STREAM.INFO.SECOND", ""), ("STREAM.CREATE.SECOND", second)]
    {
        assert_eq!(errors(subject, body).await, [Some(DISABLED); 2], "{subject}");
    }

    for text in [alone.into(), beside.replace("CORE {", "$G {}, CORE {")] {
        reload(&text).await;
        assert_eq!(errors("INFO", "").await, [None; 2], "{text}");
    }
    // Only one server stores it.
    create_orders(&clients[0], 1).await;
    reload(&beside).await;
    assert_eq!(errors("STREAM.INFO.ORDERS", "").await, [None; 2]);
    assert_eq!(errors("STREAM.CREATE.SECOND", second).await, [None; 2]);
    for name in ["ORDERS", "SECOND"] {
        assert_eq!(api(&clients[0], &format!("STREAM.DELETE.{name}"), "").await["success"], true);
    }
    assert_eq!(errors("STREAM.CREATE.SECOND", second).await, [Some(DISABLED); 2]);
    let operator = login(&servers, 0, "operator").await;
    assert_eq!(api(&operator, "META.LEADER.STEPDOWN", "").await["success"], true);
}

#[tokio::test]
async fn a_stream_of_the_global_account_stays_in_use_after_a_start_with_other_accounts() {
    let (alone, mut servers) =
        ("authorization { users: [{ user: g, password: p }] }\n", Servers::new());
    servers.start(0, alone, &[]).await;
    create_orders(&login(&servers, 0, "g").await, 1).await;
    servers.stop(0);
    servers.start(0, &format!("{alone}{ACCOUNTS}"), &[]).await;
    let context = jetstream::new(login(&servers, 0, "g").await);
    context.get_stream("ORDERS").await.unwrap();
    assert_eq!(context.publish("orders.new", "x".into()).await.unwrap().await.unwrap().sequence, 1);
}

#[tokio::test]
async fn the_schedules_of_a_removed_account_wait_for_its_return() {
    let without = ACCOUNTS.replace(" A {", " OTHER {");
    for restarts in [false, true] {
        let mut servers = Servers::new();
        servers.start(0, ACCOUNTS, &[]).await;
        for user in ["a", "b"] {
            let client = login(&servers, 0, user).await;
            let config = r#"{"name":"S","subjects":["s","t"],"allow_msg_schedules":true}"#;
            api(&client, "STREAM.CREATE.S", config).await;
            let mut headers = HeaderMap::new();
            headers.insert("Nats-Schedule", "@every 1s");
            headers.insert("Nats-Schedule-Target", "t");
            client.request_with_headers("s", headers, "".into()).await.unwrap();
        }
        let reload = async |servers: &mut Servers, text| {
            let count = |servers: &Servers| servers.log(0).matches("Reloaded server").count();
            let before = count(servers);
            servers.configure(0, text);
            servers.process(0).signal(Signal::HUP);
            eventually("the reload", async || count(servers) > before).await;
        };
        let fired = async |servers: &Servers, user| {
            let info = api(&login(servers, 0, user).await, "STREAM.INFO.S", "").await;
            info["state"]["last_seq"].as_u64().unwrap()
        };
        if restarts {
            servers.stop(0);
            servers.start(0, &without, &[]).await;
        } else {
            reload(&mut servers, &without).await;
        }
        let before = fired(&servers, "b").await;
        eventually("firings", async || fired(&servers, "b").await >= before + 5).await;
        reload(&mut servers, ACCOUNTS).await;
        let (missed, of_b) = (fired(&servers, "a").await, fired(&servers, "b").await);
        // The schedules began at different times, so only the firings since the removal compare.
        let stream = async |user| {
            jetstream::new(login(&servers, 0, user).await).get_stream("S").await.unwrap()
        };
        let (a, b) = (stream("a").await, stream("b").await);
        let time =
            async |stream: &stream::Stream, at| stream.get_raw_message(at).await.unwrap().time;
        let (absence, mut since) = (time(&b, before + 1).await..=time(&b, before + 5).await, 0);
        for sequence in 1..=missed {
            let at = time(&a, sequence).await;
            assert!(!absence.contains(&at), "{at} in {absence:?}");
            since += u64::from(at > *absence.end());
        }
        assert!(since + 2 <= of_b - before, "{since}");
        eventually("a firing", async || fired(&servers, "a").await > missed).await;
    }
}
