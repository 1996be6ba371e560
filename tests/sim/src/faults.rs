//! The faults of a run, which its seed determines, and the reliefs that end them.
//!
//! Each run first draws a subset of the kinds of fault and their weights. Runs with different mixes
//! find more bugs than runs that each have a little of everything.

use core::fmt;
use core::str::FromStr;

use jetwake::ids::GroupId;
use jetwake::limits::Timers;
use jetwake::time::Duration;

use crate::cluster::Cluster;
use crate::dice::Dice;
use crate::disk::Rot;
use crate::network::{Machine, NetworkConditions};
use crate::pairs::Hazard;
use crate::process::{ChangeDoom, Doom, RareChange};
use crate::setup::Setup;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A process crashes between two events, and restarts.
    Crash,
    /// A process crashes between two commands, and restarts.
    CrashAtCommand,
    /// A process crashes when it next truncates, resets or compacts a log or writes a snapshot, and
    /// restarts.
    CrashAtChange,
    /// A leader crashes, and restarts.
    CrashLeader,
    /// All processes crash at once, and restart. In `jetwake sim`, it may be any subset.
    CrashAll,
    /// A process is suspended.
    Pause,
    /// All processes but one are suspended.
    PauseAllButOne,
    /// One direction of a link is cut.
    CutOneWay,
    /// All links of one machine are cut.
    Isolate,
    /// The network is split into two sides.
    Partition,
    /// A link delays all messages, and then delivers them at once.
    Clog,
    /// A link has high latency and low bandwidth.
    SlowLink,
    /// Messages are dropped, duplicated, delayed and reordered.
    Weather,
    /// Old messages are delivered again, even after their sender or receiver has restarted.
    Replay,
    /// A machine's stream catchup acks are lost.
    NoAcks,
    /// All operations of a disk are slow. In `jetwake sim`, the disk may also hang.
    SlowDisk,
    /// A disk is slow for message stores but not for logs, so committed records are applied late.
    SlowStore,
    /// A log write fails. The process is restarted later.
    FailWrite,
    /// A disk is full. The process is restarted once there is space.
    FullDisk,
    /// Some loads and reads fail.
    ReadFailures,
    /// A leader is asked to transfer leadership, to a chosen machine or to any.
    Transfer,
    /// A leader is asked to add and remove members until a random set of machines remains.
    Members,
    /// A member is asked to take a snapshot.
    Snapshot,
    /// A clock jumps.
    ClockJump,
    /// A clock runs up to 20 % too fast or too slow.
    ClockDrift,
    /// A clock stops while its machine keeps running.
    ClockStall,
    /// A machine's data is corrupted or lost. Only `jetwake sim` does that on so many machines that
    /// acknowledged data is lost, and also restores disks from snapshots.
    Rot,
    /// A message's payload changes on one replica, with a valid checksum. Occurs only in runs with
    /// frequent scrubbing.
    Falsify,
    /// A follower is down until the others have compacted the records that it needs. During its
    /// catchup, a member that applies slowly becomes the leader, and the follower's snapshot may be
    /// corrupted.
    LeftBehind,
}

/// Every kind of fault.
pub const ALL: &[Fault] = &[
    Fault::Crash,
    Fault::CrashAtCommand,
    Fault::CrashAtChange,
    Fault::CrashLeader,
    Fault::CrashAll,
    Fault::Pause,
    Fault::PauseAllButOne,
    Fault::CutOneWay,
    Fault::Isolate,
    Fault::Partition,
    Fault::Clog,
    Fault::SlowLink,
    Fault::Weather,
    Fault::Replay,
    Fault::NoAcks,
    Fault::SlowDisk,
    Fault::SlowStore,
    Fault::FailWrite,
    Fault::FullDisk,
    Fault::ReadFailures,
    Fault::Transfer,
    Fault::Members,
    Fault::Snapshot,
    Fault::ClockJump,
    Fault::ClockDrift,
    Fault::ClockStall,
    Fault::Rot,
    Fault::Falsify,
    Fault::LeftBehind,
];

impl Fault {
    /// The fault's name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::CrashAtCommand => "crash-at-command",
            Self::CrashAtChange => "crash-at-change",
            Self::CrashLeader => "crash-leader",
            Self::CrashAll => "crash-all",
            Self::Pause => "pause",
            Self::PauseAllButOne => "pause-all-but-one",
            Self::CutOneWay => "cut-one-way",
            Self::Isolate => "isolate",
            Self::Partition => "partition",
            Self::Clog => "clog",
            Self::SlowLink => "slow-link",
            Self::Weather => "weather",
            Self::Replay => "replay",
            Self::NoAcks => "no-acks",
            Self::SlowDisk => "slow-disk",
            Self::SlowStore => "slow-store",
            Self::FailWrite => "fail-write",
            Self::FullDisk => "full-disk",
            Self::ReadFailures => "read-failures",
            Self::Transfer => "transfer",
            Self::Members => "members",
            Self::Snapshot => "snapshot",
            Self::ClockJump => "clock-jump",
            Self::ClockDrift => "clock-drift",
            Self::ClockStall => "clock-stall",
            Self::Rot => "rot",
            Self::Falsify => "falsify",
            Self::LeftBehind => "left-behind",
        }
    }
}

/// The error for a name that is not a kind of fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownFault(String);

impl fmt::Display for UnknownFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = ALL.iter().map(|fault| fault.name()).collect();
        write!(f, "found {:?}, expected all, or some of {}", self.0, names.join(", "))
    }
}

impl std::error::Error for UnknownFault {}

impl FromStr for Fault {
    type Err = UnknownFault;

    fn from_str(name: &str) -> Result<Self, UnknownFault> {
        let named = |fault: &&Self| fault.name() == name;
        ALL.iter().find(named).copied().ok_or_else(|| UnknownFault(name.into()))
    }
}

/// The end of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relief {
    /// Restores every link.
    Links,
    Resume(Machine),
    /// Restores a disk's speed and reads, and restarts the process if a group has halted.
    Disk(Machine),
    /// Frees a disk's space, and restarts the process if a write has failed.
    Space(Machine),
    /// Frees a memory budget of the data that has filled it.
    Memory(Machine),
    /// Restores the network's usual conditions.
    Weather,
    Clock(Machine),
    /// Stops dropping a machine's catchup acks.
    Acks(Machine),
}

/// One fault of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Strike {
    /// Its position among the faults of the run, starting at 1.
    pub number: usize,
    /// The time since the start of the run.
    pub at: Duration,
    pub fault: Fault,
    /// The duration, for a fault that has one.
    pub lasts: Duration,
    /// The seed of its own random choices, which stay the same when other faults are omitted.
    seed: u64,
}

impl Strike {
    /// Injects the fault.
    pub(crate) fn strike(&self, cluster: &mut Cluster) {
        cluster.suffer(self.fault, self.lasts, &mut Dice::new(self.seed));
    }
}

/// An endless schedule of faults. A shorter run gets a prefix of the same schedule.
#[derive(Clone, Debug)]
pub(crate) struct FaultPlan {
    weights: Vec<(Fault, u64)>,
    between: core::ops::Range<Duration>,
    lasts: core::ops::Range<Duration>,
    dice: Dice,
    number: usize,
    at: Duration,
}

impl FaultPlan {
    /// Draws a plan from these kinds of fault. Durations are relative to the election timeout.
    /// If the cluster `recovers` from any damage, that may coincide with
    /// changes of the members.
    pub(crate) fn drawn(kinds: &[Fault], setup: &Setup, recovers: bool, dice: &mut Dice) -> Self {
        let compares = setup.timers.comparison_rest < Timers::default().comparison_rest;
        // The clone keeps this choice from affecting the later ones.
        let falsifies = compares && kinds.contains(&Fault::Falsify) && dice.clone().chance(600_000);
        let apart = |kind: &Fault| matches!(kind, Fault::Falsify | Fault::LeftBehind);
        let drawn = kinds.iter().filter(|kind| !apart(kind));
        let mut weights: Vec<_> = drawn.map(|kind| (*kind, 1 + dice.below(10))).collect();
        // Each run omits about half of the kinds.
        weights.retain(|_| kinds.len() == 1 || dice.chance(500_000));
        // Removing members could leave a corrupt replica as the only one.
        if !recovers && weights.iter().any(|(kind, _)| *kind == Fault::Rot) {
            weights.retain(|(kind, _)| *kind != Fault::Members);
        }
        // A new or repaired replica could copy a falsified message before scrubbing finds it.
        if falsifies {
            weights.retain(|(kind, _)| !matches!(kind, Fault::Rot | Fault::Members));
            weights.push((Fault::Falsify, 5));
        }
        // Every run has snapshots and leadership transfers.
        for (always, weight) in [(Fault::Snapshot, 3), (Fault::Transfer, 1)] {
            if kinds.contains(&always) {
                weights.push((always, weight));
            }
        }
        let election = setup.timers.election_max;
        let busy = dice.below(3) as u32 + 1;
        Self {
            weights,
            between: election / 20..election * 2 / busy,
            lasts: election / 10..election * 2,
            dice: dice.fork(),
            number: 0,
            at: Duration::ZERO,
        }
    }

    /// Makes damage frequent, along with the changes of members and the restarts that it must survive.
    pub(crate) fn favour_damage(&mut self, kinds: &[Fault]) {
        if kinds.contains(&Fault::Rot) && !self.falsifies() {
            let more = [(Fault::Rot, 25), (Fault::Members, 10), (Fault::CrashAll, 5)];
            self.weights.extend(more.into_iter().filter(|(kind, _)| kinds.contains(kind)));
        }
    }

    /// Whether the plan includes [`Fault::Falsify`].
    pub(crate) fn falsifies(&self) -> bool {
        self.weights.iter().any(|(kind, _)| *kind == Fault::Falsify)
    }

    /// Adds [`Fault::LeftBehind`] to some plans, and returns whether it did. Those plans lose
    /// [`Fault::Members`], which could leave a corrupt replica as the only one.
    pub(crate) fn leaves_behind(&mut self, kinds: &[Fault], dice: &mut Dice) -> bool {
        let leaves = kinds.contains(&Fault::LeftBehind)
            && !self.falsifies()
            && (kinds.len() == 1 || dice.chance(400_000));
        if leaves {
            // Other faults are made rare, because they would interrupt this long one.
            let stays = |(kind, _): &(Fault, u64)| *kind != Fault::Members;
            self.weights.retain(|weight| stays(weight) && dice.chance(400_000));
            self.between.end *= 3;
            self.weights.push((Fault::LeftBehind, 15));
        }
        leaves
    }

    /// The next fault, or `None` if the plan has no kinds.
    pub(crate) fn next_strike(&mut self) -> Option<Strike> {
        self.at += self.dice.duration(&self.between);
        let total = self.weights.iter().map(|(_, weight)| weight).sum();
        let mut drawn = self.dice.below(total);
        let lasts = self.dice.duration(&self.lasts);
        let seed = self.dice.bits();
        self.number += 1;
        for (fault, weight) in &self.weights {
            if drawn < *weight {
                let (number, at, fault) = (self.number, self.at, *fault);
                return Some(Strike { number, at, fault, lasts, seed });
            }
            drawn -= weight;
        }
        None
    }
}

impl Cluster {
    /// Injects a fault into a machine and a group that `dice` chooses, and schedules its end.
    pub fn suffer(&mut self, fault: Fault, lasts: Duration, dice: &mut Dice) {
        self.count_fault(fault);
        let machines = self.machines();
        let groups: Vec<GroupId> = self.groups().collect();
        let group = groups[dice.place(groups.len())];
        let victim = Machine(dice.place(machines.len()));
        let other =
            Machine((victim.0 + 1 + dice.place(machines.len().max(2) - 1)) % machines.len());
        if fault == Fault::FullDisk {
            self.count_hazard(victim, Hazard::Full);
        }
        if self.disturb_leaves(fault, (group, victim), lasts)
            || self.disturb_driver(fault, (group, victim), lasts)
        {
            return;
        }
        match fault {
            Fault::Crash => {
                // Prefers a machine in the middle of a catchup, which a uniform choice would rarely
                // hit.
                let behind = machines.into_iter().find(|machine| self.lacks_messages(*machine));
                let victim = behind.filter(|_| dice.chance(500_000)).unwrap_or(victim);
                self.crash_for(victim, lasts);
            }
            Fault::CrashAtCommand => {
                let commands = dice.below(40) as u32;
                self.crash_after(victim, Doom { commands, downtime: Some(lasts) });
            }
            Fault::CrashAtChange => {
                let change = RareChange::ALL[dice.place(RareChange::ALL.len())];
                let before = dice.chance(500_000);
                self.crash_at_change(victim, ChangeDoom { change, before, downtime: lasts });
            }
            Fault::CrashLeader => {
                let leader = self.leader(group).unwrap_or(victim);
                if self.has_batches(group) && dice.chance(500_000) {
                    let (change, before) = (RareChange::RestOfBatch, true);
                    let death = ChangeDoom { change, before, downtime: lasts };
                    return self.crash_at_change(leader, death);
                }
                self.crash_for(leader, lasts);
            }
            Fault::CrashAll => {
                for machine in machines {
                    let downtime = dice.duration(&(Duration::ZERO..lasts));
                    self.crash_for(machine, downtime);
                }
            }
            Fault::Pause => self.pause_for(victim, lasts),
            Fault::PauseAllButOne => {
                for machine in machines.into_iter().filter(|machine| *machine != victim) {
                    self.pause_for(machine, lasts);
                }
            }
            Fault::CutOneWay if victim != other => {
                self.cut(victim, other);
                self.relieve_after(lasts, Relief::Links);
            }
            Fault::Isolate => {
                // Only a deposed leader can give a stale answer to a linearizable read.
                let leader = self.leader(group).filter(|_| self.has_reader());
                self.isolate(leader.unwrap_or(victim));
                self.relieve_after(lasts, Relief::Links);
            }
            Fault::Partition => {
                let (one, two): (Vec<_>, Vec<_>) =
                    machines.into_iter().partition(|_| dice.chance(500_000));
                self.part(&one, &two);
                self.relieve_after(lasts, Relief::Links);
            }
            Fault::Clog if victim != other => self.clog(victim, other, lasts),
            Fault::SlowLink if victim != other => {
                let delay = Duration::from_millis(1 << dice.below(10));
                self.slow_link(victim, other, delay, 1_000 << dice.below(10));
                self.relieve_after(lasts, Relief::Links);
            }
            Fault::Weather => self.degrade_network(lasts, dice),
            Fault::Replay => self.replay_old_messages(1 + dice.place(200), lasts, dice),
            Fault::NoAcks => {
                self.lose_acks(victim);
                self.relieve_after(lasts, Relief::Acks(victim));
            }
            Fault::Transfer => {
                let to = dice.chance(500_000).then_some(victim);
                self.step_down(group, to);
            }
            Fault::Members => self.scale_to(group, dice.place(machines.len()), dice.bits()),
            Fault::Snapshot if self.is_plain(group) && dice.chance(500_000) => {
                self.begin_checkpoint(victim, group, dice.chance(500_000));
            }
            Fault::Snapshot => self.snapshot(victim, group),
            Fault::ClockJump => self.step_wall_clock(victim, lasts),
            Fault::ClockDrift => {
                let drift = dice.below(400_001) as i32 - 200_000;
                self.drift_clock(victim, drift);
                self.relieve_after(lasts, Relief::Clock(victim));
            }
            Fault::ClockStall => {
                self.drift_clock(victim, -1_000_000);
                self.relieve_after(lasts, Relief::Clock(victim));
            }
            Fault::Rot => {
                // Prefers the snapshot of a machine that is catching up to it, which is otherwise
                // rare.
                let lacks = |machine: &Machine| self.lacks_messages(*machine);
                match machines.into_iter().find(lacks) {
                    Some(behind) if dice.chance(500_000) => {
                        self.corrupt_for(behind, Rot::Snapshot, lasts);
                    }
                    _ => self.corrupt_for(victim, Rot::drawn(dice), lasts),
                }
            }
            Fault::Falsify => {
                self.falsify(victim, group, dice.bits());
            }
            Fault::LeftBehind => self.leave_behind(group, lasts, dice),
            Fault::SlowDisk
            | Fault::SlowStore
            | Fault::FailWrite
            | Fault::FullDisk
            | Fault::ReadFailures => {
                self.disk_fault(fault, victim, lasts, dice);
            }
            // A single machine has no links.
            Fault::CutOneWay | Fault::Clog | Fault::SlowLink => {}
        }
    }

    pub(crate) fn crash_for(&mut self, machine: Machine, downtime: Duration) {
        if self.is_up(machine) {
            self.crash(machine);
            self.restart_after(machine, downtime);
        }
    }

    fn pause_for(&mut self, machine: Machine, lasts: Duration) {
        self.pause(machine);
        self.relieve_after(lasts, Relief::Resume(machine));
    }

    fn degrade_network(&mut self, lasts: Duration, dice: &mut Dice) {
        self.note(None, "unreliable networks");
        let worst = dice.below(4) as u32 * 100_000;
        let usual = Duration::from_millis(1 << dice.below(8));
        let conditions = &mut self.network_mut().conditions;
        *conditions = NetworkConditions {
            delay: usual / 4..usual,
            drops: dice.below(u64::from(worst) + 1) as u32,
            doubles: dice.below(100_000) as u32,
            overtaken: dice.below(300_000) as u32,
            held_up: usual * 10,
            stale: lasts,
            bytes_per_second: [0, 100_000, 10_000_000][dice.place(3)],
            names_senders: conditions.names_senders,
        };
        self.relieve_after(lasts, Relief::Weather);
    }

    fn disk_fault(&mut self, fault: Fault, victim: Machine, lasts: Duration, dice: &mut Dice) {
        if fault == Fault::SlowDisk {
            self.count_hazard(victim, Hazard::Slow);
        }
        let disk = self.disk_mut(victim);
        match fault {
            Fault::SlowDisk => disk.slowness = 1 << dice.below(9),
            Fault::SlowStore => disk.store_slowness = 1 << dice.below(12),
            Fault::ReadFailures => disk.conditions.read_failures = 300_000,
            Fault::FailWrite => disk.fail_next_write = true,
            _ => disk.full = true,
        }
        let what = match fault {
            Fault::SlowDisk => "slow disks",
            Fault::SlowStore => "slow stores",
            Fault::ReadFailures => "disks that do not always read",
            Fault::FailWrite => "writes that fail",
            _ => "full disks",
        };
        self.note(Some(victim), what);
        let restarts = matches!(fault, Fault::FailWrite | Fault::FullDisk);
        let relief = if restarts { Relief::Space(victim) } else { Relief::Disk(victim) };
        self.relieve_after(lasts, relief);
    }

    /// Restarts a process whose disk has failed, or that has a replica which cannot reopen.
    fn repair(&mut self, machine: Machine) {
        if self.disk(machine).has_failed() || self.needs_restart(machine) {
            self.crash_for(machine, Duration::from_millis(100));
        }
    }

    pub(crate) fn relieve(&mut self, relief: Relief) {
        match relief {
            Relief::Links => self.mend(),
            Relief::Resume(machine) => self.resume(machine),
            Relief::Disk(machine) => {
                let disk = self.disk_mut(machine);
                (disk.slowness, disk.store_slowness) = (1, 1);
                disk.conditions.read_failures = 0;
                self.resume_disk(machine);
                self.repair(machine);
            }
            Relief::Space(machine) => {
                let disk = self.disk_mut(machine);
                (disk.full, disk.fail_next_write) = (false, false);
                self.restore_space(machine);
                self.repair(machine);
            }
            Relief::Memory(machine) => self.end_crowding(machine),
            Relief::Weather => {
                let usual = self.setup().network.clone();
                self.network_mut().conditions = usual;
            }
            Relief::Clock(machine) => {
                self.drift_clock(machine, 0);
                self.restore_wall_clock(machine);
            }
            Relief::Acks(machine) => self.network_mut().hear_acks_of(machine),
        }
    }
}
