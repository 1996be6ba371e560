//! The S2 stream format: checksummed chunks of compressed bytes, used for large assignments and
//! backups. A message body uses a single block instead; see [`s2`](super::s2).
//!
//! A chunk is a kind (u8), a length (u24) and that many bytes. An empty stream is zero bytes.
//! Upstream: `s2.NewWriter` and `s2.NewReader` of `github.com/klauspost/compress`.

use alloc::vec::Vec;

use bytes::Bytes;

use super::buffer::Buffer;
use super::reader::Reader;
use crate::wire::error::{Fault, WireError};

/// The format's name in errors.
const FORMAT: &str = "s2_stream";

/// A chunk that holds a checksum and an S2 block.
const COMPRESSED: u8 = 0;
/// A chunk that holds a checksum and uncompressed bytes.
const UNCOMPRESSED: u8 = 1;
/// Kinds from this one up to, but excluding, `IDENTIFIER` may be skipped. Lower kinds may not.
const SKIPPABLE: u8 = 0x80;
/// The skippable kind of a [note](put_note).
const NOTE: u8 = 0xca;
/// The chunk that starts a stream.
const IDENTIFIER: u8 = 0xff;
const IDENTIFIERS: [&[u8]; 2] = [b"S2sTwO", b"sNaPpY"];
/// The format's limit on the decompressed size of one chunk, in bytes.
const CHUNK_MAX: u64 = 4 << 20;
/// Input bytes per chunk when compressing, as in nats-server.
const CHUNK: usize = 1 << 20;
const CHECKSUM: usize = 4;
/// The size of a chunk's kind and length.
const HEAD: usize = 4;

/// Decompresses a stream to at most `limit` bytes. Allocates once, for the total size that the
/// chunks claim.
///
/// # Errors
/// [`WireError`] if the stream does not start with an identifier; it would decompress to more than
/// `limit`, or one chunk to more than 4 MiB; a chunk is truncated, corrupt or of an unknown kind
/// that cannot be skipped; or a checksum does not match.
pub fn decode_stream(stream: &Bytes, limit: u64) -> Result<Vec<u8>, WireError> {
    // A `Vec` cannot be longer than this.
    let limit = limit.min(isize::MAX as u64);
    let mut found = 0;
    for_each_chunk(stream, |reader, chunk| {
        found += chunk.length as u64;
        if found > limit {
            return Err(reader.error("contents", Fault::TooLarge { limit, found }));
        }
        Ok(())
    })?;
    let mut decompressed = Vec::with_capacity(found as usize);
    for_each_chunk(stream, |reader, chunk| chunk.decompress(reader, &mut decompressed))?;
    Ok(decompressed)
}

/// Calls `take` for each data chunk in order, with the reader positioned after the chunk. Does not
/// allocate.
fn for_each_chunk(
    stream: &Bytes,
    mut take: impl FnMut(&Reader<'_, [u8]>, Chunk<'_>) -> Result<(), WireError>,
) -> Result<(), WireError> {
    let mut reader = Reader::new(FORMAT, &stream[..]);
    let mut decoder = Decoder::default();
    while reader.left() > 0 {
        if let Some(chunk) = decoder.chunk(&mut reader)? {
            take(&reader, chunk)?;
        }
    }
    Ok(())
}

/// Decompresses a stream one chunk at a time.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    identified: bool,
}

impl Decoder {
    /// Appends the contents of the chunk at the start of `input`. Returns the chunk's length, or
    /// zero if `input` has only a part of it.
    pub(crate) fn next(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, WireError> {
        let Some(&[kind, a, b, c]) = input.first_chunk() else { return Ok(0) };
        let length = HEAD + u32::from_le_bytes([a, b, c, 0]) as usize;
        let mut reader = Reader::new(FORMAT, input);
        self.check_kind(&reader, kind)?;
        if input.len() < length {
            return Ok(0);
        }
        if let Some(chunk) = self.chunk(&mut reader)? {
            chunk.decompress(&reader, out)?;
        }
        Ok(length)
    }

    fn check_kind(&self, reader: &Reader<'_, [u8]>, kind: u8) -> Result<(), WireError> {
        let expected = match kind {
            IDENTIFIER => return Ok(()),
            _ if !self.identified => "the identifier of an S2 stream",
            COMPRESSED | UNCOMPRESSED | SKIPPABLE.. => return Ok(()),
            _ => "a known or skippable chunk kind",
        };
        Err(reader.error("chunk kind", Fault::Value { expected, found: u64::from(kind) }))
    }

    /// Reads one chunk; `None` if it has no contents.
    fn chunk<'a>(&mut self, reader: &mut Reader<'a, [u8]>) -> Result<Option<Chunk<'a>>, WireError> {
        let kind = reader.u8("chunk kind")?;
        let [a, b, c] = reader.array("chunk length")?;
        let body = reader.borrow("chunk", u64::from(u32::from_le_bytes([a, b, c, 0])))?;
        self.check_kind(reader, kind)?;
        match kind {
            COMPRESSED | UNCOMPRESSED => return Chunk::new(reader, kind, body).map(Some),
            IDENTIFIER if IDENTIFIERS.contains(&body) => self.identified = true,
            IDENTIFIER => {
                let expected = "the identifier of an S2 stream";
                let fault = Fault::Value { expected, found: u64::from(kind) };
                return Err(reader.error("chunk kind", fault));
            }
            _ => {}
        }
        Ok(None)
    }
}

/// A data chunk that has not been decompressed yet.
struct Chunk<'a> {
    kind: u8,
    checksum: u32,
    compressed: &'a [u8],
    /// The claimed decompressed size in bytes, at most [`CHUNK_MAX`].
    length: usize,
}

impl<'a> Chunk<'a> {
    /// Parses the chunk body that `reader` has just consumed.
    fn new(reader: &Reader<'_, [u8]>, kind: u8, body: &'a [u8]) -> Result<Self, WireError> {
        let short = Fault::Short { expected: CHECKSUM as u64, found: body.len() };
        let (checksum, compressed) =
            body.split_first_chunk::<CHECKSUM>().ok_or_else(|| reader.error("checksum", short))?;
        let corrupt = |_| reader.error("chunk", Fault::Compression);
        let length = match kind {
            COMPRESSED => minlz::decode_len(compressed).map_err(corrupt)?.0,
            _ => compressed.len(),
        };
        if length as u64 > CHUNK_MAX {
            let fault = Fault::TooLarge { limit: CHUNK_MAX, found: length as u64 };
            return Err(reader.error("chunk", fault));
        }
        Ok(Self { kind, checksum: u32::from_le_bytes(*checksum), compressed, length })
    }

    /// Appends the chunk's contents and verifies the checksum.
    fn decompress(
        &self,
        reader: &Reader<'_, [u8]>,
        decompressed: &mut Vec<u8>,
    ) -> Result<(), WireError> {
        let start = decompressed.len();
        if self.kind == COMPRESSED {
            decompressed.resize(start + self.length, 0);
            let written = minlz::decode_into(&mut decompressed[start..], self.compressed)
                .map_err(|_| reader.error("chunk", Fault::Compression))?;
            decompressed.truncate(start + written);
        } else {
            decompressed.extend_from_slice(self.compressed);
        }
        if minlz::crc::crc(&decompressed[start..]) != self.checksum {
            return Err(reader.error("checksum", Fault::Checksum));
        }
        Ok(())
    }
}

/// The maximum number of bytes that [`encode_stream`] appends for `contents` input bytes.
pub const fn encoded_len_max(contents: usize) -> usize {
    let heads = (1 + contents.div_ceil(CHUNK)) * HEAD;
    heads + IDENTIFIERS[0].len() + contents.div_ceil(CHUNK) * CHECKSUM + contents
}

/// Appends `contents` as a stream, or nothing if `contents` is empty. Temporarily allocates one
/// compressed 1 MiB chunk.
pub fn encode_stream(contents: &[u8], out: &mut impl Buffer) {
    if !contents.is_empty() {
        put_identifier(out);
    }
    contents.chunks(CHUNK).for_each(|raw| put_chunk(raw, out));
}

/// Appends the chunk that starts a stream.
pub(crate) fn put_identifier(out: &mut impl Buffer) {
    put_head(IDENTIFIER, IDENTIFIERS[0].len(), out);
    out.put_slice(IDENTIFIERS[0]);
}

/// Appends a chunk that other readers skip, with a checksum and at most [`CHUNK`] bytes.
pub(crate) fn put_note(note: &[u8], out: &mut impl Buffer) {
    put_head(NOTE, CHECKSUM + note.len(), out);
    out.put_slice(&minlz::crc::crc(note).to_le_bytes());
    out.put_slice(note);
}

/// The contents of a whole chunk after `tag`, if it is a [note](put_note) that starts with that.
///
/// # Errors
/// [`WireError`] if the checksum of such a note does not match.
pub(crate) fn note_in<'a>(chunk: &'a [u8], tag: &[u8]) -> Result<Option<&'a [u8]>, WireError> {
    let body = chunk.get(HEAD..).filter(|_| chunk[0] == NOTE);
    match body.and_then(<[u8]>::split_first_chunk) {
        Some((sum, note))
            if note.starts_with(tag) && minlz::crc::crc(note).to_le_bytes() != *sum =>
        {
            Err(Reader::new(FORMAT, chunk).error("checksum", Fault::Checksum))
        }
        found => Ok(found.and_then(|(_, note)| note.strip_prefix(tag))),
    }
}

/// Appends a chunk with these contents of at most [`CHUNK`] bytes.
pub(crate) fn put_chunk(raw: &[u8], out: &mut impl Buffer) {
    let compressed = minlz::encode(raw);
    let (kind, body) = if compressed.len() < raw.len() {
        (COMPRESSED, &compressed[..])
    } else {
        (UNCOMPRESSED, raw)
    };
    put_head(kind, CHECKSUM + body.len(), out);
    out.put_u32_le(minlz::crc::crc(raw));
    out.put_slice(body);
}

/// Appends a chunk header. `length` is at most [`CHUNK`] plus the checksum.
fn put_head(kind: u8, length: usize, out: &mut impl Buffer) {
    out.put_u8(kind);
    out.put_uint_le(length as u64, 3);
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};

    use super::*;

    fn compressed(contents: &[u8]) -> BytesMut {
        let mut out = BytesMut::new();
        encode_stream(contents, &mut out);
        out
    }

    /// Bytes that do not repeat within reach of a compressor.
    fn noise(length: usize) -> Vec<u8> {
        let mut state = 1_u64;
        let mut step = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 56) as u8
        };
        (0..length).map(|_| step()).collect()
    }

    #[test]
    fn contents_go_both_ways() {
        let contents =
            [Vec::new(), alloc::vec![7; 10], alloc::vec![7; 3 * CHUNK + 1], noise(CHUNK + 1)];
        for contents in contents {
            let stream = compressed(&contents).freeze();
            let decompressed = decode_stream(&stream, contents.len() as u64).expect("just packed");
            assert!(decompressed == contents, "{} bytes", contents.len());
        }
        assert!(compressed(b"").is_empty());
        assert!(compressed(&alloc::vec![7; 3 * CHUNK]).len() < CHUNK);
    }

    #[test]
    fn a_limit_holds_before_memory_is_taken() {
        let stream = compressed(&alloc::vec![0; 1000]).freeze();
        let error = decode_stream(&stream, 999).map_err(|error| error.fault);
        assert_eq!(error, Err(Fault::TooLarge { limit: 999, found: 1000 }));
        // A block that claims 4 GiB.
        let mut claims = compressed(b"");
        put_head(IDENTIFIER, 6, &mut claims);
        claims.put_slice(b"S2sTwO");
        put_head(COMPRESSED, 9, &mut claims);
        claims.put_slice(&[0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x0f]);
        let error = decode_stream(&claims.freeze(), u64::MAX).map_err(|error| error.fault);
        assert!(matches!(error, Err(Fault::TooLarge { .. } | Fault::Compression)), "{error:?}");
    }

    #[test]
    fn damage_is_seen() {
        let stream = compressed(b"a short one that is not compressed");
        let decode = |bytes: BytesMut| decode_stream(&bytes.freeze(), 1 << 20);
        for place in 0..stream.len() {
            let mut damaged = stream.clone();
            damaged[place] ^= 0x10;
            assert!(decode(damaged).is_err(), "bit flipped in byte {place}");
        }
        for length in (1..stream.len()).filter(|length| *length != 10) {
            let cut = BytesMut::from(&stream[..length]);
            assert!(decode(cut).is_err(), "{length} bytes");
        }
    }

    #[test]
    fn padding_and_later_identifiers_are_passed_over() {
        let mut stream = compressed(b"one ");
        put_head(0xfe, 3, &mut stream);
        stream.put_slice(b"pad");
        stream.extend_from_slice(&compressed(b"two"));
        assert_eq!(decode_stream(&stream.clone().freeze(), 100), Ok(b"one two".to_vec()));
        put_head(0x7f, 0, &mut stream);
        assert!(decode_stream(&stream.freeze(), 100).is_err());
    }
}
