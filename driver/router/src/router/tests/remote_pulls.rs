//! Pulls over a leaf connection end with a right on this side, and deliveries leave only with a right on the other.

use super::imports::Subjects;
use super::rights::{CHANGES, PULL_AGAIN, denied};
use super::*;
use crate::SharingKind::Service;
use crate::{Remote, ResponseType};

const REMOTE: &str = "$JS.far.API.CONSUMER.MSG.NEXT.S.C";
/// A pull under the API's own subject, and one that the other side imports under another.
const PULLS: [(&str, &str); 2] = [(REMOTE, ""), ("next", r#"{"Batch":9}"#)];

fn pull(subject: &str, inbox: &str, body: &str) -> String {
    format!("PUB {subject} {inbox} {}|{body}|", body.len())
}

impl Mesh {
    /// A leaf of `B` that subscribes to all pulls.
    fn far_side(&mut self, at: usize, user: &User) -> At {
        let leaf = self.spoke_as(at, "", user);
        self.say(leaf, "LS+ $JS.far.>|LS+ next|");
        leaf
    }

    /// Whether a client gets a delivery of a consumer behind a leaf connection.
    fn gets_from(&mut self, client: At, leaf: At, inbox: &str, consumer: &str) -> bool {
        self.read(client);
        self.say(leaf, &format!("LMSG {inbox} $JS.ACK.S.{consumer}.1.2.3.4.5@stored 0||"));
        self.read(client).contains("stored")
    }
}

#[test]
fn a_user_gets_nothing_for_a_remote_pull_whose_right_has_ended_on_any_server() {
    for change in CHANGES {
        for (subject, body) in PULLS {
            let mut mesh = Mesh::sharing(&Subjects::default());
            let leaf = mesh.far_side(1, &user_of("B"));
            let client = mesh.mortal(&pull(subject, "r", body));
            mesh.undergo(change, client, subject);
            let again = mesh.member(1, "B", "SUB r 1|");
            let gets = mesh.gets_from(again, leaf, "r", "C");
            assert_eq!(gets, change.keeps_right(), "{change:?} {subject}");

            mesh.say(again, &pull(subject, "r", body));
            assert!(mesh.gets_from(again, leaf, "r", "C"), "{change:?} {subject}");
        }
    }
}

#[test]
fn a_client_is_closed_only_if_it_loses_a_pull_over_a_leaf() {
    let local = "$JS.API.CONSUMER.MSG.NEXT.S.C";
    for (subject, user, is_closed) in [
        (REMOTE, denied(REMOTE), true),
        (REMOTE, user_of("B"), false),
        (local, denied(local), false),
        ("$JS.far.API.INFO", denied("$JS.>"), false),
    ] {
        let mut mesh = Mesh::sharing(&Subjects::default());
        let leaf = mesh.spoke_as(1, "", &user_of("B"));
        mesh.say(leaf, "LS+ $JS.>|");
        let client = mesh.member(0, "B", &format!("SUB r 1|PUB {subject} r 0||"));
        mesh.reload(0);
        mesh.admit(client, Some(&user));
        assert_eq!(mesh.closed(client), is_closed.then_some("Permissions Changed"), "{subject}");
    }
}

#[test]
fn an_ended_pull_takes_from_other_users_only_the_deliveries_of_its_own_consumer() {
    for (subject, consumer, gets) in
        [(REMOTE, "C", false), (REMOTE, "PUSH", true), ("next", "C", true)]
    {
        let mut mesh = Mesh::sharing(&Subjects::default());
        let leaf = mesh.far_side(1, &user_of("B"));
        let other = mesh.login(1, &User { name: "other".into(), ..user_of("B") });
        mesh.say(other, "SUB r 1|");
        let client = mesh.member(0, "B", &pull(subject, "r", "9"));
        mesh.reload(0);
        mesh.admit(client, None);
        mesh.settle();
        assert_eq!(mesh.read(other), if subject == REMOTE { PULL_AGAIN } else { "" });
        assert_eq!(mesh.gets_from(other, leaf, "r", consumer), gets, "{subject} {consumer}");
    }
}

#[test]
fn a_pull_ends_if_its_leaf_returns_without_the_right_to_get_it() {
    for (subject, body) in PULLS {
        for denial in [subject, "other"] {
            let mut mesh = Mesh::sharing(&Subjects::default());
            let before = mesh.far_side(0, &user_of("B"));
            let client = mesh.member(0, "B", &format!("SUB r 1|{}", pull(subject, "r", body)));
            mesh.routers[0].remove(before.1);
            let mut user = user_of("B");
            user.permissions.subscribe.deny = vec![denial.into()];
            let after = mesh.spoke_as(1, "", &user);
            assert_eq!(mesh.gets_from(client, after, "r", "C"), denial != subject, "{subject}");
        }
    }
}

#[test]
fn a_pull_ends_if_its_remote_gains_a_denial_also_through_an_import() {
    for account in ["$G", "B"] {
        for denial in [REMOTE, "other"] {
            let mut subjects = Subjects::default();
            subjects.link(Service, ["$G", REMOTE], ["B", REMOTE]).response_type =
                ResponseType::Stream;
            let mut mesh = Mesh::sharing(&subjects);
            let before = mesh.hub(0, Remote::default(), "");
            mesh.say(before, "LS+ $JS.far.>|");
            let user = if account == "B" { user_of("B") } else { User::default() };
            let client = mesh.login(0, &user);
            mesh.say(client, &format!("SUB r 1|{}", pull(REMOTE, "r", "9")));
            let heard = mesh.heard(before);
            let inbox = heard
                .split_once(&format!("LMSG {REMOTE} "))
                .or(heard.split_once(&format!("HMSG {REMOTE} ")));
            let inbox = inbox.unwrap().1.split(' ').next().unwrap();
            mesh.routers[0].remove(before.1);
            let remote = Remote { deny_exports: vec![denial.into()], ..Remote::default() };
            let after = mesh.hub(0, remote, "");
            assert_eq!(mesh.gets_from(client, after, inbox, "C"), denial != REMOTE, "{account}");
        }
    }
}

#[test]
fn a_new_route_learns_of_the_ended_pulls() {
    let mut mesh = Mesh::sharing(&Subjects::default());
    mesh.far_side(0, &user_of("B"));
    mesh.routes.clear();
    let client = mesh.member(0, "B", &pull(REMOTE, "r", ""));
    mesh.reload(0);
    mesh.admit(client, None);
    mesh.link(1, 0);
    let (leaf, again) = (mesh.far_side(1, &user_of("B")), mesh.member(1, "B", "SUB r 1|"));
    assert!(!mesh.gets_from(again, leaf, "r", "C"));
}

#[test]
fn many_pulls_of_one_user_take_bounded_memory_and_displace_none_of_another() {
    let mut mesh = Mesh::new(1, &Limits::default(), true);
    let leaf = mesh.far_side(0, &user_of("B"));
    let quiet = mesh.member(0, "B", &pull(REMOTE, "r", ""));
    let busy = mesh.login(0, &User { name: "busy".into(), ..user_of("B") });
    let long = "i".repeat(2000);
    for number in 0..4000 {
        mesh.say(busy, &pull(REMOTE, &format!("{long}{number}"), r#"{"batch":1,"expires":1000}"#));
        mesh.read(leaf);
    }
    assert!(mesh.routers[0].remote_pulls.bytes() <= 4 << 20);
    mesh.routers[0].close(quiet.1, "Client Closed");
    mesh.routers[0].recheck(&["B".into()], |_, _| false);
    mesh.admit(leaf, Some(&user_of("B")));
    let again = mesh.member(0, "B", "SUB r 1|");
    assert!(!mesh.gets_from(again, leaf, "r", "C"));

    mesh.routers[0].expire(NOW + Duration::from_secs(61));
    assert_eq!(mesh.routers[0].remote_pulls.all().count(), 1);
}

#[test]
fn a_delivery_of_a_denied_subject_leaves_only_for_a_side_that_may_create_its_consumer() {
    let cases = [
        (">", "secret", true),
        ("$JS.here.API.CONSUMER.CREATE.S", "secret", true),
        ("$JS.here.API.CONSUMER.CREATE.S.*.secret", "secret", true),
        ("$JS.here.API.CONSUMER.CREATE.S.*.open", "secret", false),
        ("$JS.here.API.CONSUMER.CREATE.T.>", "secret", false),
        ("$JS.API.>", "secret", false),
        ("$JS.here.API.CONSUMER.MSG.NEXT.>", "secret", false),
        ("$JS.here.API.CONSUMER.MSG.NEXT.>", "open", true),
    ];
    for (allowed, stored, leaves) in cases {
        for is_dialled in [false, true] {
            let mut mesh = Mesh::open(1);
            mesh.routers[0].identity.domain = "here".into();
            let leaf = if is_dialled {
                let remote = Remote { deny_exports: vec!["secret".into()], ..Remote::default() };
                mesh.hub(0, remote, &format!(r#""import":{{"allow":["{allowed}"]}},"#))
            } else {
                let mut user = User::default();
                user.permissions.publish.allow = Some(vec![allowed.into()]);
                user.permissions.subscribe.deny = vec!["secret".into()];
                mesh.spoke_as(0, "", &user)
            };
            mesh.say(leaf, "LS+ r|");
            let reply = "$JS.ACK.S.C.1.2.3.4.5".into();
            let message = ClientMessage { reply, ..message(stored.as_bytes()) };
            mesh.perform(0, &ClientCommand::Deliver { to: "r".into(), queue: "".into(), message });
            assert_eq!(
                mesh.heard(leaf).contains(stored),
                leaves,
                "{allowed} {stored} {is_dialled}"
            );
            assert_eq!(mesh.routers[0].counters().denials, u64::from(!leaves));
        }
    }
}
