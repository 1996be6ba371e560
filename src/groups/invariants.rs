//! Consistency checks within and between each group's Raft instance and state machine.

use alloc::string::String;

use super::group::{Group, StateMachine};
use crate::limits::Limits;

impl Group {
    pub(crate) fn check_invariants(&self, limits: &Limits) -> Result<(), String> {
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
