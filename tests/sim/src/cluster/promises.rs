//! Passes the commits, store writes and client messages of a JetStream run to its checkers.

mod exemptions;

use std::collections::{BTreeMap, BTreeSet};

use jetwake::command::{ClientCommand, StoreChange};
use jetwake::config::GroupKind;
use jetwake::event::ClientMessage;
use jetwake::ids::{GroupId, Index, Sequence};
use jetwake::internals::stream::UNCLAIMED_THROUGH;
use jetwake::status::Status;
use jetwake::subject::matches;
use jetwake::time::Duration;
use jetwake::wire::{ConsumerOp, DeliverPolicy, DiscardPolicy, RetentionPolicy, StreamSource};
use serde_json::Value;

use self::exemptions::Record;
use super::Cluster;
use super::final_checks::KEPT;
use super::leaves::JetStream;
use super::losses::Harm;
use super::wait::{MAX_EXTENSIONS, PROGRESS};
use crate::checkers::acked_kept::Contents;
use crate::checkers::copies::{MIRROR, Origin, SOURCE};
use crate::checkers::delivery::{AT_LEAST_ONCE, Broken, Deliveries, Delivery, WORK_QUEUE};
use crate::checkers::extensions::Streams;
use crate::checkers::removals::{self, Account, Readers, Reason};
use crate::checkers::{key_history, schedules};
use crate::jetstream::clients::{CONFIRMATIONS, Clients, publish_number};
use crate::jetstream::fast_batches;
use crate::jetstream::plan::{BUCKET, DEAD, FED, FEED, ORDERS, TIMED};
use crate::jetstream::watcher::{self, Passage};
use crate::network::Machine;
use crate::numbers::Member;
use crate::records::StreamMessage;
use crate::reference::{Reference, Removal};
use crate::{ledger, records};

/// The interval at which the final state is checked until it is reached.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The time within which retention and sources repeat a lost request, and finish their work.
const LONGEST_RETRY: Duration = Duration::from_secs(3);

/// The rounds of publishes after a loss. Many would hide a reader that waits for its old position.
const PROBES: u32 = 5;
const FLOWS: &str = "new messages reach consumers, mirrors and sources after a loss";

/// The history that the checkers need.
#[derive(Debug, Default)]
pub(super) struct Promises {
    /// Whether a group may have lost committed data. New messages must then still flow.
    has_loss: bool,
    records: BTreeMap<GroupId, Record>,
    /// Since then, the last publish that each consumer has delivered.
    delivered: BTreeMap<String, u64>,
    /// The groups of each stream. One in memory has a new group after each restart.
    streams: BTreeMap<String, Vec<GroupId>>,
    /// The mirrors and sources, each with the group that it copies to.
    links: Vec<(GroupId, StreamSource)>,
    /// Every message that each stream ever stored, except those in [`Record::displaced`].
    stored: BTreeMap<GroupId, Contents>,
    /// The clients' consumers by name, each with its group and the last record that was followed.
    consumers: BTreeMap<String, (GroupId, Index, Deliveries)>,
    accounts: BTreeMap<GroupId, Account>,
    /// The removals to check once the consumers' logs are followed.
    unexplained: Vec<(GroupId, Removal)>,
    /// The ranges that replicas have removed, to check once the models have applied as much.
    dropped: Vec<(GroupId, (Sequence, Sequence))>,
}

fn selects(source: &StreamSource, subject: &[u8]) -> bool {
    source.filter_subject.is_empty() || matches(source.filter_subject.as_bytes(), subject)
}

fn is_firing(message: &StreamMessage) -> bool {
    records::schedule_next(&message.header).is_some()
}

impl Promises {
    /// Notes a group that the meta group has assigned.
    pub(super) fn begin(&mut self, group: GroupId, kind: &GroupKind) {
        self.records.insert(group, Record::default());
        match kind {
            GroupKind::Stream(config) => {
                self.streams.entry(config.name.clone()).or_default().push(group);
                let sources = config.mirror.iter().chain(&config.sources);
                self.links.extend(sources.map(|source| (group, source.clone())));
                self.accounts.insert(group, Account::default());
                self.stored.insert(group, Contents::new());
            }
            GroupKind::Consumer(config) if !["", FEED].contains(&&*config.durable_name) => {
                let consumer = (group, Index::ZERO, Deliveries::new(config.clone()));
                self.consumers.insert(config.durable_name.clone(), consumer);
            }
            _ => {}
        }
    }

    pub(super) fn store(&mut self, group: GroupId, change: &StoreChange, is_followed: bool) {
        let removed = match change {
            StoreChange::Remove(ranges) | StoreChange::EraseRanges(ranges) => &ranges[..],
            StoreChange::Exchange(exchange) => &exchange.removed,
            StoreChange::Erase(sequence) => &[(*sequence, *sequence)],
            _ => &[],
        };
        if is_followed {
            self.dropped.extend(removed.iter().map(|range| (group, *range)));
        }
        let Some((block, places)) = records::appended(change) else { return };
        for place in places {
            let message =
                records::at_place(block, place).and_then(|it| records::stream_message(&it));
            let Some(message) = message else { continue };
            let record = self.records.entry(group).or_default();
            if is_followed || record.is_exempt {
                self.note_stored(group, place.sequence, message);
            } else if self.stored[&group]
                .get(&place.sequence)
                .is_none_or(|it| !it.same_as(&message))
            {
                record.displaced.push((place.sequence, message));
            }
        }
    }

    fn note_stored(&mut self, group: GroupId, sequence: Sequence, message: StreamMessage) {
        let before = self.stored.entry(group).or_default().insert(sequence, message.clone());
        if let Some(before) = before.filter(|it| !it.same_as(&message)) {
            self.records.entry(group).or_default().displaced.push((sequence, before));
        }
    }

    /// Notes a record that a model has applied, whose messages begin at `first`.
    pub(super) fn commit(&mut self, group: GroupId, model: &Reference, first: Sequence) {
        let record = self.records.entry(group).or_default();
        let stored = self.stored.entry(group).or_default();
        let kept = model.messages().range(first..).map(|(at, it)| (*at, &it.message));
        // No store sees a message that is removed by the record that brings it.
        let removed = model.removals().iter().map(|it| (it.sequence, &it.message));
        let is_copy = self.links.iter().any(|(copy, _)| *copy == group);
        for (sequence, message) in kept.chain(removed).filter(|(at, _)| *at >= first) {
            stored.entry(sequence).or_insert_with(|| message.clone());
            let number = publish_number(&message.payload);
            record.checked.extend(number.filter(|it| is_copy || *it >= record.first_publish));
        }
        self.unexplained.extend(model.removals().iter().map(|it| (group, it.clone())));
    }

    pub(super) fn client_publishes(&mut self, message: &ClientMessage) {
        if let Some(request) = message.subject.strip_prefix(b"$JS.API.STREAM.")
            && let Some((verb, name)) = String::from_utf8_lossy(request).rsplit_once('.')
            && let Ok(body) = serde_json::from_slice::<Value>(&message.payload)
            && let Some(sequence) = body["seq"].as_u64().map(Sequence::new)
            && let Some(group) = self.streams.get(name).and_then(|groups| groups.last())
        {
            self.accounts.entry(*group).or_default().request(match verb {
                "PURGE" => Sequence::ZERO..=sequence.previous(),
                _ => sequence..=sequence,
            });
        }
        if message.subject.starts_with(b"$JS.API.CONSUMER.CREATE.")
            && let Ok(body) = serde_json::from_slice::<Value>(&message.payload)
            && let Some(name) = body["config"]["durable_name"].as_str()
            && let Some((.., deliveries)) = self.consumers.get_mut(name)
        {
            deliveries.was_narrowed |= body["config"]["filter_subjects"]
                != serde_json::json!(deliveries.config.filter_subjects);
        }
        if matches!(&message.payload[..], b"+ACK" | b"+TERM")
            && let Some(ack) = Delivery::parse(&message.subject)
            && let Some((.., deliveries)) = self.consumers.get_mut(ack.consumer)
        {
            deliveries.answered.insert(ack.message);
        }
    }

    /// The current group of a stream.
    fn group(&self, stream: &str) -> GroupId {
        *self.streams[stream].last().expect("a stream is entered with its first group")
    }

    /// Like [`group`](Self::group), for a stream that may not exist.
    fn find(&self, stream: &str) -> Option<GroupId> {
        self.streams.get(stream)?.last().copied()
    }

    /// The current group of a stream whose rules are in force.
    fn checked(&self, stream: &str) -> Option<GroupId> {
        self.find(stream).filter(|group| !self.records[group].is_exempt)
    }

    fn is_exempt_consumer(&self, name: &str) -> bool {
        self.records[&self.consumers[name].0].is_exempt
    }

    /// The messages of [`ORDERS`] and their dead letters, if the rule of letters is in force.
    fn letters(&self) -> Option<Streams<'_>> {
        let orders = self.find(ORDERS).filter(|it| self.records[it].displaced.is_empty())?;
        let letters = &self.stored[&self.checked(DEAD)?];
        Some(Streams { stored: &self.stored[&orders], has: &|_| true, letters })
    }

    /// The consumers of a stream that match a subject.
    fn consumers_of<'a>(
        &'a self,
        stream: &str,
        subject: &[u8],
    ) -> impl Iterator<Item = (&'a String, &'a Deliveries)> {
        let all = self.consumers.iter().map(|(name, (.., deliveries))| (name, deliveries));
        all.filter(move |(_, deliveries)| stream == ORDERS && deliveries.selects(subject))
    }

    /// The groups that copy a subject of a stream.
    fn copies_of(&self, stream: &str, subject: &[u8]) -> impl Iterator<Item = GroupId> {
        let links = self.links.iter();
        links.filter(move |(_, it)| it.name == stream && selects(it, subject)).map(|it| it.0)
    }

    /// Whether an imported interest stream must keep a message for a consumer that may yet come.
    fn is_unclaimed(&self, stream: &Reference, at: Sequence, message: &StreamMessage) -> bool {
        let last = stream.config().metadata.get(UNCLAIMED_THROUGH).and_then(|it| it.parse().ok());
        Some(at.get()) <= last
            && self.consumers_of(&stream.config().name, &message.subject).next().is_none()
    }

    /// Finds the reason for a removal.
    fn explain(
        &mut self,
        (group, stream): (GroupId, &Reference),
        removal: &Removal,
        clients: &Clients,
        now: i64,
    ) -> Result<Reason, String> {
        let (Removal { sequence, message, .. }, name) = (removal, &stream.config().name);
        let mut account = self.accounts.remove(&group).unwrap_or_default();
        let number = publish_number(&message.payload);
        let waits = |(name, deliveries): &(&String, &Deliveries)| {
            let follows = clients.created.get(*name).is_some_and(|first| number >= Some(*first));
            let is_owed = deliveries.always_selects(&message.subject)
                && (follows || deliveries.has_begun(*sequence));
            is_owed && !deliveries.has_released(*sequence) || deliveries.extensions.holds(*sequence)
        };
        let is_excused = |(name, deliveries): &(&String, &Deliveries)| {
            self.is_exempt_consumer(name) || deliveries.is_excused(*sequence)
        };
        let consumers = || self.consumers_of(name, &message.subject);
        let readers = Readers {
            acked: consumers().any(|it| is_excused(&it) || it.1.is_acked(*sequence)),
            waiting: (consumers()
                .filter(|it| !is_excused(it))
                .find(waits)
                .map(|(name, _)| name.as_str()))
            .or(self.is_unclaimed(stream, *sequence, message).then_some("any consumer")),
            copied: self.copies_of(name, &message.subject).next().is_some(),
        };
        let reason = account.explain(stream.config(), removal, &readers, now);
        self.accounts.insert(group, account);
        if let (Some(number), Ok(reason)) = (number, &reason) {
            self.records.entry(group).or_default().removed.insert(number, *reason);
        }
        reason
    }
}

impl Cluster {
    /// Follows the consumers' records that a node has applied first, and checks the removals.
    pub(super) fn follow_promises(&mut self, machine: Machine, node: &Member) {
        let consumers = self.jetstream.iter().flat_map(|it| it.promises.consumers.values());
        let exempt: Vec<_> =
            consumers.map(|it| it.0).filter(|it| !self.is_followed(machine, *it)).collect();
        let Some(JetStream { promises, clients, .. }) = self.jetstream.as_deref_mut() else {
            return;
        };
        let mut broken = Vec::new();
        let none = Contents::new();
        let [orders, dead] = [ORDERS, DEAD].map(|name| promises.find(name));
        let [stored, letters] =
            [orders, dead].map(|it| it.map_or(&none, |it| &promises.stored[&it]));
        let model = promises
            .checked(ORDERS)
            .and_then(|group| self.histories[group.0 as usize].reference.as_ref());
        let has = |sequence| model.is_some_and(|model| model.messages().contains_key(&sequence));
        let streams = Streams { stored, has: &has, letters };
        for passage in clients.watcher.iter_mut().flat_map(|own| own.passages.drain(..)) {
            let Passage { sequences, first_publish } = passage;
            let is_owed = |message: &StreamMessage| {
                message.subject == watcher::SUBJECT
                    && publish_number(&message.payload) >= Some(first_publish)
            };
            // A rescue skips too many sequences to try each.
            let mut passed = stored
                .range(Sequence::new(sequences.start)..)
                .take_while(|(sequence, _)| sequence.get() < sequences.end);
            let missed = passed.find(|(sequence, message)| has(**sequence) && is_owed(message));
            let describe = |(at, _)| (watcher::RULE, format!("it has missed message {at}"));
            broken.extend(missed.map(describe));
        }
        for (name, (group, followed, deliveries)) in &mut promises.consumers {
            while !exempt.contains(group)
                && Some(*followed) < node.applied(*group)
                && let Some(log) = self.disks[machine.0].log(*group)
                && let Some((_, record)) = log.record(followed.next()).and_then(ledger::read)
            {
                *followed = followed.next();
                let normal = record.entries.iter().filter(|(kind, _)| *kind == 0);
                for step in normal.filter_map(|(_, data)| ConsumerOp::decode(data).ok()) {
                    match step {
                        ConsumerOp::Defer { .. } => self.coverage.count("messages deferred"),
                        ConsumerOp::Reserve { .. } => self.coverage.count("deliveries reserved"),
                        ConsumerOp::ParkLetter { .. } => self.coverage.count("dead letters parked"),
                        ConsumerOp::DropLetter { .. } => {
                            self.coverage.count("dead letters dropped")
                        }
                        _ => {}
                    }
                    let extended = deliveries.extensions.commit(&step, &streams);
                    let error = deliveries.commit(&step).and(extended).err();
                    broken.extend(error.map(|(rule, what)| (rule, format!("{name}: {what}"))));
                }
            }
        }
        for (group, removal) in std::mem::take(&mut promises.unexplained) {
            let Some(stream) = &self.histories[group.0 as usize].reference else { continue };
            let clocks = self.processes.iter().map(|process| process.clock.shows(self.now));
            let now = clocks.max().unwrap_or_default().as_timestamp();
            let is_queue = stream.config().retention == RetentionPolicy::WorkQueue;
            match promises.explain((group, stream), &removal, clients, now) {
                Ok(reason) => self.coverage.count(match reason {
                    Reason::Request => "messages removed on request",
                    Reason::Limit => "messages removed by limits",
                    Reason::Age => "messages removed by age",
                    Reason::Rollup => "messages removed by rollups",
                    Reason::Release if is_queue => "messages removed from work queues",
                    Reason::Release => "messages removed from interest streams",
                }),
                Err(what) => broken.push((removals::RULE, what)),
            }
        }
        promises.dropped.retain(|(group, range)| {
            let Some(model) = &self.histories[group.0 as usize].reference else { return false };
            if self.ledger.group(*group).is_some_and(|it| model.applied() < it.committed_through())
            {
                return true;
            }
            let error = removals::check_replica(model, *range).err();
            broken.extend(error.map(|what| (removals::RULE, what)));
            false
        });
        broken.into_iter().for_each(|(rule, what)| self.violate(rule, what));
    }

    /// Checks a delivery, or the confirmation of an ack, as a node sends it.
    pub(super) fn check_client_command(
        &mut self,
        machine: Machine,
        node: &Member,
        command: &ClientCommand,
    ) {
        let (subject, confirms) = match command {
            ClientCommand::Deliver { message, .. } => (Some(&message.reply[..]), false),
            ClientCommand::Publish(message) => {
                (message.subject.strip_prefix(CONFIRMATIONS.as_bytes()), true)
            }
            _ => return,
        };
        let Some(delivery) = subject.and_then(Delivery::parse) else { return };
        self.follow_promises(machine, node);
        let known =
            self.jetstream.as_ref().and_then(|it| it.promises.consumers.get(delivery.consumer));
        let is_followed = known.is_some_and(|(group, ..)| self.is_followed(machine, *group));
        let Some(JetStream { promises, server, .. }) = self.jetstream.as_deref_mut() else {
            return;
        };
        if promises.has_loss
            && let ClientCommand::Deliver { message, .. } = command
        {
            let last = promises.delivered.entry(delivery.consumer.into()).or_default();
            *last = publish_number(&message.payload).unwrap_or(0).max(*last);
        }
        let Some((group, _, deliveries)) = promises.consumers.get_mut(delivery.consumer) else {
            return;
        };
        if !is_followed {
            return deliveries.excuse(delivery.message);
        }
        let Status { term, members, .. } = node.status(*group).unwrap_or_default();
        deliveries.is_volatile = deliveries.config.mem_storage && members.len() == 1;
        self.coverage.add("messages redelivered", u64::from(!confirms && delivery.count > 1));
        let checked = if confirms {
            deliveries.confirm(term, delivery.message)
        } else {
            deliveries.send((term, server.connection(machine)), &delivery)
        };
        if let Err((rule, what)) = checked {
            self.violate(rule, format!("{} at {machine}: {what}", delivery.consumer));
        }
    }

    /// Lets the streams and consumers of a JetStream run reach their final state.
    pub(super) fn settle_promises(&mut self) {
        if self.jetstream.is_none() {
            return;
        }
        self.await_promises(Self::check_service);
        // The checkers cannot tell when interest retention has finished, or a mirror has skipped its
        // origin's last sequences.
        let is_open_ended = |kind: &GroupKind| matches!(kind, GroupKind::Stream(it) if it.retention == RetentionPolicy::Interest || it.mirror.is_some());
        let has_loss = self.jetstream.as_ref().is_some_and(|it| it.promises.has_loss);
        if (has_loss || self.groups.iter().any(is_open_ended))
            && self.advance(self.now + LONGEST_RETRY)
        {
            self.await_promises(Self::check_service);
        }
        self.await_promises(Self::check_final);
        // The servers repeat their usage within that time, once no older report can arrive.
        if !self.groups().any(|group| self.is_exempt(group))
            && self.check_usage().is_err()
            && self.advance(self.now.max(self.network.backlog_until()) + LONGEST_RETRY)
            && let Err((rule, what)) = self.check_usage()
        {
            self.violate(rule, what);
        }
    }

    /// Waits until the promises are kept that need time, for as long as the cluster makes progress.
    fn await_promises(&mut self, check: fn(&Self, &JetStream) -> Result<(), Broken>) {
        // An ack timeout may be a time on the clock that is furthest ahead.
        let (first, last) = self.clock_range();
        let patience = self.patience() + last.since(first);
        let (mut until, at_most) =
            (self.now, self.now + patience * MAX_EXTENSIONS * MAX_EXTENSIONS);
        let mut probe_at = self.now;
        let (mut previous, mut restarted) = (String::new(), BTreeSet::new());
        while let Some(Err((rule, what))) = self.jetstream.as_ref().map(|it| check(self, it))
            && self.advance(self.now + CHECK_INTERVAL)
        {
            self.restart_halted(&mut restarted);
            if rule == FLOWS
                && self.now >= probe_at
                && self.groups().all(|group| self.agrees(group))
                && let Some(jetstream) = &mut self.jetstream
            {
                jetstream.clients.probe();
                probe_at = self.now + patience / PROBES;
            }
            if what != previous {
                // A fault lasts until the messages that it has delayed have arrived.
                (previous, until) = (what, at_most.min(self.now.max(self.last_replay) + patience));
            } else if self.now >= until {
                self.violate(rule, format!("{what}\n{}", self.describe_stand()));
            }
        }
    }

    /// Checks that messages flow again after a loss. Without one, it checks the final state.
    fn check_service(&self, jetstream: &JetStream) -> Result<(), Broken> {
        let JetStream { clients, promises, .. } = jetstream;
        if !promises.has_loss {
            return self.check_final(jetstream);
        }
        self.check_flow(promises, clients)?;
        // Only that stream acknowledges, and the meta group may have lost its assignment.
        let has_fed =
            self.groups().any(|it| promises.streams.get(FED).is_some_and(|all| all.contains(&it)));
        for group in self.groups() {
            let node = self.leader(group).and_then(|at| self.processes[at.0].node.as_ref());
            if let Some(consumer) = node.and_then(|node| node.consumer(group))
                && (has_fed || consumer.config().durable_name != FEED)
                && let Some(message) = consumer.state().pending.keys().next()
            {
                let name = &consumer.config().durable_name;
                return Err((
                    AT_LEAST_ONCE,
                    format!("{name}, group {group}, keeps message {message} pending"),
                ));
            }
        }
        self.check_idle()
    }

    fn check_final(&self, JetStream { clients, promises, .. }: &JetStream) -> Result<(), Broken> {
        // A change may need an assignment that the meta group has lost.
        let has_lost_meta = self.assigned.meta.is_some_and(|meta| self.is_lossy(meta));
        if let Some(subject) = clients.unfinished().filter(|_| !has_lost_meta) {
            return Err((PROGRESS, format!("{subject} does not succeed")));
        }
        self.check_consumers(promises, clients)?;
        for (copy, source) in &promises.links {
            if !self.is_exempt(*copy) {
                self.check_copy(
                    promises,
                    *copy,
                    source,
                    self.is_link_checked(promises, *copy, source),
                )?;
            }
        }
        for name in promises.streams.keys().filter(|name| promises.checked(name).is_some()) {
            self.check_work_queue(promises, name).map_err(|what| (WORK_QUEUE, what))?;
        }
        let model = |name| promises.checked(name).map(|group| self.model(group));
        if let Some(orders) = model(ORDERS).filter(|it| it.ends_before(i64::MAX)) {
            let left = orders.messages().len();
            return Err((PROGRESS, format!("{left} of {} messages do not expire", orders.last())));
        }
        if model(TIMED).is_some_and(|it| it.ends_before(i64::MAX)) {
            return Err((PROGRESS, "a schedule does not expire".into()));
        }
        self.check_idle()
    }

    /// Checks that the consumers have delivered all that they owe.
    fn check_consumers(&self, promises: &Promises, clients: &Clients) -> Result<(), Broken> {
        let Some(group) = promises.checked(ORDERS) else { return Ok(()) };
        let orders = self.model(group);
        let retention = orders.config().retention;
        let released = promises.accounts[&group].owed();
        let is_copied = promises.links.iter().any(|(_, source)| source.name == ORDERS);
        for (name, (own, _, deliveries)) in &promises.consumers {
            if self.is_exempt(*own) {
                continue;
            }
            if let Some(streams) = promises.letters() {
                deliveries.extensions.check_final(&streams)?;
            }
            let config = &deliveries.config;
            let has_all = config.deliver_policy == DeliverPolicy::All
                && (retention == RetentionPolicy::Limits
                    || retention == RetentionPolicy::WorkQueue && !is_copied);
            let first =
                if has_all { 0 } else { clients.created.get(name).copied().unwrap_or(u64::MAX) };
            let owed = promises.stored[&group].iter().filter(|(sequence, message)| {
                deliveries.always_selects(&message.subject)
                    && publish_number(&message.payload) >= Some(first)
                    && (released.contains(sequence) || orders.messages().contains_key(sequence))
            });
            let mut owed = owed.map(|(sequence, _)| *sequence);
            let missing =
                owed.find(|it| !deliveries.has_delivered(*it) && !deliveries.is_excused(*it));
            if let Some(message) = missing.or(deliveries.first_pending()) {
                return Err((AT_LEAST_ONCE, format!("{name} does not deliver message {message}")));
            }
        }
        Ok(())
    }

    /// Checks that a message from after the faults has reached every reader of [`ORDERS`] that exists.
    fn check_flow(&self, promises: &Promises, clients: &Clients) -> Result<(), Broken> {
        let exists = |group: &GroupId| !self.assigned.gone.contains(group);
        let Some(orders) =
            promises.streams.get(ORDERS).and_then(|all| all.iter().copied().rfind(exists))
        else {
            return Ok(());
        };
        let is_new =
            |number: Option<u64>| clients.first_probe.is_some_and(|first| number >= Some(first));
        let copies = promises
            .copies_of(ORDERS, b"orders.1")
            .filter(|it| exists(it) && !self.may_be_full(*it));
        let copies = copies.filter(|it| !self.mirrors_restarted_stream(*it));
        for group in [orders].into_iter().chain(copies) {
            if !promises.stored[&group].values().rev().any(|it| is_new(publish_number(&it.payload)))
            {
                return Err((
                    FLOWS,
                    format!("{}, group {group}, stores none", self.model(group).config().name),
                ));
            }
        }
        for (name, (group, ..)) in
            promises.consumers.iter().filter(|(_, (group, ..))| exists(group))
        {
            let last = promises.delivered.get(name).copied();
            if !is_new(last) {
                return Err((
                    FLOWS,
                    format!("{name}, group {group}, delivers none after publish {last:?}"),
                ));
            }
        }
        Ok(())
    }

    /// Nothing may change the streams after the final checks.
    fn check_idle(&self) -> Result<(), Broken> {
        let idle = |group| self.agrees(group) && self.all_is_committed(group);
        if self.groups().all(idle) && !self.has_client_traffic() {
            Ok(())
        } else {
            Err((PROGRESS, "the clients or the groups do not become idle".into()))
        }
    }

    fn model(&self, stream: GroupId) -> &Reference {
        self.reference(stream).expect("every assigned stream has a model")
    }

    /// Whether a stream refuses further messages.
    fn is_full(&self, stream: GroupId) -> bool {
        let (config, held) = (self.model(stream).config(), self.model(stream).messages().len());
        config.discard == DiscardPolicy::New && (1..=held as i64).contains(&config.max_msgs)
    }

    /// Checks that a work queue keeps only messages that a consumer or a full copy has yet to take.
    fn check_work_queue(&self, promises: &Promises, name: &str) -> Result<(), String> {
        let queue = self.model(promises.group(name));
        if queue.config().retention != RetentionPolicy::WorkQueue {
            return Ok(());
        }
        let mut links = promises.links.iter().filter(|(_, source)| source.name == name);
        if !links.all(|(copy, source)| self.is_link_checked(promises, *copy, source)) {
            return Ok(());
        }
        let forked_through = promises.find(name).map(|it| promises.records[&it].forked_through);
        for (sequence, held) in queue.messages() {
            let copies = || promises.copies_of(name, &held.message.subject);
            let is_done = match promises.consumers_of(name, &held.message.subject).next() {
                Some((name, deliveries)) => {
                    !promises.is_exempt_consumer(name) && deliveries.is_acked(*sequence)
                }
                None => copies().next().is_some(),
            };
            if is_done
                && !copies().any(|copy| self.is_full(copy) || Some(*sequence) <= forked_through)
            {
                return Err(format!("message {sequence} stays in {name}"));
            }
        }
        Ok(())
    }

    /// Whether a group is a mirror, and so has its origin's sequences, and that origin uses them again.
    pub(super) fn mirrors_restarted_stream(&self, group: GroupId) -> bool {
        let GroupKind::Stream(config) = &self.groups[group.0 as usize] else { return false };
        let origins =
            || self.jetstream.as_ref()?.promises.streams.get(&config.mirror.as_ref()?.name);
        origins().is_some_and(|all| {
            all.len() > 1 || all.iter().any(|it| self.harm(*it) == Harm::Forgotten)
        })
    }

    /// Whether a group is a mirror or source of a stream that has lost data.
    pub(super) fn copies_lossy_stream(&self, group: GroupId) -> bool {
        let Some(JetStream { promises, .. }) = self.jetstream.as_deref() else { return false };
        let links = promises.links.iter().filter(|(copy, _)| *copy == group);
        let mut origins = links.filter_map(|(_, it)| promises.streams.get(&it.name)).flatten();
        origins.any(|origin| self.is_lossy(*origin))
    }

    /// Whether a mirror or source must end with all that its origin has.
    fn is_link_checked(&self, promises: &Promises, copy: GroupId, source: &StreamSource) -> bool {
        let Some(origin) = promises.checked(&source.name) else { return false };
        let config = self.model(copy).config();
        let has_restarted = promises.records[&origin].has_restarted
            || promises.records[&origin].forked_through > Sequence::ZERO
            || promises.streams[&source.name].len() > 1;
        let is_feed = |group: GroupId| matches!(&self.groups[group.0 as usize], GroupKind::Consumer(it) if it.durable_name == FEED);
        !self.is_exempt(copy)
            && (config.mirror.is_none() || !has_restarted)
            && (config.name != FED || self.groups().any(is_feed))
    }

    /// Checks the messages that a mirror or source has stored in its current history, and if
    /// `is_final` that it has missed none. Other rules account for those that it no longer has, and
    /// compare the replicas.
    fn check_copy(
        &self,
        promises: &Promises,
        copy: GroupId,
        source: &StreamSource,
        is_final: bool,
    ) -> Result<(), Broken> {
        let Some(current) = promises.find(&source.name) else { return Ok(()) };
        let groups = &promises.streams[&source.name];
        let is_mirror = self.model(copy).config().mirror.is_some();
        let rule = if is_mirror { MIRROR } else { SOURCE };
        let record = &promises.records[&copy];
        for group in groups.iter().copied() {
            let (stored, mut wanted) = (&promises.stored[&group], promises.accounts[&group].owed());
            // A restart is a reason to lose the messages in memory.
            if group == current && !self.is_full(copy) {
                let held = self.model(group).messages().keys();
                wanted.extend(held.filter(|at| !promises.accounts[&group].was_discarded(**at)));
            }
            // The origin's histories use the same sequences, so only payloads tell their messages apart.
            let others = groups.iter().filter(|other| **other != group);
            let others = others.flat_map(|other| promises.ever_stored(*other)).map(|(_, it)| it);
            let displaced = promises.records[&group].displaced.iter().map(|(_, it)| it);
            let foreign: BTreeSet<_> = others.chain(displaced).map(|it| &it.payload).collect();
            let mut earlier = promises.stored[&copy].clone();
            let mut held = earlier.split_off(&record.first_sequence);
            earlier.extend(held.extract_if(.., |_, it| foreign.contains(&it.payload)));
            let earlier = earlier.values().chain(record.displaced.iter().map(|(_, it)| it));
            let earlier: BTreeSet<_> =
                earlier.map(|it| &it.payload).chain(&record.logged).collect();
            let is_owed =
                |it: &StreamMessage| selects(source, &it.subject) && !earlier.contains(&it.payload);
            wanted.retain(|at| *at > promises.records[&group].forked_through);
            wanted.retain(|at| is_final && stored.get(at).is_none_or(is_owed));
            let mut origin = Origin {
                name: &source.name,
                stored,
                wanted: wanted.into_iter().collect(),
                is_falsified: &|at| self.disks.iter().any(|disk| disk.was_falsified(group, at, at)),
            };
            if is_mirror {
                origin
                    .excuse_replaced(&promises.stored[&copy], &promises.records[&group].displaced);
            }
            let checked = match is_mirror {
                true => origin.check_mirror(&held),
                false => {
                    origin.check_source(&held, &self.losses[copy.0 as usize].copied_again_after)
                }
            };
            checked.map_err(|what| (rule, format!("group {copy} copies group {group}: {what}")))?;
        }
        let (last, end) = (self.model(copy).last(), self.model(current).last());
        // A filtered mirror ends at its last match.
        if is_final && is_mirror && source.filter_subject.is_empty() && last != end {
            return Err((
                rule,
                format!("{} ends at sequence {end}, its mirror at {last}", source.name),
            ));
        }
        Ok(())
    }

    /// Checks a group's current history, and its readers, with the rules that need no final state.
    fn check_past(&self, jetstream: &JetStream, group: GroupId) -> Result<(), Broken> {
        let JetStream { clients, promises, .. } = jetstream;
        let is = |name: &str| promises.find(name) == Some(group);
        for (copy, source) in &promises.links {
            if (*copy == group || is(&source.name)) && !self.is_exempt(*copy) {
                self.check_copy(promises, *copy, source, false)?;
            }
        }
        for (own, _, deliveries) in promises.consumers.values() {
            if let Some(streams) = promises.letters().filter(|_| !self.is_exempt(*own)) {
                deliveries.extensions.check_letters(&streams)?;
            }
        }
        let Some(stored) = promises.stored.get(&group) else { return Ok(()) };
        let record = &promises.records[&group];
        let stored = stored.range(record.first_sequence..);
        let numbered = stored
            .clone()
            .map(|(at, it)| (at.get(), publish_number(&it.payload).unwrap_or(u64::MAX)));
        if is(BUCKET) {
            clients.keys.check(&numbered.collect()).map_err(|what| (key_history::RULE, what))?;
        } else if is(ORDERS) {
            let checked =
                clients.batches.check(&numbered.collect::<Vec<_>>(), record.first_publish);
            checked.map_err(|what| (fast_batches::RULE, what))?;
        } else if is(TIMED) {
            // A schedule from before a loss fires until the next one replaces it.
            let stored = stored.skip_while(|(_, it)| self.is_lossy(group) && is_firing(it));
            let checked = schedules::check(&stored.map(|(at, it)| (*at, it.clone())).collect());
            checked.map_err(|what| (schedules::RULE, what))?;
        }
        Ok(())
    }

    /// Checks the responses to all writes, once the replicas have stored everything, and counts
    /// the copied messages.
    pub(super) fn check_responses(&mut self) {
        let Some(jetstream) = self.jetstream.as_deref() else { return };
        let JetStream { clients, promises, .. } = jetstream;
        let is_lost = |(stream, sequence, number): &&(&str, u64, u64)| {
            let sequence = Sequence::new(*sequence);
            let is_it = |message: &StreamMessage| publish_number(&message.payload) == Some(*number);
            !promises.streams[*stream].iter().any(|group| {
                let record = &promises.records[group];
                promises.stored[group].get(&sequence).is_some_and(is_it)
                    || record.displaced.iter().any(|(at, it)| *at == sequence && is_it(it))
                    // Only a model sees a message that is removed by the record that brings it.
                    || (record.is_exempt || *number < record.first_publish) && !record.checked.contains(number)
            })
        };
        if let Some((stream, sequence, number)) = clients.acknowledged.iter().find(is_lost) {
            let what = format!("publish {number} is not message {sequence} of {stream}");
            return self.violate(KEPT, what);
        }
        let mut groups = [BUCKET, ORDERS, TIMED].into_iter().filter_map(|it| promises.checked(it));
        if let Err((rule, what)) = groups.try_for_each(|group| self.check_past(jetstream, group)) {
            return self.violate(rule, what);
        }
        if let Some(timed) = promises.checked(TIMED) {
            let firings = promises.stored[&timed].values().filter(|it| is_firing(it)).count();
            self.coverage.add("schedules fired", firings as u64);
        }
        if let Some(model) = promises.checked(ORDERS).map(|group| self.model(group)) {
            let held = model.messages().iter();
            let kept =
                held.filter(|(at, it)| promises.is_unclaimed(model, **at, &it.message)).count();
            self.coverage.add("unclaimed messages kept", kept as u64);
        }
        let copies = [
            (FED, "messages sourced through a consumer"),
            ("MIRROR", "messages mirrored"),
            ("MERGED", "messages sourced"),
            (DEAD, "dead letters stored"),
        ];
        for (stream, state) in copies.into_iter().filter(|it| promises.streams.contains_key(it.0)) {
            self.coverage.add(state, promises.stored[&promises.group(stream)].len() as u64);
        }
    }
}
