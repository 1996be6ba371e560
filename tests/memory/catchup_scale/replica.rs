//! One replica of a stream on a disk that is ready at once, for tests and benchmarks of many messages.
//!
//! What its disk has is made again when it is read, so that time and memory are those of the core.

#[path = "../../support/replica.rs"]
mod support;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::{Command, Destination, Place, StoreChange};
use jetwake::event::StoredMessage;
use jetwake::ids::{Index, PeerId, Sequence, Term};
use jetwake::internals::Budget;
use jetwake::limits::Limits;
use jetwake::wire::{
    AppendEntryBuilder, EntryKind, MessageDelete, StreamConfig, StreamMessageView,
};

pub(crate) use support::{Record, config};

/// Messages of one record.
pub(crate) const RECORD: u64 = 1024;
/// The offset of the sequence in a stored message, which is all that differs between them.
const SEQUENCE: std::ops::Range<usize> = 1..9;

/// Whether a message is deleted, by its sequence.
pub(crate) type Deleted = fn(u64) -> bool;

/// Nine of ten are deleted, 9,000 in a row.
pub(crate) const fn in_runs(sequence: u64) -> bool {
    !(sequence / 1000).is_multiple_of(10)
}

/// Every second is deleted.
pub(crate) const fn alternating(sequence: u64) -> bool {
    sequence.is_multiple_of(2)
}

/// Nine of ten are deleted, 9 in a row.
pub(crate) const fn scattered(sequence: u64) -> bool {
    !sequence.is_multiple_of(10)
}

/// All that a stream was ever given, and which of it is deleted.
#[derive(Clone, Debug)]
pub(crate) struct History {
    /// One for each subject, in turn.
    records: Arc<[Bytes]>,
    deleted: Deleted,
}

impl History {
    /// Messages of so many bytes over so many subjects.
    pub(crate) fn new(bytes: usize, subjects: u64, deleted: Deleted) -> Self {
        let payload = vec![b'x'; bytes];
        let record = |number| {
            let subject = format!("s.{number}");
            let message = StreamMessageView {
                subject: subject.as_bytes(),
                payload: &payload,
                timestamp: 1,
                ..StreamMessageView::default()
            };
            message.to_bytes().expect("short")
        };
        Self { records: (0..subjects).map(record).collect(), deleted }
    }

    /// Record `index` of the log, with messages.
    pub(crate) fn messages(&self, index: u64) -> Record {
        record(index, |builder| {
            for proposed in (index - 1) * RECORD..index * RECORD {
                let mut message = self.stored(proposed + 1).to_vec();
                message[SEQUENCE].copy_from_slice(&proposed.to_le_bytes());
                assert!(builder.push(EntryKind::Normal, &message));
            }
        })
    }

    fn stored(&self, sequence: u64) -> &Bytes {
        &self.records[((sequence - 1) % self.records.len() as u64) as usize]
    }

    /// The number of deleted messages among the first ones.
    pub(crate) fn count_deleted(&self, count: u64) -> u64 {
        (1..=count).filter(|sequence| (self.deleted)(*sequence)).count() as u64
    }

    fn read(
        &self,
        first: Sequence,
        last: Sequence,
        most: usize,
        bytes: u64,
    ) -> (Vec<StoredMessage>, Option<Sequence>) {
        let (mut found, mut size) = (Vec::new(), 0);
        for sequence in (first.get()..=last.get()).filter(|sequence| !(self.deleted)(*sequence)) {
            let (record, sequence) = (self.stored(sequence), Sequence::new(sequence));
            if !found.is_empty() && (found.len() == most || size + record.len() as u64 > bytes) {
                return (found, Some(sequence));
            }
            size += record.len() as u64;
            found.push(StoredMessage { sequence, record: record.clone() });
        }
        (found, None)
    }

    /// Checks that a block has the messages at these positions.
    fn assert_has(&self, block: &Bytes, places: &[Place]) {
        for Place { sequence, offset, length } in places {
            let (start, length) = (*offset as usize, *length as usize);
            let (stored, expected) = (&block[start..start + length], self.stored(sequence.get()));
            assert_eq!(stored[SEQUENCE.end..], expected[SEQUENCE.end..], "message {sequence}");
        }
    }
}

/// A disk that holds every change against the history.
#[derive(Debug)]
struct Disk {
    history: History,
    last: Sequence,
    messages: u64,
}

impl Disk {
    fn change(&mut self, change: &StoreChange) {
        match change {
            StoreChange::Messages { block, places } => {
                self.history.assert_has(block, places);
                for place in places {
                    assert!(place.sequence > self.last, "{} behind {}", place.sequence, self.last);
                    self.last = place.sequence;
                }
                self.messages += places.len() as u64;
            }
            StoreChange::Remove(ranges) => {
                let count = |(first, last): &(Sequence, Sequence)| last.since(*first) + 1;
                self.messages -= ranges.iter().map(count).sum::<u64>();
            }
            StoreChange::Clear => self.messages = 0,
            StoreChange::Mark | StoreChange::OnlyAdds(_) => {}
            other => panic!("unexpected {other:?}"),
        }
    }
}

pub(crate) type Replica = support::Replica<Io>;

pub(crate) struct Io {
    /// Without a disk, the replica's writes are dropped and it has nothing to read.
    disk: Option<Disk>,
    pub(crate) sent: VecDeque<support::Message>,
}

impl support::Driver for Io {
    fn perform(replica: &mut Replica, command: Command) {
        match command {
            Command::Store { id, change, .. } => {
                replica.disk.iter_mut().for_each(|disk| disk.change(&change));
                replica.stream.handle_stored(id);
            }
            Command::SyncStore { through, .. } => {
                replica.step(|stream, cx| stream.handle_synced(cx, through));
            }
            Command::Read { id, first, last, messages, bytes, .. } => {
                let disk = replica.disk.as_ref().expect("a replica that serves has a disk");
                let (found, next) = disk.history.read(first, last, messages, bytes.get());
                replica.step(|stream, cx| stream.handle_read(cx, id, &found, next));
            }
            Command::Send { to: Destination::Peers(_), subject, reply, payload } => {
                replica.sent.push_back((subject, reply, payload));
            }
            _ => {}
        }
    }
}

impl Replica {
    /// Creates an empty replica. Its writes are checked against the history, if there is one.
    pub(crate) fn new(name: &str, config: StreamConfig, history: Option<History>) -> Self {
        let disk = history.map(|history| Disk { history, last: Sequence::ZERO, messages: 0 });
        let io = Io { disk, sent: VecDeque::new() };
        let mut replica = Self::closed(PeerId::from_name(name), config, Limits::default(), io);
        replica.budget = Budget::new(replica.limits.stream_catchups_in_flight.get(), u64::MAX);
        replica.with_stream(|stream, cx| stream.open(cx, None, None, false));
        replica
    }

    /// Applies a log of so many messages, without deletes.
    pub(crate) fn fill(&mut self, history: &History, count: u64) {
        for index in 1..=count / RECORD {
            self.apply(&history.messages(index));
        }
    }

    /// Applies deletes of all that is deleted, one by one.
    pub(crate) fn delete(&mut self, history: &History, count: u64) {
        let mut gone = (1..=count).filter(|sequence| (history.deleted)(*sequence)).peekable();
        while gone.peek().is_some() {
            let index = self.stream.applied().next().get();
            self.apply(&deletes(index, gone.by_ref().take(RECORD as usize)));
        }
    }

    /// The number of messages on its disk.
    pub(crate) fn stored(&self) -> Option<u64> {
        self.disk.as_ref().map(|disk| disk.messages)
    }
}

/// The time that each side of a catchup took, as they are two servers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sides {
    pub(crate) served: Duration,
    pub(crate) received: Duration,
}

/// A follower installs a snapshot, and fetches its missing messages from the server.
pub(crate) fn catch_up(server: &mut Replica, follower: &mut Replica, snapshot: &(Index, Bytes)) {
    catch_up_by(server, follower, snapshot, || Duration::ZERO);
}

/// The same, with a clock.
pub(crate) fn catch_up_by(
    server: &mut Replica,
    follower: &mut Replica,
    (index, state): &(Index, Bytes),
    clock: impl Fn() -> Duration,
) -> Sides {
    let (one, two, mut sides) = (server.me, follower.me, Sides::default());
    follower.install_from(server.me, *index, state);
    while follower.stream.is_catching_up() {
        let began = clock();
        if !server.sent.is_empty() {
            server.sent.drain(..).for_each(|sent| follower.receive_from(one, sent));
            sides.received += clock() - began;
        } else if !follower.sent.is_empty() {
            follower.sent.drain(..).for_each(|sent| server.receive_from(two, sent));
            sides.served += clock() - began;
        } else {
            follower.wait();
        }
    }
    // The last acks are on their way.
    follower.sent.drain(..).for_each(|sent| server.receive_from(two, sent));
    sides
}

/// A record with what is put into it.
pub(crate) fn record(index: u64, fill: impl FnOnce(&mut AppendEntryBuilder)) -> Record {
    let mut builder = AppendEntryBuilder::new();
    fill(&mut builder);
    support::record(Index::new(index), Term::new(1), builder)
}

/// A record that deletes messages.
pub(crate) fn deletes(index: u64, sequences: impl Iterator<Item = u64>) -> Record {
    record(index, |builder| {
        for sequence in sequences.map(Sequence::new) {
            let delete = MessageDelete { sequence, no_erase: true, ..MessageDelete::default() };
            assert!(builder.push(EntryKind::Normal, &delete.to_bytes()));
        }
    })
}
