//! Retention: removing messages because of a stream's limits, their age or their TTL.

pub(super) mod expiry;
pub(super) mod limits;
pub(super) mod markers;
pub(super) mod ttl;
