//! Takes the commands of the groups in memory past the engine, so that a slow or hung disk does not
//! delay them.
//!
//! Invariant: the commands of one group are performed in order. The engine's reports of writes
//! may cover some that are still queued here, but any read of their data is queued behind them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex, PoisonError};

use jetwake::command::{Command, LogChange, StoreChange};
use jetwake::event::Event;
use jetwake::ids::{ByteCount, GroupId, Sequence};
use jetwake::ledger::Part;
use jetwake::memory::MemoryDisk;
use jetwake::wire::StorageType;

use crate::worker::Worker;
use crate::{DiskError, Report};

/// The most messages that a brief command reads or removes.
const BRIEF: u64 = 1024;
/// The unit in which the node hears of the messages that pins keep.
const REPORTED_STEP: u64 = 256 << 10;

/// The open groups in memory.
#[derive(Debug, Default)]
pub(crate) struct MemoryLane(BTreeSet<GroupId>);

impl MemoryLane {
    /// Passes a command for a group in memory to `take`. Returns it if the engine needs it.
    pub(crate) fn divert(
        &mut self,
        command: Command,
        take: impl FnOnce(Command),
    ) -> Option<Command> {
        match command {
            Command::OpenGroup { group, storage: StorageType::Memory, .. } => {
                _ = self.0.insert(group)
            }
            Command::CloseGroup(group) if self.0.remove(&group) => {}
            Command::Write { group, .. }
            | Command::Load { group, .. }
            | Command::LoadSnapshot { group, .. }
            | Command::Store { group, .. }
            | Command::SyncStore { group, .. }
            | Command::Read { group, .. }
            | Command::ReadSummaries { group, .. }
            | Command::Pin { group, .. }
            | Command::SetAside(group)
            | Command::Reopen(group)
                if self.0.contains(&group) => {}
            Command::EraseGroup(_) => {
                take(command.clone());
                return Some(command);
            }
            _ => return Some(command),
        }
        take(command);
        None
    }
}

/// Performs a diverted command, and returns its result.
pub(crate) fn perform(memory: &mut MemoryDisk, command: Command) -> Option<Event> {
    memory.perform(command);
    memory.poll().map(|event| match event {
        Event::Written { through } => Event::WrittenAhead(through),
        Event::Stored { through } => Event::StoredAhead(through),
        other => other,
    })
}

/// Whether a command's cost does not grow with its group.
fn is_brief(command: &Command) -> bool {
    let span = |(first, last): &(Sequence, Sequence)| last.get().saturating_sub(first.get());
    let are_few = |ranges: &[(Sequence, Sequence)]| {
        ranges.iter().map(span).fold(ranges.len() as u64, u64::saturating_add) <= BRIEF
    };
    match command {
        Command::Write { change, .. } => matches!(change, LogChange::Append { .. }),
        Command::Store { change, .. } => match change {
            StoreChange::Messages { .. } | StoreChange::Mark => true,
            StoreChange::Exchange(exchange) => are_few(&exchange.removed),
            StoreChange::Remove(ranges) => are_few(ranges),
            _ => false,
        },
        Command::Read { first, last, messages, .. } => {
            *messages as u64 <= BRIEF || are_few(&[(*first, *last)])
        }
        _ => false,
    }
}

/// The data of the groups in memory. A brief command costs less than waking a thread, so its caller
/// performs it, unless the thread has earlier commands.
pub(crate) struct MemoryStorage {
    shared: Arc<Shared>,
    pub(crate) worker: Worker<Command>,
}

struct Shared {
    disk: Mutex<(MemoryDisk, Pinned)>,
    /// The commands of the thread that it has not reported.
    queued: AtomicUsize,
    report: Report,
}

impl Shared {
    fn perform(&self, command: Command) {
        let (disk, pinned) = &mut *self.disk.lock().unwrap_or_else(PoisonError::into_inner);
        if let Command::Pin { group, .. } = command {
            pinned.groups.insert(group);
        }
        perform(disk, command).into_iter().chain(pinned.review(disk)).for_each(&*self.report);
    }
}

/// The removed messages that backups have yet to read. The node no longer counts them.
#[derive(Default)]
struct Pinned {
    groups: BTreeSet<GroupId>,
    /// Their bytes as the node knows them.
    reported: u64,
}

impl Pinned {
    /// Returns the event for the node's ledger, if their bytes have changed.
    fn review(&mut self, disk: &MemoryDisk) -> Option<Event> {
        let mut bytes = 0;
        self.groups.retain(|group| disk.pinned_bytes(*group).map(|own| bytes += own).is_some());
        let bytes = bytes - bytes % REPORTED_STEP;
        (std::mem::replace(&mut self.reported, bytes) != bytes)
            .then(|| Event::Holds(Part::Messages, ByteCount::new(bytes)))
    }
}

impl MemoryStorage {
    pub(crate) fn start(report: Report) -> Result<Self, DiskError> {
        let shared = Arc::new(Shared { disk: Mutex::default(), queued: 0.into(), report });
        let of_thread = shared.clone();
        let worker = Worker::start("disk-memory", channel(), move |queue| {
            for command in &queue.commands {
                of_thread.perform(command);
                of_thread.queued.fetch_sub(1, Ordering::Release);
            }
        })?;
        Ok(Self { shared, worker })
    }

    pub(crate) fn submit(&mut self, command: Command) {
        if self.shared.queued.load(Ordering::Acquire) == 0 && is_brief(&command) {
            return self.shared.perform(command);
        }
        self.shared.queued.fetch_add(1, Ordering::Relaxed);
        // `Disk::has_ended` reports a thread that has panicked.
        self.worker.submit(command);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread;

    use jetwake::command::{PinOperation, Place};
    use jetwake::event::StoreMark;
    use jetwake::ids::{GroupName, Index, StoreId, WriteId};

    use super::*;

    #[test]
    fn the_messages_that_only_a_pin_keeps_are_reported() {
        let (group, name) = (GroupId(0), GroupName::new("g").unwrap());
        let (sender, events) = channel();
        let report = move |event| {
            if let Event::Holds(Part::Messages, bytes) = event {
                sender.send(bytes.get() >> 20).unwrap();
            }
        };
        let (sequence, length) = (Sequence::new(1), 3 << 20);
        let mark = StoreMark { last: sequence, ..StoreMark::default() };
        let store = |change| Command::Store { id: StoreId::new(1), group, change, mark };
        let pin = |operation| Command::Pin { group, pin: 1, operation };
        let places = vec![Place { sequence, offset: 0, length }];
        // A message begins with its op.
        let block = vec![4; length as usize].into();
        let mut memory = MemoryStorage::start(Arc::new(report)).unwrap();
        for command in [
            Command::OpenGroup { group, name, storage: StorageType::Memory },
            store(StoreChange::Messages { block, places }),
            pin(PinOperation::Take),
            store(StoreChange::Remove(vec![(sequence, sequence)])),
            pin(PinOperation::Release),
        ] {
            memory.submit(command);
        }
        drop(memory);
        assert_eq!(Vec::from_iter(events), [3, 0]);
    }

    #[test]
    fn the_caller_performs_a_brief_command_unless_that_would_overtake_another() {
        let (group, name, storage) =
            (GroupId(0), GroupName::new("g").unwrap(), StorageType::Memory);
        let (gate, (sender, events)) = (Arc::new(Barrier::new(2)), channel());
        let (hangs, caller) = (gate.clone(), thread::current().id());
        let report = move |event| match event {
            Event::WrittenAhead(id) => {
                sender.send((id.get(), thread::current().id() == caller)).unwrap()
            }
            _ => drop(hangs.wait()),
        };
        let append = |at| {
            let change = LogChange::Append { index: Index::new(at), record: "record".into() };
            Command::Write { id: WriteId::new(at), group, change }
        };
        let mut memory = MemoryStorage::start(Arc::new(report)).unwrap();
        memory.submit(Command::OpenGroup { group, name, storage });
        memory.submit(append(1));
        gate.wait();
        assert_eq!(events.recv(), Ok((1, false)));
        while memory.shared.queued.load(Ordering::Acquire) > 0 {
            thread::yield_now();
        }
        memory.submit(append(2));
        assert_eq!(events.recv(), Ok((2, true)));
    }
}
