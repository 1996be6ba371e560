//! Formats of a stream's log entries, snapshots and catchup.

pub(super) mod batch_message;
pub(super) mod catchup_note;
pub(super) mod delete_range;
pub(super) mod entry;
pub(super) mod legacy_state;
pub(super) mod message;
pub(super) mod message_delete;
pub(super) mod purge;
pub(super) mod sequence_set;
pub(super) mod source_states;
pub(super) mod state;
pub(super) mod sync_request;
