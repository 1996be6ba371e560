//! Routes the API requests of NATS clients by their subjects.
//!
//! Upstream: `apiDispatch` in `server/jetstream_api.go`.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use bytes::Bytes;

use super::responder::{Responder, Scope};
use crate::cluster::api::is_empty;
use crate::event::{ClientMessage, Request};
use crate::ids::GroupId;
use crate::internal::client_link::{API, Route};
use crate::node::Node;
use crate::stream::header_field;
use crate::time::Time;
use crate::wire::{API_LEVEL, ApiError, ResponseType};

/// The subjects below the API's prefix that every node subscribes to. They leave out pulls and
/// direct gets, for which clients expect "no responders" unless somebody serves them.
const SUBJECTS: [&str; 16] = [
    "*",
    "ACCOUNT.>",
    "META.>",
    "SERVER.>",
    "STREAM.>",
    "CONSUMER.CREATE.>",
    "CONSUMER.DELETE.>",
    "CONSUMER.DURABLE.>",
    "CONSUMER.INFO.>",
    "CONSUMER.LEADER.>",
    "CONSUMER.LIST.>",
    "CONSUMER.NAMES.>",
    "CONSUMER.PAUSE.>",
    "CONSUMER.PEER.>",
    "CONSUMER.RESET.>",
    "CONSUMER.UNPIN.>",
];

/// The header of a starting node's request, which finds out whether another JetStream answers.
const PROBE: &str = "Jetwake-Probe";

/// The error description for a consumer request on a plain client connection.
pub(super) const NEEDS_LEAF: &str =
    "consumers need a leaf connection: start jetwake with --nats-leaf instead of --nats-clients";

/// An API request, as far as its subject describes it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call<'a> {
    /// The response type, which also identifies the operation.
    pub(super) kind: ResponseType,
    /// The stream that it concerns, or empty.
    pub(super) stream: &'a str,
    /// The consumer that it concerns, or empty.
    pub(super) consumer: &'a str,
    /// Whether it is a direct get.
    direct_get: bool,
    /// Whether it concerns consumers.
    of_consumers: bool,
}

impl<'a> Call<'a> {
    fn parse(subject: &'a [u8]) -> Self {
        use ResponseType as T;
        let subject = subject.strip_prefix(API.as_bytes()).unwrap_or_default();
        let text = |token| core::str::from_utf8(token).unwrap_or("\u{fffd}");
        let tokens: Vec<&str> = subject.splitn(6, |byte| *byte == b'.').map(text).collect();
        let (kind, stream, consumer) = match tokens[..] {
            ["INFO"] => (T::AccountInfo, "", ""),
            ["STREAM", "NAMES"] => (T::StreamNames, "", ""),
            ["STREAM", "LIST"] => (T::StreamList, "", ""),
            ["STREAM", "CREATE", stream] => (T::StreamCreate, stream, ""),
            ["STREAM", "UPDATE", stream] => (T::StreamUpdate, stream, ""),
            ["STREAM", "DELETE", stream] => (T::StreamDelete, stream, ""),
            ["STREAM", "INFO", stream] => (T::StreamInfo, stream, ""),
            ["STREAM", "PURGE", stream] => (T::StreamPurge, stream, ""),
            ["STREAM", "SNAPSHOT", stream] => (T::StreamSnapshot, stream, ""),
            ["STREAM", "RESTORE", stream] => (T::StreamRestore, stream, ""),
            ["STREAM", "MSG", "GET", stream] | ["DIRECT", "GET", stream, ..] => {
                (T::MessageGet, stream, "")
            }
            ["STREAM", "MSG", "DELETE", stream] => (T::MessageDelete, stream, ""),
            ["STREAM", "LEADER", "STEPDOWN", stream] => (T::StreamLeaderStepDown, stream, ""),
            ["STREAM", "PEER", "REMOVE", stream] => (T::StreamRemovePeer, stream, ""),
            ["STREAM", "PEER", "EVACUATE", stream] => (T::StreamEvacuatePeer, stream, ""),
            ["CONSUMER", "CREATE", stream, ..] | ["CONSUMER", "DURABLE", "CREATE", stream, _] => {
                (T::ConsumerCreate, stream, "")
            }
            ["CONSUMER", "NAMES", stream] => (T::ConsumerNames, stream, ""),
            ["CONSUMER", "LIST", stream] => (T::ConsumerList, stream, ""),
            ["CONSUMER", "INFO", stream, name] => (T::ConsumerInfo, stream, name),
            ["CONSUMER", "DELETE", stream, name] => (T::ConsumerDelete, stream, name),
            ["CONSUMER", "PAUSE", stream, name] => (T::ConsumerPause, stream, name),
            ["CONSUMER", "RESET", stream, name] => (T::ConsumerReset, stream, name),
            ["CONSUMER", "UNPIN", stream, name] => (T::ConsumerUnpin, stream, name),
            ["CONSUMER", "LEADER", "STEPDOWN", stream, name] => {
                (T::ConsumerLeaderStepDown, stream, name)
            }
            ["META", "LEADER", "STEPDOWN"] => (T::MetaLeaderStepDown, "", ""),
            ["SERVER", "REMOVE"] => (T::MetaServerRemove, "", ""),
            _ => (T::System, "", ""),
        };
        let starts = |token| tokens.first() == Some(&token);
        let direct_get = kind == T::MessageGet && starts("DIRECT");
        Self { kind, stream, consumer, direct_get, of_consumers: starts("CONSUMER") }
    }

    /// The group whose leader responds.
    const fn scope(&self) -> Scope {
        use ResponseType as T;
        match self.kind {
            T::StreamInfo
            | T::StreamPurge
            | T::StreamSnapshot
            | T::MessageGet
            | T::MessageDelete
            | T::StreamLeaderStepDown => Scope::Stream,
            T::ConsumerInfo | T::ConsumerLeaderStepDown | T::ConsumerReset | T::ConsumerUnpin => {
                Scope::Consumer
            }
            _ => Scope::Cluster,
        }
    }

    /// Whether it lists or counts streams or consumers.
    pub(super) const fn reads_all_assignments(&self) -> bool {
        use ResponseType as T;
        matches!(
            self.kind,
            T::AccountInfo | T::StreamNames | T::StreamList | T::ConsumerNames | T::ConsumerList
        )
    }

    /// Whether it does harm if it takes effect twice. A request that has waited for a leader may
    /// have reached the previous one.
    const fn must_not_repeat(&self) -> bool {
        use ResponseType as T;
        matches!(
            self.kind,
            T::StreamPurge
                | T::StreamDelete
                | T::ConsumerDelete
                | T::StreamLeaderStepDown
                | T::ConsumerLeaderStepDown
                | T::MetaLeaderStepDown
        )
    }
}

/// Rejects a request with a reason that nats-server has no error code for.
pub(super) fn bad_request(why: impl ToString) -> ApiError {
    ApiError { description: why.to_string().into(), ..ApiError::BAD_REQUEST }
}

/// Upstream: `errorOnRequiredApiLevel`.
pub(in crate::node) fn check_api_level(header: &[u8]) -> Result<(), ApiError> {
    let Some(level) = header_field(header, "Nats-Required-Api-Level") else { return Ok(()) };
    match core::str::from_utf8(level).ok().and_then(|level| level.parse::<i64>().ok()) {
        Some(level) if level <= i64::from(API_LEVEL) => Ok(()),
        _ => Err(ApiError::REQUIRED_API_LEVEL),
    }
}

impl Node {
    /// Whether the node serves only configured streams, on a plain client connection. It may then
    /// run beside nodes of the first release, and takes the whole API prefix as they do.
    pub(super) const fn takes_whole_api(&self) -> bool {
        self.meta.is_none() && !self.service.options.leaf
    }

    pub(super) fn subscribe_to_api(&mut self) {
        let subjects: &[&str] = match self.service.options.api {
            false => &[],
            true if self.takes_whole_api() => &[">"],
            true => &SUBJECTS,
        };
        let subscription = |subject| (format!("{API}{subject}").into(), Bytes::new());
        self.out.set_client_subscriptions(Route::Api, subjects.iter().map(subscription).collect());
    }

    /// Handles an API request, if this node is the one to respond. `arrived` is set for a request
    /// that has been waiting for a leader.
    pub(super) fn handle_api_message(&mut self, message: ClientMessage, arrived: Option<Time>) {
        let subject = message.subject.clone();
        let call = Call::parse(&subject);
        // A node does not start if its probe finds a JetStream that is not jetwake, and a node of
        // the first release sends no header with it.
        if call.kind == ResponseType::AccountInfo
            && (self.takes_whole_api() || header_field(&message.header, PROBE).is_some())
        {
            let payload = crate::cluster::api::refusal(ResponseType::System, ApiError::BAD_REQUEST);
            let response = ClientMessage { subject: message.reply, payload, ..Default::default() };
            if !response.subject.is_empty() {
                let _ = self.out.publish_to_clients(response);
            }
            return;
        }
        let scope = match self.refusal_here(call) {
            Some(_) => Scope::Cluster,
            None => call.scope(),
        };
        let group = match self.responder(scope, call, arrived) {
            Responder::Other => return,
            Responder::Unknown { due } => return self.stand_by(message, arrived, due),
            Responder::Unapplied(index) => return self.await_assignments(message, index),
            Responder::This(_) if arrived.is_some() && call.must_not_repeat() => {
                Err(ApiError::CLUSTER_NOT_AVAIL)
            }
            Responder::This(group) => Ok(group),
            Responder::Refusal(error) => Err(error),
        };
        if arrived.is_some() {
            self.announce_response(&message.reply);
        }
        if let Err(error) = group.and_then(|group| self.serve(group, call, &message)) {
            self.refuse(&message.reply, call.kind, error);
        }
    }

    /// The error for a request that this cluster does not serve, whatever its payload.
    fn refusal_here(&self, call: Call<'_>) -> Option<ApiError> {
        use ResponseType as T;
        let Call { kind, stream, .. } = call;
        let configured = self.service.configured_streams().iter().any(|one| one.name == stream);
        let changes = matches!(
            kind,
            T::StreamUpdate | T::StreamDelete | T::StreamRemovePeer | T::StreamEvacuatePeer
        );
        let of_meta = matches!(
            kind,
            T::StreamCreate | T::StreamRestore | T::MetaLeaderStepDown | T::MetaServerRemove
        );
        let lists = matches!(kind, T::ConsumerNames | T::ConsumerList);
        Some(match self.meta {
            _ if kind == T::System && !call.of_consumers => ApiError::BAD_REQUEST,
            _ if self.is_being_restored(stream) && !of_meta && kind != T::StreamDelete => {
                ApiError::STREAM_NOT_FOUND
            }
            None if of_meta => bad_request(
                "the servers have only the streams of their settings: start them with --jetstream",
            ),
            None if !configured && !stream.is_empty() => ApiError::STREAM_NOT_FOUND,
            // Tools list a stream's consumers before they show or delete it.
            Some(_) if lists => return None,
            _ if call.of_consumers && !self.service.options.leaf => bad_request(NEEDS_LEAF),
            _ if kind == T::System => ApiError::BAD_REQUEST,
            _ if configured && call.of_consumers => bad_request(
                "a stream from the servers' settings cannot have consumers: create the stream \
                 through the API, on servers with --jetstream",
            ),
            _ if configured && changes => {
                bad_request("the stream comes from the servers' settings: change it there")
            }
            _ => return None,
        })
    }

    /// Serves a request with the group that it concerns, which only a cluster without a meta group
    /// can lack.
    fn serve(
        &mut self,
        group: Option<GroupId>,
        call: Call<'_>,
        message: &ClientMessage,
    ) -> Result<(), ApiError> {
        use ResponseType as T;
        check_api_level(&message.header)?;
        if let Some(error) = self.refusal_here(call) {
            return Err(error);
        }
        let Some(group) = group else {
            return match call.kind {
                T::AccountInfo => self.serve_account_info(message),
                _ => self.list_configured_streams(call.kind, message),
            };
        };
        match call.kind {
            T::AccountInfo => self.serve_account_info(message),
            T::StreamInfo => self.serve_stream_info(group, message),
            T::StreamPurge => self.serve_purge(group, message),
            T::StreamSnapshot => self.serve_backup(group, call.stream, message),
            T::StreamRestore => self.serve_restore(call.stream, message),
            T::MessageDelete => self.serve_message_delete(group, message),
            T::MessageGet => self.serve_get(group, call.direct_get, message.clone()),
            T::ConsumerInfo if !is_empty(&message.payload) => Err(ApiError::NOT_EMPTY_REQUEST),
            T::ConsumerInfo => self.respond_with_consumer_info(group, &message.reply, call.kind),
            // The consumer's leader has its own subscriptions for these.
            T::ConsumerReset | T::ConsumerUnpin => Ok(()),
            T::StreamLeaderStepDown | T::ConsumerLeaderStepDown | T::MetaLeaderStepDown => {
                self.serve_step_down(group, call.kind, message)
            }
            T::MetaServerRemove => self.serve_server_removal(group, message),
            kind => {
                let subject = match kind {
                    // A removal already keeps the replica until its successor has caught up.
                    T::StreamEvacuatePeer => {
                        format!("{API}STREAM.PEER.REMOVE.{}", call.stream).into()
                    }
                    _ => message.subject.clone(),
                };
                let payload = message.payload.clone();
                let request = Request::Api { client: Bytes::new(), subject, payload };
                self.forward_to_group(group, (message, kind), request);
                Ok(())
            }
        }
    }
}
