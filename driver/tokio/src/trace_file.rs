//! Records a node's run in a file, for `jetwake replay`.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use jetwake::command::Command;
use jetwake::event::Event;
use jetwake::time::Time;
use jetwake::trace::{Digest, Record, Start, write_head, write_record};

use crate::LOG;

/// Bytes buffered before a write. A killed node loses at most this much of its trace.
const BUFFER_BYTES: usize = 64 * 1024;

/// Records a node's events, and a digest of its commands.
#[derive(Debug)]
pub(crate) struct TraceFile {
    path: PathBuf,
    /// None once writing has failed.
    file: Option<File>,
    buffer: Vec<u8>,
    digest: Digest,
}

impl TraceFile {
    /// Creates or truncates the file, and writes the header.
    ///
    /// # Errors
    /// The file cannot be created or written.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let file = Some(jetwake_disk::internals::create_private(path)?);
        let mut buffer = Vec::new();
        write_head(&mut buffer);
        let mut trace = Self { path: path.to_owned(), file, buffer, digest: Digest::default() };
        trace.write()?;
        Ok(trace)
    }

    /// Records the start of the node. It must precede the first event.
    pub(crate) fn start(&mut self, start: Start) {
        write_record(&Record::Start(start.into()), &mut self.buffer);
        self.write_or_give_up();
    }

    fn write(&mut self) -> io::Result<()> {
        if let Some(file) = &mut self.file {
            file.write_all(&self.buffer)?;
        }
        self.buffer.clear();
        Ok(())
    }

    fn write_or_give_up(&mut self) {
        if let Err(error) = self.write() {
            tracing::error!(target: LOG, "trace {}: {error}; recording stopped", self.path.display());
            self.file = None;
            self.buffer.clear();
        }
    }

    /// Call it before the node handles an event.
    pub(crate) fn event(&mut self, now: Time, event: &Event) {
        if self.file.is_some() {
            write_record(&Record::Event(now, event.clone()), &mut self.buffer);
        }
    }

    pub(crate) fn command(&mut self, command: &Command) {
        if self.file.is_some() {
            self.digest.command(command);
        }
    }

    /// Call it when the node has no more commands until its next event.
    pub(crate) fn drained(&mut self) {
        if self.file.is_some() {
            write_record(&Record::Drained(self.digest.take()), &mut self.buffer);
        }
        if self.buffer.len() >= BUFFER_BYTES {
            self.write_or_give_up();
        }
    }
}

impl Drop for TraceFile {
    fn drop(&mut self) {
        self.write_or_give_up();
    }
}
