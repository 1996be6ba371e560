//! The replicated state of a stream, which follows from its log and is the same on every replica,
//! and the queue that writes it to the store.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use super::dedupe::{Dedupe, window_of};
use super::index::{StreamIndex, message_size, stored_size};
use super::publish::header::Fields;
use super::removal::Removal;
use super::repair::incomplete::Target;
use super::retention::limits::RetentionLimits;
use super::retention::markers;
use super::retention::ttl::Lifetimes;
use super::schedule::Schedules;
use super::staging::StagedBatch;
use super::store::StoreQueue;
use super::transform::SubjectTransform;
use super::window::Window;
use crate::command::StoreChange;
use crate::event::StoreMark;
use crate::ids::{GroupId, Index, Sequence, StoreId, Term};
use crate::internal::allowances::Lacks;
use crate::internal::outbox::Outbox;
use crate::subject::Subject;
use crate::wire::{
    ApiError, CatchupState, ConfigureStream, StreamConfig, StreamMessageView, Summarized,
};

/// How far a stream has applied its log: complete records, plus some entries of the next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Applied {
    /// The last fully applied record.
    pub(super) index: Index,
    /// Its term.
    pub(super) term: Term,
    /// The number of normal entries of the next record that are applied too.
    pub(super) entries: u32,
}

/// A stream's message index and counters.
#[derive(Debug)]
pub(crate) struct Contents {
    pub(crate) group: GroupId,
    /// The subject for the stream's catchup requests.
    pub(super) sync: Subject,
    pub(super) index: StreamIndex,
    pub(super) dedupe: Dedupe,
    pub(crate) window: Window,
    pub(super) retention: RetentionLimits,
    pub(super) lifetimes: Lifetimes,
    pub(super) schedules: Schedules,
    pub(super) transform: Option<SubjectTransform>,
    /// The last configuration in the log, if there was one.
    pub(super) configured: Option<Box<ConfigureStream>>,
    /// Whether `first_seq` comes from the first configuration in the log, and not this server's.
    pub(super) first_sequence_from_log: bool,
    /// For a stream in memory, a value that differs each time its log starts over.
    pub(super) incarnation: Option<String>,
    /// How often `configured` was set or cleared since the node started.
    pub(super) configuration_changes: u64,
    /// The last message's id, or empty if it has none. `None` if that message was deleted before
    /// this replica saw it.
    pub(super) last_message_id: Option<Vec<u8>>,
    /// The last message's timestamp, in nanoseconds since the epoch. If that message was deleted
    /// before this replica saw it, the time at which the replica learned of it.
    pub(super) last_time: i64,
    /// The number of proposed messages that failed when applied. Upstream: `clfs`.
    pub(super) failed: u64,
    pub(super) applied: Applied,
    /// The last record that erased a message. A snapshot can move it past `applied`.
    pub(super) erased_at: Index,
    /// An atomic batch that is neither committed nor abandoned yet.
    pub(super) staged: Option<StagedBatch>,
    /// Whether a snapshot's messages are missing. The store persists this.
    pub(super) snapshot_incomplete: bool,
    /// A snapshot that arrived before the store was read.
    pub(crate) awaited: Option<Box<Target>>,
    /// Set in add-only mode: the index until which nothing is removed, and the stream's state
    /// there.
    pub(crate) until: Option<CatchupState>,
    /// The store change that made the replica exact again, until it is synced. If a crash loses
    /// that change, the replica restarts in add-only mode.
    pub(super) settling: Option<StoreId>,
    pub(super) removal: Removal,
    pub(crate) store: StoreQueue,
    /// Whether the store has corrupt messages, and no rescan has begun for them.
    pub(super) rescan_requested: bool,
    /// Whether this leader refuses publishes, because too many followers are full.
    pub(super) quorum_lacks_room: bool,
    /// On a leader, the data of which some follower can take no more.
    pub(crate) followers_lack: Lacks,
    /// Whether the stream is in memory, and within what the ledger has reserved for it.
    pub(crate) is_reserved: bool,
    /// Whether the store's mark is up to date.
    marked: bool,
}

impl Contents {
    /// Whether new messages are likely to be read soon.
    pub(crate) const fn has_readers(&self) -> bool {
        self.store.is_read
    }

    /// Notes that a consumer waits for a new message.
    pub(crate) const fn expect_readers(&mut self) {
        self.store.is_read = true;
    }

    pub(crate) fn new(group: GroupId, sync: Subject, key: u64, config: &StreamConfig) -> Self {
        Self {
            group,
            sync,
            index: StreamIndex::new(key),
            dedupe: Dedupe::new(key, window_of(config)),
            window: Window::default(),
            retention: RetentionLimits::of(config),
            lifetimes: Lifetimes::of(config),
            schedules: Schedules::new(config.allow_msg_schedules),
            transform: SubjectTransform::of(config),
            configured: None,
            first_sequence_from_log: false,
            incarnation: None,
            configuration_changes: 0,
            last_message_id: Some(Vec::new()),
            last_time: 0,
            failed: 0,
            applied: Applied::default(),
            erased_at: Index::ZERO,
            staged: None,
            snapshot_incomplete: false,
            awaited: None,
            until: None,
            settling: None,
            removal: Removal::default(),
            store: StoreQueue::new(group),
            rescan_requested: false,
            quorum_lacks_room: false,
            followers_lack: Lacks::default(),
            is_reserved: false,
            marked: true,
        }
    }

    /// Clears what is derived from the messages, before they are read again. The ids outlive them.
    pub(super) fn forget_messages(&mut self) {
        self.index.reset();
        drop(self.lifetimes.clear());
        self.schedules.clear();
        (self.last_message_id, self.last_time) = (Some(Vec::new()), 0);
    }

    /// Restores the counters from the store's mark.
    pub(super) fn restore(&mut self, mark: StoreMark) {
        (self.failed, self.last_time) = (mark.failed, mark.last_time);
        self.applied = Applied { index: mark.applied, term: mark.term, entries: mark.entries };
    }

    /// The mark that describes the store after all queued changes.
    pub(super) fn mark(&self) -> StoreMark {
        let applied = self.staged.as_ref().map_or(self.applied, |staged| staged.start);
        StoreMark {
            applied: applied.index,
            term: applied.term,
            entries: applied.entries,
            only_added: self.snapshot_incomplete || self.only_adds(),
            first: self.index.first(),
            last: self.index.last(),
            failed: self.failed,
            last_time: self.last_time,
        }
    }

    /// Adds a message to the index, the duplicate window, the TTLs and the schedules. Returns false
    /// unless it comes after the last message and is smaller than 4 GiB.
    pub(super) fn add(
        &mut self,
        sequence: Sequence,
        message: &StreamMessageView<'_>,
        fields: &Fields<'_>,
    ) -> bool {
        let StreamMessageView { subject, header, payload, timestamp, .. } = *message;
        let size = message_size(self.retention.storage, subject, header, payload);
        let Some(size) = size else { return false };
        if !self.index.append(sequence, subject, size, timestamp) {
            return false;
        }
        self.added(sequence, message, fields);
        true
    }

    /// Like [`add`](Self::add), for a message of a summary. `subject` remembers the index's number
    /// for its subject, and is valid while nothing is removed.
    pub(super) fn add_summarized(
        &mut self,
        message: &Summarized<'_>,
        fields: &Fields<'_>,
        subject: &mut Option<u32>,
    ) -> bool {
        let Summarized { sequence, timestamp, length, header, .. } = *message;
        let length = length.saturating_add(message.subject.len() as u64);
        let size = stored_size(self.retention.storage, length, header.is_some());
        let Some(size) = size else { return false };
        if !self.index.append_with(sequence, (message.subject, subject), size, timestamp) {
            return false;
        }
        let (subject, header) = (message.subject, header.unwrap_or_default());
        self.added(
            sequence,
            &StreamMessageView { subject, header, timestamp, ..Default::default() },
            fields,
        );
        true
    }

    /// Tracks a message that the index has taken. At a start, `message` has no payload, and its
    /// header only the lines that a summary keeps.
    #[inline]
    pub(super) fn added(
        &mut self,
        sequence: Sequence,
        message: &StreamMessageView<'_>,
        fields: &Fields<'_>,
    ) {
        let timestamp = message.timestamp;
        self.last_time = timestamp;
        self.lifetimes.added(sequence, timestamp, fields.ttl);
        if markers::is_marker(fields) {
            self.lifetimes.added_marker(sequence);
        }
        self.schedules.added(sequence, message, fields);
        // Copied, as a slice would keep the whole record in memory.
        let last = self.last_message_id.get_or_insert_default();
        last.clear();
        if let Some(id) = fields.message_id {
            self.dedupe.store(id, sequence, timestamp);
            last.extend_from_slice(id);
        }
    }

    /// Moves the last sequence past deleted messages that this replica may never have seen.
    pub(super) fn skip_to(&mut self, last: Sequence) {
        if last > self.index.last() {
            self.index.skip_to(last);
            self.last_message_id = None;
        }
    }

    /// The error for a message whose expected last message id does not match. A replica that never
    /// saw the last message trusts the leader's check.
    pub(super) fn wrong_last_message_id(&self, fields: &Fields<'_>) -> Option<ApiError> {
        let (expected, last) = (fields.expected_last_message_id?, self.last_message_id.as_ref()?);
        if *expected == last[..] {
            return None;
        }
        let last = String::from_utf8_lossy(last);
        Some(ApiError::STREAM_WRONG_LAST_MSG_ID.with(&[("id", &last)]))
    }

    /// Queues a change for the store.
    pub(super) fn put(&mut self, out: &mut Outbox, change: StoreChange, bytes: u64) {
        let mark = self.mark();
        self.store.change(out, change, mark, bytes);
        self.marked = true;
    }

    /// Advances the applied position without a store change.
    pub(super) fn moved(&mut self, applied: Applied) {
        self.marked = self.marked && self.applied == applied;
        self.applied = applied;
    }

    /// Brings the store's mark up to the applied position.
    pub(super) fn write_mark(&mut self, out: &mut Outbox) {
        if !self.marked {
            self.put(out, StoreChange::Mark, 0);
        }
    }
}
