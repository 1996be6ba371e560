//! The event log of a run, from which both the text and the HTML report are made.

use std::collections::{BTreeMap, VecDeque};

use jetwake::command::Role;
use jetwake::ids::{GroupId, Index, Term};
use jetwake::time::{Duration, Time};

use crate::network::Machine;
use crate::story::Detail;
use crate::wording::Said;

/// The reason for missing a message whose receiver is down.
pub(crate) const DOWN: &str = "being down";
/// The reason for missing a message whose receiver has unsubscribed.
pub(crate) const DEAF: &str = "having unsubscribed";

/// An entry of the event log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Happening {
    /// The simulated time.
    pub at: Time,
    /// `None` if it concerns no single machine.
    pub machine: Option<Machine>,
    pub group: Option<GroupId>,
    pub kind: Kind,
}

/// The content of an entry. Texts name machines as `n1`, `n2` and so on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    Started,
    /// The process crashes, and loses this many unsynced writes.
    Crashed {
        lost_writes: usize,
        lost_stores: usize,
    },
    Paused,
    Resumed,
    /// The link to another machine is cut.
    Cut {
        to: Machine,
    },
    /// The link to another machine delays all messages for a time.
    Clogged {
        to: Machine,
        lasts: Duration,
    },
    /// Every link is restored.
    Mended,
    ClockJumped {
        by: Duration,
    },
    /// Any other fault starts.
    Fault(String),
    /// The disk reports a failure.
    DiskFailed(String),
    /// The transport reports a change of connectivity.
    Reach {
        other: Machine,
        reaches: bool,
    },
    /// The leader is asked to transfer leadership.
    HandsOver {
        to: Option<Machine>,
    },
    /// All faults have ended.
    Healed,
    /// The node's role, term or leader has changed.
    Role {
        role: Role,
        term: Term,
        leader: Option<Machine>,
    },
    /// The node reports its members.
    Members {
        members: Vec<Machine>,
        committed: bool,
    },
    /// A catchup has entered a phase.
    Catchup(String),
    /// The node has taken a snapshot, or installed a leader's.
    Snapshot {
        index: Index,
        installed: bool,
    },
    /// The node has dropped a message.
    Refused(String),
    /// A group has halted.
    StoodAside(String),
    /// Any other report.
    Reported(String),
    /// The node issues a log write.
    Wrote(String),
    /// A log write has become durable.
    Durable(String),
    Committed(Index),
    /// The state machine or the store has applied something.
    Applied(String),
    /// A log catchup has ended at this index.
    CaughtUp(Index),
    /// The node receives a client's request.
    Asked(String),
    Answered {
        asked: String,
        answer: String,
    },
    /// The node sends a message. `arrivals` has the time of each copy, and is empty if the message
    /// is lost.
    Sent {
        to: Machine,
        said: Said,
        arrivals: Vec<Time>,
    },
    /// A message was not delivered: its link was cut, or its receiver was down or had unsubscribed.
    Missed {
        from: Machine,
        said: Said,
        why: &'static str,
    },
    /// An event at a client.
    Client(String),
    Violated {
        rule: &'static str,
        what: String,
    },
}

/// The most recent entries of a run's event log, oldest first.
#[derive(Clone, Debug)]
pub struct Record {
    pub machines: usize,
    detail: Detail,
    most: usize,
    left_out: u64,
    happenings: VecDeque<Happening>,
    /// The last discarded entry for each lasting state.
    before: BTreeMap<(Machine, Option<GroupId>, Lasting), Happening>,
}

/// A state of a machine that lasts until the next entry of its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lasting {
    Running,
    Pause,
    Role,
}

impl Record {
    /// An event log that keeps the last `most` entries.
    pub fn new(machines: usize, detail: Detail, most: usize) -> Self {
        let happenings = VecDeque::new();
        let before = BTreeMap::new();
        Self { machines, detail, most: most.max(1), left_out: 0, happenings, before }
    }

    /// Whether it keeps entries of this detail.
    pub fn keeps(&self, detail: Detail) -> bool {
        self.detail >= detail
    }

    pub fn add(&mut self, happening: Happening) {
        if self.happenings.len() == self.most {
            self.leave_out_oldest();
        }
        self.happenings.push_back(happening);
    }

    fn leave_out_oldest(&mut self) {
        let Some(oldest) = self.happenings.pop_front() else { return };
        self.left_out += 1;
        let lasting = match oldest.kind {
            Kind::Started | Kind::Crashed { .. } => Lasting::Running,
            Kind::Paused | Kind::Resumed => Lasting::Pause,
            Kind::Role { .. } | Kind::StoodAside(_) => Lasting::Role,
            _ => return,
        };
        if let Some(machine) = oldest.machine {
            if lasting == Lasting::Running {
                // A start or a crash ends all other states.
                self.before.retain(|(of, ..), _| *of != machine);
            }
            self.before.insert((machine, oldest.group, lasting), oldest);
        }
    }

    /// The discarded entries that give the machines' states before the first kept one.
    pub fn before(&self) -> impl Iterator<Item = &Happening> {
        self.before.values()
    }

    /// The number of discarded entries.
    pub const fn left_out(&self) -> u64 {
        self.left_out
    }

    pub fn happenings(&self) -> impl DoubleEndedIterator<Item = &Happening> + ExactSizeIterator {
        self.happenings.iter()
    }
}
