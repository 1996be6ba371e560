//! Peer ids as JSON strings. The empty string means no peer.
//!
//! For fields with `#[serde(with = "peer_text")]`.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use serde::de::{Deserialize, Deserializer, Error};
use serde::ser::{Serialize, Serializer};

use crate::ids::PeerId;

/// Writes an id.
pub(crate) fn serialize<S: Serializer>(
    peer: &Option<PeerId>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match peer {
        Some(peer) => Text(*peer).serialize(serializer),
        None => serializer.serialize_str(""),
    }
}

/// Reads an id of eight printable ASCII characters, or the empty string.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<PeerId>, D::Error> {
    let text = Cow::<str>::deserialize(deserializer)?;
    if text.is_empty() {
        return Ok(None);
    }
    parse(&text).map(Some)
}

fn parse<E: Error>(text: &str) -> Result<PeerId, E> {
    let id = <[u8; 8]>::try_from(text.as_bytes()).ok();
    id.filter(|id| id.iter().all(u8::is_ascii_graphic))
        .and_then(PeerId::from_wire)
        .ok_or_else(|| E::custom("expected a peer id of eight visible characters"))
}

/// A list of ids. An empty list is written as `null`, like a nil slice in Go.
///
/// For fields with `#[serde(with = "peer_text::list")]`.
pub(crate) mod list {
    use super::*;

    /// Writes the ids.
    pub(crate) fn serialize<S: Serializer>(
        peers: &[PeerId],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        if peers.is_empty() {
            return serializer.serialize_none();
        }
        serializer.collect_seq(peers.iter().copied().map(Text))
    }

    /// Reads the ids.
    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<PeerId>, D::Error> {
        let texts = Option::<Vec<Text>>::deserialize(deserializer)?.unwrap_or_default();
        Ok(texts.into_iter().map(|Text(peer)| peer).collect())
    }
}

/// One id in a list, where the empty string is not allowed.
struct Text(PeerId);

/// Writes the id unescaped: JSON has its own escapes, and a reader reverses only those.
impl Serialize for Text {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match core::str::from_utf8(self.0.as_bytes()) {
            Ok(text) => serializer.serialize_str(text),
            // No real server has such an id, but the binary formats can carry one.
            Err(_) => serializer.collect_str(&self.0),
        }
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        parse(&Cow::<str>::deserialize(deserializer)?).map(Self)
    }
}
