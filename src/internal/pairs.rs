//! The liveness of each peer, and an ordered, reliable channel to it for the groups that sleep.
//!
//! Two nodes are *paired* while each receives pulses that echo its own session. Invariant: while
//! they stay paired, each receives every change of the other once and in order. A node that ends a
//! pairing takes a new session, so the peer ends it too, and no old pulse counts again.
//!
//! Silence is counted in this node's ticks, so that its own stall is not held against a peer.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::ids::PeerId;
use crate::internal::contacts::{Contact, Contacts};
use crate::internal::random::Random;
use crate::internal::sorted::SortedMap;
use crate::limits::Timers;
use crate::time::{Duration, Time};
use crate::wire::control::{Pulse, SleepChange};

/// The fewest pulses that a peer must miss to count as silent.
const MIN_PULSES: u32 = 6;
/// Maximum bytes of changes in one pulse, unless a peer message must be smaller.
const PULSE_BYTES: u64 = 32 * 1024;
/// An upper limit on the bytes of a change besides its group's name, and of a pulse without changes.
const OVERHEAD: u64 = 64;
/// Maximum pulses to one peer at one tick.
const MAX_BURST: usize = 64;
/// The ticks without an acknowledgement after which changes are sent again.
const RESEND_TICKS: u32 = 3;
/// An unpaired peer, which may not know pulses, gets one at every so many ticks.
const UNPAIRED_TICKS: u32 = 4;
/// The silent ticks between checks whether a peer still shares a group.
const FORGET_TICKS: u32 = 1024;

/// This node's side of each pair.
#[derive(Debug)]
pub(crate) struct Pairs {
    /// The time between ticks. They go on without a peer, because they also time the disk.
    interval: Duration,
    /// The ticks after which a peer is silent.
    limit: u32,
    next_tick: Time,
    seed: u64,
    peers: SortedMap<PeerId, Pair>,
}

#[derive(Debug, Default)]
struct Pair {
    /// Zero until the first pulse is sent.
    session: u64,
    echo: u64,
    paired: bool,
    /// The time of the last pulse that counted; `None` if the peer may not know pulses.
    heard: Option<Time>,
    /// The ticks since `heard`, or since the pair was created.
    missed: u32,
    /// The ticks since any message from the peer.
    quiet: u32,
    /// The changes that the peer has not acknowledged, and the number of those before them.
    unacked: VecDeque<SleepChange>,
    acked: u64,
    /// The number of `unacked` that were sent, and the ticks for which they have waited.
    sent: usize,
    waited: u32,
    received: u64,
}

/// The consequences of a tick or a pulse.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) send: Vec<(PeerId, Pulse)>,
    /// The peers whose pairing began or ended. Their groups must wake.
    pub(crate) changed: Vec<PeerId>,
    /// The peers that have just fallen silent.
    pub(crate) silent: Vec<PeerId>,
    /// The peers to [`forget`](Pairs::forget) unless they share a group.
    pub(crate) absent: Vec<PeerId>,
    /// The new changes in a pulse.
    pub(crate) received: Vec<SleepChange>,
}

impl Pair {
    fn renew(&mut self, now: Time, seed: u64) {
        // The time distinguishes a node that restarts with the same seed.
        let session = Random::new(seed ^ self.session ^ now.as_nanos()).bits().max(1);
        let Self { echo, heard, missed, quiet, .. } = *self;
        *self = Self { session, echo, heard, missed, quiet, ..Self::default() };
    }

    /// The next pulse, with unsent changes of up to `bytes`.
    fn pulse(&mut self, mut bytes: u64) -> Pulse {
        let fits = |change: &&SleepChange| {
            let left = bytes.checked_sub(change.group.as_str().len() as u64 + OVERHEAD);
            left.inspect(|left| bytes = *left).is_some()
        };
        let changes: Vec<_> = self.unacked.range(self.sent..).take_while(fits).cloned().collect();
        let first = self.acked + self.sent as u64;
        self.sent += changes.len();
        Pulse { session: self.session, echo: self.echo, received: self.received, first, changes }
    }

    fn acknowledge(&mut self, received: u64) {
        let new = usize::try_from(received.saturating_sub(self.acked)).unwrap_or(usize::MAX);
        if (1..=self.unacked.len()).contains(&new) {
            self.unacked.drain(..new);
            (self.acked, self.sent, self.waited) = (received, self.sent.saturating_sub(new), 0);
            if self.unacked.is_empty() {
                self.unacked = VecDeque::new();
            }
        }
    }
}

impl Pairs {
    /// Shortens `silence`, so that a sleeping group fails no later than its timers allow.
    pub(crate) fn new(silence: Duration, timers: &Timers, seed: u64) -> Self {
        let silence = silence.min(timers.election_max).min(timers.lost_quorum);
        let interval = (silence / MIN_PULSES).min(timers.heartbeat).max(Duration::from_millis(1));
        let ticks = silence.as_nanos() / interval.as_nanos();
        let limit = u32::try_from(ticks).unwrap_or(u32::MAX).max(MIN_PULSES);
        Self { interval, limit, next_tick: Time::ZERO, seed, peers: SortedMap::new() }
    }

    /// The least time without a message after which a peer counts as silent.
    pub(crate) fn silence(&self) -> Duration {
        self.interval * self.limit
    }

    /// Watches the members of a group.
    pub(crate) fn watch(&mut self, peers: &[PeerId]) {
        for peer in peers {
            self.peers.entry(*peer).or_default();
        }
    }

    pub(crate) const fn interval(&self) -> Duration {
        self.interval
    }

    pub(crate) fn watched(&self) -> impl Iterator<Item = PeerId> {
        self.peers.keys().copied()
    }

    pub(crate) fn is_watched(&self, peer: PeerId) -> bool {
        self.peers.contains_key(&peer)
    }

    /// Whether no message of a watched peer has arrived for [`silence`](Self::silence).
    pub(crate) fn is_quiet(&self, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|pair| pair.quiet > self.limit)
    }

    pub(crate) fn forget(&mut self, peer: PeerId) {
        self.peers.remove(&peer);
    }

    pub(crate) fn deadline(&self) -> Time {
        self.next_tick
    }

    /// Copies the state of the pairs, for a shard.
    pub(crate) fn contacts(&self) -> Contacts {
        let mut contacts = Contacts { silence: self.silence(), ..Contacts::default() };
        for (peer, &Pair { paired, heard, quiet, .. }) in &self.peers {
            let is_down = !paired && heard.is_some() && quiet >= self.limit;
            contacts.peers.insert(*peer, Contact { is_paired: paired, is_down, heard });
        }
        contacts
    }

    /// Takes any message as a sign of life, because a flood may displace pulses.
    pub(crate) fn note_message(&mut self, from: PeerId) {
        if let Some(pair) = self.peers.get_mut(&from) {
            pair.quiet = 0;
        }
    }

    /// A pulse between the ticks, so that neither the pairing nor the lease has to wait for one.
    pub(crate) fn greeting(&mut self, now: Time, to: PeerId) -> Option<Pulse> {
        let pair = self.peers.get_mut(&to)?;
        if pair.session == 0 {
            pair.renew(now, self.seed);
        }
        Some(pair.pulse(0))
    }

    /// Queues a change for the next tick, if the peer is paired.
    pub(crate) fn announce(&mut self, to: PeerId, change: SleepChange) {
        if let Some(pair) = self.peers.get_mut(&to).filter(|pair| pair.paired) {
            pair.unacked.push_back(change);
        }
    }

    /// Counts silence and sends pulses, if a tick is due. A pairing with more than `max_unacked`
    /// changes ends.
    pub(crate) fn tick(&mut self, now: Time, max_message: u64, max_unacked: usize) -> Outcome {
        let mut outcome = Outcome::default();
        if now < self.next_tick {
            return outcome;
        }
        self.next_tick = now + self.interval;
        let bytes = PULSE_BYTES.min(max_message.saturating_sub(OVERHEAD));
        for (&peer, pair) in &mut self.peers {
            let is_due = pair.missed % UNPAIRED_TICKS == 0;
            (pair.missed, pair.quiet) = (pair.missed.wrapping_add(1), pair.quiet.saturating_add(1));
            // The first tick can follow a pulse at once.
            let ends =
                pair.paired && (pair.missed > self.limit || pair.unacked.len() > max_unacked);
            if ends || pair.session == 0 {
                pair.renew(now, self.seed);
            }
            outcome.changed.extend(ends.then_some(peer));
            outcome
                .silent
                .extend(pair.heard.filter(|_| pair.quiet - 1 == self.limit).map(|_| peer));
            let is_absent = !pair.paired && pair.missed % FORGET_TICKS == 0;
            outcome.absent.extend(is_absent.then_some(peer));
            pair.waited = if pair.sent > 0 { pair.waited + 1 } else { 0 };
            if pair.waited >= RESEND_TICKS {
                (pair.sent, pair.waited) = (0, 0);
            }
            for _ in 0..if pair.paired || ends || is_due { MAX_BURST } else { 0 } {
                let pulse = pair.pulse(bytes);
                let is_last = pulse.changes.is_empty() || pair.sent == pair.unacked.len();
                outcome.send.push((peer, pulse));
                if is_last {
                    break;
                }
            }
        }
        outcome
    }

    /// Handles a pulse. It has no effect unless its sender is watched.
    pub(crate) fn receive(&mut self, now: Time, from: PeerId, pulse: Pulse) -> Outcome {
        let mut outcome = Outcome::default();
        let Some(pair) = self.peers.get_mut(&from).filter(|it| it.session != 0) else {
            return outcome;
        };
        pair.quiet = 0;
        let (is_current, is_new) = (pulse.echo == pair.session, pulse.session != pair.echo);
        let was_paired = pair.paired;
        if was_paired && !is_current {
            return outcome;
        }
        pair.echo = pulse.session;
        if was_paired && is_new {
            pair.renew(now, self.seed);
        } else if is_current {
            (pair.paired, pair.heard, pair.missed) = (true, Some(now), 0);
            pair.acknowledge(pulse.received);
            if let Some(known) = pair.received.checked_sub(pulse.first) {
                let known = usize::try_from(known).unwrap_or(usize::MAX);
                outcome.received.extend(pulse.changes.into_iter().skip(known));
                pair.received += outcome.received.len() as u64;
            }
        }
        outcome.changed.extend((pair.paired != was_paired).then_some(from));
        if is_new || pair.paired != was_paired {
            outcome.send.push((from, pair.pulse(0)));
        }
        outcome
    }
}
