//! Repair of corrupt records that a start finds in the log, without a leader.
//!
//! The member keeps the records after the corrupt one on its disk. It requests the corrupt record
//! from any member whose log has the same *anchor*: a position at or after that record, which the
//! next readable record or the store names. By the Log Matching Property the response is the record
//! that was lost. The member holds it in memory until a snapshot covers it, and reads on.
//!
//! Invariant: until the whole log is read, the member neither campaigns nor acknowledges, and it
//! votes by the end of the log on its disk. Nothing is written, so a crash restarts the repair. If
//! a leader makes contact first, the member discards the unread records and recovers them from that
//! leader (see `recovery`).

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::format;
use alloc::string::String;
use alloc::vec;

use bytes::Bytes;

use super::catchup::leader::Load;
use super::recovery::{IntactSince, LostState, RecoveryState};
use super::{Context, DropReason, Position, Raft, send_to};
use crate::command::{Command, Destination, Report};
use crate::event::{Damage, Damaged, Impairment, Loss, StoreMark};
use crate::ids::{ByteCount, Index, LoadId, PeerId, Term};
use crate::subject::{self, Subject};
use crate::time::Time;
use crate::wire::{AppendEntry, AppendEntryBuilder, RecordRequest};

/// The records on disk from the first corrupt one on, which are not part of the log yet.
#[derive(Debug)]
pub(super) struct UnreadTail {
    /// The damage of the record after the log's last.
    damage: Damage,
    /// The last record on disk. While that is unread, the term is the highest that it can have.
    end: Position,
    pub(super) is_term_assumed: bool,
    /// The last record that the store or the log's last record shows to be committed.
    pub(super) commit: Index,
    /// The first corrupt record that the store has not applied, if it has applied the first of all.
    pub(super) needed: Index,
    /// The progress of the state machine's own store.
    machine: StoreMark,
    /// The position that identifies the corrupt records up to it.
    anchor: Option<Position>,
    /// Bytes of the corrupt records that were replaced in memory.
    replaced: u64,
    step: Step,
    inbox: Subject,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Loading records.
    Loading,
    /// The next record is corrupt. It is requested again at this time, if it has an anchor.
    Missing { retry_at: Time },
    /// The next record is corrupt, and the memory for replacements is used up.
    Full,
    /// Only a leader can repair the log.
    Stuck,
}

/// The inboxes of the members for which a record is being loaded.
pub(super) type RecordInboxes = BTreeMap<PeerId, Subject>;

impl UnreadTail {
    /// The end of the log as far as votes are concerned.
    pub(super) const fn end(&self) -> Position {
        self.end
    }

    pub(super) fn listens_at(&self, subject: &Subject) -> bool {
        self.inbox == *subject
    }

    /// The time of the next request.
    pub(super) const fn deadline(&self) -> Option<Time> {
        match (self.step, self.anchor) {
            (Step::Missing { retry_at }, Some(_)) => Some(retry_at),
            _ => None,
        }
    }

    /// The loss that the member reports until the log is read.
    pub(super) fn impairment(&self, promised: Term) -> Impairment {
        Impairment { lost: Loss::Records { promised }, found: vec![self.damage.clone()] }
    }
}

impl Raft {
    /// Starts to repair the record after the log's last. The log on disk ends at `last`.
    pub(super) fn begin_log_repair(
        &mut self,
        context: &mut Context<'_>,
        damage: Damage,
        last: Index,
        machine: StoreMark,
    ) {
        let end = Position { index: last, term: self.hard_state.term.max(self.log.last().term) };
        let end =
            if machine.applied == last { Position { term: machine.term, ..end } } else { end };
        let inbox = subject::raft_reply(context.random);
        context.out.subscribe(self.group, inbox.clone());
        let tail = UnreadTail {
            damage,
            end,
            machine,
            is_term_assumed: machine.applied != last,
            commit: machine.begun(),
            needed: Index::ZERO,
            anchor: None,
            replaced: 0,
            step: Step::Loading,
            inbox,
        };
        self.tail = Some(Box::new(tail));
        let load = context.out.load(self.group, last, last, context.limits.load);
        self.loads.insert(load, Load::TailEnd);
        self.read_tail(context);
        if self.census.enabled && machine.applied > self.log.last().index {
            self.check_tail(context, machine.applied.next());
        }
    }

    /// Looks for a corrupt record from `first` on, because a census must know what a rescue would lose.
    pub(super) fn check_tail(&mut self, context: &mut Context<'_>, first: Index) {
        if let Some(tail) = self.tail.as_ref().filter(|tail| first <= tail.end.index) {
            let load = context.out.load(self.group, first, tail.end.index, context.limits.load);
            self.loads.insert(load, Load::TailCheck(first));
        }
    }

    /// Loads the records after the log's last, or ends the repair if there are none.
    fn read_tail(&mut self, context: &mut Context<'_>) {
        let next = self.log.last().index.next();
        let Some(tail) = &mut self.tail else { return };
        tail.anchor.take_if(|anchor| anchor.index < next);
        if next <= tail.end.index {
            return self.load_tail(context, next, context.limits.load);
        }
        self.close_tail(context);
        if self.is_intact() {
            self.census.voting_end = None;
            self.intact_since = Some(IntactSince::Start(self.log.last().index));
            if !self.others.is_empty() {
                context.out.report(self.group, Report::Repaired { last: self.log.last().index });
            }
            self.campaign_if_alone();
        }
    }

    fn load_tail(&mut self, context: &mut Context<'_>, first: Index, bytes: ByteCount) {
        let Some(tail) = &mut self.tail else { return };
        tail.step = Step::Loading;
        let load = context.out.load(self.group, first, tail.end.index, bytes);
        self.loads.insert(load, Load::Tail(first));
    }

    fn close_tail(&mut self, context: &mut Context<'_>) -> Option<Damage> {
        let tail = self.tail.take()?;
        context.out.unsubscribe(&tail.inbox);
        self.loads
            .retain(|_, load| !matches!(load, Load::Tail(_) | Load::TailEnd | Load::TailCheck(_)));
        Some(tail.damage)
    }

    /// Discards the unread records, if there are any, once their loss is on disk.
    pub(super) fn discard_tail(&mut self, context: &mut Context<'_>) {
        let Some(end) = self.tail.as_ref().map(|_| self.voting_end()) else { return };
        let knows_end = self.census.enabled && matches!(self.recovery, RecoveryState::Intact);
        if let Some(damage) = self.close_tail(context) {
            // A vote that waits for the disk must not follow the record of the loss.
            self.deferred_sends.clear();
            self.found.retain(|found| *found != damage);
            self.impair(context, LostState::Records, vec![damage]);
            self.log.end_here(context.out);
            // The leader may fail, and its successor need this member's vote.
            self.census.voting_end = knows_end.then_some(end);
        }
    }

    /// Handles the last record on disk, which has the term that votes must go by.
    pub(super) fn tail_end_loaded(&mut self, records: &[Bytes]) {
        if let (Some(tail), Some(Ok(entry))) =
            (&mut self.tail, records.first().map(AppendEntry::decode))
            && entry.previous_index.next() == tail.end.index
        {
            (tail.end.term, tail.is_term_assumed) = (entry.term, false);
            tail.commit = tail.commit.max(entry.commit.min(tail.end.index));
        }
    }

    /// Handles records from `first` on: the next ones of the log, or those after a corrupt run.
    pub(super) fn tail_loaded(
        &mut self,
        context: &mut Context<'_>,
        first: Index,
        records: &[Bytes],
    ) {
        if first == self.log.last().index.next() {
            if records.iter().all(|record| self.replay_tail(context, record)) {
                self.read_tail(context);
            }
            return;
        }
        let entry = records.first().and_then(|record| AppendEntry::decode(record).ok());
        let anchor = entry
            .map(|entry| Position { index: entry.previous_index, term: entry.previous_term })
            .filter(|anchor| anchor.index.next() == first);
        self.await_record(context, anchor);
    }

    /// Handles a failed load of a corrupt record. Returns false if the load is not a repair's.
    pub(super) fn tail_load_failed(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        damage: &Damage,
    ) -> bool {
        let index = match self.loads.get(&load) {
            Some(Load::Tail(index)) => Some(*index),
            Some(Load::TailEnd) => None,
            Some(Load::TailCheck(index)) => {
                self.tail.iter_mut().for_each(|tail| tail.needed = *index);
                None
            }
            _ => return false,
        };
        self.loads.remove(&load);
        let (Some(index), Some(tail)) = (index, &mut self.tail) else { return true };
        let next = self.log.last().index.next();
        if tail.anchor.is_some() {
            let anchor = tail.anchor;
            self.await_record(context, anchor);
            return true;
        }
        let applied = Position { index: tail.machine.applied, term: tail.machine.term };
        let end = tail.end.index;
        // Only the first record of a corrupt run is reported.
        if index == next {
            tail.damage = damage.clone();
            self.note_damage(context, Damaged::Log(damage.clone()));
        }
        if index < end {
            self.load_tail(context, index.next(), ByteCount::new(1));
        } else {
            let anchor = Some(applied).filter(|applied| (next..=end).contains(&applied.index));
            self.await_record(context, anchor);
        }
        true
    }

    fn await_record(&mut self, context: &mut Context<'_>, anchor: Option<Position>) {
        let Some(tail) = &mut self.tail else { return };
        (tail.anchor, tail.step) = (anchor, Step::Missing { retry_at: context.now });
        self.request_record(context);
    }

    /// Requests the missing record from every other member, if a request is due.
    pub(super) fn request_record(&mut self, context: &mut Context<'_>) {
        let Some(tail) = &mut self.tail else { return };
        let due = tail.deadline().is_some_and(|retry_at| retry_at <= context.now);
        let Some(anchor) = tail.anchor.filter(|_| due) else { return };
        tail.step = Step::Missing { retry_at: context.now + context.timers.heartbeat };
        if self.others.is_empty() {
            return;
        }
        let request = RecordRequest {
            sender: self.me,
            index: self.log.last().index.next(),
            anchor_index: anchor.index,
            anchor_term: anchor.term,
        };
        context.out.push(Command::Send {
            to: Destination::Peers(self.others.clone()),
            subject: self.subjects.votes.clone(),
            reply: Some(tail.inbox.clone()),
            payload: request.to_bytes(),
        });
    }

    /// Handles a member's response to a record request. Several members may respond to each.
    pub(super) fn handle_record_response(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        record: &Bytes,
    ) -> Result<(), DropReason> {
        if from.is_some() {
            self.check_sender(from, from)?;
        }
        let entry = AppendEntry::decode(record)?;
        let Some(&UnreadTail { anchor: Some(anchor), step: Step::Missing { .. }, .. }) =
            self.tail.as_deref()
        else {
            return Ok(());
        };
        let is_anchor = entry.previous_index.next() == anchor.index;
        let fits = entry.term == anchor.term || entry.term < anchor.term && !is_anchor;
        if fits && self.follows_log(&entry) && !entry.entries.is_empty() {
            // A copy, because a slice would keep the peer's whole frame in memory.
            self.replace_record(context, &Bytes::copy_from_slice(record));
        }
        Ok(())
    }

    /// Replaces the corrupt record with an empty one, if no other member can have it. Returns
    /// whether it did.
    pub(crate) fn skip_corrupt_record(&mut self, context: &mut Context<'_>) -> bool {
        let Some(tail) = self.tail.as_ref().filter(|_| self.is_sole_member()) else { return false };
        if tail.step == Step::Stuck && self.census.is_rescuing {
            self.discard_tail(context);
            return true;
        }
        if !matches!(tail.step, Step::Missing { .. } | Step::Full) {
            return false;
        }
        let (term, end) = (tail.anchor.unwrap_or(tail.end).term, tail.end.index);
        if tail.anchor.is_none() && matches!(self.recovery, RecoveryState::Intact) {
            // Nothing shows what the record did, as if the log had lost its end.
            let damage = tail.damage.clone();
            self.found.retain(|found| *found != damage);
            self.impair(context, LostState::Records, vec![damage]);
        }
        let record = self.next_record(AppendEntryBuilder::new(), term);
        self.replace_record(context, &record);
        // The later records may depend on the lost one, so no other member could apply them.
        self.corrupt_through = Some(end);
        true
    }

    /// Encodes the record that follows the log's last.
    pub(super) fn next_record(&self, entries: AppendEntryBuilder, term: Term) -> Bytes {
        let last = self.log.last();
        entries.finish(self.me, term, self.commit, last.term, last.index, Term::ZERO)
    }

    fn replace_record(&mut self, context: &mut Context<'_>, record: &Bytes) {
        let Some(tail) = &mut self.tail else { return };
        if tail.replaced > context.limits.log_cache.get() && !self.census.is_sole {
            return tail.step = Step::Full;
        }
        tail.replaced += record.len() as u64;
        if self.replay_tail(context, record) {
            self.log.replace_last(record.clone());
            self.corrupt_through = Some(self.log.last().index);
            self.read_tail(context);
        }
    }

    fn follows_log(&self, entry: &AppendEntry) -> bool {
        let last = self.log.last();
        let same_term = entry.previous_term == last.term || last.term == Term::ZERO;
        entry.previous_index == last.index && same_term && entry.term >= last.term
    }

    /// Adds the next record to the log, as a start does. Returns false if it does not belong there.
    fn replay_tail(&mut self, context: &mut Context<'_>, record: &Bytes) -> bool {
        let index = self.log.last().index.next();
        let entry = AppendEntry::decode(record).ok().filter(|entry| self.follows_log(entry));
        let (Some(entry), Some(tail)) = (entry, &self.tail) else {
            self.await_leader();
            return false;
        };
        let begun = tail.machine.begun();
        // A change may depend on one in a record that a member without peers has skipped.
        if let Err(error) = self.replay_change(index, &entry, context.limits)
            && !self.census.is_sole
        {
            self.halt(context, format!("log record {index}: {error}"));
            return false;
        }
        self.snapshots.barrier.note_commit(entry.commit);
        self.log.replay(entry.term, record);
        self.commit = self.commit.max(begun.max(entry.commit).min(index));
        if entry.term > self.term {
            self.enter_term(entry.term);
        }
        true
    }

    const fn await_leader(&mut self) {
        if let Some(tail) = &mut self.tail {
            tail.step = Step::Stuck;
        }
    }

    /// Serves another member's record request, if this log contains the anchor.
    pub(super) fn handle_record_request(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        reply: Option<Subject>,
        payload: &Bytes,
    ) -> Result<(), DropReason> {
        let RecordRequest { sender, index, anchor_index, anchor_term } =
            RecordRequest::decode(payload)?;
        let peer = self.check_sender(from, Some(sender))?;
        let has_record = (self.log.first()..=anchor_index.min(self.log.durable())).contains(&index)
            && self.log.term(anchor_index) == Some(anchor_term);
        let Some(inbox) = reply.filter(|_| has_record && peer != self.me) else { return Ok(()) };
        if let Some(record) = self.log.record(index) {
            context.out.push(send_to(peer, inbox, None, record.clone()));
        } else if let Entry::Vacant(entry) = self.record_inboxes.entry(peer) {
            entry.insert(inbox);
            let load = context.out.load(self.group, index, index, context.limits.load);
            self.loads.insert(load, Load::Record(peer));
        }
        Ok(())
    }

    /// Sends the record that was loaded for another member.
    pub(super) fn send_loaded_record(
        &mut self,
        context: &mut Context<'_>,
        peer: PeerId,
        records: &[Bytes],
    ) {
        if let (Some(inbox), Some(record)) = (self.record_inboxes.remove(&peer), records.first()) {
            context.out.push(send_to(peer, inbox, None, record.clone()));
        }
    }

    /// Describes what the repair is waiting for.
    pub(super) fn describe_log_repair(&self) -> Option<String> {
        let (tail, index) = (self.tail.as_ref()?, self.log.last().index.next());
        Some(match tail.deadline() {
            _ if self.others.is_empty() => {
                format!("record {index} is corrupt, and the group has no other member")
            }
            Some(_) => format!("requesting the corrupt record {index} from the other members"),
            None if tail.step == Step::Loading => format!("reading the log from record {index}"),
            None => "waiting for a leader to recover records from".into(),
        })
    }
}
