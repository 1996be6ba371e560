//! Replicas prove that they have the same messages, and fetch again what differs.

use bytes::{Bytes, BytesMut};
use jetwake::ids::{ByteCount, PeerId, RequestId, Sequence};
use jetwake::internals::stream::Notice;
use jetwake::limits::Limits;
use jetwake::node::Wake;
use jetwake::time::Time;
use jetwake::wire::{
    Comparison, ComparisonMessage, RangeDigest, StreamConfig, StreamMessage, StreamMessageView,
};

use crate::apply::push_purge;
use crate::catchup::behind;
use crate::rig::{Log, Pair, Replica, Sent, assert_same, config};

/// The record of a message with other bytes in its payload: as good as any, but for what it says.
pub(crate) fn spoilt(record: &Bytes) -> Bytes {
    let message = StreamMessage::decode(record, &Limits::default()).expect("a stored message");
    let payload = message.payload().to_ascii_uppercase();
    assert_ne!(payload, message.payload());
    let mut record = BytesMut::new();
    let view = StreamMessageView { payload: &payload, ..message.view() };
    view.encode_allow_compress(&mut record).expect("as long as it was");
    record.freeze()
}

/// Makes the replica one of three members.
pub(crate) fn with_others(replica: &mut Replica) {
    let others = replica.others();
    replica.stream.set_others(&others);
    replica.with_stream(|stream, cx| stream.set_members(cx, &others));
}

/// Changes a stored message without the replica's knowledge.
pub(crate) fn falsify(replica: &mut Replica, sequence: u64) {
    let record = replica.store.messages.get_mut(&Sequence::new(sequence)).expect("a message");
    *record = spoilt(record);
}

#[test]
fn messages_corrupted_in_transit_are_requested_again() {
    let mut pair = behind(3000);
    with_others(&mut pair.two);
    pair.install_snapshot();
    pair.serve();
    let is_message = |sent: &&mut Sent| sent.payload.first() == Some(&4);
    let sent = pair.one.sent.iter_mut().filter(is_message).nth(1000).expect("a message");
    sent.payload = spoilt(&sent.payload);
    pair.carry();
    assert!(pair.two.reports.iter().any(|what| what.contains("do not match the server's")));
    assert_eq!(pair.two.notices, [Notice::Renewing, Notice::Ready], "{:?}", pair.two.reports);
    pair.assert_same();
    pair.delete(700);
    pair.publish("s.1", "more").commit();
    pair.assert_same_across_restarts();
}

/// A server limits the sequences in flight, including deleted ones, and a refetch acknowledges none
/// before it has a whole run.
///
/// Fails if a run takes the server more than one read: server and replica then wait for each other.
#[test]
fn a_refetch_of_a_mostly_deleted_range_does_not_stall() {
    let mut pair = Pair::new(&StreamConfig { max_msgs_per_subject: 1, ..config() });
    with_others(&mut pair.two);
    for number in 0..1000 {
        let subject = if number % 10 == 0 { format!("s.{number}") } else { "s.busy".into() };
        pair.publish(&subject, "some payload");
    }
    pair.commit_alone();
    for replica in [&mut pair.one, &mut pair.two] {
        (replica.limits.read_messages, replica.limits.stream_catchup_messages) = (20, 100);
    }
    pair.install_snapshot();
    pair.serve();
    let mut messages = pair.one.sent.iter_mut().filter(|sent| sent.payload.first() == Some(&4));
    let sent = messages.nth(5).expect("a message");
    sent.payload = spoilt(&sent.payload);
    pair.carry();
    assert_eq!(pair.two.notices, [Notice::Renewing, Notice::Ready], "{:?}", pair.two.reports);
    pair.assert_same();
}

#[test]
fn a_lost_tail_is_requested_again() {
    let mut pair = behind(3000);
    with_others(&mut pair.two);
    pair.install_snapshot();
    pair.serve();
    let is_message = |sent: &Sent| sent.payload.first() == Some(&4);
    let last = pair.one.sent.iter().rposition(is_message).expect("a message");
    pair.one.sent.remove(last);
    pair.finish_catchup();
}

/// An only replica leaves its unreadable messages out of its snapshots, and may get them back later.
#[test]
fn a_follower_keeps_the_messages_that_its_server_has_although_the_snapshot_lacks_them() {
    let (mut pair, mut damaged) = (behind(300), behind(300));
    damaged.delete_all(30..32).commit_alone();
    with_others(&mut pair.two);
    pair.two.install(pair.one.snapshot().0, &damaged.one.snapshot().1);
    pair.carry();
    pair.assert_same_across_restarts();
}

/// Three empty members of a stream, of which the first leads.
fn three_of(config: &StreamConfig) -> ([Replica; 3], Log) {
    let mut all = ["n1", "n2", "n3"].map(|name| Replica::empty(name, config));
    all[0].lead();
    for replica in &mut all {
        with_others(replica);
        replica.with_stream(|stream, cx| stream.set_leader(cx, Some(PeerId::from_name("n1"))));
    }
    (all, Log::new())
}

/// Three members with the same messages, some of them deleted, and the log that made them.
pub(crate) fn three(messages: u64) -> ([Replica; 3], Log) {
    let (mut all, mut log) = three_of(&config());
    for number in 0..messages {
        log.publish(&mut all[0], &format!("s.{}", number % 7), "some payload");
    }
    for sequence in (3..messages).step_by(10) {
        log.delete(&mut all[0], sequence);
    }
    log.commit_to(&mut all.each_mut());
    (all, log)
}

/// Carries messages between members until none is left and nothing waits for time that is short.
pub(crate) fn carry_all(all: &mut [Replica]) {
    loop {
        if let Some(sent) = all.iter_mut().find_map(|replica| replica.sent.pop_front()) {
            if let Some(to) = all.iter_mut().find(|replica| replica.me == sent.to) {
                to.receive(&sent);
            }
        } else if let Some(replica) = all.iter_mut().find(|replica| replica.is_due_soon()) {
            replica.wait();
        } else {
            break;
        }
    }
}

/// The leader's time passes until its next comparison is over.
pub(crate) fn compare(all: &mut [Replica]) {
    carry_all(all);
    let rest = all[0].timers.comparison_rest;
    assert!(matches!(all[0].stream.deadline(), Some((_, Wake::Comparison))));
    all[0].wait();
    carry_all(all);
    while let Some((at, Wake::Comparison)) = all[0].stream.deadline()
        && at.since(all[0].now) < rest
    {
        all[0].wait();
        carry_all(all);
    }
}

#[test]
fn replicas_that_are_the_same_are_compared_once() {
    let (mut all, mut log) = three(5000);
    assert_eq!(all[0].stream.compared(), None);
    compare(&mut all);
    assert_eq!(all[0].stream.deadline(), None, "nothing has changed");
    let compared = all[0].stream.compared().expect("compared");
    assert_eq!((compared.through.get(), &compared.difference), (5000, &None));
    assert!(all.iter().all(|replica| replica.differences.is_empty()));
    log.publish(&mut all[0], "s.1", "more");
    log.commit_to(&mut all.each_mut());
    compare(&mut all);
    assert_eq!(all[1].stream.compared().expect("asked").through.get(), 5001);
    assert_eq!(all[0].stream.deadline(), None);
}

/// Seeds 4383 and 7066, before: a member that was behind whenever it was asked first was never compared.
#[test]
fn a_slow_replica_is_asked_again() {
    let (mut all, _) = three(100);
    falsify(&mut all[2], 50);
    all[0].wait();
    let slow = all[2].me;
    let question = all[0].sent.iter().find(|sent| sent.to == slow).expect("it is asked").clone();
    all[0].sent.retain(|sent| sent.to != slow);
    carry_all(&mut all[..2]);
    compare(&mut all[..2]);
    assert_eq!((&all[0].differences[..], all[0].stream.deadline()), (&[][..], None));
    all[2].receive(&question);
    compare(&mut all);
    assert_eq!(all[0].differences, [(50, 50, vec![slow])]);
}

#[test]
fn the_majority_decides_which_replica_refetches() {
    // The leader is as likely to be wrong as another.
    for wrong in 0..3 {
        let (mut all, log) = three(5000);
        for sequence in [17, 2500, 2501, 4999] {
            falsify(&mut all[wrong], sequence);
        }
        compare(&mut all);
        log.feed(&mut all[wrong]);
        let me = all[wrong].me;
        let runs = [(17, 17), (2500, 2501), (4999, 4999)];
        assert_eq!(all[0].differences, runs.map(|(first, last)| (first, last, vec![me])));
        assert!(all[wrong].notices.ends_with(&[Notice::Renewing, Notice::Ready]));
        assert_same(&all[0], &all[1]);
        assert_same(&all[0], &all[2]);
    }
}

#[test]
fn without_a_majority_nothing_is_changed() {
    let (mut all, _) = three(100);
    falsify(&mut all[1], 50);
    all[2].store.messages.remove(&Sequence::new(50));
    let before = all.each_ref().map(|replica| replica.store.messages.clone());
    compare(&mut all);
    assert_eq!(all[0].differences, [(50, 50, vec![])]);
    assert_eq!(all[0].stream.unresolved_difference(), Some((Sequence::new(50), Sequence::new(50))));
    assert_eq!(all.each_ref().map(|replica| replica.store.messages.clone()), before);
    assert!(all.iter().all(|replica| replica.notices.is_empty()));
}

#[test]
fn a_difference_is_unresolved_from_a_failed_repair_until_a_clean_round() {
    let (mut all, _) = three(100);
    let sequence = Sequence::new(50);
    for unresolved in [None, Some((sequence, sequence))] {
        let wrong = spoilt(&all[0].store.messages[&sequence]);
        all[1].store.messages.insert(sequence, wrong);
        compare(&mut all);
        assert_eq!(all[0].stream.unresolved_difference(), unresolved);
    }
    compare(&mut all);
    assert_eq!(all[0].stream.unresolved_difference(), None);
}

#[test]
fn replicas_that_are_all_damaged_repair_each_other() {
    for restarted in [false, true] {
        let (mut all, _) = three(100);
        let ([intact, ..], _) = three(100);
        for (replica, first) in all.iter_mut().zip([14, 44, 74]) {
            (replica.store.lost, replica.store.lost_count) = (Some((first, first + 4)), Some(5));
            if !restarted {
                let (id, range) = (RequestId::new(1 << 40), (1, ByteCount::new(1 << 20)));
                replica.with_stream(|stream, cx| stream.read(cx, id, Sequence::new(first), range));
            }
        }
        let mut all = if restarted { all.each_ref().map(Replica::restart) } else { all };
        assert!(all.iter().all(|replica| !replica.stream.is_current()));
        carry_all(&mut all);
        for replica in &all {
            assert!(replica.stream.is_current(), "{:?}", replica.reports);
            assert_eq!(replica.store.lost, None);
            assert_same(replica, &intact);
        }
    }
}

#[test]
fn missing_and_surplus_messages_are_found() {
    let (mut all, log) = three(100);
    // 53 is deleted; the ends count as well.
    let gone = all[1].store.messages[&Sequence::new(52)].clone();
    all[1].store.messages.insert(Sequence::new(53), gone);
    all[2].store.messages.retain(|sequence, _| !matches!(sequence.get(), 1 | 70..=80 | 100));
    compare(&mut all);
    let [_, two, three] = all.each_ref().map(|replica| replica.me);
    let found =
        [(1, 1, vec![three]), (52, 53, vec![two]), (70, 80, vec![three]), (100, 100, vec![three])];
    assert_eq!(all[0].differences, found);
    for replica in &mut all {
        log.feed(replica);
    }
    assert_same(&all[0], &all[1]);
    assert_same(&all[0], &all[2]);
}

#[test]
fn a_replica_that_applied_something_else_gets_back_what_it_removed() {
    let (mut all, mut log) = three(100);
    log.delete(&mut all[0], 5);
    let [one, two, _] = &mut all;
    log.commit_to(&mut [one, two]);
    // The third receives a purge instead.
    let mut other = Log::new();
    push_purge(&mut other, "", 21);
    other.commit();
    let (index, _, _) = log.records.last().expect("the delete");
    let (_, entry, record) = &other.records[0];
    all[2].with_stream(|stream, cx| stream.apply(cx, *index, entry, record));
    assert_eq!(all[2].stream.state().first.get(), 21);
    compare(&mut all);
    assert_eq!(all[0].differences, [(1, 20, vec![all[2].me])]);
    assert_same(&all[0], &all[1]);
    assert_same(&all[0], &all[2]);
    let [_, _, three] = all;
    let (state, again) = (three.stream.state(), three.restart());
    assert_eq!(again.stream.state(), state);
}

#[test]
fn messages_removed_during_a_comparison_are_no_difference() {
    let (mut all, mut log) = three_of(&StreamConfig { max_msgs_per_subject: 1, ..config() });
    for number in 0..1000 {
        log.publish(&mut all[0], &format!("s.{number}"), "x");
    }
    log.commit_to(&mut all.each_mut());
    falsify(&mut all[1], 700);
    all[0].wait();
    // Each message that is carried finds another subject with a newer value.
    let mut next = 0;
    while all[0].differences.is_empty() {
        if let Some(sent) = all.iter_mut().find_map(|replica| replica.sent.pop_front()) {
            next += 37;
            if next % 1000 != 699 {
                log.publish(&mut all[0], &format!("s.{}", next % 1000), "x");
            }
            log.commit_to(&mut [&mut all[0]]);
            let to = all.iter_mut().find(|replica| replica.me == sent.to).expect("a member");
            log.feed(to);
            to.receive(&sent);
        } else {
            assert!(all[0].now.since(Time::ZERO).as_secs() < 10_000, "it does not end");
            all[0].wait();
        }
    }
    let (first, last, wrong) = &all[0].differences[0];
    assert!((*first..=*last).contains(&700), "{first} to {last}");
    assert_eq!((all[0].differences.len(), &wrong[..]), (1, &[all[1].me][..]));
}

#[test]
fn messages_lost_by_a_running_store_are_repaired_without_a_restart() {
    // Found by a comparison or by a read, on the leader or elsewhere.
    for (damaged, read) in [(0, false), (1, false), (1, true)] {
        let (mut all, log) = three(100);
        all[damaged].store.lost = Some((41, 50));
        if read {
            let range = (1000, ByteCount::new(1 << 20));
            let id = RequestId::new(1 << 40);
            all[damaged].with_stream(|stream, cx| stream.read(cx, id, Sequence::new(41), range));
            assert!(all[damaged].answer(1 << 40).contains("are lost on this replica"));
            carry_all(&mut all);
        } else {
            compare(&mut all);
        }
        log.feed(&mut all[damaged]);
        assert_eq!(all[damaged].store.lost, None);
        assert!(matches!(all[damaged].notices.last(), Some(Notice::Ready)));
        assert_same(&all[0], &all[1]);
    }
}

/// Fails if non-members can outvote the members.
#[test]
fn digests_of_non_members_are_ignored() {
    let (mut all, _) = three(100);
    all[0].wait();
    let question = all[0].sent.front().expect("it asks").clone();
    let Comparison { first, last, .. } = Comparison::decode(&question.payload).expect("a question");
    let applied = all[0].stream.applied();
    for stranger in ["n8", "n9"].map(PeerId::from_name) {
        let body = ComparisonMessage::Response { digest: RangeDigest::default(), applied };
        let payload = Comparison { sender: stranger, first, last, body }.to_bytes();
        let subject = question.reply.clone().expect("an inbox");
        let to = all[0].me;
        all[0].receive(&Sent { from: stranger, to, subject, reply: None, payload });
    }
    carry_all(&mut all);
    assert!(all.iter().all(|one| one.differences.is_empty() && one.notices.is_empty()));
    assert_eq!(all[0].stream.compared().expect("with the members").difference, None);
}

/// Found by a random seed: the previous leader was silent during the next leader's only comparison,
/// so its corruption in an idle stream was never found.
#[test]
fn the_next_leader_waits_for_the_previous_one_to_answer() {
    let (mut all, _) = three(100);
    compare(&mut all);
    all[0].step_down();
    all.rotate_left(1);
    let leader = Some(all[0].me);
    for replica in &mut all {
        replica.with_stream(|stream, cx| stream.set_leader(cx, leader));
    }
    all[0].lead();
    compare(&mut all[..2]);
    falsify(&mut all[2], 42);
    assert!(all[0].stream.deadline().is_some(), "one has not answered");
    for _ in 0..4 {
        if all[0].stream.deadline().is_some() {
            compare(&mut all);
        }
    }
    assert_same(&all[0], &all[2]);
}

/// nats-server does not answer comparisons, which must not cause endless retries.
///
/// Fails if a round counts only when all members have answered.
#[test]
fn a_replica_that_never_answers_is_not_awaited() {
    let (mut all, mut log) = three(100);
    let answering = &mut all[..2];
    answering[0].wait();
    carry_all(answering);
    answering[0].wait();
    carry_all(answering);
    assert_eq!(answering[0].stream.deadline(), None, "nothing has changed since");
    assert_eq!(answering[0].stream.compared().expect("with the other").through.get(), 100);
    // One that has answered before is.
    log.publish(&mut all[0], "s.a", "x");
    log.commit_to(&mut all.each_mut());
    compare(&mut all);
    assert_eq!(all[0].stream.deadline(), None);
    log.publish(&mut all[0], "s.a", "x");
    log.commit_to(&mut all.each_mut());
    compare(&mut all[..2]);
    assert!(all[0].stream.deadline().is_some());
}
