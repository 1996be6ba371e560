//! The bytes that wait for a connection. The receivers of a large message share its payload.
//!
//! Invariant: a shared payload counts once, until the last connection has written or dropped it.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use bytes::Bytes;

/// The size from which a payload is shared instead of copied.
pub(crate) const SHARED_FROM: usize = 4096;
/// The size at which a buffer stops growing, and the amount that a driver takes at once.
const CHUNK_BYTES: usize = 256 << 10;

/// The address and the length of a payload's bytes.
type PayloadId = (usize, usize);

/// The shared payloads, each with the number of connections that hold it.
#[derive(Debug, Default)]
pub(crate) struct Payloads {
    /// Each entry keeps its address in use.
    all: BTreeMap<PayloadId, (Bytes, usize)>,
    pub(crate) bytes: usize,
}

impl Payloads {
    fn hold(&mut self, payload: &Bytes) -> PayloadId {
        let id = (payload.as_ptr().addr(), payload.len());
        let add = || {
            self.bytes += payload.len();
            (payload.clone(), 0)
        };
        self.all.entry(id).or_insert_with(add).1 += 1;
        id
    }

    /// Returns the payload's length.
    fn release(&mut self, id: PayloadId) -> usize {
        let Some((payload, holders)) = self.all.get_mut(&id) else { return 0 };
        let length = payload.len();
        *holders -= 1;
        if *holders == 0 {
            self.all.remove(&id);
            self.bytes -= length;
        }
        length
    }
}

#[derive(Debug, Default)]
pub(crate) struct Output {
    chunks: VecDeque<Bytes>,
    /// The bytes after the last chunk.
    tail: Vec<u8>,
    /// The totals of the bytes that have left `tail`, and that the driver has written.
    sealed: usize,
    written: usize,
    /// The unwritten shared payloads, each with the value of `sealed` at its end.
    shared: VecDeque<(PayloadId, usize)>,
    shared_bytes: usize,
    /// Some totals at which an operation ends, so that the output can be cut there.
    ends: VecDeque<usize>,
}

impl Output {
    pub(crate) const fn pending(&self) -> usize {
        self.sealed - self.written + self.tail.len()
    }

    /// The pending bytes that no other connection shares.
    pub(crate) const fn own(&self) -> usize {
        self.pending().saturating_sub(self.shared_bytes)
    }

    /// The buffer to append to.
    pub(crate) fn buffer(&mut self) -> &mut Vec<u8> {
        if self.tail.len() >= CHUNK_BYTES {
            // A backlog would otherwise reserve up to twice what it counts.
            self.tail.shrink_to_fit();
            self.seal();
        }
        &mut self.tail
    }

    fn seal(&mut self) {
        if !self.tail.is_empty() {
            self.sealed += self.tail.len();
            self.chunks.push_back(take(&mut self.tail).into());
        }
    }

    /// Notes that the output ends with a whole operation.
    pub(crate) fn note_end(&mut self) {
        let end = self.sealed + self.tail.len();
        if end - self.ends.back().copied().unwrap_or(self.written) >= CHUNK_BYTES / 16 {
            self.ends.push_back(end);
        }
    }

    /// Drops the output that the driver has not taken, except for the rest of an operation.
    pub(crate) fn cut(&mut self) {
        self.seal();
        let taken = self.sealed - self.chunks.iter().map(Bytes::len).sum::<usize>();
        let first = self.ends.iter().find(|end| **end >= taken).filter(|_| taken > 0);
        let end = first.copied().unwrap_or(if taken > 0 { self.sealed } else { 0 });
        let mut left = end - taken;
        self.chunks.retain_mut(|chunk| {
            chunk.truncate(left);
            left -= chunk.len();
            !chunk.is_empty()
        });
        (self.sealed, self.ends) = (end, VecDeque::new());
    }

    pub(crate) fn share(&mut self, payloads: &mut Payloads, payload: &Bytes) {
        self.seal();
        let id = payloads.hold(payload);
        self.sealed += payload.len();
        self.shared_bytes += payload.len();
        self.shared.push_back((id, self.sealed));
        self.chunks.push_back(payload.clone());
    }

    pub(crate) fn take_all(&mut self) -> Vec<u8> {
        self.seal();
        Vec::from(take(&mut self.chunks)).concat()
    }

    pub(crate) fn take_chunks(&mut self) -> VecDeque<Bytes> {
        if self.chunks.is_empty() || self.pending() <= 4 * CHUNK_BYTES {
            self.seal();
            return take(&mut self.chunks);
        }
        let mut bytes = 0;
        let fits = |chunk: &&Bytes| {
            bytes += chunk.len();
            bytes <= 4 * CHUNK_BYTES
        };
        let count = self.chunks.iter().take_while(fits).count();
        self.chunks.drain(..count.max(1)).collect()
    }

    pub(crate) fn written(&mut self, payloads: &mut Payloads, bytes: usize) {
        self.written = self.written.saturating_add(bytes).min(self.sealed);
        while let Some((id, _)) = self.shared.pop_front_if(|(_, end)| *end <= self.written) {
            self.shared_bytes -= payloads.release(id);
        }
        while self.ends.pop_front_if(|end| *end < self.written).is_some() {}
        if self.pending() == 0 {
            *self = Self::default();
        }
    }

    /// Stops counting the shared payloads, because the connection is closed.
    pub(crate) fn release(&mut self, payloads: &mut Payloads) {
        take(&mut self.shared).into_iter().for_each(|(id, _)| _ = payloads.release(id));
    }
}
