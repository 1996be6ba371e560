//! A node's configurable limits and timers, each with its unit and the effect of reaching it.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::ByteCount;

/// A node's limits on sizes and counts. Sizes are checked before memory is allocated.
///
/// The defaults are nats-server's, where it has the same limit. Quoted errors are nats-server's API
/// errors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// Maximum bytes of one message from a peer. A larger one is dropped and reported.
    pub peer_message: ByteCount,
    /// Maximum bytes of entries in one append entry that a leader builds (nats-server uses 256
    /// KiB). The rest goes into the next one.
    pub append_entry_bytes: ByteCount,
    /// Maximum entries in one append entry that a leader builds. The rest goes into the next one.
    /// The wire format allows at most 65,535.
    pub append_entry_entries: u16,
    /// Maximum uncommitted append entries. At the limit, the leader waits and batches proposals
    /// into larger ones. It sends full ones within a
    /// window of up to half of [`follower_unwritten`](Self::follower_unwritten).
    pub append_entries_in_flight: usize,
    /// Maximum bytes of queued proposals per group. A proposal that would exceed it is rejected
    /// with "insufficient resources", unless the queue is empty, so a single message or batch may
    /// be larger. The same amount again may be waiting for counter values to be read.
    pub proposals_waiting: ByteCount,
    /// Maximum bytes of recent log records that a group keeps in memory. Older ones are loaded from
    /// disk on demand.
    pub log_cache: ByteCount,
    /// Bytes of log after which a group takes a snapshot and compacts its log, or a plain group
    /// asks its state machine for a snapshot. The threshold is never less than the size of the last
    /// snapshot, and doubles while followers are catching up from the log.
    pub log_before_snapshot: ByteCount,
    /// Maximum bytes of one load from the log or read from the store.
    pub load: ByteCount,
    /// Maximum messages in one read from the store.
    pub read_messages: usize,
    /// Maximum bytes of store writes that have not completed. At the limit, applying pauses.
    pub store_in_flight: ByteCount,
    /// Maximum bytes of live append entries that a follower buffers until its catchup ends. At the
    /// limit, it drops them and requests them again.
    pub follower_held: ByteCount,
    /// Maximum bytes of records that a follower has accepted but not yet written. At the limit, it
    /// accepts no more, and catches up once half of them are written; the rest of the group
    /// continues. A leader whose own disk lags the others by this much stops taking proposals.
    ///
    /// The effective limit is at least twice the bytes, and at least the number of records, that
    /// [`log_catchup_in_flight`](Self::log_catchup_in_flight) allows.
    pub follower_unwritten: ByteCount,
    /// Maximum bytes in flight for one follower's log catchup (nats-server uses 2 MiB). Up to twice
    /// [`append_entries_in_flight`](Self::append_entries_in_flight) records may be in flight
    /// regardless of their size, so that a lagging follower receives records faster than the leader
    /// creates them.
    pub log_catchup_in_flight: ByteCount,
    /// Maximum bytes in flight for all stream catchups that a node serves (nats-server uses 64
    /// MiB). At the limit, catchups take turns. One peer may use at most three quarters, so that a
    /// dead peer does not block the others.
    pub stream_catchups_in_flight: ByteCount,
    /// Maximum bytes in flight for one stream catchup.
    pub stream_catchup_bytes: ByteCount,
    /// Maximum messages in flight for one stream catchup (nats-server uses 256 Ki).
    pub stream_catchup_messages: u64,
    /// Maximum acks of one stream catchup that may be waiting for the follower's disk. Beyond it,
    /// the follower stops the catchup and requests the rest again.
    ///
    /// The default is twice the messages that nats-server keeps in flight, each of which needs an
    /// ack. Keep it above the peers' [`stream_catchup_messages`](Self::stream_catchup_messages), or
    /// catchups restart repeatedly and become very slow.
    pub stream_catchup_acks: usize,
    /// Maximum message bytes that a stream reads in one time slot of a scrub, which compares its
    /// replicas. The rest waits for the next slot ([`Timers::comparison_turn`]).
    pub comparison: ByteCount,
    /// Maximum bytes of a snapshot file that is held in memory in one piece. A larger one is
    /// rejected. Such a snapshot is sent as one message, so it must also fit into
    /// [`peer_message`](Self::peer_message).
    pub snapshot: ByteCount,
    /// Bytes per snapshot chunk. A plain group's snapshot that is larger is written, read, sent and
    /// dispatched in chunks of this size. A follower on a slow link asks for smaller ones.
    pub snapshot_part: ByteCount,
    /// Maximum bytes of snapshot chunks waiting for the disk. If a state machine exceeds it by not
    /// waiting for [`CheckpointUpdate::Written`](crate::command::CheckpointUpdate::Written), its
    /// checkpoint is ended. A follower requests no more than this from its leader at a time.
    pub snapshot_parts_in_flight: ByteCount,
    /// Maximum bytes of a chunked snapshot file. A larger one is rejected. A follower that is not a
    /// jetwake node can receive one only if it fits into [`peer_message`](Self::peer_message).
    pub snapshot_file: ByteCount,
    /// Maximum bytes of a published message's header and payload (nats-server's `max_payload`, 1
    /// MiB). A larger one is rejected with nats-server's error. This limit plus 65,663 bytes, for
    /// the subject and framing, must not exceed [`peer_message`](Self::peer_message) or
    /// [`decompressed`](Self::decompressed).
    pub message: ByteCount,
    /// Maximum bytes of a published message's header.
    pub header: ByteCount,
    /// Maximum message bytes in all of one account's streams on a node. A publish beyond it is
    /// rejected with nats-server's error for exhausted account resources.
    pub account_bytes: ByteCount,
    /// Maximum message bytes in all streams on a node. At the limit, a leader rejects publishes
    /// with "insufficient resources". A follower pauses a catchup, or a repair that adds messages,
    /// until there is space.
    pub stored_bytes: ByteCount,
    /// Maximum message ids that a stream keeps for deduplication. At the limit, its leader refuses
    /// publishes with new ones. By default only the memory budget limits them, up to 100,000,000.
    pub dedupe_ids: usize,
    /// Maximum uncommitted publishes per stream. Further ones are rejected.
    pub publishes_in_flight: usize,
    /// Maximum pending info requests per stream. Further ones get no response.
    pub info_requests: usize,
    /// Maximum open atomic batches per stream (nats-server uses 50). Further ones are rejected as
    /// incomplete.
    pub batches: usize,
    /// Maximum open atomic batches in all streams that a node leads (nats-server uses 1,000).
    /// Further ones are rejected as incomplete.
    pub node_batches: usize,
    /// Maximum messages in an atomic batch (nats-server uses 1,000). A larger batch is rejected.
    pub batch_messages: usize,
    /// Maximum bytes of an atomic batch, including subjects and headers. A larger batch is
    /// rejected.
    pub batch_bytes: ByteCount,
    /// Maximum time from the first to the last message of an atomic batch (nats-server uses 10 s).
    /// After that, the batch is abandoned.
    pub batch_time: Duration,
    /// Maximum members per group. A peer state that names more is rejected.
    pub members: usize,
    /// Maximum pending membership requests per group. Further ones are rejected with "insufficient
    /// resources".
    pub changes_waiting: usize,
    /// Maximum uncommitted API requests in the meta group, and separately, maximum streams and
    /// consumers whose info clients are waiting for. Further requests are rejected with
    /// "insufficient resources".
    pub meta_requests: usize,
    /// Maximum uncommitted actions per consumer. Further ones are rejected with "insufficient
    /// resources".
    pub consumer_steps: usize,
    /// Maximum unacknowledged messages per consumer, regardless of its configuration. Further
    /// deliveries are rejected with "insufficient resources".
    pub consumer_pending: usize,
    /// Maximum decompressed bytes of compressed input. Larger input is rejected.
    ///
    /// Decoding a meta snapshot may allocate up to 32 times its size, for lists of very small
    /// elements. A request that would grow the meta snapshot beyond 15/16 of this limit is rejected
    /// with "insufficient resources".
    pub decompressed: ByteCount,
    /// Maximum bytes of a JSON document from a peer. A larger one is rejected. Decoding may
    /// allocate up to 64 times its size, for lists of very small elements.
    pub json: ByteCount,
    /// Maximum nesting depth of a JSON document from a peer.
    pub json_depth: usize,
    /// Maximum deleted sequences in the JSON stream state that nats-server uses before 2.10. A
    /// state with more is neither decoded nor encoded. The binary state is limited only by its
    /// size.
    pub deleted: u64,
    /// The bug to inject, to check that the simulator finds it.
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
            dedupe_ids: isize::MAX.unsigned_abs(),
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
    /// The number of records that a log catchup may have in flight regardless of their size.
    pub(crate) const fn log_catchup_records(&self) -> u64 {
        (self.append_entries_in_flight as u64).saturating_mul(2)
    }

    /// Whether this bug is enabled.
    #[cfg(feature = "canaries")]
    pub(crate) fn planted(&self, canary: crate::canary::Canary) -> bool {
        self.canary == Some(canary)
    }
}

/// The timeouts and intervals of a node's groups. The defaults are nats-server's, where it has the
/// same timer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Timers {
    /// Minimum election timeout: the time without contact from a leader after which a follower
    /// becomes a candidate.
    pub election_min: Duration,
    /// Maximum election timeout. Each timeout is drawn at random between the minimum and this.
    pub election_max: Duration,
    /// The interval between an idle leader's heartbeats.
    pub heartbeat: Duration,
    /// The time after which a leader without contact to a quorum steps down.
    pub lost_quorum: Duration,
    /// The time that a follower waits for the next message of a log catchup. It doubles with each
    /// consecutive stall, up to three quarters of [`lost_quorum`](Self::lost_quorum), because the
    /// repeated request is the follower's only contact with its leader. A follower whose leader
    /// measures the link waits that longest time from the start.
    pub log_catchup_stall: Duration,
    /// The time that a stream catchup waits for its first message, or for the server's first poll.
    pub catchup_start: Duration,
    /// The inactivity timeout of a stream catchup, on both sides.
    pub catchup_silence: Duration,
    /// The delay before a stream catchup is retried. Also the time that it waits for the first
    /// message from a newly elected leader.
    pub catchup_retry: Duration,
    /// The pause after a leader has scrubbed its stream, that is, compared it with the other
    /// replicas. It scrubs again only if the stream has changed. Zero disables scrubbing.
    pub comparison_rest: Duration,
    /// The length of a scrub time slot. A node's streams take turns, one per slot, so scrubbing
    /// reads at most [`Limits::comparison`] bytes in this time.
    pub comparison_turn: Duration,
}

/// Maximum number of times that the log catchup timeout doubles.
const MAX_STALL_DOUBLINGS: u32 = 4;

impl Timers {
    /// The silence that the `jetwake` program passes with
    /// [`Setup::silence`](crate::Setup::silence): three eighths of `election_min`, and at
    /// least 1.5 s, so that a busy machine's scheduling delays cause no election.
    pub fn peer_silence(&self) -> Duration {
        (self.election_min / 8 * 3).max(Duration::from_millis(1500))
    }

    /// The time that a follower waits for a catchup response after this many consecutive stalls. It
    /// backs off because a large response may still be in transit when the follower abandons its
    /// inbox.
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
