//! Lends the node's shared state to one group for a step, and does the work that follows from it.

use super::group::{Group, StateMachine};
use super::info::Names;
use super::journal::Entry;
use super::{Groups, borrow_context};
use crate::context::Context;
use crate::ids::{GroupId, LoadId, Sequence};
use crate::stream::{Reader, Stream};
use crate::time::Time;
use crate::usage::Usage;
use crate::usage::arrivals::near_limits;
use crate::wake::Wake;
use crate::wire::StorageType;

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

#[inline]
fn count_in_flight(usage: &mut Usage, group: &mut Group, near: [bool; 2]) {
    let mut arriving = [0; 2];
    if near != [false; 2]
        && let Some(stream) = group.stream_mut()
        && let at = usize::from(stream.config().storage == StorageType::File)
        && near[at]
    {
        arriving[at] = stream.publisher().map_or(0, |mut it| it.growth_in_flight());
    }
    usage.set_arriving(group.account, &mut group.arriving, arriving);
    if usage.is_metering() {
        let flight = group.stream().and_then(|it| Some((it.config(), it.leadership()?.bytes())));
        usage.set_in_flight(group.account, group.id, flight);
    }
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
        if group.raft.has_to_flush(&self.config.limits) {
            self.flushes.insert(id);
        }
        Some(result)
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
        let (stored, near) =
            (context.stored, near_limits(context.stored, context.limits, context.pace));
        // A stream counts its own publishes.
        self.usage.set_arriving(group.account, &mut group.arriving, [0; 2]);
        if self.usage.is_metering()
            && let Some(stream) = group.stream()
        {
            let (own, limit) = (stream.stored_bytes(), context.limits.account_bytes.get());
            self.usage.set_in_flight(group.account, id, None);
            context.stored = self.usage.stored_for(group.account, stream.config(), own, limit);
        }
        context.pace.arriving = self.usage.arrivals.node;
        if context.pace.arriving != [0; 2] {
            let expected = stored.account.saturating_add(self.usage.arrivals.of(group.account));
            context.stored.account = context.stored.account.max(expected);
        }
        group.raft.count_pulses(&context.pace.pairs);
        let was_asleep = group.raft.is_asleep();
        let effect = step(group, &mut context, names);
        count_in_flight(&mut self.usage, group, near);
        match effect {
            Effect::Queued => {
                if group.raft.has_to_flush(&self.config.limits) {
                    self.flushes.insert(id);
                }
                return;
            }
            Effect::Contact if group.leading.is_some() => return,
            Effect::Contact if group.at_rest => {
                group.raft.note_leader(self.now);
                let deadline = group.raft.deadline().into_iter().chain(group.other_deadline);
                return self.set_timer(id, deadline.min());
            }
            effect => group.at_rest = effect == Effect::Contact && group.is_settled(),
        }
        if effect != Effect::Buffered {
            group.settle(&mut context);
        }
        count_in_flight(&mut self.usage, group, near);
        let after = group.stored_by_type();
        let before = core::mem::replace(&mut group.charged, after);
        self.usage.changed_by_type(group.account, before, after);
        context.pace.count_stored(before, after);
        if effect == Effect::Buffered {
            return;
        }
        self.has_changed = true;
        if group.resize(&mut context) {
            self.resized.push(id);
        }
        if group.raft.is_asleep() {
            let is_idle = group.may_sleep();
            group.raft.wake_unless_idle(&mut context, is_idle);
        }
        if group.raft.is_asleep() && !was_asleep {
            group.raft.release_memory();
            if let Some(stream) = group.stream_mut() {
                stream.release_memory();
            }
        }
        self.pace.pairs.watch(group.raft.others());
        match &group.machine {
            StateMachine::Stream(stream) if stream.is_uncounted() => self.pace.uncounted.insert(id),
            _ => self.pace.uncounted.remove(&id),
        };
        if self.pace.options.leadership_changes {
            group.announce_leadership(&mut self.out);
        }
        group.other_deadline = group.deadline_besides_raft();
        let deadline = group.raft.deadline().into_iter().chain(group.other_deadline).min();
        if group.raft.has_to_flush(&self.config.limits) {
            self.flushes.insert(id);
        }
        self.journal.push_for(group.account, Entry::Stepped(id));
        self.set_timer(id, deadline);
    }

    fn set_timer(&mut self, id: GroupId, deadline: Option<(Time, Wake)>) {
        // Each message postpones a follower's election. A node that sends pulses wakes often anyway,
        // so the earlier timer may stay, and find nothing due.
        let is_postponed = |(set, _): (Time, Wake)| matches!(deadline, Some((new, Wake::Election)) if self.now < set && set <= new);
        if self.pace.pairs.peers.is_empty() || !self.timers.get(id).is_some_and(is_postponed) {
            self.timers.set(id, deadline);
        }
    }
}
