//! The steps with which a group's only member, or the survivor of a rescue, accepts a loss.

use super::{Facts, Phase};
use crate::ids::Index;

/// What is left of a replica that has read all its records.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Remains {
    Stream(Store),
    Consumer,
    Meta {
        /// Whether the log may have lost its end, but has no gap.
        lost_only_end: bool,
    },
    Plain {
        /// The last record in the state machine's own storage.
        applied: Index,
    },
}

/// The state of a stream's store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Store {
    /// Whether it is neither reading, fetching nor applying.
    pub(crate) is_idle: bool,
    /// The last record that is fully applied.
    pub(crate) applied: Index,
    /// The last record that is at least partly applied.
    pub(crate) begun: Index,
    /// The last record that it has been given.
    pub(crate) handed: Index,
    pub(crate) awaits_snapshot: bool,
    pub(crate) is_in_files: bool,
    pub(crate) has_batches: bool,
    /// Whether a consumer remembers sequences of this stream.
    pub(crate) is_outlived: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Wait for the state machine, or for a rescue.
    Wait,
    /// Replace the log with a snapshot of the state machine, which is further.
    Rebase,
    /// Append an empty record in place of the one that the store has begun to apply.
    Fill,
    /// Commit the whole log.
    Commit,
    /// Append the entry, if there is one, and become intact.
    Accept(Option<Entry>),
}

/// The entry with which a stream accounts for a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    /// Skips the sequences that the lost records may have assigned.
    Skip,
    /// Only ends an incomplete batch, in which no snapshot can be taken.
    EndBatch,
}

/// Whether a corrupt record counts as an empty one.
pub(crate) const fn skips_corrupt_records(facts: &Facts<'_>) -> bool {
    facts.kind.tolerates_gaps() || facts.disk.is_survivor
}

/// Whether the replica knows whom to ask for unreadable messages. A learner may have copied them.
pub(crate) const fn knows_donors(facts: &Facts<'_>) -> bool {
    !facts.awaits_census && !facts.awaits_learners
}

pub(crate) fn next_step(phase: Phase, facts: &Facts<'_>, remains: Remains) -> Step {
    let last = facts.disk.last_index;
    match remains {
        // The census starts a new incarnation, as for every other declared group.
        _ if facts.disk.is_declared && !facts.disk.is_survivor => Step::Wait,
        Remains::Stream(store) => next_step_of_stream(phase, last, store),
        Remains::Plain { applied } if phase.is_salvaging() && applied > last => Step::Rebase,
        Remains::Consumer | Remains::Meta { lost_only_end: true } => Step::Accept(None),
        _ if facts.disk.is_survivor => Step::Accept(None),
        Remains::Meta { .. } | Remains::Plain { .. } => Step::Wait,
    }
}

fn next_step_of_stream(phase: Phase, last: Index, store: Store) -> Step {
    match phase {
        _ if !store.is_idle => Step::Wait,
        _ if store.applied > last => Step::Rebase,
        _ if store.begun > last => Step::Fill,
        // A survivor commits nothing before its record has made it the only member.
        Phase::Salvaging { .. } if store.awaits_snapshot => Step::Wait,
        Phase::Salvaging { is_lossless: true } => {
            Step::Accept(store.has_batches.then_some(Entry::EndBatch))
        }
        _ if !phase.is_salvaging() && (store.handed < last || store.awaits_snapshot) => {
            Step::Commit
        }
        // A stream in memory that has lost everything starts again, as in nats-server.
        _ if !store.is_in_files && last == Index::ZERO && !store.is_outlived => Step::Accept(None),
        _ => Step::Accept(Some(Entry::Skip)),
    }
}
