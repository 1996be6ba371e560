//! The limits that follow the memory budget.

use super::*;
use crate::support::assert_contains;

#[tokio::test]
async fn subscriptions_may_take_the_free_memory() {
    for (settings, stays) in [("", true), ("max_client_memory: 4MB", false)] {
        let mut servers = Servers::new();
        servers.start(0, settings, &["--max-memory", "32MiB"]).await;
        let all: String = (0..5000).map(|sid| format!("SUB a.b.c.{sid} {sid}|")).collect();
        let mut client = Raw::connect(&servers.address(0), "", &(all + "PING|")).await;
        if stays {
            assert_eq!(client.line().await, "PONG");
        } else {
            servers.logs(0, "Slow Consumer (max_client_memory)").await;
        }
    }
}

#[tokio::test]
async fn a_subscriber_that_never_reads_is_closed_before_the_budget_is_exceeded() {
    let mut servers = Servers::new();
    servers.start(0, "", &["--max-memory", "32MiB"]).await;
    let mut subscriber = Raw::connect(&servers.address(0), "", "SUB a 1|PING|").await;
    assert_eq!(subscriber.line().await, "PONG");
    let flood = format!("PUB a 1000000|{}|", "x".repeat(1_000_000)).repeat(25);
    let _publisher = Raw::connect(&servers.address(0), "", &flood).await;
    servers.logs(0, "the memory budget, max_memory, is used up").await;
}

#[tokio::test]
async fn a_burst_of_large_gets_closes_no_client() {
    let mut servers = Servers::new();
    servers.start(0, "jetstream {}", &["--max-memory", "32MiB"]).await;
    let client = servers.client(0).await;
    create_orders(&client, 1).await;
    client.request("orders.a", vec![b'x'; 400_000].into()).await.unwrap();
    let gets = r#"PUB $JS.API.STREAM.MSG.GET.ORDERS in 9|{"seq":1}|"#.repeat(100);
    let mut reader = Raw::connect(&servers.address(0), "", &format!("SUB in 1|{gets}")).await;
    for _ in 0..100 {
        assert_contains(reader.line().await, "MSG in");
        assert!(reader.line().await.len() > 400_000);
    }
}

#[tokio::test]
async fn the_default_max_memory_store_follows_the_budget() {
    let mut servers = Servers::new();
    servers.start(0, "jetstream {}", &["--max-memory", "64MiB"]).await;
    assert_eq!(servers.get(0, "/jsz").await.1["config"]["max_memory"], 48 << 20);
}

#[tokio::test]
async fn a_full_duplicate_window_refuses_new_ids_and_shows_in_the_health_report() {
    let mut servers = Servers::new();
    servers.start(0, "jetstream {}", &["--limit", "dedupe_ids=2"]).await;
    let client = servers.client(0).await;
    create_orders(&client, 1).await;
    assert_eq!(servers.get(0, "/healthz").await.1["warnings"], serde_json::Value::Null);
    for (id, said) in [("a", "seq"), ("b", "seq"), ("c", "dedupe_ids"), ("a", r#""duplicate""#)] {
        let mut headers = async_nats::HeaderMap::new();
        headers.insert("Nats-Msg-Id", id);
        let response = client.request_with_headers("orders.a", headers, "x".into()).await.unwrap();
        assert_contains(String::from_utf8_lossy(&response.payload), said);
    }
    let health = servers.get(0, "/healthz").await.1;
    assert_eq!(health["status"], "ok");
    assert_contains(health["warnings"][0].to_string(), "ORDERS: new message ids are refused");
}
