//! A machine is away until the others have a snapshot alone for what it lacks, and whoever is slow to
//! apply leads when it asks for the messages. Hardly ever does chance bring all of that together.

use jetwake::config::GroupKind;
use jetwake::ids::GroupId;
use jetwake::time::Duration;

use super::{Cluster, Due};
use crate::dice::Dice;
use crate::disk::Rot;
use crate::faults::Relief;
use crate::network::Machine;

/// How much longer than usual a store takes that falls behind.
const SLOW_STORE: u32 = 1 << 12;
/// How often it is looked whether messages are asked for, and how many times at most.
const LOOK: Duration = Duration::from_millis(2);
const LOOKS: u32 = 500;

/// How far a machine is that was left behind.
#[derive(Clone, Debug)]
pub(super) struct LeftBehind {
    group: GroupId,
    machine: Machine,
    /// Who is slow to apply.
    late: Machine,
    lasts: Duration,
    /// Whether the snapshot goes bad while its messages are asked for.
    rots: bool,
    dice: Dice,
    step: Step,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// It is away, and clients publish.
    Away,
    /// It is away, and clients delete.
    Deletes,
    /// It is back, and soon asks for messages.
    Back { looks: u32 },
    /// It has some of them.
    Receives,
}

impl Cluster {
    /// A follower of a stream is left behind by the others, one of which is slow to apply.
    pub(crate) fn leave_behind(&mut self, group: GroupId, lasts: Duration, dice: &mut Dice) {
        let stream = matches!(self.groups[group.0 as usize], GroupKind::Stream(_));
        let Some(leader) = self.leader(group).filter(|_| stream) else { return };
        let follows = |machine: &Machine| *machine != leader && self.is_up(*machine);
        let mut followers: Vec<_> = self.members_of(group).into_iter().filter(follows).collect();
        if followers.len() < 2 {
            return;
        }
        let machine = followers.swap_remove(dice.place(followers.len()));
        let late = followers[dice.place(followers.len())];
        self.crash(machine);
        self.disk_mut(late).store_slowness = SLOW_STORE;
        self.note(Some(late), "slow stores");
        self.relieve_after(lasts * 4, Relief::Disk(late));
        let (rots, dice, step) = (dice.chance(500_000), dice.fork(), Step::Away);
        let left = LeftBehind { group, machine, late, lasts, rots, dice, step };
        self.agenda.put(self.now + lasts * 2, Due::LeftBehind(Box::new(left)));
    }

    /// The next thing happens to a machine that was left behind.
    pub(super) fn goes_on_behind(&mut self, mut left: LeftBehind) {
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
                left.dice.duration(&(LOOK * 10..LOOK * 250))
            }
            Step::Deletes => {
                if let Some(leader) = self.leader(group) {
                    self.snapshot(leader, group);
                }
                self.restart_after(machine, LOOK);
                left.step = Step::Back { looks: 0 };
                LOOK * 2
            }
            Step::Back { looks: LOOKS } => return,
            Step::Back { looks } if !self.lacks_messages(machine) => {
                left.step = Step::Back { looks: looks + 1 };
                LOOK
            }
            Step::Back { .. } => {
                let leads = |leader: &Machine| ![machine, left.late].contains(leader);
                let Some(leader) = self.leader(group).filter(leads) else { return };
                self.note(Some(machine), "machines left behind that ask for messages");
                if left.rots {
                    // Some messages come before it does.
                    let bytes = 1_000 << left.dice.below(8);
                    self.slow_link(leader, machine, LOOK, bytes);
                    self.slow_link(left.late, machine, LOOK, bytes);
                } else {
                    self.cut(leader, machine);
                }
                self.relieve_after(left.lasts, Relief::Links);
                self.step_down(group, Some(left.late));
                left.step = Step::Receives;
                left.dice.duration(&(LOOK..LOOK * 200))
            }
            Step::Receives => {
                if left.rots && self.lacks_messages(machine) {
                    self.rot_for(machine, Rot::Snapshot, LOOK * 10);
                }
                return;
            }
        };
        self.agenda.put(self.now + rest, Due::LeftBehind(Box::new(left)));
    }
}
