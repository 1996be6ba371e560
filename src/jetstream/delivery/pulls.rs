//! The waiting pull requests of a consumer, and the choice among them.
//!
//! Upstream: `processNextMsgRequest`, `nextWaiting` and `processWaiting` in `server/consumer.go`.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use bytes::Bytes;
use serde_json::json;

use super::inboxes::LEADERSHIP_CHANGE;
use super::outgoing::{Outgoing, PIN_ID, heartbeat, with_field};
use super::turn::{Advisory, Turn, positive};
use crate::cluster::configs::MAX_WAITING;
use crate::event::ClientMessage;
use crate::ids::Index;
use crate::jetstream::link::Interest;
use crate::stream::duration;
use crate::subject::listener::PULLER;
use crate::time::{Duration, Time};
use crate::wire::{ConsumerConfig, PriorityPolicy, PullRequest, SequencePair};

/// The time for which a request is served although the server has not reported a subscriber to its
/// inbox. In a NATS cluster the subscription may arrive after the request.
const INTEREST_GRACE: Duration = Duration::from_secs(2);
/// The longest wait for the local replica of the stream to apply the records that it has received.
pub(super) const REPLICA_WAIT: Duration = Duration::from_millis(500);
/// The `priority_timeout` of a configuration that has none.
const DEFAULT_PIN_TIMEOUT: Duration = Duration::from_secs(120);

/// The status that ends a `no_wait` request.
pub(super) const NO_MESSAGES: &str = "404 No Messages";

#[derive(Debug)]
struct Pull {
    inbox: Bytes,
    /// The number by which the listener can revoke it.
    puller: Option<u64>,
    /// `batch` and `max_bytes` count down.
    request: PullRequest,
    received: Time,
    expires: Option<Time>,
    heartbeat: Option<Time>,
    served: bool,
    /// The record that the stream's replica must apply before "no messages" is true.
    required: Index,
    /// The version of the interest in which the inbox last had a subscriber.
    heard: Option<u64>,
    /// Whether a stream captures the inbox, which then needs no subscriber.
    is_captured: bool,
}

impl Pull {
    fn is_of(&self, pullers: &RangeInclusive<u64>) -> bool {
        self.puller.is_some_and(|puller| pullers.contains(&puller))
    }

    fn is_heard(&mut self, interest: &Interest, now: Time) -> bool {
        if self.heard == Some(interest.version()) || interest.hears(&self.inbox) {
            self.heard = Some(interest.version());
            return true;
        }
        self.is_captured || self.heard.is_none() && now.since(self.received) < INTEREST_GRACE
    }

    fn deadline(&self) -> Option<Time> {
        self.expires.into_iter().chain(self.heartbeat).min()
    }

    fn postpone_heartbeat(&mut self, now: Time) {
        self.heartbeat = positive(self.request.idle_heartbeat).map(|interval| now + interval);
    }

    /// Whether a backlog is too small for the request's thresholds.
    fn is_below_threshold(&self, backlog: Backlog) -> bool {
        let PullRequest { min_pending, min_ack_pending, .. } = self.request;
        let reached = |min: i64, count: u64| min > 0 && min.unsigned_abs() <= count;
        (min_pending > 0 || min_ack_pending > 0)
            && !reached(min_pending, backlog.undelivered)
            && !reached(min_ack_pending, backlog.unacknowledged)
    }

    /// The body of a request for the unserved rest.
    fn rest(&self, now: Time) -> Bytes {
        let PullRequest { batch, max_bytes, no_wait, group, id, priority, .. } = &self.request;
        if !self.request.is_json {
            return format!("{batch}").into();
        }
        let left = |until: Time| i64::try_from(until.since(now).as_nanos()).unwrap_or(i64::MAX);
        let expires = self.expires.map_or(0, |until| left(until).max(1));
        let body = json!({
            "batch": batch, "max_bytes": max_bytes, "expires": expires, "no_wait": no_wait,
            "idle_heartbeat": self.request.idle_heartbeat.min(expires / 2), "group": group, "id": id,
            "min_pending": self.request.min_pending, "min_ack_pending": self.request.min_ack_pending,
            "priority": priority,
        });
        format!("{body}").into()
    }

    /// Ends the request with a status that gives its unserved rest.
    fn end(&self, outgoing: &mut Outgoing, text: &str) {
        let PullRequest { batch, max_bytes, .. } = self.request;
        let rest = format!("Nats-Pending-Messages: {batch}\r\nNats-Pending-Bytes: {max_bytes}");
        outgoing.status(self.inbox.clone(), &format!("{text}\r\n{rest}"));
    }
}

/// The counts that the overflow policy compares with a request's thresholds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlog {
    /// Messages not yet delivered, including the one at hand.
    pub(super) undelivered: u64,
    pub(super) unacknowledged: u64,
}

/// The client that receives all messages under the pinned client policy.
#[derive(Debug)]
pub(super) struct Pin {
    pub(super) id: String,
    /// On the wall clock.
    pub(super) since: Time,
    group: String,
    expires: Time,
}

/// The waiting requests, in the order in which they are served.
#[derive(Debug, Default)]
pub(super) struct Pulls {
    waiting: VecDeque<Pull>,
    /// No request expires or is due a heartbeat before this time.
    due: Option<Time>,
    /// Whether a `no_wait` request may be waiting.
    any_no_wait: bool,
    /// When requests without a subscriber were last dropped to make room.
    pruned: Time,
    /// The last inbox that had a subscriber when its request arrived, and the version of the
    /// interest then. If it has none at its next request, the subscriber has left.
    last_heard: Option<(Bytes, u64)>,
    pub(super) pin: Option<Pin>,
}

impl Pulls {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn inboxes(&self) -> impl Iterator<Item = &Bytes> {
        self.waiting.iter().map(|pull| &pull.inbox)
    }

    /// Ends all requests with a status.
    pub(super) fn end_all(&mut self, outgoing: &mut Outgoing, text: &str) {
        self.waiting.drain(..).for_each(|pull| pull.end(outgoing, text));
    }

    pub(super) fn has_any_of(&self, pullers: &RangeInclusive<u64>) -> bool {
        self.waiting.iter().any(|pull| pull.is_of(pullers))
    }

    /// Ends the requests of these clients with the status after which they pull again.
    pub(super) fn end_all_of(&mut self, pullers: &RangeInclusive<u64>, outgoing: &mut Outgoing) {
        self.waiting.retain(|pull| {
            let is_ended = pull.is_of(pullers);
            if is_ended {
                pull.end(outgoing, LEADERSHIP_CHANGE);
            }
            !is_ended
        });
    }

    /// Takes the requests for another leader, as messages to `subject`. That leader starts their
    /// heartbeats anew, so they get one now. It has no pin, so the pinned client's requests end.
    pub(super) fn take_rests(
        &mut self,
        now: Time,
        subject: &Bytes,
        outgoing: &mut Outgoing,
        last: SequencePair,
    ) -> Vec<ClientMessage> {
        let mut rests = Vec::new();
        for pull in self.waiting.drain(..) {
            if !pull.request.id.is_empty() {
                pull.end(outgoing, LEADERSHIP_CHANGE);
                continue;
            }
            if pull.heartbeat.is_some() {
                outgoing.status(pull.inbox.clone(), &heartbeat(last));
            }
            let header = pull.puller.map(|number| with_field(b"", PULLER, &format!("{number}")));
            rests.push(ClientMessage {
                subject: subject.clone(),
                reply: pull.inbox.clone(),
                header: header.unwrap_or_default(),
                payload: pull.rest(now),
            });
        }
        rests
    }

    /// Notes that a stream captures an inbox.
    pub(super) fn note_captured(&mut self, inbox: &Bytes) {
        self.waiting.iter_mut().filter(|it| it.inbox == inbox).for_each(|it| it.is_captured = true);
    }

    /// Drops all requests of an earlier connection, and returns their inboxes.
    pub(super) fn take_inboxes(&mut self) -> impl Iterator<Item = Bytes> {
        self.last_heard = None;
        self.waiting.drain(..).map(|pull| pull.inbox)
    }

    /// The number of messages that the requests ask for, counted no further than `max`.
    pub(super) fn demand(&self, max: u64) -> u64 {
        let mut sum = 0_u64;
        for pull in &self.waiting {
            sum = sum.saturating_add(pull.request.batch.max(1).unsigned_abs());
            if sum >= max {
                return max;
            }
        }
        sum
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.due.into_iter().chain(self.pin.as_ref().map(|pin| pin.expires)).min()
    }

    /// Checks a request against the consumer's configuration and pin.
    ///
    /// # Errors
    /// The status with which nats-server refuses it.
    pub(super) fn check(&mut self, turn: &Turn<'_>, request: &PullRequest) -> Result<(), String> {
        let config = turn.consumer.config();
        check_limits(config, request)?;
        check_priority(config, request).map_err(|why| format!("400 Bad Request - {why}"))?;
        match &mut self.pin {
            Some(pin) if pin.id == request.id => {
                pin.expires = turn.context.now + pin_timeout(config)
            }
            Some(_) if !request.id.is_empty() => return Err("423 Nats-Pin-Id mismatch".into()),
            _ => {}
        }
        Ok(())
    }

    /// Adds a request. Returns false if too many are waiting.
    pub(super) fn add(
        &mut self,
        turn: &Turn<'_>,
        inbox: Bytes,
        puller: Option<u64>,
        request: PullRequest,
    ) -> bool {
        let (now, config) = (turn.context.now, turn.consumer.config());
        let max = usize::try_from(config.max_waiting).ok().filter(|max| *max > 0);
        let max = max.unwrap_or(MAX_WAITING).min(MAX_WAITING);
        if self.len() >= max && now.since(self.pruned) >= Duration::from_millis(10) {
            self.pruned = now;
            self.drop_unheard(turn);
        }
        if self.len() >= max {
            return false;
        }
        let wait = positive(request.expires).unwrap_or_default();
        if turn.link.interest.hears(&inbox) {
            self.last_heard = Some((inbox.clone(), turn.link.interest.version()));
        }
        let mut pull = Pull {
            heard: self.last_heard.as_ref().filter(|(last, _)| *last == inbox).map(|last| last.1),
            inbox,
            puller,
            received: now,
            expires: (request.expires != 0).then(|| now + wait),
            heartbeat: None,
            served: false,
            is_captured: false,
            required: turn.source.map_or(Index::ZERO, |source| source.required),
            request,
        };
        pull.postpone_heartbeat(now);
        self.due = self.due.into_iter().chain(pull.deadline()).min();
        self.any_no_wait |= pull.request.no_wait;
        self.enqueue(config.priority_policy, pull);
        true
    }

    /// Puts a request behind all that are served no later than it.
    fn enqueue(&mut self, policy: PriorityPolicy, pull: Pull) {
        if policy != PriorityPolicy::Prioritized {
            return self.waiting.push_back(pull);
        }
        let priority = pull.request.priority;
        let at = self.waiting.partition_point(|other| other.request.priority <= priority);
        self.waiting.insert(at, pull);
    }

    /// Makes sure that the requests are checked for subscribers by `time`. Returns the time of that
    /// check.
    pub(super) fn check_interest_by(&mut self, time: Time) -> Time {
        *self.due.insert(self.due.map_or(time, |due| due.min(time)))
    }

    /// Drops the requests whose inbox has no subscriber.
    pub(super) fn drop_unheard(&mut self, turn: &Turn<'_>) {
        self.waiting.retain_mut(|pull| pull.is_heard(&turn.link.interest, turn.context.now));
    }

    /// Ends the requests and the pin that have expired, and sends the heartbeats that are due.
    pub(super) fn run_timers(
        &mut self,
        turn: &mut Turn<'_>,
        outgoing: &mut Outgoing,
        last: SequencePair,
    ) {
        let now = turn.context.now;
        if let Some(pin) = self.pin.take_if(|pin| pin.expires <= now) {
            turn.advise(Advisory::Unpinned, json!({ "group": pin.group, "reason": "timeout" }));
        }
        if self.due.is_none_or(|due| due > now) {
            return;
        }
        self.waiting.retain_mut(|pull| {
            if pull.expires.is_some_and(|expires| expires <= now) {
                pull.end(outgoing, "408 Request Timeout");
                return false;
            }
            let heard = pull.is_heard(&turn.link.interest, now);
            if heard && pull.heartbeat.is_some_and(|due| due <= now) {
                // It was held up, for example by `max_ack_pending`. Its client has messages to handle.
                if pull.request.no_wait && pull.served {
                    outgoing.status(pull.inbox.clone(), NO_MESSAGES);
                    return false;
                }
                outgoing.status(pull.inbox.clone(), &heartbeat(last));
                pull.postpone_heartbeat(now);
            }
            heard
        });
        // Many requests with scattered deadlines share one pass.
        let earliest = now + Duration::from_micros(self.len() as u64);
        self.due =
            self.waiting.iter().filter_map(Pull::deadline).min().map(|due| due.max(earliest));
    }

    /// Ends the `no_wait` requests, because there is nothing to send to them. Returns whether one
    /// still waits for the stream's replica to apply what it has received.
    pub(super) fn end_no_wait(&mut self, turn: &Turn<'_>, outgoing: &mut Outgoing) -> bool {
        if !core::mem::take(&mut self.any_no_wait) {
            return false;
        }
        let applied = turn.source.map_or(Index::ZERO, |source| source.applied);
        let mut lagging = false;
        self.waiting.retain(|pull| {
            self.any_no_wait |= pull.request.no_wait;
            if !pull.request.no_wait || pull.expires.is_some() && !pull.served {
                return true;
            }
            if applied < pull.required && turn.context.now.since(pull.received) < REPLICA_WAIT {
                lagging = true;
                return true;
            }
            outgoing.status(pull.inbox.clone(), NO_MESSAGES);
            false
        });
        lagging
    }

    /// Finds the request that receives a message of `size` bytes, and returns its position. Ends
    /// the requests on the way that can never be served.
    pub(super) fn choose(
        &mut self,
        turn: &mut Turn<'_>,
        outgoing: &mut Outgoing,
        size: usize,
        backlog: Backlog,
    ) -> Option<usize> {
        let pins = turn.consumer.config().priority_policy == PriorityPolicy::PinnedClient;
        let mut at = 0;
        loop {
            let pull = self.waiting.get_mut(at)?;
            let pin = self.pin.as_ref().map_or("", |pin| &pin.id);
            let PullRequest { id, max_bytes, .. } = &pull.request;
            if pins && id != pin && !id.is_empty() {
                pull.end(outgoing, "423 Nats-Wrong-Pin-Id");
            } else if pins && id != pin
                || pull.is_below_threshold(backlog)
                || turn.link.interest.is_congested(&pull.inbox)
            {
                at += 1;
                continue;
            } else if *max_bytes > 0 && size as u64 > max_bytes.unsigned_abs() {
                pull.end(outgoing, "409 Message Size Exceeds MaxBytes");
            } else if pull.is_heard(&turn.link.interest, turn.context.now) {
                if pins && self.pin.is_none() && !pull.request.group.is_empty() {
                    self.pin = Some(pin_client(turn, &mut pull.request));
                }
                return Some(at);
            }
            self.waiting.remove(at);
        }
    }

    /// Sends a message of `size` bytes to the request that [`choose`](Self::choose) returned, once
    /// `step` is committed.
    pub(super) fn serve(
        &mut self,
        turn: &Turn<'_>,
        outgoing: &mut Outgoing,
        (at, size, step): (usize, usize, u64),
        mut message: ClientMessage,
    ) {
        let takes_turns = self.len() > 1 && self.pin.is_none();
        let Some(pull) = self.waiting.get_mut(at) else { return };
        if let Some(pin) = &self.pin {
            message.header = with_field(&message.header, PIN_ID, &pin.id);
        }
        outgoing.deliver(step, (pull.inbox.clone(), Bytes::new()), message);
        pull.served = true;
        pull.postpone_heartbeat(turn.context.now);
        let request = &mut pull.request;
        request.batch = request.batch.saturating_sub(1);
        if request.max_bytes > 0 {
            request.max_bytes = request.max_bytes.saturating_sub_unsigned(size as u64);
            if request.max_bytes == 0 {
                request.batch = 0;
            }
        }
        if request.batch <= 0 {
            if request.max_bytes > 0 {
                pull.end(outgoing, "409 Batch Completed");
            }
            self.waiting.remove(at);
        } else if takes_turns && let Some(pull) = self.waiting.remove(at) {
            self.enqueue(turn.consumer.config().priority_policy, pull);
        }
    }
}

fn pin_timeout(config: &ConsumerConfig) -> Duration {
    positive(config.priority_timeout).unwrap_or(DEFAULT_PIN_TIMEOUT)
}

/// Pins the client that sent a request.
fn pin_client(turn: &mut Turn<'_>, request: &mut PullRequest) -> Pin {
    request.id = format!("{:016x}", turn.context.random.bits());
    turn.advise(Advisory::Pinned, json!({ "group": request.group, "pinned_id": request.id }));
    Pin {
        id: request.id.clone(),
        since: turn.context.wall_time(),
        group: request.group.clone(),
        expires: turn.context.now + pin_timeout(turn.consumer.config()),
    }
}

fn check_limits(config: &ConsumerConfig, request: &PullRequest) -> Result<(), String> {
    let exceeds = |value: i64, max: i64| max > 0 && value > max;
    if request.idle_heartbeat > 0 && request.idle_heartbeat.saturating_mul(2) > request.expires {
        Err("400 Bad Request - heartbeat value too large".into())
    } else if exceeds(request.batch, config.max_batch) {
        Err(format!("409 Exceeded MaxRequestBatch of {}", config.max_batch))
    } else if exceeds(request.expires, config.max_expires) {
        let max = duration::of_nanos(config.max_expires.unsigned_abs());
        Err(format!("409 Exceeded MaxRequestExpires of {max}"))
    } else if exceeds(request.max_bytes, config.max_bytes) {
        Err(format!("409 Exceeded MaxRequestMaxBytes of {}", config.max_bytes))
    } else {
        Ok(())
    }
}

fn check_priority(config: &ConsumerConfig, request: &PullRequest) -> Result<(), &'static str> {
    let policy = config.priority_policy;
    let has_threshold = request.min_pending != 0 || request.min_ack_pending != 0;
    if has_threshold && policy != PriorityPolicy::Overflow {
        Err("Not a Overflow Priority consumer")
    } else if !request.id.is_empty() && policy != PriorityPolicy::PinnedClient {
        Err("Not a Pinned Client Priority consumer")
    } else if !(0..=9).contains(&request.priority) {
        Err("Priority must be between 0 and 9")
    } else if policy == PriorityPolicy::None || !request.is_json {
        Ok(())
    } else if request.group.is_empty() {
        Err("Priority Group missing")
    } else if !config.priority_groups.contains(&request.group) {
        Err("Invalid Priority Group")
    } else {
        Ok(())
    }
}
