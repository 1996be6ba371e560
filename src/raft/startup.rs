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
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

use super::recovery::{IntactSince, LostState};
use super::snapshot::writer::StoredFile;
use super::snapshot::{Body, InlineSnapshot, Snapshot};
use super::{Context, Env, Founding, Log, Position, Raft, State, StateForm, lend};
use crate::canary::inject_bug;
use crate::command::{LogChange, Report, SnapshotFile};
use crate::event::{Damage, Damaged, Opened, RecoveryStatus, SnapshotFound, StoreMark};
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

/// The contents of the disk.
#[derive(Debug)]
pub(super) struct DiskContents {
    snapshot: Result<Option<Snapshot>, Unreadable>,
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
    /// Whether this is the pending load.
    pub(super) fn awaits(&self, load: LoadId) -> bool {
        self.load == Some(load)
    }

    /// Reads and verifies, chunk by chunk, a snapshot that the driver did not pass in one piece.
    /// Returns the contents at once if it cannot be read.
    fn read_snapshot(
        &mut self,
        env: &mut Env<'_>,
        form: StateForm,
        length: u64,
        contents: DiskContents,
    ) -> Option<DiskContents> {
        let (data, limit) = match form {
            StateForm::Whole(_) => (Some(BytesMut::new()), env.limits.snapshot.get()),
            StateForm::WithIds(_) => (Some(BytesMut::new()), u64::MAX),
            StateForm::InParts => (None, u64::MAX),
        };
        let why = match SnapshotReader::new(env.view.name, length, env.limits) {
            _ if length > limit => Unreadable::too_long(length, limit),
            Err(error) => Unreadable::corrupt(&error),
            Ok(reader) => {
                self.snapshot = Some(Box::new(ReadingSnapshot { reader, data, contents }));
                self.load_chunk(env, 0);
                return None;
            }
        };
        Some(DiskContents { snapshot: Err(why), ..contents })
    }

    fn load_chunk(&mut self, env: &mut Env<'_>, offset: u64) {
        let bytes = ByteCount::new(env.limits.snapshot_part.get().max(1));
        let file = SnapshotFile::Current;
        self.load = Some(env.out.load_snapshot(env.view.group, file, offset, bytes));
    }

    /// Handles a chunk of the snapshot that is being verified. Returns the contents after the last.
    pub(super) fn chunk_loaded(&mut self, env: &mut Env<'_>, part: &Bytes) -> Option<DiskContents> {
        let reading = self.snapshot.as_mut()?;
        let pushed = reading.reader.push(part);
        if let (Ok(bytes), Some(data)) = (&pushed, &mut reading.data) {
            data.extend_from_slice(bytes);
        }
        let (offset, length) = (reading.reader.read(), reading.reader.length());
        if pushed.is_ok() && !reading.reader.is_complete() {
            self.load_chunk(env, offset);
            return None;
        }
        let ReadingSnapshot { reader, data, contents } = *core::mem::take(self).snapshot?;
        let read = pushed.and_then(|_| reader.finish()).map(|(head, seal)| {
            let position = Position { index: head.last_index, term: head.last_term };
            let on_disk = Body::OnDisk(StoredFile { length, seal });
            let body = data.map_or(on_disk, |data| Body::InMemory(data.freeze()));
            Some(Snapshot { position, peer_state: head.peer_state, body })
        });
        Some(DiskContents { snapshot: read.map_err(|it| Unreadable::corrupt(&it)), ..contents })
    }
}

impl StateForm {
    fn open_snapshot(self, env: &Env<'_>, file: &Bytes) -> Result<Snapshot, Unreadable> {
        let (length, limit) = (file.len() as u64, env.limits.snapshot.get());
        if length > limit && !self.has_ids() {
            return Err(Unreadable::too_long(length, limit));
        }
        let seal = file.last_chunk().copied();
        let mut snapshot = InlineSnapshot::decode(file, env.view.name)
            .map(Snapshot::in_memory)
            .map_err(|error| Unreadable::corrupt(&error))?;
        let is_large = snapshot.bytes() > env.limits.snapshot_part.get();
        if let (Self::InParts, Some(seal), true) = (self, seal, is_large) {
            // The data is read again on demand.
            snapshot.body = Body::OnDisk(StoredFile { length, seal });
        }
        Ok(snapshot)
    }
}

impl Raft {
    /// Starts from an opened disk. `machine` is the progress of the state machine's own store.
    pub(crate) fn open(
        &mut self,
        context: &mut Context<'_>,
        disk: Opened,
        machine: Option<StoreMark>,
    ) {
        let machine = machine.unwrap_or_default();
        let empty = disk.is_blank();
        inject_bug!(context.limits, WipedDiskVotes, empty = false);
        let unmarked = disk.standing == RecoveryStatus::Unknown && disk.vote.is_some();
        self.terms.restore(disk.vote.unwrap_or_default());
        let first = self.is_new_to(&disk);
        self.lost_only_log_end = disk.standing == RecoveryStatus::Whole;
        self.recovery.init(disk.standing, empty && !first);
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
        if votes.is_empty() && disk.vote.is_none() && began && self.recovery.next_probe().is_none()
        {
            votes.push(found("term and vote", "missing, but there are records".into()));
        }
        if first || unmarked && votes.is_empty() && records.is_empty() {
            // A new member that does not know that the group is new writes a vote once all others
            // have responded. An unmarked disk means that it stopped between that write and this
            // one, or that another server wrote the disk.
            self.terms.mark_intact(context.out);
        }
        let mut contents =
            DiskContents { snapshot: Ok(None), votes, records, log: disk.log, machine };
        let env = lend!(self, context);
        contents.snapshot = match (snapshot, disk.snapshot) {
            (None, Some(SnapshotFound::Whole(file))) => {
                self.form.open_snapshot(env, &file).map(Some)
            }
            (None, Some(SnapshotFound::InParts { length })) => {
                let mut startup = Startup::default();
                return match startup.read_snapshot(env, self.form, length, contents) {
                    Some(contents) => self.open_after_snapshot(context, contents),
                    None => self.state = State::Startup(startup),
                };
            }
            (damage, _) => damage.map_or(Ok(None), |damage| Err(Unreadable::Damaged(damage))),
        };
        self.open_after_snapshot(context, contents);
    }

    /// Whether this disk can never have held any data of the group.
    pub(crate) fn is_new_to(&self, disk: &Opened) -> bool {
        disk.is_blank()
            && disk.standing == RecoveryStatus::Unknown
            && self.founding == Founding::New
    }

    /// Continues the startup once the snapshot has been checked.
    pub(super) fn open_after_snapshot(&mut self, context: &mut Context<'_>, disk: DiskContents) {
        let DiskContents { snapshot, votes, records, log, machine } = disk;
        let taken = snapshot.and_then(|it| it.map_or(Ok(()), |it| self.take_opened(context, it)));
        let damage = match taken {
            Ok(()) => None,
            Err(Unreadable::Damaged(damage)) => Some(damage),
            Err(Unreadable::Unsupported(why)) => {
                return self.halt(context, format!("the snapshot cannot be read: {why}"));
            }
        };
        if !votes.is_empty() {
            self.recovery.impair(lend!(self, context), LostState::Votes, votes);
        }
        let damaged = !records.is_empty();
        let startup = Startup { machine, damaged, ..Startup::default() };
        if damaged {
            self.recovery.impair(lend!(self, context), LostState::Records, records);
        }
        self.open_log(context, log, damage, startup);
    }

    /// Adopts a snapshot with a valid hash, if its contents can be decoded.
    fn take_opened(&mut self, context: &Context<'_>, snapshot: Snapshot) -> Result<(), Unreadable> {
        let unsupported = |error: WireError| Unreadable::Unsupported(error.to_string());
        if let Body::InMemory(data) = &snapshot.body {
            self.form.check(data, context.limits).map_err(unsupported)?;
        }
        let peers = PeerState::decode(&snapshot.peer_state, context.limits).map_err(unsupported)?;
        self.take_members(&peers);
        self.snapshots.set_current(Some(snapshot));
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
        let covered = self.snapshots.covered().unwrap_or_default();
        let cache = context.limits.log_cache.get();
        let (first, last) = log.unwrap_or((covered.index.next(), covered.index));
        // Records that the snapshot covers are read too: the last of them must match the snapshot.
        let base = Position { index: first.previous(), term: covered.term };
        let joins = first <= covered.index.next();
        // The store takes the place of a lost snapshot, and the log may have messages that it lacks.
        let keeps_log = self.mandate.policy.takes_census
            && self.barrier.has_separate_store()
            && self.snapshots.covered().is_none()
            && !joins
            && startup.machine.applied >= base.index;
        let known =
            if !joins && !keeps_log || base.index == covered.index { covered } else { base };
        self.log = Log::new(self.group, known, cache);
        startup.last = last;
        if unreadable.is_some() && self.mandate.policy.takes_census {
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
            self.recovery.lose_records(lend!(self, context), damage);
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
            self.recovery.lose_records(lend!(self, context), found("log", what));
        } else if self.is_intact() && self.store_target > last.max(covered.index) {
            let what = format!("the snapshot of record {} is missing", self.store_target);
            self.recovery.lose_records(lend!(self, context), found("snapshot", what));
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

    /// Discards a log whose snapshot is missing, because it does not show the members. The store must
    /// first have the records that a leader's `entry` shows to be committed. Returns false until then.
    pub(super) fn discard_log_without_snapshot(
        &mut self,
        context: &mut Context<'_>,
        entry: &AppendEntry,
    ) -> bool {
        if !self.snapshots.is_missing(&self.log) || self.is_intact() {
            return true;
        }
        // Logs with a record of one term are equal up to the earlier of the two.
        let shared = entry.previous_index.min(self.log.last().index);
        if self.log.term(shared) == Some(entry.previous_term) {
            self.log.commit_to(shared.min(entry.commit));
        }
        if self.barrier.must_sync(&self.log) {
            return false;
        }
        self.revert_changes(Index::ZERO);
        self.log.reset(Position::default(), context.out);
        (self.applies, self.barrier, self.corrupt_through) = Default::default();
        self.keeps_messages_apart();
        self.loads.cancel(|_| true);
        self.snapshots.cancel_loads();
        true
    }

    /// Handles records loaded during startup.
    pub(super) fn replay_log(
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
        let covered = self.snapshots.covered().unwrap_or_default().index;
        for record in records {
            let index = self.log.last().index.next();
            let what = match AppendEntry::decode(record) {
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
                    format!("record {index} does not follow the one before it")
                }
                Ok(entry) if entry.previous_index.next() == index => {
                    if index > covered
                        && let Err(error) = self.replay_change(index, &entry, context.limits)
                    {
                        return self.halt(context, format!("log record {index}: {error}"));
                    }
                    self.barrier.note_commit(entry.commit);
                    self.log.replay(entry.term, record);
                    continue;
                }
                Ok(it) => format!("record {index} contains index {}", it.previous_index.next()),
                Err(error) => format!("record {index}: {error}"),
            };
            return self.end_log_at_damage(context, found("log", what));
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
        if let Some(reading) = startup.snapshot.take() {
            // The log may reach back far enough without the snapshot.
            let snapshot = Err(Unreadable::Damaged(damage));
            return self
                .open_after_snapshot(context, DiskContents { snapshot, ..reading.contents });
        }
        let Startup { last, machine, skips_covered, .. } = *startup;
        let covered = self.snapshots.covered().unwrap_or_default();
        if self.mandate.policy.takes_census && self.log.last().index < covered.index {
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
            self.recovery.lose_records(lend!(self, context), damage.clone());
        }
        let after_snapshot = self.snapshots.covered().is_none_or(|it| self.log.contains(it));
        let needs_leader =
            !self.is_intact() && !self.others().is_empty() && !self.mandate.policy.takes_census;
        if !after_snapshot || needs_leader {
            return self.end_log_at_damage(context, damage);
        }
        self.recovery.begin_log_repair(lend!(self, context), damage, last, machine);
        self.read_tail(context);
        let checks = self.mandate.policy.takes_census && machine.applied > self.log.last().index;
        if let Some(tail) = self.recovery.tail_mut().filter(|_| checks) {
            tail.check(lend!(self, context), machine.applied.next());
        }
        self.opened(context);
    }

    /// Ends the log before a corrupt record found during startup.
    fn end_log_at_damage(&mut self, context: &mut Context<'_>, damage: Damage) {
        self.lost_only_log_end = false;
        if !matches!(&self.state, State::Startup(startup) if startup.damaged) {
            self.recovery.lose_records(lend!(self, context), damage);
        }
        self.log.end_here(context.out);
        self.opened(context);
    }

    /// Completes the startup: reconciles the log with the snapshot, and becomes a follower.
    fn opened(&mut self, context: &mut Context<'_>) {
        let State::Startup(startup) = &self.state else { return };
        // The store may have applied records that the log has lost; the leader sends them again.
        let last = self.log.last();
        let shared = if startup.machine.vouches_for(last.term) { last } else { self.log.base() };
        let [applied, begun] =
            [startup.machine.applied, startup.machine.begun()].map(|index| index.min(shared.index));
        if let Some(covered) = self.snapshots.covered() {
            if !startup.skips_covered {
                self.start_log_after(context, covered);
            } else if self.recovery.stored_end(&self.log).index > covered.index {
                context.out.write(self.group, LogChange::Compact { through: covered.index });
            } else {
                self.log.reset(covered, context.out);
            }
            if applied < covered.index {
                self.snapshots.schedule_restore(&mut self.applies);
            }
        }
        let covered = self.snapshots.covered().unwrap_or_default().index;
        self.applies.set_dispatched(covered.max(applied));
        // The records carry commit indexes, so a member can apply up to there without a leader.
        let logged = self.barrier.logged_commit().min(self.log.last().index);
        self.log.restore_commit(covered.max(applied).max(begun).max(logged));
        if self.log.last().term > self.term() {
            self.terms.enter(self.log.last().term);
        }
        self.log.note_opened();
        let report = Report::Opened { covered, last: self.log.last().index };
        context.out.report(self.group, report);
        self.leader_seen = context.now;
        if self.mandate.policy.takes_census {
            self.sightings.doubt_until(context.now + context.timers.heartbeat / 4);
        }
        self.subjects.subscribe(self.group, context.out);
        self.become_follower(context, None);
        if self.is_intact() {
            self.recovery.set_intact_since(Some(IntactSince::Start(self.log.last().index)));
        }
        if self.founding == Founding::New {
            self.campaign_early_if_preferred(context);
            self.join_first_election(context);
        }
        self.rejoin(context);
        self.probe_terms(context);
        self.try_finish_recovery(context);
    }

    /// Compacts the log up to the snapshot at `covered`, or discards it if it does not match.
    fn start_log_after(&mut self, context: &mut Context<'_>, covered: Position) {
        if self.log.contains(covered) {
            self.log.compact(covered.index, context.out);
            return self.membership.compact(covered.index);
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
