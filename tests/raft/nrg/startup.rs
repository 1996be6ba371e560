//! A start on a log whose end or beginning is missing.
//!
//! nats-server cuts what it cannot read or join, and goes on as before. What it cuts may have been
//! acknowledged, so here the member is impaired as well: it promises nothing until a leader has given
//! it all of it again.

use jetwake::event::{Loss, RecoveryStatus};
use jetwake::ids::{Index, Term};
use jetwake_sim::internals::lone::Lone;

use crate::common::{MEMBERS, after, last, lost, member, wait_out_elections};
use crate::nrg::records;

/// A member that has stored and acknowledged so many records of term 1.
fn with_records(count: u64) -> Lone {
    filled(member(), count)
}

fn filled(mut node: Lone, count: u64) -> Lone {
    for index in 0..count {
        node.hear(&after(index).commit(index).entry(TEXTS[index as usize]));
    }
    assert_eq!(node.acks().last(), Some(&(1, count)));
    node
}

const TEXTS: [&str; 3] = ["one", "two", "three"];

/// Checks that it does not campaign, nor vote for a log that may miss acknowledged records.
fn promises_nothing(node: &mut Lone) {
    assert_eq!(lost(node), Some(Loss::Records { promised: Term::new(1) }));
    node.sent();
    node.ask_vote("n3", 2, 2, 9);
    assert!(node.votes().iter().all(|vote| !vote.granted && !vote.empty));
    wait_out_elections(node);
    assert_eq!(node.status().term, Term::new(1), "it does not campaign");
}

/// A leader sends the missing records and the end of its log: the member is repaired.
fn is_repaired(node: &mut Lone, from: u64, through: u64) {
    node.hear(&after(through).commit(through));
    assert_eq!(node.acks(), [], "nothing is acknowledged yet");
    for index in from..=through {
        node.feed(&after(index - 1).entry(TEXTS[index as usize - 1]).led_in(1));
    }
    assert_eq!(node.acks(), [], "what comes by a catchup is not acknowledged");
    assert!(matches!(node.status().standing, RecoveryStatus::Impaired(_)));
    node.feed(&after(through).commit(through).led_in(1));
    assert_eq!(node.status().standing, RecoveryStatus::Whole);
    node.hear(&after(through).commit(through));
    assert_eq!(node.acks().last(), Some(&(1, through)));
    assert_eq!(node.status().last.index, Index::new(through));
    node.ask_vote("n3", 2, 1, through);
    assert!(!node.votes().iter().any(|vote| vote.granted), "a live leader was just heard");
}

/// The last of two records is corrupt, and then it names another place than its own. Either is replaced.
/// Upstream truncates the log first.
#[test]
fn nrg_truncate_on_startup() {
    let mut node = filled(crate::common::shared_member(&MEMBERS), 2);
    let misplaced = after(0).entry("two").to_bytes();
    for misplaces in [false, true] {
        node.restart_after(|disk| match misplaces {
            true => disk.replace_record(2, misplaced.clone()),
            false => disk.spoil_record(2),
        });
        assert_eq!(node.status().last.index, Index::new(1));
        assert_eq!(lost(&node), Some(Loss::Records { promised: Term::new(1) }));
        wait_out_elections(&mut node);
        assert_eq!(node.status().term, Term::new(1), "it does not campaign");
        is_repaired(&mut node, 2, 2);
    }
    assert_eq!(node.log(), records(&[(1, "one"), (1, "two")]));
    node.restart_after(|disk| disk.spoil_record(2));
    node.ask_vote("n3", 2, 1, 1);
    assert!(node.votes().iter().all(|vote| !vote.granted && !vote.empty));
}

/// The log begins behind the record that should follow its snapshot: what joins nothing is cut, and
/// the leader brings what is missing.
///
/// Fails with `joins` always true in `Raft::open_log`.
#[test]
fn nrg_truncate_log_with_misaligned_snapshot_gap() {
    let mut node = with_records(3);
    node.take_snapshot(1, "state");
    assert_eq!(node.disk.durable_log().range(), Some((Index::new(2), Index::new(3))));
    node.restart_after(|disk| disk.remove_through(2));
    assert_eq!(node.log(), []);
    assert_eq!(last(&node), 1, "all that is left is the snapshot's");
    let on_disk = node.disk.durable_log();
    assert_eq!((on_disk.range(), on_disk.last()), (None, Index::new(1)), "it is cut on disk, too");
    promises_nothing(&mut node);
    is_repaired(&mut node, 2, 3);
    assert_eq!(node.log(), records(&[(1, "two"), (1, "three")]));
}

/// The log was compacted, and there is no snapshot: nothing of it can be joined.
///
/// Fails with `joins` always true in `Raft::open_log`.
#[test]
fn nrg_truncate_log_with_missing_snapshot() {
    let mut node = with_records(3);
    node.restart_after(|disk| disk.remove_through(1));
    assert_eq!(node.log(), []);
    assert_eq!(node.status().last.index, Index::ZERO);
    let on_disk = node.disk.durable_log();
    assert_eq!((on_disk.range(), on_disk.last()), (None, Index::ZERO), "it is cut on disk, too");
    promises_nothing(&mut node);
    is_repaired(&mut node, 1, 3);
    assert_eq!(node.log(), records(&[(1, "one"), (1, "two"), (1, "three")]));
}
