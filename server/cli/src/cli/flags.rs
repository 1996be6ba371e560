//! Parsers for the values of flags that several commands have.

use std::path::{Path, PathBuf};

use super::name_and_value;
use crate::settings::{SettingsError, Span, resolve_path};

pub(super) fn timer(text: &str) -> Result<(String, Span), String> {
    let (name, value) = name_and_value(text)?;
    Ok((name, value.parse()?))
}

pub(super) fn limit(text: &str) -> Result<(String, toml::Value), String> {
    let (name, value) = name_and_value(text)?;
    Ok((name, value.parse::<i64>().map_or_else(|_| value.into(), Into::into)))
}

pub(super) fn size(text: &str) -> Result<u64, String> {
    let bytes = crate::text::number(text, true).and_then(|it| it.try_into().ok());
    bytes.ok_or_else(|| "expected a number of bytes, such as 512MiB or 2GB".into())
}

/// Expands a leading `~` that the shell left in a flag, as in `--dir=~/data`.
pub(super) fn flag_path(flag: &str, path: &Path) -> Result<PathBuf, SettingsError> {
    resolve_path(flag, Path::new(""), path)
}
