//! Decides which server founds a cluster.
//!
//! A server does not know the cluster's size, so it cannot use a quorum. Instead it follows the
//! routes of all servers that it has met. The *seeds* are those from which the routes lead only to
//! servers that lead back. Servers of one configuration find the same seeds, and the first one founds.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::contacts::Contacts;
use super::{Card, Charter};
use crate::internal::sorted::{SortedMap, SortedSet};

/// The cluster that this server may found.
pub(super) struct Plan {
    pub(super) charter: Charter,
    pub(super) seeds: usize,
}

/// Returns the plan, or else what this server waits for.
pub(super) fn plan(own: &Card, contacts: &Contacts) -> Result<Plan, String> {
    if let Some(route) = contacts.silent_routes().next() {
        let route = contacts.describe(&route.address);
        return Err(format!("the route {route}: a new cluster needs every server of its routes"));
    }
    let cards = contacts.met.values().map(|contact| &contact.card).chain([own]);
    let named: SortedSet<_> = cards.clone().flat_map(|card| &card.seeds).flatten().collect();
    // Any other server is neither a member nor a seed, so its routes do not matter.
    let cards = cards.filter(|card| card.jetstream || card.has_data || named.contains(&card.name));
    let cards: SortedMap<&String, &Card> = cards.map(|card| (&card.name, card)).collect();
    for (name, card) in &cards {
        if card.has_data {
            return Err(format!("the existing cluster of {name:?}"));
        }
        let Some(seeds) = &card.seeds else { return Err(format!("the routes of {name:?}")) };
        let is_missing = |it: &&String| {
            **it != own.name && contacts.met.get(*it).is_none_or(|contact| !contact.is_reached)
        };
        if let Some(server) =
            seeds.iter().chain(card.servers.keys()).chain([*name]).find(is_missing)
        {
            let address = contacts.addresses.get(server).or(card.servers.get(server));
            let place = address.map(|it| format!(" at {}", contacts.describe(it)));
            return Err(format!("the server {server:?}{}", place.unwrap_or_default()));
        }
    }
    let reach: SortedMap<_, _> = cards.keys().map(|it| (*it, reachable(&cards, it))).collect();
    let leads_to = |from: &String, to: &String| reach.get(from).is_some_and(|it| it.contains(to));
    let seeds = reach.iter().filter(|(name, all)| all.iter().all(|other| leads_to(other, name)));
    let may_found = |name: &&String| cards.get(name).is_some_and(|card| !card.joins);
    let seeds: Vec<&String> = seeds.map(|(name, _)| *name).filter(may_found).collect();
    let founders = cards.values().filter(|card| card.jetstream && !card.joins);
    let charter = Charter {
        id: Some(own.process),
        members: founders.clone().map(|card| card.name.clone()).collect(),
        founders: founders.map(|card| card.process).collect(),
        ..Charter::default()
    };
    match seeds.first() {
        _ if own.joins => Err("a running cluster, because of --joins".into()),
        _ if charter.members.len() < 2 => Err("a second server with JetStream".into()),
        Some(first) if **first != own.name => Err(format!("{first:?} to found the cluster")),
        None => Err("a seed that runs without --joins".into()),
        _ => Ok(Plan { charter, seeds: seeds.len() }),
    }
}

/// The servers to which one or more routes lead from this one.
fn reachable<'a>(cards: &SortedMap<&String, &'a Card>, from: &'a String) -> SortedSet<&'a String> {
    let (mut found, mut open) = (SortedSet::new(), Vec::from([from]));
    while let Some(server) = open.pop() {
        let seeds = cards.get(server).and_then(|card| card.seeds.as_ref());
        open.extend(seeds.into_iter().flatten().filter(|seed| found.insert(*seed)));
    }
    found
}
