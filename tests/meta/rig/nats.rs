//! NATS clients of the nodes. The simulator's NATS server routes their messages, here without delay.

use bytes::Bytes;
use jetwake::command::ClientCommand;
use jetwake::config::{Config, GroupKind, MetaConfig};
use jetwake::event::{ClientEvent, ClientMessage, Event};
use jetwake::options::{AccountOptions, ClientOptions, Options};
use jetwake::subject::matches;
use jetwake::time::{Duration, Time};
use jetwake_sim::internals::jetstream::server::{Frame, Server};
use jetwake_sim::{Dice, Machine};
use serde_json::Value;

use super::{Servers, bytes};

pub(super) struct Nats {
    server: Server,
    max_payload: u64,
    /// The messages that clients have received, each with the subject that it was sent to.
    received: Vec<(Bytes, ClientMessage)>,
    /// The number of the account that `server` and `received` belong to.
    account: usize,
    /// Those two fields of every account, if there are several. The selected one's are unused.
    parked: Vec<(Server, Vec<(Bytes, ClientMessage)>)>,
    further: Vec<AccountOptions>,
}

impl Nats {
    /// Selects an account, and returns the previous one.
    fn select(&mut self, account: usize) -> usize {
        let previous = std::mem::replace(&mut self.account, account);
        for slot in [previous, account].into_iter().filter(|_| previous != account) {
            std::mem::swap(&mut self.server, &mut self.parked[slot].0);
            std::mem::swap(&mut self.received, &mut self.parked[slot].1);
        }
        previous
    }

    fn event(&self, event: ClientEvent) -> Event {
        Event::Client(match self.account {
            0 => event,
            number => ClientEvent::OfAccount(number as u32, event.into()),
        })
    }
}

/// The JSON body of a message.
pub(crate) fn json(message: &ClientMessage) -> Value {
    serde_json::from_slice(&message.payload).unwrap_or_else(|_| panic!("no JSON: {message:?}"))
}

impl Servers {
    /// Starts servers that serve NATS clients over leaf connections, and waits for a meta leader.
    pub(crate) fn serving(count: usize) -> Self {
        Self::serving_with(count, |_, _| {})
    }

    /// Like [`serving`](Self::serving), with changes to each server's configuration and options.
    /// It does not wait if these remove the meta group.
    pub(crate) fn serving_with(count: usize, change: impl Fn(&mut Config, &mut Options)) -> Self {
        let mut servers = Self::with_meta(count, MetaConfig::default());
        for server in &mut servers.servers {
            let options = &mut server.setup.options;
            options.clients = Some(ClientOptions::default());
            change(&mut server.config, options);
        }
        let server = Server::new(count, Dice::new(1));
        let (received, parked, further) = Default::default();
        servers.nats =
            Some(Nats { server, max_payload: 1 << 20, received, account: 0, parked, further });
        servers.listen("_REQUEST.*", "");
        servers.start_each(0..count);
        if servers.has_meta_group(0) {
            servers.await_leader();
        }
        servers
    }

    /// Restarts the servers with further accounts, each with a NATS server of its own.
    pub(crate) fn serve_accounts(&mut self, accounts: Vec<AccountOptions>) {
        let count = self.count();
        let blank = |_| (Server::new(count, Dice::new(1)), Vec::new());
        self.nats().parked = (0..=accounts.len()).map(blank).collect();
        self.nats().further = accounts;
        for account in 1..self.nats().parked.len() {
            self.account(account).listen("_REQUEST.*", "");
        }
        self.account(0).restart_as_they_are();
    }

    /// Makes all clients from now on those of the account with this number.
    pub(crate) fn account(&mut self, number: usize) -> &mut Self {
        self.nats().select(number);
        self
    }

    fn in_each_account(&mut self, mut act: impl FnMut(&mut Self)) {
        let selected = self.nats().account;
        (0..=self.nats().further.len()).for_each(|number| act(self.account(number)));
        self.account(selected);
    }

    fn has_meta_group(&self, at: usize) -> bool {
        matches!(self.servers[at].config.groups[0].kind, GroupKind::Meta(_))
    }

    fn nats(&mut self) -> &mut Nats {
        self.nats.as_mut().expect("the servers serve clients")
    }

    /// Connects a node that has just started, if the servers serve clients.
    pub(super) fn start_serving(&mut self, at: usize) {
        if self.nats.is_some() {
            // The program does the same.
            if self.has_meta_group(at) {
                self.queue(
                    at,
                    Event::ServersNamed((0..self.count()).map(super::server_name).collect()),
                );
            }
            let further = self.nats().further.clone();
            if !further.is_empty() {
                self.queue(at, Event::Client(ClientEvent::ServeAccounts(further)));
            }
            self.in_each_account(|servers| servers.connect(at));
        }
    }

    /// Connects a node to the NATS server.
    pub(crate) fn connect(&mut self, at: usize) {
        let Nats { server, max_payload, .. } = self.nats();
        server.connect(Time::ZERO, Machine(at));
        let connected = ClientEvent::Connected { max_payload: *max_payload };
        self.client_event(at, connected);
        self.queue_frames();
        self.run();
    }

    /// Closes a node's connection on the server's side, and returns whether it was open.
    pub(super) fn close_connection(&mut self, at: usize) -> bool {
        let Some(nats) = &mut self.nats else { return false };
        nats.parked.iter_mut().for_each(|(server, _)| _ = server.close(Machine(at)));
        nats.server.close(Machine(at))
    }

    /// Ends a node's connection, and returns whether it had one.
    pub(crate) fn disconnect(&mut self, at: usize) -> bool {
        let was_open = self.close_connection(at);
        if was_open {
            self.client_event(at, ClientEvent::Disconnected);
        }
        was_open
    }

    /// Restarts the NATS server with another `max_payload`.
    pub(crate) fn set_max_payload(&mut self, max_payload: u64) {
        self.nats().max_payload = max_payload;
        for at in 0..self.count() {
            if self.disconnect(at) {
                self.connect(at);
            }
        }
    }

    /// Passes an event of its NATS connection to a node.
    pub(crate) fn client_event(&mut self, at: usize, event: ClientEvent) {
        let event = self.nats().event(event);
        self.handle(at, event);
    }

    /// Queues what the server has sent on open connections, and returns the number of frames.
    fn queue_frames(&mut self) -> usize {
        let server = &mut self.nats().server;
        let mut frames = std::mem::take(&mut server.sent);
        frames.retain(|(_, connection, _)| server.is_open(*connection));
        let count = frames.len();
        for (_, connection, frame) in frames {
            let Frame::ToNode(event) = frame else { panic!("the server sent {frame:?}") };
            let event = self.nats().event(event);
            self.queue(connection.machine.0, event);
        }
        count
    }

    /// Subscribes a client to a subject, in a queue group unless that is empty.
    pub(crate) fn listen(&mut self, subject: &str, queue: &str) {
        self.set_interest(subject, queue, true);
    }

    /// Ends a client's subscription.
    pub(crate) fn unlisten(&mut self, subject: &str, queue: &str) {
        self.set_interest(subject, queue, false);
    }

    fn set_interest(&mut self, subject: &str, queue: &str, present: bool) {
        self.nats().server.subscribe(Time::ZERO, 0, (bytes(subject), bytes(queue)), present);
        self.queue_frames();
        self.run();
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
        self.nats().server.publish(Time::ZERO, &ClientMessage { subject, reply, header, payload });
        self.queue_frames()
    }

    /// Takes the messages that clients have received on the subjects that match a filter.
    pub(crate) fn received(&mut self, filter: &str) -> Vec<ClientMessage> {
        let taken = self.received_on(|to| matches(filter.as_bytes(), to));
        taken.into_iter().map(|(_, message)| message).collect()
    }

    /// Like [`received`](Self::received), with the subject that each message was sent to.
    pub(crate) fn received_on(
        &mut self,
        is_meant: impl Fn(&[u8]) -> bool,
    ) -> Vec<(Bytes, ClientMessage)> {
        self.nats().received.extract_if(.., |(to, _)| is_meant(to)).collect()
    }

    /// Whether a node subscribes to a subject.
    pub(crate) fn subscribes_to(&mut self, subject: &str) -> bool {
        self.nats().server.has_leaf_for(subject.as_bytes())
    }

    /// Sends a request, and waits for its response; `None` if no node subscribes to the subject.
    /// A second response, even a late one, fails the test.
    pub(crate) fn request(
        &mut self,
        subject: &str,
        header: &str,
        payload: &str,
    ) -> Option<ClientMessage> {
        let reply = format!("_REQUEST.{}", self.next_request().get());
        if self.client_send(subject, &reply, header, payload) == 0 {
            return None;
        }
        for _ in 0..3000 {
            // The response stays in the list, to detect a second one.
            if let Some((_, response)) = self.nats().received.iter().rfind(|(to, _)| *to == reply) {
                return Some(response.clone());
            }
            self.wait(Duration::from_millis(5));
        }
        panic!("no response to {subject} {payload}; {:?}", self.complaints);
    }

    /// Sends a request to a subject below `$JS.API.`, and returns its only response.
    pub(crate) fn js(&mut self, subject: &str, payload: &str) -> Value {
        self.js_publish(&format!("$JS.API.{subject}"), payload)
    }

    /// Publishes a message, and returns its acknowledgement.
    pub(crate) fn js_publish(&mut self, subject: &str, payload: &str) -> Value {
        let response = self.request(subject, "", payload);
        json(&response.unwrap_or_else(|| panic!("no responders for {subject}")))
    }

    pub(super) fn perform_client_command(&mut self, at: usize, command: ClientCommand) {
        let (account, command) = match command {
            ClientCommand::ForAccount(number, command) => (number as usize, *command),
            command => (0, command),
        };
        let selected = self.nats().select(account);
        self.perform_in_account(at, command);
        self.nats().select(selected);
    }

    fn perform_in_account(&mut self, at: usize, command: ClientCommand) {
        let Nats { server, max_payload, received, .. } = self.nats();
        // The connection may have ended since the node issued the command.
        if !server.is_open(server.connection(Machine(at))) {
            return;
        }
        let receivers = server.perform(Machine(at), command.clone()).expect("a valid command");
        let (to, message) = match command {
            ClientCommand::Publish(message) => (message.subject.clone(), message),
            ClientCommand::Deliver { to, message, .. } => (to, message),
            _ => return,
        };
        assert!(message.size() <= *max_payload, "{to:?}: the message exceeds max_payload");
        assert!(!to.is_empty(), "a message without a subject: {message:?}");
        if to.starts_with(b"_REQUEST.") {
            let first = received.iter().find(|(other, _)| *other == to);
            assert_eq!(first, None, "a second response: {message:?}");
        }
        if !receivers.is_empty() {
            received.push((to, message));
        }
    }
}
