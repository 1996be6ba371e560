//! Reads a backup as its parts arrive, and checks it.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::{Buf, Bytes, BytesMut};
use serde::Deserialize;
use serde_json::value::RawValue;
use thiserror::Error;

use super::tar::{RECORD, TarReader, is_tar};
use super::{CONSUMERS, IDS, MAGIC, SCHEDULES, STATE};
use crate::ids::Sequence;
use crate::limits::Limits;
use crate::wire::codec::go_json::{self, Framing};
use crate::wire::codec::reader::Reader;
use crate::wire::codec::s2_stream::{Decoder, note_in};
use crate::wire::codec::varint;
use crate::wire::{ConsumerConfig, ConsumerState, SequenceSet, StreamInfoState, WireError};

const FORMAT: &str = "backup";
/// Maximum bytes of the five numbers that start an entry.
const MAX_HEAD: usize = 50;
/// Maximum bytes of a subject, and of a header.
const MAX_FIELD: u64 = u16::MAX as u64;
/// The highest sequence that a consumer's state can refer to.
pub(super) const MAX_SEQUENCE: u64 = i64::MAX.unsigned_abs();
/// Maximum bytes of chunks without data at the start.
const MAX_PADDING: u64 = 8 << 20;
const UNKNOWN_FORMAT: &str =
    "not a stream's backup: unexpected start, expected NATSARC1 or a tar archive";

/// One entry of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BackupEntry {
    /// The stream's state when the backup began. A backup of nats-server lacks the messages removed since.
    State(Box<StreamInfoState>),
    /// A consumer, whose configuration always has a name.
    Consumer(Box<ConsumerConfig>, ConsumerState),
    /// A message.
    Message {
        /// Its sequence, which is above those of all earlier messages.
        sequence: Sequence,
        /// Its time in nanoseconds since the Unix epoch.
        timestamp: i64,
        /// Its subject, header and payload.
        parts: [Bytes; 3],
    },
    /// The mark that nothing is missing.
    End,
    /// Earlier messages that the stream no longer had. Only a backup from before nats-server 2.15 has this.
    Removed(SequenceSet),
    /// Stands for the state in such a backup. It follows the messages and their removals, and precedes the consumers.
    Total {
        /// The number of messages that remain.
        messages: u64,
        /// The stream's last sequence.
        last: Sequence,
    },
    /// The ids of removed messages that were in the duplicate window, in jetwake's own encoding.
    MessageIds(Bytes),
    /// A part of the state of the stream's schedules, in jetwake's own encoding. It follows the messages.
    Schedules(String),
}

/// The reason why a backup is refused, and the place of the fault.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{fault}, at byte {offset} of the backup ({place})")]
#[non_exhaustive]
pub struct BackupError {
    /// The offset of the compressed chunk that has the fault, or the length of a truncated backup.
    pub offset: u64,
    /// The last entry that was read.
    pub place: String,
    /// What is wrong.
    pub fault: String,
}

/// The last part of the archive that was read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Place {
    #[default]
    Start,
    Magic,
    /// The state, and this many consumers.
    Consumers(u64),
    Message,
    End,
}

/// The numbers that start an entry.
#[derive(Clone, Copy)]
struct Head {
    timestamp: i64,
    sequence: u64,
    /// The lengths of the name, the header and the payload.
    lengths: [u64; 3],
}

/// The entry of a chunk that only jetwake reads.
fn note(chunk: &[u8]) -> Result<Option<BackupEntry>, WireError> {
    let ids = |ids| BackupEntry::MessageIds(Bytes::copy_from_slice(ids));
    let schedules = |line| BackupEntry::Schedules(String::from_utf8_lossy(line).into());
    Ok(note_in(chunk, IDS)?.map(ids).or(note_in(chunk, SCHEDULES)?.map(schedules)))
}

/// Reads a backup. Besides the input that it has not read yet, it holds one entry and one
/// decompressed chunk of at most 4 MiB. For a backup from before nats-server 2.15, it holds one file and
/// one bit for each message.
#[derive(Debug, Default)]
pub struct BackupReader {
    decoder: Decoder,
    input: BytesMut,
    /// The total bytes of input.
    length: u64,
    /// The offset of the last chunk that was read.
    chunk: u64,
    plain: BytesMut,
    place: Place,
    consumers: u64,
    /// The sequence that the next message must be above.
    last: u64,
    tar: Option<Box<TarReader>>,
}

impl BackupReader {
    /// Adds the next bytes of the backup.
    pub fn push(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        self.length += bytes.len() as u64;
    }

    /// Bytes of input that were not read yet.
    pub fn buffered(&self) -> usize {
        self.input.len()
    }

    /// Returns the next entry, or `None` if that needs more input.
    ///
    /// # Errors
    /// [`BackupError`] if the backup is corrupt or from before nats-server 2.10, a payload exceeds
    /// [`Limits::message`], or a consumer's entry or a file exceeds [`Limits::decompressed`].
    pub fn next_entry(&mut self, limits: &Limits) -> Result<Option<BackupEntry>, BackupError> {
        let mut decompressed = Vec::new();
        loop {
            if let Some(entry) = self.entry(limits).map_err(|why| self.error(self.chunk, why))? {
                return Ok(Some(entry));
            }
            let offset = self.length - self.input.len() as u64;
            let corrupt = |error: WireError| format!("corrupt {}: {}", error.field, error.fault);
            let length = self.decoder.next(&self.input, &mut decompressed);
            let chunk = match length.map_err(|error| self.error(offset, corrupt(error)))? {
                0 => return Ok(None),
                length => self.input.split_to(length),
            };
            self.chunk = offset;
            let note = note(&chunk).map_err(|error| self.error(offset, corrupt(error)))?;
            match (note, self.place) {
                (None, _) | (_, Place::End) => {}
                (_, Place::Start | Place::Magic) => {
                    return Err(self.error(offset, format!("expected {STATE} before a note")));
                }
                (note, _) => return Ok(note),
            }
            self.plain.extend_from_slice(&decompressed);
            decompressed.clear();
        }
    }

    /// Checks that the backup is complete. Call it after the last input, once
    /// [`next_entry`](Self::next_entry) has returned `None`.
    ///
    /// # Errors
    /// [`BackupError`] if the backup is truncated.
    pub fn finish(&self) -> Result<(), BackupError> {
        let why = match self.input.len() as u64 {
            0 if self.place == Place::End || self.tar.as_ref().is_some_and(|it| it.has_ended) => {
                return Ok(());
            }
            0 if self.place == Place::Start
                && self.tar.is_none()
                && !MAGIC.starts_with(&self.plain) =>
            {
                UNKNOWN_FORMAT.into()
            }
            0 => "truncated".into(),
            rest => {
                format!("truncated within the chunk that starts at byte {}", self.length - rest)
            }
        };
        Err(self.error(self.length, why))
    }

    fn error(&self, offset: u64, fault: String) -> BackupError {
        let place = match self.place {
            Place::Start | Place::Magic => "before the first entry".into(),
            Place::Consumers(0) => format!("after {STATE}"),
            Place::Consumers(read) => format!("after consumer {read} of {}", self.consumers),
            Place::Message => format!("after message {}", self.last),
            Place::End => "after the last entry".into(),
        };
        let place =
            self.tar.as_ref().map_or(place, |tar| format!("at the file {}", quoted(&tar.file)));
        BackupError { offset, place, fault }
    }

    /// Takes the next entry from the decompressed bytes, if all of it is there.
    fn entry(&mut self, limits: &Limits) -> Result<Option<BackupEntry>, String> {
        if self.place == Place::Start && self.tar.is_none() && !self.plain.starts_with(MAGIC) {
            self.tar = is_tar(&self.plain).then(Box::default);
        }
        if let Some(tar) = &mut self.tar {
            return tar.entry(&mut self.plain, limits);
        }
        let start = self.plain.get(..MAGIC.len());
        match (self.place, start.filter(|it| *it == MAGIC || self.plain.len() >= RECORD)) {
            (Place::Start, None) if self.length - self.input.len() as u64 > MAX_PADDING => {
                return Err(format!("the padding exceeds the size limit of {MAX_PADDING} bytes"));
            }
            (Place::Start, None) => return Ok(None),
            (Place::Start, Some(MAGIC)) => {
                self.plain.advance(MAGIC.len());
                self.place = Place::Magic;
            }
            (Place::Start, _) => {
                return Err(UNKNOWN_FORMAT.into());
            }
            (Place::End, _) if !self.plain.is_empty() => return Err("unexpected data".into()),
            _ => {}
        }
        let (head, start) = match Head::read(&self.plain) {
            Ok(read) => read,
            Err(_) if self.plain.len() < MAX_HEAD => return Ok(None),
            Err(error) => return Err(format!("corrupt {}: {}", error.field, error.fault)),
        };
        self.check(head, limits)?;
        let length = head.lengths.into_iter().fold(start as u64, u64::saturating_add);
        if (self.plain.len() as u64) < length {
            return Ok(None);
        }
        let mut rest = self.plain.split_to(length as usize).freeze().split_off(start);
        let parts = head.lengths.map(|length| rest.split_to(length as usize));
        let (entry, place) = match self.place {
            Place::Magic => (self.state(&parts, limits)?, Place::Consumers(0)),
            Place::Consumers(read) if read < self.consumers => {
                (consumer(&parts, limits)?, Place::Consumers(read + 1))
            }
            _ if head.sequence == 0 => (BackupEntry::End, Place::End),
            _ => {
                self.last = head.sequence;
                let (sequence, timestamp) = (Sequence::new(head.sequence), head.timestamp);
                (BackupEntry::Message { sequence, timestamp, parts }, Place::Message)
            }
        };
        self.place = place;
        Ok(Some(entry))
    }

    /// Checks an entry's numbers, before its contents are buffered.
    fn check(&self, head: Head, limits: &Limits) -> Result<(), String> {
        let Head { timestamp, sequence, lengths } = head;
        let (limit, max) = match self.place {
            Place::Magic => ("limits.json", limits.json),
            Place::Consumers(read) if read < self.consumers => {
                ("limits.decompressed", limits.decompressed)
            }
            _ if (timestamp, sequence, lengths) == (0, 0, [0; 3]) => return Ok(()),
            _ if sequence <= self.last || sequence > MAX_SEQUENCE => {
                let last = self.last;
                return Err(format!("expected a message above sequence {last}, found {sequence}"));
            }
            _ if lengths[0] == 0 => return Err(format!("message {sequence} has no subject")),
            _ => return check_message(lengths, limits),
        };
        check_lengths(lengths, limit, max.get())
    }

    fn state(&mut self, parts: &[Bytes; 3], limits: &Limits) -> Result<BackupEntry, String> {
        let [name, _, json] = parts;
        if name != STATE {
            return Err(format!("expected {STATE}, found {}", quoted(name)));
        }
        let state: StreamInfoState =
            go_json::read_json(STATE, json, limits).map_err(|error| error.to_string())?;
        let StreamInfoState { first_seq, last_seq, messages, .. } = state;
        let before = first_seq.saturating_sub(1);
        let fits = last_seq.checked_sub(before).is_some_and(|span| messages <= span);
        if !fits || last_seq > MAX_SEQUENCE || first_seq == 0 && last_seq > 0 {
            let why = format!("{messages} messages from sequence {first_seq} to {last_seq}");
            return Err(format!("{STATE} is inconsistent: {why}"));
        }
        self.consumers = u64::try_from(state.consumer_count)
            .map_err(|_| format!("{STATE} has a negative number of consumers"))?;
        self.last = before;
        Ok(BackupEntry::State(Box::new(state)))
    }
}

/// Checks the lengths of a message's subject, header and payload.
pub(super) fn check_message(lengths: [u64; 3], limits: &Limits) -> Result<(), String> {
    check_lengths(lengths, "limits.message", limits.message.get())
}

/// Checks an entry's lengths. `limit` names the one on its payload.
fn check_lengths(lengths: [u64; 3], limit: &str, max: u64) -> Result<(), String> {
    let bounds = [("name", "a subject", MAX_FIELD), ("header", "a header", MAX_FIELD)];
    let bounds = bounds.into_iter().chain([("payload", limit, max)]);
    match bounds.zip(lengths).find(|((.., max), length)| length > max) {
        Some(((part, limit, max), length)) => {
            Err(format!("an entry's {part} of {length} bytes exceeds the {max} of {limit}"))
        }
        None => Ok(()),
    }
}

impl Head {
    /// Returns the numbers, and their encoded length.
    fn read(bytes: &[u8]) -> Result<(Self, usize), WireError> {
        let mut reader = Reader::new(FORMAT, bytes);
        let name = reader.uvarint("name length")?;
        let timestamp = varint::unzigzag(reader.uvarint("time")?);
        let sequence = reader.uvarint("sequence")?;
        let lengths = [name, reader.uvarint("header length")?, reader.uvarint("payload length")?];
        Ok((Self { timestamp, sequence, lengths }, reader.offset()))
    }
}

fn consumer([name, _, json]: &[Bytes; 3], limits: &Limits) -> Result<BackupEntry, String> {
    #[derive(Deserialize)]
    struct Consumer<'a> {
        #[serde(borrow)]
        config: &'a RawValue,
        state: ConsumerState,
    }
    let text = core::str::from_utf8(name).ok().and_then(|name| name.strip_prefix(CONSUMERS));
    let Some(text) = text.filter(|name| !name.is_empty()) else {
        return Err(format!("expected a consumer, found {}", quoted(name)));
    };
    let invalid = |why: &dyn core::fmt::Display| format!("consumer {}: {why}", quoted(text));
    // Only the state may be longer than other documents.
    let longer = Limits { json: limits.decompressed, ..limits.clone() };
    let Consumer { config, state } = go_json::open(FORMAT, Framing::Bare, json, &longer)
        .and_then(|document| go_json::parse(FORMAT, Framing::Bare, document))
        .map_err(|error| invalid(&error.fault))?;
    let config = json.slice_ref(config.get().as_bytes());
    match go_json::read_json_allowing::<ConsumerConfig>(FORMAT, &config, "", limits) {
        Ok((config, None)) => {
            let config = ConsumerConfig { name: text.into(), ..config };
            Ok(BackupEntry::Consumer(Box::new(config), state))
        }
        Ok((_, Some(field))) => Err(invalid(&format_args!("unsupported field {}", quoted(field)))),
        Err(error) => Err(invalid(&error.fault)),
    }
}

/// The start of a name from the backup, escaped for an error's text.
pub(super) fn quoted(name: impl AsRef<[u8]>) -> String {
    let name = name.as_ref();
    format!("{:?}", String::from_utf8_lossy(&name[..name.len().min(256)]))
}
