//! Reports the way of a message with `Nats-Trace-Dest`, as `nats trace` shows it.
//!
//! Each server publishes one event. If its JetStream receives the message, the router waits for the
//! stream's verdict and includes it. Upstream: `msgtrace.go`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use jetwake::Time;
use jetwake::internals::listener::TICKET;
use jetwake::internals::stream::header_field;
use jetwake::subject::is_valid_publish;
use jetwake::wire::GoTime;
use serde_json::{Value, json};

use crate::accounts::{Accounts, Space};
use crate::connection::Connection;
use crate::envelope::{Envelope, RoutingSubject};
use crate::protocol::{Message, with_field};
use crate::table::Key;
use crate::{Identity, NATS_VERSION};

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
    #[inline]
    pub(crate) fn of(header: &'a [u8]) -> Option<Self> {
        if header.is_empty() {
            return None;
        }
        let field = |name| header_field(header, name).map(<[u8]>::trim_ascii);
        let destination = field(DESTINATION).filter(|it| *it != DISABLED)?;
        let only = field(ONLY).unwrap_or_default();
        let is_dry_run =
            ["1", "true", "on"].iter().any(|it| only.eq_ignore_ascii_case(it.as_bytes()));
        Some(Self { destination, is_dry_run })
    }
}

/// A header with another destination for its trace, or with none.
pub(crate) fn redirected(header: &[u8], destination: Option<&[u8]>) -> Vec<u8> {
    with_field(header, DESTINATION, destination.unwrap_or(DISABLED))
}

/// The event of a trace, for its destination in an account.
pub(crate) struct TraceEvent {
    pub(crate) space: Space,
    pub(crate) destination: Vec<u8>,
    pub(crate) payload: String,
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

    /// Notes a step into an account through a stream import, or through a service's subject `from`.
    pub(crate) fn add_crossing(
        &mut self,
        account: &str,
        from: Option<RoutingSubject<'_>>,
        to: RoutingSubject<'_>,
    ) {
        if self.events.len() <= MAX_SUBSCRIBERS {
            self.events.push(json!({
                "type": if from.is_some() { "si" } else { "se" }, "ts": GoTime::from_time(self.began),
                "acc": account, "from": text(from.map_or(b"", |from| from.0)), "to": text(&to),
            }));
        }
    }

    pub(crate) fn into_event(self, own: &Identity, now: Time) -> TraceEvent {
        let Self { space, destination, request, mut events, hops, .. } = self;
        for fields in events.iter_mut().filter_map(Value::as_object_mut) {
            fields.retain(|_, value| *value != "");
        }
        let server = json!({
            "name": own.name, "host": own.host, "id": own.id, "cluster": own.cluster, "domain": own.domain,
            "ver": NATS_VERSION, "jetstream": own.jetstream, "time": GoTime::from_time(now),
        });
        let payload =
            json!({ "server": server, "request": request, "hops": hops, "events": events });
        TraceEvent { space, destination, payload: payload.to_string() }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Traces {
    /// The trace of the message that is being forwarded.
    pub(crate) current: Option<Box<Trace>>,
    /// Those that wait for JetStream's report.
    waiting: VecDeque<Trace>,
    tickets: u32,
}

impl Traces {
    #[inline]
    pub(crate) fn is_dry_run(&self) -> bool {
        self.current.as_ref().is_some_and(|trace| trace.is_dry_run)
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.waiting.front().map(|trace| trace.began + MAX_WAIT)
    }

    /// Starts to trace a message whose publisher may use its destination. `hop` is empty on its server.
    pub(crate) fn begin(
        &mut self,
        now: Time,
        accounts: &Accounts,
        from: &Connection,
        message: &Envelope<'_>,
        hop: &[u8],
    ) {
        let options = TraceOptions::of(message.header);
        let options = options.filter(|options| is_valid_publish(options.destination));
        let Some(TraceOptions { destination, is_dry_run }) = options else { return };
        let lines = text(message.header);
        let hop = text(hop);
        let mut header = BTreeMap::<_, Vec<_>>::new();
        for (name, value) in lines.lines().skip(1).filter_map(|line| line.split_once(':')) {
            header.entry(name).or_default().push(value.trim());
        }
        header.extend((!hop.is_empty()).then(|| ("Nats-Trace-Hop", vec![&*hop])));
        let mut ingress = event("in", now, from);
        ingress["acc"] = accounts.name(message.space).into();
        ingress["subj"] = text(message.shown.text()).into();
        self.current = Some(Box::new(Trace {
            space: message.space,
            destination: destination.into(),
            is_dry_run,
            began: now,
            request: json!({ "header": header, "msgsize": message.size() }),
            events: vec![ingress],
            hop: hop.clone(),
            hops: 0,
            ticket: Vec::new(),
            stored_in: message.space,
        }));
    }

    /// If the current message is traced, returns the header with which the local JetStream reports on it.
    pub(crate) fn header_for_node(&mut self, message: &Envelope<'_>) -> Option<Vec<u8>> {
        let trace = self.current.as_mut()?;
        self.tickets = self.tickets.wrapping_add(1);
        // It is as long as `trace disabled`, which replaces it in the stored message. So a stream's size limit
        // applies to what it stores.
        trace.ticket = [TICKET, format!("{:08x}", self.tickets).as_bytes()].concat();
        trace.stored_in = message.space;
        let header = redirected(message.header, Some(&trace.ticket));
        Some(if trace.is_dry_run { with_field(&header, ONLY, b"true") } else { header })
    }

    /// Ends the current trace. Returns it for publication, unless it waits for JetStream's report. Then the oldest
    /// may have to make room.
    pub(crate) fn end(&mut self, now: Time) -> Option<Trace> {
        let trace = *self.current.take()?;
        if trace.ticket.is_empty() {
            return Some(trace);
        }
        self.waiting.push_back(trace);
        self.next_overdue(now)
    }

    /// The next trace that waits no longer for JetStream.
    pub(crate) fn next_overdue(&mut self, now: Time) -> Option<Trace> {
        let is_full = self.waiting.len() > MAX_WAITING;
        self.waiting.pop_front_if(|trace| is_full || trace.began + MAX_WAIT <= now)
    }

    /// Takes JetStream's report. Returns the trace that has waited for it.
    pub(crate) fn complete(&mut self, space: Space, report: &Message<'_>) -> Option<Trace> {
        let is_meant = |trace: &Trace| trace.stored_in == space && trace.ticket == report.subject;
        let mut trace = self.waiting.remove(self.waiting.iter().position(is_meant)?)?;
        let report: Value = serde_json::from_slice(report.payload).unwrap_or_default();
        let events = report["events"].as_array().into_iter().flatten();
        trace.events.extend(events.filter(|event| event["type"] == "js").cloned());
        Some(trace)
    }
}
