//! A message whose sender has the right to send it.
//!
//! Invariant: outside the gate, nothing changes the account or the subjects of such a message, and its audience
//! can only shrink.

use bytes::Bytes;

use crate::ConnectionId;
use crate::accounts::Space;
use crate::connection::ConnectionKey;
use crate::envelope::{Audience, Envelope, RoutingSubject};
use crate::frame::{Leg, Order};
use crate::imports::{Bridge, Passage};
use crate::leaves::{ClusterId, words};
use crate::replies::OpenRequest;
use crate::subjects::without_gateway;

/// The neighbour from which the router has a message.
#[derive(Clone, Copy)]
pub(crate) enum Origin<'a> {
    /// A local client or leaf connection.
    Connection {
        key: ConnectionKey,
        has_echo: bool,
    },
    /// The node or the router, with the payload if clients may share it in place of a copy.
    Server(Option<&'a Bytes>),
    Route(ConnectionId, &'a Order<'a>),
    /// The router has held the message.
    Held,
}

impl Origin<'_> {
    pub(crate) const fn leg(&self) -> Option<Leg> {
        if let Self::Route(_, order) = self { Some(order.leg) } else { None }
    }

    pub(crate) const fn connection(&self) -> Option<ConnectionKey> {
        if let Self::Connection { key, .. } = self { Some(*key) } else { None }
    }

    /// The number of the local connection that must not get the message, or zero.
    #[inline]
    pub(crate) fn publisher_without_echo(&self) -> u64 {
        match self {
            Self::Connection { key, has_echo: false } => key.number,
            Self::Route(_, order) if order.leg == Leg::Back => order.numbers().next().unwrap_or(0),
            _ => 0,
        }
    }

    /// The numbers of the routes that have returned the message.
    pub(crate) fn routes_taken(&self) -> impl Iterator<Item = u64> {
        let returned = match self {
            Self::Route(_, order) if order.leg == Leg::Back => Some(order.numbers()),
            _ => None,
        };
        returned.into_iter().flatten().skip(1)
    }
}

/// The way that a message has come over leaf connections, as far as that limits where it may go.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Provenance<'a> {
    /// The cluster that has published it in this account.
    pub(super) cluster: ClusterId,
    /// Whether an isolated leaf connection must not get it. Upstream: `isIsolatedLeafDelivery`.
    pub(super) is_from_leaf: bool,
    /// Whether it comes from another account, on this server or an earlier one.
    pub(super) is_imported: bool,
    pub(super) barred_hubs: BarredHubs,
    /// Those that are barred in another account. Imports on both sides could otherwise pass it back and forth.
    pub(super) barred_after_import: BarredHubs,
    /// Whether it must take no route.
    pub(super) is_confined: bool,
    /// The queue groups that get it, unless all do. Its sender has served the others.
    pub(super) queues: Option<&'a [u8]>,
}

/// The hubs that must not get a message.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum BarredHubs {
    #[default]
    None,
    /// This one, and those without a name, which may be the same.
    Like(ClusterId),
    All,
}

impl Provenance<'_> {
    /// In another account, a cluster may get its own message back. A request or response is this server's there.
    pub(super) fn after_import(self, is_stream: bool) -> Self {
        Self {
            cluster: ClusterId::default(),
            is_from_leaf: self.is_from_leaf && is_stream,
            is_imported: true,
            barred_hubs: self.barred_after_import,
            queues: self.queues.filter(|_| is_stream),
            ..self
        }
    }
}

/// A message's step from one account into another.
#[derive(Clone, Copy)]
pub(super) struct Step<'a> {
    pub(super) from: &'a Cleared<'a>,
    pub(super) way: Way<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum Way<'a> {
    Import(&'a Bridge),
    /// Back along the passage of a request.
    Response(&'a OpenRequest),
}

impl Step<'_> {
    pub(super) fn passage(&self) -> Passage {
        match self.way {
            Way::Import(bridge) => Passage::new(bridge, self.from.envelope.to),
            Way::Response(request) => request.passage.clone(),
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Cleared<'a> {
    pub(super) envelope: Envelope<'a>,
    pub(super) origin: Origin<'a>,
    pub(super) provenance: Provenance<'a>,
    /// The connection that has chosen the subject, and has described itself to JetStream.
    pub(super) requester: Option<ConnectionId>,
    /// Whether another than the sender has chosen the subject, as for a response or a republished message.
    pub(super) is_on_behalf: bool,
    /// Whether it is a request or response of an auth callout.
    pub(super) is_confidential: bool,
    /// The last step between accounts.
    pub(super) step: Option<Step<'a>>,
}

impl<'a> Cleared<'a> {
    #[inline(always)]
    pub(super) fn new(envelope: Envelope<'a>, origin: Origin<'a>) -> Self {
        Self {
            envelope,
            origin,
            provenance: Provenance::default(),
            requester: None,
            is_on_behalf: true,
            is_confidential: false,
            step: None,
        }
    }

    pub(crate) const fn envelope(&self) -> &Envelope<'a> {
        &self.envelope
    }

    pub(crate) const fn origin(&self) -> Origin<'a> {
        self.origin
    }

    pub(crate) const fn requester(&self) -> Option<ConnectionId> {
        self.requester
    }

    pub(crate) const fn is_on_behalf(&self) -> bool {
        self.is_on_behalf
    }

    /// Whether each server of the cluster has its own copy.
    pub(crate) const fn is_confined(&self) -> bool {
        self.provenance.is_confined
    }

    pub(crate) fn is_for_queue(&self, name: &[u8]) -> bool {
        self.provenance.queues.is_none_or(|queues| words(queues).any(|queue| queue == name))
    }

    /// What another server must know to decide about the message.
    pub(crate) fn order(&self, leg: Leg) -> Order<'static> {
        Order {
            origin: self.provenance.cluster,
            is_from_leaf: self.provenance.is_from_leaf,
            is_imported: self.provenance.is_imported,
            is_confidential: self.is_confidential,
            ..Order::new(leg)
        }
    }

    pub(crate) const fn for_clients(mut self) -> Option<Self> {
        if let Audience::Nodes = self.envelope.audience {
            return None;
        }
        self.envelope.audience = Audience::Clients;
        Some(self)
    }

    pub(crate) const fn for_nodes(mut self) -> Option<Self> {
        if let Audience::Clients = self.envelope.audience {
            return None;
        }
        self.envelope.audience = Audience::Nodes;
        Some(self)
    }

    pub(crate) const fn with_header(mut self, header: &'a [u8]) -> Self {
        self.envelope.header = header;
        self
    }

    /// Replaces the reply subject with one that this server has made.
    pub(crate) const fn with_reply(mut self, reply: &'a [u8]) -> Self {
        self.envelope.reply = reply;
        self
    }

    /// Gives the subject a gateway's prefix, unless that would change where the gateway delivers it.
    pub(crate) fn through_gateway(mut self, prefixed: &'a [u8]) -> Self {
        if without_gateway(prefixed) == self.envelope.to.0 {
            self.envelope = self.envelope.moved(self.envelope.space, RoutingSubject(prefixed));
        }
        self
    }

    /// The steps between accounts, from the last one back.
    pub(super) fn steps(&self) -> impl Iterator<Item = Step<'a>> {
        std::iter::successors(self.step, |step| step.from.step)
    }

    pub(super) fn has_passed(&self, bridge: &Bridge) -> bool {
        self.steps().any(|step| matches!(step.way, Way::Import(passed) if passed.is(bridge)))
    }

    /// The import that has let the message enter its account, if it comes from another.
    pub(crate) fn passage(&self) -> Option<Passage> {
        let passage = self.step.as_ref()?.passage();
        Some(match self.steps().skip(1).last() {
            Some(first) => passage.after(first.from.envelope.to),
            None => passage,
        })
    }

    /// The account in which a request that has crossed was published, and whether its first import shares the
    /// requester's details.
    pub(crate) fn first_import(&self) -> Option<(Space, bool)> {
        let imports = self.steps().map_while(|step| match step.way {
            Way::Import(bridge) => Some((bridge.importer, bridge.grant.share)),
            Way::Response(_) => None,
        });
        imports.last()
    }
}
