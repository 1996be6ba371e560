//! The state of the schedules as a backup carries it: lines of numbers. The stream's metadata has the first line.
//!
//! A line begins with the time of the backup. `SEQUENCE:TIME` gives the next firing of a repeating schedule, and
//! a plain sequence names one that has ended. Times are seconds since the Unix epoch.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{SECOND, Schedules};
use crate::ids::Sequence;
use crate::stream::index::StreamIndex;
use crate::wire::ScheduleState;

/// The length from which a line takes no further schedule. nats-server restores 128 KiB of metadata.
const MAX_LENGTH: usize = 48 << 10;

impl Schedules {
    /// Returns no line if the messages show everything.
    pub(in crate::stream) fn for_backup(&self, index: &StreamIndex, now: i64) -> Vec<String> {
        let ScheduleState { ended, next_firings } = self.state(index);
        let ended = ended.into_iter().map(|sequence| format!(" {sequence}"));
        let firings = next_firings.into_iter().rev();
        let firings = firings.map(|(sequence, next)| format!(" {sequence}:{}", next / SECOND));
        let mut lines = Vec::<String>::new();
        for word in ended.chain(firings) {
            match lines.last_mut().filter(|line| line.len() < MAX_LENGTH) {
                Some(line) => *line += &word,
                None => lines.push(format!("{}{word}", now / SECOND)),
            }
        }
        lines
    }

    /// Applies a line to the restored messages, and ignores a malformed word. After the last line, it assumes
    /// that the schedules without a time have fired in their rhythm until the backup.
    pub(in crate::stream) fn follow_backup(&mut self, line: &str, is_last: bool) {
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
        self.adopt(&times);
        if is_last {
            self.estimate(taken);
        }
    }
}
