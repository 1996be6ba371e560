//! Counts the *arriving* bytes: those that the publishes in flight may add to this node's streams.
//! Without them, all publishes of a burst would find the same room below a storage limit.
//!
//! Only streams near a limit are counted, so that other publishes skip this work.

use super::{AccountNumber, Stored, replace_part};
use crate::internal::common::Common;
use crate::internal::sorted::SortedMap;
use crate::limits::Limits;

/// A limit is near if it leaves less room than this.
pub(crate) const MARGIN: u64 = 256 << 20;

/// The arriving bytes of all shards, in memory and in files.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    pub(crate) node: [u64; 2],
    accounts: SortedMap<AccountNumber, [u64; 2]>,
}

impl Arrivals {
    pub(crate) fn of(&self, account: AccountNumber) -> u64 {
        self.accounts.get(&account).map_or(0, |bytes| bytes.iter().sum())
    }

    /// Replaces a part of an account's bytes.
    pub(super) fn replace(&mut self, account: AccountNumber, before: [u64; 2], now: [u64; 2]) {
        replace_part(&mut self.node, before, now);
        replace_part(self.accounts.entry(account).or_default(), before, now);
    }
}

/// Whether one of the node's limits is near for an account's streams in memory, and for those in files.
#[inline]
pub(crate) fn near_limits(stored: Stored, limits: &Limits, common: &Common) -> [bool; 2] {
    let is_near = |bytes: u64, limit: u64| limit.saturating_sub(bytes) < MARGIN;
    let for_both = is_near(stored.node, limits.stored_bytes.get())
        || is_near(stored.account, limits.account_bytes.get());
    let server = common.options.server.as_ref();
    let offered = server.map_or([u64::MAX; 2], |it| [it.memory.get(), it.disk.get()]);
    [0, 1].map(|at| for_both || is_near(common.occupancy.stored_on_node()[at], offered[at]))
}
