//! Pulls over a leaf connection end with a right on this side, and deliveries leave only with a right on the other.

use super::imports::Subjects;
use super::rights::{PULL_AGAIN, denied};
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

/// Has a user subscribe to `r`.
fn reader(mesh: &mut Mesh, at: usize, user: &User) -> At {
    let client = mesh.login(at, user);
    mesh.say(client, "SUB r 1|");
    client
}

#[test]
fn a_user_gets_the_deliveries_of_a_remote_pull_only_while_it_may_make_it() {
    for (subject, body) in PULLS {
        for (denial, loses_route) in [(subject, false), (subject, true), ("other", false)] {
            let mut mesh = Mesh::sharing(&Subjects::default());
            let leaf = mesh.far_side(1, &user_of("B"));
            let client = mesh.member(0, "B", &pull(subject, "r", body));
            if loses_route {
                mesh.routes.clear();
            }
            mesh.routers[0].close(client.1, "Client Closed");
            mesh.reload(0);
            let again = reader(&mut mesh, 1, &denied(denial));
            assert_eq!(
                mesh.gets_from(again, leaf, "r", "C"),
                denial != subject,
                "{subject} {denial}"
            );

            let permitted = reader(&mut mesh, 1, &user_of("B"));
            assert!(mesh.gets_from(permitted, leaf, "r", "C"), "{subject} {denial}");
        }
    }
}

#[test]
fn a_lost_pull_takes_nothing_from_another_consumer_with_the_same_inbox() {
    let mut mesh = Mesh::sharing(&Subjects::default());
    let leaf = mesh.far_side(0, &user_of("B"));
    mesh.member(0, "B", &pull(REMOTE, "r", ""));
    let again = reader(&mut mesh, 0, &denied(REMOTE));
    assert!(!mesh.gets_from(again, leaf, "r", "C"));
    assert!(mesh.gets_from(again, leaf, "r", "D"));
}

#[test]
fn a_pull_counts_although_only_a_queue_group_may_read_its_inbox() {
    let [mut before, mut after] = [user_of("B"), denied(REMOTE)];
    for user in [&mut before, &mut after] {
        user.permissions.subscribe.allow = Some(vec!["r q".into()]);
    }
    let mut mesh = Mesh::sharing(&Subjects::default());
    mesh.far_side(0, &user_of("B"));
    let client = mesh.login(0, &before);
    mesh.say(client, &format!("SUB r q 1|{}", pull(REMOTE, "r", "")));
    mesh.reload(0);
    mesh.admit(client, Some(&after));
    assert_eq!(mesh.closed(client), Some("Permissions Changed"));
}

#[test]
fn a_pull_is_forgotten_only_at_an_expiry_that_every_server_reads() {
    let mut mesh = Mesh::new(1, &Limits::default(), true);
    mesh.far_side(0, &user_of("B"));
    mesh.member(0, "B", &pull(REMOTE, "a", r#"{"batch":9,"group":"A","expires":1}"#));
    mesh.member(0, "B", &pull(REMOTE, "b", r#"{"batch":9,"EXPIRES":1}"#));
    mesh.routers[0].expire(NOW + Duration::from_secs(61));
    assert_eq!(Vec::from_iter(mesh.routers[0].remote_pulls.all().map(|pull| &pull.inbox)), ["b"]);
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
        let before = mesh.far_side(1, &user_of("B"));
        let other = reader(&mut mesh, 1, &User { name: "other".into(), ..user_of("B") });
        mesh.member(0, "B", &pull(subject, "r", "9"));
        mesh.routers[1].remove(before.1);
        let mut user = user_of("B");
        user.permissions.subscribe.deny = vec![subject.into()];
        let leaf = mesh.spoke_as(1, "", &user);
        mesh.say(leaf, "LMSG r $JS.ACK.S.C.1.2.3.4.5@stored 0||");
        assert_eq!(mesh.read(other) == PULL_AGAIN, subject == REMOTE);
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
fn a_new_route_learns_of_the_pulls() {
    let mut mesh = Mesh::sharing(&Subjects::default());
    mesh.far_side(0, &user_of("B"));
    mesh.routes.clear();
    mesh.member(0, "B", &pull(REMOTE, "r", ""));
    mesh.link(1, 0);
    let (leaf, again) = (mesh.far_side(1, &user_of("B")), reader(&mut mesh, 1, &denied(REMOTE)));
    assert!(!mesh.gets_from(again, leaf, "r", "C"));
}

#[test]
fn a_server_that_restarts_learns_of_its_own_clients_pulls_from_the_others() {
    let mut mesh = Mesh::sharing(&Subjects::default());
    mesh.far_side(0, &user_of("B"));
    mesh.member(0, "B", &pull(REMOTE, "r", ""));
    mesh.routes.clear();
    mesh.routers[0] = Mesh::sharing(&Subjects::default()).routers.remove(0);
    mesh.link(1, 0);
    let (leaf, again) = (mesh.far_side(0, &user_of("B")), reader(&mut mesh, 0, &denied(REMOTE)));
    assert!(!mesh.gets_from(again, leaf, "r", "C"));
}

#[test]
fn a_server_that_has_missed_the_end_of_a_pull_does_not_revive_it() {
    let mut mesh = Mesh::sharing(&Subjects::default());
    let before = mesh.far_side(0, &user_of("B"));
    let client = mesh.member(0, "B", &format!("SUB r 1|{}", pull(REMOTE, "r", "")));
    mesh.routes.clear();
    mesh.routers[0].remove(before.1);
    let mut user = user_of("B");
    user.permissions.subscribe.deny = vec![REMOTE.into()];
    let after = mesh.spoke_as(0, "", &user);
    assert!(!mesh.gets_from(client, after, "r", "C"));
    mesh.link(1, 0);
    assert!(mesh.routers.iter().all(|router| router.remote_pulls.open().count() == 0));
}

#[test]
fn requests_to_many_subjects_displace_no_pull() {
    let long = "i".repeat(2000);
    for (name, prefix) in [("busy".into(), REMOTE), (user_of("B").name, "$JS.far.service")] {
        let mut mesh = Mesh::new(1, &Limits::default(), true);
        let leaf = mesh.far_side(0, &user_of("B"));
        mesh.member(0, "B", &pull(REMOTE, "r", ""));
        let busy = mesh.login(0, &User { name, ..user_of("B") });
        for number in 0..3000 {
            mesh.say(busy, &pull(&format!("{prefix}{number}"), &long, r#"{"batch":2}"#));
            mesh.read(leaf);
        }
        let again = reader(&mut mesh, 0, &denied(REMOTE));
        assert!(!mesh.gets_from(again, leaf, "r", "C"), "{prefix}");
    }
}

#[test]
fn many_pulls_take_bounded_memory_and_displace_none_of_another_user_or_subject() {
    let mut mesh = Mesh::new(1, &Limits::default(), true);
    let leaf = mesh.far_side(0, &user_of("B"));
    mesh.member(0, "B", &pull(REMOTE, "r", ""));
    let long = "i".repeat(2000);
    for (name, subject) in [("busy".into(), REMOTE), (user_of("B").name, "next")] {
        let busy = mesh.login(0, &User { name, ..user_of("B") });
        for number in 0..3000 {
            mesh.say(
                busy,
                &pull(subject, &format!("{long}{number}"), r#"{"batch":2,"expires":1000}"#),
            );
            mesh.read(leaf);
        }
    }
    assert!(mesh.routers[0].remote_pulls.bytes() <= 4 << 20);
    let again = reader(&mut mesh, 0, &denied(REMOTE));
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

/// A user that must not see the subject `stored`.
fn without_stored(allow: &str, deny: &str) -> User {
    let mut user = denied(deny);
    user.permissions.publish.allow = Some(vec![allow.into()]);
    user.permissions.subscribe.deny = vec!["stored".into()];
    user
}

#[test]
fn a_denied_subject_passes_between_leaves_by_the_rights_in_the_other_domain() {
    for (allow, deny, passes) in [
        (">", "other", true),
        (">", "$JS.here.API.>", true),
        ("$JS.far.API.>", "other", true),
        (">", "$JS.>", false),
        ("$JS.here.API.>", "other", false),
        ("$JS.far.API.CONSUMER.MSG.NEXT.>", "other", false),
    ] {
        for at in [0, 1] {
            let mut mesh = Mesh::sharing(&Subjects::default());
            mesh.routers.iter_mut().for_each(|router| router.identity.domain = "here".into());
            let origin = mesh.far_side(0, &user_of("B"));
            let leaf = mesh.spoke_as(at, "", &without_stored(allow, deny));
            mesh.say(leaf, "LS+ r|");
            assert_eq!(mesh.gets_from(leaf, origin, "r", "C"), passes, "{allow} {deny}");
        }
    }
}

#[test]
fn a_side_that_may_only_pull_in_one_domain_gets_no_denied_subject_by_its_rights_in_others() {
    let mut user = without_stored(">", "$JS.far.API.CONSUMER.CREATE.>");
    user.permissions.publish.deny.push("$JS.far.API.CONSUMER.DURABLE.>".into());
    let mut mesh = Mesh::sharing(&Subjects::default());
    let origin = mesh.far_side(0, &user_of("B"));
    let leaf = mesh.spoke_as(0, "", &user);
    mesh.say(leaf, "LS+ r|");
    assert!(!mesh.gets_from(leaf, origin, "r", "C"));
    assert!(mesh.gets_from(leaf, origin, "r", "JS_MIRROR_x"));
}

#[test]
fn a_denied_subject_of_another_account_leaves_only_if_the_creation_is_imported() {
    for (exported, imported, leaves) in [
        ("$JS.API.CONSUMER.>", "of_a.>", true),
        ("$JS.*.API.>", "$JS.*.API.>", true),
        ("$JS.API.CONSUMER.MSG.NEXT.S.C", "next", false),
    ] {
        for at in [0, 1] {
            let mut subjects = Subjects::default();
            subjects.link(Service, ["A", exported], ["B", imported]);
            subjects.link(crate::SharingKind::Stream, ["A", "r"], ["B", "r"]);
            let mut mesh = Mesh::sharing(&subjects);
            mesh.routers.iter_mut().for_each(|router| router.identity.domain = "here".into());
            let leaf = mesh.spoke_as(at, "", &without_stored(">", "other"));
            mesh.say(leaf, "LS+ r|");
            let reply = "$JS.ACK.S.C.1.2.3.4.5".into();
            let message = ClientMessage { reply, ..message(b"stored") };
            mesh.node_does(
                0,
                "A",
                ClientCommand::Deliver { to: "r".into(), queue: "".into(), message },
            );
            assert_eq!(mesh.heard(leaf).contains("stored"), leaves, "{exported} {at}");
        }
    }
}
