//! The state of a consumer's replica.

use std::cmp::Reverse;
use std::error::Error;
use std::path::Path;

use bytes::Bytes;
use jetwake::consumer::Consumer;
use jetwake::ids::{Index, Sequence};
use jetwake::wire::{AckPolicy, ConsumerConfig, ConsumerOp, ConsumerState, Op, RetentionPolicy};

use super::files::{MAX_STATE, decrypted, read};
use super::keys::StoreKeys;
use super::raft::{Entry, Log};
use crate::inventory::ConsumerReplica;
use crate::{At, LOG, Result};

/// The end of the error about a record that may change which messages are acknowledged.
pub(crate) const UNKNOWN_RECORD: &str =
    "the consumer's log has a record that nats-server 2.10 to 2.15.4 does not write";

/// Replays the group's log onto `o.dat`. nats-server writes that file with a delay, and the log lacks
/// what happened before a restore or a change of replicas.
pub(super) fn read_replica(
    dir: &Path,
    config: &ConsumerConfig,
    group: Option<&Path>,
    keys: &StoreKeys,
    retention: RetentionPolicy,
) -> Result<ConsumerReplica> {
    let (path, mut replica) = (dir.join("o.dat"), ConsumerReplica::default());
    let mut file = read(&path, MAX_STATE)?;
    if file.take_if(|file| file.is_empty()).is_some() {
        tracing::warn!(target: LOG, "{path:?} is empty: the consumer may deliver messages again");
    }
    let key = keys.of_consumer(dir)?;
    // A state from before the store had a key stays plain until it changes.
    let file = file.map(|file| decrypted(file.clone(), key.as_ref()).unwrap_or(file));
    if let Some(file) = &file {
        replica.state = Some(ConsumerState::decode(file).at(&path)?.0);
    }
    if let Some(group) = group {
        let mut logged = Consumer::new(config.clone());
        if let Some(file) = file {
            install(&mut logged, &file).at(&path)?;
        }
        replica.log = Log::open(group, keys)?.replay(|entry| match entry {
            Entry::Snapshot(data) => install(&mut logged, data),
            Entry::Normal(data) => apply(&mut logged, data).map(|acked| {
                replica.finished.extend(acked.filter(|_| retention == RetentionPolicy::WorkQueue));
            }),
        })?;
        let ConsumerState { delivered, pending, redelivered, .. } = logged.state();
        replica.finished.retain(|it| {
            *it <= delivered.stream && !pending.contains_key(it) && !redelivered.contains_key(it)
        });
        if replica.state.is_some() || *logged.state() != ConsumerState::default() {
            replica.state = Some(logged.state().clone());
        }
    }
    Ok(replica)
}

/// Takes a state, unless it is earlier than the consumer's.
fn install(consumer: &mut Consumer, data: &Bytes) -> Result<(), Box<dyn Error>> {
    let (mut state, base) = ConsumerState::decode(data)?;
    make_consistent(&mut state, consumer.config().ack_policy);
    if progress(&state) >= progress(consumer.state()) {
        consumer.install(Index::ZERO, &state.to_bytes(base))?;
    }
    Ok(())
}

/// Removes the contradictions that nats-server tolerates in a state.
pub(crate) fn make_consistent(state: &mut ConsumerState, acks: AckPolicy) {
    let ConsumerState { delivered, ack_floor, pending, .. } = state;
    delivered.consumer = delivered.consumer.max(ack_floor.consumer);
    delivered.stream = delivered.stream.max(ack_floor.stream);
    // A filtered purge can move either floor over a message that still needs its own ack.
    for (sequence, delivery) in pending.iter().filter(|_| acks == AckPolicy::Explicit) {
        ack_floor.stream = ack_floor.stream.min(sequence.previous());
        // Earlier releases store no consumer sequence.
        if delivery.sequence > Sequence::ZERO {
            ack_floor.consumer = ack_floor.consumer.min(delivery.sequence.previous());
        }
    }
    pending.retain(|sequence, _| ack_floor.stream < *sequence && *sequence <= delivered.stream);
}

/// Returns the message that the record acknowledges, if any.
///
/// Upstream: `applyConsumerEntries` in `server/jetstream_cluster.go`.
fn apply(consumer: &mut Consumer, data: &Bytes) -> Result<Option<Sequence>, Box<dyn Error>> {
    let mut op = ConsumerOp::decode(data).map_err(|why| format!("{why}: {UNKNOWN_RECORD}"))?;
    if let Op::Unknown(code) = op.op() {
        return Err(format!("found the operation {code}: {UNKNOWN_RECORD}").into());
    }
    let ConsumerConfig { max_deliver: max, ack_policy, .. } = *consumer.config();
    if let ConsumerOp::Delivered { consumer: first, stream, count, .. } = &mut op {
        // With a count above 1, jetwake would take either for the end of the message's deliveries.
        let is_repetition = match consumer.state().pending.get(stream) {
            // A delayed NAK.
            Some(it) => it.sequence == *first && (max <= 0 || *count <= max.unsigned_abs()),
            // The state already has the outcome.
            None => *stream <= consumer.state().delivered.stream,
        };
        if is_repetition || ack_policy == AckPolicy::None {
            *count = 1;
        }
    }
    consumer.apply(&op.to_bytes(), false)?;
    Ok(if let ConsumerOp::Acks { stream, .. } = op { Some(stream) } else { None })
}

/// Orders the states of one consumer from earlier to later.
fn progress(state: &ConsumerState) -> impl Ord + use<> {
    let ConsumerState { delivered, ack_floor, pending, .. } = state;
    (delivered.consumer, Reverse(pending.len()), delivered.stream, ack_floor.stream)
}
