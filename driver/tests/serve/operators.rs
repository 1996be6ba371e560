//! System requests and events.

mod status;

use async_nats::{Client, ConnectOptions, Subscriber};
use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::support::{PATIENCE, assert_contains, ensure, eventually, jetwake};
use crate::{Raw, Servers, create_orders};

const ACCOUNTS: &str = "accounts {
    APP { jetstream: enabled, users: [{ user: app, password: secret }] }
    PING { users: [{ user: other, password: secret, permissions: { publish: { deny: x } } }] }
    SYS { users: [{ user: operator, password: secret }] }
}
system_account: SYS
jetstream { limits { max_request_batch: 500 } }
";

async fn cluster(count: usize) -> Servers {
    let mut servers = Servers::new();
    let routes: Vec<_> =
        (0..count).map(|at| format!("n{at}={}", servers.ports.address(6 + at))).collect();
    for index in 0..count {
        servers
            .start(index, ACCOUNTS, &["--routes", &routes.join(","), "--insecure-plaintext"])
            .await;
    }
    for index in 0..count {
        eventually("all routes and a meta leader", async || {
            let varz = servers.get(index, "/varz").await.1;
            ensure(
                varz["routes"] == count - 1 && varz["jetstream"]["meta"]["leader"].is_string(),
                varz,
            )
        })
        .await;
    }
    servers
}

async fn login(servers: &Servers, index: usize, user: &str) -> Client {
    let options = ConnectOptions::with_user_and_password(user.into(), "secret".into());
    options.request_timeout(Some(PATIENCE)).connect(servers.address(index)).await.unwrap()
}

async fn raw(servers: &Servers, index: usize, user: &str, rest: &str) -> Raw {
    let fields = format!(r#""user":"{user}","pass":"secret","name":"raw","protocol":1,"#);
    Raw::connect(&servers.address(index), &fields, rest).await
}

async fn ask(client: &Client, subject: &str, options: Value) -> Value {
    let response = client.request(format!("$SYS.REQ.{subject}"), options.to_string().into()).await;
    serde_json::from_slice(&response.expect(subject).payload).unwrap()
}

/// The next event with this subject.
async fn event(events: &mut Subscriber, subject: &str) -> Value {
    let mut wanted = events.filter(|it| std::future::ready(it.subject.as_str() == subject));
    let payload = timeout(PATIENCE, wanted.next()).await.expect(subject).unwrap().payload;
    assert!(!String::from_utf8_lossy(&payload).contains("secret"), "{payload:?}");
    serde_json::from_slice(&payload).unwrap()
}

/// Checks the values at some JSON pointers.
#[track_caller]
fn assert_has(found: &Value, expected: Value) {
    for (pointer, value) in expected.as_object().unwrap() {
        assert_eq!(found.pointer(pointer).unwrap_or(&Value::Null), value, "{pointer} in {found}");
    }
}

#[tokio::test]
async fn an_operator_watches_and_controls_another_server() {
    let servers = cluster(2).await;
    let operator = login(&servers, 0, "operator").await;
    let mut events = operator.subscribe("$SYS.>").await.unwrap();
    let id = ask(&operator, "SERVER.PING.IDZ", json!({ "server_name": "n1" })).await;
    let id = id["id"].as_str().unwrap();
    let act =
        async |action, options| ask(&operator, &format!("SERVER.{id}.{action}"), options).await;

    let mut app = raw(&servers, 1, "app", "SUB $SYS.> 1|PUB a 2|hi|PING|").await;
    assert_eq!(app.line().await, "PONG");
    assert!(!app.line().await.contains("ldm"));
    let connect = event(&mut events, "$SYS.ACCOUNT.APP.CONNECT").await;
    assert_has(
        &connect,
        json!({ "/client/user": "app", "/client/name": "raw", "/server/name": "n1" }),
    );
    assert_eq!(event(&mut events, "$SYS.ACCOUNT.APP.SERVER.CONNS").await["conns"], 1);

    assert!(raw(&servers, 1, "new", "PING|").await.line().await.contains("Authorization"));
    let refused = event(&mut events, &format!("$SYS.SERVER.{id}.CLIENT.AUTH.ERR")).await;
    assert_has(&refused, json!({ "/client/user": "new", "/reason": "Authentication Failure" }));
    servers.configure(1, &format!("{ACCOUNTS}no_such_key: 1"));
    let failed = operator.request(format!("$SYS.REQ.SERVER.{id}.RELOAD"), "".into()).await.unwrap();
    assert!(String::from_utf8_lossy(&failed.payload).contains("no_such_key"), "{failed:?}");
    assert_eq!(failed.headers.unwrap().get("Status").unwrap().as_str(), "503");
    servers.configure(1, &(ACCOUNTS.replace("user: other", "user: new") + "server_tags: b"));
    assert_has(&act("RELOAD", json!({})).await, json!({ "/error": null, "/server/tags": ["b"] }));
    let expected = json!({ "/data/tags": ["b"], "/data/jetstream/limits/max_request_batch": 500 });
    assert_has(&act("VARZ", json!({ "tags": ["b"] })).await, expected);
    assert_eq!(raw(&servers, 1, "new", "PING|").await.line().await, "PONG");

    let cid = json!({ "cid": connect["client"]["id"] });
    assert_has(&act("LDM", cid.clone()).await, json!({ "/error": null }));
    assert!(app.line().await.contains(r#""ldm":true"#));
    assert_has(&act("KICK", cid.clone()).await, json!({ "/error": null }));
    assert_eq!(app.line().await, "");
    let left = event(&mut events, "$SYS.ACCOUNT.APP.DISCONNECT").await;
    assert_has(&left, json!({ "/reason": "Kicked", "/sent/bytes": 2, "/received/msgs": 0 }));
    assert_eq!(event(&mut events, "$SYS.ACCOUNT.APP.SERVER.CONNS").await["conns"], 0);
    let closed = servers.get(1, "/connz?state=closed&acc=APP").await.1;
    assert_has(&closed, json!({ "/total": 1, "/connections/0/reason": "Kicked" }));

    let route = servers.get(1, "/routez").await.1["routes"][0]["rid"].take();
    for (action, options, code) in [
        ("KICK", cid.clone(), 500),
        ("KICK", json!({ "cid": route }), 500),
        ("KICK", json!({}), 500),
        ("LDM", cid, 500),
        ("RELOAD", json!([]), 500),
        ("VARZ", json!(1), 400),
        ("CONNZ", json!({ "sort": "colour" }), 400),
        ("ACCOUNTZ", json!({ "account": "NONE" }), 400),
        ("IPQUEUESZ", json!({}), 501),
    ] {
        assert_has(&act(action, options).await, json!({ "/error/code": code, "/data": null }));
    }
    assert!(act("PROFILEZ", json!({})).await["data"]["error"].is_string());
    let heartbeat = event(&mut events, &format!("$SYS.SERVER.{id}.STATSZ")).await;
    assert_has(
        &heartbeat,
        json!({ "/statsz/routes/0/name": "n0", "/statsz/jetstream/meta/cluster_size": 2 }),
    );
    servers.process(1).signal(rustix::process::Signal::USR2);
    for last in ["LAMEDUCK", "SHUTDOWN"] {
        assert_eq!(event(&mut events, &format!("$SYS.SERVER.{id}.{last}")).await["name"], "n1");
    }
}

#[tokio::test]
async fn an_operator_sees_every_account_and_an_application_only_its_own() {
    let servers = cluster(2).await;
    let (operator, app) = (login(&servers, 0, "operator").await, login(&servers, 0, "app").await);
    let other = login(&servers, 0, "other").await;
    let stream = create_orders(&app, 2).await;
    let group = stream.cached_info().cluster.clone().unwrap().raft_group.unwrap();
    let mut clients = [
        raw(&servers, 1, "app", "SUB private q 1|PUB a 3|abc|PING|").await,
        raw(&servers, 1, "other", "PING|").await,
    ];
    for client in &mut clients {
        assert_eq!(client.line().await, "PONG");
    }
    let on_n1 = async |client, subject, mut options: Value| {
        options["server_name"] = "n1".into();
        ask(client, subject, options).await["data"].take()
    };
    for (subject, options, expected) in [
        (
            "SERVER.PING.ACCOUNTZ",
            json!({}),
            json!({ "/accounts": ["$G", "APP", "PING", "SYS"], "/system_account": "SYS" }),
        ),
        (
            "ACCOUNT.APP.INFO",
            json!({}),
            json!({ "/client_connections": 1, "/subscriptions": 1, "/jetstream_enabled": true }),
        ),
        (
            "ACCOUNT.APP.SUBSZ",
            json!({ "test": "private" }),
            json!({ "/total": 1, "/subscriptions_list/0/qgroup": "q" }),
        ),
        (
            "ACCOUNT.APP.CONNZ",
            json!({ "subscriptions": true }),
            json!({ "/total": 1, "/connections/0/subscriptions_list": ["private"] }),
        ),
        (
            "ACCOUNT.APP.JSZ",
            json!({ "streams": true }),
            json!({ "/stream_detail/0/name": "ORDERS" }),
        ),
        (
            "ACCOUNT.PING.STATZ",
            json!({}),
            json!({ "/account_statz/0/acc": "APP", "/account_statz/1/acc": "PING" }),
        ),
        ("SERVER.PING.RAFTZ", json!({}), json!({ "/SYS/_meta_/size": 2, "/APP": null })),
        (
            "SERVER.PING.RAFTZ",
            json!({ "account": "APP" }),
            json!({ format!("/APP/{group}/quorum_needed"): 2, "/SYS": null }),
        ),
        (
            "SERVER.PING.HEALTHZ",
            json!({ "account": "APP", "stream": "NONE" }),
            json!({ "/status_code": 404 }),
        ),
    ] {
        assert_has(&on_n1(&operator, subject, options).await, expected);
    }
    let jsz = servers.get(1, "/jsz").await.1;
    assert!(jsz["meta_cluster"]["snapshot"]["pending_entries"].is_u64(), "{jsz}");
    assert_eq!(jsz["limits"]["max_request_batch"], 500);

    // Neither the options nor the account's name, `PING`, widen what an application sees.
    let wide = json!({ "acc": "APP", "account": "APP", "accounts": ["APP"], "include_unused": true, "auth": true, "state": 2 });
    for subject in ["SERVER.PING.CONNZ", "ACCOUNT.PING.CONNZ"] {
        let own = json!({ "/total": 1, "/connections/0/authorized_user": "other" });
        assert_has(&on_n1(&other, subject, wide.clone()).await, own);
    }
    let own = json!({ "/account_statz/0/acc": "PING", "/account_statz/0/received/bytes": 0, "/account_statz/1": null });
    assert_has(&on_n1(&other, "ACCOUNT.PING.STATZ", wide).await, own);
    let user = ask(&other, "USER.INFO", json!({})).await;
    assert_has(&user, json!({ "/data/account": "PING", "/data/permissions/publish/deny": ["x"] }));
    let reload = format!("SERVER.{}.RELOAD", other.server_info().server_id);
    for subject in ["ACCOUNT.APP.CONNZ", "OWN.ACCOUNT.JSZ", "SERVER.PING.JETWAKE_REPORT", &reload] {
        let refused = other.request(format!("$SYS.REQ.{subject}"), "".into()).await.unwrap_err();
        assert_eq!(refused.kind(), async_nats::RequestErrorKind::NoResponders, "{subject}");
    }
}

#[tokio::test]
async fn a_reload_fails_if_there_is_no_file_to_read() {
    let mut servers = Servers::new();
    let address = servers.address(0);
    let (host, port) = address.rsplit_once(':').unwrap();
    servers.launch(
        0,
        &mut jetwake(&["serve", "--until-stdin-closes", "--in-memory", "-a", host, "-p", port]),
    );
    servers.logs(0, "Server is ready").await;
    let client = servers.client(0).await;
    let reload = format!("SERVER.{}.RELOAD", client.server_info().server_id);
    assert_contains(&ask(&client, &reload, json!({})).await["error"], "--config");
}

#[tokio::test]
async fn dashboards_show_only_what_exists_and_what_a_server_knows() {
    let servers = cluster(3).await;
    let (operator, app) = (login(&servers, 0, "operator").await, login(&servers, 0, "app").await);
    let absent = operator.request("$SYS.REQ.SERVER.ABSENT.HEALTHZ", "".into()).await;
    assert_eq!(absent.unwrap_err().kind(), async_nats::RequestErrorKind::NoResponders);

    create_orders(&app, 3).await;
    let info = app.request("$JS.API.STREAM.INFO.ORDERS", "".into()).await.unwrap();
    let expected = json!({ "/cluster/system_account": true, "/cluster/traffic_account": "SYS" });
    assert_has(&serde_json::from_slice(&info.payload).unwrap(), expected);
    for index in 0..3 {
        let all_are_current = async || {
            let page = servers.get(index, "/jsz?streams=true").await.1;
            let text = page.to_string();
            ensure(text.contains("ORDERS") && !text.contains(r#""current":false"#), &text)
                .map(|()| page)
                .map_err(String::clone)
        };
        let page = eventually("no peer that is not current", all_are_current).await;
        let expected =
            json!({ "/accounts": 1, "/account_details/0/name": "APP", "/account_details/1": null });
        assert_has(&page, expected);
    }
    assert_contains(servers.log(0), concat!("Starting jetwake ", env!("CARGO_PKG_VERSION")));
}

#[tokio::test]
async fn a_reload_changes_the_form_of_the_ack_subjects() {
    let mut servers = Servers::new();
    servers.start(0, "", &[]).await;
    let client = servers.client(0).await;
    let orders = create_orders(&client, 1).await;
    let config = async_nats::jetstream::consumer::pull::Config {
        durable_name: Some("C".into()),
        ..Default::default()
    };
    let consumer = orders.create_consumer(config).await.unwrap();
    let mut earlier = None;
    for (is_set, tokens) in [(true, 11), (false, 9)] {
        servers.configure(0, &format!("feature_flags {{ js_ack_fc_v2: {is_set} }}"));
        servers.process(0).signal(rustix::process::Signal::HUP);
        let has_form = async || {
            client.request("orders.new", "".into()).await.unwrap();
            let mut batch = consumer.batch().max_messages(1).messages().await.unwrap();
            let reply = batch.next().await.unwrap().unwrap().reply.clone().unwrap();
            ensure(reply.split('.').count() == tokens, reply.clone()).map(|()| reply)
        };
        if let Some(ack) = earlier.replace(eventually("the new form", has_form).await) {
            client.request(ack, "+ACK".into()).await.unwrap();
        }
    }
}
