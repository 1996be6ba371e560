//! Keeps a copy of the assignments equal to the original.
//!
//! Invariant: a delta holds the state after all changes of its batch, so the copy is consistent only
//! once it has the whole batch.  The two share the memory of what neither has changed since.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;

use super::{Assigned, AssignedConsumer, Assignments, Change, StreamKey};
use crate::internal::sorted::SortedMap;

/// The most consumers with which a stream is shared after a consumer's change. The next change then
/// copies their list.
const MAX_SHARED_CONSUMERS: usize = 32;

/// The part of the assignments that one [`Change`] names.
#[derive(Clone, Debug)]
pub(crate) enum Delta {
    Stream(Option<Arc<Assigned>>),
    Consumer { name: String, state: Option<Arc<AssignedConsumer>>, stream_offline: Option<String> },
}

impl Assigned {
    /// A copy with no consumer but this one.
    pub(crate) fn excerpt(&self, consumer: Option<&String>) -> Box<Self> {
        let mut consumers = SortedMap::new();
        consumers
            .extend(consumer.and_then(|it| Some((it.clone(), self.consumers.get(it)?.clone()))));
        let (assignment, offline) = (self.assignment.clone(), self.offline.clone());
        Box::new(Self { assignment, consumers, offline, bytes: self.bytes })
    }
}

impl Assignments {
    pub(crate) fn delta(&self, change: &Change) -> Delta {
        match (change, self.streams.get(change.stream())) {
            (
                Change::ConsumerAssigned(_, name) | Change::ConsumerRemoved(_, name),
                Some(stream),
            ) if stream.consumers.len() > MAX_SHARED_CONSUMERS => Delta::Consumer {
                name: name.clone(),
                state: stream.consumers.get(name).cloned(),
                stream_offline: stream.offline.clone(),
            },
            (_, stream) => Delta::Stream(stream.cloned()),
        }
    }

    pub(crate) fn apply(&mut self, key: &StreamKey, delta: Delta) {
        match delta {
            Delta::Stream(stream) => {
                self.remove_stream(key);
                let Some(stream) = stream else { return };
                self.index.add(key, &stream);
                let consumers = stream.consumers().map(|it| (&it.assignment.group, it.bytes));
                for (group, bytes) in consumers.chain([(&stream.assignment.group, stream.bytes)]) {
                    self.replace_group(None, group);
                    self.bytes += bytes;
                }
                self.streams.insert(key.clone(), stream);
            }
            Delta::Consumer { name, state, stream_offline } => {
                let Some(stream) = self.streams.get_mut(key).map(Arc::make_mut) else { return };
                let before = stream.consumers.remove(&name);
                if let Some(state) = state {
                    stream.consumers.insert(name, state.clone());
                    self.replace_group(None, &state.assignment.group);
                    self.bytes += state.bytes;
                }
                if let Some(before) = before {
                    self.drop_group(&before.assignment.group);
                    self.bytes -= before.bytes;
                }
                stream_offline.into_iter().for_each(|why| self.stop_stream(key, why));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::vec::Vec;

    use super::*;
    use crate::internal::random::Random;
    use crate::wire::{ConsumerAssignment, RaftGroup, StreamAssignment, StreamConfig};

    fn random_change(all: &mut Assignments, random: &mut Random) -> Option<Change> {
        let (stream, name) = (format!("S{}", random.below(2)), format!("C{}", random.below(80)));
        let group = RaftGroup { name: format!("G{}", random.below(2)), ..Default::default() };
        let config = StreamConfig::new(stream.clone(), [name.clone()]);
        let consumer =
            ConsumerAssignment { stream, name, group: group.clone(), ..Default::default() };
        match random.below(200) {
            0 => all.remove_stream(&StreamKey::of_consumer(&consumer)),
            1..20 => {
                Some(all.assign_stream(StreamAssignment { config, group, ..Default::default() }))
            }
            20..80 => all.remove_consumer(&consumer),
            _ => all.assign_consumer(consumer),
        }
    }

    #[test]
    fn a_copy_equals_the_original_after_each_batch() {
        let (mut original, mut copy) = (Assignments::default(), Assignments::default());
        let (mut random, mut of_consumers) = (Random::new(1), 0);
        for round in 0..300 {
            let batch = (0..round % 40).filter_map(|_| random_change(&mut original, &mut random));
            for change in batch.collect::<Vec<_>>() {
                let delta = original.delta(&change);
                of_consumers += usize::from(matches!(delta, Delta::Consumer { .. }));
                copy.apply(change.stream(), delta);
            }
            assert_eq!(copy, original, "round {round}");
        }
        assert!(of_consumers > 100, "{of_consumers}");
    }
}
