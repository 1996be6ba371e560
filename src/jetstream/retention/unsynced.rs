//! Keeps a work queue's acks until the stream's store has synced their removals.
//!
//! Until then, only the stream's log has a removal. An only replica that loses the end of that log
//! gets the message back, and needs the ack to remove it again.

use crate::consumer::Consumer;
use crate::groups::slots::Slots;
use crate::ids::{GroupId, Sequence, StoreId};
use crate::stream::store::StoreQueue;

/// The number of kept acks at which the store is synced. Otherwise it is synced for snapshots only.
const MAX_KEPT: usize = 16_384;

/// The acks that the local consumers of one work queue keep for that reason.
#[derive(Debug, Default)]
pub(super) struct UnsyncedRemovals {
    /// The store's last change. It follows every removal that the stream has applied.
    last: StoreId,
    /// The store's last synced change.
    synced: Option<StoreId>,
    /// The acks that were kept since the last request for a sync.
    kept: usize,
}

impl UnsyncedRemovals {
    /// Follows the store, and has the consumers forget the acks whose removals it has synced.
    pub(super) fn follow(
        &mut self,
        store: &StoreQueue,
        consumers: impl Iterator<Item = GroupId>,
        slots: &mut Slots,
    ) {
        self.last = store.last();
        if core::mem::replace(&mut self.synced, store.last_synced()) == self.synced {
            return;
        }
        for id in consumers {
            let Some(consumer) = slots.consumer_mut(id) else { continue };
            let removed = &mut consumer.released.removed;
            removed.retain(|(change, _)| Some(*change) > self.synced);
            removed.shrink_to_fit();
        }
    }

    /// Keeps the acks of messages that the stream has removed.
    pub(super) fn keep(&mut self, consumer: &mut Consumer, messages: &[Sequence]) {
        if Some(self.last) > self.synced {
            consumer.released.removed.extend(messages.iter().map(|it| (self.last, *it)));
            self.kept += messages.len();
        }
    }

    /// Whether to sync the store now, so that the kept acks stay bounded.
    pub(super) fn take_sync_request(&mut self) -> bool {
        let is_due = self.kept >= MAX_KEPT;
        if is_due {
            self.kept = 0;
        }
        is_due
    }
}
