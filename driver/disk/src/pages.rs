//! Keeps the pages of the streams' indexes, and the saved indexes, in two files for each stream.
//!
//! The node can build both again, so the files are never synced, and a start verifies all that it takes
//! from them. A page that the disk does not take stays in memory.
//!
//! Invariant: a page of the saved index keeps its place until the next save.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use jetwake::command::{Command, PageOperation};
use jetwake::event::{Event, Failure};
use jetwake::ids::{GroupId, LoadId, Sequence};
use serde::{Deserialize, Serialize};

use crate::LOG;
use crate::codec::Cipher;
use crate::failure::{damage, from_io};
use crate::saved_index::{self, checksum};
use crate::state::encode;
use crate::volume::{File, Volume, unless_missing};

const SUFFIX: &str = ".pages";
/// The prefix of an encrypted page.
const SEALED: &[u8] = b"pages";
/// A start builds the pages again if that frees this many bytes, and three quarters of their file.
const MAX_UNUSED: u64 = 1 << 20;
/// Maximum pages of a stream that keep their place after they were read.
const MAX_LENT: usize = 128;

/// Work for [`Pages`]. A `number` is that of a group in the engine.
pub(crate) enum PageJob {
    Opened {
        group: GroupId,
        number: u64,
    },
    Closed(GroupId),
    Perform(GroupId, PageOperation),
    /// Load the saved index, if it has one of the `valid` checksums.
    Load {
        id: LoadId,
        number: u64,
        valid: [u64; 2],
        live: Vec<(Sequence, Sequence)>,
    },
    /// Overwrite the saved index. The current pages stay.
    Void {
        number: u64,
    },
}

/// Passes a page operation to `take`, so that it waits for no write. Returns what the engine needs.
pub(crate) fn divert(command: Command, take: impl FnOnce(PageJob)) -> Option<Command> {
    match &command {
        Command::Page { operation: PageOperation::Load { .. }, .. } => Some(command),
        Command::Page { group, operation } => {
            take(PageJob::Perform(*group, operation.clone()));
            matches!(operation, PageOperation::Save(_)).then_some(command)
        }
        _ => Some(command),
    }
}

fn name(number: u64) -> String {
    format!("{number}{SUFFIX}")
}

/// The number of the group whose pages or saved index a file has.
pub(crate) fn owner(name: &str) -> Option<u64> {
    name.strip_suffix(SUFFIX).or_else(|| name.strip_suffix(saved_index::SUFFIX))?.parse().ok()
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Place {
    offset: u64,
    length: u32,
    checksum: u64,
    is_saved: bool,
}

/// The room that a page takes. Sizes are rounded to four significant bits, so that a freed place
/// fits later pages.
fn room(length: u32) -> u64 {
    u64::from(length).next_multiple_of(1 << length.max(512).ilog2().saturating_sub(3))
}

/// The pages of one stream.
#[derive(Default, Serialize, Deserialize)]
struct Layout {
    places: BTreeMap<u64, Place>,
    /// The unused offsets for each size, and the end of all places.
    free: BTreeMap<u64, Vec<u64>>,
    end: u64,
    /// The places that only the saved index still uses.
    #[serde(skip)]
    retained: Vec<Place>,
    #[serde(skip)]
    in_memory: BTreeMap<u64, Bytes>,
    /// The pages that the node has taken, oldest first. One that returns unchanged is not written again.
    #[serde(skip)]
    lent: VecDeque<Lent>,
}

struct Lent {
    page: u64,
    place: Place,
    /// The checksum without encryption.
    plain: u64,
}

impl Layout {
    fn release(&mut self, place: Place) {
        match place.is_saved {
            true => self.retained.push(place),
            false => self.free.entry(room(place.length)).or_default().push(place.offset),
        }
    }

    /// Keeps only the newest `count` of the lent pages' places.
    fn release_lent(&mut self, count: usize) {
        while self.lent.len() > count {
            self.lent.pop_front().into_iter().for_each(|it| self.release(it.place));
        }
    }

    /// Frees the places of the previous saved index.
    fn set_saved(&mut self, is_saved: bool) {
        self.release_lent(0);
        for place in std::mem::take(&mut self.retained) {
            self.free.entry(room(place.length)).or_default().push(place.offset);
        }
        self.places.values_mut().for_each(|place| place.is_saved = is_saved);
    }
}

pub(crate) struct Pages {
    volume: Arc<dyn Volume>,
    cipher: Option<Cipher>,
    numbers: BTreeMap<GroupId, u64>,
    layouts: BTreeMap<u64, Layout>,
    /// The file that was used last, so that all streams need one descriptor.
    file: Option<(u64, Box<dyn File>)>,
}

impl Pages {
    pub(crate) fn new(volume: Arc<dyn Volume>) -> Self {
        let (numbers, layouts) = Default::default();
        Self { cipher: volume.cipher(), volume, numbers, layouts, file: None }
    }

    /// Performs a job, and returns the event that completes it.
    pub(crate) fn perform(&mut self, job: PageJob) -> Option<Event> {
        match job {
            PageJob::Opened { group, number } => {
                self.perform(PageJob::Closed(group));
                self.numbers.insert(group, number);
            }
            PageJob::Closed(group) => {
                let number =
                    self.numbers.remove(&group).filter(|it| self.layouts.contains_key(it))?;
                self.forget(number);
            }
            PageJob::Perform(group, operation) => return self.operate(group, operation),
            PageJob::Load { id: load, number, valid, live } => {
                let index = self.load(number, valid).unwrap_or_else(|why| {
                    let path = self.volume.path().join(saved_index::name(number));
                    tracing::info!(target: LOG, "{}: the stream builds its index again from its messages: {why}", path.display());
                    self.forget(number);
                    Bytes::new()
                });
                return Some(Event::IndexLoaded { load, index, live });
            }
            PageJob::Void { number } => self.void(number),
        }
        None
    }

    fn operate(&mut self, group: GroupId, operation: PageOperation) -> Option<Event> {
        // A group that is not open has a number that no other reaches.
        let number = self.numbers.get(&group).copied().unwrap_or(!u64::from(group.0));
        match operation {
            PageOperation::Write { number: page, page: bytes } => {
                let layout = self.layout(number);
                layout.places.remove(&page).into_iter().for_each(|place| layout.release(place));
                layout.in_memory.remove(&page);
                if !self.take_back(number, page, &bytes) {
                    self.write(number, page, bytes);
                }
            }
            PageOperation::Read { id: load, number: page } => {
                let page = self.take(number, page);
                self.delete_if_unused(number);
                let failed = |failure| Event::LoadFailed { load, failure };
                return Some(page.map_or_else(failed, |page| Event::PageRead { load, page }));
            }
            PageOperation::Forget => self.forget(number),
            PageOperation::Save(index) => self.save(number, &index),
            _ => {}
        }
        None
    }

    fn layout(&mut self, number: u64) -> &mut Layout {
        self.layouts.entry(number).or_default()
    }

    fn file(&mut self, number: u64) -> io::Result<&dyn File> {
        let file = match self.file.take().filter(|(open, _)| *open == number) {
            Some((_, file)) => file,
            None if self.layout(number).end == 0 => self.volume.create(&name(number))?,
            None => self.volume.open(&name(number))?,
        };
        Ok(&*self.file.insert((number, file)).1)
    }

    fn write(&mut self, number: u64, page: u64, plain: Bytes) {
        let sealed = self.cipher.as_ref().map(|cipher| cipher.seal(SEALED, &plain));
        let bytes = sealed.as_deref().unwrap_or(&plain);
        let (length, layout) = (bytes.len() as u32, self.layout(number));
        let offset =
            *layout.free.get(&room(length)).and_then(|it| it.last()).unwrap_or(&layout.end);
        let written = self.file(number).and_then(|file| file.write(offset, &[bytes]));
        let layout = self.layout(number);
        if written.is_err() {
            layout.in_memory.insert(page, plain);
            return;
        }
        if layout.free.get_mut(&room(length)).and_then(Vec::pop).is_none() {
            layout.end += room(length);
        }
        layout
            .places
            .insert(page, Place { offset, length, checksum: checksum(bytes), is_saved: false });
    }

    fn read(&mut self, number: u64, place: Place) -> io::Result<Vec<u8>> {
        let bytes = self.file(number)?.read(place.offset, place.length as usize)?;
        let is_intact = checksum(&bytes) == place.checksum;
        is_intact.then_some(bytes).ok_or_else(|| io::Error::other("a page has a wrong checksum"))
    }

    fn take(&mut self, number: u64, page: u64) -> Result<Bytes, Failure> {
        if let Some(bytes) = self.layout(number).in_memory.remove(&page) {
            return Ok(bytes);
        }
        let place = self.layout(number).places.remove(&page);
        let place = place.ok_or_else(|| self.failure(number, "the page was never written"))?;
        let (bytes, layout) = (self.read_plain(number, place), self.layout(number));
        match &bytes {
            Ok(bytes) => layout.lent.push_back(Lent { page, place, plain: checksum(bytes) }),
            Err(_) => layout.release(place),
        }
        layout.release_lent(MAX_LENT);
        bytes
    }

    /// Gives a page its old place again if that has these bytes. Returns whether it has.
    fn take_back(&mut self, number: u64, page: u64, bytes: &Bytes) -> bool {
        let lent = &mut self.layout(number).lent;
        let found = lent.iter().position(|it| it.page == page).and_then(|at| lent.remove(at));
        let Some(Lent { place, plain, .. }) = found else { return false };
        let is_same =
            plain == checksum(bytes) && self.read_plain(number, place).is_ok_and(|it| it == *bytes);
        match is_same {
            true => _ = self.layout(number).places.insert(page, place),
            false => self.layout(number).release(place),
        }
        is_same
    }

    fn read_plain(&mut self, number: u64, place: Place) -> Result<Bytes, Failure> {
        let path = self.volume.path().join(name(number));
        let bytes = self.read(number, place).map_err(|error| from_io(&path, &error))?;
        let Some(cipher) = &self.cipher else { return Ok(bytes.into()) };
        let plain = cipher.open(SEALED, &bytes).map(Bytes::from);
        plain.ok_or_else(|| self.failure(number, "the page cannot be decrypted"))
    }

    fn failure(&self, number: u64, what: &str) -> Failure {
        Failure::Io(damage(&self.volume.path().join(name(number)), None, what))
    }

    fn save(&mut self, number: u64, index: &[u8]) {
        for (page, bytes) in std::mem::take(&mut self.layout(number).in_memory) {
            self.write(number, page, bytes);
        }
        self.layout(number).set_saved(true);
        self.delete_if_unused(number);
        let layout = self.layouts.entry(number).or_default();
        if !layout.in_memory.is_empty()
            || saved_index::write(&*self.volume, number, encode(layout, Vec::new()), index).is_err()
        {
            // The engine reports a disk that is full or has failed.
            self.void(number);
        }
    }

    fn load(&mut self, number: u64, valid: [u64; 2]) -> io::Result<Bytes> {
        let Some(saved) = unless_missing(saved_index::read(&*self.volume, number))? else {
            self.forget(number);
            return Ok(Bytes::new());
        };
        let (layout, index) =
            postcard::take_from_bytes::<Layout>(&saved).map_err(|_| io::ErrorKind::InvalidData)?;
        let mut places: Vec<_> = layout.places.values().copied().collect();
        if !valid.contains(&checksum(index)) {
            return Err(io::Error::other("the file does not describe this store"));
        } else if layout.end > 4 * places.iter().map(|it| room(it.length)).sum::<u64>() + MAX_UNUSED
        {
            return Err(io::Error::other("most of its pages were removed"));
        }
        self.layouts.insert(number, layout);
        places.sort_unstable_by_key(|place| place.offset);
        places.into_iter().try_for_each(|place| self.read(number, place).map(drop))?;
        let path = self.volume.path().join(saved_index::name(number));
        tracing::debug!(target: LOG, "{}: the saved index is intact", path.display());
        Ok(saved.slice_ref(index))
    }

    fn void(&mut self, number: u64) {
        saved_index::destroy(&*self.volume, number);
        self.layout(number).set_saved(false);
        self.delete_if_unused(number);
    }

    /// Discards a group's pages and its saved index.
    pub(crate) fn forget(&mut self, number: u64) {
        self.layouts.remove(&number);
        self.void(number);
    }

    fn delete_if_unused(&mut self, number: u64) {
        let Layout { places, retained, in_memory, lent, .. } = self.layout(number);
        let is_saved = !retained.is_empty() || lent.iter().any(|it| it.place.is_saved);
        if places.is_empty() && in_memory.is_empty() && !is_saved {
            self.layouts.remove(&number);
            self.file = None;
            // There may be no file. One that stays is emptied by the next page, or removed by a start.
            let _ = self.volume.remove(&name(number));
        }
    }
}

#[cfg(test)]
mod tests {
    use jetwake::internals::Random;

    use super::*;
    use crate::simulated::{Files, Simulated};
    use crate::volume::Directory;

    #[test]
    fn a_page_that_returns_unchanged_is_not_written_again() {
        for cipher in [None, Some(Cipher::new(&[7; 32]))] {
            let mut files = Files::default();
            files.cipher = cipher;
            let volume = Simulated::new(files);
            let mut pages = Pages::new(Arc::new(volume.clone()));
            let mut perform = |it| pages.perform(PageJob::Perform(GroupId(0), it));
            let write =
                |number, byte| PageOperation::Write { number, page: vec![byte; 900].into() };
            perform(write(0, 0));
            for (byte, is_written) in [(1, true), (1, false), (1, false), (2, true)] {
                let before = volume.files().written;
                perform(write(1, byte));
                assert_eq!(volume.files().written > before, is_written);
                let read = perform(PageOperation::Read { id: LoadId::ZERO, number: 1 });
                assert_eq!(
                    read,
                    Some(Event::PageRead { load: LoadId::ZERO, page: vec![byte; 900].into() })
                );
            }
        }
    }

    #[test]
    fn pages_come_back_also_after_a_restart_and_their_space_is_reused() {
        let (dir, id) = (tempfile::tempdir().unwrap(), LoadId::ZERO);
        let cipher = Some(Cipher::new(&[7; 32]));
        for (folder, cipher, is_writable) in
            [("", None, true), ("", cipher, true), ("no", None, false)]
        {
            let volume = Arc::new(Directory::new(dir.path().join(folder), cipher));
            let (mut pages, mut random, mut most) = (Pages::new(volume.clone()), Random::new(1), 0);
            let mut model: [BTreeMap<u64, Bytes>; 2] = Default::default();
            let mut saved = model.clone().map(|pages| (Bytes::new(), pages));
            for count in 0..3000 {
                if count % 150 == 0 {
                    pages = Pages::new(volume.clone());
                    for (number, (index, _)) in (0..).zip(saved.clone()) {
                        pages.perform(PageJob::Opened { group: GroupId(number as u32), number });
                        let valid = [0, checksum(&index)];
                        let loaded =
                            pages.perform(PageJob::Load { id, number, valid, live: vec![] });
                        assert_eq!(
                            loaded,
                            Some(Event::IndexLoaded { load: id, index, live: vec![] })
                        );
                    }
                    model = saved.clone().map(|(_, pages)| pages);
                }
                let (at, number) = (random.below(2), random.below(20) as u64);
                let mut perform = |it| pages.perform(PageJob::Perform(GroupId(at as u32), it));
                let page = Bytes::from(vec![count as u8; 900 + random.below(200)]);
                if count % 400 == 399 {
                    assert_eq!(perform(PageOperation::Forget), None);
                    (model[at], saved[at]) = Default::default();
                } else if count % 40 == 0 {
                    assert_eq!(perform(PageOperation::Save(page.clone())), None);
                    if is_writable {
                        saved[at] = (page, model[at].clone());
                    }
                } else if random.below(2) == 0 {
                    model[at].insert(number, page.clone());
                    assert_eq!(perform(PageOperation::Write { number, page }), None);
                } else {
                    let found = match perform(PageOperation::Read { id, number }) {
                        Some(Event::PageRead { page, .. }) => Some(page),
                        Some(Event::LoadFailed { .. }) => None,
                        other => panic!("{other:?}"),
                    };
                    assert_eq!(found, model[at].remove(&number));
                }
                most = most.max(pages.layouts.values().map(|it| it.end).sum());
            }
            assert!(most < 100_000 && (most > 0) == is_writable, "{most} bytes");
            (0..2).for_each(|number| pages.forget(number));
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        }
    }
}
