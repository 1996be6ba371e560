//! Decodes a log entry of the meta group according to its op.
//!
//! Upstream: `applyMetaEntries` in `server/jetstream_cluster.go`.

use alloc::boxed::Box;

use bytes::Bytes;

use super::assignment::{ConsumerAssignment, StreamAssignment};
use crate::limits::Limits;
use crate::wire::error::WireError;
use crate::wire::op::Op;

/// The operation in a log entry of the meta group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MetaOp {
    /// Assign a stream (op 0).
    AssignStream(Box<StreamAssignment>),
    /// Update an assigned stream (op 11).
    UpdateStream(Box<StreamAssignment>),
    /// Remove a stream, and its consumers with it (op 2).
    RemoveStream(Box<StreamAssignment>),
    /// Assign or update a consumer (ops 1 and 9).
    AssignConsumer(Box<ConsumerAssignment>),
    /// Remove a consumer (op 3).
    RemoveConsumer(Box<ConsumerAssignment>),
    /// A stream's group has reached its target membership, which the assignment lists (op 252).
    StreamResized(Box<StreamAssignment>),
    /// A consumer's group has reached its target membership, which the assignment lists (op 254).
    ConsumerResized(Box<ConsumerAssignment>),
    /// An op that does not belong to the meta group or comes from a newer server, preserved so that
    /// it can be forwarded. A replica that has to apply it must stop, because the effect is
    /// unknown.
    Unknown {
        /// The op.
        op: Op,
        /// The entry's complete data, including the op byte.
        bytes: Bytes,
    },
}

impl MetaOp {
    /// Decodes an entry's data. Allocates for the document's contents.
    ///
    /// # Errors
    /// [`WireError`] if `data` is empty, or as for [`StreamAssignment::decode`] and
    /// [`ConsumerAssignment::decode`].
    pub fn decode(data: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        let stream = || StreamAssignment::decode(data, limits).map(Box::new);
        let consumer = || ConsumerAssignment::decode(data, limits).map(Box::new);
        Ok(match Op::of(data)? {
            Op::AssignStream => Self::AssignStream(stream()?),
            Op::UpdateStream => Self::UpdateStream(stream()?),
            Op::RemoveStream => Self::RemoveStream(stream()?),
            Op::StreamResized => Self::StreamResized(stream()?),
            Op::AssignConsumer | Op::AssignCompressedConsumer => Self::AssignConsumer(consumer()?),
            Op::RemoveConsumer => Self::RemoveConsumer(consumer()?),
            Op::ConsumerResized => Self::ConsumerResized(consumer()?),
            op => Self::Unknown { op, bytes: data.clone() },
        })
    }
}
