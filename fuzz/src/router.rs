//! The router of `jetwake serve`: arbitrary input from clients and routes.

use std::collections::BTreeMap;

use jetwake::Time;
use jetwake::command::ClientCommand;
use jetwake::event::{ClientEvent, ClientMessage};
use jetwake_router::{
    AccountSubjects, ConnectionId, Destination, Export, Identity, Import, Limits, Mapping, Router,
    Sharing, SharingKind, User,
};

/// A router with small limits, a client that subscribes to everything, and a route.
fn start() -> (Router, ConnectionId, ConnectionId) {
    let mut limits = Limits::default();
    (limits.max_payload, limits.max_control_line) = (512, 128);
    let mut router = Router::new(Identity::default(), limits, 1);
    let witness = router.accept(Time::ZERO, None, String::new());
    router.receive(Time::ZERO, witness, b"CONNECT {\"headers\":true}\r\nSUB > 1\r\nSUB * q 2\r\n");
    let route = router.add_route(Time::ZERO, "peer");
    (router, witness, route)
}

/// Checks that splitting the input changes no output, that the witness stays connected, and that
/// the clients' memory is freed.
fn check(input: &[u8], is_client: bool) {
    let outputs = [input.len().max(1), 1 + input.len() % 7].map(|step| {
        let (mut router, witness, route) = start();
        let client = router.accept(Time::ZERO, None, String::new());
        for chunk in input.chunks(step) {
            router.receive(Time::ZERO, if is_client { client } else { route }, chunk);
        }
        assert_eq!(router.connection(witness).and_then(|it| it.closed()), None);
        let outputs = [client, witness, route].map(|id| router.take_output(id));
        let events: Vec<_> = std::iter::from_fn(|| router.node_event(0)).collect();
        for id in [client, witness, route] {
            router.remove(id);
        }
        assert_eq!((router.counters().clients, router.counters().client_memory), (0, 0));
        (outputs, events)
    });
    assert_eq!(outputs[0], outputs[1]);
    // The other side of the route accepts all that this side writes.
    let (mut peer, _, route) = start();
    peer.receive(Time::ZERO, route, &outputs[0].0[2]);
    assert_eq!(peer.connection(route).and_then(|it| it.closed()), None);
}

/// Checks that a user can neither publish to a denied subject nor send dead letters there. JetStream
/// responds to each message with its payload.
fn check_restricted(input: &[u8]) {
    let (mut identity, mut user) = (Identity::default(), User::default());
    identity.checks_logins = true;
    user.permissions.publish.deny = vec!["secret".into()];
    let mut router = Router::new(identity, Limits::default(), 1);
    for subject in ["$JS.API.>", "stream", "secret"] {
        router.perform(
            Time::ZERO,
            &ClientCommand::Subscribe { subject: subject.into(), queue: "".into() },
        );
    }
    let client = router.accept(Time::ZERO, None, String::new());
    router.receive(Time::ZERO, client, b"CONNECT {\"headers\":true}\r\n");
    assert!(router.take_login(client).is_some());
    router.admit(Time::ZERO, client, Some(user.into()));
    router.receive(Time::ZERO, client, input);
    for event in std::iter::from_fn(|| router.node_event(0)).collect::<Vec<_>>() {
        let ClientEvent::Message(message) = event else { continue };
        assert_ne!(message.subject, "secret");
        if message.subject.starts_with(b"$JS.API.CONSUMER.CREATE.") {
            let json: serde_json::Value =
                serde_json::from_slice(&message.payload).unwrap_or_default();
            assert_ne!(json["config"]["metadata"]["jetwake.dead_letter"], "secret");
        }
        let header = String::from_utf8_lossy(&message.header);
        let trace = header.lines().find_map(|line| line.strip_prefix("Nats-Trace-Dest: "));
        let subject = trace.map_or(message.reply, |to| to.to_owned().into());
        let response = ClientMessage { subject, reply: "".into(), header: "".into(), ..message };
        router.perform(Time::ZERO, &ClientCommand::Publish(response));
    }
}

/// `A` and `B` import a service from each other, `B` imports a stream from `A`, and `C` shares nothing.
fn sharing() -> Sharing {
    let mut accounts: BTreeMap<String, AccountSubjects> = BTreeMap::new();
    for (kind, exporter, subject, importer, to) in [
        (SharingKind::Service, "A", "ask.a", "B", "ask.a"),
        (SharingKind::Service, "B", "shared.service.*.*", "A", "b.$2.$1"),
        (SharingKind::Stream, "A", "news.>", "B", "shared.news.>"),
    ] {
        let mut import = Import::new(kind, exporter, subject);
        import.to = Some(to.into());
        accounts.entry(importer.into()).or_default().imports.push(import);
        accounts.entry(exporter.into()).or_default().exports.push(Export::new(kind, subject));
    }
    let mut mapping = Mapping::default();
    mapping.source = "old.*".into();
    mapping.destinations = vec![Destination::new("b.{{partition(3,1)}}.{{wildcard(1)}}")];
    accounts.entry("A".into()).or_default().mappings.push(mapping);
    Sharing::new(&accounts, "$SYS").unwrap()
}

/// Checks that a client of `A` reaches in `B` only the shared subjects and one response to `B`'s request,
/// and nothing in `C`. A byte 0xFF in the input stands for the reply subject of that request.
fn check_accounts(input: &[u8]) {
    let mut identity = Identity::default();
    identity.checks_logins = true;
    identity.accounts_without_jetstream = ["A", "B", "C"].map(String::from).into();
    let mut router = Router::new(identity, Limits::default(), 1);
    router.set_sharing(&sharing());
    let [a, b, c] = ["A", "B", "C"].map(|account| {
        let (client, mut user) = (router.accept(Time::ZERO, None, String::new()), User::default());
        user.account = account.into();
        router.receive(Time::ZERO, client, b"CONNECT {\"verbose\":false,\"echo\":false}\r\n");
        assert!(router.take_login(client).is_some());
        router.admit(Time::ZERO, client, Some(user.into()));
        router.receive(Time::ZERO, client, b"SUB > 1\r\n");
        router.take_output(client);
        client
    });
    router.receive(Time::ZERO, b, b"PUB ask.a inbox 0\r\n\r\n");
    let request = router.take_output(a);
    let reply = request.split(|byte| *byte == b' ').nth(3).unwrap();
    let parts: Vec<&[u8]> = input.split(|byte| *byte == 0xFF).collect();
    router.receive(Time::ZERO, a, &parts.join(reply));

    assert!(router.take_output(c).is_empty());
    let output = router.take_output(b);
    let (mut rest, mut responses) = (&output[..], 0);
    while let Some(end) = rest.windows(2).position(|pair| pair == b"\r\n") {
        let line = String::from_utf8_lossy(&rest[..end]);
        responses += usize::from(line.starts_with("MSG inbox "));
        assert!(line.starts_with("MSG shared.") || line.starts_with("MSG inbox "), "{line}");
        let size: usize = line.rsplit(' ').next().unwrap().parse().unwrap();
        rest = &rest[end + size + 4..];
    }
    assert!(responses <= 1);
}

/// The input comes from a client.
pub fn client(input: &[u8]) {
    check(input, true);
    check_restricted(input);
    check_accounts(input);
}

/// The input comes from a route.
pub fn route(input: &[u8]) {
    check(input, false);
}
