//! The limits for decoding one message.

use jetwake::ids::ByteCount;
use jetwake::limits::Limits;

/// Maximum members of a group.
const MAX_MEMBERS: usize = 1 << 20;
/// Maximum bytes of a JSON document; equal to the maximum message size.
const MAX_JSON_BYTES: u64 = 64 << 20;
/// Maximum bytes of a message after decompression.
const MAX_DECOMPRESSED_BYTES: u64 = 512 << 20;

/// Higher limits than a node's: a node handles thousands of messages at once, while this tool
/// inspects one at a time. The limits remain finite because the input is untrusted.
pub(super) fn limits() -> Limits {
    Limits {
        members: MAX_MEMBERS,
        json: ByteCount::new(MAX_JSON_BYTES),
        decompressed: ByteCount::new(MAX_DECOMPRESSED_BYTES),
        ..Limits::default()
    }
}
