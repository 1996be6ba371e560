//! The storage that a server offers to the meta group.

use jetwake::ids::ByteCount;
use jetwake::options::ServerOptions;

use super::{JetStream, Settings};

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

/// The machine's memory in bytes, or the limit of the process's container if that is lower.
fn system_memory() -> Option<u64> {
    let info = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let total = line.split_whitespace().next()?.parse::<u64>().ok()?.saturating_mul(1024);
    let limit = std::fs::read_to_string("/sys/fs/cgroup/memory.max").ok();
    Some(limit.and_then(|limit| limit.trim().parse().ok()).unwrap_or(total).min(total))
}
