//! The frames of a route, which is the connection between the routers of two nodes.
//!
//! A frame is its length in four bytes, a kind, a byte of flags, and fields that each begin with
//! their length in four bytes. Numbers are little-endian. A receiver skips unknown kinds and further
//! fields, so that a later version can add both. The frames of a named account have kinds of their
//! own and begin with the name.

use std::time::Duration;

use crate::account_limits::{Category, ConnectionCount, Kind};
use crate::accounts::{Accounts, Space};
use crate::envelope::{Audience, Envelope, RoutingSubject};
use crate::leaves::ClusterId;
use crate::protocol::{Message, Parsed, Violation};
use crate::remote_pulls::Notice;
use crate::table::Members;

/// Maximum size of a frame: a message of the highest `max_payload`, with its subjects and groups.
const MAX_FRAME: usize = 80 << 20;
/// The bit of a kind that marks the frame of a named account.
const NAMED: u8 = 0x80;
const MALFORMED: Violation = "malformed frame";
/// The flags of a message beside its audience. A server of 0.4.0 ignores them.
const FROM_LEAF: u8 = 4;
const CONFIDENTIAL: u8 = 8;
const IMPORTED: u8 = 16;

/// The part of a message's way that a frame covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leg {
    /// From the publisher's node, for all subscribers.
    First = 3,
    /// Back to that node, for the queue groups that had no member to take it.
    Back = 7,
    /// From that node again, for those groups only.
    Again = 8,
    /// Like `First`, for the dry run of a trace.
    DryRun = 9,
}

/// What the receiver of a message is to do with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Order<'a> {
    pub(crate) leg: Leg,
    /// The queue groups that the receiver serves, each followed by a space.
    pub(crate) queues: &'a [u8],
    /// Numbers of connections on the publisher's node, in eight bytes each: the client that must not
    /// get the message, and the routes that it has taken. If it is empty, the message is not returned.
    pub(crate) trail: &'a [u8],
    /// The receiver's place in the message's trace; empty if it is not traced.
    pub(crate) hop: &'a [u8],
    /// The cluster behind a leaf connection that has published the message, and so must not get it.
    pub(crate) origin: ClusterId,
    /// Whether isolated leaf connections must not get it.
    pub(crate) is_from_leaf: bool,
    /// Whether it comes from another account.
    pub(crate) is_imported: bool,
    /// Whether it is a request or response of an auth callout.
    pub(crate) is_confidential: bool,
}

impl<'a> Order<'a> {
    pub(crate) fn new(leg: Leg) -> Self {
        Self {
            leg,
            queues: b"",
            trail: b"",
            hop: b"",
            origin: ClusterId::default(),
            is_from_leaf: false,
            is_imported: false,
            is_confidential: false,
        }
    }

    /// The numbers in the trail.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> + use<'a> {
        self.trail.as_chunks().0.iter().copied().map(u64::from_le_bytes)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Frame<'a> {
    Ping,
    /// The addresses for clients, which are empty if clients must not move to the sender.
    Address {
        standard: &'a [u8],
        websocket: &'a [u8],
        leaves: &'a [u8],
    },
    /// The sender's subscribers of a subject and queue group.
    Interest {
        space: Space,
        subject: &'a [u8],
        queue: &'a [u8],
        members: Members,
    },
    /// The subscribers among those in one cluster of the sender's spokes. It follows the `Interest`.
    LeafInterest {
        space: Space,
        subject: &'a [u8],
        queue: &'a [u8],
        origin: ClusterId,
        weight: u32,
    },
    Message(Envelope<'a>, Order<'a>),
    /// A monitoring request.
    Request(Space, Message<'a>),
    /// JetStream's response to an operator's request.
    Response(Message<'a>),
    /// Whether the sender's JetStream has too many waiting messages of an account.
    Full(Space, bool),
    /// Whether the sender's clients have too much of JetStream's output unwritten in an account. The sender
    /// repeats that with each ping.
    OutputFull(Space, bool),
    /// The sender's JetStream has a large message for a client of the receiver.
    AskForCredit {
        space: Space,
        inbox: &'a [u8],
        bytes: u64,
    },
    /// The response, with the inbox.
    Credit(Space, &'a [u8]),
    /// Begins a hold for these subjects, which spaces separate.
    Hold {
        space: Space,
        name: &'a [u8],
        subjects: &'a [u8],
    },
    /// Ends the hold of this name.
    Release(Space, &'a [u8]),
    /// A numbered [`Barrier`](crate::Barrier), and the response to one.
    Barrier(u64),
    Passed(u64),
    /// Ends the [pulls](crate::pulls) to a subject.
    EndPulls(Space, &'a [u8]),
    /// The sender's [`id`](crate::Identity::id).
    ServerId(&'a [u8]),
    /// The sender's clients or leaf connections in an account that has a [limit](crate::account_limits) on them.
    Connections(Category, ConnectionCount),
    /// Revokes the [pulls](crate::pulls) that have this number in their header.
    RevokePulls(Space, u64),
    /// A pull that has [left the cluster](crate::remote_pulls), or its end.
    RemotePull(Notice<'a>),
}

impl<'a> Frame<'a> {
    /// The account whose clients have caused the frame.
    pub(crate) const fn space(&self) -> Space {
        match *self {
            Self::Interest { space, .. }
            | Self::LeafInterest { space, .. }
            | Self::Message(Envelope { space, .. }, _)
            | Self::RemotePull(Notice { space, .. })
            | Self::Request(space, _) => space,
            _ => Space::System,
        }
    }

    pub(crate) fn write(&self, accounts: &Accounts, out: &mut Vec<u8>) {
        let mut write = |kind: u8, space: Space, flags: u8, fields: &[&[u8]]| {
            let name =
                matches!(space, Space::Account(1..)).then(|| accounts.name(space).as_bytes());
            let fields = || name.iter().chain(fields);
            let length = 2 + fields().map(|field| 4 + field.len()).sum::<usize>();
            out.reserve(4 + length);
            out.extend((length as u32).to_le_bytes());
            out.extend([
                kind | name.map_or(0, |_| NAMED),
                u8::from(space == Space::System) | flags << 1,
            ]);
            for field in fields() {
                out.extend((field.len() as u32).to_le_bytes());
                out.extend_from_slice(field);
            }
        };
        match *self {
            Self::Ping => write(0, Space::GLOBAL, 0, &[]),
            Self::Address { standard, websocket, leaves } => {
                let count = if leaves.is_empty() { 2 } else { 3 };
                write(1, Space::GLOBAL, 0, &[standard, websocket, leaves][..count])
            }
            Self::Interest { space, subject, queue, members } => {
                let Members { clients, direct, node, are_congested } = members;
                let fields = [subject, queue, &clients.to_le_bytes(), &direct.to_le_bytes()];
                let count = if direct == clients { 3 } else { 4 };
                write(2, space, u8::from(node) | u8::from(are_congested) << 1, &fields[..count]);
            }
            Self::LeafInterest { space, subject, queue, origin, weight } => write(
                20,
                space,
                0,
                &[subject, queue, &origin.0.to_le_bytes(), &weight.to_le_bytes()],
            ),
            Self::Message(envelope, order) => {
                let Envelope { space, audience, reply, header, payload, .. } = envelope;
                let Order { leg, queues, trail, hop, origin, .. } = order;
                let subject = envelope.shown.text();
                let to = if envelope.is_delivery() { envelope.to.0 } else { &[] };
                let mut flags = match audience {
                    Audience::Clients => 0,
                    Audience::All => 1,
                    Audience::Nodes => 3,
                };
                flags |= if order.is_from_leaf { FROM_LEAF } else { 0 };
                flags |= if order.is_imported { IMPORTED } else { 0 };
                flags |= if order.is_confidential { CONFIDENTIAL } else { 0 };
                let cluster = &origin.0.to_le_bytes();
                let fields = [subject, reply, header, payload, to, queues, trail, hop, cluster];
                let count = match origin == ClusterId::default() {
                    true if trail.is_empty() && hop.is_empty() => 6,
                    true => 8,
                    false => 9,
                };
                write(leg as u8, space, flags, &fields[..count]);
            }
            Self::Request(space, Message { subject, reply, header, payload }) => {
                write(4, space, 0, &[subject, reply, header, payload]);
            }
            Self::Full(space, is_full) => write(6, space, is_full.into(), &[]),
            Self::OutputFull(space, is_full) => write(10, space, is_full.into(), &[]),
            Self::Hold { space, name, subjects } => write(11, space, 0, &[name, subjects]),
            Self::Release(space, name) => write(12, space, 0, &[name]),
            Self::AskForCredit { space, inbox, bytes } => {
                write(15, space, 0, &[inbox, &bytes.to_le_bytes()])
            }
            Self::Credit(space, inbox) => write(16, space, 0, &[inbox]),
            Self::EndPulls(space, subject) => write(17, space, 0, &[subject]),
            Self::ServerId(id) => write(18, Space::GLOBAL, 0, &[id]),
            Self::RevokePulls(space, puller) => write(22, space, 0, &[&puller.to_le_bytes()]),
            Self::RemotePull(notice) => {
                let Notice {
                    space,
                    inbox,
                    subject,
                    published,
                    user,
                    lifetime,
                    is_ended,
                    is_relayed,
                } = notice;
                let flags = u8::from(is_ended) | u8::from(is_relayed) << 1;
                let millis = lifetime.unwrap_or_default().as_millis() as u64;
                let fields = [inbox, subject, published, user, &millis.to_le_bytes()];
                write(23, space, flags, &fields[..4 + usize::from(lifetime.is_some())]);
            }
            Self::Connections(Category { space, kind }, ConnectionCount { count, newest }) => {
                let kind = if kind == Kind::Client { 19 } else { 21 };
                write(kind, space, 0, &[&count.to_le_bytes(), &newest.to_le_bytes()])
            }
            Self::Barrier(number) => write(13, Space::GLOBAL, 0, &[&number.to_le_bytes()]),
            Self::Passed(number) => write(14, Space::GLOBAL, 0, &[&number.to_le_bytes()]),
            Self::Response(Message { subject, reply, header, payload }) => {
                write(5, Space::System, 0, &[subject, reply, header, payload]);
            }
        }
    }

    pub(crate) fn parse(
        accounts: &mut Accounts,
        input: &'a [u8],
    ) -> Result<Parsed<Self>, Violation> {
        let Some((length, rest)) = input.split_first_chunk() else { return Ok(Parsed::Needs(4)) };
        let length = u32::from_le_bytes(*length) as usize;
        if length > MAX_FRAME {
            return Err(MALFORMED);
        }
        let Some(body) = rest.get(..length) else { return Ok(Parsed::Needs(4 + length)) };
        Ok(Parsed::Complete(Self::from_body(accounts, body).ok_or(MALFORMED)?, 4 + length))
    }

    fn from_body(accounts: &mut Accounts, body: &'a [u8]) -> Option<Self> {
        let (&[kind, flags], mut rest) = body.split_first_chunk()?;
        let mut next = || {
            let (length, after) = rest.split_first_chunk()?;
            let (field, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            rest = after;
            Some(field)
        };
        let space = if kind & NAMED != 0 {
            let Some(space) = accounts.learn(next()?) else { return Some(Self::Ping) };
            space
        } else if flags & 1 == 0 {
            Space::GLOBAL
        } else {
            Space::System
        };
        let (kind, node) = (kind & !NAMED, flags & 2 != 0);
        Some(match kind {
            1 => Self::Address {
                standard: next()?,
                websocket: next().unwrap_or_default(),
                leaves: next().unwrap_or_default(),
            },
            2 => {
                let (subject, queue) = (next()?, next()?);
                let clients = u32::from_le_bytes(next()?.try_into().ok()?);
                let direct = next().and_then(|field| field.try_into().ok()).map(u32::from_le_bytes);
                Self::Interest {
                    space,
                    subject,
                    queue,
                    members: Members {
                        clients,
                        direct: direct.unwrap_or(clients).min(clients),
                        node,
                        are_congested: flags & 4 != 0 && clients > 0,
                    },
                }
            }
            6 => Self::Full(space, node),
            10 => Self::OutputFull(space, node),
            11 => Self::Hold { space, name: next()?, subjects: next()? },
            12 => Self::Release(space, next()?),
            13 => Self::Barrier(u64::from_le_bytes(next()?.try_into().ok()?)),
            14 => Self::Passed(u64::from_le_bytes(next()?.try_into().ok()?)),
            15 => Self::AskForCredit {
                space,
                inbox: next()?,
                bytes: u64::from_le_bytes(next()?.try_into().ok()?),
            },
            16 => Self::Credit(space, next()?),
            17 => Self::EndPulls(space, next()?),
            18 => Self::ServerId(next()?),
            19 | 21 => {
                let kind = if kind == 19 { Kind::Client } else { Kind::Leaf };
                let mut number = || Some(u64::from_le_bytes(next()?.try_into().ok()?));
                let count = ConnectionCount { count: number()?, newest: number()? };
                Self::Connections(Category { space, kind }, count)
            }
            22 => Self::RevokePulls(space, u64::from_le_bytes(next()?.try_into().ok()?)),
            23 => Self::RemotePull(Notice {
                space,
                inbox: next()?,
                subject: next()?,
                published: next()?,
                user: next()?,
                lifetime: (next().and_then(|field| field.try_into().ok()))
                    .map(|millis| Duration::from_millis(u64::from_le_bytes(millis))),
                is_ended: flags & 2 != 0,
                is_relayed: flags & 4 != 0,
            }),
            20 => Self::LeafInterest {
                space,
                subject: next()?,
                queue: next()?,
                origin: ClusterId(u64::from_le_bytes(next()?.try_into().ok()?)),
                weight: u32::from_le_bytes(next()?.try_into().ok()?),
            },
            3..=9 => {
                let message =
                    Message { subject: next()?, reply: next()?, header: next()?, payload: next()? };
                let audience = match kind {
                    4 => return Some(Self::Request(space, message)),
                    5 => return Some(Self::Response(message)),
                    _ if !node => Audience::Clients,
                    _ if flags & 4 == 0 => Audience::All,
                    _ => Audience::Nodes,
                };
                let to = Some(next()?).filter(|to| !to.is_empty()).unwrap_or(message.subject);
                let leg = [Leg::First, Leg::Back, Leg::Again, Leg::DryRun]
                    .into_iter()
                    .find(|it| *it as u8 == kind)?;
                let (queues, trail, hop) =
                    (next()?, next().unwrap_or_default(), next().unwrap_or_default());
                let origin = next().and_then(|field| field.try_into().ok()).map(u64::from_le_bytes);
                let order = Order {
                    leg,
                    queues,
                    trail,
                    hop,
                    origin: ClusterId(origin.unwrap_or(0)),
                    is_from_leaf: (flags >> 1) & FROM_LEAF != 0,
                    is_imported: (flags >> 1) & IMPORTED != 0,
                    is_confidential: (flags >> 1) & CONFIDENTIAL != 0,
                };
                let to = RoutingSubject(to);
                Self::Message(Envelope { to, audience, ..Envelope::new(space, message) }, order)
            }
            _ => Self::Ping,
        })
    }
}
