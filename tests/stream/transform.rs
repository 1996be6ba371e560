//! Transforms: messages are stored under other subjects than they were published to.

use jetwake::ids::Index;
use jetwake::internals::stream::check_config;
use jetwake::wire::{DiscardPolicy, StreamConfig, SubjectTransform};

use crate::rig::{Pair, Replica, Store, ack, assert_contains, assert_same, carry, config, error};

fn to(src: &str, dest: &str) -> StreamConfig {
    let transform = SubjectTransform { src: src.into(), dest: dest.into() };
    StreamConfig { subject_transform: Some(transform), ..config() }
}

fn batch(number: u64, more: &str) -> String {
    format!("Nats-Batch-Id: b\r\nNats-Batch-Sequence: {number}{more}")
}

#[test]
fn messages_are_stored_under_other_subjects_on_every_replica() {
    let config = StreamConfig {
        allow_atomic: true,
        ..to("s.*.*", "t.$2.{{partition(3,1)}}.{{random(1000000)}}")
    };
    let mut pair = Pair::new(&config);
    let first = pair.publish("s.a.b", "x").id;
    pair.publish("s.other", "x");
    // A message compressed in transit is a different block.
    pair.publish("s.c.d", &"payload".repeat(2_000)).commit();
    pair.publish_with("s.e.f", &batch(1, ""), "x");
    pair.log.split_after = Some(1);
    pair.publish_with("s.g.h", &batch(2, "\r\nNats-Batch-Commit: 1"), "x").commit();
    assert_eq!(pair.one.answer(first), ack(1));
    let stored = pair.one.subjects();
    let begins: Vec<_> = stored.iter().map(|subject| &subject[..4]).collect();
    assert_eq!(begins, ["t.b.", "s.ot", "t.d.", "t.f.", "t.h."], "{stored:?}");
    assert!(stored[0].len() > 8, "{stored:?}");
    pair.assert_same();

    // A catchup and a rescan of the store both get them as stored.
    let mut three = Replica::with("n3", Store::default(), config, pair.one.limits.clone());
    let (index, state) = pair.one.snapshot();
    three.install(index, &state);
    carry(&mut pair.one, &mut three);
    assert_same(&pair.one, &three);
    pair.publish("s.i.j", "x");
    pair.log.commit_to(&mut [&mut pair.one, &mut pair.two, &mut three]);
    assert_same(&pair.one, &three);
    let again = pair.two.restart();
    assert_same(&pair.one, &again);
    assert!(
        index > Index::ZERO && again.subjects().last().is_some_and(|last| last.starts_with("t.j."))
    );
}

#[test]
fn a_leader_looks_up_what_is_stored() {
    let config = StreamConfig {
        discard: DiscardPolicy::New,
        max_msgs_per_subject: 2,
        discard_new_per_subject: true,
        ..to("s.*.*", "t.$1")
    };
    let mut pair = Pair::new(&config);
    pair.publish("s.a.x", "1").commit();
    let expects = |last| format!("Nats-Expected-Last-Subject-Sequence: {last}");
    let wrong = pair.publish_with("s.a.y", &expects(0), "x").answer();
    assert_eq!(wrong, error(400, 10071, "wrong last sequence: 1"));
    let right = pair.publish_with("s.a.y", &expects(1), "x").id;
    let loser = pair.publish_with("s.a.z", &expects(1), "x").id;
    assert_contains(pair.publish("s.a.z", "x").answer(), "maximum messages per subject");
    pair.commit();
    pair.propose_own();
    assert_eq!(pair.one.answer(right), ack(2));
    assert_eq!(pair.one.answer(loser), error(400, 10071, "wrong last sequence: 2"));
    assert_eq!(pair.publish("s.b.z", "x").commit(), ack(3));
    assert_eq!(pair.two.subjects(), ["t.a", "t.a", "t.b"]);
    pair.assert_same();
}

#[test]
fn counters_that_are_stored_together_add_up() {
    let mut pair = Pair::new(&StreamConfig { allow_msg_counter: true, ..to("s.*.*", "t.$1") });
    for (subject, sum) in [("s.a.x", 1), ("s.a.y", 2), ("s.b.x", 1), ("s.a.z", 3)] {
        let id = pair.publish_with(subject, "Nats-Incr: 1", "").id;
        pair.propose_own();
        pair.commit();
        assert!(
            pair.one.answer(id).ends_with(&format!(r#""val":"{sum}"}}"#)),
            "{}",
            pair.one.answer(id)
        );
    }
    pair.assert_same();
    // Its sums are read again.
    pair.restart_leader();
    let id = pair.publish_with("s.a.w", "Nats-Incr: 1", "").id;
    pair.propose_own();
    pair.commit();
    assert_eq!(pair.one.answer(id), r#"{"stream":"S","seq":5,"val":"4"}"#);
}

#[test]
fn a_subject_that_would_be_too_long_is_refused() {
    let mut pair = Pair::new(&to("s.*", "t.$1.$1.$1"));
    let long = format!("s.{}", "a".repeat(30_000));
    assert_eq!(pair.publish(&long, "x").answer(), error(400, 10003, "bad request"));
    assert_eq!(pair.publish(&long[..10_000], "x").commit(), ack(1));
}

#[test]
fn a_transform_that_cannot_be_applied_is_refused() {
    for (src, dest, why) in [
        ("s..", "t", "subject_transform: invalid subject s.."),
        (
            "s.*",
            "t.$2",
            "subject_transform: invalid mapping destination: wildcard index out of range in $2: [2]",
        ),
    ] {
        assert_eq!(check_config(&to(src, dest)).expect_err(dest).to_string(), why);
    }
    let random = to("s.*", "{{random(2)}}");
    assert_eq!(check_config(&random), Ok(()));
    let counter = StreamConfig { allow_msg_counter: true, ..random };
    let why = check_config(&counter).expect_err("a random sum").to_string();
    assert_eq!(why, "subject_transform: a counter stream cannot use a random subject transform");
}

#[test]
fn acknowledgements_name_the_domain() {
    let mut pair = Pair::new(&to("", ""));
    pair.one.stream.set_domain("hub");
    let first = pair.publish_with("s.a", "Nats-Msg-Id: 1", "x").commit();
    let again = pair.publish_with("s.a", "Nats-Msg-Id: 1", "x").id;
    let refused = pair.publish("t.a", "x").answer();
    assert_eq!(first, r#"{"stream":"S","domain":"hub","seq":1}"#);
    assert_eq!(
        pair.one.answer(again),
        r#"{"stream":"S","domain":"hub","seq":1,"duplicate": true}"#
    );
    let text = "expected stream does not match";
    assert_eq!(refused, error(400, 10060, text), "as upstream has it");
}
