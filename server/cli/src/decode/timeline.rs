//! Prints a recording as a timeline, with one message per line.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Write};

use bytes::Bytes;
use clap::builder::styling::AnsiColor;
use serde::Serialize;
use serde_json::{Value, json};

use super::DecodeError;
use super::exchange::{Envelope, Exchange, Observation, UNKNOWN};
use super::kinds::{self, Message};
use super::lines::{JsonResult, Recorded, RecordingReader};
use super::paint::Paint;
use crate::text::printable;

/// Selects the messages to print. An empty list matches everything.
#[derive(Clone, Copy, Debug)]
pub(super) struct Filter<'a> {
    pub(super) groups: &'a [String],
    pub(super) kinds: &'a [String],
}

impl Filter<'_> {
    fn matches(self, observed: &Observation) -> bool {
        let group = self.groups.is_empty()
            || observed.group.as_ref().is_some_and(|group| self.groups.contains(group));
        let kind = self.kinds.is_empty() || self.kinds.iter().any(|kind| kind == observed.kind);
        group && kind
    }
}

/// A message in the JSON output.
#[derive(Serialize)]
struct JsonLine<'a> {
    us: u64,
    kind: &'a str,
    group: Option<&'a str>,
    from: Option<&'a str>,
    to: Option<&'a str>,
    term: Option<u64>,
    index: Option<u64>,
    gap: Option<u64>,
    what: &'a str,
    subject: &'a str,
    reply: &'a str,
    #[serde(flatten)]
    result: JsonResult,
}

/// Prints a recording while reading it. Only the [`Exchange`] state is kept in memory.
pub(super) fn print(
    mut recording: RecordingReader<impl BufRead>,
    mut out: impl Write,
    filter: Filter<'_>,
    json: bool,
    paint: &Paint,
) -> Result<(), DecodeError> {
    let mut exchange = Exchange::default();
    let mut counts = Counts::default();
    // The header waits for the first message, so that an invalid file produces only an error.
    let mut has_header = json;
    let mut unseen: BTreeSet<&String> = filter.groups.iter().collect();
    while let Some((recorded, bytes)) = recording.next_message()? {
        let observed = exchange
            .observe(Envelope { subject: &recorded.subject, reply: &recorded.reply }, &bytes);
        if let Some(group) = &observed.group {
            unseen.remove(group);
        }
        if !filter.matches(&observed) {
            continue;
        }
        counts.count(&recorded, &observed);
        if !has_header {
            header(&mut out, paint)?;
            has_header = true;
        }
        if json {
            write_json(&mut out, &recorded, &bytes, &observed)?;
        } else {
            writeln!(out, "{}", line(recorded.us, &observed, paint))?;
        }
    }
    if let Some(group) = unseen.first() {
        let why = format!("group {group}: not found in the recording");
        return Err(DecodeError::Input(why));
    }
    if !json {
        counts.write_summary(&mut out, paint)?;
    }
    Ok(())
}

fn write_json(
    out: &mut impl Write,
    recorded: &Recorded,
    bytes: &Bytes,
    observed: &Observation,
) -> io::Result<()> {
    let message = Message { bytes: bytes.clone(), group: observed.group.clone() };
    let decoded = match observed.kind {
        UNKNOWN => Err("not a message between peers".to_owned()),
        kind => kinds::decode(kind, &message).map_err(|error| error.to_string()),
    };
    let json_line = JsonLine {
        us: recorded.us,
        kind: observed.kind,
        group: observed.group.as_deref(),
        from: observed.from.as_deref(),
        to: observed.to.as_deref(),
        term: observed.term,
        index: observed.index,
        gap: observed.gap,
        what: &observed.what,
        subject: &recorded.subject,
        reply: &recorded.reply,
        result: decoded.into(),
    };
    serde_json::to_writer(&mut *out, &json_line)?;
    out.write_all(b"\n")
}

/// Writes the column headers.
pub(crate) fn header(out: &mut impl Write, paint: &Paint) -> io::Result<()> {
    let header = format!(
        "{:>12}  {:18}  {:>8}    {:8}  {:>6}  {:>8}  {:>6}  what",
        "seconds", "group", "from", "to", "term", "index", "gap"
    );
    writeln!(out, "{}", paint.quiet(&header))
}

/// A message in columns. Its texts come from the network, so control characters are escaped.
pub(crate) fn line(us: u64, observed: &Observation, paint: &Paint) -> String {
    let number = |number: Option<u64>| number.map_or_else(String::new, |it| it.to_string());
    let name = |name: &Option<String>| printable(name.as_deref().unwrap_or("?")).into_owned();
    let behind = observed.gap.is_some_and(|gap| gap > 0);
    let time = format!("{:>5}.{:06}", us / 1_000_000, us % 1_000_000);
    let group = format!("{:18}", name(&observed.group));
    let gap = format!("{:>6}", number(observed.gap.filter(|_| behind)));
    let gap = if behind { paint.coloured(AnsiColor::Yellow, &gap) } else { gap };
    let what = printable(&observed.what);
    let what = match (colour(observed), observed.routine) {
        (_, true) => paint.quiet(&what),
        (colour, _) => paint.coloured(colour, &what),
    };
    format!(
        "{}  {group}  {:>8} {} {:8}  {:>6}  {:>8}  {gap}  {what}",
        paint.quiet(&time),
        name(&observed.from),
        paint.quiet("->"),
        name(&observed.to),
        number(observed.term),
        number(observed.index),
    )
}

/// A message in the JSON output of `tap` and `replay`.
pub(crate) fn to_json(us: u64, observed: &Observation) -> Value {
    json!({
        "us": us, "kind": observed.kind, "group": observed.group, "from": observed.from,
        "to": observed.to, "term": observed.term, "index": observed.index, "gap": observed.gap,
        "what": observed.what, "alarming": observed.alarming,
    })
}

fn colour(observed: &Observation) -> AnsiColor {
    match observed.kind {
        _ if observed.alarming => AnsiColor::Red,
        "append_entry" => AnsiColor::Green,
        "vote_request" | "vote_response" => AnsiColor::Magenta,
        "sync_request" | "catchup_message" | "catchup_ack" => AnsiColor::Cyan,
        _ => AnsiColor::Blue,
    }
}

/// Totals of the printed messages.
#[derive(Default)]
struct Counts {
    kinds: BTreeMap<&'static str, u64>,
    alarming: u64,
    first: Option<u64>,
    last: u64,
}

impl Counts {
    fn count(&mut self, recorded: &Recorded, observed: &Observation) {
        *self.kinds.entry(observed.kind).or_default() += 1;
        self.alarming += u64::from(observed.alarming);
        self.first.get_or_insert(recorded.us);
        self.last = recorded.us;
    }

    fn write_summary(&self, out: &mut impl Write, paint: &Paint) -> io::Result<()> {
        let total: u64 = self.kinds.values().sum();
        let time = self.last.saturating_sub(self.first.unwrap_or_default());
        let kinds: Vec<String> =
            self.kinds.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        let seconds = format!("{}.{:03}", time / 1_000_000, time / 1_000 % 1_000);
        let text = format!(
            "\n{total} messages in {seconds} s, {} of which report a problem: {}",
            self.alarming,
            kinds.join(", ")
        );
        writeln!(out, "{}", paint.quiet(text.trim_end_matches(": ")))
    }
}
