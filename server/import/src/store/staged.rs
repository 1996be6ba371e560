//! Chooses the files of a stream's or consumer's configuration after an interrupted update.
//!
//! Since 2.15.4, nats-server writes `meta.key.new` and `meta.inf.new`, then `meta.sum`, and then renames the
//! first two. The staged files count once the sum is theirs.
//!
//! Upstream: `recoverStagedMeta` in `server/filestore.go`.

use std::path::{Path, PathBuf};

use jetwake::internals::file_store::Checksum;

use super::files::{limits, read};
use crate::Result;

const MAX_SUM_FILE: u64 = 64;

/// The files that count in the directory of a stream or consumer. They need not exist.
pub(super) struct MetaPaths {
    pub(super) config: PathBuf,
    pub(super) key: PathBuf,
}

impl MetaPaths {
    /// `name` is the key of the checksum.
    pub(super) fn of(dir: &Path, name: &str) -> Result<Self> {
        let usual = Self { config: dir.join("meta.inf"), key: dir.join("meta.key") };
        let (config, key) = (dir.join("meta.inf.new"), dir.join("meta.key.new"));
        match read(&config, limits().json.get())? {
            Some(staged) if matches_sum(dir, name, &staged)? == Some(true) => {
                Ok(Self { config, key: if key.exists() { key } else { usual.key } })
            }
            _ => Ok(usual),
        }
    }
}

/// Whether `meta.sum` is that of a configuration; `None` without that file.
pub(super) fn matches_sum(dir: &Path, name: &str, config: &[u8]) -> Result<Option<bool>> {
    Ok(read(&dir.join("meta.sum"), MAX_SUM_FILE)?.map(|hex| {
        let sum = u64::from_str_radix(&String::from_utf8_lossy(&hex), 16).unwrap_or(0);
        Checksum::keyed(name).confirms(&[config], sum.swap_bytes())
    }))
}
