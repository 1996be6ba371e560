//! The subscriptions of NATS clients, as the server reports them on a leaf connection, and the
//! streams that count as subscribers.

use alloc::string::String;
use alloc::sync::Arc;

use bytes::Bytes;

use crate::cluster::assignments::{Assignments, StreamKey};
use crate::internal::filter_tree::FilterTree;
use crate::internal::sorted::SortedSet;
use crate::options::ConfiguredStream;
use crate::subject::matches;

/// Maximum subscriptions remembered. Past it, every inbox counts as having a subscriber until the
/// next connection.
const MAX_SUBSCRIPTIONS: usize = 2_000_000;

/// The way in which another stream captures a deliver subject.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Captured {
    #[default]
    No,
    /// The stream receives deliveries, but does not start the consumer.
    ByWildcard,
    /// The stream counts as a subscriber.
    Literally,
}

impl Captured {
    /// Looks up a deliver subject of a consumer of the stream `own`.
    pub(crate) fn find(
        (assignments, configured): (Option<&Assignments>, &[ConfiguredStream]),
        own: &StreamKey,
        subject: &[u8],
    ) -> Self {
        let any = |takes: &dyn Fn(&String) -> bool| {
            let assigned = |all: &Assignments| {
                all.any_overlapping(&own.account, subject, &|name| {
                    let key = StreamKey { account: own.account.clone(), name: name.into() };
                    let other = all.stream(&key).filter(|_| key != *own);
                    other.is_some_and(|other| other.assignment.config.subjects.iter().any(takes))
                })
            };
            configured.iter().flat_map(|stream| &stream.subjects).any(takes)
                || assignments.is_some_and(assigned)
        };
        if any(&|filter| filter.as_bytes() == subject) {
            Self::Literally
        } else if any(&|filter| matches(filter.as_bytes(), subject)) {
            Self::ByWildcard
        } else {
            Self::No
        }
    }
}

/// The subscriptions to one subject. Most subjects have no queue group, and then allocate nothing.
#[derive(Clone, Debug, Default)]
struct Queues {
    has_plain: bool,
    /// The number of the subject's tokens that are no wildcards.
    literals: u32,
    names: SortedSet<Bytes>,
}

impl Queues {
    /// An estimate of the memory of the names.
    fn bytes(&self) -> u64 {
        self.names.len() as u64 * 128
    }
}

/// A set of subjects with queue groups. An empty name stands for plain subscriptions.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subscriptions {
    subjects: FilterTree<Queues>,
    count: usize,
    /// The memory of `subjects`.
    bytes: u64,
    /// Whether a subscription has found no room.
    incomplete: bool,
}

impl Subscriptions {
    pub(crate) fn set(&mut self, subject: &[u8], queue: Bytes, present: bool) {
        if present && self.count >= MAX_SUBSCRIPTIONS {
            self.incomplete = true;
            return;
        }
        let mut queues = self.subjects.remove_counted(subject, &mut self.bytes).unwrap_or_default();
        self.bytes -= queues.bytes();
        let tokens = subject.split(|byte| *byte == b'.');
        queues.literals = tokens.filter(|it| !matches!(*it, b"*" | b">")).count() as u32;
        let was_present = match present {
            _ if queue.is_empty() => core::mem::replace(&mut queues.has_plain, present),
            true => !queues.names.insert(queue),
            false => queues.names.remove(&queue),
        };
        self.count = self.count + usize::from(present) - usize::from(was_present);
        if queues.has_plain || !queues.names.is_empty() {
            self.bytes += queues.bytes();
            self.subjects.insert_counted(subject, queues, &mut self.bytes);
        }
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Among those that receive a subject, the most literal tokens, and how many have that number.
    fn closest(&self, subject: &[u8]) -> Option<(u32, usize)> {
        self.closest_with(None, subject)
    }

    /// Like [`closest`](Self::closest), including the result from another set.
    fn closest_with(
        &self,
        mut found: Option<(u32, usize)>,
        subject: &[u8],
    ) -> Option<(u32, usize)> {
        self.subjects.matching(subject, &mut |it| {
            let equal =
                found.filter(|(most, _)| *most == it.literals).map_or(0, |(_, count)| count);
            found =
                found.max(Some((it.literals, equal + usize::from(it.has_plain) + it.names.len())));
        });
        found
    }
}

/// The subscriptions of an account's clients.
#[derive(Debug, Default)]
pub(crate) struct Interest {
    /// With several shards, only the inboxes of this one's relay.
    own: Subscriptions,
    /// The index that all shards read, if there are several.
    shared: Option<Arc<Subscriptions>>,
    /// Those whose subscribers have too much unsent output.
    congested: Subscriptions,
    /// Those with a subscriber to which nothing more can be sent.
    blocked: Subscriptions,
    version: u64,
}

impl Interest {
    pub(crate) fn set(&mut self, subject: &[u8], queue: Bytes, present: bool) {
        self.own.set(subject, queue, present);
        self.version += 1;
    }

    /// The memory of the subscriptions that no other shard reads.
    pub(crate) const fn bytes(&self) -> u64 {
        self.own.bytes
    }

    pub(crate) fn share(&mut self, shared: Option<&Arc<Subscriptions>>) {
        self.shared = shared.cloned();
        self.version += 1;
    }

    fn all(&self) -> impl Iterator<Item = &Subscriptions> {
        core::iter::once(&self.own).chain(self.shared.as_deref())
    }

    pub(crate) fn set_congested(&mut self, subject: &[u8], queue: Bytes, congested: bool) {
        self.congested.set(subject, queue, congested);
    }

    pub(crate) fn set_blocked(&mut self, subject: &[u8], queue: Bytes, blocked: bool) {
        self.blocked.set(subject, queue, blocked);
    }

    pub(crate) const fn has_congestion(&self) -> bool {
        self.congested.count + self.blocked.count > 0
    }

    /// Whether a subscription to a subject is blocked, or all its readers are congested. The readers
    /// are the most specific subscriptions. An observer neither pauses them nor makes them overflow.
    pub(crate) fn is_congested(&self, subject: &[u8]) -> bool {
        let are_all =
            |slow| Some(slow) >= self.all().fold(None, |found, it| it.closest_with(found, subject));
        self.has_congestion()
            && (self.blocked.closest(subject).is_some()
                || self.congested.closest(subject).is_some_and(are_all))
    }

    /// The owner of the shared index clears that.
    pub(crate) fn clear(&mut self) {
        *self = Self { shared: self.shared.take(), version: self.version + 1, ..Self::default() };
    }

    /// A number that changes whenever the subscriptions do.
    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    /// Whether any subscription receives messages to this subject.
    pub(crate) fn hears(&self, subject: &[u8]) -> bool {
        // A server with gateways reports `_GR_.>` even without clients, and also their own
        // subscriptions. It prefixes their reply subjects with `_GR_.<cluster>.<server>.`.
        let routed = subject.strip_prefix(b"_GR_.");
        let inbox = routed.and_then(|rest| rest.splitn(3, |byte| *byte == b'.').nth(2));
        self.all().any(|it| it.incomplete || it.closest(inbox.unwrap_or(subject)).is_some())
    }

    /// Whether there is a subscription to exactly this subject in this queue group. As in
    /// nats-server, a wildcard subscription does not start a push consumer.
    pub(crate) fn has(&self, subject: &[u8], queue: &[u8]) -> bool {
        let has = |it: &Queues| it.has_plain && queue.is_empty() || it.names.contains(queue);
        self.all().any(|it| it.incomplete || it.subjects.get(subject).is_some_and(has))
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
