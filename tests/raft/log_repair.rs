//! Corrupt records that a start finds: repair without a leader, and a group's only member.

use bytes::Bytes;
use jetwake::command::Role;
use jetwake::config::{GroupKind, MetaConfig};
use jetwake::event::{Damage, Damaged, RecoveryStatus, Request};
use jetwake::ids::{ByteCount, Index, PeerId};
use jetwake::wire::EntryKind;
use jetwake_sim::internals::lone::{Append, Lone, LoneDisk, Message, config};
use jetwake_sim::internals::setup::stream;

use crate::common::{
    json, member_of, release_loads, start_member, wait_out_doubts, wait_out_elections,
};

const TEXTS: [&str; 6] = ["one", "two", "three", "four", "five", "six"];

/// Restarts after `alter` has damaged the disk.
fn restart(node: &mut Lone, alter: impl FnOnce(&mut LoneDisk)) {
    node.restart_after(|disk| {
        alter(disk);
        disk.hold_loads = true;
    });
    release_loads(node);
}

fn record(at: u64, term: u64) -> Append {
    let previous = if at > 0 { term } else { 0 };
    Append::by("n3", term).after(previous, at).commit(at).entry(TEXTS[at as usize])
}

/// A member with six records of `term`, restarted after the `corrupt` ones went bad.
fn member(names: [&str; 3], term: u64, corrupt: &[u64]) -> Lone {
    let mut config = config(&names, GroupKind::Plain);
    // Only the newest records are served from memory.
    config.limits.log_cache = ByteCount::new(200);
    let mut node = start_member(config, LoneDisk::default());
    (0..6).for_each(|at| node.hear(&record(at, term)));
    assert_eq!(node.acks().last(), Some(&(term, 6)));
    restart(&mut node, |disk| corrupt.iter().for_each(|index| disk.spoil_record(*index)));
    node
}

fn first(corrupt: &[u64]) -> Lone {
    member(["n1", "n2", "n3"], 4, corrupt)
}

/// Lets two members exchange record requests and responses, for less than an election timeout.
fn exchange(one: &mut Lone, two: &mut Lone) {
    let carry = |from: &mut Lone, to: &mut Lone| {
        let sent = from.sent();
        let any = !sent.is_empty();
        for sent in sent {
            let payload = match sent.message {
                Message::Other(payload) => payload,
                Message::Append(entry) => entry.to_bytes(),
                Message::VoteRequest(request) if request.term.get() == 0 => continue,
                // A request to the leader, which is neither of the two.
                Message::AppendResponse(response) if !response.success => continue,
                other => panic!("unexpected {other:?}"),
            };
            if to.listens(&sent.subject) {
                to.receive(Some(from.me()), sent.subject, sent.reply, payload);
            }
        }
        any
    };
    for _ in 0..3 {
        while carry(one, two) | carry(two, one) {}
        one.wait(one.config().timers.heartbeat);
        two.wait(two.config().timers.heartbeat);
    }
}

fn is_intact(node: &Lone) -> bool {
    node.status().standing == RecoveryStatus::Whole
}

#[test]
fn two_members_with_different_corrupt_records_repair_each_other() {
    let cases: [(&[u64], &[u64]); 3] = [(&[2], &[5]), (&[1, 2], &[3, 4]), (&[1, 5], &[3])];
    for (of_one, of_two) in cases {
        let (mut one, mut two) = (first(of_one), member(["n2", "n1", "n3"], 4, of_two));
        assert!(!is_intact(&one) && !is_intact(&two));
        exchange(&mut one, &mut two);
        for node in [&mut one, &mut two] {
            assert!(is_intact(node), "{of_one:?}, {of_two:?}: {:?}", node.status().repair);
            assert_eq!(node.applied_texts(), TEXTS[..5]);
            node.node().check_invariants().unwrap();
        }
        one.elect(&["n2"]);
    }
}

#[test]
fn a_member_supplies_the_corrupt_record_that_has_added_it_again() {
    let [mut one, mut two] = [["n1", "n2", "n3"], ["n2", "n1", "n3"]].map(|names| {
        let mut node = start_member(config(&names, GroupKind::Plain), LoneDisk::default());
        let change =
            |at, kind| record(at, 4).part(kind, PeerId::from_name("n2").as_bytes().to_vec());
        node.hear(&change(0, EntryKind::RemovePeer));
        node.hear(&change(1, EntryKind::AddPeer));
        node.hear(&record(2, 4));
        assert_eq!(node.acks().last(), Some(&(4, 3)));
        node
    });
    restart(&mut one, |disk| disk.spoil_record(2));
    restart(&mut two, |_| {});
    exchange(&mut one, &mut two);
    assert!(is_intact(&one), "{:?}", one.status().repair);
}

#[test]
fn a_record_of_another_log_repairs_nothing() {
    let (mut one, mut two) = (first(&[1]), member(["n2", "n1", "n3"], 3, &[]));
    exchange(&mut one, &mut two);
    assert!(!is_intact(&one));
}

#[test]
fn a_member_with_a_corrupt_record_votes_by_the_end_of_its_log() {
    for corrupt in [2, 6] {
        let mut node = first(&[corrupt]);
        // The records after the corrupt one outlast a restart.
        restart(&mut node, |_| {});
        node.ask_vote("n2", 5, 4, 5);
        assert_eq!(node.votes().pop().map(|vote| vote.granted), Some(false));
        node.ask_vote("n2", 6, 4, 6);
        assert_eq!(node.votes().pop().map(|vote| (vote.granted, vote.empty)), Some((true, false)));
        wait_out_elections(&mut node);
        assert_eq!(node.status().role, Some(Role::Follower), "it must not campaign");
    }
}

#[test]
fn a_leader_costs_no_records_after_a_corrupt_one_that_another_member_supplies() {
    let (mut node, mut other) = (first(&[5]), member(["n2", "n1", "n3"], 4, &[2]));
    wait_out_doubts(&mut node, &Append::by("n3", 4).after(4, 6).commit(6));
    assert_eq!(node.disk.durable_log().last(), Index::new(6));
    exchange(&mut node, &mut other);
    assert!(is_intact(&node));
}

/// The end of the log that the node has named in its last request for a catchup.
fn requested(node: &mut Lone) -> Option<(u64, u64)> {
    node.responses().pop().filter(|it| !it.success).map(|it| (it.term.get(), it.index.get()))
}

fn heartbeat() -> Append {
    Append::by("n3", 4).after(4, 6).commit(6)
}

fn snapshot(term: u64, index: u64) -> Append {
    let entry = Append::by("n3", term).after(term, index).commit(index).led_in(term);
    entry.snapshot("state", &["n1", "n2", "n3"])
}

#[test]
fn a_silent_leader_costs_no_records_after_a_corrupt_one() {
    let mut node = first(&[3]);
    for _ in 0..30 {
        node.wait(node.config().timers.heartbeat);
        node.hear(&heartbeat());
    }
    assert_eq!((node.disk.durable_log().last(), node.acks()), (Index::new(6), vec![]));
}

#[test]
fn a_leader_that_has_the_anchor_supplies_the_corrupt_records_in_a_catchup() {
    let mut node = first(&[2, 3]);
    wait_out_doubts(&mut node, &heartbeat());
    assert_eq!(requested(&mut node), Some((4, 3)));
    // Nothing shows yet that this is the lost record.
    node.feed(&record(1, 4).led_in(4));
    assert_eq!(node.status().last.index.get(), 1);
    node.feed(&record(3, 4).led_in(4));
    for at in [1, 2] {
        assert_eq!(requested(&mut node), Some((4, at)));
        node.feed(&record(at, 4).led_in(4));
    }
    assert!(is_intact(&node) && !node.disk.durable_log().is_impaired());
    node.hear(&heartbeat());
    assert_eq!((node.acks(), node.applied_texts()), (vec![(4, 6)], TEXTS.map(String::from).into()));
}

#[test]
fn a_leader_that_lacks_the_anchor_replaces_the_records_from_the_corrupt_one_on() {
    let live = Append::by("n2", 5).after(5, 9).commit(9);
    // Another record in its place, one of an older term after it, and a log that ends before it.
    for (term, index) in [(5, 3), (3, 4), (4, 2)] {
        let mut node = first(&[2, 3]);
        wait_out_doubts(&mut node, &live);
        assert_eq!(node.disk.durable_log().last(), Index::new(6));
        node.feed(&Append::by("n2", 5).after(term, index).led_in(5));
        assert!(node.disk.durable_log().is_impaired());
        assert_eq!((node.disk.durable_log().last(), node.acks()), (Index::new(1), vec![]));
        node.hear(&live);
        assert_eq!(requested(&mut node), Some((4, 1)));
    }
}

#[test]
fn a_snapshot_replaces_only_the_records_that_it_covers() {
    for (index, kept) in [(4, &TEXTS[4..]), (6, &[]), (8, &[])] {
        let mut node = first(&[2]);
        wait_out_doubts(&mut node, &heartbeat());
        node.feed(&snapshot(4, index));
        for _ in 0..2 {
            assert!(is_intact(&node), "{:?}", node.status().repair);
            assert_eq!(node.log().into_iter().map(|it| it.1).collect::<Vec<_>>(), kept);
            assert_eq!(node.status().last.index.get(), index.max(6));
            node.node().check_invariants().unwrap();
            restart(&mut node, |_| {});
        }
    }
}

#[test]
fn the_records_of_another_history_do_not_follow_a_snapshot() {
    let live = Append::by("n3", 5).after(5, 9).commit(9);
    for (corrupt, restarts) in [(&[2][..], false), (&[2], true), (&[2, 5], false), (&[2, 5], true)]
    {
        let mut node = first(corrupt);
        wait_out_doubts(&mut node, &live);
        node.feed(&snapshot(5, 4));
        if restarts {
            restart(&mut node, |_| {});
        }
        wait_out_doubts(&mut node, &live);
        node.feed(&Append::by("n3", 5).after(5, 5).led_in(5));
        node.hear(&live);
        assert_eq!((requested(&mut node), node.log()), (Some((5, 4)), vec![]));
        node.node().check_invariants().unwrap();
    }
}

#[test]
fn a_snapshot_makes_room_for_more_replacements_than_the_memory_holds() {
    let (mut node, mut other) = (first(&[1, 2, 3, 4, 5]), member(["n2", "n1", "n3"], 4, &[]));
    exchange(&mut node, &mut other);
    assert!(!is_intact(&node));
    node.take_snapshot(node.status().processed.get(), "state");
    exchange(&mut node, &mut other);
    assert!(is_intact(&node), "{:?}", node.status().repair);
}

#[test]
fn a_running_member_keeps_the_records_after_one_that_it_cannot_apply() {
    let mut node = member(["n1", "n2", "n3"], 4, &[]);
    let later = |at| Append::by("n3", 4).after(4, at).commit(6).entry("later");
    (6..16).for_each(|at| node.hear(&later(at)));
    node.disk.spoil_record(8);
    node.hear(&Append::by("n3", 4).after(4, 16).commit(16));
    assert!(!is_intact(&node));
    assert_eq!(node.disk.durable_log().last(), Index::new(16));
    node.ask_vote("n2", 5, 4, 15);
    assert_eq!(node.votes().pop().map(|vote| vote.granted), Some(false));
    let live = Append::by("n3", 6).after(4, 16).commit(16);
    wait_out_doubts(&mut node, &live);
    node.feed(&later(8).led_in(6));
    node.feed(&later(7).led_in(6));
    node.hear(&live);
    assert!(is_intact(&node));
    assert_eq!(node.applied_texts().len(), 16);
}

#[test]
fn a_vote_that_waits_for_the_disk_is_dropped_when_the_log_is_truncated() {
    let mut node = first(&[6]);
    node.wait(node.config().timers.heartbeat);
    node.hold_writes();
    node.ask_vote("n2", 5, 4, 6);
    node.hear(&Append::by("n2", 5).after(4, 6));
    node.release_writes();
    assert!(node.disk.durable_log().is_impaired());
    assert_eq!(node.votes(), []);
}

/// Publishes a message, and returns its sequence.
fn publish(node: &mut Lone) -> u64 {
    let [subject, header, payload] = ["s.a", "", "x"].map(Bytes::from);
    let id = node.request(Request::Publish { subject, header, payload });
    let ack: serde_json::Value = serde_json::from_str(json(node, id).expect("an ack")).unwrap();
    ack["seq"].as_u64().unwrap_or_else(|| panic!("{ack}"))
}

/// The only member of a stream with five messages.
fn sole_stream() -> Lone {
    let mut node = member_of(&["n1"], stream("S"));
    node.elect(&[]);
    (1..=5).for_each(|sequence| assert_eq!(publish(&mut node), sequence));
    node
}

fn lose_changes(disk: &mut LoneDisk) {
    let damage = Damage { file: "1.seg".into(), offset: Some(7), what: "truncated".into() };
    disk.damage = vec![Damaged::Vote(damage.clone()), Damaged::Log(damage)];
}

#[test]
fn a_sole_member_keeps_the_records_after_a_corrupt_one() {
    for corrupt in [&[1][..], &[3, 4], &[6]] {
        let mut node = sole_stream();
        restart(&mut node, |disk| corrupt.iter().for_each(|index| disk.spoil_record(*index)));
        node.elect(&[]);
        assert_eq!((publish(&mut node), node.disk.store().messages().len()), (6, 6));
        assert!(!node.status().found.is_empty());
        assert!(node.status().first.get() > corrupt[0], "a snapshot replaces the corrupt record");
        node.node().check_invariants().unwrap();
    }
}

#[test]
fn a_sole_member_that_may_have_lost_the_end_of_its_log_reuses_no_sequence() {
    // The store may have applied records that the log has lost.
    for last in [6, 4] {
        let mut node = sole_stream();
        restart(&mut node, |disk| {
            disk.remove_behind(last);
            lose_changes(disk);
        });
        node.elect(&[]);
        // The ceiling in January 2026: one sequence for each 200 ns since 2025.
        let next = 1 + (1 << 32) + 365 * 86_400 * 5_000_000;
        assert_eq!(publish(&mut node), next);
        restart(&mut node, |disk| disk.damage.clear());
        node.elect(&[]);
        assert_eq!((publish(&mut node), node.disk.store().messages().len()), (next + 1, 7));
        node.node().check_invariants().unwrap();
    }
}

#[test]
fn a_sole_member_of_the_meta_group_skips_no_record() {
    let meta = GroupKind::Meta(MetaConfig { cluster: "C".into(), ..MetaConfig::default() });
    let mut node = member_of(&["n1"], meta);
    node.elect(&[]);
    restart(&mut node, lose_changes);
    node.elect(&[]);
    let last = node.disk.durable_log().last();
    restart(&mut node, |disk| disk.spoil_record(1));
    wait_out_elections(&mut node);
    assert!(!is_intact(&node));
    assert_eq!(node.disk.durable_log().last(), last);
}
