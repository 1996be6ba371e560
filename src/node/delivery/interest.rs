//! The subscriptions of NATS clients, as the server reports them on a leaf connection.

use alloc::collections::BTreeSet;

use bytes::Bytes;

use crate::internal::filter_tree::FilterTree;

/// Maximum subscriptions remembered. Past it, every inbox counts as having a subscriber until the
/// next connection.
const MAX_SUBSCRIPTIONS: usize = 2_000_000;

/// The queue groups of each subject. An empty name stands for plain subscriptions.
#[derive(Debug, Default)]
pub(super) struct Interest {
    subjects: FilterTree<BTreeSet<Bytes>>,
    count: usize,
    incomplete: bool,
    version: u64,
}

impl Interest {
    pub(super) fn set(&mut self, subject: &[u8], queue: Bytes, present: bool) {
        let mut queues = self.subjects.remove(subject).unwrap_or_default();
        if !present {
            self.count -= usize::from(queues.remove(&queue));
        } else if self.count < MAX_SUBSCRIPTIONS {
            self.count += usize::from(queues.insert(queue));
        } else {
            self.incomplete = true;
        }
        if !queues.is_empty() {
            self.subjects.insert(subject, queues);
        }
        self.version += 1;
    }

    pub(super) fn clear(&mut self) {
        *self = Self { version: self.version + 1, ..Self::default() };
    }

    /// A number that changes whenever the subscriptions do.
    pub(super) const fn version(&self) -> u64 {
        self.version
    }

    /// Whether any subscription receives messages to this subject.
    pub(super) fn hears(&self, subject: &[u8]) -> bool {
        // A server with gateways reports `_GR_.>` even without clients, and also their own
        // subscriptions. It prefixes their reply subjects with `_GR_.<cluster>.<server>.`.
        let routed = subject.strip_prefix(b"_GR_.");
        let inbox = routed.and_then(|rest| rest.splitn(3, |byte| *byte == b'.').nth(2));
        let subject = inbox.unwrap_or(subject);
        let mut found = self.incomplete;
        self.subjects.matching(subject, &mut |_| found = true);
        found
    }

    /// Whether there is a subscription to exactly this subject in this queue group. As in
    /// nats-server, a wildcard subscription does not start a push consumer.
    pub(super) fn has(&self, subject: &[u8], queue: &[u8]) -> bool {
        self.incomplete || self.subjects.get(subject).is_some_and(|queues| queues.contains(queue))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inbox_behind_a_gateway_needs_its_own_subscriber() {
        let mut interest = Interest::default();
        interest.set(b"_GR_.>", Bytes::new(), true);
        for present in [true, false] {
            interest.set(b"_INBOX.a.*", Bytes::new(), present);
            assert_eq!(interest.hears(b"_GR_.abcdef.ghijkl._INBOX.a.1"), present);
        }
    }
}
