//! What committed records do.

use jetwake::command::{Command, StoreChange};
use jetwake::event::StoreMark;
use jetwake::ids::{ByteCount, RequestId, Sequence};
use jetwake::limits::Limits;
use jetwake::stream::Notice;
use jetwake::time::Duration;
use jetwake::wire::{
    DeleteRange, EntryKind, GoTime, PurgeRequest, StorageType, StreamConfig, StreamPurge,
};

use crate::rig::{Log, Replica, Store, ack, assert_same, config, leader, two};
use crate::schedule::message;

fn success(kind: &str) -> String {
    format!(r#"{{"type":"io.nats.jetstream.api.v1.{kind}_response","success":true"#)
}

fn three(log: &mut Log, one: &mut Replica) {
    for subject in ["s.a", "s.b", "s.a"] {
        log.publish(one, subject, "hello");
    }
}

#[test]
fn the_messages_of_a_record_go_to_the_store_as_one_block() {
    let (mut one, mut log) = leader();
    three(&mut log, &mut one);
    log.commit();
    let (index, entry, record) = &log.records[0];
    one.step(|stream, cx| stream.apply(cx, *index, entry, record));
    let mut changes = Vec::new();
    while let Some(command) = one.out.pop() {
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
fn deletes_and_purges_are_answered_as_upstream_does() {
    let (mut one, mut log) = leader();
    three(&mut log, &mut one);
    three(&mut log, &mut one);
    let deleted = log.delete(&mut one, 2);
    let again = log.delete(&mut one, 2);
    let beyond = log.delete(&mut one, 9);
    let filtered = log.purge(&mut one, "s.a", 0, 1);
    let rest = log.purge(&mut one, "", 6, 0);
    log.commit_to(&mut [&mut one]);
    assert_eq!(one.answer(deleted), success("stream_msg_delete") + "}");
    assert!(one.answer(again).contains(r#""err_code":10043,"description":"sequence 2 not found""#));
    assert!(one.answer(beyond).contains(r#""err_code":10057"#), "{}", one.answer(beyond));
    assert_eq!(one.answer(filtered), success("stream_purge") + r#","purged":3}"#);
    assert_eq!(one.answer(rest), success("stream_purge") + r#","purged":1}"#);
    assert_eq!(one.store.messages.keys().map(|at| at.get()).collect::<Vec<_>>(), [6]);
    let state = one.stream.state();
    assert_eq!((state.first.get(), state.last.get(), state.messages), (6, 6, 1));
}

#[test]
fn a_purge_of_everything_keeps_the_last_sequence() {
    let (mut one, mut log) = leader();
    three(&mut log, &mut one);
    log.purge(&mut one, "", 0, 0);
    log.commit_to(&mut [&mut one]);
    // What was in flight behind what the leader knew stays.
    let state = one.stream.state();
    assert_eq!((state.messages, state.last.get()), (0, 3), "a purge of an empty stream takes all");
    three(&mut log, &mut one);
    log.commit_to(&mut [&mut one]);
    three(&mut log, &mut one);
    log.purge(&mut one, "", 0, 0);
    log.commit_to(&mut [&mut one]);
    assert_eq!(one.store.messages.keys().map(|at| at.get()).collect::<Vec<_>>(), [7, 8, 9]);
    let next = log.publish(&mut one, "s.a", "x");
    log.commit_to(&mut [&mut one]);
    assert_eq!(one.answer(next), r#"{"stream":"S","seq":10}"#);
}

#[test]
fn a_purge_beyond_the_end_moves_it_and_what_is_proposed_next_comes_behind_it() {
    let (mut one, mut log) = leader();
    three(&mut log, &mut one);
    log.purge(&mut one, "", 100, 0);
    let next = log.publish(&mut one, "s.a", "x");
    log.commit_to(&mut [&mut one]);
    assert_eq!(one.answer(next), r#"{"stream":"S","seq":100}"#);
}

#[test]
fn a_purge_that_leaves_no_sequences_is_refused() {
    let (mut one, mut log) = leader();
    let refused = log.purge(&mut one, "", u64::MAX, 0);
    assert!(one.answer(refused).contains(r#""err_code":10003"#), "{}", one.answer(refused));
}

/// Red when a leader proposes what its replicas cannot read: all would stop there, and again after each start.
#[test]
fn a_purge_that_no_replica_could_read_is_refused() {
    let (mut one, mut two, mut log) = two(&config());
    three(&mut log, &mut one);
    // Each is written as six bytes.
    let longest = "&".repeat(65_535);
    let mut refused = vec![log.purge(&mut one, &"&".repeat(3 << 19), 0, 0)];
    refused.push(log.purge(&mut one, &"x".repeat(65_536), 0, 0));
    let taken = log.purge(&mut one, &longest, 0, 0);
    log.commit_to(&mut [&mut one, &mut two]);
    one.limits.json = ByteCount::new(65_536);
    refused.push(log.purge(&mut one, &longest, 0, 0));
    log.commit_to(&mut [&mut one, &mut two]);
    for id in refused {
        assert!(one.answer(id).contains(r#""err_code":10003"#), "{}", one.answer(id));
    }
    assert_eq!(one.answer(taken), success("stream_purge") + r#","purged":0}"#);
    assert_eq!((two.stream.stopped(), two.kept()), (None, vec![1, 2, 3]));
}

#[test]
fn a_purge_keeps_a_number_of_messages_and_not_of_sequences() {
    for storage in [StorageType::File, StorageType::Memory] {
        let (mut one, mut two, mut log) = two(&StreamConfig { storage, ..config() });
        for _ in 0..5 {
            log.publish(&mut one, "s.a", "x");
        }
        log.delete(&mut one, 4);
        log.purge(&mut one, "s.a", 0, 3);
        log.commit_to(&mut [&mut one, &mut two]);
        assert_eq!(two.kept(), [2, 3, 5], "of one subject both count messages");
        log.purge(&mut one, "", 0, 3);
        log.commit_to(&mut [&mut one, &mut two]);
        assert_eq!(two.kept(), [2, 3, 5], "there are no more");
        log.purge(&mut one, "", 0, 2);
        log.commit_to(&mut [&mut one, &mut two]);
        assert_eq!(two.kept(), [3, 5]);
        assert_same(&one, &two);
        assert_same(&one, &two.restart());
    }
}

/// Its leader knows of no message yet: upstream's file store takes that for no bound, its memory store for one.
#[test]
fn a_purge_of_an_empty_stream_takes_what_was_in_flight_from_a_file_only() {
    for (storage, messages) in [(StorageType::File, 0), (StorageType::Memory, 3)] {
        let (mut one, mut two, mut log) = two(&StreamConfig { storage, ..config() });
        three(&mut log, &mut one);
        log.purge(&mut one, "", 0, 0);
        log.commit_to(&mut [&mut one, &mut two]);
        assert_eq!(two.stream.state().messages, messages);
        assert_same(&one, &two);
    }
}

/// Another purge than a leader of ours has in flight.
pub(crate) fn push_purge(log: &mut Log, before: u64) {
    let before = Sequence::new(before);
    let request = PurgeRequest { before, ..PurgeRequest::default() };
    let purge =
        StreamPurge { stream: "S".into(), request: Some(request), ..StreamPurge::default() };
    log.push_raw(EntryKind::Normal, &purge.to_bytes());
}

/// Red when the store is told to remove what was gone before.
#[test]
fn a_purge_up_to_the_first_message_changes_nothing() {
    let (mut one, mut log) = leader();
    three(&mut log, &mut one);
    log.purge(&mut one, "", 2, 0);
    log.commit_to(&mut [&mut one]);
    let before = one.stream.state();
    let purged = log.purge(&mut one, "", 2, 0);
    log.commit_to(&mut [&mut one]);
    assert!(one.answer(purged).contains(r#""purged":0"#), "{}", one.answer(purged));
    assert_eq!((one.stream.state(), one.kept()), (before, vec![2, 3]));
}

/// What a mirror's origin has no more its leader proposes in one piece, since 2.15: red when a replica stops there.
#[test]
fn a_run_of_deleted_messages_moves_the_end() {
    let (mut one, mut two, mut log) = two(&config());
    three(&mut log, &mut one);
    log.commit_to(&mut [&mut one, &mut two]);
    // Past the end, over the end, before the end, and none at all.
    for (first, count, last) in [(4, 97, 100), (91, 20, 110), (5, 7, 110), (0, 0, 110)] {
        let range = DeleteRange::new(Sequence::new(first), count);
        log.push_raw(EntryKind::Normal, &range.to_bytes());
        log.commit_to(&mut [&mut one, &mut two]);
        let state = two.stream.state();
        assert_eq!((state.first.get(), state.last.get(), state.messages), (1, last, 3));
    }
    // Who leads next goes on behind it.
    two.with_stream(|stream, cx| stream.leadership_gained(cx));
    let next = log.publish(&mut two, "s.a", "x");
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!((two.answer(next), two.kept()), (&*ack(111), vec![1, 2, 3, 111]));
    assert_same(&one, &two);
    assert_same(&one, &two.restart());
}

/// A run that leaves others out in between is no mirror's.
#[test]
fn a_run_of_deleted_messages_that_does_not_follow_stops_the_stream() {
    let (mut one, mut log) = leader();
    three(&mut log, &mut one);
    let range = DeleteRange::new(Sequence::new(5), 2);
    log.push_raw(EntryKind::Normal, &range.to_bytes());
    log.commit_to(&mut [&mut one]);
    let why = one.stream.stopped().expect("stopped");
    assert!(why.contains("proposed after sequence 4, but the stream is at 3"), "{why}");
}

/// A leader of ours proposes none; a nats-server takes the one for no bound.
#[test]
fn a_purge_of_a_subject_up_to_the_first_sequence_of_all_has_no_bound() {
    let (mut one, mut log) = leader();
    for subject in ["s.a", "s.b", "s.a"] {
        log.publish(&mut one, subject, "x");
    }
    let (before, filter) = (Sequence::new(1), "s.a".into());
    let request = PurgeRequest { before, filter, ..PurgeRequest::default() };
    let purge =
        StreamPurge { stream: "S".into(), request: Some(request), ..StreamPurge::default() };
    log.push_raw(EntryKind::Normal, &purge.to_bytes());
    log.commit_to(&mut [&mut one]);
    assert_eq!(one.kept(), [2]);
}

#[test]
fn a_purge_names_a_sequence_or_what_it_keeps() {
    let (mut one, mut log) = leader();
    three(&mut log, &mut one);
    log.commit_to(&mut [&mut one]);
    let both = log.purge(&mut one, "", 3, 1);
    assert!(one.answer(both).contains(r#""err_code":10003"#), "{}", one.answer(both));
}

#[test]
fn deletes_and_purges_can_be_refused() {
    let config =
        jetwake::wire::StreamConfig { deny_delete: true, deny_purge: true, ..crate::rig::config() };
    let limits = jetwake::limits::Limits::default();
    let mut one = Replica::with("n1", Store::default(), config, limits);
    let mut log = Log::new();
    let not_leader = log.delete(&mut one, 1);
    assert!(one.answer(not_leader).contains(r#""err_code":10009"#));
    one.with_stream(|stream, cx| stream.leadership_gained(cx));
    let delete = log.delete(&mut one, 1);
    let purge = log.purge(&mut one, "", 0, 0);
    assert!(one.answer(delete).contains(r#"10057,"description":"message delete not permitted""#));
    assert!(one.answer(purge).contains(r#"10110,"description":"stream purge not permitted""#));
    assert!(one.answer(purge).contains(r#""purged":0"#));
}

#[test]
fn replicas_and_those_that_start_again_are_the_same() {
    let (mut one, mut log) = leader();
    let mut two = Replica::new("n2", Store::default());
    for round in 0..50 {
        three(&mut log, &mut one);
        log.delete(&mut one, round * 2 + 1);
        log.publish_with(&mut one, "s.c", &format!("Nats-Msg-Id: {round}"), "x");
        log.commit_to(&mut [&mut one, &mut two]);
    }
    log.purge(&mut one, "s.b", 0, 5);
    log.commit_to(&mut [&mut one, &mut two]);
    assert_same(&one, &two);
    let before = one.stream.info();
    let one = one.restart();
    assert_eq!(one.stream.info(), before);
    assert_same(&one, &two);
}

#[test]
fn ids_are_known_after_a_restart() {
    let (mut one, mut log) = leader();
    log.publish_with(&mut one, "s.a", "Nats-Msg-Id: m", "x");
    log.publish(&mut one, "s.a", "x");
    log.commit_to(&mut [&mut one]);
    let mut one = one.restart();
    one.with_stream(|stream, cx| stream.leadership_gained(cx));
    let again = log.publish_with(&mut one, "s.a", "Nats-Msg-Id: m", "x");
    assert_eq!(one.answer(again), r#"{"stream":"S","seq":1,"duplicate": true}"#);
}

#[test]
fn a_restore_reads_in_bounded_pieces() {
    let (mut one, mut log) = leader();
    for _ in 0..20 {
        three(&mut log, &mut one);
    }
    log.commit_to(&mut [&mut one]);
    one.limits.read_messages = 7;
    one.limits.load = ByteCount::new(200);
    let state = one.stream.state();
    assert_eq!(one.restart().stream.state(), state);
}

#[test]
fn a_store_that_lost_its_first_message_is_not_trusted() {
    let (mut one, mut log) = leader();
    three(&mut log, &mut one);
    log.commit_to(&mut [&mut one]);
    let mut other = Replica::new("n2", Store::default());
    let mut store = one.store.clone();
    store.messages.remove(&Sequence::new(1));
    other.store = store.clone();
    // Opened by hand, as the rig expects every store to be good.
    let (mark, mut stopped) = (store.mark, false);
    let mut bad = Replica::new("n3", Store::default());
    bad.store = store;
    bad.with_stream(|stream, cx| stream.open(cx, mark, None, false));
    for notice in &bad.notices {
        stopped |= matches!(notice, Notice::Stopped(why) if why.contains("begins at message 2"));
    }
    assert!(stopped, "{:?}", bad.notices);
}

#[test]
fn an_entry_that_is_not_understood_stops_the_stream() {
    for data in [&b"\x0fxyz"[..], b"\xc8", b"", b"\x04short", b"\x06{", b"\x10\x01\x00b\x01\x04"] {
        let (mut one, mut log) = leader();
        three(&mut log, &mut one);
        log.commit_to(&mut [&mut one]);
        let waiting = log.publish(&mut one, "s.a", "x");
        log.push_raw(EntryKind::Normal, data);
        log.commit_to(&mut [&mut one]);
        assert!(one.stream.stopped().expect("stopped").contains("log record 2, entry 1"));
        assert!(matches!(&*one.notices, [Notice::Stopped(_)]));
        assert_eq!(one.store.messages.len(), 3, "nothing of the record is stored");
        assert_ne!(one.answer(waiting), "");
        let after = log.publish(&mut one, "s.a", "x");
        assert!(one.answer(after).contains("10009"), "{}", one.answer(after));
    }
}

#[test]
fn entries_of_other_kinds_are_passed_over() {
    let (mut one, mut log) = leader();
    log.push_raw(EntryKind::PeerState, b"anything");
    three(&mut log, &mut one);
    log.push_raw(EntryKind::LeaderTransfer, b"anything");
    log.commit_to(&mut [&mut one]);
    assert_eq!(one.stream.state().messages, 3);
}

#[test]
fn records_wait_while_the_store_has_too_much_to_take() {
    let (mut one, mut log) = leader();
    one.limits.store_in_flight = ByteCount::new(100);
    three(&mut log, &mut one);
    log.commit();
    let (index, entry, record) = &log.records[0];
    one.step(|stream, cx| {
        stream.apply(cx, *index, entry, record);
        assert!(stream.paused(cx));
    });
    one.with_stream(|_, _| {});
    assert!(!one.step(|stream, cx| stream.paused(cx)));
}

#[test]
fn reads_give_what_this_replica_has() {
    let (mut one, mut log) = leader();
    three(&mut log, &mut one);
    log.delete(&mut one, 1);
    log.commit_to(&mut [&mut one]);
    let read = |one: &mut Replica, id: u64, first: u64, most: usize| {
        let bounds = (most, ByteCount::new(1 << 20));
        let (request, first) = (RequestId::new(id), Sequence::new(first));
        one.with_stream(|stream, cx| stream.read(cx, request, first, bounds));
        one.answer(id).to_string()
    };
    let all = read(&mut one, 100, 0, 10);
    assert!(all.contains("Sequence(2)") && all.contains("Sequence(3)") && all.contains("None"));
    let first = read(&mut one, 101, 1, 1);
    assert!(first.contains("next: Some(Sequence(3))"), "{first}");
    assert!(read(&mut one, 102, 4, 1).contains("messages: []"));
    let last = |one: &mut Replica, id: u64, filter: &[u8]| {
        one.with_stream(|stream, cx| stream.read_last(cx, RequestId::new(id), filter));
        one.answer(id).to_string()
    };
    assert!(last(&mut one, 103, b"").contains("Sequence(3)"));
    assert!(last(&mut one, 104, b"*.b").contains("Sequence(2)"));
    assert!(last(&mut one, 105, b"s.>.a").contains("messages: []"), "no subject is so");
}

#[test]
fn an_id_whose_message_was_passed_over_can_be_used_again() {
    let (mut one, mut log) = leader();
    push_purge(&mut log, 100);
    let passed = log.publish_with(&mut one, "s.a", "Nats-Msg-Id: m", "x");
    log.commit_to(&mut [&mut one]);
    assert!(one.answer(passed).contains(r#""err_code":10063"#), "{}", one.answer(passed));
    let again = log.publish_with(&mut one, "s.a", "Nats-Msg-Id: m", "x");
    log.commit_to(&mut [&mut one]);
    assert_eq!(one.answer(again), r#"{"stream":"S","seq":100}"#);
}

#[test]
fn an_emptied_stream_begins_where_it_is_to_begin_after_each_start() {
    let config = StreamConfig { first_seq: 100, ..config() };
    let mark = StoreMark { only_added: true, ..StoreMark::default() };
    let mut store = Store::default();
    store.mark = Some(mark);
    let mut one = Replica::with("n1", store, config, Limits::default()).restart();
    let mut log = Log::new();
    one.with_stream(|stream, cx| stream.leadership_gained(cx));
    let first = log.publish(&mut one, "s.a", "x");
    log.commit_to(&mut [&mut one]);
    assert_eq!(one.answer(first), r#"{"stream":"S","seq":100}"#);
}

/// Red when a replica keeps more of a message than a nats-server does that applies the same log.
#[test]
fn who_asked_for_a_message_is_not_stored_with_it() {
    let config = StreamConfig { allow_atomic: true, ..config() };
    let (mut one, mut two, mut log) = two(&config);
    let info = r#"Nats-Request-Info: {"acc":"A"}"#;
    log.publish(&mut one, "s.a", "before");
    log.publish_with(&mut one, "s.a", &format!("{info}\r\nOwn: 1"), "between");
    log.publish_with(&mut one, "s.a", info, "alone");
    log.publish_with(&mut one, "s.a", "Own: 2", "behind");
    for (number, more) in [(1, ""), (2, "\r\nNats-Batch-Commit: 1")] {
        let batch = format!("Nats-Batch-Id: b\r\nNats-Batch-Sequence: {number}{more}");
        log.publish_with(&mut one, "s.a", &format!("{info}\r\n{batch}"), "batch");
    }
    log.commit_to(&mut [&mut one, &mut two]);
    let stored = (1..=4).map(|sequence| message(&one, sequence)).collect::<Vec<_>>();
    let expected = [
        ("", "before"),
        ("NATS/1.0\r\nOwn: 1\r\n\r\n", "between"),
        ("", "alone"),
        ("NATS/1.0\r\nOwn: 2\r\n\r\n", "behind"),
    ];
    assert_eq!(stored, expected.map(|(header, body)| ("s.a".into(), header.into(), body.into())));
    for sequence in 5..=6 {
        assert!(!message(&one, sequence).1.contains("Request-Info"));
    }
    let size = |at| {
        let (subject, header, body) = message(&one, at);
        let more = if header.is_empty() { 30 } else { 34 };
        (more + subject.len() + header.len() + body.len()) as u64
    };
    assert_eq!(one.stream.state().bytes.get(), (1..=6).map(size).sum::<u64>());
    assert_same(&one, &two);
    assert_same(&one, &two.restart());
}

/// Red when a start knows no more of the last message than what is left.
#[test]
fn when_the_last_message_came_is_known_after_it_is_gone() {
    let (mut one, mut log) = leader();
    let mut three = || {
        log.publish(&mut one, "s.a", "x");
        one.now = one.now + Duration::from_secs(5);
        log.publish(&mut one, "s.a", "x");
        log.delete(&mut one, 2);
        log.commit_to(&mut [&mut one]);
    };
    three();
    let last = GoTime::from_time(one.now);
    assert_eq!((one.kept(), one.stream.info().last_ts), (vec![1], last));
    let mut one = one.restart();
    assert_eq!((one.kept(), one.stream.info().last_ts), (vec![1], last));
    one.with_stream(|stream, cx| stream.leadership_gained(cx));
    log.purge(&mut one, "", 0, 0);
    log.commit_to(&mut [&mut one]);
    let one = one.restart();
    assert_eq!((one.kept(), one.stream.info().last_ts), (vec![], last));
}
