//! Scrubbing: a background check that all replicas hold the same messages.
//!
//! The leader walks the stream range by range, and requests a
//! [`RangeDigest`](crate::wire::RangeDigest) from the other jetwake members. The digest covers the
//! messages that each reads from its store, and the count in its index.
//!
//! Invariant: a range is judged only if the leader's index held the same messages in it from before
//! the others read until after they responded, and the leader has applied as much as they have.
//! Messages are only ever removed from a past range, so every replica must have had exactly these.
//! Otherwise the leader retries with a smaller range. It also halves a range that differs, down to
//! a single message. A majority of all members then determines which replicas are wrong, and those
//! refetch the messages (see `repair::rescan`). Without a majority nothing is changed. Every
//! difference is reported.
//!
//! Requests and responses use subjects to which no nats-server subscribes.

mod leader;
mod member;
mod reading;

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::ids::{PeerId, Sequence};
use crate::time::Time;

use leader::LeaderScrub;
use member::DigestRequest;

/// Maximum differing ranges that a member tracks at once. The next scrub finds any others.
const RUNS: usize = 1024;

/// A replica's scrub state.
#[derive(Debug, Default)]
pub(super) struct ScrubState {
    /// The scrub that this replica runs as the leader.
    leading: Option<Box<LeaderScrub>>,
    /// The leader's pending request to this replica.
    request: Option<Box<DigestRequest>>,
    /// Members known to be jetwake nodes, from their requests or responses since this process
    /// started.
    jetwake_peers: BTreeSet<PeerId>,
    /// The ranges that the leader has so far reported as wrong on this replica.
    wrong: Vec<(Sequence, Sequence)>,
    /// The result of the last scrub.
    pub(super) last: Option<Compared>,
}

/// The scrub status of a replica. The leader knows about all replicas, and a follower about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compared {
    /// The time of the last comparison.
    pub at: Time,
    /// The last sequence compared in the current or most recent round.
    pub through: Sequence,
    /// The most recent difference since this process started, if any.
    pub difference: Option<Difference>,
}

/// A range of messages that differed between replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The first sequence of the range.
    pub first: Sequence,
    /// The last sequence of the range.
    pub last: Sequence,
    /// The replicas that differed from the majority and refetch the range. Empty without a
    /// majority.
    pub wrong: Vec<PeerId>,
}
