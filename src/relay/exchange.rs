//! Turns pulls and acks into the NATS messages through which a node serves its consumers.
//!
//! Each has an inbox whose replies never reach the NATS connection.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::bad_request;
use super::message::{NOT_LEADER, Post, Sender};
use crate::command::{ClientCommand, Relayed, RequestError};
use crate::event::{ClientEvent, ClientMessage, Task};
use crate::groups::Groups;
use crate::ids::{GroupId, Term};
use crate::internal::sorted::SortedMap;
use crate::jetstream::Accounts;
use crate::options::ClientOptions;
use crate::time::{Duration, Time};
use crate::wire::{AckSubject, ApiError, ClientInfo};

#[derive(Debug)]
pub(super) struct Exchanges {
    /// The beginning of all inboxes. It is new at each start, because a new leader writes to the inboxes
    /// that earlier leaders have recorded.
    prefix: String,
    last: u64,
    open: SortedMap<Bytes, Exchange>,
}

#[derive(Debug)]
struct Exchange {
    sender: Sender,
    group: GroupId,
    term: Term,
    until: Time,
    is_pull: bool,
    /// The number of replies that it still waits for.
    missing: u32,
    replies: Vec<ClientMessage>,
}

/// The term in which this node delivers a consumer's messages.
fn delivering(groups: &Groups, jetstream: &Accounts, id: GroupId) -> Option<Term> {
    groups.group_at(id)?.leading.filter(|_| jetstream.delivers(groups, id))
}

const fn interest(subject: Bytes, present: bool) -> ClientEvent {
    ClientEvent::Interest { subject, queue: Bytes::new(), present }
}

/// The subject and the payload for a task.
fn request(
    groups: &Groups,
    sender: Sender,
    id: GroupId,
    task: Task,
) -> Result<(Bytes, Bytes), ApiError> {
    let (key, name) = groups.assigned.consumer_of(id).ok_or(ApiError::BAD_REQUEST)?;
    if !groups.out.clients.leaf {
        return Err(bad_request(
            "a node with nats_clients cannot deliver: use `jetwake_serve::Server`",
        ));
    } else if key.account != ClientInfo::GLOBAL_ACCOUNT {
        return Err(bad_request("only NATS clients reach the consumers of other accounts"));
    }
    match task {
        Task::Pull { batch, mut max_bytes, wait } => {
            if batch > 1 && sender.peer != groups.me {
                // The replies must fit into one message to the caller.
                let own = groups.consumer(id).map_or(0, |it| it.config().max_bytes.max(0) as u64);
                let limits = [max_bytes, own, groups.config.limits.peer_message.get() / 8];
                max_bytes = limits.into_iter().filter(|it| *it > 0).min().unwrap_or(1);
            }
            // Zero would mean that the request never expires.
            let wait = wait.min(groups.config.timers.lost_quorum).max(Duration::from_millis(1));
            let body = serde_json::json!({
                "batch": batch.min(i32::MAX as u32),
                "max_bytes": max_bytes,
                "expires": wait.as_nanos() as u64,
                "no_wait": batch > 1,
            });
            let domain = &groups.config.domain;
            let dot = if domain.is_empty() { "" } else { "." };
            let subject = format!("$JS.{domain}{dot}API.CONSUMER.MSG.NEXT.{}.{name}", key.name);
            Ok((subject.into(), body.to_string().into()))
        }
        Task::Ack { subject, body } => {
            // Any other subject would reach another consumer, or a stream.
            let tokens = || subject.split(|byte| *byte == b'.');
            // The long form has a domain and an account hash before the names.
            let names = tokens().skip(if tokens().count() > 9 { 4 } else { 2 }).take(2);
            if !names.eq([key.name.as_bytes(), name.as_bytes()])
                || AckSubject::parse(&subject).is_none()
            {
                return Err(bad_request("the delivery is not one of this consumer"));
            }
            Ok((subject, body))
        }
        _ => Err(ApiError::BAD_REQUEST),
    }
}

impl Exchanges {
    pub(super) fn new(run: u64) -> Self {
        Self { prefix: format!("_INBOX.jetwake-{run:016x}."), last: 0, open: SortedMap::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn begin(
        &mut self,
        groups: &mut Groups,
        jetstream: &mut Accounts,
        (sender, group): (Sender, GroupId),
        task: Task,
    ) -> Result<(), RequestError> {
        let (is_pull, missing) = match task {
            Task::Pull { batch, .. } => (true, batch.max(1)),
            _ => (false, 1),
        };
        if !groups.out.clients.enabled && groups.consumer(group).is_some() {
            // A node without NATS clients begins to deliver only now. Until then, its driver may do that
            // itself, with `Request::Consumer`. The caller repeats its task.
            groups.common.options.clients = Some(ClientOptions::default());
            groups.out.clients.is_only_for_relay = true;
            jetstream.start(groups);
            jetstream.handle(groups, ClientEvent::Connected { max_payload: u32::MAX.into() });
        }
        let (subject, payload) =
            request(groups, sender, group, task).map_err(RequestError::Refused)?;
        let term = delivering(groups, jetstream, group).ok_or(NOT_LEADER)?;
        if self.open.len() >= groups.config.limits.publishes_in_flight {
            return Err(RequestError::Refused(ApiError::INSUFFICIENT_RESOURCES));
        }
        self.last += 1;
        let reply = Bytes::from(format!("{}{}", self.prefix, self.last));
        let (until, replies) = (groups.now + groups.config.timers.lost_quorum, Vec::new());
        self.open.insert(
            reply.clone(),
            Exchange { sender, group, term, until, is_pull, missing, replies },
        );
        if is_pull {
            jetstream.handle(groups, interest(reply.clone(), true));
        }
        let message = ClientMessage { subject, reply, header: Bytes::new(), payload };
        jetstream.handle(groups, ClientEvent::Message(message));
        Ok(())
    }

    /// Whether a command is a message to one of the inboxes.
    pub(super) fn awaits(&self, command: &ClientCommand) -> bool {
        match command {
            ClientCommand::Publish(ClientMessage { subject: to, .. })
            | ClientCommand::Deliver { to, .. } => to.starts_with(self.prefix.as_bytes()),
            _ => false,
        }
    }

    /// Takes a message that it [awaits](Self::awaits).
    pub(super) fn intercept(&mut self, command: ClientCommand) -> Option<ClientCommand> {
        let (exchange, message) = match command {
            ClientCommand::Publish(it) => (self.open.get_mut(&it.subject)?, it),
            ClientCommand::Deliver { to, message, .. } => (self.open.get_mut(&to)?, message),
            other => return Some(other),
        };
        // A status has no reply subject, and ends a pull.
        let missing = exchange.missing.checked_sub(1)?;
        exchange.missing = if message.reply.is_empty() { 0 } else { missing };
        exchange.replies.push(message);
        None
    }

    /// Makes the next review end the exchanges of these senders.
    pub(super) fn end(&mut self, is_meant: impl Fn(&Sender) -> bool) {
        self.open.values_mut().filter(|it| is_meant(&it.sender)).for_each(|it| it.missing = 0);
    }

    /// Responds to the exchanges that are complete, or whose time or leadership is over. Returns whether
    /// there were any.
    pub(super) fn review(
        &mut self,
        groups: &mut Groups,
        jetstream: &mut Accounts,
        post: &mut Post,
    ) -> bool {
        let ended = self.open.extract_if(.., |_, it| {
            it.missing == 0
                || it.until <= groups.now
                || delivering(groups, jetstream, it.group) != Some(it.term)
        });
        let ended: Vec<_> = ended.collect();
        let has_any = !ended.is_empty();
        for (inbox, Exchange { sender, is_pull, replies, .. }) in ended {
            if is_pull {
                jetstream.handle(groups, interest(inbox, false));
            }
            let replies = (!replies.is_empty()).then_some(Relayed::Replies(replies));
            post.respond(groups, sender, replies.ok_or(RequestError::Unknown));
        }
        has_any
    }
}
