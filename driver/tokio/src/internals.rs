//! What jetwake's other crates and its tests need of this one. It promises nothing.

pub use crate::clock::Clock;
pub use crate::memory_budget::MemoryBudget;
pub use crate::server::extension::{Extension, announcer, commit_with, start_extended};
pub use crate::settings::capacity::capacity;
pub use crate::settings::changes::needing_restart;
pub use crate::settings::check::check;
pub use crate::settings::file::read_keys;
pub use crate::settings::jetstream::quotas;
pub use crate::settings::limits::{set_limit, set_timer};
pub use crate::settings::node::{check_core, transport_settings};
pub use crate::settings::paths::resolve_path;
pub use crate::settings::server_config::{DEFAULT_CLUSTER, set_accounts, set_routing};

/// The process's limit on open files.
pub mod open_files {
    pub use crate::open_files::{raise_limit, reserved};
}
