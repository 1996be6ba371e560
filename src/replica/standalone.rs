//! Runs a [`Member`] without a node.

use alloc::format;
use alloc::string::ToString;

use bytes::Bytes;

use super::applier::Applier;
use super::requests::Requests;
use super::{
    Action, Config, Input, Machine, Member, Opening, Output, Reaction, Response, Surroundings, send,
};
use crate::command::{Command, Report};
use crate::config::{ConfigError, check_nonzero};
use crate::event::{Opened, StoreMark};
use crate::ids::{GroupId, Index, PeerId};
use crate::internal::context::{Context, Host};
use crate::internal::random::Random;
use crate::raft::{Change, Health, Raft, StateForm, Status};
use crate::recovery::halt::Cause;
use crate::recovery::{Incarnation, Policy};
use crate::subject::Subject;
use crate::time::{Duration, Time};
use crate::wire::control::recovery::{Poll, Step};
use crate::wire::control::{Channel, Control, RecoveryMessage};

/// The id under which the member uses its outbox.
const GROUP: GroupId = GroupId(0);
/// The longest timer, and the time in the year 2262 at which the clock stops, so that every deadline lies ahead.
const MAX_TIMER: Duration = Duration::from_hours(365 * 24);
const END_OF_TIME: Time = Time::from_nanos(i64::MAX as u64);

/// One member of one Raft group, with its recovery. See the [module](super) for its contract.
#[derive(Debug)]
pub struct Replica {
    config: Config,
    host: Host,
    now: Time,
    member: Member,
    /// The subject of the census's messages.
    census_subject: Subject,
    around: Surroundings<'static>,
    applier: Applier,
    requests: Requests,
    /// Whether anything may have become due since [`poll`](Self::poll) last returned `None`.
    has_work: bool,
}

fn check(Config { members, limits, timers, .. }: &Config) -> Result<(), ConfigError> {
    check_nonzero(limits, timers)?;
    let error = |field: &str, why| Err(ConfigError { field: field.into(), why });
    if !(1..=limits.members).contains(&members.len()) {
        return error(
            "members",
            format!("found {}, expected 1 to {}", members.len(), limits.members),
        );
    }
    if limits.append_entry_entries == 0 {
        return error("limits.append_entry_entries", "found 0, expected at least 1".into());
    }
    for (field, timer) in [
        ("timers.election_min", timers.election_min),
        ("timers.election_max", timers.election_max),
        ("timers.heartbeat", timers.heartbeat),
        ("timers.lost_quorum", timers.lost_quorum),
        ("timers.log_catchup_stall", timers.log_catchup_stall),
        ("timers.catchup_silence", timers.catchup_silence),
    ] {
        if timer > MAX_TIMER {
            return error(field, format!("found {timer:?}, expected at most a year"));
        }
    }
    Ok(())
}

fn new_member(config: &Config, context: &mut Context<'_>) -> Member {
    let Config { name, me, members, .. } = config;
    let raft = Raft::new(GROUP, name, members, *me, StateForm::InParts, context);
    Member::new(GROUP, raft, *members == [*me])
}

impl Replica {
    /// Starts a replica from what its storage has. For empty storage, `standing` must be
    /// [`RecoveryStatus::Unknown`](crate::event::RecoveryStatus::Unknown). The state machine starts empty.
    ///
    /// # Errors
    /// A setting is invalid.
    pub fn start(now: Time, config: Config, stored: Opened) -> Result<Self, ConfigError> {
        check(&config)?;
        let now = now.min(END_OF_TIME);
        let seed = Random::salt(config.seed, &config.me.to_string());
        let mut host = Host::new(config.limits.clone(), config.timers.clone(), seed);
        let common = &mut host.common;
        common.cluster.servers.extend(config.members.iter().filter(|peer| **peer != config.me));
        let around = Surroundings {
            // The driver empties the state machine when the replica is set aside.
            machine: Machine::Plain { recovered: Index::ZERO, has_state: false },
            is_in_service: true,
            assignment: None,
            opened: now,
            had_leader: false,
            is_learner: false,
            copy: None,
        };
        let mut replica = Self {
            member: new_member(&config, &mut host.context(now)),
            census_subject: Channel::Recovery.subject(config.me),
            config,
            host,
            now,
            around,
            applier: Applier::default(),
            requests: Requests::default(),
            has_work: true,
        };
        replica.open(stored, Opening::default());
        Ok(replica)
    }

    /// Handles one input.
    pub fn handle(&mut self, now: Time, input: Input) {
        self.now = self.now.max(now.min(END_OF_TIME));
        self.has_work = true;
        let Self { host, member, requests, .. } = self;
        let (context, raft) = (&mut host.context(self.now), &mut member.raft);
        match input {
            // A proposal only waits for the next poll.
            Input::Propose { id, entry } => return requests.propose(context, raft, id, &[entry]),
            Input::ProposeBatch { id, entries } => {
                return requests.propose(context, raft, id, &entries);
            }
            Input::Received { from, subject, reply, payload } => {
                self.receive(from, &subject, reply, &payload)
            }
            Input::DeadlineReached => raft.handle_deadline(context),
            Input::Written(through) => {
                if context.out.next_written(through).is_some() {
                    // A later write is not durable because the driver says so in advance.
                    let through = through.min(context.out.last_write());
                    raft.handle_written(context, through);
                }
            }
            Input::WriteFailed(failure) => {
                raft.handle_failure(context, &failure);
                member.note_cause(Cause::Write);
            }
            Input::Loaded { id, records } if context.out.take_load(id).is_some() => {
                raft.handle_loaded(context, id, &records);
            }
            Input::SnapshotLoaded { id, part } if context.out.take_load(id).is_some() => {
                raft.handle_snapshot_loaded(context, id, part);
            }
            Input::LoadFailed { id, failure } if context.out.take_load(id).is_some() => {
                raft.handle_load_failed(context, id, &failure);
            }
            Input::Loaded { .. } | Input::SnapshotLoaded { .. } | Input::LoadFailed { .. } => {}
            Input::Snapshot { index, state } => {
                self.applier.take_snapshot(context, (GROUP, raft), index, state)
            }
            Input::Read(id) => requests.read(context, raft, id),
            Input::AddMember(id, peer) => {
                requests.change_members(context, raft, id, Change::Add(peer))
            }
            Input::RemoveMember(id, peer) => {
                requests.change_members(context, raft, id, Change::Remove(peer))
            }
            Input::StepDown(to) => _ = raft.step_down(context, to),
            Input::Rescue if member.conflict().is_some() => member.give_up(context),
            Input::Rescue if member.survivor() == Some(self.config.me) => member.consent(context),
            Input::Keep if member.can_be_chosen(&self.around) => member.choose(context),
            Input::Rescue | Input::Keep => {}
        }
        self.settle();
    }

    /// Returns the next output, or `None` until the next input.
    pub fn poll(&mut self) -> Option<Output> {
        loop {
            while let Some(command) = self.host.out.pop() {
                if let Some(output) = Output::of(command) {
                    return Some(output);
                }
            }
            if let Some(outcome) = self.requests.next_outcome() {
                return Some(outcome);
            }
            if !self.has_work {
                return None;
            }
            if let Some(output) = self.work() {
                return Some(output);
            }
        }
    }

    /// The time at which to send [`Input::DeadlineReached`], if there is one.
    pub fn deadline(&self) -> Option<Time> {
        let raft = self.member.raft.deadline().map(|(time, _)| time);
        raft.into_iter().chain(self.member.next_round()).min()
    }

    /// Whether this replica is the leader, and takes requests.
    pub fn leads(&self) -> bool {
        self.member.raft.leads()
    }

    /// The role, the term, the members and the progress of the log.
    pub fn status(&self) -> Status {
        self.member.raft.status()
    }

    /// Whether this replica is current at `now`, and if not, why.
    pub fn health(&self, now: Time) -> Health {
        let health = self.member.raft.health_at(now, self.config.timers.heartbeat * 2);
        self.member.explain(health)
    }
}

impl Replica {
    fn open(&mut self, mut stored: Opened, opening: Opening) {
        let Self { member, around, config, .. } = self;
        let context = &mut self.host.context(self.now);
        if !config.has_nats_servers {
            member.raft.set_self_managed();
            member.set_policy(Policy { takes_census: true, in_memory: false });
            context.out.subscribe(GROUP, self.census_subject.clone());
        }
        member.prepare(context, around, opening, &mut stored);
        member.review_company(context, around);
        member.raft.open(context, stored, Some(StoreMark::default()));
        self.settle();
    }

    /// Does the next piece of work that needs no input: sends proposals, applies, or ends requests.
    fn work(&mut self) -> Option<Output> {
        let (context, raft) = (&mut self.host.context(self.now), &mut self.member.raft);
        if raft.has_to_flush(context.limits) {
            raft.flush(context);
            if !context.out.is_empty() {
                return None;
            }
        }
        let applied = raft.applies().dispatched();
        // The state machine could not take back the records of a forked log.
        if !raft.recovery().is_forked()
            && let Some(change) = self.applier.next(context, raft, &mut self.requests)
        {
            self.settle();
            return Some(change);
        }
        if raft.applies().dispatched() != applied {
            self.settle();
            return None;
        }
        self.requests.review(raft);
        self.applier.review_log(context, raft);
        self.has_work = false;
        core::mem::take(&mut self.applier.wants_snapshot).then_some(Output::SnapshotWanted)
    }

    /// Lets the member take the steps that follow from the last one.
    fn settle(&mut self) {
        let Self { member, around, .. } = self;
        let context = &mut self.host.context(self.now);
        loop {
            member.raft.settle(context);
            member.review_company(context, around);
            member.raft.note_leader(context.now);
            around.had_leader |= member.raft.leader().is_some();
            let alone = member.goes_on_alone().then(|| member.advance_alone(context, around, None));
            match alone.flatten().or_else(|| member.settle_census(context, around)) {
                None => return,
                Some(Action::Snapshot) => self.applier.wants_snapshot = true,
                Some(Action::AcceptLoss(_)) => member.accept_loss(context, None),
                // The others concern a state machine with its own storage.
                Some(_) => {}
            }
        }
    }

    fn receive(
        &mut self,
        from: Option<PeerId>,
        subject: &Subject,
        reply: Option<Subject>,
        payload: &Bytes,
    ) {
        let (context, raft) = (&mut self.host.context(self.now), &mut self.member.raft);
        let taken = if context.out.subscriber(subject).is_none() {
            Ok(())
        } else if *subject == self.census_subject {
            return self.receive_census(from, payload);
        } else if !raft.is_forwarded(subject) {
            return raft.handle_message(context, from, subject, reply, payload);
        } else if self.requests.has_room(context) {
            raft.take_forwarded(context, from, payload).map(|()| self.requests.note_forwarded(raft))
        } else {
            Err("too many proposals are waiting".into())
        };
        if let Err(why) = taken {
            context.out.report(GROUP, Report::Refused { from, why });
        }
    }

    fn receive_census(&mut self, from: Option<PeerId>, payload: &Bytes) {
        let Self { member, around, config, .. } = self;
        let context = &mut self.host.context(self.now);
        let (sender, step) = match Control::decode(Channel::Recovery, payload) {
            Ok(Control::Recovery(sender, RecoveryMessage(step)))
                if from.is_none_or(|from| from == sender) =>
            {
                (sender, step)
            }
            decoded => {
                let fault =
                    decoded.map_or_else(|error| error.to_string(), |_| "wrong sender".into());
                let why = format!("{}: {fault}", self.census_subject);
                return context.out.report(GROUP, Report::Refused { from, why });
            }
        };
        // The replicas of one server share the subject.
        if step.group() != Some(config.name.as_str()) {
            return;
        }
        match step {
            Step::Poll(poll) => {
                let replica = member.describe_to(around, sender, context.now, context.timers);
                if poll.rejoins_with(&replica) {
                    // It repeats its request until it is added.
                    _ = member.raft.change_members(context, Change::Add(sender));
                }
                member.note_poll(context.now);
                let Poll { group, nonce, .. } = poll;
                send(
                    context.out,
                    config.me,
                    sender,
                    Step::State { group, nonce, replica: replica.into() },
                );
            }
            Step::State { nonce, replica, .. } if replica.fits(context.limits) => {
                let (time, response) =
                    ((context.now, context.timers), Response { sender, nonce, replica: *replica });
                match member.take_response(around, &context.common.cluster, time, response) {
                    None => {}
                    Some(Reaction::SetAside(incarnation)) => self.set_aside(incarnation),
                    Some(reaction) => member.react(context, around, reaction),
                }
            }
            Step::Campaign { .. } => member.raft.campaign_without_leader(context),
            Step::Superseded { term, .. } => member.verify_claim(context, sender, term),
            Step::Contest { term, .. } => {
                member.contested(context, around, &sender.to_string(), term)
            }
            _ => {}
        }
    }

    /// Replaces the member with an empty one in this incarnation.
    fn set_aside(&mut self, incarnation: Incarnation) {
        let successor = Some(self.member.successor(incarnation, false));
        let last = self.member.raft.last_index();
        let context = &mut self.host.context(self.now);
        context.out.forget(GROUP);
        if last > Index::ZERO {
            let what = format!(
                "the group went on without this replica, whose data up to record {last} is set aside"
            );
            context.out.report(GROUP, Report::SetAside(what));
        }
        context.out.push(Command::SetAside(GROUP));
        self.member = new_member(&self.config, context);
        self.around.opened = self.now;
        self.around.had_leader = false;
        self.applier = Applier::default();
        self.requests.give_up();
        let empty = Opened::default();
        self.open(empty, Opening { successor, ..Opening::default() });
    }
}
