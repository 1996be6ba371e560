//! Remembers where the local clients await the messages of their pulls on other servers.
//!
//! A consumer with one replica cannot tell its successor who waits for it. The successor therefore has every
//! router end those pulls, and their clients pull again at once instead of waiting for a missed heartbeat.

use std::time::Duration;

use jetwake::Time;
use jetwake::ledger::Part;
use jetwake::sorted::SortedMap;

use crate::accounts::Space;
use crate::protocol::Message;
use crate::{ConnectionId, Router};

pub(crate) const NEXT: &[u8] = b"$JS.API.CONSUMER.MSG.NEXT.";
const LEADERSHIP_CHANGE: &[u8] = b"NATS/1.0 409 Leadership Change\r\n\r\n";
/// The least time for which a pull is remembered. The clients' pulls expire after 30 s.
const KEEP: Duration = Duration::from_mins(1);
/// Maximum bytes of all remembered pulls. A further client finds out by its heartbeats.
const MAX_BYTES: usize = 16 << 20;
/// The memory of a consumer's entry and of a pull, beside their subjects.
const CONSUMER_BYTES: usize = 200;
const PULL_BYTES: usize = 100;

/// A client's last pull of a consumer.
#[derive(Debug)]
struct Pull {
    client: ConnectionId,
    inbox: Box<[u8]>,
    sent: Time,
}

/// The pulls of one consumer, by the numbers of their connections.
type OfConsumer = SortedMap<u64, Pull>;

#[derive(Debug, Default)]
pub(crate) struct Pulls {
    /// By their subjects.
    all: SortedMap<Space, SortedMap<Box<[u8]>, OfConsumer>>,
    bytes: usize,
    pub(crate) prune_at: Option<Time>,
}

fn bytes_of(subject: &[u8], pulls: &OfConsumer) -> usize {
    let inboxes: usize = pulls.values().map(|pull| PULL_BYTES + pull.inbox.len()).sum();
    CONSUMER_BYTES + subject.len() + inboxes
}

impl Pulls {
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    fn insert(&mut self, space: Space, subject: &[u8], number: u64, pull: Pull) {
        let consumers = self.all.entry(space).or_default();
        if !consumers.contains_key(subject) {
            self.bytes += CONSUMER_BYTES + subject.len();
            consumers.insert(subject.into(), OfConsumer::new());
        }
        self.prune_at.get_or_insert(pull.sent + KEEP);
        self.bytes += PULL_BYTES + pull.inbox.len();
        let earlier = consumers.get_mut(subject).and_then(|pulls| pulls.insert(number, pull));
        self.bytes -= earlier.map_or(0, |earlier| PULL_BYTES + earlier.inbox.len());
    }

    fn take(&mut self, space: Space, subject: &[u8]) -> OfConsumer {
        let pulls = self.all.get_mut(&space).and_then(|consumers| consumers.remove(subject));
        self.bytes -= pulls.as_ref().map_or(0, |pulls| bytes_of(subject, pulls));
        pulls.unwrap_or_default()
    }

    /// Forgets the old pulls, if that is due.
    pub(crate) fn expire(&mut self, now: Time) {
        if self.prune_at.take_if(|due| *due <= now).is_none() {
            return;
        }
        self.bytes = 0;
        self.all.retain(|_, consumers| {
            consumers.retain(|subject, pulls| {
                pulls.retain(|_, pull| now < pull.sent + KEEP);
                self.bytes += if pulls.is_empty() { 0 } else { bytes_of(subject, pulls) };
                !pulls.is_empty()
            });
            !consumers.is_empty()
        });
        self.prune_at = (!self.all.is_empty()).then(|| now + KEEP);
    }
}

/// Notes a message that leaves on a route, if it is a local client's pull.
#[inline]
pub(crate) fn note(router: &mut Router, space: Space, message: &Message<'_>) {
    let is_pull = message.subject.starts_with(NEXT) && !message.reply.is_empty();
    let Some(client) = router.congestion.pressure.client.filter(|_| is_pull) else { return };
    if router.pulls.bytes < MAX_BYTES {
        let pull = Pull { client, inbox: message.reply.into(), sent: router.now };
        router.pulls.insert(space, message.subject, router.connections[client.0].number, pull);
        count(router);
    }
}

/// Tells the local clients that their pulls to a subject have ended.
pub(crate) fn end(router: &mut Router, space: Space, subject: &[u8]) {
    for (number, Pull { client, inbox, .. }) in router.pulls.take(space, subject) {
        let connection = router.connection(client);
        if connection.is_some_and(|held| held.number == number && held.closed().is_none()) {
            router.answer(client, &inbox, LEADERSHIP_CHANGE, b"");
        }
    }
    count(router);
}

/// Brings the ledger up to date. It counts the state of pulls, imports and leaves among the subscriptions.
pub(crate) fn count(router: &mut Router) {
    let of_others = router.imports.bytes() + router.replies.bytes() + router.leaves.bytes as u64;
    router
        .memory
        .hold(Part::Subscriptions, router.table.bytes() + router.pulls.bytes() + of_others);
}
