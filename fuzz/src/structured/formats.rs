//! A generated value of each wire type survives encoding and decoding.

use std::collections::BTreeSet;
use std::fmt::Debug;

use arbitrary::{Result, Unstructured};
use bytes::{Bytes, BytesMut};
use jetwake::ids::{GroupName, Sequence};
use jetwake::limits::Limits;
#[allow(clippy::wildcard_imports, reason = "this file covers the whole module")]
use jetwake::wire::*;

type Decode<T> = fn(&Bytes, &Limits) -> std::result::Result<T, WireError>;

/// Asserts that the bytes decode to the value.
fn returns<T: Debug + PartialEq>(value: &T, bytes: &Bytes, decode: Decode<T>) {
    assert_eq!(decode(bytes, &Limits::default()).as_ref(), Ok(value), "read from {bytes:?}");
}

/// Like [`returns`], for JSON, in which Go escapes some characters that others do not.
fn returns_json<T: Debug + PartialEq>(value: &T, bytes: &Bytes, decode: Decode<T>) {
    assert!(!bytes.iter().any(|byte| matches!(byte, b'<' | b'>' | b'&')), "{bytes:?}");
    returns(value, bytes, decode);
}

/// Declares checks that apply one assertion to a generated value of each listed type.
macro_rules! round_trips {
    ($($name:ident: $assert:ident($($type:ident),*);)*) => {$(
        pub(super) fn $name(u: &mut Unstructured<'_>) -> Result<()> {
            $(
                let value: $type = u.arbitrary()?;
                $assert(&value, &value.to_bytes(), $type::decode);
            )*
            Ok(())
        }
    )*};
}

round_trips! {
    account_usage: returns(AccountUsage);
    api_response: returns_json(ApiResponse);
    assignment_report: returns_json(AssignmentReport);
    consumer_info: returns_json(ConsumerInfoResponse, ConsumerInfo, ConsumerConfig);
    legacy_stream_state: returns(LegacyStreamState);
    message_delete: returns_json(MessageDelete);
    peer_state: returns(PeerState);
    purge: returns_json(StreamPurge);
    stream_info: returns_json(StreamInfoResponse, StreamInfo, StreamConfig);
    sync_request: returns_json(SyncRequest);
}

pub(super) fn append_entry(u: &mut Unstructured<'_>) -> Result<()> {
    let (header, entries): (AppendEntry, Vec<Entry>) = u.arbitrary()?;
    assert_eq!(AppendEntry::decode(&header.to_bytes()).as_ref(), Ok(&header));
    // The builder must keep every field and entry too.
    let mut builder = AppendEntryBuilder::new();
    assert!(entries.iter().all(|entry| builder.push(entry.kind, &entry.data)), "a few entries fit");
    let AppendEntry { leader, term, commit, previous_term, previous_index, leader_term, .. } =
        header;
    let message = builder.finish(leader, term, commit, previous_term, previous_index, leader_term);
    let decoded = AppendEntry::decode(&message).expect("what was built decodes");
    assert_eq!(decoded.entries.iter().collect::<Vec<_>>(), entries);
    assert_eq!(AppendEntry { entries: header.entries.clone(), ..decoded }, header);
    Ok(())
}

/// Also checks that the hash notices a flipped bit.
pub(super) fn raft_snapshot(u: &mut Unstructured<'_>) -> Result<()> {
    let (bit, snapshot): (usize, RaftSnapshot) = u.arbitrary()?;
    let group = GroupName::new("TESTGROUP").expect("visible characters without a dot");
    let file = snapshot.to_bytes(&group);
    assert_eq!(RaftSnapshot::decode(&file, &group).as_ref(), Ok(&snapshot));
    let (mut damaged, bit) = (BytesMut::from(&file[..]), bit % (8 * file.len()));
    damaged[bit / 8] ^= 1 << (bit % 8);
    assert!(RaftSnapshot::decode(&damaged.freeze(), &group).is_err(), "bit {bit} went unnoticed");
    Ok(())
}

pub(super) fn snapshot_transfer(u: &mut Unstructured<'_>) -> Result<()> {
    let message: SnapshotTransfer = u.arbitrary()?;
    let bytes = message.to_bytes();
    assert!(SnapshotTransfer::is_one(&bytes));
    assert_eq!(SnapshotTransfer::decode(&bytes), Ok(message));
    Ok(())
}

/// The fields of a message, which do not pass through the codec under test.
fn view<'a>(u: &mut Unstructured<'a>, payload: &'a [u8]) -> Result<StreamMessageView<'a>> {
    let (flags, sequence, timestamp): (u64, _, _) = u.arbitrary()?;
    let [subject, reply, header] =
        u.arbitrary::<[&[u8]; 3]>()?.map(|field| &field[..field.len().min(4096)]);
    let (sourced, unknown_flags) = (flags & 1 != 0, flags & !1);
    Ok(StreamMessageView {
        sequence,
        timestamp,
        subject,
        reply,
        header,
        payload,
        sourced,
        unknown_flags,
    })
}

/// A payload that is sometimes long enough to be compressed.
fn payload(u: &mut Unstructured<'_>) -> Result<Vec<u8>> {
    Ok(u.arbitrary::<&[u8]>()?.repeat(u.int_in_range(1..=32)?))
}

pub(super) fn stream_message(u: &mut Unstructured<'_>) -> Result<()> {
    let (payload, mut buffer) = (payload(u)?, BytesMut::new());
    let message = view(&mut Unstructured::new(u.bytes(u.len())?), &payload)?;
    let decode = |bytes| StreamMessage::decode(&bytes, &Limits::default()).expect("just encoded");
    message.encode(&mut buffer).expect("every field is short");
    assert_eq!(decode(buffer.split().freeze()), message);
    message.encode_allow_compress(&mut buffer).expect("every field is short");
    assert_eq!(decode(buffer.freeze()), message);
    Ok(())
}

pub(super) fn batch_message(u: &mut Unstructured<'_>) -> Result<()> {
    let (batch_sequence, commit, id, last): (_, _, &[u8], u8) = u.arbitrary()?;
    // A batch's id is never empty.
    let (batch_id, payload) = ([&id[..id.len().min(4096)], &[last]].concat(), payload(u)?);
    let message = view(&mut Unstructured::new(u.bytes(u.len())?), &payload)?;
    let message = BatchMessageView { batch_id: &batch_id, batch_sequence, commit, message };
    let mut buffer = BytesMut::new();
    let decode = |bytes| BatchMessage::decode(&bytes, &Limits::default()).expect("just encoded");
    message.encode(&mut buffer).expect("every field is short");
    assert_eq!(decode(buffer.split().freeze()), message);
    message.encode_allow_compress(&mut buffer).expect("every field is short");
    assert_eq!(decode(buffer.freeze()), message);
    Ok(())
}

pub(super) fn stream_state(u: &mut Unstructured<'_>) -> Result<()> {
    let state: StreamState = u.arbitrary()?;
    let blocks = state.deleted.iter().map(|block| block.len());
    assert_eq!(state.deleted.sequences(), blocks.fold(0, u64::saturating_add));
    let bytes = state.to_bytes();
    assert_eq!(bytes.len(), state.encoded_len());
    returns(&state, &bytes, StreamState::decode);
    Ok(())
}

/// The decoder must refuse a state that begins after its end.
pub(super) fn catchup_state(u: &mut Unstructured<'_>) -> Result<()> {
    let end: CatchupState = u.arbitrary()?;
    let bytes = end.to_bytes();
    assert!(CatchupState::is_one(&bytes));
    if end.state.first <= end.state.last.next() {
        returns(&end, &bytes, CatchupState::decode);
    } else {
        assert!(CatchupState::decode(&bytes, &Limits::default()).is_err());
    }
    Ok(())
}

/// The decoder must refuse a range that no stream can have.
pub(super) fn delete_range(u: &mut Unstructured<'_>) -> Result<()> {
    let range: DeleteRange = u.arbitrary()?;
    let bytes = range.to_bytes();
    let nothing = (range.first.get(), range.count) == (0, 0);
    if nothing || range.first > Sequence::ZERO && range.last().is_some() {
        returns_json(&range, &bytes, DeleteRange::decode);
    } else {
        assert!(DeleteRange::decode(&bytes, &Limits::default()).is_err(), "{range:?}");
    }
    Ok(())
}

pub(super) fn comparison(u: &mut Unstructured<'_>) -> Result<()> {
    let message: Comparison = u.arbitrary()?;
    let bytes = message.to_bytes();
    assert!(Comparison::is_one(&bytes));
    assert_eq!(Comparison::decode(&bytes), Ok(message));
    Ok(())
}

/// Applies the same operations to a `SequenceSet` and a `BTreeSet`.
pub(super) fn sequence_set(u: &mut Unstructured<'_>) -> Result<()> {
    let (mut set, mut model) = (SequenceSet::new(), BTreeSet::new());
    // Near zero, across many nodes of the tree, or near the largest number there is.
    let base = *u.choose(&[0, 1 << 20, u64::MAX - 20_000])?;
    while !u.is_empty() {
        let sequence = Sequence::new(base + u64::from(u.int_in_range::<u16>(1..=20_000)?));
        match u.arbitrary::<u8>()? % 8 {
            0..=2 => assert_eq!(set.insert(sequence), model.insert(sequence)),
            3..=4 => assert_eq!(set.remove(sequence), model.remove(&sequence)),
            5 => {
                let count = u64::from(u.arbitrary::<u8>()?).min(u64::MAX - sequence.get());
                let run: Vec<_> = (0..count).map(|step| sequence.plus(step)).collect();
                let new = run.iter().filter(|sequence| model.insert(**sequence)).count();
                assert_eq!(set.insert_run(sequence, count), new as u64);
            }
            6 => {
                set.remove_below(sequence);
                model = model.split_off(&sequence);
            }
            _ => {
                let bytes = set.to_bytes().expect("a few sequences fit");
                set = SequenceSet::decode(&bytes, &Limits::default())
                    .expect("what was encoded decodes");
            }
        }
        assert_eq!(set.len(), model.len() as u64);
        assert_eq!(set.contains(sequence), model.contains(&sequence));
        assert_eq!((set.first(), set.last()), (model.first().copied(), model.last().copied()));
    }
    assert!(set.iter().eq(model.iter().copied()));
    Ok(())
}

pub(super) fn consumer_op(u: &mut Unstructured<'_>) -> Result<()> {
    while !u.is_empty() {
        let op: ConsumerOp = u.arbitrary()?;
        let bytes = op.to_bytes();
        assert_eq!(bytes.len(), op.encoded_len());
        assert_eq!(ConsumerOp::decode(&bytes), Ok(op));
    }
    Ok(())
}

pub(super) fn consumer_state(u: &mut Unstructured<'_>) -> Result<()> {
    let (base, state): (_, ConsumerState) = u.arbitrary()?;
    let bytes = state.to_bytes(base);
    assert_eq!(bytes.len(), state.encoded_len(base));
    // Without pending messages, the format holds no times.
    let base = if state.pending.is_empty() { 0 } else { base };
    assert_eq!(ConsumerState::decode(&bytes), Ok((state, base)));
    Ok(())
}

pub(super) fn stream_assignment(u: &mut Unstructured<'_>) -> Result<()> {
    use StreamChange::{Assign, Remove, Resized, Update};
    let assignment: StreamAssignment = u.arbitrary()?;
    for change in [Assign, Update, Remove, Resized] {
        let bytes = assignment.to_bytes(change);
        assert_eq!(bytes.len(), assignment.encoded_len(change));
        returns_json(&assignment, &bytes, StreamAssignment::decode);
    }
    Ok(())
}

pub(super) fn consumer_assignment(u: &mut Unstructured<'_>) -> Result<()> {
    use ConsumerChange::{Assign, Remove, Resized};
    let assignment: ConsumerAssignment = u.arbitrary()?;
    for change in [Assign, Remove, Resized] {
        let bytes = assignment.to_bytes(change);
        assert_eq!(bytes.len(), assignment.encoded_len(change));
        returns_json(&assignment, &bytes, ConsumerAssignment::decode);
    }
    returns(&assignment, &assignment.encode_assign_compressed(), ConsumerAssignment::decode);
    Ok(())
}

pub(super) fn meta_snapshot(u: &mut Unstructured<'_>) -> Result<()> {
    let snapshot: MetaSnapshot = u.arbitrary()?;
    returns(&snapshot, &snapshot.encode().expect("far below 4 GiB"), MetaSnapshot::decode);
    Ok(())
}

pub(super) fn configure_stream(u: &mut Unstructured<'_>) -> Result<()> {
    let entry: ConfigureStream = u.arbitrary()?;
    let bytes = entry.to_bytes();
    returns_json(&entry, &bytes, ConfigureStream::decode);
    // Formats without field names, such as our files, carry every field as well.
    let binary = postcard::to_vec(&entry.config).expect("it fits memory");
    assert_eq!(postcard::from_bytes(&binary), Ok(entry.config));
    // A snapshot may begin with the entry.
    let state = b"and a state";
    let split = ConfigureStream::split(&[&bytes[..], state].concat().into());
    assert_eq!(split, (Some(bytes), state[..].into()));
    Ok(())
}

pub(super) fn cluster_info(u: &mut Unstructured<'_>) -> Result<()> {
    let (cluster, alternates): (ClusterInfo, Vec<StreamAlternate>) = u.arbitrary()?;
    returns_json(&cluster, &cluster.to_bytes(), ClusterInfo::decode);
    let bytes = StreamAlternate::list_to_bytes(&alternates);
    returns_json(&alternates, &bytes, StreamAlternate::decode_list);
    Ok(())
}

pub(super) fn publish_ack(u: &mut Unstructured<'_>) -> Result<()> {
    let answer: PublishAckResponse = u.arbitrary()?;
    returns_json(&answer, &answer.to_bytes(), PublishAckResponse::decode);
    if let Some(ack) = answer.ack {
        by_template(ack, answer.error);
    }
    Ok(())
}

/// Leaders respond with a template, which does its own quoting and counting.
fn by_template(ack: PublishAck, error: Option<ApiError>) {
    fn says(length: usize, write: impl Fn(&mut Vec<u8>)) -> PublishAckResponse {
        let mut bytes = Vec::new();
        write(&mut bytes);
        assert_eq!(bytes.len(), length, "length foretold for {}", bytes.escape_ascii());
        let read = PublishAckResponse::decode(&bytes.into(), &Limits::default());
        PublishAckResponse { raw: None, ..read.expect("a template writes JSON") }
    }
    let PublishAck { stream, sequence, domain, value, batch_id, batch_size, .. } = ack;
    let template = PublishAckTemplate::new(&stream, Some(&domain));
    if let Some(error) = error {
        let said = says(template.error_len(&error), |out| template.error(&error, out));
        assert_eq!(said, PublishAckResponse::error(&stream, error));
    }
    let stored = PublishAck { stream, sequence, domain, ..PublishAck::default() };
    let said = says(template.success_len(sequence), |out| template.success(sequence, out));
    assert_eq!(said.ack.as_ref(), Some(&stored));

    let said = says(template.duplicate_len(sequence), |out| template.duplicate(sequence, out));
    assert_eq!(said.ack, Some(PublishAck { duplicate: true, ..stored.clone() }));

    let length = template.counter_len(sequence, &value);
    let said = says(length, |out| template.counter(sequence, &value, out));
    assert_eq!(said.ack, Some(PublishAck { value, ..stored.clone() }));

    let length = template.batch_len(sequence, &batch_id, batch_size);
    let said = says(length, |out| template.batch(sequence, &batch_id, batch_size, out));
    assert_eq!(said.ack, Some(PublishAck { batch_id, batch_size, ..stored }));
}
