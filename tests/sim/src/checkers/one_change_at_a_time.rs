//! A leader proposes a membership change only after the previous one is committed. Two at once
//! could create two disjoint majorities.

use jetwake::ids::{GroupId, Index};

use super::{Rule, Scene, Seen, Sight};
use crate::ledger;
use crate::network::Machine;

#[derive(Debug)]
pub(super) struct OneChangeAtATime;

impl Rule for OneChangeAtATime {
    const NAME: &str = "one change of the members at a time";
    const SIGHTS: &[Sight] = &[Sight::Writes];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) -> Result<(), String> {
        let Some((group, index, record)) = seen.append() else { return Ok(()) };
        let read = ledger::read(record).filter(|(_, entry)| entry.changes_members());
        let Some((_, entry)) = read else { return Ok(()) };
        match change_between(machine, group, (entry.commit, index), scene) {
            None => Ok(()),
            Some(open) => Err(format!(
                "record {index} of {group} changes the members while {open} may not be committed"
            )),
        }
    }
}

/// Finds a membership change strictly between two indexes of a machine's log.
fn change_between(
    machine: Machine,
    group: GroupId,
    (after, before): (Index, Index),
    scene: &Scene<'_>,
) -> Option<Index> {
    let log = scene.disks[machine.0].log(group)?;
    let changes = |index: &Index| {
        let read = log.record(*index).and_then(ledger::read);
        read.is_some_and(|(_, entry)| entry.changes_members())
    };
    (after.next().get()..before.get()).map(Index::new).find(changes)
}

#[cfg(test)]
mod tests {
    use super::super::stage::{Stage, append, record, removal};
    use super::*;

    #[test]
    fn a_change_before_the_last_one_is_committed_is_found() {
        let (mut stage, mut checker) = (Stage::new(), OneChangeAtATime);
        let first = append(1, &removal(1, 1, 0, "n2"));
        assert_eq!(stage.commanded(&mut checker, 0, &first), Ok(()));
        stage.write(0, &first);
        stage.write(0, &append(2, &record(1, 1, 1, b"two")));
        let second = |commit| append(3, &removal(1, 3, commit, "n3"));
        assert!(stage.commanded(&mut checker, 0, &second(0)).is_err());
        assert_eq!(stage.commanded(&mut checker, 0, &second(1)), Ok(()));
    }
}
