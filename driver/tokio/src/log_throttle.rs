//! Messages of peers that a node refused, in its log: each, unless there are many. Whoever sends
//! bad bytes without end must not fill the disk with what is said of them.

use std::time::Duration;

use jetwake::time::Time;

/// How many are told of in each [`SPAN`].
const MOST: u32 = 10;
const SPAN: Duration = Duration::from_secs(1);

/// What was told of them lately.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    since: Time,
    told: u32,
    untold: u64,
}

impl Refusals {
    /// One more was refused. Says how many were before it that nobody was told of; none if this one
    /// is not to be told of, either.
    pub(crate) fn tell(&mut self, now: Time) -> Option<u64> {
        if now.since(self.since) >= SPAN {
            (self.since, self.told) = (now, 0);
        }
        if self.told == MOST {
            self.untold += 1;
            return None;
        }
        self.told += 1;
        Some(std::mem::take(&mut self.untold))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_many_a_few_are_told_and_the_rest_is_counted() {
        let mut refusals = Refusals::default();
        let now = Time::ZERO;
        let told = (0..100).filter_map(|_| refusals.tell(now)).collect::<Vec<_>>();
        assert_eq!(told, [0; MOST as usize]);
        let later = now + SPAN;
        assert_eq!((refusals.tell(later), refusals.tell(later)), (Some(90), Some(0)));
    }
}
