//! Follows the groups that open and close at run time, and answers the requests that no local
//! group takes.

use std::collections::BTreeSet;

use bytes::Bytes;
use jetwake::cluster::assignments::StreamKey;
use jetwake::command::Command;
use jetwake::event::Request;
use jetwake::ids::GroupId;
use jetwake::machine::ACCOUNT;
use jetwake::wire::{ApiError, ClientInfo};
use serde_json::{Value, json};

use super::names::stream_name;
use super::{Runtime, Storage};
use crate::LOG;
use crate::client::{META_GROUP, PEERS};
use crate::monitor::Kind;
use crate::text::printable;

impl<S: Storage> Runtime<S> {
    /// Updates the names and the statistics for a command that opens or closes a group.
    pub(super) fn note_group(&mut self, command: &Command) {
        match command {
            Command::OpenGroup { group, name, .. } => {
                self.names.opened(&self.node, *group, name);
                if let Some(stream) = self.names.stream(*group) {
                    tracing::info!(target: LOG, group = &*printable(stream), id = %name, "opening the replica");
                }
            }
            Command::CloseGroup(group) => {
                if let Some(named) = self.names.closed(*group).filter(|it| it.kind == Kind::Stream)
                {
                    tracing::info!(target: LOG, group = &*printable(&named.name), "replica closed");
                }
                if let Some(monitoring) = &mut self.monitoring {
                    monitoring.closed(*group);
                }
            }
            _ => {}
        }
    }

    /// Answers a request for a name that has no local group, or one that `group` must not get.
    pub(super) fn own_answer(
        &self,
        name: &[u8],
        group: Option<GroupId>,
        request: &Request,
    ) -> Bytes {
        let name = String::from_utf8_lossy(name);
        let has_meta = self.node.assignments().is_some();
        let answer = match (group.and_then(|group| self.names.refusal(group, request)), request) {
            (Some(why), _) => error(&ApiError::BAD_REQUEST, &format!("{name}: {why}")),
            (_, Request::Info) if name.is_empty() => self.list().to_string(),
            (_, Request::Info) if name == PEERS => {
                json!({ "peers": has_meta.then(|| self.transport.peer_addresses()) }).to_string()
            }
            _ if name == META_GROUP => {
                error(&ApiError::STREAM_NOT_FOUND, "this server runs without --jetstream")
            }
            _ => self.not_found(&name),
        };
        answer.into()
    }

    /// The configured streams of this node, and the created streams and consumers of the cluster.
    fn list(&self) -> Value {
        let local = self.names.groups().filter(|(_, named)| named.kind == Kind::Stream);
        let mut streams: BTreeSet<String> = local.map(|(_, named)| named.name.clone()).collect();
        let Some(assignments) = self.node.assignments() else {
            return json!({ "streams": streams });
        };
        let mut consumers = Vec::new();
        for (key, stream) in assignments.streams().filter(|(key, _)| key.account != ACCOUNT) {
            streams.insert(stream_name(key));
            let names = stream.consumers().map(|consumer| &consumer.assignment.name);
            consumers.extend(names.map(|name| format!("{}.{name}", stream_name(key))));
        }
        json!({ "streams": streams, "consumers": consumers, "meta": true })
    }

    /// nats-server's error for an unknown stream. If the meta group knows the stream or consumer,
    /// the answer also names its servers.
    fn not_found(&self, name: &str) -> String {
        let (stream, consumer) = name.split_once('.').map_or((name, None), |(a, b)| (a, Some(b)));
        let (account, stream) =
            stream.split_once('/').unwrap_or((ClientInfo::GLOBAL_ACCOUNT, stream));
        let key = StreamKey { account: account.into(), name: stream.into() };
        let assigned = || {
            let stream = self.node.assignments()?.stream(&key)?;
            let group = match consumer {
                Some(consumer) => &stream.consumer(consumer)?.assignment.group,
                None => &stream.assignment.group,
            };
            Some((&group.peers, stream.offline()))
        };
        let Some((peers, offline)) = assigned() else {
            return error(&ApiError::STREAM_NOT_FOUND, "stream not found");
        };
        let members: Vec<_> = peers.iter().map(|peer| self.names.server(Some(*peer))).collect();
        let why = match offline {
            Some(why) => format!("offline: {why}"),
            None => format!("no replica on this server; assigned to {}", members.join(", ")),
        };
        let error = describe(&ApiError::STREAM_NOT_FOUND, &why);
        format!(r#"{{"error":{error},"jetwake":{}}}"#, json!({ "members": members }))
    }
}

/// An error response with the codes of `kind`.
fn error(kind: &ApiError, description: &str) -> String {
    format!(r#"{{"error":{}}}"#, describe(kind, description))
}

/// Encodes an API error with its fields in nats-server's order.
fn describe(kind: &ApiError, description: &str) -> String {
    let error = ApiError { description: description.to_owned().into(), ..kind.clone() };
    serde_json::to_string(&error).unwrap_or_default()
}
