//! The messages between a link and an origin in the same cluster. Any of them may be lost, repeated
//! or late.
//!
//! Each node has a subject of its own, which nodes of the first release never subscribe to. A
//! payload is the sender's id and an [`Exchange`] in postcard, followed by a batch's messages.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::holds::Holder;
use crate::command::{Command, Destination, Message, Report};
use crate::ids::{PeerId, Sequence};
use crate::node::Node;
use crate::subject::Subject;
use crate::time::Time;

pub(super) fn subject(node: PeerId) -> Subject {
    Subject::from(format!("$JSC.SOURCE.{node}"))
}

/// Names a request, and is repeated in its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ticket {
    /// The group of the requesting stream, on its node.
    pub(super) group: u32,
    pub(super) link: u64,
    /// The first sequence that the link needs.
    pub(super) from: Sequence,
}

/// A request for an origin's next messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) ticket: Ticket,
    pub(super) account: String,
    pub(super) stream: String,
    /// The origin's identity, which is empty for a stream from the servers' settings. For an origin
    /// in memory, `-` and its incarnation follow once the link knows that.
    pub(super) identity: String,
    /// The earliest timestamp of the first message.
    pub(super) start_time: Option<i64>,
    pub(super) filters: Vec<String>,
    /// Zero if the request only reports `committed`, and needs no response.
    pub(super) max_bytes: u64,
    pub(super) holder: Holder,
    /// The sequence through which the link's stream has committed what it wants.
    pub(super) committed: Sequence,
    /// The sequence and the timestamp of a mirror's newest message. It follows the request as an
    /// empty message, which nodes of the previous release ignore.
    #[serde(skip)]
    pub(super) newest: Option<(Sequence, i64)>,
}

/// The state of the origin that a batch of messages comes with.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Batch {
    pub(super) ticket: Ticket,
    /// The sequence through which the batch has every requested message.
    pub(super) through: Sequence,
    /// The origin's last sequence.
    pub(super) last: Sequence,
    /// The number of matching messages after `through`.
    pub(super) pending: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Exchange {
    Request(Request),
    Batch(Batch),
    /// The sender no longer serves the origin, or cannot read it.
    Unavailable(Ticket, Option<String>),
    /// The origin has this identity, which includes another incarnation than the request's.
    Identity(Ticket, String),
}

/// The part of an identity that follows from the origin's assignment.
pub(super) fn assigned_part(identity: &str) -> &str {
    identity.split_once('-').map_or(identity, |(assigned, _)| assigned)
}

/// Decodes a payload. The messages share its bytes.
fn decode(payload: &Bytes) -> postcard::Result<(PeerId, Exchange, Vec<Message>)> {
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

fn encode(sender: PeerId, exchange: &Exchange, messages: &[Message]) -> postcard::Result<Bytes> {
    let size = |it: &Message| it.subject.len() + it.header.len() + it.payload.len() + 32;
    let buffer = Vec::with_capacity(messages.iter().map(size).sum::<usize>() + 128);
    let mut buffer = postcard::to_extend(&(sender, exchange), buffer)?;
    for Message { sequence, time, subject, header, payload } in messages {
        buffer = postcard::to_extend(&(sequence, time, subject, header, payload), buffer)?;
    }
    if let Exchange::Request(Request { newest: Some((sequence, time)), .. }) = exchange {
        let time = Time::from_nanos(time.cast_unsigned());
        buffer = postcard::to_extend(&(sequence, time, [""; 3]), buffer)?;
    }
    Ok(buffer.into())
}

impl Node {
    /// Sends an exchange to another node.
    pub(super) fn send_copy_exchange(
        &mut self,
        to: PeerId,
        exchange: &Exchange,
        messages: &[Message],
    ) {
        if let Ok(payload) = encode(self.me, exchange, messages) {
            let (subject, to) = (subject(to), Destination::Peers(Arc::from([to])));
            self.out.push(Command::Send { to, subject, reply: None, payload });
        }
    }

    /// Handles a peer's message if it is an exchange, and returns whether it is.
    pub(in crate::node) fn receive_for_sourcing(
        &mut self,
        from: Option<PeerId>,
        subject: &Subject,
        payload: &Bytes,
    ) -> bool {
        let Some(meta) = self.meta.filter(|_| self.sourcing.subject.as_ref() == Some(subject))
        else {
            return false;
        };
        match decode(payload) {
            Ok((sender, exchange, messages)) => {
                // Other clusters may use the same NATS server for their peers.
                let member = self.group_at(meta).is_some_and(|group| group.has(sender));
                if member && sender != self.me && from.is_none_or(|from| from == sender) {
                    self.handle_copy_exchange(sender, exchange, messages);
                }
            }
            Err(error) => {
                self.out.report(meta, Report::Refused { from, why: format!("{subject}: {error}") });
            }
        }
        true
    }

    /// Handles an exchange from another node, or from this one.
    pub(super) fn handle_copy_exchange(
        &mut self,
        sender: PeerId,
        exchange: Exchange,
        messages: Vec<Message>,
    ) {
        match exchange {
            Exchange::Request(request) => drop(self.open_session(sender, request)),
            Exchange::Batch(batch) => self.handle_batch(sender, batch, messages),
            Exchange::Unavailable(ticket, why) => self.handle_unavailable(ticket, why),
            Exchange::Identity(ticket, identity) => self.handle_identity(ticket, &identity),
        }
    }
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
        let released = Bytes::from(postcard::to_allocvec(&released).unwrap());
        let Ok((_, Exchange::Request(mut request), _)) = decode(&released) else { panic!() };
        assert_eq!((request.committed, request.newest), (Sequence::new(2), None));

        request.newest = Some((Sequence::new(2), 7));
        let current = encode(sender, &Exchange::Request(request.clone()), &[]).unwrap();
        assert!(current.starts_with(&released));
        let Ok((_, Exchange::Request(decoded), _)) = decode(&current) else { panic!() };
        assert_eq!(decoded.newest, request.newest);
    }
}
