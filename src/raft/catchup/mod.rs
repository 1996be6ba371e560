//! Log catchup: `follower` tracks a gap in a follower's log, and `leader` sends the records.

pub(super) mod arrivals;
pub(super) mod chunks;
pub(super) mod follower;
pub(super) mod leader;
