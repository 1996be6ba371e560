//! State machines that keep their state in a database, and may fail.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::{NO_QUERIES, OutputCodec, SessionCapacity, StateMachine};
use crate::ids::{GroupName, Index};

/// A failure of one replica's state machine, such as an I/O error.
pub type MachineError = Box<dyn core::error::Error + Send + Sync>;

/// Like [`SnapshotParts`](super::SnapshotParts), from a source that may fail.
pub type ExportedParts = Box<dyn Iterator<Item = Result<Bytes, MachineError>> + Send>;

/// An application's replicated state in its own storage. Every [`StateMachine`] is one that stores
/// nothing and never fails to apply.
///
/// The state machine stores the index of each record in the same transaction as the record's effects.
/// It need not fsync: a start continues after whatever survived, from the log or from a snapshot.
///
/// An error halts this replica of this group until its node restarts. It must not depend on an entry,
/// or it would halt all replicas: report an invalid entry in its output.
pub trait DurableMachine {
    /// The result of applying an entry, which its proposer receives.
    type Output;

    /// The index of the last record or snapshot that the state held when it was opened; zero if it was
    /// empty. It is called once, at the start.
    fn durable_index(&self) -> Index;

    /// Applies the entries of a committed record atomically, and returns one output for each.
    ///
    /// # Errors
    /// If the storage fails.
    fn apply_record(
        &mut self,
        index: Index,
        entries: &[Bytes],
    ) -> Result<Vec<Self::Output>, MachineError>;

    /// Encodes the state as it is now, like [`StateMachine::snapshot_parts`].
    ///
    /// # Errors
    /// If the storage fails.
    fn export(&self) -> Result<ExportedParts, MachineError>;

    /// Takes a chunk of the snapshot of record `index`, like [`StateMachine::restore_part`]. With the
    /// `last` chunk, it replaces the state and the stored index atomically.
    ///
    /// # Errors
    /// If the storage fails, or the snapshot cannot be decoded.
    fn import(
        &mut self,
        index: Index,
        buffer: &mut Vec<u8>,
        first: bool,
        last: bool,
    ) -> Result<(), MachineError>;

    /// The [id](super::PlacedGroup::id) of the group for which the database was created, as stored in
    /// it. Any other group refuses the database. It is called once, at the start.
    fn group_identity(&self) -> Option<GroupName> {
        None
    }

    /// The capacity of the state's [`SessionTable`](super::SessionTable), if it has one. The leader's
    /// value applies, so replicas may differ. It is called once, at the start.
    fn session_capacity(&self) -> Option<SessionCapacity> {
        None
    }

    /// Like [`StateMachine::output_codec`].
    fn output_codec() -> Option<OutputCodec<Self::Output>>
    where
        Self: Sized,
    {
        None
    }

    /// Like [`StateMachine::answer_query`].
    ///
    /// # Errors
    /// If the query is invalid, or the storage fails. The replica does not halt.
    fn answer_query(&self, query: &[u8]) -> Result<Vec<u8>, MachineError> {
        let _ = query;
        Err(NO_QUERIES.into())
    }
}

impl<M: StateMachine> DurableMachine for M {
    type Output = M::Output;

    fn durable_index(&self) -> Index {
        Index::ZERO
    }

    fn apply_record(
        &mut self,
        index: Index,
        entries: &[Bytes],
    ) -> Result<Vec<M::Output>, MachineError> {
        Ok(entries.iter().map(|entry| self.apply(index, entry)).collect())
    }

    fn export(&self) -> Result<ExportedParts, MachineError> {
        Ok(Box::new(self.snapshot_parts().map(Ok)))
    }

    fn import(
        &mut self,
        _: Index,
        buffer: &mut Vec<u8>,
        first: bool,
        last: bool,
    ) -> Result<(), MachineError> {
        self.restore_part(buffer, first, last)
    }

    fn output_codec() -> Option<OutputCodec<M::Output>> {
        <M as StateMachine>::output_codec()
    }

    fn answer_query(&self, query: &[u8]) -> Result<Vec<u8>, MachineError> {
        StateMachine::answer_query(self, query)
    }
}
