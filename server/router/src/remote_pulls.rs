//! The pulls that have left the cluster over a leaf connection.
//!
//! NATS has no request that cancels a pull, so the other side may serve one after its right has ended here. Every
//! server therefore knows these pulls by their inboxes, and the [gate](crate::gate) refuses their deliveries to
//! a connection of the same user that may no longer make them. A pull that may no longer leave has *ended* for all
//! users. A new pull with the same subject and inbox replaces the old one.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use jetwake::Time;
use jetwake::wire::PullRequest;

use crate::Client;
use crate::accounts::Space;
use crate::connection::ConnectionKey;
use crate::envelope::Envelope;
use crate::subjects::{
    ACK, NEXT_AFTER_ACK, SERVICE_REPLY, consumer_of, is_for_jetstream, is_pull,
    without_ack_numbers, without_gateway,
};

/// The time that a pull may need to reach its consumer, and its last delivery to return.
const TRANSIT: Duration = Duration::from_mins(1);
/// Maximum bytes of all pulls. Beyond that, the users with the most pulls lose some.
const MAX_BYTES: usize = 4 << 20;
/// The memory of a pull beside its subjects and its user's name.
const PULL_BYTES: usize = 256;
const HEARTBEAT: &[u8] = b"NATS/1.0 100";

/// Whether a body may ask a consumer for several messages. Parsers differ on unusual JSON, so the key suffices.
fn may_ask_for_batch(body: &[u8]) -> bool {
    let is_batch = |word: &[u8; 7]| word.eq_ignore_ascii_case(br#""batch""#);
    let is_escaped_letter = |text: &[u8; 5]| matches!(text, [b'\\', b'u', b'0', b'0', b'4'..=b'7']);
    match body.trim_ascii() {
        json @ [b'{', ..] => {
            json.array_windows().any(is_batch) || json.array_windows().any(is_escaped_letter)
        }
        number @ [b'0'..=b'9' | b'+', ..] => str::from_utf8(number)
            .is_ok_and(|text| text.parse::<u64>().is_ok_and(|batch| batch > 1)),
        _ => false,
    }
}

/// The expiry in a pull's body, if every server reads the same.
fn expiry_in(body: &[u8]) -> Option<Duration> {
    let decode =
        |body: Vec<u8>| PullRequest::decode(&body.into(), &jetwake::Limits::default()).ok();
    // nats-server takes the keys in any case, and jetwake does not.
    let folded = decode(body.to_ascii_lowercase())?;
    let is_plain = !body.iter().any(u8::is_ascii_uppercase)
        || decode(body.into()).is_some_and(|exact| exact.expires == folded.expires);
    let nanos = u64::try_from(folded.expires).ok().filter(|nanos| is_plain && *nanos > 0);
    nanos.map(Duration::from_nanos)
}

/// One subject for all acks to a consumer, and any other subject as it is.
pub(crate) fn for_all_acks(subject: &[u8]) -> Cow<'_, [u8]> {
    match subject.starts_with(ACK) {
        true => [without_ack_numbers(subject), b".1.1.1.1.1"].concat().into(),
        false => subject.into(),
    }
}

/// Whether a client's permissions allow a pull with this subject. An ack that pulls may be a permitted response.
fn may_pull(client: &Client, subject: &[u8]) -> bool {
    let may_respond = || client.user().is_some_and(|user| user.permissions.responses.is_some());
    client.may_publish(subject) || subject.starts_with(ACK) && may_respond()
}

/// What the servers tell each other of a pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Notice<'a> {
    pub(crate) space: Space,
    pub(crate) inbox: &'a [u8],
    pub(crate) subject: &'a [u8],
    /// The subject to which its user's permissions apply. That of a leaf connection is not yet mapped.
    pub(crate) published: &'a [u8],
    pub(crate) user: &'a [u8],
    /// The time after which no delivery comes, unless the pull never expires.
    pub(crate) lifetime: Option<Duration>,
    pub(crate) is_ended: bool,
    /// Whether the sender has only heard of the pull, so that its state may be outdated.
    pub(crate) is_relayed: bool,
}

impl<'a> Notice<'a> {
    /// Describes a user's request, if that is a pull. The other side may import a consumer under any subject, so a
    /// request that may ask for several messages counts too.
    pub(crate) fn of_request(request: &Envelope<'a>, user: &'a [u8]) -> Option<Self> {
        let is_named = is_pull(&request.to, request.payload);
        let body = request.payload.strip_prefix(NEXT_AFTER_ACK).unwrap_or(request.payload);
        let may_be_pull = may_ask_for_batch(body);
        let expires = may_be_pull.then(|| expiry_in(body)).flatten();
        (is_named || may_be_pull).then_some(Self {
            space: request.space,
            inbox: without_gateway(request.reply),
            subject: request.to.0,
            published: request.to.0,
            user,
            lifetime: expires.map(|expires| expires + TRANSIT),
            is_ended: false,
            is_relayed: false,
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
    pub(crate) published: Bytes,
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

    pub(crate) fn notice(&self, now: Time) -> Notice<'_> {
        let Self { space, inbox, subject, published, user, until, is_ended, .. } = self;
        let lifetime = until.map(|until| until.since(now));
        let is_relayed = self.source == Source::Route;
        Notice {
            space: *space,
            inbox,
            subject,
            published,
            user,
            lifetime,
            is_ended: *is_ended,
            is_relayed,
        }
    }

    fn bytes(&self) -> usize {
        PULL_BYTES + self.inbox.len() + self.subject.len() + self.published.len() + self.user.len()
    }

    fn is_like(&self, notice: &Notice<'_>) -> bool {
        self.subject == notice.subject && (self.is_ended || self.published == notice.published)
    }

    fn is_of(&self, client: &Client) -> bool {
        client.user().is_some_and(|user| user.name == self.user)
    }

    /// Whether its right has ended, as far as a receiver is concerned.
    fn is_lost_to(&self, receiver: Option<&Client>) -> bool {
        self.is_ended
            || receiver
                .is_some_and(|client| self.is_of(client) && !may_pull(client, &self.published))
    }

    /// Whether a delivery to its inbox may be one of its own. Anyone can name any inbox, so other users lose only
    /// what certainly belongs to the pull.
    fn covers(&self, ack: &[u8], receiver: Option<&Client>) -> bool {
        match is_for_jetstream(&self.subject) {
            true => consumer_of(&self.subject) == consumer_of(ack),
            false => {
                receiver.is_some_and(|client| self.is_of(client))
                    || self.inbox.starts_with(SERVICE_REPLY)
            }
        }
    }
}

/// The serial numbers of one user's pulls. The certain pulls come first, and among them the newest of each subject.
fn by_importance(mut pulls: Vec<&RemotePull>) -> impl Iterator<Item = u64> {
    pulls.sort_unstable_by_key(|pull| (&pull.subject, Reverse(pull.serial)));
    let mut keys = Vec::new();
    for of_subject in pulls.chunk_by(|one, other| one.subject == other.subject) {
        for (newer, pull) in of_subject.iter().enumerate() {
            keys.push((!pull.is_certain(), newer, Reverse(pull.serial)));
        }
    }
    keys.sort_unstable();
    keys.into_iter().map(|(.., Reverse(serial))| serial)
}

#[derive(Debug, Default)]
pub(crate) struct RemotePulls {
    by_inbox: BTreeMap<Bytes, Vec<RemotePull>>,
    bytes: usize,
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
    pub(crate) const fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Whether a message from a leaf connection belongs to a pull that its receiver has lost.
    pub(crate) fn bars(&self, message: &Envelope<'_>, receiver: Option<&Client>) -> bool {
        let (ack, pulls) = (without_gateway(message.reply), || self.at(message.space, &message.to));
        if ack.starts_with(ACK) {
            return pulls().any(|pull| pull.covers(ack, receiver) && pull.is_lost_to(receiver));
        }
        // A client that has not learned of the end notices it by the missing heartbeats.
        let own = || pulls().filter(|pull| receiver.is_some_and(|client| pull.is_of(client)));
        message.header.starts_with(HEARTBEAT)
            && own().next().is_some()
            && own().all(|pull| pull.is_lost_to(receiver))
    }

    /// Whether a local connection repeats a pull that the servers will remember for long enough.
    pub(crate) fn is_known(&self, now: Time, notice: &Notice<'_>, sender: ConnectionKey) -> bool {
        let needed = notice.lifetime.map(|lifetime| now + (lifetime - TRANSIT / 2));
        self.open_at(notice.space, notice.inbox).any(|pull| {
            pull.is_like(notice)
                && pull.source == Source::Sender(sender)
                && pull.until.is_none_or(|until| needed.is_some_and(|needed| needed <= until))
        })
    }

    /// Takes the notice of another server. A relayed one only adds a pull that this server has missed or forgotten.
    pub(crate) fn learn(&mut self, now: Time, notice: Notice<'_>) {
        let is_same = |pull: &RemotePull| {
            pull.is_like(&notice) && (pull.is_ended || pull.user == notice.user)
        };
        if !(notice.is_relayed && self.at(notice.space, notice.inbox).any(is_same)) {
            self.set(now, notice, Source::Route);
        }
    }

    /// Adds or replaces a pull.
    pub(crate) fn set(&mut self, now: Time, notice: Notice<'_>, source: Source) {
        let Notice { space, lifetime, is_ended, .. } = notice;
        let [inbox, subject, published, user] =
            [notice.inbox, notice.subject, notice.published, notice.user]
                .map(Bytes::copy_from_slice);
        let mut until = lifetime.map(|lifetime| now + lifetime);
        let pulls = self.by_inbox.entry(inbox.clone()).or_default();
        let is_replaced = |old: &mut RemotePull| {
            old.space == space && old.is_like(&notice) && (old.is_ended || old.user == user)
        };
        for old in pulls.extract_if(.., is_replaced) {
            // The other side may still serve the old one.
            until = until.zip(old.until).map(|(new, old)| new.max(old));
            self.bytes -= old.bytes();
        }
        self.last_serial += 1;
        let serial = self.last_serial;
        let pull =
            RemotePull { space, inbox, subject, published, user, source, until, is_ended, serial };
        self.bytes += pull.bytes();
        pulls.reserve_exact(usize::from(pulls.is_empty()));
        pulls.push(pull);
        if until.is_some() {
            self.prune_at.get_or_insert(now + TRANSIT);
        }
        if self.bytes > MAX_BYTES {
            self.make_room();
        }
    }

    /// Forgets a quarter of the pulls, from the users that have the most. The ended pulls count apart, so that no
    /// new pull displaces them.
    fn make_room(&mut self) {
        let mut by_owner = BTreeMap::<_, Vec<_>>::new();
        for pull in self.all() {
            by_owner.entry((pull.space, &pull.user, pull.is_ended)).or_default().push(pull);
        }
        let mut ranked = Vec::new();
        for pulls in by_owner.into_values() {
            ranked.extend(by_importance(pulls).enumerate());
        }
        ranked.sort_unstable_by_key(|(rank, serial)| (Reverse(*rank), *serial));
        ranked.truncate(ranked.len().div_ceil(4));
        let forgotten = BTreeSet::from_iter(ranked.into_iter().map(|(_, serial)| serial));
        self.retain(|pull| !forgotten.contains(&pull.serial));
    }

    fn retain(&mut self, is_kept: impl Fn(&RemotePull) -> bool) {
        self.by_inbox.retain(|_, pulls| {
            pulls.retain(&is_kept);
            !pulls.is_empty()
        });
        self.bytes = self.all().map(RemotePull::bytes).sum();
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
