//! Parsers for the values of flags that several commands have.

use std::path::{Path, PathBuf};

use jetwake::limits::Timers;
use jetwake_tokio::internals::{resolve_path, set_timer};
use jetwake_tokio::settings::{SettingsError, Span};

use super::name_and_value;

pub(super) fn timer(text: &str) -> Result<(String, Span), String> {
    let (name, value) = name_and_value(text)?;
    Ok((name, value.parse()?))
}

/// The default timers, with those of the flags.
pub(super) fn timers(flags: &[(String, Span)]) -> Result<Timers, SettingsError> {
    let mut timers = Timers::default();
    for (name, span) in flags {
        set_timer(&mut timers, name, *span)?;
    }
    Ok(timers)
}

pub(super) fn size(text: &str) -> Result<u64, String> {
    let bytes = crate::text::number(text, true).and_then(|it| it.try_into().ok());
    bytes.ok_or_else(|| "expected a number of bytes, such as 512MiB or 2GB".into())
}

/// Expands a leading `~` that the shell left in a flag, as in `--dir=~/data`.
pub(super) fn flag_path(flag: &str, path: &Path) -> Result<PathBuf, SettingsError> {
    resolve_path(flag, Path::new(""), path)
}
