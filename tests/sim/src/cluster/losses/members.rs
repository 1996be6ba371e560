//! Reads from the disks who a group's members are, and whether they can recover without an operator.

use jetwake::config::GroupKind;
use jetwake::ids::{GroupId, Index, Sequence, Term};

use super::{Cluster, Harm};
use crate::checkers::committed_stays::touched;
use crate::log::Log;
use crate::membership::Voters;
use crate::network::Machine;
use crate::records::INCARNATION_SHIFT;
use crate::{ledger, records};

/// The end of a log, and the members according to it.
pub(super) struct LogEnd {
    pub(super) term: Term,
    pub(super) index: Index,
    pub(super) voters: Voters,
    /// The commit index in the last record.
    commit: Index,
    /// The members as of that index.
    pub(super) committed: Voters,
}

impl Cluster {
    pub(super) fn log_end(&self, machine: Machine, group: GroupId) -> Option<LogEnd> {
        let (log, known) = (self.disks[machine.0].log(group)?, self.ledger.group(group)?);
        let of_snapshot = || {
            let snapshot = log.snapshot()?;
            let record =
                known.records_at(snapshot.index).iter().rfind(|it| it.term == snapshot.term);
            let stated =
                || Voters::of_peer_state(&records::peer_state_of_snapshot(&snapshot.file)?);
            let voters = record.map(|it| it.voters).or_else(stated)?;
            let (term, index) = (snapshot.term, snapshot.index);
            Some(LogEnd { term, index, voters, commit: index, committed: voters })
        };
        let Some((digest, last)) = log.record(log.last()).and_then(ledger::read) else {
            return of_snapshot();
        };
        let voters = known.voters_at(log.last(), Some(digest))?;
        let committed = known.voters_at(last.commit, log.digest(last.commit));
        let committed = committed.or_else(|| Some(of_snapshot()?.voters)).unwrap_or(voters);
        Some(LogEnd { term: last.term, index: log.last(), voters, commit: last.commit, committed })
    }

    /// The end of the most up-to-date log.
    pub(super) fn best_end(&self, group: GroupId) -> LogEnd {
        let ends = self.machines().into_iter().filter_map(|at| self.log_end(at, group));
        ends.max_by_key(|end| (end.term, end.index)).unwrap_or_else(|| {
            let voters = self.ledger.group(group).map(|it| it.founders()).unwrap_or_default();
            let index = Index::ZERO;
            LogEnd { term: Term::ZERO, index, voters, commit: index, committed: voters }
        })
    }

    /// The members according to the most up-to-date log.
    pub(in crate::cluster) fn voters(&self, group: GroupId) -> Voters {
        self.best_end(group).voters
    }

    /// Whether a member has all its votes and records, or the others have those that are corrupt.
    fn has_whole_log(&self, machine: Machine, group: GroupId, members: &[Machine]) -> bool {
        let Some(log) = self.disks[machine.0].log(group) else { return false };
        let has_copy = |index| {
            let unforked = members.iter().filter(|at| !self.is_marked_forked(**at, group));
            let mut logs = unforked.filter_map(|at| self.disks[at.0].log(group));
            // Only the next record identifies a corrupt one, and a member serves none after its own first.
            let serves = |other: &Log| {
                other.corrupt().all(|at| at > index) && other.digest(index) == log.digest(index)
            };
            index < log.last() && logs.any(serves)
        };
        // A slow disk may not have stored the impairment yet.
        self.disks[machine.0].says_whole(group)
            && !log.is_impaired()
            && log.has_all_files()
            && log.corrupt().all(has_copy)
    }

    /// Whether a sound replica has the messages that another is missing, or can apply as much.
    fn can_supply(&self, from: Machine, to: Machine, group: GroupId) -> bool {
        let (source, target) = (&self.disks[from.0], &self.disks[to.0]);
        let (Some(source_store), Some(store)) = (source.store(group), target.store(group)) else {
            return true;
        };
        let applied = touched(&store.mark().unwrap_or_default());
        let needed = applied.max(target.log(group).map_or(Index::ZERO, Log::snapshot_index));
        let is_lost = |it: &&Sequence| store.is_lost(**it);
        let lost = || store.messages().keys().filter(is_lost);
        self.log_end(from, group).is_some_and(|end| end.index >= needed)
            || !self.misses_messages_of(to, group)
                && lost().eq(source_store.messages().keys().filter(is_lost))
                && lost().all(|it| store.lost(*it, *it).is_some_and(|run| run.count.is_some()))
    }

    /// Whether the members that are present cannot prove that they have everything.
    ///
    /// With `n` members and a quorum of `q`, any `n - q + 1` intact ones have every committed
    /// record. That helps only if all respond. Otherwise it takes a quorum.
    pub(in crate::cluster) fn needs_rescue(&self, group: GroupId) -> bool {
        let has_lost_meta = self.assigned.meta.is_some_and(|meta| self.is_lossy(meta));
        // A member whose assignment the meta group has lost keeps its replica closed.
        let is_closed =
            |at: &Machine| self.status(*at, group).is_none() && self.is_leaving(*at, group, None);
        let mut absent = self.operator.absent.clone();
        if has_lost_meta && !self.is_in_memory(group) {
            absent.extend(self.voters(group).iter().filter(is_closed));
        }
        // After a loss in the meta group, empty replicas do not show that the data is nowhere else.
        let is_unharmed = self.harm(group) == Harm::None
            && !has_lost_meta
            && !self.may_be_lost_plain_group(group)
            && !self.has_diverging_logs(group);
        if absent.is_empty() && (is_unharmed || self.is_in_memory(group)) {
            return false;
        }
        let best = self.best_end(group);
        // A forked member that had begun a rescue may have completed it in the records that it has lost.
        let has_begun_rescue = |at| {
            self.is_marked_forked(at, group)
                && self.incarnation(at, group) > best.term.get() >> INCARNATION_SHIFT
        };
        if self.groups[group.0 as usize] == GroupKind::Plain
            && best.voters.iter().any(has_begun_rescue)
        {
            return true;
        }
        let ends = best.voters.iter().filter(|at| !absent.contains(at));
        let ends = ends.filter_map(|at| self.log_end(at, group));
        let ends = ends.filter(|end| {
            end.term.get() >> INCARNATION_SHIFT == best.term.get() >> INCARNATION_SHIFT
        });
        // The lost records may have added a machine that has lost its own, or removed one that is leaving.
        let may_change = |at: &Machine| match best.voters.contains(*at) {
            true => self.is_leaving(*at, group, None),
            false => self.disks[at.0].holds(group) && !self.has_whole_log(*at, group, &[]),
        };
        let has_lost = best.voters.iter().any(|at| !self.has_whole_log(at, group, &[]));
        let changed = self
            .machines()
            .into_iter()
            .filter(|at| has_lost && may_change(at))
            .map(|at| best.voters.toggled(at));
        ends.map(|end| end.voters).chain([best.voters, best.committed]).chain(changed).any(
            |voters| {
                let present: Vec<_> = voters.iter().filter(|at| !absent.contains(at)).collect();
                let (count, quorum) = (voters.iter().count(), voters.quorum());
                let needed =
                    if absent.is_empty() { (count + 1).saturating_sub(quorum) } else { quorum };
                let intact =
                    || present.iter().filter(|at| self.has_whole_log(**at, group, &present));
                let has_messages = |at: &Machine| {
                    self.disks[at.0]
                        .store(group)
                        .is_some_and(|it| it.is_sound() && !it.awaits_messages())
                        && !self.misses_messages_of(*at, group)
                };
                // A member with an older log wins no election, and may be unable to repair the newest.
                let newest = intact()
                    .max_by_key(|at| self.log_end(**at, group).map(|end| (end.term, end.index)));
                let can_repair = |at: &Machine| {
                    newest.is_some_and(|newest| self.can_supply(*at, *newest, group))
                };
                // Nothing shows whether the later records of another history were acknowledged. A group that
                // was founded again may also meet a restored disk with the commits of its first founding.
                let end_of = |at: &Machine| self.log_end(*at, group).map(|end| end.index);
                let is_contradicted = present.iter().any(|at| {
                    let commit = self.log_end(*at, group).map(|end| end.commit);
                    self.is_marked_forked(*at, group) && end_of(at) > newest.and_then(end_of)
                        || self.harm(group) == Harm::Forgotten && commit > newest.and_then(end_of)
                });
                let needed = if is_contradicted { quorum } else { needed };
                intact().count() < needed || !intact().any(|at| has_messages(at) && can_repair(at))
            },
        )
    }

    /// Whether a restore was declared, and one log ends in a record that another has replaced. Nothing then
    /// proves that this record was never acknowledged.
    fn has_diverging_logs(&self, group: GroupId) -> bool {
        let logs = || self.disks.iter().filter_map(|disk| disk.log(group));
        let committed = |index| self.ledger.group(group)?.committed(index);
        let is_replaced = |log: &Log| {
            let (end, own) = (log.last(), log.digest(log.last()));
            let mut longer = logs().filter(|other| other.last() >= end);
            own.is_some() && longer.any(|other| other.digest(end).or_else(|| committed(end)) != own)
        };
        self.has_declaration(group) && logs().any(is_replaced)
    }

    /// Whether a new plain group is placed on one server, which cannot tell from its damaged meta log that
    /// it has never had a replica.
    pub(super) fn may_be_lost_plain_group(&self, group: GroupId) -> bool {
        self.groups[group.0 as usize] == GroupKind::Plain
            && self.losses[group.0 as usize].leaders.is_empty()
            && self.assigned.forgetful.iter().any(|at| self.voters(group).iter().eq([*at]))
    }

    /// Whether a replica's log names no other member, so that it leads without asking.
    pub(in crate::cluster) fn names_only_itself(&self, machine: Machine, group: GroupId) -> bool {
        let founders = || {
            self.ledger
                .group(group)
                .filter(|_| self.disks[machine.0].holds(group))
                .map(|it| it.founders())
        };
        self.log_end(machine, group)
            .map(|end| end.voters)
            .or_else(founders)
            .is_some_and(|it| it.iter().eq([machine]))
    }

    pub(in crate::cluster) fn names_itself(&self, machine: Machine, group: GroupId) -> bool {
        self.log_end(machine, group).is_some_and(|end| end.voters.contains(machine))
            && !self.disks[machine.0].is_corrupt(group)
    }
}
