//! The subject mappings through which the old side's clients reach the streams that have moved.
//!
//! A leaf connection between two domains passes neither `$JS.API.>` nor `$KV.>`. The subjects with a
//! domain do pass, and a mapping can add it.

use serde_json::json;

use super::config::{FROM, TO};
use super::info::{StreamInfo, subjects};

/// The API's subjects that name a stream: what precedes the name, the same in the mapping's
/// destination, and what follows the name.
const OPERATIONS: [(&str, &str, &str); 8] = [
    ("STREAM.*", "STREAM.$1", ""),
    ("STREAM.MSG.*", "STREAM.MSG.$1", ""),
    ("CONSUMER.*", "CONSUMER.$1", ""),
    ("CONSUMER.*", "CONSUMER.$1", ".>"),
    ("CONSUMER.MSG.NEXT", "CONSUMER.MSG.NEXT", ".>"),
    ("CONSUMER.DURABLE.CREATE", "CONSUMER.DURABLE.CREATE", ".>"),
    ("DIRECT.GET", "DIRECT.GET", ""),
    ("DIRECT.GET", "DIRECT.GET", ".>"),
];

/// The lines of a `mappings` block in nats-server's configuration, for the streams that `domain` serves.
pub(super) fn between(old: &[StreamInfo], new: &[StreamInfo], domain: &str) -> Vec<String> {
    let serves = |stream: &&StreamInfo| stream.metadata(FROM).or(stream.metadata(TO)).is_none();
    let mut lines = vec!["mappings {".to_owned()];
    let mut map = |from: String, to: String| {
        lines.push(format!("  {}: {}", json!(from), json!(format!("$JS.{domain}.API.{to}"))));
    };
    for stream in new.iter().filter(serves) {
        let name = stream.name();
        if old.iter().filter(serves).any(|other| other.name() == name) {
            continue;
        }
        for (from, to, rest) in OPERATIONS {
            map(format!("$JS.API.{from}.{name}{rest}"), format!("{to}.{name}{rest}"));
        }
        let is_held_back = |subject: &&str| subject.starts_with("$KV.") && !subject.contains('*');
        for subject in subjects(&stream.config).filter(is_held_back) {
            map(subject.to_owned(), subject.to_owned());
        }
    }
    lines.push("}".to_owned());
    lines
}
