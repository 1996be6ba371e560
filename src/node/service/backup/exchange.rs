//! Messages between the node that runs a backup or restore and the leaders of other groups.
//!
//! Each goes to all nodes, the sender included, and any may be lost. The sender repeats a request
//! until it sees the effect, so every request is idempotent.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::{Command, Report};
use crate::ids::{PeerId, Sequence};
use crate::node::Node;
use crate::node::service::SERVICE;
use crate::node::service::responder::stream_key;
use crate::subject::Subject;

const SUBJECT: Subject = Subject::from_static("$JSC.BACKUP");

/// The payload is the sender's id, the transfer's id, the stream's name and this, in postcard.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Exchange {
    /// The restore goes on.
    Renew,
    /// To the meta leader: create a consumer with this configuration, in JSON.
    Create(Bytes),
    /// To the meta leader: the restore is complete.
    Finish,
    /// To the meta leader: remove the stream.
    Cancel,
    /// From the meta leader: a consumer cannot be created, for this reason.
    Refused(String),
    /// To a consumer's leader: start from this state.
    Install { consumer: String, state: Bytes },
    /// From a consumer's leader: the state is committed.
    Installed { consumer: String },
    /// To a consumer's leader: send the committed state, once the consumer serves clients.
    Query { consumer: String },
    /// The response, with the acknowledged messages that the stream has yet to remove.
    State { consumer: String, state: Bytes, acked: Vec<Sequence> },
}

/// The id of a transfer, and the name of its stream.
pub(super) type Topic<'a> = (&'a str, &'a str);

impl Node {
    pub(in crate::node::service) fn subscribe_to_exchanges(&mut self) {
        if self.meta.is_some() {
            self.out.subscribe(SERVICE, SUBJECT);
        }
    }

    pub(super) fn send_for_transfer(&mut self, (id, stream): Topic<'_>, exchange: &Exchange) {
        if let Ok(payload) = postcard::to_allocvec(&(self.me, id, stream, exchange)) {
            self.out.publish(SUBJECT, None, payload.into());
        }
    }

    /// Handles a node's message if it concerns a transfer, and returns whether it does.
    pub(in crate::node) fn receive_for_transfer(
        &mut self,
        from: Option<PeerId>,
        subject: &Subject,
        payload: &Bytes,
    ) -> bool {
        if *subject != SUBJECT {
            return false;
        }
        match postcard::from_bytes::<(PeerId, &str, &str, Exchange)>(payload) {
            Ok((sender, id, stream, exchange)) => {
                // Other clusters may use the same NATS server for their peers.
                if self.peers.contains_key(&sender) && from.is_none_or(|from| from == sender) {
                    self.handle_for_transfer(sender, (id, stream), exchange);
                }
            }
            Err(error) => {
                let report = Report::Refused { from, why: format!("{SUBJECT}: {error}") };
                self.out.push(Command::Report { group: None, report });
            }
        }
        true
    }

    fn handle_for_transfer(&mut self, sender: PeerId, topic: Topic<'_>, exchange: Exchange) {
        let (id, key) = (topic.0, stream_key(topic.1));
        let restore = self.service.transfers.restores.get_mut(id);
        match (exchange, restore) {
            (Exchange::Renew, _) => self.renew_lease(&key, id),
            (Exchange::Create(config), _) => self.create_restored_consumer(sender, topic, &config),
            (Exchange::Finish, _) => self.end_restored_stream(&key, id, true),
            (Exchange::Cancel, _) => self.end_restored_stream(&key, id, false),
            (Exchange::Install { consumer, state }, _) => {
                self.install_consumer_state(topic, consumer, &state);
            }
            (Exchange::Query { consumer }, _) => self.send_consumer_state(topic, consumer),
            (Exchange::Refused(why), Some(restore)) => restore.fail(self.now, &why),
            (Exchange::Installed { consumer }, Some(restore)) => {
                restore.installed(self.now, &consumer);
            }
            (Exchange::State { consumer, .. }, Some(restore)) => restore.serves(&consumer),
            (Exchange::State { consumer, state, acked }, None) => {
                self.add_consumer_to_backup(id, &consumer, &state, acked);
            }
            (Exchange::Refused(_) | Exchange::Installed { .. }, None) => {}
        }
        self.service.transfers.wake();
    }
}
