//! The process's limit on open files, and the share of it that the node needs itself.
//!
//! The node fails if its disk cannot create a file, and each client connection uses a file
//! descriptor too. Clients therefore get only the descriptors that nothing else needs.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::disk::MAX_OPEN_TABLES;
use crate::transport::MAX_HANDSHAKES;

/// Descriptors for the conversion of an old data directory, and the rest of the process.
const OTHERS: usize = 256;

/// Raises the soft limit to the hard limit if possible, and returns the limit in effect.
pub fn raise_limit() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // A system that reports no hard limit still rejects an unlimited soft limit.
    let target = maximum.or(current.max(Some(10_240)));
    let raised = setrlimit(Resource::Nofile, Rlimit { current: target, maximum });
    let limit = if raised.is_ok() { target } else { current };
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// The maximum number of descriptors that a node needs without any clients.
pub(crate) const fn without_clients(groups: usize, peers: usize) -> usize {
    // A group has a vote file and an incoming snapshot. A peer has a connection in each direction.
    2 * MAX_OPEN_TABLES + MAX_HANDSHAKES + OTHERS + 2 * groups + 2 * peers
}
