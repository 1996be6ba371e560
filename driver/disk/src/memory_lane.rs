//! Takes the commands of the groups in memory past the engine, so that a slow or hung disk does not
//! delay them.
//!
//! Invariant: all commands of one group take the same way, in order. The engine's reports of writes
//! may cover some that are still queued here, but any read of their data is queued behind them.

use std::collections::BTreeSet;

use jetwake::command::Command;
use jetwake::event::Event;
use jetwake::ids::GroupId;
use jetwake::memory::MemoryDisk;
use jetwake::wire::StorageType;

/// The open groups in memory.
#[derive(Debug, Default)]
pub(crate) struct MemoryLane(BTreeSet<GroupId>);

impl MemoryLane {
    /// Passes a command for a group in memory to `take`. Returns it if the engine needs it.
    pub(crate) fn divert(
        &mut self,
        command: Command,
        take: impl FnOnce(Command),
    ) -> Option<Command> {
        match command {
            Command::OpenGroup { group, storage: StorageType::Memory, .. } => {
                _ = self.0.insert(group)
            }
            Command::CloseGroup(group) if self.0.remove(&group) => {}
            Command::Write { group, .. }
            | Command::Load { group, .. }
            | Command::LoadSnapshot { group, .. }
            | Command::Store { group, .. }
            | Command::SyncStore { group, .. }
            | Command::Read { group, .. }
            | Command::ReadSummaries { group, .. }
            | Command::SetAside(group)
            | Command::Reopen(group)
                if self.0.contains(&group) => {}
            Command::EraseGroup(_) => {
                take(command.clone());
                return Some(command);
            }
            _ => return Some(command),
        }
        take(command);
        None
    }
}

/// Performs a diverted command, and returns its result.
pub(crate) fn perform(memory: &mut MemoryDisk, command: Command) -> Option<Event> {
    memory.perform(command);
    memory.poll().map(|event| match event {
        Event::Written { through } => Event::WrittenAhead(through),
        Event::Stored { through } => Event::StoredAhead(through),
        other => other,
    })
}
