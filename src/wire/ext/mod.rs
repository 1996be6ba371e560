//! Formats that only jetwake has. nats-server neither sends nor understands them.

pub(super) mod catchup_state;
pub(super) mod comparison;
pub(super) mod configure_stream;
pub mod control;
pub(super) mod elections;
mod envelope;
pub(super) mod message_ids;
pub(super) mod range_digest;
pub(crate) mod record_request;
pub mod resend;
pub(super) mod schedule_state;
mod section;
pub(super) mod snapshot_transfer;
pub(crate) mod summary;
