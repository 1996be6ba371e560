//! A replica whose messages are not what its stream has, and what its store remembers of that.
//!
//! **While a catchup is under way** some lack, and what the snapshot deleted is gone already: no record
//! of the log can go on from there, as what comes with it was counted otherwise before. So the store
//! remembers the snapshot itself. The group may lose its file, and get the records from the beginning, or
//! an older snapshot, in its place: the replica takes nothing of either before it has all messages.
//!
//! **Afterwards** some may be too many, or not there: who was ahead does not have what is gone meanwhile.
//! What a snapshot had may be gone by the time its messages are asked for. Without those, a bound of the
//! stream would take out others than it took out elsewhere. So a server of our own kind ends a catchup
//! by its own state instead of an empty message, so that neither comes without the other; and until the
//! replica has applied as much it only adds: then it takes out what that state has not, and is the same
//! again. The state is on disk, so that a restart goes on with it: what the replica has is not thrown
//! away, as it may be all that there is. nats-server sends no such state, and is believed as its own
//! followers believe it.
//!
//! A server that fell silent in the middle may have been ahead of the one that ends the catchup, and have
//! removed what that one still has. So what the state at the end has and the replica lacks is fetched anew, and the
//! store remembers the snapshot until that is done.
//!
//! With the state comes what the messages came to that were served: by that the follower proves that it has
//! the same.
//!
//! The question is a field of the request that nats-server passes over, as is who is asked
//! ([`SyncRequest`](crate::wire::SyncRequest)); the answer is a message with an op that it does not have
//! ([`CatchupState`]), which nobody gets who did not ask.

use alloc::vec::Vec;

use bytes::{BufMut, Bytes, BytesMut};

use crate::command::StoreChange;
use crate::context::Context;
use crate::event::StoreMark;
use crate::ids::{Index, Sequence, Term};
use crate::limits::Limits;
use crate::outbox::Outbox;
use crate::stream::Stream;
use crate::stream::contents::{Applied, Contents};
use crate::stream::index::{Bits, Ranges, StreamIndex};
use crate::stream::state::{Snapshot, remove_deleted};
use crate::time::Time;
use crate::wire::{CatchupState, ConfigureStream, DeleteBlock, StreamState};

/// The first byte of a snapshot that is remembered; behind it come its term, the stream's configuration if it
/// says that, and its state. A state up to which nothing is taken out begins with the op of [`CatchupState`].
const SNAPSHOT: u8 = 0;

/// What a store remembers while its messages are not what its stream has.
#[derive(Debug)]
pub(in crate::stream) enum PersistedCatchup {
    /// It lacks messages of this snapshot.
    Snapshot(Applied, Snapshot),
    /// Nothing is taken out before this.
    OnlyAdds(CatchupState),
}

impl PersistedCatchup {
    fn decode(bytes: &Bytes, limits: &Limits) -> Option<Self> {
        let Some(([SNAPSHOT, term @ ..], _)) = bytes.split_first_chunk::<9>() else {
            return CatchupState::decode(bytes, limits).ok().map(Self::OnlyAdds);
        };
        let (entry, state) = ConfigureStream::split(&bytes.slice(9..));
        let CatchupState { applied, state, .. } = CatchupState::decode(&state, limits).ok()?;
        let term = Term::new(u64::from_le_bytes(*term));
        let snapshot = Snapshot::new(entry.as_ref(), state, limits).ok()?;
        Some(Self::Snapshot(Applied { index: applied, term, entries: 0 }, snapshot))
    }
}

/// What a store is marked by, if it can be relied on: one whose messages are not what its stream has is
/// known as long as what it remembers is.
pub(in crate::stream) fn opened(
    mark: Option<StoreMark>,
    only_adds: Option<&Bytes>,
    limits: &Limits,
) -> Option<(StoreMark, Option<PersistedCatchup>)> {
    let mark = mark?;
    if !mark.only_added {
        return Some((mark, None));
    }
    Some((mark, Some(PersistedCatchup::decode(only_adds?, limits)?)))
}

impl Contents {
    /// Whether it only adds for now.
    pub(in crate::stream) const fn only_adds(&self) -> bool {
        self.until.is_some()
    }

    /// Whether what it holds is exact, and is so on disk too.
    pub(in crate::stream) const fn is_settled(&self) -> bool {
        !self.only_adds() && self.settling.is_none()
    }

    /// The last change has made it exact.
    pub(in crate::stream) fn settle(&mut self, out: &mut Outbox) {
        self.settling = Some(self.store.sync(out));
        self.settled();
    }

    /// The store is on disk up to some change.
    pub(in crate::stream) fn settled(&mut self) {
        let store = &self.store;
        self.settling.take_if(|change| store.is_synced(*change));
    }

    /// Takes out what is gone, if the record that was applied is the one that this waited for; whether
    /// it was.
    pub(in crate::stream) fn leave_add_only_mode(
        &mut self,
        index: Index,
        removed: &mut Ranges,
    ) -> bool {
        let reached = self.until.take_if(|until| until.applied <= index);
        let Some(CatchupState { state, .. }) = reached else { return false };
        let first = self.index.first();
        if state.first > first {
            self.compact(state.first);
            removed.push_range(first, state.first.previous());
        }
        removed.append(remove_deleted(&mut self.index, &state));
        true
    }

    /// Messages of a snapshot are asked for from now on. What a server said of an earlier catchup is not
    /// remembered beside it: the end of this one tells it anew.
    pub(in crate::stream) fn persist_snapshot(
        &mut self,
        out: &mut Outbox,
        term: Term,
        configured: Option<(&ConfigureStream, &[Sequence])>,
        snapshot: &CatchupState,
    ) {
        let mut bytes = BytesMut::with_capacity(9 + snapshot.encoded_len());
        bytes.put_u8(SNAPSHOT);
        bytes.put_u64_le(term.get());
        if let Some((configured, ended_schedules)) = configured {
            configured.encode_before_state(ended_schedules.iter().copied(), u64::MAX, &mut bytes);
        }
        snapshot.encode(&mut bytes);
        self.snapshot_incomplete = true;
        self.put(out, StoreChange::OnlyAdds(bytes.freeze()), 0);
    }

    /// The change of the store that marks what it is now, and remembers until when it only adds. While messages of a
    /// snapshot lack, that is what it remembers.
    pub(in crate::stream) fn marking(&self) -> StoreChange {
        match &self.until {
            Some(until) if !self.snapshot_incomplete => StoreChange::OnlyAdds(until.to_bytes()),
            _ => StoreChange::Mark,
        }
    }

    /// The messages of the snapshot are here, or cannot be had: the store forgets it, if it did not yet.
    pub(in crate::stream) fn complete_snapshot(&mut self, out: &mut Outbox, now: Time) {
        if core::mem::take(&mut self.snapshot_incomplete) {
            self.persist_schedules_now(out, now);
            let change = self.marking();
            self.put(out, change, 0);
            self.settle(out);
        }
    }

    /// A catchup has ended that makes it what the snapshot of record `index` says, but for what is gone
    /// since; `messages` is what the snapshot counted, `until` what the server said.
    pub(in crate::stream) fn caught_up(
        &mut self,
        index: Index,
        messages: u64,
        until: Option<CatchupState>,
    ) {
        if self.index.messages() == messages {
            self.until = None;
        } else {
            let both = until.into_iter().chain(self.until.take());
            self.until =
                both.filter(|until| until.applied > index).max_by_key(|until| until.applied);
        }
    }
}

/// Where a replica has fewer messages up to `last` than another one, in runs of some neighbours.
pub(in crate::stream) fn missing_ranges(
    index: &StreamIndex,
    other: &StreamState,
    last: Sequence,
) -> Vec<(Sequence, Sequence)> {
    let last = last.min(other.last);
    let next = other.first.max(Sequence::new(1));
    let mut missing_ranges = MissingScan { index, last, next, runs: Vec::new() };
    for block in &other.deleted {
        if missing_ranges.runs.len() >= MissingScan::RUNS {
            break;
        }
        match block {
            DeleteBlock::Run { first, count } => {
                missing_ranges.look_before(first);
                missing_ranges.next = missing_ranges.next.max(first.plus(count));
            }
            DeleteBlock::Set(set) => {
                for (base, bits) in set.bits() {
                    missing_ranges.look_before(base);
                    missing_ranges.look(base, bits);
                }
            }
        }
    }
    missing_ranges.look_before(last.next());
    missing_ranges.runs
}

/// Goes through what another replica has, and compares how many messages there are.
struct MissingScan<'a> {
    index: &'a StreamIndex,
    last: Sequence,
    /// The first sequence that was not looked at.
    next: Sequence,
    runs: Vec<(Sequence, Sequence)>,
}

impl MissingScan<'_> {
    /// As many neighbours as a set of deletes has in one piece.
    const PIECE: u64 = 2048;
    /// How many runs are fetched anew: a peer may say anything. What is more is found by a comparison.
    const RUNS: usize = 1024;

    /// The other one has everything in front of this sequence.
    fn look_before(&mut self, end: Sequence) {
        while self.next < end.min(self.last.next()) && self.runs.len() < Self::RUNS {
            let last = self.next.plus(Self::PIECE - 1).min(end.previous()).min(self.last);
            let first = core::mem::replace(&mut self.next, last.next());
            if self.index.count(first, last) <= last.since(first) {
                self.runs.push((first, last));
            }
        }
    }

    /// The other one has these neighbours but for those with a bit. Their number does not tell: what is gone
    /// there may be here still.
    fn look(&mut self, base: Sequence, deleted: &Bits) {
        let last = base.plus(Self::PIECE - 1).min(self.last);
        if self.next <= last {
            let first = core::mem::replace(&mut self.next, last.next());
            if !self.index.has_all_but(deleted, first, last) {
                self.runs.push((first, last));
            }
        }
    }
}

impl Stream {
    /// Ends the catchups that have sent all. One whose follower wants the state waits while that is
    /// between two records; a batch that is not decided yet is no part of it, here as there.
    ///
    /// A replica that only adds tells what it waits for itself: it may be the only one with all messages,
    /// and nobody could lead before others have them.
    pub(in crate::stream) fn end_served(&mut self, context: &mut Context<'_>) {
        while let Some(served) = self.server.next_ending() {
            let state = match (served, &self.contents.until) {
                (None, _) => None,
                (Some(served), Some(until)) => Some(CatchupState { served, ..until.clone() }),
                (Some(_), None) if self.contents.applied.entries > 0 => return,
                (Some(served), None) => {
                    let (applied, state) = (self.contents.applied.index, self.contents.state());
                    Some(CatchupState { applied, served, state })
                }
            };
            self.server.finish(context, state.map(|state| state.to_bytes()));
        }
    }
}
