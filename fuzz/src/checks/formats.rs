//! Checks of the formats of NATS: what decodes must encode, and decode to the same again, in the memory
//! that is stated for it.

use std::fmt::Debug;

use bytes::{Bytes, BytesMut};
use jetwake::ids::{ByteCount, GroupName};
use jetwake::internals::cluster::decode as decode_meta_entry;
use jetwake::internals::stream::decode_snapshot;
use jetwake::internals::wire::RecordRequest;
use jetwake::internals::wire::control::{Channel, Control};
use jetwake::limits::Limits;
use jetwake::wire::{
    AccountUsage, ApiResponse, AppendEntry, AppendResponse, AssignmentReport, BatchMessage,
    CatchupNote, CatchupState, ClusterInfo, Comparison, ConsumerAssignment, ConsumerConfig,
    ConsumerInfo, ConsumerInfoResponse, ConsumerOp, ConsumerState, DeleteRange, GoTime,
    LegacyStreamState, MessageDelete, MetaOp, MetaSnapshot, NamedPeer, Op, PeerState,
    PublishAckResponse, RaftSnapshot, SequenceSet, SnapshotHash, SnapshotHead, SnapshotReader,
    SnapshotRequest, SnapshotTransfer, StreamAlternate, StreamAssignment, StreamConfig, StreamInfo,
    StreamInfoResponse, StreamMessage, StreamMessageView, StreamOp, StreamPurge, StreamState,
    SyncRequest, TermAndVote, VoteRequest, VoteResponse, WireError, s2, s2_stream,
};

use super::memory::Memory;

/// Bounds so small that an input of a few bytes which takes more memory is noticed.
pub fn limits() -> Limits {
    const KIB: u64 = 1024;
    Limits {
        decompressed: ByteCount::new(256 * KIB),
        json: ByteCount::new(64 * KIB),
        snapshot: ByteCount::new(256 * KIB),
        deleted: 65_536,
        ..Limits::default()
    }
}

/// What compressed input may unpack to.
fn unpacked() -> Memory {
    Memory::NONE.and(limits().decompressed.get())
}

/// What a compressed document may take, which is as long as the limits allow.
fn unpacked_json() -> Memory {
    Memory::JSON.and(64 * limits().json.get())
}

/// The group whose name keys the hash of a snapshot; the corpus is made for it.
pub fn group() -> GroupName {
    GroupName::new("TESTGROUP").expect("visible characters without a dot")
}

/// What decodes must encode, at the length foretold, and decode to the same again.
pub fn round_trip<T: Debug + PartialEq>(
    input: &[u8],
    decode: impl Fn(&Bytes) -> Result<T, WireError>,
    encode: impl Fn(&T, &mut BytesMut),
    encoded_len: impl Fn(&T) -> usize,
) -> Option<Bytes> {
    let value = decode(&Bytes::copy_from_slice(input)).ok()?;
    let mut buffer = BytesMut::from(&b"before"[..]);
    encode(&value, &mut buffer);
    let encoded = buffer.freeze().slice(b"before".len()..);
    assert_eq!(encoded.len(), encoded_len(&value), "length foretold for {value:?}");
    assert_eq!(decode(&encoded).as_ref(), Ok(&value), "decoded from {encoded:?}");
    Some(encoded)
}

/// As [`round_trip`], for a format that has one encoding of each value.
fn exact<T: Debug + PartialEq>(
    input: &[u8],
    decode: impl Fn(&Bytes) -> Result<T, WireError>,
    encode: impl Fn(&T, &mut BytesMut),
    encoded_len: impl Fn(&T) -> usize,
) {
    if let Some(encoded) = round_trip(input, decode, encode, encoded_len) {
        assert_eq!(encoded, input);
    }
}

/// As [`round_trip`], for what upstream writes as JSON, where one value has one text.
fn json<T: Debug + PartialEq>(
    input: &[u8],
    decode: impl Fn(&Bytes, &Limits) -> Result<T, WireError>,
    encode: impl Fn(&T, &mut BytesMut),
    encoded_len: impl Fn(&T) -> usize,
) {
    let limits = limits();
    if Memory::JSON.bounds(|bytes| decode(bytes, &limits))(&Bytes::copy_from_slice(input)).is_ok() {
        // The text may be longer than the input was allowed to be.
        let unlimited = |bytes: &Bytes| decode(bytes, &Limits::default());
        let once = round_trip(input, unlimited, &encode, &encoded_len);
        let once = once.expect("what small limits allow");
        assert_eq!(round_trip(&once, unlimited, encode, encoded_len), Some(once));
    }
}

/// As [`json`], for assignments, which are not passed on whole: encoded once, they stay the same.
fn settles<T>(
    input: &[u8],
    decode: impl Fn(&Bytes, &Limits) -> Result<T, WireError>,
    encoders: &[fn(&T) -> Bytes],
) -> Option<T> {
    let limits = limits();
    let memory = match input.first() == Some(&Op::AssignCompressedConsumer.as_u8()) {
        true => unpacked_json(),
        false => Memory::JSON,
    };
    let value =
        memory.bounds(|bytes| decode(bytes, &limits))(&Bytes::copy_from_slice(input)).ok()?;
    for encode in encoders {
        let encoded = encode(&value);
        let again = decode(&encoded, &Limits::default()).map(|again| encode(&again));
        assert_eq!(again, Ok(encoded));
    }
    Some(value)
}

/// What an account uses of a server.
pub fn account_usage(input: &[u8]) {
    let decode = Memory::times(8).bounds(|bytes| AccountUsage::decode(bytes, &limits()));
    exact(input, decode, AccountUsage::encode, AccountUsage::encoded_len);
}

/// An answer of the API that only says whether it is done.
pub fn api_response(input: &[u8]) {
    json(input, ApiResponse::decode, ApiResponse::encode, ApiResponse::encoded_len);
}

/// An append entry; its entries must be as many as it says, and the same however they are taken.
pub fn append_entry(input: &[u8]) {
    let decode = Memory::NONE.bounds(AppendEntry::decode);
    round_trip(input, decode, AppendEntry::encode, AppendEntry::encoded_len);
    if let Ok(message) = AppendEntry::decode(&Bytes::copy_from_slice(input)) {
        let entries: Vec<_> = message.entries.iter().collect();
        assert_eq!(entries.len(), message.entries.len());
        let bytes: usize = entries.iter().map(|entry| 5 + entry.data.len()).sum();
        assert_eq!(bytes, message.entries.as_bytes().len(), "entries fill their region");
        let views = entries.iter().map(|entry| (entry.kind, &entry.data[..]));
        assert!(message.entries.views().eq(views));
        if let Some(last) = entries.last() {
            let alike = entries.iter().filter(|entry| entry.kind == last.kind);
            assert!(message.entries.data_of(last.kind).iter().eq(alike.map(|entry| &entry.data)));
        }
    }
}

/// The answer to an append entry, or a wish for a snapshot, which come to the same inbox.
pub fn append_response(input: &[u8]) {
    let decode = Memory::NONE.bounds(AppendResponse::decode);
    exact(input, decode, AppendResponse::encode, AppendResponse::encoded_len);
    let decode = Memory::NONE.bounds(SnapshotRequest::decode);
    exact(input, decode, SnapshotRequest::encode, SnapshotRequest::encoded_len);
}

/// What a server tells the leader of the meta group of a stream or consumer.
pub fn assignment_report(input: &[u8]) {
    let plain = |input: &[u8]| {
        json(
            input,
            AssignmentReport::decode,
            AssignmentReport::encode,
            AssignmentReport::encoded_len,
        );
    };
    // This byte stands before a compressed one.
    if input.first() != Some(&1) {
        return plain(input);
    }
    let decode = unpacked_json().bounds(|bytes| AssignmentReport::decode(bytes, &limits()));
    if let Ok(report) = decode(&Bytes::copy_from_slice(input)) {
        plain(&report.to_bytes());
    }
}

/// A message of a batch, with its op byte.
pub fn batch_message(input: &[u8]) {
    let limits = limits();
    round_trip(
        input,
        unpacked().and(64).bounds(|bytes| BatchMessage::decode(bytes, &limits)),
        |message, buffer| message.view().encode(buffer).expect("it was decoded, so it fits"),
        |message| message.view().encoded_len(),
    );
    let inner = BatchMessage::inner_offset(input).map(|offset| &input[offset..]);
    if let Ok(batch) = BatchMessage::decode(&Bytes::copy_from_slice(input), &limits) {
        looks_like(inner.expect("it was decoded"), Ok(batch.message()));
    }
}

/// The state that ends a catchup; no stream ends before it begins.
pub fn catchup_state(input: &[u8]) {
    let limits = limits();
    let decode = Memory::SET.bounds(|bytes| CatchupState::decode(bytes, &limits));
    round_trip(input, &decode, CatchupState::encode, CatchupState::encoded_len);
    if let Ok(end) = decode(&Bytes::copy_from_slice(input)) {
        assert!(CatchupState::is_one(input));
        assert!(end.state.first <= end.state.last.next());
        assert_eq!(
            end.state.deleted.iter().map(|block| block.len()).fold(0, u64::saturating_add),
            end.state.deleted.sequences()
        );
    }
}

/// Who is where in a cluster, or which streams hold the same messages.
pub fn cluster_info(input: &[u8]) {
    json(input, ClusterInfo::decode, ClusterInfo::encode, ClusterInfo::encoded_len);
    json(
        input,
        StreamAlternate::decode_list,
        |list, buffer| StreamAlternate::encode_list(list, buffer),
        |list| StreamAlternate::encoded_list_len(list),
    );
}

/// A consumer's assignment or removal, compressed or not.
pub fn consumer_assignment(input: &[u8]) {
    let encoders = [ConsumerAssignment::encode_assign, ConsumerAssignment::encode_remove];
    if let Some(value) = settles(input, ConsumerAssignment::decode, &encoders) {
        let compressed = value.encode_assign_compressed();
        let again = ConsumerAssignment::decode(&compressed, &Limits::default());
        assert_eq!(again.map(|again| again.encode_assign()), Ok(value.encode_assign()));
    }
}

/// A step of a consumer.
pub fn consumer_op(input: &[u8]) {
    let decode = Memory::NONE.bounds(ConsumerOp::decode);
    round_trip(input, decode, ConsumerOp::encode, ConsumerOp::encoded_len);
    let shared = ConsumerOp::decode(&Bytes::copy_from_slice(input));
    assert_eq!(ConsumerOp::decode_copied(input), shared);
}

/// How far a consumer is, and the second that its times count from.
pub fn consumer_state(input: &[u8]) {
    round_trip(
        input,
        Memory::times(32).bounds(ConsumerState::decode),
        |(state, base), buffer| state.encode(*base, buffer),
        |(state, base)| state.encoded_len(*base),
    );
}

/// What a consumer is like, alone, as an answer, or only how it is meant to be.
pub fn consumer_info(input: &[u8]) {
    json(input, ConsumerInfo::decode, ConsumerInfo::encode, ConsumerInfo::encoded_len);
    json(
        input,
        ConsumerInfoResponse::decode,
        ConsumerInfoResponse::encode,
        ConsumerInfoResponse::encoded_len,
    );
    json(input, ConsumerConfig::decode, ConsumerConfig::encode, ConsumerConfig::encoded_len);
}

/// All that the meta group assigned, as a block and as the document in one.
pub fn meta_snapshot(input: &[u8]) {
    meta_block(&Bytes::copy_from_slice(input), &limits());
    // Its memory is a multiple of the limit, so the least limit that lets it in says most.
    let least = Limits { decompressed: ByteCount::new(input.len() as u64), ..limits() };
    let block = s2::encode_block(input).expect("far below 4 GiB").into();
    meta_block(&block, &least);
}

fn meta_block(block: &Bytes, limits: &Limits) {
    let memory = Memory::times(0).and((1 + 32) * limits.decompressed.get());
    if let Ok(snapshot) = memory.bounds(|block| MetaSnapshot::decode(block, limits))(block) {
        let encoded = snapshot.encode().expect("far below 4 GiB");
        let again = MetaSnapshot::decode(&encoded, &Limits::default()).expect("just encoded");
        assert_eq!(again.document(), snapshot.document(), "decoded from {encoded:?}");
    }
}

/// A run of deleted messages.
pub fn delete_range(input: &[u8]) {
    json(input, DeleteRange::decode, DeleteRange::encode, DeleteRange::encoded_len);
}

/// A moment in Go's text.
pub fn go_time(input: &[u8]) {
    if let Some(time) = str::from_utf8(input).ok().and_then(|text| GoTime::parse(text).ok()) {
        let text = time.to_string();
        assert_eq!(GoTime::parse(&text), Ok(time), "parsed from {text}");
    }
}

/// The state of a stream as old servers write it.
pub fn legacy_stream_state(input: &[u8]) {
    json(
        input,
        LegacyStreamState::decode,
        LegacyStreamState::encode,
        LegacyStreamState::encoded_len,
    );
}

/// A message's deletion.
pub fn message_delete(input: &[u8]) {
    json(input, MessageDelete::decode, MessageDelete::encode, MessageDelete::encoded_len);
}

/// A group's members, or one of them alone.
pub fn peer_state(input: &[u8]) {
    exact(input, |peer| NamedPeer::decode(peer), NamedPeer::encode, NamedPeer::encoded_len);
    let limits = limits();
    round_trip(
        input,
        Memory::times(1).bounds(|bytes| PeerState::decode(bytes, &limits)),
        PeerState::encode,
        PeerState::encoded_len,
    );
}

/// A publisher's answer.
pub fn publish_ack(input: &[u8]) {
    json(
        input,
        PublishAckResponse::decode,
        PublishAckResponse::encode,
        PublishAckResponse::encoded_len,
    );
}

/// A stream's purge.
pub fn purge(input: &[u8]) {
    json(input, StreamPurge::decode, StreamPurge::encode, StreamPurge::encoded_len);
}

/// A snapshot file, as it is and with the hash behind it that nobody guesses.
pub fn raft_snapshot(input: &[u8]) {
    snapshot_file(input);
    let mut hash = SnapshotHash::new(&group());
    hash.append(input);
    snapshot_file(&[input, &hash.seal()].concat());
}

fn snapshot_file(input: &[u8]) {
    let group = group();
    exact(
        input,
        Memory::NONE.bounds(|file| RaftSnapshot::decode(file, &group)),
        |snapshot, buffer| snapshot.encode(&group, buffer),
        RaftSnapshot::encoded_len,
    );
    let whole = RaftSnapshot::decode(&Bytes::copy_from_slice(input), &group).ok();
    // In parts no more members are taken than the limits allow.
    let allowed = whole.filter(|whole| whole.peer_state.len() <= 10 + 8 * limits().members);
    for part in [1, 7, 4096] {
        assert_eq!(snapshot_in_parts(input, part, &group), allowed, "parts of {part} bytes");
    }
}

/// Read by a caller who overlooks every error but the last.
fn snapshot_in_parts(input: &[u8], part: usize, group: &GroupName) -> Option<RaftSnapshot> {
    let mut reader = SnapshotReader::new(group, input.len() as u64, &limits()).ok()?;
    let mut data = Vec::new();
    for part in input.chunks(part) {
        data.extend_from_slice(&reader.push(&Bytes::copy_from_slice(part)).unwrap_or_default());
    }
    let (head, _) = reader.finish().ok()?;
    let SnapshotHead { last_term, last_index, peer_state } = head;
    Some(RaftSnapshot { last_term, last_index, peer_state, data: data.into() })
}

/// A message about a snapshot in parts.
pub fn snapshot_transfer(input: &[u8]) {
    let decode = Memory::NONE.bounds(SnapshotTransfer::decode);
    for message in [input, &sealed_anew(input)] {
        let read =
            round_trip(message, &decode, SnapshotTransfer::encode, SnapshotTransfer::encoded_len);
        assert!(read.is_none() || SnapshotTransfer::is_one(message));
    }
}

/// What members of a stream say to each other of their messages.
pub fn comparison(input: &[u8]) {
    let decode = Memory::NONE.bounds(Comparison::decode);
    for message in [input, &sealed_anew(input)] {
        let read = round_trip(message, &decode, Comparison::encode, Comparison::encoded_len);
        assert!(read.is_none() || Comparison::is_one(message));
    }
}

/// A request for a log record.
pub fn record_request(input: &[u8]) {
    let decode = Memory::NONE.bounds(RecordRequest::decode);
    for message in [input, &sealed_anew(input)] {
        if let Ok(request) = decode(&Bytes::copy_from_slice(message)) {
            assert_eq!(decode(&request.to_bytes()), Ok(request));
        }
    }
}

/// A message about the lost parts of a catchup.
pub fn resend(input: &[u8]) {
    let decode = Memory::times(32).bounds(jetwake::internals::wire::resend::Resend::decode);
    for message in [input, &sealed_anew(input)] {
        if let Ok(resend) = decode(&Bytes::copy_from_slice(message)) {
            assert_eq!(decode(&resend.to_bytes()), Ok(resend));
        }
    }
}

/// A control message between nodes, on each of the channels.
pub fn control(input: &[u8]) {
    for channel in Channel::ALL {
        // A batch's message takes five bytes, and over a hundred in a list that grows by doubling.
        let decode = Memory::times(96).bounds(|bytes| Control::decode(channel, bytes));
        if let Ok(control) = decode(&Bytes::copy_from_slice(input)) {
            let encoded = control.to_bytes();
            let again = Control::decode(channel, &encoded).map(|again| again.to_bytes());
            assert_eq!((control.channel(), again), (channel, Ok(encoded)));
        }
    }
}

/// A message in an envelope, with the length and the checksum that fit what has become of its body.
pub fn sealed_anew(input: &[u8]) -> Vec<u8> {
    let Some((head, body)) = input.split_first_chunk::<13>() else { return Vec::new() };
    let (magic, version) = (&head[..4], &head[4..5]);
    let length = (body.len() as u32).to_le_bytes();
    let checksum = crc32fast::hash(&[version, &length, body].concat()).to_le_bytes();
    [magic, version, &length, &checksum, body].concat()
}

/// A set of sequences; its runs must be its sequences.
pub fn sequence_set(input: &[u8]) {
    let limits = limits();
    let decode = Memory::SET.bounds(|bytes| SequenceSet::decode(bytes, &limits));
    round_trip(
        input,
        &decode,
        |set, buffer| set.encode(buffer).expect("a decoded set is small enough"),
        SequenceSet::encoded_len,
    );
    if let Ok(set) = decode(&Bytes::copy_from_slice(input)) {
        assert_eq!(set.iter().count() as u64, set.len());
        assert_eq!(set.runs().map(|(_, count)| count).sum::<u64>(), set.len());
        assert!(set.iter().is_sorted_by(|a, b| a < b), "each sequence once, in order");
    }
}

/// A stream of S2 chunks, as one and as contents.
pub fn s2_stream(input: &[u8]) {
    let limit = limits().decompressed.get();
    let decode = unpacked().bounds(|stream| s2_stream::decode_stream(stream, limit));
    if let Ok(contents) = decode(&Bytes::copy_from_slice(input)) {
        assert!(contents.len() as u64 <= limit, "{} bytes", contents.len());
    }
    let mut stream = BytesMut::new();
    s2_stream::encode_stream(input, &mut stream);
    let contents = s2_stream::decode_stream(&stream.freeze(), input.len() as u64);
    assert_eq!(contents.as_deref(), Ok(input));
}

/// An S2 block, as one and as contents.
pub fn s2_block(input: &[u8]) {
    let limit = limits().decompressed.get();
    let decode = unpacked().bounds(|block| s2::decode_block(block, limit));
    let decoded = decode(&Bytes::copy_from_slice(input));
    if let Ok(contents) = &decoded {
        assert!(contents.len() as u64 <= limit, "{} bytes", contents.len());
    }
    let mut used = used_buffer();
    assert_eq!(s2::decode_block_into(input, limit, &mut used).map(|()| used), decoded);
    if let Ok(block) = s2::encode_block(input) {
        assert_eq!(s2::decode_block(&block, input.len() as u64).as_deref(), Ok(input));
    }
}

/// A stream's assignment, update or removal.
pub fn stream_assignment(input: &[u8]) {
    let encoders = [
        StreamAssignment::encode_assign,
        StreamAssignment::encode_update,
        StreamAssignment::encode_remove,
    ];
    let assignment = settles(input, StreamAssignment::decode, &encoders);
    if let Ok(MetaOp::AssignStream(entry)) = decode_meta_entry(&input.to_vec().into(), &limits()) {
        assert_eq!(Some(*entry), assignment);
    }
}

/// What a stream is like, alone, as an answer, or only how it is meant to be.
pub fn stream_info(input: &[u8]) {
    json(input, StreamConfig::decode, StreamConfig::encode, StreamConfig::encoded_len);
    json(input, StreamInfo::decode, StreamInfo::encode, StreamInfo::encoded_len);
    json(
        input,
        StreamInfoResponse::decode,
        StreamInfoResponse::encode,
        StreamInfoResponse::encoded_len,
    );
}

/// The state of a stream; its blocks must hold as many sequences as they say.
pub fn stream_state(input: &[u8]) {
    let limits = limits();
    let decode = Memory::SET.bounds(|bytes| StreamState::decode(bytes, &limits));
    round_trip(input, &decode, StreamState::encode, StreamState::encoded_len);
    if let Ok(state) = decode(&Bytes::copy_from_slice(input)) {
        let sequences: u64 =
            state.deleted.iter().map(|block| block.len()).fold(0, u64::saturating_add);
        assert_eq!(sequences, state.deleted.sequences());
    }
    // As a snapshot, it may stand behind the stream's configuration and its message ids.
    assert!(jetwake::internals::stream::ids_in_snapshot(input) <= input.len() / 18);
    if let Ok(read) = decode_snapshot(&Bytes::copy_from_slice(input), &limits) {
        assert!(read.state.first <= read.state.last.next());
    }
}

/// What a stream's entry asks for, whatever its op.
pub fn stream_op(input: &[u8]) {
    let limits = limits();
    let decode =
        Memory::JSON.and(limits.decompressed.get()).bounds(|data| StreamOp::decode(data, &limits));
    if let Ok(op) = decode(&Bytes::copy_from_slice(input)) {
        let encoded = op.to_bytes().expect("what was decoded fits its lengths");
        assert_eq!(StreamOp::decode(&encoded, &Limits::default()), Ok(op));
    }
}

/// A message of a stream, compressed or not, with its op byte.
pub fn stream_message(input: &[u8]) {
    let limits = limits();
    let decode = unpacked().bounds(|bytes| StreamMessage::decode(bytes, &limits));
    let encode = |message: &StreamMessage, buffer: &mut BytesMut| {
        message.encode(buffer);
    };
    round_trip(input, &decode, encode, StreamMessage::encoded_len);
    let decoded = decode(&Bytes::copy_from_slice(input));
    looks_like(input, decoded.as_ref());
    if let [4, body @ ..] = input {
        let message = StreamMessage::decode_body(&body.to_vec().into()).ok();
        assert_eq!(message.as_ref(), decoded.as_ref().ok());
        assert_eq!(
            StreamMessageView::decode_body(body).ok(),
            message.as_ref().map(StreamMessage::view)
        );
    }
    if let Ok(message) = decoded {
        let mut buffer = BytesMut::new();
        message.encode_allow_compress(&mut buffer);
        assert_eq!(decode(&buffer.freeze()).as_ref(), Ok(&message), "decoded from a block");
    }
}

/// Replicas only look at messages; they must see what one who decodes them gets.
fn looks_like(input: &[u8], decoded: Result<&StreamMessage, &WireError>) {
    let decoded = decoded.map(StreamMessage::view).map_err(WireError::clone);
    assert_eq!(StreamMessageView::decode(input, &mut used_buffer(), &limits()), decoded);
}

/// What an earlier message has left behind, of which nothing may show in the next.
fn used_buffer() -> Vec<u8> {
    vec![0xaa; 512]
}

/// A follower's wish for messages, or that it has them.
pub fn sync_request(input: &[u8]) {
    let decode = |bytes: &Bytes| Ok(CatchupNote::decode(bytes));
    exact(input, decode, CatchupNote::encode, CatchupNote::encoded_len);
    json(input, SyncRequest::decode, SyncRequest::encode, SyncRequest::encoded_len);
}

/// A file of a term and a vote.
pub fn term_and_vote(input: &[u8]) {
    let decode = Memory::NONE.bounds(TermAndVote::decode);
    round_trip(input, decode, TermAndVote::encode, TermAndVote::encoded_len);
}

/// A vote request or its answer; their lengths tell them apart.
pub fn vote(input: &[u8]) {
    let decode = Memory::NONE.bounds(VoteRequest::decode);
    exact(input, decode, VoteRequest::encode, VoteRequest::encoded_len);
    let decode = Memory::NONE.bounds(VoteResponse::decode);
    exact(input, decode, VoteResponse::encode, VoteResponse::encoded_len);
}
