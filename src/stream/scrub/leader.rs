//! The leader's side of a scrub: walks the stream and compares each range with the other members.

use alloc::boxed::Box;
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

/// Each read costs at least this fraction (1/n) of a time slot's bytes, however small its range.
const MIN_COST_DIVISOR: u64 = 64;

/// A leader's scrub.
#[derive(Debug)]
pub(super) struct LeaderScrub {
    step: Step,
    /// The first sequence not yet compared, and the last sequence of this round.
    next: Sequence,
    through: Sequence,
    /// Maximum messages in the next range.
    max: usize,
    /// Bytes left in this time slot.
    left: u64,
    /// The members queried in this round.
    queried: Arc<[PeerId]>,
    /// Members that have ever responded, and so are jetwake nodes.
    jetwake_peers: BTreeSet<PeerId>,
    differences: Vec<Difference>,
    /// The inbox of a timed-out query, kept open for members that have never responded. A late
    /// response shows that one is a jetwake node.
    late: Option<Subject>,
    /// The stream's fingerprint at the start of the last round.
    began: Option<Fingerprint>,
    /// Whether that round left anything unresolved.
    open: bool,
    /// Whether a replica was told to repair a difference, and no complete round has verified that.
    repairing: bool,
    /// A range that has no majority, or that differs although a repair was requested.
    unresolved: Option<(Sequence, Sequence)>,
}

/// A stream's last sequence and message count, which show whether it has changed.
type Fingerprint = (Sequence, u64);

#[derive(Debug)]
enum Step {
    /// Between rounds. The next may start at `until`.
    Idle { until: Time },
    /// Waiting for a time slot, which the node's streams share.
    Waiting { until: Time },
    /// Reading the local range.
    Reading(Reading),
    /// Waiting for the other members' digests.
    Querying(Query),
}

/// A query for the digests of one range.
#[derive(Debug)]
struct Query {
    first: Sequence,
    last: Sequence,
    /// The local digest.
    own: RangeDigest,
    inbox: Subject,
    until: Time,
    answers: BTreeMap<PeerId, (RangeDigest, Index)>,
}

/// The outcome of a query.
enum Verdict {
    /// All digests are equal.
    Same,
    /// The range may have changed during the query.
    Moved,
    /// The digests differ. Lists the members that differ from the majority, if there is one.
    Differs(Vec<PeerId>),
}

impl Query {
    /// Judges the responses by a majority of `members`, which includes this node.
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
    /// Creates a scrub whose first round starts at `until`.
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
            repairing: false,
            unresolved: None,
        }
    }

    /// The next deadline. There is none for a stream that is unchanged since a complete round.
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

    /// Excludes members that did not respond from the rest of this round. A known jetwake node
    /// causes another round. Any other member may be a nats-server, so it does so only by
    /// responding late.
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

    /// Handles a late response, which calls for another round.
    fn handle_late_response(&mut self, out: &mut Outbox, sender: PeerId) {
        self.jetwake_peers.insert(sender);
        self.open = true;
        if let Some(inbox) = self.late.take() {
            out.unsubscribe(&inbox);
        }
    }

    /// Records a differing range. Extends the previous one if it is adjacent and has the same wrong
    /// replicas.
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
    /// Schedules the first round of a new leadership.
    pub(in crate::stream) fn begin_scrub(&mut self, context: &Context<'_>) {
        let pause = context.timers.comparison_rest;
        let jetwake_peers = self.scrub.jetwake_peers.clone();
        self.scrub.leading = (!pause.is_zero()).then(|| {
            Box::new(LeaderScrub { jetwake_peers, ..LeaderScrub::new(context.now + pause) })
        });
    }

    /// Stops the scrub when the leadership ends.
    pub(in crate::stream) fn stop_scrub(&mut self, context: &mut Context<'_>) {
        let Some(LeaderScrub { step, late, jetwake_peers, .. }) =
            self.scrub.leading.take().map(|it| *it)
        else {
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

    /// Restarts the scrub after a membership change: the old majority is no longer valid, and new
    /// members were never queried.
    pub(in crate::stream) fn restart_scrub(&mut self, context: &mut Context<'_>) {
        let Some(leading) = &mut self.scrub.leading else { return };
        let jetwake_peers = core::mem::take(&mut leading.jetwake_peers);
        self.stop_scrub(context);
        let until = context.now + context.timers.comparison_rest;
        self.scrub.leading =
            Some(Box::new(LeaderScrub { jetwake_peers, ..LeaderScrub::new(until) }));
    }

    /// A range in which this leader knows the replicas to differ, with no repair in sight.
    pub fn unresolved_difference(&self) -> Option<(Sequence, Sequence)> {
        self.scrub.leading.as_ref()?.unresolved
    }

    /// The scrub's next deadline.
    pub(in crate::stream) fn scrub_deadline(&self) -> Option<Time> {
        let leading = self.scrub.leading.as_ref()?;
        leading.deadline(&self.contents).filter(|_| !self.members.is_empty())
    }

    /// Handles an expired [`scrub_deadline`](Self::scrub_deadline).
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
                // Start at 1, because other replicas may still have messages before this one's
                // first.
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

    /// Reserves the next time slot that the node's other streams leave free.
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
        let reading = Reading::new(context, &mut self.contents, (first, last.min(leading.through)));
        leading.step = Step::Reading(reading);
    }

    /// Continues the leader's scrub, if `load` is its read.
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
        match reading.take(context, &mut self.contents, messages, next) {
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

    /// Handles a message on one of the stream's inboxes, if it is a scrub response.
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

    /// Judges a range once all members have responded or timed out.
    fn judge_answers(&mut self, context: &mut Context<'_>) {
        let Some(leading) = &mut self.scrub.leading else { return };
        // Only a jetwake node sends pulses.
        leading
            .jetwake_peers
            .extend(self.members.iter().filter(|it| context.pace.fitness.has_pulsed(**it)));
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

    /// Retries with half of a range's messages, or skips the range if it has become empty.
    fn halve_range(&mut self, context: &mut Context<'_>, range: (Sequence, Sequence)) {
        let messages = self.contents.index.count(range.0, range.1);
        let Some(leading) = &mut self.scrub.leading else { return };
        if messages == 0 {
            leading.next = range.1.next();
        }
        leading.max = usize::try_from(messages / 2).unwrap_or(usize::MAX).max(1);
        self.compare_next(context);
    }

    /// Restarts the round after a pause, if the failed `load` is the scrub's read.
    pub(super) fn leader_scrub_read_failed(&mut self, context: &Context<'_>, load: LoadId) {
        let Some(leading) = &mut self.scrub.leading else { return };
        if matches!(&leading.step, Step::Reading(reading) if reading.reads(load)) {
            let until = context.now + context.timers.comparison_rest;
            (leading.step, leading.open) = (Step::Idle { until }, true);
        }
    }

    /// Reports the differences, and has the wrong replicas refetch those ranges.
    fn end_round(&mut self, context: &mut Context<'_>) {
        let Some(leading) = &mut self.scrub.leading else { return };
        let until = context.now + context.timers.comparison_rest;
        leading.step = Step::Idle { until };
        let differences = core::mem::take(&mut leading.differences);
        let wrong: BTreeSet<_> = differences.iter().flat_map(|run| &run.wrong).copied().collect();
        let complete = leading.next > leading.through && !leading.open;
        if complete || !differences.is_empty() {
            let remains = |run: &&Difference| run.wrong.is_empty() || leading.repairing;
            leading.unresolved = differences.iter().rfind(remains).map(|run| (run.first, run.last));
            leading.repairing = !wrong.is_empty();
        }
        // Another round verifies the repair.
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
            self.rescan(context, &runs, "they differ from the majority");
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
