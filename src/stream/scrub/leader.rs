//! A leader goes through its stream and compares it with the others'.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use super::reading::{Read, Reading};
use super::{Difference, RUNS};
use crate::command::{Command, Destination, Report};
use crate::context::Context;
use crate::event::StoredMessage;
use crate::ids::{Index, LoadId, PeerId, Sequence};
use crate::outbox::Outbox;
use crate::stream::Stream;
use crate::stream::contents::Contents;
use crate::subject::{self, Subject};
use crate::time::Time;
use crate::wire::{Comparison, ComparisonMessage, RangeDigest};

/// What a question costs at least, as a part of a turn: a range of one message is not for nothing.
const LEAST: u64 = 64;

/// A leader's comparison.
#[derive(Debug)]
pub(super) struct Comparing {
    step: Step,
    /// The first sequence that is not compared yet, and the last of this round.
    next: Sequence,
    through: Sequence,
    /// Messages of the next question at most.
    most: usize,
    /// Bytes that are left of this turn.
    left: u64,
    /// Who is asked in this round.
    asked: Arc<[PeerId]>,
    /// Who has ever answered: members of our own kind.
    ours: BTreeSet<PeerId>,
    differences: Vec<Difference>,
    /// Where somebody may still answer who never did, and was too slow: a member of our own kind then.
    late: Option<Subject>,
    /// What the stream had when the last round began.
    began: Option<Holds>,
    /// Whether that round left something open.
    open: bool,
}

/// What tells whether a stream has changed: its last sequence and how many messages it has.
type Holds = (Sequence, u64);

#[derive(Debug)]
enum Step {
    /// The round is over; the next one may begin then.
    Resting { until: Time },
    /// It is the turn of other streams until then.
    Waiting { until: Time },
    /// Reads what is here.
    Reading(Reading),
    /// Awaits what the others have.
    Asking(Question),
}

/// A range that the others are asked about.
#[derive(Debug)]
struct Question {
    first: Sequence,
    last: Sequence,
    /// What is here.
    own: RangeDigest,
    inbox: Subject,
    until: Time,
    answers: BTreeMap<PeerId, (RangeDigest, Index)>,
}

/// What the answers to a question say.
enum Verdict {
    /// All have the same.
    Same,
    /// The range was not the same while it was asked about.
    Moved,
    /// They differ; these from the majority, if there is one.
    Differs(Vec<PeerId>),
}

impl Question {
    /// Judges by the majority of so many members, of which this is one.
    fn judge(&self, contents: &Contents, me: PeerId, members: usize) -> Verdict {
        let stayed = contents.index.count(self.first, self.last) == self.own.messages;
        let ahead = |(_, applied): &(_, Index)| *applied > contents.applied.index;
        if !stayed || self.answers.values().any(ahead) {
            return Verdict::Moved;
        }
        let others = self.answers.iter().map(|(peer, (digest, _))| (*peer, *digest));
        let all: Vec<_> = others.chain([(me, self.own)]).collect();
        if all.iter().all(|(_, digest)| *digest == self.own) {
            return Verdict::Same;
        }
        let votes = |digest| all.iter().filter(|(_, other)| *other == digest).count();
        let right = all.iter().map(|(_, digest)| *digest).find(|found| votes(*found) * 2 > members);
        let wrong = all.iter().filter(|(_, digest)| right.is_some_and(|right| right != *digest));
        Verdict::Differs(wrong.map(|(peer, _)| *peer).collect())
    }
}

impl Comparing {
    /// Begins to compare then.
    fn new(until: Time) -> Self {
        Self {
            step: Step::Resting { until },
            next: Sequence::ZERO,
            through: Sequence::ZERO,
            most: usize::MAX,
            left: 0,
            asked: Arc::from([]),
            ours: BTreeSet::new(),
            differences: Vec::new(),
            late: None,
            began: None,
            open: true,
        }
    }

    /// When it wants to be woken: never for a stream that is compared and has not changed.
    fn deadline(&self, contents: &Contents) -> Option<Time> {
        match &self.step {
            Step::Resting { until } => {
                let changed = self.open || self.began != Some(holds(contents));
                let changed = changed && contents.index.last() > Sequence::ZERO;
                changed.then_some(*until)
            }
            Step::Waiting { until } | Step::Asking(Question { until, .. }) => Some(*until),
            Step::Reading(_) => None,
        }
    }

    /// Who did not answer is not asked again in this round. A member that ever did is, in the next; one that never
    /// did when it answers after all, for it may be a nats-server.
    fn leave_out_silent(&mut self, out: &mut Outbox) {
        let Step::Asking(Question { inbox, answers, .. }) = &self.step else { return };
        if answers.len() == self.asked.len() {
            return out.unsubscribe(inbox);
        }
        let asked = self.asked.iter().copied();
        let (answered, silent): (Vec<_>, Vec<_>) =
            asked.partition(|peer| answers.contains_key(peer));
        self.open |= silent.iter().any(|peer| self.ours.contains(peer));
        let over = match silent.iter().any(|peer| !self.ours.contains(peer)) {
            true => self.late.replace(inbox.clone()),
            false => Some(inbox.clone()),
        };
        if let Some(inbox) = over {
            out.unsubscribe(&inbox);
        }
        self.asked = answered.into();
    }

    /// A member that was too slow has answered: it is to be asked again.
    fn hear_late(&mut self, out: &mut Outbox, sender: PeerId) {
        self.ours.insert(sender);
        self.open = true;
        if let Some(inbox) = self.late.take() {
            out.unsubscribe(&inbox);
        }
    }

    /// Adds a message that differs; to the run before, if that ends in front of it and the same are wrong.
    fn differ(&mut self, (first, last): (Sequence, Sequence), wrong: Vec<PeerId>) {
        match self.differences.last_mut() {
            Some(run) if run.last.next() == first && run.wrong == wrong => run.last = last,
            _ => self.differences.push(Difference { first, last, wrong }),
        }
    }
}

fn holds(contents: &Contents) -> Holds {
    (contents.index.last(), contents.index.messages())
}

impl Stream {
    /// A leadership begins, and rests first.
    pub(in crate::stream) fn begin_comparing(&mut self, context: &Context<'_>) {
        let rest = context.timers.comparison_rest;
        let ours = self.comparisons.ours.clone();
        self.comparisons.comparing =
            (!rest.is_zero()).then(|| Comparing { ours, ..Comparing::new(context.now + rest) });
    }

    /// The leadership is gone.
    pub(in crate::stream) fn stop_comparing(&mut self, context: &mut Context<'_>) {
        let Some(Comparing { step, late, ours, .. }) = self.comparisons.comparing.take() else {
            return;
        };
        self.comparisons.ours = ours;
        if let Step::Asking(question) = step {
            context.out.unsubscribe(&question.inbox);
        }
        if let Some(inbox) = late {
            context.out.unsubscribe(&inbox);
        }
    }

    /// There are other members: a majority of those before is none of these, and who came was never asked.
    pub(in crate::stream) fn compare_anew(&mut self, context: &mut Context<'_>) {
        let Some(comparing) = &mut self.comparisons.comparing else { return };
        let ours = core::mem::take(&mut comparing.ours);
        self.stop_comparing(context);
        let until = context.now + context.timers.comparison_rest;
        self.comparisons.comparing = Some(Comparing { ours, ..Comparing::new(until) });
    }

    /// When this replica wants to go on comparing.
    pub(in crate::stream) fn comparison_deadline(&self) -> Option<Time> {
        let comparing = self.comparisons.comparing.as_ref()?;
        comparing.deadline(&self.contents).filter(|_| !self.members.is_empty())
    }

    /// A moment of [`comparison_deadline`](Self::comparison_deadline) has come.
    pub(in crate::stream) fn compare_on(&mut self, context: &mut Context<'_>) {
        if self.comparison_deadline().is_none_or(|at| at > context.now) {
            return;
        }
        let comparable = self.is_comparable();
        let Some(comparing) = &mut self.comparisons.comparing else { return };
        match &mut comparing.step {
            Step::Resting { until } if !comparable => {
                *until = context.now + context.timers.comparison_rest;
            }
            Step::Resting { .. } => {
                // What is gone from the front here may be there elsewhere.
                comparing.next = Sequence::new(1);
                comparing.through = self.contents.index.last();
                comparing.asked = self.members.clone();
                comparing.most = context.limits.read_messages;
                (comparing.began, comparing.open) = (Some(holds(&self.contents)), false);
                self.take_turn(context);
            }
            Step::Waiting { .. } => {
                comparing.left = context.limits.comparison.get().max(1);
                self.compare_next(context);
            }
            Step::Asking(_) => self.judge_answers(context),
            Step::Reading(_) => {}
        }
    }

    /// Waits for the next turn that the node's streams leave.
    fn take_turn(&mut self, context: &mut Context<'_>) {
        let Some(comparing) = &mut self.comparisons.comparing else { return };
        let until = context.pace.turn(context.now, context.timers.comparison_turn);
        comparing.step = Step::Waiting { until };
        self.compare_on(context);
    }

    /// Reads the next range, if there is one.
    fn compare_next(&mut self, context: &mut Context<'_>) {
        let Some(comparing) = &mut self.comparisons.comparing else { return };
        let over = comparing.next > comparing.through || comparing.differences.len() >= RUNS;
        if over || comparing.asked.is_empty() {
            return self.end_round(context);
        }
        if comparing.left == 0 {
            return self.take_turn(context);
        }
        let (first, index) = (comparing.next, &self.contents.index);
        let last = index.reach(first, comparing.most, context.limits.load.get());
        let reading = Reading::new(context, &self.contents, (first, last.min(comparing.through)));
        comparing.step = Step::Reading(reading);
    }

    /// Messages for the comparison, if `load` is its read.
    pub(super) fn comparing_read(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) {
        let Some(comparing) = &mut self.comparisons.comparing else { return };
        let Step::Reading(reading) = &mut comparing.step else { return };
        if !reading.reads(load) {
            return;
        }
        let bytes: usize = messages.iter().map(|message| message.record.len()).sum();
        let least = context.limits.comparison.get() / LEAST;
        comparing.left = comparing.left.saturating_sub((bytes as u64).max(least).max(1));
        match reading.take(context, &self.contents, messages, next) {
            Read::Part => {}
            Read::Moved => {
                let range = (reading.first, reading.last);
                self.ask_for_less(context, range);
            }
            Read::All(own) => {
                let range = (reading.first, reading.last);
                self.ask_others(context, range, own);
            }
        }
    }

    fn ask_others(
        &mut self,
        context: &mut Context<'_>,
        (first, last): (Sequence, Sequence),
        own: RangeDigest,
    ) {
        let Some(comparing) = &mut self.comparisons.comparing else { return };
        let inbox = subject::sync_reply_subject(context.random);
        context.out.subscribe(self.group, inbox.clone());
        let says = ComparisonMessage::Asks { applied: self.contents.applied.index };
        context.out.push(Command::Send {
            to: Destination::Peers(comparing.asked.clone()),
            subject: subject::comparison(&self.sync),
            reply: Some(inbox.clone()),
            payload: Comparison { sender: self.me, first, last, says }.to_bytes(),
        });
        let until = context.now + context.timers.catchup_start;
        let answers = BTreeMap::new();
        comparing.step = Step::Asking(Question { first, last, own, inbox, until, answers });
    }

    /// A message reached an inbox of this stream's while it is current: perhaps an answer.
    pub(in crate::stream) fn hear_answer(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        at: &Subject,
        payload: &Bytes,
    ) {
        let Some(comparing) = &mut self.comparisons.comparing else { return };
        let Ok(Comparison { sender, first, last, says }) = Comparison::decode(payload) else {
            return;
        };
        let ComparisonMessage::Has { digest, applied } = says else { return };
        if comparing.late.as_ref() == Some(at) && self.members.contains(&sender) {
            return comparing.hear_late(context.out, sender);
        }
        let Step::Asking(question) = &mut comparing.step else { return };
        let meant = question.inbox == *at && (question.first, question.last) == (first, last);
        let known = comparing.asked.contains(&sender) && from.is_none_or(|from| from == sender);
        if !meant || !known {
            return;
        }
        comparing.ours.insert(sender);
        question.answers.insert(sender, (digest, applied));
        if question.answers.len() == comparing.asked.len() {
            self.judge_answers(context);
        }
    }

    /// All have answered, or were silent for too long: these are not asked again in this round.
    fn judge_answers(&mut self, context: &mut Context<'_>) {
        let Some(comparing) = &mut self.comparisons.comparing else { return };
        comparing.leave_out_silent(context.out);
        let Step::Asking(question) = &comparing.step else { return };
        if question.answers.is_empty() {
            return self.end_round(context);
        }
        let members = self.members.len() + 1;
        let verdict = question.judge(&self.contents, self.me, members);
        let (range, messages) = ((question.first, question.last), question.own.messages);
        match verdict {
            Verdict::Same => {
                comparing.most = comparing.most.saturating_mul(2).min(context.limits.read_messages);
            }
            Verdict::Moved => return self.ask_for_less(context, range),
            Verdict::Differs(_) if messages > 1 => return self.ask_for_less(context, range),
            Verdict::Differs(wrong) => comparing.differ(range, wrong),
        }
        comparing.next = range.1.next();
        self.note_compared(context, range.1, None);
        self.compare_next(context);
    }

    /// Asks for half of a range. Where there is no half the message has gone.
    fn ask_for_less(&mut self, context: &mut Context<'_>, range: (Sequence, Sequence)) {
        let messages = self.contents.index.count(range.0, range.1);
        let Some(comparing) = &mut self.comparisons.comparing else { return };
        if messages == 0 {
            comparing.next = range.1.next();
        }
        comparing.most = usize::try_from(messages / 2).unwrap_or(usize::MAX).max(1);
        self.compare_next(context);
    }

    /// A read failed, perhaps one for the comparison: it begins anew after a while.
    pub(super) fn comparing_read_failed(&mut self, context: &Context<'_>, load: LoadId) {
        let Some(comparing) = &mut self.comparisons.comparing else { return };
        if matches!(&comparing.step, Step::Reading(reading) if reading.reads(load)) {
            let until = context.now + context.timers.comparison_rest;
            (comparing.step, comparing.open) = (Step::Resting { until }, true);
        }
    }

    /// Reports what differs, and has the wrong ones fetch it anew.
    fn end_round(&mut self, context: &mut Context<'_>) {
        let Some(comparing) = &mut self.comparisons.comparing else { return };
        let until = context.now + context.timers.comparison_rest;
        comparing.step = Step::Resting { until };
        let differences = core::mem::take(&mut comparing.differences);
        let wrong: BTreeSet<_> = differences.iter().flat_map(|run| &run.wrong).copied().collect();
        // Whether they have the same then is to be seen.
        comparing.open |= !differences.is_empty();
        for Difference { first, last, wrong } in differences.iter().cloned() {
            context.out.report(self.group, Report::Differs { first, last, wrong });
        }
        for peer in &wrong {
            let of_peer = differences.iter().filter(|run| run.wrong.contains(peer));
            let runs: Vec<_> = of_peer.map(|run| (run.first, run.last)).collect();
            if *peer != self.me {
                self.tell_of_difference(context, *peer, &runs);
            }
        }
        if let Some(last) = differences.last() {
            self.note_compared(context, last.last, Some(last.clone()));
        }
        if wrong.contains(&self.me) {
            let own = differences.iter().filter(|run| run.wrong.contains(&self.me));
            let runs: Vec<_> = own.map(|run| (run.first, run.last)).collect();
            self.renew(context, &runs, "most members have others");
        }
    }

    fn tell_of_difference(
        &self,
        context: &mut Context<'_>,
        of: PeerId,
        runs: &[(Sequence, Sequence)],
    ) {
        for (place, (first, last)) in (1..).zip(runs) {
            let says = ComparisonMessage::Differs { of, more: place < runs.len() };
            let comparison = Comparison { sender: self.me, first: *first, last: *last, says };
            context.out.push(Command::Send {
                to: Destination::Peers(Arc::from([of])),
                subject: subject::comparison(&self.sync),
                reply: None,
                payload: comparison.to_bytes(),
            });
        }
    }
}
