//! The storage that a server offers to the meta group.

use jetwake::ids::ByteCount;
use jetwake::options::ServerOptions;

use super::{JetStream, ServerConfig, Settings};
use crate::memory_budget::{MemoryBudget, machine_memory};

/// The memory for streams if the system does not report its size, as in nats-server.
const DEFAULT_MEMORY: u64 = 256 << 20;

impl ServerConfig {
    /// This server's tags and total capacity, if it has JetStream. The data directory must exist.
    #[doc(hidden)]
    pub fn capacity(&self) -> Option<ServerOptions> {
        let budget = self.max_memory.filter(|bytes| *bytes > 0);
        Some(self.jetstream.as_ref()?.capacity(&self.settings, budget))
    }
}

impl JetStream {
    /// Like [`ServerConfig::capacity`], for a server without `max_memory`.
    #[doc(hidden)]
    pub fn server(&self, settings: &Settings) -> ServerOptions {
        self.capacity(settings, None)
    }

    fn capacity(&self, settings: &Settings, budget: Option<u64>) -> ServerOptions {
        let available =
            || budget.or_else(environment_limit).into_iter().chain(machine_memory()).min();
        let memory = self.max_memory_store.or_else(|| available().map(share));
        let disk = self.max_file_store.or_else(|| {
            let usage = jetwake_disk::internals::usage(&settings.dir);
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

/// The limit of the process's environment in bytes.
fn environment_limit() -> Option<u64> {
    MemoryBudget::of_environment().map(|it| it.bytes)
}
