//! The subjects of a stream's messages, each with a number, a count and its first and last message.

use alloc::boxed::Box;
use alloc::vec::Vec;

use hashbrown::HashTable;
use siphasher::sip::SipHasher13;

use super::tokens::Tokens;
use crate::ids::Sequence;

/// Every subject that has a message.
///
/// The hash is keyed, so publishers cannot force collisions. The table is only looked up, never
/// iterated, which keeps the core deterministic.
#[derive(Debug)]
pub(super) struct Subjects {
    hasher: SipHasher13,
    numbers: HashTable<u32>,
    subjects: Vec<Subject>,
    free: Vec<u32>,
    tokens: Tokens,
    /// The number of subjects and messages that were looked at.
    #[cfg(test)]
    pub(super) steps: core::cell::Cell<u64>,
}

/// One subject.
#[derive(Debug, Default)]
pub(super) struct Subject {
    text: Box<[u8]>,
    /// The number of messages, or zero if this entry is free.
    pub(super) messages: u64,
    /// Its oldest message.
    pub(super) first: Sequence,
    /// Its newest message.
    pub(super) last: Sequence,
}

impl Subject {
    pub(super) fn text(&self) -> &[u8] {
        &self.text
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
        let hasher = SipHasher13::new_with_keys(key, 0);
        Self {
            hasher,
            numbers: HashTable::new(),
            subjects: Vec::new(),
            free: Vec::new(),
            tokens: Tokens::new(hasher),
            #[cfg(test)]
            steps: core::cell::Cell::default(),
        }
    }

    /// The number of subjects that have a message.
    pub(super) fn len(&self) -> usize {
        self.numbers.len()
    }

    /// The number of a subject that has a message.
    pub(super) fn find(&self, text: &[u8]) -> Option<u32> {
        let hash = self.hasher.hash(text);
        self.numbers.find(hash, |number| self.is(*number, text)).copied()
    }

    /// The number of a subject, assigning one if it is new.
    pub(super) fn intern(&mut self, text: &[u8]) -> u32 {
        let hash = self.hasher.hash(text);
        if let Some(number) = self.numbers.find(hash, |number| self.is(*number, text)) {
            return *number;
        }
        let subject = Subject { text: text.into(), ..Subject::default() };
        let number = match self.free.pop() {
            Some(number) => {
                if let Some(place) = self.subjects.get_mut(number as usize) {
                    *place = subject;
                }
                number
            }
            None => {
                let number =
                    u32::try_from(self.subjects.len()).expect("2^32 subjects do not fit in memory");
                self.subjects.push(subject);
                number
            }
        };
        self.tokens.insert(text, number);
        let (hasher, subjects) = (self.hasher, &self.subjects);
        self.numbers.insert_unique(hash, number, |number| {
            subjects.get(*number as usize).map_or(0, |subject| hasher.hash(&subject.text))
        });
        number
    }

    pub(super) fn get(&self, number: u32) -> Option<&Subject> {
        self.step();
        self.subjects.get(number as usize)
    }

    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut Subject> {
        self.subjects.get_mut(number as usize)
    }

    /// Counts one step of a query, for the tests of its cost.
    pub(super) fn step(&self) {
        #[cfg(test)]
        self.steps.update(|steps| steps + 1);
    }

    /// Hides a subject without messages from lookups. Its number and text stay valid until
    /// [`release`](Self::release).
    pub(super) fn forget(&mut self, number: u32) {
        let Some(Subject { text, .. }) = self.subjects.get(number as usize) else { return };
        if let Ok(entry) = self.numbers.find_entry(self.hasher.hash(text), |found| *found == number)
        {
            entry.remove();
            self.tokens.remove(text, number);
        }
    }

    /// Frees the number of a forgotten subject.
    pub(super) fn release(&mut self, number: u32) {
        if let Some(subject) = self.subjects.get_mut(number as usize) {
            *subject = Subject::default();
            self.free.push(number);
        }
    }

    /// Forgets every subject.
    pub(super) fn clear(&mut self) {
        self.numbers = HashTable::new();
        self.subjects = Vec::new();
        self.free = Vec::new();
        self.tokens = Tokens::new(self.hasher);
    }

    /// Every subject that has a message, in order of their numbers.
    pub(super) fn all(&self) -> impl Iterator<Item = &Subject> {
        self.subjects.iter().filter(|subject| subject.messages > 0)
    }

    /// The numbers of the subjects that match a filter, in no particular order. Each item is one
    /// step of the search, and `None` is a step that found nothing.
    pub(super) fn matching(&self, filter: &[u8]) -> impl Iterator<Item = Option<u32>> {
        let mut candidates = is_wild(filter).then(|| self.tokens.candidates(filter));
        let literal = candidates.is_none().then(|| self.find(filter));
        literal.into_iter().chain(core::iter::from_fn(move || {
            let candidates = candidates.as_mut()?;
            let number = candidates.next()?;
            let found = crate::subject::matches(filter, &self.get(number)?.text);
            if !found {
                candidates.rejected(number);
            }
            Some(found.then_some(number))
        }))
    }

    fn is(&self, number: u32, text: &[u8]) -> bool {
        self.subjects.get(number as usize).is_some_and(|subject| *subject.text == *text)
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
}
