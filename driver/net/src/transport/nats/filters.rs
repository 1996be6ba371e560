//! An index of subscriptions that finds those which match a subject.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use jetwake::subject::matches;

/// Pairs of a filter and a value, by the part of the filter before its first wildcard.
#[derive(Debug, Default)]
pub(super) struct Filters<T>(BTreeMap<Bytes, BTreeSet<(Bytes, T)>>);

impl<T: Ord> Filters<T> {
    /// Adds or removes a pair.
    pub(super) fn set(&mut self, filter: &Bytes, value: T, present: bool) {
        let prefix = filter.slice(..first_wildcard(filter).unwrap_or(filter.len()));
        let pairs = self.0.entry(prefix.clone()).or_default();
        if present {
            pairs.insert((filter.clone(), value));
        } else {
            pairs.remove(&(filter.clone(), value));
        }
        if pairs.is_empty() {
            self.0.remove(&prefix);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The values of the filters that match a subject.
    pub(super) fn matching(&self, subject: &[u8]) -> impl Iterator<Item = &T> {
        let after_dots = memchr::memchr_iter(b'.', subject).map(|dot| dot + 1);
        let prefixes = [0, subject.len()].into_iter().chain(after_dots).map(|end| &subject[..end]);
        let pairs = prefixes.filter_map(|prefix| self.0.get(prefix)).flatten();
        pairs.filter(|(filter, _)| matches(filter, subject)).map(|(_, value)| value)
    }
}

/// The offset of a subject's first wildcard.
pub(super) fn first_wildcard(subject: &[u8]) -> Option<usize> {
    let mut offset = 0;
    for token in subject.split(|byte| *byte == b'.') {
        if matches!(token, b"*" | b">") {
            return Some(offset);
        }
        offset += token.len() + 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_matching_filter_is_found() {
        let mut filters = Filters::default();
        let set = |filters: &mut Filters<usize>, present| {
            for (value, filter) in [">", "a.*.c", "a.b.c", "a.b.>", "a.b"].into_iter().enumerate() {
                filters.set(&filter.into(), value, present);
            }
        };
        set(&mut filters, true);
        for (subject, expected) in [("a.b.c", &[0, 1, 2, 3][..]), ("a.b", &[0, 4]), ("a.x.d", &[0])]
        {
            let mut found: Vec<_> = filters.matching(subject.as_bytes()).copied().collect();
            found.sort_unstable();
            assert_eq!(found, expected, "{subject}");
        }
        set(&mut filters, false);
        assert!(filters.is_empty());
    }
}
