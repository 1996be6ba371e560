//! A member's request for a log record that is corrupt on its own disk. The response is the record.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::envelope::Envelope;
use crate::ids::{Index, PeerId, Term};
use crate::wire::error::WireError;

const ENVELOPE: Envelope = Envelope {
    format: "record_request",
    magic: *b"\xfdjtr",
    description: "a request for a log record",
};

/// A request for one record of any log that contains the record at `anchor_index` and
/// `anchor_term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRequest {
    /// The member whose record is corrupt.
    pub sender: PeerId,
    /// The requested record. It is not after the anchor.
    pub index: Index,
    /// The index of a record that the sender has.
    pub anchor_index: Index,
    /// That record's term.
    pub anchor_term: Term,
}

impl RecordRequest {
    /// Encodes the request. It shares a subject with vote requests, so it is padded to exceed their
    /// length: no other version may take it for one.
    pub fn to_bytes(self) -> Bytes {
        crate::wire::encoded(0, |buffer| ENVELOPE.seal(&self, &[0; 16], buffer))
    }

    /// Whether a message on the subject for votes is a record request.
    pub fn is_one(bytes: &[u8]) -> bool {
        bytes.len() > crate::wire::VoteRequest::LEN && ENVELOPE.has_magic(bytes)
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// [`WireError`] if the message is corrupt, or is no record request.
    pub fn decode(message: &Bytes) -> Result<Self, WireError> {
        ENVELOPE.open(message).map(|(request, _padding)| request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::ext::envelope::assert_detects_corruption;

    #[test]
    fn the_shortest_request_is_decoded_and_is_not_a_vote_request() {
        let (sender, index) = (PeerId::from_name("n1"), Index::new(1));
        let request =
            RecordRequest { sender, index, anchor_index: index, anchor_term: Term::new(1) };
        let bytes = request.to_bytes();
        assert!(RecordRequest::is_one(&bytes));
        assert!(crate::wire::VoteRequest::decode(&bytes).is_err());
        assert_eq!(RecordRequest::decode(&bytes), Ok(request));
        assert_detects_corruption(&bytes, RecordRequest::decode);
    }
}
