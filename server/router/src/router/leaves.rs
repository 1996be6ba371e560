//! The operations of a [leaf connection](crate::leaves). Its messages take a client's way through mappings, imports
//! and JetStream. Upstream: `processInboundLeafMsg`.

use std::net::SocketAddr;
use std::sync::Arc;

use jetwake::Time;
use jetwake::internals::stream::header_field;

use super::Router;
use super::publish::too_long;
use crate::accounts::Space;
use crate::client::{Door, publish_violation, reply_violation};
use crate::envelope::{Envelope, RoutingSubject};
use crate::gate::{Accepted, Cleared, Denial, Receiver};
use crate::leaves::{Agreement, HOP, Handshake, Operation, parse, refusals, with_account};
use crate::mappings::Mapped;
use crate::protocol::{Message, Parsed, Violation};
use crate::subjects::{ACK, has_empty_token, without_domain, without_gateway};
use crate::{ConnectionId, Greeting, Remote, User};

impl Router {
    /// Adds a connection from a leaf, and queues its `INFO`. The nonce must be random. The driver always
    /// checks its [login](Self::take_login).
    ///
    /// ```
    /// use jetwake::Time;
    /// use jetwake_router::{Identity, Limits, Router, User};
    ///
    /// let mut hub = Router::new(Identity::default(), Limits::default(), 1);
    /// let leaf = hub.accept_leaf(Time::ZERO, None, String::new(), false);
    /// hub.receive(Time::ZERO, leaf, b"CONNECT {\"name\":\"edge\"}\r\nLS+ orders.*\r\n");
    /// assert!(hub.take_login(leaf).is_some());
    /// hub.admit(Time::ZERO, leaf, Some(User::default().into()));
    /// hub.take_output(leaf); // The handshake
    ///
    /// let client = hub.accept(Time::ZERO, None, String::new());
    /// hub.receive(Time::ZERO, client, b"PUB orders.new 2\r\nhi\r\nPUB other 0\r\n\r\n");
    /// assert_eq!(hub.take_output(leaf), b"LMSG orders.new 2\r\nhi\r\n");
    /// ```
    pub fn accept_leaf(
        &mut self,
        now: Time,
        address: Option<SocketAddr>,
        nonce: String,
        is_websocket: bool,
    ) -> ConnectionId {
        self.add_client(now, address, nonce, Door::Leaf { is_websocket, is_dialled: false })
    }

    /// Adds a connection to a hub that has sent its first `INFO`, and queues the `CONNECT`. The user selects
    /// the local account. The driver confirms that user whenever the router asks for a
    /// [login](Self::take_login).
    pub fn connect_leaf(
        &mut self,
        now: Time,
        address: Option<SocketAddr>,
        greeting: Greeting,
        remote: Remote,
        user: Arc<User>,
    ) -> ConnectionId {
        let door = Door::Leaf { is_websocket: remote.is_websocket, is_dialled: true };
        let id = self.add_client(now, address, String::new(), door);
        self.handshake().prepare_dial(id, &greeting, &remote);
        self.admit_without_check(now, id, user);
        if self.connections.open(id).is_some() {
            let agreement = self.handshake().dial(id, greeting, &remote);
            self.join(id, agreement);
            self.sweep();
        }
        id
    }

    /// Sends a request to a queue group of each nats-server that is the system account's hub, although the
    /// group has members here. Returns the number of that account's hubs, of either kind.
    pub fn ask_nats_hubs(
        &mut self,
        subject: &str,
        queue: &str,
        reply: &str,
        payload: &[u8],
    ) -> usize {
        let request =
            Message { subject: subject.as_bytes(), reply: reply.as_bytes(), header: b"", payload };
        let Some(request) = self.gate().clear_output(Envelope::new(Space::System, request), None)
        else {
            return 0;
        };
        let mut hubs = 0;
        for id in self.branches.connections_of(Space::System) {
            let leaf = self.connections.leaf(id);
            let is_jetwake = leaf.is_jetwake;
            if leaf.is_spoke
                && let Ok(pass) = self.gate().decide(&request, Receiver::Leaf(id), queue.as_bytes())
            {
                hubs += 1;
                if !is_jetwake {
                    self.forwarding().write_to_leaf(
                        &pass,
                        &request,
                        format!("{queue} ").as_bytes(),
                        None,
                    );
                }
            }
        }
        self.sweep();
        hubs
    }

    /// Continues the handshake of a connection whose user is admitted.
    pub(super) fn continue_handshake(&mut self, id: ConnectionId) {
        if !self.connections.leaf(id).has_joined() {
            let others = self.branches.connections_of(self.connections.client(id).space);
            let agreement = self.handshake().admit(id, &others);
            self.join(id, agreement);
        }
    }

    /// Lets a connection join its account, if its handshake is complete.
    fn join(&mut self, id: ConnectionId, agreement: Option<Agreement>) {
        let Some(agreement) = agreement else { return };
        let Self { identity, accounts, connections, random, .. } = self;
        Handshake { identity, accounts, connections }.join(id, agreement, random);
        self.report_login(id);
        let token = format!("{:016X}{:06X}", self.random.bits(), self.random.bits() >> 40);
        self.subscriptions().add_to_branch(id, &token);
    }

    pub(super) fn handle_leaf_operation(
        &mut self,
        id: ConnectionId,
        input: &[u8],
    ) -> Result<Parsed<()>, Violation> {
        let max_payload = self.connections.client(id).max_leaf_message(self.limits());
        let stage = self.connections.leaf(id).stage();
        let (operation, length) = match parse(input, self.limits(), max_payload, stage)? {
            Parsed::Complete(operation, length) => (operation, length),
            Parsed::Needs(length) => return Ok(Parsed::Needs(length)),
        };
        match operation {
            Operation::Message { message, queues } => self.receive_from_leaf(id, message, queues),
            Operation::Interest { subject, queue, weight } => {
                self.subscriptions().set_leaf(id, subject, queue, weight);
            }
            Operation::Connect(json) => self.handshake().handle_connect(id, json)?,
            Operation::Info(json) => {
                let agreement = self.handshake().handle_info(id, json)?;
                self.join(id, agreement);
            }
            Operation::Error(text) => refusals::handle_error(&mut self.connections, id, text),
            Operation::Ping => self.connections.write(id, |out| out.extend(b"PONG\r\n")),
            Operation::Pong => self.connections.client_mut(id).unanswered_pings = 0,
            Operation::Ok => {}
        }
        Ok(Parsed::Complete((), length))
    }

    fn receive_from_leaf(&mut self, id: ConnectionId, wire: Message<'_>, queues: &[u8]) {
        self.connections.count_received(id, wire.size());
        let space = self.connections.client(id).space;
        self.accounts.usage_mut(space).from_leaves.add(wire.size());
        let header = with_account(&wire, self.accounts.public_name(space));
        let wire = Message { header: header.as_deref().unwrap_or(wire.header), ..wire };
        let mapped = self.map(space, wire.subject);
        let local = without_domain(&self.identity.domain, wire.subject);
        let to = match &mapped {
            Some(Mapped::To(subject)) => subject,
            _ => local.as_deref().unwrap_or(wire.subject),
        };
        // The other side knows only the source of a mapping, and so none of the queue groups behind it.
        let queues = Some(queues).filter(|queues| mapped.is_none() || !queues.is_empty());
        let verdict = self.gate().clear_leaf_message(id, wire, RoutingSubject(to), queues);
        let (message, is_response) = match verdict {
            Ok(Accepted { ref message, is_response }) => (message, is_response),
            Err(denial) => return self.refuse_from_leaf(id, &wire, denial),
        };
        if is_response {
            self.connections.client_mut(id).responses.count(wire.subject);
        }
        if without_gateway(wire.reply).starts_with(ACK) {
            self.end_pulls_denied_to_leaf(id, message.envelope());
        }
        if !wire.header.is_empty() {
            let hop = header_field(wire.header, HOP).unwrap_or_default().trim_ascii();
            if !self.begin_trace(id, &wire, mapped.as_ref(), hop) {
                return;
            }
        }
        match mapped {
            None | Some(Mapped::To(_)) => self.dispatch(id, message, wire.subject),
            Some(Mapped::Dropped) => {}
            Some(Mapped::TooLong) => {
                self.connections.note_denial(&self.accounts, id, || too_long(wire.subject))
            }
        }
        self.end_trace();
    }

    fn dispatch(&mut self, id: ConnectionId, message: &Cleared<'_>, published: &[u8]) {
        if message.requester().is_some() {
            self.note_remote_pull(id, message.envelope(), without_gateway(published));
            self.publish(id, message);
        } else if !has_empty_token(&message.envelope().to) {
            // A consumer's delivery asks nothing of this server.
            self.forwarding().forward(message);
            self.cross(message);
        }
    }

    fn refuse_from_leaf(&mut self, id: ConnectionId, wire: &Message<'_>, denial: Denial) {
        let subject = without_gateway(wire.subject);
        match denial {
            Denial::Subject => {
                refusals::refuse_violation(
                    &mut self.connections,
                    &self.accounts,
                    id,
                    publish_violation(subject),
                );
            }
            Denial::Border => {}
            Denial::Reserved => {
                self.connections.note_denial(&self.accounts, id, || publish_violation(subject))
            }
            Denial::Reply => {
                self.connections.note_denial(&self.accounts, id, || reply_violation(wire.reply))
            }
            Denial::DeadLetter(description) => self.refuse_dead_letter(id, wire.reply, description),
        }
    }
}
