//! The phases of a replica's recovery.
//!
//! ```text
//! Serving <-> Polling <-> Stuck -> Reinstating
//!                |          |
//!                v          v
//!                 Salvaging -> Renumbering -> Polling
//! ```
//!
//! Any phase can end in `Halted`. No phase is stored. Each start begins in `Serving`, and the disk leads back to the others.

/// What a replica does about its group's recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// It takes no census, and only Raft's rules apply.
    #[default]
    Serving,
    /// It asks the other servers for the state of their replicas.
    Polling,
    /// It has found that the group needs an operator, and goes on polling.
    Stuck,
    /// It is about to be closed, so that a copy that was set aside can be the survivor.
    Reinstating,
    /// It is the survivor of a rescue, and gives up what no replica can read. It ignores Raft's
    /// messages meanwhile.
    Salvaging {
        /// Whether the rescue is known to keep every committed record.
        is_lossless: bool,
    },
    /// The survivor is the only member, and moves its log to the new incarnation's indexes.
    Renumbering,
    /// It has stopped taking part, and waits to be opened again or rebuilt.
    Halted,
}

impl Phase {
    pub(crate) const fn is_salvaging(self) -> bool {
        matches!(self, Self::Salvaging { .. })
    }

    /// The replica has halted. Only its successor has another phase.
    pub(crate) const fn halt(&mut self) {
        *self = Self::Halted;
    }

    /// A census runs.
    pub(crate) fn poll(&mut self) {
        if *self == Self::Serving {
            *self = Self::Polling;
        }
    }

    /// The census has ended. A rescue does not depend on it.
    pub(crate) const fn serve(&mut self) {
        if matches!(self, Self::Polling | Self::Stuck | Self::Reinstating) {
            *self = Self::Serving;
        }
    }

    /// The census has found no way forward.
    pub(crate) fn get_stuck(&mut self) {
        assert!(*self != Self::Serving, "only a census finds a group stuck");
        assert!(!self.is_salvaging(), "a survivor is busy, so its census has no verdict");
        *self = Self::Stuck;
    }

    /// The group has a leader, or may elect one.
    pub(crate) fn get_unstuck(&mut self) {
        if *self == Self::Stuck {
            *self = Self::Polling;
        }
    }

    /// An operator has agreed to a rescue from this replica's copy.
    pub(crate) fn reinstate(&mut self) {
        assert!(!self.is_salvaging(), "a survivor is busy, and offers no copy");
        *self = Self::Reinstating;
    }

    /// The replica starts a new incarnation.
    pub(crate) fn salvage(&mut self, is_lossless: bool) {
        assert!(!self.is_salvaging(), "a survivor is busy, and begins no second rescue");
        *self = Self::Salvaging { is_lossless };
    }

    /// The survivor has appended the record that makes it the only member.
    pub(crate) fn renumber(&mut self) {
        assert!(self.is_salvaging(), "only a survivor renumbers its log: {self:?}");
        *self = Self::Renumbering;
    }

    /// The survivor's log has reached the new incarnation.
    pub(crate) fn finish_rescue(&mut self) {
        assert_eq!(*self, Self::Renumbering, "a rescue ends with the renumbering");
        *self = Self::Polling;
    }
}
