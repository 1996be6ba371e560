//! What a member's owner shows it of the state machine and the assignment, as values.

use crate::event::AsideCopy;
use crate::ids::Index;
use crate::raft::Position;
use crate::recovery::Kind;
use crate::recovery::facts::Assignment;
use crate::time::Time;
use crate::wire::control::recovery::Messages;

/// All that a [`Member`](super::Member) knows of its group besides its own log and its peers' messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Surroundings<'a> {
    pub(crate) machine: Machine,
    /// Whether the state machine would serve clients under a leader.
    pub(crate) is_in_service: bool,
    /// `None` for a configured group.
    pub(crate) assignment: Option<Assignment<'a>>,
    /// The time at which the disk was opened.
    pub(crate) opened: Time,
    /// Whether the member has known a leader since then.
    pub(crate) had_leader: bool,
    /// Whether it asks for the log without being a member.
    pub(crate) is_learner: bool,
    /// The best of its earlier replicas that the disk has set aside.
    pub(crate) copy: Option<&'a AsideCopy>,
}

/// What a state machine has stored apart from the log.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Machine {
    Stream(StreamView),
    Consumer,
    Meta,
    Plain {
        /// The last record that its own storage held at the start.
        recovered: Index,
        /// Whether it holds any record.
        has_state: bool,
    },
}

/// What a stream's store has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamView {
    /// The last record that is fully applied.
    pub(crate) position: Position,
    /// `None` while the store is being read.
    pub(crate) holdings: Option<Messages>,
    /// The number of the last update in its log.
    pub(crate) update: u64,
}

impl Machine {
    pub(super) const fn kind(&self) -> Kind {
        match self {
            Self::Stream(_) => Kind::Stream,
            Self::Consumer => Kind::Consumer,
            Self::Meta => Kind::Meta,
            Self::Plain { .. } => Kind::Plain,
        }
    }

    pub(super) const fn stream(&self) -> Option<&StreamView> {
        if let Self::Stream(stream) = self { Some(stream) } else { None }
    }
}
