//! Errors from decoding and encoding.

use thiserror::Error;

/// A decoding or encoding failure, with the format, field and byte offset at which it occurred.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{format}: {field} at byte {offset}: {fault}")]
#[non_exhaustive]
pub struct WireError {
    /// The format, as `jetwake decode --kinds` names it.
    pub format: &'static str,
    /// The field that was being read or written.
    pub field: &'static str,
    /// The field's offset in bytes from the start of the format.
    pub offset: usize,
    /// The cause.
    pub fault: Fault,
}

/// The cause of a [`WireError`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Fault {
    /// The input ends too early.
    #[error("expected {expected} bytes, found {found}")]
    Short {
        /// The number of bytes that the field needs.
        expected: u64,
        /// The number of bytes left.
        found: usize,
    },
    /// Bytes remain after the last field.
    #[error("expected the end, found {0} more bytes")]
    Trailing(usize),
    /// A varint is unterminated or does not fit in 64 bits.
    #[error("expected a variable-length number of at most 64 bits")]
    Varint,
    /// A number is not valid for the field.
    #[error("found {found}, expected {expected}")]
    Value {
        /// A description of the valid values.
        expected: &'static str,
        /// The value found.
        found: u64,
    },
    /// A limit, usually one of [`Limits`](crate::limits::Limits), is exceeded. Detected before
    /// allocating.
    #[error("{found} is more than the {limit} allowed")]
    TooLarge {
        /// The limit.
        limit: u64,
        /// The size that the input claims.
        found: u64,
    },
    /// A checksum or hash does not match the data.
    #[error("the checksum does not match")]
    Checksum,
    /// Decompression failed.
    #[error("the compressed bytes are corrupt")]
    Compression,
    /// The JSON is malformed or has the wrong structure.
    #[error("{0}")]
    Json(alloc::string::String),
    /// The field's contents are invalid. The text describes what was expected.
    #[error("expected {0}")]
    Text(&'static str),
}
