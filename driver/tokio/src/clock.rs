//! The node's clock: a monotonic clock that follows the wall clock.
//!
//! The core's timers need a time that never decreases and whose rate is about right: the simulator
//! tests clocks that are 20% too fast or too slow. The clock therefore slews towards the wall clock
//! by at most 12.5%. That would take hours for a large difference, so the clock then steps:
//!
//! * If the wall clock is ahead, as after a start without a network or a suspend, the time jumps
//!   forward at once. A later jump would expire the messages that were stamped in between. A leader
//!   may lose its leadership once.
//! * If it stays behind for a minute, the time runs on, and [`Clock::correction`] reports the
//!   difference, which the core subtracts from message timestamps.
//! * If it undoes its last step forward, that is reported at once. Otherwise a server that is right again
//!   would support the next one whose clock goes wrong.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use jetwake::event::Event;
use jetwake::time::Time;

/// Interval between comparisons with the wall clock.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time gained or lost in one interval.
const MAX_SLEW: Duration = Duration::from_millis(125);
/// Maximum offset from the wall clock that is corrected by slewing alone.
const MAX_SLEWED_OFFSET: Duration = Duration::from_mins(1);
/// Time for which the wall clock must be further behind before the timestamps follow it. It may be
/// wrong only briefly, and a message with an old timestamp would expire when it returns.
const STEP_DELAY: Duration = Duration::from_mins(1);

/// The time source for the core: time since the Unix epoch that never decreases.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    synced_at: Instant,
    /// This clock's time at `synced_at`.
    base: Time,
    /// Nanoseconds to gain during the current interval; negative to lose time.
    slew: i64,
    /// Since when the wall clock is behind by more than `MAX_SLEWED_OFFSET`.
    far_behind: Option<Instant>,
    /// How far the core believes the wall clock to be behind this clock.
    behind: Duration,
    /// What `behind` would be without the last step forward.
    before_step: Option<Duration>,
    /// A new value for `behind` that the core has not received yet.
    correction: Option<Duration>,
}

impl Clock {
    /// Starts the clock.
    pub fn start() -> Self {
        let (synced_at, base) = read();
        Self {
            synced_at,
            base,
            slew: 0,
            far_behind: None,
            behind: Duration::ZERO,
            before_step: None,
            correction: None,
        }
    }

    /// Returns the current time.
    pub fn now(&self) -> Time {
        self.at(read().0)
    }

    /// Returns the current time, after adjusting to the wall clock if a second has passed since the
    /// last adjustment, or if the wall clock has jumped forward.
    pub fn look(&mut self) -> Time {
        let (moment, wall) = read();
        self.look_at(moment, wall)
    }

    fn look_at(&mut self, moment: Instant, wall: Time) -> Time {
        let is_due = moment.saturating_duration_since(self.synced_at) >= SYNC_INTERVAL;
        if is_due || self.is_far_ahead(moment, wall) {
            self.follow(moment, wall);
        }
        self.at(moment)
    }

    /// The event that reports a step of the wall clock, once per step. Call it after
    /// [`look`](Self::look), and pass the event to the node before any other. If it is never
    /// called, the clock only slews towards a wall clock that is behind.
    pub fn correction(&mut self) -> Option<Event> {
        self.behind = self.correction.take()?;
        Some(Event::WallClockBehind { by: self.behind })
    }

    /// Returns the time left until `moment`, or zero if it has passed.
    pub fn until(&self, moment: Time) -> Duration {
        moment.since(self.now())
    }

    fn at(&self, moment: Instant) -> Time {
        let passed = moment.saturating_duration_since(self.synced_at);
        let gained = self.slew * passed.min(SYNC_INTERVAL).as_nanos() as i64
            / SYNC_INTERVAL.as_nanos() as i64;
        let nanos = u64::try_from(passed.as_nanos()).unwrap_or(u64::MAX);
        self.base + Duration::from_nanos(nanos.saturating_add_signed(gained))
    }

    fn is_far_ahead(&self, moment: Instant, wall: Time) -> bool {
        (wall + self.behind).since(self.at(moment)) > MAX_SLEWED_OFFSET
    }

    fn follow(&mut self, moment: Instant, wall: Time) {
        self.base = self.at(moment);
        self.synced_at = moment;
        let mut target = wall + self.behind;
        let is_far_behind = self.base.since(target) > MAX_SLEWED_OFFSET;
        self.far_behind = is_far_behind.then(|| self.far_behind.unwrap_or(moment));
        let has_lasted = |since| moment.saturating_duration_since(since) >= STEP_DELAY;
        let is_undone =
            |before: Duration| before.abs_diff(self.base.since(wall)) <= MAX_SLEWED_OFFSET;
        let goes_back = self.far_behind.is_some_and(has_lasted)
            || is_far_behind && self.before_step.is_some_and(is_undone);
        self.correction = None;
        if self.is_far_ahead(moment, wall) {
            let stamp = Time::ZERO + self.base.since(Time::ZERO + self.behind);
            // A forward step uses up `behind` first, which spares the timers.
            if wall.since(self.base) > MAX_SLEWED_OFFSET {
                self.base = wall;
            }
            self.before_step = Some(self.base.since(stamp));
            self.correction = Some(self.base.since(wall));
            target = self.base.max(wall);
        } else if goes_back {
            self.correction = Some(self.base.since(wall));
        }
        let step = |apart: Duration| apart.min(MAX_SLEW).as_nanos() as i64;
        self.slew = step(target.since(self.base)) - step(self.base.since(target));
    }
}

/// Reads the monotonic clock and the wall clock.
#[allow(clippy::disallowed_methods, reason = "the only place that reads the system clocks")]
fn read() -> (Instant, Time) {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    (Instant::now(), Time::ZERO + wall)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The clock's time in each second, while the wall clock is off by `off(second)` seconds.
    fn follow(base: Time, seconds: u64, off: impl Fn(u64) -> i64) -> Vec<Time> {
        run(base, seconds, off, false).0
    }

    /// The same, and the timestamps of a core that receives the clock's corrections if `corrects`.
    fn run(
        base: Time,
        seconds: u64,
        off: impl Fn(u64) -> i64,
        corrects: bool,
    ) -> (Vec<Time>, Vec<Time>) {
        let mut clock = Clock { base, ..Clock::start() };
        let (started, mut behind) = (clock.synced_at, Duration::ZERO);
        let second = |second| {
            let passed = Duration::from_secs(second);
            let wall =
                (base + passed).as_nanos().saturating_add_signed(off(second) * 1_000_000_000);
            clock.follow(started + passed, Time::from_nanos(wall));
            if corrects && let Some(Event::WallClockBehind { by }) = clock.correction() {
                behind = by;
            }
            let now = clock.at(started + passed);
            (now, Time::ZERO + now.since(Time::ZERO + behind))
        };
        (0..=seconds).map(second).unzip()
    }

    fn paces(shown: &[Time]) -> impl Iterator<Item = Duration> {
        shown.windows(2).map(|pair| pair[1].since(pair[0]))
    }

    const STARTED: Time = Time::from_nanos(1 << 60);

    /// Fails if the wall clock's initial error persists, or the correction is fast enough to cause an election.
    #[test]
    fn a_wall_clock_that_was_set_is_followed_slowly() {
        for off in [-10, 10] {
            let shown = follow(STARTED, 100, |_| off);
            let wall = STARTED.as_nanos().saturating_add_signed((100 + off) * 1_000_000_000);
            assert_eq!(shown[100], Time::from_nanos(wall));
            let bearable = Duration::from_millis(875)..=Duration::from_millis(1125);
            assert!(paces(&shown).all(|pace| bearable.contains(&pace)), "{off}: {shown:?}");
        }
    }

    #[test]
    fn the_time_jumps_to_a_wall_clock_that_stays_far_ahead() {
        let hours = 2 * 60 * 60;
        let shown = follow(STARTED, 100, |_| hours);
        assert_eq!(shown[100], STARTED + Duration::from_secs(100 + hours as u64));
    }

    #[test]
    fn no_message_gets_the_old_time_after_a_step_forward() {
        let mut clock = Clock { base: STARTED, ..Clock::start() };
        let moment = clock.synced_at + Duration::from_millis(1);
        let wall = true_time(HOURS as u64);
        assert_eq!(clock.look_at(moment, wall), wall);
        assert_eq!(clock.correction(), Some(Event::WallClockBehind { by: Duration::ZERO }));
        assert_eq!(
            clock.look_at(moment + SYNC_INTERVAL, wall + SYNC_INTERVAL),
            wall + SYNC_INTERVAL
        );
        assert_eq!(clock.correction(), None);
    }

    const HOURS: i64 = 5 * 60 * 60;

    fn true_time(second: u64) -> Time {
        STARTED + Duration::from_secs(second)
    }

    #[test]
    fn timestamps_return_to_a_corrected_wall_clock_and_timers_run_on() {
        let ahead = Duration::from_secs(HOURS as u64);
        // The wall clock is wrong until second 100: since a jump, or since before the start.
        for (base, off) in [(STARTED, 0), (STARTED + ahead, -HOURS)] {
            let off = |second| off + if second < 100 { HOURS } else { 0 };
            let (shown, stamps) = run(base, 200, off, true);
            assert_eq!(stamps[99], true_time(99) + ahead);
            assert!(stamps[162..].iter().copied().eq((162..=200).map(true_time)), "{stamps:?}");
            assert!(
                paces(&shown[99..]).all(|pace| pace.abs_diff(SYNC_INTERVAL) <= MAX_SLEW),
                "{shown:?}"
            );
        }
    }

    #[test]
    fn timestamps_return_at_once_if_a_step_forward_is_undone() {
        let off = |second| if (10..20).contains(&(second % 30)) { HOURS } else { 0 };
        let (_, stamps) = run(STARTED, 89, off, true);
        for second in [20, 50, 80] {
            let error = stamps[second as usize].as_nanos().abs_diff(true_time(second).as_nanos());
            assert!(Duration::from_nanos(error) <= SYNC_INTERVAL, "{second}: {stamps:?}");
        }
    }

    #[test]
    fn a_wall_clock_that_is_set_back_and_corrected_does_not_disturb_the_timers() {
        let off = |second| if (10..100).contains(&second) { -HOURS } else { 0 };
        let (shown, stamps) = run(STARTED, 200, off, true);
        assert_eq!(stamps[200], true_time(200));
        assert!(paces(&shown).all(|pace| pace.abs_diff(SYNC_INTERVAL) <= MAX_SLEW), "{shown:?}");
    }

    /// Timestamps in the past would make messages expire early.
    #[test]
    fn a_wall_clock_that_is_behind_for_less_than_a_minute_at_a_time_causes_no_step() {
        let off = |second| match second {
            10..=59 | 61..=110 => -HOURS,
            _ => 0,
        };
        let (shown, stamps) = run(STARTED, 200, off, true);
        assert_eq!(stamps, shown);
        assert!(paces(&shown).all(|pace| pace.abs_diff(SYNC_INTERVAL) <= MAX_SLEW), "{shown:?}");
    }

    #[test]
    fn without_corrections_the_clock_slews_back() {
        let shown = follow(STARTED, 200, |_| -HOURS);
        assert!(paces(&shown).all(|pace| pace + MAX_SLEW == SYNC_INTERVAL), "{shown:?}");
    }
}
