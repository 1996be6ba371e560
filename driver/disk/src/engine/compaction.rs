//! Decides which logs the node is asked to compact.
//!
//! The node by itself waits until a log has grown, which it may never do. At rest, a log therefore
//! wastes at most a quarter of its group's live bytes, apart from an allowance that all logs share.

use std::collections::BTreeMap;

use jetwake::event::Event;
use jetwake::ids::{GroupId, Sequence};

use super::{Engine, Sizes};
use crate::blocks::Run;
use crate::state::{Chunks, Group};

/// The size of all logs but those of plain groups, in segments, above which the longer ones
/// are compacted. With little free space, that limit is an eighth of it.
const MAX_LOG_SEGMENTS: u64 = 16;
/// The same in records.
const MAX_LOG_RECORDS: u64 = 500_000;
/// The most snapshots that one survey requests for their space, so that groups wake in turn.
const MAX_REQUESTS: usize = 512;
/// The surveys for which a log must rest before a snapshot that is larger than it is replaced.
const LONG_REST: u32 = 10;

/// What the surveys have seen of an open group's log.
#[derive(Default)]
pub(super) struct LogWatch {
    /// Its last index.
    last: u64,
    /// The surveys since that changed.
    rested: u32,
    /// Whether the node was asked to compact it since that changed.
    asked: bool,
    /// An estimate of the bytes that were purged or deleted since the node was last asked.
    removed: u64,
}

/// The bytes that a survey found a group to take in the segments.
#[derive(Clone, Copy, Default)]
pub(super) struct Footprint {
    /// The records of the log, and the tiny blocks that would be joined without them.
    pub(super) log: u64,
    /// The length of those records, before any compression.
    pub(super) record_bytes: u64,
    /// The live messages.
    pub(super) messages: u64,
    /// Those that are stored in the records of the log.
    pub(super) logged_messages: u64,
}

fn snapshot_bytes(group: &Group) -> u64 {
    group.chunks(false).map_or(0, Chunks::length)
}

/// Whether this is the meta group or a consumer, in which a few small records can remove most of
/// the state that the snapshot holds.
fn may_shrink(group: &Group) -> bool {
    group.mark.is_none() && (group.assigned || group.is_meta())
}

impl Footprint {
    /// The bytes that a snapshot may free, or zero if they are not worth one.
    fn waste(self, group: &Group, sizes: Sizes) -> u64 {
        let (waste, snapshot) =
            (self.log.saturating_sub(self.logged_messages), snapshot_bytes(group));
        let (waste, live) = match may_shrink(group) {
            true => (waste.saturating_add(snapshot), 0),
            false => (waste, self.messages.saturating_add(snapshot)),
        };
        if self.log > 0 && waste > live / 4 + sizes.tiny() { waste } else { 0 }
    }
}

/// A sum over groups.
#[derive(Default)]
struct Total {
    sum: u64,
    groups: u64,
}

impl Total {
    fn add(&mut self, own: u64) {
        self.sum = self.sum.saturating_add(own);
        self.groups += u64::from(own > 0);
    }

    /// Whether the sum exceeds a limit, and a group has at least the average of it.
    const fn blames(&self, own: u64, limit: u64) -> bool {
        self.sum > limit && own >= self.sum / self.groups
    }
}

impl Engine {
    /// Asks the node to compact the logs that are long, hold erased or purged messages, or waste space.
    pub(super) fn request_compactions(&mut self, footprints: &BTreeMap<u64, Footprint>) {
        let (sizes, full) = (self.sizes, self.room.full);
        let allowance = if full { sizes.block } else { sizes.segment / 4 };
        let max_logs = (self.room.spare / 8).clamp(sizes.segment, MAX_LOG_SEGMENTS * sizes.segment);
        let [mut bytes, mut records, mut waste] = <[Total; 3]>::default();
        let found = |number| self.state.groups.get(&number).zip(footprints.get(&number));
        for open in self.open.values_mut() {
            let Some((group, footprint)) = found(open.number) else { continue };
            let watch = &mut open.watch;
            watch.rested = watch.rested.saturating_add(1);
            if watch.last != group.last() {
                (watch.last, watch.rested, watch.asked) = (group.last(), 0, false);
            }
            if group.mark.is_some() || may_shrink(group) {
                bytes.add(footprint.record_bytes);
                records.add(group.log.len() as u64);
            }
            waste.add(if watch.asked { 0 } else { footprint.waste(group, sizes) });
        }
        let mut requests = 0;
        for (id, open) in self.open.iter_mut().filter(|(_, open)| !open.watch.asked) {
            let Some((group, footprint)) = found(open.number) else { continue };
            let (watch, log) = (&mut open.watch, footprint.record_bytes);
            let (is_stream, is_cheap) = (group.mark.is_some(), snapshot_bytes(group) <= log);
            // Each record takes memory, and a start reads them all.
            let long = (is_stream || is_cheap && may_shrink(group))
                && (bytes.blames(log, max_logs)
                    || records.blames(group.log.len() as u64, MAX_LOG_RECORDS));
            // A full disk stops publishes, but not the records of other groups.
            let fills = !is_stream
                && is_cheap
                && (full && log >= allowance || may_shrink(group) && log >= 2 * sizes.segment);
            // A follower with a full disk learns of a purge only from a snapshot.
            let wasteful = log > 0 && watch.removed >= allowance
                || is_stream && full && log >= allowance
                || waste.blames(footprint.waste(group, sizes), allowance);
            let rests = watch.rested >= if is_stream || is_cheap { 1 } else { LONG_REST };
            if group.erased_at.is_some()
                || group.remains.awaits_compaction() && self.reclaim.may_follow_purges()
                || long
                || fills
                || wasteful && rests && requests < MAX_REQUESTS
            {
                (watch.asked, watch.removed) = (true, 0);
                requests += 1;
                (self.out.report)(Event::CompactLog(*id));
            }
            if wasteful {
                self.reclaim.changed();
            }
        }
    }

    /// Adds the messages that are about to be removed to the group's count.
    pub(super) fn count_removal(&mut self, id: GroupId, ranges: &[(Sequence, Sequence)]) {
        let Some(open) = self.open.get_mut(&id) else { return };
        let Some(group) = self.state.groups.get(&open.number) else { return };
        let mut ranges = ranges.iter().map(|(first, last)| (first.get(), last.get())).peekable();
        while let Some((first, last)) = ranges.next() {
            for block in group.blocks.overlapping((first, last)) {
                let own = block.first()..=block.last();
                let span = last.min(*own.end()).saturating_sub(first.max(*own.start()));
                let inside = |(first, last): &Run| own.contains(first) && own.contains(last);
                let further = std::iter::from_fn(|| ranges.next_if(inside));
                let spans = further.map(|(first, last)| last.saturating_sub(first)).chain([span]);
                let messages =
                    spans.fold(0, |sum: u64, it| sum.saturating_add(it).saturating_add(1));
                open.watch.removed = open.watch.removed.saturating_add(block.bytes_of(messages));
            }
        }
    }
}
