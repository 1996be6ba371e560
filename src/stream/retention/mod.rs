//! Retention: removing messages because of a stream's limits, their age or their TTL, or because
//! its consumers no longer need them.

pub(super) mod expiry;
pub(super) mod limits;
pub(super) mod markers;
pub(super) mod remover;
pub(super) mod ttl;
