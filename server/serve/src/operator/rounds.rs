//! Decides when a server compares its accounts with those of the others.
//!
//! In a *round*, it publishes its summary, and each server responds with what that shows it to lack. A round
//! begins at the resolver's interval, after a route or leaf connection has opened, and for a login to an unknown account.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jetwake_auth::internals::PublicKey;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use crate::config::operator::FullResolver;

/// The least time between the starts of two rounds, so that forged logins cause little traffic.
const MIN_PAUSE: Duration = Duration::from_millis(50);
/// Maximum rounds at once.
const MAX_OPEN: usize = 2;
/// The times that a round is repeated if a server has not responded. A new route may lack its subscription.
const REPEATS: u32 = 3;

/// The requests for rounds, and their progress.
#[derive(Default)]
pub(crate) struct Rounds {
    /// Signals that a login wants a round.
    wanted: Notify,
    /// The accounts that logins wait for, each with their number.
    awaited: Mutex<BTreeMap<PublicKey, usize>>,
    /// Signals that a route or leaf connection has opened.
    routed: Notify,
    /// The number of the last round that has begun, and of the last that has ended.
    begun: AtomicU64,
    ended: watch::Sender<u64>,
}

impl Rounds {
    pub(crate) fn note_route(&self) {
        self.routed.notify_one();
    }

    fn awaited(&self) -> MutexGuard<'_, BTreeMap<PublicKey, usize>> {
        self.awaited.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn awaited_accounts(&self) -> Vec<PublicKey> {
        self.awaited().keys().copied().collect()
    }

    /// Has an account taken before the others, for as long as the result lives.
    pub(super) fn prefer(&self, key: PublicKey) -> Preference<'_> {
        *self.awaited().entry(key).or_default() += 1;
        Preference { rounds: self, key }
    }

    /// Asks for a round, and waits for its end.
    pub(super) async fn await_next(&self) {
        let next = self.begun.load(Ordering::SeqCst) + 1;
        self.wanted.notify_one();
        drop(self.ended.subscribe().wait_for(|ended| *ended >= next).await);
    }

    fn end(&self, number: u64) {
        self.ended.send_modify(|ended| *ended = number.max(*ended));
    }
}

pub(super) struct Preference<'a> {
    rounds: &'a Rounds,
    key: PublicKey,
}

impl Drop for Preference<'_> {
    fn drop(&mut self) {
        if let Entry::Occupied(mut logins) = self.rounds.awaited().entry(self.key) {
            *logins.get_mut() -= 1;
            if *logins.get() == 0 {
                logins.remove();
            }
        }
    }
}

struct Round {
    number: u64,
    /// The servers that have yet to end their responses.
    missing: usize,
    deadline: Instant,
}

/// The resolver's side of the rounds.
pub(super) struct Schedule<'a> {
    rounds: &'a Rounds,
    open: VecDeque<Round>,
    last: Instant,
    /// The time of a round that is due before the interval.
    early: Option<Instant>,
    repeats: u32,
}

impl<'a> Schedule<'a> {
    pub(super) fn new(rounds: &'a Rounds) -> Self {
        let now = Instant::now();
        Self { rounds, open: VecDeque::new(), last: now, early: Some(now), repeats: REPEATS }
    }

    fn begin_by(&mut self, time: Instant) {
        self.early = Some(self.early.map_or(time, |early| early.min(time)));
    }

    /// Waits until a round should begin. Cancel safe.
    pub(super) async fn due(&mut self, full: &FullResolver) {
        loop {
            let start = self
                .early
                .map_or(self.last + full.interval, |early| early.max(self.last + MIN_PAUSE));
            let deadline = self.open.front().map(|round| round.deadline);
            tokio::select! {
                () = sleep_until(start), if self.open.len() < MAX_OPEN => return,
                () = sleep_until(deadline.unwrap_or(start)), if deadline.is_some() => self.give_up(),
                () = self.rounds.wanted.notified() => self.begin_by(Instant::now()),
                () = self.rounds.routed.notified() => {
                    self.repeats = REPEATS;
                    self.begin_by(Instant::now() + MIN_PAUSE);
                }
            }
        }
    }

    fn give_up(&mut self) {
        if let Some(round) = self.open.pop_front() {
            self.rounds.end(round.number);
        }
        if let Some(repeats) = self.repeats.checked_sub(1) {
            self.repeats = repeats;
            self.begin_by(Instant::now());
        }
    }

    /// Takes the number of a new round.
    pub(super) fn next_number(&self) -> u64 {
        self.rounds.begun.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Begins that round, in which so many servers respond.
    pub(super) fn begin(&mut self, servers: usize, timeout: Duration) {
        let number = self.rounds.begun.load(Ordering::SeqCst);
        (self.last, self.early) = (Instant::now(), None);
        self.open.push_back(Round { number, missing: servers, deadline: self.last + timeout });
    }

    /// Notes that a server has ended its responses in a round.
    pub(super) fn note_end(&mut self, number: u64) {
        let Some(position) = self.open.iter().position(|round| round.number == number) else {
            return;
        };
        let missing = &mut self.open[position].missing;
        *missing = missing.saturating_sub(1);
        if *missing == 0 {
            self.open.remove(position);
            self.rounds.end(number);
        }
    }
}
