//! The formats in which `get` and `shadow --print` write messages.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::io::{self, BufWriter, IsTerminal, StdoutLock, Write};

use crate::decode::JsonEscaper;
use crate::text::printable;
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::ValueEnum;
use jetwake::command::Message;
use serde_json::json;

#[derive(Clone, Copy, ValueEnum)]
pub(super) enum Format {
    /// One line per message: sequence, subject and payload. Backslashes, control characters and
    /// bytes that are not UTF-8 are escaped.
    Text,
    /// One JSON object per line: seq, time (nanoseconds since 1970), subject, header and payload. A
    /// field that is not UTF-8 also comes in base64, such as payload_base64.
    Json,
    /// The exact payload and a newline. On a terminal it is escaped as in the text format.
    Payload,
}

/// Writes messages to stdout, buffered until [`flush`](Self::flush).
pub(super) struct Printer {
    out: BufWriter<StdoutLock<'static>>,
    format: Format,
    terminal: bool,
}

impl Printer {
    pub(super) fn new(format: Format) -> Self {
        let out = io::stdout().lock();
        Self { terminal: out.is_terminal(), out: BufWriter::new(out), format }
    }

    pub(super) fn print(&mut self, message: &Message) -> io::Result<()> {
        let Message { sequence, time, subject, header, payload } = message;
        let out = &mut self.out;
        match self.format {
            Format::Text => writeln!(out, "{sequence} {} {}", escape(subject), escape(payload)),
            Format::Json => {
                let mut object = json!({ "seq": sequence.get(), "time": time.as_nanos() });
                let fields = [("subject", subject), ("header", header), ("payload", payload)];
                for (name, bytes) in fields {
                    if let Ok(text) = str::from_utf8(bytes) {
                        object[name] = text.into();
                    } else {
                        object[name] = escape(bytes).into();
                        object[format!("{name}_base64")] = BASE64_STANDARD.encode(bytes).into();
                    }
                }
                writeln!(JsonEscaper(out), "{object}")
            }
            Format::Payload if self.terminal => writeln!(out, "{}", escape(payload)),
            Format::Payload => {
                out.write_all(payload)?;
                out.write_all(b"\n")
            }
        }
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Renders bytes as one line of text. Different bytes never give the same text.
fn escape(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = str::from_utf8(bytes)
        && !text.contains('\\')
    {
        return printable(text);
    }
    let mut escaped = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        let valid = chunk.valid().replace('\\', r"\\");
        // Writing to a `String` cannot fail.
        let _ = write!(escaped, "{}{}", printable(&valid), chunk.invalid().escape_ascii());
    }
    Cow::Owned(escaped)
}
