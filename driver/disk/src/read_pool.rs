//! Threads that perform loads and reads side by side, so that a slow one delays no other.
//!
//! All other jobs go to the housekeeping thread, and so does a read that fails here: only that thread
//! restores and reports corrupt data.
//!
//! Invariant: a job that deletes or overwrites data, or that must follow the results of reads, reaches
//! the housekeeping thread only after every earlier read has ended or been passed to it.

use std::collections::VecDeque;
use std::sync::mpsc::Sender;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use jetwake::event::Event;

use crate::reader::Job;

pub(crate) const THREADS: usize = 4;

pub(crate) struct ReadPool {
    state: Mutex<State>,
    has_work: Condvar,
}

struct State {
    /// The reads that no thread has taken, each with the number of its epoch. The core limits them.
    reads: VecDeque<(u64, Job)>,
    /// The epochs that are not over, and the number of the first.
    epochs: VecDeque<Epoch>,
    first_epoch: u64,
    /// `None` once the pool is closed, and has finished its reads.
    housekeeping: Option<Sender<Job>>,
    is_closed: bool,
    /// The threads that sleep, and whether one of them has been woken.
    idle: usize,
    is_waking: bool,
}

/// Consecutive reads, and the jobs that wait for them.
#[derive(Default)]
struct Epoch {
    reads: usize,
    then: Vec<Job>,
}

impl State {
    fn pass_on(&self, job: Job) {
        // `Disk::has_ended` reports a thread that has panicked.
        self.housekeeping.iter().zip([job]).for_each(|(thread, job)| drop(thread.send(job)));
    }

    fn end_epochs(&mut self) {
        while let Some(epoch) = self.epochs.pop_front_if(|it| it.reads == 0) {
            self.first_epoch += 1;
            epoch.then.into_iter().for_each(|job| self.pass_on(job));
        }
        if self.is_closed && self.epochs.is_empty() {
            self.housekeeping = None;
        }
    }
}

impl ReadPool {
    pub(crate) fn new(housekeeping: Sender<Job>) -> Self {
        let (reads, epochs, first_epoch, is_closed, idle, is_waking) = Default::default();
        let housekeeping = Some(housekeeping);
        let state = State { reads, epochs, first_epoch, housekeeping, is_closed, idle, is_waking };
        Self { state: Mutex::new(state), has_work: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes any job of the engine.
    pub(crate) fn submit(&self, job: Job) {
        let mut state = self.lock();
        match (&job, state.epochs.back_mut()) {
            (Job::Records { .. } | Job::Snapshot { .. } | Job::Messages { .. }, last) => {
                match last.filter(|it| it.then.is_empty()) {
                    Some(epoch) => epoch.reads += 1,
                    None => state.epochs.push_back(Epoch { reads: 1, then: Vec::new() }),
                }
                let epoch = state.first_epoch + state.epochs.len() as u64 - 1;
                state.reads.push_back((epoch, job));
                self.wake_one(state);
            }
            (Job::Delete { .. } | Job::Overwrite(_) | Job::Report(_), Some(last)) => {
                last.then.push(job)
            }
            _ => state.pass_on(job),
        }
    }

    /// A wake-up costs more than a cached read, so each woken thread decides whether it needs the next.
    fn wake_one(&self, mut state: MutexGuard<'_, State>) {
        if !state.reads.is_empty() && state.idle > 0 && !state.is_waking {
            state.is_waking = true;
            drop(state);
            self.has_work.notify_one();
        }
    }

    /// Runs one thread until the pool is closed. `attempt` returns `None` if a read has failed.
    pub(crate) fn work(
        &self,
        mut attempt: impl FnMut(&Job) -> Option<Event>,
        report: &dyn Fn(Event),
    ) {
        let _unwinding = Unwinding(self);
        let mut state = self.lock();
        loop {
            let Some((epoch, job)) = state.reads.pop_front() else {
                if state.is_closed {
                    return;
                }
                state.idle += 1;
                state = self.has_work.wait(state).unwrap_or_else(PoisonError::into_inner);
                (state.idle, state.is_waking) = (state.idle - 1, false);
                continue;
            };
            self.wake_one(state);
            let failed = attempt(&job).map(report).is_none().then_some(job);
            state = self.lock();
            failed.into_iter().for_each(|job| state.pass_on(job));
            let at = (epoch - state.first_epoch) as usize;
            state.epochs[at].reads -= 1;
            state.end_epochs();
        }
    }

    /// Lets the threads end after the queued reads.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        state.end_epochs();
        self.has_work.notify_all();
    }
}

/// Lets the housekeeping thread end if a thread of the pool panics, because its read never will.
struct Unwinding<'a>(&'a ReadPool);

impl Drop for Unwinding<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.lock().housekeeping = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use jetwake::ids::LoadId;

    use super::*;

    #[test]
    fn a_slow_read_delays_only_the_deletion_that_follows_it() {
        let ((housekeeping, jobs), (reports, events)) = (channel(), channel());
        let (pool, gate) = (ReadPool::new(housekeeping), Barrier::new(2));
        let load =
            |id| Job::Records { id: LoadId::new(id), group: "g".into(), first: 1, records: vec![] };
        // The first read hangs, and then fails.
        let attempt = |job: &Job| match job {
            Job::Records { id, .. } if id.get() > 1 => {
                Some(Event::Loaded { load: *id, records: vec![] })
            }
            _ => Some(gate.wait()).and(None),
        };
        let (second, early) = std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| pool.work(attempt, &|event| reports.send(event).unwrap()));
            }
            [load(1), Job::Delete { segment: 1, shred: 0 }, load(2)]
                .into_iter()
                .for_each(|it| pool.submit(it));
            let seen = (events.recv_timeout(Duration::from_secs(30)), jobs.try_iter().count());
            gate.wait();
            pool.close();
            seen
        });
        assert_eq!(
            (second, early),
            (Ok(Event::Loaded { load: LoadId::new(2), records: vec![] }), 0)
        );
        let passed: Vec<_> = jobs.iter().collect();
        assert!(matches!(passed[..], [Job::Records { .. }, Job::Delete { .. }]));
    }
}
