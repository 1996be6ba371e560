//! Replicates an application's state: the [`StateMachine`] trait, and the [`Adapter`] that performs
//! the commands of a plain group for it. A state in a database implements [`DurableMachine`] instead.
//! [`Sessions`] adds client sessions to the former, and [`SessionTable`] to the latter.
//!
//! `docs/embedding.md` and the crate's `examples/` show complete drivers.

mod adapter;
mod codec;
mod directory;
mod durable;
pub(crate) mod placed;
mod session_table;
mod sessions;
mod snapshot;

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::ids::{GroupName, Index};

#[doc(no_inline)]
pub use crate::event::SessionCapacity;
pub use adapter::{Adapter, Reply};
pub use codec::OutputCodec;
pub use directory::Directory;
pub use durable::{DurableMachine, ExportedParts, MachineError};
pub(crate) use placed::ACCOUNT;
pub use placed::{PlacedGroup, check_name, kind_tag};
pub use session_table::{SessionId, SessionOutput, SessionTable};
pub use sessions::Sessions;

const NO_QUERIES: &str = "the state machine answers no queries";

/// The reason why a state machine cannot restore a snapshot.
pub type RestoreError = Box<dyn core::error::Error + Send + Sync>;

/// A state as a sequence of parts of any size. The snapshot is their concatenation.
pub type SnapshotParts = Box<dyn Iterator<Item = Bytes> + Send>;

/// An application's replicated state.
///
/// A state machine starts empty each time its node starts. It then restores the latest snapshot,
/// if there is one, and applies the committed entries after it.
pub trait StateMachine {
    /// The result of applying an entry, which its proposer receives.
    type Output;

    /// Applies a committed entry. Entries that were batched into one log record share an `index`.
    ///
    /// Every replica applies the same entries in the same order, so the new state must depend only
    /// on the old state and the entry. Report an invalid entry in the output: a panic would recur
    /// on every replica and after every restart.
    fn apply(&mut self, index: Index, entry: &[u8]) -> Self::Output;

    /// Encodes the whole state, so that the log can be compacted.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the whole state with a snapshot, which another replica may have taken.
    ///
    /// # Errors
    /// If the snapshot cannot be decoded. The replica then stops applying: see
    /// [`Adapter::failure`].
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError>;

    /// Encodes a large state in parts, in place of [`snapshot`](Self::snapshot).
    ///
    /// The adapter takes parts at the pace of the disk and applies further entries meanwhile, so
    /// the iterator must own a view of the state as it is now, such as a copy-on-write map.
    fn snapshot_parts(&self) -> SnapshotParts {
        Box::new(core::iter::once(self.snapshot().into()))
    }

    /// Restores a large state in parts, in place of [`restore`](Self::restore).
    ///
    /// The adapter appends each chunk of the snapshot to `buffer` and then calls this method, which
    /// may decode and remove the complete items at its front. Chunks do not end where the parts of
    /// [`snapshot_parts`](Self::snapshot_parts) did.
    ///
    /// `first` starts a snapshot and abandons any incomplete one. The snapshot is verified only
    /// with the `last` chunk, so build the new state beside the old one and replace it then.
    ///
    /// # Errors
    /// As for [`restore`](Self::restore).
    fn restore_part(
        &mut self,
        buffer: &mut Vec<u8>,
        first: bool,
        last: bool,
    ) -> Result<(), RestoreError> {
        let _ = first;
        if last { self.restore(buffer) } else { Ok(()) }
    }

    /// The encoding of outputs, without which only a server with a replica takes proposals. Return
    /// `Some(OutputCodec::serde())`.
    fn output_codec() -> Option<OutputCodec<Self::Output>>
    where
        Self: Sized,
    {
        None
    }

    /// Answers a query, which may come from a server without a replica.
    ///
    /// # Errors
    /// If the query is invalid. Only its sender sees the error.
    fn answer_query(&self, query: &[u8]) -> Result<Vec<u8>, MachineError> {
        let _ = query;
        Err(NO_QUERIES.into())
    }
}

/// The `identity` of [`Started`](crate::event::StateMachineEvent::Started).
pub(crate) fn identity_of(group: &GroupName) -> u64 {
    twox_hash::XxHash3_64::oneshot(group.as_str().as_bytes())
}
