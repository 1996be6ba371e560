//! The marks with which an operator declares that a stopped server's disk was restored.

use alloc::vec;

use bytes::Bytes;

use crate::event::{Damage, Impairment, Loss, RecoveryStatus};
use crate::time::Time;
use crate::wire::control::generation::{Origin, Record};

/// An operator's declaration that a disk was restored from a snapshot. It is the consent for one recovery.
///
/// A group whose other replicas are intact only catches the marked one up. Any other waits until all
/// its servers respond. It then continues from the replica whose log provably continues all the others,
/// and a stream skips sequences. If there is none, it waits for a rescue.
///
/// While the server is stopped, store the new [`status`](Self::status) of every group on its disk, and
/// then the new record of its [`generations`](Self::generations).
#[derive(Clone, Copy, Debug)]
pub struct DeclaredRestore {
    now: Time,
}

impl DeclaredRestore {
    /// A declaration at this wall-clock time.
    pub const fn at(now: Time) -> Self {
        Self { now }
    }

    /// The value for a group's [`LogChange::Standing`](crate::command::LogChange::Standing), given the
    /// stored one.
    pub fn status(self, stored: RecoveryStatus) -> RecoveryStatus {
        let found = match stored {
            RecoveryStatus::Impaired(impairment) => impairment.found,
            _ => vec![],
        };
        let mut impairment = Impairment { lost: Loss::Everything, found };
        let what = "an operator has declared that this disk was restored";
        impairment.add(vec![Damage::of_replica(Impairment::DECLARED, what)]);
        RecoveryStatus::Impaired(impairment)
    }

    /// The record for [`Event::Generations`](crate::event::Event::Generations), given the stored one.
    pub fn generations(self, stored: Bytes) -> Bytes {
        let Some(mut record) = Record::decode(&stored) else { return stored };
        let Some(last) = record.own.runs.last().map(|run| run.id) else { return stored };
        // The server knows of its rollback from this run on, so it has no partners.
        record.own.begin(self.now.as_nanos().max(last.saturating_add(1)), Origin::RolledBack);
        record.is_declared = true;
        record.to_bytes()
    }
}
