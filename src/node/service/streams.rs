//! Serves the API requests that one replica answers: info, purge and the deletion of a message.
//!
//! Upstream: `jsStreamInfoRequest`, `jsStreamPurgeRequest` and `jsMsgDeleteRequest` in
//! `server/jetstream_api.go`.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::Deserialize;

use super::api::bad_request;
use super::responder::stream_key;
use crate::cluster::api::{Part, read_optional, read_required};
use crate::cluster::info::add_joining;
use crate::context::Context;
use crate::event::{ClientMessage, Request};
use crate::ids::{GroupId, Sequence};
use crate::node::Node;
use crate::node::api::{MAX_LIST_ITEMS, MAX_LIST_NAMES, captures, page};
use crate::node::group::{Group, StateMachine};
use crate::node::info::Names;
use crate::stream::Stream;
use crate::wire::{
    ApiError, ConsumerInfoResponse, Page, ResponseType, StreamInfo, StreamInfoResponse, StreamList,
    Untold, go_json, null_as_default,
};

/// Maximum subjects in one response. Upstream: `JSMaxSubjectDetails`.
const MAX_SUBJECTS: usize = 100_000;

/// Upstream: `JSApiStreamInfoRequest`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Details {
    #[serde(deserialize_with = "null_as_default")]
    offset: i64,
    #[serde(deserialize_with = "null_as_default")]
    deleted_details: bool,
    #[serde(deserialize_with = "null_as_default")]
    subjects_filter: String,
}

/// Upstream: `JSApiStreamPurgeRequest`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Purge {
    #[serde(deserialize_with = "null_as_default")]
    seq: Sequence,
    #[serde(deserialize_with = "null_as_default")]
    filter: String,
    #[serde(deserialize_with = "null_as_default")]
    keep: u64,
}

/// Upstream: `JSApiMsgDeleteRequest`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Delete {
    #[serde(deserialize_with = "null_as_default")]
    seq: Sequence,
    #[serde(deserialize_with = "null_as_default")]
    no_erase: bool,
}

impl Node {
    /// Computes a value from a group and the names of servers; `None` if the group is closed.
    pub(super) fn inspect<T>(
        &mut self,
        id: GroupId,
        look: fn(&Group, &Context<'_>, Names<'_>) -> T,
    ) -> Option<T> {
        let mut found = None;
        self.with_names(id, |group, context, names| found = Some(look(group, context, names)));
        found
    }

    fn stream_at(&self, id: GroupId) -> Result<&Stream, ApiError> {
        match self.group_at(id).map(|group| &group.machine) {
            Some(StateMachine::Stream(stream)) => Ok(stream),
            _ => Err(ApiError::STREAM_NOT_FOUND),
        }
    }

    /// A stream's info, with what only the meta group knows of it.
    pub(super) fn stream_info_for_clients(&mut self, id: GroupId) -> Result<StreamInfo, ApiError> {
        let info = self.inspect(id, Group::stream_info_for_clients).flatten();
        let mut info = info.ok_or(ApiError::STREAM_NOT_FOUND)?;
        let assigned =
            self.assignments().and_then(|all| all.stream(&stream_key(&info.config.name)));
        if let Some(assigned) = assigned.filter(|_| self.assigned.stream_of(id).is_some()) {
            info.state.consumer_count = assigned.consumers().len() as i64;
            let peers = assigned.assignment.group.staying(info.config.num_replicas);
            info.cluster.iter_mut().for_each(|cluster| add_joining(cluster, peers, &self.peers));
        }
        Ok(info)
    }

    pub(super) fn serve_stream_info(
        &mut self,
        id: GroupId,
        message: &ClientMessage,
    ) -> Result<(), ApiError> {
        let details: Details = read_optional(&message.payload, &self.config.limits)?;
        let kind = ResponseType::StreamInfo;
        let mut info = self.stream_info_for_clients(id)?;
        info.alternates = self.alternates(&info);
        let index = self.stream_at(id)?.index();
        let max_payload = self.out.clients.max_payload().unwrap_or_default();
        let max_payload = usize::try_from(max_payload).unwrap_or(usize::MAX);
        if details.deleted_details {
            // Each takes at least two bytes, so a list that is cut off here is refused as too large.
            let deleted = index.deleted_sequences().take(max_payload / 2 + 1);
            info.state.deleted = deleted.map(Sequence::get).collect();
        }
        let mut page = Page::default();
        if !details.subjects_filter.is_empty() {
            let offset = details.offset.max(0);
            let skip = usize::try_from(offset).unwrap_or(usize::MAX);
            let filter = details.subjects_filter.as_bytes();
            let (total, counts) = index.subject_counts(filter, skip, MAX_SUBJECTS);
            if total > 0 {
                page = Page { total: total as i64, offset, limit: MAX_SUBJECTS as i64 };
            }
            // A shorter page that fits lets the client read all subjects. The rest of the response
            // adds less than 256 bytes to the info.
            let mut bytes = info.encoded_len() + 256;
            for (subject, messages) in counts {
                let (subject, subjects) =
                    (String::from_utf8_lossy(subject), &mut info.state.subjects);
                bytes += go_json::encoded_len(go_json::Framing::Bare, &(&subject, messages));
                if bytes > max_payload && !subjects.is_empty() {
                    page.limit = subjects.len() as i64;
                    break;
                }
                subjects.insert(subject.into(), messages);
            }
        }
        let response =
            StreamInfoResponse { page: Some(page), ..StreamInfoResponse::info(kind, info) };
        self.respond(&message.reply, kind, response.to_bytes());
        Ok(())
    }

    pub(super) fn respond_with_consumer_info(
        &mut self,
        id: GroupId,
        reply: &Bytes,
        kind: ResponseType,
    ) -> Result<(), ApiError> {
        self.refresh_consumer(id);
        let info = self.inspect(id, Group::consumer_info_for_clients).flatten();
        let info = info.ok_or(ApiError::CONSUMER_NOT_FOUND)?;
        self.respond(reply, kind, ConsumerInfoResponse::info(kind, info).to_bytes());
        Ok(())
    }

    pub(super) fn serve_purge(
        &mut self,
        id: GroupId,
        message: &ClientMessage,
    ) -> Result<(), ApiError> {
        let Purge { seq, filter, keep } = read_optional(&message.payload, &self.config.limits)?;
        let request = Request::Purge { filter: filter.into(), before: seq, keep };
        self.forward_to_group(id, (message, ResponseType::StreamPurge), request);
        Ok(())
    }

    pub(super) fn serve_message_delete(
        &mut self,
        id: GroupId,
        message: &ClientMessage,
    ) -> Result<(), ApiError> {
        let Delete { seq, no_erase } = read_required(&message.payload, &self.config.limits)?;
        let request = Request::Delete { sequence: seq, no_erase };
        self.forward_to_group(id, (message, ResponseType::MessageDelete), request);
        Ok(())
    }

    /// Serves a message get, or a direct get where the node [takes](Self::takes_whole_api) those.
    pub(super) fn serve_get(
        &mut self,
        id: GroupId,
        direct: bool,
        message: ClientMessage,
    ) -> Result<(), ApiError> {
        match direct {
            false => self.handle_message_get(id, message),
            true if self.stream_at(id)?.config().allow_direct => {
                self.handle_direct_get(id, message)
            }
            true => return Err(bad_request("the stream does not allow direct gets")),
        }
        Ok(())
    }

    /// Lists the streams of a cluster without a meta group. Their info comes from this node's
    /// replicas; the other streams are listed as missing.
    pub(super) fn list_configured_streams(
        &mut self,
        kind: ResponseType,
        message: &ClientMessage,
    ) -> Result<(), ApiError> {
        let part = Part::parse(&message.payload, &self.config.limits)?;
        let all = self.service.configured_streams().iter();
        let names = all.filter(|one| captures(&one.subjects, &part)).map(|one| one.name.clone());
        let names: Vec<String> = names.collect();
        let mut untold = Untold::default();
        let json = if kind == ResponseType::StreamNames {
            let (page, streams) = page(names, &part, MAX_LIST_NAMES);
            StreamList { response_type: kind, page, streams, untold }.to_bytes()
        } else {
            let mut local = Vec::new();
            for name in &names {
                match self.service.configured.get(name) {
                    Some(id) => local.push(*id),
                    None => untold.add(name, None),
                }
            }
            let (page, local) = page(local, &part, MAX_LIST_ITEMS);
            let infos = local.into_iter().map(|id| self.stream_info_for_clients(id));
            let streams = infos.collect::<Result<Vec<_>, _>>()?;
            StreamList { response_type: kind, page, streams, untold }.to_bytes()
        };
        self.respond(&message.reply, kind, json);
        Ok(())
    }
}
