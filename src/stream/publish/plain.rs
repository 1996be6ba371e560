//! Proposes a small message without a header straight from its bytes.
//!
//! Invariant: such a message passes the same checks, and gives the same entry, as through
//! [`Stream::publish`]. That function still handles every refusal, and every stream that changes or
//! delays its messages.

use alloc::vec::Vec;

use bytes::Bytes;

use super::COMPRESS_ABOVE;
use super::batch::Origin;
use super::checks::Staged;
use super::inflight::{Pending, PendingKind};
use crate::context::Context;
use crate::ids::RequestId;
use crate::raft::Raft;
use crate::stream::Stream;
use crate::wire::{EntryKind, StreamMessageView};

impl Stream {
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
        let is_unchanged = self.leadership.as_ref().is_some_and(|leadership| {
            leadership.transform.is_none() && !leadership.deferred.is_enabled()
        });
        let length = payload.len() as u64;
        if !is_unchanged
            || self.config.allow_msg_counter
            || subject.len() as u64 + length > COMPRESS_ABOVE
            || self.check_publish(context, (subject, Origin::of(context, request)), length).is_err()
        {
            return false;
        }
        self.catch_up_with_purges();
        let Ok(flight) = self.check_capacity(Staged::NONE, (subject, b"", payload), None, false)
        else {
            return false;
        };
        let (sequence, timestamp) = (flight.sequence, context.wall_time().as_timestamp());
        let message =
            StreamMessageView { subject, payload, sequence, timestamp, ..Default::default() };
        let encode = |buffer: &mut Vec<u8>| message.encode(buffer).expect("the message is small");
        if raft.propose(context, EntryKind::Normal, message.encoded_len(), encode).is_err() {
            return false;
        }
        if let Some(last) = self.leadership.as_mut().and_then(|own| own.pending.back_mut()) {
            last.request.take_if(|last| *last == request && context.out.clients.owns(request));
        }
        let pending = Pending { request: Some(request), kind: PendingKind::Message(flight) };
        self.entry_proposed(pending, Bytes::new(), timestamp);
        true
    }
}
