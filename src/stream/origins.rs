//! What a stream knows of the streams that it copies: its committed position in each source, and
//! the progress that stream info reports.
//!
//! The positions follow from the log, since each sourced message names its origin and its sequence
//! there. They outlast the messages: a snapshot has them, and the store has them after the stream's
//! configuration. A mirror's position is its own last sequence.
//!
//! Upstream: `composeIName`, `genSourceHeader`, `streamAndSeq` and `sourceInfo` in
//! `server/stream.go`.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

use super::contents::Contents;
use super::publish::{header, letters};
use super::source_position::CommittedPosition;
use super::{RESTORE_POSITIONS, Stream};
use crate::command::StoreChange;
use crate::event::StoreMark;
use crate::ids::{PeerId, Sequence};
use crate::internal::outbox::Outbox;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::time::Time;
use crate::wire::{
    ApiError, ScheduleState, SourceConsumer, SourceState, SourceStates, StreamConfig, StreamInfo,
    StreamSource, StreamSourceInfo, SubjectTransform,
};

/// Maximum positions that a stream keeps for sources that are not in its configuration. They let a
/// source that is added again, or added to a former mirror, resume.
const MAX_UNCONFIGURED: usize = 1024;

/// The name that distinguishes a source from a stream's others: the origin with its named consumer,
/// the filters and the destinations, separated by spaces. Upstream: `composeIName`.
pub(crate) fn source_key(source: &StreamSource, consumer: Option<&SourceConsumer>) -> String {
    let clean = |text: &str| match text {
        "" => String::from(">"),
        _ => text.replace([' ', '\r', '\n'], ""),
    };
    let list = |part: fn(&SubjectTransform) -> &str, otherwise: &str| {
        let all: Vec<_> = source.subject_transforms.iter().map(|one| clean(part(one))).collect();
        if all.is_empty() { clean(otherwise) } else { all.join("\x0c") }
    };
    let external = source.external.as_ref().map(|it| format!(":{}", PeerId::from_name(&it.api)));
    let (filters, destinations) =
        (list(|it| &it.src, &source.filter_subject), list(|it| &it.dest, ""));
    let consumer = consumer.map(|it| format!(":C={}", PeerId::from_name(&it.name)));
    let [external, consumer] = [external, consumer].map(Option::unwrap_or_default);
    format!("{}{external}{consumer} {filters} {destinations}", source.name)
}

/// The value of `Nats-Stream-Source`: `<origin> <sequence> <filters> <destinations> <subject>
/// [<identity>]`.
pub(crate) fn source_field(
    key: &str,
    sequence: Sequence,
    subject: &[u8],
    identity: &str,
) -> Vec<u8> {
    let (origin, rest) = key.split_once(' ').unwrap_or((key, ""));
    let mut field = Vec::with_capacity(key.len() + subject.len() + identity.len() + 24);
    for part in [origin, &sequence.to_string(), rest] {
        field.extend_from_slice(part.as_bytes());
        field.push(b' ');
    }
    let token = |byte: &u8| if matches!(byte, b' ' | b'\r' | b'\n') { b'_' } else { *byte };
    field.extend(subject.iter().map(token));
    if !identity.is_empty() {
        field.push(b' ');
        field.extend(identity.as_bytes().iter().map(token));
    }
    field
}

/// The position in its origin that a sourced message records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SourcePosition<'a> {
    /// The value of `Nats-Stream-Source`.
    pub(crate) field: &'a [u8],
    /// Names the original as a landmark. It takes the place of the entry's reply subject, so that
    /// the message has the size that nats-server gives it.
    pub(crate) suffix: &'a [u8],
}

/// The state of copying from one origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The origin's messages that are not stored here yet.
    pub(crate) lag: u64,
    /// The time of the last contact.
    pub(crate) heard: Option<Time>,
    pub(crate) error: Option<ApiError>,
}

/// A stream's knowledge of its origins.
#[derive(Debug, Default)]
pub(crate) struct Origins {
    /// By [`source_key`].
    positions: SortedMap<Vec<u8>, CommittedPosition>,
    /// On the leader, the progress of the mirror or of each source, in the configuration's order.
    pub(crate) progress: Vec<Progress>,
    /// On the leader, the bytes that its links have received and not proposed.
    pub(crate) queued_bytes: u32,
    /// Whether this replica leads a mirror that has come close to its origin.
    pub(crate) caught_up: bool,
}

impl Origins {
    /// The committed position in a source.
    pub(crate) fn position(&self, key: &str) -> CommittedPosition {
        self.positions.get(key.as_bytes()).cloned().unwrap_or_default()
    }

    /// Each position as snapshots and stores have it.
    fn texts(&self) -> SortedMap<Vec<u8>, (Sequence, Vec<u8>)> {
        let all = self.positions.iter();
        all.map(|(key, at)| (key.clone(), (at.sequence, at.text(usize::MAX)))).collect()
    }

    /// Records the position of an applied message.
    pub(super) fn applied(&mut self, config: &StreamConfig, position: SourcePosition<'_>) {
        if !config.metadata.contains_key(RESTORE_POSITIONS) {
            self.record(config, position);
        }
    }

    fn record(
        &mut self,
        config: &StreamConfig,
        SourcePosition { field, suffix }: SourcePosition<'_>,
    ) {
        let mut parts = field.split(|byte| *byte == b' ');
        let [Some(origin), Some(sequence), Some(filters), Some(destinations), _, identity] =
            [(); 6].map(|()| parts.next())
        else {
            return;
        };
        let (key, sequence) =
            ([origin, filters, destinations].join(&b' '), header::number(sequence));
        let is_letter = |key: &[u8]| key.starts_with(letters::ORIGIN.as_bytes());
        if is_letter(&key) && !self.positions.contains_key(&key) {
            // The number of a dead letter is a time, so this forgets the longest idle consumer.
            let senders = || self.positions.iter().filter(|(key, _)| is_letter(key));
            let idle = senders().min_by_key(|(_, last)| last.sequence).map(|(key, _)| key.clone());
            if let Some(idle) = idle.filter(|_| senders().count() >= MAX_UNCONFIGURED) {
                self.positions.remove(&idle);
            }
        }
        let has_room =
            is_letter(&key) || self.positions.len() < config.sources.len() + 2 * MAX_UNCONFIGURED;
        if sequence != u64::MAX && (has_room || self.positions.contains_key(&key)) {
            let position = self.positions.entry(key).or_default();
            position.advance(Sequence::new(sequence), identity.unwrap_or_default(), suffix);
        }
    }

    /// Follows a configuration entry, which may be the `first` in the log.
    pub(super) fn configured(&mut self, config: &StreamConfig, first: bool) {
        if first {
            self.positions.clear();
        } else if self.positions.len() > MAX_UNCONFIGURED {
            let keys: SortedSet<Vec<u8>> = config.source_keys().map(String::into_bytes).collect();
            let letters = letters::ORIGIN.as_bytes();
            self.positions.retain(|key, _| keys.contains(key) || key.starts_with(letters));
        }
        for field in config.metadata.get(RESTORE_POSITIONS).iter().flat_map(|it| it.lines()) {
            self.record(config, SourcePosition { field: field.as_bytes(), suffix: &[] });
        }
    }

    /// The value of [`RESTORE_POSITIONS`], unless there is no position.
    pub(super) fn for_backup(&self) -> Option<String> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        // One landmark keeps the metadata small.
        let line = |(key, position): (&Vec<u8>, &CommittedPosition)| {
            text(&source_field(&text(key), position.sequence, b"_", &text(&position.text(1))))
        };
        let lines: Vec<_> = self.positions.iter().map(line).collect();
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    /// The positions as a snapshot has them.
    pub(super) fn states(&self) -> SourceStates {
        let texts = self.texts();
        let all = texts.iter();
        all.map(|(name, (sequence, identity))| SourceState { name, sequence: *sequence, identity })
            .collect()
    }

    /// Replaces the positions with those of a snapshot.
    pub(super) fn install(&mut self, states: &SourceStates) {
        let position = |state: SourceState<'_>| {
            (state.name.into(), CommittedPosition::stored(state.sequence, state.identity))
        };
        self.positions = states.iter().map(position).collect();
    }

    /// The store change that persists a configuration and the positions, which are in postcard.
    pub(super) fn persisted_with(&self, contents: &Contents) -> Option<StoreChange> {
        let mut entry = BytesMut::new();
        contents.configuration_entry()?.encode_before_state(
            ScheduleState::default(),
            contents.erased_at,
            u64::MAX,
            &mut entry,
        );
        if !self.positions.is_empty() {
            entry.extend(postcard::to_vec(&self.texts()).unwrap_or_default());
        }
        Some(StoreChange::Configure(entry.freeze()))
    }

    /// Restores the positions that follow a persisted configuration.
    pub(super) fn restore(&mut self, persisted: &Bytes) {
        let texts: SortedMap<Vec<u8>, (Sequence, Vec<u8>)> =
            postcard::from_bytes(persisted).unwrap_or_default();
        let stored = |(key, (sequence, text)): (_, (_, Vec<u8>))| {
            (key, CommittedPosition::stored(sequence, &text))
        };
        self.positions = texts.into_iter().map(stored).collect();
    }
}

impl StreamConfig {
    /// The [`source_key`] of each source.
    #[doc(hidden)]
    pub fn source_keys(&self) -> impl Iterator<Item = String> {
        let sources = self.origins_with_consumers().skip(self.mirror.iter().len());
        sources.map(|(source, consumer)| source_key(source, consumer.as_ref()))
    }

    /// Whether the stream is a mirror or has sources.
    pub(crate) const fn has_origins(&self) -> bool {
        self.mirror.is_some() || !self.sources.is_empty()
    }
}

impl Stream {
    /// Whether the stream is a mirror, has sources, or republishes.
    pub(crate) fn copies(&self) -> bool {
        self.config.has_origins() || self.config.republish.is_some() || self.republisher.is_due()
    }

    /// A value that changes whenever the desired or the logged configuration may have.
    pub(crate) const fn revision(&self) -> (u64, u64) {
        (self.updates, self.contents.configuration_changes)
    }

    /// Persists the positions, ahead of the messages that moved them. `mark` describes the store
    /// without those messages, so after a crash in between they are applied again.
    pub(super) fn persist_positions(&mut self, out: &mut Outbox, mark: Option<StoreMark>) {
        if let Some(mark) = mark
            && let Some(change) = self.origins.persisted_with(&self.contents)
        {
            self.contents.store.change(out, change, mark, 0);
        }
    }

    /// Adds the state of the mirror and the sources to the stream's info.
    pub(crate) fn add_origins(&self, info: &mut StreamInfo, now: Time) {
        let mut progress = self.origins.progress.iter().cloned();
        let mut describe = |source: &StreamSource| {
            let Progress { lag, heard, error } = progress.next().unwrap_or_default();
            let nanos = |at| i64::try_from(now.since(at).as_nanos()).unwrap_or(i64::MAX);
            StreamSourceInfo {
                name: source.name.clone(),
                external: source.external.clone(),
                lag,
                active: heard.map_or(-1, nanos),
                error,
                filter_subject: source.filter_subject.clone(),
                subject_transforms: source.subject_transforms.clone(),
            }
        };
        info.mirror = self.config.mirror.as_ref().map(&mut describe);
        info.sources = self.config.sources.iter().map(describe).collect();
    }
}
