//! A right that ends takes with it what has begun under it.

use super::imports::{NEXT, Subjects};
use super::*;
use crate::SharingKind::Service;
use crate::revocations::puller_of;
use crate::{Destination, Mapping, ResponseType};

pub(super) const PULL_AGAIN: &str = "HMSG r 1 34 34|NATS/1.0 409 Leadership Change|||";

/// A user of `B` that may not publish to a subject.
pub(super) fn denied(subject: &str) -> User {
    let mut user = user_of("B");
    user.permissions.publish.deny = vec![subject.into()];
    user
}

fn hold(subject: &'static str) -> ClientCommand {
    ClientCommand::Hold { name: "G".into(), subjects: vec![subject.into()] }
}

/// The ways in which the right of a client of `B` to publish to a subject can end, or stay.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Change {
    Nothing,
    OtherDenial,
    Denial,
    Refusal,
    Expiry,
    LeavesAfterReload,
    LeavesBeforeReload,
    LeavesBeforeOtherReload,
    LeavesBeforeExpiry,
}

const CHANGES: [Change; 9] = [
    Change::Nothing,
    Change::OtherDenial,
    Change::Denial,
    Change::Refusal,
    Change::Expiry,
    Change::LeavesAfterReload,
    Change::LeavesBeforeReload,
    Change::LeavesBeforeOtherReload,
    Change::LeavesBeforeExpiry,
];
const LIFETIME: Duration = Duration::from_secs(1);

impl Change {
    const fn keeps_right(self) -> bool {
        matches!(self, Self::Nothing | Self::OtherDenial | Self::LeavesBeforeOtherReload)
    }
}

impl Mesh {
    pub(super) fn reload(&mut self, at: usize) {
        self.reload_keeping(at, false);
    }

    fn reload_keeping(&mut self, at: usize, keeps_users: bool) {
        let router = &mut self.routers[at];
        router.reconfigure(router.identity().clone(), router.limits().clone(), |_, _| keeps_users);
    }

    /// A client of `B` on the first server, whose user expires.
    fn mortal(&mut self, first: &str) -> At {
        let client = self.login(0, &User { expires: Some(NOW + LIFETIME), ..user_of("B") });
        assert_eq!(self.say(client, first), "");
        client
    }

    fn undergo(&mut self, change: Change, client: At, subject: &str) {
        use Change::{LeavesBeforeExpiry, LeavesBeforeOtherReload, LeavesBeforeReload};
        if matches!(change, LeavesBeforeReload | LeavesBeforeOtherReload | LeavesBeforeExpiry) {
            self.routers[0].close(client.1, "Client Closed");
        }
        if !matches!(change, Change::Expiry | LeavesBeforeExpiry) {
            self.reload_keeping(0, change == LeavesBeforeOtherReload);
        }
        match change {
            Change::Nothing => self.admit(client, Some(&user_of("B"))),
            Change::OtherDenial => self.admit(client, Some(&denied("other"))),
            Change::Denial => self.admit(client, Some(&denied(subject))),
            Change::Refusal => self.admit(client, None),
            Change::Expiry | LeavesBeforeExpiry => self.routers[0].expire(NOW + LIFETIME),
            Change::LeavesAfterReload => self.routers[0].close(client.1, "Client Closed"),
            LeavesBeforeReload | LeavesBeforeOtherReload => {}
        }
        self.settle();
    }
}

#[test]
fn a_held_message_needs_its_senders_right_when_it_is_released() {
    for change in CHANGES {
        let mut mesh = Mesh::sharing(&Subjects::one(Service, "v", "w"));
        mesh.node_subscribes_in(1, "A", "v");
        mesh.node_does(1, "A", hold("v"));
        let client = mesh.mortal("PUB w 0||");
        mesh.undergo(change, client, "w");
        mesh.node_does(1, "A", ClientCommand::Release("G".into()));
        assert_eq!(
            mesh.node_messages_in(1, "A").len(),
            usize::from(change.keeps_right()),
            "{change:?}"
        );
        assert!(!mesh.routers[0].has_held_messages());
    }
}

#[test]
fn a_held_message_needs_its_import_but_not_its_senders_connection() {
    for (after, is_stored) in [("v", true), ("elsewhere", false)] {
        let mut mesh = Mesh::sharing(&Subjects::one(Service, "v", "w"));
        mesh.node_subscribes_in(1, "A", "v");
        mesh.node_does(1, "A", hold("v"));
        let client = mesh.member(0, "B", "PUB w 0||");
        mesh.routers[0].remove(client.1);
        mesh.share(&Subjects::one(Service, after, "w"));
        mesh.node_does(1, "A", ClientCommand::Release("G".into()));
        assert_eq!(mesh.node_messages_in(1, "A").len(), usize::from(is_stored), "{after}");
    }
}

#[test]
fn a_released_message_waits_for_the_check_of_its_sender_and_keeps_its_order() {
    for (user, expected) in [(user_of("B"), "12"), (denied("a"), "2")] {
        let mut mesh = Mesh::sharing(&Subjects::default());
        mesh.node_subscribes_in(1, "B", "*");
        mesh.node_does(1, "B", hold("a"));
        let client = mesh.member(0, "B", "PUB a 1|1|");
        mesh.reload(0);
        mesh.say(client, "PUB b 1|2|");
        mesh.node_does(1, "B", ClientCommand::Release("G".into()));
        assert_eq!(mesh.node_messages_in(1, "B"), []);
        mesh.admit(client, Some(&user));
        mesh.settle();
        let payloads: Vec<_> =
            mesh.node_messages_in(1, "B").into_iter().flat_map(|message| message.payload).collect();
        assert_eq!(payloads, expected.as_bytes());
    }
}

#[test]
fn a_response_needs_the_right_of_its_requester() {
    for change in CHANGES {
        let mut mesh = Mesh::sharing(&Subjects::one(Service, "v", "w"));
        let service = mesh.member(1, "A", "SUB v 1|");
        let reader = mesh.member(1, "B", "SUB r 1|");
        let client = mesh.mortal("PUB w r 0||");
        let reply = mesh.reply_of(service);
        mesh.undergo(change, client, "w");
        mesh.say(service, &format!("PUB {reply} 2|ok|"));
        assert_eq!(mesh.read(reader).contains("ok"), change.keeps_right(), "{change:?}");
    }
}

#[test]
fn a_reload_ends_the_pulls_through_a_removed_import_and_no_others() {
    const OTHER: &str = "$JS.API.CONSUMER.MSG.NEXT.S.OTHER";
    let importing = |all: &[&str]| {
        let mut subjects = Subjects::default();
        for subject in all {
            subjects.link(Service, ["A", subject], ["B", subject]).response_type =
                ResponseType::Stream;
        }
        subjects
    };
    let mut mesh = Mesh::sharing(&importing(&[NEXT, OTHER]));
    mesh.node_subscribes_in(1, "A", "$JS.API.CONSUMER.MSG.NEXT.>");
    let client = mesh.member(0, "B", &format!("SUB r 1|PUB {NEXT} r 0||PUB {OTHER} r 0||"));
    let pulls = mesh.node_messages_in(1, "A");
    mesh.share(&importing(&[OTHER]));
    assert_eq!(mesh.read(client), PULL_AGAIN);
    let lost =
        ClientEvent::Interest { subject: pulls[0].reply.clone(), queue: "".into(), present: false };
    assert_eq!(mesh.node_events_in(1, "A"), [lost]);
    for (pull, stored) in pulls.iter().zip(["removed", "kept"]) {
        let message = message(stored.as_bytes());
        mesh.node_does(
            1,
            "A",
            ClientCommand::Deliver { to: pull.reply.clone(), queue: "".into(), message },
        );
    }
    assert_eq!(mesh.read(client), "MSG kept 1 0||");
}

#[test]
fn the_nodes_end_the_pulls_of_a_client_whose_rights_change() {
    for change in CHANGES {
        for pull in [&format!("PUB {NEXT} r 0||"), "PUB $JS.ACK.S.C.1.2.3.4.5 r 4|+NXT|"] {
            let mut mesh = Mesh::sharing(&Subjects::default());
            mesh.node_subscribes_in(1, "B", "$JS.>");
            let reader = mesh.member(1, "B", "SUB r 1|");
            let client = mesh.mortal(pull);
            let (request, number) = number_of_pull(&mut mesh, 1);
            let revocation = ClientEvent::RevokePulls(number..=number);
            mesh.undergo(change, client, "$JS.>");
            let is_revoked = !change.keeps_right();
            assert_eq!(mesh.node_events_in(1, "B").contains(&revocation), is_revoked, "{change:?}");

            // The consumer's leader may have been passing the pull on.
            mesh.node_does(1, "B", ClientCommand::Reroute(request));
            assert_eq!(mesh.node_messages_in(1, "B").is_empty(), is_revoked, "{change:?}");
            assert_eq!(mesh.read(reader) == PULL_AGAIN, is_revoked, "{change:?}");
        }
    }
}

#[test]
fn a_user_that_connects_often_has_one_number_and_too_many_others_lose_theirs() {
    let mut mesh = Mesh::sharing(&Subjects::default());
    mesh.node_subscribes_in(1, "B", "$JS.>");
    let mut visit = |name: &str| {
        let client = mesh.login(0, &User { name: name.into(), ..user_of("B") });
        mesh.say(client, &format!("PUB {NEXT} r 0||"));
        mesh.routers[0].remove(client.1);
        mesh.settle();
        let events = mesh.node_events_in(1, "B");
        events.iter().filter(|event| matches!(event, ClientEvent::RevokePulls(_))).count()
    };
    assert_eq!((0..2100).map(|_| visit("same")).sum::<usize>(), 0);
    assert!((0..2100).map(|number| visit(&number.to_string())).sum::<usize>() > 0);
}

#[test]
fn other_permissions_drop_only_the_withheld_deliveries_of_denied_pulls() {
    for (subject, expected) in [("other", ["C", "PUSH"].as_slice()), ("$JS.>", &["PUSH"])] {
        let mut mesh = Mesh::sharing(&Subjects::default());
        mesh.node_subscribes_in(1, "B", NEXT);
        let client = mesh.member(0, "B", &format!("SUB r 1|PUB {NEXT} r 0||"));
        mesh.reload(0);
        for consumer in ["C", "PUSH"] {
            let reply = format!("$JS.ACK.S.{consumer}.1.2.3.4.5").into();
            let message = ClientMessage { reply, ..message(consumer.as_bytes()) };
            mesh.node_does(
                1,
                "B",
                ClientCommand::Deliver { to: "r".into(), queue: "".into(), message },
            );
        }
        mesh.admit(client, Some(&denied(subject)));
        let output = mesh.read(client);
        let shown =
            output.split('|').filter_map(|line| line.strip_prefix("MSG ")?.split(' ').next());
        assert_eq!(Vec::from_iter(shown), expected);
    }
}

#[test]
fn a_pull_through_an_import_ends_when_a_mapping_leads_it_elsewhere() {
    let mapping_to = |destination: &str| {
        let mut subjects = Subjects::default();
        subjects.link(Service, ["A", "next"], ["B", "next"]).response_type = ResponseType::Stream;
        let mapping =
            Mapping { source: "next".into(), destinations: vec![Destination::new(destination)] };
        subjects.of("A").mappings.push(mapping);
        subjects
    };
    for (after, expected) in [(NEXT, ""), ("elsewhere", PULL_AGAIN)] {
        let mut mesh = Mesh::sharing(&mapping_to(NEXT));
        mesh.node_subscribes_in(1, "A", NEXT);
        let client = mesh.member(0, "B", "SUB r 1|PUB next r 0||");
        mesh.share(&mapping_to(after));
        assert_eq!(mesh.read(client), expected);
    }
}

/// The number in the header of the only message for a node.
fn number_of_pull(mesh: &mut Mesh, at: usize) -> (ClientMessage, u64) {
    let request = mesh.node_messages_in(at, "B").remove(0);
    let number = puller_of(&request.header).expect("the pull has a number");
    (request, number)
}

#[test]
fn a_pull_that_a_leader_passes_on_before_it_learns_of_the_revocation_ends_at_its_successor() {
    let mut mesh = Mesh::new(3, &Limits::default(), true);
    mesh.node_subscribes_in(1, "B", NEXT);
    let reader = mesh.member(2, "B", "SUB r 1|");
    let client = mesh.mortal(&format!("PUB {NEXT} r 0||"));
    let (request, _) = number_of_pull(&mut mesh, 1);
    mesh.node_does(1, "B", ClientCommand::Unsubscribe { subject: NEXT.into(), queue: "".into() });
    mesh.node_subscribes_in(2, "B", NEXT);
    mesh.routes.retain(|[one, other]| (one.0, other.0) != (1, 0));
    mesh.undergo(Change::Refusal, client, NEXT);
    mesh.node_does(1, "B", ClientCommand::Reroute(request));
    assert_eq!(mesh.node_messages_in(2, "B"), []);
    assert_eq!(mesh.read(reader), PULL_AGAIN);
}

#[test]
fn a_pull_ends_although_the_route_to_its_consumer_is_down_at_the_revocation() {
    for (returns, reloads, expected) in [
        (true, true, [true, false]),
        (true, false, [true, false]),
        (false, true, [true, true]),
        (false, false, [false, false]),
    ] {
        let mut mesh = Mesh::new(2, &Limits::default(), true);
        mesh.node_subscribes_in(1, "B", NEXT);
        let [revoked, _] = ["a", "b"].map(|inbox| mesh.mortal(&format!("PUB {NEXT} {inbox} 0||")));
        let pulls = mesh.node_messages_in(1, "B");
        for (at, id) in mesh.routes.remove(0) {
            mesh.routers[at].remove(id);
        }
        mesh.routers[0].expel(revoked.1, "Authorization Violation");
        if returns {
            mesh.link(1, 0);
        }
        if reloads {
            mesh.reload(1);
        }
        mesh.routers[1].expire(NOW + Duration::from_secs(2));
        let events = mesh.node_events_in(1, "B");
        let is_ended = |pull: &ClientMessage| {
            let number = puller_of(&pull.header).unwrap();
            events.iter().any(
                |event| matches!(event, ClientEvent::RevokePulls(all) if all.contains(&number)),
            )
        };
        assert_eq!(Vec::from_iter(pulls.iter().map(is_ended)), expected, "{returns} {reloads}");
    }
}

#[test]
fn a_connection_gets_nothing_during_its_check_and_then_what_its_new_user_may_have() {
    let mut restricted = user_of("B");
    restricted.permissions.subscribe.deny = vec!["a".into()];
    for (user, to_client, to_leaf) in [
        (Some(user_of("B")), "MSG a 1 0||MSG b 1 0||", "LMSG a 0||LMSG b 0||"),
        (Some(restricted), "MSG b 1 0||", ""),
        (None, "-ERR 'Authorization Violation'|", "-ERR 'Authorization Violation'|"),
    ] {
        let mut mesh = Mesh::sharing(&Subjects::default());
        let client = mesh.member(0, "B", "SUB * 1|");
        let leaf = mesh.spoke_as(0, "", &user_of("B"));
        mesh.say(leaf, "LS+ *|");
        mesh.reload(0);
        mesh.member(1, "B", "PUB a 0||PUB b 0||");
        assert_eq!([client, leaf].map(|receiver| mesh.read(receiver)), ["", ""]);
        mesh.admit(leaf, user.as_ref());
        assert_eq!(mesh.heard(leaf), to_leaf);
        mesh.admit(client, user.as_ref());
        assert_eq!(mesh.read(client), to_client);
    }
}

#[test]
fn withheld_messages_count_against_the_limit_on_pending_bytes() {
    let limits = Limits { max_pending: 1_500_000, ..Limits::default() };
    let mut mesh = Mesh::new(2, &limits, true);
    let [reader, publisher] = [0, 1].map(|at| mesh.member(at, "B", ""));
    mesh.say(reader, "SUB a 1|");
    mesh.reload(0);
    let closed = [(); 2].map(|()| {
        mesh.say(publisher, &megabyte("a"));
        mesh.closed(reader)
    });
    assert_eq!(closed, [None, Some("Slow Consumer (Pending Bytes)")]);
    assert_eq!(mesh.routers[0].counters().client_memory, 0);
}

#[test]
fn a_leafs_pull_outlasts_a_change_of_other_permissions() {
    for denial in [NEXT, "other"] {
        let mut mesh = Mesh::new(1, &Limits::default(), true);
        mesh.routers[0].identity.domain = "here".into();
        mesh.node_subscribes_in(0, "B", NEXT);
        let leaf = mesh.spoke_as(0, "", &user_of("B"));
        let subject = NEXT.replace("$JS.", "$JS.here.");
        mesh.say(leaf, &format!("LMSG {subject} r 0||"));
        assert_eq!(mesh.node_messages_in(0, "B").len(), 1);
        mesh.reload(0);
        mesh.admit(leaf, Some(&denied(if denial == NEXT { "$JS.>" } else { denial })));
        assert_eq!(mesh.closed(leaf), Some("Permissions Changed"));
        let is_revocation = |event: &ClientEvent| matches!(event, ClientEvent::RevokePulls(_));
        assert_eq!(mesh.node_events_in(0, "B").iter().any(is_revocation), denial == NEXT);
    }
}
