//! Startup from disk: the member verifies the snapshot, reads the entire log once to learn its
//! terms, and only then takes part in the group.
//!
//! A record that was applied, even partly, was committed, so the commit index starts there and not
//! at zero. Records that are unreadable or do not connect to the snapshot may have been
//! acknowledged. The member is then impaired (see `recovery`) and continues with the data it can
//! rely on.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

use super::log::Log;
use super::recovery::{Founding, IntactSince, LostState};
use super::snapshot::writer::StoredFile;
use super::snapshot::{Body, Snapshot};
use super::{Context, Position, Raft, State, StateForm};
use crate::canary::inject_bug;
use crate::command::{LogChange, Report, SnapshotFile};
use crate::event::{
    Damage, Damaged, Opened, RecoveryStatus, SnapshotFound, StoreMark, TermAndVote,
};
use crate::ids::{ByteCount, Index, LoadId};
use crate::wire::{AppendEntry, PeerState, SnapshotReader, WireError};

/// The progress of reading the disk.
#[derive(Debug, Default)]
pub(super) struct Startup {
    load: Option<LoadId>,
    /// The last record on the disk.
    last: Index,
    /// The progress of the state machine's own store.
    machine: StoreMark,
    /// Whether the driver reported unreadable records.
    damaged: bool,
    /// Whether the records that the snapshot covers are left unread, because one is corrupt.
    skips_covered: bool,
    /// The snapshot that is being read in chunks, before the log.
    snapshot: Option<Box<ReadingSnapshot>>,
}

/// A snapshot that is being verified, and the data needed to continue afterwards.
#[derive(Debug)]
struct ReadingSnapshot {
    reader: SnapshotReader,
    /// The snapshot's data, if the state machine is part of the core.
    data: Option<BytesMut>,
    contents: DiskContents,
}

/// The contents of the disk other than the snapshot.
#[derive(Debug, Default)]
struct DiskContents {
    votes: Vec<Damage>,
    records: Vec<Damage>,
    log: Option<(Index, Index)>,
    machine: StoreMark,
}

/// The reason why a snapshot was not loaded.
#[derive(Debug)]
enum Unreadable {
    /// It differs from what was written. The other members have its data.
    Damaged(Damage),
    /// It is intact, but exceeds what this process may read. No data is lost, so none may be
    /// discarded because of it.
    Unsupported(String),
}

impl Unreadable {
    /// An error found before or by the hash check. Even a size above a limit may be corruption at
    /// that stage.
    fn corrupt(error: &WireError) -> Self {
        Self::Damaged(found("snapshot", format!("the snapshot file is damaged: {error}")))
    }

    /// The error for a file longer than `limit`.
    fn too_long(length: u64, limit: u64) -> Self {
        Self::Unsupported(format!("the file has {length} bytes, more than the {limit} allowed"))
    }
}

impl Startup {
    /// Whether the snapshot is being read, as opposed to the log.
    pub(super) const fn reads_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Whether this is the pending load.
    pub(super) fn awaits(&self, load: LoadId) -> bool {
        self.load == Some(load)
    }
}

impl Raft {
    /// Starts from an opened disk. `machine` is the progress of the state machine's own store.
    pub fn open(&mut self, context: &mut Context<'_>, disk: Opened, machine: Option<StoreMark>) {
        let machine = machine.unwrap_or_default();
        let empty = disk.is_blank();
        inject_bug!(context.limits, WipedDiskVotes, empty = false);
        let unmarked = disk.standing == RecoveryStatus::Unknown && disk.vote.is_some();
        let vote = disk.vote.unwrap_or_default();
        (self.term, self.hard_state) = (vote.term, vote);
        let first = self.is_new_to(&disk);
        self.lost_only_log_end = disk.standing == RecoveryStatus::Whole;
        self.init_recovery(disk.standing, empty && !first);
        let (mut votes, mut records, mut snapshot) = (Vec::new(), Vec::new(), None);
        for damaged in disk.damage {
            match damaged {
                Damaged::Vote(damage) => votes.push(damage),
                Damaged::Log(damage) => records.push(damage),
                Damaged::Snapshot(damage) => snapshot = Some(damage),
                // Data lost from a store was committed: the other members have it, and no vote or
                // ack depends on it.
                Damaged::Store(_) => self.note_damage(context, damaged),
            }
        }
        let began = disk.log.is_some() || disk.snapshot.is_some() || machine.begun() > Index::ZERO;
        if votes.is_empty() && disk.vote.is_none() && began && self.recovery.deadline().is_none() {
            votes.push(found("term and vote", "missing, but there are records".into()));
        }
        if first || unmarked && votes.is_empty() && records.is_empty() {
            // A new member that does not know that the group is new writes a vote once all others
            // have responded. An unmarked disk means that it stopped between that write and this
            // one, or that another server wrote the disk.
            self.mark_intact(context.out);
        }
        let contents = DiskContents { votes, records, log: disk.log, machine };
        let snapshot = match (snapshot, disk.snapshot) {
            (None, Some(SnapshotFound::Whole(file))) => self.open_snapshot(context, file),
            (None, Some(SnapshotFound::InParts { length })) => {
                return self.open_large_snapshot(context, length, contents);
            }
            (damage, _) => damage.map_or(Ok(()), |damage| Err(Unreadable::Damaged(damage))),
        };
        self.open_after_snapshot(context, snapshot, contents);
    }

    /// Whether this disk can never have held any data of the group.
    pub(crate) fn is_new_to(&self, disk: &Opened) -> bool {
        disk.is_blank()
            && disk.standing == RecoveryStatus::Unknown
            && self.founding == Founding::New
    }

    /// Continues the startup once the snapshot has been checked.
    fn open_after_snapshot(
        &mut self,
        context: &mut Context<'_>,
        snapshot: Result<(), Unreadable>,
        contents: DiskContents,
    ) {
        let damage = match snapshot {
            Ok(()) => None,
            Err(Unreadable::Damaged(damage)) => Some(damage),
            Err(Unreadable::Unsupported(why)) => {
                return self.halt(context, format!("the snapshot cannot be read: {why}"));
            }
        };
        let DiskContents { votes, records, log, machine } = contents;
        if !votes.is_empty() {
            self.impair(context, LostState::Votes, votes);
        }
        let damaged = !records.is_empty();
        let startup = Startup { machine, damaged, ..Startup::default() };
        if damaged {
            self.impair(context, LostState::Records, records);
        }
        self.open_log(context, log, damage, startup);
    }

    /// Reads and verifies, chunk by chunk, a snapshot that the driver did not pass in one piece.
    fn open_large_snapshot(
        &mut self,
        context: &mut Context<'_>,
        length: u64,
        contents: DiskContents,
    ) {
        let (data, limit) = match self.form {
            StateForm::Whole(_) => (Some(BytesMut::new()), context.limits.snapshot.get()),
            StateForm::InParts => (None, u64::MAX),
        };
        if length > limit {
            return self.open_after_snapshot(
                context,
                Err(Unreadable::too_long(length, limit)),
                contents,
            );
        }
        match SnapshotReader::new(&self.name, length, context.limits) {
            Ok(reader) => {
                let snapshot = Some(Box::new(ReadingSnapshot { reader, data, contents }));
                self.state = State::Startup(Startup { snapshot, ..Startup::default() });
                self.load_startup_snapshot(context);
            }
            Err(error) => {
                self.open_after_snapshot(context, Err(Unreadable::corrupt(&error)), contents);
            }
        }
    }

    fn load_startup_snapshot(&mut self, context: &mut Context<'_>) {
        let bytes = ByteCount::new(context.limits.snapshot_part.get().max(1));
        let State::Startup(Startup { load, snapshot: Some(reading), .. }) = &mut self.state else {
            return;
        };
        let (file, offset) = (SnapshotFile::Current, reading.reader.read());
        *load = Some(context.out.load_snapshot(self.group, file, offset, bytes));
    }

    /// Handles a chunk of the snapshot that is being verified.
    pub(super) fn handle_startup_snapshot(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        part: &Bytes,
    ) {
        let State::Startup(startup) = &mut self.state else { return };
        let awaited = startup.awaits(load);
        let Some(reading) = startup.snapshot.as_mut().filter(|_| awaited) else { return };
        match (reading.reader.push(part), &mut reading.data) {
            (Err(error), _) => {
                return self.end_snapshot(context, Unreadable::corrupt(&error));
            }
            (Ok(bytes), Some(data)) => data.extend_from_slice(&bytes),
            (Ok(_), None) => {}
        }
        if !reading.reader.is_whole() {
            return self.load_startup_snapshot(context);
        }
        let State::Startup(Startup { snapshot: Some(reading), .. }) =
            core::mem::replace(&mut self.state, State::Startup(Startup::default()))
        else {
            return;
        };
        let ReadingSnapshot { reader, data, contents } = *reading;
        let snapshot = self.large_snapshot_read(context, reader, data.map(BytesMut::freeze));
        self.open_after_snapshot(context, snapshot, contents);
    }

    fn large_snapshot_read(
        &mut self,
        context: &Context<'_>,
        reader: SnapshotReader,
        data: Option<Bytes>,
    ) -> Result<(), Unreadable> {
        let length = reader.length();
        let (head, seal) = reader.finish().map_err(|error| Unreadable::corrupt(&error))?;
        let position = Position { index: head.last_index, term: head.last_term };
        let body = match data {
            Some(data) => Body::InMemory(data),
            None => Body::OnDisk(StoredFile { length, seal }),
        };
        self.take_opened(context, Snapshot { position, peer_state: head.peer_state, body })
    }

    /// Continues without an unreadable snapshot: the log may reach back far enough.
    pub(super) fn end_snapshot_at_damage(&mut self, context: &mut Context<'_>, damage: Damage) {
        self.end_snapshot(context, Unreadable::Damaged(damage));
    }

    fn end_snapshot(&mut self, context: &mut Context<'_>, why: Unreadable) {
        let State::Startup(Startup { snapshot: Some(reading), .. }) =
            core::mem::replace(&mut self.state, State::Startup(Startup::default()))
        else {
            return;
        };
        self.open_after_snapshot(context, Err(why), reading.contents);
    }

    fn open_snapshot(&mut self, context: &mut Context<'_>, file: Bytes) -> Result<(), Unreadable> {
        let (length, limit) = (file.len() as u64, context.limits.snapshot.get());
        if length > limit {
            return Err(Unreadable::too_long(length, limit));
        }
        let seal = file.last_chunk().copied();
        let mut snapshot = Snapshot::decode(file, &self.name, context.limits)
            .map_err(|error| Unreadable::corrupt(&error))?;
        if let (StateForm::InParts, Body::InMemory(data), Some(seal)) =
            (self.form, &snapshot.body, seal)
            && data.len() as u64 > context.limits.snapshot_part.get()
        {
            // The data is read again on demand.
            snapshot.body = Body::OnDisk(StoredFile { length, seal });
        }
        self.take_opened(context, snapshot)
    }

    /// Adopts a snapshot with a valid hash, if its contents can be decoded.
    fn take_opened(&mut self, context: &Context<'_>, snapshot: Snapshot) -> Result<(), Unreadable> {
        let unsupported = |error: WireError| Unreadable::Unsupported(error.to_string());
        if let Body::InMemory(data) = &snapshot.body {
            self.check_state(data, context.limits).map_err(unsupported)?;
        }
        let peers = PeerState::decode(&snapshot.peer_state, context.limits).map_err(unsupported)?;
        self.take_members(&peers);
        self.snapshots.current = Some(snapshot);
        Ok(())
    }

    /// Connects the log's range to the snapshot. `unreadable` is the snapshot's damage, if any.
    fn open_log(
        &mut self,
        context: &mut Context<'_>,
        log: Option<(Index, Index)>,
        unreadable: Option<Damage>,
        mut startup: Startup,
    ) {
        let covered = self.snapshots.current.as_ref().map_or(Position::default(), |s| s.position);
        let cache = context.limits.log_cache.get();
        let (first, last) = log.unwrap_or((covered.index.next(), covered.index));
        // Records that the snapshot covers are read too: the last of them must match the snapshot.
        let base = Position { index: first.previous(), term: covered.term };
        let joins = first <= covered.index.next();
        // The store takes the place of a lost snapshot, and the log may have messages that it lacks.
        let keeps_log = self.census.enabled
            && self.snapshots.barrier.has_separate_store()
            && self.snapshots.current.is_none()
            && !joins
            && startup.machine.applied >= base.index;
        let known =
            if !joins && !keeps_log || base.index == covered.index { covered } else { base };
        self.log = Log::new(self.group, known, cache);
        startup.last = last;
        if unreadable.is_some() && self.census.enabled {
            // No leader may send a snapshot that replaces the corrupt file.
            self.corrupt_through = Some(Index::new(1));
        }
        let missing = !joins || log.is_none() && unreadable.is_some();
        if missing {
            self.lost_only_log_end = false;
            let what = format!(
                "the log begins at {first}, but the snapshot ends at {}: records are missing",
                covered.index
            );
            let damage = unreadable.unwrap_or_else(|| found("log", what));
            self.impair(context, LostState::Records, vec![damage]);
            if !keeps_log {
                // The records after the gap are unusable; the leader has them.
                self.log.reset(covered, context.out);
            }
        } else if let Some(damage) = unreadable {
            // The log is complete from its first record, so the snapshot is not needed.
            self.note_damage(context, Damaged::Snapshot(damage));
        }
        let begun = startup.machine.begun();
        if !missing && begun > last.max(covered.index) {
            let what = format!(
                "the store has applied {begun}, but the log ends at {last}: records are missing"
            );
            self.impair(context, LostState::Records, vec![found("log", what)]);
        }
        if keeps_log || !missing && first <= last {
            startup.load = Some(context.out.load(self.group, first, last, context.limits.load));
            self.state = State::Startup(startup);
        } else {
            if !missing && covered != Position::default() {
                // The driver does not report where an empty log continues, and a crash may have
                // preceded its reset.
                self.log.reset(covered, context.out);
            }
            self.state = State::Startup(startup);
            self.opened(context);
        }
    }

    /// Whether the log begins after records that no snapshot covers. The term of its base is unknown.
    pub(super) fn lacks_snapshot(&self) -> bool {
        self.snapshots.current.is_none() && self.log.base().index > Index::ZERO
    }

    /// Discards such a log once a leader can replace it, because it does not show the members.
    pub(super) fn discard_log_without_snapshot(&mut self, context: &mut Context<'_>) {
        if self.lacks_snapshot() && !self.is_intact() {
            self.revert_changes(Index::ZERO);
            self.log.reset(Position::default(), context.out);
            (self.commit, self.dispatched) = (Index::ZERO, Index::ZERO);
            (self.apply_progress, self.applying, self.corrupt_through) = Default::default();
            self.snapshots.barrier = Default::default();
            self.keeps_messages_apart();
            self.loads.clear();
        }
    }

    /// Handles records loaded during startup.
    pub(super) fn handle_startup_records(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        records: &[Bytes],
    ) {
        let State::Startup(startup) = &mut self.state else { return };
        if !startup.awaits(load) {
            return;
        }
        let (last, skips_covered) = (startup.last, startup.skips_covered);
        // The snapshot already gives the members as of the records that it covers.
        let covered = self.snapshots.current.as_ref().map_or(Index::ZERO, |s| s.position.index);
        for record in records {
            let index = self.log.last().index.next();
            match AppendEntry::decode(record) {
                // The node stopped just before the snapshot replaced this log.
                Ok(entry)
                    if skips_covered
                        && entry.previous_index == covered
                        && index == covered.next()
                        && entry.previous_term != self.log.base().term =>
                {
                    return self.opened(context);
                }
                // A disk that lost changes may have lost a truncation between the two records.
                Ok(entry)
                    if !self.is_intact()
                        && index > covered.max(self.log.base().index).next()
                        && entry.previous_term != self.log.last().term =>
                {
                    let what = format!("record {index} does not follow the one before it");
                    return self.end_log_at_damage(context, found("log", what));
                }
                Ok(entry) if entry.previous_index.next() == index => {
                    if index > covered
                        && let Err(error) = self.replay_change(index, &entry, context.limits)
                    {
                        return self.halt(context, format!("log record {index}: {error}"));
                    }
                    self.snapshots.barrier.note_commit(entry.commit);
                    self.log.replay(entry.term, record);
                }
                Ok(entry) => {
                    let place = entry.previous_index.next();
                    let what = format!("record {index} contains index {place}");
                    return self.end_log_at_damage(context, found("log", what));
                }
                Err(error) => {
                    let what = format!("record {index}: {error}");
                    return self.end_log_at_damage(context, found("log", what));
                }
            }
        }
        let next = self.log.last().index.next();
        if next > last {
            return self.opened(context);
        }
        let load = context.out.load(self.group, next, last, context.limits.load);
        if let State::Startup(startup) = &mut self.state {
            startup.load = Some(load);
        }
    }

    /// Handles a corrupt record found during startup. It is repaired in place, unless the member
    /// needs a leader for another loss anyway and cannot become the survivor of a rescue.
    pub(super) fn startup_load_failed(&mut self, context: &mut Context<'_>, damage: Damage) {
        let State::Startup(startup) = &mut self.state else { return };
        let Startup { last, machine, skips_covered, .. } = *startup;
        let covered = self.snapshots.current.as_ref().map_or(Position::default(), |it| it.position);
        if self.census.enabled && self.log.last().index < covered.index {
            startup.skips_covered = true;
            self.log = Log::new(self.group, covered, context.limits.log_cache.get());
            let (next, bytes) = (covered.index.next(), context.limits.load);
            startup.load = (next <= last).then(|| context.out.load(self.group, next, last, bytes));
            self.note_damage(context, Damaged::Log(damage));
            if next > last {
                self.opened(context);
            }
            return;
        }
        if skips_covered && self.log.last() == covered {
            // Nothing shows that the later records follow the snapshot.
            self.impair(context, LostState::Records, vec![damage.clone()]);
        }
        let after_snapshot = self.snapshots.current.as_ref().is_none_or(|snapshot| {
            self.log.term(snapshot.position.index) == Some(snapshot.position.term)
        });
        let needs_leader = !self.is_intact() && !self.others.is_empty() && !self.census.enabled;
        if !context.pace.options.repair_logs || !after_snapshot || needs_leader {
            return self.end_log_at_damage(context, damage);
        }
        self.begin_log_repair(context, damage, last, machine);
        self.opened(context);
    }

    /// Ends the log before a corrupt record found during startup.
    fn end_log_at_damage(&mut self, context: &mut Context<'_>, damage: Damage) {
        self.lost_only_log_end = false;
        if !matches!(&self.state, State::Startup(startup) if startup.damaged) {
            self.impair(context, LostState::Records, vec![damage]);
        }
        self.log.end_here(context.out);
        self.opened(context);
    }

    /// Completes the startup: reconciles the log with the snapshot, and becomes a follower.
    fn opened(&mut self, context: &mut Context<'_>) {
        let State::Startup(startup) = &self.state else { return };
        // The store may have applied records that the log has lost; the leader sends them again.
        let [applied, begun] = [startup.machine.applied, startup.machine.begun()]
            .map(|index| index.min(self.log.last().index));
        if let Some(covered) = self.snapshots.current.as_ref().map(|snapshot| snapshot.position) {
            if !startup.skips_covered {
                self.start_log_after(context, covered);
            } else if self.stored_end().index > covered.index {
                context.out.write(self.group, LogChange::Compact { through: covered.index });
            } else {
                self.log.reset(covered, context.out);
            }
            if applied < covered.index {
                self.schedule_restore();
            }
            self.commit = covered.index;
        }
        self.commit = self.commit.max(applied);
        self.dispatched = self.commit;
        // The records carry commit indexes, so a member can apply up to there without a leader.
        self.commit = self
            .commit
            .max(begun)
            .max(self.snapshots.barrier.logged_commit().min(self.log.last().index));
        if self.log.last().term > self.term {
            self.term = self.log.last().term;
            self.hard_state = TermAndVote { term: self.term, vote: None };
        }
        let covered = self.snapshots.current.as_ref().map_or(Index::ZERO, |s| s.position.index);
        let report = Report::Opened { covered, last: self.log.last().index };
        context.out.report(self.group, report);
        self.leader_seen = context.now;
        self.census.doubts_until = context.now + context.timers.heartbeat / 4;
        self.subjects.subscribe(self.group, context.out);
        self.become_follower(context, None);
        if self.is_intact() {
            self.intact_since = Some(IntactSince::Start(self.log.last().index));
        }
        if self.founding == Founding::New {
            self.campaign_early_if_preferred(context);
            self.join_first_election(context);
        }
        self.rejoin(context);
        self.begin_recovery(context);
    }

    /// Compacts the log up to the snapshot at `covered`, or discards it if it does not match.
    fn start_log_after(&mut self, context: &mut Context<'_>, covered: Position) {
        if self.log.term(covered.index) == Some(covered.term) {
            self.log.compact(covered.index, context.out);
            return self.settle_changes(covered.index);
        }
        inject_bug!(context.limits, LogWithGapAccepted, { return });
        // The node stopped just before this snapshot replaced the log.
        self.revert_changes(covered.index);
        self.log.reset(covered, context.out);
    }
}

/// Describes damage that the core found in a part of the disk. Only the driver knows the file name.
fn found(file: &str, what: String) -> Damage {
    Damage { file: file.into(), offset: None, what }
}
