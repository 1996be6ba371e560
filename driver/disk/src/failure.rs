//! Converts errors of the operating system and of fjall to the core's failures.

use std::io;
use std::path::Path;

use jetwake::event::{Damage, Failure};
use jetwake::ids::GroupId;
use rustix::io::Errno;

use super::DiskError;

/// If fjall stops with fewer free bytes than this, the failure is reported as a full disk.
const MIN_FREE_BYTES: u64 = 1 << 20;

/// Describes a problem with a file.
pub(super) fn damage(file: &Path, offset: Option<u64>, what: impl Into<String>) -> Damage {
    Damage { file: file.display().to_string(), offset, what: what.into() }
}

/// The failure of a command for a group that is not open.
pub(super) fn not_open(group: GroupId) -> Failure {
    Failure::Io(damage("".as_ref(), None, format!("unknown group {group}: it is not open")))
}

/// Classifies a read error as corruption, if it indicates a bad disk or bad contents.
///
/// # Errors
/// Any other error, such as a missing permission or a lack of memory. It may be temporary, so the
/// data must not be treated as lost.
pub(super) fn unreadable(file: &Path, error: io::Error) -> Result<Damage, DiskError> {
    let bad_disk = [
        Errno::IO,
        Errno::BADMSG,
        #[cfg(target_os = "linux")]
        Errno::UCLEAN,
    ];
    let bad_disk = bad_disk.iter().any(|bad| error.raw_os_error() == Some(bad.raw_os_error()));
    let bad_file =
        matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof);
    match bad_disk || bad_file {
        true => Ok(damage(file, None, error.to_string())),
        false => Err(DiskError::io(file, error)),
    }
}

/// Converts an I/O error on `file`.
pub(super) fn from_io(file: &Path, error: &io::Error) -> Failure {
    let damage = damage(file, None, error.to_string());
    match error.kind() {
        // A quota or a file size limit has the same remedy as a full disk: free some space.
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => {
            Failure::Full(damage)
        }
        _ => Failure::Io(damage),
    }
}

/// Converts an error of the database in `dir`.
pub(super) fn from_engine(dir: &Path, error: &fjall::Error) -> Failure {
    use fjall::{Error, LsmError};
    match error {
        Error::Io(error) | Error::Storage(LsmError::Io(error)) => match error.kind() {
            // fjall's files are missing, truncated or invalid only if the database is corrupt.
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData => {
                Failure::Damaged(damage(dir, None, error.to_string()))
            }
            _ => from_io(dir, error),
        },
        // fjall stopped after an error in one of its worker threads.
        Error::Poisoned if space_left(dir) < MIN_FREE_BYTES => {
            Failure::Full(damage(dir, None, "the storage engine stopped: no space left"))
        }
        Error::Poisoned => {
            Failure::Io(damage(dir, None, "the storage engine stopped after an error"))
        }
        Error::JournalRecovery(_)
        | Error::InvalidVersion(_)
        | Error::Decompress(_)
        | Error::InvalidTrailer
        | Error::InvalidTag(_)
        | Error::Unrecoverable
        | Error::Storage(_) => Failure::Damaged(damage(dir, None, error.to_string())),
        _ => Failure::Io(damage(dir, None, error.to_string())),
    }
}

/// Extracts the file and the description from a failure.
pub(super) fn into_damage(failure: Failure) -> Damage {
    match failure {
        Failure::Full(damage) | Failure::Damaged(damage) | Failure::Io(damage) => damage,
        // The enum is non-exhaustive.
        other => Damage { file: String::new(), offset: None, what: format!("{other:?}") },
    }
}

/// Free bytes on the file system, or `u64::MAX` if unknown.
fn space_left(dir: &Path) -> u64 {
    rustix::fs::statvfs(dir).map_or(u64::MAX, |found| found.f_bavail.saturating_mul(found.f_frsize))
}
