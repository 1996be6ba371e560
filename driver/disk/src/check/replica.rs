//! Reads a stream's replica in the directory of a stopped node, one block or record at a time.
//!
//! Invariant: it yields every readable message that the replica may have acknowledged, and has not
//! removed from its store. It names what is missing.

use std::fs::File;
use std::path::{Path, PathBuf};

use jetwake::command::Message;
use jetwake::event::{StoreMark, StoredMessage};
use jetwake::ids::{Index, Sequence};
use jetwake::internals::stream::decode_snapshot;
use jetwake::limits::Limits;
use jetwake::wire::{AppendEntry, ConfigureStream, StreamConfig};

use super::Inspection;
use super::groups::{decode, find, read_block, refusal};
use super::unapplied::Unapplied;
use crate::data_dir::DataDir;
use crate::failure::into_error;
use crate::keys::Encryption;
use crate::reader::Reader;
use crate::replay::End;
use crate::state::Group;
use crate::{DiskError, placement};

/// A replica of a stream. No node can open its directory while this value lives.
pub struct StreamReplica {
    pub(super) dir: PathBuf,
    pub(super) group: Group,
    pub(super) reader: Reader,
    _lock: Option<File>,
}

/// What a replica has besides its messages.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaSummary {
    /// The stream's last configuration.
    pub config: StreamConfig,
    /// The last sequence that was assigned.
    pub last: Sequence,
    /// A description of each part that the replica lacks.
    pub missing: Vec<String>,
}

impl StreamReplica {
    /// Finds a group, whether or not a node would use it.
    ///
    /// # Errors
    /// As [`check_encrypted`](super::check_encrypted), or there is no such group.
    pub fn open(
        dir: &Path,
        name: &str,
        encryption: Option<&Encryption>,
    ) -> Result<Self, DiskError> {
        let lock = DataDir::inspect(dir)?;
        let Inspection { volume, restored, .. } = Inspection::of(dir, encryption)?;
        let (state, group) = find(dir, &restored, name)?;
        let mut group = group.clone();
        if let Some((_, End::Broken(_, found))) = &restored.replayed {
            group.note_loss(found, true);
        }
        Ok(Self { dir: dir.into(), group, reader: Reader::new(volume, state.seed), _lock: lock })
    }

    /// Passes the messages of the store to `each`, and then those that only the log has, in the order
    /// of their sequences.
    ///
    /// # Errors
    /// That of `each`, a read error other than corruption, or the group has no stream's configuration.
    pub fn read<E: From<DiskError>>(
        &mut self,
        mut each: impl FnMut(Message) -> Result<(), E>,
    ) -> Result<ReplicaSummary, E> {
        let Self { dir, group, reader, .. } = self;
        let findings =
            group.findings.iter().map(|it| format!("any changes lost in {}", it.damage()));
        let mut missing: Vec<_> = findings.collect();
        missing.dedup();
        let mut pass_on = |messages: &[StoredMessage], missing: &mut Vec<String>| {
            for stored in messages {
                match decode(stored.sequence, &stored.record) {
                    Some(message) => each(message)?,
                    None => missing.push(format!("message {}", stored.sequence)),
                }
            }
            Ok::<(), E>(())
        };
        let mut newest = None;
        for block in group.blocks.iter() {
            let mut messages = read_block(reader, &group.name, block, &mut missing)?;
            pass_on(&messages, &mut missing)?;
            newest = messages.pop();
        }
        let mut log = continue_store(reader, group, newest, &mut missing)?;
        for index in log.applied().get().max(group.before).saturating_add(1)..=group.last() {
            let read = group.record(index).map(|it| placement::read(reader, it.data));
            let record = read.transpose().map_err(into_error)?.flatten().unwrap_or_default();
            match AppendEntry::decode(&record) {
                Ok(entry) => pass_on(&log.apply(Index::new(index), &entry, &record), &mut missing)?,
                Err(_) => missing.push(format!("record {index}")),
            }
            if let Some(why) = log.stopped() {
                missing.push(format!("the rest of the log ({why})"));
                break;
            }
        }
        let why = "found no configuration of a stream; --export prints any messages";
        let config = log.config().ok_or_else(|| refusal(dir, &group.name, why))?;
        Ok(ReplicaSummary { config, last: log.last(), missing })
    }
}

/// Prepares to apply the log after the store, or after the snapshot that the store was catching up to.
fn continue_store(
    reader: &mut Reader,
    group: &Group,
    newest: Option<StoredMessage>,
    missing: &mut Vec<String>,
) -> Result<Unapplied, DiskError> {
    let mut mark = group.mark.unwrap_or_default();
    let mut configured = group.configured.clone();
    let applied = Index::new(placement::snapshot_index(group));
    if applied > mark.applied || configured.is_none() && group.snapshot.is_some() {
        let data = placement::snapshot(reader, group)
            .map_err(into_error)?
            .map(|it| it.data)
            .unwrap_or_default();
        match decode_snapshot(&data, &Limits::default()) {
            Ok(snapshot) => {
                let state = snapshot.state;
                configured = ConfigureStream::split(&data).0.or(configured);
                let first = state.first.max(mark.last.next());
                if first <= state.last {
                    missing.push(format!(
                        "messages {first} to {}, which the replica had yet to fetch",
                        state.last
                    ));
                }
                if applied > mark.applied {
                    let last = mark.last.max(state.last);
                    mark = StoreMark { applied, entries: 0, last, failed: state.failed, ..mark };
                }
            }
            Err(_) => missing.push("the snapshot".into()),
        }
    }
    Ok(Unapplied::after(mark, configured, newest))
}
