//! Prints an event log in the format of `tests/stories`: each fault as a script command after `>`,
//! and below it the events that follow.

use std::fmt;

use jetwake::command::Role;
use jetwake::time::Time;

use crate::record::{Happening, Kind, Record};
use crate::script::formatter::LogFormatter;
use crate::wording;

/// The maximum number of entries to print. The oldest are omitted.
const LINES: usize = 3_000;

/// The detail of an event log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detail {
    /// No log, which is fastest.
    None,
    /// Faults, roles, snapshots and other reports of the nodes.
    #[default]
    Events,
    /// Also every message, write and request.
    Messages,
}

impl Detail {
    /// The detail that `JETWAKE_STORY` names (`messages`, `events` or `none`), or else `otherwise`.
    pub fn from_environment(otherwise: Self) -> Self {
        match std::env::var("JETWAKE_STORY").as_deref() {
            Ok("messages") => Self::Messages,
            Ok("events") => Self::Events,
            Ok("none") => Self::None,
            _ => otherwise,
        }
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let skipped = self.happenings().len().saturating_sub(LINES);
        let left_out = self.left_out() + skipped as u64;
        if left_out > 0 {
            writeln!(f, "       ({left_out} earlier lines are left out)")?;
        }
        let mut groups = self.happenings().filter_map(|happening| happening.group);
        let several = groups.next().is_some_and(|first| groups.any(|group| group != first));
        let mut formatter = if several {
            LogFormatter::of_groups(self.machines)
        } else {
            LogFormatter::new(self.machines)
        };
        let mut scene = Scene { at: Time::ZERO, commands: Vec::new(), happenings: Vec::new() };
        if left_out == 0 {
            scene.commands.push(format!("cluster {}", self.machines));
        }
        for happening in self.happenings().skip(skipped) {
            if let Some(command) = command(happening) {
                if scene.at != happening.at {
                    scene.format(&mut formatter, f)?;
                    scene.at = happening.at;
                }
                scene.commands.push(command);
            }
            scene.happenings.push(happening);
        }
        scene.format(&mut formatter, f)
    }
}

/// The commands at one time, and the entries until the next command.
struct Scene<'a> {
    at: Time,
    commands: Vec<String>,
    happenings: Vec<&'a Happening>,
}

impl Scene<'_> {
    /// Prints and clears the scene.
    fn format(&mut self, formatter: &mut LogFormatter, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.commands.is_empty() {
            writeln!(f, "> {}", self.commands.join("; "))?;
        }
        self.commands.clear();
        let lines = formatter.format(self.happenings.drain(..));
        lines.iter().try_for_each(|line| writeln!(f, "{line}"))
    }
}

/// The script command for an entry, or `None` if the entry is only a consequence.
fn command(happening: &Happening) -> Option<String> {
    let of = happening.machine.map_or(String::new(), |machine| format!(" {machine}"));
    Some(match &happening.kind {
        Kind::Started if happening.at > Time::ZERO => format!("restart{of}"),
        Kind::Crashed { .. } => format!("crash{of}"),
        Kind::Paused => format!("pause{of}"),
        Kind::Resumed => format!("resume{of}"),
        Kind::Cut { to } => format!("cut-one-way{of} {to}"),
        Kind::Clogged { to, lasts } => format!("hold{of} {to} {lasts:?}"),
        Kind::Mended => "mend".into(),
        Kind::ClockJumped { by } => format!("jump-clock{of} {by:?}"),
        Kind::HandsOver { to: Some(to) } => format!("transfer {to}"),
        Kind::HandsOver { to: None } => "transfer".into(),
        Kind::Healed => "the faults are over".into(),
        Kind::Fault(what) => format!("{what}{}{of}", if of.is_empty() { "" } else { ":" }),
        _ => return None,
    })
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Started => f.write_str("starts"),
            Self::Crashed { lost_writes, lost_stores } => write!(
                f,
                "crashes, and loses {lost_writes} log writes and {lost_stores} store writes"
            ),
            Self::Paused => f.write_str("is paused"),
            Self::Resumed => f.write_str("resumes"),
            Self::Cut { to } => write!(f, "can no longer send to {to}"),
            Self::Clogged { to, lasts } => write!(f, "has a clogged link to {to} for {lasts:?}"),
            Self::Mended => f.write_str("every link is restored"),
            Self::ClockJumped { by } => write!(f, "has a clock that jumps ahead by {by:?}"),
            Self::DiskFailed(why) => write!(f, "gets a disk failure: {why}"),
            Self::Reach { other, reaches: true } => write!(f, "reaches {other}"),
            Self::Reach { other, .. } => write!(f, "no longer reaches {other}"),
            Self::HandsOver { to: Some(to) } => write!(f, "is asked to hand over to {to}"),
            Self::HandsOver { to: None } => f.write_str("is asked to hand over"),
            Self::Healed => f.write_str("the faults are over"),
            Self::Role { role: Role::Leader, term, .. } => write!(f, "leads term {term}"),
            Self::Role { role: Role::Candidate, term, .. } => {
                write!(f, "asks for votes in term {term}")
            }
            Self::Role { role, term, leader } => {
                match leader {
                    Some(leader) => write!(f, "follows {leader}")?,
                    None => f.write_str("knows no leader")?,
                }
                let observer = if *role == Role::Observer { " as an observer" } else { "" };
                write!(f, " in term {term}{observer}")
            }
            Self::Members { members, committed } => {
                let so = if *committed { "" } else { ", not committed" };
                write!(f, "members: {}{so}", wording::machines(members))
            }
            Self::Catchup(phase) => write!(f, "catchup: {phase}"),
            Self::Snapshot { index, installed: true } => {
                write!(f, "installs a snapshot of {index}")
            }
            Self::Snapshot { index, .. } => write!(f, "takes a snapshot of {index}"),
            Self::StoodAside(why) => write!(f, "halts: {why}"),
            Self::Wrote(what) => write!(f, "writes {what}"),
            Self::Durable(what) => write!(f, "has {what} on disk"),
            Self::Committed(index) => write!(f, "commits {index}"),
            Self::CaughtUp(last) => write!(f, "ends its catchup, with a log to {last}"),
            Self::Asked(what) => write!(f, "is asked: {what}"),
            Self::Answered { asked, answer } => write!(f, "answers {asked}: {answer}"),
            Self::Missed { from, said, why } => {
                write!(f, "misses a message from {from}, {why}: {}", said.words)
            }
            Self::Sent { to, said, arrivals } => {
                let copies = match arrivals.len() {
                    0 => ", and it is lost",
                    1 => "",
                    _ => ", and it is doubled",
                };
                write!(f, "> {to}: {}{copies}", said.words)
            }
            Self::Fault(what)
            | Self::Applied(what)
            | Self::Refused(what)
            | Self::Reported(what)
            | Self::Client(what) => f.write_str(what),
            Self::Violated { rule, what } => write!(f, "VIOLATION {rule}: {what}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::Machine;
    use jetwake::ids::{GroupId, Term};
    use jetwake::time::Time;

    #[test]
    fn a_line_has_time_machine_and_event_and_omitted_lines_are_counted() {
        let mut record = Record::new(3, Detail::Events, 2);
        let happening = |at, kind| Happening {
            at: Time::from_nanos(at),
            machine: Some(Machine(1)),
            group: Some(GroupId(0)),
            kind,
        };
        let role = |role, leader| Kind::Role { role, term: Term::new(7), leader };
        record.add(happening(1_000, role(Role::Candidate, None)));
        record.add(happening(2_500_000, role(Role::Leader, Some(Machine(1)))));
        record.add(happening(3_000_000_000, role(Role::Follower, Some(Machine(0)))));
        let lines = "       (1 earlier lines are left out)\n   \
                     0.002 n2          leads term 7\n   \
                     3.000 n2          follows n1 in term 7\n";
        assert_eq!(record.to_string(), lines);
        assert!(record.keeps(Detail::Events) && !record.keeps(Detail::Messages));
    }

    #[test]
    fn faults_are_printed_as_script_commands() {
        let mut record = Record::new(2, Detail::Events, 100);
        let mut add = |millis: u64, machine: Option<usize>, group: Option<u32>, kind| {
            let at = Time::from_nanos(millis * 1_000_000);
            let (machine, group) = (machine.map(Machine), group.map(GroupId));
            record.add(Happening { at, machine, group, kind });
        };
        let leads = |term| Kind::Role { role: Role::Leader, term: Term::new(term), leader: None };
        let crashed = || Kind::Crashed { lost_writes: 0, lost_stores: 0 };
        add(0, Some(0), None, Kind::Started);
        add(0, Some(1), None, Kind::Started);
        add(5, Some(0), Some(0), leads(1));
        add(6, Some(1), Some(1), leads(1));
        add(9, Some(0), None, Kind::Fault("slow disks".into()));
        add(20, Some(0), None, crashed());
        add(20, Some(1), None, crashed());
        add(30, Some(0), None, Kind::Started);
        add(40, None, None, Kind::Healed);
        let lines = "> cluster 2\n   \
                     0.000 n1 n2    starts\n   \
                     0.005 n1       #0 leads term 1\n   \
                     0.006 n2       #1 leads term 1\n\
                     > slow disks: n1\n\
                     > crash n1; crash n2\n   \
                     0.020 n1 n2    crashes\n\
                     > restart n1\n   \
                     0.030 n1       starts\n\
                     > the faults are over\n";
        assert_eq!(record.to_string(), lines);
    }
}
