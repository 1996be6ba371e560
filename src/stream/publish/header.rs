//! Looks up the fields of a NATS header block, as upstream reads them.
//!
//! Upstream: `getHeaderKeyIndex` and `sliceHeader` in `server/client.go`: the first line that
//! begins with exactly the key and a colon; spaces before the value are passed over.

/// Remembered for the stream's window; a second message with it is not stored again.
pub(in crate::stream) const MESSAGE_ID: &str = "Nats-Msg-Id";
/// The id of the last message that the publisher knows of.
pub(in crate::stream) const EXPECTED_LAST_MESSAGE_ID: &str = "Nats-Expected-Last-Msg-Id";
/// Takes out what came before: `sub` or `all`.
pub(in crate::stream) const ROLLUP: &str = "Nats-Rollup";
/// The rollup of the message's subject.
pub(in crate::stream) const ROLLUP_SUBJECT: &[u8] = b"sub";
/// The rollup of the whole stream.
pub(in crate::stream) const ROLLUP_ALL: &[u8] = b"all";
/// Bounds the message's life.
pub(in crate::stream) const TTL: &str = "Nats-TTL";
/// Why a subject has no other message.
pub(in crate::stream) const MARKER_REASON: &str = "Nats-Marker-Reason";
/// What became of a key: the one field here whose name begins otherwise.
const KEY_OPERATION: &str = "KV-Operation";
/// Adds to a counter.
pub(in crate::stream) const INCREMENT: &str = "Nats-Incr";
/// What other streams have counted.
pub(in crate::stream) const COUNTER_SOURCES: &str = "Nats-Counter-Sources";
/// Where a sourced message comes from.
pub(in crate::stream) const SOURCE: &str = "Nats-Stream-Source";
/// When the message sends others.
pub(in crate::stream) const SCHEDULE: &str = "Nats-Schedule";
/// The schedule that sent a message.
pub(in crate::stream) const SCHEDULER: &str = "Nats-Scheduler";
/// When that schedule sends next, or that it is done.
pub(in crate::stream) const SCHEDULE_NEXT: &str = "Nats-Schedule-Next";
/// That a schedule is done, and goes.
pub(in crate::stream) const SCHEDULE_DONE: &str = "purge";
/// Names the batch that a message is a part of.
pub(in crate::stream) const BATCH_ID: &str = "Nats-Batch-Id";
/// Ends a batch.
pub(in crate::stream) const BATCH_COMMIT: &str = "Nats-Batch-Commit";
/// Where the publisher hears what becomes of the message.
pub(in crate::stream) const TRACE: &str = "Nats-Trace-Dest";
/// What stands there once the message is stored.
pub(in crate::stream) const TRACE_DISABLED: &[u8] = b"trace disabled";
/// Whether the message is traced and not stored.
const TRACE_ONLY: &str = "Nats-Trace-Only";
/// Who published the message from another account; not stored with it.
pub(in crate::stream) const REQUEST_INFO: &str = "Nats-Request-Info";
/// What the server must be able to do.
pub(in crate::stream) const REQUIRED_API_LEVEL: &str = "Nats-Required-Api-Level";

/// Declares the fields that a leader looks at, which are found in one pass.
macro_rules! fields {
    ($($(#[$meta:meta])* $name:ident = $key:expr;)*) => {
        /// The fields of a header that a leader looks at; the first of each name counts.
        #[derive(Clone, Copy, Debug, Default)]
        pub(in crate::stream) struct Fields<'a> {
            $($(#[$meta])* pub(in crate::stream) $name: Option<&'a [u8]>,)*
        }

        impl<'a> Fields<'a> {
            fn set(&mut self, key: &[u8], value: &'a [u8]) {
                $(
                    if key == $key.as_bytes() {
                        self.$name = self.$name.or(Some(value));
                    }
                )*
            }

            /// An empty value is none.
            fn drop_empty(&mut self) {
                $(self.$name = self.$name.filter(|value| !value.is_empty());)*
            }
        }
    };
}

fields! {
    message_id = MESSAGE_ID;
    /// The stream that the publisher means.
    expected_stream = "Nats-Expected-Stream";
    /// The last sequence that the publisher knows of.
    expected_last_sequence = "Nats-Expected-Last-Sequence";
    /// The same, of one subject.
    expected_last_subject_sequence = "Nats-Expected-Last-Subject-Sequence";
    /// Which subject that is, if not the message's own.
    expected_last_subject = "Nats-Expected-Last-Subject-Sequence-Subject";
    /// The id of the last message that the publisher knows of.
    expected_last_message_id = EXPECTED_LAST_MESSAGE_ID;
    /// Takes out what came before.
    rollup = ROLLUP;
    /// Bounds the message's life.
    ttl = TTL;
    /// Why the subject has no other message.
    marker_reason = MARKER_REASON;
    /// What a key's message says of its key, if that has no value any more.
    key_operation = KEY_OPERATION;
    /// Adds to a counter.
    increment = INCREMENT;
    /// What other streams have counted.
    counter_sources = COUNTER_SOURCES;
    /// Where a sourced message comes from.
    source = SOURCE;
    /// When the message sends others.
    schedule = SCHEDULE;
    /// The life of what a schedule sends.
    schedule_ttl = "Nats-Schedule-TTL";
    /// Where a schedule sends.
    schedule_target = "Nats-Schedule-Target";
    /// Whose last message a schedule sends.
    schedule_source = "Nats-Schedule-Source";
    /// The schedule that sent the message.
    scheduler = SCHEDULER;
    /// When that schedule sends next, or that it is done.
    schedule_next = SCHEDULE_NEXT;
    /// Names the batch that the message is a part of.
    batch_id = BATCH_ID;
    /// The message's place in its batch.
    batch_sequence = "Nats-Batch-Sequence";
    /// Ends a batch; an empty value is one here, and none that a batch ends with.
    batch_commit = BATCH_COMMIT;
    /// Where the publisher hears what becomes of the message.
    trace = TRACE;
    /// Who published the message; an empty value counts.
    request_info = REQUEST_INFO;
    /// What the server must be able to do.
    required_api_level = REQUIRED_API_LEVEL;
}

impl<'a> Fields<'a> {
    /// Looks a header through, once.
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
            let Self { batch_commit, request_info, .. } = fields;
            fields.drop_empty();
            (fields.batch_commit, fields.request_info) = (batch_commit, request_info);
        }
        fields
    }
}

/// The value of a field, or none if the header does not have it. An empty value is none too.
pub(in crate::stream) fn field<'a>(header: &'a [u8], key: &str) -> Option<&'a [u8]> {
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

/// Whether a publisher wants to know what becomes of its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::stream) enum Trace {
    /// No.
    None,
    /// Yes, when it is stored or refused.
    WithStore,
    /// That is all it wants: the message is checked, and not stored.
    Only,
}

impl Trace {
    /// What a header says. Upstream: `initMsgTrace` in `server/msgtrace.go`.
    pub(in crate::stream) fn of(header: &[u8]) -> Self {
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

/// What stands on the rest of a line, without the spaces before it.
fn trimmed(line: &[u8]) -> &[u8] {
    without_spaces(line_end(line).and_then(|end| line.get(..end)).unwrap_or(line))
}

/// A line without the spaces that it begins with.
fn without_spaces(line: &[u8]) -> &[u8] {
    let spaces = line.iter().take_while(|byte| **byte == b' ').count();
    line.get(spaces..).unwrap_or(&[])
}

/// A decimal number: upstream's -1 for anything else becomes the largest number, which no sequence
/// equals.
pub(in crate::stream) fn number(digits: &[u8]) -> u64 {
    let text = core::str::from_utf8(digits).ok();
    let number = text.filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
    number.and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
}

/// Where the line ends: at its CR LF.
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
