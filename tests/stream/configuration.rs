//! A running stream becomes another at one place of its log, on every replica alike.

use jetwake::ids::{Index, PeerId};
use jetwake::limits::Limits;
use jetwake::stream::Notice;
use jetwake::time::Duration;
use jetwake::wire::{DiscardPolicy, StreamConfig, SubjectTransform};

use crate::catchup::{carry, install};
use crate::rig::{Log, Replica, Store, ack, assert_same, config, error};

/// A leader and a follower of a stream that the meta group assigned.
fn assigned(config: &StreamConfig) -> (Replica, Replica, Log) {
    let mut log = Log::new();
    let [mut one, two] = ["n1", "n2"].map(|name| {
        let (store, limits) = (Store::default(), Limits::default());
        let mut replica = Replica::with(name, store, config.clone(), limits);
        replica.stream.reconfigure(config.clone(), 0);
        replica
    });
    one.with_stream(|stream, cx| stream.leadership_gained(cx));
    log.propose_own(&mut one);
    (one, two, log)
}

fn most(messages: i64) -> StreamConfig {
    StreamConfig { max_msgs: messages, ..config() }
}

/// Red when a replica takes a bound up when it hears of it.
#[test]
fn a_bound_changes_between_the_same_two_messages_everywhere() {
    let (mut one, mut two, mut log) = assigned(&config());
    for number in 1..=6 {
        log.publish(&mut one, "s.a", &number.to_string());
    }
    log.commit_to(&mut [&mut one, &mut two]);
    // The follower hears of it before it has what comes in front of it.
    two.stream.reconfigure(most(3), 0);
    log.publish(&mut one, "s.a", "7");
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!(two.kept(), [1, 2, 3, 4, 5, 6, 7]);
    // In the middle of a record.
    log.publish(&mut one, "s.a", "8");
    log.reconfigure(&mut one, &most(3));
    let last = log.publish(&mut one, "s.a", "9");
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!((one.kept(), one.answer(last)), (vec![7, 8, 9], &*ack(9)));
    assert_same(&one, &two);
    // And wider again.
    log.reconfigure(&mut one, &most(5));
    for number in 10..=13 {
        log.publish(&mut one, "s.a", &number.to_string());
    }
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!(one.kept(), [9, 10, 11, 12, 13]);
    assert_same(&one, &two);
}

/// A server that hears nothing of the meta group may lead all the same: after a power cut, say.
#[test]
fn who_knows_an_older_configuration_does_not_bring_it_back() {
    let (mut one, mut two, mut log) = assigned(&most(3));
    log.reconfigure_to(&mut one, &most(100), 1);
    for _ in 0..10 {
        log.publish(&mut one, "s.a", "x");
    }
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!(two.kept().len(), 10);
    one.with_stream(|stream, cx| stream.leadership_lost(cx));
    two.with_stream(|stream, cx| stream.leadership_gained(cx));
    log.propose_own(&mut two);
    let next = log.publish(&mut two, "s.a", "x");
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!((two.answer(next), two.kept().len()), (&*ack(11), 11));
    // Nor does a start that reads it of the store.
    let mut two = two.restart();
    two.stream.reconfigure(most(3), 0);
    two.with_stream(|stream, cx| stream.leadership_gained(cx));
    log.propose_own(&mut two);
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!(two.kept().len(), 11);
    // It takes up the next.
    log.reconfigure_to(&mut two, &most(5), 2);
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!((one.kept().len(), two.kept().len()), (5, 5));
}

/// The old messages get the bounds that they had, not those of today.
#[test]
fn a_store_that_was_emptied_applies_the_log_as_it_was_then() {
    let (mut one, mut two, mut log) = assigned(&most(3));
    for _ in 0..10 {
        log.publish(&mut one, "s.a", "x");
    }
    log.commit_to(&mut [&mut one, &mut two]);
    log.reconfigure_to(&mut one, &most(100), 1);
    log.publish(&mut one, "s.a", "x");
    log.commit_to(&mut [&mut one, &mut two]);
    // It does not know any more what was still to be removed.
    two.store.mark.as_mut().expect("it was written").only_added = true;
    two.store.only_adds = None;
    let mut two = two.restart().restart();
    log.feed(&mut two);
    assert_eq!(two.kept(), [8, 9, 10, 11]);
    assert_same(&one, &two);
}

/// What each bound takes out at once, of four messages of two subjects.
#[test]
fn what_exceeds_a_new_bound_goes_at_once() {
    let size = 30 + 3 + 1;
    for (config, kept) in [
        (most(2), vec![3, 4]),
        (StreamConfig { max_bytes: size * 3, ..config() }, vec![2, 3, 4]),
        (StreamConfig { max_msgs_per_subject: 1, ..config() }, vec![2, 4]),
        // By the total first, as upstream does.
        (StreamConfig { max_msgs: 3, max_msgs_per_subject: 2, ..config() }, vec![2, 3, 4]),
        (StreamConfig { max_msgs: 2, discard: DiscardPolicy::New, ..config() }, vec![1, 2, 3, 4]),
    ] {
        let (mut one, mut two, mut log) = assigned(&crate::rig::config());
        for (subject, payload) in [("s.a", "1"), ("s.b", "2"), ("s.a", "3"), ("s.a", "4")] {
            log.publish(&mut one, subject, payload);
        }
        log.commit_to(&mut [&mut one, &mut two]);
        log.reconfigure(&mut one, &config);
        log.commit_to(&mut [&mut one, &mut two]);
        assert_eq!(one.kept(), kept, "{config:?}");
        assert_same(&one, &two);
        // A crash at any change of the store ends the same.
        for changes in 0..4 {
            let store = Store::default();
            let mut late = Replica::with("n2", store, config.clone(), Limits::default());
            log.feed_through(&mut late, Index::new(1));
            late.changes_left = changes;
            log.feed(&mut late);
            let mut late = late.restart();
            log.feed(&mut late);
            assert_same(&one, &late);
        }
    }
}

/// Red when the age is taken up for new messages alone.
#[test]
fn a_shorter_life_ends_what_is_there() {
    let (mut one, mut two, mut log) = assigned(&config());
    log.publish(&mut one, "s.a", "old");
    log.source(&mut one, "s.a", "Nats-TTL: never", "kept");
    log.source(&mut one, "s.a", "Nats-TTL: 2s", "short");
    log.commit_to(&mut [&mut one, &mut two]);
    one.pass(&mut log, Duration::from_secs(5));
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!(one.kept(), [1, 2, 3], "headers are not heard yet");
    let hears = StreamConfig { allow_msg_ttl: true, ..config() };
    log.reconfigure(&mut one, &hears);
    log.commit_to(&mut [&mut one, &mut two]);
    one.pass(&mut log, Duration::from_secs(1));
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!(one.kept(), [1, 2]);
    log.reconfigure(&mut one, &StreamConfig { max_age: 1_000_000_000, ..hears });
    log.commit_to(&mut [&mut one, &mut two]);
    one.pass(&mut log, Duration::from_secs(1));
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!(one.kept(), [2]);
    assert_same(&one, &two);
}

/// Red when who begins with a snapshot, or with its own disk, takes the bounds that were assigned last.
#[test]
fn a_snapshot_and_a_store_say_what_holds() {
    let (mut one, mut two, mut log) = assigned(&most(2));
    for number in 1..=9 {
        log.publish(&mut one, "s.a", &number.to_string());
    }
    log.commit_to(&mut [&mut one, &mut two]);
    assert!(one.with_stream(|stream, cx| stream.snapshot(cx)));
    let Some(Notice::Snapshot { index, data, .. }) = one.notices.pop() else { panic!() };
    // A server that was away, and one that starts again: both are told of the bound that comes.
    let mut three = Replica::with("n3", Store::default(), most(5), Limits::default());
    three.stream.reconfigure(most(5), 0);
    install(&mut three, index, &data);
    carry(&mut one, &mut three);
    two.config = most(5);
    let mut two = two.restart();
    log.publish(&mut one, "s.a", "10");
    log.commit_to(&mut [&mut one, &mut two, &mut three]);
    for replica in [&one, &two, &three] {
        assert_eq!(replica.kept(), [9, 10]);
    }
    let mut three = three.restart();
    log.reconfigure(&mut one, &most(5));
    log.publish(&mut one, "s.a", "11");
    log.commit_to(&mut [&mut one, &mut two, &mut three]);
    for replica in [&two, &three] {
        assert_eq!(replica.kept(), [9, 10, 11]);
        assert_same(&one, replica);
    }
}

/// Red when the store of a replica that lacks messages of a snapshot forgets what else the snapshot said.
#[test]
fn a_crash_in_a_catchup_leaves_the_configuration_with_the_snapshot() {
    let (mut one, _, mut log) = assigned(&most(2));
    for number in 1..=9 {
        log.publish(&mut one, "s.a", &number.to_string());
    }
    log.commit_to(&mut [&mut one]);
    assert!(one.with_stream(|stream, cx| stream.snapshot(cx)));
    let Some(Notice::Snapshot { index, data, .. }) = one.notices.pop() else { panic!() };
    log.publish(&mut one, "s.a", "10");
    for changes in 1..=3 {
        let mut two = Replica::with("n2", Store::default(), most(5), Limits::default());
        two.changes_left = changes;
        install(&mut two, index, &data);
        // The group has lost the snapshot since.
        let mut two = two.restart();
        two.with_stream(|stream, cx| stream.set_leader(cx, Some(PeerId::from_name("n1"))));
        carry(&mut one, &mut two);
        log.commit_to(&mut [&mut one]);
        log.feed(&mut two);
        assert_eq!(two.kept(), [9, 10], "{changes} changes");
        assert_same(&one, &two);
    }
}

/// Red when a new leader proposes nothing, or always.
#[test]
fn who_leads_says_what_the_log_lacks() {
    let (mut one, mut two, mut log) = assigned(&config());
    log.publish(&mut one, "s.a", "1");
    log.commit_to(&mut [&mut one, &mut two]);
    one.with_stream(|stream, cx| stream.leadership_lost(cx));
    // The leader was gone before it could propose; then it is the same again, and nothing is to be said.
    for (messages, entries) in [(3, 1), (3, 0), (2, 1)] {
        for replica in [&mut one, &mut two] {
            replica.stream.reconfigure(most(messages), 0);
        }
        two.with_stream(|stream, cx| stream.leadership_gained(cx));
        log.propose_own(&mut two);
        log.commit_to(&mut [&mut one, &mut two]);
        assert_eq!(log.records.last().expect("one").1.entries.len(), entries, "{messages}");
        two.with_stream(|stream, cx| stream.leadership_lost(cx));
    }
}

/// Red when a message comes before the entry that says what becomes of it.
#[test]
fn nothing_is_taken_before_the_log_says_how_the_stream_is() {
    let (mut one, mut two, mut log) = assigned(&config());
    log.commit_to(&mut [&mut one, &mut two]);
    log.full = true;
    log.reconfigure(&mut one, &most(1));
    log.full = false;
    let early = log.publish(&mut one, "s.a", "1");
    assert_eq!(one.answer(early), error(503, 10023, "insufficient resources"));
    one.now = one.now + Duration::from_secs(1);
    log.propose_own(&mut one);
    for number in 1..=2 {
        log.publish(&mut one, "s.a", &number.to_string());
    }
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!(one.kept(), [2]);
    assert_same(&one, &two);
}

/// Red when what is proposed behind the entry is looked up under the subjects of before.
#[test]
fn subjects_are_looked_up_as_they_will_be_stored() {
    let (mut one, mut two, mut log) = assigned(&config());
    log.publish(&mut one, "s.a", "1");
    log.commit_to(&mut [&mut one, &mut two]);
    let transform = SubjectTransform { src: "s.*".into(), dest: "t.{{wildcard(1)}}".into() };
    let transforms = StreamConfig { subject_transform: Some(transform), ..config() };
    log.reconfigure(&mut one, &transforms);
    let expects = "Nats-Expected-Last-Subject-Sequence: 0";
    let first = log.publish_with(&mut one, "s.a", expects, "2");
    log.commit_to(&mut [&mut one, &mut two]);
    assert_eq!(one.answer(first), ack(2), "t.a had none");
    assert_eq!(one.stream.info().num_subjects, 2);
    assert_same(&one, &two);
}

/// Red when a stream that no meta group of ours assigned says anything in its log: a nats-server might be
/// a member.
#[test]
fn a_stream_that_was_given_says_nothing() {
    let (mut one, mut log) = crate::rig::leader();
    log.propose_own(&mut one);
    log.publish(&mut one, "s.a", "1");
    log.commit_to(&mut [&mut one]);
    assert_eq!(log.records[0].1.entries.len(), 1);
    assert_eq!(one.store.configured, None);
    assert!(one.with_stream(|stream, cx| stream.snapshot(cx)));
    let Some(Notice::Snapshot { data, .. }) = one.notices.pop() else { panic!() };
    assert_eq!(data[0], 42, "as every server reads it");
}
