//! Passes clients' publishes, deletes and purges to the publisher, or refuses them on a follower.

use bytes::Bytes;

use super::Stream;
use super::publish::batch::{Origin, Published};
use super::publish::inflight::Leadership;
use super::publish::replies::Replies;
use super::publish::{Proposal, Publisher, header, header_edit};
use super::retention::limits::allows_rollups;
use crate::ids::{RequestId, Sequence};
use crate::internal::context::Context;
use crate::internal::response::Response;
use crate::internal::stored_header::without_status;
use crate::wire::{ApiError, ApiResponse, ResponseType};

impl Stream {
    /// The publisher, if this replica leads.
    #[inline]
    pub(crate) fn publisher(&mut self) -> Option<Publisher<'_>> {
        let Self { leadership, contents, origins, unconfirmed, .. } = self;
        let (leadership, is_single) = (leadership.as_mut()?, self.peers.members.is_empty());
        let replies = Replies::new(self.group, &self.config, &self.acks);
        Some(Publisher::new(leadership, contents, origins, replies, unconfirmed, is_single))
    }

    /// The proposals in flight, if this replica leads.
    pub(crate) fn leadership(&self) -> Option<&Leadership> {
        self.leadership.as_deref()
    }

    /// The last sequence that this replica has stored or proposed.
    pub(crate) fn copied_through(&self) -> Sequence {
        self.leadership().map_or(self.contents.index.last(), |it| it.last_proposed(&self.contents))
    }

    /// Validates a client's message and returns its proposal. Returns `None` if the client already
    /// has its response, or if the message waits for a counter's sum.
    pub fn publish(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        (subject, header, payload): (Bytes, Bytes, Bytes),
    ) -> Option<Proposal> {
        let header = without_status(header);
        let message = Published { subject, header, payload, origin: Origin::of(context, request) };
        self.submit(context, request, message)
    }

    /// Like [`publish`](Self::publish), for a message sourced from another stream. The message is
    /// stored as it was there: headers that a publisher may not use are accepted, and a counter
    /// merges the other stream's sum. A rollup that this stream forbids has no effect.
    pub fn publish_sourced(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        (subject, mut header, payload): (Bytes, Bytes, Bytes),
    ) -> Option<Proposal> {
        if !self.config.has_origins() && !allows_rollups(&self.config) {
            // In such a stream, replicas of the first release obey these fields.
            let removes = [header::ROLLUP, header::SCHEDULE_NEXT].map(str::as_bytes);
            header = header_edit::remove_lines(&header, |name| removes.contains(&name));
        }
        let message = Published { subject, header, payload, origin: Origin::Source };
        self.submit(context, request, message)
    }

    /// Sets whether this leader refuses publishes, because too many followers' disks are full.
    pub(crate) const fn set_quorum_lacks_room(&mut self, lacks: bool) {
        self.contents.quorum_lacks_room = lacks;
    }

    fn submit(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        message: Published,
    ) -> Option<Proposal> {
        if let Some(mut publisher) = self.publisher() {
            return publisher.publish(context, request, message);
        }
        Replies::new(self.group, &self.config, &self.acks).not_leader(context, request, message);
        None
    }

    /// Returns the next proposal that the stream itself originates or that waited for a store read.
    /// Treat it like the result of [`publish`](Self::publish), and call this until it returns
    /// `None`.
    pub fn next_proposal(&mut self, context: &mut Context<'_>) -> Option<Proposal> {
        let updates = self.updates;
        let configuration = self.publisher().and_then(|it| it.configuration(context, updates));
        let next = configuration
            .or_else(|| self.remover.next(context, &self.contents, self.leadership.as_deref()))
            .or_else(|| self.publisher()?.next_proposal(context));
        if self.leadership().is_some_and(Leadership::awaits_removal) {
            self.remover.hurry(context.now);
        }
        next
    }

    /// Validates a message delete and returns its proposal, or `None` after responding to the
    /// client. With `no_erase`, the message's bytes may stay on disk.
    pub fn delete(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        (sequence, no_erase): (Sequence, bool),
    ) -> Option<Proposal> {
        let publisher = self.publisher().ok_or(ApiError::CLUSTER_NOT_LEADER);
        let proposal = publisher.and_then(|it| it.delete(context, request, sequence, no_erase));
        let kind = ResponseType::MessageDelete;
        proposal.map_err(|error| context.out.answer(request, Response::refusal(kind, error))).ok()
    }

    /// Validates a purge and returns its proposal, or `None` after responding to the client. The
    /// purge removes messages that match `filter` (all if empty) below `before` (all if zero),
    /// except the newest `keep`.
    pub fn purge(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        filter: &[u8],
        before: Sequence,
        keep: u64,
    ) -> Option<Proposal> {
        let publisher = self.publisher().ok_or(ApiError::CLUSTER_NOT_LEADER);
        let answer = match publisher.and_then(|it| it.purge(context, request, filter, before, keep))
        {
            Ok(Some(proposal)) => return Some(proposal),
            Ok(None) => Response::done(ApiResponse::purged(0).to_bytes()),
            Err(error) => Response::refusal(ResponseType::StreamPurge, error),
        };
        context.out.answer(request, answer);
        None
    }

    /// Records that the group accepted a proposal of this leadership.
    pub fn proposed(&mut self, proposal: Proposal) {
        if let Some(mut publisher) = self.publisher() {
            publisher.proposed(proposal);
        }
    }

    /// Responds to the client of a proposal that the group rejected. The stream's state is
    /// unchanged.
    pub fn not_proposed(
        &mut self,
        context: &mut Context<'_>,
        proposal: &Proposal,
        error: ApiError,
    ) {
        if let Some(leadership) = &mut self.leadership {
            leadership.not_proposed(context, proposal);
        }
        Replies::new(self.group, &self.config, &self.acks).not_proposed(context, proposal, error);
    }
}
