//! Client sessions, which apply a repeated proposal only once (Raft thesis, section 6.3).
//!
//! Invariant: the table depends only on the log. Release 0.2.0 logged no capacity, so its entries use
//! the replica's own, until the first entry that has one.

use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{MachineError, codec};
use crate::ids::Index;
use crate::internal::binary::DecodeError;
use crate::internal::sorted::{SortedMap, SortedSet};

/// The beginning of a session's entry.
pub(super) const PREFIX: &[u8] = b"\xffsession1";
/// Marks an opening with [`Terms`], and names its version.
const OPENING: &[u8] = b"\xffopen2";
/// The same for an entry that only sets the terms, as the logs of 0.3.0 and 0.4.0 have it.
const TERMS: &[u8] = b"\xffterms2";
/// The key of the row that belongs to no session.
const HEAD: u64 = 0;
/// The first byte of each row.
const ROW_VERSION: u8 = 2;

/// A session of one client, which has one proposal in flight at a time. Its id is valid only in the
/// group that issued it, and is below 2<sup>53</sup>.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId(pub u64);

impl SessionId {
    /// The entry that opens a session. Its output is [`SessionOutput::Opened`]. The leader adds its
    /// capacity and a random number to it.
    pub const OPEN: Bytes = Bytes::from_static(PREFIX);

    /// Wraps an entry. Each new entry of a session needs a higher `serial`, and a repetition the same.
    pub fn entry(self, serial: u64, entry: &[u8]) -> Bytes {
        [PREFIX, &self.0.to_le_bytes(), &serial.to_le_bytes(), entry].concat().into()
    }

    /// A committed entry as its client proposed it; `None` if it is the leader's own.
    pub fn as_proposed(entry: &Bytes) -> Option<Bytes> {
        match entry.strip_prefix(PREFIX).and_then(Terms::read) {
            Some((_, opens)) => opens.then_some(Self::OPEN),
            None => Some(entry.clone()),
        }
    }

    /// The entry with which a leader logs its terms, and opens a session. No session has the id zero.
    pub(crate) fn opening(capacity: u64, seed: u64) -> Bytes {
        Self(0).entry(capacity, &[OPENING, &seed.to_le_bytes()].concat())
    }
}

/// The result of an entry of a state machine with sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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

/// What the leader logs with an opening.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Terms {
    capacity: u64,
    seed: u64,
}

impl Terms {
    /// Reverses [`SessionId::opening`], after the prefix.
    fn read(rest: &[u8]) -> Option<(Self, bool)> {
        let (SessionId(0), capacity, rest) = split(rest)? else { return None };
        let (mark @ (OPENING | TERMS), seed) = rest.split_last_chunk()? else { return None };
        Some((Self { capacity, seed: u64::from_le_bytes(*seed) }, mark == OPENING))
    }
}

/// Reverses [`SessionId::entry`], after the prefix.
fn split(rest: &[u8]) -> Option<(SessionId, u64, &[u8])> {
    let (id, rest) = rest.split_first_chunk()?;
    let (serial, entry) = rest.split_first_chunk()?;
    Some((SessionId(u64::from_le_bytes(*id)), u64::from_le_bytes(*serial), entry))
}

/// The times are those of the table's clock.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Session<O> {
    opened: u64,
    used: u64,
    serial: Option<u64>,
    /// The output for `serial`, unless its type has failed to encode or decode it.
    output: Option<O>,
}

impl<O> Session<O> {
    fn convert<T>(&self, convert: impl FnOnce(&O) -> Option<T>) -> Session<T> {
        let Self { opened, used, serial, .. } = *self;
        Session { opened, used, serial, output: self.output.as_ref().and_then(convert) }
    }
}

/// The table of release 0.2.0: the clock, and each session's last use, serial number and output.
type OldTable<O> = (u64, SortedMap<SessionId, (u64, Option<(u64, O)>)>);

/// The client sessions of a [`DurableMachine`](super::DurableMachine) whose output is a
/// [`SessionOutput<O>`]. The state machine:
///
/// * returns a [`session_capacity`](super::DurableMachine::session_capacity);
/// * passes each record through [`apply_record`](Self::apply_record);
/// * stores the [`changes`](Self::changes) in the record's transaction, as rows of a table of its own;
/// * includes these rows in its snapshots, and calls [`from_rows`](Self::from_rows) at a start and after
///   an import.
///
/// A small state can instead store the whole table through serde.
#[derive(Debug)]
pub struct SessionTable<O> {
    /// Counts the entries of sessions.
    clock: u64,
    terms: Option<Terms>,
    sessions: SortedMap<SessionId, Session<O>>,
    /// The sessions by the time of their last use.
    by_use: SortedMap<u64, SessionId>,
    /// The keys of the rows that the last record has changed.
    changed: SortedSet<u64>,
    /// The capacity without `terms`.
    pub(super) old_capacity: Option<usize>,
}

impl<O> SessionTable<O> {
    /// An empty table.
    pub const fn new() -> Self {
        Self {
            clock: 0,
            terms: None,
            sessions: SortedMap::new(),
            by_use: SortedMap::new(),
            changed: SortedSet::new(),
            old_capacity: None,
        }
    }

    /// The open sessions, oldest first.
    pub fn sessions(&self) -> impl ExactSizeIterator<Item = SessionId> {
        let mut all: Vec<_> = self.sessions.iter().map(|(id, it)| (it.opened, *id)).collect();
        all.sort_unstable();
        all.into_iter().map(|(_, id)| id)
    }

    /// Calls `apply` for each of a record's entries that is new in its session, or has no session.
    ///
    /// # Errors
    /// The first error of `apply`. The table is then ahead of its rows, so the replica must halt.
    pub fn apply_record(
        &mut self,
        index: Index,
        entries: &[Bytes],
        mut apply: impl FnMut(&[u8]) -> Result<O, MachineError>,
    ) -> Result<Vec<SessionOutput<O>>, MachineError>
    where
        O: Clone,
    {
        self.changed.clear();
        let apply_one = |entry: &Bytes| {
            let Some(rest) = entry.strip_prefix(PREFIX) else {
                return apply(entry).map(SessionOutput::Applied);
            };
            self.clock = self.clock.wrapping_add(1);
            self.changed.insert(HEAD);
            let (terms, opens) = Terms::read(rest).unzip();
            self.terms = terms.or(self.terms);
            if opens.unwrap_or(rest.is_empty()) {
                return Ok(self.open(index).map_or(SessionOutput::Expired, SessionOutput::Opened));
            }
            let found = split(rest).and_then(|it| Some((self.sessions.get_mut(&it.0)?, it)));
            let Some((session, (id, serial, entry))) = found else {
                return Ok(SessionOutput::Expired);
            };
            self.by_use.remove(&core::mem::replace(&mut session.used, self.clock));
            self.by_use.insert(self.clock, id);
            self.changed.insert(id.0);
            if Some(serial) > session.serial {
                (session.serial, session.output) = (Some(serial), Some(apply(entry)?));
            }
            let output = session.output.as_ref().filter(|_| session.serial == Some(serial));
            Ok(output.cloned().map_or(SessionOutput::Expired, SessionOutput::Applied))
        };
        entries.iter().map(apply_one).collect()
    }

    fn open(&mut self, index: Index) -> Option<SessionId> {
        let (id, surplus) = match self.terms {
            None => (SessionId(self.clock), u64::from(self.sessions.len() >= self.old_capacity?)),
            Some(Terms { capacity, seed }) => {
                // A rescue may set the clock back, but it repeats no index.
                let input = [seed, index.get(), self.clock].map(u64::to_le_bytes);
                let first = twox_hash::XxHash3_64::oneshot(input.as_flattened()) >> 12;
                let mut ids = (first + (1 << 51)..).map(SessionId);
                let id = ids.find(|id| !self.sessions.contains_key(id))?;
                (id, (self.sessions.len() as u64 + 1).saturating_sub(capacity))
            }
        };
        for (_, oldest) in (0..surplus).map_while(|_| self.by_use.pop_first()) {
            self.sessions.remove(&oldest);
            self.changed.insert(oldest.0);
        }
        self.insert(
            id,
            Session { opened: self.clock, used: self.clock, serial: None, output: None },
        );
        self.changed.insert(id.0);
        Some(id)
    }

    fn insert(&mut self, id: SessionId, session: Session<O>) {
        self.by_use.insert(session.used, id);
        self.sessions.insert(id, session);
    }
}

impl<O: Serialize + DeserializeOwned> SessionTable<O> {
    /// The rows that the last record has changed: each key with its new value, or `None` to delete it.
    pub fn changes(&self) -> impl Iterator<Item = (u64, Option<Vec<u8>>)> {
        self.changed.iter().map(|key| (*key, self.row(*key)))
    }

    /// All rows.
    pub fn rows(&self) -> impl Iterator<Item = (u64, Vec<u8>)> {
        let keys = [HEAD].into_iter().chain(self.sessions.keys().map(|id| id.0));
        keys.filter_map(|key| Some((key, self.row(key)?)))
    }

    fn row(&self, key: u64) -> Option<Vec<u8>> {
        if key == HEAD {
            return postcard::to_vec(&(ROW_VERSION, self.clock, self.terms)).ok();
        }
        let session = self.sessions.get(&SessionId(key))?.convert(|it| codec::encode(it).ok());
        postcard::to_vec(&(ROW_VERSION, session)).ok()
    }

    /// Restores a table from its rows, in any order. If `O` no longer decodes an output, a repetition of
    /// its entry is [`Expired`](SessionOutput::Expired).
    ///
    /// # Errors
    /// If a row is malformed.
    pub fn from_rows(
        rows: impl IntoIterator<Item = (u64, impl AsRef<[u8]>)>,
    ) -> Result<Self, MachineError> {
        let mut table = Self::new();
        for (key, row) in rows {
            let malformed = || format!("sessions: row {key} is malformed, or of a newer release");
            let row = row.as_ref().strip_prefix(&[ROW_VERSION]).ok_or_else(malformed)?;
            if key == HEAD {
                (table.clock, table.terms) = postcard::from_bytes(row).map_err(|_| malformed())?;
            } else {
                let session: Session<&[u8]> = postcard::from_bytes(row).map_err(|_| malformed())?;
                table.insert(SessionId(key), session.convert(|it| codec::decode(it).ok()));
            }
        }
        Ok(table)
    }

    pub(super) fn from_old_format(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (clock, sessions): OldTable<O> = postcard::from_bytes(bytes)?;
        let mut table = Self { clock, ..Self::new() };
        for (id, (used, last)) in sessions {
            let (serial, output) = last.unzip();
            table.insert(id, Session { opened: id.0, used, serial, output });
        }
        Ok(table)
    }
}

impl<O> Default for SessionTable<O> {
    fn default() -> Self {
        Self::new()
    }
}

impl<O: PartialEq> PartialEq for SessionTable<O> {
    fn eq(&self, other: &Self) -> bool {
        (self.clock, self.terms, &self.sessions) == (other.clock, other.terms, &other.sessions)
    }
}

impl<O: Serialize + DeserializeOwned> Serialize for SessionTable<O> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.rows().collect::<Vec<_>>().serialize(to)
    }
}

impl<'de, O: Serialize + DeserializeOwned> Deserialize<'de> for SessionTable<O> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::from_rows(Vec::<(u64, Vec<u8>)>::deserialize(from)?).map_err(serde::de::Error::custom)
    }
}
