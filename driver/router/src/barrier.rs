//! Tells when the other servers have handled everything that this one has sent to them.

use crate::Router;
use crate::connection::Peer;
use crate::frame::Frame;

/// A point in the output of all routes.
///
/// Once it is passed, the other routers have handled the frames before it, and this one has handled
/// the frames that they had sent by then. A server of 0.2.0 does not take part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Barrier(pub(crate) u64);

impl Barrier {
    /// Puts a barrier into every route.
    pub fn send(router: &mut Router) -> Self {
        router.barrier.0 += 1;
        router.broadcast(&Frame::Barrier(router.barrier.0));
        router.barrier
    }

    /// Whether every route has confirmed the barrier, or is closed.
    pub fn is_passed(self, router: &Router) -> bool {
        router.open_routes().all(|connection| match &connection.peer {
            Peer::Route(route) => route.confirmed.is_none_or(|number| number >= self.0),
            Peer::Client(_) => true,
        })
    }
}
