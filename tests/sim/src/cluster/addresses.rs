//! Runs the exchange of addresses through the restarts and connections of a cluster.
//!
//! The first group's log stands in for that of the addresses: every few records, one server moves or is
//! forgotten. The addresses do not affect the simulated network.

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::ids::Index;
use jetwake::internals::addresses::Addresses;
use jetwake::machine::{Directory, StateMachine};

use crate::dice::{Dice, PerMillion};
use crate::network::Machine;

pub(super) const RULE: &str = "every server dials the newest addresses";

/// The number of records between two changes.
const RECORDS_PER_CHANGE: u64 = 8;
/// The chance that a copy arrives with its recipient's next event.
const ARRIVAL: PerMillion = 100_000;
/// Every address in the settings.
const CONFIGURED: &str = "configured";

/// What all processes know of the addresses.
#[derive(Debug)]
pub(super) struct Exchange {
    servers: Vec<Server>,
    dice: Dice,
}

#[derive(Clone, Debug, Default)]
struct Server {
    addresses: Addresses,
    /// The transport's peers.
    dialed: BTreeMap<String, String>,
    /// The number of changes in its replica.
    applied: Option<u64>,
    /// The highest number of changes that it must know of.
    newest: u64,
    /// The copies on their way to it, each with its sender's `newest`.
    arriving: Vec<(u64, Option<Bytes>)>,
}

/// The last of the first `changes` changes for each server that has one: its number, the server and
/// its address.
fn last_changes(
    changes: u64,
    machines: usize,
) -> impl Iterator<Item = (u64, String, Option<String>)> {
    (changes.saturating_sub(machines as u64) + 1..=changes).map(move |number| {
        let address = (!number.is_multiple_of(7)).then(|| format!("host:{number}"));
        (number, Machine(number as usize % machines).to_string(), address)
    })
}

impl Exchange {
    pub(super) fn new(seed: u64, machines: usize) -> Self {
        Self { servers: vec![Server::default(); machines], dice: Dice::new(!seed) }
    }

    /// Starts a process, which knows only its settings.
    pub(super) fn start(&mut self, machine: Machine) {
        self.servers[machine.0] = Server { dialed: self.expected(machine, 0), ..Server::default() };
    }

    /// Sends a server's copy to a peer that has connected.
    pub(super) fn connect(&mut self, from: Machine, to: Machine) {
        let copy = (self.servers[from.0].newest, self.servers[from.0].addresses.copy());
        self.servers[to.0].arriving.push(copy);
    }

    /// Ends a process's turn. Returns whether it has learned addresses from a peer.
    pub(super) fn turn(&mut self, machine: Machine, applied: Index) -> Result<bool, String> {
        let (changes, machines) = (applied.get() / RECORDS_PER_CHANGE, self.servers.len());
        let server = &mut self.servers[machine.0];
        if server.applied.replace(changes) != Some(changes) {
            let mut replica = Directory::default();
            for (number, name, address) in last_changes(changes, machines) {
                replica.apply(Index::new(number), &Directory::entry(&name, address.as_deref()));
            }
            let is_newer = server.addresses.follow(&replica);
            self.learn(machine, changes, is_newer)?;
        }
        let arrives = !self.servers[machine.0].arriving.is_empty() && self.dice.chance(ARRIVAL);
        if arrives { self.receive(machine) } else { Ok(false) }
    }

    /// Connects these servers to each other again. All must then dial the newest addresses of any.
    pub(super) fn converge(&mut self, machines: &[Machine]) -> Result<(), String> {
        for &to in machines {
            machines.iter().for_each(|from| self.connect(*from, to));
            while !self.servers[to.0].arriving.is_empty() {
                self.receive(to)?;
            }
        }
        Ok(())
    }

    /// Delivers any one of the copies that are on their way.
    fn receive(&mut self, machine: Machine) -> Result<bool, String> {
        let Server { addresses, arriving, .. } = &mut self.servers[machine.0];
        let (changes, copy) = arriving.swap_remove(self.dice.place(arriving.len()));
        let is_newer = copy.is_some_and(|copy| addresses.receive(&copy));
        self.learn(machine, changes, is_newer).map(|()| is_newer)
    }

    /// Updates a transport as the program does, and checks it.
    fn learn(&mut self, machine: Machine, changes: u64, is_newer: bool) -> Result<(), String> {
        let changes = changes.max(self.servers[machine.0].newest);
        let expected = self.expected(machine, changes);
        let Server { addresses, dialed, newest, .. } = &mut self.servers[machine.0];
        *newest = changes;
        if is_newer {
            addresses.apply(&machine.to_string(), dialed);
        }
        if *dialed != expected {
            return Err(format!("{machine} dials {dialed:?}, expected {expected:?}"));
        }
        Ok(())
    }

    fn expected(&self, machine: Machine, changes: u64) -> BTreeMap<String, String> {
        let machines = self.servers.len();
        let mut all: BTreeMap<_, _> =
            (0..machines).map(|at| (Machine(at).to_string(), Some(CONFIGURED.into()))).collect();
        all.extend(last_changes(changes, machines).map(|(_, name, address)| (name, address)));
        all.remove(&machine.to_string());
        all.into_iter().filter_map(|(name, address)| Some((name, address?))).collect()
    }
}
