//! Messages that send others: `jetstream_cluster_1_test.go` and `jetstream_test.go` of nats-server.

use jetwake::time::Duration;
use jetwake::wire::StreamConfig;

use super::STORAGES;
use crate::rig::{Pair, ack, config, error};
use crate::schedule::{at, schedule, scheduling};

const PAST: &str = "Nats-Schedule: @at 1970-01-01T00:00:00Z";

/// A message is refused.
fn refuse(pair: &mut Pair, fields: &str, (err_code, why): (i32, &str)) {
    let id = pair.publish_with("s.invalid", fields, "").answer();
    assert_eq!(id, error(400, err_code, why), "{fields}");
}

/// `tests/meta` checks that schedules cannot be disabled. Fails if what is sent keeps a field of
/// its schedule, or the schedule stays.
#[test]
fn jetstream_cluster_scheduled_delayed_message() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..config() });
        let off = (10188, "message schedules is disabled");
        refuse(&mut pair, PAST, off);
        refuse(&mut pair, "Nats-Schedule: disabled", off);
        let untimed = StreamConfig { storage, allow_msg_ttl: false, ..scheduling() };
        let mut pair = Pair::new(&untimed);
        let fields = format!("{PAST}\r\nNats-Schedule-TTL: 1s");
        refuse(&mut pair, &fields, (10166, "per-message TTL is disabled"));

        let mut pair = Pair::new(&StreamConfig { storage, ..scheduling() });
        let target = (10190, "message schedules target is invalid");
        let pattern = (10189, "message schedules pattern is invalid");
        refuse(&mut pair, "Nats-Schedule: invalid", pattern);
        for wrong in ["not.matching", "s.*", "s.invalid"] {
            refuse(&mut pair, &format!("{PAST}\r\nNats-Schedule-Target: {wrong}"), target);
        }
        let publish = format!("{PAST}\r\nNats-Schedule-Target: s.publish\r\nNats-Schedule-TTL: ");
        let ttl = (10191, "message schedules invalid per-message TTL");
        refuse(&mut pair, &format!("{publish}invalid"), ttl);
        let rollup = (10192, "message schedules invalid rollup");
        refuse(&mut pair, &format!("{publish}1s\r\nNats-Rollup: all"), rollup);

        let later = "Nats-Schedule-Target: s.publish\r\nNats-Schedule-TTL: 1s\r\n";
        let fields = format!("{}\r\n{later}Nats-Rollup: sub", at(&pair.one, 3600));
        let first = pair.publish_with("s.schedule", &fields, "").commit();
        let fields = format!(
            "{}\r\n{later}Nats-Expected-Stream: S\r\nNats-Expected-Last-Sequence: 1\r\n\
             Nats-Expected-Last-Subject-Sequence: 1\r\nNats-Msg-Id: X\r\nNats-TTL: 60s\r\n\
             Header: Value",
            at(&pair.one, 1)
        );
        let second = pair.publish_with("s.schedule", &fields, "hello").commit();
        assert_eq!((first, second), (ack(1), ack(2)));
        assert_eq!(pair.two.span(), (1, 2, 2), "one schedule a subject");
        for _ in 0..5 {
            pair.run_for_ms(1000);
            if pair.two.span().2 == 3 {
                break;
            }
        }
        assert_eq!(pair.two.span(), (1, 3, 3));
        let (subject, header, body) = pair.two.message(3);
        let expected = "NATS/1.0\r\nHeader: Value\r\nNats-Scheduler: s.schedule\r\n\
            Nats-Schedule-Next: purge\r\nNats-TTL: 1s\r\n\r\n";
        assert_eq!((&*subject, &*header, &*body), ("s.publish", expected, "hello"));
        pair.run_for_ms(2000);
        assert_eq!(pair.two.span(), (0, 4, 3), "it ends as its schedule said");
        pair.assert_same();
    }
}

/// Fails if the schedule's own body or fields are sent.
#[test]
fn jetstream_cluster_scheduled_message_subject_sourcing() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..scheduling() });
        pair.publish_with("s.data", "Header: Value", "data").commit();
        let from = format!("{PAST}\r\nNats-Schedule-Target: s.publish\r\nNats-Schedule-Source: ");
        for wrong in ["s.schedule", "s.publish", "s.*", "s.>"] {
            let id = pair.publish_with("s.schedule", &format!("{from}{wrong}"), "").answer();
            let why = "message schedules source is invalid";
            assert_eq!(id, error(400, 10203, why), "{wrong}");
        }
        let id = pair.publish_with("s.schedule", &format!("{from}s.data"), "").commit();
        assert_eq!((id, pair.two.span()), (ack(2), (2, 1, 2)));
        pair.run_for_ms(2000);
        assert_eq!(pair.two.span(), (2, 1, 3), "the source and what was sent");
        let (subject, header, body) = pair.two.message(3);
        let expected = "NATS/1.0\r\nHeader: Value\r\nNats-Scheduler: s.schedule\r\n\
            Nats-Schedule-Next: purge\r\n\r\n";
        assert_eq!((&*subject, &*header, &*body), ("s.publish", expected, "data"));
        pair.assert_same();
    }
}

/// Fails if a field is looked for by the beginning of its name.
#[test]
fn jetstream_cluster_scheduled_delayed_message_reversed_header_order() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..scheduling() });
        let fields = format!("Nats-Schedule-Target: s.publish\r\n{PAST}");
        pair.publish_with("s.schedule", &fields, "").commit();
        pair.run_for_ms(2000);
        assert_eq!(pair.two.span(), (1, 2, 2));
        assert_eq!(pair.two.message(2).0, "s.publish");
        pair.assert_same();
    }
}

/// Fails if a schedule that was deleted goes on.
#[test]
fn jetstream_cluster_scheduled_interval_message() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, allow_msg_ttl: false, ..scheduling() });
        let fields = "Nats-Schedule: @every 1s\r\nNats-Schedule-Target: s.publish";
        assert_eq!(pair.publish_with("s.schedule", fields, "").commit(), ack(1));
        pair.run_for_ms(6000);
        let sent = pair.two.kept().len() - 1;
        assert!(sent >= 3, "{sent} in six seconds");
        pair.assert_same();
        pair.delete(1).commit();
        let sent = pair.two.kept().len();
        pair.run_for_ms(4000);
        assert_eq!(pair.two.kept().len(), sent, "nothing more is sent");
        pair.assert_same();
    }
}

/// Fails if a schedule that sends later takes the place of the next one.
#[test]
fn jetstream_scheduled_message_not_triggering() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..scheduling() });
        pair.publish_with("s.first", &schedule(&pair.one, 3600, "s.msg"), "");
        let soon = pair.publish_with("s.validate", &schedule(&pair.one, 1, "s.msg"), "").commit();
        assert_eq!(soon, ack(2));
        for number in 0..30 {
            let fields = schedule(&pair.one, 3600, "s.msg");
            pair.publish_with(&format!("s.{number}"), &fields, "");
            pair.pass(Duration::from_millis(100));
            pair.commit();
        }
        assert!(!pair.two.kept().contains(&2), "it was sent, and its schedule is gone");
        assert!(pair.two.kept().contains(&1));
        pair.assert_same();
    }
}

/// Fails if a message that is no schedule leaves the one of its subject.
#[test]
fn jetstream_scheduled_message_not_deactivated() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..scheduling() });
        pair.publish_with("s.schedule", &schedule(&pair.one, 1, "s.msg1"), "").commit();
        pair.run_for_ms(3000);
        assert_eq!(pair.two.subjects(), ["s.msg1"]);
        pair.publish_with("s.schedule", &schedule(&pair.one, 1, "s.msg2"), "");
        pair.publish("s.schedule", "").commit();
        pair.run_for_ms(4000);
        assert!(!pair.two.subjects().contains(&"s.msg2".to_string()), "{:?}", pair.two.subjects());
        pair.assert_same();
    }
}
