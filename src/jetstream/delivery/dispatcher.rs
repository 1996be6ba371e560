//! Delivers the messages of one consumer during one leadership.
//!
//! Invariant: a delivery that must be acknowledged, and the confirmation of an acknowledgement,
//! leave only once their step is committed, and in the order of their steps. The step of a
//! delivery may be its [reservation](super::reservations). The one exception is a delivery of a single
//! replica in memory, which a restart forgets anyway.
//!
//! Upstream: `loopAndGatherMsgs`, `deliverMsg` and `deleteNotActive` in `server/consumer.go`.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde_json::json;

use super::acks::{Acks, deliveries};
use super::announcer::Announcer;
use super::held::Held;
use super::inboxes::Inboxes;
use super::keys::{Admission, Keys, MAX_STEPS};
use super::letters::Letters;
use super::lull::Lull;
use super::origin::Origin;
use super::outgoing::{Outgoing, delivered_header};
use super::pacing::Pacing;
use super::pulls::{Backlog, Pulls, REPLICA_WAIT};
use super::push::Push;
use super::read_budget::Supply;
use super::reader::{MAX_READ, Reader};
use super::reservations::{Cover, Reservations};
use super::rewind::{Finding, Rewind};
use super::turn::{Advisory, Source, Task, Turn, positive};
use super::watch::Await;
use crate::canary::inject_bug;
use crate::cluster::assignments::StreamKey;
use crate::cluster::watches::Restart;
use crate::command::Report;
use crate::consumer::{Consumer, LiveInfo};
use crate::event::ClientMessage;
use crate::ids::{GroupId, Index, Sequence, Term};
use crate::internal::trail::Landmark;
use crate::internal::work::Exhausted;
use crate::jetstream::link::Link;
use crate::ledger::Part;
use crate::stream::Expiring;
use crate::stream::index::StreamIndex;
use crate::time::{Duration, Time};
use crate::wake::Wake;
use crate::wire::{AckPolicy, AckSubject, ConsumerOp, ReplayPolicy, SequencePair};

/// Added to a pull consumer's threshold, which clients often set to the interval of their requests.
const INACTIVE_MARGIN: Duration = Duration::from_millis(100);
/// The interval at which a deletion is requested again.
const RETRY: Duration = Duration::from_secs(1);
/// The time after which a leader without a current replica of the stream steps down.
const PATIENCE: Duration = Duration::from_secs(3);

/// The messages for which an idle consumer's queues may keep room, and the time after which they give
/// back the rest.
const KEPT_SLOTS: usize = 16;
const RELEASE_DELAY: Duration = Duration::from_millis(500);
/// The unacknowledged messages that a consumer may have however full the memory is.
const MIN_PENDING: usize = 64;

/// The reason why a run of deliveries ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// No client can take a message.
    NoDemand,
    /// There is no message to send.
    Drained,
    /// No waiting request is eligible for the next message.
    Ineligible,
    Paused(Time),
    Paced(Time),
    /// `max_ack_pending` is reached, the limit of deferred messages, or the memory budget.
    Unacknowledged,
    /// The next message must be read first.
    Reading,
    /// A commit or the connection must make room first.
    Busy,
    /// The stream's replica is not current, lacks a message to redeliver, or must remove an expired one.
    Behind,
    /// Counting or finding messages takes another step.
    Searching,
}

impl From<Exhausted> for Stop {
    fn from(_: Exhausted) -> Self {
        Self::Searching
    }
}

/// The state of delivery at a consumer's leader.
#[derive(Debug)]
pub(super) struct Dispatcher {
    pub(super) term: Term,
    pub(super) key: StreamKey,
    pub(super) name: String,
    /// `<stream>.<consumer>`.
    pub(super) names: String,
    /// The group of the stream's local replica.
    pub(super) stream: Option<GroupId>,
    /// The revision of the configuration that the dispatcher follows.
    pub(super) revision: u64,
    pub(super) filters: Vec<Bytes>,
    pub(super) awaits: Await,
    pub(super) deadline: Option<(Time, Wake)>,
    /// `None` until the stream's replica is current.
    pub(super) reader: Option<Reader>,
    /// A new consumer's reader, while it searches for its starting position.
    pub(super) starting: Option<Box<Reader>>,
    pub(super) origin: Origin,
    pub(super) pulls: Pulls,
    pub(super) push: Option<Push>,
    pub(super) acks: Acks,
    pub(super) held: Held,
    pub(super) lull: Lull,
    pub(super) letters: Letters,
    pub(super) reservations: Reservations,
    pub(super) rewind: Rewind,
    /// Whether it may still count an earlier leader's reservations without leaving a gap in its own
    /// consumer sequences.
    pub(super) takes_over: bool,
    announcer: Announcer,
    pub(super) outgoing: Outgoing,
    pub(super) inboxes: Option<Inboxes>,
    /// Responses that precede any further delivery, each with the step that it waits for.
    pub(super) responses: VecDeque<(u64, Task)>,
    pub(super) pacing: Pacing,
    /// The last delivery. Only another proposer makes the projected state differ from it.
    pub(super) delivered: SequencePair,
    /// Whether a client has asked or been served since the consumer last skipped ahead.
    pub(super) may_skip: bool,
    /// The end of the stream when the consumer last skipped ahead.
    skipped: Sequence,
    /// The time of the last activity of a client.
    pub(super) active: Time,
    /// The wall-clock times of the last delivery and the last acknowledgement.
    pub(super) last_delivery: Option<Time>,
    pub(super) last_ack: Option<Time>,
    /// The start of the reply subjects of deliveries.
    pub(super) ack_prefix: Bytes,
    /// Whether the setting for their form has changed since.
    pub(super) has_outdated_subjects: bool,
    /// Whether a mirror or source has taken the consumer over, so that it restarts at its ack floor.
    pub(super) has_new_link: bool,
    /// Whether the deliver subject has changed, so that the pending messages are due again.
    pub(super) has_new_subscriber: bool,
    /// The wall-clock end of the current pause.
    paused_until: Option<Time>,
    serving: bool,
    /// The stream's record that a new consumer waits for, and the end of that wait.
    start_after: Option<(Index, Time)>,
    unable_since: Option<Time>,
    /// The time at which the queues give back their capacity.
    release_at: Option<Time>,
    delete_at: Time,
}

impl Dispatcher {
    pub(super) fn new(
        now: Time,
        term: Term,
        key: StreamKey,
        name: String,
        consumer: &Consumer,
    ) -> Self {
        let names = format!("{}.{name}", key.name);
        Self {
            ack_prefix: Bytes::new(),
            has_outdated_subjects: false,
            term,
            key,
            name,
            names,
            stream: None,
            revision: 0,
            filters: Vec::new(),
            awaits: Await::Nothing,
            deadline: None,
            reader: None,
            starting: None,
            origin: Origin::default(),
            pulls: Pulls::default(),
            push: None,
            acks: Acks::default(),
            held: Held::default(),
            lull: Lull::default(),
            letters: Letters::default(),
            reservations: Reservations::inherit(consumer),
            rewind: Rewind::default(),
            takes_over: true,
            announcer: Announcer::default(),
            outgoing: Outgoing::default(),
            inboxes: None,
            responses: VecDeque::new(),
            pacing: Pacing::default(),
            delivered: SequencePair::default(),
            may_skip: false,
            skipped: Sequence::ZERO,
            active: now,
            last_delivery: None,
            last_ack: None,
            has_new_link: false,
            has_new_subscriber: false,
            paused_until: None,
            serving: false,
            start_after: None,
            unable_since: None,
            release_at: None,
            delete_at: Time::ZERO,
        }
    }

    /// Bytes of messages that the dispatcher holds.
    pub(super) fn bytes(&self) -> u64 {
        self.outgoing.bytes() + self.reader.as_ref().map_or(0, Reader::bytes)
    }

    /// Does all that is due, and sets `awaits` and `deadline`.
    pub(super) fn run(&mut self, turn: &mut Turn<'_>) {
        let now = turn.context.now;
        let positioned = self.position(turn).map_err(Stop::from);
        let followed = self.follow_stream(turn);
        self.rewind_for_new_link(turn);
        if [self.held.until, self.acks.deadline()].into_iter().flatten().any(|time| time <= now) {
            self.apply_held(turn);
        }
        self.outgoing.release(turn);
        // A response includes the number of undelivered messages.
        let counted = if self.responses.is_empty() { positioned } else { self.count(turn) };
        let responded = counted.is_ok() && self.respond(turn);
        self.run_timers(turn);
        let next_letters = self.letters.run(turn, &mut self.acks);
        self.acks.follow_keys(turn);
        let stop = match (counted, turn.source) {
            _ if turn.is_draining => Stop::Busy,
            (Err(stop), _) => stop,
            _ if self.has_new_link || responded || !self.responses.is_empty() => Stop::Busy,
            (_, Some(source)) if self.reader.is_some() && !source.is_applying => followed
                .and_then(|()| self.take_over(turn, source.index))
                .err()
                .unwrap_or_else(|| self.deliver(turn, source.index)),
            _ => Stop::Behind,
        };
        self.rewind.record_position(turn);
        let reserves = self.review_reservations(turn, stop);
        let idle = matches!(stop, Stop::Drained | Stop::Ineligible | Stop::Paused(_));
        let lagging = idle && self.pulls.end_no_wait(turn, &mut self.outgoing);
        let passed = self.passed();
        if let Some(push) = &mut self.push {
            push.send_heartbeat(turn, &mut self.outgoing, passed);
        }
        self.outgoing.release(turn);
        if turn.is_draining {
            self.hand_over(turn);
        }
        self.awaits = match stop {
            Stop::Behind => Await::Progress,
            Stop::Searching if turn.source.is_some_and(|it| it.index.awaits_page()) => {
                Await::Progress
            }
            _ if lagging || self.reservations.has_own() => Await::Progress,
            _ if self.takes_over && self.reservations.first_inherited().is_some() => {
                Await::Progress
            }
            Stop::Drained if reserves => Await::Preview,
            Stop::Drained => Await::Message,
            // A growing backlog may reach the threshold of a request.
            Stop::Ineligible if self.pulls.len() > 0 => Await::Progress,
            _ => Await::Nothing,
        };
        let resume = match stop {
            Stop::Paused(time) | Stop::Paced(time) if !lagging => Some(time),
            Stop::Searching => turn.source.map(|source| source.index.resume_at(now)),
            _ if lagging || stop == Stop::Behind => Some(now + REPLICA_WAIT),
            _ => None,
        };
        self.release_queues(turn, stop);
        self.limit_held(turn);
        self.lull.review(turn, reserves, self.reservations.steps().chain(self.outgoing.steps()));
        self.count_backlog(turn);
        let deadlines = [
            self.announcer.run(turn),
            resume,
            next_letters,
            self.held.until,
            self.lull.deadline(),
            self.release_at,
            self.pulls.deadline().filter(|_| turn.is_connected()),
            self.acks.deadline(),
            self.push.as_ref().and_then(Push::deadline),
            self.reader.as_ref().and_then(Reader::deadline),
            self.inboxes.as_ref().filter(|_| turn.is_connected()).and_then(|it| it.sweep_at),
            self.check_activity(turn),
            self.check_ability(turn),
            self.check_pause(turn),
        ];
        // A deadline that has passed belongs to work that must wait for something else.
        let later = |time: Time| if time > now { time } else { now + Duration::from_millis(10) };
        let why = if stop == Stop::Searching { Wake::Work } else { Wake::Delivery };
        self.deadline = deadlines.into_iter().flatten().min().map(|time| (later(time), why));
    }

    /// Goes back if the stream has done so. Succeeds once the stream has what the consumer has passed.
    fn follow_stream(&mut self, turn: &mut Turn<'_>) -> Result<(), Stop> {
        let common = match self.rewind.compare(turn)? {
            Finding::Confirmed => return Ok(()),
            Finding::Open => return Err(Stop::Behind),
            Finding::WentBack(common) => common,
        };
        let source =
            turn.source.filter(|_| self.reader.is_some() && turn.has_room()).ok_or(Stop::Behind)?;
        let passed = turn.consumer.projected().delivered.stream;
        if let Some(from) = self.rewind.go_back(turn, source.index, common) {
            self.restart(turn, source.index, from);
            let what = format!(
                "the stream went back: this consumer had passed sequence {passed}, and delivers again \
                 from {from}"
            );
            turn.context.out.report(turn.id, Report::WentBack(what));
        }
        Err(Stop::Behind)
    }

    /// Frees the queues that have drained. A consumer that has more to send keeps them for a moment,
    /// unless memory is scarce.
    fn release_queues(&mut self, turn: &Turn<'_>, stop: Stop) {
        let (now, supply) = (turn.context.now, Supply::of(turn.context.common, turn.context.out));
        if self.demand() == 0
            && let Some(reader) = &mut self.reader
            && !turn.shared.reads.lets_keep(supply, reader.next_size())
        {
            // Its requests have ended during the read, and others need the memory.
            reader.drop_messages();
        }
        let is_due = self.release_at.take_if(|due| *due <= now).is_some();
        if is_due || stop == Stop::Drained || turn.shared.reads.is_scarce(supply) {
            self.outgoing.release_memory();
            if let Some(reader) = &mut self.reader {
                reader.release_memory();
            }
        }
        if self.outgoing.capacity() + self.reader.as_ref().map_or(0, Reader::capacity) > KEPT_SLOTS
        {
            self.release_at.get_or_insert(now + RELEASE_DELAY);
        } else {
            self.release_at = None;
        }
    }

    fn count_backlog(&mut self, turn: &mut Turn<'_>) {
        turn.consumer.backlog = self.letters.backlog(turn.consumer);
        turn.consumer.backlog.deferred = self.acks.keys.as_ref().map_or(0, Keys::len) as u64;
    }

    /// Sets up the reader, and proposes the starting position of a new consumer.
    fn position(&mut self, turn: &mut Turn<'_>) -> Result<(), Exhausted> {
        if self.delivered != turn.consumer.projected().delivered {
            self.skipped = Sequence::ZERO;
            self.reservations.distrust();
        } else if self.reader.is_some() {
            return Ok(());
        }
        // New filters do not apply to the messages that the consumer has passed.
        self.record_skip(turn);
        let delivered = turn.consumer.projected().delivered;
        (self.reader, self.delivered, turn.drained) = (None, delivered, false);
        let Some(Source { index, raft, applied, required, is_applying: false, .. }) = turn.source
        else {
            return Ok(());
        };
        let now = turn.context.now;
        let is_lost =
            matches!(self.origin, Origin::Lost(_)) && delivered == SequencePair::default();
        if self.serving || turn.consumer.is_started() && !is_lost {
            let next = delivered.stream.next();
            inject_bug!(turn.context.limits, ResumeSkipsMessage, next = next.next());
            self.reader = Some(Reader::resume(turn.consumer.config(), next));
        } else {
            // The client that created the consumer expects it to know the messages published before.
            let (required, until) = *self.start_after.get_or_insert((required, now + REPLICA_WAIT));
            let is_behind = applied < required || turn.overdue().is_some_and(Expiring::any);
            let restart = self.origin.restart();
            let lacks_start = restart.is_some_and(|restart| restart.may_follow(index.last()));
            if is_behind && now < until || lacks_start && !raft.is_current() || !turn.has_room() {
                return Ok(());
            }
            let starting = match self.starting.take() {
                Some(reader) => reader,
                None => Box::new(Reader::start(turn.consumer.config(), index, restart)?),
            };
            let stream = self.starting.insert(starting).first(turn, index)?;
            // In nats-server, only a single replica starts with an ack floor.
            turn.propose(&match turn.is_alone() {
                true => ConsumerOp::ResetSequence { stream, reply: Bytes::new() },
                false => ConsumerOp::Skip { stream },
            });
            self.reader = self.starting.take().map(|reader| *reader);
            self.delivered = turn.consumer.projected().delivered;
        }
        (self.acks, self.held) = Default::default();
        self.acks.review(now);
        if !core::mem::replace(&mut self.serving, true) {
            self.last_delivery = turn.consumer.activity.delivery;
            self.last_ack = self.last_ack.or(turn.consumer.activity.ack);
            if turn.consumer.config().replay_policy == ReplayPolicy::Original {
                self.pacing.replay_through = index.last();
            }
            let step = if turn.is_volatile() { 0 } else { turn.consumer.steps_proposed() };
            self.responses.push_back((step, Task::Serving));
        }
        Ok(())
    }

    /// Takes a step in counting the undelivered messages, after which a report needs no time.
    fn count(&mut self, turn: &mut Turn<'_>) -> Result<(), Stop> {
        match self.reader.as_mut().zip(turn.source) {
            Some((_, source)) if source.is_applying => Err(Stop::Behind),
            Some((reader, source)) => Ok(reader.undelivered(turn, source.index).map(drop)?),
            None => Ok(()),
        }
    }

    /// Takes a step in counting the undelivered messages, and returns whether they are counted.
    pub(super) fn is_counted(&mut self, turn: &mut Turn<'_>) -> bool {
        self.count(turn).is_ok()
    }

    /// Passes on the responses whose steps are committed. Returns whether there was one: the node
    /// then sends it, and runs the dispatcher again.
    fn respond(&mut self, turn: &mut Turn<'_>) -> bool {
        let (committed, before) = (turn.consumer.steps_committed(), self.responses.len());
        while let Some((_, task)) = self.responses.pop_front_if(|(step, _)| *step <= committed) {
            turn.shared.tasks.push(task);
        }
        self.responses.len() < before
    }

    fn run_timers(&mut self, turn: &mut Turn<'_>) {
        let now = turn.context.now;
        let bound = self.push.as_ref().is_some_and(|push| push.bound);
        if bound || self.pulls.len() > 0 || self.push.is_none() && self.is_awaiting_acks(turn) {
            self.active = now;
        }
        if let Some(push) = &mut self.push {
            push.check_interest(turn);
        }
        if turn.is_connected() {
            let inboxes = self.inboxes.get_or_insert_with(|| Inboxes::inherit(turn));
            inboxes.sweep(turn, &self.pulls);
            let passed = self.passed();
            self.pulls.run_timers(turn, &mut self.outgoing, passed);
        }
        if self.reader.is_some() && core::mem::take(&mut self.has_new_subscriber) {
            self.apply_held(turn);
            self.acks.redeliver_all(turn.consumer);
        }
        self.acks.run_timers(turn);
        if let Some(reader) = &mut self.reader {
            reader.run_timers(now);
        }
    }

    /// Whether a client may still be working on a message.
    fn is_awaiting_acks(&self, turn: &Turn<'_>) -> bool {
        turn.consumer.projected().pending.len() + self.acks.keys.as_ref().map_or(0, Keys::offered)
            > self.acks.due.len()
    }

    /// The number of messages that clients can take, counted no further than one read.
    pub(super) fn demand(&self) -> usize {
        match &self.push {
            Some(push) => usize::from(push.is_open()) * MAX_READ,
            None => self.pulls.demand(MAX_READ as u64) as usize,
        }
    }

    /// Sends messages until something stops it, and reads ahead.
    fn deliver(&mut self, turn: &mut Turn<'_>, index: &StreamIndex) -> Stop {
        let demand = self.demand();
        if demand == 0 || !turn.is_connected() {
            return Stop::NoDemand;
        }
        if let Some(until) = turn.consumer.paused_until(turn.context.wall_time()) {
            return Stop::Paused(turn.context.common.wall.reaches(until.as_timestamp()));
        }
        let before = self.delivered;
        let stop = loop {
            if let Err(stop) = self.deliver_next(turn, index) {
                break stop;
            }
        };
        if self.delivered.consumer != before.consumer {
            (self.last_delivery, self.may_skip) = (Some(turn.context.wall_time()), true);
            if turn.consumer.config().ack_policy == AckPolicy::None {
                // Without acknowledgements, the last delivery implies all earlier ones.
                propose_delivery(turn, self.delivered, 1);
            }
        }
        let mut inboxes = self.push.iter().map(|push| &push.subject).chain(self.pulls.inboxes());
        let inbox = inboxes.find(|inbox| !turn.link.interest.is_congested(inbox));
        drop(inboxes);
        if stop == Stop::Drained {
            self.skip_ahead(turn, index);
        } else if let Some(reader) = &mut self.reader
            && (stop == Stop::Reading || self.delivered.consumer != before.consumer)
            && reader.read(turn, &self.acks.due, (demand, inbox), stop == Stop::Reading).is_err()
            && stop == Stop::Reading
        {
            return Stop::Searching;
        }
        stop
    }

    /// Records that the rest of the stream has nothing for this consumer.
    fn skip_ahead(&mut self, turn: &mut Turn<'_>, index: &StreamIndex) {
        if core::mem::take(&mut self.may_skip)
            && index.last() > self.delivered.stream
            && self.reader.as_mut().is_some_and(|reader| reader.undelivered(turn, index) == Ok(0))
            && turn.has_room()
        {
            self.skipped = index.last();
            // As in nats-server, the info of a single replica stays at its last delivery.
            if !turn.is_alone() {
                self.record_skip(turn);
                self.delivered = turn.consumer.projected().delivered;
            }
        }
    }

    fn record_skip(&mut self, turn: &mut Turn<'_>) {
        let last = core::mem::take(&mut self.skipped);
        if last > turn.consumer.projected().delivered.stream && turn.has_room() {
            turn.propose(&ConsumerOp::Skip { stream: last.next() });
        }
    }

    /// The position that a heartbeat reports.
    pub(super) fn passed(&self) -> SequencePair {
        SequencePair { stream: self.delivered.stream.max(self.skipped), ..self.delivered }
    }

    /// Whether all clients that ask for messages have too much unsent output.
    fn is_congested(&self, link: &Link) -> bool {
        link.congested
            || match &self.push {
                Some(push) => link.interest.is_congested(&push.subject),
                None => self.pulls.inboxes().all(|inbox| link.interest.is_congested(inbox)),
            }
    }

    /// Whether it must run again when a congestion ends.
    pub(super) fn awaits_room(&self, link: &Link) -> bool {
        let mut inboxes = self.push.iter().map(|push| &push.subject).chain(self.pulls.inboxes());
        link.congested
            || self.reader.as_ref().is_some_and(|reader| reader.awaits_credit)
            || link.interest.has_congestion() && inboxes.any(|it| link.interest.is_congested(it))
    }

    fn deliver_next(&mut self, turn: &mut Turn<'_>, index: &StreamIndex) -> Result<(), Stop> {
        let (now, limits) = (turn.context.now, turn.context.limits);
        if !self.push.as_ref().map_or(self.pulls.len() > 0, Push::is_open) {
            return Err(Stop::NoDemand);
        }
        // Half of the steps are left for acknowledgements.
        if turn.consumer.steps_in_flight() > limits.consumer_steps / 2
            || !turn.has_room()
            || self.outgoing.is_full()
            || self.is_congested(turn.link)
        {
            return Err(Stop::Busy);
        }
        if !self.acks.follow_keys(turn) {
            return Err(Stop::Behind);
        }
        let reader = self.reader.as_mut().ok_or(Stop::Behind)?;
        let unacknowledged = turn.consumer.projected().pending.len();
        inject_bug!(
            limits,
            PendingIgnoresUncommitted,
            unacknowledged = turn.consumer.state().pending.len()
        );
        let first_due = self.acks.due.iter().next();
        match first_due {
            Some(due) if due > index.last() => return Err(Stop::Behind),
            Some(due) if !index.contains(due) => {
                self.acks.release(turn, due);
                return Ok(());
            }
            Some(_) => {}
            None if unacknowledged >= turn.consumer.max_ack_pending(limits) => {
                return Err(Stop::Unacknowledged);
            }
            None if unacknowledged >= MIN_PENDING
                && !turn.context.common.allowed.admits(Part::PendingAcks) =>
            {
                return Err(Stop::Unacknowledged);
            }
            None if turn.drained => return Err(Stop::Drained),
            None => {}
        }
        let undelivered = reader.undelivered(turn, index)?;
        if undelivered == 0 && first_due.is_none() {
            return Err(Stop::Drained);
        }
        let mut again = first_due.is_some();
        if let Some(keys) = self.acks.keys.as_mut().filter(|_| undelivered > 0) {
            // While memory is short, the due message that it holds may leave no room to read a new one.
            let is_scarce =
                turn.shared.reads.is_scarce(Supply::of(turn.context.common, turn.context.out));
            let can_have_new = !is_scarce || reader.peek(index, &self.acks.due, false).is_some();
            again &= !(can_have_new && keys.is_turn_of_new(turn));
            if !again && let Some(last) = keys.defer_unread(turn, reader, index)? {
                self.delivered.stream = last;
                return if turn.consumer.steps_in_flight() < MAX_STEPS {
                    Ok(())
                } else {
                    Err(Stop::Busy)
                };
            }
        }
        let message = reader.peek(index, &self.acks.due, again).ok_or(Stop::Reading)?;
        if turn.overdue().is_some_and(|overdue| overdue.contains(message)) {
            return Err(Stop::Behind);
        }
        let sequence = message.sequence;
        let deferred = again && turn.consumer.projected().is_deferred(sequence);
        let is_first = deferred || !again;
        if is_first && turn.is_claimed(sequence).ok_or(Stop::Behind)? {
            reader.take(now, index, again);
            self.delivered.stream = self.delivered.stream.max(sequence);
            self.acks.leave_to_other(turn, sequence);
            return Ok(());
        }
        if !is_first && !turn.consumer.projected().pending.contains_key(&sequence) {
            // An application's action has acknowledged it.
            self.acks.due.remove(sequence);
            return Ok(());
        }
        if !again && let Some(keys) = &mut self.acks.keys {
            match keys.admit(&message.subject) {
                Admission::Deliver => {}
                Admission::Wait => return Err(Stop::Unacknowledged),
                Admission::Defer => {
                    keys.deferred(sequence, &message.subject);
                    reader.take(now, index, false);
                    turn.propose(&ConsumerOp::Defer { stream: sequence });
                    self.delivered.stream = sequence;
                    return Ok(());
                }
            }
        }
        let undelivered = undelivered + self.acks.keys.as_ref().map_or(0, Keys::len) as u64;
        let cover = if again { Cover::None } else { self.reservations.cover(message) };
        let count = match cover {
            Cover::Inherited => 2,
            _ if is_first => 1,
            _ => deliveries(turn.consumer, sequence).saturating_add(1),
        };
        if turn.consumer.exceeds(count) {
            // An update has lowered `max_deliver` since the message was reserved, or became due.
            if cover == Cover::Inherited {
                return self.count_as_sent(turn, index);
            }
            self.acks.time_out(turn, sequence);
            return Ok(());
        }
        let not_before = self.pacing.not_before(message);
        if not_before > now {
            let supply = Supply::of(turn.context.common, turn.context.out);
            if !turn.shared.reads.lets_keep(supply, message.payload.len() as u64) {
                reader.postpone(not_before);
            }
            return Err(Stop::Paced(not_before));
        }
        if let Some(push) = &mut self.push {
            push.capture.check_credit(turn).map_err(Stop::Paced)?;
        }
        let number = match self.origin {
            Origin::Watch(_) => Restart::number_after(self.delivered.consumer),
            Origin::Policy | Origin::Lost(_) => self.delivered.consumer.next(),
        };
        let at = SequencePair { consumer: number, stream: sequence };
        let ack = AckSubject {
            deliveries: count,
            stream: sequence,
            consumer: at.consumer,
            timestamp: message.time.as_nanos(),
            pending: undelivered.saturating_sub(u64::from(is_first)),
        };
        let reply = ack_subject(turn, &self.ack_prefix, &ack);
        let is_bare = turn.consumer.config().headers_only;
        let changed = delivered_header(message, is_bare);
        let content = changed.as_ref().map_or(message.header.len(), Bytes::len)
            + if is_bare { 0 } else { message.payload.len() };
        let size = message.subject.len() + reply.len() + content;
        let mut pull = 0;
        if self.push.is_none() {
            let backlog =
                Backlog { undelivered: ack.pending + 1, unacknowledged: unacknowledged as u64 };
            let chosen = self.pulls.choose(turn, &mut self.outgoing, size, backlog);
            pull = chosen.ok_or(Stop::Ineligible)?;
        }

        let message = reader.take(now, index, again).ok_or(Stop::Reading)?;
        if let Some(keys) = &mut self.acks.keys {
            keys.count_turn(again);
            if is_first {
                keys.delivered(sequence, &message.subject);
            }
        }
        let config = turn.consumer.config();
        self.pacing.sent(now, &message, size, config.rate_limit_bps);
        if !again {
            self.rewind.note_delivery(Landmark { sequence, time: message.time.as_timestamp() });
        }
        self.delivered = SequencePair { stream: self.delivered.stream.max(sequence), ..at };
        let step = if config.ack_policy != AckPolicy::None {
            propose_delivery(turn, at, count);
            self.acks.delivered(turn, sequence, count);
            self.takes_over = false;
            if let Cover::Own(step) = cover { step } else { turn.consumer.steps_proposed() }
        } else if config.max_deliver > 0 {
            // The next leader must not repeat the message. The step follows at the end of the run.
            turn.consumer.steps_proposed() + 1
        } else {
            0
        };
        let step = if turn.is_volatile() { 0 } else { step };
        let header = changed.unwrap_or(message.header);
        let payload = if is_bare { Bytes::new() } else { message.payload };
        let message = ClientMessage { subject: message.subject, reply, header, payload };
        match &mut self.push {
            Some(push) => push.serve(turn, &mut self.outgoing, step, message),
            None => self.pulls.serve(turn, &mut self.outgoing, (pull, size, step), message),
        }
        Ok(())
    }

    /// Asks for the deletion of a consumer that clients have abandoned. Returns the time of the
    /// next check.
    fn check_activity(&mut self, turn: &mut Turn<'_>) -> Option<Time> {
        let (now, config) = (turn.context.now, turn.consumer.config());
        let threshold = positive(config.effective_inactive_threshold())?;
        let threshold = match &self.push {
            _ if !turn.is_connected() || !self.serving => return None,
            _ if turn.context.out.clients.is_importing || turn.link.is_disabled => return None,
            Some(push) if push.bound => return None,
            Some(_) => threshold,
            None if self.is_awaiting_acks(turn) => return None,
            None => threshold + INACTIVE_MARGIN,
        };
        if self.pulls.len() > 0 {
            return Some(self.pulls.check_interest_by(now + threshold));
        }
        let due = (self.active + threshold).max(self.delete_at);
        if due > now {
            return Some(due);
        }
        // No operator has decided to give these up.
        if self.delete_at == Time::ZERO {
            for sequence in turn.consumer.extensions.dead().collect::<Vec<_>>() {
                turn.advise(Advisory::LetterDropped, json!({ "stream_seq": sequence }));
            }
        }
        turn.shared.tasks.push(Task::Delete);
        self.delete_at = now + RETRY;
        Some(self.delete_at)
    }

    /// Announces a pause that has run out. Returns the end of the current one.
    fn check_pause(&mut self, turn: &mut Turn<'_>) -> Option<Time> {
        let until = turn.consumer.paused_until(turn.context.wall_time());
        // A request that ends a pause changes the time, and has an advisory of its own.
        if let (Some(before), None) = (core::mem::replace(&mut self.paused_until, until), until)
            && turn.consumer.paused_until(Time::ZERO) == Some(before)
        {
            let fields =
                json!({ "paused": false, "pause_until": turn.consumer.config().pause_until });
            turn.advise(Advisory::Pause, fields);
        }
        until.map(|until| turn.context.common.wall.reaches(until.as_timestamp()))
    }

    /// Steps down if the stream's replica has not been current for long. Returns the time of the next
    /// check.
    fn check_ability(&mut self, turn: &mut Turn<'_>) -> Option<Time> {
        if turn.is_alone() || turn.source.is_some() {
            self.unable_since = None;
            return None;
        }
        let now = turn.context.now;
        let since = self.unable_since.get_or_insert(now);
        if now.since(*since) >= PATIENCE {
            *since = now;
            turn.shared.tasks.push(Task::StepDown);
        }
        Some(*since + PATIENCE)
    }

    /// Updates the consumer's live info, once the starting position is committed.
    pub(super) fn report(&mut self, turn: &mut Turn<'_>) {
        if !self.serving || matches!(self.responses.front(), Some((_, Task::Serving))) {
            return;
        }
        self.apply_held(turn);
        // A consumer that serves resumes without a search.
        _ = self.position(turn);
        self.pulls.drop_unheard(turn);
        self.acks.drop_removed(turn);
        self.acks.follow_keys(turn);
        self.count_backlog(turn);
        if let Some(push) = &mut self.push {
            push.check_interest(turn);
        }
        let source = turn.source.filter(|source| !source.is_applying);
        let reader = self.reader.as_mut().zip(source);
        let before = turn.consumer.live.take().unwrap_or_default();
        turn.consumer.live = Some(LiveInfo {
            undelivered: reader.map_or(before.undelivered, |(reader, source)| {
                reader.undelivered_now(source.index)
            }),
            removed: source.map_or(before.removed, |source| {
                source.index.first().previous().max(source.stream.purges.through(&self.filters))
            }),
            excluded: self.acks.keys.as_ref().map_or(0, Keys::excluded),
            waiting: self.pulls.len(),
            bound: self.push.as_ref().is_some_and(|push| push.bound),
            last_delivery: self.last_delivery,
            last_ack: self.last_ack,
            pin: self.pulls.pin.as_ref().map(|pin| (pin.id.clone(), pin.since)),
        });
    }

    /// Restarts delivery at a sequence, as the proposed reset does.
    pub(super) fn restart(&mut self, turn: &mut Turn<'_>, index: &StreamIndex, from: Sequence) {
        self.reader = Some(Reader::start_at(turn.consumer.config(), from, index.last()));
        (self.delivered, self.acks) = (turn.consumer.projected().delivered, Acks::default());
        (self.last_delivery, self.last_ack, self.skipped) = (None, None, Sequence::ZERO);
        self.push.iter_mut().for_each(Push::restart_flow);
        self.reservations = Reservations::default();
    }
}

pub(super) fn propose_delivery(turn: &mut Turn<'_>, at: SequencePair, count: u64) {
    let (SequencePair { consumer, stream }, timestamp) = (at, turn.timestamp());
    turn.propose(&ConsumerOp::Delivered { consumer, stream, count, timestamp });
}

fn ack_subject(turn: &mut Turn<'_>, prefix: &[u8], ack: &AckSubject) -> Bytes {
    let buffer = &mut turn.shared.subjects;
    if buffer.capacity() < prefix.len() + AckSubject::MAX_LEN {
        buffer.reserve(8192 + prefix.len());
    }
    ack.encode(prefix, buffer);
    buffer.split().freeze()
}
