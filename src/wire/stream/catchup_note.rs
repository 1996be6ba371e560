//! What the two sides of a stream's catchup say to each other beside messages: nothing, or a reason.
//!
//! Upstream: the ends of `runCatchup`, and `notifyLeaderStopCatchup` of `processSnapshot`, in
//! `server/jetstream_cluster.go`. It has no op: an op's message is never empty.

use bytes::Bytes;

use crate::wire::codec::buffer::Buffer;

/// A message without an op.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatchupNote {
    /// From the server: that was all. From the follower: what came with this reply subject is stored.
    Done,
    /// From the follower: send no more, because of this, in words. Never empty.
    Stop(Bytes),
}

impl CatchupNote {
    /// Whether a server's message ends its catchup.
    pub const fn is_done(message: &[u8]) -> bool {
        message.is_empty()
    }

    /// A follower's reason to stop; one that has no words is told as such.
    pub fn stop(reason: &str) -> Self {
        let reason = if reason.is_empty() { "no reason" } else { reason };
        Self::Stop(Bytes::copy_from_slice(reason.as_bytes()))
    }

    /// Reads what a follower says: any bytes are a note. The reason is a slice of them, and takes no memory.
    pub fn decode(message: &Bytes) -> Self {
        if message.is_empty() { Self::Done } else { Self::Stop(message.clone()) }
    }

    /// How many bytes [`encode`](Self::encode) appends.
    pub const fn encoded_len(&self) -> usize {
        match self {
            Self::Done => 0,
            Self::Stop(reason) => reason.len(),
        }
    }

    /// Appends the note, with one growth at most.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.extend_from_slice(&self.to_bytes());
    }

    /// The note; a reason is shared, not copied.
    pub fn to_bytes(&self) -> Bytes {
        match self {
            Self::Done => Bytes::new(),
            Self::Stop(reason) => reason.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_never_taken_for_the_end() {
        for (note, bytes) in [
            (CatchupNote::Done, &b""[..]),
            (CatchupNote::stop("no space left"), b"no space left"),
            (CatchupNote::stop(""), b"no reason"),
        ] {
            let mut buffer = alloc::vec::Vec::from(*b"before");
            note.encode(&mut buffer);
            assert_eq!((&buffer[6..], note.encoded_len()), (bytes, bytes.len()));
            assert_eq!(note.to_bytes(), bytes);
            assert_eq!(CatchupNote::decode(&note.to_bytes()), note);
            assert_eq!(CatchupNote::is_done(bytes), note == CatchupNote::Done);
        }
    }
}
