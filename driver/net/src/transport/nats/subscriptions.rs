//! The subscriptions of one connection: those that the core wants, and those that stand for them on
//! the server.

use bytes::Bytes;
use jetwake::FilterTree;
use jetwake::sorted::{SortedMap, SortedSet};
use jetwake::subject::matches;

use super::codec::Dialect;
use super::info::Permission;
use super::sender::abridged;
use crate::LOG;

/// The bit that is set in the IDs of queue subscriptions.
const QUEUE_IDS: usize = 1 << (usize::BITS - 1);
/// The beginning of a marker's queue group. The rest is the subject of the subscription.
const MARKER: &[u8] = b"_jetwake:";
/// The tokens after which a consumer's subjects name its stream.
const CONSUMER_SUBJECTS: [&[u8]; 5] = [
    b".API.CONSUMER.MSG.NEXT.",
    b".API.CONSUMER.RESET.",
    b".API.CONSUMER.UNPIN.",
    b".ACK.",
    b".FC.",
];

/// A subject and a queue group.
type Key = (Bytes, Bytes);

/// How the core's subscriptions appear on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// As they are.
    Exact,
    /// Each subject of a stream also has a marker: a queue subscription that is named after it. If
    /// an account imports a message twice, the server sends a leaf only one copy, but lists the
    /// markers of both. Upstream: `addSubToRouteTargets`.
    Marked,
    /// All consumers share a few subscriptions with wildcards, because the server limits their
    /// number. The core ignores the messages for consumers that it does not lead.
    Shared,
}

/// If a leaf's input begins with a message that lists the marker of a subscription which its
/// subject does not match, returns the subjects of the message and of that subscription.
pub(super) fn missed_copy(input: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = input.strip_prefix(b"LMSG ").or_else(|| input.strip_prefix(b"HMSG "))?;
    let mut fields = rest[..memchr::memchr(b'\n', rest)?].split(|byte| *byte == b' ');
    let subject = fields.next()?;
    let reply = match fields.next()? {
        b"+" => 1,
        b"|" => 0,
        _ => return None,
    };
    let mut filters = fields.skip(reply).filter_map(|queue| queue.strip_prefix(MARKER));
    Some((subject, filters.find(|filter| !matches(filter, subject))?))
}

/// The subscriptions. The methods append their operations to `output`.
#[derive(Debug)]
pub(super) struct Subscriptions {
    dialect: Dialect,
    form: Form,
    permission: Permission,
    /// The core's subscriptions that have been sent.
    wanted: SortedSet<Key>,
    /// Those that cannot be sent, each with the reason.
    refused: SortedMap<Key, &'static str>,
    /// The ID of each subscription on the server, and the number of the core's that it stands for.
    sent: SortedMap<Key, (usize, usize)>,
    last_id: usize,
    /// The IDs of a client's subscriptions that have no queue group.
    plain: FilterTree<usize>,
}

impl Subscriptions {
    pub(super) fn new(dialect: Dialect, form: Form, permission: Permission) -> Self {
        let (wanted, refused, sent, plain) = Default::default();
        Self { dialect, form, permission, wanted, refused, sent, last_id: 0, plain }
    }

    pub(super) fn add(&mut self, output: &mut Vec<u8>, key: Key) {
        let (subject, queue) = &key;
        // For a subscription with wildcards, the server filters the messages instead.
        let has_wildcard = subject.split(|it| *it == b'.').any(|it| matches!(it, b"*" | b">"));
        let why = if !has_wildcard && !self.permission.allows(subject) {
            "the permissions of the node's user do not allow it"
        } else if self.dialect.subscribe(&mut Vec::new(), (subject, queue), usize::MAX).is_err() {
            "it is too long or contains white space"
        } else {
            if self.wanted.insert(key.clone()) {
                self.on_server(key).for_each(|key| self.acquire(output, key));
            }
            return;
        };
        tracing::error!(target: LOG, subject = %abridged(subject), "cannot subscribe: {why}");
        self.refused.insert(key, why);
    }

    pub(super) fn remove(&mut self, output: &mut Vec<u8>, key: Key) {
        self.refused.remove(&key);
        if self.wanted.remove(&key) {
            self.on_server(key).for_each(|key| self.release(output, &key));
        }
    }

    /// Sends all subscriptions again. The server ignores those that it has.
    pub(super) fn repeat(&self, output: &mut Vec<u8>) {
        for ((subject, queue), (id, _)) in &self.sent {
            let _ = self.dialect.subscribe(output, (subject, queue), *id);
        }
    }

    /// Whether a message of this subscription is a second copy. A client gets one for each
    /// subscription that matches; the copy of the oldest one without a queue group counts.
    pub(super) fn is_copy(&self, subject: &[u8], id: usize) -> bool {
        let mut has_older = false;
        self.plain.matching(subject, &mut |other| has_older |= *other < id);
        has_older
    }

    /// Describes one of the subscriptions that cannot be sent.
    pub(super) fn refusal(&self) -> Option<String> {
        let ((subject, _), why) = self.refused.first_key_value()?;
        Some(format!("cannot subscribe to {} on the NATS server: {why}", abridged(subject)))
    }

    /// The subscriptions on the server that stand for one of the core's.
    fn on_server(&self, (subject, queue): Key) -> impl Iterator<Item = Key> + use<> {
        let is_jetstream = subject.starts_with(b"$JS.");
        let shared = |tokens: &&[u8]| {
            let end = memchr::memmem::find(&subject, tokens)? + tokens.len();
            Some(Bytes::from([&subject[..end], b">"].concat()))
        };
        let (wider, marker) = match self.form {
            _ if !queue.is_empty() => (None, None),
            Form::Shared if is_jetstream => (CONSUMER_SUBJECTS.iter().find_map(shared), None),
            Form::Marked if !is_jetstream => {
                (None, Some((subject.clone(), Bytes::from([MARKER, &subject].concat()))))
            }
            _ => (None, None),
        };
        [(wider.unwrap_or(subject), queue)].into_iter().chain(marker)
    }

    fn acquire(&mut self, output: &mut Vec<u8>, key: Key) {
        if let Some((_, users)) = self.sent.get_mut(&key) {
            *users += 1;
            return;
        }
        let (subject, queue) = &key;
        self.last_id += 1;
        let id = if queue.is_empty() { self.last_id } else { QUEUE_IDS | self.last_id };
        // Only a marker can be too long, and messages arrive without it.
        let _ = self.dialect.subscribe(output, (subject, queue), id);
        if self.dialect == Dialect::Client && queue.is_empty() {
            self.plain.insert(subject, id);
        }
        self.sent.insert(key, (id, 1));
    }

    fn release(&mut self, output: &mut Vec<u8>, key: &Key) {
        let Some((id, users)) = self.sent.get_mut(key) else { return };
        *users -= 1;
        if *users == 0 {
            if key.1.is_empty() {
                self.plain.remove(&key.0);
            }
            let _ = self.dialect.unsubscribe(output, (&key.0, &key.1), *id);
            self.sent.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_matching_subscription_gets_the_original() {
        let mut all = Subscriptions::new(Dialect::Client, Form::Exact, Permission::default());
        let keys = [("a.*.c", ""), ("a.b.>", ""), ("a.b", ""), (">", ""), ("a.b", "queue")];
        let keys = keys.map(|(subject, queue)| (Bytes::from(subject), Bytes::from(queue)));
        keys.iter().for_each(|key| all.add(&mut Vec::new(), key.clone()));
        all.remove(&mut Vec::new(), keys[4].clone());
        for (subject, id) in [("a.b.c", 1), ("a.b.d", 2), ("a.b", 3), ("a.x.d", 4)] {
            assert_eq!([id, id + 1].map(|id| all.is_copy(subject.as_bytes(), id)), [false, true]);
        }
        keys.into_iter().for_each(|key| all.remove(&mut Vec::new(), key));
        assert!(all.plain.is_empty());
    }
}
