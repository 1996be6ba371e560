//! Turns the node's log and store changes into staged data and changes of the state.

use bytes::Bytes;
use jetwake::command::{LogChange, Place, StoreChange};
use jetwake::event::{Failure, StoreMark, StoredMessage};
use jetwake::ids::Sequence;

use super::Engine;
use crate::blocks::{Block, Run, encode_table};
use crate::segment::Extent;
use crate::state::{Cause, Change, Value};

/// The maximum length of a record or of a block of messages, which an extent must describe.
const MAX_BYTES: usize = 1 << 31;

impl Engine {
    pub(crate) fn write(&mut self, number: u64, change: LogChange) -> Result<(), Failure> {
        let change = match change {
            LogChange::Append { index, record } => {
                self.check_length(number, &record)?;
                Change::Append { index: index.get(), data: self.put(number, record) }
            }
            LogChange::Truncate { last } => Change::Truncate { last: last.get() },
            LogChange::Compact { through } => Change::Compact { through: through.get() },
            LogChange::Reset { last } => Change::Reset { last: last.get() },
            LogChange::TermAndVote(vote) => Change::Vote(vote),
            LogChange::Standing(status) => Change::Recovery(status),
            LogChange::Snapshot { index, file, .. } => {
                Change::Snapshot { index: index.get(), chunks: self.put_chunks(number, &file) }
            }
            LogChange::SnapshotPart { offset, part } => {
                Change::Part { offset, chunks: self.put_chunks(number, &part) }
            }
            LogChange::PlaceSnapshot { index, length, .. } => {
                Change::Place { index: index.get(), length }
            }
            LogChange::DropSnapshotParts => Change::DropParts,
            other => {
                return Err(self.refused(number, &format!("unsupported log change: {other:?}")));
            }
        };
        self.apply(number, change)
    }

    fn check_length(&self, number: u64, bytes: &[u8]) -> Result<(), Failure> {
        match bytes.len() <= MAX_BYTES {
            true => Ok(()),
            false => {
                Err(self
                    .refused(number, &format!("{} bytes exceed the limit of 2 GiB", bytes.len())))
            }
        }
    }

    fn put_chunks(&mut self, number: u64, bytes: &Bytes) -> Vec<Extent> {
        let chunks = bytes.chunks(self.sizes.block as usize);
        chunks.map(|chunk| self.put(number, bytes.slice_ref(chunk))).collect()
    }

    pub(crate) fn store(
        &mut self,
        number: u64,
        change: StoreChange,
        mark: StoreMark,
    ) -> Result<(), Failure> {
        let runs = |ranges: &[(Sequence, Sequence)]| -> Vec<Run> {
            ranges.iter().map(|(first, last)| (first.get(), last.get())).collect()
        };
        let (mut removed, mut cause, mut added, mut value) =
            (Vec::new(), Cause::Deleted, Vec::new(), None);
        let end = (self.state.groups[&number].blocks.last(), u64::MAX);
        match change {
            StoreChange::Messages { block, places } => {
                added = self.put_messages(number, &block, &places, end, &mark)?;
            }
            StoreChange::Exchange(exchange) => {
                removed = runs(&exchange.removed);
                added = self.put_messages(number, &exchange.block, &exchange.places, end, &mark)?;
            }
            StoreChange::Remove(ranges) => removed = runs(&ranges),
            StoreChange::Erase(sequence) => {
                (removed, cause) = (runs(&[(sequence, sequence)]), Cause::Erased)
            }
            StoreChange::EraseRanges(ranges) => (removed, cause) = (runs(&ranges), Cause::Erased),
            StoreChange::Clear => (removed, cause) = (vec![(0, u64::MAX)], Cause::Replaced),
            StoreChange::Mend(repair) => {
                (removed, cause) = (runs(&[(repair.first, repair.last)]), Cause::Replaced);
                let bounds = (repair.first.previous().get(), repair.last.get());
                added = self.put_messages(number, &repair.block, &repair.places, bounds, &mark)?;
            }
            StoreChange::Mark => {}
            StoreChange::OnlyAdds(bytes) => value = Some(Value::OnlyAdds(bytes)),
            StoreChange::Configure(bytes) => value = Some(Value::Configured(bytes)),
            StoreChange::Schedules(bytes) => value = Some(Value::Schedules(bytes)),
            other => {
                return Err(self.refused(number, &format!("unsupported store change: {other:?}")));
            }
        }
        self.apply(number, Change::Store { removed, cause, added, value, mark })
    }

    /// Stages messages whose sequences must be greater than `after`, and at most `last`. If `data`
    /// is the log record that is being applied, it is not written again.
    fn put_messages(
        &mut self,
        number: u64,
        data: &Bytes,
        places: &[Place],
        (mut after, last): (u64, u64),
        mark: &StoreMark,
    ) -> Result<Vec<Block>, Failure> {
        self.check_length(number, data)?;
        for &Place { sequence, offset, length } in places {
            let fault = if u64::from(offset) + u64::from(length) > data.len() as u64 {
                format!(
                    "{length} bytes at offset {offset} exceed the block of {} bytes",
                    data.len()
                )
            } else if sequence.get() <= after {
                format!("it is out of order after {after}")
            } else if sequence.get() > last {
                format!("it is after the end of the repaired range, {last}")
            } else {
                after = sequence.get();
                continue;
            };
            return Err(self.refused(number, &format!("cannot store message {sequence}: {fault}")));
        }
        if places.is_empty() {
            return Ok(Vec::new());
        }
        if let Some(record) = self.record_with(number, data, mark) {
            return Ok(vec![Block::new(
                record,
                self.put(number, encode_table(data, places)),
                places,
            )]);
        }
        // A catchup's block holds nothing else, and needs no copy.
        let length: u64 = places.iter().map(|place| u64::from(place.length)).sum();
        let is_packed = |pair: &[Place]| pair[0].offset + pair[0].length == pair[1].offset;
        if length == data.len() as u64
            && length <= 2 * self.sizes.block
            && places.windows(2).all(is_packed)
        {
            return Ok(vec![self.put_block(number, data.clone(), places)]);
        }
        let message = |place: &Place| {
            let record = data.slice(place.offset as usize..(place.offset + place.length) as usize);
            StoredMessage { sequence: place.sequence, record }
        };
        Ok(self.pack(number, &places.iter().map(message).collect::<Vec<_>>()))
    }

    /// The extent of the log record that is being applied, if it holds `data`.
    fn record_with(&mut self, number: u64, data: &Bytes, mark: &StoreMark) -> Option<Extent> {
        let group = &self.state.groups[&number];
        let applied = [mark.applied.get(), mark.applied.next().get()].into_iter();
        let mut records = applied.filter_map(|index| Some((index, group.record(index)?.data)));
        let (index, record) = records.find(|(_, record)| record.holds(data, self.state.seed))?;
        // A record of an earlier process may be corrupt on disk. The node then has it from a peer.
        let is_intact = index > group.opened_at || {
            let stored = self.reader.stored(&self.writer.source(record)).ok();
            stored.and_then(|it| self.reader.decode(record, it)).is_some_and(|read| read == *data)
        };
        is_intact.then_some(record)
    }

    /// Stages copies of messages, whose sequences must ascend, in new blocks.
    pub(crate) fn pack(&mut self, number: u64, mut messages: &[StoredMessage]) -> Vec<Block> {
        let mut blocks = Vec::new();
        while !messages.is_empty() {
            let (mut places, mut length) = (Vec::new(), 0);
            for StoredMessage { sequence, record } in messages {
                if !places.is_empty() && (length + record.len()) as u64 > self.sizes.block {
                    break;
                }
                places.push(Place {
                    sequence: *sequence,
                    offset: length as u32,
                    length: record.len() as u32,
                });
                length += record.len();
            }
            let packed;
            (packed, messages) = messages.split_at(places.len());
            let mut data = Vec::with_capacity(length);
            packed.iter().for_each(|message| data.extend_from_slice(&message.record));
            blocks.push(self.put_block(number, data.into(), &places));
        }
        blocks
    }

    fn put_block(&mut self, number: u64, data: Bytes, places: &[Place]) -> Block {
        let table = encode_table(&data, places);
        Block::new(self.put(number, data), self.put(number, table), places)
    }
}
