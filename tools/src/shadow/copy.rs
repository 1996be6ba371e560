//! The copy of a stream on our own disk: what a majority of the servers had at each sequence.
//!
//! It is a store as nodes have it, with its checksums, of a stream that never lets a message go. Beside
//! the messages stands whose they are, and how far each server was compared.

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

/// Bytes that are gathered before they are written.
const BLOCK_BYTES: usize = 1 << 20;
/// Messages of one read.
const READ_MESSAGES: usize = 1024;
/// The store inside the folder: a node's folder has none of this name.
const STORE_DIR: &str = "shadow";
const GROUP: GroupId = GroupId(0);

/// Whose copy it is, and how far it was compared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The stream's name.
    pub(super) stream: String,
    /// When the stream was made, in nanoseconds since 1970.
    pub(super) created: i64,
    /// Up to where each server's replica was compared.
    pub(super) compared: BTreeMap<String, Sequence>,
}

/// The copy, open for one process.
pub(super) struct Copy {
    dir: PathBuf,
    disk: Disk,
    events: UnboundedReceiver<Event>,
    mark: StoreMark,
    /// The last number that something was asked with, and whether all that was asked is on disk.
    last_id: u64,
    is_saved: bool,
    block: BytesMut,
    places: Vec<Place>,
    manifest: Option<Manifest>,
    /// What was read last, behind the sequence that was wanted last.
    read: VecDeque<StoredMessage>,
    wanted: Sequence,
}

fn failed(why: impl std::fmt::Display) -> ShadowError {
    ShadowError::Copy(why.to_string())
}

impl Copy {
    /// Opens the folder, and makes it if it is not there.
    pub(super) fn open(dir: &Path) -> Result<Self, ShadowError> {
        let store_dir = dir.join(STORE_DIR);
        let is_used = fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
        if is_used && !store_dir.is_dir() {
            return Err(failed(format_args!("{}: has files of something else", dir.display())));
        }
        let name = GroupName::new(STORE_DIR).map_err(failed)?;
        let (report, events) = unbounded_channel();
        // Nobody hears of what happens after the end.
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

    /// Opens a folder that has the copy of a stream.
    pub(super) fn existing(dir: &Path, stream: &str) -> Result<Self, ShadowError> {
        if !dir.join(STORE_DIR).is_dir() {
            return Err(ShadowError::NoCopy(dir.to_owned()));
        }
        let copy = Self::open(dir)?;
        copy.check(stream)?;
        Ok(copy)
    }

    fn check(&self, stream: &str) -> Result<(), ShadowError> {
        match self.manifest.as_ref().filter(|manifest| manifest.stream != stream) {
            Some(Manifest { stream: other, .. }) => {
                Err(failed(format_args!("{}: is one of stream {other:?}", self.dir.display())))
            }
            None => Ok(()),
        }
    }

    /// Takes it for the copy of this stream, and says up to where each server was compared.
    ///
    /// # Errors
    /// If it is the copy of another stream, if only of one that had the same name before.
    pub(super) fn claim(
        &mut self,
        stream: &str,
        created: i64,
    ) -> Result<BTreeMap<String, Sequence>, ShadowError> {
        self.check(stream)?;
        match &self.manifest {
            Some(manifest) if manifest.created != created => Err(failed(format_args!(
                "{}: is one of an earlier stream {stream:?}, which was deleted since",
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

    /// The last sequence that it has come to.
    pub(super) const fn last(&self) -> Sequence {
        self.mark.last
    }

    /// Adds a message behind the others; it is on disk after [`save`](Self::save).
    pub(super) async fn add(
        &mut self,
        sequence: Sequence,
        record: &Bytes,
    ) -> Result<(), ShadowError> {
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

    /// Makes sure that all that was added is on disk, and how far each server was compared.
    pub(super) async fn save(
        &mut self,
        compared: &BTreeMap<String, Sequence>,
    ) -> Result<(), ShadowError> {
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

    async fn sync(&mut self) -> Result<(), ShadowError> {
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

    /// The message that it has at a sequence; it is quick if sequences are asked for in order.
    pub(super) async fn at(&mut self, sequence: Sequence) -> Result<Option<Bytes>, ShadowError> {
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

    /// The next messages from a sequence on, as many as are read at once.
    pub(super) async fn read_from(
        &mut self,
        first: Sequence,
    ) -> Result<Vec<StoredMessage>, ShadowError> {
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

    async fn next(&mut self) -> Result<Event, ShadowError> {
        self.events.recv().await.ok_or_else(|| failed("the disk's threads ended"))
    }
}
