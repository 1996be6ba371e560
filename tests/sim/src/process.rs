//! The process on one machine: its node, its subscriptions, and its pending faults.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jetwake::command::{Command, LogChange, Role};
use jetwake::event::Event;
use jetwake::ids::{GroupId, PeerId, Term};
use jetwake::node::Wake;
use jetwake::time::{Duration, Time};

use crate::clock::Clock;
use crate::cluster::Making;
use crate::network::{Machine, Subscriptions};
use crate::numbers::Member;
use crate::plain::PlainMachine;
use crate::{ledger, records};

/// The number of consecutive immediate deadlines that counts as a busy loop.
const SPINS: u32 = 100;

/// A machine's process. The value persists while the machine is down.
#[derive(Debug)]
pub struct Process {
    pub peer: PeerId,
    pub clock: Clock,
    /// The running node. It is boxed, because the cluster takes it out to handle each event.
    pub node: Option<Box<Member>>,
    pub paused: bool,
    /// The events that arrived while it was paused.
    pub held: VecDeque<Event>,
    pub subscriptions: Subscriptions,
    pub deadline: Option<Deadline>,
    /// A scheduled crash after a number of commands.
    pub doom: Option<Doom>,
    /// A scheduled crash at a log change.
    pub dies_at_change: Option<ChangeDoom>,
    /// Its last reported role, term and leader in each group.
    pub roles: BTreeMap<GroupId, (Role, Term, Option<PeerId>)>,
    /// Its last reported members of each group, and whether they were committed.
    pub members: BTreeMap<GroupId, (Vec<PeerId>, bool)>,
    /// Whether it has reported that a group halted.
    pub told_aside: bool,
    /// The state machines of its plain groups.
    pub machines: BTreeMap<GroupId, PlainMachine>,
    /// The groups whose state machines have a progress report scheduled.
    pub telling: BTreeSet<GroupId>,
    /// The number of events that it has handled.
    pub events: u64,
    /// For each machine, whether it was last reported as connected.
    pub told_connected: Vec<bool>,
    /// For each machine, whether it was reported to refuse connections.
    pub(crate) told_refused: Vec<bool>,
    /// The checkpoints in progress.
    pub makings: BTreeMap<GroupId, Making>,
    /// The groups that its node has opened, and not closed since.
    pub(crate) open: BTreeSet<GroupId>,
    spins: u32,
}

/// A node's next deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    /// The simulated time of the wakeup.
    pub at: Time,
    /// The requested time, on the machine's own clock.
    pub shown: Time,
    pub why: Wake,
}

/// A crash between two commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Doom {
    /// The number of commands that are still performed.
    pub commands: u32,
    /// The time until the restart, or `None` for no restart.
    pub downtime: Option<Duration>,
}

/// A crash at a rare kind of log change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeDoom {
    /// The change at which the process crashes.
    pub change: RareChange,
    /// Whether the process crashes before the change is issued, instead of after it.
    pub before: bool,
    /// The time until it restarts.
    pub downtime: Duration,
}

/// A kind of log change that a crash at a random time would rarely hit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RareChange {
    /// Any change except an append, a vote or a snapshot part.
    Any,
    /// The removal of the log's end.
    Truncation,
    /// The removal of its beginning.
    Compaction,
    /// The removal of all records.
    Reset,
    /// A snapshot, whether the node's own or a leader's.
    Snapshot,
    /// A record that starts in the middle of a batch.
    RestOfBatch,
}

impl RareChange {
    /// Every kind except `RestOfBatch`.
    pub const ALL: [Self; 5] =
        [Self::Any, Self::Truncation, Self::Compaction, Self::Reset, Self::Snapshot];

    /// Whether a command matches this kind of change.
    pub fn is_asked_by(self, command: &Command) -> bool {
        let Command::Write { change, .. } = command else { return false };
        match self {
            Self::Any => !matches!(
                change,
                LogChange::Append { .. }
                    | LogChange::TermAndVote(_)
                    | LogChange::SnapshotPart { .. }
            ),
            Self::Truncation => matches!(change, LogChange::Truncate { .. }),
            Self::Compaction => matches!(change, LogChange::Compact { .. }),
            Self::Reset => matches!(change, LogChange::Reset { .. }),
            Self::Snapshot => {
                matches!(change, LogChange::Snapshot { .. } | LogChange::PlaceSnapshot { .. })
            }
            Self::RestOfBatch => {
                let LogChange::Append { record, .. } = change else { return false };
                let entry = ledger::read(record);
                let first = entry.as_ref().and_then(|(_, entry)| entry.entries.first());
                let part = first.and_then(|(_, data)| records::batch_part(data));
                part.is_some_and(|(_, place, _)| place > 1)
            }
        }
    }
}

impl Process {
    /// A process that has not started yet.
    pub fn new(machine: Machine, machines: usize, clock: Clock) -> Self {
        Self::with_peer(PeerId::from_name(&machine.to_string()), machines, clock)
    }

    fn with_peer(peer: PeerId, machines: usize, clock: Clock) -> Self {
        Self {
            peer,
            clock,
            node: None,
            paused: false,
            held: VecDeque::new(),
            subscriptions: Subscriptions::default(),
            deadline: None,
            doom: None,
            dies_at_change: None,
            roles: BTreeMap::new(),
            members: BTreeMap::new(),
            told_aside: false,
            machines: BTreeMap::new(),
            telling: BTreeSet::new(),
            events: 0,
            told_connected: vec![false; machines],
            told_refused: vec![false; machines],
            makings: BTreeMap::new(),
            open: BTreeSet::new(),
            spins: 0,
        }
    }

    /// Whether it is running or paused.
    pub const fn is_up(&self) -> bool {
        self.node.is_some()
    }

    /// Discards its state in memory.
    pub fn die(&mut self) {
        let empty = Self::with_peer(self.peer, self.told_connected.len(), self.clock);
        *self = Self { events: self.events, spins: self.spins, ..empty };
    }

    /// Sets the node's next deadline, which fires `slack` late.
    pub fn note_deadline(&mut self, now: Time, next: Option<(Time, Wake)>, slack: Duration) {
        self.deadline = next.map(|(shown, why)| match self.deadline {
            Some(same) if (same.shown, same.why) == (shown, why) => same,
            _ => Deadline { at: self.clock.when(shown).max(now) + slack, shown, why },
        });
    }

    /// Recomputes the simulated time of the deadline after the clock has changed.
    pub fn move_deadline(&mut self, now: Time) {
        if let Some(deadline) = &mut self.deadline {
            deadline.at = self.clock.when(deadline.shown).max(now);
        }
    }

    /// Counts a wakeup, and returns whether the node is in a busy loop.
    pub fn spins(&mut self, shown: Time) -> bool {
        let at_once = self.deadline.is_some_and(|deadline| deadline.shown <= shown);
        self.spins = if at_once { self.spins + 1 } else { 0 };
        self.spins > SPINS
    }
}
