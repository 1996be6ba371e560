//! Pulls over a leaf connection end with a right on this side.

use super::imports::Subjects;
use super::rights::{PULL_AGAIN, denied};
use super::*;
use crate::SharingKind::Service;
use crate::{Remote, ResponseType};

const REMOTE: &str = "$JS.far.API.CONSUMER.MSG.NEXT.S.C";
/// A pull under the API's own subject, and some that the other side imports under another.
const PULLS: [(&str, &str); 5] = [
    (REMOTE, ""),
    ("next", r#"{"Batch":9}"#),
    ("next", r#"{"\u0062atch":9}"#),
    ("next", r#"{"batch":9,"batch":null}"#),
    ("next", "+9"),
];

fn pull(subject: &str, inbox: &str, body: &str) -> String {
    format!("PUB {subject} {inbox} {}|{body}|", body.len())
}

impl Mesh {
    /// A leaf of `B` that subscribes to all pulls.
    pub(super) fn far_side(&mut self, at: usize, user: &User) -> At {
        let leaf = self.spoke_as(at, "", user);
        self.say(leaf, "LS+ $JS.far.>|LS+ next|");
        leaf
    }

    /// Whether a client gets a delivery of a consumer behind a leaf connection.
    pub(super) fn gets_from(&mut self, client: At, leaf: At, inbox: &str, consumer: &str) -> bool {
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
fn a_leafs_pull_through_a_mapping_depends_on_the_subject_that_it_has_sent() {
    let mut subjects = Subjects::default();
    let mut mapping = crate::Mapping { source: "next".into(), ..Default::default() };
    mapping.destinations.push(crate::Destination::new(REMOTE));
    subjects.of("B").mappings.push(mapping);
    let (mut mesh, mut user) = (Mesh::sharing(&subjects), user_of("B"));
    user.permissions.publish.allow = Some(vec!["next".into()]);
    let far = mesh.far_side(0, &user_of("B"));
    let near = mesh.spoke_as(0, r#""cluster":"near","#, &user);
    mesh.say(near, "LS+ r|LMSG next r 0||");
    assert!(mesh.gets_from(near, far, "r", "C"));
    let again = mesh.spoke_as(1, r#""cluster":"near","#, &denied("next"));
    mesh.say(again, "LS+ r|");
    assert!(!mesh.gets_from(again, far, "r", "C"));
}

#[test]
fn the_acks_that_pull_as_permitted_responses_count_once_and_get_their_deliveries() {
    let (mut mesh, mut user) = (Mesh::sharing(&Subjects::default()), user_of("B"));
    user.permissions.publish.allow = Some(Vec::new());
    user.permissions.responses = Some((1, Duration::from_mins(1)));
    let (leaf, client) = (mesh.far_side(0, &user_of("B")), reader(&mut mesh, 0, &user));
    mesh.say(leaf, "LS+ $JS.ACK.>|");
    for ack in ["$JS.ACK.S.C.1.2.3.4.5", "$JS.ACK.S.C.1.3.4.5.6"] {
        mesh.say(leaf, &format!("LMSG r {ack}@stored 0||"));
        assert!(mesh.read(client).contains("stored"), "{ack}");
        mesh.say(client, &pull(ack, "r", "+NXT"));
    }
    assert_eq!(mesh.routers[0].remote_pulls.all().count(), 1);
    let again = reader(&mut mesh, 0, &denied(">"));
    assert!(!mesh.gets_from(again, leaf, "r", "C"));
}
