//! No client or server holds up the others.

use super::*;

fn megabyte(subject: &str) -> String {
    format!("PUB {subject} 1000000\r\n{}\r\n", "x".repeat(1_000_000))
}

#[test]
fn subscribers_share_a_payload() {
    let limits = Limits { max_client_memory: 5_000_000, ..Limits::default() };
    let mut mesh = Mesh::new(1, &limits, false);
    let subscribers = [(); 20].map(|()| mesh.client(0, "SUB a 1|"));
    mesh.client(0, &megabyte("a"));
    assert!(
        subscribers.iter().all(|it| mesh.closed(*it).is_none() && mesh.take(*it).len() > 1_000_000)
    );
}

#[test]
fn a_hung_server_stalls_only_those_who_flood_it() {
    let mut mesh = Mesh::open(3);
    let [_, reader] =
        [(1, "SUB hung 1|"), (2, "SUB live 1|")].map(|(at, text)| mesh.client(at, text));
    let routes = mesh.routes.clone();
    mesh.routes.retain(|ends| ends.iter().all(|end| end.0 != 1));
    let flooder = mesh.client(0, &megabyte("hung").repeat(12));
    let churner = mesh.client(0, &format!("SUB {} 1|UNSUB 1|", "x".repeat(1000)).repeat(1000));
    let other = mesh.client(0, "SUB new 1|PUB hung 0||PUB live 0||");
    let reads = |mesh: &Mesh| {
        [flooder, churner, other].map(|it| mesh.routers[0].connection(it.1).unwrap().wants_input())
    };
    assert_eq!((reads(&mesh), &*mesh.read(reader)), ([false, false, true], "MSG live 1 0||"));
    mesh.routes = routes;
    mesh.settle();
    assert_eq!(reads(&mesh), [true; 3]);
}

#[test]
fn a_large_response_of_jetstream_makes_no_slow_consumer() {
    let mut mesh = Mesh::new(1, &Limits { max_pending: 100_000, ..Limits::default() }, false);
    let reader = mesh.client(0, "SUB r 1|");
    let response = ClientMessage { payload: vec![b'x'; 50_000].into(), ..message(b"r") };
    (0..10).for_each(|_| mesh.perform(0, &ClientCommand::Publish(response.clone())));
    assert_eq!((mesh.closed(reader), mesh.read(reader).matches("MSG").count()), (None, 10));
}

#[test]
fn deliveries_to_a_hung_server_pause_their_subscription_and_no_client() {
    let mut mesh = Mesh::open(2);
    let [reader, _] = [0, 1].map(|at| mesh.client(at, "SUB d 1|"));
    mesh.routes.clear();
    let large = ClientMessage { payload: vec![0; 1 << 20].into(), ..message(b"d") };
    for _ in 0..45 {
        mesh.perform(0, &ClientCommand::Publish(large.clone()));
        mesh.take(reader);
    }
    let other = mesh.client(0, "SUB inbox 1|");
    assert!(mesh.routers[0].connection(other.1).unwrap().wants_input());
    let mut events = std::iter::from_fn(|| mesh.routers[0].node_event(0));
    assert!(events.any(|it| matches!(it, ClientEvent::InterestCongested { congested: true, .. })));
}
