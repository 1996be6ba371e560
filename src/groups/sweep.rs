//! A timer for many requests whose deadlines are in no order.

use crate::internal::context::Context;
use crate::time::Time;

/// The time of the next search for expired requests. It is at most an eighth of a heartbeat late.
#[derive(Debug, Default)]
pub(super) struct Sweep(pub(super) Option<Time>);

impl Sweep {
    /// Notes a request's deadline.
    pub(super) fn include(&mut self, until: Time) {
        self.0 = Some(self.0.map_or(until, |next| next.min(until)));
    }

    pub(super) fn is_due(&self, now: Time) -> bool {
        self.0.is_some_and(|next| next <= now)
    }

    /// Sets the timer after a search, from the deadlines that remain.
    pub(super) fn after(context: &Context<'_>, rest: impl Iterator<Item = Time>) -> Self {
        Self(rest.min().map(|next| next.max(context.now + context.timers.heartbeat / 8)))
    }
}
