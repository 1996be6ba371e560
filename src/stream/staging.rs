//! Holds an atomic batch's messages until its last one is applied, so that all or none are stored.
//!
//! Upstream: `batchApply` in `server/jetstream_batching.go` and `applyStreamEntries` in
//! `server/jetstream_cluster.go`. A batch may span records. Until it is committed or abandoned, the
//! store's mark stays before its first message, so that a restart replays all of it.

use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

use super::contents::{Applied, Contents};
use crate::canary::inject_bug;
use crate::ids::Term;
use crate::limits::Limits;
use crate::wire::{BatchMessage, StreamMessage};

/// A batch that is neither committed nor abandoned yet.
#[derive(Debug)]
pub(super) struct StagedBatch {
    id: Bytes,
    /// The applied position before its first message.
    pub(super) start: Applied,
    messages: Vec<StagedMessage>,
}

/// One message of a staged batch.
#[derive(Debug)]
pub(super) struct StagedMessage {
    /// The record that contained it.
    record: Bytes,
    /// The part of the record that is stored.
    pub(super) data: Bytes,
    pub(super) message: StreamMessage,
}

impl StagedBatch {
    /// The number of messages staged so far.
    pub(super) const fn count(&self) -> u64 {
        self.messages.len() as u64
    }

    /// Returns the messages and the block that they are slices of. The block is `record` if that
    /// contains them all, and a copy otherwise.
    pub(super) fn into_block(self, record: &Bytes) -> (Vec<StagedMessage>, Bytes) {
        let Self { mut messages, .. } = self;
        let same = |message: &StagedMessage| {
            message.record.as_ptr() == record.as_ptr() && message.record.len() == record.len()
        };
        if messages.iter().all(same) {
            return (messages, record.clone());
        }
        let length = messages.iter().map(|message| message.data.len()).sum();
        let mut block = BytesMut::with_capacity(length);
        for message in &messages {
            block.extend_from_slice(&message.data);
        }
        let block = block.freeze();
        let mut rest = block.clone();
        for message in &mut messages {
            message.data = rest.split_to(message.data.len());
        }
        (messages, block)
    }
}

impl Contents {
    /// Adds a message to its batch, or starts one. Returns false if the message is out of order.
    /// The batch is then abandoned, and each of its messages counts as failed.
    pub(super) fn stage(
        &mut self,
        limits: &Limits,
        part: &BatchMessage,
        (data, record): (Bytes, &Bytes),
    ) -> bool {
        let (batch_id, message) = (part.batch_id().clone(), part.message().clone());
        let batch_sequence = part.view().batch_sequence;
        let other = self.staged.as_ref().is_some_and(|staged| staged.id != batch_id);
        let starts_batch = other || batch_sequence == 1;
        inject_bug!(limits, LeftBatchGoesOn, starts_batch = other);
        if starts_batch {
            self.abandon_batch();
        }
        let start = self.applied;
        let staged = self.staged.get_or_insert_with(|| StagedBatch {
            id: batch_id,
            start,
            messages: Vec::new(),
        });
        staged.messages.push(StagedMessage { record: record.clone(), data, message });
        let in_order = batch_sequence == staged.count();
        inject_bug!(limits, LeftBatchGoesOn, in_order = in_order || !other);
        if !in_order {
            self.abandon_batch();
            return false;
        }
        true
    }

    /// Drops the staged batch if it continues in a lost record, of the leader that proposed it whole.
    /// It was stored then, so counting it as failed would give its sequences to later messages.
    pub(super) fn lose_batch(&mut self, term: Term) {
        self.staged.take_if(|_| term == self.applied.term);
    }

    /// Whether a message continues a batch from a lost record. It must not count as failed either.
    pub(super) fn lacks_start_of(&self, part: &BatchMessage) -> bool {
        self.staged.is_none()
            && part.view().batch_sequence > 1
            && part.message().view().sequence > self.index.last().plus(self.failed)
    }

    /// Abandons the staged batch. Each of its messages counts as failed.
    pub(super) fn abandon_batch(&mut self) {
        if let Some(staged) = self.staged.take() {
            self.failed += staged.count();
        }
    }
}
