//! Messages that send others.

use jetwake::command::Command;
use jetwake::ids::{ByteCount, RequestId, Sequence};
use jetwake::internals::stream::Notice;
use jetwake::time::Duration;
use jetwake::wire::{DiscardPolicy, GoTime, StreamConfig, SubjectTransform};

use crate::apply::push_purge;
use crate::digests::with_others;
use crate::rig::{Pair, Replica, ack, config, error};

pub(crate) fn scheduling() -> StreamConfig {
    StreamConfig { allow_msg_schedules: true, allow_msg_ttl: true, ..config() }
}

/// The fields of a schedule that sends to a subject once, after so many seconds.
pub(crate) fn schedule(leader: &Replica, seconds: u64, target: &str) -> String {
    format!("{}\r\nNats-Schedule-Target: {target}", at(leader, seconds))
}

pub(crate) fn at(one: &Replica, seconds: u64) -> String {
    let time = one.now + Duration::from_secs(seconds);
    format!("Nats-Schedule: @at {}", GoTime::from_time(time))
}

impl Pair {
    /// Replaces the follower by an empty one, which then catches up.
    fn catch_up_anew(&mut self) {
        self.two = Replica::empty("n3", &scheduling());
        self.two.now = self.one.now;
        self.install_snapshot();
        self.carry();
    }
}

#[test]
fn a_message_is_sent_once_at_its_time_and_its_schedule_goes() {
    let mut pair = Pair::new(&scheduling());
    let fields = format!(
        "{}\r\nNats-Schedule-Target: s.out\r\nNats-Schedule-TTL: 1h\r\nNats-Msg-Id: m\r\nOwn: kept",
        at(&pair.one, 5)
    );
    assert_eq!(pair.publish_with("s.later", &fields, "body").commit(), ack(1));
    assert!(pair.one.header(1).contains("Nats-Rollup: sub\r\n"), "one schedule a subject");
    pair.run_for_ms(4000);
    assert_eq!(pair.one.kept(), [1]);
    pair.run_for_ms(2000);
    assert_eq!(pair.one.kept(), [2], "the schedule is gone");
    let (subject, header, body) = pair.one.message(2);
    let expected = "NATS/1.0\r\nOwn: kept\r\nNats-Scheduler: s.later\r\n\
        Nats-Schedule-Next: purge\r\nNats-TTL: 1h\r\n\r\n";
    assert_eq!((&*subject, &*header, &*body), ("s.out", expected, "body"));
    pair.run_for_ms(20_000);
    assert_eq!(pair.one.kept(), [2], "once");
    pair.assert_same();
}

/// Fails if a schedule waits forever for a message of its own that was never stored.
#[test]
fn a_schedule_whose_message_was_passed_over_can_send_again() {
    let mut pair = Pair::new(&scheduling());
    let fields = "Nats-Schedule: @every 2s\r\nNats-Schedule-Target: s.out";
    pair.publish_with("s.beat", fields, "x").commit();
    push_purge(&mut pair.log, "", 100);
    pair.pass(Duration::from_secs(4));
    pair.commit();
    assert!(pair.one.kept().is_empty(), "the purge took the schedule, and went past what it sent");
    pair.publish_with("s.beat", fields, "x").commit();
    pair.run_for_ms(5000);
    assert!(pair.one.kept().len() > 1, "{:?}", pair.one.kept());
    pair.assert_same();
}

#[test]
fn a_message_is_sent_again_and_again() {
    let mut pair = Pair::new(&scheduling());
    let fields = "Nats-Schedule: @every 2s\r\nNats-Schedule-Target: s.out";
    pair.publish_with("s.beat", fields, "x").commit();
    pair.run_for_ms(7000);
    let sent = pair.one.kept().len() - 1;
    assert!((3..=4).contains(&sent), "{sent} in seven seconds");
    assert!(pair.one.header(2).contains("Nats-Schedule-Next: 1970-"));
    // Another leader goes on.
    pair.hand_over();
    pair.run_for_ms(4000);
    let more = pair.one.kept().len() - 1 - sent;
    assert!((1..=3).contains(&more), "{more} in four seconds");
    // And one that starts again.
    pair.two = pair.two.restart();
    pair.two.lead();
    pair.run_for_ms(4000);
    assert!(pair.one.kept().len() - 1 - sent > more);
    pair.assert_same();
    let beat = pair.one.kept()[0];
    pair.delete(beat).commit();
    let before = pair.one.kept().len();
    pair.run_for_ms(6000);
    assert_eq!(pair.one.kept().len(), before, "nothing comes of a schedule that was deleted");
    assert_eq!(pair.two.stream.deadline(), None);
}

#[test]
fn a_later_schedule_takes_the_place_of_an_earlier() {
    let mut pair = Pair::new(&scheduling());
    for seconds in [2, 6] {
        pair.publish_with("s.later", &schedule(&pair.one, seconds, "s.out"), "x");
    }
    pair.commit();
    assert_eq!(pair.one.kept(), [2]);
    pair.run_for_ms(4000);
    assert_eq!(pair.one.kept(), [2]);
    pair.run_for_ms(4000);
    assert_eq!(pair.one.kept(), [3]);
    pair.assert_same();
}

#[test]
fn a_schedule_may_send_the_last_message_of_another_subject() {
    let mut pair = Pair::new(&scheduling());
    pair.publish("s.price", "old");
    pair.publish_with("s.price", "Unit: EUR", "new");
    let fields = format!(
        "{}\r\nNats-Schedule-Target: s.out\r\nNats-Schedule-Source: s.price",
        at(&pair.one, 1)
    );
    pair.publish_with("s.later", &fields, "ignored").commit();
    pair.run_for_ms(2000);
    let (subject, header, body) = pair.one.message(4);
    assert_eq!((&*subject, &*body), ("s.out", "new"));
    assert!(header.starts_with("NATS/1.0\r\nUnit: EUR\r\nNats-Scheduler: s.later\r\n"), "{header}");
    pair.assert_same();
}

#[test]
fn what_is_wrong_with_a_schedule_is_said_as_upstream_does() {
    let mut pair = Pair::plain();
    let off = pair.publish_with("s.a", "Nats-Schedule: @every 1s", "").answer();
    assert_eq!(off, error(400, 10188, "message schedules is disabled"));
    let mut pair = Pair::new(&StreamConfig { allow_msg_ttl: false, ..scheduling() });
    let every = "Nats-Schedule: @every 1s\r\nNats-Schedule-Target: s.out";
    let fields = format!("{every}\r\nNats-Schedule-TTL: 5s");
    let untimed_ttl = pair.publish_with("s.a", &fields, "").answer();
    assert_eq!(untimed_ttl, error(400, 10166, "per-message TTL is disabled"));
    let mut pair = Pair::new(&scheduling());
    let target = error(400, 10190, "message schedules target is invalid");
    let source = error(400, 10203, "message schedules source is invalid");
    for (fields, refused) in [
        (
            "Nats-Schedule: @often".to_string(),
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
        (format!("{every}\r\nNats-Schedule-Source: t.a"), source.clone()),
        (format!("{every}\r\nNats-Schedule-Source: s.>"), source),
        (
            format!("{every}\r\nNats-Schedule-Time-Zone: UTC"),
            error(400, 10189, "message schedules pattern is invalid"),
        ),
        (
            "Nats-Schedule: @daily\r\nNats-Schedule-Time-Zone: Mars/Olympus".to_string(),
            error(400, 10223, "message schedules time zone is invalid"),
        ),
        (
            format!("{every}\r\nNats-Schedule-Rollup: all"),
            error(400, 10192, "message schedules invalid rollup"),
        ),
        (
            format!("{every}\r\nNats-Rollup: all"),
            error(400, 10192, "message schedules invalid rollup"),
        ),
    ] {
        assert_eq!(pair.publish_with("s.a", &fields, "").answer(), refused, "{fields}");
    }
}

#[test]
fn a_scheduled_message_that_cannot_be_stored_is_sent_later() {
    let mut pair = Pair::new(&scheduling());
    pair.publish_with("s.later", &schedule(&pair.one, 1, "s.out"), "x").commit();
    pair.log.full = true;
    pair.run_for_ms(2000);
    pair.log.full = false;
    assert_eq!(pair.one.kept(), [1]);
    pair.run_for_ms(6000);
    assert_eq!(pair.one.kept(), [2]);
    pair.assert_same();
}

#[test]
fn a_firing_ends_the_schedule_on_its_target() {
    let mut pair = Pair::new(&scheduling());
    for (subject, seconds, target) in [("s.b", 7, "s.c"), ("s.a", 2, "s.b")] {
        let fields = schedule(&pair.one, seconds, target);
        pair.publish_with(subject, &fields, "x").commit();
    }
    pair.run_for_ms(10_000);
    assert_eq!(pair.one.kept(), [1, 3]);
}

/// A client that could set it could make the stream remove any message.
#[test]
fn only_schedules_set_the_scheduler_header() {
    let mut pair = Pair::new(&scheduling());
    let invalid = error(400, 10212, "message schedules invalid scheduler");
    pair.publish("s.kept", "x");
    let beat = "Nats-Schedule: @every 2s\r\nNats-Schedule-Target: s.out";
    pair.publish_with("s.beat", beat, "x").commit();
    for fields in [
        "Nats-Scheduler: >\r\nNats-Schedule-Next: purge",
        "Nats-Scheduler: s.kept\r\nNats-Schedule-Next: purge",
        "Nats-Scheduler: s.a\r\nNats-Schedule-Next: purge",
        "Nats-Scheduler: s.beat\r\nNats-Schedule-Next: 2026-01-01T00:00:00Z",
        "Nats-Scheduler: s.beat",
        "Nats-Schedule-Next: purge",
    ] {
        assert_eq!(pair.publish_with("s.a", fields, "x").answer(), invalid, "{fields}");
    }
    let fields = "Nats-Scheduler: s.beat\r\nNats-Schedule-Next: purge";
    assert_eq!(pair.publish_with("s.a", fields, "x").commit(), ack(3));
    assert_eq!(pair.one.kept(), [1, 3], "a schedule can be taken out so");
    pair.assert_same();
}

/// The sent message names the second schedule, and not both.
#[test]
fn a_schedule_sends_on_what_another_has_sent() {
    let mut pair = Pair::new(&scheduling());
    pair.publish_with("s.first", &schedule(&pair.one, 1, "s.x"), "x");
    let fields =
        format!("{}\r\nNats-Schedule-Target: s.y\r\nNats-Schedule-Source: s.x", at(&pair.one, 3));
    pair.publish_with("s.second", &fields, "x").commit();
    pair.run_for_ms(9000);
    assert_eq!(pair.one.kept(), [3, 4], "each has sent once, and is gone");
    pair.assert_same();
}

/// Fails if what the old one sends stands behind the new one in the log, and says that it is done, or if it
/// sends next.
#[test]
fn a_schedule_that_is_due_leaves_alone_what_takes_its_place() {
    for repeats in [false, true] {
        let mut pair = Pair::new(&scheduling());
        let fields = |leader: &Replica, seconds| {
            let every = format!("Nats-Schedule: @every {seconds}s\r\nNats-Schedule-Target: s.out");
            if repeats { every } else { schedule(leader, seconds, "s.out") }
        };
        let first = fields(&pair.one, 2);
        pair.publish_with("s.later", &first, "old").commit();
        let second = fields(&pair.one, 3600);
        let id = pair.publish_with("s.later", &second, "new").id;
        pair.pass(Duration::from_secs(4));
        pair.commit();
        assert_eq!(pair.one.answer(id), ack(2));
        pair.run_for_ms(10_000);
        assert_eq!(pair.one.kept(), [2], "the new one waits for its time");
        pair.pass(Duration::from_secs(3600));
        pair.commit();
        let sent = if repeats { vec![2, 3] } else { vec![3] };
        assert_eq!(pair.one.kept(), sent);
        assert_eq!(pair.one.payload(3), "new");
        pair.assert_same();
    }
}

/// Fails if a schedule goes, or is tried at once, because of what became of the one before it.
#[test]
fn a_schedule_that_is_read_too_late_changes_nothing_for_the_next() {
    for fails in [false, true] {
        let mut pair = Pair::new(&scheduling());
        pair.publish_with("s.later", &schedule(&pair.one, 1, "s.out"), "old").commit();
        pair.one.now = pair.one.now + Duration::from_secs(2);
        pair.one.step(|stream, cx| stream.handle_deadline(cx));
        let Some(read) = pair.one.out.pop() else { panic!("it is due") };
        let Command::Read { id, .. } = read else { panic!("{read:?}") };
        pair.publish_with("s.later", &schedule(&pair.one, 20, "s.out"), "new").commit();
        match fails {
            true => pair.one.with_stream(|stream, cx| stream.handle_read_failed(cx, id, "no")),
            false => pair.one.out.push(read),
        }
        pair.run_for_ms(18_000);
        assert_eq!(pair.one.kept(), [2]);
        pair.run_for_ms(4000);
        assert_eq!(pair.one.kept(), [3]);
        assert_eq!(pair.one.payload(3), "new");
        pair.assert_same();
    }
}

/// Fails if all schedules rest with one that is refused, or if those that are refused are all that is tried.
#[test]
fn schedules_that_are_refused_hold_up_no_others() {
    let config = StreamConfig {
        discard: DiscardPolicy::New,
        discard_new_per_subject: true,
        max_msgs_per_subject: 1,
        ..scheduling()
    };
    let mut pair = Pair::new(&config);
    pair.publish("s.full", "x");
    for number in 0..300 {
        let fields = schedule(&pair.one, 1, "s.full");
        pair.publish_with(&format!("s.refused.{number}"), &fields, "x");
    }
    pair.publish_with("s.later", &schedule(&pair.one, 3, "s.out"), "sent").commit();
    pair.run_for_ms(4000);
    assert_eq!(pair.one.kept().last(), Some(&303), "sent in its time");
    assert_eq!(pair.one.payload(303), "sent");
    pair.delete(1).commit();
    pair.run_for_ms(7000);
    assert_eq!(pair.one.message(304).0, "s.full", "tried again");
    pair.assert_same();
}

/// Fails if a replica that does not have what a schedule sent last takes it for long overdue.
#[test]
fn a_schedule_keeps_its_rhythm_where_what_it_sent_is_not_known() {
    let fields =
        "Nats-Schedule: @every 60s\r\nNats-Schedule-Target: s.out\r\nNats-Schedule-TTL: 5s";
    for catches_up in [false, true] {
        let mut pair = Pair::new(&scheduling());
        pair.publish_with("s.beat", fields, "x").commit();
        pair.run_for_ms(210_000);
        assert_eq!(pair.one.kept(), [1], "three were sent, and have ended");
        pair.two = pair.two.restart();
        if catches_up {
            pair.catch_up_anew();
        }
        pair.hand_over();
        for seconds in [2, 25] {
            pair.run_for_ms(seconds * 1000);
            assert_eq!(pair.two.kept(), [1], "its time has not come");
        }
        pair.run_for_ms(5000);
        assert_eq!(pair.two.kept(), [1, 5], "now it has");
        pair.assert_same();
    }
}

/// Fails if a schedule that waited for a leader is taken for one that has fired.
#[test]
fn a_schedule_that_never_sent_is_overdue_after_a_restart() {
    let mut pair = Pair::new(&scheduling());
    pair.publish_with("s.a", "", "x");
    let fields = "Nats-Schedule: @every 60s\r\nNats-Schedule-Target: s.out";
    pair.publish_with("s.beat", fields, "x");
    pair.publish_with("s.a", "", "x");
    pair.delete(1).commit_alone();
    pair.one.now = pair.one.now + Duration::from_secs(70);
    pair.restart();
    pair.log.feed(&mut pair.two);
    pair.one.lead();
    pair.run_for_ms(1000);
    assert_eq!(pair.one.kept(), [2, 3, 4]);
    pair.assert_same();
}

#[test]
fn a_schedule_sends_its_own_message_while_its_source_has_none() {
    let mut pair = Pair::new(&scheduling());
    let fields = format!("{}\r\nNats-Schedule-Source: s.price", schedule(&pair.one, 2, "s.out"));
    pair.publish_with("s.later", &fields, "unknown").commit();
    pair.run_for_ms(3000);
    assert_eq!((pair.one.kept(), pair.one.message(2).2), (vec![2], "unknown".into()));
    pair.assert_same();
}

#[test]
fn a_cron_schedule_fires_in_its_zone_under_each_leader_and_rolls_up() {
    let mut pair = Pair::new(&scheduling());
    // The clock starts in January 1970, when this zone was 44 minutes and 30 seconds behind UTC.
    let fields = "Nats-Schedule: 0 * * * * *\r\nNats-Schedule-Time-Zone: Africa/Monrovia\r\n\
        Nats-Schedule-Target: s.out\r\nNats-Schedule-Rollup: sub";
    let first = (pair.one.now.as_nanos() / 1_000_000_000 + 30) / 60 * 60 + 30;
    pair.publish_with("s.cron", fields, "tick").commit();
    pair.run_for_ms((first + 1) * 1000 - pair.one.now.as_nanos() / 1_000_000);
    let next = GoTime::from_unix_nanos((first as i64 + 60) * 1_000_000_000);
    let expected = format!(
        "NATS/1.0\r\nNats-Scheduler: s.cron\r\nNats-Schedule-Next: {next}\r\nNats-Rollup: sub\r\n\r\n"
    );
    assert_eq!(pair.one.message(2), ("s.out".into(), expected, "tick".into()));
    pair.two = pair.two.restart();
    pair.hand_over();
    pair.run_for_ms(125_000);
    assert_eq!(pair.two.kept(), [1, 4]);
    pair.assert_same();
}

/// Fails if what a schedule sends is refused because the stream no longer takes such messages of clients.
#[test]
fn a_schedule_goes_on_when_the_stream_takes_other_subjects() {
    let mut pair = Pair::new(&scheduling());
    pair.publish_with("s.later", &schedule(&pair.one, 2, "s.out"), "x").commit();
    let narrow = StreamConfig { subjects: vec!["s.later".into()], ..scheduling() };
    pair.log.reconfigure(&mut pair.one, &narrow);
    pair.commit();
    pair.run_for_ms(3000);
    assert_eq!(pair.one.kept(), [2]);
    pair.assert_same();
}

/// Fails if a schedule that is done takes with it what it has sent.
#[test]
fn a_schedule_and_what_it_sends_are_stored_apart() {
    let transform = SubjectTransform { src: "s.*.*".into(), dest: "t.$1".into() };
    let mut pair = Pair::new(&StreamConfig { subject_transform: Some(transform), ..scheduling() });
    let refused = error(400, 10190, "message schedules target is invalid");
    // The schedule and its first target are both stored as `t.a`.
    for (target, answer) in [("s.a.out", refused), ("s.b.out", ack(1))] {
        assert_eq!(
            pair.publish_with("s.a.later", &schedule(&pair.one, 1, target), "x").commit(),
            answer
        );
    }
    pair.run_for_ms(3000);
    assert_eq!((pair.one.kept(), pair.one.message(2).0), (vec![2], "t.b".into()));
    pair.assert_same();
}

/// A schedule that was cancelled by a message that has expired, and two other messages. Time stands at 110 s, and the first would send at 200 s.
fn with_ended_schedules() -> Pair {
    let mut pair = Pair::new(&scheduling());
    pair.log.reconfigure(&mut pair.one, &scheduling());
    let target = "Nats-Schedule-Target: s.out";
    let every = format!("Nats-Schedule: @every 200s\r\n{target}");
    pair.publish_with("s.cancelled", &every, "x");
    pair.publish("s.other", "x");
    pair.publish_with("s.cancelled", "Nats-TTL: 100s", "no more").commit();
    pair.run_for_ms(80_000);
    pair.publish("s.price", "7").commit();
    pair.run_for_ms(30_000);
    assert_eq!(pair.one.kept(), [1, 2, 4], "what cancelled the first has ended");
    pair
}

/// Fails if a start knows no more of schedules than what the messages say that are left.
#[test]
fn the_state_of_schedules_survives_a_restart() {
    let mut pair = with_ended_schedules();
    pair.two = pair.two.restart();
    pair.hand_over();
    pair.run_for_ms(100_000);
    assert_eq!((pair.two.kept(), pair.two.stream.deadline()), (vec![1, 2, 4], None));
}

/// Fails if schedules that have ended begin again with the messages that are read.
#[test]
fn the_state_of_schedules_survives_a_rescan_of_the_store() {
    for restarts in [false, true] {
        let mut pair = with_ended_schedules();
        if restarts {
            pair.two = pair.two.restart();
        }
        with_others(&mut pair.two);
        pair.follow("n1");
        pair.two.store.lost = Some((4, 4));
        let (id, range) = (RequestId::new(1 << 40), (1, ByteCount::new(1000)));
        pair.two.with_stream(|stream, cx| stream.read(cx, id, Sequence::new(4), range));
        pair.carry();
        assert_eq!(pair.two.notices.last(), Some(&Notice::Ready), "{:?}", pair.two.reports);
        pair.hand_over();
        pair.run_for_ms(100_000);
        assert_eq!(pair.two.kept(), [1, 2, 4]);
    }
}

/// Fails if a caught-up replica takes every schedule for an active one.
#[test]
fn the_state_of_schedules_survives_a_catchup() {
    for restarts in [false, true] {
        let mut pair = with_ended_schedules();
        pair.catch_up_anew();
        if restarts {
            pair.two = pair.two.restart();
        }
        pair.hand_over();
        pair.run_for_ms(100_000);
        assert_eq!((pair.two.kept(), pair.two.stream.deadline()), (vec![1, 2, 4], None));
        pair.assert_same();
    }
}

#[test]
fn a_catchup_carries_more_ended_schedules_than_a_json_document_holds() {
    for restarts in [false, true] {
        let mut pair = with_ended_schedules();
        for subject in (0..300).map(|number| format!("s.{number}")) {
            pair.publish_with(
                &subject,
                "Nats-Schedule: @every 200s\r\nNats-Schedule-Target: s.out",
                "x",
            );
            pair.publish_with(&subject, "Nats-TTL: 1s", "no more").commit();
        }
        pair.run_for_ms(2000);
        let kept = pair.one.kept();
        pair.one.limits.json = ByteCount::new(1200);
        let limits = pair.one.limits.clone();
        pair.two = Replica::with("n3", Default::default(), scheduling(), limits);
        pair.two.now = pair.one.now;
        pair.install_snapshot();
        if restarts {
            pair.two = pair.two.restart();
            pair.follow("n1");
        }
        pair.carry();
        pair.hand_over();
        pair.run_for_ms(300_000);
        assert_eq!(pair.two.kept(), kept, "restarts: {restarts}");
    }
}
