//! Scripted scenarios, whose commands a person writes and whose event log the simulator fills in.
//!
//! A line that starts with `> ` has commands (see [`language`]). The indented lines below it are
//! their log, and everything else is prose. [`retell`] runs the commands, and returns the text with
//! up-to-date logs. Commands after the word `quietly` have no log.
//!
//! In a script a message takes 1 ms, a sync 2 ms and a load 1 ms. A crash loses all unsynced
//! writes. A full election timeout expires only on `campaign`, unless the cluster has `own-timers`. A
//! member that has lost its leader campaigns early by itself.

pub(crate) mod formatter;
pub(crate) mod language;
mod stage;
mod tables;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::wording;
use stage::Stage;

/// The prefix of a line of commands.
const COMMAND: &str = "> ";
/// The prefix of commands whose log is omitted.
const QUIETLY: &str = "quietly ";
/// The prefix of a line of the log.
const LOG: &str = "  ";

/// The number of log lines that an error shows.
const LAST: usize = 20;

/// A script that is invalid or fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptError {
    pub file: String,
    /// The line number, starting at 1.
    pub line: usize,
    pub what: String,
    /// The last lines of output before the error.
    pub log: Vec<String>,
}

impl fmt::Display for ScriptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file, self.line, self.what)?;
        self.log.iter().try_for_each(|line| write!(f, "\n  {line}"))
    }
}

impl std::error::Error for ScriptError {}

/// Runs a script, and returns it with up-to-date logs.
///
/// # Errors
/// The first line that is invalid or fails, or a violation, including one in the final comparison
/// of the replicas.
pub fn retell(file: &str, script: &str) -> Result<String, ScriptError> {
    let error = |line, what, told: &str, stage: &mut Option<Stage>| {
        let mut log: Vec<_> = told.lines().map(|line| line.trim_start().to_string()).collect();
        log.extend(stage.as_mut().map_or(Vec::new(), Stage::log));
        log.drain(..log.len().saturating_sub(LAST));
        ScriptError { file: file.into(), line, what, log }
    };
    let mut stage = None;
    let mut told = String::new();
    let mut last = 0;
    for (number, line) in (1..).zip(script.lines()) {
        if line.starts_with(LOG) && last > 0 {
            continue;
        }
        told.push_str(line);
        told.push('\n');
        let Some(commands) = line.strip_prefix(COMMAND) else { continue };
        last = number;
        let played = play(&mut stage, commands);
        let lines = played.map_err(|what| error(number, what, &told, &mut stage))?;
        for line in lines {
            told.push_str(LOG);
            told.push_str(line.trim_end());
            told.push('\n');
        }
    }
    let ended = match &mut stage {
        Some(stage) => unwinding(|| stage.end()),
        None => Err("nothing happens in this script".into()),
    };
    match ended {
        Ok(()) => Ok(told),
        Err(what) => Err(error(last.max(1), format!("at the end: {what}"), &told, &mut stage)),
    }
}

fn play(stage: &mut Option<Stage>, commands: &str) -> Result<Vec<String>, String> {
    let (commands, quietly) = match commands.strip_prefix(QUIETLY) {
        Some(commands) => (commands, true),
        None => (commands, false),
    };
    let mut lines = Vec::new();
    for act in language::read(commands)? {
        match (&mut *stage, act) {
            (None, language::Act::Cluster(plan)) => {
                let stage = stage.insert(Stage::new(&plan));
                lines.extend(stage.log());
                if let Some(leader) = plan.leader {
                    unwinding(|| stage.elect(leader))?;
                    lines.extend(stage.outcome());
                }
            }
            (Some(_), language::Act::Cluster(_)) => {
                return Err("cluster: there is one already".into());
            }
            (None, _) => return Err("found no cluster yet, expected the command cluster".into()),
            (Some(stage), act) => lines.extend(unwinding(|| stage.perform(act))?),
        }
    }
    if let Some(stage) = stage {
        lines.extend(stage.log());
        stage.sound()?;
    }
    if quietly {
        lines.clear();
    }
    Ok(lines)
}

/// Turns a panic in the core or the simulator into an error, so that it is reported with its line.
fn unwinding<T>(play: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(play)).unwrap_or_else(|panic| Err(wording::panic(&*panic)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCRIPT: &str = "# A title\n\nProse,\n  indented too.\n\n> cluster 3\n> campaign n1; deliver\n\
                          > publish n1 \"a\"; deliver\n  an old log\n\nMore prose.\n\n> expect kept \"a\"\n";

    #[test]
    fn a_script_keeps_its_prose_and_gets_new_logs() {
        let told = retell("x", SCRIPT).unwrap();
        assert!(
            told.starts_with("# A title\n\nProse,\n  indented too.\n\n> cluster 3\n     0.000 n1")
        );
        assert!(
            told.contains("gives its vote in term 1") && !told.contains("an old log"),
            "{told}"
        );
        assert!(told.contains("commits 2") && told.contains("committed as 2"), "{told}");
        assert!(told.ends_with("\n\nMore prose.\n\n> expect kept \"a\"\n"));
        // The logs are not part of the script, so a second run gives the same text.
        assert_eq!(retell("x", &told).unwrap(), told);
    }

    #[test]
    fn an_error_names_the_file_and_the_line() {
        for (script, error) in [
            ("A title.\n", "x:1: at the end: nothing happens in this script"),
            ("> deliver\n", "x:1: found no cluster yet, expected the command cluster"),
            ("A\n> cluster 3\n> dance\n", "x:3: unknown command \"dance\""),
            ("> cluster 3\n> crash n4\n", "x:2: there is no n4: the cluster has 3 machines"),
            ("> cluster 3\n> restart n1\n", "x:2: n1 runs already"),
            ("> cluster 3\n> expect leader n1\n", "x:2: expected the leader n1, but found none"),
        ] {
            let found = retell("x", script).unwrap_err().to_string();
            assert_eq!(found.lines().next(), Some(error), "{found}");
        }
    }
}
