//! A running member whose disk is corrupt or full, and one that returns.

use bytes::Bytes;
use jetwake::command::{Answer, CheckpointUpdate, Role};
use jetwake::event::{Damage, Damaged, Event, Failure, RecoveryStatus, Request};
use jetwake::ids::{ByteCount, GroupId, Index, PeerId, Sequence, Term};
use jetwake::subject::Subject;
use jetwake::wire::{EntryKind, StreamMessageView, VoteRequest};
use jetwake_sim::internals::lone::{Append, Lone, LoneDisk, config};
use jetwake_sim::internals::setup::stream;

use crate::common::{
    MEMBERS, member, member_of, member_without_cache, release_loads, wait_out_doubts,
};
use crate::damage::record_of_term_4;

const TEXTS: [&str; 3] = ["one", "two", "three"];

/// A follower with three uncommitted records, of which it caches only the last.
fn follower() -> Lone {
    let mut node = member_without_cache();
    (1..=3).for_each(|index| node.hear(&record_of_term_4(index)));
    assert_eq!(node.acks().last(), Some(&(4, 3)));
    node
}

fn heartbeat(last: u64, commit: u64) -> Append {
    Append::by("n2", 4).after(4, last).commit(commit)
}

fn corrupt(node: &mut Lone, kind: fn(Damage) -> Damaged) {
    let damage = Damage { file: "1.seg".into(), offset: Some(7), what: "wrong checksum".into() };
    node.handle(Event::Corrupt { group: GroupId(0), damaged: kind(damage) });
}

fn wants_snapshot(node: &mut Lone) -> bool {
    node.news().iter().any(|update| matches!(update, CheckpointUpdate::Wanted { .. }))
}

#[test]
fn a_corrupt_unapplied_record_is_recovered_from_the_leader() {
    let mut node = follower();
    node.disk.spoil_record(2);
    node.hear(&heartbeat(3, 3));
    assert!(matches!(node.status().standing, RecoveryStatus::Impaired(_)));
    assert_eq!(node.applied_texts(), ["one"]);
    node.sent();
    wait_out_doubts(&mut node, &heartbeat(3, 3));
    node.hear(&heartbeat(2, 2));
    assert_eq!(node.acks(), [], "it acknowledged more than it can read");
    node.feed(&record_of_term_4(3).led_in(4));
    node.feed(&record_of_term_4(2).led_in(4));
    node.hear(&heartbeat(3, 3));
    assert_eq!(node.status().standing, RecoveryStatus::Whole);
    assert_eq!(node.acks().last(), Some(&(4, 3)));
    assert_eq!(node.applied_texts(), TEXTS);
    node.node().check_invariants().unwrap();
}

#[test]
fn a_corrupt_record_is_compacted_once_it_is_applied() {
    let mut node = follower();
    corrupt(&mut node, Damaged::Log);
    node.hear(&heartbeat(3, 2));
    assert!(!wants_snapshot(&mut node));
    node.hear(&heartbeat(3, 3));
    assert!(wants_snapshot(&mut node));
    node.hear(&heartbeat(3, 3));
    assert!(!wants_snapshot(&mut node), "it asks once");
    assert_eq!(node.status().standing, RecoveryStatus::Whole);
}

#[test]
fn a_leader_that_cannot_read_a_record_for_a_follower_steps_down_and_compacts() {
    let mut node = follower();
    // Only the last load stays in memory.
    node.hear(&heartbeat(3, 1));
    node.hear(&heartbeat(3, 3));
    node.elect(&["n2"]);
    node.acknowledge("n2", 5, 4);
    node.disk.spoil_record(1);
    node.ask_catchup("n3", (0, 0), &Subject::from_static("$NRG.CR.inbox"));
    assert_eq!(node.status().role, Some(Role::Follower));
    assert!(wants_snapshot(&mut node));
}

#[test]
fn a_corrupt_snapshot_is_written_again_from_memory() {
    let mut node = follower();
    node.hear(&heartbeat(3, 3));
    node.take_snapshot(3, "the state");
    let intact = node.disk.opened();
    node.disk.spoil_snapshot(25);
    assert_ne!(node.disk.opened(), intact);
    corrupt(&mut node, Damaged::Snapshot);
    assert_eq!(node.disk.opened(), intact);
}

/// The record after `at`, with one message.
fn message(at: u64) -> Append {
    let sequence = jetwake::ids::Sequence::new(at);
    let message =
        StreamMessageView { subject: b"s.a", sequence, timestamp: 1, ..Default::default() };
    let append = Append::by("n2", 4).after(if at > 0 { 4 } else { 0 }, at);
    append.part(EntryKind::Normal, message.to_bytes().unwrap())
}

/// Sends heartbeats until the follower requests a catchup.
fn await_request(node: &mut Lone, heartbeat: &Append) {
    assert_eq!(node.inbox(), None, "it waits before it asks");
    for _ in 0..100 {
        if node.inbox().is_some() {
            return;
        }
        node.hear(heartbeat);
        node.wait(node.config().timers.log_catchup_stall / 8);
    }
    panic!("it never asks");
}

#[test]
fn a_follower_without_room_takes_only_the_messages_that_the_group_needs_it_for() {
    let mut node = member_of(&MEMBERS, stream("S"));
    node.hear(&message(0));
    node.handle(Event::DiskFull(true));
    node.handle(Event::DiskExhausted(true));
    node.hear(&message(1));
    assert_eq!(node.log().len(), 1);
    // The third member does not acknowledge it either.
    await_request(&mut node, &heartbeat(2, 1));
    node.feed(&message(1).led_in(4));
    node.hear(&heartbeat(2, 1));
    assert_eq!(node.acks().last(), Some(&(4, 2)));

    node.hear(&message(2));
    await_request(&mut node, &heartbeat(3, 3));
    node.feed(&message(2).led_in(4));
    assert_eq!((node.log().len(), node.inbox()), (2, None));

    node.handle(Event::DiskExhausted(false));
    node.hear(&heartbeat(3, 3));
    node.feed(&message(2).led_in(4));
    node.hear(&heartbeat(3, 3));
    assert_eq!(node.acks().last(), Some(&(4, 3)));
}

#[test]
fn a_leader_refuses_publishes_while_no_quorum_has_room() {
    let mut full = member_of(&MEMBERS, stream("S"));
    full.handle(Event::DiskFull(true));
    full.hear(&message(0));
    let mark = full.sent().pop().unwrap().reply;

    let mut node = crate::common::start_shared(config(&MEMBERS, stream("S")), LoneDisk::default());
    node.elect(&["n2"]);
    let mut refuses = |marks: [&Option<Subject>; 2]| {
        let (term, last) = (node.status().term.get(), node.status().last.index.get());
        for (peer, mark) in ["n2", "n3"].into_iter().zip(marks) {
            node.respond(peer, (term, last, true), mark.clone());
        }
        let (subject, header, payload) = ("s.a".into(), Bytes::new(), Bytes::new());
        let id = node.request(Request::Publish { subject, header, payload });
        let Some(Answer::Json(json)) = node.answer_to(id) else { return false };
        assert!(String::from_utf8_lossy(json).contains("10023"), "{json:?}");
        true
    };
    assert!(!refuses([&mark, &None]));
    assert!(refuses([&mark, &mark]));
    assert!(!refuses([&None, &mark]));
}

#[test]
fn a_leader_greets_a_member_that_connects_or_announces_itself() {
    let mut node = member();
    node.elect(&["n2"]);
    node.sent();
    let [n3, other] = ["n3", "n9"].map(PeerId::from_name);
    node.handle(Event::Connected(other));
    assert_eq!(node.appends().len(), 0);
    node.handle(Event::Connected(n3));
    assert_eq!(node.appends().len(), 1);
    let (term, last_index) = (Term::ZERO, Index::ZERO);
    let request = VoteRequest { term, last_term: term, last_index, candidate: n3 };
    let subject = jetwake::subject::vote(&node.config().groups[0].name);
    node.receive(Some(n3), subject, None, request.to_bytes());
    assert_eq!(node.appends().len(), 1);
}

/// The store may be missing committed messages, which the reader would take for deleted.
#[test]
fn a_read_that_completes_after_a_failed_store_change_returns_no_messages() {
    for fails in [false, true] {
        let mut node = member_of(&["n1"], stream("S"));
        node.elect(&[]);
        let [subject, header, payload] = ["s.a", "", "x"].map(Bytes::from);
        node.request(Request::Publish { subject, header, payload });
        node.disk.hold_loads = true;
        let (first, bytes) = (Sequence::new(1), ByteCount::new(99));
        let read = node.request(Request::Read { first, max_messages: 1, bytes });
        assert_eq!(node.answer_to(read), None);
        if fails {
            let damage = Damage { file: "1.seg".into(), offset: None, what: "I/O error".into() };
            node.handle(Event::StoreFailed { group: GroupId(0), failure: Failure::Io(damage) });
        }
        release_loads(&mut node);
        let answer = node.answer_to(read).expect("the read ends");
        assert_eq!(matches!(answer, Answer::Messages { .. }), !fails, "{answer:?}");
    }
}
