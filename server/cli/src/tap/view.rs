//! Renders the cluster's state and timeline as text or JSON.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::Duration;

use serde_json::{Value, json};

use super::Show;
use super::filter::GroupFilter;
use super::watch::{Catchup, Group, Watch};
use crate::decode::{Observation, Paint, header, line, to_json};
use crate::text::printable;

/// Timeline lines in the live view.
const LIVE_LINES: usize = 16;
/// Ticks between two `state` lines in the JSON output.
const TICKS_PER_STATE: u32 = 2;
/// Moves the cursor to the top left and clears the terminal.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// The output state of a tap.
pub(super) struct View {
    show: Show,
    pub(super) filter: GroupFilter,
    paint: Paint,
    lines: VecDeque<String>,
    ticks: u32,
    begun: bool,
}

impl View {
    pub(super) fn new(show: Show, filter: GroupFilter) -> Self {
        let paint = Paint::new(matches!(show, Show::Live { colours: true }));
        Self { show, filter, paint, lines: VecDeque::new(), ticks: 0, begun: false }
    }

    /// Adds a message to the timeline, unless its group is filtered out.
    pub(super) fn story(
        &mut self,
        out: &mut impl Write,
        us: u64,
        observed: &Observation,
    ) -> io::Result<()> {
        if !self.filter.includes(observed.group.as_ref()) {
            return Ok(());
        }
        match self.show {
            Show::Json => writeln!(out, "{}", json!({ "story": to_json(us, observed) })),
            Show::Story | Show::Live { .. } => {
                let line = line(us, observed, &self.paint);
                self.push_line(out, line)
            }
        }
    }

    /// Adds an event of the tap itself to the timeline, such as a reconnection.
    pub(super) fn note(&mut self, out: &mut impl Write, us: u64, text: &str) -> io::Result<()> {
        match self.show {
            Show::Json => writeln!(out, "{}", json!({"story": {"us": us, "what": text}})),
            Show::Story | Show::Live { .. } => {
                let text = printable(text);
                let line = format!("{:>5}.{:06}  -- {text}", us / 1_000_000, us % 1_000_000);
                self.push_line(out, line)
            }
        }
    }

    fn push_line(&mut self, out: &mut impl Write, line: String) -> io::Result<()> {
        if self.show == Show::Story {
            if !self.begun {
                header(out, &self.paint)?;
                self.begun = true;
            }
            writeln!(out, "{line}")?;
            return out.flush();
        }
        self.lines.push_back(line);
        if self.lines.len() > LIVE_LINES {
            self.lines.pop_front();
        }
        Ok(())
    }

    /// Writes the periodic output.
    pub(super) fn tick(
        &mut self,
        out: &mut impl Write,
        watch: &Watch,
        elapsed: Duration,
    ) -> io::Result<()> {
        self.ticks += 1;
        match self.show {
            Show::Story => Ok(()),
            Show::Json if self.ticks.is_multiple_of(TICKS_PER_STATE) => self.state(out, watch),
            Show::Json => Ok(()),
            Show::Live { .. } => {
                write!(out, "{CLEAR_SCREEN}")?;
                self.table(out, watch, elapsed)?;
                writeln!(out)?;
                header(out, &self.paint)?;
                for line in &self.lines {
                    writeln!(out, "{line}")?;
                }
                out.flush()
            }
        }
    }

    /// Writes the final output.
    pub(super) fn end(
        &mut self,
        out: &mut impl Write,
        watch: &Watch,
        elapsed: Duration,
    ) -> io::Result<()> {
        match self.show {
            Show::Json => self.state(out, watch)?,
            Show::Story if watch.counts.messages > 0 => {
                writeln!(out)?;
                self.table(out, watch, elapsed)?;
            }
            Show::Story | Show::Live { .. } => {}
        }
        out.flush()
    }

    fn state(&self, out: &mut impl Write, watch: &Watch) -> io::Result<()> {
        let groups: serde_json::Map<String, Value> = watch
            .groups
            .iter()
            .filter(|(name, _)| self.filter.includes(Some(name)))
            .map(|(name, group)| (name.clone(), json!(group)))
            .collect();
        let catchups: Vec<_> = watch.catchups.iter().map(|(_, catchup)| catchup).collect();
        let state = json!({"groups": groups, "catchups": catchups, "counts": watch.counts});
        writeln!(out, "{}", json!({ "state": state }))?;
        out.flush()
    }

    fn table(&self, out: &mut impl Write, watch: &Watch, elapsed: Duration) -> io::Result<()> {
        let counts = &watch.counts;
        let seconds = elapsed.as_secs_f64();
        let mut text = format!(
            "{seconds:.1} s: {} messages, {:.2} MiB; {} malformed, {} unknown, missed {} times",
            counts.messages,
            counts.bytes as f64 / f64::from(1 << 20),
            counts.malformed,
            counts.unknown,
            counts.missed
        );
        if counts.sampled > 0 {
            text += &format!("; appends sampled in {} half-second intervals", counts.sampled);
        }
        writeln!(out, "{}", self.paint.quiet(&text))?;
        let header = format!(
            "{:20} {:>10} {:>6} {:>10} {:>10} {:>10}  behind it",
            "group", "leader", "term", "last", "committed", "entries/s"
        );
        writeln!(out, "{}", self.paint.quiet(&header))?;
        for (name, group) in
            watch.groups.iter().filter(|(name, _)| self.filter.includes(Some(name)))
        {
            writeln!(out, "{}", printable(&group_line(name, group, watch)))?;
        }
        let mut catchups = watch.catchups.iter().peekable();
        if catchups.peek().is_some() {
            writeln!(out)?;
        }
        for (_, catchup) in catchups {
            writeln!(out, "{}", printable(&catchup_line(catchup, watch)))?;
        }
        Ok(())
    }
}

fn group_line(name: &str, group: &Group, watch: &Watch) -> String {
    let leader = group.leader.as_deref().map_or("?", |leader| watch.name(leader));
    let behind: Vec<String> = group
        .members
        .iter()
        .filter(|(peer, _)| Some(*peer) != group.leader.as_ref())
        .map(|(peer, has)| format!("{} {}", watch.name(peer), group.last.saturating_sub(*has)))
        .collect();
    format!(
        "{name:20} {leader:>10} {:>6} {:>10} {:>10} {:>10.1}  {}",
        group.term,
        group.last,
        group.commit,
        group.rate,
        behind.join(", ")
    )
}

fn catchup_line(catchup: &Catchup, watch: &Watch) -> String {
    let name =
        |peer: &Option<String>| peer.as_deref().map_or("?", |peer| watch.name(peer)).to_owned();
    let of = catchup.last.map_or("?".to_owned(), |last| last.to_string());
    let share = match catchup.last {
        _ if catchup.done => "100".to_owned(),
        None => "?".to_owned(),
        Some(last) => {
            let all = last.saturating_sub(catchup.first).max(1) as f64;
            let done = catchup.at.saturating_sub(catchup.first) as f64;
            format!("{:.0}", (100.0 * done / all).min(100.0))
        }
    };
    format!(
        "{} catchup of {}: {} -> {}, {share} %, at {} of {of}, {} messages, {:.2} MiB/s{}",
        catchup.of,
        catchup.group.as_deref().unwrap_or("?"),
        name(&catchup.from),
        name(&catchup.to),
        catchup.at,
        catchup.messages,
        catchup.rate() / f64::from(1 << 20),
        if catchup.done { ", done" } else { "" }
    )
}
