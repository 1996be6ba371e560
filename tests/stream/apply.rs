//! The effects of committed records.

use jetwake::command::{Command, StoreChange};
use jetwake::event::StoreMark;
use jetwake::ids::{ByteCount, RequestId, Sequence};
use jetwake::internals::stream::Notice;
use jetwake::time::Duration;
use jetwake::wire::{
    DeleteRange, EntryKind, GoTime, PurgeRequest, StorageType, StreamConfig, StreamPurge,
};

use crate::rig::{Log, Pair, Replica, ack, assert_contains, config, duplicate};

fn success(kind: &str) -> String {
    format!(r#"{{"type":"io.nats.jetstream.api.v1.{kind}_response","success":true"#)
}

fn three(pair: &mut Pair) {
    for subject in ["s.a", "s.b", "s.a"] {
        pair.publish(subject, "hello");
    }
}

#[test]
fn the_messages_of_a_record_go_to_the_store_as_one_block() {
    let mut pair = Pair::plain();
    three(&mut pair);
    pair.log.commit();
    let (index, entry, record) = &pair.log.records[0];
    pair.one.step(|stream, cx| stream.apply(cx, *index, entry, record));
    let mut changes = Vec::new();
    while let Some(command) = pair.one.out.pop() {
        if let Command::Store { change, mark, .. } = command {
            changes.push((change, mark));
        }
    }
    let [(StoreChange::Messages { block, places }, mark)] = &*changes else {
        panic!("{changes:?}")
    };
    assert_eq!(block.as_ptr(), record.as_ptr(), "the record itself, not a copy");
    assert_eq!(places.len(), 3);
    assert_eq!((mark.applied, mark.entries, mark.last), (*index, 0, Sequence::new(3)));
}

#[test]
fn deletes_and_purges_are_answered_as_in_nats_server() {
    let mut pair = Pair::plain();
    three(&mut pair);
    three(&mut pair);
    let deleted = pair.delete(2).id;
    let again = pair.delete(2).id;
    let beyond = pair.delete(9).id;
    let filtered = pair.purge("s.a", 0, 1).id;
    let rest = pair.purge("", 6, 0).commit();
    assert_eq!(pair.one.answer(deleted), success("stream_msg_delete") + "}");
    assert_contains(
        pair.one.answer(again),
        r#""err_code":10043,"description":"sequence 2 not found""#,
    );
    assert_contains(pair.one.answer(beyond), r#""err_code":10057"#);
    assert_eq!(pair.one.answer(filtered), success("stream_purge") + r#","purged":3}"#);
    assert_eq!(rest, success("stream_purge") + r#","purged":1}"#);
    assert_eq!(pair.one.kept(), [6]);
    let state = pair.one.stream.state();
    assert_eq!((state.first.get(), state.last.get(), state.messages), (6, 6, 1));
}

#[test]
fn a_purge_of_everything_keeps_the_last_sequence() {
    let mut pair = Pair::plain();
    three(&mut pair);
    pair.purge("", 0, 0).commit();
    let state = pair.one.stream.state();
    assert_eq!((state.messages, state.last.get()), (0, 3), "a purge of an empty stream takes all");
    three(&mut pair);
    pair.commit();
    three(&mut pair);
    pair.purge("", 0, 0).commit();
    assert_eq!(pair.one.stream.state().messages, 0, "it takes the messages in flight too");
    assert_eq!(pair.publish("s.a", "x").commit(), ack(10));
}

#[test]
fn a_purge_beyond_the_end_moves_it_and_what_is_proposed_next_comes_behind_it() {
    let mut pair = Pair::plain();
    three(&mut pair);
    pair.purge("", 100, 0);
    assert_eq!(pair.publish("s.a", "x").commit(), ack(100));
}

#[test]
fn a_purge_that_leaves_no_sequences_is_refused() {
    let mut pair = Pair::plain();
    assert_contains(pair.purge("", u64::MAX, 0).answer(), r#""err_code":10003"#);
}

/// Fails if a leader proposes what its replicas cannot read: all would stop there, and again after each start.
#[test]
fn a_purge_that_no_replica_could_read_is_refused() {
    let mut pair = Pair::plain();
    three(&mut pair);
    // Each is written as six bytes.
    let longest = "&".repeat(65_535);
    let mut refused = vec![pair.purge(&"&".repeat(3 << 19), 0, 0).id];
    refused.push(pair.purge(&"x".repeat(65_536), 0, 0).id);
    let taken = pair.purge(&longest, 0, 0).commit();
    pair.one.limits.json = ByteCount::new(65_536);
    refused.push(pair.purge(&longest, 0, 0).id);
    pair.commit();
    for id in refused {
        assert_contains(pair.one.answer(id), r#""err_code":10003"#);
    }
    assert_eq!(taken, success("stream_purge") + r#","purged":0}"#);
    assert_eq!((pair.two.stream.stopped(), pair.two.kept()), (None, vec![1, 2, 3]));
}

#[test]
fn a_purge_keeps_a_number_of_messages_and_not_of_sequences() {
    for storage in [StorageType::File, StorageType::Memory] {
        let mut pair = Pair::new(&StreamConfig { storage, ..config() });
        pair.publish_many("s.a", "x", 5);
        pair.delete(4);
        pair.purge("s.a", 0, 3).commit();
        assert_eq!(pair.two.kept(), [2, 3, 5], "of one subject both count messages");
        pair.purge("", 0, 3).commit();
        assert_eq!(pair.two.kept(), [2, 3, 5], "there are no more");
        pair.purge("", 0, 2).commit();
        assert_eq!(pair.two.kept(), [3, 5]);
        pair.assert_same_across_restarts();
    }
}

#[test]
fn a_purge_counts_the_messages_in_flight_before_it() {
    for storage in [StorageType::File, StorageType::Memory] {
        for (keep, kept) in [(0, &[][..]), (2, &[5, 6]), (4, &[3, 4, 5, 6])] {
            let mut pair = Pair::new(&StreamConfig { storage, ..config() });
            three(&mut pair);
            pair.commit();
            three(&mut pair);
            pair.purge("", 0, keep).commit();
            assert_eq!(pair.two.kept(), kept, "{storage:?}");
            pair.assert_same();
        }
    }
}

/// Adds a purge to the log, without the leader's checks.
pub(crate) fn push_purge(log: &mut Log, filter: &str, before: u64) {
    let (filter, before) = (filter.into(), Sequence::new(before));
    let request = Some(PurgeRequest { before, filter, ..PurgeRequest::default() });
    let purge = StreamPurge { stream: "S".into(), request, ..StreamPurge::default() };
    log.push_raw(EntryKind::Normal, &purge.to_bytes());
}

/// Fails if the store is asked to remove messages that are already gone.
#[test]
fn a_purge_up_to_the_first_message_changes_nothing() {
    let mut pair = Pair::plain();
    three(&mut pair);
    pair.purge("", 2, 0).commit();
    let before = pair.one.stream.state();
    assert_contains(pair.purge("", 2, 0).commit(), r#""purged":0"#);
    assert_eq!((pair.one.stream.state(), pair.one.kept()), (before, vec![2, 3]));
}

/// Since 2.15, a mirror's leader proposes a gap in its origin as one range. Fails if a replica
/// halts there.
#[test]
fn a_run_of_deleted_messages_moves_the_end() {
    let mut pair = Pair::plain();
    three(&mut pair);
    pair.commit();
    // Past the end, over the end, before the end, and none at all.
    for (first, count, last) in [(4, 97, 100), (91, 20, 110), (5, 7, 110), (0, 0, 110)] {
        let range = DeleteRange::new(Sequence::new(first), count);
        pair.log.push_raw(EntryKind::Normal, &range.to_bytes());
        pair.commit();
        let state = pair.two.stream.state();
        assert_eq!((state.first.get(), state.last.get(), state.messages), (1, last, 3));
    }
    // The next leader continues after it.
    pair.two.lead();
    let next = pair.publish("s.a", "x").commit();
    assert_eq!((next, pair.two.kept()), (ack(111), vec![1, 2, 3, 111]));
    pair.assert_same_across_restarts();
}

/// A run that leaves others out in between is no mirror's.
#[test]
fn a_run_of_deleted_messages_that_does_not_follow_stops_the_stream() {
    let mut pair = Pair::plain();
    crate::digests::with_others(&mut pair.one);
    three(&mut pair);
    let range = DeleteRange::new(Sequence::new(5), 2);
    pair.log.push_raw(EntryKind::Normal, &range.to_bytes());
    pair.commit();
    let why = pair.one.stream.stopped().expect("stopped");
    assert!(why.contains("proposed after sequence 4, but the stream is at 3"), "{why}");
}

/// A jetwake leader proposes none, and nats-server treats one as no bound.
#[test]
fn a_purge_of_a_subject_up_to_the_first_sequence_of_all_has_no_bound() {
    let mut pair = Pair::plain();
    pair.publish_all(&["s.a", "s.b", "s.a"]);
    push_purge(&mut pair.log, "s.a", 1);
    pair.commit();
    assert_eq!(pair.one.kept(), [2]);
}

#[test]
fn a_purge_names_a_sequence_or_what_it_keeps() {
    let mut pair = Pair::plain();
    three(&mut pair);
    pair.commit();
    assert_contains(pair.purge("", 3, 1).answer(), r#""err_code":10003"#);
}

#[test]
fn deletes_and_purges_can_be_refused() {
    let mut pair = Pair::new(&StreamConfig { deny_delete: true, deny_purge: true, ..config() });
    pair.one.step_down();
    assert_contains(pair.delete(1).answer(), r#""err_code":10009"#);
    pair.one.lead();
    let delete = pair.delete(1).id;
    let purge = pair.purge("", 0, 0).answer();
    assert_contains(
        pair.one.answer(delete),
        r#"10057,"description":"message delete not permitted""#,
    );
    assert_contains(purge.clone(), r#"10110,"description":"stream purge not permitted""#);
    assert_contains(purge.clone(), r#""purged":0"#);
}

#[test]
fn replicas_and_those_that_start_again_are_the_same() {
    let mut pair = Pair::plain();
    for round in 0..50 {
        three(&mut pair);
        pair.delete(round * 2 + 1);
        pair.publish_with("s.c", &format!("Nats-Msg-Id: {round}"), "x").commit();
    }
    pair.purge("s.b", 0, 5).commit();
    pair.assert_same();
    let before = pair.one.stream.info();
    pair.one = pair.one.restart();
    assert_eq!(pair.one.stream.info(), before);
    pair.assert_same();
}

#[test]
fn ids_are_known_after_a_restart() {
    let mut pair = Pair::plain();
    pair.publish_with("s.a", "Nats-Msg-Id: m", "x");
    pair.publish("s.a", "x").commit();
    pair.restart_leader();
    assert_eq!(pair.publish_with("s.a", "Nats-Msg-Id: m", "x").answer(), duplicate(1));
}

#[test]
fn a_restore_reads_in_bounded_pieces() {
    let mut pair = Pair::plain();
    for _ in 0..20 {
        three(&mut pair);
    }
    pair.commit();
    pair.one.limits.read_messages = 7;
    pair.one.limits.load = ByteCount::new(200);
    let state = pair.one.stream.state();
    assert_eq!(pair.one.restart().stream.state(), state);
}

#[test]
fn a_store_that_lost_its_first_message_is_not_trusted() {
    let mut pair = Pair::plain();
    three(&mut pair);
    pair.commit_alone();
    // The store is opened here, because the rig expects every store to be intact.
    pair.two.store = pair.one.store.clone();
    pair.two.store.messages.remove(&Sequence::new(1));
    let mark = pair.two.store.mark;
    pair.two.with_stream(|stream, cx| stream.open(cx, mark, None, false));
    let stopped = |notice: &Notice| matches!(notice, Notice::Stopped(why) if why.contains("begins at message 2"));
    assert!(pair.two.notices.iter().any(stopped), "{:?}", pair.two.notices);
}

#[test]
fn an_entry_that_is_not_understood_stops_the_stream() {
    for data in [&b"\x0fxyz"[..], b"\xc8", b"", b"\x04short", b"\x06{", b"\x10\x01\x00b\x01\x04"] {
        let mut pair = Pair::plain();
        three(&mut pair);
        pair.commit();
        let waiting = pair.publish("s.a", "x").id;
        pair.log.push_raw(EntryKind::Normal, data);
        pair.commit();
        assert!(pair.one.stream.stopped().expect("stopped").contains("log record 2, entry 1"));
        assert!(matches!(&*pair.one.notices, [Notice::Stopped(_)]));
        assert_eq!(pair.one.store.messages.len(), 3, "nothing of the record is stored");
        assert_ne!(pair.one.answer(waiting), "");
        assert_contains(pair.publish("s.a", "x").answer(), "10009");
    }
}

#[test]
fn entries_of_other_kinds_are_passed_over() {
    let mut pair = Pair::plain();
    pair.log.push_raw(EntryKind::PeerState, b"anything");
    three(&mut pair);
    pair.log.push_raw(EntryKind::LeaderTransfer, b"anything");
    pair.commit();
    assert_eq!(pair.one.stream.state().messages, 3);
}

#[test]
fn records_wait_while_the_store_has_too_much_to_take() {
    let mut pair = Pair::plain();
    pair.one.limits.store_in_flight = ByteCount::new(100);
    three(&mut pair);
    pair.log.commit();
    let (index, entry, record) = &pair.log.records[0];
    pair.one.step(|stream, cx| {
        stream.apply(cx, *index, entry, record);
        assert!(stream.paused(cx));
    });
    pair.one.with_stream(|_, _| {});
    assert!(!pair.one.step(|stream, cx| stream.paused(cx)));
}

#[test]
fn reads_give_what_this_replica_has() {
    let mut pair = Pair::plain();
    three(&mut pair);
    pair.delete(1).commit();
    let read = |one: &mut Replica, id: u64, first: u64, most: usize| {
        let bounds = (most, ByteCount::new(1 << 20));
        let (request, first) = (RequestId::new(id), Sequence::new(first));
        one.with_stream(|stream, cx| stream.read(cx, request, first, bounds));
        one.answer(id)
    };
    let all = read(&mut pair.one, 100, 0, 10);
    assert!(all.contains("Sequence(2)") && all.contains("Sequence(3)") && all.contains("None"));
    let first = read(&mut pair.one, 101, 1, 1);
    assert!(first.contains("next: Some(Sequence(3))"), "{first}");
    assert!(read(&mut pair.one, 102, 4, 1).contains("messages: []"));
    let last = |one: &mut Replica, id: u64, filter: &[u8]| {
        one.with_stream(|stream, cx| stream.read_last(cx, RequestId::new(id), filter));
        one.answer(id)
    };
    assert!(last(&mut pair.one, 103, b"").contains("Sequence(3)"));
    assert!(last(&mut pair.one, 104, b"*.b").contains("Sequence(2)"));
    assert!(last(&mut pair.one, 105, b"s.>.a").contains("messages: []"), "no subject is so");
}

#[test]
fn an_id_whose_message_was_passed_over_can_be_used_again() {
    let mut pair = Pair::plain();
    push_purge(&mut pair.log, "", 100);
    let passed = pair.publish_with("s.a", "Nats-Msg-Id: m", "x").commit();
    assert_contains(passed, r#""err_code":10063"#);
    assert_eq!(pair.publish_with("s.a", "Nats-Msg-Id: m", "x").commit(), ack(100));
}

#[test]
fn an_emptied_stream_begins_where_it_is_to_begin_after_each_start() {
    let mut pair = Pair::new(&StreamConfig { first_seq: 100, ..config() });
    pair.one.store.mark = Some(StoreMark { only_added: true, ..StoreMark::default() });
    pair.one = pair.one.restart();
    pair.restart_leader();
    assert_eq!(pair.publish("s.a", "x").commit(), ack(100));
}

/// Fails if a replica keeps more of a message than a nats-server does that applies the same log.
#[test]
fn the_client_info_of_a_request_is_not_stored_with_the_message() {
    let mut pair = Pair::new(&StreamConfig { allow_atomic: true, ..config() });
    let info = r#"Nats-Request-Info: {"acc":"A"}"#;
    pair.publish("s.a", "before");
    pair.publish_with("s.a", &format!("{info}\r\nOwn: 1"), "between");
    pair.publish_with("s.a", info, "alone");
    pair.publish_with("s.a", "Own: 2", "behind");
    for (number, more) in [(1, ""), (2, "\r\nNats-Batch-Commit: 1")] {
        let batch = format!("Nats-Batch-Id: b\r\nNats-Batch-Sequence: {number}{more}");
        pair.publish_with("s.a", &format!("{info}\r\n{batch}"), "batch");
    }
    pair.commit();
    let stored = (1..=4).map(|sequence| pair.one.message(sequence)).collect::<Vec<_>>();
    let expected = [
        ("", "before"),
        ("NATS/1.0\r\nOwn: 1\r\n\r\n", "between"),
        ("", "alone"),
        ("NATS/1.0\r\nOwn: 2\r\n\r\n", "behind"),
    ];
    assert_eq!(stored, expected.map(|(header, body)| ("s.a".into(), header.into(), body.into())));
    for sequence in 5..=6 {
        assert!(!pair.one.header(sequence).contains("Request-Info"));
    }
    let size = |at| {
        let (subject, header, body) = pair.one.message(at);
        let more = if header.is_empty() { 30 } else { 34 };
        (more + subject.len() + header.len() + body.len()) as u64
    };
    assert_eq!(pair.one.stream.state().bytes.get(), (1..=6).map(size).sum::<u64>());
    pair.assert_same_across_restarts();
}

/// Fails if a start knows no more of the last message than what is left.
#[test]
fn when_the_last_message_came_is_known_after_it_is_gone() {
    let mut pair = Pair::plain();
    pair.publish("s.a", "x");
    pair.one.now = pair.one.now + Duration::from_secs(5);
    pair.publish("s.a", "x");
    pair.delete(2).commit();
    let last = GoTime::from_time(pair.one.now);
    assert_eq!((pair.one.kept(), pair.one.stream.info().last_ts), (vec![1], last));
    pair.one = pair.one.restart();
    assert_eq!((pair.one.kept(), pair.one.stream.info().last_ts), (vec![1], last));
    pair.one.lead();
    pair.purge("", 0, 0).commit();
    pair.one = pair.one.restart();
    assert_eq!((pair.one.kept(), pair.one.stream.info().last_ts), (vec![], last));
}
