//! The configuration of a running stream changes at the same log index on every replica.

use jetwake::ids::Index;
use jetwake::time::Duration;
use jetwake::wire::{DiscardPolicy, StreamConfig, SubjectTransform};

use crate::rig::{Pair, Replica, ack, assert_same, carry, config, error};

/// A leader and a follower of a stream that the meta group assigned.
fn assigned(config: &StreamConfig) -> Pair {
    let mut pair = Pair::new(config);
    for replica in [&mut pair.one, &mut pair.two] {
        replica.stream.reconfigure(config.clone(), 0);
    }
    pair.propose_own();
    pair
}

impl Pair {
    /// Publishes a message for each number, without committing them.
    fn publish_numbers(&mut self, numbers: std::ops::RangeInclusive<u64>) {
        numbers.for_each(|number| _ = self.publish("s.a", &number.to_string()));
    }
}

fn most(messages: i64) -> StreamConfig {
    StreamConfig { max_msgs: messages, ..config() }
}

/// Fails if a replica applies a limit as soon as it is assigned.
#[test]
fn a_bound_changes_between_the_same_two_messages_everywhere() {
    let mut pair = assigned(&config());
    pair.publish_numbers(1..=6);
    pair.commit();
    // The follower gets the assignment before the preceding records.
    pair.two.stream.reconfigure(most(3), 0);
    pair.publish("s.a", "7").commit();
    assert_eq!(pair.two.kept(), [1, 2, 3, 4, 5, 6, 7]);
    // In the middle of a record.
    pair.publish("s.a", "8");
    pair.log.reconfigure(&mut pair.one, &most(3));
    let last = pair.publish("s.a", "9").commit();
    assert_eq!((pair.one.kept(), last), (vec![7, 8, 9], ack(9)));
    pair.assert_same();
    // And wider again.
    pair.log.reconfigure(&mut pair.one, &most(5));
    pair.publish_numbers(10..=13);
    pair.commit();
    assert_eq!(pair.one.kept(), [9, 10, 11, 12, 13]);
    pair.assert_same();
}

/// A server without contact to the meta group may still lead, for example after a power cut.
#[test]
fn a_leader_with_an_older_configuration_does_not_restore_it() {
    let mut pair = assigned(&most(3));
    pair.log.reconfigure_to(&mut pair.one, &most(100), 1);
    pair.publish_many("s.a", "x", 10).commit();
    assert_eq!(pair.two.kept().len(), 10);
    pair.hand_over();
    pair.propose_own();
    let next = pair.publish("s.a", "x").commit();
    assert_eq!((next, pair.two.kept().len()), (ack(11), 11));
    // Nor does a start that reads it of the store.
    pair.two = pair.two.restart();
    pair.two.stream.reconfigure(most(3), 0);
    pair.two.lead();
    pair.propose_own();
    pair.commit();
    assert_eq!(pair.two.kept().len(), 11);
    // It takes up the next.
    pair.log.reconfigure_to(&mut pair.two, &most(5), 2);
    pair.commit();
    assert_eq!((pair.one.kept().len(), pair.two.kept().len()), (5, 5));
}

/// The old messages get the bounds that they had, not those of today.
#[test]
fn a_store_that_was_emptied_applies_the_log_as_it_was_then() {
    let mut pair = assigned(&most(3));
    pair.publish_many("s.a", "x", 10).commit();
    pair.log.reconfigure_to(&mut pair.one, &most(100), 1);
    pair.publish("s.a", "x").commit();
    // It does not know any more what was still to be removed.
    pair.two.store.mark.as_mut().expect("it was written").only_added = true;
    pair.two.store.only_adds = None;
    pair.two = pair.two.restart().restart();
    pair.log.feed(&mut pair.two);
    assert_eq!(pair.two.kept(), [8, 9, 10, 11]);
    pair.assert_same();
}

/// The messages that each limit removes at once, of four on two subjects.
#[test]
fn messages_beyond_a_new_limit_are_removed_at_once() {
    let size = 30 + 3 + 1;
    for (bounded, kept) in [
        (most(2), vec![3, 4]),
        (StreamConfig { max_bytes: size * 3, ..config() }, vec![2, 3, 4]),
        (StreamConfig { max_msgs_per_subject: 1, ..config() }, vec![2, 4]),
        // By the total first, as nats-server does.
        (StreamConfig { max_msgs: 3, max_msgs_per_subject: 2, ..config() }, vec![2, 3, 4]),
        (StreamConfig { max_msgs: 2, discard: DiscardPolicy::New, ..config() }, vec![1, 2, 3, 4]),
    ] {
        let mut pair = assigned(&config());
        for (subject, payload) in [("s.a", "1"), ("s.b", "2"), ("s.a", "3"), ("s.a", "4")] {
            pair.publish(subject, payload);
        }
        pair.commit();
        pair.log.reconfigure(&mut pair.one, &bounded);
        pair.commit();
        assert_eq!(pair.one.kept(), kept, "{bounded:?}");
        pair.assert_same();
        // A crash at any change of the store ends the same.
        for changes in 0..4 {
            let mut late = Replica::empty("n2", &bounded);
            pair.log.feed_through(&mut late, Index::new(1));
            late.changes_left = Some(changes);
            pair.log.feed(&mut late);
            let mut late = late.restart();
            pair.log.feed(&mut late);
            assert_same(&pair.one, &late);
        }
    }
}

/// Fails if the age is taken up for new messages alone.
#[test]
fn a_shorter_life_ends_what_is_there() {
    let mut pair = assigned(&config());
    pair.publish("s.a", "old");
    pair.source("s.a", "Nats-TTL: never", "kept");
    pair.source("s.a", "Nats-TTL: 2s", "short").commit();
    pair.pass(Duration::from_secs(5));
    pair.commit();
    assert_eq!(pair.one.kept(), [1, 2, 3], "headers are not heard yet");
    let hears = StreamConfig { allow_msg_ttl: true, ..config() };
    pair.log.reconfigure(&mut pair.one, &hears);
    pair.commit();
    pair.pass(Duration::from_secs(1));
    pair.commit();
    assert_eq!(pair.one.kept(), [1, 2]);
    pair.log.reconfigure(&mut pair.one, &StreamConfig { max_age: 1_000_000_000, ..hears });
    pair.commit();
    pair.pass(Duration::from_secs(1));
    pair.commit();
    assert_eq!(pair.one.kept(), [2]);
    pair.assert_same();
}

/// Fails if a replica that starts from a snapshot or its own disk uses the last assigned limits.
#[test]
fn a_snapshot_and_a_store_say_what_holds() {
    let mut pair = assigned(&most(2));
    pair.publish_numbers(1..=9);
    pair.commit();
    let (index, data) = pair.one.snapshot();
    // A server that was offline, and one that restarts: both are assigned the upcoming limit.
    let mut three = Replica::empty("n3", &most(5));
    three.stream.reconfigure(most(5), 0);
    three.install(index, &data);
    carry(&mut pair.one, &mut three);
    pair.two.config = most(5);
    pair.two = pair.two.restart();
    pair.publish("s.a", "10");
    pair.log.commit_to(&mut [&mut pair.one, &mut pair.two, &mut three]);
    for replica in [&pair.one, &pair.two, &three] {
        assert_eq!(replica.kept(), [9, 10]);
    }
    let mut three = three.restart();
    pair.log.reconfigure(&mut pair.one, &most(5));
    pair.publish("s.a", "11");
    pair.log.commit_to(&mut [&mut pair.one, &mut pair.two, &mut three]);
    for replica in [&pair.two, &three] {
        assert_eq!(replica.kept(), [9, 10, 11]);
        assert_same(&pair.one, replica);
    }
}

/// Fails if a store with missing messages of a snapshot forgets the rest of that snapshot.
#[test]
fn a_crash_in_a_catchup_leaves_the_configuration_with_the_snapshot() {
    let mut pair = assigned(&most(2));
    pair.publish_numbers(1..=9);
    pair.commit_alone();
    let (index, data) = pair.one.snapshot();
    pair.publish("s.a", "10");
    for changes in 1..=3 {
        pair.two = Replica::empty("n2", &most(5));
        pair.two.changes_left = Some(changes);
        pair.two.install(index, &data);
        // The group has lost the snapshot since.
        pair.two = pair.two.restart();
        pair.follow("n1");
        pair.carry();
        pair.commit();
        assert_eq!(pair.two.kept(), [9, 10], "{changes} changes");
        pair.assert_same();
    }
}

/// Fails if a new leader proposes nothing, or always.
#[test]
fn the_leader_proposes_a_configuration_missing_from_the_log() {
    let mut pair = assigned(&config());
    pair.publish("s.a", "1").commit();
    pair.one.step_down();
    // The leader was gone before it could propose; then it is the same again, and nothing is to be said.
    for (messages, entries) in [(3, 1), (3, 0), (2, 1)] {
        for replica in [&mut pair.one, &mut pair.two] {
            replica.stream.reconfigure(most(messages), 0);
        }
        pair.two.lead();
        pair.propose_own();
        pair.commit();
        assert_eq!(pair.log.records.last().expect("one").1.entries.len(), entries, "{messages}");
        pair.two.step_down();
    }
}

/// Fails if a message comes before the entry that says what becomes of it.
#[test]
fn nothing_is_taken_before_the_log_says_how_the_stream_is() {
    let mut pair = assigned(&config());
    pair.commit();
    pair.log.full = true;
    pair.log.reconfigure(&mut pair.one, &most(1));
    pair.log.full = false;
    assert_eq!(pair.publish("s.a", "1").answer(), error(503, 10023, "insufficient resources"));
    pair.one.now = pair.one.now + Duration::from_secs(1);
    pair.propose_own();
    pair.publish_numbers(1..=2);
    pair.commit();
    assert_eq!(pair.one.kept(), [2]);
    pair.assert_same();
}

/// Fails if what is proposed behind the entry is looked up under the subjects of before.
#[test]
fn subjects_are_looked_up_as_they_will_be_stored() {
    let mut pair = assigned(&config());
    pair.publish("s.a", "1").commit();
    let transform = SubjectTransform { src: "s.*".into(), dest: "t.{{wildcard(1)}}".into() };
    let transforms = StreamConfig { subject_transform: Some(transform), ..config() };
    pair.log.reconfigure(&mut pair.one, &transforms);
    let expects = "Nats-Expected-Last-Subject-Sequence: 0";
    assert_eq!(pair.publish_with("s.a", expects, "2").commit(), ack(2), "t.a had none");
    assert_eq!(pair.one.stream.info().num_subjects, 2);
    pair.assert_same();
}

/// Fails if a stream that jetwake did not assign logs its configuration: a member might be
/// nats-server.
#[test]
fn a_stream_that_was_given_says_nothing() {
    let mut pair = Pair::plain();
    pair.propose_own();
    pair.publish("s.a", "1").commit();
    assert_eq!(pair.log.records[0].1.entries.len(), 1);
    assert_eq!(pair.one.store.configured, None);
    let (_, data) = pair.one.snapshot();
    assert_eq!(data[0], 42, "as every server reads it");
}
