//! The follower's side of a catchup: requests and receives the missing messages of a snapshot.
//!
//! Upstream: `processSnapshot`, `processSnapshotDeletes`, `calculateSyncRequest` and
//! `processCatchupMsg` in `server/jetstream_cluster.go`. Applying is paused until all of the
//! snapshot's messages are on disk. No ack is sent before its messages are on disk. One fsync
//! covers all waiting acks, and the next starts when it completes, or earlier if many bytes are
//! waiting.
//!
//! The follower requests from the leader. While there is none it tries the other members, since any
//! replica that has applied enough can serve. It repeats an attempt that has made progress at once.
//! After three that have not, it waits for `catchup_silence` and starts again.
//! It never gives up, because it cannot continue without the messages.
//!
//! `control` starts, retries and ends a catchup, and `probe` handles one that is paused at the
//! storage limit.

mod control;
mod probe;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};
use thiserror::Error;

use super::cancel::PendingCancel;
use super::response::{Obstacle, Response, Route, is_end};
use crate::canary::inject_bug;
use crate::command::{Place, StoreChange};
use crate::event::{Damage, LostMessages};
use crate::ids::{Index, PeerId, Sequence, StoreId};
use crate::internal::context::Context;
use crate::internal::resend::Part;
use crate::internal::work::Allowance;
use crate::stream::contents::{Applied, Contents};
use crate::stream::index::message_size;
use crate::stream::publish::header::Fields;
use crate::stream::removal::Deletions;
use crate::stream::repair::incomplete::missing_ranges;
use crate::stream::space::NoSpace;
use crate::stream::turn::Turn;
use crate::subject::Subject;
use crate::time::{Duration, Time};
use crate::wire::{
    CatchupNote, CatchupState, ConfigureStream, DeleteRange, Op, RangeDigest, StreamMessageView,
    StreamState, SyncRequest, WireError,
};

/// The number of attempts before a longer backoff.
const TRIES: u32 = 3;
/// Bytes of messages per store write.
const BLOCK: usize = 256 * 1024;
/// Unsynced bytes at which a sync starts immediately.
const SYNC_BYTES: u64 = 4 * 1024 * 1024;
/// Like [`SYNC_BYTES`], while another sync is in progress. nats-server sends 64 MiB and gives up
/// after ten seconds without an ack, so a slow disk must not get all that in one sync. This is half
/// of a jetwake server's window.
const NEXT_SYNC_BYTES: u64 = 8 * 1024 * 1024;
/// How long an ack waits for further messages before a sync starts.
const SYNC_WAIT: Duration = Duration::from_millis(20);

/// A catchup in progress.
#[derive(Debug)]
pub(crate) struct Follower {
    /// The stream's applied position once the catchup completes.
    position: Applied,
    /// The snapshot's state.
    state: StreamState,
    /// The snapshot's settings.
    settings: Option<Box<ConfigureStream>>,
    /// The older snapshot after which the log now begins, if the log was lost and sent again.
    log_base: Option<(Applied, StreamState)>,
    step: Step,
    /// The digest of the messages received for the current request, and its first sequence.
    digest: RangeDigest,
    requested_from: Sequence,
    /// Ranges that differ from what the server sent, or that the server has and this replica does
    /// not.
    differing: Vec<(Sequence, Sequence)>,
    tries: u32,
    /// The number of requests to members other than the leader.
    turns: usize,
    received: Received,
    began: Time,
    /// Sequences received, including deleted ones, and the bytes of their payloads.
    done: u64,
    bytes: u64,
    /// The reason for the last retry, if any.
    retried: Option<String>,
    /// Set while the catchup is paused at the storage limit.
    no_space: Option<NoSpace>,
    /// What the last response has shown of its server.
    pub(crate) route: Option<Route>,
    /// Whether the last response has ended without a state, as one of nats-server does.
    pub(crate) ended_bare: bool,
    /// The last sequence that no server's digest has covered.
    pub(crate) uncompared: Sequence,
    pub(crate) obstacle: Obstacle,
}

/// The end of a catchup.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// All received messages are on disk. The `differing` ranges must be fetched again.
    Done { progress: CatchupProgress, differing: Vec<(Sequence, Sequence)> },
    #[cfg(feature = "canaries")]
    LogGivenUp,
}

/// The progress of a catchup, or the result of the last one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatchupProgress {
    /// A description of the current step, or `done`.
    pub phase: String,
    /// Sequences received, including deleted ones.
    pub done: u64,
    /// Sequences still missing.
    pub left: u64,
    /// Bytes received.
    pub bytes: u64,
    /// The time from its start until now, or until it ended.
    pub elapsed: Duration,
    /// The reason for the last retry, if any.
    pub retried: Option<String>,
}

/// The current step of a catchup.
#[derive(Debug)]
enum Step {
    /// There is no leader. After a delay the other members are tried in turn: the members that are
    /// missing messages may be the only electable ones, and then none leads until they have them.
    AwaitingLeader { until: Time },
    /// Receiving the response to a request.
    Receiving { response: Box<Response>, wanted: Wanted, requested_at: Time, until: Time },
    /// Removing deleted messages in steps, before a request to `server`.
    Removing { until: Time, server: Option<PeerId> },
    /// Waiting before a retry.
    Backoff { until: Time },
    /// Everything has arrived, and the final sync is in progress.
    Finishing { through: StoreId },
}

/// The purpose of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    /// The missing messages, and the state that shows later deletes.
    Messages,
    /// Only that state, because an earlier end marker was lost. A request must name a message, so
    /// the last one is requested again.
    State,
    /// The next message and the state, while the catchup is paused at the storage limit.
    Probe,
}

/// Received data that is not on disk yet.
#[derive(Debug, Default)]
struct Received {
    block: BytesMut,
    places: Vec<Place>,
    /// Bytes since the last sync.
    bytes: u64,
    /// Acks that wait for the next sync, and the arrival time of the first.
    queued_acks: Vec<Ack>,
    since: Option<Time>,
    /// Whether more messages arrived after the first of those acks.
    more: bool,
    /// Whether waiting before the last sync gained nothing. A server that sends no more until it
    /// has its ack is not kept waiting again.
    wait_was_useless: bool,
    /// Acks to send once the paired change is on disk, oldest first.
    syncing: VecDeque<(StoreId, Ack)>,
    /// The latest reply subject, at which the server can be stopped.
    last_ack: Option<Ack>,
    /// The last ack that was sent.
    sent_ack: Option<Ack>,
}

/// The address at which a server awaits an ack.
#[derive(Clone, Debug)]
pub(super) struct Ack {
    pub(super) to: PeerId,
    pub(super) subject: Subject,
}

impl Ack {
    fn send(&self, turn: &mut Turn<'_, '_>) {
        turn.send(self.to, self.subject.clone(), CatchupNote::Done.to_bytes());
    }
}

/// The reason why a catchup attempt failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
enum CatchupError {
    #[error("bad catchup message: {0}")]
    Wire(#[from] WireError),
    #[error("bad catchup message: op {0}")]
    Op(u8),
    #[error("a range of no deleted messages")]
    Nothing,
    #[error("expected sequence {expected}, found {found}")]
    Sequence { expected: Sequence, found: Sequence },
    #[error("sequence {found} is beyond {last}, the last one asked for")]
    Beyond { last: Sequence, found: Sequence },
    #[error("a message of 4 GiB or more")]
    TooLarge,
    #[error("the end came at sequence {found}, before {last}")]
    TooEarly { last: Sequence, found: Sequence },
    #[error("more than {limit} bytes wait for the disk")]
    TooMuch { limit: u64 },
    #[error("more than {limit} acks wait for the disk")]
    TooManyAcks { limit: usize },
    #[error("the server's {0}")]
    Refused(String),
    #[error("sequence {0} did not arrive")]
    Lost(Sequence),
    #[error("catchup stalled")]
    Stalled,
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
}

/// The request for the messages of the snapshot of record `index` that a replica is missing.
pub(in crate::stream) fn sync_request(
    contents: &Contents,
    me: PeerId,
    snapshot_last: Sequence,
    index: Index,
) -> Option<SyncRequest> {
    let last = contents.index.last();
    (last < snapshot_last).then(|| SyncRequest {
        peer: Some(me),
        first: last.next(),
        last: snapshot_last,
        delete_ranges: true,
        min_applied: index,
        ..SyncRequest::default()
    })
}

impl Follower {
    /// Creates a catchup to this snapshot that has sent no request yet.
    fn new(position: Applied, state: StreamState, now: Time) -> Self {
        Self {
            position,
            uncompared: state.last,
            state,
            settings: None,
            log_base: None,
            step: Step::AwaitingLeader { until: now },
            digest: RangeDigest::default(),
            requested_from: Sequence::ZERO,
            differing: Vec::new(),
            tries: 0,
            turns: 0,
            received: Received::default(),
            began: now,
            done: 0,
            bytes: 0,
            retried: None,
            no_space: None,
            route: None,
            ended_bare: false,
            obstacle: Obstacle::default(),
        }
    }

    /// The next timeout or sync time.
    pub(crate) fn deadline(&self, contents: &Contents) -> Option<Time> {
        let step = match self.step {
            Step::Receiving { .. } => self.receiving_until(),
            Step::Backoff { until }
            | Step::Removing { until, .. }
            | Step::AwaitingLeader { until } => Some(until),
            Step::Finishing { .. } => None,
        };
        let sync = self.received.sync_at().filter(|_| !contents.store.syncing());
        step.into_iter().chain(sync).min()
    }

    fn describe(&self, contents: &Contents) -> String {
        let (doing, left) = (self.doing(), self.state.last.since(contents.index.last()));
        format!("snapshot of record {}: {doing}, {left} sequences left", self.position.index)
    }

    fn doing(&self) -> String {
        if let Some(why) = self.no_space {
            return why.to_string();
        }
        match &self.step {
            Step::Removing { .. } => "removing deleted messages".to_string(),
            Step::AwaitingLeader { .. } => "waiting for a leader".to_string(),
            Step::Receiving { response, .. } => {
                format!("requesting from {}, attempt {}", response.server, self.tries)
            }
            Step::Backoff { .. } => "waiting to retry".to_string(),
            Step::Finishing { .. } => "waiting for the disk".to_string(),
        }
    }

    pub(in crate::stream) fn progress(&self, contents: &Contents, now: Time) -> CatchupProgress {
        CatchupProgress {
            phase: self.doing(),
            done: self.done,
            left: self.state.last.since(contents.index.last()),
            bytes: self.bytes,
            elapsed: now.since(self.began),
            retried: self.retried.clone(),
        }
    }

    /// The next member to try, other than the leader. Members are tried in turn, because only those
    /// that have applied enough respond.
    fn next_in_turn(&mut self, others: &[PeerId], leader: Option<PeerId>) -> Option<PeerId> {
        let first = self.turns.checked_rem(others.len())?;
        self.turns = self.turns.wrapping_add(1);
        let in_turn = others.iter().cycle().skip(first).take(others.len());
        in_turn.copied().find(|peer| Some(*peer) != leader)
    }

    /// The next request, or `None` if the replica has every message that the snapshot counted.
    fn request(&self, contents: &Contents, me: PeerId) -> Option<(SyncRequest, Wanted)> {
        let (last, index) = (self.state.last, self.position.index);
        if let Some(request) = sync_request(contents, me, last, index) {
            return Some(match self.no_space {
                Some(_) => (SyncRequest { last: request.first, ..request }, Wanted::Probe),
                None => (request, Wanted::Messages),
            });
        }
        if contents.index.last() > last || contents.index.messages() == self.state.messages {
            return None;
        }
        // A request cannot name sequence zero, whatever the snapshot counts.
        let request = SyncRequest { first: last, last, min_applied: index, ..Default::default() };
        (last > Sequence::ZERO).then_some((request, Wanted::State))
    }

    /// Removes the snapshot's deleted sequences, both from existing messages and from those sent by
    /// a server that has extra ones. Only then does an equal message count imply equal messages.
    /// Returns whether it has finished. Upstream: `processSnapshotDeletes`.
    fn remove_deleted(&mut self, turn: &mut Turn<'_, '_>) -> bool {
        self.received.flush(turn);
        if !matches!(self.step, Step::Removing { .. }) {
            turn.contents.removal.deletions.push_back(Deletions::of(&self.state));
        }
        turn.contents.store_deletions(turn.context)
    }

    /// Requests the missing messages from `server`. If none are missing, starts the final sync.
    fn send_request(&mut self, turn: &mut Turn<'_, '_>, server: Option<PeerId>) {
        if !self.remove_deleted(turn) {
            self.step =
                Step::Removing { until: turn.contents.index.resume_at(turn.context.now), server };
            return;
        }
        let Some((request, wanted)) = self.request(turn.contents, turn.peers.me) else {
            return self.finish(turn, None);
        };
        let Some(server) = server.filter(|server| *server != turn.peers.me) else {
            let until = turn.context.now + turn.context.timers.catchup_start;
            self.step = Step::AwaitingLeader { until };
            return;
        };
        self.tries += 1;
        (self.digest, self.requested_from) = (RangeDigest::default(), request.first);
        let request = SyncRequest { term: self.position.term, ..request };
        let response = Box::new(Response::request(turn, server, request, self.route));
        let until = turn.context.now + turn.context.timers.catchup_start;
        self.step = Step::Receiving { response, wanted, requested_at: turn.context.now, until };
    }

    /// Handles the next message of the response.
    fn receive(&mut self, turn: &mut Turn<'_, '_>, part: Part) -> Result<(), CatchupError> {
        let Step::Receiving { response, wanted, .. } = &self.step else { return Ok(()) };
        let (server, wanted) = (response.server, *wanted);
        let Part { reply, ref payload } = part;
        if wanted == Wanted::Probe {
            return self.receive_probe(turn, payload);
        }
        let ends = is_end(payload);
        inject_bug!(turn.context.limits, ServesBehindApplies, ends = false);
        if ends {
            // Only messages that the server should not have sent are left to remove.
            turn.contents.removal.begin_step(turn.context);
            let left =
                core::mem::replace(&mut turn.contents.removal.allowance, Allowance::UNLIMITED);
            self.remove_deleted(turn);
            turn.contents.removal.allowance = left;
        }
        if CatchupNote::is_done(payload) {
            self.ended_bare = true;
            return self.end(turn, None);
        }
        let ack = reply.map(|subject| Ack { to: server, subject });
        if ack.is_some() {
            self.received.last_ack.clone_from(&ack);
        }
        if CatchupState::is_one(payload) {
            let final_state = CatchupState::decode(payload, turn.context.limits)?;
            // If only the lost end marker was requested again, its digest does not cover the rest.
            let all = turn.contents.index.last() >= self.state.last;
            let differs = wanted == Wanted::Messages && final_state.served != self.digest;
            if wanted == Wanted::Messages {
                self.uncompared = self.requested_from.previous();
            }
            // Equal counts prove nothing: a snapshot omits the messages that its writer could not read.
            if all {
                let last = if differs { self.requested_from.previous() } else { self.state.last };
                self.differing = missing_ranges(&turn.contents.index, &final_state.state, last);
            }
            if all && differs {
                self.differing.push((self.requested_from, self.state.last));
            }
            return self.end(turn, Some(final_state));
        }
        // A message requested only to get the state is already stored.
        if wanted == Wanted::Messages {
            self.process(turn, payload)?;
        }
        self.received.queue_ack(turn.context, ack)?;
        // A server sends at least one read, however small its window is.
        let limits = turn.context.limits;
        let limit = limits.stream_catchups_in_flight.max(limits.load).get().saturating_mul(2);
        if turn.contents.store.bytes() > limit {
            return Err(CatchupError::TooMuch { limit });
        }
        Ok(())
    }

    /// Handles one message, skip or delete range. Upstream: `processCatchupMsg`.
    fn process(&mut self, turn: &mut Turn<'_, '_>, payload: &Bytes) -> Result<(), CatchupError> {
        match Op::of(payload)? {
            Op::Message | Op::CompressedMessage => {
                let mut unpacked = Vec::new();
                let message =
                    StreamMessageView::decode(payload, &mut unpacked, turn.context.limits)?;
                self.check_sequence(turn, message.sequence, message.sequence)?;
                self.check_space(turn, &message)?;
                self.count(1, payload);
                if message.is_skip() {
                    turn.contents.skip_to(message.sequence);
                    return Ok(());
                }
                self.digest.add(message.sequence, &message);
                let fields = Fields::of(message.header);
                // Flush before indexing the message: a mark must not cover a message that is not
                // stored.
                if self.received.block.len() >= BLOCK {
                    self.received.flush(turn);
                }
                if !turn.contents.add(message.sequence, &message, &fields) {
                    return Err(CatchupError::TooLarge);
                }
                assert_eq!(turn.contents.index.last(), message.sequence, "messages are appended");
                self.received.add(message.sequence, payload)
            }
            Op::DeleteRange => {
                let range = DeleteRange::decode(payload, turn.context.limits)?;
                let last = range.last().ok_or(CatchupError::Nothing)?;
                self.check_sequence(turn, range.first, last)?;
                self.count(range.count, payload);
                turn.contents.skip_to(last);
                Ok(())
            }
            op => Err(CatchupError::Op(op.as_u8())),
        }
    }

    fn check_space(
        &self,
        turn: &Turn<'_, '_>,
        message: &StreamMessageView<'_>,
    ) -> Result<(), CatchupError> {
        if message.is_skip() {
            return Ok(());
        }
        let StreamMessageView { subject, header, payload, sequence, .. } = *message;
        let size = message_size(turn.contents.retention.storage, subject, header, payload);
        let size = size.ok_or(CatchupError::TooLarge)?;
        // A leader accepts a message while it is below the limit. Without the same rule for the
        // last message, a follower could never catch up with a full leader that has the same limit.
        let last = sequence == self.state.last
            && turn.context.stored.node < turn.context.limits.stored_bytes.get();
        NoSpace::check(turn.context, if last { 1 } else { size.into() })?;
        NoSpace::check_budget(turn.context, turn.contents)?;
        Ok(NoSpace::check_capacity(turn.context, turn.contents.retention.storage, 0)?)
    }

    const fn count(&mut self, sequences: u64, payload: &Bytes) {
        self.done = self.done.saturating_add(sequences);
        self.bytes = self.bytes.saturating_add(payload.len() as u64);
    }

    fn check_sequence(
        &self,
        turn: &Turn<'_, '_>,
        first: Sequence,
        last: Sequence,
    ) -> Result<(), CatchupError> {
        let expected = turn.contents.index.last().next();
        inject_bug!(turn.context.limits, SkipOutOfOrder, expected = expected.max(first));
        if first != expected {
            return Err(CatchupError::Sequence { expected, found: first });
        }
        inject_bug!(turn.context.limits, PastTheRange, { return Ok(()) });
        if last > self.state.last {
            return Err(CatchupError::Beyond { last: self.state.last, found: last });
        }
        Ok(())
    }

    /// Handles the end marker, which a jetwake node sends as its state. It is an error before the
    /// snapshot's last sequence has arrived.
    fn end(
        &mut self,
        turn: &mut Turn<'_, '_>,
        final_state: Option<CatchupState>,
    ) -> Result<(), CatchupError> {
        let found = turn.contents.index.last();
        inject_bug!(turn.context.limits, EarlyEndAccepted, found = self.state.last);
        if found < self.state.last {
            return Err(CatchupError::TooEarly { last: self.state.last, found });
        }
        self.finish(turn, final_state);
        Ok(())
    }

    /// Starts the final sync. The catchup is complete only once the store is on disk. Upstream:
    /// `flushAllPending`.
    fn finish(&mut self, turn: &mut Turn<'_, '_>, final_state: Option<CatchupState>) {
        self.stop_listening(turn.context);
        self.received.flush(turn);
        assert!(turn.contents.applied.index <= self.position.index, "a catchup never goes back");
        (turn.contents.applied, turn.contents.failed) = (self.position, self.state.failed);
        turn.contents.caught_up(self.position.index, self.state.messages, final_state);
        // Ranges that the final state showed to be missing are fetched next.
        turn.contents.snapshot_incomplete &= !self.differing.is_empty();
        if !turn.contents.snapshot_incomplete {
            turn.contents.persist_schedules_now(turn.context.out, turn.context.now);
        }
        let change = turn.contents.marking();
        turn.contents.put(turn.context.out, change, 0);
        self.received.sync_all(turn);
        self.step = Step::Finishing { through: turn.contents.store.last() };
    }

    /// Finishes without the messages that have not arrived, and returns their range. Returns `None`
    /// while the catchup waits only for this node. `has_records` is whether the log goes on after the
    /// last applied record.
    pub(in crate::stream) fn give_up(
        &mut self,
        turn: &mut Turn<'_, '_>,
        has_records: bool,
    ) -> Option<LostMessages> {
        if matches!(self.step, Step::Removing { .. } | Step::Finishing { .. }) {
            return None;
        }
        self.abort(turn, "the replica goes on alone");
        // The log supplies the later messages.
        if has_records {
            (self.position, self.state) = (turn.contents.applied, turn.contents.state());
        } else if let Some(base) = self.log_base.take() {
            (self.position, self.state) = base;
        }
        let (first, last) = (turn.contents.index.last().next(), self.state.last);
        turn.contents.skip_to(last);
        self.finish(turn, None);
        let what = "a catchup was not completed".into();
        let damage = Damage { file: "store".into(), offset: None, what };
        Some(LostMessages { first, last, count: None, damage })
    }

    /// Starts a sync for the waiting acks, if one is due.
    fn sync(&mut self, turn: &mut Turn<'_, '_>) {
        let received = &self.received;
        let due = if turn.contents.store.syncing() {
            received.bytes >= NEXT_SYNC_BYTES
        } else {
            received.bytes >= SYNC_BYTES
                || received.sync_at().is_some_and(|at| turn.context.now >= at)
        };
        if due {
            self.received.sync_all(turn);
        }
    }

    /// Sends the acks whose messages are on disk.
    fn send_acks(&mut self, turn: &mut Turn<'_, '_>) {
        let waiting = &mut self.received.syncing;
        while let Some((_, ack)) = waiting.pop_front_if(|it| turn.contents.store.is_synced(it.0)) {
            self.received.sent_ack.insert(ack).send(turn);
        }
    }

    /// Asks the server to stop, and keeps the messages received so far.
    pub(in crate::stream) fn abort(&mut self, turn: &mut Turn<'_, '_>, why: &str) {
        self.stop_listening(turn.context);
        self.received.flush(turn);
        let received = core::mem::take(&mut self.received);
        if let Some(ack) = received.last_ack {
            ack.abort(turn.context, why);
        }
    }

    /// Asks the server to stop, and drops the messages not yet written. Returns a pending
    /// cancellation if there is no reply subject yet.
    fn cancel(&mut self, context: &mut Context<'_>, why: &str) -> Option<PendingCancel> {
        let received = core::mem::take(&mut self.received);
        let Step::Receiving { response, until, .. } = &self.step else { return None };
        let Some(ack) = received.last_ack else {
            return Some(PendingCancel {
                server: response.server,
                inbox: response.inbox.clone(),
                until: *until,
            });
        };
        ack.abort(context, why);
        self.stop_listening(context);
        None
    }

    fn stop_listening(&mut self, context: &mut Context<'_>) {
        if let Step::Receiving { response, .. } = &self.step {
            self.route = response.route();
            context.out.unsubscribe(&response.inbox);
        }
    }

    pub(in crate::stream) const fn no_space(&self) -> Option<NoSpace> {
        self.no_space
    }
}

impl Received {
    /// Adds a message to the next store write.
    fn add(&mut self, sequence: Sequence, payload: &Bytes) -> Result<(), CatchupError> {
        let length = u32::try_from(payload.len()).map_err(|_| CatchupError::TooLarge)?;
        if self.block.capacity() == 0 {
            self.block.reserve(BLOCK + payload.len());
        }
        // A block is flushed once it reaches `BLOCK`, and a message is smaller than 4 GiB.
        let offset = self.block.len() as u32;
        self.block.extend_from_slice(payload);
        self.places.push(Place { sequence, offset, length });
        self.bytes += u64::from(length);
        Ok(())
    }

    /// Holds an ack until its messages are on disk.
    fn queue_ack(&mut self, context: &Context<'_>, ack: Option<Ack>) -> Result<(), CatchupError> {
        self.more |= !self.queued_acks.is_empty();
        let Some(ack) = ack else { return Ok(()) };
        let limit = context.limits.stream_catchup_acks;
        if self.queued_acks.len() + self.syncing.len() >= limit {
            return Err(CatchupError::TooManyAcks { limit });
        }
        self.queued_acks.push(ack);
        self.since.get_or_insert(context.now);
        Ok(())
    }

    fn owes_acks(&self) -> bool {
        !self.queued_acks.is_empty() || !self.syncing.is_empty()
    }

    /// The time at which to sync for the waiting acks.
    fn sync_at(&self) -> Option<Time> {
        let wait = if self.wait_was_useless { Duration::ZERO } else { SYNC_WAIT };
        self.since.map(|since| since + wait)
    }

    /// Passes the received messages to the store.
    fn flush(&mut self, turn: &mut Turn<'_, '_>) {
        if self.places.is_empty() {
            return;
        }
        let block = core::mem::take(&mut self.block).freeze();
        let places = core::mem::take(&mut self.places);
        let bytes = block.len() as u64;
        turn.contents.review_window(turn.context);
        turn.contents.put(turn.context.out, StoreChange::Messages { block, places }, bytes);
    }

    /// Starts a sync of everything received.
    fn sync_all(&mut self, turn: &mut Turn<'_, '_>) {
        self.flush(turn);
        let through = turn.contents.store.sync(turn.context.out);
        self.wait_was_useless = !core::mem::take(&mut self.more) && !self.queued_acks.is_empty();
        self.syncing.extend(self.queued_acks.drain(..).map(|ack| (through, ack)));
        self.bytes = 0;
        self.since = None;
    }
}
