//! Converts a stream's store from format 2.

use bytes::{Buf, Bytes};
use jetwake::command::Place;
use jetwake::event::{Damaged, Failure, StoreMark, StoredMessage};
use jetwake::ids::{Index, Sequence, Term};

use super::database::Database;
use super::{Conversion, key};
use crate::blocks::{Block, Run};
use crate::failure::damage;
use crate::segment::Extent;
use crate::state::{Cause, Change, Value};

/// The bytes of messages that are collected before they are packed into new blocks.
const PACK_BYTES: usize = 1 << 20;
/// The bit of a mark's entry count that holds `only_added`.
const ONLY_ADDED: u32 = 1 << 31;

/// A block of format 2.
enum Old {
    Intact(Vec<StoredMessage>),
    /// Its bytes are corrupt. These are its messages that were not removed.
    Corrupt(Vec<Place>),
    /// Its table or its removal bitmap is corrupt.
    Unknown,
}

impl Conversion {
    /// Copies the store of the group that had the number `old`.
    ///
    /// # Errors
    /// [`Failure::Damaged`] if nothing in the store can be trusted. It then has no mark.
    pub(super) fn store(&mut self, store: &Database, old: u32, new: u64) -> Result<(), Failure> {
        let value = |kind: u8| store.small(&key(&[kind], old, None));
        let broken = |what: &str| damage(&store.dir, None, format!("{what}: wrong checksum"));
        let Some(mark) = value(b'm')? else { return Ok(()) };
        let mark = mark.and_then(|mark| decode_mark(&mark));
        let mark = mark.ok_or_else(|| Failure::Damaged(broken("store mark")))?;
        // The blocks in these ranges were being deleted.
        let dropping = value(b'd')?.unwrap_or(Some(Bytes::new()));
        let dropping =
            dropping.ok_or_else(|| Failure::Damaged(broken("pending block deletions")))?;
        let ends = dropping.as_chunks::<8>().0.as_chunks::<2>().0;
        let removed =
            ends.iter().map(|[from, to]| (u64::from_be_bytes(*from), u64::from_be_bytes(*to)));
        let mut removed: Vec<Run> = removed.collect();

        self.blocks(store, (old, new), mark.last.get())?;
        let configured = value(b'c')?;
        let values = [
            value(b'a')?.flatten().map(Value::OnlyAdds),
            value(b's')?.flatten().map(Value::Schedules),
            configured.clone().flatten().map(Value::Configured),
        ];
        for value in values {
            let removed = std::mem::take(&mut removed);
            self.apply(
                new,
                Change::Store { removed, cause: Cause::Deleted, added: Vec::new(), value, mark },
            )?;
        }
        if configured == Some(None) {
            self.apply(new, Change::Found(Damaged::Store(broken("stream configuration"))))?;
        }
        Ok(())
    }

    fn blocks(
        &mut self,
        store: &Database,
        (old, new): (u32, u64),
        last: u64,
    ) -> Result<(), Failure> {
        let keys = store.keys(&key(b"t", old, None))?;
        let firsts: Vec<u64> =
            keys.iter().filter_map(|key| Some(u64::from_be_bytes(*key.first_chunk()?))).collect();
        let (mut collected, mut bytes, mut previous) = (Vec::new(), 0, 0);
        for (at, &first) in firsts.iter().enumerate() {
            let lost = match read_block(store, old, first, &mut previous)? {
                Old::Intact(messages) => {
                    bytes += messages.iter().map(|message| message.record.len()).sum::<usize>();
                    collected.extend(messages);
                    None
                }
                Old::Corrupt(places) => Some(Block::new(Extent::LOST, Extent::LOST, &places)),
                Old::Unknown => {
                    let end = firsts.get(at + 1).map_or(last, |next| next.saturating_sub(1));
                    let start = previous.checked_add(1).map(|next| next.max(first));
                    previous = previous.max(end).max(first);
                    start.map(|start| Block {
                        data: Extent::LOST,
                        table: Extent::LOST,
                        count: 0,
                        bytes: 0,
                        live: vec![(start, previous)].into(),
                    })
                }
            };
            if lost.is_some() || bytes >= PACK_BYTES || at + 1 == firsts.len() {
                let mut blocks = self.engine.pack(new, &std::mem::take(&mut collected));
                blocks.extend(lost.filter(Block::is_valid));
                // No message has the sequence zero, so this replaces none.
                self.apply(new, Change::MoveMessages { run: (0, 0), blocks })?;
                self.advance(std::mem::take(&mut bytes));
            }
        }
        Ok(())
    }
}

/// Reads a block whose messages must follow the sequence `last`, which it advances.
fn read_block(store: &Database, group: u32, first: u64, last: &mut u64) -> Result<Old, Failure> {
    let table = store.small(&key(b"t", group, Some(first)))?.flatten();
    let Some((sum, places)) = table.and_then(|table| decode_table(&table, first)) else {
        return Ok(Old::Unknown);
    };
    let Some(removed) = store.small(&key(b"r", group, Some(first)))?.unwrap_or(Some(Bytes::new()))
    else {
        return Ok(Old::Unknown);
    };
    let is_live = |at: usize| removed.get(at / 8).is_none_or(|byte| byte & (1 << (at % 8)) == 0);
    let live = places.into_iter().enumerate().filter(|(at, _)| is_live(*at));
    let live: Vec<Place> = live.map(|(_, place)| place).collect();
    let ascend = |last, place: &Place| Some(place.sequence.get()).filter(|next| *next > last);
    let Some(end) = live.iter().try_fold(*last, ascend) else { return Ok(Old::Unknown) };
    *last = end;
    let data =
        store.large(&key(b"", group, Some(first)))?.filter(|data| crc32c::crc32c(data) == sum);
    let message = |place: &Place| {
        let data = data.as_ref()?;
        let record = data.get(place.offset as usize..)?.get(..place.length as usize)?;
        Some(StoredMessage { sequence: place.sequence, record: data.slice_ref(record) })
    };
    let messages: Option<Vec<_>> = live.iter().map(message).collect();
    Ok(messages.map_or(Old::Corrupt(live), Old::Intact))
}

/// Returns the checksum of the block's bytes, and the places of its messages.
fn decode_table(table: &[u8], first: u64) -> Option<(u32, Vec<Place>)> {
    let three = |bytes: &[u8; 12]| {
        let mut bytes = &bytes[..];
        [(); 3].map(|()| bytes.get_u32_le())
    };
    let (head, entries) = table.as_chunks::<12>().0.split_first()?;
    let [sum, _, count] = three(head);
    let place = |[step, offset, length]: [u32; 3]| Place {
        sequence: Sequence::new(first).plus(step.into()),
        offset,
        length,
    };
    (entries.len() == count as usize).then(|| (sum, entries.iter().map(three).map(place).collect()))
}

fn decode_mark(body: &[u8]) -> Option<StoreMark> {
    let (numbers, rest) = body.as_chunks::<8>();
    let [applied, term, first, last, failed] = numbers.first_chunk()?.map(u64::from_le_bytes);
    let entries = u32::from_le_bytes(*rest.first_chunk()?);
    Some(StoreMark {
        applied: Index::new(applied),
        term: Term::new(term),
        entries: entries & !ONLY_ADDED,
        only_added: entries & ONLY_ADDED != 0,
        first: Sequence::new(first),
        last: Sequence::new(last),
        failed,
        // The first writers of the format did not have this field.
        last_time: numbers.get(5).map_or(0, |time| i64::from_le_bytes(*time)),
    })
}
