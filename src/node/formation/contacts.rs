//! The servers that this one has met, their addresses, and the times at which it calls them.
//!
//! Invariant: an address at which a server responds is replaced only by a route to that server, or if it is shared.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::namesakes::Namesakes;
use super::refusal::{Reason, Refusal};
use super::{Card, MAX_SERVERS, Route};
use crate::ids::PeerId;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::time::{Duration, Time};

/// The pause after a failed call. It grows to four times this.
const RETRY: Duration = Duration::from_millis(200);
/// The pause after a successful call.
const REFRESH: Duration = Duration::from_secs(5);
/// That pause for one or two seeds. One that vanishes may return empty, and must get a call before it founds.
const SEED_REFRESH: Duration = Duration::from_secs(1);
/// The silence after which a server, or an address that no route has, is forgotten.
pub(super) const EXPIRY: Duration = Duration::from_secs(15);

/// An address to call.
#[derive(Debug, Default)]
struct Target {
    due: Time,
    is_calling: bool,
    /// The time at which the last call began.
    began: Time,
    /// The last time at which a card named it.
    named: Time,
    /// The servers of its last response.
    servers: BTreeSet<String>,
    /// Whether it has led to several servers: it is that of a load balancer, or servers have swapped addresses.
    is_shared: bool,
    /// The reason why the server there and this one are not peers.
    refused: Option<Reason>,
    failures: u32,
    error: Option<String>,
}

#[derive(Debug)]
pub(super) struct Contact {
    pub(super) card: Card,
    heard: Time,
    /// Whether it has responded to the last call at its address.
    pub(super) is_reached: bool,
}

#[derive(Debug, Default)]
pub(super) struct Contacts {
    pub(super) routes: Vec<Route>,
    pub(super) met: SortedMap<String, Contact>,
    pub(super) addresses: BTreeMap<String, String>,
    pub(super) connected: SortedSet<PeerId>,
    targets: SortedMap<String, Target>,
    namesakes: Namesakes,
}

impl Contacts {
    fn is_route(&self, address: &str) -> bool {
        self.routes.iter().any(|route| route.address == address)
    }

    /// Whether an address may lead to several servers. One that is not called may.
    fn is_shared(&self, address: &str) -> bool {
        self.targets.get(address).is_none_or(|target| target.is_shared)
    }

    /// Whether a server alone has responded at an address, and no longer does at its others.
    fn is_only_way_to(&self, card: &Card, called: &str) -> bool {
        let fails = |target: &Target| {
            target.error.is_some()
                || !target.servers.is_empty() && !target.servers.contains(&card.name)
        };
        let mut others = self.addresses.get(&card.name).into_iter().chain([&card.address]);
        self.targets.get(called).is_some_and(|target| target.servers.len() == 1)
            && others.all(|other| other == called || self.targets.get(other).is_some_and(fails))
    }

    pub(super) fn is_reached(&self, server: &str) -> bool {
        self.met.get(server).is_some_and(|contact| contact.is_reached)
    }

    pub(super) fn is_refused(&self, address: &str) -> bool {
        self.targets.get(address).is_some_and(|target| target.refused.is_some())
    }

    pub(super) fn refusals(&self) -> impl Iterator<Item = String> {
        self.targets
            .keys()
            .filter(|it| self.is_refused(it))
            .map(|it| format!("refused: {}", self.describe(it)))
    }

    /// The text of the refusal with which the last call to an address has ended, if it had this reason.
    pub(super) fn refusal_at(&self, address: &str, reason: Reason) -> Option<&str> {
        self.targets.get(address).filter(|it| it.refused == Some(reason))?.error.as_deref()
    }

    /// Whether any call to this address has ended.
    pub(super) fn has_called(&self, address: &str) -> bool {
        self.targets.get(address).is_some_and(|it| it.error.is_some() || !it.servers.is_empty())
    }

    pub(super) fn route_addresses(&self) -> BTreeSet<String> {
        self.routes.iter().map(|route| route.address.clone()).collect()
    }

    fn servers_at(&self, route: &Route) -> Option<&BTreeSet<String>> {
        self.targets.get(&route.address).map(|it| &it.servers).filter(|it| !it.is_empty())
    }

    /// The routes at which no server has responded yet.
    pub(super) fn silent_routes(&self) -> impl Iterator<Item = &Route> {
        self.routes.iter().filter(|route| self.servers_at(route).is_none())
    }

    /// The servers that have responded at the routes.
    pub(super) fn seeds(&self) -> BTreeSet<String> {
        self.routes.iter().filter_map(|route| self.servers_at(route)).flatten().cloned().collect()
    }

    /// The names that the silent routes suggest, with their addresses.
    pub(super) fn guesses(&self) -> BTreeMap<String, String> {
        self.silent_routes().filter_map(|it| Some((it.name.clone()?, it.address.clone()))).collect()
    }

    /// An address, with the result of the last call if that has failed.
    pub(super) fn describe(&self, address: &str) -> String {
        let error = self.targets.get(address).and_then(|target| target.error.as_ref());
        error.map_or_else(|| address.into(), |why| format!("{address} ({why})"))
    }

    /// The addresses at which servers respond.
    pub(super) fn reached(&self) -> BTreeMap<String, String> {
        let mut addresses = self.addresses.clone();
        addresses.retain(|server, _| self.is_reached(server));
        addresses
    }

    pub(super) fn call_all(&mut self) {
        self.targets.values_mut().for_each(|target| target.due = Time::ZERO);
    }

    /// Calls a server whose connection has ended, because it may have restarted or moved.
    pub(super) fn disconnected(&mut self, peer: PeerId) {
        self.connected.remove(&peer);
        for (_, address) in self.addresses.iter().filter(|it| PeerId::from_name(it.0) == peer) {
            self.targets.entry(address.clone()).or_default().due = Time::ZERO;
        }
    }

    /// Refuses a second process with the name of a server that still responds elsewhere.
    pub(super) fn check(
        &mut self,
        now: Time,
        card: &Card,
        called: Option<&str>,
    ) -> Result<(), Refusal> {
        let name = &card.name;
        // Only a caller gets the refusal. Otherwise it must not pass for one of this server.
        let refuse = |reason, first: &str| {
            let reason = if called.is_none() { reason } else { Reason::Other };
            Err(Refusal::same_name(reason, name, first, &card.address))
        };
        if let Some(original) = self.namesakes.original_of(card) {
            return refuse(Reason::Copy, original);
        }
        match self.met.get(name).zip(self.addresses.get(name)) {
            Some((Contact { card: first, is_reached: true, .. }, address))
                if first.process != card.process
                    && first.address != card.address
                    && called != Some(address) =>
            {
                if self.namesakes.note(now, card, first) {
                    self.targets.entry(address.clone()).or_default().due = Time::ZERO;
                }
                refuse(Reason::NameTaken, address)
            }
            None if self.met.len() >= MAX_SERVERS => Err(Refusal::other(format!(
                "cannot admit {name:?}: there are {MAX_SERVERS} servers already"
            ))),
            _ => Ok(()),
        }
    }

    /// Notes the card of another server, which has called or has responded at `called`.
    pub(super) fn meet(&mut self, now: Time, me: &str, card: Card, called: Option<&str>) {
        let (name, mut is_reached) = (card.name.clone(), self.is_reached(&card.name));
        if let Some((address, target)) = called.and_then(|it| self.targets.get_key_value(it)) {
            self.namesakes.responded(&card, address, target.began);
        }
        match called.filter(|it| !self.is_shared(it) || self.is_only_way_to(&card, it)) {
            Some(address) => {
                let earlier = self.addresses.get(&name);
                let has_route = earlier.is_some_and(|it| self.is_route(it));
                let was_shared = earlier.is_some_and(|it| self.is_shared(it));
                if !is_reached || was_shared || self.is_route(address) && !has_route {
                    self.addresses.insert(name.clone(), address.into());
                }
                is_reached = true;
            }
            None if !self.addresses.contains_key(&name) => {
                let address = self.guesses().remove(&name).unwrap_or_else(|| card.address.clone());
                self.addresses.insert(name.clone(), address);
            }
            None => {}
        }
        let own = (!is_reached).then_some((&name, &card.address));
        for (server, address) in card.servers.iter().chain(own) {
            if server != me && !self.is_reached(server) && self.targets.len() < 4 * MAX_SERVERS {
                self.targets.entry(address.clone()).or_default().named = now;
            }
        }
        let process = card.process;
        let before = self.met.insert(name, Contact { card, heard: now, is_reached });
        if before.is_none_or(|before| before.card.process != process) {
            self.call_all();
        }
    }

    /// Ends a call with the names of the servers that have responded, or with its error.
    pub(super) fn end_call(
        &mut self,
        now: Time,
        at: &str,
        result: Result<BTreeSet<String>, String>,
    ) {
        let is_route = self.is_route(at);
        let Some(target) = self.targets.get_mut(at) else { return };
        match result {
            Ok(servers) => {
                target.is_shared |= is_route && target.servers.union(&servers).count() > 1;
                (target.servers, target.error, target.failures) = (servers, None, 0);
            }
            Err(why) => {
                (target.error, target.failures) = (Some(why), target.failures.saturating_add(1));
                target.due = target.due.min(now + RETRY * (1 + target.failures / 16).min(4));
            }
        }
        target.is_calling = false;
        target.refused = None;
        for (server, _) in self.addresses.iter().filter(|(_, address)| *address == at) {
            let responds = target.error.is_none() && target.servers.contains(server);
            if let Some(contact) = self.met.get_mut(server) {
                contact.is_reached &= responds && !target.is_shared;
            }
        }
    }

    /// Notes that the server at an address cannot be a peer.
    pub(super) fn refuse(&mut self, now: Time, address: &str, why: Refusal) {
        self.end_call(now, address, Err(why.text));
        self.targets
            .get_mut(address)
            .into_iter()
            .for_each(|target| target.refused = Some(why.reason));
    }

    /// Forgets the silent servers, and their addresses unless `is_needed`.
    pub(super) fn expire(&mut self, now: Time, is_needed: impl Fn(&str) -> bool) {
        let Self { routes, met, addresses, connected, targets, .. } = self;
        met.retain(|server, contact| {
            now.since(contact.heard) < EXPIRY || connected.contains(&PeerId::from_name(server))
        });
        addresses.retain(|server, _| met.contains_key(server) || is_needed(server));
        for address in addresses.values().chain(routes.iter().map(|route| &route.address)) {
            targets.entry(address.clone()).or_default().named = now;
        }
        targets.retain(|_, target| target.is_calling || now.since(target.named) < EXPIRY);
    }

    /// Begins the calls that are due, and returns their addresses.
    pub(super) fn begin_calls(&mut self, now: Time) -> Vec<String> {
        let due = self.targets.iter_mut().filter(|(_, it)| !it.is_calling && it.due <= now);
        due.map(|(address, target)| {
            let is_seed =
                self.routes.len() < 3 && self.routes.iter().any(|it| it.address == *address);
            (target.is_calling, target.due) =
                (true, now + if is_seed { SEED_REFRESH } else { REFRESH });
            target.began = now;
            address.clone()
        })
        .collect()
    }
}
