//! How many files the system lets a node have open, and who gets how many of them.
//!
//! A disk that cannot make a file stops the node, and each connection of a client is a file too. So
//! clients get what is left when everything else has its share.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::disk::MAX_OPEN_TABLES;
use crate::transport::MAX_HANDSHAKES;

/// Tables that are being written and merged, journals, and what the program has open itself.
const OTHERS: usize = 256;

/// Raises the process's limit as far as it may, and tells it.
pub(crate) fn raise_limit() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // A system that names no maximum still refuses to have no limit.
    let target = maximum.or(current.max(Some(10_240)));
    let raised = setrlimit(Resource::Nofile, Rlimit { current: target, maximum });
    let limit = if raised.is_ok() { target } else { current };
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// What a node has open when no client is there.
pub(crate) const fn without_clients(groups: usize, peers: usize) -> usize {
    // A group has its vote and a snapshot that arrives, a peer a connection in each direction.
    2 * MAX_OPEN_TABLES + MAX_HANDSHAKES + OTHERS + 2 * groups + 2 * peers
}
