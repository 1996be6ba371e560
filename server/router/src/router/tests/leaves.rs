//! Leaf connections, whose other side the tests play.

use std::sync::Arc;
use std::time::Duration;

use jetwake::command::ClientCommand;
use jetwake::event::ClientMessage;
use serde_json::{Value, json};

use super::{At, Mesh, NOW, megabyte};
use crate::{Greeting, Limits, Remote, Role, User};

const HUB: &[u8] = br#"INFO {"server_name":"hub","cluster":"H","client_id":1,"info_on_connect":true,"headers":true,"proto":3,"max_payload":100}"#;

/// A connection's input without the handshake and the subject that detects loops.
fn traffic(text: &str) -> String {
    let is_traffic = |line: &&str| {
        !["INFO ", "CONNECT ", "LS+ $LDS.", "LS- $LDS."].iter().any(|verb| line.starts_with(verb))
    };
    text.split_inclusive('|').filter(is_traffic).collect()
}

fn json_after(text: &str, verb: &str) -> Value {
    let line = text.split('|').filter_map(|line| line.strip_prefix(verb)).next_back();
    serde_json::from_str(line.unwrap()).unwrap()
}

fn restricted(publish: &str, subscribe: &str) -> User {
    let mut user = User::default();
    user.permissions.publish.allow = Some(vec![publish.into()]);
    user.permissions.subscribe.allow = Some(vec![subscribe.into()]);
    user
}

impl Mesh {
    /// Accepts a leaf that sends these fields in its `CONNECT`.
    pub(super) fn spoke_as(&mut self, at: usize, fields: &str, user: &User) -> At {
        let leaf = (at, self.routers[at].accept_leaf(NOW, None, "nonce".into(), false));
        self.say(leaf, &format!(r#"CONNECT {{"protocol":3,{fields}"headers":true}}|"#));
        self.admit(leaf, Some(user));
        self.settle();
        leaf
    }

    /// Accepts a leaf of a cluster, which then sends these operations.
    pub(super) fn spoke(&mut self, at: usize, cluster: &str, first: &str) -> At {
        let leaf = self.spoke_as(at, &format!(r#""cluster":"{cluster}","#), &User::default());
        self.say(leaf, first);
        leaf
    }

    /// Dials a hub, which confirms the login with these fields.
    pub(super) fn hub(&mut self, at: usize, remote: Remote, fields: &str) -> At {
        let (greeting, user) = (Greeting::parse(HUB).unwrap(), Arc::default());
        let hub = (at, self.routers[at].connect_leaf(NOW, None, greeting, remote, user));
        self.routers[at].receive(
            NOW,
            hub.1,
            format!("INFO {{{fields}\"connect_info\":true}}\r\n").as_bytes(),
        );
        hub
    }

    pub(super) fn heard(&mut self, leaf: At) -> String {
        traffic(&self.read(leaf))
    }

    /// Like `say`, with `^` for the bar that precedes queue groups.
    pub(super) fn tell(&mut self, leaf: At, text: &str) {
        self.routers[leaf.0].receive(
            NOW,
            leaf.1,
            text.replace('|', "\r\n").replace('^', "|").as_bytes(),
        );
        self.settle();
    }
}

#[test]
fn a_leafs_operations_have_their_effect_however_they_are_split() {
    struct Case {
        input: &'static str,
        to_client: &'static str,
        error: &'static str,
    }
    let takes = |input, to_client| Case { input, to_client, error: "" };
    let refuses = |input, error| Case { input, to_client: "", error };
    let cases = [
        takes("LMSG a 2|hi|lmsg  a\tr 0 ||", "MSG a 1 2|hi|MSG a 1 r 0||"),
        takes("HMSG a r 12 13|NATS/1.0||x|", "HMSG a 1 r 12 13|NATS/1.0||x|"),
        takes("LMSG q 0||LMSG q ^ other 0||", ""),
        takes("LMSG q ^ other g 0||LMSG q + r g 0||", "MSG q 2 0||MSG q 2 r 0||"),
        takes("LMSG a $JS.ACK.S@.C.1.2.3.4.5@x@y 0||", "MSG x@y 1 $JS.ACK.S@.C.1.2.3.4.5 0||"),
        takes(
            "LMSG a _GR_.aaaaaa.bbbbbb.$JS.ACK.S.C.1.2.3.4.5@x 0||",
            "MSG x 1 $JS.ACK.S.C.1.2.3.4.5 0||",
        ),
        takes("LMSG a r@x 0||", "MSG a 1 r@x 0||"),
        takes("LMSG a $JS.API.STREAM.DELETE.S 0||LMSG a $SYS.REQ.X 0||", ""),
        takes("LMSG $KV.a 0||", ""),
        takes("+OK|-ERR 'any'|INFO {}|PONG|LS- never|", ""),
        refuses("LMSG a|", "Parser Error"),
        refuses("LMSG a b c 0||", "Parser Error"),
        refuses("HMSG a 3 2|", "Parser Error"),
        refuses("LS+ a q|", "Parser Error"),
        takes("LMSG a 2097152|", ""),
        refuses("LMSG a 2097153|", "Maximum Payload Violation"),
        refuses("PUB a 0||", "Unknown Protocol Operation"),
        refuses("CONNECT {}|", "Unknown Protocol Operation"),
    ];
    for Case { input, to_client, error } in cases {
        for step in [1, 9999] {
            let mut mesh = Mesh::open(2);
            let (leaf, client) =
                (mesh.spoke(0, "E", ""), mesh.client(1, "SUB a 1|SUB q g 2|SUB $KV.a 3|"));
            for chunk in input.replace('|', "\r\n").replace('^', "|").as_bytes().chunks(step) {
                mesh.routers[0].receive(NOW, leaf.1, chunk);
            }
            mesh.settle();
            assert_eq!(
                (&*mesh.read(client), mesh.closed(leaf).unwrap_or_default()),
                (to_client, error),
                "{input}"
            );
        }
    }
}

#[test]
fn a_handshake_is_refused_for_each_of_nats_servers_reasons() {
    let cases = [
        (r#"LS+ a|"#, "Authorization Violation"),
        (r#"CONNECT {"lang":"go"}|"#, "attempted to connect to leaf node port"),
        (r#"CONNECT {"cluster":"a b"}|"#, "cluster name cannot contain spaces"),
        (r#"CONNECT {"cluster":"own"}|"#, "remote leafnode has same cluster name"),
        (r#"CONNECT {"version":"2.9.25"}|"#, r#"minimum version required is "2.10.0""#),
    ];
    for (input, error) in cases {
        let mut mesh = Mesh::open(1);
        mesh.routers[0].identity.leaves.cluster = "own".into();
        mesh.routers[0].identity.leaves.min_version = Some([2, 10, 0]);
        let leaf = (0, mesh.routers[0].accept_leaf(NOW, None, String::new(), false));
        let mut output = mesh.say(leaf, input);
        if mesh.closed(leaf).is_none() {
            mesh.admit(leaf, Some(&User::default()));
            output += &mesh.read(leaf);
        }
        assert!(output.ends_with(&format!("{error}'|")) && mesh.closed(leaf).is_some(), "{output}");
    }
}

#[test]
fn a_spoke_learns_of_the_whole_cluster_and_of_other_spokes_but_not_of_its_own() {
    let mut mesh = Mesh::open(2);
    let client = mesh.client(1, "SUB a 1|SUB q g 2|");
    mesh.node_subscribes(1, "$JS.API.INFO", "");
    mesh.node_subscribes(1, "orders.*", "");
    let leaf = mesh.spoke_as(0, r#""cluster":"E","#, &User::default());
    assert_eq!(mesh.heard(leaf), "LS+ a|LS+ q g 1|LS+ orders.*|");
    let sibling = mesh.spoke(1, "E", "LS+ own|LS+ q g 5|");
    let other = mesh.spoke(1, "F", "LS+ far|LS+ q g 3|");
    assert_eq!(mesh.heard(leaf), "LS+ far|LS+ q g 4|");
    mesh.tell(leaf, "LMSG own 0||LMSG far 0||LMSG none 0||");
    assert_eq!(
        [sibling, other].map(|leaf| mesh.heard(leaf)),
        ["LS+ far|LS+ q g 4|", "LMSG far 0||"]
    );

    mesh.say(client, "UNSUB 1|UNSUB 2|");
    mesh.routers[1].remove(other.1);
    mesh.settle();
    assert_eq!(mesh.heard(leaf), "LS- a|LS+ q g 3|LS- far|LS- q g|");
    mesh.link(1, 0);
    let late = mesh.spoke_as(0, r#""cluster":"G","#, &User::default());
    let mut lines = Vec::from_iter(mesh.heard(late).split_terminator('|').map(String::from));
    lines.sort();
    assert_eq!(lines, ["LS+ orders.*", "LS+ own", "LS+ q g 5"]);
}

#[test]
fn a_server_speaks_to_its_hub_for_itself_alone() {
    let mut mesh = Mesh::open(2);
    let clients = [0, 1].map(|at| mesh.client(at, &format!("SUB both 1|SUB n{at} 2|")));
    let hubs = [0, 1].map(|at| mesh.hub(at, Remote::default(), ""));
    assert_eq!(hubs.map(|hub| mesh.heard(hub)), ["LS+ both|LS+ n0|", "LS+ both|LS+ n1|"]);
    hubs.into_iter().for_each(|hub| mesh.tell(hub, "LS+ both|LMSG both 0||"));
    assert_eq!(clients.map(|client| mesh.read(client)), ["MSG both 1 0||"; 2]);
    mesh.say(clients[0], "PUB both 0||");
    assert_eq!(hubs.map(|hub| mesh.heard(hub)), ["LMSG both 0||", ""]);
    // The hub would close the connection.
    mesh.say(clients[0], &format!("PUB both 101|{}|", "x".repeat(101)));
    assert_eq!(mesh.heard(hubs[0]), "");
    assert!(mesh.routers[0].take_denials()[0].contains("exceeds the other side's limit, 100"));
}

#[test]
fn a_queue_group_prefers_the_cluster_and_then_follows_the_weights() {
    let mut mesh = Mesh::open(2);
    let (publisher, member) = (mesh.client(0, ""), mesh.client(1, "SUB q g 1|"));
    let leaves = [mesh.spoke(0, "E", "LS+ q g 9|"), mesh.spoke(1, "F", "LS+ q g 1|")];
    let counts = |mesh: &mut Mesh| {
        mesh.say(publisher, &"PUB q 0||".repeat(1000));
        [member, leaves[0], leaves[1]].map(|at| mesh.read(at).matches("MSG q ").count())
    };
    assert_eq!(counts(&mut mesh), [1000, 0, 0]);
    mesh.say(member, "UNSUB 1|");
    let [_, heavy, light] = counts(&mut mesh);
    assert!(heavy + light == 1000 && (50..150).contains(&light), "{heavy} and {light}");
    mesh.tell(leaves[0], "LMSG q ^ g 0||");
    assert_eq!(leaves.map(|leaf| mesh.heard(leaf)), ["", "LMSG q | g 0||"]);
}

#[test]
fn both_sides_permissions_hold_in_both_directions() {
    let mut mesh = Mesh::open(1);
    let client = mesh.client(0, "SUB up.* 1|SUB secret 2|SUB > 3|");
    let leaf = mesh.spoke_as(0, r#""deny_pub":["down.unwanted"],"#, &restricted("up.>", "down.>"));
    let handshake = mesh.read(leaf);
    let info = json_after(&handshake, "INFO ");
    assert_eq!(
        [&info["export"]["allow"], &info["import"]["allow"]],
        [&json!(["up.>"]), &json!(["down.>"])]
    );
    assert_eq!(traffic(&handshake), "LS+ up.*|LS+ >|");
    mesh.tell(leaf, "LS+ >|");
    mesh.say(client, "PUB down.a 0||PUB down.unwanted 0||PUB secret 0||");
    assert_eq!(mesh.heard(leaf), "LMSG down.a 0||");
    assert_eq!(
        mesh.say(leaf, "LMSG secret 0||"),
        "-ERR 'Permissions Violation for Publish to \"secret\"'|"
    );
    assert_eq!((&*mesh.read(client), mesh.closed(leaf)), ("", Some("Protocol Violation")));

    let remote = Remote {
        deny_imports: vec!["up.b".into()],
        deny_exports: vec!["b".into()],
        ..Remote::default()
    };
    let hub = mesh.hub(0, remote, r#""import":{"allow":["up.>"]},"export":{"deny":["c"]},"#);
    let handshake = mesh.read(hub);
    assert_eq!(json_after(&handshake, "CONNECT ")["deny_pub"], json!(["up.b"]));
    assert_eq!(traffic(&handshake), "LS+ up.*|LS+ >|");
    mesh.say(client, "UNSUB 3|");
    mesh.tell(hub, "LS+ *|LMSG up.a 0||LMSG up.b 0||LMSG secret 0||");
    assert_eq!(mesh.say(client, "PUB a 0||PUB b 0||PUB c 0||"), "MSG up.a 1 0||");
    assert_eq!(mesh.heard(hub), "LS- >|LMSG a 0||");
}

#[test]
fn each_side_tells_its_limit_on_messages_and_keeps_to_the_others() {
    let mut mesh = Mesh::open(1);
    let (client, mut user) = (mesh.client(0, ""), User::default());
    user.max_payload = Some(5);
    let leaf = mesh.spoke_as(0, r#""jetwake_max_message":2,"#, &user);
    assert_eq!(json_after(&mesh.read(leaf), "INFO ")["jetwake_max_message"], 5);
    let hub = mesh.hub(0, Remote::default(), r#""max_payload":1,"jetwake_max_message":3,"#);
    assert_eq!(json_after(&mesh.read(hub), "CONNECT ")["jetwake_max_message"], 2 << 20);
    mesh.tell(leaf, "LS+ a|");
    mesh.tell(hub, "LS+ b|");
    mesh.say(client, "PUB a 2|12|PUB a 3|123|PUB b 3|123|PUB b 4|1234|");
    assert_eq!([mesh.heard(leaf), mesh.heard(hub)], ["LS+ b|LMSG a 2|12|", "LS+ a|LMSG b 3|123|"]);
    assert_eq!(mesh.say(leaf, "LMSG a 6|"), "-ERR 'Maximum Payload Violation'|");
}

#[test]
fn a_spoke_leaves_the_rules_for_queue_groups_to_its_hub() {
    let mut mesh = Mesh::open(1);
    let client = mesh.client(0, "SUB a 1|SUB a g 2|SUB b 3|");
    let hub = mesh.hub(0, Remote::default(), r#""import":{"allow":["a g","b"],"deny":["b g"]},"#);
    // nats-server would end a connection that subscribes to `a`.
    assert_eq!(mesh.heard(hub), "LS+ b|");
    mesh.tell(hub, "LMSG b 0||");
    assert_eq!(mesh.read(client), "MSG b 3 0||");
}

#[test]
fn a_reply_subject_cannot_reach_a_stream_that_the_leaf_may_not() {
    let mut mesh = Mesh::open(1);
    mesh.node_subscribes(0, "up.*", "");
    mesh.node_subscribes(0, "secret", "");
    let leaf = mesh.spoke_as(0, "", &restricted("up.>", ">"));
    mesh.tell(leaf, "LMSG up.a secret 0||LMSG up.b inbox 0||");
    assert_eq!(
        Vec::from_iter(mesh.node_messages(0).into_iter().map(|message| message.subject)),
        ["up.b"]
    );
}

#[test]
fn jetstream_crosses_only_under_its_domain() {
    let mut mesh = Mesh::open(1);
    mesh.routers[0].identity.domain = "hub".into();
    mesh.node_subscribes(0, "$JS.hub.API.STREAM.>", "");
    mesh.node_subscribes(0, "$KV.B.>", "");
    let leaf = mesh.spoke_as(0, "", &User::default());
    let wanted = mesh.heard(leaf);
    assert!(
        wanted.split_terminator('|').all(|line| line.starts_with("LS+ $JS.hub.API.")),
        "{wanted}"
    );
    mesh.tell(leaf, "LS+ >|LMSG $JS.API.STREAM.INFO.A r 0||LMSG $JS.hub.API.STREAM.INFO.B r 0||LMSG $JS.hub.API.$KV.B.k 0||");
    let subjects = Vec::from_iter(mesh.node_messages(0).into_iter().map(|message| message.subject));
    assert_eq!(subjects, ["$JS.hub.API.STREAM.INFO.B", "$KV.B.k"]);
    let client =
        mesh.client(0, "PUB $JS.API.STREAM.INFO.A 0||PUB $JS.hub.API.INFO 0||PUB $KV.B.k 0||");
    mesh.say(client, "PUB $JS.edge.API.INFO 0||");
    let message = ClientMessage {
        subject: "$KV.B.k".into(),
        reply: "$JS.ACK.1".into(),
        ..ClientMessage::default()
    };
    mesh.perform(0, &ClientCommand::Deliver { to: "inbox".into(), queue: "".into(), message });
    assert_eq!(mesh.heard(leaf), "LMSG $JS.edge.API.INFO 0||LMSG inbox $JS.ACK.1@$KV.B.k 0||");
}

#[test]
fn one_server_of_a_spokes_cluster_takes_a_direct_get_for_all() {
    let mut mesh = Mesh::open(2);
    mesh.routers.iter_mut().for_each(|router| router.identity.domain = "edge".into());
    mesh.node_subscribes(1, "$JS.edge.API.DIRECT.GET.S", "_sys_");
    let hub = mesh.hub(0, Remote::default(), "");
    assert!(mesh.heard(hub).contains("LS+ $JS.edge.API.DIRECT.> _sys_ 1|"));
    mesh.tell(
        hub,
        "LMSG $JS.edge.API.DIRECT.GET.S + r _sys_ 0||LMSG $JS.edge.API.DIRECT.GET.S r 0||",
    );
    assert_eq!(mesh.node_messages(1).len(), 1);
}

#[test]
fn a_loop_and_a_wish_to_join_the_meta_group_end_the_connection() {
    let mut mesh = Mesh::open(1);
    let leaf = mesh.spoke_as(0, "", &User::default());
    let own =
        mesh.read(leaf).split('|').find(|line| line.starts_with("LS+ $LDS.")).unwrap().to_owned();
    let hub = mesh.hub(0, Remote::default(), "");
    assert!(
        mesh.say(hub, &format!("{own}|"))
            .contains("-ERR 'Loop detected for leafnode account=\"$G\".")
    );
    assert_eq!(
        mesh.routers[0].connection(hub.1).unwrap().leaf().unwrap().retry_delay,
        Duration::from_secs(30)
    );

    let system = mesh.spoke_as(0, "", &User { role: Role::System, ..User::default() });
    assert!(!mesh.say(system, "LS+ $SYS.REQ.SERVER.PING|").contains("-ERR"));
    assert!(
        mesh.say(system, "LS+ $NRG.V._meta_|").contains("give it a JetStream domain of its own")
    );
    assert_eq!([leaf, hub, system].map(|at| mesh.closed(at).is_some()), [false, true, true]);
}

#[test]
fn a_ring_ends_its_newer_connection_whichever_shows_it() {
    for order in [[0, 1], [1, 0]] {
        let mut mesh = Mesh::open(1);
        let leaves = ["B", "C"].map(|name| {
            mesh.spoke_as(0, &format!(r#""name":"{name}","cluster":"{name}","#), &User::default())
        });
        order.into_iter().for_each(|at| mesh.tell(leaves[at], "LS+ $LDS.far|"));
        assert_eq!(leaves.map(|at| mesh.closed(at).is_some()), [false, true]);
    }
}

#[test]
fn a_new_connection_replaces_the_old_one_and_an_account_limits_them_in_the_cluster() {
    let mut mesh = Mesh::open(2);
    let named = |name| format!(r#""name":"{name}","remote_account":"$G","#);
    let [old, new] = [(); 2].map(|()| mesh.spoke_as(0, &named("e1"), &User::default()));
    assert_eq!(
        [old, new].map(|leaf| mesh.closed(leaf)),
        [Some("Duplicate Remote LeafNode Connection"), None]
    );
    mesh.routers.iter_mut().for_each(|router| router.limit_leaves([("$G", 1)]));
    mesh.settle();
    let (further, client) = (mesh.spoke_as(1, &named("e2"), &User::default()), mesh.client(1, ""));
    assert_eq!([new, further, client].map(|at| mesh.closed(at).is_some()), [false, true, false]);
}

#[test]
fn a_leaf_that_stops_reading_slows_no_publisher_and_leaves_no_memory() {
    let limits = Limits { max_pending: 8 << 20, ..Limits::default() };
    let mut mesh = Mesh::new(1, &limits, false);
    let publisher = mesh.client(0, "SUB own 1|");
    let before = mesh.routers[0].counters().client_memory;
    let leaf = mesh.spoke(0, "E", "LS+ a|");
    let mut publish = |now| mesh.routers[0].receive(now, publisher.1, megabyte("a").as_bytes());
    assert_eq!([(); 7].map(|()| publish(NOW)).last(), Some(&true));
    assert_eq!([(); 2].map(|()| publish(NOW + Duration::from_secs(1))), [false; 2]);
    assert_eq!(mesh.closed(leaf), Some("Slow Consumer (Pending Bytes)"));
    let router = &mesh.routers[0];
    assert_eq!(
        (router.counters().client_memory, router.branches.bytes(), router.table.entries.len()),
        (before, 0, 1)
    );
}

#[test]
fn a_trace_goes_on_behind_a_leaf_and_a_dry_run_reaches_none_that_would_deliver_it() {
    let mut mesh = Mesh::open(2);
    let client = mesh.client(0, "SUB trace 1|");
    let new = mesh.spoke(1, "E", "LS+ a|");
    let old = mesh.spoke_as(1, r#""protocol":2,"#, &User::default());
    mesh.say(old, "LS+ a|");
    mesh.read(new);
    let header = "NATS/1.0|Nats-Trace-Dest: trace|Nats-Trace-Only: true||";
    let size = header.len() + header.matches('|').count();
    let events = mesh.say(client, &format!("HPUB a {size} {size}|{header}|"));
    assert!(
        events.contains("does not support message tracing") && events.contains(r#""hop":"1.1""#),
        "{events}"
    );
    assert!(mesh.heard(new).contains("|Nats-Trace-Hop: 1.1|"));
    assert_eq!(mesh.heard(old), "");
}
