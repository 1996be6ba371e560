//! Fits glibc's allocator to the memory budget.
//!
//! glibc gives each thread an *arena*, and reuses freed memory only within it. Every thread then keeps
//! its own peak. It also keeps the free pages within an arena, although a large allocation cannot use them.

use std::fs::File;
use std::io::Seek;
use std::mem::replace;
use std::time::Duration;

use jetwake_tokio::internals::MemoryBudget;

/// The bytes of the budget that allow one arena.
const BUDGET_PER_ARENA: u64 = 512 << 20;
/// With more arenas than this, every thread of a server has its own anyway.
const MAX_ARENAS: u64 = 32;
/// The bytes by which the process is expected to grow in a millisecond at most.
const FASTEST_GROWTH: u64 = 1 << 20;
/// The process is idle if it takes no more than these ticks of 10 ms within this time.
const BUSY_TICKS: u64 = 15;
const QUIET: Duration = Duration::from_secs(3);

/// Call it before the process starts a thread.
pub(super) fn fit_to_budget(max_memory: Option<u64>) {
    // The server's start reports an invalid budget.
    let Ok(Some(MemoryBudget { bytes, .. })) = MemoryBudget::find(max_memory) else { return };
    let arenas = (bytes / BUDGET_PER_ARENA).max(1);
    if arenas <= MAX_ARENAS && std::env::var_os("MALLOC_ARENA_MAX").is_none() {
        glibc::limit_arenas(arenas as i32);
    }
    let watch = std::thread::Builder::new().name("heap".into()).spawn(move || trim_near(bytes));
    if let Err(error) = watch {
        tracing::warn!(
            "cannot start the thread heap, so freed memory may exceed the budget: {error}"
        );
    }
}

/// Notices the end of a busy time by the processor time of the process.
struct Activity {
    stat: File,
    /// The time since the last look, and the clock ticks until then.
    waited: Duration,
    ticks: u64,
    was_busy: bool,
}

impl Activity {
    /// Whether the process was busy, and has now been nearly idle for [`QUIET`].
    fn has_ended(&mut self) -> Option<bool> {
        if self.waited < QUIET {
            return Some(false);
        }
        self.stat.rewind().ok()?;
        let text = std::io::read_to_string(&mut self.stat).ok()?;
        // The fields `utime` and `stime`. The program's name before them may contain spaces.
        let times = text.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
        let ticks = times.filter_map(|field| field.parse::<u64>().ok()).sum();
        let is_busy = replace(&mut self.ticks, ticks) + BUSY_TICKS < ticks;
        self.waited = Duration::ZERO;
        Some(replace(&mut self.was_busy, is_busy) && !is_busy)
    }
}

/// Returns the free pages to the system whenever the resident size has grown near the budget, and after
/// a busy time.
fn trim_near(budget: u64) -> Option<()> {
    // A busy machine wakes this thread late, and the process can grow by an eighth meanwhile.
    let (near, step) = (budget - budget / 4, budget / 64);
    // It stays open, because clients may take every free descriptor.
    let mut status = File::open("/proc/self/status").ok()?;
    let stat = File::open("/proc/self/stat").ok()?;
    let mut activity = Activity { stat, waited: Duration::ZERO, ticks: 0, was_busy: false };
    let mut lowest = 0;
    loop {
        let mut size = resident(&mut status)?;
        if size >= near.max(lowest + step) || activity.has_ended() == Some(true) {
            glibc::trim();
            size = resident(&mut status)?;
            lowest = size;
        }
        lowest = lowest.min(size);
        let pause = near.saturating_sub(size).max(step) / FASTEST_GROWTH;
        let pause = Duration::from_millis(pause.clamp(10, 1000));
        std::thread::sleep(pause);
        activity.waited += pause;
    }
}

/// The resident bytes of the process, from its open `/proc/self/status`.
fn resident(status: &mut File) -> Option<u64> {
    status.rewind().ok()?;
    let text = std::io::read_to_string(status).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "neither std nor rustix offers these calls")]
mod glibc {
    pub(super) fn limit_arenas(count: i32) {
        // SAFETY: the call takes only numbers, and glibc holds the allocator's lock while it stores them.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, count) };
    }

    pub(super) fn trim() {
        // SAFETY: the call takes only a number, locks each arena, and touches only free memory.
        unsafe { libc::malloc_trim(0) };
    }
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
mod glibc {
    pub(super) const fn limit_arenas(_: i32) {}

    pub(super) const fn trim() {}
}
