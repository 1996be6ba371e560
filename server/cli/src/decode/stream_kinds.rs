//! Decoders for stream and consumer log entries, and for stream catchup messages.

use bytes::{Bytes, BytesMut};
use jetwake::consumer::split_snapshot;
use jetwake::ids::Sequence;
use jetwake::wire::{
    BatchMessage, BatchMessageView, CatchupNote, CatchupState, Comparison, ComparisonMessage,
    ConfigureStream, ConsumerOp, ConsumerState, DeleteBlock, DeleteRange, MessageDelete, Op,
    SequencePair, SequenceSet, StreamMessage, StreamMessageView, StreamPurge, StreamState, s2,
    s2_stream,
};
use serde_json::{Value, json};

use super::fields::{Decoded, binary, list, number, peer, plain, sequence, signed, text};
use super::kinds::{Message, Outcome};
use super::limits::limits;
use super::{assignment_kinds, json_kinds};

/// Maximum sequences to list individually. Larger sets are shown only as blocks or runs.
const MAX_LISTED: u64 = 1_000_000;

pub(super) fn entry(message: &Message) -> Outcome {
    match Op::of(&message.bytes)? {
        Op::AssignStream | Op::UpdateStream | Op::RemoveStream | Op::StreamResized => {
            assignment_kinds::stream(message)
        }
        Op::AssignConsumer
        | Op::RemoveConsumer
        | Op::AssignCompressedConsumer
        | Op::ConsumerResized => assignment_kinds::consumer(message),
        Op::Message | Op::CompressedMessage | Op::Batch | Op::BatchCommit => self::message(message),
        Op::Purge => purge(message),
        Op::DeleteMessage => message_delete(message),
        Op::DeleteRange => delete_range(message),
        Op::ConfigureStream => configure_stream(message),
        Op::Delivered
        | Op::Acks
        | Op::Skip
        | Op::AddPendingRequest
        | Op::RemovePendingRequest
        | Op::ResetSequence => consumer_op(message),
        op => Ok(Decoded::new(message.bytes.clone()).with("op", op.as_u8()).with("unknown", true)),
    }
}

pub(super) fn message(message: &Message) -> Outcome {
    let limits = limits();
    let op = Op::of(&message.bytes)?;
    let mut reencoded = BytesMut::new();
    let (batch, inner) = match op {
        Op::Batch | Op::BatchCommit => {
            let batch = BatchMessage::decode(&message.bytes, &limits)?;
            batch.view().encode_allow_compress(&mut reencoded)?;
            let inner = batch.message().clone();
            (Some(batch), inner)
        }
        _ => {
            let inner = StreamMessage::decode(&message.bytes, &limits)?;
            inner.encode_allow_compress(&mut reencoded);
            (None, inner)
        }
    };
    let batch = batch.as_ref().map(BatchMessage::view);
    Ok(message_fields(inner.view(), batch, reencoded.freeze()).with("op", op.as_u8()))
}

pub(super) fn message_body(message: &Message) -> Outcome {
    let inner = StreamMessage::decode_body(&message.bytes)?;
    let reencoded = inner.to_bytes().slice(1..);
    Ok(message_fields(inner.view(), None, reencoded))
}

pub(super) fn batch_body(message: &Message) -> Outcome {
    let batch = BatchMessage::decode_body(&message.bytes, false, &limits())?;
    let mut reencoded = BytesMut::new();
    let batch = batch.view();
    batch.encode_allow_compress(&mut reencoded)?;
    let reencoded = reencoded.freeze().slice(1..);
    Ok(message_fields(batch.message, Some(batch), reencoded))
}

fn message_fields(
    message: StreamMessageView<'_>,
    batch: Option<BatchMessageView<'_>>,
    reencoded: Bytes,
) -> Decoded {
    Decoded::new(reencoded)
        .with("lseq", sequence(message.sequence))
        .with("ts", signed(message.timestamp))
        .with("subject", text(message.subject))
        .with("subject_hex", binary(message.subject))
        .with("reply", text(message.reply))
        .with("hdr", binary(message.header))
        .with("msg", binary(message.payload))
        .with("sourced", message.sourced)
        .with("batch_id", text(batch.map_or(&[], |batch| batch.batch_id)))
        .with("batch_seq", number(batch.map_or(0, |batch| batch.batch_sequence)))
        .with("batch_commit", batch.is_some_and(|batch| batch.commit))
}

pub(super) fn delete_range(message: &Message) -> Outcome {
    let range = DeleteRange::decode(&message.bytes, &limits())?;
    Ok(Decoded::new(range.to_bytes())
        .with("first", sequence(range.first))
        .with("num", number(range.count)))
}

pub(super) fn message_delete(message: &Message) -> Outcome {
    let delete = MessageDelete::decode(&message.bytes, &limits())?;
    let reencoded = delete.to_bytes();
    let account = delete.client.map_or(Value::Null, |client| client.account.into());
    Ok(Decoded::new(reencoded)
        .with("account", account)
        .with("stream", delete.stream)
        .with("seq", sequence(delete.sequence))
        .with("no_erase", delete.no_erase)
        .with("subject", delete.subject)
        .with("reply", delete.reply))
}

pub(super) fn purge(message: &Message) -> Outcome {
    let purge = StreamPurge::decode(&message.bytes, &limits())?;
    let reencoded = purge.to_bytes();
    let account = purge.client.map_or(Value::Null, |client| client.account.into());
    let request = purge.request.unwrap_or_default();
    Ok(Decoded::new(reencoded)
        .with("account", account)
        .with("stream", purge.stream)
        .with("last_seq", sequence(purge.last))
        .with("req_seq", sequence(request.before))
        .with("req_filter", request.filter)
        .with("req_keep", number(request.keep))
        .with("subject", purge.subject)
        .with("reply", purge.reply))
}

pub(super) fn configure_stream(message: &Message) -> Outcome {
    let entry = ConfigureStream::decode(&message.bytes, &limits())?;
    Ok(Decoded::new(entry.to_bytes()).with("json", text(message.bytes[1..].trim_ascii_end())))
}

pub(super) fn consumer_op(message: &Message) -> Outcome {
    let step = ConsumerOp::decode(&message.bytes)?;
    let op = Op::of(&message.bytes)?.as_u8();
    let decoded = Decoded::new(step.to_bytes()).with("op", op);
    Ok(match step {
        ConsumerOp::Delivered { consumer, stream, count, timestamp } => decoded
            .with("step", "delivered")
            .with("dseq", sequence(consumer))
            .with("sseq", sequence(stream))
            .with("dc", number(count))
            .with("ts", signed(timestamp)),
        ConsumerOp::Acks { consumer, stream } => decoded
            .with("step", "acks")
            .with("dseq", sequence(consumer))
            .with("sseq", sequence(stream)),
        ConsumerOp::Removed { consumer, stream } => decoded
            .with("step", "removed")
            .with("dseq", sequence(consumer))
            .with("sseq", sequence(stream)),
        ConsumerOp::Skip { stream } => decoded.with("step", "skip").with("sseq", sequence(stream)),
        ConsumerOp::Defer { stream } => {
            decoded.with("step", "defer").with("sseq", sequence(stream))
        }
        ConsumerOp::Reserve { stream, timestamp } => decoded
            .with("step", "reserve")
            .with("sseq", sequence(stream))
            .with("ts", signed(timestamp)),
        ConsumerOp::Passed { stream, timestamp } => decoded
            .with("step", "passed")
            .with("sseq", sequence(stream))
            .with("ts", signed(timestamp)),
        ConsumerOp::KeepKey { stream, .. } => {
            decoded.with("step", "keep_key").with("sseq", sequence(stream))
        }
        ConsumerOp::Unreserve { stream, timestamp } => decoded
            .with("step", "unreserve")
            .with("sseq", sequence(stream))
            .with("ts", signed(timestamp)),
        ConsumerOp::ParkLetter { stream } => {
            decoded.with("step", "park_letter").with("sseq", sequence(stream))
        }
        ConsumerOp::DropLetter { stream } => {
            decoded.with("step", "drop_letter").with("sseq", sequence(stream))
        }
        ConsumerOp::DeadLetter { stream, .. } => {
            decoded.with("step", "dead_letter").with("sseq", sequence(stream))
        }
        ConsumerOp::AddPendingRequest { reply } => {
            decoded.with("step", "add_pending_request").with("reply", text(&reply))
        }
        ConsumerOp::RemovePendingRequest { reply } => {
            decoded.with("step", "remove_pending_request").with("reply", text(&reply))
        }
        ConsumerOp::ResetSequence { stream, reply } => {
            decoded.with("step", "reset").with("sseq", sequence(stream)).with("reply", text(&reply))
        }
        _ => decoded.with("unknown", true),
    })
}

pub(super) fn consumer_state(message: &Message) -> Outcome {
    let (acked, encoded) = split_snapshot(&message.bytes)?;
    let prefix = &message.bytes[..message.bytes.len() - encoded.len()];
    let (state, base_seconds) = ConsumerState::decode(&encoded)?;
    let pair = |pair: SequencePair| json!([plain(pair.consumer.get()), plain(pair.stream.get())]);
    let pending = state.pending.iter().map(|(key, pending)| {
        (key.to_string(), json!([sequence(pending.sequence), signed(pending.timestamp)]))
    });
    let redelivered =
        state.redelivered.iter().map(|(key, count)| (key.to_string(), number(*count)));
    let mut decoded = Decoded::new([prefix, &state.to_bytes(base_seconds)].concat().into())
        .with("delivered", pair(state.delivered))
        .with("ack_floor", pair(state.ack_floor))
        .with("pending", Value::Object(pending.collect()))
        .with("redelivered", Value::Object(redelivered.collect()))
        .with("base_seconds", signed(base_seconds));
    if !prefix.is_empty() {
        decoded.fields.insert("acknowledged".into(), list(acked.into_iter().map(sequence)));
    }
    Ok(decoded)
}

pub(super) fn stream_state(message: &Message) -> Outcome {
    let state = StreamState::decode(&message.bytes, &limits())?;
    Ok(state_fields(&state, state.to_bytes()))
}

pub(super) fn catchup_state(message: &Message) -> Outcome {
    let end = CatchupState::decode(&message.bytes, &limits())?;
    Ok(state_fields(&end.state, end.to_bytes())
        .with("applied", number(end.applied.get()))
        .with("served", number(end.served.messages))
        .with("sum", number(end.served.sum)))
}

pub(super) fn comparison(message: &Message) -> Outcome {
    let comparison = Comparison::decode(&message.bytes)?;
    let Comparison { sender, first, last, body } = comparison;
    let decoded = Decoded::new(comparison.to_bytes())
        .with("sender", peer(Some(sender)))
        .with("first_seq", sequence(first))
        .with("last_seq", sequence(last));
    Ok(match body {
        ComparisonMessage::Request { applied } => {
            decoded.with("says", "asks").with("applied", number(applied.get()))
        }
        ComparisonMessage::Response { digest, applied } => decoded
            .with("says", "has")
            .with("applied", number(applied.get()))
            .with("msgs", number(digest.messages))
            .with("sum", number(digest.sum)),
        ComparisonMessage::Differs { of, more } => {
            decoded.with("says", "differs").with("of", peer(Some(of))).with("more", more)
        }
    })
}

fn state_fields(state: &StreamState, reencoded: Bytes) -> Decoded {
    let deleted = state.deleted.iter().flat_map(sequences_of).map(plain);
    let deleted = list_if_short(state.deleted.sequences(), deleted);
    let sources = state.sources.iter().map(|source| {
        let seen = [sequence(source.sequence), text(source.identity)];
        (String::from_utf8_lossy(source.name).into_owned(), Value::from(seen.to_vec()))
    });
    Decoded::new(reencoded)
        .with("msgs", number(state.messages))
        .with("bytes", number(state.bytes.get()))
        .with("first_seq", sequence(state.first))
        .with("last_seq", sequence(state.last))
        .with("failed", number(state.failed))
        .with("num_deleted", number(state.deleted.sequences()))
        .with("blocks", list(state.deleted.iter().map(|block| block_fields(&block))))
        .with("deleted", deleted)
        .with("sources", Value::Object(sources.collect()))
}

/// A list, or a placeholder if it has too many elements.
fn list_if_short(count: u64, elements: impl Iterator<Item = Value>) -> Value {
    if count > MAX_LISTED { "too many to list".into() } else { list(elements) }
}

fn block_fields(block: &DeleteBlock) -> Value {
    let (name, first, last) = match block {
        DeleteBlock::Run { first, count } => {
            // Decoding has checked that a run is not empty and that its end fits in 64 bits.
            ("*server.DeleteRange", *first, first.plus(count.saturating_sub(1)))
        }
        DeleteBlock::Set(set) => {
            ("*avl.SequenceSet", set.first().unwrap_or_default(), set.last().unwrap_or_default())
        }
    };
    json!({
        "type": name, "first": sequence(first), "last": sequence(last), "num": number(block.len()),
    })
}

fn sequences_of(block: DeleteBlock) -> Vec<u64> {
    match block {
        DeleteBlock::Run { first, count } => {
            (0..count).map(|steps| first.plus(steps).get()).collect()
        }
        DeleteBlock::Set(set) => set.iter().map(Sequence::get).collect(),
    }
}

pub(super) fn sequence_set(message: &Message) -> Outcome {
    let set = SequenceSet::decode(&message.bytes, &limits())?;
    // The node count follows the magic and version bytes. Decoding has checked that it is present.
    let nodes = message.bytes.get(2..6).and_then(|nodes| <[u8; 4]>::try_from(nodes).ok());
    let members = list_if_short(set.len(), set.iter().map(|member| plain(member.get())));
    let runs = set.runs().map(|(first, count)| json!([sequence(first), number(count)]));
    let runs = list_if_short(set.runs().count() as u64, runs);
    let edge = |edge: Option<Sequence>| edge.map_or(Value::Null, |edge| plain(edge.get()));
    Ok(Decoded::new(set.to_bytes()?)
        .with("size", plain(set.len()))
        .with("nodes", nodes.map_or(0, u32::from_le_bytes))
        .with("first", edge(set.first()))
        .with("last", edge(set.last()))
        .with("members", members)
        .with("runs", runs))
}

pub(super) fn catchup_message(message: &Message) -> Outcome {
    match message.bytes.first() {
        None => Ok(Decoded::new(Bytes::new()).with("end", true)),
        Some(_) if CatchupState::is_one(&message.bytes) => catchup_state(message),
        Some(_) if Comparison::is_one(&message.bytes) => comparison(message),
        // Stream and consumer info responses arrive on inboxes of the same form.
        Some(b'{') => json_kinds::answer(message),
        Some(_) => entry(message),
    }
}

pub(super) fn catchup_ack(message: &Message) -> Outcome {
    let note = CatchupNote::decode(&message.bytes);
    let abort = match &note {
        CatchupNote::Done => Value::Null,
        CatchupNote::Stop(why) => text(why),
    };
    Ok(Decoded::new(note.to_bytes()).with("abort", abort))
}

pub(super) fn s2_block(message: &Message) -> Outcome {
    let raw = s2::decode_block(&message.bytes, limits().decompressed.get())?;
    let reencoded = s2::encode_block(&raw)?;
    Ok(Decoded::new(reencoded.into()).with("raw", binary(&raw)))
}

pub(super) fn s2_stream(message: &Message) -> Outcome {
    let raw = s2_stream::decode_stream(&message.bytes, limits().decompressed.get())?;
    let mut reencoded = BytesMut::new();
    s2_stream::encode_stream(&raw, &mut reencoded);
    Ok(Decoded::new(reencoded.freeze()).with("raw", binary(&raw)))
}
