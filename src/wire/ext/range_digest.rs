//! A digest of a range of messages, with which two replicas check that they hold the same data.
//!
//! Each message's hash covers everything that a client can read. The digest is the sum of the
//! hashes, so it does not depend on the order or batches in which messages are read. The hash has
//! no secret key: it detects faults, not malicious peers.

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::ids::Sequence;
use crate::wire::stream::message::StreamMessageView;

/// The digest of a set of stream messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RangeDigest {
    /// The number of messages.
    pub messages: u64,
    /// The wrapping sum of their hashes.
    pub sum: u64,
}

impl RangeDigest {
    /// Adds the message stored at `sequence`. Does not allocate.
    ///
    /// The hash covers the sequence, timestamp, subject, header and payload. It does not depend on
    /// the storage format or on the other fields of the proposal.
    pub fn add(&mut self, sequence: Sequence, message: &StreamMessageView<'_>) {
        let StreamMessageView { subject, header, payload, timestamp, .. } = *message;
        // Hashing each field separately makes the boundaries between them significant.
        let parts = [subject, header, payload].map(XxHash3_64::oneshot);
        let all = [sequence.get(), timestamp.cast_unsigned(), parts[0], parts[1], parts[2]];
        let hash = XxHash3_64::oneshot(all.map(u64::to_le_bytes).as_flattened());
        self.messages += 1;
        self.sum = self.sum.wrapping_add(hash);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: StreamMessageView<'_> = StreamMessageView {
        subject: b"s.a",
        reply: b"",
        header: b"NATS/1.0\r\n\r\n",
        payload: b"payload",
        sequence: Sequence::new(7),
        timestamp: 1_700_000_000_000_000_000,
        sourced: false,
        unknown_flags: 0,
    };

    fn digest(messages: &[(u64, StreamMessageView<'_>)]) -> RangeDigest {
        let mut digest = RangeDigest::default();
        messages.iter().for_each(|(at, message)| digest.add(Sequence::new(*at), message));
        digest
    }

    #[test]
    fn every_version_has_the_same() {
        let sum = 12_868_862_889_678_998_015;
        assert_eq!(digest(&[(3, MESSAGE)]), RangeDigest { messages: 1, sum });
    }

    #[test]
    fn the_order_does_not_matter() {
        let [one, two] = [(3, MESSAGE), (4, MESSAGE)];
        assert_eq!(digest(&[one, two]), digest(&[two, one]));
        assert_ne!(digest(&[one, two]), digest(&[one, one]));
    }

    #[test]
    fn all_that_a_client_reads_counts_and_nothing_else() {
        let same = StreamMessageView { sequence: Sequence::new(9), reply: b"r", ..MESSAGE };
        assert_eq!(digest(&[(3, same)]), digest(&[(3, MESSAGE)]));
        let others = [
            StreamMessageView { subject: b"s.b", ..MESSAGE },
            StreamMessageView { header: b"", ..MESSAGE },
            StreamMessageView { payload: b"payloae", ..MESSAGE },
            StreamMessageView { timestamp: MESSAGE.timestamp + 1, ..MESSAGE },
            // The same bytes, cut elsewhere.
            StreamMessageView { subject: b"s.aNATS/1.0\r\n\r\n", header: b"", ..MESSAGE },
        ];
        for other in others {
            assert_ne!(digest(&[(3, other)]), digest(&[(3, MESSAGE)]), "{other:?}");
        }
        assert_ne!(digest(&[(4, MESSAGE)]), digest(&[(3, MESSAGE)]));
    }
}
