//! A map from subject filters to values, searched by the subjects that they match.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::ledger::{PER_ALLOCATION, tree_bytes};

/// Tokens that get a level of their own. The rest of a longer filter is compared as a whole, which
/// limits the depth of recursion.
const MAX_DEPTH: usize = 32;
/// Maximum filters for which comparing each with all others costs less than building a tree.
const MAX_PAIRED: usize = 8;

/// Values by subject filter. A lookup visits only the filters that share a prefix with the subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilterTree<T> {
    value: Option<T>,
    children: Children<T>,
    /// Whether a child is `*` or `>`.
    has_wildcard: bool,
}

/// A tree's children by token. Most trees have at most one, for which a map would allocate room for
/// eleven.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Children<T> {
    One(Box<(Box<[u8]>, FilterTree<T>)>),
    /// None, or at least two.
    Map(BTreeMap<Box<[u8]>, FilterTree<T>>),
}

impl<T> Children<T> {
    fn get(&self, token: &[u8]) -> Option<&FilterTree<T>> {
        match self {
            Self::One(one) => (*one.0 == *token).then_some(&one.1),
            Self::Map(map) => map.get(token),
        }
    }

    fn get_mut(&mut self, token: &[u8]) -> Option<&mut FilterTree<T>> {
        match self {
            Self::One(one) => (*one.0 == *token).then_some(&mut one.1),
            Self::Map(map) => map.get_mut(token),
        }
    }

    fn get_or_insert(&mut self, token: &[u8]) -> &mut FilterTree<T> {
        *self = match core::mem::replace(self, Self::Map(BTreeMap::new())) {
            Self::One(one) if *one.0 != *token => Self::Map(BTreeMap::from([*one])),
            none if none.is_empty() => Self::One(Box::new((token.into(), FilterTree::default()))),
            same => same,
        };
        match self {
            Self::One(one) => &mut one.1,
            Self::Map(map) => map.entry(token.into()).or_default(),
        }
    }

    /// Removes a child that exists.
    fn remove(&mut self, token: &[u8]) {
        let Self::Map(map) = self else { return *self = Self::Map(BTreeMap::new()) };
        map.remove(token);
        if map.len() == 1
            && let Some(last) = map.pop_first()
        {
            *self = Self::One(Box::new(last));
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Map(map) => map.len(),
        }
    }

    /// The memory that a child takes with its token, if it has this many earlier siblings.
    fn bytes_of_child(siblings: usize, token: &[u8]) -> u64 {
        let total = |children: usize| {
            let entry = size_of::<(Box<[u8]>, FilterTree<T>)>() as u64;
            match children {
                0 => 0,
                1 => entry + PER_ALLOCATION,
                // The first node of a map has room for eleven.
                _ => tree_bytes::<(Box<[u8]>, FilterTree<T>)>(children).max(11 * entry),
            }
        };
        total(siblings + 1) - total(siblings) + token.len() as u64 + PER_ALLOCATION
    }

    fn is_empty(&self) -> bool {
        matches!(self, Self::Map(map) if map.is_empty())
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], &FilterTree<T>)> {
        let (one, map) = match self {
            Self::One(one) => (Some((&one.0, &one.1)), None),
            Self::Map(map) => (None, Some(map)),
        };
        one.into_iter().chain(map.into_iter().flatten()).map(|(token, child)| (&**token, child))
    }

    fn values(&self) -> impl Iterator<Item = &FilterTree<T>> {
        self.iter().map(|(_, child)| child)
    }
}

impl<T> Default for FilterTree<T> {
    fn default() -> Self {
        Self { value: None, children: Children::Map(BTreeMap::new()), has_wildcard: false }
    }
}

/// Of equal filters, the last one's value stays.
impl<F: AsRef<[u8]>, T> FromIterator<(F, T)> for FilterTree<T> {
    fn from_iter<I: IntoIterator<Item = (F, T)>>(entries: I) -> Self {
        let mut tree = Self::default();
        entries.into_iter().for_each(|(filter, value)| _ = tree.insert(filter.as_ref(), value));
        tree
    }
}

/// Whether some subject matches a filter of both lists. It compares every pair only if one list is
/// short.
pub(crate) fn any_collide<F: AsRef<[u8]>>(
    one: impl IntoIterator<Item = F>,
    other: impl IntoIterator<Item = F>,
) -> bool {
    let (one, other): (Vec<_>, Vec<_>) = (one.into_iter().collect(), other.into_iter().collect());
    if one.len().min(other.len()) <= MAX_PAIRED {
        let collides =
            |a: &F| other.iter().any(|b| crate::subject::collide(a.as_ref(), b.as_ref()));
        return one.iter().any(collides);
    }
    let tree: FilterTree<()> = other.iter().map(|filter| (filter, ())).collect();
    one.iter().any(|filter| tree.any_overlapping(filter.as_ref(), &|()| true))
}

fn tokens(subject: &[u8]) -> impl Iterator<Item = &[u8]> {
    subject.splitn(MAX_DEPTH + 1, |byte| *byte == b'.')
}

impl<T> FilterTree<T> {
    /// The value of exactly this filter.
    pub fn get(&self, filter: &[u8]) -> Option<&T> {
        tokens(filter).try_fold(self, |node, token| node.children.get(token))?.value.as_ref()
    }

    /// Whether no filter has a value.
    pub fn is_empty(&self) -> bool {
        self.value.is_none() && self.children.is_empty()
    }

    /// Sets the value of a filter, and returns the previous one.
    pub fn insert(&mut self, filter: &[u8], value: T) -> Option<T> {
        self.insert_counted(filter, value, &mut 0)
    }

    /// Like [`insert`](Self::insert), and adds the memory that the tree takes for it to `bytes`.
    pub fn insert_counted(&mut self, filter: &[u8], value: T, bytes: &mut u64) -> Option<T> {
        let node = tokens(filter).fold(self, |node, token| {
            node.has_wildcard |= matches!(token, b"*" | b">");
            let siblings = node.children.len();
            let child = node.children.get_or_insert(token);
            if child.is_empty() {
                *bytes += Children::<T>::bytes_of_child(siblings, token);
            }
            child
        });
        node.value.replace(value)
    }

    /// Removes a filter, and returns its value.
    pub fn remove(&mut self, filter: &[u8]) -> Option<T> {
        self.remove_counted(filter, &mut 0)
    }

    /// Like [`remove`](Self::remove), and subtracts the memory that this frees from `bytes`.
    pub fn remove_counted(&mut self, filter: &[u8], bytes: &mut u64) -> Option<T> {
        self.remove_path(&tokens(filter).collect::<Vec<_>>(), bytes)
    }

    fn remove_path(&mut self, path: &[&[u8]], bytes: &mut u64) -> Option<T> {
        let Some((token, rest)) = path.split_first() else { return self.value.take() };
        let child = self.children.get_mut(token)?;
        let value = child.remove_path(rest, bytes);
        if child.is_empty() {
            self.children.remove(token);
            *bytes =
                bytes.saturating_sub(Children::<T>::bytes_of_child(self.children.len(), token));
            self.has_wildcard = [b"*", b">"].iter().any(|it| self.children.get(&it[..]).is_some());
        }
        value
    }

    /// Calls `visit` for the value of each filter that matches the subject. As in nats-server, a
    /// wildcard in the subject is an ordinary token.
    pub fn matching(&self, subject: &[u8], visit: &mut dyn FnMut(&T)) {
        self.descend(Some(subject), 0, visit);
    }

    /// Whether a filter whose value `counts` has a subject in common with `filter`.
    pub(crate) fn any_overlapping(&self, filter: &[u8], counts: &dyn Fn(&T) -> bool) -> bool {
        self.overlaps(Some(filter), 0, counts)
    }

    fn overlaps(&self, rest: Option<&[u8]>, depth: usize, counts: &dyn Fn(&T) -> bool) -> bool {
        let Some(rest) = rest else { return self.value.iter().any(counts) };
        if depth == MAX_DEPTH {
            let tails =
                self.children.iter().filter(|(tail, _)| crate::subject::collide(tail, rest));
            return tails.filter_map(|(_, child)| child.value.as_ref()).any(counts);
        }
        let mut parts = rest.splitn(2, |byte| *byte == b'.');
        let (token, after) = (parts.next().unwrap_or_default(), parts.next());
        let below = |child: &Self, rest| child.overlaps(rest, depth + 1, counts);
        let child = |token: &[u8], rest| self.children.get(token).is_some_and(|c| below(c, rest));
        match token {
            _ if child(b">", None) => true,
            b">" => self.children.values().any(|one| below(one, None) || below(one, Some(rest))),
            b"*" => self.children.values().any(|one| below(one, after)),
            _ => child(b"*", after) || child(token, after),
        }
    }

    fn descend(&self, rest: Option<&[u8]>, depth: usize, visit: &mut dyn FnMut(&T)) {
        let Some(rest) = rest else { return self.value.iter().for_each(visit) };
        if depth == MAX_DEPTH {
            let tails =
                self.children.iter().filter(|(tail, _)| crate::subject::matches(tail, rest));
            return tails.filter_map(|(_, child)| child.value.as_ref()).for_each(visit);
        }
        let (token, rest) = match memchr::memchr(b'.', rest) {
            Some(dot) => (&rest[..dot], Some(&rest[dot + 1..])),
            None => (rest, None),
        };
        if self.has_wildcard
            && let Some(all) = self.children.get(&b">"[..])
        {
            all.value.iter().for_each(&mut *visit);
        }
        if self.has_wildcard
            && let Some(any) = self.children.get(&b"*"[..])
        {
            any.descend(rest, depth + 1, visit);
        }
        if let Some(same) = self.children.get(token).filter(|_| !matches!(token, b"*" | b">")) {
            same.descend(rest, depth + 1, visit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lookup_finds_exactly_the_matching_filters() {
        let deep = |tail: &str| "a.".repeat(MAX_DEPTH + 2) + tail;
        let short = ["a", "a.b", "a.*", "a.>", "*.b", ">", "*", "a.b.c", "b.*.c"].map(Into::into);
        let filters = [&short[..], &[deep("b"), deep("*"), deep(">")]].concat();
        let mut tree = FilterTree::default();
        for (index, filter) in filters.iter().enumerate() {
            tree.insert(filter.as_bytes(), index);
        }
        for subject in filters.iter().chain(&["b.x.c".into(), deep("x.y")]) {
            let mut found = Vec::new();
            tree.matching(subject.as_bytes(), &mut |index| found.push(*index));
            found.sort_unstable();
            let matches = |index: &usize| {
                crate::subject::matches(filters[*index].as_bytes(), subject.as_bytes())
            };
            assert_eq!(found, (0..filters.len()).filter(matches).collect::<Vec<_>>(), "{subject}");
            for (index, filter) in filters.iter().enumerate() {
                let overlaps = tree.any_overlapping(subject.as_bytes(), &|other| *other == index);
                let collides = crate::subject::collide(filter.as_bytes(), subject.as_bytes());
                assert_eq!(overlaps, collides, "{subject} and {filter}");
            }
        }
        for (index, filter) in filters.iter().enumerate() {
            assert_eq!(tree.get(filter.as_bytes()), Some(&index));
            assert_eq!(tree.remove(filter.as_bytes()), Some(index));
        }
        assert!(tree.children.is_empty());
    }
}
