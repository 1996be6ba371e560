//! The local copy of a stream: for each sequence, the message that a majority of the servers had.
//!
//! The copy uses a node's checksummed message store, and never deletes a message. A manifest stored
//! with the messages identifies the stream and records how far each server was compared.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use jetwake::command::{Command, Place, StoreChange};
use jetwake::event::{Event, StoreMark, StoredMessage};
use jetwake::ids::{ByteCount, GroupId, GroupName, LoadId, Sequence, StoreId};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::ShadowError;
use crate::disk::Disk;

type Result<T> = std::result::Result<T, ShadowError>;

/// Bytes to buffer before a write.
const BLOCK_BYTES: usize = 1 << 20;
/// Maximum messages per read.
const READ_MESSAGES: usize = 1024;
/// The subdirectory that holds the store. A node's data directory has none of this name.
const STORE_DIR: &str = "shadow";
const GROUP: GroupId = GroupId(0);

/// Identifies the copied stream and records the progress of the comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The stream's name.
    pub(super) stream: String,
    /// The stream's creation time, in nanoseconds since 1970.
    pub(super) created: i64,
    /// The last compared sequence of each server.
    pub(super) compared: BTreeMap<String, Sequence>,
}

/// An open copy. Only one process can open it at a time.
pub(super) struct Copy {
    dir: PathBuf,
    disk: Disk,
    events: UnboundedReceiver<Event>,
    mark: StoreMark,
    /// The id of the last disk command.
    last_id: u64,
    is_saved: bool,
    block: BytesMut,
    places: Vec<Place>,
    manifest: Option<Manifest>,
    /// Read-ahead buffer: messages from `wanted`, the last sequence looked up, onwards.
    read: VecDeque<StoredMessage>,
    wanted: Sequence,
}

fn failed(why: impl std::fmt::Display) -> ShadowError {
    ShadowError::Copy(why.to_string())
}

impl Copy {
    /// Opens the copy in `dir`, and creates it if it does not exist.
    pub(super) fn open(dir: &Path) -> Result<Self> {
        let store_dir = dir.join(STORE_DIR);
        let is_used = fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
        if is_used && !store_dir.is_dir() {
            return Err(failed(format_args!("{}: not empty and not a shadow copy", dir.display())));
        }
        let name = GroupName::new(STORE_DIR).map_err(failed)?;
        let (report, events) = unbounded_channel();
        // Events after the copy is dropped have no receiver.
        let opened = Disk::open(&store_dir, &[name], move |event| drop(report.send(event)));
        let (disk, mut opened) = opened.map_err(failed)?;
        let opened = opened.pop().unwrap_or_default();
        if let Some(damaged) = opened.damage.first() {
            return Err(failed(damaged.damage()));
        }
        let manifest =
            opened.configured.map(|manifest| serde_json::from_slice(&manifest)).transpose();
        Ok(Self {
            dir: dir.to_owned(),
            disk,
            events,
            mark: opened.store.unwrap_or_default(),
            last_id: 0,
            is_saved: false,
            block: BytesMut::new(),
            places: Vec::new(),
            manifest: manifest.map_err(failed)?,
            read: VecDeque::new(),
            wanted: Sequence::MAX,
        })
    }

    /// Opens an existing copy of `stream`.
    pub(super) fn existing(dir: &Path, stream: &str) -> Result<Self> {
        if !dir.join(STORE_DIR).is_dir() {
            return Err(ShadowError::NoCopy(dir.to_owned()));
        }
        let copy = Self::open(dir)?;
        copy.check(stream)?;
        Ok(copy)
    }

    fn check(&self, stream: &str) -> Result<()> {
        match self.manifest.as_ref().filter(|manifest| manifest.stream != stream) {
            Some(Manifest { stream: other, .. }) => {
                Err(failed(format_args!("{}: belongs to stream {other:?}", self.dir.display())))
            }
            None => Ok(()),
        }
    }

    /// Assigns the copy to this stream, and returns the last compared sequence of each server.
    ///
    /// # Errors
    /// If the copy belongs to another stream, including an earlier stream of the same name.
    pub(super) fn claim(
        &mut self,
        stream: &str,
        created: i64,
    ) -> Result<BTreeMap<String, Sequence>> {
        self.check(stream)?;
        match &self.manifest {
            Some(manifest) if manifest.created != created => Err(failed(format_args!(
                "{}: belongs to an earlier stream {stream:?} that was deleted",
                self.dir.display()
            ))),
            Some(manifest) => Ok(manifest.compared.clone()),
            None => {
                let (stream, compared) = (stream.to_owned(), BTreeMap::new());
                self.manifest = Some(Manifest { stream, created, compared });
                Ok(BTreeMap::new())
            }
        }
    }

    /// The last sequence in the copy.
    pub(super) const fn last(&self) -> Sequence {
        self.mark.last
    }

    /// Appends a message. It is durable after [`save`](Self::save).
    pub(super) async fn add(&mut self, sequence: Sequence, record: &Bytes) -> Result<()> {
        let (offset, length) = (self.block.len() as u32, record.len() as u32);
        self.is_saved = false;
        self.places.push(Place { sequence, offset, length });
        self.block.extend_from_slice(record);
        if self.mark.first == Sequence::ZERO {
            self.mark.first = sequence;
        }
        self.mark.last = sequence;
        if self.block.len() >= BLOCK_BYTES {
            self.store_block();
            self.sync().await?;
        }
        Ok(())
    }

    /// Makes all added messages and the progress of each server durable.
    pub(super) async fn save(&mut self, compared: &BTreeMap<String, Sequence>) -> Result<()> {
        let Some(manifest) = &mut self.manifest else { return Ok(()) };
        if self.is_saved && manifest.compared == *compared {
            return Ok(());
        }
        self.is_saved = false;
        manifest.compared.clone_from(compared);
        let manifest = serde_json::to_vec(manifest).map_err(failed)?;
        self.store_block();
        self.store(StoreChange::Configure(manifest.into()));
        self.sync().await?;
        self.is_saved = true;
        Ok(())
    }

    fn store_block(&mut self) {
        if !self.places.is_empty() {
            let (block, places) = (self.block.split().freeze(), std::mem::take(&mut self.places));
            self.store(StoreChange::Messages { block, places });
        }
    }

    fn store(&mut self, change: StoreChange) {
        self.last_id += 1;
        let (id, mark) = (StoreId::new(self.last_id), self.mark);
        self.disk.perform(Command::Store { id, group: GROUP, change, mark });
    }

    async fn sync(&mut self) -> Result<()> {
        let last = StoreId::new(self.last_id);
        self.disk.perform(Command::SyncStore { group: GROUP, through: last });
        loop {
            match self.next().await? {
                Event::StoreSynced { through, .. } if through == last => return Ok(()),
                Event::StoreFailed { failure, .. } => return Err(failed(failure)),
                _ => {}
            }
        }
    }

    /// Returns the message at `sequence`, if any. Lookups in ascending order are fast.
    pub(super) async fn at(&mut self, sequence: Sequence) -> Result<Option<Bytes>> {
        if sequence <= self.wanted {
            self.read.clear();
        }
        self.wanted = sequence;
        while self.read.front().is_some_and(|front| front.sequence < sequence) {
            self.read.pop_front();
        }
        if self.read.is_empty() {
            self.store_block();
            self.read = self.read_from(sequence).await?.into();
        }
        let found = self.read.front().filter(|front| front.sequence == sequence);
        Ok(found.map(|found| found.record.clone()))
    }

    /// Reads one batch of messages, starting at `first`.
    pub(super) async fn read_from(&mut self, first: Sequence) -> Result<Vec<StoredMessage>> {
        let (last, bytes) = (self.mark.last, ByteCount::new(BLOCK_BYTES as u64));
        self.last_id += 1;
        let id = LoadId::new(self.last_id);
        self.disk.perform(Command::Read {
            id,
            group: GROUP,
            first,
            last,
            messages: READ_MESSAGES,
            bytes,
        });
        loop {
            match self.next().await? {
                Event::Read { load, messages, .. } if load == id => return Ok(messages),
                Event::MessagesLost { load, lost } if load == id => {
                    return Err(failed(lost.damage));
                }
                Event::LoadFailed { failure, .. } | Event::StoreFailed { failure, .. } => {
                    return Err(failed(failure));
                }
                _ => {}
            }
        }
    }

    async fn next(&mut self) -> Result<Event> {
        self.events.recv().await.ok_or_else(|| failed("the disk threads stopped"))
    }
}
