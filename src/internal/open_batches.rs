//! The node-wide count of atomic batches that are still being received.

use alloc::sync::Arc;

/// Counts the open batches of all streams of a node. Each batch holds a share, so the count drops
/// when the batch is dropped, however it ends.
#[derive(Debug, Default)]
pub struct OpenBatches(Arc<()>);

impl OpenBatches {
    /// The number of open batches.
    pub fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }

    /// Counts one more batch, until the returned share is dropped.
    pub(crate) fn share(&self) -> Arc<()> {
        self.0.clone()
    }
}
