//! A member halts only because of its own disk. If a leader contradicts a committed record, or a
//! stream cannot apply one, the protocol has failed. No fault corrupts a page of a running node.
//! A member reports a rollback or a fork only if a restored disk justifies that.

use jetwake::command::{Command, Report};

use super::{Rule, Scene, Seen, Sight};
use crate::disk::READ_FAILURE;
use crate::network::Machine;

/// The prefixes of the reasons for a halt in those cases.
const PROTOCOL_FAILURES: [&str; 3] = ["a leader contradicts", "log record ", "a page of the index"];

#[derive(Debug)]
pub(super) struct HaltForCause;

impl Rule for HaltForCause {
    const NAME: &str = "committed records are never contradicted, and can be applied";
    const SIGHTS: &[Sight] = &[Sight::Reports];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, _: &Scene<'_>) -> Result<(), String> {
        if let Seen::Commanded(Command::Report { report: Report::Impaired(it), .. }) = seen
            && (it.is_of_fork() || it.is_of_rollback())
        {
            return Err(format!("{machine}: {it}"));
        }
        let Seen::Commanded(Command::Report { report: Report::StoodAside(why), .. }) = seen else {
            return Ok(());
        };
        let broken = PROTOCOL_FAILURES.iter().any(|words| why.starts_with(words));
        if broken && !why.contains(READ_FAILURE) {
            Err(format!("{machine}: {why}"))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::stage::{GROUP, Stage};

    #[test]
    fn only_a_disk_failure_justifies_a_halt() {
        let mut stage = Stage::new();
        let aside = |why: &str| Command::Report {
            group: Some(GROUP),
            report: Report::StoodAside(why.into()),
        };
        let disk = aside("a write failed: no space is left");
        assert_eq!(stage.commanded(&mut HaltForCause, 0, &disk), Ok(()));
        for why in [
            "a leader contradicts record 4, which is committed here",
            "log record 106, entry 0: proposed behind sequence 92, but the stream is at 91",
        ] {
            assert!(stage.commanded(&mut HaltForCause, 0, &aside(why)).is_err(), "{why}");
        }
    }
}
