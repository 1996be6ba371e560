//! `jetwake demo`: runs three local servers under load, kills some, and verifies the replicas.

use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, anyhow};
use clap::Args;
use jetwake_tokio::internals::Clock;

use super::{Failure, block_on, print_stderr};
use crate::demo::{self, Ending, FEWEST_MESSAGES, LARGEST_PAYLOAD, MOST_MESSAGES, Options, Source};

/// Default number of messages.
const DEFAULT_MESSAGES: u64 = 200_000;

/// Run three local servers through crashes and verify that no message is lost.
///
/// Starts `jetwake serve` three times on free ports, with mutual TLS between the servers. A client
/// creates a stream with three replicas, and publishes to it over the port for routes, as `jetwake
/// pub` does. At 40% of the messages a follower is killed. While it is down, messages are deleted, a
/// subject is purged and the leader compacts its log, so the follower needs a stream catchup when
/// it restarts. At 75% the leader is killed, and the client continues with the new leader. Every
/// replica is then read back and compared with the acknowledged messages. Finally, a durable consumer
/// reads and acknowledges another stream while its leader is killed.
///
/// Exits with 0 if no message was lost, duplicated or changed, and the consumer received every
/// message, and none after its confirmed ack. Otherwise it exits with 1 and prints where the data is
/// kept.
#[derive(Args)]
#[command(after_help = AFTER)]
pub(super) struct DemoArguments {
    /// Number of messages [default: 200000, or all lines of --input]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(FEWEST_MESSAGES..=MOST_MESSAGES))]
    messages: Option<u64>,

    /// Size of each payload in bytes.
    #[arg(
        long,
        value_name = "BYTES",
        default_value_t = 256,
        value_parser = clap::value_parser!(u64).range(..=LARGEST_PAYLOAD as u64),
        conflicts_with = "input"
    )]
    size: u64,

    /// Publish each line of this file as one message.
    #[arg(long, value_name = "FILE")]
    input: Option<PathBuf>,

    /// Parent directory for the demo's data [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,

    /// Keep the data when the demo ends.
    #[arg(long)]
    keep: bool,

    /// Print the result on stdout as one JSON object, and everything else on stderr.
    #[arg(long)]
    json: bool,
}

const AFTER: &str = "\
The figures in the summary and in --json:
  publish   throughput and p50/p99 latency over the first 40% of the messages, before any fault.
            A message is acknowledged after an fsync on two of the three servers. Latency runs from
            passing a message to the client until its acknowledgement
  catchup   messages, deletes and bytes that the restarted follower received in its stream catchup,
            and the time from its request to its completion
  failover  time from the SIGKILL of the leader to the new leader's first acknowledgement
  memory    peak resident memory of each server
  consumer  messages whose ack was confirmed, and those delivered again. A message that was not
            acknowledged when the consumer's leader died must be; one with a confirmed ack must not";

pub(super) fn run(arguments: DemoArguments) -> Result<(), Failure> {
    let DemoArguments { messages, size, input, dir, keep, json } = arguments;
    let source = match input {
        Some(file) => Source::Lines { file, most: messages },
        None => Source::Made {
            messages: messages.unwrap_or(DEFAULT_MESSAGES),
            size: usize::try_from(size).context("--size")?,
        },
    };
    let program = std::env::current_exe().context("cannot locate the jetwake executable")?;
    let options = Options { source, dir, keep, quiet_stdout: json, program };
    let ending = block_on(async { Ok(demo::run(options, Clock::start()).await) })?;
    print(&ending, json)?;
    let Ending { summary, folder, error } = ending;
    let kept = folder.map(|folder| format!("the data is kept in {}", folder.display()));
    match (error, kept) {
        (None, kept) if summary.verified => {
            if let Some(kept) = kept {
                print_stderr(&kept);
            }
            Ok(())
        }
        (Some(error), None) => Err(error.into()),
        (Some(error), Some(kept)) => Err(anyhow!("{error}\n{kept}").into()),
        (None, kept) => {
            let kept = kept.unwrap_or_default();
            Err(anyhow!("verification failed: messages were lost, duplicated or changed; {kept}")
                .into())
        }
    }
}

/// Prints the summary: as text unless the run ended early, and as JSON on request.
fn print(ending: &Ending, json: bool) -> std::io::Result<()> {
    let (mut out, mut err) = (std::io::stdout().lock(), std::io::stderr());
    let text: &mut dyn Write = if json { &mut err } else { &mut out };
    if ending.error.is_none() {
        writeln!(text, "\n{}", ending.summary.to_lines().join("\n"))?;
    }
    if json {
        writeln!(out, "{}", ending.summary.to_json())?;
    }
    out.flush()
}
