//! The messages that clients send to a consumer's leader: pulls, acks, flow control responses,
//! resets and unpins.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;

use super::acks::{Acks, drop_letter};
use super::dispatcher::Dispatcher;
use super::origin::Origin;
use super::outgoing::send_status;
use super::pulls::NO_MESSAGES;
use super::reader::{Reader, first_at_start_time};
use super::turn::{Advisory, Task, Turn};
use crate::canary::inject_bug;
use crate::command::ClientCommand;
use crate::event::{ClientMessage, ConsumerAction};
use crate::ids::{PeerId, Sequence};
use crate::internal::outbox::Outbox;
use crate::jetstream::link::{ECHO, check_api_level, header_number};
use crate::stream::index::StreamIndex;
use crate::subject::listener::PULLER;
use crate::wire::{
    Ack, AckPolicy, AckSubject, ApiError, ApiResponse, ConsumerConfig, ConsumerOp, DeliverPolicy,
    PullRequest, ResponseType, read_json,
};

const NEXT: &str = "$JS.API.CONSUMER.MSG.NEXT.";
const RESET: &str = "$JS.API.CONSUMER.RESET.";
const UNPIN: &str = "$JS.API.CONSUMER.UNPIN.";

/// Maximum resets that wait for their commit.
const MAX_RESETS: usize = 64;

/// Whether the stream's message is the one that an ack means, as far as their timestamps show. The
/// ack may be for a stream of the same name in another system, or for a deleted one.
pub(super) fn is_own_message(turn: &Turn<'_>, ack: &AckSubject) -> bool {
    let differs =
        |index: &StreamIndex| index.has_other_time(ack.stream, ack.timestamp.cast_signed());
    ack.timestamp == 0 || !turn.source.is_some_and(|source| differs(source.index))
}

impl Dispatcher {
    /// `<domain>.<account hash>.<stream>.<consumer>`. The hash is computed like a server's id.
    pub(super) fn long_names(&self, domain: &str) -> String {
        let domain = if domain.is_empty() { "_" } else { domain };
        format!("{domain}.{}.{}", PeerId::from_name(&self.key.account), self.names)
    }

    /// Chooses the form of the ack subjects, and returns the subscriptions of the consumer's leader.
    ///
    /// Acks cross domains, so in a domain they name it. The exception is a direct consumer: it
    /// serves a mirror, and those of nats-server 2.10 parse only the short form.
    pub(super) fn subscribe(
        &mut self,
        config: &ConsumerConfig,
        domain: &str,
        always_long: bool,
    ) -> Vec<(Bytes, Bytes)> {
        let names = &self.names;
        let long_form = format!("$JS.ACK.{}.*.*.*.*.>", self.long_names(domain));
        let mut subjects = Vec::from([NEXT, RESET, UNPIN].map(|prefix| format!("{prefix}{names}")));
        let prefix = if !always_long && (domain.is_empty() || config.direct) {
            subjects.push(format!("$JS.ACK.{names}.*.*.*.*.*"));
            if domain.is_empty() {
                subjects.push(long_form);
            }
            format!("$JS.ACK.{names}")
        } else {
            if domain.is_empty() {
                // Deliveries from before the change of the setting have the short form.
                subjects.push(format!("$JS.ACK.{names}.*.*.*.*.*"));
            }
            subjects.push(long_form);
            format!("$JS.ACK.{}", self.long_names(domain))
        };
        self.ack_prefix = prefix.into();
        self.has_outdated_subjects = false;
        subjects.retain(|it| config.ack_policy != AckPolicy::None || !it.starts_with("$JS.ACK."));
        if config.flow_control {
            let names = if always_long { &self.long_names(domain) } else { names };
            subjects.push(format!("$JS.FC.{names}.*"));
        }
        subjects.into_iter().map(|subject| (subject.into(), Bytes::new())).collect()
    }

    /// Has the clients of a watch that begins again repeat their pulls. No other replica has recorded their
    /// [inboxes](super::inboxes), but their own servers know them.
    pub(super) fn end_earlier_pulls(&self, out: &mut Outbox) {
        let is_needed = matches!(self.origin, Origin::Watch(_)) && self.push.is_none();
        if is_needed && out.can_hold && out.clients.is_connected() {
            out.push_for_clients(ClientCommand::EndPulls(format!("{NEXT}{}", self.names).into()));
        }
    }

    /// Handles a message to one of the subscriptions.
    pub(super) fn handle(&mut self, turn: &mut Turn<'_>, message: &ClientMessage) {
        let ClientMessage { subject, reply, header, payload } = message;
        self.apply_held(turn);
        let is = |prefix: &str| subject.starts_with(prefix.as_bytes());
        if is("$JS.ACK.") {
            if self.acknowledge(turn, message).is_none() {
                turn.context.out.clients.counters.ignored_acks += 1;
            }
        } else if is("$JS.FC.") {
            self.confirm_flow(turn, message);
        } else if !reply.is_empty() {
            let level = check_api_level(header);
            if is(NEXT) && level.is_err() {
                send_status(turn.context.out, reply.clone(), "412 Required Api Level");
            } else if is(NEXT) {
                self.pull(turn, message, payload);
            } else if is(UNPIN) {
                let error = level.and_then(|()| self.unpin(turn, payload)).err();
                let done = ApiResponse::success(ResponseType::ConsumerUnpin);
                let response = ApiResponse { error, success: false, ..done };
                respond(turn.context.out, reply.clone(), response.to_bytes());
            } else if let Err(error) = level.and_then(|()| self.reset(turn, message)) {
                // nats-server does not omit the sequence from an error.
                let refusal = ApiResponse::error(ResponseType::ConsumerReset, error).to_bytes();
                respond(turn.context.out, reply.clone(), with_reset_seq(&refusal, Sequence::ZERO));
            }
        }
    }

    /// Completes what clients wait for before the leader steps down. The waiting pulls go to its successor.
    pub(super) fn hand_over(&mut self, turn: &mut Turn<'_>) {
        self.apply_held(turn);
        self.acks.drop_removed(turn);
        if turn.consumer.steps_in_flight() > 0
            || !self.outgoing.is_empty()
            || !self.responses.is_empty()
            || self.reservations.has_own()
        {
            return;
        }
        let subject = Bytes::from(format!("{NEXT}{}", self.names));
        let passed = self.passed();
        for pull in self.pulls.take_rests(turn.context.now, &subject, &mut self.outgoing, passed) {
            turn.context.out.push_for_clients(ClientCommand::Reroute(pull));
        }
        self.outgoing.release(turn);
        if let Some(inboxes) = &mut self.inboxes {
            inboxes.keep(turn, core::iter::empty(), false);
        }
        turn.shared.tasks.push(Task::Drained);
    }

    /// Handles the response to a flow control request.
    fn confirm_flow(&mut self, turn: &mut Turn<'_>, response: &ClientMessage) {
        let Some(push) = &mut self.push else { return };
        let last = header_number(&response.header, "Nats-Last-Stream");
        let pending = turn.consumer.projected().pending.len();
        if push.confirm(&response.subject)
            && let Some(last) = last.map(Sequence::new)
            && turn.has_room()
        {
            self.acks.acknowledge(turn, last);
            self.last_ack = Some(turn.context.wall_time());
        }
        let has_acknowledged = turn.consumer.projected().pending.len() < pending;
        push.renew_flow(turn, &mut self.outgoing, has_acknowledged);
    }

    /// Delivers the unacknowledged messages again, if a mirror or source has renewed its request.
    pub(super) fn rewind_for_new_link(&mut self, turn: &mut Turn<'_>) {
        if self.has_new_link
            && let Some(source) = turn.source.filter(|_| self.reader.is_some() && turn.has_room())
        {
            let state = turn.consumer.projected();
            let stream = state.pending.keys().next().copied();
            let stream = stream.unwrap_or(state.delivered.stream.next());
            turn.propose(&ConsumerOp::ResetSequence { stream, reply: Bytes::new() });
            self.restart(turn, source.index, stream);
            self.has_new_link = false;
        }
    }

    fn pull(&mut self, turn: &mut Turn<'_>, message: &ClientMessage, body: &Bytes) {
        if message.reply.is_empty() {
            return;
        }
        // A slice would keep the connection's whole read buffer for as long as the request waits.
        let inbox = Bytes::copy_from_slice(&message.reply);
        let puller = header_number(&message.header, PULLER);
        if let Err(status) = self.admit(turn, &inbox, puller, body) {
            send_status(turn.context.out, inbox, &status);
        }
    }

    fn admit(
        &mut self,
        turn: &mut Turn<'_>,
        inbox: &Bytes,
        puller: Option<u64>,
        body: &Bytes,
    ) -> Result<(), String> {
        if self.push.is_some() {
            return Err("409 Consumer is push based".into());
        }
        let request = PullRequest::decode(body, turn.context.limits).map_err(|error| {
            // The error may quote the client's text, which must not end the status line.
            let why = format!("{error}");
            let why = why.chars().map(|char| if char.is_control() { ' ' } else { char });
            format!("400 Bad Request - {}", why.take(256).collect::<String>())
        })?;
        self.pulls.check(turn, &request)?;
        (self.active, self.may_skip) = (turn.context.now, true);
        self.acks.follow_keys(turn);
        if request.no_wait
            && let (Some(reader), Some(source)) = (&mut self.reader, turn.source)
            && !source.is_applying
            && let Ok(undelivered) = reader.undelivered(turn, source.index)
        {
            let available = undelivered + self.acks.due.len() as u64;
            if available == 0 && request.expires == 0 && source.applied >= source.required {
                return Err(NO_MESSAGES.into());
            }
            if available > 0 && self.pulls.demand(available + 1) > available {
                self.pulls.drop_unheard(turn);
                if self.pulls.demand(available + 1) > available {
                    return Err("408 Requests Pending".into());
                }
            }
        }
        let expects_heartbeats = request.idle_heartbeat > 0;
        if !self.pulls.add(turn, inbox.clone(), puller, request) {
            // A client that expects heartbeats notices their absence, and retries more slowly.
            return if expects_heartbeats { Ok(()) } else { Err("409 Exceeded MaxWaiting".into()) };
        }
        if let Some(inboxes) = &mut self.inboxes {
            inboxes.record(turn, inbox);
        }
        Ok(())
    }

    /// Handles a message to an ack subject. Returns `None` if it is ignored.
    fn acknowledge(&mut self, turn: &mut Turn<'_>, message: &ClientMessage) -> Option<()> {
        let ClientMessage { subject, reply, payload, .. } = message;
        let ack = AckSubject::parse(subject).filter(|ack| is_own_message(turn, ack))?;
        let Some(kind) = Ack::parse(payload) else {
            // As in nats-server, an unknown body has no effect, and is confirmed.
            self.confirm(turn, reply);
            return None;
        };
        let state = turn.consumer.projected();
        // A later leader may have delivered a message that is still deferred here.
        let is_delivered = ack.stream <= state.delivered.stream && !state.is_deferred(ack.stream);
        let accepted = ack.stream > Sequence::ZERO && is_delivered && turn.has_room();
        self.active = turn.context.now;
        match kind {
            _ if !accepted => {}
            Ack::Done | Ack::Next(_) => {
                Acks::sample(turn, &ack);
                self.acks.acknowledge(turn, ack.stream);
                inject_bug!(turn.context.limits, RemovedBeforeAckCommits, {
                    turn.consumer.released.acked.insert(ack.stream);
                });
            }
            Ack::Nak(delay) => self.acks.reject(turn, &ack, &payload.slice_ref(delay)),
            Ack::InProgress => self.acks.postpone(turn, ack.stream, None),
            Ack::Terminate(reason) => self.acks.terminate(turn, &ack, reason),
        }
        if accepted && !matches!(kind, Ack::Nak(_) | Ack::InProgress) {
            self.last_ack = Some(turn.context.wall_time());
        }
        if let Ack::Next(request) = kind {
            self.pull(turn, message, &payload.slice_ref(request));
        } else if accepted {
            self.confirm(turn, reply);
        }
        accepted.then_some(())
    }

    /// Responds to an ack once all proposed steps are committed. If the ack changed nothing, an earlier
    /// step that may be uncommitted has its effect.
    fn confirm(&mut self, turn: &Turn<'_>, reply: &Bytes) {
        if reply.is_empty() {
            return;
        }
        let confirmation = ClientMessage { subject: reply.clone(), ..ClientMessage::default() };
        let step = turn.consumer.steps_proposed();
        inject_bug!(turn.context.limits, AckConfirmedEarly, step = 0);
        self.outgoing.publish(step, confirmation);
    }

    fn reset(&mut self, turn: &mut Turn<'_>, message: &ClientMessage) -> Result<(), ApiError> {
        #[derive(Default, Deserialize)]
        struct Request {
            seq: Option<Sequence>,
            /// jetwake only: `seq` applies whatever the deliver policy, for a consumer that has moved here.
            #[serde(default)]
            force: bool,
        }
        let ClientMessage { reply, header, payload: body, .. } = message;
        let request: Request = match body.is_empty() {
            true => Request::default(),
            false => read_json("consumer_reset", body, turn.context.limits).map_err(invalid)?,
        };
        let source = turn.source.filter(|_| self.reader.is_some());
        let index = source.ok_or(ApiError::CLUSTER_NOT_AVAIL)?.index;
        if self.responses.len() >= MAX_RESETS || !turn.has_room() {
            return Err(ApiError::INSUFFICIENT_RESOURCES);
        }
        let (sequence, config) = (request.seq.unwrap_or_default(), turn.consumer.config());
        let by_time = config.deliver_policy == DeliverPolicy::ByStartTime;
        let names_sequence = (1..=i64::MAX as u64).contains(&sequence.get());
        let is_forced = request.force && names_sequence;
        let step = if is_forced {
            Some(ConsumerOp::ResetSequence { stream: sequence, reply: Bytes::new() })
        } else if by_time && names_sequence {
            let refused = |why| Err(ApiError::CONSUMER_INVALID_RESET.with(&[("err", &why)]));
            match first_at_start_time(config, index) {
                Ok(first) if sequence < first => return refused("below start time"),
                Ok(_) => {}
                Err(_) => return refused("the stream's index is being read: try again"),
            }
            Some(ConsumerOp::ResetSequence { stream: sequence, reply: Bytes::new() })
        } else {
            let action = ConsumerAction::Reset { sequence };
            turn.consumer.decide(turn.context.wall_time(), &action, turn.context.limits)?
        };
        if let Some(step @ ConsumerOp::ResetSequence { stream, .. }) = &step {
            // The consumer delivers the later ones again.
            for dead in turn.consumer.extensions.dead().filter(|it| it < stream).collect::<Vec<_>>()
            {
                if turn.has_room() {
                    drop_letter(turn, dead);
                }
            }
            turn.propose(step);
            self.restart(turn, index, *stream);
            if is_forced {
                // `last_per_subject` would pass over messages that the consumer still has to deliver.
                self.reader = Some(Reader::resume(turn.consumer.config(), *stream));
            }
            let response = Task::Reset(reply.clone(), *stream, header_number(header, ECHO));
            self.responses.push_back((turn.consumer.steps_proposed(), response));
        }
        Ok(())
    }

    fn unpin(&mut self, turn: &mut Turn<'_>, body: &Bytes) -> Result<(), ApiError> {
        #[derive(Deserialize)]
        struct Request {
            group: Option<String>,
        }
        let request: Request =
            read_json("consumer_unpin", body, turn.context.limits).map_err(invalid)?;
        let group = request.group.filter(|group| !group.is_empty());
        let group = group.ok_or_else(|| invalid("consumer group not specified"))?;
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/_=-".contains(&byte);
        if group.len() > 16 || !group.bytes().all(allowed) {
            return Err(ApiError::CONSUMER_INVALID_GROUP_NAME);
        }
        if !turn.consumer.config().priority_groups.contains(&group) {
            return Err(ApiError::CONSUMER_INVALID_PRIORITY_GROUP);
        }
        self.pulls.pin = None;
        turn.advise(Advisory::Unpinned, json!({ "group": group, "reason": "admin" }));
        Ok(())
    }
}

fn invalid(why: impl core::fmt::Display) -> ApiError {
    ApiError::INVALID_JSON.with(&[("err", &why)])
}

/// Completes the JSON of a response to a reset.
pub(super) fn with_reset_seq(json: &[u8], sequence: Sequence) -> Bytes {
    let end = format!(",\"reset_seq\":{sequence}}}");
    [json.strip_suffix(b"}").unwrap_or(json), end.as_bytes()].concat().into()
}

pub(super) fn respond(out: &mut Outbox, subject: Bytes, payload: Bytes) {
    // The outbox counts a failure.
    let _ = out.respond_to_client(ClientMessage { subject, payload, ..Default::default() });
}
