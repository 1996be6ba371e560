//! Conversations with one router, and with three that are connected by routes.

mod budget;
mod gate;
mod holds;
mod imports;
mod isolation;
mod leaf_networks;
mod leaves;
mod remote_pulls;
mod rights;
mod stored_subjects;
mod trust;

use std::sync::Arc;
use std::time::Duration;

use jetwake::Time;
use jetwake::command::ClientCommand;
use jetwake::event::{ClientEvent, ClientMessage};

use crate::{ConnectionId, Identity, Limits, Role, Router, User};

const NOW: Time = Time::ZERO;
const CONNECT: &str =
    r#"CONNECT {"verbose":false,"headers":true,"no_responders":true,"protocol":1}|"#;

/// A client: its router, and its connection there.
type At = (usize, ConnectionId);

struct Mesh {
    routers: Vec<Router>,
    routes: Vec<[At; 2]>,
}

impl Mesh {
    fn new(count: usize, limits: &Limits, checks_logins: bool) -> Self {
        let router = |at: usize| {
            // The accounts have other numbers on each router, and the third lacks one.
            let accounts = ["A B", "B A", "B"][at].split(' ').map(String::from).collect();
            let identity = Identity {
                id: format!("N{at}"),
                advertise: format!("n{at}:1"),
                checks_logins,
                jetstream: true,
                accounts,
                accounts_without_jetstream: vec!["CORE".into()],
                ..Identity::default()
            };
            Router::new(identity, limits.clone(), at as u64)
        };
        let mut mesh = Self { routers: (0..count).map(router).collect(), routes: Vec::new() };
        (0..count).for_each(|one| (0..one).for_each(|other| mesh.link(one, other)));
        mesh
    }

    fn open(count: usize) -> Self {
        Self::new(count, &Limits::default(), false)
    }

    fn link(&mut self, one: usize, other: usize) {
        let mut end = |at: usize, to| (at, self.routers[at].add_route(NOW, &format!("n{to}")));
        let ends = [end(one, other), end(other, one)];
        self.routes.retain(|[a, b]| (a.0, b.0) != (one, other));
        self.routes.push(ends);
        self.settle();
    }

    fn take(&mut self, (at, id): At) -> Vec<u8> {
        let output = self.routers[at].take_output(id);
        self.routers[at].written(id, output.len());
        output
    }

    fn settle(&mut self) {
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            for (from, to) in self.routes.clone().into_iter().flat_map(|[a, b]| [(a, b), (b, a)]) {
                let output = self.take(from);
                for chunk in output.chunks(7 + output.len() / 100) {
                    self.routers[to.0].receive(NOW, to.1, chunk);
                    is_busy = true;
                }
            }
        }
    }

    /// The client's input so far, with `|` for a line end.
    fn read(&mut self, client: At) -> String {
        String::from_utf8(self.take(client)).unwrap().replace("\r\n", "|")
    }

    fn say(&mut self, client: At, text: &str) -> String {
        self.routers[client.0].receive(NOW, client.1, text.replace('|', "\r\n").as_bytes());
        self.settle();
        self.read(client)
    }

    fn accept(&mut self, at: usize) -> At {
        let client = (at, self.routers[at].accept(NOW, None, String::new()));
        assert!(self.read(client).starts_with("INFO {"));
        client
    }

    fn client(&mut self, at: usize, first: &str) -> At {
        let client = self.accept(at);
        assert_eq!(self.say(client, &format!("{CONNECT}{first}")), "");
        client
    }

    fn login(&mut self, at: usize, user: &User) -> At {
        let client = self.client(at, "");
        self.admit(client, Some(user));
        client
    }

    fn admit(&mut self, (at, id): At, user: Option<&User>) {
        assert!(self.routers[at].take_login(id).is_some());
        self.routers[at].admit(NOW, id, user.cloned().map(Arc::new));
    }

    fn closed(&self, (at, id): At) -> Option<&'static str> {
        self.routers[at].connection(id).unwrap().closed()
    }

    fn perform(&mut self, at: usize, command: &ClientCommand) {
        self.routers[at].perform(NOW, command);
        self.settle();
    }

    fn node_subscribes(&mut self, at: usize, subject: &'static str, queue: &'static str) {
        self.perform(
            at,
            &ClientCommand::Subscribe { subject: subject.into(), queue: queue.into() },
        );
    }

    fn node_messages(&mut self, at: usize) -> Vec<ClientMessage> {
        let events = std::iter::from_fn(|| self.routers[at].node_event(0));
        events
            .filter_map(
                |it| if let ClientEvent::Message(message) = it { Some(message) } else { None },
            )
            .collect()
    }
}

fn megabyte(subject: &str) -> String {
    format!("PUB {subject} 1000000\r\n{}\r\n", "x".repeat(1_000_000))
}

fn message(subject: &[u8]) -> ClientMessage {
    ClientMessage { subject: subject.to_vec().into(), ..ClientMessage::default() }
}

#[test]
fn conversations_match_nats_servers_however_the_input_is_split() {
    let long = format!("SUB {} 1|", "a".repeat(4096));
    let cases = [
        ("ping|sub  a\t1|pub a 2|hi|", "PONG|MSG a 1 2|hi|", false),
        (
            "SUB a.* 1|SUB a.> 2|SUB b 1|PUB a.b r 0||PUB b 0||",
            "MSG a.b 2 r 0||MSG a.b 1 r 0||",
            false,
        ),
        (
            "SUB a 1|PUB a 0||UNSUB 1 2|PUB a 1|x|PUB a 0||UNSUB 9|",
            "MSG a 1 0||MSG a 1 1|x|",
            false,
        ),
        ("SUB a 1|HPUB a 12 13|NATS/1.0||x|", "HMSG a 1 12 13|NATS/1.0||x|", false),
        ("SUB r 1|PUB a r 0||", "HMSG r 1 33 33|NATS/1.0 503|Nats-Subject: a|||", false),
        ("CONNECT {}|SUB a 1|PUB b 0||UNSUB 1|", "+OK|+OK|+OK|+OK|", false),
        (r#"CONNECT {"verbose":false,"echo":false}|SUB a 1|SUB a q 2|PUB a 0||"#, "", false),
        (
            "SUB a.* 1|PUB a.* 0||PUB a. 0||",
            "-ERR 'Invalid Publish Subject'|MSG a.* 1 0||-ERR 'Invalid Publish Subject'|",
            false,
        ),
        ("SUB a..b 1|", "-ERR 'Invalid Subject'|", false),
        (
            "SUB a _sys_ 1|",
            "-ERR 'Permissions Violation for Subscription to \"a\" using queue \"_sys_\"'|",
            false,
        ),
        (
            "PUB a $JS.API.X 0||",
            "-ERR 'Permissions Violation for Publish with Reply of \"$JS.API.X\"'|",
            false,
        ),
        ("PUB a 1048577|", "-ERR 'Maximum Payload Violation'|", true),
        ("PUB a 1|xy|", "-ERR 'Unknown Protocol Operation'|", true),
        ("HPUB a 3 2|", "-ERR 'Parser Error'|", true),
        ("PUB a 99999999999999999999|", "-ERR 'Parser Error'|", true),
        ("GET / HTTP/1.1|PING|", "-ERR 'Unknown Protocol Operation'|", true),
        (r#"CONNECT {"VERBO\u017fE":false}|SUB a 1|"#, "", false),
        (r#"CONNECT {"protocol":2}|"#, "-ERR 'invalid client protocol'|", true),
        (&long, "-ERR 'maximum control line exceeded'|", true),
    ];
    for ((input, expected, closes), step) in cases.into_iter().flat_map(|it| [(it, 1), (it, 9999)])
    {
        let mut mesh = Mesh::open(1);
        let client = mesh.client(0, "");
        for chunk in input.replace('|', "\r\n").as_bytes().chunks(step) {
            mesh.routers[0].receive(NOW, client.1, chunk);
        }
        assert_eq!(
            (&*mesh.read(client), mesh.closed(client).is_some()),
            (expected, closes),
            "{input}"
        );
        mesh.routers[0].remove(client.1);
        assert!(
            mesh.routers[0].table.entries.is_empty()
                && mesh.routers[0].counters().client_memory == 0
        );
    }
}

#[test]
fn a_subscription_gets_one_copy_and_a_queue_group_one_in_the_cluster() {
    let mut mesh = Mesh::open(3);
    let plain = [0, 1, 2].map(|at| mesh.client(at, "SUB a.* 1|"));
    let members = [(0, "a.b"), (1, "a.b"), (1, "a.b"), (1, ">"), (2, "a.*")];
    let members = members.map(|(at, subject)| mesh.client(at, &format!("SUB {subject} q 1|")));
    let publisher = mesh.client(0, &"PUB a.b 0||".repeat(1000));
    assert_eq!(plain.map(|it| mesh.read(it).matches("MSG").count()), [1000; 3]);
    let shares = members.map(|it| mesh.read(it).matches("MSG").count());
    assert!(
        shares.iter().sum::<usize>() == 1000 && shares.iter().all(|it| (170..230).contains(it)),
        "{shares:?}"
    );

    for (at, id) in plain.into_iter().chain(members) {
        mesh.routers[at].remove(id);
    }
    mesh.settle();
    assert!(mesh.say(publisher, "SUB r 1|PUB a.b r 0||").contains("503"));
}

#[test]
fn a_new_route_restores_interest_and_addresses() {
    let mut mesh = Mesh::open(2);
    let (subscriber, publisher) = (mesh.client(1, "SUB a 1|"), mesh.client(0, ""));
    assert_eq!(mesh.say(publisher, "PING|"), "PONG|");
    let interest =
        |present| Some(ClientEvent::Interest { subject: "a".into(), queue: "".into(), present });
    assert_eq!(mesh.routers[0].node_event(0), interest(true));
    // The first 10 minutes are a pause of this server, and count as one second.
    (600..689).for_each(|seconds| mesh.routers[0].expire(NOW + Duration::from_secs(seconds)));
    assert_eq!(mesh.routers[0].node_event(0), None);
    mesh.routers[0].expire(NOW + Duration::from_secs(689));
    assert_eq!(mesh.routers[0].node_event(0), interest(false));
    assert!(mesh.read(publisher).contains(r#""connect_urls":["n0:1"]"#));
    mesh.link(1, 0);
    assert!(mesh.say(publisher, "PUB a 0||").contains(r#""connect_urls":["n0:1","n1:1"]"#));
    assert_eq!(mesh.read(subscriber), "MSG a 1 0||");
    mesh.routers[0].enter_lame_duck();
    let info = mesh.say(publisher, "");
    assert!(info.contains(r#""ldm":true"#) && info.contains(r#"["n1:1"]"#), "{info}");
    assert_eq!(mesh.routers[1].connect_urls(), ["n1:1"]);
}

#[test]
fn nodes_get_one_copy_from_clients_and_none_from_nodes() {
    let mut mesh = Mesh::open(3);
    for at in 0..3 {
        mesh.node_subscribes(at, "api.>", "");
        mesh.node_subscribes(at, "api.*", "");
        mesh.node_subscribes(at, "get", "_sys_");
    }
    let client = mesh.client(1, "SUB inbox q 1|PUB api.a 0||PUB get 0||PUB get 0||");
    mesh.perform(0, &ClientCommand::Publish(message(b"api.a")));
    assert_eq!([0, 1, 2].map(|at| mesh.node_messages(at).len()), [1, 3, 1]);
    for (stored, shown) in [(&b"orders.1"[..], "orders.1"), (b"a b\r\n", "inbox")] {
        let deliver = ClientCommand::Deliver {
            to: "inbox".into(),
            queue: "".into(),
            message: message(stored),
        };
        mesh.perform(2, &deliver);
        assert_eq!(mesh.read(client), format!("MSG {shown} 1 0||"));
    }
}

#[test]
fn a_response_reaches_an_inbox_that_its_node_has_not_learned_of() {
    let mut mesh = Mesh::open(2);
    let client = mesh.client(0, "");
    mesh.routers[0].receive(NOW, client.1, b"SUB _INBOX.a 1\r\n");
    mesh.perform(1, &ClientCommand::Publish(message(b"_INBOX.a")));
    assert_eq!(mesh.read(client), "MSG _INBOX.a 1 0||");
}

#[test]
fn only_the_client_that_holds_too_much_is_closed() {
    let limits = Limits { max_pending: 100_000, max_client_memory: 150_000, ..Limits::default() };
    let mut mesh = Mesh::new(1, &limits, false);
    let [slow, fast, publisher] = ["SUB a 1|", "SUB a 1|", ""].map(|first| mesh.client(0, first));
    let publish = format!("PUB a 9000\r\n{}\r\n", "x".repeat(9000));
    let mut pauses = 0;
    for _ in 0..20 {
        pauses += usize::from(mesh.routers[0].receive(NOW, publisher.1, publish.as_bytes()));
        assert!(mesh.read(fast).starts_with("MSG a 1 9000") && !mesh.routers[0].is_congested());
    }
    assert_eq!(
        (pauses, mesh.closed(slow), &*mesh.read(slow)),
        (3, Some("Slow Consumer (Pending Bytes)"), "")
    );

    let unfinished = mesh.client(0, &format!("PUB a 999999|{}", "x".repeat(90_000)));
    let subscriptions: String = (0..70).map(|sid| format!("SUB s.{sid} {sid}|")).collect();
    let subscriber = mesh.client(0, &subscriptions);
    let closed = [unfinished, subscriber, fast, publisher].map(|it| mesh.closed(it).is_some());
    assert_eq!(closed, [true, false, false, false]);
}

#[test]
fn a_full_node_stalls_only_its_publishers() {
    let mut mesh = Mesh::open(1);
    mesh.node_subscribes(0, "a", "");
    let publisher = mesh.client(0, &format!("PUB a 1000000|{}|", "x".repeat(1_000_000)).repeat(9));
    let other = mesh.client(0, "PUB b 0||");
    let reads = |mesh: &Mesh| {
        [publisher, other].map(|it| mesh.routers[0].connection(it.1).unwrap().wants_input())
    };
    assert_eq!(reads(&mesh), [false, true]);
    assert_eq!((mesh.node_messages(0).len(), reads(&mesh)), (9, [true, true]));
}

#[test]
fn limits_and_timers_end_connections_with_nats_servers_errors() {
    let limits = Limits { max_connections: 3, max_subscriptions: 1, ..Limits::default() };
    let mut mesh = Mesh::new(1, &limits, true);
    let (idle, silent, early) = (mesh.login(0, &User::default()), mesh.accept(0), mesh.accept(0));
    let refused = (0, mesh.routers[0].accept(NOW, None, String::new()));
    assert!(mesh.read(refused).ends_with("|-ERR 'maximum connections exceeded'|"));
    assert_eq!(mesh.say(early, "PUB a 1000|"), "-ERR 'Authorization Violation'|");
    assert_eq!(mesh.say(idle, "SUB a 1|SUB b 2|"), "-ERR 'maximum subscriptions exceeded'|");
    while let Some(due) = mesh.routers[0].deadline() {
        mesh.routers[0].expire(due);
    }
    assert_eq!(mesh.read(silent), "-ERR 'Authentication Timeout'|");
    assert_eq!(mesh.read(idle), "PING|PING|-ERR 'Stale Connection'|");
    assert_eq!(mesh.routers[0].counters().stale_clients, 1);
}

#[test]
fn input_waits_for_the_login_and_a_second_connect_is_refused() {
    let mut mesh = Mesh::new(1, &Limits::default(), true);
    let [good, bad] = [(); 2].map(|()| mesh.client(0, "SUB a 1|PUB a 0||PING|"));
    mesh.admit(good, Some(&User::default()));
    mesh.admit(bad, None);
    assert_eq!(mesh.read(bad), "-ERR 'Authorization Violation'|");
    assert_eq!(mesh.say(good, CONNECT), "MSG a 1 0||PONG|-ERR 'Authorization Violation'|");
}

#[test]
fn permissions_hold_for_wildcards_queue_groups_responses_and_reloads() {
    let mut mesh = Mesh::new(1, &Limits::default(), true);
    let mut user = User::default();
    user.permissions.subscribe.allow = Some(vec!["a.*".into(), "jobs v1".into()]);
    user.permissions.subscribe.deny = vec!["a.secret".into(), "a.b other".into()];
    user.permissions.publish.allow = Some(Vec::new());
    user.permissions.responses = Some((1, Duration::from_secs(1)));
    let (limited, free) = (mesh.login(0, &user), mesh.login(0, &User::default()));
    for refused in ["a.>", "a.secret", "a.secret q", "a.b other", "jobs", "jobs v2"] {
        assert!(
            mesh.say(limited, &format!("SUB {refused} 9|")).starts_with("-ERR 'Permissions"),
            "{refused}"
        );
    }
    assert_eq!(mesh.say(limited, "SUB a.* 1|SUB a.* other 2|SUB jobs v1 3|"), "");
    assert_eq!(mesh.say(free, "SUB r 1|PUB a.secret 0||PUB a.b r 0||"), "");
    let denied = "MSG a.b 1 r 0||-ERR 'Permissions Violation for Publish to \"r\"'|";
    assert_eq!(
        (&*mesh.say(limited, "PUB r 0||PUB r 0||"), &*mesh.read(free)),
        (denied, "MSG r 1 0||")
    );

    let identity = mesh.routers[0].identity().clone();
    mesh.routers[0].reconfigure(identity, Limits::default(), |_, _| true);
    user.permissions.subscribe.deny.push("jobs".into());
    mesh.admit(limited, Some(&user));
    mesh.admit(free, None);
    assert!(mesh.read(limited).ends_with("\"jobs\" using queue \"v1\" (sid \"3\")'|"));
    assert_eq!(mesh.closed(free), Some("Authorization Violation"));
}

#[test]
fn only_the_system_account_operates_and_it_sees_no_application_messages() {
    let mut mesh = Mesh::new(2, &Limits::default(), true);
    mesh.node_subscribes(1, "$JS.API.>", "");
    let application = mesh.login(0, &User::default());
    let system = mesh.login(0, &User { role: Role::System, ..User::default() });
    let requests = "SUB r 1|PUB $JS.API.SERVER.REMOVE r 0||PUB $SYS.REQ.SERVER.PING r 0||";
    assert_eq!(mesh.say(system, requests), "");
    assert_eq!(mesh.say(application, requests).matches(" 503|").count(), 2);
    let [request] = &mesh.node_messages(1)[..] else { panic!("expected one request") };
    mesh.perform(1, &ClientCommand::Publish(message(&request.reply)));
    for router in &mut mesh.routers {
        let request = router.request().unwrap();
        router.respond(NOW, &request, b"");
        assert!(!router.has_requests());
    }
    assert_eq!(mesh.say(application, "PUB r 1|x|"), "MSG r 1 1|x|");
    assert_eq!(mesh.read(system), "MSG r 1 0||".repeat(3));
}

fn user_of(account: &str) -> User {
    User { account: account.into(), ..User::default() }
}

#[test]
fn only_the_response_to_an_operators_request_enters_the_system_account() {
    let mut mesh = Mesh::new(2, &Limits::default(), true);
    mesh.node_subscribes(1, "$JS.API.>", "");
    let application = mesh.login(1, &User::default());
    let system = mesh.login(0, &User { role: Role::System, ..User::default() });
    assert_eq!(mesh.say(application, "SUB > 1|"), "");
    assert_eq!(mesh.say(system, "SUB > 1|PUB $JS.API.SERVER.REMOVE r 0||"), "");
    assert_eq!(mesh.read(application), "");
    let ticket = mesh.node_messages(1).remove(0).reply;
    let forged = format!("_SYS_.{}", "0".repeat(32));
    for to in ["_SYS_.r", &forged] {
        mesh.perform(1, &ClientCommand::Publish(message(to.as_bytes())));
        let (to, queue) = (to.to_owned().into(), "".into());
        mesh.perform(1, &ClientCommand::Deliver { to, queue, message: message(b"a") });
    }
    assert_eq!(mesh.read(system), "");
    assert_eq!(mesh.read(application), "MSG _SYS_.r 1 0||MSG a 1 0||MSG a 1 0||");
    for _ in 0..2 {
        mesh.perform(1, &ClientCommand::Publish(message(&ticket)));
    }
    assert_eq!([mesh.read(system), mesh.read(application)], ["MSG r 1 0||", ""]);
    assert_eq!(mesh.say(system, "PUB $JS.API.META.RESCUE r 0||"), "");
    let ticket = mesh.node_messages(1).remove(0).reply;
    for node in 0..2 {
        mesh.perform(node, &ClientCommand::Publish(message(&ticket)));
    }
    assert_eq!(mesh.read(system), "MSG r 1 0||MSG r 1 0||", "every server responds to a rescue");
}

#[test]
fn accounts_share_no_subject_whatever_their_numbers_on_other_nodes() {
    let mut mesh = Mesh::new(3, &Limits::default(), true);
    let users = [(0, "A"), (1, "A"), (1, "B"), (2, "B"), (2, ""), (2, "CORE")];
    let clients = users.map(|(at, account)| mesh.login(at, &user_of(account)));
    for client in clients {
        assert_eq!(mesh.say(client, "SUB x 1|"), "");
    }
    let got = |mesh: &mut Mesh| clients.map(|client| mesh.read(client).len() / "MSG x 1 0||".len());
    let of_second = |command| ClientCommand::ForAccount(2, Box::new(command));
    mesh.perform(0, &of_second(ClientCommand::Publish(message(b"x"))));
    assert_eq!(got(&mut mesh), [0, 0, 1, 1, 0, 0]);
    mesh.perform(1, &of_second(ClientCommand::Subscribe { subject: "x".into(), queue: "".into() }));
    assert_eq!(mesh.say(clients[0], "PUB x 0||"), "MSG x 1 0||");
    assert_eq!(got(&mut mesh), [0, 1, 0, 0, 0, 0]);
    let stored = [0, 1, 2].map(|account| {
        let events = std::iter::from_fn(|| mesh.routers[1].node_event(account));
        events.filter(|event| matches!(event, ClientEvent::Message(_))).count()
    });
    assert_eq!(stored, [0, 0, 1]);
    assert!(mesh.say(clients[5], "PUB $JS.API.INFO x 0||").contains("10039"));
    let unknown = mesh.login(2, &user_of("A"));
    assert_eq!(mesh.closed(unknown), Some("Authorization Violation"));
}

#[test]
fn only_the_newest_clients_beyond_an_accounts_limit_are_closed() {
    let mut mesh = Mesh::new(3, &Limits::default(), true);
    let limit = |mesh: &mut Mesh, most| {
        mesh.routers.iter_mut().for_each(|router| router.limit_connections([("B", most)]));
        mesh.settle();
    };
    limit(&mut mesh, 7);
    let join = |mesh: &mut Mesh, at: usize, second: u64| {
        let (router, now) = (&mut mesh.routers[at], NOW + Duration::from_secs(second));
        let id = router.accept(now, None, String::new());
        router.receive(now, id, b"CONNECT {}\r\n");
        router.take_login(id);
        router.admit(now, id, Some(user_of("B").into()));
        (at, id)
    };
    let mut clients =
        Vec::from_iter((0..6).map(|number| join(&mut mesh, number % 3, number as u64)));
    mesh.settle();
    // Two servers give the last seat away at once.
    clients.extend([join(&mut mesh, 2, 6), join(&mut mesh, 1, 7)]);
    for most in [7, 4, 1] {
        limit(&mut mesh, most);
        let open: Vec<_> =
            clients.iter().copied().filter(|client| mesh.closed(*client).is_none()).collect();
        assert_eq!(open, clients[..most]);
        let late = join(&mut mesh, 2, 9);
        assert_eq!(mesh.closed(late), Some("maximum account active connections exceeded"));
    }
}

#[test]
fn a_flood_stalls_only_its_own_account() {
    let mut mesh = Mesh::new(1, &Limits::default(), true);
    let clients = [(1, "A"), (2, "B")].map(|(number, account)| {
        let subscribe = ClientCommand::Subscribe { subject: "x".into(), queue: "".into() };
        mesh.perform(0, &ClientCommand::ForAccount(number, subscribe.into()));
        mesh.login(0, &user_of(account))
    });
    mesh.say(clients[0], &format!("PUB x 1000000|{}|", "x".repeat(1_000_000)).repeat(9));
    mesh.say(clients[1], "PUB x 0||");
    assert_eq!(
        clients.map(|(_, id)| mesh.routers[0].connection(id).unwrap().wants_input()),
        [false, true]
    );
}
