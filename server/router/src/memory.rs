//! The memory that the router holds, and its copy of the server's [ledger](jetwake::ledger).
//!
//! Invariant: the senders slow down while their output still has room to double.

use std::mem::{replace, take};

use jetwake::event::ClientEvent;
use jetwake::ids::ByteCount;
use jetwake::ledger::{Holdings, Ledger, Part, Stage};

use crate::Limits;
use crate::accounts::Space;
use crate::connection::{Connection, Peer};
use crate::credits::Credits;
use crate::output::Payloads;
use crate::rooms::Rooms;

/// The unwritten bytes from which a client counts as slow while memory is short.
const SHORT_MARK: usize = 256 << 10;
/// The divisor of a queue's usual mark while its part of the ledger is over its limit.
const SHORT: usize = 32;
/// The largest messages that each part may hold before a connection is closed for it.
const MIN_MESSAGES: u64 = 4;
/// A client's connection with its task and socket, but without buffers.
const CONNECTION: u64 = 4096;

/// The reasons for closing a connection that holds too much.
const OVER_CLIENT_MEMORY: &str = "Slow Consumer (max_client_memory)";
const OVER_BUDGET: &str = "Slow Consumer (the memory budget, max_memory, is used up)";

/// The parts for which a connection can be closed, each with a connection's share in it.
const CLOSABLE: [(Part, Measure); 4] = [
    (Part::Output, |held| {
        held.client().map_or(0, |_| held.pending() - held.exempt.min(held.pending()))
    }),
    (Part::Deliveries, |held| held.exempt),
    (Part::Input, |held| held.client().map_or(0, |_| held.input.len())),
    // The senders to any other route are stalled.
    (Part::Routes, |held| match &held.peer {
        Peer::Route(route) if route.is_suspect() => held.pending(),
        _ => 0,
    }),
];

/// A connection's share in an excess.
pub(crate) type Measure = fn(&Connection) -> usize;

/// The bytes that connections hold, without the shared payloads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Charge {
    /// The account of a single client.
    space: Option<Space>,
    output: usize,
    input: usize,
    /// Subscriptions and permitted responses.
    other: usize,
    /// The unwritten bytes from JetStream, and the others beyond [`SHORT_MARK`]. Both include shared payloads.
    exempt: usize,
    behind: usize,
    /// The output and the incomplete input of routes.
    of_routes: usize,
}

impl Charge {
    /// That of an open connection.
    pub(crate) fn of(connection: &Connection) -> Option<Self> {
        connection.closed.is_none().then(|| match connection.client() {
            None => {
                Self { of_routes: connection.pending() + connection.input.len(), ..Self::default() }
            }
            Some(client) => Self {
                space: Some(client.space),
                output: connection.output.own() + connection.withheld.bytes(),
                input: connection.input.len(),
                other: client.held + client.responses.bytes(),
                exempt: connection.exempt,
                behind: connection.pending().saturating_sub(connection.exempt + SHORT_MARK),
                of_routes: 0,
            },
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct ClientMemory {
    pub(crate) payloads: Payloads,
    pub(crate) rooms: Rooms,
    pub(crate) credits: Credits,
    pub(crate) ledger: Ledger,
    sum: Charge,
    /// The clients that have unwritten output from JetStream.
    readers: usize,
    /// The two pieces of [`Part::Requests`]: the queues for the node, and its unanswered requests.
    queued: usize,
    backlog: u64,
    /// The two pieces of [`Part::Subscriptions`]: the subscriptions with all that they cause, and the pulls.
    subscriptions: u64,
    pulls: u64,
    own: Holdings,
    of_node: Holdings,
    /// What the node has been told, once it runs.
    announced: Option<Holdings>,
    has_news: bool,
    /// The limits of the [`CLOSABLE`] parts at [`Stage::Close`].
    closing: [u64; CLOSABLE.len()],
    /// The lowest of those.
    least_closing: u64,
}

impl ClientMemory {
    pub(crate) fn set_budget(&mut self, limits: &Limits) {
        self.ledger = Ledger::new(limits.memory_budget.map(|bytes| bytes as u64));
        self.ledger.set_all(self.own + self.of_node);
        self.follow_ledger();
    }

    /// Replaces what the router holds for a part.
    #[inline]
    fn hold(&mut self, part: Part, bytes: u64) {
        self.own[part] = bytes;
        if self.ledger.set(part, bytes.saturating_add(self.of_node[part])) {
            self.follow_ledger();
        }
    }

    pub(crate) fn note_node(&mut self, part: Part, bytes: ByteCount) {
        self.of_node[part] = bytes.get();
        self.hold(part, self.own[part]);
    }

    fn follow_ledger(&mut self) {
        self.closing = CLOSABLE.map(|(part, _)| self.ledger.limit(part, Stage::Close));
        self.least_closing = self.closing.into_iter().min().unwrap_or(0);
        self.has_news = true;
        self.credits.hasten();
    }

    /// Begins to exchange counts with a node that has started. Returns the first event for it.
    pub(crate) fn link(&mut self) -> Option<ClientEvent> {
        if self.ledger.budget().is_none() || self.announced.is_some() {
            return None;
        }
        (self.announced, self.has_news) = (Some(Holdings::default()), true);
        Some(ClientEvent::Holds(Part::Connections, ByteCount::new(0)))
    }

    /// Forgets a node that has ended.
    pub(crate) fn unlink(&mut self, limits: &Limits) {
        (self.announced, self.of_node, self.backlog) = Default::default();
        self.rooms.forget_grants();
        self.count_queued(0, 0);
        self.set_budget(limits);
    }

    /// The next count that the node must learn of.
    pub(crate) fn take_news(&mut self) -> Option<ClientEvent> {
        let announced = self.announced.as_mut().filter(|_| take(&mut self.has_news))?;
        let part = announced.follow(&self.own, self.ledger.step())?;
        self.has_news = true;
        Some(ClientEvent::Holds(part, ByteCount::new(self.own[part])))
    }

    /// Replaces the bytes of one queue for the node.
    pub(crate) fn count_queued(&mut self, before: usize, now: usize) {
        self.queued = self.queued + now - before;
        self.hold(Part::Requests, self.queued as u64 + self.backlog);
    }

    /// Replaces the bytes of the requests that the node has taken and not answered.
    pub(crate) fn count_backlog(&mut self, bytes: u64) {
        if replace(&mut self.backlog, bytes) != bytes {
            self.count_queued(0, 0);
        }
    }

    pub(crate) fn count_subscriptions(&mut self, bytes: u64) {
        self.subscriptions = bytes;
        self.hold(Part::Subscriptions, self.subscriptions + self.pulls);
    }

    pub(crate) fn count_pulls(&mut self, bytes: u64) {
        self.pulls = bytes;
        self.count_subscriptions(self.subscriptions);
    }

    /// The connections get several floors, because an operator needs one to remove data.
    pub(crate) fn refuses_clients(&self) -> bool {
        self.ledger.is_over(Part::Connections)
            && self.own[Part::Connections] / 4 >= self.ledger.floor()
    }

    pub(crate) fn count_connections(&mut self, clients: usize) {
        self.hold(Part::Connections, clients as u64 * CONNECTION);
    }

    /// Replaces one connection's charge. Returns the bytes of all clients.
    pub(crate) fn update(&mut self, charge: &mut Charge, new: Charge) -> usize {
        let old = replace(charge, new);
        let sum = &mut self.sum;
        sum.output = sum.output + new.output - old.output;
        sum.input = sum.input + new.input - old.input;
        sum.other = sum.other + new.other - old.other;
        sum.exempt = sum.exempt + new.exempt - old.exempt;
        sum.behind = sum.behind + new.behind - old.behind;
        sum.of_routes = sum.of_routes + new.of_routes - old.of_routes;
        if self.ledger.budget().is_some() {
            self.enter_buffers();
        }
        if (old.exempt, new.exempt) != (0, 0) {
            self.count_deliveries(&old, &new);
        }
        self.output() + self.sum.input + self.sum.other
    }

    /// Enters the buffers in the ledger. Most changes are small, and wait for further ones.
    fn enter_buffers(&mut self) {
        // The sum alone would count a shared payload for each of its receivers.
        let deliveries = self.sum.exempt.min(self.output());
        let buffers = [
            (Part::Deliveries, deliveries),
            (Part::Output, self.output() - deliveries),
            (Part::Input, self.sum.input),
            (Part::Routes, self.sum.of_routes),
        ];
        let least = self.ledger.step() / 8;
        for (part, bytes) in buffers {
            if self.own[part].abs_diff(bytes as u64) > least {
                self.hold(part, bytes as u64);
            }
        }
    }

    fn count_deliveries(&mut self, old: &Charge, new: &Charge) {
        self.readers = self.readers + usize::from(new.exempt > 0) - usize::from(old.exempt > 0);
        let counts = match old.space == new.space {
            true => [(new.space, old.exempt, new.exempt), (None, 0, 0)],
            false => [(old.space, old.exempt, 0), (new.space, 0, new.exempt)],
        };
        for (space, before, now) in counts {
            if let Some(space) = space {
                self.rooms.count(space, before, now, &self.ledger);
            }
        }
    }

    fn output(&self) -> usize {
        self.sum.output + self.payloads.bytes
    }

    /// If the connections are over a limit, returns the measure of each one's share in that, and the
    /// reason for closing the largest.
    pub(crate) fn excess(&self, limits: &Limits) -> Option<(Measure, &'static str)> {
        let output = self.output();
        let behind = self.sum.behind.min(output.saturating_sub(self.sum.exempt));
        if output + self.sum.input + self.sum.other > limits.max_client_memory {
            let all: Measure = |held| {
                held.client()
                    .map_or(0, |_| held.charged.other + held.charged.input + held.pending())
            };
            return Some((all, OVER_CLIENT_MEMORY));
        } else if behind > limits.max_total_pending {
            return Some((|held| held.charged.behind, OVER_CLIENT_MEMORY));
        }
        if (output + self.sum.input + self.sum.of_routes) as u64 <= self.least_closing {
            return None;
        }
        let least = MIN_MESSAGES * limits.max_payload as u64;
        let mut parts = CLOSABLE.iter().zip(self.closing);
        let ((_, measure), _) =
            parts.find(|((part, _), limit)| self.own[*part] > least.max(*limit))?;
        Some((*measure, OVER_BUDGET))
    }

    /// Lowers a queue's usual mark while its part is over its limit.
    pub(crate) fn queue_mark(&self, part: Part, usual: usize) -> usize {
        if self.ledger.is_over(part) { usual / SHORT } else { usual }
    }

    /// Lowers the unwritten bytes from which a client slows its publishers, while memory is short.
    pub(crate) fn publishing_mark(&self, limits: &Limits, usual: usize) -> usize {
        let room = limits.max_client_memory.saturating_sub(self.sum.input + self.sum.other);
        let is_short = self.output() > room / 2 || self.ledger.is_over(Part::Output);
        if is_short { usual.min(SHORT_MARK) } else { usual }
    }

    /// The same for the bytes from which JetStream pauses. Its readers get equal shares of half of its
    /// part, because each may get a further read beyond its share.
    pub(crate) fn delivery_mark(&self, limits: &Limits, usual: usize) -> usize {
        let usual = self.publishing_mark(limits, usual);
        if self.ledger.budget().is_none() {
            return usual;
        }
        let share = self.ledger.first_limit(Part::Deliveries) / 2 / self.readers.max(1) as u64;
        share.max(self.ledger.small_message()).min(usual as u64) as usize
    }
}
