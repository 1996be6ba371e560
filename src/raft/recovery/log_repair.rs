//! Repair of corrupt records in the log. It needs no leader.
//!
//! The member keeps the records after the corrupt one on its disk. It requests the corrupt record
//! from any member whose log has the same *anchor*: a position at or after that record, which the
//! next readable record or the store names. By the Log Matching Property the response is the record
//! that was lost. The member holds it in memory until a snapshot covers it, and reads on.
//!
//! Invariant: until the whole log is read, the member neither campaigns nor acknowledges, and it
//! votes by the end of the log on its disk. No record is written, so a crash restarts the repair.
//! `leader_repair` has the steps for a record that no member supplies.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::cmp::Ordering;

use bytes::Bytes;

use super::{IntactSince, Recovery, RecoveryState};
use crate::command::{LogChange, Report};
use crate::event::{Damage, Damaged, Impairment, Loss, StoreMark};
use crate::ids::{ByteCount, Index, LoadId, PeerId, Term};
use crate::raft::{Env, Load, Loads, Log, Position, View};
use crate::subject::{self, Subject};
use crate::time::Time;
use crate::wire::control::recovery::Replica;
use crate::wire::{AppendEntry, AppendEntryBuilder, EntryKind, Op, RecordRequest};

/// The records on disk from the first corrupt one on, which are not part of the log yet.
#[derive(Debug)]
pub(crate) struct UnreadTail {
    /// The damage of the record after the log's last.
    damage: Damage,
    /// The last record on disk. While that is unread, the term is the highest that it can have.
    pub(super) end: Position,
    is_term_assumed: bool,
    /// The last record that the store or the log's last record shows to be committed.
    commit: Index,
    /// The first corrupt record that the store has not applied, if it has applied the first of all.
    needed: Index,
    /// The progress of the state machine's own store.
    machine: StoreMark,
    /// The position that identifies the corrupt records up to it.
    anchor: Option<Position>,
    /// The term whose leader has shown that its log has the anchor.
    anchor_shown_in: Option<Term>,
    /// An upper limit on the bytes of the corrupt records that were replaced in memory.
    replaced: u64,
    /// The time since which that memory is used up.
    full_since: Option<Time>,
    /// Whether the unread records are known to continue the log. Those after a leader's snapshot are not.
    is_joined: bool,
    /// Whether a record that the store lacks was skipped, and no message has followed it.
    hides_sequences: bool,
    /// The servers that may have copied the log, although it may not name them.
    learners: Vec<PeerId>,
    step: Step,
    inbox: Subject,
    loads: Loads,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Loading records.
    Loading,
    /// The next record is corrupt. It is requested again at this time, if it has an anchor.
    Missing { retry_at: Time },
    /// The next record is corrupt, and the store copies the messages of a snapshot that covers it.
    Copying,
    /// The next record does not continue the log.
    Stuck,
}

/// What a leader's message shows about the anchor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The leader's log has it, and so the corrupt records before it.
    Shared,
    /// The leader's log lacks it, so no record after it was committed.
    Contradicted,
    Inconclusive,
}

/// Whether a record of a stream has a message, whose sequence shows how many came before it.
fn has_message(record: &AppendEntry) -> bool {
    record.entries.views().any(|(kind, data)| {
        kind == EntryKind::Normal
            && matches!(Op::of(data), Ok(Op::Message | Op::CompressedMessage | Op::BatchCommit))
    })
}

impl UnreadTail {
    pub(crate) fn listens_at(&self, subject: &Subject) -> bool {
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

    pub(crate) const fn is_term_assumed(&self) -> bool {
        self.is_term_assumed
    }

    pub(crate) fn awaits(&self, load: LoadId) -> bool {
        self.loads.get(load).is_some()
    }

    pub(crate) fn take_load(&mut self, load: LoadId) -> Option<Load> {
        self.loads.take(load)
    }

    /// What a census needs to know of the unread records.
    pub(crate) fn replica(&self, log: &Log) -> Replica {
        let commit = self.commit.max(log.commit());
        let gap = Some(log.last().index.next().max(self.needed));
        Replica { is_term_assumed: self.is_term_assumed, commit, gap, ..Replica::default() }
    }

    /// Looks for a corrupt record from `first` on, because a census must know what a rescue would lose.
    pub(crate) fn check(&mut self, env: &mut Env<'_>, first: Index) {
        if first <= self.end.index {
            self.loads.records(env, first, self.end.index, Load::TailCheck(first));
        }
    }

    /// Handles records that were loaded to check them, or to learn the term that votes must go by.
    pub(crate) fn inspect(&mut self, env: &mut Env<'_>, purpose: Load, records: &[Bytes]) {
        if let Load::TailCheck(first) = purpose {
            self.check(env, first.plus(records.len().max(1) as u64));
        } else if purpose == Load::TailEnd
            && let Some(Ok(entry)) = records.first().map(AppendEntry::decode)
            && entry.previous_index.next() == self.end.index
        {
            (self.end.term, self.is_term_assumed) = (entry.term, false);
            self.commit = self.commit.max(entry.commit.min(self.end.index));
        }
    }

    fn load(&mut self, env: &mut Env<'_>, first: Index, bytes: ByteCount) {
        self.step = Step::Loading;
        let load = env.out.load(env.view.group, first, self.end.index, bytes);
        self.loads.insert(load, Load::Tail(first));
    }

    pub(crate) fn await_record(&mut self, env: &mut Env<'_>, anchor: Option<Position>) {
        self.anchor_shown_in = self.anchor_shown_in.filter(|_| anchor == self.anchor);
        (self.anchor, self.step) = (anchor, Step::Missing { retry_at: env.now });
        self.request_record(env);
    }

    /// Whether there are readable records to keep, and a way to reach them. Replacements that have used up
    /// their memory wait for a snapshot, which a state machine may be unable to take.
    pub(crate) fn is_worth_keeping(&self, env: &Env<'_>) -> bool {
        let has_waited = |since| env.now.since(since) >= env.timers.lost_quorum;
        match self.step {
            Step::Loading | Step::Copying => true,
            Step::Missing { .. } => {
                self.anchor.is_some() && !self.full_since.is_some_and(has_waited)
            }
            Step::Stuck => false,
        }
    }

    /// The record after which the leader's records are of use, if one is missing. Those after the anchor
    /// show whether the leader has it.
    pub(crate) fn catchup_start(&self, view: &View<'_>) -> Option<Position> {
        self.deadline()?;
        self.anchor.map(|anchor| if self.trusts(view.term) { view.log.last() } else { anchor })
    }

    /// Whether the records of this term's leader are the corrupt ones.
    pub(crate) fn trusts(&self, term: Term) -> bool {
        self.anchor_shown_in == Some(term)
    }

    /// Compares the anchor with a record of the leader of `term`, which `is_last` if its log ends there.
    pub(crate) fn compare(&mut self, term: Term, record: Position, is_last: bool) -> Evidence {
        let Some(anchor) = self.anchor.filter(|_| self.deadline().is_some()) else {
            return Evidence::Inconclusive;
        };
        if record == anchor {
            self.anchor_shown_in = Some(term);
            return Evidence::Shared;
        }
        let is_contradicted = match record.index.cmp(&anchor.index) {
            Ordering::Less => is_last || record.term > anchor.term,
            Ordering::Equal => true,
            Ordering::Greater => record.term < anchor.term,
        };
        if is_contradicted { Evidence::Contradicted } else { Evidence::Inconclusive }
    }

    /// Ends the requests for the missing record, because the store copies a snapshot that covers it.
    pub(crate) const fn await_copy(&mut self) {
        self.step = Step::Copying;
    }

    /// Passes over the records that a leader's snapshot covers. Returns whether there are later ones.
    pub(crate) fn skip_through(&mut self, covered: Index) -> bool {
        self.loads.cancel(|load| *load != Load::TailEnd);
        (self.step, self.is_joined, self.full_since) = (Step::Loading, false, None);
        self.end.index > covered
    }

    /// The progress of the state machine's store when the repair began.
    pub(crate) const fn machine(&self) -> StoreMark {
        self.machine
    }

    pub(crate) fn set_learners(&mut self, servers: &[PeerId]) {
        self.learners = servers.to_vec();
    }

    /// The servers that may have the missing record. The unread records may have added a former member again.
    pub(crate) fn holders(&self, view: &View<'_>) -> Arc<[PeerId]> {
        let members = view.membership.others_ever();
        let learners = self.learners.iter().filter(|it| **it != view.me && !members.contains(it));
        members.iter().chain(learners).copied().collect()
    }

    /// Requests the missing record from its [holders](Self::holders), if a request is due.
    pub(crate) fn request_record(&mut self, env: &mut Env<'_>) {
        let due = self.deadline().is_some_and(|retry_at| retry_at <= env.now);
        let Some(anchor) = self.anchor.filter(|_| due) else { return };
        self.step = Step::Missing { retry_at: env.now + env.timers.heartbeat };
        let to = self.holders(env.view);
        if to.is_empty() {
            return;
        }
        let request = RecordRequest {
            sender: env.view.me,
            index: env.view.log.last().index.next(),
            anchor_index: anchor.index,
            anchor_term: anchor.term,
        };
        env.out.push(env.view.subjects.to_voters(to, Some(&self.inbox), request.to_bytes()));
    }

    /// Whether a member's response is the missing record.
    pub(crate) fn is_missing(&self, log: &Log, entry: &AppendEntry) -> bool {
        let (Some(anchor), Step::Missing { .. }) = (self.anchor, self.step) else { return false };
        let is_anchor = entry.previous_index.next() == anchor.index;
        let fits = entry.term == anchor.term || entry.term < anchor.term && !is_anchor;
        fits && log.is_continued_by(entry) && !entry.entries.is_empty()
    }

    /// Accounts for a replacement in memory. Returns false if those before it exceed `max` bytes.
    pub(crate) fn reserve(&mut self, env: &Env<'_>, record: &Bytes, max: u64) -> bool {
        if self.replaced > max {
            self.replaced = env.view.log.replaced_bytes();
        }
        let fits = self.replaced <= max;
        match fits {
            true => (self.replaced, self.full_since) = (self.replaced + record.len() as u64, None),
            false => _ = self.full_since.get_or_insert(env.now),
        }
        fits
    }

    /// Decodes the log's next record, and returns it with the last index known to be committed.
    /// If it does not belong there, only a leader can repair the log.
    pub(crate) fn admit(
        &mut self,
        env: &mut Env<'_>,
        record: &Bytes,
    ) -> Option<(Index, AppendEntry)> {
        let log = env.view.log;
        let Some(entry) = AppendEntry::decode(record).ok().filter(|it| log.is_continued_by(it))
        else {
            self.step = Step::Stuck;
            return None;
        };
        if !core::mem::replace(&mut self.is_joined, true) {
            env.out.write(env.view.group, LogChange::Compact { through: log.base().index });
        }
        self.hides_sequences = self.hides_sequences && !has_message(&entry);
        let begun =
            if self.machine.vouches_for(entry.term) { self.machine.begun() } else { Index::ZERO };
        Some((begun.max(entry.commit), entry))
    }

    pub(crate) fn is_stuck(&self) -> bool {
        self.step == Step::Stuck
    }

    /// Describes what the repair is waiting for.
    pub(super) fn describe(&self, view: &View<'_>) -> String {
        let index = view.log.last().index.next();
        match self.deadline() {
            _ if self.holders(view).is_empty() => {
                format!("record {index} is corrupt, and the group has no other member")
            }
            Some(_) => format!("requesting the corrupt record {index} from the other members"),
            None if self.step == Step::Copying => {
                format!(
                    "copying the messages of a snapshot that replaces the corrupt record {index}"
                )
            }
            None if self.step == Step::Loading => format!("reading the log from record {index}"),
            None => "waiting for a leader to recover records from".into(),
        }
    }
}

impl Recovery {
    pub(crate) fn tail(&self) -> Option<&UnreadTail> {
        self.tail.as_deref()
    }

    pub(crate) fn tail_mut(&mut self) -> Option<&mut UnreadTail> {
        self.tail.as_deref_mut()
    }

    pub(crate) fn halt(&mut self) {
        self.tail.iter_mut().for_each(|tail| tail.loads.cancel(|_| true));
    }

    /// Starts to repair the record after the log's last. The log on disk ends at `last`.
    pub(crate) fn begin_log_repair(
        &mut self,
        env: &mut Env<'_>,
        damage: Damage,
        last: Index,
        machine: StoreMark,
    ) {
        let end = Position { index: last, term: env.view.promised.max(env.view.log.last().term) };
        let end =
            if machine.applied == last { Position { term: machine.term, ..end } } else { end };
        self.tail.take().into_iter().for_each(|before| env.out.unsubscribe(&before.inbox));
        let inbox = subject::inboxes::raft_reply(env.random);
        env.out.subscribe(env.view.group, inbox.clone());
        let mut loads = Loads::default();
        loads.records(env, last, last, Load::TailEnd);
        self.tail = Some(Box::new(UnreadTail {
            damage,
            end,
            machine,
            is_term_assumed: machine.applied != last,
            commit: machine.begun(),
            needed: Index::ZERO,
            anchor: None,
            anchor_shown_in: None,
            replaced: 0,
            full_since: None,
            is_joined: true,
            hides_sequences: false,
            learners: Vec::new(),
            step: Step::Loading,
            inbox,
            loads,
        }));
    }

    /// Loads the records after the log's last, or ends the repair if there are none.
    /// Returns whether the member has become intact.
    pub(crate) fn read_tail(&mut self, env: &mut Env<'_>) -> bool {
        let last = env.view.log.last().index;
        let Some(tail) = &mut self.tail else { return false };
        tail.anchor.take_if(|anchor| anchor.index < last.next());
        if last.next() <= tail.end.index {
            tail.load(env, last.next(), env.limits.load);
            return false;
        }
        env.out.unsubscribe(&tail.inbox);
        if let Some(tail) =
            self.tail.take().filter(|it| it.hides_sequences && !self.lacks_records())
        {
            // The stream must skip the sequences that those records may have assigned.
            self.found.retain(|found| *found != tail.damage);
            self.lose_records(env, tail.damage);
        }
        if self.is_intact() {
            self.voting_end = None;
            self.intact_since = Some(IntactSince::Start(last));
            if !env.view.membership.others().is_empty() {
                env.out.report(env.view.group, Report::Repaired { last });
            }
        }
        self.is_intact()
    }

    /// Gives up the unread records, and records their loss on disk.
    pub(crate) fn discard_tail(&mut self, env: &mut Env<'_>, has_census: bool) {
        let end = self.voting_end(env.view.log);
        let knows_end = has_census && matches!(self.state, RecoveryState::Intact);
        let Some(tail) = self.tail.take() else { return };
        env.out.unsubscribe(&tail.inbox);
        self.found.retain(|found| *found != tail.damage);
        self.lose_records(env, tail.damage);
        match tail.is_joined {
            true => env.view.log.end_here(env.out),
            // The records that the snapshot covers may be of another history.
            false => {
                _ = env
                    .out
                    .write(env.view.group, LogChange::Reset { last: env.view.log.last().index })
            }
        }
        // The leader may fail, and its successor need this member's vote.
        self.voting_end = knows_end.then(|| end.into());
    }

    /// Gives up the corrupt record, if one is missing, and returns an empty one to take its place.
    pub(crate) fn skip_record(&mut self, env: &mut Env<'_>, is_stream: bool) -> Option<Bytes> {
        let tail = self
            .tail
            .as_mut()
            .filter(|it| matches!(it.step, Step::Missing { .. } | Step::Copying))?;
        tail.hides_sequences |= is_stream && env.view.log.last().index >= tail.machine.applied;
        let term = tail.anchor.unwrap_or(tail.end).term;
        if tail.anchor.is_none() && matches!(self.state, RecoveryState::Intact) {
            // Nothing shows what the record did, as if the log had lost its end.
            let damage = tail.damage.clone();
            self.found.retain(|found| *found != damage);
            self.lose_records(env, damage);
        }
        Some(env.view.next_record(AppendEntryBuilder::new(), term))
    }

    /// Handles a failed load of a corrupt record.
    pub(crate) fn tail_load_failed(&mut self, env: &mut Env<'_>, purpose: Load, damage: Damage) {
        let next = env.view.log.last().index.next();
        // Only the first record of a corrupt run is reported.
        if let Some(tail) = self.tail_mut().filter(|it| it.anchor.is_none())
            && purpose == Load::Tail(next)
        {
            tail.damage = damage.clone();
            env.out.report(env.view.group, self.note_damage(Damaged::Log(damage)));
        }
        let Some(tail) = &mut self.tail else { return };
        match purpose {
            Load::TailCheck(index) => tail.needed = index,
            Load::Tail(index) if tail.anchor.is_none() && index < tail.end.index => {
                tail.load(env, index.next(), ByteCount::new(1));
            }
            Load::Tail(_) => {
                let applied = Position { index: tail.machine.applied, term: tail.machine.term };
                let is_unread = (next..=tail.end.index).contains(&applied.index);
                tail.await_record(env, tail.anchor.or(is_unread.then_some(applied)));
            }
            _ => {}
        }
    }
}
