//! `jetwake replay`: feeds a recorded run to a fresh core and shows that it comes out the same, or plays what
//! a cluster said to a member that observes.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Cursor, Read, Write, stdout};
use std::path::PathBuf;

use crate::decode::DecodeError;
use crate::replay::{ReplayOptions, run as replay};
use anyhow::{Context, anyhow};
use clap::Args;
use jetwake::trace::{MAGIC, Reader, Replay};

use super::{Failure, uses_colours};

/// Bytes read at once.
const CHUNK_BYTES: usize = 1 << 20;

/// Replay what jetwake tap --record, or jetwake node --trace, has recorded.
///
/// What a tap recorded of a cluster is played to a member of ours that observes each group. It tells who
/// was elected, who leads in which term, how far the log is and how much of it is committed, which
/// records are not in the recording, and where somebody broke a rule: two leaders or two votes in one term,
/// a commit index that goes back, a committed record that is replaced, other entries in the same record. If
/// that happened the exit status is 1.
///
/// Every event of a node's own trace is handed to a fresh core, with the times and the seed that were
/// recorded, and the commands that come out are compared with the recorded ones, byte for byte. It
/// needs neither disk nor network, and comes out the same on every machine; where it does not, the
/// first event after which commands differ is named, and the exit status is 1.
#[derive(Args)]
#[command(after_help = EXAMPLE)]
pub(super) struct ReplayArguments {
    /// The recording, or the trace.
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Tell only of this group of a recording (may be repeated).
    #[arg(long)]
    group: Vec<String>,

    /// Write JSON lines for other programs: {"story":...}, {"gap":...} and {"broken":...} as they come,
    /// {"state":...} at the end. For recordings.
    #[arg(long)]
    json: bool,
}

const EXAMPLE: &str = "\
Examples:
  jetwake tap --server nats://127.0.0.1:4222 --creds sys.creds --for 1m --record it.jsonl
  jetwake replay it.jsonl --group _meta_";

/// Runs the command.
pub(super) fn run(arguments: ReplayArguments) -> Result<(), Failure> {
    let ReplayArguments { file: path, group, json } = arguments;
    let name = path.display().to_string();
    let mut file = File::open(&path).with_context(|| name.clone())?;
    let mut head = Vec::new();
    let begin = Read::take(&mut file, MAGIC.len() as u64).read_to_end(&mut head);
    begin.with_context(|| name.clone())?;
    let is_trace = head == MAGIC;
    let input = Cursor::new(head).chain(file);
    if !is_trace {
        return replay_recording(name, BufReader::new(input), &group, json);
    }
    if json || !group.is_empty() {
        let why = "--group, --json: expected a recording of jetwake tap, found a node's trace";
        return Err(Failure::Usage(why.into()));
    }
    replay_trace(&name, input)
}

fn replay_recording(
    name: String,
    input: impl BufRead,
    groups: &[String],
    json: bool,
) -> Result<(), Failure> {
    let out = stdout();
    let colours = uses_colours(&out);
    let mut out = BufWriter::new(out.lock());
    let replayed = replay(name, input, ReplayOptions { groups, json, colours }, &mut out);
    // What was told before a failure is worth having.
    let flushed = out.flush();
    let violations = match replayed {
        Err(DecodeError::Io(error)) => return Err(error.into()),
        replayed => replayed?,
    };
    match violations {
        0 => Ok(flushed?),
        1 => Err(anyhow!("a rule was broken").into()),
        times => Err(anyhow!("rules were broken {times} times").into()),
    }
}

fn replay_trace(name: &str, mut input: impl Read) -> Result<(), Failure> {
    let (mut reader, mut replay) = (Reader::default(), Replay::default());
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let read = input.read(&mut chunk).with_context(|| name.to_owned())?;
        if read == 0 {
            break;
        }
        reader.push(&chunk[..read]);
        while let Some(record) = reader.next_record().with_context(|| name.to_owned())? {
            replay.record(record).with_context(|| name.to_owned())?;
        }
    }
    let mut out = stdout().lock();
    writeln!(out, "{} events, {} commands: all came out the same", replay.events, replay.commands)?;
    if reader.has_rest() {
        writeln!(
            out,
            "the trace ends in the middle of a record, as one does whose node was killed"
        )?;
    }
    Ok(())
}
