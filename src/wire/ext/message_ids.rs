//! The message ids in a stream's snapshot. They lie between its configuration entry and its state.
//!
//! | field | encoding |
//! |---|---|
//! | marker | the byte 252 |
//! | length of the rest | 4 bytes, little-endian |
//! | unused | the byte 0. Release 0.4.0 may have written the byte 1, a sequence and a timestamp. |
//! | each id | 16 bytes of hash, then the differences of its sequence and its timestamp from the last id's, as postcard's signed numbers |

use alloc::vec::Vec;

use bytes::{BufMut, BytesMut};
use serde::Serialize;

use super::section;
use crate::ids::Sequence;

pub(super) const MARKER: u8 = 252;
/// The usual bytes of an id.
pub(crate) const ID_BYTES: u64 = 20;
/// The most ids of one snapshot, so that their length has 32 bits.
pub(crate) const MAX_IDS: u64 = 100_000_000;

/// The id of a stored message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownId {
    pub(crate) hash: u128,
    pub(crate) sequence: Sequence,
    pub(crate) timestamp: i64,
}

impl KnownId {
    /// The reply subject of an entry that skips this id's sequence. Such an entry has no header and no time.
    pub(crate) fn to_skip_reply(self) -> Vec<u8> {
        [&self.hash.to_le_bytes()[..], &self.timestamp.to_le_bytes()].concat()
    }

    /// Reads the result of [`to_skip_reply`](Self::to_skip_reply).
    pub(crate) fn of_skip(reply: &[u8], sequence: Sequence) -> Option<Self> {
        let (hash, timestamp) = reply.split_first_chunk()?;
        let timestamp = i64::from_le_bytes(timestamp.try_into().ok()?);
        Some(Self { hash: u128::from_le_bytes(*hash), sequence, timestamp })
    }
}

/// The ids of a snapshot. An undecodable rest ends them, because the stream can do without.
#[derive(Clone, Debug)]
pub(crate) struct MessageIds<'a> {
    rest: &'a [u8],
    last: KnownId,
}

fn put(buffer: &mut BytesMut, value: &impl Serialize) {
    let mut bytes = [0; 32];
    buffer.put_slice(postcard::to_slice(value, &mut bytes).map_or(&[], |used| used));
}

impl<'a> MessageIds<'a> {
    pub(crate) fn encode(ids: impl Iterator<Item = &'a KnownId>, buffer: &mut BytesMut) {
        section::put(MARKER, buffer, |buffer| {
            let mut last = KnownId::default();
            buffer.put_u8(0);
            for id in ids {
                buffer.put_u128_le(id.hash);
                let step = id.sequence.get().wrapping_sub(last.sequence.get()).cast_signed();
                put(buffer, &(step, id.timestamp.wrapping_sub(last.timestamp)));
                last = *id;
            }
        });
    }

    /// Reads the ids at the start of these bytes.
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let ids = section::body(MARKER, bytes)?;
        let (_, rest) = postcard::take_from_bytes::<Option<(Sequence, i64)>>(ids).ok()?;
        Some(Self { rest, last: KnownId::default() })
    }
}

impl Iterator for MessageIds<'_> {
    type Item = KnownId;

    fn next(&mut self) -> Option<KnownId> {
        let (hash, rest) = self.rest.split_first_chunk()?;
        let ((step, later), rest) = postcard::take_from_bytes::<(i64, i64)>(rest).ok()?;
        self.rest = rest;
        self.last = KnownId {
            hash: u128::from_le_bytes(*hash),
            sequence: Sequence::new(self.last.sequence.get().wrapping_add_signed(step)),
            timestamp: self.last.timestamp.wrapping_add(later),
        };
        Some(self.last)
    }
}
