//! A TOML document whose errors give line and column but never the line, which may hold a password.

use std::fmt::Display;
use std::ops::Range;
use std::path::Path;

use serde::Deserialize;
use toml::Spanned;
use toml::de::{DeArray, DeTable, DeValue, ValueDeserializer};

use super::SettingsError;

/// A value with its position in the document.
pub(super) type Item<'a> = Spanned<DeValue<'a>>;

/// The text of a file.
#[derive(Clone, Copy)]
pub(super) struct Document<'a> {
    pub(super) path: &'a Path,
    pub(super) text: &'a str,
}

impl<'a> Document<'a> {
    pub(super) fn parse(self) -> Result<Root<'a>, SettingsError> {
        let table = DeTable::parse(self.text).map_err(|error| self.invalid(None, error))?;
        Ok(Root { document: self, table: table.into_inner(), known: Vec::new() })
    }

    /// Converts the value of a key.
    pub(super) fn value<T: Deserialize<'a>>(
        self,
        key: &str,
        item: Item<'a>,
    ) -> Result<T, SettingsError> {
        T::deserialize(ValueDeserializer::from(item))
            .map_err(|error| self.invalid(Some(key), error))
    }

    pub(super) fn error_at(self, span: Range<usize>, why: impl Display) -> SettingsError {
        let before = self.text.get(..span.start).unwrap_or(self.text);
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
        let why = format!("TOML parse error at line {line}, column {column}: {why}");
        SettingsError::file(self.path, why)
    }

    fn invalid(self, key: Option<&str>, mut error: toml::de::Error) -> SettingsError {
        // Without its input, the error prints "in `KEY`" for a key inside the value, and no source line.
        error.set_input(None);
        let text = error.to_string();
        let suffix = text.strip_prefix(error.message()).unwrap_or_default().trim();
        let inner = suffix.strip_prefix("in `").and_then(|rest| rest.strip_suffix('`'));
        let keys: Vec<_> = key.into_iter().chain(inner).collect();
        let mut why = without_value(error.message());
        if !keys.is_empty() {
            why = format!("{why} in `{}`", keys.join("."));
        }
        self.error_at(error.span().unwrap_or_default(), why)
    }
}

/// The top-level keys of a document that have not been read yet.
pub(super) struct Root<'a> {
    document: Document<'a>,
    table: DeTable<'a>,
    /// The keys that have been asked for.
    known: Vec<&'static str>,
}

impl<'a> Root<'a> {
    pub(super) fn has(&self, key: &str) -> bool {
        self.table.contains_key(key)
    }

    /// Takes a key's value, for a reader of its own.
    pub(super) fn item(&mut self, key: &'static str) -> Option<Item<'a>> {
        self.known.push(key);
        self.table.remove(key)
    }

    pub(super) fn get<T: Deserialize<'a>>(
        &mut self,
        key: &'static str,
    ) -> Result<Option<T>, SettingsError> {
        self.item(key).map(|item| self.document.value(key, item)).transpose()
    }

    /// Replaces a default, if the document has the key.
    pub(super) fn set<T: Deserialize<'a>>(
        &mut self,
        key: &'static str,
        target: &mut T,
    ) -> Result<(), SettingsError> {
        if let Some(value) = self.get(key)? {
            *target = value;
        }
        Ok(())
    }

    /// Refuses a key that nothing has asked for.
    pub(super) fn finish(self) -> Result<(), SettingsError> {
        let Some(key) = self.table.keys().next() else { return Ok(()) };
        let why =
            format!("unknown field `{}`, expected one of {}", key.get_ref(), self.known.join(", "));
        Err(self.document.error_at(key.span(), why))
    }
}

/// Removes the value from serde's "invalid type: integer `1234`, expected a string": it may be a
/// password without quotes.
fn without_value(message: &str) -> String {
    let parts = message.rsplit_once(", expected ").filter(|_| message.starts_with("invalid type"));
    let Some((found, expected)) = parts else { return message.to_owned() };
    let found = found.split(['`', '"']).next().unwrap_or_default().trim_end();
    format!("{found}, expected {expected}")
}

/// Turns a string into a list of that string.
pub(super) fn string_to_list(item: &mut Item<'_>) {
    if item.get_ref().is_str() {
        *item.get_mut() = DeValue::Array(DeArray::from_iter([item.clone()]));
    }
}

/// Applies [`string_to_list`] to a key of a section.
pub(super) fn string_to_list_in(section: &mut Item<'_>, key: &str) {
    if let DeValue::Table(table) = section.get_mut()
        && let Some(item) = table.get_mut(key)
    {
        string_to_list(item);
    }
}
