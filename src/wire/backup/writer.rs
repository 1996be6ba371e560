//! Writes a backup in parts.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};
use serde::Serialize;

use super::{CONSUMERS, IDS, MAGIC, SCHEDULES, STATE};
use crate::ids::Sequence;
use crate::wire::codec::go_json::{self, Framing};
use crate::wire::codec::{s2_stream, varint};
use crate::wire::{ConsumerConfig, ConsumerState, StreamInfoState};
use crate::wire::{KnownId, MessageIds};

/// Bytes of the archive in one S2 chunk.
const BLOCK: usize = 256 << 10;
const IDS_PER_CHUNK: usize = 2048;

/// Writes a backup. Add the consumers, [`begin`](Self::begin), add the messages, and
/// [`end`](Self::end). The output can be taken at any time.
#[derive(Debug, Default)]
pub struct BackupWriter {
    /// The part of the archive that is not compressed yet.
    plain: BytesMut,
    output: BytesMut,
    consumers: i64,
    /// The notes that are not part of the output yet. Each follows the messages before its sequence.
    notes: VecDeque<(Sequence, BytesMut)>,
    schedules: Vec<String>,
}

impl BackupWriter {
    /// Adds a consumer, under the name in its configuration. `time` is that of the backup, in
    /// nanoseconds since the Unix epoch.
    pub fn consumer(&mut self, config: &ConsumerConfig, state: &ConsumerState, time: i64) {
        #[derive(Serialize)]
        struct Consumer<'a> {
            config: &'a ConsumerConfig,
            state: &'a ConsumerState,
        }
        let json = go_json::to_bytes(Framing::Bare, &Consumer { config, state });
        let name = format!("{CONSUMERS}{}", config.name);
        self.entry(Sequence::ZERO, time, [name.as_bytes(), b"", &json]);
        self.consumers += 1;
    }

    /// Puts the stream's state, with the number of added consumers, before these.
    pub fn begin(&mut self, state: &StreamInfoState, time: i64) {
        let consumers = core::mem::replace(&mut self.plain, BytesMut::from(MAGIC));
        let state = StreamInfoState { consumer_count: self.consumers, ..state.clone() };
        let json = go_json::to_bytes(Framing::Bare, &state);
        self.entry(Sequence::ZERO, time, [STATE.as_bytes(), b"", &json]);
        self.plain.extend_from_slice(&consumers);
        s2_stream::put_identifier(&mut self.output);
    }

    /// Adds the ids of messages that the backup lacks, by ascending sequences. Call it before the first message.
    pub(crate) fn add_ids(&mut self, ids: &[KnownId]) {
        for ids in ids.chunks(IDS_PER_CHUNK) {
            let mut note = BytesMut::from(IDS);
            MessageIds::encode(ids.iter(), &mut note);
            self.notes.push_back((ids[0].sequence, note));
        }
    }

    /// Adds the lines of the schedules' state that the configuration has no room for.
    pub(crate) fn add_schedules(&mut self, lines: Vec<String>) {
        self.schedules = lines;
    }

    /// Adds a message, given as its subject, header and payload.
    pub fn message(&mut self, sequence: Sequence, timestamp: i64, parts: [&[u8]; 3]) {
        let start = self.plain.len();
        self.entry(sequence, timestamp, parts);
        // Chunks end within entries, so that a reader notices if one is missing.
        let is_due = |(first, _): &(Sequence, _)| *first < sequence || sequence == Sequence::ZERO;
        if self.notes.front().is_some_and(is_due) {
            for earlier in self.plain.split_to(start + 1).chunks(BLOCK) {
                s2_stream::put_chunk(earlier, &mut self.output);
            }
            while let Some((_, note)) = self.notes.pop_front_if(|chunk| is_due(chunk)) {
                s2_stream::put_note(&note, &mut self.output);
            }
        }
        while self.plain.len() >= BLOCK {
            s2_stream::put_chunk(&self.plain.split_to(BLOCK), &mut self.output);
        }
    }

    /// Completes the backup.
    pub fn end(&mut self) {
        let note = |line: String| (Sequence::MAX, [SCHEDULES, line.as_bytes()].concat()[..].into());
        self.notes.extend(self.schedules.drain(..).map(note));
        self.message(Sequence::ZERO, 0, [b""; 3]);
        if !self.plain.is_empty() {
            s2_stream::put_chunk(&self.plain.split(), &mut self.output);
        }
    }

    /// Bytes of entries that are not part of the output yet.
    pub fn buffered(&self) -> usize {
        self.plain.len()
    }

    /// Bytes of output that can be taken.
    pub fn available(&self) -> usize {
        self.output.len()
    }

    /// Takes at most `max` bytes of output.
    pub fn take(&mut self, max: usize) -> Bytes {
        self.output.split_to(max.min(self.output.len())).freeze()
    }

    fn entry(&mut self, sequence: Sequence, time: i64, parts: [&[u8]; 3]) {
        let [name, header, payload] = parts.map(|part| part.len() as u64);
        for number in [name, varint::zigzag(time), sequence.get(), header, payload] {
            varint::put(&mut self.plain, number);
        }
        parts.iter().for_each(|part| self.plain.extend_from_slice(part));
    }
}
