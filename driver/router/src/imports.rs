//! Carries messages between accounts, through their [imports](crate::Sharing).
//!
//! A message crosses on the server where it is published, and then travels as a message of the other
//! account. Every server knows all subscriptions, so a route needs no frames for this.
//!
//! * A stream import carries what the exporter's own clients and JetStream publish, and only one step.
//! * A request may cross several service imports, but each only once.
//! * JetStream's API takes only the requests that their sender has made itself: no response, delivery or
//!   republished message crosses into it.

mod replies;
mod requests;
mod shadows;

use std::sync::Arc;

use jetwake::FilterTree;
use jetwake::sorted::SortedMap;

pub(crate) use self::replies::{
    PREFIX as REPLY_PREFIX, Replies, expire, forget_requests, note_lost_interest, redeem,
    reply_for_traces,
};
pub(crate) use self::requests::{INFO as REQUEST_INFO, Requester, is_for_jetstream, is_service};
use self::shadows::Shadows;
pub(crate) use self::shadows::{
    Links, are_congested, follow, originals_of, review_shadows, shadows_of,
};
use crate::Router;
use crate::accounts::Space;
use crate::forward::{Origin, is_delivery};
use crate::frame::{Audience, Routed};
use crate::mappings::{Mapped, Mappings};
use crate::protocol::Message;
use crate::sharing::{Grant, Sharing, SharingKind};
use crate::trace::{self, Crossing};

/// Maximum imports and reply subjects that one message passes.
const MAX_DEPTH: usize = 128;

/// An import between two spaces.
#[derive(Clone, Debug)]
struct Bridge {
    importer: Space,
    exporter: Space,
    grant: Arc<Grant>,
}

/// The part that one account has in the imports. Positions are those in [`Imports::bridges`].
#[derive(Debug, Default)]
struct Member {
    /// The streams that it imports.
    streams: Vec<usize>,
    /// The services that it imports, by their local filters.
    services: FilterTree<Vec<usize>>,
    /// Whether another account imports one of its streams.
    exports_streams: bool,
    mappings: Option<Arc<Mappings>>,
}

#[derive(Debug, Default)]
pub(crate) struct Imports {
    bridges: Vec<Bridge>,
    members: SortedMap<Space, Member>,
    shadows: Shadows,
    /// The service imports that the current message has passed, and the reply subjects as `usize::MAX`.
    path: Vec<usize>,
}

impl Imports {
    /// The memory that subscriptions cause here.
    pub(crate) fn bytes(&self) -> u64 {
        self.shadows.bytes()
    }

    pub(crate) fn mappings(&self, space: Space) -> Option<&Mappings> {
        self.members.get(&space)?.mappings.as_deref()
    }
}

impl Sharing {
    /// Replaces a router's imports and mappings. Requests that have crossed still get their responses.
    pub fn apply(&self, router: &mut Router) {
        let mut space = |name: &str| match name == self.system_account {
            true => Space::System,
            false => router.accounts.space_of(name),
        };
        let (mut bridges, mut members) = (Vec::new(), SortedMap::<_, Member>::new());
        for (name, mappings) in &self.mappings {
            members.entry(space(name)).or_default().mappings = Some(Arc::clone(mappings));
        }
        for (position, grant) in self.grants.iter().enumerate() {
            let (importer, exporter) = (space(&grant.importer), space(&grant.exporter));
            let Member { streams, services, .. } = members.entry(importer).or_default();
            if grant.kind == SharingKind::Stream {
                streams.push(position);
                members.entry(exporter).or_default().exports_streams = true;
            } else {
                let filter = grant.rename.local().as_bytes();
                let mut positions = services.remove(filter).unwrap_or_default();
                positions.push(position);
                services.insert(filter, positions);
            }
            bridges.push(Bridge { importer, exporter, grant: Arc::clone(grant) });
        }
        // Any server's JetStream may respond, so all must know the way back before the first request.
        for bridge in bridges.iter().filter(|bridge| bridge.grant.kind == SharingKind::Service) {
            replies::listen(router, bridge.exporter);
        }
        (router.imports.bridges, router.imports.members) = (bridges, members);
        shadows::rebuild(router);
        crate::leaves::refresh(router);
        router.sweep();
    }
}

/// The filters under which an account imports services or maps subjects.
pub(crate) fn entrances(router: &Router, space: Space) -> impl Iterator<Item = &str> {
    let is_own_service = move |bridge: &&Bridge| {
        bridge.importer == space && bridge.grant.kind == SharingKind::Service
    };
    let services = router.imports.bridges.iter().filter(is_own_service);
    let mapped = router.imports.mappings(space).into_iter().flat_map(Mappings::sources);
    services.map(|bridge| bridge.grant.rename.local()).chain(mapped)
}

/// Whether the current message has passed a service import, as a request or as a response.
pub(crate) fn has_crossed(router: &Router) -> bool {
    !router.imports.path.is_empty()
}

/// Applies an account's mappings to a subject.
#[inline]
pub(crate) fn map(router: &mut Router, space: Space, subject: &[u8]) -> Option<Mapped> {
    let mappings = router.imports.mappings(space);
    mappings
        .and_then(|mappings| mappings.select(subject, &router.identity.cluster, &mut router.random))
        .or_else(|| crate::leaves::with_default_domain(router, space, subject))
}

/// Passes a message that is published on this server to the other accounts that it concerns. Returns
/// whether it has a receiver there.
#[inline]
pub(crate) fn cross(router: &mut Router, requester: Requester<'_>, routed: &Routed<'_>) -> bool {
    are_used(router)
        && (export(router, requester.origin, routed) | pass_on(router, requester, routed))
}

/// Whether any message could cross.
#[inline]
pub(crate) fn are_used(router: &Router) -> bool {
    !router.imports.bridges.is_empty() || !router.replies.is_empty()
}

/// The part of [`cross`] that also applies to a message which has crossed already.
fn pass_on(router: &mut Router, requester: Requester<'_>, routed: &Routed<'_>) -> bool {
    router.imports.path.len() < MAX_DEPTH
        && (redeem(router, requester.origin, routed) | requests::send(router, requester, routed))
}

/// Gives a message to the importers of its stream that have a subscriber for it.
fn export(router: &mut Router, origin: Origin<'_>, routed: &Routed<'_>) -> bool {
    if !router.imports.members.get(&routed.space).is_some_and(|member| member.exports_streams) {
        return false;
    }
    let mut is_received = false;
    for position in shadows::imports_of(router, routed.space, routed.to) {
        let Bridge { importer: space, grant, .. } = router.imports.bridges[position].clone();
        let to = &grant.rename.to_local(routed.to);
        let crossing = Crossing::Stream { from: routed.space, into: space, to };
        let message = renamed(routed, to);
        is_received |=
            trace::across(router, crossing, grant.allow_trace, message, |router, message| {
                let is_storable = !requests::is_for_jetstream(to);
                offer(router, origin, &Routed { space, to, message, ..*routed }, is_storable)
            });
    }
    is_received
}

/// A message under another subject. A consumer's delivery keeps the one with which it is stored.
fn renamed<'a>(routed: &Routed<'a>, to: &'a [u8]) -> Message<'a> {
    Message {
        subject: if is_delivery(routed) { routed.message.subject } else { to },
        ..routed.message
    }
}

/// Forwards a message within the account that it has entered. `routed.audience` is the one that it had
/// before, and `is_storable` says whether the JetStream of this account may get it.
fn offer(router: &mut Router, origin: Origin<'_>, routed: &Routed<'_>, is_storable: bool) -> bool {
    let for_nodes = is_storable && router.accounts.has_jetstream(routed.space);
    if for_nodes && matches!(origin, Origin::Client(_)) {
        return router.forward(origin, &Routed { audience: Audience::All, ..*routed });
    }
    // A copy for clients alone counts as JetStream's output, for which a slow client causes a pause.
    router.forward(origin, &Routed { audience: Audience::Clients, ..*routed })
        | (for_nodes && router.forward(origin, &Routed { audience: Audience::Nodes, ..*routed }))
}
