//! Formats the event log. Identical entries of several machines at one time share a line, and
//! repeated heartbeats and acks are only counted. Background messages are omitted.

use std::collections::BTreeMap;
use std::fmt;

use jetwake::command::Role;
use jetwake::time::Time;

use crate::network::Machine;
use crate::record::{DEAF, DOWN, Happening, Kind};
use crate::wording::{self, MessageKind, Said};

/// Formats log entries as lines.
#[derive(Debug)]
pub(crate) struct LogFormatter {
    /// The width of the column of machine names.
    width: usize,
    /// Whether each line names its group.
    groups: bool,
    /// The last heartbeat and the last ack on each link.
    last: BTreeMap<(Machine, Machine, MessageKind), String>,
}

#[derive(Debug)]
struct Line {
    at: Time,
    from: Vec<Machine>,
    to: Vec<Machine>,
    text: Text,
}

#[derive(Debug, PartialEq, Eq)]
enum Text {
    Words(String),
    /// The log writes that became durable.
    Durable(Vec<String>),
    /// The number of messages that arrived after their catchup had ended.
    Ignored(usize),
}

impl LogFormatter {
    pub(crate) fn new(machines: usize) -> Self {
        let width = "n1 ".len() * machines + ">".len();
        Self { width, groups: false, last: BTreeMap::new() }
    }

    /// Like [`new`](Self::new), for a cluster with several groups.
    pub(crate) fn of_groups(machines: usize) -> Self {
        Self { groups: true, ..Self::new(machines) }
    }

    /// Formats the entries that follow one command.
    pub(crate) fn format<'a>(
        &mut self,
        happenings: impl Iterator<Item = &'a Happening>,
    ) -> Vec<String> {
        let mut single = Vec::new();
        let mut repeated = 0;
        for happening in happenings {
            if self.is_repetition(happening) {
                repeated += usize::from(is_heartbeat(happening));
            } else if let Some(mut line) = line(happening) {
                if let Some(group) = happening.group.filter(|_| self.groups) {
                    line.text = Text::Words(format!("{group} {}", line.text));
                }
                add(&mut single, line);
            }
        }
        let mut lines = Vec::new();
        single.into_iter().for_each(|line| join(&mut lines, line));
        let width = self.width;
        let mut told: Vec<_> = lines
            .iter()
            .map(|line| format!("{} {:<width$}  {}", clock(line.at), line.names(), line.text))
            .collect();
        if repeated > 0 {
            let what = match repeated {
                1 => "(1 more heartbeat, and its acks)".into(),
                _ => format!("({repeated} more heartbeats, and their acks)"),
            };
            told.push(format!("{:>8} {:<width$}  {what}", "...", ""));
        }
        told
    }

    /// Whether this is a heartbeat or an ack that repeats the previous one.
    fn is_repetition(&mut self, happening: &Happening) -> bool {
        let (from, to, said, fate) = match (&happening.kind, happening.machine) {
            (Kind::Sent { to, said, arrivals }, Some(from)) => {
                (from, *to, said, if arrivals.is_empty() { "lost" } else { "" })
            }
            (Kind::Missed { from, said, why }, Some(to)) if *why != DOWN => (*from, to, said, *why),
            (Kind::Started | Kind::Crashed { .. }, Some(machine)) => {
                self.last.retain(|(from, to, _), _| *from != machine && *to != machine);
                return false;
            }
            _ => return false,
        };
        if !repeats(said) {
            return false;
        }
        let words = format!("{fate} {}", said.words);
        let key = (from, to, said.kind);
        let before = self.last.insert(key, words.clone());
        before.is_some_and(|before| before == words)
    }
}

fn is_heartbeat(happening: &Happening) -> bool {
    matches!(&happening.kind, Kind::Sent { said, .. } if said.kind == MessageKind::Heartbeat)
}

fn repeats(said: &Said) -> bool {
    match said.kind {
        MessageKind::Heartbeat => true,
        MessageKind::Answer => said.words.starts_with("ack "),
        _ => false,
    }
}

fn clock(at: Time) -> String {
    let millis = at.as_nanos() / 1_000_000;
    format!("{:>4}.{:03}", millis / 1000, millis % 1000)
}

/// The line for an entry, or `None` for a background message, or if the command above it already says
/// the same.
fn line(happening: &Happening) -> Option<Line> {
    let from: Vec<_> = happening.machine.into_iter().collect();
    let mut to = Vec::new();
    let words = match &happening.kind {
        Kind::Cut { .. }
        | Kind::Mended
        | Kind::Clogged { .. }
        | Kind::ClockJumped { .. }
        | Kind::Paused
        | Kind::Resumed
        | Kind::Reach { .. }
        | Kind::HandsOver { .. }
        | Kind::Healed
        | Kind::Fault(_)
        | Kind::Missed { why: DOWN, .. }
        | Kind::Asked(_) => return None,
        Kind::Sent { said, .. } | Kind::Missed { said, .. }
            if said.kind == MessageKind::Background =>
        {
            return None;
        }
        Kind::Reported(what) if what.starts_with("reads an empty") => return None,
        Kind::Reported(what) if what.starts_with("frees ") => return None,
        Kind::Catchup(phase) if phase.starts_with("requested the records after ") => return None,
        Kind::Sent { to: machine, said, arrivals } => {
            to.push(*machine);
            let lost = if arrivals.is_empty() { "  -- lost, the link is cut" } else { "" };
            format!("{}{lost}", said.words)
        }
        Kind::Crashed { lost_writes, lost_stores } => match (lost_writes, lost_stores) {
            (0, 0) => "crashes".into(),
            (1, 0) => "crashes; 1 write was not on disk, and is lost".into(),
            (writes, 0) => format!("crashes; {writes} writes were not on disk, and are lost"),
            (0, stores) => {
                format!("crashes; {stores} writes to its store were not synced, and are lost")
            }
            (writes, stores) => {
                format!("crashes; {writes} writes to its log and {stores} to its store are lost")
            }
        },
        Kind::Catchup(phase) if phase.contains("catchup") => phase.clone(),
        Kind::Role { role: Role::Candidate, term, .. } => format!("is a candidate in term {term}"),
        Kind::Role { role: Role::Follower, term, leader: None } => {
            format!("knows no leader in term {term}")
        }
        other => other.to_string(),
    };
    let text = match &happening.kind {
        Kind::Durable(what) => Text::Durable(vec![what.clone()]),
        Kind::Missed { why: DEAF, said, .. } if said.kind == MessageKind::LogCatchup => {
            Text::Ignored(1)
        }
        _ => Text::Words(words),
    };
    Some(Line { at: happening.at, from, to, text })
}

/// Adds a line. Simultaneous durable writes of a machine share one, and so do its ignored messages.
fn add(lines: &mut Vec<Line>, line: Line) {
    if let Some(last) = lines.last_mut()
        && (last.at, &last.from) == (line.at, &line.from)
    {
        match (&mut last.text, &line.text) {
            (Text::Durable(known), Text::Durable(more)) => {
                return known.extend(more.iter().cloned());
            }
            (Text::Ignored(count), Text::Ignored(more)) => return *count += more,
            _ => {}
        }
    }
    lines.push(line);
}

/// Adds a line, or adds its machine to an identical line with the same time.
fn join(lines: &mut Vec<Line>, line: Line) {
    // Each machine's lines stay in order, so none moves before that machine's previous line.
    for earlier in lines.iter_mut().rev().take_while(|earlier| earlier.at == line.at) {
        if earlier.text == line.text {
            if earlier.from == line.from && !line.to.is_empty() {
                return earlier.to.extend(line.to);
            }
            if earlier.to == line.to && !line.from.is_empty() {
                return earlier.from.extend(line.from);
            }
        }
        if earlier.from.iter().any(|machine| line.from.contains(machine)) {
            break;
        }
    }
    lines.push(line);
}

impl Line {
    fn names(&self) -> String {
        let names = |machines: &[Machine]| {
            let mut machines = machines.to_vec();
            machines.sort();
            machines.dedup();
            wording::machines(&machines)
        };
        if self.to.is_empty() {
            names(&self.from)
        } else {
            format!("{} > {}", names(&self.from), names(&self.to))
        }
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Words(words) => f.write_str(words),
            Self::Durable(what) => write!(f, "has {} on disk", what.join(", ")),
            Self::Ignored(1) => f.write_str("ignores 1 message of a catchup that is over"),
            Self::Ignored(count) => write!(f, "ignores {count} messages of a catchup that is over"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jetwake::ids::Index;

    fn at(nanos: u64, machine: usize, kind: Kind) -> Happening {
        Happening {
            at: Time::from_nanos(nanos * 1_000_000),
            machine: Some(Machine(machine)),
            group: None,
            kind,
        }
    }

    fn sent(words: &str, kind: MessageKind) -> Kind {
        let said = Said { kind, term: None, words: words.into() };
        Kind::Sent { to: Machine(0), said, arrivals: vec![Time::ZERO] }
    }

    #[test]
    fn identical_entries_share_a_line_and_keep_each_machines_order() {
        let disk = |what: &str| Kind::Durable(what.into());
        let commit = |index| Kind::Committed(Index::new(index));
        let told = LogFormatter::new(3).format(
            [
                at(5, 1, disk("2")),
                at(5, 1, disk("3")),
                at(5, 1, commit(1)),
                at(5, 2, disk("2")),
                at(5, 2, disk("3")),
                at(5, 2, commit(1)),
                at(6, 2, commit(2)),
                at(6, 1, disk("4")),
                at(6, 1, commit(2)),
            ]
            .iter(),
        );
        assert_eq!(
            told,
            [
                "   0.005 n2 n3       has 2, 3 on disk",
                "   0.005 n2 n3       commits 1",
                "   0.006 n3          commits 2",
                "   0.006 n2          has 4 on disk",
                "   0.006 n2          commits 2",
            ]
        );
    }

    #[test]
    fn heartbeats_that_repeat_are_counted() {
        let mut formatter = LogFormatter::new(3);
        let ack = |nanos| at(nanos, 1, sent("ack 2", MessageKind::Answer));
        assert_eq!(formatter.format([ack(1)].iter()), ["   0.001 n2 > n1     ack 2"]);
        assert!(formatter.format([ack(2), ack(3)].iter()).is_empty());
        let beat = |nanos| at(nanos, 1, sent("heartbeat", MessageKind::Heartbeat));
        assert_eq!(formatter.format([beat(3)].iter()).len(), 1);
        let told = formatter.format([beat(4), ack(4), beat(5)].iter());
        assert_eq!(told, ["     ...             (2 more heartbeats, and their acks)"]);
        let told = formatter.format([at(4, 1, Kind::Started), ack(5)].iter());
        assert_eq!(told.len(), 2);
    }
}
