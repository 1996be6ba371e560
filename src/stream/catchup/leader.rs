//! Serves catchups: sends the requested messages, paced by the follower's acks, a window per
//! catchup and the node's budget.
//!
//! Upstream: `handleClusterSyncRequest` and `runCatchup` in `server/jetstream_cluster.go`. Messages
//! go to the follower's inbox, deleted ones as skips or ranges. The end marker is an empty message,
//! or this replica's state if the follower requested it. A message that needs an ack carries a
//! reply subject that ends in the number of bytes to acknowledge. jetwake requests one ack per 64
//! KiB or so, to keep acks cheap. Both jetwake and nats-server followers respond to every reply
//! subject.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::{BufMut, Bytes, BytesMut};

use super::peers::CatchupPeers;
use crate::budget::Charge;
use crate::canary::inject_bug;
use crate::command::{Command, Destination, Report};
use crate::context::Context;
use crate::event::StoredMessage;
use crate::ids::{ByteCount, GroupId, Index, LoadId, PeerId, Sequence};
use crate::stream::repair::fetch::{QUEUED, SALVAGE};
use crate::subject::{self, Subject, Token};
use crate::time::Time;
use crate::wire::{
    CatchupNote, DeleteRange, RangeDigest, StreamMessageView, SyncRequest, WireError,
};

/// Bytes after which a message requests an ack.
const ACK_EVERY: u64 = 64 * 1024;
/// Maximum bytes that a read reserves, so that the budget's sums cannot overflow.
const MAX_READ: ByteCount = ByteCount::new(1 << 40);
/// The op byte of an uncompressed message. Its sequence follows.
const PLAIN: u8 = 4;

/// All catchups that one stream serves.
#[derive(Debug)]
pub struct Server {
    group: GroupId,
    serving: BTreeMap<Token, Serving>,
    reads: BTreeMap<LoadId, Token>,
    peers: CatchupPeers,
}

/// The positions of the stream and its log.
#[derive(Clone, Copy, Debug)]
pub struct Reach {
    /// The last record of the log, committed or not.
    pub log: Index,
    /// The last record that the stream has applied.
    pub applied: Index,
    /// The stream's last sequence.
    pub last: Sequence,
}

/// The outcome of a catchup request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The request is served, now or once enough is applied.
    Serving,
    /// The requester knows of more than this node has. A leader should step down.
    Behind,
    /// The range is invalid, or too many catchups are being served.
    Refused,
}

/// One follower that is being served.
#[derive(Debug)]
struct Serving {
    peer: Option<PeerId>,
    to: Destination,
    inbox: Subject,
    next: Sequence,
    last: Sequence,
    delete_ranges: bool,
    /// Whether the requester gives the messages up if this server is silent.
    is_salvage: bool,
    /// The digest of the sent messages, if the follower requested the final state.
    served: Option<RangeDigest>,
    phase: Phase,
    charge: Charge,
    /// The bytes and messages that each outstanding ack covers, in sending order.
    sent: VecDeque<(u64, u64)>,
    messages: u64,
    /// The time at which the catchup times out.
    until: Time,
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    /// Waiting for the stream to apply this index.
    Waiting(Index),
    /// Waiting for window or budget before the next read.
    Paused,
    /// Reading from the store, with this many bytes reserved.
    Reading(u64),
    /// Everything but the end marker is sent.
    Ending,
}

impl Server {
    /// Creates a server with no catchups.
    pub fn new(group: GroupId) -> Self {
        Self {
            group,
            serving: BTreeMap::new(),
            reads: BTreeMap::new(),
            peers: CatchupPeers::default(),
        }
    }

    /// The lag of each follower being served.
    pub const fn peers(&self) -> &CatchupPeers {
        &self.peers
    }

    /// Whether this peer is being served.
    pub fn serves(&self, peer: PeerId) -> bool {
        self.serving.values().any(|serving| serving.peer == Some(peer))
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
    pub fn start(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        request: &SyncRequest,
        inbox: Subject,
        reach: Reach,
    ) -> Verdict {
        if request.first > request.last
            || request.first == Sequence::ZERO
            || self.serving.len() >= context.limits.members
        {
            return Verdict::Refused;
        }
        if behind(request.min_applied, request.last, reach) {
            return Verdict::Behind;
        }
        let peer = from.or(request.peer);
        self.forget(context, peer);
        let token = context.random.inbox_token();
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
            served: request.state.then(RangeDigest::default),
            phase: Phase::Waiting(request.min_applied),
            charge: Charge::of(peer),
            sent: VecDeque::new(),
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

    /// Starts the catchups that waited for the stream to apply more.
    pub fn applied(&mut self, context: &mut Context<'_>, reach: Reach) -> Verdict {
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
    pub fn budget_available(&mut self, context: &mut Context<'_>, token: Token) {
        self.advance(context, token);
    }

    /// Whether this read belongs to a catchup.
    pub fn owns(&self, load: LoadId) -> bool {
        self.reads.contains_key(&load)
    }

    /// Sends the messages that were read for a catchup.
    pub fn handle_read(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) {
        let Some(token) = self.reads.remove(&load) else { return };
        let Some(serving) = self.serving.get_mut(&token) else { return };
        let Phase::Reading(reserved) = serving.phase else { return };
        context.budget.release(&mut serving.charge, reserved);
        serving.phase = Phase::Paused;
        serving.until = context.now + context.timers.catchup_silence;
        if let Err(error) = serving.send(context, token, messages, next) {
            return self.end(context, token, &format!("cannot be served: {error}"));
        }
        self.advance(context, token);
    }

    /// Ends the catchup whose read failed: unverified messages are never served.
    pub fn handle_read_failed(&mut self, context: &mut Context<'_>, load: LoadId, why: &str) {
        if let Some(token) = self.reads.remove(&load) {
            self.end(context, token, why);
        }
    }

    /// Handles a follower's ack, or its abort with a reason.
    pub fn handle_ack(
        &mut self,
        context: &mut Context<'_>,
        token: Token,
        bytes: u64,
        payload: &Bytes,
    ) {
        let Some(serving) = self.serving.get_mut(&token) else { return };
        if let CatchupNote::Stop(why) = CatchupNote::decode(payload) {
            let reason = String::from_utf8_lossy(&why[..why.len().min(256)]);
            return self.end(context, token, &format!("aborted the catchup: {reason}"));
        }
        // An ack whose byte count matches nothing that was sent is invalid, and frees nothing.
        let Some(place) = serving.sent.iter().position(|(sent, _)| *sent == bytes) else { return };
        serving.until = context.now + context.timers.catchup_silence;
        // Acks are never reordered, so any earlier ones were lost.
        for (bytes, messages) in serving.sent.drain(..=place) {
            serving.messages -= messages;
            context.budget.release(&mut serving.charge, bytes);
            if let Some(peer) = serving.peer {
                self.peers.decrement(peer, messages);
            }
        }
        self.advance(context, token);
    }

    /// The earliest timeout of a catchup.
    pub fn deadline(&self) -> Option<Time> {
        self.serving.values().map(|serving| serving.until).min()
    }

    fn tokens(&self, is_wanted: impl Fn(&Serving) -> bool) -> VecDeque<Token> {
        self.serving.iter().filter(|(_, it)| is_wanted(it)).map(|(token, _)| *token).collect()
    }

    /// Ends the catchups that have timed out.
    pub fn handle_deadline(&mut self, context: &mut Context<'_>) {
        for token in self.tokens(|serving| context.now >= serving.until) {
            if self.serving.get(&token).is_some_and(Serving::is_queued_salvage) {
                self.advance(context, token);
            } else {
                self.end(context, token, "timed out");
            }
        }
    }

    /// Ends all catchups: the node no longer serves the stream.
    pub fn stop(&mut self, context: &mut Context<'_>) {
        while let Some((token, _)) = self.serving.first_key_value() {
            self.end(context, *token, "was dropped: this node stopped serving");
        }
        self.peers.clear_all();
    }

    /// Ends a follower's earlier catchup when it sends a new request.
    fn forget(&mut self, context: &mut Context<'_>, peer: Option<PeerId>) {
        let same = |serving: &Serving| peer.is_some() && serving.peer == peer;
        let earlier = self.serving.iter().find(|(_, serving)| same(serving));
        if let Some(token) = earlier.map(|(token, _)| *token) {
            self.end(context, token, "sent a new request");
        }
    }

    /// Starts the next read if the window and budget allow, or marks the catchup as ending.
    fn advance(&mut self, context: &mut Context<'_>, token: Token) {
        let Some(serving) = self.serving.get_mut(&token) else { return };
        if serving.phase != Phase::Paused {
            return;
        }
        if serving.next > serving.last {
            serving.phase = Phase::Ending;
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
            || serving.messages >= limits.stream_catchup_messages;
        if full || !context.budget.try_add((self.group, token), &mut serving.charge, bytes.get()) {
            if serving.is_queued_salvage() {
                serving.push(context, None, Bytes::from_static(QUEUED));
            }
            return;
        }
        serving.phase = Phase::Reading(bytes.get());
        let range = (serving.next, serving.last);
        let load = context.out.read(self.group, range, limits.read_messages, bytes);
        self.reads.insert(load, token);
    }

    /// Returns `Some` if a catchup has sent everything but its end marker. The inner value is the
    /// digest of its messages, if the follower requested the final state.
    pub fn next_ending(&self) -> Option<Option<RangeDigest>> {
        self.ending().map(|(_, serving)| serving.served)
    }

    fn ending(&self) -> Option<(&Token, &Serving)> {
        self.serving.iter().find(|(_, serving)| serving.phase == Phase::Ending)
    }

    /// Ends the next completed catchup with `state` or an empty message. Never sends both: if the
    /// state is lost, so is the end marker, and the follower retries.
    pub fn finish(&mut self, context: &mut Context<'_>, state: Option<Bytes>) {
        let Some((token, serving)) = self.ending() else { return };
        let token = *token;
        serving.push(context, None, state.unwrap_or_else(|| CatchupNote::Done.to_bytes()));
        self.end(context, token, "was sent all requested messages");
    }

    fn end(&mut self, context: &mut Context<'_>, token: Token, why: &str) {
        let Some(mut serving) = self.serving.remove(&token) else { return };
        context.budget.leave(&(self.group, token));
        context.budget.release_last(&mut serving.charge);
        context.out.unsubscribe(&subject::sync_ack_wildcard(token));
        if let Some(peer) = serving.peer {
            self.peers.clear(peer);
        }
        self.report(context, serving.peer, why.into());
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

/// The output for one read: payloads that share one allocation, and the unacknowledged counts.
struct Sending<'a, 'b> {
    context: &'a mut Context<'b>,
    buffer: BytesMut,
    token: Token,
    unacked: (u64, u64),
    /// The latest payload and the number of messages it covers. It is held back until the next,
    /// because the last payload of a read must request an ack.
    held: Option<(Bytes, u64)>,
    /// The number of individual skips that may still be sent.
    skips: u64,
}

impl Serving {
    /// Whether a survivor waits only for this node's other catchups.
    fn is_queued_salvage(&self) -> bool {
        self.is_salvage && self.phase == Phase::Paused && self.sent.is_empty()
    }

    /// Sends the messages of one read, and the deletes between them.
    fn send(
        &mut self,
        context: &mut Context<'_>,
        token: Token,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) -> Result<(), WireError> {
        let bytes: usize = messages.iter().map(|message| message.record.len()).sum();
        let buffer = BytesMut::with_capacity(bytes);
        let skips = context.limits.read_messages as u64;
        let mut sending = Sending { context, buffer, token, unacked: (0, 0), held: None, skips };
        if self.send_messages(&mut sending, messages)? {
            let reached = next.map_or(self.last.next(), |next| next.max(self.next));
            let until = reached.min(self.last.next());
            inject_bug!(
                sending.context.limits,
                PastTheRange,
                until = until.plus(u64::from(next.is_none()))
            );
            self.send_deleted(&mut sending, until)?;
        }
        self.send_held(&mut sending, true);
        Ok(())
    }

    /// Sends messages and the deletes before each. Returns whether all were sent.
    fn send_messages(
        &mut self,
        sending: &mut Sending<'_, '_>,
        messages: &[StoredMessage],
    ) -> Result<bool, WireError> {
        for message in messages {
            if message.sequence < self.next || message.sequence > self.last {
                continue;
            }
            self.send_deleted(sending, message.sequence)?;
            if self.next < message.sequence {
                return Ok(false);
            }
            assert_eq!(message.sequence, self.next, "each sequence is sent once, in order");
            encode(message, sending, &mut self.served)?;
            self.next = message.sequence.next();
            let payload = sending.buffer.split().freeze();
            self.send_one(sending, payload, 1);
        }
        Ok(true)
    }

    /// Sends the deletes before `until`, or as many as one read allows. In that case the following
    /// messages are read again.
    fn send_deleted(
        &mut self,
        sending: &mut Sending<'_, '_>,
        until: Sequence,
    ) -> Result<(), WireError> {
        let count = until.since(self.next);
        if count == 0 {
            return Ok(());
        }
        let first = core::mem::replace(&mut self.next, until);
        if self.delete_ranges && count > 1 {
            let range = DeleteRange::new(first, count).to_bytes();
            self.send_one(sending, range, count);
            return Ok(());
        }
        let skipped = count.min(sending.skips);
        sending.skips -= skipped;
        self.next = first.plus(skipped);
        for sequence in (first.get()..self.next.get()).map(Sequence::new) {
            StreamMessageView::skip(sequence).encode(&mut sending.buffer)?;
            let payload = sending.buffer.split().freeze();
            self.send_one(sending, payload, 1);
        }
        Ok(())
    }

    /// Queues a payload that covers `messages` sequences, until it is known whether it is the last.
    fn send_one(&mut self, sending: &mut Sending<'_, '_>, payload: Bytes, messages: u64) {
        self.send_held(sending, false);
        sending.held = Some((payload, messages));
    }

    /// Sends the held payload. It requests an ack if it is the `last` or [`ACK_EVERY`] is reached.
    fn send_held(&mut self, sending: &mut Sending<'_, '_>, last: bool) {
        let Some((payload, messages)) = sending.held.take() else { return };
        let (bytes, count) = sending.unacked;
        let (bytes, count) = (bytes + payload.len() as u64, count + messages);
        if !last && bytes < ACK_EVERY {
            sending.unacked = (bytes, count);
            return self.push(sending.context, None, payload);
        }
        sending.unacked = (0, 0);
        self.messages += count;
        self.sent.push_back((bytes, count));
        sending.context.budget.add(&mut self.charge, bytes);
        let reply = Some(subject::sync_ack_with(sending.token, bytes));
        self.push(sending.context, reply, payload);
    }

    fn push(&self, context: &mut Context<'_>, reply: Option<Subject>, payload: Bytes) {
        let (to, subject) = (self.to.clone(), self.inbox.clone());
        context.out.push(Command::Send { to, subject, reply, payload });
    }
}

/// Appends a stored message with its stream sequence. The record holds the proposed sequence.
fn encode(
    message: &StoredMessage,
    sending: &mut Sending<'_, '_>,
    served: &mut Option<RangeDigest>,
) -> Result<(), WireError> {
    let (sequence, limits) = (message.sequence, sending.context.limits);
    let mut unpacked = Vec::new();
    let decoded = StreamMessageView::decode(&message.record, &mut unpacked, limits)?;
    if let Some(served) = served {
        served.add(sequence, &decoded);
    }
    match message.record.split_first_chunk::<9>() {
        Some(([PLAIN, ..], rest)) => {
            sending.buffer.put_u8(PLAIN);
            sending.buffer.put_u64_le(sequence.get());
            sending.buffer.put_slice(rest);
            Ok(())
        }
        _ => StreamMessageView { sequence, ..decoded }.encode_allow_compress(&mut sending.buffer),
    }
}
