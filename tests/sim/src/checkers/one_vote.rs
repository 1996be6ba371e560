//! A member casts at most one vote in a term, even across restarts. A vote is on disk before it is
//! sent, and a leader's own vote before it leads.

use std::collections::BTreeMap;

use jetwake::command::{Command, LogChange};
use jetwake::event::RecoveryStatus;
use jetwake::ids::{GroupId, PeerId, Term};

use super::{Rule, Scene, Seen, Sight};
use crate::network::Machine;
use crate::records;

/// Every vote that has been durable.
#[derive(Debug, Default)]
pub(super) struct OneVote {
    votes: BTreeMap<(Machine, GroupId, Term), PeerId>,
}

impl Rule for OneVote {
    const NAME: &str = "one vote a term";
    const SIGHTS: &[Sight] = &[Sight::Durable, Sight::Answers, Sight::Reports, Sight::Others];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) -> Result<(), String> {
        if let Some((group, term)) = seen.election() {
            return self.granted(machine, group, term, scene.peers[machine.0]);
        }
        match seen {
            Seen::Durable { group, change: LogChange::TermAndVote(written) } => {
                let Some(vote) = written.vote else { return Ok(()) };
                // A member that lost its votes writes one for itself to block the term. That vote
                // is never counted.
                if vote == scene.peers[machine.0] {
                    self.votes.entry((machine, *group, written.term)).or_insert(vote);
                    return Ok(());
                }
                self.vote(machine, *group, written.term, vote)
            }
            // An impaired member is no longer a candidate, so its votes for itself no longer count.
            Seen::Durable { group, change: LogChange::Standing(RecoveryStatus::Impaired(_)) } => {
                let own = scene.peers[machine.0];
                let of_it = |key: &(Machine, GroupId, Term)| key.0 == machine && key.1 == *group;
                self.votes.retain(|key, vote| !(of_it(key) && *vote == own));
                Ok(())
            }
            // An erased replica loses its votes, and is a new member if it returns.
            Seen::Commanded(Command::EraseGroup(name)) => {
                let group = scene.inboxes.group(name);
                self.votes.retain(|key, _| key.0 != machine || Some(key.1) != group);
                Ok(())
            }
            Seen::Commanded(Command::Send { subject, payload, .. }) => {
                let Some((group, candidate)) = scene.inboxes.of_votes(subject) else {
                    return Ok(());
                };
                match records::vote_response(payload) {
                    Some(response) if response.granted => {
                        let peer = scene.peers[candidate.0];
                        self.granted(machine, group, response.term, peer)
                    }
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}

impl OneVote {
    fn vote(
        &mut self,
        machine: Machine,
        group: GroupId,
        term: Term,
        vote: PeerId,
    ) -> Result<(), String> {
        let before = *self.votes.entry((machine, group, term)).or_insert(vote);
        if before == vote {
            return Ok(());
        }
        Err(format!("{machine} votes for {vote} in term {term} of {group}, and had for {before}"))
    }

    fn granted(
        &self,
        machine: Machine,
        group: GroupId,
        term: Term,
        vote: PeerId,
    ) -> Result<(), String> {
        let durable = self.votes.get(&(machine, group, term));
        if durable == Some(&vote) {
            return Ok(());
        }
        let durable = durable.map_or("no vote".into(), |vote| format!("a vote for {vote}"));
        Err(format!(
            "{machine} gives its vote of term {term} of {group} to {vote}, but has {durable} on disk"
        ))
    }
}

#[cfg(test)]
mod tests {
    use jetwake::event::{Impairment, Loss};

    use super::super::stage::{GROUP, Stage, leads, vote, vote_request, vote_response};
    use super::*;

    #[test]
    fn a_second_vote_and_an_unwritten_vote_are_found() {
        let mut stage = Stage::new();
        let mut checker = OneVote::default();
        stage.send(0, &vote_request(1, "$NRG.R.zero"));
        let granted = vote_response(1, "$NRG.R.zero");
        assert!(stage.commanded(&mut checker, 1, &granted).is_err());
        stage.durable(&mut checker, 1, &vote(1, "n1")).unwrap();
        assert_eq!(stage.commanded(&mut checker, 1, &granted), Ok(()));
        let second = stage.durable(&mut checker, 1, &vote(1, "n3"));
        assert!(second.unwrap_err().contains("and had for"), "{GROUP}");
        assert!(stage.commanded(&mut checker, 0, &leads(1)).is_err());
        stage.durable(&mut checker, 0, &vote(1, "n1")).unwrap();
        assert_eq!(stage.commanded(&mut checker, 0, &leads(1)), Ok(()));
    }

    #[test]
    fn an_impaired_member_is_bound_only_by_its_votes_for_others() {
        let mut stage = Stage::new();
        let mut checker = OneVote::default();
        stage.durable(&mut checker, 1, &vote(1, "n2")).unwrap();
        stage.durable(&mut checker, 1, &vote(2, "n1")).unwrap();
        let impairment = Impairment { lost: Loss::Votes, found: Vec::new() };
        let lost = LogChange::Standing(RecoveryStatus::Impaired(impairment));
        stage.durable(&mut checker, 1, &lost).unwrap();
        assert_eq!(stage.durable(&mut checker, 1, &vote(1, "n1")), Ok(()));
        assert!(stage.durable(&mut checker, 1, &vote(2, "n3")).is_err());
    }
}
