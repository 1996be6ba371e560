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
use crate::groups::stream::stream_with_publishes;
use crate::ids::{GroupId, Sequence};
use crate::internal::api_json::{read_optional, read_required};
use crate::jetstream::link::{Link, bad_request, identity_header};
use crate::jetstream::parts::Parts;
use crate::stream::index::StreamIndex;
use crate::time::{Duration, Time};
use crate::wire::{
    ApiError, ConsumerInfoResponse, Page, ResponseType, StreamInfoResponse, StreamList, Untold,
    null_as_default,
};

/// Maximum subjects in one response. Upstream: `JSMaxSubjectDetails`.
const MAX_SUBJECTS: usize = 100_000;
/// The longest time for which a request for info waits for its stream.
const MAX_WAIT: Duration = Duration::from_secs(1);
/// The interval at which it checks whether the stream has applied what it waits for.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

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

/// The time at which to decide again on a request for the info of a stream or consumer, if the stream
/// has yet to apply removals or publishes from before its arrival, or the consumer has kept back steps.
pub(super) fn awaits_stream(
    groups: &Groups,
    parts: &mut Parts,
    id: GroupId,
    arrived: Option<Time>,
) -> Option<Time> {
    groups.group_at(id)?.leading?;
    let of_consumer = groups.assigned.consumer_of(id).map(|(key, _)| groups.assigned_stream(key));
    let group = groups.group_at(of_consumer.unwrap_or(Some(id))?)?;
    let (stream, since) = (group.stream()?, arrived.unwrap_or(groups.now));
    let (until, wall) = (since + MAX_WAIT, groups.common.wall.at(since));
    let is_removing = stream.leadership().is_some_and(|it| it.is_removing());
    let expiring =
        if is_removing { stream.expiring(wall) } else { stream.expiring(wall).overdue() };
    // A later message shows that the earlier ones are applied.
    let has_later = stream
        .index()
        .times_of(stream.index().last())
        .is_some_and(|(time, _)| time > wall.as_timestamp());
    let due = if of_consumer.is_none() && !parts.retention.is_settled(groups, id, arrived) {
        until
    } else if parts.delivery.await_kept_steps(groups, id, since)
        || expiring.any()
        || stream_with_publishes(group).is_some() && !has_later
    {
        until.min(groups.now + CHECK_INTERVAL)
    } else {
        return None;
    };
    (due > groups.now).then_some(due)
}

/// The number of subjects on each page, so that any page fits into `room` bytes. Clients take a page
/// that is shorter than the first for the last one.
fn page_length(index: &StreamIndex, filter: &[u8], room: usize) -> usize {
    // JSON escapes a byte in six at most. The count and the punctuation take up to 24.
    let escaped = |byte: &u8| !byte.is_ascii_graphic() || b"\"\\<>&".contains(byte);
    let size = |it: &[u8]| it.len() + 5 * it.iter().filter(|it| escaped(it)).count() + 24;
    let mut sizes: Vec<_> = index.subject_texts(filter).map(size).collect();
    if sizes.iter().max().is_none_or(|max| max.saturating_mul(MAX_SUBJECTS) <= room) {
        return MAX_SUBJECTS;
    }
    sizes.sort_unstable_by(|a, b| b.cmp(a));
    let mut bytes = 0;
    let fitting = sizes.iter().position(|size| {
        bytes += size;
        bytes > room
    });
    // The rounding keeps the length the same while the stream changes a little.
    fitting.map_or(MAX_SUBJECTS, |count| (1 << count.max(1).ilog2()).min(MAX_SUBJECTS))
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
        let count = index.deleted_for_clients();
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
        // The rest of the response adds less than 256 bytes to the info, and 32 for each source.
        let room = max_payload.saturating_sub(info.encoded_len() + 256 + 32 * info.sources.len());
        let limit = page_length(index, filter, room);
        let (total, counts) = index.subject_counts(filter, skip, limit);
        if total > 0 {
            page = Page { total: total as i64, offset, limit: limit as i64 };
        }
        for (subject, messages) in counts {
            info.state.subjects.insert(String::from_utf8_lossy(subject).into(), messages);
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
        if let sequence @ 1.. = stream.origins.position(key).sequence.get() {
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
