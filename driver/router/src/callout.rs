//! What a driver needs for the users that a callout service admits.

use crate::{Connect, ConnectionId, Router};

/// The limits of one client. They can only lower the server's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// Maximum bytes of a message's header and payload. A larger message closes the connection.
    pub max_payload: usize,
    /// Maximum subscriptions. Further subscriptions get an error.
    pub max_subscriptions: usize,
}

impl Allowance {
    /// Applies the limits to one call that handles this client's input: [`Router::admit`] or
    /// [`Router::receive`].
    pub fn apply<T>(
        self,
        router: &mut Router,
        id: ConnectionId,
        handle: impl FnOnce(&mut Router) -> T,
    ) -> T {
        let takes_info = |router: &Router| {
            let client = router.connection(id).and_then(|connection| connection.client());
            client.is_some_and(|client| client.takes_info())
        };
        let took_info = takes_info(router);
        let server = Self {
            max_payload: router.limits.max_payload,
            max_subscriptions: router.limits.max_subscriptions,
        };
        router.limits.max_payload = self.max_payload.min(server.max_payload);
        router.limits.max_subscriptions = self.max_subscriptions.min(server.max_subscriptions);
        let result = handle(router);
        // The client's library can then refuse a large message, which would cost it the connection.
        if self.max_payload < server.max_payload && !took_info && takes_info(router) {
            router.write_info(id);
        }
        router.limits.max_payload = server.max_payload;
        router.limits.max_subscriptions = server.max_subscriptions;
        router.sweep();
        result
    }
}

/// Ends a client's connection with this `-ERR`.
pub fn expel(router: &mut Router, id: ConnectionId, error: &'static str) {
    if router.connections.contains(id.0) {
        router.fail(id, error);
        router.sweep();
    }
}

impl Connect {
    /// The level of the protocol: 1 if the client understands further `INFO`s, or else 0.
    pub const fn protocol(&self) -> i64 {
        self.protocol
    }
}
