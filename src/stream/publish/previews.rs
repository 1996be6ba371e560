//! The first messages that a leader has proposed and not yet applied. A consumer on the same node
//! reserves their deliveries meanwhile, so that both groups share one commit.

use alloc::collections::VecDeque;

use bytes::Bytes;

use super::Publisher;
use crate::ids::Sequence;

/// A message gets a preview only while no more than this many proposals are in flight. A busier
/// stream spreads the cost of a second commit over many messages.
const MAX_IN_FLIGHT: usize = 16;

/// A message in flight, as it will be stored if all proposals before it succeed.
#[derive(Debug)]
pub(crate) struct Preview {
    /// The sequence that it was proposed with.
    proposed: Sequence,
    pub(crate) sequence: Sequence,
    pub(crate) timestamp: i64,
    pub(crate) subject: Bytes,
}

/// The previews of one leadership, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Previews(VecDeque<Preview>);

impl Previews {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Preview> {
        self.0.iter()
    }

    /// Drops the preview of the message that is being applied.
    pub(super) fn applied(&mut self, proposed: Sequence) {
        self.0.pop_front_if(|it| it.proposed == proposed);
    }

    pub(super) fn release_memory(&mut self) {
        self.0.shrink_to_fit();
    }
}

impl Publisher<'_> {
    /// Notes the message that was proposed last, with the subject under which it will be stored.
    pub(super) fn preview(&mut self, subject: &[u8], timestamp: i64) {
        if self.contents.has_readers() && self.leadership.pending.len() <= MAX_IN_FLIGHT {
            let preview = Preview {
                proposed: self.leadership.sequence.previous(),
                sequence: self.leadership.last_proposed(self.contents),
                timestamp,
                subject: Bytes::copy_from_slice(subject),
            };
            self.leadership.previews.0.push_back(preview);
        }
    }
}
