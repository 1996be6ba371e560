//! The reply subjects of the requests that have crossed into another account.
//!
//! The service sees `_R_.<server>.<id>` in place of the requester's own. This server keeps the real one,
//! and subscribes to all of its ids in that account. A pull has a subscription of its own instead, because
//! its consumer must see when the requester leaves or is slow.
//!
//! Invariant: a message enters the requester's account only from the account that got the request, with the
//! id's secret, as often and as long as the export allows, and while the requester has the right to ask.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use jetwake::Time;
use jetwake::internals::Random;
use jetwake::subject::matches;

use crate::ConnectionId;
use crate::accounts::Space;
use crate::connection::ConnectionKey;
use crate::envelope::RoutingSubject;
use crate::imports::Passage;
use crate::sharing::{Export, ResponseType};
use crate::subjects::{SERVICE_REPLY, without_ack_numbers};
use crate::table::Key;

/// The memory of an open request beside its subjects, and the further memory of a pull.
const REQUEST_BYTES: usize = 256;
const PULL_BYTES: usize = 192;
/// The interval at which expired requests are removed.
const SWEEP: Duration = Duration::from_secs(10);

/// The terms on which a request gets responses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terms {
    /// The account of the request's sender, and the one that it has entered.
    pub(crate) requester: Space,
    pub(crate) responder: Space,
    pub(crate) response_type: ResponseType,
    pub(crate) threshold: Duration,
    /// The connection that has sent the request, unless the server has.
    pub(crate) sender: Option<ConnectionKey>,
    /// Whether that connection asks a consumer for messages.
    pub(crate) is_pull: bool,
}

impl Terms {
    pub(crate) const fn new(
        requester: Space,
        responder: Space,
        response_type: ResponseType,
    ) -> Self {
        let threshold = Export::RESPONSE_THRESHOLD;
        Self { requester, responder, response_type, threshold, sender: None, is_pull: false }
    }

    pub(crate) fn puller(&self) -> Option<ConnectionKey> {
        self.sender.filter(|_| self.is_pull)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct OpenRequest {
    pub(crate) id: RequestId,
    reply: Bytes,
    pub(crate) terms: Terms,
    pub(crate) passage: Passage,
    pub(crate) expires: Time,
}

impl OpenRequest {
    /// The requester's own reply subject.
    pub(crate) fn reply(&self) -> RoutingSubject<'_> {
        RoutingSubject(&self.reply)
    }

    fn bytes(&self) -> usize {
        let further = if self.terms.is_pull { PULL_BYTES } else { 0 };
        REQUEST_BYTES + self.reply.len() + self.passage.bytes() + further
    }

    /// The inbox of a pull, and the part of its subject that names the consumer.
    fn pull_key(&self) -> (Bytes, Space, Bytes) {
        let subject = self.passage.subject();
        (self.reply.clone(), self.terms.responder, subject.slice_ref(without_ack_numbers(subject)))
    }
}

/// The open requests of one account, by their serial numbers.
#[derive(Debug, Default)]
struct OfAccount {
    requests: BTreeMap<u64, OpenRequest>,
    pulls: BTreeMap<u64, OpenRequest>,
    /// The last pull with each [key](OpenRequest::pull_key).
    inboxes: BTreeMap<(Bytes, Space, Bytes), RequestId>,
    bytes: usize,
}

impl OfAccount {
    fn all(&self) -> impl Iterator<Item = &OpenRequest> {
        self.requests.values().chain(self.pulls.values())
    }

    fn get_mut(&mut self, serial: u64) -> Option<&mut OpenRequest> {
        self.requests.get_mut(&serial).or_else(|| self.pulls.get_mut(&serial))
    }
}

/// The part of a reply subject that names a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestId {
    requester: Space,
    serial: u64,
    secret: u64,
}

#[derive(Debug)]
pub(crate) struct Replies {
    /// Separate from the router's generator, whose choices clients can observe.
    random: Random,
    /// `_R_.<server>`. The pulls have a `P` after it.
    prefix: Vec<u8>,
    open: BTreeMap<Space, OfAccount>,
    last_serial: u64,
    bytes: usize,
    sweep_at: Option<Time>,
}

impl Replies {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(Random::salt(seed, "replies"));
        let prefix = [SERVICE_REPLY, format!("{:010x}", random.bits() >> 24).as_bytes()].concat();
        Self { random, prefix, open: BTreeMap::new(), last_serial: 0, bytes: 0, sweep_at: None }
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(crate) const fn deadline(&self) -> Option<Time> {
        self.sweep_at
    }

    /// The subscription to the responses in an account, except those to pulls.
    pub(crate) fn subscription(&self, responder: Space) -> Key {
        Key::new(responder, &[&self.prefix[..], b".*"].concat(), b"")
    }

    fn subject(
        &self,
        RequestId { requester, serial, secret }: RequestId,
        is_pull: bool,
    ) -> Vec<u8> {
        let number = if let Space::Account(number) = requester { number } else { u32::MAX };
        let id = format!("{}.{secret:016x}{number:x}_{serial:x}", if is_pull { "P" } else { "" });
        [&self.prefix, id.as_bytes()].concat()
    }

    /// A subject that no pull has, so that a consumer sees that nobody would get its messages.
    pub(crate) fn unheard_subject(&self, requester: Space) -> Vec<u8> {
        self.subject(RequestId { requester, serial: 0, secret: 0 }, true)
    }

    #[inline]
    fn parse(&self, subject: &[u8]) -> Option<RequestId> {
        let rest = subject.strip_prefix(&self.prefix[..])?;
        let id = rest.strip_prefix(b".").or_else(|| rest.strip_prefix(b"P."))?;
        let (secret, rest) = str::from_utf8(id).ok()?.split_at_checked(16)?;
        let (number, serial) = rest.split_once('_')?;
        let number = u32::from_str_radix(number, 16).ok()?;
        Some(RequestId {
            requester: if number == u32::MAX { Space::System } else { Space::Account(number) },
            serial: u64::from_str_radix(serial, 16).ok()?,
            secret: u64::from_str_radix(secret, 16).ok()?,
        })
    }

    /// The request that has this reply subject in the account that it has entered.
    #[inline]
    pub(crate) fn find(&self, subject: &[u8]) -> Option<&OpenRequest> {
        let id = self.parse(subject)?;
        let open = self.open.get(&id.requester)?;
        let request = open.requests.get(&id.serial).or_else(|| open.pulls.get(&id.serial));
        request.filter(|request| request.id == id)
    }

    /// The client whose pull has this reply subject.
    pub(crate) fn puller(&self, subject: &[u8]) -> Option<ConnectionId> {
        Some(self.find(subject)?.terms.puller()?.id)
    }

    /// The requester's own reply subject, behind all those that this server has put in its place.
    pub(crate) fn original(&self, subject: &[u8]) -> Option<Bytes> {
        let requests = std::iter::successors(self.find(subject), |inner| self.find(&inner.reply));
        requests.last().map(|request| request.reply.clone())
    }

    /// Notes a request that crosses, and returns its reply subject for the other account. The caller must subscribe
    /// to that of a pull.
    pub(crate) fn open(
        &mut self,
        now: Time,
        reply: &[u8],
        terms: Terms,
        passage: Passage,
    ) -> Vec<u8> {
        self.last_serial += 1;
        let id = RequestId {
            requester: terms.requester,
            serial: self.last_serial,
            secret: self.random.bits(),
        };
        let reply = Bytes::copy_from_slice(reply);
        let request = OpenRequest { id, reply, terms, passage, expires: now + terms.threshold };
        let open = self.open.entry(terms.requester).or_default();
        if terms.is_pull {
            let key = request.pull_key();
            // A client may pull many times with one inbox.
            if let Some(&known) = open.inboxes.get(&key)
                && terms.response_type == ResponseType::Stream
                && let Some(pull) = open.pulls.get_mut(&known.serial)
            {
                pull.terms = terms;
                pull.expires = request.expires;
                return self.subject(known, true);
            }
            open.inboxes.insert(key, id);
        }
        open.bytes += request.bytes();
        self.bytes += request.bytes();
        if terms.is_pull { &mut open.pulls } else { &mut open.requests }.insert(id.serial, request);
        self.sweep_at.get_or_insert(now + SWEEP);
        self.subject(id, terms.is_pull)
    }

    /// Gives a request its whole threshold again.
    pub(crate) fn renew(&mut self, id: RequestId, now: Time) {
        if let Some(request) =
            self.open.get_mut(&id.requester).and_then(|open| open.get_mut(id.serial))
        {
            request.expires = now + request.terms.threshold;
        }
    }

    /// Forgets a request. Returns the subscription that the caller must end, if it is a pull.
    pub(crate) fn close(&mut self, id: RequestId) -> Option<Key> {
        let open = self.open.get_mut(&id.requester)?;
        let request = open.requests.remove(&id.serial).or_else(|| open.pulls.remove(&id.serial))?;
        open.bytes -= request.bytes();
        self.bytes -= request.bytes();
        if !request.terms.is_pull {
            return None;
        }
        let key = request.pull_key();
        if open.inboxes.get(&key) == Some(&id) {
            open.inboxes.remove(&key);
        }
        Some(Key::new(request.terms.responder, &self.subject(id, true), b""))
    }

    /// If an account's requests take more than so many bytes, returns the oldest. Its pulls come last.
    pub(crate) fn oldest_beyond(&self, requester: Space, most: usize) -> Option<RequestId> {
        let open = self.open.get(&requester).filter(|open| open.bytes > most)?;
        let oldest = if open.requests.len() > 1 { &open.requests } else { &open.pulls };
        oldest.values().next().map(|request| request.id)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &OpenRequest> {
        self.open.values().flat_map(OfAccount::all)
    }

    pub(crate) fn of_account(&self, requester: Space) -> impl Iterator<Item = &OpenRequest> {
        self.open.get(&requester).into_iter().flat_map(OfAccount::all)
    }

    /// The pulls whose inboxes a subscription matches.
    #[inline]
    pub(crate) fn pulls_matching<'a>(
        &'a self,
        key: &'a Key,
    ) -> impl Iterator<Item = (RoutingSubject<'a>, RequestId)> {
        self.open.get(&key.space).into_iter().flat_map(|open| {
            let literal = key.subject.iter().position(|byte| b"*>".contains(byte));
            let start = key.subject.slice(..literal.unwrap_or(key.subject.len()));
            open.inboxes
                .range((start.clone(), Space::GLOBAL, Bytes::new())..)
                .take_while(move |((inbox, ..), _)| inbox.starts_with(&start))
                .filter(|((inbox, ..), _)| matches(&key.subject, inbox))
                .map(|((inbox, ..), id)| (RoutingSubject(inbox), *id))
        })
    }

    /// The requests whose time has passed, if a search for them is due. The caller must close them.
    pub(crate) fn expired(&mut self, now: Time) -> Vec<RequestId> {
        if self.sweep_at.take_if(|due| *due <= now).is_none() {
            return Vec::new();
        }
        self.open.retain(|_, open| open.all().next().is_some());
        let has_later = self.all().any(|request| now < request.expires);
        self.sweep_at = has_later.then(|| now + SWEEP);
        self.all().filter(|request| request.expires <= now).map(|request| request.id).collect()
    }
}
