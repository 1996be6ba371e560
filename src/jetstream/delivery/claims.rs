//! Keeps a work queue's message from a second consumer, after an update has moved its subject there.
//!
//! A consumer *claims* its pending messages and dead letters that its filters no longer match. Every
//! server of a work queue has a replica of each consumer, so each node derives the claims itself. As in
//! nats-server, a claim has no effect between two consumers without order by key or dead letters.

use crate::cluster::assignments::StreamKey;
use crate::cluster::configs::filters;
use crate::consumer::Consumer;
use crate::groups::Groups;
use crate::ids::{GroupId, Index, Sequence};
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::stream::index::Filters;
use crate::time::{Duration, Time};
use crate::wire::AckPolicy;

/// The time for which a replica that cannot apply its log holds up the other consumers.
const PATIENCE: Duration = Duration::from_secs(30);

/// The claims on one node.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// The stream of each local consumer of a work queue, and the last revision that was seen.
    known: SortedMap<GroupId, (StreamKey, u64)>,
    /// Those of them that have claims, or may have some.
    by_stream: SortedMap<StreamKey, SortedMap<GroupId, Claim>>,
}

#[derive(Debug, Default)]
struct Claim {
    has_extensions: bool,
    messages: SortedSet<Sequence>,
    /// While the messages are unknown, the record that the replica must apply, and the end of that wait.
    awaits: Option<(Index, Time)>,
}

/// The effect of a consumer's step on the others of its stream.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) stream: StreamKey,
    /// Whether a stored message is no longer claimed.
    pub(super) has_released: bool,
}

fn has_extensions(consumer: &Consumer) -> bool {
    consumer.config().has_extensions() || consumer.extensions.is_used()
}

impl Claims {
    /// Whether a message is claimed from the consumer `id`; `None` if that is not known yet.
    pub(super) fn has(
        &self,
        (id, consumer): (GroupId, &Consumer),
        message: Sequence,
        now: Time,
    ) -> Option<bool> {
        let all = self.known.get(&id).and_then(|(stream, _)| self.by_stream.get(stream));
        // Only such a consumer can defer the message.
        let all = all
            .filter(|_| consumer.config().ack_policy == AckPolicy::Explicit)
            .into_iter()
            .flatten();
        for (_, claim) in all
            .filter(|(other, it)| **other != id && (it.has_extensions || has_extensions(consumer)))
        {
            if claim.messages.contains(&message) {
                return Some(true);
            }
            if claim.awaits.is_some_and(|(_, until)| now < until) {
                return None;
            }
        }
        Some(false)
    }

    /// Follows a group that had an event, or was closed. Returns what the other consumers must act on.
    pub(super) fn follow(&mut self, groups: &Groups, id: GroupId) -> Option<Change> {
        let consumer = groups.consumer(id).filter(|it| it.released.is_of_work_queue());
        let Some((consumer, group)) = consumer.zip(groups.group_at(id)) else {
            let (stream, _) = self.known.remove(&id)?;
            return self
                .take(&stream, id)
                .map(|it| Change { stream, has_released: !it.messages.is_empty() });
        };
        let (stream, _) = groups.assigned.consumer_of(id)?;
        let mut claim = self.take(stream, id);
        if self.known.get(&id).is_none_or(|(_, revision)| *revision != consumer.revision()) {
            self.known.insert(id, (stream.clone(), consumer.revision()));
            claim.get_or_insert_default().awaits = Some((Index::MAX, groups.now + PATIENCE));
        }
        let (mut claim, mut has_released) = (claim?, false);
        let index =
            groups.assigned_stream(stream).and_then(|it| groups.stream(it)).map(|it| it.index());
        claim.has_extensions = has_extensions(consumer);
        claim.messages.retain(|it| {
            let stays = consumer.awaits_outcome(*it) || consumer.released.acked.contains(it);
            has_released |= !stays && index.is_some_and(|index| index.contains(*it));
            stays
        });
        let applied = claim.awaits.take_if(|(end, _)| {
            if !group.member.raft.is_opening() {
                *end = group.member.raft.last_index().min(*end);
            }
            *end <= group.applied()
        });
        if applied.is_some() {
            let own = Filters::new(filters(consumer.config()));
            // A message whose subject is in a page is claimed. If it matches these filters, no other
            // consumer asks for it.
            let is_own = |it: &Sequence| {
                let index = index.filter(|index| index.require(*it).is_ok());
                index.and_then(|index| index.subject_of(*it)).is_some_and(|(it, _)| own.matches(it))
            };
            let held = consumer.state().pending.keys().copied().chain(consumer.extensions.dead());
            claim.messages.extend(held.filter(|it| !own.matches_all() && !is_own(it)));
        }
        let is_news = has_released || applied.is_some();
        if claim.awaits.is_some() || !claim.messages.is_empty() {
            self.by_stream.entry(stream.clone()).or_default().insert(id, claim);
        }
        is_news.then(|| Change { stream: stream.clone(), has_released })
    }

    fn take(&mut self, stream: &StreamKey, id: GroupId) -> Option<Claim> {
        let all = self.by_stream.get_mut(stream)?;
        let claim = all.remove(&id);
        if all.is_empty() {
            self.by_stream.remove(stream);
        }
        claim
    }
}
