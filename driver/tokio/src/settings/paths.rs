//! Paths in settings: relative to their file, or to the home directory.

use std::path::{Path, PathBuf};

use super::check::check_text;
use super::{SettingsError, invalid_field};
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
