//! The router of `jetwake serve`: arbitrary input from clients and routes.

use jetwake::Time;
use jetwake_router::{ConnectionId, Identity, Limits, Router};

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

/// The input comes from a client.
pub fn client(input: &[u8]) {
    check(input, true);
}

/// The input comes from a route.
pub fn route(input: &[u8]) {
    check(input, false);
}
