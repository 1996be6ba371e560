//! Repair of a replica whose store is missing messages or holds damaged ones.

pub(super) mod fetch;
pub(super) mod incomplete;
pub(super) mod rescan;
mod skip;
pub(super) mod sole_replica;
pub(super) mod store_check;
