//! Exports or discards one group of a stopped node. A group that a node may use is never discarded.

use std::io;
use std::path::Path;

use bytes::Bytes;
use jetwake::command::Message;
use jetwake::event::{Failure, StoredMessage};
use jetwake::ids::Sequence;
use jetwake::limits::Limits;
use jetwake::time::Time;
use jetwake::wire::{EntryKind, StreamOp};

use super::Inspection;
use crate::DiskError;
use crate::blocks::Block;
use crate::data_dir::{self, DataDir};
use crate::engine::{Engine, Outputs, Sizes};
use crate::failure::into_error;
use crate::keys::Encryption;
use crate::placement::{Assignments, records_after};
use crate::reader::{BlockSource, Reader, Source, Wanted};
use crate::restore::Restored;
use crate::state::{Group, State};

pub(super) fn refusal(dir: &Path, name: &str, why: &str) -> DiskError {
    DiskError::io(dir, io::Error::other(format!("group {name}: {why}")))
}

pub(super) fn find<'a>(
    dir: &Path,
    restored: &'a Restored,
    name: &str,
) -> Result<(&'a State, &'a Group), DiskError> {
    let state = restored.replayed.as_ref().map(|(index, _)| &index.state);
    let group = state.and_then(|state| state.groups.values().find(|group| group.name == name));
    state
        .zip(group)
        .ok_or_else(|| refusal(dir, name, "not found; `jetwake check` lists the groups"))
}

pub(super) fn decode(sequence: Sequence, entry: &Bytes) -> Option<Message> {
    let message = match StreamOp::decode(entry, &Limits::default()).ok()? {
        StreamOp::Message(message) => message,
        StreamOp::Batch(batch) => batch.message().clone(),
        _ => return None,
    };
    let time = Time::from_nanos(message.timestamp().try_into().unwrap_or_default());
    let [subject, header, payload] =
        [message.subject(), message.header(), message.payload()].map(Bytes::copy_from_slice);
    (!message.is_skip()).then_some(Message { sequence, time, subject, header, payload })
}

/// The live messages of a block. If it is corrupt, there are none, and `lost` names them.
pub(super) fn read_block(
    reader: &mut Reader,
    group: &str,
    block: &Block,
    lost: &mut Vec<String>,
) -> Result<Vec<StoredMessage>, DiskError> {
    let [data, table] = block.extents().map(|extent| Source { extent, staged: None });
    let source = BlockSource { block: block.clone(), data, table };
    let mut wanted = Wanted::ALL;
    let mut messages = Vec::new();
    match reader.messages(group, &source, &mut wanted, &mut messages) {
        Ok(_) => {}
        Err(Failure::Damaged(_)) => {
            lost.push(format!("messages {} to {}", block.first(), block.last()))
        }
        Err(failure) => return Err(into_error(failure)),
    }
    Ok(messages)
}

/// Passes the messages of a group to `each`, until that returns false. Those that the replica has
/// logged but not applied come last, with the sequence zero. Returns what is unreadable.
///
/// # Errors
/// As [`check_encrypted`](super::check_encrypted), or there is no such group.
pub fn export(
    dir: &Path,
    name: &str,
    encryption: Option<&Encryption>,
    each: &mut dyn FnMut(Message) -> bool,
) -> Result<Vec<String>, DiskError> {
    let _lock = DataDir::inspect(dir)?;
    let Inspection { volume, restored, .. } = Inspection::of(dir, encryption)?;
    let (state, group) = find(dir, &restored, name)?;
    let (mut reader, mut lost) = (Reader::new(volume, state.seed), Vec::new());
    for block in group.blocks.iter() {
        for stored in read_block(&mut reader, name, block, &mut lost)? {
            match decode(stored.sequence, &stored.record).map(&mut *each) {
                Some(true) => {}
                Some(false) => return Ok(lost),
                None => lost.push(format!("message {}", stored.sequence)),
            }
        }
    }
    let mark = group.mark.unwrap_or_default();
    let mut index = mark.applied.get().max(group.before);
    for record in records_after(&mut reader, group, index) {
        let applied = if index == mark.applied.get() { mark.entries as usize } else { 0 };
        index += 1;
        let Some(record) = record.map_err(into_error)? else {
            lost.push(format!("record {index}"));
            continue;
        };
        let entries = record.entries.data_of(EntryKind::Normal).into_iter().skip(applied);
        if !entries.filter_map(|entry| decode(Sequence::ZERO, &entry)).all(&mut *each) {
            break;
        }
    }
    Ok(lost)
}

/// Deletes a group that is set aside, or that no assignment names. The node frees its space after
/// the next start.
///
/// # Errors
/// As [`export`], or a node may still use the group.
pub fn discard(dir: &Path, name: &str, encryption: Option<&Encryption>) -> Result<(), DiskError> {
    discard_unused(dir, name, encryption, |_| false)
}

/// Like [`discard`], and also accepts a group that `is_replaced` by another.
pub(super) fn discard_unused(
    dir: &Path,
    name: &str,
    encryption: Option<&Encryption>,
    is_replaced: fn(&Group) -> bool,
) -> Result<(), DiskError> {
    // Opening would create a missing directory.
    drop(DataDir::inspect(dir)?);
    let locked = DataDir::open(dir)?;
    let encrypted = data_dir::is_encrypted(dir)?;
    let Inspection { key, volume, restored } =
        Inspection::of(dir, encryption.filter(|_| encrypted))?;
    let (state, group) = find(dir, &restored, name)?;
    if restored.before_gap.is_some() {
        return Err(refusal(
            dir,
            name,
            "the directory has lost changes; start the node on it first",
        ));
    }
    let assignments = Assignments::read(&mut Reader::new(volume.clone(), state.seed), state);
    if !is_replaced(group) && !group.is_set_aside() && !assignments.map_err(into_error)?.lack(group)
    {
        let why = "a node may still use it; only a group that is set aside, or that no assignment names, can be discarded";
        return Err(refusal(dir, name, why));
    }
    locked.set_format(key.as_ref())?;
    let volume = locked.volume(volume.cipher())?;
    let sizes = Sizes::of(volume.space());
    let mut engine = Engine::start(volume, sizes, &[], Outputs::discarded())?;
    engine.erase(name);
    engine.close().map_err(into_error)
}
