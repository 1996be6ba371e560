//! The public pair of catchup state machines, without a node.

#[path = "../../examples/catchup.rs"]
mod example;
mod links;

use bytes::Bytes;
use jetwake::catchup::{Config, Follower, Leader, Snapshot, Status};
use jetwake::event::{Damage, Failure, Opened};
use jetwake::ids::{ByteCount, Index, PeerId, Sequence, Term};
use jetwake::internals::wire::resend::Resend;
use jetwake::memory::Store;
use jetwake::wire::{StreamMessageView, StreamState, SyncRequest};
use jetwake::{Command, Event, GroupId, GroupName, Time};

const LAST: u64 = 40;

fn message(sequence: u64, payload: &[u8]) -> Bytes {
    let (subject, sequence) = (b"s", Sequence::new(sequence));
    let view = StreamMessageView { subject, payload, sequence, timestamp: 1, ..Default::default() };
    view.to_bytes().unwrap()
}

fn snapshot(index: u64, first: u64) -> Snapshot {
    let (messages, [first, last]) = (LAST + 1 - first, [first, LAST].map(Sequence::new));
    let state = StreamState { messages, first, last, ..StreamState::default() };
    Snapshot::new(Index::new(index), Term::new(1), state)
}

/// One read of ten messages fills the window.
fn config(me: &str, seed: u64) -> Config {
    let mut config = Config::new(&GroupName::new("S").unwrap(), PeerId::from_name(me), &[], seed);
    (config.limits.read_messages, config.limits.stream_catchup_bytes) = (10, ByteCount::new(1));
    // The pair ignores this limit.
    config.limits.stored_bytes = ByteCount::ZERO;
    config
}

fn follower(now: Time, store: &Store) -> Follower {
    let disk =
        Opened { store: store.mark, only_adds: store.only_adds.clone(), ..Opened::default() };
    let config = config("n2", now.as_nanos());
    let mut follower = Follower::new(now, config, &disk, &snapshot(5, 1)).unwrap();
    follower.set_leader(now, Some(PeerId::from_name("n1")));
    follower
}

fn perform(store: &mut Store, command: Command) -> Option<Event> {
    match command {
        Command::Read { id, first, last, messages, bytes, .. } => {
            let (messages, next) = store.read(first, last, messages, bytes);
            Some(Event::Read { load: id, messages, next })
        }
        Command::Store { id, change, mark, .. } => {
            store.check(&change, &mark).unwrap();
            store.apply(&change, &mark);
            Some(Event::Stored { through: id })
        }
        Command::SyncStore { group, through } => Some(Event::StoreSynced { group, through }),
        _ => None,
    }
}

struct Pair {
    now: Time,
    leader: Leader,
    follower: Follower,
    original: Store,
    replica: Store,
    /// The leader's payloads, and one that the network alters once.
    sent: Vec<Bytes>,
    altered: Option<u64>,
    /// Whether the leader's reads fail.
    is_unreadable: bool,
}

impl Pair {
    fn new(current: Snapshot) -> Self {
        let (now, mut original, replica) = (Time::ZERO, Store::default(), Store::default());
        let stored = |sequence| (Sequence::new(sequence), message(sequence, b"right"));
        original.messages = (current.state.first.get()..=LAST).map(stored).collect();
        let (leader, follower) =
            (Leader::new(config("n1", 1), current).unwrap(), follower(now, &replica));
        Self {
            now,
            leader,
            follower,
            original,
            replica,
            sent: Vec::new(),
            altered: None,
            is_unreadable: false,
        }
    }

    /// Runs both sides until they wait for a deadline.
    fn exchange(&mut self) {
        let (now, from) = (self.now, None);
        loop {
            if let Some(command) = self.follower.poll() {
                if let Command::Send { subject, reply, payload, .. } = command {
                    self.leader.handle(now, Event::Received { from, subject, reply, payload });
                } else if let Some(event) = perform(&mut self.replica, command) {
                    self.follower.handle(now, event);
                }
                continue;
            }
            let Some(command) = self.leader.poll() else { return };
            if let Command::Send { subject, reply, payload, .. } = command {
                self.sent.push(payload.clone());
                let altered = self.altered.take_if(|at| payload == message(*at, b"right"));
                let payload = altered.map_or(payload, |at| message(at, b"wrong"));
                self.follower.handle(now, Event::Received { from, subject, reply, payload });
            } else if let (Command::Read { id, .. }, true) = (&command, self.is_unreadable) {
                let damage = Damage { file: "store".into(), offset: None, what: "noise".into() };
                self.leader.handle(
                    now,
                    Event::LoadFailed { load: *id, failure: Failure::Damaged(damage) },
                );
            } else if let Some(event) = perform(&mut self.original, command) {
                self.leader.handle(now, event);
            }
        }
    }

    fn finish(&mut self) -> Status<'_> {
        self.run();
        assert_eq!(self.replica.messages, self.original.messages);
        self.follower.status()
    }

    fn run(&mut self) -> Status<'_> {
        self.exchange();
        for _ in 0..20 {
            self.now = self.now.max(self.follower.deadline().unwrap_or(self.now));
            self.follower.handle(self.now, Event::DeadlineReached);
            self.exchange();
        }
        self.follower.status()
    }
}

#[test]
fn the_example_catches_up() {
    example::main().unwrap();
}

#[test]
fn a_restarted_follower_requests_only_the_rest() {
    let mut pair = Pair::new(snapshot(5, 1));
    pair.exchange();
    pair.now = pair.follower.deadline().unwrap();
    pair.follower.handle(pair.now, Event::DeadlineReached);
    // It crashes before it learns of the sync.
    while let Some(command) = pair.follower.poll() {
        perform(&mut pair.replica, command);
    }
    assert_eq!(pair.replica.messages.len(), 10);
    (pair.follower, pair.sent) = (follower(pair.now, &pair.replica), Vec::new());
    assert_eq!(pair.finish(), Status::Done);
    // The first message ends the catchup from before the crash.
    assert_eq!(pair.sent[..2], [Resend::Unknown.to_bytes(), message(11, b"right")]);
}

#[test]
fn an_altered_message_is_fetched_again() {
    let mut pair = Pair { altered: Some(17), ..Pair::new(snapshot(5, 1)) };
    assert_eq!(pair.finish(), Status::Done);
    assert_eq!((pair.altered, pair.replica.only_adds), (None, None));
}

#[test]
fn a_follower_learns_that_the_leader_has_removed_messages_since() {
    let mut pair = Pair::new(snapshot(8, 4));
    assert!(matches!(pair.finish(), Status::Overtaken(it) if it.applied == Index::new(8)));
}

#[test]
fn a_request_waits_until_the_leader_has_the_snapshot() {
    let mut pair = Pair::new(snapshot(4, 1));
    pair.exchange();
    assert_eq!(pair.sent.len(), 0);
    pair.leader.advance(pair.now, snapshot(5, 1));
    pair.exchange();
    assert_eq!(pair.sent.len(), 10);
}

#[test]
fn a_failed_store_frees_the_window_of_the_leader() {
    let mut pair = Pair::new(snapshot(5, 1));
    pair.exchange();
    assert!(pair.leader.bytes_in_flight() > 0);
    let failure = Failure::Full(Damage { file: "store".into(), offset: None, what: "full".into() });
    pair.follower.handle(pair.now, Event::StoreFailed { group: GroupId(0), failure });
    pair.exchange();
    assert!(matches!(pair.follower.status(), Status::Failed(why) if why.contains("no space")));
    assert_eq!((pair.leader.bytes_in_flight(), pair.leader.deadline()), (0, None));
}

#[test]
fn a_follower_is_not_done_if_the_leader_lacks_a_message_of_its_snapshot() {
    let mut pair = Pair::new(snapshot(5, 1));
    pair.original.messages.remove(&Sequence::new(17));
    assert_eq!(pair.finish(), Status::Differs);
}

#[test]
fn a_follower_is_done_only_if_the_messages_that_it_had_are_those_of_the_leader() {
    for (had, wrong, status) in [
        (25, None, Status::Done),
        (25, Some(1), Status::Differs),
        (25, Some(17), Status::Differs),
        (LAST, None, Status::Done),
        (LAST, Some(LAST), Status::Differs),
    ] {
        let mut pair = Pair::new(snapshot(5, 1));
        pair.finish();
        let mark = pair.replica.mark.as_mut().unwrap();
        if had < LAST {
            mark.applied = Index::new(3);
            mark.last = Sequence::new(had);
        }
        pair.replica.messages.split_off(&Sequence::new(had + 1));
        pair.replica.messages.extend(wrong.map(|at| (Sequence::new(at), message(at, b"wrong"))));
        pair.sent.clear();
        pair.follower = follower(pair.now, &pair.replica);
        assert_eq!(pair.run(), status, "{had} {wrong:?}");
        // Equal digests spare the messages.
        assert!(!pair.sent.contains(&message(23, b"right")));
    }
}

#[test]
fn a_follower_is_not_done_with_the_messages_of_an_earlier_source() {
    for (earlier, status) in [(b"right", Status::Done), (b"wrong", Status::Differs)] {
        let mut pair = Pair::new(snapshot(5, 1));
        let right = pair.original.messages.insert(Sequence::new(3), message(3, earlier));
        pair.exchange();
        pair.original.messages.insert(Sequence::new(3), right.unwrap());
        pair.leader = Leader::new(config("n1", 2), snapshot(5, 1)).unwrap();
        assert_eq!(pair.run(), status);
    }
}

#[test]
fn the_state_of_a_store_has_its_holes() {
    let state_of = |sequences: &[u64], last| {
        let sizes = sequences.iter().map(|at| (Sequence::new(*at), ByteCount::new(10)));
        StreamState::of_messages(sizes, Sequence::new(last))
    };
    for (sequences, last, first, deleted) in [
        (&[][..], 0, 1, 0),
        (&[], 7, 8, 0),
        (&[1, 2, 3], 3, 1, 0),
        (&[4, 6, 5000, 5002], 5005, 4, 4998),
        (&[2], 1 << 50, 2, (1 << 50) - 2),
    ] {
        let state = state_of(sequences, last).unwrap();
        assert_eq!((state.first.get(), state.deleted_count), (first, deleted));
        assert_eq!(
            (state.messages, state.bytes.get() / 10),
            (sequences.len() as u64, state.messages)
        );
        let mut pair = Pair::new(snapshot(5, 1));
        let current = Snapshot::new(Index::new(5), Term::new(1), state);
        pair.original.messages =
            sequences.iter().map(|at| (Sequence::new(*at), message(*at, b""))).collect();
        pair.leader = Leader::new(config("n1", 1), current.clone()).unwrap();
        pair.follower =
            Follower::new(pair.now, config("n2", 2), &Opened::default(), &current).unwrap();
        pair.follower.set_leader(pair.now, Some(PeerId::from_name("n1")));
        assert_eq!(pair.finish(), Status::Done, "{sequences:?}");
    }
    for sequences in [&[0][..], &[2, 2], &[3, 2], &[9]] {
        assert_eq!(state_of(sequences, 8).unwrap_err().field, "messages");
    }
}

#[test]
fn a_message_that_no_catchup_can_carry_ends_it_with_an_error() {
    let bare = StreamMessageView { payload: b"x", ..Default::default() }.to_bytes().unwrap();
    for (record, reason) in
        [(bare, "message 17 has neither a subject nor"), ("junk".into(), "message 17 is invalid")]
    {
        let mut pair = Pair::new(snapshot(5, 1));
        pair.original.messages.insert(Sequence::new(17), record);
        let status = pair.run();
        assert!(matches!(status, Status::Failed(why) if why.contains(reason)), "{status:?}");
    }
}

#[test]
fn a_leader_that_cannot_read_its_store_ends_the_catchup_with_an_error() {
    for is_complete in [false, true] {
        let mut pair = Pair::new(snapshot(5, 1));
        if is_complete {
            pair.finish();
            pair.follower = follower(pair.now, &pair.replica);
        }
        pair.is_unreadable = true;
        let status = pair.run();
        assert!(matches!(status, Status::Failed(why) if why.contains("noise")), "{status:?}");
    }
}

#[test]
fn a_store_that_is_ahead_of_the_snapshot_is_done_only_if_the_leader_has_had_its_state() {
    for (leader, first, status) in [
        (5, 1, Status::Differs),
        (7, 1, Status::Differs),
        (7, LAST + 1, Status::Done),
        (9, 30, Status::Differs),
    ] {
        let mut pair = Pair::new(snapshot(5, 1));
        pair.finish();
        // The store was purged in record 7.
        let mark = pair.replica.mark.as_mut().unwrap();
        mark.applied = Index::new(7);
        mark.first = Sequence::new(LAST + 1);
        pair.replica.messages.clear();
        pair.original.messages.retain(|sequence, _| sequence.get() >= first);
        pair.leader.advance(pair.now, snapshot(leader, first));
        pair.follower = follower(pair.now, &pair.replica);
        assert_eq!(pair.run(), status, "record {leader}, from {first} on");
    }
}

#[test]
fn settings_and_snapshots_that_allow_no_progress_are_refused() {
    type Change = fn(&mut Config, &mut Snapshot);
    let changes: [(&str, Change); 5] = [
        ("limits.read_messages", |config, _| config.limits.read_messages = 0),
        ("limits.members", |config, _| config.limits.members = 0),
        ("timers.catchup_start", |config, _| config.timers.catchup_start *= 0),
        ("snapshot", |_, snapshot| snapshot.index = Index::ZERO),
        ("snapshot", |_, snapshot| snapshot.state.last = Sequence::MAX),
    ];
    for (field, change) in changes {
        let (mut config, mut snapshot) = (config("n2", 1), snapshot(5, 1));
        change(&mut config, &mut snapshot);
        let follower = Follower::new(Time::ZERO, config.clone(), &Opened::default(), &snapshot);
        assert_eq!(follower.err().map(|error| error.field).as_deref(), Some(field));
        assert_eq!(Leader::new(config, snapshot).is_ok(), field == "snapshot");
    }
}

#[test]
fn a_leader_without_limits_serves_every_request_that_can_end() {
    let (mut config, mut current) = (config("n1", 1), snapshot(5, 1));
    (config.limits.load, config.limits.stream_catchups_in_flight) =
        (ByteCount::MAX, ByteCount::MAX);
    current.state.last = Sequence::MAX;
    let mut leader = Leader::new(config.clone(), current).unwrap();
    for (peer, last, reads) in [("n2", LAST, 1), ("n3", LAST, 1), ("n4", u64::MAX, 0)] {
        let [first, last] = [1, last].map(Sequence::new);
        let payload = SyncRequest { first, last, ..SyncRequest::default() }.to_bytes();
        let (from, reply) = (Some(PeerId::from_name(peer)), Some(peer.to_owned().into()));
        let subject = config.sync.clone();
        leader.handle(Time::ZERO, Event::Received { from, subject, reply, payload });
        let commands = std::iter::from_fn(|| leader.poll());
        assert_eq!(
            commands.filter(|it| matches!(it, Command::Read { .. })).count(),
            reads,
            "{peer}"
        );
    }
}
