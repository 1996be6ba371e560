//! The status page, as its data and in Chromium.

use futures_util::future::join_all;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{ACCOUNTS, assert_has, cluster, login};
use crate::browser::Browser;
use crate::support::{ensure, eventually};
use crate::{Servers, create_orders};

/// Several steps of a survey.
const CONSUMERS: usize = 260;
const MARKUP: &str = "<img\u{202e}src=x&amp;\"onerror='alert(1)'";

async fn status(
    servers: &Servers,
    index: usize,
    query: &str,
    holds: impl Fn(&Value) -> bool,
) -> Value {
    eventually("a status", async || {
        let status = servers.get(index, &format!("/statusz?{query}")).await.1;
        ensure(holds(&status), status.to_string()).map(|()| status)
    })
    .await
}

#[tokio::test]
async fn one_server_shows_the_whole_cluster_and_what_is_stuck() {
    let mut servers = cluster(3).await;
    let app = login(&servers, 0, "app").await;
    let api = async |call: String, body: Value| {
        let response =
            app.request(format!("$JS.API.{call}"), body.to_string().into()).await.unwrap();
        let response: Value = serde_json::from_slice(&response.payload).unwrap();
        assert_has(&response, json!({ "/error": null }));
        response
    };
    let consumer = |stream: &str, name: &str| {
        let config = json!({ "durable_name": name, "ack_policy": "explicit" });
        api(
            format!("CONSUMER.CREATE.{stream}.{name}"),
            json!({ "stream_name": stream, "config": config }),
        )
    };
    create_orders(&app, 3).await;
    consumer("ORDERS", MARKUP).await;
    let alone =
        api("STREAM.CREATE.ALONE".into(), json!({ "name": "ALONE", "storage": "memory" })).await;
    for first in (0..CONSUMERS).step_by(20) {
        join_all((first..first + 20).map(|number| consumer("ALONE", &format!("c{number:03}"))))
            .await;
    }
    for _ in 0..7 {
        app.request("orders.confidential", "confidential".into()).await.unwrap();
    }
    let host: usize = alone["cluster"]["leader"].as_str().unwrap()[1..].parse().unwrap();
    let (viewer, third) = ((host + 1) % 3, (host + 2) % 3);
    assert_eq!(servers.get(host, "/jsz").await.1["consumers"], CONSUMERS + 1);

    let is_settled =
        |it: &Value| it["problems"] == json!([]) && it["consumers"]["totals"]["lag"] == 7;
    let well = status(&servers, viewer, "consumers_sort=lag", is_settled).await;
    assert!(!well.to_string().contains("confidential"));
    let expected = json!({
        "/servers/2/state": "healthy", "/streams/rows/0/consumers": CONSUMERS, "/streams/rows/1/messages": 7,
        "/consumers/rows/0/consumer": MARKUP, "/consumers/rows/25": null,
    });
    assert_has(&well, expected);
    eventually("a rate", async || {
        app.request("ALONE", "".into()).await.unwrap();
        servers.get(viewer, "/statusz").await.1["streams"]["rows"][0]["rate"].as_f64() > Some(0.0)
    })
    .await;

    servers.kill(host);
    let is_noticed =
        |it: &Value| it["problems"][0]["count"] == CONSUMERS + 1 && it["problems"][1]["count"] == 3;
    let expected = json!({
        format!("/servers/{host}/state"): "unavailable", "/problems/0/state": "unavailable",
        "/problems/0/groups/0/name": "ALONE", "/problems/0/cause": "no_replica", "/problems/1/state": "degraded",
    });
    let is_noticed = |it: &Value| is_noticed(it) && it["problems"][1]["cause"] == "unreachable";
    assert_has(&status(&servers, viewer, "", is_noticed).await, expected);

    servers.kill(third);
    status(&servers, viewer, "", |it| {
        it["problems"][0]["cause"] == "stuck" && it["problems"][0]["count"] == 3
    })
    .await;
    if let Some(browser) = Browser::find() {
        browser
            .run("status.js", &[&format!("http://{}/", servers.ports.address(3 + viewer)), MARKUP])
            .await;
    }
}

#[tokio::test]
async fn a_full_account_a_removed_server_and_a_start_without_a_quorum_are_explained() {
    let mut servers = cluster(3).await;
    let (app, operator) = (login(&servers, 0, "app").await, login(&servers, 0, "operator").await);
    let (browser, url) = (Browser::find(), format!("http://{}/", servers.ports.address(3)));
    let shows = async |selector, text| {
        if let Some(browser) = &browser {
            browser.run("shows.js", &[&url, selector, text]).await;
        }
    };
    create_orders(&app, 3).await;
    // Its own limit keeps this stream within the account's.
    let ring =
        json!({ "name": "RING", "storage": "memory", "max_bytes": 10_500, "num_replicas": 3 });
    app.request("$JS.API.STREAM.CREATE.RING", ring.to_string().into()).await.unwrap();
    for subject in ["RING", "orders.new"] {
        app.request(subject, vec![0; 10_000].into()).await.unwrap();
    }
    let limits = "{ max_file: 31500, max_mem: 31500, max_bytes: 21000 }";
    servers.configure(0, &ACCOUNTS.replace("enabled", limits));
    servers.process(0).signal(Signal::HUP);
    let full = json!([{ "name": "APP", "limits": ["95 % of max_file", "95 % of max_bytes"] }]);
    status(&servers, 0, "", |it| it["full_accounts"] == full).await;
    assert_has(
        &servers.get(0, "/jsz?acc=APP").await.1,
        json!({ "/account_details/0/reserved_storage": 31_500 }),
    );
    eventually("the usage of all three replicas", async || {
        let (_, page) = servers.get(0, "/jsz?acc=APP").await;
        page["account_details"][0]["memory"] == 3 * page["memory"].as_u64().unwrap()
    })
    .await;
    shows(".problem li", "APP · 95 % of max_file").await;

    servers.kill(2);
    let has_only =
        |it: &Value, cause| it["problems"][0]["cause"] == cause && it["problems"][1].is_null();
    status(&servers, 0, "", |it| {
        has_only(it, "unreachable") && it["problems"][0]["state"] == "degraded"
    })
    .await;
    operator.request("$JS.API.SERVER.REMOVE", r#"{"peer":"n2"}"#.into()).await.unwrap();
    status(&servers, 0, "", |it| has_only(it, "removed")).await;

    servers.kill(1);
    servers.kill(0);
    let routes = [0, 1].map(|at| format!("n{at}={}", servers.ports.address(6 + at))).join(",");
    // After this time, the server could open its streams without a leader.
    let flags = ["--timer", "lost_quorum=5m", "--routes", &routes, "--insecure-plaintext"];
    servers.start(0, ACCOUNTS, &flags).await;
    status(&servers, 0, "", |it| it["servers"][0]["problems"].to_string().contains("more streams"))
        .await;
    shows("#streams", "the meta group has no leader").await;
}
