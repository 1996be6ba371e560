//! A compound fault that random faults rarely produce: a follower is down until the others have
//! compacted the records that it needs, and a member that applies slowly is the leader when it
//! requests the messages.

use jetwake::config::GroupKind;
use jetwake::ids::GroupId;
use jetwake::time::Duration;

use super::{Cluster, Due};
use crate::dice::Dice;
use crate::disk::Rot;
use crate::faults::Relief;
use crate::network::Machine;

/// The factor by which the slow member's store is slowed down.
const SLOW_STORE: u32 = 1 << 12;
/// The interval and the maximum number of checks for whether the follower has begun its catchup.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);
const MAX_CHECKS: u32 = 500;

/// The progress of the fault.
#[derive(Clone, Debug)]
pub(super) struct LeftBehind {
    group: GroupId,
    machine: Machine,
    /// The member that applies slowly.
    late: Machine,
    lasts: Duration,
    /// Whether the follower's snapshot is corrupted during its catchup.
    corrupts: bool,
    dice: Dice,
    step: Step,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The follower is down, and clients publish.
    Away,
    /// The follower is down, and clients delete.
    Deletes,
    /// The follower has restarted, and will request messages.
    Back { looks: u32 },
    /// The follower has received some of the messages.
    Receives,
}

impl Cluster {
    /// Starts the fault on a stream with at least two running followers.
    pub(crate) fn leave_behind(&mut self, group: GroupId, lasts: Duration, dice: &mut Dice) {
        let stream = matches!(self.groups[group.0 as usize], GroupKind::Stream(_));
        let mut followers = self.followers(group);
        if !stream || self.leader(group).is_none() || followers.len() < 2 {
            return;
        }
        let machine = followers.swap_remove(dice.place(followers.len()));
        let late = followers[dice.place(followers.len())];
        self.crash(machine);
        self.disk_mut(late).store_slowness = SLOW_STORE;
        self.note(Some(late), "slow stores");
        self.relieve_after(lasts * 4, Relief::Disk(late));
        let (corrupts, dice, step) = (dice.chance(500_000), dice.fork(), Step::Away);
        let left = LeftBehind { group, machine, late, lasts, corrupts, dice, step };
        self.agenda.put(self.now + lasts * 2, Due::LeftBehind(Box::new(left)));
    }

    /// Performs the next step of the fault.
    pub(super) fn step_left_behind(&mut self, mut left: LeftBehind) {
        if self.healed {
            return;
        }
        let (group, machine) = (left.group, left.machine);
        let rest = match left.step {
            Step::Away => {
                let run = 1 + left.dice.below(64);
                let clients = self.clients.iter_mut().filter(|client| client.plan.group == group);
                clients.for_each(|client| client.takes_back_next(run));
                left.step = Step::Deletes;
                left.dice.duration(&(CHECK_INTERVAL * 10..CHECK_INTERVAL * 250))
            }
            Step::Deletes => {
                if let Some(leader) = self.leader(group) {
                    self.snapshot(leader, group);
                }
                self.restart_after(machine, CHECK_INTERVAL);
                left.step = Step::Back { looks: 0 };
                CHECK_INTERVAL * 2
            }
            Step::Back { looks: MAX_CHECKS } => return,
            Step::Back { looks } if !self.lacks_messages(machine) => {
                left.step = Step::Back { looks: looks + 1 };
                CHECK_INTERVAL
            }
            Step::Back { .. } => {
                let leads = |leader: &Machine| ![machine, left.late].contains(leader);
                let Some(leader) = self.leader(group).filter(leads) else { return };
                self.note(Some(machine), "machines left behind that ask for messages");
                if left.corrupts {
                    // Lets some messages arrive before the corruption.
                    let bytes = 1_000 << left.dice.below(8);
                    self.slow_link(leader, machine, CHECK_INTERVAL, bytes);
                    self.slow_link(left.late, machine, CHECK_INTERVAL, bytes);
                } else {
                    self.cut(leader, machine);
                }
                self.relieve_after(left.lasts, Relief::Links);
                self.step_down(group, Some(left.late));
                left.step = Step::Receives;
                left.dice.duration(&(CHECK_INTERVAL..CHECK_INTERVAL * 200))
            }
            Step::Receives => {
                if left.corrupts && self.lacks_messages(machine) {
                    self.corrupt_for(machine, Rot::Snapshot, CHECK_INTERVAL * 10);
                }
                return;
            }
        };
        self.agenda.put(self.now + rest, Due::LeftBehind(Box::new(left)));
    }
}
