//! Messages at the limits of `jetwake serve` on size and storage.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::bed::granted;
use super::raw::{Received, header};
use super::rig::{Layout, Rig};
use crate::support::{ensure, eventually};

/// One server with the stream `A`, the stream `S` that sources it, and a consumer of that.
async fn sourcing(layout: Layout) -> Option<Rig> {
    let rig = Rig::start(layout).await?;
    let client = rig.client(0).await;
    rig.create(&client, json!({"name": "A", "subjects": ["a.>"]})).await;
    rig.create(&client, json!({"name": "S", "sources": [{"name": "A"}]})).await;
    let config = json!({"durable_name": "C", "ack_policy": "explicit"});
    granted(&client, "CONSUMER.CREATE.S.C", &json!({"stream_name": "S", "config": config})).await;
    Some(rig)
}

/// The consumer's next message.
fn pull(rig: &Rig) -> Received {
    let mut client = rig.raw();
    client.request(b"$JS.API.CONSUMER.MSG.NEXT.S.C", b"", b"1");
    client.receive()
}

#[tokio::test]
async fn a_larger_message_is_stored_once_a_reload_has_raised_max_payload() {
    let Some(mut rig) = sourcing(Layout::jetwake(1).with("max_payload: 10000")).await else {
        return;
    };
    rig.layout.config = "max_payload: 30001".into();
    rig.configure(0);
    rig.process(0).signal(Signal::HUP);
    rig.logs(0, "Reloaded server").await;
    let large = vec![b'x'; 30_001];
    assert_eq!(rig.raw().ask(b"a.a", b"", &large)["seq"], 1);
    assert!(pull(&rig).payload == large);
}

#[tokio::test]
async fn responses_and_deliveries_may_exceed_max_payload() {
    let of_account = "no_auth_user: app
        accounts { APP { jetstream: on, users: [{ user: app }], limits { max_payload: 5000 } } }";
    for config in ["max_payload: 5000", of_account] {
        let Some(rig) = sourcing(Layout::jetwake(1).with(config)).await else { return };
        let (mut client, own) = (rig.raw(), header("Key: value"));
        for (sequence, header) in (1..).zip([&own[..], b""]) {
            let payload = vec![0; 5000 - header.len()];
            assert_eq!(client.ask(b"a.me@example.org", header, &payload)["seq"], sequence);
            let delivery = pull(&rig);
            assert_eq!(delivery.subject, b"a.me@example.org");
            assert!(delivery.payload == payload);
            let fields = String::from_utf8_lossy(&delivery.header);
            assert!(fields.contains(&format!("Nats-Stream-Source: A {sequence}")), "{fields}");
            assert_eq!(fields.contains("Key: value"), !header.is_empty(), "{fields}");
        }
        let stored = client.ask(b"$JS.API.STREAM.MSG.GET.A", b"", br#"{"seq":2}"#);
        let base64 = stored["message"]["data"].as_str().map(str::len);
        assert_eq!(base64, Some(5000_usize.div_ceil(3) * 4), "{}", stored["error"]);
    }
}

#[tokio::test]
async fn a_server_at_its_storage_limit_is_unhealthy_until_messages_are_removed() {
    const PROBLEM: &str = "stored_bytes is reached";
    let layout = Layout { flags: &["--limit", "stored_bytes=1000"], ..Layout::jetwake(1) };
    let Some(rig) = Rig::start(layout).await else { return };
    rig.create(&rig.client(0).await, json!({"name": "S"})).await;
    let mut client = rig.raw();
    assert_eq!(client.ask(b"S", b"", &[0; 1000])["seq"], 1);
    assert_eq!(client.ask(b"S", b"", b"x")["error"]["err_code"], 10023);
    eventually(PROBLEM, async || {
        let (status, body) = rig.http_get(0, "/healthz");
        ensure(status == 503 && body.contains(PROBLEM), body)
    })
    .await;
    rig.logs(0, PROBLEM).await;
    assert_eq!(client.ask(b"$JS.API.STREAM.PURGE.S", b"", b"")["error"], Value::Null);
    eventually("a healthy server", async || rig.http_get(0, "/healthz").0 == 200).await;
}
