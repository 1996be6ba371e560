//! Senders slow down before the router's memory runs out.

use super::*;

#[test]
fn a_publisher_pauses_before_its_subscribers_exhaust_the_clients_memory() {
    let limits = Limits { max_client_memory: 5_000_000, ..Limits::default() };
    let mut mesh = Mesh::new(1, &limits, false);
    let [reader, publisher] = ["SUB a 1|", ""].map(|first| mesh.client(0, first));
    let pauses =
        [(); 4].map(|()| mesh.routers[0].receive(NOW, publisher.1, megabyte("a").as_bytes()));
    assert_eq!((pauses, mesh.closed(reader)), ([false, false, true, true], None));
}

fn with_budget(routers: usize, mib: usize) -> Mesh {
    Mesh::new(routers, &Limits { memory_budget: Some(mib << 20), ..Limits::default() }, false)
}

#[test]
fn only_output_counts_towards_the_budgets_mark_for_pauses() {
    let mut mesh = with_budget(1, 32);
    let all: String = (0..3000).map(|sid| format!("SUB a.{sid} {sid}|")).collect();
    let [_, publisher] = [&all, ""].map(|first| mesh.client(0, first));
    let pauses =
        [(); 3].map(|()| mesh.routers[0].receive(NOW, publisher.1, megabyte("a.1").as_bytes()));
    assert_eq!(pauses, [false, false, true]);
}

fn is_read(mesh: &Mesh, (at, id): At) -> bool {
    mesh.routers[at].connection(id).unwrap().wants_input()
}

#[test]
fn the_queues_towards_another_node_follow_the_budget() {
    let mut mesh = with_budget(2, 128);
    mesh.node_subscribes(1, "a", "");
    let [inbound, outbound] = mesh.routes.remove(0);
    let publish = format!("PUB a 100000|{}|", "x".repeat(100_000));
    let mut rounds = 0;
    while is_read(&mesh, inbound) {
        let is_free = |_: &u32| {
            let client = mesh.client(0, &publish);
            is_read(&mesh, client)
        };
        assert_eq!((0..99).take_while(is_free).count(), 52, "1 MiB, and an excess of 4 MiB");
        let frames = mesh.take(outbound);
        mesh.routers[1].receive(NOW, inbound.1, &frames);
        rounds += 1;
    }
    assert_eq!(rounds, 2);
    // A change of the marks must not leave anyone stalled.
    let identity = mesh.routers[1].identity().clone();
    mesh.routers[1].reconfigure(identity, Limits::default());
    assert_eq!((mesh.node_messages(1).len(), is_read(&mesh, inbound)), (106, true));
}

#[test]
fn a_few_gets_pass_the_messages_of_other_connections() {
    let mut mesh = with_budget(1, 32);
    mesh.node_subscribes(0, ">", "");
    let get = |reply| format!("PUB $JS.API.STREAM.MSG.GET.S {reply} 0||");
    let writer = mesh.client(0, &(megabyte("a") + &get("own")));
    let reader = mesh.client(0, &get("other"));
    assert_eq!([writer, reader].map(|it| is_read(&mesh, it)), [false, true]);
    mesh.say(reader, &(get("flood").repeat(1000) + "PUB $JS.API.DIRECT.GET.S last 0||"));
    assert!(!is_read(&mesh, reader));
    let mut order = Vec::from_iter(mesh.node_messages(0).into_iter().map(|it| it.reply));
    order.dedup();
    assert_eq!(order, ["other", "flood", "", "own", "flood", "last"]);
}

#[test]
fn many_large_messages_take_turns_until_the_node_has_room() {
    let limits =
        Limits { max_client_memory: 16 << 20, memory_budget: Some(32 << 20), ..Limits::default() };
    let mut mesh = Mesh::new(1, &limits, false);
    mesh.node_subscribes(0, "a", "");
    let input = megabyte("a").repeat(2);
    let mut clients = [(); 30].map(|()| (mesh.client(0, ""), input.as_bytes().chunks(60_000)));
    for _ in 0..30 {
        for _ in 0..99 {
            for (client, rest) in &mut clients {
                if is_read(&mesh, *client)
                    && let Some(chunk) = rest.next()
                {
                    mesh.routers[0].receive(NOW, client.1, chunk);
                }
            }
        }
        assert_eq!(
            (mesh.routers[0].counters().slow_consumers, mesh.node_messages(0).len()),
            (0, 2)
        );
    }
}

#[test]
fn an_unfinished_message_delays_only_similar_ones_of_its_account_and_only_briefly() {
    let mut mesh =
        Mesh::new(1, &Limits { memory_budget: Some(8 << 20), ..Limits::default() }, true);
    let mut begin = |(account, size): (&str, usize)| {
        let client = mesh.login(0, &user_of(account));
        mesh.say(client, &format!("PUB a {size}|x"));
        client
    };
    let clients = [("A", 999_999); 4].map(&mut begin);
    let others = [("A", 9), ("A", 100_000), ("B", 999_999)].map(begin);
    assert_eq!(clients.map(|it| is_read(&mesh, it)), [true, false, false, false]);
    assert_eq!(others.map(|it| is_read(&mesh, it)), [true; 3]);
    let due = NOW + Duration::from_secs(1);
    assert_eq!(mesh.routers[0].deadline(), Some(due));
    while mesh.routers[0].poll().is_some() {}
    mesh.routers[0].expire(due);
    assert_eq!(mesh.routers[0].poll(), Some(clients[1].1));
    mesh.say(clients[0], "x");
    assert_eq!(clients.map(|it| is_read(&mesh, it)), [true, true, false, false]);
    for (_, id) in [clients[2], clients[1]] {
        mesh.routers[0].remove(id);
    }
    assert!(is_read(&mesh, clients[3]));
}

#[test]
fn subscribers_that_fall_behind_share_one_limit() {
    let mut mesh =
        Mesh::new(1, &Limits { max_total_pending: 2_000_000, ..Limits::default() }, false);
    let all: String = (0..3000).map(|sid| format!("SUB s.{sid} {sid}|")).collect();
    let clients = [&all, "SUB a 1|", "SUB b 1|", "SUB b 1|"].map(|first| mesh.client(0, first));
    for (subject, closes) in [("b", false), ("a", true)] {
        mesh.client(
            0,
            &format!("PUB {subject} 900000|{}|", "x".repeat(900_000))
                .repeat(1 + usize::from(closes)),
        );
        assert_eq!(clients.map(|it| mesh.closed(it).is_some()), [false, closes, false, false]);
    }
    let many = [(); 50].map(|()| mesh.client(0, "SUB c 1|"));
    mesh.client(0, &format!("PUB c 1000|{}|", "x".repeat(1000)).repeat(64));
    assert_eq!(many.map(|it| mesh.closed(it)), [None; 50]);
}

/// The rooms that each node has got since the last call.
fn rooms(mesh: &mut Mesh) -> [Vec<u64>; 2] {
    mesh.settle();
    [0, 1].map(|at| {
        let events = std::iter::from_fn(|| mesh.routers[at].node_event(0));
        let room = |it| if let ClientEvent::Room(bytes) = it { Some(bytes.get()) } else { None };
        events.filter_map(room).collect()
    })
}

#[test]
fn no_node_has_room_while_the_clients_of_one_hold_too_much_of_its_output() {
    const ROOM: u64 = 256 << 10;
    for ending in ["a client reads", "a client leaves", "the route closes"] {
        let mut mesh = with_budget(2, 16);
        (0..2).for_each(|at| mesh.node_subscribes(at, "a", ""));
        assert_eq!(rooms(&mut mesh), [[ROOM], [ROOM]]);
        let clients = [0, 1, 2, 3, 4].map(|it| mesh.client(0, &format!("SUB in.{it} 1|")));
        for it in 0..clients.len() {
            mesh.perform(1, &ClientCommand::RoomUsed);
            assert_eq!(rooms(&mut mesh), [vec![], vec![ROOM]]);
            let payload = vec![0; 1_000_000].into();
            let message = ClientMessage { payload, ..message(format!("in.{it}").as_bytes()) };
            mesh.perform(1, &ClientCommand::Publish(message));
        }
        assert_eq!(rooms(&mut mesh), [[0], [0]]);
        mesh.perform(1, &ClientCommand::RoomUsed);
        assert!(!rooms(&mut mesh)[1].contains(&ROOM));
        match ending {
            "a client reads" => drop(mesh.take(clients[0])),
            "a client leaves" => drop(mesh.routers[0].remove(clients[0].1)),
            _ => {
                for (at, id) in mesh.routes.remove(0) {
                    mesh.routers[at].remove(id);
                }
            }
        }
        let local = if ending == "the route closes" { vec![] } else { vec![ROOM] };
        assert_eq!(rooms(&mut mesh), [local, vec![ROOM]], "{ending}");
    }
}
