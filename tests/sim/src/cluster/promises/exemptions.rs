//! Limits the effect of a loss on the checkers of a JetStream run, and counts what they have missed.
//!
//! Invariant: a loss first checks all that happened before it. A message counts as checked only if no
//! rule of its stream, or of a reader that selects it, was waived for it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use jetwake::config::GroupKind;
use jetwake::ids::{GroupId, Index, Sequence};
use jetwake::wire::ConsumerOp;

use super::{Promises, selects};
use crate::checkers::removals::Reason;
use crate::cluster::Cluster;
use crate::cluster::leaves::JetStream;
use crate::coverage::{
    CHECKED, CHECKED_UNTIL_DESTROYED, UNCHECKED_IN_GROUP, UNCHECKED_IN_READER, waived,
};
use crate::jetstream::clients::publish_number;
use crate::jetstream::plan::{BUCKET, DEAD, FEED, JOBS, ORDERS};
use crate::ledger;
use crate::log::Log;
use crate::network::Machine;
use crate::numbers::Member;
use crate::records::StreamMessage;

/// What the checkers have seen of one stream or consumer. Messages go by their publish numbers.
#[derive(Debug, Default)]
pub(super) struct Record {
    /// Whether its rules are suspended.
    pub(super) is_exempt: bool,
    /// The first publish, and a stream's first sequence, since the rules last resumed.
    pub(super) first_publish: u64,
    pub(super) first_sequence: Sequence,
    /// Whether a stream has gone back to sequences that it had used.
    pub(super) has_restarted: bool,
    /// The last sequence that a restore may have assigned twice. A source's position in the other
    /// history may make it pass over the messages up to there.
    pub(super) forked_through: Sequence,
    /// The payloads that a stream has logged or applied while it was exempt, or whose records were corrupt then.
    /// They may never reach a store, nor does a message that is removed within its own record.
    pub(super) logged: BTreeSet<Bytes>,
    /// The messages that a stream has lost, and whose sequences it may have used again.
    pub(super) displaced: Vec<(Sequence, StreamMessage)>,
    /// The messages that it has stored, copied or delivered under all rules.
    pub(super) checked: BTreeSet<u64>,
    /// The messages that a stream has removed under all rules.
    pub(super) removed: BTreeMap<u64, Reason>,
}

impl Promises {
    /// Every message that a stream has stored in any of its histories.
    pub(super) fn ever_stored(
        &self,
        group: GroupId,
    ) -> impl Iterator<Item = (Sequence, &StreamMessage)> {
        let displaced = self.records[&group].displaced.iter().map(|(at, it)| (*at, it));
        self.stored[&group].iter().map(|(at, it)| (*at, it)).chain(displaced)
    }

    /// Notes a record that a replica appends.
    pub(in crate::cluster) fn append(&mut self, group: GroupId, bytes: &Bytes) {
        if let Some(record) = self.records.get_mut(&group).filter(|it| it.is_exempt) {
            record.logged.extend(ledger::messages_of(bytes).into_iter().map(|it| it.payload));
        }
    }

    /// Notes the records that a replica applies. It may have appended them before it was exempt.
    pub(in crate::cluster) fn apply(
        &mut self,
        group: GroupId,
        log: &Log,
        after: Index,
        through: Index,
    ) {
        for index in after.max(log.base()).next().get()..=through.min(log.last()).get() {
            log.record(Index::new(index)).into_iter().for_each(|it| self.append(group, it));
        }
    }

    /// Forgets what a forked stream had released. Other messages may have those sequences now.
    pub(in crate::cluster) fn end_fork(&mut self, group: GroupId) {
        if let Some((record, stored)) = self.records.get_mut(&group).zip(self.stored.get(&group)) {
            let used = stored.keys().chain(record.displaced.iter().map(|(at, _)| at));
            record.forked_through = used.copied().max().unwrap_or_default();
        }
        self.accounts.entry(group).and_modify(|it| it.forget_from(Sequence::ZERO));
    }

    /// Notes the messages for which consumers have done all that they owe.
    fn note_deliveries(&mut self) {
        let Some(orders) = self.find(ORDERS) else { return };
        let checks_letters = self.letters().is_some();
        for (group, _, deliveries) in self.consumers.values() {
            let done = self.stored[&orders].iter().filter(|(at, _)| {
                deliveries.has_delivered(**at)
                    && deliveries.extensions.has_checked(**at, checks_letters)
            });
            let record = self.records.entry(*group).or_default();
            record.checked.extend(done.filter_map(|(_, it)| publish_number(&it.payload)));
        }
    }
}

impl Cluster {
    /// Checks what a group and its readers have done so far, and suspends the group's rules.
    pub(in crate::cluster) fn suspend_promises(&mut self, group: GroupId) {
        if let Some(Err((rule, what))) =
            self.jetstream.as_ref().map(|it| self.check_past(it, group))
        {
            self.violate(rule, what);
        }
        let Some(JetStream { promises, .. }) = self.jetstream.as_deref_mut() else { return };
        promises.note_deliveries();
        promises.has_loss = true;
        promises.records.entry(group).or_default().is_exempt = true;
        promises.unexplained.retain(|(of, _)| *of != group);
        promises.dropped.retain(|(of, _)| *of != group);
    }

    /// Whether a consumer's stream, or an origin of a mirror or source, may have lost messages.
    pub(in crate::cluster) fn reads_lossy_stream(&self, reader: GroupId) -> bool {
        let Some(JetStream { promises, .. }) = self.jetstream.as_deref() else { return false };
        let is_lossy = |name: &str| {
            let groups = promises.streams.get(name).map_or(&[][..], |groups| &groups[..]);
            groups.len() > 1 || groups.iter().any(|group| self.is_lossy(*group))
        };
        match &self.groups[reader.0 as usize] {
            GroupKind::Consumer(config) if config.durable_name == FEED => is_lossy(JOBS),
            GroupKind::Consumer(_) => is_lossy(ORDERS),
            _ => promises
                .links
                .iter()
                .any(|(copy, source)| *copy == reader && is_lossy(&source.name)),
        }
    }

    /// Counts the messages in an exempt replica's corrupt records as copied, unless one of the `members`
    /// of its incarnation has the record. A source that keeps the later records cannot copy them again in order.
    pub(in crate::cluster) fn note_corrupt_copies(
        &mut self,
        machine: Machine,
        group: GroupId,
        members: &[Machine],
    ) {
        let Some(log) = self.disks[machine.0].log(group) else { return };
        let has_copy = |index| {
            let peers = members
                .iter()
                .filter(|at| self.incarnation(**at, group) == self.incarnation(machine, group));
            let mut logs = peers.filter_map(|at| self.disks[at.0].log(group));
            logs.any(|it| it.is_readable(index) && it.record(index) == log.record(index))
        };
        let lost: Vec<_> = log.corrupt().filter(|index| !has_copy(*index)).collect();
        let Some(JetStream { promises, .. }) = self.jetstream.as_deref_mut() else { return };
        self.coverage.add(waived::CORRUPT_COPIES, lost.len() as u64);
        for record in lost.into_iter().filter_map(|index| log.record(index)) {
            promises.append(group, record);
        }
    }

    /// Continues the checks of a group from the state of its leader, which is on this node.
    pub(in crate::cluster) fn resume_promises(
        &mut self,
        leader: Machine,
        node: &Member,
        group: GroupId,
    ) {
        let Some(JetStream { promises, clients, .. }) = self.jetstream.as_deref_mut() else {
            return;
        };
        let orders = promises.find(ORDERS);
        let record = promises.records.entry(group).or_default();
        record.is_exempt = false;
        record.first_publish = clients.numbered;
        if let Some(model) = &self.histories[group.0 as usize].reference {
            record.first_sequence = model.last().next();
            let lost = promises.stored.entry(group).or_default().split_off(&record.first_sequence);
            record.has_restarted |= !lost.is_empty();
            record.displaced.extend(lost);
            promises.accounts.entry(group).or_default().forget_from(record.first_sequence);
            for (sequence, held) in model.messages() {
                promises.note_stored(group, *sequence, held.message.clone());
            }
            if promises.find(BUCKET) == Some(group) {
                let held =
                    model.messages().iter().map(|(at, it)| (at.get(), it.message.subject.clone()));
                clients.keys.resume(clients.numbered, held.collect());
                let logs = self.disks.iter().filter_map(|disk| disk.log(group));
                let unapplied = logs.flat_map(Log::records).filter(|(at, _)| *at > model.applied());
                let messages = unapplied.flat_map(|(_, record)| ledger::messages_of(record));
                clients.keys.logged =
                    messages.filter_map(|it| publish_number(&it.payload)).collect();
                self.coverage.add(waived::LOGGED_WRITES, clients.keys.logged.len() as u64);
                let stores = || self.disks.iter().filter_map(|disk| disk.store(group));
                let unreadable = promises.stored[&group].iter().filter(|(at, _)| {
                    !model.messages().contains_key(at) && stores().any(|it| it.is_lost(**at))
                });
                clients.keys.unreadable =
                    unreadable.map(|(at, it)| (at.get(), it.subject.clone())).collect();
                self.coverage
                    .add(waived::UNREADABLE_REVISIONS, clients.keys.unreadable.len() as u64);
            }
        }
        let has_letters = promises.find(DEAD) == Some(group);
        let Some(stored) = orders.map(|it| &promises.stored[&it]) else { return };
        for (own, followed, deliveries) in promises.consumers.values_mut() {
            if has_letters {
                deliveries.extensions.excuse_letters();
            }
            if let Some(consumer) = node.consumer(group).filter(|_| *own == group) {
                *followed = node.applied(group).unwrap_or_default();
                let records = self.disks[leader.0].log(group).into_iter().flat_map(Log::records);
                let applied =
                    records.filter(|(at, _)| at <= followed).filter_map(|(_, it)| ledger::read(it));
                let mut steps = Vec::new();
                for (_, record) in applied {
                    let normal = record.entries.iter().filter(|(kind, _)| *kind == 0);
                    steps.extend(normal.filter_map(|(_, data)| ConsumerOp::decode(data).ok()));
                }
                self.coverage.count(waived::RESUMED_CONSUMERS);
                deliveries.resume(consumer.state(), stored, &steps);
            }
        }
    }

    /// Counts the acknowledged messages by whether every rule applied to them.
    pub(crate) fn count_checked(&mut self) {
        for (history, losses) in self.histories.iter().zip(&self.losses) {
            history.count_checked(&losses.destroyed, &mut self.coverage);
        }
        let Some(mut jetstream) = self.jetstream.take() else { return };
        let JetStream { promises, clients, .. } = &mut *jetstream;
        promises.note_deliveries();
        for (copy, source) in &promises.links {
            let is_checked = self.is_link_checked(promises, *copy, source);
            self.coverage.add(waived::UNCHECKED_LINKS, u64::from(!is_checked));
        }
        let mut states = BTreeMap::new();
        for (name, groups) in &promises.streams {
            for group in groups {
                let held = self.model(*group).messages().keys();
                let undone = held.filter(|at| promises.accounts[group].was_discarded(**at)).count();
                self.coverage.add(waived::UNDONE_REMOVALS, undone as u64);
                states.extend(
                    self.judge_messages(promises, name, *group)
                        .into_iter()
                        .map(|(number, state)| ((name.as_str(), number), state)),
                );
            }
        }
        let publishes = clients.acknowledged.iter().map(|(stream, _, number)| (*stream, *number));
        for message in publishes.chain(clients.keys.acknowledged().map(|it| (BUCKET, it))) {
            self.coverage.count(states.get(&message).copied().unwrap_or(UNCHECKED_IN_GROUP));
        }
        self.jetstream = Some(jetstream);
    }

    /// The state in the coverage for each publish that a stream has stored.
    fn judge_messages(
        &self,
        promises: &Promises,
        name: &str,
        group: GroupId,
    ) -> BTreeMap<u64, &'static str> {
        let own = &promises.records[&group];
        let links = promises.links.iter().filter(|(_, source)| source.name == name);
        let links: Vec<_> = links
            .map(|(copy, source)| {
                let stored = promises.ever_stored(*copy).map(|(_, it)| &it.payload);
                let copied = stored
                    .chain(&promises.records[copy].logged)
                    .filter_map(|it| publish_number(it));
                (
                    *copy,
                    source,
                    copied.collect::<BTreeSet<_>>(),
                    self.is_link_checked(promises, *copy, source),
                )
            })
            .collect();
        let mut states = BTreeMap::new();
        for (sequence, message) in promises.ever_stored(group) {
            let Some(number) = publish_number(&message.payload) else { continue };
            let held = self.model(group).messages().get(&sequence);
            let is_held =
                !own.is_exempt && held.is_some_and(|it| it.message.payload == message.payload);
            let removal = own.removed.get(&number);
            let is_accounted = !self.is_lossy(group) || is_held || removal.is_some();
            // Either no reader owes anything for the message, or the final check has decided that.
            let is_judged = |has_final_check: bool| {
                removal.is_some_and(|it| *it != Reason::Release) || has_final_check && is_accounted
            };
            let has_done = |reader: &GroupId| promises.records[reader].checked.contains(&number);
            let are_copies_checked = links.iter().all(|(copy, source, copied, is_checked)| {
                !selects(source, &message.subject)
                    || has_done(copy)
                    || !copied.contains(&number)
                        && is_judged(*is_checked && sequence > own.forked_through)
            });
            let are_consumers_checked =
                promises.consumers.values().all(|(reader, _, deliveries)| {
                    let is_waived = deliveries.is_excused(sequence)
                        || !deliveries
                            .extensions
                            .has_checked(sequence, promises.letters().is_some());
                    name != ORDERS
                        || !deliveries.selects(&message.subject)
                        || has_done(reader)
                        || !is_waived && is_judged(!own.is_exempt && !self.is_exempt(*reader))
                });
            let is_destroyed = self.losses[group.0 as usize].destroyed.contains(&sequence);
            let state = if !own.checked.contains(&number) || !is_accounted && !is_destroyed {
                UNCHECKED_IN_GROUP
            } else if !are_copies_checked || !are_consumers_checked {
                UNCHECKED_IN_READER
            } else if is_accounted {
                CHECKED
            } else {
                CHECKED_UNTIL_DESTROYED
            };
            // A schedule's firings repeat its payload.
            states.entry(number).or_insert(state);
        }
        states
    }
}
