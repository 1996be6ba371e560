//! The users of the routers' clients, and the reloads that change them.

use std::sync::Arc;

use jetwake::time::{Duration, Time};
use jetwake_router::{ConnectionId, User};

use super::{IMPORTER, Routers};
use crate::jetstream::rights::Denial;
use crate::network::Machine;

/// The time after a server's end in which the others notice it, and end the pulls of its clients.
pub(super) const ORPHANED: Duration = Duration::from_millis(2200);

impl Routers {
    /// Completes the check of a client or leaf connection, if one is due.
    pub(super) fn check_login(&mut self, now: Time, machine: Machine, id: ConnectionId) {
        let mut user = User::default();
        if let Some(client) = self.client_at(machine, id) {
            user.name = format!("client {client}");
            if self.sharing.is_some() {
                user.account = IMPORTER.into();
            }
            if self.denial.as_ref().is_some_and(|denial| denial.client == client) {
                Denial::restrict(&mut user);
            }
        }
        if let Some(router) = self.routers.get_mut(&machine)
            && router.take_login(id).is_some()
        {
            router.admit(now, id, Some(Arc::new(user)));
        }
    }

    /// Has every router check its logins again, after a change of one client's user.
    fn reload(&mut self, now: Time, client: usize) {
        let changed = format!("client {client}");
        let mut connections = Vec::new();
        for (machine, router) in &mut self.routers {
            let (identity, limits) = (router.identity().clone(), router.limits().clone());
            router.at(now).reconfigure(identity, limits, |_, user| user != changed);
            connections.extend(router.connections().map(|(id, _)| (*machine, id)));
        }
        for (machine, id) in connections {
            self.check_login(now, machine, id);
        }
    }

    /// Takes the right to pull from a client until a time. Returns false while another client lacks it.
    pub(crate) fn deny_pulls(&mut self, now: Time, client: usize, until: Time) -> bool {
        if self.denial.is_some() {
            return false;
        }
        self.denial = Some(Denial::new(client, self.undelayed.max(now), until));
        self.reload(now, client);
        true
    }

    /// Notes a fault that can delay a revocation until a time.
    pub(super) fn delay_revocations(&mut self, until: Time) {
        self.undelayed = self.undelayed.max(until);
        if let Some(denial) = &mut self.denial {
            denial.delay(until);
        }
    }

    /// Returns the right to pull when that is due. `next_publish` is the number of the next publish.
    pub(crate) fn review_rights(&mut self, now: Time, next_publish: u64) {
        if let Some(ended) = self.denial.take_if(|denial| denial.until <= now) {
            self.reload(now, ended.client);
        } else if let Some(denial) = &mut self.denial {
            denial.advance(now, next_publish);
        }
    }
}
