//! Recovery of a group's only member, which has no peer to recover lost records from.
//!
//! It applies the records that it has, lets the state machine append an entry that accounts for the
//! loss, and becomes intact. The entry is written first, so a crash never loses it alone.

use bytes::Bytes;

use super::leader::append_entry_of;
use super::recovery::{RecoveryState, Repair};
use super::{Context, Raft};
use crate::ids::{Index, Term};
use crate::wire::{AppendEntryBuilder, EntryKind};

/// Maximum number of empty records that replace lost ones which the store has applied.
const MAX_FILLED: u64 = 4096;

impl Raft {
    /// Whether this is a sole member that lost records, and has read all the others.
    pub(crate) fn recovers_alone(&self) -> bool {
        matches!(&self.recovery, RecoveryState::Impaired(loss, Repair::Fetching { .. })
            if !loss.is_of_empty_disk())
            && self.tail.is_none()
            && self.term > Term::ZERO
            && self.is_sole_member()
    }

    /// Whether this start found that the log may have lost its end, and discarded nothing itself.
    pub(crate) const fn lost_only_log_end(&self) -> bool {
        self.lost_only_log_end
    }

    /// Returns true once if the only member of an assigned group has found an empty disk, although
    /// the group is not new.
    pub(crate) fn take_started_empty(&mut self) -> bool {
        core::mem::take(&mut self.started_empty)
    }

    /// Extends the log to `begun`, the last record that the store has begun to apply, and commits
    /// it. Returns whether that changed anything.
    pub(crate) fn commit_alone(&mut self, context: &mut Context<'_>, begun: Index) -> bool {
        while (1..=MAX_FILLED).contains(&begun.since(self.log.last().index)) {
            let record = self.next_record(AppendEntryBuilder::new(), self.term);
            self.log.append(self.term, record, context.out);
            // An empty record cannot be sent to a later member.
            self.corrupt_through = Some(self.log.last().index);
        }
        let last = self.log.last().index;
        core::mem::replace(&mut self.commit, last) < last
    }

    /// Gives up the lost records, and appends the state machine's `entry`, if any.
    pub(crate) fn accept_loss(&mut self, context: &mut Context<'_>, entry: Option<Bytes>) {
        if let Some(entry) = entry {
            let record =
                self.next_record(append_entry_of(&[(EntryKind::Normal, &entry)]), self.term);
            self.log.append(self.term, record, context.out);
        }
        self.become_intact(context);
    }
}
