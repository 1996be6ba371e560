//! An open pull ends with the right to make it.

use async_nats::ConnectOptions;
use async_nats::jetstream::consumer::{AckPolicy, PullConsumer, pull};
use async_nats::jetstream::{self, Context};

use crate::support::{assert_contains, eventually};
use crate::{Raw, Servers, create_orders};

const NEXT: &str = "$JS.API.CONSUMER.MSG.NEXT.ORDERS.C";
const RELOADED: &str = "Reloaded server";

/// The user `worker` of `SHOP` and the user `guest` of `GUEST` may pull, as far as these permissions and the import allow.
fn accounts(permissions: &str, is_shared: bool) -> String {
    let export = format!(r#"{{ service: "{NEXT}", response_type: stream }}"#);
    let import = format!(r#"{{ service: {{ account: SHOP, subject: "{NEXT}" }} }}"#);
    let [export, import] = if is_shared { [export, import] } else { Default::default() };
    format!(
        "accounts {{
           SHOP {{
             jetstream: on, exports: [{export}]
             users: [{{ user: shop, password: p }}, {{ user: worker, password: p, permissions: {{ {permissions} }} }}]
           }}
           GUEST {{ users: [{{ user: guest, password: p }}], imports: [{import}] }}
         }}"
    )
}

/// Three servers, and the consumer `C` of their stream `ORDERS`.
async fn cluster() -> (Servers, Context, PullConsumer) {
    let mut servers = Servers::new();
    let routes = [0, 1, 2].map(|at| format!("n{at}={}", servers.ports.address(6 + at))).join(",");
    for index in 0..3 {
        servers
            .start(index, &accounts("", true), &["--routes", &routes, "--insecure-plaintext"])
            .await;
    }
    let options = ConnectOptions::with_user_and_password("shop".into(), "p".into());
    let shop = options.connect(servers.address(1)).await.unwrap();
    let orders = create_orders(&shop, 3).await;
    let config = pull::Config {
        durable_name: Some("C".into()),
        ack_policy: AckPolicy::None,
        ..Default::default()
    };
    let consumer = orders.create_consumer(config).await.unwrap();
    (servers, jetstream::new(shop), consumer)
}

async fn publish(shop: &Context, payload: &'static str) {
    shop.publish("orders.new", payload.into()).await.unwrap().await.unwrap();
}

/// A client of the first server with a large pull, which has brought one message.
async fn puller(servers: &Servers, shop: &Context, user: &str) -> Raw {
    let login = format!(r#""user":"{user}","pass":"p","headers":true,"#);
    let operations = format!("SUB inbox 1|PUB {NEXT} inbox 4|1000|");
    let mut client = Raw::connect(&servers.address(0), &login, &operations).await;
    publish(shop, "public").await;
    assert_contains(client.line().await, "MSG orders.new 1");
    assert_eq!(client.line().await, "public");
    client
}

/// Asserts that the pull ends with a status, and that the consumer keeps the next message.
async fn assert_ended(client: &mut Raw, shop: &Context, consumer: &PullConsumer) {
    assert_contains(client.line().await, "HMSG inbox 1");
    assert_eq!(client.line().await, "NATS/1.0 409 Leadership Change");
    let info = async || consumer.get_info().await.ok();
    eventually("no pull", async || info().await.is_some_and(|info| info.num_waiting == 0)).await;
    publish(shop, "private").await;
    eventually("a pending message", async || {
        info().await.is_some_and(|info| info.num_pending == 1)
    })
    .await;
    assert_eq!(consumer.get_info().await.unwrap().delivered.stream_sequence, 1);
}

#[tokio::test]
async fn a_reload_that_removes_an_import_ends_its_pull() {
    let (servers, shop, consumer) = cluster().await;
    let mut guest = puller(&servers, &shop, "guest").await;
    servers.reload(&accounts("", false), RELOADED).await;
    assert_ended(&mut guest, &shop, &consumer).await;
}

#[tokio::test]
async fn the_pull_of_a_client_that_has_left_ends_only_when_its_user_changes() {
    let (servers, shop, consumer) = cluster().await;
    let login = r#""user":"worker","pass":"p","headers":true,"#;
    let mut reader = Raw::connect(&servers.address(0), login, "SUB inbox 1|PING|").await;
    assert_eq!(reader.line().await, "PONG");
    let pull = format!("PUB {NEXT} inbox 4|1000|PING|");
    assert_eq!(Raw::connect(&servers.address(0), login, &pull).await.line().await, "PONG");
    let is_alone = async || servers.get(0, "/connz").await.1["num_connections"] == 1;
    eventually("the client to leave", is_alone).await;
    servers.reload(&accounts("", false), RELOADED).await;
    publish(&shop, "public").await;
    assert_contains(reader.line().await, "MSG orders.new 1");
    assert_eq!(reader.line().await, "public");

    servers.reload(&accounts(&format!(r#"publish: {{ deny: "{NEXT}" }}"#), false), RELOADED).await;
    assert_ended(&mut reader, &shop, &consumer).await;
}

#[tokio::test]
async fn a_reload_that_denies_a_pull_ends_it_also_after_a_change_of_leader() {
    let (servers, shop, consumer) = cluster().await;
    let mut worker = puller(&servers, &shop, "worker").await;
    let leader = async || consumer.get_info().await.ok()?.cluster?.leader;
    let first = eventually("a leader", leader).await;
    let response: serde_json::Value =
        shop.request("CONSUMER.LEADER.STEPDOWN.ORDERS.C", &()).await.unwrap();
    assert_eq!(response["success"], true, "{response}");
    eventually("another leader", async || leader().await.is_some_and(|leader| leader != first))
        .await;
    let has_pull = async || consumer.get_info().await.is_ok_and(|info| info.num_waiting == 1);
    eventually("the pull at the new leader", has_pull).await;

    servers.reload(&accounts(&format!(r#"publish: {{ deny: "{NEXT}" }}"#), true), RELOADED).await;
    assert_ended(&mut worker, &shop, &consumer).await;
}
