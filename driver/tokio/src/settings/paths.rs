//! Paths in settings: relative to their file, or to the home directory.

use std::path::{Path, PathBuf};

use super::{SettingsError, SettingsFile, check_text, invalid_field};
use crate::LOG;

/// Resolves the value of a field to a path. A leading `~` is the home directory, and a relative
/// path starts at `base`.
///
/// # Errors
/// The path is not printable, or the home directory is unknown.
pub fn resolve_path(field: &str, base: &Path, path: &Path) -> Result<PathBuf, SettingsError> {
    check_text(field, &path.to_string_lossy())?;
    let literal = base.join(path);
    let Ok(rest) = path.strip_prefix("~") else { return Ok(literal) };
    // Version 0.1.0 created a directory named `~`. A node must not lose the data in it.
    if literal.exists() {
        tracing::warn!(
            target: LOG, "{field}: using {}, which is in a directory named \"~\"; move it to the home directory",
            literal.display()
        );
        return Ok(literal);
    }
    match std::env::home_dir() {
        Some(home) => Ok(home.join(rest)),
        None => invalid_field(field, "cannot expand \"~\": HOME is not set"),
    }
}

impl SettingsFile {
    /// Applies [`resolve_path`] to every path.
    pub(super) fn resolve_paths(&mut self, base: &Path) -> Result<(), SettingsError> {
        let mut paths = Vec::from_iter(self.raw.dir.as_mut().map(|dir| ("dir", dir)));
        if let Some(tls) = &mut self.raw.tls {
            let (ca, certificate, key) = (&mut tls.ca, &mut tls.certificate, &mut tls.key);
            paths.extend([("tls.ca", ca), ("tls.certificate", certificate), ("tls.key", key)]);
        }
        if let Some(keys) = &mut self.encryption {
            let files = keys.key_file.iter_mut().chain(&mut keys.previous_key_file);
            paths.extend(files.map(|file| ("encryption", file)));
        }
        let connections = [
            #[cfg(feature = "nats")]
            ("nats", &mut self.raw.nats),
            #[cfg(feature = "nats")]
            ("nats_clients", &mut self.raw.nats_clients),
            ("nats_system", &mut self.nats_system),
        ];
        for (field, access) in connections {
            paths.extend(
                access.iter_mut().flat_map(|access| access.paths()).map(|path| (field, path)),
            );
        }
        for (field, path) in paths {
            *path = resolve_path(field, base, path)?;
        }
        Ok(())
    }
}
