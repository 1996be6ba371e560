//! Single steps on a cluster, for fuzzers and property tests.
//!
//! A step that is impossible, such as restarting a running machine, does nothing. So every list of
//! steps is valid.

use std::collections::BTreeSet;

use bytes::Bytes;
use jetwake::event::Request;
use jetwake::ids::{ByteCount, GroupId, Index, RequestId};
use jetwake::time::Duration;

use crate::client::{Told, told};
use crate::cluster::Cluster;
use crate::network::Machine;
use crate::process::Doom;
use crate::setup::Setup;
use crate::story::Detail;
use crate::workload::quick_timers;

/// The plain group that the steps act on.
pub const GROUP: GroupId = GroupId(0);

/// nats-server's error codes for a rejected proposal, which must never be applied.
const NOT_LEADER: u64 = 10_009;
const BUSY: u64 = 10_023;

/// One action on a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Advances time.
    Pass(Duration),
    /// Proposes an entry at this machine.
    Propose(Machine),
    /// Proposes an entry at the leader, if there is one.
    ProposeToLeader,
    /// Crashes a process.
    Crash(Machine),
    /// Crashes a process after this many more commands, and restarts it soon.
    CrashAfter(Machine, u32),
    /// Restarts a process.
    Restart(Machine),
    /// Pauses a process.
    Pause(Machine),
    /// Lets a paused process continue.
    Resume(Machine),
    /// Cuts the link from the first machine to the second.
    Cut(Machine, Machine),
    /// Cuts all links of a machine.
    Isolate(Machine),
    /// Restores every link.
    Mend,
    /// Transfers leadership to this machine, or to any.
    HandOver(Option<Machine>),
    /// Has a machine take a snapshot.
    Snapshot(Machine),
    /// Fails the next log write of a machine.
    FailWrite(Machine),
    /// Multiplies the duration of a disk's operations.
    Slow(Machine, u32),
    /// Steps a machine's clock.
    JumpClock(Machine, Duration),
}

impl Step {
    /// Decodes a step from any two bytes.
    ///
    /// # Panics
    /// If there are no machines.
    pub fn read([kind, detail]: [u8; 2], machines: usize) -> Self {
        let (machine, rest) = (Machine(detail as usize % machines), detail as usize / machines);
        let other = Machine(rest % machines);
        match kind % 20 {
            0..=3 => Self::Pass(Duration::from_millis(1 << (detail % 11))),
            4..=6 => Self::ProposeToLeader,
            7 => Self::Propose(machine),
            8 => Self::Crash(machine),
            9 => Self::CrashAfter(machine, rest as u32),
            10 => Self::Restart(machine),
            11 => Self::Pause(machine),
            12 => Self::Resume(machine),
            13 => Self::Cut(machine, other),
            14 => Self::Isolate(machine),
            15 => Self::Mend,
            16 => Self::HandOver((rest % 2 == 0).then_some(machine)),
            17 => Self::Snapshot(machine),
            18 => match rest % 2 {
                0 => Self::FailWrite(machine),
                _ => Self::Slow(machine, rest as u32),
            },
            _ => Self::JumpClock(machine, Duration::from_millis(rest as u64 * 20)),
        }
    }
}

/// An entry that a client proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    pub request: RequestId,
    /// The first line of the entry, which is unique.
    pub id: Bytes,
    /// The highest index that was acknowledged to any client before the proposal.
    pub behind: Index,
}

/// A cluster that is driven by [`Step`]s.
#[derive(Debug)]
pub struct Life {
    /// The cluster.
    pub cluster: Cluster,
    machines: usize,
    proposals: Vec<Proposal>,
}

impl Life {
    /// Creates a cluster with one plain group, small caches and short timers.
    pub fn begin(seed: u64, machines: usize) -> Self {
        let mut setup = Setup { timers: quick_timers(), ..Setup::plain(machines) };
        setup.detail = Detail::from_environment(Detail::Events);
        let small = ByteCount::new;
        setup.limits.log_cache = small(500);
        setup.limits.log_catchup_in_flight = small(300);
        setup.limits.follower_held = small(300);
        setup.limits.load = small(300);
        setup.limits.follower_unwritten = small(600);
        Self { cluster: Cluster::new(seed, setup), machines, proposals: Vec::new() }
    }

    /// The number of machines.
    pub const fn machines(&self) -> usize {
        self.machines
    }

    /// All proposals, in order.
    pub fn proposals(&self) -> &[Proposal] {
        &self.proposals
    }

    /// Performs a step. Returns true if no rule is violated.
    pub fn take(&mut self, step: Step) -> bool {
        let cluster = &mut self.cluster;
        match step {
            Step::Pass(time) => {
                let until = cluster.after(time);
                cluster.advance(until);
            }
            Step::Propose(machine) => self.propose(machine),
            Step::ProposeToLeader => {
                if let Some(leader) = cluster.leader(GROUP) {
                    self.propose(leader);
                }
            }
            Step::Crash(machine) => cluster.crash(machine),
            Step::CrashAfter(machine, commands) => {
                let downtime = Some(Duration::from_millis(200));
                cluster.crash_after(machine, Doom { commands, downtime });
            }
            Step::Restart(machine) if !cluster.is_up(machine) => cluster.restart(machine),
            Step::Restart(_) => {}
            Step::Pause(machine) => cluster.pause(machine),
            Step::Resume(machine) => cluster.resume(machine),
            Step::Cut(from, to) if from != to => cluster.cut(from, to),
            Step::Cut(..) => {}
            Step::Isolate(machine) => cluster.isolate(machine),
            Step::Mend => cluster.mend(),
            Step::HandOver(to) => cluster.step_down(GROUP, to),
            Step::Snapshot(machine) => cluster.snapshot(machine, GROUP),
            Step::FailWrite(machine) => cluster.disk_mut(machine).fail_next_write = true,
            Step::Slow(machine, times) => cluster.disk_mut(machine).slowness = times.max(1),
            Step::JumpClock(machine, by) => cluster.jump_clock(machine, by),
        }
        self.cluster.violations().is_empty()
    }

    fn propose(&mut self, machine: Machine) {
        if !self.cluster.is_up(machine) {
            return;
        }
        let id = Bytes::from(format!("entry-{}", self.proposals.len()));
        let behind = self.committed().map(|(_, index)| index).max().unwrap_or(Index::ZERO);
        let payload = Bytes::from([&id[..], b"\n and its body"].concat());
        let (subject, header) = (Bytes::new(), Bytes::new());
        let publish = Request::Publish { subject, header, payload };
        let request = self.cluster.ask(machine, GROUP, publish);
        self.proposals.push(Proposal { request, id, behind });
    }

    /// The acknowledged proposals, each with the index of its record.
    pub fn committed(&self) -> impl Iterator<Item = (&Proposal, Index)> {
        self.told().filter_map(|(proposal, told)| match told {
            Told::Committed(index) => Some((proposal, index)),
            _ => None,
        })
    }

    fn told(&self) -> impl Iterator<Item = (&Proposal, Told)> {
        self.proposals.iter().filter_map(|proposal| {
            Some((proposal, told(self.cluster.answer_to(proposal.request)?)))
        })
    }

    /// Ends every fault, lets the cluster settle, and compares it with a single log that has no
    /// failures.
    ///
    /// # Errors
    /// A violation, or a difference from that log.
    pub fn end(&mut self) -> Result<(), String> {
        if !self.cluster.settle() {
            return Err(self.cluster.to_string());
        }
        let machines = (0..self.machines).map(Machine).map(|machine| {
            let plain = self.cluster.process(machine).machines.get(&GROUP);
            (machine, plain.map(|plain| plain.entries().clone()).unwrap_or_default())
        });
        for (machine, entries) in machines {
            let ids = entries.into_keys().map(|id| Bytes::copy_from_slice(&id));
            self.compare(&ids.collect())
                .map_err(|what| format!("{machine} {what}\n{}", self.cluster))?;
        }
        Ok(())
    }

    fn compare(&self, applied: &BTreeSet<Bytes>) -> Result<(), String> {
        let proposed: BTreeSet<_> = self.proposals.iter().map(|proposal| &proposal.id).collect();
        if let Some(id) = applied.iter().find(|id| !proposed.contains(id)) {
            return Err(format!("has applied {id:?}, which was never proposed"));
        }
        for (Proposal { id, behind, .. }, told) in self.told() {
            match told {
                Told::Committed(_) if !applied.contains(id) => {
                    return Err(format!("has not applied {id:?}, which was acknowledged"));
                }
                Told::Committed(index) if index <= *behind => {
                    return Err(format!(
                        "has {id:?} in record {index}, but {behind} was committed before it was proposed"
                    ));
                }
                Told::Refused { code: NOT_LEADER | BUSY, .. } if applied.contains(id) => {
                    return Err(format!("has applied {id:?}, which was rejected"));
                }
                Told::Committed(_) | Told::Refused { .. } => {}
                other => return Err(format!("has answered {other:?} to {id:?}")),
            }
        }
        Ok(())
    }
}
