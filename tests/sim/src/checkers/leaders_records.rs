//! A follower appends only records that its leader has.

use jetwake::ids::GroupId;

use super::roles::Roles;
use super::{Rule, Scene, Seen, Sight};
use crate::ledger;
use crate::network::Machine;

#[derive(Debug, Default)]
pub(super) struct LeadersRecords {
    roles: Roles,
}

impl Rule for LeadersRecords {
    const NAME: &str = "followers append what their leader has";
    const SIGHTS: &[Sight] = &[Sight::Reports, Sight::Writes];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) -> Result<(), String> {
        self.roles.learn(machine, seen, scene);
        let Some((group, index, record)) = seen.append() else { return Ok(()) };
        let Some(leader) = self.leader_of(machine, group, scene) else { return Ok(()) };
        let Some(log) = scene.disks[leader.0].log(group) else { return Ok(()) };
        if index <= log.base() {
            return Ok(());
        }
        if log.record(index).is_some() && log.digest(index) == ledger::digest_of(record) {
            return Ok(());
        }
        if index > log.last() {
            return Err(format!(
                "{machine} appends {index} of {group}, which {leader} does not have"
            ));
        }
        Err(format!("{machine} appends a record {index} of {group} that differs from {leader}'s"))
    }
}

impl LeadersRecords {
    /// The machine that a process follows, if it is still the leader of that term.
    fn leader_of(&self, machine: Machine, group: GroupId, scene: &Scene<'_>) -> Option<Machine> {
        let part = self.roles.of(machine, group, scene)?;
        let leader = scene.peers.iter().position(|peer| Some(*peer) == part.leader)?;
        let leader = Machine(leader);
        let leads = self.roles.leads(leader, group, scene) == Some(part.term);
        (leads && leader != machine).then_some(leader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::stage::{Stage, append, follows, leads, record};

    #[test]
    fn finds_a_record_that_the_leader_does_not_have() {
        let mut stage = Stage::new();
        let mut checker = LeadersRecords::default();
        let (one, two) = (record(1, 0, 0, b"one"), record(1, 0, 0, b"two"));
        stage.write(0, &append(1, &one));
        stage.commanded(&mut checker, 0, &leads(1)).unwrap();
        stage.commanded(&mut checker, 1, &follows(1, "n1")).unwrap();
        assert_eq!(stage.commanded(&mut checker, 1, &append(1, &one)), Ok(()));
        assert!(stage.commanded(&mut checker, 1, &append(1, &two)).is_err());
        assert!(stage.commanded(&mut checker, 1, &append(2, &record(1, 1, 1, b"x"))).is_err());
        stage.incarnations[0] += 1;
        assert_eq!(stage.commanded(&mut checker, 1, &append(1, &two)), Ok(()), "n1 is down");
    }
}
