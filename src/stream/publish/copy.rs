//! Proposes messages that another stream has already accepted.
//!
//! Upstream: `processInboundMirrorMsg`, `skipMsgs` and `processInboundSourceMsg` in
//! `server/stream.go`. A message that is not proposed changes nothing, so the caller can offer it
//! again.

use alloc::vec::Vec;

use bytes::Bytes;

use super::batch::{Origin, Published};
use super::checks::{Checks, Refusal, Staged};
use super::counter::Waiting;
use super::inflight::{Flight, Leadership, Pending, PendingKind};
use super::{
    COMPRESS_ABOVE, LAST_FIRST, Publisher, header, header_edit, letters, prepare_with_reply,
};
use crate::command::Message;
use crate::ids::{RequestId, Sequence};
use crate::internal::context::Context;
use crate::limits::Limits;
use crate::raft::Raft;
use crate::stream::index::message_size;
use crate::stream::reconfigure::check_described;
use crate::stream::{RESTORE_SCHEDULES, SourcePosition};
use crate::wire::KnownId;
use crate::wire::{
    ApiError, ConfigureStream, DeleteRange, DiscardPolicy, EntryKind, RetentionPolicy,
    StreamMessageView,
};

/// Copying pauses while this many bytes of messages are proposed and not yet applied.
const WINDOW: u64 = 8 << 20;

/// The reason why a copy was not proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NotCopied {
    /// The replica does not lead, or must first finish other work.
    Busy,
    /// The stream cannot store the message, at least for now.
    Refused(ApiError),
}

impl From<ApiError> for NotCopied {
    fn from(error: ApiError) -> Self {
        if super::checks::awaits_page(&error) { Self::Busy } else { Self::Refused(error) }
    }
}

impl Publisher<'_> {
    /// The last sequence that this leader has proposed.
    pub(crate) fn copied_through(&self) -> Sequence {
        self.leadership.last_proposed(self.contents)
    }

    /// Proposes a delete range that moves the last sequence up to `through`, unless it is there.
    pub(crate) fn copy_gap(
        &mut self,
        context: &Context<'_>,
        raft: &mut Raft,
        through: Sequence,
    ) -> Result<(), NotCopied> {
        self.leadership.check_ready(context).map_err(|_| NotCopied::Busy)?;
        self.catch_up_with_purges();
        let last = self.copied_through();
        if through <= last {
            return Ok(());
        }
        if through >= LAST_FIRST {
            let why = alloc::format!("sequence {through} exceeds the limit of {LAST_FIRST}");
            return Err(ApiError::STREAM_GENERAL.with(&[("err", &why)]).into());
        }
        let range = DeleteRange::new(last.next(), through.since(last)).to_bytes();
        submit(context, raft, range.len(), &|buffer| buffer.extend_from_slice(&range))?;
        self.leadership.reached(through.plus(self.leadership.failing(self.contents)));
        Ok(())
    }

    /// Proposes a message with its own sequence and time, after the gap before it. Ignores a
    /// sequence that the stream has passed. The stream's configuration refuses nothing.
    pub(crate) fn copy(
        &mut self,
        context: &Context<'_>,
        raft: &mut Raft,
        message: &Message,
    ) -> Result<(), NotCopied> {
        let Message { sequence, time, subject, header, payload } = message;
        self.copy_gap(context, raft, sequence.previous())?;
        if *sequence <= self.copied_through() {
            return Ok(());
        }
        if self.must_delay_copy(context, header.len() + payload.len()) {
            return Err(NotCopied::Busy);
        }
        self.checks().check_copy(context, subject, header, payload)?;
        let size = message_size(self.config.storage, subject, header, payload);
        let mut flight = Flight {
            sequence: self.leadership.sequence,
            subject: self.leadership.hash(subject),
            bytes: size.map_or(0, u64::from),
            expected: None,
            adds: true,
            evicts: 0,
        };
        self.checks().note_eviction(context, (subject, false), &mut flight);
        let view = StreamMessageView {
            subject,
            header,
            payload,
            sequence: flight.sequence,
            timestamp: time.as_timestamp(),
            sourced: true,
            ..StreamMessageView::default()
        };
        if flight.bytes <= COMPRESS_ABOVE {
            let encode = |buffer: &mut Vec<u8>| {
                view.encode(buffer).expect("no field of such a small message is too long");
            };
            submit(context, raft, view.encoded_len(), &encode)?;
        } else {
            let data = super::compressed(&view)?;
            submit(context, raft, data.len(), &|buffer| buffer.extend_from_slice(&data))?;
        }
        let id = header::field(header, header::MESSAGE_ID).map(|id| header.slice_ref(id));
        self.leadership.message_proposed(&flight, id.unwrap_or_default());
        self.leadership
            .pending
            .push_back(Pending { request: None, kind: PendingKind::Message(flight) });
        Ok(())
    }

    /// Like [`copy`](Self::copy), for a message of which only the id is left. Ignores one that has expired.
    pub(crate) fn copy_id(
        &mut self,
        context: &Context<'_>,
        raft: &mut Raft,
        id: KnownId,
    ) -> Result<(), NotCopied> {
        if self.contents.dedupe.end_of(id.timestamp) <= self.contents.window_time(context) {
            return Ok(());
        }
        self.copy_gap(context, raft, id.sequence.previous())?;
        if id.sequence <= self.copied_through() {
            return Ok(());
        }
        self.checks().check_room_for_id(context)?;
        let (flight, data) = self.skip_entry(Some(id));
        submit(context, raft, data.len(), &|buffer| buffer.extend_from_slice(&data))?;
        self.leadership.message_proposed(&flight, Bytes::new());
        self.leadership
            .pending
            .push_back(Pending { request: None, kind: PendingKind::Message(flight) });
        Ok(())
    }

    /// Proposes the configuration of a restore again, with another line of its backup's schedules.
    pub(crate) fn copy_schedules(
        &mut self,
        context: &Context<'_>,
        raft: &mut Raft,
        line: &str,
    ) -> Result<(), NotCopied> {
        self.leadership.check_ready(context).map_err(|_| NotCopied::Busy)?;
        let mut entry =
            ConfigureStream { config: self.config.clone(), updates: self.contents.updates() };
        entry.config.metadata.insert(RESTORE_SCHEDULES.into(), line.into());
        check_described(&entry.config, context.limits)
            .map_err(|why| ApiError::STREAM_GENERAL.with(&[("err", &why)]))?;
        let data = entry.to_bytes();
        submit(context, raft, data.len(), &|buffer| buffer.extend_from_slice(&data))?;
        self.leadership
            .pending
            .push_back(Pending { request: None, kind: PendingKind::Configuration });
        Ok(())
    }

    /// Like [`copy_gap`](Self::copy_gap), once the schedules are committed.
    pub(crate) fn copy_end(
        &mut self,
        context: &Context<'_>,
        raft: &mut Raft,
        last: Sequence,
    ) -> Result<(), NotCopied> {
        match self.leadership.is_configuring() {
            true => Err(NotCopied::Busy),
            false => self.copy_gap(context, raft, last),
        }
    }

    /// Like [`copy`](Self::copy), within the limits of a mirror's configuration. `barrier` is the
    /// result of `Deferred::next_barrier` at some time after the message had arrived.
    pub(crate) fn copy_mirrored(
        &mut self,
        context: &Context<'_>,
        raft: &mut Raft,
        message: &Message,
        barrier: u64,
    ) -> Result<(), NotCopied> {
        let stripped;
        let mut message = message;
        if !message.header.is_empty() {
            let header = header_edit::remove_lines(&message.header, is_condition);
            stripped = Message { header, ..message.clone() };
            message = &stripped;
        }
        let Message { subject, header, payload, .. } = message;
        self.checks().check_configured(header.len() + payload.len())?;
        if header::field(header, header::MESSAGE_ID).is_some() {
            self.checks().check_room_for_id(context)?;
        }
        if self.config.retention == RetentionPolicy::Interest {
            let [subject, header, payload] = [subject, header, payload].map(Bytes::clone);
            let published = Published { subject, header, payload, origin: Origin::Source };
            if self.skips_copy(&published, message.sequence, barrier)? {
                return self.copy_gap(context, raft, message.sequence);
            }
        }
        if self.config.discard == DiscardPolicy::New {
            self.leadership.check_ready(context).map_err(|_| NotCopied::Busy)?;
            let stored = self.leadership.stored_subject(Staged::NONE, subject)?;
            let rollup = header::field(header, header::ROLLUP).is_some();
            self.checks().check_capacity(
                context,
                Staged::NONE,
                (&stored, header, payload),
                None,
                rollup,
            )?;
        }
        self.copy(context, raft, message)
    }

    /// Proposes a message of a source as the next one, with `source` as its `Nats-Stream-Source`.
    /// Skips a duplicate of a message id.
    pub(crate) fn copy_sourced(
        &mut self,
        context: &mut Context<'_>,
        raft: &mut Raft,
        message: &Message,
        SourcePosition { field: source, suffix }: SourcePosition<'_>,
        barrier: u64,
    ) -> Result<(), NotCopied> {
        self.leadership.check_ready(context).map_err(|_| NotCopied::Busy)?;
        self.catch_up_with_purges();
        let (subject, payload) = (message.subject.clone(), message.payload.clone());
        let header = with_source(&message.header, source);
        self.checks()
            .check_configured(header.len() + payload.len() - letters::bytes_of_gaps(source))?;
        if self.must_delay_copy(context, header.len() + payload.len()) {
            return Err(NotCopied::Busy);
        }
        self.checks().check_clock(context)?;
        self.checks().check_copy(context, &subject, &header, &payload)?;
        let message = Published { subject, header, payload, origin: Origin::Source };
        let waiting = || Waiting::Message(RequestId::new(0), message.clone());
        if self.config.allow_msg_counter && self.lacks_sums(context, &waiting()) {
            return Err(NotCopied::Busy);
        }
        let sequence = self.copied_through().next();
        // A dead letter is stored even without interest, because its consumer waits for that.
        let is_letter = source.starts_with(letters::ORIGIN.as_bytes());
        let skips = !is_letter && self.skips_copy(&message, sequence, barrier)?;
        let checked = self.checks().check_header(context, Staged::NONE, &message);
        if self.config.allow_msg_counter {
            let stored = self.leadership.stored_subject(Staged::NONE, &message.subject)?;
            self.leadership.counters.forget(&stored);
        }
        let proposal = match checked {
            _ if skips && checked.as_ref().err().is_none_or(Refusal::is_full) => {
                return self.copy_gap(context, raft, sequence);
            }
            Ok(checked) => prepare_with_reply(context, None, message, checked, suffix)?,
            // The message with the same id may never be committed.
            Err(Refusal::Error(e)) if e.is(&ApiError::STREAM_DUPLICATE_MESSAGE_CONFLICT) => {
                return Err(NotCopied::Busy);
            }
            Err(Refusal::Error(error)) => return Err(error.into()),
            Err(Refusal::Race(_)) => {
                return Err(ApiError::STREAM_WRONG_LAST_SEQUENCE_CONSTANT.into());
            }
            Err(Refusal::Duplicate(_)) => return Ok(()),
        };
        submit(context, raft, proposal.encoded_len(0), &|buffer| proposal.encode(0, buffer))?;
        self.proposed(proposal);
        Ok(())
    }
}

impl Checks<'_> {
    fn check_configured(&self, length: usize) -> Result<(), ApiError> {
        let max = usize::try_from(self.config.max_msg_size).ok().filter(|max| *max > 0);
        if self.config.sealed {
            Err(ApiError::STREAM_SEALED)
        } else if max.is_some_and(|max| length > max) {
            Err(ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM)
        } else {
            Ok(())
        }
    }

    /// Checks the node's limits. The header may use the room that they leave for the subject, so
    /// that a message of the maximum size can still be sourced.
    fn check_copy(
        &self,
        context: &Context<'_>,
        subject: &[u8],
        header: &[u8],
        payload: &[u8],
    ) -> Result<(), ApiError> {
        let (field, length) = (usize::from(u16::MAX), (header.len() + payload.len()) as u64);
        if subject.is_empty() || subject.len() > field {
            return Err(ApiError::BAD_REQUEST);
        }
        if header.len() > field {
            return Err(ApiError::STREAM_HEADER_EXCEEDS_MAXIMUM);
        }
        // The origin may have accepted the message under a higher `limits.message`.
        let spare = (field - subject.len()) as u64;
        if context
            .limits
            .message_ceilings()
            .iter()
            .any(|(_, max)| length > max.get().saturating_add(spare))
        {
            return Err(ApiError::STREAM_MESSAGE_EXCEEDS_MAXIMUM);
        }
        self.check_space(context, length)?;
        self.check_memory_with(context, (subject, header), length)
    }
}

impl Leadership {
    /// Whether there is room in flight for copies. Half of each limit is left to publishers.
    pub(crate) fn has_room_for_copies(&self, limits: &Limits) -> bool {
        self.is_configured()
            && self.bytes() <= WINDOW.min(limits.proposals_waiting.get() / 2)
            && self.pending.len() <= limits.publishes_in_flight / 2
    }
}

/// Whether a header field is a condition of the original publish, which a copy does not keep.
fn is_condition(name: &[u8]) -> bool {
    name.starts_with(b"Nats-Expected-") || name.starts_with(b"Nats-Batch-")
}

/// The header of a sourced message. It is terminated properly even if the original was not, because
/// every replica must find the new field.
fn with_source(original: &Bytes, source: &[u8]) -> Bytes {
    let is_gone = |name: &[u8]| is_condition(name) || name == header::SOURCE.as_bytes();
    let mut kept = header_edit::remove_lines(original, is_gone);
    if !kept.is_empty() && !kept.ends_with(b"\r\n\r\n") {
        kept = [kept.trim_ascii_end(), b"\r\n\r\n"].concat().into();
    }
    header_edit::append(&kept, header::SOURCE, source)
}

fn submit(
    context: &Context<'_>,
    raft: &mut Raft,
    length: usize,
    encode: &dyn Fn(&mut Vec<u8>),
) -> Result<(), NotCopied> {
    raft.check_room(context, length as u64)
        .and_then(|()| raft.propose_into_room(context, (EntryKind::Normal, false), length, encode))
        .map_err(|_| NotCopied::Busy)
}
