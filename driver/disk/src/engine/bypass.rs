//! Lets a read of messages overtake the engine's queue while the engine waits for the disk.
//!
//! The engine lends its state for each write and fsync. Whichever thread then has a read plans it.
//!
//! Invariant: a read overtakes only commands that cannot change its result. It therefore returns what it
//! would have returned in its turn.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use jetwake::command::{Command, Place, StoreChange};
use jetwake::ids::{GroupId, LoadId, Sequence};

use super::Open;
use super::reads::plan_messages;
use crate::blocks::Run;
use crate::reader::{Job, Source, Wanted};
use crate::segment::Position;
use crate::state::State;

const ALL: Run = (0, u64::MAX);
/// The most ranges that are noted for one removal. Each may span several of its own.
const MAX_RANGES: usize = 16;

/// The engine's state while it waits.
pub(super) struct Lent {
    pub(super) state: State,
    pub(super) open: BTreeMap<GroupId, Open>,
    /// The files have the data before this position.
    pub(super) written: Position,
}

pub(crate) struct Bypass {
    inner: Mutex<Inner>,
    jobs: Box<dyn Fn(Job) + Send + Sync>,
}

/// Commands are numbered from 1, in the order of the engine's queue.
#[derive(Default)]
struct Inner {
    lent: Option<Arc<Lent>>,
    queued: u64,
    /// The last command that the engine had performed when it last lent its state.
    performed: u64,
    /// The later commands that change each group's messages, with the sequences that they change.
    changes: BTreeMap<GroupId, VecDeque<(u64, Run)>>,
    /// The last command that no read may overtake.
    barrier: u64,
    /// The queued reads that nobody has planned.
    reads: BTreeMap<LoadId, Read>,
}

struct Read {
    group: GroupId,
    wanted: Wanted,
    /// The last command whose effect it must see.
    after: u64,
}

impl Inner {
    fn note_change(&mut self, group: GroupId, run: Run) {
        self.changes.entry(group).or_default().push_back((self.queued, run));
    }

    fn note_store(&mut self, group: GroupId, change: &StoreChange) {
        let (removed, added): (&[(Sequence, Sequence)], &[Place]) = match change {
            StoreChange::Messages { places, .. } => (&[], places),
            StoreChange::Exchange(exchange) => (&exchange.removed, &exchange.places),
            StoreChange::Remove(ranges) => (ranges, &[]),
            StoreChange::Mark | StoreChange::Configure(_) | StoreChange::Schedules(_) => return,
            _ => return self.note_change(group, ALL),
        };
        for ranges in removed.chunks(removed.len().div_ceil(MAX_RANGES).max(1)) {
            let hull = |(from, to): Run, (first, last): &(Sequence, Sequence)| {
                (from.min(first.get()), to.max(last.get()))
            };
            self.note_change(group, ranges.iter().fold((u64::MAX, 0), hull));
        }
        if let Some(first) = added.first() {
            self.note_change(group, (first.sequence.get(), u64::MAX));
        }
    }

    fn last_change(&self, group: GroupId, (from, to): Run) -> u64 {
        let mut changes = self.changes.get(&group).into_iter().flatten();
        let last = changes.rfind(|(_, (first, last))| *first <= to && from <= *last);
        last.map_or(0, |(number, _)| *number).max(self.barrier)
    }
}

impl Lent {
    /// Returns `None` if the read must wait for its turn.
    fn plan(&self, id: LoadId, read: &Read, performed: u64) -> Option<Job> {
        let open = self.open.get(&read.group).filter(|_| read.after <= performed)?;
        let group = self.state.groups.get(&open.number)?;
        let job =
            plan_messages(id, group, read.wanted, false, |extent| Source { extent, staged: None });
        let Job::Messages { blocks, .. } = &job else { return None };
        let mut extents = blocks.iter().flat_map(|it| it.block.extents());
        extents.all(|it| it.position() < self.written).then_some(job)
    }
}

impl Bypass {
    /// `jobs` must be ordered with the engine's.
    pub(crate) fn new(jobs: impl Fn(Job) + Send + Sync + 'static) -> Self {
        Self { inner: Mutex::default(), jobs: Box::new(jobs) }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Passes a command to `queue`, which must be the engine's, unless it is a read that can start now.
    pub(crate) fn admit<T>(&self, command: Command, queue: impl FnOnce(Command) -> T) -> Option<T> {
        let mut inner = self.lock();
        if let Command::Read { id, group, first, last, messages, bytes } = command {
            let wanted = Wanted { run: (first.get(), last.get()), messages, bytes: bytes.get() };
            let read = Read { group, wanted, after: inner.last_change(group, wanted.run) };
            if let Some(job) =
                inner.lent.as_ref().and_then(|it| it.plan(id, &read, inner.performed))
            {
                (self.jobs)(job);
                return None;
            }
            inner.reads.insert(id, read);
        }
        inner.queued += 1;
        match &command {
            Command::Store { group, change, .. } => inner.note_store(*group, change),
            Command::OpenGroup { group, .. }
            | Command::CloseGroup(group)
            | Command::SetAside(group)
            | Command::Reopen(group) => inner.note_change(*group, ALL),
            Command::EraseGroup(_)
            | Command::Reinstate(_)
            | Command::CutStream { .. }
            | Command::SetAsideIfWritten { .. }
            | Command::SetAsideUnassigned { .. } => inner.barrier = inner.queued,
            _ => {}
        }
        Some(queue(command))
    }

    /// Whether the engine must perform a command from its queue. A read may have started already.
    pub(super) fn claim(&self, command: &Command) -> bool {
        let Command::Read { id, .. } = command else { return true };
        self.lock().reads.remove(id).is_some()
    }

    /// Starts the reads that need no later command than `performed`, until [`recall`](Self::recall).
    pub(super) fn lend(&self, lent: Arc<Lent>, performed: u64) {
        let inner = &mut *self.lock();
        if std::mem::replace(&mut inner.performed, performed) < performed {
            inner.changes.retain(|_, changes| {
                while changes.pop_front_if(|(number, _)| *number <= performed).is_some() {}
                !changes.is_empty()
            });
        }
        inner.reads.retain(|id, read| lent.plan(*id, read, performed).map(&self.jobs).is_none());
        inner.lent = Some(lent);
    }

    pub(super) fn recall(&self) {
        self.lock().lent = None;
    }
}
