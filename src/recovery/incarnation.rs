//! The incarnations of a group. Each rescue starts one.
//!
//! The bits of a term from 40 up are its incarnation, and so are those of a log index. No number of
//! elections reaches the next incarnation, and a member rejects every message of a newer one as
//! implausible (see Raft's `term`). Records of two incarnations therefore never mix.

use crate::ids::{Index, Term};

const SHIFT: u32 = 40;

/// The number of rescues in the upper 16 bits, then whether the last one [has replaced another
/// history](Self::has_replaced_history), and its survivor's rank in the lower 7. The rank
/// separates rescues on two sides of a partition, and a rescue from one that its survivor has forgotten.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Incarnation(u64);

impl Incarnation {
    pub(crate) const MAX_RANK: u8 = 0x7f;
    const REPLACING: u64 = 0x80;

    pub(crate) const fn of(term: Term) -> Self {
        Self(term.get() >> SHIFT)
    }

    pub(crate) const fn of_index(index: Index) -> Self {
        Self(index.get() >> SHIFT)
    }

    /// The incarnation that is `rescues` later; `None` if the terms are used up.
    pub(crate) fn after(self, rescues: u16, rank: u8) -> Option<Self> {
        let count = u16::try_from(self.0 >> 8).ok()?.checked_add(rescues)?;
        Some(Self(u64::from(count) << 8 | u64::from(rank.min(Self::MAX_RANK))))
    }

    /// The same incarnation for a rescue that has chosen one of several histories.
    pub(crate) const fn replacing_history(self) -> Self {
        Self(self.0 | Self::REPLACING)
    }

    /// Whether a reader may have seen other records than those which its rescue has kept.
    pub(crate) const fn has_replaced_history(self) -> bool {
        self.0 & Self::REPLACING != 0
    }

    pub(crate) const fn first_term(self) -> Term {
        Term::new(self.0 << SHIFT)
    }

    /// The index of the snapshot with which the incarnation's log begins.
    pub(crate) const fn first_index(self) -> Index {
        Index::new(self.0 << SHIFT)
    }
}
