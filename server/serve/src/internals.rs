//! What the `jetwake` program and the fuzzers need of this crate. It promises nothing.

use std::path::{Path, PathBuf};

pub use jetwake_disk::internals::is_in_use;
pub use jetwake_import::{ConvertedStream, Obstacle, Rehearsal};
pub use jetwake_router::NATS_VERSION;

pub use crate::config::flags::Flags;
use crate::{Config, ServeError, Server};

/// Like [`Config::read`], with the text of the file at `path`.
pub fn read_text(config: &mut Config, path: &Path, text: &str) -> Result<(), ServeError> {
    config.read_text(path, text)
}

/// The directory of jetwake's own files in the `store_dir`.
pub fn data_dir(config: &Config) -> Option<PathBuf> {
    config.data_dir()
}

/// Whether a server has already used the [data directory](data_dir).
pub fn has_data(config: &Config) -> bool {
    config.has_data()
}

/// Whether the server has routes to others, or is a seed for them.
pub fn is_clustered(config: &Config) -> bool {
    config.is_clustered()
}

/// Logs the settings that have no effect, and warns of each way in without credentials.
pub fn log_notes(config: &Config) {
    config.log_notes();
}

/// Performs `jetwake import`, and returns whether there was anything to do.
pub async fn import(config: &Config) -> Result<bool, ServeError> {
    Server::import(config).await
}

/// Performs `jetwake import --check`.
pub async fn rehearse_import(config: &Config) -> Result<Option<Rehearsal>, ServeError> {
    Server::rehearse_import(config).await
}

/// Performs `jetwake convert`.
pub async fn convert(config: Config) -> Result<Vec<ConvertedStream>, ServeError> {
    Server::convert(config).await
}
