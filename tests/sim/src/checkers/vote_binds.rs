//! A member that has voted for another acknowledges no further record to the leader of an earlier
//! term, which could otherwise commit a record that the new leader does not have.

use std::collections::BTreeMap;

use jetwake::command::{Command, Destination, LogChange};
use jetwake::ids::{GroupId, Index, Term};

use super::roles::Roles;
use super::{Rule, Scene, Seen, Sight};
use crate::log::Log;
use crate::network::Machine;
use crate::records;

#[derive(Debug, Default)]
pub(super) struct VoteBinds {
    roles: Roles,
    given: BTreeMap<(Machine, GroupId), Vote>,
    /// The term of the last vote that became durable.
    durable: BTreeMap<(Machine, GroupId), Term>,
}

/// A vote for another member.
#[derive(Clone, Copy, Debug)]
struct Vote {
    term: Term,
    /// The last index at the time of the vote. The candidate's log is at least as up to date.
    last: Index,
}

impl Rule for VoteBinds {
    const NAME: &str = "a vote binds";
    const SIGHTS: &[Sight] =
        &[Sight::Reports, Sight::Durable, Sight::Started, Sight::Writes, Sight::Answers];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) -> Result<(), String> {
        self.roles.learn(machine, seen, scene);
        match seen {
            Seen::Durable { group, change: LogChange::TermAndVote(written) } => {
                self.durable.insert((machine, *group), written.term);
                Ok(())
            }
            // A vote that a crash kept from the disk was never sent.
            Seen::Started { group } => {
                let durable = self.durable.get(&(machine, *group)).copied().unwrap_or(Term::ZERO);
                if self.given.get(&(machine, *group)).is_some_and(|given| given.term > durable) {
                    self.given.remove(&(machine, *group));
                }
                Ok(())
            }
            Seen::Commanded(Command::Write {
                group,
                change: LogChange::TermAndVote(written),
                ..
            }) => {
                if written.vote.is_some_and(|vote| vote != scene.peers[machine.0]) {
                    let last = scene.disks[machine.0].log(*group).map_or(Index::ZERO, Log::last);
                    self.given.insert((machine, *group), Vote { term: written.term, last });
                } else {
                    // A candidate may return to the leader of an earlier term.
                    self.given.remove(&(machine, *group));
                }
                Ok(())
            }
            Seen::Commanded(Command::Send {
                to: Destination::Peers(to), subject, payload, ..
            }) => {
                let Some(group) = scene.inboxes.of_entries(subject) else { return Ok(()) };
                let (Some(given), Some(response)) =
                    (self.given.get(&(machine, group)), records::append_response(payload))
                else {
                    return Ok(());
                };
                if !response.success || response.index <= given.last {
                    return Ok(());
                }
                let leader = |peer| scene.peers.iter().position(|known| known == peer);
                let led = to.iter().filter_map(leader).map(Machine);
                let led = led.filter_map(|leader| self.roles.leads(leader, group, scene)).max();
                match led {
                    Some(led) if led < given.term => Err(format!(
                        "{machine} acknowledges {} of {group} to the leader of term {led}, and has \
                         voted in term {}",
                        response.index, given.term
                    )),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::stage::vote;
    use crate::checkers::stage::{Stage, append_response_to, leads, record, send_record, write};

    const INBOX: &str = "$NRG.R.leader";

    /// A stage on which n1 has sent a record in term 1, and an acknowledgement of that record.
    fn led_by_n1() -> (Stage, VoteBinds, Command) {
        let (mut stage, mut checker) = (Stage::new(), VoteBinds::default());
        stage.send(0, &send_record(&record(1, 0, 0, b"x"), INBOX));
        stage.commanded(&mut checker, 0, &leads(1)).unwrap();
        (stage, checker, append_response_to("n1", 1, 1, true, INBOX))
    }

    #[test]
    fn an_acknowledgement_to_an_older_leader_is_found() {
        let (mut stage, mut checker, ack) = led_by_n1();
        assert_eq!(stage.commanded(&mut checker, 1, &ack), Ok(()));
        stage.commanded(&mut checker, 1, &write(vote(2, "n3"))).unwrap();
        assert!(stage.commanded(&mut checker, 1, &ack).is_err());
        let refusal = append_response_to("n1", 1, 1, false, INBOX);
        assert_eq!(stage.commanded(&mut checker, 1, &refusal), Ok(()));
        stage.commanded(&mut checker, 1, &write(vote(3, "n2"))).unwrap();
        assert_eq!(stage.commanded(&mut checker, 1, &ack), Ok(()));
    }

    #[test]
    fn a_vote_lost_in_a_crash_is_not_binding() {
        let (mut stage, mut checker, ack) = led_by_n1();
        stage.commanded(&mut checker, 1, &write(vote(2, "n3"))).unwrap();
        stage.started(&mut checker, 1);
        assert_eq!(stage.commanded(&mut checker, 1, &ack), Ok(()));
        stage.commanded(&mut checker, 1, &write(vote(2, "n3"))).unwrap();
        stage.durable(&mut checker, 1, &vote(2, "n3")).unwrap();
        stage.started(&mut checker, 1);
        assert!(stage.commanded(&mut checker, 1, &ack).is_err());
    }
}
