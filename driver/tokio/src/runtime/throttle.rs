//! Rate-limits the log lines for refused peer messages, so that a peer that keeps sending invalid
//! data cannot fill the disk.

use std::time::Duration;

use jetwake::time::Time;

/// Maximum lines logged in each [`WINDOW`].
const MAX_LINES: u32 = 10;
const WINDOW: Duration = Duration::from_secs(1);

/// Counts the lines logged in the current window, and those suppressed since the last logged one.
#[derive(Debug, Default)]
pub(super) struct LogThrottle {
    since: Time,
    logged: u32,
    suppressed: u64,
}

impl LogThrottle {
    /// Decides whether to log a line. Returns the number of lines suppressed since the last logged
    /// one, or `None` if this line is suppressed too.
    pub(super) fn admit(&mut self, now: Time) -> Option<u64> {
        if now.since(self.since) >= WINDOW {
            (self.since, self.logged) = (now, 0);
        }
        if self.logged == MAX_LINES {
            self.suppressed += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_lines_are_logged_and_the_rest_is_counted() {
        let mut throttle = LogThrottle::default();
        let now = Time::ZERO;
        let logged = (0..100).filter_map(|_| throttle.admit(now)).collect::<Vec<_>>();
        assert_eq!(logged, [0; MAX_LINES as usize]);
        let later = now + WINDOW;
        assert_eq!((throttle.admit(later), throttle.admit(later)), (Some(90), Some(0)));
    }
}
