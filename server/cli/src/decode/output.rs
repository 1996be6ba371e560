//! Keeps untrusted text in JSON and in error messages harmless and short.

use std::borrow::Cow;
use std::io::{self, Write};

/// Writes DEL and the C1 control characters as `\u007f` and so on. JSON encoders escape only C0.
/// These characters occur only inside JSON strings, so the parsed value does not change.
///
/// Each write must consist of whole characters.
#[derive(Debug)]
pub(crate) struct JsonEscaper<W>(pub W);

impl<W: Write> Write for JsonEscaper<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut written = 0;
        for at in memchr::memchr2_iter(0x7f, 0xc2, bytes) {
            let (code, length) = match bytes[at..] {
                [0x7f, ..] => (0x7f, 1),
                [_, code @ 0x80..=0x9f, ..] => (code, 2),
                _ => continue,
            };
            self.0.write_all(&bytes[written..at])?;
            write!(self.0, "\\u{code:04x}")?;
            written = at + length;
        }
        self.0.write_all(&bytes[written..])?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Cuts the middle out of a text of more than `max` bytes. Errors start with the place and end with
/// the cause, and quote the input in between.
pub(crate) fn shorten(text: &str, max: usize) -> Cow<'_, str> {
    if text.len() <= max {
        return Cow::Borrowed(text);
    }
    let boundary = |from: usize| (from..).find(|at| text.is_char_boundary(*at)).unwrap_or(from);
    let (head, tail) = (boundary(max / 2), boundary(text.len() - max / 2));
    Cow::Owned(format!("{}...{}", &text[..head], &text[tail..]))
}
