//! The methods of a [`Disk`] that only jetwake's own event loop uses.

use std::path::Path;
use std::time::Duration;

use jetwake::command::Command;
use jetwake::event::{Event, Opened};
use jetwake::ids::GroupName;

use crate::lone_commit::LoneCommit;
use crate::memory_lane::{MemoryLane, MemoryStorage};
use crate::{Disk, DiskError, Encryption};

/// The server that opens a data directory.
#[derive(Clone, Copy, Debug)]
pub struct Owner<'a> {
    /// Its name. The directory records the first name, and refuses any other.
    pub name: &'a str,
    /// Whether it has no peers, so that nothing can replace what its disk has lost.
    pub alone: bool,
}

/// What a server needs of its [`Disk`], beyond the public methods.
pub trait ServerDisk: Sized {
    /// Like [`Disk::open`], on behalf of a server, and with or without encryption.
    fn open_with(
        dir: &Path,
        owner: Option<Owner<'_>>,
        encryption: Option<&Encryption>,
        groups: &[GroupName],
        report: impl Fn(Event) + Send + Sync + 'static,
    ) -> Result<(Self, Vec<Opened>), DiskError>;

    /// Reports the latency of each fsync that a log or a store waits for, from now on.
    fn observe_fsyncs(
        &self,
        log: impl Fn(Duration) + Send + Sync + 'static,
        store: impl Fn(Duration) + Send + Sync + 'static,
    );

    /// Keeps the groups in memory that [`perform_in_turn`](Self::perform_in_turn) opens from now on
    /// away from the disk's thread. That method may then report their results itself. Their writes complete with
    /// [`Event::WrittenAhead`] and [`Event::StoredAhead`].
    fn separate_memory(&mut self) -> Result<(), DiskError>;

    /// Like [`Disk::perform`], but the commands of one turn share a wake-up of the thread,
    /// and so an fsync.
    fn perform_in_turn(&mut self, command: Command) -> Option<Command>;

    /// Wakes the thread if the node waits for a command of this turn.
    fn end_turn(&mut self);

    /// Takes this turn's commands, if the caller would complete them sooner than the write thread. Call it
    /// after every turn, and say whether that has handled requests of clients.
    fn take_lone_commit(&mut self, has_requests: bool) -> Option<LoneCommit>;

    /// Takes no more commands, and returns whether the queued ones completed in time. If not, the
    /// threads go on by themselves, and dropping the disk does not wait for them.
    fn finish_within(&mut self, limit: Duration) -> bool;
}

impl ServerDisk for Disk {
    fn open_with(
        dir: &Path,
        owner: Option<Owner<'_>>,
        encryption: Option<&Encryption>,
        groups: &[GroupName],
        report: impl Fn(Event) + Send + Sync + 'static,
    ) -> Result<(Self, Vec<Opened>), DiskError> {
        Self::start(dir, owner, encryption, groups, report)
    }

    fn observe_fsyncs(
        &self,
        log: impl Fn(Duration) + Send + Sync + 'static,
        store: impl Fn(Duration) + Send + Sync + 'static,
    ) {
        self.log_fsyncs.get_or_init(|| Box::new(log));
        self.store_fsyncs.get_or_init(|| Box::new(store));
    }

    fn separate_memory(&mut self) -> Result<(), DiskError> {
        self.memory = Some((MemoryLane::default(), MemoryStorage::start(self.report.clone())?));
        Ok(())
    }

    fn perform_in_turn(&mut self, mut command: Command) -> Option<Command> {
        if let Some((lane, storage)) = &mut self.memory {
            command = lane.divert(command, |command| storage.submit(command))?;
        }
        if !self.has_turns {
            return self.perform(command);
        }
        self.turn.get_or_insert_default().add(&command);
        self.queue(command)
    }

    fn end_turn(&mut self) {
        self.has_turns = true;
        match self.turn.take() {
            Some(turn) if turn.is_urgent => {
                self.engine.note_call();
                self.writer.wake();
            }
            Some(_) => self.writer.wake_if_idle(),
            None => {}
        }
    }

    fn take_lone_commit(&mut self, has_requests: bool) -> Option<LoneCommit> {
        self.chooser.choose(&self.engine, self.turn.as_ref(), has_requests).then(|| {
            self.turn = None;
            LoneCommit::new(self.engine.clone(), self.writer.bell())
        })
    }

    fn finish_within(&mut self, limit: Duration) -> bool {
        let mut has_finished = self.writer.finish_within(limit);
        // Each ends only after the one before.
        let left = |has_finished| if has_finished { limit } else { Duration::ZERO };
        has_finished &= self.chores.finish_within(left(has_finished));
        for reader in &mut self.readers {
            has_finished &= reader.finish_within(left(has_finished));
        }
        has_finished &= self.housekeeper.finish_within(left(has_finished));
        has_finished &= self.freer.finish_within(left(has_finished));
        self.generations.finish_within(left(has_finished)) && has_finished
    }
}
