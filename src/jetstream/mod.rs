//! JetStream on top of a node's groups: the API, gets, backups, delivery, retention, mirrors and
//! sources.
//!
//! Invariant: each part owns its state and calls only lower parts. From the lowest, these are
//! `link`, `get`, `backup`, `delivery`, `sourcing`, `retention` and `api`. A part returns work for a
//! higher one as a value, which this module passes on. `accounts` has all parts once for each account.
//!
//! An event only marks work as due. The parts [run](Accounts::run) when the driver polls, before the
//! groups flush their proposals, so a batch of events shares log records.

mod accounts;
mod agenda;
pub(crate) mod api;
mod backup;
mod delivery;
mod get;
mod link;
mod parts;
mod retention;
mod sourcing;

use alloc::string::String;
use alloc::vec::Vec;

pub(crate) use self::accounts::Accounts;
pub use self::api::refusal_without_jetstream;
use self::api::{Api, note_held, subscribe_to_api};
pub(crate) use self::link::Subscriptions;
use self::link::{Hop, Link, as_captured, in_account, refuse_discarded, send_notice};
use self::parts::Parts;
use self::sourcing::Post;
use crate::cluster::assignments::Change;
use crate::command::ClientCommand;
use crate::event::{ClientEvent, ClientMessage};
use crate::exchange::{ToCoordinator, ToShard};
use crate::groups::Groups;
use crate::groups::siblings::{owns, pass_on};
use crate::ids::{GroupId, PeerId};
use crate::internal::client_link::{API, INBOX, Route};
use crate::ledger::Part;
use crate::options::ServerOptions;
use crate::stream::Trace;
use crate::time::Time;
use crate::wake::{Wake, earliest};
use crate::wire::control::{Channel, Control, LetterOffer, LetterReceipt, Notice};

/// The state of one account's JetStream on one node.
#[derive(Debug)]
struct JetStream {
    api: Api,
    parts: Parts,
    /// A buffer for the routes of one message.
    routes: Vec<Route>,
}

impl JetStream {
    fn new(account: &str, number: usize) -> Self {
        let parts = Parts::new(Link::new(account, number));
        Self { api: Api::default(), parts, routes: Vec::new() }
    }

    const fn link(&self) -> &Link {
        &self.parts.link
    }

    /// Starts to serve NATS clients if the options ask for it, unless it has started already.
    fn start(&mut self, groups: &mut Groups) {
        if self.parts.link.start(groups) {
            subscribe_to_api(groups, &self.parts.link);
            groups.listen(Channel::Service);
            if groups.meta.is_some() {
                groups.listen(Channel::Backup);
            }
            self.api.schedule_hand_over(groups);
            groups.ids().for_each(|id| self.api.note(groups, id));
        }
    }

    /// Brings a consumer's live info up to date, if this node delivers its messages.
    fn refresh_consumer(&mut self, groups: &mut Groups, id: GroupId) {
        self.parts.delivery.refresh_consumer(groups, &mut self.parts.link, id);
    }

    /// Handles an event of the connection for clients.
    fn handle(&mut self, groups: &mut Groups, event: ClientEvent) {
        // A server without clients has tags and a capacity too.
        if !groups.out.clients.enabled && !matches!(event, ClientEvent::Capacity(_)) {
            return;
        }
        match event {
            ClientEvent::Connected { max_payload } => {
                self.set_connection(groups, Some(max_payload))
            }
            ClientEvent::Disconnected => self.set_connection(groups, None),
            ClientEvent::Message(message) => {
                groups.out.clients.counters.received += 1;
                self.route_client_message(groups, message);
            }
            ClientEvent::Interest { subject, queue, present } => {
                let interest = &mut self.parts.link.interest;
                let before = interest.bytes();
                interest.set(&subject, queue, present);
                groups.memory.count(Part::Subscriptions, before, interest.bytes());
                self.hear(groups, ToShard::Interest(self.parts.link.number, subject));
            }
            ClientEvent::Discarded { subject, reply } => refuse_discarded(groups, &subject, &reply),
            ClientEvent::LongAckSubjects(are_long) => {
                self.parts.link.long_ack_subjects = are_long;
                self.parts.delivery.renew_subjects();
            }
            ClientEvent::TrafficAccount(name) => groups.out.traffic_account = name,
            ClientEvent::GlobalNeedsStream(needs) => groups.out.clients.global_needs_stream = needs,
            ClientEvent::ServeAccounts(_)
            | ClientEvent::EnabledAccounts(_)
            | ClientEvent::Quotas(_)
            | ClientEvent::Tiers(_)
            | ClientEvent::Standalone
            | ClientEvent::Holds(..)
            | ClientEvent::OfAccount(..) => {}
            ClientEvent::Importing(is_importing) => {
                groups.out.clients.is_importing = is_importing;
                self.parts.delivery.restart_inactivity(groups);
            }
            ClientEvent::Stopping => self.parts.delivery.stop(groups, &mut self.parts.link),
            ClientEvent::RevokePulls(pullers) => {
                self.parts.delivery.revoke_pulls(groups, &mut self.parts.link, &pullers);
            }
            ClientEvent::Congested(congested) => {
                self.parts.link.congested = congested;
                if !congested {
                    self.resume_output(groups);
                }
            }
            ClientEvent::InterestCongested { subject, queue, congested } => {
                self.parts.link.interest.set_congested(&subject, queue, congested);
                if !congested {
                    self.resume_output(groups);
                }
            }
            ClientEvent::InterestBlocked { subject, queue, blocked } => {
                self.parts.link.interest.set_blocked(&subject, queue, blocked);
                if !blocked {
                    self.resume_output(groups);
                }
            }
            ClientEvent::Room(bytes) => {
                let shards = groups.siblings.workers.max(1) as u64;
                groups.out.clients.room = Some(bytes.get().div_ceil(shards));
                if groups.out.clients.credits.take().is_some() {
                    self.parts.delivery.resume();
                }
                self.parts.delivery.use_new_room(groups);
                self.parts.gets.start_reads(groups, &mut self.parts.link);
            }
            ClientEvent::Rationed | ClientEvent::Credit(_) => {
                let clients = &mut groups.out.clients;
                if let ClientEvent::Credit(inbox) = event {
                    let Some(credits) = &mut clients.credits else { return };
                    credits.grant(groups.now, inbox);
                } else {
                    (clients.room, clients.credits) = (Some(0), Some(Default::default()));
                }
                self.parts.delivery.resume();
                self.parts.delivery.use_new_room(groups);
                self.parts.gets.retry_large(&groups.out);
                self.parts.gets.start_reads(groups, &mut self.parts.link);
            }
            ClientEvent::SystemAccount(exists) => groups.out.has_system_account = exists,
            ClientEvent::MaxMessage(bytes) => {
                let limits = &mut groups.config.limits;
                let most = limits.message_ceilings().map(|(_, ceiling)| ceiling);
                limits.message = most.into_iter().fold(bytes, Ord::min);
                groups.memory.derive_limits(limits);
            }
            ClientEvent::CanHold => groups.out.can_hold = true,
            ClientEvent::DeferCommits => groups.common.defers_commits = true,
            ClientEvent::Held(name) => note_held(groups, &name),
            ClientEvent::Limits(new) => {
                let limits = &mut groups.config.limits;
                limits.batches = new.batches;
                limits.node_batches = new.node_batches;
                limits.batch_messages = new.batch_messages;
                limits.batch_time = new.batch_time;
                groups.memory.derive_limits(limits);
                groups.tell(ToCoordinator::Limit(new));
            }
            ClientEvent::ClusterName(name) => {
                groups.cluster.clone_from(&name);
                groups.tell(ToCoordinator::ClusterName(name));
            }
            ClientEvent::Capacity(server) => {
                groups.common.options.server.iter_mut().for_each(|own| own.clone_from(&server));
                groups.tell(ToCoordinator::Capacity(ServerOptions::clone(&server)));
            }
        }
    }

    /// Goes on with the deliveries, gets and backups that congestion has paused.
    fn resume_output(&mut self, groups: &mut Groups) {
        self.parts.delivery.resume();
        self.parts.gets.resume(groups, &mut self.parts.link);
        self.parts.transfers.wake();
    }

    fn set_connection(&mut self, groups: &mut Groups, max_payload: Option<u64>) {
        let Parts { link, gets, transfers, delivery, .. } = &mut self.parts;
        groups.out.set_client_connection(max_payload);
        groups.memory.count(Part::Subscriptions, link.interest.bytes(), 0);
        link.interest.clear();
        link.congested = false;
        delivery.connection_changed(groups);
        gets.resume(groups, link);
        transfers.interrupt_backups();
        self.api.schedule_hand_over(groups);
    }

    /// Passes a message to every route of this node that subscribes to its subject.
    fn route_client_message(&mut self, groups: &mut Groups, mut message: ClientMessage) {
        groups.out.clients.routes(&message.subject, &mut self.routes);
        groups.out.clients.counters.unrouted += u64::from(self.routes.is_empty());
        groups.out.clients.remove_domain(&mut message.subject);
        // No other replica has received a direct get.
        let is_get = |it: &[u8]| {
            it.strip_prefix(API.as_bytes()).is_some_and(|it| it.starts_with(b"DIRECT.GET."))
        };
        if self.routes.is_empty() && groups.out.can_hold && is_get(&message.subject) {
            return groups.out.push_for_clients(ClientCommand::Reroute(message));
        }
        if let [Route::Publish(group)] = self.routes[..]
            && self.parts.link.extend_fast_batch(groups, group, &mut message)
        {
            return self.routes.clear();
        }
        if !message.header.is_empty() {
            let is_publish = |route: &Route| matches!(route, Route::Publish(_));
            if !self.routes.iter().any(|it| is_publish(it) || matches!(it, Route::Worker(_))) {
                self.parts.link.report_hop(groups, Hop::of(groups, &message, None), None);
            }
            // A stream checks such a message without storing it. Nothing else may act on it.
            if Trace::of(&message.header) == Trace::Only {
                self.routes.retain(is_publish);
            }
        }
        self.pass_to_routes(groups, message);
    }

    fn pass_to_routes(&mut self, groups: &mut Groups, mut message: ClientMessage) {
        while let Some(route) = self.routes.pop() {
            let message = if self.routes.is_empty() {
                core::mem::take(&mut message)
            } else {
                message.clone()
            };
            let Parts { link, gets, transfers, delivery, sourcing, .. } = &mut self.parts;
            match route {
                Route::Api => self.api.handle_message(groups, &mut self.parts, message, None),
                Route::Publish(group) => {
                    let message = as_captured(groups, group, message);
                    link.handle_client_publish(groups, group, message)
                }
                Route::DirectGet(group) => gets.handle_direct_get(groups, link, group, message),
                Route::Consumer(group) => {
                    delivery.handle_message(groups, link, transfers, group, &message)
                }
                Route::Source(group) => sourcing.handle_message(groups, group, message),
                Route::Transfer => transfers.handle_message(groups, message),
                // The worker gets its own copy.
                Route::Worker(_) => {}
            }
        }
    }

    /// Passes a control message from this cluster to the part that it concerns.
    fn receive(&mut self, groups: &mut Groups, control: Control) {
        let Parts { link, transfers, sourcing, .. } = &mut self.parts;
        let sender = control.sender();
        match control {
            Control::Service(_, notice) => self.handle_notice(groups, sender, notice),
            Control::Line(_, Notice::Loop(message), mark) => {
                let Groups { now, me, config, out, .. } = groups;
                let post = &mut Post { now: *now, me: *me, limits: &config.limits, out };
                sourcing.handle_line(post, sender, mark, &message);
            }
            Control::Backup(_, id, stream, exchange) => {
                transfers.handle_exchange(groups, link, sender, (&id, &stream), exchange);
            }
            Control::Source(_, exchange, messages) => {
                sourcing.handle_exchange(groups, sender, exchange, messages);
            }
            // The coordinator subscribes to the other channels.
            _ => {}
        }
    }

    /// Handles those messages of the coordinator that concern an account.
    fn hear(&mut self, groups: &mut Groups, message: ToShard) {
        let Parts { link, retention, .. } = &mut self.parts;
        match message {
            ToShard::Interest(_, subject) => {
                self.parts.delivery.interest_changed(&subject);
                if self.parts.link.interest.has_congestion() {
                    self.resume_output(groups);
                }
                self.parts.transfers.wake();
            }
            ToShard::Committed(it) if it.account == link.account => {
                self.api.note_committed(groups, *it)
            }
            ToShard::Inquire(it) => {
                groups.tell(ToCoordinator::Found(api::inquire(groups, link, *it)))
            }
            ToShard::RestoreRefused(it, error) => backup::restore_refused(groups, link, *it, error),
            ToShard::Passed(_) => retention.barrier_passed(groups),
            ToShard::Advisory { subject, kind, fields } if groups.out.clients.enabled => {
                link.advise_operators(groups, subject, kind, fields)
            }
            _ => {}
        }
    }

    fn handle_notice(&mut self, groups: &mut Groups, sender: PeerId, notice: Notice) {
        let Parts { link, delivery, .. } = &mut self.parts;
        let connected = groups.out.clients.is_connected();
        match notice {
            Notice::Responding(reply) => self.api.cancel_response(groups, link, &reply),
            Notice::Reported(id) => self.api.note_reported(groups, id),
            Notice::Remind(reminder) => self.api.take_reminder(groups, link, reminder),
            Notice::Usage(usage) => link.record_usage(groups, sender, usage),
            Notice::TierUsage(tiers) => {
                link.record_tier_usage(groups, sender, tiers);
                link.review_quota(groups);
            }
            Notice::Disconnected if groups.siblings.is_home() => {
                self.api.note_disconnected(groups, sender);
                if connected {
                    send_notice(groups, Notice::Connected);
                }
            }
            Notice::Connected if !connected => self.api.hand_over(groups, sender),
            Notice::Connected | Notice::Disconnected | Notice::InAccount(..) => {}
            Notice::Publish(message) => {
                link.store_locally(groups, &message.subject, &message);
            }
            Notice::Deliver(to, message) => _ = link.store_locally(groups, &to, &message),
            Notice::AskForCredit(subject) => {
                if link.has_room_for_deliveries(groups, &subject) {
                    send_notice(groups, Notice::Credit(subject));
                }
            }
            Notice::Letters(names, letters) => {
                _ = delivery.store_letters(groups, link, &names, &LetterOffer::in_order(letters))
            }
            Notice::LetterOffer(names, offer) => {
                _ = delivery.store_letters(groups, link, &names, &offer)
            }
            Notice::LetterReceipt(names, receipt) => {
                delivery.letters_stored(groups, link, &names, receipt)
            }
            Notice::LettersStored(names, last) => delivery.letters_stored(
                groups,
                link,
                &names,
                LetterReceipt { last, ..Default::default() },
            ),
            Notice::Credit(subject) => delivery.grant_credit(groups, &subject),
            Notice::FastBatch(stream, id, progress) => {
                link.note_fast_batch(groups, &stream, &id, progress)
            }
            Notice::Loop(message) => self.route_looped(groups, message),
        }
    }

    /// Routes a message between a link and its consumer in this cluster. No stream captures it.
    fn route_looped(&mut self, groups: &mut Groups, mut message: ClientMessage) {
        self.parts.sourcing.lines.note_response(&message.subject);
        groups.out.clients.routes(&message.subject, &mut self.routes);
        self.routes.retain(|route| !matches!(route, Route::Publish(_)));
        groups.out.clients.remove_domain(&mut message.subject);
        self.pass_to_routes(groups, message);
    }

    /// Lets every part note the changes to groups, and those that lower parts have made.
    fn follow(&mut self, groups: &mut Groups) {
        if !groups.journal.is_empty() {
            self.api.follow(groups);
            self.parts.delivery.follow(groups);
            self.parts.retention.follow(groups);
            self.parts.sourcing.follow(groups);
        }
        while let Some(origin) = self.parts.sourcing.released.pop() {
            self.parts.retention.note(origin);
        }
        while let Some(mirror) = self.parts.sourcing.changed.pop() {
            self.api.note(groups, mirror);
        }
    }

    /// Follows a change of assignments, for which the local groups were just opened and closed.
    fn follow_change(&mut self, groups: &mut Groups, change: &Change) {
        self.follow(groups);
        if change.stream().account == self.parts.link.account {
            let inboxes = [INBOX.as_bytes(), b">"].concat();
            groups.out.clients.captures_inboxes = self.parts.link.is_captured(groups, &inboxes);
        }
        self.parts.retention.follow_change(groups, change);
        self.parts.sourcing.follow_change(groups, change);
        if owns(groups, change.stream()) {
            self.parts.transfers.follow_change(groups, change);
        }
        self.follow(groups);
    }

    /// Whether [`run`](Self::run) has work.
    #[inline(always)]
    fn is_due(&self, groups: &Groups) -> bool {
        self.api.is_due(groups, &self.parts)
            || self.parts.delivery.is_due()
            || !groups.out.link(self.parts.link.number).looped.is_empty()
            || !groups.out.link(self.parts.link.number).responses.is_empty()
            || self.parts.retention.is_due()
            || self.parts.sourcing.is_due()
    }

    /// Runs the first part that is due. Returns whether there was one.
    fn run(&mut self, groups: &mut Groups) -> bool {
        if !groups.out.clients.looped.is_empty() {
            for message in core::mem::take(&mut groups.out.clients.looped) {
                let notice = Notice::Loop(message.clone());
                let Groups { now, me, config, out, peers, random, .. } = groups;
                if out.clients.looped_subjects.contains(&message.subject)
                    && peers.keys().any(|peer| peer != me)
                {
                    let post = &mut Post { now: *now, me: *me, limits: &config.limits, out };
                    self.parts.sourcing.lines.send(post, &message, || random.bits());
                    // Shards exchange their messages in order, and lose none.
                    let control = Control::Service(*me, in_account(out, notice));
                    pass_on(groups, control);
                } else {
                    send_notice(groups, notice);
                }
                self.route_looped(groups, message);
            }
        } else if !groups.out.clients.responses.is_empty() {
            for (inbox, response) in core::mem::take(&mut groups.out.clients.responses) {
                if self.parts.link.is_captured(groups, &inbox) {
                    self.parts.link.deliver_to_stream(groups, inbox, response);
                }
            }
        } else if self.parts.retention.is_due() {
            if self.parts.retention.run(groups, &self.parts.sourcing) {
                self.api.retry_standby(groups, &mut self.parts);
            }
        } else if self.parts.sourcing.is_due() {
            self.parts.sourcing.run(groups, &mut self.parts.link);
        } else if self.api.is_due(groups, &self.parts) {
            self.api.run(groups, &mut self.parts);
        } else if self.parts.delivery.is_due() {
            self.deliver(groups);
        } else {
            return false;
        }
        true
    }

    /// Runs the dispatchers that are due. The clients that wait for a consumer get their responses
    /// before its first delivery.
    fn deliver(&mut self, groups: &mut Groups) {
        for id in self.parts.delivery.take_due(groups, &mut self.parts.link) {
            for task in self.parts.delivery.run(groups, &self.parts.link, &self.parts.transfers, id)
            {
                if self.parts.delivery.perform(groups, &mut self.parts.link, id, task) {
                    self.api.consumer_serving(groups, &mut self.parts, id);
                }
            }
            self.parts.delivery.schedule(&self.parts.link, id);
        }
    }

    /// The earliest timer of any part.
    fn deadline(&self) -> Option<(Time, Wake)> {
        earliest!(
            self.api.deadline(&self.parts),
            self.parts.delivery.deadline(),
            self.parts.retention.deadline(),
            self.parts.sourcing.deadline(),
        )
    }

    /// Handles the expired timers of all parts.
    fn deadline_reached(&mut self, groups: &mut Groups) {
        self.api.deadline_reached(groups, &mut self.parts);
        self.parts.delivery.deadline_reached(groups.now);
        self.parts.retention.deadline_reached(groups);
        self.parts.sourcing.deadline_reached(groups.now);
    }

    /// Checks the counters and indexes of the parts.
    fn check_invariants(&self, groups: &Groups) -> Result<(), String> {
        self.parts.link.check_invariants()?;
        self.parts.gets.check_invariants(&self.parts.link)?;
        self.parts.delivery.check_invariants()?;
        self.parts.retention.check_invariants(groups)?;
        self.api.check_invariants()
    }
}
