//! The connections of clients and leaves: their number, their errors and their pings.

use std::mem::take;
use std::time::Duration;

use super::{Connections, STALE};
use crate::Identity;
use crate::accounts::Accounts;
use crate::client::{Client, Door};
use crate::connection::{ConnectionId, Peer};
use crate::leaves::Leaf;
use crate::listener::Terms;
use crate::protocol::Violation;

pub(crate) const TOO_MANY_CLIENTS: Violation = "maximum connections exceeded";
pub(crate) const EXPIRED: Violation = "User Authentication Expired";
/// The libraries know this error by its beginning.
const NO_ROOM_FOR_CLIENT: Violation =
    "maximum connections exceeded: the memory budget (max_memory) has no room";
/// Maximum lines of each kind that wait for the driver.
const MAX_LINES: usize = 16;
const KIND_CHECKED: &str = "the caller has checked the kind of connection";

/// The first few lines for the driver's log since it has last taken them.
#[derive(Debug, Default)]
pub(crate) struct Log {
    warnings: Vec<String>,
    notices: Vec<String>,
}

impl Log {
    pub(crate) fn warn(&mut self, text: impl FnOnce() -> String) {
        if self.warnings.len() < MAX_LINES {
            self.warnings.push(text());
        }
    }

    pub(crate) fn inform(&mut self, text: String) {
        if self.notices.len() < MAX_LINES {
            self.notices.push(text);
        }
    }

    pub(crate) fn take_warnings(&mut self) -> Vec<String> {
        take(&mut self.warnings)
    }

    pub(crate) fn take_notices(&mut self) -> Vec<String> {
        take(&mut self.notices)
    }
}

impl Connections {
    #[inline]
    pub(crate) fn client(&self, id: ConnectionId) -> &Client {
        self[id].client().expect(KIND_CHECKED)
    }

    #[inline]
    pub(crate) fn client_mut(&mut self, id: ConnectionId) -> &mut Client {
        self[id].client_mut().expect(KIND_CHECKED)
    }

    pub(crate) fn leaf(&self, id: ConnectionId) -> &Leaf {
        self[id].leaf().expect(KIND_CHECKED)
    }

    pub(crate) fn leaf_mut(&mut self, id: ConnectionId) -> &mut Leaf {
        self[id].leaf_mut().expect(KIND_CHECKED)
    }

    /// The open clients and leaf connections.
    pub(crate) fn client_ids(&self) -> Vec<ConnectionId> {
        let open = self.iter().filter(|(_, connection)| connection.closed.is_none());
        open.filter(|(_, connection)| connection.client().is_some()).map(|(id, _)| id).collect()
    }

    pub(crate) fn terms_of(&self, identity: &Identity, id: ConnectionId) -> Terms {
        Terms::at(self.client(id).door, identity, &self.limits)
    }

    /// Adds a client, and queues its `INFO`. One that exceeds a limit is closed.
    pub(crate) fn add_client(&mut self, identity: &Identity, client: Client) -> ConnectionId {
        let door = client.door;
        let terms = Terms::at(door, identity, &self.limits);
        let wait = if client.policy.is_some() { terms.ping_interval } else { terms.auth_timeout };
        let id = self.add(Peer::Client(Box::new(client)));
        self.set_timer(id, Some(self.now + wait));
        self.write_info(identity, id);
        match door {
            Door::Internal => return id,
            Door::Leaf { .. } => self.leaf_sockets += 1,
            Door::Standard | Door::WebSocket | Door::Local => {
                self.counters.clients += 1;
                self.counters.total_clients += 1;
            }
        }
        let is_limited = matches!(door, Door::Standard | Door::WebSocket);
        if is_limited && self.counters.clients > self.limits.max_connections {
            self.fail(id, TOO_MANY_CLIENTS);
        } else if self.memory.refuses_clients() {
            self.fail(id, NO_ROOM_FOR_CLIENT);
        }
        self.memory.count_connections(self.counters.clients + self.leaf_sockets);
        id
    }

    /// Stops counting a client that is closed.
    pub(crate) fn forget_client(&mut self, id: ConnectionId) {
        match self.client(id).door {
            Door::Internal => {}
            Door::Leaf { .. } => self.leaf_sockets -= 1,
            Door::Standard | Door::WebSocket | Door::Local => self.counters.clients -= 1,
        }
        self.memory.count_connections(self.counters.clients + self.leaf_sockets);
        self.memory.credits.forget_client(id);
    }

    /// Has the driver check a client's credentials. Its input waits meanwhile.
    pub(crate) fn request_check(&mut self, id: ConnectionId) {
        self.client_mut(id).request_check();
        self.wake(id);
    }

    /// Closes a client whose rights have ended, so that nothing goes on under them.
    pub(crate) fn expel(&mut self, id: ConnectionId, error: Violation) {
        if let Some(client) = self[id].client_mut() {
            client.end_login();
        }
        self.fail(id, error);
    }

    pub(crate) fn write_error(&mut self, id: ConnectionId, text: &str) {
        self.write(id, |out| out.extend(format!("-ERR '{text}'\r\n").bytes()));
    }

    #[inline]
    pub(crate) fn write_ok(&mut self, id: ConnectionId) {
        if self.client(id).connect.verbose {
            self.write(id, |out| out.extend(b"+OK\r\n"));
        }
    }

    /// Refuses an operation for which a client has no permission.
    pub(crate) fn deny(&mut self, accounts: &Accounts, id: ConnectionId, text: &str) {
        self.write_error(id, text);
        self.note_denial(accounts, id, || text.into());
    }

    /// Counts and logs a denial of which the other side is not told.
    pub(crate) fn note_denial(
        &mut self,
        accounts: &Accounts,
        id: ConnectionId,
        text: impl FnOnce() -> String,
    ) {
        self.counters.denials += 1;
        let connection = &self.all[id.0];
        let Some(client) = connection.client() else { return };
        self.log.warn(|| {
            let who = match &client.leaf {
                Some(leaf) => format!("on the leaf connection to {:?}", leaf.name),
                None => format!("by user {:?}", client.user().map_or("", |user| &user.name)),
            };
            let account = accounts.name(client.space);
            format!("{} {who} of account {account:?}, cid {}", text(), connection.number)
        });
    }

    pub(crate) fn answer_ping(&mut self, identity: &Identity, id: ConnectionId) {
        self.write(id, |out| out.extend(b"PONG\r\n"));
        let max_payload = self.limits.max_payload;
        let client = self.client_mut(id);
        let is_first = client.establish();
        // A library that knows its limit refuses a message which would cost it the connection.
        let has_own_limit =
            client.user().and_then(|user| user.max_payload).is_some_and(|own| own < max_payload);
        // The cluster may have changed since the first `INFO`.
        let is_clustered = !identity.cluster.is_empty();
        if is_first && client.connect.protocol >= 1 && (is_clustered || has_own_limit) {
            self.write_info(identity, id);
        }
    }

    /// Sends a client a ping, or closes it if it has not answered, has not logged in, or has expired.
    pub(crate) fn client_timer(&mut self, identity: &Identity, id: ConnectionId) {
        let Terms { ping_interval, ping_max, .. } = self.terms_of(identity, id);
        let now = self.now;
        let due = self[id].last_input + ping_interval;
        let is_unread = !self[id].wants_input();
        let client = self.client_mut(id);
        if client.policy.is_none() && client.awaits_connect() {
            return self.fail(id, "Authentication Timeout");
        }
        if client.is_dialled() && !client.has_joined {
            return self.fail(id, STALE);
        }
        if client.user().and_then(|user| user.expires).is_some_and(|expires| expires <= now) {
            return self.expel(id, EXPIRED);
        }
        client.responses.expire(now);
        if due > now {
            client.unanswered_pings = 0;
            return self.set_timer(id, Some(due));
        }
        if !is_unread {
            if client.unanswered_pings >= ping_max {
                return self.fail(id, STALE);
            }
            client.unanswered_pings += 1;
            self.write(id, |out| out.extend(b"PING\r\n"));
        }
        self.set_timer(id, Some(now + ping_interval.max(Duration::from_millis(1))));
    }
}
