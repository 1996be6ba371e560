//! Publishes advisories, which tell applications about events in their streams and consumers.
//!
//! Upstream: `server/jetstream_events.go`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde_json::{Value, json};

use super::notices::Notice;
use crate::event::ClientMessage;
use crate::ids::GroupId;
use crate::internal::client_link::Route;
use crate::node::Node;
use crate::subject::matches;
use crate::wire::go_json::{self, Framing};
use crate::wire::{ClientInfo, GoTime};

/// Characters in the id of an advisory, as in a NUID.
const ID_LENGTH: usize = 22;

/// A stream, or one of its consumers.
#[derive(Debug)]
pub(super) struct Asset {
    pub(super) stream: String,
    pub(super) consumer: Option<String>,
}

impl Node {
    /// Publishes an advisory on a subject below `$JS.EVENT.ADVISORY.`. `kind` is the last part of
    /// its type, and `fields` an object.
    pub(in crate::node) fn advise(&mut self, subject: &str, kind: &str, fields: Value) {
        let kind = format!("io.nats.jetstream.advisory.v1.{kind}");
        self.publish_event(format!("$JS.EVENT.ADVISORY.{subject}"), kind, fields);
    }

    /// Publishes an object with the fields that every event has.
    pub(in crate::node) fn publish_event(
        &mut self,
        subject: String,
        kind: String,
        mut fields: Value,
    ) {
        // A user that was set up for the first release may have no permission to publish events.
        let publishes = self.service.options.api && !self.takes_whole_api();
        let Some(object) = fields.as_object_mut().filter(|_| publishes) else {
            return;
        };
        let digits = [(); 3].map(|()| self.random.inbox_token());
        let id: String = digits.iter().flatten().take(ID_LENGTH).copied().map(char::from).collect();
        let now = GoTime::from_time(self.pace.wall.at(self.now));
        let common = [("type", json!(kind)), ("id", json!(id)), ("timestamp", json!(now))];
        object.extend(common.map(|(key, value)| (key.into(), value)));
        if !self.config.domain.is_empty() {
            object.insert("domain".into(), json!(self.config.domain));
        }
        let (subject, payload) = (subject.into(), go_json::to_bytes(Framing::Bare, &fields));
        self.publish_everywhere(ClientMessage { subject, payload, ..ClientMessage::default() });
    }

    /// Publishes an advisory about a stream or consumer, given the last token before their names in
    /// its subject, and the end of its type.
    pub(super) fn advise_of(
        &mut self,
        asset: &Asset,
        (event, kind): (&str, &str),
        mut fields: Value,
    ) {
        let stream = &asset.stream;
        fields["stream"] = json!(stream);
        let (subject, kind) = match &asset.consumer {
            None => (format!("STREAM.{event}.{stream}"), format!("stream_{kind}")),
            Some(consumer) => {
                fields["consumer"] = json!(consumer);
                (format!("CONSUMER.{event}.{stream}.{consumer}"), format!("consumer_{kind}"))
            }
        };
        self.advise(&subject, &kind, fields);
    }

    pub(super) fn advise_of_action(&mut self, asset: &Asset, event: &str, action: &str) {
        self.advise_of(asset, (event, "action"), json!({ "action": action }));
    }

    /// Publishes a message without a reply subject to NATS clients, and to the stream that captures
    /// its subject. A NATS server does not pass a leaf's messages to the leaves of the same cluster.
    pub(in crate::node) fn publish_everywhere(&mut self, message: ClientMessage) {
        let _ = self.out.publish_to_clients(message.clone());
        if !self.service.options.leaf || self.store_locally(&message.subject, &message) {
            return;
        }
        let (account, subject) = (ClientInfo::GLOBAL_ACCOUNT, &message.subject[..]);
        let mut configured = self.service.configured_streams().iter().flat_map(|s| &s.subjects);
        if configured.any(|filter| matches(filter.as_bytes(), subject))
            || self
                .assignments()
                .is_some_and(|all| all.any_overlapping(account, subject, &|_| true))
        {
            self.send_notice(Notice::Publish(message));
        }
    }

    /// The streams that capture a subject and that this node leads.
    pub(super) fn capturing(&self, subject: &[u8]) -> impl Iterator<Item = GroupId> + use<> {
        let mut routes = Vec::new();
        self.out.clients.routes(subject, &mut routes);
        routes.into_iter().filter_map(|route| match route {
            Route::Publish(group) => Some(group),
            _ => None,
        })
    }

    /// Passes a message, without its reply subject, to the streams that capture the subject `to` and
    /// that this node leads. Returns whether there is one.
    pub(super) fn store_locally(&mut self, to: &[u8], message: &ClientMessage) -> bool {
        let mut stored = false;
        for group in self.capturing(to) {
            self.handle_client_publish(
                group,
                ClientMessage { reply: Bytes::new(), ..message.clone() },
            );
            stored = true;
        }
        stored
    }
}
