//! The leader's side of a scrub: walks the stream and compares each range with the other members.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use super::reading::{Read, Reading};
use super::{Difference, Findings, RUNS};
use crate::command::Report;
use crate::event::StoredMessage;
use crate::ids::{Index, LoadId, PeerId, Sequence};
use crate::internal::context::Context;
use crate::internal::outbox::Outbox;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::stream::contents::Contents;
use crate::stream::turn::{Peers, Turn};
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
    jetwake_peers: SortedSet<PeerId>,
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
    answers: SortedMap<PeerId, (RangeDigest, Index)>,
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
    /// Creates a scrub whose first round starts after a pause.
    pub(super) fn new(context: &Context<'_>, jetwake_peers: SortedSet<PeerId>) -> Self {
        Self {
            step: Step::Idle { until: context.now + context.timers.comparison_rest },
            next: Sequence::ZERO,
            through: Sequence::ZERO,
            max: usize::MAX,
            left: 0,
            queried: Arc::from([]),
            jetwake_peers,
            differences: Vec::new(),
            late: None,
            began: None,
            open: true,
            repairing: false,
            unresolved: None,
        }
    }

    /// The next deadline. There is none for a stream that is unchanged since a complete round.
    pub(super) fn deadline(&self, contents: &Contents, peers: &Peers) -> Option<Time> {
        match &self.step {
            _ if peers.members.is_empty() => None,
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

    /// Closes its inboxes, and returns the members that are known to be jetwake nodes.
    pub(super) fn stop(self, out: &mut Outbox) -> SortedSet<PeerId> {
        if let Step::Querying(query) = self.step {
            out.unsubscribe(&query.inbox);
        }
        self.late.iter().for_each(|inbox| out.unsubscribe(inbox));
        self.jetwake_peers
    }

    pub(super) const fn unresolved(&self) -> Option<(Sequence, Sequence)> {
        self.unresolved
    }

    /// Handles the deadline, if it has expired. A round starts only on an `exact` replica.
    pub(super) fn advance(&mut self, turn: &mut Turn<'_, '_>, exact: bool) -> Option<Findings> {
        self.deadline(turn.contents, turn.peers).filter(|at| *at <= turn.context.now)?;
        match &mut self.step {
            Step::Idle { until } if !exact => {
                *until = turn.context.now + turn.context.timers.comparison_rest;
                None
            }
            Step::Idle { .. } => {
                // Start at 1, because other replicas may still have messages before this one's
                // first.
                self.next = Sequence::new(1);
                self.through = turn.contents.index.last();
                self.queried = turn.peers.members.clone();
                self.max = turn.context.limits.read_messages;
                (self.began, self.open) = (Some(fingerprint(turn.contents)), false);
                self.reserve_slot(turn)
            }
            Step::Waiting { .. } => {
                self.left = turn.context.limits.comparison.get().max(1);
                self.compare_next(turn)
            }
            Step::Querying(_) => self.judge_answers(turn),
            Step::Reading(_) => None,
        }
    }

    /// Reserves the next time slot that the node's other streams leave free.
    fn reserve_slot(&mut self, turn: &mut Turn<'_, '_>) -> Option<Findings> {
        let until = turn
            .context
            .common
            .scrubs
            .reserve(turn.context.now, turn.context.timers.comparison_turn);
        self.step = Step::Waiting { until };
        self.advance(turn, false)
    }

    /// Reads the next range, if there is one.
    fn compare_next(&mut self, turn: &mut Turn<'_, '_>) -> Option<Findings> {
        let over = self.next > self.through || self.differences.len() >= RUNS;
        if over || self.queried.is_empty() {
            return self.end_round(turn);
        }
        if self.left == 0 {
            return self.reserve_slot(turn);
        }
        let (first, index) = (self.next, &turn.contents.index);
        let last = index.reach(first, self.max, turn.context.limits.load.get());
        let reading = Reading::new(turn, (first, last.min(self.through)));
        self.step = Step::Reading(reading);
        None
    }

    /// Continues the leader's scrub, if `load` is its read.
    pub(super) fn handle_read(
        &mut self,
        turn: &mut Turn<'_, '_>,
        load: LoadId,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) -> Option<Findings> {
        let Step::Reading(reading) = &mut self.step else { return None };
        if !reading.reads(load) {
            return None;
        }
        let bytes: usize = messages.iter().map(|message| message.record.len()).sum();
        let min_cost = turn.context.limits.comparison.get() / MIN_COST_DIVISOR;
        self.left = self.left.saturating_sub((bytes as u64).max(min_cost).max(1));
        let (first, last) = (reading.first, reading.last);
        let own = match reading.take(turn, messages, next) {
            Read::Part => return None,
            Read::Moved => return self.halve_range(turn, (first, last)),
            Read::All(own) => own,
        };
        let body = ComparisonMessage::Request { applied: turn.contents.applied.index };
        let query = Comparison { sender: turn.peers.me, first, last, body }.to_bytes();
        let inbox = turn.ask(self.queried.clone(), subject::comparison(&turn.contents.sync), query);
        let (until, answers) =
            (turn.context.now + turn.context.timers.catchup_start, SortedMap::new());
        self.step = Step::Querying(Query { first, last, own, inbox, until, answers });
        None
    }

    /// Handles a message on one of the stream's inboxes, if it is a scrub response.
    pub(super) fn handle_response(
        &mut self,
        turn: &mut Turn<'_, '_>,
        from: Option<PeerId>,
        at: &Subject,
        payload: &Bytes,
    ) -> Option<Findings> {
        let Comparison { sender, first, last, body } = Comparison::decode(payload).ok()?;
        let ComparisonMessage::Response { digest, applied } = body else { return None };
        if self.late.as_ref() == Some(at) && turn.peers.members.contains(&sender) {
            self.handle_late_response(turn.context.out, sender);
            return None;
        }
        let Step::Querying(query) = &mut self.step else { return None };
        let meant = query.inbox == *at && (query.first, query.last) == (first, last);
        let known = self.queried.contains(&sender) && from.is_none_or(|from| from == sender);
        if !meant || !known {
            return None;
        }
        self.jetwake_peers.insert(sender);
        query.answers.insert(sender, (digest, applied));
        if query.answers.len() == self.queried.len() { self.judge_answers(turn) } else { None }
    }

    /// Judges a range once all members have responded or timed out.
    fn judge_answers(&mut self, turn: &mut Turn<'_, '_>) -> Option<Findings> {
        // Only a jetwake node sends pulses.
        let has_pulsed = |peer: &&PeerId| turn.context.common.fitness.has_pulsed(**peer);
        self.jetwake_peers.extend(turn.peers.members.iter().filter(has_pulsed));
        self.leave_out_silent(turn.context.out);
        let Step::Querying(query) = &self.step else { return None };
        if query.answers.is_empty() {
            return self.end_round(turn);
        }
        let members = turn.peers.members.len() + 1;
        let verdict = query.judge(turn.contents, turn.peers.me, members);
        let (range, messages) = ((query.first, query.last), query.own.messages);
        match verdict {
            Verdict::Same => {
                self.max = self.max.saturating_mul(2).min(turn.context.limits.read_messages);
            }
            Verdict::Moved => return self.halve_range(turn, range),
            Verdict::Differs(_) if messages > 1 => return self.halve_range(turn, range),
            Verdict::Differs(wrong) => self.differ(range, wrong),
        }
        assert_eq!(range.0, self.next, "a round leaves no sequence out");
        self.next = range.1.next();
        self.compare_next(turn).or(Some(Findings::through(range.1)))
    }

    /// Retries with half of a range's messages, or skips the range if it has become empty.
    fn halve_range(
        &mut self,
        turn: &mut Turn<'_, '_>,
        range: (Sequence, Sequence),
    ) -> Option<Findings> {
        let messages = turn.contents.index.count(range.0, range.1);
        if messages == 0 {
            self.next = range.1.next();
        }
        self.max = usize::try_from(messages / 2).unwrap_or(usize::MAX).max(1);
        self.compare_next(turn)
    }

    /// Reports the differences, and has the wrong replicas refetch those ranges.
    fn end_round(&mut self, turn: &mut Turn<'_, '_>) -> Option<Findings> {
        let until = turn.context.now + turn.context.timers.comparison_rest;
        self.step = Step::Idle { until };
        let differences = core::mem::take(&mut self.differences);
        let wrong: SortedSet<_> = differences.iter().flat_map(|run| &run.wrong).copied().collect();
        let complete = self.next > self.through && !self.open;
        if complete || !differences.is_empty() {
            let remains = |run: &&Difference| run.wrong.is_empty() || self.repairing;
            self.unresolved = differences.iter().rfind(remains).map(|run| (run.first, run.last));
            self.repairing = !wrong.is_empty();
        }
        // Another round verifies the repair.
        self.open |= !differences.is_empty();
        for Difference { first, last, wrong } in differences.iter().cloned() {
            turn.context.out.report(turn.contents.group, Report::Differs { first, last, wrong });
        }
        let mut refetch = Vec::new();
        for peer in wrong {
            let of_peer = differences.iter().filter(|run| run.wrong.contains(&peer));
            let runs: Vec<_> = of_peer.map(|run| (run.first, run.last)).collect();
            match peer == turn.peers.me {
                true => refetch = runs,
                false => send_differences(turn, peer, &runs),
            }
        }
        let last = differences.last()?;
        Some(Findings { through: last.last, difference: Some(last.clone()), refetch })
    }

    /// Restarts the round after a pause, if the failed `load` is the scrub's read.
    pub(super) fn handle_read_failed(&mut self, context: &Context<'_>, load: LoadId) {
        if matches!(&self.step, Step::Reading(reading) if reading.reads(load)) {
            let until = context.now + context.timers.comparison_rest;
            (self.step, self.open) = (Step::Idle { until }, true);
        }
    }
}

fn fingerprint(contents: &Contents) -> Fingerprint {
    (contents.index.last(), contents.index.messages())
}

fn send_differences(turn: &mut Turn<'_, '_>, of: PeerId, runs: &[(Sequence, Sequence)]) {
    for (place, &(first, last)) in (1..).zip(runs) {
        let body = ComparisonMessage::Differs { of, more: place < runs.len() };
        let comparison = Comparison { sender: turn.peers.me, first, last, body };
        turn.send(of, subject::comparison(&turn.contents.sync), comparison.to_bytes());
    }
}
