//! Every bound of the core, in one place, each with its unit and what happens at it.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::ByteCount;

/// What a node takes at most. All sizes are checked before memory is taken.
///
/// The defaults are upstream's where it has such a bound.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// Bytes of one message from a peer; a larger one is refused and counted.
    pub peer_message: ByteCount,
    /// Bytes of entries in one append entry that a leader builds (upstream: 256 KiB); what does
    /// not fit goes into the next.
    pub append_entry_bytes: ByteCount,
    /// Entries in one append entry that a leader builds; what does not fit goes into the next.
    /// The wire cannot carry more than 65,535.
    pub append_entry_entries: u16,
    /// Append entries sent and not yet committed before a leader waits, gathering proposals
    /// into larger ones.
    pub append_entries_in_flight: usize,
    /// Bytes of proposals that wait in one group; what would go beyond them while others wait is
    /// refused with upstream's "insufficient resources" error. One message or batch may be larger. So much
    /// may wait besides for the sums of counters to be read.
    pub proposals_waiting: ByteCount,
    /// Bytes of recent log records that one group keeps in memory; older ones are loaded from
    /// disk when they are needed.
    pub log_cache: ByteCount,
    /// Bytes of log after which a stream takes a snapshot and compacts, and the machine of a plain
    /// group is told that a snapshot is wanted; never less than the last snapshot has. A stream waits until it is
    /// twice as much while followers are fed from the log.
    pub log_before_snapshot: ByteCount,
    /// Bytes of one load from the log or read from the store.
    pub load: ByteCount,
    /// Messages of one read from the store.
    pub read_messages: usize,
    /// Bytes handed to the store and not yet taken by it; at the bound applies wait.
    pub store_in_flight: ByteCount,
    /// Bytes of live append entries that a follower in a catchup keeps for its end; at the
    /// bound they are dropped and asked for again.
    pub follower_held: ByteCount,
    /// Bytes of records that a follower has taken and its disk has not written; at the bound it takes
    /// no more, and catches up once half of them are written. Its leader and the others go on. A leader
    /// whose own disk is that far behind the others takes up no more proposals. Never less than what
    /// [`log_catchup_in_flight`](Self::log_catchup_in_flight) allows, twice in bytes and once in records.
    pub follower_unwritten: ByteCount,
    /// Bytes in flight of the catchup of one follower's log (upstream: 2 MiB). Twice as many records as
    /// [`append_entries_in_flight`](Self::append_entries_in_flight) may be, however large they are: who
    /// is behind gets them faster than new ones are made.
    pub log_catchup_in_flight: ByteCount,
    /// Bytes in flight of all catchups of streams that a node serves (upstream: 64 MiB); at the
    /// bound they wait in turn. Three quarters of it at most are one peer's, so that one that is dead keeps no
    /// other waiting.
    pub stream_catchups_in_flight: ByteCount,
    /// Bytes in flight of one catchup of a stream.
    pub stream_catchup_bytes: ByteCount,
    /// Messages in flight of one catchup of a stream (upstream: 256 Ki).
    pub stream_catchup_messages: u64,
    /// Acks of one catchup of a stream that wait for the follower's disk; beyond it the server is told to stop,
    /// and asked again for the rest. Twice the messages that a nats-server has in flight, which each want one.
    /// Keep it above the servers' [`stream_catchup_messages`](Self::stream_catchup_messages): below that they
    /// are stopped again and again, and a catchup crawls.
    pub stream_catchup_acks: usize,
    /// Bytes of messages that a stream reads in its turn to compare them with the other replicas'; what
    /// is left waits for its next turn ([`Timers::comparison_turn`]).
    pub comparison: ByteCount,
    /// Bytes of one snapshot file that is in memory whole; a larger one is refused. Such a snapshot
    /// goes to a follower as one message, so it is also refused where it would not fit into
    /// [`peer_message`](Self::peer_message).
    pub snapshot: ByteCount,
    /// Bytes of a plain group's state that the core keeps in memory: a snapshot with more is written,
    /// read, sent and handed out in parts of this size.
    pub snapshot_part: ByteCount,
    /// Bytes of a snapshot in parts on their way to the disk. A machine that hands in more than these
    /// without waiting for [`CheckpointUpdate::Written`](crate::command::CheckpointUpdate::Written) has
    /// its checkpoint ended; a follower asks its leader for no more than these.
    pub snapshot_parts_in_flight: ByteCount,
    /// Bytes of one snapshot file that is never in memory whole; a larger one is refused. A follower
    /// of another kind than ours can be given one only if it fits into
    /// [`peer_message`](Self::peer_message).
    pub snapshot_file: ByteCount,
    /// Bytes of one published message, header and payload (upstream's `max_payload`: 1 MiB); a
    /// larger one is refused with upstream's error. With 65,663 more, for its subject and what is around it, it
    /// has to fit into [`peer_message`](Self::peer_message) and [`decompressed`](Self::decompressed).
    pub message: ByteCount,
    /// Bytes of one published header.
    pub header: ByteCount,
    /// Bytes of the messages that all streams of one account have on a node; a publish beyond is refused with
    /// upstream's error of an account that has used up what it has.
    pub account_bytes: ByteCount,
    /// Bytes of the messages that all streams have on a node. A leader there refuses publishes at the bound, with
    /// upstream's "insufficient resources" error. A follower pauses a catchup, or a repair that adds messages, until
    /// there is space.
    pub stored_bytes: ByteCount,
    /// Message ids kept for deduplication in one stream; the oldest is forgotten.
    pub dedupe_ids: usize,
    /// Publishes of one stream that wait for their commit; at the bound the next is refused.
    pub publishes_in_flight: usize,
    /// Questions about one stream that wait for their answer; further ones are not answered.
    pub info_requests: usize,
    /// Batches of one stream that are not committed yet (upstream: 50); at the bound the next is
    /// refused as incomplete.
    pub batches: usize,
    /// Such batches of all streams that a node leads (upstream: 1,000); at the bound likewise.
    pub node_batches: usize,
    /// Messages of one batch (upstream: 1,000); a larger one is refused.
    pub batch_messages: usize,
    /// Bytes of one batch, subjects and headers included; a larger one is refused.
    pub batch_bytes: ByteCount,
    /// How long a batch may take from its first message to its last (upstream: 10 s); then it is
    /// given up.
    pub batch_time: Duration,
    /// Members of one group; a peer state that names more is refused.
    pub members: usize,
    /// Clients that wait for a change of one group's members; at the bound the next is refused with
    /// upstream's "insufficient resources" error.
    pub changes_waiting: usize,
    /// Wishes of clients that wait for their commit in the meta group; at the bound the next is
    /// refused with upstream's "insufficient resources" error. Likewise the streams and consumers of
    /// which clients wait to be told.
    pub meta_requests: usize,
    /// Steps of one consumer that wait for their commit; at the bound the next is refused with
    /// upstream's "insufficient resources" error.
    pub consumer_steps: usize,
    /// Messages of one consumer that wait for their acknowledgement, whatever its configuration
    /// allows; at the bound the next delivery is refused likewise.
    pub consumer_pending: usize,
    /// Bytes that compressed input may unpack to; more is refused. Decoding a snapshot of the meta group takes up
    /// to 32 times as much memory, for lists of very small elements. Clients who want more assigned than 15 of 16 parts
    /// of this in such a snapshot are refused with upstream's "insufficient resources" error.
    pub decompressed: ByteCount,
    /// Bytes of one JSON document from a peer; a longer one is refused. Decoding one takes up to 64
    /// times as much memory, for lists of very small elements.
    pub json: ByteCount,
    /// Nesting of one JSON document from a peer.
    pub json_depth: usize,
    /// Deleted sequences in the JSON by which servers before 2.10 are told a stream's state; with more of them that is
    /// neither read nor made. The binary state may name any number, as it is bounded by its bytes.
    pub deleted: u64,
    /// The defect that is planted, for tests of the tests.
    #[cfg(feature = "canaries")]
    #[serde(skip)]
    pub canary: Option<crate::canary::Canary>,
}

impl Default for Limits {
    fn default() -> Self {
        const KIB: u64 = 1024;
        const MIB: u64 = 1024 * KIB;
        Self {
            peer_message: ByteCount::new(64 * MIB),
            append_entry_bytes: ByteCount::new(256 * KIB),
            append_entry_entries: 1024,
            append_entries_in_flight: 4,
            proposals_waiting: ByteCount::new(64 * MIB),
            log_cache: ByteCount::new(16 * MIB),
            log_before_snapshot: ByteCount::new(64 * MIB),
            load: ByteCount::new(MIB),
            read_messages: 4096,
            store_in_flight: ByteCount::new(16 * MIB),
            follower_held: ByteCount::new(8 * MIB),
            follower_unwritten: ByteCount::new(16 * MIB),
            log_catchup_in_flight: ByteCount::new(2 * MIB),
            stream_catchups_in_flight: ByteCount::new(64 * MIB),
            stream_catchup_bytes: ByteCount::new(16 * MIB),
            stream_catchup_messages: 256 * KIB,
            stream_catchup_acks: 512 * 1024,
            comparison: ByteCount::new(MIB),
            snapshot: ByteCount::new(64 * MIB),
            snapshot_part: ByteCount::new(MIB),
            snapshot_parts_in_flight: ByteCount::new(4 * MIB),
            snapshot_file: ByteCount::new(MIB * MIB),
            message: ByteCount::new(MIB),
            header: ByteCount::new(64 * KIB - 1),
            account_bytes: ByteCount::new(i64::MAX.unsigned_abs()),
            stored_bytes: ByteCount::new(i64::MAX.unsigned_abs()),
            dedupe_ids: 4_000_000,
            publishes_in_flight: 100_000,
            info_requests: 1024,
            batches: 50,
            node_batches: 1000,
            batch_messages: 1000,
            batch_bytes: ByteCount::new(64 * MIB),
            batch_time: Duration::from_secs(10),
            members: 64,
            changes_waiting: 64,
            meta_requests: 10_000,
            consumer_steps: 100_000,
            consumer_pending: 1_000_000,
            decompressed: ByteCount::new(64 * MIB),
            json: ByteCount::new(8 * MIB),
            json_depth: 64,
            deleted: 64_000_000,
            #[cfg(feature = "canaries")]
            canary: None,
        }
    }
}

impl Limits {
    /// Records that a catchup of a log may have in flight, however large they are.
    pub(crate) const fn log_catchup_records(&self) -> u64 {
        (self.append_entries_in_flight as u64).saturating_mul(2)
    }

    /// Whether this bug is enabled.
    #[cfg(feature = "canaries")]
    pub(crate) fn planted(&self, canary: crate::canary::Canary) -> bool {
        self.canary == Some(canary)
    }

    /// Always false without the feature `canaries`.
    #[cfg(not(feature = "canaries"))]
    pub(crate) const fn planted(&self, _: crate::canary::Canary) -> bool {
        false
    }
}

/// The intervals of one node's groups. The defaults are upstream's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Timers {
    /// The shortest silence of a leader after which a follower becomes a candidate.
    pub election_min: Duration,
    /// The longest such silence; each wait is drawn between the two.
    pub election_max: Duration,
    /// How often an idle leader is heard.
    pub heartbeat: Duration,
    /// How long a leader that hears no quorum goes on.
    pub lost_quorum: Duration,
    /// How long a follower in a catchup of its log waits for the next message. Each further time in vain it
    /// waits twice as long, up to three quarters of [`lost_quorum`](Self::lost_quorum): its leader hears
    /// nothing else of it.
    pub log_catchup_stall: Duration,
    /// How long a stream's catchup waits for its first message.
    pub catchup_start: Duration,
    /// How long a stream's catchup bears silence, on either side.
    pub catchup_silence: Duration,
    /// How long a stream's catchup rests before it asks again, and waits for the first message of a
    /// member that has just begun to lead.
    pub catchup_retry: Duration,
    /// How long a leader rests after it has compared its stream with the other replicas; it does so
    /// again only if the stream has changed. Zero if streams are not to be compared.
    pub comparison_rest: Duration,
    /// How long after one stream of the node the next one may read to be compared, or the same one go
    /// on: [`Limits::comparison`] bytes in this time are the most that it costs.
    pub comparison_turn: Duration,
}

/// How often the wait for the answer to a catchup of a log is doubled at most.
const MAX_STALL_DOUBLINGS: u32 = 4;

impl Timers {
    /// How long a follower whose catchup stalled so often in a row waits for the answer: it may be large, and still
    /// on its way to where nobody listens any more.
    pub(crate) fn log_catchup_timeout(&self, stalls: u32) -> Duration {
        let doubled =
            self.log_catchup_stall * (1 << stalls.saturating_sub(1).min(MAX_STALL_DOUBLINGS));
        doubled.min(self.lost_quorum / 4 * 3).max(self.log_catchup_stall)
    }
}

impl Default for Timers {
    fn default() -> Self {
        Self {
            election_min: Duration::from_secs(4),
            election_max: Duration::from_secs(9),
            heartbeat: Duration::from_secs(1),
            lost_quorum: Duration::from_secs(10),
            log_catchup_stall: Duration::from_secs(2),
            catchup_start: Duration::from_secs(5),
            catchup_silence: Duration::from_secs(30),
            catchup_retry: Duration::from_secs(2),
            comparison_rest: Duration::from_secs(600),
            comparison_turn: Duration::from_secs(1),
        }
    }
}
