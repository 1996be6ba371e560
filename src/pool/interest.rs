//! One index of each account's subscriptions, which all shards read.
//!
//! The pool takes an index back from the shards to change it, and lends it again before they run. A
//! worker thus sees the subscriptions as of the end of its queued input.

use alloc::sync::Arc;

use super::job::Worker;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::jetstream::Subscriptions;
use crate::ledger::Part;
use crate::shard::Shard;

#[derive(Debug, Default)]
pub(super) struct SharedInterest {
    accounts: SortedMap<usize, Arc<Subscriptions>>,
    /// The accounts whose index the workers have given back.
    recalled: SortedSet<usize>,
}

impl SharedInterest {
    /// Changes the index of the account with this number.
    pub(super) fn change(
        &mut self,
        account: usize,
        home: &mut Shard,
        workers: &mut [Worker],
        change: impl FnOnce(&mut Subscriptions),
    ) {
        if self.recalled.insert(account) {
            workers.iter_mut().for_each(|it| it.shard.jetstream.share_interest(account, None));
        }
        home.jetstream.share_interest(account, None);
        let index = self.accounts.entry(account).or_default();
        let before = index.bytes();
        change(Arc::make_mut(index));
        home.groups.memory.count(Part::Subscriptions, before, index.bytes());
        home.jetstream.share_interest(account, Some(index));
    }

    /// Call it before a worker handles its input.
    pub(super) fn lend(&mut self, workers: &mut [Worker]) {
        while let Some(account) = self.recalled.pop_first() {
            for worker in &mut *workers {
                worker.shard.jetstream.share_interest(account, self.accounts.get(&account));
            }
        }
    }
}
