//! Serves catchups: sends the requested messages, paced by the link's rate, the follower's acks,
//! a window per catchup and the node's budget.
//!
//! Upstream: `handleClusterSyncRequest` and `runCatchup` in `server/jetstream_cluster.go`. Messages
//! go to the follower's inbox, deleted ones as skips or ranges. The end marker is an empty message,
//! or this replica's state if the follower requested it. A message that needs an ack carries a
//! reply subject that ends in the number of bytes to acknowledge. jetwake requests one ack per 64
//! KiB or so, to keep acks cheap. Both jetwake and nats-server followers respond to every reply
//! subject.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;

use bytes::Bytes;

use super::peers::CatchupPeers;
use super::session::{Phase, Run, Serving};
use crate::canary::inject_bug;
use crate::command::{Command, Destination, Report};
use crate::event::StoredMessage;
use crate::ids::{ByteCount, GroupId, Index, LoadId, PeerId, Sequence};
use crate::internal::budget::Charge;
use crate::internal::context::Context;
use crate::internal::resend::{Pacer, Unacked};
use crate::internal::sorted::SortedMap;
use crate::stream::repair::fetch::{QUEUED, SALVAGE};
use crate::subject::{self, Subject, Token};
use crate::time::Time;
use crate::wire::resend::Resend;
use crate::wire::{CatchupNote, RangeDigest, SyncRequest};

/// Maximum bytes that a read reserves, so that the budget's sums cannot overflow.
const MAX_READ: ByteCount = ByteCount::new(1 << 40);
/// The number of requests whose copies a server recognises.
const RECENT: usize = 32;
/// The requests for one range that get an ordinary response.
const PLAIN_ATTEMPTS: usize = 3;
/// How often a salvage repeats a failed read. After that, the survivor does without this replica.
const SALVAGE_RETRIES: u8 = 15;

/// All catchups that one stream serves.
#[derive(Debug)]
pub(crate) struct Server {
    group: GroupId,
    serving: SortedMap<Token, Serving>,
    /// The catchup of each read, unless it has ended since.
    reads: SortedMap<LoadId, Option<Token>>,
    peers: CatchupPeers,
    /// The last requests of jetwake followers. A late copy of one is not served again.
    recent: VecDeque<Seen>,
    /// The time until which a message for a repeated request may occupy a slow link.
    blind_until: Time,
}

/// What identifies a request. A follower that restarts with the same seed repeats its tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seen {
    peer: Option<PeerId>,
    token: Token,
    first: Sequence,
    last: Sequence,
    min_applied: Index,
}

/// The positions of the stream and its log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reach {
    /// The last record of the log, committed or not.
    pub log: Index,
    /// The last record that the stream has applied.
    pub applied: Index,
    /// The stream's last sequence.
    pub last: Sequence,
}

/// The outcome of a catchup request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The request is served, now or once enough is applied.
    Serving,
    /// The requester knows of more than this node has. A leader should step down.
    Behind,
    /// The range is invalid, or too many catchups are being served.
    Refused,
}

impl Server {
    /// Creates a server with no catchups.
    pub(crate) fn new(group: GroupId) -> Self {
        Self {
            group,
            serving: SortedMap::new(),
            reads: SortedMap::new(),
            peers: CatchupPeers::default(),
            recent: VecDeque::new(),
            blind_until: Time::ZERO,
        }
    }

    /// The lag of each follower being served.
    pub(crate) const fn peers(&self) -> &CatchupPeers {
        &self.peers
    }

    /// Whether this peer is being served.
    pub(crate) fn serves(&self, peer: PeerId) -> bool {
        self.serving.values().any(|it| it.peer == Some(peer) && it.phase != Phase::Ended)
    }

    /// Decodes a request that arrived on `subject`, or reports why it cannot.
    pub(crate) fn decode(
        &self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        subject: &Subject,
        payload: &Bytes,
    ) -> Option<SyncRequest> {
        let refused = |error| Report::Refused { from, why: format!("{subject}: {error}") };
        let request = SyncRequest::decode(payload, context.limits);
        request.map_err(|error| context.out.report(self.group, refused(error))).ok()
    }

    /// Starts to serve a request, sending to `inbox`.
    pub(crate) fn start(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        request: &SyncRequest,
        inbox: Subject,
        reach: Reach,
    ) -> Verdict {
        // A jetwake follower finds its own token in the ack subjects, and can then ask for lost messages.
        let own = subject::sync_reply_token(&inbox).filter(|_| request.of.is_some());
        let SyncRequest { first, last, min_applied, .. } = *request;
        let peer = from.or(request.peer);
        let seen = own.map(|token| Seen { peer, token, first, last, min_applied });
        let is_copy = |it: Seen| {
            self.recent.contains(&it) && (first < last || self.serving.contains_key(&it.token))
        };
        if seen.is_some_and(is_copy) {
            return Verdict::Serving;
        }
        if self.serving.len() >= context.limits.members {
            for token in self.tokens(|serving| serving.phase == Phase::Ended) {
                self.remove(context, token);
            }
        }
        if request.first > request.last
            || request.first == Sequence::ZERO
            || self.serving.len() >= context.limits.members
        {
            return Verdict::Refused;
        }
        if behind(request.min_applied, request.last, reach) {
            return Verdict::Behind;
        }
        self.forget(context, peer);
        let own =
            own.filter(|it| context.out.subscriber(&subject::sync_ack_wildcard(*it)).is_none());
        let token = own.unwrap_or_else(|| context.random.inbox_token());
        let is_kept = own.is_some() && first < last;
        let pacer =
            if own.is_some() { self.pacer_for(context, peer, first) } else { Pacer::default() };
        if let Some(seen) = seen {
            self.recent.truncate(RECENT - 1);
            self.recent.push_front(seen);
        }
        context.out.subscribe(self.group, subject::sync_ack_wildcard(token));
        let to = match peer {
            Some(peer) => Destination::Peers(Arc::from([peer])),
            None => Destination::Subscribers,
        };
        let serving = Serving {
            peer,
            to,
            inbox,
            next: request.first,
            last: request.last,
            delete_ranges: request.delete_ranges,
            is_salvage: request.term == SALVAGE,
            failed_reads: 0,
            served: request.state.then(RangeDigest::default),
            phase: Phase::Waiting(request.min_applied),
            charge: Charge::of(peer),
            sent: VecDeque::new(),
            total: 0,
            unacked: own.map(|_| Unacked::default()),
            is_kept,
            is_digest_only: request.is_for_digest_only(),
            pacer,
            has_asked: false,
            messages: 0,
            // A follower that receives nothing for this long retries with a new inbox.
            until: context.now + context.timers.catchup_start,
        };
        if let Some(peer) = peer {
            self.peers.set(peer, request.last.since(request.first).saturating_add(1));
        }
        self.serving.insert(token, serving);
        self.report(
            context,
            peer,
            format!("requested messages {}..={}", request.first, request.last),
        );
        self.applied(context, reach)
    }

    /// The pacer for a request. If a follower keeps repeating that, the link may be too slow for its
    /// first timeout. It then gets one message in each `catchup_silence`, until it responds to a poll.
    fn pacer_for(&mut self, context: &Context<'_>, peer: Option<PeerId>, first: Sequence) -> Pacer {
        let earlier = self.recent.iter().filter(|seen| seen.peer == peer);
        if earlier.take_while(|seen| seen.first == first).count() < PLAIN_ATTEMPTS {
            return Pacer::default();
        }
        let is_due = context.now >= self.blind_until;
        if is_due {
            self.blind_until = context.now + context.timers.catchup_silence;
        }
        Pacer::cautious(is_due.into())
    }

    /// Starts the catchups that waited for the stream to apply more.
    pub(crate) fn applied(&mut self, context: &mut Context<'_>, reach: Reach) -> Verdict {
        let mut verdict = Verdict::Serving;
        let can_start = |serving: &Serving| {
            let Phase::Waiting(min) = serving.phase else { return false };
            inject_bug!(context.limits, ServesBehindApplies, {
                if serving.last <= reach.last {
                    return true;
                }
            });
            min <= reach.applied
        };
        for token in self.tokens(can_start) {
            let Some(serving) = self.serving.get_mut(&token) else { continue };
            // No sequence follows the highest, so a catchup up to it would never end.
            if serving.last > reach.last || serving.last == Sequence::MAX {
                verdict = Verdict::Behind;
                self.end(context, token, "requested messages beyond the last sequence");
                continue;
            }
            serving.phase = Phase::Paused;
            self.advance(context, token);
        }
        verdict
    }

    /// Resumes a catchup that was waiting for the node's budget.
    pub(crate) fn budget_available(&mut self, context: &mut Context<'_>, token: Token) {
        self.advance(context, token);
    }

    /// Whether this read belongs to a catchup.
    pub(crate) fn owns(&self, load: LoadId) -> bool {
        self.reads.contains_key(&load)
    }

    /// Sends the messages that were read for a catchup.
    pub(crate) fn handle_read(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) {
        let Some(token) = self.reads.remove(&load).flatten() else { return };
        let Some(serving) = self.serving.get_mut(&token) else { return };
        let Phase::Reading(reserved) = serving.phase else { return };
        context.budget.release(&mut serving.charge, reserved);
        serving.phase = Phase::Paused;
        serving.failed_reads = 0;
        serving.until = context.now + context.timers.catchup_silence;
        if let Err(error) = serving.send(context, token, messages, next) {
            let report = format!("cannot be served: {error}");
            return self.refuse(context, token, error.to_string(), &report);
        }
        self.advance(context, token);
    }

    /// Schedules a read again after an I/O error, if its requester would otherwise give up the messages.
    /// Any other follower asks again by itself.
    pub(crate) fn retry_read(&mut self, context: &mut Context<'_>, load: LoadId, why: &str) {
        let Some(&Some(token)) = self.reads.get(&load) else { return };
        let Some(serving) = self.serving.get_mut(&token) else { return };
        let Phase::Reading(reserved) = serving.phase else { return };
        if !serving.is_salvage || serving.failed_reads >= SALVAGE_RETRIES {
            return;
        }
        self.reads.remove(&load);
        context.budget.release(&mut serving.charge, reserved);
        serving.failed_reads += 1;
        serving.phase = Phase::Backoff;
        serving.until = context.now + context.timers.catchup_retry;
        serving.push(context, None, Bytes::from_static(QUEUED));
        let peer = serving.peer;
        self.report(context, peer, format!("waits for a read that failed: {why}"));
    }

    /// Ends the catchup whose read failed: unverified messages are never served.
    pub(crate) fn handle_read_failed(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        why: &str,
    ) {
        let Some(token) = self.reads.remove(&load).flatten() else { return };
        let Some(serving) = self.serving.get_mut(&token) else { return };
        if let Phase::Reading(reserved) = serving.phase {
            context.budget.release(&mut serving.charge, reserved);
        }
        self.refuse(context, token, format!("store cannot be read: {why}"), why);
    }

    /// Ends a catchup before its next message. A jetwake follower learns why, and still gets the earlier ones.
    fn refuse(&mut self, context: &mut Context<'_>, token: Token, why: String, report: &str) {
        match self.serving.get(&token).filter(|it| it.unacked.is_some()) {
            Some(serving) => {
                let refusal = Resend::Refusal { at: serving.next.get(), why };
                self.conclude(context, token, refusal.to_bytes(), report);
            }
            None => self.end(context, token, report),
        }
    }

    /// Handles a follower's ack, its request for lost messages, or its abort with a reason.
    pub(crate) fn handle_ack(
        &mut self,
        context: &mut Context<'_>,
        token: Token,
        bytes: u64,
        payload: &Bytes,
    ) {
        if Resend::is_one(payload) {
            return self.handle_resend(context, token, payload);
        }
        let Some(serving) = self.serving.get_mut(&token) else { return };
        if let CatchupNote::Stop(why) = CatchupNote::decode(payload) {
            let reason = String::from_utf8_lossy(&why[..why.len().min(256)]);
            return self.end(context, token, &format!("aborted the catchup: {reason}"));
        }
        // An ack whose byte count matches nothing that was sent is invalid, and frees nothing.
        let Some(place) = serving.sent.iter().position(|run| run.name == bytes) else { return };
        serving.hear(context);
        serving.pacer.note_ack();
        // A follower stores in order, so an ack also stands for the earlier ones.
        for Run { bytes, messages, last, .. } in serving.sent.drain(..=place) {
            if let Some(unacked) = &mut serving.unacked {
                unacked.release(last.get());
            }
            serving.messages -= messages;
            context.budget.release(&mut serving.charge, bytes);
            if let Some(peer) = serving.peer {
                self.peers.decrement(peer, messages);
            }
        }
        self.advance(context, token);
    }

    fn handle_resend(&mut self, context: &mut Context<'_>, token: Token, payload: &Bytes) {
        match (Resend::decode(payload), self.serving.get_mut(&token)) {
            (Ok(Resend::Request { echo, missing, has_heard, .. }), Some(serving)) => {
                serving.pacer.note_request(has_heard);
                serving.resend(context, echo, &missing);
                self.advance(context, token);
            }
            (Ok(Resend::Delivered { delivery, .. }), Some(serving)) => {
                serving.pacer.confirm(context.now, delivery);
                serving.has_asked = true;
                serving.hear(context);
                self.advance(context, token);
            }
            // Before the first message, the follower's request may only have been overtaken.
            (Ok(Resend::Request { sender, has_heard: true, .. }), None) => {
                context.out.push(Command::Send {
                    to: Destination::Peers(Arc::from([sender])),
                    subject: subject::sync_reply(token),
                    reply: None,
                    payload: Resend::Unknown.to_bytes(),
                });
            }
            (Ok(Resend::Complete), Some(serving)) if serving.phase == Phase::Ended => {
                self.remove(context, token);
            }
            _ => {}
        }
    }

    /// The earliest timeout of a catchup, or the time of its next message.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.serving.values().map(Serving::deadline).min()
    }

    fn tokens(&self, is_wanted: impl Fn(&Serving) -> bool) -> VecDeque<Token> {
        self.serving.iter().filter(|(_, it)| is_wanted(it)).map(|(token, _)| *token).collect()
    }

    /// Sends the messages that are due, and ends the catchups that have timed out.
    pub(crate) fn handle_deadline(&mut self, context: &mut Context<'_>) {
        let is_due = |at: Time| context.now >= at;
        for token in self.tokens(|serving| serving.pacer.deadline().is_some_and(is_due)) {
            self.advance(context, token);
        }
        for token in self.tokens(|serving| context.now >= serving.until) {
            let Some(serving) = self.serving.get_mut(&token) else { continue };
            if serving.phase == Phase::Backoff {
                serving.phase = Phase::Paused;
                serving.until = context.now + context.timers.catchup_silence;
                self.advance(context, token);
            } else if serving.is_queued_salvage() {
                self.advance(context, token);
            } else {
                self.end(context, token, "timed out");
            }
        }
    }

    /// Ends all catchups: the node no longer serves the stream.
    pub(crate) fn stop(&mut self, context: &mut Context<'_>) {
        while let Some((token, _)) = self.serving.first_key_value() {
            self.end(context, *token, "was dropped: this node stopped serving");
        }
        self.peers.clear_all();
    }

    /// Ends a follower's earlier catchup when it sends a new request.
    fn forget(&mut self, context: &mut Context<'_>, peer: Option<PeerId>) {
        let same = |serving: &Serving| peer.is_some() && serving.peer == peer;
        let earlier = self.serving.iter().find(|(_, serving)| same(serving));
        let Some((&token, serving)) = earlier else { return };
        if serving.unacked.is_some() && serving.total > 0 && serving.phase != Phase::Ended {
            // The new request may be the delayed one, and the follower still wait for this catchup.
            serving.push(context, None, Resend::Unknown.to_bytes());
        }
        self.end(context, token, "sent a new request");
    }

    /// Sends what the link has room for. Then starts the next read if the window and budget allow, or
    /// marks the catchup as ending.
    fn advance(&mut self, context: &mut Context<'_>, token: Token) {
        let Some(serving) = self.serving.get_mut(&token) else { return };
        serving.flush(context);
        if serving.phase != Phase::Paused {
            return;
        }
        if serving.next > serving.last {
            if serving.pacer.is_empty() {
                serving.phase = Phase::Ending;
            }
            return;
        }
        if serving.is_queued_salvage() {
            serving.until = context.now + context.timers.catchup_start;
        }
        let limits = context.limits;
        let (bytes, in_flight) = (limits.load.min(MAX_READ), serving.charge.bytes());
        let share = limits.stream_catchup_bytes.get();
        inject_bug!(limits, CatchupTakesWholeBudget, share = u64::MAX);
        let full = in_flight > 0 && in_flight.saturating_add(bytes.get()) > share
            || serving.messages >= limits.stream_catchup_messages
            || serving.pacer.queued() > bytes.get()
            || serving.pacer.len() > limits.read_messages;
        if full || !context.budget.try_add((self.group, token), &mut serving.charge, bytes.get()) {
            if serving.is_queued_salvage() {
                serving.push(context, None, Bytes::from_static(QUEUED));
            }
            return;
        }
        serving.phase = Phase::Reading(bytes.get());
        let range = (serving.next, serving.last);
        let load = context.out.read(self.group, range, limits.read_messages, bytes);
        self.reads.insert(load, Some(token));
    }

    /// Returns `Some` if a catchup has sent everything but its end marker. The inner value is the
    /// digest of its messages, if the follower requested the final state.
    pub(crate) fn next_ending(&self) -> Option<Option<RangeDigest>> {
        self.serving.values().find(|it| it.phase == Phase::Ending).map(|it| it.served)
    }

    /// Ends the next completed catchup with `state` or an empty message. Never sends both: if the
    /// state is lost, so is the end marker, and the follower retries.
    pub(crate) fn finish(&mut self, context: &mut Context<'_>, state: Option<Bytes>) {
        let mut all = self.serving.iter();
        let Some((&token, _)) = all.find(|(_, it)| it.phase == Phase::Ending) else { return };
        let end = state.unwrap_or_else(|| CatchupNote::Done.to_bytes());
        self.conclude(context, token, end, "was sent all requested messages");
    }

    /// Sends a catchup's last message, and keeps those that the follower may still ask for.
    fn conclude(&mut self, context: &mut Context<'_>, token: Token, last: Bytes, report: &str) {
        let Some(serving) = self.serving.get_mut(&token) else { return };
        serving.send_end(context, last);
        let peer = serving.peer;
        if !serving.is_kept {
            self.remove(context, token);
        }
        self.report_end(context, peer, report);
    }

    fn end(&mut self, context: &mut Context<'_>, token: Token, why: &str) {
        let Some(serving) = self.serving.get(&token) else { return };
        let (peer, is_reported) = (serving.peer, serving.phase == Phase::Ended);
        self.remove(context, token);
        if !is_reported {
            self.report_end(context, peer, why);
        }
    }

    fn remove(&mut self, context: &mut Context<'_>, token: Token) {
        let Some(mut serving) = self.serving.remove(&token) else { return };
        // A copy of the request may start another catchup with this token.
        self.reads.values_mut().for_each(|read| _ = read.take_if(|it| *it == token));
        context.budget.leave(&(self.group, token));
        context.budget.release_last(&mut serving.charge);
        context.out.unsubscribe(&subject::sync_ack_wildcard(token));
    }

    fn report_end(&mut self, context: &mut Context<'_>, peer: Option<PeerId>, why: &str) {
        if let Some(peer) = peer {
            self.peers.clear(peer);
        }
        self.report(context, peer, why.into());
    }

    fn report(&self, context: &mut Context<'_>, peer: Option<PeerId>, what: String) {
        let text = match peer {
            Some(peer) => format!("{peer} {what}"),
            None => format!("a follower {what}"),
        };
        context.out.report(self.group, Report::Catchup(text));
    }
}

/// Whether the requester knows of records that this node does not have, or of messages that it is
/// missing although it has applied those records. A damaged log may end before the applied index.
fn behind(min_applied: Index, last: Sequence, reach: Reach) -> bool {
    reach.log.max(reach.applied) < min_applied || reach.applied >= min_applied && reach.last < last
}
