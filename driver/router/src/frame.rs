//! The frames of a route, which is the connection between the routers of two nodes.
//!
//! A frame is its length in four bytes, a kind, a byte of flags, and fields that each begin with
//! their length in four bytes. Numbers are little-endian. A receiver skips unknown kinds and further
//! fields, so that a later version can add both.

use crate::protocol::{Message, Parsed, Violation};
use crate::table::{Members, Space};

/// Maximum size of a frame: a message of the highest `max_payload`, with its subjects and groups.
const MAX_FRAME: usize = 80 << 20;
const MALFORMED: Violation = "malformed frame";

/// A message on its way to subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Routed<'a> {
    pub(crate) space: Space,
    /// The subject that selects the subscribers. They see the message's own.
    pub(crate) to: &'a [u8],
    /// Whether the JetStream of a node may receive the message.
    pub(crate) for_nodes: bool,
    pub(crate) message: Message<'a>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Frame<'a> {
    Ping,
    /// The address for clients, which is empty if clients must not move to the sender.
    Address(&'a [u8]),
    /// The sender's subscribers of a subject and queue group.
    Interest {
        space: Space,
        subject: &'a [u8],
        queue: &'a [u8],
        members: Members,
    },
    /// A message, and the queue groups that the receiver serves, each followed by a space.
    Message(Routed<'a>, &'a [u8]),
    /// A monitoring request.
    Request(Space, Message<'a>),
}

impl<'a> Frame<'a> {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let mut write = |kind: u8, space: Space, flag: bool, fields: &[&[u8]]| {
            let length = 2 + fields.iter().map(|field| 4 + field.len()).sum::<usize>();
            out.reserve(4 + length);
            out.extend((length as u32).to_le_bytes());
            out.extend([kind, space as u8 | u8::from(flag) << 1]);
            for field in fields {
                out.extend((field.len() as u32).to_le_bytes());
                out.extend_from_slice(field);
            }
        };
        match *self {
            Self::Ping => write(0, Space::Application, false, &[]),
            Self::Address(address) => write(1, Space::Application, false, &[address]),
            Self::Interest { space, subject, queue, members } => {
                write(2, space, members.node, &[subject, queue, &members.clients.to_le_bytes()]);
            }
            Self::Message(Routed { space, to, for_nodes, message }, queues) => {
                let Message { subject, reply, header, payload } = message;
                let to = if to == subject { &[] } else { to };
                write(3, space, for_nodes, &[subject, reply, header, payload, to, queues]);
            }
            Self::Request(space, Message { subject, reply, header, payload }) => {
                write(4, space, false, &[subject, reply, header, payload]);
            }
        }
    }

    pub(crate) fn parse(input: &'a [u8]) -> Result<Parsed<Self>, Violation> {
        let Some((length, rest)) = input.split_first_chunk() else { return Ok(Parsed::Needs(4)) };
        let length = u32::from_le_bytes(*length) as usize;
        if length > MAX_FRAME {
            return Err(MALFORMED);
        }
        let Some(body) = rest.get(..length) else { return Ok(Parsed::Needs(4 + length)) };
        Ok(Parsed::Complete(Self::from_body(body).ok_or(MALFORMED)?, 4 + length))
    }

    fn from_body(body: &'a [u8]) -> Option<Self> {
        let (&[kind, flags], mut rest) = body.split_first_chunk()?;
        let space = if flags & 1 == 0 { Space::Application } else { Space::System };
        let flag = flags & 2 != 0;
        let mut next = || {
            let (length, after) = rest.split_first_chunk()?;
            let (field, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            rest = after;
            Some(field)
        };
        Some(match kind {
            1 => Self::Address(next()?),
            2 => {
                let (subject, queue) = (next()?, next()?);
                let clients = u32::from_le_bytes(next()?.try_into().ok()?);
                Self::Interest { space, subject, queue, members: Members { clients, node: flag } }
            }
            3 | 4 => {
                let message =
                    Message { subject: next()?, reply: next()?, header: next()?, payload: next()? };
                if kind == 4 {
                    return Some(Self::Request(space, message));
                }
                let to = Some(next()?).filter(|to| !to.is_empty()).unwrap_or(message.subject);
                Self::Message(Routed { space, to, for_nodes: flag, message }, next()?)
            }
            _ => Self::Ping,
        })
    }
}
