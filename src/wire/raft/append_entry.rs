//! The append entry: the message with which a leader replicates entries. A group's log stores each
//! one as a record, at one index.
//!
//! Upstream: `appendEntry` in `server/raft.go`. Little-endian: leader, term, commit, previous term,
//! previous index, entry count; each entry as length, kind and data; finally the leader's term as a
//! varint, which servers before 2.11 omit.

use alloc::vec::Vec;

use bytes::{BufMut, Bytes};

use crate::ids::{Index, PeerId, Term};
use crate::wire::codec::buffer::{Buffer, encoded};
use crate::wire::codec::reader::Reader;
use crate::wire::codec::varint;
use crate::wire::error::{Fault, WireError};

const FORMAT: &str = "append_entry";

/// Bytes before the first entry.
const HEAD: usize = 8 + 4 * 8 + 2;

/// Bytes before an entry's data: the length and the kind. The length includes the kind.
const ENTRY_HEAD: usize = 4 + 1;

/// Maximum bytes of one entry's data. nats-server refuses to send more.
const DATA_MAX: usize = i32::MAX as usize;

/// The type of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EntryKind {
    /// A proposal. The first byte of the data is its op.
    Normal,
    /// A snapshot from a server before 2.9. Newer servers read it as [`Snapshot`](Self::Snapshot).
    OldSnapshot,
    /// The group's members.
    PeerState,
    /// Adds a member.
    AddPeer,
    /// Removes a member.
    RemovePeer,
    /// Names the target of a leadership transfer.
    LeaderTransfer,
    /// A snapshot that covers all earlier entries.
    Snapshot,
    /// A kind from a newer server, preserved so that it can be forwarded. It must not be applied.
    Unknown(u8),
}

impl EntryKind {
    /// Converts a wire byte to a kind.
    pub const fn from_u8(byte: u8) -> Self {
        match byte {
            0 => Self::Normal,
            1 => Self::OldSnapshot,
            2 => Self::PeerState,
            3 => Self::AddPeer,
            4 => Self::RemovePeer,
            5 => Self::LeaderTransfer,
            6 => Self::Snapshot,
            unknown => Self::Unknown(unknown),
        }
    }

    /// The wire byte of this kind.
    pub const fn as_u8(self) -> u8 {
        match self {
            Self::Normal => 0,
            Self::OldSnapshot => 1,
            Self::PeerState => 2,
            Self::AddPeer => 3,
            Self::RemovePeer => 4,
            Self::LeaderTransfer => 5,
            Self::Snapshot => 6,
            Self::Unknown(byte) => byte,
        }
    }
}

/// One entry of an append entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's type.
    pub kind: EntryKind,
    /// The data, which shares the memory of the decoded message.
    pub data: Bytes,
}

/// The entries of one append entry, validated once and sliced out on demand.
///
/// Cloning does not allocate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entries {
    /// Every length has been validated, and the entries fill the region exactly.
    region: Bytes,
    count: u16,
    /// Whether any entry is not of the kind [`EntryKind::Normal`].
    has_special: bool,
}

impl Entries {
    /// No entries, as in a heartbeat.
    pub const fn empty() -> Self {
        Self { region: Bytes::new(), count: 0, has_special: false }
    }

    /// The number of entries.
    pub const fn len(&self) -> usize {
        self.count as usize
    }

    /// Whether there are no entries.
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The encoded entries.
    pub const fn as_bytes(&self) -> &Bytes {
        &self.region
    }

    /// Iterates over the entries. Each is a shared slice of the message, without allocation. Use
    /// [`views`](Self::views) if borrowing is enough.
    pub fn iter(&self) -> EntriesIter<'_> {
        EntriesIter { region: &self.region, rest: &self.region, left: self.count }
    }

    /// Iterates over each entry's kind and borrowed data, without updating a reference count.
    pub fn views(&self) -> impl Iterator<Item = (EntryKind, &[u8])> {
        let mut rest: &[u8] = &self.region;
        core::iter::from_fn(move || next_view(&mut rest))
    }

    /// Like [`views`](Self::views), without the normal entries. If there are only those, it reads nothing.
    pub(crate) fn special(&self) -> impl Iterator<Item = (EntryKind, &[u8])> {
        let count = if self.has_special { self.len() } else { 0 };
        self.views().take(count).filter(|(kind, _)| *kind != EntryKind::Normal)
    }

    /// Collects the data of all entries of `kind`, in order. Allocates once; each item is a shared
    /// slice of the message.
    pub fn data_of(&self, kind: EntryKind) -> Vec<Bytes> {
        let mut all = Vec::with_capacity(self.len());
        let mut rest: &[u8] = &self.region;
        while let Some((found, data)) = next_view(&mut rest) {
            if found == kind {
                let end = self.region.len() - rest.len();
                all.push(self.region.slice(end - data.len()..end));
            }
        }
        all
    }
}

/// The total length of `count` entries, and whether any is special. Returns `None` if one has no kind
/// or extends past `bytes`.
fn measure_entries(bytes: &[u8], count: u16) -> Option<(usize, bool)> {
    let (mut rest, mut kinds) = (bytes, 0);
    for _ in 0..count {
        let (length, entry) = rest.split_first_chunk()?;
        let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
        kinds |= entry.get(..length)?.first()?;
        rest = entry.get(length..)?;
    }
    Some((bytes.len() - rest.len(), kinds != EntryKind::Normal.as_u8()))
}

/// Whether a valid record has an entry for the state machine.
#[inline]
pub(crate) fn has_normal_entry(record: &[u8]) -> bool {
    entry_of_kind(record, EntryKind::Normal).is_some()
}

/// The data of a valid record's first entry of this kind.
#[inline]
pub(crate) fn entry_of_kind(record: &[u8], wanted: EntryKind) -> Option<&[u8]> {
    let (head, mut rest) = record.split_first_chunk::<HEAD>()?;
    let count = u16::from_le_bytes([head[HEAD - 2], head[HEAD - 1]]);
    let mut entries = core::iter::from_fn(|| next_view(&mut rest)).take(count.into());
    entries.find(|(kind, _)| *kind == wanted).map(|(_, data)| data)
}

/// Splits the next entry off `rest`.
#[inline]
fn next_view<'a>(rest: &mut &'a [u8]) -> Option<(EntryKind, &'a [u8])> {
    // The entries were validated during decoding, so `rest` ends on an entry boundary.
    let (length, entries) = rest.split_first_chunk()?;
    let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
    let (entry, more) = entries.split_at_checked(length)?;
    let (kind, data) = entry.split_first()?;
    *rest = more;
    Some((EntryKind::from_u8(*kind), data))
}

impl<'a> IntoIterator for &'a Entries {
    type Item = Entry;
    type IntoIter = EntriesIter<'a>;
    fn into_iter(self) -> EntriesIter<'a> {
        self.iter()
    }
}

/// An iterator over [`Entries`].
#[derive(Clone, Debug)]
pub struct EntriesIter<'a> {
    region: &'a Bytes,
    /// The unread tail of the region.
    rest: &'a [u8],
    left: u16,
}

impl Iterator for EntriesIter<'_> {
    type Item = Entry;

    #[inline]
    fn next(&mut self) -> Option<Entry> {
        let (kind, data) = next_view(&mut self.rest)?;
        self.left = self.left.saturating_sub(1);
        let end = self.region.len() - self.rest.len();
        Some(Entry { kind, data: self.region.slice(end - data.len()..end) })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (usize::from(self.left), Some(usize::from(self.left)))
    }
}

impl ExactSizeIterator for EntriesIter<'_> {}

/// A leader's AppendEntries RPC: the entries, the log position that they follow, and the commit
/// index.
///
/// Without entries it is a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendEntry {
    /// The leader that sends the entries, or that created them if they come from a log.
    pub leader: Option<PeerId>,
    /// The term in which the entries were proposed.
    pub term: Term,
    /// The sender's commit index.
    pub commit: Index,
    /// The term of the preceding record.
    pub previous_term: Term,
    /// The index of the preceding record. The entries are stored at the next index.
    pub previous_index: Index,
    /// The entries, at most 65,535.
    pub entries: Entries,
    /// The leader's current term if it sends this record as part of a catchup; zero otherwise.
    pub leader_term: Term,
    /// Whether `leader_term` is present on the wire. Servers before 2.11 omit it.
    pub has_leader_term: bool,
}

impl AppendEntry {
    /// Decodes a message and validates every length. Does not allocate; the entries share the
    /// message's memory.
    ///
    /// Bytes after the leader's term are an error, although nats-server ignores them.
    ///
    /// # Errors
    /// [`WireError`] if the message is truncated, an entry has no kind, or there are trailing
    /// bytes.
    pub fn decode(message: &Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::new(FORMAT, message);
        let leader = reader.peer("leader")?;
        let term = Term::new(reader.u64("term")?);
        let commit = Index::new(reader.u64("commit")?);
        let previous_term = Term::new(reader.u64("previous term")?);
        let previous_index = Index::new(reader.u64("previous index")?);
        let count = reader.u16("count")?;
        let entries = Self::decode_entries(&mut reader, message, count)?;
        let has_leader_term = reader.left() > 0;
        let leader_term =
            Term::new(if has_leader_term { reader.uvarint("leader term")? } else { 0 });
        reader.end()?;
        Ok(Self {
            leader,
            term,
            commit,
            previous_term,
            previous_index,
            entries,
            leader_term,
            has_leader_term,
        })
    }

    /// Validates the entries by their lengths alone.
    fn decode_entries(
        reader: &mut Reader<'_>,
        message: &Bytes,
        count: u16,
    ) -> Result<Entries, WireError> {
        let start = reader.offset();
        // The fast path builds no errors, which are large. Malformed input is walked again to find
        // the error.
        let measured = measure_entries(reader.as_slice(), count);
        match measured {
            Some((length, _)) => reader.skip("entries", length as u64)?,
            None => Self::explain_entries(reader, count)?,
        }
        let has_special = measured.is_none_or(|(_, has_special)| has_special);
        Ok(Entries { region: message.slice(start..reader.offset()), count, has_special })
    }

    #[cold]
    fn explain_entries(reader: &mut Reader<'_>, count: u16) -> Result<(), WireError> {
        for _ in 0..count {
            let length = reader.u32("entry length")?;
            if length == 0 {
                return Err(reader.error(
                    "entry length",
                    Fault::Value { expected: "at least 1, for the kind", found: 0 },
                ));
            }
            reader.skip("entry", u64::from(length))?;
        }
        Ok(())
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub fn encoded_len(&self) -> usize {
        let leader_term =
            if self.has_leader_term { varint::len(self.leader_term.get()) } else { 0 };
        HEAD + self.entries.region.len() + leader_term
    }

    /// Appends the message. The entries are copied in one piece.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.reserve(self.encoded_len());
        let Self { leader, term, commit, previous_term, previous_index, .. } = *self;
        let count = self.entries.count;
        buffer.put_slice(&head(leader, term, commit, previous_term, previous_index, count));
        buffer.put_slice(&self.entries.region);
        if self.has_leader_term {
            varint::put(buffer, self.leader_term.get());
        }
    }

    /// Encodes the message into a new buffer.
    pub fn to_bytes(&self) -> Bytes {
        encoded(self.encoded_len(), |buffer| self.encode(buffer))
    }
}

/// The bytes before the entries.
#[inline]
fn head(
    leader: Option<PeerId>,
    term: Term,
    commit: Index,
    previous_term: Term,
    previous_index: Index,
    count: u16,
) -> [u8; HEAD] {
    let mut head = [0; HEAD];
    let mut rest = head.as_mut_slice();
    rest.put_slice(&leader.map_or([0; 8], |peer| *peer.as_bytes()));
    rest.put_u64_le(term.get());
    rest.put_u64_le(commit.get());
    rest.put_u64_le(previous_term.get());
    rest.put_u64_le(previous_index.get());
    rest.put_u16_le(count);
    head
}

/// Builds a leader's append entry. Proposals are written directly into the message, so that each is
/// copied only once.
#[derive(Debug)]
pub struct AppendEntryBuilder {
    /// Starts with space for the header, which is known only at the end.
    message: Vec<u8>,
    count: u16,
}

impl Default for AppendEntryBuilder {
    fn default() -> Self {
        Self::new()
    }
}

impl AppendEntryBuilder {
    /// Creates an empty builder with enough capacity for a heartbeat.
    pub fn new() -> Self {
        Self::with_capacity(0)
    }

    /// Creates an empty builder with capacity for `entries` bytes of entries. Those bytes, the
    /// header and the zero leader term of a live (non-catchup) message fill the allocation exactly.
    #[inline]
    pub fn with_capacity(entries: usize) -> Self {
        let capacity = HEAD.saturating_add(entries).saturating_add(varint::len(0));
        let mut message = Vec::with_capacity(capacity);
        message.resize(HEAD, 0);
        Self { message, count: 0 }
    }

    /// The encoded length of an entry with `data` bytes of data.
    pub const fn entry_len(data: usize) -> usize {
        data.saturating_add(ENTRY_HEAD)
    }

    /// Appends an entry. Returns `false`, without appending, if the builder already has 65,535
    /// entries or the data exceeds nats-server's limit of 2 GiB.
    #[inline]
    #[must_use]
    pub fn push(&mut self, kind: EntryKind, data: &[u8]) -> bool {
        let accepted = self.begin(kind, data.len());
        if accepted {
            self.message.extend_from_slice(data);
        }
        accepted
    }

    /// Appends an entry whose data is the `exact_len` bytes that `write` appends to the message.
    /// Returns `false` in the same cases as [`push`](Self::push), without calling `write`.
    ///
    /// # Panics
    /// If `write` does not append exactly `exact_len` bytes, which would corrupt the message.
    #[inline]
    #[must_use]
    pub fn push_with(
        &mut self,
        kind: EntryKind,
        exact_len: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> bool {
        if !self.begin(kind, exact_len) {
            return false;
        }
        let end = self.message.len() + exact_len;
        write(&mut self.message);
        assert_eq!(self.message.len(), end, "the writer must append exactly exact_len bytes");
        true
    }

    /// Writes an entry's length and kind and counts it. Returns `false` if it exceeds a limit.
    #[inline]
    fn begin(&mut self, kind: EntryKind, data: usize) -> bool {
        if self.count == u16::MAX || data > DATA_MAX {
            return false;
        }
        self.count += 1;
        // The check above ensures that the length, including the kind byte, fits in 32 bits.
        let [a, b, c, d] = (data as u32 + 1).to_le_bytes();
        self.message.extend_from_slice(&[a, b, c, d, kind.as_u8()]);
        true
    }

    /// The number of entries.
    pub const fn len(&self) -> usize {
        self.count as usize
    }

    /// Whether there are no entries.
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The current length of the message in bytes, including the header.
    pub const fn byte_len(&self) -> usize {
        self.message.len()
    }

    /// The current length of the entries in bytes.
    pub const fn entries_len(&self) -> usize {
        self.message.len().saturating_sub(HEAD)
    }

    /// Fills in the header, appends the leader's term and returns the message.
    #[inline]
    pub fn finish(
        mut self,
        leader: impl Into<Option<PeerId>>,
        term: Term,
        commit: Index,
        previous_term: Term,
        previous_index: Index,
        leader_term: Term,
    ) -> Bytes {
        let head = head(leader.into(), term, commit, previous_term, previous_index, self.count);
        // The constructor reserved these bytes, and entries are only appended after them.
        self.message[..HEAD].copy_from_slice(&head);
        varint::put(&mut self.message, leader_term.get());
        if self.message.capacity() / 2 > self.message.len() {
            // The message is long-lived and would pin its unused capacity.
            self.message.shrink_to_fit();
        }
        Bytes::from(self.message)
    }
}
