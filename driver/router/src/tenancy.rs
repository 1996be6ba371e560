//! Changes accounts and ends logins while the router runs, without checking every client again.

use jetwake::Time;

use crate::{ConnectionId, Router, operator, seats};

/// A router whose accounts or users change.
#[derive(Debug)]
pub struct Tenancy<'a>(pub &'a mut Router);

impl Tenancy<'_> {
    /// Replaces the two lists of accounts in the [`Identity`](crate::Identity), which has their rules.
    pub fn set_accounts(self, with_jetstream: Vec<String>, without_jetstream: Vec<String>) {
        let router = self.0;
        router.identity.accounts = with_jetstream;
        router.identity.accounts_without_jetstream = without_jetstream;
        router.configure_accounts();
        router.sweep();
    }

    /// Tells the router the wall time at `now`. From then on, it gives the system account's changes of JWTs
    /// the header [`STAMP`](crate::STAMP).
    pub fn set_wall_time(self, now: Time, wall: Time) {
        self.0.stamps.0 = Some((wall, now));
    }

    /// Whether the local node has yet to subscribe to the API of the last account that it was given.
    pub fn awaits_node(self) -> bool {
        let router = self.0;
        let last = router.accounts.served(router.identity.accounts.len() as u32);
        let Some(space) = last.filter(|_| router.has_node && !router.is_node_withdrawn) else {
            return false;
        };
        let mut found = Vec::new();
        router.table.matching(space, b"$JS.API.INFO", &mut found);
        !found.iter().any(|entry| router.table.entries[*entry].node)
    }

    /// Has the credentials of the clients in these accounts checked again. Their input waits meanwhile.
    pub fn recheck(self, accounts: &[String]) {
        let router = self.0;
        let spaces = accounts.iter().filter_map(|name| router.accounts.known(name));
        let mut spaces: Vec<_> = spaces.collect();
        spaces.sort_unstable();
        for id in router.client_ids() {
            let client = router.client_mut(id);
            if client.user().is_some() && spaces.binary_search(&client.space).is_ok() {
                client.request_check();
                router.wake(id);
            }
        }
    }

    /// Replaces the limits on the clients of accounts in the whole cluster. The newest clients beyond a
    /// limit are closed.
    pub fn limit_connections<'a>(self, limits: impl IntoIterator<Item = (&'a str, usize)>) {
        seats::set_limits(self.0, seats::Guest::Client, limits);
    }

    /// Publishes the event by which the account of a callout service learns that a client is refused.
    pub fn report_refusal(self, id: ConnectionId, account: &str, cause: &str) {
        let router = self.0;
        if let Some(space) =
            router.accounts.find(account).filter(|_| router.connections.contains(id.0))
        {
            operator::report_refusal(router, id, space, cause);
            router.sweep();
        }
    }

    /// Ends a client's connection with this `-ERR`.
    pub fn expel(self, id: ConnectionId, error: &'static str) {
        let router = self.0;
        if router.connections.contains(id.0) {
            router.fail(id, error);
            router.sweep();
        }
    }
}
