//! A thread with a queue of commands.
//!
//! Waking a thread costs more than most commands do. The sender therefore decides when to wake it.
//! After its last command the thread checks the queue once more by itself, so a command that
//! nobody waits for needs no wake-up under load.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError};
use std::thread::{JoinHandle, Thread, park_timeout};
use std::time::Duration;

use tokio::time::Instant;

use crate::DiskError;

/// The longest time that a command waits in the queue without a wake-up.
const LINGER: Duration = Duration::from_millis(5);
/// Half of Rust's default, because a limit on the process's data counts each whole stack. No worker recurses.
const STACK_BYTES: usize = 1 << 20;

pub(crate) struct Worker<T> {
    /// Unbounded, because the core limits the bytes in flight (`Limits::store_in_flight`,
    /// `proposals_waiting`, `load`) and never repeats a command.
    queue: Option<Sender<T>>,
    thread: Option<JoinHandle<()>>,
    /// Whether the thread may sleep for longer than [`LINGER`].
    is_idle: Arc<AtomicBool>,
    has_rung: Arc<AtomicBool>,
}

/// The thread's end of the queue.
pub(crate) struct Queue<T> {
    pub(crate) commands: Receiver<T>,
    pub(crate) sleeper: Sleeper,
}

/// Lets the thread sleep until its sender wakes it.
pub(crate) struct Sleeper {
    is_idle: Arc<AtomicBool>,
    has_rung: Arc<AtomicBool>,
}

/// Ends a thread's current or next wait as its deadline would. It does not keep the queue open.
pub(crate) struct Bell {
    has_rung: Arc<AtomicBool>,
    thread: Option<Thread>,
}

impl Bell {
    pub(crate) fn ring(&self) {
        self.has_rung.store(true, Ordering::Release);
        self.thread.iter().for_each(Thread::unpark);
    }
}

impl<T> Queue<T> {
    /// Waits for the next command.
    pub(crate) fn next(&self, deadline: Instant) -> Result<T, RecvTimeoutError> {
        self.sleeper.wait(deadline, || self.commands.try_recv())
    }
}

impl Sleeper {
    /// Waits until `receive`, which looks into the thread's queue, has a result.
    pub(crate) fn wait<T>(
        &self,
        deadline: Instant,
        receive: impl Fn() -> Result<T, TryRecvError>,
    ) -> Result<T, RecvTimeoutError> {
        let idle_from = Instant::now() + LINGER;
        let result = loop {
            let now = Instant::now();
            self.is_idle.store(now >= idle_from, Ordering::Relaxed);
            // Pairs with the fence in `wake_if_idle`: one of the two threads sees the other's write.
            fence(Ordering::SeqCst);
            match receive() {
                Ok(command) => break Ok(command),
                Err(TryRecvError::Disconnected) => break Err(RecvTimeoutError::Disconnected),
                Err(TryRecvError::Empty)
                    if now >= deadline || self.has_rung.swap(false, Ordering::Acquire) =>
                {
                    break Err(RecvTimeoutError::Timeout);
                }
                Err(TryRecvError::Empty) if now >= idle_from => park_timeout(deadline - now),
                Err(TryRecvError::Empty) => park_timeout(deadline.min(idle_from) - now),
            }
        };
        self.is_idle.store(false, Ordering::Relaxed);
        result
    }
}

impl<T: Send + 'static> Worker<T> {
    pub(crate) fn start(
        name: &str,
        (sender, commands): (Sender<T>, Receiver<T>),
        work: impl FnOnce(Queue<T>) + Send + 'static,
    ) -> Result<Self, DiskError> {
        let (is_idle, has_rung) = <(Arc<AtomicBool>, Arc<AtomicBool>)>::default();
        let sleeper = Sleeper { is_idle: is_idle.clone(), has_rung: has_rung.clone() };
        let queue = Queue { commands, sleeper };
        let thread = std::thread::Builder::new().name(name.into()).stack_size(STACK_BYTES);
        let thread = thread.spawn(move || work(queue));
        let thread = thread.map_err(|error| DiskError::io(Path::new(name), error))?;
        Ok(Self { queue: Some(sender), thread: Some(thread), is_idle, has_rung })
    }
}

impl<T> Worker<T> {
    /// Queues a command, which the thread takes within [`LINGER`], or after [`wake`](Self::wake).
    /// Returns the command if the thread has exited.
    pub(crate) fn submit(&self, command: T) -> Option<T> {
        let refused = self.submit_quietly(command);
        self.wake_if_idle();
        refused
    }

    /// Like [`submit`](Self::submit), for one of several commands that the thread should take together.
    /// Call [`wake_if_idle`](Self::wake_if_idle) or `wake` after the last.
    pub(crate) fn submit_quietly(&self, command: T) -> Option<T> {
        let Some(queue) = &self.queue else { return Some(command) };
        queue.send(command).err().map(|refused| refused.0)
    }

    /// Has the thread take the queued commands within [`LINGER`].
    pub(crate) fn wake_if_idle(&self) {
        fence(Ordering::SeqCst);
        if self.is_idle.load(Ordering::Relaxed) {
            self.wake();
        }
    }

    pub(crate) fn wake(&self) {
        self.thread.iter().for_each(|thread| thread.thread().unpark());
    }

    pub(crate) fn bell(&self) -> Bell {
        let thread = self.thread.as_ref().map(|thread| thread.thread().clone());
        Bell { has_rung: self.has_rung.clone(), thread }
    }

    /// Closes the queue, and detaches the thread unless it ends in time. Returns whether it ended.
    pub(crate) fn finish_within(&mut self, limit: Duration) -> bool {
        self.queue = None;
        self.wake();
        for _ in (0..limit.as_millis()).take_while(|_| !self.has_ended()) {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.thread.take_if(|thread| !thread.is_finished()).is_none()
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }
}

impl<T> Drop for Worker<T> {
    /// Waits until the thread has finished the queued commands.
    fn drop(&mut self) {
        self.queue = None;
        self.wake();
        if let Some(thread) = self.thread.take() {
            // The panic hook has already reported a panic of the thread.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn a_command_is_taken_without_a_wake_up_however_long_the_thread_was_idle() {
        let (taken, results) = channel();
        let worker = Worker::start("test", channel(), move |queue| {
            loop {
                match queue.next(Instant::now() + Duration::from_secs(60)) {
                    Ok(number) => taken.send(number).unwrap(),
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => break,
                }
            }
        })
        .unwrap();
        for pause in 0..24 {
            std::thread::sleep(LINGER * pause / 8);
            assert_eq!(worker.submit(pause), None);
            assert_eq!(results.recv_timeout(Duration::from_secs(30)), Ok(pause));
        }

        while !worker.is_idle.load(Ordering::Relaxed) {
            std::thread::sleep(LINGER);
        }
        std::thread::sleep(LINGER * 20);
        assert_eq!(worker.submit_quietly(0), None);
        assert!(results.recv_timeout(LINGER * 20).is_err(), "a quiet command wakes nobody");
        worker.wake_if_idle();
        assert_eq!(results.recv_timeout(Duration::from_secs(30)), Ok(0));
    }
}
