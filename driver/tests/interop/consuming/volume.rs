//! A file system whose power can be cut: ext4 on a loop device. It needs root, `mkfs.ext4` and
//! `xfs_io`.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use tempfile::NamedTempFile;

use crate::support::Run;

/// A mounted file system. Dropping it unmounts it.
pub(super) struct Volume {
    image: NamedTempFile,
    dir: PathBuf,
}

impl Volume {
    /// Mounts a new file system at `dir`.
    pub(super) fn create(dir: PathBuf) -> Self {
        let image = NamedTempFile::new().unwrap();
        image.as_file().set_len(2 << 30).unwrap();
        run(Command::new("mkfs.ext4").arg("-q").arg(image.path()));
        fs::create_dir_all(&dir).unwrap();
        let volume = Self { image, dir };
        volume.mount();
        volume
    }

    fn mount(&self) {
        run(Command::new("mount").args(["-o", "loop"]).arg(self.image.path()).arg(&self.dir));
    }

    /// Shuts the file system down without writing its cache or journal, and mounts it again. No
    /// process may have a file open. Returns whether a write that was not synced is lost.
    pub(super) fn cut_power(&self) -> bool {
        let witness = self.dir.join("lost+found/witness");
        fs::write(&witness, "not synced").unwrap();
        run(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(&self.dir));
        assert!(File::create(&witness).is_err(), "the file system still runs");
        run(Command::new("umount").arg(&self.dir));
        self.mount();
        let lost = fs::read(&witness).unwrap_or_default().is_empty();
        // ext4 flushes a file that is overwritten.
        let _ = fs::remove_file(witness);
        lost
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.dir).status();
    }
}

fn run(command: &mut Command) {
    command.run().succeeds();
}
