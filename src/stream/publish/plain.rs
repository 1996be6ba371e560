//! Proposes a small message without a header straight from its bytes.
//!
//! Invariant: such a message passes the same checks, and gives the same entry, as through
//! [`Publisher::publish`]. That function still handles every refusal, and every stream that changes or
//! delays its messages.

use alloc::vec::Vec;

use bytes::Bytes;

use super::batch::Origin;
use super::checks::Staged;
use super::inflight::{Pending, PendingKind};
use super::{COMPRESS_ABOVE, Publisher};
use crate::ids::RequestId;
use crate::internal::context::Context;
use crate::raft::Raft;
use crate::wire::{EntryKind, StreamMessageView};

impl Publisher<'_> {
    /// Proposes a message without a header. Returns false, and changes nothing, if the message needs
    /// [`publish`](Self::publish).
    ///
    /// If the last proposal belongs to the same request, only this message gets the response.
    pub(crate) fn propose_plain(
        &mut self,
        context: &Context<'_>,
        raft: &mut Raft,
        request: RequestId,
        (subject, payload): (&[u8], &[u8]),
    ) -> bool {
        let (origin, length) = (Origin::of(context, request), payload.len() as u64);
        if self.leadership.transform.is_some()
            || self.leadership.deferred.is_enabled()
            || self.config.allow_msg_counter
            || subject.len() as u64 + length > COMPRESS_ABOVE
            || self.must_hold(context, (0, length))
            || self.checks().check_publish(context, (subject, origin), length).is_err()
            || self.checks().check_memory(context, subject, length).is_err()
        {
            return false;
        }
        self.catch_up_with_purges();
        let flight = self.checks().check_capacity(
            context,
            Staged::NONE,
            (subject, b"", payload),
            None,
            false,
        );
        let Ok(flight) = flight else { return false };
        let (sequence, timestamp) = (flight.sequence, context.wall_time().as_timestamp());
        let message =
            StreamMessageView { subject, payload, sequence, timestamp, ..Default::default() };
        let encode = |buffer: &mut Vec<u8>| message.encode(buffer).expect("the message is small");
        if raft.propose(context, EntryKind::Normal, message.encoded_len(), encode).is_err() {
            return false;
        }
        if let Some(last) = self.leadership.pending.back_mut() {
            last.request.take_if(|last| *last == request && context.out.clients.owns(request));
        }
        let pending = Pending { request: Some(request), kind: PendingKind::Message(flight) };
        self.entry_proposed(pending, Bytes::new(), None, timestamp);
        self.preview(subject, timestamp);
        true
    }
}
