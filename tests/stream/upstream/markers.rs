//! Markers where the last message of a subject has ended: `jetstream_test.go`, `jetstream_cluster_2_test.go` and
//! `jetstream_cluster_4_test.go` of nats-server.

use jetwake::internals::stream::check_config;
use jetwake::time::Duration;
use jetwake::wire::{DiscardPolicy, StreamConfig};

use super::STORAGES;
use crate::rig::{Pair, assert_contains, config};

const SECOND: i64 = 1_000_000_000;

/// Messages live for `age` seconds, and markers for `marker`.
fn marking(age: i64, marker: i64) -> StreamConfig {
    let (max_age, subject_delete_marker_ttl) = (age * SECOND, marker * SECOND);
    StreamConfig { max_age, subject_delete_marker_ttl, ..config() }
}

/// The header of a marker that lives so long.
fn marker(life: &str) -> String {
    format!(
        "NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\nNats-TTL: {life}\r\nNats-Rollup: sub\r\n\r\n"
    )
}

/// `TestJetStreamClusterSubjectDeleteMarkers` and `…ClusteredProposal`: what is published behind a marker has the
/// sequence behind it.
/// Fails if messages end when others are applied.
#[test]
fn jetstream_cluster_subject_delete_markers() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..marking(1, 1) });
        pair.publish_many("s.a", "", 3).commit();
        pair.run_for_ms(1500);
        assert_eq!(pair.two.span(), (1, 4, 4));
        assert_eq!(pair.two.header(4), marker("1s"));
        pair.assert_same();
        pair.run_for_ms(1500);
        assert_eq!(pair.two.span(), (0, 5, 4), "and it leaves none itself");
        pair.publish("s.a", "").commit();
        assert_eq!(pair.two.span(), (1, 5, 5));
        pair.assert_same();
    }
}

/// With and without an age of the stream: `…TTLRollupWithMaxAge`, `…TTLRollupWithoutMaxAge`.
/// Fails if `Lifetimes::ended` names what ended by its age alone.
#[test]
fn jetstream_cluster_subject_delete_markers_ttl_rollup() {
    for (age, ttl) in [(1, "2s"), (0, "1s")] {
        let mut pair = Pair::new(&marking(age, 1));
        pair.publish_many("s.a", "", 3);
        pair.publish_with("s.a", &format!("Nats-TTL: {ttl}\r\nNats-Rollup: sub"), "").commit();
        assert_eq!(pair.two.span(), (1, 4, 4));
        pair.run_for_ms(1250);
        assert_eq!((pair.two.span(), pair.two.header(5)), ((1, 5, 5), marker("1s")));
        pair.run_for_ms(1250);
        assert_eq!((pair.one.span(), pair.two.span()), ((0, 6, 5), (0, 6, 5)));
    }
}

/// Fails if the header keeps a life that is shorter than a marker's, or if one message a subject changes it.
#[test]
fn jetstream_cluster_subject_delete_markers_minimum_ttl() {
    let mut pair = Pair::new(&marking(0, 3));
    pair.publish_ttl("1s").commit();
    pair.run_for_ms(1500);
    assert_eq!(pair.two.header(1), "NATS/1.0\r\nNats-TTL: 3\r\n\r\n");
    pair.run_for_ms(2000);
    assert_eq!((pair.two.span(), pair.two.header(2)), ((1, 2, 2), marker("3s")));
    // The marker ends before this message, which leaves a new one.
    pair.publish_ttl("1s").commit();
    pair.run_for_ms(3500);
    assert_eq!((pair.two.span(), pair.two.header(4)), ((1, 4, 4), marker("3s")));
    pair.assert_same();
}

/// Fails if `Markers::of` looks at no bound.
#[test]
fn jetstream_cluster_subject_delete_markers_minimum_ttl_exception_max_msgs_per() {
    let mut pair = Pair::new(&StreamConfig { max_msgs_per_subject: 1, ..marking(0, 3600) });
    for first in [1, 3] {
        pair.publish_ttl("1s").commit();
        assert_eq!(pair.two.span(), (1, first, first));
        pair.run_for_ms(1500);
        assert_eq!((pair.two.span().1, pair.two.header(first + 1)), (first + 1, marker("1h0m0s")));
    }
}

/// Fails if a message without an end gets that of markers.
#[test]
fn jetstream_cluster_subject_delete_markers_no_msg_ttl_set() {
    let mut pair = Pair::new(&marking(0, 1));
    pair.publish("s.a", "").commit();
    pair.run_for_ms(5000);
    assert_eq!(pair.two.span(), (1, 1, 1));
}

/// Fails if a start, or a new leader, takes out what has ended without a marker.
#[test]
fn jetstream_cluster_sdm_max_age_on_recover() {
    let mut pair = Pair::new(&marking(1, 1));
    pair.publish("s.a", "").commit();
    pair.restart();
    for replica in [&mut pair.one, &mut pair.two] {
        replica.now = replica.now + Duration::from_secs(10);
    }
    assert_eq!((pair.one.span(), pair.two.span()), ((1, 1, 1), (1, 1, 1)));
    pair.two.lead();
    pair.run_for_ms(250);
    assert_eq!((pair.one.span(), pair.one.header(2)), ((1, 2, 2), marker("1s")));
    pair.assert_same();
}

/// A replica that applies nothing for a while removes nothing of its own accord: `…SDMMaxAgeRemoveMsgProposal` and
/// `…SDMTTLRemoveMsgProposal`.
#[test]
fn jetstream_cluster_sdm_remove_msg_proposal() {
    for (age, ttl, steps) in [(1, "", 6), (0, "2s", 10)] {
        let mut pair = Pair::new(&marking(age, 2));
        match age {
            0 => _ = pair.publish_ttl(ttl),
            _ => _ = pair.publish("s.a", ""),
        }
        pair.commit();
        for _ in 0..steps {
            pair.pass(Duration::from_millis(250));
            pair.commit_alone();
        }
        pair.two.pass(&mut pair.log, Duration::from_millis(2500));
        assert_eq!((pair.one.span(), pair.two.span()), ((1, 2, 2), (1, 1, 1)));
        pair.log.feed(&mut pair.two);
        assert_eq!(pair.two.header(2), marker("2s"));
        pair.assert_same();
    }
}

/// Nothing is committed for a while: the ends are proposed once.
/// Fails if the leader proposes again what is in flight.
#[test]
fn jetstream_cluster_sdm_max_age_remove_msg_proposal_limit_retries() {
    let mut pair = Pair::new(&marking(1, 1));
    pair.publish("s.a", "");
    pair.publish("s.b", "").commit();
    (0..20).for_each(|_| pair.pass(Duration::from_millis(250)));
    pair.commit();
    let proposed = pair.log.records.last().expect("a record").1.entries.views().count();
    assert_eq!((proposed, pair.two.span()), (2, (2, 3, 4)));
}

/// Fails if only the first message of a subject is ended with its last.
#[test]
fn jetstream_cluster_sdm_inflight_ttl() {
    let mut pair = Pair::new(&marking(0, 2));
    pair.publish_ttl("2s");
    pair.publish_ttl("2500ms").commit();
    (0..12).for_each(|_| pair.pass(Duration::from_millis(250)));
    pair.publish("s.a", "").commit();
    assert!(!pair.two.kept().contains(&1), "{:?}", pair.two.kept());
    pair.run_for_ms(1000);
    assert!(!pair.two.kept().contains(&2) && pair.two.kept().len() == 1, "{:?}", pair.two.kept());
    pair.assert_same();
}

/// No marker comes between messages that end one after the other, whatever bound takes some of them.
#[test]
fn jetstream_cluster_sdm_ttl_and_max_msgs_per() {
    for rest in [500, 0] {
        let mut pair = Pair::new(&StreamConfig { max_msgs_per_subject: 3, ..marking(0, 2) });
        for _ in 0..6 {
            pair.publish_ttl("2s").commit();
            pair.run_for_ms(rest);
        }
        pair.run_for_ms(2500 - rest);
        assert_eq!((pair.two.span(), pair.two.header(7)), ((1, 7, 7), marker("2s")));
        pair.assert_same();
    }
}

/// The newer message ends first: the older one is then the last.
#[test]
fn jetstream_cluster_sdm_msg_ttl_reverse_expiry() {
    let mut pair = Pair::new(&marking(0, 2));
    pair.publish_ttl("3s");
    pair.publish_ttl("2s").commit();
    pair.run_for_ms(2250);
    assert_eq!(pair.two.kept(), [1]);
    pair.run_for_ms(1000);
    assert_eq!((pair.two.kept(), pair.two.header(3)), (vec![3], marker("2s")));
    pair.assert_same();
}

/// The next leader finds that the expired message is no longer the last.
#[test]
fn jetstream_cluster_sdm_reset_last() {
    let mut pair = Pair::new(&marking(2, 1));
    pair.publish("s.a", "").commit();
    pair.publish_ttl("never");
    pair.two.now = pair.two.now + Duration::from_millis(2500);
    pair.one.now = pair.two.now;
    pair.commit();
    pair.hand_over();
    pair.run_for_ms(1000);
    assert_eq!(
        (pair.one.span(), pair.one.header(2)),
        ((1, 2, 2), "NATS/1.0\r\nNats-TTL: never\r\n\r\n".into())
    );
    pair.assert_same();
}

/// The message that purges a key is a marker itself. Fails if `is_marker` looks for a reason alone,
/// or for a rollup beside it.
#[test]
fn jetstream_kv_no_subject_delete_marker_on_purge_marker() {
    let mut pair = Pair::new(&StreamConfig { max_msgs_per_subject: 1, ..marking(2, 60) });
    for more in ["\r\nNats-Rollup: sub", "\r\nNats-Rollup: sub\r\nNats-TTL: 1s", ""] {
        let purge = format!("KV-Operation: PURGE{more}");
        pair.publish_with("s.a", &purge, "").commit();
        assert_eq!(pair.two.span().0, 1);
        pair.run_for_ms(2500);
        assert_eq!(pair.two.span().0, 0);
    }
    assert_eq!(pair.two.span().2, 3, "no marker came");
}

/// Fails if the record can never be applied, by any replica.
#[test]
fn a_header_without_room_for_a_longer_life_keeps_its_own() {
    let mut pair = Pair::new(&marking(0, 3600));
    for (spare, life) in [(0, "1s"), (2, "3600")] {
        let fixed = "NATS/1.0\r\nNats-TTL: 1s\r\nPad: \r\n\r\n".len();
        let pad = "x".repeat(usize::from(u16::MAX) - spare - fixed);
        let id = pair.publish_with("s.a", &format!("Nats-TTL: 1s\r\nPad: {pad}"), "").commit();
        assert_contains(id, "seq");
        assert!(pair.two.stream.is_current(), "{:?}", pair.two.stream.stopped());
        let found = pair.two.header(pair.two.span().2);
        assert!(found.contains(&format!("\r\nNats-TTL: {life}\r\n")), "{}", &found[..40]);
        pair.assert_same();
    }
}

/// Fails if a leader without room for a marker looks for what has ended at once, again and again.
#[test]
fn markers_wait_in_peace_while_the_leader_is_full() {
    let mut pair = Pair::new(&marking(1, 1));
    pair.one.limits.publishes_in_flight = 1;
    pair.publish("s.a", "").commit();
    pair.publish("s.b", "");
    for _ in 0..8 {
        pair.one.now = pair.one.now + Duration::from_millis(500);
        pair.one.with_stream(|stream, cx| stream.handle_deadline(cx));
        pair.propose_own();
        let next = pair.one.stream.deadline();
        assert!(next.is_none_or(|(at, _)| at > pair.one.now), "{next:?} has come");
    }
    pair.commit();
    pair.propose_own();
    pair.commit();
    assert_eq!(pair.two.header(3), marker("1s"));
}

/// A stream that is full of what has ended has room for the markers that take its place.
#[test]
fn a_full_stream_that_takes_nothing_new_leaves_markers() {
    let discard = DiscardPolicy::New;
    let mut pair = Pair::new(&StreamConfig { max_msgs: 2, discard, ..marking(1, 1) });
    pair.publish("s.a", "");
    pair.publish("s.b", "").commit();
    pair.run_for_ms(1250);
    assert_eq!((pair.two.kept(), pair.two.header(4)), (vec![3, 4], marker("1s")));
    pair.run_for_ms(1250);
    assert_eq!(pair.two.span(), (0, 5, 4));
}

/// Fails if a marker stands where the next increment looks for the last sum.
#[test]
fn an_expired_counter_restarts() {
    let mut pair = Pair::new(&StreamConfig { allow_msg_counter: true, ..marking(1, 1) });
    for sum in [7, 1] {
        let counted = pair.publish_with("s.a", &format!("Nats-Incr: {sum}"), "").id;
        pair.propose_own();
        pair.commit();
        assert_contains(pair.one.answer(counted), &format!(r#""val":"{sum}""#));
        pair.run_for_ms(1250);
        assert_eq!(pair.two.span().0, 0);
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
