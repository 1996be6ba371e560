//! A leader has the votes of a majority of the members according to its own log.

use std::collections::BTreeMap;

use jetwake::command::Command;
use jetwake::ids::{GroupId, Term};

use super::{Rule, Scene, Seen, Sight};
use crate::membership::Voters;
use crate::network::Machine;
use crate::records;

#[derive(Debug, Default)]
pub(super) struct ElectedByMembers {
    /// For each candidate and term, a bit for every machine that granted its vote.
    votes: BTreeMap<(GroupId, Machine, Term), u64>,
}

impl Rule for ElectedByMembers {
    const NAME: &str = "a majority of the members elects a leader";
    const SIGHTS: &[Sight] = &[Sight::Answers, Sight::Reports];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) -> Result<(), String> {
        if let Seen::Commanded(Command::Send { subject, payload, .. }) = seen
            && let Some((group, candidate)) = scene.inboxes.of_votes(subject)
            && let Some(response) = records::vote_response(payload).filter(|it| it.granted)
        {
            *self.votes.entry((group, candidate, response.term)).or_default() |= 1 << machine.0;
        }
        let Some((group, term)) = seen.election() else { return Ok(()) };
        let Some(members) = members_of(machine, group, scene) else { return Ok(()) };
        let given = self.votes.get(&(group, machine, term)).copied().unwrap_or_default();
        let votes = given | 1 << machine.0;
        let counted = (0..64).map(Machine);
        let counted =
            counted.filter(|voter| votes >> voter.0 & 1 == 1 && members.contains(*voter)).count();
        if counted >= members.quorum() {
            return Ok(());
        }
        Err(format!(
            "{machine} leads {group} in term {term} with {counted} votes of members, {} are needed",
            members.quorum()
        ))
    }
}

/// The members after the last record of a machine's log.
fn members_of(machine: Machine, group: GroupId, scene: &Scene<'_>) -> Option<Voters> {
    let known = scene.ledger.group(group)?;
    let Some(log) = scene.disks[machine.0].log(group) else { return Some(known.founders()) };
    known.voters_at(log.last(), log.digest(log.last()))
}

#[cfg(test)]
mod tests {
    use super::super::stage::{Stage, append, leads, removal, vote_request, vote_response};
    use super::*;

    #[test]
    fn a_leader_without_a_majority_is_found() {
        let mut stage = Stage::new();
        let mut checker = ElectedByMembers::default();
        stage.send(0, &vote_request(4, "$NRG.R.asksvote"));
        assert!(stage.commanded(&mut checker, 0, &leads(4)).is_err(), "it has only its own vote");
        let granted = vote_response(4, "$NRG.R.asksvote");
        assert_eq!(stage.commanded(&mut checker, 1, &granted), Ok(()));
        assert_eq!(stage.commanded(&mut checker, 0, &leads(4)), Ok(()));
        assert!(stage.commanded(&mut checker, 0, &leads(5)).is_err(), "votes are of one term");
    }

    #[test]
    fn votes_of_removed_members_do_not_count() {
        let mut stage = Stage::new();
        let mut checker = ElectedByMembers::default();
        // The log removes the second machine, so both remaining members must vote.
        stage.write(0, &append(1, &removal(0, 1, 0, "n2")));
        stage.send(0, &vote_request(4, "$NRG.R.asksvote"));
        let granted = vote_response(4, "$NRG.R.asksvote");
        assert_eq!(stage.commanded(&mut checker, 1, &granted), Ok(()));
        let found = stage.commanded(&mut checker, 0, &leads(4));
        assert!(found.unwrap_err().contains("1 votes of members, 2 are needed"));
        assert_eq!(stage.commanded(&mut checker, 2, &granted), Ok(()));
        assert_eq!(stage.commanded(&mut checker, 0, &leads(4)), Ok(()));
    }
}
