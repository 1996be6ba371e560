//! Small rules of a member of a plain group, one by one: which senders it accepts, when it
//! campaigns, and what it reports. One real node, whose peers, disk and clock are the test's.

use bytes::Bytes;
use jetwake::command::{CheckpointUpdate, Destination, Role, SnapshotRefusal};
use jetwake::config::GroupKind;
use jetwake::event::{CheckpointStep, RecoveryStatus, Request, StateMachineEvent, StoreMark};
use jetwake::ids::{ByteCount, Index, PeerId, RequestId, Sequence, Term};
use jetwake::internals::stream::sync_subject;
use jetwake::status::Catchup;
use jetwake::subject::{self, Subject};
use jetwake::time::Duration;
use jetwake::wire::{ConsumerConfig, EntryKind, MessageDelete, StreamConfig, SyncRequest};
use jetwake_sim::internals::lone::{Append, Lone, LoneDisk, Message, config};

use crate::common::{
    MEMBERS, after, await_campaign, commit, follower, json, last, lead, leader, member, member_of,
    member_with, millis, peer, plain_member, record, record_bytes, refusals, seconds,
    shared_follower, stream, wait_out_doubts,
};

#[test]
fn a_leader_takes_what_members_forward_and_nothing_of_others() {
    let mut node = member();
    let name = node.config().groups[0].name.clone();
    let (proposals, removals) = (subject::proposal(&name), subject::remove_peer(&name));
    assert!(!node.listens(&proposals) && !node.listens(&removals), "it does not lead");
    node.elect(&["n2"]);
    assert!(node.listens(&proposals) && node.listens(&removals));
    node.acknowledge("n2", node.status().term.get(), 1);
    node.reports();

    let last = node.status().last.index;
    let stranger = PeerId::from_name("n9");
    node.receive(Some(stranger), proposals.clone(), None, Bytes::from_static(b"no"));
    node.receive(Some(stranger), removals.clone(), None, peer("n3").as_bytes().to_vec().into());
    let told = refusals(&mut node);
    assert_eq!(told.len(), 2, "{told:?}");
    let not_a_member = format!("{stranger} is not a member");
    assert!(told.iter().all(|(from, why)| *from == Some(stranger) && why.contains(&not_a_member)));
    assert_eq!((node.status().last.index, node.status().members.len()), (last, 3));

    let member = PeerId::from_name("n3");
    node.receive(Some(member), proposals.clone(), None, Bytes::from_static(b"yes"));
    assert_eq!(node.status().last.index, last.next());
    assert_eq!(node.log().last().map(|(_, text)| text.as_str()), Some("yes"));
    assert_eq!(refusals(&mut node), []);

    node.request(Request::StepDown { to: None });
    assert!(!node.listens(&proposals) && !node.listens(&removals), "it leads no longer");
}

#[test]
fn a_member_that_is_alone_leads_again_as_soon_as_its_disk_is_read() {
    let mut node = plain_member(&["n1"]);
    node.elect(&[]);
    node.propose("kept");
    node.restart();
    node.wait(Duration::ZERO);
    assert_eq!(node.status().role, Some(Role::Leader), "there is nobody to wait for");
    // A member with peers waits for them.
    let mut node = follower(2, 2);
    node.restart();
    node.wait(node.config().timers.election_min - millis(1));
    assert_eq!((node.status().role, node.status().term), (Some(Role::Follower), Term::new(1)));
}

#[test]
fn an_observer_never_asks_for_votes_and_one_that_led_hands_over() {
    for voters in [&["n2"][..], &[]] {
        let members = if voters.is_empty() { &MEMBERS[..1] } else { &MEMBERS[..] };
        let mut node = plain_member(members);
        node.elect(voters);
        node.request(Request::Observe { observer: true });
        assert_eq!(node.status().role, Some(Role::Observer));
        assert!(node.status().observer);
        let term = node.status().term;
        node.wait(seconds(60));
        assert_eq!((node.status().role, node.status().term), (Some(Role::Observer), term));
        node.request(Request::Observe { observer: false });
        assert_eq!(node.status().role, Some(Role::Follower));
        node.elect(voters);
    }
}

#[test]
fn a_catchup_takes_nothing_that_names_another_leaders_term() {
    let mut node = follower(1, 1);
    node.hear(&record(9));
    assert!(matches!(node.status().catchup, Catchup::Waiting(_)));
    for term in [2, 7] {
        node.feed(&record(2).led_in(term));
        assert_eq!(last(&node), 1, "fed by a leader of term {term}");
    }
    // A record of a term that has not begun here is of no leader that is followed, named or not.
    node.feed(&Append::by("n2", 3).after(1, 1).entry("newer"));
    node.feed(&Append::by("n2", 3).after(1, 1).entry("newer").led_in(1));
    assert_eq!((node.status().last.index, node.status().term), (Index::new(1), Term::new(1)));
    assert!(matches!(node.status().catchup, Catchup::Waiting(_)), "none of it was progress");
    node.feed(&record(2).led_in(1));
    node.feed(&record(3));
    assert_eq!(last(&node), 3, "its own leader's, named or not");
}

#[test]
fn a_follower_goes_on_when_its_disk_has_written_half_of_what_waits() {
    let mut node = member_with(|limits| {
        limits.follower_unwritten = ByteCount::new(4 * record_bytes());
        limits.log_catchup_in_flight = ByteCount::new(2 * record_bytes());
        limits.append_entries_in_flight = 1;
    });
    node.hear(&record(1));
    node.hold_writes();
    (2..=8).for_each(|index| node.hear(&record(index)));
    let mut taken = vec![last(&node)];
    for _ in 0..4 {
        node.perform_one_write();
        taken.push(last(&node));
    }
    assert_eq!(taken, [5, 5, 5, 8, 8], "and then as much as there is room for");
    assert_eq!(node.status().catchup, Catchup::None);
}

#[test]
fn known_records_need_no_room_on_the_disk() {
    let mut node = member_with(|limits| {
        limits.follower_unwritten = ByteCount::new(2 * record_bytes());
        limits.log_catchup_in_flight = ByteCount::new(record_bytes());
        limits.append_entries_in_flight = 1;
    });
    node.hear(&record(1));
    node.hold_writes();
    node.hear(&record(2));
    node.hear(&record(3));
    node.hear(&record(2));
    node.hear(&after(3).commit(3));
    assert_eq!(node.status().catchup, Catchup::None, "neither came anew");
    assert_eq!(commit(&node), 3);
    node.hear(&record(4));
    assert!(matches!(node.status().catchup, Catchup::OwnDisk(_)));
}

#[test]
fn a_halted_member_refuses_a_checkpoint() {
    let mut node = follower(2, 2);
    node.disk.fail_writes = true;
    node.hear(&record(3));
    let aside = node.status().aside.expect("its disk failed");
    node.news();
    let told = node.checkpoint(CheckpointStep::Begin { force: true });
    assert_eq!(told, [CheckpointUpdate::Refused(SnapshotRefusal::Halted(aside))]);
}

/// The effect of the record is unknown.
///
/// Fails if a member that halts is handed what follows the record that it could not apply.
#[test]
fn nothing_is_applied_behind_a_record_that_cannot_be() {
    let consumer = GroupKind::Consumer(ConsumerConfig::default());
    let mut node = member_of(&MEMBERS, consumer);
    (1..=3).for_each(|index| node.hear(&record(index)));
    node.hear(&after(3).commit(3));
    let status = node.status();
    assert!(status.aside.is_some_and(|why| why.starts_with("record 1:")));
    assert_eq!(status.applied, Index::new(1));
}

/// Found by a random seed: a member that was stopped in the middle of a record did not know that it
/// is committed. It had all messages that the others missed, and could not send them its state.
#[test]
fn a_record_that_is_applied_in_part_is_committed() {
    let mut node = member_of(&MEMBERS, stream());
    let delete = MessageDelete { sequence: Sequence::new(1), ..MessageDelete::default() };
    let delete = || delete.to_bytes();
    for index in 1..=3 {
        let record = after(index - 1);
        let record = record.part(EntryKind::Normal, delete()).part(EntryKind::Normal, delete());
        node.hear(&record);
    }
    let (applied, term) = (Index::new(1), Term::new(1));
    node.disk.mark_store(&StoreMark { applied, term, entries: 1, ..StoreMark::default() });
    node.restart();
    let status = node.status();
    assert_eq!((status.commit, status.applied), (Index::new(2), Index::new(2)));
}

/// A disk that is behind may need longer for a vote than a candidate has patience.
///
/// Fails if the next term comes first: its vote is one more write for that disk, and the one before counts for nothing.
#[test]
fn a_candidate_goes_on_to_no_other_term_before_its_own_vote_is_on_disk() {
    // A census would add messages and deadlines.
    let mut node = shared_follower(1, 1);
    node.hold_writes();
    await_campaign(&mut node);
    let (term, timers) = (node.status().term, node.config().timers.clone());
    node.sent();
    node.wait(seconds(60));
    assert_eq!((node.status().term, node.disk.waiting()), (term, 1));
    assert_eq!(node.sent(), [], "nobody is asked for a vote yet");

    // The others have as long as ever to answer, whenever it is done.
    let (due, _) = node.node().deadline().expect("it waits");
    node.wait(due.since(node.now()) - millis(1));
    node.perform_writes();
    assert_eq!(node.sent().len(), 1);
    node.wait(timers.election_min - millis(1));
    assert_eq!(node.status().term, term);
    node.wait(timers.election_max);
    assert_eq!(node.status().term, term.next(), "nobody answered");
}

/// Fails if the term is written first, and then the vote in it.
#[test]
fn a_vote_in_a_new_term_is_one_write() {
    let mut node = follower(1, 1);
    node.wait(node.config().timers.election_min - millis(1));
    node.hold_writes();
    node.wait(millis(1));
    let term = node.status().term.get() + 1;
    node.ask_vote("n3", term, 1, 1);
    assert_eq!((node.votes(), node.disk.waiting()), (vec![], 1));
    node.perform_writes();
    assert!(node.votes()[0].granted);
}

/// Fails if a candidate of the present term that comes late has a follower campaign.
#[test]
fn a_follower_is_not_disturbed_by_a_late_candidate_of_its_term() {
    let mut node = follower(5, 5);
    node.ask_vote("n3", 1, 1, 2);
    let sent = node.sent();
    node.wait(seconds(1));
    assert_eq!(node.status().role, Some(Role::Follower), "{sent:?}");
    assert_eq!(node.status().leader, Some(PeerId::from_name("n2")));
}

#[test]
fn a_snapshot_replay_resets_the_applied_index() {
    let mut node = follower(5, 5);
    let done = |node: &Lone| (node.status().processed.get(), node.status().machine_applied.get());
    assert_eq!(done(&node), (5, 5));
    node.take_snapshot(3, "state");
    node.hold_applies = true;
    node.machine_says(StateMachineEvent::NeedsSnapshot);
    assert_eq!(done(&node), (2, 2), "it has not even the snapshot");
    assert_eq!(node.status().commit, Index::new(5));
    node.finish_applies();
    assert_eq!(done(&node), (3, 3));
    node.machine_says(StateMachineEvent::Resumed);
    node.finish_applies();
    assert_eq!(done(&node), (5, 5));
}

#[test]
fn damage_that_is_found_again_is_listed_once() {
    let mut node = follower(3, 3);
    node.restart_after(|disk| disk.spoil_record(2));
    let listed = |node: &Lone| match node.status().standing {
        RecoveryStatus::Impaired(impairment) => (impairment.found.len(), node.status().found.len()),
        other => panic!("{other:?}"),
    };
    assert_eq!(listed(&node), (1, 1));
    wait_out_doubts(&mut node, &after(3).commit(3));
    // The same place of the log goes bad again before anything is repaired.
    node.hear(&after(3).commit(3));
    node.feed(&record(1).led_in(1));
    node.feed(&record(2).led_in(1));
    node.restart_after(|disk| disk.spoil_record(2));
    assert_eq!(listed(&node), (1, 1));
}

#[test]
fn a_leader_reports_its_start_and_the_progress_of_its_peers() {
    let mut node = member();
    node.elect(&["n2"]);
    let since = node.now();
    node.wait(millis(700));
    node.acknowledge("n2", node.status().term.get(), 1);
    let status = node.status();
    assert_eq!((status.leader_since, status.quorum_heard), (Some(since), Some(node.now())));
    let mut told: Vec<_> =
        status.peers.iter().map(|told| (told.peer, told.last, told.heard)).collect();
    let [n2, n3] = ["n2", "n3"].map(PeerId::from_name);
    let mut expected = vec![(n2, Index::new(1), Some(node.now())), (n3, Index::ZERO, None)];
    expected.sort();
    told.sort();
    assert_eq!(told, expected);

    let status = follower(1, 1).status();
    assert_eq!((status.leader_since, status.quorum_heard, status.peers.len()), (None, None, 0));
}

/// The recipients of the last vote request.
fn asked_for_votes(node: &mut Lone) -> Vec<PeerId> {
    node.sent();
    let term = node.status().term;
    node.wait_until("it asks for votes", |node| node.status().term > term);
    let asked = node.sent().into_iter().rev().find_map(|sent| match (sent.message, sent.to) {
        (Message::VoteRequest(_), Destination::Peers(peers)) => Some(peers.to_vec()),
        _ => None,
    });
    sorted(asked.expect("it has asked"))
}

fn sorted(peers: impl Into<Vec<PeerId>>) -> Vec<PeerId> {
    let mut peers = peers.into();
    peers.sort();
    peers
}

#[test]
fn a_member_whose_addition_was_truncated_is_not_asked_for_votes() {
    let mut node = follower(1, 1);
    let [n2, n3, n4] = ["n2", "n3", "n4"].map(PeerId::from_name);
    let add = after(1).commit(1);
    node.hear(&add.part(EntryKind::AddPeer, n4.as_bytes().to_vec()));
    assert_eq!(asked_for_votes(&mut node), sorted([n2, n3, n4]));
    let term = node.status().term.get();
    node.hear(&Append::by("n3", term + 1).after(1, 1).commit(1).entry("instead"));
    assert_eq!(node.status().members.len(), 3);
    assert_eq!(asked_for_votes(&mut node), sorted([n2, n3]));
}

#[test]
fn a_removed_member_campaigns_while_its_removal_may_be_uncommitted() {
    let mut node = member();
    let n1 = PeerId::from_name("n1").as_bytes().to_vec();
    node.hear(&after(5).commit(5));
    node.feed(&after(5).commit(5).led_in(1).snapshot("it left", &["n2", "n3"]));
    node.feed(&after(5).commit(5).led_in(1));
    let change = |last, kind| after(last).commit(last).part(kind, n1.clone());
    node.hear(&change(5, EntryKind::AddPeer));
    node.hear(&change(6, EntryKind::RemovePeer));
    // The last record says that the one before it is committed, and nothing says so of itself: the first change may be
    // the last.
    node.restart();
    assert_eq!((node.status().commit, node.status().last.index), (Index::new(6), Index::new(7)));
    let [n2, n3] = ["n2", "n3"].map(PeerId::from_name);

    assert_eq!(
        asked_for_votes(&mut node),
        sorted([n2, n3]),
        "its log may be the one that is needed"
    );
    // Once that is committed, it stops campaigning.
    let term = node.status().term.get();
    node.hear(&Append::by("n2", term + 1).after(1, 7).commit(7));
    node.wait(seconds(60));
    assert_eq!(node.status().term.get(), term + 1);
}

/// Another member lets it know that its removal is committed, while it asks for votes; and it wins.
///
/// Fails if a candidate that learned of it goes on to lead a group that it does not belong to.
#[test]
fn a_candidate_that_turns_out_to_be_removed_does_not_stay_leader() {
    let mut node = member_of(&MEMBERS, stream());
    let [n1, n3] = ["n1", "n3"].map(PeerId::from_name);
    node.hear(&after(0).part(EntryKind::RemovePeer, n1.as_bytes().to_vec()));
    await_campaign(&mut node);
    assert_eq!(node.status().change, Some(Index::new(1)));
    let (min_applied, term) = (Index::new(1), Term::new(1));
    let request = SyncRequest { of: Some(n1), min_applied, term, ..SyncRequest::default() };
    let subject = sync_subject(&node.config().groups[0].name);
    let reply = Some(Subject::from_static("$JSC.R.abcdefgh"));
    node.receive(Some(n3), subject, reply, request.to_bytes());
    assert_eq!((node.status().change, node.status().role), (None, Some(Role::Candidate)));
    let term = node.status().term.get();
    node.answer_vote("n2", (term, true, false));
    node.answer_vote("n3", (term, true, false));
    assert_eq!(node.status().role, Some(Role::Follower));
    node.wait(seconds(60));
    assert_eq!(node.status().term.get(), term, "it asks for no votes any more");
}

#[test]
fn a_joining_peer_gets_a_heartbeat_as_soon_as_it_is_current() {
    let (mut node, _) = leader();
    node.propose("two");
    node.acknowledge("n2", node.status().term.get(), 2);
    let n4 = PeerId::from_name("n4");
    node.request(Request::AddPeer { peer: n4 });
    assert_eq!(node.status().joining, Some(n4));
    let heard = |node: &mut Lone, peer, index| -> Vec<bool> {
        node.sent();
        node.respond(peer, (0, index, false), None);
        let sent = node.sent();
        let to = sent.into_iter().filter_map(|sent| match (sent.message, sent.to) {
            (Message::Append(append), Destination::Peers(to)) if append.entries.is_empty() => {
                Some(to.contains(&n4))
            }
            _ => None,
        });
        to.collect()
    };
    assert!(heard(&mut node, "n4", 2).is_empty(), "it lacks the record with which that began");
    assert!(heard(&mut node, "n3", 3).is_empty(), "a member needs no such word");
    assert_eq!(heard(&mut node, "n4", 3), [true]);
    node.acknowledge("n4", node.status().term.get(), 3);
    assert_eq!(node.status().members.len(), 4, "and is added when it has shown that it has all");
}

/// A shorter copy may be subject to an erasure that the peer has not received yet.
#[test]
fn a_peer_is_counted_with_once_it_has_the_record_with_which_its_addition_began() {
    let mut node = plain_member(&["n1", "n2"]);
    let term = lead(&mut node, "n2");
    node.propose("two");
    node.request(Request::AddPeer { peer: PeerId::from_name("n4") });
    assert_eq!(last(&node), 3);
    node.acknowledge("n4", term, 2);
    assert_eq!((node.status().members.len(), node.status().commit), (2, Index::new(1)));
    node.acknowledge("n4", term, 3);
    assert_eq!((node.status().members.len(), node.status().last.index), (3, Index::new(4)));
    node.acknowledge("n4", term, 3);
    assert_eq!(commit(&node), 3);
}

#[test]
fn only_success_in_the_leaders_own_term_counts_towards_a_commit() {
    let (mut node, term) = leader();
    node.propose("two");
    node.respond("n2", (term, 2, false), None);
    assert_eq!(commit(&node), 1, "what a catchup brought is no promise");
    node.acknowledge("n2", term - 1, 2);
    assert_eq!(commit(&node), 1, "another leader's record stood there");
    node.acknowledge("n2", term, 2);
    assert_eq!(commit(&node), 2);
}

/// A leader that sends an entry only when the one before it is committed.
fn one_by_one(kind: GroupKind, proposals_waiting: u64) -> Lone {
    let mut config = config(&MEMBERS, kind);
    config.limits.append_entries_in_flight = 1;
    config.limits.proposals_waiting = ByteCount::new(proposals_waiting);
    let mut node = crate::common::start_shared(config, LoneDisk::default());
    lead(&mut node, "n2");
    node
}

fn publish(node: &mut Lone, fields: &str) -> RequestId {
    node.request(Request::Publish {
        subject: Bytes::from_static(b"s.1"),
        header: Bytes::from(format!("NATS/1.0\r\n{fields}\r\n\r\n")),
        payload: Bytes::from(vec![b'x'; 90]),
    })
}

fn is_refused(node: &Lone, asked: RequestId) -> bool {
    json(node, asked).is_some_and(|json| json.contains("10023"))
}

#[test]
fn one_proposal_may_be_larger_than_what_may_wait() {
    let mut node = one_by_one(GroupKind::Plain, 10);
    node.propose("at once");
    let large = node.propose("larger than ten bytes");
    let more = node.propose("more");
    assert!(!is_refused(&node, large) && is_refused(&node, more));
    let term = node.status().term.get();
    node.acknowledge("n2", term, 2);
    node.acknowledge("n2", term, 3);
    assert_eq!(node.applied_texts(), ["at once", "larger than ten bytes"]);
    let again = node.propose("more");
    assert!(!is_refused(&node, again));
}

#[test]
fn a_batch_that_is_larger_than_what_may_wait_is_proposed_whole() {
    let stream = StreamConfig { allow_atomic: true, ..StreamConfig::new("S", ["s.*".to_string()]) };
    let mut node = one_by_one(GroupKind::Stream(stream), 100);
    publish(&mut node, "Nats-Msg-Id: at once");
    publish(&mut node, "Nats-Batch-Id: b\r\nNats-Batch-Sequence: 1");
    publish(&mut node, "Nats-Batch-Id: b\r\nNats-Batch-Sequence: 2");
    let end = "Nats-Batch-Id: b\r\nNats-Batch-Sequence: 3\r\nNats-Batch-Commit: 1";
    let whole = publish(&mut node, end);
    let more = publish(&mut node, "Nats-Msg-Id: 4");
    assert!(!is_refused(&node, whole) && is_refused(&node, more));
    let term = node.status().term.get();
    node.acknowledge("n2", term, 2);
    node.acknowledge("n2", term, 3);
    assert_eq!(json(&node, whole), Some(r#"{"stream":"S","seq":4,"batch":"b","count":3}"#));
}

#[test]
fn waiting_proposals_are_batched_within_the_limits() {
    // As many entries as are allowed, or as many bytes: the head has 42, and five stand before each.
    for (entries, bytes, sizes) in [(2, 100_000, [2, 2, 1]), (100, 42 + 2 * (5 + 8), [2, 2, 1])] {
        let mut node = member_with(|limits| {
            limits.append_entries_in_flight = 1;
            limits.append_entry_entries = entries;
            limits.append_entry_bytes = ByteCount::new(bytes);
        });
        let term = lead(&mut node, "n2");
        node.propose("at once");
        for text in ["aaaaaaaa", "bbbbbbbb", "cccccccc", "dddddddd", "eeeeeeee"] {
            node.propose(text);
        }
        let mut sent = Vec::new();
        for index in 2..=5 {
            node.appends();
            node.acknowledge("n2", term, index);
            sent.extend(node.appends().iter().map(|append| append.entries.len()));
        }
        sent.retain(|entries| *entries > 0);
        assert_eq!(sent, sizes, "{entries} entries, {bytes} B");
        assert_eq!(node.applied_texts().len(), 6);
    }
}

#[test]
fn a_member_is_whole_only_when_the_snapshot_that_heals_it_is_on_disk() {
    let mut node = follower(3, 3);
    node.restart_after(|disk| disk.spoil_record(1));
    assert!(matches!(node.status().standing, RecoveryStatus::Impaired(_)));
    wait_out_doubts(&mut node, &after(5).commit(5));
    node.hear(&after(5).commit(5));
    node.hold_writes();
    node.feed(&after(5).commit(5).led_in(1).snapshot("state", &MEMBERS));
    node.feed(&after(5).commit(5).led_in(1));
    assert!(matches!(node.status().standing, RecoveryStatus::Impaired(_)), "it may be lost again");
    node.release_writes();
    node.hear(&after(5).commit(5));
    assert_eq!(node.status().standing, RecoveryStatus::Whole);
}
