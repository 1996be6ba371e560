//! Formats of a consumer's log entries and state, and of the messages that it exchanges with
//! clients.

pub(super) mod ack;
pub(super) mod extensions;
pub(super) mod initial_state;
pub(super) mod ops;
pub(super) mod pull;
pub(super) mod state;
mod state_binary;
