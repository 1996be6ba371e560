//! The two threads that run the node's event loop, one at a time.
//!
//! The thread that runs the loop also performs its [lone commits](LoneCommit), which saves two wake-ups
//! each. Before it does, it puts the loop down and sets an alarm. It usually picks the loop up again before
//! that goes off. Otherwise the other thread does, so a slow or hung disk holds up nothing else. The
//! first thread then stands by in its turn.

mod alarm;

use std::future::poll_fn;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use jetwake_disk::internals::LoneCommit;
use jetwake_net::internals::Compiled;
use tokio::runtime::Runtime;
use tokio::time::Instant;

use self::alarm::Alarm;
use crate::LOG;
use crate::error::ServeError;
use crate::server::{new_runtime, start_thread};

/// The least and the most time for which an errand holds up the loop before the other thread takes over.
/// Setting the alarm can cost a tenth of an fsync, so it is never cancelled, and only postponed if it is near.
const PATIENCE: Range<Duration> = Duration::from_millis(1)..Duration::from_millis(3);

/// Blocking work that is usually brief.
type Errand = Box<dyn FnOnce() + Send>;

/// The way by which the loop passes an errand to its thread.
#[derive(Clone)]
pub(crate) struct Errands(Arc<Mutex<Option<Errand>>>);

impl Errands {
    /// Has the thread perform the commit once the loop returns `Pending`.
    pub(crate) fn commit(&self, commit: LoneCommit) {
        self.add(Box::new(move || commit.perform()));
    }

    fn add(&self, errand: Errand) {
        *lock(&self.0) = Some(errand);
    }
}

/// The event loop with its tasks and sockets. One thread at a time has it.
struct EventLoop {
    future: Compiled<'static, ()>,
    runtime: Runtime,
    errands: Errands,
    /// The alarm goes off no earlier than this.
    alarm_at: Instant,
    ending: Ending,
}

/// Ends the other thread when the loop is dropped, also by a panic.
struct Ending {
    standby: Option<Arc<Standby>>,
    _guard: Box<dyn Send>,
}

/// What the two threads share.
struct Standby {
    /// The loop, while its thread is on an errand.
    waiting: Mutex<Option<EventLoop>>,
    alarm: Alarm,
    has_ended: AtomicBool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs a future on new threads, which drop `guard` after everything that it has spawned. The future gets
/// [`Errands`] if the system lets a thread stand by.
pub(crate) fn spawn<F: Future<Output = ()> + Send + 'static>(
    name: &str,
    guard: impl Send + 'static,
    future: impl FnOnce(Option<Errands>) -> F,
) -> Result<(), ServeError> {
    let (runtime, errands) = (new_runtime()?, Errands(Arc::default()));
    let standby = Standby::start(name)
        .inspect_err(
            |why| tracing::info!(target: LOG, "every commit goes through the disk's thread: {why}"),
        )
        .ok();
    let future = Box::pin(future(standby.is_some().then(|| errands.clone())));
    let ending = Ending { standby: standby.clone(), _guard: Box::new(guard) };
    let event_loop = EventLoop { future, runtime, errands, alarm_at: Instant::now(), ending };
    start_thread(name, move || match standby {
        Some(standby) => standby.work(Some(event_loop)),
        None => drop(event_loop.run()),
    })
}

impl EventLoop {
    /// Runs until the loop has an errand. Returns `None` at its end.
    fn run(mut self) -> Option<(Self, Errand)> {
        let errand =
            self.runtime.block_on(poll_fn(|context| match self.future.as_mut().poll(context) {
                Poll::Ready(()) => Poll::Ready(None),
                Poll::Pending => {
                    lock(&self.errands.0).take().map_or(Poll::Pending, |it| Some(it).into())
                }
            }));
        if let Some(errand) = errand {
            return Some((self, errand));
        }
        let Self { future, runtime, ending, .. } = self;
        drop(future);
        runtime.shutdown_background();
        drop(ending);
        None
    }
}

impl Standby {
    fn start(name: &str) -> Result<Arc<Self>, ServeError> {
        let alarm = Alarm::new().map_err(ServeError::io("create a timer"))?;
        let this = Arc::new(Self { waiting: Mutex::default(), alarm, has_ended: false.into() });
        let of_thread = Arc::clone(&this);
        start_thread(name, move || of_thread.work(None)).map(|()| this)
    }

    /// The life of either thread.
    fn work(&self, mut own: Option<EventLoop>) {
        while let Some((event_loop, errand)) =
            own.take().or_else(|| self.take_over()).and_then(EventLoop::run)
        {
            self.put_down(event_loop);
            errand();
            // The other thread may have taken over, and be on an errand of its own by now.
            own = lock(&self.waiting).take();
        }
    }

    /// Leaves the loop to whichever thread comes first. The alarm goes off after that.
    fn put_down(&self, mut event_loop: EventLoop) {
        let mut waiting = lock(&self.waiting);
        let now = Instant::now();
        if event_loop.alarm_at < now + PATIENCE.start {
            event_loop.alarm_at = now + PATIENCE.end;
            self.alarm.set(PATIENCE.end);
        }
        *waiting = Some(event_loop);
    }

    /// Waits until an errand takes long, and returns the loop. Returns `None` once that has ended.
    fn take_over(&self) -> Option<EventLoop> {
        while !self.has_ended.load(Ordering::Acquire) {
            self.alarm.wait();
            if let Some(event_loop) = lock(&self.waiting).take() {
                return Some(event_loop);
            }
        }
        None
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        if let Some(standby) = &self.standby {
            standby.has_ended.store(true, Ordering::Release);
            standby.alarm.set(Duration::from_nanos(1));
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::sync::mpsc::{RecvTimeoutError, channel};
    use std::thread;

    use tokio::task::yield_now;

    use super::*;

    const LONG: Duration = Duration::from_secs(30);

    #[test]
    fn the_loop_goes_on_and_ends_while_an_errand_hangs() {
        let ((release, hangs), (report, reports)) = (channel::<()>(), channel());
        let (guard, dropped) = channel::<()>();
        spawn("test", guard, |errands| async move {
            let errands = errands.unwrap();
            let task = tokio::spawn(tokio::time::sleep(PATIENCE.end * 4));
            let (before, of_errand) = (thread::current().id(), report.clone());
            errands.add(Box::new(move || {
                of_errand.send(("errand", thread::current().id() == before)).unwrap();
                _ = hangs.recv();
            }));
            task.await.unwrap();
            report.send(("loop", thread::current().id() == before)).unwrap();
        })
        .unwrap();
        let mut seen = [(); 2].map(|()| reports.recv_timeout(LONG).unwrap());
        seen.sort_unstable();
        assert_eq!(seen, [("errand", true), ("loop", false)]);
        assert_eq!(dropped.recv_timeout(LONG), Err(RecvTimeoutError::Disconnected));
        drop(release);
    }

    /// Each slow errand ends only once the other thread has gone on with the loop.
    #[test]
    fn the_threads_take_over_from_each_other_at_any_point_of_the_alarm() {
        let (report, reports) = channel();
        spawn("test", (), |errands| async move {
            let errands = errands.unwrap();
            for round in 0..40 {
                errands.add(Box::new(|| {}));
                yield_now().await;
                thread::sleep(PATIENCE.end * (round % 10) / 8);
                let (release, hangs) = channel::<()>();
                errands.add(Box::new(move || _ = hangs.recv()));
                yield_now().await;
                drop(release);
                report.send(round).unwrap();
            }
        })
        .unwrap();
        assert_eq!(std::iter::from_fn(|| reports.recv_timeout(LONG).ok()).last(), Some(39));
    }

    #[test]
    fn both_threads_end_when_the_loop_panics() {
        let (guard, dropped) = channel::<()>();
        spawn("panics", guard, |_| async { panic!("as the test intends") }).unwrap();
        assert_eq!(dropped.recv_timeout(LONG), Err(RecvTimeoutError::Disconnected));
        let runs = || {
            let tasks = std::fs::read_dir("/proc/self/task").unwrap().flatten();
            tasks.flat_map(|it| std::fs::read(it.path().join("comm"))).any(|it| it == b"panics\n")
        };
        let pause = |_| thread::sleep(LONG / 3000);
        assert!((0..3000).map(pause).any(|()| !runs()));
    }
}
