//! The subjects of a stream's messages, each with a number, a count and its first and last message.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::numbers::Numbers;
use super::tokens::Tokens;
use crate::ids::Sequence;
use crate::internal::work::{Garbage, Meter};

/// The number of subjects in a page.
const PAGE: usize = 256;
/// The bytes that a subject takes in the table of numbers, on average.
const SLOT: u64 = 9;
/// The maximum length of a subject in bytes, as in a stream's log.
pub(super) const MAX_LENGTH: usize = u16::MAX as usize;

/// Every subject that has a message. The hash is keyed, so publishers cannot force collisions.
#[derive(Debug)]
pub(super) struct Subjects {
    hasher: SipHasher13,
    numbers: Numbers,
    pages: Vec<Page>,
    free: Vec<u32>,
    /// The oldest message and the number of messages of the subjects that have several.
    histories: Vec<(Sequence, u64)>,
    free_histories: Vec<u32>,
    tokens: Tokens,
    /// The result of the last [`intern`](Self::intern), which the next one often repeats.
    interned: u32,
    /// The bytes of the texts in the pages.
    text_bytes: u64,
    pub(super) meter: Meter,
}

/// Subjects with consecutive numbers, which share two allocations.
#[derive(Debug, Default)]
struct Page {
    entries: Vec<Entry>,
    /// Each subject's length (2 bytes) and text.
    texts: Vec<u8>,
    /// The bytes of `texts` that belong to no entry.
    unused: usize,
}

/// The stored form of a subject.
#[derive(Clone, Copy, Debug)]
struct Entry {
    /// Its newest message, or zero.
    last: Sequence,
    /// The offset of its text.
    text: u32,
    /// Its place among the histories.
    history: u32,
}

/// In place of an entry's text or history, if it has none.
const NONE: u32 = u32::MAX;
const FREE: Entry = Entry { last: Sequence::ZERO, text: NONE, history: NONE };

fn text_at(texts: &[u8], offset: u32) -> Option<&[u8]> {
    let (length, rest) = texts.get(offset as usize..)?.split_first_chunk()?;
    rest.get(..u16::from_le_bytes(*length).into())
}

fn push_text(texts: &mut Vec<u8>, text: &[u8]) -> u32 {
    let offset = texts.len() as u32;
    texts.extend((text.len() as u16).to_le_bytes());
    texts.extend_from_slice(text);
    offset
}

impl Page {
    /// Fills a free entry, or the one after the last.
    fn put(&mut self, at: usize, text: &[u8]) {
        let (was_full, needed) = (self.entries.len() == PAGE, 2 + text.len());
        if was_full && self.texts.capacity() - self.texts.len() < needed {
            self.texts.reserve_exact(needed + self.texts.len() / 8);
        }
        let entry = Entry { text: push_text(&mut self.texts, text), ..FREE };
        match self.entries.get_mut(at) {
            Some(place) => *place = entry,
            None => self.entries.push(entry),
        }
        if !was_full && self.entries.len() == PAGE {
            self.texts.shrink_to_fit();
        }
    }

    /// Frees an entry, and the unused text once that is a quarter of all.
    fn free(&mut self, at: usize) {
        let Some(entry) = self.entries.get_mut(at) else { return };
        let old = core::mem::replace(entry, FREE);
        self.unused += text_at(&self.texts, old.text).map_or(0, |text| 2 + text.len());
        if self.unused * 4 > self.texts.len() {
            let mut kept = Vec::with_capacity(self.texts.len() - self.unused);
            for entry in &mut self.entries {
                if let Some(text) = text_at(&self.texts, entry.text) {
                    entry.text = push_text(&mut kept, text);
                }
            }
            (self.texts, self.unused) = (kept, 0);
        }
    }
}

fn text_of(pages: &[Page], number: u32) -> Option<&[u8]> {
    let page = pages.get(number as usize / PAGE)?;
    text_at(&page.texts, page.entries.get(number as usize % PAGE)?.text)
}

fn entry_of(pages: &mut [Page], number: u32) -> Option<&mut Entry> {
    pages.get_mut(number as usize / PAGE)?.entries.get_mut(number as usize % PAGE)
}

/// One subject.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Subject<'a> {
    text: &'a [u8],
    /// The number of messages, or zero if it has none left.
    pub(super) messages: u64,
    /// Its oldest message.
    pub(super) first: Sequence,
    /// Its newest message.
    pub(super) last: Sequence,
}

impl<'a> Subject<'a> {
    pub(super) const fn text(self) -> &'a [u8] {
        self.text
    }
}

/// Whether a filter contains a wildcard. With `>` before its last token, it is a literal subject.
pub(super) fn is_wild(filter: &[u8]) -> bool {
    let tokens = filter.rsplit(|byte| *byte == b'.');
    tokens.clone().any(|token| matches!(token, b"*" | b">"))
        && tokens.skip(1).all(|token| token != b">")
}

impl Subjects {
    /// Creates an empty set that hashes with this key.
    pub(super) fn new(key: u64) -> Self {
        Self::with_hasher(SipHasher13::new_with_keys(key, 0), Meter::default())
    }

    fn with_hasher(hasher: SipHasher13, meter: Meter) -> Self {
        Self {
            hasher,
            numbers: Numbers::default(),
            pages: Vec::new(),
            histories: Vec::new(),
            free_histories: Vec::new(),
            free: Vec::new(),
            tokens: Tokens::new(hasher),
            interned: NONE,
            text_bytes: 0,
            meter,
        }
    }

    /// The number of subjects that have a message.
    pub(super) fn len(&self) -> usize {
        self.numbers.len()
    }

    /// The memory of the set. A free number keeps its entry and its slot in the table.
    pub(super) fn bytes(&self) -> u64 {
        let lists = self.histories.capacity() * size_of::<(Sequence, u64)>()
            + (self.free.capacity() + self.free_histories.capacity()) * size_of::<u32>();
        u64::from(self.end()) * (size_of::<Entry>() as u64 + SLOT)
            + self.text_bytes
            + lists as u64
            + self.tokens.bytes()
    }

    /// A number above those of all subjects.
    pub(super) fn end(&self) -> u32 {
        self.pages.last().map_or(0, |last| (self.pages.len() - 1) * PAGE + last.entries.len())
            as u32
    }

    /// The number of a subject that has a message.
    pub(super) fn find(&self, text: &[u8]) -> Option<u32> {
        self.find_hashed(self.hasher.hash(text), text)
    }

    fn find_hashed(&self, hash: u64, text: &[u8]) -> Option<u32> {
        self.numbers.find(hash, |number| text_of(&self.pages, number) == Some(text))
    }

    /// The number of a subject of at most [`MAX_LENGTH`] bytes, assigning one if it is new.
    #[inline]
    pub(super) fn intern(&mut self, text: &[u8]) -> u32 {
        if text_of(&self.pages, self.interned) != Some(text) {
            self.interned = self.find_or_add(text);
        }
        self.interned
    }

    fn find_or_add(&mut self, text: &[u8]) -> u32 {
        let hash = self.hasher.hash(text);
        if let Some(number) = self.find_hashed(hash, text) {
            return number;
        }
        let number = self.free.pop().unwrap_or_else(|| self.next_number());
        self.insert(number, hash, text);
        number
    }

    fn insert(&mut self, number: u32, hash: u64, text: &[u8]) {
        self.pages[number as usize / PAGE].put(number as usize % PAGE, text);
        self.text_bytes += 2 + text.len() as u64;
        self.tokens.insert(text, number);
        let hash_of = |number| self.hasher.hash(text_of(&self.pages, number).unwrap_or_default());
        self.numbers.insert(hash, number, hash_of);
    }

    /// The subject of each number from zero on, if it has a message.
    pub(super) fn by_number(&self) -> impl Iterator<Item = Option<Subject<'_>>> {
        let all =
            self.pages.iter().flat_map(|page| page.entries.iter().map(|it| self.view(page, *it)));
        all.map(|subject| Some(subject).filter(|it| it.messages > 0))
    }

    /// An upper bound on the memory of the items of [`by_number`](Self::by_number), with their texts.
    pub(super) fn size(&self) -> usize {
        self.pages
            .iter()
            .map(|it| it.texts.len() + it.entries.len() * size_of::<Subject<'_>>())
            .sum()
    }

    /// Appends the next item of another set's [`by_number`](Self::by_number).
    pub(super) fn push(&mut self, subject: Option<Subject<'_>>) {
        let number = self.next_number();
        let Some(Subject { text, messages, first, last }) = subject else {
            self.pages[number as usize / PAGE].entries.push(FREE);
            return self.free.push(number);
        };
        self.insert(number, self.hasher.hash(text), text);
        let Some(entry) = entry_of(&mut self.pages, number) else { return };
        entry.last = last;
        if messages > 1 {
            entry.history = self.histories.len() as u32;
            self.histories.push((first, messages));
        }
    }

    /// The lowest number that was never assigned. Adds its page if necessary.
    fn next_number(&mut self) -> u32 {
        match self.pages.last() {
            None => self.pages = alloc::vec![Page::default()],
            Some(last) if last.entries.len() == PAGE => {
                // Growing from nothing would leave small gaps between the full pages.
                let (entries, texts) =
                    (Vec::with_capacity(PAGE), Vec::with_capacity(last.texts.len()));
                self.pages.push(Page { entries, texts, unused: 0 });
            }
            Some(_) => {}
        }
        let last = self.pages.len() - 1;
        u32::try_from(last * PAGE + self.pages[last].entries.len())
            .expect("2^32 subjects do not fit in memory")
    }

    #[inline]
    pub(super) fn get(&self, number: u32) -> Option<Subject<'_>> {
        self.step();
        let page = self.pages.get(number as usize / PAGE)?;
        Some(self.view(page, *page.entries.get(number as usize % PAGE)?))
    }

    #[inline]
    fn view<'a>(&self, page: &'a Page, Entry { last, text, history }: Entry) -> Subject<'a> {
        let only = (last, u64::from(last > Sequence::ZERO));
        let (first, messages) = self.histories.get(history as usize).copied().unwrap_or(only);
        Subject { text: text_at(&page.texts, text).unwrap_or_default(), messages, first, last }
    }

    /// Counts a subject's new message, and returns the one before it.
    #[inline]
    pub(super) fn add_message(&mut self, number: u32, sequence: Sequence) -> Option<Sequence> {
        let entry = entry_of(&mut self.pages, number)?;
        let before = Some(core::mem::replace(&mut entry.last, sequence));
        let before = before.filter(|before| *before > Sequence::ZERO)?;
        if let Some((_, messages)) = self.histories.get_mut(entry.history as usize) {
            *messages += 1;
        } else if let Some(free) = self.free_histories.pop() {
            (entry.history, self.histories[free as usize]) = (free, (before, 2));
        } else {
            entry.history = self.histories.len() as u32;
            self.histories.push((before, 2));
        }
        Some(before)
    }

    /// Counts the removal of the message between two others of its subject, each zero if there is
    /// none. Without both, the subject is [forgotten](Self::forget).
    pub(super) fn remove_message(&mut self, number: u32, before: Sequence, after: Sequence) {
        let Some(entry) = entry_of(&mut self.pages, number) else { return };
        if after == Sequence::ZERO {
            entry.last = before;
        }
        let Some((first, messages)) = self.histories.get_mut(entry.history as usize) else {
            return self.forget(number);
        };
        if before == Sequence::ZERO {
            *first = after;
        }
        *messages -= 1;
        if *messages == 1 {
            self.free_histories.push(core::mem::replace(&mut entry.history, NONE));
        }
    }

    /// Counts one step of a query.
    pub(super) fn step(&self) {
        self.meter.visit(1);
    }

    /// Hides a subject without messages from lookups. Its number and text stay valid until
    /// [`release`](Self::release).
    fn forget(&mut self, number: u32) {
        self.interned = NONE;
        let Some(text) = text_of(&self.pages, number) else { return };
        if self.numbers.remove(self.hasher.hash(text), number) {
            self.tokens.remove(text, number);
        }
    }

    /// Frees the number of a forgotten subject.
    pub(super) fn release(&mut self, number: u32) {
        self.text_bytes -= text_of(&self.pages, number).map_or(0, |text| 2 + text.len() as u64);
        if let Some(page) = self.pages.get_mut(number as usize / PAGE) {
            page.free(number as usize % PAGE);
            self.free.push(number);
        }
    }

    /// Forgets every subject, and returns their memory.
    pub(super) fn clear(&mut self) -> impl Garbage + use<> {
        let empty = Self::with_hasher(self.hasher, self.meter.clone());
        let Self { numbers, pages, tokens, .. } = core::mem::replace(self, empty);
        pages.into_iter().map(drop).chain(numbers.into_garbage()).chain(tokens.into_garbage())
    }

    /// The numbers of the subjects that match a filter, in no particular order. Each item is one
    /// step of the search, and `None` is a step that found nothing.
    pub(super) fn matching(&self, filter: &[u8]) -> impl Iterator<Item = Option<u32>> {
        self.matching_from(filter, 0).map(|(_, number)| number)
    }

    /// Like [`matching`](Self::matching), from a position on. The first is zero, and each step has
    /// the position after it. A search that resumes finds each subject that existed throughout once.
    pub(super) fn matching_from(
        &self,
        filter: &[u8],
        from: u64,
    ) -> impl Iterator<Item = (u64, Option<u32>)> {
        let mut candidates = is_wild(filter).then(|| self.tokens.candidates(filter, from));
        let literal = (candidates.is_none() && from == 0).then(|| (1, self.find(filter)));
        literal.into_iter().chain(core::iter::from_fn(move || {
            let candidates = candidates.as_mut()?;
            let (position, number) = candidates.next()?;
            let found = crate::subject::matches(filter, self.get(number)?.text);
            if !found {
                candidates.rejected(number);
            }
            Some((position, found.then_some(number)))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_given_once_and_again_when_free() {
        let mut subjects = Subjects::new(7);
        assert_eq!(
            (subjects.intern(b"a"), subjects.intern(b"b"), subjects.intern(b"a")),
            (0, 1, 0)
        );
        subjects.forget(0);
        assert_eq!((subjects.find(b"a"), subjects.len()), (None, 1));
        assert_eq!(subjects.intern(b"c"), 2);
        subjects.release(0);
        assert_eq!(subjects.intern(b"d"), 0);
        assert_eq!(subjects.find(b"b"), Some(1));
    }

    #[test]
    fn many_subjects_are_found_after_others_were_replaced_and_a_search_resumes_anywhere() {
        let text = |at: u32| {
            alloc::format!("k.{}.{at}{}", at % 3, ["", ".x"][at as usize % 2]).into_bytes()
        };
        let mut subjects = Subjects::new(7);
        (0..3000).for_each(|at| assert_eq!(subjects.intern(&text(at)), at));
        for at in (0..3000).filter(|at| at % 5 > 0) {
            subjects.forget(at);
            subjects.release(at);
            assert_eq!(subjects.intern(&text(at + 3000)), at);
        }
        for at in 0..6000 {
            let exists = (at < 3000) == (at % 5 == 0);
            assert_eq!(subjects.find(&text(at)), exists.then_some(at % 3000));
        }
        for (filter, count) in [("k.1.>", 1000), ("*.*.>", 3000), ("k.0.*.x", 500), ("k.0.0", 1)] {
            let step = |from| subjects.matching_from(filter.as_bytes(), from).next();
            let resumed = core::iter::successors(step(0), |(from, _)| step(*from));
            let found: Vec<_> = resumed.filter_map(|(_, number)| number).collect();
            assert_eq!(found.len(), count, "{filter}");
            assert!(subjects.matching(filter.as_bytes()).flatten().eq(found));
        }
    }
}
