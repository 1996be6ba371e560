//! Ends what a client has begun when its right to that ends: held messages, open requests and pulls.
//!
//! Invariant: none of them outlasts a right on which it depends.

use std::collections::BTreeSet;
use std::mem::take;
use std::ops::RangeInclusive;

use jetwake::event::ClientEvent;

use super::Router;
use crate::ConnectionId;
use crate::accounts::Space;
use crate::connection::ConnectionKey;
use crate::connections::Wait;
use crate::departures::Departure;
use crate::frame::Frame;
use crate::gate::Obstacle;
use crate::policy::Policy;
use crate::pullers::Puller;
use crate::replies::OpenRequest;

impl Router {
    /// Ends the pulls with this number on the local node, and those that a leader passes on later.
    pub(super) fn revoke_pulls(&mut self, space: Space, puller: u64) {
        self.revocations.add(self.connections.now(), space, puller);
        self.count_pulls();
        self.end_pulls_on_node(space, puller..=puller);
    }

    pub(super) fn end_pulls_on_node(&mut self, space: Space, pullers: RangeInclusive<u64>) {
        self.send_to_node(space, |queue| queue.push(ClientEvent::RevokePulls(pullers), 0));
    }

    fn revoke_everywhere(&mut self, space: Space, puller: &Puller) {
        self.broadcast(&Frame::RevokePulls(space, puller.number));
        self.revoke_pulls(space, puller.number);
    }

    /// Ends the pulls and the requests that a client's new permissions to publish deny.
    pub(super) fn end_denied_requests(&mut self, id: ConnectionId, policy: &Policy) {
        let key = self.connections.key(id);
        let client = self.connections.client_mut(id);
        let (space, has_imported) = (client.space, client.has_imported);
        if let Some(puller) = client.puller.take_if(|puller| !puller.is_allowed_by(policy)) {
            self.revoke_everywhere(space, &puller);
        }
        if has_imported {
            let has_ended = |request: &&OpenRequest| {
                request.terms.sender == Some(key)
                    && !policy.allows_publish(request.passage.published_subject())
            };
            self.end_requests(self.replies.all().filter(has_ended).cloned().collect());
        }
    }

    /// Drops the held messages that a client's new user may not send. The client may have left by their release.
    pub(super) fn end_denied_messages(&mut self, id: ConnectionId) {
        if !self.has_held_messages() {
            return;
        }
        let (sender, mut holds) = (Some(self.connections.key(id)), take(&mut self.holds));
        let denied = holds.take_ended(|held| {
            held.publisher() == sender
                && self.gate().clear_held(held).is_err_and(|why| why == Obstacle::Denied)
        });
        self.holds = holds;
        for held in denied {
            self.stop_held(held, Obstacle::Denied);
        }
        self.resume_after_discard();
    }

    /// Drops all held messages of a connection.
    pub(super) fn drop_held_messages(&mut self, id: ConnectionId) {
        let sender = Some(self.connections.key(id));
        self.holds.take_ended(|message| message.publisher() == sender);
        self.resume_after_discard();
    }

    /// Drops the withheld messages for which a client may no longer ask.
    pub(super) fn end_withheld_responses(&mut self, id: ConnectionId, policy: &Policy) {
        let key = self.connections.key(id);
        for (target, held) in self.connections[id].withheld.take() {
            let puller = self.connections.client(id).puller.as_ref();
            let has_ended = match held.request_of(key) {
                Some(subject) => !policy.allows_publish(subject),
                None => puller.is_some_and(|puller| puller.has_lost(policy, held.envelope().reply)),
            };
            if !has_ended {
                self.connections[id].withheld.push(target, held);
            }
        }
    }

    /// Ends what a closed client has begun if it has lost its rights, and otherwise remembers whose that is.
    pub(super) fn note_departure(&mut self, id: ConnectionId) {
        let (key, may_be_held) = (self.connections.key(id), self.has_held_messages());
        let client = self.connections.client_mut(id);
        let puller = client.puller.take();
        let has_begun_any = puller.is_some() || client.has_imported || may_be_held;
        let Some(user) = client.user().filter(|_| has_begun_any) else { return };
        let (name, expires) = (user.name.as_str().into(), user.expires);
        let departure = Departure { key, space: client.space, name, expires, puller };
        let ended = match client.has_lost_rights() {
            true => vec![departure],
            false => self.departures.add(departure),
        };
        self.end_departures(ended);
    }

    /// Ends what these clients have begun.
    pub(super) fn end_departures(&mut self, departures: Vec<Departure>) {
        if departures.is_empty() {
            return;
        }
        let mut numbers = BTreeSet::new();
        for Departure { key, space, puller, .. } in departures {
            numbers.insert(key.number);
            if let Some(puller) = puller {
                self.revoke_everywhere(space, &puller);
            }
        }
        let is_theirs =
            |sender: Option<ConnectionKey>| sender.is_some_and(|key| numbers.contains(&key.number));
        self.holds.take_ended(|message| is_theirs(message.publisher()));
        let ended = self.replies.all().filter(|request| is_theirs(request.terms.sender));
        self.end_requests(ended.cloned().collect());
        self.resume_after_discard();
    }

    /// No hold may be left whose end would let the stalled senders go on.
    fn resume_after_discard(&mut self) {
        if !self.has_held_messages() {
            self.connections.resume(Wait::Holds);
        }
    }

    /// Ends requests that have crossed into another account. The client of a pull learns of that.
    pub(super) fn end_requests(&mut self, requests: Vec<OpenRequest>) {
        for request in requests {
            let original = self.replies.original(&request.reply());
            self.subscriptions().close_request(request.id);
            if let Some(client) = request.terms.puller() {
                self.ask_to_pull_again(client, original.as_deref().unwrap_or(&request.reply()));
            }
        }
    }
}
