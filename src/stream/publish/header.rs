//! Looks up the fields of a NATS header block as nats-server does.
//!
//! Upstream: `getHeaderKeyIndex` and `sliceHeader` in `server/client.go`. The first line that
//! starts with exactly the key and a colon counts. Spaces before the value are skipped.

/// The deduplication id. A second message with it inside the duplicate window is not stored.
pub(in crate::stream) const MESSAGE_ID: &str = "Nats-Msg-Id";
/// The id that the publisher expects the last message to have.
pub(in crate::stream) const EXPECTED_LAST_MESSAGE_ID: &str = "Nats-Expected-Last-Msg-Id";
/// Removes earlier messages: `sub` or `all`.
pub(in crate::stream) const ROLLUP: &str = "Nats-Rollup";
/// The rollup of the message's subject.
pub(in crate::stream) const ROLLUP_SUBJECT: &[u8] = b"sub";
/// The rollup of the whole stream.
pub(in crate::stream) const ROLLUP_ALL: &[u8] = b"all";
/// The message's time to live.
pub(in crate::stream) const TTL: &str = "Nats-TTL";
/// The reason for a subject delete marker.
pub(in crate::stream) const MARKER_REASON: &str = "Nats-Marker-Reason";
/// The operation on a key-value entry. The only name here without the prefix `Nats-`.
const KEY_OPERATION: &str = "KV-Operation";
/// Adds to a counter.
pub(in crate::stream) const INCREMENT: &str = "Nats-Incr";
/// The sums of a counter's source streams.
pub(in crate::stream) const COUNTER_SOURCES: &str = "Nats-Counter-Sources";
/// The origin of a sourced message.
pub(in crate::stream) const SOURCE: &str = "Nats-Stream-Source";
/// The pattern that determines when a schedule fires.
pub(in crate::stream) const SCHEDULE: &str = "Nats-Schedule";
/// The subject of the schedule that produced the message.
pub(in crate::stream) const SCHEDULER: &str = "Nats-Scheduler";
/// The time at which that schedule fires next, or [`SCHEDULE_DONE`].
pub(in crate::stream) const SCHEDULE_NEXT: &str = "Nats-Schedule-Next";
/// Marks a schedule as finished, which removes it.
pub(in crate::stream) const SCHEDULE_DONE: &str = "purge";
/// The id of the message's atomic batch.
pub(in crate::stream) const BATCH_ID: &str = "Nats-Batch-Id";
/// Commits a batch.
pub(in crate::stream) const BATCH_COMMIT: &str = "Nats-Batch-Commit";
/// The subject that receives the message's trace.
pub(in crate::stream) const TRACE: &str = "Nats-Trace-Dest";
/// The value of [`TRACE`] in a stored message.
pub(in crate::stream) const TRACE_DISABLED: &[u8] = b"trace disabled";
/// Whether the message is traced and not stored.
const TRACE_ONLY: &str = "Nats-Trace-Only";
/// Identifies a publisher from another account. It is not stored.
pub(in crate::stream) const REQUEST_INFO: &str = "Nats-Request-Info";
/// The minimum API level of the server.
pub(in crate::stream) const REQUIRED_API_LEVEL: &str = "Nats-Required-Api-Level";

/// Declares the fields that the leader reads, so that one pass finds them all.
macro_rules! fields {
    ($($(#[$meta:meta])* $name:ident = $key:expr;)*) => {
        /// The header fields that the leader reads. The first of each name counts.
        #[derive(Clone, Copy, Debug, Default)]
        pub(in crate::stream) struct Fields<'a> {
            $($(#[$meta])* pub(in crate::stream) $name: Option<&'a [u8]>,)*
        }

        impl<'a> Fields<'a> {
            /// The fields of a message without a header.
            pub(in crate::stream) const NONE: &'static Fields<'static> = &Fields { $($name: None,)* };

            fn set(&mut self, key: &[u8], value: &'a [u8]) {
                $(
                    if key == $key.as_bytes() {
                        self.$name = self.$name.or(Some(value));
                    }
                )*
            }

            /// Treats empty values as absent.
            fn drop_empty(&mut self) {
                $(self.$name = self.$name.filter(|value| !value.is_empty());)*
            }
        }
    };
}

fields! {
    message_id = MESSAGE_ID;
    /// The expected name of the stream.
    expected_stream = "Nats-Expected-Stream";
    /// The expected last sequence of the stream.
    expected_last_sequence = "Nats-Expected-Last-Sequence";
    /// The expected last sequence of one subject.
    expected_last_subject_sequence = "Nats-Expected-Last-Subject-Sequence";
    /// That subject, if it is not the message's own.
    expected_last_subject = "Nats-Expected-Last-Subject-Sequence-Subject";
    /// The expected id of the last message.
    expected_last_message_id = EXPECTED_LAST_MESSAGE_ID;
    /// Removes earlier messages.
    rollup = ROLLUP;
    /// The message's time to live.
    ttl = TTL;
    /// The reason for a subject delete marker.
    marker_reason = MARKER_REASON;
    /// The operation that removed a key's value.
    key_operation = KEY_OPERATION;
    /// Adds to a counter.
    increment = INCREMENT;
    /// The sums of a counter's source streams.
    counter_sources = COUNTER_SOURCES;
    /// The origin of a sourced message.
    source = SOURCE;
    /// The pattern that determines when a schedule fires.
    schedule = SCHEDULE;
    /// The time to live of the messages that a schedule produces.
    schedule_ttl = "Nats-Schedule-TTL";
    /// The subject that a schedule publishes to.
    schedule_target = "Nats-Schedule-Target";
    /// The subject whose last message a schedule publishes.
    schedule_source = "Nats-Schedule-Source";
    /// The time zone of a cron pattern. An empty value counts as present, and is invalid.
    schedule_zone = "Nats-Schedule-Time-Zone";
    /// The rollup of the messages that a schedule produces.
    schedule_rollup = "Nats-Schedule-Rollup";
    /// The subject of the schedule that produced the message.
    scheduler = SCHEDULER;
    /// The time at which that schedule fires next, or [`SCHEDULE_DONE`].
    schedule_next = SCHEDULE_NEXT;
    /// The id of the message's atomic batch.
    batch_id = BATCH_ID;
    /// The message's position in its batch.
    batch_sequence = "Nats-Batch-Sequence";
    /// Commits a batch. An empty value counts as present, and is invalid.
    batch_commit = BATCH_COMMIT;
    /// The subject that receives the message's trace.
    trace = TRACE;
    /// Identifies the publisher. An empty value counts as present.
    request_info = REQUEST_INFO;
    /// The minimum API level of the server.
    required_api_level = REQUIRED_API_LEVEL;
}

impl<'a> Fields<'a> {
    /// Finds all fields in one pass over the header.
    pub(in crate::stream) fn of(header: &'a [u8]) -> Self {
        let (mut fields, mut some_empty) = (Self::default(), false);
        let (mut rest, mut end) = (header, line_end(header));
        while let Some(before) = end {
            // The first line is the version.
            rest = rest.get(before + 2..).unwrap_or(&[]);
            end = line_end(rest);
            let line = end.and_then(|end| rest.get(..end)).unwrap_or(rest);
            if (line.starts_with(b"Nats-") || line.starts_with(KEY_OPERATION.as_bytes()))
                && let Some(colon) = line.iter().position(|byte| *byte == b':')
                && let (key, [_, value @ ..]) = line.split_at(colon)
            {
                let value = without_spaces(value);
                some_empty |= value.is_empty();
                fields.set(key, value);
            }
        }
        if some_empty {
            let Self { batch_commit, request_info, schedule_zone, .. } = fields;
            fields.drop_empty();
            (fields.batch_commit, fields.request_info) = (batch_commit, request_info);
            fields.schedule_zone = schedule_zone;
        }
        fields
    }
}

/// The value of a field, or `None` if it is absent or empty.
pub fn field<'a>(header: &'a [u8], key: &str) -> Option<&'a [u8]> {
    let key = key.as_bytes();
    let mut rest = header;
    loop {
        // Lines end with CR LF; the first line is the version.
        rest = rest.get(line_end(rest)? + 2..)?;
        if let Some(after) = rest.strip_prefix(key)
            && let Some(value) = after.strip_prefix(b":")
        {
            return Some(trimmed(value)).filter(|value| !value.is_empty());
        }
    }
}

/// The tracing that a publisher requests for its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trace {
    /// The message is not traced.
    None,
    /// The message is processed as usual, and traced when it is stored or rejected.
    WithStore,
    /// The message is checked and traced, but not stored.
    Only,
}

impl Trace {
    /// Reads the trace fields. Upstream: `initMsgTrace` in `server/msgtrace.go`.
    pub(crate) fn of(header: &[u8]) -> Self {
        if field(header, TRACE).is_none_or(|to| to.trim_ascii_end() == TRACE_DISABLED) {
            return Self::None;
        }
        let only = field(header, TRACE_ONLY).unwrap_or_default().trim_ascii_end();
        match [&b"1"[..], b"true", b"on"].iter().any(|yes| only.eq_ignore_ascii_case(yes)) {
            true => Self::Only,
            false => Self::WithStore,
        }
    }
}

/// The rest of the current line, without leading spaces.
fn trimmed(line: &[u8]) -> &[u8] {
    without_spaces(line_end(line).and_then(|end| line.get(..end)).unwrap_or(line))
}

/// Strips leading spaces.
fn without_spaces(line: &[u8]) -> &[u8] {
    let spaces = line.iter().take_while(|byte| **byte == b' ').count();
    line.get(spaces..).unwrap_or(&[])
}

/// Parses a decimal number. Invalid text, which is -1 in nats-server, becomes `u64::MAX`, which
/// equals no sequence.
pub(in crate::stream) fn number(digits: &[u8]) -> u64 {
    let text = core::str::from_utf8(digits).ok();
    let number = text.filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
    number.and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
}

/// The position of the first CR LF.
pub(in crate::stream) fn line_end(bytes: &[u8]) -> Option<usize> {
    let mut from = 0;
    loop {
        let found = from + bytes.get(from..)?.iter().position(|byte| *byte == b'\r')?;
        if bytes.get(found + 1) == Some(&b'\n') {
            return Some(found);
        }
        from = found + 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_with_the_key_counts() {
        let header = b"NATS/1.0 Nats-Msg-Id:x\r\nX-Nats-Msg-Id: no\r\nNats-Msg-Id-Not: no\r\n\
            Nats-Msg-Id:  a b \rc\r\nNats-Msg-Id: second\r\nEmpty:   \r\n\r\n";
        assert_eq!(field(header, MESSAGE_ID), Some(&b"a b \rc"[..]));
        assert_eq!(field(header, "Empty"), None);
        assert_eq!(field(header, "nats-msg-id"), None);
        assert_eq!(field(header, "Nats-Rollup"), None);
        assert_eq!(field(b"", MESSAGE_ID), None);
        assert_eq!(field(b"NATS/1.0\r\nNats-Msg-Id: cut", MESSAGE_ID), Some(&b"cut"[..]));
        assert_eq!(field(b"Nats-Msg-Id: first\r\n", MESSAGE_ID), None);
    }

    #[test]
    fn one_pass_finds_what_each_look_does() {
        let header = b"NATS/1.0 Nats-TTL: x\r\nNats-Msg-Id-Not: no\r\nNats-Msg-Id:  a b\r\n\
            nats-ttl: no\r\nNats-Msg-Id: second\r\nNats-Rollup:\r\nNats-Incr\r\n\
            Nats-Expected-Last-Sequence:17\r\n\r\n";
        let fields = Fields::of(header);
        assert_eq!(fields.message_id, Some(&b"a b"[..]));
        assert_eq!(fields.expected_last_sequence, field(header, "Nats-Expected-Last-Sequence"));
        assert_eq!((fields.ttl, fields.rollup, fields.increment), (None, None, None));
        assert!(Fields::of(b"Nats-TTL: first\r\n").ttl.is_none());
        let empty = b"NATS/1.0\r\nNats-TTL: \r\nNats-TTL: 5s\r\nNats-Batch-Commit:\r\n\r\n";
        assert_eq!((Fields::of(empty).ttl, field(empty, TTL)), (None, None), "the first counts");
        assert_eq!(Fields::of(empty).batch_commit, Some(&b""[..]));
        assert!(Fields::of(b"").message_id.is_none());
    }

    #[test]
    fn a_number_that_is_none_equals_no_sequence() {
        assert_eq!(number(b"17"), 17);
        for text in ["-1", "99999999999999999999", "+1", "x"] {
            assert_eq!(number(text.as_bytes()), u64::MAX, "{text}");
        }
    }
}
