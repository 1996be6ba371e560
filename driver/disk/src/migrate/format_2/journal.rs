//! Checks fjall's journals before fjall opens them, to distinguish torn writes from corruption.
//!
//! fjall's recovery silently truncates a journal at the first invalid bytes, so a flipped bit could
//! discard acknowledged data. It also refuses to open if a batch has its end but not its middle, as
//! after a power failure, which would stop a node that lost nothing.
//!
//! Every batch therefore includes a sync counter: the number of fsyncs before it. If an invalid
//! batch is followed by one that was started after a further fsync, the invalid batch was once
//! durable. That is corruption, and the journal is left untouched. Any other invalid tail was never
//! reported as written, and is truncated. A client's message could imitate a batch, so the counter
//! also holds the database's random ID, which clients do not know.
//!
//! The format is that of fjall 3 (`journal/entry.rs`): a start (1, count, sequence number), items
//! (2, …) and clears (4, keyspace), and an end (3, XXH3 of the items and clears, magic). No
//! checksum covers the sequence number, by which fjall orders batches, so it is required to
//! increase.

use std::fs::{self, File};
use std::hash::Hasher as _;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use jetwake::event::Failure;
use twox_hash::XxHash3_64;

use super::database::unseal;
use crate::failure::{damage, from_io};

const MAGIC: &[u8; 4] = b"FJL\x03";
const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
static ZEROS: [u8; 4096] = [0; 4096];
/// Size of the sync counter's value in bytes, with and without the database ID.
const COUNTER_BYTES: [u8; 2] = [20, 12];
/// Size of the read buffer, in bytes.
const READ: usize = 256 << 10;

/// The key of the sync counter.
const SYNC_COUNTER: &[u8] = b"s";

/// The sync counter that every batch includes.
#[derive(Clone, Copy)]
struct SyncCounter {
    /// The number of fsyncs before the batch.
    number: u64,
    /// The database's random ID. The first writers of the format had none.
    id: Option<[u8; 8]>,
}

/// Decodes the sync counter. Returns `None` for any other key, or if the value is corrupt.
fn read_sync_counter(key: &[u8], value: impl Into<Bytes>) -> Option<SyncCounter> {
    if key != SYNC_COUNTER {
        return None;
    }
    let body = unseal(key, &value.into())?;
    let (number, id) = body.split_first_chunk()?;
    Some(SyncCounter { number: u64::from_be_bytes(*number), id: id.first_chunk().copied() })
}

/// Checks the journals of the database in `dir`, and truncates a torn tail.
///
/// # Errors
/// [`Failure::Damaged`] with the file and offset of the first corrupt batch.
pub(super) fn check(dir: &Path) -> Result<(), Failure> {
    let mut journals = journals(dir).map_err(|error| from_io(dir, &error))?;
    let mut newest = journals.pop();
    // After a batch fails on a full disk, fjall may still create a new journal, which stays empty.
    while let Some(journal) = newest.as_ref().filter(|_| !journals.is_empty())
        && is_unused(journal).map_err(|error| from_io(journal, &error))?
    {
        newest = journals.pop();
    }
    let mut before = None;
    for journal in journals {
        let end = walk(&journal, before).map_err(|error| from_io(&journal, &error))?;
        // fjall fsynced this journal before it started the next, so it cannot be torn.
        if let Some(bad) = end.bad {
            return Err(Failure::Damaged(damage(&journal, Some(bad), "corrupt journal batch")));
        }
        before = end.last;
    }
    let Some(journal) = newest else { return Ok(()) };
    let end = walk(&journal, before).map_err(|error| from_io(&journal, &error))?;
    let Some(bad) = end.bad else { return Ok(()) };
    let id = end.last.and_then(|last| last.syncs.id);
    let later = later_counters(&journal, bad, id).map_err(|error| from_io(&journal, &error))?;
    if let Some(Counters { own, min, max }) = later {
        // A batch's counter exceeds the previous batch's by at most 1. The exception is the first
        // batch after startup: it exceeds it by 2, but has its counter at a known offset.
        let from_before = || end.last.map_or(min, |last| min.min(last.syncs.number + 1));
        if max > own.unwrap_or_else(from_before) {
            let what = "corrupt journal batch: a later batch shows that it was fsynced";
            return Err(Failure::Damaged(damage(&journal, Some(bad), what)));
        }
    }
    cut(&journal, bad).map_err(|error| from_io(&journal, &error))
}

/// Checks that a database without a `version` file is one whose creation was interrupted. Such a
/// database has only an empty journal, and no tables.
///
/// # Errors
/// [`Failure::Damaged`] if the directory holds any data.
pub(super) fn check_unused(dir: &Path) -> Result<(), Failure> {
    let io = |error| from_io(dir, &error);
    let journals = match journals(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found.map_err(io)?,
    };
    let tables = dir.join("keyspaces");
    let mut used = tables.exists() && fs::read_dir(&tables).map_err(io)?.next().is_some();
    for journal in &journals {
        let end = walk(journal, None).map_err(io)?;
        used |= end.last.is_some() || end.bad.is_some();
    }
    let version = dir.join("version");
    if used {
        return Err(Failure::Damaged(damage(&version, None, "missing or incomplete")));
    }
    Ok(())
}

fn journals(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let number = path
            .file_name()
            .and_then(|name| name.to_str()?.strip_suffix(".jnl")?.parse::<u64>().ok());
        found.extend(number.map(|number| (number, path)));
    }
    found.sort();
    Ok(found.into_iter().map(|(_, path)| path).collect())
}

fn cut(journal: &Path, at: u64) -> io::Result<()> {
    let file = File::options().write(true).open(journal)?;
    file.set_len(at)?;
    file.sync_all()
}

/// The metadata of a valid batch.
#[derive(Clone, Copy)]
struct Batch {
    sequence_number: u64,
    syncs: SyncCounter,
}

/// The result of scanning a journal.
struct Ending {
    /// The last valid batch, in this journal or an earlier one.
    last: Option<Batch>,
    /// The offset of the first bytes that are neither a valid batch nor preallocated zeros.
    bad: Option<u64>,
}

fn walk(journal: &Path, mut last: Option<Batch>) -> io::Result<Ending> {
    let file = File::open(journal)?;
    let length = file.metadata()?.len();
    let mut batches = Batches { reader: BufReader::with_capacity(READ, file), left: length };
    loop {
        let at = length - batches.left;
        let increases =
            |next: &Batch| last.is_none_or(|last| last.sequence_number < next.sequence_number);
        match batches.next()?.filter(increases) {
            Some(next) => last = Some(next),
            None => {
                batches.reader.seek(SeekFrom::Start(at))?;
                let bad = (!only_zeros(&mut batches.reader)?).then_some(at);
                return Ok(Ending { last, bad });
            }
        }
    }
}

/// Whether fjall has written nothing to the journal.
fn is_unused(journal: &Path) -> io::Result<bool> {
    only_zeros(&mut BufReader::with_capacity(READ, File::open(journal)?))
}

fn only_zeros(reader: &mut impl io::BufRead) -> io::Result<bool> {
    loop {
        let bytes = reader.fill_buf()?;
        if bytes.is_empty() {
            return Ok(true);
        }
        let read = bytes.len().min(ZEROS.len());
        if bytes[..read] != ZEROS[..read] {
            return Ok(false);
        }
        reader.consume(read);
    }
}

/// The sync counters found in an invalid batch and after it.
struct Counters {
    /// The invalid batch's own counter, if that is its only item.
    own: Option<u64>,
    min: u64,
    max: u64,
}

/// Offset of the lengths of a batch's first item. They follow the batch's start, and the item's
/// kind, compression and keyspace.
const BEFORE_LENGTHS: usize = 13 + 11;

/// Finds the sync counters from offset `bad` on. If the database ID is known, only counters with
/// that ID count.
///
/// Each counter has its own checksum, and is found by a byte search. Parsing from everything that
/// looks like a batch would let a client's messages decide how much is read.
fn later_counters(journal: &Path, bad: u64, id: Option<[u8; 8]>) -> io::Result<Option<Counters>> {
    let mut file = File::open(journal)?;
    file.seek(SeekFrom::Start(bad))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let mut counters: Option<Counters> = None;
    for length in COUNTER_BYTES {
        // The bytes before such a value: the key length, the value length (twice), and the key.
        let head = [&[1, 0, length, 0, 0, 0, length, 0, 0, 0][..], SYNC_COUNTER].concat();
        for at in memchr::memmem::find_iter(&bytes, &head) {
            let value = bytes[at + head.len()..].iter().copied().take(length.into());
            if let Some(syncs) = read_sync_counter(SYNC_COUNTER, value.collect::<Bytes>())
                && (id.is_none() || syncs.id == id)
            {
                let number = syncs.number;
                let counters =
                    counters.get_or_insert(Counters { own: None, min: number, max: number });
                (counters.min, counters.max) = (counters.min.min(number), counters.max.max(number));
                if at == BEFORE_LENGTHS {
                    counters.own = Some(number);
                }
            }
        }
    }
    Ok(counters)
}

/// Reads a journal's batches in order.
struct Batches {
    reader: BufReader<File>,
    left: u64,
}

impl Batches {
    /// Reads the next batch. Returns `None` if it is invalid or incomplete.
    fn next(&mut self) -> io::Result<Option<Batch>> {
        match self.batch() {
            Ok(batch) => Ok(batch),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn batch(&mut self) -> io::Result<Option<Batch>> {
        let (mut hash, mut syncs) = (XxHash3_64::new(), None);
        let [START] = self.take()? else { return Ok(None) };
        let items = u32::from_le_bytes(self.take()?);
        let sequence_number = u64::from_le_bytes(self.take()?);
        for _ in 0..items {
            match self.take()? {
                [ITEM] => {
                    hash.write(&[ITEM]);
                    syncs = self.item(&mut hash)?.or(syncs);
                }
                [CLEAR] => {
                    let keyspace: [u8; 8] = self.take()?;
                    hash.write(&[CLEAR]);
                    hash.write(&keyspace);
                }
                _ => return Ok(None),
            }
        }
        let [END] = self.take()? else { return Ok(None) };
        let sum = u64::from_le_bytes(self.take()?);
        let magic: [u8; 4] = self.take()?;
        let intact = sum == hash.finish() && magic == *MAGIC;
        // Every batch that the driver writes includes the sync counter.
        Ok(syncs.filter(|_| intact).map(|syncs| Batch { sequence_number, syncs }))
    }

    fn item(&mut self, hash: &mut XxHash3_64) -> io::Result<Option<SyncCounter>> {
        // Kind, compression, keyspace, and the lengths of the key, the value and the stored value.
        let head: [u8; 20] = self.take()?;
        hash.write(&head);
        let key = usize::from(u16::from_le_bytes([head[10], head[11]]));
        let value = u32::from_le_bytes([head[16], head[17], head[18], head[19]]);
        let key = self.bytes(key as u64)?;
        hash.write(&key);
        let value = self.bytes(u64::from(value))?;
        hash.write(&value);
        Ok(read_sync_counter(&key, value))
    }

    fn take<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.reader.read_exact(&mut bytes)?;
        self.left = self.left.saturating_sub(N as u64);
        Ok(bytes)
    }

    /// Reads `length` bytes. Allocates nothing if the file is too short.
    fn bytes(&mut self, length: u64) -> io::Result<Vec<u8>> {
        if length > self.left {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut bytes = vec![0; length as usize];
        self.reader.read_exact(&mut bytes)?;
        self.left -= length;
        Ok(bytes)
    }
}
