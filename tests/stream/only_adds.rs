//! A catchup whose server has already removed messages of the snapshot: the replica only adds
//! messages until it has applied these removals.

use bytes::Bytes;
use jetwake::ids::Index;
use jetwake::internals::stream::Notice;
use jetwake::subject::Kind;
use jetwake::wire::SyncRequest;

use crate::catchup::behind;
use crate::rig::{Pair, Replica, Store, assert_same, carry};

/// A follower that takes on a snapshot of a leader that has deleted a message since.
fn ahead() -> (Pair, (Index, Bytes)) {
    let mut pair = behind(100);
    let (index, state) = pair.one.snapshot();
    pair.delete(42).commit_alone();
    pair.two.install(index, &state);
    (pair, (index, state))
}

/// The snapshot's messages are gone when they are requested, so the replica only adds until it has
/// applied the removal. A crash before that is on disk empties its store: it may not count as
/// caught up before.
#[test]
fn a_catchup_ends_when_the_removals_that_it_missed_are_on_disk() {
    let (mut pair, _) = ahead();
    pair.carry();
    assert_eq!(pair.two.notices, [Notice::CaughtUp], "{:?}", pair.two.reports);
    assert!(
        pair.two.stream.is_current() && pair.two.stream.is_catching_up(),
        "it has not applied the delete"
    );
    pair.two.hold_syncs = true;
    pair.log.feed(&mut pair.two);
    assert_eq!(pair.one.stream.state(), pair.two.stream.state());
    assert!(pair.two.stream.is_catching_up(), "the delete is not on disk");
    pair.two.release_syncs();
    assert!(!pair.two.stream.is_catching_up());
    let again = pair.two.restart();
    assert_same(&pair.one, &again);
}

/// Found by a random seed: replicas that only added were emptied when they started again, and the last
/// that had all had lost some of it.
#[test]
fn a_restart_keeps_what_a_replica_has_that_only_adds() {
    for forgotten in [false, true] {
        let (mut pair, (index, state)) = ahead();
        pair.carry();
        let kept = pair.two.kept();
        assert!(pair.two.store.mark.expect("it has one").only_added);
        if forgotten {
            pair.two.store.only_adds = None;
        }
        pair.two = pair.two.restart();
        if forgotten {
            // Then only the group's snapshot says what is there.
            assert_eq!((pair.two.kept(), pair.two.stream.applied()), (vec![], Index::ZERO));
            pair.two.install(index, &state);
            pair.carry();
        }
        assert_eq!((pair.two.kept(), pair.two.stream.applied()), (kept, index));
        assert!(pair.two.stream.is_current() && pair.two.stream.is_catching_up(), "it only adds");
        pair.log.feed(&mut pair.two);
        pair.assert_same();
        pair.two = pair.two.restart();
        pair.assert_same();
    }
}

/// Found by a random seed: the replica with all messages only added, as it waited for a record that
/// the other two had, and they waited for its messages. None could lead.
#[test]
fn a_replica_that_only_adds_serves_and_reports_until_when() {
    let (mut pair, (index, state)) = ahead();
    pair.carry();
    assert!(pair.two.stream.is_current() && pair.two.stream.is_catching_up(), "it only adds");
    let mut three = Replica::new("n3", Store::default());
    three.install_from(pair.two.me, index, &state);
    carry(&mut pair.two, &mut three);
    assert_eq!(three.notices, [Notice::CaughtUp], "{:?}", three.reports);
    assert!(three.stream.is_catching_up(), "it only adds, as long as the other");
    assert_eq!(three.kept(), pair.two.kept());
    pair.log.feed(&mut three);
    assert_same(&pair.one, &three);
}

/// The snapshot's messages are gone when they are requested, but the final state is lost, or the
/// power is cut before it: all messages are here, and yet differ from the snapshot.
#[test]
fn a_catchup_whose_end_is_lost_asks_for_the_end_alone() {
    for crashes in [false, true] {
        let (mut pair, (index, state)) = ahead();
        pair.serve();
        while let Some(sent) = pair.one.sent.pop_front() {
            // The state begins with an op that NATS servers do not have; no other end follows it.
            if sent.payload.first() != Some(&0xff) {
                assert!(!sent.payload.is_empty());
                pair.two.receive(&sent);
            }
        }
        assert!(pair.two.stream.is_catching_up() && pair.two.stream.state().last.get() == 100);
        if crashes {
            pair.two.wait();
            pair.two = pair.two.restart();
            pair.two.install(index, &state);
        } else {
            // Until the silence is too long, and the rest behind it is over.
            while !pair
                .two
                .sent
                .iter()
                .any(|sent| matches!(Kind::parse(&sent.subject), Some(Kind::Sync(_))))
            {
                pair.two.wait();
            }
        }
        pair.two.sent.retain(|sent| matches!(Kind::parse(&sent.subject), Some(Kind::Sync(_))));
        let asked =
            SyncRequest::decode(&pair.two.sent[0].payload, &pair.two.limits).expect("a request");
        assert_eq!((asked.first.get(), asked.last.get()), (100, 100));
        assert_eq!(asked.peer, Some(pair.two.me), "a NATS server wants to know who asks");
        assert_eq!(asked.min_applied, index);
        pair.carry();
        assert_eq!(pair.two.notices.last(), Some(&Notice::CaughtUp), "{:?}", pair.two.reports);
        assert!(pair.two.stream.is_catching_up(), "it only adds until it has applied the delete");
        pair.log.feed(&mut pair.two);
        pair.assert_same();
    }
}

/// A NATS server sends no state: its empty end is believed.
#[test]
fn an_empty_end_is_believed_as_nats_followers_believe_it() {
    let (mut pair, _) = ahead();
    pair.serve();
    for mut sent in std::mem::take(&mut pair.one.sent) {
        if sent.payload.first() == Some(&0xff) {
            sent.payload = Bytes::new();
        }
        pair.two.receive(&sent);
    }
    assert_eq!(pair.two.notices, [Notice::CaughtUp]);
    assert!(!pair.two.stream.is_catching_up());
}
