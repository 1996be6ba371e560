//! The log entry that changes a stream's configuration (op 253).
//!
//! The JSON is one line, so that other bytes can follow the entry. If a stream's log has such an
//! entry, its snapshot starts with the latest one, followed by the stream state. In a snapshot the
//! entry has three more fields: the schedules that have ended but whose messages are still stored, the
//! next times of the repeating ones, and the last record that erased a message. Earlier releases
//! ignore the last two. The schedules that do not fit, and the message ids, lie between the entry and the state.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::message_ids::{self, MessageIds};
use super::schedule_state::{self, ScheduleState};
use super::section;
use crate::ids::{Index, Sequence};
use crate::limits::Limits;
use crate::wire::api::stream_config::StreamConfig;
use crate::wire::codec::go_json::{self, Framing, json_encoders};
use crate::wire::error::{Fault, WireError};

/// The format's name in errors.
const FORMAT: &str = "configure_stream";
/// Numbered down from 255 to stay clear of nats-server's ops.
const OP: u8 = 253;
const FRAMING: Framing = Framing::Operation(OP);

/// A stream's configuration from this entry on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigureStream {
    /// The new configuration.
    pub config: StreamConfig,
    /// The number of earlier updates, which orders configurations. Zero if no meta group manages
    /// the stream.
    #[serde(default)]
    pub updates: u64,
}

/// The form of the entry at the start of a snapshot.
#[derive(Serialize)]
struct BeforeState<'a> {
    config: &'a StreamConfig,
    updates: u64,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    ended_schedules: &'a [Sequence],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    next_firings: &'a [(Sequence, i64)],
    #[serde(skip_serializing_if = "go_json::is_zero")]
    erased_at: Index,
}

/// The fields that only the snapshot form has.
#[derive(Deserialize)]
struct InSnapshot {
    #[serde(default)]
    ended_schedules: Vec<Sequence>,
    #[serde(default)]
    next_firings: Vec<(Sequence, i64)>,
    #[serde(default)]
    erased_at: Index,
}

/// The places of the optional parts between a snapshot's entry and its state.
struct Sections {
    schedules: Range<usize>,
    ids: Range<usize>,
}

impl Sections {
    fn of(snapshot: &[u8]) -> Self {
        let at = |marker, start| start..start + section::length(marker, &snapshot[start..]);
        let schedules = at(schedule_state::MARKER, ConfigureStream::length_in(snapshot));
        Self { ids: at(message_ids::MARKER, schedules.end), schedules }
    }
}

fn without(bytes: &Bytes, part: Range<usize>) -> Bytes {
    match part.is_empty() {
        true => bytes.clone(),
        false => [&bytes[..part.start], &bytes[part.end..]].concat().into(),
    }
}

impl ConfigureStream {
    /// Decodes an entry, including its op byte.
    ///
    /// Makes one pass to check the limits and one to parse. Allocates up to 64 times the document's
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// [`WireError`] if the document is too long, too deeply nested or malformed.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        go_json::decode(FORMAT, FRAMING, bytes, limits)
    }

    /// Appends the snapshot form of the entry, with the last record that erased a message. The schedules that do
    /// not fit into its `max_bytes` follow it.
    pub(crate) fn encode_before_state(
        &self,
        mut schedules: ScheduleState,
        erased_at: Index,
        max_bytes: u64,
        buffer: &mut BytesMut,
    ) {
        let Self { config, updates } = self;
        // This field takes up to 33 bytes.
        let rest = max_bytes
            .checked_sub(33)
            .filter(|rest| erased_at > Index::ZERO && *rest >= self.encoded_len() as u64);
        let (erased_at, max_bytes) =
            rest.map_or((Index::ZERO, max_bytes), |rest| (erased_at, rest));
        // The field's name with its punctuation takes 21 bytes, and so does the longest number with
        // a comma.
        let max_count = max_bytes.saturating_sub(self.encoded_len() as u64 + 21) / 21;
        let further = schedules.split_off(usize::try_from(max_count).unwrap_or(usize::MAX));
        let entry = BeforeState {
            config,
            updates: *updates,
            ended_schedules: &schedules.ended,
            next_firings: &schedules.next_firings,
            erased_at,
        };
        go_json::encode(FRAMING, &entry, buffer);
        further.encode(buffer);
    }

    /// Decodes the state of the schedules in a snapshot.
    ///
    /// # Errors
    /// As [`decode`](Self::decode), or if the further schedules are malformed.
    pub(crate) fn schedules(snapshot: &Bytes, limits: &Limits) -> Result<ScheduleState, WireError> {
        let (Some(entry), rest) = Self::split_entry(snapshot) else {
            return Ok(ScheduleState::default());
        };
        let InSnapshot { ended_schedules: ended, next_firings, .. } =
            go_json::decode(FORMAT, FRAMING, &entry, limits)?;
        ScheduleState { ended, next_firings }.and_section(&rest).ok_or(WireError {
            format: FORMAT,
            field: "further schedules",
            offset: entry.len(),
            fault: Fault::Text("two lists"),
        })
    }

    /// The last record that erased a message, according to a snapshot or a stored entry; zero if none.
    pub(crate) fn erased_at(snapshot: &Bytes, limits: &Limits) -> Index {
        let read = |entry| go_json::decode(FORMAT, FRAMING, &entry, limits).ok();
        Self::split(snapshot).0.and_then(read).map_or(Index::ZERO, |it: InSnapshot| it.erased_at)
    }

    /// Splits bytes into their leading configuration entry, if any, and the rest.
    pub(crate) fn split_entry(bytes: &Bytes) -> (Option<Bytes>, Bytes) {
        let end = Self::length_in(bytes);
        ((end > 0).then(|| bytes.slice(..end)), bytes.slice(end..))
    }

    /// Splits a snapshot into its leading configuration entry, if any, and the stream state. Makes
    /// one pass over the entry and does not allocate. It leaves out the sections between them.
    pub fn split(snapshot: &Bytes) -> (Option<Bytes>, Bytes) {
        let Sections { schedules, ids } = Sections::of(snapshot);
        let entry = (schedules.start > 0).then(|| snapshot.slice(..schedules.start));
        (entry, snapshot.slice(ids.end..))
    }

    /// The message ids of a snapshot.
    pub(crate) fn message_ids(snapshot: &[u8]) -> Option<MessageIds<'_>> {
        MessageIds::decode(&snapshot[Sections::of(snapshot).ids])
    }

    /// The bytes that the further schedules and the message ids take in a snapshot.
    pub(crate) fn length_of_sections(snapshot: &[u8]) -> usize {
        let Sections { schedules, ids } = Sections::of(snapshot);
        ids.end - schedules.start
    }

    /// A snapshot without its message ids.
    pub(crate) fn without_message_ids(snapshot: &Bytes) -> Bytes {
        without(snapshot, Sections::of(snapshot).ids)
    }

    /// A snapshot without the schedules that follow its entry.
    pub(crate) fn without_further_schedules(snapshot: &Bytes) -> Bytes {
        without(snapshot, Sections::of(snapshot).schedules)
    }

    /// The length of the entry at the start of a snapshot; zero if there is none.
    fn length_in(snapshot: &[u8]) -> usize {
        if snapshot.first() != Some(&OP) {
            return 0;
        }
        let end = snapshot.iter().position(|byte| *byte == b'\n');
        end.map_or(snapshot.len(), |newline| newline + 1)
    }
}

json_encoders!(ConfigureStream, FRAMING);

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    fn entry() -> ConfigureStream {
        let mut config = StreamConfig::new("S", ["a.>".to_string()]);
        config.description = "two\nlines".to_string();
        config.max_msgs = 7;
        ConfigureStream { config, updates: 3 }
    }

    #[test]
    fn an_entry_is_a_byte_and_a_line() {
        let bytes = entry().to_bytes();
        assert_eq!((bytes[0], bytes.iter().filter(|byte| **byte == b'\n').count()), (253, 1));
        assert_eq!(bytes.last(), Some(&b'\n'));
        assert_eq!(ConfigureStream::decode(&bytes, &Limits::default()), Ok(entry()));
        let wrong = ConfigureStream::decode(&Bytes::from_static(b"\x06{}\n"), &Limits::default());
        assert_eq!(wrong.map_err(|error| (error.format, error.field)), Err((FORMAT, "operation")));
    }

    #[test]
    fn the_schedules_that_do_not_fit_follow_the_entry() {
        let (ended, length) = ([u64::MAX, 7, 5].map(Sequence::new), entry().encoded_len() as u64);
        let all = ScheduleState { ended: ended.into(), next_firings: [(ended[1], -1)].into() };
        for (more, named) in [(0, 0), (41, 0), (42, 1), (84, 3), (1 << 20, 3)] {
            let mut bytes = BytesMut::new();
            entry().encode_before_state(all.clone(), Index::ZERO, length + more, &mut bytes);
            let bytes = bytes.freeze();
            let read = |bytes| ConfigureStream::schedules(bytes, &Limits::default()).unwrap();
            assert_eq!(read(&bytes), all, "{more} bytes more");
            let json = ConfigureStream::without_further_schedules(&bytes);
            assert!(json.len() as u64 <= length + more);
            assert_eq!(read(&json).ended, ended[..named], "{more} bytes more");
            assert_eq!(ConfigureStream::decode(&json, &Limits::default()), Ok(entry()));
            assert_eq!(ConfigureStream::split(&bytes), (Some(json), Bytes::new()));
        }
    }

    /// Or a stream would go on without its bounds.
    #[test]
    fn an_entry_without_a_configuration_is_refused() {
        for json in [&b"{}"[..], b"{\"name\":\"S\",\"max_msgs\":7}", b"{\"updates\":3}"] {
            let bytes = Bytes::from([&[OP], json, b"\n"].concat());
            let error = ConfigureStream::decode(&bytes, &Limits::default()).expect_err("no config");
            assert!(error.to_string().contains("config"), "{error}");
        }
    }

    #[test]
    fn a_snapshot_begins_with_one_or_not() {
        let state = Bytes::from_static(b"\x2a\x01\n\x64\x03\x05\x01\0");
        assert_eq!(ConfigureStream::split(&state), (None, state.clone()));
        let bytes = entry().to_bytes();
        let both = Bytes::from([&bytes[..], &state].concat());
        assert_eq!(ConfigureStream::split(&both), (Some(bytes.clone()), state));
        let cut = bytes.slice(..9);
        assert_eq!(ConfigureStream::split(&cut), (Some(cut.clone()), Bytes::new()));
    }
}
