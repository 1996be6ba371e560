//! A NATS server between the nodes and their clients. The nodes are its leaves: what one of them
//! sends reaches clients only.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use jetwake::command::ClientCommand;
use jetwake::config::{Config, GroupKind};
use jetwake::event::{ClientEvent, ClientMessage, Event};
use jetwake::options::{ClientOptions, Options};
use jetwake::subject::matches;
use jetwake::time::Duration;
use serde_json::Value;

use super::{Node, Servers};

/// A subject and a queue group, which may be empty.
type Subscription = (Bytes, Bytes);

#[derive(Debug, Default)]
pub(super) struct Nats {
    /// The options of the nodes; empty if they serve no clients.
    options: Vec<Options>,
    max_payload: u64,
    /// The subscriptions of each connected node.
    pub(super) leaves: BTreeMap<usize, BTreeSet<Subscription>>,
    /// The subscriptions of clients.
    interest: BTreeSet<Subscription>,
    /// The messages that clients have received, each with the subject that it was sent to.
    received: Vec<(Bytes, ClientMessage)>,
    /// Counts requests, and selects the members of queue groups in turn.
    turn: usize,
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// The JSON body of a message.
pub(crate) fn json(message: &ClientMessage) -> Value {
    serde_json::from_slice(&message.payload).unwrap_or_else(|_| panic!("no JSON: {message:?}"))
}

impl Servers {
    /// Servers that serve NATS clients over leaf connections, and whose meta group has a leader.
    pub(crate) fn serving(count: usize) -> Self {
        Self::serving_with(count, |_, _| {}).once_led()
    }

    /// Servers that serve NATS clients, with changes to their configuration and options.
    pub(crate) fn serving_with(count: usize, change: impl Fn(&mut Config, &mut Options)) -> Self {
        let mut servers = Self::stopped(count, Default::default());
        for server in &mut servers.servers {
            let mut options = Options::default();
            options.clients = Some(ClientOptions::default());
            change(&mut server.config, &mut options);
            servers.nats.options.push(options);
        }
        servers.nats.max_payload = 1 << 20;
        servers.listen("_REQUEST.*", "");
        (0..count).for_each(|at| servers.start(at));
        servers
    }

    /// Passes the options to a node that has just started, and connects it.
    pub(super) fn start_serving(&mut self, at: usize) {
        if let Some(options) = self.nats.options.get(at).cloned() {
            self.events.push_back((at, Event::Options(Box::new(options))));
            // As the program does.
            if matches!(self.servers[at].config.groups[0].kind, GroupKind::Meta(_)) {
                self.events.push_back((at, Event::SelfManaged { group: super::META }));
            }
            self.connect(at);
        }
    }

    /// Connects a node to the NATS server.
    pub(crate) fn connect(&mut self, at: usize) {
        self.nats.leaves.insert(at, BTreeSet::new());
        let connected = ClientEvent::Connected { max_payload: self.nats.max_payload };
        self.client_event(at, connected);
        for (subject, queue) in self.nats.interest.clone() {
            self.client_event(at, ClientEvent::Interest { subject, queue, present: true });
        }
    }

    /// Ends a node's connection to the NATS server.
    pub(crate) fn disconnect(&mut self, at: usize) {
        if self.nats.leaves.remove(&at).is_some() {
            self.client_event(at, ClientEvent::Disconnected);
        }
    }

    /// Restarts the NATS server with another `max_payload`.
    pub(crate) fn set_max_payload(&mut self, max_payload: u64) {
        self.nats.max_payload = max_payload;
        for at in self.nats.leaves.keys().copied().collect::<Vec<_>>() {
            self.disconnect(at);
            self.connect(at);
        }
    }

    /// Passes an event of its NATS connection to a node.
    pub(crate) fn client_event(&mut self, at: usize, event: ClientEvent) {
        self.events.push_back((at, Event::Client(event)));
        self.run();
    }

    /// A running node.
    pub(crate) fn node(&self, at: usize) -> &Node {
        self.servers[at].node.as_ref().expect("the node runs")
    }

    /// Subscribes a client to a subject, in a queue group unless that is empty.
    pub(crate) fn listen(&mut self, subject: &str, queue: &str) {
        self.set_interest((bytes(subject), bytes(queue)), true);
    }

    /// Ends a client's subscription.
    pub(crate) fn unlisten(&mut self, subject: &str, queue: &str) {
        self.set_interest((bytes(subject), bytes(queue)), false);
    }

    fn set_interest(&mut self, subscription: Subscription, present: bool) {
        match present {
            true => self.nats.interest.insert(subscription.clone()),
            false => self.nats.interest.remove(&subscription),
        };
        for at in self.nats.leaves.keys().copied().collect::<Vec<_>>() {
            let (subject, queue) = subscription.clone();
            self.client_event(at, ClientEvent::Interest { subject, queue, present });
        }
    }

    /// Publishes a client's message without letting time pass. Returns the number of nodes that
    /// receive it; with none, a real server would report "no responders".
    pub(crate) fn client_send(
        &mut self,
        subject: &str,
        reply: &str,
        header: &str,
        payload: &str,
    ) -> usize {
        let receivers = self.client_queue(subject, reply, header, payload);
        self.run();
        receivers
    }

    /// Like `client_send`, but the nodes handle the message only at the next `wait`.
    pub(crate) fn client_queue(
        &mut self,
        subject: &str,
        reply: &str,
        header: &str,
        payload: &str,
    ) -> usize {
        let [subject, reply, header, payload] = [subject, reply, header, payload].map(bytes);
        let mut queues: BTreeMap<&Bytes, Vec<usize>> = BTreeMap::new();
        for (at, subscriptions) in &self.nats.leaves {
            for (_, queue) in subscriptions.iter().filter(|(filter, _)| matches(filter, &subject)) {
                queues.entry(queue).or_default().push(*at);
            }
        }
        self.nats.turn += 1;
        let select = |(queue, members): (&Bytes, Vec<usize>)| match queue.is_empty() {
            true => members,
            false => vec![members[self.nats.turn % members.len()]],
        };
        let receivers: BTreeSet<usize> = queues.into_iter().flat_map(select).collect();
        let message = ClientMessage { subject, reply, header, payload };
        for at in &receivers {
            self.events.push_back((*at, Event::Client(ClientEvent::Message(message.clone()))));
        }
        receivers.len()
    }

    /// Takes the messages that clients have received on the subjects that match a filter.
    pub(crate) fn received(&mut self, filter: &str) -> Vec<ClientMessage> {
        let taken = self.nats.received.extract_if(.., |(to, _)| matches(filter.as_bytes(), to));
        taken.map(|(_, message)| message).collect()
    }

    /// Sends a request, and waits for its response; `None` if no node subscribes to the subject.
    /// A second response, even a late one, fails the test.
    pub(crate) fn request(
        &mut self,
        subject: &str,
        header: &str,
        payload: &str,
    ) -> Option<ClientMessage> {
        let reply = format!("_REQUEST.{}", self.nats.turn);
        if self.client_send(subject, &reply, header, payload) == 0 {
            return None;
        }
        for _ in 0..3000 {
            // The response stays in the list, to detect a second one.
            if let Some((_, response)) = self.nats.received.iter().rfind(|(to, _)| *to == reply) {
                return Some(response.clone());
            }
            self.wait(Duration::from_millis(5));
        }
        panic!("no response to {subject} {payload}; {:?}", self.complaints);
    }

    /// Sends a request to a subject below `$JS.API.`, and returns its only response.
    pub(crate) fn js(&mut self, subject: &str, payload: &str) -> Value {
        let response = self.request(&format!("$JS.API.{subject}"), "", payload);
        json(&response.unwrap_or_else(|| panic!("no responders for {subject}")))
    }

    /// Publishes a message, and returns its acknowledgement.
    pub(crate) fn js_publish(&mut self, subject: &str, payload: &str) -> Value {
        let response = self.request(subject, "", payload);
        json(&response.unwrap_or_else(|| panic!("no responders for {subject}")))
    }

    pub(super) fn perform_client_command(&mut self, at: usize, command: ClientCommand) {
        let nats = &mut self.nats;
        // The connection may have ended since the node issued the command.
        let Some(subscriptions) = nats.leaves.get_mut(&at) else { return };
        let (to, queue, message) = match command {
            ClientCommand::Subscribe { subject, queue } => {
                return assert!(subscriptions.insert((subject, queue)), "subscribed twice");
            }
            ClientCommand::Unsubscribe { subject, queue } => {
                return assert!(subscriptions.remove(&(subject, queue)), "not subscribed");
            }
            ClientCommand::Publish(message) => (message.subject.clone(), Bytes::new(), message),
            ClientCommand::Deliver { to, queue, message } => (to, queue, message),
            other => panic!("unknown command {other:?}"),
        };
        assert!(message.size() <= nats.max_payload, "{to:?}: the message exceeds max_payload");
        assert!(!to.is_empty(), "a message without a subject: {message:?}");
        if to.starts_with(b"_REQUEST.") {
            let first = nats.received.iter().find(|(other, _)| *other == to);
            assert_eq!(first, None, "a second response: {message:?}");
        }
        let hears = |(filter, group): &Subscription| {
            matches(filter, &to) && (group.is_empty() || *group == queue)
        };
        if nats.interest.iter().any(hears) {
            nats.received.push((to, message));
        }
    }
}
