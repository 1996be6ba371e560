//! A catchup that is served by one member after another.

use std::sync::Arc;

use jetwake::budget::Budget;
use jetwake::ids::{ByteCount, Index, PeerId, Term};
use jetwake::limits::Limits;
use jetwake::stream::Notice;
use jetwake::wire::StreamConfig;

use crate::catchup::{behind, carry, install, request_of, snapshot};
use crate::rig::{Log, Replica, Store, assert_same, leader};

/// A leader whose disk cannot read one block could not help for ever.
#[test]
fn another_member_is_asked_when_the_leader_has_failed_twice() {
    let (mut one, mut two, _) = behind(100);
    let three = PeerId::from_name("n3");
    let (index, state) = snapshot(&mut one);
    two.with_stream(|stream, _| stream.set_others(&Arc::from([one.me, three])));
    install(&mut two, index, &state);
    for _ in 0..5 {
        two.wait();
    }
    let asked: Vec<_> = two.sent.iter().map(|sent| sent.to).collect();
    assert_eq!(asked, [one.me, one.me, three]);
}

/// What it has from then on is not what it had at the record that the asker would be told.
#[test]
fn who_takes_on_a_snapshot_serves_no_longer() {
    let (mut one, mut two, mut log) = behind(100);
    let (index, state) = snapshot(&mut one);
    log.delete(&mut one, 90);
    log.commit_to(&mut [&mut one]);
    let newer = snapshot(&mut one);
    (one.limits.load, one.budget) = (ByteCount::new(200), Budget::new(1, 1));
    install(&mut two, index, &state);
    let request = request_of(&mut two);
    one.receive(&request);
    assert!(one.budget.total() > 0);
    one.sent.clear();
    install(&mut one, newer.0.plus(1), &newer.1);
    assert_eq!(one.budget.total(), 0);
}

/// The leader has removed two messages already, and falls silent; the next server has them still, and tells its
/// state. Without them a bound of the stream would take out another message than elsewhere.
///
/// Red when what the first has removed counts as gone.
#[test]
fn what_an_earlier_server_had_removed_too_soon_is_fetched() {
    let ([mut one, mut two, mut three], log) = removed_too_soon();
    served_in_turn(&mut one, &mut three, &mut two);
    log.feed(&mut two);
    assert_same(&one, &two);
}

/// The same, with the power cut behind each change of the store.
///
/// Red when the end of the catchup counts before that is fetched which it showed to be lacking.
#[test]
fn what_an_earlier_server_had_removed_is_fetched_after_a_restart_too() {
    let cut_behind = |changes| {
        let ([mut one, mut two, mut three], log) = removed_too_soon();
        two.changes_left = changes;
        served_in_turn(&mut one, &mut three, &mut two);
        let left = two.changes_left;
        let mut two = two.restart();
        ask_only(&three, &mut two);
        carry(&mut three, &mut two);
        log.feed(&mut two);
        assert_eq!(one.kept(), two.kept(), "the power was cut behind change {changes}");
        assert_same(&one, &two);
        assert!(!two.stream.is_catching_up() && !two.store.mark.is_some_and(|it| it.only_added));
        changes - left
    };
    let changes = cut_behind(1_000);
    assert!(changes > 1, "{changes} changes are too few for this test");
    for changes in 0..changes {
        cut_behind(changes);
    }
}

/// Another snapshot waits until the replica has fetched the rest. The same one or an older one says nothing new.
///
/// Red when the store remembers for ever that messages lack.
#[test]
fn a_snapshot_that_comes_while_the_rest_is_fetched_changes_nothing() {
    for older in [0, 1] {
        let ([mut one, mut two, mut three], log) = removed_too_soon();
        let (index, state) = snapshot(&mut three);
        ask_the_next(&mut one, &mut three, &mut two);
        while !two.notices.contains(&Notice::Renewing) {
            if let Some(sent) = three.sent.pop_front() {
                two.receive(&sent);
            } else if let Some(sent) = two.sent.pop_front() {
                three.receive(&sent);
            } else {
                two.wait();
            }
        }
        install(&mut two, Index::new(index.get() - older), &state);
        carry(&mut three, &mut two);
        assert!(two.stream.is_current() && !two.stream.is_catching_up(), "{:?}", two.reports);
        assert!(two.store.mark.is_some_and(|mark| !mark.only_added));
        log.feed(&mut two);
        assert_same(&one, &two);
    }
}

/// A leader that has removed two messages of a snapshot, a follower that takes that on and lacks one of them, and a
/// member that has just what the snapshot says.
fn removed_too_soon() -> ([Replica; 3], Log) {
    let config = StreamConfig { max_msgs_per_subject: 2, max_bytes: 350, ..crate::rig::config() };
    let (mut one, mut two, mut log) = crate::rig::two(&config);
    let mut three = Replica::with("n3", Store::default(), config, Limits::default());
    let (small, large) = ("x".repeat(10), "x".repeat(200));
    for (subject, payload) in [("s.b", &small), ("s.a", &large)] {
        log.publish(&mut one, subject, payload);
    }
    log.commit_to(&mut [&mut one, &mut two, &mut three]);
    log.publish(&mut one, "s.a", &small);
    log.commit_to(&mut [&mut one, &mut three]);
    let (index, state) = snapshot(&mut one);
    for payload in [&"x".repeat(70), &small] {
        log.publish(&mut one, "s.a", payload);
        log.commit_to(&mut [&mut one]);
    }
    assert_eq!(one.kept(), [1, 4, 5]);
    install(&mut two, index, &state);
    ([one, two, three], log)
}

/// The same, where a message is here that the next server has removed, and one is not that it has: as many.
///
/// Red when what is lacking is told by how many there are.
#[test]
fn what_is_too_much_hides_nothing_that_is_lacking() {
    let config = StreamConfig { max_msgs_per_subject: 2, max_bytes: 370, ..crate::rig::config() };
    let (mut one, mut two, mut log) = crate::rig::two(&config);
    let mut three = Replica::with("n3", Store::default(), config, Limits::default());
    let (small, large) = ("x".repeat(10), "x".repeat(200));
    for (subject, payload) in [("s.b", &small), ("s.c", &small), ("s.a", &large)] {
        log.publish(&mut one, subject, payload);
    }
    log.commit_to(&mut [&mut one, &mut two, &mut three]);
    log.publish(&mut one, "s.a", &small);
    log.commit_to(&mut [&mut one, &mut three]);
    let (index, state) = snapshot(&mut one);
    log.delete(&mut one, 2);
    log.commit_to(&mut [&mut one, &mut three]);
    for payload in [&"x".repeat(70), &small] {
        log.publish(&mut one, "s.a", payload);
        log.commit_to(&mut [&mut one]);
    }
    assert_eq!((one.kept(), three.kept()), (vec![1, 5, 6], vec![1, 3, 4]));
    install(&mut two, index, &state);
    served_in_turn(&mut one, &mut three, &mut two);
    log.feed(&mut two);
    assert_same(&one, &two);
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

/// Nobody knows how large messages are that are not here.
///
/// Red when all are asked for at once, again and again.
#[test]
fn what_is_fetched_comes_in_parts_that_fit_the_memory() {
    let (mut one, mut log) = leader();
    let (mut two, mut three) =
        (Replica::new("n2", Store::default()), Replica::new("n3", Store::default()));
    for _ in 0..60 {
        log.publish(&mut one, "s.a", &"x".repeat(100));
    }
    log.commit_to(&mut [&mut one, &mut three]);
    let (index, state) = snapshot(&mut one);
    log.purge(&mut one, "", 51, 0);
    log.commit_to(&mut [&mut one]);
    two.limits.snapshot = ByteCount::new(1_000);
    install(&mut two, index, &state);
    served_in_turn(&mut one, &mut three, &mut two);
    for _ in 0..100 {
        if two.stream.deadline().is_some() {
            two.wait();
            carry(&mut three, &mut two);
        }
    }
    assert_eq!(two.kept(), three.kept());
    log.feed(&mut two);
    assert_same(&one, &two);
}

/// A server that only adds has a message that the snapshot had deleted, and lacks one that is gone since: as many
/// as the snapshot counted.
///
/// Red when the count alone tells that they are the same.
#[test]
fn what_the_snapshot_had_deleted_is_not_taken_from_a_server_that_has_it_still() {
    let (mut one, mut log) = leader();
    let [mut two, mut three] = ["n2", "n3"].map(|name| Replica::new(name, Store::default()));
    log.publish(&mut one, "s.a", "1");
    log.publish(&mut one, "s.a", "2");
    log.commit_to(&mut [&mut one]);
    let early = snapshot(&mut one);
    log.publish(&mut one, "s.a", "3");
    log.commit_to(&mut [&mut one]);
    log.delete(&mut one, 3);
    log.commit_to(&mut [&mut one]);
    let (index, state) = snapshot(&mut one);
    log.delete(&mut one, 1);
    log.commit_to(&mut [&mut one]);
    install(&mut two, early.0, &early.1);
    carry(&mut one, &mut two);
    log.feed_through(&mut two, index);
    assert_eq!(two.kept(), [2, 3], "it only adds until it has applied the last record");
    three.with_stream(|stream, cx| {
        stream.set_leader(cx, Some(PeerId::from_name("n2")));
        stream.install(cx, index, Term::new(3), &state).expect("a good snapshot");
    });
    carry(&mut two, &mut three);
    assert_eq!(three.kept(), [2], "{:?}", three.reports);
    log.feed(&mut three);
    assert_same(&one, &three);
}
