//! The memory that a stream's contents take, and the memory that it has been promised.

use super::Stream;
use super::contents::Contents;
use super::retention::limits::RetentionLimits;
use crate::ledger::{Holdings, Part};
use crate::wire::{DiscardPolicy, StorageType, StreamConfig};

/// The bytes that a message in memory takes beyond those that its stream counts.
pub(super) const MESSAGE_OVERHEAD: u64 = 128;
/// A row of the index of a stream in files.
pub(crate) const ROW: u64 = 9;
/// The counted size of the messages with which a stream is sure to reach its `max_bytes`: a payload of
/// 100 bytes.
const PROMISED_SIZE: u64 = 116;

/// The memory that `bytes` of a stream take if its messages have the promised size.
fn with_overhead(bytes: u64, max_messages: Option<u64>) -> u64 {
    let messages = bytes.div_ceil(PROMISED_SIZE).min(max_messages.unwrap_or(u64::MAX));
    // No machine has more, and the sum over many streams must not overflow.
    bytes.saturating_add(messages.saturating_mul(MESSAGE_OVERHEAD)).min(1 << 46)
}

/// The `max_bytes` of a stream in memory that discards old messages. It must reach that size, or it
/// would never discard.
fn ring_size(config: &StreamConfig) -> Option<u64> {
    let is_ring = config.storage == StorageType::Memory && config.discard == DiscardPolicy::Old;
    u64::try_from(config.max_bytes).ok().filter(|bytes| is_ring && *bytes > 0)
}

/// The memory that a server reserves for a replica of a stream.
pub(crate) fn reservation(config: &StreamConfig) -> u64 {
    ring_size(config).map_or(0, |max| with_overhead(max, RetentionLimits::of(config).messages))
}

fn of_messages(contents: &Contents) -> u64 {
    contents.index.bytes() + contents.index.messages() * MESSAGE_OVERHEAD
}

/// The part of its reservation that a stream still needs.
pub(super) fn reserved(config: &StreamConfig, contents: &Contents) -> u64 {
    let Some(max) = ring_size(config) else { return 0 };
    let unused = reservation(config).saturating_sub(of_messages(contents));
    unused.min(with_overhead(max.saturating_sub(contents.index.bytes()), None))
}

/// Whether a stream has a reservation, and is within it.
pub(crate) fn is_provided_for(stream: &Stream) -> bool {
    of_messages(&stream.contents) < reservation(&stream.config)
}

/// Adds what a stream holds.
pub(crate) fn add(stream: &Stream, parts: &mut Holdings) {
    let Contents { index, dedupe, schedules, lifetimes, .. } = &stream.contents;
    if stream.config.storage == StorageType::Memory {
        parts[Part::Messages] +=
            of_messages(&stream.contents) - index.bytes() + stream.stored_bytes();
        parts[Part::Reserved] += reserved(&stream.config, &stream.contents);
    } else {
        parts[Part::Indexes] += index.resident_rows() * ROW;
    }
    parts[Part::Subjects] += index.bytes_of_subjects();
    parts[Part::Ids] += dedupe.bytes();
    parts[Part::Schedules] += schedules.bytes() + lifetimes.bytes();
    parts[Part::Batches] += open_batch_bytes(stream);
}

/// The bytes of the atomic batches that a stream's publishers are still sending.
pub(crate) fn open_batch_bytes(stream: &Stream) -> u64 {
    stream.leadership().map_or(0, |leader| leader.batches.bytes())
}
