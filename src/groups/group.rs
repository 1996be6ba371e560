//! One group: connects its member to its state machine.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::compaction::Relief;
use super::costs::Cost;
use super::info::Names;
use super::info_requests::PendingInfoRequests;
use super::linearizable::Queries;
use super::member_settings::MemberSettings;
use super::membership::Changes;
use super::plain::{Plain, refuse_state};
use super::recovery;
use super::refusal;
use super::resizing::ResizeTarget;
use super::routing::{NEVER, Routing};
use super::step::Effect;
use super::stream::Renewal;
use super::succession::{Goal, Succession};
use super::totals::Summand;
use crate::cluster::info_request::Topic;
use crate::cluster::meta::{self, Meta};
use crate::command::{Leadership, Report};
use crate::config::{GroupConfig, GroupKind};
use crate::consumer::{self, Consumer};
use crate::event::{AsideCopy, Damaged, Failure, Opened, Request, StoreMark};
use crate::ids::{GroupId, GroupName, Index, LoadId, PeerId, RequestId, Term};
use crate::internal::context::Context;
use crate::internal::response::Response;
use crate::internal::usage::AccountNumber;
use crate::limits::Limits;
use crate::raft::{self, Change, Raft, StateForm, Status};
use crate::recovery::halt::Cause;
use crate::replica::Member;
use crate::stream::repair::incomplete::stored_target;
use crate::stream::{Stream, decode_snapshot};
use crate::subject::{Kind, Subject};
use crate::time::Time;
use crate::wake::{Wake, earliest};
use crate::wire::{ApiError, ApiResponse, EntryKind, ResponseType, StorageType, WireError};

/// A member of a group, and its state machine.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) id: GroupId,
    pub(crate) member: Member,
    pub(crate) machine: StateMachine,
    /// The term in which the state machine was last notified that this member leads, if it does.
    pub(crate) leading: Option<Term>,
    /// The planned end of that leadership.
    pub(crate) succession: Option<Box<Succession>>,
    /// Requests waiting for the snapshot in progress.
    pub(super) snapshot_requests: Vec<RequestId>,
    /// The compactable log bytes at the last attempt of a snapshot; zero once the log is compacted.
    pub(super) snapshot_tried: u64,
    /// See [`Event::CompactLog`](crate::event::Event::CompactLog).
    pub(super) compaction_requested: bool,
    pub(super) relief: Option<Box<Relief>>,
    pub(super) renewal: Renewal,
    /// The bytes of messages that a consumer's dispatcher held after its last turn.
    pub(crate) delivery_bytes: u64,
    pub(crate) info: PendingInfoRequests,
    /// When this replica began to open; zero for a configured group.
    pub(crate) created: Time,
    /// The account that the group's storage is charged to.
    pub(crate) account: AccountNumber,
    /// Pending membership requests.
    pub(super) changes: Changes,
    pub(crate) routing: Routing,
    /// The membership that the meta group has assigned.
    pub(super) wanted: Option<ResizeTarget>,
    /// The members' settings, if this is a self-managed stream.
    pub(super) settings: Option<Box<MemberSettings>>,
    /// The best of this stream's earlier replicas that the disk has set aside.
    pub(super) copy: Option<Box<AsideCopy>>,
    /// Whether a restart empties this replica.
    pub(super) in_memory: bool,
    /// Pending linearizable reads.
    pub(super) queries: Queries,
    /// The leadership that the driver was last told of.
    pub(super) announced: Leadership,
    /// The bytes in memory and in files that are charged to `account`.
    pub(super) charged: [u64; 2],
    /// Its share of the node's [arriving](crate::internal::usage::arrivals) bytes.
    pub(super) arriving: [u64; 2],
    /// Its share of the [footprint](super::footprint).
    pub(super) footprint: Summand,
    /// Its share of the node's [memory](super::memory).
    pub(super) cost: Cost,
    /// The result of [`deadline_besides_raft`](Self::deadline_besides_raft) when the group was last
    /// settled.
    pub(super) other_deadline: Option<(Time, Wake)>,
    /// Whether the group was last settled for a heartbeat that changed nothing.
    pub(super) at_rest: bool,
    /// Whether a deleted stream with this one's name or subjects may still serve.
    pub(super) has_predecessor: bool,
}

#[derive(Debug)]
pub(crate) enum StateMachine {
    Plain(Box<Plain>),
    Stream(Box<Stream>),
    Consumer(Box<Consumer>),
    Meta(Box<Meta>),
}

/// The parameters for creating a group.
#[derive(Debug)]
pub(super) struct NewGroup {
    pub(super) name: GroupName,
    pub(super) members: Vec<PeerId>,
    pub(super) kind: GroupKind,
    /// The target of info requests; `None` unless the group is a stream, or is assigned.
    pub(super) topic: Option<Topic>,
    /// The catchup subject of an assigned stream.
    pub(super) sync: Option<Subject>,
    /// The preferred first leader.
    pub(super) preferred: Option<PeerId>,
    /// This server's part in the group's bootstrap, as far as it is known.
    pub(super) founding: raft::Founding,
}

impl From<&GroupConfig> for NewGroup {
    fn from(config: &GroupConfig) -> Self {
        let topic = match &config.kind {
            GroupKind::Stream(stream) => {
                Some(Topic { stream: stream.name.clone(), ..Topic::default() })
            }
            _ => None,
        };
        Self {
            name: config.name.clone(),
            members: config.members.iter().map(|name| PeerId::from_name(name)).collect(),
            kind: config.kind.clone(),
            topic,
            sync: None,
            preferred: None,
            founding: raft::Founding::Unknown,
        }
    }
}

fn check_stream_snapshot(data: &Bytes, limits: &Limits) -> Result<(), WireError> {
    decode_snapshot(data, limits).map(|_| ())
}

impl Group {
    pub(super) fn new(id: GroupId, new: NewGroup, me: PeerId, context: &mut Context<'_>) -> Self {
        let NewGroup { name, members, kind, topic, sync, preferred, founding } = new;
        let info = PendingInfoRequests::new(topic);
        let (form, machine) = match kind {
            GroupKind::Plain => (StateForm::InParts, StateMachine::Plain(Box::default())),
            GroupKind::Stream(stream) => {
                let mut stream = Stream::new(id, &name, me, stream, context);
                if let Some(sync) = sync {
                    stream.set_sync(sync);
                }
                (StateForm::WithIds(check_stream_snapshot), StateMachine::Stream(Box::new(stream)))
            }
            GroupKind::Consumer(config) => {
                let consumer = StateMachine::Consumer(Box::new(Consumer::new(config)));
                (StateForm::Whole(|data, _| consumer::check_snapshot(data)), consumer)
            }
            GroupKind::Meta(config) => {
                let meta = StateMachine::Meta(Box::new(Meta::new(me, config)));
                (StateForm::Whole(meta::check_snapshot), meta)
            }
        };
        let mut raft = Raft::new(id, &name, &members, me, form, context);
        if preferred == Some(me) {
            raft.prefer();
        }
        raft.set_founding(founding);
        match machine {
            StateMachine::Stream(_) => raft.keeps_messages_apart(),
            StateMachine::Meta(_) => raft.names_what_may_go(),
            StateMachine::Plain(_) | StateMachine::Consumer(_) => {}
        }
        if matches!(&machine, StateMachine::Stream(it) if it.config().storage == StorageType::File)
        {
            raft.stores_messages_on_disk();
        }
        Self {
            id,
            member: Member::new(id, raft, members == [me]),
            machine,
            leading: None,
            succession: None,
            snapshot_requests: Vec::new(),
            snapshot_tried: 0,
            compaction_requested: false,
            relief: None,
            renewal: Renewal::Done,
            delivery_bytes: 0,
            info,
            created: context.now,
            account: AccountNumber::default(),
            changes: Changes::default(),
            routing: Routing::default(),
            wanted: None,
            settings: None,
            copy: None,
            in_memory: false,
            queries: Queries::default(),
            announced: Leadership::default(),
            charged: [0; 2],
            arriving: [0; 2],
            footprint: Summand::default(),
            cost: Cost::default(),
            other_deadline: None,
            at_rest: false,
            has_predecessor: false,
        }
    }

    /// The Raft status. Between steps, it omits the contact that a sleeping group has through pulses.
    pub(crate) fn status(&self) -> Status {
        self.member.raft.status()
    }

    /// The last record dispatched to the state machine.
    pub(crate) fn applied(&self) -> Index {
        self.member.raft.handed().index
    }

    /// Whether the state machine has all committed records, and is not catching up.
    pub(super) fn is_settled(&self) -> bool {
        let behind = matches!(&self.machine, StateMachine::Stream(stream) if !stream.is_current());
        self.member.raft.is_current() && !behind
    }

    /// Whether this is a plain group whose state machine is [behind](super::lag).
    pub(crate) fn is_behind(&self) -> bool {
        matches!(&self.machine, StateMachine::Plain(plain) if plain.lag.is_behind)
    }

    /// Whether this replica is opening, or waits for the other members to let it take part.
    pub(crate) fn is_starting(&self) -> bool {
        self.member.raft.is_opening()
            || !self.member.raft.is_intact() && self.routing.announce_at.is_none()
    }

    /// Whether this replica receives the log, and applies it in time.
    pub(crate) fn keeps_up(&self) -> bool {
        let (raft, routing) = (&self.member.raft, &self.routing);
        let receives = raft.members().contains(&raft.me()) || routing.announce_at.is_some();
        receives && !raft.is_halted() && !raft.applies().paused() && !self.is_behind()
    }

    /// The next deadline of the group's parts other than Raft, and its reason.
    pub(super) fn deadline_besides_raft(&self) -> Option<(Time, Wake)> {
        let machine = match &self.machine {
            StateMachine::Consumer(_) => None,
            StateMachine::Plain(plain) => plain.deadline().map(|time| (time, Wake::Request)),
            StateMachine::Stream(stream) => stream.deadline(),
            StateMachine::Meta(meta) => {
                let step = meta.snapshotting.as_ref().map(|steps| (steps.due, Wake::Work));
                meta.deadline().map(|time| (time, Wake::Recovery)).into_iter().chain(step).min()
            }
        };
        let info = self.info.deadline().map(|time| (time, Wake::Info));
        let wanted = self.wanted.as_ref().and_then(ResizeTarget::deadline);
        let settings = self.settings.as_deref().and_then(MemberSettings::deadline);
        let changes = earliest!(self.changes.deadline(), wanted, settings);
        let changes = changes.map(|time| (time, Wake::Members));
        let succession = self.succession.as_deref().map(Succession::deadline);
        let routed =
            earliest!(self.routing.deadline(), succession).map(|time| (time, Wake::Request));
        let census = self.member.next_round().map(|time| (time, Wake::Repair));
        earliest!(machine, census, info, changes, routed)
    }

    pub(super) fn handle_deadline(&mut self, context: &mut Context<'_>) {
        self.member.raft.handle_deadline(context);
        self.continue_meta_snapshot(context);
        if let StateMachine::Stream(stream) = &mut self.machine
            && stream.deadline().is_some_and(|(time, _)| time <= context.now)
        {
            stream.handle_deadline(context);
        }
    }

    pub(super) fn open(&mut self, context: &mut Context<'_>, disk: Opened) {
        self.info.opened = context.now;
        if let Some(subject) = &self.info.subject {
            context.out.subscribe(self.id, subject.clone());
        }
        self.begin_as_assigned(context.limits, &disk);
        let mark = disk.store;
        let store_damaged = disk.damage.iter().any(|damaged| matches!(damaged, Damaged::Store(_)));
        match &mut self.machine {
            // Its state machine failed to start.
            StateMachine::Plain(_) if self.member.raft.is_halted() => {
                self.member.raft.lagging.has_failed_alone = disk.is_blank()
            }
            StateMachine::Plain(plain) => {
                let is_unexplained = plain.recovered > Index::ZERO && !plain.is_identified;
                if is_unexplained && self.wanted.is_some() && disk.is_blank() {
                    self.member.raft.lagging.has_failed_alone = true;
                    let why = "is older than this replica, and does not name its group";
                    return refuse_state(context, self.id, &mut self.member.raft, why);
                }
                self.member.raft.lagging.holds_joining = self.wanted.is_some();
                let mark = StoreMark { applied: plain.recovered, ..StoreMark::default() };
                self.member.raft.open(context, disk, Some(mark));
            }
            StateMachine::Consumer(_) => self.member.raft.open(context, disk, None),
            StateMachine::Stream(stream) => {
                // The member must not lead until the store has been read.
                self.member.raft.set_may_lead(false);
                // A store that must be cleared counts as having applied nothing.
                let only_adds = disk.only_adds.clone();
                let applied = Stream::known_mark(mark, only_adds.as_ref(), context.limits);
                stream.remember_schedules(disk.schedules.as_ref());
                stream.expect_log(applied);
                let configured = disk.configured.clone();
                self.member.raft.store_target = stored_target(&disk, context.limits);
                self.member.raft.open(context, disk, applied);
                stream.remember_configuration(context.limits, configured.as_ref());
                stream.open(context, mark, only_adds.as_ref(), store_damaged);
            }
            StateMachine::Meta(meta) => {
                meta.open(context.now + context.timers.lost_quorum);
                self.member.raft.open(context, disk, None);
            }
        }
    }

    /// Handles a peer's message on a subject that this group subscribes to.
    pub(super) fn handle_message(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        subject: &Subject,
        reply: Option<Subject>,
        payload: &Bytes,
    ) -> Effect {
        if self.member.raft.is_forwarded(subject) {
            self.take_forwarded(context, from, payload);
            return Effect::Any;
        }
        if self.member.raft.is_call(subject, payload) {
            self.handle_call(context, from, reply, payload);
            return Effect::Any;
        }
        if let Some(sender) = self.settings.as_ref().and_then(|settings| settings.sender(subject)) {
            self.handle_announcement(context, from, sender, payload);
            return Effect::Any;
        }
        if self.member.is_suspended(&recovery::surroundings(self), &context.common.cluster) {
            return Effect::Any;
        }
        let StateMachine::Stream(stream) = &mut self.machine else {
            self.member.raft.handle_message(context, from, subject, reply, payload);
            return Effect::Any;
        };
        match Kind::borrowed(subject) {
            // A forked replica may have other messages at the same sequences.
            Some(Kind::Sync(_) | Kind::Comparison(_))
                if self.member.raft.recovery().is_forked() => {}
            Some(Kind::Sync(_)) => {
                let log = self.member.raft.status().last.index;
                stream.handle_sync_request(context, from, reply, payload, log);
            }
            Some(Kind::Comparison(_)) => stream.handle_comparison(context, from, reply, payload),
            Some(Kind::SyncReply(_)) => {
                let (before, commands) = (stream.receiving_until(), context.out.len());
                stream.handle_catchup_message(context, from, subject, reply, payload);
                // The timer may stay at the earlier deadline, where it finds nothing due.
                let goes_on = before.is_some() && stream.receiving_until() >= before;
                if goes_on && context.out.len() == commands {
                    return Effect::Buffered;
                }
            }
            Some(Kind::SyncAck { token, bytes: Some(bytes) }) => {
                stream.handle_catchup_ack(context, token, bytes, payload);
            }
            // A learner asks again.
            _ if self.hides_log() => {}
            _ => self.member.raft.handle_message(context, from, subject, reply, payload),
        }
        Effect::Any
    }

    /// Handles an entry that another member forwarded to the leader.
    fn take_forwarded(&mut self, context: &mut Context<'_>, from: Option<PeerId>, payload: &Bytes) {
        let taken = match &mut self.machine {
            StateMachine::Plain(plain) if plain.tenure.check(context).is_err() => {
                Err("another group with this name may serve".into())
            }
            StateMachine::Plain(plain) => {
                self.member.raft.take_forwarded(context, from, payload).map(|()| plain.forwarded())
            }
            StateMachine::Meta(_) => self.take_forwarded_assignment(context, from, payload),
            // A stream's entries depend on the leader's knowledge of the proposals in flight.
            StateMachine::Stream(_) => Err("a stream does not accept forwarded entries".into()),
            StateMachine::Consumer(_) => Err("a consumer does not accept forwarded entries".into()),
        };
        if let Err(why) = taken {
            context.out.report(self.id, Report::Refused { from, why });
        }
    }

    /// Handles a failed write to the group's log or store.
    pub(super) fn handle_failure(&mut self, context: &mut Context<'_>, failure: &Failure) {
        if let StateMachine::Stream(stream) = &mut self.machine {
            stream.handle_failure(context, failure);
        }
        self.member.note_cause(Cause::Write);
        self.member.raft.handle_failure(context, failure);
    }

    pub(super) fn handle_store_failure(&mut self, context: &mut Context<'_>, failure: &Failure) {
        if let StateMachine::Stream(stream) = &mut self.machine {
            stream.distrust_reads(failure);
        }
        self.handle_failure(context, failure);
    }

    pub(super) fn handle_load_failed(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        failure: &Failure,
    ) {
        match &mut self.machine {
            StateMachine::Stream(stream) if !self.member.raft.owns_load(load) => {
                let why = format!("{failure}");
                if matches!(failure, Failure::Io(_)) {
                    stream.server.retry_read(context, load, &why);
                }
                stream.handle_read_failed(context, load, &why);
            }
            _ => self.member.raft.handle_load_failed(context, load, failure),
        }
    }

    pub(super) fn request(
        &mut self,
        context: &mut Context<'_>,
        names: Names<'_>,
        id: RequestId,
        request: Request,
    ) {
        match (&mut self.machine, request) {
            (_, Request::StepDown { to }) => {
                let kind = ResponseType::StreamLeaderStepDown;
                let answer = if self.member.raft.leader() == Some(self.member.raft.me()) {
                    Succession::begin(self, context, Goal::StepDown(to));
                    Response::done(ApiResponse::success(kind).to_bytes())
                } else {
                    Response::refusal(kind, refusal(raft::ProposeError::NotLeader))
                };
                context.out.answer(id, answer);
            }
            (_, Request::AddPeer { peer }) => self.change_members(context, id, Change::Add(peer)),
            (_, Request::RemovePeer { peer }) => {
                self.change_members(context, id, Change::Remove(peer))
            }
            (_, Request::Campaign) => {
                let answer = match self.member.raft.campaign_now(context) {
                    true => done(),
                    false => Response::error(ApiError::BAD_REQUEST),
                };
                context.out.answer(id, answer);
            }
            (_, Request::Observe { observer }) => {
                self.member.raft.set_observer(context, observer);
                context.out.answer(id, done());
            }
            (StateMachine::Plain(plain), Request::Forward { payload }) => {
                if let Err(error) = plain.tenure.check(context) {
                    return context.out.answer(id, Response::error(error));
                }
                let taken = if self.member.raft.leads() {
                    let encode = |buffer: &mut Vec<u8>| buffer.extend_from_slice(&payload);
                    let kind = EntryKind::Normal;
                    let taken = self.member.raft.propose(context, kind, payload.len(), encode);
                    taken.map(|()| plain.forwarded())
                } else {
                    self.member.raft.forward(context, payload)
                };
                let answer =
                    taken.map_or_else(|error| Response::error(refusal(error)), |()| done());
                context.out.answer(id, answer);
            }
            (
                StateMachine::Plain(plain),
                Request::Publish { payload, .. } | Request::Propose { entry: payload },
            ) => {
                if let Err(error) =
                    plain.propose(context, &mut self.member.raft, (id, NEVER), &payload)
                {
                    context.out.answer(id, Response::error(error));
                }
            }
            (StateMachine::Plain(plain), Request::ProposeBatch { mut entries }) => {
                if let Err(error) =
                    plain.propose_batch(context, &mut self.member.raft, id, &mut entries)
                {
                    context.out.answer(id, Response::error(error));
                }
            }
            (_, Request::Info) => {
                let info = self.describe(context, names);
                context.out.answer(id, Response::done(info));
            }
            (StateMachine::Meta(_), Request::Forward { payload }) => {
                let taken = self.forward_assignment(context, &payload);
                let answer = taken.map_or_else(Response::error, |()| done());
                context.out.answer(id, answer);
            }
            (StateMachine::Plain(plain), Request::Snapshot) => {
                plain.request_snapshot(&self.member.raft);
                self.snapshot_requests.push(id);
            }
            (StateMachine::Plain(_), Request::Learn) if self.wanted.is_none() => {
                self.routing.announce_at = Some(context.now);
                context.out.answer(id, done());
            }
            (_, Request::Learn) => context.out.answer(id, Response::error(ApiError::BAD_REQUEST)),
            (_, Request::Routed(request)) => self.route(context, id, request),
            (StateMachine::Meta(_), Request::Snapshot) => {
                self.snapshot_meta(context);
                self.snapshot_requests.push(id);
            }
            (StateMachine::Consumer(_), Request::Snapshot) => {
                self.snapshot_consumer(context);
                self.snapshot_requests.push(id);
            }
            (StateMachine::Consumer(_), Request::Consumer(action)) => {
                self.handle_consumer_action(context, id, &action);
            }
            (StateMachine::Stream(_), request) => self.handle_stream_request(context, id, request),
            (StateMachine::Plain(_) | StateMachine::Meta(_) | StateMachine::Consumer(_), _) => {
                context.out.answer(id, Response::error(ApiError::BAD_REQUEST));
            }
        }
    }

    /// Exchanges the results of a step between Raft and the state machine, until neither has more.
    pub(super) fn settle(&mut self, context: &mut Context<'_>) {
        self.member.raft.settle(context);
        recovery::review_company(self, context);
        if recovery::review_rollback(self, context) {
            return self.settle(context);
        }
        if let StateMachine::Plain(plain) = &mut self.machine {
            plain.check_recovered(context, &mut self.member.raft);
        }
        // An application's state machine could not take back the records of a forked log.
        let is_plain = matches!(self.machine, StateMachine::Plain(_));
        while !(is_plain && self.member.raft.recovery().is_forked()) {
            self.install(context);
            self.apply(context);
            if self.stream().is_none() {
                break;
            }
            super::charges::count_stored(self, context);
            recovery::tell_readers(self);
            if recovery::facts(self, &context.common.cluster).has_newer_config() {
                self.stream_mut().into_iter().for_each(Stream::keep_logged_config);
            }
            if !self.take_notices(context) {
                break;
            }
        }
        let applied = match &self.machine {
            StateMachine::Stream(stream) => Some(stream.applied()),
            StateMachine::Consumer(consumer) => Some(consumer.applied()),
            StateMachine::Plain(_) | StateMachine::Meta(_) => None,
        };
        if let Some(applied) = applied {
            self.member.raft.machine_processed(applied, applied);
        }
        if let StateMachine::Plain(plain) = &mut self.machine {
            let joins = || !self.member.raft.members().contains(&self.member.raft.me());
            let is_resizing = self.wanted.as_ref().is_some_and(|it| it.drops_any() || joins());
            plain.lag.settle(context, (self.id, &mut self.member.raft), is_resizing);
            plain.expire(context);
        }
        self.sync_store_before_install(context);
        self.settle_meta(context);
        self.member.raft.note_leader(context.now);
        self.follow_leadership(context);
        if self.settings.is_some() && self.review_settings(context) {
            self.take_notices(context);
        }
        self.settle_queries(context);
        self.settle_routed(context);
        self.replace_snapshot(context);
        self.compact_log(context);
        self.answer_snapshots(context);
        self.admit_joining(context);
        self.changes.settle(context, &self.member.raft);
        let has_stepped_down = self.succession.is_some() && Succession::settle(self, context);
        if has_stepped_down || self.repair_disk(context) || recovery::settle_census(self, context) {
            self.settle(context);
        }
    }

    #[inline(always)]
    fn install(&mut self, context: &mut Context<'_>) {
        self.replace_assignments(context);
        if self.is_applying() {
            return;
        }
        let Some(installed) = self.member.raft.take_installed(context) else { return };
        match &mut self.machine {
            StateMachine::Plain(plain) => {
                self.routing.snapshot_installed(context);
                plain.install(self.id, installed, context.out);
            }
            StateMachine::Stream(stream) => {
                let position = installed.position;
                let (index, term) = (position.index, position.term);
                if let Err(error) = stream.install(context, index, term, &installed.data) {
                    self.member.raft.stop(context, format!("the snapshot of {index}: {error}"));
                }
                self.member.raft.set_may_lead(stream.is_current());
            }
            StateMachine::Consumer(consumer) => {
                let index = installed.position.index;
                if let Err(error) = consumer.install(index, &installed.data) {
                    self.member.raft.stop(context, format!("the snapshot of {index}: {error}"));
                }
            }
            StateMachine::Meta(meta) => {
                let index = installed.position.index;
                if let Err(error) = meta.install(index, &installed.data, context.limits) {
                    self.member.raft.stop(context, format!("the snapshot of {index}: {error}"));
                }
            }
        }
    }

    fn apply(&mut self, context: &mut Context<'_>) {
        loop {
            let is_full = match &mut self.machine {
                StateMachine::Stream(stream) => stream.paused(context),
                StateMachine::Plain(plain) => {
                    !plain.processed(self.member.raft.applies().processed())
                }
                StateMachine::Meta(meta) => meta.snapshotting.is_some(),
                StateMachine::Consumer(_) => false,
            };
            if is_full {
                return;
            }
            let Some(committed) = self.member.raft.next_committed(context) else { return };
            self.routing.committed(context, self.member.raft.call_inbox(), &committed);
            match &mut self.machine {
                StateMachine::Plain(plain) => {
                    let own = self.leading == Some(committed.entry.term);
                    if plain.apply(self.id, &committed, own, context.out) {
                        self.member.raft.handed_out(committed.index);
                    }
                }
                StateMachine::Stream(stream) => {
                    self.member.raft.handed_out(committed.index);
                    stream.apply(context, committed.index, &committed.entry, &committed.record);
                }
                StateMachine::Consumer(_) => {
                    self.member.raft.handed_out(committed.index);
                    self.apply_steps(context, &committed);
                }
                StateMachine::Meta(_) => {
                    self.member.raft.handed_out(committed.index);
                    self.apply_assignments(context, &committed);
                }
            }
        }
    }

    fn follow_leadership(&mut self, context: &mut Context<'_>) {
        self.info.had_leader |= self.member.raft.leader().is_some();
        if let StateMachine::Stream(stream) = &mut self.machine {
            stream.set_others(self.member.raft.others_ever());
            stream.note_jetwake_members(self.member.raft.has_only_jetwake_members());
            stream.set_members(context, self.member.raft.others());
            stream.set_leader(context, self.member.raft.leader());
            if let Some(leader) = self.member.raft.leader() {
                let lead = context.common.fitness.clocks.get(&leader).map(|it| it.estimate);
                stream.clock_lead =
                    lead.unwrap_or_default().as_nanos().try_into().unwrap_or(i64::MAX);
            }
            stream
                .contents
                .follow_snapshot(context, raft::LogMemory::snapshot_data(&mut self.member.raft));
            if stream.config().storage == StorageType::Memory {
                let is_reserved = !context.common.allowed.is_overbooked
                    && crate::stream::costs::is_provided_for(stream);
                stream.contents.is_reserved = is_reserved;
                raft::LogMemory::set_reserved(&mut self.member.raft, is_reserved);
            }
            stream.set_quorum_lacks_room(self.member.raft.quorum_lacks_room(context));
            self.member.raft.set_message_ids(stream.contents.ids());
            stream.contents.followers_lack = self.member.raft.followers_lack(context);
        }
        // A stream whose log has a configuration has served before, so some leader has waited.
        let waits =
            self.has_predecessor && self.stream().is_some_and(|it| it.logged_config().is_none());
        // A leadership begins from the state after a whole record.
        let may_lead = |term: &Term| self.leading == Some(*term) || !self.is_applying() && !waits;
        let leading = self.member.raft.leadership().filter(may_lead);
        if leading == self.leading {
            return;
        }
        match &mut self.machine {
            StateMachine::Plain(plain) => plain.leadership_lost(context.out),
            StateMachine::Stream(stream) if leading.is_some() => stream.leadership_gained(context),
            StateMachine::Stream(stream) => stream.leadership_lost(context),
            StateMachine::Consumer(_) => {
                self.consumer_leadership_changed(context, leading.is_some())
            }
            StateMachine::Meta(_) => self.meta_leadership_changed(context, leading.is_some()),
        }
        self.leading = leading;
    }

    /// Closes the group. Pending requests fail with an unknown outcome, and the group issues no
    /// more writes.
    pub(super) fn close(&mut self, context: &mut Context<'_>) {
        self.member.raft.wake(context);
        let not_available = || Response::error(ApiError::CLUSTER_NOT_AVAIL);
        match &mut self.machine {
            StateMachine::Plain(plain) => plain.leadership_lost(context.out),
            StateMachine::Stream(stream) => stream.close(context),
            StateMachine::Consumer(_) => self.consumer_leadership_changed(context, false),
            StateMachine::Meta(_) => self.meta_leadership_changed(context, false),
        }
        self.close_queries(context);
        self.routing.expire(context, NEVER);
        for id in self.snapshot_requests.drain(..) {
            context.out.answer(id, not_available());
        }
        for id in self.changes.take_waiting() {
            context.out.answer(id, not_available());
        }
    }
}

/// The success response for a request that has no response format of its own.
pub(super) fn done() -> Response {
    Response::done(Bytes::from_static(b"{\"success\":true}"))
}
