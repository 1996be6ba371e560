//! The rules: who may send a message, which accounts it enters, and who may get it there.

use super::{Case, Connection, Model, State};
use crate::scenario::*;
use crate::subjects::*;

/// The permission under which a connection has sent a message.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub connection: usize,
    /// The subject that its permissions have allowed.
    pub subject: String,
    pub permissions: Permissions,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Right {
    Holds,
    /// The manual leaves it open.
    Unspecified,
    Ended,
}

/// A message within one account.
#[derive(Clone, Debug, Default)]
pub(super) struct Message {
    pub payload: usize,
    pub account: Account,
    pub to: String,
    pub reply: String,
    pub stored: Option<String>,
    /// Its sender, unless that is JetStream.
    pub claim: Option<Claim>,
    /// The server on which it has entered the account.
    pub server: usize,
    /// Whether it is from a hub, which sends each server its own copy.
    pub stays_on_server: bool,
    pub skips_group: bool,
    /// The imports that it has crossed, each narrowed to its subject.
    pub crossed: Vec<Import>,
    /// For a response that has crossed back: the sender of the request.
    pub requester: Option<Claim>,
    /// Whether it need not wait for a stream's next leader.
    pub may_pass_hold: bool,
    pub may_be_lost: bool,
}

/// The way back for the responses to a request that has crossed a service import.
#[derive(Clone, Debug)]
pub(super) struct ReturnPath {
    import: Import,
    /// The request before it crossed.
    request: Message,
    /// Its subject after it crossed.
    to: String,
    /// Its reply subject before it crossed any import.
    inbox: String,
    /// Whether the server may have forgotten it, because nobody seemed to wait for a response.
    may_be_forgotten: bool,
    /// The refusal of further responses, once it has ended.
    end: Option<Case>,
}

/// The members of the queue group that subscribe to a message.
#[derive(Default)]
struct Group {
    clients: Vec<Receiver>,
    leaves: Vec<LeafMember>,
    /// The servers, other than the publisher's, with a member that may not get the message.
    refusing_servers: Vec<usize>,
}

struct LeafMember {
    receiver: Receiver,
    server: usize,
    has_plain_copy: bool,
}

impl Message {
    pub(super) fn new(payload: usize, account: Account, to: &str) -> Self {
        Self { payload, account, to: to.into(), ..Self::default() }
    }

    pub(super) fn shown(&self) -> &str {
        self.stored.as_deref().unwrap_or(&self.to)
    }

    fn through(&self, import: &Import, account: Account, to: String) -> Self {
        let mut message = Self { account, to, ..self.clone() };
        message.crossed.push(import.clone());
        message
    }
}

impl Model {
    /// Notes a refusal if it applies. Returns whether it does.
    fn refuses(&mut self, case: Case, applies: bool) -> bool {
        self.reached.extend(applies.then_some(case));
        applies
    }

    /// The role that may publish to a subject beside the server itself, if it is a callout's.
    pub(super) fn reserved_for(&self, account: Account, subject: &str) -> Option<Role> {
        match without_gateway(subject) {
            _ if self.config.callout != Some(account) => None,
            CALLOUT_REQUEST => Some(Role::Internal),
            subject => covers(CALLOUT_REPLIES, subject).then_some(Role::AuthUser),
        }
    }

    fn mapped(&mut self, account: Account, subject: &str) -> Option<String> {
        let mut own =
            self.config.shares.mappings.iter().filter(|mapping| mapping.account == account);
        let mapped = own.find_map(|mapping| renamed(subject, &mapping.from, &mapping.to))?;
        self.reached.insert(Case::Mapped);
        Some(mapped)
    }

    fn stream_for(&self, account: Account, subject: &str) -> Option<usize> {
        let captures =
            |stream: &Stream| stream.account == account && any_covers(&stream.subjects, subject);
        self.config.streams.iter().position(captures)
    }

    /// The imports of one kind that take a subject out of an account, each narrowed to that subject.
    fn imports_for(&mut self, kind: Kind, account: Account, subject: &str) -> Vec<Import> {
        let shares = &self.config.shares;
        let own = shares
            .imports
            .iter()
            .filter(|import| import.kind == kind && import.accounts()[0] == account);
        let mut found = Vec::new();
        for import in own.filter_map(|import| import.narrowed(subject)) {
            if shares.export_for(&import).is_some() {
                found.push(import);
            } else {
                self.reached.insert(Case::ImportWithoutExport);
            }
        }
        found
    }

    pub(super) fn publish(&mut self, payload: usize, publish: &Publish) {
        let to = self.reply_names.get(&publish.to).unwrap_or(&publish.to);
        let mut message = Message::new(payload, "", to);
        message.reply.clone_from(&publish.reply);
        message.stored.clone_from(&publish.stored);
        match publish.sender {
            Sender::JetStream(stream) => {
                message.account = self.config.streams[stream].account;
                message.server = self.config.streams[stream].leader;
                message.may_pass_hold = true;
            }
            Sender::Connection(index) => {
                if !self.authorize(index, &mut message, publish.names_group) {
                    return;
                }
            }
        }
        self.enter(&message);
    }

    /// Applies the sender's mappings to a message. Returns whether it may be sent.
    fn authorize(&mut self, index: usize, message: &mut Message, names_group: bool) -> bool {
        let peer = self.connections[index].peer.clone();
        let sent_to = message.to.clone();
        let mapped = self.mapped(peer.account, &sent_to).filter(|_| peer.role != Role::Internal);
        message.account = peer.account;
        message.server = peer.server;
        if let Some(leaf) = &peer.leaf {
            message.stays_on_server = leaf.is_hub;
            message.may_pass_hold = leaf.is_hub;
            // A leaf cannot know of the groups behind a mapping.
            message.skips_group = !names_group && mapped.is_none();
        }
        message.to = mapped.unwrap_or_else(|| sent_to.clone());

        // A client's permissions apply after a mapping, and a leaf's before it.
        let subject = if peer.leaf.is_some() { &sent_to } else { &message.to };
        let is_allowed = match &peer.leaf {
            Some(leaf) => self.leaf_may_publish(index, leaf, subject),
            None => {
                !self.refuses(Case::GatewayPublishRefused, subject.starts_with(GATEWAY))
                    && self.user_may_publish(index, subject)
            }
        };
        let is_reply_denied = self.is_reply_denied(&peer, without_gateway(&message.reply));
        if !is_allowed || self.refuses(Case::ReplyDenied, is_reply_denied) {
            return false;
        }
        self.connections[index].responses.remove(subject);
        let subject = without_gateway(subject).into();
        self.connections[index].has_pulled |= message.to == PULL && !message.reply.is_empty();
        if self.returns_through_gateway(index, &message.to) {
            message.to.insert_str(0, GATEWAY);
            self.reached.insert(Case::ResponseThroughGateway);
        }
        message.claim = Some(Claim { connection: index, subject, permissions: peer.permissions });
        true
    }

    /// Whether a client has seen a subject without its gateway's prefix, and its server knows a gateway.
    fn returns_through_gateway(&self, index: usize, subject: &str) -> bool {
        let Connection { peer: client, gateway_replies, .. } = &self.connections[index];
        let is_gateway = |connection: &Connection| {
            let Peer { account, server, leaf, .. } = &connection.peer;
            *account == client.account
                && leaf.as_ref().is_some_and(|leaf| !leaf.is_hub || *server == client.server)
                && connection.subscriptions_to(GATEWAY).any(|(_, own)| own.filter == GATEWAYS)
        };
        gateway_replies.contains(subject) && self.connections.iter().any(is_gateway)
    }

    fn user_may_publish(&mut self, index: usize, subject: &str) -> bool {
        let Connection { peer, responses, .. } = &self.connections[index];
        if peer.permissions.publish.allow(without_gateway(subject)) {
            return true;
        }
        let is_response = responses.contains(subject);
        self.reached.insert(if is_response {
            Case::PermittedResponse
        } else {
            Case::PublishDenied
        });
        is_response
    }

    fn leaf_may_publish(&mut self, index: usize, leaf: &Leaf, subject: &str) -> bool {
        if subject.starts_with(SERVICE_REPLY) {
            return true;
        }
        if !self.user_may_publish(index, subject) {
            // A hub has not been told of any permissions.
            if self.refuses(Case::LeafClosedForViolation, !leaf.is_hub) {
                self.connections[index].state = State::Closed;
            }
            return false;
        }
        let subject = without_gateway(subject);
        subject != PULL
            && !self.refuses(Case::LeafDenyIncoming, any_covers(&leaf.deny_incoming, subject))
    }

    /// Whether a response would reach a stream or a service on a subject that the requester may not use.
    fn is_reply_denied(&mut self, peer: &Peer, reply: &str) -> bool {
        let may_publish = peer.permissions.publish.allow(reply)
            && peer.leaf.as_ref().is_none_or(|leaf| !any_covers(&leaf.deny_incoming, reply));
        !may_publish
            && (self.stream_for(peer.account, reply).is_some()
                || !self.imports_for(Kind::Service, peer.account, reply).is_empty())
    }

    /// Passes a message to the receivers in its account, and on to other accounts.
    fn enter(&mut self, message: &Message) {
        let is_original = message.crossed.is_empty();
        let streams = self.imports_for(Kind::Stream, message.account, &message.to);
        let services = self.imports_for(Kind::Service, message.account, &message.to);
        let stream = self.stream_for(message.account, &message.to);
        if let Some(role) = self.reserved_for(message.account, &message.to) {
            let sender =
                message.claim.as_ref().map(|claim| &self.connections[claim.connection].peer);
            // Another server asks through the leaf connection of an auth user.
            let is_entitled = message.stored.is_none()
                && sender.is_some_and(|peer| match peer.role {
                    Role::Ordinary => false,
                    Role::AuthUser => role == Role::AuthUser || peer.leaf.is_some(),
                    Role::Internal => true,
                });
            if !self.refuses(Case::CalloutNotEntered, !is_original)
                && !self.refuses(Case::CalloutPublishRefused, !is_entitled)
            {
                self.refuses(Case::CalloutHiddenFromStream, stream.is_some());
                self.refuses(Case::CalloutNotExported, !streams.is_empty() || !services.is_empty());
                self.offer_to_connections(message);
            }
            return;
        }
        self.offer_to_connections(message);
        // A node itself offers its messages to the streams of their own account.
        if let Some(stream) = stream
            && (message.claim.is_some() || !is_original)
            && (!message.stays_on_server || self.config.streams[stream].leader == message.server)
        {
            self.expect(message, vec![Receiver::Stream(stream)]);
        }
        // Only a message from the account itself is exported as a stream, and it takes only one step.
        if is_original {
            for import in streams {
                self.enter(&message.through(&import, import.importer, import.local.clone()));
            }
        }
        if message.crossed.last().is_none_or(|import| import.kind == Kind::Service) {
            for import in services {
                self.request(message, import);
            }
            self.respond(message);
        }
    }

    fn request(&mut self, message: &Message, import: Import) {
        let to =
            self.mapped(import.exporter, &import.remote).unwrap_or_else(|| import.remote.clone());
        let is_own_request = message.claim.is_some() && message.stored.is_none();
        if self.refuses(Case::JetStreamApiNotEntered, to == PULL && !is_own_request) {
            return;
        }
        let mut request = message.through(&import, import.exporter, to.clone());
        request.skips_group = false;
        if !message.reply.is_empty() && message.stored.is_none() {
            request.reply = format!("{SERVICE_REPLY}model.{}", self.return_paths.len());
            let earlier = self.return_paths.get(&message.reply);
            let inbox = earlier.map_or(&message.reply, |path| &path.inbox).clone();
            let path = ReturnPath {
                import,
                request: message.clone(),
                to,
                inbox,
                may_be_forgotten: false,
                end: None,
            };
            self.return_paths.insert(request.reply.clone(), path);
        }
        self.enter(&request);
    }

    /// Takes a message back through an import, if it responds to a request that has crossed that.
    fn respond(&mut self, message: &Message) {
        let Some(mut path) = self.return_paths.get(&message.to).cloned() else { return };
        let ReturnPath { import, request, .. } = &path;
        if message.account != import.exporter
            || message.stays_on_server && message.server != request.server
        {
            return;
        }
        if let Some(refusal) = path.end {
            self.reached.insert(refusal);
            self.refuses(Case::PullEnded, path.to == PULL && message.stored.is_some());
            return;
        }
        let earlier = self.expectations.len();
        self.enter(&Message {
            // Only this server knows the way back, so no other has a copy.
            server: request.server,
            stays_on_server: false,
            skips_group: false,
            requester: request.claim.clone(),
            may_pass_hold: true,
            may_be_lost: message.may_be_lost || path.may_be_forgotten,
            ..message.through(import, import.importer, request.reply.clone())
        });
        if !self.config.shares.export_for(import).is_some_and(|export| export.has_many_responses) {
            path.end = Some(Case::SecondResponseRefused);
        }
        let is_for_requester =
            |expectation: &super::Expectation| expectation.is_sent_to(&path.request.reply);
        // A delivery that its requester may not see does not end a pull.
        let is_of_pull = path.to == PULL && message.stored.is_some();
        path.may_be_forgotten |=
            !is_of_pull && !self.expectations[earlier..].iter().any(is_for_requester);
        self.return_paths.insert(message.to.clone(), path);
    }

    /// Ends the ways back whose import or whose requester's right has ended.
    pub(super) fn end_return_paths(&mut self) {
        let mut paths = std::mem::take(&mut self.return_paths);
        for path in paths.values_mut().filter(|path| path.end.is_none()) {
            let claim = path.request.claim.as_ref();
            if self.config.shares.export_for(&path.import).is_none() {
                path.end = Some(Case::ResponseLostImport);
            } else if self.right(claim) == Right::Ended {
                path.end = Some(Case::ResponseLostRequester);
            }
            if let Some(claim) = claim {
                let requester = &self.connections[claim.connection];
                // A pull ends when its inbox has no reader.
                let is_unread = path.to == PULL && !requester.reads(&path.inbox);
                path.may_be_forgotten |= is_unread || !requester.is_connected();
            }
        }
        self.return_paths = paths;
    }

    /// Whether a request has reached one subject by two ways, so that its reply subjects cannot be told apart.
    pub(super) fn is_ambiguous(&self, request: &Message) -> bool {
        let is_same = |path: &&ReturnPath| {
            path.request.payload == request.payload
                && path.import.exporter == request.account
                && path.to == request.to
        };
        self.return_paths.values().filter(is_same).count() > 1
    }

    /// Each subscription gets a copy, and the queue group one.
    fn offer_to_connections(&mut self, message: &Message) {
        let mut group = Group::default();
        for connection in 0..self.connections.len() {
            let matching = self.connections[connection].subscriptions_to(&message.to);
            let matching = Vec::from_iter(
                matching.map(|(index, subscription)| (index, subscription.is_in_group)),
            );
            let is_allowed = !matching.is_empty() && self.may_receive(connection, message);
            let has_plain_copy = matching.iter().any(|(_, is_in_group)| !is_in_group);
            for (index, is_in_group) in matching {
                let receiver = Receiver::Subscription { connection, index };
                let Peer { server, account, ref leaf, .. } = self.connections[connection].peer;
                if is_allowed && !is_in_group {
                    self.expect(message, vec![receiver]);
                } else if is_allowed && leaf.is_some() {
                    group.leaves.push(LeafMember { receiver, server, has_plain_copy });
                } else if is_allowed {
                    group.clients.push(receiver);
                } else if is_in_group && account == message.account && server != message.server {
                    group.refusing_servers.push(server);
                }
            }
        }
        if !message.skips_group {
            self.offer_to_group(message, group);
        }
    }

    /// The members in the cluster come first. As in nats-server, the publisher's server may pick another whose
    /// member then refuses the message, and that one may use its own leaves.
    fn offer_to_group(&mut self, message: &Message, group: Group) {
        let Group { clients, leaves, refusing_servers } = group;
        // A leaf would give a second copy to its plain subscriptions too, so it must not get one.
        let has_no_second_choice =
            clients.is_empty() && leaves.iter().all(|leaf| leaf.has_plain_copy);
        let may_be_lost =
            message.may_be_lost || has_no_second_choice && !refusing_servers.is_empty();
        let leaves = leaves
            .iter()
            .filter(|leaf| clients.is_empty() || refusing_servers.contains(&leaf.server));
        let members =
            Vec::from_iter(leaves.map(|leaf| leaf.receiver).chain(clients.iter().copied()));
        if !members.is_empty() {
            self.expect(&Message { may_be_lost, ..message.clone() }, members);
        }
    }

    pub(super) fn may_receive(&mut self, index: usize, message: &Message) -> bool {
        let peer = self.connections[index].peer.clone();
        let is_hub = peer.leaf.as_ref().is_some_and(|leaf| leaf.is_hub);
        // Each server has its own connection to a hub.
        let is_in_reach = peer.server == message.server || !is_hub && !message.stays_on_server;
        let to = without_gateway(&message.to);
        let is_hidden =
            self.reserved_for(message.account, to).is_some() && peer.role == Role::Ordinary;
        if peer.account != message.account
            || !is_in_reach
            || self.refuses(Case::CalloutHiddenFromConnection, is_hidden)
        {
            return false;
        }
        let rules = &peer.permissions.subscribe;
        let Some(leaf) = &peer.leaf else {
            return !self.refuses(Case::SubscribeDenied, any_covers(&rules.deny, to))
                && !self.refuses(
                    Case::StoredSubjectDenied,
                    any_covers(&rules.deny, without_gateway(message.shown())),
                );
        };
        // The servers have no domain, so a leaf can create only a consumer behind another leaf.
        let create = "$JS.far.API.CONSUMER.CREATE.S";
        let may_create = message.crossed.is_empty()
            && self.leaf_of(message).is_some()
            && peer.permissions.publish.allow(create)
            && !any_covers(&leaf.deny_incoming, create);
        let is_stored_denied = !may_create
            && (any_covers(&rules.deny, without_gateway(message.shown()))
                || any_covers(&leaf.deny_outgoing, without_gateway(message.shown())));
        to != PULL
            && !self.refuses(Case::SubscribeDenied, !rules.allow(to))
            && !self.refuses(Case::LeafDenyOutgoing, any_covers(&leaf.deny_outgoing, to))
            && !self.refuses(Case::StoredSubjectDenied, is_stored_denied)
            && self.may_pass_between_leaves(message, leaf, peer.server)
    }

    /// The leaf from which a message comes. One that has crossed a service import is the cluster's own.
    pub(super) fn leaf_of(&self, message: &Message) -> Option<&Leaf> {
        let is_leafs = message.crossed.iter().all(|import| import.kind == Kind::Stream);
        let claim = message.claim.as_ref().filter(|_| is_leafs)?;
        self.connections[claim.connection].peer.leaf.as_ref()
    }

    /// As in nats-server, isolation concerns what a connection gets.
    fn may_pass_between_leaves(
        &mut self,
        message: &Message,
        receiver: &Leaf,
        server: usize,
    ) -> bool {
        let Some(sender) = self.leaf_of(message) else { return true };
        let is_same_cluster = sender.cluster == receiver.cluster;
        let isolation = match server == message.server {
            _ if !message.crossed.is_empty() => Case::IsolatedAcrossImport,
            true => Case::IsolatedOnOneServer,
            false => Case::IsolatedAcrossRoute,
        };
        !self.refuses(Case::OwnClusterSkipped, is_same_cluster)
            && !self.refuses(isolation, self.config.isolates_leaves || receiver.is_isolated)
    }
}

impl Connection {
    fn reads(&self, subject: &str) -> bool {
        let plain = without_gateway(subject);
        self.subscriptions_to(subject).any(|(_, subscription)| !subscription.is_in_group)
            && self.peer.permissions.subscribe.allow(plain)
            && self.peer.leaf.as_ref().is_none_or(|leaf| !any_covers(&leaf.deny_outgoing, plain))
    }

    /// Its subscriptions that match a subject, with their indexes.
    pub(super) fn subscriptions_to(
        &self,
        subject: &str,
    ) -> impl Iterator<Item = (usize, &Subscription)> {
        let current = self.subscribed.iter().filter(|_| self.is_connected());
        let current = current.map(|index| (*index, &self.peer.subscriptions[*index]));
        current.filter(move |(_, subscription)| covers(&subscription.filter, subject))
    }
}
