//! Messages that send others.

use jetwake::command::Command;
use jetwake::ids::{ByteCount, RequestId, Sequence};
use jetwake::stream::Notice;
use jetwake::time::Duration;
use jetwake::wire::{DiscardPolicy, GoTime, StreamConfig, StreamMessage, SubjectTransform};

use crate::apply::push_purge;
use crate::catchup::{carry, install, snapshot};
use crate::digests::with_others;
use crate::rig::{Log, Replica, Store, ack, assert_same, config, error, two};

pub(crate) fn scheduling() -> StreamConfig {
    StreamConfig { allow_msg_schedules: true, allow_msg_ttl: true, ..config() }
}

pub(crate) fn at(one: &Replica, seconds: u64) -> String {
    let time = one.now + Duration::from_secs(seconds);
    format!("Nats-Schedule: @at {}", GoTime::from_time(time))
}

pub(crate) fn message(replica: &Replica, sequence: u64) -> (String, String, String) {
    let record = replica.store.messages.get(&Sequence::new(sequence)).expect("stored");
    let message = StreamMessage::decode(record, &replica.limits).expect("a message");
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("text");
    (text(message.subject()), text(message.header()), text(message.payload()))
}

pub(crate) fn pass(log: &mut Log, one: &mut Replica, two: &mut Replica, seconds: u64) {
    for _ in 0..seconds * 2 {
        one.pass(log, Duration::from_millis(500));
        log.commit_to(&mut [one, two]);
        two.now = one.now;
    }
}

#[test]
fn a_message_is_sent_once_at_its_time_and_its_schedule_goes() {
    let (mut one, mut two, mut log) = two(&scheduling());
    let fields = format!(
        "{}\r\nNats-Schedule-Target: s.out\r\nNats-Schedule-TTL: 1h\r\nNats-Msg-Id: m\r\nOwn: kept",
        at(&one, 5)
    );
    let id = log.publish_with(&mut one, "s.later", &fields, "body");
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!(one.answer(id), ack(1));
    assert!(message(&one, 1).1.contains("Nats-Rollup: sub\r\n"), "one schedule a subject");
    pass(&mut log, &mut one, &mut two, 4);
    assert_eq!(one.kept(), [1]);
    pass(&mut log, &mut one, &mut two, 2);
    assert_eq!(one.kept(), [2], "the schedule is gone");
    let (subject, header, body) = message(&one, 2);
    let expected = "NATS/1.0\r\nOwn: kept\r\nNats-Scheduler: s.later\r\n\
        Nats-Schedule-Next: purge\r\nNats-TTL: 1h\r\n\r\n";
    assert_eq!((&*subject, &*header, &*body), ("s.out", expected, "body"));
    pass(&mut log, &mut one, &mut two, 20);
    assert_eq!(one.kept(), [2], "once");
    assert_same(&one, &two);
}

/// Red when a schedule waits for ever for a message of its own that was never stored.
#[test]
fn a_schedule_whose_message_was_passed_over_can_send_again() {
    let (mut one, mut two, mut log) = two(&scheduling());
    let fields = "Nats-Schedule: @every 2s\r\nNats-Schedule-Target: s.out";
    log.publish_with(&mut one, "s.beat", fields, "x");
    log.commit_to(&mut [&mut one, &mut two]);
    push_purge(&mut log, 100);
    one.pass(&mut log, Duration::from_secs(4));
    log.commit_to(&mut [&mut one, &mut two]);
    assert!(one.kept().is_empty(), "the purge took the schedule, and went past what it sent");
    log.publish_with(&mut one, "s.beat", fields, "x");
    log.commit_to(&mut [&mut one, &mut two]);
    pass(&mut log, &mut one, &mut two, 5);
    assert!(one.kept().len() > 1, "{:?}", one.kept());
    assert_same(&one, &two);
}

#[test]
fn a_message_is_sent_again_and_again() {
    let (mut one, mut two, mut log) = two(&scheduling());
    let fields = "Nats-Schedule: @every 2s\r\nNats-Schedule-Target: s.out";
    log.publish_with(&mut one, "s.beat", fields, "x");
    log.commit_to(&mut [&mut one, &mut two]);
    pass(&mut log, &mut one, &mut two, 7);
    let sent = one.kept().len() - 1;
    assert!((3..=4).contains(&sent), "{sent} in seven seconds");
    assert!(message(&one, 2).1.contains("Nats-Schedule-Next: 1970-"));
    // Another leader goes on.
    one.with_stream(|stream, cx| stream.leadership_lost(cx));
    two.with_stream(|stream, cx| stream.leadership_gained(cx));
    pass(&mut log, &mut two, &mut one, 4);
    let more = one.kept().len() - 1 - sent;
    assert!((1..=3).contains(&more), "{more} in four seconds");
    // And one that starts again.
    let mut two = two.restart();
    two.with_stream(|stream, cx| stream.leadership_gained(cx));
    pass(&mut log, &mut two, &mut one, 4);
    assert!(one.kept().len() - 1 - sent > more);
    assert_same(&one, &two);
    let beat = one.kept()[0];
    log.delete(&mut two, beat);
    log.commit_to(&mut [&mut one, &mut two]);
    let before = one.kept().len();
    pass(&mut log, &mut two, &mut one, 6);
    assert_eq!(one.kept().len(), before, "nothing comes of a schedule that was deleted");
    assert_eq!(two.stream.deadline(), None);
}

#[test]
fn a_later_schedule_takes_the_place_of_an_earlier() {
    let (mut one, mut two, mut log) = two(&scheduling());
    for seconds in [2, 6] {
        let fields = format!("{}\r\nNats-Schedule-Target: s.out", at(&one, seconds));
        log.publish_with(&mut one, "s.later", &fields, "x");
    }
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!(one.kept(), [2]);
    pass(&mut log, &mut one, &mut two, 4);
    assert_eq!(one.kept(), [2]);
    pass(&mut log, &mut one, &mut two, 4);
    assert_eq!(one.kept(), [3]);
    assert_same(&one, &two);
}

#[test]
fn a_schedule_may_send_the_last_message_of_another_subject() {
    let (mut one, mut two, mut log) = two(&scheduling());
    log.publish(&mut one, "s.price", "old");
    log.publish_with(&mut one, "s.price", "Unit: EUR", "new");
    let fields =
        format!("{}\r\nNats-Schedule-Target: s.out\r\nNats-Schedule-Source: s.price", at(&one, 1));
    log.publish_with(&mut one, "s.later", &fields, "ignored");
    log.commit_to(&mut [&mut one, &mut two]);
    pass(&mut log, &mut one, &mut two, 2);
    let (subject, header, body) = message(&one, 4);
    assert_eq!((&*subject, &*body), ("s.out", "new"));
    assert!(header.starts_with("NATS/1.0\r\nUnit: EUR\r\nNats-Scheduler: s.later\r\n"), "{header}");
    assert_same(&one, &two);
}

#[test]
fn what_is_wrong_with_a_schedule_is_said_as_upstream_does() {
    let (mut plain, _, mut log) = two(&config());
    let off = log.publish_with(&mut plain, "s.a", "Nats-Schedule: @every 1s", "");
    assert_eq!(plain.answer(off), error(400, 10188, "message schedules is disabled"));
    let config = StreamConfig { allow_msg_ttl: false, ..scheduling() };
    let (mut untimed, _, mut log) = two(&config);
    let every = "Nats-Schedule: @every 1s\r\nNats-Schedule-Target: s.out";
    let fields = format!("{every}\r\nNats-Schedule-TTL: 5s");
    let untimed_ttl = log.publish_with(&mut untimed, "s.a", &fields, "");
    assert_eq!(untimed.answer(untimed_ttl), error(400, 10166, "per-message TTL is disabled"));
    let (mut one, _, mut log) = two(&scheduling());
    let target = error(400, 10190, "message schedules target is invalid");
    let source = error(400, 10203, "message schedules source is invalid");
    for (fields, refused) in [
        (
            "Nats-Schedule: @hourly".to_string(),
            error(400, 10189, "message schedules pattern is invalid"),
        ),
        ("Nats-Schedule: @every 1s".to_string(), target.clone()),
        ("Nats-Schedule: @every 1s\r\nNats-Schedule-Target: s.*".to_string(), target.clone()),
        ("Nats-Schedule: @every 1s\r\nNats-Schedule-Target: s.a".to_string(), target.clone()),
        ("Nats-Schedule: @every 1s\r\nNats-Schedule-Target: t.a".to_string(), target),
        (
            format!("{every}\r\nNats-Schedule-TTL: x"),
            error(400, 10191, "message schedules invalid per-message TTL"),
        ),
        (format!("{every}\r\nNats-Schedule-Source: s.out"), source.clone()),
        (format!("{every}\r\nNats-Schedule-Source: s.a"), source.clone()),
        (format!("{every}\r\nNats-Schedule-Source: s.>"), source),
        (
            format!("{every}\r\nNats-Rollup: all"),
            error(400, 10192, "message schedules invalid rollup"),
        ),
    ] {
        let id = log.publish_with(&mut one, "s.a", &fields, "");
        assert_eq!(one.answer(id), refused, "{fields}");
    }
}

#[test]
fn what_cannot_be_stored_now_is_sent_later() {
    let (mut one, mut two, mut log) = two(&scheduling());
    let fields = format!("{}\r\nNats-Schedule-Target: s.out", at(&one, 1));
    log.publish_with(&mut one, "s.later", &fields, "x");
    log.commit_to(&mut [&mut one, &mut two]);
    log.full = true;
    pass(&mut log, &mut one, &mut two, 2);
    log.full = false;
    assert_eq!(one.kept(), [1]);
    pass(&mut log, &mut one, &mut two, 6);
    assert_eq!(one.kept(), [2]);
    assert_same(&one, &two);
}

/// Who could say so for them would have the stream remove what it likes.
#[test]
fn only_schedules_say_who_has_sent_a_message() {
    let (mut one, mut two, mut log) = two(&scheduling());
    let invalid = error(400, 10212, "message schedules invalid scheduler");
    log.publish(&mut one, "s.kept", "x");
    let beat = "Nats-Schedule: @every 2s\r\nNats-Schedule-Target: s.out";
    log.publish_with(&mut one, "s.beat", beat, "x");
    log.commit_to(&mut [&mut one, &mut two]);
    for fields in [
        "Nats-Scheduler: >\r\nNats-Schedule-Next: purge",
        "Nats-Scheduler: s.kept\r\nNats-Schedule-Next: purge",
        "Nats-Scheduler: s.a\r\nNats-Schedule-Next: purge",
        "Nats-Scheduler: s.beat\r\nNats-Schedule-Next: 2026-01-01T00:00:00Z",
        "Nats-Scheduler: s.beat",
        "Nats-Schedule-Next: purge",
    ] {
        let id = log.publish_with(&mut one, "s.a", fields, "x");
        assert_eq!(one.answer(id), invalid, "{fields}");
    }
    let fields = "Nats-Scheduler: s.beat\r\nNats-Schedule-Next: purge";
    let id = log.publish_with(&mut one, "s.a", fields, "x");
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!(one.answer(id), ack(3));
    assert_eq!(one.kept(), [1, 3], "a schedule can be taken out so");
    assert_same(&one, &two);
}

/// What it sends says that it comes from the second, and not from both.
#[test]
fn a_schedule_sends_on_what_another_has_sent() {
    let (mut one, mut two, mut log) = two(&scheduling());
    let fields = format!("{}\r\nNats-Schedule-Target: s.x", at(&one, 1));
    log.publish_with(&mut one, "s.first", &fields, "x");
    let fields =
        format!("{}\r\nNats-Schedule-Target: s.y\r\nNats-Schedule-Source: s.x", at(&one, 3));
    log.publish_with(&mut one, "s.second", &fields, "x");
    log.commit_to(&mut [&mut one, &mut two]);
    pass(&mut log, &mut one, &mut two, 9);
    assert_eq!(one.kept(), [3, 4], "each has sent once, and is gone");
    assert_same(&one, &two);
}

/// Red when what the old one sends stands behind the new one in the log, and says that it is done, or when it
/// sends next.
#[test]
fn a_schedule_that_is_due_leaves_alone_what_takes_its_place() {
    for repeats in [false, true] {
        let (mut one, mut two, mut log) = two(&scheduling());
        let fields = |one: &Replica, seconds| match repeats {
            true => format!("Nats-Schedule: @every {seconds}s\r\nNats-Schedule-Target: s.out"),
            false => format!("{}\r\nNats-Schedule-Target: s.out", at(one, seconds)),
        };
        let first = fields(&one, 2);
        log.publish_with(&mut one, "s.later", &first, "old");
        log.commit_to(&mut [&mut one, &mut two]);
        let second = fields(&one, 3600);
        let id = log.publish_with(&mut one, "s.later", &second, "new");
        one.pass(&mut log, Duration::from_secs(4));
        log.commit_to(&mut [&mut one, &mut two]);
        assert_eq!(one.answer(id), ack(2));
        pass(&mut log, &mut one, &mut two, 10);
        assert_eq!(one.kept(), [2], "the new one waits for its time");
        one.pass(&mut log, Duration::from_secs(3600));
        log.commit_to(&mut [&mut one, &mut two]);
        let sent = if repeats { vec![2, 3] } else { vec![3] };
        assert_eq!(one.kept(), sent);
        assert_eq!(message(&one, 3).2, "new");
        assert_same(&one, &two);
    }
}

/// Red when a schedule goes, or is tried at once, because of what became of the one before it.
#[test]
fn a_schedule_that_is_read_too_late_changes_nothing_for_the_next() {
    for fails in [false, true] {
        let (mut one, mut two, mut log) = two(&scheduling());
        let first = format!("{}\r\nNats-Schedule-Target: s.out", at(&one, 1));
        log.publish_with(&mut one, "s.later", &first, "old");
        log.commit_to(&mut [&mut one, &mut two]);
        one.now = one.now + Duration::from_secs(2);
        one.step(|stream, cx| stream.handle_deadline(cx));
        let Some(read) = one.out.pop() else { panic!("it is due") };
        let Command::Read { id, .. } = read else { panic!("{read:?}") };
        let second = format!("{}\r\nNats-Schedule-Target: s.out", at(&one, 20));
        log.publish_with(&mut one, "s.later", &second, "new");
        log.commit_to(&mut [&mut one, &mut two]);
        match fails {
            true => one.with_stream(|stream, cx| stream.handle_read_failed(cx, id, "no")),
            false => one.out.push(read),
        }
        pass(&mut log, &mut one, &mut two, 18);
        assert_eq!(one.kept(), [2]);
        pass(&mut log, &mut one, &mut two, 4);
        assert_eq!(one.kept(), [3]);
        assert_eq!(message(&one, 3).2, "new");
        assert_same(&one, &two);
    }
}

/// Red when all schedules rest with one that is refused, or when those that are refused are all that is tried.
#[test]
fn schedules_that_are_refused_hold_up_no_others() {
    let config = StreamConfig {
        discard: DiscardPolicy::New,
        discard_new_per_subject: true,
        max_msgs_per_subject: 1,
        ..scheduling()
    };
    let (mut one, mut two, mut log) = two(&config);
    log.publish(&mut one, "s.full", "x");
    for number in 0..300 {
        let fields = format!("{}\r\nNats-Schedule-Target: s.full", at(&one, 1));
        log.publish_with(&mut one, &format!("s.refused.{number}"), &fields, "x");
    }
    let fields = format!("{}\r\nNats-Schedule-Target: s.out", at(&one, 3));
    log.publish_with(&mut one, "s.later", &fields, "sent");
    log.commit_to(&mut [&mut one, &mut two]);
    pass(&mut log, &mut one, &mut two, 4);
    assert_eq!(one.kept().last(), Some(&303), "sent in its time");
    assert_eq!(message(&one, 303).2, "sent");
    log.delete(&mut one, 1);
    log.commit_to(&mut [&mut one, &mut two]);
    pass(&mut log, &mut one, &mut two, 7);
    assert_eq!(message(&one, 304).0, "s.full", "tried again");
    assert_same(&one, &two);
}

fn hand_over(from: &mut Replica, to: &mut Replica) {
    from.with_stream(|stream, cx| stream.leadership_lost(cx));
    to.with_stream(|stream, cx| stream.leadership_gained(cx));
}

/// Red when a replica that does not have what a schedule sent last takes it for long overdue.
#[test]
fn a_schedule_keeps_its_rhythm_where_what_it_sent_is_not_known() {
    let fields =
        "Nats-Schedule: @every 60s\r\nNats-Schedule-Target: s.out\r\nNats-Schedule-TTL: 5s";
    for catches_up in [false, true] {
        let (mut one, mut two, mut log) = two(&scheduling());
        log.publish_with(&mut one, "s.beat", fields, "x");
        log.commit_to(&mut [&mut one, &mut two]);
        pass(&mut log, &mut one, &mut two, 210);
        assert_eq!(one.kept(), [1], "three were sent, and have ended");
        let mut next = two.restart();
        if catches_up {
            let (index, state) = snapshot(&mut one);
            next = Replica::with("n3", Store::default(), scheduling(), one.limits.clone());
            next.now = one.now;
            install(&mut next, index, &state);
            carry(&mut one, &mut next);
        }
        hand_over(&mut one, &mut next);
        for seconds in [2, 25] {
            pass(&mut log, &mut next, &mut one, seconds);
            assert_eq!(next.kept(), [1], "its time has not come");
        }
        pass(&mut log, &mut next, &mut one, 5);
        assert_eq!(next.kept(), [1, 5], "now it has");
        assert_same(&one, &next);
    }
}

/// Red when a schedule that waited for somebody to lead is taken for one that has sent.
#[test]
fn a_schedule_that_never_sent_is_overdue_after_a_restart() {
    let (mut one, two, mut log) = two(&scheduling());
    log.publish_with(&mut one, "s.a", "", "x");
    let fields = "Nats-Schedule: @every 60s\r\nNats-Schedule-Target: s.out";
    log.publish_with(&mut one, "s.beat", fields, "x");
    log.publish_with(&mut one, "s.a", "", "x");
    log.delete(&mut one, 1);
    log.commit_to(&mut [&mut one]);
    one.now = one.now + Duration::from_secs(70);
    let (mut one, mut two) = (one.restart(), two.restart());
    log.feed(&mut two);
    one.with_stream(|stream, cx| stream.leadership_gained(cx));
    pass(&mut log, &mut one, &mut two, 1);
    assert_eq!(one.kept(), [2, 3, 4]);
    assert_same(&one, &two);
}

/// Red when only who led then knows that there was nothing to send.
#[test]
fn a_schedule_without_anything_to_send_is_forgotten_by_all() {
    let (mut one, mut two, mut log) = two(&scheduling());
    let source = "Nats-Schedule-Target: s.out\r\nNats-Schedule-Source: s.price";
    let fields = format!("{}\r\n{source}", at(&one, 2));
    log.publish_with(&mut one, "s.later", &fields, "x");
    let fields = format!("{}\r\n{source}", at(&one, 6));
    log.publish_with(&mut one, "s.latest", &fields, "x");
    log.commit_to(&mut [&mut one, &mut two]);
    for replica in [&mut one, &mut two] {
        replica.pass(&mut log, Duration::from_secs(4));
    }
    log.publish(&mut one, "s.price", "7");
    log.commit_to(&mut [&mut one, &mut two]);
    hand_over(&mut one, &mut two);
    pass(&mut log, &mut two, &mut one, 1);
    assert_eq!(two.kept(), [1, 2, 3], "it is too late");
    pass(&mut log, &mut two, &mut one, 4);
    assert_eq!(two.kept(), [1, 3, 4], "the other has something to send");
    assert_same(&one, &two);
}

/// Red when what a schedule sends is refused because the stream no longer takes such messages of clients.
#[test]
fn a_schedule_goes_on_when_the_stream_takes_other_subjects() {
    let (mut one, mut two, mut log) = two(&scheduling());
    let fields = format!("{}\r\nNats-Schedule-Target: s.out", at(&one, 2));
    log.publish_with(&mut one, "s.later", &fields, "x");
    log.commit_to(&mut [&mut one, &mut two]);
    let narrow = StreamConfig { subjects: vec!["s.later".into()], ..scheduling() };
    log.reconfigure(&mut one, &narrow);
    log.commit_to(&mut [&mut one, &mut two]);
    pass(&mut log, &mut one, &mut two, 3);
    assert_eq!(one.kept(), [2]);
    assert_same(&one, &two);
}

/// Red when a schedule that is done takes with it what it has sent.
#[test]
fn a_schedule_and_what_it_sends_are_stored_apart() {
    let transform = SubjectTransform { src: "s.*.*".into(), dest: "t.$1".into() };
    let config = StreamConfig { subject_transform: Some(transform), ..scheduling() };
    let (mut one, mut two, mut log) = two(&config);
    let later = at(&one, 1);
    let mut publish = |one: &mut Replica, target: &str| {
        let fields = format!("{later}\r\nNats-Schedule-Target: {target}");
        let id = log.publish_with(one, "s.a.later", &fields, "x");
        log.commit_to(&mut [one, &mut two]);
        one.answer(id).to_string()
    };
    let refused = error(400, 10190, "message schedules target is invalid");
    assert_eq!(publish(&mut one, "s.a.out"), refused, "both are stored as t.a");
    assert_eq!(publish(&mut one, "s.b.out"), ack(1));
    pass(&mut log, &mut one, &mut two, 3);
    assert_eq!((one.kept(), message(&one, 2).0), (vec![2], "t.b".into()));
    assert_same(&one, &two);
}

/// One schedule that was cancelled by a message that has ended, one that had nothing to send in its time, and the
/// message that it would send by now. Time stands at 110 s, and the first would send at 200 s.
fn with_ended_schedules() -> (Replica, Replica, Log) {
    let (mut one, mut two, mut log) = two(&scheduling());
    log.reconfigure(&mut one, &scheduling());
    let target = "Nats-Schedule-Target: s.out";
    let every = format!("Nats-Schedule: @every 200s\r\n{target}");
    log.publish_with(&mut one, "s.cancelled", &every, "x");
    let idle = format!("{}\r\n{target}\r\nNats-Schedule-Source: s.price", at(&one, 70));
    log.publish_with(&mut one, "s.idle", &idle, "x");
    log.publish_with(&mut one, "s.cancelled", "Nats-TTL: 100s", "no more");
    log.commit_to(&mut [&mut one, &mut two]);
    pass(&mut log, &mut one, &mut two, 80);
    log.publish(&mut one, "s.price", "too late");
    log.commit_to(&mut [&mut one, &mut two]);
    pass(&mut log, &mut one, &mut two, 30);
    assert_eq!(one.kept(), [1, 2, 4], "what cancelled the first has ended");
    (one, two, log)
}

/// Red when a start knows no more of schedules than what the messages say that are left.
#[test]
fn what_became_of_schedules_is_known_after_a_restart() {
    let (mut one, two, mut log) = with_ended_schedules();
    let mut two = two.restart();
    hand_over(&mut one, &mut two);
    pass(&mut log, &mut two, &mut one, 100);
    assert_eq!((two.kept(), two.stream.deadline()), (vec![1, 2, 4], None));
}

/// Red when schedules that have ended begin again with the messages that are read.
#[test]
fn what_became_of_schedules_is_known_when_a_running_replica_reads_its_store_again() {
    for restarts in [false, true] {
        let (mut one, mut two, mut log) = with_ended_schedules();
        if restarts {
            two = two.restart();
        }
        let leader = one.me;
        with_others(&mut two);
        two.with_stream(|stream, cx| stream.set_leader(cx, Some(leader)));
        two.store.lost = Some((4, 4));
        let (id, range) = (RequestId::new(1 << 40), (1, ByteCount::new(1000)));
        two.with_stream(|stream, cx| stream.read(cx, id, Sequence::new(4), range));
        carry(&mut one, &mut two);
        assert_eq!(two.notices.last(), Some(&Notice::Ready), "{:?}", two.reports);
        hand_over(&mut one, &mut two);
        pass(&mut log, &mut two, &mut one, 100);
        assert_eq!(two.kept(), [1, 2, 4]);
    }
}

/// Red when who has the messages by a catchup takes each schedule for one that sends.
#[test]
fn what_became_of_schedules_is_known_after_a_catchup() {
    for restarts in [false, true] {
        let (mut one, _, mut log) = with_ended_schedules();
        let mut next = Replica::with("n3", Store::default(), scheduling(), one.limits.clone());
        next.now = one.now;
        let (index, state) = snapshot(&mut one);
        install(&mut next, index, &state);
        carry(&mut one, &mut next);
        if restarts {
            next = next.restart();
        }
        hand_over(&mut one, &mut next);
        pass(&mut log, &mut next, &mut one, 100);
        assert_eq!((next.kept(), next.stream.deadline()), (vec![1, 2, 4], None));
        assert_same(&one, &next);
    }
}
