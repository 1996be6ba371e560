//! Faults of a connection that is up. Each is logged when it begins, and reported while it lasts.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::LOG;

/// A way in which the server's setup keeps the node from serving clients correctly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Warning {
    /// The server has refused a subscription because of its limit.
    SubscriptionLimit,
    /// A publish or a get exceeded `max_payload`.
    Oversized,
}

impl Warning {
    /// The time for which the warning lasts after its latest cause.
    const fn duration(self) -> Duration {
        match self {
            // The node checks this again several times meanwhile.
            Self::SubscriptionLimit => Duration::from_secs(15),
            Self::Oversized => Duration::from_mins(1),
        }
    }
}

/// The warnings of the current connection, each with the time of its latest cause and its text.
#[derive(Debug, Default)]
pub(super) struct Warnings(Mutex<BTreeMap<Warning, (Instant, String)>>);

impl Warnings {
    /// Begins a warning, or prolongs it.
    pub(super) fn raise(&self, warning: Warning, text: impl FnOnce() -> String) {
        let mut current = self.current();
        let (since, _) = current.entry(warning).or_insert_with(|| {
            let text = text();
            tracing::error!(target: LOG, "{text}");
            (Instant::now(), text)
        });
        *since = Instant::now();
    }

    pub(super) fn has(&self, warning: Warning) -> bool {
        self.current().contains_key(&warning)
    }

    pub(super) fn texts(&self) -> Vec<String> {
        self.current().values().map(|(_, text)| text.clone()).collect()
    }

    pub(super) fn clear(&self) {
        self.current().clear();
    }

    fn current(&self) -> MutexGuard<'_, BTreeMap<Warning, (Instant, String)>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|warning, (since, _)| since.elapsed() < warning.duration());
        all
    }
}
