//! Runs a node's shards on threads of their own, whenever that is faster than on the event loop's.
//!
//! The event loop waits for each round, so a node with a stuck shard sends no pulses.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use jetwake::config::ConfigError;
use jetwake::node::{Executor, Job};
use jetwake::options::Sharding;

use crate::LOG;

/// The least work for which a thread is woken.
const MIN_WORK: Duration = Duration::from_micros(50);
const VARIABLE: &str = "JETWAKE_THREADS";

/// The configured number of shards, or else that of the environment, or one.
pub(crate) fn shard_count(configured: Option<usize>) -> Result<usize, ConfigError> {
    let (field, text) = match (configured, std::env::var_os(VARIABLE)) {
        (Some(count), _) => ("threads", count.to_string()),
        (None, Some(text)) if !text.is_empty() => (VARIABLE, text.to_string_lossy().into()),
        _ => return Ok(1),
    };
    text.parse().ok().filter(|count| (1..=Sharding::MAX).contains(count)).ok_or_else(|| {
        ConfigError {
            field: field.into(),
            why: format!("found {text:?}, expected 1 to {}", Sharding::MAX),
        }
    })
}

/// The threads of the shards. Each starts with its first job, and ends when this is dropped.
#[derive(Default)]
pub(super) struct Threads {
    lanes: Vec<Lane>,
}

#[derive(Default)]
struct Lane {
    jobs: Option<Sender<(Job, Arc<Round>)>>,
    has_failed_to_start: bool,
    /// The moving average of the shard's jobs.
    expected: Duration,
}

/// The jobs on other threads. Only the last one to end wakes the event loop.
struct Round {
    running: AtomicUsize,
    ended: Mutex<Vec<thread::Result<(Job, Duration)>>>,
    waiter: Thread,
}

#[expect(clippy::disallowed_methods, reason = "the time only decides which thread runs a job")]
fn timed(mut job: Job) -> (Job, Duration) {
    let start = Instant::now();
    job.run();
    (job, start.elapsed())
}

impl Round {
    fn run(&self, job: Job) {
        let result = catch_unwind(AssertUnwindSafe(|| timed(job)));
        self.ended.lock().unwrap_or_else(PoisonError::into_inner).push(result);
        if self.running.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.waiter.unpark();
        }
    }
}

impl Lane {
    /// Passes a job to the thread, or returns it if there is none.
    fn send(&mut self, job: Job, round: &Arc<Round>) -> Option<Job> {
        if self.jobs.is_none() && !self.has_failed_to_start {
            let ((sender, jobs), name) =
                (channel::<(Job, Arc<Round>)>(), format!("shard-{}", job.shard()));
            let work = move || jobs.into_iter().for_each(|(job, round)| round.run(job));
            match thread::Builder::new().name(name.clone()).spawn(work) {
                Ok(_) => self.jobs = Some(sender),
                Err(error) => {
                    self.has_failed_to_start = true;
                    tracing::warn!(target: LOG, "cannot start the thread {name}, so the event loop does its work: {error}");
                }
            }
        }
        let Some(jobs) = &self.jobs else { return Some(job) };
        jobs.send((job, Arc::clone(round))).err().map(|error| error.0.0)
    }
}

impl Threads {
    fn lane(&mut self, job: &Job) -> &mut Lane {
        self.lanes.resize_with(self.lanes.len().max(job.shard() + 1), Lane::default);
        &mut self.lanes[job.shard()]
    }
}

impl Executor for Threads {
    fn run(&mut self, jobs: &mut Vec<Job>) {
        if let [only] = &mut jobs[..] {
            return only.run();
        }
        let round = Arc::new(Round {
            running: jobs.len().into(),
            ended: Mutex::default(),
            waiter: thread::current(),
        });
        // The longest jobs start first. This thread takes the short ones, and at least one.
        jobs.sort_by_key(|job| self.lane(job).expected);
        while let Some(job) = jobs.pop() {
            let lane = self.lane(&job);
            let is_long = lane.expected >= MIN_WORK && !jobs.is_empty();
            if let Some(job) = if is_long { lane.send(job, &round) } else { Some(job) } {
                round.run(job);
            }
        }
        while round.running.load(Ordering::Acquire) > 0 {
            thread::park();
        }
        for result in round.ended.lock().unwrap_or_else(PoisonError::into_inner).drain(..) {
            let (job, took) = result.unwrap_or_else(|panic| resume_unwind(panic));
            let lane = self.lane(&job);
            lane.expected = (lane.expected * 3 + took) / 4;
            jobs.push(job);
        }
    }
}
