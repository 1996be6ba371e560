//! Recovery of a member that goes on alone: a group's only member, or the survivor of a rescue.
//!
//! It lets the state machine append an entry that accounts for the loss, and becomes intact. The
//! entry is written first, so a crash never loses it alone.
//!
//! A survivor first enters a new [`Incarnation`], and its record makes it the only member. Before it
//! leads, it *renumbers* its log: it applies every record, and installs the result as a snapshot at
//! the incarnation's first index. No index is then used twice, and every other replica needs that
//! snapshot. The log alone shows that this step is due, so it survives a crash.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::leader::append_entry_of;
use super::snapshot::{InlineSnapshot, Origin};
use super::{
    Context, Incarnation, LostState, Mandate, Members, Position, Raft, Rescue, State, lend, view,
};
use crate::command::Report;
use crate::event::Damage;
use crate::ids::{Index, Term};
use crate::recovery::Company;
use crate::wire::{AppendEntryBuilder, Election, EntryKind, PeerState};

impl Raft {
    /// Whether the log names this member and no other.
    pub(crate) fn is_alone(&self) -> bool {
        self.membership.is_alone() && !self.is_opening()
    }

    /// Whether this follower has no member to recover from.
    pub(super) fn is_sole_member(&self) -> bool {
        self.mandate.company == Company::Nobody
            && matches!(self.state, State::Follower(_))
            && self.leader().is_none()
    }

    /// Whether this member goes on alone after a loss, and has read all its records.
    ///
    /// | damage | behaviour |
    /// |---|---|
    /// | a corrupt record of a stream | It counts as an empty record, and the later ones stay. An atomic batch that it interrupts is lost whole, unless the store already has it. A mirror or source does not copy its messages again once it has later ones. If the store lacks the record and no message follows it, the stream skips sequences. |
    /// | a corrupt record of a consumer | The consumer goes back to the state before it, and delivers the later messages again. With the later records, it would pass over the lost deliveries. A consumer without acks keeps them. |
    /// | a stream's snapshot | The store's state replaces it. |
    /// | the log may have lost its end | A stream skips sequences. Consumers and the meta group go on from their last record. |
    /// | a corrupt record or snapshot of the meta group | It waits for a rescue. Without a consumer's assignment, a stream might remove the messages that it kept for it. |
    /// | any loss in a plain group | It waits for a rescue, because only the application knows what a record meant. |
    pub(crate) fn recovers_alone(&self) -> bool {
        self.is_sole_member()
            && self.recovery.tail().is_none()
            && !self.receiving_snapshot()
            && (self.mandate.is_salvaging()
                || self.recovery.lacks_records() && self.term() > Term::ZERO && self.is_alone())
    }

    /// Returns true once if the only member of an assigned group has found an empty disk, although
    /// the group is not new.
    pub(crate) fn take_started_empty(&mut self) -> bool {
        core::mem::take(&mut self.started_empty)
    }

    /// Stops voting, acknowledging and leading, also across a restart, because the log may be
    /// missing committed records.
    pub(crate) fn fence(&mut self, context: &mut Context<'_>, lost: LostState, found: Vec<Damage>) {
        self.wake(context);
        self.terms.drop_unsent();
        self.recovery.impair(lend!(self, context), lost, found);
        self.become_follower(context, None);
        if lost == LostState::Everything {
            self.recovery.set_intact_since(None);
            // `has_durable_term` now also covers the impairment.
            self.terms.persist(context.out);
            self.probe_terms(context);
        }
    }

    /// Replaces a log that ends before the state machine's own storage with a snapshot of that.
    pub(crate) fn rebase(&mut self, context: &mut Context<'_>, position: Position, data: Bytes) {
        if position.term > self.term() {
            self.terms.adopt(context.out, position.term);
        }
        self.recovery.rebase(position.term);
        let peers = self.membership.peer_state_at(self.log.last().index);
        self.take_members(&peers);
        let snapshot = InlineSnapshot { position, peer_state: peers.to_bytes(), data };
        self.write_snapshot(context, snapshot, Origin::Leader);
        self.corrupt_through = Some(position.index.next());
    }

    /// Appends an empty record in place of a lost one that the store has begun to apply.
    pub(crate) fn fill(&mut self, context: &mut Context<'_>) {
        self.append_alone(context, AppendEntryBuilder::new());
        // An empty record cannot be sent to a later member.
        self.corrupt_through = Some(self.log.last().index);
    }

    /// Commits the whole log once it is durable. Returns whether that changed anything.
    pub(crate) fn commit_alone(&mut self) -> bool {
        let (commit, last) = (self.log.commit(), self.log.last().index);
        if self.log.durable() == last {
            self.log.restore_commit(last);
        }
        self.log.commit() > commit
    }

    /// The end of an impaired member's log, if no other member could have replaced its records.
    pub(crate) fn committed_alone(&self) -> Option<Position> {
        let is_known = !self.snapshots.is_missing(&self.log)
            && self.membership.pending(self.log.commit()).is_none();
        (is_known && self.is_alone() && !self.is_intact() && !self.is_survivor())
            .then(|| self.log.last())
    }

    /// Appends a record without a leader.
    fn append_alone(&mut self, context: &mut Context<'_>, entries: AppendEntryBuilder) {
        self.log.append(self.term(), view!(self).next_record(entries, self.term()), context.out);
    }

    /// Makes this fenced member the survivor of a rescue.
    pub(crate) fn begin_rescue(&mut self, context: &mut Context<'_>, incarnation: Incarnation) {
        let (term, last) = (incarnation.first_term(), self.recovery.stored_end(&self.log).index);
        context.out.report(self.group, Report::Rescued { term, last });
        self.terms.adopt(context.out, term);
    }

    /// Whether the last write of the term is durable, and with it all earlier writes.
    pub(crate) fn has_durable_term(&self) -> bool {
        self.terms.is_durable()
    }

    /// Gives up the lost records, and appends the state machine's `entry`, if any. A survivor becomes the
    /// only member.
    pub(crate) fn accept_loss(
        &mut self,
        context: &mut Context<'_>,
        entry: Option<Bytes>,
        is_survivor: bool,
    ) {
        let alone = PeerState { cluster_size: 1, peers: vec![self.me], domain: Default::default() };
        let alone = alone.to_bytes();
        let mut entries = vec![];
        // A log that has lost its incarnation's first snapshot must be renumbered again.
        let renumbers =
            is_survivor || Incarnation::of(self.log.last().term) < Incarnation::of(self.term());
        entries.extend(renumbers.then(|| (EntryKind::PeerState, &alone[..])));
        self.has_unrecorded_loss |= renumbers && !is_survivor;
        let id = renumbers.then(|| self.take_election_id(context)).flatten();
        entries.extend(id.as_ref().map(|id| (Election::ENTRY, &id[..])));
        entries.extend(entry.as_deref().map(|entry| (EntryKind::Normal, entry)));
        if !entries.is_empty() {
            self.append_alone(context, append_entry_of(&entries));
        }
        if renumbers {
            self.membership.append(self.log.last().index, Members::new([self.me]));
            self.members_changed();
        }
        if self.snapshots.is_missing(&self.log) {
            self.corrupt_through = Some(self.log.last().index);
        }
        self.become_intact(context);
    }

    /// The index at which a survivor's next snapshot renumbers its log; `None` if that is not due.
    pub(crate) fn renumbers_to(&self) -> Option<Index> {
        self.is_alone().then(|| self.unreached_first_index())?
    }

    /// The first index of the last record's incarnation, if the log ends before it.
    fn unreached_first_index(&self) -> Option<Index> {
        let is_known = self.recovery.tail().is_none_or(|tail| !tail.is_term_assumed());
        let last = (self.mandate.policy.takes_census && is_known)
            .then(|| self.recovery.stored_end(&self.log))?;
        Some(Incarnation::of(last.term).first_index()).filter(|first| last.index < *first)
    }

    /// Whether a rescue from this member has begun and is not complete, also before a restart. After
    /// one, any loss needs a new census: another replica may have a corrupt record, and lost records may
    /// have completed the rescue and added members.
    pub(crate) fn is_survivor(&self) -> bool {
        let may_resume = self.is_intact()
            || self.mandate.rescue == Some(Rescue::Renumbering) && self.recovery.tail().is_none();
        self.mandate.is_salvaging() || may_resume && self.unreached_first_index().is_some()
    }

    /// Takes what the group's recovery allows this member.
    #[inline(always)]
    pub(crate) fn permit(&mut self, context: &mut Context<'_>, mandate: Mandate) {
        let waits = mandate.awaits_census;
        let has_waited = core::mem::replace(&mut self.mandate, mandate).awaits_census;
        if waits && matches!(self.state, State::Candidate(_)) {
            self.become_follower(context, None);
        } else if has_waited && !waits {
            self.campaign_if_alone();
        }
    }

    /// Whether a rescue, or the question of one, keeps this member from campaigning.
    pub(super) fn is_held_back(&self) -> bool {
        self.mandate.awaits_census || self.is_renumbering()
    }

    /// Whether this configured member has the whole log since a rescue, and no record has added it.
    pub(crate) fn was_left_out(&self) -> bool {
        let base = self.log.base();
        let is_whole =
            base.index > Index::ZERO && base.index == Incarnation::of(base.term).first_index();
        is_whole
            && self.was_member()
            && self.is_intact()
            && !self.is_opening()
            && !self.members().contains(&self.me)
            && self.membership.ever().all(|peer| peer != self.me)
    }

    /// Whether a survivor's log is not yet renumbered on its disk.
    pub(super) fn is_renumbering(&self) -> bool {
        self.renumbers_to().is_some() || self.is_alone() && self.receiving_snapshot()
    }

    /// The position under which a snapshot of the state at `position` is stored.
    pub(super) fn snapshot_label(&self, position: Position) -> Position {
        let index = self.renumbers_to().filter(|_| position == self.log.last() && self.is_intact());
        Position { index: index.unwrap_or(position.index), ..position }
    }
}
