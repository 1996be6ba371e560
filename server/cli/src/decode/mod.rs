//! `jetwake decode`: decodes captured cluster traffic.
//!
//! Each wire format is a kind (`kinds.rs`), with the field names of the golden vectors. The input
//! is JSON lines (`lines.rs`), one message with its subject (`subjects.rs`), or a recording. For a
//! recording, `exchange.rs` infers senders and recipients, and `timeline.rs` prints the messages.

mod account_kinds;
mod assignment_kinds;
#[cfg_attr(not(feature = "nats"), allow(dead_code, reason = "partly used only by the tap"))]
mod bounded;
mod control_kinds;
mod entries;
#[cfg_attr(not(feature = "nats"), allow(dead_code, reason = "partly used only by the tap"))]
mod exchange;
mod fields;
mod input;
mod json_kinds;
mod kinds;
mod limits;
mod lines;
mod output;
mod paint;
mod raft_kinds;
mod stream_kinds;
mod subjects;
mod summary;
mod timeline;

use std::io::{self, BufRead, Write};
use std::path::PathBuf;

use clap::Args;
use jetwake::wire::WireError;
use thiserror::Error;

pub use fields::Decoded;
pub(crate) use input::{BOM, Line, LineReader};
pub use kinds::{KINDS, Kind, Message};
pub(crate) use output::{JsonEscaper, shorten};

#[cfg(feature = "nats")]
pub(crate) use exchange::UNKNOWN;
#[cfg(feature = "nats")]
pub(crate) use fields::hex;

pub(crate) use bounded::BoundedMap;
pub(crate) use exchange::{Envelope, Exchange, Observation};
pub(crate) use lines::RecordingReader;
pub(crate) use paint::Paint;
pub(crate) use timeline::{header, line, to_json};

/// Decode captured NATS cluster traffic.
///
/// Reads JSON lines {"kind":...,"hex":...} from stdin and prints the fields and the re-encoded
/// bytes of each. With --hex and either --subject or --kind, decodes one message. With --trace,
/// prints a recording as a timeline. Exits 1 if a line of stdin, or the one message, does not
/// decode.
///
/// A message may be up to 64 MiB, or 512 MiB after decompression, which is more than a node
/// accepts.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct DecodeArguments {
    /// List the supported message kinds.
    #[arg(long, exclusive = true)]
    kinds: bool,

    /// Decode the --hex message, and infer its kind from this subject.
    #[arg(long, requires = "hex", conflicts_with = "kind")]
    subject: Option<String>,

    /// Decode the --hex message as this kind. With --trace, show only messages of this kind (may be
    /// repeated).
    #[arg(long)]
    kind: Vec<String>,

    /// The payload of one message, in hex.
    #[arg(long)]
    hex: Option<String>,

    /// Print a recording as a timeline. The file has JSON lines with us, subject, reply and hex.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["subject", "hex"])]
    trace: Option<PathBuf>,

    /// With --trace, show only this group (may be repeated). With --hex, the group that a snapshot
    /// belongs to.
    #[arg(long)]
    group: Vec<String>,

    /// Write JSON lines.
    #[arg(long)]
    json: bool,
}

const EXAMPLES: &str = "\
Examples:
  jetwake decode < messages.jsonl
  jetwake decode --subject '$NRG.V.S-R3F-abcdefgh' \\
      --hex 0100000000000000000000000000000000000000000000007a3357497a50746a
  jetwake decode --trace exchange.jsonl --group S-R3F-abcdefgh --kind vote_request";

/// An error from decoding or replaying.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The command-line arguments are invalid.
    #[error("{0}")]
    Usage(String),
    /// The payload is not a valid message of its kind.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The input around the payload is invalid: bad hex, bad JSON or a missing field.
    #[error("{0}")]
    Input(String),
    /// A file could not be read.
    #[error("{path}: {error}")]
    File {
        /// The file.
        path: String,
        /// The cause.
        error: io::Error,
    },
    /// Input or output failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Runs the command. `colours` enables ANSI colours in `out`.
///
/// If a line of `input` does not decode, its output line has the reason, and the command fails
/// after the last line. A malformed message in a recording is described and is not an error.
///
/// # Errors
/// [`DecodeError`].
pub fn run(
    arguments: &DecodeArguments,
    input: impl BufRead,
    out: impl Write,
    colours: bool,
) -> Result<(), DecodeError> {
    let mut out = JsonEscaper(out);
    let DecodeArguments { kinds, subject, kind, hex, trace, group, json } = arguments;
    for name in kind {
        if kinds::find(name).is_none() && name != exchange::UNKNOWN {
            return Err(DecodeError::Usage(format!("--kind {name}: unknown kind; see --kinds")));
        }
    }
    let paint = Paint::new(colours && !json);
    if *kinds {
        for kind in KINDS {
            writeln!(out, "{:24} {}", kind.name, kind.about)?;
        }
        return Ok(());
    }
    if let Some(path) = trace {
        let filter = timeline::Filter { groups: group, kinds: kind };
        return timeline::print(RecordingReader::open(path)?, out, filter, *json, &paint);
    }
    let Some(hex) = hex else {
        if !kind.is_empty() {
            return Err(DecodeError::Usage("--kind requires --hex or --trace".into()));
        }
        return lines::decode_lines(input, out);
    };
    let message = Message { bytes: fields::unhex(hex)?, group: group.first().cloned() };
    let kind = match (subject, kind.as_slice()) {
        (Some(subject), _) => subjects::kind_of(subject, &message.bytes)?,
        (None, [name]) => name,
        _ => return Err(DecodeError::Usage("--hex: expected --subject or one --kind".into())),
    };
    if *json {
        return match lines::write_result(&mut out, Some(kind), kinds::decode(kind, &message))? {
            true => Ok(()),
            false => Err(DecodeError::Input("the message does not decode".into())),
        };
    }
    let mut decoded = kinds::decode(kind, &message)?;
    if kind == "append_entry" {
        raft_kinds::describe_entries(&mut decoded, &message)?;
    }
    fields::explain(&mut out, kind, &decoded, &paint)?;
    Ok(())
}
