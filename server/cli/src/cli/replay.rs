//! `jetwake replay`: checks that a fresh core reproduces a node's trace, or feeds a recording of a
//! cluster's traffic to an observer.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Cursor, Read, Write, stdout};
use std::path::PathBuf;

use crate::decode::DecodeError;
use crate::replay::{ReplayOptions, run as replay};
use anyhow::{Context, anyhow};
use clap::Args;
use jetwake::trace::{MAGIC, Reader, Replay};

use super::{Failure, uses_colours};

/// Bytes per read of a trace.
const CHUNK_BYTES: usize = 1 << 20;

/// Replay a recording from `jetwake tap --record` or a trace from `jetwake serve --trace-file`.
///
/// A recording is fed to a jetwake observer in each group. The command reports elections, the
/// leader of each term, the last and committed log index, records that are missing from the
/// recording, and violations of Raft's invariants: two leaders or two votes in one term, a
/// decreasing commit index, a replaced committed record, or different entries in the same record.
/// It exits with 1 if it finds a violation.
///
/// A trace is fed to a fresh core, event by event, with the recorded times and seed. The resulting
/// commands are compared with the recorded ones, byte for byte. This needs no data directory or
/// network, and gives the same result on every machine. If the commands differ, it names the first
/// event at which they do, and exits with 1.
#[derive(Args)]
#[command(after_help = EXAMPLE)]
pub(super) struct ReplayArguments {
    /// The recording or trace.
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Show only this group of a recording (may be repeated).
    #[arg(long)]
    group: Vec<String>,

    /// For a recording, write JSON lines: {"story":...}, {"gap":...} and {"broken":...} as events
    /// occur, and {"state":...} at the end.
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
    // Print the output so far, even after a failure.
    let flushed = out.flush();
    let violations = match replayed {
        Err(DecodeError::Io(error)) => return Err(error.into()),
        replayed => replayed?,
    };
    match violations {
        0 => Ok(flushed?),
        1 => Err(anyhow!("found 1 invariant violation").into()),
        times => Err(anyhow!("found {times} invariant violations").into()),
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
    let Replay { events, commands, .. } = replay;
    writeln!(out, "{events} events, {commands} commands: all match the trace")?;
    if reader.has_rest() {
        writeln!(out, "the last record is truncated, which is normal if the node was killed")?;
    }
    Ok(())
}
