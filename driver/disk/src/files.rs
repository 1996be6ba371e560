//! Permissions and sizes of the files in a data directory.

use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use crate::data_dir::SEGMENTS;
use crate::{LOG, segment};

/// The permission bits of the group and of other users.
const NOT_OWNER: u32 = 0o077;

/// Options for opening a file for writing. If the file is missing, it is created with mode 0600.
pub(super) fn private_file() -> OpenOptions {
    let mut options = File::options();
    options.write(true).create(true).truncate(false).mode(0o600);
    options
}

/// Like [`File::create`], for a file that only its owner may read, even if it already exists.
pub fn create_private(path: &Path) -> io::Result<File> {
    let file = private_file().truncate(true).open(path)?;
    let metadata = file.metadata()?;
    // A device or a pipe, such as /dev/stdout, keeps its mode.
    if metadata.is_file() {
        restrict(path, &metadata).unwrap_or_else(|error| warn_of_mode(path, &error));
    }
    Ok(file)
}

/// Removes all permissions of the group and of other users from a data directory and its contents.
/// Earlier versions left modes to the umask.
pub(super) fn restrict_all(dir: &Path) {
    let mut failure = None;
    let mut visit = |path: &Path, metadata: &Metadata| match restrict(path, metadata) {
        // The engine removes files in the background.
        Err(error) if error.kind() != ErrorKind::NotFound => {
            failure.get_or_insert((path.to_owned(), error));
        }
        _ => {}
    };
    if let Ok(metadata) = fs::metadata(dir) {
        visit(dir, &metadata);
    }
    walk_parts(dir, |_, path, metadata| visit(path, metadata));
    // Not an error: a mounted volume may belong to another user, or have no modes at all.
    if let Some((path, error)) = failure {
        warn_of_mode(&path, &error);
    }
}

fn restrict(path: &Path, metadata: &Metadata) -> io::Result<()> {
    match metadata.mode() & NOT_OWNER {
        0 => Ok(()),
        _ => fs::set_permissions(path, Permissions::from_mode(metadata.mode() & !NOT_OWNER)),
    }
}

fn warn_of_mode(path: &Path, error: &io::Error) {
    tracing::warn!(target: LOG, "{}: cannot remove the permissions of other users: {error}", path.display());
}

/// The disk space of a data directory, in bytes.
#[derive(Debug)]
pub struct Usage {
    /// The size of each part of the directory, by name. Logs, messages and snapshots share the
    /// segments, so `log` is the segment that is being appended to, `store` is the rest of
    /// `segments/`, and `snapshots` is zero.
    pub parts: [(&'static str, u64); 4],
    /// Free space on the file system.
    pub available: Option<u64>,
}

/// The bytes of data that a new node could store on the file system of `path` before it refuses publishes.
pub fn spare_space(path: &Path) -> Option<u64> {
    let space = crate::volume::Space::of(path)?;
    let sizes = crate::engine::Sizes::of(Some(space));
    Some(space.available.saturating_sub(sizes.headroom + sizes.reserve + 2 * sizes.segment))
}

/// Walks a data directory and adds up the space that its files occupy. This blocks.
pub fn usage(dir: &Path) -> Usage {
    let mut parts = [("log", 0), ("store", 0), ("snapshots", 0), ("other", 0)];
    let mut newest = (0, 0);
    walk_parts(dir, |part, path, metadata| {
        if let Some(segment) = path.file_name().and_then(|name| segment::number(name.to_str()?))
            && part == SEGMENTS
        {
            newest = newest.max((segment, allocated(metadata)));
        }
        let part = if part == SEGMENTS { "store" } else { part };
        let known = parts.iter().position(|(name, _)| *name == part);
        parts[known.unwrap_or(parts.len() - 1)].1 += allocated(metadata);
    });
    (parts[0].1, parts[1].1) = (parts[0].1 + newest.1, parts[1].1 - newest.1);
    let space = rustix::fs::statvfs(dir).ok();
    Usage { parts, available: space.map(|space| space.f_bavail.saturating_mul(space.f_frsize)) }
}

/// The space that the files at or below a path occupy, in bytes.
pub(super) fn size(path: &Path) -> u64 {
    let mut bytes = 0;
    walk(path, fs::symlink_metadata(path), &mut |_, metadata| bytes += allocated(metadata));
    bytes
}

/// Formats a number of bytes for a message.
pub(super) fn format_size(bytes: u64) -> String {
    match (bytes.max(1).ilog2() / 10).min(4) {
        0 => format!("{bytes} B"),
        power => {
            let unit = ["KiB", "MiB", "GiB", "TiB"][power as usize - 1];
            format!("{:.2} {unit}", bytes as f64 / 1024_f64.powi(power as i32))
        }
    }
}

fn allocated(metadata: &Metadata) -> u64 {
    if metadata.is_file() { metadata.blocks() * 512 } else { 0 }
}

/// Visits everything in a data directory, with the name of the top-level entry that it belongs to.
fn walk_parts(dir: &Path, mut visit: impl FnMut(&str, &Path, &Metadata)) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let (name, path) = (entry.file_name(), entry.path());
        let name = name.to_string_lossy();
        let metadata = match &*name {
            super::data_dir::LOST_AND_FOUND => continue,
            // An operator may have replaced it with a link to another volume.
            SEGMENTS => fs::metadata(&path),
            _ => entry.metadata(),
        };
        walk(&path, metadata, &mut |path, metadata| visit(&name, path, metadata));
    }
}

/// Visits a file, or a directory and its contents. Skips links and entries that cannot be read.
fn walk(path: &Path, metadata: io::Result<Metadata>, visit: &mut dyn FnMut(&Path, &Metadata)) {
    let Some(metadata) = metadata.ok().filter(|metadata| !metadata.is_symlink()) else { return };
    visit(path, &metadata);
    if metadata.is_dir() {
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            if entry.file_name() != super::data_dir::LOST_AND_FOUND {
                walk(&entry.path(), entry.metadata(), visit);
            }
        }
    }
}
