//! Decodes JSON lines from stdin, and reads recordings.

use std::borrow::Cow;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::DecodeError;
use super::fields::{Decoded, hex, unhex};
use super::input::{BOM, Line, LineReader};
use super::kinds::{self, Message};
use super::limits::limits;
use super::output::shorten;

/// Maximum bytes of a line, unless it holds a large message in hex.
const MAX_PLAIN_LINE: usize = 1 << 20;
/// Maximum bytes of an error or a kind in the output; both can quote the input.
const MAX_QUOTE: usize = 400;

/// A line of input. Other fields are ignored.
#[derive(Deserialize)]
struct InputLine<'a> {
    kind: String,
    #[serde(borrow)]
    hex: Cow<'a, str>,
    group: Option<String>,
    /// The golden vectors have the group here.
    fields: Option<GroupField>,
}

#[derive(Deserialize)]
struct GroupField {
    group: Option<Value>,
}

/// A line of output.
#[derive(Serialize)]
struct OutputLine<'a> {
    kind: Option<Cow<'a, str>>,
    #[serde(flatten)]
    result: JsonResult,
}

/// The fields that end each line of JSON.
#[derive(Default, Serialize)]
pub(super) struct JsonResult {
    ok: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Map<String, Value>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reencoded: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl From<Result<Decoded, String>> for JsonResult {
    fn from(decoded: Result<Decoded, String>) -> Self {
        match decoded {
            Ok(Decoded { fields, reencoded }) => {
                let (fields, reencoded) = (Some(fields), Some(hex(&reencoded)));
                Self { ok: true, fields, reencoded, error: None }
            }
            Err(error) => Self { error: Some(error), ..Self::default() },
        }
    }
}

/// Writes one output line per input line, and fails at the end if any line did not decode.
pub(super) fn decode_lines(input: impl BufRead, mut out: impl Write) -> Result<(), DecodeError> {
    let (mut input, mut line) = (LineReader::new(input), Vec::new());
    let (mut failed, mut first_failed) = (0_u64, None);
    for number in 1_u64.. {
        let ok = match read_line(&mut input, &mut line)? {
            Line::End => break,
            Line::TooLong => write_result(&mut out, None, Err(too_long()))?,
            _ if line.trim_ascii().is_empty() => true,
            _ => decode_line(&line, &mut out)?,
        };
        if !ok {
            failed += 1;
            first_failed.get_or_insert(number);
        }
    }
    let Some(first) = first_failed else { return Ok(()) };
    Err(DecodeError::Input(match failed {
        1 => format!("line {first} does not decode"),
        _ => format!("{failed} lines do not decode; the first is line {first}"),
    }))
}

fn decode_line(line: &[u8], out: &mut impl Write) -> io::Result<bool> {
    let parsed: InputLine<'_> = match serde_json::from_slice(line) {
        Ok(parsed) => parsed,
        Err(error) => {
            let error = DecodeError::Input(format!("not a line with kind and hex: {error}"));
            return write_result(out, None, Err(error));
        }
    };
    let decoded = unhex(&parsed.hex).and_then(|bytes| {
        let in_fields = || parsed.fields?.group?.as_str().map(str::to_owned);
        let group = parsed.group.or_else(in_fields);
        kinds::decode(&parsed.kind, &Message { bytes, group })
    });
    write_result(out, Some(&parsed.kind), decoded)
}

/// Writes the fields or the error, and returns whether the message decoded.
pub(super) fn write_result(
    out: &mut impl Write,
    kind: Option<&str>,
    decoded: Result<Decoded, DecodeError>,
) -> io::Result<bool> {
    let kind = kind.map(|kind| shorten(kind, MAX_QUOTE));
    let decoded = decoded.map_err(|error| shorten(&error.to_string(), MAX_QUOTE).into_owned());
    let output = OutputLine { kind, result: decoded.into() };
    serde_json::to_writer(&mut *out, &output)?;
    out.write_all(b"\n")?;
    Ok(output.result.ok)
}

fn too_long() -> DecodeError {
    let (plain, message) = (MAX_PLAIN_LINE >> 20, limits().peer_message.get() >> 20);
    DecodeError::Input(format!(
        "the line is too long: the limit is {plain} MiB, or a message of {message} MiB in hex"
    ))
}

/// Reads a line. Only one that starts like a large message in hex is read past [`MAX_PLAIN_LINE`].
fn read_line(input: &mut LineReader<impl BufRead>, line: &mut Vec<u8>) -> io::Result<Line> {
    let mut read = input.read(line, MAX_PLAIN_LINE)?;
    // Concatenated files have a byte order mark at the start of each part.
    if line.starts_with(BOM) {
        line.drain(..BOM.len());
    }
    if read == Line::TooLong
        && memchr::memmem::find(line, b"\"hex\"").is_some()
        && line.iter().filter(|byte| byte.is_ascii_hexdigit()).count() > line.len() / 2
    {
        let max = 2 * limits().peer_message.get() + 64 * 1024;
        read = input.extend(line, usize::try_from(max).unwrap_or(usize::MAX))?;
    }
    Ok(read)
}

/// A message in a recording.
#[derive(Debug, Deserialize)]
pub(crate) struct Recorded {
    /// Microseconds since the recording began.
    pub(crate) us: u64,
    pub(crate) subject: String,
    #[serde(default)]
    pub(crate) reply: String,
    hex: String,
}

/// Reads a recording line by line.
pub(crate) struct RecordingReader<R> {
    path: String,
    input: LineReader<R>,
    line: Vec<u8>,
    number: u64,
}

impl RecordingReader<BufReader<File>> {
    pub(crate) fn open(path: &Path) -> Result<Self, DecodeError> {
        let opened = File::open(path);
        let path = path.display().to_string();
        match opened {
            Ok(file) => Ok(Self::new(path, BufReader::new(file))),
            Err(error) => Err(DecodeError::File { path, error }),
        }
    }
}

impl<R: BufRead> RecordingReader<R> {
    pub(crate) fn new(path: String, input: R) -> Self {
        Self { path, input: LineReader::new(input), line: Vec::new(), number: 0 }
    }

    /// The line number of the last message, starting at 1.
    pub(crate) const fn number(&self) -> u64 {
        self.number
    }

    /// An error that names the file and the current line.
    pub(crate) fn line_error(&self, why: &impl Display) -> DecodeError {
        let why = why.to_string();
        DecodeError::Input(format!("{}:{}: {}", self.path, self.number, shorten(&why, MAX_QUOTE)))
    }

    /// Returns the next message and its payload, or `None` at the end.
    pub(crate) fn next_message(&mut self) -> Result<Option<(Recorded, Bytes)>, DecodeError> {
        let read = loop {
            self.number += 1;
            match read_line(&mut self.input, &mut self.line) {
                Err(error) => return Err(DecodeError::File { path: self.path.clone(), error }),
                Ok(Line::End) => return Ok(None),
                Ok(Line::TooLong) => return Err(self.line_error(&too_long())),
                Ok(_) if self.line.trim_ascii().is_empty() => {}
                Ok(read) => break read,
            }
        };
        match serde_json::from_slice::<Recorded>(&self.line) {
            Ok(recorded) => {
                let bytes = unhex(&recorded.hex).map_err(|why| self.line_error(&why))?;
                Ok(Some((recorded, bytes)))
            }
            Err(why) if why.is_eof() && self.number > 1 && read == Line::Unterminated => {
                let at = format!("{}:{}", self.path, self.number);
                tracing::warn!(
                    "{at}: ends in the middle of a line, probably because the tap was killed"
                );
                Ok(None)
            }
            Err(why) => Err(self.line_error(&format!("not a recorded message: {why}"))),
        }
    }
}
