//! A stream's state, as encoded in snapshots and as reported to clients.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};
use highway::{HighwayHash, HighwayHasher, Key};

use super::Stream;
use super::contents::Contents;
use super::index::{Deleted, StreamIndex};
use super::reconfigure::longest_json;
use crate::ids::{ByteCount, Sequence};
use crate::internal::context::Context;
use crate::limits::Limits;
use crate::wire::{
    ConfigureStream, DeleteBlocks, DeleteBlocksBuilder, Fault, GoTime, LegacyStreamState,
    SequenceSet, StreamInfoState, StreamState, WireError,
};

/// The key of the state digest. Its value is arbitrary, but must be the same on every replica.
const DIGEST_KEY: [u64; 4] = [0x6a65_7477, 0x616b_6500, 0x7374_6174, 0x6500_0001];

/// A decoded stream snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The stream's counters and deleted sequences.
    pub state: StreamState,
    /// The stream's configuration, if its log contained one.
    pub configured: Option<Box<ConfigureStream>>,
    /// Schedules that have ended although their messages remain.
    pub ended_schedules: Vec<Sequence>,
}

impl Snapshot {
    /// Combines a state with the configuration and the schedules that precede it in `data`, if any.
    pub(super) fn new(
        data: &Bytes,
        state: StreamState,
        limits: &Limits,
    ) -> Result<Self, WireError> {
        let decode = |entry| ConfigureStream::decode(&entry, limits).map(Box::new);
        let configured = ConfigureStream::split_entry(data).0.map(decode).transpose()?;
        let ended_schedules = ConfigureStream::schedules(data, limits)?.ended;
        Ok(Self { state, configured, ended_schedules })
    }
}

/// The number of message ids in a snapshot.
pub fn ids_in_snapshot(data: &[u8]) -> usize {
    ConfigureStream::message_ids(data).map_or(0, Iterator::count)
}

/// Decodes a snapshot whose state is in the binary or the legacy format.
///
/// # Errors
/// [`WireError`] if the state is in neither format, its first and last sequence are inconsistent,
/// or the configuration cannot be decoded.
pub fn decode_snapshot(data: &Bytes, limits: &Limits) -> Result<Snapshot, WireError> {
    let (_, state) = ConfigureStream::split(data);
    let state = match StreamState::is_encoded(&state) {
        true => StreamState::decode(&state, limits)?,
        false => decode_legacy(&state, limits)?,
    };
    if state.first > state.last.next() {
        let fault = Fault::Value {
            expected: "at most the last sequence plus one",
            found: state.first.get(),
        };
        return Err(WireError { format: "stream_state", field: "first", offset: 0, fault });
    }
    Snapshot::new(data, state, limits)
}

fn decode_legacy(data: &Bytes, limits: &Limits) -> Result<StreamState, WireError> {
    let legacy = LegacyStreamState::decode(data, limits)?;
    let mut deleted = DeleteBlocksBuilder::new();
    let mut set = SequenceSet::new();
    for sequence in &legacy.deleted {
        set.insert(*sequence);
    }
    if !set.is_empty() {
        deleted.push_set(&set)?;
    }
    Ok(StreamState {
        messages: legacy.messages,
        bytes: legacy.bytes,
        first: legacy.first,
        last: legacy.last,
        failed: legacy.failed,
        deleted_count: set.len(),
        deleted: deleted.finish(),
        ..StreamState::default()
    })
}

impl Contents {
    /// The state as of the last applied record.
    pub(super) fn state(&self) -> StreamState {
        StreamState {
            messages: self.index.messages(),
            bytes: ByteCount::new(self.index.bytes()),
            first: self.index.first(),
            last: self.index.last(),
            failed: self.failed,
            deleted_count: self.index.deleted(),
            deleted: delete_blocks(&self.index),
            ..StreamState::default()
        }
    }
}

/// Encodes an index's deletes: a run for empty chunks, and one set for each stretch of other
/// chunks.
fn delete_blocks(index: &StreamIndex) -> DeleteBlocks {
    let mut blocks = DeleteBlocksBuilder::new();
    let mut set = SequenceSet::new();
    let close = |blocks: &mut DeleteBlocksBuilder, set: &mut SequenceSet| {
        if !set.is_empty() {
            let set = core::mem::take(set);
            blocks.push_set(&set).expect("a set of fewer than 2^32 sequences can be encoded");
        }
    };
    for part in index.deleted_parts() {
        match part {
            Deleted::Run(first, last) => {
                close(&mut blocks, &mut set);
                let count = last.since(first).saturating_add(1);
                blocks.push_run(first, count).expect("the index ends before the largest sequence");
            }
            Deleted::Bits { base, bits } => {
                set.insert_bits(base, &bits);
                // Far below the capacity of one set.
                if set.len() >= 1 << 30 {
                    close(&mut blocks, &mut set);
                }
            }
        }
    }
    close(&mut blocks, &mut set);
    blocks.finish()
}

impl Stream {
    /// The state as of the last applied record, as snapshots carry it.
    pub fn state(&self) -> StreamState {
        self.contents.state()
    }

    /// A hash of the state, equal on replicas that have applied the same records.
    pub fn digest(&self) -> u64 {
        HighwayHasher::new(Key(DIGEST_KEY)).hash64(&self.contents.state().to_bytes())
    }

    /// Whether every other member reads binary snapshots, which is assumed unless it announced
    /// otherwise. Upstream: `supportsBinarySnapshot`.
    pub fn supports_binary_snapshot(&self) -> bool {
        self.peers.others.iter().all(|peer| !self.legacy.contains(peer))
    }

    /// Encodes a snapshot that every member can read: the configuration from the log, if any, the
    /// message ids, then the state. Returns `None` if the legacy format is needed and would list more deleted
    /// sequences than the limits allow. Upstream: `stateSnapshot`.
    pub fn state_snapshot(&self, context: &Context<'_>) -> Option<Bytes> {
        let state = self.encoded_state(context)?;
        let mut snapshot = BytesMut::new();
        if let Some(configured) = self.contents.configuration_entry() {
            configured.encode_before_state(
                self.contents.schedules.state(&self.contents.index),
                self.contents.erased_at,
                longest_json(context.limits),
                &mut snapshot,
            );
        }
        self.contents.encode_ids(context, &mut snapshot);
        if snapshot.is_empty() {
            return Some(state);
        }
        snapshot.extend_from_slice(&state);
        Some(snapshot.freeze())
    }

    fn encoded_state(&self, context: &Context<'_>) -> Option<Bytes> {
        if self.supports_binary_snapshot() {
            let sources = self.origins.states();
            return Some(StreamState { sources, ..self.contents.state() }.to_bytes());
        }
        let index = &self.contents.index;
        if index.deleted() > context.limits.deleted {
            return None;
        }
        let mut deleted = Vec::new();
        for part in index.deleted_parts() {
            match part {
                Deleted::Run(first, last) => {
                    deleted.extend((first.get()..=last.get()).map(Sequence::new));
                }
                Deleted::Bits { base, bits } => {
                    let set = |at: &u64| {
                        bits.get((at / 64) as usize).is_some_and(|word| word >> (at % 64) & 1 == 1)
                    };
                    deleted.extend((0..64 * bits.len() as u64).filter(set).map(|at| base.plus(at)));
                }
            }
        }
        let state = LegacyStreamState {
            messages: index.messages(),
            bytes: ByteCount::new(index.bytes()),
            first: index.first(),
            last: index.last(),
            failed: self.contents.failed,
            deleted,
            ..LegacyStreamState::default()
        };
        Some(state.to_bytes())
    }

    /// The state as reported in stream info.
    pub fn info(&self) -> StreamInfoState {
        let index = &self.contents.index;
        let time = |nanos| if nanos == 0 { GoTime::ZERO } else { GoTime::from_unix_nanos(nanos) };
        StreamInfoState {
            messages: index.messages(),
            bytes: index.bytes(),
            first_seq: index.first().get(),
            first_ts: time(index.times_of(index.first()).map_or(0, |(time, _)| time)),
            last_seq: index.last().get(),
            last_ts: time(self.contents.last_time),
            num_subjects: index.subjects() as i64,
            // A client on a 32-bit machine cannot read a larger number.
            num_deleted: i32::try_from(index.deleted_for_clients()).unwrap_or(i32::MAX).into(),
            ..StreamInfoState::default()
        }
    }
}
