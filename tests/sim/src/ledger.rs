//! A global view that no node has: which records are durable on which machines, and which are
//! committed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use hashbrown::HashMap;
use jetwake::command::LogChange;
use jetwake::ids::{GroupId, Index, Term};
use rustc_hash::FxBuildHasher;
use smallvec::SmallVec;

use crate::by_index::ByIndex;
use crate::known::Known;
use crate::log::Log;
use crate::membership::Voters;
use crate::network::Machine;
use crate::records::INCARNATION_SHIFT;
use crate::records::{self, AppendEntry, MessageId};
use crate::trace::digest;

/// The ledgers of all groups.
#[derive(Debug, Default)]
pub struct Ledger {
    groups: BTreeMap<GroupId, GroupLedger>,
}

/// The ledger of one group.
#[derive(Debug, Default)]
pub struct GroupLedger {
    machines: usize,
    founders: Voters,
    /// Every record that any log has had at each index. There is rarely more than one.
    records: BTreeMap<Index, SmallVec<Record, 1>>,
    /// The last durable record of each machine.
    last: Vec<Index>,
    /// The index of each machine's durable snapshot.
    covered: Vec<Index>,
    /// The highest such index before that machine lost a snapshot.
    was_covered: Vec<Index>,
    /// The digests of the committed records, by their distance from `origin`.
    committed: ByIndex<Option<u64>>,
    /// The index after which the current history is known.
    origin: Index,
    /// The last committed record of the first history, once a loss has ended that.
    first_end: Option<Index>,
    committed_through: Index,
    /// For each term, the last index that was committed in it or earlier. Both ascend.
    by_term: Vec<(Term, Index)>,
    /// The index and digest of every record with each message id.
    messages: HashMap<MessageId, SmallVec<(Index, u64), 1>, FxBuildHasher>,
}

/// A record that some log has had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    pub digest: u64,
    /// The term in which it was created.
    pub term: Term,
    /// A bit for each machine on which it is durable.
    on: u64,
    /// A bit for each machine that lost it to corruption. That machine's acknowledgement was valid,
    /// and may still be in flight.
    was_on: u64,
    /// Whether the group has lost it, and may use its index and term again.
    pub(crate) is_lost: bool,
    /// The members after this record.
    pub voters: Voters,
}

thread_local! {
    /// A cache, because the machines share the bytes of records and many checkers decode them.
    static READ: RefCell<Known<(u64, Rc<AppendEntry>)>> = const { RefCell::new(Known::new()) };
}

/// Releases the records in this thread's cache.
pub(crate) fn clear_cache() {
    READ.set(Known::new());
}

/// Decodes a record, and digests the fields that must be equal in all its copies.
pub(crate) fn read(record: &Bytes) -> Option<(u64, Rc<AppendEntry>)> {
    READ.with_borrow_mut(|known| known.of(record, decode).cloned())
}

/// The stream messages in a record.
pub(crate) fn messages_of(record: &Bytes) -> Vec<records::StreamMessage> {
    let Some((_, entry)) = read(record) else { return Vec::new() };
    let normal = entry.entries.iter().filter(|(kind, _)| *kind == 0);
    normal.filter_map(|(_, it)| records::stream_message(it)).collect()
}

pub(crate) fn digest_of(record: &Bytes) -> Option<u64> {
    READ.with_borrow_mut(|known| known.of(record, decode).map(|(digest, _)| *digest))
}

fn decode(record: &Bytes) -> Option<(u64, Rc<AppendEntry>)> {
    let entry = records::append_entry(record)?;
    // The term, the previous term and index, and the entries. The leader, the commit index and the
    // trailing leader term may differ between copies.
    let entries: usize = entry.entries.iter().map(|(_, data)| 5 + data.len()).sum();
    let parts = [&record[8..16], &record[24..40], &record[40..42 + entries]];
    Some((digest(&parts), Rc::new(entry)))
}

impl Ledger {
    /// Adds a group with its initial members.
    pub fn add_group(&mut self, group: GroupId, machines: usize, founders: Voters) {
        let ledger = GroupLedger {
            machines,
            founders,
            last: vec![Index::ZERO; machines],
            covered: vec![Index::ZERO; machines],
            was_covered: vec![Index::ZERO; machines],
            ..GroupLedger::default()
        };
        self.groups.insert(group, ledger);
    }

    pub fn group(&self, group: GroupId) -> Option<&GroupLedger> {
        self.groups.get(&group)
    }

    /// Notes a log change that a node has requested.
    pub fn asked(&mut self, group: GroupId, change: &LogChange) {
        let (Some(ledger), LogChange::Append { index, record }) =
            (self.groups.get_mut(&group), change)
        else {
            return;
        };
        let Some((digest, entry)) = read(record) else { return };
        let known = ledger.record(*index, digest);
        if known.is_some_and(|it| !it.is_lost || *index <= ledger.committed_through) {
            return;
        }
        let before = ledger.records_at(entry.previous_index).iter();
        let before = before.filter(|record| record.term == entry.previous_term);
        // A rescue skips indexes, and its survivor goes on alone.
        let alone = || {
            entry
                .leader
                .filter(|_| entry.previous_index.get() >> records::INCARNATION_SHIFT > 0)
                .map(Voters::only)
        };
        let voters = before
            .map(|record| record.voters)
            .next_back()
            .or_else(alone)
            .unwrap_or(ledger.founders);
        let voters = voters.after(&entry);
        let records = ledger.records.entry(*index).or_default();
        if let Some(known) = known {
            // A restored group may write an equal record again, after other changes of its members.
            records.retain(|it| it.digest != digest);
            return records.push(Record { voters, ..known });
        }
        records.push(Record { digest, term: entry.term, on: 0, was_on: 0, is_lost: false, voters });
        for (_, data) in entry.entries.iter().filter(|(kind, _)| *kind == 0) {
            if let Some(id) = records::entry_id(data) {
                ledger.messages.entry(id).or_default().push((*index, digest));
            }
        }
    }

    /// Notes a log change that has become durable.
    pub fn durable(&mut self, machine: Machine, group: GroupId, change: &LogChange) {
        let Some(ledger) = self.groups.get_mut(&group) else { return };
        match change {
            LogChange::Append { index, record } => {
                ledger.last[machine.0] = *index;
                let Some(digest) = digest_of(record) else { return };
                let records = ledger.records.entry(*index).or_default();
                if let Some(known) = records.iter_mut().find(|known| known.digest == digest) {
                    known.on |= 1 << machine.0;
                }
            }
            LogChange::Truncate { last } => ledger.remove_after(machine, *last),
            LogChange::Reset { last } => {
                ledger.remove_after(machine, Index::ZERO);
                ledger.last[machine.0] = *last;
            }
            LogChange::Snapshot { index, .. } | LogChange::PlaceSnapshot { index, .. } => {
                ledger.covered[machine.0] = *index;
            }
            _ => {}
        }
    }

    /// Notes that a disk has lost the records from `from` on, and its snapshot if `snapshot` is
    /// true.
    pub fn lost(&mut self, machine: Machine, group: GroupId, from: Index, snapshot: bool) {
        let Some(ledger) = self.groups.get_mut(&group) else { return };
        if from <= ledger.last[machine.0] {
            for record in ledger.records.range_mut(from..).flat_map(|(_, it)| it) {
                record.was_on |= record.on & (1 << machine.0);
            }
            ledger.remove_after(machine, from.previous());
        }
        if snapshot {
            let covered = ledger.covered[machine.0].max(ledger.was_covered[machine.0]);
            ledger.was_covered[machine.0] = covered;
            ledger.covered[machine.0] = Index::ZERO;
        }
    }

    /// Begins a new history after a loss, from the log of a leader that has applied `through`.
    pub(crate) fn resume(&mut self, group: GroupId, through: Index, term: Term, log: &Log) {
        let Some(ledger) = self.groups.get_mut(&group) else { return };
        for (index, records) in &mut ledger.records {
            for record in records {
                record.is_lost = log.digest(*index) != Some(record.digest);
            }
        }
        ledger.first_end.get_or_insert(ledger.committed_through);
        ledger.origin = log.base();
        ledger.committed = ByIndex::default();
        ledger.committed_through = log.base();
        ledger.by_term = vec![(term, log.base())];
        self.applied(group, through, term, log);
    }

    /// Notes that a process has applied its log up to `through`, which was therefore committed in
    /// the process's term or an earlier one.
    pub fn applied(&mut self, group: GroupId, through: Index, term: Term, log: &Log) {
        let Some(ledger) = self.groups.get_mut(&group) else { return };
        if through > ledger.committed_through {
            match ledger.by_term.last_mut() {
                Some((last, index)) if term <= *last => *index = through,
                _ => ledger.by_term.push((term, through)),
            }
        }
        while ledger.committed_through < through {
            let index = ledger.committed_through.next();
            *ledger.committed.at(Index::new(index.get() - ledger.origin.get())) = log.digest(index);
            ledger.committed_through = index;
        }
    }
}

impl GroupLedger {
    fn remove_after(&mut self, machine: Machine, last: Index) {
        for record in self.records.range_mut(last.next()..).flat_map(|(_, it)| it) {
            record.on &= !(1 << machine.0);
        }
        self.last[machine.0] = last;
    }

    /// Whether an index is of a later incarnation than the committed records.
    pub(crate) const fn is_superseded_at(&self, index: Index) -> bool {
        index.get() >> INCARNATION_SHIFT > self.committed_through.get() >> INCARNATION_SHIFT
    }

    /// The last record that is durable on a machine, in its log or its snapshot.
    pub fn durable_through(&self, machine: Machine) -> Index {
        self.last[machine.0].max(self.covered[machine.0])
    }

    pub fn record(&self, index: Index, digest: u64) -> Option<Record> {
        self.records_at(index).iter().copied().find(|record| record.digest == digest)
    }

    /// The members before the first record.
    pub const fn founders(&self) -> Voters {
        self.founders
    }

    /// The members according to a log that ends with this record, or `None` if the record is
    /// unknown.
    pub fn voters_at(&self, last: Index, digest: Option<u64>) -> Option<Voters> {
        if last == Index::ZERO {
            return Some(self.founders);
        }
        self.record(last, digest?).map(|record| record.voters)
    }

    /// Every record that any log has had at an index.
    pub fn records_at(&self, index: Index) -> &[Record] {
        self.records.get(&index).map_or(&[], SmallVec::as_slice)
    }

    /// Checks that a record is durable, or was before corruption, on a quorum of its own membership
    /// or a later one. A snapshot that covers it counts.
    ///
    /// # Errors
    /// The number of copies and the quorum in its own membership.
    pub fn has_quorum(&self, index: Index, digest: u64) -> Result<(), (usize, usize)> {
        let record = self.record(index, digest);
        let on = record.map_or(0, |record| record.on | record.was_on);
        let covered = |at: usize| self.covered[at].max(self.was_covered[at]);
        let copies = |voters: Voters| {
            let has = |at: &usize| on >> at & 1 == 1 || covered(*at) >= index;
            let counts = |at: &usize| voters.contains(Machine(*at));
            (0..self.machines).filter(|at| counts(at) && has(at)).count()
        };
        let suffices = |voters: Voters| copies(voters) >= voters.quorum();
        let own = record.map_or(self.founders, |record| record.voters);
        // Members may have been added or removed before the record was committed.
        let later = || self.records.range(index..).flat_map(|(_, it)| it);
        if suffices(own) || later().any(|record| record.voters != own && suffices(record.voters)) {
            Ok(())
        } else {
            Err((copies(own), own.quorum()))
        }
    }

    /// The last record that is known to be committed.
    pub const fn committed_through(&self) -> Index {
        self.committed_through
    }

    /// The last record that was committed before any loss.
    pub(crate) fn committed_before_loss(&self) -> Index {
        self.first_end.unwrap_or(self.committed_through)
    }

    /// The committed record at which the current membership began.
    pub fn last_change(&self) -> Index {
        let voters = |index: Index| {
            let digest = self.committed(index)?;
            self.record(index, digest).map(|record| record.voters)
        };
        let mut change = self.committed_through;
        while change > self.origin && voters(change.previous()) == voters(change) {
            change = change.previous();
        }
        change
    }

    /// Whether a committed record of this incarnation names a machine as a member.
    pub(crate) fn has_admitted(&self, machine: Machine, incarnation: u64) -> bool {
        let mut records = self.records.range(self.origin..=self.committed_through);
        records.any(|(index, records)| {
            let is_committed =
                |it: &&Record| *index == self.origin || self.committed(*index) == Some(it.digest);
            index.get() >> records::INCARNATION_SHIFT == incarnation
                && records.iter().filter(is_committed).any(|it| it.voters.contains(machine))
        })
    }

    /// The last record that is known to have been committed in a term before this one.
    pub fn committed_before(&self, term: Term) -> Index {
        let earlier = self.by_term.iter().rev().find(|(committed, _)| *committed < term);
        earlier.map_or(Index::ZERO, |(_, index)| *index)
    }

    /// The digest of a committed record.
    pub fn committed(&self, index: Index) -> Option<u64> {
        *self.committed.get(Index::new(index.get().checked_sub(self.origin.get())?))?
    }

    /// The index and digest of every record with this message id.
    pub fn places_of(&self, message: &Bytes) -> &[(Index, u64)] {
        self.messages.get(&message[..]).map_or(&[], SmallVec::as_slice)
    }
}
