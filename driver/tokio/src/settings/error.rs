//! Errors in settings. Their text is short, printable and free of passwords, whatever the input.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use jetwake::config::ConfigError;
use jetwake_net::internals::redact_urls;
use thiserror::Error;

use crate::text::printable;

/// Maximum characters of an error text. The list of all limits fits.
const MAX_CHARS: usize = 1000;
/// Characters that are kept at each end of a longer text.
const KEPT_CHARS: usize = 100;

/// An error in reading or validating settings.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SettingsError {
    /// The file cannot be read.
    #[error("config file {}: {why}", sanitize(.path.display()))]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        why: std::io::Error,
    },
    /// The file's syntax or one of its fields is invalid.
    #[error("config file {}: {why}", sanitize(.path.display()))]
    File {
        /// The file.
        path: PathBuf,
        /// The position or the field, and the cause.
        why: String,
    },
    /// A setting that comes from no file is missing or invalid.
    #[error("{field}: {why}")]
    Field {
        /// The field's name.
        field: String,
        /// The value found and the value expected.
        why: String,
    },
}

impl SettingsError {
    pub(super) fn field(field: impl Display, why: impl Display) -> Self {
        Self::Field { field: sanitize(field), why: sanitize(why) }
    }

    pub(super) fn file(path: impl Into<PathBuf>, why: impl Display) -> Self {
        Self::File { path: path.into(), why: sanitize(why) }
    }

    /// Adds the file to an error that names only a field.
    pub(super) fn in_file(self, path: &Path) -> Self {
        match self {
            Self::Field { .. } => Self::File { path: path.into(), why: self.to_string() },
            Self::File { .. } | Self::Unreadable { .. } => self,
        }
    }
}

impl From<ConfigError> for SettingsError {
    fn from(ConfigError { field, why }: ConfigError) -> Self {
        Self::field(field, why)
    }
}

pub(super) fn invalid(field: impl Display, why: impl Display) -> ConfigError {
    ConfigError { field: field.to_string(), why: why.to_string() }
}

pub(super) fn invalid_field<T>(field: impl Display, why: impl Display) -> Result<T, SettingsError> {
    Err(SettingsError::field(field, why))
}

/// Hides the credentials of URLs, drops the middle of a long text and escapes control characters.
fn sanitize(text: impl Display) -> String {
    let text = redact_urls(&text.to_string());
    let text = printable(&text);
    let length = text.chars().count();
    if length <= MAX_CHARS {
        return text.into_owned();
    }
    let (head, tail) = (text.chars().take(KEPT_CHARS), text.chars().skip(length - KEPT_CHARS));
    head.chain("[...]".chars()).chain(tail).collect()
}
