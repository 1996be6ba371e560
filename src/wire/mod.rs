//! Stateless encoders and decoders for everything that JetStream's replication sends or stores.
//!
//! Decoders slice the [`Bytes`](bytes::Bytes) that they are given. Fields share its memory, and
//! nothing is copied or allocated unless the format's documentation states otherwise. (The first
//! slice of unshared `Bytes` allocates its reference count, once.) Encoders append to the caller's
//! [`Buffer`], and `encoded_len` returns the exact size in advance. Failures are [`WireError`]s.
//!
//! # Formats
//!
//! Each heading is a directory of `src/wire/`, with one format per file. The data of a normal log
//! entry starts with an [`Op`] byte, which selects a stream, consumer or meta format.
//!
//! ## Raft (`raft`)
//!
//! * Replication: [`AppendEntry`], [`AppendResponse`], [`SnapshotRequest`]
//! * Elections: [`VoteRequest`], [`VoteResponse`]
//! * Membership: [`PeerState`], [`NamedPeer`]
//! * Files: [`TermAndVote`], [`RaftSnapshot`] (or [`SnapshotReader`] to read one in parts)
//!
//! ## Streams (`stream`)
//!
//! * Log entries: [`StreamOp`] decodes any of [`StreamMessage`], [`BatchMessage`], [`StreamPurge`],
//!   [`MessageDelete`] and [`DeleteRange`]
//! * Snapshots: [`StreamState`] with [`SequenceSet`] and [`SourceStates`]; [`LegacyStreamState`]
//!   before nats-server 2.10
//! * Catchup: [`SyncRequest`], [`CatchupNote`]
//!
//! ## Consumers (`consumer`)
//!
//! * Log entries: [`ConsumerOp`]
//! * State: [`ConsumerState`], and [`InitialState`] in an assignment
//! * From clients: [`PullRequest`], and an [`Ack`] to an [`AckSubject`]
//!
//! ## Meta group (`meta`)
//!
//! * Log entries: [`MetaOp`] decodes a [`StreamAssignment`] or [`ConsumerAssignment`], which
//!   contain a [`RaftGroup`] and a [`ClientInfo`]
//! * Snapshots: [`MetaSnapshot`]
//! * Reports from servers: [`AssignmentReport`], [`AccountUsage`]
//! * Supported configurations: [`api_level`]
//!
//! ## JetStream API (`api`)
//!
//! * Configurations: [`StreamConfig`], [`ConsumerConfig`]
//! * Responses: [`PublishAckResponse`], [`StreamInfoResponse`], [`ConsumerInfoResponse`],
//!   [`StreamList`], [`ConsumerList`], [`ApiResponse`]
//! * Parts of responses: [`ApiError`], [`ClusterInfo`]
//!
//! ## Backups (`backup`)
//!
//! * A stream's archive: [`BackupReader`], [`BackupWriter`]
//!
//! ## jetwake extensions (`ext`)
//!
//! nats-server does not have these formats.
//!
//! * Snapshot transfer in parts: [`SnapshotTransfer`]
//! * The final state of a stream catchup: [`CatchupState`]
//! * Configuration changes in a stream's log: [`ConfigureStream`]
//! * Consistency checks between replicas: [`Comparison`], [`RangeDigest`]
//! * Private to the nodes, and hidden here: `RecordRequest`, and the messages of `control` and `resend`
//!
//! ## Building blocks (`codec`)
//!
//! * Compression: [`s2`] blocks and [`s2_stream`]s
//! * Go-compatible JSON: [`GoTime`], [`NewerFields`]

mod api;
mod backup;
mod codec;
mod consumer;
mod error;
pub(crate) mod ext;
pub(crate) mod file_store;
mod meta;
mod op;
mod raft;
mod stream;

pub use api::cluster_info::{ClusterInfo, PeerInfo, StreamAlternate};
pub use api::consumer_config::{
    AckPolicy, ConsumerConfig, DeliverPolicy, PriorityPolicy, ReplayPolicy,
};
pub use api::consumer_info::{
    ConsumerInfo, ConsumerInfoResponse, ConsumerPauseResponse, PriorityGroupState, SequenceActivity,
};
pub use api::error::{ApiError, ApiResponse, ResponseType};
pub use api::list::{ConsumerList, StreamList, Untold};
pub(crate) use api::newer_config::SourceConsumer;
pub use api::publish_ack::{PublishAck, PublishAckResponse, PublishAckTemplate};
pub(crate) use api::stream_config::MAX_NAME_LEN;
pub use api::stream_config::{
    DiscardPolicy, ExternalStream, PersistMode, Placement, Republish, RetentionPolicy, StorageType,
    StoreCompression, StreamConfig, StreamConsumerLimits, StreamSource, SubjectTransform,
};
pub use api::stream_info::{
    LostMessages, Page, StreamInfo, StreamInfoResponse, StreamInfoState, StreamSourceInfo,
};
pub use backup::reader::{BackupEntry, BackupError, BackupReader};
pub use backup::writer::BackupWriter;
pub use codec::buffer::Buffer;
use codec::buffer::encoded;
pub(crate) use codec::go_json::{null_as_default, read_json, read_json_allowing};
pub use codec::go_time::{BadTime, GoTime};
pub use codec::newer_fields::NewerFields;
pub(crate) use codec::{go_json, peer_text};
pub use codec::{s2, s2_stream};
pub use consumer::ack::{Ack, AckSubject};
pub(crate) use consumer::extensions::{KeyOrder, LEVEL as EXTENSIONS_LEVEL};
pub use consumer::initial_state::InitialState;
pub use consumer::ops::ConsumerOp;
pub use consumer::pull::PullRequest;
pub use consumer::state::{ConsumerState, Pending, SequencePair};
pub use error::{Fault, WireError};
pub use ext::catchup_state::CatchupState;
pub use ext::comparison::{Comparison, ComparisonMessage};
pub use ext::configure_stream::ConfigureStream;
pub(crate) use ext::control;
pub(crate) use ext::elections::{Election, Elections};
pub(crate) use ext::message_ids::{ID_BYTES, KnownId, MAX_IDS, MessageIds};
pub use ext::range_digest::RangeDigest;
pub(crate) use ext::record_request::RecordRequest;
pub(crate) use ext::resend;
pub(crate) use ext::schedule_state::ScheduleState;
pub use ext::snapshot_transfer::{SnapshotId, SnapshotTransfer, TransferMessage};
pub use ext::summary::summarize;
pub(crate) use ext::summary::{Summarized, SummaryReader};
pub use meta::account_usage::{AccountUsage, TierUsage};
pub use meta::api_level;
pub use meta::api_level::{API_LEVEL, Unsupported};
pub(crate) use meta::assignment::group_in;
pub use meta::assignment::{ConsumerAssignment, ConsumerChange, StreamAssignment, StreamChange};
pub use meta::assignment_report::AssignmentReport;
pub use meta::client_info::ClientInfo;
pub use meta::entry::MetaOp;
pub use meta::raft_group::{LetGo, RaftGroup};
pub(crate) use meta::snapshot::MetaSnapshotWriter;
pub use meta::snapshot::{MetaSnapshot, MetaStream};
pub use op::Op;
pub use raft::append_entry::{
    AppendEntry, AppendEntryBuilder, Entries, EntriesIter, Entry, EntryKind,
};
pub(crate) use raft::append_entry::{entry_of_kind, has_normal_entry};
pub use raft::append_response::AppendResponse;
pub use raft::named_peer::NamedPeer;
pub use raft::peer_state::{DomainState, PeerState};
pub use raft::snapshot::RaftSnapshot;
pub use raft::snapshot_parts::{SnapshotHash, SnapshotHead, SnapshotReader, SnapshotSeal};
pub use raft::snapshot_request::SnapshotRequest;
pub use raft::term_and_vote::TermAndVote;
pub use raft::vote::{VoteRequest, VoteResponse};
pub use stream::batch_message::{BatchMessage, BatchMessageView};
pub use stream::catchup_note::CatchupNote;
pub use stream::delete_range::DeleteRange;
pub use stream::entry::StreamOp;
pub use stream::legacy_state::LegacyStreamState;
pub use stream::message::{StreamMessage, StreamMessageView};
pub use stream::message_delete::MessageDelete;
pub use stream::purge::{PurgeRequest, StreamPurge};
pub use stream::sequence_set::{Iter as SequenceSetIter, Runs as SequenceSetRuns, SequenceSet};
pub use stream::source_states::{SourceState, SourceStates};
pub use stream::state::{
    DeleteBlock, DeleteBlocks, DeleteBlocksBuilder, DeleteBlocksIter, StreamState,
};
pub use stream::sync_request::SyncRequest;
