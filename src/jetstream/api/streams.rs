//! Serves the API requests that one replica answers: info, purge and the deletion of a message.
//!
//! Upstream: `jsStreamInfoRequest`, `jsStreamPurgeRequest` and `jsMsgDeleteRequest` in
//! `server/jetstream_api.go`.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::Deserialize;

use super::meta::queries::{MAX_LIST_ITEMS, MAX_LIST_NAMES, captures, page};
use super::request::Part;
use crate::event::{ClientMessage, Request};
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::ids::{GroupId, Sequence};
use crate::internal::api_json::{read_optional, read_required};
use crate::jetstream::link::{Link, bad_request, identity_header};
use crate::jetstream::parts::Parts;
use crate::time::{Duration, Time};
use crate::wire::{
    ApiError, ConsumerInfoResponse, Page, ResponseType, StreamInfoResponse, StreamList, Untold,
    go_json, null_as_default,
};

/// Maximum subjects in one response. Upstream: `JSMaxSubjectDetails`.
const MAX_SUBJECTS: usize = 100_000;
/// The longest time for which stream info waits for removals.
const REMOVAL_WAIT: Duration = Duration::from_secs(1);
/// The interval at which it checks whether the expired messages are gone.
const EXPIRY_CHECK: Duration = Duration::from_millis(10);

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

/// The time at which to decide again on a request for stream info, if removals were due when it arrived.
pub(super) fn awaits_removals(
    groups: &Groups,
    parts: &mut Parts,
    id: GroupId,
    arrived: Option<Time>,
) -> Option<Time> {
    let stream = groups.group_at(id).filter(|group| group.leading.is_some())?.stream()?;
    let until = arrived.unwrap_or(groups.now) + REMOVAL_WAIT;
    let due = match parts.retention.is_settled(groups, id, arrived) {
        false => until,
        true if stream.may_be_overdue(groups.wall_time()) => until.min(groups.now + EXPIRY_CHECK),
        true => return None,
    };
    (due > groups.now).then_some(due)
}

pub(super) fn serve_stream_info(
    groups: &mut Groups,
    parts: &mut Parts,
    id: GroupId,
    message: &ClientMessage,
) -> Result<(), ApiError> {
    let details: Details = read_optional(&message.payload, &groups.config.limits)?;
    let kind = ResponseType::StreamInfo;
    let mut info = parts.link.stream_info_for_clients(groups, id)?;
    info.alternates = parts.sourcing.alternates(groups, &parts.link, &info);
    let index = groups.stream(id).ok_or(ApiError::STREAM_NOT_FOUND)?.index();
    let max_payload = groups.out.clients.max_payload().unwrap_or_default();
    let max_payload = usize::try_from(max_payload).unwrap_or(usize::MAX);
    if details.deleted_details {
        // Each takes at least two bytes.
        let count = index.deleted();
        if count > max_payload as u64 / 2 {
            let why = alloc::format!(
                "the list of {count} deleted sequences exceeds the NATS server's max_payload of {max_payload}"
            );
            return Err(ApiError::STREAM_GENERAL.with(&[("err", &why)]));
        }
        info.state.deleted = index.deleted_sequences().map(Sequence::get).collect();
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
        // adds less than 256 bytes to the info, and 32 for each source.
        let mut bytes = info.encoded_len() + 256 + 32 * info.sources.len();
        for (subject, messages) in counts {
            let (subject, subjects) = (String::from_utf8_lossy(subject), &mut info.state.subjects);
            bytes += go_json::encoded_len(go_json::Framing::Bare, &(&subject, messages));
            if bytes > max_payload && !subjects.is_empty() {
                page.limit = subjects.len() as i64;
                break;
            }
            subjects.insert(subject.into(), messages);
        }
    }
    let response = StreamInfoResponse { page: Some(page), ..StreamInfoResponse::info(kind, info) };
    let json = with_source_positions(groups, id, response.to_bytes());
    parts.link.respond(groups, &message.reply, kind, json);
    Ok(())
}

/// Adds each source's `seq` to a stream's info, whose public type cannot get the field. The sources
/// are the last objects that have `active`, and `seq` precedes that.
fn with_source_positions(groups: &Groups, id: GroupId, json: Bytes) -> Bytes {
    const NEXT: &[u8] = br#","active":"#;
    let Some(stream) = groups.stream(id).filter(|it| !it.config().sources.is_empty()) else {
        return json;
    };
    let mut extended = json.to_vec();
    let places = json.windows(NEXT.len()).enumerate().rev().filter(|(_, it)| *it == NEXT);
    let keys: Vec<_> = stream.config().source_keys().collect();
    for ((at, _), key) in places.zip(keys.iter().rev()) {
        if let sequence @ 1.. = stream.origins.position(key).0.get() {
            extended.splice(at..at, alloc::format!(r#","seq":{sequence}"#).into_bytes());
        }
    }
    extended.into()
}

pub(super) fn respond_with_consumer_info(
    groups: &mut Groups,
    parts: &mut Parts,
    id: GroupId,
    reply: &Bytes,
    kind: ResponseType,
) -> Result<(), ApiError> {
    parts.delivery.refresh_consumer(groups, &mut parts.link, id);
    let info = groups.inspect(id, Group::consumer_info_for_clients).flatten();
    let (mut info, mut header) = (info.ok_or(ApiError::CONSUMER_NOT_FOUND)?, Bytes::new());
    if kind == ResponseType::ConsumerCreate {
        header = identity_header(groups, id);
        let consumer =
            groups.consumer(id).filter(|it| it.config().sourcing() && !it.config().direct);
        if let Some(state) = consumer.map(|consumer| consumer.state()) {
            // The mirror or source skips what counts as delivered, and the consumer is about to
            // deliver its pending messages again.
            let first = state.pending.keys().next();
            info.delivered.stream_seq =
                first.map_or(state.delivered.stream, |it| it.previous()).get();
            info.delivered.consumer_seq = 0;
        }
    }
    let json = ConsumerInfoResponse::info(kind, info).to_bytes();
    parts.link.respond_with_header(groups, reply, kind, header, json);
    Ok(())
}

pub(super) fn serve_purge(
    groups: &mut Groups,
    link: &mut Link,
    id: GroupId,
    message: &ClientMessage,
) -> Result<(), ApiError> {
    let Purge { seq, filter, keep } = read_optional(&message.payload, &groups.config.limits)?;
    let request = Request::Purge { filter: filter.into(), before: seq, keep };
    link.forward_to_group(groups, id, (message, ResponseType::StreamPurge), request);
    Ok(())
}

pub(super) fn serve_message_delete(
    groups: &mut Groups,
    link: &mut Link,
    id: GroupId,
    message: &ClientMessage,
) -> Result<(), ApiError> {
    let Delete { seq, no_erase } = read_required(&message.payload, &groups.config.limits)?;
    let request = Request::Delete { sequence: seq, no_erase };
    link.forward_to_group(groups, id, (message, ResponseType::MessageDelete), request);
    Ok(())
}

/// Serves a message get, or a direct get where the node takes the whole API.
pub(super) fn serve_get(
    groups: &mut Groups,
    parts: &mut Parts,
    id: GroupId,
    direct: bool,
    message: ClientMessage,
) -> Result<(), ApiError> {
    match direct {
        false => parts.gets.handle_message_get(groups, &mut parts.link, id, message),
        true if groups.stream(id).ok_or(ApiError::STREAM_NOT_FOUND)?.config().allow_direct => {
            parts.gets.handle_direct_get(groups, &mut parts.link, id, message)
        }
        true => return Err(bad_request("the stream does not allow direct gets")),
    }
    Ok(())
}

/// Lists the streams of a cluster without a meta group. Their info comes from this node's
/// replicas; the other streams are listed as missing.
pub(super) fn list_configured_streams(
    groups: &mut Groups,
    link: &mut Link,
    kind: ResponseType,
    message: &ClientMessage,
) -> Result<(), ApiError> {
    let part = Part::parse(&message.payload, &groups.config.limits)?;
    let all = link.configured_streams().iter();
    let names = all.filter(|one| captures(&one.subjects, &part)).map(|one| one.name.clone());
    let names: Vec<String> = names.collect();
    let mut untold = Untold::default();
    let json = if kind == ResponseType::StreamNames {
        let (page, streams) = page(names, &part, MAX_LIST_NAMES);
        StreamList { response_type: kind, page, streams, untold }.to_bytes()
    } else {
        let mut local = Vec::new();
        for name in &names {
            match link.configured.get(name) {
                Some(id) => local.push(*id),
                None => untold.add(name, None),
            }
        }
        let (page, local) = page(local, &part, MAX_LIST_ITEMS);
        let infos = local.into_iter().map(|id| link.stream_info_for_clients(groups, id));
        let streams = infos.collect::<Result<Vec<_>, _>>()?;
        StreamList { response_type: kind, page, streams, untold }.to_bytes()
    };
    link.respond(groups, &message.reply, kind, json);
    Ok(())
}
