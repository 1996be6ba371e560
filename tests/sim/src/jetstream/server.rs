//! A NATS server with one leaf connection for each node.
//!
//! A connection keeps the order of its messages, and loses those in flight when it closes. A message
//! from a leaf reaches clients only, because all leaves belong to one cluster.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use jetwake::command::ClientCommand;
use jetwake::event::{ClientEvent, ClientMessage};
use jetwake::subject::matches;
use jetwake::time::{Duration, Time};

use super::routers::Routers;
use crate::dice::Dice;
use crate::network::Machine;

/// A subject and a queue group, which may be empty.
pub(crate) type Subscription = (Bytes, Bytes);

/// One of a node's successive connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection {
    /// The node's machine.
    pub machine: Machine,
    number: u32,
}

/// Something in flight on a connection.
#[derive(Debug)]
pub enum Frame {
    /// An event for the node.
    ToNode(ClientEvent),
    /// A command of the node.
    ToServer(ClientCommand),
    /// The end of a process's output.
    Close,
}

#[derive(Clone, Debug, Default)]
struct Leaf {
    number: u32,
    open: bool,
    subscriptions: BTreeSet<Subscription>,
    /// The arrival of the last frame to the node, and of the last to the server.
    arrivals: [Time; 2],
}

/// The server's subscriptions and connections.
#[derive(Debug)]
pub struct Server {
    dice: Dice,
    leaves: Vec<Leaf>,
    clients: BTreeMap<Subscription, BTreeSet<usize>>,
    /// The nodes' own routers. With them, this server only carries each node's events and commands.
    pub(crate) routers: Option<Routers>,
    /// The frames that were sent, each with its arrival. The cluster schedules them.
    pub sent: Vec<(Time, Connection, Frame)>,
}

impl Server {
    /// A server without connections or subscriptions.
    pub fn new(machines: usize, dice: Dice) -> Self {
        let leaves = vec![Leaf::default(); machines];
        Self { dice, leaves, clients: BTreeMap::new(), routers: None, sent: Vec::new() }
    }

    /// A node's latest connection, whether or not it is open.
    pub fn connection(&self, machine: Machine) -> Connection {
        Connection { machine, number: self.leaves[machine.0].number }
    }

    /// Whether this is a node's latest connection, and it is open.
    pub fn is_open(&self, connection: Connection) -> bool {
        let leaf = &self.leaves[connection.machine.0];
        leaf.open && leaf.number == connection.number
    }

    /// Accepts a new connection, and reports the clients' subscriptions on it.
    pub fn connect(&mut self, now: Time, machine: Machine) {
        let number = self.leaves[machine.0].number + 1;
        self.leaves[machine.0] = Leaf { number, open: true, ..Leaf::default() };
        for (subject, queue) in self.clients.keys().cloned().collect::<Vec<_>>() {
            let interest = ClientEvent::Interest { subject, queue, present: true };
            self.send(now, machine, Frame::ToNode(interest));
        }
    }

    /// Closes a node's connection, and returns whether it was open.
    pub fn close(&mut self, machine: Machine) -> bool {
        let leaf = &mut self.leaves[machine.0];
        leaf.subscriptions.clear();
        std::mem::take(&mut leaf.open)
    }

    /// Holds back a connection's frames in both directions.
    pub fn clog(&mut self, machine: Machine, until: Time) {
        self.leaves[machine.0].arrivals.iter_mut().for_each(|last| *last = until.max(*last));
    }

    /// Sends a frame on a node's connection, after all earlier ones in that direction.
    pub fn send(&mut self, now: Time, machine: Machine, frame: Frame) {
        let delay = self.dice.duration(&(Duration::from_micros(50)..Duration::from_millis(2)));
        let direction = usize::from(!matches!(frame, Frame::ToNode(_)));
        let last = &mut self.leaves[machine.0].arrivals[direction];
        *last = (now + delay).max(*last);
        self.sent.push((*last, self.connection(machine), frame));
    }

    /// Begins or ends a client's subscription.
    pub fn subscribe(&mut self, now: Time, client: usize, to: Subscription, present: bool) {
        if let Some(routers) = &mut self.routers {
            return routers.subscribe(now, client, to, present);
        }
        let before = self.clients.contains_key(&to);
        let members = self.clients.entry(to.clone()).or_default();
        let _ = if present { members.insert(client) } else { members.remove(&client) };
        self.clients.retain(|_, members| !members.is_empty());
        if self.clients.contains_key(&to) != before {
            for machine in (0..self.leaves.len()).map(Machine) {
                let (subject, queue) = to.clone();
                let interest = ClientEvent::Interest { subject, queue, present };
                self.send(now, machine, Frame::ToNode(interest));
            }
        }
    }

    /// Whether a leaf subscribes to a subject.
    pub fn has_leaf_for(&self, subject: &[u8]) -> bool {
        self.leaves.iter().flat_map(|leaf| &leaf.subscriptions).any(|(to, _)| matches(to, subject))
    }

    /// Routes a client's message: once to each leaf that subscribes, and to one leaf of each queue
    /// group.
    pub fn publish(&mut self, now: Time, message: &ClientMessage) {
        if let Some(routers) = &mut self.routers {
            return routers.publish(now, message);
        }
        let mut queues = BTreeMap::<&Bytes, Vec<usize>>::new();
        for (at, leaf) in self.leaves.iter().enumerate() {
            let matching =
                leaf.subscriptions.iter().filter(|(to, _)| matches(to, &message.subject));
            matching.for_each(|(_, queue)| queues.entry(queue).or_default().push(at));
        }
        let mut leaves = BTreeSet::new();
        for (queue, members) in queues {
            if queue.is_empty() {
                leaves.extend(members)
            } else {
                leaves.extend(self.dice.pick(&members))
            }
        }
        for at in leaves {
            self.send(now, Machine(at), Frame::ToNode(ClientEvent::Message(message.clone())));
        }
    }

    /// Performs a leaf's command, and returns the messages that clients receive.
    ///
    /// # Errors
    /// The leaf repeats a subscription, or ends one that it does not have.
    pub fn perform(
        &mut self,
        machine: Machine,
        command: ClientCommand,
    ) -> Result<Vec<(usize, ClientMessage)>, String> {
        let subscriptions = &mut self.leaves[machine.0].subscriptions;
        let valid = match command.clone() {
            ClientCommand::Subscribe { subject, queue } => subscriptions.insert((subject, queue)),
            ClientCommand::Unsubscribe { subject, queue } => {
                subscriptions.remove(&(subject, queue))
            }
            ClientCommand::Publish(message) => {
                return Ok(self.receivers(&message.subject, b"", &message));
            }
            ClientCommand::Deliver { to, queue, message } => {
                return Ok(self.receivers(&to, &queue, &message));
            }
            ClientCommand::RoomUsed => true,
            _ => false,
        };
        if valid { Ok(Vec::new()) } else { Err(format!("{machine} must not issue {command:?}")) }
    }

    /// A queue group gets a leaf's message only if the message names it.
    fn receivers(
        &mut self,
        to: &[u8],
        named: &[u8],
        message: &ClientMessage,
    ) -> Vec<(usize, ClientMessage)> {
        let mut clients = Vec::new();
        for ((_, queue), members) in self.clients.iter().filter(|(key, _)| matches(&key.0, to)) {
            if queue.is_empty() {
                clients.extend(members);
            } else if queue == named {
                clients.extend(members.iter().nth(self.dice.place(members.len())));
            }
        }
        clients.into_iter().map(|client| (client, message.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_between_clients_and_leaves_but_not_among_leaves() {
        let (now, mut server) = (Time::ZERO, Server::new(3, Dice::new(1)));
        for machine in (0..3).map(Machine) {
            server.connect(now, machine);
            for (subject, queue) in [("all.*", ""), ("one", "q")] {
                let (subject, queue) = (subject.into(), queue.into());
                server.perform(machine, ClientCommand::Subscribe { subject, queue }).unwrap();
            }
        }
        let to =
            |subject: &'static str| ClientMessage { subject: subject.into(), ..Default::default() };
        let leaves = |server: &mut Server, subject| {
            server.publish(now, &to(subject));
            std::mem::take(&mut server.sent).len()
        };
        assert_eq!((leaves(&mut server, "all.a"), leaves(&mut server, "one")), (3, 1));
        server.close(Machine(2));
        assert_eq!(leaves(&mut server, "all.a"), 2);

        for client in [1, 2] {
            server.subscribe(now, client, ("all.a".into(), "q".into()), true);
        }
        assert_eq!(std::mem::take(&mut server.sent).len(), 3, "only the first subscriber is news");
        for (queue, receivers) in [("", 0), ("q", 1)] {
            let (message, queue) = (to("stored"), queue.into());
            let deliver = ClientCommand::Deliver { to: "all.a".into(), queue, message };
            assert_eq!(server.perform(Machine(0), deliver).unwrap().len(), receivers);
        }
        assert!(server.sent.is_empty());
    }
}
