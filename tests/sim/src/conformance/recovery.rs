//! Checks a group that was opened: reads all its data, and looks for it among the allowed states.

use bytes::{Bytes, BytesMut};
use jetwake::command::{Command, LogChange, SnapshotFile};
use jetwake::event::{Event, Opened, RecoveryStatus, SnapshotFound, StoredMessage};
use jetwake::ids::{ByteCount, GroupId, Index, LoadId, Sequence, StoreId, WriteId};
use jetwake::memory::{Log, Store};

use super::Rule;
use super::completions::{difference, unexpected};
use super::run::{Checked, Run};

/// The limit of each load that reads a group back.
const BYTES: ByteCount = ByteCount::new(1 << 20);

/// Everything that a group's disk holds.
struct Found<'a> {
    opened: &'a Opened,
    snapshot: Option<Bytes>,
    records: Vec<Bytes>,
    messages: Vec<StoredMessage>,
}

impl Run<'_> {
    pub(super) fn recover(&mut self, at: usize, group: GroupId, opened: &Opened) -> Checked {
        let model = &mut self.groups[at];
        model.id = Some(group);
        let unwritten = model.logs.len() == 1 && *model.log() == Log::default();
        if unwritten && !(opened.is_blank() && opened.standing == RecoveryStatus::Unknown) {
            let rule = model.emptied.unwrap_or(Rule::NewGroupsAreUnknown);
            let (blank, standing) = (opened.is_blank(), &opened.standing);
            return Err((rule, format!("{group} opens as {standing:?}; is_blank() is {blank}")));
        }
        model.emptied = None;
        if let Some(damaged) = opened.damage.first() {
            return Err((Rule::NoFalseFailures, format!("{group} opens with {damaged:?}")));
        }
        let found = Found {
            opened,
            snapshot: self.read_snapshot(group, opened)?,
            records: self.read_records(group, opened)?,
            messages: self.read_messages(group)?,
        };
        let model = &mut self.groups[at];
        if model.stopped {
            let logs: Vec<_> = model.logs.iter().map(|(_, log)| log).collect();
            let stores: Vec<_> = model.stores.iter().map(|(_, store)| store).collect();
            let named = |(rule, what)| (rule, format!("after the restart, {group} {what}"));
            let log = found.log_among(&logs).map_err(named)?.clone();
            let store = found.store_among(&stores).map_err(named)?.clone();
            model.logs = [(WriteId::ZERO, log)].into();
            model.stores = [(StoreId::ZERO, store)].into();
            model.stopped = false;
            self.check_no_parts(group)?;
        } else {
            let (log, store) =
                (found.log_among(&[model.log()]), found.store_among(&[model.store()]));
            let named =
                |(_, what)| (Rule::ReadsSeeEarlierWrites, format!("reopened, {group} {what}"));
            log.and(store).map_err(named)?;
        }
        self.groups[at].logs.iter_mut().for_each(|(_, log)| log.parts.clear());
        // An empty log does not show where it continues, so a node resets it.
        let last = self.groups[at].log().snapshot_index();
        if opened.log.is_none() && last > Index::ZERO {
            self.issue_log_write(at, group, LogChange::Reset { last });
        }
        Ok(())
    }

    /// Issues a load and waits for its event.
    pub(super) fn ask(&mut self, command: impl FnOnce(LoadId) -> Command) -> Checked<Event> {
        let id = self.issue_load(command);
        self.await_match(&format!("load {id}"), |event| match event {
            Event::Loaded { load, .. }
            | Event::SnapshotLoaded { load, .. }
            | Event::Read { load, .. }
            | Event::PageRead { load, .. }
            | Event::IndexLoaded { load, .. }
            | Event::LoadFailed { load, .. } => (*load == id).then(|| event.clone()),
            _ => None,
        })
    }

    fn read_snapshot(&mut self, group: GroupId, opened: &Opened) -> Checked<Option<Bytes>> {
        let length = match &opened.snapshot {
            None => return Ok(None),
            Some(SnapshotFound::Whole(file)) => return Ok(Some(file.clone())),
            Some(SnapshotFound::InParts { length }) => *length,
        };
        let mut bytes = BytesMut::new();
        while (bytes.len() as u64) < length {
            let (file, offset) = (SnapshotFile::Current, bytes.len() as u64);
            match self.ask(|id| Command::LoadSnapshot { id, group, file, offset, bytes: BYTES })? {
                Event::SnapshotLoaded { part, .. } if part.is_empty() => return Err(no_progress()),
                Event::SnapshotLoaded { part, .. } => bytes.extend_from_slice(&part),
                other => return Err(unexpected(&other)),
            }
        }
        Ok(Some(bytes.freeze()))
    }

    fn read_records(&mut self, group: GroupId, opened: &Opened) -> Checked<Vec<Bytes>> {
        let mut all = Vec::new();
        while let Some((start, last)) = opened.log
            && let first = start.plus(all.len() as u64)
            && first <= last
        {
            match self.ask(|id| Command::Load { id, group, first, last, bytes: BYTES })? {
                Event::Loaded { records, .. } if records.is_empty() => return Err(no_progress()),
                Event::Loaded { records, .. } => all.extend(records),
                other => return Err(unexpected(&other)),
            }
        }
        Ok(all)
    }

    fn read_messages(&mut self, group: GroupId) -> Checked<Vec<StoredMessage>> {
        let (mut all, mut from) = (Vec::new(), Some(Sequence::new(1)));
        while let Some(first) = from {
            let (last, messages) = (Sequence::MAX, 1000);
            match self.ask(|id| Command::Read { id, group, first, last, messages, bytes: BYTES })? {
                Event::Read { next: Some(next), .. } if next <= first => return Err(no_progress()),
                Event::Read { messages, next, .. } => {
                    all.extend(messages);
                    from = next;
                }
                other => return Err(unexpected(&other)),
            }
        }
        Ok(all)
    }

    /// A load of a file that does not exist may fail or return nothing.
    fn check_no_parts(&mut self, group: GroupId) -> Checked {
        let (file, offset) = (SnapshotFile::Parts, 0);
        match self.ask(|id| Command::LoadSnapshot { id, group, file, offset, bytes: BYTES })? {
            Event::SnapshotLoaded { part, .. } if !part.is_empty() => {
                let what = format!("{group} still has {} bytes of it", part.len());
                Err((Rule::TemporarySnapshotsVanish, what))
            }
            _ => Ok(()),
        }
    }
}

impl Found<'_> {
    /// Returns the allowed state of the log that the disk holds.
    fn log_among<'a>(&self, allowed: &[&'a Log]) -> Checked<&'a Log> {
        let Opened { vote, standing, log: range, .. } = self.opened;
        let same = |log: &Log| {
            [
                log.vote == *vote,
                *log.recovery.as_ref().unwrap_or(&RecoveryStatus::Unknown) == *standing,
                log.snapshot.as_ref().map(|snapshot| &snapshot.file) == self.snapshot.as_ref(),
                log.range() == *range && log.records == self.records,
            ]
        };
        if let Some(log) = allowed.iter().find(|log| same(log) == [true; 4]) {
            return Ok(log);
        }
        let (durable, size) = (allowed[0], self.snapshot.as_ref().map_or(0, Bytes::len));
        let parts = [
            format!("the vote {vote:?}, where {:?} was reported", durable.vote),
            format!("the recovery state {standing:?}, where {:?} was reported", durable.recovery),
            format!(
                "a snapshot of {size} bytes, where one of {} was reported",
                durable.snapshot_index()
            ),
            format!("the records {range:?}, where {:?} were reported", durable.range()),
        ];
        Err(match (0..4).find(|part| !allowed.iter().any(|log| same(log)[*part])) {
            Some(lost) => {
                let what = format!("has {}; no later write explains its contents", parts[lost]);
                (Rule::WrittenIsDurable, what)
            }
            None => {
                (Rule::LogWritesKeepOrder, format!("mixes states: it has {}", parts.join("; ")))
            }
        })
    }

    /// Returns the allowed state of the store that the disk holds.
    fn store_among<'a>(&self, allowed: &[&'a Store]) -> Checked<&'a Store> {
        let Opened { store: mark, only_adds, configured, schedules, .. } = self.opened;
        let Some(store) = allowed.iter().find(|store| store.mark == *mark) else {
            let what = format!("has the mark {mark:?}, where {:?} was synced", allowed[0].mark);
            return Err((Rule::SyncedIsDurable, what));
        };
        let (expected, _) = store.read(Sequence::ZERO, Sequence::MAX, usize::MAX, ByteCount::MAX);
        let what = if self.messages != expected {
            difference(&self.messages, &expected)
        } else if store.only_adds.is_some() && store.only_adds != *only_adds {
            "has other bytes in `only_adds` than were written".into()
        } else if (&store.configured, &store.schedules) != (configured, schedules) {
            "has other bytes in `configured` or `schedules` than were written".into()
        } else {
            return Ok(store);
        };
        let applied = mark.map_or(Index::ZERO, |mark| mark.applied);
        Err((Rule::StoreWritesAreAtomic, format!("is marked as applied {applied}, but {what}")))
    }
}

fn no_progress() -> (Rule, String) {
    (Rule::ReadsKeepLimits, "the last load returned nothing, although data remains".into())
}
