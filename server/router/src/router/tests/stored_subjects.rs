//! A delivery of a denied subject leaves over a leaf connection only with a right on the other side.

use super::imports::Subjects;
use super::rights::denied;
use super::*;
use crate::Remote;
use crate::SharingKind::Service;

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
