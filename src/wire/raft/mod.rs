//! Formats of the Raft layer (NRG): RPCs, the peer state, the vote file and snapshot files.

pub(super) mod append_entry;
pub(super) mod append_response;
pub(super) mod named_peer;
pub(super) mod peer_state;
pub(super) mod snapshot;
pub(super) mod snapshot_parts;
pub(super) mod snapshot_request;
pub(super) mod term_and_vote;
pub(super) mod vote;
