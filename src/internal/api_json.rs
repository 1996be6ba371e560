//! Reads the JSON of a client's request as nats-server does, and encodes a refusal.

use alloc::format;
use alloc::string::ToString;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::limits::Limits;
use crate::wire::{
    ApiError, ApiResponse, ConsumerInfoResponse, ConsumerPauseResponse, ResponseType,
    StreamInfoResponse, read_json, read_json_allowing,
};

/// Encodes an error response in the format of the given response type.
pub fn refusal(kind: ResponseType, error: ApiError) -> Bytes {
    use ResponseType::{ConsumerCreate, ConsumerInfo, StreamCreate, StreamInfo, StreamUpdate};
    match kind {
        StreamCreate | StreamUpdate | StreamInfo => {
            StreamInfoResponse::error(kind, error).to_bytes()
        }
        ConsumerCreate | ConsumerInfo => ConsumerInfoResponse::error(kind, error).to_bytes(),
        ResponseType::ConsumerPause => ConsumerPauseResponse::error(error).to_bytes(),
        ResponseType::StreamNames => with_empty_page(kind, error, r#""streams":null"#),
        ResponseType::StreamList => with_empty_page(kind, error, r#""streams":[]"#),
        ResponseType::ConsumerNames | ResponseType::ConsumerList => {
            with_empty_page(kind, error, r#""consumers":[]"#)
        }
        ResponseType::StreamRestore => with_fields(kind, error, r#""deliver_subject":"""#),
        _ => ApiResponse::error(kind, error).to_bytes(),
    }
}

/// Encodes the error response to a list request, which has the fields of a page.
fn with_empty_page(kind: ResponseType, error: ApiError, list: &str) -> Bytes {
    with_fields(kind, error, &format!(r#""total":0,"offset":0,"limit":0,{list}"#))
}

/// Encodes an error response with further fields, which nats-server writes even if they are empty.
fn with_fields(kind: ResponseType, error: ApiError, fields: &str) -> Bytes {
    let json = ApiResponse::error(kind, error).to_bytes();
    [json.strip_suffix(b"}").unwrap_or(&json), b",", fields.as_bytes(), b"}"].concat().into()
}

pub(crate) fn invalid_json(error: &dyn core::fmt::Display) -> ApiError {
    ApiError::INVALID_JSON.with(&[("err", error)])
}

/// Parses a payload. Unknown fields are rejected, because the server could not honour them.
pub(crate) fn read<T: DeserializeOwned>(payload: &Bytes, limits: &Limits) -> Result<T, ApiError> {
    read_with_extra(payload, "", limits).map(|(read, _)| read)
}

/// Like [`read`], for a request whose payload counts only if it begins like a JSON object or array.
pub(crate) fn read_optional<T: DeserializeOwned + Default>(
    payload: &Bytes,
    limits: &Limits,
) -> Result<T, ApiError> {
    match payload.trim_ascii_start().first() {
        Some(b'{' | b'[') => read(payload, limits),
        _ => Ok(T::default()),
    }
}

/// Like [`read`], for a request that must not be empty.
pub(crate) fn read_required<T: DeserializeOwned>(
    payload: &Bytes,
    limits: &Limits,
) -> Result<T, ApiError> {
    if is_empty(payload) { Err(ApiError::BAD_REQUEST) } else { read(payload, limits) }
}

/// Like [`read`], but allows one additional field named `extra`. Also returns the document as it
/// was parsed.
pub(crate) fn read_with_extra<T: DeserializeOwned>(
    payload: &Bytes,
    extra: &str,
    limits: &Limits,
) -> Result<(T, Bytes), ApiError> {
    let blank = payload.trim_ascii().is_empty();
    let mut document = if blank { Bytes::from_static(b"{}") } else { payload.clone() };
    let mut first_error = None;
    loop {
        let error = match read_json_allowing("api_request", &document, extra, limits) {
            Ok((read, None)) => return Ok((read, document)),
            Ok((_, Some(field))) => invalid_json(&format_args!("json: unknown field {field:?}")),
            Err(error) => invalid_json(&error),
        };
        if let Some(error) = first_error {
            return Err(error);
        }
        document = with_folded_keys(payload, limits).ok_or_else(|| error.clone())?;
        first_error = Some(error);
    }
}

/// Rewrites a document as Go reads it: keys in any letter case match, and of repeated keys the last
/// one counts. The keys of `metadata` are data, and stay as they are.
fn with_folded_keys(payload: &Bytes, limits: &Limits) -> Option<Bytes> {
    fn fold(value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(fold),
            Value::Object(fields) => {
                for (key, mut value) in core::mem::take(fields) {
                    let key = key.to_ascii_lowercase();
                    if key != "metadata" {
                        fold(&mut value);
                    }
                    // Go reads a null source as one without a name.
                    let sources =
                        value.as_array_mut().filter(|_| key == "sources").into_iter().flatten();
                    sources
                        .filter(|it| it.is_null())
                        .for_each(|it| *it = serde_json::json!({ "name": "" }));
                    fields.insert(key, value);
                }
            }
            _ => {}
        }
    }
    let mut value: Value = read_json("api_request", payload, limits).ok()?;
    fold(&mut value);
    Some(value.to_string().into())
}

/// Upstream: `isEmptyRequest`.
pub(crate) fn is_empty(payload: &[u8]) -> bool {
    match payload.trim_ascii() {
        b"" | b"null" => true,
        [b'{', inner @ .., b'}'] => inner.trim_ascii().is_empty(),
        _ => false,
    }
}
