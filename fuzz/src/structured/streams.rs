//! Checks of what a stream replicates, keeps and serves.

use std::collections::BTreeSet;

use arbitrary::{Result, Unstructured};
use bytes::{Bytes, BytesMut};
use jetwake::ids::{ByteCount, Sequence};
use jetwake::limits::Limits;
use jetwake::wire::{
    BatchMessage, BatchMessageView, CatchupState, Comparison, ComparisonMessage,
    DeleteBlocksBuilder, DeleteRange, LegacyStreamState, MessageDelete, PurgeRequest, RangeDigest,
    SequenceSet, SourceState, StreamMessage, StreamMessageView, StreamPurge, StreamState,
    SyncRequest,
};

use super::assignments::client;
use super::values::{field, index, list, maybe, number, peer, rest, sequence, signed, term, text};
use super::{returns, returns_json};

/// The fields of a stream's message.
struct Message {
    flags: u64,
    sequence: Sequence,
    timestamp: i64,
    /// Subject, reply and header.
    short: [Bytes; 3],
    payload: Vec<u8>,
}

impl Message {
    /// One of all that is left of the input.
    fn of(u: &mut Unstructured<'_>) -> Result<Self> {
        let flags = u.arbitrary()?;
        let repeated = usize::from(u.arbitrary::<u16>()?);
        let (sequence, timestamp) = (sequence(u)?, signed(u)?);
        let short = [field(u)?, field(u)?, field(u)?];
        // Long enough to be compressed, now and then.
        let payload = rest(u)?.repeat(1 + repeated % 32);
        Ok(Self { flags, sequence, timestamp, short, payload })
    }

    fn view(&self) -> StreamMessageView<'_> {
        let [subject, reply, header] = &self.short;
        StreamMessageView {
            sequence: self.sequence,
            timestamp: self.timestamp,
            subject,
            reply,
            header,
            payload: &self.payload,
            sourced: self.flags & 1 != 0,
            unknown_flags: self.flags & !1,
        }
    }
}

/// A message put in must come out, compressed or not.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn stream_message(input: &[u8]) -> Result<()> {
    let message = Message::of(&mut Unstructured::new(input))?;
    let message = message.view();
    let mut buffer = BytesMut::new();
    message.encode(&mut buffer).expect("every field is short");
    let decode = |bytes| StreamMessage::decode(&bytes, &Limits::default()).expect("just encoded");
    assert_eq!(decode(buffer.split().freeze()), message);
    message.encode_allow_compress(&mut buffer).expect("every field is short");
    assert_eq!(decode(buffer.freeze()), message);
    Ok(())
}

/// A message of a batch put in must come out, compressed or not.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn batch_message(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let (batch_sequence, commit, last) = (u.arbitrary()?, u.arbitrary()?, u.arbitrary::<u8>()?);
    // A batch has an id.
    let batch_id = [&field(u)?[..], &[last]].concat();
    let message = Message::of(u)?;
    let message = message.view();
    let message = BatchMessageView { batch_id: &batch_id, batch_sequence, commit, message };
    let mut buffer = BytesMut::new();
    message.encode(&mut buffer).expect("every field is short");
    let decode = |bytes| BatchMessage::decode(&bytes, &Limits::default()).expect("just encoded");
    assert_eq!(decode(buffer.split().freeze()), message);
    message.encode_allow_compress(&mut buffer).expect("every field is short");
    assert_eq!(decode(buffer.freeze()), message);
    Ok(())
}

/// A stream of which these messages were deleted, as runs and sets.
fn deleted(u: &mut Unstructured<'_>) -> Result<StreamState> {
    let mut blocks = DeleteBlocksBuilder::new();
    let mut put = 0_u64;
    for _ in 0..u.int_in_range(0..=5)? {
        let (first, count) = (Sequence::new(u.arbitrary::<u64>()? >> 1), u.arbitrary::<u32>()?);
        let count = if u.arbitrary()? {
            let count = 1 + u64::from(count);
            blocks.push_run(first, count).expect("it ends before the largest sequence");
            count
        } else {
            let mut set = SequenceSet::new();
            set.insert_run(first.next(), u64::from(count % 8));
            set.insert(first.plus(u64::from(count)));
            blocks.push_set(&set).expect("a few sequences fit");
            set.len()
        };
        put = put.saturating_add(count);
    }
    let deleted = blocks.finish();
    assert_eq!(deleted.sequences(), put);
    // Blocks are written only where some are counted.
    let deleted_count = if deleted.is_empty() { 0 } else { number(u)?.max(1) };
    Ok(StreamState { deleted_count, deleted, ..StreamState::default() })
}

fn state(u: &mut Unstructured<'_>) -> Result<StreamState> {
    let sources: Vec<(Bytes, Sequence, Bytes)> =
        list(u, |u| Ok((field(u)?, sequence(u)?, field(u)?)))?;
    Ok(StreamState {
        sources: sources
            .iter()
            .map(|(name, sequence, identity)| SourceState { name, sequence: *sequence, identity })
            .collect(),
        messages: number(u)?,
        bytes: ByteCount::new(number(u)?),
        first: sequence(u)?,
        last: sequence(u)?,
        failed: number(u)?,
        ..deleted(u)?
    })
}

/// What a stream holds, and which messages are no more, must come out as it was put in.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn stream_state(input: &[u8]) -> Result<()> {
    let state = state(&mut Unstructured::new(input))?;
    let bytes = state.to_bytes();
    assert_eq!(bytes.len(), state.encoded_len());
    returns(&state, &bytes, StreamState::decode);
    Ok(())
}

/// The state that ends a catchup must come out as it was put in, if it begins where a stream may.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn catchup_state(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let served = RangeDigest { messages: number(u)?, sum: number(u)? };
    let end = CatchupState { applied: index(u)?, served, state: state(u)? };
    let bytes = end.to_bytes();
    assert!(CatchupState::is_one(&bytes));
    if end.state.first <= end.state.last.next() {
        returns(&end, &bytes, CatchupState::decode);
    } else {
        assert!(CatchupState::decode(&bytes, &Limits::default()).is_err());
    }
    Ok(())
}

/// The state of a stream as old servers write it must come out as it was put in.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn legacy_stream_state(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let state = LegacyStreamState {
        messages: number(u)?,
        bytes: ByteCount::new(number(u)?),
        first: sequence(u)?,
        last: sequence(u)?,
        failed: number(u)?,
        deleted: list(u, sequence)?,
        ..LegacyStreamState::default()
    };
    returns(&state, &state.to_bytes(), LegacyStreamState::decode);
    Ok(())
}

/// A run of deleted messages must come out as it was put in, if a stream can have it.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn delete_range(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let range = DeleteRange::new(sequence(u)?, number(u)?);
    let bytes = range.to_bytes();
    let nothing = (range.first.get(), range.count) == (0, 0);
    if nothing || range.first > Sequence::ZERO && range.last().is_some() {
        returns_json(&range, &bytes, DeleteRange::decode);
    } else {
        assert!(DeleteRange::decode(&bytes, &Limits::default()).is_err(), "{range:?}");
    }
    Ok(())
}

/// A message's deletion put in must come out.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn message_delete(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let delete = MessageDelete {
        client: maybe(u, client)?,
        stream: text(u)?,
        sequence: sequence(u)?,
        no_erase: u.arbitrary()?,
        subject: text(u)?,
        reply: text(u)?,
        ..MessageDelete::default()
    };
    returns_json(&delete, &delete.to_bytes(), MessageDelete::decode);
    Ok(())
}

/// A stream's purge put in must come out.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn purge(input: &[u8]) -> Result<()> {
    fn request(u: &mut Unstructured<'_>) -> Result<PurgeRequest> {
        let (before, filter, keep) = (sequence(u)?, text(u)?, number(u)?);
        Ok(PurgeRequest { before, filter, keep, ..PurgeRequest::default() })
    }
    let u = &mut Unstructured::new(input);
    let purge = StreamPurge {
        client: maybe(u, client)?,
        stream: text(u)?,
        last: sequence(u)?,
        subject: text(u)?,
        reply: text(u)?,
        request: maybe(u, request)?,
        ..StreamPurge::default()
    };
    returns_json(&purge, &purge.to_bytes(), StreamPurge::decode);
    Ok(())
}

/// A follower's wish for messages put in must come out.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn sync_request(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let request = SyncRequest {
        peer: maybe(u, peer)?,
        first: sequence(u)?,
        last: sequence(u)?,
        delete_ranges: u.arbitrary()?,
        min_applied: index(u)?,
        state: u.arbitrary()?,
        of: maybe(u, peer)?,
        term: term(u)?,
        ..SyncRequest::default()
    };
    returns_json(&request, &request.to_bytes(), SyncRequest::decode);
    Ok(())
}

/// What members of a stream say to each other of their messages must come out as it was put in.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn comparison(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let message = Comparison {
        sender: peer(u)?,
        first: sequence(u)?,
        last: sequence(u)?,
        says: match u.arbitrary::<u8>()? % 3 {
            0 => ComparisonMessage::Asks { applied: index(u)? },
            1 => {
                let digest = RangeDigest { messages: number(u)?, sum: number(u)? };
                ComparisonMessage::Has { digest, applied: index(u)? }
            }
            _ => ComparisonMessage::Differs { of: peer(u)?, more: u.arbitrary()? },
        },
    };
    let bytes = message.to_bytes();
    assert!(Comparison::is_one(&bytes));
    assert_eq!(Comparison::decode(&bytes), Ok(message));
    Ok(())
}

/// A set of sequences must be what a plain set is, whatever is done to it.
///
/// # Errors
/// If the input ends in the middle of a step, which shows nothing less.
pub fn sequence_set(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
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
