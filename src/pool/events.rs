//! Passes each event of the driver to the shards that it concerns.

use super::Pool;
use super::job::Input;
use crate::canary::inject_bug;
use crate::event::{ClientEvent, Event, Request, Task};
use crate::exchange::{PeerMessage, ToShard};
use crate::groups::siblings::HOME;
use crate::internal::client_link::Route;
use crate::stream::header_field;

/// The weight of the queued events at which the workers handle them without waiting for a round.
const MAX_QUEUED: u64 = 32 << 20;
/// The weight of an event besides its message.
const OVERHEAD: u64 = 256;

/// The number of an event's account, and the event itself.
fn in_account(event: &ClientEvent) -> (usize, &ClientEvent) {
    match event {
        ClientEvent::OfAccount(number, inner) => (*number as usize, inner),
        other => (0, other),
    }
}

fn message_bytes(event: &Event) -> usize {
    match event {
        Event::Client(event) => match in_account(event).1 {
            ClientEvent::Message(it) => it.subject.len() + it.header.len() + it.payload.len(),
            _ => 0,
        },
        Event::Request { request, .. }
        | Event::Submit { request, .. }
        | Event::Relay { task: Task::Request(request), .. } => match request {
            Request::Publish { subject, header, payload } => {
                subject.len() + header.len() + payload.len()
            }
            _ => 0,
        },
        _ => 0,
    }
}

impl Pool {
    /// Handles an event other than a peer's message, and takes its contents.
    #[inline]
    pub(crate) fn handle(&mut self, event: &mut Event) {
        if self.workers.is_empty() {
            return self.home.handle(event);
        }
        self.make_room(message_bytes(event));
        self.route(core::mem::replace(event, Event::DeadlineReached));
    }

    /// Handles a peer's message, or returns it if no shard subscribes to its subject.
    pub(crate) fn receive(&mut self, message: PeerMessage) -> Option<PeerMessage> {
        if self.workers.is_empty() {
            return self.home.receive(message);
        }
        self.make_room(message.payload.len());
        let (now, mut is_taken) = (self.home.groups.now, false);
        if let number @ 1.. = self.subscriber(&message.subject) {
            self.workers[number - 1].push(now, Input::Peer(message));
            return None;
        }
        if self.home.relay.listens_to(&message.subject) {
            let concerns = crate::relay::concerns(&message.payload);
            for worker in &mut self.workers {
                if concerns(&worker.shard.relay, &worker.shard.groups) {
                    worker.push(now, Input::Peer(message.clone()));
                    is_taken = true;
                }
            }
        }
        if is_taken { None } else { self.home.receive(message) }
    }

    fn make_room(&mut self, bytes: usize) {
        if self.queued >= MAX_QUEUED {
            self.catch_up();
        }
        self.queued += OVERHEAD + bytes as u64;
    }

    fn send(&mut self, number: usize, mut event: Event) {
        match number {
            HOME => self.home.handle(&mut event),
            _ => self.workers[number - 1].push(self.home.groups.now, event.into()),
        }
    }

    fn send_to_workers(&mut self, event: &Event) {
        (1..=self.workers.len()).for_each(|number| self.send(number, event.clone()));
    }

    fn route(&mut self, mut event: Event) {
        let (now, mut to) = (self.home.groups.now, HOME);
        if let Event::Client(event) = &event
            && self.follow_interest(event)
        {
            return;
        }
        match &mut event {
            Event::Client(_) => to = self.route_of_client(&event),
            Event::Submit { id, group, request } => {
                to = self.of_group(*group).groups.siblings.number;
                // A repeated id is a misuse from now on.
                self.shard_mut(to).groups.out.submitted.insert(*id, *group, request);
            }
            Event::Request { group, .. }
            | Event::Opened { group, .. }
            | Event::WriteFailed { group, .. }
            | Event::StoreFailed { group, .. }
            | Event::Applied { group, .. }
            | Event::SnapshotTaken { group, .. }
            | Event::Machine { group, .. }
            | Event::CompactLog(group)
            | Event::Corrupt { group, .. } => to = self.of_group(*group).groups.siblings.number,
            Event::Relay { to: address, .. } => {
                to = self.of_address(address).groups.siblings.number;
            }
            Event::Loaded { load, .. }
            | Event::Read { load, .. }
            | Event::Summaries { load, .. }
            | Event::PageRead { load, .. }
            | Event::IndexLoaded { load, .. }
            | Event::MessagesLost { load, .. }
            | Event::SnapshotLoaded { load, .. }
            | Event::LoadFailed { load, .. } => {
                let mut workers = self.workers.iter_mut();
                let found =
                    workers.find_map(|it| Some((it.number(), it.numbering.loads.remove(load)?)));
                (to, *load) = found.unwrap_or((HOME, *load));
            }
            Event::Written { .. }
            | Event::WrittenAhead(_)
            | Event::Stored { .. }
            | Event::StoredAhead(_)
            | Event::StoreSynced { .. } => {
                for worker in &mut self.workers {
                    let own = worker.numbering.complete(&event);
                    inject_bug!(
                        self.home.groups.config.limits,
                        ShardTakesNodeIds,
                        own = matches!(event, Event::Written { .. }).then(|| event.clone()).or(own)
                    );
                    own.into_iter().for_each(|own| worker.push(now, own.into()));
                }
            }
            Event::DeadlineReached => {
                self.deliver_delayed();
                for worker in &mut self.workers {
                    if worker.deadline.is_some_and(|(time, _)| time <= now) {
                        worker.push(now, Event::DeadlineReached.into());
                    }
                }
            }
            Event::ServersNamed(names) => {
                names.extend(self.workers.iter().flat_map(|it| it.shard.groups.member_names()));
            }
            _ => self.send_to_workers(&event),
        }
        self.send(to, event);
    }

    /// Keeps the clients' subscriptions up to date. Returns whether that completes the event.
    fn follow_interest(&mut self, event: &ClientEvent) -> bool {
        let (account, event) = in_account(event);
        let change = match event {
            ClientEvent::Interest { subject, queue, present } => Some((subject, queue, *present)),
            ClientEvent::Connected { .. } | ClientEvent::Disconnected => None,
            _ => return false,
        };
        if !self.home.groups.out.clients.enabled || self.home.jetstream.link(account).is_none() {
            return false;
        } else if self.workers.iter().any(|it| it.shard.jetstream.link(account).is_none()) {
            self.catch_up();
        }
        self.interest.change(account, &mut self.home, &mut self.workers, |all| match change {
            Some((subject, queue, present)) => all.set(subject, queue.clone(), present),
            None => *all = Default::default(),
        });
        let Some((subject, ..)) = change else { return false };
        let (now, news) = (self.home.groups.now, || ToShard::Interest(account, subject.clone()));
        self.workers.iter_mut().for_each(|worker| worker.push(now, Input::Message(news())));
        self.home.hear(news());
        true
    }

    /// Returns one shard that a client's event concerns, and sends copies to any others.
    fn route_of_client(&mut self, event: &Event) -> usize {
        let Event::Client(of_client) = event else { return HOME };
        let (account, subject) = match in_account(of_client) {
            (account, ClientEvent::Message(message)) => {
                let begins_batch = header_field(&message.header, "Nats-Batch-Sequence")
                    .is_some_and(|it| it == b"1");
                self.new_batches += usize::from(begins_batch);
                (account, &message.subject)
            }
            (account, ClientEvent::Discarded { subject, .. }) => (account, subject),
            _ => {
                self.send_to_workers(event);
                return HOME;
            }
        };
        let link = self.home.groups.out.link(account);
        link.routes(subject, &mut self.routes);
        let mut kept = self.routes.iter().any(|it| !matches!(it, Route::Worker(_))).then_some(HOME);
        while let Some(route) = self.routes.pop() {
            match (route, kept) {
                (Route::Worker(number), None) => kept = Some(number.into()),
                (Route::Worker(number), Some(_)) => self.send(number.into(), event.clone()),
                _ => {}
            }
        }
        kept.unwrap_or(HOME)
    }
}
