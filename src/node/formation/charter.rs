//! A cluster's identity and servers, and the file in which a server keeps them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::MAX_SERVERS;
use crate::ids::Index;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::recovery::Incarnation;

const HEADER: &str = "jetwake cluster 1 ";

/// What a server must know of its cluster before it has the meta group's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Charter {
    /// The random identity; none if an earlier release founded the cluster.
    pub id: Option<u64>,
    /// A committed meta record as of which these are the members; zero for the founders.
    pub(super) index: Index,
    /// The number of times that an operator has given up a rescue. The earlier history then goes on at lower indexes.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) reversals: u64,
    pub(super) members: BTreeSet<String>,
    pub(super) former: SortedMap<String, Departure>,
    /// The [processes](super::Card::process) of the founders, until the members change.
    #[serde(default, skip_serializing_if = "SortedSet::is_empty")]
    pub(super) founders: SortedSet<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) fork: Option<Fork>,
    /// On a card only: a server of another cluster that has the card's sender as a member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) claimant: Option<String>,
    /// On a card only: its sender was removed before its start, and asks to join again.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub(super) returns: bool,
}

const fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The origin of a cluster that began as a copy of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fork {
    /// The identity of the cluster that was founded, and from which all its forks descend.
    root: Option<u64>,
    /// A hash of the operator's label.
    label: u64,
}

/// The way in which a server has left the meta group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Departure {
    /// A rescue has left it out, so it may join again by itself.
    Rescue,
    Removal,
}

impl Charter {
    pub(super) fn servers(&self) -> impl Iterator<Item = &String> {
        self.members.iter().chain(self.former.keys())
    }

    pub(super) fn names(&self, server: &str) -> bool {
        self.members.contains(server) || self.former.contains_key(server)
    }

    pub(super) fn has_removed(&self, server: &str) -> bool {
        self.former.get(server) == Some(&Departure::Removal)
    }

    /// Whether this charter of the server `own` and that of `peer` describe one cluster.
    pub(super) fn matches(&self, own: &str, other: &Self, peer: &str) -> bool {
        let overlaps = self.servers().any(|server| other.names(server));
        match (self.id, other.id) {
            _ if self.is_fork_of(other) || other.is_fork_of(self) => false,
            (Some(id), Some(other)) => id == other,
            // The server without an identity has lost its file, or is new and has met one that had.
            (Some(_), None) => self.names(peer) || overlaps && !other.names(peer),
            (None, Some(_)) => other.names(own) || overlaps && !self.names(own),
            (None, None) => overlaps,
        }
    }

    fn is_fork_of(&self, other: &Self) -> bool {
        self.fork.is_some_and(|fork| fork.root == other.id)
    }

    /// Whether the server `own` may have entered this cluster with an emptied disk, while it was a
    /// member of the `other`.
    pub(super) fn may_repeat(&self, own: &str, other: &Self) -> bool {
        other.members.contains(own)
            && self.id.is_some()
            && self.fork.is_none()
            && !other.is_fork_of(self)
    }

    /// Gives up the members of a rescue, so that those of the earlier history replace them on every server.
    pub(super) fn reverse(&mut self) {
        let reversals = self.reversals.saturating_add(1);
        self.merge(Self { reversals, ..Self::default() });
    }

    /// Orders charters by age. A reversal outranks any index.
    const fn version(&self) -> (u64, Index) {
        (self.reversals, self.index)
    }

    /// Takes the newer members, and the former members of both.
    pub(super) fn merge(&mut self, mut older: Self) {
        if older.version() > self.version() {
            core::mem::swap(self, &mut older);
        }
        self.id = self.id.or(older.id);
        self.fork = self.fork.or(older.fork);
        if older.version() == self.version() {
            // One of the two servers lacked a member's name.
            self.members.append(&mut older.members);
        }
        let is_rescued = older.reversals < self.reversals
            || Incarnation::of_index(older.index) < Incarnation::of_index(self.index);
        if self.founders.is_empty() && self.members == older.members && !is_rescued {
            self.founders = older.founders;
        }
        // Without an identity, index zero marks a guess from the routes.
        if older.id.is_some() || older.index > Index::ZERO {
            for server in older.members {
                let how = if is_rescued { Departure::Rescue } else { Departure::Removal };
                self.former.entry(server).or_insert(how);
            }
        }
        for (server, how) in older.former {
            let known = self.former.entry(server).or_insert(how);
            *known = how.max(*known);
        }
        self.former.retain(|server, _| !self.members.contains(server));
        while self.members.len() + self.former.len() > MAX_SERVERS {
            if self.former.pop_first().is_none() {
                self.members.pop_last();
            }
        }
    }
}

/// What a server stores: the charter, and the last addresses of the servers that it names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    pub(super) charter: Charter,
    pub(super) addresses: BTreeMap<String, String>,
    /// The routes through which it found those addresses. A stored charter may lack them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) routes: Option<BTreeSet<String>>,
}

impl Roster {
    /// Whether a server with these routes may use the addresses. If not, its directory may be a copy.
    pub(super) fn suits(&self, routes: &BTreeSet<String>) -> bool {
        self.routes.as_ref() == Some(routes)
            || self.addresses.values().any(|it| routes.contains(it))
    }

    /// Makes this the roster of a new cluster, which the copies of other servers enter by the same
    /// label. Returns false, and changes nothing, if the last fork had that label.
    pub fn fork(&mut self, label: &str) -> bool {
        let hash = |seed| twox_hash::XxHash3_64::oneshot_with_seed(seed, label.as_bytes());
        let Charter { id, fork, .. } = &mut self.charter;
        if fork.is_some_and(|last| last.label == hash(0)) {
            return false;
        }
        *fork = Some(Fork { root: fork.map_or(*id, |last| last.root), label: hash(0) });
        *id = Some(hash(id.unwrap_or_default()));
        self.addresses.clear();
        true
    }

    /// The contents of the file: a line with its version and CRC-32, and a line of JSON.
    pub fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_string(self).unwrap_or_default() + "\n";
        format!("{HEADER}{:08x}\n{json}", crc32fast::hash(json.as_bytes())).into_bytes()
    }

    /// Reads a file, unless it is corrupt.
    pub fn decode(file: &[u8]) -> Option<Self> {
        let (sum, json) = str::from_utf8(file).ok()?.strip_prefix(HEADER)?.split_once('\n')?;
        let is_intact = u32::from_str_radix(sum, 16) == Ok(crc32fast::hash(json.as_bytes()));
        serde_json::from_slice(json.as_bytes()).ok().filter(|_| is_intact)
    }
}
