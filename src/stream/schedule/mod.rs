//! Message schedules: stored messages that publish other messages, once or repeatedly.
//!
//! Upstream: `MsgScheduling` in `server/scheduler.go`. Every replica derives each schedule's next
//! firing time from the applied messages. The leader reads the schedules that are due, and proposes
//! their messages as if a client had published them. Each produced message carries the next firing
//! time, or marks the schedule as done. A restart begins from the persisted times (see `persist`).

pub(super) mod persist;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::ToString;
use alloc::vec::Vec;

use bytes::Bytes;

use self::persist::{PersistTimer, PersistedSchedules};
use super::Stream;
use super::duration;
use super::index::StreamIndex;
use super::publish::batch::{Origin, Published};
use super::publish::checks::Staged;
use super::publish::header::{self, Fields};
use super::publish::header_edit;
use super::retention::ttl::Ttl;
use crate::context::Context;
use crate::event::StoredMessage;
use crate::ids::{LoadId, Sequence};
use crate::subject;
use crate::time::{Duration, Time};
use crate::wire::{ApiError, GoTime, StreamMessage, StreamMessageView};

const SECOND: i64 = 1_000_000_000;
/// Maximum schedules fired in one step.
const MAX_FIRINGS_PER_STEP: usize = 256;
/// The pause between two steps.
const STEP_INTERVAL: Duration = Duration::from_millis(250);
/// The delay before a schedule whose message was rejected is retried.
const RETRY: Duration = Duration::from_secs(5);
/// An error from nats-server versions newer than the error table.
const SCHEDULER_INVALID: ApiError =
    ApiError::new(400, 10_212, "message schedules invalid scheduler");
/// Entries of deleted messages are never pruned below this many entries.
const PRUNE_THRESHOLD: usize = 1024;

/// A schedule's next firing time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct When {
    next: i64,
    /// The interval in nanoseconds, or `None` if it fires once.
    every: Option<i64>,
}

/// A schedule pattern that cannot be parsed.
struct BadPattern;

/// Parses `@at <time>` or `@every <duration>`, for a schedule that was stored or last fired at
/// `from`. Upstream: `parseMsgSchedule`.
fn parse(pattern: &[u8], from: i64, now: i64) -> Result<When, BadPattern> {
    let text = core::str::from_utf8(pattern).map_err(|_| BadPattern)?;
    if let Some(at) = text.strip_prefix("@at ") {
        let next = GoTime::parse(at).ok().and_then(GoTime::unix_nanos).ok_or(BadPattern)?;
        return Ok(When { next, every: None });
    }
    let every = text.strip_prefix("@every ").ok_or(BadPattern)?;
    let every = duration::parse(every.as_bytes()).filter(|every| *every >= SECOND);
    let every = every.ok_or(BadPattern)?;
    let mut next = rounded(from).saturating_add(every);
    if next < now {
        // Missed firings collapse into one.
        next = rounded(now).saturating_add(every);
    }
    Ok(When { next, every: Some(every) })
}

/// The nearest whole second.
const fn rounded(nanos: i64) -> i64 {
    nanos.saturating_add(SECOND / 2).div_euclid(SECOND).saturating_mul(SECOND)
}

/// One schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Schedule {
    sequence: Sequence,
    next: i64,
    /// The interval, until a produced message has set the next firing time.
    interval: Option<i64>,
    /// The subject whose last message it publishes, instead of its own message.
    source: Option<Bytes>,
    /// The time of this node's next attempt: `next`, or later after a rejection.
    due: i64,
}

/// The schedules of a stream, by their subjects.
#[derive(Debug, Default)]
pub(super) struct Schedules {
    on: bool,
    by_subject: BTreeMap<Bytes, Schedule>,
    by_time: BTreeSet<(i64, Bytes)>,
    /// Schedules with a source subject that has not yet been checked for a message.
    sourced: BTreeSet<(i64, Bytes)>,
    /// The messages of ended schedules. They may outlive the message that ended them.
    ended: BTreeSet<Sequence>,
    /// The persisted schedules, until the store has been read.
    persisted: Option<PersistedSchedules>,
    pub(super) persist_timer: PersistTimer,
}

impl Schedules {
    /// Creates an empty set, which tracks schedules only if `on`.
    pub(super) fn new(on: bool) -> Self {
        Self { on, ..Self::default() }
    }

    /// Sets the persisted schedules, which are authoritative for messages up to their `last`.
    pub(super) fn restore(&mut self, persisted: Option<PersistedSchedules>) {
        self.persisted = persisted;
    }

    /// Each schedule's next firing time, by the sequence of its message.
    pub(super) fn times(&self) -> BTreeMap<Sequence, i64> {
        self.by_subject.values().map(|schedule| (schedule.sequence, schedule.next)).collect()
    }

    /// The ended schedules whose messages remain, newest first.
    pub(super) fn ended(&self, index: &StreamIndex) -> impl Iterator<Item = Sequence> {
        self.ended.iter().rev().copied().filter(|sequence| index.contains(*sequence))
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
        let when = schedule.map(|text| parse(text, message.timestamp, message.timestamp));
        match when {
            Some(Ok(When { next, every })) => {
                let source = fields.schedule_source.map(Bytes::copy_from_slice);
                let next = persisted.flatten().unwrap_or(next);
                let schedule = Schedule { sequence, next, interval: every, source, due: next };
                self.set(&subject, schedule);
            }
            _ => self.remove(message.subject),
        }
        if let (Some(scheduler), Some(next)) = (fields.scheduler, fields.schedule_next)
            && let Some(next) =
                core::str::from_utf8(next).ok().and_then(|text| GoTime::parse(text).ok())
            && let Some(next) = next.unix_nanos()
            && let Some(schedule) = self.by_subject.get(scheduler).cloned()
        {
            let schedule = Schedule { next, due: next, interval: None, ..schedule };
            self.set(&Bytes::copy_from_slice(scheduler), schedule);
        }
    }

    fn set(&mut self, subject: &Bytes, schedule: Schedule) {
        self.remove(subject);
        self.ended.remove(&schedule.sequence);
        self.persist_timer.due = true;
        self.by_time.insert((schedule.due, subject.clone()));
        if schedule.source.is_some() {
            self.sourced.insert((schedule.next, subject.clone()));
        }
        self.by_subject.insert(subject.clone(), schedule);
    }

    /// Skips missed firings once all messages are indexed. `last` is the timestamp of the stream's
    /// last message. A schedule's produced messages, and with them its next time, may have been
    /// deleted. It then keeps its rhythm instead of firing at once. nats-server also skips ahead if
    /// its schedule file has no later time.
    pub(super) fn keep_time(&mut self, last: i64) {
        self.persisted = None;
        let past = self.by_time.iter().take_while(|(due, _)| *due <= last);
        let past: Vec<_> = past.map(|(_, subject)| subject.clone()).collect();
        for subject in past {
            let Some(schedule) = self.by_subject.get(&subject).cloned() else { continue };
            let Some(every) = schedule.interval else { continue };
            let missed = last.saturating_sub(schedule.next) / every + 1;
            let next = schedule.next.saturating_add(missed.saturating_mul(every));
            self.set(&subject, Schedule { next, due: next, ..schedule });
        }
    }

    /// Ends the schedules whose source subject was empty when they were due. `now` is the timestamp
    /// of the message being applied, whereas nats-server uses each replica's clock.
    pub(super) fn forget_idle(&mut self, index: &StreamIndex, now: i64) {
        while self.sourced.first().is_some_and(|(next, _)| *next <= now) {
            let Some((_, subject)) = self.sourced.pop_first() else { break };
            let source = self.by_subject.get(&subject).and_then(|found| found.source.as_ref());
            if source.is_some_and(|source| index.last_of(source).is_none()) {
                self.remove(&subject);
            }
        }
    }

    /// Forgets the schedule of a subject.
    fn remove(&mut self, subject: &[u8]) {
        if let Some((subject, schedule)) = self.by_subject.remove_entry(subject) {
            self.persist_timer.due = true;
            self.ended.insert(schedule.sequence);
            self.sourced.remove(&(schedule.next, subject.clone()));
            self.by_time.remove(&(schedule.due, subject));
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
            self.by_time.remove(&(schedule.due, subject.clone()));
            schedule.due = schedule.due.max((now + RETRY).as_timestamp());
            self.by_time.insert((schedule.due, subject.clone()));
        }
    }

    /// Makes refused schedules due again: their retry times came from a wall clock that has since
    /// been set.
    pub(super) fn reset_retries(&mut self) {
        for (subject, schedule) in &mut self.by_subject {
            if schedule.due != schedule.next {
                self.by_time.remove(&(schedule.due, subject.clone()));
                schedule.due = schedule.next;
                self.by_time.insert((schedule.due, subject.clone()));
            }
        }
    }

    /// Forgets all active schedules, before their messages are read again.
    pub(super) fn clear(&mut self) {
        self.by_subject.clear();
        self.by_time.clear();
        self.sourced.clear();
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
            let Self { by_subject, by_time, sourced, .. } = self;
            for entries in [by_time, sourced] {
                entries.retain(|(_, subject)| by_subject.contains_key(subject));
            }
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
    ttl: Option<Bytes>,
    when: When,
}

/// The schedules that are firing under one leadership.
#[derive(Debug, Default)]
pub(super) struct Firings {
    reads: BTreeMap<LoadId, Firing>,
    /// The subjects of schedules whose message is being read or is in flight.
    busy: BTreeSet<Bytes>,
    after: Time,
    /// Produced messages that have yet to be checked and proposed.
    ready: VecDeque<(Bytes, Schedule, Published)>,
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
}

impl Stream {
    /// The time at which the next schedule fires.
    pub(super) fn schedule_deadline(&self) -> Option<Time> {
        let firings = &self.leadership.as_ref()?.firings;
        let schedules = &self.contents.schedules;
        let idle = |(_, subject): &&(i64, Bytes)| !firings.busy.contains(subject);
        let (next, _) = schedules.by_time.iter().take(firings.busy.len() + 1).find(idle)?;
        Some(self.wall.reaches(*next).max(firings.after))
    }

    /// Handles an expired [`schedule_deadline`](Self::schedule_deadline).
    pub(super) fn send_scheduled(&mut self, context: &mut Context<'_>) {
        let due = self.schedule_deadline().is_some_and(|at| at <= context.now);
        let Some(leadership) = self.leadership.as_mut().filter(|_| due) else { return };
        let firings = &mut leadership.firings;
        firings.after = context.now + STEP_INTERVAL;
        let now = context.wall_time().as_timestamp();
        let contents = &mut self.contents;
        let all = contents.schedules.by_time.iter().take_while(|(next, _)| *next <= now);
        let idle = all.filter(|(_, subject)| !firings.busy.contains(subject));
        let due: Vec<_> =
            idle.take(MAX_FIRINGS_PER_STEP).map(|(_, subject)| subject.clone()).collect();
        for subject in due {
            let Some(schedule) = contents.schedules.by_subject.get(&subject).cloned() else {
                continue;
            };
            if !contents.index.contains(schedule.sequence) {
                contents.schedules.remove(&subject);
                continue;
            }
            firings.busy.insert(subject.clone());
            let range = (schedule.sequence, schedule.sequence);
            let load = context.out.read(self.group, range, 1, context.limits.load);
            firings.reads.insert(load, Firing { subject, schedule, found: None });
        }
    }

    /// Continues a firing, if `load` is the read of a schedule or of its source message.
    pub(super) fn schedule_read(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        messages: &[StoredMessage],
    ) {
        let Some(leadership) = &mut self.leadership else { return };
        let (in_flight, firings) = (leadership.messages() > 0, &mut leadership.firings);
        let Some(firing) = firings.reads.remove(&load) else { return };
        let Firing { subject, schedule, found } = firing;
        let message = messages.first();
        let message =
            message.and_then(|found| StreamMessage::decode(&found.record, context.limits).ok());
        let Some(message) = message else {
            // The schedule or its source was deleted. nats-server also drops the schedule then.
            firings.busy.remove(&subject);
            return self.contents.schedules.end(&subject, &schedule);
        };
        let found = match found {
            Some(found) => found,
            None => {
                match read_schedule(&message, schedule.next, context.wall_time().as_timestamp()) {
                    None => {
                        firings.busy.remove(&subject);
                        return self.contents.schedules.end(&subject, &schedule);
                    }
                    Some((found, None)) => found,
                    Some((found, Some(source))) => {
                        let Some(last) = self.contents.index.last_of(&source) else {
                            if in_flight {
                                // The source message may be in flight, and then the other replicas
                                // keep the schedule.
                                return self.schedule_refused(context, &subject);
                            }
                            firings.busy.remove(&subject);
                            return self.contents.schedules.end(&subject, &schedule);
                        };
                        let load =
                            context.out.read(self.group, (last, last), 1, context.limits.load);
                        let found = Some(found);
                        firings.reads.insert(load, Firing { subject, schedule, found });
                        return;
                    }
                }
            }
        };
        let sent = sent(&subject, &found, &message);
        firings.ready.push_back((subject, schedule, sent));
    }

    /// Retries a schedule later, if the failed `load` is its read.
    pub(super) fn schedule_read_failed(&mut self, context: &Context<'_>, load: LoadId) {
        let Some(firings) = self.leadership.as_mut().map(|own| &mut own.firings) else { return };
        if let Some(Firing { subject, .. }) = firings.reads.remove(&load) {
            self.schedule_refused(context, &subject);
        }
    }

    /// Retries a schedule later, because its message was rejected or unreadable. Other schedules
    /// are not delayed.
    pub(super) fn schedule_refused(&mut self, context: &Context<'_>, subject: &Bytes) {
        if let Some(leadership) = &mut self.leadership {
            leadership.firings.busy.remove(subject);
        }
        self.contents.schedules.retry_later(subject, context.wall_time());
    }

    /// The next produced message and its schedule's subject. Skips a schedule that was replaced, or
    /// has a replacement in flight: the produced message would follow the replacement in the log,
    /// and its headers would apply to that.
    pub(super) fn next_firing(&mut self) -> Option<(Bytes, Published)> {
        let leadership = self.leadership.as_mut()?;
        while let Some((subject, schedule, message)) = leadership.firings.ready.pop_front() {
            let followed = leadership.messages_of(leadership.hasher.hash(&subject)) > 0;
            if !followed && self.contents.schedules.by_subject.get(&subject) == Some(&schedule) {
                return Some((subject, message));
            }
            leadership.firings.busy.remove(&subject);
        }
        None
    }

    /// Validates a published schedule. If it has no rollup header, returns the header with one
    /// added, which keeps one schedule per subject.
    pub(super) fn check_schedule(
        &self,
        context: &Context<'_>,
        subject: &[u8],
        header: &Bytes,
        fields: &Fields<'_>,
    ) -> Result<Option<Bytes>, ApiError> {
        let Some(pattern) = fields.schedule else { return Ok(None) };
        let now = context.wall_time().as_timestamp();
        if !self.config.allow_msg_schedules {
            return Err(ApiError::MESSAGE_SCHEDULES_DISABLED);
        }
        parse(pattern, now, now).map_err(|_| ApiError::MESSAGE_SCHEDULES_PATTERN_INVALID)?;
        if let Some(ttl) = fields.schedule_ttl {
            Ttl::parse(ttl).map_err(|_| ApiError::MESSAGE_SCHEDULES_TTL_INVALID)?;
            if !self.config.allow_msg_ttl {
                return Err(ApiError::MESSAGE_TTL_DISABLED);
            }
        }
        let target = fields.schedule_target.filter(|target| {
            // Both are literal, so they collide only if they are the same.
            subject::is_valid_publish(target) && *target != subject
        });
        let target = target.ok_or(ApiError::MESSAGE_SCHEDULES_TARGET_INVALID)?;
        if self.stored_subject(&Staged::default(), &Bytes::copy_from_slice(target))? == subject {
            // Purging the finished schedule would also remove the message that it produced.
            return Err(ApiError::MESSAGE_SCHEDULES_TARGET_INVALID);
        }
        if let Some(source) = fields.schedule_source
            && (source == target || source == subject || !subject::is_valid_publish(source))
        {
            return Err(ApiError::MESSAGE_SCHEDULES_SOURCE_INVALID);
        }
        if !self.config.subjects.iter().any(|own| subject::matches(own.as_bytes(), target)) {
            return Err(ApiError::MESSAGE_SCHEDULES_TARGET_INVALID);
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
}

impl Stream {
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
            .ok_or(SCHEDULER_INVALID)?;
        if !self.config.allow_msg_schedules {
            return Err(ApiError::MESSAGE_SCHEDULES_DISABLED);
        }
        let own = self.leadership.as_ref().map(|own| own.is_in_flight(own.hasher.hash(scheduler)));
        let other = self.contents.index.last_of(scheduler).is_some()
            && !self.contents.schedules.by_subject.contains_key(scheduler);
        match own == Some(true) || other {
            true => Err(SCHEDULER_INVALID),
            false => Ok(()),
        }
    }
}

/// Reads a stored schedule's settings and its source subject, if any.
fn read_schedule(message: &StreamMessage, due: i64, now: i64) -> Option<(Settings, Option<Bytes>)> {
    let fields = Fields::of(message.header());
    let share = |field: &[u8]| message.share(field);
    let when = parse(fields.schedule?, due, now).ok()?;
    let target = share(fields.schedule_target?);
    let ttl = match fields.schedule_ttl {
        Some(ttl) => Some(share(ttl).clone()).filter(|_| Ttl::parse(ttl).is_ok()).map(Some)?,
        None => None,
    };
    Some((Settings { target, ttl, when }, fields.schedule_source.map(share)))
}

/// Builds the message that a schedule produces: the payload and header of `message`, without the
/// scheduling fields.
fn sent(schedule: &Bytes, found: &Settings, message: &StreamMessage) -> Published {
    let gone = |name: &[u8]| {
        // The prefix also matches a source message's `Nats-Scheduler`.
        name.starts_with(header::SCHEDULE.as_bytes())
            || name.starts_with(b"Nats-Expected-")
            || [header::MESSAGE_ID, header::TTL, header::ROLLUP]
                .iter()
                .any(|own| name == own.as_bytes())
    };
    let mut header = header_edit::remove_lines(&message.share(message.header()), gone);
    header = header_edit::append(&header, header::SCHEDULER, schedule);
    let next = match found.when.every.is_some() {
        true => GoTime::from_unix_nanos(found.when.next).to_string(),
        false => header::SCHEDULE_DONE.to_string(),
    };
    header = header_edit::append(&header, header::SCHEDULE_NEXT, next.as_bytes());
    if let Some(ttl) = &found.ttl {
        header = header_edit::append(&header, header::TTL, ttl);
    }
    let payload = message.share(message.payload());
    Published { subject: found.target.clone(), header, payload, origin: Origin::Schedule }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_read_as_upstream_reads_them() {
        let parse = |text: &str, from, now| parse(text.as_bytes(), from, now).ok();
        let at = "@at 1970-01-01T00:00:07Z";
        assert_eq!(parse(at, 0, 0), Some(When { next: 7 * SECOND, every: None }));
        let every = |next, every: i64| Some(When { next, every: Some(every * SECOND) });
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
            let (next, interval, source) = (SECOND, None, Some(Bytes::from_static(b"a")));
            let schedule = Schedule { sequence, next, interval, source, due: next };
            schedules.set(&Bytes::from(subject), schedule);
        }
        schedules.prune(&index);
        assert_eq!(schedules.by_subject.len(), 5000);
        index.compact(Sequence::new(5000));
        schedules.ended.extend((1..=5000).map(Sequence::new));
        schedules.prune(&index);
        assert!(schedules.by_subject.contains_key(&b"5000"[..]), "its message is there");
        let Schedules { by_subject, by_time, sourced, ended, .. } = schedules;
        assert_eq!([by_subject.len(), by_time.len(), sourced.len(), ended.len()], [1; 4]);
    }
}
