//! Copies an origin through a push consumer: one that the link creates in another JetStream, or a
//! durable one that the configuration names.
//!
//! The subjects are nats-server's, so the account imports and permissions that its mirrors need also
//! serve these. Whenever a delivery is missing, the link repeats its request, and the origin starts
//! again at the link's position or at the consumer's ack floor. Invariant: the link acknowledges only
//! what its stream has committed.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use serde::Deserialize;

use super::comparison::{Comparison, Finding, Stage};
use super::lines::{LineEnd, Place, Post};
use super::link::Link;
use super::naming::{Errand, Naming};
use super::order::{Order, deliver_subject};
use super::parting::{Retreat, follow_parting, retreat};
use crate::command::Message;
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::ids::{GroupId, PeerId, Sequence};
use crate::internal::random::Random;
use crate::internal::trail::Landmark;
use crate::jetstream::link::{ECHO, STREAM_IDENTITY, header_number, with_echo};
use crate::limits::Limits;
use crate::stream::header_field;
use crate::subject::listener::split_delivery;
use crate::time::{Duration, Time};
use crate::wire::resend::Resend;
use crate::wire::{
    AckPolicy, AckSubject, ApiError, ExternalStream, GoTime, SequenceActivity, SequencePair,
    read_json,
};

/// The time without a response, delivery or heartbeat after which the link starts again.
pub(super) const SILENCE: Duration = Duration::from_secs(5);
/// The same in heartbeats, for a named consumer that sends them less often.
const SILENT_HEARTBEATS: u32 = 3;
const MAX_HEARTBEAT: Duration = Duration::from_mins(1);
/// The minimum time between two requests for a consumer. In this cluster, an unanswered one is then repeated.
const RETRY: Duration = Duration::from_secs(1);
/// The pause while a mirror reads a page of its index.
const AWAIT_PAGE: Duration = Duration::from_millis(50);
pub(super) const FLOW_CONTROL: &[u8] = b"$JS.FC.";

/// The state of a link's consumer.
#[derive(Debug, Default)]
pub(super) struct External {
    prefixes: ExternalStream,
    /// Whether the consumer is in this cluster, so that messages do not go through the NATS server.
    pub(super) is_looped: bool,
    pub(super) naming: Naming,
    comparison: Comparison,
    /// What the comparison has found, until the next step.
    finding: Option<Finding>,
    /// The purpose of the next consumer.
    stage: Stage,
    /// Whether a mirror has stopped, because its origin has other messages. Its error then stays until the
    /// origin has its newest message again, or it has copied one.
    has_stopped: bool,
    /// Whether the next request leaves out `sourcing`, because the origin has refused or ignored
    /// that field. Such an origin also needs a new name each time.
    is_legacy: bool,
    /// Whether responses to flow control requests acknowledge the consumer's messages.
    acknowledges: bool,
    state: State,
    past: Past,
    /// The line of the last response, if that came from another node of this cluster.
    line: Option<Box<LineEnd>>,
    /// The [`ECHO`] of the requests in this cluster since the link last learned of another origin.
    echo: Option<u64>,
    /// The time of the last request.
    requested_at: Time,
    /// The earliest time for the next request.
    next_request: Time,
    /// The time at which the origin counts as silent.
    silent_at: Time,
    /// The interval of the consumer's heartbeats, as its last response has it.
    heartbeat: Duration,
}

#[derive(Debug, Default)]
enum State {
    /// There is no consumer.
    #[default]
    Idle,
    Creating {
        reply: Bytes,
        deliver: Bytes,
    },
    /// `delivered` is the last delivery.
    Receiving {
        deliver: Bytes,
        delivered: SequencePair,
    },
}

/// What the origin had at its last response. A recreated consumer numbers its deliveries as one that was
/// reset, so only this tells a repeated message from a new one with its sequence.
#[derive(Debug, Default)]
struct Past {
    /// The sequence through which the consumer repeats nothing.
    floor: Sequence,
    /// The origin's time in nanoseconds, if it has told that.
    time: Option<i64>,
    /// The time of a message that made the link ask again. The next response covers it, whatever the
    /// origin's clocks say.
    doubted: Option<i64>,
}

impl Past {
    /// Whether the origin may have had a message at its last response.
    fn covers(&mut self, message: &Message) -> bool {
        let time = message.time.as_timestamp();
        let covers = message.sequence > self.floor && self.time.is_none_or(|it| time <= it);
        self.doubted = (!covers).then_some(time);
        covers
    }
}

/// The fields of the response to a consumer's creation that a link needs.
#[derive(Deserialize)]
struct Created {
    error: Option<ApiError>,
    delivered: Option<SequenceActivity>,
    #[serde(default)]
    num_pending: u64,
    #[serde(default)]
    config: Policy,
    ts: Option<GoTime>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Policy {
    ack_policy: AckPolicy,
    sourcing: bool,
    idle_heartbeat: u64,
}

/// The ack subject and the stored subject of a delivery over a leaf connection.
fn split_reply(reply: &Bytes) -> Option<(AckSubject, Bytes)> {
    let (ack, stored) = split_delivery(reply)?;
    Some((AckSubject::parse(ack)?, reply.slice_ref(stored)))
}

/// Whether a message to the deliver subject of a consumer in this cluster is a response of the API.
fn is_response(message: &ClientMessage) -> bool {
    message.reply.is_empty() && !message.payload.is_empty()
}

/// The origin that a response names.
fn identity_in(header: &[u8]) -> Option<&str> {
    let identity = core::str::from_utf8(header_field(header, STREAM_IDENTITY)?).ok();
    identity.filter(|text| text.bytes().all(|c| c.is_ascii_graphic()))
}

impl External {
    pub(super) fn new(prefixes: ExternalStream, naming: Naming) -> Self {
        Self { prefixes, naming, ..Self::default() }
    }

    /// For a durable consumer in this cluster.
    pub(super) fn looped(domain: &str) -> Self {
        let api = if domain.is_empty() { "$JS.API".into() } else { format!("$JS.{domain}.API") };
        let prefixes = ExternalStream { api, deliver: String::new() };
        Self { prefixes, is_looped: true, ..Self::default() }
    }

    /// The request to delete the link's consumer, if the origin has made it durable.
    pub(super) fn deletion(&self, link: &Link) -> Option<ClientMessage> {
        let name = self.naming.current();
        let is_durable = self.acknowledges && link.consumer.is_none();
        is_durable.then(|| self.deletion_of(link, name, format!("$JSC.R.{name}").into()))
    }

    fn deletion_of(&self, link: &Link, name: &str, reply: Bytes) -> ClientMessage {
        let subject = format!("{}.CONSUMER.DELETE.{}.{name}", self.prefixes.api, link.source.name);
        ClientMessage { subject: subject.into(), reply, ..ClientMessage::default() }
    }

    /// The subject that the link must subscribe to.
    pub(super) const fn inbox(&self) -> Option<&Bytes> {
        match &self.state {
            State::Idle => None,
            State::Creating { reply: inbox, .. } | State::Receiving { deliver: inbox, .. } => {
                Some(inbox)
            }
        }
    }

    pub(super) fn deadline(&self, link: &Link) -> Option<Time> {
        match self.state {
            State::Idle => link.is_drained().then_some(self.next_request),
            State::Creating { .. } if self.is_looped => Some(self.next_request.min(self.silent_at)),
            State::Creating { .. } => Some(self.silent_at),
            State::Receiving { .. } => {
                let request = self.line.as_ref().and_then(|it| it.deadline(link.expects_more()));
                request.into_iter().chain([self.silent_at]).min()
            }
        }
    }

    /// Asks for the lost messages of the line, and notes the response to flow control that leaves now.
    pub(super) fn keep_line(
        &mut self,
        post: &mut Post<'_>,
        link: &Link,
        confirmation: Option<&ClientMessage>,
    ) {
        let (State::Receiving { deliver, .. }, Some(line)) = (&self.state, &mut self.line) else {
            return;
        };
        if let Some(response) = confirmation {
            line.note_confirmation(response);
        }
        if line.deadline(link.expects_more()).is_some_and(|due| due <= post.now) {
            line.ask(post, deliver);
        }
    }

    /// Handles the end of the response to such a request.
    pub(super) fn handle_marker(
        &mut self,
        post: &mut Post<'_>,
        sender: PeerId,
        id: u64,
        marker: &Resend,
    ) {
        let Some(line) = self.line.as_mut().filter(|it| it.is_on(sender, id)) else { return };
        if let Some(confirmation) = line.handle_marker(post.now, marker) {
            post.out.clients.looped.push_back(confirmation);
        }
    }

    /// Puts off the next request.
    pub(super) fn postpone(&mut self, now: Time) {
        self.next_request = now + SILENCE;
    }

    /// Acts on a finding and on an expired deadline. Returns the request to publish, after subscribing to
    /// the inbox.
    pub(super) fn step(
        &mut self,
        groups: &mut Groups,
        group: GroupId,
        link: &mut Link,
    ) -> Option<ClientMessage> {
        let now = groups.now;
        if let Some(finding) = self.finding.take() {
            self.follow(groups, group, link, finding);
        }
        if self.inbox().is_some() && self.silent_at <= now {
            self.state = State::Idle;
            self.naming.unanswered();
            link.fail(&format!("no response from the JetStream at {}", self.prefixes.api));
        }
        if link.consumer.is_none() {
            self.naming.note_releases(are_upgraded(groups, group));
        }
        match self.state {
            State::Receiving { .. } if self.naming.is_due() => self.state = State::Idle,
            State::Receiving { .. } => return None,
            _ => {}
        }
        self.deadline(link).filter(|due| *due <= now)?;
        let mirror = groups.stream(group).filter(|_| link.is_mirror).map(|own| own.index());
        let Ok(comparison) = Comparison::new(self.stage, link, mirror) else {
            self.next_request = now + AWAIT_PAGE;
            groups.step_stream_soon(group);
            return None;
        };
        (self.comparison, self.stage) = (comparison, Stage::default());
        if matches!(self.state, State::Idle) {
            self.silent_at = now + SILENCE;
        }
        self.requested_at = now;
        self.next_request = now + RETRY;
        let clients = &groups.out.clients;
        if !clients.leaf {
            link.fail("an external origin needs `jetwake serve`");
        } else if clients.max_payload().is_none() {
            link.fail("there is no connection to the NATS server");
        } else if !link.has_bad_filter() {
            link.names_times = !link.is_mirror;
            return Some(self.request(link, &mut groups.random));
        }
        None
    }

    /// Chooses the next consumer after a comparison.
    fn follow(&mut self, groups: &mut Groups, group: GroupId, link: &mut Link, finding: Finding) {
        let stage = match finding {
            Finding::Next(stage) => Some(stage),
            Finding::Parted(parting) => {
                let decide = |mirror: &_| match retreat(mirror, self.comparison.upper(), parting) {
                    // A durable consumer shows no earlier messages.
                    Retreat::Search(_) if self.acknowledges => match parting.agreed {
                        Sequence::ZERO => Retreat::Stop,
                        _ => Retreat::Cut(parting.passed),
                    },
                    retreat => retreat,
                };
                let retreat = follow_parting(groups, group, link, parting, decide);
                self.has_stopped |= retreat == Some(Retreat::Stop);
                match retreat {
                    None => Some(Stage::default()),
                    Some(Retreat::Search(upper)) => Some(Stage::search(upper)),
                    Some(_) => None,
                }
            }
        };
        self.stage = stage.unwrap_or_default();
        self.next_request = groups.now + if stage.is_some() { Duration::ZERO } else { RETRY };
    }

    fn request(&mut self, link: &Link, random: &mut Random) -> ClientMessage {
        let drawn = random.inbox_token();
        let token: String = drawn.into_iter().map(char::from).collect();
        let reply = Bytes::from(format!("$JSC.R.{token}"));
        if let Some(consumer) = &link.consumer {
            let deliver = Bytes::from(consumer.deliver_subject.clone());
            let reply = if self.is_looped { deliver.clone() } else { reply };
            self.state = State::Creating { reply: reply.clone(), deliver };
            let (api, stream) = (&self.prefixes.api, &link.source.name);
            let subject = format!("{api}.CONSUMER.RESET.{stream}.{}", consumer.name).into();
            // With this field, nats-server names the stream's identity in its response.
            let header = format!("NATS/1.0\r\n{STREAM_IDENTITY}: {}\r\n\r\n", link.identity).into();
            let echo = self.is_looped.then(|| *self.echo.get_or_insert(u64::from_le_bytes(drawn)));
            let header = with_echo(header, echo);
            return ClientMessage { subject, reply, header, payload: Bytes::new() };
        }
        let mut order = Order {
            name: "",
            action: None,
            deliver: deliver_subject(&self.prefixes, link, &token),
            start: self.comparison.start(link),
            reader: (!self.is_legacy).then_some(&self.naming.reader),
        };
        let unique = format!("{}_{token}", self.naming.current());
        match self.naming.errand() {
            Errand::Read { .. } if self.is_legacy => order.name = &unique,
            Errand::Read { name, may_create } => {
                (order.name, order.action) = (name, (!may_create).then_some("update"));
            }
            Errand::Reserve { name, from } => {
                // With the same subject, another leader can repeat this request.
                order.deliver = deliver_subject(&self.prefixes, link, &self.naming.reader);
                (order.name, order.action, order.start) = (name, Some("create"), (from, None));
            }
            Errand::Delete { name } => {
                self.state = State::Creating { reply: reply.clone(), deliver: Bytes::new() };
                return self.deletion_of(link, name, reply);
            }
        }
        self.state =
            State::Creating { reply: reply.clone(), deliver: order.deliver.clone().into() };
        order.to_request(&self.prefixes.api, link, reply)
    }

    /// Whether a response names another origin, and may be older than what the link knows. A source that
    /// believed it would forget its position, and copy its unacknowledged messages again.
    fn is_outdated(&self, link: &Link, message: &ClientMessage) -> bool {
        self.is_looped
            && is_response(message)
            && identity_in(&message.header).is_some_and(|it| it != link.identity)
            && header_number(&message.header, ECHO).is_some_and(|it| Some(it) != self.echo)
    }

    /// Handles a message to the inbox that another node has numbered.
    pub(super) fn handle_at(
        &mut self,
        link: &mut Link,
        now: Time,
        limits: &Limits,
        place: Place,
        message: ClientMessage,
    ) {
        if self.line.as_ref().is_some_and(|line| line.has_passed(place))
            || self.is_outdated(link, &message)
        {
            return;
        }
        if is_response(&message) {
            // The consumer starts again here, so no earlier message is needed.
            self.handle(link, now, limits, message);
            self.line = Some(Box::new(LineEnd::after(place, self.requested_at, now)));
            return;
        }
        if !matches!(self.state, State::Receiving { .. }) {
            return;
        }
        let Some(line) = self.line.as_mut().filter(|it| it.is_on(place.sender, place.line)) else {
            // The consumer has another leader, and nothing shows what has preceded this message.
            self.state = State::Idle;
            return;
        };
        let mut next = line.admit(now, place.position, message);
        while let Some(message) = next {
            self.handle(link, now, limits, message);
            next = self.line.as_mut().and_then(|line| line.pop());
        }
    }

    /// Handles a message to the inbox.
    pub(super) fn handle(
        &mut self,
        link: &mut Link,
        now: Time,
        limits: &Limits,
        message: ClientMessage,
    ) {
        if self.is_outdated(link, &message) {
            return;
        }
        let restarts = self.is_looped && is_response(&message);
        if restarts {
            self.line = None;
        } else if self.is_looped && matches!(self.state, State::Creating { .. }) {
            // The response shares its subject with the deliveries from before the reset.
            return;
        }
        let goes_on = match &mut self.state {
            State::Idle => false,
            State::Receiving { .. } if !restarts => {
                self.receive(link, now, message) && link.queued_bytes() < link.max_queued()
            }
            // A repeated request resets the consumer twice.
            State::Creating { deliver, .. } | State::Receiving { deliver, .. } => {
                let (deliver, delivered) = (core::mem::take(deliver), SequencePair::default());
                self.state = State::Receiving { deliver, delivered };
                self.created(link, now, limits, &message)
            }
        };
        self.silent_at = now + SILENCE.max(self.heartbeat * SILENT_HEARTBEATS);
        if !goes_on {
            self.state = State::Idle;
        }
    }

    /// Handles the response to the request, and returns whether the consumer is usable.
    fn created(
        &mut self,
        link: &mut Link,
        now: Time,
        limits: &Limits,
        message: &ClientMessage,
    ) -> bool {
        let api = &self.prefixes.api;
        let reads = matches!(self.naming.errand(), Errand::Read { .. });
        match read_json::<Created>("consumer_create_response", &message.payload, limits) {
            Ok(Created { error, .. }) if error.is_some() || !reads => {
                if link.consumer.is_none() && self.naming.responded(now, link, error.as_ref()) {
                    self.next_request = now;
                } else if let Some(error) = error {
                    self.refused(link, now, error);
                }
            }
            Ok(Created { delivered: Some(delivered), num_pending, config, ts, .. }) => {
                self.acknowledges = config.ack_policy == AckPolicy::FlowControl;
                self.heartbeat = Duration::from_nanos(config.idle_heartbeat).min(MAX_HEARTBEAT);
                self.is_legacy |= !config.sourcing && !self.acknowledges;
                if link.consumer.is_some() && !self.acknowledges {
                    link.fail_with(match link.is_mirror {
                        true => ApiError::MIRROR_CONSUMER_REQUIRES_ACK_FC,
                        false => ApiError::SOURCE_CONSUMER_REQUIRES_ACK_FC,
                    });
                    return false;
                }
                let identity = identity_in(&message.header);
                self.echo.take_if(|_| identity.is_some_and(|it| it != link.identity));
                if identity.is_some_and(|identity| link.identify(identity)) {
                    return false;
                }
                let floor = if delivered.consumer_seq == 0 { delivered.stream_seq } else { 0 };
                let floor = Sequence::new(floor);
                if link.consumer.is_none()
                    && !self.naming.accepted(self.acknowledges.then_some(floor))
                {
                    self.next_request = now;
                    return false;
                }
                if self.acknowledges {
                    self.comparison.settle();
                } else if let Some(finding) = self.comparison.begin(link, floor, num_pending) {
                    self.finding = Some(finding);
                    return false;
                }
                link.skip(floor);
                let time = ts.and_then(|it| it.unix_nanos());
                self.past = Past {
                    floor: if link.consumer.is_some() { floor } else { Sequence::ZERO },
                    time: time.and(time.max(self.past.doubted)),
                    doubted: None,
                };
                self.hear(link, now, Some(num_pending));
                return true;
            }
            _ if message.payload.is_empty() => {
                self.naming.unanswered();
                link.fail(&format!("no JetStream responds at {api}"))
            }
            _ => link.fail(&format!("the JetStream at {api} sent an invalid response")),
        }
        false
    }

    fn refused(&mut self, link: &mut Link, now: Time, error: ApiError) {
        let identity = error.description.rsplit(' ').next().unwrap_or_default();
        let is_recreated = error.is(&ApiError::CONSUMER_STREAM_IDENTITY_MISMATCH)
            && identity.bytes().all(|byte| byte.is_ascii_graphic())
            && link.identify(identity);
        let is_older = error.is(&ApiError::INVALID_JSON) && !self.is_legacy;
        self.is_legacy |= is_older;
        if is_older {
            self.next_request = now;
        } else if !is_recreated {
            link.fail_with(error);
        }
    }

    fn hear(&self, link: &mut Link, now: Time, pending: Option<u64>) {
        if !self.has_stopped {
            link.hear(now, pending);
        }
    }

    /// Handles a delivery or a status, and returns whether the link goes on with its consumer.
    fn receive(&mut self, link: &mut Link, now: Time, message: ClientMessage) -> bool {
        let State::Receiving { delivered, .. } = &mut self.state else { return false };
        let ClientMessage { reply, header, payload, .. } = message;
        let Some((ack, subject)) = split_reply(&reply) else {
            let delivered = *delivered;
            return self.receive_status(link, now, delivered, reply, &header);
        };
        if ack.consumer != delivered.consumer.next() || ack.stream <= delivered.stream {
            return false;
        }
        *delivered = SequencePair { consumer: ack.consumer, stream: ack.stream };
        let time = Time::from_nanos(ack.timestamp);
        let landmark = Landmark { sequence: ack.stream, time: time.as_timestamp() };
        self.finding = self.comparison.see(link, landmark, ack.pending);
        if self.finding.is_some() {
            return false;
        }
        let message = Message { sequence: ack.stream, time, subject, header, payload };
        self.has_stopped &= !link.trail.landmarks().ends_with(&[landmark]);
        if message.sequence > link.received() {
            self.has_stopped = false;
            link.trail.pass(landmark);
            link.receive(message);
        } else if self.acknowledges && !self.past.covers(&message) {
            // The link would acknowledge this message without copying it.
            return false;
        }
        self.hear(link, now, Some(ack.pending));
        true
    }

    fn receive_status(
        &mut self,
        link: &mut Link,
        now: Time,
        SequencePair { consumer, stream }: SequencePair,
        reply: Bytes,
        header: &Bytes,
    ) -> bool {
        let is_flow_control = reply.starts_with(FLOW_CONTROL);
        let has_all = header_number(header, "Nats-Last-Consumer") == Some(consumer.get());
        if !header.starts_with(b"NATS/1.0 100") || !is_flow_control && !has_all {
            return false;
        }
        let stalled = header_field(header, "Nats-Consumer-Stalled");
        if self.acknowledges || !is_flow_control && stalled.is_none() {
            self.finding = self.comparison.conclude(link);
            if self.finding.is_some() {
                return false;
            }
        }
        let position = || match self.acknowledges {
            true => format!(
                "NATS/1.0\r\nNats-Last-Consumer: {consumer}\r\nNats-Last-Stream: {stream}\r\n\r\n"
            )
            .into(),
            false => Bytes::new(),
        };
        if is_flow_control {
            link.confirm(reply, position());
        } else if let Some(reply) = stalled {
            if link.is_drained() && reply.starts_with(FLOW_CONTROL) {
                link.confirm(header.slice_ref(reply), position());
            }
            self.hear(link, now, None);
        } else {
            self.hear(link, now, Some(0));
            // As in nats-server, a filtered mirror ends at its last match.
            let is_unfiltered = link.filters.is_empty() && link.consumer.is_none();
            let last = header_number(header, "Nats-Last-Stream").filter(|_| is_unfiltered);
            if let Some(last) = last.map(Sequence::new) {
                link.skip(last);
                if link.is_mirror && !self.acknowledges && self.comparison.ends_early(link, last) {
                    link.fail_past_end();
                }
            }
        }
        true
    }
}

/// Whether all replicas of a stream run this release; `None` if none is known not to, but one is silent.
fn are_upgraded(groups: &Groups, group: GroupId) -> Option<bool> {
    let others = groups.group_at(group)?.member.raft.others();
    let mut all = others.iter().map(|peer| groups.common.fitness.is_upgraded(*peer));
    if all.clone().any(|it| it == Some(false)) {
        return Some(false);
    }
    all.all(|it| it.is_some()).then_some(true)
}
