//! Looks through the engine's journals before the engine does.
//!
//! The engine ends its recovery at the first bytes that are no batch and cuts the file there,
//! silently; and it does not open at all if a batch has its end but not its middle, as a power
//! cut can leave it. The first would take back what was acknowledged when a bit flips; the
//! second would stop a node that lost nothing. So here is decided which of the two it is:
//! every batch carries the number of syncs before it, and a bad batch with one behind it that
//! was begun after a further sync was whole once. That is damage, and nothing is touched. Any
//! other bad end was never reported as written, and is cut off. What a client publishes may look like
//! a batch too; those of the database carry its mark, which nobody else knows.
//!
//! The journal's format is that of fjall 3 (`journal/entry.rs`): a start (1, count, sequence
//! number), items (2, …) and clears (4, keyspace), an end (3, XXH3 of what lies between, magic).
//! No sum covers the sequence number, by which the engine orders batches; so it must rise.

use std::fs::{self, File};
use std::hash::Hasher as _;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use jetwake::event::Failure;
use twox_hash::XxHash3_64;

use super::engine::{SYNC_COUNTER, SyncCounter, read_sync_counter};
use super::failure::{damage, from_io};

const MAGIC: &[u8; 4] = b"FJL\x03";
const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
static ZEROS: [u8; 4096] = [0; 4096];
/// Bytes of what a batch says of the syncs before it, with the database's mark and without.
const COUNTER_BYTES: [u8; 2] = [20, 12];
/// Bytes read at once.
const READ: usize = 256 << 10;

/// Checks the journals in an engine's folder, and cuts off what a crash left half written.
///
/// # Errors
/// [`Failure::Damaged`] with the file and offset of the first bad batch.
pub(super) fn check(dir: &Path) -> Result<(), Failure> {
    let mut journals = journals(dir).map_err(|error| from_io(dir, &error))?;
    let mut newest = journals.pop();
    // When there is no room for a batch the engine may still begin a journal behind it, and writes nothing more.
    while let Some(journal) = newest.as_ref().filter(|_| !journals.is_empty())
        && is_unused(journal).map_err(|error| from_io(journal, &error))?
    {
        newest = journals.pop();
    }
    let mut before = None;
    for journal in journals {
        let end = walk(&journal, before).map_err(|error| from_io(&journal, &error))?;
        // The engine synced it before it began the next.
        if let Some(bad) = end.bad {
            return Err(Failure::Damaged(damage(&journal, Some(bad), "no whole batch")));
        }
        before = end.last;
    }
    let Some(journal) = newest else { return Ok(()) };
    let end = walk(&journal, before).map_err(|error| from_io(&journal, &error))?;
    let Some(bad) = end.bad else { return Ok(()) };
    let id = end.last.and_then(|last| last.syncs.id);
    let later = later_counters(&journal, bad, id).map_err(|error| from_io(&journal, &error))?;
    if let Some(Counters { own, min, max }) = later {
        // A batch has one more than that before it at most; the first of a start has two, and says so at a fixed place.
        let from_before = || end.last.map_or(min, |last| min.min(last.syncs.number + 1));
        if max > own.unwrap_or_else(from_before) {
            let what = "no whole batch, although there was a sync before one behind it";
            return Err(Failure::Damaged(damage(&journal, Some(bad), what)));
        }
    }
    cut(&journal, bad).map_err(|error| from_io(&journal, &error))
}

/// Removes what there is of a database that was never whole: the engine makes none where files of another
/// are. Its first journal has nothing in it then, and there are no tables.
///
/// # Errors
/// [`Failure::Damaged`] if there is more.
pub(super) fn clear_unfinished(dir: &Path) -> Result<(), Failure> {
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
    for file in journals.into_iter().chain(version.exists().then_some(version)) {
        fs::remove_file(file).map_err(io)?;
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

/// What a whole batch says of itself.
#[derive(Clone, Copy)]
struct Batch {
    sequence_number: u64,
    syncs: SyncCounter,
}

/// Where a journal ends.
struct Ending {
    /// The last whole batch, of this journal or of those before it.
    last: Option<Batch>,
    /// Where something begins that is neither a whole batch nor the zeros of a fresh file.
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

/// Whether the engine has written nothing to it.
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

/// What a bad batch and those behind it say of the syncs before them.
struct Counters {
    /// What the bad one says itself, if it holds nothing else.
    own: Option<u64>,
    min: u64,
    max: u64,
}

/// What stands before the lengths of the first item of a batch: its start, and the item's kind, compression and
/// keyspace.
const BEFORE_LENGTHS: usize = 13 + 11;

/// What the bad batch and those behind it say. Only those with the mark count, if the batch before has one.
///
/// Each has a checksum of its own, and is found without its batch: whoever reads on from whatever looks like a batch
/// reads as much as a client wants.
fn later_counters(journal: &Path, bad: u64, id: Option<[u8; 8]>) -> io::Result<Option<Counters>> {
    let mut file = File::open(journal)?;
    file.seek(SeekFrom::Start(bad))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let mut counters: Option<Counters> = None;
    for length in COUNTER_BYTES {
        // How an item ends that has such a value: lengths of key and value, the latter twice, and the key.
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

/// Reads batches one after the other.
struct Batches {
    reader: BufReader<File>,
    left: u64,
}

impl Batches {
    /// The next batch; none if what comes is not a whole batch.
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
        // Every batch that the driver writes has the number of syncs in it.
        Ok(syncs.filter(|_| intact).map(|syncs| Batch { sequence_number, syncs }))
    }

    fn item(&mut self, hash: &mut XxHash3_64) -> io::Result<Option<SyncCounter>> {
        // Kind and compression, keyspace, lengths of key, value, and value as it lies here.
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

    /// Takes no memory for what the file is too short for.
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
