//! Keeps a node alive on a full disk.
//!
//! 1. When little space is left, the node is notified, and refuses publishes. Other writes go on.
//! 2. When a quarter of that is left, the node is notified again, and its followers pause.
//! 3. If a write fails for lack of space all the same, the engine deletes reserve files.
//! 4. If that does not help, writes wait in memory until there is room. Reads go on.
//! 5. A start continues the segments in a reserve file, because no group serves before it has
//!    written its election. Deleting that file might not help: another program can take the space,
//!    and a file system can owe it to root.

use jetwake::event::{Event, Failure};

use super::Engine;
use crate::LOG;

/// The files of the reserve. They are given up one at a time, so that one large write does not
/// take the room for a purge unless it must.
pub(crate) const RESERVE: [&str; 5] =
    ["reserve.1", "reserve.2", "reserve.3", "reserve.4", "reserve.5"];
/// The number of those files that are never deleted.
pub(crate) const KEPT_FOR_START: usize = 1;

#[derive(Default)]
pub(super) struct Room {
    /// The number of reserve files that exist.
    pub(super) reserved: usize,
    /// Whether the node was notified that the disk is full.
    pub(super) full: bool,
    /// Whether the node was notified that the disk is exhausted.
    exhausted: bool,
    /// The failure of the write that waits for room.
    stalled: Option<Failure>,
    /// The bytes written when the free space was last checked.
    checked: u64,
    /// The bytes that could then be written before the disk counts as full.
    pub(super) spare: u64,
}

impl Room {
    /// The number of reserve files that may be deleted.
    pub(super) const fn releasable(&self) -> usize {
        self.reserved.saturating_sub(KEPT_FOR_START)
    }

    pub(super) const fn is_stalled(&self) -> bool {
        self.stalled.is_some()
    }

    pub(super) const fn end_stall(&mut self) -> Option<Failure> {
        self.stalled.take()
    }
}

impl Engine {
    /// Deletes a reserve file. Returns whether that freed any space.
    pub(super) fn release_reserve(&mut self) -> bool {
        self.set_full(true);
        self.set_exhausted(true);
        if self.room.releasable() == 0 {
            return false;
        }
        self.room.reserved -= 1;
        self.volume.remove(RESERVE[self.room.reserved]).is_ok()
    }

    /// Gives the first writes after a start their space, if the disk has none.
    pub(super) fn make_room_to_start(&mut self) {
        // Only the missing reserve shows that a quota is used up.
        let is_needed = self.is_out_of_space() || self.room.releasable() == 0;
        if !is_needed || self.room.reserved == 0 || self.writer.allocated() > self.sizes.reserve / 2
        {
            return;
        }
        if self.writer.written().offset > 0 {
            self.writer.end_segment();
        }
        if !self.flush() {
            return;
        }
        self.room.reserved -= 1;
        if let Err(failure) = self.writer.continue_in(RESERVE[self.room.reserved]) {
            return self.fail(failure);
        }
        // Moving live data counts on the reserve. If its deletion frees nothing, the moves would use
        // up the new segment.
        while self.is_out_of_space() && self.release_reserve() {}
    }

    fn is_out_of_space(&self) -> bool {
        self.volume.space().is_some_and(|space| space.available < self.sizes.reserve / 2)
    }

    pub(super) fn stall(&mut self, failure: Failure) {
        if !self.room.is_stalled() {
            tracing::error!(target: LOG, "writes wait until space is freed: {failure}");
        }
        self.room.stalled = Some(failure);
    }

    /// Notes that all staged batches are written.
    pub(super) fn wrote(&mut self) {
        self.room.stalled = None;
        if self.writer.total() - self.room.checked > self.sizes.headroom / 16 {
            self.check_room();
        }
    }

    /// Notifies the node if the disk has become full or has room again, and restores the reserve.
    pub(super) fn check_room(&mut self) {
        self.room.checked = self.writer.total();
        let available = self.volume.space().map_or(u64::MAX, |space| space.available);
        // The next index is written beside the current one.
        let mut needed = self.sizes.headroom + self.indexed.length;
        if self.room.full {
            needed += needed / 4;
        }
        self.room.spare = available.saturating_sub(needed);
        let missing = &RESERVE[self.room.reserved..];
        if available >= needed + self.sizes.reserve * missing.len() as u64 {
            for name in missing {
                if self
                    .volume
                    .create(name)
                    .and_then(|file| file.allocate(self.sizes.reserve))
                    .is_err()
                {
                    let _ = self.volume.remove(name);
                    break;
                }
                self.room.reserved += 1;
            }
        }
        // A quota does not show in the free space, but prevents the reserve.
        self.set_full(available < needed || self.room.reserved < RESERVE.len());
        // Once it is exhausted, it stays so until it is no longer full: a follower could not fetch
        // the messages of a snapshot before that.
        self.set_exhausted(self.room.full && (self.room.exhausted || available < needed / 4));
    }

    fn set_exhausted(&mut self, exhausted: bool) {
        if std::mem::replace(&mut self.room.exhausted, exhausted) == exhausted {
            return;
        }
        if exhausted {
            let dir = self.volume.path().display();
            tracing::error!(target: LOG, "{dir}: the disk is full; this server's replicas fall behind until streams are purged or space is added");
        }
        (self.out.report)(Event::DiskExhausted(exhausted));
    }

    fn set_full(&mut self, full: bool) {
        if std::mem::replace(&mut self.room.full, full) == full {
            return;
        }
        self.reclaim.changed();
        self.volume.slices().set_full(full);
        let dir = self.volume.path().display();
        match full {
            true => {
                tracing::error!(target: LOG, "{dir}: the disk is nearly full; publishes are refused until streams are purged or space is added")
            }
            false => tracing::info!(target: LOG, "{dir}: the disk has room again"),
        }
        (self.out.report)(Event::DiskFull(full));
    }
}
