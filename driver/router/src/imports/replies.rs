//! The reply subjects of the requests that have crossed into another account.
//!
//! The service sees `_R_.<server>.<id>` in place of the requester's own. This server keeps the real one,
//! and subscribes to all of its ids in that account. A pull has a subscription of its own instead, because
//! its consumer must see when the requester leaves or is slow.
//!
//! Invariant: a message enters the requester's account only from the account that got the request, with the
//! id's secret, and as often and as long as the export allows.

use std::time::Duration;

use bytes::Bytes;
use jetwake::Time;
use jetwake::ledger::Part;
use jetwake::random::Random;
use jetwake::sorted::SortedMap;
use jetwake::subject::matches;

use super::{Requester, offer, pass_on, renamed};
use crate::accounts::Space;
use crate::forward::Origin;
use crate::frame::{Audience, Routed};
use crate::protocol::Message;
use crate::sharing::{Export, ResponseType};
use crate::table::Key;
use crate::trace::{self, Crossing};
use crate::{ConnectionId, Router, pulls};

pub(crate) const PREFIX: &[u8] = b"_R_.";
/// A consumer's ack subject crosses unchanged. The account imports it as a service.
const ACK: &[u8] = b"$JS.ACK.";
/// The memory that one account's open requests may take. Beyond it, the oldest are forgotten.
const MAX_BYTES: usize = 64 << 20;
/// The same while the memory budget has no room for subscriptions.
const MAX_BYTES_WITHOUT_ROOM: usize = 1 << 20;
/// The memory of an open request beside its reply subject, and the further memory of a pull.
const REQUEST_BYTES: usize = 160;
const PULL_BYTES: usize = 160;
/// The interval at which expired requests are removed.
const SWEEP: Duration = Duration::from_secs(10);

/// The terms on which a request gets responses.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    /// The account of the request's sender, and the one that it has entered.
    pub(super) requester: Space,
    pub(super) responder: Space,
    pub(super) response_type: ResponseType,
    pub(super) threshold: Duration,
    /// The client, if the request is a pull.
    pub(super) puller: Option<ConnectionId>,
}

impl Terms {
    pub(super) const fn new(
        requester: Space,
        responder: Space,
        response_type: ResponseType,
    ) -> Self {
        let threshold = Export::RESPONSE_THRESHOLD;
        Self { requester, responder, response_type, threshold, puller: None }
    }
}

#[derive(Debug)]
struct Request {
    reply: Bytes,
    secret: u64,
    terms: Terms,
    expires: Time,
}

impl Request {
    fn bytes(&self) -> usize {
        REQUEST_BYTES + self.reply.len() + if self.terms.puller.is_some() { PULL_BYTES } else { 0 }
    }
}

/// The open requests of one account, by their serial numbers.
#[derive(Debug, Default)]
struct Open {
    requests: SortedMap<u64, Request>,
    pulls: SortedMap<u64, Request>,
    /// The serial number of the pull with each reply subject, to each account.
    inboxes: SortedMap<(Bytes, Space), u64>,
    bytes: usize,
}

/// The part of a reply subject that names a request.
#[derive(Clone, Copy, Debug)]
struct Id {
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
    open: SortedMap<Space, Open>,
    last_serial: u64,
    bytes: usize,
    pub(crate) sweep_at: Option<Time>,
}

impl Replies {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(Random::salt(seed, "replies"));
        let prefix = [PREFIX, format!("{:010x}", random.bits() >> 24).as_bytes()].concat();
        Self { random, prefix, open: SortedMap::new(), last_serial: 0, bytes: 0, sweep_at: None }
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    fn subject(&self, Id { requester, serial, secret }: Id, is_pull: bool) -> Vec<u8> {
        let number = if let Space::Account(number) = requester { number } else { u32::MAX };
        let id = format!("{}.{secret:016x}{number:x}_{serial:x}", if is_pull { "P" } else { "" });
        [&self.prefix, id.as_bytes()].concat()
    }

    fn parse(&self, subject: &[u8]) -> Option<Id> {
        let rest = subject.strip_prefix(&self.prefix[..])?;
        let id = rest.strip_prefix(b".").or_else(|| rest.strip_prefix(b"P."))?;
        let (secret, rest) = str::from_utf8(id).ok()?.split_at_checked(16)?;
        let (number, serial) = rest.split_once('_')?;
        let number = u32::from_str_radix(number, 16).ok()?;
        Some(Id {
            requester: if number == u32::MAX { Space::System } else { Space::Account(number) },
            serial: u64::from_str_radix(serial, 16).ok()?,
            secret: u64::from_str_radix(secret, 16).ok()?,
        })
    }

    fn get(&self, id: Id) -> Option<&Request> {
        let open = self.open.get(&id.requester)?;
        let request = open.requests.get(&id.serial).or_else(|| open.pulls.get(&id.serial));
        request.filter(|request| request.secret == id.secret)
    }

    /// Gives a request its whole threshold again.
    fn renew(&mut self, id: Id, now: Time) {
        let Some(Open { requests, pulls, .. }) = self.open.get_mut(&id.requester) else { return };
        if let Some(request) = requests.get_mut(&id.serial).or_else(|| pulls.get_mut(&id.serial)) {
            request.expires = now + request.terms.threshold;
        }
    }

    /// The client whose pull has this reply subject.
    pub(super) fn puller(&self, subject: &[u8]) -> Option<ConnectionId> {
        self.get(self.parse(subject)?)?.terms.puller
    }

    /// The requester's own reply subject, behind all those that this server has put in its place.
    pub(crate) fn original(&self, subject: &[u8]) -> Option<Bytes> {
        let behind = |subject: &[u8]| Some(self.get(self.parse(subject)?)?.reply.clone());
        std::iter::successors(behind(subject), |reply| behind(reply)).last()
    }
}

/// Subscribes to the responses to this server's requests in an account, for as long as the router runs.
pub(super) fn listen(router: &mut Router, responder: Space) {
    let filter = [&router.replies.prefix[..], b".*"].concat();
    set_interest(router, responder, &filter, true);
}

fn set_interest(router: &mut Router, responder: Space, filter: &[u8], takes_replies: bool) {
    let entry = router.table.entry(Key::new(responder, filter, b""));
    router.change_entry(entry, |entry| entry.links.takes_replies = takes_replies);
}

fn has_reader(router: &Router, space: Space, inbox: &[u8]) -> bool {
    let mut found = Vec::new();
    router.table.matching(space, inbox, &mut found);
    found.iter().any(|entry| router.table.entries[*entry].has_clients())
}

/// Notes a request that crosses. Returns the reply subject for the other account, unless it stays as it is.
pub(super) fn open(router: &mut Router, reply: &[u8], terms: Terms) -> Option<Vec<u8>> {
    if reply.is_empty() || reply.starts_with(ACK) {
        return None;
    }
    let (now, is_pull, reply) = (router.now, terms.puller.is_some(), Bytes::copy_from_slice(reply));
    let Terms { requester, responder, .. } = terms;
    if is_pull && !has_reader(router, requester, &reply) {
        // No request has this subject, so the consumer sees that nobody would get its messages.
        return Some(router.replies.subject(Id { requester, serial: 0, secret: 0 }, true));
    }
    let replies = &mut router.replies;
    let open = replies.open.entry(requester).or_default();
    // A client may pull many times with one inbox.
    let known = is_pull.then(|| open.inboxes.get(&(reply.clone(), responder))).flatten();
    if let Some(&serial) = known.filter(|_| terms.response_type == ResponseType::Stream)
        && let Some(pull) = open.pulls.get_mut(&serial)
    {
        (pull.terms, pull.expires) = (terms, now + terms.threshold);
        let id = Id { requester, serial, secret: pull.secret };
        return Some(replies.subject(id, true));
    }
    replies.last_serial += 1;
    let id = Id { requester, serial: replies.last_serial, secret: replies.random.bits() };
    if is_pull {
        open.inboxes.insert((reply.clone(), responder), id.serial);
    }
    let request = Request { reply, secret: id.secret, terms, expires: now + terms.threshold };
    open.bytes += request.bytes();
    replies.bytes += request.bytes();
    if is_pull { &mut open.pulls } else { &mut open.requests }.insert(id.serial, request);
    replies.sweep_at.get_or_insert(now + SWEEP);
    let subject = replies.subject(id, is_pull);
    if is_pull {
        set_interest(router, responder, &subject, true);
    }
    make_room(router, requester);
    Some(subject)
}

/// Returns the subject by which the events of a trace in another account reach their destination.
pub(crate) fn reply_for_traces(
    router: &mut Router,
    destination: &[u8],
    from: Space,
    into: Space,
) -> Option<Vec<u8>> {
    listen(router, into);
    open(router, destination, Terms::new(from, into, ResponseType::Stream))
}

/// Forgets an account's oldest requests while they take too much memory, and its pulls last.
fn make_room(router: &mut Router, requester: Space) {
    pulls::count(router);
    let has_room = !router.memory.ledger.is_over(Part::Subscriptions);
    let most = if has_room { MAX_BYTES } else { MAX_BYTES_WITHOUT_ROOM };
    while let Some(open) = router.replies.open.get(&requester).filter(|open| open.bytes > most)
        && let oldest = if open.requests.len() > 1 { &open.requests } else { &open.pulls }
        && let Some(&serial) = oldest.keys().next()
    {
        close(router, requester, serial);
    }
}

fn close(router: &mut Router, requester: Space, serial: u64) {
    let replies = &mut router.replies;
    let Some(open) = replies.open.get_mut(&requester) else { return };
    let removed = open.requests.remove(&serial).or_else(|| open.pulls.remove(&serial));
    let Some(request) = removed else { return };
    open.bytes -= request.bytes();
    replies.bytes -= request.bytes();
    let Request { reply, secret, terms, .. } = request;
    if terms.puller.is_some() {
        let inbox = (reply, terms.responder);
        if open.inboxes.get(&inbox) == Some(&serial) {
            open.inboxes.remove(&inbox);
        }
        let subject = replies.subject(Id { requester, serial, secret }, true);
        set_interest(router, terms.responder, &subject, false);
    }
    pulls::count(router);
}

/// Forgets a request that has reached nobody. A pull may share its reply subject with earlier ones.
pub(super) fn withdraw(router: &mut Router, subject: &[u8]) {
    if let Some(id) =
        router.replies.parse(subject).filter(|_| router.replies.puller(subject).is_none())
    {
        close(router, id.requester, id.serial);
    }
}

/// Passes a message to its requester, if it responds to an open request of this server. Returns whether
/// the requester has got it.
#[inline]
pub(crate) fn redeem(router: &mut Router, origin: Origin<'_>, routed: &Routed<'_>) -> bool {
    let Some(id) = router.replies.parse(routed.to) else { return false };
    let is_valid = |request: &&Request| {
        request.terms.responder == routed.space && router.now < request.expires
    };
    let Some(request) = router.replies.get(id).filter(is_valid) else { return false };
    let (to, terms) = (&request.reply.clone(), request.terms);
    let is_last = terms.response_type == ResponseType::Single || routed.message.size() == 0;
    let is_trial = router.traces.is_dry_run();
    // A response may ask for one itself, as the chunks of a backup do.
    let back = Terms::new(terms.responder, terms.requester, ResponseType::Single);
    let own_reply = open(router, routed.message.reply, back);
    if own_reply.is_some() {
        listen(router, back.responder);
    }
    let reply = own_reply.as_deref().unwrap_or(routed.message.reply);
    let message = Message { reply, ..renamed(routed, to) };
    let origin = if let Origin::Route(..) = origin { Origin::Node(None) } else { origin };
    let crossing =
        Crossing::Service { from: routed.space, into: terms.requester, subject: routed.to, to };
    router.imports.path.push(usize::MAX);
    let is_received = trace::across(router, crossing, false, message, |router, message| {
        let response = Routed { space: terms.requester, to, audience: Audience::Clients, message };
        offer(router, origin, &response, true)
            | pass_on(router, Requester::on_behalf(origin), &response)
    });
    router.imports.path.pop();
    if is_trial {
        own_reply.iter().for_each(|subject| withdraw(router, subject));
    } else if is_last || !is_received {
        close(router, id.requester, id.serial);
    } else {
        router.replies.renew(id, router.now);
        note_slow_puller(router, routed, terms);
    }
    is_received
}

/// Lets a consumer pause once the client of its pull is congested.
fn note_slow_puller(router: &mut Router, routed: &Routed<'_>, terms: Terms) {
    let client = terms.puller.and_then(|id| router.connection(id));
    if client.is_some_and(|client| client.is_congested) {
        let entry = router.table.entry(Key::new(routed.space, routed.to, b""));
        router.review_congestion(entry);
        router.table.prune(entry);
    }
}

/// Ends the pulls that had no other subscriber than this key's, which has lost its last one.
#[inline]
pub(crate) fn note_lost_interest(router: &mut Router, key: &Key) {
    let Some(open) = router.replies.open.get(&key.space) else { return };
    let literal = key.subject.iter().position(|byte| b"*>".contains(byte));
    let start = key.subject.slice(..literal.unwrap_or(key.subject.len()));
    let below = open.inboxes.range((start.clone(), Space::GLOBAL)..);
    let ended: Vec<_> = below
        .take_while(|((inbox, _), _)| inbox.starts_with(&start))
        .filter(|((inbox, _), _)| {
            matches(&key.subject, inbox) && !has_reader(router, key.space, inbox)
        })
        .map(|(_, serial)| *serial)
        .collect();
    for serial in ended {
        close(router, key.space, serial);
    }
}

/// Forgets the requests of an account that has been removed. One that takes its name must get no response.
pub(crate) fn forget_requests(router: &mut Router, requester: Space) {
    let Some(open) = router.replies.open.get(&requester) else { return };
    for serial in Vec::from_iter(open.requests.keys().chain(open.pulls.keys()).copied()) {
        close(router, requester, serial);
    }
}

/// Forgets the requests whose time has passed, if that is due.
pub(crate) fn expire(router: &mut Router) {
    let (now, replies) = (router.now, &mut router.replies);
    if replies.sweep_at.take_if(|due| *due <= now).is_none() {
        return;
    }
    let all = replies.open.values().flat_map(|open| open.requests.iter().chain(&open.pulls));
    let expired = all.filter(|(_, request)| request.expires <= now);
    let expired =
        Vec::from_iter(expired.map(|(serial, request)| (request.terms.requester, *serial)));
    for (requester, serial) in expired {
        close(router, requester, serial);
    }
    let replies = &mut router.replies;
    replies.open.retain(|_, open| open.bytes > 0);
    replies.sweep_at = (!replies.open.is_empty()).then(|| now + SWEEP);
}
