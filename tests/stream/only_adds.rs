//! A catchup whose server has removed messages of the snapshot already: who is caught up only adds, until it has applied
//! these removals.

use bytes::Bytes;
use jetwake::ids::{Index, PeerId, Term};
use jetwake::stream::Notice;
use jetwake::subject::Kind;
use jetwake::wire::SyncRequest;

use crate::catchup::{behind, carry, install, request_of, snapshot};
use crate::rig::{Log, Replica, Store, assert_same};

/// A follower that takes on a snapshot of a leader that has deleted a message since.
fn ahead() -> (Replica, Replica, Log, (Index, Bytes)) {
    let (mut one, mut two, mut log) = behind(100);
    let (index, state) = snapshot(&mut one);
    log.delete(&mut one, 42);
    log.commit_to(&mut [&mut one]);
    install(&mut two, index, &state);
    (one, two, log, (index, state))
}

/// What the snapshot had is gone when it is asked for, so the replica only adds until it has applied the
/// removal. A crash before that is on disk empties its store: it may not count as caught up before.
#[test]
fn a_catchup_ends_when_the_removals_that_it_missed_are_on_disk() {
    let (mut one, mut two, log, _) = ahead();
    carry(&mut one, &mut two);
    assert_eq!(two.notices, [Notice::CaughtUp], "{:?}", two.reports);
    assert!(
        two.stream.is_current() && two.stream.is_catching_up(),
        "it has not applied the delete"
    );
    two.hold_syncs = true;
    log.feed(&mut two);
    assert_eq!(one.stream.state(), two.stream.state());
    assert!(two.stream.is_catching_up(), "the delete is not on disk");
    two.release_syncs();
    assert!(!two.stream.is_catching_up());
    let again = two.restart();
    assert_same(&one, &again);
}

/// Found by a random seed: replicas that only added were emptied when they started again, and the last
/// that had all had lost some of it.
#[test]
fn a_restart_keeps_what_a_replica_has_that_only_adds() {
    for forgotten in [false, true] {
        let (mut one, mut two, log, (index, state)) = ahead();
        carry(&mut one, &mut two);
        let kept = two.kept();
        assert!(two.store.mark.expect("it has one").only_added);
        if forgotten {
            two.store.only_adds = None;
        }
        let mut two = two.restart();
        if forgotten {
            // Then only the group's snapshot says what is there.
            assert_eq!((two.kept(), two.stream.applied()), (vec![], Index::ZERO));
            install(&mut two, index, &state);
            carry(&mut one, &mut two);
        }
        assert_eq!((two.kept(), two.stream.applied()), (kept, index));
        assert!(two.stream.is_current() && two.stream.is_catching_up(), "it only adds");
        log.feed(&mut two);
        assert_same(&one, &two);
        let two = two.restart();
        assert_same(&one, &two);
    }
}

/// Found by a random seed: the one that had all messages only added, as it waited for a record that the other
/// two had, and they waited for its messages. Nobody could lead.
#[test]
fn who_only_adds_serves_and_tells_until_when() {
    let (mut one, mut two, log, (index, state)) = ahead();
    carry(&mut one, &mut two);
    assert!(two.stream.is_current() && two.stream.is_catching_up(), "it only adds");
    let mut three = Replica::new("n3", Store::default());
    three.with_stream(|stream, cx| {
        stream.set_leader(cx, Some(PeerId::from_name("n2")));
        stream.install(cx, index, Term::new(3), &state).expect("a good snapshot");
    });
    carry(&mut two, &mut three);
    assert_eq!(three.notices, [Notice::CaughtUp], "{:?}", three.reports);
    assert!(three.stream.is_catching_up(), "it only adds, as long as the other");
    assert_eq!(three.kept(), two.kept());
    log.feed(&mut three);
    assert_same(&one, &three);
}

/// What the snapshot had is gone when it is asked for, but the end that tells what is gone is lost, or the power is cut in front of it: all
/// messages are here, and yet not what the snapshot says.
#[test]
fn a_catchup_whose_end_is_lost_asks_for_the_end_alone() {
    for crashes in [false, true] {
        let (mut one, mut two, log, (index, state)) = ahead();
        one.receive(&request_of(&mut two));
        while let Some(sent) = one.sent.pop_front() {
            // The state begins with an op that NATS servers do not have; no other end follows it.
            if sent.payload.first() != Some(&0xff) {
                assert!(!sent.payload.is_empty());
                two.receive(&sent);
            }
        }
        assert!(two.stream.is_catching_up() && two.stream.state().last.get() == 100);
        if crashes {
            two.wait();
            two = two.restart();
            install(&mut two, index, &state);
        } else {
            // Until the silence is too long, and the rest behind it is over.
            while !two
                .sent
                .iter()
                .any(|sent| matches!(Kind::parse(&sent.subject), Some(Kind::Sync(_))))
            {
                two.wait();
            }
        }
        two.sent.retain(|sent| matches!(Kind::parse(&sent.subject), Some(Kind::Sync(_))));
        let asked = SyncRequest::decode(&two.sent[0].payload, &two.limits).expect("a request");
        assert_eq!((asked.first.get(), asked.last.get()), (100, 100));
        assert_eq!(asked.peer, Some(two.me), "a NATS server wants to know who asks");
        assert_eq!(asked.min_applied, index);
        carry(&mut one, &mut two);
        assert_eq!(two.notices.last(), Some(&Notice::CaughtUp), "{:?}", two.reports);
        assert!(two.stream.is_catching_up(), "it only adds until it has applied the delete");
        log.feed(&mut two);
        assert_same(&one, &two);
    }
}

/// A NATS server sends no state: its empty end is believed.
#[test]
fn an_empty_end_is_believed_as_nats_followers_believe_it() {
    let (mut one, mut two, ..) = ahead();
    one.receive(&request_of(&mut two));
    for mut sent in std::mem::take(&mut one.sent) {
        if sent.payload.first() == Some(&0xff) {
            sent.payload = Bytes::new();
        }
        two.receive(&sent);
    }
    assert_eq!(two.notices, [Notice::CaughtUp]);
    assert!(!two.stream.is_catching_up());
}
