//! Catchup and repair on a node that has reached `Limits::stored_bytes`.

use jetwake::command::{Answer, Command, StoreChange};
use jetwake::config::{GroupConfig, GroupKind};
use jetwake::event::{Event, Opened, Request};
use jetwake::ids::{ByteCount, GroupId, GroupName, RequestId, Sequence};
use jetwake::node::Node;
use jetwake::stream::Notice;
use jetwake::time::Duration;
use jetwake::wire::SyncRequest;

use crate::catchup::{carry, install, snapshot};
use crate::digests::with_others;
use crate::rig::{self, Log, Replica, Sent, Store, assert_same, leader};

/// Bytes that each message counts for.
const SIZE: u64 = 40;

/// A leader with 100 messages, and an empty follower with this limit that has installed its snapshot.
fn limited_to(bytes: u64) -> (Replica, Replica, Log) {
    let (mut one, mut log) = leader();
    for _ in 0..100 {
        log.publish(&mut one, "s.a", "payload");
    }
    log.commit_to(&mut [&mut one]);
    assert_eq!(one.stream.stored_bytes(), 100 * SIZE);
    let mut two = Replica::new("n2", Store::default());
    two.limits.stored_bytes = ByteCount::new(bytes);
    with_others(&mut two);
    let (index, state) = snapshot(&mut one);
    install(&mut two, index, &state);
    (one, two, log)
}

/// Lets the follower retry for this long, and checks its limit all the while. Returns the number of retries.
fn retry_for(one: &mut Replica, two: &mut Replica, seconds: u64) -> usize {
    let (end, mut retries) = (two.now + Duration::from_secs(seconds), 0);
    while two.stream.deadline().is_some_and(|(at, _)| at <= end) {
        two.wait();
        two.sent.retain(|sent| sent.to == one.me);
        carry(one, two);
        assert!(two.kept().len() as u64 * SIZE <= two.limits.stored_bytes.get());
        retries += 1;
        assert!(retries < 100, "{:?}", two.reports);
    }
    retries
}

#[test]
fn a_catchup_pauses_at_the_storage_limit_and_resumes_when_there_is_space() {
    let (mut one, mut two, mut log) = limited_to(60 * SIZE + 1);
    carry(&mut one, &mut two);
    assert_eq!(two.kept(), Vec::from_iter(1..=60));
    assert!(two.notices.is_empty() && two.stream.is_catching_up());
    assert_eq!(one.budget.total(), 0, "the leader holds nothing for the follower");
    let why = "storage limit reached: 2400 bytes stored, 40 more needed, stored_bytes is 2401";
    assert!(two.reports.iter().any(|report| report.contains(why)), "{:?}", two.reports);
    assert!(two.stream.catchup(two.now).expect("a catchup").phase.contains(why));

    assert_eq!(two.wait(), two.timers.catchup_silence);
    let request = SyncRequest::decode(&two.sent[0].payload, &two.limits).expect("a request");
    assert_eq!((request.first.get(), request.last.get()), (61, 61), "one message per retry");
    carry(&mut one, &mut two);
    assert_eq!(retry_for(&mut one, &mut two, 300), 10);

    let mut two = two.restart();
    two.with_stream(|stream, cx| stream.set_leader(cx, Some(one.me)));
    carry(&mut one, &mut two);
    assert_eq!(two.kept(), Vec::from_iter(1..=60));

    two.limits.stored_bytes = ByteCount::new(100 * SIZE);
    retry_for(&mut one, &mut two, 60);
    assert_eq!(two.notices, [Notice::CaughtUp], "{:?}", two.reports);
    log.delete(&mut one, 7);
    log.commit_to(&mut [&mut one, &mut two]);
    assert_same(&one, &two);
}

/// A follower applies nothing during a catchup, so it cannot learn of these removals from the log.
#[test]
fn removals_on_the_leader_make_space_for_a_paused_catchup() {
    let removals: [fn(&mut Log, &mut Replica) -> u64; 4] = [
        |log, one| log.purge(one, "", 51, 0),
        |log, one| log.purge(one, "", 0, 0),
        |log, one| (2..=100).step_by(2).map(|sequence| log.delete(one, sequence)).sum(),
        |log, one| (61..=100).map(|sequence| log.delete(one, sequence)).sum(),
    ];
    for remove in removals {
        let (mut one, mut two, mut log) = limited_to(60 * SIZE);
        carry(&mut one, &mut two);
        assert_eq!(two.kept().len(), 60);
        remove(&mut log, &mut one);
        log.commit_to(&mut [&mut one]);
        retry_for(&mut one, &mut two, 60);
        assert_eq!(two.notices, [Notice::CaughtUp], "{:?}", two.reports);
        log.feed(&mut two);
        assert_same(&one, &two);
        assert_same(&one, &two.restart());
    }
}

/// A leader accepts a message while it is below the limit, so a full stream ends slightly above it.
#[test]
fn a_follower_catches_up_with_a_full_leader_that_has_the_same_limit() {
    let (mut one, mut two, _) = limited_to(99 * SIZE + 1);
    carry(&mut one, &mut two);
    assert_eq!(two.notices, [Notice::CaughtUp], "{:?}", two.reports);
    assert_same(&one, &two);
}

#[test]
fn a_repair_that_adds_messages_waits_for_space() {
    let (mut one, mut two, _) = limited_to(95 * SIZE);
    one.receive(&two.sent.pop_front().expect("a request"));
    // Ten messages arrive as deleted, and the leader's final state shows that they exist.
    let deleted = jetwake::wire::DeleteRange::new(Sequence::new(41), 10).to_bytes();
    one.sent[40].payload = deleted;
    one.sent.drain(41..50);
    carry(&mut one, &mut two);
    assert_eq!((two.kept().len(), &two.notices[..]), (90, &[Notice::Renewing][..]));
    let why = "storage limit reached: 3600 bytes stored, 400 more needed";
    assert!(two.reports.iter().any(|report| report.contains(why)), "{:?}", two.reports);
    assert_eq!(retry_for(&mut one, &mut two, 300), 10);
    two.limits.stored_bytes = ByteCount::new(100 * SIZE);
    retry_for(&mut one, &mut two, 60);
    assert_eq!(two.notices, [Notice::Renewing, Notice::Ready], "{:?}", two.reports);
    assert_same(&one, &two);
}

#[test]
fn a_repair_that_replaces_lost_messages_needs_no_space() {
    let (mut one, mut two, _) = limited_to(100 * SIZE);
    carry(&mut one, &mut two);
    (two.store.lost, two.limits.stored_bytes) = (Some((41, 50)), ByteCount::new(SIZE));
    let mut two = two.restart();
    carry(&mut one, &mut two);
    assert_eq!(two.notices.last(), Some(&Notice::Ready), "{:?}", two.reports);
    assert_same(&one, &two);
}

/// After a restart, a stream counts towards the limit only as far as the node has read its store.
#[test]
fn a_catchup_waits_until_the_other_streams_of_the_node_are_counted() {
    let (mut one, two, _) = limited_to(0);
    let mut config = jetwake_sim::lone::config(&["n2", "n1"], GroupKind::Stream(rig::config()));
    config.limits.stored_bytes = ByteCount::new(160 * SIZE);
    let other = jetwake::wire::StreamConfig::new("T", ["t".to_string()]);
    config.groups.push(GroupConfig { kind: GroupKind::Stream(other), ..config.groups[0].clone() });
    config.groups[0].name = GroupName::new("S-R3F-abcdefgh").expect("valid");
    let (mut node, mut now) = (Node::new(config).expect("it works"), two.now);
    // The first stream resumes its catchup. The second has the same 100 messages as the leader.
    for (group, store) in [(GroupId(0), &two.store), (GroupId(1), &one.store)] {
        let (store, only_adds) = (store.mark, store.only_adds.clone());
        let disk = Opened { store, only_adds, ..Opened::default() };
        node.handle(now, Event::Opened { group, disk });
    }
    let (mut read, mut stored) = (None, 0);
    for (second, expected, why) in [(20, 0, "other streams"), (40, 60, "storage limit reached")] {
        if let Some(load) = read {
            let (messages, next) = one.store.read(Sequence::new(1), Sequence::MAX, 100, u64::MAX);
            node.handle(now, Event::Read { load, messages, next });
        }
        let mut health = String::new();
        while now < two.now + Duration::from_secs(second) {
            now = now + Duration::from_secs(1);
            node.handle(now, Event::DeadlineReached);
            let (id, group) = (RequestId::new(1), GroupId(0));
            node.handle(now, Event::Request { id, group, request: Request::Info });
            while let Some(command) = node.poll() {
                match command {
                    Command::Read { id, .. } => read = Some(id),
                    Command::Store { change: StoreChange::Messages { places, .. }, .. } => {
                        stored += places.len();
                    }
                    Command::Answer { answer: Answer::Json(json), .. } => {
                        let info: serde_json::Value = serde_json::from_slice(&json).expect("JSON");
                        health = info["jetwake"]["health"].to_string();
                    }
                    Command::Send { subject, reply, payload, .. }
                        if subject.as_bytes().starts_with(b"$JSC.SYNC.") =>
                    {
                        one.receive(&Sent { from: two.me, to: one.me, subject, reply, payload });
                        for Sent { from, subject, reply, payload, .. } in one.sent.drain(..) {
                            let from = Some(from);
                            node.handle(now, Event::Received { from, subject, reply, payload });
                        }
                    }
                    _ => {}
                }
            }
        }
        assert_eq!(stored, expected, "{health}");
        assert!(health.contains(why), "{health}");
    }
}
