//! Whether a record fits the log, and whether the disk keeps up well enough to take it.

use crate::canary::inject_bug;
use crate::ids::{Index, Term};
use crate::internal::allowances::Allowances;
use crate::limits::Limits;
use crate::raft::{DropReason, Log, Position};
use crate::wire::AppendEntry;

/// The result of the log matching check for an append entry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LogMatch {
    /// The previous record is in the log, with the same term.
    Matches,
    /// The entry starts within the committed records, so it is a duplicate.
    Covered,
    /// The previous record has a different term here.
    Conflicts,
    /// Records are missing before the entry.
    Gap,
}

impl Log {
    pub(crate) fn match_entry(&self, entry: &AppendEntry, limits: &Limits) -> LogMatch {
        let before = entry.previous_index;
        if before > self.last().index {
            return LogMatch::Gap;
        }
        let known = self.term(before);
        inject_bug!(limits, LoneEntryStays, {
            if known.is_some() && before > self.commit {
                return LogMatch::Matches;
            }
        });
        inject_bug!(limits, UnknownTermConflicts, {
            if known.is_none() {
                return LogMatch::Conflicts;
            }
        });
        match known {
            // Index 0 has no record, but nats-server leaders may still send a term for it.
            Some(_) if before == Index::ZERO => LogMatch::Matches,
            Some(term) if term == entry.previous_term => LogMatch::Matches,
            None => LogMatch::Covered,
            Some(_) if before < self.commit => LogMatch::Covered,
            Some(_) => LogMatch::Conflicts,
        }
    }

    pub(crate) fn is_continued_by(&self, entry: &AppendEntry) -> bool {
        let last = self.last();
        let same_term = entry.previous_term == last.term || last.term == Term::ZERO;
        entry.previous_index == last.index && same_term && entry.term >= last.term
    }

    /// Whether the leader's disk can accept more writes. The followers can commit without it,
    /// however slow it is, so its backlog needs a limit.
    pub(crate) fn accepts_proposals(&self, limits: &Limits) -> bool {
        self.durable() >= self.commit || self.unwritten() < limits.follower_unwritten.get()
    }

    /// Whether a record may be submitted to the disk. A record already in the log always may; a new
    /// one may while fewer than [`Limits::follower_unwritten`] bytes are unwritten. Beyond that,
    /// as many records may be unwritten as a leader can have in flight, if the memory allows it.
    pub(crate) fn accepts(
        &self,
        entry: &AppendEntry,
        limits: &Limits,
        allowed: Allowances,
    ) -> bool {
        let new = !entry.entries.is_empty() && entry.previous_index == self.last;
        let (records, bytes) = (self.last.since(self.durable), self.unwritten());
        !new || bytes < max_unwritten(limits) || allowed.are_few(records, bytes, limits)
    }

    /// Whether the unwritten records fill at least half their limit.
    pub(crate) fn is_backlogged(&self, limits: &Limits) -> bool {
        self.unwritten() * 2 >= max_unwritten(limits)
    }

    /// Whether a snapshot from a leader of `term` should replace the log. It should not if the log
    /// has every record that it covers, because later ones may already be acknowledged.
    pub(crate) fn needs_snapshot(&self, covers: Position, term: Term) -> Result<bool, DropReason> {
        if covers.term > term {
            return Err(DropReason::NewerLog { log: covers.term, term });
        }
        if covers.index <= self.commit {
            return Err(DropReason::OldSnapshot { index: covers.index });
        }
        Ok(!self.contains(covers))
    }
}

/// The limit on unwritten bytes: at least twice what a catchup can have in flight.
fn max_unwritten(limits: &Limits) -> u64 {
    limits.follower_unwritten.get().max(limits.log_catchup_in_flight.get().saturating_mul(2)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ByteCount;
    use crate::raft::tests::Fixture;

    #[test]
    fn a_log_with_short_memory_accepts_as_many_small_records_as_a_leader_sends() {
        let byte = ByteCount::new(1);
        let short = Limits {
            follower_unwritten: byte,
            log_catchup_in_flight: byte,
            append_entries_in_flight: 1,
            ..Limits::default()
        };
        let allowed = Allowances { small_records: 8, ..Allowances::default() };
        for (size, expected) in [(100, 8), (200 << 10, 2)] {
            let (mut fixture, data) = (Fixture::new(&[2]), alloc::vec![0; size]);
            let accepted = (0..100).take_while(|_| {
                let record = fixture.next_record_with(2, &data);
                let entry = AppendEntry::decode(&record).unwrap();
                let is_accepted = fixture.log.accepts(&entry, &short, allowed);
                fixture.log.append(Term::new(2), record, &mut fixture.out);
                is_accepted
            });
            assert_eq!(accepted.count() as u64, expected, "records of {size} bytes");
        }
    }
}
