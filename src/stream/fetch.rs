//! Reads chosen messages from the store, for consumers, gets and mirrors.
//!
//! The store reads ranges. A fetch covers its sequences with few of them, and collects the results.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Stream;
use super::contents::Contents;
use super::index::StreamIndex;
use super::read::decode;
use crate::command::Message;
use crate::event::StoredMessage;
use crate::ids::{GroupId, LoadId, Sequence};
use crate::internal::context::Context;
use crate::internal::sorted::SortedMap;
use crate::wire::ApiError;

/// Maximum bytes of unwanted messages that a range includes to reach the next wanted one.
const MAX_GAP_BYTES: u64 = 2048;
/// Maximum ranges of one fetch.
const MAX_RANGES: usize = 1024;
/// The messages of a read are copied if they have fewer bytes than this. They are slices of the
/// store's blocks, which they would otherwise keep in memory while they wait for a client.
const COPY_BELOW: usize = 128 << 10;

/// The recipient of a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    Consumer(GroupId),
    /// A direct get or a message get.
    Get,
    /// A mirror or source of the stream.
    Source,
}

/// The result of a fetch.
#[derive(Debug)]
pub(crate) struct Fetched {
    pub(crate) id: LoadId,
    pub(crate) reader: Reader,
    /// The last of the requested sequences that the fetch covers.
    pub(crate) through: Sequence,
    /// The requested messages up to `through`, in ascending order. One that was removed since the
    /// fetch began may be missing, and always is for a consumer.
    pub(crate) messages: Result<Vec<Message>, ApiError>,
}

/// A fetch that waits for the store.
#[derive(Debug)]
struct Fetch {
    result: Fetched,
    wanted: Vec<Sequence>,
    loads: usize,
    /// The version of the node's recent messages when the fetch began.
    version: u64,
}

/// A stream's fetches. Each reader limits its own.
#[derive(Debug, Default)]
pub(super) struct Fetches {
    waiting: SortedMap<LoadId, Fetch>,
    /// For each read of the store, its fetch and the end of its range.
    loads: SortedMap<LoadId, (LoadId, Sequence)>,
    done: VecDeque<Fetched>,
}

/// The bytes of the messages between two sequences, or `None` if one range should not span them.
fn gap(index: &StreamIndex, mut after: Sequence, before: Sequence) -> Option<u64> {
    let mut bytes = 0;
    while after.next() < before
        && let Some(found) = index.at_or_after(after.next()).filter(|found| *found < before)
    {
        bytes += u64::from(index.max_size_of(found)?);
        if bytes > MAX_GAP_BYTES {
            return None;
        }
        after = found;
    }
    Some(bytes)
}

impl Stream {
    /// The metadata of this replica's messages. It is complete only while the replica
    /// [`is_current`](Self::is_current).
    pub const fn index(&self) -> &StreamIndex {
        &self.contents.index
    }

    /// Starts to read the first of `sequences`, which must be ascending: as many as fit into
    /// `max_bytes` and the limits of one read, but at least one.
    /// [`take_fetched`](Self::take_fetched) returns the result, possibly at once.
    pub(crate) fn fetch(
        &mut self,
        context: &mut Context<'_>,
        reader: Reader,
        sequences: &[Sequence],
        max_bytes: u64,
    ) -> LoadId {
        let (index, limits) = (&self.contents.index, context.limits);
        let (mut wanted, mut ranges) = (Vec::new(), Vec::<(Sequence, Sequence)>::new());
        let (mut left, mut through) = (max_bytes.min(limits.load.get()), Sequence::ZERO);
        for &sequence in sequences.iter().take(limits.read_messages.max(1)) {
            if let Some(size) = index.max_size_of(sequence) {
                let skipped = ranges.last().and_then(|(_, last)| gap(index, *last, sequence));
                let bytes = u64::from(size) + skipped.unwrap_or(0);
                let full = bytes > left || skipped.is_none() && ranges.len() == MAX_RANGES;
                match ranges.last_mut() {
                    Some(_) if full => {
                        // With the exact sizes, the next fetch may take more.
                        _ = index.require(sequence);
                        break;
                    }
                    Some((_, last)) if skipped.is_some() => *last = sequence,
                    _ => ranges.push((sequence, sequence)),
                }
                left = left.saturating_sub(bytes);
                wanted.push(sequence);
            }
            through = sequence;
        }
        let id = context.out.unused_load();
        let mut result = Fetched { id, reader, through, messages: Ok(Vec::new()) };
        if !self.is_current() {
            result.messages = Err(ApiError::CLUSTER_NOT_AVAIL);
        }
        self.contents.store.is_read |= matches!(reader, Reader::Consumer(_) | Reader::Get);
        let recent = &context.out.clients.recent;
        let copy = |&sequence: &Sequence| {
            let record = recent.get(self.group, sequence)?.clone();
            decode(&StoredMessage { sequence, record }, limits).ok()
        };
        if let Ok(messages) = &mut result.messages
            && let Some(copies) = wanted.iter().map(copy).collect()
        {
            (*messages, ranges) = (copies, Vec::new());
        }
        if ranges.is_empty() || result.messages.is_err() {
            self.reads.fetches.done.push_back(result);
            return id;
        }
        let fetch = Fetch { result, wanted, loads: ranges.len(), version: recent.version() };
        self.reads.fetches.waiting.insert(id, fetch);
        for range in ranges {
            self.reads.fetches.read_range(context, &mut self.contents, id, range);
        }
        id
    }

    /// Returns the oldest finished fetch whose reader satisfies `accepts`. Results wait while
    /// the stream [is applying](Self::is_applying) a record.
    pub(crate) fn take_fetched(&mut self, accepts: impl Fn(Reader) -> bool) -> Option<Fetched> {
        if self.is_applying() {
            return None;
        }
        let done = &mut self.reads.fetches.done;
        done.remove(done.iter().position(|fetched| accepts(fetched.reader))?)
    }
}

impl Fetches {
    fn fail(&mut self, id: LoadId, error: ApiError) {
        if let Some(Fetch { result, .. }) = self.waiting.remove(&id) {
            self.done.push_back(Fetched { messages: Err(error), ..result });
        }
    }

    /// Fails the fetch that a failed read belongs to, if there is one.
    pub(super) fn read_failed(&mut self, load: LoadId, why: &str) {
        if let Some((id, _)) = self.loads.remove(&load) {
            self.fail(id, ApiError::STREAM_GENERAL.with(&[("err", &why)]));
        }
    }

    pub(super) fn close(&mut self) {
        for (id, _) in core::mem::take(&mut self.loads).into_values() {
            self.fail(id, ApiError::CLUSTER_NOT_AVAIL);
        }
    }

    fn read_range(
        &mut self,
        context: &mut Context<'_>,
        contents: &mut Contents,
        id: LoadId,
        range: (Sequence, Sequence),
    ) {
        let (messages, bytes) = (context.limits.read_messages, context.limits.load);
        let load = contents.store.read(context.out, range, messages, bytes);
        self.loads.insert(load, (id, range.1));
    }

    /// Adds the result of a read to its fetch, if it has one.
    pub(super) fn handle_read(
        &mut self,
        context: &mut Context<'_>,
        contents: &mut Contents,
        current: bool,
        load: LoadId,
        messages: &[StoredMessage],
        next: Option<Sequence>,
    ) {
        let Some((id, last)) = self.loads.remove(&load) else { return };
        let Some(fetch) = self.waiting.get_mut(&id) else { return };
        let Fetch { result, wanted, loads, version } = fetch;
        let Fetched { messages: Ok(found), reader, .. } = result else { return };
        if !current {
            return self.fail(id, ApiError::CLUSTER_NOT_AVAIL);
        }
        let messages: Vec<_> =
            messages.iter().filter(|it| wanted.binary_search(&it.sequence).is_ok()).collect();
        let copies = messages.iter().map(|it| it.record.len()).sum::<usize>() < COPY_BELOW;
        let recent = &mut context.out.clients.recent;
        let is_lookup = *reader == Reader::Get && wanted.len() == 1 && *version == recent.version();
        for stored in messages {
            let copy = copies.then(|| StoredMessage {
                sequence: stored.sequence,
                record: Bytes::copy_from_slice(&stored.record),
            });
            match decode(copy.as_ref().unwrap_or(stored), context.limits) {
                Ok(message) => {
                    if is_lookup && contents.index.contains(stored.sequence) {
                        recent.insert(contents.group, stored.sequence, &stored.record);
                    }
                    found.push(message);
                }
                Err(why) => {
                    return self.fail(id, ApiError::STREAM_GENERAL.with(&[("err", &why)]));
                }
            }
        }
        if let Some(next) = next.filter(|next| *next <= last) {
            return self.read_range(context, contents, id, (next, last));
        }
        *loads -= 1;
        if *loads == 0 {
            found.sort_unstable_by_key(|message| message.sequence);
            let exists = |sequence: Sequence| contents.index.contains(sequence);
            let returned = found.iter().filter(|message| exists(message.sequence)).count();
            if *reader != Reader::Get {
                found.retain(|message| exists(message.sequence));
            }
            if returned != wanted.iter().filter(|sequence| exists(**sequence)).count() {
                let why = "the store did not return a message that the stream has";
                return self.fail(id, ApiError::STREAM_GENERAL.with(&[("err", &why)]));
            }
            self.done.extend(self.waiting.remove(&id).map(|fetch| fetch.result));
        }
    }
}
