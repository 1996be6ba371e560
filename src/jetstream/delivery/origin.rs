//! Tells a consumer's first beginning from a later one, in which it has lost its position.
//!
//! Invariant: a consumer that begins again passes over no message that was stored after its creation.

use super::dispatcher::Dispatcher;
use super::tasks::assignment_of;
use crate::cluster::watches::Restart;
use crate::groups::Groups;
use crate::ids::GroupId;
use crate::recovery::Incarnation;
use crate::wire::{SequencePair, StorageType};

/// How a consumer without a position chooses one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Origin {
    /// By its deliver policy, as of now.
    #[default]
    Policy,
    /// As a watch that may have delivered before. Its client must notice that.
    Watch(Restart),
    /// As a consumer in files that may have lost all its records.
    Lost(Restart),
}

impl Origin {
    /// Decides for the consumer of a new dispatcher.
    pub(super) fn of(groups: &Groups, id: GroupId, dispatcher: &Dispatcher) -> Self {
        let (Some(assignment), Some(group), Some(consumer)) =
            (assignment_of(groups, dispatcher), groups.group_at(id), groups.consumer(id))
        else {
            return Self::Policy;
        };
        let raft = &group.member.raft;
        if let Some(restart) = Restart::of(assignment, raft.began_in_this_run()) {
            return Self::Watch(restart);
        }
        // A rescue takes a snapshot, after which an empty consumer counts as started.
        let is_rescued = Incarnation::of(raft.term()) > Incarnation::default();
        let is_emptied =
            !consumer.is_started() && raft.others().is_empty() && !raft.began_in_this_run();
        let is_lost = assignment.group.storage == StorageType::File
            && consumer.projected().delivered == SequencePair::default()
            && (is_rescued || is_emptied);
        if is_lost { Self::Lost(Restart::since_creation(assignment)) } else { Self::Policy }
    }

    pub(super) const fn restart(self) -> Option<Restart> {
        match self {
            Self::Policy => None,
            Self::Watch(restart) | Self::Lost(restart) => Some(restart),
        }
    }
}
