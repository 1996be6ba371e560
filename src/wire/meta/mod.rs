//! Formats of the meta group: assignments, snapshots and reports from servers.

pub(super) mod account_usage;
pub mod api_level;
pub(super) mod assignment;
pub(super) mod assignment_report;
pub(super) mod client_info;
pub(super) mod entry;
pub(super) mod raft_group;
pub(super) mod snapshot;
