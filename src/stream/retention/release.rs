//! Proposes the removal of messages that consumers no longer need. The node decides which these
//! are; replicas only see the same deletes and purges as for expired messages.

use crate::ids::Sequence;
use crate::stream::Stream;
use crate::time::Time;

impl Stream {
    /// Whether this replica leads, and its earlier removals are all applied or rejected. Expiry
    /// goes first, because it waits for the same condition.
    pub(crate) fn may_release(&self, now: Time) -> bool {
        let idle = self.leadership.as_ref().is_some_and(|leadership| {
            leadership.expiring == 0 && leadership.unconfigured.is_none()
        });
        idle && !self.is_applying()
            && self.proposals.is_empty()
            && self.expiry_deadline().is_none_or(|at| at > now)
    }

    /// Proposes to remove these messages, given in ascending order. One purge covers those at the
    /// front of the stream.
    pub(crate) fn release(&mut self, sequences: &[Sequence]) {
        let index = &self.contents.index;
        let oldest = index.at_or_after(Sequence::ZERO);
        let stored = core::iter::successors(oldest, |sequence| index.at_or_after(sequence.next()));
        let front = stored.zip(sequences).take_while(|(stored, given)| stored == *given).count();
        let (front, rest) = sequences.split_at(front);
        if let Some(last) = front.last() {
            self.propose_purge_below(last.next());
        }
        rest.iter().for_each(|sequence| self.propose_end(*sequence));
    }
}
