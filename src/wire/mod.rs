//! Bytes to types and back, one format a file, with no state.
//!
//! Decoding slices the [`Bytes`](bytes::Bytes) it is given: fields share its memory, and nothing
//! is copied or taken but where a format says so. (The first slice of bytes that nobody shares
//! yet takes the count of their owners, once.) Encoding appends to the caller's buffer, after
//! telling its exact size.
//!
//! The rooms, and their files:
//!
//! * groups: `append_entry`, `append_response`, `vote`, `named_peer`, `peer_state`, `term_and_vote`, `raft_snapshot` (in one
//!   piece, or by `raft_snapshot_parts`), `snapshot_request`
//! * streams: `op` says what an entry is and `entry` reads it; `stream_message`, `batch_message`, `purge`, `message_delete`,
//!   `delete_range`; `stream_state` with `sequence_set` and `source_states`, before that `legacy_stream_state`;
//!   `sync_request` and `catchup_note`
//! * consumers: `consumer_ops`, `consumer_state`, `consumer_state_binary`, `initial_state`
//! * the meta group: `assignment` with `raft_group` and `client_info`, `meta_op`, `meta_snapshot`, `assignment_report`,
//!   `account_usage`; `api_level` says what we understand
//! * what clients are told: `api_error`, `api_list`, `publish_ack`, `stream_config`, `stream_info`, `consumer_config`,
//!   `consumer_info`, `cluster_info`
//! * what only nodes of this kind say: `catchup_state`, `comparison`, `configure_stream`, `snapshot_transfer`, in an `envelope`
//! * tools: `buffer`, `reader`, `varint`, `go_json`, `go_shapes`, `go_time`, `newer_fields`, `peer_text`, `s2`,
//!   `s2_stream`, `error`

mod account_usage;
mod api_error;
mod api_error_table;
pub mod api_level;
mod api_list;
mod append_entry;
mod append_response;
mod assignment;
mod assignment_report;
mod batch_message;
mod buffer;
mod catchup_note;
mod catchup_state;
mod client_info;
mod cluster_info;
mod comparison;
mod configure_stream;
mod consumer_config;
mod consumer_info;
mod consumer_ops;
mod consumer_state;
mod consumer_state_binary;
mod delete_range;
mod entry;
mod envelope;
mod error;
pub(crate) mod go_json;
mod go_shapes;
mod go_time;
mod initial_state;
mod legacy_stream_state;
mod message_delete;
mod meta_op;
mod meta_snapshot;
mod named_peer;
mod newer_fields;
mod op;
mod peer_state;
pub(crate) mod peer_text;
mod publish_ack;
mod purge;
mod raft_group;
mod raft_snapshot;
mod raft_snapshot_parts;
mod range_digest;
mod reader;
pub mod s2;
pub mod s2_stream;
mod sequence_set;
mod snapshot_request;
mod snapshot_transfer;
mod source_states;
mod stream_config;
mod stream_info;
mod stream_message;
mod stream_state;
mod sync_request;
mod term_and_vote;
mod varint;
mod vote;

pub use account_usage::{AccountUsage, TierUsage};
pub use api_error::{ApiError, ApiResponse, ResponseType};
pub use api_level::{API_LEVEL, Unsupported};
pub use api_list::{ConsumerList, StreamList, Untold};
pub use append_entry::{AppendEntry, AppendEntryBuilder, Entries, EntriesIter, Entry, EntryKind};
pub use append_response::AppendResponse;
pub(crate) use assignment::group_in;
pub use assignment::{ConsumerAssignment, ConsumerChange, StreamAssignment, StreamChange};
pub use assignment_report::AssignmentReport;
pub use batch_message::{BatchMessage, BatchMessageView};
pub use buffer::Buffer;
pub use catchup_note::CatchupNote;
pub use catchup_state::CatchupState;
pub use client_info::ClientInfo;
pub use cluster_info::{ClusterInfo, PeerInfo, StreamAlternate};
pub use comparison::{Comparison, ComparisonSays};
pub use configure_stream::ConfigureStream;
pub use consumer_config::{AckPolicy, ConsumerConfig, DeliverPolicy, PriorityPolicy, ReplayPolicy};
pub use consumer_info::{
    ConsumerInfo, ConsumerInfoResponse, ConsumerPauseResponse, PriorityGroupState, SequenceActivity,
};
pub use consumer_ops::ConsumerOp;
pub use consumer_state::{ConsumerState, Pending, SequencePair};
pub use delete_range::DeleteRange;
pub use entry::StreamOp;
pub use error::{Fault, WireError};
pub(crate) use go_json::{null_as_default, read_json, read_json_beside};
pub use go_time::{BadTime, GoTime};
pub use initial_state::InitialState;
pub use legacy_stream_state::LegacyStreamState;
pub use message_delete::MessageDelete;
pub use meta_op::MetaOp;
pub use meta_snapshot::{MetaSnapshot, MetaStream};
pub use named_peer::NamedPeer;
pub use newer_fields::NewerFields;
pub use op::Op;
pub use peer_state::{DomainState, PeerState};
pub use publish_ack::{PublishAck, PublishAckResponse, PublishAckTemplate};
pub use purge::{PurgeRequest, StreamPurge};
pub use raft_group::{LetGo, RaftGroup};
pub use raft_snapshot::RaftSnapshot;
pub use raft_snapshot_parts::{SnapshotHash, SnapshotHead, SnapshotReader, SnapshotSeal};
pub use range_digest::RangeDigest;
pub use sequence_set::{Iter as SequenceSetIter, Runs as SequenceSetRuns, SequenceSet};
pub use snapshot_request::SnapshotRequest;
pub use snapshot_transfer::{SnapshotId, SnapshotTransfer, TransferSays};
pub use source_states::{SourceState, SourceStates};
pub(crate) use stream_config::LONGEST_NAME;
pub use stream_config::{
    DiscardPolicy, ExternalStream, PersistMode, Placement, Republish, RetentionPolicy, StorageType,
    StoreCompression, StreamConfig, StreamConsumerLimits, StreamSource, SubjectTransform,
};
pub use stream_info::{
    LostMessages, Page, StreamInfo, StreamInfoResponse, StreamInfoState, StreamSourceInfo,
};
pub use stream_message::{StreamMessage, StreamMessageView};
pub use stream_state::{
    DeleteBlock, DeleteBlocks, DeleteBlocksBuilder, DeleteBlocksIter, StreamState,
};
pub use sync_request::SyncRequest;
pub use term_and_vote::TermAndVote;
pub use vote::{VoteRequest, VoteResponse};
