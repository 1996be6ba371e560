//! A state of 300 MiB on a real disk is written, verified at a start and restored, in bounded memory.

mod support;

use std::path::Path;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::{CheckpointUpdate, Command};
use jetwake::config::{GroupConfig, GroupKind};
use jetwake::event::{CheckpointStep, Event, Opened, Request, SnapshotFound, StateMachineEvent};
use jetwake::ids::{GroupId, GroupName, Index, RequestId};
use jetwake::node::Node;
use jetwake::time::Time;
use jetwake_tokio::disk::Disk;

use support::{core_config, memory, open_disk, tempdir};

const GROUP: GroupId = GroupId(0);
const MIB: u64 = 1 << 20;
/// Bytes of the state.
const STATE: u64 = 300 * MIB;
/// The bytes by which the process may grow.
const BOUND: u64 = 48 * MIB;

/// A part of the state: each MiB is made of its number.
fn part(number: u64) -> Bytes {
    number.to_le_bytes().repeat(MIB as usize / 8).into()
}

/// The peak memory of the process, in bytes.
fn peak() -> u64 {
    memory(std::process::id(), "VmHWM")
}

/// A lone member on a disk.
struct Member {
    node: Node,
    /// Simulated time, which jumps to the node's deadlines.
    now: Time,
    disk: Disk,
    events: Receiver<Event>,
    /// The bytes of the state that were submitted, written, and restored.
    handed: u64,
    written: u64,
    taken: u64,
    durable: bool,
    applied: Index,
}

impl Member {
    fn start(dir: &Path) -> (Self, Opened) {
        let name = GroupName::new("LARGE").expect("a valid name");
        let (disk, events, mut opened) = open_disk(dir, std::slice::from_ref(&name));
        let opened = opened.remove(0);
        let group = GroupConfig { name, members: vec!["n1".into()], kind: GroupKind::Plain };
        let node = Node::start(Time::ZERO, core_config("n1", vec![group]), &Default::default())
            .expect("a valid configuration");
        let (handed, written, taken) = (0, 0, 0);
        let (durable, applied) = (false, Index::ZERO);
        let mut member =
            Self { node, now: Time::ZERO, disk, events, handed, written, taken, durable, applied };
        member.tell(Event::Generations(member.disk.generations()));
        member.tell(Event::Opened { group: GROUP, disk: opened.clone() });
        (member, opened)
    }

    fn tell(&mut self, event: Event) {
        self.node.handle(self.now, event);
        while let Some(command) = self.node.poll() {
            if let Some(command) = self.disk.perform(command) {
                self.perform(command);
            }
        }
    }

    fn says(&mut self, says: StateMachineEvent) {
        self.node.handle(self.now, Event::Machine { group: GROUP, says });
    }

    fn perform(&mut self, command: Command) {
        match command {
            Command::Apply { index, .. } => {
                self.applied = index;
                self.says(StateMachineEvent::Processed { through: index, applied: index });
            }
            Command::ApplySnapshotPart { index, offset, part: bytes, last, .. } => {
                assert_eq!(offset, self.taken);
                let number = offset / MIB;
                let two = [part(number), part(number + 1)].concat();
                let from = (offset % MIB) as usize;
                assert!(two[from..].starts_with(&bytes), "the state after byte {offset}");
                self.taken += bytes.len() as u64;
                self.says(match last {
                    true => StateMachineEvent::Processed { through: index, applied: index },
                    false => StateMachineEvent::TookPart { index, through: self.taken },
                });
            }
            Command::Checkpoint { news, .. } => match news {
                CheckpointUpdate::Begun { id, .. } => self.hand_in(id),
                CheckpointUpdate::Written { id, bytes } => {
                    self.written = bytes;
                    self.hand_in(id);
                }
                CheckpointUpdate::Durable { .. } => self.durable = true,
                other => panic!("{other:?}"),
            },
            _ => {}
        }
    }

    fn hand_in(&mut self, id: jetwake::ids::CheckpointId) {
        let step = |step| StateMachineEvent::Checkpoint(step);
        while self.handed < STATE && self.handed + MIB <= self.written + 4 * MIB {
            let part = part(self.handed / MIB);
            self.says(step(CheckpointStep::Write { id, part }));
            self.handed += MIB;
            if self.handed == STATE {
                self.says(step(CheckpointStep::Finish(id)));
            }
        }
    }

    /// Passes the disk's events to the node until a condition holds.
    fn until(&mut self, expected: &str, holds: impl Fn(&Self) -> bool) {
        let mut idle = 0;
        while !holds(self) {
            match self.events.recv_timeout(Duration::from_millis(1)) {
                Ok(event) => {
                    idle = 0;
                    self.tell(event);
                }
                Err(_) => {
                    idle += 1;
                    assert!(idle < 60_000, "the disk is silent; expected that {expected}");
                    // Time advances only once the disk has had a second for its work.
                    if let Some((at, _)) = self.node.deadline().filter(|_| idle % 1_000 == 0) {
                        self.now = self.now.max(at);
                        self.tell(Event::DeadlineReached);
                    }
                }
            }
        }
    }
}

#[test]
fn a_large_state_on_a_real_disk_is_never_in_memory_whole() {
    let dir = tempdir();
    let (mut member, _) = Member::start(dir.path());
    member.until("it leads", |member| {
        let status = member.node.status(GROUP);
        status.is_some_and(|it| it.leader_since.is_some() && it.applied > Index::ZERO)
    });
    let [subject, header, payload] = [Bytes::new(), Bytes::new(), Bytes::from_static(b"entry")];
    let request = Request::Publish { subject, header, payload };
    member.tell(Event::Request { id: RequestId::new(1), group: GROUP, request });
    member.until("an entry is applied", |member| member.applied.get() > 1);
    let idle = peak();

    let step = StateMachineEvent::Checkpoint(CheckpointStep::Begin { force: false });
    member.tell(Event::Machine { group: GROUP, says: step });
    member.until("the snapshot is durable", |member| member.durable);
    let made = peak();
    member.disk.close();

    let (mut member, opened) = Member::start(dir.path());
    let Some(SnapshotFound::InParts { length }) = opened.snapshot else {
        panic!("{:?}", opened.snapshot)
    };
    assert!(length > STATE);
    member.until("the machine has it again", |member| member.taken == STATE);
    let started = peak();
    println!(
        "{} MiB: {} KiB of memory with nothing to do, at most {} while it is made, {} at a start",
        STATE / MIB,
        idle / 1024,
        made / 1024,
        started / 1024
    );
    assert!(started < idle + BOUND, "{started} bytes, with nothing to do {idle}");
}
