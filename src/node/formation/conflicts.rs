//! What a server knows of clusters that it does not belong to.
//!
//! Invariants: a server founds no cluster once it has heard of data; and of two clusters with the same
//! routes that reach each other, all servers of at least one fail their health checks.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use super::contacts::{Contacts, EXPIRY};
use super::refusal::{Reason, Refusal};
use super::{Card, Charter, MAX_SERVERS};
use crate::internal::sorted::SortedMap;
use crate::time::Time;

#[derive(Debug, Default)]
pub(super) struct Conflicts {
    /// The servers whose last card showed data, however long ago.
    holders: BTreeSet<String>,
    /// The servers of this cluster that another has as members.
    claims: SortedMap<String, Claim>,
}

#[derive(Debug)]
struct Claim {
    /// A server of the other cluster.
    claimant: String,
    heard: Time,
}

fn founded_again(server: &str, claimant: &str) -> String {
    format!(
        "{server:?} is a member of the cluster of {claimant:?}, but has the data of a second cluster, \
         as after the loss of a seed's disk: back up the second cluster's streams, stop all its \
         servers, and start them with empty data directories; or stop the first cluster for good"
    )
}

impl Conflicts {
    /// Notes whether another process has data, even if it is refused.
    pub(super) fn note_data(&mut self, card: &Card) {
        // A server without JetStream stores nothing, and may return under another name.
        if !card.has_data || !card.jetstream {
            self.holders.remove(&card.name);
        } else if self.holders.len() < MAX_SERVERS {
            self.holders.insert(card.name.clone());
        }
    }

    /// A server that has shown the data of a cluster.
    pub(super) fn holder(&self) -> Option<&String> {
        self.holders.first()
    }

    /// Refuses the server `peer` of the `other` cluster.
    pub(super) fn refuse(
        &mut self,
        now: Time,
        me: &str,
        own: &Charter,
        peer: &str,
        other: &Charter,
    ) -> Refusal {
        if own.may_repeat(me, other) {
            // One name is enough, and each change of the card causes calls.
            let claimant = self.claimant_of(me).unwrap_or_else(|| peer.into());
            self.note_claim(now, me, Some(claimant));
            return Refusal { reason: Reason::FoundedAgain, text: founded_again(me, peer) };
        }
        let text = format!(
            "{me:?} and {peer:?} have the data of different clusters: correct the routes, or back up \
             the streams of one side and start it with empty data directories"
        );
        Refusal { reason: Reason::OtherCluster, text }
    }

    /// Notes whether another cluster claims a server of this one.
    pub(super) fn note_claim(&mut self, now: Time, server: &str, claimant: Option<String>) {
        self.claims.remove(server);
        if let Some(claimant) = claimant.filter(|_| self.claims.len() < MAX_SERVERS) {
            self.claims.insert(server.into(), Claim { claimant, heard: now });
        }
    }

    pub(super) fn claimant_of(&self, server: &str) -> Option<String> {
        self.claims.get(server).map(|claim| claim.claimant.clone())
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.claims.retain(|_, claim| now.since(claim.heard) < EXPIRY);
    }

    /// The reason why this server's cluster may not be the one that its configuration describes.
    pub(super) fn problem(&self, contacts: &Contacts) -> Option<String> {
        if let Some((server, claim)) = self.claims.first_key_value() {
            return Some(founded_again(server, &claim.claimant));
        }
        // A seed that is no member of this cluster cannot know that it has founded a second one.
        let mut routes = contacts.routes.iter();
        let why = routes.find_map(|it| contacts.refusal_at(&it.address, Reason::OtherCluster))?;
        contacts
            .seeds()
            .is_empty()
            .then(|| format!("the routes lead only to another cluster: {why}"))
    }
}
