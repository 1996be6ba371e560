//! Forms a cluster from routes: finds the servers, founds the meta group once, and adds new servers.
//!
//! Servers call each other and exchange [`Card`]s. The driver makes the calls, and after each input
//! and each [`TICK`] performs the next [`Step`]. `docs/design/formation.md` has the reasons.
//!
//! Invariants: an empty meta group opens, and a card shows a charter, only once the charter is on
//! disk; and no server of another cluster is a peer.

mod charter;
mod conflicts;
mod contacts;
mod founding;
mod namesakes;
mod refusal;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use self::charter::Departure;
pub use self::charter::{Charter, Roster};
use self::conflicts::Conflicts;
use self::contacts::Contacts;
use self::refusal::{Reason, Refusal};
use super::Node;
use super::health::Checkup;
use super::names::META_GROUP;
use crate::canary::inject_bug;
use crate::event::{Event, Opened, RecoveryStatus, Request};
use crate::ids::{GroupId, Index, PeerId, RequestId};
use crate::internal::sorted::SortedMap;
use crate::raft::Status;
use crate::recovery::Incarnation;
use crate::time::{Duration, Time};

/// The longest time between two steps.
pub const TICK: Duration = Duration::from_millis(200);
/// The longest time for which a call may wait for its connection. The next may find a new address.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Maximum servers that one server knows, including former members.
const MAX_SERVERS: usize = 256;
/// Maximum bytes of a name or an address.
const MAX_TEXT: usize = 1024;
/// The time that one or two seeds, which may have lost their disks, give running members to call.
const FOUNDING_DELAY: Duration = Duration::from_secs(3);
/// The time after which a wait is logged, and the interval of repeated warnings.
const FIRST_WARNING: Duration = Duration::from_secs(4);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// The error of a call that has reached a nats-server.
pub const FOUND_NATS_SERVER: &str = "found a nats-server, which forms no cluster with jetwake: \
    stop all servers of the cluster, and then start them all as jetwake";

/// An address from the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The host and port.
    pub address: String,
    /// The server's presumed name, until it responds.
    pub name: Option<String>,
}

/// What a server tells the others about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Card {
    /// The server's name.
    pub name: String,
    /// A random number for each start.
    pub process: u64,
    /// The address at which other servers reach it.
    pub address: String,
    /// Whether it runs JetStream.
    pub jetstream: bool,
    /// Whether it waits for an operator to add it.
    pub joins: bool,
    /// Whether it belongs to a cluster, even if it shows no charter yet.
    pub has_data: bool,
    /// The charter of its cluster, if it has one.
    pub charter: Option<Charter>,
    /// The servers at its routes, once all have responded.
    pub seeds: Option<BTreeSet<String>>,
    /// The servers that it reaches, and their addresses.
    pub servers: BTreeMap<String, String>,
}

impl Card {
    fn is_bounded(&self) -> bool {
        let names =
            self.charter.iter().flat_map(Charter::servers).chain(self.seeds.iter().flatten());
        let texts = names.chain(self.servers.keys()).chain(self.servers.values());
        let texts = texts.chain(self.charter.iter().flat_map(|charter| &charter.claimant));
        let mut texts = [&self.name, &self.address].into_iter().chain(texts).enumerate();
        texts.all(|(at, text)| at < 5 * MAX_SERVERS && (1..=MAX_TEXT).contains(&text.len()))
            && self.charter.as_ref().is_none_or(|it| it.founders.len() <= 2 * MAX_SERVERS)
    }
}

/// The driver's next actions.
#[derive(Debug, Default)]
pub struct Step {
    /// The addresses to call. Each needs one [`Formation::called`].
    pub calls: Vec<String>,
    /// What to write durably. It needs one [`Formation::stored`].
    pub store: Option<Roster>,
    /// The servers to keep connected, with their addresses.
    pub peers: BTreeMap<String, String>,
    /// The names for [`Event::ServersNamed`].
    pub servers: Vec<String>,
    /// The messages for the server's log.
    pub warnings: Vec<String>,
}

/// One server's part in forming its cluster.
#[derive(Debug, Default)]
pub struct Formation {
    /// The card as of the last step.
    own: Card,
    contacts: Contacts,
    conflicts: Conflicts,
    /// The refusal from which this process knows that it runs on a copy. It then calls no server again.
    copy: Option<String>,
    /// The roster from the disk, until the first step compares it with the routes.
    restored: Option<Roster>,
    charter: Option<Charter>,
    stored: Option<Roster>,
    /// The time from which another write may begin; none during one.
    may_store: Option<Time>,
    /// The meta group's disk, until the group opens.
    unopened: Option<Opened>,
    /// The initial members, if the settings name them.
    founders: Vec<String>,
    /// Whether the node has yet to show which cluster its data belongs to.
    is_reading: bool,
    may_found_since: Option<Time>,
    /// What this server waits for to be a member, and since when it waits.
    waiting: Option<(String, Time)>,
    /// The server that this leader last tried to add, and the time.
    added: (String, Time),
    /// The removed servers that the node knows of.
    removed: Vec<String>,
    /// Whether this process joins again if it was removed. That ends once it has served as a member.
    may_return: bool,
    /// The servers that ask for that.
    returning: BTreeSet<String>,
    /// The routes at which a nats-server listens.
    foreign: BTreeSet<String>,
    /// The recent warnings, with the times at which they were logged.
    warnings: SortedMap<String, Option<Time>>,
    /// The injected bug.
    #[cfg(feature = "canaries")]
    pub canary: Option<crate::canary::Canary>,
}

impl Formation {
    #[cfg(feature = "canaries")]
    fn planted(&self, canary: crate::canary::Canary) -> bool {
        self.canary == Some(canary)
    }

    /// Starts a server without JetStream. `own` has its name, process, address and `joins`.
    pub fn new(own: Card) -> Self {
        Self { own, may_store: Some(Time::ZERO), ..Self::default() }
    }

    /// Starts a server with JetStream. Its node's meta group has no configured members, and gets its
    /// `disk` from [`follow`](Self::follow). `founders` is empty unless the settings name them.
    pub fn with_disk(
        own: Card,
        stored: Option<Roster>,
        disk: Opened,
        founders: Vec<String>,
    ) -> Self {
        let has_data = disk.log.is_some() || disk.snapshot.is_some() || !disk.damage.is_empty();
        let mut new = Self::new(Card { jetstream: true, has_data, ..own });
        new.charter = stored.as_ref().map(|roster| roster.charter.clone());
        new.restored.clone_from(&stored);
        let is_reading = has_data && stored.is_none();
        Self { stored, unopened: Some(disk), founders, is_reading, ..new }
    }

    /// Has this server join again if an operator removed it before this start, as a nats-server does.
    pub const fn allow_return(&mut self) {
        self.may_return = true;
    }

    /// Sets the routes, before the first step and at a reload.
    pub fn set_routes(&mut self, routes: Vec<Route>) {
        self.foreign.retain(|address| routes.iter().any(|route| route.address == *address));
        self.contacts.routes = routes;
    }

    /// The card to send, as of the last step.
    pub const fn card(&self) -> &Card {
        &self.own
    }

    /// The cluster's identity. A server takes no Raft message from one with another.
    pub fn identity(&self) -> Option<u64> {
        self.charter.as_ref()?.id
    }

    /// The reason why this server is not a member of the meta group.
    pub fn problem(&self) -> Option<String> {
        self.waiting
            .as_ref()
            .map(|(what, _)| format!("not a member of a cluster: waiting for {what}"))
    }

    /// Makes a server that is not a member unhealthy. Refusals count if it has no leader or no peer.
    /// A conflict with another cluster makes it unhealthy.
    ///
    /// Such a server is also unready, unless it waits to found a cluster: an orchestrator may start the
    /// next server only once this one is ready. Beside a nats-server it stays unready, which halts a rolling update.
    pub fn examine(&self, checkup: &mut Checkup) {
        checkup.problems.extend(self.conflicts.problem(&self.contacts));
        if checkup.groups.iter().any(|it| it.name == META_GROUP && it.status.leader.is_none())
            || self.contacts.met.is_empty()
        {
            checkup.problems.extend(self.contacts.refusals());
        }
        let Some(mut problem) = self.problem() else { return };
        for meta in checkup.groups.iter_mut().filter(|group| group.name == META_GROUP) {
            // No leader adds this server until an operator has ended its conflict.
            if let Some(conflict) = meta.problem.take().filter(|_| checkup.has_meta_conflict) {
                problem = conflict;
            }
            (meta.problem, meta.is_applying) = (Some(problem.clone()), false);
        }
        if self.charter.is_some() || self.copy.is_some() || !self.foreign.is_empty() {
            checkup.unready = Some(problem);
        }
    }

    /// Whether the meta group waits for [`follow`](Self::follow) to open it.
    pub const fn is_opening(&self) -> bool {
        self.unopened.is_some()
    }

    /// Notes that the connection to a peer has begun or ended.
    pub fn set_connected(&mut self, peer: PeerId, is_connected: bool) {
        match is_connected {
            true => _ = self.contacts.connected.insert(peer),
            false => self.contacts.disconnected(peer),
        }
    }

    /// Takes the card of a server that has called.
    ///
    /// # Errors
    /// The refusal to send instead of this server's card.
    pub fn greet(&mut self, now: Time, card: Card) -> Result<(), String> {
        self.meet(now, card, None)
            .inspect_err(|why| self.warn(&why.text))
            .map_err(|why| why.encode())
    }

    /// Ends a call. The result has the card or refusal of each server at that address.
    pub fn called(
        &mut self,
        now: Time,
        address: &str,
        result: Result<Vec<Result<Card, String>>, String>,
    ) {
        self.foreign.remove(address);
        if result.as_ref().is_err_and(|why| why == FOUND_NATS_SERVER) {
            self.warn(&format!("{address}: {FOUND_NATS_SERVER}"));
            self.foreign.insert(address.into());
        }
        let responses = match result {
            Ok(responses) => responses,
            Err(why) => {
                // A server that waits names the route in that warning.
                if self.waiting.is_none()
                    && self.contacts.silent_routes().any(|it| it.address == address)
                {
                    self.warn(&format!("cannot reach the route {address}: {why}"));
                }
                return self.contacts.end_call(now, address, Err(why));
            }
        };
        let names = responses.iter().flatten().map(|card| card.name.clone()).collect();
        self.contacts.end_call(now, address, Ok(names));
        for response in responses {
            let response = response.map_err(Refusal::decode);
            if let Err(why) = response.and_then(|card| self.meet(now, card, Some(address))) {
                self.warn(&format!("{address}: {}", why.text));
                if why.reason == Reason::Copy && !self.is_accepted() {
                    self.copy = Some(why.text.clone());
                }
                self.contacts.refuse(now, address, why);
            }
        }
    }

    /// Ends a write.
    pub fn stored(&mut self, now: Time, result: Result<Roster, String>) {
        self.may_store = Some(if result.is_ok() { now } else { now + 5 * TICK });
        match result {
            Ok(roster) => self.stored = Some(roster),
            Err(why) => self.warn(&format!("cannot store the cluster's servers: {why}")),
        }
    }

    fn warn(&mut self, text: &str) {
        if self.warnings.len() < MAX_SERVERS {
            self.warnings.entry(text.into()).or_default();
        }
    }

    fn meet(&mut self, now: Time, mut card: Card, called: Option<&str>) -> Result<(), Refusal> {
        if !card.is_bounded() {
            return Err(Refusal::other(
                "found a server with an empty or overlong name, address or list",
            ));
        }
        let claimant = card.charter.as_mut().and_then(|charter| charter.claimant.take());
        let returns = card.charter.as_mut().is_some_and(|it| core::mem::take(&mut it.returns));
        let me = &self.own.name;
        let name = &card.name;
        if name == me && card.process == self.own.process {
            return Ok(());
        } else if self.copy.is_some() {
            return Err(Refusal::other(format!(
                "this process runs on a copy of the data of {me:?}"
            )));
        }
        self.conflicts.note_data(&card);
        if name == me {
            return Err(Refusal::same_name(Reason::Other, me, &self.own.address, &card.address));
        }
        if let Some((own, other)) = self.charter.as_ref().zip(card.charter.as_ref())
            && !own.matches(me, other, name)
        {
            return Err(self.conflicts.refuse(now, me, own, name, other));
        }
        self.contacts.check(now, &card, called)?;
        self.conflicts.note_claim(now, name, claimant);
        self.returning.retain(|it| it != name && self.contacts.met.contains_key(it));
        self.returning.extend(returns.then(|| name.clone()));
        match (&mut self.charter, card.charter.clone()) {
            (Some(own), Some(other)) => own.merge(other),
            // The server calls again once it knows its own cluster.
            (None, Some(other))
                if self.is_reading
                    || self.own.has_data && other.id.is_some() && !other.names(me) =>
            {
                return Ok(());
            }
            (own @ None, other) => *own = other,
            (Some(_), None) => {}
        }
        self.contacts.meet(now, me, card, called);
        Ok(())
    }

    /// Takes the stored addresses, unless they might lead a copy back to the cluster that it came from.
    fn restore_addresses(&mut self) {
        let Some(roster) = self.restored.take() else { return };
        if roster.suits(&self.contacts.route_addresses()) {
            self.contacts.addresses.extend(roster.addresses);
        } else if !roster.addresses.is_empty() {
            self.warn(
                "ignoring the stored addresses of other servers, because they were not stored with \
                 these routes: if this data directory is a copy for tests, see `jetwake fork`",
            );
        }
    }

    /// Returns what the driver must do now.
    pub fn step(&mut self, now: Time) -> Step {
        self.restore_addresses();
        self.conflicts.expire(now);
        if let Some(problem) = self.conflicts.problem(&self.contacts) {
            self.warn(&problem);
        }
        let Self { own, contacts, charter, .. } = self;
        let is_needed = |server: &str| match &*charter {
            Some(charter) => charter.names(server) && !charter.has_removed(server),
            None => own.has_data,
        };
        for (server, address) in contacts.guesses().into_iter().filter(|it| it.0 != own.name) {
            contacts.addresses.entry(server).or_insert(address);
        }
        contacts.expire(now, is_needed);
        self.update_card();
        let rival = self.rival();
        let has_no_peers = self.is_reading || rival.is_some();
        let awaited = self.found(now).or(rival).or_else(|| self.awaited_addition());
        let since = self.waiting.take().map_or(now, |(_, since)| since);
        self.waiting = awaited.filter(|_| self.own.jetstream).map(|what| (what, since));
        if let Some(problem) = self.problem().filter(|_| now.since(since) >= FIRST_WARNING) {
            self.warn(&problem);
        }
        self.warnings.retain(|_, logged| logged.is_none_or(|at| now.since(at) < WARNING_INTERVAL));
        let mut warnings = Vec::new();
        for (text, logged) in self.warnings.iter_mut().filter(|(_, logged)| logged.is_none()) {
            *logged = Some(now);
            warnings.push(text.clone());
        }
        let store = self.roster().filter(|roster| {
            self.stored.as_ref() != Some(roster)
                && self.may_store.take_if(|at| *at <= now).is_some()
        });
        let mut peers = if has_no_peers { BTreeMap::new() } else { self.peers() };
        if self.stored.is_some() {
            // A copy's connection would replace the original's, so each peer may first refuse the card.
            let contacts = &self.contacts;
            peers.retain(|peer, address| {
                contacts.met.contains_key(peer) || contacts.has_called(address)
            });
        }
        Step {
            calls: if self.copy.is_some() { Vec::new() } else { self.contacts.begin_calls(now) },
            store,
            peers,
            servers: self.servers(),
            warnings,
        }
    }

    fn update_card(&mut self) {
        let claimant = self.conflicts.claimant_of(&self.own.name);
        let charter = self.charter.clone().filter(|_| self.stored.is_some());
        let returns =
            self.may_return && charter.as_ref().is_some_and(|it| it.has_removed(&self.own.name));
        let card = Card {
            has_data: self.own.has_data || self.charter.is_some(),
            charter: charter.map(|charter| Charter { claimant, returns, ..charter }),
            seeds: self.contacts.silent_routes().next().is_none().then(|| self.contacts.seeds()),
            servers: self.contacts.reached(),
            ..self.own.clone()
        };
        if card != self.own {
            self.own = card;
            self.contacts.call_all();
        }
    }

    fn roster(&self) -> Option<Roster> {
        let (charter, mut addresses) = (self.charter.clone()?, self.contacts.addresses.clone());
        addresses.retain(|server, _| charter.names(server));
        Some(Roster { charter, addresses, routes: Some(self.contacts.route_addresses()) })
    }

    fn peers(&self) -> BTreeMap<String, String> {
        let mut peers = self.contacts.addresses.clone();
        peers.retain(|server, address| {
            let is_member = self.charter.as_ref().is_none_or(|it| it.members.contains(server));
            (is_member || self.contacts.met.contains_key(server))
                && !self.contacts.is_refused(address)
        });
        peers
    }

    fn servers(&self) -> Vec<String> {
        let mut servers: BTreeSet<_> = self.peers().into_keys().collect();
        servers.retain(|server| self.contacts.met.get(server).is_none_or(|it| it.card.jetstream));
        servers.extend(self.charter.iter().flat_map(|charter| charter.members.clone()));
        servers.into_iter().filter(|server| *server != self.own.name).collect()
    }

    /// Founds the cluster if that is due. Otherwise a server without one returns what it waits for.
    fn found(&mut self, now: Time) -> Option<String> {
        let since = self.may_found_since.take().unwrap_or(now);
        if self.own.has_data || !self.founders.is_empty() {
            return None;
        }
        inject_bug!(self, FoundsWithoutAllRoutes, {
            if !self.contacts.met.is_empty() {
                let silent =
                    Vec::from_iter(self.contacts.silent_routes().map(|it| it.address.clone()));
                self.contacts.routes.retain(|it| !silent.contains(&it.address));
            }
        });
        let plan = match founding::plan(&self.own, &self.contacts) {
            Ok(plan) => plan,
            Err(awaited) => return Some(awaited),
        };
        if let Some(name) = self.conflicts.holder() {
            return Some(format!(
                "the existing cluster of {name:?}: start that server, or restart this one if its data is gone"
            ));
        }
        self.may_found_since = Some(since);
        if plan.seeds < 3 && now.since(since) < FOUNDING_DELAY {
            return Some("the call of an existing cluster, before it founds one".into());
        }
        self.charter = Some(plan.charter);
        self.update_card();
        None
    }

    /// Whether most of the other members take this process for the server of its name.
    fn is_accepted(&self) -> bool {
        let members = self.charter.iter().flat_map(|charter| &charter.members);
        let others = members.filter(|member| **member != self.own.name);
        others.clone().filter(|member| self.contacts.is_reached(member)).count()
            > others.count() / 2
    }

    /// Describes another process that a member takes for this server. Two of one name could each
    /// complete a quorum, so this one withdraws meanwhile.
    fn rival(&self) -> Option<String> {
        if let Some(why) = &self.copy {
            return Some(format!(
                "a restart, because this process has run beside the server whose data it has ({why}): \
                 stop one of the two for good, or give a copy its own cluster with `jetwake fork`"
            ));
        }
        let members = self.charter.as_ref()?.members.iter();
        let mut addresses = members.filter_map(|member| self.contacts.addresses.get(member));
        let why = addresses.find_map(|it| self.contacts.refusal_at(it, Reason::NameTaken))?;
        Some(format!("another process to stop, because {why}"))
    }

    fn awaited_addition(&self) -> Option<String> {
        let me = &self.own.name;
        let charter = self.charter.as_ref().filter(|charter| !charter.members.contains(me))?;
        let command = format!("`jetwake peer add --meta {me}`");
        Some(match charter.has_removed(me) && !self.may_return {
            true => format!("{command}, because an operator has removed this server"),
            false if self.own.joins => command,
            false if !self.contacts.met.values().any(|it| it.card.servers.contains_key(me)) => {
                "a member to reach this server: check cluster.advertise and the firewall".into()
            }
            false => {
                let members = Vec::from_iter(charter.members.iter().map(String::as_str)).join(", ");
                format!(
                    "the leader among {members} to add this server; if that lasts, run `jetwake rescue`"
                )
            }
        })
    }

    /// Follows the meta group, and returns events for the node. Call it when the group has applied a
    /// record, and about once in each [`TICK`]. Nothing needs the responses to the requests.
    pub fn follow(&mut self, now: Time, node: &Node, id: RequestId) -> Vec<Event> {
        let Some(group) = node.pool.home.groups.meta else { return Vec::new() };
        if self.is_opening() {
            return self.open(group).map_or(Vec::new(), Vec::from);
        }
        let is_open = |status: &Status| status.role.is_some() || status.aside.is_some();
        let Some(status) = node.status(group).filter(is_open) else { return Vec::new() };
        let leads = node.leadership(group).is_some_and(|it| it.takes_proposals);
        if leads {
            self.reverse_abandoned_rescue(now, &status);
        }
        self.observe(&status);
        let peer = leads.then(|| self.next_to_add(now, &status)).flatten();
        let added =
            peer.map(|peer| Event::Request { id, group, request: Request::AddPeer { peer } });
        self.announce_removals().into_iter().chain(added).collect()
    }

    fn announce_removals(&mut self) -> Option<Event> {
        let charter = self.charter.as_ref()?;
        let removed = charter.former.keys().filter(|server| charter.has_removed(server));
        removed.clone().ne(&self.removed).then(|| {
            self.removed = removed.cloned().collect();
            Event::ServersRemoved(self.removed.clone())
        })
    }

    fn open(&mut self, group: GroupId) -> Option<[Event; 3]> {
        let Self { own, contacts, .. } = self as &Self;
        let members = match &self.charter {
            Some(charter) => self.stored.as_ref().map(|_| charter.members.clone())?,
            None if !self.founders.is_empty() => self.founders.iter().cloned().collect(),
            // Data without a charter: the routes name the members until the log does.
            None if own.has_data => {
                let mut named = contacts.seeds();
                named.extend(contacts.guesses().into_keys());
                named.remove(&own.name);
                named.extend((!own.joins && !named.is_empty()).then(|| own.name.clone()));
                named
            }
            None => return None,
        };
        let is_new =
            self.charter.as_ref().is_some_and(|charter| charter.founders.contains(&own.process));
        self.own.has_data = true;
        Some([
            Event::MetaMembers { names: members.into_iter().collect(), is_new },
            Event::ServersNamed(self.servers()),
            Event::Opened { group, disk: self.unopened.take()? },
        ])
    }

    /// Gives up the charter of a newer incarnation than this leader's, if half of its members follow this leader.
    /// That incarnation then has no quorum.
    fn reverse_abandoned_rescue(&mut self, now: Time, led: &Status) {
        let Some(charter) = self.charter.as_mut().filter(|_| led.change.is_none()) else { return };
        let follows = |name: &&String| {
            let mut peers = led.peers.iter().filter(|it| it.peer == PeerId::from_name(name));
            **name == self.own.name
                || peers.any(|it| {
                    it.last >= led.commit && it.heard.is_some_and(|at| now.since(at) < 2 * TICK)
                })
        };
        if Incarnation::of_index(charter.index) > Incarnation::of(led.term)
            && charter.members.iter().filter(follows).count() * 2 >= charter.members.len()
        {
            charter.reverse();
        }
    }

    /// Brings the charter up to date with the meta group's log.
    fn observe(&mut self, status: &Status) {
        if core::mem::take(&mut self.is_reading) {
            self.contacts.call_all();
        }
        let (me, guesses) = (&self.own.name, self.contacts.guesses());
        // Its log and its charter may both be from before a removal, but then it has no leader.
        let is_member = self.charter.as_ref().is_some_and(|it| it.members.contains(me))
            && status.members.contains(&PeerId::from_name(me));
        self.may_return &= !(is_member && status.leader.is_some());
        let known =
            self.charter.iter().flat_map(Charter::servers).chain([me]).chain(guesses.keys());
        let known = known.chain(self.contacts.addresses.keys());
        let members = known.filter(|it| status.members.contains(&PeerId::from_name(it)));
        let is_whole = !matches!(status.standing, RecoveryStatus::Impaired(_));
        let is_committed = is_whole && status.change.is_none();
        let index = if is_committed { status.commit.min(status.last.index) } else { Index::ZERO };
        let mut seen = Charter { index, members: members.cloned().collect(), ..Charter::default() };
        match &mut self.charter {
            Some(charter) if index >= charter.index.max(Index::new(1)) => {
                let is_rescued =
                    Incarnation::of_index(index) > Incarnation::of_index(charter.index);
                if seen.members != charter.members || charter.index == Index::ZERO || is_rescued {
                    charter.merge(Charter { reversals: charter.reversals, ..seen });
                }
            }
            None if !seen.members.is_empty() => {
                let (own, incarnation) = (PeerId::from_name(me), Incarnation::of(status.term));
                if is_whole && incarnation == Incarnation::default() {
                    // No other server can give a single one an identity, or knows of an earlier removal.
                    seen.id = (status.members == [own]).then_some(self.own.process);
                    if !status.members.contains(&own) && !self.own.joins {
                        seen.former.insert(me.clone(), Departure::Removal);
                    }
                }
                self.charter = Some(seen);
            }
            _ => {}
        }
    }

    /// Takes the new servers in turn, so that one which cannot catch up does not block the others.
    fn next_to_add(&mut self, now: Time, status: &Status) -> Option<PeerId> {
        let is_idle = status.change.is_none() && status.joining.is_none();
        let charter = self.charter.as_ref().filter(|it| is_idle && it.index <= status.commit)?;
        // A leader that was down may know of a removal only from the others' charters.
        let is_unheard = |name: &String| {
            self.contacts.connected.contains(&PeerId::from_name(name))
                && !self.contacts.met.contains_key(name)
        };
        if now.since(self.added.1) < TICK || charter.members.iter().any(is_unheard) {
            return None;
        }
        let new = self.contacts.met.values().map(|contact| &contact.card).filter(|card| {
            let peer = PeerId::from_name(&card.name);
            card.jetstream
                && !card.joins
                && card.charter.is_some()
                && (!charter.has_removed(&card.name) || self.returning.contains(&card.name))
                && !status.members.contains(&peer)
                && self.contacts.connected.contains(&peer)
        });
        self.added = (new.min_by_key(|card| card.name <= self.added.0)?.name.clone(), now);
        Some(PeerId::from_name(&self.added.0))
    }
}
