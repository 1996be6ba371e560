//! A volume in memory that can fail any operation, run out of space, and lose power.

// The fuzz target needs only a part of this.
#![cfg_attr(not(test), allow(dead_code))]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use jetwake::ids::PeerId;
use jetwake::internals::Random;
use rustix::io::Errno;

use crate::codec::Cipher;
use crate::segment;
use crate::volume::{File, PAGE, Space, Volume};

/// A write is torn in units of this many bytes, which is far less than a disk's sector.
const SECTOR: usize = 64;

#[derive(Clone)]
enum Edit {
    Write(usize, Vec<u8>),
    Truncate(usize),
}

impl Edit {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Write(offset, data) => {
                let end = offset + data.len();
                bytes.extend_from_slice(&vec![0; end.saturating_sub(bytes.len())]);
                bytes[*offset..end].copy_from_slice(data);
            }
            Self::Truncate(length) => bytes.resize(*length, 0),
        }
    }
}

#[derive(Clone, Default)]
struct Inode {
    /// What a read returns.
    cached: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<Edit>,
}

/// An atomic change of a directory: the name that it removes, and the name that it sets.
type Link = (Option<String>, Option<(String, usize)>);

/// The state of a simulated volume.
#[derive(Clone, Default)]
pub(crate) struct Files {
    inodes: BTreeMap<usize, Inode>,
    next_inode: usize,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    unsynced_links: Vec<Link>,
    /// The size of the file system, if it is limited.
    pub(crate) capacity: Option<u64>,
    /// Whether another program takes all free space, at once.
    pub(crate) is_crowded: bool,
    pub(crate) cipher: Option<Cipher>,
    pub(crate) server: Option<PeerId>,
    /// The result of [`Volume::sector`], if it is not [`SECTOR`].
    pub(crate) sector: Option<usize>,
    /// A file and a page of it that cannot be read, nor written except as a whole, which ends that.
    unreadable: Option<(usize, u64)>,
    /// The number of pauses after which that page is readable again.
    pub(crate) heals_after: Option<u32>,
    /// The number of operations so far that change something.
    pub(crate) operations: usize,
    /// The fsyncs so far of other files than segments.
    pub(crate) other_fsyncs: usize,
    /// The bytes written so far.
    pub(crate) written: usize,
    /// The result of [`Volume::random`].
    pub(crate) random: u64,
    /// The bytes read so far.
    pub(crate) read: usize,
    /// The operation that fails, and its error.
    pub(crate) fault: Option<(usize, Errno)>,
    /// The number of coming attempts to open a file that find no free descriptor.
    pub(crate) without_descriptor: usize,
    /// If set, receives the state before each operation that changes something.
    pub(crate) history: Option<Vec<Files>>,
}

fn link(names: &mut BTreeMap<String, usize>, (removed, set): &Link) {
    removed.iter().for_each(|name| _ = names.remove(name));
    names.extend(set.clone());
}

impl Files {
    /// What a power failure leaves. Each unsynced sector, truncation and change of the directory
    /// survives on its own, with a chance of `eighths` in 8.
    pub(crate) fn after_power_cut(&self, random: &mut Random, eighths: usize) -> Self {
        let mut survives = || random.below(8) < eighths;
        let (mut names, mut after) = (self.durable_names.clone(), Self::default());
        self.unsynced_links.iter().filter(|_| survives()).for_each(|one| link(&mut names, one));
        for (name, inode) in names {
            let inode = &self.inodes[&inode];
            let mut bytes = inode.durable.clone();
            for edit in &inode.unsynced {
                let pieces = match edit {
                    Edit::Write(offset, data) => {
                        let sectors = (*offset..).step_by(SECTOR).zip(data.chunks(SECTOR));
                        sectors.map(|(offset, data)| Edit::Write(offset, data.into())).collect()
                    }
                    Edit::Truncate(_) => vec![edit.clone()],
                };
                pieces.iter().filter(|_| survives()).for_each(|piece| piece.apply(&mut bytes));
            }
            after.put(&name, bytes);
        }
        after.cipher.clone_from(&self.cipher);
        after.sector = self.sector;
        after
    }

    /// Creates or replaces a file durably.
    pub(crate) fn put(&mut self, name: &str, bytes: Vec<u8>) {
        let inode =
            self.add_inode(Inode { cached: bytes.clone(), durable: bytes, unsynced: Vec::new() });
        self.names.insert(name.into(), inode);
        self.durable_names.insert(name.into(), inode);
    }

    /// Makes the page at this offset of a file unreadable.
    pub(crate) fn break_page(&mut self, name: &str, offset: u64) {
        self.unreadable = self.inode(name).ok().map(|inode| (inode, offset));
    }

    /// The offset of the unreadable page, if a range of this file overlaps it.
    fn unreadable_in(&self, inode: usize, offset: u64, length: usize) -> Option<u64> {
        let (_, page) = self.unreadable.filter(|(file, _)| *file == inode)?;
        (offset.max(page) < (offset + length as u64).min(page + PAGE)).then_some(page)
    }

    /// The name and contents of each file.
    pub(crate) fn contents(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.names.iter().map(|(name, inode)| (name.as_str(), &self.inodes[inode].cached[..]))
    }

    pub(crate) fn used(&self) -> u64 {
        self.contents().map(|(_, bytes)| bytes.len() as u64).sum()
    }

    fn add_inode(&mut self, inode: Inode) -> usize {
        self.next_inode += 1;
        self.inodes.insert(self.next_inode, inode);
        self.next_inode
    }

    fn inode(&self, name: &str) -> io::Result<usize> {
        self.names.get(name).copied().ok_or_else(|| Errno::NOENT.into())
    }

    /// Counts an operation that changes something, and fails it if it is the chosen one.
    fn operation(&mut self) -> io::Result<()> {
        if let Some(mut history) = self.history.take() {
            history.push(self.clone());
            self.history = Some(history);
        }
        self.operations += 1;
        let fault = self.fault.filter(|(at, _)| *at + 1 == self.operations);
        fault.map_or(Ok(()), |(_, error)| Err(error.into()))
    }

    fn link(&mut self, change: Link) {
        link(&mut self.names, &change);
        self.unsynced_links.push(change);
    }

    fn edit(&mut self, inode: usize, edit: Edit) {
        if let Edit::Truncate(length) = edit {
            self.unreadable.take_if(|(file, page)| *file == inode && length as u64 <= *page);
        }
        if let Some(inode) = self.inodes.get_mut(&inode) {
            edit.apply(&mut inode.cached);
            inode.unsynced.push(edit);
        }
    }
}

#[derive(Clone, Default)]
pub(crate) struct Simulated(Arc<Mutex<Files>>);

impl Simulated {
    pub(crate) fn new(files: Files) -> Self {
        Self(Arc::new(Mutex::new(files)))
    }

    pub(crate) fn files(&self) -> MutexGuard<'_, Files> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Volume for Simulated {
    fn server(&self) -> Option<PeerId> {
        self.files().server
    }

    fn path(&self) -> &Path {
        Path::new("simulated")
    }

    fn cipher(&self) -> Option<Cipher> {
        self.files().cipher.clone()
    }

    fn sector(&self) -> usize {
        self.files().sector.unwrap_or(SECTOR)
    }

    fn pause(&self) {
        let mut files = self.files();
        files.heals_after = files.heals_after.map(|pauses| pauses.saturating_sub(1));
        if files.heals_after == Some(0) {
            files.unreadable = None;
        }
    }

    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        Ok(self.files().contents().map(|(name, bytes)| (name.into(), bytes.len() as u64)).collect())
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        let mut files = self.files();
        if let Some(left) = files.without_descriptor.checked_sub(1) {
            files.without_descriptor = left;
            return Err(Errno::MFILE.into());
        }
        Ok(Box::new(Handle(self.clone(), files.inode(name)?)))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        let mut files = self.files();
        files.operation()?;
        let inode = files.inode(name).unwrap_or_else(|_| {
            let inode = files.add_inode(Inode::default());
            files.link((None, Some((name.into(), inode))));
            inode
        });
        files.edit(inode, Edit::Truncate(0));
        Ok(Box::new(Handle(self.clone(), inode)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.files();
        files.operation()?;
        let inode = files.inode(from)?;
        files.link((Some(from.into()), Some((to.into(), inode))));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut files = self.files();
        files.operation()?;
        files.inode(name)?;
        files.link((Some(name.into()), None));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let files = &mut *self.files();
        files.operation()?;
        files.unsynced_links.drain(..).for_each(|one| link(&mut files.durable_names, &one));
        if files.inodes.len() > files.names.len() {
            let named: BTreeSet<_> = files.names.values().collect();
            files.inodes.retain(|inode, _| named.contains(inode));
        }
        Ok(())
    }

    fn space(&self) -> Option<Space> {
        let files = self.files();
        if files.is_crowded {
            return Some(Space { total: files.used(), available: 0 });
        }
        files.capacity.map(|total| Space { total, available: total.saturating_sub(files.used()) })
    }

    fn random(&self) -> u64 {
        self.files().random
    }
}

struct Handle(Simulated, usize);

impl File for Handle {
    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut files = self.0.files();
        files.read += length;
        if files.unreadable_in(self.1, offset, length).is_some() {
            return Err(Errno::IO.into());
        }
        let bytes = files
            .inodes
            .get(&self.1)
            .and_then(|inode| inode.cached.get(offset as usize..)?.get(..length));
        bytes.map(Vec::from).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.0.files().inodes.get(&self.1).map_or(0, |inode| inode.cached.len() as u64))
    }

    /// A write that fails is partly done.
    fn write(&self, offset: u64, pieces: &[&[u8]]) -> io::Result<()> {
        let available = self.0.space().map_or(u64::MAX, |space| space.available);
        let (mut files, mut data) = (self.0.files(), pieces.concat());
        if let Some(page) = files.unreadable_in(self.1, offset, data.len()) {
            if page < offset || offset + (data.len() as u64) < page + PAGE {
                return Err(Errno::IO.into());
            }
            files.unreadable = None;
        }
        let length = files.inodes.get(&self.1).map_or(0, |inode| inode.cached.len() as u64);
        let room = length.saturating_add(available).saturating_sub(offset);
        let mut result = files.operation().inspect_err(|_| data.truncate(data.len() / 2));
        if data.len() as u64 > room {
            data.truncate(room as usize);
            result = Err(Errno::NOSPC.into());
        }
        files.written += data.len();
        if !data.is_empty() {
            files.edit(self.1, Edit::Write(offset as usize, data));
        }
        result
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        let mut files = self.0.files();
        files.operation().map(|()| files.edit(self.1, Edit::Truncate(length as usize)))
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.write(0, &[&vec![0; length as usize]])
    }

    /// Like Linux, an fsync that fails forgets the writes, although reads still return them.
    fn sync(&self) -> io::Result<()> {
        let mut files = self.0.files();
        let name = files.names.iter().find(|(_, inode)| **inode == self.1).map(|(name, _)| name);
        files.other_fsyncs += usize::from(name.and_then(|it| segment::number(it)).is_none());
        let result = files.operation();
        if let Some(inode) = files.inodes.get_mut(&self.1) {
            let edits = std::mem::take(&mut inode.unsynced);
            edits.iter().filter(|_| result.is_ok()).for_each(|edit| edit.apply(&mut inode.durable));
        }
        result
    }
}
