//! The rule that trusts no node: an acknowledged message is served, or lies on the disk of a replica that
//! waits for an operator.
//!
//! It is decided from what clients were told, what the harness did, and the messages on the modelled
//! disks. No mark or text of a node ends the obligation. Only a [`Release`] does, or a removal that the
//! stream's configuration allows. It covers the streams in files.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::config::GroupKind;
use jetwake::ids::{GroupId, Index, Sequence};
use jetwake::wire::{RetentionPolicy, StreamConfig};

use super::Cluster;
use crate::checkers::acked_kept::Contents;
use crate::checkers::committed_stays::touched;
use crate::coverage::waived;
use crate::jetstream::clients::publish_number;
use crate::jetstream::plan::BUCKET;
use crate::ledger;
use crate::log::Log;
use crate::network::Machine;
use crate::records::{self, StreamMessage};
use crate::store::Store;

pub(crate) const CUSTODY: &str = "an acknowledged message is served, or waits for an operator";
const CONFLICTS: &str = "only a restore or a rescue causes a conflict";

/// The number that a client gave a message.
pub(super) type Publish = u64;

/// What the harness did that ends the obligation for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Release {
    /// It destroyed the last copy on a member.
    Destroyed,
    /// It consented to a loss in the group.
    Consented,
}

/// The obligations of one stream that have ended.
#[derive(Debug, Default)]
pub(super) struct Custody {
    destroyed: BTreeSet<Publish>,
    /// The first publish since the harness last consented to a loss.
    consented_before: Publish,
    /// The messages that restored disks have brought beside a quorum of untouched ones. The restore has
    /// replaced those replicas, so their messages are no copies that the group must keep.
    replaced: BTreeMap<Machine, BTreeSet<Publish>>,
}

impl Custody {
    fn release_of(&self, message: Publish) -> Option<Release> {
        if self.destroyed.contains(&message) {
            Some(Release::Destroyed)
        } else {
            (message < self.consented_before).then_some(Release::Consented)
        }
    }
}

/// Whether a configuration removes messages by itself, or lets a publish do so.
fn removes_messages(config: &StreamConfig) -> bool {
    let limits = [config.max_msgs, config.max_bytes, config.max_age, config.max_msgs_per_subject];
    limits.into_iter().any(|limit| limit > 0)
        || config.retention != RetentionPolicy::Limits
        || config.allow_rollup_hdrs
        || config.allow_msg_ttl
}

/// The messages that a replica can read from its store, or can still apply from its records before `end`.
pub(super) fn readable(
    log: &Log,
    store: &Store,
    end: Option<Index>,
) -> impl Iterator<Item = StreamMessage> {
    let stored = move |is_lost: bool| {
        let messages = store.messages().iter();
        let chosen = messages.filter(move |(sequence, _)| store.is_lost(**sequence) == is_lost);
        chosen.filter_map(|(_, bytes)| records::stream_message(bytes))
    };
    let mark = store.mark().unwrap_or_default();
    let logged = log
        .records()
        .filter(move |(index, _)| log.base() <= mark.applied && mark.applied < *index)
        .take_while(move |(index, _)| log.is_readable(*index) && end.is_none_or(|end| *index < end))
        .flat_map(move |(index, record)| {
            // The replica does not apply again what it has applied of a record.
            let is_begun = index <= touched(&mark);
            let is_applied = move |message: &StreamMessage| {
                is_begun && stored(true).any(|lost| lost.payload == message.payload)
            };
            ledger::messages_of(record).into_iter().filter(move |message| !is_applied(message))
        });
    stored(false).chain(logged)
}

impl Cluster {
    fn is_in_custody(&self, group: GroupId) -> bool {
        self.recovers_groups()
            && matches!(self.groups[group.0 as usize], GroupKind::Stream(_))
            && !self.is_in_memory(group)
            && !self.assigned.is_volatile(group)
    }

    fn publish_of(&self, group: GroupId, message: &StreamMessage) -> Option<Publish> {
        if self.jetstream.is_some() {
            return publish_number(&message.payload);
        }
        let (number, _) = self.histories[group.0 as usize].by_id(&message.message_id()?)?;
        Some(number as Publish)
    }

    /// The messages whose publishers have an acknowledgement. A name that a restored meta group has
    /// created twice belongs to its last group.
    fn acknowledged_in(&self, group: GroupId) -> Vec<Publish> {
        let (Some(jetstream), GroupKind::Stream(config)) =
            (&self.jetstream, &self.groups[group.0 as usize])
        else {
            let numbers = self.histories[group.0 as usize].acknowledged_numbers();
            return numbers.map(|number| number as Publish).collect();
        };
        let clients = &jetstream.clients;
        let published = clients.acknowledged.iter().filter(|(stream, ..)| *stream == config.name);
        let written = clients.keys.acknowledged().filter(|_| config.name == BUCKET);
        published.map(|(.., number)| *number).chain(written).collect()
    }

    /// The messages that a replica can read from its store, or can still apply from its log.
    pub(super) fn readable_on(&self, machine: Machine, group: GroupId) -> BTreeSet<Publish> {
        self.readable_before(machine, group, None)
    }

    /// Like [`Self::readable_on`], but without a deposed leader's records, which Raft may discard. Such a
    /// record can hold a client's first attempt at a publish that was acknowledged later.
    fn safe_on(&self, machine: Machine, group: GroupId) -> BTreeSet<Publish> {
        let both = self.disks[machine.0].log(group).zip(self.ledger.group(group));
        let first_replaced = both.and_then(|(log, known)| {
            let is_replaced =
                |at: &Index| known.committed(*at).is_some_and(|it| Some(it) != log.digest(*at));
            log.records().map(|(index, _)| index).find(is_replaced)
        });
        self.readable_before(machine, group, first_replaced)
    }

    fn readable_before(
        &self,
        machine: Machine,
        group: GroupId,
        end: Option<Index>,
    ) -> BTreeSet<Publish> {
        let disk = &self.disks[machine.0];
        let both = disk.log(group).zip(disk.store(group));
        let Some((log, store)) = both.filter(|_| self.is_in_custody(group)) else {
            return BTreeSet::new();
        };
        readable(log, store, end).filter_map(|message| self.publish_of(group, &message)).collect()
    }

    /// Notes that a fault has hit a replica that could read these messages before.
    pub(super) fn note_destroyed(
        &mut self,
        group: GroupId,
        mut before: BTreeSet<Publish>,
        holders: impl Iterator<Item = Machine>,
    ) {
        for machine in holders {
            if !before.is_empty() {
                let left = self.safe_on(machine, group);
                before.retain(|message| !left.contains(message));
            }
        }
        self.losses[group.0 as usize].custody.destroyed.extend(before);
    }

    /// Notes the messages of a restored replica that the operator does not mean the group to keep.
    pub(super) fn note_replaced(&mut self, machine: Machine, group: GroupId) {
        let messages = self.readable_on(machine, group);
        self.losses[group.0 as usize].custody.replaced.insert(machine, messages);
    }

    /// Ends the obligation for what only a replaced replica has, before that is set aside.
    pub(super) fn release_replaced(&mut self, machine: Machine, group: GroupId) {
        if let Some(messages) = self.losses[group.0 as usize].custody.replaced.remove(&machine) {
            let members: Vec<_> = self.voters(group).iter().filter(|at| *at != machine).collect();
            self.note_destroyed(group, messages, members.into_iter());
        }
    }

    /// Notes the harness's consent to a loss in a group. Until now, some replica must have kept everything.
    pub(super) fn consent_to_loss(&mut self, group: GroupId) {
        if !self.is_in_custody(group) {
            return;
        }
        let machines = self.machines().into_iter();
        let kept: BTreeSet<_> = machines.flat_map(|at| self.readable_on(at, group)).collect();
        if let Err(what) = self.check_kept(group, &kept) {
            self.violate(CUSTODY, format!("no replica {what}, before the operator's consent"));
        }
        self.extend_consent(group);
    }

    /// Extends a consent to all messages that were published so far.
    pub(super) fn extend_consent(&mut self, group: GroupId) {
        let published = match &self.jetstream {
            Some(jetstream) => jetstream.clients.numbered,
            None => self.histories[group.0 as usize].publications().len() as Publish,
        };
        self.losses[group.0 as usize].custody.consented_before = published;
    }

    /// Checks a replica that says that it is in conflict.
    pub(super) fn check_conflict(&mut self, machine: Machine, group: GroupId) {
        self.coverage.count("conflicts");
        if self.losses[group.0 as usize].blind_founder.is_some() {
            self.coverage.count(waived::BLIND_FOUNDER);
        } else if !self.may_have_parted() {
            self.violate(CONFLICTS, format!("{machine} is in conflict with {group}"));
        }
    }

    /// Checks the messages that a member serves at the end of a run.
    pub(super) fn check_custody(
        &self,
        machine: Machine,
        group: GroupId,
        contents: &Contents,
    ) -> Result<(), (&'static str, String)> {
        if !self.is_in_custody(group) {
            return Ok(());
        }
        let served = contents.values().filter_map(|held| self.publish_of(group, held)).collect();
        self.check_kept(group, &served)
            .map_err(|what| (CUSTODY, format!("{machine} is not one that {what}")))
    }

    /// Counts the acknowledged messages that a stream has lost with the harness's help.
    pub(super) fn count_releases(&mut self, group: GroupId, contents: &Contents) {
        if !self.is_in_custody(group) {
            return;
        }
        let served = contents.values().filter_map(|held| self.publish_of(group, held)).collect();
        for message in self.missing_from(group, &served) {
            match self.losses[group.0 as usize].custody.release_of(message) {
                Some(Release::Destroyed) => self.coverage.count(waived::DESTROYED),
                Some(Release::Consented) => self.coverage.count(waived::CONSENTED),
                None => {}
            }
        }
    }

    fn check_kept(&self, group: GroupId, kept: &BTreeSet<Publish>) -> Result<(), String> {
        let custody = &self.losses[group.0 as usize].custody;
        let mut missing = self.missing_from(group, kept);
        missing.retain(|message| custody.release_of(*message).is_none());
        match missing[..] {
            [] => Ok(()),
            [first, ..] => Err(format!(
                "has the acknowledged publish {first} of {group}; {} are lost",
                missing.len()
            )),
        }
    }

    /// The acknowledged messages that are not among these, and that the stream had no reason to remove.
    fn missing_from(&self, group: GroupId, kept: &BTreeSet<Publish>) -> Vec<Publish> {
        let mut missing = self.acknowledged_in(group);
        missing.retain(|message| !kept.contains(message));
        if missing.is_empty() {
            return missing;
        }
        let removes = self.removes_by_itself(group);
        let mut stored = BTreeSet::new();
        let mut removed = BTreeSet::new();
        for item in &self.losses[group.0 as usize].survival.items {
            let Some(message) = records::stream_message(&item.bytes) else { continue };
            let Some(publish) = self.publish_of(group, &message) else { continue };
            let sequence = item.sequence.unwrap_or_default();
            stored.insert(publish);
            if item.is_removed && (removes || self.was_removal_asked(group, sequence, &message)) {
                removed.insert(publish);
            }
        }
        // A message that its own record removes reaches no store.
        let may_skip_store = removes || self.has_purged(group);
        missing.retain(|message| {
            !removed.contains(message) && (stored.contains(message) || !may_skip_store)
        });
        let siblings = self.namesakes(group);
        missing.retain(|message| siblings.is_empty() || stored.contains(message));
        missing
    }

    /// The other groups that clients have created under a stream's name.
    fn namesakes(&self, group: GroupId) -> Vec<GroupId> {
        let name_of = |group: GroupId| match &self.groups[group.0 as usize] {
            GroupKind::Stream(config) if self.jetstream.is_some() => Some(&config.name),
            _ => None,
        };
        let all = (0..self.groups.len() as u32).map(GroupId);
        all.filter(|other| {
            *other != group && name_of(group).is_some() && name_of(*other) == name_of(group)
        })
        .collect()
    }

    /// Whether any configuration that clients have given a stream removes messages.
    fn removes_by_itself(&self, group: GroupId) -> bool {
        let GroupKind::Stream(first) = &self.groups[group.0 as usize] else { return false };
        let is_updated = match &self.jetstream {
            Some(jetstream) => jetstream.clients.plan.updates,
            None => group.0 as usize >= self.setup.groups.len(),
        };
        is_updated || removes_messages(first)
    }

    fn has_purged(&self, group: GroupId) -> bool {
        match &self.jetstream {
            Some(jetstream) => !jetstream.clients.removals.is_empty(),
            None => self.histories[group.0 as usize].has_removal_requests(),
        }
    }

    fn was_removal_asked(
        &self,
        group: GroupId,
        sequence: Sequence,
        message: &StreamMessage,
    ) -> bool {
        match &self.jetstream {
            Some(jetstream) => {
                jetstream.clients.removals.iter().any(|range| range.contains(&sequence.get()))
            }
            None => self.histories[group.0 as usize].was_removal_asked(sequence, &message.subject),
        }
    }
}
