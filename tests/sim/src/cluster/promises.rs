//! Passes the commits, store writes and client messages of a JetStream run to its checkers.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::command::{ClientCommand, StoreChange};
use jetwake::config::GroupKind;
use jetwake::event::ClientMessage;
use jetwake::ids::{GroupId, Index, Sequence};
use jetwake::raft::Status;
use jetwake::stream::UNCLAIMED_THROUGH;
use jetwake::subject::matches;
use jetwake::time::Duration;
use jetwake::wire::{ConsumerOp, DeliverPolicy, DiscardPolicy, RetentionPolicy, StreamSource};
use serde_json::Value;

use super::Cluster;
use super::leaves::JetStream;
use super::losses::Harm;
use super::settle::{KEPT, MAX_EXTENSIONS, PROGRESS};
use crate::checkers::acked_kept::Contents;
use crate::checkers::copies::{MIRROR, Origin, SOURCE};
use crate::checkers::delivery::{AT_LEAST_ONCE, Broken, Deliveries, Delivery, WORK_QUEUE};
use crate::checkers::extensions::Streams;
use crate::checkers::removals::{self, Account, Readers, Reason};
use crate::checkers::{key_history, schedules};
use crate::jetstream::clients::{CONFIRMATIONS, Clients, publish_number};
use crate::jetstream::fast_batches;
use crate::jetstream::plan::{BUCKET, DEAD, FED, FEED, ORDERS, TIMED};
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
    pub(super) are_void: bool,
    /// Since then, the last publish that each consumer has delivered.
    delivered: BTreeMap<String, u64>,
    /// The groups of each stream. One in memory has a new group after each restart.
    streams: BTreeMap<String, Vec<GroupId>>,
    /// The mirrors and sources, each with the group that it copies to.
    links: Vec<(GroupId, StreamSource)>,
    /// Every message that each stream ever stored.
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

impl Promises {
    /// Notes a group that the meta group has assigned.
    pub(super) fn begin(&mut self, group: GroupId, kind: &GroupKind) {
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

    pub(super) fn store(&mut self, group: GroupId, change: &StoreChange) {
        let removed = match change {
            StoreChange::Remove(ranges) | StoreChange::EraseRanges(ranges) => &ranges[..],
            StoreChange::Exchange(exchange) => &exchange.removed,
            StoreChange::Erase(sequence) => &[(*sequence, *sequence)],
            _ => &[],
        };
        self.dropped.extend(removed.iter().map(|range| (group, *range)));
        let Some((block, places)) = records::appended(change) else { return };
        let stored = self.stored.entry(group).or_default();
        for place in places {
            let message =
                records::at_place(block, place).and_then(|it| records::stream_message(&it));
            stored.extend(message.map(|it| (place.sequence, it)));
        }
    }

    /// Notes the removals of a committed record.
    pub(super) fn remove(&mut self, group: GroupId, removals: &[Removal]) {
        for removal in removals {
            // No store sees a message that is removed by the record that brings it.
            let stored = self.stored.entry(group).or_default();
            stored.entry(removal.sequence).or_insert_with(|| removal.message.clone());
            self.unexplained.push((group, removal.clone()));
        }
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
        let consumers = || self.consumers_of(name, &message.subject);
        let readers = Readers {
            acked: consumers().any(|(_, deliveries)| deliveries.is_acked(*sequence)),
            waiting: (consumers().find(waits).map(|(name, _)| name.as_str()))
                .or(self.is_unclaimed(stream, *sequence, message).then_some("any consumer")),
            copied: self.copies_of(name, &message.subject).next().is_some(),
        };
        let reason = account.explain(stream.config(), removal, &readers, now);
        self.accounts.insert(group, account);
        reason
    }
}

impl Cluster {
    /// Follows the consumers' records that a node has applied first, and checks the removals.
    pub(super) fn follow_promises(&mut self, machine: Machine, node: &Member) {
        let Some(JetStream { promises, clients, .. }) = self.jetstream.as_deref_mut() else {
            return;
        };
        if promises.are_void {
            return;
        }
        let mut broken = Vec::new();
        let none = Contents::new();
        let [orders, dead] = [ORDERS, DEAD].map(|name| promises.streams.get(name)?.last().copied());
        let [stored, letters] =
            [orders, dead].map(|it| it.map_or(&none, |it| &promises.stored[&it]));
        let model = orders.and_then(|group| self.histories[group.0 as usize].reference.as_ref());
        let has = |sequence| model.is_some_and(|model| model.messages().contains_key(&sequence));
        let streams = Streams { stored, has: &has, letters };
        for (name, (group, followed, deliveries)) in &mut promises.consumers {
            while Some(*followed) < node.applied(*group)
                && let Some(log) = self.disks[machine.0].log(*group)
                && let Some((_, record)) = log.record(followed.next()).and_then(ledger::read)
            {
                *followed = followed.next();
                let normal = record.entries.iter().filter(|(kind, _)| *kind == 0);
                for step in normal.filter_map(|(_, data)| ConsumerOp::decode(data).ok()) {
                    match step {
                        ConsumerOp::Defer { .. } => self.coverage.count("messages deferred"),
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
        let Some(JetStream { promises, server, .. }) = self.jetstream.as_deref_mut() else {
            return;
        };
        if promises.are_void {
            if let ClientCommand::Deliver { message, .. } = command {
                let last = promises.delivered.entry(delivery.consumer.into()).or_default();
                *last = publish_number(&message.payload).unwrap_or(0).max(*last);
            }
            return;
        }
        let Some((group, _, deliveries)) = promises.consumers.get_mut(delivery.consumer) else {
            return;
        };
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
        self.await_promises();
        // The checkers cannot tell when interest retention has finished, or a mirror has skipped its
        // origin's last sequences.
        let is_open_ended = |kind: &GroupKind| matches!(kind, GroupKind::Stream(it) if it.retention == RetentionPolicy::Interest || it.mirror.is_some());
        let are_void = self.jetstream.as_ref().is_some_and(|it| it.promises.are_void);
        if (are_void || self.groups.iter().any(is_open_ended))
            && self.advance(self.now + LONGEST_RETRY)
        {
            self.await_promises();
        }
        let are_void = self.jetstream.as_ref().is_some_and(|it| it.promises.are_void);
        // The servers repeat their usage within that time.
        if !are_void
            && self.check_usage().is_err()
            && self.advance(self.now + LONGEST_RETRY)
            && let Err((rule, what)) = self.check_usage()
        {
            self.violate(rule, what);
        }
    }

    /// Waits until the promises are kept that need time, for as long as the cluster makes progress.
    fn await_promises(&mut self) {
        // An ack timeout may be a time on the clock that is furthest ahead.
        let (first, last) = self.clock_range();
        let patience = self.patience() + last.since(first);
        let (mut until, at_most) =
            (self.now, self.now + patience * MAX_EXTENSIONS * MAX_EXTENSIONS);
        let mut probe_at = self.now;
        let (mut previous, mut restarted) = (String::new(), BTreeSet::new());
        while let Some(Err((rule, what))) = self.jetstream.as_ref().map(|it| self.check_final(it))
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
                (previous, until) = (what, at_most.min(self.now + patience));
            } else if self.now >= until {
                self.violate(rule, format!("{what}\n{}", self.describe_stand()));
            }
        }
    }

    fn check_final(&self, JetStream { clients, promises, .. }: &JetStream) -> Result<(), Broken> {
        if promises.are_void {
            self.check_flow(promises, clients)?;
            // Only that stream acknowledges, and the meta group may have lost its assignment.
            let has_fed = self
                .groups()
                .any(|it| promises.streams.get(FED).is_some_and(|all| all.contains(&it)));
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
            return self.check_idle();
        }
        if let Some(subject) = clients.unfinished() {
            return Err((PROGRESS, format!("{subject} does not succeed")));
        }
        let group = promises.group(ORDERS);
        let orders = self.model(group);
        let retention = orders.config().retention;
        let released = promises.accounts[&group].owed();
        let is_copied = promises.links.iter().any(|(_, source)| source.name == ORDERS);
        for (name, (.., deliveries)) in &promises.consumers {
            if promises.streams.contains_key(DEAD) {
                let [stored, letters] =
                    [group, promises.group(DEAD)].map(|it| &promises.stored[&it]);
                deliveries.extensions.check_final(&Streams { stored, has: &|_| true, letters })?;
            }
            let config = &deliveries.config;
            let has_all = config.deliver_policy == DeliverPolicy::All
                && (retention == RetentionPolicy::Limits
                    || retention == RetentionPolicy::WorkQueue && !is_copied);
            let first = if has_all { 0 } else { clients.created[name] };
            let owed = promises.stored[&group].iter().filter(|(sequence, message)| {
                deliveries.always_selects(&message.subject)
                    && publish_number(&message.payload) >= Some(first)
                    && (released.contains(sequence) || orders.messages().contains_key(sequence))
            });
            let mut owed = owed.map(|(sequence, _)| *sequence);
            let missing = owed.find(|message| !deliveries.has_delivered(*message));
            if let Some(message) = missing.or(deliveries.first_pending()) {
                return Err((AT_LEAST_ONCE, format!("{name} does not deliver message {message}")));
            }
        }
        for (copy, source) in &promises.links {
            let model = self.model(*copy);
            let rule = if model.config().mirror.is_some() { MIRROR } else { SOURCE };
            self.check_copy(promises, *copy, source).map_err(|what| (rule, what))?;
        }
        for name in promises.streams.keys() {
            self.check_work_queue(promises, name).map_err(|what| (WORK_QUEUE, what))?;
        }
        if orders.ends_before(i64::MAX) {
            let left = orders.messages().len();
            return Err((PROGRESS, format!("{left} of {} messages do not expire", orders.last())));
        }
        if promises.streams.contains_key(TIMED)
            && self.model(promises.group(TIMED)).ends_before(i64::MAX)
        {
            return Err((PROGRESS, "a schedule does not expire".into()));
        }
        self.check_idle()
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
        for (sequence, held) in queue.messages() {
            let copies = || promises.copies_of(name, &held.message.subject);
            let is_done = match promises.consumers_of(name, &held.message.subject).next() {
                Some((_, deliveries)) => deliveries.is_acked(*sequence),
                None => copies().next().is_some(),
            };
            if is_done && !copies().any(|copy| self.is_full(copy)) {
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

    /// Checks the messages that a mirror or source has ever stored. Other rules account for those
    /// that it no longer has, and compare the replicas.
    fn check_copy(
        &self,
        promises: &Promises,
        copy: GroupId,
        source: &StreamSource,
    ) -> Result<(), String> {
        let (groups, current) = (&promises.streams[&source.name], promises.group(&source.name));
        let is_mirror = self.model(copy).config().mirror.is_some();
        for group in groups.iter().copied() {
            let (stored, mut wanted) = (&promises.stored[&group], promises.accounts[&group].owed());
            // A restart is a reason to lose the messages in memory.
            if group == current && !self.is_full(copy) {
                wanted.extend(self.model(group).messages().keys());
            }
            wanted.retain(|at| stored.get(at).is_none_or(|it| selects(source, &it.subject)));
            let origin = Origin {
                name: &source.name,
                stored,
                wanted: wanted.into_iter().collect(),
                is_falsified: &|at| self.disks.iter().any(|disk| disk.was_falsified(group, at, at)),
            };
            // The origin's groups use the same sequences, so only payloads tell their messages apart.
            let others = groups.iter().filter(|other| **other != group);
            let others = others.flat_map(|other| promises.stored[other].values());
            let foreign: BTreeSet<_> = others.map(|message| &message.payload).collect();
            let mut held = promises.stored[&copy].clone();
            held.retain(|_, message| !foreign.contains(&message.payload));
            if is_mirror { origin.check_mirror(&held)? } else { origin.check_source(&held)? }
        }
        let (last, end) = (self.model(copy).last(), self.model(current).last());
        // A filtered mirror ends at its last match.
        if is_mirror && source.filter_subject.is_empty() && last != end {
            return Err(format!("{} ends at sequence {end}, its mirror at {last}", source.name));
        }
        Ok(())
    }

    /// Checks the responses to all writes, once the replicas have stored everything, and counts
    /// the copied messages.
    pub(super) fn check_responses(&mut self) {
        let Some(JetStream { clients, promises, .. }) = self.jetstream.as_deref() else { return };
        if promises.are_void {
            return;
        }
        let is_lost = |(stream, sequence, number): &&(&str, u64, u64)| {
            let is_it = |message: &StreamMessage| publish_number(&message.payload) == Some(*number);
            let mut stored = promises.streams[*stream].iter().map(|group| &promises.stored[group]);
            !stored.any(|stored| stored.get(&Sequence::new(*sequence)).is_some_and(is_it))
        };
        if let Some((stream, sequence, number)) = clients.acknowledged.iter().find(is_lost) {
            let what = format!("publish {number} is not message {sequence} of {stream}");
            return self.violate(KEPT, what);
        }
        let revisions = promises.stored[&promises.group(BUCKET)]
            .iter()
            .map(|(at, message)| (at.get(), publish_number(&message.payload).unwrap_or(u64::MAX)));
        if let Err(what) = clients.keys.check(&revisions.collect()) {
            return self.violate(key_history::RULE, what);
        }
        let numbered = |(at, message): (&Sequence, &StreamMessage)| {
            Some((at.get(), publish_number(&message.payload)?))
        };
        let orders: Vec<_> =
            promises.stored[&promises.group(ORDERS)].iter().filter_map(numbered).collect();
        if let Err(what) = clients.batches.check(&orders) {
            return self.violate(fast_batches::RULE, what);
        }
        if promises.streams.contains_key(TIMED) {
            match schedules::check(&promises.stored[&promises.group(TIMED)]) {
                Ok(firings) => self.coverage.add("schedules fired", firings),
                Err(what) => return self.violate(schedules::RULE, what),
            }
        }
        let model = self.model(promises.group(ORDERS));
        let held = model.messages().iter();
        let kept = held.filter(|(at, it)| promises.is_unclaimed(model, **at, &it.message)).count();
        self.coverage.add("unclaimed messages kept", kept as u64);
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
