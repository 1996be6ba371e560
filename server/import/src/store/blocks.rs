//! The records of a stream or Raft log, one block at a time.
//!
//! Upstream: `rebuildStateFromBufLocked` in `server/filestore.go`, which cuts a block at its first
//! bad record. Here only an interrupted last write is tolerated.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use jetwake::internals::file_store::{
    Checksum, Cursor, End, Index, Record, decode_block, decode_record, is_torn,
};

use super::files::{MAX_BLOCK, MAX_STATE, decrypted, entries, limits, name, read};
use super::keys::StoreKeys;
use crate::{At, ImportError, LOG, Result};

pub(super) struct Blocks {
    /// The directory of the stream or group.
    owner: PathBuf,
    pub(super) dir: PathBuf,
    files: BTreeMap<u64, PathBuf>,
    keys: StoreKeys,
}

impl Blocks {
    /// Lists the blocks below the directory of a stream or group.
    pub(super) fn of(owner: &Path, keys: &StoreKeys) -> Result<Self> {
        let list = |dir: PathBuf| {
            let numbered = |it: PathBuf| Some((name(&it).strip_suffix(".blk")?.parse().ok()?, it));
            let files = entries(&dir)?.into_iter().filter_map(numbered).collect();
            Ok(Self { owner: owner.into(), dir, files, keys: keys.clone() })
        };
        // An interrupted purge counts once it has a block. Upstream: `recoverPartialPurge`.
        let purged: Self = list(owner.join("__new_msgs__"))?;
        if purged.files.is_empty() { list(owner.join("msgs")) } else { Ok(purged) }
    }

    /// The number of the last block, and the offset and the bytes of its end, which may be encrypted.
    pub(super) fn last_bytes(&self) -> Result<(u64, Option<u64>, [u8; 8])> {
        use std::os::unix::fs::FileExt;
        let Some((&block, path)) = self.files.last_key_value() else {
            return Ok(Default::default());
        };
        let (offset, mut bytes) = (path.metadata().at(path)?.len().checked_sub(8), [0; 8]);
        if let Some(offset) = offset {
            std::fs::File::open(path)
                .and_then(|it| it.read_exact_at(&mut bytes, offset))
                .at(path)?;
        }
        Ok((block, offset, bytes))
    }

    pub(super) fn end(&self) -> Result<End> {
        let (block, offset, mut sum) = self.last_bytes()?;
        offset.map_or(Ok(()), |offset| self.decrypt(block, offset, &mut sum))?;
        Ok(End { block, checksum: u64::from_le_bytes(sum) })
    }

    fn decrypt(&self, block: u64, offset: u64, bytes: &mut [u8]) -> Result<()> {
        let Some(path) = self.files.get(&block).filter(|_| !bytes.is_empty()) else {
            return Ok(());
        };
        let Some(key) = self.keys.of_block(&self.owner, path, block)? else { return Ok(()) };
        key.decrypt(offset, bytes).ok_or("its key is corrupt").at(path)
    }

    /// Reads `index.db`. Returns `None` if it is missing, corrupt or inconsistent: nats-server then does without it too.
    pub(super) fn index(&self) -> Result<Option<Index>> {
        let path = self.dir.join("index.db");
        let Some(file) = read(&path, MAX_STATE)?.filter(|it| it.len() >= 8) else {
            return Ok(None);
        };
        let (body, key) =
            (Checksum::keyed(&name(&self.owner)).strip(&file), self.keys.of_stream(&self.owner)?);
        let body = body.and_then(|body| decrypted(file.slice_ref(body), key.as_ref()));
        let fault = match body.map(|body| Index::decode(&body, &limits())) {
            Some(Some(index)) if index.adds_up() => return Ok(Some(index)),
            Some(Some(_)) => "contradicts itself",
            Some(None) => "is not in the format of nats-server 2.10 to 2.15",
            None => "is corrupt",
        };
        tracing::warn!(target: LOG, "{path:?} {fault}: using only the blocks");
        Ok(None)
    }

    /// Visits all records in the order of their writes. Returns the place of an interrupted write.
    pub(super) fn each<E: From<ImportError>>(
        &self,
        mut visit: impl FnMut(Record<'_>) -> Result<(), E>,
    ) -> Result<Option<ImportError>, E> {
        for (position, (number, path)) in self.files.iter().enumerate() {
            let file = read(path, MAX_BLOCK)?.ok_or("the file has vanished").at(path)?;
            let mut file = Vec::from(file);
            self.decrypt(*number, 0, &mut file)?;
            let block = decode_block(Bytes::from(file), MAX_BLOCK).at(path)?;
            let checksum = Checksum::of_block(&name(&self.owner), *number);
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
