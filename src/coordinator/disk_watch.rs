//! Finds out from the commands that the driver completes whether its disk is hung or slow.
//!
//! Invariant: neither a backlog, nor large writes, nor a stall of this node counts against the disk.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::internal::fitness::SLOW_WRITE;
use crate::time::{Duration, Time};
use crate::wire::control::Unfit;

/// The time without progress after which a disk is hung, and for which it then still counts as such.
const HUNG_AFTER: Duration = Duration::from_secs(5);
/// The time that one sample covers.
const WINDOW: Duration = Duration::from_secs(1);
/// The number of consecutive samples that make a disk slow, or fit again.
const SAMPLES: usize = 5;
/// The factor by which a slow disk's samples exceed those of its peers.
const SLOW_FACTOR: u32 = 10;
/// The time that any disk may take for a byte: that of 10 MB/s.
const NANOS_PER_BYTE: u64 = 100;
/// The time without a write after which the samples say nothing any more.
const FORGET_AFTER: Duration = Duration::from_secs(300);

/// The ids of the oldest pending log write, store change and load.
pub(super) type Oldest = [Option<u64>; 3];

#[derive(Debug, Default)]
pub(super) struct DiskWatch {
    oldest: Oldest,
    /// The time for which each of them has been the oldest.
    waited: [Duration; 3],
    /// The time until a disk that was hung counts as working.
    probation: Duration,
    last_progress: Time,
    last_tick: Time,
    window: Window,
    /// The longest wait in each of the last windows in which a write completed.
    samples: VecDeque<Duration>,
    is_slow: bool,
}

#[derive(Debug, Default)]
struct Window {
    length: Duration,
    /// The longest wait for the next completion.
    longest: Option<Duration>,
    /// The time that the node's own delays and the size of its writes explain.
    excused: Duration,
}

impl DiskWatch {
    /// Notes the size of a write that the driver has polled.
    pub(super) fn issued(&mut self, bytes: usize) {
        self.window.excused += Duration::from_nanos(bytes as u64 * NANOS_PER_BYTE);
    }

    /// Notes the completion of log writes, the oldest of which was polled at `since`.
    pub(super) fn written(&mut self, since: Time, now: Time) {
        let began = since.max(core::mem::replace(&mut self.last_progress, now));
        self.window.longest = self.window.longest.max(Some(now.since(began)));
    }

    /// Notes that the disk has opened a group. Other commands may wait behind thousands of those.
    pub(super) fn opened(&mut self, now: Time) {
        (self.last_progress, self.waited) = (now, Default::default());
    }

    /// Counts one `interval`.
    pub(super) fn tick(&mut self, now: Time, interval: Duration, oldest: Oldest) {
        for ((waited, before), id) in self.waited.iter_mut().zip(self.oldest).zip(oldest) {
            *waited =
                if id.is_some() && id == before { *waited + interval } else { Duration::ZERO };
        }
        self.oldest = oldest;
        self.probation = match self.stalled_for() >= HUNG_AFTER {
            true => HUNG_AFTER,
            false => self.probation.saturating_sub(interval),
        };
        let elapsed = now.since(core::mem::replace(&mut self.last_tick, now));
        self.window.excused += elapsed.saturating_sub(interval);
        self.window.length += interval;
        let [write, ..] = oldest;
        // The excuses for a pending write stay until it completes.
        if self.window.length < WINDOW || self.window.longest.is_none() && write.is_some() {
            return;
        }
        let Window { longest, excused, .. } = core::mem::take(&mut self.window);
        if let Some(longest) = longest {
            self.samples.truncate(SAMPLES - 1);
            self.samples.push_front(longest.saturating_sub(excused));
        } else if now.since(self.last_progress) >= FORGET_AFTER {
            self.samples.clear();
        }
    }

    /// Compares the disk with the [`latency`](Self::latency) of the peers' disks.
    pub(super) fn compare(&mut self, peers: Option<Duration>) {
        let limit = peers.map(|peers| peers.saturating_mul(SLOW_FACTOR).max(SLOW_WRITE));
        let mut samples = self.samples.iter();
        self.is_slow = limit.is_some_and(|limit| match self.is_slow {
            true => samples.any(|sample| *sample >= limit / 2),
            false => samples.len() == SAMPLES && samples.all(|sample| *sample >= limit),
        });
    }

    fn stalled_for(&self) -> Duration {
        self.waited.into_iter().max().unwrap_or_default()
    }

    /// The median sample, or the wait so far if that is longer.
    pub(super) fn latency(&self) -> Option<Duration> {
        let mut samples: Vec<_> = self.samples.iter().copied().collect();
        samples.sort_unstable();
        let stalled = Some(self.stalled_for()).filter(|time| !time.is_zero());
        samples.get(samples.len() / 2).copied().max(stalled)
    }

    pub(super) fn unfit(&self) -> Option<Unfit> {
        let hung = (!self.probation.is_zero()).then_some(Unfit::HungDisk);
        hung.or(self.is_slow.then_some(Unfit::SlowDisk))
    }
}
