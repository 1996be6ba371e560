//! Warnings about data that the node keeps but does not use.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use bytes::Bytes;
use jetwake::event::AsideCopy;
use jetwake::ids::{GroupName, Sequence};
use jetwake::limits::Limits;
use jetwake::time::Time;
use jetwake::wire::{AppendEntry, ConfigureStream, EntryKind, Op, StreamMessageView};

use crate::files::{self, format_size};
use crate::state::{ASIDE, Chunks, Group, State};
use crate::{LOG, segment};

/// Maximum closed groups in a list of copies. At a start, every assigned group is closed.
const MAX_CLOSED: usize = 500;

/// The name of a group's stream, if its store has the configuration.
fn stream_name(group: &Group) -> Option<String> {
    let entry = ConfigureStream::split(group.configured.as_ref()?).0?;
    Some(ConfigureStream::decode(&entry, &Limits::default()).ok()?.config.name)
}

/// Names a group, and its stream if that is known.
pub(crate) fn describe(group: &Group, account: Option<&str>) -> String {
    match stream_name(group) {
        Some(stream) => {
            let account = account.map_or(String::new(), |it| format!("{}/", it.escape_debug()));
            format!("stream {account}{} (group {})", stream.escape_debug(), group.name)
        }
        None => format!("group {}", group.name),
    }
}

/// The groups that were assigned and are not `open`, with their numbers.
pub(crate) fn closed<'a>(
    state: &'a State,
    open: &BTreeSet<u64>,
) -> impl Iterator<Item = (u64, &'a Group)> {
    let groups = state.groups.iter().map(|(number, group)| (*number, group));
    groups.filter(|(number, it)| it.assigned && !it.is_set_aside() && !open.contains(number))
}

/// The groups with messages that were set aside, or were assigned and are not `open`.
pub(crate) fn copies(state: &State, open: &BTreeSet<u64>) -> Vec<AsideCopy> {
    let copy = |group: &Group| {
        let original = GroupName::new(group.name.split(ASIDE).next()?).ok()?;
        let messages = group.blocks.iter().map(|block| block.live_from(0)).sum();
        let last = (messages > 0).then(|| Sequence::new(group.blocks.last()))?;
        let mut copy = AsideCopy::new(original, group.name.clone(), messages, last);
        copy.stream = stream_name(group).unwrap_or_default();
        Some(copy)
    };
    let unassigned = closed(state, open).filter_map(|(_, group)| copy(group));
    let set_aside = state.groups.values().filter(|it| it.is_set_aside()).filter_map(copy);
    set_aside.chain(unassigned.take(MAX_CLOSED)).collect()
}

/// Whether a record of a stream's log may have a message from this time or later.
pub(crate) fn may_have_message_since(record: &Bytes, since: Time) -> bool {
    let Ok(record) = AppendEntry::decode(record) else { return true };
    record.entries.iter().filter(|it| it.kind == EntryKind::Normal).any(|entry| {
        match StreamMessageView::decode(&entry.data, &mut Vec::new(), &Limits::default()) {
            Ok(message) => message.timestamp >= since.as_timestamp(),
            Err(_) => !matches!(Op::of(&entry.data), Ok(Op::Purge | Op::DeleteMessage)),
        }
    })
}

/// Tells the operator what to do with a group that was set aside.
pub(crate) fn warn_of_set_aside(dir: &Path, group: &Group) {
    tracing::warn!(
        target: LOG, "{}: {} is set aside with {} of messages, because the group went on or was \
         deleted without this replica; `jetwake check` lists it, turns it into a backup, or discards it",
        dir.display(), describe(group, None), format_size(group.message_bytes()),
    );
}

/// Logs one warning for each group that is not in `claimed` and was not created at run time, and
/// for corrupt files that were set aside.
pub(crate) fn warn(dir: &Path, state: &State, claimed: &[GroupName]) {
    let claimed: BTreeSet<&str> = claimed.iter().map(GroupName::as_str).collect();
    for group in state.groups.values() {
        if group.is_set_aside() {
            warn_of_set_aside(dir, group);
            continue;
        }
        if group.assigned || claimed.contains(group.name.as_str()) {
            continue;
        }
        let what = describe(group, None);
        let messages = format_size(group.message_bytes());
        let log = format_size(group.log_bytes() + group.chunks(false).map_or(0, Chunks::length));
        let remedy = if group.is_configured_stream() {
            ", or once `jetwake convert` has made it a stream of `jetwake serve`"
        } else {
            ""
        };
        tracing::warn!(
            target: LOG, "{}: {what} is on disk but not configured; its data is kept ({messages} of messages, \
             {log} of log and snapshot) and is served again once the stream is configured{remedy}",
            dir.display(),
        );
    }
    if let Some((first, last)) = state.preserved.first().zip(state.preserved.last()) {
        tracing::warn!(
            target: LOG, "{}: {} segments from {} to {} are kept, because parts of them could not be read \
             or replayed; `jetwake check` says which of them are still in use",
            dir.display(), state.preserved.len(), segment::name(*first), segment::name(*last),
        );
    }
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.extension().is_some_and(|end| end.as_encoded_bytes().starts_with(b"damaged-")) {
            tracing::warn!(
                target: LOG, "{}: a damaged database of {} is kept but not used; it may hold the only copy of some messages",
                path.display(),
                format_size(files::size(&path)),
            );
        }
    }
}
