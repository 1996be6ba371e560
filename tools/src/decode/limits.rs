//! What one message may take when it is decoded.

use jetwake::ids::ByteCount;
use jetwake::limits::Limits;

/// Members that a group is told to have at most.
const MAX_MEMBERS: usize = 1 << 20;
/// Bytes of JSON, as much as a message may have.
const MAX_JSON_BYTES: u64 = 64 << 20;
/// Bytes that a message may unpack to.
const MAX_DECOMPRESSED_BYTES: u64 = 512 << 20;

/// More than a node takes, which reads thousands of messages at once: here it is one, and somebody
/// wants to know what it says. Bounded all the same, as others wrote it.
pub(super) fn limits() -> Limits {
    Limits {
        members: MAX_MEMBERS,
        json: ByteCount::new(MAX_JSON_BYTES),
        decompressed: ByteCount::new(MAX_DECOMPRESSED_BYTES),
        ..Limits::default()
    }
}
