//! A message from a leaf connection. Upstream: `processInboundLeafMsg`.
//!
//! It takes a client's way through mappings, imports and JetStream. The permissions apply to the subject on
//! the wire, because the other side checks that too.

use jetwake::subject::{TICKET, is_valid_publish};

use super::border::without_gateway;
use super::egress::{HOP, with_account};
use super::interest::ClusterId;
use super::{leaf_mut, protocol, refusals};
use crate::accounts::Space;
use crate::client::{SYSTEM_QUEUE, quoted};
use crate::forward::Origin;
use crate::frame::{Audience, Routed};
use crate::imports::{self, Requester};
use crate::mappings::Mapped;
use crate::protocol::Message;
use crate::publish::{self, has_empty_token};
use crate::trace::TraceOptions;
use crate::{ConnectionId, Router};

const ACK: &[u8] = b"$JS.ACK.";
/// The tokens of an ack subject that hold names, and so may contain `@` themselves.
const ACK_NAMES: usize = 8;

/// The message that is being forwarded for a leaf connection.
#[derive(Debug)]
pub(super) struct Ingress {
    pub(super) space: Space,
    pub(super) origin: ClusterId,
    /// Whether it comes from a hub, and whether that has named its cluster.
    pub(super) is_from_hub: bool,
    pub(super) is_named: bool,
    pub(super) is_confined: bool,
    /// The queue groups that get it, or `None` for all.
    pub(super) queues: Option<Vec<u8>>,
}

/// Splits the reply subject of a consumer's delivery into the ack subject and the stored subject.
fn split_delivery(reply: &[u8]) -> Option<(&[u8], &[u8])> {
    let reply = Some(without_gateway(reply)).filter(|reply| reply.starts_with(ACK))?;
    let tail = reply.splitn(ACK_NAMES + 1, |byte| *byte == b'.').nth(ACK_NAMES)?;
    let at = reply.len() - tail.len() + memchr::memchr(b'@', tail)?;
    Some((&reply[..at], &reply[at + 1..])).filter(|(_, subject)| !subject.is_empty())
}

/// Whether the other side may send to a subject. If its user may not, the connection ends.
fn may_send(router: &mut Router, id: ConnectionId, wire_subject: &[u8]) -> bool {
    let (now, subject) = (router.now, without_gateway(wire_subject));
    let client = router.client_mut(id);
    let (Some(policy), Some(leaf)) = (&client.policy, &client.leaf) else { return false };
    if subject.starts_with(imports::REPLY_PREFIX) {
        return true;
    }
    if policy.allows_publish(subject) || client.responses.take(now, wire_subject) {
        return leaf.border.admits(subject);
    }
    let error = format!("Permissions Violation for Publish to {}", quoted(subject));
    refusals::refuse_violation(router, id, error);
    false
}

/// Whether a response to this subject would be a request that the other side could not send itself.
fn is_forbidden_reply(router: &Router, id: ConnectionId, reply: &[u8]) -> bool {
    let connection = &router.connections[id.0];
    let Some((client, leaf)) = connection.client().zip(connection.leaf()) else { return true };
    if reply.is_empty() || reply.starts_with(b"_INBOX.") {
        return false;
    }
    let is_reserved = [publish::API, b"$SYS.REQ.", TICKET].iter().any(|own| reply.starts_with(own))
        || router.without_domain(reply).is_some();
    let may_send = leaf.border.admits(reply)
        && client.policy.as_ref().is_some_and(|policy| policy.allows_publish(reply));
    // An ack subject may be that of a local consumer with the same name. No response to it is an ack.
    is_reserved
        || !may_send
            && !reply.starts_with(ACK)
            && (router.table.reaches_node(client.space, reply)
                || imports::is_service(router, client.space, reply))
}

pub(super) fn receive(router: &mut Router, id: ConnectionId, message: Message<'_>, queues: &[u8]) {
    router.count_received(id, message.size());
    let space = router.client_mut(id).space;
    router.accounts.usage_mut(space).from_leaves.add(message.size());
    if !may_send(router, id, message.subject) {
        return;
    }
    if is_forbidden_reply(router, id, message.reply) {
        let text =
            || format!("Permissions Violation for Publish with Reply of {}", quoted(message.reply));
        return router.note_denial(id, text);
    }
    let header = with_account(&message, router.accounts.public_name(space));
    let message = Message { header: header.as_deref().unwrap_or(message.header), ..message };
    if !begin_trace(router, id, space, &message) {
        return;
    }
    let mapped = imports::map(router, space, message.subject);
    let local = router.without_domain(message.subject).filter(|_| mapped.is_none());
    let to = match &mapped {
        Some(Mapped::To(subject)) => Some(&subject[..]),
        Some(Mapped::Dropped) => None,
        None => Some(local.as_deref().unwrap_or(message.subject)),
    };
    if let Some(trace) = router.traces.current.as_mut().filter(|_| mapped.is_some()) {
        trace.add_mapping(to.unwrap_or_default());
    }
    if let Some(to) = to {
        let leaf = leaf_mut(router, id);
        // The other side has chosen this server for the whole cluster.
        let is_only_copy =
            local.is_some() && protocol::words(queues).any(|queue| queue == SYSTEM_QUEUE);
        // The other side knows only the source of a mapping, and so none of the queue groups behind it.
        let is_for_all_queues = mapped.is_some() && queues.is_empty();
        router.leaves.ingress = Some(Ingress {
            space,
            origin: leaf.origin,
            is_from_hub: leaf.is_spoke,
            is_named: !leaf.cluster.is_empty(),
            is_confined: leaf.is_spoke && !is_only_copy,
            queues: (!is_for_all_queues).then(|| queues.into()),
        });
        dispatch(router, id, Message { subject: to, ..message });
        router.leaves.ingress = None;
    }
    router.end_trace();
}

/// Continues the message's trace, if it has one. Returns whether the message may go on.
fn begin_trace(router: &mut Router, id: ConnectionId, space: Space, message: &Message<'_>) -> bool {
    let Some(options) = TraceOptions::of(message.header) else { return true };
    if !is_valid_publish(options.destination) {
        return !options.is_dry_run;
    }
    if !router.may_name(id, options.destination) {
        let text =
            || format!("Permissions Violation for Publish to {}", quoted(options.destination));
        router.note_denial(id, text);
        return false;
    }
    let hop = jetwake::stream::header_field(message.header, HOP).unwrap_or_default();
    router.begin_trace(id, space, message, hop.trim_ascii());
    true
}

fn dispatch(router: &mut Router, id: ConnectionId, message: Message<'_>) {
    let to = message.subject;
    let delivery = split_delivery(message.reply).filter(|_| !imports::is_for_jetstream(to));
    let Some((reply, subject)) = delivery else {
        if publish::allows_dead_letters(router, id, &message) {
            router.publish(id, message);
        }
        return;
    };
    if has_empty_token(to) {
        return;
    }
    let (origin, space) =
        (Origin::Client(router.connections[id.0].number), router.client_mut(id).space);
    let audience =
        if router.accounts.has_jetstream(space) { Audience::All } else { Audience::Clients };
    let routed = Routed { space, to, audience, message: Message { subject, reply, ..message } };
    router.forward(origin, &routed);
    imports::cross(router, Requester::on_behalf(origin), &routed);
}
