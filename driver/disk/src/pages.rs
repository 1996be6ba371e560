//! Keeps the pages of the streams' indexes, in a file without a name.
//!
//! The node builds its indexes again at each start, so the file is never synced, and the system
//! frees it when the process ends. A page that the disk does not take stays in memory.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use jetwake::command::PageOperation;
use jetwake::event::{Event, Failure};
use jetwake::ids::GroupId;

use crate::codec::Cipher;
use crate::failure::{damage, from_io};
use crate::volume::{File, Volume};

/// The file's name between its creation and its removal.
const NAME: &str = "pages";

enum Place {
    File { offset: u64, length: usize },
    Memory(Bytes),
}

/// The room that a page takes. Sizes are rounded to four significant bits, so that a freed place
/// fits later pages.
fn room(length: usize) -> u64 {
    length.next_multiple_of(1 << length.max(512).ilog2().saturating_sub(3)) as u64
}

pub(crate) struct Pages {
    volume: Arc<dyn Volume>,
    cipher: Option<Cipher>,
    /// Exists while there are pages.
    file: Option<Box<dyn File>>,
    places: BTreeMap<(GroupId, u64), Place>,
    /// The unused offsets for each size, and the end of all places.
    free: BTreeMap<u64, Vec<u64>>,
    end: u64,
}

impl Pages {
    pub(crate) fn new(volume: Arc<dyn Volume>) -> Self {
        let (places, free) = Default::default();
        Self { cipher: volume.cipher(), volume, file: None, places, free, end: 0 }
    }

    /// Performs an operation, and returns the event that completes it.
    pub(crate) fn perform(&mut self, group: GroupId, operation: PageOperation) -> Option<Event> {
        match operation {
            PageOperation::Write { number, page } => {
                let place = self.write(&page).unwrap_or(Place::Memory(page));
                let old = self.places.insert((group, number), place);
                self.release(old);
            }
            PageOperation::Read { id: load, number } => {
                let place = self.places.remove(&(group, number));
                let page = self.read(place.as_ref());
                self.release(place);
                let failed = |failure| Event::LoadFailed { load, failure };
                return Some(page.map_or_else(failed, |page| Event::PageRead { load, page }));
            }
            PageOperation::Forget => {
                let own = self.places.extract_if((group, 0)..=(group, u64::MAX), |_, _| true);
                let own: Vec<_> = own.map(|(_, place)| place).collect();
                self.release(own);
            }
            _ => {}
        }
        None
    }

    fn write(&mut self, page: &[u8]) -> io::Result<Place> {
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                let file = self.volume.create(NAME)?;
                self.volume.remove(NAME)?;
                self.file.insert(file)
            }
        };
        let sealed = self.cipher.as_ref().map(|cipher| cipher.seal(NAME.as_bytes(), page));
        let bytes = sealed.as_deref().unwrap_or(page);
        let free = self.free.entry(room(bytes.len())).or_default();
        let offset = free.last().copied().unwrap_or(self.end);
        file.write(offset, &[bytes])?;
        if free.pop().is_none() {
            self.end += room(bytes.len());
        }
        Ok(Place::File { offset, length: bytes.len() })
    }

    fn read(&self, place: Option<&Place>) -> Result<Bytes, Failure> {
        let path = self.volume.path().join(NAME);
        let failed = |what| Failure::Io(damage(&path, None, what));
        let bytes = match (place, &self.file) {
            (Some(Place::Memory(page)), _) => return Ok(page.clone()),
            (Some(Place::File { offset, length }), Some(file)) => {
                file.read(*offset, *length).map_err(|error| from_io(&path, &error))?
            }
            _ => return Err(failed("the page was never written")),
        };
        let Some(cipher) = &self.cipher else { return Ok(bytes.into()) };
        let page = cipher.open(NAME.as_bytes(), &bytes);
        page.map(Bytes::from).ok_or_else(|| failed("the page cannot be decrypted"))
    }

    fn release(&mut self, places: impl IntoIterator<Item = Place>) {
        for place in places {
            if let Place::File { offset, length } = place {
                self.free.entry(room(length)).or_default().push(offset);
            }
        }
        if self.places.is_empty() {
            (self.file, self.free, self.end) = (None, BTreeMap::new(), 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use jetwake::ids::LoadId;
    use jetwake::random::Random;

    use super::*;
    use crate::volume::Directory;

    #[test]
    fn pages_come_back_from_a_file_that_has_no_name_and_reuses_its_space() {
        let dir = tempfile::tempdir().unwrap();
        let cipher = Some(Cipher::new(&[7; 32]));
        for (folder, cipher, is_writable) in
            [("", None, true), ("", cipher, true), ("no", None, false)]
        {
            let mut pages = Pages::new(Arc::new(Directory(dir.path().join(folder), cipher)));
            let (mut model, mut random, mut most) = (BTreeMap::new(), Random::new(1), 0);
            for count in 0..3000 {
                let key @ (group, number) =
                    (GroupId(random.below(2) as u32), random.below(20) as u64);
                if count % 400 == 399 {
                    assert_eq!(pages.perform(group, PageOperation::Forget), None);
                    model.retain(|(other, _), _| *other != group);
                } else if random.below(2) == 0 {
                    let page = Bytes::from(vec![count as u8; 900 + random.below(200)]);
                    model.insert(key, page.clone());
                    assert_eq!(pages.perform(group, PageOperation::Write { number, page }), None);
                } else {
                    let found = match pages
                        .perform(group, PageOperation::Read { id: LoadId::ZERO, number })
                    {
                        Some(Event::PageRead { page, .. }) => Some(page),
                        Some(Event::LoadFailed { .. }) => None,
                        other => panic!("{other:?}"),
                    };
                    assert_eq!(found, model.remove(&key));
                }
                most = most.max(pages.end);
            }
            assert!(most < 100_000 && (most > 0) == is_writable, "{most} bytes");
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        }
    }
}
