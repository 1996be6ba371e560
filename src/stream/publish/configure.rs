//! Proposes the desired configuration. A leader takes no other proposal while that is due.

use super::inflight::{Leadership, PendingKind};
use super::{Proposal, Publisher};
use crate::internal::context::Context;
use crate::stream::reconfigure::mark_incarnation;
use crate::stream::transform::SubjectTransform;
use crate::time::Time;
use crate::wire::{ConfigureStream, StreamConfig};

impl Publisher<'_> {
    /// The proposal of the configuration, if it is due.
    pub(in crate::stream) fn configuration(
        &self,
        context: &Context<'_>,
        updates: u64,
    ) -> Option<Proposal> {
        self.leadership.unconfigured.filter(|after| *after <= context.now)?;
        let mut entry = ConfigureStream { config: self.config.clone(), updates };
        if self.contents.configured.is_none() && !self.leadership.is_configuring() {
            mark_incarnation(&mut entry.config, context.wall_time());
        }
        Some(Proposal::json(entry.to_bytes(), None, PendingKind::Configuration))
    }
}

impl Leadership {
    /// Whether the desired configuration is in the log or in flight.
    pub(in crate::stream) const fn is_configured(&self) -> bool {
        self.unconfigured.is_none()
    }

    /// Sets the earliest time to propose the configuration, or `None` if the log has it.
    pub(in crate::stream) const fn configure_at(&mut self, time: Option<Time>) {
        self.unconfigured = time;
    }

    pub(in crate::stream) fn drop_forbidden_batches(&mut self, config: &StreamConfig) {
        if !config.allow_atomic {
            self.batches.clear();
        }
    }

    /// Whether a configuration is in flight.
    pub(in crate::stream) fn is_configuring(&self) -> bool {
        self.pending.iter().any(|pending| matches!(pending.kind, PendingKind::Configuration))
    }

    /// Records that the configuration was proposed, so it governs all later proposals.
    pub(super) fn configured(&mut self, config: &StreamConfig) {
        (self.transform, self.unconfigured) = (SubjectTransform::of(config), None);
    }
}
