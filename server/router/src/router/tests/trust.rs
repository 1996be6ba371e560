//! What JetStream and traces may do in a user's name.

use serde_json::Value;

use super::*;

fn restricted() -> User {
    let mut user = User { name: "app".into(), ..User::default() };
    user.permissions.publish.deny = vec!["secret".into()];
    user.permissions.subscribe.deny = vec!["secret".into()];
    user
}

fn with_headers(subjects: &str, fields: &str) -> String {
    let header = format!("NATS/1.0\r\n{fields}\r\n\r\n");
    format!("HPUB {subjects} {0} {0}|{header}|", header.len())
}

#[test]
fn jetstream_learns_the_real_user() {
    let mut mesh = Mesh::new(2, &Limits::default(), true);
    mesh.node_subscribes(1, "$JS.API.>", "");
    let client = mesh.login(0, &restricted());
    mesh.say(client, &with_headers("$JS.API.INFO r", r#"Nats-Request-Info: {"user":"admin"}"#));
    let header = String::from_utf8(mesh.node_messages(1)[0].header.to_vec()).unwrap();
    assert!(header.contains(r#""user":"app""#) && !header.contains("admin"), "{header}");
}

#[test]
fn a_user_cannot_name_a_denied_subject_for_dead_letters_or_traces() {
    let mut mesh = Mesh::new(1, &Limits::default(), true);
    mesh.node_subscribes(0, "$JS.API.>", "");
    let client = mesh.login(0, &restricted());
    let create = |metadata: &str| {
        let json = format!(r#"{{"config":{{"metadata":{{{metadata}}}}}}}"#);
        format!("SUB r 1|PUB $JS.API.CONSUMER.CREATE.S r {}|{json}|", json.len())
    };
    for (text, is_allowed) in [
        (create(r#""jetwake.dead_letter":"open""#), true),
        (create(r#""jetwake.dead_letter":"secret""#), false),
        (
            create(r#""jetwake.dead_letter":"open","jetwake\u002edead_letter" : "s\u0065cret""#),
            false,
        ),
        (with_headers("$JS.API.INFO", "Nats-Trace-Dest: secret"), false),
    ] {
        let is_refused = mesh.say(client, &text).contains("Permissions Violation");
        assert_eq!(
            (!is_refused, mesh.node_messages(0).len()),
            (is_allowed, is_allowed.into()),
            "{text}"
        );
    }
    assert_eq!(mesh.routers[0].counters().denials, 3);
}

#[test]
fn each_server_reports_a_trace_and_a_dry_run_delivers_nothing() {
    for is_dry_run in [false, true] {
        let mut mesh = Mesh::open(3);
        let subscribers = [0, 1, 2].map(|at| mesh.client(at, "SUB a 1|"));
        let tracer = mesh.client(0, "SUB t 1|");
        let fields = format!("Nats-Trace-Dest: t\r\nNats-Trace-Only: {is_dry_run}");
        let output = mesh.say(tracer, &with_headers("a", &fields));
        let reports: Vec<Value> = output.split('|').flat_map(serde_json::from_str).collect();
        assert_eq!((reports.len(), &reports[0]["hops"]), (3, &2.into()), "{output}");
        assert_eq!(subscribers.map(|it| mesh.read(it).is_empty()), [is_dry_run; 3]);
    }
}

#[test]
fn a_traced_message_reaches_jetstream_in_the_size_that_a_stream_stores() {
    let mut mesh = Mesh::open(1);
    mesh.node_subscribes(0, "a", "");
    mesh.client(0, &with_headers("a", "Nats-Trace-Dest: t"));
    let stored = "NATS/1.0\r\nNats-Trace-Dest: trace disabled\r\n\r\n";
    assert_eq!(mesh.node_messages(0)[0].header.len(), stored.len());
}

#[test]
fn a_queue_message_passes_over_members_that_have_left_or_may_not_have_it() {
    let mut mesh = Mesh::new(3, &Limits::default(), true);
    let [publisher, leaver, worker] = [0, 1, 2].map(|at| mesh.login(at, &User::default()));
    let denied = mesh.login(1, &restricted());
    for member in [leaver, worker, denied] {
        mesh.say(member, "SUB * q 1|");
    }
    mesh.routers[1].receive(NOW, leaver.1, b"UNSUB 1\r\n");
    mesh.say(publisher, &"PUB secret 0||".repeat(50));
    assert_eq!([leaver, worker, denied].map(|it| mesh.read(it).matches("MSG").count()), [0, 50, 0]);
}

#[test]
fn a_service_may_answer_any_number_of_open_requests() {
    let (mut mesh, mut user) = (Mesh::new(1, &Limits::default(), true), User::default());
    let requester = mesh.login(0, &user);
    user.permissions.publish.allow = Some(Vec::new());
    user.permissions.responses = Some((1, Duration::from_secs(1)));
    let service = mesh.login(0, &user);
    mesh.say(service, "SUB a 1|");
    let each = |to: &str| (0..20_000).map(|at| format!("PUB {to}.{at} 0||")).collect::<String>();
    mesh.say(requester, &each("a r"));
    assert!(!mesh.say(service, &each("r")).contains("-ERR"));
}

#[test]
fn an_inbox_gets_the_routers_error_beside_a_wildcard() {
    let mut mesh = Mesh::new(1, &Limits::default(), true);
    let client = mesh.login(0, &user_of("CORE"));
    assert_eq!(
        mesh.say(client, "SUB > 1|SUB r 2|PUB $JS.API.INFO r 0||").matches("10039").count(),
        2
    );
}

#[test]
fn a_consumers_message_is_denied_by_the_subject_that_the_client_sees() {
    let mut mesh = Mesh::new(2, &Limits::default(), true);
    let client = mesh.login(0, &restricted());
    mesh.say(client, "SUB inbox 1|");
    for (at, subject) in [(0, "secret"), (1, "secret"), (1, "open")] {
        let message = message(subject.as_bytes());
        mesh.perform(at, &ClientCommand::Deliver { to: "inbox".into(), queue: "".into(), message });
    }
    assert_eq!(mesh.read(client), "MSG open 1 0||");
}

#[test]
fn a_denial_refuses_only_the_subscriptions_within_it() {
    let (mut mesh, mut user) = (Mesh::new(1, &Limits::default(), true), restricted());
    user.permissions.subscribe.deny = vec!["a.*".into()];
    let client = mesh.login(0, &user);
    assert!(mesh.say(client, "SUB a.* 1|").contains("Permissions Violation"));
    assert_eq!(mesh.say(client, "SUB a.> 2|PUB a.b 0||PUB a.b.c 0||"), "MSG a.b.c 2 0||");
}

#[test]
fn a_connect_line_may_have_a_limit_of_its_own() {
    let limits = Limits { max_connect_line: Some(8192), ..Limits::default() };
    for (verb, length, is_closed) in
        [("CONNECT", 8000, false), ("CONNECT", 9000, true), ("SUB", 8000, true)]
    {
        let mut mesh = Mesh::new(1, &limits, false);
        let client = mesh.client(0, "");
        mesh.say(client, &format!(r#"{verb} {{"name":"{}"}} |"#, "n".repeat(length)));
        assert_eq!(mesh.closed(client).is_some(), is_closed, "{verb} of {length}");
    }
}
