//! The leader's side of a catchup: sends a lagging follower records from the log, preceded by the
//! snapshot if the log does not reach back far enough.
//!
//! Each session has its own window and never blocks the others. The window starts small and doubles
//! with each progress report, up to `Limits::log_catchup_in_flight`, so little is wasted on a
//! follower that keeps restarting its catchup. It is larger if the measured [`Window`] is.
//! A [`Pacer`] sends the window to a jetwake follower at the link's rate.
//! nats-server sends no progress reports, but requests
//! a new catchup after the last record it received, so the window outlives its session. Every entry
//! carries the leader's term, so that followers ignore a deposed leader's session.

use alloc::boxed::Box;
use alloc::format;

use bytes::Bytes;

use super::chunks::OutgoingTransfer;
use crate::ids::{ByteCount, Index, LoadId, PeerId, Term};
use crate::internal::resend::{Pacer, Part, Unacked};
use crate::limits::Limits;
use crate::raft::leader::append_entry_of;
use crate::raft::progress::Progress;
use crate::raft::snapshot::{Body, Effect, InlineSnapshot, Snapshots};
use crate::raft::window::Window;
use crate::raft::{Env, Load, Loads, Position, View, send_to};
use crate::subject::{self, Subject};
use crate::time::Time;
use crate::wire::ConfigureStream;
use crate::wire::resend::{Delivery, Echo, Resend, Span};
use crate::wire::{AppendEntry, AppendEntryBuilder, Elections, EntryKind, SnapshotRequest};

/// The window, in bytes, for a follower that has not reported progress yet.
const FIRST_WINDOW: u64 = 32 << 10;
/// The snapshots with a list of elections that a follower gets while its release is unknown.
const OFFERS_OF_ELECTIONS: u8 = 3;

/// The catchup of one follower.
#[derive(Debug)]
pub(crate) struct CatchupSession {
    pub(super) inbox: Subject,
    /// The follower's last record at its request.
    from: Index,
    next: Index,
    /// The last log index at the time of the follower's request.
    end: Index,
    /// The snapshot that the follower fetches in chunks before it receives records.
    pub(super) transfer: Option<OutgoingTransfer>,
    /// The records that were sent, and are not yet durable on the follower.
    sent: Window,
    unacked: Unacked,
    /// The messages that wait for the link; `None` if the follower may be a nats-server.
    pacer: Option<Pacer>,
    /// Maximum bytes in flight. Once the window is at its maximum, a few records may be in flight
    /// regardless of their size.
    window: u64,
    loading: Option<LoadId>,
    /// Whether the end marker has been sent.
    end_sent: bool,
    /// The time at which the session expires, unless it is waiting for the leader's disk.
    until: Time,
}

impl CatchupSession {
    /// Extends the session after contact with the follower, or after a read for it has completed.
    pub(crate) fn extend_deadline(&mut self, env: &Env<'_>) {
        self.until = session_deadline(env);
    }

    /// Whether the follower has been silent for too long. Never true while the leader's disk is
    /// reading for it.
    pub(crate) fn is_expired(&self, now: Time) -> bool {
        now >= self.until && !self.is_reading()
    }

    /// The bytes that wait for the link.
    pub(super) fn queued(&self) -> u64 {
        self.pacer.as_ref().map_or(0, Pacer::queued)
    }

    /// The time at which the link has room for the next message.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.pacer.as_ref()?.deadline()
    }

    fn is_reading(&self) -> bool {
        self.loading.is_some() || self.transfer.as_ref().is_some_and(|it| it.reading > 0)
    }

    /// Whether one more record may be sent. A lagging follower must not receive records more slowly
    /// than an up-to-date one, which has several live entries in flight.
    fn has_capacity(&self, env: &Env<'_>) -> bool {
        let grown = self.window >= env.limits.log_catchup_in_flight.get();
        self.room(env) > 0
            || grown && env.allowed.are_few(self.sent.records(), self.in_flight(), env.limits)
    }

    /// The bytes that the window has left.
    fn room(&self, Env { limits, .. }: &Env<'_>) -> u64 {
        let measured = self.sent.size();
        let doubled = self.window.min(limits.log_catchup_in_flight.get());
        doubled.max(measured.min(limits.follower_unwritten.get())).saturating_sub(self.in_flight())
    }

    pub(crate) const fn in_flight(&self) -> u64 {
        self.sent.in_flight()
    }

    /// Whether an ack of a live entry reaches the end of the log at the time of the request, and is
    /// after every record sent. The follower has then caught up and no longer listens on its inbox.
    pub(crate) fn is_overtaken_by(&self, index: Index) -> bool {
        self.loading.is_none() && self.end <= index && self.next <= index
    }

    /// Ends the wait for a load. Returns `None` if the load belongs to an earlier session.
    fn loaded(&mut self, env: &Env<'_>, load: LoadId) -> Option<()> {
        self.loading.take_if(|it| *it == load).map(|_| self.extend_deadline(env))
    }
}

/// Serves one follower's catchup. Its only effect on the member is a halt for corrupt data.
pub(crate) struct CatchupSender<'a, 'e> {
    pub(crate) env: &'a mut Env<'e>,
    pub(crate) snapshots: &'a Snapshots,
    pub(crate) loads: &'a mut Loads,
    pub(crate) peer: PeerId,
    pub(crate) progress: &'a mut Progress,
}

impl CatchupSender<'_, '_> {
    /// Starts a session, unless the request is a copy of the current one's.
    pub(crate) fn handle_request(&mut self, index: Index, inbox: Subject) -> Option<Effect> {
        let is_copy =
            self.progress.session.as_ref().is_some_and(|it| it.inbox == inbox && it.from == index);
        if is_copy { None } else { self.start(index, inbox) }
    }

    /// Responds to a request for lost entries.
    pub(crate) fn resend(
        &mut self,
        inbox: Subject,
        echo: Echo,
        missing: &[Span],
        has_heard: bool,
    ) -> Option<Effect> {
        let Some(session) = self.progress.session.as_mut().filter(|own| own.inbox == inbox) else {
            self.env.out.push(send_to(self.peer, inbox, None, Resend::Unknown.to_bytes()));
            return None;
        };
        // A marker would overtake the data that is being read.
        if !missing.is_empty() || !session.is_reading() {
            let pacer = session.pacer.get_or_insert_default();
            pacer.note_request(has_heard);
            session.unacked.respond_through(pacer, echo, missing);
        }
        None
    }

    /// Handles the response to a poll.
    pub(crate) fn delivered(&mut self, inbox: &Subject, delivery: Delivery) -> Option<Effect> {
        let session = self.progress.session.as_mut().filter(|own| own.inbox == *inbox)?;
        session.extend_deadline(self.env);
        session.pacer.as_mut()?.confirm(self.env.now, delivery);
        self.send_catchup()
    }

    /// Sends the waiting messages that the link has room for.
    pub(crate) fn flush(&mut self) {
        let session = self.progress.session.as_deref_mut();
        let Some(CatchupSession { pacer: Some(pacer), inbox, .. }) = session else { return };
        while let Some(Part { reply, payload }) = pacer.pop(self.env.now) {
            self.env.out.push(send_to(self.peer, inbox.clone(), reply, payload));
        }
    }

    /// Starts a session for a follower whose log ends at `index`, sending to `inbox`.
    pub(crate) fn start(&mut self, index: Index, inbox: Subject) -> Option<Effect> {
        if self.reuse_pending_load(index, &inbox) {
            return None;
        }
        let mut next = index.next();
        let (mut loading, mut transfer, mut opening) = (None, None, None);
        if next < self.env.view.log.first() {
            // If a snapshot is being written, that is the one that a load would read.
            let snapshot = self.snapshots.newest()?;
            next = snapshot.position.index.next();
            self.progress.snapshots_sent = self.progress.snapshots_sent.saturating_add(1);
            match &snapshot.body {
                Body::InMemory(data)
                    if subject::takes_parts(&inbox)
                        && self.ids_exceed_message(data, &snapshot.peer_state) =>
                {
                    let snapshot = snapshot.inline()?;
                    transfer = OutgoingTransfer::from_memory(&snapshot, self.env.view.name, index);
                    opening = Some(self.offer(transfer.as_ref()?.snapshot));
                }
                Body::InMemory(_) => opening = Some(self.encode(&snapshot.inline()?)),
                Body::OnDisk(_) if subject::takes_parts(&inbox) => {
                    let snapshot = self.snapshots.newest_on_disk()?;
                    opening = Some(self.offer(snapshot));
                    transfer =
                        Some(OutgoingTransfer { snapshot, from: index, reading: 0, file: None });
                }
                Body::OnDisk(stored) if stored.length > self.env.max_inline_data() => {
                    self.report_too_large(snapshot.position.index);
                    return None;
                }
                Body::OnDisk(stored) => {
                    let purpose = Load::CatchupSnapshot(self.peer);
                    loading = Some(self.loads.chunk(self.env, 0, stored.length, purpose));
                }
            }
        }
        if next > index.next() {
            self.progress.snapshot = next.previous();
        }
        let window = window_after(index, self.progress.last_session, self.env.limits);
        self.progress.session = Some(Box::new(CatchupSession {
            pacer: self.progress.is_jetwake.then(Pacer::default),
            inbox,
            from: index,
            next,
            end: self.env.view.log.last().index,
            transfer,
            sent: Window::default(),
            unacked: Unacked::default(),
            window,
            loading,
            end_sent: false,
            until: session_deadline(self.env),
        }));
        if let Some(payload) = opening {
            self.send_part(next.previous(), payload);
        }
        self.send_catchup()
    }

    /// If the data that a follower requests again is already being loaded, redirects the session to
    /// the new inbox and returns true.
    fn reuse_pending_load(&mut self, index: Index, inbox: &Subject) -> bool {
        let (first, end) = (self.env.view.log.first(), self.env.view.log.last().index);
        let Some(session) = self.progress.session.as_mut() else { return false };
        let reads = match session.loading.and_then(|load| self.loads.get(load)) {
            Some(Load::CatchupSnapshot(_)) => index.next() < first,
            Some(_) => index.next() == session.next && session.next >= first,
            None => false,
        };
        if reads {
            (session.inbox, session.end) = (inbox.clone(), end);
            session.sent = Window::default();
            session.from = index;
            session.unacked = Unacked::default();
            session.pacer = self.progress.is_jetwake.then(Pacer::default);
            session.extend_deadline(self.env);
        }
        reads
    }

    /// Sends a message to which the follower responds with its progress.
    pub(super) fn send(&mut self, payload: Bytes) {
        let Some(session) = self.progress.session.as_mut() else { return };
        let reply = Some(self.env.view.subjects.catchup_progress.clone());
        match &mut session.pacer {
            Some(pacer) => pacer.push(Part { reply, payload }),
            None => self.env.out.push(send_to(self.peer, session.inbox.clone(), reply, payload)),
        }
    }

    /// Sends the record or snapshot that ends at `last`, and keeps it until the follower has that.
    fn send_part(&mut self, last: Index, payload: Bytes) {
        let Some(session) = self.progress.session.as_mut() else { return };
        let reply = Some(self.env.view.subjects.catchup_progress.clone());
        session.unacked.keep(last.get(), Part { reply, payload: payload.clone() });
        self.send(payload);
    }

    /// Whether a stream's snapshot needs more than one message.
    fn ids_exceed_message(&self, data: &Bytes, peer_state: &Bytes) -> bool {
        self.snapshots.form.has_ids()
            && (data.len() + peer_state.len()) as u64 > self.env.max_inline_data()
    }

    /// Whether the follower can read a list of elections, and further schedules. No pulse tells a learner's release,
    /// and without the list it could not prove its history. Release 0.4.0 drops a snapshot with one, and asks again.
    fn is_upgraded(&self) -> bool {
        let Progress { is_jetwake, snapshots_sent, .. } = *self.progress;
        let is_upgraded = self.env.fitness.is_upgraded(self.peer);
        is_upgraded.unwrap_or(is_jetwake && snapshots_sent <= OFFERS_OF_ELECTIONS)
    }

    /// Encodes a snapshot as one message, as nats-server does. That cannot read message ids. A follower
    /// of release 0.4.0 can, but takes no chunks of a stream's snapshot.
    fn encode(&self, InlineSnapshot { position, peer_state, data }: &InlineSnapshot) -> Bytes {
        let View { me, term, log, .. } = *self.env.view;
        let lacks_ids = self.snapshots.form.has_ids() && !self.env.view.has_only_jetwake_members
            || self.ids_exceed_message(data, peer_state);
        let data = if lacks_ids { &ConfigureStream::without_message_ids(data) } else { data };
        let is_upgraded = self.is_upgraded();
        let lacks_schedules = self.snapshots.form.has_ids()
            && (!is_upgraded || self.ids_exceed_message(data, peer_state));
        let data =
            if lacks_schedules { &ConfigureStream::without_further_schedules(data) } else { data };
        let peer_state = if is_upgraded { peer_state } else { Elections::split(peer_state).0 };
        let entries = [(EntryKind::Snapshot, &data[..]), (EntryKind::PeerState, peer_state)];
        let builder = append_entry_of(&entries);
        builder.finish(me, term, log.commit(), position.term, position.index, Term::ZERO)
    }

    /// Handles a request for a newer snapshot from a follower whose state machine is paused and
    /// that wants to compact its log. Sends the newest snapshot if it covers more. No catchup
    /// starts, and a response is optional.
    ///
    /// Only nats-server sends this request, and only in groups with small snapshots.
    pub(crate) fn send_newer(&mut self, request: &SnapshotRequest, to: Subject) -> Option<Effect> {
        let snapshot = self.snapshots.newest()?.inline()?;
        if request.term == self.env.view.term && snapshot.position.index > request.index {
            self.env.out.push(send_to(self.peer, to, None, self.encode(&snapshot)));
        }
        None
    }

    /// Sends a snapshot that was loaded for a follower.
    pub(crate) fn snapshot_loaded(&mut self, load: LoadId, file: &Bytes) -> Option<Effect> {
        let session = self.progress.session.as_mut()?;
        session.loaded(self.env, load)?;
        let covered = session.next.previous();
        match InlineSnapshot::decode(file, self.env.view.name) {
            Ok(snapshot) => self.send_part(covered, self.encode(&snapshot)),
            Err(error) => return Some(Effect::corrupt(self.env.view.log.base().index, error)),
        }
        self.send_catchup()
    }

    /// Sends records that were loaded for the follower.
    pub(crate) fn records_loaded(&mut self, load: LoadId, records: &[Bytes]) -> Option<Effect> {
        self.progress.session.as_mut()?.loaded(self.env, load)?;
        let halt = records.iter().find_map(|record| self.send_record(record));
        halt.or_else(|| self.send_catchup())
    }

    /// Sends as much as the window allows, from the cache or from disk.
    fn send_catchup(&mut self) -> Option<Effect> {
        let (first, last) = (self.env.view.log.first(), self.env.view.log.last().index);
        loop {
            let session = self.progress.session.as_mut()?;
            if session.loading.is_some() || session.transfer.is_some() {
                return None;
            }
            if session.next < first {
                // The log was compacted in the meantime: the next record is only in the snapshot.
                let (inbox, index) = (session.inbox.clone(), session.next.previous());
                return self.start(index, inbox);
            }
            if !session.has_capacity(self.env) || session.next > last {
                break;
            }
            let Some(record) = self.env.view.log.record(session.next).cloned() else {
                let max = ByteCount::new(self.env.limits.load.get().min(session.room(self.env)));
                let load = self.env.out.load(self.env.view.group, session.next, last, max);
                session.loading = Some(self.loads.insert(load, Load::Catchup(self.peer)));
                return None;
            };
            if let Some(halt) = self.send_record(&record) {
                return Some(halt);
            }
        }
        self.send_end_marker();
        self.flush();
        self.progress.session.take_if(|session| {
            let has_sent_all = session.pacer.as_ref().is_none_or(Pacer::is_empty);
            session.next > last && session.sent.records() == 0 && has_sent_all
        });
        None
    }

    /// Sends the end marker once: an empty append entry after the last record, which gives the end
    /// of the log at a time after the follower's request. A follower that lost acknowledged records
    /// has recovered them all when it reaches that point.
    fn send_end_marker(&mut self) {
        let last = self.env.view.log.last();
        let Some(session) = self.progress.session.as_mut() else { return };
        if session.next <= last.index || session.end_sent {
            return;
        }
        session.end_sent = true;
        let end = AppendEntryBuilder::new();
        let (term, commit) = (self.env.view.term, self.env.view.log.commit());
        self.send(end.finish(self.env.view.me, term, commit, last.term, last.index, term));
    }

    fn send_record(&mut self, record: &Bytes) -> Option<Effect> {
        let payload = match AppendEntry::decode(record) {
            Ok(mut entry) => {
                (entry.leader_term, entry.has_leader_term) = (self.env.view.term, true);
                entry.to_bytes()
            }
            Err(error) => {
                return Some(Effect::Halt(format!("a log record for {}: {error}", self.peer)));
            }
        };
        let session = self.progress.session.as_mut()?;
        let bytes = payload.len() as u64;
        self.progress.last_session = (session.next, session.window);
        session.sent.send(self.env.now, session.next, bytes);
        let index = session.next;
        session.next = index.next();
        self.send_part(index, payload);
        None
    }

    /// Handles a follower's report that its records are durable up to `last`.
    pub(crate) fn progressed(&mut self, last: Position) -> Option<Effect> {
        let (index, matches_log) = (last.index, self.env.view.log.contains(last));
        let session = self.progress.session.as_mut()?;
        session.extend_deadline(self.env);
        if matches_log && session.loading.is_none() && session.transfer.is_none() {
            // The follower's buffered live entries may have extended its log past the records sent.
            session.next = session.next.max(index.next());
        }
        session.transfer.take_if(|transfer| index >= transfer.snapshot.index);
        session.unacked.release(index.get());
        session.pacer.iter_mut().for_each(Pacer::note_ack);
        if session.sent.acknowledge(self.env.now, index) {
            let max = self.env.limits.log_catchup_in_flight.get();
            let of_link = session.pacer.as_ref().and_then(Pacer::window).unwrap_or(0);
            session.window = session.window.saturating_mul(2).max(of_link).min(max);
        }
        self.send_catchup()
    }
}

/// The window of a new session that starts after `index`: twice the previous window if every record
/// sent then has arrived, otherwise half.
fn window_after(index: Index, (last, window): (Index, u64), limits: &Limits) -> u64 {
    let window = if index >= last { window.saturating_mul(2) } else { window / 2 };
    window.max(FIRST_WINDOW).min(limits.log_catchup_in_flight.get())
}

/// The time at which a silent follower's session expires: no earlier than the follower would repeat
/// its request.
fn session_deadline(env: &Env<'_>) -> Time {
    env.now + env.timers.log_catchup_timeout(u32::MAX)
}
