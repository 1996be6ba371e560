//! The state machine adapter on one node with an in-memory disk.

use bytes::Bytes;
use jetwake::command::{Report, RequestError};
use jetwake::ids::{ByteCount, Index};
use jetwake::machine::{Adapter, Reply, RestoreError, SnapshotParts, StateMachine};
use jetwake::memory::MemoryDisk;
use jetwake::{Command, Config, Event, GroupId, Node, RequestId, Time};
use jetwake_sim::{Machine, Setup};

const GROUP: GroupId = GroupId(0);

/// A list of lines, which it snapshots and restores only in parts.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Lines {
    pub(super) lines: Vec<Bytes>,
    incoming: Vec<Bytes>,
}

impl StateMachine for Lines {
    type Output = usize;

    fn apply(&mut self, _: Index, entry: &[u8]) -> usize {
        self.lines.push([entry, b"\n"].concat().into());
        self.lines.len()
    }

    fn snapshot(&self) -> Vec<u8> {
        unreachable!("the adapter takes parts")
    }

    fn restore(&mut self, _: &[u8]) -> Result<(), RestoreError> {
        unreachable!("the adapter restores parts")
    }

    fn snapshot_parts(&self) -> SnapshotParts {
        Box::new([Bytes::new()].into_iter().chain(self.lines.clone()))
    }

    fn restore_part(
        &mut self,
        buffer: &mut Vec<u8>,
        first: bool,
        last: bool,
    ) -> Result<(), RestoreError> {
        if first {
            self.incoming.clear();
        }
        while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            self.incoming.push(buffer.drain(..=end).collect());
        }
        if self.incoming.iter().any(|line| line == "poison\n") {
            return Err("a poisoned line".into());
        }
        if last {
            self.lines = std::mem::take(&mut self.incoming);
        }
        Ok(())
    }
}

struct Server {
    node: Node,
    disk: MemoryDisk,
    adapter: Adapter<Lines>,
    now: Time,
    reports: Vec<Report>,
}

impl Server {
    fn start(config: &Config, mut disk: MemoryDisk) -> Self {
        disk.start(config);
        let adapter = Adapter::new(GROUP, Lines::default(), &config.limits);
        let node = Node::start(Time::ZERO, config.clone(), &jetwake::Setup::default()).unwrap();
        let mut server = Self { node, disk, adapter, now: Time::ZERO, reports: Vec::new() };
        for _ in 0..3 {
            server.run();
            server.now = server.node.deadline().map_or(server.now, |(when, _)| when);
            server.node.handle(server.now, Event::DeadlineReached);
        }
        server.run();
        server
    }

    /// Runs until the node is idle. The disk syncs as late as it can.
    fn run(&mut self) {
        loop {
            if let Some(event) = self.adapter.poll().or_else(|| self.disk.poll()) {
                self.node.handle(self.now, event);
            } else if let Some(command) = self.node.poll() {
                let rest = self.disk.perform(command).and_then(|it| self.adapter.perform(it));
                if let Some(Command::Report { report, .. }) = rest {
                    assert!(!matches!(report, Report::Misuse(_)), "{report:?}");
                    self.reports.push(report);
                }
            } else {
                self.disk.sync();
                let Some(event) = self.disk.poll() else { return };
                self.node.handle(self.now, event);
            }
        }
    }

    fn propose(&mut self, id: u64, entry: impl Into<Bytes>) {
        self.node.handle(self.now, self.adapter.propose(RequestId::new(id), entry));
    }

    fn snapshot_index(&self) -> Index {
        self.disk.log(&self.node.config().groups[0].name).unwrap().snapshot_index()
    }
}

fn config() -> Config {
    Setup::plain(1).config(Machine(0), 1)
}

#[test]
fn each_entry_of_a_record_returns_its_own_result_and_a_read_sees_them() {
    let mut server = Server::start(&config(), MemoryDisk::buffered());
    (1..=3).for_each(|id| server.propose(id, format!("line {id}")));
    server.run();
    server.node.handle(server.now, server.adapter.read(RequestId::new(4)));
    server.run();
    let mut replies = Vec::new();
    while let Some((id, reply)) = server.adapter.poll_reply() {
        replies.push(match reply.unwrap() {
            Reply::Applied { index, output } => (id.get(), Some(index), output),
            Reply::Read(state) => (id.get(), None, state.lines.len()),
            other => panic!("{other:?}"),
        });
    }
    let index = Some(server.adapter.applied());
    assert_eq!(replies, [(1, index, 1), (2, index, 2), (3, index, 3), (4, None, 3)]);
}

#[test]
fn snapshots_in_parts_survive_a_restart_under_any_limits() {
    for (part, in_flight) in [(1 << 20, 4 << 20), (64, 256), (64, 65), (64, 64), (64, 1), (1, 0)] {
        let mut config = config();
        config.limits.log_before_snapshot = ByteCount::new(1000);
        config.limits.snapshot_part = ByteCount::new(part);
        config.limits.snapshot_parts_in_flight = ByteCount::new(in_flight);
        let mut server = Server::start(&config, MemoryDisk::buffered());
        for id in 1..=40 {
            server.propose(id, "x".repeat(id as usize * 7 % 150));
            server.run();
        }
        assert!(server.snapshot_index() > Index::new(10), "{part}, {in_flight}");
        let refused = |report: &&Report| matches!(report, Report::SnapshotRefused(_));
        assert_eq!(server.reports.iter().find(refused), None, "{part}, {in_flight}");
        let restarted = Server::start(&config, server.disk);
        assert_eq!(restarted.adapter.state(), server.adapter.state(), "{part}, {in_flight}");
    }
}

#[test]
fn a_refused_snapshot_does_not_block_the_next() {
    let mut server = Server::start(&config(), MemoryDisk::buffered());
    for id in 1..=2 {
        server.propose(id, "line");
        server.run();
        // The second has nothing new.
        for _ in 0..2 {
            server.adapter.take_snapshot();
            server.run();
            assert_eq!(server.snapshot_index(), server.adapter.applied());
        }
    }
}

#[test]
fn a_failed_restore_pauses_the_group_and_refuses_requests() {
    let mut server = Server::start(&config(), MemoryDisk::buffered());
    server.propose(1, "poison");
    server.run();
    server.adapter.take_snapshot();
    server.propose(2, "a later line");
    server.run();
    let mut server = Server::start(&config(), server.disk);
    assert_eq!(server.adapter.failure().unwrap().to_string(), "a poisoned line");
    assert!(server.reports.contains(&Report::Paused), "{:?}", server.reports);
    assert!(!server.node.health(GROUP, server.now).unwrap().is_healthy());
    server.propose(3, "refused");
    server.run();
    let (_, reply) = server.adapter.poll_reply().unwrap();
    assert_eq!(reply.unwrap_err(), RequestError::NotLeader { leader: None });
    assert!(server.adapter.state().lines.is_empty());
}
