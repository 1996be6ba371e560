//! The limits of a stream, and removals caused by messages, which are the same on every replica.

use jetwake::ids::{ByteCount, Sequence};
use jetwake::limits::Limits;
use jetwake::time::Duration;
use jetwake::wire::{DeleteRange, DiscardPolicy, EntryKind, StreamConfig, StreamMessageView};

use crate::rig::{Pair, ack, assert_same, config, error};

const SECOND: i64 = 1_000_000_000;

#[test]
fn the_oldest_messages_give_way() {
    let mut pair = Pair::new(&StreamConfig { max_msgs: 3, ..config() });
    pair.publish_all(&["s.a", "s.b", "s.c", "s.d"]).commit();
    assert_eq!(pair.one.kept(), [2, 3, 4], "what one record adds and takes out is never stored");
    pair.publish_all(&["s.a", "s.b"]).commit();
    assert_eq!(pair.one.kept(), [4, 5, 6]);
    pair.assert_same();
    pair.publish_all(&["s.a"; 10]).commit();
    assert_eq!(pair.one.kept(), [14, 15, 16]);
    assert_same(&pair.one.restart(), &pair.two);
}

#[test]
fn a_bound_of_bytes_takes_out_as_many_as_it_must() {
    let mut pair = Pair::new(&StreamConfig { max_bytes: 3 * (30 + 3 + 10), ..config() });
    pair.publish_many("s.a", "0123456789", 5).commit();
    assert_eq!(pair.one.kept(), [3, 4, 5]);
    pair.publish("s.a", &"x".repeat(30)).commit();
    assert_eq!(pair.one.kept(), [5, 6]);
    pair.assert_same();
}

#[test]
fn each_subject_has_its_bound() {
    let mut pair = Pair::new(&StreamConfig { max_msgs_per_subject: 2, max_msgs: 5, ..config() });
    pair.publish_all(&["s.a", "s.b", "s.a", "s.a", "s.c", "s.c"]).commit();
    assert_eq!(pair.one.kept(), [2, 3, 4, 5, 6]);
    pair.publish_all(&["s.c", "s.d"]).commit();
    assert_eq!(pair.one.kept(), [3, 4, 6, 7, 8], "5 for its subject, 2 for the stream");
    pair.assert_same_across_restarts();
}

#[test]
fn new_messages_are_discarded_with_what_is_in_flight_counted() {
    let config = StreamConfig { max_msgs: 2, discard: DiscardPolicy::New, ..config() };
    let mut pair = Pair::new(&config);
    pair.publish_all(&["s.a", "s.b"]);
    assert_eq!(pair.publish("s.c", "x").answer(), error(503, 10077, "maximum messages exceeded"));
    pair.commit();
    assert_eq!(pair.publish("s.c", "x").answer(), error(503, 10077, "maximum messages exceeded"));
    pair.delete(1).commit();
    assert_eq!(pair.publish("s.c", "x").commit(), ack(3), "what was refused cost no sequence");
    pair.assert_same();
}

#[test]
fn new_bytes_are_discarded_with_what_is_in_flight_counted() {
    let config = StreamConfig { max_bytes: 100, discard: DiscardPolicy::New, ..config() };
    let mut pair = Pair::new(&config);
    let first = pair.publish("s.a", &"x".repeat(17)).id;
    let full = pair.publish("s.a", &"x".repeat(18)).id;
    let second = pair.publish("s.a", &"x".repeat(17)).commit();
    assert_eq!(pair.one.answer(full), error(503, 10077, "maximum bytes exceeded"));
    assert_eq!((pair.one.answer(first), second), (ack(1), ack(2)));
}

#[test]
fn new_messages_of_a_full_subject_are_discarded() {
    let config = StreamConfig {
        max_msgs_per_subject: 1,
        max_msgs: 3,
        discard: DiscardPolicy::New,
        discard_new_per_subject: true,
        ..config()
    };
    let mut pair = Pair::new(&config);
    let why = "maximum messages per subject exceeded";
    let first = pair.publish("s.a", "x").id;
    assert_eq!(pair.publish("s.a", "x").answer(), error(503, 10077, why));
    pair.commit();
    assert_eq!(pair.one.answer(first), ack(1));
    assert_eq!(pair.publish("s.a", "x").answer(), error(503, 10077, why));
    let other = pair.publish("s.b", "x").id;
    pair.delete(1).commit();
    assert_eq!(pair.one.answer(other), ack(2));
    let again = pair.publish("s.a", "x").commit();
    assert_eq!((again, pair.one.kept()), (ack(3), [2, 3].to_vec()));
    pair.assert_same();
}

#[test]
fn a_subject_that_replaces_its_message_has_room_where_new_ones_are_discarded() {
    let config = StreamConfig { max_msgs_per_subject: 1, discard: DiscardPolicy::New, ..config() };
    let mut pair = Pair::new(&config);
    pair.publish_all(&["s.a", "s.a", "s.b"]).commit();
    assert_eq!(pair.one.kept(), [2, 3]);
    pair.assert_same();
}

#[test]
fn a_rollup_takes_the_place_of_its_subject_or_of_all() {
    let mut pair = Pair::new(&StreamConfig { allow_rollup_hdrs: true, ..config() });
    pair.publish_all(&["s.a", "s.b", "s.a", "s.b"]);
    pair.publish_with("s.a", "Nats-Rollup: SUB", "x").commit();
    assert_eq!(pair.one.kept(), [2, 4, 5]);
    pair.publish_all(&["s.c", "s.b"]);
    pair.publish_with("s.d", "Nats-Rollup: all", "x");
    pair.publish_all(&["s.c"]).commit();
    assert_eq!(pair.one.kept(), [8, 9]);
    pair.assert_same();
    let wrong = pair.publish_with("s.d", "Nats-Rollup: some", "x").answer();
    let why = r#"rollup value invalid: \"some\""#;
    assert_eq!(wrong, error(500, 10111, why));
}

#[test]
fn a_stream_that_cannot_be_purged_takes_no_rollup() {
    let config = StreamConfig { allow_rollup_hdrs: true, deny_purge: true, ..config() };
    let mut pair = Pair::new(&config);
    let refused = pair.publish_with("s.d", "Nats-Rollup: all", "x").answer();
    assert_eq!(refused, error(500, 10111, "rollup not permitted"));
}

#[test]
fn a_message_takes_with_it_what_has_ended_by_its_time() {
    let mut pair = Pair::new(&StreamConfig { max_age: 10 * SECOND, ..config() });
    pair.publish_all(&["s.a", "s.b"]).commit();
    pair.one.now = pair.one.now + Duration::from_secs(6);
    pair.publish_all(&["s.a"]).commit();
    assert_eq!(pair.one.kept(), [1, 2, 3]);
    pair.one.now = pair.one.now + Duration::from_secs(4);
    pair.publish_all(&["s.a"]);
    // The follower's clock has no say.
    pair.commit();
    assert_eq!((pair.one.kept(), pair.two.kept()), ([3, 4].to_vec(), [3, 4].to_vec()));
    pair.assert_same();
}

#[test]
fn the_leader_removes_what_has_ended_while_no_messages_come() {
    let mut pair = Pair::new(&StreamConfig { max_age: 10 * SECOND, ..config() });
    pair.publish_all(&["s.a"; 5]).commit();
    pair.one.now = pair.one.now + Duration::from_secs(1);
    pair.publish_all(&["s.a"]).commit();
    pair.pass(Duration::from_millis(9_500));
    pair.two.now = pair.one.now;
    assert_eq!(pair.two.stream.deadline(), None, "a follower waits for its leader");
    assert_eq!(pair.one.kept().len(), 6, "not before a quorum has it");
    let before = pair.log.records.len();
    pair.commit();
    assert_eq!((pair.one.kept(), pair.log.records[before].1.entries.len()), ([6].to_vec(), 1));
    pair.pass(Duration::from_secs(1));
    pair.commit();
    pair.assert_same();
    let state = pair.one.stream.state();
    assert_eq!((state.messages, state.first.get(), state.last.get()), (0, 7, 6));
    pair.pass(Duration::from_secs(1));
    assert_eq!(pair.one.stream.deadline(), None);
}

#[test]
fn a_message_may_say_how_long_it_lives() {
    let config = StreamConfig { allow_msg_ttl: true, max_age: 100 * SECOND, ..config() };
    let mut pair = Pair::new(&config);
    for ttl in ["5s", "never", "0", "3", "1h"] {
        let fields = match ttl {
            "0" => "Nats-TTL:".to_string(),
            ttl => format!("Nats-TTL: {ttl}"),
        };
        pair.publish_with("s.a", &fields, "x");
    }
    pair.commit();
    pair.pass(Duration::from_secs(4));
    pair.commit();
    assert_eq!(pair.one.kept(), [1, 2, 3, 5]);
    // Restarted replicas know it too.
    pair.restart_leader();
    pair.pass(Duration::from_secs(2));
    pair.commit();
    assert_eq!(pair.one.kept(), [2, 3, 5]);
    pair.pass(Duration::from_secs(100));
    pair.commit();
    assert_eq!(pair.one.kept(), [2], "what never ends outlives the stream's age");
    pair.assert_same();
}

#[test]
fn bad_times_to_live_are_refused() {
    let mut pair = Pair::new(&StreamConfig { allow_msg_ttl: true, ..config() });
    for ttl in ["0", "-1s", "soon", "999ms"] {
        let refused = pair.publish_with("s.a", &format!("Nats-TTL: {ttl}"), "x").answer();
        assert_eq!(refused, error(400, 10165, "invalid per-message TTL"), "{ttl}");
    }
}

/// nats-server's issues 3567 and 3596: a replica that removes by its own clock may keep another message
/// in its place, and then the replicas begin with different ones.
#[test]
fn defect_54_replicas_begin_with_the_same_message_whenever_their_timers_fire() {
    let mut pair = Pair::new(&StreamConfig { allow_msg_ttl: true, max_msgs: 3, ..config() });
    pair.publish_all(&["s.a", "s.b"]);
    pair.publish_with("s.c", "Nats-TTL: 1s", "x").commit();
    // Proposed before the end of the third, applied behind it on one of the two.
    pair.one.now = pair.one.now + Duration::from_millis(900);
    pair.publish_all(&["s.d"]);
    pair.one.now = pair.one.now + Duration::from_millis(200);
    pair.commit();
    pair.assert_same();
    assert_eq!(pair.two.kept(), [2, 3, 4]);
    pair.pass(Duration::from_secs(1));
    pair.commit();
    assert_eq!(pair.two.kept(), [2, 4]);
    pair.assert_same();
}

#[test]
fn a_new_leader_goes_on_removing_what_has_ended() {
    let mut pair = Pair::new(&StreamConfig { max_age: 10 * SECOND, ..config() });
    pair.publish_all(&["s.a"; 3]).commit();
    pair.one.step_down();
    assert_eq!(pair.one.stream.deadline(), None);
    pair.two.lead();
    pair.pass(Duration::from_secs(11));
    pair.commit();
    assert_eq!((pair.one.kept().len(), pair.two.kept().len()), (0, 0));
    pair.assert_same();
}

#[test]
fn a_removal_that_the_group_did_not_take_is_proposed_again() {
    let mut pair = Pair::new(&StreamConfig { max_age: SECOND, ..config() });
    pair.publish_all(&["s.a"; 3]).commit();
    pair.log.full = true;
    pair.pass(Duration::from_millis(1_100));
    pair.log.full = false;
    pair.pass(Duration::from_secs(1));
    pair.commit();
    assert!(pair.one.kept().is_empty());
}

/// A server of another kind proposes what expects another id, behind this sequence.
fn push_expecting_another(pair: &mut Pair, sequence: u64) {
    let message = StreamMessageView {
        subject: b"s.b",
        header: b"NATS/1.0\r\nNats-Expected-Last-Msg-Id: other\r\n\r\n",
        sequence: Sequence::new(sequence),
        timestamp: 5,
        ..StreamMessageView::default()
    };
    pair.push_message(message);
}

#[test]
fn a_last_message_id_is_checked_again_when_it_is_applied() {
    let mut pair = Pair::plain();
    pair.publish_with("s.a", "Nats-Msg-Id: m1", "x").commit();
    push_expecting_another(&mut pair, 1);
    pair.commit();
    assert_eq!((pair.one.kept(), pair.one.stream.state().failed), ([1].to_vec(), 1));
    let next = pair.publish("s.c", "x").commit();
    assert_eq!((next, pair.one.kept()), (ack(2), [1, 2].to_vec()));
    pair.assert_same();
}

/// Nats-servers remember the id of the last message whatever moves the end past it.
/// Fails if a replica stores what they refuse: all that follows lies one sequence off.
#[test]
fn the_id_of_the_last_message_outlives_what_moves_the_end() {
    let mut pair = Pair::plain();
    pair.publish_with("s.a", "Nats-Msg-Id: m1", "x");
    pair.purge("", 100, 0).commit();
    push_expecting_another(&mut pair, 99);
    pair.commit();
    assert_eq!((pair.one.kept(), pair.one.stream.state().failed), (vec![], 1));
    let range = DeleteRange::new(Sequence::new(100), 11);
    pair.log.push_raw(EntryKind::Normal, &range.to_bytes());
    let skip = StreamMessageView::skip(Sequence::new(111));
    pair.push_message(skip);
    push_expecting_another(&mut pair, 112);
    pair.commit();
    assert_eq!((pair.one.kept(), pair.one.stream.state().failed), (vec![], 2));
    let next = pair.publish_with("s.a", "Nats-Expected-Last-Msg-Id: m1", "x").commit();
    assert_eq!((next, pair.one.kept()), (ack(112), vec![112]));
    pair.assert_same();
}

/// A replica that begins with the snapshot of a stream whose last message is gone does not know the id
/// of that.
#[test]
fn an_expected_last_id_of_a_message_that_is_gone_is_believed() {
    let mut pair = Pair::plain();
    pair.publish_with("s.a", "Nats-Msg-Id: a", "x").commit_alone();
    pair.purge("", 0, 0).commit_alone();
    pair.install_snapshot();
    pair.carry();
    assert_eq!(pair.publish_with("s.a", "Nats-Expected-Last-Msg-Id: a", "y").commit(), ack(2));
    pair.assert_same();
}

#[test]
fn an_account_has_no_more_bytes_than_its_node_allows() {
    let limits = Limits { account_bytes: ByteCount::new(100), ..Limits::default() };
    let mut pair = Pair::with(&config(), &limits);
    pair.publish("s.a", &"x".repeat(60));
    let refused = pair.publish("s.a", &"x".repeat(10)).answer();
    assert_eq!(refused, error(400, 10002, "resource limits exceeded for account"));
}

#[test]
fn a_sealed_stream_takes_nothing() {
    let mut pair = Pair::new(&StreamConfig { sealed: true, ..config() });
    let publish = pair.publish("s.a", "x").answer();
    assert_eq!(publish, error(400, 10109, "invalid operation on sealed stream"));
}
