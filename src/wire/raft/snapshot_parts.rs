//! Reads and writes a snapshot file in parts, without holding all of it in memory.
//!
//! The bytes are the same as those of [`RaftSnapshot`](crate::wire::RaftSnapshot); the hash is
//! computed incrementally.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use bytes::{Bytes, BytesMut};

use super::snapshot::{FORMAT, HASH, RaftSnapshot, key};
use crate::ids::{GroupName, Index, Term};
use crate::limits::Limits;
use crate::wire::Elections;
use crate::wire::codec::reader::Reader;
use crate::wire::error::{Fault, WireError};
use highway::{HighwayHash, HighwayHasher};

/// Bytes before the peer state: term, index, and the peer state's length.
const FIXED: usize = 8 + 8 + 4;

/// The hash at the end of a snapshot file.
pub type SnapshotSeal = [u8; HASH];

/// Computes the hash of a snapshot file incrementally.
pub struct SnapshotHash(Box<HighwayHasher>);

impl SnapshotHash {
    /// Starts a hash keyed for `group`.
    pub fn new(group: &GroupName) -> Self {
        Self(Box::new(HighwayHasher::new(key(group))))
    }

    /// Hashes the next bytes of the file.
    pub fn append(&mut self, bytes: &[u8]) {
        self.0.append(bytes);
    }

    /// Returns the hash to write after all appended bytes.
    pub fn seal(self) -> SnapshotSeal {
        self.0.finalize64().to_le_bytes()
    }
}

impl fmt::Debug for SnapshotHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SnapshotHash")
    }
}

/// The header of a snapshot file: everything before the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHead {
    /// The term of the last record that the snapshot covers.
    pub last_term: Term,
    /// The index of that record.
    pub last_index: Index,
    /// The encoded [`PeerState`](crate::wire::PeerState).
    pub peer_state: Bytes,
}

impl SnapshotHead {
    /// The number of bytes that [`to_bytes`](Self::to_bytes) returns.
    pub const fn encoded_len(&self) -> usize {
        FIXED + self.peer_state.len()
    }

    /// Encodes the header.
    ///
    /// # Panics
    /// If the peer state is longer than 4 GiB, which no real group reaches.
    pub fn to_bytes(&self) -> Bytes {
        let peer_state =
            u32::try_from(self.peer_state.len()).expect("the peer state is shorter than 4 GiB");
        let mut bytes = BytesMut::with_capacity(self.encoded_len());
        bytes.extend_from_slice(&self.last_term.get().to_le_bytes());
        bytes.extend_from_slice(&self.last_index.get().to_le_bytes());
        bytes.extend_from_slice(&peer_state.to_le_bytes());
        bytes.extend_from_slice(&self.peer_state);
        bytes.freeze()
    }
}

/// Reads a snapshot file from consecutive parts, and verifies its hash at the last part.
///
/// It retains the header and the hash, but no data.
#[derive(Debug)]
pub struct SnapshotReader {
    length: u64,
    read: u64,
    /// Maximum length of the peer state in bytes.
    max_peer_state_len: u64,
    head_bytes: BytesMut,
    head: Option<SnapshotHead>,
    hash: Option<SnapshotHash>,
    seal: Vec<u8>,
    /// The first header or hash error, which is permanent.
    failure: Option<Box<WireError>>,
}

impl SnapshotReader {
    /// Creates a reader for a file of `length` bytes.
    ///
    /// # Errors
    /// [`WireError`] if `length` is too short for a snapshot.
    pub fn new(group: &GroupName, length: u64, limits: &Limits) -> Result<Self, WireError> {
        let expected = RaftSnapshot::LEN_MIN as u64;
        if length < expected {
            let found = usize::try_from(length).unwrap_or(0);
            return Err(error("snapshot", 0, Fault::Short { expected, found }));
        }
        Ok(Self {
            length,
            read: 0,
            max_peer_state_len: (10 + 8 * limits.members + Elections::MAX_BYTES) as u64,
            head_bytes: BytesMut::new(),
            head: None,
            hash: Some(SnapshotHash::new(group)),
            seal: Vec::new(),
            failure: None,
        })
    }

    /// The number of bytes pushed so far, which is the offset of the next part.
    pub const fn read(&self) -> u64 {
        self.read
    }

    /// The length of the file in bytes.
    pub const fn length(&self) -> u64 {
        self.length
    }

    /// Whether all parts have been pushed.
    pub const fn is_complete(&self) -> bool {
        self.read == self.length
    }

    /// Consumes the next part and returns the slice of it that is snapshot data. The data is
    /// unverified until the last part has been pushed.
    ///
    /// # Errors
    /// [`WireError`] if the part is empty before the end of the file or extends past it, if the
    /// header is invalid, or if the hash does not match at the last part (the file is corrupt or
    /// belongs to another group). Header and hash errors are permanent: every later call returns
    /// them again.
    pub fn push(&mut self, part: &Bytes) -> Result<Bytes, WireError> {
        if let Some(error) = self.failure.as_deref() {
            return Err(error.clone());
        }
        let (at, left) = (self.offset(), self.length - self.read);
        if part.is_empty() && left > 0 {
            return Err(error("data", at, Fault::Short { expected: left, found: 0 }));
        }
        let bytes = part.len() as u64;
        if bytes > left {
            let more = usize::try_from(bytes - left).unwrap_or(usize::MAX);
            return Err(error("data", at, Fault::Trailing(more)));
        }
        self.take_part(part).inspect_err(|error| self.failure = Some(Box::new(error.clone())))
    }

    /// Consumes a part that lies within the file, and returns its data.
    fn take_part(&mut self, part: &Bytes) -> Result<Bytes, WireError> {
        let bytes = part.len() as u64;
        let sealed = self.length - HASH as u64;
        let sealed = sealed.saturating_sub(self.read).min(bytes);
        // `sealed` is at most the part's length.
        let mut data = part.clone();
        let seal = data.split_off(sealed as usize);
        if let Some(hash) = &mut self.hash {
            hash.append(&data);
        }
        self.seal.extend_from_slice(&seal);
        self.read += bytes;
        while self.head.is_none() {
            if !self.read_head(&mut data)? {
                return Ok(Bytes::new());
            }
        }
        if self.is_complete() && self.hash.take().is_some_and(|hash| hash.seal()[..] != self.seal) {
            let at = self.offset().saturating_sub(HASH);
            return Err(error("hash", at, Fault::Checksum));
        }
        Ok(data)
    }

    /// Moves header bytes out of `data`. Returns `false` if it needs more input.
    fn read_head(&mut self, data: &mut Bytes) -> Result<bool, WireError> {
        let peers = match self.head_bytes.first_chunk::<FIXED>() {
            None => 0,
            Some([.., a, b, c, d]) => u32::from_le_bytes([*a, *b, *c, *d]) as usize,
        };
        let head_len = FIXED + peers;
        let take = (head_len - self.head_bytes.len()).min(data.len());
        self.head_bytes.extend_from_slice(&data.split_to(take));
        if self.head_bytes.len() < head_len {
            return Ok(false);
        }
        if let Some([.., a, b, c, d]) = self.head_bytes.first_chunk::<FIXED>()
            && self.head_bytes.len() == FIXED
        {
            let found = u64::from(u32::from_le_bytes([*a, *b, *c, *d]));
            let available = self.length - RaftSnapshot::LEN_MIN as u64;
            let limit = available.min(self.max_peer_state_len);
            if found > limit {
                let fault = Fault::TooLarge { limit, found };
                return Err(error("peer state length", FIXED - 4, fault));
            }
            if found > 0 {
                return Ok(true);
            }
        }
        let head_bytes = core::mem::take(&mut self.head_bytes).freeze();
        let mut reader = Reader::new(FORMAT, &head_bytes);
        self.head = Some(SnapshotHead {
            last_term: Term::new(reader.u64("last term")?),
            last_index: Index::new(reader.u64("last index")?),
            peer_state: head_bytes.slice(FIXED..),
        });
        Ok(true)
    }

    /// Returns the file's header and hash.
    ///
    /// # Errors
    /// [`WireError`] if parts are missing, or the header or hash was invalid.
    pub fn finish(self) -> Result<(SnapshotHead, SnapshotSeal), WireError> {
        if let Some(error) = self.failure {
            return Err(*error);
        }
        let at = self.offset();
        match (self.head, SnapshotSeal::try_from(&self.seal[..])) {
            (Some(head), Ok(seal)) => Ok((head, seal)),
            _ => {
                let expected = self.length - self.read;
                Err(error("data", at, Fault::Short { expected, found: 0 }))
            }
        }
    }

    fn offset(&self) -> usize {
        usize::try_from(self.read).unwrap_or(usize::MAX)
    }
}

const fn error(field: &'static str, offset: usize, fault: Fault) -> WireError {
    WireError { format: FORMAT, field, offset, fault }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group() -> GroupName {
        GroupName::new("G").unwrap()
    }

    fn file(peers: usize, data: usize) -> (RaftSnapshot, Bytes) {
        let bytes = |length: usize| (0..length).map(|at| (at * 7) as u8).collect::<Vec<u8>>();
        let snapshot = RaftSnapshot {
            last_term: Term::new(3),
            last_index: Index::new(9),
            peer_state: bytes(peers).into(),
            data: bytes(data).into(),
        };
        let file = snapshot.to_bytes(&group());
        (snapshot, file)
    }

    fn start(file: &[u8]) -> SnapshotReader {
        SnapshotReader::new(&group(), file.len() as u64, &Limits::default()).unwrap()
    }

    type Read = (Vec<u8>, SnapshotHead, SnapshotSeal);

    fn read(file: &Bytes, part: usize) -> Result<Read, WireError> {
        let mut reader = start(file);
        let mut data = Vec::new();
        for part in file.chunks(part) {
            data.extend_from_slice(&reader.push(&Bytes::copy_from_slice(part))?);
        }
        let (head, seal) = reader.finish()?;
        Ok((data, head, seal))
    }

    #[test]
    fn parts_of_any_size_give_what_the_whole_file_holds() {
        for (peers, data) in [(0, 0), (0, 1), (26, 0), (26, 100), (34, 1000)] {
            let (snapshot, file) = file(peers, data);
            for part in [1, 2, 7, 8, 19, 20, 21, 64, 4096] {
                let (data, head, seal) = read(&file, part).unwrap();
                assert_eq!(data, snapshot.data, "{part}");
                assert_eq!(seal[..], file[file.len() - HASH..]);
                assert_eq!(head.to_bytes(), file[..head.encoded_len()]);
                assert_eq!(head.peer_state, snapshot.peer_state);
            }
        }
    }

    #[test]
    fn any_bit_that_flips_is_found() {
        let (_, file) = file(26, 60);
        for at in 0..file.len() {
            let mut spoilt = file.to_vec();
            spoilt[at] ^= 0x10;
            assert!(read(&spoilt.into(), 16).is_err(), "byte {at}");
        }
    }

    #[test]
    fn parts_that_are_missing_or_too_many_are_found() {
        let (_, file) = file(26, 60);
        let mut reader = start(&file);
        reader.push(&file.slice(..40)).unwrap();
        assert!(matches!(reader.push(&Bytes::new()).unwrap_err().fault, Fault::Short { .. }));
        let beyond = reader.push(&file).unwrap_err();
        assert_eq!(beyond.fault, Fault::Trailing(40));
        assert!(reader.finish().is_err());
        assert!(start(&file).finish().is_err());
        assert!(SnapshotReader::new(&group(), 27, &Limits::default()).is_err());
    }

    #[test]
    fn a_peer_state_that_claims_too_much_takes_no_memory() {
        let (_, file) = file(26, 60);
        let mut spoilt = file.to_vec();
        spoilt[16..20].copy_from_slice(&u32::MAX.to_le_bytes());
        let error = read(&spoilt.into(), 16).unwrap_err();
        assert_eq!(error.fault, Fault::TooLarge { limit: 86, found: u64::from(u32::MAX) });
    }

    #[test]
    fn a_file_whose_hash_was_refused_stays_refused() {
        let mut spoilt = file(26, 60).1.to_vec();
        spoilt[50] ^= 1;
        let mut reader = start(&spoilt);
        let error = reader.push(&spoilt.into()).unwrap_err();
        assert_eq!(error.fault, Fault::Checksum);
        assert_eq!(reader.finish(), Err(error));
    }

    #[test]
    fn a_peer_state_that_was_refused_is_not_taken_from_later_parts() {
        let (_, file) = file(11 + 8 * Limits::default().members + Elections::MAX_BYTES, 60);
        let mut reader = start(&file);
        let error = reader.push(&file.slice(..FIXED)).unwrap_err();
        assert_eq!(reader.push(&file.slice(FIXED..)), Err(error.clone()));
        assert_eq!(reader.finish(), Err(error));
    }
}
