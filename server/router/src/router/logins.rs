//! Admits clients, and has them checked again when the users change.
//!
//! Invariant: from the call that changes the users until its own result, a connection sends and gets nothing.

use std::sync::Arc;

use jetwake::Time;

use super::Router;
use crate::account_limits::{ACCOUNT_IS_FULL, Category};
use crate::accounts::Space;
use crate::client::{TOO_MANY_SUBSCRIPTIONS, quoted, subscription_violation};
use crate::connections::{EXPIRED, TOO_MANY_CLIENTS};
use crate::departures::Departure;
use crate::policy::Policy;
use crate::protocol::{AUTHORIZATION, Violation};
use crate::responses::Responses;
use crate::table::Key;
use crate::{Client, ConnectionId, Identity, Limits, Role, User};

const PERMISSIONS_CHANGED: &str = "Permissions Changed";

impl Router {
    /// Returns the client once if its credentials need a check. Its input, and the messages for it, then wait for
    /// [`admit`](Self::admit).
    pub fn take_login(&mut self, id: ConnectionId) -> Option<&Client> {
        let client = self.connections.get_mut(id)?.client_mut()?;
        client.begin_check().then_some(client)
    }

    /// Ends the check of a client's credentials. Without a user, or if the router does not have
    /// the user's account, the connection is closed. A driver may also refuse a client that it has admitted.
    pub fn admit(&mut self, now: Time, id: ConnectionId, user: Option<Arc<User>>) {
        let client = self.connections.open(id).and_then(|connection| connection.client());
        if !client.is_some_and(|client| client.takes_result(user.is_none())) {
            return;
        }
        self.connections.set_time(now);
        match user.ok_or(AUTHORIZATION).and_then(|user| Ok((self.check_user(id, &user)?, user))) {
            Ok((space, user)) => {
                let policy = self.policies.of(user);
                self.apply_policy(id, space, policy);
                self.sweep();
                self.receive(now, id, &[]);
            }
            Err(error) => self.expel(id, error),
        }
    }

    pub(super) fn admit_without_check(&mut self, now: Time, id: ConnectionId, user: Arc<User>) {
        self.connections.client_mut(id).request_check();
        self.take_login(id);
        self.admit(now, id, Some(user));
    }

    /// Ends a client's connection with this `-ERR`, and with it everything that depends on its rights.
    pub fn expel(&mut self, id: ConnectionId, error: &'static str) {
        if self.connections.get(id).is_some() {
            self.connections.expel(id, error);
            self.sweep();
        }
    }

    /// Like [`expel`](Self::expel), but without an error message.
    pub fn withdraw(&mut self, id: ConnectionId, reason: &'static str) {
        if self.connections.open(id).is_some_and(|connection| connection.client().is_some()) {
            self.connections.client_mut(id).end_login();
            self.close(id, reason);
        }
    }

    /// Returns the account in which a client may be this user.
    fn check_user(&self, id: ConnectionId, user: &User) -> Result<Space, Violation> {
        let client = self.connections.client(id);
        let space = match user.role {
            Role::System => Space::System,
            _ if user.account.is_empty() => Space::GLOBAL,
            _ => self.accounts.configured(&user.account).ok_or(AUTHORIZATION)?,
        };
        let is_first_login = client.user().is_none();
        let is_too_few = |most: usize| most == 0 || most < client.subscription_count();
        if !is_first_login && space != client.space {
            Err(AUTHORIZATION)
        } else if is_first_login
            && !user.is_internal
            && self.account_limits.is_full(Category { space, ..client.category() })
        {
            Err(ACCOUNT_IS_FULL)
        } else if user.max_subscriptions.is_some_and(is_too_few) {
            Err(TOO_MANY_SUBSCRIPTIONS)
        } else if user.expires.is_some_and(|expires| expires <= self.connections.now()) {
            Err(EXPIRED)
        } else {
            Ok(space)
        }
    }

    fn apply_policy(&mut self, id: ConnectionId, space: Space, policy: Arc<Policy>) {
        let client = self.connections.client(id);
        let old_max_payload = client.limits(self.limits()).max_payload;
        let has_changed = client.policy.as_ref().is_some_and(|old| !old.grants_the_same(&policy));
        let may_publish_otherwise = (client.policy.as_ref())
            .is_some_and(|old| old.user.permissions.publish != policy.user.permissions.publish);
        // A leaf's other side learns its permissions only in a handshake.
        let needs_handshake = has_changed && client.leaf.is_some();
        // The other side of a leaf connection ends a pull only if its inbox has no subscriber.
        if may_publish_otherwise && !needs_handshake && self.loses_remote_pull(id, &policy) {
            return self.connections.close(id, PERMISSIONS_CHANGED);
        }
        let client = self.connections.client_mut(id);
        let old = client.policy.replace(Arc::clone(&policy));
        client.space = space;
        client.complete_login();
        if has_changed {
            client.responses = Responses::default();
            self.end_denied_messages(id);
        }
        if may_publish_otherwise {
            self.end_withheld_responses(id, &policy);
            self.end_denied_requests(id, &policy);
        }
        // The pulls and requests that the new permissions still allow go on.
        if needs_handshake {
            self.drop_held_messages(id);
            return self.connections.close(id, PERMISSIONS_CHANGED);
        }
        self.end_denied_subscriptions(id);
        let client = self.connections.client(id);
        if client.takes_info() && client.limits(self.limits()).max_payload != old_max_payload {
            self.connections.write_info(&self.identity, id);
        }
        let first_ping =
            self.connections.now() + self.connections.terms_of(&self.identity, id).ping_interval;
        self.connections.set_timer(id, Some(first_ping));
        if self.connections[id].leaf().is_some() {
            self.continue_handshake(id);
        } else {
            self.report_login(id);
        }
        if old.is_none() {
            self.connections.write_ok(id);
        }
        for (target, message) in self.connections[id].withheld.take() {
            self.forwarding().release(id, &target, &message);
        }
        let undecided = self.holds.take_undecided(self.connections.key(id));
        self.release(undecided);
        self.connections.wake(id);
    }

    /// A reload that gives the account a callout can also deny a subscription, without a change of the user.
    fn end_denied_subscriptions(&mut self, id: ConnectionId) {
        let client = self.connections.client(id);
        let mut denied = Vec::new();
        for (sid, &subscription) in &client.subscriptions {
            let Key { subject, queue, .. } =
                &self.table.entries[self.table.subscriptions[subscription].entry].key;
            if !self.gate().allows_subscription(client, subject, queue) {
                let text =
                    format!("{} (sid {})", subscription_violation(subject, queue), quoted(sid));
                denied.push((subscription, text));
            }
        }
        for (subscription, text) in denied {
            self.connections.deny(&self.accounts, id, &text);
            self.subscriptions().unsubscribe(subscription);
        }
    }

    /// Applies new settings, and has the credentials of every client checked again.
    ///
    /// A client that has left cannot be checked. Its pulls, requests and held messages go on only if `is_unchanged`
    /// holds for the names of its account and its user.
    pub fn reconfigure(
        &mut self,
        identity: Identity,
        limits: Limits,
        is_unchanged: impl Fn(&str, &str) -> bool,
    ) {
        let old = &self.identity;
        let is_news = identity.advertise != old.advertise
            || identity.websocket != old.websocket
            || identity.leaves.advertise != old.leaves.advertise
            || limits.max_payload != self.limits().max_payload;
        self.identity = identity;
        self.connections.set_limits(limits);
        if is_news {
            self.connections.advertise(&self.identity, &self.accounts);
        }
        self.configure_accounts();
        self.request_checks(|_| true, is_unchanged);
        let mut counted = 0;
        for id in self.connections.client_ids() {
            let client = self.connections.client(id);
            let is_counted = !client.is_internal() && client.leaf.is_none();
            counted += usize::from(is_counted);
            if is_counted && counted > self.limits().max_connections {
                self.connections.fail(id, TOO_MANY_CLIENTS);
            } else if client.subscription_count() > client.limits(self.limits()).max_subscriptions {
                self.connections.fail(id, TOO_MANY_SUBSCRIPTIONS);
            }
        }
        self.sweep();
    }

    /// Has the credentials of the clients in these accounts checked again. `is_unchanged` decides about those that
    /// have left, as in [`reconfigure`](Self::reconfigure).
    pub fn recheck(&mut self, accounts: &[String], is_unchanged: impl Fn(&str, &str) -> bool) {
        let mut spaces: Vec<_> =
            accounts.iter().filter_map(|name| self.accounts.known(name)).collect();
        if spaces.is_empty() {
            return;
        }
        spaces.sort_unstable();
        // A client has no account before its login.
        let is_meant =
            |space: Option<Space>| space.is_some_and(|space| spaces.binary_search(&space).is_ok());
        self.request_checks(is_meant, is_unchanged);
        self.sweep();
    }

    /// `is_meant` gets the account of a client, or `None` if its first login is being checked.
    fn request_checks(
        &mut self,
        is_meant: impl Fn(Option<Space>) -> bool,
        is_unchanged: impl Fn(&str, &str) -> bool,
    ) {
        for id in self.connections.client_ids() {
            let client = self.connections.client(id);
            let space = client.user().map(|_| client.space);
            if (space.is_some() || !client.awaits_connect()) && is_meant(space) {
                self.connections.request_check(id);
            }
        }
        let ended = self.departures.take(|Departure { space, name, .. }| {
            is_meant(Some(*space)) && !is_unchanged(self.accounts.public_name(*space), name)
        });
        self.end_departures(ended);
        self.revocations.note_check(self.connections.now());
    }
}
