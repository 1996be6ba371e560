//! The transport's connection for NATS clients, against real nats-servers, with the test as its event loop.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::ClientCommand;
use jetwake::event::{ClientEvent, ClientMessage};
use jetwake_net::internals::{Bounds, Transport, TransportSettings};
use jetwake_tokio::transport::nats::{NatsAccess, Service};
use rustix::process::Signal;
use tokio::time::timeout;

use super::bed;
use super::raw::Raw;
use super::rig::{Layout, Rig};
use crate::support::{PATIENCE, certify, ensure, eventually, tempdir, transport_settings};

/// A transport that serves NATS clients.
struct Link {
    transport: Transport,
    events: VecDeque<ClientEvent>,
    /// The core's backlog, as reported to the transport.
    backlog: u64,
}

impl Link {
    /// Starts a transport at a server. `more` is TOML for [`NatsAccess`].
    async fn start(url: &str, more: &str) -> Result<Self, String> {
        let access = format!("servers = [{url:?}]\n{more}");
        let access: NatsAccess = toml::from_str(&access).expect("valid settings");
        let (ping, handshake) = (Duration::from_secs(1), PATIENCE);
        let bounds = Bounds { client_bytes: 1 << 20, ping, handshake, ..Bounds::default() };
        let settings = TransportSettings { bounds, ..transport_settings("n1", &[]) };
        let (mut transport, _) = Transport::start(settings).await.expect("a free port");
        let service = Service { access, streams: Vec::new(), api: true };
        transport.connect_nats_clients(service).await.map_err(|error| error.to_string())?;
        Ok(Self { transport, events: VecDeque::new(), backlog: 0 })
    }

    /// Starts a transport, and waits until it is connected.
    async fn connect(url: &str, more: &str) -> Self {
        let mut link = Self::start(url, more).await.expect("the server accepts the connection");
        assert!(matches!(link.next().await, ClientEvent::Connected { .. }));
        assert_eq!(link.transport.nats_problem(), None);
        link
    }

    /// The next event, apart from interest.
    async fn next(&mut self) -> ClientEvent {
        loop {
            match self.events.pop_front() {
                Some(ClientEvent::Interest { .. }) => {}
                Some(event) => return event,
                None => {
                    self.transport.flush_clients();
                    let ready =
                        timeout(PATIENCE, self.transport.clients_ready(&[self.backlog])).await;
                    ready.unwrap_or_else(|_| panic!("{:?}", self.transport.nats_problem()));
                    self.events
                        .extend(self.transport.client_events(self.backlog).unwrap_or_default());
                }
            }
        }
    }

    async fn message(&mut self) -> ClientMessage {
        match self.next().await {
            ClientEvent::Message(message) => message,
            other => panic!("expected a message, found {other:?}"),
        }
    }

    /// Performs commands, and waits until they are written.
    async fn perform(&mut self, commands: impl IntoIterator<Item = ClientCommand>) {
        commands.into_iter().for_each(|command| self.transport.perform_for_clients(command));
        self.transport.flush_clients();
        self.transport.flushed().await;
    }

    /// Subscribes to pairs of a subject and a queue group. Returns a client that these reach.
    async fn subscribe(
        &mut self,
        rig: &Rig,
        subscriptions: &[(&'static str, &'static str)],
    ) -> Raw {
        let mut client = rig.raw();
        client.send("SUB ready 1\r\n");
        client.sync();
        let subscribe = |(subject, queue): &(&'static str, &'static str)| {
            ClientCommand::Subscribe { subject: (*subject).into(), queue: (*queue).into() }
        };
        self.perform(subscriptions.iter().map(subscribe).chain([publish("ready", "")])).await;
        assert_eq!(client.receive().subject, b"ready");
        client
    }

    /// Waits until the reason why there is no connection contains a text.
    async fn reports(&self, text: &str) {
        let problem = || self.transport.nats_problem().unwrap_or_default();
        eventually(text, async || ensure(problem().contains(text), problem())).await;
    }
}

fn publish(subject: impl Into<Bytes>, payload: impl Into<Bytes>) -> ClientCommand {
    let (subject, payload) = (subject.into(), payload.into());
    ClientCommand::Publish(ClientMessage { subject, payload, ..ClientMessage::default() })
}

/// One running server with this configuration.
fn server(config: &str) -> Option<Rig> {
    Rig::spawn(Layout::plain(1).with(config))
}

#[tokio::test]
async fn messages_arrive_once_in_order_and_unchanged() {
    let Some(rig) = server("") else { return };
    let mut link = Link::connect(&rig.url(0), "").await;
    let overlapping = [("a.q", "group"), ("a.*", ""), ("b", ""), ("a.>", ""), ("c", "group")];
    let mut client = link.subscribe(&rig, &overlapping).await;
    let large = vec![b'\n'; 900_000];
    let sent: [[&[u8]; 4]; 7] = [
        [b"a.q", b"r", b"", b"x"],
        [b"b", b"", b"NATS/1.0\r\nMy Key:caf\xe9 \r\n\r\n", b""],
        [b"a.caf\xe9", b"", b"", &large],
        [b"c", b"r", b"not a header", b"\r\nPING\r\n"],
        [b"a.b\rc", b"r\r\rs", b"", b"x"],
        [b"a.b.c", b"|", b"", b""],
        [b"b", b"", b"", b"last"],
    ];
    for [subject, reply, header, payload] in sent {
        client.publish([subject, reply].join(&b' ').trim_ascii_end(), header, payload);
    }
    client.flush();
    for parts in sent {
        let [subject, reply, header, payload] = parts.map(Bytes::copy_from_slice);
        assert!(link.message().await == ClientMessage { subject, reply, header, payload });
    }
    let unsubscribe = ClientCommand::Unsubscribe { subject: "c".into(), queue: "group".into() };
    link.perform([unsubscribe, publish("ready", "")]).await;
    client.receive();
    client.request(b"c", b"", b"");
    assert!(client.receive().header.starts_with(b"NATS/1.0 503"));
}

#[tokio::test]
async fn a_message_that_would_close_the_connection_is_dropped_and_counted() {
    let user = "authorization { users: [{ user: a, password: a, permissions: \
                { publish: { deny: secret }, subscribe: { deny: hidden } } }, { user: b, password: b }] }\n\
                no_auth_user: b\nmax_payload: 2000\n";
    let Some(rig) = server(user) else { return };
    let mut link = Link::connect(&rig.url(0), "user = 'a'\npassword = 'a'").await;
    let mut client = link.subscribe(&rig, &[("hidden", ""), ("a b", "")]).await;
    let odd = ["secret".to_owned(), "a\rb\rc".to_owned(), "a".repeat(70_000), String::new()];
    link.perform(odd.map(|subject| publish(subject, ""))).await;
    link.perform([publish("ready", vec![0; 2001]), publish("ready", vec![0; 2000])]).await;
    assert_eq!(client.receive().payload.len(), 2000);
    // A violation of the permissions does not close the connection.
    assert_eq!(link.transport.drops().answers.get(), 4);
}

#[tokio::test]
async fn a_paused_connection_survives_the_servers_pings_and_loses_nothing() {
    let Some(rig) = server("ping_interval: \"300ms\"\nping_max: 3") else { return };
    let mut link = Link::connect(&rig.url(0), "").await;
    let mut client = link.subscribe(&rig, &[("s", "")]).await;
    (0..2000_u32).for_each(|number| client.publish(b"s", b"", &number.to_le_bytes().repeat(256)));
    client.flush();
    link.backlog = u64::MAX;
    let paused = timeout(Duration::from_millis(500), link.transport.clients_ready(&[u64::MAX]));
    assert!(paused.await.is_err(), "a high backlog pauses input");
    // The pause ends by itself, later than the server would give up on its PINGs.
    for number in 0..2000_u32 {
        assert_eq!(link.message().await.payload[..4], number.to_le_bytes());
    }
    link.subscribe(&rig, &[]).await;
    let drops = link.transport.drops();
    assert_eq!((drops.nats_pauses.get(), drops.nats_disconnects.get()), (1, 0));
}

#[tokio::test]
async fn a_server_that_stalls_causes_congestion_and_then_counts_as_dead() {
    let Some(rig) = server("") else { return };
    let mut link = Link::connect(&rig.url(0), "").await;
    let fill = |link: &mut Link| {
        let command = publish("s", vec![0; 1 << 20]);
        (0..40).for_each(|_| link.transport.perform_for_clients(command.clone()));
    };
    fill(&mut link);
    assert_eq!(link.next().await, ClientEvent::Congested(true));
    assert_eq!(link.next().await, ClientEvent::Congested(false));
    rig.process(0).signal(Signal::STOP);
    fill(&mut link);
    assert_eq!(link.next().await, ClientEvent::Congested(true));
    while link.next().await != ClientEvent::Disconnected {}
    link.reports("the server does not answer PINGs").await;
    rig.process(0).signal(Signal::CONT);
    assert!(matches!(link.next().await, ClientEvent::Connected { .. }));
}

#[tokio::test]
async fn the_wrong_port_is_named() {
    let Some(rig) = Rig::spawn(Layout { leafnodes: Some(""), ..Layout::plain(1) }) else { return };
    for (url, expected) in [
        (rig.leaf_address(0), "the server's port for leaves"),
        (format!("tls://{}", rig.address(0)), "does not offer TLS"),
        (format!("ws://{}", rig.address(0)), "WebSocket"),
    ] {
        refused(Link::start(&url, "").await, expected).await;
    }
}

/// Checks the reason why a connection fails. On a slow machine, the start does not wait for it.
async fn refused(started: Result<Link, String>, expected: &str) {
    match started {
        Err(error) => assert!(error.contains(expected) && !error.contains("s3cret"), "{error}"),
        Ok(link) => link.reports(expected).await,
    }
}

#[tokio::test]
async fn every_kind_of_credentials_is_accepted_or_refused() {
    let dir = tempdir();
    let Some(keys) = bed::keys(dir.path()) else { return };
    let file = |key: &str, name: &str| format!("{key} = {:?}", dir.path().join(name));
    let user = |password: &str| format!("user = 'a'\npassword = '{password}'");
    let users = "authorization { user: a, password: s3cret }";
    let nkeys = format!("authorization {{ users: [{{ nkey: {} }}] }}", keys["user_nkey"]);
    let operator = super::access::credentials(&keys);
    let in_settings = |more: String| ("nats://", more);
    let cases = [
        (users, in_settings(user("s3cret")), in_settings(user("s3cret-not"))),
        (users, ("nats://a:s3cret@", String::new()), ("nats://b:s3cret@", String::new())),
        (
            "authorization { token: s3cret }",
            ("nats://s3cret@", String::new()),
            ("nats://s3cret-not@", String::new()),
        ),
        (&nkeys, in_settings(file("nkey", "user.nk")), in_settings(file("nkey", "stranger.nk"))),
        (
            &operator,
            in_settings(file("credentials", "user.creds")),
            in_settings(file("credentials", "stranger.creds")),
        ),
    ];
    for (config, right, wrong) in cases {
        let Some(rig) = server(config) else { return };
        let url = |prefix: &str| format!("{prefix}{}", rig.address(0));
        Link::connect(&url(right.0), &right.1).await;
        refused(Link::start(&url(wrong.0), &wrong.1).await, "authorization violation").await;
    }
    let Some(rig) = server(users) else { return };
    for (more, expected) in [
        (String::new(), "authorization violation"),
        (file("nkey", "user.creds"), "user.creds: expected an nkey seed"),
        (file("credentials", "user.nk"), "user.nk: expected a user JWT"),
        (file("credentials", "missing"), "missing: No such file"),
    ] {
        refused(Link::start(&rig.url(0), &more).await, expected).await;
    }
}

#[tokio::test]
async fn tls_verifies_both_sides_also_if_the_handshake_comes_first() {
    let dir = tempdir();
    certify(dir.path(), "S1 --client app").succeeds();
    let [ca, certificate, key, own, own_key] =
        ["ca.pem", "S1.pem", "S1.key", "app.pem", "app.key"].map(|name| dir.path().join(name));
    let (trust, show) =
        (format!("ca = {ca:?}\n"), format!("certificate = {own:?}\nkey = {own_key:?}\n"));
    for first in [false, true] {
        let tls = format!(
            "tls {{ ca_file: {ca:?}, cert_file: {certificate:?}, key_file: {key:?}, verify: true, \
             timeout: 30, handshake_first: {first} }}"
        );
        let Some(rig) = server(&tls) else { return };
        let (url, both) = (format!("tls://{}", rig.address(0)), format!("{trust}{show}"));
        let mut client = Link::connect(&url, &both).await;
        let subscribe = ClientCommand::Subscribe { subject: "s".into(), queue: Bytes::new() };
        client.perform([subscribe, publish("s", "echo")]).await;
        assert_eq!(client.message().await.payload, "echo");
        let mut other = Link::connect(&url, &both).await;
        other.perform([publish("s", vec![0; 1 << 20])]).await;
        assert_eq!(client.message().await.payload.len(), 1 << 20);
        refused(Link::start(&url, &show).await, "from another certificate authority").await;
        refused(Link::start(&url, &trust).await, "CertificateRequired").await;
    }
}
