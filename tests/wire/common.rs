//! Values, strategies and checks that the tests of several formats share.

use std::fmt::Debug;

use bytes::Bytes;
use jetwake::ids::Sequence;
use jetwake::limits::Limits;
use jetwake::wire::{SequencePair, StreamMessage, StreamMessageView, WireError};
use proptest::prelude::*;
use serde_json::Value;

use crate::golden::{binary, number, signed, text};

pub(crate) const SECOND: i64 = 1_000_000_000;

pub(crate) type Decoder<T> = fn(&Bytes, &Limits) -> Result<T, WireError>;

/// Numbers at the edges of their encodings, and any others.
pub(crate) fn edge() -> impl Strategy<Value = u64> {
    prop_oneof![Just(0), Just(1), Just(127), Just(128), Just(u64::MAX), any::<u64>()]
}

pub(crate) const fn sequences(consumer: u64, stream: u64) -> SequencePair {
    SequencePair { consumer: Sequence::new(consumer), stream: Sequence::new(stream) }
}

pub(crate) fn pair(value: &Value) -> SequencePair {
    sequences(number(&value[0]), number(&value[1]))
}

/// The message that the fields of a vector describe.
pub(crate) fn message_of(fields: &Value) -> StreamMessage {
    let view = StreamMessageView {
        subject: &binary(&fields["subject_hex"]),
        reply: text(&fields["reply"]).as_bytes(),
        header: &binary(&fields["hdr"]),
        payload: &binary(&fields["msg"]),
        sequence: Sequence::new(number(&fields["lseq"])),
        timestamp: signed(&fields["ts"]),
        sourced: fields["sourced"] == true,
        unknown_flags: 0,
    };
    let message = view.to_message().expect("it fits");
    assert_eq!(message.view(), view);
    message
}

/// Checks that a JSON document decodes to `expected`, and that no prefix of it decodes.
pub(crate) fn assert_decodes<T: PartialEq + Debug>(
    bytes: &Bytes,
    decode: Decoder<T>,
    expected: &T,
) {
    let limits = Limits::default();
    assert_eq!(decode(bytes, &limits).as_ref(), Ok(expected));
    // The newline after the document is optional.
    for length in 0..bytes.len() - usize::from(bytes.ends_with(b"\n")) {
        assert!(decode(&bytes.slice(..length), &limits).is_err(), "{length} bytes of {bytes:?}");
    }
}
