//! What the owner of a member allows it, as the result of the group's recovery.

use crate::recovery::{Company, Policy};

/// Raft's whole knowledge of recovery, besides its own impairment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mandate {
    pub(crate) policy: Policy,
    pub(crate) company: Company,
    /// The progress of a rescue from this member in this run.
    pub(crate) rescue: Option<Rescue>,
    /// Whether the member must not campaign, because a rescue may have superseded it.
    pub(crate) awaits_census: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rescue {
    /// The survivor gives up what no replica can read, and ignores Raft's messages.
    Salvaging,
    /// It is the only member, and moves its log to the new incarnation's indexes.
    Renumbering,
}

impl Mandate {
    pub(super) fn is_salvaging(self) -> bool {
        self.rescue == Some(Rescue::Salvaging)
    }
}

/// The damage that a member has found in its own log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogDamage {
    /// Whether a snapshot has yet to replace corrupt data.
    pub(crate) is_corrupt: bool,
    /// Whether this start found that the log may have lost its end, and discarded nothing itself.
    pub(crate) lost_only_end: bool,
}
