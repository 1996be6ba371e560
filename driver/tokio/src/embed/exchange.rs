//! Carries the handles' pulls and acks to the core's delivery, and its replies back.
//!
//! The core serves consumers through NATS messages. Each call of a handle is one such message, with
//! an inbox whose replies never reach the NATS connection. A node without that connection gives the
//! core one on which the handles are the only clients.

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::command::ClientCommand;
use jetwake::event::{ClientEvent, ClientMessage, Event};
use jetwake::ids::{GroupId, Term};
use jetwake::node::Node;
use jetwake::options::ClientOptions;
use jetwake::wire::ApiError;
use tokio::sync::mpsc;

use super::HandleError;
use super::hub::ServerName;
use crate::randomness;

/// A pull request or an ack.
pub(super) struct Exchange {
    /// The ack subject; `None` for a pull request.
    pub(super) ack: Option<Bytes>,
    pub(super) payload: Bytes,
    /// Closes without an error if the leadership ends after the core has taken the message. The
    /// request's batch size bounds the queue.
    pub(super) replies: mpsc::UnboundedSender<Result<ClientMessage, HandleError>>,
}

/// The exchanges that wait for replies.
pub(super) struct Exchanges {
    /// The beginning of all inboxes. It is random, because a new leader writes to the inboxes that
    /// earlier leaders have recorded.
    prefix: String,
    last: u64,
    open: BTreeMap<Bytes, (GroupId, Term, Exchange)>,
    /// Events that the core has yet to handle.
    pub(super) events: Vec<Event>,
}

impl Default for Exchanges {
    fn default() -> Self {
        let prefix = format!("_INBOX.jetwake-{:016x}.", randomness::draw());
        Self { prefix, last: 0, open: BTreeMap::new(), events: Vec::new() }
    }
}

/// Changes the first events of a member of the meta group that has no NATS connection, so that it
/// delivers to its handles.
pub(crate) fn serve_only_handles(events: &mut Vec<Event>) {
    let options = events.iter_mut().find_map(|event| match event {
        Event::Options(options) if options.server.is_some() => Some(options),
        _ => None,
    });
    if let Some(options) = options.filter(|options| options.clients.is_none()) {
        options.clients = Some(ClientOptions::default());
        events.push(Event::Client(ClientEvent::Connected { max_payload: u32::MAX.into() }));
    }
}

/// The term in which this node delivers a consumer's messages.
fn delivering(node: &Node, group: GroupId) -> Option<Term> {
    Some(node.leadership(group).filter(|_| node.delivers(group))?.term)
}

fn interest(subject: Bytes, present: bool) -> Event {
    Event::Client(ClientEvent::Interest { subject, queue: Bytes::new(), present })
}

impl Exchanges {
    /// Starts an exchange with the consumer `STREAM.CONSUMER`, or refuses it.
    pub(super) fn begin(
        &mut self,
        (node, server): (&Node, ServerName<'_>),
        (name, group): (&str, GroupId),
        exchange: Exchange,
    ) {
        let Some(term) = delivering(node, group) else {
            let _ = exchange.replies.send(Err(refusal(node, server, group)));
            return;
        };
        self.last += 1;
        let reply = Bytes::from(format!("{}{}", self.prefix, self.last));
        let subject = exchange.ack.clone().unwrap_or_else(|| {
            self.events.push(interest(reply.clone(), true));
            let domain = &node.config().domain;
            let dot = if domain.is_empty() { "" } else { "." };
            format!("$JS.{domain}{dot}API.CONSUMER.MSG.NEXT.{name}").into()
        });
        let (header, payload) = (Bytes::new(), exchange.payload.clone());
        let message = ClientMessage { subject, reply: reply.clone(), header, payload };
        self.events.push(Event::Client(ClientEvent::Message(message)));
        self.open.insert(reply, (group, term, exchange));
    }

    /// Ends the exchanges whose caller has left, or whose leadership is over.
    pub(super) fn review(&mut self, node: &Node) {
        self.open.retain(|inbox, (group, term, exchange)| {
            let open = !exchange.replies.is_closed() && delivering(node, *group) == Some(*term);
            if !open && exchange.ack.is_none() {
                self.events.push(interest(inbox.clone(), false));
            }
            open
        });
    }

    /// Passes on a message to one of the inboxes. Returns any other command.
    pub(super) fn perform(&self, command: ClientCommand) -> Option<ClientCommand> {
        let is_own = |inbox: &Bytes| inbox.starts_with(self.prefix.as_bytes());
        let (inbox, message) = match command {
            ClientCommand::Publish(message) if is_own(&message.subject) => {
                (message.subject.clone(), message)
            }
            ClientCommand::Deliver { to, message, .. } if is_own(&to) => (to, message),
            other => return Some(other),
        };
        let _ = self.open.get(&inbox)?.2.replies.send(Ok(message));
        None
    }
}

/// The reason why this node does not deliver a group's messages.
fn refusal(node: &Node, server: ServerName<'_>, group: GroupId) -> HandleError {
    if node.consumer(group).is_none() {
        return HandleError::Refused(ApiError::CONSUMER_NOT_FOUND);
    }
    if !node.options().clients.as_ref().is_some_and(|clients| clients.leaf) {
        return HandleError::bad_request("a node with nats_clients cannot deliver: use nats_leaf");
    }
    let leader = node.leadership(group).and_then(|leadership| leadership.leader).map(server);
    HandleError::NotLeader { leader: leader.filter(|name| *name != node.config().name) }
}
