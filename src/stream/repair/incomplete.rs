//! The states in which a replica's messages differ from the stream's, and how they are persisted.
//!
//! **During a catchup**, some messages are missing and the snapshot's deletes are already applied.
//! No log record can be applied to that state, because its effect depends on the counts before it.
//! So the store persists the snapshot itself. The group may lose its snapshot file and receive the
//! log from the start, or an older snapshot. The replica applies neither until it has all messages.
//!
//! **After a catchup**, the replica may have too many messages or too few, because a server that is
//! ahead no longer has those deleted since the snapshot. Without them, the stream's limits would
//! evict different messages than on other replicas. So a jetwake node ends a catchup with its own
//! state instead of an empty message, and neither can arrive without the other. Until the replica
//! has applied as much as that state, it is in *add-only mode* and removes nothing. It then removes
//! whatever the state does not have, and is *exact* again. The state is persisted so that a restart
//! continues with it: the replica's messages are never discarded, since they may be the only copy.
//! nats-server sends no such state, and is trusted as its own followers trust it.
//!
//! A server that stalled midway may have been ahead of the one that ends the catchup, and have
//! removed messages that the latter still has. So messages that the final state has and the replica
//! is missing are fetched again, and the store keeps the snapshot until that is done.
//!
//! The state includes a digest of the served messages, against which the follower verifies its own.
//!
//! The state is requested, and the server named, in fields of
//! [`SyncRequest`](crate::wire::SyncRequest) that nats-server ignores. The response,
//! [`CatchupState`], has an op that nats-server does not know, and is sent only on request.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::{BufMut, Bytes, BytesMut};

use crate::canary::inject_bug;
use crate::command::StoreChange;
use crate::event::{Opened, StoreMark};
use crate::ids::{Index, Sequence, Term};
use crate::internal::context::Context;
use crate::internal::outbox::Outbox;
use crate::internal::work::Exhausted;
use crate::limits::Limits;
use crate::stream::contents::{Applied, Contents};
use crate::stream::index::{Bits, Ranges, StreamIndex};
use crate::stream::reconfigure::longest_json;
use crate::stream::removal::Deletions;
use crate::stream::state::Snapshot;
use crate::time::Time;
use crate::wire::{CatchupState, ConfigureStream, DeleteBlock, ScheduleState, StreamState};

/// The first byte of a persisted snapshot. Its term, the stream's configuration (if any) and its
/// state follow. A persisted add-only state starts with the op of [`CatchupState`] instead.
const SNAPSHOT: u8 = 0;

/// A snapshot to catch up to, and the last record that it covers.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) index: Index,
    pub(crate) term: Term,
    pub(crate) snapshot: Snapshot,
}

impl Target {
    pub(in crate::stream) const fn position(&self) -> Applied {
        Applied { index: self.index, term: self.term, entries: 0 }
    }

    /// Whether a replica must catch up to it. One that restarted during the final repair has
    /// already applied the snapshot's index.
    pub(crate) fn is_needed(&self, contents: &Contents) -> bool {
        let applied = contents.applied.index;
        self.index > applied || self.index == applied && contents.snapshot_incomplete
    }
}

/// A stream's counters after a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Counters {
    pub(crate) index: Index,
    pub(crate) messages: u64,
    pub(crate) last: Sequence,
}

impl Counters {
    pub(crate) const fn of(index: Index, state: &StreamState) -> Self {
        Self { index, messages: state.messages, last: state.last }
    }

    /// Whether a stream with the `later` counters may have passed through these.
    pub(crate) fn may_precede(self, later: Self) -> bool {
        self == later || self.index < later.index && self.last <= later.last
    }
}

/// The state that a store persists while its messages differ from the stream's.
#[derive(Debug)]
pub(in crate::stream) enum PersistedCatchup {
    /// Messages of this snapshot are missing.
    Snapshot(Target),
    /// The replica is in add-only mode until it reaches this state.
    OnlyAdds(CatchupState),
}

impl PersistedCatchup {
    fn decode(bytes: &Bytes, limits: &Limits) -> Option<Self> {
        let Some(([SNAPSHOT, term @ ..], _)) = bytes.split_first_chunk::<9>() else {
            return CatchupState::decode(bytes, limits).ok().map(Self::OnlyAdds);
        };
        let data = bytes.slice(9..);
        let (_, state) = ConfigureStream::split(&data);
        let CatchupState { applied, state, .. } = CatchupState::decode(&state, limits).ok()?;
        let term = Term::new(u64::from_le_bytes(*term));
        let snapshot = Snapshot::new(&data, state, limits).ok()?;
        Some(Self::Snapshot(Target { index: applied, term, snapshot }))
    }
}

/// A store's mark and persisted catchup state, or `None` if the store cannot be trusted. A store
/// that is marked as inexact is trusted only if its catchup state can be decoded.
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

/// The index of the snapshot to which a store is catching up, or zero.
pub(crate) fn stored_target(disk: &Opened, limits: &Limits) -> Index {
    match opened(disk.store, disk.only_adds.as_ref(), limits) {
        Some((_, Some(PersistedCatchup::Snapshot(target)))) => target.index,
        _ => Index::ZERO,
    }
}

impl Contents {
    /// Holds a snapshot until the store has been read. Only the newest is kept.
    pub(crate) fn await_store(&mut self, target: Target) {
        if self.awaited.as_ref().is_none_or(|awaited| awaited.index < target.index) {
            self.awaited = Some(Box::new(target));
        }
    }

    pub(crate) fn counters(&self) -> Counters {
        Counters {
            index: self.applied.index,
            messages: self.index.messages(),
            last: self.index.last(),
        }
    }

    pub(crate) fn has_any_through(&self, last: Sequence) -> bool {
        self.index.messages() > 0 && self.index.first() <= last
    }

    /// Whether the replica is in add-only mode.
    pub(in crate::stream) const fn only_adds(&self) -> bool {
        self.until.is_some()
    }

    /// Whether the replica is exact, on disk too.
    pub(in crate::stream) const fn is_settled(&self) -> bool {
        !self.only_adds() && self.settling.is_none()
    }

    /// Syncs the last change, which made the replica exact.
    pub(in crate::stream) fn settle(&mut self, out: &mut Outbox) {
        self.settling = Some(self.store.sync(out));
        self.settled();
    }

    /// Clears `settling` once that change is synced.
    pub(in crate::stream) fn settled(&mut self) {
        let store = &self.store;
        self.settling.take_if(|change| store.is_synced(*change));
    }

    /// Leaves add-only mode and performs the deferred removals, if the applied record `index` is
    /// the awaited one. Returns whether it did.
    pub(in crate::stream) fn leave_add_only_mode(
        &mut self,
        context: &mut Context<'_>,
        index: Index,
        removed: &mut Ranges,
    ) -> Result<bool, Exhausted> {
        let Some(until) = self.until.as_ref().filter(|until| until.applied <= index) else {
            return Ok(false);
        };
        if self.removal.deletions.is_empty() {
            self.removal.deletions.push_back(Deletions::of(&until.state));
        }
        self.remove_deletions(context, removed)?;
        self.until = None;
        Ok(true)
    }

    /// Persists a snapshot whose messages are about to be fetched. It replaces the persisted final
    /// state of any earlier catchup, since this catchup will end with a new one.
    pub(in crate::stream) fn persist_snapshot(
        &mut self,
        context: &mut Context<'_>,
        term: Term,
        configured: Option<(&ConfigureStream, &[Sequence])>,
        snapshot: &CatchupState,
    ) {
        inject_bug!(context.limits, SnapshotForgotten, { return });
        let mut bytes = BytesMut::with_capacity(9 + snapshot.encoded_len());
        bytes.put_u8(SNAPSHOT);
        bytes.put_u64_le(term.get());
        if let Some((configured, ended_schedules)) = configured {
            let schedules = ScheduleState { ended: ended_schedules.into(), ..Default::default() };
            let max = longest_json(context.limits);
            configured.encode_before_state(schedules, Index::ZERO, max, &mut bytes);
        }
        snapshot.encode(&mut bytes);
        self.snapshot_incomplete = true;
        self.put(context.out, StoreChange::OnlyAdds(bytes.freeze()), 0);
    }

    /// The store change that writes the current mark and any add-only state. While a snapshot's
    /// messages are missing, the persisted snapshot stays in place.
    pub(in crate::stream) fn marking(&self) -> StoreChange {
        match &self.until {
            Some(until) if !self.snapshot_incomplete => StoreChange::OnlyAdds(until.to_bytes()),
            _ => StoreChange::Mark,
        }
    }

    /// Drops the persisted snapshot, if any, once its messages have arrived or are unobtainable.
    pub(crate) fn complete_snapshot(&mut self, out: &mut Outbox, now: Time) {
        if core::mem::take(&mut self.snapshot_incomplete) {
            self.persist_schedules_now(out, now);
            let change = self.marking();
            self.put(out, change, 0);
            self.settle(out);
        }
    }

    /// Enters or leaves add-only mode after a catchup to the snapshot of record `index`. `messages`
    /// is the snapshot's message count, and `until` the server's final state.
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

/// The ranges up to `last` in which `index` is missing messages that `other` has, at the
/// granularity of chunks.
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

/// Walks another replica's state and compares it with the index.
struct MissingScan<'a> {
    index: &'a StreamIndex,
    last: Sequence,
    /// The first sequence not examined yet.
    next: Sequence,
    runs: Vec<(Sequence, Sequence)>,
}

impl MissingScan<'_> {
    /// The number of sequences in one bitmap of a delete set.
    const PIECE: u64 = 2048;
    /// Maximum ranges to refetch, since the peer's state is untrusted. A scrub finds any others.
    const RUNS: usize = 1024;

    /// Compares the sequences before `end`, all of which the other replica has.
    fn look_before(&mut self, end: Sequence) {
        while self.next < end.min(self.last.next()) && self.runs.len() < Self::RUNS {
            let last = self.next.plus(Self::PIECE - 1).min(end.previous()).min(self.last);
            let first = core::mem::replace(&mut self.next, last.next());
            if self.index.count(first, last) <= last.since(first) {
                self.runs.push((first, last));
            }
        }
    }

    /// Compares one chunk, which the other replica has except for the `deleted` bits. Counts are
    /// not enough, because messages deleted there may still exist here.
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
