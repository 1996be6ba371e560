//! The S2 block format, which compresses messages.
//!
//! The claimed size is checked against a limit before allocating. Different compressors produce
//! different bytes; only the decompressed contents are the same.

use alloc::vec::Vec;

use super::varint;
use crate::wire::error::{Fault, WireError};

const FORMAT: &str = "s2_block";
/// Maximum bytes compressed in one call. The compressor writes a wrong length for a repetition that
/// is much longer.
const PIECE: usize = 16 << 20;

/// Decompresses a block. Allocates the size that the block claims, at most `limit` bytes.
///
/// # Errors
/// [`WireError`] if the block claims more than `limit` bytes, or is corrupt.
pub fn decode_block(block: &[u8], limit: u64) -> Result<Vec<u8>, WireError> {
    let mut decompressed = Vec::new();
    decode_block_into(block, limit, &mut decompressed)?;
    Ok(decompressed)
}

/// Decompresses a block into `decompressed`, replacing its contents. The vector grows to the size
/// that the block claims, at most `limit` bytes. After an error its contents are unspecified.
///
/// # Errors
/// As [`decode_block`].
pub fn decode_block_into(
    block: &[u8],
    limit: u64,
    decompressed: &mut Vec<u8>,
) -> Result<(), WireError> {
    let error = |field, offset, fault| WireError { format: FORMAT, field, offset, fault };
    let corrupt = |_| error("block", 0, Fault::Compression);
    let (length, _) = minlz::decode_len(block).map_err(corrupt)?;
    if length as u64 > limit {
        let fault = Fault::TooLarge { limit, found: length as u64 };
        return Err(error("length", 0, fault));
    }
    if decompressed.capacity() < length {
        // Allocating zeroed memory is cheaper than zeroing it afterwards.
        *decompressed = alloc::vec![0; length];
    }
    decompressed.resize(length, 0);
    let written = minlz::decode_into(decompressed, block).map_err(corrupt)?;
    decompressed.truncate(written);
    Ok(())
}

/// Compresses a block. Allocates [`encoded_len_max`] bytes, plus 64 KiB temporarily.
///
/// # Errors
/// As [`encoded_len_max`].
pub fn encode_block(contents: &[u8]) -> Result<Vec<u8>, WireError> {
    encoded_len_max(contents.len())?;
    if contents.len() <= PIECE {
        return Ok(minlz::encode(contents));
    }
    let mut block = Vec::new();
    varint::put(&mut block, contents.len() as u64);
    append_pieces(contents, &mut block);
    Ok(block)
}

/// Appends further contents to a block, which begins with the length of all.
pub(crate) fn append_pieces(contents: &[u8], block: &mut Vec<u8>) {
    for piece in contents.chunks(PIECE) {
        let compressed = minlz::encode(piece);
        // After its length, a piece starts with a literal and never refers to earlier pieces.
        let length = varint::len(piece.len() as u64);
        block.extend_from_slice(&compressed[length..]);
    }
}

/// The maximum size of a block for `contents` input bytes: about 1/30 more than the input.
///
/// # Errors
/// [`WireError`] if the size could exceed 4 GiB, which the format cannot represent.
pub fn encoded_len_max(contents: usize) -> Result<usize, WireError> {
    let max_len = |bytes| {
        minlz::max_encoded_len(bytes).map_err(|_| {
            let fault = Fault::TooLarge { limit: u64::from(u32::MAX), found: contents as u64 };
            WireError { format: FORMAT, field: "contents", offset: 0, fault }
        })
    };
    let single = max_len(contents)?;
    let pieces = max_len(PIECE)? * (contents / PIECE) + max_len(contents % PIECE)?;
    Ok(single.max(pieces))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Red when the compressor is handed what it panics at.
    #[test]
    fn what_could_pass_four_gib_is_refused() {
        let max_len = encoded_len_max(4_000_000_000).expect("it fits");
        assert!(max_len > 4_000_000_000 && u32::try_from(max_len).is_ok());
        for contents in [u32::MAX as usize - 1000, u32::MAX as usize, usize::MAX] {
            let error = encoded_len_max(contents).expect_err("too long");
            assert!(matches!(error.fault, Fault::TooLarge { .. }), "{error}");
        }
    }
}
