//! Message schedules: stored messages that publish other messages, once or repeatedly.
//!
//! Upstream: `MsgScheduling` in `server/scheduler.go`. Every replica derives each schedule's next
//! firing time from the applied messages. The leader reads the schedules that are due, and proposes
//! their messages as if a client had published them. Each produced message carries the next firing
//! time, or marks the schedule as done. Those messages may be removed, so the times are also
//! stored (see `persist`), and a replica finds the later ones in its log or a snapshot (see `recall`).

mod backup;
mod cron;
pub(super) mod persist;
mod recall;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::vec::Vec;

use bytes::Bytes;

use self::cron::{Cron, Zone};
use self::persist::{PersistTimer, PersistedSchedules};
use self::recall::Recall;
use super::contents::Contents;
use super::duration;
use super::index::StreamIndex;
use super::publish::batch::{Origin, Published};
use super::publish::checks::{Checks, Staged};
use super::publish::header::{self, Fields};
use super::publish::header_edit;
use super::retention::ttl::Ttl;
use crate::event::StoredMessage;
use crate::ids::{LoadId, Sequence};
use crate::internal::context::Context;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::internal::work::Scheduler;
use crate::ledger::tree_bytes;
use crate::subject;
use crate::time::{Duration, Time, WallClock};
use crate::wire::{ApiError, GoTime, StreamMessage, StreamMessageView};

const SECOND: i64 = 1_000_000_000;
/// Maximum schedules fired in one step, and the bytes from which it takes no more.
const MAX_FIRINGS_PER_STEP: usize = 1024;
const MAX_BYTES_PER_STEP: u64 = 4 << 20;
/// The next step waits while more firings than this are uncommitted.
const MAX_BUSY: usize = 16;
/// The delay up to which a leader makes up for each firing. Earlier ones collapse into one.
const MAX_DELAY: i64 = 60 * SECOND;
/// The pause after a step that left nothing due.
const STEP_INTERVAL: Duration = Duration::from_millis(250);
/// The time for which a schedule must outlast its first due time, because a step may follow a pause.
const MARGIN: i64 = SECOND / 2;
/// The delay before a schedule whose message was rejected is retried.
const RETRY: Duration = Duration::from_secs(5);
/// Entries of deleted messages are never pruned below this many entries.
const PRUNE_THRESHOLD: usize = 1024;

/// The rhythm of a schedule that fires more than once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Repeat {
    /// An interval in nanoseconds.
    Every(i64),
    Cron(Cron),
}

/// A schedule's next firing time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct When {
    next: i64,
    /// `None` if it fires once.
    repeat: Option<Repeat>,
}

/// Parses the pattern and time zone of a schedule that was stored or last fired at `from`.
/// Upstream: `nextMessageSchedule`.
fn parse(fields: &Fields<'_>, from: i64, now: i64) -> Result<When, ApiError> {
    let zone = |name| Zone::named(name).ok_or(ApiError::MESSAGE_SCHEDULES_TIME_ZONE_INVALID);
    let zone = fields.schedule_zone.map(zone).transpose()?;
    let pattern = fields.schedule.and_then(|pattern| core::str::from_utf8(pattern).ok());
    let when = pattern.and_then(|pattern| parse_pattern(pattern, zone, from, now));
    when.ok_or(ApiError::MESSAGE_SCHEDULES_PATTERN_INVALID)
}

fn parse_pattern(text: &str, zone: Option<Zone>, from: i64, now: i64) -> Option<When> {
    if let (Some(at), None) = (text.strip_prefix("@at "), zone) {
        return Some(When { next: GoTime::parse(at).ok()?.unix_nanos()?, repeat: None });
    }
    let repeat = match (text.strip_prefix("@every "), zone) {
        (Some(every), None) => {
            Repeat::Every(duration::parse(every.as_bytes()).filter(|every| *every >= SECOND)?)
        }
        _ => Repeat::Cron(Cron::parse(text, zone)?),
    };
    let after = |time| match repeat {
        Repeat::Every(every) => Some(rounded(time).saturating_add(every)),
        Repeat::Cron(cron) => cron.after(time),
    };
    // Missed firings collapse into one.
    let next = after(from).filter(|next| *next >= now).or_else(|| after(rounded(now)))?;
    Some(When { next, repeat: Some(repeat) })
}

/// The subject and the next firing time of the repeating schedule that has produced a message.
fn next_firing_in<'a>(fields: &Fields<'a>) -> Option<(&'a [u8], i64)> {
    let next = GoTime::parse(core::str::from_utf8(fields.schedule_next?).ok()?).ok()?;
    fields.scheduler.zip(next.unix_nanos())
}

/// The nearest whole second.
const fn rounded(nanos: i64) -> i64 {
    nanos.saturating_add(SECOND / 2).div_euclid(SECOND).saturating_mul(SECOND)
}

/// One schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Schedule {
    sequence: Sequence,
    /// The timestamp of its message, if it fires more than once.
    repeats_since: Option<i64>,
    next: i64,
    /// The rhythm, until a produced message has set the next firing time.
    repeat: Option<Repeat>,
    /// The time of this node's next attempt: `next`, or later after a rejection.
    due: i64,
}

impl Schedule {
    /// Its place in the order of firing.
    const fn turn(&self) -> (i64, Sequence) {
        (self.due, self.sequence)
    }
}

/// The schedules of a stream, by their subjects.
#[derive(Debug, Default)]
pub(super) struct Schedules {
    on: bool,
    by_subject: BTreeMap<Bytes, Schedule>,
    /// In the order of firing: by their due times, and then as they were published.
    by_time: BTreeMap<(i64, Sequence), Bytes>,
    /// Whether the stream is being restored, so that the times are not known yet.
    pub(super) is_restoring: bool,
    /// The messages of ended schedules. They may outlive the message that ended them.
    ended: BTreeSet<Sequence>,
    /// The persisted schedules, until the store has been read.
    persisted: Option<PersistedSchedules>,
    pub(super) persist_timer: PersistTimer,
    pub(super) recall: Recall,
}

impl Schedules {
    /// Creates an empty set, which tracks schedules only if `on`.
    pub(super) fn new(on: bool) -> Self {
        Self { on, ..Self::default() }
    }

    /// Their memory, with subjects of a usual length.
    pub(super) fn bytes(&self) -> u64 {
        const SUBJECT: u64 = 80;
        let count = self.by_subject.len();
        tree_bytes::<(Bytes, Schedule)>(count)
            + tree_bytes::<((i64, Sequence), Bytes)>(count)
            + count as u64 * SUBJECT
            + tree_bytes::<Sequence>(self.ended.len())
    }

    /// Sets the persisted schedules, which are authoritative for messages up to their `last`.
    pub(super) fn restore(&mut self, persisted: Option<PersistedSchedules>) {
        self.persisted = persisted;
    }

    /// Whether a start must pass every message to [`added`](Self::added).
    pub(super) const fn needs_all_messages(&self) -> bool {
        self.on || self.persisted.is_some()
    }

    /// Each schedule's next firing time, by the sequence of its message.
    pub(super) fn times(&self) -> BTreeMap<Sequence, i64> {
        self.by_subject.values().map(|schedule| (schedule.sequence, schedule.next)).collect()
    }

    /// Ends the schedules that another replica's snapshot lists as ended.
    pub(super) fn end_all(&mut self, ended: &[Sequence]) {
        self.ended.extend(ended);
        let over = |schedule: &Schedule| self.ended.contains(&schedule.sequence);
        let over = self.by_subject.iter().filter(|(_, schedule)| over(schedule));
        let over: Vec<_> = over.map(|(subject, _)| subject.clone()).collect();
        over.iter().for_each(|subject| self.remove(subject));
        self.persist_timer.due |= !ended.is_empty();
    }

    /// Enables or disables schedules. The stream accepted none while they were disabled.
    pub(super) const fn set_enabled(&mut self, on: bool) {
        self.on = on;
    }

    /// Tracks an added message, which may be a schedule, replace one, or be produced by one.
    pub(super) fn added(
        &mut self,
        sequence: Sequence,
        message: &StreamMessageView<'_>,
        fields: &Fields<'_>,
    ) {
        let persisted = self.persisted.as_ref().filter(|then| sequence <= then.last);
        let persisted = persisted.map(|then| then.next.get(&sequence).copied());
        if persisted == Some(None) && fields.schedule.is_some() {
            self.ended.insert(sequence);
        }
        if !self.on || persisted == Some(None) {
            return;
        }
        let subject = Bytes::copy_from_slice(message.subject);
        let schedule = fields.schedule.filter(|_| !self.ended.contains(&sequence));
        let when = schedule.map(|_| parse(fields, message.timestamp, message.timestamp));
        match when {
            Some(Ok(When { next, repeat })) => {
                let next = persisted.flatten().unwrap_or(next);
                let repeats_since = repeat.map(|_| message.timestamp);
                let schedule = Schedule { sequence, repeats_since, next, repeat, due: next };
                self.set(&subject, schedule);
            }
            _ => self.remove(message.subject),
        }
        if let Some((scheduler, next)) = next_firing_in(fields)
            && let Some(schedule) = self.by_subject.get(scheduler).cloned()
        {
            let schedule = Schedule { next, due: next, repeat: None, ..schedule };
            self.set(&Bytes::copy_from_slice(scheduler), schedule);
        }
    }

    fn set(&mut self, subject: &Bytes, schedule: Schedule) {
        self.remove(subject);
        self.ended.remove(&schedule.sequence);
        self.persist_timer.due = true;
        self.by_time.insert(schedule.turn(), subject.clone());
        self.by_subject.insert(subject.clone(), schedule);
    }

    /// Forgets the schedule of a subject.
    fn remove(&mut self, subject: &[u8]) {
        if let Some(schedule) = self.by_subject.remove(subject) {
            self.persist_timer.due = true;
            self.ended.insert(schedule.sequence);
            self.by_time.remove(&schedule.turn());
        }
    }

    /// Ends a schedule, unless another message has replaced it.
    fn end(&mut self, subject: &[u8], schedule: &Schedule) {
        if self.by_subject.get(subject) == Some(schedule) {
            self.remove(subject);
        }
    }

    /// Delays one schedule's next attempt by [`RETRY`].
    fn retry_later(&mut self, subject: &Bytes, now: Time) {
        if let Some(schedule) = self.by_subject.get_mut(subject) {
            self.by_time.remove(&schedule.turn());
            schedule.due = schedule.due.max((now + RETRY).as_timestamp());
            self.by_time.insert(schedule.turn(), subject.clone());
        }
    }

    /// Makes refused schedules due again: their retry times came from a wall clock that has since
    /// been set.
    pub(super) fn reset_retries(&mut self) {
        for (subject, schedule) in &mut self.by_subject {
            if schedule.due != schedule.next {
                self.by_time.remove(&schedule.turn());
                schedule.due = schedule.next;
                self.by_time.insert(schedule.turn(), subject.clone());
            }
        }
    }

    /// Forgets all active schedules, before their messages are read again.
    pub(super) fn clear(&mut self) {
        self.by_subject.clear();
        self.by_time.clear();
    }

    /// Prunes the entries of deleted messages once there are over twice as many entries as
    /// messages.
    pub(super) fn prune(&mut self, index: &StreamIndex) {
        let too_many = |entries| entries > PRUNE_THRESHOLD && entries as u64 / 2 > index.messages();
        if too_many(self.ended.len()) {
            self.ended.retain(|sequence| index.contains(*sequence));
        }
        if too_many(self.by_subject.len()) {
            self.by_subject.retain(|_, schedule| index.contains(schedule.sequence));
            self.by_time.retain(|_, subject| self.by_subject.contains_key(subject));
        }
    }
}

/// A schedule that is firing.
#[derive(Debug)]
struct Firing {
    subject: Bytes,
    schedule: Schedule,
    /// The schedule's settings, once they are read. Set while its source message is being read.
    found: Option<Settings>,
}

/// The settings in a schedule's header.
#[derive(Debug)]
struct Settings {
    target: Bytes,
    /// The subject whose last message it publishes, instead of its own message.
    source: Option<Bytes>,
    ttl: Option<Bytes>,
    rollup: Option<Bytes>,
    when: When,
}

/// The schedules that are firing under one leadership.
#[derive(Debug, Default)]
pub(super) struct Firings {
    reads: SortedMap<LoadId, Firing>,
    /// The subjects of schedules whose message is being read or is in flight.
    busy: SortedSet<Bytes>,
    after: Time,
    /// The wall-clock time of the first step. Firings that were due before it collapse into one.
    since: Option<i64>,
    /// Produced messages that have yet to be checked and proposed, in the order of firing.
    ready: SortedMap<(i64, Sequence), (Bytes, Schedule, Published)>,
}

impl Firings {
    /// Delays all schedules after the group rejected one's proposal.
    pub(super) fn not_proposed(&mut self, subject: &[u8], now: Time) {
        self.busy.remove(subject);
        self.after = self.after.max(now + RETRY);
    }

    /// Releases the schedule that produced a message, once that is stored or has failed.
    pub(super) fn applied(&mut self, fields: &Fields<'_>) {
        if let Some(scheduler) = fields.scheduler {
            self.busy.remove(scheduler);
        }
    }

    /// The time at which the next schedule fires.
    pub(super) fn deadline(&self, schedules: &Schedules, wall: WallClock) -> Option<Time> {
        if self.busy.len() > MAX_BUSY || schedules.is_restoring {
            return None;
        }
        let idle = |(_, subject): &(_, &Bytes)| !self.busy.contains(*subject);
        let ((next, _), _) = schedules.by_time.iter().take(self.busy.len() + 1).find(idle)?;
        Some(wall.reaches(*next).max(self.after))
    }

    /// Handles an expired [`deadline`](Self::deadline).
    pub(super) fn start_due(&mut self, context: &mut Context<'_>, contents: &mut Contents) {
        self.after = context.now + STEP_INTERVAL;
        let now = context.wall_time().as_timestamp();
        let all = contents.schedules.by_time.iter().take_while(|((next, _), _)| *next <= now);
        let idle = all.filter(|(_, subject)| !self.busy.contains(*subject));
        let count = (context.limits.publishes_in_flight / 2).clamp(1, MAX_FIRINGS_PER_STEP);
        let due: Vec<_> = idle.take(count + 1).map(|(_, subject)| subject.clone()).collect();
        self.since.get_or_insert(now);
        let mut bytes = 0;
        for (taken, subject) in due.into_iter().enumerate() {
            if taken == count || bytes >= MAX_BYTES_PER_STEP {
                return self.after = Scheduler::after_step(context.now);
            }
            let Some(schedule) = contents.schedules.by_subject.get(&subject).cloned() else {
                continue;
            };
            if !contents.index.contains(schedule.sequence) {
                contents.schedules.remove(&subject);
                continue;
            }
            bytes += contents.index.max_size_of(schedule.sequence).map_or(0, u64::from);
            self.busy.insert(subject.clone());
            let range = (schedule.sequence, schedule.sequence);
            let load = contents.store.read(context.out, range, 1, context.limits.load);
            self.reads.insert(load, Firing { subject, schedule, found: None });
        }
    }

    /// Continues a firing, if `load` is the read of a schedule or of its source message.
    pub(super) fn handle_read(
        &mut self,
        context: &mut Context<'_>,
        contents: &mut Contents,
        load: LoadId,
        messages: &[StoredMessage],
    ) {
        let Some(firing) = self.reads.remove(&load) else { return };
        let Firing { subject, schedule, found } = firing;
        let message = messages.first();
        let message =
            message.and_then(|found| StreamMessage::decode(&found.record, context.limits).ok());
        let Some(message) = message else {
            // The message was deleted. A schedule that still exists is tried again.
            self.busy.remove(&subject);
            if found.is_none() {
                contents.schedules.end(&subject, &schedule);
            }
            return;
        };
        let (is_source, header) = (found.is_some(), message.share(message.header()));
        let now = context.wall_time().as_timestamp();
        let Contents { lifetimes, index, .. } = &*contents;
        if let Some(stored) = messages.first().filter(|_| is_source)
            && lifetimes.has_ended(index, (stored.sequence, message.timestamp(), &header), now)
        {
            // A later step finds the source without this message.
            self.busy.remove(&subject);
            return;
        }
        let is_made_up =
            schedule.next >= self.since.unwrap_or(now).max(now.saturating_sub(MAX_DELAY));
        let now = if is_made_up { schedule.next } else { now };
        let Some(found) = found.or_else(|| read_schedule(&header, schedule.next, now)) else {
            self.busy.remove(&subject);
            return contents.schedules.end(&subject, &schedule);
        };
        // While its source subject has no message, a schedule sends its own.
        let source = found.source.as_ref().filter(|_| !is_source);
        if let Some(last) = source.and_then(|source| contents.index.last_of(source)) {
            let load = contents.store.read(context.out, (last, last), 1, context.limits.load);
            self.reads.insert(load, Firing { subject, schedule, found: Some(found) });
            return;
        }
        let sent = sent(&subject, &found, &header, message.share(message.payload()));
        self.ready.insert(schedule.turn(), (subject, schedule, sent));
    }

    /// Retries a schedule later, if the failed `load` is its read.
    pub(super) fn read_failed(&mut self, schedules: &mut Schedules, load: LoadId, wall_time: Time) {
        if let Some(Firing { subject, .. }) = self.reads.remove(&load) {
            self.refused(schedules, &subject, wall_time);
        }
    }

    /// Retries a schedule later, because its message was rejected or unreadable. Other schedules
    /// are not delayed.
    pub(super) fn refused(&mut self, schedules: &mut Schedules, subject: &Bytes, wall_time: Time) {
        self.busy.remove(subject);
        schedules.retry_later(subject, wall_time);
    }

    /// The next produced message and its schedule's subject. Skips a schedule that was replaced, or
    /// has a replacement in flight: the produced message would follow the replacement in the log,
    /// and its headers would apply to that.
    pub(super) fn next(
        &mut self,
        schedules: &Schedules,
        is_in_flight: impl Fn(&[u8]) -> bool,
    ) -> Option<(Bytes, Published)> {
        // Reads complete in any order.
        while self.reads.is_empty()
            && let Some((_, (subject, schedule, message))) = self.ready.pop_first()
        {
            if !is_in_flight(&subject) && schedules.by_subject.get(&subject) == Some(&schedule) {
                return Some((subject, message));
            }
            self.busy.remove(&subject);
        }
        None
    }
}

impl Checks<'_> {
    /// Validates a published schedule. If it has no rollup header, returns the header with one
    /// added, which keeps one schedule per subject.
    pub(super) fn check_schedule(
        &self,
        context: &Context<'_>,
        subject: &[u8],
        (header, payload): (&Bytes, &Bytes),
        fields: &Fields<'_>,
    ) -> Result<Option<Bytes>, ApiError> {
        if fields.schedule.is_none() {
            return Ok(None);
        }
        let now = context.wall_time().as_timestamp();
        if !self.config.allow_msg_schedules {
            return Err(ApiError::MESSAGE_SCHEDULES_DISABLED);
        }
        let when = parse(fields, now, now)?;
        let ttl = fields.schedule_ttl.map(Ttl::parse).transpose();
        let ttl = ttl.map_err(|_| ApiError::MESSAGE_SCHEDULES_TTL_INVALID)?;
        if fields.schedule_rollup.is_some_and(|rollup| rollup != header::ROLLUP_SUBJECT) {
            return Err(ApiError::MESSAGE_SCHEDULES_ROLLUP_INVALID);
        }
        if ttl.is_some() && !self.config.allow_msg_ttl {
            return Err(ApiError::MESSAGE_TTL_DISABLED);
        }
        let target = fields.schedule_target.filter(|target| {
            // Both are literal, so they collide only if they are the same.
            subject::is_valid_publish(target) && *target != subject
        });
        let target = target.ok_or(ApiError::MESSAGE_SCHEDULES_TARGET_INVALID)?;
        if self.leadership.stored_subject(Staged::NONE, &Bytes::copy_from_slice(target))? == subject
        {
            // Purging the finished schedule would also remove the message that it produced.
            return Err(ApiError::MESSAGE_SCHEDULES_TARGET_INVALID);
        }
        if let Some(source) = fields.schedule_source
            && (source == target || source == subject || !subject::is_valid_publish(source))
        {
            return Err(ApiError::MESSAGE_SCHEDULES_SOURCE_INVALID);
        }
        let captures = |subject| {
            self.config.subjects.iter().any(|own| subject::matches(own.as_bytes(), subject))
        };
        if !captures(target) {
            return Err(ApiError::MESSAGE_SCHEDULES_TARGET_INVALID);
        }
        if !fields.schedule_source.is_none_or(captures) {
            return Err(ApiError::MESSAGE_SCHEDULES_SOURCE_INVALID);
        }
        if self
            .contents
            .lifetimes
            .end_of(now, fields.ttl)
            .is_some_and(|end| end <= when.next.saturating_add(MARGIN))
        {
            return Err(cannot_fire(
                "max_age or its Nats-TTL would remove it before its first time",
            ));
        }
        if let Some(settings) = read_schedule(header, now, now).filter(|it| it.source.is_none()) {
            let sent = sent(subject, &settings, header, payload.clone());
            self.check_size(context, (sent.header.len() + payload.len()) as u64)?;
            if sent.header.len() as u64 > context.limits.header.get().min(u16::MAX.into()) {
                return Err(ApiError::STREAM_HEADER_EXCEEDS_MAXIMUM);
            }
        }
        match fields.rollup {
            None => {
                let rollup = header::ROLLUP_SUBJECT;
                Ok(Some(header_edit::append(header, header::ROLLUP, rollup)))
            }
            Some(rollup) if rollup.eq_ignore_ascii_case(header::ROLLUP_SUBJECT) => Ok(None),
            Some(_) => Err(ApiError::MESSAGE_SCHEDULES_ROLLUP_INVALID),
        }
    }

    /// Rejects the scheduler headers in a client's message, except for their use to remove a
    /// schedule.
    pub(super) fn check_scheduler(
        &self,
        subject: &[u8],
        fields: &Fields<'_>,
    ) -> Result<(), ApiError> {
        let (scheduler, next) = (fields.scheduler, fields.schedule_next);
        if scheduler.is_none() && next.is_none() {
            return Ok(());
        }
        let ends = next == Some(header::SCHEDULE_DONE.as_bytes());
        let scheduler = scheduler
            .filter(|scheduler| {
                ends && *scheduler != subject && subject::is_valid_publish(scheduler)
            })
            .ok_or(ApiError::MESSAGE_SCHEDULES_SCHEDULER_INVALID)?;
        if !self.config.allow_msg_schedules {
            return Err(ApiError::MESSAGE_SCHEDULES_DISABLED);
        }
        let in_flight = self.leadership.is_in_flight(self.leadership.hash(scheduler));
        let other = self.contents.index.last_of(scheduler).is_some()
            && !self.contents.schedules.by_subject.contains_key(scheduler);
        match in_flight || other {
            true => Err(ApiError::MESSAGE_SCHEDULES_SCHEDULER_INVALID),
            false => Ok(()),
        }
    }
}

/// The error for a schedule that would never fire.
pub(super) fn cannot_fire(why: &str) -> ApiError {
    let description = alloc::format!("message schedule cannot fire: {why}").into();
    ApiError { description, ..ApiError::MESSAGE_SCHEDULES_PATTERN_INVALID }
}

/// Reads a schedule's settings.
fn read_schedule(header: &Bytes, due: i64, now: i64) -> Option<Settings> {
    let fields = Fields::of(header);
    let share = |field: Option<&[u8]>| field.map(|field| header.slice_ref(field));
    fields.schedule_ttl.map(Ttl::parse).transpose().ok()?;
    Some(Settings {
        target: share(fields.schedule_target)?,
        source: share(fields.schedule_source),
        ttl: share(fields.schedule_ttl),
        rollup: share(fields.schedule_rollup),
        when: parse(&fields, due, now).ok()?,
    })
}

/// Builds the message that a schedule produces: this payload, and this header without the scheduling
/// fields.
fn sent(schedule: &[u8], found: &Settings, header: &Bytes, payload: Bytes) -> Published {
    let gone = |name: &[u8]| {
        // The prefix also matches a source message's `Nats-Scheduler`.
        name.starts_with(header::SCHEDULE.as_bytes())
            || name.starts_with(b"Nats-Expected-")
            || [header::MESSAGE_ID, header::TTL, header::ROLLUP]
                .iter()
                .any(|own| name == own.as_bytes())
    };
    let mut header = header_edit::remove_lines(header, gone);
    header = header_edit::append(&header, header::SCHEDULER, schedule);
    let next = match found.when.repeat.is_some() {
        true => GoTime::from_unix_nanos(found.when.next).to_string(),
        false => header::SCHEDULE_DONE.to_string(),
    };
    header = header_edit::append(&header, header::SCHEDULE_NEXT, next.as_bytes());
    for (name, value) in [(header::TTL, &found.ttl), (header::ROLLUP, &found.rollup)] {
        if let Some(value) = value {
            header = header_edit::append(&header, name, value);
        }
    }
    Published { subject: found.target.clone(), header, payload, origin: Origin::Schedule }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_read_as_upstream_reads_them() {
        let parse = |text: &str, from, now| parse_pattern(text, None, from, now);
        let at = "@at 1970-01-01T00:00:07Z";
        assert_eq!(parse(at, 0, 0), Some(When { next: 7 * SECOND, repeat: None }));
        let every =
            |next, every: i64| Some(When { next, repeat: Some(Repeat::Every(every * SECOND)) });
        assert_eq!(parse("@every 2s", SECOND * 3 / 2, 0), every(4 * SECOND, 2));
        assert_eq!(parse("@every 1m", 0, 3600 * SECOND + 1), every(3660 * SECOND, 60));
        for text in ["", "@at", "@at soon", "@every 999ms", "@every", "@every x", "* * * * *"] {
            assert_eq!(parse(text, 0, 0), None, "{text}");
        }
    }

    #[test]
    fn entries_of_schedules_that_are_gone_do_not_gather() {
        let mut index = StreamIndex::new(1);
        let mut schedules = Schedules::new(true);
        for number in 1..=5000_u64 {
            let (sequence, subject) = (Sequence::new(number), number.to_string());
            assert!(index.append(sequence, subject.as_bytes(), 10, 0));
            let schedule =
                Schedule { sequence, repeats_since: None, next: SECOND, repeat: None, due: SECOND };
            schedules.set(&Bytes::from(subject), schedule);
        }
        schedules.prune(&index);
        assert_eq!(schedules.by_subject.len(), 5000);
        index.compact(Sequence::new(5000));
        schedules.ended.extend((1..=5000).map(Sequence::new));
        schedules.prune(&index);
        assert!(schedules.by_subject.contains_key(&b"5000"[..]), "its message is there");
        let Schedules { by_subject, by_time, ended, .. } = schedules;
        assert_eq!([by_subject.len(), by_time.len(), ended.len()], [1; 3]);
    }
}
