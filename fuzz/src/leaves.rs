//! The router of `jetwake serve`: arbitrary input from a leaf node, and from a hub.

use std::collections::BTreeSet;
use std::sync::Arc;

use jetwake::Time;
use jetwake::command::ClientCommand;
use jetwake::event::ClientEvent;
use jetwake_router::{ConnectionId, Greeting, Identity, Limits, Remote, Router, User};

const NOW: Time = Time::ZERO;
const GREETING: &[u8] = br#"INFO {"client_id":1,"info_on_connect":true,"headers":true,"proto":3}"#;
const NEIGHBOUR: &[u8] =
    b"CONNECT {\"name\":\"\\u0001\",\"headers\":true,\"protocol\":3,\"remote_account\":\"N\"}\r\nLS+ >\r\nLS+ * q 1\r\n";
/// The subject that must not come in.
const SECRET: &str = "secret";

fn router() -> Router {
    let (mut identity, mut limits) = (Identity::default(), Limits::default());
    (identity.domain, identity.leaves.cluster) = ("own".into(), "C".into());
    (limits.max_payload, limits.max_control_line) = (512, 128);
    Router::new(identity, limits, 1)
}

/// Passes input to a leaf connection, and admits it as soon as it asks.
fn feed(router: &mut Router, leaf: ConnectionId, input: &[u8], user: &Arc<User>) {
    router.receive(NOW, leaf, input);
    if router.take_login(leaf).is_some() {
        router.admit(NOW, leaf, Some(user.clone()));
    }
}

/// Adds the connection that sends the input, and returns it with its user and the rest of the input.
/// A hub's first line is its greeting, if it is a valid one.
fn open<'a>(
    router: &mut Router,
    input: &'a [u8],
    is_hub: bool,
) -> (ConnectionId, Arc<User>, &'a [u8]) {
    if !is_hub {
        let mut user = User::default();
        user.permissions.publish.deny = vec![SECRET.into()];
        return (router.accept_leaf(NOW, None, "nonce".into(), false), user.into(), input);
    }
    let (first, rest) =
        input.split_at(input.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1));
    let (greeting, rest) = match Greeting::parse(first) {
        Ok(greeting) => (greeting, rest),
        Err(_) => (Greeting::parse(GREETING).unwrap(), input),
    };
    let mut remote = Remote::default();
    remote.deny_imports = vec![SECRET.into()];
    (router.connect_leaf(NOW, None, greeting, remote, Arc::default()), Arc::default(), rest)
}

/// The operations in a router's output, as the words of their first lines.
fn operations(mut output: &[u8]) -> Vec<Vec<&[u8]>> {
    let mut all = Vec::new();
    while let Some(end) = output.windows(2).position(|pair| pair == b"\r\n") {
        let words: Vec<&[u8]> = output[..end].split(|byte| *byte == b' ').collect();
        let size = || str::from_utf8(words[words.len() - 1]).unwrap().parse::<usize>().unwrap();
        output = &output[end + 2 + if words[0].ends_with(b"MSG") { size() + 2 } else { 0 }..];
        all.push(words);
    }
    assert!(output.is_empty());
    all
}

/// The subjects and queue groups that are announced at the end of a leaf connection's output.
fn interests(output: &[u8]) -> BTreeSet<(&[u8], Option<&[u8]>)> {
    let mut announced = BTreeSet::new();
    for words in operations(output) {
        match words[0] {
            b"LS+" => _ = announced.insert((words[1], words.get(2).copied())),
            b"LS-" => assert!(announced.remove(&(words[1], words.get(2).copied()))),
            _ => {}
        }
    }
    announced
}

/// Returns the output for the sender, a client, a route and another leaf. Checks that these three stay
/// connected, that JetStream gets no denied message, and that the sender leaves no interest and no memory.
fn run(input: &[u8], is_hub: bool, step: usize) -> [Vec<u8>; 4] {
    let mut router = router();
    for subject in ["$JS.API.>", "stream", SECRET] {
        router
            .perform(NOW, &ClientCommand::Subscribe { subject: subject.into(), queue: "".into() });
    }
    let client = router.accept(NOW, None, String::new());
    router.receive(NOW, client, b"CONNECT {\"headers\":true}\r\nSUB > 1\r\nSUB * q 2\r\n");
    let route = router.add_route(NOW, "peer");
    let neighbour = router.accept_leaf(NOW, None, String::new(), false);
    feed(&mut router, neighbour, NEIGHBOUR, &Arc::default());
    let before = router.take_output(neighbour);

    let (sender, user, input) = open(&mut router, input, is_hub);
    input.chunks(step).for_each(|chunk| feed(&mut router, sender, chunk, &user));
    let to_sender = router.take_output(sender);
    router.remove(sender);
    while let Some(event) = router.node_event(0) {
        assert!(!matches!(event, ClientEvent::Message(message) if message.subject == SECRET));
    }
    let [to_client, to_route, after] = [client, route, neighbour].map(|id| {
        assert_eq!(router.connection(id).and_then(|it| it.closed()), None);
        router.take_output(id)
    });
    let to_neighbour = [&before[..], &after].concat();
    assert_eq!(interests(&to_neighbour), interests(&before));
    for id in [client, route, neighbour] {
        router.remove(id);
    }
    assert_eq!(router.counters().client_memory, 0);
    [to_sender, to_client, to_route, to_neighbour]
}

/// Checks that splitting the input changes no output, and that other servers accept what this one writes.
fn check(input: &[u8], is_hub: bool) {
    let outputs = run(input, is_hub, input.len().max(1));
    assert_eq!(outputs, run(input, is_hub, 1 + input.len() % 7));
    let [_, to_client, to_route, to_neighbour] = outputs;
    assert!(operations(&to_client).iter().all(|words| words.get(1) != Some(&SECRET.as_bytes())));

    let mut peer = router();
    let route = peer.add_route(NOW, "peer");
    peer.receive(NOW, route, &to_route);
    assert_eq!(peer.connection(route).and_then(|it| it.closed()), None);

    let mut leaf = Router::new(Identity::default(), Limits::default(), 2);
    let (hub, user, rest) = open(&mut leaf, &to_neighbour, true);
    feed(&mut leaf, hub, rest, &user);
    assert_eq!(leaf.connection(hub).and_then(|it| it.closed()), None);
}

/// The input comes from a leaf, and then from a hub.
pub fn input(input: &[u8]) {
    check(input, false);
    check(input, true);
}
