//! An applied record is durable on a quorum, and is never removed from a log unless a snapshot
//! covers it.

use jetwake::command::{Command, LogChange};
use jetwake::event::StoreMark;
use jetwake::ids::{GroupId, Index};

use super::{Rule, Scene, Seen, Sight};
use crate::network::Machine;

#[derive(Debug)]
pub(super) struct CommittedStays;

impl Rule for CommittedStays {
    const NAME: &str = "committed records stay";
    const SIGHTS: &[Sight] = &[Sight::Applies, Sight::Writes];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) -> Result<(), String> {
        if let Some((group, through)) = seen.apply() {
            return applies(machine, group, through, scene);
        }
        let Seen::Commanded(Command::Write { group, change, .. }) = seen else { return Ok(()) };
        match change {
            LogChange::Truncate { last } => removes(machine, *group, *last, scene),
            LogChange::Reset { .. } => removes(machine, *group, Index::ZERO, scene),
            _ => Ok(()),
        }
    }
}

/// The last record that is at least partly applied.
pub(crate) fn touched(mark: &StoreMark) -> Index {
    match mark.entries {
        0 => mark.applied,
        _ => mark.applied.next(),
    }
}

fn applies(
    machine: Machine,
    group: GroupId,
    through: Index,
    scene: &Scene<'_>,
) -> Result<(), String> {
    let Some((known, log)) = scene.log(machine, group) else { return Ok(()) };
    // A snapshot covers the earlier records, which had nothing to apply.
    let first = known.committed_through().next().max(log.base().next().min(through));
    for index in first.get()..=through.get() {
        let index = Index::new(index);
        // An impaired member discards its log. A record that changed no message shows only in a later mark.
        let discarded = || {
            let mut records = known.records_at(index).iter().filter(|_| log.is_impaired());
            records.rfind(|it| known.has_quorum(index, it.digest).is_ok()).map(|it| it.digest)
        };
        let Some(digest) = log.digest(index).or_else(discarded) else {
            return Err(format!("{machine} applies {index} of {group}, which it does not have"));
        };
        if let Err((copies, quorum)) = known.has_quorum(index, digest) {
            return Err(format!(
                "{machine} applies {index} of {group}, which is on {copies} disks of {quorum}"
            ));
        }
    }
    let held = log.digest(through);
    match (known.committed(through), held) {
        (Some(committed), Some(held)) if committed != held => {
            Err(format!("{machine} applies another record {through} of {group} than others did"))
        }
        _ => Ok(()),
    }
}

fn removes(machine: Machine, group: GroupId, last: Index, scene: &Scene<'_>) -> Result<(), String> {
    let Some((known, log)) = scene.log(machine, group) else { return Ok(()) };
    // An impaired member counts in no quorum, and replaces its records by the leader's.
    if log.is_impaired() {
        return Ok(());
    }
    let from = last.max(log.base()).max(log.snapshot_index()).next();
    for index in from.get()..=known.committed_through().get().min(log.last().get()) {
        let index = Index::new(index);
        let held = log.digest(index);
        if held.is_some() && held == known.committed(index) {
            return Err(format!("{machine} removes the committed record {index} of {group}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use jetwake::event::{Impairment, Loss, RecoveryStatus};

    use super::super::stage::{
        Stage, append, record, reset, snapshot, store_mark, truncate, write,
    };
    use super::*;

    #[test]
    fn applying_without_a_quorum_is_found() {
        let mut stage = Stage::new();
        let command = append(1, &record(1, 0, 0, b"one"));
        stage.write(0, &command);
        let found = stage.commanded(&mut CommittedStays, 0, &store_mark(1));
        assert!(found.unwrap_err().contains("on 1 disks of 2"));
        stage.write(1, &command);
        assert_eq!(stage.commanded(&mut CommittedStays, 0, &store_mark(1)), Ok(()));
        let found = stage.commanded(&mut CommittedStays, 0, &store_mark(2));
        assert!(found.unwrap_err().contains("does not have"));
    }

    #[test]
    fn only_an_impaired_member_may_have_discarded_a_record_and_only_one_with_a_quorum() {
        let impaired =
            RecoveryStatus::Impaired(Impairment { lost: Loss::Everything, found: Vec::new() });
        for (holders, is_impaired, passes) in [(2, true, true), (2, false, false), (1, true, false)]
        {
            let mut stage = Stage::new();
            (0..holders).for_each(|at| stage.write(at, &append(1, &record(1, 0, 0, b"one"))));
            let status = if is_impaired { impaired.clone() } else { RecoveryStatus::Whole };
            stage.write(2, &write(LogChange::Standing(status)));
            let found = stage.commanded(&mut CommittedStays, 2, &store_mark(1));
            assert_eq!(found.is_ok(), passes, "{holders} holders: {found:?}");
        }
    }

    /// A member that got its lost messages from a peer further ahead must not seem to have applied
    /// a record that it does not have.
    #[test]
    fn a_store_that_only_adds_has_applied_nothing_more() {
        let applied = Index::new(10);
        let mark = |entries| StoreMark { applied, entries, ..StoreMark::default() };
        assert_eq!(touched(&mark(0)), applied);
        assert_eq!(touched(&mark(1)), applied.next());
        let only_added = StoreMark { only_added: true, ..mark(0) };
        assert_eq!(touched(&only_added), applied);
    }

    #[test]
    fn finds_the_removal_of_a_committed_record() {
        let mut stage = Stage::new();
        for machine in [0, 1] {
            stage.write(machine, &append(1, &record(1, 0, 0, b"one")));
            stage.write(machine, &append(2, &record(1, 1, 1, b"two")));
        }
        stage.apply(0, 1, 1);
        assert_eq!(stage.commanded(&mut CommittedStays, 1, &truncate(1)), Ok(()));
        assert!(stage.commanded(&mut CommittedStays, 1, &truncate(0)).is_err());
        assert!(stage.commanded(&mut CommittedStays, 1, &reset(0)).is_err());
        stage.write(1, &snapshot(1));
        assert_eq!(stage.commanded(&mut CommittedStays, 1, &reset(1)), Ok(()));
    }
}
