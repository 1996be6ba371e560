//! Keeps the clients' messages from JetStream while a leader hands its group to a successor.
//!
//! Invariant: JetStream gets each kept message at most once, and in its sender's order. Clients that
//! subscribe to its subject get it without delay. Only the rest of an atomic batch that has begun passes.

use std::time::Duration;

use bytes::Bytes;
use jetwake::event::{ClientEvent, ClientMessage};
use jetwake::sorted::{SortedMap, SortedSet};
use jetwake::stream::header_field;
use jetwake::subject::is_valid_filter;
use jetwake::{FilterTree, Time};

use crate::accounts::Space;
use crate::congestion::{HIGH_MARK, Wait};
use crate::forward::Origin;
use crate::frame::{Audience, Frame, Routed};
use crate::protocol::Message;
use crate::publish::report_no_responders;
use crate::{Barrier, ConnectionId, Router};
use jetwake::ledger::Part;

/// The time after which a hold ends by itself. A leader without a successor resumes its service sooner.
const MAX_HOLD: Duration = Duration::from_secs(4);
/// The memory of a kept message beyond its contents.
const MESSAGE_OVERHEAD: usize = 192;

#[derive(Debug)]
struct Kept {
    message: ClientMessage,
    /// The client and the number of its connection, unless the node has returned the message.
    sender: Option<(ConnectionId, u64)>,
}

#[derive(Debug)]
struct Hold {
    space: Space,
    name: Bytes,
    subjects: Vec<Bytes>,
    until: Time,
    messages: Vec<Kept>,
    bytes: usize,
    /// The ids of the atomic batches that begin among those messages.
    batches: SortedSet<Bytes>,
}

/// The holds of all servers' leaders.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    /// By their numbers, which are in the order of their beginnings and of their deadlines.
    all: SortedMap<u64, Hold>,
    last_number: u64,
    numbers: SortedMap<(Space, Bytes), u64>,
    /// The numbers of the holds for each subject filter.
    filters: SortedMap<Space, FilterTree<SortedSet<u64>>>,
    /// The local node's holds that it does not know as begun everywhere, oldest first.
    unconfirmed: Vec<(Barrier, Space, String)>,
    bytes: usize,
}

impl Holds {
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.all.values().next().map(|hold| hold.until)
    }

    pub(crate) const fn has_messages(&self) -> bool {
        self.bytes > 0
    }

    /// Begins a hold. It takes over the messages of an earlier one with its name.
    pub(crate) fn begin(&mut self, now: Time, space: Space, name: &[u8], subjects: &[u8]) {
        let earlier = self.remove(space, name).map(|it| (it.messages, it.bytes, it.batches));
        let (messages, bytes, batches) = earlier.unwrap_or_default();
        let subjects = subjects.split(|byte| *byte == b' ').filter(|it| is_valid_filter(it));
        let subjects: Vec<_> = subjects.map(Bytes::copy_from_slice).collect();
        self.last_number += 1;
        let filters = self.filters.entry(space).or_default();
        for subject in &subjects {
            let mut numbers = filters.remove(subject).unwrap_or_default();
            numbers.insert(self.last_number);
            filters.insert(subject, numbers);
        }
        let (name, until) = (Bytes::copy_from_slice(name), now + MAX_HOLD);
        self.numbers.insert((space, name.clone()), self.last_number);
        self.bytes += bytes;
        let hold = Hold { space, name, subjects, until, messages, bytes, batches };
        self.all.insert(self.last_number, hold);
    }

    fn remove(&mut self, space: Space, name: &[u8]) -> Option<Hold> {
        let number = self.numbers.remove(&(space, Bytes::copy_from_slice(name)))?;
        let (hold, filters) = (self.all.remove(&number)?, self.filters.get_mut(&space)?);
        for subject in &hold.subjects {
            let mut numbers = filters.remove(subject).unwrap_or_default();
            numbers.remove(&number);
            if !numbers.is_empty() {
                filters.insert(subject, numbers);
            }
        }
        if filters.is_empty() {
            self.filters.remove(&space);
        }
        self.bytes -= hold.bytes;
        Some(hold)
    }

    /// Keeps a message if a hold covers it, and returns whether one does.
    fn keep(&mut self, routed: &Routed<'_>, sender: Option<(ConnectionId, u64)>) -> bool {
        let Some(filters) = self.filters.get(&routed.space) else { return false };
        let mut oldest = u64::MAX;
        filters.matching(routed.to, &mut |all| oldest = all.iter().fold(oldest, |a, b| a.min(*b)));
        let Some(hold) = self.all.get_mut(&oldest) else { return false };
        let Message { subject, reply, header, payload } = routed.message;
        // The leader completes the atomic batches that have begun.
        if let Some(id) = header_field(header, "Nats-Batch-Id") {
            if header_field(header, "Nats-Batch-Sequence").is_none_or(|it| it.trim_ascii() == b"1")
            {
                hold.batches.insert(Bytes::copy_from_slice(id));
            } else if !hold.batches.contains(id) {
                return false;
            }
        }
        let bytes = MESSAGE_OVERHEAD + subject.len() + reply.len() + routed.message.size();
        let [subject, reply, header, payload] =
            [subject, reply, header, payload].map(Bytes::copy_from_slice);
        let message = ClientMessage { subject, reply, header, payload };
        hold.messages.push(Kept { message, sender });
        hold.bytes += bytes;
        self.bytes += bytes;
        true
    }
}

/// Keeps the message of a local client if a hold covers it, and returns whether one does.
pub(crate) fn keep_for_client(router: &mut Router, routed: &Routed<'_>) -> bool {
    let client = router.congestion.pressure.client;
    let Some(id) = client.filter(|_| !router.holds.all.is_empty()) else { return false };
    let sender = Some((id, router.connections[id.0].number));
    // Each server has its own copy of a hub's message, and would pass that to the successor.
    let may_wait = !router.traces.is_dry_run() && !router.leaves.is_confined();
    let is_kept = may_wait && router.holds.keep(routed, sender);
    if is_kept && router.holds.bytes >= router.memory.queue_mark(Part::Requests, HIGH_MARK) {
        router.congestion.pressure.wait = Some(Wait::Holds);
    }
    is_kept
}

/// Performs [`ClientCommand::Hold`](jetwake::command::ClientCommand::Hold).
pub(crate) fn begin_everywhere(router: &mut Router, space: Space, name: &str, subjects: &[Bytes]) {
    let mapped = subjects.iter().map(|it| router.without_domain(it).unwrap_or_else(|| it.to_vec()));
    let subjects = &mapped.collect::<Vec<_>>().join(&b' ');
    router.holds.begin(router.now, space, name.as_bytes(), subjects);
    router.broadcast(&Frame::Hold { space, name: name.as_bytes(), subjects });
    let barrier = Barrier::send(router);
    router.holds.unconfirmed.push((barrier, space, name.into()));
    confirm(router);
}

/// Tells the node of the holds that have begun on all servers.
pub(crate) fn confirm(router: &mut Router) {
    let passed = router.holds.unconfirmed.partition_point(|(it, ..)| it.is_passed(router));
    for (_, space, name) in router.holds.unconfirmed.drain(..passed).collect::<Vec<_>>() {
        router.send_to_node(space, |queue| queue.push(ClientEvent::Held(name), 0));
    }
}

/// Ends a hold, if it exists, and routes its messages.
pub(crate) fn release(router: &mut Router, space: Space, name: &[u8]) {
    let Some(hold) = router.holds.remove(space, name) else { return };
    router.holds.unconfirmed.retain(|(_, of, it)| (*of, it.as_bytes()) != (space, name));
    hold.messages.iter().for_each(|kept| route(router, space, &kept.message, kept.sender));
    router.resume(Wait::Holds);
}

/// Ends the holds that no leader has released in time.
pub(crate) fn expire(router: &mut Router) {
    while let Some(hold) = router.holds.all.values().next().filter(|it| it.until <= router.now) {
        let (space, name) = (hold.space, hold.name.clone());
        release(router, space, &name);
    }
}

/// Sends a message to JetStream, unless a hold covers it.
pub(crate) fn route(
    router: &mut Router,
    space: Space,
    ClientMessage { subject, reply, header, payload }: &ClientMessage,
    sender: Option<(ConnectionId, u64)>,
) {
    let message = Message { subject, reply, header, payload };
    let routed = Routed { space, to: subject, audience: Audience::Nodes, message };
    if router.holds.keep(&routed, sender) || router.forward(Origin::Client(0), &routed) {
        return;
    }
    let is_open = |(id, number): &(ConnectionId, u64)| {
        router.connection(*id).is_some_and(|it| it.number == *number && it.closed().is_none())
    };
    if let Some((id, _)) = sender.filter(is_open) {
        report_no_responders(router, id, &message);
    }
}
