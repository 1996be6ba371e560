//! The meta leader's proposals, and the clients that wait for them.

use alloc::boxed::Box;
use alloc::string::String;

use bytes::Bytes;

use super::assignments::StreamKey;
use super::inflight::Foresight;
use super::meta::Meta;
use crate::ids::RequestId;
use crate::limits::Limits;
use crate::wire::{
    ConsumerAssignment, ConsumerChange, ResponseType, StreamAssignment, StreamChange,
};

/// A proposal that the meta leader has decided on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decided {
    /// A stream operation.
    Stream(StreamChange, Box<StreamAssignment>),
    /// A consumer operation.
    Consumer(ConsumerChange, Box<ConsumerAssignment>),
}

impl Decided {
    /// Encodes the entry to propose.
    pub fn to_bytes(&self) -> Bytes {
        match self {
            Self::Stream(change, stream) => stream.to_bytes(*change),
            // nats-server compresses consumer assignments.
            Self::Consumer(ConsumerChange::Assign, consumer) => consumer.encode_assign_compressed(),
            Self::Consumer(change, consumer) => consumer.to_bytes(*change),
        }
    }

    /// Names the NATS client that waits for the proposal, or with an empty `reply`, none.
    pub(crate) fn set_requester(&mut self, subject: &str, reply: String) {
        let (own_subject, own_reply) = match self {
            Self::Stream(_, stream) => (&mut stream.subject, &mut stream.reply),
            Self::Consumer(_, consumer) => (&mut consumer.subject, &mut consumer.reply),
        };
        if !reply.is_empty() {
            *own_subject = subject.into();
        }
        *own_reply = reply;
    }

    /// Numbers a stream's configuration `first` or higher. The stream's log may have updates that a rescued
    /// or restored meta group has lost, and ignores those with lower numbers.
    pub(crate) fn count_updates_from(&mut self, first: u64) {
        if let Self::Stream(_, stream) = self {
            stream.group.updates = stream.group.updates.max(first);
        }
    }

    /// Whether the proposal removes a stream or consumer.
    pub const fn is_removal(&self) -> bool {
        matches!(
            self,
            Self::Stream(StreamChange::Remove, _) | Self::Consumer(ConsumerChange::Remove, _)
        )
    }
}

/// A client that waits for its request to be committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// The client's request.
    pub request: RequestId,
    /// The response type.
    pub kind: ResponseType,
    /// The stream that the request is about.
    pub stream: StreamKey,
    /// The consumer that the request is about, if any.
    pub consumer: Option<String>,
    /// Whether the stream or consumer did not exist before the request.
    pub new: bool,
}

impl Meta {
    /// The assignments as they will be once all proposals are committed.
    pub(crate) const fn foresight(&self) -> Foresight<'_> {
        Foresight { assignments: &self.assignments, inflight: &self.inflight }
    }

    /// Whether a snapshot can hold the assignments, the proposals in flight and this proposal. A
    /// proposal that does not grow its assignment always fits.
    pub fn has_capacity_for(&self, decided: &Decided, limits: &Limits) -> bool {
        let (before, after) = match decided {
            Decided::Stream(_, stream) => {
                let existing = self.assignments.stream(&StreamKey::of_stream(stream));
                (existing.map(|existing| existing.bytes), stream.len_in_snapshot())
            }
            Decided::Consumer(_, consumer) => {
                let existing = self.assignments.stream(&StreamKey::of_consumer(consumer));
                let existing = existing.and_then(|stream| stream.consumer(&consumer.name));
                (existing.map(|existing| existing.bytes), consumer.len_in_snapshot())
            }
        };
        let more = after.saturating_sub(before.unwrap_or(0));
        let all = self.assignments.snapshot_len() + self.inflight.snapshot_len() + more;
        // Reserve 1/16 for consumer remaps and group resizes, which are never rejected.
        more == 0 || all as u64 <= limits.decompressed.get() / 16 * 15
    }

    /// The number of client requests that are proposed but not yet committed.
    pub const fn requests_in_flight(&self) -> usize {
        self.client_requests
    }

    /// Records that a decision was proposed.
    pub fn proposed(&mut self, decided: Decided, waiting: Waiting) {
        self.track(decided);
        self.waiting.push_back(Some(waiting));
        self.client_requests += 1;
    }

    /// Records that a decision was proposed for which no request waits.
    pub(crate) fn proposed_for_nobody(&mut self, decided: Decided) {
        self.track(decided);
        self.waiting.push_back(None);
    }

    fn track(&mut self, decided: Decided) {
        match decided {
            Decided::Stream(change, stream) => {
                let key = StreamKey::of_stream(&stream);
                let proposed = (change != StreamChange::Remove).then_some(*stream);
                self.inflight.stream_proposed(key, proposed);
            }
            Decided::Consumer(change, consumer) => {
                let (key, name) = (StreamKey::of_consumer(&consumer), consumer.name.clone());
                let proposed = (change == ConsumerChange::Assign).then_some(*consumer);
                self.inflight.consumer_proposed(key, name, proposed);
            }
        }
    }
}
