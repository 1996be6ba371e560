//! Messages of peers that a node refused, in its log: each, unless there are many. Whoever sends
//! bad bytes without end must not fill the disk with what is said of them.

use std::time::Duration;

use jetwake::time::Time;

/// How many are told of in each [`SPAN`].
const MAX_LINES: u32 = 10;
const WINDOW: Duration = Duration::from_secs(1);

/// What was told of them lately.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle {
    since: Time,
    logged: u32,
    suppressed: u64,
}

impl LogThrottle {
    /// One more was refused. Says how many were before it that nobody was told of; none if this one
    /// is not to be told of, either.
    pub(crate) fn admit(&mut self, now: Time) -> Option<u64> {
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
    fn of_many_a_few_are_told_and_the_rest_is_counted() {
        let mut throttle = LogThrottle::default();
        let now = Time::ZERO;
        let logged = (0..100).filter_map(|_| throttle.admit(now)).collect::<Vec<_>>();
        assert_eq!(logged, [0; MAX_LINES as usize]);
        let later = now + WINDOW;
        assert_eq!((throttle.admit(later), throttle.admit(later)), (Some(90), Some(0)));
    }
}
