//! A timer that one thread sets, and another waits for. Setting it wakes no thread.

use std::io;
use std::time::Duration;

#[cfg(target_os = "linux")]
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

#[cfg(target_os = "linux")]
pub(super) struct Alarm(std::os::fd::OwnedFd);

#[cfg(target_os = "linux")]
impl Alarm {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self(timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?))
    }

    /// Replaces the time until the alarm goes off.
    pub(super) fn set(&self, after: Duration) {
        let it_value = Timespec::try_from(after).unwrap_or_default();
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)
            .expect("the descriptor is a timer's, and the time is valid");
    }

    /// Blocks until the alarm goes off, or a signal arrives.
    pub(super) fn wait(&self) {
        let _ = rustix::io::read(&self.0, &mut [0; size_of::<u64>()]);
    }
}

/// Other systems have no such timer.
#[cfg(not(target_os = "linux"))]
pub(super) enum Alarm {}

#[cfg(not(target_os = "linux"))]
impl Alarm {
    pub(super) fn new() -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) const fn set(&self, _: Duration) {}

    pub(super) const fn wait(&self) {}
}
