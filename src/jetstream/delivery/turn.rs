//! What a dispatcher may use while it runs, and what it leaves for later.

use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};
use serde_json::Value;

use super::claims::Claims;
use super::read_budget::ReadBudget;
use crate::consumer::Consumer;
use crate::event::ClientMessage;
use crate::ids::{GroupId, Index, Sequence};
use crate::internal::context::Context;
use crate::internal::sorted::SortedSet;
use crate::internal::work::Allowance;
use crate::jetstream::link::Link;
use crate::raft::Raft;
use crate::stream::index::StreamIndex;
use crate::stream::{Expiring, Stream};
use crate::time::Duration;
use crate::wire::control::LetterOffer;
use crate::wire::{ConsumerOp, EntryKind};

/// The state that all dispatchers of a node share.
#[derive(Debug, Default)]
pub(super) struct Shared {
    /// The buffer from which ack subjects are cut, so that they need no allocation each.
    pub(super) subjects: BytesMut,
    pub(super) reads: ReadBudget,
    pub(super) tasks: Vec<Task>,
    pub(super) claims: Claims,
    /// The consumers that wait until the claims are known.
    pub(super) awaiting_claims: SortedSet<GroupId>,
}

/// Work that needs more than a dispatcher may borrow.
#[derive(Debug)]
pub(crate) enum Task {
    /// Read these messages, up to this many bytes.
    Read(Vec<Sequence>, u64),
    /// Have the stream show its messages in flight.
    AskForPreviews,
    /// Begin a linearizable read of the stream.
    ReadStream,
    /// Read the messages of these dead letters.
    ReadLetters(Vec<Sequence>),
    /// Pass these dead letters to the stream that captures them.
    SendLetters(LetterOffer),
    /// The consumer is ready to deliver, and has not done so in this leadership.
    Serving,
    /// Publish an advisory.
    Advise(Advisory, Value),
    /// Respond to a request that reset the consumer to this sequence, and repeat its
    /// [`ECHO`](crate::jetstream::link::ECHO).
    Reset(Bytes, Sequence, Option<u64>),
    /// Pass a delivery to the stream that captures this deliver subject.
    Capture(Bytes, ClientMessage),
    /// Ask that stream's leader for credit.
    AskForCredit,
    /// Ask the meta group to delete the consumer.
    Delete,
    /// Let another replica lead.
    StepDown,
    /// No client waits for this leader, which is about to step down.
    Drained,
}

/// The kinds of events that delivery publishes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Advisory {
    MaxDeliveries,
    Terminated,
    Nak,
    Pinned,
    Unpinned,
    AckSample,
    Pause,
    LetterRefused,
    LetterDropped,
    Backlog,
}

/// The local replica of a consumer's stream, while it is current.
#[derive(Clone, Copy, Debug)]
pub(super) struct Source<'a> {
    pub(super) id: GroupId,
    pub(super) stream: &'a Stream,
    pub(super) index: &'a StreamIndex,
    pub(super) raft: &'a Raft,
    /// The last record that it has applied.
    pub(super) applied: Index,
    /// The record that it must apply to have every message that a publisher may know to be stored.
    pub(super) required: Index,
    /// Whether it is in the middle of a record, so that clients must not see its index.
    pub(super) is_applying: bool,
}

/// One run of a dispatcher.
#[derive(Debug)]
pub(super) struct Turn<'a> {
    pub(super) id: GroupId,
    pub(super) context: Context<'a>,
    pub(super) consumer: &'a mut Consumer,
    pub(super) raft: &'a mut Raft,
    pub(super) source: Option<Source<'a>>,
    /// Whether the stream is known to have no message left for the consumer.
    pub(super) drained: bool,
    /// Whether the leader is about to step down, and its clients' new messages wait for the next.
    pub(super) is_draining: bool,
    pub(super) link: &'a Link,
    pub(super) shared: &'a mut Shared,
}

impl<'a> Turn<'a> {
    /// The stream's messages whose removal is late, so that a reader waits for it.
    pub(super) fn overdue(&self) -> Option<Expiring<'a>> {
        Some(self.source?.stream.expiring(self.context.wall_time()).overdue())
    }

    /// Runs one step of a search in the stream.
    pub(super) fn search<T>(&mut self, search: impl FnOnce(&mut Allowance) -> T) -> T {
        self.context.common.work.search(self.context.now, search)
    }

    /// Whether a step can be proposed.
    pub(super) fn has_room(&self) -> bool {
        self.consumer.steps_in_flight() < self.context.limits.consumer_steps
            && self.raft.check_room(&self.context, 64).is_ok()
    }

    /// Proposes a step after a check of [`has_room`](Self::has_room), which leaves space for the
    /// few steps that one decision may take.
    pub(super) fn propose(&mut self, step: &ConsumerOp) {
        let encode = |buffer: &mut Vec<u8>| step.encode(buffer);
        let kind = (EntryKind::Normal, false);
        if self.raft.propose_into_room(&self.context, kind, step.encoded_len(), encode).is_ok() {
            self.consumer.project(step);
        }
    }

    /// Whether another consumer claims a message. With `None`, this one runs again when that is known.
    pub(super) fn is_claimed(&mut self, message: Sequence) -> Option<bool> {
        let is_claimed =
            self.shared.claims.has((self.id, self.consumer), message, self.context.now);
        self.shared.awaiting_claims.extend(is_claimed.is_none().then_some(self.id));
        is_claimed
    }

    pub(super) fn is_connected(&self) -> bool {
        self.context.out.clients.is_connected()
    }

    /// Whether the consumer has only this replica.
    pub(super) fn is_alone(&self) -> bool {
        self.raft.others().is_empty()
    }

    /// Whether a restart of this node erases the consumer's state, so that waiting for a commit would
    /// protect nothing.
    pub(super) fn is_volatile(&self) -> bool {
        self.consumer.config().mem_storage && self.is_alone()
    }

    /// The wall-clock time in nanoseconds since the Unix epoch.
    pub(super) fn timestamp(&self) -> i64 {
        self.context.wall_time().as_timestamp()
    }

    pub(super) fn advise(&mut self, kind: Advisory, fields: Value) {
        self.shared.tasks.push(Task::Advise(kind, fields));
    }
}

/// A duration from nanoseconds; `None` unless they are positive.
pub(super) fn positive(nanos: i64) -> Option<Duration> {
    u64::try_from(nanos).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos)
}
