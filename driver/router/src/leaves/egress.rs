//! Decides whether a leaf connection gets a message, and writes it. Upstream: `processMsgResults`.

use bytes::Bytes;
use jetwake::stream::header_field;
use serde_json::Value;

use super::border::without_gateway;
use super::interest::{ClusterId, Interest, Side};
use super::protocol::write_head;
use crate::accounts::Space;
use crate::connection::Peer;
use crate::forward::{Origin, is_delivery};
use crate::frame::{Audience, Leg, Routed};
use crate::protocol::{Message, with_field};
use crate::{Connection, ConnectionId, Router, imports};

/// The header with a server's place in a trace.
pub(super) const HOP: &str = "Nats-Trace-Hop";
const NO_TRACES: &str = "Not delivered because remote does not support message tracing";

/// The way that a message has come, as far as that limits where it may go.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Provenance {
    /// The cluster that has published it in this account.
    pub(crate) origin: ClusterId,
    /// The hubs that must not get it.
    hubs: Hubs,
    /// Whether it must take no route.
    pub(crate) is_confined: bool,
    /// Whether only the queue groups that its sender has named get it.
    pub(crate) has_queues: bool,
}

#[derive(Clone, Copy, Debug, Default)]
enum Hubs {
    #[default]
    None,
    /// This one, and those without a name, which may be the same.
    Like(ClusterId),
    All,
}

impl Provenance {
    #[inline]
    pub(crate) fn of(router: &Router, origin: &Origin<'_>, space: Space) -> Self {
        match (origin, &router.leaves.ingress) {
            // The publisher's server has its own connections to the hubs.
            (Origin::Route(_, order), _) => {
                let hubs = if order.leg == Leg::Back { Hubs::None } else { Hubs::All };
                Self { origin: order.origin, hubs, ..Self::default() }
            }
            (Origin::Client(_), Some(ingress)) => {
                let is_request = imports::has_crossed(router);
                let has_crossed = is_request || space != ingress.space;
                // Imports on both sides could otherwise pass it back and forth.
                let hubs = match (has_crossed && ingress.is_from_hub, ingress.is_named) {
                    (false, _) => Hubs::None,
                    (true, true) => Hubs::Like(ingress.origin),
                    (true, false) => Hubs::All,
                };
                Self {
                    origin: if has_crossed { ClusterId::default() } else { ingress.origin },
                    hubs,
                    is_confined: ingress.is_confined,
                    has_queues: !is_request,
                }
            }
            _ => Self::default(),
        }
    }
}

/// The local connection behind an interest, if it may get a message for this queue group.
pub(crate) fn may_take<'a>(
    router: &'a Router,
    interest: &Interest,
    routed: &Routed<'_>,
    queue: &[u8],
    provenance: Provenance,
) -> Option<&'a Connection> {
    let connection = router.connection(interest.via).filter(|found| found.closed.is_none())?;
    let (policy, leaf) = (connection.client()?.policy.as_ref()?, connection.leaf()?);
    let is_barred_hub = interest.side == Side::Hub
        && match provenance.hubs {
            Hubs::None => false,
            Hubs::Like(origin) => origin == leaf.origin || leaf.cluster.is_empty(),
            Hubs::All => true,
        };
    let subject = without_gateway(routed.to);
    let may_go = routed.audience != Audience::Nodes
        && interest.origin != provenance.origin
        && !is_barred_hub
        && policy.allows_delivery(subject, queue)
        && leaf.border.releases(subject, queue);
    may_go.then_some(connection)
}

/// A request's header with this account as that of its sender, if it names another. Each side knows the
/// account under its own name.
pub(super) fn with_account(request: &Message<'_>, account: &str) -> Option<Vec<u8>> {
    if request.header.is_empty() || request.reply.is_empty() || account.is_empty() {
        return None;
    }
    let field = header_field(request.header, imports::REQUEST_INFO)?;
    let mut info = serde_json::from_slice::<Value>(field).ok().filter(Value::is_object)?;
    (info["acc"] != account).then(|| {
        info["acc"] = account.into();
        with_field(request.header, imports::REQUEST_INFO, info.to_string().as_bytes())
    })
}

/// The header for the other side, if that differs from the message's own. An error is the reason why the
/// message stays here.
fn header_for(
    router: &mut Router,
    id: ConnectionId,
    message: &Message<'_>,
) -> Result<Option<Vec<u8>>, ()> {
    let (connection, is_dry_run) = (&router.connections[id.0], router.traces.is_dry_run());
    let (client, leaf) = connection.client().zip(connection.leaf()).ok_or(())?;
    let mut header = with_account(message, &leaf.account);
    if let Some(trace) = &mut router.traces.current {
        if leaf.has_traces && client.connect.headers {
            let hop = trace.add_route(connection);
            let own = header.as_deref().unwrap_or(message.header);
            header = Some(with_field(own, HOP, hop.as_bytes()));
        } else if is_dry_run {
            trace.add_refusal(connection, NO_TRACES);
            return Err(());
        }
    }
    Ok(if client.connect.headers { header } else { Some(Vec::new()) })
}

/// Writes a message to a leaf connection. `shared` is its payload, if that is not to be copied.
pub(crate) fn send(
    router: &mut Router,
    id: ConnectionId,
    routed: &Routed<'_>,
    queues: &[u8],
    shared: Option<&Bytes>,
) {
    let Routed { to, message, space, .. } = *routed;
    let header =
        if message.header.is_empty() { Ok(None) } else { header_for(router, id, &message) };
    let Ok(header) = header else { return };
    // The other side finds a delivery's stored subject behind its ack subject.
    let is_acked = is_delivery(routed) && !message.reply.is_empty();
    let reply = is_acked.then(|| [message.reply, b"@", message.subject].concat());
    let wire = Message {
        subject: to,
        reply: reply.as_deref().unwrap_or(message.reply),
        header: header.as_deref().unwrap_or(message.header),
        payload: message.payload,
    };
    let connection = &mut router.connections[id.0];
    let (Peer::Client(client), None) = (&mut connection.peer, connection.closed) else { return };
    // The other side would end the connection, and with it the other messages.
    if let Some(most) = client.leaf.as_ref().and_then(|leaf| leaf.max_message)
        && wire.size() > most
    {
        let (size, subject) = (wire.size(), crate::client::quoted(to));
        let text = || {
            format!(
                "a message of {size} bytes to {subject} exceeds the other side's limit, {most}: raise max_payload there"
            )
        };
        return router.note_denial(id, text);
    }
    if let Some(policy) = &client.policy {
        client.responses.allow(policy, router.now, message.reply);
    }
    let output = &mut connection.output;
    write_head(output.buffer(), &wire, queues);
    match shared {
        Some(payload) => output.share(&mut router.memory.payloads, payload),
        None => output.buffer().extend_from_slice(wire.payload),
    }
    router.accounts.usage_mut(space).to_leaves.add(wire.size());
    router.count_sent(id, wire.size());
    router.write(id, |out| out.extend_from_slice(b"\r\n"));
}

/// Sends the router's own response to a leaf connection, if it has a subscriber for that.
pub(crate) fn answer(router: &mut Router, id: ConnectionId, response: &Routed<'_>) {
    let mut matched = Vec::new();
    router.table.matching(response.space, response.to, &mut matched);
    let entries = matched.iter().map(|entry| &router.table.entries[*entry]);
    let mut interests =
        entries.filter(|entry| entry.key.queue.is_empty()).flat_map(|entry| &entry.leaves);
    let takes = |interest: &Interest| {
        interest.via == id
            && may_take(router, interest, response, b"", Provenance::default()).is_some()
    };
    if interests.any(takes) {
        let trace = router.traces.current.take();
        send(router, id, response, b"", None);
        router.traces.current = trace;
    }
}

/// See [`Leafnodes::ask_nats_hubs`](super::Leafnodes::ask_nats_hubs).
pub(super) fn ask_nats_hubs(router: &mut Router, message: Message<'_>, queue: &str) -> usize {
    let branch = router.leaves.branches.get(&Space::System);
    let connections = branch.into_iter().flat_map(|branch| branch.connections.iter().copied());
    let hubs = connections.filter_map(|id| {
        let leaf = router.connections[id.0].leaf().filter(|leaf| leaf.is_spoke)?;
        leaf.border.releases(message.subject, b"").then_some((id, leaf.is_jetwake))
    });
    let hubs = Vec::from_iter(hubs);
    let routed =
        Routed { space: Space::System, to: message.subject, audience: Audience::Clients, message };
    for (id, _) in hubs.iter().filter(|(_, is_jetwake)| !is_jetwake) {
        send(router, *id, &routed, format!("{queue} ").as_bytes(), None);
    }
    hubs.len()
}
