//! Batches in the records of the log, however they were cut, left or mixed there:
//! `jetstream_batching_test.go` of nats-server.

use bytes::{Bytes, BytesMut};
use jetwake::ids::{Index, Sequence};
use jetwake::wire::{BatchMessageView, EntryKind, Op, StreamMessageView};

use crate::batch::{atomic, fields};
use crate::rig::{Log, Pair, ack};

/// Messages as another kind of server proposes them, each with the sequence that comes next.
struct Raw {
    next: u64,
    payload: Bytes,
}

impl Raw {
    fn behind(last: u64) -> Self {
        Self { next: last, payload: Bytes::from_static(b"hello") }
    }

    fn view<'a>(&mut self, header: &'a str, payload: &'a Bytes) -> StreamMessageView<'a> {
        self.next += 1;
        StreamMessageView {
            subject: b"s.a",
            header: header.as_bytes(),
            payload,
            sequence: Sequence::new(self.next - 1),
            timestamp: 5,
            ..StreamMessageView::default()
        }
    }

    fn plain(&mut self, log: &mut Log) {
        let payload = Bytes::new();
        let message = self.view("", &payload).to_bytes().expect("short");
        log.push_raw(EntryKind::Normal, &message);
    }

    fn part(&mut self, log: &mut Log, id: &str, number: u64, commit: bool) {
        let commits = if commit { "Nats-Batch-Commit: 1" } else { "" };
        let header = format!("NATS/1.0\r\n{}\r\n\r\n", fields(id, number, commits));
        let payload = self.payload.clone();
        let message = BatchMessageView {
            batch_id: id.as_bytes(),
            batch_sequence: number,
            commit,
            message: self.view(&header, &payload),
        };
        let mut data = BytesMut::new();
        message.encode_allow_compress(&mut data).expect("short");
        log.push_raw(EntryKind::Normal, &data);
    }
}

/// Two replicas that have one message, of which the first leads.
fn begun() -> Pair {
    let mut pair = Pair::new(&atomic());
    // An only replica would take a gap for lost records.
    [&mut pair.one, &mut pair.two].into_iter().for_each(crate::digests::with_others);
    assert_eq!(pair.publish("s.a", "").commit(), ack(1));
    pair
}

/// Commits the record, and checks that the next message gets this sequence on both replicas.
fn next_is(pair: &mut Pair, sequence: u64) {
    pair.commit();
    assert_eq!(pair.publish("s.a", "").commit(), ack(sequence));
    pair.assert_same();
}

/// Fails if a message of another kind in the same record disturbs a batch.
#[test]
fn jetstream_atomic_batch_publish_propose_one() {
    for combined in [false, true] {
        let mut pair = begun();
        let mut raw = Raw::behind(1);
        if combined {
            raw.plain(&mut pair.log);
        }
        raw.part(&mut pair.log, "uuid", 1, false);
        raw.part(&mut pair.log, "uuid", 2, true);
        if combined {
            raw.plain(&mut pair.log);
        }
        next_is(&mut pair, if combined { 6 } else { 4 });
    }
}

/// Fails if a batch that goes on in another record counts from one again.
#[test]
fn jetstream_atomic_batch_publish_propose_multiple() {
    for (partial, combined) in [(true, false), (true, true), (false, false), (false, true)] {
        let mut pair = begun();
        let mut raw = Raw::behind(1);
        if combined {
            raw.plain(&mut pair.log);
        }
        raw.part(&mut pair.log, "uuid", 1, false);
        pair.commit();
        raw.part(&mut pair.log, "uuid", 2, false);
        pair.commit();
        if !partial {
            raw.part(&mut pair.log, "uuid", 3, true);
        }
        if combined {
            raw.plain(&mut pair.log);
        }
        // The leader counts what others proposed when it begins to lead.
        pair.commit();
        pair.one.lead();
        let whole = if partial { 0 } else { 3 };
        next_is(&mut pair, 2 + whole + if combined { 2 } else { 0 });
    }
}

/// Fails if `Contents::stage` accepts a batch with a missing message.
#[test]
fn jetstream_atomic_batch_publish_propose_one_partial_batch() {
    for left_out in 1..=4 {
        let mut pair = begun();
        let mut raw = Raw::behind(1);
        for number in (1..=3).filter(|number| *number != left_out) {
            raw.part(&mut pair.log, "uuid", number, number == 3);
        }
        pair.commit();
        pair.one.lead();
        next_is(&mut pair, if left_out == 4 { 5 } else { 2 });
    }
}

/// Fails if a batch that is begun again, or another, goes on with what is left of the first.
#[test]
fn jetstream_atomic_batch_publish_propose_multiple_partial_batches() {
    for (first, second) in [("ID_1", "ID_2"), ("uuid", "uuid")] {
        for size in 1..=2 {
            let mut pair = begun();
            let mut raw = Raw::behind(1);
            raw.part(&mut pair.log, first, 1, false);
            for number in 1..=size {
                raw.part(&mut pair.log, second, number, number == size);
            }
            next_is(&mut pair, 2 + size);
            for number in 1..=size {
                let header = pair.two.header(1 + number);
                assert!(header.contains(&fields(second, number, "")), "{header}");
            }
            assert_eq!(pair.two.header(2 + size), "");
            assert_eq!(pair.two.stream.state().failed, 1);
        }
    }
}

/// nats-server looks at where the batch began, and here at the store's mark, which stays before it.
/// Fails if the first of two batches in one record is stored with the second.
#[test]
fn jetstream_atomic_batch_publish_partial_batch_in_shared_append_entry() {
    for commit in [false, true] {
        let mut pair = Pair::new(&atomic());
        let mut raw = Raw::behind(0);
        raw.part(&mut pair.log, "b1", 1, false);
        raw.part(&mut pair.log, "b2", 1, commit);
        pair.commit();
        if commit {
            assert_eq!((pair.two.span(), pair.two.stream.state().failed), ((1, 1, 1), 1));
            assert!(pair.two.header(1).contains("Nats-Batch-Id: b2"));
            let mark = pair.two.store.mark.expect("written");
            assert_eq!((mark.applied, mark.entries), (Index::new(1), 0));
        } else {
            assert_eq!((pair.two.span(), pair.two.stream.state().failed), ((0, 0, 0), 1));
            assert!(!pair.two.with_stream(|stream, cx| stream.snapshot(cx)), "inside a batch");
            let applied = pair.two.store.mark.map_or(Index::ZERO, |mark| mark.applied);
            assert_eq!(applied, Index::ZERO, "a start reads the record again");
        }
        let (mut again, failed) = (pair.two.restart(), pair.one.stream.state().failed);
        pair.log.feed(&mut again);
        assert_eq!((again.stream.state().failed, again.span()), (failed, pair.one.span()));
    }
}

/// Fails if a record that has nothing for the stream leaves half a batch waiting.
#[test]
fn jetstream_atomic_batch_publish_reject_partial_batch_on_leader_change() {
    let mut pair = Pair::new(&atomic());
    let mut raw = Raw::behind(0);
    (1..=10).for_each(|number| raw.part(&mut pair.log, "b", number, false));
    pair.commit();
    for replica in [&mut pair.one, &mut pair.two] {
        assert_eq!(replica.stream.state().failed, 0);
        assert!(!replica.with_stream(|stream, cx| stream.snapshot(cx)));
    }
    pair.hand_over();
    pair.log.push_raw(EntryKind::PeerState, b"the members");
    pair.commit();
    for replica in [&mut pair.one, &mut pair.two] {
        assert_eq!(replica.stream.state().failed, 10);
        assert!(replica.with_stream(|stream, cx| stream.snapshot(cx)), "the log can be compacted");
    }
    next_is(&mut pair, 1);
}

/// Fails if the store's mark waits for a batch after the batch before it was stored.
#[test]
fn jetstream_atomic_batch_publish_continuous_batches_still_move_applied_up() {
    for large in [false, true] {
        let mut pair = begun();
        let payload = if large { "0".repeat(2 * 8192) } else { "0".into() };
        let mut raw = Raw { payload: Bytes::from(payload), ..Raw::behind(1) };
        raw.part(&mut pair.log, "ID_1", 1, false);
        pair.commit();
        raw.part(&mut pair.log, "ID_1", 2, false);
        raw.part(&mut pair.log, "ID_1", 3, true);
        raw.part(&mut pair.log, "ID_2", 1, false);
        pair.commit();
        let compressed = Op::of(&pair.two.store.messages[&Sequence::new(2)]).expect("stored");
        assert_eq!(compressed == Op::CompressedMessage, large);
        for replica in [&pair.one, &pair.two] {
            let mark = replica.store.mark.expect("written");
            assert_eq!((mark.applied, mark.entries), (Index::new(2), 2), "up to the second batch");
        }
        pair.assert_same();
        // The leader is gone, and with it what is left of the batch.
        pair.hand_over();
        pair.one = pair.one.restart();
        pair.log.push_raw(EntryKind::PeerState, b"the members");
        pair.commit_alone();
        assert_eq!(pair.publish("s.a", "").commit_alone(), ack(5));
        pair.log.feed(&mut pair.one);
        pair.assert_same();
        next_is(&mut pair, 6);
    }
}
