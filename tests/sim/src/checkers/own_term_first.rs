//! A leader commits a record of an earlier term only after one of its own term is durable on a
//! quorum, unless the record was already committed (figure 8 of the Raft paper).

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::command::Command;
use jetwake::ids::{GroupId, Index, Term};

use super::roles::Roles;
use super::{Rule, Scene, Seen, Sight};
use crate::ledger;
use crate::network::Machine;

#[derive(Debug, Default)]
pub(super) struct OwnTermFirst {
    roles: Roles,
    /// For each group, the commit index that leaders announced in each term. Both ascend.
    announced: BTreeMap<GroupId, Vec<(Term, Index)>>,
}

impl Rule for OwnTermFirst {
    const NAME: &str = "a record of a leader's own term is committed first";
    const SIGHTS: &[Sight] = &[Sight::Reports, Sight::Sends, Sight::Applies];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) -> Result<(), String> {
        self.roles.learn(machine, seen, scene);
        // A heartbeat that only announces a commit may have no reply subject.
        if let Seen::Commanded(Command::Send { subject, reply, payload, .. }) = seen
            && let Some(group) = match reply {
                Some(reply) => scene.inboxes.of_entries(reply),
                None => scene.inboxes.of_append_subject(subject),
            }
        {
            self.note_commit(group, payload);
        }
        seen.apply().map_or(Ok(()), |(group, through)| self.applies(machine, group, through, scene))
    }
}

impl OwnTermFirst {
    /// Notes the term and the commit index of an append entry.
    fn note_commit(&mut self, group: GroupId, payload: &Bytes) {
        let number = |at: usize| {
            payload.get(at..at + 8)?.first_chunk::<8>().map(|bytes| u64::from_le_bytes(*bytes))
        };
        let (Some(term), Some(commit)) = (number(8), number(16)) else { return };
        let (term, commit) = (Term::new(term), Index::new(commit));
        let announced = self.announced.entry(group).or_default();
        match announced.last_mut() {
            Some((last, known)) if term <= *last => {
                if term == *last {
                    *known = commit.max(*known);
                } else if let Some((_, known)) =
                    announced.iter_mut().find(|(known, _)| *known >= term)
                {
                    // The sender is a deposed leader.
                    *known = commit.max(*known);
                }
            }
            _ => announced.push((term, commit)),
        }
    }

    fn committed_before(&self, group: GroupId, term: Term) -> Index {
        let announced = self.announced.get(&group).into_iter().flatten();
        let earlier = announced.take_while(|(announced, _)| *announced < term);
        earlier.map(|(_, commit)| *commit).max().unwrap_or_default()
    }

    fn applies(
        &self,
        machine: Machine,
        group: GroupId,
        through: Index,
        scene: &Scene<'_>,
    ) -> Result<(), String> {
        let Some(term) = self.roles.leads(machine, group, scene) else { return Ok(()) };
        let Some((known, log)) = scene.log(machine, group) else { return Ok(()) };
        if through <= known.committed_through() || through <= log.base() {
            return Ok(());
        }
        // A sole member announces no commit index, and no other member can lead.
        let voters = known.voters_at(log.last(), log.digest(log.last()));
        if voters.is_some_and(|voters| voters.quorum() == 1) {
            return Ok(());
        }
        let own = |index: &u64| {
            let record = log.record(Index::new(*index)).and_then(ledger::read);
            record.is_some_and(|(digest, record)| {
                record.term == term && known.has_quorum(Index::new(*index), digest).is_ok()
            })
        };
        if (through.get()..=log.last().get()).any(|index| own(&index))
            || through <= self.committed_before(group, term)
        {
            return Ok(());
        }
        Err(format!(
            "{machine} leads {group} in term {term} and applies {through}, which is of an older term"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::stage::{Stage, append, leads, record, send_record, store_mark};

    #[test]
    fn an_older_term_is_not_committed_by_itself() {
        let mut stage = Stage::new();
        let mut checker = OwnTermFirst::default();
        let old = append(1, &record(1, 0, 0, b"old"));
        (0..2).for_each(|machine| stage.write(machine, &old));
        stage.commanded(&mut checker, 0, &leads(2)).unwrap();
        assert!(stage.commanded(&mut checker, 0, &store_mark(1)).is_err());
        let own = append(2, &record(2, 1, 1, b"own"));
        stage.write(0, &own);
        assert!(stage.commanded(&mut checker, 0, &store_mark(1)).is_err());
        stage.write(1, &own);
        assert_eq!(stage.commanded(&mut checker, 0, &store_mark(1)), Ok(()));
    }

    #[test]
    fn a_record_that_an_earlier_leader_committed_may_be_applied() {
        [true, false].into_iter().for_each(applies_after_an_announcement);
    }

    fn applies_after_an_announcement(has_reply: bool) {
        let mut stage = Stage::new();
        let mut checker = OwnTermFirst::default();
        let (old, inbox) = (record(1, 0, 0, b"old"), "$NRG.R.leader");
        stage.write(0, &append(1, &old));
        stage.commanded(&mut checker, 0, &leads(2)).unwrap();
        assert!(stage.commanded(&mut checker, 0, &store_mark(1)).is_err());
        let mut beat = record(1, 1, 1, b"next").to_vec();
        beat[16] = 1;
        let mut beat = send_record(&beat.into(), inbox);
        if let Command::Send { reply, .. } = &mut beat {
            reply.take_if(|_| !has_reply);
        }
        stage.send(1, &beat);
        stage.commanded(&mut checker, 1, &beat).unwrap();
        assert_eq!(stage.commanded(&mut checker, 0, &store_mark(1)), Ok(()));
    }
}
