//! Planned changes of leader, orderly stops, and silent routes.

use super::*;

fn hold(name: &str, subject: &'static str) -> ClientCommand {
    ClientCommand::Hold { name: name.into(), subjects: vec![subject.into()] }
}

fn payloads(mesh: &mut Mesh, at: usize) -> String {
    let messages = mesh.node_messages(at);
    messages.iter().map(|it| String::from_utf8_lossy(&it.payload)).collect()
}

/// Three routers. The node of the first subscribes to `a.>`.
fn with_leader() -> Mesh {
    let mut mesh = Mesh::open(3);
    mesh.node_subscribes(0, "a.>", "");
    mesh
}

#[test]
fn held_messages_reach_only_the_successor_in_order_and_subscribers_at_once() {
    let mut mesh = with_leader();
    let [subscriber, publisher] =
        [(0, "SUB a.x 1|"), (2, "SUB r 1|")].map(|(at, first)| mesh.client(at, first));
    mesh.node_messages(0);
    // This message is on its way when the hold begins.
    mesh.routers[2].receive(NOW, publisher.1, b"PUB a.y 1\r\n0\r\n");
    mesh.routers[0].perform(NOW, &hold("G", "a.>"));
    assert_eq!(mesh.routers[0].node_event(0), None);
    mesh.settle();
    assert!(matches!(mesh.routers[0].node_event(0), Some(ClientEvent::Message(_))));
    assert_eq!(mesh.routers[0].node_event(0), Some(ClientEvent::Held("G".into())));

    mesh.say(publisher, "PUB a.x r 1|1|");
    mesh.perform(0, &ClientCommand::Unsubscribe { subject: "a.>".into(), queue: "".into() });
    assert_eq!(mesh.say(publisher, "PUB a.y r 1|2|"), "");
    assert_eq!(mesh.read(subscriber), "MSG a.x 1 r 1|1|");
    mesh.node_subscribes(1, "a.>", "");
    mesh.perform(1, &ClientCommand::Release("G".into()));
    mesh.say(publisher, "PUB a.y r 1|3|");
    assert_eq!([0, 1].map(|at| payloads(&mut mesh, at)), ["", "123"]);
    assert_eq!(mesh.read(subscriber), "");
}

#[test]
fn a_hold_that_no_leader_releases_ends_with_no_responders() {
    let mut mesh = Mesh::open(1);
    let publisher = mesh.client(0, "SUB r 1|");
    mesh.perform(0, &hold("G", "a.>"));
    assert_eq!(mesh.say(publisher, "PUB a.x r 0||"), "");
    assert!(mesh.routers[0].has_held_messages());
    let due = mesh.routers[0].deadline().unwrap();
    mesh.routers[0].expire(due);
    assert!(due == NOW + Duration::from_secs(4) && mesh.read(publisher).contains("503"));
}

#[test]
fn an_atomic_batch_that_has_begun_passes_a_hold_and_a_new_one_waits_whole() {
    let mut mesh = with_leader();
    let part = |id, number| {
        format!(
            "HPUB a.x 54 55|NATS/1.0|Nats-Batch-Id: {id}|Nats-Batch-Sequence: {number}||{number}|"
        )
    };
    let client = mesh.client(1, &part("A", 1));
    mesh.perform(0, &hold("G", "a.>"));
    mesh.say(client, &["PUB a.y 1|0|".into(), part("B", 1), part("A", 2), part("B", 2)].concat());
    assert_eq!(payloads(&mut mesh, 0), "12");
    mesh.perform(0, &ClientCommand::Release("G".into()));
    assert_eq!(payloads(&mut mesh, 0), "012");
}

#[test]
fn a_publisher_stalls_while_holds_have_much_and_loses_nothing() {
    let mut mesh = with_leader();
    let publisher = mesh.client(0, "");
    mesh.perform(0, &hold("G", "a.>"));
    let is_read = |mesh: &Mesh| mesh.routers[0].connection(publisher.1).unwrap().wants_input();
    let mut sent = 0;
    while is_read(&mesh) && sent < 100 {
        mesh.routers[0].receive(NOW, publisher.1, megabyte("a.x").as_bytes());
        sent += 1;
    }
    assert!(mesh.node_messages(0).is_empty() && !is_read(&mesh));
    mesh.perform(0, &ClientCommand::Release("G".into()));
    assert_eq!((sent, mesh.node_messages(0).len(), is_read(&mesh)), (9, 9, true));
}

#[test]
fn a_request_that_a_node_returns_goes_to_its_successor() {
    let mut mesh = with_leader();
    mesh.perform(0, &hold("G", "a.>"));
    mesh.perform(
        0,
        &ClientCommand::Reroute(ClientMessage { payload: "1".into(), ..message(b"a.x") }),
    );
    mesh.routers[0].withdraw_node();
    [0, 1].into_iter().for_each(|at| mesh.node_subscribes(at, "a.>", ""));
    mesh.perform(1, &ClientCommand::Release("G".into()));
    assert_eq!([0, 1].map(|at| payloads(&mut mesh, at)), ["", "1"]);
}

#[test]
fn a_barrier_waits_for_every_open_route() {
    let mut mesh = Mesh::open(3);
    let [_, (_, silent)] = mesh.routes.remove(0);
    let barrier = mesh.routers[0].send_barrier();
    mesh.settle();
    assert!(!mesh.routers[0].has_passed(barrier));
    mesh.routers[0].remove(silent);
    assert!(mesh.routers[0].has_passed(barrier));
}

#[test]
fn a_queue_groups_messages_avoid_a_silent_route() {
    let mut mesh = Mesh::open(2);
    let [local, _, publisher] =
        [(0, "SUB a q 1|"), (1, "SUB a q 1|"), (0, "")].map(|(at, first)| mesh.client(at, first));
    (1..=2).for_each(|seconds| mesh.routers[0].expire(NOW + Duration::from_secs(seconds)));
    mesh.routers[0].receive(NOW, publisher.1, &b"PUB a 0\r\n\r\n".repeat(20));
    assert_eq!(mesh.read(local).matches("MSG").count(), 20);
}

#[test]
fn only_jetstream_sees_that_a_get_follows_publishes() {
    let mut mesh = with_leader();
    mesh.node_subscribes(0, "$JS.API.DIRECT.GET.S", "q");
    let [watcher, client] = ["SUB $JS.API.> 1|", ""].map(|first| mesh.client(0, first));
    mesh.say(client, "PUB $JS.API.DIRECT.GET.S 0||PUB a.x 0||PUB $JS.API.DIRECT.GET.S 0||");
    let are_marked = Vec::from_iter(mesh.node_messages(0).iter().map(|it| !it.header.is_empty()));
    assert_eq!(are_marked, [false, false, true]);
    assert_eq!(mesh.read(watcher), "MSG $JS.API.DIRECT.GET.S 1 0||".repeat(2));
}

#[test]
fn a_user_cannot_have_a_response_stored_where_it_may_not_publish() {
    let mut mesh = Mesh::new(2, &Limits::default(), true);
    mesh.node_subscribes(1, "a.>", "");
    let mut user = User::default();
    user.permissions.publish.allow = Some(vec!["b".into(), "a.own".into()]);
    let client = mesh.login(0, &user);
    let is_denied = ["a.x", "a.own", "inbox"]
        .map(|reply| mesh.say(client, &format!("PUB b {reply} 0||")).contains("with Reply of"));
    assert_eq!(is_denied, [true, false, false]);
}

#[test]
fn a_consumer_that_begins_again_ends_the_last_pull_of_each_client() {
    const NEXT: &str = "$JS.API.CONSUMER.MSG.NEXT.S.C";
    let ended = |inbox| format!("HMSG {inbox} 1 34 34|NATS/1.0 409 Leadership Change|||");
    let mut mesh = Mesh::open(3);
    mesh.node_subscribes(0, NEXT, "");
    let [one, other] = [1, 2].map(|at| mesh.client(at, &format!("SUB in{at}.* 1|")));
    mesh.say(one, &format!("PUB {NEXT} in1.a 0||PUB {NEXT} in1.b 0||"));
    mesh.say(other, &format!("PUB {NEXT} in2.a 0||"));
    mesh.perform(1, &ClientCommand::EndPulls(NEXT.into()));
    assert_eq!([one, other].map(|client| mesh.read(client)), ["in1.b", "in2.a"].map(ended));

    mesh.say(one, &format!("PUB {NEXT} in1.c 0||"));
    assert!(mesh.routers[1].pulls.bytes() > 0);
    mesh.routers[1].pulls.expire(NOW + Duration::from_mins(1));
    mesh.perform(2, &ClientCommand::EndPulls(NEXT.into()));
    assert_eq!((mesh.read(one), mesh.read(other)), (String::new(), String::new()));
    assert_eq!(mesh.routers[1].pulls.bytes(), 0);
}
