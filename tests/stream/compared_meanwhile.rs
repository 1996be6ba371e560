//! Events during a comparison or a refetch: changes of the configuration and members, snapshots,
//! and power cuts. None counts as a difference, and the store forgets nothing.

use std::sync::Arc;

use bytes::BytesMut;
use jetwake::ids::{PeerId, Sequence};
use jetwake::internals::inboxes;
use jetwake::internals::stream::Notice;
use jetwake::node::Wake;
use jetwake::subject;
use jetwake::time::Duration;
use jetwake::wire::{Comparison, ComparisonMessage, StreamConfig, StreamMessageView};

use crate::catchup::behind;
use crate::digests::{carry_all, compare, falsify, three, with_others};
use crate::lost_snapshot::cut_off;
use crate::rig::{Log, Pair, Replica, Sent, assert_same, config};

fn most(messages: i64) -> StreamConfig {
    StreamConfig { max_msgs: messages, ..config() }
}

/// Three members of a stream whose log says how many messages it keeps.
fn three_that_keep(messages: i64) -> ([Replica; 3], Log) {
    let (mut all, mut log) = three(0);
    for replica in &mut all {
        log.reconfigure(replica, &most(messages));
    }
    log.commit_to(&mut all.each_mut());
    (all, log)
}

fn publish(log: &mut Log, leader: &mut Replica, messages: usize) {
    for _ in 0..messages {
        log.publish(leader, "s.a", "some payload");
    }
}

/// A leader reports to a replica that one of its messages differs from the majority's.
fn tell_of_difference(replica: &mut Replica, leader: PeerId, sequence: u64) {
    tell_of(replica, leader, replica.me, sequence);
}

/// Reports to a replica that one message of `of` differs from the majority's.
fn tell_of(replica: &mut Replica, sender: PeerId, of: PeerId, sequence: u64) {
    let sent = difference(replica, sender, of, sequence);
    replica.receive(&sent);
}

fn difference(replica: &mut Replica, sender: PeerId, of: PeerId, sequence: u64) -> Sent {
    let (first, last) = (Sequence::new(sequence), Sequence::new(sequence));
    let body = ComparisonMessage::Differs { of, more: false };
    let payload = Comparison { sender, first, last, body }.to_bytes();
    let sync = inboxes::sync_subject_for_stream(&mut replica.random);
    let subject = subject::comparison(&sync);
    Sent { from: sender, to: replica.me, subject, reply: None, payload }
}

/// Fails if a replica that reads its store again takes the bounds that it was opened with.
#[test]
fn a_refetch_keeps_the_configuration_from_the_log() {
    let (mut all, mut log) = three_that_keep(50);
    publish(&mut log, &mut all[0], 80);
    log.commit_to(&mut all.each_mut());
    falsify(&mut all[1], 60);
    compare(&mut all);
    assert_eq!(all[1].notices, [Notice::Renewing, Notice::Ready]);
    publish(&mut log, &mut all[0], 10);
    log.commit_to(&mut all.each_mut());
    let [one, two, _] = all;
    let mut pair = Pair { one, two, log };
    assert_eq!(pair.two.kept(), (41..=90).collect::<Vec<_>>());
    pair.assert_same();
    pair.two = pair.two.restart();
    pair.publish_many("s.a", "some payload", 10).commit();
    pair.assert_same();
}

/// Fails if answers count that are of another record than what the leader has.
#[test]
fn a_bound_that_changes_while_replicas_are_compared_is_no_difference() {
    let (mut all, mut log) = three_that_keep(2000);
    publish(&mut log, &mut all[0], 2000);
    log.commit_to(&mut all.each_mut());
    let rest = all[0].timers.comparison_rest;
    all[0].wait();
    let mut bound = 1900;
    loop {
        if let Some(sent) = all.iter_mut().find_map(|replica| replica.sent.pop_front()) {
            if bound > 1000 {
                bound -= 9;
                log.reconfigure(&mut all[0], &most(bound));
                log.commit();
            }
            // Recipients are brought up to date with the log, and the others stay behind.
            let to = all.iter_mut().find(|replica| replica.me == sent.to).expect("a member");
            log.feed(to);
            to.receive(&sent);
        } else if let Some((at, Wake::Comparison)) = all[0].stream.deadline()
            && at.since(all[0].now) < rest
        {
            all[0].wait();
        } else {
            break;
        }
    }
    assert!(bound <= 1000, "it was over at {bound}");
    assert_eq!(all[0].stream.compared().expect("it was").through.get(), 2000);
    for replica in &mut all {
        log.feed(replica);
        assert_eq!((&replica.differences, &replica.notices), (&vec![], &vec![]));
    }
    assert_same(&all[0], &all[1]);
    assert_same(&all[0], &all[2]);
}

/// Fails if the answer of a removed member counts towards a majority.
#[test]
fn a_majority_of_members_before_is_none() {
    let (mut all, _) = three(100);
    falsify(&mut all[0], 50);
    let before = all[0].store.messages.clone();
    let stays: Arc<[PeerId]> = [all[1].me].into();
    all[0].wait();
    // The third goes when both are about to say that the leader's message is wrong.
    let is_last = |sent: &Sent| {
        let Ok(answer) = Comparison::decode(&sent.payload) else { return false };
        let single = (answer.first.get(), answer.last.get()) == (50, 50);
        single && matches!(answer.body, ComparisonMessage::Response { .. })
    };
    let mut gone = false;
    while let Some(sent) = all.iter_mut().find_map(|replica| replica.sent.pop_front()) {
        if is_last(&sent) && !gone {
            gone = true;
            all[0].with_stream(|stream, cx| stream.set_members(cx, &stays));
        }
        all.iter_mut().find(|replica| replica.me == sent.to).expect("a member").receive(&sent);
    }
    assert!(gone && all[0].differences.is_empty(), "{:?}", all[0].differences);
    compare(&mut all);
    assert_eq!(all[0].differences, [(50, 50, vec![])], "one says this, one that");
    assert_eq!((&all[0].notices, &all[0].store.messages), (&vec![], &before));
}

/// Fails if a replica leaves a catchup for a message that is said to be wrong.
#[test]
fn a_catchup_continues_when_a_difference_is_reported() {
    let mut pair = behind(3000);
    with_others(&mut pair.two);
    pair.install_snapshot();
    pair.serve();
    let half = pair.one.sent.len() / 2;
    let second_half = pair.one.sent.split_off(half);
    pair.deliver();
    tell_of_difference(&mut pair.two, pair.one.me, 7);
    pair.one.sent = second_half;
    pair.carry();
    assert_eq!(pair.two.notices, [Notice::CaughtUp], "{:?}", pair.two.reports);
    pair.publish("s.1", "more").commit();
    pair.assert_same_across_restarts();
}

/// Fails if any sender can make a replica reread its store, or a report about another replica does.
#[test]
fn only_the_leader_reports_a_difference_and_only_the_named_replica_acts() {
    let (mut all, _) = three(100);
    let [leader, _, other] = all.each_ref().map(|replica| replica.me);
    let two = &mut all[1];
    tell_of_difference(two, other, 20);
    tell_of(two, leader, other, 20);
    // A server claims to be the leader.
    let forged = Sent { from: other, ..difference(two, leader, two.me, 20) };
    two.receive(&forged);
    assert_eq!(two.notices, []);
    tell_of_difference(two, leader, 20);
    assert_eq!(two.notices, [Notice::Renewing]);
}

/// Fails if a replica remembers of a wrong message when it was to end.
#[test]
fn the_ttl_of_a_replaced_message_is_forgotten() {
    let mut pair = Pair::new(&StreamConfig { allow_msg_ttl: true, ..config() });
    pair.publish_many("s.a", "some payload", 2).commit();
    let message = pair.two.stored(1);
    let header = b"NATS/1.0\r\nNats-TTL: 5s\r\n\r\n";
    let mut wrong = BytesMut::new();
    let view = StreamMessageView { header, ..message.view() };
    view.encode_allow_compress(&mut wrong).expect("it is short");
    pair.two.store.messages.insert(Sequence::new(1), wrong.freeze());
    pair.two = pair.two.restart();
    with_others(&mut pair.two);
    pair.follow("n1");
    tell_of_difference(&mut pair.two, pair.one.me, 1);
    pair.carry();
    pair.assert_same();
    pair.one.now = pair.one.now + Duration::from_secs(10);
    pair.publish_many("s.a", "some payload", 1).commit();
    pair.assert_same();
}

/// The leader has applied everything, while another member may need a retry.
#[test]
fn the_leader_is_asked_first_for_messages() {
    let (mut all, _) = three(100);
    let leader = all[2].me;
    let two = &mut all[1];
    two.with_stream(|stream, cx| stream.set_leader(cx, Some(leader)));
    tell_of_difference(two, leader, 20);
    assert_eq!(two.sent.front().expect("it asks").to, leader);
}

/// Fails if a replica that reads its store forgets how much of it is still to be read.
#[test]
fn a_store_is_read_to_its_end_when_another_difference_is_reported() {
    let (mut all, _) = three(100);
    let leader = all[0].me;
    falsify(&mut all[1], 20);
    falsify(&mut all[1], 70);
    tell_of_difference(&mut all[1], leader, 20);
    tell_of_difference(&mut all[1], leader, 70);
    carry_all(&mut all);
    assert_eq!(all[1].notices, [Notice::Renewing, Notice::Ready]);
    // A difference that was reported too early is found again.
    compare(&mut all);
    assert_eq!(all[0].differences, [(70, 70, vec![all[1].me])]);
    assert_same(&all[0], &all[1]);
}

/// Fails if a replica with missing messages answers, and is reported as different.
#[test]
fn missing_messages_of_a_snapshot_are_no_difference() {
    let (mut all, mut log) = three(100);
    publish(&mut log, &mut all[0], 100);
    let [one, two, _] = &mut all;
    log.commit_to(&mut [one, two]);
    let (index, state) = all[0].snapshot();
    all[2].install(index, &state);
    let request = all[2].sent.pop_front().expect("it asks for them");
    compare(&mut all);
    assert_eq!(all[0].stream.compared().expect("with the other").through.get(), 200);
    all[0].receive(&request);
    carry_all(&mut all);
    publish(&mut log, &mut all[0], 1);
    log.commit_to(&mut all.each_mut());
    compare(&mut all);
    assert_eq!(all[2].stream.compared().expect("it was asked").through.get(), 201);
    assert_eq!(all[0].differences, []);
    assert_same(&all[0], &all[2]);
}

/// Fails if the store forgets a snapshot, or a configuration, for a message that is put in its place.
#[test]
fn a_snapshot_received_during_a_refetch_survives_a_crash() {
    for changes in 0..10 {
        let (mut all, mut log) = three_that_keep(40);
        publish(&mut log, &mut all[0], 60);
        log.commit_to(&mut all.each_mut());
        let [one, two, _] = all;
        let mut pair = Pair { one, two, log };
        falsify(&mut pair.two, 30);
        pair.two.changes_left = Some(changes);
        tell_of_difference(&mut pair.two, pair.one.me, 30);
        pair.log.reconfigure(&mut pair.one, &most(20));
        pair.publish_many("s.a", "some payload", 30).commit_alone();
        pair.install_snapshot();
        pair.carry();
        // The group has lost the snapshot since.
        pair.two = pair.two.restart();
        pair.follow("n1");
        pair.carry();
        pair.publish_many("s.a", "some payload", 1).commit();
        assert_eq!(pair.two.kept(), (72..=91).collect::<Vec<_>>(), "{changes} changes");
        pair.assert_same();
    }
}

/// Fails if recording lost messages makes the store forget an incomplete snapshot.
#[test]
fn messages_that_go_bad_in_the_middle_of_a_catchup_are_no_end_of_it() {
    for changes in 0..6 {
        let (mut pair, _) = cut_off();
        pair.two.store.lost = Some((10, 15));
        pair.two = pair.two.restart();
        pair.two.changes_left = Some(changes);
        for _ in 0..2 {
            pair.follow("n1");
            pair.carry();
            pair.two = pair.two.restart();
        }
        pair.follow("n1");
        pair.carry();
        pair.log.feed(&mut pair.two);
        pair.assert_same();
    }
}
