//! The receivers that a message must not reach, whatever they subscribe to.

use super::imports::Subjects;
use super::*;
use crate::SharingKind::{Service, Stream};
use crate::{Destination, Mapping, Remote};

const ACK: &str = "$JS.ACK.S.C.1.2.3.4.5";
const GATEWAY: &str = "_GR_.aaaaaa.bbbbbb.";
const AUTH: &str = "$SYS.REQ.USER.AUTH";

impl Mesh {
    pub(super) fn node_subscribes_in(&mut self, at: usize, account: &str, subject: &'static str) {
        let subscribe = ClientCommand::Subscribe { subject: subject.into(), queue: "".into() };
        self.node_does(at, account, subscribe);
    }

    pub(super) fn node_events_in(&mut self, at: usize, account: &str) -> Vec<ClientEvent> {
        let number = self.number(at, account);
        std::iter::from_fn(|| self.routers[at].node_event(number)).collect()
    }

    pub(super) fn node_messages_in(&mut self, at: usize, account: &str) -> Vec<ClientMessage> {
        let messages =
            self.node_events_in(at, account).into_iter().filter_map(|event| match event {
                ClientEvent::Message(message) => Some(message),
                _ => None,
            });
        messages.collect()
    }

    /// Whether a leaf connection has got a message since it was last read.
    fn has_got_message(&mut self, leaf: At) -> bool {
        self.read(leaf).contains("MSG ")
    }
}

#[test]
fn a_held_delivery_goes_on_to_its_deliver_subject() {
    let mut mesh = Mesh::sharing(&Subjects::one(Service, "inbound", "inbound"));
    mesh.node_subscribes_in(1, "A", "inbound");
    mesh.node_subscribes_in(1, "A", "ledger.>");
    let leaf = mesh.spoke_as(0, "", &user_of("B"));
    let hold = ClientCommand::Hold { name: "G".into(), subjects: vec!["inbound".into()] };
    mesh.node_does(1, "A", hold);
    mesh.tell(leaf, &format!("LMSG inbound {ACK}@ledger.entry 0||"));
    assert_eq!(mesh.node_messages_in(1, "A"), []);
    mesh.node_does(1, "A", ClientCommand::Release("G".into()));
    let reply = format!("{ACK}@ledger.entry").into();
    let header = "NATS/1.0\r\nNats-Request-Info: {\"acc\":\"B\"}\r\n\r\n".into();
    let expected = ClientMessage { reply, header, ..message(b"inbound") };
    assert_eq!(mesh.node_messages_in(1, "A"), [expected]);
}

#[test]
fn an_isolated_leaf_gets_nothing_that_another_leaf_has_published() {
    for at in [0, 1] {
        let mut subjects = Subjects::one(Stream, "events", "imported");
        subjects.link(Service, ["B", "service"], ["A", "asked"]);
        let mut mesh = Mesh::sharing(&subjects);
        let sender = mesh.spoke_as(0, "", &user_of("A"));
        let [same, other] =
            ["A", "B"].map(|account| mesh.spoke_as(at, r#""isolate":true,"#, &user_of(account)));
        for leaf in [same, other] {
            mesh.tell(leaf, "LS+ >|LS+ events q 1|");
        }
        mesh.tell(
            sender,
            &format!("LMSG events 0||LMSG events ^ q 0||LMSG events {ACK}@stored 0||"),
        );
        assert_eq!([same, other].map(|leaf| mesh.has_got_message(leaf)), [false, false]);

        // As in nats-server, a request that has crossed is the hub's own.
        mesh.tell(sender, "LMSG asked 0||");
        assert_eq!([same, other].map(|leaf| mesh.has_got_message(leaf)), [false, true]);
        mesh.member(0, "A", "PUB events 0||");
        assert_eq!([same, other].map(|leaf| mesh.has_got_message(leaf)), [true, true]);
    }
}

#[test]
fn a_reload_that_turns_isolation_on_applies_to_the_open_leaves() {
    let mut mesh = Mesh::open(1);
    let [sender, receiver] = ["north", "south"].map(|cluster| mesh.spoke(0, cluster, "LS+ >|"));
    mesh.routers[0].identity.leaves.isolates = true;
    mesh.tell(sender, "LMSG a 0||");
    assert!(!mesh.has_got_message(receiver));
}

/// The account `A` has a callout. `B` imports all of it as a stream and as a service.
fn with_callout() -> Mesh {
    let mut subjects = Subjects::one(Stream, ">", "seen.>");
    subjects.link(Service, ["A", ">"], ["B", "sent.>"]);
    subjects.of("A").has_callout = true;
    Mesh::sharing(&subjects)
}

fn auth_user() -> User {
    User { is_auth_user: true, ..user_of("A") }
}

#[test]
fn the_messages_of_a_callout_reach_only_its_auth_users() {
    for at in [0, 1] {
        let mut mesh = with_callout();
        mesh.node_subscribes_in(at, "A", ">");
        let others = ["A", "B"].map(|account| mesh.member(at, account, "SUB > 1|SUB > q 2|"));
        let [own_leaf, other_leaf] =
            [auth_user(), user_of("A")].map(|user| mesh.spoke_as(at, "", &user));
        for leaf in [own_leaf, other_leaf] {
            mesh.tell(leaf, "LS+ >|");
        }
        let service = mesh.login(at, &auth_user());
        mesh.say(service, &format!("SUB {AUTH} q 1|"));
        let internal = User { is_internal: true, ..user_of("A") };
        let server = (0, mesh.routers[0].accept_as(NOW, internal.into()));
        mesh.say(server, &format!("SUB $SYS._INBOX.a 1|PUB {AUTH} $SYS._INBOX.a 6|secret|"));

        assert_eq!(mesh.read(service), format!("MSG {AUTH} 1 $SYS._INBOX.a 6|secret|"));
        mesh.say(service, "PUB $SYS._INBOX.a 3|jwt|");
        assert_eq!(mesh.read(server), "MSG $SYS._INBOX.a 1 3|jwt|");
        assert_eq!([own_leaf, other_leaf].map(|leaf| mesh.has_got_message(leaf)), [true, false]);
        assert_eq!(others.map(|client| mesh.read(client)), ["", ""]);
        assert_eq!(mesh.node_messages_in(at, "A"), []);
    }
}

#[test]
fn a_server_behind_the_leaf_connection_of_an_auth_user_can_ask_the_service() {
    let mut mesh = with_callout();
    let service = mesh.login(1, &auth_user());
    mesh.say(service, &format!("SUB {AUTH} 1|"));
    let leaf = mesh.spoke_as(0, "", &auth_user());
    mesh.tell(leaf, &format!("LS+ $SYS._INBOX.a|LMSG {AUTH} $SYS._INBOX.a 0||"));
    assert_eq!(mesh.read(service), format!("MSG {AUTH} 1 $SYS._INBOX.a 0||"));
    mesh.say(service, "PUB $SYS._INBOX.a 3|jwt|");
    assert!(mesh.has_got_message(leaf));
}

#[test]
fn nobody_else_can_send_to_the_subjects_of_a_callout() {
    let mut mesh = with_callout();
    let service = mesh.login(1, &auth_user());
    mesh.say(service, "SUB > 1|");
    let [own, importer] = ["A", "B"].map(|account| mesh.member(0, account, ""));
    let leaf = mesh.spoke_as(0, "", &user_of("A"));
    for subject in [AUTH, "$SYS._INBOX.a"] {
        assert!(mesh.say(own, &format!("PUB {subject} 0||")).contains("Permissions Violation"));
        assert!(mesh.say(own, &format!("SUB {subject} 9|")).contains("Permissions Violation"));
        mesh.say(importer, &format!("PUB sent.{subject} 0||"));
        mesh.tell(
            leaf,
            &format!("LMSG {subject} 0||LMSG {GATEWAY}{subject} 0||LMSG a {ACK}@{subject} 0||"),
        );
        mesh.node_does(0, "A", ClientCommand::Publish(message(subject.as_bytes())));
        assert_eq!(mesh.read(service), "", "{subject}");
    }
    assert!(mesh.say(service, &format!("PUB {AUTH} 0||")).contains("Permissions Violation"));
}

#[test]
fn the_prefix_of_a_gateway_passes_no_denial() {
    let mut mesh = Mesh::new(1, &Limits::default(), true);
    let mut user = User::default();
    user.permissions.publish.deny = vec!["secret".into()];
    user.permissions.subscribe.deny = vec!["hidden".into()];
    let hub = mesh.hub(0, Remote::default(), "");
    mesh.tell(hub, "LS+ _GR_.>|LS+ $GR.>|");
    let client = mesh.login(0, &user);
    for subject in [&format!("{GATEWAY}secret"), "$GR.aaaa.secret"] {
        assert!(mesh.say(client, &format!("PUB {subject} 0||")).contains("Permissions Violation"));
    }
    let leaf = mesh.spoke_as(0, "", &user);
    mesh.tell(leaf, &format!("LMSG {GATEWAY}{GATEWAY}secret 0||"));
    assert!(!mesh.has_got_message(hub));

    mesh.say(client, "SUB > 1|");
    mesh.tell(hub, &format!("LMSG {GATEWAY}hidden 0||LMSG a {GATEWAY}$JS.API.STREAM.DELETE.S 0||"));
    assert_eq!(mesh.read(client), "");
}

#[test]
fn a_responder_sees_no_gateway_and_its_response_passes_one() {
    let mut mesh = Mesh::new(1, &Limits::default(), true);
    let mut user = User::default();
    user.permissions.publish.allow = Some(vec!["_INBOX.>".into()]);
    let service = mesh.login(0, &user);
    mesh.say(service, "SUB price 1|");
    let hub = mesh.hub(0, Remote::default(), "");
    mesh.tell(hub, &format!("LS+ _GR_.>|LMSG price {GATEWAY}_INBOX.a 0||"));
    assert_eq!(mesh.read(service), "MSG price 1 _INBOX.a 0||");
    mesh.read(hub);
    assert_eq!(mesh.say(service, "PUB _INBOX.a 1|7|"), "");
    assert_eq!(mesh.heard(hub), format!("LMSG {GATEWAY}_INBOX.a 1|7|"));

    mesh.tell(hub, "LS+ _INBOX.a|");
    mesh.routers[0].receive(NOW + Duration::from_secs(2), service.1, b"PUB _INBOX.a 1\r\n8\r\n");
    assert_eq!(mesh.heard(hub), "LMSG _INBOX.a 1|8|");
}

#[test]
fn an_account_that_imports_the_information_on_jetstream_gets_no_responders_for_the_rest() {
    for (imported, expected) in
        [("$JS.API.INFO", "NATS/1.0 503"), ("$JS.API.STREAM.NAMES", "10039")]
    {
        let mut subjects = Subjects::default();
        subjects.link(Service, ["A", imported], ["CORE", imported]);
        let mut mesh = Mesh::sharing(&subjects);
        let client = mesh.member(0, "CORE", "SUB r 1|");
        let response = mesh.say(client, "PUB $JS.API.CONSUMER.INFO.S.C r 0||");
        assert!(response.contains(expected), "{imported}: {response}");
    }
}

#[test]
fn a_subject_that_its_mapping_makes_too_long_is_refused_with_an_error() {
    let copies = 30;
    let mut subjects = Subjects::one(Service, "m.*", "m.*");
    let destination = Destination::new(vec!["{{wildcard(1)}}"; copies].join("."));
    subjects
        .of("A")
        .mappings
        .push(Mapping { source: "m.*".into(), destinations: vec![destination] });
    let mut mesh = Mesh::sharing(&subjects);
    let publish = format!("PUB m.{} 0||", "x".repeat(usize::from(u16::MAX) / copies + 1));
    let [own, importer] = ["A", "B"].map(|account| mesh.member(0, account, ""));
    assert!(mesh.say(own, &publish).contains("its mapping gives a subject of over 65535 bytes"));
    mesh.say(importer, &publish);
    assert_eq!((mesh.closed(own), mesh.routers[0].take_denials().len()), (None, 2));
}
