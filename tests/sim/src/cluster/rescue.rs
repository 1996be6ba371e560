//! The operator who rescues stuck groups and ends conflicts once the faults are over.
//!
//! Invariant: the operator confirms a rescue only where the disks show that the group cannot recover
//! by itself, or by mistake in a partition. Any other group that stays stuck fails the run.

use std::collections::BTreeMap;

use jetwake::command::{Answer, Role};
use jetwake::event::Request;
use jetwake::ids::{GroupId, RequestId};
use jetwake::time::{Duration, Time};
use serde_json::Value;

use super::perform::CONTRACT;
use super::{Cluster, Due};
use crate::checkers::survival::Debt;
use crate::coverage::waived;
use crate::dice::{Dice, PerMillion};
use crate::network::Machine;
use crate::pairs::Hazard;
use crate::process::Doom;
use crate::record::Kind;

/// The interval at which the operator acts.
const INTERVAL: Duration = Duration::from_millis(200);
/// The share of the conflicts in which the operator chooses the history that waits.
const KEEPS: PerMillion = 250_000;
/// A consent holds for six times `lost_quorum` on its node's clock. This leaves time for its way there.
const CONSENT_LASTS: u32 = 8;
const INTERRUPTED: &str = "crashes during a rescue";

/// The state of the operator.
#[derive(Debug, Default)]
pub(super) struct Operator {
    /// The machines that stay down for now.
    pub(super) absent: Vec<Machine>,
    /// The groups whose rescue it has confirmed, each with the time of its last confirmation.
    pub(super) confirmed: BTreeMap<GroupId, Time>,
    /// The groups whose serving history it has given up, each with the machine that it has chosen, and
    /// that machine's incarnation then.
    overruled: BTreeMap<GroupId, (Machine, u64)>,
    /// Whether it has rescued one side of a partition that still lasts.
    pub(super) is_parted: bool,
    /// Whether it ever has. The sides may then have removed each other's members.
    has_parted: bool,
    /// The request for the list of stuck groups.
    listing: Option<RequestId>,
    confirming: Vec<RequestId>,
    /// Whether it waits for the absent machines instead of rescuing more groups.
    pub(super) rests: bool,
    /// The groups that a former member leads, and since when.
    usurped: BTreeMap<GroupId, Time>,
    /// Whether a client was refused for lack of room for message ids, since the last lifted budget.
    pub(super) has_refused_ids: bool,
}

impl Operator {
    pub(super) fn has_confirmed(&self) -> bool {
        !self.confirmed.is_empty()
    }
}

impl Cluster {
    /// Whether the operator's last consent for a group still holds.
    pub(super) fn has_consent(&self, group: GroupId) -> bool {
        let lasts = self.setup.timers.lost_quorum * CONSENT_LASTS;
        self.operator.confirmed.get(&group).is_some_and(|time| self.now.since(*time) < lasts)
    }

    pub(super) fn note_consent(&mut self, group: GroupId) {
        self.operator.confirmed.insert(group, self.now);
        self.consent_to_loss(group);
    }

    /// A history that the operator has given up still takes writes until the chosen replica stops it.
    fn follow_overruled(&mut self) {
        for (group, (chosen, incarnation)) in std::mem::take(&mut self.operator.overruled) {
            self.extend_consent(group);
            if self.has_consent(group) && self.incarnation(chosen, group) == incarnation {
                self.operator.overruled.insert(group, (chosen, incarnation));
            }
        }
    }

    /// Ends the obligation to serve the messages that only the replicas in conflict have.
    pub(super) fn give_up_waiting_history(&mut self, group: GroupId) {
        let mut serving = self.machines();
        serving.retain(|at| !self.is_marked_forked(*at, group));
        if let Some(leader) = self.leader(group) {
            serving.retain(|at| self.incarnation(*at, group) == self.incarnation(leader, group));
            self.owe_only_copies(group, &serving, Debt::Kept);
        }
    }

    /// Ends a listed conflict for one of its two histories.
    fn choose(&mut self, asked: Machine, group: GroupId, waiting: &str, is_assigned: bool) {
        let name = Some(self.numbers.name(group).as_str().into());
        let chosen = self.machine_of(jetwake::ids::PeerId::from_name(waiting));
        let pending = self.operator.overruled.get(&group).map(|(machine, _)| *machine);
        // A choice from an outdated list may name a replica that has yielded since.
        let pending = pending.filter(|machine| self.is_marked_forked(*machine, group));
        let keeps = is_assigned && (pending.is_some() || self.dice.chance(KEEPS));
        self.note_consent(group);
        let request = match pending.or(chosen).filter(|_| keeps) {
            Some(chosen) => {
                self.note(Some(chosen), "conflicts ended for the waiting history");
                self.operator.overruled.insert(group, (chosen, self.incarnation(chosen, group)));
                self.fork(group);
                Request::RescueFrom { server: chosen.to_string(), group: name }
            }
            None => {
                self.note(chosen, "conflicts ended for the serving history");
                self.give_up_waiting_history(group);
                Request::Rescue { confirm: true, group: name }
            }
        };
        let id = self.ask(asked, GroupId(0), request);
        self.operator.confirming.push(id);
    }

    /// Lists the stuck groups and the conflicts if there can be any, and ends them.
    pub(super) fn operator_acts(&mut self) {
        self.agenda.put(self.now + INTERVAL, Due::OperatorActs);
        self.follow_overruled();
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
        let has_mark =
            |group| self.machines().into_iter().any(|at| self.is_marked_forked(at, group));
        let may_have_conflict = self.groups().any(has_mark);
        if stuck.is_empty() && !may_have_conflict || self.operator.rests {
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

        let entry_of = |cluster: &Self, group: GroupId| {
            listed.iter().find(|entry| entry["raft_group"] == cluster.numbers.name(group).as_str())
        };
        let has_conflict = |group: &GroupId| {
            entry_of(self, *group).is_some_and(|entry| entry["conflict"].is_object())
        };
        stuck.retain(|group| !has_conflict(group));
        stuck.extend(self.groups().filter(has_conflict));
        // Any confirmation also covers a stuck meta group, and the others depend on it. Servers that were
        // removed from it cannot rescue it, but can rescue the groups that they have open.
        let has_member =
            |meta| self.voters(meta).iter().any(|at| !self.operator.absent.contains(&at));
        if let Some(meta) =
            self.assigned.meta.filter(|meta| stuck.contains(meta) && has_member(*meta))
        {
            stuck = vec![meta];
        }
        for group in stuck {
            let Some(entry) = entry_of(self, group) else { continue };
            // The previous request may have crashed it.
            if !self.is_up(machine) {
                return;
            }
            self.log(machine, group, |_| Kind::Fault(format!("is asked to rescue group {group}")));
            if let Some(waiting) = entry["conflict"]["server"].as_str() {
                self.choose(machine, group, waiting, entry["conflict"]["unassigned"] == false);
                continue;
            }
            self.note_consent(group);
            let group = Some(self.numbers.name(group).as_str().into());
            let id = self.ask(machine, GroupId(0), Request::Rescue { confirm: true, group });
            self.operator.confirming.push(id);
        }
    }

    /// Restarts a node that asks for more memory, without a budget. A node's budget may be below what its peers store.
    fn lift_exhausted_budgets(&mut self) {
        for machine in self.machines() {
            let node = self.processes[machine.0].node.as_ref();
            if node.is_some_and(|it| it.reached_storage_limit() == Some("max_memory")) {
                self.note(Some(machine), waived::LIFTED_BUDGETS);
                return self.restart_with_budget(machine, None);
            }
        }
    }

    /// Restarts a node without its budget after a refusal that asks for that. No health check shows it.
    pub(super) fn make_room_for_ids(&mut self) {
        if std::mem::take(&mut self.operator.has_refused_ids)
            && let Some(machine) = (self.machines().into_iter())
                .find(|at| self.is_up(*at) && self.driver.budget_of(*at).is_some())
        {
            self.note(Some(machine), waived::LIFTED_BUDGETS);
            self.restart_with_budget(machine, None);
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
            let is_current = |at: &Machine| {
                !self.is_former(*at, group)
                    && self.status(*at, group).is_some()
                    && !self.network.is_cut(*at, leader)
            };
            let current: Vec<_> = self.machines().into_iter().filter(is_current).collect();
            if current.is_empty() {
                continue;
            }
            // Only a server that it sends to can respond.
            let members = self.status(leader, group).map(|led| self.machines_of(&led.members));
            let is_heard = members.iter().flatten().any(|member| current.contains(member));
            if self.operator.has_parted && !is_heard {
                self.coverage.count(waived::UNHEARD_LEADERS);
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

impl Cluster {
    /// Parts the cluster, and rescues the smaller side by mistake while the other goes on.
    pub(crate) fn play_mistaken_rescue(&mut self, dice: &mut Dice) {
        let mut larger = self.machines();
        let count = 1 + dice.place(larger.len().div_ceil(2).max(1));
        let smaller: Vec<_> = (0..count.min(larger.len() / 2))
            .map(|_| larger.remove(dice.place(larger.len())))
            .collect();
        // The witnesses of a restore must meet it first.
        if smaller.is_empty() || !self.recovers_groups() || self.restores.is_open() {
            return;
        }
        self.heal();
        self.wait_for("every group has a leader that all follow", self.patience() * 2, |cluster| {
            cluster.groups().all(|group| cluster.agrees(group))
        });
        self.operator.rests = true;
        self.note(Some(smaller[0]), "rescues during a partition");
        self.part(&smaller, &larger);
        self.advance(self.now + self.setup.timers.lost_quorum * 3);
        (self.operator.is_parted, self.operator.has_parted) = (true, true);
        for group in self.groups() {
            self.note_consent(group);
            self.fork(group);
        }
        // The consent also covers the groups whose deletion the smaller side has missed.
        for group in &self.assigned.gone {
            self.operator.confirmed.insert(*group, self.now);
        }
        self.ask(smaller[0], GroupId(0), Request::Rescue { confirm: true, group: None });
        let lasts = self.setup.timers.lost_quorum * 2..self.setup.timers.lost_quorum * 4;
        self.advance(self.now + dice.duration(&lasts));
        self.mend();
        // The former members learn of the rescue from the next messages.
        self.advance(self.now + self.setup.timers.election_max);
        (self.operator.rests, self.operator.is_parted) = (false, false);
    }
}
