//! Adds the records that a log repair has read or replaced to the log, as a start does.

use alloc::format;

use bytes::Bytes;

use super::{Context, DropReason, Position, Raft, lend, view};
use crate::ids::{Index, PeerId};
use crate::recovery::Company;
use crate::wire::AppendEntry;

impl Raft {
    pub(super) fn read_tail(&mut self, context: &mut Context<'_>) {
        if self.recovery.read_tail(lend!(self, context)) {
            self.campaign_if_alone();
        }
    }

    /// Discards the unread records, if there are any, once their loss is on disk.
    pub(super) fn discard_tail(&mut self, context: &mut Context<'_>) {
        if self.recovery.tail().is_some() {
            // A vote that waits for the disk must not follow the record of the loss.
            self.terms.drop_unsent();
            self.end_catchup(context.out);
            self.recovery.discard_tail(lend!(self, context), self.mandate.policy.takes_census);
        }
    }

    /// Handles records from `first` on: the next ones of the log, or those after a corrupt run.
    pub(super) fn tail_read(&mut self, context: &mut Context<'_>, first: Index, loaded: &[Bytes]) {
        if first == self.log.last().index.next() {
            if loaded.iter().all(|record| self.replay_tail(context, record)) {
                self.read_tail(context);
            }
            return;
        }
        let entry = loaded.first().and_then(|record| AppendEntry::decode(record).ok());
        let anchor = entry
            .map(|entry| Position { index: entry.previous_index, term: entry.previous_term })
            .filter(|anchor| anchor.index.next() == first);
        let Some(tail) = self.recovery.tail_mut() else { return };
        tail.await_record(lend!(self, context), anchor);
        self.ask_leader_for_record(context);
    }

    /// Has an only member ask the other assigned servers for a corrupt record, because it may be adding them.
    pub(crate) fn ask_for_records(&mut self, assigned: &[PeerId]) {
        if let Some(tail) = self.recovery.tail_mut() {
            tail.set_learners(if self.membership.is_alone() { assigned } else { &[] });
        }
    }

    /// Handles a member's response to a record request. Several members may respond to each.
    pub(super) fn handle_record_response(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        record: &Bytes,
    ) -> Result<(), DropReason> {
        let Some(tail) = self.recovery.tail() else { return Ok(()) };
        let holders = tail.holders(view!(self));
        self.membership.check_member(from.filter(|peer| !holders.contains(peer)))?;
        let entry = AppendEntry::decode(record)?;
        if tail.is_missing(&self.log, &entry) {
            // A copy, because a slice would keep the peer's whole frame in memory.
            self.replace_record(context, &Bytes::copy_from_slice(record));
        }
        Ok(())
    }

    /// Replaces the corrupt record with an empty one, if no other member can have it. Returns
    /// whether it did.
    pub(crate) fn skip_corrupt_record(
        &mut self,
        context: &mut Context<'_>,
        is_stream: bool,
    ) -> bool {
        let Some(tail) = self.recovery.tail().filter(|_| self.is_sole_member()) else {
            return false;
        };
        if tail.is_stuck() && self.mandate.is_salvaging() {
            self.discard_tail(context);
            return true;
        }
        let end = self.recovery.stored_end(&self.log).index;
        let Some(record) = self.recovery.skip_record(lend!(self, context), is_stream) else {
            return false;
        };
        self.snapshots.drop_held();
        self.replace_record(context, &record);
        // The later records may depend on the lost one, so no other member could apply them.
        self.corrupt_through = Some(end);
        true
    }

    /// Keeps a record in memory in place of the corrupt one, if there is room, and reads on.
    pub(super) fn replace_record(&mut self, context: &mut Context<'_>, record: &Bytes) {
        let max = if self.mandate.company == Company::Nobody {
            u64::MAX
        } else {
            context.limits.log_cache.get()
        };
        let Some(tail) = self.recovery.tail_mut() else { return };
        let env = lend!(self, context);
        if !tail.reserve(env, record, max) {
            // A snapshot frees the replacements that are committed.
            self.corrupt_through = Some(self.log.commit());
        } else if self.replay_tail(context, record) {
            self.log.replace_last(record.clone());
            self.corrupt_through = Some(self.log.last().index);
            self.read_tail(context);
        }
    }

    /// Adds the next record to the log, as a start does. Returns false if it does not belong there.
    fn replay_tail(&mut self, context: &mut Context<'_>, record: &Bytes) -> bool {
        let index = self.log.last().index.next();
        let Some(tail) = self.recovery.tail_mut() else { return false };
        let Some((commit, entry)) = tail.admit(lend!(self, context), record) else { return false };
        // A change may depend on one in a record that a member without peers has skipped.
        if let Err(error) = self.replay_change(index, &entry, context.limits)
            && self.mandate.company != Company::Nobody
        {
            self.halt(context, format!("log record {index}: {error}"));
            return false;
        }
        self.barrier.note_commit(entry.commit);
        self.log.replay(entry.term, record);
        self.log.commit_to(commit.min(index));
        if entry.term > self.term() {
            self.terms.enter(entry.term);
        }
        true
    }
}
