//! No client or server holds up the others.

use super::*;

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
fn the_consumers_of_a_large_message_share_it() {
    let limits = Limits { max_client_memory: 5_000_000, ..Limits::default() };
    let mut mesh = Mesh::new(1, &limits, false);
    let readers = [(); 20].map(|()| mesh.client(0, "SUB a q 1|"));
    let large = ClientMessage { payload: vec![b'x'; 1_000_000].into(), ..message(b"a") };
    (0..20).for_each(|_| mesh.perform(0, &ClientCommand::Publish(large.clone())));
    assert_eq!(readers.iter().map(|it| mesh.read(*it).matches("MSG").count()).sum::<usize>(), 20);
}

#[test]
fn jetstream_pauses_before_its_readers_exhaust_the_clients_memory() {
    let limits = Limits { max_client_memory: 5_000_000, ..Limits::default() };
    let mut mesh = Mesh::new(1, &limits, false);
    let reader = mesh.client(0, "SUB a 1|");
    let part = ClientMessage { payload: vec![b'x'; 100_000].into(), ..message(b"a") };
    let congestion = |mesh: &mut Mesh| {
        std::iter::from_fn(|| mesh.routers[0].node_event(0)).find_map(|event| match event {
            ClientEvent::InterestCongested { congested, .. } => Some(congested),
            _ => None,
        })
    };
    while congestion(&mut mesh) != Some(true) {
        mesh.perform(0, &ClientCommand::Publish(part.clone()));
        assert_eq!(mesh.closed(reader), None);
    }
    mesh.take(reader);
    assert_eq!(congestion(&mut mesh), Some(false));
}

#[test]
fn only_core_output_counts_against_the_total_of_pending_bytes() {
    let limits =
        Limits { max_client_memory: 5_500_000, max_total_pending: 1_500_000, ..Limits::default() };
    let input = |mesh: &mut Mesh| {
        let client = mesh.client(0, "");
        mesh.say(client, &megabyte("b")[..999_999]);
    };
    let delivery = |mesh: &mut Mesh| {
        let large = ClientMessage { payload: vec![b'x'; 1_000_000].into(), ..message(b"a") };
        mesh.perform(0, &ClientCommand::Publish(large));
    };
    let core = |mesh: &mut Mesh| _ = mesh.client(0, &megabyte("a"));
    for (add, fitting) in [(input as fn(&mut Mesh), 5), (delivery, 5), (core, 1)] {
        let mut mesh = Mesh::new(1, &limits, false);
        mesh.client(0, "SUB a 1|");
        let fits = |_: &u32| {
            add(&mut mesh);
            mesh.routers[0].counters().slow_consumers == 0
        };
        assert_eq!((0..9).take_while(fits).count(), fitting);
    }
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
    for hung in ["SUB d 1|", "SUB * 1|", "SUB d q 1|"] {
        let mut mesh = Mesh::open(2);
        let [reader, _] = [(0, "SUB d 1|"), (1, hung)].map(|(at, text)| mesh.client(at, text));
        let [_, route] = mesh.routes.remove(0);
        // A response without a known subscriber would go to every server.
        for (subject, count) in [(&b"d"[..], 45), (b"_INBOX.gone", 300)] {
            let large = ClientMessage { payload: vec![0; 1 << 20].into(), ..message(subject) };
            for _ in 0..count {
                mesh.perform(0, &ClientCommand::Publish(large.clone()));
                mesh.take(reader);
            }
        }
        let other = mesh.client(0, "SUB inbox 1|");
        assert!(mesh.routers[0].connection(other.1).unwrap().wants_input());
        for expected in [true, false] {
            let events = std::iter::from_fn(|| mesh.routers[0].node_event(0));
            let changes = events.filter_map(|event| match event {
                ClientEvent::InterestBlocked { blocked, .. } => Some(blocked),
                ClientEvent::Congested(_) => panic!("the whole account pauses"),
                _ => None,
            });
            assert_eq!(changes.collect::<Vec<_>>(), [expected], "{hung}");
            assert_eq!(mesh.closed(route), None);
            mesh.take(route);
        }
    }
}

#[test]
fn an_account_that_republishes_a_flood_to_a_hung_server_waits_before_the_route_overflows() {
    let mut mesh = Mesh::open(2);
    mesh.node_subscribes(0, "s", "");
    let [publisher, _] = [(0, ""), (1, "SUB d 1|")].map(|(at, text)| mesh.client(at, text));
    let [_, route] = mesh.routes.remove(0);
    let large = ClientMessage { payload: vec![0; 1 << 20].into(), ..message(b"d") };
    let mut stored = 0;
    for _ in 0..300 {
        mesh.say(publisher, "PUB s 0||");
        for _ in mesh.node_messages(0) {
            mesh.perform(0, &ClientCommand::Publish(large.clone()));
            stored += 1;
        }
    }
    assert_eq!((mesh.closed(route), mesh.routers[0].has_node_events(0)), (None, false));
    mesh.take(route);
    assert_eq!(stored + mesh.node_messages(0).len(), 300);
}
