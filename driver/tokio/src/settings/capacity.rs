//! The storage that a server offers to the meta group.

use jetwake::ids::ByteCount;
use jetwake::options::ServerOptions;

use super::{JetStream, Settings};
use crate::memory_budget::{MemoryBudget, machine_memory};

/// The memory for streams if the system does not report its size, as in nats-server.
const DEFAULT_MEMORY: u64 = 256 << 20;

impl JetStream {
    /// This server's tags and total capacity. The data directory must exist.
    #[doc(hidden)]
    pub fn server(&self, settings: &Settings) -> ServerOptions {
        let memory = self.max_memory_store.or_else(|| system_memory().map(share));
        let disk = self.max_file_store.or_else(|| {
            let usage = crate::disk::usage(&settings.dir);
            let used: u64 = usage.parts.iter().map(|(_, bytes)| bytes).sum();
            Some(share(usage.available?.saturating_add(used)))
        });
        let mut limit = settings.limits.stored_bytes;
        if self.accounts.is_empty() {
            limit = limit.min(settings.limits.account_bytes);
        }
        let mut server = ServerOptions::default();
        server.tags.clone_from(&self.tags);
        server.memory = ByteCount::new(memory.unwrap_or(DEFAULT_MEMORY)).min(limit);
        server.disk = disk.map_or(limit, ByteCount::new).min(limit);
        server
    }
}

/// Three quarters, rounded down to six significant bits. Placement prefers the server with the most
/// space, and should treat servers with nearly the same as equal.
fn share(bytes: u64) -> u64 {
    let bytes = bytes / 4 * 3;
    let dropped = bytes.max(1).ilog2().saturating_sub(5);
    bytes >> dropped << dropped
}

/// The limit of the process's environment in bytes, or else the machine's memory.
fn system_memory() -> Option<u64> {
    MemoryBudget::of_environment().map(|it| it.bytes).or_else(machine_memory)
}
