//! Lends the node's shared state to one group for a step, and does the work that follows from it.

use super::charges::Charge;
use super::group::{Group, StateMachine};
use super::info::Names;
use super::journal::Entry;
use super::{Groups, borrow_context, review_memory};
use crate::ids::{GroupId, LoadId, Sequence};
use crate::internal::context::Context;
use crate::ledger::Part;
use crate::stream::{Reader, Stream};
use crate::time::Time;
use crate::wake::{Wake, earliest};

/// The effect of a step on its group. Most steps under load and all steps at rest have a small one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// The leader queued a proposal. The flush that sends it, or the response that makes room for
    /// that flush, settles the group.
    Queued,
    /// A heartbeat or its response changed only the time of the last contact. A leader settles
    /// whenever it sends a heartbeat, and a follower at the first one after any other step.
    Contact,
    /// A stream added a catchup message to the block that it writes later, and only its size changed.
    Buffered,
    Any,
}

impl Groups {
    /// Starts to read messages of a stream; `None` if the group is not a stream's.
    pub(crate) fn fetch(
        &mut self,
        id: GroupId,
        reader: Reader,
        sequences: &[Sequence],
        max_bytes: u64,
    ) -> Option<LoadId> {
        let mut load = None;
        self.with_stream(id, |stream, cx| {
            load = Some(stream.fetch(cx, reader, sequences, max_bytes))
        });
        load
    }

    /// Computes a value from a group and the names of servers; `None` if the group is closed.
    pub(crate) fn inspect<T>(
        &mut self,
        id: GroupId,
        look: fn(&Group, &Context<'_>, Names<'_>) -> T,
    ) -> Option<T> {
        let mut found = None;
        self.with_names(id, |group, context, names| found = Some(look(group, context, names)));
        found
    }

    /// Lends a consumer's group, and that of its stream, for a step that only queues proposals. The
    /// flush that sends them settles the group.
    pub(crate) fn with_consumer<T>(
        &mut self,
        id: GroupId,
        stream: Option<GroupId>,
        step: impl FnOnce(&mut Group, Option<&Group>, Context<'_>) -> Option<T>,
    ) -> Option<T> {
        let (group, stream) = match stream {
            Some(stream) => {
                self.slots.with_stream(id, stream).map(|(group, it)| (group, Some(it)))?
            }
            None => (self.slots.get_mut(id)?, None),
        };
        let context = borrow_context!(self, group.account, self.stretch.of(group, &self.config));
        let result = step(group, stream, context)?;
        if group.member.raft.has_to_flush(self.memory.limits(&self.config.limits)) {
            self.flushes.insert(id);
        }
        if group.delivery_bytes != group.cost.of_part(Part::Reads) {
            let change = self.memory.update(group, &self.common.allowed, &self.config.limits);
            self.tidying.note(self.now, id, change);
            review_memory!(self);
        }
        Some(result)
    }

    /// Counts the bytes that the links of a stream have queued.
    pub(crate) fn count_queued_copies(&mut self, id: GroupId, bytes: u64) {
        let Some(group) = self.slots.get_mut(id) else { return };
        let bytes = bytes.try_into().unwrap_or(u32::MAX);
        if group
            .stream_mut()
            .is_some_and(|it| core::mem::replace(&mut it.origins.queued_bytes, bytes) != bytes)
        {
            let change = self.memory.update(group, &self.common.allowed, &self.config.limits);
            self.tidying.note(self.now, id, change);
            review_memory!(self);
        }
    }

    /// Runs a step on the group that issued this load.
    pub(super) fn with_load(
        &mut self,
        load: LoadId,
        step: impl FnOnce(&mut Group, &mut Context<'_>),
    ) {
        if let Some(group) = self.out.take_load(load) {
            self.with(group, step);
        }
    }

    /// Runs a step on one group, then settles the group and updates the node's indexes of it.
    pub(crate) fn with(&mut self, id: GroupId, step: impl FnOnce(&mut Group, &mut Context<'_>)) {
        self.with_names(id, |group, cx, _| step(group, cx));
    }

    /// Like `with`, for a step of a stream. Any other group only settles.
    pub(crate) fn with_stream(
        &mut self,
        id: GroupId,
        step: impl FnOnce(&mut Stream, &mut Context<'_>),
    ) {
        self.with(id, |group, cx| group.stream_mut().map_or((), |stream| step(stream, cx)));
    }

    /// Like `with_load`, for a stream's read.
    pub(super) fn with_read(
        &mut self,
        load: LoadId,
        step: impl FnOnce(&mut Stream, &mut Context<'_>),
    ) {
        if let Some(group) = self.out.take_load(load) {
            self.with_stream(group, step);
        }
    }

    /// Like `with`, for a step that needs the names of servers.
    pub(crate) fn with_names(
        &mut self,
        id: GroupId,
        step: impl FnOnce(&mut Group, &mut Context<'_>, Names<'_>),
    ) {
        let mut step = Some(step);
        self.run_step(id, &mut |group, cx, names| {
            if let Some(step) = step.take() {
                step(group, cx, names);
            }
            Effect::Any
        });
    }

    /// Runs a step once, and then the work that its effect requires.
    pub(super) fn run_step(
        &mut self,
        id: GroupId,
        step: &mut dyn FnMut(&mut Group, &mut Context<'_>, Names<'_>) -> Effect,
    ) {
        let Some(group) = self.slots.get_mut(id) else { return };
        let mut context =
            borrow_context!(self, group.account, self.stretch.of(group, &self.config));
        let names = Names { of_peers: &self.peers, cluster: &self.cluster };
        let charge = Charge::begin(&mut self.usage, group, &mut context);
        group.member.raft.count_pulses(&context.common.pairs);
        let was_asleep = group.member.raft.is_asleep();
        let effect = step(group, &mut context, names);
        if let Some(charge) = charge {
            charge.count_in_flight(&mut self.usage, group);
        }
        match effect {
            Effect::Queued => {
                if group.member.raft.has_to_flush(self.memory.limits(&self.config.limits)) {
                    self.flushes.insert(id);
                }
                return;
            }
            Effect::Contact if group.leading.is_some() => return,
            Effect::Contact if group.at_rest => {
                group.member.raft.note_leader(self.now);
                let deadline = earliest!(group.member.raft.deadline(), group.other_deadline);
                return self.set_timer(id, deadline);
            }
            effect => group.at_rest = effect == Effect::Contact && group.is_settled(),
        }
        if effect != Effect::Buffered {
            group.settle(&mut context);
        }
        if let Some(charge) = charge {
            charge.end(&mut self.usage, group, &mut context);
        }
        if effect == Effect::Buffered {
            return self.footprint.update(group);
        }
        self.has_changed = true;
        self.copies.follow(group);
        if group.wanted.is_some() && group.resize(&mut context) {
            self.resized.push(id);
        }
        if group.member.raft.is_asleep() {
            let is_idle = group.may_sleep();
            group.member.raft.wake_unless_idle(&mut context, is_idle);
        }
        if group.member.raft.is_asleep() && !was_asleep {
            group.member.raft.release_memory();
            if let Some(stream) = group.stream_mut() {
                stream.release_memory();
            }
        }
        self.footprint.update(group);
        let change = self.memory.update(group, &self.common.allowed, &self.config.limits);
        self.tidying.note(self.now, id, change);
        self.common.pairs.watch(group.member.raft.others());
        match &group.machine {
            StateMachine::Stream(stream) if stream.is_uncounted() => {
                self.common.occupancy.uncounted.insert(id)
            }
            _ => self.common.occupancy.uncounted.remove(&id),
        };
        if self.common.options.leadership_changes {
            group.announce_leadership(&mut self.out);
        }
        group.other_deadline = group.deadline_besides_raft();
        let deadline = earliest!(group.member.raft.deadline(), group.other_deadline);
        if !matches!(group.machine, StateMachine::Plain(_)) {
            self.journal.push_for(group.account, Entry::Stepped(id));
        }
        // The review may raise the limits under which the group flushes.
        review_memory!(self);
        let limits = self.memory.limits(&self.config.limits);
        if self.slots.get(id).is_some_and(|group| group.member.raft.has_to_flush(limits)) {
            self.flushes.insert(id);
        }
        self.set_timer(id, deadline);
    }

    #[inline(always)]
    fn set_timer(&mut self, id: GroupId, deadline: Option<(Time, Wake)>) {
        // Each message postpones a follower's election. A node that sends pulses wakes often anyway,
        // so the earlier timer may stay, and find nothing due.
        let is_postponed = |(set, _): (Time, Wake)| matches!(deadline, Some((new, Wake::Election)) if self.now < set && set <= new);
        let set = self.timers.get(id);
        if set != deadline && (self.common.pairs.peers.is_empty() || !set.is_some_and(is_postponed))
        {
            self.timers.set(id, deadline);
        }
    }
}
