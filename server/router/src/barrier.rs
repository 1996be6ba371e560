//! Tells when the other servers have handled everything that this one has sent to them.

/// A point in the output of all routes, from [`Router::send_barrier`](crate::Router::send_barrier).
///
/// Once it is passed, the other routers have handled the frames before it, and this one has handled
/// the frames that they had sent by then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Barrier(pub(crate) u64);
