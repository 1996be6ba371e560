//! The messages that only a replica's Raft log has. Since 2.12, nats-server acknowledges a message of
//! a replicated stream before it writes it to a block.
//!
//! Upstream: `applyStreamEntries` in `server/jetstream_cluster.go`.

use jetwake::ids::Sequence;
use jetwake::internals::file_store::Record;
use jetwake::internals::stream::header_field;
use jetwake::subject_transform::Transform;
use jetwake::wire::{
    DiscardPolicy, RetentionPolicy, SequenceSet, StreamConfig, StreamMessage, StreamOp, StreamState,
};

use super::blocks::Blocks;
use super::capacity::Usage;
use super::files::limits;
use super::raft::{Entry, Log};
use super::removals::{Purges, apply_snapshot};
use crate::inventory::LogPosition;
use crate::{ImportError, Result};

/// Maximum bytes of such messages. A replica with more counts as behind.
const MAX_BYTES: usize = 64 << 20;

#[derive(Default)]
pub(super) struct Tail {
    /// The last sequence in the blocks or the tail, and its time.
    pub(super) last: u64,
    time: i64,
    /// The latest time in the log.
    latest: i64,
    /// A sequence that the log shows the stream to have reached.
    pub(super) needed: u64,
    /// The refused proposals, which the log's sequences include.
    failed: u64,
    /// The `Nats-Msg-Id` of the previous message, if it is known.
    last_id: Option<Vec<u8>>,
    transform: Option<Transform>,
    messages: Vec<Logged>,
    bytes: usize,
    pub(super) purges: Purges,
    /// What the blocks hold, once a message needs it.
    usage: Option<Usage>,
}

/// The files of a replica besides its log.
pub(super) struct Stored<'a> {
    pub(super) blocks: &'a Blocks,
    pub(super) config: &'a StreamConfig,
    /// The version of `index.db`, which is 3 or more since nats-server 2.12.
    pub(super) version: Option<u8>,
}

struct Logged {
    sequence: u64,
    subject: Option<Vec<u8>>,
    message: StreamMessage,
}

impl Logged {
    fn record(&self) -> Record<'_> {
        let Self { sequence, subject, message } = self;
        Record {
            sequence: *sequence,
            time: message.timestamp(),
            is_removal: false,
            block: 0,
            subject: subject.as_deref().unwrap_or(message.subject()),
            header: message.header(),
            payload: message.payload(),
        }
    }
}

fn id_of(header: &[u8]) -> Vec<u8> {
    header_field(header, "Nats-Msg-Id").unwrap_or_default().into()
}

impl Tail {
    pub(super) fn note_stored(&mut self, record: &Record<'_>) {
        if record.sequence > self.last {
            (self.last, self.time) = (record.sequence, record.time);
            self.last_id = (!record.is_removal).then(|| id_of(record.header));
        }
    }

    /// Applies the log's messages and removals, and returns its end.
    pub(super) fn read(
        &mut self,
        log: &Log,
        stored: &Stored<'_>,
        live: &mut SequenceSet,
    ) -> Result<LogPosition> {
        let (limits, mut batch) = (limits(), Vec::new());
        let transform = stored.config.subject_transform.as_ref();
        self.transform = transform.and_then(|it| Transform::new(&it.src, &it.dest).ok()?);
        // Without an index, only 2.10 can be told apart.
        let has_level = stored.config.metadata.contains_key("_nats.req.level");
        let may_write_late = stored.version.map_or(has_level, |it| it >= 3);
        self.survey(log)?;
        let end = log.replay(|entry| {
            let entry = match entry {
                Entry::Normal(entry) => entry,
                Entry::Snapshot(data) => {
                    if let Ok(state) = StreamState::decode(data, &limits) {
                        (self.needed, self.usage) = (self.needed.max(state.last.get()), None);
                        apply_snapshot(&state, live);
                    }
                    return Ok(());
                }
            };
            match StreamOp::decode(entry, &limits)? {
                StreamOp::Purge(purge) => {
                    self.purges.add(purge);
                    self.usage = None;
                }
                _ if !may_write_late => {}
                StreamOp::Message(message) => self.add(message, stored, live)?,
                StreamOp::Batch(part) => {
                    let view = part.view();
                    if view.batch_sequence == 1 {
                        batch.clear();
                    }
                    batch.push(part.message().clone());
                    if view.commit && view.batch_sequence == batch.len() as u64 {
                        batch.drain(..).try_for_each(|message| self.add(message, stored, live))?;
                    }
                }
                // One that precedes its message has failed.
                StreamOp::Delete(delete) if delete.sequence.get() <= self.needed => {
                    live.remove(delete.sequence);
                    self.usage = None;
                }
                StreamOp::DeleteRange(range) if range.first.previous().get() <= self.last => {
                    self.last = self.last.max(range.last().map_or(0, Sequence::get));
                }
                _ => {}
            }
            Ok(())
        })?;
        if !self.purges.is_empty() {
            let mut purge = |record: Record<'_>| {
                if !record.is_removal && self.purges.cover(&record) {
                    live.remove(Sequence::new(record.sequence));
                }
                Ok::<_, ImportError>(())
            };
            stored.blocks.each(&mut purge)?;
            self.records().try_for_each(purge)?;
        }
        Ok(end)
    }

    /// Finds the log's latest time, and how many proposals were refused before the last stored
    /// message. Its entry shows that, or else a snapshot.
    fn survey(&mut self, log: &Log) -> Result<()> {
        let (limits, mut is_found) = (limits(), false);
        log.replay(|entry| {
            match entry {
                Entry::Snapshot(_) if is_found => {}
                Entry::Snapshot(data) => {
                    self.failed =
                        StreamState::decode(data, &limits).map_or(self.failed, |it| it.failed);
                }
                Entry::Normal(entry) => {
                    let message = match StreamOp::decode(entry, &limits)? {
                        StreamOp::Message(message) => message,
                        StreamOp::Batch(part) => {
                            self.latest = self.latest.max(part.message().timestamp());
                            return Ok(());
                        }
                        _ => return Ok(()),
                    };
                    self.latest = self.latest.max(message.timestamp());
                    let failed = message.sequence().get().saturating_add(1).checked_sub(self.last);
                    if let Some(failed) = failed.filter(|_| !is_found)
                        && self.last > 0
                        && message.timestamp() == self.time
                    {
                        (self.failed, is_found) = (failed, true);
                    }
                }
            }
            Ok(())
        })?;
        Ok(())
    }

    fn add(
        &mut self,
        message: StreamMessage,
        stored: &Stored<'_>,
        live: &mut SequenceSet,
    ) -> Result<()> {
        // A mirror or source logs its origin's flow control.
        if message.timestamp() == 0 && message.header().starts_with(b"NATS/1.0 100 ") {
            return Ok(());
        }
        let sequence = message.sequence().get().saturating_add(1).saturating_sub(self.failed);
        let id = id_of(message.header());
        if sequence.checked_sub(1) == Some(self.last) && self.bytes < MAX_BYTES {
            if !message.subject().is_empty() {
                let transform = self.transform.as_ref();
                let subject =
                    transform.and_then(|it| it.apply(message.subject(), sequence).ok()?);
                let logged = Logged { sequence, subject, message };
                if self.was_refused(&logged.record(), stored, live)? {
                    self.failed += 1;
                    return Ok(());
                }
                self.bytes += logged.message.encoded_len() + size_of::<Logged>();
                self.messages.push(logged);
                live.insert(Sequence::new(sequence));
            }
            self.last = sequence;
        }
        (self.needed, self.last_id) = (self.needed.max(sequence), Some(id));
        Ok(())
    }

    /// Repeats the checks that nats-server makes after it has logged a message. Since 2.12, it makes
    /// most of them before.
    ///
    /// Upstream: `processJetStreamMsg` in `server/stream.go`.
    fn was_refused(
        &mut self,
        record: &Record<'_>,
        Stored { blocks, config, version }: &Stored<'_>,
        live: &SequenceSet,
    ) -> Result<bool> {
        let field = |name| header_field(record.header, name).filter(|it| !it.is_empty());
        let differs = |name, own: Option<&[u8]>| field(name).zip(own).is_some_and(|(a, b)| a != b);
        let last_id = if self.last == 0 { Some(&[][..]) } else { self.last_id.as_deref() };
        if differs("Nats-Expected-Last-Msg-Id", last_id)
            || differs("Nats-Expected-Last-Sequence", Some(self.last.to_string().as_bytes()))
        {
            return Ok(true);
        } else if version.is_some() || config.mirror.is_some() {
            return Ok(false);
        } else if let Some(rollup) = field("Nats-Rollup") {
            let is_valid = [b"sub", b"all"].iter().any(|it| rollup.eq_ignore_ascii_case(*it));
            let is_allowed = config.allow_rollup_hdrs && !config.deny_purge;
            return Ok(!(is_valid && is_allowed) && field("Nats-Stream-Source").is_none());
        }
        // Acks may have made room on the leader first, so there the log must be known to have refusals.
        let can_fill = config.discard == DiscardPolicy::New
            && match config.retention {
                RetentionPolicy::Limits => {
                    config.discard_new_per_subject || config.max_msgs.max(config.max_bytes) > 0
                }
                _ => config.discard_new_per_subject && self.failed > 0,
            };
        // Before 2.12, the blocks have every acknowledged message, so only they can fill the stream.
        if !can_fill || !self.messages.is_empty() {
            return Ok(false);
        } else if self.usage.is_none() {
            let is_live = |it: &Record<'_>| {
                live.contains(Sequence::new(it.sequence)) && !self.purges.cover(it)
            };
            self.usage = Some(Usage::measure(blocks, config, self.latest, is_live)?);
        }
        Ok(self.usage.as_ref().is_some_and(|it| it.refuses(config, record)))
    }

    pub(super) fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.messages.iter().map(Logged::record)
    }
}
