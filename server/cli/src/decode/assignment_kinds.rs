//! Decoders for stream and consumer assignments.

use bytes::Bytes;
use jetwake::wire::{
    AssignmentReport, ConsumerAssignment, ConsumerChange, MetaSnapshot, Op, RaftGroup,
    StreamAssignment, StreamChange, Unsupported, s2, s2_stream::decode_stream,
};
use serde_json::{Value, json};

use super::fields::{Decoded, list, peer, text};
use super::kinds::{Message, Outcome};
use super::limits::limits;

pub(super) fn stream(message: &Message) -> Outcome {
    let assignment = StreamAssignment::decode(&message.bytes, &limits())?;
    let (action, reencoded) = match Op::of(&message.bytes)? {
        Op::UpdateStream => ("update", assignment.encode_update()),
        Op::RemoveStream => ("remove", assignment.encode_remove()),
        Op::StreamResized => ("resized", assignment.to_bytes(StreamChange::Resized)),
        _ => ("assign", assignment.encode_assign()),
    };
    let decoded = Decoded::new(reencoded)
        .with("action", action)
        .with("stream", assignment.config.name)
        .with("sync", assignment.sync)
        .with("json", json_document(&message.bytes));
    Ok(with_group(decoded, &assignment.group, assignment.unsupported.as_ref()))
}

pub(super) fn consumer(message: &Message) -> Outcome {
    let limits = limits();
    let assignment = ConsumerAssignment::decode(&message.bytes, &limits)?;
    let op = Op::of(&message.bytes)?;
    let (action, reencoded) = match op {
        Op::RemoveConsumer => ("remove", assignment.encode_remove()),
        Op::ConsumerResized => ("resized", assignment.to_bytes(ConsumerChange::Resized)),
        Op::AssignCompressedConsumer => ("assign", assignment.encode_assign_compressed()),
        _ => ("assign", assignment.encode_assign()),
    };
    let json = match op {
        Op::AssignCompressedConsumer => {
            let document = decode_stream(&message.bytes.slice(1..), limits.decompressed.get())?;
            text(document.trim_ascii())
        }
        _ => json_document(&message.bytes),
    };
    let decoded = Decoded::new(reencoded)
        .with("action", action)
        .with("stream", assignment.stream)
        .with("consumer", assignment.name)
        .with("json", json);
    Ok(with_group(decoded, &assignment.group, assignment.unsupported.as_ref()))
}

/// A server's report on a stream or consumer. A compressed report is re-encoded uncompressed.
pub(super) fn report(message: &Message) -> Outcome {
    let report = AssignmentReport::decode(&message.bytes, &limits())?;
    let document = report.to_bytes();
    let error = report.error().map_or(Value::Null, |error| error.to_string().into());
    Ok(Decoded::new(document.clone())
        .with("account", report.account)
        .with("stream", report.stream)
        .with("consumer", report.consumer)
        .with("error", error)
        .with("json", text(&document)))
}

pub(super) fn meta_snapshot(message: &Message) -> Outcome {
    let snapshot = MetaSnapshot::decode(&message.bytes, &limits())?;
    let streams = snapshot.streams.iter().map(|meta| {
        let group = &meta.stream.group;
        let consumers = meta.consumers.iter().map(|consumer| consumer.name.clone().into());
        json!({
            "stream": meta.stream.config.name, "group": group.name,
            "peers": list(group.peers.iter().map(|id| peer(Some(*id)))),
            "consumers": list(consumers),
        })
    });
    // Show the original document: newer servers may write fields that jetwake ignores.
    let document = match message.bytes.len() {
        0 => Value::Null,
        _ => text(&s2::decode_block(&message.bytes, limits().decompressed.get())?),
    };
    Ok(Decoded::new(snapshot.encode()?).with("streams", list(streams)).with("json", document))
}

/// The JSON document after the op byte.
fn json_document(bytes: &Bytes) -> Value {
    text(bytes.get(1..).unwrap_or_default().trim_ascii())
}

fn with_group(decoded: Decoded, group: &RaftGroup, unsupported: Option<&Unsupported>) -> Decoded {
    let unsupported = unsupported.map(|unsupported| unsupported.reason.clone());
    decoded
        .with("group", group.name.clone())
        .with("peers", list(group.peers.iter().map(|id| peer(Some(*id)))))
        .with("preferred", peer(group.preferred))
        .with("unsupported", unsupported)
}
