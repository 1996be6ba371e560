//! Formats of a consumer's log entries and state.

pub(super) mod initial_state;
pub(super) mod ops;
pub(super) mod state;
mod state_binary;
