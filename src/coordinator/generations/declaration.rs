//! Keeps a declared restore in force across restarts, for the groups that are newer than the snapshot.
//!
//! Such a group has no log that could hold the mark. The meta group's replica has one, but may be set
//! aside before it names the group.

use crate::groups::Groups;
use crate::time::Time;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Declaration {
    None,
    /// The server does not know its assignments yet.
    Waiting,
    /// It has known them since this time. The groups that it has opened are storing their own marks.
    Opening(Time),
}

impl Declaration {
    pub(super) const fn stored(is_declared: bool) -> Self {
        if is_declared { Self::Waiting } else { Self::None }
    }

    pub(super) fn is_open(self) -> bool {
        self != Self::None
    }

    /// Follows the server's state, and returns whether the declaration ends now.
    pub(super) fn expires(&mut self, groups: &Groups) -> bool {
        let was_open = self.is_open();
        let is_informed = groups.meta.is_none() || groups.common.cluster.knows_assignments;
        *self = match *self {
            Self::None => Self::None,
            _ if !is_informed => Self::Waiting,
            Self::Waiting => Self::Opening(groups.now),
            Self::Opening(since) if groups.now.since(since) < groups.config.timers.lost_quorum => {
                Self::Opening(since)
            }
            Self::Opening(_) => Self::None,
        };
        was_open && !self.is_open()
    }
}
