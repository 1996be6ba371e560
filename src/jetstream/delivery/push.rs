//! A push consumer's subscriber: interest, flow control and heartbeats.
//!
//! Upstream: `updateDeliveryInterest`, `needFlowControl`, `processFlowControl` and
//! `sendIdleHeartbeat` in `server/consumer.go`.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;

use super::capture::Capture;
use super::outgoing::{Outgoing, heartbeat, status};
use super::turn::{Turn, positive};
use crate::event::ClientMessage;
use crate::jetstream::link::Captured;
use crate::time::{Duration, Time};
use crate::wire::{AckPolicy, ConsumerConfig, SequencePair};

/// The flow control window starts at this many bytes, and doubles with each response.
const FIRST_WINDOW: u64 = 2 << 20;
const MAX_WINDOW: u64 = 32 << 20;
/// The time after the last delivery at which a response that acknowledges is requested, unless a heartbeat
/// comes first.
const END_OF_BURST: Duration = Duration::from_secs(1);

/// The state of delivery to a deliver subject.
#[derive(Debug)]
pub(super) struct Push {
    pub(super) subject: Bytes,
    queue: Bytes,
    /// Whether a client or a stream is subscribed.
    pub(super) bound: bool,
    /// Whether a client is. Only a client gets heartbeats and flow control requests.
    has_client: bool,
    pub(super) capture: Capture,
    heartbeat: Option<Duration>,
    /// When the subscriber was last sent anything, or appeared.
    last_sent: Time,
    flow: Option<Flow>,
    /// See [`END_OF_BURST`].
    burst_ends: Option<Time>,
}

#[derive(Debug)]
struct Flow {
    /// `$JS.FC.<stream>.<consumer>`, or the longer form with a domain and an account.
    prefix: String,
    /// Whether a response acknowledges the deliveries before its request.
    acknowledges: bool,
    window: u64,
    /// Bytes sent that the client has not confirmed.
    unconfirmed: u64,
    /// The reply subject of the open request, and the bytes that its response confirms.
    request: Option<(String, u64)>,
}

fn max_ack_pending(turn: &Turn<'_>) -> usize {
    turn.consumer.max_ack_pending(turn.context.limits)
}

impl Push {
    /// Returns `None` for a pull consumer. `names` follows `$JS.FC.` in flow control requests.
    pub(super) fn new(config: &ConsumerConfig, names: &str) -> Option<Self> {
        let flow = || Flow {
            prefix: format!("$JS.FC.{names}"),
            acknowledges: config.ack_policy == AckPolicy::FlowControl,
            window: FIRST_WINDOW,
            unconfirmed: 0,
            request: None,
        };
        (!config.deliver_subject.is_empty()).then(|| Self {
            subject: config.deliver_subject.clone().into(),
            queue: config.deliver_group.clone().into(),
            bound: false,
            has_client: false,
            capture: Capture::default(),
            heartbeat: positive(config.idle_heartbeat),
            last_sent: Time::ZERO,
            flow: config.flow_control.then(flow),
            burst_ends: None,
        })
    }

    /// Whether both deliver to the same subscribers in the same way.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        (&self.subject, &self.queue, self.heartbeat, self.flow_prefix())
            == (&other.subject, &other.queue, other.heartbeat, other.flow_prefix())
    }

    fn flow_prefix(&self) -> Option<&str> {
        self.flow.as_ref().map(|flow| flow.prefix.as_str())
    }

    /// Whether a message may be sent.
    pub(super) fn is_open(&self) -> bool {
        self.bound && self.flow.as_ref().is_none_or(|flow| flow.unconfirmed <= flow.window)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.next_heartbeat().into_iter().chain(self.burst_ends).min()
    }

    fn next_heartbeat(&self) -> Option<Time> {
        self.heartbeat.filter(|_| self.has_client).map(|interval| self.last_sent + interval)
    }

    pub(super) fn check_interest(&mut self, turn: &Turn<'_>) {
        let has_client = turn.link.interest.has(&self.subject, &self.queue)
            || turn.context.out.clients.looped_subjects.contains(&self.subject);
        if has_client != self.has_client {
            self.last_sent = turn.context.now;
            // A new subscriber never saw the open request.
            self.restart_flow();
        }
        self.has_client = has_client;
        self.bound =
            has_client || self.capture.kind == Captured::Literally && self.queue.is_empty();
    }

    /// Forgets the open flow control request, and the bytes that were sent.
    pub(super) fn restart_flow(&mut self) {
        if let Some(flow) = &mut self.flow {
            (flow.unconfirmed, flow.request) = (0, None);
        }
    }

    /// Sends a message once `step` is committed.
    pub(super) fn serve(
        &mut self,
        turn: &mut Turn<'_>,
        outgoing: &mut Outgoing,
        step: u64,
        message: ClientMessage,
    ) {
        self.last_sent = turn.context.now;
        let size = message.size() + (self.subject.len() + message.reply.len()) as u64;
        outgoing.deliver(step, (self.subject.clone(), self.queue.clone()), message);
        if self.capture.kind != Captured::No {
            self.capture.spend(size);
            outgoing.capture_last();
        }
        if let Some(flow) = self.flow.as_mut().filter(|_| self.has_client) {
            flow.unconfirmed += size;
            self.await_end_of_burst(turn.context.now);
        }
        self.request_flow(turn, outgoing, Some(max_ack_pending(turn)));
    }

    fn await_end_of_burst(&mut self, now: Time) {
        let acknowledges = self.flow.as_ref().is_some_and(|flow| flow.acknowledges);
        let is_late = acknowledges && self.heartbeat > Some(END_OF_BURST);
        self.burst_ends = is_late.then(|| now + END_OF_BURST);
    }

    /// Follows a response with the next request, if the consumer is still at a limit.
    ///
    /// A response that has acknowledged nothing is requested again only after a pause. A source on this server
    /// responds at once, and the two would never let a commit make room for the acknowledgement.
    pub(super) fn renew_flow(
        &mut self,
        turn: &mut Turn<'_>,
        outgoing: &mut Outgoing,
        has_acknowledged: bool,
    ) {
        if !has_acknowledged {
            self.await_end_of_burst(turn.context.now);
        }
        self.request_flow(turn, outgoing, has_acknowledged.then(|| max_ack_pending(turn)));
    }

    /// Asks the client to respond when it gets this far, if half of the window is used. If the
    /// response acknowledges, then also with `enough` pending messages.
    fn request_flow(
        &mut self,
        turn: &mut Turn<'_>,
        outgoing: &mut Outgoing,
        enough: Option<usize>,
    ) {
        let Some(flow) = self.flow.as_mut().filter(|flow| flow.request.is_none()) else { return };
        let pending = turn.consumer.projected().pending.len();
        let needs_ack = flow.acknowledges && enough.is_some_and(|enough| pending >= enough);
        if needs_ack || flow.unconfirmed > flow.window / 2 {
            let reply = format!("{}.{:08x}", flow.prefix, turn.context.random.bits() >> 32);
            let request = status(self.subject.clone(), "100 FlowControl Request");
            outgoing.publish(0, ClientMessage { reply: reply.clone().into(), ..request });
            flow.request = Some((reply, flow.unconfirmed));
        }
    }

    /// Handles a client's response to a flow control request. Returns whether it acknowledges.
    pub(super) fn confirm(&mut self, subject: &[u8]) -> bool {
        let Some(flow) = &mut self.flow else { return false };
        let request = flow.request.take_if(|(reply, _)| reply.as_bytes() == subject);
        let Some((_, bytes)) = request else { return false };
        flow.unconfirmed = flow.unconfirmed.saturating_sub(bytes);
        flow.window = (flow.window * 2).min(MAX_WINDOW);
        flow.acknowledges
    }

    pub(super) fn send_heartbeat(
        &mut self,
        turn: &mut Turn<'_>,
        outgoing: &mut Outgoing,
        last: SequencePair,
    ) {
        let now = turn.context.now;
        if self.burst_ends.take_if(|due| *due <= now).is_some() && self.has_client {
            self.request_flow(turn, outgoing, Some(1));
        }
        if self.next_heartbeat().is_none_or(|due| due > now) {
            return;
        }
        self.last_sent = now;
        let mut text = heartbeat(last);
        if let Some((reply, _)) = self.flow.as_ref().and_then(|flow| flow.request.as_ref()) {
            text = format!("{text}\r\nNats-Consumer-Stalled: {reply}");
        }
        outgoing.status(self.subject.clone(), &text);
        self.request_flow(turn, outgoing, Some(1));
    }
}
