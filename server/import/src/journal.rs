//! The file `import` in the data directory: what was imported, and how far.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::exchange::{Decisions, Stage};
use crate::store::files::{MAX_STATE, read};
use crate::{At, Result, parse_json, to_json};

const FILE: &str = "import";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Journal {
    pub(crate) stage: Stage,
    /// Tells this data directory from an earlier one.
    #[serde(default)]
    pub(crate) id: u64,
    pub(crate) server: String,
    /// Whether the data directory belongs to a cluster.
    pub(crate) is_clustered: bool,
    /// Whether the data directory was created for this import.
    pub(crate) is_new: bool,
    /// Whether the server has had a plan, before which it copies nothing.
    #[serde(default)]
    pub(crate) has_planned: bool,
    /// Whether the server has a part in the import of a cluster, so that its stage concerns the others.
    #[serde(default)]
    pub(crate) is_joint: bool,
    #[serde(default)]
    pub(crate) decisions: Decisions,
    pub(crate) fingerprints: BTreeMap<String, u64>,
}

impl Journal {
    pub(crate) fn read(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(FILE);
        read(&path, MAX_STATE)?.map(|json| parse_json(&json).at(&path)).transpose()
    }

    pub(crate) fn write(&self, dir: &Path) -> Result<()> {
        replace(dir, FILE, &to_json(self))
    }

    pub(crate) fn is_done(&self) -> bool {
        self.stage == Stage::Done
    }

    /// A stream or consumer that is new or different. An operator may have removed others.
    pub(crate) fn changed<'a>(&self, found: &'a BTreeMap<String, u64>) -> Option<&'a String> {
        found.iter().find(|(key, it)| self.fingerprints.get(*key) != Some(it)).map(|(key, _)| key)
    }
}

/// Replaces a file atomically and durably.
pub(crate) fn replace(dir: &Path, name: &str, bytes: &[u8]) -> Result<()> {
    let (path, temporary) = (dir.join(name), dir.join(name).with_extension("tmp"));
    let write = || {
        let mut file = File::create(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        std::fs::rename(&temporary, &path)?;
        File::open(dir)?.sync_all()
    };
    write().at(&path)
}
