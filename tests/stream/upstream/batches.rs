//! Batches as publishers send them: `jetstream_batching_test.go` of nats-server.

use jetwake::limits::Limits;
use jetwake::time::Duration;
use jetwake::wire::StreamConfig;

use super::STORAGES;
use crate::batch::{COMMIT, atomic, batch_ack, fields, incomplete};
use crate::rig::{Pair, Replica, Request, ack, config, error};

impl Pair {
    /// Publishes a batch of one message.
    fn alone(&mut self, id: &str, more: &str) -> Request<'_> {
        let more = format!("{more}\r\n{COMMIT}");
        self.publish_with("s.a", &fields(id, 1, more.trim_start()), "x")
    }
}

/// nats-server has retention policies besides, which our streams do not have.
/// Fails if `Stream::gather` takes up a batch that it did not see begin.
#[test]
fn jetstream_atomic_batch_publish() {
    for storage in STORAGES {
        let off = StreamConfig { storage, ..config() };
        let mut pair = Pair::new(&off);
        let refused = pair.publish_with("s.0", "Nats-Batch-Id: uuid", "s.0").answer();
        assert_eq!(refused, error(400, 10174, "atomic publish is disabled"));
        for replica in [&mut pair.one, &mut pair.two] {
            pair.log.reconfigure(replica, &StreamConfig { storage, ..atomic() });
        }
        let missing = pair.publish_with("s.0", "Nats-Batch-Id: uuid", "s.0").answer();
        assert_eq!(missing, error(400, 10175, "atomic publish sequence is missing"));
        assert_eq!(pair.publish_with("s.0", &fields("uuid", 2, ""), "s.0").answer(), incomplete());
        let single = pair.publish_with("s.0", &fields("uuid", 1, COMMIT), "s.0").commit();
        assert_eq!(single, batch_ack(1, "uuid", 1));
        pair.publish_with("s.0", &fields("uuid", 1, ""), "s.0");
        assert_eq!(pair.publish_with("s.0", &fields("uuid", 3, ""), "s.0").answer(), incomplete());
        let mut last = 0;
        for number in 1..=5 {
            let subject = format!("s.{number}");
            let more = if number == 5 { COMMIT } else { "" };
            last = pair.publish_with(&subject, &fields("uuid", number, more), &subject).id;
        }
        pair.commit();
        assert_eq!(pair.one.answer(last), batch_ack(6, "uuid", 5));
        for sequence in 1..=6 {
            let (subject, _, body) = pair.two.message(sequence);
            assert_eq!((&*subject, &*body), (&*format!("s.{}", sequence - 1), &*subject));
        }
        pair.assert_same();
    }
}

/// Fails if `Batches::expire` gives nothing up, or the id's length is not looked at.
#[test]
fn jetstream_atomic_batch_publish_limits() {
    let batch_time = Duration::from_millis(500);
    let limits = Limits { batches: 1, batch_messages: 2, batch_time, ..Limits::default() };
    let mut pair = Pair::with(&atomic(), &limits);
    let longest = "A".repeat(64);
    let fits = pair.alone(&longest, "").id;
    let long = pair.alone(&"A".repeat(65), "").commit();
    assert_eq!(pair.one.answer(fits), batch_ack(1, &longest, 1));
    assert_eq!(long, error(400, 10179, "atomic publish batch ID is invalid"));

    pair.part("uuid", 1, "");
    assert_eq!(
        pair.alone("exceeds_threshold", "").answer(),
        error(429, 10210, "atomic publish too many inflight")
    );
    pair.pass(Duration::from_secs(2));
    assert_eq!(pair.one.stream.deadline(), None, "the first is given up");
    assert_eq!(pair.part("uuid", 2, COMMIT).answer(), incomplete());

    assert_eq!(pair.batch("exceeds_threshold", 2).commit(), batch_ack(3, "exceeds_threshold", 2));
    let large = pair.batch("exceeds_threshold", 3).answer();
    let why = "atomic publish batch is too large: 2";
    assert_eq!(large, error(400, 10199, why));
    assert_eq!(pair.one.kept(), [1, 2, 3], "and nothing of it is stored");
}

/// Fails if a batch answers a duplicate as a message of its own does.
#[test]
fn jetstream_atomic_batch_publish_dedupe_not_allowed() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..atomic() });
        pair.publish_with("s.a", "Nats-Msg-Id: pre-existing", "").commit();
        let known = pair.alone("uuid", "Nats-Msg-Id: pre-existing").answer();
        let why = "atomic publish batch contains duplicate message id";
        assert_eq!(known, error(400, 10201, why));
        pair.part("uuid", 1, "Nats-Msg-Id: msgId1");
        let both = format!("Nats-Msg-Id: msgId2\r\n{COMMIT}");
        assert_eq!(pair.part("uuid", 2, &both).commit(), batch_ack(3, "uuid", 2));
        pair.assert_same();
    }
}

/// The events that abort a batch.
#[derive(Clone, Copy, Debug)]
enum End {
    Disable,
    StepDown,
    Delete,
    Commit,
}

/// nats-server looks at its lists of batches, and here nothing waits for time and no bound is used up.
/// Fails if `Stream::reconfigure` leaves the batches of a stream that takes none any more.
#[test]
fn jetstream_atomic_batch_publish_cleanup() {
    for end in [End::Disable, End::StepDown, End::Delete, End::Commit] {
        let mut pair = Pair::plain();
        for replica in [&mut pair.one, &mut pair.two] {
            pair.log.reconfigure(replica, &atomic());
        }
        assert_eq!(pair.one.stream.deadline(), None, "nothing is begun by that alone");
        pair.part("uuid", 1, "");
        assert_eq!(pair.alone("commit", "").commit(), batch_ack(1, "commit", 1));
        assert!(pair.one.stream.deadline().is_some(), "one batch waits");
        match end {
            End::Disable => pair.log.reconfigure(&mut pair.one, &config()),
            End::StepDown => pair.one.step_down(),
            End::Delete => pair.one.with_stream(|stream, cx| stream.close(cx)),
            End::Commit => _ = pair.part("uuid", 2, COMMIT),
        }
        assert_eq!(pair.one.stream.deadline(), None, "{end:?}");
        pair.commit();
        assert_eq!(pair.one.stream.state().failed, 0, "{end:?}");
        let kept: &[u64] = if matches!(end, End::Commit) { &[1, 2, 3] } else { &[1] };
        assert_eq!(pair.two.kept(), kept, "{end:?}");
        // A later message of the batch finds nothing of it.
        if matches!(end, End::Disable | End::StepDown) {
            pair.log.reconfigure(&mut pair.one, &atomic());
            pair.one.lead();
            pair.propose_own();
            assert_eq!(pair.part("uuid", 2, COMMIT).answer(), incomplete(), "{end:?}");
        }
    }
}

/// Here they are fields of `Limits`, fixed with the node.
#[test]
fn jetstream_atomic_batch_publish_config_opts() {
    let limits = Limits::default();
    assert_eq!((limits.batches, limits.node_batches, limits.batch_messages), (50, 1000, 1000));
    assert_eq!(limits.batch_time, Duration::from_secs(10));
    let batch_time = Duration::from_secs(5);
    let limits = Limits { batches: 10, batch_messages: 100, batch_time, ..limits };
    let mut pair = Pair::with(&atomic(), &limits);
    for number in 0..10 {
        assert_eq!(pair.part(&format!("b{number}"), 1, "").answer(), "");
    }
    assert_eq!(
        pair.part("b10", 1, "").answer(),
        error(429, 10210, "atomic publish too many inflight")
    );
    assert_eq!(pair.one.wait(), batch_time);
    let large = pair.batch("large", 101).answer();
    let why = "atomic publish batch is too large: 100";
    assert_eq!(large, error(400, 10199, why));
}

/// Fails if `Stream::commit` does not look for the field.
#[test]
fn jetstream_atomic_batch_publish_deny_headers() {
    let mut pair = Pair::new(&atomic());
    pair.part("uuid", 1, "Nats-Expected-Last-Msg-Id: msgId");
    let end = pair.part("uuid", 2, "Nats-Batch-Commit: eob").answer();
    let why = "atomic publish unsupported header used: Nats-Expected-Last-Msg-Id";
    assert_eq!(end, error(400, 10177, why));
    pair.commit();
    assert!(pair.one.kept().is_empty());
}

/// nats-server looks at its maps; here what is refused leaves its id and its subject free.
/// Fails if `check_id` or `check_expected` marks before the whole is taken.
#[test]
fn jetstream_atomic_batch_publish_high_level_rollback() {
    let mut pair = Pair::new(&StreamConfig { max_msgs: 1, ..config() });
    let expects =
        |last: u64| format!("Nats-Msg-Id: dedupe\r\nNats-Expected-Last-Subject-Sequence: {last}");
    let refused = pair.publish_with("s.a", &expects(1), "x").answer();
    assert_eq!(refused, error(400, 10071, "wrong last sequence: 0"));
    let taken = pair.publish_with("s.a", &expects(0), "x").commit();
    assert_eq!((taken, pair.one.stream.state().failed), (ack(1), 0));
    pair.assert_same();
}

/// nats-server sends advisories, and jetwake reports. Fails if `Batches::expire` gives up silently.
#[test]
fn jetstream_atomic_batch_publish_advisories() {
    let mut pair = Pair::new(&atomic());
    pair.part("uuid", 1, "");
    pair.part("uuid", 3, "");
    let told = |why: &str| format!(r#"batch "uuid" is abandoned: {why}"#);
    assert_eq!(pair.one.reports, [told("incomplete")]);
    let large = pair.batch("uuid", 1001).answer();
    let why = "atomic publish batch is too large: 1000";
    assert_eq!(large, error(400, 10199, why));
    assert_eq!(pair.one.reports[1..], [told("large")]);
    pair.part("uuid", 1, "");
    pair.pass(Duration::from_secs(11));
    assert_eq!(pair.one.reports[2..], [told("timeout")]);
}

/// Fails if an empty value ends a batch as if there was none, or what was required is stored.
#[test]
fn jetstream_atomic_batch_publish_commit_unsupported() {
    let mut pair = Pair::new(&StreamConfig { storage: STORAGES[1], ..atomic() });
    for unsupported in ["", "unsupported", "0"] {
        pair.part("uuid", 1, "");
        let commit = format!("Nats-Batch-Commit: {unsupported}");
        let refused = pair.part("uuid", 2, &commit).answer();
        let why = "atomic publish batch commit is invalid";
        assert_eq!(refused, error(400, 10200, why), "{unsupported:?}");
        assert_eq!(pair.one.stream.deadline(), None, "no batch is left after {unsupported:?}");
    }
    let most = format!("Nats-Required-Api-Level: {}", i64::MAX);
    let refused = pair.alone("uuid", &most).answer();
    let why = "JetStream minimum api level required";
    assert_eq!(refused, error(412, 10185, why));
    assert_eq!(pair.alone("uuid", "Nats-Required-Api-Level: 0").commit(), batch_ack(1, "uuid", 1));
    assert!(!pair.one.header(1).contains("Nats-Required-Api-Level"));
}

/// The power is cut between any two changes of the store, in a group and on a server that is alone, which nats-server
/// plays as `…SingleServerRecovery` and `…SingleServerRecoveryCommitEob`.
/// Fails if a batch is handed to the store in more than one change.
#[test]
fn jetstream_atomic_batch_publish_partially_applied_batch_on_recovery() {
    for (payload, end) in [("", "1"), ("", "eob"), (&*"x".repeat(20_000), "1")] {
        let mut pair = Pair::new(&atomic()); //@@ pair.publish("s.a", "before");
        pair.commit_alone();
        for number in 1..=4 {
            let end =
                if number == 4 { format!("\r\nNats-Batch-Commit: {end}") } else { String::new() };
            let fields = format!("Nats-Batch-Id: ID\r\nNats-Batch-Sequence: {number}{end}");
            pair.publish_with("s.a", &fields, payload);
        }
        pair.commit_alone();
        pair.publish("s.a", "behind").commit_alone();
        let stored = pair.one.kept().len();
        for cut in 0..4 {
            pair.two = Replica::empty("n2", &atomic());
            pair.two.changes_left = Some(cut);
            pair.log.feed(&mut pair.two);
            pair.two = pair.two.restart();
            assert!(
                [0, 1, stored - 1, stored].contains(&pair.two.kept().len()),
                "{:?}",
                pair.two.kept()
            );
            pair.log.feed(&mut pair.two);
            pair.assert_same();
        }
    }
}
