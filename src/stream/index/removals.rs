//! The index's most recent removals, from which cursors update their counts.

use alloc::collections::VecDeque;

use super::StreamIndex;

/// The index keeps one removal for this many messages. A cursor that misses a removal counts again,
/// which therefore costs a bounded number of steps per removal.
const MESSAGES_PER_REMOVAL: u64 = 64;
const MIN_KEPT: u64 = 16;
const MAX_KEPT: u64 = 65_536;

/// One removed message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Removal {
    pub(super) sequence: u64,
    /// The previous and next message of its subject at that time, or zero.
    pub(super) before: u64,
    pub(super) after: u64,
    pub(super) subject: u32,
    /// Whether it was its subject's only message. The subject's number is freed with this entry.
    pub(super) emptied: bool,
}

#[derive(Debug)]
pub(super) struct Removals {
    /// Distinguishes this index from that of an earlier replica of the stream.
    key: u64,
    total: u64,
    recent: VecDeque<Removal>,
}

impl Removals {
    pub(super) const fn new(key: u64) -> Self {
        Self { key, total: 0, recent: VecDeque::new() }
    }

    /// Notes that messages were removed without being recorded.
    pub(super) fn lose_track(&mut self) {
        self.total += 1;
        self.recent = VecDeque::new();
    }
}

/// Identifies the contents of an index. It changes with every append and removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    key: u64,
    removals: u64,
    pub(super) last: u64,
}

impl StreamIndex {
    pub(crate) const fn version(&self) -> Version {
        Version { key: self.removals.key, removals: self.removals.total, last: self.last }
    }

    /// A counter that grows whenever messages are removed.
    pub(crate) const fn removals(&self) -> u64 {
        self.removals.total
    }

    /// The removals after a version, oldest first, or `None` if some are no longer known.
    pub(super) fn removed_since(&self, seen: Version) -> Option<impl Iterator<Item = &Removal>> {
        let Removals { key, total, recent } = &self.removals;
        let missed = usize::try_from(total.checked_sub(seen.removals)?).ok()?;
        let start = recent.len().checked_sub(missed)?;
        (*key == seen.key).then(|| recent.range(start..))
    }

    pub(super) fn record(&mut self, removal: Removal) {
        let kept = (self.messages / MESSAGES_PER_REMOVAL).clamp(MIN_KEPT, MAX_KEPT) as usize;
        let Removals { total, recent, .. } = &mut self.removals;
        while recent.len() >= kept {
            if let Some(old) = recent.pop_front().filter(|old| old.emptied) {
                self.subjects.release(old.subject);
            }
        }
        if recent.capacity() > 4 * kept {
            recent.shrink_to(kept);
        }
        recent.push_back(removal);
        *total += 1;
    }
}
