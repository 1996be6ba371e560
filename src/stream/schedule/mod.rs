//! Messages that send others: once at a time, or again and again.
//!
//! Upstream: `MsgScheduling` in `server/scheduler.go`. Every replica knows when each schedule sends next,
//! from the messages as they are applied; the leader reads what is due, and proposes what it sends as if a client had
//! published it. What a schedule has sent says when it sends again, or that it is done. A start begins with what the
//! store remembers of that (see `schedule_memory`).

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
/// Schedules that send in one step.
const MAX_FIRINGS_PER_STEP: usize = 256;
/// Rest between two steps.
const STEP_INTERVAL: Duration = Duration::from_millis(250);
/// Rest of a schedule whose message was refused.
const RETRY: Duration = Duration::from_secs(5);
/// What servers newer than those of our table of errors say.
const SCHEDULER_INVALID: ApiError =
    ApiError::new(400, 10_212, "message schedules invalid scheduler");
/// Entries of messages that are gone are kept up to here, whatever the stream holds.
const PRUNE_THRESHOLD: usize = 1024;

/// When a schedule sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct When {
    next: i64,
    /// How long it waits each time; none if it sends once.
    every: Option<i64>,
}

/// What is wrong with a pattern.
struct BadPattern;

/// Reads a pattern, `@at` a time or `@every` so long: when a schedule sends that was written, or has
/// sent, at `from`. Upstream: `parseMsgSchedule`.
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
        // What was missed is sent once.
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
    /// How long it waits each time, if nothing says that it has sent.
    interval: Option<i64>,
    /// The subject whose last message it sends, if it is not its own.
    source: Option<Bytes>,
    /// When it is tried here: then, or later if what it sends was refused.
    due: i64,
}

/// The schedules of a stream, by their subjects.
#[derive(Debug, Default)]
pub(super) struct Schedules {
    on: bool,
    by_subject: BTreeMap<Bytes, Schedule>,
    by_time: BTreeSet<(i64, Bytes)>,
    /// Those that send the last message of another subject, until it was seen that there is one.
    sourced: BTreeSet<(i64, Bytes)>,
    /// Messages of schedules that send nothing any more, and may still be there: what ended them may be gone.
    ended: BTreeSet<Sequence>,
    /// What the store says of them, until its messages are read.
    persisted: Option<PersistedSchedules>,
    pub(super) persist_timer: PersistTimer,
}

impl Schedules {
    /// Of a stream that hears them if `on`.
    pub(super) fn new(on: bool) -> Self {
        Self { on, ..Self::default() }
    }

    /// What the store says of them, which holds for the messages up to where it was told.
    pub(super) fn restore(&mut self, persisted: Option<PersistedSchedules>) {
        self.persisted = persisted;
    }

    /// When each sends next, by its message.
    pub(super) fn times(&self) -> BTreeMap<Sequence, i64> {
        self.by_subject.values().map(|schedule| (schedule.sequence, schedule.next)).collect()
    }

    /// Those that send nothing any more, though their messages are left; the newest first.
    pub(super) fn ended(&self, index: &StreamIndex) -> impl Iterator<Item = Sequence> {
        self.ended.iter().rev().copied().filter(|sequence| index.get(*sequence).is_some())
    }

    /// Another replica says that these send nothing any more.
    pub(super) fn end_all(&mut self, ended: &[Sequence]) {
        self.ended.extend(ended);
        let over = |schedule: &Schedule| self.ended.contains(&schedule.sequence);
        let over = self.by_subject.iter().filter(|(_, schedule)| over(schedule));
        let over: Vec<_> = over.map(|(subject, _)| subject.clone()).collect();
        over.iter().for_each(|subject| self.remove(subject));
        self.persist_timer.due |= !ended.is_empty();
    }

    /// Hears schedules from now on, or not. None was taken while they were not heard.
    pub(super) const fn set_enabled(&mut self, on: bool) {
        self.on = on;
    }

    /// A message was added: it may be a schedule, take the place of one, or come from one.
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

    /// All messages that there are were taken in, and the last that ever came did so at this time. What a schedule has
    /// sent by then may be gone, and with it when it sends next: it goes on in its rhythm, and does not send at once.
    /// Upstream skips ahead too where its file of them does not say more.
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

    /// Forgets those that had nothing to send when their time came, as a message shows that is applied now. Upstream's
    /// servers do so by their clocks.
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

    /// Forgets a schedule, unless another message has taken its place.
    fn end(&mut self, subject: &[u8], schedule: &Schedule) {
        if self.by_subject.get(subject) == Some(schedule) {
            self.remove(subject);
        }
    }

    /// A schedule is tried again after a rest of its own.
    fn retry_later(&mut self, subject: &Bytes, now: Time) {
        if let Some(schedule) = self.by_subject.get_mut(subject) {
            self.by_time.remove(&(schedule.due, subject.clone()));
            schedule.due = schedule.due.max((now + RETRY).as_timestamp());
            self.by_time.insert((schedule.due, subject.clone()));
        }
    }

    /// Makes refused schedules due again: their retry times came from a wall clock that has since been set.
    pub(super) fn reset_retries(&mut self) {
        for (subject, schedule) in &mut self.by_subject {
            if schedule.due != schedule.next {
                self.by_time.remove(&(schedule.due, subject.clone()));
                schedule.due = schedule.next;
                self.by_time.insert((schedule.due, subject.clone()));
            }
        }
    }

    /// Forgets all schedules that send, as their messages are read again.
    pub(super) fn clear(&mut self) {
        self.by_subject.clear();
        self.by_time.clear();
        self.sourced.clear();
    }

    /// Keeps no more entries than twice the messages that there are.
    pub(super) fn prune(&mut self, index: &StreamIndex) {
        let too_many = |entries| entries > PRUNE_THRESHOLD && entries as u64 / 2 > index.messages();
        if too_many(self.ended.len()) {
            self.ended.retain(|sequence| index.get(*sequence).is_some());
        }
        if too_many(self.by_subject.len()) {
            self.by_subject.retain(|_, schedule| index.get(schedule.sequence).is_some());
            let Self { by_subject, by_time, sourced, .. } = self;
            for entries in [by_time, sourced] {
                entries.retain(|(_, subject)| by_subject.contains_key(subject));
            }
        }
    }
}

/// A schedule that sends now.
#[derive(Debug)]
struct Firing {
    subject: Bytes,
    schedule: Schedule,
    /// What the schedule sends, once that is known: then its source is read.
    found: Option<Settings>,
}

/// What a schedule says of what it sends.
#[derive(Debug)]
struct Settings {
    target: Bytes,
    ttl: Option<Bytes>,
    when: When,
}

/// The schedules that one leadership lets send.
#[derive(Debug, Default)]
pub(super) struct Firings {
    reads: BTreeMap<LoadId, Firing>,
    /// Subjects of schedules whose message is read or in flight.
    busy: BTreeSet<Bytes>,
    after: Time,
    /// What they send, to be checked and proposed.
    ready: VecDeque<(Bytes, Schedule, Published)>,
}

impl Firings {
    /// The group had no room for what a schedule sends: all are tried again after a rest.
    pub(super) fn not_proposed(&mut self, subject: &[u8], now: Time) {
        self.busy.remove(subject);
        self.after = self.after.max(now + RETRY);
    }

    /// What a schedule has sent was stored, or never will be.
    pub(super) fn applied(&mut self, fields: &Fields<'_>) {
        if let Some(scheduler) = fields.scheduler {
            self.busy.remove(scheduler);
        }
    }
}

impl Stream {
    /// When the next schedule sends.
    pub(super) fn schedule_deadline(&self) -> Option<Time> {
        let firings = &self.leadership.as_ref()?.firings;
        let schedules = &self.contents.schedules;
        let idle = |(_, subject): &&(i64, Bytes)| !firings.busy.contains(subject);
        let (next, _) = schedules.by_time.iter().take(firings.busy.len() + 1).find(idle)?;
        Some(self.wall.reaches(*next).max(firings.after))
    }

    /// A moment of [`schedule_deadline`](Self::schedule_deadline) has come.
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
            if contents.index.get(schedule.sequence).is_none() {
                contents.schedules.remove(&subject);
                continue;
            }
            firings.busy.insert(subject.clone());
            let range = (schedule.sequence, schedule.sequence);
            let load = context.out.read(self.group, range, 1, context.limits.load);
            firings.reads.insert(load, Firing { subject, schedule, found: None });
        }
    }

    /// A message was read, perhaps a schedule's or what it sends.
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
            // It is gone, or its source is; upstream forgets the schedule then.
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
                                // It may be about to come, and then no other replica forgets the schedule.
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

    /// A read failed, perhaps a schedule's.
    pub(super) fn schedule_read_failed(&mut self, context: &Context<'_>, load: LoadId) {
        let Some(firings) = self.leadership.as_mut().map(|own| &mut own.firings) else { return };
        if let Some(Firing { subject, .. }) = firings.reads.remove(&load) {
            self.schedule_refused(context, &subject);
        }
    }

    /// What a schedule sends was refused, or could not be read: it is tried again after a rest, and
    /// others go on.
    pub(super) fn schedule_refused(&mut self, context: &Context<'_>, subject: &Bytes) {
        if let Some(leadership) = &mut self.leadership {
            leadership.firings.busy.remove(subject);
        }
        self.contents.schedules.retry_later(subject, context.wall_time());
    }

    /// What the next schedule sends, and its subject. It sends nothing once another message has taken its
    /// place, or is about to: what it says of itself would stand behind that one in the log, and mean it.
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

    /// What is asked of a schedule that is published; the header with the rollup that keeps one
    /// schedule a subject.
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
            // A schedule that is done would take with it what it has sent.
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
    /// What schedules say of themselves in what they send is not for publishers to say, but for one thing:
    /// with a message, a schedule may be taken out.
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

/// What a stored schedule sends, and the subject whose last message that is.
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

/// What a schedule sends: the message's body and header, without what made it a schedule.
fn sent(schedule: &Bytes, found: &Settings, message: &StreamMessage) -> Published {
    let gone = |name: &[u8]| {
        // Also who sent the message that it sends on.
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
