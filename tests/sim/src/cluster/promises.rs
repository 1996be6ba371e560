//! Shows the checkers of a JetStream run what the nodes commit, store and send.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::command::{ClientCommand, StoreChange};
use jetwake::config::GroupKind;
use jetwake::event::ClientMessage;
use jetwake::ids::{GroupId, Index, Sequence};
use jetwake::subject::matches;
use jetwake::time::Duration;
use jetwake::wire::{ConsumerOp, DeliverPolicy, RetentionPolicy, StreamSource};

use super::Cluster;
use super::leaves::JetStream;
use super::settle::{KEPT, PATIENCES, PROGRESS};
use crate::checkers::acked_kept::Contents;
use crate::checkers::copies::{MIRROR, Origin, SOURCE};
use crate::checkers::delivery::{AT_LEAST_ONCE, Broken, Deliveries, Delivery, WORK_QUEUE};
use crate::checkers::key_history;
use crate::jetstream::clients::{CONFIRMATIONS, publish_number};
use crate::jetstream::plan::{BUCKET, ORDERS};
use crate::network::Machine;
use crate::numbers::Member;
use crate::reference::Reference;
use crate::{ledger, records};

/// The interval at which the final state is checked until it is reached.
const LOOK: Duration = Duration::from_millis(100);
/// The time within which retention and sources repeat a lost request, and finish their work.
const LONGEST_RETRY: Duration = Duration::from_secs(3);

/// The history that the checkers need.
#[derive(Debug, Default)]
pub(super) struct Promises {
    /// The group of each stream.
    streams: BTreeMap<String, GroupId>,
    /// Every message that each stream ever stored.
    stored: BTreeMap<GroupId, Contents>,
    /// The clients' consumers by name, each with its group and the last record that was followed.
    consumers: BTreeMap<String, (GroupId, Index, Deliveries)>,
    /// A work queue's messages and last sequence at the previous check.
    queued: (BTreeSet<Sequence>, Sequence),
}

impl Promises {
    /// Notes a group that the meta group has assigned.
    pub(super) fn begin(&mut self, group: GroupId, kind: &GroupKind) {
        match kind {
            GroupKind::Stream(config) => {
                self.streams.insert(config.name.clone(), group);
                self.stored.insert(group, Contents::new());
            }
            GroupKind::Consumer(config) if !config.durable_name.is_empty() => {
                let consumer = (group, Index::ZERO, Deliveries::new(config.clone()));
                self.consumers.insert(config.durable_name.clone(), consumer);
            }
            _ => {}
        }
    }

    pub(super) fn store(&mut self, group: GroupId, change: &StoreChange) {
        let (block, places) = match change {
            StoreChange::Messages { block, places } => (block, places),
            StoreChange::Exchange(exchange) => (&exchange.block, &exchange.places),
            _ => return,
        };
        let stored = self.stored.entry(group).or_default();
        for place in places {
            let record = block.slice(place.offset as usize..(place.offset + place.length) as usize);
            stored.extend(records::stream_message(&record).map(|it| (place.sequence, it)));
        }
    }

    pub(super) fn client_publishes(&mut self, message: &ClientMessage) {
        if matches!(&message.payload[..], b"+ACK" | b"+TERM")
            && let Some(ack) = Delivery::parse(&message.subject)
            && let Some((.., deliveries)) = self.consumers.get_mut(ack.consumer)
        {
            deliveries.answered.insert(ack.message);
        }
    }

    fn is_acked(&self, message: Sequence) -> bool {
        self.consumers.values().any(|(.., deliveries)| deliveries.is_acked(message))
    }

    /// Checks the removals since the last call, and returns their number.
    fn follow_work_queue(&mut self, queue: &Reference) -> Result<u64, Broken> {
        let (held, last) = &mut self.queued;
        held.extend((last.get() + 1..=queue.last().get()).map(Sequence::new));
        *last = queue.last();
        if held.len() == queue.messages().len() {
            return Ok(0);
        }
        let removed = held.extract_if(.., |message| !queue.messages().contains_key(message));
        let removed: Vec<_> = removed.collect();
        match removed.iter().find(|message| !self.is_acked(**message)) {
            Some(message) => Err((WORK_QUEUE, format!("message {message} is removed too early"))),
            None => Ok(removed.len() as u64),
        }
    }
}

impl Cluster {
    /// Follows the consumers' records that a node has applied first, and the work queue's removals.
    pub(super) fn follow_promises(&mut self, machine: Machine, node: &Member) {
        let Some(JetStream { promises, .. }) = self.jetstream.as_deref_mut() else { return };
        let mut broken = Vec::new();
        for (name, (group, followed, deliveries)) in &mut promises.consumers {
            while Some(*followed) < node.applied(*group)
                && let Some(log) = self.disks[machine.0].log(*group)
                && let Some((_, record)) = log.record(followed.next()).and_then(ledger::read)
            {
                *followed = followed.next();
                let normal = record.entries.iter().filter(|(kind, _)| *kind == 0);
                for step in normal.filter_map(|(_, data)| ConsumerOp::decode(data).ok()) {
                    let error = deliveries.commit(&step).err();
                    broken.extend(error.map(|(rule, what)| (rule, format!("{name}: {what}"))));
                }
            }
        }
        if let Some(group) = promises.streams.get(ORDERS)
            && let Some(queue) = &self.histories[group.0 as usize].reference
            && queue.config().retention == RetentionPolicy::WorkQueue
        {
            match promises.follow_work_queue(queue) {
                Ok(removed) => self.coverage.add("messages removed from work queues", removed),
                Err(error) => broken.push(error),
            }
        }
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
        let Some((group, _, deliveries)) = promises.consumers.get_mut(delivery.consumer) else {
            return;
        };
        let term = node.status(*group).unwrap_or_default().term;
        self.coverage.add("messages redelivered", u64::from(!confirms && delivery.count > 1));
        let checked = match confirms {
            true => deliveries.confirm(term, delivery.message),
            false => deliveries.send((term, server.connection(machine)), &delivery),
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
        // The checkers cannot tell when interest retention, or a source with a limit, has finished.
        let is_open_ended = |kind: &GroupKind| match kind {
            GroupKind::Stream(config) => {
                config.retention == RetentionPolicy::Interest
                    || config.max_msgs > 0 && !config.sources.is_empty()
            }
            _ => false,
        };
        if self.groups.iter().any(is_open_ended) && self.advance(self.now + LONGEST_RETRY) {
            self.await_promises();
        }
    }

    /// Waits until the promises are kept that need time, for as long as the cluster makes progress.
    fn await_promises(&mut self) {
        // An ack timeout may be a time on the clock that is furthest ahead.
        let clocks = self.processes.iter().map(|process| process.clock.shows(self.now));
        let (first, last) = (clocks.clone().min(), clocks.max());
        let patience = self.patience() + last.unwrap_or_default().since(first.unwrap_or_default());
        let (mut until, at_most) = (self.now, self.now + patience * PATIENCES * PATIENCES);
        let (mut previous, mut restarted) = (String::new(), BTreeSet::new());
        while let Some(Err((rule, what))) = self.jetstream.as_ref().map(|it| self.check_final(it))
            && self.advance(self.now + LOOK)
        {
            self.restart_who_stands_aside(&mut restarted);
            if what != previous {
                (previous, until) = (what, at_most.min(self.now + patience));
            } else if self.now >= until {
                self.violate(rule, format!("{what}\n{}", self.describe_stand()));
            }
        }
    }

    fn check_final(&self, JetStream { clients, promises, .. }: &JetStream) -> Result<(), Broken> {
        if let Some(subject) = clients.unfinished() {
            return Err((PROGRESS, format!("{subject} does not succeed")));
        }
        let group = promises.streams[ORDERS];
        let orders = self.reference(group).expect("every assigned stream has a model");
        let retention = orders.config().retention;
        for (name, (.., deliveries)) in &promises.consumers {
            let config = &deliveries.config;
            let has_all = config.deliver_policy == DeliverPolicy::All
                && retention != RetentionPolicy::Interest;
            let first = if has_all { 0 } else { clients.created[name] };
            let filters = config.filter_subjects.iter();
            let owed = promises.stored[&group].iter().filter(|(sequence, message)| {
                let takes = |filter: &String| matches(filter.as_bytes(), &message.subject);
                (filters.len() == 0 || filters.clone().any(takes))
                    && publish_number(&message.payload) >= Some(first)
                    && (retention != RetentionPolicy::Limits
                        || orders.messages().contains_key(sequence))
            });
            let mut owed = owed.map(|(sequence, _)| *sequence);
            let missing = owed.find(|message| !deliveries.has_delivered(*message));
            if let Some(message) = missing.or(deliveries.first_pending()) {
                return Err((AT_LEAST_ONCE, format!("{name} does not deliver message {message}")));
            }
        }
        if retention == RetentionPolicy::WorkQueue
            && let Some(message) = orders.messages().keys().find(|it| promises.is_acked(**it))
        {
            return Err((WORK_QUEUE, format!("message {message} stays after its ack")));
        }
        for group in promises.streams.values() {
            let GroupKind::Stream(config) = &self.groups[group.0 as usize] else { continue };
            let (rule, mut wanted) = (if config.mirror.is_some() { MIRROR } else { SOURCE }, 0);
            for source in config.mirror.iter().chain(&config.sources) {
                wanted += self.check_copy(promises, *group, source).map_err(|what| (rule, what))?;
            }
            if let Some(copy) = self.reference(*group).filter(|copy| copy.last().get() < wanted) {
                return Err((rule, format!("{} of {wanted} messages are copied", copy.last())));
            }
        }
        // Nothing may change the streams after these checks.
        let idle = |group| self.agrees(group) && self.all_is_committed(group);
        match self.groups().all(idle) && !self.has_client_traffic() {
            true => Ok(()),
            false => Err((PROGRESS, "the clients or the groups do not come to rest".into())),
        }
    }

    /// Checks the store of a copy's leader, and returns the number of messages that it must have had.
    /// Other rules compare the replicas.
    fn check_copy(
        &self,
        promises: &Promises,
        copy: GroupId,
        source: &StreamSource,
    ) -> Result<u64, String> {
        let (group, filter) = (promises.streams[&source.name], source.filter_subject.as_bytes());
        let (stored, model) = (&promises.stored[&group], self.reference(group).ok_or("no origin")?);
        let store = self.leader(copy).and_then(|leader| self.disks[leader.0].store(copy));
        let store = store.ok_or("the copy has no leader")?;
        let selected = |sequence: &Sequence| {
            filter.is_empty() || stored.get(sequence).is_none_or(|it| matches(filter, &it.subject))
        };
        let mut origin = Origin {
            name: &source.name,
            stored,
            wanted: model.messages().keys().copied().filter(selected).collect(),
            is_falsified: &|at| self.disks.iter().any(|disk| disk.was_falsified(group, at, at)),
        };
        let (wanted, mut held) = (origin.wanted.len() as u64, promises.stored[&copy].clone());
        // Only a mirror has no model.
        if let Some(merged) = self.reference(copy) {
            if merged.config().max_msgs > 0 {
                // A limit may remove a message with the record that brings it.
                origin.wanted.clear();
            }
            return origin.check_source(&held).map(|()| wanted);
        }
        held.retain(|sequence, _| store.messages().contains_key(sequence));
        origin.check_mirror(&held)?;
        let (last, end) = (store.mark().map_or(Sequence::ZERO, |mark| mark.last), model.last());
        // A filtered mirror ends at its last match.
        if filter.is_empty() && last != end {
            return Err(format!("{} ends at sequence {end}, its mirror at {last}", source.name));
        }
        Ok(wanted)
    }

    /// Checks the responses to all writes, once the replicas have stored everything, and counts
    /// the copied messages.
    pub(super) fn check_responses(&mut self) {
        let Some(JetStream { clients, promises, .. }) = self.jetstream.as_deref() else { return };
        let group = promises.streams[ORDERS];
        let (stored, model) = (&promises.stored[&group], self.reference(group));
        let is_lost = |(sequence, number): &&(u64, u64)| match stored.get(&Sequence::new(*sequence))
        {
            Some(message) => publish_number(&message.payload) != Some(*number),
            // A limit may remove a message with the record that brings it.
            None => model.is_none_or(|it| it.config().max_msgs <= 0 || it.last().get() < *sequence),
        };
        if let Some((sequence, number)) = clients.acknowledged.iter().find(is_lost) {
            return self.violate(KEPT, format!("publish {number} is not message {sequence}"));
        }
        let revisions = promises.stored[&promises.streams[BUCKET]]
            .iter()
            .map(|(at, message)| (at.get(), publish_number(&message.payload).unwrap_or(u64::MAX)));
        if let Err(what) = clients.keys.check(&revisions.collect()) {
            return self.violate(key_history::RULE, what);
        }
        for (stream, state) in [("MIRROR", "messages mirrored"), ("MERGED", "messages sourced")] {
            self.coverage.add(state, promises.stored[&promises.streams[stream]].len() as u64);
        }
    }
}
