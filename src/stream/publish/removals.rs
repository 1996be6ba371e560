//! Validates clients' deletes and purges, and prepares their proposals.

use super::inflight::PendingKind;
use super::{LAST_FIRST, Proposal, Publisher};
use crate::ids::{RequestId, Sequence};
use crate::internal::context::Context;
use crate::stream::reconfigure::longest_json;
use crate::subject;
use crate::wire::{ApiError, MessageDelete, PurgeRequest, StorageType, StreamPurge};

impl Publisher<'_> {
    pub(in crate::stream) fn delete(
        &self,
        context: &Context<'_>,
        request: RequestId,
        sequence: Sequence,
        no_erase: bool,
    ) -> Result<Proposal, ApiError> {
        self.check_unsealed(context)?;
        if self.config.deny_delete {
            let why = &"message delete not permitted";
            return Err(ApiError::STREAM_MSG_DELETE_FAILED.with(&[("err", why)]));
        }
        let stream = self.config.name.clone();
        let delete = MessageDelete { stream, sequence, no_erase, ..MessageDelete::default() };
        Ok(Proposal::json(delete.to_bytes(), Some(request), PendingKind::Delete))
    }

    /// Returns `None` if the purge can remove nothing.
    pub(in crate::stream) fn purge(
        &self,
        context: &Context<'_>,
        request: RequestId,
        filter: &[u8],
        before: Sequence,
        keep: u64,
    ) -> Result<Option<Proposal>, ApiError> {
        self.check_unsealed(context)?;
        if self.config.deny_purge {
            let why = &"stream purge not permitted";
            return Err(ApiError::STREAM_PURGE_FAILED.with(&[("err", why)]));
        }
        // No subject is longer.
        let is_valid = filter.len() <= usize::from(u16::MAX)
&& (filter.is_empty() || subject::is_valid_filter(filter))
// nats-server accepts only one of the two.
&& (keep == 0 || before == Sequence::ZERO)
// More would leave too few sequences for later messages.
&& before <= LAST_FIRST;
        let filter =
            str::from_utf8(filter).ok().filter(|_| is_valid).ok_or(ApiError::BAD_REQUEST)?;
        let all = matches!(filter, "" | ">");
        // Older replicas in memory count sequences for `keep`, and would keep too few messages.
        let (before, keep) = if all && keep > 0 && self.config.storage == StorageType::Memory {
            let cut = match keep.saturating_sub(self.leadership.messages()) {
                0 => Some(Sequence::new(self.copied_through().get().saturating_sub(keep) + 1)),
                stored => self.contents.index.cut_to_keep(stored),
            };
            (cut.unwrap_or(Sequence::new(1)), 0)
        } else {
            (before, keep)
        };
        if before == Sequence::new(1) {
            // No message is below 1, and nats-server replicas would read 1 as "no limit".
            return Ok(None);
        }
        // The purge also covers the messages in flight, which precede it in the log.
        let (stream, last) = (self.config.name.clone(), self.copied_through());
        let what = PurgeRequest { before, filter: filter.into(), keep, ..PurgeRequest::default() };
        let purge =
            StreamPurge { stream, last, request: Some(what), ..StreamPurge::default() }.to_bytes();
        if purge.len() as u64 > longest_json(context.limits) {
            return Err(ApiError::BAD_REQUEST);
        }
        let end = if all { before.previous() } else { Sequence::ZERO };
        Ok(Some(Proposal::json(purge, Some(request), PendingKind::Purge { end })))
    }

    fn check_unsealed(&self, context: &Context<'_>) -> Result<(), ApiError> {
        self.leadership.check_ready(context)?;
        if self.config.sealed { Err(ApiError::STREAM_SEALED) } else { Ok(()) }
    }
}
