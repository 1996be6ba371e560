//! Passes a request to the accounts that export its subject as a service.
//!
//! Upstream: `processServiceImport` in `client.go`.

use jetwake::subject::{AFTER_PUBLISHES, needs_operator};
use serde_json::{Value, json};

use super::replies::{self, Terms};
use super::{Bridge, map, offer, pass_on, renamed};
use crate::access::Rules;
use crate::accounts::Space;
use crate::forward::Origin;
use crate::frame::{Audience, Routed};
use crate::gets::is_get;
use crate::mappings::Mapped;
use crate::protocol::{Message, with_field};
use crate::publish::{self, API, RESTORE};
use crate::pulls::NEXT;
use crate::sharing::{Grant, SharingKind};
use crate::trace::{self, Crossing};
use crate::{ConnectionId, Router};

const INFO: &str = "Nats-Request-Info";
/// The end of a fast batch's reply subject, which JetStream must read.
const FAST_BATCH: &[u8] = b".$FI";

/// The sender of a message that may cross.
#[derive(Clone, Copy)]
pub(crate) struct Requester<'a> {
    pub(crate) origin: Origin<'a>,
    client: Option<ConnectionId>,
    /// Whether another has chosen the subject, as for a response or a republished message.
    is_on_behalf: bool,
    /// The sender's account, and whether it shares its details, once the message has crossed.
    first: Option<(Space, bool)>,
}

impl<'a> Requester<'a> {
    /// A client. It `responds` if only its permission for responses allows the subject.
    pub(crate) const fn client(origin: Origin<'a>, id: ConnectionId, responds: bool) -> Self {
        Self { origin, client: Some(id), is_on_behalf: responds, first: None }
    }

    /// JetStream or the router. Their own requests are those of mirrors and sources, which have a reply
    /// subject, and the acks of those.
    pub(crate) fn server(origin: Origin<'a>, routed: &Routed<'_>) -> Self {
        let Routed { to, message: Message { reply, .. }, .. } = *routed;
        let is_request = !reply.is_empty() && !reply.starts_with(b"$JS.");
        let is_ack = to.starts_with(b"$JS.ACK.") || to.starts_with(b"$JS.FC.");
        Self { origin, client: None, is_on_behalf: !is_request && !is_ack, first: None }
    }

    pub(super) const fn on_behalf(origin: Origin<'a>) -> Self {
        Self { origin, client: None, is_on_behalf: true, first: None }
    }
}

/// Whether a message to this subject would direct JetStream. Upstream: `jsReservedKind`.
pub(super) fn is_for_jetstream(subject: &[u8]) -> bool {
    let Some(rest) = subject.strip_prefix(b"$JS.") else { return false };
    let mut tokens = rest.split(|byte| *byte == b'.');
    matches!(tokens.next(), Some(b"API" | b"ACK" | b"FC" | b"SNAPSHOT"))
        || tokens.next() == Some(b"API")
}

fn matching(router: &Router, importer: Space, subject: &[u8]) -> Vec<usize> {
    let mut found = Vec::new();
    if let Some(member) = router.imports.members.get(&importer) {
        member.services.matching(subject, &mut |positions| found.extend(positions));
    }
    found
}

/// Whether an account imports a service under this subject.
pub(crate) fn is_service(router: &Router, importer: Space, subject: &[u8]) -> bool {
    !matching(router, importer, subject).is_empty()
}

/// The subjects to which an importer can publish in another account, as the rules of a user there.
fn reach(router: &Router, importer: Space, exporter: Space) -> Rules {
    let is_meant = |bridge: &&Bridge| {
        (bridge.importer, bridge.exporter, bridge.grant.kind)
            == (importer, exporter, SharingKind::Service)
    };
    let services = router.imports.bridges.iter().filter(is_meant);
    let allow = services.map(|bridge| bridge.grant.rename.remote().into()).collect();
    Rules { allow: Some(allow), deny: Vec::new() }
}

/// Sends a message through each service import that matches it. Returns whether it has a receiver.
pub(super) fn send(router: &mut Router, requester: Requester<'_>, routed: &Routed<'_>) -> bool {
    let mut is_received = false;
    for position in matching(router, routed.space, routed.to) {
        if !router.imports.path.contains(&position) {
            let bridge = router.imports.bridges[position].clone();
            router.imports.path.push(position);
            is_received |= send_through(router, &bridge, requester, routed);
            router.imports.path.pop();
        }
    }
    is_received
}

fn send_through(
    router: &mut Router,
    Bridge { importer, exporter, grant }: &Bridge,
    mut requester: Requester<'_>,
    routed: &Routed<'_>,
) -> bool {
    let exported = grant.rename.to_remote(routed.to);
    let to = &match map(router, *exporter, &exported) {
        Some(Mapped::To(mapped)) => mapped,
        Some(Mapped::Dropped) => return false,
        None => router.without_domain(&exported).unwrap_or(exported),
    };
    if requester.is_on_behalf && is_for_jetstream(to) {
        return false;
    }
    let Grant { share, response_type, response_threshold: threshold, allow_trace, .. } = **grant;
    let info = describe(router, &requester, routed, share).to_string();
    requester.first.get_or_insert((*importer, share));
    let header = &with_field(routed.message.header, INFO, info.as_bytes());
    let puller = requester.client.filter(|_| to.starts_with(NEXT));
    let terms = Terms { threshold, puller, ..Terms::new(*importer, *exporter, response_type) };
    let own_reply = replies::open(router, routed.message.reply, terms);
    let reply = own_reply.as_deref().unwrap_or(routed.message.reply);
    let message = Message { reply, header, ..renamed(routed, to) };
    let crossing = Crossing::Service { from: *importer, into: *exporter, subject: routed.to, to };
    let is_received = trace::across(router, crossing, allow_trace, message, |router, message| {
        let request = Routed { space: *exporter, to, message, ..*routed };
        deliver(router, *importer, &requester, &request) | pass_on(router, requester, &request)
    });
    if let Some(subject) = own_reply.filter(|_| !is_received || router.traces.is_dry_run()) {
        replies::withdraw(router, &subject);
    }
    is_received
}

/// The header's description of a request's sender. Upstream: `ClientInfo` in `events.go`.
fn describe(router: &Router, requester: &Requester<'_>, routed: &Routed<'_>, share: bool) -> Value {
    let (account, share) = requester.first.unwrap_or((routed.space, share));
    let mut info = match requester.client.filter(|_| share) {
        Some(id) => router.describe_client(id),
        None => json!({}),
    };
    info["acc"] = router.accounts.public_name(account).into();
    if requester.first.is_some() {
        info["svc"] = router.accounts.public_name(routed.space).into();
    }
    let original = router.replies.original(routed.message.reply);
    let reply = original.as_deref().unwrap_or(routed.message.reply);
    if reply.ends_with(FAST_BATCH) {
        info["reply"] = String::from_utf8_lossy(reply).into();
    }
    info
}

/// Gives a request to the exporter's subscribers. Its JetStream treats the importer as an application that
/// may publish only to the imported subjects.
fn deliver(
    router: &mut Router,
    importer: Space,
    requester: &Requester<'_>,
    request: &Routed<'_>,
) -> bool {
    let (origin, Routed { space, to, message, .. }) = (requester.origin, *request);
    if !is_for_jetstream(to) {
        return offer(router, origin, request, true);
    }
    let is_received = offer(router, origin, request, false);
    if needs_operator(to) {
        return is_received;
    }
    if !router.accounts.has_jetstream(space) {
        let is_disabled =
            router.identity.jetstream && to.starts_with(API) && !is_service(router, space, to);
        return is_disabled && respond(router, request, publish::NO_JETSTREAM) || is_received;
    }
    if let Some(denied) = publish::denied_dead_letter(&message, |subject| {
        let allowed = reach(router, importer, space).allow.unwrap_or_default();
        allowed.iter().any(|filter| jetwake::subject::matches(filter.as_bytes(), subject))
    }) {
        return respond(router, request, publish::refuse_dead_letter(&denied).as_bytes());
    }
    let has_published =
        |id| router.connection(id).and_then(|it| it.client()).is_some_and(|it| it.has_published);
    let header = if to.starts_with(RESTORE) {
        Some(publish::with_rules(message.header, &reach(router, importer, space)))
    } else if is_get(to) && requester.client.is_some_and(has_published) {
        Some(with_field(message.header, AFTER_PUBLISHES, b"1"))
    } else {
        None
    };
    // JetStream audits a request when it responds.
    let is_unheard = message.reply.is_empty() && to.starts_with(API) && !to.starts_with(NEXT);
    let unheard = is_unheard.then(|| router.tickets.unique(&router.identity));
    let message = Message {
        header: header.as_deref().unwrap_or(message.header),
        reply: unheard.as_deref().unwrap_or(message.reply),
        ..message
    };
    router.forward(origin, &Routed { audience: Audience::Nodes, message, ..*request })
        || is_received
}

/// Sends the router's own response to a request that has crossed.
fn respond(router: &mut Router, request: &Routed<'_>, payload: &[u8]) -> bool {
    let to = request.message.reply;
    let message = Message { subject: to, payload, ..Message::default() };
    replies::redeem(router, Origin::Node(None), &Routed { to, message, ..*request });
    true
}
