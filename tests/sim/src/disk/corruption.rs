//! Corruption of the disk model.
//!
//! It models only the damage that a driver can detect: checksums cover each record with its index,
//! each vote slot and each file, and a missing file is noticed. A log that lost its end at a record
//! boundary, or an old copy of the disk, looks like an earlier state: see [`Disk::copy`].

use jetwake::event::{Damaged, RecoveryStatus};
use jetwake::ids::{GroupId, Index};

use super::{Disk, GroupDisk};
use crate::log::Log;
use crate::store::Store;

/// A kind of damage to a group's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rot {
    /// A bit flips in a record.
    Record,
    /// A misdirected write: one record is overwritten, and another is missing.
    Misdirected,
    /// The log's files are gone.
    LogMissing,
    /// A bit flips in the snapshot.
    Snapshot,
    /// The snapshot file is truncated.
    SnapshotShort,
    /// The snapshot file is gone.
    SnapshotMissing,
    /// Both slots with the term and vote are unreadable.
    Votes,
    /// A bit flips in messages of the store.
    Messages,
    /// A bit flips in the table that locates messages.
    MessageTable,
    /// The store cannot be opened, and was moved aside.
    StoreMissing,
    /// All data is lost.
    Wiped,
}

const ALL: [Rot; 11] = [
    Rot::Record,
    Rot::Misdirected,
    Rot::LogMissing,
    Rot::Snapshot,
    Rot::SnapshotShort,
    Rot::SnapshotMissing,
    Rot::Votes,
    Rot::Messages,
    Rot::MessageTable,
    Rot::StoreMissing,
    Rot::Wiped,
];

/// The data that some damage destroys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lost {
    /// The first unusable record.
    pub from: Index,
    pub snapshot: bool,
}

impl Rot {
    /// Draws a kind of damage.
    pub fn drawn(dice: &mut crate::dice::Dice) -> Self {
        ALL[dice.place(ALL.len())]
    }
}

impl Disk {
    /// Damages a group's data. Returns `None` if the group has no data of that kind.
    pub fn rot(&mut self, group: GroupId, rot: Rot) -> Option<Lost> {
        if rot == Rot::Wiped {
            self.groups.remove(&group)?;
            self.wiped.insert(group);
            return Some(Lost { from: Index::new(1), snapshot: true });
        }
        let pick = self.dice.bits();
        let GroupDisk { log, store, .. } = self.groups.get_mut(&group)?;
        log.change_durable(|log| store.change_durable(|store| rot.damage(log, store, pick)))
    }

    /// Corrupts a committed record or some messages while the process runs. Returns false if there
    /// are none.
    pub(crate) fn corrupt(&mut self, group: GroupId, committed: Index) -> bool {
        let Some(GroupDisk { log, store, .. }) = self.groups.get_mut(&group) else { return false };
        let range = store.current().pick_range(self.dice.bits(), 1 + self.dice.below(16));
        if let Some((first, last)) = range.filter(|_| self.dice.chance(500_000)) {
            // A crash can undo unsynced messages, which are then written again intact.
            return store.for_each_copy(|store| {
                store.messages().contains_key(&last) && store.lose_range(first, last, true)
            });
        }
        let (base, last) = (log.current().base(), log.current().last().min(committed));
        let index = base.plus(1 + self.dice.below(last.get().saturating_sub(base.get())));
        let record = log.current().record(index).filter(|_| index <= last);
        let is_durable = record.is_some() && record == log.durable().record(index);
        if is_durable {
            log.for_each_copy(|log| log.spoil_record(index));
        }
        is_durable
    }

    /// The first corrupt part of a group, as a background verification finds it.
    pub(crate) fn verify(&self, group: GroupId) -> Option<Damaged> {
        let log = self.log(group).filter(|log| log.first_corrupt().is_some());
        let of_log = log.and_then(|log| log.damage().pop());
        of_log.or_else(|| self.store(group)?.first_lost().map(Damaged::Store))
    }

    /// Whether a group has stored anything as a stream.
    pub(crate) fn is_stream(&self, group: GroupId) -> bool {
        self.store(group).is_some_and(|store| store.mark().is_some())
    }

    /// Whether a group is intact, and all its data is readable.
    pub fn is_sound(&self, group: GroupId) -> bool {
        let Some(disk) = self.groups.get(&group) else { return false };
        self.says_whole(group) && disk.log.durable().is_sound() && disk.store.durable().is_sound()
    }

    /// Whether any data of a group is unreadable.
    pub(crate) fn is_corrupt(&self, group: GroupId) -> bool {
        self.groups
            .get(&group)
            .is_some_and(|it| !it.log.current().is_sound() || !it.store.current().is_sound())
    }

    /// Whether nothing shows that a group has ever had a record.
    pub(crate) fn is_blank(&self, group: GroupId) -> bool {
        let is_empty = |log: &Log| log.last() == Index::ZERO && log.snapshot().is_none();
        self.log(group).is_none_or(is_empty) && !self.is_corrupt(group) && !self.is_stream(group)
    }

    /// Whether a stream's store is missing messages that its snapshot covers.
    pub fn lacks_messages(&self, stream: GroupId) -> bool {
        let Some(disk) = self.groups.get(&stream) else { return false };
        let applied = disk.store.durable().mark().map_or(Index::ZERO, |mark| mark.applied);
        applied < disk.log.durable().snapshot_index()
    }

    /// Whether a group has a durable record. The vote of a member without one counts only in a
    /// unanimous election.
    pub fn has_records(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|disk| disk.log.durable().last() > Index::ZERO)
    }

    /// Whether a group's durable recovery state is `Whole`.
    pub fn says_whole(&self, group: GroupId) -> bool {
        let written = self.groups.get(&group).and_then(|disk| disk.log.durable().standing());
        let status = written.cloned().unwrap_or_else(|| self.unwritten(group));
        matches!(status, RecoveryStatus::Whole | RecoveryStatus::Rejoining)
    }

    /// The recovery state of a group that has not written one.
    pub(super) fn unwritten(&self, group: GroupId) -> RecoveryStatus {
        if self.wiped.contains(&group) { RecoveryStatus::Unknown } else { RecoveryStatus::Whole }
    }

    /// Copies a group's data, for [`put_back`](Self::put_back).
    pub fn copy(&self, group: GroupId) -> DiskCopy {
        DiskCopy(self.groups.get(&group).cloned().unwrap_or_default())
    }

    /// Replaces a group's data by an earlier copy.
    pub fn put_back(&mut self, group: GroupId, copy: DiskCopy) {
        self.groups.insert(group, copy.0);
        self.crash();
    }
}

/// A copy of a group's data.
#[derive(Clone, Debug)]
pub struct DiskCopy(GroupDisk);

impl Rot {
    fn damage(self, log: &mut Log, store: &mut Store, pick: u64) -> Option<Lost> {
        let behind = log.last().next();
        match self {
            Self::Record | Self::Misdirected => {
                let (first, last) = log.range()?;
                let records = last.since(first) + 1;
                let index = first.plus(pick % records);
                log.spoil_record(index);
                if self == Self::Record {
                    return Some(Lost { from: index, snapshot: false });
                }
                // The record that the write was meant for is missing too.
                let meant = first.plus((pick >> 32) % records);
                log.spoil_record(meant);
                Some(Lost { from: index.min(meant), snapshot: false })
            }
            Self::LogMissing => {
                let first = log.range()?.0;
                log.lose_records();
                Some(Lost { from: first, snapshot: false })
            }
            Self::Snapshot | Self::SnapshotShort | Self::SnapshotMissing => {
                log.snapshot()?;
                match self {
                    Self::SnapshotMissing => log.lose_snapshot(),
                    Self::SnapshotShort => {
                        log.spoil_snapshot(|file| file.truncate(pick as usize % file.len()));
                    }
                    _ => log.spoil_snapshot(|file| {
                        let at = pick as usize % file.len();
                        file[at] ^= 1 << (pick >> 61);
                    }),
                }
                // A log that starts at the first record needs no snapshot.
                let from = if log.base() > Index::ZERO { Index::new(1) } else { behind };
                Some(Lost { from, snapshot: true })
            }
            Self::Votes => {
                log.vote()?;
                log.lose_votes();
                Some(Lost { from: behind, snapshot: false })
            }
            Self::Messages | Self::MessageTable => {
                let counted = self == Self::Messages;
                let lost = store.lose_messages(pick, 1 + (pick >> 58), counted);
                lost.then_some(Lost { from: behind, snapshot: false })
            }
            Self::StoreMissing => {
                store.mark()?;
                store.lose_all();
                Some(Lost { from: behind, snapshot: false })
            }
            Self::Wiped => None,
        }
    }
}
