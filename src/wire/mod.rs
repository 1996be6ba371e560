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

mod api;
mod codec;
mod consumer;
mod error;
mod ext;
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
pub use api::publish_ack::{PublishAck, PublishAckResponse, PublishAckTemplate};
pub(crate) use api::stream_config::LONGEST_NAME;
pub use api::stream_config::{
    DiscardPolicy, ExternalStream, PersistMode, Placement, Republish, RetentionPolicy, StorageType,
    StoreCompression, StreamConfig, StreamConsumerLimits, StreamSource, SubjectTransform,
};
pub use api::stream_info::{
    LostMessages, Page, StreamInfo, StreamInfoResponse, StreamInfoState, StreamSourceInfo,
};
pub use codec::buffer::Buffer;
pub(crate) use codec::go_json::{null_as_default, read_json, read_json_beside};
pub use codec::go_time::{BadTime, GoTime};
pub use codec::newer_fields::NewerFields;
pub(crate) use codec::{go_json, peer_text};
pub use codec::{s2, s2_stream};
pub use consumer::initial_state::InitialState;
pub use consumer::ops::ConsumerOp;
pub use consumer::state::{ConsumerState, Pending, SequencePair};
pub use error::{Fault, WireError};
pub use ext::catchup_state::CatchupState;
#[doc(hidden)]
pub use ext::comparison::ComparisonMessage as ComparisonSays;
pub use ext::comparison::{Comparison, ComparisonMessage};
pub use ext::configure_stream::ConfigureStream;
pub use ext::range_digest::RangeDigest;
#[doc(hidden)]
pub use ext::snapshot_transfer::TransferMessage as TransferSays;
pub use ext::snapshot_transfer::{SnapshotId, SnapshotTransfer, TransferMessage};
pub use meta::account_usage::{AccountUsage, TierUsage};
pub use meta::api_level;
pub use meta::api_level::{API_LEVEL, Unsupported};
pub(crate) use meta::assignment::group_in;
pub use meta::assignment::{ConsumerAssignment, ConsumerChange, StreamAssignment, StreamChange};
pub use meta::assignment_report::AssignmentReport;
pub use meta::client_info::ClientInfo;
pub use meta::entry::MetaOp;
pub use meta::raft_group::{LetGo, RaftGroup};
pub use meta::snapshot::{MetaSnapshot, MetaStream};
pub use op::Op;
pub use raft::append_entry::{
    AppendEntry, AppendEntryBuilder, Entries, EntriesIter, Entry, EntryKind,
};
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
