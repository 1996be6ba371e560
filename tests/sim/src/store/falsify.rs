//! Falsifies messages as a bug or a faulty CPU would: the payload changes, and the checksum is
//! valid.

use bytes::{Bytes, BytesMut};
use jetwake::ids::Sequence;
use jetwake::limits::Limits;
use jetwake::wire::{StreamMessage, StreamMessageView};

use super::Store;

impl Store {
    /// Changes a message's payload. Returns false if there is no such message, or its payload is
    /// empty.
    pub fn falsify(&mut self, sequence: Sequence) -> bool {
        let Some(record) = self.data.messages.get_mut(&sequence) else { return false };
        let Some(other) = falsified(record) else { return false };
        self.falsified.insert(sequence, other.clone());
        *record = other;
        true
    }

    /// Whether no falsified message remains.
    pub fn is_true(&self) -> bool {
        self.falsified
            .iter()
            .all(|(sequence, record)| self.data.messages.get(sequence) != Some(record))
    }
}

fn falsified(record: &Bytes) -> Option<Bytes> {
    let message = StreamMessage::decode(record, &Limits::default()).ok()?;
    let mut payload = message.payload().to_vec();
    let first = payload.first_mut()?;
    // Unlike a bit flip, a second increment does not restore the original.
    *first = first.wrapping_add(1);
    let mut record = BytesMut::new();
    let other = StreamMessageView { payload: &payload, ..message.view() };
    other.encode_allow_compress(&mut record).ok()?;
    Some(record.freeze())
}
