//! MQTT clients on a nats-server that is a leaf, with their sessions and retained messages in jetwake.

use futures_util::StreamExt;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{JETWAKE_HUB, Port, Sites};
use crate::bed;
use crate::support::{PATIENCE, eventually};

const CONNECT: u8 = 0x10;
const PUBLISH: u8 = 0x30;
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
const RETAIN: u8 = 1;

/// A client of MQTT 3.1.1, for packets of less than 128 bytes.
struct Device {
    stream: TcpStream,
    /// Whether the server had a session for it.
    has_resumed: bool,
}

fn text(value: &str) -> Vec<u8> {
    [&[0, value.len() as u8], value.as_bytes()].concat()
}

impl Device {
    /// Connects with a session that outlasts the connection.
    async fn connect(sites: &Sites, name: &str) -> Self {
        eventually("an MQTT session", async || {
            let stream = TcpStream::connect(sites.address(1, Port::Other)).await.ok()?;
            let mut device = Self { stream, has_resumed: false };
            device.send(CONNECT, &[text("MQTT"), vec![4, 0, 0, 0], text(name)].concat()).await;
            let (_, body) = device.read().await?;
            (body[1] == 0).then_some(Self { has_resumed: body[0] == 1, ..device })
        })
        .await
    }

    async fn send(&mut self, kind: u8, body: &[u8]) {
        self.stream.write_all(&[&[kind, body.len() as u8], body].concat()).await.unwrap();
    }

    async fn read(&mut self) -> Option<(u8, Vec<u8>)> {
        let kind = timeout(PATIENCE, self.stream.read_u8()).await.expect("a packet").ok()?;
        let mut body = vec![0; self.stream.read_u8().await.ok()?.into()];
        self.stream.read_exact(&mut body).await.ok().map(|_| (kind, body))
    }

    async fn expect(&mut self, kind: u8) {
        assert_eq!(self.read().await.unwrap().0, kind);
    }

    async fn subscribe(&mut self, filter: &str) {
        self.send(SUBSCRIBE, &[vec![0, 1], text(filter), vec![1]].concat()).await;
        self.expect(SUBACK).await;
    }

    async fn publish(&mut self, quality: u8, flags: u8, topic: &str, payload: &str) {
        self.send(
            PUBLISH | quality << 1 | flags,
            &[text(topic), vec![0, 9], payload.into()].concat(),
        )
        .await;
        if quality == 1 {
            return self.expect(PUBACK).await;
        }
        self.expect(PUBREC).await;
        self.send(PUBREL, &[0, 9]).await;
        self.expect(PUBCOMP).await;
    }

    /// Acknowledges the next message, and returns its topic, its payload, and whether it was retained.
    async fn receive(&mut self) -> (String, bool) {
        let (kind, body) = self.read().await.unwrap();
        assert_eq!(kind & 0xf6, PUBLISH | 2);
        let (topic, rest) = body[2..].split_at(body[1].into());
        self.send(PUBACK, &rest[..2]).await;
        (format!("{} {}", topic.escape_ascii(), rest[2..].escape_ascii()), kind & RETAIN != 0)
    }
}

#[tokio::test]
async fn sessions_and_retained_messages_survive_the_loss_of_the_leaf_and_a_kill_of_jetwake() {
    let Some(mut sites) = Sites::new(&JETWAKE_HUB) else { return };
    sites.start(0, &(sites.jetstream(0, "hub") + &sites.accepting(0, ""))).await;
    let mqtt = format!("mqtt {{ listen: {}, js_domain: hub }}\n", sites.address(1, Port::Other));
    sites.start(1, &(mqtt + &sites.dialling(0, ""))).await;
    let mut display = Device::connect(&sites, "display").await;
    assert!(!display.has_resumed);
    display.subscribe("door/#").await;
    drop(display);

    let application = sites.client(0).await;
    let mut of_application = application.subscribe("door.>").await.unwrap();
    super::assert_reaches(&sites.client(1).await, &application).await;
    let mut sensor = Device::connect(&sites, "sensor").await;
    sensor.publish(1, RETAIN, "lamp/state", "on").await;
    sensor.publish(1, 0, "door/front", "open").await;
    sensor.publish(2, 0, "door/back", "shut").await;
    assert_eq!(of_application.next().await.unwrap().payload, "open");
    eventually("the retained message in jetwake", async || {
        let info = bed::granted(&application, "STREAM.INFO.$MQTT_rmsgs", &json!({})).await;
        info["state"]["messages"] == 1
    })
    .await;

    for at in [1, 0] {
        sites.kill(at);
    }
    for at in [0, 1] {
        sites.run(at).await;
    }
    let mut display = Device::connect(&sites, "display").await;
    assert!(display.has_resumed);
    assert_eq!(display.receive().await, ("door/front open".into(), false));
    assert_eq!(display.receive().await, ("door/back shut".into(), false));
    display.subscribe("lamp/+").await;
    assert_eq!(display.receive().await, ("lamp/state on".into(), true));
}
