//! The messages that only a replica's Raft log has. Since 2.12, nats-server acknowledges a message of
//! a replicated stream before it writes it to a block.
//!
//! Upstream: `applyStreamEntries` in `server/jetstream_cluster.go`.

use jetwake::ids::Sequence;
use jetwake::stream::header_field;
use jetwake::subject_transform::Transform;
use jetwake::wire::{SequenceSet, StreamConfig, StreamMessage, StreamOp, StreamState};

use super::blocks::Record;
use super::files::limits;
use super::raft::Log;
use crate::Result;
use crate::inventory::LogPosition;

/// Maximum bytes of such messages. A replica with more counts as behind.
const MAX_BYTES: usize = 64 << 20;

#[derive(Default)]
pub(super) struct Tail {
    /// The last sequence in the blocks or the tail, and its time.
    pub(super) last: u64,
    time: i64,
    /// A sequence that the log shows the stream to have reached.
    pub(super) needed: u64,
    /// The refused proposals, which the log's sequences include.
    failed: u64,
    /// The `Nats-Msg-Id` of the previous message in the log.
    last_id: Option<Vec<u8>>,
    transform: Option<Transform>,
    messages: Vec<Logged>,
    bytes: usize,
}

struct Logged {
    sequence: u64,
    subject: Option<Vec<u8>>,
    message: StreamMessage,
}

impl Tail {
    pub(super) const fn note_stored(&mut self, record: &Record<'_>) {
        if record.sequence > self.last {
            (self.last, self.time) = (record.sequence, record.time);
        }
    }

    /// Returns the end of the log. If nats-server `writes_late`, applies its messages and deletions.
    pub(super) fn read(
        &mut self,
        log: &Log,
        config: &StreamConfig,
        writes_late: bool,
        live: &mut SequenceSet,
    ) -> Result<LogPosition> {
        let (limits, mut batch) = (limits(), Vec::new());
        if let Some(Ok(state)) = log.snapshot.as_ref().map(|it| StreamState::decode(it, &limits)) {
            (self.needed, self.failed) = (state.last.get(), state.failed);
        }
        let transform = config.subject_transform.as_ref();
        self.transform = transform.and_then(|it| Transform::new(&it.src, &it.dest).ok()?);
        if !writes_late {
            return log.replay(|_| Ok(()));
        }
        // The entry of the last stored message shows how many proposals were refused up to there.
        let mut is_found = false;
        log.replay(|entry| {
            if let StreamOp::Message(it) = StreamOp::decode(entry, &limits)?
                && it.timestamp() == self.time
                && let Some(failed) = it.sequence().get().saturating_add(1).checked_sub(self.last)
                && !is_found
            {
                (self.failed, is_found) = (failed, true);
            }
            Ok(())
        })?;
        log.replay(|entry| {
            match StreamOp::decode(entry, &limits)? {
                StreamOp::Message(message) => self.add(message, live),
                StreamOp::Batch(part) => {
                    let view = part.view();
                    if view.batch_sequence == 1 {
                        batch.clear();
                    }
                    batch.push(part.message().clone());
                    if view.commit && view.batch_sequence == batch.len() as u64 {
                        batch.drain(..).for_each(|message| self.add(message, live));
                    }
                }
                // One that precedes its message has failed.
                StreamOp::Delete(delete) if delete.sequence.get() <= self.needed => {
                    live.remove(delete.sequence);
                }
                StreamOp::DeleteRange(range) if range.first.previous().get() <= self.last => {
                    self.last = self.last.max(range.last().map_or(0, Sequence::get));
                }
                _ => {}
            }
            Ok(())
        })
    }

    fn add(&mut self, message: StreamMessage, live: &mut SequenceSet) {
        let sequence = message.sequence().get().saturating_add(1).saturating_sub(self.failed);
        let field = |name| header_field(message.header(), name).filter(|it| !it.is_empty());
        if sequence.checked_sub(1) == Some(self.last) && self.bytes < MAX_BYTES {
            let differs =
                |name, own: Option<&[u8]>| field(name).zip(own).is_some_and(|(a, b)| a != b);
            if differs("Nats-Expected-Last-Msg-Id", self.last_id.as_deref())
                || differs("Nats-Expected-Last-Sequence", Some(self.last.to_string().as_bytes()))
            {
                self.failed += 1;
                return;
            }
            self.last = sequence;
            if !message.subject().is_empty() {
                let transform = self.transform.as_ref();
                let subject =
                    transform.and_then(|it| it.apply(message.subject(), sequence).ok()?);
                self.bytes += message.encoded_len() + size_of::<Logged>();
                self.messages.push(Logged { sequence, subject, message: message.clone() });
                live.insert(Sequence::new(sequence));
            }
        }
        self.needed = self.needed.max(sequence);
        self.last_id = Some(field("Nats-Msg-Id").unwrap_or_default().into());
    }

    pub(super) fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.messages.iter().map(|Logged { sequence, subject, message }| Record {
            sequence: *sequence,
            time: message.timestamp(),
            is_removal: false,
            subject: subject.as_deref().unwrap_or(message.subject()),
            header: message.header(),
            payload: message.payload(),
        })
    }
}
