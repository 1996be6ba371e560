//! Confirms that this shard knows every consumer that was created before a given moment. All streams
//! of an account share one request to the coordinator.

use crate::exchange::ToCoordinator;
use crate::groups::Groups;

/// An account's barriers, which are numbered from one.
#[derive(Debug, Default)]
pub(super) struct Barriers {
    wanted: u64,
    begun: u64,
    passed: u64,
}

impl Barriers {
    /// Returns a barrier that begins after this call.
    pub(super) const fn next(&mut self) -> u64 {
        self.wanted = self.begun + 1;
        self.wanted
    }

    pub(super) const fn is_passed(&self, barrier: u64) -> bool {
        barrier <= self.passed
    }

    /// Begins the next barrier, if it is wanted and none is in progress.
    pub(super) fn begin(&mut self, groups: &mut Groups) {
        if self.passed == self.begun && self.begun < self.wanted {
            self.begun += 1;
            groups.tell(ToCoordinator::Barrier(groups.out.clients.account().into()));
        }
    }

    pub(super) const fn pass(&mut self) {
        self.passed = self.begun;
    }
}
