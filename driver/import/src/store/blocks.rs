//! The records of a stream or Raft log, one block at a time.
//!
//! Upstream: `rebuildStateFromBufLocked` in `server/filestore.go`, which cuts a block at its first
//! bad record. Here only an interrupted last write is tolerated.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use jetwake::wire::s2_stream::decode_stream;

use super::files::{Checksum, Cursor, MAX_BLOCK, entries, name, read};
use crate::{At, ImportError, Result};

const HAS_HEADER: u64 = 1 << 31;
const ERASED: u64 = 1 << 63;
const TOMBSTONE: u64 = 1 << 62;

#[derive(Clone, Copy)]
pub(crate) struct Record<'a> {
    pub(crate) sequence: u64,
    pub(crate) time: i64,
    /// Whether it says that the sequence has no message.
    pub(crate) is_removal: bool,
    /// The number of its block, or 0 if only the log has it.
    pub(crate) block: u64,
    pub(crate) subject: &'a [u8],
    pub(crate) header: &'a [u8],
    pub(crate) payload: &'a [u8],
}

impl Record<'_> {
    /// The bytes that the message counts for in its stream's state.
    pub(crate) const fn size(&self) -> u64 {
        let fixed = if self.header.is_empty() { 30 } else { 34 };
        (fixed + self.subject.len() + self.header.len() + self.payload.len()) as u64
    }
}

pub(super) struct Blocks {
    /// The name of the stream or group.
    pub(super) name: String,
    pub(super) dir: PathBuf,
    pub(super) files: BTreeMap<u64, PathBuf>,
}

impl Blocks {
    /// Lists the blocks below the directory of a stream or group.
    pub(super) fn of(owner: &Path) -> Result<Self> {
        let list = |dir: PathBuf| {
            let numbered = |it: PathBuf| Some((name(&it).strip_suffix(".blk")?.parse().ok()?, it));
            let files = entries(&dir)?.into_iter().filter_map(numbered).collect();
            Ok(Self { name: name(owner), dir, files })
        };
        // An interrupted purge counts once it has a block. Upstream: `recoverPartialPurge`.
        let purged: Self = list(owner.join("__new_msgs__"))?;
        if purged.files.is_empty() { list(owner.join("msgs")) } else { Ok(purged) }
    }

    /// The number of the last block, and its last checksum.
    pub(super) fn end(&self) -> Result<End> {
        use std::os::unix::fs::FileExt;
        let Some((&block, path)) = self.files.last_key_value() else { return Ok(End::default()) };
        let mut sum = [0; 8];
        if let Some(offset) = path.metadata().at(path)?.len().checked_sub(8) {
            std::fs::File::open(path).and_then(|it| it.read_exact_at(&mut sum, offset)).at(path)?;
        }
        Ok(End { block, checksum: u64::from_le_bytes(sum) })
    }

    /// Visits all records in the order of their writes. Returns the place of an interrupted write.
    pub(super) fn each<E: From<ImportError>>(
        &self,
        mut visit: impl FnMut(Record<'_>) -> Result<(), E>,
    ) -> Result<Option<ImportError>, E> {
        for (position, (number, path)) in self.files.iter().enumerate() {
            let file = read(path, MAX_BLOCK)?.ok_or("the file has vanished").at(path)?;
            let block = decode_block(file).at(path)?;
            let checksum = Checksum::keyed(&format!("{}-{number}", self.name));
            let mut rest = Cursor(&block);
            while !rest.0.is_empty() {
                let unread = rest.0;
                let Some(record) = decode_record(&mut rest, &checksum) else {
                    let offset = block.len() - unread.len();
                    let fault = |how| {
                        ImportError::at(path, format!("the record at byte {offset} is {how}"))
                    };
                    return match position + 1 == self.files.len() && is_torn(unread, &checksum) {
                        true => Ok(Some(fault("incomplete"))),
                        false => Err(fault("corrupt").into()),
                    };
                };
                if record.sequence != 0 {
                    visit(Record { block: *number, ..record })?;
                }
            }
        }
        Ok(None)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct End {
    pub(super) block: u64,
    pub(super) checksum: u64,
}

fn decode_block(file: Bytes) -> Result<Bytes, String> {
    let Some(mut rest) = file.strip_prefix(b"cmp\x01").map(Cursor) else { return Ok(file) };
    let parts = rest.varint().and_then(|_| rest.0.split_last_chunk::<8>());
    let (stream, checksum) = parts.ok_or("the compressed block is truncated")?;
    let plain = decode_stream(&file.slice_ref(stream), MAX_BLOCK);
    let mut plain = plain.map_err(|why| why.to_string())?;
    plain.extend(checksum);
    Ok(plain.into())
}

fn decode_record<'a>(rest: &mut Cursor<'a>, checksum: &Checksum) -> Option<Record<'a>> {
    let length = rest.fixed::<4>()?;
    let (body, sum) = rest.take((length & !HAS_HEADER).checked_sub(4)?)?.split_last_chunk()?;
    let mut fields = Cursor(body);
    let (marked, time) = (fields.fixed::<8>()?, fields.fixed::<8>()?.cast_signed());
    let subject = fields.fixed::<2>().and_then(|length| fields.take(length))?;
    let header = if length & HAS_HEADER == 0 { 0 } else { fields.fixed::<4>()? };
    let is_intact = checksum.confirms(&[&body[..16], subject, fields.0], u64::from_le_bytes(*sum));
    let (header, payload) = (fields.take(header)?, fields.0);
    let sequence = marked & !(ERASED | TOMBSTONE);
    let is_removal = marked != sequence;
    is_intact.then_some(Record { sequence, time, is_removal, block: 0, subject, header, payload })
}

/// Whether the end of a block is the start of one record, and not records after a corrupt length.
fn is_torn(tail: &[u8], checksum: &Checksum) -> bool {
    let length = |bytes| Cursor(bytes).fixed::<4>().map(|it| (it & !HAS_HEADER) as usize);
    let ends =
        (1..tail.len()).map(|start| &tail[start..]).filter(|it| length(it) == Some(it.len()));
    tail.iter().all(|byte| *byte == 0)
        || length(tail).is_none_or(|length| length > tail.len())
            && ends.take(16).all(|last| decode_record(&mut Cursor(last), checksum).is_none())
}
