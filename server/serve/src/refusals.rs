//! Logs what the server refuses its clients, at a rate that they cannot raise.

use std::fmt::Display;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::LOG;

/// Maximum lines of one kind in a period.
const MAX_LINES: u32 = 20;
const PERIOD: Duration = Duration::from_secs(2);

/// The log of one kind of refusal, so that a flood of one hides no other.
#[derive(Default)]
pub(crate) struct Refusals(Mutex<Option<(Instant, u32)>>);

impl Refusals {
    pub(crate) fn log(&self, text: impl Display) {
        let lines = {
            let mut period = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            period.take_if(|(began, _)| began.elapsed() >= PERIOD);
            let (_, lines) = period.get_or_insert_with(|| (Instant::now(), 0));
            *lines = lines.saturating_add(1);
            *lines
        };
        match lines {
            ..MAX_LINES => tracing::warn!(target: LOG, "{text}"),
            MAX_LINES => {
                tracing::warn!(target: LOG, "{text}; more of this kind are left out for up to {PERIOD:?}")
            }
            _ => {}
        }
    }
}
