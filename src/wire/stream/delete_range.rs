//! A range of deleted messages (op 15). It is a message of a stream catchup or, since nats-server
//! 2.15, an entry in a mirror's log.
//!
//! Upstream: `encodeDeleteRange` and `decodeDeleteRange` in `server/jetstream_cluster.go`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::Sequence;
use crate::limits::Limits;
use crate::wire::codec::go_json::{self, Framing, json_encoders};
use crate::wire::codec::newer_fields::{NewerFields, keeps_newer_fields};
use crate::wire::error::{Fault, WireError};

/// The format's name in errors.
const FORMAT: &str = "delete_range";
const FRAMING: Framing = Framing::Operation(15);

/// `count` deleted messages, starting at `first`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct DeleteRange {
    /// The first deleted sequence.
    #[serde(rename = "First")]
    pub first: Sequence,
    /// The number of deleted sequences.
    #[serde(rename = "Num")]
    pub count: u64,
    /// Unknown fields from newer servers, preserved for re-encoding.
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(DeleteRange);

impl DeleteRange {
    /// Creates the range of `count` messages that starts at `first`.
    pub fn new(first: Sequence, count: u64) -> Self {
        Self { first, count, newer: NewerFields::default() }
    }

    /// The last deleted sequence, or `None` if the range is empty or overflows.
    pub fn last(&self) -> Option<Sequence> {
        // nats-server iterates up to the sequence after the range, so that one must not overflow
        // either.
        let end = self.first.get().checked_add(self.count)?;
        (self.count > 0).then(|| Sequence::new(end - 1))
    }

    /// Decodes a range, including its op byte. The empty range at sequence 0 is accepted, because
    /// nats-server's encoder can produce it. No server sends it, and [`last`](Self::last) returns
    /// `None` for it.
    ///
    /// Makes one pass to check the limits and one to parse. Allocates only for an error text and
    /// for unknown fields (up to 64 times their length).
    ///
    /// # Errors
    /// [`WireError`] if the document is too long, too deeply nested or malformed, or if any other
    /// range is empty, starts at sequence 0 or overflows. nats-server accepts such ranges and wraps
    /// around.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        let range: Self = go_json::decode(FORMAT, FRAMING, bytes, limits)?;
        let error = |field, expected, found| {
            let fault = Fault::Value { expected, found };
            Err(WireError { format: FORMAT, field, offset: 1, fault })
        };
        if (range.first, range.count) == (Sequence::ZERO, 0) {
            return Ok(range);
        }
        if range.first == Sequence::ZERO {
            return error("First", "a sequence of at least 1", 0);
        }
        if range.count == 0 {
            return error("Num", "at least 1", 0);
        }
        if range.last().is_none() {
            return error("Num", "a range that ends before the largest sequence", range.count);
        }
        Ok(range)
    }
}

json_encoders!(DeleteRange, FRAMING);

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(json: &str) -> Result<DeleteRange, Fault> {
        let bytes = Bytes::from(alloc::format!("\u{f}{json}\n"));
        DeleteRange::decode(&bytes, &Limits::default()).map_err(|error| error.fault)
    }

    #[test]
    fn ranges_that_no_stream_can_have_are_refused() {
        let refused = [
            r#"{"First":1,"Num":0}"#,
            r#"{"First":0,"Num":1}"#,
            r#"{"First":18446744073709551615,"Num":1}"#,
            r#"{"First":2,"Num":18446744073709551615}"#,
        ];
        for json in refused {
            assert!(matches!(decode(json), Err(Fault::Value { .. })), "{json}");
        }
        for json in ["", "{}", r#"{"First":1}"#, r#"{"First":-1,"Num":1}"#, "[1,2,3]"] {
            assert!(matches!(decode(json), Err(Fault::Json(_))), "{json}");
        }
    }

    #[test]
    fn a_range_of_nothing_is_read_and_has_no_end() {
        let range = decode(r#"{"First":0,"Num":0}"#).expect("upstream writes it");
        assert_eq!(range.last(), None);
    }

    #[test]
    fn the_largest_range_is_taken() {
        let range = decode(r#"{"First":1,"Num":18446744073709551614}"#).expect("valid");
        assert_eq!(range.last(), Some(Sequence::new(u64::MAX - 1)));
    }
}
