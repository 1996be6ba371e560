//! Records which groups have changed, so that higher layers can follow them without being called.
//!
//! Invariant: the journal is empty whenever the node returns to its driver.

use alloc::vec::Vec;

use crate::ids::{GroupId, Sequence};
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::internal::usage::AccountNumber;

/// A change to one group.
#[derive(Debug)]
pub(crate) enum Entry {
    /// The group took a step and has settled. The steps of plain groups concern no reader.
    Stepped(GroupId),
    /// The group was closed. A consumer leaves the acknowledged messages that are still stored.
    Closed(GroupId, SortedSet<Sequence>),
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
    /// Each entry, with the number of the only account that it concerns.
    entries: Vec<(Entry, Option<usize>)>,
    /// The numbers of the further accounts that the node serves.
    pub(crate) accounts: SortedMap<AccountNumber, usize>,
    /// The number of the account whose entries [`read`](Self::read) returns.
    pub(crate) selected: usize,
    /// The number of entries that were cleared.
    cleared: u64,
}

impl Journal {
    pub(super) fn release_memory(&mut self) {
        self.entries.shrink_to_fit();
    }

    pub(super) fn push(&mut self, entry: Entry) {
        self.entries.push((entry, None));
    }

    /// Adds an entry that only the readers of one account see.
    pub(super) fn push_for(&mut self, account: AccountNumber, entry: Entry) {
        self.entries.push((entry, Some(self.accounts.get(&account).copied().unwrap_or(0))));
    }

    /// The account that each entry concerns, or `None` for all.
    pub(crate) fn readers(&self) -> impl Iterator<Item = Option<usize>> {
        self.entries.iter().map(|(_, account)| *account)
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The entries after a bookmark, which moves to the end.
    pub(crate) fn read(&self, bookmark: &mut Bookmark) -> impl Iterator<Item = &Entry> + use<'_> {
        let seen = core::mem::replace(&mut bookmark.0, self.cleared + self.entries.len() as u64);
        let unseen = self.entries.get(seen.saturating_sub(self.cleared) as usize..);
        unseen.unwrap_or_default().iter().filter_map(|(entry, account)| {
            account.is_none_or(|account| account == self.selected).then_some(entry)
        })
    }

    /// Drops all entries, once every reader has seen them.
    pub(crate) fn clear(&mut self) {
        self.cleared += self.entries.len() as u64;
        self.entries.clear();
    }
}
