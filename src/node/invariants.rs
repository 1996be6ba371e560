//! Consistency checks within and between each group's Raft instance and state machine.

use alloc::string::String;

use super::Node;
use super::group::{Group, StateMachine};
use crate::ids::GroupName;
use crate::limits::Limits;

/// An inconsistency in a node's state. It is always a bug in this crate, whatever the input was.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("group {group}: {what}")]
pub struct InvariantViolation {
    /// The affected group.
    pub group: GroupName,
    /// A description of the inconsistency.
    pub what: String,
}

impl Node {
    /// Checks the node's internal invariants. Simulations, fuzz targets and tests may call it
    /// between any two events; a production server does not need to.
    ///
    /// Takes time proportional to the groups, their members and their pending disk operations.
    ///
    /// # Errors
    /// The first [`InvariantViolation`] found.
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
