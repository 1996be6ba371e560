//! Passes a request to the accounts that export its subject as a service.
//!
//! Upstream: `processServiceImport` in `client.go`.

use jetwake::subject::{AFTER_PUBLISHES, collide, is_subset, needs_operator};
use serde_json::{Value, json};

use super::replies::{self, Terms};
use super::{Bridge, map, offer, pass_on, renamed};
use crate::access::Rules;
use crate::accounts::Space;
use crate::forward::Origin;
use crate::frame::{Audience, Routed};
use crate::gets::is_get;
use crate::mappings::Mapped;
use crate::operator::take_imported_request;
use crate::protocol::{Message, with_field};
use crate::publish::{self, API, RESTORE};
use crate::pulls::NEXT;
use crate::sharing::{Grant, SharingKind};
use crate::trace::{self, Crossing};
use crate::{ConnectionId, Router};

pub(crate) const INFO: &str = "Nats-Request-Info";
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
    pub(crate) fn client(origin: Origin<'a>, id: ConnectionId, to: &[u8], responds: bool) -> Self {
        Self { origin, client: Some(id), is_on_behalf: responds && !is_ack(to), first: None }
    }

    /// JetStream or the router. Their own requests are those of mirrors and sources, which have a reply
    /// subject, and the acks of those.
    pub(crate) fn server(origin: Origin<'a>, routed: &Routed<'_>) -> Self {
        let Routed { to, message: Message { reply, .. }, .. } = *routed;
        let is_request = !reply.is_empty() && !reply.starts_with(b"$JS.");
        Self { origin, client: None, is_on_behalf: !is_request && !is_ack(to), first: None }
    }

    pub(crate) const fn on_behalf(origin: Origin<'a>) -> Self {
        Self { origin, client: None, is_on_behalf: true, first: None }
    }
}

/// Whether only JetStream can have named this as a reply subject.
fn is_ack(subject: &[u8]) -> bool {
    subject.starts_with(b"$JS.ACK.") || subject.starts_with(b"$JS.FC.")
}

/// Whether a message to this subject would direct JetStream. Upstream: `jsReservedKind`.
pub(crate) fn is_for_jetstream(subject: &[u8]) -> bool {
    let Some(rest) = subject.strip_prefix(b"$JS.") else { return false };
    let mut tokens = rest.split(|byte| *byte == b'.');
    matches!(tokens.next(), Some(b"API" | b"ACK" | b"FC" | b"SNAPSHOT"))
        || tokens.next() == Some(b"API")
}

/// Whether a request asks a consumer for messages, under any prefix that a further import may replace.
fn is_pull(subject: &[u8], payload: &[u8]) -> bool {
    memchr::memmem::find(subject, b".CONSUMER.MSG.NEXT.").is_some()
        || subject.starts_with(b"$JS.ACK.") && payload.starts_with(b"+NXT")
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

/// Whether rules allow every subject of a filter.
fn allow_all_of(Rules { allow, deny }: &Rules, filter: &[u8]) -> bool {
    allow.as_ref().is_none_or(|allow| allow.iter().any(|it| is_subset(filter, it.as_bytes())))
        && !deny.iter().any(|it| collide(filter, it.as_bytes()))
}

/// The services of an account to which a requester can publish directly, as the rules of a user there.
fn reach(router: &Router, requester: &Requester<'_>, exporter: Space) -> Rules {
    let importer = requester.first.map(|(account, _)| account);
    let user = requester.client.and_then(|id| router.connection(id)?.client()?.user());
    let is_meant = |bridge: &&Bridge| {
        let local = bridge.grant.rename.local().as_bytes();
        (Some(bridge.importer), bridge.exporter, bridge.grant.kind)
            == (importer, exporter, SharingKind::Service)
            && user.is_none_or(|user| allow_all_of(&user.permissions.publish, local))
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
    let puller = requester.client.filter(|_| is_pull(to, routed.message.payload));
    let terms = Terms { threshold, puller, ..Terms::new(*importer, *exporter, response_type) };
    let own_reply = replies::open(router, routed.message.reply, terms);
    let reply = own_reply.as_deref().unwrap_or(routed.message.reply);
    let message = Message { reply, header, ..renamed(routed, to) };
    let crossing = Crossing::Service { from: *importer, into: *exporter, subject: routed.to, to };
    let is_received = trace::across(router, crossing, allow_trace, message, |router, message| {
        let request = Routed { space: *exporter, to, message, ..*routed };
        deliver(router, &requester, &request, routed.message.header)
            | pass_on(router, requester, &request)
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
/// may publish only to the imported subjects. `published` is the header before the request crossed.
fn deliver(
    router: &mut Router,
    requester: &Requester<'_>,
    request: &Routed<'_>,
    published: &[u8],
) -> bool {
    let (origin, Routed { space, to, message, .. }) = (requester.origin, *request);
    if space == Space::System && !requester.is_on_behalf && take_imported_request(router, &message)
    {
        return true;
    }
    if !is_for_jetstream(to) {
        return offer_with_plain_copy(router, origin, request, published);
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
        let allowed = reach(router, requester, space).allow.unwrap_or_default();
        allowed.iter().any(|filter| jetwake::subject::matches(filter.as_bytes(), subject))
    }) {
        return respond(router, request, publish::refuse_dead_letter(&denied).as_bytes());
    }
    let has_published =
        |id| router.connection(id).and_then(|it| it.client()).is_some_and(|it| it.has_published);
    let header = if to.starts_with(RESTORE) {
        Some(publish::with_rules(message.header, &reach(router, requester, space)))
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

/// Gives the streams a copy without the sender's description, which would count against their size limits.
fn offer_with_plain_copy(
    router: &mut Router,
    origin: Origin<'_>,
    request: &Routed<'_>,
    published: &[u8],
) -> bool {
    let original = router.replies.original(request.message.reply);
    let needs_description = original.is_some_and(|reply| reply.ends_with(FAST_BATCH));
    // A trace has rewritten the header, and a header of the sender's own may hold a forged description.
    if needs_description
        || router.traces.current.is_some()
        || memchr::memmem::find(published, INFO.as_bytes()).is_some()
        || !router.accounts.has_jetstream(request.space)
    {
        return offer(router, origin, request, true);
    }
    let message = Message { header: published, ..request.message };
    offer(router, origin, request, false)
        | router.forward(origin, &Routed { audience: Audience::Nodes, message, ..*request })
}

/// Sends the router's own response to a request that has crossed.
fn respond(router: &mut Router, request: &Routed<'_>, payload: &[u8]) -> bool {
    let to = request.message.reply;
    let message = Message { subject: to, payload, ..Message::default() };
    replies::redeem(router, Origin::Node(None), &Routed { to, message, ..*request });
    true
}
