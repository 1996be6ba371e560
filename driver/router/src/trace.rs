//! Reports the way of a message with `Nats-Trace-Dest`, as `nats trace` shows it.
//!
//! Each server publishes one event. If its JetStream receives the message, the router waits for the
//! stream's verdict and includes it. Upstream: `msgtrace.go`.

use std::collections::VecDeque;
use std::time::Duration;

use jetwake::Time;
use jetwake::sorted::SortedMap;
use jetwake::stream::header_field;
use jetwake::subject::is_valid_publish;
use jetwake::wire::GoTime;
use serde_json::{Value, json};

use crate::accounts::Space;
use crate::connection::{Connection, ConnectionId};
use crate::forward::Origin;
use crate::frame::{Audience, Routed};
use crate::imports;
use crate::protocol::{Message, with_field};
use crate::table::Key;
use crate::{NATS_VERSION, Router};

const DESTINATION: &str = "Nats-Trace-Dest";
const DISABLED: &[u8] = b"trace disabled";
const ONLY: &str = "Nats-Trace-Only";
/// Maximum traces that wait for JetStream, and their time. Then the oldest is published as it is.
const MAX_WAITING: usize = 256;
const MAX_WAIT: Duration = Duration::from_secs(2);
/// Maximum subscribers and bytes of the header that one event shows.
const MAX_SUBSCRIBERS: usize = 1024;
const MAX_HEADER: usize = 8192;

/// The tracing that a header asks for.
pub(crate) struct TraceOptions<'a> {
    pub(crate) destination: &'a [u8],
    /// Whether the message must have no effect.
    pub(crate) is_dry_run: bool,
}

impl<'a> TraceOptions<'a> {
    pub(crate) fn of(header: &'a [u8]) -> Option<Self> {
        let field = |name| header_field(header, name).map(<[u8]>::trim_ascii);
        let destination = field(DESTINATION).filter(|it| *it != DISABLED)?;
        let only = field(ONLY).unwrap_or_default();
        let is_dry_run =
            ["1", "true", "on"].iter().any(|it| only.eq_ignore_ascii_case(it.as_bytes()));
        Some(Self { destination, is_dry_run })
    }
}

/// The way of one message through this server.
#[derive(Debug)]
pub(crate) struct Trace {
    space: Space,
    destination: Vec<u8>,
    is_dry_run: bool,
    began: Time,
    request: Value,
    events: Vec<Value>,
    /// This server's place in the trace, which is empty on the publisher's.
    hop: String,
    /// The number of routes and leaf connections that the message was sent to.
    hops: u32,
    /// The subject on which JetStream reports, or empty if it does not get the message.
    ticket: Vec<u8>,
    /// The account of that JetStream.
    stored_in: Space,
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_HEADER)]).into()
}

fn event(kind: &str, now: Time, connection: &Connection) -> Value {
    // Upstream's numbers for a client, a route and a leaf node.
    let (peer, name) = match (connection.route(), connection.leaf()) {
        (Some(name), _) => (1, Some(name)),
        (_, Some(leaf)) => (4, Some(&*leaf.name)),
        _ => (0, connection.client().and_then(|client| client.connect.name.as_deref())),
    };
    json!({
        "type": kind, "ts": GoTime::from_time(now), "kind": peer,
        "cid": connection.number, "name": name.unwrap_or_default(),
    })
}

impl Trace {
    pub(crate) fn refuse(&mut self, why: &str) {
        self.events[0]["error"] = why.into();
    }

    pub(crate) fn add_subscriber(&mut self, connection: &Connection, key: &Key, error: &str) {
        if self.events.len() <= MAX_SUBSCRIBERS {
            let mut event = event("eg", self.began, connection);
            (event["sub"], event["queue"]) = (text(&key.subject).into(), text(&key.queue).into());
            event["error"] = error.into();
            self.events.push(event);
        }
    }

    pub(crate) fn add_mapping(&mut self, to: &[u8]) {
        self.events
            .push(json!({ "type": "sm", "ts": GoTime::from_time(self.began), "to": text(to) }));
    }

    /// Returns the name of the hop.
    pub(crate) fn add_route(&mut self, connection: &Connection) -> String {
        self.hops += 1;
        let mut event = event("eg", self.began, connection);
        let separator = if self.hop.is_empty() { "" } else { "." };
        let hop = format!("{}{separator}{}", self.hop, self.hops);
        event["hop"] = hop.clone().into();
        self.events.push(event);
        hop
    }

    /// Notes a leaf connection that does not get the message.
    pub(crate) fn add_refusal(&mut self, connection: &Connection, why: &str) {
        let mut event = event("eg", self.began, connection);
        event["error"] = why.into();
        self.events.push(event);
    }

    /// Returns the header with which JetStream reports to `ticket`.
    pub(crate) fn add_node(&mut self, routed: &Routed<'_>, ticket: Vec<u8>) -> Vec<u8> {
        (self.ticket, self.stored_in) = (ticket, routed.space);
        let header = with_field(routed.message.header, DESTINATION, &self.ticket);
        if self.is_dry_run { with_field(&header, ONLY, b"true") } else { header }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Traces {
    /// The trace of the message that is being forwarded.
    pub(crate) current: Option<Box<Trace>>,
    waiting: VecDeque<Trace>,
}

impl Traces {
    pub(crate) fn is_dry_run(&self) -> bool {
        self.current.as_ref().is_some_and(|trace| trace.is_dry_run)
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.waiting.front().map(|trace| trace.began + MAX_WAIT)
    }
}

/// A message's step from one account into another, where it has the subject `to`.
#[derive(Clone, Copy)]
pub(crate) enum Crossing<'a> {
    Stream { from: Space, into: Space, to: &'a [u8] },
    Service { from: Space, into: Space, subject: &'a [u8], to: &'a [u8] },
}

/// Has `forward` pass a message on in another account, and returns whether it has a receiver. Its trace
/// follows only if that account allows it, and reports to the account that it came from.
#[inline]
pub(crate) fn across(
    router: &mut Router,
    crossing: Crossing<'_>,
    is_allowed: bool,
    message: Message<'_>,
    forward: impl FnOnce(&mut Router, Message<'_>) -> bool,
) -> bool {
    let Some(options) = TraceOptions::of(message.header) else { return forward(router, message) };
    let (Crossing::Stream { from, into, to } | Crossing::Service { from, into, to, .. }) = crossing;
    if let Some(trace) =
        router.traces.current.as_mut().filter(|it| it.events.len() <= MAX_SUBSCRIBERS)
    {
        let (kind, subject) = match crossing {
            Crossing::Stream { .. } => ("se", String::new()),
            Crossing::Service { subject, .. } => ("si", text(subject)),
        };
        let (time, account) = (GoTime::from_time(trace.began), router.accounts.public_name(into));
        trace.events.push(
            json!({ "type": kind, "ts": time, "acc": account, "from": subject, "to": text(to) }),
        );
    }
    if is_allowed
        && router.traces.current.is_some()
        && let Some(reply) = imports::reply_for_traces(router, options.destination, from, into)
    {
        let header = &with_field(message.header, DESTINATION, &reply);
        return forward(router, Message { header, ..message });
    }
    if options.is_dry_run {
        return true;
    }
    let (header, trace) =
        (&with_field(message.header, DESTINATION, DISABLED), router.traces.current.take());
    let is_received = forward(router, Message { header, ..message });
    router.traces.current = trace;
    is_received
}

impl Router {
    /// Starts to trace a message whose publisher may use its destination. `hop` is empty on its server.
    pub(crate) fn begin_trace(
        &mut self,
        from: ConnectionId,
        space: Space,
        message: &Message<'_>,
        hop: &[u8],
    ) {
        let options = TraceOptions::of(message.header)
            .filter(|options| is_valid_publish(options.destination));
        let Some(TraceOptions { destination, is_dry_run }) = options else { return };
        let (lines, hop, mut header) =
            (text(message.header), text(hop), SortedMap::<_, Vec<_>>::new());
        for (name, value) in lines.lines().skip(1).filter_map(|line| line.split_once(':')) {
            header.entry(name).or_default().push(value.trim());
        }
        header.extend((!hop.is_empty()).then(|| ("Nats-Trace-Hop", vec![&*hop])));
        let mut ingress = event("in", self.now, &self.connections[from.0]);
        (ingress["acc"], ingress["subj"]) =
            (self.accounts.name(space).into(), text(message.subject).into());
        self.traces.current = Some(Box::new(Trace {
            space,
            destination: destination.into(),
            is_dry_run,
            began: self.now,
            request: json!({ "header": header, "msgsize": message.size() }),
            events: vec![ingress],
            hop: hop.clone(),
            hops: 0,
            ticket: Vec::new(),
            stored_in: space,
        }));
    }

    pub(crate) fn end_trace(&mut self) {
        match self.traces.current.take() {
            Some(trace) if trace.ticket.is_empty() => self.publish_trace(*trace),
            Some(trace) => {
                self.traces.waiting.push_back(*trace);
                self.expire_traces();
            }
            None => {}
        }
    }

    pub(crate) fn expire_traces(&mut self) {
        while (self.traces.waiting.len() > MAX_WAITING
            || self.traces.deadline().is_some_and(|due| due <= self.now))
            && let Some(trace) = self.traces.waiting.pop_front()
        {
            self.publish_trace(trace);
        }
    }

    /// Takes JetStream's report. Returns whether a trace has waited for it.
    pub(crate) fn complete_trace(&mut self, space: Space, report: &Message<'_>) -> bool {
        let waiting = &mut self.traces.waiting;
        let position =
            waiting.iter().position(|it| it.stored_in == space && it.ticket == report.subject);
        let Some(mut trace) = position.and_then(|at| waiting.remove(at)) else { return false };
        let report: Value = serde_json::from_slice(report.payload).unwrap_or_default();
        let events = report["events"].as_array().into_iter().flatten();
        trace.events.extend(events.filter(|event| event["type"] == "js").cloned());
        self.publish_trace(trace);
        true
    }

    fn publish_trace(
        &mut self,
        Trace { space, destination, request, mut events, hops, .. }: Trace,
    ) {
        for fields in events.iter_mut().filter_map(Value::as_object_mut) {
            fields.retain(|_, value| *value != "");
        }
        let own = &self.identity;
        let server = json!({
            "name": own.name, "host": own.host, "id": own.id, "cluster": own.cluster, "domain": own.domain,
            "ver": NATS_VERSION, "jetstream": own.jetstream, "time": GoTime::from_time(self.now),
        });
        let payload =
            json!({ "server": server, "request": request, "hops": hops, "events": events });
        let (to, payload) = (&destination[..], payload.to_string());
        // A stream may capture the event, but it must not become a request.
        let is_storable = !to.starts_with(b"$") && self.accounts.has_jetstream(space);
        let audience = if is_storable { Audience::All } else { Audience::Clients };
        let message = Message { subject: to, payload: payload.as_bytes(), ..Message::default() };
        self.forward(Origin::Node(None), &Routed { space, to, audience, message });
    }
}
