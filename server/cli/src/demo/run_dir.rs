//! The temporary directory that holds the data of a demo run.

use std::path::{Path, PathBuf};
use std::{fs, io};

use tempfile::TempDir;

use super::DemoError;

/// The directory of one run. Dropping it removes it.
#[derive(Debug)]
pub(super) struct RunDir {
    dir: TempDir,
    /// The parent directory, if this run created it.
    created_parent: Option<PathBuf>,
}

impl RunDir {
    /// Creates a new directory inside `location`, or inside the system's temporary directory.
    pub(super) fn create(location: Option<&Path>) -> Result<Self, DemoError> {
        let mut created_parent = None;
        let parent = location.map_or_else(std::env::temp_dir, Path::to_owned);
        if location.is_some() {
            match fs::create_dir(&parent) {
                Ok(()) => created_parent = Some(parent.clone()),
                Err(why) if why.kind() == io::ErrorKind::AlreadyExists => {}
                Err(why) => return Err(DemoError::File { path: parent, why }),
            }
        }
        let created = parent.canonicalize().and_then(|parent| {
            let dir = tempfile::Builder::new().prefix("jetwake-demo-").tempdir_in(parent)?;
            Ok(Self { dir, created_parent: created_parent.clone() })
        });
        created.map_err(|why| {
            // Best-effort cleanup: the first error is the one to report.
            created_parent.map(fs::remove_dir);
            DemoError::File { path: parent, why }
        })
    }

    /// Returns the directory's path.
    pub(super) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Keeps the directory, and returns its path.
    pub(super) fn keep(self) -> PathBuf {
        self.dir.keep()
    }

    /// Removes the directory and its contents, and the parent if this run created it.
    pub(super) fn remove(self) -> Result<(), DemoError> {
        let path = self.dir.path().to_owned();
        self.dir.close().map_err(|why| DemoError::File { path, why })?;
        if let Some(created_parent) = self.created_parent {
            // This fails, as it should, if another process has put files there.
            let _ = fs::remove_dir(created_parent);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_directory_leaves_nothing_behind() {
        let parent = tempfile::tempdir().expect("a temporary folder");
        let location = parent.path().join("new");
        let folder = RunDir::create(Some(&location)).expect("a folder");
        fs::write(folder.path().join("file"), "x").expect("a file");
        assert!(folder.path().starts_with(location.canonicalize().expect("a folder")));
        folder.remove().expect("an empty parent");
        assert!(!location.exists());
        RunDir::create(Some(parent.path())).expect("a folder").remove().expect("removed");
        assert!(parent.path().exists());
    }

    #[test]
    fn a_kept_directory_stays() {
        let parent = tempfile::tempdir().expect("a temporary folder");
        let kept = RunDir::create(Some(parent.path())).expect("a folder").keep();
        assert!(kept.is_dir());
    }

    #[test]
    fn a_directory_that_cannot_be_made_is_named() {
        let parent = tempfile::tempdir().expect("a temporary folder");
        let location = parent.path().join("none").join("new");
        let error = RunDir::create(Some(&location)).expect_err("no parent").to_string();
        assert!(error.contains("none/new"), "{error}");
    }
}
