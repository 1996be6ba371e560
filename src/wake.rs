//! Reasons for which a node, or a part of it, sets a deadline.

/// The reason for a node's next deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Wake {
    /// Commands are waiting to be polled, or a leader that waits for its turn may flush.
    Commands,
    /// A follower's election timeout expires.
    Election,
    /// A leader must send a heartbeat and check that it still has a quorum, or the node owes its
    /// peers a heartbeat.
    Heartbeat,
    /// A catchup must make progress.
    Catchup,
    /// A membership change must advance, or a client is due a response about one.
    Members,
    /// A message expires.
    Expiry,
    /// A server or client is waiting for stream or consumer info.
    Info,
    /// An atomic batch that its publisher did not commit times out.
    Batch,
    /// A scheduled message is due.
    Schedule,
    /// A member that lost its vote file asks its peers for their terms again.
    Repair,
    /// The meta group's startup replay ends although there is no leader.
    Recovery,
    /// A stream's next scrub step (a consistency check against its other replicas) is due.
    Comparison,
    /// A consumer has a redelivery, a heartbeat or an expiry due.
    Delivery,
    /// A mirror or source repeats a request, or its origin owes it a heartbeat.
    Sourcing,
    /// A routed, relayed or held request, a requested snapshot, a learner's announcement or a check of a
    /// state machine's progress is due.
    Request,
    /// The next step of a long operation, such as a large purge, is due.
    Work,
}

/// The least of several optional deadlines. Every step computes some, and a chain of iterators takes
/// several times the instructions.
macro_rules! earliest {
    ($only:expr $(,)?) => { $only };
    ($first:expr, $($rest:expr),+ $(,)?) => {
        match ($first, $crate::wake::earliest!($($rest),+)) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, None) => one,
            (None, other) => other,
        }
    };
}

pub(crate) use earliest;
