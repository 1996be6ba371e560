//! The starting state of a restored or moved consumer, as JSON in its assignment.
//!
//! Upstream: `consumerAssignment.State` in `server/jetstream_cluster.go`.

use alloc::borrow::ToOwned;
use alloc::boxed::Box;

use serde_json::value::RawValue;

use super::state::ConsumerState;
use crate::wire::codec::go_json::{self, Framing};
use crate::wire::error::WireError;

/// A consumer's state as an assignment carries it, including unknown fields from newer servers.
///
/// ```
/// use jetwake::wire::{ConsumerState, InitialState};
/// let initial = InitialState::from(ConsumerState::default());
/// assert!(initial.known().pending.is_empty());
/// ```
#[derive(Clone, Debug)]
pub struct InitialState {
    /// Boxed, because few assignments have a state.
    known: Box<ConsumerState>,
    /// The original JSON, if it has unknown fields. Keeping them per pending message would cost
    /// memory in every consumer.
    original: Option<Box<RawValue>>,
}

impl InitialState {
    /// The fields that this version understands.
    pub fn known(&self) -> &ConsumerState {
        &self.known
    }

    /// Decodes `state`, which must be borrowed from `document`.
    pub(in crate::wire) fn read(
        format: &'static str,
        framing: Framing,
        document: &[u8],
        state: &RawValue,
    ) -> Result<Self, WireError> {
        let start = go_json::offset_within(framing, document, state);
        let (known, unknown) = go_json::parse_all(format, state.get().as_bytes(), &[])
            .map_err(|error| WireError { field: "state", offset: start + error.offset, ..error })?;
        Ok(Self { known, original: unknown.map(|_| go_json::escape_like_go(state.to_owned())) })
    }

    /// The original JSON if it had unknown fields, or else a fresh encoding.
    pub(in crate::wire) fn to_raw(&self) -> Box<RawValue> {
        self.original.clone().unwrap_or_else(|| go_json::to_raw(&self.known))
    }

    fn original(&self) -> Option<&str> {
        self.original.as_deref().map(RawValue::get)
    }
}

impl From<ConsumerState> for InitialState {
    fn from(state: ConsumerState) -> Self {
        Self { known: Box::new(state), original: None }
    }
}

impl PartialEq for InitialState {
    fn eq(&self, other: &Self) -> bool {
        self.known == other.known && self.original() == other.original()
    }
}

impl Eq for InitialState {}
