//! The log file and its rotation. No line is split, and none is lost if a rotation fails.
//!
//! Upstream: `fileLogger` in `logger/log.go`, whose backups have the same names.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::Context;

/// The form of what a backup's name adds: the time down to nanoseconds.
const SUFFIX: &str = ".0000.00.00.00.00.00.000000000";

pub(in crate::cli) struct LogFile {
    path: PathBuf,
    file: Arc<File>,
    /// The size at which the file is rotated; zero means never.
    pub(super) max_bytes: u64,
    /// Maximum files, this one included; zero means unlimited.
    pub(super) max_files: usize,
    /// The size at the last attempt to rotate this file.
    attempted: u64,
}

impl LogFile {
    pub(in crate::cli) fn open(path: &Path) -> anyhow::Result<Self> {
        let file = File::options().create(true).append(true).open(path);
        let file = file.with_context(|| format!("log file {}", path.display()))?;
        Ok(Self { path: path.into(), file: file.into(), max_bytes: 0, max_files: 0, attempted: 0 })
    }

    pub(super) fn reopen(&mut self) -> anyhow::Result<()> {
        (self.file, self.attempted) = (Self::open(&self.path)?.file, 0);
        Ok(())
    }

    /// The file to write to, after a rotation if one is due.
    pub(super) fn for_next_line(&mut self) -> Arc<File> {
        if self.max_bytes > 0
            && let Ok(found) = self.file.metadata()
            && found.len().saturating_sub(self.attempted) >= self.max_bytes
        {
            self.attempted = found.len();
            if let Err(why) = self.rotate() {
                // The logger is the caller.
                let _ =
                    writeln!(std::io::stderr(), "cannot rotate {}: {why:#}", self.path.display());
            }
        }
        Arc::clone(&self.file)
    }

    #[expect(clippy::disallowed_methods, reason = "a rotated file is named after the time")]
    fn rotate(&mut self) -> anyhow::Result<()> {
        let time = humantime::format_rfc3339_nanos(SystemTime::now()).to_string();
        let stamp = time.trim_end_matches('Z').replace(['-', 'T', ':'], ".");
        // The file may be gone, and a link such as /dev/stdout must stay.
        if self.path.symlink_metadata().is_ok_and(|it| it.is_file()) {
            fs::rename(&self.path, self.path.with_added_extension(stamp))?;
        }
        self.reopen()?;
        let Some(kept) = self.max_files.checked_sub(1) else { return Ok(()) };
        let path = std::path::absolute(&self.path)?;
        let is_backup = |other: &PathBuf| {
            let added = other
                .as_os_str()
                .as_encoded_bytes()
                .strip_prefix(path.as_os_str().as_encoded_bytes());
            let form = |byte: &u8| if byte.is_ascii_digit() { b'0' } else { *byte };
            added.is_some_and(|it| it.iter().map(form).eq(SUFFIX.bytes()))
        };
        let entries = fs::read_dir(path.parent().unwrap_or(&path))?.flatten();
        let mut backups: Vec<_> = entries.map(|it| it.path()).filter(is_backup).collect();
        backups.sort();
        Ok(backups.iter().rev().skip(kept).try_for_each(fs::remove_file)?)
    }
}
