//! The supported subset of the JetStream API: converts API requests into node requests, and the
//! node's answers into API responses.
//!
//! Upstream: `apiDispatch` and the handlers `js…Request` in `server/jetstream_api.go`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jetwake::cluster::api::{ApiRequest, Part, refusal};
use jetwake::command::{Answer, Message};
use jetwake::event::Request;
use jetwake::ids::{ByteCount, Sequence};
use jetwake::limits::Limits;
use jetwake::wire::{ApiError, GoTime, Page, PurgeRequest, ResponseType, StreamList, Untold};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::LOG;

/// The prefix of API subjects without a JetStream domain.
const PREFIX: &str = "$JS.API.";

/// The prefix of API subjects in a domain, including the trailing dot.
pub(super) fn prefix(domain: Option<&str>) -> String {
    domain.map_or_else(|| PREFIX.to_owned(), |domain| format!("$JS.{domain}.API."))
}

/// The action that an API request calls for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action<'a> {
    /// Forward the request to a stream, whose leader answers.
    Stream {
        /// The stream's name.
        stream: &'a str,
        /// The request for the node.
        request: Request,
        /// The conversion of the node's answer.
        shape: Shape,
        /// The response type.
        kind: ResponseType,
    },
    /// The stream's leader refuses the request, if the stream exists.
    Refused {
        /// The stream's name.
        stream: &'a str,
        /// The error response if the stream exists.
        answer: Bytes,
        /// The response type.
        kind: ResponseType,
    },
    /// List stream names.
    Names(Part),
    /// List stream infos.
    List(Part),
    /// Send this response, which depends on no stream.
    Answer(Bytes),
}

/// The conversion from a node's answer to an API response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// The answer is sent unchanged.
    Unchanged,
    /// Stream info, without the fields that jetwake adds.
    Info,
    /// A single stored message.
    Message {
        /// The sequence that the message must have, if the request gave one.
        sequence: Option<Sequence>,
        /// Whether to include the header.
        header: bool,
    },
}

/// Maximum names in one response. Upstream: `JSApiNamesLimit`.
const MAX_NAMES: usize = 1024;
/// Maximum stream infos in one response. Upstream: `JSApiListLimit`.
const MAX_INFOS: usize = 256;

/// A request for one message.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Get {
    seq: u64,
    last_by_subj: String,
    next_by_subj: String,
    batch: u64,
    max_bytes: u64,
    start_time: Option<serde::de::IgnoredAny>,
    no_hdr: bool,
}

/// A request to delete one message.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Delete {
    seq: u64,
    no_erase: bool,
}

/// Parses an API request. `subject` excludes the API prefix.
pub(super) fn parse_request<'a>(subject: &'a str, payload: &Bytes) -> Action<'a> {
    use ResponseType::{MessageDelete, MessageGet, StreamInfo, StreamPurge};
    let tokens: Vec<&str> = subject.split('.').collect();
    let (stream, kind, parsed) = match tokens[..] {
        ["STREAM", "INFO", stream] => (stream, StreamInfo, Ok((Request::Info, Shape::Info))),
        ["STREAM", "PURGE", stream] => (stream, StreamPurge, purge(payload)),
        ["STREAM", "MSG", "GET", stream] => (stream, MessageGet, get(payload)),
        ["STREAM", "MSG", "DELETE", stream] => (stream, MessageDelete, delete(payload)),
        _ => return other(subject, &tokens, payload),
    };
    match parsed {
        Ok((request, shape)) => Action::Stream { stream, request, shape, kind },
        Err(error) => Action::Refused { stream, answer: refusal(kind, error), kind },
    }
}

/// Parses a request that concerns all streams or is not supported.
fn other<'a>(subject: &'a str, tokens: &[&'a str], payload: &Bytes) -> Action<'a> {
    let full = [PREFIX, subject].concat();
    match ApiRequest::parse(full.as_bytes(), payload, &Limits::default()) {
        Ok(ApiRequest::StreamNames(part)) => Action::Names(part),
        Ok(ApiRequest::StreamList(part)) => Action::List(part),
        Ok(known) => not_served(tokens, known.response_type(), ApiError::BAD_REQUEST),
        Err(refused) => match refused.response_type {
            Some(kind) => not_served(tokens, kind, refused.error),
            None => Action::Answer(unknown()),
        },
    }
}

/// Refuses an unsupported request: streams come from the node's settings, and the driver does not
/// deliver to consumers.
fn not_served<'a>(tokens: &[&'a str], kind: ResponseType, error: ApiError) -> Action<'a> {
    let creates = kind == ResponseType::StreamCreate;
    let index = if tokens.first() == Some(&"CONSUMER") && tokens.get(1) == Some(&"DURABLE") {
        3
    } else {
        2
    };
    match tokens.get(index) {
        Some(stream) if !creates => Action::Refused { stream, answer: refusal(kind, error), kind },
        _ => Action::Answer(refusal(kind, error)),
    }
}

/// nats-server's response to an unknown request.
pub(super) fn unknown() -> Bytes {
    #[derive(Serialize)]
    struct Unknown {
        #[serde(rename = "type")]
        kind: &'static str,
        error: ApiError,
    }
    let kind = "io.nats.jetstream.api.v1.system_response";
    json(&Unknown { kind, error: ApiError::BAD_REQUEST })
}

type Parsed = Result<(Request, Shape), ApiError>;

fn purge(payload: &Bytes) -> Parsed {
    let PurgeRequest { before, filter, keep, newer } =
        if is_empty(payload) { PurgeRequest::default() } else { parse(payload)? };
    // Ignoring an unknown field that restricts the purge would delete too much.
    if let Some((field, _)) = newer.iter().next() {
        let why = format!("json: unknown field {field:?}");
        return Err(ApiError::INVALID_JSON.with(&[("err", &why)]));
    }
    Ok((Request::Purge { filter: filter.into(), before, keep }, Shape::Unchanged))
}

fn delete(payload: &Bytes) -> Parsed {
    if is_empty(payload) {
        return Err(ApiError::BAD_REQUEST);
    }
    let Delete { seq, no_erase } = parse(payload)?;
    Ok((Request::Delete { sequence: Sequence::new(seq), no_erase }, Shape::Unchanged))
}

fn get(payload: &Bytes) -> Parsed {
    if is_empty(payload) {
        return Err(ApiError::BAD_REQUEST);
    }
    let parsed: Get = parse(payload)?;
    let by_sequence = parsed.seq > 0;
    let not_served = parsed.batch > 0
        || parsed.max_bytes > 0
        || parsed.start_time.is_some()
        || !parsed.next_by_subj.is_empty();
    if not_served || by_sequence != parsed.last_by_subj.is_empty() {
        return Err(ApiError::BAD_REQUEST);
    }
    let sequence = by_sequence.then_some(Sequence::new(parsed.seq));
    let request = match sequence {
        Some(first) => Request::Read { first, most: 1, bytes: ByteCount::new(1) },
        None => Request::ReadLast { filter: parsed.last_by_subj.into() },
    };
    Ok((request, Shape::Message { sequence, header: !parsed.no_hdr }))
}

fn parse<T: DeserializeOwned>(payload: &[u8]) -> Result<T, ApiError> {
    let read = serde_json::from_slice(payload).and_then(|mut fields: Map<String, Value>| {
        // Go's decoder treats a null field as absent.
        fields.retain(|_, value| !value.is_null());
        serde_json::from_value(Value::Object(fields))
    });
    read.map_err(|error| ApiError::INVALID_JSON.with(&[("err", &error)]))
}

/// Upstream: `isEmptyRequest`.
fn is_empty(payload: &[u8]) -> bool {
    matches!(payload.trim_ascii(), b"" | b"{}" | b"null")
}

impl Shape {
    /// Converts a node's answer into the API response. `cluster` is the cluster's name.
    pub(super) fn of(&self, answer: &Answer, cluster: &str) -> Bytes {
        match (self, answer) {
            (Self::Info, Answer::Json(json)) => info(json, cluster),
            (Self::Message { sequence, header }, Answer::Messages { messages, .. }) => {
                let wanted = |found: &&Message| sequence.is_none_or(|one| one == found.sequence);
                match messages.first().filter(wanted) {
                    Some(found) => message(found, *header),
                    None => refusal(ResponseType::MessageGet, ApiError::NO_MESSAGE_FOUND),
                }
            }
            (Self::Message { .. }, Answer::Json(_)) => {
                // A refused read has the format of a refused publish, with the stream's name beside
                // the error.
                let error = error_in(answer).unwrap_or(ApiError::BAD_REQUEST);
                refusal(ResponseType::MessageGet, error)
            }
            (_, Answer::Json(json)) => json.clone(),
            (_, other) => {
                tracing::error!(target: LOG, "unexpected kind of answer: {other:?}");
                unknown()
            }
        }
    }

    /// The error sent in place of a response that exceeds the NATS server's `max_payload`.
    pub(super) fn too_large(&self) -> Bytes {
        let why = &"the answer exceeds the NATS server's max_payload";
        let error = ApiError::STREAM_GENERAL.with(&[("err", why)]);
        match self {
            Self::Info => refusal(ResponseType::StreamInfo, error),
            Self::Message { .. } => refusal(ResponseType::MessageGet, error),
            Self::Unchanged => json(&serde_json::json!({ "error": error })),
        }
    }
}

/// Returns the API error in an answer, if there is one.
pub(super) fn error_in(answer: &Answer) -> Option<ApiError> {
    let Answer::Json(json) = answer else { return None };
    // Avoid parsing most answers. Quotes inside strings are escaped, so only a key can match.
    memchr::memmem::find(json, b"\"error\":")?;
    crate::client::refusal(json)
}

/// Converts stream info to nats-server's format: removes the `jetwake` object and adds the
/// cluster's name, without which the `nats` CLI shows no leader or replicas.
fn info(json: &Bytes, cluster: &str) -> Bytes {
    const GROUP: &[u8] = b"\"cluster\":{";
    let (json, end): (&[u8], &[u8]) = match memchr::memmem::rfind(json, b",\"jetwake\":") {
        Some(end) => (&json[..end], b"}"),
        None => (json, b""),
    };
    // A `cluster` key in the stream's configuration has a string value, so it cannot match.
    let Some(group) = memchr::memmem::find(json, GROUP) else { return [json, end].concat().into() };
    let (before, after) = json.split_at(group + GROUP.len());
    let name = format!("\"name\":{},", Value::from(cluster));
    [before, name.as_bytes(), after, end].concat().into()
}

/// The response to a request for one message.
fn message(found: &Message, header: bool) -> Bytes {
    #[derive(Serialize)]
    struct Got<'a> {
        #[serde(rename = "type")]
        kind: ResponseType,
        message: Stored<'a>,
    }
    #[derive(Serialize)]
    struct Stored<'a> {
        subject: std::borrow::Cow<'a, str>,
        seq: Sequence,
        #[serde(skip_serializing_if = "Option::is_none")]
        hdrs: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        data: Option<String>,
        time: GoTime,
    }
    let text = |bytes: &Bytes| (!bytes.is_empty()).then(|| STANDARD.encode(bytes));
    let message = Stored {
        subject: String::from_utf8_lossy(&found.subject),
        seq: found.sequence,
        hdrs: text(&found.header).filter(|_| header),
        data: text(&found.payload),
        time: GoTime::from_time(found.time),
    };
    json(&Got { kind: ResponseType::MessageGet, message })
}

/// The response that lists stream names.
pub(super) fn names(all: Vec<&str>, offset: u64) -> Bytes {
    list(ResponseType::StreamNames, all, offset, MAX_NAMES, Untold::default())
}

/// The response that lists stream infos. `all` are results of [`Shape::Info`], and `missing` names
/// the other streams.
pub(super) fn infos(all: &[Bytes], missing: &[&str], offset: u64) -> Bytes {
    let read = |info: &Bytes| {
        let mut info = serde_json::from_slice::<Value>(info).ok()?;
        let object = info.as_object_mut()?;
        for key in ["type", "total", "offset", "limit"] {
            object.remove(key);
        }
        Some(info)
    };
    let all = all.iter().filter_map(read).collect();
    let mut untold = Untold::default();
    for name in missing {
        untold.add(name, None);
    }
    list(ResponseType::StreamList, all, offset, MAX_INFOS, untold)
}

fn list<T: Serialize>(
    response_type: ResponseType,
    all: Vec<T>,
    offset: u64,
    limit: usize,
    untold: Untold,
) -> Bytes {
    let total = all.len();
    let offset = usize::try_from(offset).unwrap_or(usize::MAX).min(total);
    let streams: Vec<T> = all.into_iter().skip(offset).take(limit).collect();
    let number = |value| i64::try_from(value).unwrap_or(i64::MAX);
    let page = Page { total: number(total), offset: number(offset), limit: number(limit) };
    StreamList { response_type, page, streams, untold }.to_bytes()
}

fn json(value: &impl Serialize) -> Bytes {
    // Serialization cannot fail: all keys in these types are strings.
    serde_json::to_vec(value).unwrap_or_default().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed<'a>(subject: &'a str, payload: &'static str) -> Action<'a> {
        parse_request(subject, &Bytes::from_static(payload.as_bytes()))
    }

    fn stream(subject: &str, payload: &'static str) -> Request {
        match parsed(subject, payload) {
            Action::Stream { stream: "S", request, .. } => request,
            other => panic!("{subject} {payload}: {other:?}"),
        }
    }

    fn text(bytes: &Bytes) -> &str {
        std::str::from_utf8(bytes).expect("JSON is text")
    }

    /// If the field were ignored, the rest of the request would purge everything.
    #[test]
    fn a_purge_with_a_field_that_is_not_known_is_refused() {
        for payload in [r#"{"Filter":"a"}"#, r#"{"subject":"a","seq":7}"#] {
            let refused = purge(&Bytes::from_static(payload.as_bytes())).err();
            let refused = refused.expect(payload);
            assert!(refused.is(&ApiError::INVALID_JSON), "{refused}");
            assert!(refused.description.contains("unknown field"), "{refused}");
        }
    }

    #[test]
    fn api_requests_become_node_requests() {
        let one = Sequence::new(1);
        let read_one = Request::Read { first: one, most: 1, bytes: ByteCount::new(1) };
        let last = Request::ReadLast { filter: Bytes::from_static(b"a.*") };
        let purge = |filter, before, keep| Request::Purge {
            filter: Bytes::from_static(filter),
            before: Sequence::new(before),
            keep,
        };
        for (subject, payload, expected) in [
            ("STREAM.INFO.S", r#"{"deleted_details":true}"#, Request::Info),
            ("STREAM.MSG.GET.S", r#"{"seq":1,"last_by_subj":null}"#, read_one),
            ("STREAM.MSG.GET.S", r#"{"last_by_subj":"a.*"}"#, last),
            (
                "STREAM.MSG.DELETE.S",
                r#"{"seq":1,"no_erase":true}"#,
                Request::Delete { sequence: one, no_erase: true },
            ),
            ("STREAM.PURGE.S", "", purge(b"", 0, 0)),
            ("STREAM.PURGE.S", r#"{"filter":"a","keep":3}"#, purge(b"a", 0, 3)),
            ("STREAM.PURGE.S", r#"{"seq":9}"#, purge(b"", 9, 0)),
        ] {
            assert_eq!(stream(subject, payload), expected, "{subject} {payload}");
        }
    }

    #[test]
    fn unsupported_requests_get_nats_servers_errors() {
        for (subject, payload, expected) in [
            ("STREAM.MSG.GET.S", r#"{"seq":1,"last_by_subj":"a"}"#, "10003"),
            ("STREAM.MSG.GET.S", r#"{"next_by_subj":"a"}"#, "10003"),
            ("STREAM.MSG.GET.S", "no JSON", "10025"),
            ("STREAM.MSG.DELETE.S", "", "10003"),
            ("STREAM.DELETE.S", "", "stream_delete_response"),
            ("CONSUMER.DURABLE.CREATE.S.c", r#"{"stream_name":"S"}"#, "consumer_create_response"),
            ("CONSUMER.INFO.S.c", "", "consumer_info_response"),
        ] {
            match parsed(subject, payload) {
                Action::Refused { stream: "S", answer, .. } => {
                    assert!(text(&answer).contains(expected), "{subject}: {}", text(&answer));
                }
                other => panic!("{subject} {payload}: {other:?}"),
            }
        }
        let unknown = r#"{"type":"io.nats.jetstream.api.v1.system_response","error":{"code":400,"err_code":10003,"description":"bad request"}}"#;
        for subject in
            ["", ".", "STREAM", "STREAM.MSG.GET.S.x", "SERVER.REMOVE", "\u{e9}.\u{1f600}"]
        {
            let Action::Answer(answer) = parsed(subject, "") else { panic!("{subject} is known") };
            assert_eq!(text(&answer), unknown);
        }
    }

    #[test]
    fn responses_match_nats_servers() {
        let message = Message {
            sequence: Sequence::new(7),
            time: jetwake::time::Time::from_nanos(1_500_000_000_000_000_001),
            subject: Bytes::from_static(b"a.b"),
            header: Bytes::from_static(b"NATS/1.0\r\n\r\n"),
            payload: Bytes::new(),
        };
        let messages = Answer::Messages { messages: vec![message], next: None };
        let shape = |sequence: Option<u64>, header| Shape::Message {
            sequence: sequence.map(Sequence::new),
            header,
        };
        let kind = r#"{"type":"io.nats.jetstream.api.v1.stream_msg_get_response","#;
        let time = r#""time":"2017-07-14T02:40:00.000000001Z"}}"#;
        let full = r#""message":{"subject":"a.b","seq":7,"hdrs":"TkFUUy8xLjANCg0K","#;
        assert_eq!(text(&shape(None, true).of(&messages, "ours")), [kind, full, time].concat());
        let without = r#""message":{"subject":"a.b","seq":7,"#;
        assert_eq!(
            text(&shape(Some(7), false).of(&messages, "ours")),
            [kind, without, time].concat()
        );
        let other = shape(Some(6), true).of(&messages, "ours");
        assert!(text(&other).contains("\"err_code\":10037"), "a later one is another");
        let info = br#"{"a":",\"jetwake\":","cluster":{"leader":"n1"},"jetwake":{"b":{}}}"#;
        let info = Shape::Info.of(&Answer::Json(Bytes::from_static(info)), "ours");
        let expected = r#"{"a":",\"jetwake\":","cluster":{"name":"ours","leader":"n1"}}"#;
        assert_eq!(text(&info), expected);
    }
}
