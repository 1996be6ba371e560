//! Reads the backup of a nats-server before 2.15: a tar archive of the stream's files.
//!
//! The blocks come first, and also have removed messages. Only the index after them says which of those
//! remain, so this reader passes all messages on, and then names the ones to remove.
//!
//! Upstream: `streamSnapshot` in `server/filestore.go`.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};

use bytes::{Buf, Bytes, BytesMut};
use serde::Deserialize;

use super::reader::{BackupEntry, MAX_SEQUENCE, check_message, quoted};
use crate::ids::Sequence;
use crate::limits::Limits;
use crate::wire::codec::go_json;
use crate::wire::file_store::{Checksum, Cursor, Index, decode_block, decode_record};
use crate::wire::{ConsumerConfig, ConsumerState, SequenceSet};

/// The bytes of a header, and the unit to which contents are padded.
pub(super) const RECORD: usize = 512;

/// Whether an archive starts like a tar file.
pub(super) fn is_tar(start: &[u8]) -> bool {
    start.get(257..262) == Some(b"ustar")
}

#[derive(Debug, Default)]
pub(super) struct TarReader {
    /// The name of the last file.
    pub(super) file: String,
    pub(super) has_ended: bool,
    /// The name that an extended header gives to the next file.
    long_name: Option<String>,
    /// The stream's name, which is the key of the checksums.
    stream: Option<String>,
    entries: VecDeque<BackupEntry>,
    /// The messages that were passed on, and not removed since.
    live: SequenceSet,
    /// The highest sequence in the blocks. After them, it is the stream's last one.
    last: u64,
    has_all_blocks: bool,
    /// The consumer whose state comes next.
    consumer: Option<Box<ConsumerConfig>>,
}

impl TarReader {
    /// Takes the next entry from the decompressed bytes, if the file that has it is there.
    pub(super) fn entry(
        &mut self,
        plain: &mut BytesMut,
        limits: &Limits,
    ) -> Result<Option<BackupEntry>, String> {
        while self.entries.is_empty() {
            let Some(header) = plain.first_chunk::<RECORD>() else { break };
            if header.iter().all(|byte| *byte == 0) {
                plain.advance(RECORD);
                self.end()?;
                continue;
            }
            let Header { name, size, is_extension } = Header::parse(header)
                .filter(|_| !self.has_ended)
                .ok_or("corrupt header of a file in the tar archive")?;
            let max = limits.decompressed.get();
            if size > max {
                let name = quoted(name);
                return Err(format!(
                    "{name} of {size} bytes exceeds the {max} of limits.decompressed"
                ));
            }
            let padded = RECORD + (size as usize).next_multiple_of(RECORD);
            if plain.len() < padded {
                break;
            }
            let contents = plain.split_to(padded).freeze().slice(RECORD..RECORD + size as usize);
            if is_extension {
                self.long_name = parse_path(&contents);
            } else {
                self.file = self.long_name.take().unwrap_or(name);
                self.read(contents, limits)?;
            }
        }
        Ok(self.entries.pop_front())
    }

    fn read(&mut self, contents: Bytes, limits: &Limits) -> Result<(), String> {
        #[derive(Deserialize)]
        struct Named {
            name: String,
        }
        let file = self.file.clone();
        let mut parts = file.split('/');
        match [(); 3].map(|()| parts.next().unwrap_or_default()) {
            ["meta.inf", "", _] => {
                let named = go_json::read_json::<Named>("meta.inf", &contents, limits);
                self.stream = Some(named.map_err(|error| error.to_string())?.name);
            }
            ["errors.txt", ..] => {
                return Err(format!("the server that made it reports {}", quoted(contents)));
            }
            ["msgs", "index.db", _] => {
                // As in nats-server, the blocks stand alone if the index is corrupt.
                let body = Checksum::keyed(self.stream()?).strip(&contents);
                let index = body.and_then(|it| Index::decode(&contents.slice_ref(it), limits));
                self.end_blocks(index.as_ref());
            }
            ["msgs", name, _] if name.ends_with(".idx") => {
                return Err(
                    "it is from a nats-server before 2.10: restore it into nats-server 2.10 \
                            or later, and back it up again"
                        .into(),
                );
            }
            ["msgs", name, _] => {
                if let Some(number) = name.strip_suffix(".blk").and_then(|it| it.parse().ok()) {
                    self.read_block(number, contents, limits)?;
                }
            }
            ["obs", name, "meta.inf"] => {
                self.end_blocks(None);
                self.check_consumer()?;
                let config = parse_consumer(&contents, limits)?;
                self.consumer = Some(Box::new(ConsumerConfig { name: name.into(), ..config }));
            }
            ["obs", name, "o.dat"] => {
                let config = self.consumer.take().filter(|it| it.name == name);
                let config = config.ok_or("found a consumer's state without its meta.inf")?;
                let (mut state, _) =
                    ConsumerState::decode(&contents).map_err(|it| it.to_string())?;
                // The consumer may have gone on after the blocks were read.
                state.limit_to(Sequence::new(self.last));
                self.entries.push_back(BackupEntry::Consumer(config, state));
            }
            _ => {}
        }
        Ok(())
    }

    fn stream(&self) -> Result<&str, String> {
        self.stream
            .as_deref()
            .ok_or_else(|| "not a stream's backup: expected meta.inf first".into())
    }

    /// Passes on a block's removals of earlier messages, and then those of its own that it does not remove.
    fn read_block(&mut self, number: u64, file: Bytes, limits: &Limits) -> Result<(), String> {
        if self.has_all_blocks {
            return Err("found a block after the index or the consumers".into());
        }
        let checksum = Checksum::of_block(self.stream()?, number);
        let block = decode_block(file, limits.decompressed.get())?;
        let (mut rest, mut removed, before) = (Cursor(&block), SequenceSet::new(), self.last);
        while !rest.0.is_empty() {
            let offset = block.len() - rest.0.len();
            let record =
                decode_record(&mut rest, &checksum).filter(|it| it.sequence <= MAX_SEQUENCE);
            let record = record.ok_or_else(|| format!("the record at byte {offset} is corrupt"))?;
            let sequence = Sequence::new(record.sequence);
            if record.is_removal || record.subject.is_empty() {
                if self.live.remove(sequence) && record.sequence <= before {
                    removed.insert(sequence);
                }
            } else if record.sequence > self.last {
                let parts = [record.subject, record.header, record.payload];
                check_message(parts.map(|it| it.len() as u64), limits)?;
                let (timestamp, parts) = (record.time, parts.map(|it| block.slice_ref(it)));
                self.entries.push_back(BackupEntry::Message { sequence, timestamp, parts });
                self.live.insert(sequence);
            }
            self.last = self.last.max(record.sequence);
        }
        let live = &self.live;
        self.entries.retain(|entry| {
            matches!(entry, BackupEntry::Message { sequence, .. } if live.contains(*sequence))
        });
        if !removed.is_empty() {
            self.entries.push_front(BackupEntry::Removed(removed));
        }
        Ok(())
    }

    /// Removes the messages that the index lacks, and states the result.
    fn end_blocks(&mut self, index: Option<&Index>) {
        if core::mem::replace(&mut self.has_all_blocks, true) {
            return;
        }
        let mut removed = SequenceSet::new();
        if let Some(index) = index {
            let is_gone = |it: &Sequence| it.get() <= index.last && !index.has(it.get());
            self.live.iter().filter(is_gone).for_each(|it| _ = removed.insert(it));
            // Later messages arrived after the blocks were read, and the backup ends before them.
            if index.spans.last().is_none_or(|span| span.last <= self.last) {
                self.last = self.last.max(index.last);
            }
        }
        let (messages, last) = (self.live.len() - removed.len(), Sequence::new(self.last));
        self.entries.extend([BackupEntry::Removed(removed), BackupEntry::Total { messages, last }]);
    }

    fn check_consumer(&self) -> Result<(), String> {
        let name = self.consumer.as_ref().map(|config| quoted(&config.name));
        name.map_or(Ok(()), |name| Err(format!("consumer {name} has no state")))
    }

    fn end(&mut self) -> Result<(), String> {
        self.stream()?;
        self.check_consumer()?;
        if !core::mem::replace(&mut self.has_ended, true) {
            self.end_blocks(None);
            self.entries.push_back(BackupEntry::End);
        }
        Ok(())
    }
}

struct Header {
    name: String,
    size: u64,
    /// Whether the contents describe the next file.
    is_extension: bool,
}

impl Header {
    fn parse(header: &[u8; RECORD]) -> Option<Self> {
        let text = |at: usize, length: usize| {
            let field = header.get(at..at + length)?.split(|byte| *byte == 0).next()?;
            Some(String::from_utf8_lossy(field))
        };
        if !is_tar(header) {
            return None;
        }
        let (name, prefix) = (text(0, 100)?, text(345, 155)?);
        Some(Self {
            name: if prefix.is_empty() { name.into() } else { format!("{prefix}/{name}") },
            size: u64::from_str_radix(text(124, 12)?.trim(), 8).ok()?,
            is_extension: text(156, 1)? == "x",
        })
    }
}

/// The `path` among the records of an extended header, which are lines of `LENGTH KEY=VALUE`.
fn parse_path(records: &[u8]) -> Option<String> {
    let records = String::from_utf8_lossy(records);
    records.lines().find_map(|line| line.split_once(' ')?.1.strip_prefix("path=")).map(Into::into)
}

fn parse_consumer(json: &[u8], limits: &Limits) -> Result<ConsumerConfig, String> {
    if json.len() as u64 > limits.json.get() {
        return Err("a consumer's configuration exceeds limits.json".into());
    }
    serde_json::from_slice(json).map_err(|error| format!("a consumer's configuration: {error}"))
}
