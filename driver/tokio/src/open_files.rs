//! The process's limit on open files, and the share of it that the node needs itself.
//!
//! The node fails if its disk cannot create a file, and each client connection uses a file
//! descriptor too. Clients therefore get only the descriptors that nothing else needs.

use jetwake_net::internals::MAX_HANDSHAKES;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit to the hard limit if possible, and returns the limit in effect.
pub fn raise_limit() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // A system that reports no hard limit still rejects an unlimited soft limit.
    let target = maximum.or(current.max(Some(10_240)));
    let raised = setrlimit(Resource::Nofile, Rlimit { current: target, maximum });
    let limit = if raised.is_ok() { target } else { current };
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// The descriptors that are kept for the disk and the rest of the process, if this many are `allowed`.
/// The disk's open segments take at most half of them.
pub fn reserved(allowed: usize) -> usize {
    (allowed / 8).clamp(160, 1024)
}

/// The maximum number of descriptors that a node needs without any clients.
pub(crate) fn without_clients(allowed: usize, groups: usize, peers: usize) -> usize {
    // A group has a vote file and an incoming snapshot. A peer has a connection in each direction.
    reserved(allowed) + MAX_HANDSHAKES + 2 * groups + 2 * peers
}
