//! Decides whether a message may reach a receiver.
//!
//! A message is checked in two steps, and each has a type that only this module makes:
//!
//! 1. Its [sender's](senders) rights make it [`Cleared`]. That fixes its account, the subject by which it is
//!    routed, and whether JetStream may get it.
//! 2. [`Gate::decide`] gives it a [`Pass`] for one receiver. Every way out of the router takes a pass, and so
//!    does every step into another account.
//!
//! A message that must wait becomes [`Held`], and goes through both steps again.

mod cleared;
mod dead_letters;
mod held;
mod senders;
mod stored_subjects;

use jetwake::internals::listener::needs_operator;

use self::cleared::{BarredHubs, Provenance, Step, Way};
pub(crate) use self::cleared::{Cleared, Origin};
pub(crate) use self::dead_letters::{denied_dead_letter, refuse_dead_letter, with_rules};
pub(crate) use self::held::{Held, Obstacle};
pub(crate) use self::senders::{Accepted, Denial};
use crate::accounts::{Accounts, Space};
use crate::connections::Connections;
use crate::envelope::{Audience, Envelope, RoutingSubject};
use crate::frame::Leg;
use crate::imports::{Bridge, Imports};
use crate::leaves::{ClusterId, Leaf};
use crate::remote_pulls::RemotePulls;
use crate::replies::OpenRequest;
use crate::revocations::Revocations;
use crate::subjects::{
    API, CALLOUT_REQUEST, CALLOUT_RESPONSE, is_for_jetstream, without_domain, without_gateway,
};
use crate::table::Table;
use crate::{Client, ConnectionId, Identity, Role, SharingKind};

/// Maximum imports and reply subjects that one message passes.
const MAX_STEPS: usize = 128;

/// The state on which the decisions depend.
#[derive(Clone, Copy)]
pub(crate) struct Gate<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) accounts: &'a Accounts,
    pub(crate) imports: &'a Imports,
    pub(crate) connections: &'a Connections,
    pub(crate) table: &'a Table,
    pub(crate) remote_pulls: &'a RemotePulls,
    pub(crate) revocations: &'a Revocations,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Receiver<'r> {
    /// A local client's subscription.
    Subscription(usize),
    /// A local leaf connection.
    Leaf(ConnectionId),
    /// The local node's JetStream.
    Node,
    /// Another server, which decides about its own receivers.
    Route(ConnectionId),
    /// The members of a queue group in one cluster among the spokes of another server.
    SpokesOfRoute(ConnectionId, ClusterId),
    /// The server that has sent the message, for the queue groups that have no member here.
    WayBack(ConnectionId),
    /// The other account of an import, in which the message has this subject.
    Import(&'r Bridge, RoutingSubject<'r>),
    /// The account of a request to which the message responds.
    Requester(&'r OpenRequest),
    /// The JetStream of an account, for a request of the system account.
    OperatorApi(Space),
    /// The drivers of the servers, which respond with a monitoring page.
    Monitoring,
}

/// The permission to give one message to a receiver in an account.
#[derive(Debug)]
pub(crate) struct Pass<'r> {
    receiver: Receiver<'r>,
    space: Space,
}

impl<'r> Pass<'r> {
    pub(crate) const fn receiver(&self) -> Receiver<'r> {
        self.receiver
    }

    pub(crate) const fn space(&self) -> Space {
        self.space
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The message is not meant for the receiver, or that is gone.
    NotMeant,
    /// The receiver has sent the message, and does not want its own.
    NoEcho,
    /// The receiver has no right to the message.
    Denied,
}

const fn require(condition: bool, refusal: Refusal) -> Result<(), Refusal> {
    if condition { Ok(()) } else { Err(refusal) }
}

impl<'a> Gate<'a> {
    /// Decides whether a message may reach a receiver that subscribes in this queue group, or in none.
    #[inline(always)]
    pub(crate) fn decide<'r>(
        &self,
        message: &Cleared<'_>,
        receiver: Receiver<'r>,
        queue: &[u8],
    ) -> Result<Pass<'r>, Refusal> {
        use Refusal::{Denied, NotMeant};
        let Cleared { envelope, provenance, .. } = message;
        let mut space = envelope.space;
        if provenance.is_from_leaf && !self.remote_pulls.is_empty() {
            require(!self.is_for_ended_pull(envelope, receiver), Denied)?;
        }
        match receiver {
            Receiver::Subscription(id) => {
                let subscription = &self.table.subscriptions[id];
                require(!subscription.is_spent(), NotMeant)?;
                let client = self.check_connection(message, subscription.connection)?;
                require(client.may_see(envelope, queue), Denied)?;
            }
            Receiver::Leaf(id) => {
                let client = self.check_connection(message, id)?;
                let leaf = client.leaf.as_deref().ok_or(NotMeant)?;
                require(!provenance.would_return_to(leaf), NotMeant)?;
                require(!(provenance.is_from_leaf && self.is_isolated(leaf)), Denied)?;
                require(client.may_take(leaf, envelope.to, queue), Denied)?;
                require(!self.is_hidden_from_leaf(client, leaf, message, queue), Denied)?;
            }
            Receiver::Node => {
                require(envelope.audience != Audience::Clients, NotMeant)?;
                // A request has lost its domain before its checks. JetStream would take any other for one too.
                require(without_domain(&self.identity.domain, &envelope.to).is_none(), Denied)?;
            }
            Receiver::Route(id) => require(self.may_take_route(message, id), NotMeant)?,
            Receiver::SpokesOfRoute(id, cluster) => {
                require(envelope.audience != Audience::Nodes, NotMeant)?;
                require(cluster != provenance.cluster, NotMeant)?;
                require(self.may_take_route(message, id), NotMeant)?;
            }
            Receiver::WayBack(id) => {
                let Origin::Route(from, order) = message.origin else { return Err(NotMeant) };
                require(from == id && order.leg != Leg::Back && !order.trail.is_empty(), NotMeant)?;
            }
            Receiver::Import(bridge, to) => {
                let (from, into) = bridge.ends();
                require(from == space, NotMeant)?;
                require(!message.has_passed(bridge), NotMeant)?;
                // JetStream's API takes only the requests that their sender has made itself.
                let is_service = bridge.grant.kind == SharingKind::Service;
                require(!(is_service && message.is_on_behalf && is_for_jetstream(&to)), Denied)?;
                self.check_crossing(message, &envelope.moved(into, to))?;
                space = into;
            }
            Receiver::Requester(request) => {
                require(request.terms.responder == space, Denied)?;
                require(self.connections.now() < request.expires, NotMeant)?;
                space = request.terms.requester;
                self.check_crossing(message, &envelope.moved(space, request.reply()))?;
            }
            Receiver::OperatorApi(account) => {
                require(self.role_of(message) == Role::System, Denied)?;
                require(needs_operator(&envelope.to), NotMeant)?;
                space = account;
            }
            Receiver::Monitoring => require(!message.is_confidential, Denied)?,
        }
        Ok(Pass { receiver, space })
    }

    /// The message as it is in the account that a pass lets it enter. Returns `None` for any other pass.
    #[inline(always)]
    pub(crate) fn enter<'m>(
        &self,
        pass: Pass<'m>,
        message: &'m Cleared<'m>,
    ) -> Option<Cleared<'m>> {
        let Pass { receiver, space } = pass;
        let (to, way) = match receiver {
            Receiver::Import(bridge, to) => (to, Way::Import(bridge)),
            Receiver::Requester(request) => (request.reply(), Way::Response(request)),
            Receiver::OperatorApi(_) => {
                let envelope = Envelope { space, audience: Audience::Nodes, ..message.envelope };
                return Some(Cleared { envelope, ..*message });
            }
            _ => return None,
        };
        let is_response = matches!(way, Way::Response(_));
        let is_stream =
            matches!(way, Way::Import(bridge) if bridge.grant.kind == SharingKind::Stream);
        let audience = match is_stream && is_for_jetstream(&to) {
            true => Audience::Clients,
            false => self.audience(space, to, Role::Application),
        };
        let (origin, mut provenance) = match message.origin {
            // The other server has served only the receivers in the account of the response.
            Origin::Route(..) => (Origin::Server(None), Provenance::default()),
            origin => (origin, message.provenance.after_import(is_stream)),
        };
        // Only this server knows a response's way back, so no other has a copy.
        provenance.is_confined &= !is_response;
        Some(Cleared {
            envelope: Envelope { audience, ..message.envelope.moved(space, to) },
            origin,
            provenance,
            requester: message.requester.filter(|_| !is_response),
            is_on_behalf: message.is_on_behalf || is_response,
            is_confidential: message.is_confidential,
            step: Some(Step { from: message, way }),
        })
    }

    /// The checks that clients and leaf connections have in common.
    #[inline]
    fn check_connection(
        &self,
        message: &Cleared<'_>,
        id: ConnectionId,
    ) -> Result<&'a Client, Refusal> {
        let connection = self.connections.open(id).ok_or(Refusal::NotMeant)?;
        let client = connection.client().ok_or(Refusal::NotMeant)?;
        require(message.envelope.audience != Audience::Nodes, Refusal::NotMeant)?;
        require(client.space == message.envelope.space, Refusal::Denied)?;
        require(connection.number != message.origin.publisher_without_echo(), Refusal::NoEcho)?;
        require(!message.is_confidential || client.takes_part_in_callouts(), Refusal::Denied)?;
        Ok(client)
    }

    fn is_for_ended_pull(&self, envelope: &Envelope<'_>, receiver: Receiver<'_>) -> bool {
        let id = match receiver {
            Receiver::Subscription(id) => Some(self.table.subscriptions[id].connection),
            Receiver::Leaf(id) => Some(id),
            _ => None,
        };
        self.remote_pulls.bars(envelope, id.and_then(|id| self.connections.get(id)?.client()))
    }

    /// Whether a subject may leave over a leaf connection.
    pub(crate) fn may_leave(&self, id: ConnectionId, to: RoutingSubject<'_>) -> bool {
        self.connections.client(id).may_take(self.connections.leaf(id), to, b"")
    }

    /// The checks of every step into another account, where the message would have the envelope `entered`.
    fn check_crossing(&self, message: &Cleared<'_>, entered: &Envelope<'_>) -> Result<(), Refusal> {
        require(message.steps().count() < MAX_STEPS, Refusal::NotMeant)?;
        require(!message.is_confidential && !self.is_reserved(entered), Refusal::Denied)
    }

    /// A message takes one route, unless that has returned it. A hub sends each server a copy of its own.
    fn may_take_route(&self, message: &Cleared<'_>, route: ConnectionId) -> bool {
        matches!(message.origin.leg(), None | Some(Leg::Back))
            && !message.provenance.is_confined
            && self.connections.open(route).is_some()
    }

    /// The setting of the server also applies to the connections that have begun before a reload.
    const fn is_isolated(&self, leaf: &Leaf) -> bool {
        leaf.is_isolated || self.identity.leaves.isolates
    }

    fn role_of(&self, message: &Cleared<'_>) -> Role {
        let client = message.requester.and_then(|id| self.connections.get(id)?.client());
        client.map_or(Role::Application, Client::role)
    }

    /// The subscribers that may get what a sender with this role publishes.
    #[inline]
    fn audience(&self, space: Space, to: RoutingSubject<'_>, role: Role) -> Audience {
        let may_direct = !to.starts_with(API) || role == Role::Unrestricted || !needs_operator(&to);
        match self.accounts.has_jetstream(space) && may_direct {
            true => Audience::All,
            false => Audience::Clients,
        }
    }

    /// Whether a subject, or each of a filter, belongs to the auth callout of an account.
    #[inline]
    fn is_of_callout(&self, space: Space, subject: &[u8]) -> bool {
        let subject = without_gateway(subject);
        (subject == CALLOUT_REQUEST || subject.starts_with(CALLOUT_RESPONSE))
            && self.imports.has_callout(space)
    }

    /// Whether a message is sent to a subject of a callout, or shows one.
    #[inline]
    fn is_reserved(&self, envelope: &Envelope<'_>) -> bool {
        self.is_of_callout(envelope.space, &envelope.to)
            || envelope.is_delivery() && self.is_of_callout(envelope.space, envelope.shown.text())
    }

    /// Whether a client may subscribe to a filter. If a part of that is denied, each message is checked.
    pub(crate) fn allows_subscription(&self, client: &Client, filter: &[u8], queue: &[u8]) -> bool {
        client.policy.as_ref().is_some_and(|policy| policy.allows_subscription(filter, queue))
            && (client.takes_part_in_callouts() || !self.is_of_callout(client.space, filter))
    }
}

impl Client {
    /// Whether the permissions let a subscription get a message, by both of its subjects.
    #[inline]
    fn may_see(&self, envelope: &Envelope<'_>, queue: &[u8]) -> bool {
        let Some(policy) = &self.policy else { return false };
        let hides =
            |subject| policy.hides(subject, queue) || policy.hides(without_gateway(subject), queue);
        !policy.hides_any()
            || !(hides(envelope.to.0) || envelope.is_delivery() && hides(envelope.shown.text()))
    }

    /// Whether the permissions and the border let a subject leave over a leaf connection.
    #[inline]
    fn may_take(&self, leaf: &Leaf, to: RoutingSubject<'_>, queue: &[u8]) -> bool {
        let subject = without_gateway(&to);
        self.policy.as_ref().is_some_and(|policy| policy.allows_delivery(subject, queue))
            && leaf.border.releases(subject, queue)
    }

    fn takes_part_in_callouts(&self) -> bool {
        self.is_internal() || self.user().is_some_and(|user| user.is_auth_user)
    }
}

impl Provenance<'_> {
    /// Whether a leaf connection leads to a cluster that has the message already.
    fn would_return_to(&self, leaf: &Leaf) -> bool {
        let is_barred_hub = match self.barred_hubs {
            BarredHubs::None => false,
            BarredHubs::Like(cluster) => cluster == leaf.origin || !leaf.has_cluster_name(),
            BarredHubs::All => true,
        };
        leaf.origin == self.cluster || leaf.is_spoke && is_barred_hub
    }
}
