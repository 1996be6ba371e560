//! Markers where the last message of a subject has ended: `jetstream_test.go`, `jetstream_cluster_2_test.go` and
//! `jetstream_cluster_4_test.go` of upstream.

use jetwake::ids::Sequence;
use jetwake::limits::Limits;
use jetwake::stream::check_config;
use jetwake::time::Duration;
use jetwake::wire::{StreamConfig, StreamMessage};

use super::{STORAGES, hand_over, span};
use crate::rig::{Log, Replica, assert_same, config, two};

const SECOND: i64 = 1_000_000_000;

/// Messages live for `age` seconds, and markers for `marker`.
fn marking(age: i64, marker: i64) -> StreamConfig {
    let (max_age, subject_delete_marker_ttl) = (age * SECOND, marker * SECOND);
    StreamConfig { max_age, subject_delete_marker_ttl, ..config() }
}

fn live(log: &mut Log, one: &mut Replica, ttl: &str) {
    log.publish_with(one, "s.a", &format!("Nats-TTL: {ttl}"), "");
}

/// Time passes in steps, after each of which what the leader wants is committed.
fn pass(log: &mut Log, one: &mut Replica, two: &mut Replica, milliseconds: u64) {
    for _ in 0..milliseconds / 250 {
        one.pass(log, Duration::from_millis(250));
        log.commit_to(&mut [one, two]);
        two.now = one.now;
    }
}

fn header(one: &Replica, sequence: u64) -> String {
    let record = one.store.messages.get(&Sequence::new(sequence)).expect("it is there");
    let message = StreamMessage::decode(record, &Limits::default()).expect("a message");
    String::from_utf8(message.header().to_vec()).expect("text")
}

/// The header of a marker that lives so long.
fn marker(life: &str) -> String {
    format!(
        "NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\nNats-TTL: {life}\r\nNats-Rollup: sub\r\n\r\n"
    )
}

/// `TestJetStreamClusterSubjectDeleteMarkers` and `…ClusteredProposal`: what is published behind a marker has the
/// sequence behind it.
/// Red when messages end when others are applied.
#[test]
fn jetstream_cluster_subject_delete_markers() {
    for storage in STORAGES {
        let config = StreamConfig { storage, ..marking(1, 1) };
        let (mut one, mut two, mut log) = two(&config);
        (0..3).for_each(|_| _ = log.publish(&mut one, "s.a", ""));
        log.commit_to(&mut [&mut one, &mut two]);
        pass(&mut log, &mut one, &mut two, 1500);
        assert_eq!(span(&two), (1, 4, 4));
        assert_eq!(header(&two, 4), marker("1s"));
        assert_same(&one, &two);
        pass(&mut log, &mut one, &mut two, 1500);
        assert_eq!(span(&two), (0, 5, 4), "and it leaves none itself");
        log.publish(&mut one, "s.a", "");
        log.commit_to(&mut [&mut one, &mut two]);
        assert_eq!(span(&two), (1, 5, 5));
        assert_same(&one, &two);
    }
}

/// With and without an age of the stream: `…TTLRollupWithMaxAge`, `…TTLRollupWithoutMaxAge`.
/// Red when `Lifetimes::ended` names what ended by its age alone.
#[test]
fn jetstream_cluster_subject_delete_markers_ttl_rollup() {
    for (age, ttl) in [(1, "2s"), (0, "1s")] {
        let (mut one, mut two, mut log) = two(&marking(age, 1));
        (0..3).for_each(|_| _ = log.publish(&mut one, "s.a", ""));
        log.publish_with(&mut one, "s.a", &format!("Nats-TTL: {ttl}\r\nNats-Rollup: sub"), "");
        log.commit_to(&mut [&mut one, &mut two]);
        assert_eq!(span(&two), (1, 4, 4));
        pass(&mut log, &mut one, &mut two, 1250);
        assert_eq!((span(&two), header(&two, 5)), ((1, 5, 5), marker("1s")));
        pass(&mut log, &mut one, &mut two, 1250);
        assert_eq!((span(&one), span(&two)), ((0, 6, 5), (0, 6, 5)));
    }
}

/// Red when the header keeps a life that is shorter than a marker's, or when one message a subject changes it.
#[test]
fn jetstream_cluster_subject_delete_markers_minimum_ttl() {
    let (mut one, mut two, mut log) = two(&marking(0, 3));
    live(&mut log, &mut one, "1s");
    log.commit_to(&mut [&mut one, &mut two]);
    pass(&mut log, &mut one, &mut two, 1500);
    assert_eq!(header(&two, 1), "NATS/1.0\r\nNats-TTL: 3\r\n\r\n");
    pass(&mut log, &mut one, &mut two, 2000);
    assert_eq!((span(&two), header(&two, 2)), ((1, 2, 2), marker("3s")));
    // The marker ends before this message, which leaves a new one.
    live(&mut log, &mut one, "1s");
    log.commit_to(&mut [&mut one, &mut two]);
    pass(&mut log, &mut one, &mut two, 3500);
    assert_eq!((span(&two), header(&two, 4)), ((1, 4, 4), marker("3s")));
    assert_same(&one, &two);
}

/// Red when `Markers::of` looks at no bound.
#[test]
fn jetstream_cluster_subject_delete_markers_minimum_ttl_exception_max_msgs_per() {
    let config = StreamConfig { max_msgs_per_subject: 1, ..marking(0, 3600) };
    let (mut one, mut two, mut log) = two(&config);
    for first in [1, 3] {
        live(&mut log, &mut one, "1s");
        log.commit_to(&mut [&mut one, &mut two]);
        assert_eq!(span(&two), (1, first, first));
        pass(&mut log, &mut one, &mut two, 1500);
        assert_eq!((span(&two).1, header(&two, first + 1)), (first + 1, marker("1h0m0s")));
    }
}

/// Red when a message without an end gets that of markers.
#[test]
fn jetstream_cluster_subject_delete_markers_no_msg_ttl_set() {
    let (mut one, mut two, mut log) = two(&marking(0, 1));
    log.publish(&mut one, "s.a", "");
    log.commit_to(&mut [&mut one, &mut two]);
    pass(&mut log, &mut one, &mut two, 5000);
    assert_eq!(span(&two), (1, 1, 1));
}

/// Red when a start, or a new leader, takes out what has ended without a marker.
#[test]
fn jetstream_cluster_sdm_max_age_on_recover() {
    let (mut one, mut two, mut log) = two(&marking(1, 1));
    log.publish(&mut one, "s.a", "");
    log.commit_to(&mut [&mut one, &mut two]);
    let (mut one, mut two) = (one.restart(), two.restart());
    for replica in [&mut one, &mut two] {
        replica.now = replica.now + Duration::from_secs(10);
    }
    assert_eq!((span(&one), span(&two)), ((1, 1, 1), (1, 1, 1)));
    two.with_stream(|stream, cx| stream.leadership_gained(cx));
    pass(&mut log, &mut two, &mut one, 250);
    assert_eq!((span(&one), header(&one, 2)), ((1, 2, 2), marker("1s")));
    assert_same(&one, &two);
}

/// A replica that applies nothing for a while removes nothing of its own accord: `…SDMMaxAgeRemoveMsgProposal` and
/// `…SDMTTLRemoveMsgProposal`.
#[test]
fn jetstream_cluster_sdm_remove_msg_proposal() {
    for (age, ttl, steps) in [(1, "", 6), (0, "2s", 10)] {
        let (mut one, mut two, mut log) = two(&marking(age, 2));
        match age {
            0 => live(&mut log, &mut one, ttl),
            _ => _ = log.publish(&mut one, "s.a", ""),
        }
        log.commit_to(&mut [&mut one, &mut two]);
        for _ in 0..steps {
            one.pass(&mut log, Duration::from_millis(250));
            log.commit_to(&mut [&mut one]);
        }
        two.pass(&mut log, Duration::from_millis(2500));
        assert_eq!((span(&one), span(&two)), ((1, 2, 2), (1, 1, 1)));
        log.feed(&mut two);
        assert_eq!(header(&two, 2), marker("2s"));
        assert_same(&one, &two);
    }
}

/// Nothing is committed for a while: the ends are proposed once.
/// Red when the leader proposes again what is in flight.
#[test]
fn jetstream_cluster_sdm_max_age_remove_msg_proposal_limit_retries() {
    let (mut one, mut two, mut log) = two(&marking(1, 1));
    log.publish(&mut one, "s.a", "");
    log.publish(&mut one, "s.b", "");
    log.commit_to(&mut [&mut one, &mut two]);
    (0..20).for_each(|_| one.pass(&mut log, Duration::from_millis(250)));
    log.commit_to(&mut [&mut one, &mut two]);
    let proposed = log.records.last().expect("a record").1.entries.views().count();
    assert_eq!((proposed, span(&two)), (2, (2, 3, 4)));
}

/// Red when only the first message of a subject is ended with its last.
#[test]
fn jetstream_cluster_sdm_inflight_ttl() {
    let (mut one, mut two, mut log) = two(&marking(0, 2));
    live(&mut log, &mut one, "2s");
    live(&mut log, &mut one, "2500ms");
    log.commit_to(&mut [&mut one, &mut two]);
    (0..12).for_each(|_| one.pass(&mut log, Duration::from_millis(250)));
    log.publish(&mut one, "s.a", "");
    log.commit_to(&mut [&mut one, &mut two]);
    assert!(!two.kept().contains(&1), "{:?}", two.kept());
    pass(&mut log, &mut one, &mut two, 1000);
    assert!(!two.kept().contains(&2) && two.kept().len() == 1, "{:?}", two.kept());
    assert_same(&one, &two);
}

/// No marker comes between messages that end one after the other, whatever bound takes some of them.
#[test]
fn jetstream_cluster_sdm_ttl_and_max_msgs_per() {
    for rest in [500, 0] {
        let config = StreamConfig { max_msgs_per_subject: 3, ..marking(0, 2) };
        let (mut one, mut two, mut log) = two(&config);
        for _ in 0..6 {
            live(&mut log, &mut one, "2s");
            log.commit_to(&mut [&mut one, &mut two]);
            pass(&mut log, &mut one, &mut two, rest);
        }
        pass(&mut log, &mut one, &mut two, 2500 - rest);
        assert_eq!((span(&two), header(&two, 7)), ((1, 7, 7), marker("2s")));
        assert_same(&one, &two);
    }
}

/// The newer message ends first: the older one is then the last.
#[test]
fn jetstream_cluster_sdm_msg_ttl_reverse_expiry() {
    let (mut one, mut two, mut log) = two(&marking(0, 2));
    live(&mut log, &mut one, "3s");
    live(&mut log, &mut one, "2s");
    log.commit_to(&mut [&mut one, &mut two]);
    pass(&mut log, &mut one, &mut two, 2250);
    assert_eq!(two.kept(), [1]);
    pass(&mut log, &mut one, &mut two, 1000);
    assert_eq!((two.kept(), header(&two, 3)), (vec![3], marker("2s")));
    assert_same(&one, &two);
}

/// Who leads next finds that the message which ended is not the last any more.
#[test]
fn jetstream_cluster_sdm_reset_last() {
    let (mut one, mut two, mut log) = two(&marking(2, 1));
    log.publish(&mut one, "s.a", "");
    log.commit_to(&mut [&mut one, &mut two]);
    live(&mut log, &mut one, "never");
    two.now = two.now + Duration::from_millis(2500);
    one.now = two.now;
    log.commit_to(&mut [&mut one, &mut two]);
    hand_over(&mut one, &mut two);
    pass(&mut log, &mut two, &mut one, 1000);
    assert_eq!(
        (span(&one), header(&one, 2)),
        ((1, 2, 2), "NATS/1.0\r\nNats-TTL: never\r\n\r\n".into())
    );
    assert_same(&one, &two);
}

/// What purges a key is a marker itself.
/// Red when `is_marker` looks for a reason alone, or for a rollup beside it.
#[test]
fn jetstream_kv_no_subject_delete_marker_on_purge_marker() {
    let config = StreamConfig { max_msgs_per_subject: 1, ..marking(2, 60) };
    let (mut one, mut two, mut log) = two(&config);
    for more in ["\r\nNats-Rollup: sub", "\r\nNats-Rollup: sub\r\nNats-TTL: 1s", ""] {
        let purge = format!("KV-Operation: PURGE{more}");
        log.publish_with(&mut one, "s.a", &purge, "");
        log.commit_to(&mut [&mut one, &mut two]);
        assert_eq!(span(&two).0, 1);
        pass(&mut log, &mut one, &mut two, 2500);
        assert_eq!(span(&two).0, 0);
    }
    assert_eq!(span(&two).2, 3, "no marker came");
}

/// Red when the record can never be applied, by any replica.
#[test]
fn a_header_without_room_for_a_longer_life_keeps_its_own() {
    let (mut one, mut two, mut log) = two(&marking(0, 3600));
    for (spare, life) in [(0, "1s"), (2, "3600")] {
        let fixed = "NATS/1.0\r\nNats-TTL: 1s\r\nPad: \r\n\r\n".len();
        let pad = "x".repeat(usize::from(u16::MAX) - spare - fixed);
        let id = log.publish_with(&mut one, "s.a", &format!("Nats-TTL: 1s\r\nPad: {pad}"), "");
        log.commit_to(&mut [&mut one, &mut two]);
        assert!(one.answer(id).contains("seq"), "{}", one.answer(id));
        assert!(two.stream.is_current(), "{:?}", two.stream.stopped());
        let found = header(&two, span(&two).2);
        assert!(found.contains(&format!("\r\nNats-TTL: {life}\r\n")), "{}", &found[..40]);
        assert_same(&one, &two);
    }
}

/// Red when a leader without room for a marker looks for what has ended at once, again and again.
#[test]
fn markers_wait_in_peace_while_the_leader_is_full() {
    let (mut one, mut two, mut log) = two(&marking(1, 1));
    one.limits.publishes_in_flight = 1;
    log.publish(&mut one, "s.a", "");
    log.commit_to(&mut [&mut one, &mut two]);
    log.publish(&mut one, "s.b", "");
    for _ in 0..8 {
        one.now = one.now + Duration::from_millis(500);
        one.with_stream(|stream, cx| stream.handle_deadline(cx));
        log.propose_own(&mut one);
        let next = one.stream.deadline();
        assert!(next.is_none_or(|(at, _)| at > one.now), "{next:?} has come");
    }
    log.commit_to(&mut [&mut one, &mut two]);
    log.propose_own(&mut one);
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!(header(&two, 3), marker("1s"));
}

/// A stream that is full of what has ended has room for the markers that take its place.
#[test]
fn a_full_stream_that_takes_nothing_new_leaves_markers() {
    let discard = jetwake::wire::DiscardPolicy::New;
    let (mut one, mut two, mut log) = two(&StreamConfig { max_msgs: 2, discard, ..marking(1, 1) });
    log.publish(&mut one, "s.a", "");
    log.publish(&mut one, "s.b", "");
    log.commit_to(&mut [&mut one, &mut two]);
    pass(&mut log, &mut one, &mut two, 1250);
    assert_eq!((two.kept(), header(&two, 4)), (vec![3, 4], marker("1s")));
    pass(&mut log, &mut one, &mut two, 1250);
    assert_eq!(span(&two), (0, 5, 4));
}

/// Red when a marker stands where the next increment looks for the last sum.
#[test]
fn a_counter_that_has_ended_begins_anew() {
    let (mut one, mut two, mut log) =
        two(&StreamConfig { allow_msg_counter: true, ..marking(1, 1) });
    for sum in [7, 1] {
        let counted = log.publish_with(&mut one, "s.a", &format!("Nats-Incr: {sum}"), "");
        log.propose_own(&mut one);
        log.commit_to(&mut [&mut one, &mut two]);
        assert!(
            one.answer(counted).contains(&format!(r#""val":"{sum}""#)),
            "{}",
            one.answer(counted)
        );
        pass(&mut log, &mut one, &mut two, 1250);
        assert_eq!(span(&two).0, 0);
    }
}

#[test]
fn a_marker_lives_a_second_at_least() {
    for (life, good) in [(0, true), (SECOND, true), (SECOND - 1, false), (-1, false)] {
        let config = StreamConfig { subject_delete_marker_ttl: life, ..config() };
        let said = check_config(&config).map_err(|error| error.field);
        assert_eq!(said.is_ok(), good, "{said:?}");
    }
}
