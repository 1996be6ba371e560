//! Batches: all of their messages are stored, or none.

use jetwake::ids::{ByteCount, Index};
use jetwake::limits::Limits;
use jetwake::time::Duration;
use jetwake::wire::{DiscardPolicy, StreamConfig};

use crate::rig::{Pair, Request, ack, assert_contains, config, duplicate, error};

pub(crate) fn atomic() -> StreamConfig {
    StreamConfig { allow_atomic: true, allow_rollup_hdrs: true, ..config() }
}

pub(crate) fn fields(id: &str, number: u64, more: &str) -> String {
    let more = if more.is_empty() { String::new() } else { format!("\r\n{more}") };
    format!("Nats-Batch-Id: {id}\r\nNats-Batch-Sequence: {number}{more}")
}

pub(crate) const COMMIT: &str = "Nats-Batch-Commit: 1";

impl Pair {
    /// Publishes a message of a batch to `s.<number>`.
    pub(crate) fn part(&mut self, id: &str, number: u64, more: &str) -> Request<'_> {
        self.publish_with(&format!("s.{number}"), &fields(id, number, more), "x")
    }

    /// Publishes a whole batch, and returns the request that commits it.
    pub(crate) fn batch(&mut self, id: &str, size: u64) -> Request<'_> {
        for number in 1..size {
            let Request { pair, id } = self.part(id, number, "");
            assert!(pair.one.answered(id) || pair.two.answered(id));
            assert_eq!(Request { pair, id }.answer(), "", "an empty acknowledgement");
        }
        self.part(id, size, COMMIT)
    }
}

pub(crate) fn batch_ack(sequence: u64, id: &str, count: u64) -> String {
    format!(r#"{{"stream":"S","seq":{sequence},"batch":"{id}","count":{count}}}"#)
}

pub(crate) fn incomplete() -> String {
    error(400, 10176, "atomic publish batch is incomplete")
}

#[test]
fn a_batch_is_stored_when_it_is_committed() {
    let mut pair = Pair::new(&atomic());
    assert_eq!(pair.batch("uuid", 3).commit(), batch_ack(3, "uuid", 3));
    assert_eq!(pair.one.kept(), [1, 2, 3]);
    assert_eq!(pair.part("alone", 1, COMMIT).commit(), batch_ack(4, "alone", 1));
    pair.assert_same_across_restarts();
}

#[test]
fn an_end_that_is_not_stored_commits_what_came_before() {
    let mut pair = Pair::new(&atomic());
    pair.part("uuid", 1, "");
    pair.part("uuid", 2, "");
    assert_eq!(pair.part("uuid", 3, "Nats-Batch-Commit: eob").commit(), batch_ack(2, "uuid", 2));
    assert_contains(pair.one.header(2), "Nats-Batch-Commit: 1\r\n\r\n");
    pair.assert_same();
    assert_eq!(pair.part("none", 1, "Nats-Batch-Commit: eob").answer(), incomplete());
}

#[test]
fn batch_errors_match_nats_server() {
    let mut pair = Pair::plain();
    assert_eq!(pair.part("uuid", 1, "").answer(), error(400, 10174, "atomic publish is disabled"));
    let mut pair = Pair::new(&atomic());
    let long = pair.part(&"x".repeat(65), 1, "").answer();
    assert_eq!(long, error(400, 10179, "atomic publish batch ID is invalid"));
    let missing = pair.publish_with("s.a", "Nats-Batch-Id: uuid", "x").answer();
    assert_eq!(missing, error(400, 10175, "atomic publish sequence is missing"));
    assert_eq!(pair.part("uuid", 2, "").answer(), incomplete());
    let beyond = pair.part("uuid", 1001, "").answer();
    let large = error(400, 10199, "atomic publish batch is too large: 1000");
    assert_eq!(beyond, large);
    pair.part("uuid", 1, "");
    let wrong = pair.part("uuid", 2, "Nats-Batch-Commit: yes").answer();
    assert_eq!(wrong, error(400, 10200, "atomic publish batch commit is invalid"));
    assert_eq!(pair.part("uuid", 2, COMMIT).answer(), incomplete());
}

#[test]
fn a_gap_ends_a_batch() {
    let mut pair = Pair::new(&atomic());
    pair.part("uuid", 1, "");
    assert_eq!(pair.part("uuid", 3, "").answer(), incomplete());
    assert_eq!(pair.part("uuid", 2, COMMIT).answer(), incomplete());
    pair.commit();
    assert!(pair.one.kept().is_empty());
}

#[test]
fn a_batch_is_given_up_in_time() {
    let mut pair = Pair::new(&atomic());
    pair.part("slow", 1, "");
    pair.pass(Duration::from_secs(9));
    pair.part("slow", 2, "");
    pair.pass(Duration::from_secs(1));
    assert_eq!(pair.part("slow", 3, COMMIT).answer(), incomplete());
    assert_eq!(pair.one.stream.deadline(), None);
}

#[test]
fn batches_are_bounded_in_number_length_and_bytes() {
    let limits = Limits {
        batches: 2,
        batch_messages: 3,
        batch_bytes: ByteCount::new(1000),
        ..Limits::default()
    };
    let mut pair = Pair::with(&atomic(), &limits);
    pair.part("a", 1, "");
    pair.part("b", 1, "");
    assert_eq!(
        pair.part("c", 1, "").answer(),
        error(429, 10210, "atomic publish too many inflight")
    );
    pair.part("a", 2, "");
    pair.part("a", 3, "");
    let large = pair.part("a", 4, COMMIT).answer();
    let text = "atomic publish batch is too large: 3";
    assert_eq!(large, error(400, 10199, text));
    // There is room for another now.
    pair.part("c", 1, "");
    let heavy = pair.publish_with("s.2", &fields("c", 2, ""), &"x".repeat(1000)).answer();
    assert_eq!(heavy, error(400, 10199, "atomic publish batch is too large: 1000 bytes"));
    assert_eq!(pair.part("b", 2, COMMIT).commit(), batch_ack(2, "b", 2));
}

#[test]
fn a_message_that_cannot_be_stored_refuses_its_whole_batch() {
    let config = StreamConfig {
        allow_msg_ttl: true,
        max_msgs: 6,
        max_msgs_per_subject: 2,
        discard: DiscardPolicy::New,
        discard_new_per_subject: true,
        ..atomic()
    };
    let mut pair = Pair::new(&config);
    pair.publish_with("s.a", "Nats-Msg-Id: known", "x");
    pair.publish("s.b", "x").commit();
    let in_flight = pair.publish("s.f", "x").id;
    let duplicate = "atomic publish batch contains duplicate message id";
    let constant = "wrong last sequence";
    let unsupported = "atomic publish unsupported header used: Nats-Expected-Last-Msg-Id";

    let wrong = |last| error(400, 10071, &format!("wrong last sequence: {last}"));
    let cases = [
        ("s.x", "Nats-Msg-Id: known", error(400, 10201, duplicate)),
        ("s.x", "Nats-Msg-Id: first", error(400, 10201, duplicate)),
        ("s.x", "Nats-Expected-Last-Msg-Id: known", error(400, 10177, unsupported)),
        ("s.x", "Nats-Expected-Last-Sequence: 4", error(400, 10164, constant)),
        ("s.x", "Nats-Expected-Last-Sequence: 9", wrong(4)),
        ("s.1", "Nats-Expected-Last-Subject-Sequence: 0", error(400, 10164, constant)),
        ("s.a", "Nats-Expected-Last-Subject-Sequence: 7", wrong(1)),
        ("s.1", "Nats-Rollup: sub", error(500, 10111, "batch rollup sub invalid")),
        ("s.x", "Nats-Rollup: all", error(500, 10111, "batch rollup all invalid")),
        ("s.x", "Nats-TTL: soon", error(400, 10165, "invalid per-message TTL")),
    ];
    for (number, (second, more, refused)) in cases.into_iter().enumerate() {
        let id = format!("b{number}");
        pair.part(&id, 1, "Nats-Msg-Id: first");
        let commit = fields(&id, 2, &format!("{more}\r\n{COMMIT}"));
        assert_eq!(pair.publish_with(second, &commit, "x").answer(), refused, "{more}");
    }
    assert_eq!(pair.batch("many", 4).answer(), error(503, 10077, "maximum messages exceeded"));
    for number in 1..=3 {
        let more = if number == 3 { COMMIT } else { "" };
        let last = pair.publish_with("s.same", &fields("same", number, more), "x").answer();
        if number == 3 {
            let why = "maximum messages per subject exceeded";
            assert_eq!(last, error(503, 10077, why));
        }
    }
    let racing = fields("race", 1, &format!("Nats-Expected-Last-Subject-Sequence: 0\r\n{COMMIT}"));
    assert_eq!(pair.publish_with("s.f", &racing, "x").after_race(), wrong(3));
    let next = pair.publish("s.z", "x").commit();
    assert_eq!((pair.one.answer(in_flight), next), (ack(3), ack(4)));
    pair.assert_same();
}

#[test]
fn the_first_of_a_batch_may_expect_the_streams_last_sequence() {
    let mut pair = Pair::new(&atomic());
    pair.publish("s.a", "x");
    pair.part("uuid", 1, "Nats-Expected-Last-Sequence: 1");
    let expects = "Nats-Expected-Last-Subject-Sequence: 0";
    pair.part("uuid", 2, expects);
    assert_eq!(pair.part("uuid", 3, COMMIT).commit(), batch_ack(4, "uuid", 3));
}

#[test]
fn ids_of_a_batch_are_known_from_its_proposal_on() {
    let mut pair = Pair::new(&atomic());
    pair.part("uuid", 1, "Nats-Msg-Id: m1");
    pair.part("uuid", 2, &format!("Nats-Msg-Id: m2\r\n{COMMIT}"));
    let conflict = pair.publish_with("s.a", "Nats-Msg-Id: m1", "x").answer();
    assert_eq!(conflict, error(409, 10158, "duplicate message id is in process"));
    pair.commit();
    assert_eq!(pair.publish_with("s.a", "Nats-Msg-Id: m1", "x").answer(), duplicate(1));
}

#[test]
fn a_batch_that_the_group_does_not_take_costs_nothing() {
    let mut pair = Pair::new(&atomic());
    pair.log.full = true;
    assert_eq!(pair.batch("uuid", 5).answer(), error(503, 10023, "insufficient resources"));
    pair.log.full = false;
    assert_eq!(pair.publish_with("s.a", "Nats-Msg-Id: m1", "x").commit(), ack(1));
}

#[test]
fn the_level_that_a_message_requires_is_known_and_not_stored() {
    let mut pair = Pair::new(&atomic());
    let high = pair.part("high", 1, "Nats-Required-Api-Level: 99").answer();
    assert_eq!(high, error(412, 10185, "JetStream minimum api level required"));
    pair.part("low", 1, &format!("Nats-Required-Api-Level: 0\r\n{COMMIT}")).commit();
    let stored = pair.one.store.messages.values().next().expect("stored");
    assert!(!stored.windows(8).any(|part| part == b"Required"));
}

/// A message, and a batch whose last record never reaches a quorum.
fn leave_half_a_batch(pair: &mut Pair) {
    pair.publish("s.a", "x");
    pair.log.split_after = Some(2);
    pair.batch("uuid", 4);
    pair.log.commit();
    pair.log.records.truncate(pair.log.records.len() - 1);
    pair.log.split_after = None;
}

/// nats-server's pull request 7321: half a batch is left when its leader goes.
#[test]
fn defect_49_no_replica_stores_half_a_batch() {
    let mut pair = Pair::new(&atomic());
    leave_half_a_batch(&mut pair);
    for replica in [&mut pair.one, &mut pair.two] {
        pair.log.feed(replica);
        assert_eq!(replica.kept(), [1]);
    }
    assert!(!pair.two.with_stream(|stream, cx| stream.snapshot(cx)), "in the middle of a batch");
    pair.hand_over();
    let next = pair.publish("s.b", "x").commit();
    assert_eq!((next, pair.two.kept()), (ack(2), [1, 2].to_vec()));
    assert_eq!(pair.two.stream.state().failed, 3);
    pair.assert_same_across_restarts();
}

/// Fails if what is proposed behind the purge does not lie behind the failed messages too.
#[test]
fn a_purge_beyond_the_end_counts_half_a_batch_that_an_earlier_leader_left() {
    let mut pair = Pair::new(&atomic());
    leave_half_a_batch(&mut pair);
    pair.one.step_down();
    pair.log.feed(&mut pair.one);
    pair.log.feed(&mut pair.two);
    pair.two.lead();
    let wrong = pair.publish_with("s.b", "Nats-Expected-Last-Sequence: 4", "x").answer();
    assert_eq!(wrong, error(400, 10071, "wrong last sequence: 1"));
    pair.purge("", 100, 0);
    let next = pair.publish_with("s.b", "Nats-Expected-Last-Sequence: 99", "x").commit();
    assert_eq!((next, pair.two.kept()), (ack(100), [100].to_vec()));
    // A batch of its own does not fail.
    pair.log.split_after = Some(2);
    let done = pair.batch("own", 3).id;
    pair.log.feed(&mut pair.two);
    pair.purge("", 200, 0);
    let next = pair.publish("s.b", "x").commit();
    assert_eq!(pair.two.answer(done), batch_ack(103, "own", 3));
    assert_eq!((next, pair.two.kept()), (ack(200), [200].to_vec()));
    pair.assert_same();
}

/// nats-server's pull request 7316: a batch is abandoned, and begun again with its own name.
#[test]
fn defect_48_a_batch_that_is_begun_again_counts_from_its_new_beginning() {
    let mut pair = Pair::new(&atomic());
    pair.log.split_after = Some(2);
    pair.batch("uuid", 3);
    pair.log.commit();
    pair.log.records.truncate(1);
    pair.log.split_after = None;
    pair.one.step_down();
    pair.log.feed(&mut pair.one);
    pair.log.feed(&mut pair.two);
    pair.one.lead();
    assert_eq!(pair.batch("uuid", 2).commit(), batch_ack(2, "uuid", 2));
    assert_eq!((pair.one.kept(), pair.one.stream.state().failed), ([1, 2].to_vec(), 2));
    pair.assert_same();
}

#[test]
fn a_batch_may_span_records() {
    let mut pair = Pair::new(&atomic());
    pair.log.split_after = Some(3);
    pair.publish("s.a", "x");
    let done = pair.batch("uuid", 8).id;
    pair.publish("s.a", "y");
    pair.log.commit();
    for record in &pair.log.records {
        pair.one.apply(record);
        let kept = pair.one.kept().len();
        assert!([1, 9, 10].contains(&kept), "{kept} messages of a batch of 8 are seen");
    }
    pair.log.feed(&mut pair.two);
    assert_eq!(pair.one.answer(done), batch_ack(9, "uuid", 8));
    pair.assert_same();
}

#[test]
fn a_batch_with_a_lost_record_does_not_renumber_the_later_messages_of_an_only_replica() {
    for lost in 0..3 {
        let mut pair = Pair::new(&atomic());
        pair.log.split_after = Some(2);
        pair.batch("uuid", 6);
        assert_eq!(pair.publish("s.a", "later").commit_alone(), ack(7));
        pair.two.stream.set_others(&[].into());
        pair.log.records[lost].1.entries = Default::default();
        pair.log.feed(&mut pair.two);
        assert_eq!(pair.two.kept(), [7], "without record {lost}");
    }
}

/// nats-server's pull request 7322: a start finds a batch that is applied, and another that is not.
#[test]
fn defect_50_a_start_in_the_middle_of_batches_stores_each_once() {
    let mut pair = Pair::new(&atomic());
    pair.batch("first", 3);
    pair.log.split_after = Some(5);
    pair.batch("second", 4);
    pair.log.commit();
    pair.log.feed_through(&mut pair.two, Index::new(1));
    assert_eq!(pair.two.kept(), [1, 2, 3]);
    let mark = pair.two.store.mark.expect("written");
    assert_eq!((mark.applied.get(), mark.entries), (0, 3), "before the second batch");
    pair.two = pair.two.restart();
    pair.log.feed(&mut pair.two);
    pair.log.feed(&mut pair.one);
    assert_eq!(pair.two.kept(), [1, 2, 3, 4, 5, 6, 7]);
    pair.assert_same();
}

#[test]
fn defect_49_batches_that_are_gathered_go_with_the_leadership() {
    let mut pair = Pair::new(&atomic());
    pair.part("uuid", 1, "");
    pair.one.step_down();
    pair.one.lead();
    assert_eq!(pair.part("uuid", 2, COMMIT).answer(), incomplete());
}

#[test]
fn a_batch_and_a_bound_keep_the_newest() {
    let mut pair = Pair::new(&StreamConfig { max_msgs: 3, ..atomic() });
    pair.log.split_after = Some(2);
    pair.batch("uuid", 5).commit();
    assert_eq!(pair.one.kept(), [3, 4, 5]);
    pair.assert_same_across_restarts();
}

/// Fails if records count as the same for their length.
#[test]
fn a_batch_may_span_records_that_are_equally_long() {
    let mut pair = Pair::new(&atomic());
    pair.log.split_after = Some(1);
    // The first payload is longer by the line that commits.
    let payloads = ["first, and longer than the".to_string(), "last".to_string()];
    for (number, payload) in (1..).zip(&payloads) {
        let more = if number == 2 { COMMIT } else { "" };
        pair.publish_with("s.a", &fields("uuid", number, more), payload);
    }
    pair.commit();
    assert_eq!(pair.log.records[0].2.len(), pair.log.records[1].2.len());
    assert_eq!([pair.one.payload(1), pair.one.payload(2)], payloads);
    pair.assert_same();
}
