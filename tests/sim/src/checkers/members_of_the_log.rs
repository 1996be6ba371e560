//! A node's members are those in its log, and a snapshot's are those after the last record that it
//! covers. Neither includes a change that was rolled back or that comes later.

use jetwake::command::{Command, LogChange};
use jetwake::ids::{GroupId, Index, PeerId};

use super::{Rule, Scene, Seen, Sight};
use crate::membership::Voters;
use crate::network::Machine;
use crate::records;

#[derive(Debug)]
pub(super) struct MembersOfTheLog;

impl Rule for MembersOfTheLog {
    const NAME: &str = "the log names the members";
    const SIGHTS: &[Sight] = &[Sight::Stands, Sight::Writes];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) -> Result<(), String> {
        let (group, index, found, what) = match seen {
            Seen::Stands { group, status } if status.role.is_some() => {
                let found = voters(&status.members, scene);
                (*group, status.last.index, found, "counts")
            }
            Seen::Commanded(Command::Write {
                group,
                change: LogChange::Snapshot { index, file, .. },
                ..
            }) => {
                let state = records::peer_state_of_snapshot(file);
                let Some(found) = state.as_ref().and_then(Voters::of_peer_state) else {
                    return Ok(());
                };
                (*group, *index, found, "has a snapshot with")
            }
            _ => return Ok(()),
        };
        let expected = named(machine, group, index, scene);
        if expected.is_none_or(|expected| expected.are_those_of(found)) {
            return Ok(());
        }
        Err(format!("{machine} {what} other members of {group} than those after record {index}"))
    }
}

fn voters(members: &[PeerId], scene: &Scene<'_>) -> Voters {
    let machines = scene.peers.iter().zip((0..).map(Machine));
    Voters::of(machines.filter(|(peer, _)| members.contains(peer)).map(|(_, machine)| machine))
}

/// The members after a record of a machine's log, or after the committed record if that is
/// compacted. Before the first record they come from the configuration, which may differ for a
/// member that joins later.
fn named(machine: Machine, group: GroupId, index: Index, scene: &Scene<'_>) -> Option<Voters> {
    let (known, log) = scene.log(machine, group).filter(|_| index > Index::ZERO)?;
    // A log whose snapshot is lost does not show the members.
    if log.is_impaired() && log.snapshot_index() < log.base() {
        return None;
    }
    let committed = || known.committed(index).and_then(|digest| known.record(index, digest));
    match log.record(index) {
        None => committed().map(|record| record.voters),
        Some(_) => known.voters_at(index, log.digest(index)),
    }
}

#[cfg(test)]
mod tests {
    use jetwake::command::Role;
    use jetwake::status::Status;

    use super::super::stage::{Stage, append, record, removal, snapshot_with, truncate};
    use super::*;

    fn with(last: u64, members: &[&str]) -> Status {
        let members = members.iter().map(|name| PeerId::from_name(name)).collect();
        let mut status = Status::default();
        (status.role, status.last.index) = (Some(Role::Follower), Index::new(last));
        status.members = members;
        status
    }

    #[test]
    fn a_truncated_membership_change_does_not_count() {
        let (mut stage, mut checker) = (Stage::new(), MembersOfTheLog);
        stage.write(0, &append(1, &record(1, 0, 0, b"one")));
        stage.write(0, &append(2, &removal(0, 2, 0, "n2")));
        assert_eq!(stage.stands(&mut checker, 0, &with(2, &["n1", "n3"])), Ok(()));
        assert!(stage.stands(&mut checker, 0, &with(2, &["n1", "n2", "n3"])).is_err());
        stage.write(0, &truncate(1));
        assert!(stage.stands(&mut checker, 0, &with(1, &["n1", "n3"])).is_err());
        assert_eq!(stage.stands(&mut checker, 0, &with(1, &["n1", "n2", "n3"])), Ok(()));
    }

    #[test]
    fn a_snapshot_has_the_members_of_its_own_record() {
        let (mut stage, mut checker) = (Stage::new(), MembersOfTheLog);
        stage.write(0, &append(1, &record(1, 0, 0, b"one")));
        stage.write(0, &append(2, &removal(0, 2, 0, "n2")));
        let [before, after] = [&["n1", "n2", "n3"][..], &["n1", "n3"]];
        for (index, members, right) in
            [(1, before, true), (1, after, false), (2, before, false), (2, after, true)]
        {
            let found = stage.commanded(&mut checker, 0, &snapshot_with(index, members));
            assert_eq!(found.is_ok(), right, "{index}: {members:?}");
        }
    }
}
