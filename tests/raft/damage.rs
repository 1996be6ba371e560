//! Recovery from a corrupt, an empty and an old disk: one real node, message by message. The
//! reasons are in `docs/design/recovery.md`, in the order of these tests.
//!
//! The groups may have nats-servers as members, so they take no census.

use bytes::Bytes;
use jetwake::command::Report;
use jetwake::event::{Loss, RecoveryStatus, Request};
use jetwake::ids::Term;
use jetwake::wire::{EntryKind, PeerState};
use jetwake_sim::internals::lone::{Append, Lone, LoneDisk, Message, config};
use jetwake_sim::internals::setup::stream;

use crate::common::{MEMBERS, lost, wait_out_elections};

pub(crate) fn record_of_term_4(index: u64) -> Append {
    let append = Append::by("n2", 4).after(if index > 1 { 4 } else { 0 }, index - 1);
    append.entry(["one", "two", "three"][index as usize - 1])
}

/// A member that has acknowledged three records of term 4, in which it voted for `n2`.
fn voter() -> Lone {
    let mut node = crate::common::shared_member(&MEMBERS);
    node.ask_vote("n2", 4, 0, 0);
    (1..=3).for_each(|index| node.hear(&record_of_term_4(index)));
    assert_eq!(node.acks().last(), Some(&(4, 3)));
    node
}

/// The number of term queries that the node sent.
fn asks(node: &mut Lone) -> usize {
    let sent = node.sent();
    let questions = sent.iter().filter(
        |sent| matches!(&sent.message, Message::VoteRequest(request) if request.term == Term::ZERO),
    );
    questions.count()
}

#[test]
fn an_old_heartbeat_of_the_leader_proves_nothing() {
    let mut node = voter();
    node.restart_after(|disk| disk.spoil_record(2));
    // It is from before the third record: the log that it describes is not all that was promised.
    node.hear(&Append::by("n2", 4).after(4, 1).commit(1));
    node.feed(&record_of_term_4(2).led_in(4));
    node.hear(&Append::by("n2", 4).after(4, 2).commit(2));
    assert!(lost(&node).is_some() && node.acks().is_empty());
    node.feed(&record_of_term_4(3).led_in(4));
    node.feed(&Append::by("n2", 4).after(4, 3).led_in(4));
    assert_eq!(lost(&node), None);
}

#[test]
fn a_record_of_a_newer_term_proves_that_nothing_committed_is_missing() {
    let mut node = voter();
    node.restart_after(|disk| disk.spoil_record(1));
    node.hear(&Append::by("n3", 5).after(4, 3).commit(3));
    for index in 1..=3 {
        node.feed(&record_of_term_4(index).led_in(5));
        assert!(lost(&node).is_some());
    }
    node.hear(&Append::by("n3", 5).after(4, 3).commit(3).entry("four"));
    assert_eq!(lost(&node), None, "a leader of term 5 had all that term 4 committed");
    node.hear(&Append::by("n3", 5).after(5, 4));
    assert_eq!(node.acks().last(), Some(&(5, 4)));
}

#[test]
fn a_crash_in_the_middle_of_a_repair_restarts_it() {
    let mut node = voter();
    node.restart_after(|disk| disk.spoil_record(2));
    node.hear(&Append::by("n2", 4).after(4, 3).commit(3));
    node.feed(&record_of_term_4(2).led_in(4));
    // Nothing that can be seen is wrong with the disk now, but the third record is not there.
    node.restart();
    assert_eq!(lost(&node), Some(Loss::Records { promised: Term::new(4) }));
    node.sent();
    node.ask_vote("n3", 5, 4, 2);
    assert!(node.votes().iter().all(|vote| !vote.granted));
    node.hear(&Append::by("n2", 4).after(4, 3).commit(3));
    node.feed(&record_of_term_4(3).led_in(4));
    node.feed(&Append::by("n2", 4).after(4, 3).led_in(4));
    assert_eq!(lost(&node), None);
}

#[test]
fn a_loss_is_recorded_before_anything_is_discarded() {
    let mut node = voter();
    node.restart_after(|disk| {
        // A member that has lost nothing else would leave its log as it is.
        disk.spoil_record(2);
        disk.lose_votes();
        disk.hold_writes = true;
    });
    assert_eq!(node.disk.log().last().get(), 1);
    node.perform_one_write();
    assert!(node.disk.durable_log().is_impaired());
    assert_eq!(node.disk.durable_log().last().get(), 3, "the truncation comes behind it");
}

#[test]
fn a_member_that_lost_its_votes_waits_for_all_other_members() {
    let mut node = voter();
    node.restart_after(|disk| disk.lose_votes());
    assert_eq!(lost(&node), Some(Loss::Votes));
    assert_eq!(asks(&mut node), 1);
    // A candidate of a newer term and a leader: it voted for either, or for neither.
    node.ask_vote("n3", 7, 4, 3);
    node.hear(&Append::by("n2", 6).after(4, 3).commit(3));
    let said = node.sent();
    assert!(said.iter().all(|sent| match &sent.message {
        Message::VoteResponse(vote) => !vote.granted,
        Message::AppendResponse(response) => !response.success,
        _ => true,
    }));
    node.answer_vote("n2", (6, false, false));
    assert_eq!(lost(&node), Some(Loss::Votes), "one is not enough: the other may have its vote");
    node.wait(node.config().timers.heartbeat);
    assert_eq!(asks(&mut node), 1, "who was silent is asked again");
    node.answer_vote("n3", (7, false, false));
    assert_eq!(node.status().standing, RecoveryStatus::Whole, "its records are all there");
    assert_eq!(node.status().term, Term::new(7));
    // In the terms that it may have voted in it follows no older leader, and grants no vote.
    node.sent();
    node.hear(&Append::by("n2", 6).after(4, 3).commit(3));
    assert!(node.acks().is_empty());
    node.ask_vote("n3", 7, 4, 3);
    assert!(node.votes().iter().all(|vote| !vote.granted));
    node.ask_vote("n3", 8, 4, 3);
    assert!(node.votes().iter().any(|vote| vote.granted), "term 8 is new to it");
}

#[test]
fn an_empty_disk_in_an_old_group_lost_everything() {
    let mut node = voter();
    node.restart_after(LoneDisk::wipe);
    assert_eq!(node.status().standing, RecoveryStatus::Unknown);
    assert_eq!(asks(&mut node), 1);
    node.answer_vote("n2", (4, false, true));
    assert_eq!(node.status().standing, RecoveryStatus::Unknown, "another empty one proves nothing");
    node.answer_vote("n3", (4, false, false));
    assert_eq!(lost(&node), Some(Loss::Everything));
    node.answer_vote("n2", (4, false, true));
    node.answer_vote("n3", (4, false, false));
    // It takes everything from the leader, and promises nothing before it has it.
    node.sent();
    node.ask_vote("n3", 4, 4, 3);
    assert!(node.votes().iter().all(|vote| !vote.granted && !vote.empty));
    node.hear(&Append::by("n2", 4).after(4, 3).commit(3));
    (1..=3).for_each(|index| node.feed(&record_of_term_4(index).led_in(4)));
    assert!(lost(&node).is_some() && node.acks().is_empty());
    node.feed(&Append::by("n2", 4).after(4, 3).led_in(4));
    assert_eq!(lost(&node), None);
    assert!(node.reports().iter().any(|report| matches!(report, Report::Repaired { .. })));
}

/// The first records are from when it was the only member, so after a restart there is no member to
/// ask.
///
/// Fails if only the answers of others bound the terms in which it may have promised something.
#[test]
fn a_wiped_member_does_not_recover_from_records_of_old_terms() {
    let mut node = voter();
    node.restart_after(LoneDisk::wipe);
    node.hear(&Append::by("n2", 4).after(4, 3).commit(3));
    assert_eq!(lost(&node), Some(Loss::Everything));
    let alone = PeerState { cluster_size: 1, peers: vec![node.me()], domain: Default::default() };
    node.feed(&Append::by("n1", 1).part(EntryKind::PeerState, alone.to_bytes()).led_in(4));
    node.restart();
    node.hear(&Append::by("n2", 4).after(4, 3).commit(3));
    node.feed(&Append::by("n2", 2).after(1, 1).entry("two").led_in(4));
    assert_eq!(lost(&node), Some(Loss::Everything), "it may have acknowledged more in term 4");
}

#[test]
fn empty_disks_of_all_members_begin_a_group() {
    let mut node = crate::common::shared_member(&MEMBERS);
    node.restart_after(LoneDisk::wipe);
    node.sent();
    node.ask_vote("n2", 1, 0, 0);
    let votes = node.votes();
    assert!(votes.iter().all(|vote| !vote.granted && vote.empty), "it says that it is empty");
    node.answer_vote("n2", (1, false, true));
    node.answer_vote("n3", (0, false, true));
    assert_eq!(node.status().standing, RecoveryStatus::Whole);
    assert!(!node.reports().iter().any(|report| matches!(report, Report::Impaired(_))));
    node.ask_vote("n2", 2, 0, 0);
    assert!(node.votes().iter().any(|vote| vote.granted));
    node.restart();
    assert_eq!(node.status().standing, RecoveryStatus::Whole, "that is known for good");
}

/// Found by a random seed: a new member writes its first vote, and then its recovery status. After
/// a crash in between, it voted on a disk without that status.
#[test]
fn a_disk_that_has_a_vote_and_does_not_say_that_it_is_whole_says_so_before_the_next() {
    let mut node = crate::common::shared_member(&MEMBERS);
    node.restart_after(LoneDisk::wipe);
    node.hold_writes();
    node.answer_vote("n2", (1, false, true));
    node.answer_vote("n3", (0, false, true));
    node.perform_one_write();
    assert!(node.disk.durable_log().vote().is_some());
    assert_eq!(node.disk.durable_log().standing(), None);
    node.restart();
    node.sent();
    node.ask_vote("n2", 2, 0, 0);
    assert!(node.votes().is_empty(), "the disk holds its writes back");
    node.perform_one_write();
    assert_eq!(node.disk.durable_log().standing(), Some(&RecoveryStatus::Whole));
    assert!(node.votes().is_empty());
    node.release_writes();
    assert!(node.votes().iter().any(|vote| vote.granted));
}

#[test]
fn a_snapshot_that_cannot_be_read_is_not_missed_by_a_log_that_reaches_back() {
    let mut node = voter();
    node.restart_after(|disk| disk.lose_snapshot());
    assert_eq!(node.status().standing, RecoveryStatus::Whole);
    assert!(node.reports().iter().any(|report| matches!(report, Report::Damaged(_))));
}

#[test]
fn a_sole_member_reports_that_no_other_has_its_records() {
    let mut node = crate::common::shared_member(&["n1"]);
    node.elect(&[]);
    node.restart_after(|disk| disk.spoil_record(1));
    wait_out_elections(&mut node);
    let status = node.status();
    assert!(matches!(status.standing, RecoveryStatus::Impaired(_)));
    assert!(status.repair.is_some_and(|waits| waits.contains("no other member")));
}

#[test]
fn a_damaged_stream_that_is_alone_goes_on_from_its_store() {
    let mut node = crate::common::start_shared(config(&["n1"], stream("S")), LoneDisk::default());
    node.elect(&[]);
    let (subject, header) = (Bytes::from_static(b"s.a"), Bytes::new());
    node.request(Request::Publish { subject, header, payload: Bytes::from_static(b"x") });
    node.restart_after(|disk| disk.spoil_record(1));
    wait_out_elections(&mut node);
    let status = node.status();
    assert_eq!((status.standing, status.leader), (RecoveryStatus::Whole, Some(node.me())));
    assert_eq!(node.disk.store().mark().unwrap().last.get(), 1);
}
