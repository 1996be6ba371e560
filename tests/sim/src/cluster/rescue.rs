//! The operator who rescues stuck groups once the faults are over.
//!
//! Invariant: the operator confirms a rescue only where the disks show that the group cannot recover
//! by itself. Any other group that stays stuck fails the run.

use jetwake::command::{Answer, Role};
use jetwake::event::Request;
use jetwake::ids::{GroupId, RequestId};
use jetwake::sorted::{SortedMap, SortedSet};
use jetwake::time::{Duration, Time};
use serde_json::Value;

use super::perform::CONTRACT;
use super::{Cluster, Due};
use crate::dice::Dice;
use crate::network::Machine;
use crate::pairs::Hazard;
use crate::process::Doom;
use crate::record::Kind;

/// The interval at which the operator acts.
const INTERVAL: Duration = Duration::from_millis(200);
const INTERRUPTED: &str = "crashes during a rescue";

/// The state of the operator.
#[derive(Debug, Default)]
pub(super) struct Operator {
    /// The machines that stay down for now.
    pub(super) absent: Vec<Machine>,
    /// The groups whose rescue it has confirmed.
    pub(super) confirmed: SortedSet<GroupId>,
    /// The request for the list of stuck groups.
    listing: Option<RequestId>,
    confirming: Vec<RequestId>,
    /// Whether it waits for the absent machines instead of rescuing more groups.
    rests: bool,
    /// The groups that a former member leads, and since when.
    usurped: SortedMap<GroupId, Time>,
}

impl Cluster {
    /// Lists the stuck groups if any needs a rescue, and rescues those that do.
    pub(super) fn operator_acts(&mut self) {
        self.agenda.put(self.now + INTERVAL, Due::OperatorActs);
        self.end_stand_offs();
        self.lift_exhausted_budgets();
        self.check_former_leaders();
        let Operator { listing, confirming, .. } = &mut self.operator;
        confirming.retain(|id| self.requests.contains_key(id));
        if !confirming.is_empty() || listing.is_some_and(|id| self.requests.contains_key(&id)) {
            return;
        }
        let answer = listing.take().and_then(|id| self.answers.remove(&id));
        let mut stuck: Vec<_> = self.groups().filter(|group| self.needs_rescue(*group)).collect();
        let mut running = self.machines();
        running.rotate_left(self.dice.place(self.setup.machines));
        let Some(machine) = running.into_iter().find(|at| self.is_up(*at)) else { return };
        if stuck.is_empty() || self.operator.rests {
            return;
        }
        let Some(Answer::Json(json)) = answer else {
            let request = Request::Rescue { confirm: false, group: None };
            self.operator.listing = Some(self.ask(machine, GroupId(0), request));
            return;
        };
        let list: Value = serde_json::from_slice(&json).unwrap_or_default();
        let Some(listed) = list["groups"].as_array() else {
            return self.violate(CONTRACT, format!("the list of stuck groups is {json:?}"));
        };

        // Any confirmation also covers the meta group.
        if let Some(meta) = self.assigned.meta.filter(|meta| stuck.contains(meta)) {
            stuck = vec![meta];
        }
        stuck.retain(|group| {
            listed.iter().any(|it| it["raft_group"] == self.numbers.name(*group).as_str())
        });
        for group in stuck {
            // The previous request may have crashed it.
            if !self.is_up(machine) {
                return;
            }
            self.log(machine, group, |_| Kind::Fault(format!("is asked to rescue group {group}")));
            self.operator.confirmed.insert(group);
            let group = Some(self.numbers.name(group).as_str().into());
            let id = self.ask(machine, GroupId(0), Request::Rescue { confirm: true, group });
            self.operator.confirming.push(id);
        }
    }

    /// Gives more memory to the nodes that ask for it. A node's budget may be below what its peers store.
    fn lift_exhausted_budgets(&mut self) {
        for machine in self.machines() {
            let node = self.processes[machine.0].node.as_ref();
            if node.is_some_and(|it| it.reached_storage_limit() == Some("max_memory")) {
                self.note(Some(machine), "memory budgets lifted");
                self.deliver(machine, jetwake::Event::Adapt { memory_budget: None });
            }
        }
    }

    /// Former members may elect one of them before the survivor's response arrives, but no later.
    fn check_former_leaders(&mut self) {
        let before = std::mem::take(&mut self.operator.usurped);
        for group in self.groups() {
            let leads = |at: &Machine| {
                matches!(self.processes[at.0].roles.get(&group), Some((Role::Leader, ..)))
            };
            let Some(leader) =
                self.machines().into_iter().filter(leads).find(|at| self.is_former(*at, group))
            else {
                continue;
            };
            let is_current = |at| !self.is_former(at, group) && self.status(at, group).is_some();
            if !self.machines().into_iter().any(is_current) {
                continue;
            }
            let since = before.get(&group).copied().unwrap_or(self.now);
            self.operator.usurped.insert(group, since);
            if self.now.since(since) >= self.setup.timers.heartbeat * 2 {
                self.violate(
                    "a former member does not lead",
                    format!("{leader} leads {group} after its rescue"),
                );
            }
        }
    }

    /// Lets the survivor of a rescue crash soon, in some runs once.
    pub(super) fn interrupt_rescue(&mut self, survivor: Machine) {
        if self.coverage.get(INTERRUPTED) == 0 && self.dice.chance(200_000) {
            self.note(Some(survivor), INTERRUPTED);
            let commands = self.dice.below(40) as u32;
            self.processes[survivor.0].doom =
                Some(Doom { commands, downtime: Some(INTERVAL / 10) });
        }
    }

    /// Keeps some machines down while all other faults end, until the rest serves without them.
    pub(crate) fn play_outage(&mut self, dice: &mut Dice) {
        let mut absent = self.machines();
        for _ in 0..=dice.place(absent.len() / 2) {
            absent.remove(dice.place(absent.len()));
        }
        // The witnesses of a restore must stay.
        if absent.is_empty() || !self.recovers_groups() || self.restores.is_open() {
            return;
        }
        for machine in &absent {
            self.note(Some(*machine), "long outages");
            self.count_hazard(*machine, Hazard::Outage);
            self.crash(*machine);
        }
        self.operator.absent = absent;
        self.heal();
        // By then a leader without a quorum has stepped down.
        let proven_at = self.now + self.patience();
        self.wait_for("every group with an intact member serves", self.patience() * 2, |cluster| {
            cluster.groups().all(|group| {
                let survives = |at| {
                    cluster.is_sound(at, group)
                        && !cluster.operator.absent.contains(&at)
                        && (!cluster.is_up(at) || cluster.status(at, group).is_some())
                };
                !cluster.voters(group).iter().any(survives)
                    || cluster.leader(group).is_some()
                        && (cluster.now >= proven_at || !cluster.needs_rescue(group))
            })
        });
        self.advance(self.now + dice.duration(&(Duration::ZERO..Duration::from_secs(2))));
        self.operator.rests = true;
        self.wait_for("every rescue is answered", self.patience(), |it| {
            it.operator.confirming.is_empty()
        });
        // A survivor acts on the confirmation a few rounds of its census later.
        self.advance(self.now + self.setup.timers.heartbeat * 2);
        self.operator.rests = false;
        self.operator.absent.clear();
    }
}
