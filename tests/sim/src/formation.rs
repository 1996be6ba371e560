//! Forms clusters from routes, with the program's nodes and [`Formation`]s.
//!
//! Servers start in any order, crash, move, lose contact, and are emptied, copied or removed. Only an
//! emptied only seed may found a second cluster, and then the health checks must show it. A copy and a
//! removed server must stay out, and in the end every other must be a healthy member.

mod copies;
mod driver;

use std::collections::{BTreeMap, BTreeSet};

use jetwake::event::{Event, RecoveryStatus, Request};
use jetwake::ids::{GroupId, PeerId, RequestId, Term};
#[cfg(doc)]
use jetwake::internals::formation::Formation;
use jetwake::internals::formation::Route;
use jetwake::internals::health::Checkup;
use jetwake::memory::MemoryDisk;
use jetwake::status::Status;
use jetwake::time::{Duration, Time};

use self::driver::{Delivery, Process};
use crate::agenda::Agenda;
use crate::dice::Dice;
use crate::setup::EPOCH;

const META: GroupId = GroupId(0);

/// The routes of a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    /// Every server names the first ones.
    Seeds(usize),
    /// Every server names all others.
    Others,
    /// Every server names the next.
    Ring,
    /// One host name has the addresses of all.
    Service,
    /// The first server has run alone, and every server names all.
    Grown,
    /// Every server names the first addresses of all, whichever server has them later.
    Addresses,
}

struct Server {
    name: String,
    /// Its routes' host name follows a change of this address.
    address: String,
    disk: MemoryDisk,
    roster: Option<Vec<u8>>,
    process: Option<Process>,
    is_cut_off: bool,
    /// The time at which the others' connections show that its last host has vanished.
    noticed: Time,
}

struct World {
    now: Time,
    dice: Dice,
    shape: Shape,
    /// Whether servers that change their addresses take each other's.
    swaps: bool,
    servers: Vec<Server>,
    agenda: Agenda<Delivery>,
    leaders: BTreeMap<Term, usize>,
    identity: Option<u64>,
    /// Whether the only seed has started empty, and no member has called it.
    seed_is_uninformed: bool,
    /// The identity of the cluster that it has then founded.
    second: Option<u64>,
    /// The server whose removal was requested, and the first record at which it was seen committed.
    removal: Option<(usize, Option<jetwake::ids::Index>)>,
    faults: BTreeSet<&'static str>,
    /// Whether one of two members was emptied. It may have added a server that is now empty too, so
    /// the other cannot know that it has every record.
    may_need_rescue: bool,
    #[cfg(feature = "canaries")]
    canary: Option<jetwake::canary::Canary>,
}

/// Runs one seed, and returns the kinds of fault that it had.
///
/// # Errors
/// The rule that the cluster broke.
pub fn run(seed: u64) -> Result<BTreeSet<&'static str>, String> {
    let mut world = World::new(seed);
    let result = world.play();
    result.map(|()| world.faults).map_err(|why| format!("seed {seed}, {:?}: {why}", world.shape))
}

/// Runs one seed with a bug in the formation. Returns the simulated time, and the rule that it broke.
#[cfg(feature = "canaries")]
pub(crate) fn run_with(seed: u64, canary: jetwake::canary::Canary) -> (Duration, Option<String>) {
    let mut world = World { canary: Some(canary), ..World::new(seed) };
    let broken = world.play().err();
    (world.now.since(EPOCH), broken)
}

impl World {
    fn new(seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let count = 3 + dice.place(3);
        let seeds = [1, 1, 2, count].map(Shape::Seeds);
        let shape = [seeds, [Shape::Others, Shape::Ring, Shape::Service, Shape::Grown]].concat()
            [dice.place(8)];
        let server = |at| Server {
            name: format!("s{}-{at}", dice.below(10)),
            address: format!("address{at}"),
            disk: MemoryDisk::new(),
            roster: None,
            process: None,
            is_cut_off: false,
            noticed: EPOCH,
        };
        let servers = (0..count).map(server).collect();
        let (agenda, leaders, identity, removal, faults) = Default::default();
        Self {
            now: EPOCH,
            dice,
            shape,
            swaps: seed % 2 == 1,
            servers,
            agenda,
            leaders,
            identity,
            seed_is_uninformed: false,
            second: None,
            removal,
            faults,
            may_need_rescue: false,
            #[cfg(feature = "canaries")]
            canary: None,
        }
    }

    fn routes(&self, at: usize) -> Vec<Route> {
        let count = self.servers.len();
        let is_named = |other: &usize| match self.shape {
            Shape::Seeds(seeds) => *other < seeds,
            Shape::Others => *other != at,
            Shape::Ring => *other == (at + 1) % count,
            Shape::Service => false,
            Shape::Grown | Shape::Addresses => true,
        };
        let kind = if self.shape == Shape::Addresses { "address" } else { "host" };
        let hosts = (0..count).filter(is_named).map(|other| format!("{kind}{other}"));
        let hosts = hosts.chain((self.shape == Shape::Service).then(|| "service".into()));
        hosts.map(|address| Route { name: Some(address.clone()), address }).collect()
    }

    /// The servers behind a host name or an address.
    fn resolve(&self, address: &str) -> Vec<usize> {
        let host = address.strip_prefix("host").and_then(|at| at.parse().ok());
        let is_there = |at: &usize| {
            address == "service" || host == Some(*at) || self.servers[*at].address == address
        };
        (0..self.servers.len()).filter(is_there).collect()
    }

    fn status(&self, at: usize) -> Option<Status> {
        self.servers[at].process.as_ref()?.node.status(META)
    }

    fn leader(&self) -> Option<usize> {
        let leads =
            |process: &Process| process.node.leadership(META).is_some_and(|it| it.takes_proposals);
        let is_first = |at: &usize| self.second.is_none() || self.identity_of(*at) != self.second;
        let mut first = (0..self.servers.len()).filter(is_first);
        first.find(|at| self.servers[*at].process.as_ref().is_some_and(leads))
    }

    fn play(&mut self) -> Result<(), String> {
        let all = 0..self.servers.len();
        if self.shape == Shape::Others && self.swaps {
            self.shape = Shape::Addresses;
        }
        if self.shape == Shape::Grown {
            self.run_alone(0);
        }
        for _ in 0..30 {
            let at = self.dice.place(all.end);
            self.disturb(at)?;
            let longest = Duration::from_millis(50 << self.dice.below(9));
            let pause = self.dice.duration(&(Duration::ZERO..longest));
            self.advance(pause)?;
        }
        self.heal()
    }

    /// Ends the faults, and waits for a complete cluster.
    fn heal(&mut self) -> Result<(), String> {
        let all = 0..self.servers.len();
        self.servers.iter_mut().for_each(|server| server.is_cut_off = false);
        all.clone().for_each(|at| self.start(at));
        self.advance(Duration::from_secs(10))?;
        self.dissolve_second_cluster()?;
        for round in 1..=24 {
            self.advance(Duration::from_secs(5))?;
            if all.clone().all(|at| self.problem(at).is_none()) {
                return Ok(());
            }
            let is_stuck =
                |at: &usize| self.problem(*at).is_some_and(|it| it.contains("jetwake rescue"));
            if let Some(at) = all.clone().find(is_stuck).filter(|_| self.may_need_rescue) {
                // The rescue also ends memberships, which must not pass for that removal.
                self.removal.take_if(|(_, committed)| committed.is_none());
                let request = Request::Rescue { confirm: true, group: None };
                self.handle(at, Event::Request { id: RequestId::new(round), group: META, request });
            }
        }
        Err(format!("no complete cluster: {:?}", Vec::from_iter(all.map(|at| self.problem(at)))))
    }

    /// What keeps a server from its final state.
    fn problem(&self, at: usize) -> Option<String> {
        let Process { node, formation, .. } = self.servers[at].process.as_ref()?;
        let problem = formation.problem();
        if self.removal.is_some_and(|(removed, index)| removed == at && index.is_some()) {
            let knows = problem.is_some_and(|it| it.contains("removed"));
            return (!knows).then(|| "unaware of its removal".into());
        }
        problem
            .or(node.health(META, self.now).filter(|it| !it.is_healthy()).map(|it| it.to_string()))
    }

    fn disturb(&mut self, at: usize) -> Result<(), String> {
        let (draw, leader) = (self.dice.below(8), self.leader());
        let has_spare = self.has_intact_quorum_without(at);
        let is_pair = self.status(at).is_some_and(|status| status.members.len() == 2);
        let server = &mut self.servers[at];
        let fault = match (draw, leader) {
            _ if server.process.is_none() || server.is_cut_off => {
                server.is_cut_off = false;
                self.start(at);
                return Ok(());
            }
            (0, _) => {
                server.process = None;
                "crash"
            }
            (1, _) if self.swaps => {
                self.swap_addresses([at, (at + 1) % self.servers.len()]);
                "swapped addresses"
            }
            (1, _) => {
                (server.process, server.address) =
                    (None, format!("address{at}-{}", self.dice.bits()));
                "new address"
            }
            (2, _) => {
                server.is_cut_off = true;
                "isolation"
            }
            (3 | 4, _) if has_spare => {
                server.noticed = self.now + Duration::from_secs(8 * (draw - 3));
                self.empty(at);
                self.may_need_rescue |= is_pair;
                "empty disk"
            }
            (5, _) if has_spare => {
                (server.process, server.roster) = (None, None);
                "lost roster"
            }
            (6, Some(leader)) if has_spare && self.removal.is_none() => {
                let request = Request::RemovePeer { peer: PeerId::from_name(&server.name) };
                self.removal = Some((at, None));
                self.handle(leader, Event::Request { id: RequestId::ZERO, group: META, request });
                "removal"
            }
            (7, _) if has_spare => {
                self.run_copy_elsewhere(at)?;
                "copy"
            }
            _ => return Ok(()),
        };
        self.faults.insert(fault);
        Ok(())
    }

    fn identity_of(&self, at: usize) -> Option<u64> {
        self.servers[at].process.as_ref()?.formation.card().charter.as_ref()?.id
    }

    /// What the formation adds to a server's health check.
    fn findings(&self, at: usize) -> Vec<String> {
        let mut checkup = Checkup::default();
        self.servers[at].process.iter().for_each(|it| it.formation.examine(&mut checkup));
        checkup.findings()
    }

    /// Stops two servers, and gives each the other's address.
    fn swap_addresses(&mut self, pair: [usize; 2]) {
        let [one, other] = self.servers.get_disjoint_mut(pair).expect("two servers");
        (one.process, other.process) = (None, None);
        std::mem::swap(&mut one.address, &mut other.address);
    }

    fn empty(&mut self, at: usize) {
        let server = &mut self.servers[at];
        server.process = None;
        server.roster = None;
        server.disk = MemoryDisk::new();
    }

    /// Once all servers run and reach each other, those of a second cluster must fail their health
    /// checks. The operator then does what these advise.
    fn dissolve_second_cluster(&mut self) -> Result<(), String> {
        let is_second = |at: &usize| self.second.is_some() && self.identity_of(*at) == self.second;
        let second = Vec::from_iter((0..self.servers.len()).filter(is_second));
        for &at in &second {
            if !self.findings(at).iter().any(|it| it.contains("empty data directories")) {
                return Err(format!("server {at} of a second cluster passes its health check"));
            }
        }
        second.iter().for_each(|at| self.empty(*at));
        second.iter().for_each(|at| self.start(*at));
        self.second = None;
        self.seed_is_uninformed = false;
        Ok(())
    }

    /// Whether the server is a member, and all members run with their data.
    fn has_intact_quorum_without(&self, at: usize) -> bool {
        let Some(led) = self.leader().and_then(|it| self.status(it)) else { return false };
        let is_member =
            |it: &usize| led.members.contains(&PeerId::from_name(&self.servers[*it].name));
        let is_intact = |it: usize| {
            let is_current =
                |own: Status| own.standing == RecoveryStatus::Whole && own.last == led.last;
            let server = &self.servers[it];
            !server.is_cut_off && server.roster.is_some() && self.status(it).is_some_and(is_current)
        };
        led.members.len() > 1
            && is_member(&at)
            && (0..self.servers.len()).filter(is_member).all(is_intact)
    }

    fn check(&mut self, at: usize) -> Result<(), String> {
        let Some(Process { node, formation, .. }) = &self.servers[at].process else {
            return Ok(());
        };
        if let Some(own) = formation.card().charter.as_ref().and_then(|charter| charter.id)
            && *self.identity.get_or_insert(own) != own
        {
            if self.seed_is_uninformed {
                self.second.get_or_insert(own);
            }
            return match self.second == Some(own) {
                true => Ok(()),
                false => Err(format!("server {at} is in a second cluster")),
            };
        }
        let leads = node.leadership(META).is_some_and(|it| it.takes_proposals);
        let Some(status) = leads.then(|| node.status(META)).flatten() else { return Ok(()) };
        if *self.leaders.entry(status.term).or_insert(at) != at {
            return Err(format!("term {} has two leaders", status.term));
        }
        let Some((removed, index)) = &mut self.removal else { return Ok(()) };
        let is_member = status.members.contains(&PeerId::from_name(&self.servers[*removed].name));
        if !is_member && status.change.is_none() {
            index.get_or_insert(status.commit);
        } else if is_member && index.is_some_and(|index| status.commit >= index) {
            return Err(format!("server {removed} has joined again after its removal"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn founders_elect_a_leader_at_once_although_one_of_them_vanishes() {
        for seed in 0..8 {
            let mut world = World { shape: Shape::Others, ..World::new(seed) };
            let mut all = Vec::from_iter(0..world.servers.len());
            all.sort_by_key(|at| &world.servers[*at].name);
            all.iter().for_each(|at| world.start(*at));
            while world.identity.is_none() {
                world.advance(Duration::from_millis(1)).unwrap();
            }
            world.servers[all[1]].process = None;
            world.advance(Duration::from_millis(1500)).unwrap();
            assert_eq!(world.leader(), Some(all[0]), "seed {seed}");
        }
    }

    #[test]
    fn a_server_that_missed_its_removal_stays_out_after_a_rescue() {
        let mut world = World::new(126);
        world.play().unwrap();
        assert!(world.removal.is_some_and(|(_, committed)| committed.is_some()));
        assert!(
            world.leaders.keys().any(|term| term.get() >> crate::records::INCARNATION_SHIFT > 0)
        );
    }

    #[test]
    fn a_cluster_that_an_emptied_seed_founds_again_fails_its_health_checks() {
        let worlds = (0..8).map(|seed| World { shape: Shape::Seeds(1), ..World::new(seed) });
        for mut world in worlds.filter(|it| it.servers.len() > 3) {
            (0..3).for_each(|at| world.start(at));
            world.advance(Duration::from_secs(15)).unwrap();
            world.servers.iter_mut().for_each(|server| server.process = None);
            world.empty(0);
            [0, 3].into_iter().for_each(|at| world.start(at));
            world.advance(Duration::from_secs(15)).unwrap();
            assert!(world.second.is_some());
            [1, 2].into_iter().for_each(|at| world.start(at));
            world.advance(Duration::from_secs(3)).unwrap();
            let passes = [0, 1, 2, 3].map(|at| world.findings(at).is_empty());
            assert_eq!(passes, [false, true, true, false]);
            world.heal().unwrap();
        }
    }

    #[test]
    fn servers_that_swap_their_addresses_are_healthy_members_again() {
        for seed in 0..8 {
            let mut world = World { shape: Shape::Addresses, ..World::new(seed) };
            world.heal().unwrap();
            for round in 0..4 {
                let pair = [round, round + 1].map(|at| at % world.servers.len());
                world.swap_addresses(pair);
                world.heal().unwrap_or_else(|why| panic!("seed {seed}, swap {round}: {why}"));
                for server in &world.servers {
                    let reached = &server.process.as_ref().unwrap().formation.card().servers;
                    let others = world.servers.iter().filter(|other| other.name != server.name);
                    let expected = others.map(|other| (other.name.clone(), other.address.clone()));
                    assert_eq!(*reached, expected.collect(), "seed {seed}, swap {round}");
                }
            }
        }
    }

    #[test]
    fn every_configuration_forms_one_cluster() {
        let faults = (0..40).flat_map(|seed| run(seed).unwrap());
        let faults = BTreeSet::from_iter(faults);
        assert_eq!(faults.len(), 8, "{faults:?}");
    }
}
