//! Work that another thread does for the engine, so that it delays no commit.
//!
//! The engine looks for a chore's result between two commits. If it cannot go on without the result, it
//! waits for that thread, or does the work itself if that has not begun.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};

/// A chore as its thread sees it.
pub(crate) type Task = Box<dyn FnOnce() + Send>;

/// Starts chores.
#[derive(Clone)]
pub(crate) struct Chores(Arc<dyn Fn(Task) + Send + Sync>);

/// Work that has been started. It is done also if this is dropped.
pub(crate) struct Chore<T>(Arc<Mutex<Stage<T>>>);

enum Stage<T> {
    Queued(Box<dyn FnOnce() -> T + Send>),
    Done(T),
    /// The result is taken, or the work has panicked.
    Over,
}

impl<T> Stage<T> {
    fn run(&mut self) {
        *self = match std::mem::replace(self, Self::Over) {
            Self::Queued(work) => Self::Done(work()),
            other => other,
        };
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Chores {
    /// `submit` must have the tasks run in order.
    pub(crate) fn new(submit: impl Fn(Task) + Send + Sync + 'static) -> Self {
        Self(Arc::new(submit))
    }

    /// Does each chore at once.
    pub(crate) fn inline() -> Self {
        Self::new(|task| task())
    }

    pub(crate) fn start<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Chore<T> {
        let stage = Arc::new(Mutex::new(Stage::Queued(Box::new(work))));
        let shared = stage.clone();
        (self.0)(Box::new(move || lock(&shared).run()));
        Chore(stage)
    }
}

impl<T> Chore<T> {
    /// Whether [`finish`](Self::finish) would return at once.
    pub(crate) fn is_done(&self) -> bool {
        match self.0.try_lock() {
            Ok(stage) => !matches!(*stage, Stage::Queued(_)),
            Err(TryLockError::Poisoned(_)) => true,
            Err(TryLockError::WouldBlock) => false,
        }
    }

    /// Waits for the result.
    ///
    /// # Panics
    /// If the work has panicked.
    pub(crate) fn finish(self) -> T {
        let mut stage = lock(&self.0);
        stage.run();
        match std::mem::replace(&mut *stage, Stage::Over) {
            Stage::Done(result) => result,
            _ => panic!("a chore of the disk has panicked"),
        }
    }
}

/// Takes the place of the thread in tests and simulations.
#[cfg(any(test, feature = "simulation"))]
#[derive(Clone, Default)]
pub(crate) struct Deferred(Arc<Mutex<Vec<Task>>>);

#[cfg(any(test, feature = "simulation"))]
impl Deferred {
    pub(crate) fn chores(&self) -> Chores {
        let tasks = self.0.clone();
        Chores::new(move |task| lock(&tasks).push(task))
    }

    /// Does the chores that were started since the last call.
    pub(crate) fn run(&self) {
        let tasks = std::mem::take(&mut *lock(&self.0));
        tasks.into_iter().for_each(|task| task());
    }
}
