//! Reads a replica's store, and repairs it if it is missing messages or holds damaged ones.

pub(super) mod fetch;
pub(crate) mod incomplete;
pub(crate) mod rescan;
pub(crate) mod restore;
pub(super) mod skip;
pub(super) mod store_check;
mod summaries;
