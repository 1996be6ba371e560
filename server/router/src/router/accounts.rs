//! Changes the accounts, their imports and their limits while the router runs.

use std::collections::BTreeMap;
use std::mem::replace;

use jetwake::Time;

use super::Router;
use crate::Sharing;
use crate::account_limits::{ACCOUNT_IS_FULL, Consequences, Kind};
use crate::accounts::Space;
use crate::imports::Imports;
use crate::replies::OpenRequest;

impl Router {
    /// Replaces the two lists of accounts in the [`Identity`](crate::Identity), which has their rules. It has no
    /// client checked again.
    pub fn set_accounts(&mut self, with_jetstream: Vec<String>, without_jetstream: Vec<String>) {
        self.identity.accounts = with_jetstream;
        self.identity.accounts_without_jetstream = without_jetstream;
        self.configure_accounts();
        self.sweep();
    }

    /// Follows the accounts of the identity.
    pub(super) fn configure_accounts(&mut self) {
        let before: Vec<_> = self.accounts.spaces().collect();
        let mut newly_served = self.accounts.configure(&self.identity);
        let after: Vec<_> = self.accounts.spaces().collect();
        // An account that takes the name of a removed one must get no response.
        let is_removed = |space: &Space| after.binary_search(space).is_err();
        let removed = before.into_iter().filter(is_removed);
        let requests = removed.flat_map(|space| self.replies.of_account(space)).cloned().collect();
        self.end_requests(requests);
        for _ in &newly_served {
            self.node.add_account();
        }
        newly_served.sort_unstable();
        let mut subscriptions = self.subscriptions();
        // An account that gains JetStream may have subscribers already.
        if !newly_served.is_empty() {
            subscriptions.describe_to_node(|key| newly_served.binary_search(&key.space).is_ok());
        }
        subscriptions.refresh_branches();
    }

    /// Replaces the imports, the mappings and the accounts with a callout. A request whose import is gone gets no
    /// further response, and neither does a pull that a mapping now leads elsewhere.
    pub fn set_sharing(&mut self, sharing: &Sharing) {
        let old = replace(&mut self.imports, Imports::new(sharing, &mut self.accounts));
        self.subscriptions().follow_imports();
        let cluster = &self.identity.cluster;
        let ended = self.replies.all().filter(|OpenRequest { passage, terms, .. }| {
            !self.imports.still_allow(passage)
                || terms.is_pull
                    && self.imports.mapped(passage, cluster) != old.mapped(passage, cluster)
        });
        self.end_requests(ended.cloned().collect());
        self.sweep();
    }

    /// Tells the router the wall time at `now`. From then on, it gives the system account's changes of JWTs
    /// the header [`STAMP`](crate::STAMP).
    pub const fn set_wall_time(&mut self, now: Time, wall: Time) {
        self.stamps.0 = Some((wall, now));
    }

    /// Replaces the limits on the clients of accounts in the whole cluster. The newest clients beyond a
    /// limit are closed.
    pub fn limit_connections<'a>(&mut self, limits: impl IntoIterator<Item = (&'a str, usize)>) {
        self.limit_accounts(Kind::Client, &mut limits.into_iter());
    }

    /// Like [`limit_connections`](Self::limit_connections), for leaf connections.
    pub fn limit_leaves<'a>(&mut self, limits: impl IntoIterator<Item = (&'a str, usize)>) {
        self.limit_accounts(Kind::Leaf, &mut limits.into_iter());
    }

    fn limit_accounts(&mut self, kind: Kind, limits: &mut dyn Iterator<Item = (&str, usize)>) {
        let limits: BTreeMap<_, _> =
            limits.filter_map(|(name, most)| Some((self.accounts.known(name)?, most))).collect();
        let Consequences { announcements, to_close } =
            self.account_limits.replace(kind, &limits, &self.connections);
        for announcement in announcements {
            self.broadcast(&announcement);
        }
        for id in to_close {
            self.connections.fail(id, ACCOUNT_IS_FULL);
        }
        self.sweep();
    }
}
