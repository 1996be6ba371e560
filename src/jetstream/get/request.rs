//! Parses and validates direct gets and `STREAM.MSG.GET` requests.
//!
//! Upstream: `processDirectGetRequest` and `processDirectGetLastBySubjectRequest` in
//! `server/stream.go`, and `jsMsgGetRequest` in `server/jetstream_api.go`.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;

use crate::event::ClientMessage;
use crate::ids::Sequence;
use crate::internal::api_json;
use crate::internal::work::Exhausted;
use crate::limits::Limits;
use crate::stream::index::StreamIndex;
use crate::wire::{ApiError, GoTime, null_as_default, read_json, read_json_allowing};

const EMPTY: &str = "408 Empty Request";
const MALFORMED: &str = "408 Malformed Request";
const BAD: &str = "408 Bad Request";

/// Upstream: `JSApiMsgGetRequest`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct GetRequest {
    #[serde(deserialize_with = "null_as_default")]
    pub(super) seq: u64,
    #[serde(deserialize_with = "text_as_bytes")]
    pub(super) last_by_subj: Bytes,
    #[serde(deserialize_with = "null_as_default")]
    pub(super) next_by_subj: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(super) batch: i64,
    #[serde(deserialize_with = "null_as_default")]
    pub(super) max_bytes: i64,
    pub(super) start_time: Option<GoTime>,
    #[serde(deserialize_with = "null_as_default")]
    pub(super) multi_last: Vec<String>,
    #[serde(deserialize_with = "null_as_default")]
    pub(super) up_to_seq: u64,
    pub(super) up_to_time: Option<GoTime>,
    #[serde(deserialize_with = "null_as_default")]
    pub(super) no_hdr: bool,
}

fn text_as_bytes<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    null_as_default::<D, String>(deserializer).map(Bytes::from)
}

/// The first message that was stored at or after a time.
pub(super) fn first_at(index: &StreamIndex, time: GoTime) -> Result<Sequence, Exhausted> {
    let beyond = if time < GoTime::from_unix_nanos(0) { i64::MIN } else { i64::MAX };
    index.first_at_or_after_time(time.unix_nanos().unwrap_or(beyond))
}

impl GetRequest {
    /// Parses a direct get, or returns the status that refuses it.
    pub(super) fn direct(message: &ClientMessage, limits: &Limits) -> Result<Self, &'static str> {
        // `$JS.API.DIRECT.GET.<stream>.<key>`
        let key = message.subject.splitn(6, |byte| *byte == b'.').nth(5);
        let mut request = Self::lenient(&message.payload, limits).ok_or(MALFORMED)?;
        let multi = !request.multi_last.is_empty();
        let (up_to_seq, up_to_time) = (request.up_to_seq > 0, request.up_to_time.is_some());
        if let Some(key) = key {
            if request.selects() || multi || request.batch != 0 || up_to_seq || up_to_time {
                return Err(BAD);
            }
            request.last_by_subj = message.subject.slice_ref(key);
        } else if !request.selects() && !multi {
            return Err(EMPTY);
        }
        let (last, next) = (!request.last_by_subj.is_empty(), !request.next_by_subj.is_empty());
        let conflict = request.conflicts()
            || last && request.batch > 0
            || multi && (last || next)
            || up_to_seq && up_to_time;
        if conflict { Err(BAD) } else { Ok(request) }
    }

    /// Parses a payload as Go does by default: keys match in any letter case, and unknown ones are
    /// ignored.
    fn lenient(payload: &Bytes, limits: &Limits) -> Option<Self> {
        if payload.is_empty() || payload.trim_ascii() == b"null" {
            return Some(Self::default());
        }
        if let Ok((request, None)) = read_json_allowing("api_request", payload, "", limits) {
            return Some(request);
        }
        let Value::Object(fields) = read_json("api_request", payload, limits).ok()? else {
            return None;
        };
        let folded = fields.into_iter().map(|(key, value)| (key.to_ascii_lowercase(), value));
        let folded = Bytes::from(Value::Object(folded.collect()).to_string());
        read_json_allowing("api_request", &folded, "", limits).ok().map(|(request, _)| request)
    }

    /// Parses the payload of `STREAM.MSG.GET`, which returns a single message.
    pub(super) fn single(payload: &Bytes, limits: &Limits) -> Result<Self, ApiError> {
        if api_json::is_empty(payload) {
            return Err(ApiError::BAD_REQUEST);
        }
        let request: Self = api_json::read(payload, limits)?;
        if request.batch > 0 || request.max_bytes > 0 || !request.selects() || request.conflicts() {
            return Err(ApiError::BAD_REQUEST);
        }
        Ok(Self { batch: 0, multi_last: Vec::new(), ..request })
    }

    /// The sequence from which to search.
    pub(super) fn start(&self, index: &StreamIndex) -> Result<Sequence, Exhausted> {
        self.start_time.map_or(Ok(Sequence::new(self.seq)), |time| first_at(index, time))
    }

    fn selects(&self) -> bool {
        !self.last_by_subj.is_empty() || self.searches_forward()
    }

    fn searches_forward(&self) -> bool {
        self.seq > 0 || self.start_time.is_some() || !self.next_by_subj.is_empty()
    }

    fn conflicts(&self) -> bool {
        self.seq > 0 && self.start_time.is_some()
            || !self.last_by_subj.is_empty() && self.searches_forward()
    }
}
