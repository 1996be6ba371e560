//! Senders slow down before the router's memory runs out.

use jetwake::ids::ByteCount;
use jetwake::ledger::Part;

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
fn output_may_take_half_of_the_free_memory_before_its_publishers_pause() {
    for (of_node, allowed) in [(0, 13), (16 << 20, 5)] {
        let mut mesh = with_budget(1, 32);
        mesh.perform(0, &ClientCommand::Holds(Part::Messages, ByteCount::new(of_node)));
        let [_, publisher] = ["SUB a 1|", ""].map(|first| mesh.client(0, first));
        let is_taken =
            |_: &u32| !mesh.routers[0].receive(NOW, publisher.1, megabyte("a").as_bytes());
        assert_eq!((0..99).take_while(is_taken).count(), allowed);
    }
}

#[test]
fn the_client_that_holds_most_is_closed_last_and_told_why() {
    for is_writing in [false, true] {
        let mut mesh = with_budget(1, 32);
        let [large, small, publisher] =
            ["SUB a 1|", "SUB b 1|", ""].map(|first| mesh.client(0, first));
        mesh.say(publisher, &(megabyte("b") + &megabyte("a").repeat(5)));
        let taken =
            if is_writing { mesh.routers[0].take_chunks(large.1) } else { Default::default() };
        let mut count = 5;
        while mesh.closed(large).is_none() {
            mesh.say(publisher, &megabyte("a"));
            count += 1;
        }
        assert_eq!((count, mesh.closed(small)), (25, None));
        let output = String::from_utf8(Vec::from(taken).concat()).unwrap().replace("\r\n", "|")
            + &mesh.read(large);
        let whole = format!("MSG a 1 1000000|{}|", "x".repeat(1_000_000));
        let error = "-ERR 'Slow Consumer (the memory budget, max_memory, is used up)'|";
        assert_eq!(output.trim_start_matches(&whole), error);
        assert!(output.len() < 3_000_000);
    }
}

#[test]
fn a_full_server_refuses_subscriptions_and_clients_beyond_their_floors_and_closes_none() {
    let mut mesh = with_budget(1, 32);
    mesh.perform(0, &ClientCommand::Holds(Part::Messages, ByteCount::new(24 << 20)));
    let client = mesh.client(0, "");
    let mut responses = (0..9999).map(|sid| mesh.say(client, &format!("SUB a.{sid} {sid}|")));
    let (count, error) = responses.by_ref().enumerate().find(|(_, text)| !text.is_empty()).unwrap();
    assert!(
        count > 1000
            && error.starts_with("-ERR 'maximum subscriptions exceeded: the memory budget"),
        "{count}: {error}"
    );
    mesh.client(0, "SUB inbox 1|");
    let mut accepted = (0..2000)
        .map(|_| (0, mesh.routers[0].accept(NOW, None, String::new())))
        .collect::<Vec<_>>();
    accepted.retain(|client| mesh.closed(*client).is_none());
    assert_eq!((accepted.len(), mesh.closed(client)), (1022, None));
}

#[test]
fn the_node_hears_what_the_router_holds() {
    let mut mesh = with_budget(1, 32);
    mesh.node_subscribes(0, "s", "");
    let [reader, _] = ["SUB a 1|", &megabyte("a")].map(|first| mesh.client(0, first));
    let output = |mesh: &mut Mesh| {
        let events = std::iter::from_fn(|| mesh.routers[0].node_event(0));
        events
            .filter_map(|event| {
                if let ClientEvent::Holds(Part::Output, bytes) = event {
                    Some(bytes.get() / 1000)
                } else {
                    None
                }
            })
            .last()
    };
    assert_eq!(output(&mut mesh), Some(1000));
    mesh.take(reader);
    assert_eq!(output(&mut mesh), Some(0));
}

fn is_read(mesh: &Mesh, (at, id): At) -> bool {
    mesh.routers[at].connection(id).unwrap().wants_input()
}

#[test]
fn the_queues_towards_another_node_follow_the_budget() {
    let mut mesh = with_budget(2, 16);
    mesh.node_subscribes(1, "a", "");
    let [inbound, outbound] = mesh.routes.remove(0);
    let publish = format!("PUB a 100000|{}|", "x".repeat(100_000));
    let mut rounds = 0;
    while is_read(&mesh, inbound) {
        let is_free = |_: &u32| {
            let client = mesh.client(0, &publish);
            is_read(&mesh, client)
        };
        assert_eq!((0..99).take_while(is_free).count(), 73, "6 MiB, and an excess of 1 MiB");
        let frames = mesh.take(outbound);
        mesh.routers[1].receive(NOW, inbound.1, &frames);
        rounds += 1;
    }
    assert_eq!(rounds, 1);
    // A change of the marks must not leave anyone stalled.
    let identity = mesh.routers[1].identity().clone();
    mesh.routers[1].reconfigure(identity, Limits::default(), |_, _| true);
    assert_eq!((mesh.node_messages(1).len(), is_read(&mesh, inbound)), (74, true));
}

#[test]
fn a_few_gets_pass_the_messages_of_other_connections() {
    let mut mesh = with_budget(1, 2);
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
    for count in [9; 6].into_iter().chain([6]) {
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
            (0, count)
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

/// What a node has heard about its output since the last call.
fn heard(mesh: &mut Mesh, at: usize) -> Vec<String> {
    mesh.settle();
    let events = std::iter::from_fn(|| mesh.routers[at].node_event(0));
    let describe = |event| match event {
        ClientEvent::Room(_) => Some("room".into()),
        ClientEvent::Rationed => Some("rationed".into()),
        ClientEvent::Credit(inbox) => String::from_utf8(inbox.into()).ok(),
        _ => None,
    };
    events.filter_map(describe).collect()
}

fn deliver(mesh: &mut Mesh, inbox: &str) {
    let message = ClientMessage { payload: vec![0; 1_000_000].into(), ..message(inbox.as_bytes()) };
    mesh.perform(1, &ClientCommand::Publish(message));
}

fn ask(mesh: &mut Mesh, at: usize, inbox: &'static str) {
    mesh.perform(at, &ClientCommand::AskForCredit(inbox.into(), ByteCount::new(1_000_000)));
}

/// Two servers. The first has eight clients that each have a megabyte unwritten, which fills its half of
/// the free memory.
fn rationed() -> (Mesh, [At; 8]) {
    let mut mesh = with_budget(2, 19);
    for at in 0..2 {
        mesh.node_subscribes(at, "a", "");
        assert_eq!(heard(&mut mesh, at), ["room"]);
    }
    let clients = std::array::from_fn(|number| mesh.client(0, &format!("SUB in.{number} 1|")));
    for number in 0..clients.len() {
        mesh.perform(1, &ClientCommand::RoomUsed);
        assert_eq!(heard(&mut mesh, 1), ["room"]);
        deliver(&mut mesh, &format!("in.{number}"));
    }
    assert_eq!([0, 1].map(|at| heard(&mut mesh, at)), [["rationed"], ["rationed"]]);
    (mesh, clients)
}

#[test]
fn a_full_server_keeps_another_waiting_only_while_it_is_full_and_heard() {
    for ending in ["the clients read", "the clients leave", "the route closes", "the server hangs"]
    {
        let (mut mesh, clients) = rationed();
        mesh.client(1, "SUB own 1|");
        ["in.7", "own", "nobody"].into_iter().for_each(|inbox| ask(&mut mesh, 1, inbox));
        assert_eq!(heard(&mut mesh, 1), ["own", "nobody"]);
        match ending {
            "the clients read" => clients[..3].iter().for_each(|client| drop(mesh.take(*client))),
            "the clients leave" => {
                clients[..3].iter().for_each(|client| drop(mesh.routers[0].remove(client.1)))
            }
            "the route closes" => {
                for (at, id) in mesh.routes.remove(0) {
                    mesh.routers[at].remove(id);
                }
            }
            _ => {
                mesh.routes.clear();
                (1..=2)
                    .for_each(|second| mesh.routers[1].expire(NOW + Duration::from_secs(second)));
            }
        }
        assert_eq!(heard(&mut mesh, 1), ["room", "in.7"], "{ending}");
    }
}

#[test]
fn slow_clients_take_turns_and_leave_the_last_room_to_the_others() {
    let (mut mesh, clients) = rationed();
    let later = NOW + Duration::from_secs(1);
    let read_slowly = |mesh: &mut Mesh, number: usize| {
        mesh.routers[0].expire(later);
        mesh.take(clients[number]);
    };
    ["in.1", "in.0", "in.2"].into_iter().for_each(|inbox| ask(&mut mesh, 0, inbox));
    read_slowly(&mut mesh, 0);
    assert_eq!(heard(&mut mesh, 0), [""; 0]);

    let fast = mesh.client(0, "SUB fast 1|");
    for _ in 0..20 {
        ask(&mut mesh, 1, "fast");
        assert_eq!(heard(&mut mesh, 1), ["fast"]);
        deliver(&mut mesh, "fast");
        mesh.take(fast);
    }
    assert_eq!(heard(&mut mesh, 0), [""; 0]);

    read_slowly(&mut mesh, 1);
    assert_eq!(heard(&mut mesh, 0), ["in.1"]);
    read_slowly(&mut mesh, 2);
    assert_eq!(heard(&mut mesh, 0), ["room", "in.0"]);
}

#[test]
fn readers_behind_a_congested_route_pause_before_they_get_a_large_message() {
    let mut mesh = with_budget(2, 256);
    mesh.node_subscribes(1, "a", "");
    mesh.client(0, "SUB in 1|SUB next 2|");
    let [route, _] = mesh.routes.remove(0);
    (0..10).for_each(|_| deliver(&mut mesh, "in"));
    assert_eq!(heard(&mut mesh, 1), ["room", "rationed"]);
    ask(&mut mesh, 1, "next");
    let first = mesh.routers[1].node_event(0);
    assert!(
        matches!(&first, Some(ClientEvent::InterestCongested { subject, congested: true, .. }) if subject == "next"),
        "{first:?}"
    );
    mesh.take(route);
    assert_eq!(heard(&mut mesh, 1), ["next", "room"]);
}
