//! A catchup that is served by one member after another.

use std::sync::Arc;

use jetwake::ids::{ByteCount, Index, PeerId};
use jetwake::internals::Budget;
use jetwake::internals::stream::Notice;
use jetwake::wire::StreamConfig;

use crate::catchup::{behind, request_of};
use crate::rig::{Pair, Replica, Store, assert_same, carry, config};

/// A leader whose disk cannot read one block could not help forever.
#[test]
fn another_member_is_asked_when_the_leader_has_failed_twice() {
    let mut pair = behind(100);
    let three = PeerId::from_name("n3");
    let (index, state) = pair.one.snapshot();
    pair.two.stream.set_others(&Arc::from([pair.one.me, three]));
    pair.two.install(index, &state);
    for _ in 0..5 {
        pair.two.wait();
    }
    let asked: Vec<_> = pair.two.sent.iter().map(|sent| sent.to).collect();
    assert_eq!(asked, [pair.one.me, pair.one.me, three]);
}

/// From then on, its messages no longer match the index that it would report.
#[test]
fn a_replica_stops_serving_when_it_installs_a_snapshot() {
    let mut pair = behind(100);
    let (index, state) = pair.one.snapshot();
    pair.delete(90).commit_alone();
    let newer = pair.one.snapshot();
    (pair.one.limits.load, pair.one.budget) = (ByteCount::new(200), Budget::new(1, 1));
    pair.two.install(index, &state);
    pair.serve();
    assert!(pair.one.budget.total() > 0);
    pair.one.sent.clear();
    pair.one.install(newer.0.plus(1), &newer.1);
    assert_eq!(pair.one.budget.total(), 0);
}

/// The leader has removed two messages already, and falls silent; the next server has them still,
/// and sends its state. Without them a bound of the stream would take out another message than
/// elsewhere.
///
/// Fails if what the first has removed counts as gone.
#[test]
fn messages_that_an_earlier_server_removed_too_soon_are_fetched() {
    let (mut pair, mut three) = removed_too_soon();
    served_in_turn(&mut pair.one, &mut three, &mut pair.two);
    pair.log.feed(&mut pair.two);
    pair.assert_same();
}

/// The same, with the power cut behind each change of the store.
///
/// Fails if the end of the catchup counts before the missing messages are fetched.
#[test]
fn messages_that_an_earlier_server_removed_are_fetched_after_a_restart() {
    let cut_behind = |changes| {
        let (mut pair, mut three) = removed_too_soon();
        pair.two.changes_left = Some(changes);
        served_in_turn(&mut pair.one, &mut three, &mut pair.two);
        let left = pair.two.changes_left.expect("it was set");
        pair.two = pair.two.restart();
        ask_only(&three, &mut pair.two);
        carry(&mut three, &mut pair.two);
        pair.log.feed(&mut pair.two);
        assert_eq!(pair.one.kept(), pair.two.kept(), "the power was cut behind change {changes}");
        pair.assert_same();
        assert!(
            !pair.two.stream.is_catching_up()
                && !pair.two.store.mark.is_some_and(|it| it.only_added)
        );
        changes - left
    };
    let changes = cut_behind(1_000);
    assert!(changes > 1, "{changes} changes are too few for this test");
    for changes in 0..changes {
        cut_behind(changes);
    }
}

/// Another snapshot waits until the replica has fetched the rest. The same one or an older one says
/// nothing new.
///
/// Fails if the store remembers forever that messages are missing.
#[test]
fn a_snapshot_that_comes_while_the_rest_is_fetched_changes_nothing() {
    for older in [0, 1] {
        let (mut pair, mut three) = removed_too_soon();
        let (index, state) = three.snapshot();
        ask_the_next(&mut pair.one, &mut three, &mut pair.two);
        while !pair.two.notices.contains(&Notice::Renewing) {
            if let Some(sent) = three.sent.pop_front() {
                pair.two.receive(&sent);
            } else if let Some(sent) = pair.two.sent.pop_front() {
                three.receive(&sent);
            } else {
                pair.two.wait();
            }
        }
        pair.two.install(Index::new(index.get() - older), &state);
        carry(&mut three, &mut pair.two);
        assert!(
            pair.two.stream.is_current() && !pair.two.stream.is_catching_up(),
            "{:?}",
            pair.two.reports
        );
        assert!(pair.two.store.mark.is_some_and(|mark| !mark.only_added));
        pair.log.feed(&mut pair.two);
        pair.assert_same();
    }
}

/// A leader that has removed two messages of a snapshot, a follower that installs it and misses one
/// of them, and a member that matches the snapshot exactly.
fn removed_too_soon() -> (Pair, Replica) {
    let config = StreamConfig { max_msgs_per_subject: 2, max_bytes: 350, ..config() };
    let mut pair = Pair::new(&config);
    let mut three = Replica::empty("n3", &config);
    let (small, large) = ("x".repeat(10), "x".repeat(200));
    for (subject, payload) in [("s.b", &small), ("s.a", &large)] {
        pair.publish(subject, payload);
    }
    pair.log.commit_to(&mut [&mut pair.one, &mut pair.two, &mut three]);
    pair.publish("s.a", &small);
    pair.log.commit_to(&mut [&mut pair.one, &mut three]);
    let (index, state) = pair.one.snapshot();
    for payload in [&"x".repeat(70), &small] {
        pair.publish("s.a", payload).commit_alone();
    }
    assert_eq!(pair.one.kept(), [1, 4, 5]);
    pair.two.install(index, &state);
    (pair, three)
}

/// The same, with one surplus and one missing message, so that the counts are equal.
///
/// Fails if missing messages are detected by the count.
#[test]
fn a_surplus_message_does_not_hide_a_missing_one() {
    let config = StreamConfig { max_msgs_per_subject: 2, max_bytes: 370, ..config() };
    let mut pair = Pair::new(&config);
    let mut three = Replica::empty("n3", &config);
    let (small, large) = ("x".repeat(10), "x".repeat(200));
    for (subject, payload) in [("s.b", &small), ("s.c", &small), ("s.a", &large)] {
        pair.publish(subject, payload);
    }
    pair.log.commit_to(&mut [&mut pair.one, &mut pair.two, &mut three]);
    pair.publish("s.a", &small);
    pair.log.commit_to(&mut [&mut pair.one, &mut three]);
    let (index, state) = pair.one.snapshot();
    pair.delete(2);
    pair.log.commit_to(&mut [&mut pair.one, &mut three]);
    for payload in [&"x".repeat(70), &small] {
        pair.publish("s.a", payload).commit_alone();
    }
    assert_eq!((pair.one.kept(), three.kept()), (vec![1, 5, 6], vec![1, 3, 4]));
    pair.two.install(index, &state);
    served_in_turn(&mut pair.one, &mut three, &mut pair.two);
    pair.log.feed(&mut pair.two);
    pair.assert_same();
}

/// One sends the place of what is gone there, and not the end; the next one all the rest.
fn served_in_turn(one: &mut Replica, three: &mut Replica, two: &mut Replica) {
    ask_the_next(one, three, two);
    carry(three, two);
}

/// One has sent the place of what is gone there, and the next one is asked for the rest.
fn ask_the_next(one: &mut Replica, three: &mut Replica, two: &mut Replica) {
    one.receive(&request_of(two));
    two.receive(&one.sent.pop_front().expect("the place of some that are gone"));
    one.sent.clear();
    ask_only(three, two);
    while two.sent.iter().all(|sent| sent.to != three.me) {
        two.wait();
    }
    two.sent.retain(|sent| sent.to == three.me);
}

/// One member leads, and there is no other.
fn ask_only(one: &Replica, two: &mut Replica) {
    let others = Arc::from([one.me]);
    two.with_stream(|stream, cx| {
        stream.set_leader(cx, Some(one.me));
        stream.set_members(cx, &others);
        stream.set_others(&others);
    });
}

/// The size of missing messages is unknown.
///
/// Fails if all are requested at once, again and again.
#[test]
fn messages_are_fetched_in_parts_that_fit_in_memory() {
    let mut pair = Pair::plain();
    let mut three = Replica::new("n3", Store::default());
    pair.publish_many("s.a", &"x".repeat(100), 60);
    pair.log.commit_to(&mut [&mut pair.one, &mut three]);
    let (index, state) = pair.one.snapshot();
    pair.purge("", 51, 0).commit_alone();
    pair.two.limits.snapshot = ByteCount::new(1_000);
    pair.two.install(index, &state);
    served_in_turn(&mut pair.one, &mut three, &mut pair.two);
    for _ in 0..100 {
        if pair.two.stream.deadline().is_some() {
            pair.two.wait();
            carry(&mut three, &mut pair.two);
        }
    }
    assert_eq!(pair.two.kept(), three.kept());
    pair.log.feed(&mut pair.two);
    pair.assert_same();
}

/// A server that only adds has a message that the snapshot had deleted, and misses one that is gone
/// since: as many as the snapshot counted.
///
/// Fails if equal counts are taken for equal contents.
#[test]
fn messages_deleted_in_the_snapshot_are_not_taken_from_a_server_that_has_them() {
    let mut pair = Pair::plain();
    let mut three = Replica::new("n3", Store::default());
    pair.publish("s.a", "1");
    pair.publish("s.a", "2").commit_alone();
    let early = pair.one.snapshot();
    pair.publish("s.a", "3").commit_alone();
    pair.delete(3).commit_alone();
    let (index, state) = pair.one.snapshot();
    pair.delete(1).commit_alone();
    pair.two.install(early.0, &early.1);
    pair.carry();
    pair.log.feed_through(&mut pair.two, index);
    assert_eq!(pair.two.kept(), [2, 3], "it only adds until it has applied the last record");
    three.install_from(pair.two.me, index, &state);
    carry(&mut pair.two, &mut three);
    assert_eq!(three.kept(), [2], "{:?}", three.reports);
    pair.log.feed(&mut three);
    assert_same(&pair.one, &three);
}
