//! Repair of a replica whose store is missing messages or holds damaged ones.

pub(super) mod fetch;
pub(crate) mod incomplete;
pub(crate) mod rescan;
pub(crate) mod restore;
pub(super) mod skip;
pub(super) mod store_check;
