//! A stream's store in memory, and the rules for changing it.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::buffered::Contents;
use crate::command::{Exchange, Place, RepairRange, StoreChange};
use crate::event::{StoreMark, StoredMessage};
use crate::ids::{ByteCount, Sequence};

/// The first byte of a stored message: plain, or compressed.
const MESSAGE_OPS: [u8; 2] = [4, 14];

/// The length from which a read shares a message with the store.
const MIN_SHARED: usize = 1024;

/// The result of a group's [`StoreChange`]s.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Store {
    /// The mark of the last write.
    pub mark: Option<StoreMark>,
    /// The bytes of the last [`StoreChange::OnlyAdds`], until a mark clears them.
    pub only_adds: Option<Bytes>,
    /// The bytes of the last [`StoreChange::Configure`].
    pub configured: Option<Bytes>,
    /// The bytes of the last [`StoreChange::Schedules`].
    pub schedules: Option<Bytes>,
    /// The encoded messages.
    pub messages: BTreeMap<Sequence, Bytes>,
    copies: bool,
}

impl Store {
    /// Creates a store that copies each message. A slice would keep its whole block in memory
    /// after the block's other messages are removed.
    pub(super) fn copying() -> Self {
        Self { copies: true, ..Self::default() }
    }

    /// Returns the messages of a [`Command::Read`](crate::command::Command::Read), and the first
    /// sequence that they do not cover.
    pub fn read(
        &self,
        first: Sequence,
        last: Sequence,
        max_messages: usize,
        bytes: ByteCount,
    ) -> (Vec<StoredMessage>, Option<Sequence>) {
        self.read_from(self.messages.range(first..), last, max_messages, bytes)
    }

    /// Like [`read`](Self::read), for the first of these messages.
    pub(super) fn read_from<'a>(
        &self,
        source: impl Iterator<Item = (&'a Sequence, &'a Bytes)>,
        last: Sequence,
        max_messages: usize,
        bytes: ByteCount,
    ) -> (Vec<StoredMessage>, Option<Sequence>) {
        let (mut messages, mut left) = (Vec::new(), bytes.get());
        for (&sequence, record) in source.take_while(|(at, _)| **at <= last) {
            let length = record.len() as u64;
            if !messages.is_empty() && (messages.len() >= max_messages || length > left) {
                return (messages, Some(sequence));
            }
            left = left.saturating_sub(length);
            // A clone would add an allocation to the stored message, for as long as that exists.
            let is_copied = self.copies && record.len() < MIN_SHARED;
            let record = if is_copied { Bytes::copy_from_slice(record) } else { record.clone() };
            messages.push(StoredMessage { sequence, record });
        }
        (messages, None)
    }

    /// Checks that a node may request this change.
    ///
    /// # Errors
    /// A description of what the change does wrong.
    pub fn check(&self, change: &StoreChange, mark: &StoreMark) -> Result<(), String> {
        match change {
            StoreChange::Messages { block, places } => self.check_messages(block, places, mark)?,
            StoreChange::Remove(ranges) | StoreChange::EraseRanges(ranges) => check_ranges(ranges)?,
            StoreChange::Mend(repair) => check_repair(repair)?,
            StoreChange::Exchange(exchange) => {
                let Exchange { removed, block, places } = &**exchange;
                check_ranges(removed)?;
                if let (Some((_, gone)), Some(first)) = (removed.last(), places.first())
                    && *gone >= first.sequence
                {
                    let first = first.sequence;
                    return Err(format!("removes message {gone}, and stores message {first}"));
                }
                self.check_messages(block, places, mark)?;
            }
            _ => {}
        }
        self.check_mark(change, mark)
    }

    fn check_messages(
        &self,
        block: &Bytes,
        places: &[Place],
        mark: &StoreMark,
    ) -> Result<(), String> {
        if places.is_empty() {
            return Err("stores a block without messages".into());
        }
        let mut last = self.messages.last_key_value().map_or(Sequence::ZERO, |(last, _)| *last);
        for place in places {
            if place.sequence <= last {
                return Err(format!("stores message {} after message {last}", place.sequence));
            }
            last = place.sequence;
            let op = message(block, place)?[0];
            if !MESSAGE_OPS.contains(&op) {
                return Err(format!("stores message {last} with the op {op}"));
            }
        }
        match mark.last < last {
            true => Err(format!("stores message {last}, but marks {} as the last", mark.last)),
            false => Ok(()),
        }
    }

    fn check_mark(&self, change: &StoreChange, new: &StoreMark) -> Result<(), String> {
        if new.first > new.last.next() {
            return Err(format!("marks {} as the first of {}", new.first, new.last));
        }
        let Some(old) = self.mark.filter(|_| *change != StoreChange::Clear) else { return Ok(()) };
        if (new.applied, new.entries) < (old.applied, old.entries) {
            return Err(format!("moves applied back from {} to {}", old.applied, new.applied));
        }
        if new.last < old.last {
            return Err(format!("moves the last sequence back from {} to {}", old.last, new.last));
        }
        // A repair may restore messages before the first.
        if new.first < old.first && !matches!(change, StoreChange::Mend(_)) {
            let (old, new) = (old.first, new.first);
            return Err(format!("moves the first sequence back from {old} to {new}"));
        }
        Ok(())
    }

    /// Performs a change, without [checking](Self::check) it.
    pub fn apply(&mut self, change: &StoreChange, mark: &StoreMark) {
        if matches!(change, StoreChange::Clear) {
            // That is faster than removing each message.
            self.messages.clear();
        }
        for (first, last) in removed_by(change).filter(|(first, last)| first <= last) {
            self.messages.extract_if(first..=last, |_, _| true).for_each(drop);
        }
        match change {
            StoreChange::Messages { block, places } => self.add(block, places),
            StoreChange::Exchange(exchange) => self.add(&exchange.block, &exchange.places),
            StoreChange::Mend(repair) => self.add(&repair.block, &repair.places),
            StoreChange::Remove(_)
            | StoreChange::EraseRanges(_)
            | StoreChange::Erase(_)
            | StoreChange::Clear
            | StoreChange::Mark => {}
            StoreChange::OnlyAdds(bytes) => self.only_adds = Some(bytes.clone()),
            StoreChange::Configure(bytes) => self.configured = Some(bytes.clone()),
            StoreChange::Schedules(bytes) => self.schedules = Some(bytes.clone()),
        }
        if !mark.only_added {
            self.only_adds = None;
        }
        self.mark = Some(*mark);
    }

    /// Removes the messages after a sequence, as [`Command::CutStream`](crate::Command::CutStream) does.
    pub fn cut(&mut self, after: Sequence) {
        self.messages.split_off(&after.next());
        self.mark = self.mark.map(|mark| mark.cut(after));
    }

    fn add(&mut self, block: &Bytes, places: &[Place]) {
        for place in places {
            let Ok(message) = message(block, place) else { continue };
            let record = if self.copies {
                Bytes::copy_from_slice(message)
            } else {
                block.slice_ref(message)
            };
            self.messages.insert(place.sequence, record);
        }
    }
}

/// The ranges of sequences that a change removes.
pub(super) fn removed_by(change: &StoreChange) -> impl Iterator<Item = (Sequence, Sequence)> {
    let (ranges, range): (&[_], _) = match change {
        StoreChange::Remove(ranges) | StoreChange::EraseRanges(ranges) => (ranges, None),
        StoreChange::Exchange(exchange) => (&exchange.removed, None),
        StoreChange::Mend(repair) => (&[], Some((repair.first, repair.last))),
        StoreChange::Erase(sequence) => (&[], Some((*sequence, *sequence))),
        StoreChange::Clear => (&[], Some((Sequence::ZERO, Sequence::MAX))),
        _ => (&[], None),
    };
    ranges.iter().copied().chain(range)
}

impl Contents for Store {
    type Write = (StoreChange, StoreMark);

    fn perform(&mut self, (change, mark): &Self::Write) {
        self.apply(change, mark);
    }
}

/// Returns the bytes of a message, which are not empty.
fn message<'a>(block: &'a [u8], place: &Place) -> Result<&'a [u8], String> {
    let Place { sequence, offset, length } = *place;
    let message = block.get(offset as usize..).and_then(|rest| rest.get(..length as usize));
    message.filter(|message| !message.is_empty()).ok_or_else(|| {
        let (end, bytes) = (u64::from(offset) + u64::from(length), block.len());
        format!("places message {sequence} at {offset}..{end} of a block of {bytes} bytes")
    })
}

fn check_repair(repair: &RepairRange) -> Result<(), String> {
    let RepairRange { first, last, block, places } = repair;
    let inside = places.iter().all(|place| (first..=last).contains(&&place.sequence));
    if first > last || !inside || !places.is_sorted_by(|a, b| a.sequence < b.sequence) {
        return Err(format!("repairs {first}..={last} with messages outside it or out of order"));
    }
    places.iter().try_for_each(|place| message(block, place).map(drop))
}

fn check_ranges(ranges: &[(Sequence, Sequence)]) -> Result<(), String> {
    let mut before = None;
    for (first, last) in ranges {
        if first > last {
            return Err(format!("removes the range {first}..={last}"));
        }
        if before.replace(last).is_some_and(|before| first <= before) {
            return Err(format!("removes {first}..={last} after a range that ends later"));
        }
    }
    Ok(())
}
