//! `jetwake decode`: what captured bytes say.
//!
//! Every format has a kind (`kinds.rs`) with the names that its fields have in the vectors. Bytes
//! come as JSON lines (`lines.rs`), as one message by its subject (`subjects.rs`), or as a
//! recorded exchange that is told as a story (`exchange.rs` finds out who speaks to whom,
//! `story.rs` writes it down).

mod account_kinds;
mod assignment_kinds;
#[cfg_attr(not(feature = "nats"), allow(dead_code, reason = "only the tap looks at all of it"))]
mod bounded;
mod entries;
#[cfg_attr(not(feature = "nats"), allow(dead_code, reason = "only the tap looks at all of it"))]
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
#[doc(hidden)]
pub use input::{BOM, Line, LineReader};
pub use kinds::{KINDS, Kind, Message};
#[doc(hidden)]
pub use output::{JsonEscaper, shorten};

#[cfg(feature = "nats")]
pub(crate) use exchange::UNKNOWN;
#[cfg(feature = "nats")]
pub(crate) use fields::hex;

pub(crate) use bounded::BoundedMap;
pub(crate) use exchange::{Envelope, Exchange, Observation};
pub(crate) use lines::RecordingReader;
pub(crate) use paint::Paint;
pub(crate) use timeline::{header, line, to_json};

/// Say what captured NATS cluster bytes mean.
///
/// Reads JSON lines {"kind":...,"hex":...} from stdin and answers each with its fields and the
/// bytes that they encode to. With --subject or --kind and --hex it explains one message, with
/// --trace a recorded exchange. Exits 1 if a line of stdin, or the one message, does not decode.
///
/// A message may have 64 MiB, and unpack to 512 MiB: more than a node takes.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct DecodeArguments {
    /// List the kinds of messages, with a line each.
    #[arg(long, exclusive = true)]
    kinds: bool,

    /// Explain the message of --hex, whose kind follows from this subject.
    #[arg(long, requires = "hex", conflicts_with = "kind")]
    subject: Option<String>,

    /// Explain the message of --hex, which is of this kind; with --trace, tell only such messages
    /// (may be repeated).
    #[arg(long)]
    kind: Vec<String>,

    /// The bytes of one message.
    #[arg(long)]
    hex: Option<String>,

    /// Tell the story of a recorded exchange: JSON lines with us, subject, reply and hex.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["subject", "hex"])]
    trace: Option<PathBuf>,

    /// With --trace, tell only what concerns this group (may be repeated); otherwise the group
    /// whose snapshot this is.
    #[arg(long)]
    group: Vec<String>,

    /// Write JSON lines for other programs.
    #[arg(long)]
    json: bool,
}

const EXAMPLES: &str = "\
Examples:
  jetwake decode < messages.jsonl
  jetwake decode --subject '$NRG.V.S-R3F-abcdefgh' \\
      --hex 0100000000000000000000000000000000000000000000007a3357497a50746a
  jetwake decode --trace exchange.jsonl --group S-R3F-abcdefgh --kind vote_request";

/// Why there is nothing to tell.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The command line asks for what there is not.
    #[error("{0}")]
    Usage(String),
    /// The bytes are not of their kind.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// What surrounds the bytes is wrong: not hex, not JSON, a field is missing.
    #[error("{0}")]
    Input(String),
    /// A file could not be read.
    #[error("{path}: {error}")]
    File {
        /// Which one.
        path: String,
        /// Why.
        error: io::Error,
    },
    /// Input or output failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Runs the command. `colours` says whether whoever reads `out` sees colours.
///
/// A line of `input` that does not decode is answered with the reason, and the command fails after
/// the last line. A malformed message in a recorded exchange is described and is no failure.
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
            return Err(DecodeError::Usage(format!(
                "--kind {name}: expected one of those that --kinds lists"
            )));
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
            return Err(DecodeError::Usage("--kind: expected --hex or --trace with it".into()));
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
