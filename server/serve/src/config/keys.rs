//! The keys of a configuration file: they open nats-server's store, and encrypt jetwake's.

use jetwake_import::internals::StoreKeys;
use jetwake_tokio::disk::Encryption;

use super::Config;
use crate::error::ServeError;

/// The length to which dots pad a key. jetwake's own flags take no shorter one.
pub(crate) const MIN_LENGTH: usize = 32;
/// The length at which a key is cut. Those flags take no longer one.
const MAX_LENGTH: usize = 4096;

/// The values of `jetstream.key` and `jetstream.prev_key`.
#[derive(Clone, Default)]
pub(crate) struct FileKeys {
    pub(crate) current: Option<String>,
    pub(crate) previous: Option<String>,
}

impl std::fmt::Debug for FileKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FileKeys").finish_non_exhaustive()
    }
}

impl FileKeys {
    pub(crate) fn of_store(&self) -> StoreKeys {
        self.current.iter().chain(&self.previous).cloned().collect()
    }
}

fn padded(key: &str) -> Vec<u8> {
    let mut key = key.trim_ascii().as_bytes().to_vec();
    key.resize(key.len().clamp(MIN_LENGTH, MAX_LENGTH), b'.');
    key
}

impl Config {
    /// The encryption that the file's keys ask for. The flags take precedence.
    pub(super) fn encryption_of_file(&self) -> Result<Option<Encryption>, ServeError> {
        let is_used = self.encryption.is_none() && self.store_dir.is_some();
        let Some(key) = self.keys.current.as_deref().filter(|_| is_used) else { return Ok(None) };
        let encryption = Encryption::new(&padded(key)).and_then(|new| match &self.keys.previous {
            Some(previous) => new.replacing(&padded(previous)),
            None => Ok(new),
        });
        encryption.map(Some).map_err(|why| ServeError::setting("jetstream.key", why.to_string()))
    }
}
