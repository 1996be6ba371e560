//! The state of a consumer's replica.

use std::cmp::Reverse;
use std::error::Error;
use std::path::Path;

use jetwake::consumer::Consumer;
use jetwake::ids::Index;
use jetwake::wire::{ConsumerConfig, ConsumerOp, ConsumerState};

use super::files::{MAX_STATE, decrypted, read};
use super::keys::StoreKeys;
use super::raft::{Entry, Log};
use crate::inventory::ConsumerReplica;
use crate::{At, LOG, Result};

/// Replays the group's log onto `o.dat`. nats-server writes that file with a delay, and the log lacks
/// what happened before a restore or a change of replicas.
pub(super) fn read_replica(
    dir: &Path,
    config: &ConsumerConfig,
    group: Option<&Path>,
    keys: &StoreKeys,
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
        let mut fault = file.and_then(|it| apply(&mut logged, Entry::Snapshot(&it)).err());
        replica.log = Log::open(group, keys)?.replay(|entry| {
            fault = fault.take().or_else(|| apply(&mut logged, entry).err());
            Ok(())
        })?;
        if let Some(why) = fault {
            tracing::warn!(target: LOG, "cannot replay {group:?}: {why}: using only {path:?}");
        } else if replica.state.is_some() || *logged.state() != ConsumerState::default() {
            replica.state = Some(logged.state().clone());
        }
    }
    Ok(replica)
}

/// Upstream: `applyConsumerEntries` in `server/jetstream_cluster.go`.
fn apply(consumer: &mut Consumer, entry: Entry<'_>) -> Result<(), Box<dyn Error>> {
    match entry {
        Entry::Snapshot(data) => {
            if progress(&ConsumerState::decode(data)?.0) >= progress(consumer.state()) {
                consumer.install(Index::ZERO, data)?;
            }
        }
        Entry::Normal(data) => {
            let (mut op, max) = (ConsumerOp::decode(data)?, consumer.config().max_deliver);
            if let ConsumerOp::Delivered { consumer: first, stream, count, .. } = &mut op {
                // With a count above 1, jetwake would take either for the end of the message's deliveries.
                let is_repetition = match consumer.state().pending.get(stream) {
                    // A delayed NAK.
                    Some(it) => it.sequence == *first && (max <= 0 || *count <= max.unsigned_abs()),
                    // The state already has the outcome.
                    None => *stream <= consumer.state().delivered.stream,
                };
                if is_repetition {
                    *count = 1;
                }
            }
            consumer.apply(&op.to_bytes(), false)?;
        }
    }
    Ok(())
}

/// Orders the states of one consumer from earlier to later.
fn progress(state: &ConsumerState) -> impl Ord + use<> {
    let ConsumerState { delivered, ack_floor, pending, .. } = state;
    (delivered.consumer, Reverse(pending.len()), delivered.stream, ack_floor.stream)
}
