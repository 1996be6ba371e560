//! The calls of handles that wait for the node or a state machine.
//!
//! They wait on the event loop, so a state machine that has stalled cannot delay their errors.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jetwake::event::Address;
use jetwake::ids::{GroupId, Index, RequestId};
use jetwake::time::Time;
use tokio::sync::oneshot;

use super::HandleError;
use super::hub::Call;

/// Request IDs from here on are the handles'. Those of network clients are lower.
pub(crate) const FIRST_HANDLE_REQUEST: u64 = 1 << 62;

/// A result whose type only its handle knows.
pub(super) type Value = Box<dyn Any + Send>;
/// Takes a call's result, with the record of a proposal. Dropping it means [`HandleError::Unknown`].
pub(super) type Done = oneshot::Sender<Result<(Index, Value), HandleError>>;
/// Reads a state machine.
pub(super) type Reader = Box<dyn FnOnce(&dyn Any) -> Value + Send>;

pub(super) enum Waiter {
    /// For the node's result.
    Request(Done),
    /// For an entry's output. If the local replica cannot take the entry after all, it is relayed.
    Proposal(Done, Option<(Arc<Address>, Bytes)>),
    Batch(Vec<Done>),
    /// For a read of the meta group, after which the call begins again.
    Lookup(Box<Call>, Time),
    /// For a barrier as long as it has the reader, and then for the reader's result.
    Read(Done, Option<Reader>),
}

impl Waiter {
    fn each(self, mut respond: impl FnMut(Done)) {
        match self {
            Self::Batch(all) => all.into_iter().for_each(respond),
            Self::Lookup(call, _) => respond(call.done),
            Self::Request(done) | Self::Proposal(done, _) | Self::Read(done, _) => respond(done),
        }
    }

    pub(super) fn succeed(self, index: Index, values: impl IntoIterator<Item = Value>) {
        let mut values = values.into_iter().map(|value| (index, value));
        // Sending fails only if the caller has stopped waiting.
        self.each(|done| drop(done.send(values.next().ok_or(HandleError::Unknown))));
    }

    /// Returns an error that is known to be the call's outcome.
    pub(super) fn fail(self, error: &HandleError) {
        self.each(|done| drop(done.send(Err(error.clone()))));
    }

    /// Stops waiting. Only a read is known to have had no effect, and gets the error.
    fn abandon(self, error: &HandleError) {
        if matches!(self, Self::Read(..)) {
            self.fail(error);
        }
    }
}

#[derive(Default)]
pub(super) struct Waiters {
    last: u64,
    /// Each with its deadline and its state machine's group. Later ids have later deadlines.
    timed: BTreeMap<RequestId, (Time, Option<GroupId>, Waiter)>,
    /// The calls that copy data, and last as long as that takes.
    untimed: BTreeMap<RequestId, Waiter>,
}

impl Waiters {
    pub(super) const fn next_id(&mut self) -> RequestId {
        self.last += 1;
        RequestId::new(FIRST_HANDLE_REQUEST + self.last)
    }

    pub(super) fn insert(
        &mut self,
        id: RequestId,
        until: Option<Time>,
        group: Option<GroupId>,
        waiter: Waiter,
    ) {
        match until {
            Some(until) => drop(self.timed.insert(id, (until, group, waiter))),
            None => drop(self.untimed.insert(id, waiter)),
        }
    }

    /// A timed call, and the group whose state machine it waits for.
    pub(super) fn get(&mut self, id: RequestId) -> Option<(&mut Waiter, &mut Option<GroupId>)> {
        self.timed.get_mut(&id).map(|(_, group, waiter)| (waiter, group))
    }

    pub(super) fn take(&mut self, id: RequestId) -> Option<Waiter> {
        self.timed.remove(&id).map(|(.., waiter)| waiter).or_else(|| self.untimed.remove(&id))
    }

    /// Completes a call, if it still waits.
    pub(super) fn finish(&mut self, id: RequestId, result: Result<Value, HandleError>) {
        match (self.take(id), result) {
            (Some(waiter), Ok(value)) => waiter.succeed(Index::ZERO, [value]),
            (Some(waiter), Err(error)) => waiter.fail(&error),
            (None, _) => {}
        }
    }

    /// Ends the calls that wait for a state machine that has failed or closed.
    pub(super) fn abandon(&mut self, group: GroupId, error: &HandleError) {
        let ended = self.timed.extract_if(.., |_, (_, of, _)| *of == Some(group));
        ended.for_each(|(_, (.., waiter))| waiter.abandon(error));
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.timed.values().next().map(|(until, ..)| *until)
    }

    pub(super) fn expire(&mut self, now: Time) {
        while let Some(oldest) = self.timed.first_entry().filter(|it| it.get().0 <= now) {
            oldest.remove().2.abandon(&HandleError::Stalled);
        }
    }
}
