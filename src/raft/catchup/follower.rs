//! The follower's side of a catchup: the gap in its log, and the state of its request.
//!
//! Each catchup has its own inbox, which is dropped when the catchup ends. A message sent for an
//! earlier catchup is therefore never mistaken for a response to the current one.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::fmt;

use bytes::Bytes;

use super::arrivals::Arrivals;
use crate::ids::{Index, PeerId, Term};
use crate::internal::outbox::Outbox;
use crate::limits::Timers;
use crate::raft::snapshot::Snapshots;
use crate::raft::{Context, Env, send_to};
use crate::subject::Subject;
use crate::time::{Duration, Time};
use crate::wire::AppendEntry;
use crate::wire::resend::Resend;

/// The records that a follower is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The leader from which they are requested.
    pub leader: PeerId,
    /// The time at which the gap was detected.
    pub since: Time,
    /// The follower's last record when the gap was detected.
    pub from: Index,
    /// The follower's last record now.
    pub have: Index,
    /// The last record that the leader is known to have.
    pub want: Index,
}

/// The status of a follower's log catchup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Catchup {
    /// Nothing is known to be missing.
    #[default]
    None,
    /// The request was sent, and nothing has arrived yet.
    Waiting(Gap),
    /// This member's disk lags by more than
    /// [`Limits::follower_unwritten`](crate::limits::Limits::follower_unwritten). It accepts and
    /// requests no records until half of that is written.
    OwnDisk(Gap),
    /// Records are arriving from the leader's log.
    Log(Gap),
    /// A snapshot has arrived in place of records that the leader has compacted.
    Snapshot {
        /// The remaining gap.
        gap: Gap,
        /// The last record that the snapshot covers.
        covers: Index,
    },
    /// A large snapshot is arriving in chunks, in place of records that the leader has compacted.
    Parts {
        /// The remaining gap.
        gap: Gap,
        /// The last record that the snapshot covers.
        covers: Index,
        /// Bytes received so far.
        bytes: u64,
        /// Total bytes of the snapshot.
        of: u64,
    },
    /// Nothing arrived for [`Timers::log_catchup_stall`](crate::limits::Timers::log_catchup_stall),
    /// so the request was repeated.
    Stalled {
        /// The remaining gap.
        gap: Gap,
        /// The number of consecutive stalls.
        times: u32,
    },
    /// The catchup was cancelled before the gap closed, and the log has not been shown to be
    /// complete since.
    Cancelled {
        /// The gap at the time of the cancellation.
        gap: Gap,
        /// The reason for the cancellation.
        why: Cancelled,
    },
}

/// The reason why a catchup was cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cancelled {
    /// A newer term began, so messages from the old leader no longer count.
    NewTerm(Term),
    /// The leader is gone, and this member is campaigning.
    Campaign,
    /// The member has halted.
    Halted,
}

impl Catchup {
    /// Whether a catchup is in progress.
    pub const fn is_under_way(&self) -> bool {
        !matches!(self, Self::None | Self::Cancelled { .. })
    }
}

impl fmt::Display for Catchup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("nothing is missing"),
            Self::Waiting(gap) => write!(f, "waiting for {}: {gap}", gap.leader),
            Self::OwnDisk(gap) => write!(f, "waiting for the local disk: {gap}"),
            Self::Log(gap) => write!(f, "from the log of {}: {gap}", gap.leader),
            Self::Snapshot { gap, covers } => {
                write!(f, "from a snapshot of {} that covers {covers}: {gap}", gap.leader)
            }
            Self::Parts { gap, covers, bytes, of } => {
                write!(f, "from a snapshot of {} that covers {covers}, ", gap.leader)?;
                write!(f, "{bytes} of {of} bytes: {gap}")
            }
            Self::Stalled { gap, times } => {
                write!(f, "no response from {} to {times} requests: {gap}", gap.leader)
            }
            Self::Cancelled { gap, why } => write!(f, "cancelled at {gap}: {why}"),
        }
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.have.since(self.from), self.want.since(self.from))
    }
}

impl fmt::Display for Cancelled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NewTerm(term) => write!(f, "term {term} began"),
            Self::Campaign => f.write_str("the leader is gone"),
            Self::Halted => f.write_str("the member halted"),
        }
    }
}

/// A catchup in progress.
#[derive(Debug)]
pub(crate) struct ActiveCatchup {
    /// The inbox to which the leader sends the missing records.
    pub(crate) inbox: Subject,
    pub(crate) leader: PeerId,
    pub(crate) since: Time,
    /// The last log index when the gap was detected.
    pub(crate) from: Index,
    /// The durable index last reported to the leader.
    pub(crate) seen: Index,
    /// The leader's last record according to its live entries. The catchup does not end before the
    /// log reaches it.
    pub(crate) beyond: Index,
    /// The time at which the catchup counts as stalled.
    pub(crate) until: Time,
    /// The leader's inbox for progress reports, if it expects any.
    pub(crate) reply: Option<Subject>,
    pub(crate) phase: Phase,
    /// Buffered live entries from after the gap, in order and contiguous.
    pub(crate) held: VecDeque<(AppendEntry, Bytes)>,
    pub(crate) held_bytes: u64,
    pub(crate) arrivals: Box<Arrivals>,
}

/// The phase of a catchup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// No request has been sent, because this member's disk lags.
    OwnDisk,
    /// Nothing has arrived yet, after this many stalls.
    Requested { stalls: u32 },
    /// Records are arriving.
    Log,
    /// A snapshot at this index has arrived.
    Snapshot(Index),
    /// Chunks of a snapshot at this index are arriving.
    Chunks(Index),
}

impl ActiveCatchup {
    /// Buffers a live entry until the catchup ends, if it continues the buffer and fits in `max`
    /// bytes.
    pub(crate) fn hold(&mut self, entry: AppendEntry, record: Bytes, max: u64) {
        let known = entry.previous_index.plus(u64::from(!entry.entries.is_empty()));
        self.beyond = self.beyond.max(known);
        let last = self.held.back().map(|(last, _)| last.previous_index.next());
        let continues = last.is_none_or(|last| last == entry.previous_index);
        let bytes = record.len() as u64;
        if !entry.entries.is_empty() && continues && self.held_bytes + bytes <= max {
            self.held_bytes += bytes;
            self.held.push_back((entry, record));
        }
    }

    /// The gap, when the log ends at `have`.
    pub(crate) fn gap(&self, have: Index) -> Gap {
        let Self { leader, since, from, beyond, .. } = *self;
        Gap { leader, since, from, have: have.max(from), want: beyond.max(have).max(from) }
    }

    /// The status, when the log ends at `have` and `bytes` of a snapshot have arrived.
    pub(crate) fn status(&self, have: Index, (bytes, of): (u64, u64)) -> Catchup {
        let gap = self.gap(have);
        match self.phase {
            Phase::Requested { stalls: 0 } => Catchup::Waiting(gap),
            Phase::Requested { stalls } => Catchup::Stalled { gap, times: stalls },
            Phase::OwnDisk => Catchup::OwnDisk(gap),
            Phase::Log => Catchup::Log(gap),
            Phase::Snapshot(covers) => Catchup::Snapshot { gap, covers },
            Phase::Chunks(covers) => Catchup::Parts { gap, covers, bytes, of },
        }
    }

    /// Takes the oldest buffered entry.
    pub(crate) fn release(&mut self) -> Option<(AppendEntry, Bytes)> {
        self.held.pop_front().inspect(|(_, record)| self.held_bytes -= record.len() as u64)
    }

    /// Notes a message from the leader.
    pub(crate) fn heard(&mut self, context: &Context<'_>, reply: Option<Subject>) {
        (self.until, self.reply) = (context.now + self.patience(context.timers), reply);
    }

    /// The silence that counts as a stall. A leader that polls also responds to probes, so its silence
    /// is more likely a large message on a slow link.
    fn patience(&self, timers: &Timers) -> Duration {
        timers.log_catchup_timeout(if self.arrivals.meter.is_polled() { u32::MAX } else { 0 })
    }

    /// The time of the next request for lost entries, or of the stall.
    pub(crate) fn deadline(&self) -> Time {
        self.arrivals.deadline().map_or(self.until, |at| at.min(self.until))
    }

    /// Whether the follower waits for entries on the inbox, and not for its disk or a live entry.
    fn awaits_entries(&self, last: Index) -> bool {
        let is_joined = self.held.front().is_some_and(|(entry, _)| entry.previous_index <= last);
        match self.phase {
            Phase::OwnDisk => false,
            Phase::Requested { .. } | Phase::Chunks(_) => true,
            Phase::Log | Phase::Snapshot(_) => {
                last < self.beyond && !is_joined || self.arrivals.receiver.has_gap()
            }
        }
    }

    /// Asks for lost entries, if that is due.
    pub(crate) fn ask_for_lost(&mut self, env: &mut Env<'_>) {
        if self.arrivals.deadline().is_none_or(|at| env.now < at) {
            return;
        }
        match self.awaits_entries(env.view.log.last().index) {
            true => self.arrivals.ask(env, self.leader, &self.inbox),
            false => self.arrivals.receiver.rest(),
        }
    }

    /// Handles the end of the leader's response to such a request.
    pub(crate) fn handle_resend(
        &mut self,
        env: &mut Env<'_>,
        snapshots: &Snapshots,
        message: &Resend,
    ) {
        let last = env.view.log.last().index;
        match *message {
            Resend::Marker { echo, sent } => {
                let is_idle = self.arrivals.receiver.handle_marker(env.now, echo, sent);
                if is_idle {
                    // The leader waits, so the last progress report or a chunk is lost.
                    self.seen = self.arrivals.after;
                    snapshots.repeat_request(env, self);
                }
            }
            Resend::Poll(poll) => {
                let is_first = !self.arrivals.meter.is_polled();
                self.arrivals.respond(env, self.leader, &self.inbox, poll);
                if is_first {
                    self.until = self.until.max(env.now + self.patience(env.timers));
                }
            }
            Resend::Unknown => {
                // A leader that cannot serve this follower is asked again only after the stall.
                let may_repeat =
                    last > self.arrivals.after || self.phase == Phase::Requested { stalls: 0 };
                if may_repeat && self.awaits_entries(last) {
                    self.until = env.now;
                }
            }
            _ => {}
        }
    }

    pub(crate) fn send(&self, out: &mut Outbox, payload: Bytes) {
        let Some(reply) = self.reply.clone() else { return };
        out.push(send_to(self.leader, reply, None, payload));
    }
}
