//! The longer bodies of the bugs that `inject_bug!` injects into Raft. This code is wrong on
//! purpose, and is compiled only with the feature `canaries`.

use bytes::Bytes;

use super::log::admission::LogMatch;
use super::snapshot::is_snapshot;
use super::{Context, Members, Position, Raft, State};
use crate::canary::Canary;
use crate::command::SnapshotRefusal;
use crate::ids::Index;
use crate::wire::{AppendEntry, EntryKind};

impl Raft {
    /// Whether this bug is enabled.
    pub(super) fn planted(&self, canary: Canary) -> bool {
        self.canary == Some(canary)
    }

    /// [`Canary::UnknownTermConflicts`]: resolves a conflict by removing committed records too.
    pub(super) fn drop_entire_log(&mut self, context: &mut Context<'_>) -> bool {
        self.log.restore_commit(self.log.commit().min(self.log.base().index));
        self.truncate(context, self.log.base().index);
        true
    }

    /// [`Canary::DeposedLeaderFeeds`]: stores an entry that was sent for an earlier catchup.
    pub(super) fn take_from_deposed(&mut self, context: &mut Context<'_>, record: &Bytes) {
        if let Ok(entry) = AppendEntry::decode(record)
            && self.log.match_entry(&entry, context.limits) == LogMatch::Matches
            && !is_snapshot(&entry)
        {
            self.take(context, &entry, record.clone(), false);
        }
    }

    /// [`Canary::SuccessInCatchup`]: acknowledges all durable records, matched or not.
    pub(super) fn acknowledge_unmatched(&mut self, context: &mut Context<'_>) {
        let State::Follower(follower) = &mut self.state else { return };
        follower.owes_ack = true;
        let through = Position { index: self.log.durable(), term: self.terms.current() };
        if let Some(ack) = follower.ack(self.me, through, self.room.ack_mark(context)) {
            self.terms.send(context.out, ack);
        }
    }

    /// [`Canary::OwnSnapshotReplacesNewer`]: overrides the checks that protect a newer snapshot.
    pub(super) fn allow_older_snapshot(
        &self,
        index: Index,
        checked: Result<Position, SnapshotRefusal>,
    ) -> Result<Position, SnapshotRefusal> {
        match checked {
            Err(SnapshotRefusal::NothingNew { .. } | SnapshotRefusal::UnderWay) => {
                Ok(Position { index, term: self.log.base().term })
            }
            checked => checked,
        }
    }

    /// [`Canary::ReplayedAddShrinks`]: leaves only this member after a record that adds a peer.
    pub(super) fn shrink_on_add(&self, entry: &AppendEntry, members: Members) -> Members {
        let adds = entry.entries.views().any(|(kind, _)| kind == EntryKind::AddPeer);
        if adds { Members::new([self.me]) } else { members }
    }

    /// [`Canary::TruncatedChangeCounts`]: truncates the changes but keeps their members in effect.
    pub(super) fn keep_truncated_change(&mut self, last: Index) {
        let members = self.members().clone();
        if self.membership.truncate(last) {
            self.membership.append(last, members);
            self.members_changed();
        }
    }

    /// [`Canary::GivesLogUp`]: deletes the log and forgets the snapshot.
    pub(crate) fn delete_log(&mut self, context: &mut Context<'_>) {
        self.log.reset(Position::default(), context.out);
        self.snapshots.set_current(None);
        self.applies.set_dispatched(Index::ZERO);
    }
}
