//! The serving side of a catchup: refusals, waiting requests, and the window.

use bytes::Bytes;
use jetwake::ids::{Index, PeerId, Sequence, Term};
use jetwake::internals::Charge;
use jetwake::internals::stream::Notice;
use jetwake::limits::Limits;
use jetwake::subject::{self, Subject};
use jetwake::time::Duration;
use jetwake::wire::{LegacyStreamState, StreamMessage, StreamState, SyncRequest};

use crate::rig::{Pair, Replica, Sent, config};

fn inbox(name: &str) -> Subject {
    Subject::from(format!("$JSC.R.{name}"))
}

fn request(first: u64, last: u64, min_applied: u64) -> Bytes {
    let request = SyncRequest {
        peer: Some(PeerId::from_name("n2")),
        first: Sequence::new(first),
        last: Sequence::new(last),
        delete_ranges: true,
        min_applied: Index::new(min_applied),
        ..SyncRequest::default()
    };
    request.to_bytes()
}

/// A peer asks; `log` is the last record of the server's log.
fn ask(one: &mut Replica, peer: &str, payload: &Bytes, log: u64) {
    let (from, reply) = (Some(PeerId::from_name(peer)), Some(inbox("abcdefgh")));
    let log = Index::new(log);
    one.with_stream(|stream, cx| stream.handle_sync_request(cx, from, reply, payload, log));
}

fn with_limits(limits: Limits, messages: u64) -> Pair {
    let mut pair = Pair::with(&config(), &limits);
    pair.publish_many("s.a", "payload", messages).commit_alone();
    pair
}

/// A leader of 100 messages that sends ten before it waits for an acknowledgement.
fn small_window() -> Pair {
    with_limits(Limits { stream_catchup_messages: 10, read_messages: 5, ..Limits::default() }, 100)
}

/// Answers what waits for it, with the bytes that it names or others.
fn ack(one: &mut Replica, sent: &Sent, payload: &'static [u8], lie: u64) {
    let reply = sent.reply.clone().expect("asks for an ack");
    let kind = subject::Kind::parse(&reply).expect("a subject of ours");
    let subject::Kind::SyncAck { token, bytes } = kind else { panic!("{reply}") };
    let bytes = bytes.expect("the bytes") + lie;
    let payload = Bytes::from_static(payload);
    one.with_stream(|stream, cx| stream.handle_catchup_ack(cx, token, bytes, &payload));
}

#[test]
fn what_cannot_be_asked_for_is_refused() {
    let mut pair = with_limits(Limits { members: 2, ..Limits::default() }, 10);
    ask(&mut pair.one, "n2", &Bytes::from_static(b"{\"first_seq\":"), 1);
    assert!(
        pair.one.reports.iter().any(|why| why.contains("$JSC.SYNC.")),
        "{:?}",
        pair.one.reports
    );
    for (first, last) in [(5, 4), (0, 4), (0, 0)] {
        ask(&mut pair.one, "n2", &request(first, last, 1), 1);
    }
    pair.one.with_stream(|stream, cx| {
        stream.handle_sync_request(cx, None, None, &request(1, 10, 1), Index::new(1));
    });
    assert!(pair.one.sent.is_empty() && !pair.one.stream.catchup_peers().any());
    pair.one.limits.stream_catchup_messages = 1;
    pair.one.limits.read_messages = 1;
    for peer in ["n2", "n3", "n4"] {
        ask(&mut pair.one, peer, &request(1, 10, 1), 1);
    }
    let served = |one: &Replica, peer| one.stream.catchup_peers().lag(PeerId::from_name(peer));
    assert!(served(&pair.one, "n2") > 0 && served(&pair.one, "n3") > 0);
    assert_eq!(served(&pair.one, "n4"), 0, "as many are served as there may be members");
}

#[test]
fn a_broadcast_request_is_served_by_the_named_member_or_the_leader() {
    let served = |leads: bool, of: &str| {
        let mut pair = with_limits(Limits::default(), 10);
        if !leads {
            pair.one.step_down();
        }
        let more = match of {
            "" => String::new(),
            of => format!(",\"jetwake_of\":\"{}\"", PeerId::from_name(of)),
        };
        let request = String::from_utf8(request(1, 10, 1).to_vec()).expect("JSON");
        let request = Bytes::from(request.replace('}', &format!("{more}}}")));
        let (reply, log) = (Some(inbox("abcdefgh")), Index::new(1));
        pair.one
            .with_stream(|stream, cx| stream.handle_sync_request(cx, None, reply, &request, log));
        !pair.one.sent.is_empty()
    };
    assert!(served(true, ""), "a nats-server asks whoever leads");
    assert!(!served(false, ""), "two would serve the same messages twice");
    assert!(served(false, "n1") && served(true, "n1"), "it is asked by name");
    assert!(!served(true, "n3") && !served(false, "n3"), "another is asked");
}

#[test]
fn a_replica_that_is_not_current_serves_nobody() {
    let mut pair = with_limits(Limits::default(), 10);
    pair.publish("s.a", "x").commit_alone();
    pair.install_snapshot();
    pair.two.sent.clear();
    ask(&mut pair.two, "n3", &request(1, 5, 1), 9);
    assert!(pair.two.sent.is_empty());
}

#[test]
fn who_knows_of_more_waits_until_it_is_applied() {
    let mut pair = with_limits(Limits::default(), 10);
    pair.publish("s.a", "x");
    pair.log.commit();
    // The record is in the log, and not applied yet.
    ask(&mut pair.one, "n2", &request(1, 11, 2), 2);
    assert!(pair.one.sent.is_empty() && pair.one.stream.catchup_peers().any());
    pair.log.feed(&mut pair.one);
    assert_eq!(pair.one.sent.len(), 12, "eleven messages and the end");
    assert!(pair.one.notices.is_empty());
}

#[test]
fn a_leader_that_lacks_what_is_asked_for_steps_down() {
    for (last, min_applied, log) in [(10, 9, 1), (11, 1, 1)] {
        let mut pair = with_limits(Limits::default(), 10);
        ask(&mut pair.one, "n2", &request(1, last, min_applied), log);
        assert!(matches!(&*pair.one.notices, [Notice::StepDown(_)]), "{:?}", pair.one.notices);
        assert!(pair.one.sent.is_empty() && !pair.one.stream.catchup_peers().any());
    }
    // One that waited, and finds out later.
    let mut pair = with_limits(Limits::default(), 10);
    ask(&mut pair.one, "n2", &request(1, 20, 2), 2);
    pair.commit();
    assert!(matches!(&*pair.one.notices, [Notice::StepDown(_)]), "{:?}", pair.one.notices);
}

#[test]
fn no_more_is_in_flight_than_the_window_allows_and_acks_open_it() {
    let mut pair = small_window();
    ask(&mut pair.one, "n2", &request(1, 100, 1), 1);
    let (mut seen, mut ended) = (0, false);
    while !ended {
        let sent: Vec<_> = pair.one.sent.drain(..).collect();
        assert!(sent.len() <= 11, "{} messages at once", sent.len());
        assert!(!sent.is_empty(), "stuck after {seen}");
        // With its end a catchup gives back all that it holds.
        ended = sent.iter().any(|sent| sent.payload.is_empty());
        for sent in sent {
            seen += u64::from(!sent.payload.is_empty());
            if sent.reply.is_some() {
                assert!(ended || pair.one.budget.total() > 0);
                let before = pair.one.budget.total();
                ack(&mut pair.one, &sent, b"", 1);
                assert_eq!(pair.one.budget.total(), before, "an ack that lies frees nothing");
                ack(&mut pair.one, &sent, b"", 0);
            }
        }
    }
    assert_eq!((seen, pair.one.budget.total()), (100, 0));
    assert!(!pair.one.stream.catchup_peers().any());
}

#[test]
fn deleted_messages_need_no_ack_of_their_own() {
    let mut pair = with_limits(Limits::default(), 100);
    pair.delete_all((2..=40).step_by(2).chain(50..=60)).commit();
    ask(&mut pair.one, "n2", &request(1, 100, 2), 2);
    let asks: Vec<_> = pair.one.sent.iter().map(|sent| sent.reply.is_some()).collect();
    assert_eq!(asks.iter().filter(|asks| **asks).count(), 1, "{asks:?}");
    assert!(asks[asks.len() - 2], "the last before the end: {asks:?}");
    let one_by_one = 20 + 20 + 9;
    assert_eq!(asks.len(), one_by_one + 1 + 40 + 1, "one range, and the end");
}

#[test]
fn single_deletions_obey_the_same_window_as_messages() {
    let mut pair = small_window();
    pair.delete_all((3..=88).chain(90..=92).chain(99..=100)).commit();
    let asked = SyncRequest::decode(&request(1, 100, 2), &Limits::default()).expect("as written");
    let asked = SyncRequest { delete_ranges: false, ..asked };
    ask(&mut pair.one, "n2", &asked.to_bytes(), 2);
    let (mut seen, mut ended) = (Vec::new(), false);
    while !ended {
        let sent: Vec<_> = pair.one.sent.drain(..).collect();
        ended = sent.iter().any(|sent| sent.payload.is_empty());
        assert!(!sent.is_empty() && sent.len() <= 21, "{} messages at once", sent.len());
        for sent in sent {
            if !sent.payload.is_empty() {
                let message = StreamMessage::decode(&sent.payload, &Limits::default());
                let message = message.expect("a message, or the place of one");
                seen.push((message.sequence().get(), message.view().is_skip()));
            }
            if sent.reply.is_some() {
                ack(&mut pair.one, &sent, b"", 0);
            }
        }
    }
    let there = |sequence| matches!(sequence, 1 | 2 | 89 | 93..=98);
    assert_eq!(seen, (1..=100).map(|at| (at, !there(at))).collect::<Vec<_>>());
    assert_eq!(pair.one.budget.total(), 0);
}

#[test]
fn a_follower_that_gives_up_says_so_and_is_served_no_longer() {
    let mut pair = small_window();
    ask(&mut pair.one, "n2", &request(1, 100, 1), 1);
    let asks = pair.one.sent.iter().find(|sent| sent.reply.is_some()).expect("one asks").clone();
    pair.one.sent.clear();
    ack(&mut pair.one, &asks, b"out of space", 0);
    assert!(pair.one.sent.is_empty() && !pair.one.stream.catchup_peers().any());
    assert_eq!((pair.one.budget.total(), pair.one.stream.deadline()), (0, None));
    assert!(
        pair.one.reports.iter().any(|why| why.contains("out of space")),
        "{:?}",
        pair.one.reports
    );
}

#[test]
fn defect_46_a_silent_follower_is_given_up_after_thirty_seconds() {
    let mut pair = small_window();
    ask(&mut pair.one, "n2", &request(1, 100, 1), 1);
    pair.one.now = pair.one.now + Duration::from_secs(20);
    let asks = pair.one.sent.iter().find(|sent| sent.reply.is_some()).expect("one asks").clone();
    ack(&mut pair.one, &asks, b"", 0);
    assert_eq!(pair.one.wait(), Duration::from_secs(30), "from its last word");
    assert_eq!((pair.one.budget.total(), pair.one.stream.deadline()), (0, None));
    assert!(!pair.one.stream.catchup_peers().any());
}

#[test]
fn a_follower_that_asks_again_is_served_once() {
    let mut pair = small_window();
    for _ in 0..3 {
        ask(&mut pair.one, "n2", &request(1, 100, 1), 1);
    }
    let lag = pair.one.stream.catchup_peers().lag(PeerId::from_name("n2"));
    assert_eq!(lag, 100);
    pair.one.wait();
    assert_eq!((pair.one.budget.total(), pair.one.stream.deadline()), (0, None));
}

#[test]
fn a_member_that_reads_no_binary_snapshots_gets_the_older_form() {
    let mut pair = Pair::plain();
    pair.publish_many("s.a", "x", 3000).commit();
    pair.delete_all([1, 5, 6, 7, 2999]);
    pair.purge("", 3, 0).commit();
    let others = [PeerId::from_name("n2"), PeerId::from_name("n3")].into();
    pair.one.stream.set_others(&others);
    assert!(pair.one.stream.supports_binary_snapshot(), "of whom nothing is known, it is believed");
    let state = pair.one.stream.state();
    let snapshot = pair.one.step(|stream, cx| stream.state_snapshot(cx)).expect("one can be made");
    assert!(StreamState::is_encoded(&snapshot));
    let announce = |one: &mut Replica, name: &str, binary| {
        let peer = PeerId::from_name(name);
        one.step(|stream, cx| stream.announced(cx, peer, binary));
    };
    announce(&mut pair.one, "n9", false);
    announce(&mut pair.one, "n3", true);
    assert!(pair.one.stream.supports_binary_snapshot(), "who is no member has no say");
    announce(&mut pair.one, "n3", false);
    assert!(!pair.one.stream.supports_binary_snapshot());
    let (_, data) = pair.one.snapshot();
    let legacy = LegacyStreamState::decode(&data, &pair.one.limits).expect("JSON");
    assert_eq!((legacy.first.get(), legacy.last.get(), legacy.messages), (3, 3000, 2994));
    assert_eq!(legacy.deleted, [5, 6, 7, 2999].map(Sequence::new));
    assert_eq!(
        jetwake::internals::stream::decode_snapshot(&data, &pair.one.limits).expect("read").state,
        state
    );
    pair.one.limits.deleted = 4;
    assert!(pair.one.step(|stream, cx| stream.state_snapshot(cx)).is_some());
    pair.one.limits.deleted = 3;
    assert!(!pair.one.with_stream(|stream, cx| stream.snapshot(cx)), "too much to name");
    announce(&mut pair.one, "n3", true);
    assert!(pair.one.with_stream(|stream, cx| stream.snapshot(cx)));
}

/// Fails if strangers take the room of a member, or more room than there is.
#[test]
fn strangers_that_read_no_binary_snapshots_are_remembered_up_to_a_bound() {
    let mut pair = Pair::plain();
    pair.one.limits.members = 1;
    let [early, late, member] = ["n8", "n9", "n2"].map(PeerId::from_name);
    pair.one.stream.set_others(&[member].into());
    for peer in [early, late, member] {
        pair.one.step(|stream, cx| stream.announced(cx, peer, false));
    }
    let reads_binary = |one: &mut Replica, peer| {
        one.stream.set_others(&[peer].into());
        one.stream.supports_binary_snapshot()
    };
    assert!(!reads_binary(&mut pair.one, member), "a member is always remembered");
    assert!(!reads_binary(&mut pair.one, early));
    assert!(reads_binary(&mut pair.one, late), "there was no room for it");
}

/// Fails if a leader trusts answers from its previous leadership.
#[test]
fn a_reelected_leader_asks_again_which_replicas_are_complete() {
    let mut pair = Pair::plain();
    pair.publish("s.a", "x").commit();
    let (peer, last) = (pair.two.me, Index::new(1));
    let has_all = |one: &Replica| one.stream.has_all(peer, Index::ZERO);
    assert!(!has_all(&pair.one), "nobody asked it");
    pair.one.with_stream(|stream, cx| stream.ask_for_all(cx, &[(peer, last)]));
    pair.carry();
    assert!(has_all(&pair.one));
    pair.one.step_down();
    pair.one.lead();
    assert!(!has_all(&pair.one));
}

/// A new query cancels the previous one, so a fixed interval would never let a slow peer respond.
#[test]
fn a_peer_that_needs_longer_than_a_heartbeat_proves_that_it_has_every_message() {
    let mut pair = Pair::plain();
    pair.publish("s.a", "x").commit();
    let (peer, heartbeat) = (pair.two.me, jetwake::Timers::default().heartbeat);
    let mut in_transit = std::collections::VecDeque::new();
    for _ in 0..10 {
        pair.one.with_stream(|stream, cx| stream.ask_for_all(cx, &[(peer, Index::new(1))]));
        in_transit.push_back(std::mem::take(&mut pair.one.sent));
        if in_transit.len() > 2 {
            in_transit.pop_front().into_iter().flatten().for_each(|sent| pair.two.receive(&sent));
            pair.carry();
        }
        pair.one.now = pair.one.now + heartbeat;
    }
    assert!(pair.one.stream.has_all(peer, Index::ZERO));
}

/// Fails if a replica that only adds is credited with messages that it still awaits.
#[test]
fn a_replica_that_only_adds_is_not_credited_until_it_is_exact() {
    let mut pair = Pair::plain();
    pair.publish("s.a", "x");
    pair.publish("s.a", "x").commit_alone();
    let (index, state) = pair.one.snapshot();
    pair.delete(1).commit_alone();
    pair.two.install(index, &state);
    pair.carry();
    assert_eq!((pair.two.stream.applied(), pair.two.stream.is_catching_up()), (index, true));
    let peer = pair.two.me;
    pair.one.with_stream(|stream, cx| stream.ask_for_all(cx, &[(peer, index)]));
    pair.carry();
    assert!(!pair.one.stream.has_all(peer, index));
    pair.log.feed(&mut pair.two);
    pair.one.with_stream(|stream, cx| stream.stop_asking(cx, peer));
    pair.one.with_stream(|stream, cx| stream.ask_for_all(cx, &[(peer, index)]));
    pair.carry();
    let has_all = |index| pair.one.stream.has_all(peer, index);
    assert_eq!((has_all(index), has_all(pair.one.stream.applied())), (true, false));
}

#[test]
fn a_survivors_request_waits_for_the_budget_however_long_that_takes() {
    let (mut one, mut others) = (small_window().one, Charge::default());
    one.budget.add(&mut others, 64 << 20);
    let (first, last) = (Sequence::new(1), Sequence::new(1));
    let request = SyncRequest { first, last, term: Term::MAX, ..SyncRequest::default() };
    ask(&mut one, "n2", &request.to_bytes(), 1);
    (0..3).for_each(|_| _ = one.wait());
    assert_eq!(one.sent.iter().filter(|it| it.payload == "queued").count(), 4);
    one.budget.release_last(&mut others);
    let (_, token) = one.budget.woken().expect("the request is still queued");
    one.with_stream(|stream, cx| stream.budget_available(cx, token));
    assert!(one.sent.iter().any(|it| StreamMessage::decode(&it.payload, &one.limits).is_ok()));
}
