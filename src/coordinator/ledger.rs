//! The commands that the driver has polled and not completed.

use alloc::collections::VecDeque;

use super::disk_watch::{DiskWatch, Oldest};
use crate::command::{Command, LogChange, Misuse, PageOperation, PinOperation, StoreChange};
use crate::event::{Event, StateMachineEvent};
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::ids::{GroupId, Index, LoadId, StoreId, WriteId};
use crate::internal::outbox::remove_sorted;
use crate::internal::sorted::SortedMap;
use crate::raft::{Awaited, AwaitedCommand, Health};
use crate::time::Time;

/// Maximum entries for the records that one state machine has not processed. Nothing else need limit
/// their number. Beyond this, the last entry stands for all newer records.
const MAX_APPLIES: usize = 64;

/// Maximum commands of each kind that the health checks of all groups together look at. With more
/// overdue ones, the groups that have waited longest report that.
const MAX_HEALTH_VISITS: usize = 1 << 20;

/// The awaited commands of all groups.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The last log write that the driver polled.
    pub(super) last_write: WriteId,
    /// The last store write that the driver polled.
    last_store: StoreId,
    /// The groups that wait for `Opened`, and since when; `None` for a configured group, which
    /// waits since the node's first event.
    opening: SortedMap<GroupId, Option<Time>>,
    writes: VecDeque<(WriteId, GroupId, Time)>,
    stores: VecDeque<(StoreId, GroupId, Time)>,
    syncs: SortedMap<(GroupId, StoreId), Time>,
    loads: SortedMap<LoadId, Awaited>,
    /// The records and snapshots that each state machine must report, in order.
    applies: SortedMap<GroupId, VecDeque<(Index, Awaited)>>,
    /// The snapshot chunk that each state machine must report.
    parts: SortedMap<GroupId, Awaited>,
    pub(super) disk: DiskWatch,
}

impl Ledger {
    /// Creates the ledger of a node with this many configured groups.
    pub(super) fn new(groups: usize) -> Self {
        let opening = (0..).take(groups).map(|group| (GroupId(group), None)).collect();
        Self { opening, ..Self::default() }
    }

    /// Whether the group waits for its `Opened`.
    pub(crate) fn is_opening(&self, group: GroupId) -> bool {
        self.opening.contains_key(&group)
    }

    pub(crate) fn check_write(&self, found: WriteId) -> Result<(), Misuse> {
        let issued = self.last_write;
        if found <= issued { Ok(()) } else { Err(Misuse::WriteNotIssued { found, issued }) }
    }

    pub(crate) fn check_store(&self, found: StoreId) -> Result<(), Misuse> {
        let issued = self.last_store;
        if found <= issued { Ok(()) } else { Err(Misuse::StoreNotIssued { found, issued }) }
    }

    /// Checks that the load is pending, and that it matches `kind` unless that is `None`.
    pub(crate) fn check_load(
        &self,
        id: LoadId,
        kind: Option<AwaitedCommand>,
    ) -> Result<(), Misuse> {
        match self.loads.get(&id).map(|load| load.command) {
            None => Err(Misuse::UnknownLoad(id)),
            Some(load) if kind.is_some_and(|kind| kind != load) => Err(Misuse::WrongCompletion(id)),
            Some(_) => Ok(()),
        }
    }

    pub(super) fn oldest(&self) -> Oldest {
        [
            self.writes.front().map(|(id, ..)| id.get()),
            self.stores.front().map(|(id, ..)| id.get()),
            self.loads.keys().next().map(|id| id.get()),
        ]
    }

    /// Records a command that the driver polled at `since`.
    pub(crate) fn issued(&mut self, command: &Command, since: Time) {
        let awaited = |group, command| Awaited { group, command, since };
        match *command {
            Command::Write { id, group, ref change } => {
                if let LogChange::Append { record: data, .. }
                | LogChange::Snapshot { file: data, .. }
                | LogChange::SnapshotPart { part: data, .. } = change
                {
                    self.disk.issued(data.len());
                }
                self.last_write = id;
                self.writes.push_back((id, group, since));
            }
            Command::Store { id, group, ref change, .. } => {
                if let StoreChange::Messages { block, .. } = change {
                    self.disk.issued(block.len());
                }
                self.last_store = id;
                self.stores.push_back((id, group, since));
            }
            Command::SyncStore { group, through } => {
                self.syncs.entry((group, through)).or_insert(since);
            }
            Command::Load { id, group, .. } => {
                self.loads.insert(id, awaited(group, AwaitedCommand::Load(id)));
            }
            Command::Read { id, group, .. }
            | Command::ReadSummaries { id, group, .. }
            | Command::Pin { group, operation: PinOperation::Read { id, .. }, .. }
            | Command::Page {
                group,
                operation: PageOperation::Read { id, .. } | PageOperation::Load { id },
            } => {
                self.loads.insert(id, awaited(group, AwaitedCommand::Read(id)));
            }
            Command::LoadSnapshot { id, group, .. } => {
                self.loads.insert(id, awaited(group, AwaitedCommand::LoadSnapshot(id)));
            }
            Command::Apply { group, index, .. } => {
                self.dispatched(index, awaited(group, AwaitedCommand::Apply(index)));
            }
            Command::ApplySnapshot { group, index, .. }
            | Command::ApplySnapshotPart { group, index, last: true, .. } => {
                self.parts.remove(&group);
                self.dispatched(index, awaited(group, AwaitedCommand::ApplySnapshot(index)));
            }
            Command::ApplySnapshotPart { group, index, offset, ref part, last: false } => {
                let through = offset.saturating_add(part.len() as u64);
                let command = AwaitedCommand::ApplySnapshotPart { index, through };
                self.parts.insert(group, awaited(group, command));
            }
            Command::OpenGroup { group, .. } | Command::Reopen(group) => {
                self.opening.insert(group, Some(since));
            }
            // The driver still completes the group's loads, as it does all earlier commands.
            Command::CloseGroup(group) | Command::SetAside(group) => {
                self.opening.remove(&group);
                if let Command::SetAside(_) = command {
                    self.opening.insert(group, Some(since));
                }
                self.applies.remove(&group);
                self.parts.remove(&group);
                self.forget_writes(group);
            }
            _ => {}
        }
    }

    fn dispatched(&mut self, index: Index, awaited: Awaited) {
        let applies = self.applies.entry(awaited.group).or_default();
        applies.truncate(MAX_APPLIES - 1);
        applies.push_back((index, awaited));
    }

    /// Removes the commands that an event completes.
    pub(crate) fn completed(&mut self, event: &Event, now: Time) {
        match *event {
            Event::Opened { group, .. } => {
                self.opening.remove(&group);
                self.disk.opened(now);
            }
            Event::Written { through } => {
                if let Some((.., since)) = self.writes.front().filter(|(id, ..)| *id <= through) {
                    self.disk.written(*since, now);
                }
                while self.writes.pop_front_if(|(id, ..)| *id <= through).is_some() {}
            }
            Event::Stored { through } => {
                while self.stores.pop_front_if(|(id, ..)| *id <= through).is_some() {}
            }
            Event::WrittenAhead(id) => drop(remove_sorted(&mut self.writes, id, |it| it.0)),
            Event::StoredAhead(id) => drop(remove_sorted(&mut self.stores, id, |it| it.0)),
            Event::StoreSynced { group, through } => {
                let done = (group, StoreId::ZERO)..=(group, through);
                self.syncs.extract_if(done, |_, _| true).for_each(drop);
            }
            // The group halts, and relies on none of its writes.
            Event::WriteFailed { group, .. } | Event::StoreFailed { group, .. } => {
                self.forget_writes(group);
            }
            Event::Loaded { load, .. }
            | Event::Read { load, .. }
            | Event::Summaries { load, .. }
            | Event::PageRead { load, .. }
            | Event::IndexLoaded { load, .. }
            | Event::MessagesLost { load, .. }
            | Event::SnapshotLoaded { load, .. }
            | Event::LoadFailed { load, .. } => drop(self.loads.remove(&load)),
            Event::Applied { group, through }
            | Event::Machine { group, says: StateMachineEvent::Processed { through, .. } } => {
                if let Some(applies) = self.applies.get_mut(&group) {
                    while applies.pop_front_if(|(index, _)| *index <= through).is_some() {}
                }
            }
            Event::Machine { group, says: StateMachineEvent::TookPart { index, through } } => {
                let taken = AwaitedCommand::ApplySnapshotPart { index, through };
                if self.parts.get(&group).is_some_and(|part| part.command == taken) {
                    self.parts.remove(&group);
                }
            }
            // The state machine drops the commands that it has not applied.
            Event::Machine {
                group,
                says: StateMachineEvent::NeedsSnapshot | StateMachineEvent::Failed(_),
            } => {
                self.applies.remove(&group);
                self.parts.remove(&group);
            }
            _ => {}
        }
    }

    fn forget_writes(&mut self, group: GroupId) {
        self.writes.retain(|(_, of, _)| *of != group);
        self.stores.retain(|(_, of, _)| *of != group);
        self.syncs.retain(|(of, _), _| *of != group);
    }

    /// The commands of a group that have been awaited since `latest` or earlier. `started` is the
    /// time of the node's first event. Only the node's oldest `max` writes, `max` store changes and
    /// `max` loads are searched.
    pub(crate) fn of(
        &self,
        group: GroupId,
        started: Time,
        (latest, max): (Time, usize),
    ) -> impl Iterator<Item = Awaited> {
        let awaited = move |group, command, since| Awaited { group, command, since };
        let is_old = move |awaited: &Awaited| awaited.since <= latest;
        let opening = self.opening.get(&group);
        let opening = opening
            .map(|since| awaited(group, AwaitedCommand::OpenGroup, since.unwrap_or(started)));
        let writes = self.writes.iter().take(max);
        let writes = writes.map(move |&(id, of, at)| awaited(of, AwaitedCommand::Write(id), at));
        let stores = self.stores.iter().take(max);
        let stores = stores.map(move |&(id, of, at)| awaited(of, AwaitedCommand::Store(id), at));
        let syncs = self.syncs.range((group, StoreId::ZERO)..=(group, StoreId::MAX));
        let syncs =
            syncs.map(move |(&(of, id), &at)| awaited(of, AwaitedCommand::SyncStore(id), at));
        let applies = self.applies.get(&group).into_iter().flatten().map(|(_, apply)| *apply);
        (opening.into_iter().chain(writes.take_while(is_old)).chain(stores.take_while(is_old)))
            .chain(syncs)
            .chain(self.loads.values().take(max).copied().take_while(is_old))
            .chain(applies)
            .chain(self.parts.get(&group).copied())
            .filter(move |awaited| awaited.group == group && is_old(awaited))
    }

    /// Replaces `health` if a command is overdue, which is then the cause of any other fault.
    pub(crate) fn unless_overdue(
        &self,
        groups: &Groups,
        group: &Group,
        now: Time,
        health: Health,
    ) -> Health {
        let (Some(started), false) = (groups.started, matches!(health, Health::Aside(_))) else {
            return health;
        };
        let limit = groups.common.options.overdue_after;
        let Some(age) = now.since(Time::ZERO).checked_sub(limit) else { return health };
        // A paused state machine has announced that it will be late.
        let excused = |awaited: &Awaited| {
            group.member.raft.applies().paused()
                && matches!(awaited.command, AwaitedCommand::Apply(_))
        };
        let max = MAX_HEALTH_VISITS / groups.slots.len().max(1);
        let overdue = self.of(group.id, started, (Time::ZERO + age, max.max(1)));
        match overdue.filter(|awaited| !excused(awaited)).min_by_key(|awaited| awaited.since) {
            Some(Awaited { command, since, .. }) => {
                Health::Overdue { command, waited: now.since(since) }
            }
            None => health,
        }
    }
}
