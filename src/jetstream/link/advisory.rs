//! Publishes advisories, which tell applications about events in their streams and consumers, and
//! passes the node's own messages to the streams that capture them.
//!
//! Upstream: `server/jetstream_events.go`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde_json::{Value, json};

use super::{Link, send_notice};
use crate::command::{ClientCommand, Command};
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::ids::GroupId;
use crate::internal::client_link::Route;
use crate::stream::{Stream, header_field, without_source};
use crate::subject::listener::split_delivery;
use crate::subject::{is_valid_publish, matches};
use crate::wire::GoTime;
use crate::wire::control::Notice;
use crate::wire::go_json::{self, Framing};

/// Characters in the id of an advisory, as in a NUID.
const ID_LENGTH: usize = 22;

/// A stream, or one of its consumers.
#[derive(Debug)]
pub(crate) struct Asset {
    pub(crate) stream: String,
    pub(crate) consumer: Option<String>,
}

fn advisory_names(subject: &str, kind: &str) -> (String, String) {
    (format!("$JS.EVENT.ADVISORY.{subject}"), format!("io.nats.jetstream.advisory.v1.{kind}"))
}

impl Link {
    /// Publishes an advisory on a subject below `$JS.EVENT.ADVISORY.`. `kind` is the last part of
    /// its type, and `fields` an object.
    pub(crate) fn advise(&mut self, groups: &mut Groups, subject: &str, kind: &str, fields: Value) {
        let (subject, kind) = advisory_names(subject, kind);
        self.publish_event(groups, subject, kind, fields);
    }

    /// Like [`advise`](Self::advise), for the system account if there is one.
    pub(crate) fn advise_operators(
        &mut self,
        groups: &mut Groups,
        subject: &str,
        kind: &str,
        fields: Value,
    ) {
        if !groups.out.has_system_account {
            return self.advise(groups, subject, kind, fields);
        }
        let (subject, kind) = advisory_names(subject, kind);
        if let Some(message) = self.event(groups, subject, kind, fields) {
            groups.out.push(Command::Client(ClientCommand::PublishToSystem(message)));
        }
    }

    /// Publishes an object with the fields that every event has.
    pub(crate) fn publish_event(
        &mut self,
        groups: &mut Groups,
        subject: String,
        kind: String,
        fields: Value,
    ) {
        if let Some(message) = self.event(groups, subject, kind, fields) {
            self.publish_everywhere(groups, message);
        }
    }

    fn event(
        &self,
        groups: &mut Groups,
        subject: String,
        kind: String,
        mut fields: Value,
    ) -> Option<ClientMessage> {
        let object = fields.as_object_mut().filter(|_| self.options.api)?;
        let digits = [(); 3].map(|()| groups.random.inbox_token());
        let id: String = digits.iter().flatten().take(ID_LENGTH).copied().map(char::from).collect();
        let now = GoTime::from_time(groups.wall_time());
        let common = [("type", json!(kind)), ("id", json!(id)), ("timestamp", json!(now))];
        object.extend(common.map(|(key, value)| (key.into(), value)));
        if !groups.config.domain.is_empty() {
            object.insert("domain".into(), json!(groups.config.domain));
        }
        let (subject, payload) = (subject.into(), go_json::to_bytes(Framing::Bare, &fields));
        Some(ClientMessage { subject, payload, ..ClientMessage::default() })
    }

    /// Publishes an advisory about a stream or consumer, given the last token before their names in
    /// its subject, and the end of its type.
    pub(crate) fn advise_of(
        &mut self,
        groups: &mut Groups,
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
        self.advise(groups, &subject, &kind, fields);
    }

    pub(crate) fn advise_of_action(
        &mut self,
        groups: &mut Groups,
        asset: &Asset,
        event: &str,
        action: &str,
    ) {
        self.advise_of(groups, asset, (event, "action"), json!({ "action": action }));
    }

    /// Publishes a message without a reply subject to NATS clients, and to the stream that captures
    /// its subject. A NATS server does not pass a leaf's messages to the leaves of the same cluster.
    pub(crate) fn publish_everywhere(&mut self, groups: &mut Groups, message: ClientMessage) {
        let _ = groups.out.publish_to_clients(message.clone());
        if !self.options.leaf || self.store_locally(groups, &message.subject, &message) {
            return;
        }
        if self.is_captured(groups, &message.subject) {
            send_notice(groups, Notice::Publish(message));
        }
    }

    /// Whether one of the account's streams captures a subject.
    pub(crate) fn is_captured(&self, groups: &Groups, subject: &[u8]) -> bool {
        let account = &self.account;
        let mut configured = self.configured_streams().iter().flat_map(|s| &s.subjects);
        configured.any(|filter| matches(filter.as_bytes(), subject))
            || groups
                .assignments()
                .is_some_and(|all| all.any_overlapping(account, subject, &|_| true))
    }

    /// Passes a message, without its reply subject, to the streams that capture the subject `to` and
    /// that this node leads. Returns whether there is one.
    pub(crate) fn store_locally(
        &mut self,
        groups: &mut Groups,
        to: &[u8],
        message: &ClientMessage,
    ) -> bool {
        let mut stored = false;
        for group in capturing(groups, to) {
            self.handle_client_publish(
                groups,
                group,
                ClientMessage {
                    reply: Bytes::new(),
                    header: without_source(&message.header),
                    ..message.clone()
                },
            );
            stored = true;
        }
        stored
    }

    /// Passes a consumer's delivery to the leader of the stream that captures the subject `to`.
    pub(crate) fn deliver_to_stream(
        &mut self,
        groups: &mut Groups,
        to: Bytes,
        message: ClientMessage,
    ) {
        if !self.store_locally(groups, &to, &message) {
            send_notice(groups, Notice::Deliver(to, message));
        }
    }

    /// Whether this node leads a stream that captures a subject, and has room for deliveries to it.
    pub(crate) fn has_room_for_deliveries(&self, groups: &Groups, subject: &[u8]) -> bool {
        self.backlog() <= self.options.backlog.get() / 4
            && capturing(groups, subject).next().is_some()
    }
}

/// The streams that capture a subject and that this node leads.
pub(crate) fn capturing(groups: &Groups, subject: &[u8]) -> impl Iterator<Item = GroupId> + use<> {
    let mut routes = Vec::new();
    groups.out.clients.routes(subject, &mut routes);
    routes.into_iter().filter_map(|route| match route {
        Route::Publish(group) => Some(group),
        _ => None,
    })
}

/// A message as a stream takes it. A delivery from another account or over a leaf connection gets back its stored
/// subject, and has no reply subject, like one within the account.
///
/// Its sender needed no permission for the stored subject. So it keeps the deliver subject wherever the other could
/// pass for another message's, or select a receiver: for example, it could write any key of a bucket.
pub(crate) fn as_captured(
    groups: &Groups,
    group: GroupId,
    message: ClientMessage,
) -> ClientMessage {
    let Some((_, stored)) = split_delivery(&message.reply) else { return message };
    let is_own = capturing(groups, stored).any(|other| other == group);
    let only_stores = groups.stream(group).map(Stream::config).is_some_and(|config| {
        config.subject_transform.is_none()
            && config.republish.is_none()
            && config.sources.is_empty()
    });
    // The exporter of a service has granted its importers exactly the exported subjects.
    let is_request = header_field(&message.header, "Nats-Request-Info").is_some();
    let subject = match is_valid_publish(stored) && only_stores && !is_own && !is_request {
        true => message.reply.slice_ref(stored),
        false => message.subject,
    };
    let header = without_source(&message.header);
    ClientMessage { subject, reply: Bytes::new(), header, payload: message.payload }
}
