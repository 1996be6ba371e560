//! The main client: publishes as fast as acknowledgements arrive, and fills the ledger.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Duration;

use indicatif::HumanCount;
use jetwake::time::Time;
use jetwake_tokio::internals::Clock;
use tokio::time::{sleep, timeout};

use super::DemoError;
use super::ledger::Ledger;
use super::progress::{FOLLOWER_KILLED, ProgressGate};
use super::reporter::{Bar, Reporter};
use super::workload::{Messages, Outgoing};
use crate::client::publisher::{Published, Publisher};

/// Maximum unacknowledged messages. Doubling it doubles the latency and adds no throughput.
pub(super) const WINDOW: usize = 4 * 1024;
/// Maximum unacknowledged bytes.
const WINDOW_BYTES: u64 = 8 * 1024 * 1024;
/// Delay while the gate allows no further message.
const IDLE_DELAY: Duration = Duration::from_millis(5);
/// Maximum time without an acknowledgement. Longer than the publisher's own timeout.
const ACK_TIMEOUT: Duration = Duration::from_secs(60);

/// Throughput and latency before the first fault.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Baseline {
    /// The number of messages measured.
    pub(super) messages: u64,
    /// Time from sending the first of them until all were acknowledged.
    pub(super) seconds: f64,
    /// Median latency, from passing a message to the client until its acknowledgement.
    pub(super) p50_milliseconds: f64,
    /// 99th percentile of that latency.
    pub(super) p99_milliseconds: f64,
}

impl Baseline {
    /// Returns the messages acknowledged per second.
    pub(super) fn messages_per_second(&self) -> f64 {
        if self.seconds > 0.0 { self.messages as f64 / self.seconds } else { 0.0 }
    }
}

/// The task that publishes the workload.
pub(super) struct Publishing<'a> {
    pub(super) clock: Clock,
    pub(super) reporter: &'a Reporter,
    pub(super) gate: &'a ProgressGate,
    pub(super) ledger: &'a RefCell<Ledger>,
    pub(super) baseline: &'a RefCell<Option<Baseline>>,
    pub(super) publisher: Publisher,
    pub(super) messages: Messages,
}

/// The messages sent, starting at the oldest unacknowledged one.
#[derive(Debug, Default)]
struct InFlight {
    first: u64,
    sent: VecDeque<Sent>,
    bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    at: Time,
    /// Zero once it is acknowledged.
    bytes: u32,
}

impl InFlight {
    fn push(&mut self, at: Time, bytes: u32) {
        self.sent.push_back(Sent { at, bytes });
        self.bytes += u64::from(bytes);
    }

    /// Marks a message as acknowledged, and returns the time at which it was sent.
    fn take(&mut self, number: u64) -> Option<Time> {
        let index = usize::try_from(number.checked_sub(self.first)?).ok()?;
        let sent = self.sent.get_mut(index)?;
        self.bytes -= u64::from(std::mem::take(&mut sent.bytes));
        let at = sent.at;
        while let Some(Sent { bytes: 0, .. }) = self.sent.front() {
            self.sent.pop_front();
            self.first += 1;
        }
        Some(at)
    }
}

impl Publishing<'_> {
    /// Runs until every message is acknowledged.
    pub(super) async fn run(mut self, bar: Bar<'_>) -> Result<(), DemoError> {
        let measured = self.gate.percent(FOLLOWER_KILLED);
        let mut latencies = Vec::with_capacity(usize::try_from(measured).unwrap_or(0));
        let (mut flight, mut outcomes) = (InFlight::default(), Vec::new());
        let started = self.clock.now();
        loop {
            let now = self.clock.now();
            self.offer(now, &mut flight)?;
            if self.publisher.is_done() {
                if self.ledger.borrow().acked() == self.gate.messages() {
                    return Ok(());
                }
                sleep(IDLE_DELAY).await;
                continue;
            }
            self.wait(&mut outcomes).await?;
            let now = self.clock.now();
            self.record_outcomes(&outcomes, now, measured, &mut flight, &mut latencies)?;
            outcomes.clear();
            let acked = self.ledger.borrow().acked();
            if acked >= measured && self.baseline.borrow().is_none() {
                let took = now.since(started);
                let figures = baseline(acked, took, &mut latencies);
                self.reporter.line(&format!(
                    "{} acknowledged at {} messages/s, p50/p99 latency {:.1}/{:.1} ms",
                    HumanCount(acked),
                    HumanCount(figures.messages_per_second() as u64),
                    figures.p50_milliseconds,
                    figures.p99_milliseconds,
                ));
                self.baseline.replace(Some(figures));
            }
            self.update_gate(now, acked);
            bar.set(acked);
        }
    }

    /// Passes messages to the publisher while the window and the gate allow it.
    fn offer(&mut self, now: Time, flight: &mut InFlight) -> Result<(), DemoError> {
        let mut ledger = self.ledger.borrow_mut();
        let allowed = self.gate.allowed(now);
        while self.publisher.has_capacity()
            && flight.bytes < WINDOW_BYTES
            && ledger.sent_count() < allowed
        {
            let Some(Outgoing { request, hash, bytes }) = self.messages.next()? else { break };
            // The loop condition has checked the capacity.
            if self.publisher.offer(request).is_err() {
                return Err(DemoError::Input("the publisher's window is full".into()));
            }
            ledger.sent(hash);
            flight.push(now, bytes);
        }
        Ok(())
    }

    async fn wait(&mut self, outcomes: &mut Vec<Published>) -> Result<(), DemoError> {
        match timeout(ACK_TIMEOUT, self.publisher.outcomes(outcomes)).await {
            Ok(done) => done.map_err(|why| DemoError::Client { step: "publishing".into(), why }),
            Err(_) => {
                let leader = self.publisher.leader().unwrap_or("the cluster");
                Err(DemoError::Hung {
                    step: "publishing".into(),
                    patience: ACK_TIMEOUT,
                    how: format!("{leader} did not acknowledge any pending message"),
                })
            }
        }
    }

    fn record_outcomes(
        &self,
        outcomes: &[Published],
        now: Time,
        measured: u64,
        flight: &mut InFlight,
        latencies: &mut Vec<u32>,
    ) -> Result<(), DemoError> {
        let mut ledger = self.ledger.borrow_mut();
        for Published { number, outcome } in outcomes {
            let stored = outcome.as_ref().map_err(|why| DemoError::Refused {
                what: format!("message {number}"),
                why: why.clone(),
            })?;
            ledger.acknowledged(*number, stored.sequence, stored.duplicate);
            if let Some(at) = flight.take(*number)
                && *number < measured
            {
                let micros = now.since(at).as_micros();
                latencies.push(u32::try_from(micros).unwrap_or(u32::MAX));
            }
        }
        self.gate.highest.set(ledger.highest_sequence());
        Ok(())
    }

    /// Shares the progress, the current leader and the failover time with the other tasks.
    fn update_gate(&self, now: Time, acked: u64) {
        let gate = self.gate;
        // The publisher has no name for a leader that it has already lost again.
        if gate.leaders.get() != self.publisher.leaders()
            && let Some(leader) = self.publisher.leader()
        {
            gate.leaders.set(self.publisher.leaders());
            gate.leader.replace(Some(leader.to_owned()));
        }
        if let Some((killed, leaders)) = gate.killed.get()
            && gate.failover.get().is_none()
            && self.publisher.leaders() > leaders
            && self.publisher.leader().is_some()
        {
            gate.failover.set(Some(now.since(killed)));
        }
        gate.set_acked(acked);
    }
}

fn baseline(messages: u64, took: Duration, latencies: &mut [u32]) -> Baseline {
    latencies.sort_unstable();
    let at = |percent: usize| {
        let index = (latencies.len() * percent).div_ceil(100).saturating_sub(1);
        latencies.get(index).map_or(0.0, |micros| f64::from(*micros) / 1e3)
    };
    Baseline {
        messages,
        seconds: took.as_secs_f64(),
        p50_milliseconds: at(50),
        p99_milliseconds: at(99),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_those_of_the_ranks() {
        let mut latencies: Vec<u32> = (1..=200).rev().map(|n| n * 1000).collect();
        let figures = baseline(200, Duration::from_millis(500), &mut latencies);
        assert_eq!((figures.p50_milliseconds, figures.p99_milliseconds), (100.0, 198.0));
        assert!((figures.messages_per_second() - 400.0).abs() < 1e-9);
        let none = baseline(0, Duration::ZERO, &mut []);
        assert_eq!((none.p99_milliseconds, none.messages_per_second()), (0.0, 0.0));
    }

    #[test]
    fn messages_in_flight_are_taken_in_any_order() {
        let mut flight = InFlight::default();
        for n in 0..4 {
            flight.push(Time::from_nanos(n), 10);
        }
        assert_eq!(flight.take(2), Some(Time::from_nanos(2)));
        assert_eq!((flight.bytes, flight.sent.len()), (30, 4));
        assert_eq!(flight.take(0), Some(Time::from_nanos(0)));
        assert_eq!(flight.take(1), Some(Time::from_nanos(1)));
        assert_eq!((flight.bytes, flight.sent.len(), flight.first), (10, 1, 3));
        assert_eq!(flight.take(1), None);
        assert_eq!(flight.take(4), None);
    }
}
