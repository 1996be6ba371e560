//! Reads and installs the states of consumers, on their leaders.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::exchange::{Topic, send_for_transfer};
use super::meta::is_restore;
use crate::groups::Groups;
use crate::groups::consumer::RESTORED_STATE;
use crate::internal::sorted::SortedMap;
use crate::jetstream::link::Link;
use crate::time::{Duration, Time};
use crate::wire::control::Transfer;
use crate::wire::{ConsumerState, EntryKind};

/// Maximum consumers of one transfer for which requests are in flight.
pub(super) const MAX_IN_FLIGHT: usize = 64;

/// Spaces the repetitions of a request, ever further apart.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    next: Time,
    attempts: u32,
}

impl Backoff {
    /// Whether to send the request now.
    pub(super) fn is_due(&mut self, now: Time) -> bool {
        let due = self.next <= now;
        if due {
            self.next = now + Duration::from_millis(50 << self.attempts);
            self.attempts = (self.attempts + 1).min(4);
        }
        due
    }
}

/// The consumers of a stream whose leaders have yet to send their states.
#[derive(Debug, Default)]
pub(super) struct Survey(SortedMap<String, Backoff>);

impl Survey {
    /// All consumers of a stream, except those that serve mirrors and sources.
    pub(super) fn of(groups: &Groups, link: &Link, stream: &str) -> Self {
        let stream = groups.assignment(&link.stream_key(stream));
        let all = stream.into_iter().flat_map(|stream| stream.consumers());
        let all = all.map(|consumer| &consumer.assignment).filter(|one| !one.config.direct);
        Self(all.map(|one| (one.name.clone(), Backoff::default())).collect())
    }

    /// Sends the queries that are due, and forgets deleted consumers. Returns a consumer that is
    /// still awaited.
    pub(super) fn ask(
        &mut self,
        groups: &mut Groups,
        link: &Link,
        topic: Topic<'_>,
    ) -> Option<&str> {
        let key = link.stream_key(topic.1);
        let (mut deleted, mut asked) = (Vec::new(), 0);
        for (name, backoff) in &mut self.0 {
            if groups.assignment(&key).and_then(|stream| stream.consumer(name)).is_none() {
                deleted.push(name.clone());
                continue;
            }
            if backoff.is_due(groups.now) {
                send_for_transfer(groups, topic, Transfer::Query { consumer: name.clone() });
            }
            asked += 1;
            if asked == MAX_IN_FLIGHT {
                break;
            }
        }
        for name in deleted {
            self.0.remove(&name);
        }
        self.0.keys().next().map(String::as_str)
    }

    /// Records a consumer's response, and returns whether it was awaited.
    pub(super) fn answered(&mut self, consumer: &str) -> bool {
        self.0.remove(consumer).is_some()
    }
}

/// Encodes a state as in a consumer's snapshot.
pub(super) fn encode(state: &ConsumerState) -> Bytes {
    let earliest = state.pending.values().map(|pending| pending.timestamp).min();
    state.to_bytes(earliest.unwrap_or(0) / 1_000_000_000)
}

pub(super) fn send_consumer_state(
    groups: &mut Groups,
    link: &Link,
    topic: Topic<'_>,
    name: String,
) {
    let id = groups.assigned_consumer(&link.stream_key(topic.1), &name);
    let id = id.filter(|id| groups.group_at(*id).is_some_and(|group| link.is_serving(group)));
    let Some(consumer) = id.and_then(|id| groups.consumer(id)) else { return };
    let (state, acked) = (encode(consumer.state()), &consumer.released.acked);
    let acked = acked.iter().copied().collect();
    send_for_transfer(groups, topic, Transfer::State { consumer: name, state, acked });
}

/// Proposes a restored consumer's state, or confirms that it is committed.
pub(super) fn install_consumer_state(
    groups: &mut Groups,
    link: &Link,
    topic: Topic<'_>,
    name: String,
    state: &Bytes,
) {
    let key = link.stream_key(topic.1);
    let id = groups.assigned_consumer(&key, &name).filter(|_| is_restore(groups, &key, topic.0));
    let id = id.filter(|id| groups.group_at(*id).is_some_and(|group| group.leading.is_some()));
    let Some((id, consumer)) = id.and_then(|id| Some((id, groups.consumer(id)?))) else { return };
    let mut trial = crate::consumer::Consumer::new(consumer.config().clone());
    // An entry that cannot be applied would halt every replica.
    if trial.install(consumer.applied(), state).is_err() {
        return;
    }
    if consumer.is_started() && consumer.state() == trial.state() {
        return send_for_transfer(groups, topic, Transfer::Installed { consumer: name });
    }
    groups.with(id, |group, context| {
        let encode = |buffer: &mut Vec<u8>| {
            buffer.push(RESTORED_STATE);
            buffer.extend_from_slice(state);
        };
        // The request is repeated if the group has no room.
        let _ = group.member.raft.propose(context, EntryKind::Normal, 1 + state.len(), encode);
    });
}
