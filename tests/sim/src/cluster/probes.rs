//! Checks what a server tells operators and clients by itself: its health, its lists and its refusals.
//!
//! Invariant: these checks give no node an event, except for the commands that a health check names.

use std::collections::BTreeSet;

use jetwake::event::Request;
use jetwake::ids::GroupId;
use jetwake::internals::health::Checkup;
use jetwake::internals::requests::route;
use jetwake::status::Unfit;
use jetwake::wire::ClientInfo;
use serde_json::{Value, json};

use super::{Cluster, addresses};
use crate::Change;
use crate::network::Machine;
use crate::numbers::Member;

pub(super) const NAMES: &str = "a name leads to its group";
const HEALTH: &str = "health checks tell the truth";
const REMEDY: &str = "a server is healthy, or names the command that makes it so";

impl Cluster {
    fn checkup(&self, machine: Machine) -> Option<(&Member, Checkup)> {
        let process = &self.processes[machine.0];
        let member = process.node.as_deref()?;
        Some((member, Checkup::new(&member.node, &member.names, process.clock.shows(self.now))))
    }

    /// Probes every server of a settled cluster.
    pub(super) fn probe_servers(&mut self) {
        let mut running = self.machines();
        running.retain(|at| self.is_up(*at));
        let mut results = vec![(addresses::RULE, self.addresses.converge(&running))];
        for machine in running {
            let Some((member, checkup)) = self.checkup(machine) else { continue };
            results.push((HEALTH, self.check_ready(machine, member, &checkup)));
            results.push((NAMES, check_routes(member).map_err(|what| format!("{machine} {what}"))));
        }
        for (rule, result) in results {
            result.unwrap_or_else(|what| self.violate(rule, what));
        }
    }

    /// Whether a server counts as unfit although the cause has ended.
    fn is_on_probation(&self, member: &Member) -> bool {
        match member.node.unfit() {
            // These verdicts outlast their cause: that on an idle disk by minutes.
            Some(Unfit::SlowDisk | Unfit::HungDisk) => true,
            // An engine takes a moment to notice free space.
            Some(Unfit::FullDisk) => member.is_disk_full && self.has_engines(),
            _ => false,
        }
    }

    fn check_ready(&self, at: Machine, member: &Member, checkup: &Checkup) -> Result<(), String> {
        if let Some(why) = checkup.unready.as_ref().filter(|_| !self.is_on_probation(member)) {
            return Err(format!("{at} has settled, and is not ready: {why}"));
        }
        for group in self.groups().filter(|group| self.members_of(*group).contains(&at)) {
            let found = checkup.groups.iter().find(|it| it.id == member.own(group));
            if let Some(why) = found.and_then(|it| it.problem.as_ref()) {
                return Err(format!("{at} has settled, and reports of {group}: {why}"));
            }
        }
        Ok(())
    }

    /// Runs the command that each finding of a settled cluster names, and checks that no finding stays.
    pub(crate) fn follow_remedies(&mut self) {
        let (until, mut restarted) = (self.now + self.patience(), BTreeSet::new());
        // Without a census, a member cannot learn that it was removed while it was down.
        while self.violations.is_empty()
            && self.recovers_groups()
            && let Some(finding) = self.first_finding()
        {
            if self.now >= until {
                self.violate(REMEDY, finding);
            }
            for (machine, group) in self.named_additions() {
                self.note(Some(machine), "additions that a health check names");
                self.change_membership(group, Change::Add(machine));
            }
            // A node that asks for a second restart fails the run.
            for machine in self.machines() {
                if self.asks_for_restart(machine) && restarted.insert(machine) {
                    self.crash(machine);
                    self.start(machine);
                }
            }
            self.advance(self.now + self.setup.timers.heartbeat);
        }
    }

    fn asks_for_restart(&self, machine: Machine) -> bool {
        let findings = self.checkup(machine).map(|(_, checkup)| checkup.findings());
        findings.into_iter().flatten().any(|it| it.ends_with("restart the server"))
    }

    /// The replicas whose health names `jetwake peer add`.
    fn named_additions(&self) -> Vec<(Machine, GroupId)> {
        let names_it = |at, group| {
            let (member, checkup) = self.checkup(at)?;
            let problem =
                checkup.groups.into_iter().find(|it| it.id == member.own(group))?.problem?;
            problem.contains("`jetwake peer add`").then_some((at, group))
        };
        let of_machine = |at| self.groups().filter_map(move |group| names_it(at, group));
        self.machines().into_iter().flat_map(of_machine).collect()
    }

    fn first_finding(&self) -> Option<String> {
        self.machines().into_iter().find_map(|at| {
            let (member, checkup) = self.checkup(at)?;
            let is_probation = |it: &String| {
                self.is_on_probation(member)
                    && member.node.unfit().is_some_and(|why| why.to_string() == *it)
            };
            Some(format!(
                "{at} reports {}",
                checkup.findings().into_iter().find(|it| !is_probation(it))?
            ))
        })
    }

    /// Checks that a lame duck sends its clients away, and says why.
    pub(super) fn probe_lame_duck(&mut self, machine: Machine) {
        if let Some((_, checkup)) = self.checkup(machine)
            && (checkup.unready.is_none() || checkup.findings().is_empty())
        {
            self.violate(HEALTH, format!("{machine} is a lame duck, and passes a health check"));
        }
    }
}

/// Checks that every created stream is listed, and that its name leads to its replica or its servers.
fn check_routes(Member { node, names, .. }: &Member) -> Result<(), String> {
    let ask = |name: &str, request| {
        route(node, names, name.as_bytes(), &request, &Default::default)
            .map_err(|json| serde_json::from_str::<Value>(&json).unwrap_or_default())
    };
    let list = ask("", Request::Info).err().unwrap_or_default();
    for (key, stream) in node.assignments().into_iter().flat_map(|it| it.streams()) {
        let name = match &*key.account {
            jetwake::internals::GROUPS_ACCOUNT => continue,
            ClientInfo::GLOBAL_ACCOUNT => key.name.clone(),
            account => format!("{account}/{}", key.name),
        };
        if !list["streams"].as_array().is_some_and(|all| all.contains(&json!(name))) {
            return Err(format!("does not list {name} in {list}"));
        }
        let peers = &stream.assignment.group.peers;
        let servers: Value = peers.iter().map(|peer| names.server(*peer)).collect();
        let found = ask(&name, Request::Info).map_err(|it| it["jetwake"]["members"].clone());
        let expected = node.assigned_stream(key).ok_or(servers);
        if found != expected {
            return Err(format!("routes {name} to {found:?}, expected {expected:?}"));
        }
        if peers.iter().any(|&peer| ask(&name, Request::RemovePeer { peer }).is_ok()) {
            return Err(format!("lets a client remove a member of {name}"));
        }
    }
    Ok(())
}
