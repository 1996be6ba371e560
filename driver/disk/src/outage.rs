//! Tells a disk that is away for a while from a bad sector. Both fail a read with the same error,
//! but a node gives up the data of a bad sector.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use crate::failure::is_of_bad_disk;
use crate::{LOG, index, segment};

/// The pause between two attempts to read.
pub(crate) const PAUSE: Duration = Duration::from_millis(250);
/// The pauses for which a read waits for a disk that reads nothing.
const MAX_PAUSES: u32 = 240;
/// The most files that a probe tries.
const MAX_PROBED: usize = 8;

/// Returns the error of a bad sector only if the disk `responds` both before and after the read.
pub(crate) fn read<T>(
    dir: &Path,
    mut read: impl FnMut() -> io::Result<T>,
    mut responds: impl FnMut(&Path) -> bool,
    pause: impl Fn(Duration),
) -> io::Result<T> {
    let (mut has_responded, mut pauses) = (false, 0);
    loop {
        let error = match read() {
            Err(error) if is_of_bad_disk(&error) => error,
            result => return result,
        };
        match (std::mem::replace(&mut has_responded, responds(dir)), has_responded) {
            (true, true) => return Err(error),
            (false, true) => {}
            _ if pauses == MAX_PAUSES => {
                return Err(io::Error::other(format!("the disk reads nothing: {error}")));
            }
            _ => {
                if pauses == 0 {
                    tracing::warn!(target: LOG, "{}: waiting for the disk, which reads nothing: {error}", dir.display());
                }
                pauses += 1;
                pause(PAUSE);
            }
        }
    }
}

/// Whether the disk, and not only its cache, supplies the start of any index or segment.
pub(crate) fn responds(dir: &Path) -> bool {
    let is_probed = |name: &str| name.starts_with(index::NAME) || segment::number(name).is_some();
    let probe = |entry: fs::DirEntry| {
        let file = fs::File::open(entry.path())?;
        #[cfg(target_os = "linux")]
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
        file.read_exact_at(&mut [0], 0)
    };
    let entries = fs::read_dir(dir).into_iter().flatten().map_while(Result::ok);
    let probed = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_probed));
    probed.take(MAX_PROBED).map(probe).any(|read| read.is_ok())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use rustix::io::Errno;

    use super::*;
    use crate::failure::is_corrupt;

    #[test]
    fn only_a_disk_that_responds_has_bad_sectors() {
        // The reads and probes that fail, whether the sector is bad, and whether it counts as such.
        for (outage, is_bad, expected) in [
            (0, true, Err(true)),
            (1, false, Ok(())),
            (9, false, Ok(())),
            (10, true, Err(true)),
            (u32::MAX, false, Err(false)),
        ] {
            let calls = Cell::new(0);
            let works = || calls.replace(calls.get() + 1) >= outage;
            let sector = || if works() && !is_bad { Ok(()) } else { Err(Errno::IO.into()) };
            let result = read(Path::new(""), sector, |_| works(), drop);
            assert_eq!(result.map_err(|error| is_corrupt(&error)), expected, "{outage}");
        }
    }

    #[test]
    fn one_readable_file_shows_that_the_disk_responds() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join(index::NAME)).unwrap();
        assert!(!responds(dir.path()));
        fs::write(dir.path().join(segment::name(1)), "x").unwrap();
        assert!(responds(dir.path()));
    }
}
