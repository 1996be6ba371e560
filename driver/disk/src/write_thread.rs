//! The thread that runs the engine. While it sleeps, another thread may borrow the engine for a
//! [lone commit](crate::lone_commit).
//!
//! Invariant: a command leaves the queue only under the engine's lock, so the commands stay in order
//! whichever thread performs them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jetwake::command::Command;
use tokio::time::Instant;

use crate::engine::Engine;
use crate::lone_commit::{LONE_BYTES, Speed};
use crate::slices::Slices;
use crate::worker::{Queue, Sleeper};

/// The interval of the engine's periodic work.
const TICK: Duration = Duration::from_millis(250);
/// Staged bytes after which the engine commits, even if more commands are queued.
const COMMIT_BYTES: u64 = 8 << 20;
/// Maximum commands between two commits. Each completed read can trigger another, which would
/// otherwise delay the fsync indefinitely.
const COMMIT_COMMANDS: usize = 4096;
/// The pause between two steps of moving data, while that is done in [`Slices`].
const MOVE_PAUSE: Duration = Duration::from_millis(10);

/// The engine, as the threads that may run it share it.
pub(crate) struct SharedEngine {
    /// `None` unless the write thread runs.
    work: Mutex<Option<Work>>,
    /// Whether the write thread was woken for commands that it has yet to take.
    is_called: AtomicBool,
    pub(crate) speed: Speed,
    slices: Slices,
}

struct Work {
    engine: Engine,
    commands: Receiver<Command>,
}

/// Drops the engine when the write thread ends, also by a panic. The disk's other threads end with it.
struct Running<'a>(&'a SharedEngine);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.work.lock().unwrap_or_else(PoisonError::into_inner).take();
    }
}

impl SharedEngine {
    pub(crate) fn new(slices: Slices) -> Self {
        Self { work: Mutex::default(), is_called: false.into(), speed: Speed::default(), slices }
    }

    /// Performs the queued commands until the queue's sender is dropped.
    pub(crate) fn run(&self, engine: Engine, Queue { commands, sleeper }: Queue<Command>) {
        let _running = Running(self);
        *self.lock() = Some(Work { engine, commands });
        let (mut next_move, mut next_tick) = (Instant::now(), Instant::now() + TICK);
        let mut deadline = next_move;
        loop {
            let (mut guard, first) = match self.next(&sleeper, deadline) {
                Ok((guard, first)) => (guard, Some(first)),
                Err(RecvTimeoutError::Timeout) => (self.lock(), None),
                Err(RecvTimeoutError::Disconnected) => break,
            };
            let Some(work) = guard.as_mut() else { return };
            self.commit(work, first);
            let engine = &mut work.engine;
            next_move = self.work(engine, next_move);
            if Instant::now() >= next_tick {
                engine.tick();
                engine.index_new_groups();
                engine.verify();
                next_tick = Instant::now() + TICK;
            }
            deadline = if engine.has_work() { next_move.min(next_tick) } else { next_tick };
        }
        // The engine has logged a failure, and reported the commands that it affects.
        let _ = self.lock().take().map(|work| work.engine.close());
    }

    /// Performs `first` and the queued commands, and commits them. Returns whether none is left.
    fn commit(&self, Work { engine, commands }: &mut Work, first: Option<Command>) -> bool {
        let is_drained =
            first.into_iter().chain(commands.try_iter()).zip(1..).all(|(it, count)| {
                engine.execute(it);
                count < COMMIT_COMMANDS && engine.staged() < COMMIT_BYTES
            });
        let began = (engine.awaits_fsync() && engine.staged() <= LONE_BYTES).then(Instant::now);
        self.slices.note_written(engine.staged());
        engine.commit();
        if let Some(began) = began {
            let ended = Instant::now();
            self.speed.note(ended - began);
            self.slices.note_small_commit(ended);
        }
        is_drained
    }

    /// Does a step of the background work, and returns the time at which data may next be moved.
    fn work(&self, engine: &mut Engine, next_move: Instant) -> Instant {
        if !self.slices.are_needed() {
            engine.work();
            Instant::now()
        } else if engine.has_work() && Instant::now() >= next_move {
            engine.work();
            engine.sync_moves();
            Instant::now() + MOVE_PAUSE
        } else {
            engine.take_results();
            next_move
        }
    }

    /// Waits for a command, and returns it with the lock.
    fn next(
        &self,
        sleeper: &Sleeper,
        deadline: Instant,
    ) -> Result<(MutexGuard<'_, Option<Work>>, Command), RecvTimeoutError> {
        sleeper.wait(deadline, || {
            let guard = self.lock();
            self.is_called.store(false, Ordering::Relaxed);
            let command = guard.as_ref().ok_or(TryRecvError::Disconnected)?.commands.try_recv()?;
            Ok((guard, command))
        })
    }

    /// # Panics
    /// If a lone commit has panicked. The engine's state is then unknown, so it must not write again.
    fn lock(&self) -> MutexGuard<'_, Option<Work>> {
        self.work.lock().expect("a commit on another thread has not panicked")
    }

    /// Notes that the write thread is about to be woken.
    pub(crate) fn note_call(&self) {
        self.is_called.store(true, Ordering::Relaxed);
    }

    /// Whether the write thread sleeps.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_called.load(Ordering::Relaxed) && self.work.try_lock().is_ok()
    }

    /// Commits the queued commands on this thread, unless the write thread runs. Returns whether none
    /// is left.
    pub(crate) fn try_commit(&self) -> bool {
        let Ok(mut guard) = self.work.try_lock() else { return false };
        guard.as_mut().is_some_and(|it| self.commit(it, None))
    }
}
