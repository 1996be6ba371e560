//! Warnings about data that no configured group claims. The data itself is left as it is.
//!
//! Both databases list their groups, so a start without such data reads nothing extra. Otherwise
//! the sizes come from the databases' indexes, and only the unclaimed groups' key ranges are read.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use jetwake::event::Failure;
use jetwake::ids::GroupName;
use jetwake::limits::Limits;
use jetwake::wire::ConfigureStream;

use super::data_dir::file_name;
use super::files;
use super::log::FIRST_ASSIGNED;
use super::start::Found;
use crate::LOG;

/// Logs one warning for each group in `dir` that is not in `claimed` and was not created at run
/// time, and for each corrupt database
/// that was replaced.
pub(super) fn warn(dir: &Path, found: &Found, claimed: &[GroupName]) {
    let (logs, stores) = (found.logs.as_ref().ok(), found.stores.as_ref().ok());
    let known = stores.map(|it| it.numbers()).into_iter().chain(logs.map(|it| it.numbers()));
    let name = |name: &[u8]| GroupName::new(std::str::from_utf8(name).ok()?).ok();
    let mut groups: BTreeMap<GroupName, u32> =
        known.flatten().filter_map(|(group, number)| Some((name(group)?, *number))).collect();
    // The meta group opens or erases these later.
    groups.retain(|_, number| *number < FIRST_ASSIGNED);
    for group in claimed {
        groups.remove(group);
    }
    for (group, number) in groups {
        let configured = stores.and_then(|stores| stores.configuration_of(number));
        let stream =
            configured.and_then(|entry| ConfigureStream::decode(&entry, &Limits::default()).ok());
        let what = match stream {
            Some(stream) => format!("stream {} (group {group})", stream.config.name.escape_debug()),
            None => format!("group {group}"),
        };
        let snapshot = files::size(&dir.join("snapshots").join(file_name(&group, number)));
        let messages = bytes(stores.map(|stores| stores.bytes_of(number)));
        let log = bytes(logs.map(|logs| logs.bytes_of(number).map(|bytes| bytes + snapshot)));
        tracing::warn!(
            target: LOG, "{}: {what} is on disk but not configured; its data is kept ({messages} of messages, \
             {log} of log and snapshot) and is served again once the stream is configured",
            dir.display(),
        );
    }
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.extension().is_some_and(|end| end.as_encoded_bytes().starts_with(b"damaged-")) {
            tracing::warn!(
                target: LOG, "{}: a damaged database of {} is kept but not used; delete it to free the space",
                path.display(),
                size(files::size(&path)),
            );
        }
    }
}

fn bytes(counted: Option<Result<u64, Failure>>) -> String {
    match counted {
        Some(Ok(bytes)) => size(bytes),
        _ => "an unknown amount".into(),
    }
}

fn size(bytes: u64) -> String {
    match (bytes.max(1).ilog2() / 10).min(4) {
        0 => format!("{bytes} B"),
        power => {
            let unit = ["KiB", "MiB", "GiB", "TiB"][power as usize - 1];
            format!("{:.2} {unit}", bytes as f64 / 1024_f64.powi(power as i32))
        }
    }
}
