//! `jetwake shadow`: compares the servers' replicas of a stream, and keeps a copy.

use std::io::{Write, stdout};
use std::path::PathBuf;

use crate::decode::JsonEscaper;
use crate::shadow::{self, ShadowError, ShadowEvent, ShadowOptions};
use crate::text::printable;
use clap::Args;
use jetwake::ids::Sequence;
use serde_json::json;

use super::nats_access::NatsArguments;
use super::print::{Format, Printer};
use super::{Failure, block_on};

/// Compare the replicas of a stream on a nats-server cluster, and keep a local copy.
///
/// Reads each server's replica separately and compares the subject, header, payload and timestamp
/// of every message. Prints one line for each range of sequences in which the replicas differ. The
/// copy stores the version that a majority of the replicas has, and keeps messages that the stream
/// later removes. A second run on the same directory resumes where the first one ended.
///
/// Exits with 1 if the replicas differ.
#[derive(Args)]
#[command(after_help = AFTER)]
pub(super) struct ShadowArguments {
    /// The stream.
    #[arg(long)]
    stream: String,

    /// The directory for the copy, created if it is missing. Without it, no copy is kept.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,

    /// Stop after comparing the stream's current messages. By default the command runs until
    /// SIGINT.
    #[arg(long)]
    once: bool,

    /// Start again from the first message, and also compare the local copy.
    #[arg(long)]
    again: bool,

    /// Write JSON lines: {"compares":...}, {"diverges":...} and {"waits":...} as events occur, and
    /// {"summary":...} at the end.
    #[arg(long)]
    json: bool,

    /// Print the messages of the local copy, starting at this sequence, without contacting a
    /// server.
    #[arg(
        long,
        value_name = "SEQUENCE",
        requires = "dir",
        conflicts_with_all = ["once", "again", "json", "servers"]
    )]
    print: Option<u64>,

    /// The output format.
    #[arg(long, value_enum, default_value_t = Format::Text, requires = "print")]
    format: Format,

    #[command(flatten)]
    nats: NatsArguments,
}

const AFTER: &str = "\
Examples:
  jetwake shadow --stream ORDERS --server nats://127.0.0.1:4222 --creds app.creds --dir orders
  jetwake shadow --stream ORDERS --server nats://127.0.0.1:4222 --creds app.creds --once --json
  jetwake shadow --stream ORDERS --dir orders --print 1 --format json

The user must belong to the stream's account, and needs permission to publish to
  $JS.API.STREAM.INFO.ORDERS            $JS.API.CONSUMER.CREATE.ORDERS
  $JS.API.CONSUMER.DELETE.ORDERS.*      $JS.API.CONSUMER.MSG.NEXT.ORDERS.*
and to subscribe to _INBOX.>. Each server is read through its own single-replica, in-memory \
consumer, which is removed at most one minute after the command ends.

The comparison does not cover offline servers, the order of header fields, or messages that are \
deleted before they are read. Streams with work queue or interest retention are refused, because \
reading them would remove messages.";

/// Runs the command.
pub(super) fn run(arguments: ShadowArguments) -> Result<(), Failure> {
    let ShadowArguments { stream, dir, once, again, json, print: first, format, nats } = arguments;
    if let (Some(first), Some(dir)) = (first, &dir) {
        let mut out = Printer::new(format);
        let take = |message: &_| out.print(message).map(|()| true);
        let read = shadow::read_copy(dir, &stream, Sequence::new(first), take);
        block_on(async { read.await.map_err(failure) })?;
        return Ok(out.flush()?);
    }
    let access = nats.required()?;
    let mut out = JsonEscaper(stdout().lock());
    let on_event = |event: &ShadowEvent| {
        match json {
            true => writeln!(out, "{}", json!(event))?,
            false => writeln!(out, "{}", printable(&event.to_string()))?,
        }
        out.flush()
    };
    let options = ShadowOptions { stream, dir, once, again };
    let stop = async { drop(tokio::signal::ctrl_c().await) };
    let found = shadow::run(&access, options, on_event, stop);
    let found = block_on(async { found.await.map_err(failure) })?;
    match json {
        true => writeln!(out, "{}", json!({ "summary": found }))?,
        false => {
            writeln!(out, "{} messages compared, through sequence {}", found.compared, found.last)?
        }
    }
    match found.divergences {
        0 => Ok(()),
        1 => Err(anyhow::anyhow!("the servers differ in one range of sequences").into()),
        ranges => Err(anyhow::anyhow!("the servers differ in {ranges} ranges of sequences").into()),
    }
}

/// Unwraps I/O errors, so that a closed pipe on stdout is recognized and counts as success.
fn failure(error: ShadowError) -> Failure {
    match error {
        ShadowError::Io(error) => error.into(),
        error => error.into(),
    }
}
