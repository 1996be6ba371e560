//! The events that wait for the local node's JetStream, in one queue for each account.

use std::collections::{BTreeSet, VecDeque};
use std::mem::{replace, take};

use bytes::{Bytes, BytesMut};
use jetwake::event::{ClientEvent, ClientMessage};
use jetwake::ledger::Part;

use crate::accounts::{Accounts, Space};
use crate::connection::ConnectionId;
use crate::connections::{Connections, HIGH_MARK, ROUTE_MARK, Wait};
use crate::frame::Frame;
use crate::gets::{GetLane, Sender};
use crate::protocol::Message;
use crate::table::Key;

/// The bytes that an event counts beyond its contents.
const EVENT_OVERHEAD: usize = 160;
/// The events for which a queue that has drained keeps its capacity.
const KEPT_EVENTS: usize = 4096;
/// The size of a buffer that small messages share.
const SHARED_BYTES: usize = 32 << 10;

/// The events of one account that the node has not taken yet.
#[derive(Debug, Default)]
pub(crate) struct NodeQueue {
    events: VecDeque<(ClientEvent, usize)>,
    bytes: usize,
    /// The events about congestion, which pass the others.
    alerts: VecDeque<ClientEvent>,
    gets: GetLane,
    /// The routes that must drain before the node gets more than alerts.
    pub(crate) held_by: BTreeSet<ConnectionId>,
    /// Whether the queue has reached its mark, and has not fallen to half of that since.
    is_full: bool,
    /// Whether the other nodes know the queue as full.
    is_announced: bool,
    /// The unused rest of the last shared buffer.
    shared: BytesMut,
}

impl NodeQueue {
    fn is_idle(&self) -> bool {
        (self.events.is_empty() && self.gets.is_empty() || !self.held_by.is_empty())
            && self.alerts.is_empty()
    }

    fn pop(&mut self) -> Option<ClientEvent> {
        self.alerts.pop_front().or_else(|| self.gets.pop()).or_else(|| {
            let (event, bytes) = self.events.pop_front()?;
            self.bytes -= bytes;
            if self.events.is_empty() && self.events.capacity() > KEPT_EVENTS {
                self.events = VecDeque::new();
            }
            if let ClientEvent::Message(_) = event {
                self.gets.note_taken();
            }
            Some(event)
        })
    }

    pub(crate) fn push(&mut self, event: ClientEvent, bytes: usize) {
        self.bytes += bytes + EVENT_OVERHEAD;
        self.events.push_back((event, bytes + EVENT_OVERHEAD));
    }

    /// Counts the growth from `before`. Returns whether the other nodes must now learn that the queue is full.
    fn note_growth(&mut self, connections: &mut Connections, number: u32, before: usize) -> bool {
        let Connections { memory, pressure, .. } = connections;
        memory.count_queued(before, self.bytes);
        if self.bytes < memory.queue_mark(Part::Requests, HIGH_MARK) {
            return false;
        }
        self.is_full = true;
        if pressure.client.is_some() || self.bytes >= memory.queue_mark(Part::Requests, ROUTE_MARK)
        {
            pressure.wait = Some(Wait::Node(number));
        }
        pressure.client.is_none() && !replace(&mut self.is_announced, true)
    }

    pub(crate) fn alert(&mut self, event: ClientEvent) {
        self.alerts.push_back(event);
    }

    pub(crate) fn push_interest(&mut self, Key { subject, queue, .. }: Key, present: bool) {
        let bytes = subject.len() + queue.len();
        self.push(ClientEvent::Interest { subject, queue, present }, bytes);
    }

    pub(crate) fn push_message(&mut self, sender: Sender, message: &Message<'_>) {
        let Message { subject, reply, header, payload } = *message;
        let parts = [subject, reply, header, payload];
        let bytes = parts.iter().map(|part| part.len()).sum();
        // An API request may wait for long, and would keep the whole buffer meanwhile.
        let mut all = if bytes > SHARED_BYTES / 16 || subject.starts_with(b"$JS.") {
            Bytes::from(parts.concat())
        } else {
            if self.shared.capacity() < bytes {
                self.shared = BytesMut::with_capacity(SHARED_BYTES);
            }
            parts.into_iter().for_each(|part| self.shared.extend_from_slice(part));
            self.shared.split().freeze()
        };
        let [subject, reply, header] = [subject, reply, header].map(|it| all.split_to(it.len()));
        let event = ClientEvent::Message(ClientMessage { subject, reply, header, payload: all });
        if self.gets.admits(sender, message.subject, bytes + EVENT_OVERHEAD) {
            self.gets.push(event, bytes + EVENT_OVERHEAD);
        } else {
            self.gets.note_queued(sender);
            self.push(event, bytes);
        }
    }
}

#[derive(Debug)]
pub(crate) struct NodeQueues {
    /// The queue of each account that has JetStream, by its number.
    queues: Vec<NodeQueue>,
    /// The numbers of those that have events.
    busy: BTreeSet<u32>,
    /// Whether a node takes the events.
    pub(crate) has_node: bool,
    /// Whether the node has ended its subscriptions for good.
    pub(crate) is_withdrawn: bool,
}

impl NodeQueues {
    pub(crate) fn new() -> Self {
        let queues = vec![NodeQueue::default()];
        Self { queues, busy: BTreeSet::new(), has_node: true, is_withdrawn: false }
    }

    /// Adds the queue of the account with the next number.
    pub(crate) fn add_account(&mut self) {
        self.queues.push(NodeQueue::default());
    }

    pub(crate) fn is_busy(&self, number: u32) -> bool {
        self.busy.contains(&number)
    }

    pub(crate) fn busy(&self) -> impl Iterator<Item = u32> {
        self.busy.iter().copied()
    }

    pub(crate) fn has_alert(&self, number: u32) -> bool {
        self.queues.get(number as usize).is_some_and(|queue| !queue.alerts.is_empty())
    }

    pub(crate) fn has_get(&self, number: u32) -> bool {
        let queue = self.queues.get(number as usize);
        queue.is_some_and(|queue| !queue.gets.is_empty() && queue.held_by.is_empty())
    }

    /// Passes the node an event that concerns no account.
    pub(crate) fn tell(&mut self, event: ClientEvent) {
        if self.has_node {
            self.queues[0].alert(event);
            self.busy.insert(0);
        }
    }

    /// Changes the queue of an account, if the node serves it. The sender of the current input stalls if that
    /// fills it.
    #[inline]
    pub(crate) fn send(
        &mut self,
        accounts: &Accounts,
        connections: &mut Connections,
        space: Space,
        change: impl FnOnce(&mut NodeQueue),
    ) {
        let Some(number) = accounts.served_as(space).filter(|_| self.has_node) else { return };
        let queue = &mut self.queues[number as usize];
        let was_idle = queue.is_idle();
        let before = queue.bytes;
        change(queue);
        match (was_idle, queue.is_idle()) {
            (true, false) => _ = self.busy.insert(number),
            (false, true) => _ = self.busy.remove(&number),
            _ => {}
        }
        if queue.bytes != before && queue.note_growth(connections, number, before) {
            connections.broadcast(accounts, &Frame::Full(space, true));
        }
    }

    /// Takes the next event of an account. Returns with it whether that has let stalled connections go on.
    pub(crate) fn pop(
        &mut self,
        accounts: &Accounts,
        connections: &mut Connections,
        number: u32,
    ) -> Option<(ClientEvent, bool)> {
        let queue = self.queues.get_mut(number as usize).filter(|queue| !queue.is_idle())?;
        let before = queue.bytes;
        let event = queue.pop()?;
        connections.memory.count_queued(before, queue.bytes);
        if queue.is_idle() {
            self.busy.remove(&number);
        }
        let has_drained = queue.is_full
            && queue.bytes <= connections.memory.queue_mark(Part::Requests, HIGH_MARK) / 2;
        if has_drained {
            queue.is_full = false;
            if take(&mut queue.is_announced)
                && let Some(space) = accounts.served(number)
            {
                connections.broadcast(accounts, &Frame::Full(space, false));
            }
            connections.resume(Wait::Node(number));
        }
        Some((event, has_drained))
    }

    /// Drops all events, and the queues of the further accounts.
    pub(crate) fn clear(&mut self, accounts: &Accounts, connections: &mut Connections) {
        for number in 0..self.queues.len() as u32 {
            self.queues[number as usize].held_by.clear();
            // Taking the events resumes the connections that they have stalled.
            while self.pop(accounts, connections, number).is_some() {}
        }
        self.queues.truncate(1);
        self.busy.clear();
    }
}
