//! The node-wide count of atomic batches that are still being received.

use alloc::sync::Arc;

/// Counts the open batches of all streams of a node. Each batch holds a share, so the count drops
/// when the batch is dropped, however it ends.
#[derive(Debug, Default)]
pub struct OpenBatches {
    shares: Arc<()>,
    /// Those of the other shards.
    pub(crate) elsewhere: usize,
}

impl OpenBatches {
    /// The number of open batches.
    pub fn count(&self) -> usize {
        Arc::strong_count(&self.shares) - 1 + self.elsewhere
    }

    /// Counts one more batch, until the returned share is dropped.
    pub(crate) fn share(&self) -> Arc<()> {
        self.shares.clone()
    }
}
