//! The pulls that have left the cluster over a leaf connection.
//!
//! NATS has no request that cancels a pull, so the other side may serve one after its right has ended here. Every
//! server therefore knows these pulls by their inboxes, and the [gate](crate::gate) refuses the deliveries of
//! those that have ended. A new pull with the same subject and inbox replaces the old one.

use std::time::Duration;

use bytes::Bytes;
use jetwake::Time;
use jetwake::sorted::{SortedMap, SortedSet};
use jetwake::wire::PullRequest;

use crate::accounts::Space;
use crate::connection::ConnectionKey;
use crate::envelope::Envelope;
use crate::subjects::{
    ACK, NEXT_AFTER_ACK, SERVICE_REPLY, consumer_of, is_for_jetstream, is_pull, without_gateway,
};

/// The time that a pull may need to reach its consumer, and its last delivery to return.
const TRANSIT: Duration = Duration::from_mins(1);
/// Maximum bytes of all pulls. Beyond that, the users that have the most lose their oldest.
const MAX_BYTES: usize = 4 << 20;
/// The memory of a pull beside its subjects and its user's name.
const PULL_BYTES: usize = 256;
const HEARTBEAT: &[u8] = b"NATS/1.0 100";

/// Reads the body of a request as that of a pull, if it names a batch. nats-server takes its keys in any case.
fn read_body(body: &[u8]) -> Option<PullRequest> {
    let is_batch = |word: &[u8; 5]| word.eq_ignore_ascii_case(b"batch");
    let names_batch = match body.trim_ascii_start().first()? {
        b'{' => body.array_windows().any(is_batch),
        first => first.is_ascii_digit() || *first == b'+',
    };
    let body = names_batch.then(|| body.to_ascii_lowercase())?;
    PullRequest::decode(&body.into(), &jetwake::Limits::default()).ok()
}

/// What the servers tell each other of a pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Notice<'a> {
    pub(crate) space: Space,
    pub(crate) inbox: &'a [u8],
    pub(crate) subject: &'a [u8],
    pub(crate) user: &'a [u8],
    /// The time after which no delivery comes, unless the pull never expires.
    pub(crate) lifetime: Option<Duration>,
    pub(crate) is_ended: bool,
}

impl<'a> Notice<'a> {
    /// Describes a user's request, if that is a pull. The other side may import a consumer under any subject, so a
    /// request for several messages counts too.
    pub(crate) fn of_request(request: &Envelope<'a>, user: &'a [u8]) -> Option<Self> {
        let is_named = is_pull(&request.to, request.payload);
        let body = request.payload.strip_prefix(NEXT_AFTER_ACK).unwrap_or(request.payload);
        let PullRequest { batch, expires, .. } = read_body(body).unwrap_or_default();
        let expires = u64::try_from(expires).ok().filter(|nanos| *nanos > 0);
        (is_named || batch > 1).then_some(Self {
            space: request.space,
            inbox: without_gateway(request.reply),
            subject: request.to.0,
            user,
            lifetime: expires.map(|nanos| Duration::from_nanos(nanos) + TRANSIT),
            is_ended: false,
        })
    }
}

/// The party from which a server has the latest state of a pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// The local connection that has made it.
    Sender(ConnectionKey),
    /// This server has ended it.
    Server,
    Route,
}

#[derive(Clone, Debug)]
pub(crate) struct RemotePull {
    pub(crate) space: Space,
    pub(crate) inbox: Bytes,
    pub(crate) subject: Bytes,
    pub(crate) user: Bytes,
    source: Source,
    until: Option<Time>,
    is_ended: bool,
    /// A later pull has a higher number.
    serial: u64,
}

impl RemotePull {
    /// Its connection, if that is one of this server.
    pub(crate) const fn sender(&self) -> Option<ConnectionKey> {
        if let Source::Sender(key) = self.source { Some(key) } else { None }
    }

    /// Whether its subject shows that it is a pull. Any other may be an ordinary request, whose client expects
    /// no status and has no reason to reconnect.
    pub(crate) fn is_certain(&self) -> bool {
        self.subject.starts_with(ACK) || is_pull(&self.subject, b"")
    }

    /// Whether this server tells a new route of it.
    pub(crate) fn is_owned_here(&self) -> bool {
        self.source != Source::Route
    }

    pub(crate) fn notice(&self, now: Time) -> Notice<'_> {
        let Self { space, inbox, subject, user, until, is_ended, .. } = self;
        let lifetime = until.map(|until| until.since(now));
        Notice { space: *space, inbox, subject, user, lifetime, is_ended: *is_ended }
    }

    fn bytes(&self) -> usize {
        PULL_BYTES + self.inbox.len() + self.subject.len() + self.user.len()
    }

    /// Whether a message to its inbox may be one of its own, for a receiver with this user's name. Anyone can name
    /// any inbox, so other users lose only what certainly belongs to the pull.
    fn covers(&self, message: &Envelope<'_>, user: Option<&[u8]>) -> bool {
        let ack = without_gateway(message.reply);
        let is_delivery = ack.starts_with(ACK);
        let is_own_inbox = user == Some(&self.user) || self.inbox.starts_with(SERVICE_REPLY);
        let is_own_consumer =
            is_for_jetstream(&self.subject) && consumer_of(&self.subject) == consumer_of(ack);
        // A client that has not learned of the end notices it by the missing heartbeats.
        is_own_inbox && (is_delivery || message.header.starts_with(HEARTBEAT))
            || is_delivery && is_own_consumer
    }
}

#[derive(Debug, Default)]
pub(crate) struct RemotePulls {
    by_inbox: SortedMap<Bytes, Vec<RemotePull>>,
    bytes: usize,
    /// The number of pulls that have ended.
    ended: usize,
    last_serial: u64,
    prune_at: Option<Time>,
}

impl RemotePulls {
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    pub(crate) const fn deadline(&self) -> Option<Time> {
        self.prune_at
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &RemotePull> {
        self.by_inbox.values().flatten()
    }

    /// The pulls whose messages come to an inbox.
    fn at(&self, space: Space, inbox: &[u8]) -> impl Iterator<Item = &RemotePull> {
        self.by_inbox.get(inbox).into_iter().flatten().filter(move |pull| pull.space == space)
    }

    /// The pulls with this inbox that have not ended.
    pub(crate) fn open_at(&self, space: Space, inbox: &[u8]) -> impl Iterator<Item = &RemotePull> {
        self.at(space, inbox).filter(|pull| !pull.is_ended)
    }

    pub(crate) fn open(&self) -> impl Iterator<Item = &RemotePull> {
        self.all().filter(|pull| !pull.is_ended)
    }

    #[inline]
    pub(crate) const fn has_ended_any(&self) -> bool {
        self.ended > 0
    }

    /// Whether a message from a leaf connection belongs to a pull that has ended. `user` is that of its receiver.
    pub(crate) fn bars(&self, message: &Envelope<'_>, user: Option<&[u8]>) -> bool {
        self.at(message.space, &message.to).any(|pull| pull.is_ended && pull.covers(message, user))
    }

    /// Whether a local connection repeats a pull that the servers will remember for long enough.
    pub(crate) fn is_known(&self, now: Time, notice: &Notice<'_>, sender: ConnectionKey) -> bool {
        let needed = notice.lifetime.map(|lifetime| now + (lifetime - TRANSIT / 2));
        self.open_at(notice.space, notice.inbox).any(|pull| {
            pull.subject == notice.subject
                && pull.source == Source::Sender(sender)
                && pull.until.is_none_or(|until| needed.is_some_and(|needed| needed <= until))
        })
    }

    /// Adds or replaces a pull.
    pub(crate) fn set(&mut self, now: Time, notice: Notice<'_>, source: Source) {
        let Notice { space, lifetime, is_ended, .. } = notice;
        let [inbox, subject, user] =
            [notice.inbox, notice.subject, notice.user].map(Bytes::copy_from_slice);
        let mut until = lifetime.map(|lifetime| now + lifetime);
        let pulls = self.by_inbox.entry(inbox.clone()).or_default();
        for old in pulls.extract_if(.., |old| old.space == space && old.subject == subject) {
            // The other side may still serve the old one.
            until = until.zip(old.until).map(|(new, old)| new.max(old));
            self.bytes -= old.bytes();
            self.ended -= usize::from(old.is_ended);
        }
        self.last_serial += 1;
        let serial = self.last_serial;
        let pull = RemotePull { space, inbox, subject, user, source, until, is_ended, serial };
        self.bytes += pull.bytes();
        self.ended += usize::from(is_ended);
        pulls.reserve_exact(usize::from(pulls.is_empty()));
        pulls.push(pull);
        if until.is_some() {
            self.prune_at.get_or_insert(now + TRANSIT);
        }
        if self.bytes > MAX_BYTES {
            self.make_room();
        }
    }

    /// Forgets a quarter of the pulls: those that have the most later ones of their user. The ended pulls count
    /// apart, so that no new pull displaces them.
    fn make_room(&mut self) {
        let owner = |pull: &RemotePull| (pull.space, pull.user.clone(), pull.is_ended);
        let mut pulls = Vec::from_iter(self.all().map(|pull| (owner(pull), pull.serial)));
        pulls.sort_unstable();
        let mut ranked = Vec::new();
        for of_owner in pulls.chunk_by(|one, other| one.0 == other.0) {
            let newest_first = of_owner.iter().rev().enumerate();
            ranked.extend(newest_first.map(|(later, (_, serial))| (usize::MAX - later, *serial)));
        }
        ranked.sort_unstable();
        ranked.truncate(ranked.len().div_ceil(4));
        let forgotten = SortedSet::from_iter(ranked.into_iter().map(|(_, serial)| serial));
        self.retain(|pull| !forgotten.contains(&pull.serial));
    }

    fn retain(&mut self, is_kept: impl Fn(&RemotePull) -> bool) {
        self.by_inbox.retain(|_, pulls| {
            pulls.retain(&is_kept);
            !pulls.is_empty()
        });
        self.bytes = self.all().map(RemotePull::bytes).sum();
        self.ended = self.all().filter(|pull| pull.is_ended).count();
    }

    /// Forgets the expired pulls, if that is due.
    pub(crate) fn expire(&mut self, now: Time) {
        if self.prune_at.take_if(|due| *due <= now).is_some() {
            self.retain(|pull| pull.until.is_none_or(|until| now < until));
            let may_expire = self.all().any(|pull| pull.until.is_some());
            self.prune_at = may_expire.then(|| now + TRANSIT);
        }
    }
}
