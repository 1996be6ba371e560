//! A server's report to the meta leader about a stream or consumer assigned to that server.
//!
//! Upstream: `streamAssignmentResult` and `consumerAssignmentResult` in
//! `server/jetstream_cluster.go`; since 2.15 also `streamAssignmentReconcile`,
//! `consumerAssignmentReconcile`, `consumerAssignmentCreate` and `consumerAssignmentDelete`. The
//! subject identifies the type: see [`Report`](crate::subject::Report).

use alloc::string::String;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::limits::Limits;
use crate::wire::api::error::ApiError;
use crate::wire::codec::go_json::{self, Framing, is_zero, json_encoders};
use crate::wire::codec::newer_fields::{NewerFields, keeps_newer_fields};
use crate::wire::codec::s2_stream;
use crate::wire::error::WireError;

const FORMAT: &str = "assignment_report";
/// The first byte of a compressed report.
const COMPRESSED: u8 = 1;

/// A report on a stream or consumer.
///
/// ```
/// use bytes::Bytes;
/// use jetwake::{limits::Limits, wire::{ApiError, AssignmentReport}};
/// let bytes = Bytes::from_static(
///     br#"{"account":"$G","stream":"S","create_response":{"type":"t","error":{"code":404,"err_code":10059}}}"#,
/// );
/// let report = AssignmentReport::decode(&bytes, &Limits::default())?;
/// assert_eq!(report.stream, "S");
/// assert!(report.error().is_some_and(|error| error.is(&ApiError::STREAM_NOT_FOUND)));
/// # Ok::<(), jetwake::wire::WireError>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct AssignmentReport {
    /// The account of the stream.
    pub account: String,
    /// The stream.
    pub stream: String,
    /// The consumer, if the report is about one.
    #[serde(skip_serializing_if = "is_zero")]
    pub consumer: Option<String>,
    /// All other fields of the report.
    #[serde(flatten, skip_deserializing)]
    pub newer: NewerFields,
}

keeps_newer_fields!(AssignmentReport);

/// The embedded API response for the client that requested the stream or consumer.
#[derive(Deserialize)]
struct Response {
    error: Option<ApiError>,
}

impl AssignmentReport {
    /// Decodes a report, compressed or not.
    ///
    /// Makes one pass to check the limits and one to parse. Allocates up to 64 times the document's
    /// length, for lists of very small elements (see [`Limits::json`]). A compressed report is
    /// decompressed first, which allocates the size that it claims.
    ///
    /// # Errors
    /// [`WireError`] if the document decompresses to more than [`Limits::decompressed`] or
    /// [`Limits::json`], or is too long, too deeply nested or malformed.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        if bytes.first() != Some(&COMPRESSED) {
            return go_json::decode(FORMAT, Framing::Bare, bytes, limits);
        }
        let limit = limits.decompressed.min(limits.json).get();
        let document = Bytes::from(s2_stream::decode_stream(&bytes.slice(1..), limit)?);
        go_json::decode(FORMAT, Framing::Bare, &document, limits)
    }

    /// The reason the server cannot host the stream or consumer, if the report contains one.
    pub fn error(&self) -> Option<ApiError> {
        let responses = ["create_response", "restore_response", "response"];
        let mut fields = self.newer.iter();
        let (_, response) = fields.find(|(name, _)| responses.contains(name))?;
        go_json::from_slice::<Response>(response.as_bytes()).ok()?.error
    }
}

json_encoders!(AssignmentReport, Framing::Bare);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_come_out_as_they_came() {
        for (text, consumer, refused) in [
            (
                r#"{"account":"A","stream":"S","create_response":{"type":"t","error":{"code":500}}}"#,
                None,
                true,
            ),
            (
                r#"{"account":"A","stream":"S","restore_response":{"type":"t"},"is_update":true}"#,
                None,
                false,
            ),
            (r#"{"account":"A","stream":"S","consumer":"C"}"#, Some("C"), false),
            (
                r#"{"account":"A","stream":"S","id":"x","term":7,"meta_peers":["S1abcdef"]}"#,
                None,
                false,
            ),
        ] {
            let bytes = Bytes::from_static(text.as_bytes());
            let report = AssignmentReport::decode(&bytes, &Limits::default()).expect(text);
            assert_eq!(report.consumer.as_deref(), consumer);
            assert_eq!(report.error().is_some(), refused, "{text}");
            assert_eq!(report.to_bytes(), bytes);
            let mut compressed = bytes::BytesMut::from(&[COMPRESSED][..]);
            s2_stream::encode_stream(text.as_bytes(), &mut compressed);
            let decompressed = AssignmentReport::decode(&compressed.freeze(), &Limits::default());
            assert_eq!(decompressed, Ok(report));
        }
    }
}
