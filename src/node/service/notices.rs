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
                self.store_locally(&ClientMessage { reply: Bytes::new(), ..message });
            }
        }
    }
}
