//! The relay's messages: the sender and a [`Message`] in postcard, on `$JSC.RELAY.<recipient>`.
//!
//! Fields and variants are never reordered. An incompatible format needs a new subject.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::command::{Command, Destination, Relayed, Report, RequestError, Success};
use crate::event::Task;
use crate::groups::Groups;
use crate::groups::control::NO_GROUP;
use crate::ids::{GroupName, PeerId};
use crate::internal::outbox::Outbox;
use crate::subject::Subject;

/// An upper limit on the bytes that the subject and a transport add to a message.
const FRAMING: u64 = 128;

pub(super) const NOT_LEADER: RequestError = RequestError::NotLeader { leader: None };

/// Names one attempt at a task: the caller's run, and a serial number.
pub(super) type Ticket = (u64, u64);

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    /// Asks whether the recipient leads a group. The number names the search.
    Find(GroupName, u64),
    /// The leader's response to `Find`. No other server responds.
    Leads {
        search: u64,
        run: u64,
    },
    Perform(Order),
    Result(Ticket, Result<Relayed, RequestError>),
    /// The caller no longer waits.
    Cancel(Ticket),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) ticket: Ticket,
    /// The recipient's run.
    pub(super) run: u64,
    pub(super) group: GroupName,
    pub(super) task: Task,
}

/// A caller that waits for a result.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender {
    pub(super) peer: PeerId,
    pub(super) ticket: Ticket,
}

/// Sends and receives messages. Those to this node are not encoded.
#[derive(Debug)]
pub(super) struct Post {
    pub(super) subject: Subject,
    /// The node empties it within the same event or poll.
    pub(super) inbox: VecDeque<(PeerId, Message)>,
}

fn subject(recipient: PeerId) -> Subject {
    format!("$JSC.RELAY.{recipient}").into()
}

/// The encoded size of a value.
pub(super) fn size(value: &impl Serialize) -> usize {
    postcard::serialized_size(value).unwrap_or(0)
}

impl Post {
    pub(super) fn start(out: &mut Outbox, me: PeerId) -> Self {
        out.subscribe(NO_GROUP, subject(me));
        Self { subject: subject(me), inbox: VecDeque::new() }
    }

    /// Returns false if the message is too large.
    pub(super) fn send(&mut self, groups: &mut Groups, to: PeerId, message: Message) -> bool {
        if to == groups.me {
            self.inbox.push_back((to, message));
            return true;
        }
        let message = (groups.me, message);
        let length = size(&message);
        if length as u64 + FRAMING > groups.config.limits.peer_message.get() {
            return false;
        }
        let payload = postcard::serialize_with_flavor(&message, Vec::with_capacity(length));
        let (subject, payload) = (subject(to), payload.unwrap_or_default().into());
        let to = Destination::Peers([to].into());
        groups.out.push(Command::Send { to, subject, reply: None, payload });
        true
    }

    pub(super) fn respond(
        &mut self,
        groups: &mut Groups,
        Sender { peer, ticket }: Sender,
        result: Result<Relayed, RequestError>,
    ) {
        const TOO_LARGE: &str = "the result exceeds the limit peer_message";
        let (index, is_answer) = match result {
            Ok(Relayed::Applied { index, .. }) => (Some(index), false),
            _ => (
                None,
                matches!(result, Ok(Relayed::Answer(_) | Relayed::Done(Success::Messages { .. }))),
            ),
        };
        if !self.send(groups, peer, Message::Result(ticket, result)) {
            let result = match index {
                Some(index) => Ok(Relayed::Applied { index, output: Err(TOO_LARGE.into()) }),
                None if is_answer => Err(RequestError::Refused(super::bad_request(TOO_LARGE))),
                None => Err(RequestError::Unknown),
            };
            self.send(groups, peer, Message::Result(ticket, result));
        }
    }

    /// Queues a message from another server of this cluster.
    pub(super) fn receive(&mut self, groups: &mut Groups, from: Option<PeerId>, payload: &[u8]) {
        let Ok((sender, message)) = postcard::from_bytes::<(PeerId, Message)>(payload) else {
            let why = format!("{}: expected a message that this version knows", self.subject);
            let report = Report::Refused { from, why };
            return groups.out.push(Command::Report { group: None, report });
        };
        let is_known = from.map_or_else(|| groups.peers.contains_key(&sender), |it| it == sender);
        if is_known && sender != groups.me {
            self.inbox.push_back((sender, message));
        }
    }
}
