//! Refuses requests for the meta leader.
//!
//! Invariant: "not found" follows a linearizable read. A deposed leader does not know what its successor
//! has created.

use alloc::collections::VecDeque;

use crate::groups::meta_host::MetaHost;
use crate::ids::RequestId;
use crate::internal::response::Response;
use crate::raft::ReadIndex;
use crate::wire::{ApiError, ResponseType};

/// The refusals that wait for a quorum to confirm the leadership, oldest first.
#[derive(Debug, Default)]
pub(super) struct Refusals(VecDeque<(ReadIndex, Refusal)>);

#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) id: RequestId,
    pub(super) kind: ResponseType,
    pub(super) error: ApiError,
}

impl Refusal {
    fn send(self, host: &mut MetaHost) {
        host.groups.out.answer(self.id, Response::refusal(self.kind, self.error));
    }

    fn denies_existence(&self) -> bool {
        self.error.is(&ApiError::STREAM_NOT_FOUND) || self.error.is(&ApiError::CONSUMER_NOT_FOUND)
    }
}

impl Refusals {
    pub(super) fn refuse(&mut self, host: &mut MetaHost, refusal: Refusal) {
        if !refusal.denies_existence() {
            return refusal.send(host);
        }
        if self.0.len() >= host.groups.config.limits.meta_requests {
            return Refusal { error: ApiError::INSUFFICIENT_RESOURCES, ..refusal }.send(host);
        }
        let mut read = None;
        host.with(|group, context| read = group.member.raft.begin_read(context).ok());
        match read {
            Some(read) => self.0.push_back((read, refusal)),
            None => Refusal { error: ApiError::CLUSTER_NOT_LEADER, ..refusal }.send(host),
        }
        self.send_confirmed(host);
    }

    /// Sends the refusals whose reads have ended.
    pub(super) fn send_confirmed(&mut self, host: &mut MetaHost) {
        while let Some((read, mut refusal)) = self.0.pop_front() {
            match host.group().and_then(|group| group.member.raft.is_readable(read).ok()) {
                Some(false) => return self.0.push_front((read, refusal)),
                Some(true) => {}
                None => refusal.error = ApiError::CLUSTER_NOT_LEADER,
            }
            refusal.send(host);
        }
    }
}
