//! Every format behind one signature: bytes in, the same message's bytes out.
#![allow(dead_code, reason = "each test takes what it needs")]

use bytes::{Bytes, BytesMut};
use jetwake::ids::GroupName;
use jetwake::limits::Limits;
use jetwake::wire::{
    AccountUsage, ApiError, ApiResponse, AppendEntry, AppendResponse, AssignmentReport,
    BatchMessage, CatchupNote, CatchupState, ClusterInfo, Comparison, ConfigureStream,
    ConsumerAssignment, ConsumerChange, ConsumerConfig, ConsumerInfo, ConsumerInfoResponse,
    ConsumerOp, ConsumerState, DeleteRange, GoTime, LegacyStreamState, MessageDelete, MetaOp,
    MetaSnapshot, NamedPeer, PeerState, PublishAckResponse, RaftSnapshot, ResponseType,
    SequenceSet, SnapshotReader, SnapshotRequest, SnapshotTransfer, StreamAlternate,
    StreamAssignment, StreamChange, StreamConfig, StreamInfo, StreamInfoResponse, StreamMessage,
    StreamOp, StreamPurge, StreamState, SyncRequest, TermAndVote, TierUsage, VoteRequest,
    VoteResponse, WireError, s2, s2_stream,
};

use crate::golden::Vector;

/// Decodes, and encodes what came out.
pub(crate) type Again = fn(&Bytes, &Limits) -> Result<Bytes, WireError>;

/// A format and how it goes both ways.
pub(crate) struct Format {
    pub(crate) name: &'static str,
    pub(crate) again: Again,
}

const fn format(name: &'static str, again: Again) -> Format {
    Format { name, again }
}

pub(crate) fn named(name: &str) -> &'static Format {
    FORMATS.iter().chain(&ANSWERS).find(|format| format.name == name).expect(name)
}

/// The format that a vector has, or is a bad case of.
pub(crate) fn of(vector: &Vector) -> &'static Format {
    named(match vector.kind.as_str() {
        "stream_msg" if vector.bytes[0] > 14 => "batch_msg",
        "stream_msg_bad" => "stream_msg_body",
        "batch_msg_bad" => "batch_msg_body",
        "raft_file" if vector.name == "tav.idx" => "term_and_vote",
        "raft_file" => "peer_state",
        "s2_block_better" | "s2_block_best" => "s2_block",
        "pub_ack" => "publish_ack",
        "unsupported_consumer" => "assign_consumer",
        kind => kind.strip_suffix("_bad").unwrap_or(kind),
    })
}

pub(crate) fn group() -> GroupName {
    GroupName::new("TESTGROUP").expect("a name")
}

pub(crate) const FORMATS: [Format; 39] = [
    format("account_usage", |bytes, limits| Ok(AccountUsage::decode(bytes, limits)?.to_bytes())),
    format("append_entry", |bytes, _| Ok(AppendEntry::decode(bytes)?.to_bytes())),
    format("append_entry_response", |bytes, _| Ok(AppendResponse::decode(bytes)?.to_bytes())),
    format("snapshot_request", |bytes, _| Ok(SnapshotRequest::decode(bytes)?.to_bytes())),
    format("vote_request", |bytes, _| Ok(VoteRequest::decode(bytes)?.to_bytes())),
    format("vote_response", |bytes, _| Ok(VoteResponse::decode(bytes)?.to_bytes())),
    format("peer_state", |bytes, limits| Ok(PeerState::decode(bytes, limits)?.to_bytes())),
    format("raft_snapshot", |bytes, _| {
        Ok(RaftSnapshot::decode(bytes, &group())?.to_bytes(&group()))
    }),
    format("snapshot_in_parts", |bytes, limits| {
        let mut reader = SnapshotReader::new(&group(), bytes.len() as u64, limits)?;
        let mut data = Vec::with_capacity(bytes.len());
        for start in (0..bytes.len()).step_by(100) {
            let part = bytes.slice(start..bytes.len().min(start + 100));
            data.extend_from_slice(&reader.push(&part)?);
        }
        let (head, seal) = reader.finish()?;
        Ok([&head.to_bytes(), &data[..], &seal].concat().into())
    }),
    format("snapshot_transfer", |bytes, _| Ok(SnapshotTransfer::decode(bytes)?.to_bytes())),
    format("term_and_vote", |bytes, _| Ok(TermAndVote::decode(bytes)?.to_bytes())),
    format("stream_msg", |bytes, limits| {
        let mut out = BytesMut::new();
        StreamMessage::decode(bytes, limits)?.encode_allow_compress(&mut out);
        Ok(out.freeze())
    }),
    format("stream_msg_body", |bytes, _| {
        Ok(StreamMessage::decode_body(bytes)?.to_bytes().slice(1..))
    }),
    format("batch_msg", |bytes, limits| BatchMessage::decode(bytes, limits)?.view().to_bytes()),
    format("batch_msg_body", |bytes, limits| {
        Ok(BatchMessage::decode_body(bytes, false, limits)?.view().to_bytes()?.slice(1..))
    }),
    format("stream_op", |bytes, limits| StreamOp::decode(bytes, limits)?.to_bytes()),
    format("stream_state", |bytes, limits| {
        let state = StreamState::decode(bytes, limits)?;
        // Blocks that were checked can all be unpacked.
        let unpacked =
            state.deleted.iter().fold(0, |sum: u64, block| sum.saturating_add(block.len()));
        assert_eq!(unpacked, state.deleted.sequences());
        Ok(state.to_bytes())
    }),
    format("catchup_state", |bytes, limits| Ok(CatchupState::decode(bytes, limits)?.to_bytes())),
    format("catchup_note", |bytes, _| Ok(CatchupNote::decode(bytes).to_bytes())),
    format("peer", |bytes, _| Ok(NamedPeer::decode(bytes)?.to_bytes())),
    format("comparison", |bytes, _| Ok(Comparison::decode(bytes)?.to_bytes())),
    format("sequence_set", |bytes, limits| SequenceSet::decode(bytes, limits)?.to_bytes()),
    format("consumer_op", |bytes, _| Ok(ConsumerOp::decode(bytes)?.to_bytes())),
    format("consumer_state", |bytes, _| {
        let (state, base_seconds) = ConsumerState::decode(bytes)?;
        Ok(state.to_bytes(base_seconds))
    }),
    format("s2_block", |bytes, limits| {
        let limit = limits.decompressed.get();
        let mut contents = Vec::new();
        let unpacked = s2::decode_block_into(bytes, limit, &mut contents);
        let again = s2::decode_block(bytes, limit);
        assert_eq!(unpacked.is_ok(), again.as_ref().is_ok_and(|again| *again == contents));
        unpacked?;
        s2::encode_block(&contents).map(Bytes::from)
    }),
    format("s2_stream", |bytes, limits| {
        let mut out = BytesMut::new();
        let contents = s2_stream::decode_stream(bytes, limits.decompressed.get())?;
        s2_stream::encode_stream(&contents, &mut out);
        Ok(out.freeze())
    }),
    format("delete_range", |bytes, limits| Ok(DeleteRange::decode(bytes, limits)?.to_bytes())),
    format("msg_delete", |bytes, limits| Ok(MessageDelete::decode(bytes, limits)?.to_bytes())),
    format("stream_purge", |bytes, limits| Ok(StreamPurge::decode(bytes, limits)?.to_bytes())),
    format("sync_request", |bytes, limits| Ok(SyncRequest::decode(bytes, limits)?.to_bytes())),
    format("assign_stream", |bytes, limits| {
        Ok(StreamAssignment::decode(bytes, limits)?.encode_assign())
    }),
    format("assign_consumer", |bytes, limits| {
        Ok(ConsumerAssignment::decode(bytes, limits)?.encode_assign())
    }),
    format("assignment_report", |bytes, limits| {
        Ok(AssignmentReport::decode(bytes, limits)?.to_bytes())
    }),
    format("meta_op", |bytes, limits| {
        Ok(match MetaOp::decode(bytes, limits)? {
            MetaOp::AssignStream(stream) => stream.encode_assign(),
            MetaOp::UpdateStream(stream) => stream.encode_update(),
            MetaOp::RemoveStream(stream) => stream.encode_remove(),
            MetaOp::AssignConsumer(consumer) => consumer.encode_assign(),
            MetaOp::RemoveConsumer(consumer) => consumer.encode_remove(),
            MetaOp::StreamResized(stream) => stream.to_bytes(StreamChange::Resized),
            MetaOp::ConsumerResized(consumer) => consumer.to_bytes(ConsumerChange::Resized),
            _ => bytes.clone(),
        })
    }),
    format("go_time", |bytes, _| {
        let text = core::str::from_utf8(bytes).unwrap_or_default();
        Ok(GoTime::parse(text).map_or_else(|_| Bytes::new(), |time| time.to_string().into()))
    }),
    format("meta_snapshot", |bytes, limits| MetaSnapshot::decode(bytes, limits)?.encode()),
    format("cluster_info", |bytes, limits| Ok(ClusterInfo::decode(bytes, limits)?.to_bytes())),
    format("stream_alternates", |bytes, limits| {
        Ok(StreamAlternate::list_to_bytes(&StreamAlternate::decode_list(bytes, limits)?))
    }),
    format("stream_snapshot_legacy", |bytes, limits| {
        Ok(LegacyStreamState::decode(bytes, limits)?.to_bytes())
    }),
];

/// Messages of the formats that no vector has.
pub(crate) fn others() -> Vec<(&'static str, Bytes)> {
    let tier = |tier: &'static str| TierUsage { tier: tier.into(), memory: 1, storage: -1 };
    let (first, others) = (tier(""), vec![tier("R1"), tier("R3")]);
    let usage = AccountUsage { requests: 7, errors: 1, first, others };
    let config = StreamConfig::new("S", ["s.>".to_owned()]);
    let configure = ConfigureStream { updates: 1, config };
    let error = ApiError::STREAM_NOT_FOUND;
    let refused = ApiResponse::error(ResponseType::ConsumerCreate, error).to_bytes();
    let answer = str::from_utf8(&refused).expect("JSON");
    let report = format!(r#"{{"account":"A","stream":"S","consumer":"C","response":{answer}}}"#);
    let config = Some(ConsumerConfig::default());
    let info = ConsumerInfo { name: "C".into(), stream: "S".into(), config, ..Default::default() };
    let told = ConsumerInfoResponse::info(ResponseType::ConsumerInfo, info.clone());
    vec![
        ("account_usage", usage.to_bytes()),
        ("stream_op", configure.to_bytes()),
        ("assignment_report", report.into()),
        ("api_response", refused),
        ("consumer_info", info.to_bytes()),
        ("consumer_info_response", told.to_bytes()),
    ]
}

/// Formats of answers to clients.
pub(crate) const ANSWERS: [Format; 8] = [
    format("api_response", |bytes, limits| Ok(ApiResponse::decode(bytes, limits)?.to_bytes())),
    format(
        "publish_ack",
        |bytes, limits| Ok(PublishAckResponse::decode(bytes, limits)?.to_bytes()),
    ),
    format("stream_info", |bytes, limits| Ok(StreamInfo::decode(bytes, limits)?.to_bytes())),
    format("stream_info_response", |bytes, limits| {
        Ok(StreamInfoResponse::decode(bytes, limits)?.to_bytes())
    }),
    format("stream_config", |bytes, limits| Ok(StreamConfig::decode(bytes, limits)?.to_bytes())),
    format("consumer_info", |bytes, limits| Ok(ConsumerInfo::decode(bytes, limits)?.to_bytes())),
    format("consumer_info_response", |bytes, limits| {
        Ok(ConsumerInfoResponse::decode(bytes, limits)?.to_bytes())
    }),
    format(
        "consumer_config",
        |bytes, limits| Ok(ConsumerConfig::decode(bytes, limits)?.to_bytes()),
    ),
];
