//! Client sessions, which apply a repeated proposal only once (Raft thesis, section 6.3).

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Deref;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{DurableMachine, ExportedParts, MachineError, StateMachine};
use crate::ids::Index;

/// The beginning of a session's entry, and of a snapshot with sessions. It names the format's version.
const PREFIX: &[u8] = b"\xffsession1";

/// A session of one client, which has one proposal in flight at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId(pub u64);

impl SessionId {
    /// The entry that opens a session. Its output is [`SessionOutput::Opened`].
    pub const OPEN: Bytes = Bytes::from_static(PREFIX);

    /// Wraps an entry. Each new entry of a session needs a higher `serial`, and a repetition the same.
    pub fn entry(self, serial: u64, entry: &[u8]) -> Bytes {
        [PREFIX, &self.0.to_le_bytes(), &serial.to_le_bytes(), entry].concat().into()
    }
}

/// The result of an entry of [`Sessions`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionOutput<O> {
    /// A new session.
    Opened(SessionId),
    /// The entry's output, from the one time that it was applied.
    Applied(O),
    /// The entry was not applied now, and it is no longer known whether it was earlier: the session was
    /// evicted or never opened, or it has sent a later entry.
    Expired,
}

/// A state machine with client sessions. It dereferences to the state machine.
///
/// Entries and snapshots from before the sessions pass through unchanged, so a group can begin to use
/// them once all its replicas are wrapped. Snapshots hold each session's last output in postcard's
/// format, which has no field names.
#[derive(Debug)]
pub struct Sessions<M: StateMachine> {
    machine: M,
    capacity: usize,
    table: Table<M::Output>,
    /// The sessions by the time of their last use.
    by_use: BTreeMap<u64, SessionId>,
    /// The table of the snapshot that is being restored, once it has arrived.
    incoming: Option<Table<M::Output>>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Table<O> {
    /// Counts the entries of sessions.
    clock: u64,
    /// Each session's time of last use, and its last serial number and output.
    sessions: BTreeMap<SessionId, (u64, Option<(u64, O)>)>,
}

impl<O> Table<O> {
    const fn new() -> Self {
        Self { clock: 0, sessions: BTreeMap::new() }
    }
}

impl<M: StateMachine<Output: Clone>> Sessions<M> {
    /// Wraps an empty state machine. At `capacity` sessions, a new one evicts the least recently used.
    /// All replicas need the same capacity.
    pub const fn new(machine: M, capacity: usize) -> Self {
        Self { machine, capacity, table: Table::new(), by_use: BTreeMap::new(), incoming: None }
    }

    /// The open sessions, oldest first.
    pub fn sessions(&self) -> impl ExactSizeIterator<Item = SessionId> {
        self.table.sessions.keys().copied()
    }

    fn apply(&mut self, index: Index, entry: &[u8]) -> SessionOutput<M::Output> {
        let Some(rest) = entry.strip_prefix(PREFIX) else {
            return SessionOutput::Applied(self.machine.apply(index, entry));
        };
        self.table.clock += 1;
        let Table { clock, sessions } = &mut self.table;
        if rest.is_empty() {
            if sessions.len() >= self.capacity
                && let Some((_, oldest)) = self.by_use.pop_first()
            {
                sessions.remove(&oldest);
            }
            sessions.insert(SessionId(*clock), (*clock, None));
            self.by_use.insert(*clock, SessionId(*clock));
            return SessionOutput::Opened(SessionId(*clock));
        }
        let mut apply = || {
            let (id, rest) = rest.split_first_chunk()?;
            let (serial, entry) = rest.split_first_chunk()?;
            let (id, serial) = (SessionId(u64::from_le_bytes(*id)), u64::from_le_bytes(*serial));
            let (used, last) = sessions.get_mut(&id)?;
            self.by_use.remove(&core::mem::replace(used, *clock));
            self.by_use.insert(*clock, id);
            if last.as_ref().is_none_or(|(last, _)| serial > *last) {
                *last = Some((serial, self.machine.apply(index, entry)));
            }
            last.as_ref().filter(|(last, _)| *last == serial).map(|(_, output)| output.clone())
        };
        apply().map_or(SessionOutput::Expired, SessionOutput::Applied)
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
        Ok(entries.iter().map(|entry| self.apply(index, entry)).collect())
    }

    fn export(&self) -> Result<ExportedParts, MachineError> {
        let table =
            postcard::to_allocvec(&self.table).map_err(|why| alloc::format!("sessions: {why}"))?;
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
            let encoded = buffer.strip_prefix(PREFIX).map(|rest| {
                let (length, rest) = rest.split_first_chunk()?;
                rest.get(..usize::try_from(u64::from_le_bytes(*length)).ok()?)
            });
            self.incoming = Some(match encoded {
                Some(Some(encoded)) => {
                    let table = postcard::from_bytes(encoded);
                    buffer.drain(..PREFIX.len() + 8 + encoded.len());
                    table.map_err(|why| alloc::format!("sessions: {why}"))?
                }
                Some(None) if last => return Err("the snapshot ends within its sessions".into()),
                Some(None) => return Ok(()),
                None if !last && PREFIX.starts_with(buffer) => return Ok(()),
                None => Table::new(),
            });
        }
        self.machine.restore_part(buffer, begins, last)?;
        if let Some(table) = self.incoming.take_if(|_| last) {
            self.by_use = table.sessions.iter().map(|(id, (used, _))| (*used, *id)).collect();
            self.table = table;
        }
        Ok(())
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
