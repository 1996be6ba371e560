//! `jetwake pub`: publishes messages and waits for their acknowledgements.

use std::collections::VecDeque;
use std::io::{Stdin, Write};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use jetwake::event::Request;
use jetwake::subject::is_valid_publish;
use jetwake::wire::ApiError;
use jetwake_tokio::internals::Clock;
use tokio::sync::mpsc;

use super::access::AccessArguments;
use super::{Failure, block_on, print_stderr};
use crate::client::ClientError;
use crate::client::publisher::{
    PubAck, Published, Publisher, PublisherSettings, message_id_header,
};
use crate::decode::{BOM, Line, LineReader, shorten};
use crate::text::printable;

/// Maximum lines in one batch of read-ahead input.
const BATCH_LINES: usize = 1024;
/// Maximum bytes of a line. No node can be configured to store a larger message.
const MAX_LINE_BYTES: usize = 64 << 20;
/// Maximum number of refused messages that are reported individually.
const MAX_REPORTED_REFUSALS: u64 = 10;

/// Publish messages to a stream.
///
/// A message is acknowledged once a quorum of the stream's servers has it on disk. If the leader
/// fails, unacknowledged messages are resent to the new leader. Every message carries an id, which
/// the stream uses to discard duplicates.
///
/// List all nodes, because only the stream's leader accepts messages.
#[derive(Args)]
pub(super) struct PublishArguments {
    /// The stream.
    stream: String,

    /// The subject. It must match one of the stream's subjects.
    subject: String,

    /// The payload. Without it, each line of stdin is published as one message.
    message: Option<String>,

    /// The message id [default: generated]
    #[arg(long, requires = "message", conflicts_with_all = ["ids", "no_ids"])]
    id: Option<String>,

    /// Each line of stdin starts with a message id and a tab. Spaces around the id and blank lines
    /// are ignored.
    #[arg(long, conflicts_with_all = ["message", "no_ids"])]
    ids: bool,

    /// Send no message ids. A message may then be stored twice if the leader fails.
    #[arg(long)]
    no_ids: bool,

    /// How long to look for a leader before giving up.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = humantime::parse_duration)]
    patience: Duration,

    #[command(flatten)]
    access: AccessArguments,
}

pub(super) fn run(arguments: PublishArguments) -> Result<(), Failure> {
    let PublishArguments { stream, subject, message, id, ids, no_ids, patience, access } =
        arguments;
    if !is_valid_publish(subject.as_bytes()) {
        let expected = "expected no wildcards, spaces or empty tokens, as in orders.new";
        return Err(Failure::Usage(format!("subject {subject:?}: {expected}")));
    }
    let (nodes, access) = access.load()?;
    let clock = Clock::start();
    let ids = match id {
        _ if no_ids => Ids::None,
        Some(id) => Ids::Fixed(check_id(id.as_bytes())?.to_owned()),
        None if ids => Ids::FromLines,
        None => Ids::Generated {
            prefix: format!("{:x}-{:x}-", clock.now().as_nanos(), std::process::id()),
            next: 0,
        },
    };
    let settings = PublisherSettings { timeout: patience, ..PublisherSettings::default() };
    let mut publishing = Publishing {
        publisher: Publisher::new(nodes, access, &stream, settings),
        stream,
        subject: subject.into(),
        ids,
        numbers: VecDeque::new(),
        first: 0,
        summary: Summary::default(),
    };
    block_on(async {
        let started = clock.now();
        let published = match message {
            Some(message) => publishing.one(message).await,
            None => publishing.lines(read_lines()?).await,
        };
        // Print the summary even after an error: the acknowledged messages remain stored.
        let printed = publishing.summary.print(clock.now().since(started));
        published?;
        printed
    })
}

/// The source of message ids.
enum Ids {
    None,
    Fixed(String),
    FromLines,
    Generated { prefix: String, next: u64 },
}

struct Publishing {
    publisher: Publisher,
    stream: String,
    subject: Bytes,
    ids: Ids,
    /// The line numbers of the publisher's messages from `first` on. The publisher's own numbers
    /// leave out the lines that were skipped.
    numbers: VecDeque<u64>,
    first: u64,
    summary: Summary,
}

impl Publishing {
    async fn one(&mut self, message: String) -> anyhow::Result<()> {
        let request = self.request(message.into())?;
        self.offer(1, request);
        self.await_outcomes().await
    }

    /// Publishes lines until the input ends or a line is invalid, then waits for the outcomes of
    /// all messages sent.
    async fn lines(&mut self, mut lines: mpsc::Receiver<LineBatch>) -> anyhow::Result<()> {
        let (mut number, mut input_result) = (0_u64, Ok(()));
        while input_result.is_ok() {
            // Read more input only after the last batch has been offered. Do not read while the
            // publisher looks for a leader, because each line would restart the search.
            let reads = self.publisher.is_done() || self.publisher.leader().is_some();
            let batch = tokio::select! {
                batch = lines.recv(), if reads => batch,
                done = self.outcomes(), if !self.publisher.is_done() => {
                    done?;
                    continue;
                }
            };
            let Some(batch) = batch else { break };
            for line in batch {
                number += 1;
                let request = match line {
                    Input::TooLong => {
                        let why = format!("the line is longer than {} MiB", MAX_LINE_BYTES >> 20);
                        self.summary.refuse(number, &why);
                        continue;
                    }
                    Input::Line(line) if self.is_blank(&line) => continue,
                    Input::Line(line) => self.request(line),
                    Input::Failed(error) => Err(error).context("stdin"),
                };
                let request = match request {
                    Ok(request) => request,
                    Err(why) => {
                        input_result = Err(why.context(format!("line {number}")));
                        break;
                    }
                };
                while !self.publisher.has_capacity() {
                    self.outcomes().await?;
                }
                self.offer(number, request);
            }
        }
        self.await_outcomes().await?;
        input_result
    }

    /// Whether a line has neither id nor payload. Without `--ids` every line is a payload.
    fn is_blank(&self, line: &[u8]) -> bool {
        matches!(self.ids, Ids::FromLines) && without_bom(line).trim_ascii().is_empty()
    }

    fn offer(&mut self, number: u64, request: Request) {
        self.numbers.push_back(number);
        // Callers wait until the window has capacity.
        let offered = self.publisher.offer(request);
        debug_assert!(offered.is_ok());
    }

    async fn await_outcomes(&mut self) -> anyhow::Result<()> {
        while !self.publisher.is_done() {
            self.outcomes().await?;
        }
        Ok(())
    }

    /// Waits for the outcomes of one or more messages. Cancel-safe.
    async fn outcomes(&mut self) -> anyhow::Result<()> {
        let mut outcomes = Vec::new();
        let done = self.publisher.outcomes(&mut outcomes).await;
        for Published { number, outcome } in outcomes {
            self.summary.add(self.numbers[(number - self.first) as usize], outcome);
        }
        let oldest = self.publisher.oldest().unwrap_or(self.first + self.numbers.len() as u64);
        self.numbers.drain(..(oldest - self.first) as usize);
        self.first = oldest;
        let line = self.numbers.front().unwrap_or(&1);
        done.map_err(|error| match error {
            ClientError::Refused(_) => anyhow::anyhow!("stream {:?}: {error}", self.stream),
            error => error.into(),
        })
        .with_context(|| format!("message {line} was not acknowledged"))
    }

    fn request(&mut self, line: Bytes) -> anyhow::Result<Request> {
        let mut payload = line;
        let header = match &mut self.ids {
            Ids::None => Bytes::new(),
            Ids::Fixed(id) => message_id_header(id),
            Ids::Generated { prefix, next } => {
                *next += 1;
                message_id_header(&format!("{prefix}{next}"))
            }
            Ids::FromLines => {
                let tab = payload.iter().position(|byte| *byte == b'\t');
                let tab = tab.ok_or_else(|| anyhow::anyhow!("found a line without a tab"))?;
                let id = payload.split_to(tab);
                payload = payload.slice(1..);
                let id = without_bom(&id).trim_ascii();
                // Treating a tab as indentation would turn the payload of a row with an empty id
                // into an id, and drop later rows as its duplicates.
                anyhow::ensure!(!id.is_empty(), "found no id before the first tab");
                message_id_header(check_id(id)?)
            }
        };
        Ok(Request::Publish { subject: self.subject.clone(), header, payload })
    }
}

/// Concatenated files have a byte order mark at the start of each part.
fn without_bom(id: &[u8]) -> &[u8] {
    id.strip_prefix(BOM).unwrap_or(id)
}

/// Rejects ids that are empty or that could break out of their header line.
fn check_id(id: &[u8]) -> anyhow::Result<&str> {
    match std::str::from_utf8(id) {
        Ok(text) if !text.is_empty() && !text.contains(char::is_control) => Ok(text),
        _ => {
            let id = id[..id.len().min(1024)].escape_ascii().to_string();
            anyhow::bail!("id \"{}\": expected visible text in UTF-8", shorten(&id, 100))
        }
    }
}

/// One line of stdin.
enum Input {
    Line(Bytes),
    TooLong,
    Failed(std::io::Error),
}

type LineBatch = Vec<Input>;

/// Reads lines ahead on a separate thread.
fn read_lines() -> Result<mpsc::Receiver<LineBatch>, Failure> {
    let (sender, receiver) = mpsc::channel(4);
    std::thread::Builder::new().name("stdin".into()).spawn(move || {
        let mut stdin = LineReader::new(std::io::stdin());
        loop {
            let (lines, last) = read_batch(&mut stdin);
            if sender.blocking_send(lines).is_err() || last {
                return;
            }
        }
    })?;
    Ok(receiver)
}

/// Blocks for one line, then adds the complete lines that are already buffered. Also returns
/// whether the input has ended.
fn read_batch(stdin: &mut LineReader<Stdin>) -> (LineBatch, bool) {
    let mut lines = Vec::new();
    while lines.len() < BATCH_LINES && (lines.is_empty() || stdin.has_line()) {
        let mut line = Vec::new();
        match stdin.read(&mut line, MAX_LINE_BYTES) {
            Ok(Line::Complete) => lines.push(Input::Line(line.into())),
            Ok(Line::Unterminated) => {
                // Input whose lines end in CR alone arrives here as one line.
                if line.contains(&b'\r') {
                    print_stderr(
                        "warning: a CR in the last line is stored; only LF and CRLF end a line",
                    );
                }
                lines.push(Input::Line(line.into()));
            }
            Ok(Line::TooLong) => lines.push(Input::TooLong),
            Ok(Line::End) => return (lines, true),
            Err(error) => {
                lines.push(Input::Failed(error));
                return (lines, true);
            }
        }
    }
    (lines, false)
}

/// The outcomes of the messages so far.
#[derive(Default)]
struct Summary {
    stored: u64,
    duplicates: u64,
    refused: u64,
    sequences: Option<(u64, u64)>,
}

impl Summary {
    fn add(&mut self, number: u64, outcome: Result<PubAck, ApiError>) {
        match outcome {
            Ok(PubAck { sequence, duplicate }) => {
                let (first, last) = self.sequences.unwrap_or((sequence, sequence));
                self.sequences = Some((first.min(sequence), last.max(sequence)));
                self.stored += 1;
                self.duplicates += u64::from(duplicate);
            }
            Err(error) => self.refuse(number, &refusal(&error)),
        }
    }

    fn refuse(&mut self, number: u64, why: &str) {
        self.refused += 1;
        if self.refused <= MAX_REPORTED_REFUSALS {
            print_stderr(&format!("message {number} refused: {}", printable(why)));
        }
    }

    fn print(&self, took: Duration) -> Result<(), Failure> {
        let mut out = std::io::stdout();
        if let Some((first, last)) = self.sequences {
            let Self { stored, duplicates, .. } = self;
            let sequences =
                if first == last { format!("{first}") } else { format!("{first} to {last}") };
            let line = match duplicates {
                0 => format!("stored {stored} at sequence {sequences}"),
                _ => format!(
                    "{stored} acknowledged at sequence {sequences}, {duplicates} already stored"
                ),
            };
            match stored {
                1 => writeln!(out, "{line}")?,
                _ => {
                    let rate = *stored as f64 / took.as_secs_f64().max(1e-9);
                    writeln!(out, "{line} ({rate:.0} messages/s)")?;
                }
            }
        }
        match self.refused {
            0 => Ok(()),
            1 => Err(anyhow::anyhow!("1 message was refused").into()),
            refused => Err(anyhow::anyhow!("{refused} messages were refused").into()),
        }
    }
}

/// Describes why a message was refused. nats-server uses one error for a wrong stream name and for
/// a wrong subject; this command sends no expected stream name, so the subject is the cause.
fn refusal(error: &ApiError) -> String {
    match error.is(&ApiError::STREAM_NOT_MATCH) {
        true => format!("the subject does not match the stream's subjects ({})", error.err_code),
        false => error.to_string(),
    }
}
