//! `jetwake replay` for tap recordings: reconstructs each group's leadership and log, and checks
//! Raft's safety rules.
//!
//! `observer.rs` runs a jetwake node that follows one group, `rules.rs` checks the members'
//! messages against each other, and `group.rs` combines the two.

mod group;
mod observer;
mod rules;

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};

use jetwake::ids::GroupName;
use jetwake::time::Time;
use serde_json::{Value, json};

use crate::decode::{
    DecodeError, Envelope, Exchange, JsonEscaper, Observation, Paint, RecordingReader, header,
    line, to_json,
};
use crate::text::printable;
use group::{Finding, Group};
use rules::Violation;

/// Options for [`run`].
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplayOptions<'a> {
    /// Replay only these groups. If empty, replay all.
    pub groups: &'a [String],
    /// Whether to write JSON lines.
    pub json: bool,
    /// Whether to use ANSI colours.
    pub colours: bool,
}

/// Replays a recording and returns the number of rule violations. `name` appears in errors.
///
/// Memory grows with the number of groups in the recording.
///
/// # Errors
/// [`DecodeError`], with file and line if a line is not a recorded message, or with the name of a
/// selected group that is not in the recording.
pub fn run(
    name: String,
    input: impl BufRead,
    options: ReplayOptions<'_>,
    out: impl Write,
) -> Result<u64, DecodeError> {
    let mut out = JsonEscaper(out);
    let mut recording = RecordingReader::new(name, input);
    let mut replay = Replay::new(options);
    replay.play(&mut recording, &mut out)?;
    let unseen = options.groups.iter().find(|name| !replay.groups.contains_key(*name));
    if unseen.is_none() || !replay.groups.is_empty() {
        replay.write_summary(&mut out)?;
    }
    if let Some(name) = unseen {
        return Err(DecodeError::Input(format!("group {name}: not found in the recording")));
    }
    Ok(replay.groups.values().map(Group::broken).sum())
}

#[derive(Default)]
struct Replay<'a> {
    options: ReplayOptions<'a>,
    paint: Paint,
    exchange: Exchange,
    groups: BTreeMap<String, Group>,
    messages: u64,
    malformed: u64,
    /// Microseconds from the start of the recording to the last message.
    us: u64,
    /// Whether the column headers are already written, or not needed.
    has_header: bool,
}

impl<'a> Replay<'a> {
    fn new(options: ReplayOptions<'a>) -> Self {
        let paint = Paint::new(options.colours && !options.json);
        Self { options, paint, has_header: options.json, ..Self::default() }
    }

    fn play(
        &mut self,
        recording: &mut RecordingReader<impl BufRead>,
        out: &mut impl Write,
    ) -> Result<(), DecodeError> {
        while let Some((recorded, bytes)) = recording.next_message()? {
            let before = std::mem::replace(&mut self.us, recorded.us);
            if recorded.us < before {
                let why = format!("the timestamp decreases from {before} to {} us", recorded.us);
                return Err(recording.line_error(&why));
            }
            let envelope = Envelope { subject: &recorded.subject, reply: &recorded.reply };
            let observed = self.exchange.observe(envelope, &bytes);
            let wanted = |name: &String| {
                self.options.groups.is_empty() || self.options.groups.contains(name)
            };
            let Some(name) = observed.group.clone().filter(wanted) else { continue };
            self.messages += 1;
            self.malformed += u64::from(observed.malformed);
            let Ok(group_name) = GroupName::new(name.as_str()) else { continue };
            let group = self.groups.entry(name).or_insert_with(|| Group::new(group_name));
            let findings = group.observe(time(recorded.us), envelope, &observed, &bytes);
            let findings = findings.map_err(|why| recording.line_error(&why))?;
            self.report(out, recording.number(), observed, findings)?;
        }
        Ok(())
    }

    /// Prints a message if it is notable, followed by its findings.
    fn report(
        &mut self,
        out: &mut impl Write,
        at: u64,
        mut observed: Observation,
        findings: Vec<Finding>,
    ) -> io::Result<()> {
        if findings.contains(&Finding::NewLeader) {
            observed.what = format!("new leader; {}", observed.what);
        }
        let vote = matches!(observed.kind, "vote_request" | "vote_response");
        let is_notable = |finding: &Finding| !matches!(finding, Finding::Gap(..));
        if vote || observed.alarming || observed.significant || findings.iter().any(is_notable) {
            self.write(out, &observed, "story", to_json(self.us, &observed))?;
        }
        (observed.alarming, observed.routine) = (true, false);
        let (us, group) = (self.us, observed.group.clone());
        for finding in findings {
            match finding {
                Finding::NewLeader => {}
                Finding::Gap(first, last) => {
                    observed.what =
                        format!("records {first} to {last} are missing from the recording");
                    let (first, last) = (first.get(), last.get());
                    let gap =
                        json!({"us": us, "line": at, "group": group, "first": first, "last": last});
                    self.write(out, &observed, "gap", gap)?;
                }
                Finding::Violation(Violation { rule, what }) => {
                    observed.what = format!("rule violation at line {at}: {what}");
                    let broken =
                        json!({"us": us, "line": at, "group": group, "rule": rule, "what": what});
                    self.write(out, &observed, "broken", broken)?;
                }
            }
        }
        Ok(())
    }

    /// Writes a text line, or in JSON mode an object with the single key `name`.
    fn write(
        &mut self,
        out: &mut impl Write,
        observed: &Observation,
        name: &str,
        json: Value,
    ) -> io::Result<()> {
        if !self.has_header {
            header(out, &self.paint)?;
            self.has_header = true;
        }
        match self.options.json {
            true => writeln!(out, "{}", json!({ name: json })),
            false => writeln!(out, "{}", line(self.us, observed, &self.paint)),
        }
    }

    /// Prints the final state of each group.
    fn write_summary(&mut self, out: &mut impl Write) -> io::Result<()> {
        let now = time(self.us);
        let state = |(name, group): (&String, &mut Group)| (name.clone(), group.state(now));
        let groups: Vec<_> = self.groups.iter_mut().map(state).collect();
        let (messages, malformed) = (self.messages, self.malformed);
        if self.options.json {
            let groups: BTreeMap<_, _> = groups.into_iter().collect();
            let counts = json!({"messages": messages, "malformed": malformed});
            return writeln!(out, "{}", json!({"state": {"groups": groups, "counts": counts}}));
        }
        let seconds = self.us as f64 / 1e6;
        let text = format!("\n{seconds:.1} s: {messages} messages, {malformed} malformed");
        writeln!(out, "{}", self.paint.quiet(&text))?;
        let header = format!(
            "{:20} {:>10} {:>6} {:>9} {:>10} {:>10} {:>10} {:>12} {:>12}",
            "group",
            "leader",
            "term",
            "elections",
            "heard from",
            "last",
            "committed",
            "not recorded",
            "rules broken"
        );
        writeln!(out, "{}", self.paint.quiet(&header))?;
        for (name, group) in groups {
            writeln!(
                out,
                "{name:20} {:>10} {:>6} {:>9} {:>10} {:>10} {:>10} {:>12} {:>12}",
                printable(group.leader.as_deref().unwrap_or("-")),
                group.term,
                group.elections,
                group.first,
                group.last,
                group.commit,
                group.lacks,
                group.broken
            )?;
        }
        Ok(())
    }
}

fn time(us: u64) -> Time {
    Time::from_nanos(us.saturating_mul(1000))
}
