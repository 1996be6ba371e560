//! The changes that a restart collects from the log before any group starts.

use bytes::Bytes;
use jetwake::ids::PeerId;
use jetwake::internals::cluster::{Assignments, Change, Recovery, StreamKey};
use jetwake::wire::{
    ConsumerAssignment, ConsumerChange, MetaOp, MetaSnapshot, RaftGroup, StorageType,
    StreamAssignment, StreamChange,
};

use crate::{consumer, group, key, op, stream};

pub(crate) fn stage(recovery: &mut Recovery, entry: &Bytes) {
    recovery.stage(op(entry)).expect("an operation of the meta group");
}

/// The numbers of streams to create and remove, and of consumers of TEST to create and remove.
fn counts(recovery: &Recovery) -> [usize; 4] {
    let test = key("TEST");
    [
        recovery.added_streams().count(),
        recovery.removed_streams().count(),
        recovery.updated_consumers(&test).count(),
        recovery.removed_consumers(&test).count(),
    ]
}

/// Fails if `Recovery::remove_stream` keeps the consumers that were staged.
#[test]
fn jetstream_cluster_meta_recovery_updates_deletes_consumers() {
    let mut recovery = Recovery::default();
    stage(&mut recovery, &stream("TEST", StorageType::File).encode_assign());
    stage(&mut recovery, &consumer("TEST", "consumer").encode_assign());
    assert_eq!(counts(&recovery), [1, 0, 1, 0]);
    stage(&mut recovery, &stream("TEST", StorageType::File).encode_remove());
    assert_eq!(counts(&recovery), [0, 1, 0, 0]);
    let mut assignments = Assignments::default();
    assert_eq!(recovery.finish(&mut assignments), []);
    assert_eq!(assignments, Assignments::default());
}

/// Fails if `Recovery::remove_stream` keeps the stream that was staged, or if
/// `Recovery::finish` makes streams before it removes them.
#[test]
fn jetstream_cluster_meta_recovery_recreate_file_stream_as_memory() {
    let mut recovery = Recovery::default();
    stage(&mut recovery, &stream("TEST", StorageType::File).encode_assign());
    assert_eq!(counts(&recovery), [1, 0, 0, 0]);
    stage(&mut recovery, &stream("TEST", StorageType::File).encode_remove());
    assert_eq!(counts(&recovery), [0, 1, 0, 0]);
    stage(&mut recovery, &stream("TEST", StorageType::Memory).encode_assign());
    assert_eq!(counts(&recovery), [1, 1, 0, 0]);
    stage(&mut recovery, &consumer("TEST", "consumer").encode_assign());
    assert_eq!(counts(&recovery), [1, 1, 1, 0]);

    // A server that still has the file stream removes it, and makes the other one.
    let mut assignments = Assignments::default();
    assignments.assign_stream(stream("TEST", StorageType::File));
    assignments.assign_consumer(consumer("TEST", "old"));
    let changes = recovery.finish(&mut assignments);
    let expected = [
        Change::StreamRemoved(key("TEST")),
        Change::StreamAssigned(key("TEST")),
        Change::ConsumerAssigned(key("TEST"), "consumer".into()),
    ];
    assert_eq!(changes, expected);
    let there = assignments.stream(&key("TEST")).expect("it is assigned");
    assert_eq!(there.assignment.config.storage, StorageType::Memory);
    assert!(there.consumer("old").is_none());
    assert!(there.consumer("consumer").is_some());
}

/// Fails if a stream that is made twice again keeps anything of those before it.
#[test]
fn a_stream_goes_from_file_to_memory_and_back_within_one_recovery() {
    let in_group = |storage, name: &str| StreamAssignment {
        group: group(name, &[]),
        ..stream("TEST", storage)
    };
    let (first, second) = (in_group(StorageType::File, "f1"), in_group(StorageType::Memory, "m"));
    let third = in_group(StorageType::File, "f2");
    let mut recovery = Recovery::default();
    for entry in [
        first.encode_assign(),
        consumer("TEST", "of-first").encode_assign(),
        first.encode_remove(),
        second.encode_assign(),
        consumer("TEST", "of-second").encode_assign(),
        second.encode_remove(),
        third.encode_assign(),
        consumer("TEST", "of-third").encode_assign(),
    ] {
        stage(&mut recovery, &entry);
    }
    assert_eq!(counts(&recovery), [1, 1, 1, 0]);
    // The first one's state from the snapshot is dropped, though the last one has the same storage.
    let mut assignments = Assignments::default();
    assignments.assign_stream(first);
    assignments.assign_consumer(consumer("TEST", "of-first"));
    let changes = recovery.finish(&mut assignments);
    let expected = [
        Change::StreamRemoved(key("TEST")),
        Change::StreamAssigned(key("TEST")),
        Change::ConsumerAssigned(key("TEST"), "of-third".into()),
    ];
    assert_eq!(changes, expected);
    let there = assignments.stream(&key("TEST")).expect("it is assigned");
    assert_eq!(there.assignment, third);
    assert_eq!(there.consumers().count(), 1);
}

/// Fails if a removal leaves the consumer among those to be made, or if making it again forgets
/// the removal.
#[test]
fn jetstream_cluster_meta_recovery_consumer_create_and_remove() {
    let assign: [fn(&ConsumerAssignment) -> Bytes; 2] =
        [ConsumerAssignment::encode_assign, ConsumerAssignment::encode_assign_compressed];
    for assign in assign {
        let consumer = consumer("TEST", "consumer");
        let mut recovery = Recovery::default();
        stage(&mut recovery, &stream("TEST", StorageType::File).encode_assign());
        stage(&mut recovery, &assign(&consumer));
        assert_eq!(counts(&recovery), [1, 0, 1, 0]);
        stage(&mut recovery, &consumer.encode_remove());
        assert_eq!(counts(&recovery), [1, 0, 0, 1]);
        stage(&mut recovery, &assign(&consumer));
        assert_eq!(counts(&recovery), [1, 0, 1, 1]);
    }
}

/// The bootstrap hints of a first assignment no longer apply after a restart.
#[test]
fn a_recovery_forgets_how_groups_were_to_begin() {
    let preferred = Some(PeerId::from_name("n1"));
    let begins = RaftGroup { name: "g".into(), preferred, scale_up: true, ..RaftGroup::default() };
    let mut recovery = Recovery::default();
    let assigned = StreamAssignment { group: begins.clone(), ..stream("TEST", StorageType::File) };
    stage(&mut recovery, &assigned.encode_assign());
    let assigned = ConsumerAssignment { group: begins.clone(), ..consumer("TEST", "d") };
    stage(&mut recovery, &assigned.encode_assign());
    let mut assignments = Assignments::default();
    recovery.finish(&mut assignments);
    let stream = assignments.stream(&key("TEST")).expect("it is assigned");
    let consumer = stream.consumer("d").expect("it is assigned");
    let begun = RaftGroup { preferred: None, scale_up: false, ..begins };
    assert_eq!([&stream.assignment.group, &consumer.assignment.group], [&begun; 2]);
}

#[test]
fn a_recovery_ends_where_doing_each_step_at_once_ends() {
    let in_group =
        |name: &str, at: &str| ConsumerAssignment { group: group(at, &[]), ..consumer("A", name) };
    let resized = |name: &str, resizes, servers: &[&str]| {
        let group = RaftGroup { resizes, ..group("g4", servers) };
        ConsumerAssignment { group, ..consumer("A", name) }
    };
    let moved = |name: &str, resizes, servers: &[&str]| {
        let ConsumerAssignment { group, .. } = resized(name, resizes, servers);
        StreamAssignment { group, ..stream(name, StorageType::File) }
    };
    let log = [
        // Two that are moved, of which one was changed since it was made, and one whose end comes late.
        moved("D", 0, &["n1"]).encode_assign(),
        moved("D", 1, &["n1", "n2"]).encode_update(),
        moved("D", 1, &["n2"]).to_bytes(StreamChange::Resized),
        moved("E", 1, &["n1", "n2"]).encode_assign(),
        moved("E", 1, &["n2"]).to_bytes(StreamChange::Resized),
        moved("F", 2, &["n1", "n2"]).encode_assign(),
        moved("F", 1, &["n2"]).to_bytes(StreamChange::Resized),
        stream("A", StorageType::File).encode_assign(),
        in_group("one", "g1").encode_assign(),
        in_group("two", "g2").encode_assign_compressed(),
        stream("B", StorageType::File).encode_assign(),
        in_group("one", "g1").encode_remove(),
        in_group("one", "g3").encode_assign(),
        stream("B", StorageType::File).encode_remove(),
        stream("A", StorageType::Memory).encode_update(),
        // One that gets fewer replicas, which come to an end.
        resized("three", 1, &["n1", "n2", "n3"]).encode_assign(),
        resized("three", 1, &["n3"]).to_bytes(ConsumerChange::Resized),
        // One whose end comes late: more were wanted again.
        resized("four", 1, &["n1", "n2", "n3"]).encode_assign(),
        resized("four", 2, &["n1", "n2", "n3"]).encode_assign(),
        resized("four", 1, &["n3"]).to_bytes(ConsumerChange::Resized),
        // Of a group that it no longer has: a removal that came late.
        in_group("two", "g9").encode_remove(),
        // Changes for a removed stream do not apply to the next one of its name.
        stream("G", StorageType::File).encode_assign(),
        stream("G", StorageType::File).encode_remove(),
        consumer("G", "late").encode_assign(),
        stream("G", StorageType::File).encode_update(),
        stream("G", StorageType::Memory).encode_assign(),
        // Nor does a change for one that takes its place.
        stream("H", StorageType::File).encode_assign(),
        stream("H", StorageType::File).encode_update(),
        stream("H", StorageType::Memory).encode_assign(),
        // Nor what came before it, when there was none: a snapshot may have taken the place of a removal.
        stream("I", StorageType::File).encode_update(),
        consumer("I", "early").encode_assign(),
        stream("I", StorageType::File).encode_assign(),
    ];
    let mut at_once = Assignments::default();
    let mut recovery = Recovery::default();
    for entry in &log {
        recovery.stage(op(entry)).expect("an operation");
    }
    for entry in &log {
        match op(entry) {
            MetaOp::AssignStream(stream) => drop(at_once.assign_stream(*stream)),
            MetaOp::UpdateStream(stream) => drop(at_once.update_stream(*stream)),
            MetaOp::RemoveStream(stream) => {
                drop(at_once.remove_stream(&StreamKey::of_stream(&stream)));
            }
            MetaOp::AssignConsumer(consumer) => drop(at_once.assign_consumer(*consumer)),
            MetaOp::RemoveConsumer(consumer) => drop(at_once.remove_consumer(&consumer)),
            MetaOp::StreamResized(stream) => drop(at_once.resize_stream(&stream)),
            MetaOp::ConsumerResized(consumer) => drop(at_once.resize_consumer(&consumer)),
            other => panic!("{other:?}"),
        }
    }
    let mut recovered = Assignments::default();
    recovery.finish(&mut recovered);
    assert_eq!(recovered, at_once);
    assert_eq!(recovered.streams().count(), 7);
    let (said, written) = (recovered.snapshot_len(), recovered.snapshot().document().len());
    assert!((written..written + 16).contains(&said), "{said} bytes, and {written} are written");
    let servers = |name| recovered.stream(&key(name)).map(|one| one.assignment.group.peers.len());
    assert_eq!(["D", "E", "F"].map(servers), [1, 1, 2].map(Some));
    let there = recovered.stream(&key("A")).expect("A stays");
    assert_eq!(there.consumer("one").map(|one| one.assignment.group.name.as_str()), Some("g3"));
    let peers = |name| there.consumer(name).expect("it is assigned").assignment.group.peers.len();
    assert_eq!((peers("three"), peers("four")), (1, 3));

    // And by a snapshot, over what there was before.
    let snapshot = recovered.snapshot();
    let bytes = snapshot.encode().expect("it fits");
    let limits = jetwake::limits::Limits::default();
    let read = MetaSnapshot::decode(&bytes, &limits).expect("just made");
    let mut before = Assignments::default();
    before.assign_stream(stream("C", StorageType::File));
    before.assign_stream(stream("A", StorageType::File));
    before.assign_consumer(in_group("one", "g1"));
    before.assign_consumer(in_group("two", "g2"));
    let mut staged = Recovery::default();
    staged.stage_snapshot(&before, read.clone());
    let mut by_recovery = before.clone();
    let changes = staged.finish(&mut by_recovery);
    let mut installed = before;
    let mut same = installed.install(read);
    same.sort_by_key(|change| format!("{change:?}"));
    let mut sorted = changes;
    sorted.sort_by_key(|change| format!("{change:?}"));
    assert_eq!(sorted, same);
    assert_eq!(by_recovery, installed);
    assert_eq!(installed.snapshot().document(), recovered.snapshot().document());
}

#[test]
fn a_request_for_another_group_is_handed_back() {
    let mut recovery = Recovery::default();
    for byte in [4, 19, 255] {
        let unknown = op(&Bytes::copy_from_slice(&[byte, 1, 2]));
        assert_eq!(recovery.stage(unknown.clone()), Err(unknown));
    }
    assert_eq!(recovery, Recovery::default());
}

#[test]
fn nothing_assigned_is_a_snapshot_of_no_bytes() {
    assert!(Assignments::default().snapshot().encode().expect("nothing fits").is_empty());
}
