//! Catchup and repair on a node that has reached `Limits::stored_bytes`.

use jetwake::command::{Answer, Command, StoreChange};
use jetwake::config::{GroupConfig, GroupKind};
use jetwake::event::{Event, Opened, Request};
use jetwake::ids::{ByteCount, GroupId, GroupName, RequestId, Sequence};
use jetwake::internals::stream::Notice;
use jetwake::node::Node;
use jetwake::time::Duration;
use jetwake::wire::{DeleteRange, StreamConfig, SyncRequest};

use crate::digests::with_others;
use crate::rig::{Pair, Sent, config};

/// Bytes that each message counts for.
const SIZE: u64 = 40;

/// A leader with 100 messages, and an empty follower with this limit that has installed its snapshot.
fn limited_to(bytes: u64) -> Pair {
    let mut pair = Pair::plain();
    pair.publish_many("s.a", "payload", 100).commit_alone();
    assert_eq!(pair.one.stream.stored_bytes(), 100 * SIZE);
    pair.two.limits.stored_bytes = ByteCount::new(bytes);
    with_others(&mut pair.two);
    pair.install_snapshot();
    pair
}

/// Lets the follower retry for this long, and checks its limit all the while. Returns the number of retries.
fn retry_for(pair: &mut Pair, seconds: u64) -> usize {
    let (end, mut retries) = (pair.two.now + Duration::from_secs(seconds), 0);
    while pair.two.stream.deadline().is_some_and(|(at, _)| at <= end) {
        pair.two.wait();
        pair.two.sent.retain(|sent| sent.to == pair.one.me);
        pair.carry();
        assert!(pair.two.kept().len() as u64 * SIZE <= pair.two.limits.stored_bytes.get());
        retries += 1;
        assert!(retries < 100, "{:?}", pair.two.reports);
    }
    retries
}

#[test]
fn a_catchup_pauses_at_the_storage_limit_and_resumes_when_there_is_space() {
    let mut pair = limited_to(60 * SIZE + 1);
    pair.carry();
    assert_eq!(pair.two.kept(), Vec::from_iter(1..=60));
    assert!(pair.two.notices.is_empty() && pair.two.stream.is_catching_up());
    assert_eq!(pair.one.budget.total(), 0, "the leader holds nothing for the follower");
    let why = "storage limit reached: 2400 bytes stored, 40 more needed, stored_bytes is 2401";
    assert!(pair.two.reports.iter().any(|report| report.contains(why)), "{:?}", pair.two.reports);
    assert!(pair.two.stream.catchup(pair.two.now).expect("a catchup").phase.contains(why));

    assert_eq!(pair.two.wait(), pair.two.timers.catchup_silence);
    let request =
        SyncRequest::decode(&pair.two.sent[0].payload, &pair.two.limits).expect("a request");
    assert_eq!((request.first.get(), request.last.get()), (61, 61), "one message per retry");
    pair.carry();
    assert_eq!(retry_for(&mut pair, 300), 10);

    pair.two = pair.two.restart();
    pair.follow("n1");
    pair.carry();
    assert_eq!(pair.two.kept(), Vec::from_iter(1..=60));

    pair.two.limits.stored_bytes = ByteCount::new(100 * SIZE);
    retry_for(&mut pair, 60);
    assert_eq!(pair.two.notices, [Notice::CaughtUp], "{:?}", pair.two.reports);
    pair.delete(7).commit();
    pair.assert_same();
}

/// A follower applies nothing during a catchup, so it cannot learn of these removals from the log.
#[test]
fn removals_on_the_leader_make_space_for_a_paused_catchup() {
    let removals: [fn(&mut Pair); 4] = [
        |pair| _ = pair.purge("", 51, 0),
        |pair| _ = pair.purge("", 0, 0),
        |pair| _ = pair.delete_all((2..=100).step_by(2)),
        |pair| _ = pair.delete_all(61..=100),
    ];
    for remove in removals {
        let mut pair = limited_to(60 * SIZE);
        pair.carry();
        assert_eq!(pair.two.kept().len(), 60);
        remove(&mut pair);
        pair.commit_alone();
        retry_for(&mut pair, 60);
        assert_eq!(pair.two.notices, [Notice::CaughtUp], "{:?}", pair.two.reports);
        pair.log.feed(&mut pair.two);
        pair.assert_same_across_restarts();
    }
}

/// A leader accepts a message while it is below the limit, so a full stream ends slightly above it.
#[test]
fn a_follower_catches_up_with_a_full_leader_that_has_the_same_limit() {
    let mut pair = limited_to(99 * SIZE + 1);
    pair.finish_catchup();
}

#[test]
fn a_repair_that_adds_messages_waits_for_space() {
    let mut pair = limited_to(95 * SIZE);
    pair.serve();
    // Ten messages arrive as deleted, and the leader's final state shows that they exist.
    let deleted = DeleteRange::new(Sequence::new(41), 10).to_bytes();
    pair.one.sent[40].payload = deleted;
    pair.one.sent.drain(41..50);
    pair.carry();
    assert_eq!((pair.two.kept().len(), &pair.two.notices[..]), (90, &[Notice::Renewing][..]));
    let why = "storage limit reached: 3600 bytes stored, 400 more needed";
    assert!(pair.two.reports.iter().any(|report| report.contains(why)), "{:?}", pair.two.reports);
    assert_eq!(retry_for(&mut pair, 300), 10);
    pair.two.limits.stored_bytes = ByteCount::new(100 * SIZE);
    retry_for(&mut pair, 60);
    assert_eq!(pair.two.notices, [Notice::Renewing, Notice::Ready], "{:?}", pair.two.reports);
    pair.assert_same();
}

#[test]
fn a_repair_that_replaces_lost_messages_needs_no_space() {
    let mut pair = limited_to(100 * SIZE);
    pair.carry();
    (pair.two.store.lost, pair.two.limits.stored_bytes) = (Some((41, 50)), ByteCount::new(SIZE));
    pair.two = pair.two.restart();
    pair.carry();
    assert_eq!(pair.two.notices.last(), Some(&Notice::Ready), "{:?}", pair.two.reports);
    pair.assert_same();
}

/// After a restart, a stream counts towards the limit only as far as the node has read its store.
#[test]
fn a_catchup_waits_until_the_other_streams_of_the_node_are_counted() {
    let Pair { mut one, two, .. } = limited_to(0);
    let mut config =
        jetwake_sim::internals::lone::config(&["n2", "n1"], GroupKind::Stream(config()));
    config.limits.stored_bytes = ByteCount::new(160 * SIZE);
    let other = StreamConfig::new("T", ["t".to_string()]);
    config.groups.push(GroupConfig { kind: GroupKind::Stream(other), ..config.groups[0].clone() });
    config.groups[0].name = GroupName::new("S-R3F-abcdefgh").expect("valid");
    let mut setup = jetwake::Setup::default();
    setup.disk = jetwake::DiskFeatures::NONE;
    let (mut node, mut now) = (Node::start(two.now, config, &setup).expect("it works"), two.now);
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
