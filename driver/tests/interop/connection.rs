//! The transport's NATS connection against real nats-servers, with the test as its event loop.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::{Answer, ClientCommand, Role};
use jetwake::event::{ClientEvent, ClientMessage, Request};
use jetwake_driver::transport::nats::{NatsAccess, ServedStream, Service};
use jetwake_driver::transport::{Bounds, Inbound, Transport, TransportSettings};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::bed::{self, Bed, Plan, Release, granted};
use super::leaf::{DEFAULT_DOMAIN, Layout, Rig};
use super::raw::{Raw, header};
use crate::support::{PATIENCE, Ports, certify, ensure, eventually, tempdir, transport_settings};

async fn transport() -> (Transport, tokio::sync::mpsc::Receiver<Inbound>) {
    let (ping, handshake) = (Duration::from_secs(1), PATIENCE);
    let bounds = Bounds { client_bytes: 1 << 20, ping, handshake, ..Bounds::default() };
    let settings = TransportSettings { bounds, ..transport_settings("n1", &[]) };
    Transport::start(settings).await.expect("a free port")
}

/// A transport that serves NATS clients.
struct Link {
    transport: Transport,
    events: VecDeque<ClientEvent>,
    /// The core's backlog, as reported to the transport.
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
    rig.servers.process(0).signal(Signal::STOP);
    fill(&mut link);
    assert_eq!(link.next().await, ClientEvent::Congested(true));
    while link.next().await != ClientEvent::Disconnected {}
    link.reports("the server does not answer PINGs").await;
    rig.servers.process(0).signal(Signal::CONT);
    assert!(matches!(link.next().await, ClientEvent::Connected { .. }));
}

#[tokio::test]
async fn a_leaf_names_the_line_that_the_server_lacks_and_connects_once_it_is_there() {
    let accounts = "accounts { APP { users: [{ user: a, password: a }] } }\n";
    let Some(mut rig) = server(true, accounts, "") else { return };
    let mut link = Link::start(&rig, "user = 'a'\npassword = 'a'").await.expect("it keeps trying");
    let line = "default_js_domain { \"APP\": \"\" }";
    link.reports(&format!("add the line `{line}`")).await;
    rig.servers.kill(0);
    rig.layout.config += line;
    rig.run_server(0);
    assert!(matches!(link.next().await, ClientEvent::Connected { .. }));

    let Some(rig) = server(true, "jetstream { store_dir: STORE, domain: hub }", "") else { return };
    let link = Link::start(&rig, "domain = 'hub'").await.expect("it keeps trying");
    link.reports("the server's own JetStream has the domain \"hub\"").await;
}

/// The account `APP` with these settings, for clients and leaves without credentials.
fn account(settings: &str, others: &str) -> String {
    format!(
        "accounts {{ APP {{ users: [{{ user: app }}], {settings} }}\n{others} }}\n\
         no_auth_user: app\ndefault_js_domain {{ APP: \"\" }}\n"
    )
}

/// One node behind a server with this configuration, and a client.
async fn node_behind(config: String) -> Option<(Rig, Raw)> {
    let rig = Rig::start_with(Layout { config, ..Layout::of(1) }).await?;
    let client = rig.raw();
    Some((rig, client))
}

const HEALTHY: &str = "status 200";

/// Waits until the first node's `/healthz` is [`HEALTHY`] or has a text. A fault must be logged too.
async fn health_has(rig: &Rig, text: &str) {
    let status = eventually(text, async || {
        let (status, body) = rig.http_get(0, "/healthz");
        let matches = if text == HEALTHY { status == 200 } else { body.contains(text) };
        matches.then_some(status).ok_or(body)
    });
    if status.await == 503 {
        rig.logs(0, text).await;
    }
}

async fn add_stream(rig: &Rig, name: &str) {
    let config = json!({"name": name, "subjects": [format!("{name}.>")], "allow_direct": true});
    rig.create(&rig.client(0).await, config).await;
}

/// Creates a consumer of the stream `S`.
async fn add_consumer(rig: &Rig, name: &str) {
    let config = json!({"durable_name": name, "ack_policy": "explicit"});
    let request = json!({"stream_name": "S", "config": config});
    granted(&rig.client(0).await, &format!("CONSUMER.CREATE.S.{name}"), &request).await;
}

/// Publishes until a stream stores the message.
async fn store(client: &mut Raw, subject: &str, payload: &[u8]) {
    eventually("an ack", async || match client.ask(subject.as_bytes(), b"", payload) {
        ack if ack["seq"].as_u64() > Some(0) => Ok(()),
        other => Err(other),
    })
    .await;
}

/// The next message of a consumer of the stream `S`.
fn pull(rig: &Rig, consumer: &str) -> super::raw::Received {
    let mut client = rig.raw();
    client.request(format!("$JS.API.CONSUMER.MSG.NEXT.S.{consumer}").as_bytes(), b"", b"1");
    client.receive()
}

#[tokio::test]
async fn a_leaf_does_not_serve_beside_its_servers_jetstream_without_a_domain() {
    let jetstream = "jetstream { store_dir: STORE }\n";
    let Some(rig) = server(true, &format!("{jetstream}{DEFAULT_DOMAIN}"), "") else { return };
    let link = Link::start(&rig, "").await.expect("it keeps trying");
    link.reports("another JetStream answers at $JS.API.>").await;
    assert_eq!(Link::connect(&rig, "domain = 'edge'").await.transport.nats_warnings(), [""; 0]);

    let config = format!("{jetstream}{}", account("", "OTHER { jetstream: enabled }"));
    let Some((rig, _)) = node_behind(config).await else { return };
    health_has(&rig, "(error 10039): give jetwake a domain").await;
}

#[tokio::test]
async fn a_jetstream_that_appears_later_is_reported() {
    let Some((rig, mut other)) = node_behind(DEFAULT_DOMAIN.into()).await else { return };
    other.send("SUB $JS.API.> 1\r\n");
    let probe = other.receive();
    assert_eq!(probe.subject, b"$JS.API.INFO");
    other.publish(&probe.reply, b"", br#"{"memory":0,"storage":0}"#);
    other.flush();
    health_has(&rig, "another JetStream answers at $JS.API.>").await;
}

#[tokio::test]
async fn a_max_payload_that_a_reload_raises_is_found_before_a_larger_message_is_stored() {
    let config = format!("{DEFAULT_DOMAIN}max_payload: 10000\n");
    let Some((rig, _)) = node_behind(config).await else { return };
    add_stream(&rig, "S").await;
    add_consumer(&rig, "C").await;
    let file = rig.servers.file(0, "conf");
    let config = std::fs::read_to_string(&file).expect("the server's configuration");
    std::fs::write(file, config.replace("payload: 10000", "payload: 30001")).expect("a file");
    rig.servers.process(0).signal(Signal::HUP);
    rig.servers.logs(0, "Reloaded server").await;
    let (mut client, large) = (rig.raw(), vec![b'x'; 30_001]);
    assert_eq!(client.ask(b"S.a", b"", &large)["error"]["err_code"], 10054);
    rig.logs(0, "max_payload is 30001 bytes").await;
    store(&mut client, "S.a", &large).await;
    assert!(pull(&rig, "C").payload == large);
    health_has(&rig, HEALTHY).await;
}

#[tokio::test]
async fn a_response_above_the_accounts_max_payload_does_not_cost_the_connection() {
    let config = account("limits { max_payload: 5000 }", "");
    let Some((mut rig, mut client)) = node_behind(config).await else { return };
    add_stream(&rig, "S").await;
    add_consumer(&rig, "C").await;
    store(&mut client, "S.a", &[b'x'; 5000]).await;
    let refused = client.ask(b"$JS.API.STREAM.MSG.GET.S", b"", br#"{"seq":1}"#);
    assert!(refused["error"].to_string().contains("max_payload of 5000"), "{refused}");
    health_has(&rig, "max_payload of 5000 bytes, so clients cannot receive it").await;
    assert!(!rig.log(0).contains("disconnected from"));

    rig.servers.kill(0);
    rig.layout.config = account("limits { max_payload: 4000 }", "");
    rig.run_server(0);
    rig.logs(0, "max_payload is 4000 bytes").await;
    add_consumer(&rig, "D").await;
    let mut client = rig.raw();
    client.request(b"$JS.API.CONSUMER.MSG.NEXT.S.D", b"", b"1");
    client.flush();
    health_has(&rig, "max_payload of 4000 bytes, so clients cannot receive it").await;
}

#[tokio::test]
async fn consumers_share_subscriptions_at_the_servers_limit_and_refused_ones_are_repeated() {
    let config = format!("{DEFAULT_DOMAIN}max_subscriptions: 40\n");
    let Some((rig, mut client)) = node_behind(config).await else { return };
    add_stream(&rig, "S").await;
    for number in 0..10 {
        add_consumer(&rig, &format!("C{number}")).await;
    }
    rig.logs(0, "shared subscriptions").await;
    add_stream(&rig, "T").await;
    store(&mut client, "T.a", b"x").await;
    store(&mut client, "S.a", b"x").await;
    let delivery = pull(&rig, "C9");
    client.request(&delivery.reply, b"", b"+ACK");
    assert_eq!(client.receive().header, b"");
    health_has(&rig, HEALTHY).await;

    let subjects: Vec<_> = (0..30).map(|number| format!("many.{number}")).collect();
    let api = rig.client(0).await;
    rig.create(&api, json!({"name": "MANY", "subjects": subjects})).await;
    add_stream(&rig, "LAST").await;
    health_has(&rig, "raise max_subscriptions").await;
    bed::api(&api, "STREAM.DELETE.MANY", &json!({})).await.expect("the stream is deleted");
    store(&mut rig.raw(), "LAST.a", b"x").await;
}

#[tokio::test]
async fn a_message_that_two_imports_merge_is_reported() {
    let imports = ["S", "T"]
        .map(|to| format!("{{ stream: {{ account: SHOP, subject: \"{to}.>\" }}, prefix: {to} }}"));
    let both = "{ stream: { account: SHOP, subject: \"S.new.>\" }, prefix: U }";
    let shop = "SHOP { users: [{ user: shop, password: shop }], exports: [{ stream: \">\" }] }";
    let config = account(&format!("imports: [{}, {both}]", imports.join(", ")), shop);
    let Some((rig, _)) = node_behind(config).await else { return };
    for name in ["S", "T", "U"] {
        add_stream(&rig, name).await;
    }
    let shop = bed::connect(&[rig.url(0)], "shop").await;
    for subject in ["S.old", "T.new"] {
        shop.publish(subject, "x".into()).await.expect("a connection");
    }
    granted(&rig.client(0).await, "STREAM.MSG.GET.T", &json!({"seq": 1})).await;
    health_has(&rig, HEALTHY).await;
    shop.publish("S.new.1", "x".into()).await.expect("a connection");
    health_has(&rig, "misses messages: the account also imports them as").await;
}

#[tokio::test]
async fn a_subject_that_the_permissions_deny_is_reported_while_a_stream_has_it() {
    let user =
        "authorization { users: [{ user: a, permissions: { subscribe: { deny: hidden } } }] }";
    let config = format!("{DEFAULT_DOMAIN}{user}\nno_auth_user: a\n");
    let Some((rig, _)) = node_behind(config).await else { return };
    let client = rig.client(0).await;
    rig.create(&client, json!({"name": "S", "subjects": ["hidden"]})).await;
    health_has(&rig, "the permissions of the node's user do not allow it").await;
    bed::api(&client, "STREAM.DELETE.S", &json!({})).await.expect("the stream is deleted");
    health_has(&rig, HEALTHY).await;
}

#[tokio::test]
async fn a_node_at_its_storage_limit_is_unhealthy_until_messages_are_removed() {
    let layout = Layout::of(1).flags(&["--limit", "stored_bytes=1000"]);
    let Some(rig) = Rig::start_with(layout).await else { return };
    add_stream(&rig, "S").await;
    let mut client = rig.raw();
    store(&mut client, "S.a", &[0; 1000]).await;
    assert_eq!(client.ask(b"S.a", b"", b"x")["error"]["err_code"], 10023);
    health_has(&rig, "stored_bytes is reached").await;
    assert_eq!(client.ask(b"$JS.API.STREAM.PURGE.S", b"", b"")["error"], Value::Null);
    health_has(&rig, HEALTHY).await;
}

#[tokio::test]
async fn a_delivery_fits_max_payload_without_the_field_that_names_its_source() {
    let config = format!("{DEFAULT_DOMAIN}max_payload: 5000\n");
    let Some((rig, mut client)) = node_behind(config).await else { return };
    add_stream(&rig, "A").await;
    rig.create(&rig.client(0).await, json!({"name": "S", "sources": [{"name": "A"}]})).await;
    add_consumer(&rig, "C").await;
    let own = header("Key: value");
    for (header, size) in [(&own[..], 5000 - own.len()), (b"", 5000)] {
        assert_eq!(client.ask(b"A.a", header, &vec![0; size])["error"], Value::Null);
        let delivery = pull(&rig, "C");
        assert_eq!((&delivery.header[..], delivery.payload.len()), (header, size));
    }
    store(&mut client, "A.a", b"small").await;
    assert!(pull(&rig, "C").header.starts_with(b"NATS/1.0\r\nNats-Stream-Source: A 3"));
}

#[tokio::test]
async fn a_subject_with_an_at_sign_is_delivered_whole_without_a_warning() {
    for release in [Release::Newest, Release::Older] {
        let ports = Ports::claim();
        let address = ports.address(0);
        let accounts = Some(format!("{}leafnodes {{ listen: {address:?} }}\n", account("", "")));
        let plan = Plan { accounts, ..Plan::plain(release) };
        let Some(bed) = Bed::start(&plan).await else { return };
        let mut link = Link::at(true, &address, "").await.expect("the server accepts the leaf");
        assert!(matches!(link.next().await, ClientEvent::Connected { .. }));
        let mut client = Raw::connect(&bed.address(0));
        client.send("SUB inbox 1\r\n");
        client.sync();
        let reply = "$JS.ACK.S.C.1.1.1.1.0".into();
        let message = ClientMessage { reply, ..message("to.me@example.org", "") };
        link.perform([ClientCommand::Deliver { to: "inbox".into(), queue: Bytes::new(), message }])
            .await;
        let is_cut = client.receive().subject != b"to.me@example.org";
        let is_reported = link.transport.nats_warnings().concat().contains("to.me@example.org");
        assert_eq!((is_cut, is_reported), (false, false), "{release:?}");
    }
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

#[tokio::test]
async fn mappings_replace_the_default_domain_also_in_a_cluster_with_accounts() {
    let manual = include_str!("../../../docs/jetstream.md");
    let mappings = manual.lines().find(|line| line.starts_with("mappings {")).expect("an example");
    let account =
        format!("accounts {{ APP {{ users: [{{ user: app }}], {mappings} }} }}\nno_auth_user: app");
    for (servers, config) in [(1, mappings.to_owned()), (2, account)] {
        let layout = Layout { servers, config, ..Layout::of(1) }.flags(&["--domain", "jetwake"]);
        let Some(rig) = Rig::start_with(layout).await else { return };
        let context = async_nats::jetstream::new(rig.client(servers - 1).await);
        let config = async_nats::jetstream::kv::Config { bucket: "B".into(), ..Default::default() };
        let bucket = context.create_key_value(config).await.expect("a bucket");
        bucket.put("key", "value".into()).await.expect("an ack");
        assert_eq!(bucket.get("key").await.expect("a response").expect("a value"), "value");
        let mut watch = bucket.watch_with_history("key").await.expect("a consumer");
        let first = futures_util::StreamExt::next(&mut watch).await.expect("an entry");
        assert_eq!(first.expect("an entry").revision, 1);
    }
}
