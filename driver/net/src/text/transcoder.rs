//! Converts input that starts with a byte order mark of UTF-16. Nothing is guessed.

use std::io::{self, ErrorKind, Read};

#[derive(Clone, Copy, Debug)]
enum Encoding {
    Bytes,
    Utf16(ByteOrder),
}

#[derive(Clone, Copy, Debug)]
enum ByteOrder {
    Little,
    Big,
}

impl ByteOrder {
    fn to_utf8(self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let text = match self {
            Self::Little => String::from_utf16le(bytes),
            Self::Big => String::from_utf16be(bytes),
        };
        let why = match bytes.len() % 2 {
            0 => "invalid UTF-16: half of a surrogate pair",
            _ => "invalid UTF-16: odd number of bytes",
        };
        text.map(String::into_bytes).map_err(|_| io::Error::new(ErrorKind::InvalidData, why))
    }

    /// The bytes before a character that the next read may complete.
    fn complete_length(self, bytes: &[u8]) -> usize {
        let (units, _) = bytes.as_chunks::<2>();
        let ends_in_high_surrogate = matches!(
            (self, units.last()),
            (Self::Little, Some([_, 0xd8..=0xdb])) | (Self::Big, Some([0xd8..=0xdb, _]))
        );
        2 * (units.len() - usize::from(ends_in_high_surrogate))
    }
}

/// A reader that converts UTF-16 to UTF-8, including the byte order mark that selects it. All other
/// input passes through unchanged, whether or not it is valid UTF-8.
#[derive(Debug)]
pub struct Transcoder<R> {
    input: R,
    /// Unknown until the input can no longer begin a byte order mark.
    encoding: Option<Encoding>,
    /// Input that is not converted yet.
    raw: Vec<u8>,
    /// Output that is not returned yet.
    ready: Vec<u8>,
}

impl<R> Transcoder<R> {
    /// Wraps an input without reading from it.
    pub const fn new(input: R) -> Self {
        Self { input, encoding: None, raw: Vec::new(), ready: Vec::new() }
    }

    /// Moves the complete characters of `raw` to `ready`, or all of it at the end of the input.
    fn convert(&mut self, has_ended: bool) -> io::Result<()> {
        self.encoding = self.encoding.or(match self.raw[..] {
            [0xff | 0xfe] if !has_ended => None,
            [0xff, 0xfe, ..] => Some(Encoding::Utf16(ByteOrder::Little)),
            [0xfe, 0xff, ..] => Some(Encoding::Utf16(ByteOrder::Big)),
            _ => Some(Encoding::Bytes),
        });
        match self.encoding {
            None => {}
            Some(Encoding::Bytes) => self.ready.append(&mut self.raw),
            Some(Encoding::Utf16(order)) => {
                let length =
                    if has_ended { self.raw.len() } else { order.complete_length(&self.raw) };
                self.ready = order.to_utf8(&self.raw[..length])?;
                self.raw.drain(..length);
            }
        }
        Ok(())
    }
}

impl<R: Read> Read for Transcoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.ready.is_empty() {
            let read = self.input.read(buffer)?;
            let has_ended = read == 0;
            if matches!(self.encoding, Some(Encoding::Bytes)) || has_ended && self.raw.is_empty() {
                return Ok(read);
            }
            self.raw.extend_from_slice(&buffer[..read]);
            self.convert(has_ended)?;
        }
        let length = self.ready.as_slice().read(buffer)?;
        self.ready.drain(..length);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Expected = Result<&'static [u8], &'static str>;

    #[test]
    fn the_result_is_the_same_wherever_a_read_ends() {
        let text = "\u{feff}a\u{1f600}".as_bytes();
        let cases: [(&[u8], Expected); 6] = [
            (b"\xff\xfea\0\x3d\xd8\x00\xde", Ok(text)),
            (b"\xfe\xff\0a\xd8\x3d\xde\x00", Ok(text)),
            (b"a\0b\0", Ok(b"a\0b\0")),
            (b"\xff", Ok(b"\xff")),
            (b"\xff\xfea", Err("invalid UTF-16: odd number of bytes")),
            (b"\xff\xfe\x3d\xd8", Err("invalid UTF-16: half of a surrogate pair")),
        ];
        for (input, expected) in cases {
            for split in 0..input.len() {
                let (first, second) = input.split_at(split);
                let mut output = Vec::new();
                let read = Transcoder::new(first.chain(second)).read_to_end(&mut output);
                let found = read.map(|_| &output[..]).map_err(|error| error.to_string());
                assert_eq!(found, expected.map_err(String::from), "{input:?} at {split}");
            }
        }
    }
}
