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
const MIN_COST_DIVISOR: u64 = 64;

/// A leader's comparison.
#[derive(Debug)]
pub(super) struct LeaderScrub {
    step: Step,
    /// The first sequence that is not compared yet, and the last of this round.
    next: Sequence,
    through: Sequence,
    /// Messages of the next question at most.
    max: usize,
    /// Bytes that are left of this turn.
    left: u64,
    /// Who is asked in this round.
    queried: Arc<[PeerId]>,
    /// Who has ever answered: members of our own kind.
    jetwake_peers: BTreeSet<PeerId>,
    differences: Vec<Difference>,
    /// Where somebody may still answer who never did, and was too slow: a member of our own kind then.
    late: Option<Subject>,
    /// What the stream had when the last round began.
    began: Option<Fingerprint>,
    /// Whether that round left something open.
    open: bool,
}

/// What tells whether a stream has changed: its last sequence and how many messages it has.
type Fingerprint = (Sequence, u64);

#[derive(Debug)]
enum Step {
    /// The round is over; the next one may begin then.
    Idle { until: Time },
    /// It is the turn of other streams until then.
    Waiting { until: Time },
    /// Reads what is here.
    Reading(Reading),
    /// Awaits what the others have.
    Querying(Query),
}

/// A range that the others are asked about.
#[derive(Debug)]
struct Query {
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

impl Query {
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

impl LeaderScrub {
    /// Begins to compare then.
    fn new(until: Time) -> Self {
        Self {
            step: Step::Idle { until },
            next: Sequence::ZERO,
            through: Sequence::ZERO,
            max: usize::MAX,
            left: 0,
            queried: Arc::from([]),
            jetwake_peers: BTreeSet::new(),
            differences: Vec::new(),
            late: None,
            began: None,
            open: true,
        }
    }

    /// When it wants to be woken: never for a stream that is compared and has not changed.
    fn deadline(&self, contents: &Contents) -> Option<Time> {
        match &self.step {
            Step::Idle { until } => {
                let changed = self.open || self.began != Some(fingerprint(contents));
                let changed = changed && contents.index.last() > Sequence::ZERO;
                changed.then_some(*until)
            }
            Step::Waiting { until } | Step::Querying(Query { until, .. }) => Some(*until),
            Step::Reading(_) => None,
        }
    }

    /// Who did not answer is not asked again in this round. A member that ever did is, in the next; one that never
    /// did when it answers after all, for it may be a nats-server.
    fn leave_out_silent(&mut self, out: &mut Outbox) {
        let Step::Querying(Query { inbox, answers, .. }) = &self.step else { return };
        if answers.len() == self.queried.len() {
            return out.unsubscribe(inbox);
        }
        let queried = self.queried.iter().copied();
        let (answered, silent): (Vec<_>, Vec<_>) =
            queried.partition(|peer| answers.contains_key(peer));
        self.open |= silent.iter().any(|peer| self.jetwake_peers.contains(peer));
        let over = match silent.iter().any(|peer| !self.jetwake_peers.contains(peer)) {
            true => self.late.replace(inbox.clone()),
            false => Some(inbox.clone()),
        };
        if let Some(inbox) = over {
            out.unsubscribe(&inbox);
        }
        self.queried = answered.into();
    }

    /// A member that was too slow has answered: it is to be asked again.
    fn handle_late_response(&mut self, out: &mut Outbox, sender: PeerId) {
        self.jetwake_peers.insert(sender);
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

fn fingerprint(contents: &Contents) -> Fingerprint {
    (contents.index.last(), contents.index.messages())
}

impl Stream {
    /// A leadership begins, and rests first.
    pub(in crate::stream) fn begin_scrub(&mut self, context: &Context<'_>) {
        let pause = context.timers.comparison_rest;
        let jetwake_peers = self.scrub.jetwake_peers.clone();
        self.scrub.leading = (!pause.is_zero())
            .then(|| LeaderScrub { jetwake_peers, ..LeaderScrub::new(context.now + pause) });
    }

    /// The leadership is gone.
    pub(in crate::stream) fn stop_scrub(&mut self, context: &mut Context<'_>) {
        let Some(LeaderScrub { step, late, jetwake_peers, .. }) = self.scrub.leading.take() else {
            return;
        };
        self.scrub.jetwake_peers = jetwake_peers;
        if let Step::Querying(query) = step {
            context.out.unsubscribe(&query.inbox);
        }
        if let Some(inbox) = late {
            context.out.unsubscribe(&inbox);
        }
    }

    /// There are other members: a majority of those before is none of these, and who came was never asked.
    pub(in crate::stream) fn restart_scrub(&mut self, context: &mut Context<'_>) {
        let Some(leading) = &mut self.scrub.leading else { return };
        let jetwake_peers = core::mem::take(&mut leading.jetwake_peers);
        self.stop_scrub(context);
        let until = context.now + context.timers.comparison_rest;
        self.scrub.leading = Some(LeaderScrub { jetwake_peers, ..LeaderScrub::new(until) });
    }

    /// When this replica wants to go on comparing.
    pub(in crate::stream) fn scrub_deadline(&self) -> Option<Time> {
        let leading = self.scrub.leading.as_ref()?;
        leading.deadline(&self.contents).filter(|_| !self.members.is_empty())
    }

    /// A moment of [`comparison_deadline`](Self::comparison_deadline) has come.
    pub(in crate::stream) fn advance_scrub(&mut self, context: &mut Context<'_>) {
        if self.scrub_deadline().is_none_or(|at| at > context.now) {
            return;
        }
        let comparable = self.is_comparable();
        let Some(leading) = &mut self.scrub.leading else { return };
        match &mut leading.step {
            Step::Idle { until } if !comparable => {
                *until = context.now + context.timers.comparison_rest;
            }
            Step::Idle { .. } => {
                // What is gone from the front here may be there elsewhere.
                leading.next = Sequence::new(1);
                leading.through = self.contents.index.last();
                leading.queried = self.members.clone();
                leading.max = context.limits.read_messages;
                (leading.began, leading.open) = (Some(fingerprint(&self.contents)), false);
                self.take_turn(context);
            }
            Step::Waiting { .. } => {
                leading.left = context.limits.comparison.get().max(1);
                self.compare_next(context);
            }
            Step::Querying(_) => self.judge_answers(context),
            Step::Reading(_) => {}
        }
    }

    /// Waits for the next turn that the node's streams leave.
    fn take_turn(&mut self, context: &mut Context<'_>) {
        let Some(leading) = &mut self.scrub.leading else { return };
        let until = context.pace.turn(context.now, context.timers.comparison_turn);
        leading.step = Step::Waiting { until };
        self.advance_scrub(context);
    }

    /// Reads the next range, if there is one.
    fn compare_next(&mut self, context: &mut Context<'_>) {
        let Some(leading) = &mut self.scrub.leading else { return };
        let over = leading.next > leading.through || leading.differences.len() >= RUNS;
        if over || leading.queried.is_empty() {
            return self.end_round(context);
        }
        if leading.left == 0 {
            return self.take_turn(context);
        }
        let (first, index) = (leading.next, &self.contents.index);
        let last = index.reach(first, leading.max, context.limits.load.get());
        let reading = Reading::new(context, &self.contents, (first, last.min(leading.through)));
        leading.step = Step::Reading(reading);
    }

    /// Messages for the comparison, if `load` is its read.
    pub(super) fn leader_scrub_read(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) {
        let Some(leading) = &mut self.scrub.leading else { return };
        let Step::Reading(reading) = &mut leading.step else { return };
        if !reading.reads(load) {
            return;
        }
        let bytes: usize = messages.iter().map(|message| message.record.len()).sum();
        let min_cost = context.limits.comparison.get() / MIN_COST_DIVISOR;
        leading.left = leading.left.saturating_sub((bytes as u64).max(min_cost).max(1));
        match reading.take(context, &self.contents, messages, next) {
            Read::Part => {}
            Read::Moved => {
                let range = (reading.first, reading.last);
                self.halve_range(context, range);
            }
            Read::All(own) => {
                let range = (reading.first, reading.last);
                self.request_digests(context, range, own);
            }
        }
    }

    fn request_digests(
        &mut self,
        context: &mut Context<'_>,
        (first, last): (Sequence, Sequence),
        own: RangeDigest,
    ) {
        let Some(leading) = &mut self.scrub.leading else { return };
        let inbox = subject::sync_reply_subject(context.random);
        context.out.subscribe(self.group, inbox.clone());
        let says = ComparisonMessage::Asks { applied: self.contents.applied.index };
        context.out.push(Command::Send {
            to: Destination::Peers(leading.queried.clone()),
            subject: subject::comparison(&self.sync),
            reply: Some(inbox.clone()),
            payload: Comparison { sender: self.me, first, last, says }.to_bytes(),
        });
        let until = context.now + context.timers.catchup_start;
        let answers = BTreeMap::new();
        leading.step = Step::Querying(Query { first, last, own, inbox, until, answers });
    }

    /// A message reached an inbox of this stream's while it is current: perhaps an answer.
    pub(in crate::stream) fn handle_digest_response(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        at: &Subject,
        payload: &Bytes,
    ) {
        let Some(leading) = &mut self.scrub.leading else { return };
        let Ok(Comparison { sender, first, last, says }) = Comparison::decode(payload) else {
            return;
        };
        let ComparisonMessage::Has { digest, applied } = says else { return };
        if leading.late.as_ref() == Some(at) && self.members.contains(&sender) {
            return leading.handle_late_response(context.out, sender);
        }
        let Step::Querying(query) = &mut leading.step else { return };
        let meant = query.inbox == *at && (query.first, query.last) == (first, last);
        let known = leading.queried.contains(&sender) && from.is_none_or(|from| from == sender);
        if !meant || !known {
            return;
        }
        leading.jetwake_peers.insert(sender);
        query.answers.insert(sender, (digest, applied));
        if query.answers.len() == leading.queried.len() {
            self.judge_answers(context);
        }
    }

    /// All have answered, or were silent for too long: these are not asked again in this round.
    fn judge_answers(&mut self, context: &mut Context<'_>) {
        let Some(leading) = &mut self.scrub.leading else { return };
        leading.leave_out_silent(context.out);
        let Step::Querying(query) = &leading.step else { return };
        if query.answers.is_empty() {
            return self.end_round(context);
        }
        let members = self.members.len() + 1;
        let verdict = query.judge(&self.contents, self.me, members);
        let (range, messages) = ((query.first, query.last), query.own.messages);
        match verdict {
            Verdict::Same => {
                leading.max = leading.max.saturating_mul(2).min(context.limits.read_messages);
            }
            Verdict::Moved => return self.halve_range(context, range),
            Verdict::Differs(_) if messages > 1 => return self.halve_range(context, range),
            Verdict::Differs(wrong) => leading.differ(range, wrong),
        }
        leading.next = range.1.next();
        self.note_compared(context, range.1, None);
        self.compare_next(context);
    }

    /// Asks for half of a range. Where there is no half the message has gone.
    fn halve_range(&mut self, context: &mut Context<'_>, range: (Sequence, Sequence)) {
        let messages = self.contents.index.count(range.0, range.1);
        let Some(leading) = &mut self.scrub.leading else { return };
        if messages == 0 {
            leading.next = range.1.next();
        }
        leading.max = usize::try_from(messages / 2).unwrap_or(usize::MAX).max(1);
        self.compare_next(context);
    }

    /// A read failed, perhaps one for the comparison: it begins anew after a while.
    pub(super) fn leader_scrub_read_failed(&mut self, context: &Context<'_>, load: LoadId) {
        let Some(leading) = &mut self.scrub.leading else { return };
        if matches!(&leading.step, Step::Reading(reading) if reading.reads(load)) {
            let until = context.now + context.timers.comparison_rest;
            (leading.step, leading.open) = (Step::Idle { until }, true);
        }
    }

    /// Reports what differs, and has the wrong ones fetch it anew.
    fn end_round(&mut self, context: &mut Context<'_>) {
        let Some(leading) = &mut self.scrub.leading else { return };
        let until = context.now + context.timers.comparison_rest;
        leading.step = Step::Idle { until };
        let differences = core::mem::take(&mut leading.differences);
        let wrong: BTreeSet<_> = differences.iter().flat_map(|run| &run.wrong).copied().collect();
        // Whether they have the same then is to be seen.
        leading.open |= !differences.is_empty();
        for Difference { first, last, wrong } in differences.iter().cloned() {
            context.out.report(self.group, Report::Differs { first, last, wrong });
        }
        for peer in &wrong {
            let of_peer = differences.iter().filter(|run| run.wrong.contains(peer));
            let runs: Vec<_> = of_peer.map(|run| (run.first, run.last)).collect();
            if *peer != self.me {
                self.send_differences(context, *peer, &runs);
            }
        }
        if let Some(last) = differences.last() {
            self.note_compared(context, last.last, Some(last.clone()));
        }
        if wrong.contains(&self.me) {
            let own = differences.iter().filter(|run| run.wrong.contains(&self.me));
            let runs: Vec<_> = own.map(|run| (run.first, run.last)).collect();
            self.rescan(context, &runs, "most members have others");
        }
    }

    fn send_differences(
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
