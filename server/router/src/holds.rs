//! Keeps the clients' messages from JetStream while a leader hands its group to a successor.
//!
//! Invariant: JetStream gets each kept message at most once, and in its sender's order. Clients that
//! subscribe to its subject get it without delay. Only the rest of an atomic batch that has begun passes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use jetwake::Time;
use jetwake::internals::FilterTree;
use jetwake::internals::stream::header_field;
use jetwake::subject::is_valid_filter;

use crate::Barrier;
use crate::accounts::Space;
use crate::connection::ConnectionKey;
use crate::envelope::Envelope;
use crate::gate::Held;

/// The time after which a hold ends by itself. A leader without a successor resumes its service sooner.
const MAX_HOLD: Duration = Duration::from_secs(4);

#[derive(Debug)]
struct Hold {
    space: Space,
    name: Bytes,
    subjects: Vec<Bytes>,
    until: Time,
    messages: Vec<Held>,
    /// The ids of the atomic batches that begin among those messages.
    batches: BTreeSet<Bytes>,
}

/// The number of a hold. Numbers are in the order of the holds' beginnings, and so of their deadlines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HoldNumber(u64);

/// The holds of all servers' leaders.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    all: BTreeMap<HoldNumber, Hold>,
    last_number: HoldNumber,
    numbers: BTreeMap<(Space, Bytes), HoldNumber>,
    /// The holds for each subject filter.
    filters: BTreeMap<Space, FilterTree<BTreeSet<HoldNumber>>>,
    /// The local node's holds that it does not know as begun everywhere, oldest first.
    unconfirmed: Vec<(Barrier, Space, String)>,
    /// The released messages that wait for the check of their sender's login.
    undecided: BTreeMap<ConnectionKey, Vec<Held>>,
    bytes: usize,
}

/// The id of the atomic batch to which a message belongs, and whether it is the first of that.
fn batch_of(header: &[u8]) -> Option<(&[u8], bool)> {
    let id = header_field(header, "Nats-Batch-Id")?;
    let sequence = header_field(header, "Nats-Batch-Sequence");
    Some((id, sequence.is_none_or(|sequence| sequence.trim_ascii() == b"1")))
}

fn bytes_of(messages: &[Held]) -> usize {
    messages.iter().map(Held::bytes).sum()
}

impl Holds {
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.all.values().next().map(|hold| hold.until)
    }

    /// The memory of all kept messages.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Begins a hold for subjects that spaces separate. It takes over the messages of an earlier one with its name.
    pub(crate) fn begin(&mut self, now: Time, space: Space, name: &[u8], subjects: &[u8]) {
        let earlier = self.remove(space, name).map(|hold| (hold.messages, hold.batches));
        let (messages, batches) = earlier.unwrap_or_default();
        let subjects =
            subjects.split(|byte| *byte == b' ').filter(|filter| is_valid_filter(filter));
        let subjects: Vec<_> = subjects.map(Bytes::copy_from_slice).collect();
        self.last_number.0 += 1;
        let filters = self.filters.entry(space).or_default();
        for subject in &subjects {
            let mut numbers = filters.remove(subject).unwrap_or_default();
            numbers.insert(self.last_number);
            filters.insert(subject, numbers);
        }
        let name = Bytes::copy_from_slice(name);
        self.numbers.insert((space, name.clone()), self.last_number);
        let hold = Hold { space, name, subjects, until: now + MAX_HOLD, messages, batches };
        self.all.insert(self.last_number, hold);
    }

    /// Notes that a hold of the local node has begun on all servers once a barrier is passed.
    pub(crate) fn await_barrier(&mut self, barrier: Barrier, space: Space, name: &str) {
        self.unconfirmed.push((barrier, space, name.into()));
    }

    /// Takes the local node's holds that have begun on all servers.
    pub(crate) fn take_confirmed(
        &mut self,
        is_passed: impl Fn(Barrier) -> bool,
    ) -> Vec<(Space, String)> {
        let passed = self.unconfirmed.partition_point(|(barrier, ..)| is_passed(*barrier));
        self.unconfirmed.drain(..passed).map(|(_, space, name)| (space, name)).collect()
    }

    fn remove(&mut self, space: Space, name: &[u8]) -> Option<Hold> {
        let number = self.numbers.remove(&(space, Bytes::copy_from_slice(name)))?;
        let hold = self.all.remove(&number)?;
        let filters = self.filters.entry(space).or_default();
        for subject in &hold.subjects {
            let mut numbers = filters.remove(subject).unwrap_or_default();
            numbers.remove(&number);
            if !numbers.is_empty() {
                filters.insert(subject, numbers);
            }
        }
        if filters.is_empty() {
            self.filters.remove(&space);
        }
        Some(hold)
    }

    /// Ends a hold, and returns its messages.
    pub(crate) fn end(&mut self, space: Space, name: &[u8]) -> Vec<Held> {
        let Some(Hold { messages, .. }) = self.remove(space, name) else { return Vec::new() };
        self.unconfirmed.retain(|(_, of, other)| (*of, other.as_bytes()) != (space, name));
        self.bytes -= bytes_of(&messages);
        messages
    }

    /// Ends a hold that no leader has released in time, and returns its messages.
    pub(crate) fn end_expired(&mut self, now: Time) -> Option<Vec<Held>> {
        let hold = self.all.values().next().filter(|hold| hold.until <= now)?;
        let name = hold.name.clone();
        Some(self.end(hold.space, &name))
    }

    /// The hold that must keep a message.
    #[inline]
    pub(crate) fn covering(&self, message: &Envelope<'_>) -> Option<HoldNumber> {
        if self.all.is_empty() { None } else { self.find_covering(message) }
    }

    fn find_covering(&self, message: &Envelope<'_>) -> Option<HoldNumber> {
        let mut oldest = None;
        self.filters.get(&message.space)?.matching(&message.to, &mut |numbers| {
            oldest = numbers.first().copied().into_iter().chain(oldest).min();
        });
        let hold = self.all.get(&oldest?)?;
        // The leader completes the atomic batches that have begun.
        let has_begun = batch_of(message.header)
            .is_some_and(|(id, is_first)| !is_first && !hold.batches.contains(id));
        oldest.filter(|_| !has_begun)
    }

    /// Adds a message to the hold that [covers](Self::covering) it.
    pub(crate) fn keep(&mut self, number: HoldNumber, message: Held) {
        let Some(hold) = self.all.get_mut(&number) else { return };
        if let Some((id, true)) = batch_of(message.envelope().header) {
            hold.batches.insert(Bytes::copy_from_slice(id));
        }
        self.bytes += message.bytes();
        hold.messages.push(message);
    }

    /// Keeps a released message until the login of its sender is checked.
    pub(crate) fn keep_undecided(&mut self, sender: ConnectionKey, message: Held) {
        self.bytes += message.bytes();
        self.undecided.entry(sender).or_default().push(message);
    }

    pub(crate) fn take_undecided(&mut self, sender: ConnectionKey) -> Vec<Held> {
        let messages = self.undecided.remove(&sender).unwrap_or_default();
        self.bytes -= bytes_of(&messages);
        messages
    }

    /// Takes the messages whose rights have ended.
    pub(crate) fn take_ended(&mut self, has_ended: impl Fn(&Held) -> bool) -> Vec<Held> {
        let of_holds = self.all.values_mut().map(|hold| &mut hold.messages);
        let mut ended = Vec::new();
        for messages in of_holds.chain(self.undecided.values_mut()) {
            ended.extend(messages.extract_if(.., |message| has_ended(message)));
        }
        self.bytes -= bytes_of(&ended);
        self.undecided.retain(|_, messages| !messages.is_empty());
        ended
    }
}
