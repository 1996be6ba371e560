//! What a node finds on a disk in memory.

use alloc::vec::Vec;

use super::{Log, Store};
use crate::event::{Opened, RecoveryStatus, SnapshotFound};

/// Describes a log and a store as a node finds them when it starts.
pub fn opened(log: &Log, store: &Store) -> Opened {
    Opened {
        vote: log.vote,
        snapshot: log.snapshot.as_ref().map(|snapshot| SnapshotFound::Whole(snapshot.file.clone())),
        log: log.range(),
        store: store.mark,
        only_adds: store.only_adds.clone(),
        configured: store.configured.clone(),
        schedules: store.schedules.clone(),
        standing: log.recovery.clone().unwrap_or(RecoveryStatus::Unknown),
        damage: Vec::new(),
    }
}
