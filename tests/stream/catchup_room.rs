//! The flow control of a catchup: the server's window, the queue for it, and reports of a
//! follower's full disk.

use std::ops::RangeInclusive;

use bytes::Bytes;
use jetwake::event::{Damage, Failure};
use jetwake::ids::{ByteCount, PeerId, Sequence};
use jetwake::internals::{Budget, Charge};
use jetwake::wire::{DeleteRange, StreamMessage, StreamMessageView, SyncRequest};

use crate::catchup::{behind, message, plain, request_of, stored};
use crate::rig::{Pair, Replica, Sent};

/// Found by a random seed: two followers that each had given up, and were sent what there was room for
/// when their turn came, kept each other from it forever.
#[test]
fn a_request_that_timed_out_in_the_queue_is_not_served() {
    let mut pair = behind(100);
    let (index, state) = pair.one.snapshot();
    let mut others = Charge::default();
    pair.one.budget.add(&mut others, 64 << 20);
    pair.two.install(index, &state);
    pair.serve();
    assert!(pair.one.sent.is_empty(), "others have all the room");
    assert_eq!(pair.one.wait(), pair.one.timers.catchup_start);
    pair.one.budget.release_last(&mut others);
    assert_eq!(pair.one.budget.woken(), None, "nobody is in line any more");
    assert!(pair.one.sent.is_empty(), "nobody listens there any more");
}

/// Found by a random seed: with room for one read at a time, the first follower took all of it,
/// since its own acknowledgements freed the room.
#[test]
fn defect_46_concurrent_catchups_share_the_window_in_turn() {
    let mut pair = behind(100);
    pair.one.limits.load = ByteCount::new(200);
    pair.one.budget = Budget::new(1, 1);
    pair.install_snapshot();
    let request = pair.two.sent.pop_front().expect("a request");
    let three = PeerId::from_name("n3");
    pair.one.receive(&request);
    pair.one.receive(&Sent { from: three, ..request });
    // When the second came, the first was in line already for what follows its first read.
    for (turn, to) in
        [pair.two.me, pair.two.me, three, pair.two.me, three, pair.two.me].into_iter().enumerate()
    {
        let sent: Vec<Sent> = pair.one.sent.drain(..).collect();
        assert!(!sent.is_empty() && sent.iter().all(|sent| sent.to == to), "turn {turn}: {sent:?}");
        for Sent { reply, .. } in sent.into_iter().filter(|sent| sent.reply.is_some()) {
            let subject = reply.expect("asks for an acknowledgement");
            pair.one.receive(&Sent {
                from: to,
                to: pair.one.me,
                subject,
                reply: None,
                payload: Bytes::new(),
            });
        }
        let (_, token) = pair.one.budget.woken().expect("somebody is in line");
        pair.one.with_stream(|stream, cx| stream.budget_available(cx, token));
    }
}

#[test]
fn a_server_that_never_stops_sending_is_stopped() {
    assert!(is_stopped(1000), "it sends far more than one read has");
    assert!(!is_stopped(1 << 20), "however little may be in flight, one read is sent");
}

/// Whether a server is that sends more than may be in flight, if one read has so many bytes.
fn is_stopped(load: u64) -> bool {
    let mut pair = behind(100);
    let (index, state) = pair.one.snapshot();
    pair.two.limits.stream_catchups_in_flight = ByteCount::new(1000);
    pair.two.limits.load = ByteCount::new(load);
    pair.two.install(index, &state);
    let request = request_of(&mut pair.two);
    let payload = vec![b'x'; 600 << 10];
    let small = StreamMessage::decode(&plain(21), &pair.two.limits).expect("good");
    for sequence in [21, 22].map(Sequence::new) {
        let big = StreamMessageView { sequence, payload: &payload, ..small.view() };
        let sent = message(&request, big.to_bytes().expect("short"));
        // The store takes nothing meanwhile.
        pair.two.step(|stream, cx| {
            let from = Some(request.to);
            stream.handle_catchup_message(cx, from, &sent.subject, sent.reply, &sent.payload);
        });
    }
    pair.two.with_stream(|_, _| {});
    pair.two.reports.iter().any(|what| what.contains("wait for the disk"))
}

/// The store has taken the messages, so their bytes block nothing: only the sync is late.
#[test]
fn a_server_that_asks_for_more_acks_than_may_wait_is_stopped() {
    let mut pair = behind(100);
    let (index, state) = pair.one.snapshot();
    (pair.two.limits.stream_catchup_acks, pair.two.hold_syncs) = (3, true);
    pair.two.install(index, &state);
    let request = request_of(&mut pair.two);
    let send = |pair: &mut Pair, sequences: RangeInclusive<u64>| {
        for sequence in sequences {
            pair.two.receive(&message(&request, stored(&pair.one, sequence)));
        }
    };
    send(&mut pair, 21..=22);
    pair.two.wait();
    pair.two.release_syncs();
    assert_eq!(pair.two.sent.drain(..).filter(|sent| sent.payload.is_empty()).count(), 2);

    // Those that have left make room. Of the next, two wait for a sync that is under way.
    pair.two.receive(&message(&request, DeleteRange::new(Sequence::new(23), 1).to_bytes()));
    send(&mut pair, 24..=24);
    pair.two.wait();
    send(&mut pair, 25..=25);
    assert!(pair.two.sent.is_empty(), "three may wait: {:?}", pair.two.reports);
    send(&mut pair, 26..=26);
    let told = pair.two.sent.pop_front().expect("the server is told");
    assert_eq!(told.payload, "more than 3 acks wait for the disk");
    pair.two.release_syncs();
    assert!(pair.two.sent.is_empty(), "who was told to stop gets no more acks");

    pair.two.hold_syncs = false;
    pair.two.wait();
    let again =
        SyncRequest::decode(&pair.two.sent[0].payload, &pair.two.limits).expect("a request");
    assert_eq!(again.first.get(), 27, "what has come is kept");
    pair.finish_catchup();
}

fn full() -> Failure {
    let what = "28 bytes left".to_string();
    Failure::Full(Damage { file: "store".into(), offset: None, what })
}

/// A leader that may send no more than a few messages unacknowledged, and a follower that has asked.
fn served_in_small_steps() -> Pair {
    let mut pair = behind(100);
    (pair.one.limits.stream_catchup_messages, pair.one.limits.read_messages) = (10, 5);
    pair.install_snapshot();
    pair.serve();
    assert!(pair.one.budget.total() > 0 && pair.one.stream.catchup_peers().any());
    pair
}

/// Fails if a follower acknowledges what it has only once it is much, or all: the server waits for that.
#[test]
fn received_messages_are_acknowledged_promptly() {
    let mut pair = served_in_small_steps();
    pair.finish_catchup();
}

/// Fails if a read larger than the window never begins, or if more than one is in progress.
#[test]
fn one_read_is_served_however_little_a_catchup_may_take() {
    let mut pair = behind(100);
    (pair.one.limits.stream_catchup_bytes, pair.one.limits.read_messages) = (ByteCount::new(1), 10);
    pair.install_snapshot();
    pair.serve();
    assert!((10..20).contains(&pair.one.sent.len()), "{} of 80", pair.one.sent.len());
    pair.finish_catchup();
}

fn assert_served_no_longer(one: &Replica) {
    assert_eq!((one.budget.total(), one.is_idle()), (0, true), "what it held is free");
    assert!(!one.stream.catchup_peers().any());
    assert!(one.reports.iter().any(|what| what.contains("28 bytes left")), "{:?}", one.reports);
}

#[test]
fn defect_42_who_has_a_full_disk_tells_who_serves_it_at_once() {
    let mut pair = served_in_small_steps();
    pair.two.hold_syncs = true;
    pair.deliver();
    assert!(pair.two.sent.is_empty(), "nothing is on disk yet");
    pair.two.with_stream(|stream, cx| stream.handle_failure(cx, &full()));
    assert_eq!(pair.two.sent.len(), 1, "and no ack of what may not be on disk");
    pair.one.receive(&pair.two.sent.pop_front().expect("the server is told"));
    assert_served_no_longer(&pair.one);
    pair.two.release_syncs();
    assert!(pair.two.sent.is_empty() && pair.two.is_idle(), "it has no more to say");
    assert_eq!(pair.two.stream.stopped(), Some("no space is left: store: 28 bytes left"));
    let progress = pair.two.stream.catchup(pair.two.now).expect("there was one");
    assert_eq!(progress.phase, "no space is left: store: 28 bytes left");
}

/// The first messages may carry no reply: there is nowhere to say it before one does.
#[test]
fn a_full_disk_that_cannot_be_reported_yet_is_reported_at_the_next_message() {
    let mut pair = served_in_small_steps();
    let kept = pair.two.kept();
    assert!(
        pair.one.sent.front().is_some_and(|first| first.reply.is_none()),
        "a reply is for several"
    );
    pair.two.with_stream(|stream, cx| stream.handle_failure(cx, &full()));
    pair.two.with_stream(|stream, cx| stream.handle_failure(cx, &full()));
    assert!(pair.two.sent.is_empty() && !pair.two.is_idle());
    let stranger = PeerId::from_name("n9");
    for sent in std::mem::take(&mut pair.one.sent) {
        pair.two.receive(&Sent { from: stranger, ..sent.clone() });
        pair.two.receive(&sent);
    }
    assert_eq!(pair.two.sent.len(), 1, "it is said once");
    pair.one.receive(&pair.two.sent.pop_front().expect("the server is told"));
    assert_served_no_longer(&pair.one);
    assert!(pair.two.is_idle());
    assert_eq!(pair.two.kept(), kept, "nothing more is kept");
}

#[test]
fn a_server_that_sends_nothing_more_is_not_listened_to_for_ever() {
    let mut pair = served_in_small_steps();
    pair.two.with_stream(|stream, cx| stream.handle_failure(cx, &full()));
    assert_eq!(pair.two.wait(), pair.two.timers.catchup_start);
    assert!(pair.two.is_idle());
    pair.deliver();
    assert!(pair.two.sent.is_empty());
}

/// A nats-server sends 64 MiB before it waits, and gives up after ten seconds without an ack: less
/// than a slow disk takes for all of it.
#[test]
fn a_slow_disk_acknowledges_what_waits_for_it_piece_by_piece() {
    let mut pair = behind(3000);
    let (index, state) = pair.one.snapshot();
    pair.two.hold_syncs = true;
    pair.two.install(index, &state);
    let request = request_of(&mut pair.two);
    let (first, payload) = (pair.two.stream.state().last.get() + 1, vec![0; 1 << 20]);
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
        pair.two.receive(&message(&request, view.to_bytes().expect("short")));
        syncs.extend(pair.two.held_syncs.drain(..).map(|through| (through, count)));
    }
    assert!(pair.two.sent.is_empty(), "nothing is on disk yet");
    let counts: Vec<u64> = syncs.iter().map(|(_, count)| *count).collect();
    assert_eq!(counts, [4, 12, 20, 28]);
    for (through, count) in syncs {
        pair.two.with_stream(|stream, cx| stream.handle_synced(cx, through));
        assert_eq!(
            pair.two.sent.len() as u64,
            count,
            "an ack for each message on disk, and no other"
        );
    }
    pair.two.wait();
    pair.two.release_syncs();
    assert_eq!(pair.two.sent.len(), 30, "the rest is not forgotten");
    assert!(pair.two.sent.iter().all(|sent| sent.payload.is_empty()), "none says to stop");
}
