//! The memory use of a state of a gigabyte: it goes from the machine of a leader to its disk, to a
//! follower, to the follower's disk and to the follower's machine, and is never in memory as a
//! whole.
//!
//! The state is made on the fly wherever it is needed, and compared with that wherever it arrives,
//! so what is measured is what the two cores take, with all that is on its way between them.

use allocation_counter::measure;
use bytes::Bytes;
use jetwake::command::{CheckpointUpdate, Command, LogChange, SnapshotFile};
use jetwake::config::GroupKind;
use jetwake::event::{CheckpointStep, Event, Request, StateMachineEvent};
use jetwake::ids::{CheckpointId, GroupId, Index};
use jetwake::status::Status;
use jetwake::time::Duration;

use crate::cluster::{Cluster, Hooks};

const GROUP: GroupId = GroupId(0);
const MIB: u64 = 1 << 20;
/// Bytes of the state.
const STATE: u64 = 1 << 30;
/// Bytes that the two cores may take at any time, with what is on its way: the four parts that may
/// wait for a disk, as many on their way between the two, and the same once more for what this test
/// makes to compare.
const BOUND: u64 = 12 * MIB;

/// The state from one byte on: each KiB begins with its number.
fn state(from: u64, bytes: u64) -> Vec<u8> {
    let mut state = vec![0x5a; bytes as usize];
    let mut at = from.next_multiple_of(1024);
    while at + 8 <= from + bytes {
        let place = (at - from) as usize;
        state[place..place + 8].copy_from_slice(&at.to_le_bytes());
        at += 1024;
    }
    state
}

/// Checks that these bytes are those of the state from there on. A number that a border cuts is not
/// looked at.
fn assert_state(from: u64, bytes: &[u8]) {
    let expected = state(from, bytes.len() as u64);
    if bytes == expected {
        return;
    }
    let differ = bytes.iter().zip(&expected).position(|(one, other)| one != other);
    let near_border = |at: usize| at < 8 || at + 8 >= bytes.len();
    assert!(differ.is_none_or(near_border), "byte {differ:?} behind {from}");
}

/// The snapshot file of a member: its two ends; what is between is made when it is read.
#[derive(Debug, Default)]
struct File {
    head: Vec<u8>,
    length: u64,
    seal: Vec<u8>,
}

impl File {
    fn data_end(&self) -> u64 {
        self.head.len() as u64 + STATE
    }

    fn write(&mut self, offset: u64, part: &[u8]) {
        assert_eq!(offset, if offset == 0 { 0 } else { self.length }, "parts come in order");
        if offset == 0 {
            *self = Self::default();
            let peers = u32::from_le_bytes(part[16..20].try_into().expect("four bytes"));
            self.head = part[..20 + peers as usize].to_vec();
        }
        let data = &part[if offset == 0 { self.head.len() } else { 0 }..];
        let from = offset.saturating_sub(self.head.len() as u64);
        let here = (STATE - from.min(STATE)).min(data.len() as u64) as usize;
        assert_state(from, &data[..here]);
        self.seal.extend_from_slice(&data[here..]);
        self.length = offset + part.len() as u64;
    }

    fn read(&self, offset: u64, bytes: u64) -> Bytes {
        let head = self.head.len() as u64;
        let mut part = Vec::new();
        if offset < head {
            part.extend_from_slice(&self.head[offset as usize..]);
        }
        let from = (offset + part.len() as u64).min(self.data_end());
        let most = (bytes - part.len() as u64).min(self.data_end() - from);
        part.append(&mut state(from - head, most));
        let behind =
            (offset + part.len() as u64 - self.data_end().min(offset + part.len() as u64)) as usize;
        let left = (bytes as usize - part.len()).min(self.seal.len().saturating_sub(behind));
        part.extend_from_slice(&self.seal[behind.min(self.seal.len())..][..left]);
        part.into()
    }
}

/// A member's snapshot files and state machine.
#[derive(Default)]
struct Member {
    parts: File,
    current: File,
    /// The checkpoint in progress, with the bytes that were passed to the node and those written.
    making: Option<(CheckpointId, u64, u64)>,
    /// The bytes of the state that the state machine has restored.
    taken: u64,
    durable: bool,
}

/// The two members of a group.
type Pair = Cluster<[Member; 2]>;

impl Hooks for [Member; 2] {
    /// Replaces the in-memory disk, which would hold the whole state.
    fn intercept(pair: &mut Pair, at: usize, command: Command) -> Option<Command> {
        let member = &mut pair[at];
        let event = match command {
            Command::Write { id, change, .. } => {
                match change {
                    LogChange::SnapshotPart { offset, part } => member.parts.write(offset, &part),
                    LogChange::PlaceSnapshot { length, .. } => {
                        assert_eq!(member.parts.length, length);
                        member.current = std::mem::take(&mut member.parts);
                    }
                    LogChange::Snapshot { .. } => panic!("the state is written in one piece"),
                    _ => {}
                }
                Event::Written { through: id }
            }
            Command::LoadSnapshot { id, file, offset, bytes, .. } => {
                let file =
                    if file == SnapshotFile::Parts { &member.parts } else { &member.current };
                Event::SnapshotLoaded { load: id, part: file.read(offset, bytes.get()) }
            }
            Command::Apply { index, .. } => Event::Applied { group: GROUP, through: index },
            Command::ApplySnapshotPart { index, offset, part, last, .. } => {
                assert_eq!(offset, member.taken);
                assert_state(offset, &part);
                member.taken += part.len() as u64;
                let says = StateMachineEvent::TookPart { index, through: member.taken };
                let applied = Event::Applied { group: GROUP, through: index };
                if last { applied } else { Event::Machine { group: GROUP, says } }
            }
            Command::ApplySnapshot { .. } => panic!("the state is applied in one piece"),
            other => return Some(other),
        };
        pair.queue(at, event);
        None
    }

    /// Passes as much of the state to the node as may wait for the disk.
    fn perform(pair: &mut Pair, at: usize, command: Command) {
        let Command::Checkpoint { news, .. } = command else { return };
        let (id, mut passed, written) = match (news, pair[at].making) {
            (CheckpointUpdate::Begun { id, .. }, _) => (id, 0, 0),
            (CheckpointUpdate::Written { bytes, .. }, Some((id, passed, _))) => (id, passed, bytes),
            (CheckpointUpdate::Durable { .. }, _) => return pair[at].durable = true,
            other => panic!("{other:?}"),
        };
        while passed < STATE && passed + MIB <= written + 4 * MIB {
            pair.checkpoint(at, CheckpointStep::Write { id, part: state(passed, MIB).into() });
            passed += MIB;
            if passed == STATE {
                pair.checkpoint(at, CheckpointStep::Finish(id));
            }
        }
        pair[at].making = Some((id, passed, written));
    }
}

impl Pair {
    fn checkpoint(&mut self, at: usize, step: CheckpointStep) {
        self.queue(at, Event::Machine { group: GROUP, says: StateMachineEvent::Checkpoint(step) });
    }

    fn status(&self, at: usize) -> Status {
        self.node(at).status(GROUP).expect("the group exists")
    }

    #[track_caller]
    fn until(&mut self, holds: impl Fn(&Self) -> bool) {
        assert!(self.wait_within(Duration::from_secs(60), holds), "a minute has passed");
    }
}

#[test]
fn a_state_of_a_gigabyte_passes_through_two_cores_in_little_memory() {
    let mut pair = Pair::stopped(2, [("G".into(), GroupKind::Plain)]);
    pair.servers.iter_mut().for_each(|server| server.setup.disk = jetwake::DiskFeatures::NONE);
    (0..2).for_each(|at| pair.start_empty(at));
    let leads = |status: Status| status.leader_since.is_some() && status.commit > Index::ZERO;
    pair.until(|pair| (0..2).any(|at| leads(pair.status(at))));
    let (leader, follower) = if leads(pair.status(0)) { (0, 1) } else { (1, 0) };
    pair.ask(leader, GROUP, Request::Propose { entry: "an entry".into() });
    pair.until(|pair| pair.status(leader).machine_applied.get() >= 2);

    let made = measure(|| {
        pair.checkpoint(leader, CheckpointStep::Begin { force: true });
        pair.until(|pair| pair[leader].durable);
    });
    pair[follower] = Member::default();
    pair.start_empty(follower);
    let moved = measure(|| pair.until(|pair| pair[follower].taken == STATE));
    println!(
        "peak of {} bytes while it is made, of {} while it moves, of the {BOUND} allowed",
        made.bytes_max, moved.bytes_max
    );
    assert!(made.bytes_max < BOUND, "{made:?}");
    assert!(moved.bytes_max < BOUND, "{moved:?}");
}
