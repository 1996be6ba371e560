//! Former members may erase a group only when a majority of its members has every record
//! that was committed before the current membership. Later records are on a quorum of these members
//! anyway. The check is made at that decision, because further members may be added before each
//! server learns of it.

use jetwake::ids::GroupId;

use crate::disk::Disk;
use crate::ledger::Ledger;
use crate::network::Machine;

/// Checks the remaining members when former ones must erase their replicas.
pub(crate) fn check(
    group: GroupId,
    members: &[Machine],
    (ledger, disks): (&Ledger, &[Disk]),
) -> Result<(), String> {
    let Some(known) = ledger.group(group) else { return Ok(()) };
    let change = known.last_change();
    let has_all = |member: &&Machine| {
        let disk = &disks[member.0];
        let begins = disk.log(group).map(|log| log.base()).unwrap_or_default();
        // The records that its store has not applied must still be in its log.
        let mark = disk.store(group).and_then(|store| store.mark());
        let stored = mark.filter(|mark| !mark.only_added).map(|mark| mark.applied);
        let is_stream =
            disks.iter().any(|disk| disk.store(group).is_some_and(|s| s.mark().is_some()));
        let joins = !is_stream || stored.unwrap_or_default() >= begins;
        joins && known.durable_through(**member) >= change
    };
    let have = members.iter().filter(has_all).count();
    if have > members.len() / 2 {
        return Ok(());
    }
    let count = members.len();
    Err(format!("{group} erases replicas, but only {have} of {count} members are up to date"))
}

#[cfg(test)]
mod tests {
    use crate::checkers::stage::{Stage, append, record};
    use crate::network::Machine;

    #[test]
    fn replicas_are_needed_until_a_majority_of_members_is_up_to_date() {
        let mut stage = Stage::new();
        let first = append(1, &record(1, 0, 0, b"one"));
        stage.write(0, &first);
        stage.write(1, &first);
        stage.apply(0, 1, 1);
        let members = [Machine(1), Machine(2)];
        assert!(stage.lets_go(&members).unwrap_err().contains("1 of 2 members"));
        assert_eq!(stage.lets_go(&members[..1]), Ok(()));
        stage.write(2, &first);
        assert_eq!(stage.lets_go(&members), Ok(()));
    }
}
