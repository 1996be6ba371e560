//! Warnings about data that the node keeps but does not use.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use jetwake::event::AsideCopy;
use jetwake::ids::{GroupName, Sequence};
use jetwake::limits::Limits;
use jetwake::wire::ConfigureStream;

use crate::files::{self, format_size};
use crate::state::{ASIDE, Chunks, Group, State};
use crate::{LOG, segment};

/// Names a group, and its stream if the store has the configuration.
pub(crate) fn describe(group: &Group, account: Option<&str>) -> String {
    let configured = group.configured.as_ref().and_then(|it| ConfigureStream::split(it).0);
    match configured.and_then(|entry| ConfigureStream::decode(&entry, &Limits::default()).ok()) {
        Some(stream) => {
            let account = account.map_or(String::new(), |it| format!("{}/", it.escape_debug()));
            format!("stream {account}{} (group {})", stream.config.name.escape_debug(), group.name)
        }
        None => format!("group {}", group.name),
    }
}

/// The groups with messages that were set aside.
pub(crate) fn copies(state: &State) -> Vec<AsideCopy> {
    let copy = |group: &Group| {
        let original = GroupName::new(group.name.split_once(ASIDE)?.0).ok()?;
        let messages = group.blocks.iter().map(|block| block.live_from(0)).sum();
        let last = Sequence::new(group.blocks.last());
        (messages > 0).then(|| AsideCopy::new(original, group.name.clone(), messages, last))
    };
    state.groups.values().filter_map(copy).collect()
}

/// Tells the operator what to do with a group that was set aside.
pub(crate) fn warn_of_set_aside(dir: &Path, group: &Group) {
    tracing::warn!(
        target: LOG, "{}: {} is set aside with {} of messages, because the group went on without this \
         replica; `jetwake check` lists it, turns it into a backup, or discards it",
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
        tracing::warn!(
            target: LOG, "{}: {what} is on disk but not configured; its data is kept ({messages} of messages, \
             {log} of log and snapshot) and is served again once the stream is configured",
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
