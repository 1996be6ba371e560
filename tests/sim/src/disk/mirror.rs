//! Keeps the disk model equal to a real engine, so that the checkers can go on reading the model.

use jetwake::command::{Command, LogChange};
use jetwake::event::{Event, Opened, RecoveryStatus, SnapshotFound};
use jetwake::ids::{ByteCount, GroupId, GroupName, Index, LoadId, Sequence, WriteId};
use jetwake::memory::Snapshot;
use jetwake::wire::RaftSnapshot;

use super::{Asked, Disk, GroupDisk};
use crate::engine::Engine;
use crate::log::Log;
use crate::store::Store;

const ID: LoadId = LoadId::new(1);
const BYTES: ByteCount = ByteCount::new(1 << 20);

/// Everything that an engine can read of one group.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) log: Log,
    pub(crate) store: Store,
}

fn ask(engine: &mut dyn Engine, command: Command) -> Option<Event> {
    engine.execute(command);
    engine.events().pop()
}

impl Recovered {
    /// Reads a group. What is unreadable keeps its bytes from the model, and is marked as corrupt.
    pub(crate) fn read(
        engine: &mut dyn Engine,
        (group, name): (GroupId, &GroupName),
        opened: Opened,
        model: &Disk,
    ) -> Result<Self, String> {
        let old = model.groups.get(&group);
        let mut log = Log::default();
        log.data.vote = opened.vote;
        log.data.recovery = Some(opened.standing).filter(|it| *it != RecoveryStatus::Unknown);
        log.data.snapshot = match opened.snapshot {
            Some(SnapshotFound::Whole(file)) => {
                let snapshot = RaftSnapshot::decode(&file, name).map_err(|it| it.to_string())?;
                Some(Snapshot { index: snapshot.last_index, term: snapshot.last_term, file })
            }
            Some(SnapshotFound::InParts { .. }) => {
                old.and_then(|old| old.log.durable().snapshot().cloned())
            }
            None => None,
        };
        // The engine does not report where an empty log begins.
        log.data.base = opened.log.map_or(log.snapshot_index(), |(first, _)| first.previous());
        while let Some((_, last)) = opened.log.filter(|(_, last)| log.last() < *last) {
            let first = log.last().next();
            let records =
                match ask(engine, Command::Load { id: ID, group, first, last, bytes: BYTES }) {
                    Some(Event::Loaded { records, .. }) if !records.is_empty() => records,
                    Some(Event::LoadFailed { .. }) => {
                        log.spoil_record(first);
                        // The truncation of a corrupt record may not have reached the disk.
                        let old = old.and_then(|GroupDisk { log, .. }| {
                            let durable = log.durable().record(first);
                            durable
                                .filter(|_| !log.durable().is_readable(first))
                                .or(log.current().record(first))
                        });
                        vec![old.cloned().unwrap_or_default()]
                    }
                    other => return Err(format!("a load of record {first} ends with {other:?}")),
                };
            for record in records {
                log.apply(&LogChange::Append { index: log.last().next(), record });
            }
        }
        log.note_damage(&opened.damage);
        let mut store = Store::default();
        (store.data.mark, store.data.only_adds) = (opened.store, opened.only_adds);
        (store.data.configured, store.data.schedules) = (opened.configured, opened.schedules);
        let (mut from, last, messages) = (Some(Sequence::ZERO), Sequence::MAX, usize::MAX);
        while let Some(first) = from {
            from = match ask(
                engine,
                Command::Read { id: ID, group, first, last, messages, bytes: BYTES },
            ) {
                Some(Event::Read { messages, next, .. }) => {
                    let messages = messages.into_iter().map(|it| (it.sequence, it.record));
                    store.data.messages.extend(messages);
                    next
                }
                Some(Event::MessagesLost { lost, .. }) if lost.last >= first => {
                    let range = lost.first..=lost.last;
                    // A repair that did not reach the disk may have removed some of them from the model.
                    if let Some(GroupDisk { store: model, .. }) = old {
                        let durable = model.durable().messages().range(range.clone());
                        let repaired = durable.filter(|(at, _)| {
                            model.durable().is_lost(**at) && !model.current().is_lost(**at)
                        });
                        store
                            .data
                            .messages
                            .extend(repaired.map(|(at, record)| (*at, record.clone())));
                    }
                    let old = old
                        .iter()
                        .flat_map(|it| it.store.current().messages().range(range.clone()));
                    store.data.messages.extend(old.map(|(at, record)| (*at, record.clone())));
                    store.lose_range(lost.first, lost.last, true);
                    Some(lost.last.next())
                }
                other => return Err(format!("a read from {first} ends with {other:?}")),
            };
        }
        Ok(Self { log, store })
    }

    /// The first record of `log` that this does not have in readable form, if there is one.
    pub(crate) fn first_missing(&self, log: &Log) -> Option<Index> {
        let (first, last) = log.range()?;
        let is_missing = |index: &Index| {
            self.log.record(*index) != log.record(*index)
                || log.is_readable(*index) && !self.log.is_readable(*index)
        };
        (first.get()..=last.get()).map(Index::new).find(is_missing)
    }

    fn has_log(&self, log: &Log) -> bool {
        (self.log.vote(), self.log.standing(), self.log.range(), self.log.snapshot())
            == (log.vote(), log.standing(), log.range(), log.snapshot())
            && self.first_missing(log).is_none()
    }

    fn has_store(&self, store: &Store) -> bool {
        // The unreadable messages are the model's newest, which a repair may have changed.
        let is_readable = |(at, _): &(&Sequence, _)| !self.store.is_lost(**at);
        let (own, other) = (self.store.messages(), store.messages());
        self.store.mark() == store.mark()
            && own.iter().filter(is_readable).eq(other.iter().filter(is_readable))
            && other.keys().all(|at| !self.store.is_lost(*at) || store.is_lost(*at))
    }
}

impl Disk {
    /// Follows an event of the engine, and returns the log changes that it reports as durable.
    pub(crate) fn follow(&mut self, event: &Event) -> Vec<(GroupId, LogChange)> {
        match event {
            Event::Written { through } => return self.written(WriteId::ZERO, *through),
            Event::WrittenAhead(id) => return self.written(*id, *id),
            Event::WriteFailed { group, .. } => {
                self.groups.get_mut(group).into_iter().for_each(|disk| disk.limbo = 1);
            }
            Event::StoreFailed { group, .. } => {
                self.groups.get_mut(group).into_iter().for_each(|disk| disk.store_failed = true);
            }
            Event::StoreSynced { group, through } => {
                self.store_synced(*group, *through, Some(*through));
            }
            _ => {}
        }
        Vec::new()
    }

    fn written(&mut self, first: WriteId, through: WriteId) -> Vec<(GroupId, LogChange)> {
        let mut durable = Vec::new();
        let start = self.waiting.partition_point(|write| write.id < first);
        let end = self.waiting.partition_point(|write| write.id <= through);
        for write in self.waiting.drain(start..end).collect::<Vec<_>>() {
            if !self.is_erased(&write)
                && let Some(disk) = self.groups.get_mut(&write.group).filter(|it| it.limbo == 0)
            {
                durable.extend(disk.log.sync_one().map(|change| (write.group, change)));
            }
        }
        durable
    }

    /// Sets the contents that the engine has reported for a group that it opens.
    pub(crate) fn set_opened(&mut self, group: GroupId, opened: Opened) {
        self.opened_by_engine.insert(group, opened);
    }

    /// The unsynced log writes that lead from the durable state of a group to the recovered one.
    ///
    /// # Errors
    /// The part of the group to which no prefix of the unsynced writes leads.
    pub(crate) fn writes_to(
        &self,
        group: GroupId,
        recovered: &Recovered,
    ) -> Result<Vec<LogChange>, &'static str> {
        let GroupDisk { mut log, mut store, .. } =
            self.groups.get(&group).cloned().unwrap_or_default();
        let mut kept = Vec::new();
        while !recovered.has_log(log.durable()) {
            kept.push(log.sync_one().ok_or("log")?);
        }
        while !recovered.has_store(store.durable()) {
            store.sync_one().ok_or("store")?;
        }
        Ok(kept)
    }

    /// Replaces a group's contents by those that the engine has recovered.
    pub(crate) fn adopt(&mut self, group: GroupId, recovered: Recovered) {
        let old = self.groups.remove(&group);
        let Recovered { log, store } = &recovered;
        self.wiped.insert(group);
        let is_blank =
            log.vote().is_none() && log.standing().is_none() && log.last() == Index::ZERO;
        if old.is_none() && is_blank && store.mark().is_none() {
            return;
        }
        let mut disk = GroupDisk::default();
        disk.log.change_durable(|log| *log = recovered.log);
        disk.store.change_durable(|store| *store = recovered.store);
        self.groups.insert(group, disk);
    }

    /// Forgets the commands of a process that has died. Each group is adopted separately.
    pub(crate) fn forget_commands(&mut self) {
        (self.syncing, self.asked) = (0, Asked::default());
        self.waiting.clear();
        self.erased.clear();
    }
}

impl std::fmt::Display for Recovered {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { log, store } = self;
        let (base, last, messages) = (log.base(), log.last(), store.messages().len());
        write!(f, "the records after {base} through {last}, and {messages} messages")?;
        log.damage().iter().try_for_each(|found| write!(f, "; {}", found.damage()))?;
        store.first_lost().iter().try_for_each(|found| write!(f, "; {found}"))
    }
}
