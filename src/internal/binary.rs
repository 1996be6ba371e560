//! The errors of postcard, which encodes most of jetwake's own formats.

use core::convert::Infallible;

use postcard::{DeserializerError, SerializerError, UnexpectedEnd};

/// Why a value could not be appended to a vector.
pub(crate) type EncodeError = SerializerError<Infallible, Infallible>;

/// Why a value could not be read from a slice.
pub(crate) type DecodeError = DeserializerError<UnexpectedEnd, Infallible>;

/// Whether the input ended within the value.
pub(crate) fn is_truncated(error: &DecodeError) -> bool {
    matches!(error, DeserializerError::Decode(postcard::DecodeError::Pop(UnexpectedEnd)))
}

/// Describes the error for a user. Its own text is only the name of a variant.
pub(crate) fn describe(error: &DecodeError) -> &'static str {
    if is_truncated(error) { "a truncated value" } else { "an invalid value" }
}
