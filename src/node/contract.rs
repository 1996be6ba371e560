//! Holds the driver to its side of the contract: names the commands that it has not completed, and
//! reports events that no command allows.

use alloc::string::ToString;
use alloc::vec::Vec;

use super::Node;
use crate::command::{Command, Misuse, Report};
use crate::event::{Event, StateMachineEvent};
use crate::groups::Groups;
use crate::groups::group::{Group, StateMachine};
use crate::ids::{GroupId, Index};
use crate::internal::sorted::sort_by_key;
use crate::raft::{Awaited, AwaitedCommand};

impl Node {
    /// Returns the commands of a group that the driver has polled and not completed, oldest first.
    /// Of a long backlog of records to apply, it lists the oldest and the last.
    pub fn awaited(&self, group: GroupId) -> Vec<Awaited> {
        let started = self.pool.home.groups.started.unwrap_or(self.pool.home.groups.now);
        let mut awaited: Vec<_> = self
            .coordinator
            .ledger
            .of(group, started, (self.pool.home.groups.now, usize::MAX))
            .collect();
        sort_by_key(&mut awaited, |awaited| awaited.since);
        awaited
    }

    /// Checks an event against the contract without handling it. [`handle`](Self::handle) makes the
    /// same check, and emits [`Report::Misuse`] if it fails.
    ///
    /// Reporting a write, or an applied record, as complete more than once is allowed, and so is any
    /// event for a group that the node has closed.
    ///
    /// # Errors
    /// The rule that the event breaks.
    pub fn check_event(&self, event: &Event) -> Result<(), Misuse> {
        use AwaitedCommand::{Load, LoadSnapshot, Read};
        let ledger = &self.coordinator.ledger;
        match *event {
            Event::Request { id, .. } | Event::Submit { id, .. }
                if self.pool.shards().any(|it| it.groups.out.submitted.contains(id)) =>
            {
                Err(Misuse::RepeatedRequest(id))
            }
            Event::Opened { group, .. } => self.check_opening(group),
            Event::Written { through } | Event::WrittenAhead(through) => {
                ledger.check_write(through)
            }
            Event::WriteFailed { group, write, .. } => {
                self.known(group).and(ledger.check_write(write))
            }
            Event::Stored { through } | Event::StoredAhead(through) => ledger.check_store(through),
            Event::StoreSynced { group, through } => {
                self.opened_group(group).and(ledger.check_store(through))
            }
            Event::StoreFailed { group, .. } => self.known(group).map(drop),
            Event::Loaded { load, ref records } => {
                ledger.check_load(load, Some(Load(load)))?;
                if records.is_empty() { Err(Misuse::EmptyLoad(load)) } else { Ok(()) }
            }
            Event::Read { load, .. }
            | Event::Summaries { load, .. }
            | Event::PageRead { load, .. }
            | Event::IndexLoaded { load, .. }
            | Event::MessagesLost { load, .. } => ledger.check_load(load, Some(Read(load))),
            Event::SnapshotLoaded { load, .. } => ledger.check_load(load, Some(LoadSnapshot(load))),
            Event::LoadFailed { load, .. } => ledger.check_load(load, None),
            Event::Applied { group, through }
            | Event::Machine { group, says: StateMachineEvent::Processed { through, .. } } => {
                self.check_progress(group, through)
            }
            // The group responds to these with a typed refusal if it cannot take the snapshot.
            Event::SnapshotTaken { group, .. }
            | Event::Machine { group, says: StateMachineEvent::Checkpoint(_) } => {
                self.known(group).map(drop)
            }
            Event::Machine { group, says: StateMachineEvent::TookPart { .. } } => {
                self.check_progress(group, Index::ZERO)
            }
            // A state machine may pause before its group starts.
            Event::Machine { group, .. } => self.known(group)?.map_or(Ok(()), check_plain),
            _ => Ok(()),
        }
    }

    /// Checks an event, reports a misuse, and updates the ledger. Returns whether to handle the
    /// event, which it may have corrected.
    pub(super) fn admit(&mut self, event: &mut Event) -> bool {
        if let Err(misuse) = self.check_event(event) {
            self.pool
                .home
                .groups
                .out
                .push(Command::Report { group: None, report: Report::Misuse(misuse) });
            match (misuse, &mut *event) {
                (_, Event::WrittenAhead(_)) => return false,
                // Otherwise later writes would count as durable from the moment they are issued.
                (Misuse::WriteNotIssued { issued, .. }, Event::Written { through }) => {
                    *through = issued;
                }
                (
                    Misuse::StoreNotIssued { issued, .. },
                    Event::Stored { through } | Event::StoreSynced { through, .. },
                ) => *through = issued,
                (Misuse::WriteNotIssued { .. } | Misuse::EmptyLoad(_), _) => {}
                (Misuse::NoGenerations(group), _) => {
                    self.coordinator.ledger.completed(event, self.pool.home.groups.now);
                    self.refuse_opening(group, misuse);
                    return false;
                }
                _ => return false,
            }
        }
        self.coordinator.ledger.completed(event, self.pool.home.groups.now);
        true
    }

    /// The group, or `None` if it was closed.
    fn known(&self, id: GroupId) -> Result<Option<&Group>, Misuse> {
        match u64::from(id.0) < self.pool.home.groups.groups_opened {
            true => Ok(self.group_at(id)),
            false => Err(Misuse::UnknownGroup(id)),
        }
    }

    fn opened_group(&self, id: GroupId) -> Result<Option<&Group>, Misuse> {
        match self.known(id)? {
            Some(it)
                if it.applied() == Index::ZERO
                    && self.part(id).superseded.configured.contains(&id) =>
            {
                Ok(None)
            }
            Some(_) if self.coordinator.ledger.is_opening(id) => Err(Misuse::NotOpened(id)),
            group => Ok(group),
        }
    }

    fn check_opening(&self, id: GroupId) -> Result<(), Misuse> {
        match self.known(id)? {
            Some(_) if !self.coordinator.ledger.is_opening(id) => Err(Misuse::OpenedTwice(id)),
            Some(_) if self.coordinator.awaits_generations() => Err(Misuse::NoGenerations(id)),
            _ => Ok(()),
        }
    }

    /// Halts a configured group instead of opening it, so that its health and its requests name the reason.
    fn refuse_opening(&mut self, id: GroupId, misuse: Misuse) {
        let halt = |groups: &mut Groups| {
            groups.with(id, |group, context| group.member.raft.stop(context, misuse.to_string()));
        };
        match self.pool.home.groups.meta == Some(id) {
            true => self.coordinate_in_turn(|coordinator| halt(&mut coordinator.host.groups)),
            false => halt(&mut self.pool.home.groups),
        }
    }

    fn check_progress(&self, id: GroupId, found: Index) -> Result<(), Misuse> {
        let Some(group) = self.opened_group(id)? else { return Ok(()) };
        check_plain(group)?;
        let dispatched = group.applied();
        match found <= dispatched {
            true => Ok(()),
            false => Err(Misuse::NotDispatched { group: id, found, dispatched }),
        }
    }
}

const fn check_plain(group: &Group) -> Result<(), Misuse> {
    match group.machine {
        StateMachine::Plain(_) => Ok(()),
        _ => Err(Misuse::NotPlain(group.id)),
    }
}
