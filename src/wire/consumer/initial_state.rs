//! How far a restored or moved consumer is to begin with: a part of its assignment, as JSON.
//!
//! Upstream: `consumerAssignment.State` in `server/jetstream_cluster.go`.

use alloc::borrow::ToOwned;
use alloc::boxed::Box;

use serde_json::value::RawValue;

use super::state::ConsumerState;
use crate::wire::codec::go_json::{self, Framing};
use crate::wire::error::WireError;

/// A consumer's state as an assignment carries it, with whatever a newer server says in it.
///
/// ```
/// use jetwake::wire::{ConsumerState, InitialState};
/// let initial = InitialState::from(ConsumerState::default());
/// assert!(initial.known().pending.is_empty());
/// ```
#[derive(Clone, Debug)]
pub struct InitialState {
    /// Few assignments have one, so it takes no room in the others.
    known: Box<ConsumerState>,
    /// It as it came, if it says more. A place for newer fields in each pending message would burden every consumer.
    original: Option<Box<RawValue>>,
}

impl InitialState {
    /// What we understand of it.
    pub fn known(&self) -> &ConsumerState {
        &self.known
    }

    /// Reads the `state` that stands in a `document`.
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

    /// As it came where it says more than we know, else anew.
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
