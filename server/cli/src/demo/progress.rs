//! Paces the publisher, and shares its progress with the tasks that wait for it.
//!
//! Each fault is injected at a fixed percentage of the messages, and the publisher runs at full
//! speed up to a limit just after that point. While a follower is down or catching up, the limit
//! rises at an exponentially decreasing rate, so that publishing neither finishes too early nor
//! stops.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use jetwake::time::Time;
use tokio::sync::watch;

/// The percentage of acknowledged messages at which the follower is killed.
pub(super) const FOLLOWER_KILLED: u64 = 40;
/// The percentage at which the follower is restarted.
pub(super) const FOLLOWER_RESTARTED: u64 = 60;
/// The percentage at which the leader is killed.
pub(super) const LEADER_KILLED: u64 = 75;

/// The percentages that the publisher does not exceed until the respective node has been killed.
const BEFORE_FOLLOWER_KILLED: u64 = 45;
const BEFORE_LEADER_KILLED: u64 = 90;
/// While throttled, the publisher may send `1 - e^(-t / THROTTLE_TIME_CONSTANT)` of its range after
/// time `t`.
const THROTTLE_TIME_CONSTANT: Duration = Duration::from_secs(2);

/// The state shared between the publisher and the fault injector.
#[derive(Debug)]
pub(super) struct ProgressGate {
    messages: u64,
    limit: Cell<Limit>,
    /// The number of acknowledged messages.
    acked: watch::Sender<u64>,
    /// The highest sequence that was acknowledged.
    pub(super) highest: Cell<u64>,
    /// The name of the leader that the publisher last used.
    pub(super) leader: RefCell<Option<String>>,
    /// The number of leaders that the publisher has used.
    pub(super) leaders: Cell<u64>,
    /// The time at which the leader was killed, and the value of `leaders` at that time.
    pub(super) killed: Cell<Option<(Time, u64)>>,
    /// Time from that kill to the new leader's first acknowledgement.
    pub(super) failover: Cell<Option<Duration>>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Limit {
    /// A fixed number of messages.
    Fixed(u64),
    /// Starts with `from` messages at time `since`, and approaches `to` exponentially.
    Throttled { from: u64, since: Time, to: u64 },
}

impl ProgressGate {
    pub(super) fn new(messages: u64) -> Self {
        let gate = Self {
            messages,
            limit: Cell::new(Limit::Fixed(0)),
            acked: watch::Sender::new(0),
            highest: Cell::new(0),
            leader: RefCell::new(None),
            leaders: Cell::new(0),
            killed: Cell::new(None),
            failover: Cell::new(None),
        };
        gate.limit.set(Limit::Fixed(gate.percent(BEFORE_FOLLOWER_KILLED)));
        gate
    }

    /// Returns the total number of messages.
    pub(super) const fn messages(&self) -> u64 {
        self.messages
    }

    /// Returns the given percentage of the total number of messages.
    pub(super) fn percent(&self, percent: u64) -> u64 {
        (u128::from(self.messages) * u128::from(percent) / 100) as u64
    }

    /// Returns the number of messages that may have been sent by `now`.
    pub(super) fn allowed(&self, now: Time) -> u64 {
        match self.limit.get() {
            Limit::Fixed(to) => to,
            Limit::Throttled { from, since, to } => {
                let elapsed = now.since(since).as_secs_f64() / THROTTLE_TIME_CONSTANT.as_secs_f64();
                let used = 1.0 - (-elapsed).exp();
                from + (to.saturating_sub(from) as f64 * used) as u64
            }
        }
    }

    /// Throttles the publisher until the follower has recovered.
    pub(super) fn follower_killed(&self, now: Time) {
        let from = self.allowed(now).min(self.acked().max(self.percent(FOLLOWER_KILLED)));
        self.limit.set(Limit::Throttled { from, since: now, to: self.percent(LEADER_KILLED) });
    }

    /// Lets the publisher run at full speed, past the point at which the leader is killed.
    pub(super) fn follower_recovered(&self) {
        self.limit.set(Limit::Fixed(self.percent(BEFORE_LEADER_KILLED)));
    }

    /// Starts the failover timer and removes the limit.
    pub(super) fn leader_killed(&self, now: Time) {
        self.killed.set(Some((now, self.leaders.get())));
        self.limit.set(Limit::Fixed(self.messages));
    }

    /// Returns the number of acknowledged messages.
    pub(super) fn acked(&self) -> u64 {
        *self.acked.borrow()
    }

    /// Sets the number of acknowledged messages, and wakes the waiting tasks.
    pub(super) fn set_acked(&self, acked: u64) {
        self.acked.send_replace(acked);
    }

    /// Waits, without a time limit, until this percentage of the messages is acknowledged.
    pub(super) async fn wait_for_percent(&self, percent: u64) {
        // `self` owns the sender, so the channel cannot close.
        let _ = self.acked.subscribe().wait_for(|acked| *acked >= self.percent(percent)).await;
    }

    /// Waits for the new leader's first acknowledgement, and returns the failover time.
    pub(super) async fn failed_over(&self) -> Duration {
        let mut acked = self.acked.subscribe();
        loop {
            if let Some(failover) = self.failover.get() {
                return failover;
            }
            let _ = acked.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Time {
        Time::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn each_fault_has_messages_before_and_after_it() {
        for messages in [100, 101, 5000, 200_000, u64::MAX / 2] {
            let gate = ProgressGate::new(messages);
            let first = gate.allowed(at(0));
            assert!(first >= gate.percent(FOLLOWER_KILLED) && first < messages);
            gate.set_acked(gate.percent(FOLLOWER_KILLED));
            gate.follower_killed(at(10));
            let away = gate.allowed(at(1_000));
            assert!(away >= gate.percent(FOLLOWER_RESTARTED), "{away} of {messages}");
            assert!(away <= gate.percent(LEADER_KILLED), "{away} of {messages}");
            gate.follower_recovered();
            let back = gate.allowed(at(1_001));
            assert!(back >= gate.percent(LEADER_KILLED) && back < messages);
            gate.leader_killed(at(1_002));
            assert_eq!(gate.allowed(at(1_002)), messages);
        }
    }

    #[test]
    fn while_a_follower_is_away_publishing_slows_down_and_does_not_stop() {
        let gate = ProgressGate::new(1_000_000);
        gate.set_acked(400_000);
        gate.follower_killed(at(10));
        let steps: Vec<u64> = (10..18).map(|second| gate.allowed(at(second))).collect();
        let rates: Vec<u64> = steps.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert_eq!(steps[0], 400_000);
        assert!(rates.windows(2).all(|pair| pair[0] > pair[1] && pair[1] > 0), "{rates:?}");
    }
}
