//! The kinds of storage that a server can run on.

use jetwake::memory::MemoryDisk;
use jetwake::options::DiskFeatures;
use jetwake::{Command, Event};
use jetwake_disk::internals::{LoneCommit, ServerDisk};
use tokio::sync::mpsc;

use super::Storage;
use crate::LOG;
use crate::disk::Disk;

/// The time for which a server that stops waits for its disk.
const MAX_CLOSE: std::time::Duration = std::time::Duration::from_secs(20);

pub(crate) enum Backend<S> {
    Own(S),
    Disk(Box<Disk>),
    Memory(Box<MemoryDisk>, mpsc::UnboundedSender<Event>),
}

impl<S> Backend<S> {
    /// Takes this turn's commands, if the event loop would complete them sooner on its own thread.
    pub(super) fn take_lone_commit(&mut self, has_requests: bool) -> Option<LoneCommit> {
        if let Self::Disk(disk) = self { disk.take_lone_commit(has_requests) } else { None }
    }
}

impl<S> Drop for Backend<S> {
    /// Leaves a hung disk behind. That is like a crash, and the directory stays locked meanwhile.
    fn drop(&mut self) {
        let Self::Disk(disk) = self else { return };
        if !disk.finish_within(MAX_CLOSE) {
            tracing::error!(target: LOG, "stopping without the disk, which has not finished its work within {MAX_CLOSE:?}");
        }
    }
}

impl<S: Storage> Storage for Backend<S> {
    fn features(&self) -> DiskFeatures {
        match self {
            Self::Own(own) => own.features(),
            Self::Disk(disk) => disk.features(),
            Self::Memory(..) => {
                // Its pages would free no memory, and it cannot be restored.
                let mut features = DiskFeatures::ALL;
                (features.pages, features.generations) = (false, false);
                features
            }
        }
    }

    fn perform(&mut self, command: Command) {
        match self {
            Self::Own(own) => own.perform(command),
            Self::Disk(disk) => Storage::perform(&mut **disk, command),
            Self::Memory(disk, _) => drop(disk.perform(command)),
        }
    }

    fn turn_ends(&mut self) {
        match self {
            Self::Own(own) => own.turn_ends(),
            Self::Disk(disk) => disk.turn_ends(),
            Self::Memory(disk, events) => {
                std::iter::from_fn(|| disk.poll()).for_each(|event| drop(events.send(event)));
            }
        }
    }

    fn has_ended(&self) -> bool {
        matches!(self, Self::Disk(disk) if disk.has_ended())
            || matches!(self, Self::Own(own) if own.has_ended())
    }
}
