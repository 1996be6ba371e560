//! The subscriptions of one connection.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use jetwake::internals::FilterTree;

use super::codec;
use super::sender::abridged;
use crate::LOG;

/// The bit that is set in the IDs of queue subscriptions.
const QUEUE_IDS: usize = 1 << (usize::BITS - 1);
const UNSENDABLE: &str = "it is too long or contains white space";

/// A subject and a queue group.
type Key = (Bytes, Bytes);

/// The subscriptions. The methods append their operations to `output`.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    /// The ID of each subscription on the server.
    sent: BTreeMap<Key, usize>,
    /// The subscriptions that cannot be sent.
    refused: BTreeSet<Key>,
    last_id: usize,
    /// The IDs of the subscriptions that have no queue group.
    plain: FilterTree<usize>,
}

impl Subscriptions {
    pub(super) fn add(&mut self, output: &mut Vec<u8>, key: Key) {
        if self.sent.contains_key(&key) {
            return;
        }
        let (subject, queue) = &key;
        self.last_id += 1;
        let id = if queue.is_empty() { self.last_id } else { QUEUE_IDS | self.last_id };
        if codec::subscribe(output, subject, queue, id).is_err() {
            tracing::error!(target: LOG, subject = %abridged(subject), "cannot subscribe: {UNSENDABLE}");
            self.refused.insert(key);
            return;
        }
        if queue.is_empty() {
            self.plain.insert(subject, id);
        }
        self.sent.insert(key, id);
    }

    pub(super) fn remove(&mut self, output: &mut Vec<u8>, key: Key) {
        self.refused.remove(&key);
        let Some(id) = self.sent.remove(&key) else { return };
        let (subject, queue) = key;
        if queue.is_empty() {
            self.plain.remove(&subject);
        }
        codec::unsubscribe(output, id);
    }

    /// Sends all subscriptions again. The server ignores those that it has.
    pub(super) fn repeat(&self, output: &mut Vec<u8>) {
        for ((subject, queue), id) in &self.sent {
            // Each has been encoded before.
            let _ = codec::subscribe(output, subject, queue, *id);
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
        let (subject, _) = self.refused.first()?;
        Some(format!("cannot subscribe to {} on the NATS server: {UNSENDABLE}", abridged(subject)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_matching_subscription_gets_the_original() {
        let mut all = Subscriptions::default();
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
