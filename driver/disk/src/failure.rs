//! Classifies errors of the operating system, and converts them to the core's failures.

use std::io;
use std::path::Path;

use jetwake::event::{Damage, Failure};
use rustix::io::Errno;

use crate::DiskError;

/// The reason why a write did not complete.
#[derive(Debug)]
pub(crate) enum WriteError {
    /// There is no room. The write can be repeated.
    Full(Failure),
    /// The contents of the disk are unknown, and nothing more may be written.
    Fatal(Failure),
}

impl WriteError {
    pub(crate) fn of(file: &Path, error: &io::Error) -> Self {
        let failure = from_io(file, error);
        if is_full(error) { Self::Full(failure) } else { Self::Fatal(failure) }
    }

    pub(crate) fn into_failure(self) -> Failure {
        let (Self::Full(failure) | Self::Fatal(failure)) = self;
        failure
    }
}

/// Describes a problem with a file.
pub(crate) fn damage(file: &Path, offset: Option<u64>, what: impl Into<String>) -> Damage {
    Damage { file: file.display().to_string(), offset, what: what.into() }
}

/// Whether an operation may succeed once space is freed.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether the process or the system has too many open files.
pub(crate) fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Whether a read error indicates a bad disk or bad contents. Any other error, such as a missing
/// permission or a lack of memory, may be temporary, so the data must not be treated as lost.
pub(crate) fn is_corrupt(error: &io::Error) -> bool {
    is_of_bad_disk(error)
        || matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

/// Whether the disk or the file system could not supply the bytes.
pub(crate) fn is_of_bad_disk(error: &io::Error) -> bool {
    let bad_disk = [
        Errno::IO,
        Errno::BADMSG,
        #[cfg(target_os = "linux")]
        Errno::UCLEAN,
    ];
    bad_disk.iter().any(|bad| error.raw_os_error() == Some(bad.raw_os_error()))
}

/// Turns a read error that indicates corruption into `None`.
pub(crate) fn unless_corrupt<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if is_corrupt(&error) => Ok(None),
        read => read.map(Some),
    }
}

/// Converts an I/O error on `file`.
pub(crate) fn from_io(file: &Path, error: &io::Error) -> Failure {
    let damage = damage(file, None, error.to_string());
    // A file size limit is reported like a full disk, but freeing space does not lift it.
    match is_full(error) || error.kind() == io::ErrorKind::FileTooLarge {
        true => Failure::Full(damage),
        false => Failure::Io(damage),
    }
}

/// Extracts the file and the description from a failure.
pub(crate) fn into_damage(failure: Failure) -> Damage {
    match failure {
        Failure::Full(damage) | Failure::Damaged(damage) | Failure::Io(damage) => damage,
        // The enum is non-exhaustive.
        other => Damage { file: String::new(), offset: None, what: format!("{other:?}") },
    }
}

/// Converts a failure that prevents a start.
pub(crate) fn into_error(failure: Failure) -> DiskError {
    let full = matches!(failure, Failure::Full(_));
    let kind = if full { io::ErrorKind::StorageFull } else { io::ErrorKind::Other };
    let Damage { file, what, .. } = into_damage(failure);
    DiskError::Io { file: file.into(), error: io::Error::new(kind, what) }
}
