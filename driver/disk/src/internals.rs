//! What jetwake's other crates and its tests need of this one. It promises nothing.

pub use crate::data_dir::{is_in_use, owner};
pub use crate::failure::is_full;
pub use crate::files::{Usage, create_private, spare_space, usage};
pub use crate::for_server::{Owner, ServerDisk};
pub use crate::keys::check_key;
pub use crate::lone_commit::LoneCommit;

/// Reads, copies and prunes the directory of a stopped node.
pub mod check {
    pub use crate::check::*;
}

/// The entry point of the fuzz target.
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing {
    pub use crate::fuzzing::*;
}

/// The file with a cluster's identity and servers.
pub mod roster {
    pub use crate::roster::*;
}

/// The engine on a simulated volume.
#[cfg(feature = "simulation")]
pub mod simulation {
    pub use crate::simulation::*;
}
