//! The storage that a server offers to the meta group.

use jetwake::ids::ByteCount;
use jetwake::options::ServerOptions;

use super::ServerConfig;
use crate::memory_budget::{MemoryBudget, machine_memory};

/// The memory for streams if the system does not report its size, as in nats-server.
const DEFAULT_MEMORY: u64 = 256 << 20;

/// A server's tags and total capacity, if it has JetStream. The data directory must exist.
pub fn capacity(config: &ServerConfig) -> Option<ServerOptions> {
    let jetstream = config.jetstream.as_ref()?;
    let budget = config.max_memory.filter(|bytes| *bytes > 0);
    let available = || budget.or_else(environment_limit).into_iter().chain(machine_memory()).min();
    let memory = jetstream.max_memory_store.or_else(|| available().map(share));
    let disk = jetstream.max_file_store.or_else(|| {
        let usage = jetwake_disk::internals::usage(&config.dir);
        let used: u64 = usage.parts.iter().map(|(_, bytes)| bytes).sum();
        Some(share(usage.available?.saturating_add(used)))
    });
    let mut limit = config.limits.stored_bytes;
    if config.accounts.is_empty() {
        limit = limit.min(config.limits.account_bytes);
    }
    let mut server = ServerOptions::default();
    server.tags.clone_from(&jetstream.tags);
    server.memory = ByteCount::new(memory.unwrap_or(DEFAULT_MEMORY)).min(limit);
    server.disk = disk.map_or(limit, ByteCount::new).min(limit);
    Some(server)
}

/// Three quarters, rounded down to six significant bits. Placement prefers the server with the most
/// space, and should treat servers with nearly the same as equal.
fn share(bytes: u64) -> u64 {
    let bytes = bytes / 4 * 3;
    let dropped = bytes.max(1).ilog2().saturating_sub(5);
    bytes >> dropped << dropped
}

/// The limit of the process's environment in bytes.
fn environment_limit() -> Option<u64> {
    MemoryBudget::of_environment().map(|it| it.bytes)
}
