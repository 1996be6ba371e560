//! Compares the replicas of a stream, sequence by sequence.
//!
//! A sequence is compared only after every replica has reached it, so a slow replica is not
//! reported as missing messages.

use std::collections::VecDeque;

use bytes::Bytes;
use jetwake::ids::Sequence;
use serde::Serialize;

/// Each replica's encoded message at one sequence, if it has one, in replica order.
pub(super) type Versions = Vec<Option<Bytes>>;

/// The messages fetched from one replica that are not compared yet.
#[derive(Debug)]
pub(super) struct ReplicaQueue {
    messages: VecDeque<(Sequence, Bytes)>,
    bytes: usize,
    reached: Sequence,
}

impl ReplicaQueue {
    /// An empty queue for the messages after `sequence`.
    pub(super) const fn after(sequence: Sequence) -> Self {
        Self { messages: VecDeque::new(), bytes: 0, reached: sequence }
    }

    /// Appends the next message.
    pub(super) fn push(&mut self, sequence: Sequence, record: Bytes) {
        self.reached = self.reached.max(sequence);
        self.bytes += record.len();
        self.messages.push_back((sequence, record));
    }

    /// Removes and returns the first message if it has this sequence.
    fn take(&mut self, sequence: Sequence) -> Option<Bytes> {
        let (_, record) = self.messages.pop_front_if(|(front, _)| *front == sequence)?;
        self.bytes -= record.len();
        Some(record)
    }

    /// The number of messages and bytes that are waiting for the other replicas.
    pub(super) fn waiting(&self) -> (usize, usize) {
        (self.messages.len(), self.bytes)
    }

    /// The last sequence fetched from the replica.
    pub(super) const fn reached(&self) -> Sequence {
        self.reached
    }
}

/// Takes the next sequence that every replica has reached and at least one has a message for.
pub(super) fn next(replicas: &mut [ReplicaQueue]) -> Option<(Sequence, Versions)> {
    let passed = replicas.iter().map(ReplicaQueue::reached).min()?;
    let fronts = replicas.iter().filter_map(|replica| replica.messages.front());
    let sequence = fronts.map(|(sequence, _)| *sequence).min().filter(|next| *next <= passed)?;
    Some((sequence, replicas.iter_mut().map(|replica| replica.take(sequence)).collect()))
}

/// The version held by more than half of all `members`, including members that were not read.
pub(super) fn majority(versions: &Versions, members: usize) -> Option<&Bytes> {
    let votes = |one: &Bytes| versions.iter().flatten().filter(|other| *other == one).count();
    versions.iter().flatten().find(|one| votes(one) * 2 > members)
}

/// A range of consecutive messages on which the replicas disagree in the same way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Divergence {
    /// The first sequence.
    pub first: Sequence,
    /// The last sequence.
    pub last: Sequence,
    /// Server names, grouped so that the servers in each group have identical messages.
    pub versions: Vec<Vec<String>>,
    /// The names of the servers that have no messages in the range.
    pub missing: Vec<String>,
}

impl Divergence {
    /// Groups the servers by their version of one message. Returns `None` if they all agree.
    pub(super) fn of(sequence: Sequence, servers: &[String], versions: &Versions) -> Option<Self> {
        let mut sets: Vec<(&Bytes, Vec<String>)> = Vec::new();
        let mut missing = Vec::new();
        for (server, version) in servers.iter().zip(versions) {
            let Some(record) = version else {
                missing.push(server.clone());
                continue;
            };
            match sets.iter_mut().find(|(other, _)| *other == record) {
                Some((_, set)) => set.push(server.clone()),
                None => sets.push((record, vec![server.clone()])),
            }
        }
        let versions: Vec<_> = sets.into_iter().map(|(_, set)| set).collect();
        let differs = versions.len() + usize::from(!missing.is_empty()) > 1;
        differs.then_some(Self { first: sequence, last: sequence, versions, missing })
    }

    /// Extends the range by `next` if that groups the servers in the same way.
    fn join(&mut self, next: &Self) -> bool {
        let same = self.versions == next.versions && self.missing == next.missing;
        if same {
            self.last = next.last;
        }
        same
    }
}

impl std::fmt::Display for Divergence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { first, last, versions, missing } = self;
        match first == last {
            true => write!(f, "{first}: ")?,
            false => write!(f, "{first} to {last}: ")?,
        }
        let sets: Vec<_> = versions.iter().map(|set| set.join(", ")).collect();
        match &sets[..] {
            [only] => write!(f, "present on {only}")?,
            sets => write!(f, "differs between {}", sets.join(" | "))?,
        }
        if !missing.is_empty() {
            write!(f, "; missing on {}", missing.join(", "))?;
        }
        Ok(())
    }
}

/// Divergences in sequence order, with adjacent ones of the same shape merged.
#[derive(Clone, Debug, Default)]
pub(super) struct Ranges {
    ranges: Vec<Divergence>,
    /// Whether the last range can still grow, because no matching message has followed it.
    open: bool,
}

impl Ranges {
    /// Adds the next divergence.
    pub(super) fn add(&mut self, next: Divergence) {
        let joined = self.open && self.ranges.last_mut().is_some_and(|last| last.join(&next));
        if !joined {
            self.ranges.push(next);
        }
        self.open = true;
    }

    /// Closes the last range, because the next message matches on all servers.
    pub(super) const fn end(&mut self) {
        self.open = false;
    }

    pub(super) fn all(&self) -> &[Divergence] {
        &self.ranges
    }

    /// Whether any range contains `sequence`.
    pub(super) fn has(&self, sequence: Sequence) -> bool {
        self.ranges.iter().any(|range| range.first <= sequence && sequence <= range.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(messages: &[(u64, &'static str)]) -> ReplicaQueue {
        let mut queue = ReplicaQueue::after(Sequence::ZERO);
        for (sequence, record) in messages {
            queue.push(Sequence::new(*sequence), Bytes::from_static(record.as_bytes()));
        }
        queue
    }

    fn record(text: &'static str) -> Option<Bytes> {
        Some(Bytes::from_static(text.as_bytes()))
    }

    fn at(sequence: u64, versions: [Option<Bytes>; 3]) -> Option<Divergence> {
        let servers = ["S1", "S2", "S3"].map(String::from);
        Divergence::of(Sequence::new(sequence), &servers, &versions.to_vec())
    }

    #[test]
    fn a_sequence_is_compared_once_every_replica_has_reached_it() {
        let mut replicas =
            [queue(&[(1, "a"), (3, "c"), (4, "d")]), queue(&[(1, "a"), (2, "b"), (3, "x")])];
        let mut seen = Vec::new();
        while let Some((sequence, versions)) = next(&mut replicas) {
            seen.push((sequence.get(), versions));
        }
        let both = vec![record("a"), record("a")];
        let second = vec![None, record("b")];
        assert_eq!(seen, [(1, both), (2, second), (3, vec![record("c"), record("x")])]);
        assert_eq!(replicas[0].waiting(), (1, 1), "the other has not come to it");
    }

    #[test]
    fn a_divergence_groups_the_servers_and_grows_while_the_groups_stay_the_same() {
        assert_eq!(at(1, [record("a"), record("a"), record("a")]), None);
        let mut found = Ranges::default();
        found.add(at(4, [record("a"), record("b"), record("a")]).expect("it differs"));
        found.add(at(5, [record("c"), record("d"), record("c")]).expect("so does this"));
        found.add(at(6, [record("c"), None, record("c")]).expect("another way"));
        found.end();
        found.add(at(8, [record("c"), None, record("c")]).expect("the same way, but apart"));
        let reported: Vec<_> = found.all().iter().map(ToString::to_string).collect();
        let missing = "present on S1, S3; missing on S2";
        let expected = [
            "4 to 5: differs between S1, S3 | S2",
            &format!("6: {missing}"),
            &format!("8: {missing}"),
        ];
        assert_eq!(reported, expected);
        assert!(found.has(Sequence::new(5)) && !found.has(Sequence::new(7)));
    }

    #[test]
    fn a_majority_is_one_of_all_members() {
        let two = vec![record("a"), record("a")];
        assert_eq!((majority(&two, 3), majority(&two, 4)), (record("a").as_ref(), None));
    }
}
