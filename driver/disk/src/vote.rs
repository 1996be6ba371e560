//! A group's term and vote: two checksummed slots in one small file.
//!
//! An update writes and fsyncs the older slot, then the other one. A torn write leaves one slot
//! intact. After a completed update both slots are equal, so one corrupt slot cannot bring back an
//! older vote and let the node vote twice in a term. Startup rewrites both slots if they differ.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use jetwake::event::{Damage, TermAndVote};
use jetwake::ids::{PeerId, Term};

use super::DiskError;
use super::data_dir::sync_dir;
use super::failure::{damage, unreadable};
use super::files::private_file;

const MAGIC: &[u8; 8] = b"jwvote1\n";
/// Size of a slot in bytes: magic, generation, term, vote and checksum.
const SLOT: usize = 36;
/// The offsets of the slots. They lie in different pages, so that no write touches both.
const SLOTS: [u64; 2] = [0, 4096];

/// One group's vote file.
#[derive(Debug)]
pub(super) struct VoteFile {
    path: PathBuf,
    group: String,
    /// Whether the file's directory entry is durable.
    exists: bool,
    generation: u64,
    /// The slot to write first.
    older: usize,
}

/// The file, the term and vote in it, and the damage if no slot is valid.
type Found = (VoteFile, Option<TermAndVote>, Option<Damage>);

/// The contents of a slot.
enum Slot {
    Empty,
    Bad,
    Good { generation: u64, vote: TermAndVote },
}

impl VoteFile {
    /// Reads the file, if it exists. The valid slot with the higher generation wins.
    ///
    /// # Errors
    /// The file cannot be read, for a reason other than corruption, or its slots differ and cannot
    /// be rewritten.
    pub(super) fn open(path: PathBuf, group: &str) -> Result<Found, DiskError> {
        let mut this = Self { path, group: group.into(), exists: false, generation: 0, older: 0 };
        let bytes = match this.read() {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((this, None, None)),
            Err(error) => {
                let found = unreadable(&this.path, error)?;
                return Ok((this, None, Some(found)));
            }
        };
        let (mut this, vote, found) = this.choose(&bytes);
        let [first, second] = SLOTS.map(|start| bytes.get(start as usize..).unwrap_or_default());
        if let Some(vote) = &vote
            && first.get(..SLOT) != second.get(..SLOT)
        {
            // An update was interrupted or a slot is corrupt. The node relies on this vote from now
            // on, so both slots must hold it.
            this.write(vote).map_err(|error| DiskError::io(&this.path, error))?;
        }
        Ok((this, vote, found))
    }

    fn read(&mut self) -> io::Result<Vec<u8>> {
        let file = File::options().read(true).write(true).open(&self.path)?;
        let mut bytes = Vec::new();
        (&file).take(SLOTS[1] + SLOT as u64).read_to_end(&mut bytes)?;
        // A killed process may have left a slot in the page cache.
        file.sync_all()?;
        self.exists = true;
        Ok(bytes)
    }

    fn choose(mut self, bytes: &[u8]) -> Found {
        let mut best: Option<(u64, TermAndVote)> = None;
        let mut bad = None;
        for (place, start) in SLOTS.into_iter().enumerate() {
            match self.slot(bytes, start as usize) {
                Slot::Good { generation, vote } => {
                    if best.is_none_or(|(newest, _)| generation > newest) {
                        best = Some((generation, vote));
                        self.generation = generation;
                        self.older = 1 - place;
                    }
                }
                Slot::Bad => bad = bad.or(Some(start)),
                Slot::Empty => {}
            }
        }
        match (best, bad) {
            (Some((_, vote)), _) => (self, Some(vote), None),
            // Only the first slot exists. If it is incomplete, the very first write was torn and
            // was never reported as durable.
            (None, Some(start)) if bytes.len() as u64 <= SLOTS[1] => {
                let intact = bytes.len() >= SLOT;
                let found =
                    intact.then(|| damage(&self.path, Some(start), "the only slot is corrupt"));
                (self, None, found)
            }
            (None, Some(start)) => {
                let found = damage(&self.path, Some(start), "neither slot is valid");
                (self, None, Some(found))
            }
            (None, None) => (self, None, None),
        }
    }

    fn slot(&self, bytes: &[u8], start: usize) -> Slot {
        let bytes = bytes.get(start..).unwrap_or_default();
        if bytes.iter().take(SLOT).all(|byte| *byte == 0) {
            return Slot::Empty;
        }
        let Some(bytes) = bytes.first_chunk::<SLOT>() else { return Slot::Bad };
        let number = |at: usize| {
            let mut number = [0; 8];
            number.copy_from_slice(&bytes[at..at + 8]);
            number
        };
        let generation = u64::from_le_bytes(number(8));
        let term = Term::new(u64::from_le_bytes(number(16)));
        let vote = TermAndVote { term, vote: PeerId::from_wire(number(24)) };
        if *bytes == self.encode(generation, &vote) {
            Slot::Good { generation, vote }
        } else {
            Slot::Bad
        }
    }

    fn encode(&self, generation: u64, vote: &TermAndVote) -> [u8; SLOT] {
        let mut slot = [0; SLOT];
        slot[..8].copy_from_slice(MAGIC);
        slot[8..16].copy_from_slice(&generation.to_le_bytes());
        slot[16..24].copy_from_slice(&vote.term.get().to_le_bytes());
        if let Some(peer) = vote.vote {
            slot[24..32].copy_from_slice(peer.as_bytes());
        }
        // The checksum covers the group's name, so that another group's file is rejected.
        let sum = crc32c::crc32c_append(crc32c::crc32c(self.group.as_bytes()), &slot[..32]);
        slot[32..].copy_from_slice(&sum.to_le_bytes());
        slot
    }

    /// Replaces the term and vote. They are durable when this returns.
    pub(super) fn write(&mut self, vote: &TermAndVote) -> io::Result<()> {
        let generation = self.generation + 1;
        let slot = self.encode(generation, vote);
        // Not kept open: a node may have more groups than file descriptors.
        let mut file = private_file().open(&self.path)?;
        for place in [self.older, 1 - self.older] {
            file.seek(SeekFrom::Start(SLOTS[place]))?;
            file.write_all(&slot)?;
            file.sync_data()?;
        }
        if !self.exists {
            self.path.parent().map_or(Ok(()), sync_dir)?;
        }
        self.exists = true;
        self.generation = generation;
        Ok(())
    }

    /// The file's path.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}
