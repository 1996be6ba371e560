//! How a follower of a log catches up, and how its state shows.

use jetwake::ids::{ByteCount, GroupId, Index, PeerId, Sequence, Term};
use jetwake::limits::Limits;
use jetwake::status::{Cancelled, Catchup, Gap};
use jetwake::subject::{self, Subject};
use jetwake::wire::{AppendEntry, AppendResponse, EntryKind, SnapshotRequest, StreamState};
use jetwake_sim::internals::lone::{Append, Lone, Message, Sent};
use jetwake_sim::internals::workload::quick_timers;
use jetwake_sim::{ClientPlan, Cluster, Setup};

use crate::common::{
    MEMBERS, after, fed, last, lead, leader, member, member_of, member_that_holds_nothing,
    member_with, member_without_cache, millis, record, record_bytes, seconds, stream,
};

/// Ten thousand letters.
const LONG: &str = match str::from_utf8(&[b'd'; 10_000]) {
    Ok(text) => text,
    Err(_) => panic!("letters are text"),
};

fn gap(node: &Lone, from: u64, have: u64, want: u64) -> Gap {
    let leader = PeerId::from_name("n2");
    let [from, have, want] = [from, have, want].map(Index::new);
    Gap { leader, since: node.now(), from, have, want }
}

#[test]
fn each_step_of_a_catchup_can_be_seen() {
    let mut node = member_that_holds_nothing();
    assert_eq!(node.status().catchup, Catchup::None);
    node.hear(&record(9));
    assert_eq!(node.status().catchup, Catchup::Waiting(gap(&node, 0, 0, 9)));
    let since = node.now();
    let gap = |node: &Lone, have| Gap { since, ..gap(node, 0, have, 9) };

    // The answer does not come, twice.
    for times in 1..=2 {
        node.wait(node.config().timers.log_catchup_stall);
        node.hear(&after(9));
        assert_eq!(node.status().catchup, Catchup::Stalled { gap: gap(&node, 0), times });
    }
    node.feed(&after(4).commit(4).snapshot("state", &MEMBERS));
    let covers = Index::new(4);
    assert_eq!(node.status().catchup, Catchup::Snapshot { gap: gap(&node, 4), covers });
    node.feed(&record(5));
    node.feed(&record(6));
    assert_eq!(node.status().catchup, Catchup::Log(gap(&node, 6)));
    assert_eq!(
        node.status().catchup.to_string(),
        format!("from the log of {}: 6 of 9", gap(&node, 6).leader)
    );
    assert!(node.status().catchup.is_under_way());

    // Its leader asks for votes: whatever it sent for the catchup counts no longer.
    node.ask_vote("n2", 2, 1, 9);
    let why = Cancelled::NewTerm(Term::new(2));
    assert_eq!(node.status().catchup, Catchup::Cancelled { gap: gap(&node, 6), why });
    assert!(!node.status().catchup.is_under_way());

    // The next leader goes on behind record 6: nothing is missing.
    node.hear(&Append::by("n3", 2).after(1, 6).entry("next"));
    assert_eq!(node.status().catchup, Catchup::None);
}

#[test]
fn a_catchup_ends_with_its_leader_and_with_its_disk() {
    let mut node = member_that_holds_nothing();
    node.hear(&record(3));
    let found = gap(&node, 0, 0, 3);
    node.wait_until("it asks for votes", |node| node.status().term == Term::new(2));
    let why = Cancelled::Campaign;
    assert_eq!(node.status().catchup, Catchup::Cancelled { gap: found, why });
    node.elect(&["n3"]);
    assert_eq!(node.status().catchup, Catchup::None, "a leader has all that there is");

    let mut node = member_that_holds_nothing();
    node.hear(&record(3));
    let (found, inbox) = (gap(&node, 0, 0, 3), node.inbox().expect("it asks"));
    node.disk.fail_writes = true;
    node.feed(&record(1));
    assert!(node.status().aside.is_some());
    let (found, why) = (Gap { have: Index::new(1), ..found }, Cancelled::Halted);
    assert_eq!(node.status().catchup, Catchup::Cancelled { gap: found, why });
    assert!(!node.listens(&inbox));
}

/// Four records may wait for the disk, and two of a catchup are on their way at a time.
fn room_for_four(limits: &mut Limits) {
    limits.follower_unwritten = ByteCount::new(4 * record_bytes());
    limits.log_catchup_in_flight = ByteCount::new(2 * record_bytes());
    limits.append_entries_in_flight = 1;
}

/// A wrong number in one heartbeat: its leader has no such record.
///
/// Fails if the catchup lasts until that record comes.
#[test]
fn a_catchup_ends_where_its_leader_says_that_the_log_does() {
    let mut node = member_that_holds_nothing();
    (1..=3).for_each(|index| node.hear(&record(index)));
    node.hear(&Append::by("n2", 1).after(1, u64::MAX));
    assert_eq!(node.status().catchup, Catchup::Waiting(gap(&node, 3, 3, u64::MAX)));
    node.feed(&after(3).led_in(1));
    node.hear(&after(3).commit(3));
    assert_eq!(node.status().catchup, Catchup::None);
}

#[test]
fn a_follower_takes_no_more_than_its_disk_keeps_up_with() {
    for held in [0, 3] {
        let mut node = member_with(|limits| {
            room_for_four(limits);
            limits.follower_held = ByteCount::new(held * record_bytes());
        });
        node.hear(&record(1));
        node.hold_writes();
        node.sent();
        // The disk stands still, and the leader goes on: heartbeats are accepted, records are not.
        for index in 2..=40 {
            node.hear(&record(index));
            node.wait(millis(300));
        }
        let status = node.status();
        assert_eq!(status.last.index, Index::new(5), "four records wait for the disk");
        assert!(matches!(status.catchup, Catchup::OwnDisk(gap) if gap.want == Index::new(40)));
        assert_eq!((status.leader, node.inbox()), (Some(PeerId::from_name("n2")), None));
        assert!(node.sent().is_empty(), "nothing is promised, and nothing asked for");

        // It goes on: what was held is taken, and the rest asked for.
        node.release_writes();
        node.hear(&after(40).commit(40));
        let known = 5 + held;
        assert_eq!(last(&node), known);
        assert!(matches!(node.status().catchup, Catchup::Waiting(gap) if gap.have.get() == known));
        assert!(node.inbox().is_some());
        (known + 1..=40).for_each(|index| node.feed(&record(index)));
        node.hear(&after(40).commit(40));
        assert_eq!((node.status().catchup, node.status().commit), (Catchup::None, Index::new(40)));
        assert_eq!(node.acks().last(), Some(&(1, 40)));
    }
}

/// Found by random seeds: it waited forever for a record that is sent only once.
#[test]
fn a_follower_whose_disk_was_behind_asks_for_what_was_lost_meanwhile() {
    let mut node = member_with(room_for_four);
    node.hear(&record(1));
    node.hold_writes();
    (2..=5).for_each(|index| node.hear(&record(index)));
    // Record 6 is lost on its way.
    node.hear(&record(7));
    assert!(matches!(node.status().catchup, Catchup::OwnDisk(_)));
    node.release_writes();
    assert!(matches!(node.status().catchup, Catchup::Waiting(gap) if gap.have.get() == 5));
    assert!(node.inbox().is_some(), "it asks its leader");
}

/// Found by random seeds: a catchup of more than its disk keeps up with went on by a few records for
/// each silence.
#[test]
fn records_dropped_for_a_slow_disk_are_requested_again_when_there_is_room() {
    let mut node = member_with(|limits| {
        room_for_four(limits);
        limits.follower_held = ByteCount::ZERO;
    });
    node.hear(&record(20));
    let first = node.inbox().expect("it asks");
    node.hold_writes();
    (1..=10).for_each(|index| node.feed_at(&first, &record(index)));
    let status = node.status();
    assert_eq!(status.last.index, Index::new(4), "four records wait for the disk");
    assert!(matches!(status.catchup, Catchup::OwnDisk(gap) if gap.want == Index::new(20)));
    assert!(!node.listens(&first));
    node.release_writes();
    assert!(matches!(node.status().catchup, Catchup::Waiting(gap) if gap.have.get() == 4));
    assert!(node.inbox().is_some_and(|second| second != first), "it asks at once");
}

#[test]
fn a_leader_feeds_a_follower_within_its_window_and_keeps_committing() {
    let mut node = member_with(|limits| {
        limits.log_catchup_in_flight = ByteCount::new(5 * record_bytes());
        limits.append_entries_in_flight = 1;
        // Most records must be read from disk.
        limits.log_cache = ByteCount::new(1);
    });
    (1..=30).for_each(|index| node.hear(&record(index)));
    let term = lead(&mut node, "n3");
    node.sent();

    let inbox = Subject::from_static("$NRG.CR.laggards");
    node.ask_catchup("n2", (0, 0), &inbox);
    let fed = |node: &mut Lone| -> Vec<_> {
        let place = |entry: &AppendEntry| (entry.previous_index.next(), entry.encoded_len() as u64);
        fed(node, &inbox).iter().map(place).collect()
    };
    let (mut on_disk, mut flying) = (Index::ZERO, fed(&mut node));
    while on_disk < Index::new(31) {
        let bytes: u64 = flying.iter().map(|(_, bytes)| bytes).sum();
        assert!(!flying.is_empty() && bytes <= 6 * record_bytes() + 10, "{bytes} are in flight");
        assert_eq!(flying[0].0, on_disk.next(), "none is left out");
        // Meanwhile the others commit.
        let commit = node.status().commit.get();
        node.propose("new");
        node.acknowledge("n3", term, commit + 1);
        assert_eq!(node.status().commit.get(), commit + 1);
        // The slow one has written one record, and gets about as much.
        let (written, _) = flying.remove(0);
        on_disk = written;
        assert!(fed(&mut node).is_empty(), "the window is full");
        node.respond("n2", (1, written.get(), false), None);
        flying.extend(fed(&mut node));
    }
    assert_eq!(node.status().peers.iter().map(|peer| peer.last.get()).min(), Some(31));
}

/// Fails if acknowledgements of live entries move the feed on: each record went to it twice as long as the
/// load lasted, and no snapshot could be taken.
#[test]
fn a_follower_that_joined_the_live_entries_is_no_longer_fed() {
    let mut node = member();
    (1..=5).for_each(|index| node.hear(&record(index)));
    let (term, inbox) = (lead(&mut node, "n3"), Subject::from_static("$NRG.CR.lostone0"));
    node.ask_catchup("n2", (1, 3), &inbox);
    node.propose("ahead");
    node.sent();
    // There is always a record that it has not acknowledged yet.
    for index in 7..=10 {
        node.propose("new");
        node.acknowledge("n3", term, index);
        node.acknowledge("n2", term, index);
        assert_eq!(fed(&mut node, &inbox), [], "record {} came as a live entry", index + 1);
    }
}

/// Live entries that it had kept join what it was sent, and behind them others are missing again.
///
/// Fails if its acknowledgement of those ends the feed.
#[test]
fn a_follower_that_acknowledges_with_records_missing_is_still_fed() {
    let mut node = member_with(|limits| {
        room_for_four(limits);
        limits.append_entries_in_flight = 4;
    });
    (1..=5).for_each(|index| node.hear(&record(index)));
    let (term, inbox) = (lead(&mut node, "n3"), Subject::from_static("$NRG.CR.lostsome"));
    node.ask_catchup("n2", (1, 3), &inbox);
    for index in 7..=20 {
        node.propose("new");
        node.acknowledge("n3", term, index);
    }
    node.sent();
    // It had kept 7 to 9, and nothing behind them.
    node.respond("n2", (term, 9, false), None);
    node.acknowledge("n2", term, 9);
    let first_fed = |node: &mut Lone| fed(node, &inbox)[0].previous_index.next().get();
    assert_eq!(first_fed(&mut node), 10);
    node.respond("n2", (term, 17, false), None);
    assert_eq!(first_fed(&mut node), 18, "and so on");
}

/// Fails if each wait is as long as the first: slow answers arrived at a closed inbox.
///
/// Also fails if the longest wait reaches the leader's quorum timeout: the leader got nothing from
/// a connected follower, and stepped down.
#[test]
fn an_unanswered_catchup_backs_off() {
    let mut node = member_that_holds_nothing();
    node.hear(&record(9));
    let timers = node.config().timers.clone();
    let (stall, longest) = (timers.log_catchup_stall, timers.lost_quorum / 4 * 3);
    for waits in [stall, stall, stall * 2, longest, longest, longest] {
        let (inbox, end) = (node.inbox().expect("it asks"), node.now() + waits);
        while node.now() < end {
            assert!(node.listens(&inbox), "it waits for {waits:?}");
            // Its leader lives.
            node.hear(&after(9));
            node.wait(millis(500));
        }
        assert!(!node.listens(&inbox), "it waits for {waits:?}");
    }
}

fn long_record(index: u64) -> Append {
    after(index - 1).entry(LONG)
}

/// nats-server reports no progress: it has what it was sent, or asks again two seconds later.
///
/// Fails if each feed begins as small as the first: a log that grew faster than that was never
/// caught up with.
#[test]
fn a_repeated_request_after_full_delivery_doubles_the_window() {
    let mut node = member();
    (1..=800).for_each(|index| node.hear(&long_record(index)));
    node.elect(&["n3"]);
    let (term, mut has) = (node.status().term.get(), 0);
    let mut requests = 0;
    let mut sent_after = |has: u64| {
        requests += 1;
        node.wait(millis(2_500));
        node.acknowledge("n3", term, 801);
        node.sent();
        let inbox = Subject::from(format!("$NRG.CR.{requests:08}"));
        node.ask_catchup("n2", (u64::from(has > 0), has), &inbox);
        fed(&mut node, &inbox).len() as u64
    };
    // Ten thousand bytes each: from 32 KiB to the 2 MiB that may be in flight.
    for records in [4, 7, 14, 27, 53, 105, 209, 209] {
        assert_eq!(sent_after(has), records, "behind record {has}");
        has += records;
    }
    // Not all of it arrived.
    assert_eq!(sent_after(has - 100), 105);
    assert_eq!(sent_after(has - 100), 53);
}

/// Fails if a feed is given up while the leader's own disk reads for it, or if a repeated request
/// restarts the read: with a disk that needed three seconds a follower got nothing as long as that
/// leader led.
#[test]
fn a_follower_is_sent_what_the_leaders_disk_reads_slowly() {
    for asks_again in [false, true] {
        let mut node = member_without_cache();
        // Applied one by one, so that none is in memory.
        (1..=5).for_each(|index| node.hear(&record(index).commit(index)));
        let term = lead(&mut node, "n3");
        node.disk.hold_loads = true;
        let mut inbox = Subject::from_static("$NRG.CR.atfirst0");
        node.ask_catchup("n2", (0, 0), &inbox);
        assert!(node.sent().iter().all(|sent| sent.subject != inbox));
        for second in 1..=9 {
            node.wait(seconds(1));
            node.acknowledge("n3", term, 6);
            if asks_again && second % 2 == 0 {
                inbox = Subject::from(format!("$NRG.CR.{second:08}"));
                node.ask_catchup("n2", (0, 0), &inbox);
            }
            if second == 9 || asks_again && second % 3 == 0 {
                node.disk.answer_one_load();
                node.settle();
            }
            if node.sent().iter().any(|sent| sent.subject == inbox) {
                break;
            }
            assert!(second < 9, "it is sent nothing; asks again: {asks_again}");
        }
    }
}

/// Found by random seeds: a follower whose disk took little at a time was sent two megabytes whenever it
/// asked.
#[test]
fn a_feed_that_begins_again_and_again_sends_little_in_vain() {
    let mut node = member();
    let whole = node.config().limits.log_catchup_in_flight.get();
    (1..=400).for_each(|index| node.hear(&long_record(index)));
    node.elect(&["n3"]);
    node.sent();

    let mut on_disk = 0;
    for (number, inbox) in ["first000", "second00", "third000"].into_iter().enumerate() {
        let inbox = Subject::from(format!("$NRG.CR.{inbox}"));
        node.ask_catchup("n2", (1, number as u64), &inbox);
        let bytes: usize = fed(&mut node, &inbox).iter().map(AppendEntry::encoded_len).sum();
        assert!((10_000..50_000).contains(&bytes), "{bytes} are sent to who has asked anew");
        on_disk = number as u64;
    }
    // A follower that makes progress soon gets the full window.
    let inbox = Subject::from_static("$NRG.CR.third000");
    let mut most = 0;
    while on_disk < 350 {
        on_disk += 3;
        node.respond("n2", (1, on_disk, false), None);
        most = most.max(fed(&mut node, &inbox).len());
    }
    assert!(most as u64 * 10_000 > whole / 4, "{most} at once");
}

/// Found by a random seed: a clock jumped ahead, and the catchup of a log came due at the very moment
/// at which the rest of the stream's had been over.
#[test]
fn two_deadlines_of_one_moment_are_both_handled() {
    let mut node = member_of(&MEMBERS, stream());
    node.hear(&record(9));
    let (first, last) = (Sequence::new(1), Sequence::new(5));
    let state = StreamState { first, last, messages: 5, ..StreamState::default() };
    node.feed(&after(4).commit(4).snapshot(state.to_bytes(), &MEMBERS));
    let timers = node.config().timers.clone();
    assert_eq!(timers.log_catchup_stall, timers.catchup_retry, "they fall on one moment");
    node.oversleep(timers.catchup_start + timers.catchup_retry);
    assert!(node.sent().iter().any(|sent| sent.subject.to_string().starts_with("$JSC.SYNC.")));
}

#[test]
fn progress_is_a_success_only_at_a_progress_inbox() {
    for (inbox, success) in [("$NRG.R.abcdefgh", false), ("$NRG.CP.abcdefgh", true)] {
        let mut node = member_that_holds_nothing();
        node.hear(&record(9));
        let (to, reply) = (node.inbox().expect("it asks"), Subject::from_static(inbox));
        node.sent();
        let from = PeerId::from_name("n2");
        node.receive(Some(from), to, Some(reply.clone()), record(1).led_in(1).to_bytes());
        let told = node.sent().into_iter().find(|sent| sent.subject == reply).expect("progress");
        let Message::AppendResponse(told) = told.message else { panic!("{told:?}") };
        assert_eq!((told.index.get(), told.success), (1, success), "{inbox}");
    }
}

#[test]
fn progress_brings_more_and_counts_towards_no_quorum() {
    let mut node = member();
    node.elect(&["n2"]);
    let term = node.status().term;
    for n in 0..8 {
        node.propose(LONG);
        let last = node.status().last.index.get();
        if n < 7 {
            node.acknowledge("n2", term.get(), last);
        }
    }
    let (last, commit) = (node.status().last.index, node.status().commit);
    assert!(commit < last);
    node.sent();
    let inbox = Subject::from_static("$NRG.CR.abcdefgh");
    node.ask_catchup("n3", (0, 0), &inbox);
    let mut fed = 0;
    while fed < last.get() {
        let sent: Vec<_> = node.sent().into_iter().filter(|sent| sent.subject == inbox).collect();
        assert!(!sent.is_empty(), "there is room for more than {fed} of {last}");
        assert!(fed > 0 || (sent.len() as u64) < last.get(), "the first window is small");
        fed += sent.len() as u64;
        let reply = sent[0].reply.clone().expect("it is told how far the follower is");
        assert!(subject::is_catchup_progress(&reply), "{reply}");
        let (peer, index) = (PeerId::from_name("n3"), Index::new(fed.min(last.get())));
        let progress = AppendResponse { term, index, peer, success: true };
        node.receive(Some(peer), reply, None, progress.to_bytes());
    }
    assert_eq!(node.status().commit, commit, "what a catchup brings is no vote for it");
}

#[test]
fn a_snapshot_request_is_served_and_does_not_count_towards_a_commit() {
    let (mut node, _) = leader();
    let term = node.status().term;
    node.propose("kept");
    node.acknowledge("n2", term.get(), 2);
    node.take_snapshot(2, "state");
    node.propose("on its way");
    let before = node.status();
    assert_eq!((before.commit, before.last.index), (Index::new(2), Index::new(3)));
    let replies = node.sent().into_iter().filter(|sent| matches!(sent.message, Message::Append(_)));
    let replies = replies.last().and_then(|sent| sent.reply).expect("a leader awaits answers");

    let inbox = Subject::from_static("$NRG.R.abcdefgh");
    let peer = PeerId::from_name("n3");
    let mut ask = |term: Term, index: u64, inbox: Option<&Subject>| {
        let request = SnapshotRequest { term, index: Index::new(index), peer };
        node.receive(Some(peer), replies.clone(), inbox.cloned(), request.to_bytes());
        node.sent()
    };
    let [Sent { subject, reply: None, message: Message::Append(sent), .. }] =
        &ask(term, 1, Some(&inbox))[..]
    else {
        panic!("one message, and no answer is awaited");
    };
    assert_eq!((subject, sent.term, sent.leader_term), (&inbox, term, Term::ZERO));
    assert_eq!((sent.previous_term, sent.previous_index), (term, Index::new(2)));
    let entries: Vec<_> = sent.entries.iter().map(|entry| entry.kind).collect();
    assert_eq!(entries, [EntryKind::Snapshot, EntryKind::PeerState]);
    assert_eq!(sent.entries.data_of(EntryKind::Snapshot), ["state"]);

    assert!(ask(term, 2, Some(&inbox)).is_empty(), "it has that");
    assert!(ask(term.previous(), 1, Some(&inbox)).is_empty(), "it follows another leader");
    assert!(ask(term, 1, None).is_empty(), "it waits nowhere");
    assert!(ask(term, 3, Some(&inbox)).is_empty());
    assert_eq!(node.status().commit, before.commit, "it says nothing of its log");
}

/// Found by random seeds: a healthy follower had four records on their way at a time, and one that caught
/// up a single one.
#[test]
fn a_follower_that_is_behind_is_not_slower_than_one_that_is_not() {
    let mut setup = Setup { timers: quick_timers(), ..Setup::plain(3) };
    // Less than a message, each of them.
    setup.limits.follower_unwritten = ByteCount::new(5_000);
    setup.limits.follower_held = ByteCount::new(1_000);
    setup.limits.log_catchup_in_flight = ByteCount::new(10_000);
    setup.network.delay = millis(5)..millis(10);
    let mut cluster = Cluster::new(3739, setup);
    let group = GroupId(0);
    cluster.wait_for_leader(group);
    let interval = millis(4);
    cluster.add_client(ClientPlan { interval, payload: 15_000..20_000, ..ClientPlan::default() });
    cluster.run_for(seconds(1));
    let follower = cluster.followers(group)[0];
    cluster.crash(follower);
    cluster.run_for(seconds(5));
    cluster.restart(follower);
    cluster.wait("the catchup ends", seconds(20), |cluster| {
        let last = |machine| {
            let node = cluster.process(machine).node.as_ref()?;
            node.status(group).map(|status| status.last.index.get())
        };
        let both = last(follower).zip(cluster.leader(group).and_then(last));
        both.is_some_and(|(own, leaders)| own + 10 > leaders)
    });
    cluster.settle_soundly();
}
