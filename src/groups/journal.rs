//! Records which groups have changed, so that higher layers can follow them without being called.
//!
//! Invariant: the journal is empty whenever the node returns to its driver.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::ids::{GroupId, Sequence};

/// A change to one group.
#[derive(Debug)]
pub(crate) enum Entry {
    /// The group took a step and has settled.
    Stepped(GroupId),
    /// The group was closed. A consumer leaves the acknowledged messages that are still stored.
    Closed(GroupId, BTreeSet<Sequence>),
}

impl Entry {
    pub(crate) const fn group(&self) -> GroupId {
        let (Self::Stepped(group) | Self::Closed(group, _)) = self;
        *group
    }
}

/// The number of entries that one reader has seen.
#[derive(Debug, Default)]
pub(crate) struct Bookmark(u64);

/// The changes that some reader may not have seen yet.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    entries: Vec<Entry>,
    /// The number of entries that were cleared.
    cleared: u64,
}

impl Journal {
    pub(super) fn push(&mut self, entry: Entry) {
        self.entries.push(entry);
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The entries after a bookmark, which moves to the end.
    pub(crate) fn read(&self, bookmark: &mut Bookmark) -> &[Entry] {
        let seen = core::mem::replace(&mut bookmark.0, self.cleared + self.entries.len() as u64);
        self.entries.get(seen.saturating_sub(self.cleared) as usize..).unwrap_or_default()
    }

    /// Drops all entries, once every reader has seen them.
    pub(crate) fn clear(&mut self) {
        self.cleared += self.entries.len() as u64;
        self.entries.clear();
    }
}
