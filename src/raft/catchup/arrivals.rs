//! Puts the entries on a catchup's inbox in order, and asks the leader for the lost ones.
//!
//! A leader that sends entries again subscribes to [`subject::log_resends`] at its first request. With any other, a lost entry
//! stalls the catchup, and the follower starts a new one.

use crate::command::Command;
use crate::ids::{Index, PeerId};
use crate::internal::resend::{Capacity, Meter, Order, Part, Receiver};
use crate::raft::snapshot::is_snapshot;
use crate::raft::{Env, send_to};
use crate::subject::{self, Subject};
use crate::time::{Duration, Time};
use crate::wire::resend::{Poll, Span};
use crate::wire::{AppendEntry, SnapshotTransfer, TransferMessage};

/// Maximum early records. The default window holds fewer.
const MAX_EARLY: u64 = 1 << 16;

/// The entries that have arrived for one request.
#[derive(Debug)]
pub(crate) struct Arrivals {
    pub(crate) receiver: Receiver,
    pub(crate) meter: Meter,
    /// The request, which may be lost too.
    request: Command,
    /// The end of the log at the request.
    pub(crate) after: Index,
    /// An end marker that has overtaken records, with the last of them.
    end: Option<(Index, Part)>,
    /// Whether silence is a reason to probe. That holds once a part was missing, or at once if the
    /// transport names senders. Otherwise the leader may be a nats-server.
    probes: bool,
}

impl Arrivals {
    /// Awaits the records after this one. `round_trip` is `None` unless silence is a reason to probe.
    pub(crate) fn new(
        now: Time,
        request: Command,
        after: Index,
        round_trip: Option<Duration>,
    ) -> Self {
        let receiver = Receiver::new(now, after.next().get(), round_trip);
        let (meter, probes) = (Meter::default(), round_trip.is_some());
        Self { receiver, meter, request, after, end: None, probes }
    }

    /// The argument of [`new`](Self::new) for the next request.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.probes.then(|| self.receiver.round_trip())
    }

    /// Returns whether an entry can be handled now. Otherwise [`pop`](Self::pop) returns it later.
    pub(crate) fn admit(&mut self, env: &Env<'_>, entry: &AppendEntry, part: Part) -> bool {
        let (previous, last) = (entry.previous_index, env.view.log.last().index);
        let is_early = previous > last && !is_snapshot(entry);
        if is_snapshot(entry) {
            self.receiver.arrive(env.now, Span { first: 0, last: previous.get() });
        } else if entry.entries.is_empty() {
            self.receiver.hear(env.now);
            self.receiver.note_sent(env.now, previous.get());
            self.end = is_early.then_some((previous, part));
        } else {
            let span = Span { first: previous.next().get(), last: previous.next().get() };
            if self.receiver.arrive(env.now, span) == Order::Early && is_early {
                let bytes = env.limits.follower_held.max(env.limits.log_catchup_in_flight).get();
                self.receiver.hold(span, part, Capacity { bytes, parts: MAX_EARLY });
            }
        }
        self.probes |= self.receiver.has_gap();
        !is_early
    }

    /// Notes a message of a snapshot in chunks. Its offer stands for the records that it covers.
    pub(crate) fn note_transfer(&mut self, now: Time, transfer: &SnapshotTransfer) {
        // Only jetwake sends chunks.
        self.probes = true;
        self.receiver.hear(now);
        if let TransferMessage::Offer { .. } = transfer.body {
            self.receiver.skip_to(transfer.snapshot.index.next().get());
        }
    }

    /// Takes an early entry whose turn has come, now that the log ends at `last`.
    pub(crate) fn pop(&mut self, last: Index) -> Option<Part> {
        self.receiver.skip_to(last.next().get());
        if self.receiver.next() > last.next().get() {
            // A snapshot has yet to replace the log.
            return None;
        }
        let end = self.end.take_if(|(index, _)| *index <= last).map(|(_, part)| part);
        end.or_else(|| self.receiver.pop())
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.receiver.deadline().filter(|_| self.probes)
    }

    /// Tells the leader what has arrived.
    pub(crate) fn respond(
        &mut self,
        env: &mut Env<'_>,
        leader: PeerId,
        inbox: &Subject,
        poll: Poll,
    ) {
        // Only jetwake sends polls.
        self.probes = true;
        let delivered = self.meter.respond(env.now, env.view.me, poll);
        let subject = subject::log_resends(env.view.name, leader);
        env.out.push(send_to(leader, subject, Some(inbox.clone()), delivered));
    }

    /// Sends the requests that are due.
    pub(crate) fn ask(&mut self, env: &mut Env<'_>, leader: PeerId, inbox: &Subject) {
        self.receiver.skip_to(env.view.log.last().index.next().get());
        let requests = self.receiver.poll(env.now, env.view.me, env.limits);
        if !requests.is_empty() && self.receiver.heard().is_none() {
            env.out.push(self.request.clone());
        }
        for request in requests {
            let subject = subject::log_resends(env.view.name, leader);
            env.out.push(send_to(leader, subject, Some(inbox.clone()), request));
        }
    }
}
