//! Short descriptions of stream and consumer operations.

use bytes::Bytes;
use jetwake::wire::{ConsumerAssignment, ConsumerOp, Op, StreamOp};

/// Describes an operation in a stream's log or catchup.
pub(super) fn operation(op: &StreamOp) -> String {
    match op {
        StreamOp::Message(message) if message.is_skip() => "skipped message".into(),
        StreamOp::Message(message) => {
            let size = message.payload().len();
            format!("message {}, {size} bytes", message.subject().escape_ascii())
        }
        StreamOp::Batch(batch) => {
            let batch = batch.view();
            let end = if batch.commit { ", the last" } else { "" };
            format!(
                "message {} of batch {}{end}",
                batch.batch_sequence,
                batch.batch_id.escape_ascii()
            )
        }
        StreamOp::Purge(purge) => format!("purge of {}", printable(&purge.stream)),
        StreamOp::Delete(delete) => format!("deletion of message {}", delete.sequence),
        StreamOp::DeleteRange(range) => {
            format!("{} deleted messages from {}", range.count, range.first)
        }
        StreamOp::Configure(entry) => {
            format!("configuration update of {}", printable(&entry.config.name))
        }
        StreamOp::Unknown { op, bytes } => format!("op {}, {} bytes", op.as_u8(), bytes.len()),
        _ => "unknown operation".into(),
    }
}

/// Describes an operation in a consumer's log.
pub(super) fn consumer_step(step: &ConsumerOp) -> String {
    let pending = |reply: &Bytes| format!("pull request {}", reply.escape_ascii());
    match step {
        ConsumerOp::Delivered { stream, count: 0 | 1, .. } => {
            format!("delivery of message {stream}")
        }
        ConsumerOp::Delivered { stream, count, .. } => {
            format!("delivery of message {stream}, attempt {count}")
        }
        ConsumerOp::Removed { stream, .. } => format!("removal of pending message {stream}"),
        ConsumerOp::Acks { stream, .. } => format!("acknowledgement of message {stream}"),
        ConsumerOp::Skip { stream } => format!("skip to message {stream}"),
        ConsumerOp::Defer { stream } => format!("deferral of message {stream}"),
        ConsumerOp::Reserve { stream, .. } => format!("reservation of message {stream}"),
        ConsumerOp::Unreserve { stream, .. } => format!("unused reservation of message {stream}"),
        ConsumerOp::Passed { stream, .. } => format!("passed message {stream}"),
        ConsumerOp::KeepKey { stream, .. } => format!("key of removed message {stream}"),
        ConsumerOp::ParkLetter { stream } => format!("parked letter of message {stream}"),
        ConsumerOp::DropLetter { stream } => format!("dropped letter of message {stream}"),
        ConsumerOp::DeadLetter { stream, .. } => format!("dead letter of message {stream}"),
        ConsumerOp::AddPendingRequest { reply } => pending(reply),
        ConsumerOp::RemovePendingRequest { reply } => format!("end of {}", pending(reply)),
        ConsumerOp::ResetSequence { stream, .. } => format!("reset to message {stream}"),
        _ => "unknown consumer operation".into(),
    }
}

/// Describes a consumer assignment in the meta group's log.
pub(super) fn consumer_assignment(data: &[u8], assignment: &ConsumerAssignment) -> String {
    let what = match Op::of(data) {
        Ok(Op::RemoveConsumer) => "removal",
        Ok(Op::ConsumerResized) => "resize completion",
        _ => "assignment",
    };
    let (name, stream) = (printable(&assignment.name), printable(&assignment.stream));
    format!("{what} of consumer {name} of {stream}")
}

/// Escapes text so that it cannot control a terminal.
pub(super) fn printable(text: &str) -> String {
    text.escape_debug().to_string()
}
