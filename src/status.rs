//! The results of a [`Node`](crate::Node)'s read-only queries.
//!
//! * [`Status`] is a group's Raft state, from [`Node::status`](crate::Node::status).
//! * [`Health`] summarizes whether a replica is current, and if not, why, from
//!   [`Node::health`](crate::Node::health).
//! * [`Awaited`] is a command that the driver has not completed, from
//!   [`Node::awaited`](crate::Node::awaited).
//! * [`Assignments`] lists the streams and consumers that the meta group has assigned, from
//!   [`Node::assignments`](crate::Node::assignments).
//! * [`Unfit`] is the reason why the server should not lead, from [`Node::unfit`](crate::Node::unfit).
//! * [`MemoryUse`] has the parts of the memory budget, from [`MemoryUse::of`].
//! * [`ReplicaTotals`] has the sums over all replicas, from [`ReplicaTotals::of`].
//! * [`Work`] counts the work that grows with the data, from [`Node::work`](crate::Node::work).

#[doc(inline)]
pub use crate::cluster::assignments::{Assigned, AssignedConsumer, Assignments, StreamKey};
#[doc(no_inline)]
pub use crate::command::Role;
#[doc(no_inline)]
pub use crate::event::{Damage, RecoveryStatus};
#[doc(inline)]
pub use crate::groups::memory::MemoryUse;
pub use crate::groups::totals::ReplicaTotals;
#[doc(inline)]
pub use crate::internal::work::Work;
#[doc(inline)]
pub use crate::raft::{
    Awaited, AwaitedCommand, Cancelled, Catchup, Gap, Health, Lacking, PeerStatus, Position, Status,
};
#[doc(inline)]
pub use crate::wire::control::Unfit;
