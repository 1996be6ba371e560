//! A stream's replica as it would be after winning an election: with its whole log applied.
//!
//! Unlike a [`StreamReplica`], it also follows the log's deletes, purges and limits.

use jetwake::command::Message;
use jetwake::event::{RecoveryStatus, StoredMessage};
use jetwake::ids::{Index, PeerId, Sequence};
use jetwake::internals::stream::decode_snapshot;
use jetwake::limits::Limits;
use jetwake::wire::{AppendEntry, ConfigureStream, RaftSnapshot, SequenceSet, StreamConfig};
use serde::{Deserialize, Serialize};

use super::StreamReplica;
use super::groups::{decode, read_block, refusal};
use super::unapplied::Unapplied;
use crate::failure::into_error;
use crate::{DiskError, placement};

/// What the replicas of a stream compare, to find one that has every committed record.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReplicaState {
    /// The stream's name, if its log has a configuration.
    pub stream: Option<String>,
    /// The term and the index of the log's last record.
    pub position: (u64, u64),
    /// The members at the end of the log, as far as it names them.
    pub members: Vec<PeerId>,
    /// The number of members.
    pub size: usize,
    /// Whether the log has every record that the replica has acknowledged.
    pub may_vote: bool,
    /// The parts of the stream that the replica lacks.
    pub missing: Vec<String>,
    /// The number of messages.
    pub messages: u64,
    /// The last sequence that was assigned.
    pub last: u64,
}

/// A replica with its whole log applied.
pub struct SettledReplica {
    /// Its summary.
    pub state: ReplicaState,
    /// The stream's last configuration.
    pub config: Option<StreamConfig>,
    replica: StreamReplica,
    /// The sequences of the messages that remain.
    live: SequenceSet,
    /// The messages that only the log has.
    unstored: Vec<StoredMessage>,
}

impl SettledReplica {
    pub(super) fn new(mut replica: StreamReplica) -> Result<Self, DiskError> {
        let StreamReplica { group, reader, .. } = &mut replica;
        let mut state = ReplicaState::default();
        state.missing.extend(group.findings.iter().map(|found| found.damage().to_string()));
        state.may_vote = group.findings.is_empty()
            && match group.recovery {
                Some(RecoveryStatus::Impaired(_)) => false,
                Some(RecoveryStatus::Unknown) | None => group.last() > 0,
                Some(_) => true,
            };
        let snapshot = placement::snapshot(reader, group).map_err(into_error)?;
        if let Some(RaftSnapshot { last_term, last_index, .. }) = &snapshot {
            state.position = (last_term.get(), last_index.get());
        } else if group.snapshot.is_some() {
            state.may_vote = false;
        }
        let mut stream = open_store(&mut replica, snapshot.as_ref(), &mut state.missing)?;

        let StreamReplica { group, reader, .. } = &mut replica;
        let mut unstored = Vec::new();
        // The last record has the log's term, even if the store has applied it.
        let first = stream.applied().next().get().min(group.last()).max(group.before + 1);
        for index in first..=group.last() {
            let read = group.record(index).map(|record| placement::read(reader, record.data));
            let record = read.transpose().map_err(into_error)?.flatten().unwrap_or_default();
            let Ok(entry) = AppendEntry::decode(&record) else {
                state.missing.push(format!("record {index}"));
                state.may_vote = false;
                break;
            };
            state.position = state.position.max((entry.term.get(), index));
            if state.missing.is_empty() && index > stream.applied().get() {
                unstored.extend(stream.apply(Index::new(index), &entry, &record));
            }
        }

        let (config, mut live) = (stream.config(), SequenceSet::new());
        if let Some(index) = stream.index() {
            let first = index.at_or_after(Sequence::ZERO);
            for sequence in std::iter::successors(first, |last| index.at_or_after(last.next())) {
                live.insert(sequence);
            }
            (state.messages, state.last) = (index.messages(), stream.last().get());
        } else {
            state.missing.push(stream.stopped().unwrap_or("the rest of a catchup").into());
        }
        state.stream = config.as_ref().map(|config| config.name.clone());
        state.size = config.as_ref().map_or(0, |config| config.num_replicas as usize);
        if let Some(peers) = placement::peer_state(reader, group).map_err(into_error)? {
            state.size = peers.peers.len().max(peers.cluster_size as usize);
            state.members = peers.peers;
        }
        Ok(Self { state, config, replica, live, unstored })
    }

    /// Passes the messages to `each`, in the order of their sequences.
    ///
    /// # Errors
    /// That of `each`, or a message is unreadable.
    pub fn read<E: From<DiskError>>(
        &mut self,
        mut each: impl FnMut(Message) -> Result<(), E>,
    ) -> Result<(), E> {
        let StreamReplica { dir, group, reader, .. } = &mut self.replica;
        let mut count = 0;
        let mut pass_on = |messages: &[StoredMessage]| {
            let live = messages.iter().filter(|stored| self.live.contains(stored.sequence));
            let decoded = live.filter_map(|stored| decode(stored.sequence, &stored.record));
            decoded.inspect(|_| count += 1).try_for_each(&mut each)
        };
        for block in group.blocks.iter() {
            pass_on(&read_block(reader, &group.name, block, &mut Vec::new())?)?;
        }
        pass_on(&self.unstored)?;
        if count != self.state.messages {
            let why = format!("read {count} messages, expected {}", self.state.messages);
            return Err(refusal(dir, &group.name, &why).into());
        }
        Ok(())
    }
}

/// Indexes the store, and brings it up to the snapshot. Notes what the two lack in `missing`.
fn open_store(
    StreamReplica { group, reader, .. }: &mut StreamReplica,
    snapshot: Option<&RaftSnapshot>,
    missing: &mut Vec<String>,
) -> Result<Unapplied, DiskError> {
    let in_snapshot = || ConfigureStream::split(&snapshot?.data).0;
    let configured = group.configured.clone().or_else(in_snapshot);
    let mut stream = Unapplied::open(group.mark, configured, |first| {
        let mut blocks = group.blocks.overlapping((first.get(), u64::MAX));
        let Some(block) = blocks.next() else { return Ok((Vec::new(), None)) };
        let mut messages = read_block(reader, &group.name, block, missing)?;
        messages.retain(|stored| stored.sequence >= first);
        Ok::<_, DiskError>((messages, blocks.next().map(|_| Sequence::new(block.last() + 1))))
    })?;
    let mark = group.mark.unwrap_or_default();
    if let Some(snapshot) = snapshot {
        let is_stored = snapshot.last_index <= mark.applied
            || decode_snapshot(&snapshot.data, &Limits::default())
                .is_ok_and(|decoded| decoded.state.last <= mark.last);
        if !is_stored || stream.install(snapshot).is_err() {
            missing.push("the messages of its snapshot".into());
        }
    }
    if mark.only_added || stream.applied().get() < group.before {
        missing.push("the rest of a catchup".into());
    }
    Ok(stream)
}
