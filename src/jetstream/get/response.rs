//! Encodes the responses to direct gets and `STREAM.MSG.GET`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::command::Message;
use crate::ids::Sequence;
use crate::internal::stored_header::for_client;
use crate::wire::GoTime;

/// The fields that a direct get adds to a message. The last two are its [`position`] in a batch.
const ADDED: [&str; 6] = [
    "Nats-Stream",
    "Nats-Subject",
    "Nats-Sequence",
    "Nats-Time-Stamp",
    "Nats-Num-Pending",
    "Nats-Last-Sequence",
];

/// The header of a status message. `status` may continue with fields.
pub(super) fn status(status: &str) -> Bytes {
    format!("NATS/1.0 {status}\r\n\r\n").into()
}

/// The fields that tell a client how far a batch has come.
pub(super) fn position(pending: u64, last: Sequence) -> String {
    format!("\r\nNats-Num-Pending: {pending}\r\nNats-Last-Sequence: {last}")
}

/// The stored header, followed by the message's metadata and `position`.
pub(super) fn direct_header(stream: &str, message: &Message, position: &str) -> Bytes {
    let added = if position.is_empty() { &ADDED[..4] } else { &ADDED[..] };
    let header = for_client(&message.header, !message.payload.is_empty(), added);
    let stored = header.len().checked_sub(2).filter(|length| *length > 0);
    let start = stored.map_or(&b"NATS/1.0\r\n"[..], |length| &header[..length]);
    let (sequence, time) = (message.sequence, GoTime::from_time(message.time));
    let end = format!("\r\nNats-Sequence: {sequence}\r\nNats-Time-Stamp: {time}{position}\r\n\r\n");
    let (stream, subject) = (stream.as_bytes(), &message.subject[..]);
    [start, b"Nats-Stream: ", stream, b"\r\nNats-Subject: ", subject, end.as_bytes()]
        .concat()
        .into()
}

/// Upstream: `JSApiMsgGetResponse`.
pub(super) fn json(message: &Message, with_header: bool) -> Bytes {
    let subject = serde_json::Value::from(String::from_utf8_lossy(&message.subject));
    let kind = "io.nats.jetstream.api.v1.stream_msg_get_response";
    let sequence = message.sequence;
    let mut json = format!(r#"{{"type":"{kind}","message":{{"subject":{subject},"seq":{sequence}"#)
        .into_bytes();
    let header = if with_header { &message.header[..] } else { &[] };
    for (key, bytes) in [(r#","hdrs":""#, header), (r#","data":""#, &message.payload)] {
        if !bytes.is_empty() {
            json.extend_from_slice(key.as_bytes());
            put_base64(&mut json, bytes);
            json.push(b'"');
        }
    }
    let time = GoTime::from_time(message.time);
    json.extend_from_slice(format!(r#","time":"{time}"}}}}"#).as_bytes());
    json.into()
}

fn put_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    out.reserve(bytes.len().div_ceil(3) * 4 + 64);
    for group in bytes.chunks(3) {
        let mut word = [0; 4];
        word[..group.len()].copy_from_slice(group);
        let bits = u32::from_be_bytes(word);
        let mut digits = [26, 20, 14, 8].map(|shift| DIGITS[(bits >> shift & 63) as usize]);
        digits[group.len() + 1..].fill(b'=');
        out.extend_from_slice(&digits);
    }
}
