//! Connects a consumer to its Raft group, and responds to an application's actions.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use bytes::Bytes;
use serde_json::json;

use super::group::{Group, StateMachine, done};
use super::refusal;
use crate::command::Report;
use crate::consumer::{Consumer, ConsumerError, Decided};
use crate::event::ConsumerAction;
use crate::ids::RequestId;
use crate::internal::context::Context;
use crate::internal::response::Response;
use crate::raft::Committed;
use crate::wire::{AckPolicy, ApiError, ConsumerOp, ConsumerState, EntryKind};

/// The op of the entry in a consumer's log that holds its state from a backup.
pub(crate) const RESTORED_STATE: u8 = 250;

/// The log at which a consumer that serves NATS clients takes a snapshot. Its state is small, and a
/// node may have thousands of consumers.
const MAX_LOG_BYTES: u64 = 16 << 20;
/// The same for one in memory without acknowledgements, whose state is four numbers.
const MAX_ORDERED_LOG_BYTES: u64 = 32 << 10;

impl Group {
    /// The bytes of log at which the group takes a snapshot.
    pub(super) fn log_before_snapshot(&self, context: &Context<'_>) -> u64 {
        let limit = context.limits.log_before_snapshot.get();
        match &self.machine {
            StateMachine::Consumer(consumer) if context.out.clients.leaf => {
                let config = consumer.config();
                let is_ordered = config.mem_storage && config.ack_policy == AckPolicy::None;
                limit.min(if is_ordered { MAX_ORDERED_LOG_BYTES } else { MAX_LOG_BYTES })
            }
            _ => limit,
        }
    }

    /// Proposes an application's action. The response is sent once it is committed.
    pub(super) fn handle_consumer_action(
        &mut self,
        context: &mut Context<'_>,
        id: RequestId,
        action: &ConsumerAction,
    ) {
        let StateMachine::Consumer(consumer) = &mut self.machine else { return };
        let step = match consumer.decide(context.wall_time(), action, context.limits) {
            Ok(Some(step)) => step,
            Ok(None) => return context.out.answer(id, done()),
            Err(error) => return context.out.answer(id, Response::error(error)),
        };
        let entry = step.to_bytes();
        let encode = |buffer: &mut Vec<u8>| buffer.extend_from_slice(&entry);
        match self.member.raft.propose(context, EntryKind::Normal, entry.len(), encode) {
            Ok(()) => consumer.proposed(id, step),
            Err(error) => context.out.answer(id, Response::error(refusal(error))),
        }
    }

    pub(super) fn apply_steps(&mut self, context: &mut Context<'_>, committed: &Committed) {
        let own = self.leading == Some(committed.entry.term);
        let StateMachine::Consumer(consumer) = &mut self.machine else { return };
        if consumer.ignores(committed.index) {
            return consumer.reached(committed.index);
        }
        consumer.activity.now =
            (own || !self.member.raft.others().is_empty()).then(|| context.wall_time());
        for (kind, entry) in committed.entry.entries.views() {
            if kind != EntryKind::Normal {
                continue;
            }
            let applied = match entry.strip_prefix(&[RESTORED_STATE]) {
                Some(state) => restore(consumer, state, self.leading.is_some()).map(|()| None),
                None => consumer.apply(entry, own),
            };
            match applied {
                Ok(Some(decided)) => {
                    let answer = outcome(consumer, &decided);
                    context.out.answer(decided.request, answer);
                }
                Ok(None) => {}
                Err(error) => {
                    let why = format!("record {}: {error}", committed.index);
                    return self.member.raft.stop(context, why);
                }
            }
        }
        consumer.reached(committed.index);
    }

    /// Takes a snapshot of the consumer. Returns whether one was created, even if Raft rejected it.
    pub(super) fn snapshot_consumer(&mut self, context: &mut Context<'_>) -> bool {
        let StateMachine::Consumer(consumer) = &self.machine else { return false };
        let (index, data) = (consumer.applied(), consumer.snapshot());
        if let Err(why) = self.member.raft.take_snapshot(context, index, data, true) {
            context.out.report(self.id, Report::SnapshotRefused(why));
        }
        true
    }

    pub(super) fn consumer_leadership_changed(&mut self, context: &mut Context<'_>, leads: bool) {
        let StateMachine::Consumer(consumer) = &mut self.machine else { return };
        for request in consumer.leadership_lost() {
            context.out.answer(request, Response::error(ApiError::CLUSTER_NOT_AVAIL));
        }
        if leads {
            consumer.leadership_gained();
        }
    }
}

/// Applies a consumer's state from a backup, which precedes all steps. A repeated entry has no effect.
fn restore(consumer: &mut Consumer, state: &[u8], leads: bool) -> Result<(), ConsumerError> {
    let was_started = consumer.is_started();
    if *consumer.state() == ConsumerState::default() {
        consumer.install(consumer.applied(), &Bytes::copy_from_slice(state))?;
    }
    if leads && !was_started {
        // The leader's decisions start from the new state.
        consumer.leadership_gained();
    }
    Ok(())
}

/// The response to a committed action.
fn outcome(consumer: &Consumer, decided: &Decided) -> Response {
    let ConsumerOp::Delivered { consumer: delivery, stream, count, .. } = &decided.step else {
        return done();
    };
    let mut response = json!({
        "consumer_seq": delivery,
        "stream_seq": stream,
        "deliveries": count,
    });
    if consumer.exceeds(*count) {
        response["exceeded"] = true.into();
    }
    Response::done(response.to_string())
}
