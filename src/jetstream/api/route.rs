//! Routes the API requests of NATS clients by their subjects.
//!
//! Upstream: `apiDispatch` in `server/jetstream_api.go`.

use alloc::format;

use bytes::Bytes;

use super::Api;
use super::account::serve_account_info;
use super::call::{Call, Form};
use super::leaders::{serve_server_evacuation, serve_server_removal, serve_step_down};
use super::responder::{Responder, Scope, responder};
use super::streams::{
    awaits_stream, list_configured_streams, respond_with_consumer_info, serve_get,
    serve_message_delete, serve_purge, serve_stream_info,
};
use crate::event::{ClientMessage, Request};
use crate::exchange::ToSibling;
use crate::groups::Groups;
use crate::groups::siblings::{Recipient, shard_of};
use crate::ids::GroupId;
use crate::internal::api_json::is_empty;
use crate::internal::client_link::{API, Route};
use crate::jetstream::link::{
    Link, NEEDS_LEAF, STREAM_IDENTITY, bad_request, check_api_level, client_json, identity,
};
use crate::jetstream::parts::Parts;
use crate::stream::header_field;
use crate::time::Time;
use crate::wire::{ApiError, ResponseType};

/// The subjects below the API's prefix that every node subscribes to. They leave out pulls and
/// direct gets, for which clients expect "no responders" unless somebody serves them.
pub(super) const SUBJECTS: [&str; 16] = [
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

impl Call<'_> {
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
        matches!(self.form, Form::Move)
            || matches!(
                self.kind,
                T::StreamPurge
                    | T::StreamDelete
                    | T::ConsumerDelete
                    | T::AccountPurge
                    | T::StreamCancelMove
                    | T::StreamLeaderStepDown
                    | T::ConsumerLeaderStepDown
                    | T::MetaLeaderStepDown
            )
    }
}

impl Api {
    /// Handles an API request, if this node is the one to respond. `arrived` is set for a request
    /// that has been waiting for a leader.
    pub(crate) fn handle_message(
        &mut self,
        groups: &mut Groups,
        parts: &mut Parts,
        message: ClientMessage,
        arrived: Option<Time>,
    ) {
        let subject = message.subject.clone();
        let call = Call::parse(&subject);
        let shard = shard_of(groups, &parts.link.account, call.stream);
        if !call.stream.is_empty() && shard != groups.siblings.number {
            let is_for_meta = call.scope() == Scope::Cluster;
            let request = ToSibling::Api { account: parts.link.number, message, is_for_meta };
            return groups.siblings.mail.push_back((Recipient::Shard(shard), request));
        }
        // A node does not start if its probe finds a JetStream that is not jetwake.
        if call.kind == ResponseType::AccountInfo && header_field(&message.header, PROBE).is_some()
        {
            let payload = super::request::refusal(ResponseType::System, ApiError::BAD_REQUEST);
            let response = ClientMessage { subject: message.reply, payload, ..Default::default() };
            if !response.subject.is_empty() {
                let _ = groups.out.publish_to_clients(response);
            }
            return;
        }
        if arrived.is_none() {
            parts.link.note_api_request(groups, &message);
        }
        let scope = match refusal_here(groups, parts, call) {
            Some(_) => Scope::Cluster,
            None => call.scope(),
        };
        let responder = match call.kind {
            // No leader may exist. As in nats-server, every server responds.
            ResponseType::MetaRescue => Responder::This(Some(GroupId(0))),
            _ => responder(groups, &parts.link, scope, call, arrived),
        };
        let group = match responder {
            Responder::Other if call.kind == ResponseType::ConsumerCreate && arrived.is_none() => {
                return self.recent.note(groups, message);
            }
            Responder::Other => return,
            Responder::Unknown { due } => {
                return self.stand_by(groups, &mut parts.link, message, arrived, due);
            }
            Responder::Unapplied(index) => {
                return self.await_assignments(groups, &mut parts.link, message, index);
            }
            Responder::This(_) if arrived.is_some() && call.must_not_repeat() => {
                Err(ApiError::CLUSTER_NOT_AVAIL)
            }
            Responder::This(Some(id))
                if call.kind == ResponseType::ConsumerInfo
                    && !parts.delivery.count_pending(groups, &mut parts.link, id) =>
            {
                let due = groups.resume_at();
                return self.stand_by(groups, &mut parts.link, message, arrived, due);
            }
            Responder::This(Some(id))
                if matches!(call.kind, ResponseType::StreamInfo | ResponseType::ConsumerInfo)
                    && self.standby.is_light(groups, &parts.link) =>
            {
                match awaits_stream(groups, parts, id, arrived) {
                    Some(due) => {
                        return self.stand_by(groups, &mut parts.link, message, arrived, due);
                    }
                    None => Ok(Some(id)),
                }
            }
            Responder::This(group) => Ok(group),
            Responder::Refusal(error) => Err(error),
        };
        if arrived.is_some() {
            self.announce_response(groups, &message.reply);
        }
        if let Err(error) = group.and_then(|group| serve(groups, parts, group, call, &message)) {
            parts.link.refuse(groups, &message.reply, call.kind, error);
        }
    }
}

pub(crate) fn subscribe_to_api(groups: &mut Groups, link: &Link) {
    let is_served = link.options.api && groups.siblings.is_home();
    let subjects: &[&str] = if is_served { &SUBJECTS } else { &[] };
    let subscription = |subject| (format!("{API}{subject}").into(), Bytes::new());
    groups.out.set_client_subscriptions(Route::Api, subjects.iter().map(subscription).collect());
}

/// Whether this is the link of a global account that may not begin to use JetStream.
fn lacks_jetstream(groups: &Groups, link: &Link) -> bool {
    let clients = &groups.out.clients;
    let is_restricted = link.number == 0 && clients.global_needs_stream && !clients.is_importing;
    is_restricted
        && groups.assignments().is_some_and(|all| all.of_account(&link.account).next().is_none())
}

/// The error for a request that this cluster does not serve, whatever its payload.
fn refusal_here(groups: &Groups, parts: &Parts, call: Call<'_>) -> Option<ApiError> {
    use ResponseType as T;
    let Call { kind, stream, .. } = call;
    let configured = parts.link.configured_streams().iter().any(|one| one.name == stream);
    let changes = matches!(
        kind,
        T::StreamUpdate
            | T::StreamDelete
            | T::StreamRemovePeer
            | T::StreamEvacuatePeer
            | T::StreamCancelMove
    );
    let of_meta = matches!(
        kind,
        T::StreamCreate
            | T::StreamRestore
            | T::MetaLeaderStepDown
            | T::MetaServerRemove
            | T::MetaServerEvacuate
            | T::AccountPurge
    );
    let of_servers = matches!(
        kind,
        T::MetaLeaderStepDown | T::MetaServerRemove | T::MetaServerEvacuate | T::MetaRescue
    );
    let lists = matches!(kind, T::ConsumerNames | T::ConsumerList);
    Some(match groups.meta {
        _ if kind == T::System && !call.of_consumers => ApiError::BAD_REQUEST,
        // An operator may purge an account that is no longer configured.
        Some(_) if kind == T::AccountPurge && groups.out.has_system_account => return None,
        _ if !call.account.is_empty() && call.account != parts.link.account => ApiError::NO_ACCOUNT,
        _ if of_servers && parts.link.number > 0 => {
            bad_request("only the clients of the global account may administer the servers")
        }
        _ if !of_servers && lacks_jetstream(groups, &parts.link) => {
            ApiError::NOT_ENABLED_FOR_ACCOUNT
        }
        _ if parts.transfers.is_being_restored(&parts.link, stream)
            && !of_meta
            && kind != T::StreamDelete =>
        {
            ApiError::STREAM_NOT_FOUND
        }
        None if of_meta => bad_request(
            "the servers have only the streams of their settings: give them `jetstream = true`",
        ),
        None if !configured && !stream.is_empty() => ApiError::STREAM_NOT_FOUND,
        // Tools list a stream's consumers before they show or delete it.
        Some(_) if lists => return None,
        _ if call.of_consumers && !parts.link.options.leaf => bad_request(NEEDS_LEAF),
        _ if kind == T::System => ApiError::BAD_REQUEST,
        _ if configured && call.of_consumers => bad_request(
            "a stream from the servers' settings cannot have consumers: create the stream \
             through the API, on servers with `jetstream = true`",
        ),
        _ if configured && kind == T::StreamRestore => bad_request(
            "the stream comes from the servers' settings: remove it there, and restore it then",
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
    groups: &mut Groups,
    parts: &mut Parts,
    group: Option<GroupId>,
    call: Call<'_>,
    message: &ClientMessage,
) -> Result<(), ApiError> {
    use ResponseType as T;
    check_api_level(&message.header)?;
    if let Some(error) = refusal_here(groups, parts, call) {
        return Err(error);
    }
    let Some(group) = group else {
        return match call.kind {
            T::AccountInfo => serve_account_info(groups, &mut parts.link, message),
            _ => list_configured_streams(groups, &mut parts.link, call.kind, message),
        };
    };
    if call.kind == T::ConsumerCreate
        && let Some(expected) = header_field(&message.header, STREAM_IDENTITY)
        && let Some(stream) = groups.assignment(&parts.link.stream_key(call.stream))
        && let found = identity(stream.assignment.created)
        && found.as_bytes() != expected
    {
        return Err(ApiError::CONSUMER_STREAM_IDENTITY_MISMATCH.with(&[("msg", &found)]));
    }
    match call.kind {
        T::AccountInfo => serve_account_info(groups, &mut parts.link, message),
        T::StreamInfo => serve_stream_info(groups, parts, group, message),
        T::StreamPurge => serve_purge(groups, &mut parts.link, group, message),
        T::StreamSnapshot => {
            parts.transfers.serve_backup(groups, &parts.link, group, call.stream, message)
        }
        T::StreamRestore => {
            parts.transfers.serve_restore(groups, &parts.link, call.stream, message)
        }
        T::MessageDelete => serve_message_delete(groups, &mut parts.link, group, message),
        T::MessageGet => {
            serve_get(groups, parts, group, call.form == Form::Direct, message.clone())
        }
        T::ConsumerInfo if !is_empty(&message.payload) => Err(ApiError::NOT_EMPTY_REQUEST),
        T::ConsumerInfo => {
            respond_with_consumer_info(groups, parts, group, &message.reply, call.kind)
        }
        // The consumer's leader has its own subscriptions for these.
        T::ConsumerReset | T::ConsumerUnpin => Ok(()),
        T::StreamLeaderStepDown | T::ConsumerLeaderStepDown | T::MetaLeaderStepDown => {
            parts.delivery.prepare_step_down(groups, &mut parts.link, group);
            serve_step_down(groups, &mut parts.link, group, call.kind, message)
        }
        T::MetaServerRemove => serve_server_removal(groups, &mut parts.link, group, message),
        T::MetaServerEvacuate => serve_server_evacuation(groups, &mut parts.link, group, message),
        T::AccountPurge => {
            let all = groups.assignments().into_iter().flat_map(|all| all.of_account(call.account));
            let subjects = all
                .map(|(key, _)| (key.account.clone(), format!("{API}STREAM.DELETE.{}", key.name)))
                .collect();
            let client = (group, call.kind, message.reply.clone());
            parts.link.start_bulk(groups, client, subjects, Bytes::new())
        }
        kind => {
            let subject = match kind {
                // A removal already keeps the replica until its successor has caught up.
                T::StreamEvacuatePeer => format!("{API}STREAM.PEER.REMOVE.{}", call.stream).into(),
                _ => message.subject.clone(),
            };
            let payload = message.payload.clone();
            let request = Request::Api { client: client_json(groups), subject, payload };
            parts.link.forward_to_group(groups, group, (message, kind), request);
            Ok(())
        }
    }
}
