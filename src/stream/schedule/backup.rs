//! The state of the schedules as a backup carries it: one line of numbers in the stream's metadata.
//!
//! The first is the time of the backup. `SEQUENCE:TIME` gives the next firing of a repeating schedule, and
//! a plain sequence names one that has ended. Times are seconds since the Unix epoch.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{SECOND, Schedules};
use crate::ids::Sequence;
use crate::stream::index::StreamIndex;

/// The length from which no further schedule is listed. nats-server restores 128 KiB of metadata.
const MAX_LENGTH: usize = 48 << 10;

impl Schedules {
    /// Returns `None` if the messages show everything. The schedules that do not fit are those that fire
    /// soonest. A restore assumes that they have fired in their rhythm until `now`.
    pub(in crate::stream) fn for_backup(&self, index: &StreamIndex, now: i64) -> Option<String> {
        let ended = self.ended(index).map(|sequence| format!(" {sequence}"));
        let firings = self.next_firings(index).into_iter().rev();
        let firings = firings.map(|(sequence, next)| format!(" {sequence}:{}", next / SECOND));
        let mut entries = ended.chain(firings).peekable();
        entries.peek()?;
        let mut line = format!("{}", now / SECOND);
        while let Some(entry) = entries.next().filter(|_| line.len() < MAX_LENGTH) {
            line += &entry;
        }
        Some(line)
    }

    /// Applies the result of [`for_backup`](Self::for_backup) to the restored messages. It ignores a
    /// malformed entry.
    pub(in crate::stream) fn follow_backup(&mut self, line: &str) {
        let time = |text: &str| text.parse::<i64>().ok()?.checked_mul(SECOND);
        let sequence = |text: &str| text.parse().ok().map(Sequence::new);
        let mut words = line.split(' ');
        let Some(taken) = words.next().and_then(time) else { return };
        let (mut ended, mut times) = (Vec::new(), BTreeMap::new());
        for word in words {
            match word.split_once(':') {
                Some((at, next)) => times.extend(sequence(at).zip(time(next))),
                None => ended.extend(sequence(word)),
            }
        }
        self.end_all(&ended);
        self.adopt(&times, taken);
    }
}
