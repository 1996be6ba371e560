//! The transport's NATS connection against real nats-servers, with the test as its event loop.

use std::collections::{BTreeMap, VecDeque};
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::{Answer, ClientCommand, Role};
use jetwake::event::{ClientEvent, ClientMessage, Request};
use jetwake_driver::transport::nats::{NatsAccess, ServedStream, Service};
use jetwake_driver::transport::tls::Security;
use jetwake_driver::transport::{Bounds, Inbound, PeerTransport, Transport, TransportSettings};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::timeout;

use super::bed::{self, PATIENCE};
use super::leaf::{DEFAULT_DOMAIN, Layout, Rig, eventually};
use super::raw::{Raw, header};

async fn transport() -> (Transport, tokio::sync::mpsc::Receiver<Inbound>) {
    let (ping, handshake) = (Duration::from_secs(1), PATIENCE);
    let settings = TransportSettings {
        name: "n1".into(),
        cluster: "test".into(),
        listen: "127.0.0.1:0".into(),
        peers: BTreeMap::new(),
        way: PeerTransport::Direct,
        security: Security::Plaintext,
        bounds: Bounds { client_bytes: 1 << 20, ping, handshake, ..Bounds::default() },
        seed: 1,
    };
    Transport::start(settings).await.expect("a free port")
}

/// A transport that serves NATS clients.
struct Link {
    transport: Transport,
    events: VecDeque<ClientEvent>,
    /// The core's backlog, as the transport is told.
    backlog: u64,
}

impl Link {
    /// Starts a transport at the rig's first server. `more` is TOML for [`NatsAccess`].
    async fn start(rig: &Rig, more: &str) -> Result<Self, String> {
        let Layout { leaf, url_prefix, .. } = &rig.layout;
        let address = if *leaf { rig.leaf_address(0) } else { rig.server_address(0) };
        Self::at(*leaf, &format!("{url_prefix}{address}"), more).await
    }

    async fn at(leaf: bool, url: &str, more: &str) -> Result<Self, String> {
        let access = format!("servers = [{url:?}]\n{more}");
        let access: NatsAccess = toml::from_str(&access).expect("valid settings");
        let (mut transport, _) = transport().await;
        let started = match leaf {
            true => transport.serve_nats_leaf(&access).await,
            false => {
                let service = Service { access, streams: Vec::new(), api: true };
                transport.connect_nats_clients(service).await
            }
        };
        started.map_err(|error| error.to_string())?;
        Ok(Self { transport, events: VecDeque::new(), backlog: 0 })
    }

    /// Starts a transport, and waits until it is connected.
    async fn connect(rig: &Rig, more: &str) -> Self {
        let mut link = Self::start(rig, more).await.expect("the server accepts the connection");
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
                    let ready = timeout(PATIENCE, self.transport.clients_ready(self.backlog)).await;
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
        let mut client = Raw::connect(&rig.server_address(0));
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
        let problem = async || self.transport.nats_problem().unwrap_or_default();
        eventually(text, async || match problem().await {
            problem if problem.contains(text) => Ok(()),
            other => Err(other),
        })
        .await;
    }
}

fn message(subject: impl Into<Bytes>, payload: impl Into<Bytes>) -> ClientMessage {
    ClientMessage { subject: subject.into(), payload: payload.into(), ..ClientMessage::default() }
}

fn publish(subject: impl Into<Bytes>, payload: impl Into<Bytes>) -> ClientCommand {
    ClientCommand::Publish(message(subject, payload))
}

/// One running server with this configuration, and no nodes.
fn server(leaf: bool, config: &str, leafnodes: &str) -> Option<Rig> {
    let (config, leafnodes) = (config.to_owned(), leafnodes.to_owned());
    Rig::spawn(Layout { leaf, config, leafnodes, ..Layout::of(0) })
}

fn signal(process: u32, signal: Signal) {
    let process = Pid::from_raw(process.cast_signed()).expect("a process ID");
    kill_process(process, signal).expect("the rig's process runs");
}

#[tokio::test]
async fn messages_arrive_once_in_order_and_unchanged() {
    for leaf in [true, false] {
        let Some(rig) = server(leaf, DEFAULT_DOMAIN, "") else { return };
        let mut link = Link::connect(&rig, "").await;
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
}

#[tokio::test]
async fn a_message_that_would_close_the_connection_is_dropped_and_counted() {
    let user = "authorization { users: [{ user: a, password: a, permissions: \
                { publish: { deny: secret }, subscribe: { deny: hidden } } }, { user: b, password: b }] }\n\
                no_auth_user: b\nmax_payload: 2000\n";
    for leaf in [true, false] {
        let Some(rig) = server(leaf, &format!("{DEFAULT_DOMAIN}{user}"), "") else { return };
        let mut link = Link::connect(&rig, "user = 'a'\npassword = 'a'").await;
        let mut client = link.subscribe(&rig, &[("hidden", ""), ("a b", "")]).await;
        let odd = ["secret".to_owned(), "a\rb\rc".to_owned(), "a".repeat(70_000), String::new()];
        link.perform(odd.map(|subject| publish(subject, ""))).await;
        link.perform([publish("ready", vec![0; 2001]), publish("ready", vec![0; 2000])]).await;
        assert_eq!(client.receive().payload.len(), 2000);
        // Only a leaf learns its permissions. A client's violation does not close the connection.
        assert_eq!(link.transport.drops().answers.get(), if leaf { 5 } else { 4 });
    }
}

#[tokio::test]
async fn a_leaf_delivers_under_the_stored_subject_and_reaches_queue_groups() {
    const ACK: &str = "$JS.ACK.S.C.1.1.1.1.0";
    let Some(rig) = server(true, DEFAULT_DOMAIN, "") else { return };
    let mut link = Link::connect(&rig, "").await;
    let mut client = link.subscribe(&rig, &[("go", "")]).await;
    client.send("SUB inbox.* workers 2\r\nPUB go 0\r\n\r\n");
    client.flush();
    link.message().await;
    let deliver = |subject: &'static str| {
        let (reply, header) = (ACK.into(), header("A: b").into());
        let message = ClientMessage { reply, header, ..message(subject, "x") };
        ClientCommand::Deliver { to: "inbox.1".into(), queue: Bytes::new(), message }
    };
    link.perform([deliver("orders.new"), deliver("a b"), publish("inbox.2", "x")]).await;
    for (subject, reply) in [("orders.new", ACK), ("inbox.1", ACK), ("inbox.2", "")] {
        let received = client.receive();
        assert_eq!(
            (&received.subject[..], &received.reply[..]),
            (subject.as_bytes(), reply.as_bytes())
        );
    }
}

#[tokio::test]
async fn a_paused_connection_survives_the_servers_pings_and_loses_nothing() {
    for leaf in [true, false] {
        let pings = format!("{DEFAULT_DOMAIN}ping_interval: \"300ms\"\nping_max: 3\n");
        let Some(rig) = server(leaf, &pings, "") else { return };
        let mut link = Link::connect(&rig, "").await;
        let mut client = link.subscribe(&rig, &[("s", "")]).await;
        (0..2000_u32)
            .for_each(|number| client.publish(b"s", b"", &number.to_le_bytes().repeat(256)));
        client.flush();
        link.backlog = u64::MAX;
        let paused = timeout(Duration::from_millis(500), link.transport.clients_ready(u64::MAX));
        assert!(paused.await.is_err(), "a high backlog pauses input");
        // The pause ends by itself, later than the server would give up on its PINGs.
        for number in 0..2000_u32 {
            assert_eq!(link.message().await.payload[..4], number.to_le_bytes());
        }
        link.subscribe(&rig, &[]).await;
        let drops = link.transport.drops();
        assert_eq!((drops.nats_pauses.get(), drops.nats_disconnects.get()), (1, 0));
    }
}

#[tokio::test]
async fn a_server_that_stalls_causes_congestion_and_then_counts_as_dead() {
    let Some(rig) = server(true, DEFAULT_DOMAIN, "") else { return };
    let mut link = Link::connect(&rig, "").await;
    let fill = |link: &mut Link| {
        let command = publish("s", vec![0; 1 << 20]);
        (0..40).for_each(|_| link.transport.perform_for_clients(command.clone()));
    };
    fill(&mut link);
    assert_eq!(link.next().await, ClientEvent::Congested(true));
    assert_eq!(link.next().await, ClientEvent::Congested(false));
    signal(rig.server_process(0), Signal::STOP);
    fill(&mut link);
    assert_eq!(link.next().await, ClientEvent::Congested(true));
    while link.next().await != ClientEvent::Disconnected {}
    link.reports("the server does not answer PINGs").await;
    signal(rig.server_process(0), Signal::CONT);
    assert!(matches!(link.next().await, ClientEvent::Connected { .. }));
}

#[tokio::test]
async fn a_leaf_names_the_line_that_the_server_lacks_and_connects_once_it_is_there() {
    let accounts = "accounts { APP { users: [{ user: a, password: a }] } }\n";
    let Some(mut rig) = server(true, accounts, "") else { return };
    let mut link = Link::start(&rig, "user = 'a'\npassword = 'a'").await.expect("it keeps trying");
    let line = "default_js_domain { \"APP\": \"\" }";
    link.reports(&format!("add the line `{line}`")).await;
    rig.kill_server(0);
    rig.layout.config += line;
    rig.run_server(0);
    assert!(matches!(link.next().await, ClientEvent::Connected { .. }));

    let Some(rig) = server(true, "jetstream { store_dir: STORE, domain: hub }", "") else { return };
    let link = Link::start(&rig, "domain = 'hub'").await.expect("it keeps trying");
    link.reports("the server's own JetStream has the domain \"hub\"").await;
}

#[tokio::test]
async fn the_wrong_port_is_named() {
    let Some(rig) = server(true, DEFAULT_DOMAIN, "") else { return };
    for (leaf, address, expected) in [
        (true, rig.server_address(0), "leafnodes { listen"),
        (false, rig.leaf_address(0), "the server's port for leaves"),
        (true, format!("tls://{}", rig.leaf_address(0)), "does not offer TLS"),
        (true, format!("ws://{}", rig.leaf_address(0)), "WebSocket"),
    ] {
        refused(Link::at(leaf, &address, "").await, expected).await;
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
    let dir = tempfile::tempdir().expect("a temporary directory");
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
        let Some(mut rig) = server(true, config, "") else { return };
        for leaf in [true, false] {
            (rig.layout.leaf, rig.layout.url_prefix) = (leaf, right.0.into());
            Link::connect(&rig, &format!("domain = 'd'\n{}", right.1)).await;
            rig.layout.url_prefix = wrong.0.into();
            refused(Link::start(&rig, &wrong.1).await, "authorization violation").await;
        }
    }
    let Some(rig) = server(true, DEFAULT_DOMAIN, users) else { return };
    Link::connect(&rig, &user("s3cret")).await;
    for (more, expected) in [
        (String::new(), "authorization violation"),
        (file("nkey", "user.creds"), "user.creds: expected an nkey seed"),
        (file("credentials", "user.nk"), "user.nk: expected a user JWT"),
        (file("credentials", "missing"), "missing: No such file"),
    ] {
        refused(Link::start(&rig, &more).await, expected).await;
    }
}

#[tokio::test]
async fn tls_verifies_both_sides_also_if_the_handshake_comes_first() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut certify = Command::new(env!("CARGO_BIN_EXE_jetwake"));
    certify.args(["certify", "S1", "--client", "app", "--dir"]).arg(dir.path());
    assert!(certify.output().expect("the program runs").status.success());
    let [ca, certificate, key, own, own_key] =
        ["ca.pem", "S1.pem", "S1.key", "app.pem", "app.key"].map(|name| dir.path().join(name));
    let (trust, show) =
        (format!("ca = {ca:?}\n"), format!("certificate = {own:?}\nkey = {own_key:?}\n"));
    for first in [false, true] {
        let tls = format!(
            "tls {{ ca_file: {ca:?}, cert_file: {certificate:?}, key_file: {key:?}, verify: true, \
             timeout: 30, handshake_first: {first} }}"
        );
        let Some(mut rig) = server(true, &format!("{DEFAULT_DOMAIN}{tls}"), &tls) else { return };
        (rig.layout.url_prefix, rig.layout.leaf) = ("tls://".into(), false);
        let mut client = Link::connect(&rig, &format!("{trust}{show}")).await;
        let subscribe = ClientCommand::Subscribe { subject: "s".into(), queue: Bytes::new() };
        client.perform([subscribe, publish("s", "echo")]).await;
        assert_eq!(client.message().await.payload, "echo");
        rig.layout.leaf = true;
        let mut leaf = Link::connect(&rig, &format!("{trust}{show}")).await;
        leaf.perform([publish("s", vec![0; 1 << 20])]).await;
        assert_eq!(client.message().await.payload.len(), 1 << 20);
        for leaf in [true, false] {
            rig.layout.leaf = leaf;
            refused(Link::start(&rig, &show).await, "from another certificate authority").await;
            refused(Link::start(&rig, &trust).await, "CertificateRequired").await;
        }
    }
}

#[tokio::test]
async fn an_event_loop_of_the_first_release_gets_requests_and_answers_them() {
    let Some(rig) = Rig::spawn(Layout::of(0)) else { return };
    let access = toml::from_str(&format!("servers = [{:?}]", rig.server_address(0))).unwrap();
    let stream = ServedStream { name: "S".into(), subjects: vec!["s".into()], kept: true };
    let (mut transport, mut inbound) = transport().await;
    let service = Service { access, streams: vec![stream], api: true };
    transport.serve_nats_clients(service).await.unwrap();
    transport.note_role("S", Role::Leader, true);
    tokio::spawn(async move {
        while let Some(Inbound::Requests { client, requests }) = inbound.recv().await {
            for one in requests {
                let Request::Publish { payload, .. } = one.request else { continue };
                client.answer(one.id, one.weight, &Answer::Json(payload));
            }
        }
    });
    let (client, ack) = (rig.client(0).await, r#"{"stream":"S","seq":1}"#);
    let answer = eventually("an answer", async || client.request("s", ack.into()).await).await;
    assert_eq!(answer.payload, ack);
}
