//! How much of a catchup is on its way at once: what its server may send, who waits for room, and who is told that a
//! follower's disk has none.

use std::ops::RangeInclusive;

use bytes::Bytes;
use jetwake::budget::{Budget, Charge};
use jetwake::event::{Damage, Failure};
use jetwake::ids::{ByteCount, PeerId, Sequence};
use jetwake::stream::Notice;
use jetwake::wire::{DeleteRange, StreamMessage, StreamMessageView, SyncRequest};

use crate::catchup::{behind, carry, install, message, plain, request_of, snapshot, stored};
use crate::rig::{Replica, Sent, assert_same};

/// Found by a random seed: two followers that each had given up, and were sent what there was room for
/// when their turn came, kept each other from it for ever.
#[test]
fn who_waits_in_line_longer_than_it_listens_is_sent_nothing() {
    let (mut one, mut two, _) = behind(100);
    let (index, state) = snapshot(&mut one);
    let mut others = Charge::default();
    one.budget.add(&mut others, 64 << 20);
    install(&mut two, index, &state);
    let request = two.sent.pop_front().expect("a request");
    one.receive(&request);
    assert!(one.sent.is_empty(), "others have all the room");
    assert_eq!(one.wait(), one.timers.catchup_start);
    one.budget.release_last(&mut others);
    assert_eq!(one.budget.woken(), None, "nobody is in line any more");
    assert!(one.sent.is_empty(), "nobody listens there any more");
}

/// Found by a random seed: with room for one read at a time, who was served first had all of it, since
/// its acknowledgement made the room that it took.
#[test]
fn defect_46_those_who_are_served_share_the_room_in_turn() {
    let (mut one, mut two, _) = behind(100);
    one.limits.load = ByteCount::new(200);
    one.budget = Budget::new(1, 1);
    let (index, state) = snapshot(&mut one);
    install(&mut two, index, &state);
    let request = two.sent.pop_front().expect("a request");
    let three = PeerId::from_name("n3");
    one.receive(&request);
    one.receive(&Sent { from: three, ..request });
    // When the second came, the first was in line already for what follows its first read.
    for (turn, to) in [two.me, two.me, three, two.me, three, two.me].into_iter().enumerate() {
        let sent: Vec<Sent> = one.sent.drain(..).collect();
        assert!(!sent.is_empty() && sent.iter().all(|sent| sent.to == to), "turn {turn}: {sent:?}");
        for Sent { reply, .. } in sent.into_iter().filter(|sent| sent.reply.is_some()) {
            let subject = reply.expect("asks for an acknowledgement");
            one.receive(&Sent {
                from: to,
                to: one.me,
                subject,
                reply: None,
                payload: Bytes::new(),
            });
        }
        let (_, token) = one.budget.woken().expect("somebody is in line");
        one.with_stream(|stream, cx| stream.budget_available(cx, token));
    }
}

#[test]
fn a_server_that_never_stops_sending_is_stopped() {
    assert!(is_stopped(1000), "it sends far more than one read has");
    assert!(!is_stopped(1 << 20), "however little may be in flight, one read is sent");
}

/// Whether a server is that sends more than may be in flight, if one read has so many bytes.
fn is_stopped(load: u64) -> bool {
    let (mut one, mut two, _) = behind(100);
    let (index, state) = snapshot(&mut one);
    two.limits.stream_catchups_in_flight = ByteCount::new(1000);
    two.limits.load = ByteCount::new(load);
    install(&mut two, index, &state);
    let request = request_of(&mut two);
    let payload = vec![b'x'; 600 << 10];
    let small = StreamMessage::decode(&plain(21), &two.limits).expect("good");
    for sequence in [21, 22].map(Sequence::new) {
        let big = StreamMessageView { sequence, payload: &payload, ..small.view() };
        let sent = message(&request, big.to_bytes().expect("short"));
        // The store takes nothing meanwhile.
        two.step(|stream, cx| {
            let from = Some(request.to);
            stream.handle_catchup_message(cx, from, &sent.subject, sent.reply, &sent.payload);
        });
    }
    two.with_stream(|_, _| {});
    two.reports.iter().any(|what| what.contains("wait for the disk"))
}

/// The store has taken the messages, so their bytes stop nobody: only the sync is late.
#[test]
fn a_server_that_asks_for_more_acks_than_may_wait_is_stopped() {
    let (mut one, mut two, _) = behind(100);
    let (index, state) = snapshot(&mut one);
    (two.limits.stream_catchup_acks, two.hold_syncs) = (3, true);
    install(&mut two, index, &state);
    let request = request_of(&mut two);
    let send = |two: &mut Replica, sequences: RangeInclusive<u64>| {
        sequences.for_each(|sequence| two.receive(&message(&request, stored(&one, sequence))));
    };
    send(&mut two, 21..=22);
    two.wait();
    two.release_syncs();
    assert_eq!(two.sent.drain(..).filter(|sent| sent.payload.is_empty()).count(), 2);

    // Those that have left make room. Of the next, two wait for a sync that is under way.
    two.receive(&message(&request, DeleteRange::new(Sequence::new(23), 1).to_bytes()));
    send(&mut two, 24..=24);
    two.wait();
    send(&mut two, 25..=25);
    assert!(two.sent.is_empty(), "three may wait: {:?}", two.reports);
    send(&mut two, 26..=26);
    let told = two.sent.pop_front().expect("the server is told");
    assert_eq!(told.payload, "more than 3 acks wait for the disk");
    two.release_syncs();
    assert!(two.sent.is_empty(), "who was told to stop gets no more acks");

    two.hold_syncs = false;
    two.wait();
    let again = SyncRequest::decode(&two.sent[0].payload, &two.limits).expect("a request");
    assert_eq!(again.first.get(), 27, "what has come is kept");
    carry(&mut one, &mut two);
    assert_eq!(two.notices, [Notice::CaughtUp]);
    assert_same(&one, &two);
}

fn full() -> Failure {
    let what = "28 bytes left".to_string();
    Failure::Full(Damage { file: "store".into(), offset: None, what })
}

/// A leader that may send no more than a few messages unacknowledged, and a follower that has asked.
fn served_in_small_steps() -> (Replica, Replica) {
    let (mut one, mut two, _) = behind(100);
    (one.limits.stream_catchup_messages, one.limits.read_messages) = (10, 5);
    let (index, state) = snapshot(&mut one);
    install(&mut two, index, &state);
    let request = request_of(&mut two);
    one.receive(&request);
    assert!(one.budget.total() > 0 && one.stream.catchup_peers().any());
    (one, two)
}

/// Red when a follower acknowledges what it has only once it is much, or all: the server waits for that.
#[test]
fn what_came_is_acknowledged_soon() {
    let (mut one, mut two) = served_in_small_steps();
    carry(&mut one, &mut two);
    assert_eq!(two.notices, [Notice::CaughtUp]);
    assert_same(&one, &two);
}

/// Red when who has no room for a read never begins, or when more than one is under way.
#[test]
fn one_read_is_served_however_little_a_catchup_may_take() {
    let (mut one, mut two, _) = behind(100);
    (one.limits.stream_catchup_bytes, one.limits.read_messages) = (ByteCount::new(1), 10);
    let (index, state) = snapshot(&mut one);
    install(&mut two, index, &state);
    one.receive(&request_of(&mut two));
    assert!((10..20).contains(&one.sent.len()), "{} of 80", one.sent.len());
    carry(&mut one, &mut two);
    assert_eq!(two.notices, [Notice::CaughtUp]);
    assert_same(&one, &two);
}

fn assert_served_no_longer(one: &Replica) {
    assert_eq!((one.budget.total(), one.stream.deadline()), (0, None), "what it held is free");
    assert!(!one.stream.catchup_peers().any());
    assert!(one.reports.iter().any(|what| what.contains("28 bytes left")), "{:?}", one.reports);
}

#[test]
fn defect_42_who_has_a_full_disk_tells_who_serves_it_at_once() {
    let (mut one, mut two) = served_in_small_steps();
    two.hold_syncs = true;
    for sent in std::mem::take(&mut one.sent) {
        two.receive(&sent);
    }
    assert!(two.sent.is_empty(), "nothing is on disk yet");
    two.with_stream(|stream, cx| stream.handle_failure(cx, &full()));
    assert_eq!(two.sent.len(), 1, "and no ack of what may not be on disk");
    one.receive(&two.sent.pop_front().expect("the server is told"));
    assert_served_no_longer(&one);
    two.release_syncs();
    assert!(two.sent.is_empty() && two.stream.deadline().is_none(), "it has no more to say");
    assert_eq!(two.stream.stopped(), Some("no space is left: store: 28 bytes left"));
    let progress = two.stream.catchup(two.now).expect("there was one");
    assert_eq!(progress.phase, "no space is left: store: 28 bytes left");
}

/// The first messages may carry no reply: there is nowhere to say it before one does.
#[test]
fn who_cannot_say_yet_that_its_disk_is_full_says_it_at_the_next_message() {
    let (mut one, mut two) = served_in_small_steps();
    let kept = two.kept();
    assert!(one.sent.front().is_some_and(|first| first.reply.is_none()), "a reply is for several");
    two.with_stream(|stream, cx| stream.handle_failure(cx, &full()));
    two.with_stream(|stream, cx| stream.handle_failure(cx, &full()));
    assert!(two.sent.is_empty() && two.stream.deadline().is_some());
    let stranger = PeerId::from_name("n9");
    for sent in std::mem::take(&mut one.sent) {
        two.receive(&Sent { from: stranger, ..sent.clone() });
        two.receive(&sent);
    }
    assert_eq!(two.sent.len(), 1, "it is said once");
    one.receive(&two.sent.pop_front().expect("the server is told"));
    assert_served_no_longer(&one);
    assert_eq!(two.stream.deadline(), None);
    assert_eq!(two.kept(), kept, "nothing more is kept");
}

#[test]
fn a_server_that_sends_nothing_more_is_not_listened_to_for_ever() {
    let (mut one, mut two) = served_in_small_steps();
    two.with_stream(|stream, cx| stream.handle_failure(cx, &full()));
    assert_eq!(two.wait(), two.timers.catchup_start);
    assert_eq!(two.stream.deadline(), None);
    for sent in std::mem::take(&mut one.sent) {
        two.receive(&sent);
    }
    assert!(two.sent.is_empty());
}

/// A nats-server sends 64 MiB before it waits, and gives up after ten seconds without an ack: less
/// than a slow disk takes for all of it.
#[test]
fn a_slow_disk_acknowledges_what_waits_for_it_piece_by_piece() {
    let (mut one, mut two, _) = behind(3000);
    let (index, state) = snapshot(&mut one);
    two.hold_syncs = true;
    install(&mut two, index, &state);
    let request = request_of(&mut two);
    let (first, payload) = (two.stream.state().last.get() + 1, vec![0; 1 << 20]);
    // Each sync that is asked for, and how many MiB had come by then.
    let mut syncs = Vec::new();
    for count in 1..=30 {
        let sequence = Sequence::new(first + count - 1);
        let view = StreamMessageView {
            subject: b"s.1",
            payload: &payload,
            sequence,
            timestamp: 7,
            ..StreamMessageView::default()
        };
        two.receive(&message(&request, view.to_bytes().expect("short")));
        syncs.extend(two.held_syncs.drain(..).map(|through| (through, count)));
    }
    assert!(two.sent.is_empty(), "nothing is on disk yet");
    let counts: Vec<u64> = syncs.iter().map(|(_, count)| *count).collect();
    assert_eq!(counts, [4, 12, 20, 28]);
    for (through, count) in syncs {
        two.with_stream(|stream, cx| stream.handle_synced(cx, through));
        assert_eq!(two.sent.len() as u64, count, "an ack for each message on disk, and no other");
    }
    two.wait();
    two.release_syncs();
    assert_eq!(two.sent.len(), 30, "the rest is not forgotten");
    assert!(two.sent.iter().all(|sent| sent.payload.is_empty()), "none says to stop");
}
