//! The messages on `$JSC.SOURCE.<node>`, between a mirror or source and an origin in its cluster.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{PeerId, Sequence};
use crate::internal::binary::{DecodeError, EncodeError};
use crate::time::Time;

/// The name of a link's stream, and the link's key in that stream.
pub type Holder = (String, String);

/// A message as clients see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The stream sequence.
    pub sequence: Sequence,
    /// The wall-clock time at which the leader accepted the message.
    pub time: Time,
    /// The subject.
    pub subject: Bytes,
    /// The header block, or empty.
    pub header: Bytes,
    /// The body.
    pub payload: Bytes,
}

/// Names a request, and is repeated in its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// The group of the requesting stream, on its node.
    pub group: u32,
    /// The link's random id.
    pub link: u64,
    /// The first sequence that the link needs.
    pub from: Sequence,
}

/// A request for an origin's next messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Names the request.
    pub ticket: Ticket,
    /// The origin's account.
    pub account: String,
    /// The origin's name.
    pub stream: String,
    /// The origin's identity, which is empty for a stream from the servers' settings. For an origin
    /// in memory, `-` and its incarnation follow once the link knows that.
    pub identity: String,
    /// The earliest timestamp of the first message.
    pub start_time: Option<i64>,
    /// The subjects to copy; empty for all.
    pub filters: Vec<String>,
    /// Zero if the request only reports `committed`, and needs no response.
    pub max_bytes: u64,
    /// The link, as the origin knows it from the assignments.
    pub holder: Holder,
    /// The sequence through which the link's stream has committed what it wants.
    pub committed: Sequence,
    /// The sequence and the timestamp of the newest message that the link has copied. It follows the
    /// request as an empty message. Those before it name older messages that the link has copied.
    #[serde(skip)]
    pub newest: Option<(Sequence, i64)>,
}

/// The state of the origin that a batch of messages comes with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// Names the request.
    pub ticket: Ticket,
    /// The sequence through which the batch has every requested message.
    pub through: Sequence,
    /// The origin's last sequence.
    pub last: Sequence,
    /// The number of matching messages after `through`.
    pub pending: u64,
}

/// A message between a link and its origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exchange {
    /// A link asks for messages.
    Request(Request),
    /// The origin responds with messages.
    Batch(Batch),
    /// The sender no longer serves the origin, or cannot read it. If the origin went back, four empty
    /// messages follow, whose sequences say where it has left the link's history.
    Unavailable(Ticket, Option<String>),
    /// The origin has this identity, which includes another incarnation than the request's.
    Identity(Ticket, String),
}

/// Decodes a payload. The messages share its bytes.
pub(super) fn decode(payload: &Bytes) -> Result<(PeerId, Exchange, Vec<Message>), DecodeError> {
    let ((sender, mut exchange), mut rest) = postcard::take_from_bytes(payload)?;
    let mut messages = Vec::new();
    while !rest.is_empty() {
        let (fields, after) = postcard::take_from_bytes::<(Sequence, Time, [&[u8]; 3])>(rest)?;
        let (sequence, time, parts) = fields;
        let [subject, header, payload] = parts.map(|part| payload.slice_ref(part));
        messages.push(Message { sequence, time, subject, header, payload });
        rest = after;
    }
    if let Exchange::Request(request) = &mut exchange {
        request.newest = messages.pop().map(|it| (it.sequence, it.time.as_timestamp()));
    }
    Ok((sender, exchange, messages))
}

pub(super) fn encode(
    sender: PeerId,
    exchange: &Exchange,
    messages: &[Message],
) -> Result<Bytes, EncodeError> {
    let size = |it: &Message| it.subject.len() + it.header.len() + it.payload.len() + 32;
    let buffer = Vec::with_capacity(messages.iter().map(size).sum::<usize>() + 128);
    let mut buffer = postcard::serialize_with_flavor(&(sender, exchange), buffer)?;
    for Message { sequence, time, subject, header, payload } in messages {
        buffer =
            postcard::serialize_with_flavor(&(sequence, time, subject, header, payload), buffer)?;
    }
    if let Exchange::Request(Request { newest: Some((sequence, time)), .. }) = exchange {
        let time = Time::from_nanos(time.cast_unsigned());
        buffer = postcard::serialize_with_flavor(&(sequence, time, [""; 3]), buffer)?;
    }
    Ok(buffer.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_keeps_the_bytes_of_the_previous_release() {
        let sender = PeerId::from_name("n1");
        let (ticket, holder) = ((1_u32, 2_u64, Sequence::new(3)), ("M", "O"));
        let origin = ("$G", "O", "id", None::<i64>, Vec::<String>::new());
        let released = (sender, 0_u32, ticket, origin, 100_u64, holder, Sequence::new(2));
        let released = Bytes::from(postcard::to_vec(&released).unwrap());
        let Ok((_, Exchange::Request(mut request), _)) = decode(&released) else { panic!() };
        assert_eq!((request.committed, request.newest), (Sequence::new(2), None));

        request.newest = Some((Sequence::new(2), 7));
        let current = encode(sender, &Exchange::Request(request.clone()), &[]).unwrap();
        assert!(current.starts_with(&released));
        let Ok((_, Exchange::Request(decoded), _)) = decode(&current) else { panic!() };
        assert_eq!(decoded.newest, request.newest);
    }
}
