//! The response to a publish.
//!
//! Upstream: `JSPubAckResponse` and `PubAck` in `server/stream.go`. nats-server has two encoders,
//! which differ in field order and spacing: a template for frequent acknowledgements, and
//! `json.Marshal` for errors. They correspond to [`PublishAckTemplate`] and [`PublishAckResponse`].

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::wire::codec::buffer::Buffer;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use unicode_properties::UnicodeGeneralCategory;

use super::error::ApiError;
use crate::ids::Sequence;
use crate::limits::Limits;
use crate::wire::codec::go_json::{self, Framing, is_zero, response_encoders};
use crate::wire::error::WireError;

/// The format's name in errors.
const FORMAT: &str = "pub_ack";

/// The acknowledgement of a stored message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishAck {
    /// The stream.
    pub stream: String,
    /// The message's sequence; 0 in an error response.
    #[serde(rename = "seq")]
    pub sequence: Sequence,
    /// The domain of the stream.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub domain: String,
    /// Whether the message is a duplicate of the one stored at this sequence.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub duplicate: bool,
    /// The counter's value after the message.
    #[serde(default, rename = "val", skip_serializing_if = "is_zero")]
    pub value: String,
    /// The batch that was committed with the message.
    #[serde(default, rename = "batch", skip_serializing_if = "is_zero")]
    pub batch_id: String,
    /// The number of messages in the batch.
    #[serde(default, rename = "count", skip_serializing_if = "is_zero")]
    pub batch_size: u64,
}

/// An acknowledgement or an error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PublishAckResponse {
    /// The error, if the message was rejected.
    #[serde(skip_serializing_if = "is_zero")]
    pub error: Option<ApiError>,
    /// The acknowledgement. In an error response only the stream's name is set.
    #[serde(flatten)]
    pub ack: Option<PublishAck>,
    /// The original bytes, if they have unknown fields or differ from the output of `json.Marshal`,
    /// as a template's do for a domain or a duplicate. When set, the encoders write these bytes
    /// instead of the other fields. Shares the input's memory.
    #[serde(skip)]
    pub raw: Option<Bytes>,
}

/// The error, and whether an acknowledgement is present.
#[derive(Deserialize)]
struct Head {
    error: Option<ApiError>,
    stream: Option<IgnoredAny>,
}

impl PublishAckResponse {
    /// Creates the response with which `stream` rejects a message.
    pub fn error(stream: impl Into<String>, error: ApiError) -> Self {
        let ack = PublishAck { stream: stream.into(), ..PublishAck::default() };
        Self { error: Some(error), ack: Some(ack), raw: None }
    }

    /// Decodes a response from either encoder. Allocates its strings, and a re-encoded copy of the
    /// document to detect which encoder wrote it.
    ///
    /// # Errors
    /// [`WireError`] if the document is too long, too deeply nested or malformed.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        let document = go_json::open(FORMAT, Framing::Bare, bytes, limits)?;
        let head: Head = go_json::parse(FORMAT, Framing::Bare, document)?;
        let ack = head.stream.map(|_| go_json::parse(FORMAT, Framing::Bare, document));
        let mut response = Self { error: head.error, ack: ack.transpose()?, raw: None };
        if response.to_bytes() != bytes {
            response.raw = Some(bytes.clone());
        }
        Ok(response)
    }
}

response_encoders!(PublishAckResponse, Framing::Bare);

/// Writes one stream's acknowledgements, byte for byte like nats-server's success path.
///
/// The stream's name is quoted once, in the constructor. Writing an acknowledgement allocates only
/// to grow the caller's buffer. nats-server quotes with `%q`, which is valid JSON except for
/// control characters and unprintable characters above U+FFFF. This type writes valid JSON for
/// those too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishAckTemplate {
    /// `{"stream":"S","domain":"D","seq":`, with the domain only if there is one.
    prefix: Bytes,
    /// `"stream":"S","seq":0}`, the end of an error response.
    error_suffix: Bytes,
}

impl PublishAckTemplate {
    /// Creates the template for a stream, with an optional domain.
    pub fn new(stream: &str, domain: Option<&str>) -> Self {
        let mut prefix = Vec::from(&b"{\"stream\":"[..]);
        quote(stream, |piece| prefix.extend_from_slice(piece));
        if let Some(domain) = domain.filter(|domain| !domain.is_empty()) {
            prefix.extend_from_slice(b",\"domain\":");
            quote(domain, |piece| prefix.extend_from_slice(piece));
        }
        prefix.extend_from_slice(b",\"seq\":");
        let suffix = alloc::format!("\"stream\":{},\"seq\":0}}", go_json::to_string(&stream));
        Self { prefix: Bytes::from(prefix), error_suffix: Bytes::from(suffix) }
    }

    /// Appends the acknowledgement of a message stored at `sequence`:
    /// [`success_len`](Self::success_len) bytes.
    pub fn success(&self, sequence: Sequence, out: &mut impl Buffer) {
        self.begin(sequence, 1, out);
        out.put_u8(b'}');
    }

    /// The exact size of [`success`](Self::success).
    pub fn success_len(&self, sequence: Sequence) -> usize {
        self.prefix.len() + decimal_len(sequence.get()) + 1
    }

    /// Appends the acknowledgement of a duplicate of the message at `sequence`:
    /// [`duplicate_len`](Self::duplicate_len) bytes.
    pub fn duplicate(&self, sequence: Sequence, out: &mut impl Buffer) {
        self.begin(sequence, DUPLICATE.len(), out);
        out.put_slice(DUPLICATE);
    }

    /// The exact size of [`duplicate`](Self::duplicate).
    pub fn duplicate_len(&self, sequence: Sequence) -> usize {
        self.prefix.len() + decimal_len(sequence.get()) + DUPLICATE.len()
    }

    /// Appends the acknowledgement of a committed batch of `size` messages that ends at `sequence`:
    /// [`batch_len`](Self::batch_len) bytes.
    pub fn batch(&self, sequence: Sequence, batch_id: &str, size: u64, out: &mut impl Buffer) {
        let mut digits = [0; DECIMAL_LEN];
        let size = decimal(size, &mut digits);
        self.begin(
            sequence,
            BATCH.len() + quoted_len(batch_id) + COUNT.len() + size.len() + 1,
            out,
        );
        out.put_slice(BATCH);
        quote(batch_id, |piece| out.put_slice(piece));
        out.put_slice(COUNT);
        out.put_slice(size);
        out.put_u8(b'}');
    }

    /// The exact size of [`batch`](Self::batch).
    pub fn batch_len(&self, sequence: Sequence, batch_id: &str, size: u64) -> usize {
        let end = BATCH.len() + quoted_len(batch_id) + COUNT.len() + decimal_len(size);
        self.success_len(sequence) + end
    }

    /// Appends the acknowledgement of a counter message stored at `sequence`, with the counter's
    /// new value: [`counter_len`](Self::counter_len) bytes.
    pub fn counter(&self, sequence: Sequence, value: &str, out: &mut impl Buffer) {
        self.begin(sequence, VALUE.len() + quoted_len(value) + 1, out);
        out.put_slice(VALUE);
        quote(value, |piece| out.put_slice(piece));
        out.put_u8(b'}');
    }

    /// The exact size of [`counter`](Self::counter).
    pub fn counter_len(&self, sequence: Sequence, value: &str) -> usize {
        self.success_len(sequence) + VALUE.len() + quoted_len(value)
    }

    /// Appends an error response: [`error_len`](Self::error_len) bytes. Temporarily allocates a
    /// copy of the encoded error.
    pub fn error(&self, error: &ApiError, out: &mut impl Buffer) {
        out.put_slice(ERROR);
        go_json::encode(Framing::Bare, error, out);
        out.put_u8(b',');
        out.put_slice(&self.error_suffix);
    }

    /// The exact size of [`error`](Self::error). Serializes the error to measure it.
    pub fn error_len(&self, error: &ApiError) -> usize {
        ERROR.len() + go_json::encoded_len(Framing::Bare, error) + 1 + self.error_suffix.len()
    }

    /// Appends the prefix and the sequence, and reserves `more` bytes after them.
    fn begin(&self, sequence: Sequence, more: usize, out: &mut impl Buffer) {
        let mut digits = [0; DECIMAL_LEN];
        let digits = decimal(sequence.get(), &mut digits);
        out.reserve(self.prefix.len() + digits.len() + more);
        out.put_slice(&self.prefix);
        out.put_slice(digits);
    }
}

/// The end of a duplicate's acknowledgement, including the space that nats-server writes.
const DUPLICATE: &[u8] = b",\"duplicate\": true}";
const BATCH: &[u8] = b",\"batch\":";
const COUNT: &[u8] = b",\"count\":";
const VALUE: &[u8] = b",\"val\":";
const ERROR: &[u8] = b"{\"error\":";
/// The number of digits in `u64::MAX`.
const DECIMAL_LEN: usize = 20;

/// Writes a number's digits at the end of `buffer`, and returns them.
fn decimal(mut number: u64, buffer: &mut [u8; DECIMAL_LEN]) -> &[u8] {
    let mut start = buffer.len();
    for (position, digit) in buffer.iter_mut().enumerate().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
        start = position;
        if number == 0 {
            break;
        }
    }
    &buffer[start..]
}

/// The number of decimal digits in `number`.
fn decimal_len(number: u64) -> usize {
    number.checked_ilog10().map_or(1, |digits| digits as usize + 1)
}

/// Passes the quoted text to `take` in pieces. Matches Go's `%q` wherever that is valid JSON.
fn quote(text: &str, mut take: impl FnMut(&[u8])) {
    take(b"\"");
    for character in text.chars() {
        let mut buffer = [0; 6];
        take(match character {
            '"' => b"\\\"",
            '\\' => b"\\\\",
            '\u{8}' => b"\\b",
            '\u{c}' => b"\\f",
            '\n' => b"\\n",
            '\r' => b"\\r",
            '\t' => b"\\t",
            '\0'..='\u{1f}' => escaped(character, &mut buffer),
            '\u{80}'..='\u{ffff}' if !is_printable(character) => escaped(character, &mut buffer),
            _ => character.encode_utf8(&mut buffer).as_bytes(),
        });
    }
    take(b"\"");
}

/// The number of bytes that [`quote`] produces.
fn quoted_len(text: &str) -> usize {
    let mut length = 0;
    quote(text, |piece| length += piece.len());
    length
}

/// The `\uXXXX` escape of a character below U+10000.
fn escaped(character: char, buffer: &mut [u8; 6]) -> &[u8] {
    let number = u32::from(character);
    *buffer = *b"\\u0000";
    for (digit, shift) in buffer[2..].iter_mut().zip([12, 8, 4, 0]) {
        *digit = b"0123456789abcdef"[(number >> shift & 0xf) as usize];
    }
    buffer
}

/// Whether Go considers a non-ASCII character printable. Go also escapes characters that are newer
/// than its Unicode tables, and this does not.
fn is_printable(character: char) -> bool {
    use unicode_properties::GeneralCategoryGroup::{Other, Separator};
    !matches!(character.general_category_group(), Other | Separator)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use alloc::vec::Vec;

    fn written(write: impl FnOnce(&mut BytesMut)) -> String {
        let mut out = BytesMut::new();
        write(&mut out);
        String::from_utf8(Vec::from(out)).expect("JSON")
    }

    fn decoded(text: &str) -> PublishAckResponse {
        let bytes = Bytes::copy_from_slice(text.as_bytes());
        PublishAckResponse::decode(&bytes, &Limits::default()).expect(text)
    }

    #[test]
    fn templates_write_what_upstream_does() {
        let plain = PublishAckTemplate::new("ORDERS", None);
        let hub = PublishAckTemplate::new("a\"<b", Some("hub"));
        let seven = Sequence::new(7);
        for (text, expected) in [
            (written(|out| plain.success(seven, out)), r#"{"stream":"ORDERS","seq":7}"#),
            (
                written(|out| plain.duplicate(Sequence::MAX, out)),
                r#"{"stream":"ORDERS","seq":18446744073709551615,"duplicate": true}"#,
            ),
            (
                written(|out| hub.success(Sequence::ZERO, out)),
                r#"{"stream":"a\"<b","domain":"hub","seq":0}"#,
            ),
            (
                written(|out| plain.batch(seven, "uuid", 3, out)),
                r#"{"stream":"ORDERS","seq":7,"batch":"uuid","count":3}"#,
            ),
            (
                written(|out| plain.counter(seven, "-12", out)),
                r#"{"stream":"ORDERS","seq":7,"val":"-12"}"#,
            ),
        ] {
            assert_eq!(text, expected);
            assert!(decoded(&text).ack.is_some());
        }
    }

    /// As `strconv.Quote` writes them.
    #[test]
    fn what_cannot_be_printed_is_escaped_as_upstream_does() {
        let name = "a\u{85}\u{a0}\u{ad}\u{300}\u{200b}\u{2028}\u{e000}\u{fffd}\u{ffff}é\u{1f600}";
        let template = PublishAckTemplate::new(name, None);
        let text = written(|out| template.success(Sequence::new(7), out));
        let quoted = "a\\u0085\\u00a0\\u00ad\u{300}\\u200b\\u2028\\ue000\u{fffd}\\uffffé\u{1f600}";
        assert_eq!(text, alloc::format!("{{\"stream\":\"{quoted}\",\"seq\":7}}"));
        assert_eq!(decoded(&text).ack.map(|ack| ack.stream).as_deref(), Some(name));
    }

    #[test]
    fn a_refusal_is_the_same_from_template_and_response() {
        let template = PublishAckTemplate::new("a\"<b", Some("hub"));
        let error = ApiError::STREAM_WRONG_LAST_SEQUENCE.with(&[("seq", &9)]);
        let text = written(|out| template.error(&error, out));
        assert_eq!(
            text,
            r#"{"error":{"code":400,"err_code":10071,"description":"wrong last sequence: 9"},"stream":"a\"\u003cb","seq":0}"#
        );
        let response = PublishAckResponse::error("a\"<b", error);
        assert_eq!(&response.to_bytes()[..], text.as_bytes());
        assert_eq!(decoded(&text), response);
    }

    #[test]
    fn sizes_are_told_beforehand() {
        let template = PublishAckTemplate::new("S", None);
        for number in [0, 1, 9, 10, 99, 100, u64::MAX / 10, u64::MAX] {
            let sequence = Sequence::new(number);
            let success = written(|out| template.success(sequence, out));
            assert_eq!(success.len(), template.success_len(sequence));
            let duplicate = written(|out| template.duplicate(sequence, out));
            assert_eq!(duplicate.len(), template.duplicate_len(sequence));
            let text = "a\"\u{1}\u{85}\u{1f600}";
            let batch = written(|out| template.batch(sequence, text, number, out));
            assert_eq!(batch.len(), template.batch_len(sequence, text, number));
            let counter = written(|out| template.counter(sequence, text, out));
            assert_eq!(counter.len(), template.counter_len(sequence, text));
            let error = ApiError::STREAM_WRONG_LAST_SEQUENCE.with(&[("seq", &number)]);
            let refusal = written(|out| template.error(&error, out));
            assert_eq!(refusal.len(), template.error_len(&error));
        }
    }

    #[test]
    fn every_name_stays_json() {
        for name in ["\0\u{7}\u{b}\n\t\u{1b}", "\u{7f}\u{2028}\u{1f600}", "\\\"/"] {
            let template = PublishAckTemplate::new(name, Some(name));
            let text = written(|out| template.batch(Sequence::new(1), name, 1, out));
            let ack = decoded(&text).ack.expect("an acknowledgement");
            assert_eq!([&ack.stream, &ack.domain, &ack.batch_id], [name; 3]);
        }
    }
}
