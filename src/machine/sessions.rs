//! Adds client sessions to a state machine in memory.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Deref;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::session_table::PREFIX as OLD_PREFIX;
use super::{DurableMachine, ExportedParts, MachineError, OutputCodec, StateMachine};
use super::{SessionCapacity, SessionId, SessionOutput, SessionTable};
use crate::ids::Index;
use crate::internal::binary;

/// The beginning of a snapshot, before the table's length and the table.
const PREFIX: &[u8] = b"\xffsession1format 2";

/// A state machine with client sessions. It dereferences to the state machine.
///
/// Entries and snapshots from before the sessions pass through unchanged, so a group can begin to use
/// them once all its replicas are wrapped.
#[derive(Debug)]
pub struct Sessions<M: StateMachine> {
    machine: M,
    table: SessionTable<M::Output>,
    /// The table of the snapshot that is being restored, once it has arrived.
    incoming: Option<SessionTable<M::Output>>,
}

impl<M: StateMachine<Output: Clone>> Sessions<M> {
    /// Wraps an empty state machine. At the leader's `capacity`, a new session evicts the least recently
    /// used. A log of release 0.2.0 must be replayed with the capacity that it was written with.
    pub const fn new(machine: M, capacity: usize) -> Self {
        let mut table = SessionTable::new();
        table.old_capacity = Some(capacity);
        Self { machine, table, incoming: None }
    }

    /// The open sessions, oldest first.
    pub fn sessions(&self) -> impl ExactSizeIterator<Item = SessionId> {
        self.table.sessions()
    }
}

impl<M: StateMachine<Output: Clone + Serialize + DeserializeOwned>> DurableMachine for Sessions<M> {
    type Output = SessionOutput<M::Output>;

    fn durable_index(&self) -> Index {
        Index::ZERO
    }

    fn apply_record(
        &mut self,
        index: Index,
        entries: &[Bytes],
    ) -> Result<Vec<Self::Output>, MachineError> {
        self.table.apply_record(index, entries, |entry| Ok(self.machine.apply(index, entry)))
    }

    fn export(&self) -> Result<ExportedParts, MachineError> {
        let table = postcard::to_vec(&self.table)?;
        let head = [PREFIX, &(table.len() as u64).to_le_bytes(), &table].concat().into();
        Ok(Box::new(core::iter::once(head).chain(self.machine.snapshot_parts()).map(Ok)))
    }

    fn import(
        &mut self,
        _: Index,
        buffer: &mut Vec<u8>,
        first: bool,
        last: bool,
    ) -> Result<(), MachineError> {
        self.incoming.take_if(|_| first);
        let begins = self.incoming.is_none();
        if begins {
            let prefix = if buffer.starts_with(PREFIX) { PREFIX } else { OLD_PREFIX };
            let encoded = buffer.strip_prefix(prefix).map(|rest| {
                let (length, rest) = rest.split_first_chunk()?;
                rest.get(..usize::try_from(u64::from_le_bytes(*length)).ok()?)
            });
            self.incoming = Some(match encoded {
                Some(Some(encoded)) => {
                    let table = match prefix {
                        PREFIX => postcard::from_bytes(encoded),
                        _ => SessionTable::from_old_format(encoded),
                    };
                    buffer.drain(..prefix.len() + 8 + encoded.len());
                    table.map_err(|why| alloc::format!("sessions: {}", binary::describe(&why)))?
                }
                Some(None) if last => return Err("the snapshot ends within its sessions".into()),
                Some(None) => return Ok(()),
                None if !last && PREFIX.starts_with(buffer) => return Ok(()),
                None => SessionTable::new(),
            });
        }
        self.machine.restore_part(buffer, begins, last)?;
        if let Some(mut table) = self.incoming.take_if(|_| last) {
            table.old_capacity = self.table.old_capacity;
            self.table = table;
        }
        Ok(())
    }

    fn session_capacity(&self) -> Option<SessionCapacity> {
        Some(SessionCapacity::new(self.table.old_capacity?))
    }

    fn output_codec() -> Option<OutputCodec<Self::Output>> {
        Some(OutputCodec::serde())
    }

    fn answer_query(&self, query: &[u8]) -> Result<Vec<u8>, MachineError> {
        StateMachine::answer_query(&self.machine, query)
    }
}

impl<M: StateMachine> Deref for Sessions<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.machine
    }
}

impl<M: StateMachine<Output: PartialEq> + PartialEq> PartialEq for Sessions<M> {
    fn eq(&self, other: &Self) -> bool {
        (&self.machine, &self.table) == (&other.machine, &other.table)
    }
}
