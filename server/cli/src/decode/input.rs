//! Reads lines of limited length from text as editors and shells save it.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use crate::text::Transcoder;

/// The byte order mark in UTF-8.
pub(crate) const BOM: &[u8] = "\u{feff}".as_bytes();
/// Bytes that are read ahead.
const BUFFER_BYTES: usize = 256 * 1024;
/// Maximum bytes discarded from one line. Past it the input is assumed to have no line ends.
const MAX_SKIPPED_BYTES: u64 = 1 << 30;

/// The result of reading a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Line {
    /// A line that ended with LF or CRLF, which is removed.
    Complete,
    /// A last line without a line end.
    Unterminated,
    /// The start of a line that exceeds the limit.
    TooLong,
    /// The end of the input.
    End,
}

/// A reader of lines. A leading byte order mark is removed, and selects UTF-16 if it is one of
/// UTF-16. All other input passes through unchanged, whether or not it is valid UTF-8.
#[derive(Debug)]
pub(crate) struct LineReader<R> {
    input: BufReader<Transcoder<R>>,
    started: bool,
    /// Whether the rest of a line that was too long is still unread.
    mid_line: bool,
}

impl<R: Read> LineReader<R> {
    /// Wraps an input without reading from it.
    pub(crate) fn new(input: R) -> Self {
        let input = BufReader::with_capacity(BUFFER_BYTES, Transcoder::new(input));
        Self { input, started: false, mid_line: false }
    }

    /// Whether the next line can be read without blocking.
    pub(crate) fn has_line(&self) -> bool {
        !self.mid_line && memchr::memchr(b'\n', self.input.buffer()).is_some()
    }

    /// Replaces `line` by the next line, of at most `max` bytes including its line end. The rest of
    /// a longer line is discarded by the next call.
    ///
    /// # Errors
    /// The input fails, is invalid UTF-16, or has no line end within 1 GiB.
    pub(crate) fn read(&mut self, line: &mut Vec<u8>, max: usize) -> io::Result<Line> {
        line.clear();
        if self.mid_line {
            let skipped = self.input.by_ref().take(MAX_SKIPPED_BYTES).skip_until(b'\n')?;
            if skipped as u64 == MAX_SKIPPED_BYTES {
                return Err(io::Error::new(ErrorKind::InvalidData, "no line end within 1 GiB"));
            }
        }
        self.extend(line, max)
    }

    /// Continues a line that was [`Line::TooLong`], under a higher limit.
    pub(super) fn extend(&mut self, line: &mut Vec<u8>, max: usize) -> io::Result<Line> {
        let remaining = max.saturating_sub(line.len()) as u64;
        let read = self.input.by_ref().take(remaining).read_until(b'\n', line)?;
        if !std::mem::replace(&mut self.started, true) && line.starts_with(BOM) {
            line.drain(..BOM.len());
        }
        let complete = line.pop_if(|byte| *byte == b'\n').is_some();
        self.mid_line = !complete && read as u64 == remaining;
        Ok(if complete {
            line.pop_if(|byte| *byte == b'\r');
            Line::Complete
        } else if self.mid_line {
            Line::TooLong
        } else if line.is_empty() {
            Line::End
        } else {
            Line::Unterminated
        })
    }
}
