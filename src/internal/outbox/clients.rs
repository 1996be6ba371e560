//! The commands for the NATS connection for clients.

use alloc::vec::Vec;
use core::mem::swap;

use bytes::Bytes;

use super::Outbox;
use crate::command::{ClientCommand, Command};
use crate::event::ClientMessage;
use crate::ids::ByteCount;
use crate::ids::{GroupId, RequestId};
use crate::internal::client_link::{
    ClientLink, FIRST_CLIENT_REQUEST, NotSent, REQUEST_BITS, Route, Subscription,
};
use crate::internal::response::Response;

impl Outbox {
    /// Adds the connection of a further account, which is like that of the global one.
    pub(crate) fn add_account(&mut self, name: &str, domain: &str) {
        self.parked.resize_with(self.parked.len().max(1), ClientLink::default);
        let mut link = ClientLink::default();
        (link.number, link.name) = (self.parked.len(), name.into());
        link.enable(true, domain);
        self.accounts.insert(name.into(), link.number);
        self.parked.push(link);
    }

    /// Makes [`clients`](Self::clients) the connection of an account. The counters and the cache
    /// belong to the node, and stay.
    pub(crate) fn select_account(&mut self, number: usize) {
        let current = self.clients.number;
        if let Ok([old, new]) = self.parked.get_disjoint_mut([current, number]) {
            swap(&mut self.clients.counters, &mut new.counters);
            swap(&mut self.clients.recent, &mut new.recent);
            swap(&mut self.clients, old);
            swap(&mut self.clients, new);
        }
    }

    /// The connection of an account, whether or not it is selected.
    pub(crate) fn link(&self, number: usize) -> &ClientLink {
        self.parked.get(number).filter(|_| number != self.clients.number).unwrap_or(&self.clients)
    }

    /// The connections of all accounts.
    pub(crate) fn links(&self) -> impl Iterator<Item = &ClientLink> {
        (0..self.parked.len().max(1)).map(|number| self.link(number))
    }

    /// The number of an account; zero also for one without a connection.
    pub(crate) fn account_number(&self, name: &str) -> usize {
        self.accounts.get(name).copied().unwrap_or(0)
    }

    /// Queues the response to a request that the node made for a NATS client.
    pub(super) fn answer_client(&mut self, id: RequestId, response: Response) {
        let number = ((id.get() - FIRST_CLIENT_REQUEST) >> REQUEST_BITS) as usize;
        let parked = self.parked.get_mut(number).filter(|_| number != self.clients.number);
        self.answered.extend(parked.as_ref().filter(|it| it.answers.is_empty()).map(|_| number));
        parked.unwrap_or(&mut self.clients).answers.push_back((id, response));
    }

    pub(crate) fn push_for_clients(&mut self, command: ClientCommand) {
        self.push(Command::Client(match self.clients.number {
            0 => command,
            number => ClientCommand::ForAccount(number as u32, command.into()),
        }));
    }

    /// Replaces the subscriptions of a route. They outlast a lost connection, and end when the
    /// route's group is closed.
    pub(crate) fn set_client_subscriptions(&mut self, route: Route, wanted: Vec<Subscription>) {
        if !self.clients.enabled {
            return;
        }
        let link = &mut self.clients;
        let translate = |(subject, queue): Subscription| {
            link.in_domain(subject).map(move |subject| (subject, queue.clone()))
        };
        let mut wanted: Vec<Subscription> = wanted.into_iter().flat_map(translate).collect();
        wanted.sort_unstable();
        wanted.dedup();
        let before = link.subscriptions.remove(&route).unwrap_or_default();
        for subscription in wanted.iter().filter(|one| before.binary_search(one).is_err()) {
            self.change_subscription(route, subscription.clone(), true);
        }
        for subscription in before.into_iter().filter(|one| wanted.binary_search(one).is_err()) {
            self.change_subscription(route, subscription, false);
        }
        match route {
            Route::DirectGet(group) if wanted.is_empty() => _ = self.direct_gets.remove(&group),
            Route::DirectGet(group) => _ = self.direct_gets.insert(group),
            _ => {}
        }
        if !wanted.is_empty() {
            self.clients.subscriptions.insert(route, wanted);
        }
    }

    /// Adds a route to a subscription, or removes it. Routes with the same subject and queue group
    /// share one subscription on the server.
    fn change_subscription(&mut self, route: Route, (subject, queue): Subscription, add: bool) {
        let mut routes = self.clients.routes.remove(&subject).unwrap_or_default();
        routes.retain(|(other, group)| (*other, group) != (route, &queue));
        let shared = routes.iter().any(|(_, group)| *group == queue);
        if add {
            routes.push((route, queue.clone()));
        }
        if !routes.is_empty() {
            self.clients.routes.insert(&subject, routes);
        }
        if !shared && (self.is_of_worker || self.clients.max_payload.is_some()) {
            self.push_for_clients(match add {
                true => ClientCommand::Subscribe { subject, queue },
                false => ClientCommand::Unsubscribe { subject, queue },
            });
        }
    }

    /// Queues a worker's command for clients. Its subscriptions become routes of this outbox.
    pub(crate) fn push_for_worker(&mut self, worker: u8, command: ClientCommand) {
        let (account, inner) = match &command {
            ClientCommand::ForAccount(number, inner) => (*number as usize, &**inner),
            other => (0, other),
        };
        let (ClientCommand::Subscribe { subject, queue }
        | ClientCommand::Unsubscribe { subject, queue }) = inner
        else {
            return self.push(Command::Client(command));
        };
        let (entry, add) = (
            ((subject.clone(), queue.clone()), worker),
            matches!(inner, ClientCommand::Subscribe { .. }),
        );
        self.select_account(account);
        self.change_subscription(Route::Worker(worker), entry.0.clone(), add);
        match add {
            true => self.clients.of_workers.insert(entry),
            false => self.clients.of_workers.remove(&entry),
        };
        self.select_account(0);
    }

    /// Ends the subscriptions of a closed group.
    pub(super) fn forget_client_subscriptions(&mut self, group: GroupId) {
        let selected = self.clients.number;
        for route in [Route::Publish, Route::DirectGet, Route::Consumer, Route::Source] {
            let number = self.links().position(|link| link.serves(route(group)));
            self.select_account(number.unwrap_or(selected));
            self.set_client_subscriptions(route(group), Vec::new());
        }
        self.select_account(selected);
    }

    /// Records the state of the connection, and issues all subscriptions on a new one.
    pub(crate) fn set_client_connection(&mut self, max_payload: Option<u64>) {
        self.clients.max_payload = max_payload;
        (self.clients.room, self.clients.credits) = (None, None);
        if max_payload.is_some() && !self.is_of_worker {
            let mut all: Vec<_> = self.clients.subscriptions.values().flatten().cloned().collect();
            all.extend(self.clients.of_workers.iter().map(|(it, _)| it.clone()));
            all.sort_unstable();
            all.dedup();
            for (subject, queue) in all {
                self.push_for_clients(ClientCommand::Subscribe { subject, queue });
            }
        }
    }

    /// Publishes a message to NATS clients. A message that is not sent is counted.
    pub(crate) fn publish_to_clients(&mut self, message: ClientMessage) -> Result<(), NotSent> {
        if self.clients.looped_subjects.contains(&message.subject) {
            self.clients.looped.push_back(message);
            return Ok(());
        }
        self.admit_to_clients(&message)?;
        let size = message.size();
        self.push_for_clients(ClientCommand::Publish(message));
        self.use_room(size);
        Ok(())
    }

    /// Like [`publish_to_clients`](Self::publish_to_clients), for a response, which a stream may capture too.
    pub(crate) fn respond_to_client(&mut self, response: ClientMessage) -> Result<(), NotSent> {
        self.clients.offer_to_streams(&response.subject, &response);
        self.publish_to_clients(response)
    }

    /// Sends a message to an inbox under its stored subject. Leaf connections only. A message that
    /// is not sent is counted.
    pub(crate) fn deliver_to_client(
        &mut self,
        (to, queue): Subscription,
        message: ClientMessage,
    ) -> Result<(), NotSent> {
        if self.clients.looped_subjects.contains(&to) {
            // As a NATS server passes a delivery to a leaf.
            let reply = [&message.reply[..], b"@", &message.subject].concat().into();
            self.clients.looped.push_back(ClientMessage { subject: to, reply, ..message });
            return Ok(());
        }
        let message = self.clients.shorten(message);
        let admitted = self.admit_to_clients(&message);
        self.clients.counters.undeliverable += u64::from(admitted == Err(NotSent::TooLarge));
        admitted?;
        let size = message.size();
        self.push_for_clients(ClientCommand::Deliver { to, queue, message });
        self.use_room(size);
        Ok(())
    }

    /// Whether a large message may be read for an inbox. If it lacks only a credit, asks for that.
    pub(crate) fn may_send_large(&mut self, inbox: &Bytes, bytes: u64) -> bool {
        let Some(credits) = &mut self.clients.credits else { return self.clients.has_room() };
        if credits.has(inbox) {
            return true;
        }
        if credits.ask(inbox) {
            let ask = ClientCommand::AskForCredit(inbox.clone(), ByteCount::new(bytes));
            self.push_for_clients(ask);
        }
        false
    }

    /// Notes that the read of a large message for an inbox has begun.
    pub(crate) fn spend_credit(&mut self, inbox: &Bytes) {
        if let Some(credits) = &mut self.clients.credits {
            credits.spend(inbox);
        }
    }

    fn use_room(&mut self, bytes: u64) {
        let Some(room) = self.clients.room.as_mut().filter(|room| **room > 0) else { return };
        *room = room.saturating_sub(bytes);
        if *room == 0 {
            self.push_for_clients(ClientCommand::RoomUsed);
        }
    }

    fn admit_to_clients(&mut self, message: &ClientMessage) -> Result<(), NotSent> {
        let counters = &mut self.clients.counters;
        let (counter, result) = match self.clients.max_payload {
            None => (&mut counters.unconnected, Err(NotSent::Disconnected)),
            Some(max) if message.size() > max => (&mut counters.oversized, Err(NotSent::TooLarge)),
            Some(_) => (&mut counters.sent, Ok(())),
        };
        *counter += 1;
        result
    }
}
