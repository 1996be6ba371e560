//! Messages between the services of a cluster's nodes. They travel with the traffic between peers,
//! on one subject, and any of them may be lost.

use alloc::format;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::SERVICE;
use super::account::Usage;
use crate::command::{Command, Destination, Report};
use crate::event::ClientMessage;
use crate::ids::PeerId;
use crate::node::Node;
use crate::subject::Subject;

const SUBJECT: Subject = Subject::from_static("$JSC.SERVICE");

/// A message to all other nodes. The payload is the sender's id and the notice, in postcard.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Notice {
    /// The sender responds to the request with this reply subject.
    Responding(Bytes),
    /// The sender's share of the account's usage.
    Usage(Usage),
    /// The sender has no connection to the NATS server.
    Disconnected,
    /// The reply to that: the sender has a connection.
    Connected,
    /// The sender published this message, which a stream captures.
    Publish(ClientMessage),
    /// A consumer of the sender delivered this message to a subject that a stream captures.
    Deliver(Bytes, ClientMessage),
    /// A consumer of the sender has messages for the stream that captures this subject.
    AskForCredit(Bytes),
    /// The reply to that: the sender leads the stream, and has room.
    Credit(Bytes),
}

impl Node {
    pub(super) fn subscribe_to_notices(&mut self) {
        self.out.subscribe(SERVICE, SUBJECT);
    }

    pub(super) fn send_notice(&mut self, notice: Notice) {
        if self.peers.keys().any(|peer| *peer != self.me)
            && let Ok(payload) = postcard::to_allocvec(&(self.me, notice))
        {
            let (to, payload) = (Destination::Subscribers, payload.into());
            self.out.push(Command::Send { to, subject: SUBJECT, reply: None, payload });
        }
    }

    /// Keeps all other nodes from responding to a request that they may be holding.
    pub(super) fn announce_response(&mut self, reply: &Bytes) {
        if !reply.is_empty() {
            self.service.unreported.cancel(reply);
            self.send_notice(Notice::Responding(reply.clone()));
        }
    }

    pub(in crate::node) fn handle_notice(&mut self, from: Option<PeerId>, payload: &Bytes) {
        let (sender, notice) = match postcard::from_bytes::<(PeerId, Notice)>(payload) {
            Ok(decoded) => decoded,
            Err(error) => {
                let report = Report::Refused { from, why: format!("{SUBJECT}: {error}") };
                return self.out.push(Command::Report { group: None, report });
            }
        };
        // Other clusters may use the same NATS server for their peers.
        let known = sender != self.me && self.peers.contains_key(&sender);
        if !known || from.is_some_and(|from| from != sender) {
            return;
        }
        let connected = self.clients_connected() == Some(true);
        match notice {
            Notice::Responding(reply) => {
                self.service.standby.cancel(&reply);
                self.service.unreported.cancel(&reply);
                if self.unapplied_commit().is_some() {
                    self.service.pending.silence(&reply);
                }
            }
            Notice::Usage(usage) => self.record_usage(sender, usage),
            Notice::Disconnected => {
                self.note_disconnected(sender);
                if connected {
                    self.send_notice(Notice::Connected);
                }
            }
            Notice::Connected if !connected => self.hand_over(sender),
            Notice::Connected => {}
            Notice::Publish(message) => {
                self.store_locally(&message.subject, &message);
            }
            Notice::Deliver(to, message) => _ = self.store_locally(&to, &message),
            Notice::AskForCredit(subject) => {
                if self.has_room_for_deliveries(&subject) {
                    self.send_notice(Notice::Credit(subject));
                }
            }
            Notice::Credit(subject) => self.delivery_credit(&subject),
        }
    }

    /// Passes a consumer's delivery to the leader of the stream that captures the subject `to`.
    pub(in crate::node) fn deliver_to_stream(&mut self, to: Bytes, message: ClientMessage) {
        if !self.store_locally(&to, &message) {
            self.send_notice(Notice::Deliver(to, message));
        }
    }

    /// Asks the leader of the stream that captures a subject whether it has room for deliveries.
    pub(in crate::node) fn ask_for_credit(&mut self, subject: Bytes) {
        match self.has_room_for_deliveries(&subject) {
            true => self.delivery_credit(&subject),
            false => self.send_notice(Notice::AskForCredit(subject)),
        }
    }

    fn has_room_for_deliveries(&self, subject: &[u8]) -> bool {
        self.client_backlog() <= self.service.options.backlog.get() / 4
            && self.capturing(subject).next().is_some()
    }
}
