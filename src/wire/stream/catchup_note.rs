//! The control messages of a stream catchup: an empty message, or a reason to stop.
//!
//! Upstream: the exits of `runCatchup`, and `notifyLeaderStopCatchup` in `processSnapshot`, in
//! `server/jetstream_cluster.go`. A note has no op byte; a message with an op is never empty.

use bytes::Bytes;

use crate::wire::codec::buffer::Buffer;

/// A catchup control message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatchupNote {
    /// From the server: the catchup is complete. From the follower: the message that carried this
    /// reply subject is stored.
    Done,
    /// From the follower: stop sending, for the given reason. The text is never empty.
    Stop(Bytes),
}

impl CatchupNote {
    /// Whether a message from the server ends the catchup.
    pub const fn is_done(message: &[u8]) -> bool {
        message.is_empty()
    }

    /// Creates a follower's request to stop. An empty reason is replaced by "no reason".
    pub fn stop(reason: &str) -> Self {
        let reason = if reason.is_empty() { "no reason" } else { reason };
        Self::Stop(Bytes::copy_from_slice(reason.as_bytes()))
    }

    /// Decodes a follower's note; any input is valid. The reason shares the input's memory.
    pub fn decode(message: &Bytes) -> Self {
        if message.is_empty() { Self::Done } else { Self::Stop(message.clone()) }
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub const fn encoded_len(&self) -> usize {
        match self {
            Self::Done => 0,
            Self::Stop(reason) => reason.len(),
        }
    }

    /// Appends the note. Grows `buffer` at most once.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.extend_from_slice(&self.to_bytes());
    }

    /// Returns the encoded note. A reason is shared, not copied.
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
