//! Ends the pulls of clients, so that they pull again.
//!
//! A consumer with one replica cannot tell its successor who waits for it. So each router remembers where its
//! clients await the messages of their pulls on other servers. The successor has every router end those pulls, and
//! their clients pull again at once instead of waiting for a missed heartbeat.

use std::collections::BTreeMap;
use std::time::Duration;

use jetwake::Time;

use crate::accounts::Space;
use crate::connection::ConnectionKey;
use crate::envelope::Envelope;
use crate::subjects::NEXT;

/// The header of the status after which a client pulls again.
pub(crate) const LEADERSHIP_CHANGE: &[u8] = b"NATS/1.0 409 Leadership Change\r\n\r\n";
/// The least time for which a pull is remembered. The clients' pulls expire after 30 s.
const KEEP: Duration = Duration::from_mins(1);
/// Maximum bytes of all remembered pulls. A further client finds out by its heartbeats.
const MAX_BYTES: usize = 16 << 20;
/// The memory of a consumer's entry and of a pull, beside their subjects.
const CONSUMER_BYTES: usize = 200;
const PULL_BYTES: usize = 100;

/// A client's last pull of a consumer.
#[derive(Debug)]
pub(crate) struct Pull {
    pub(crate) client: ConnectionKey,
    pub(crate) inbox: Box<[u8]>,
    sent: Time,
}

/// The pulls of one consumer, by the numbers of their connections.
type OfConsumer = BTreeMap<u64, Pull>;

#[derive(Debug, Default)]
pub(crate) struct Pulls {
    /// By their subjects.
    all: BTreeMap<Space, BTreeMap<Box<[u8]>, OfConsumer>>,
    bytes: usize,
    prune_at: Option<Time>,
}

fn bytes_of(subject: &[u8], pulls: &OfConsumer) -> usize {
    let inboxes: usize = pulls.values().map(|pull| PULL_BYTES + pull.inbox.len()).sum();
    CONSUMER_BYTES + subject.len() + inboxes
}

impl Pulls {
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    pub(crate) const fn deadline(&self) -> Option<Time> {
        self.prune_at
    }

    /// Notes a client's message that leaves on a route. Returns whether it is remembered as a pull.
    #[inline]
    pub(crate) fn note(
        &mut self,
        now: Time,
        client: ConnectionKey,
        message: &Envelope<'_>,
    ) -> bool {
        let is_noted =
            message.to.starts_with(NEXT) && !message.reply.is_empty() && self.bytes < MAX_BYTES;
        if is_noted {
            let pull = Pull { client, inbox: message.reply.into(), sent: now };
            self.insert(message.space, &message.to, pull);
        }
        is_noted
    }

    fn insert(&mut self, space: Space, subject: &[u8], pull: Pull) {
        let number = pull.client.number;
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

    /// Takes the last pull of each client to a subject.
    pub(crate) fn take(&mut self, space: Space, subject: &[u8]) -> Vec<Pull> {
        let pulls = self.all.get_mut(&space).and_then(|consumers| consumers.remove(subject));
        self.bytes -= pulls.as_ref().map_or(0, |pulls| bytes_of(subject, pulls));
        pulls.unwrap_or_default().into_values().collect()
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
