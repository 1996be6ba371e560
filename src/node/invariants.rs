//! Whether a node is sound: what its groups' members and their machines say of themselves, and of each
//! other.

use alloc::string::String;

use super::Node;
use super::group::{Group, StateMachine};
use crate::ids::GroupName;
use crate::limits::Limits;

/// A relation between parts of a node's state that does not hold: a defect of this crate, whatever the
/// node was sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("group {group}: {what}")]
pub struct InvariantViolation {
    /// Whose state it is.
    pub group: GroupName,
    /// What contradicts what.
    pub what: String,
}

impl Node {
    /// Looks for a relation between parts of the state that does not hold. For simulations, fuzz targets
    /// and tests, which may ask between any two events; a server at work has no need to.
    ///
    /// Costs time for the groups, their members, and what of them waits for the disk.
    ///
    /// # Errors
    /// [`InvariantViolation`]: the first that was found.
    pub fn check_invariants(&self) -> Result<(), InvariantViolation> {
        for group in self.groups.iter().flatten() {
            group
                .check_invariants(&self.config.limits)
                .map_err(|what| InvariantViolation { group: group.raft.name().clone(), what })?;
        }
        Ok(())
    }
}

impl Group {
    fn check_invariants(&self, limits: &Limits) -> Result<(), String> {
        let applied = match &self.machine {
            StateMachine::Stream(stream) => {
                stream.check_invariants()?;
                Some(stream.applied())
            }
            StateMachine::Consumer(consumer) => {
                consumer.check_invariants()?;
                Some(consumer.applied())
            }
            StateMachine::Plain(_) | StateMachine::Meta(_) => None,
        };
        self.raft.check_invariants(limits, applied)
    }
}
