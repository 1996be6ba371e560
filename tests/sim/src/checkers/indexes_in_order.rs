//! The applied index is at most the commit index, which is at most the last index. While a process
//! runs, its applied index, commit index and term never decrease.

use std::collections::BTreeMap;

use jetwake::command::{Command, LogChange, Role};
use jetwake::event::RecoveryStatus;
use jetwake::ids::{GroupId, Index, Term};

use super::{Rule, Scene, Seen, Sight};
use crate::network::Machine;

/// The last status of each group in each process.
#[derive(Debug, Default)]
pub(super) struct IndexesInOrder {
    stands: BTreeMap<(Machine, GroupId), (u32, Indexes)>,
}

#[derive(Clone, Copy, Debug)]
struct Indexes {
    /// A candidate without support may return to the term of a leader that contacts it.
    asks_for_votes: bool,
    term: Term,
    applied: Index,
    commit: Index,
}

impl Rule for IndexesInOrder {
    const NAME: &str = "applied is committed, and committed is in the log";
    const SIGHTS: &[Sight] = &[Sight::Started, Sight::Writes, Sight::Stands];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) -> Result<(), String> {
        // A group that was erased and assigned again starts over.
        if let Seen::Started { group } = seen {
            self.stands.remove(&(machine, *group));
        }
        // So does an impaired member that discards a log without a snapshot.
        if let Seen::Commanded(Command::Write {
            group,
            change: LogChange::Reset { last: Index::ZERO },
            ..
        }) = seen
            && scene.disks[machine.0].log(*group).is_some_and(|log| log.is_impaired())
            && let Some((_, before)) = self.stands.get_mut(&(machine, *group))
        {
            (before.applied, before.commit) = (Index::ZERO, Index::ZERO);
        }
        // A member that finds a corrupt record may discard the committed ones that it has not applied.
        if let Seen::Commanded(Command::Write { group, change, .. }) = seen
            && matches!(change, LogChange::Standing(RecoveryStatus::Impaired(_)))
            && let Some((_, before)) = self.stands.get_mut(&(machine, *group))
        {
            before.commit = before.applied;
        }
        let Seen::Stands { group, status } = seen else { return Ok(()) };
        // A group that is opening or has halted guarantees nothing.
        if status.role.is_none() {
            return Ok(());
        }
        let (applied, commit, last) = (status.applied, status.commit, status.last.index);
        if applied > commit || commit > last || status.durable > last {
            let durable = status.durable;
            return Err(format!(
                "{machine} {group} has applied {applied} and committed {commit}, with a log that \
                 ends at {last} and is on disk through {durable}"
            ));
        }
        let asks_for_votes = status.role == Some(Role::Candidate);
        let now = Indexes { asks_for_votes, term: status.term, applied, commit };
        let incarnation = scene.incarnations[machine.0];
        let before = self.stands.insert((machine, *group), (incarnation, now));
        match before {
            Some((same, before))
                if same == incarnation
                    && (before.term > now.term && !before.asks_for_votes
                        || before.applied > now.applied
                        || before.commit > now.commit) =>
            {
                Err(format!("{machine} {group} went back from {before:?} to {now:?}"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::stage::Stage;
    use super::*;
    use jetwake::status::{Position, Status};

    fn status(term: u64, applied: u64, commit: u64, last: u64) -> Status {
        let mut status = Status::default();
        status.role = Some(Role::Follower);
        status.term = Term::new(term);
        status.applied = Index::new(applied);
        status.commit = Index::new(commit);
        status.last = Position { index: Index::new(last), term: Term::new(term) };
        status
    }

    #[test]
    fn finds_inconsistent_and_decreasing_indexes() {
        let mut stage = Stage::new();
        let mut checker = IndexesInOrder::default();
        assert_eq!(stage.stands(&mut checker, 0, &status(2, 3, 4, 5)), Ok(()));
        for bad in [status(2, 5, 4, 6), status(2, 3, 6, 5), status(1, 3, 4, 5)] {
            assert!(stage.stands(&mut checker, 0, &bad).is_err(), "{bad:?}");
            assert_eq!(
                stage.stands(&mut IndexesInOrder::default(), 0, &status(2, 3, 4, 5)),
                Ok(())
            );
        }
        let mut checker = IndexesInOrder::default();
        stage.stands(&mut checker, 0, &status(2, 3, 4, 5)).expect("in order");
        let found = stage.stands(&mut checker, 0, &status(2, 3, 3, 5));
        assert!(found.unwrap_err().contains("went back"));
        stage.incarnations[0] += 1;
        assert_eq!(stage.stands(&mut checker, 0, &status(2, 0, 1, 5)), Ok(()));
    }
}
