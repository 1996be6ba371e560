//! The subject mappings through which the old side's clients reach the streams that have moved.
//!
//! A leaf connection between two domains passes neither `$JS.API.>` nor `$KV.>`. The subjects with a
//! domain do pass, and a mapping can add it.

use anyhow::{Result, bail};

use super::config::serves;
use super::info::{Config, subjects, text};
use super::progress::{say, warn};
use super::side::Side;

/// The API's subjects that name a stream: what precedes the name, and what follows it. A subject that
/// ends in `>` has no other wildcard, or the stream `NEXT` would get the pulls of all streams.
const OPERATIONS: [(&str, &str); 13] = [
    ("STREAM.*", ""),
    ("STREAM.MSG.*", ""),
    ("CONSUMER.*", ""),
    ("CONSUMER.CREATE", ".>"),
    ("CONSUMER.INFO", ".>"),
    ("CONSUMER.DELETE", ".>"),
    ("CONSUMER.PAUSE", ".>"),
    ("CONSUMER.RESET", ".>"),
    ("CONSUMER.UNPIN", ".>"),
    ("CONSUMER.MSG.NEXT", ".>"),
    ("CONSUMER.DURABLE.CREATE", ".>"),
    ("DIRECT.GET", ""),
    ("DIRECT.GET", ".>"),
];

/// A stream's own subjects that need a mapping.
fn held_back(config: &Config) -> impl Iterator<Item = &str> {
    subjects(config).filter(|subject| subject.starts_with("$KV.") && !subject.contains('*'))
}

/// Checks that a stream's mappings can be written. nats-server's keys have no escapes, and `$1` and
/// `{{…}}` in a destination are functions.
pub(super) fn check(config: &Config) -> Result<()> {
    for token in
        held_back(config).flat_map(|subject| subject.split('.')).chain([text(config, "name")])
    {
        let is_number = token.strip_prefix('$').is_some_and(|rest| rest.parse::<i64>().is_ok());
        let needs_escape = |letter: char| "\"\\".contains(letter) || letter.is_control();
        if is_number || token.contains("{{") || token.contains(needs_escape) {
            bail!("{token} cannot be written in a mapping");
        }
    }
    Ok(())
}

/// Prints the entries of a `mappings` block in nats-server's configuration, for the streams that the
/// new side serves. A whole block would replace the account's own.
pub(super) async fn print(from: &Side, to: &Side) -> Result<()> {
    let (old, new, prefix) = (from.streams().await?, to.streams().await?, to.prefix());
    for stream in new.iter().filter(|stream| serves(stream)) {
        let name = stream.name();
        if old.iter().any(|other| other.name() == name && serves(other)) {
            let (old, new) = (&from.domain, &to.domain);
            warn(format!(
                "{name}: both {old} and {new} serve such a stream, so it has no mappings"
            ));
            continue;
        }
        if let Err(why) = check(&stream.config) {
            warn(format!("{name}: {why}, so it has no mappings"));
            continue;
        }
        for (operation, rest) in OPERATIONS {
            let destination = operation.replace('*', "$1");
            say(format!(
                r#""$JS.API.{operation}.{name}{rest}": "{prefix}.{destination}.{name}{rest}""#
            ));
        }
        for subject in held_back(&stream.config) {
            say(format!(r#""{subject}": "{prefix}.{subject}""#));
        }
    }
    Ok(())
}
