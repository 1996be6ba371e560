//! A single real node, for which a test plays the peers, the disk, the state machine and the clock.
//!
//! Invariant: nothing happens unless the test asks for it. Messages only collect in [`Lone::sent`],
//! time advances only in [`Lone::wait`], and the disk completes writes at once unless the test
//! holds them. A violation of the contract of commands panics.
//!
//! ```
//! use jetwake_sim::internals::lone::{Append, Lone};
//! let mut node = Lone::plain(&["n1", "n2", "n3"]);
//! node.hear(&Append::by("n2", 1).entry("a"));
//! assert_eq!(node.acks(), [(1, 1)]);
//! node.hear(&Append::by("n2", 1).after(1, 1).commit(1));
//! assert_eq!(node.applied_texts(), ["a"]);
//! ```

mod disk;
mod message;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use jetwake::Setup;
use jetwake::command::{Answer, CheckpointUpdate, Command, Destination, Report, Role};
use jetwake::config::{Config, GroupConfig, GroupKind};
use jetwake::event::{CheckpointStep, Event, Request, StateMachineEvent};
use jetwake::ids::{GroupId, GroupName, Index, PeerId, RequestId, Term};
use jetwake::internals::wire::control::Channel;
use jetwake::internals::wire::resend::{Delivery, Poll, Resend};
use jetwake::limits::{Limits, Timers};
use jetwake::node::Node;
use jetwake::status::{Health, Status};
use jetwake::subject::{self, Subject};
use jetwake::time::{Duration, Time};
use jetwake::wire::{AppendEntry, AppendResponse, VoteRequest, VoteResponse};

use crate::network::{Subscriptions, is_literal};
use crate::setup::EPOCH;

pub use disk::LoneDisk;
pub use message::{Append, Message, Sent};

/// The node's only group.
pub const GROUP: GroupId = GroupId(0);

/// The number of consecutive immediate deadlines that counts as a busy loop.
const SPINS: u32 = 1000;

/// A real node and its simulated environment.
#[derive(Debug)]
pub struct Lone {
    config: Config,
    setup: Setup,
    node: Node,
    now: Time,
    /// The disk, which survives restarts.
    pub disk: LoneDisk,
    /// Whether the state machine reports its progress only in
    /// [`finish_applies`](Self::finish_applies).
    pub hold_applies: bool,
    held_applies: VecDeque<Event>,
    subscriptions: Subscriptions,
    catchup_inboxes: Vec<Subject>,
    append_replies: Option<Subject>,
    vote_replies: Option<Subject>,
    catchup_progress: Option<Subject>,
    /// The polls that await a response, each with its follower and inbox.
    polls: VecDeque<(PeerId, Subject, Poll)>,
    sent: Vec<Sent>,
    applied: Vec<Applied>,
    reports: Vec<Report>,
    news: Vec<CheckpointUpdate>,
    answers: BTreeMap<RequestId, Answer>,
    requests: u64,
}

/// An input of the plain state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The normal entries of a record.
    Entries {
        /// The record.
        index: Index,
        /// Its entries.
        entries: Vec<Bytes>,
    },
    /// A snapshot from a leader, or the node's own after a restart.
    Snapshot {
        /// The last record that it covers.
        index: Index,
        /// The state.
        data: Bytes,
    },
    /// A part of such a snapshot.
    Part {
        /// The last record that the snapshot covers.
        index: Index,
        /// The part's position in the state.
        offset: u64,
        /// Its bytes.
        data: Bytes,
        /// Whether it ends the snapshot.
        last: bool,
    },
}

/// The configuration of a node with one group. The node is the first of the members.
///
/// # Panics
/// If there are no members.
pub fn config(members: &[&str], kind: GroupKind) -> Config {
    let group = GroupConfig {
        name: GroupName::new("LONE").expect("letters are one token"),
        members: members.iter().map(|name| (*name).into()).collect(),
        kind,
    };
    Config {
        name: members[0].into(),
        domain: String::new(),
        seed: 1,
        limits: Limits::default(),
        timers: Timers::default(),
        groups: vec![group],
    }
}

/// The program's setup, for a [`LoneDisk`]. That keeps no generations, which only real peers could compare.
pub fn setup() -> Setup {
    let mut setup = Setup::default();
    setup.disk.generations = false;
    setup
}

/// Like [`setup`], for a group whose other members may be nats-servers.
pub fn shared_setup() -> Setup {
    let mut setup = setup();
    setup.shared.push(jetwake::node::SharedGroup { group: GROUP, sync: None });
    setup
}

fn create_node(now: Time, config: &Config, setup: &Setup) -> Node {
    Node::start(now, config.clone(), setup).expect("the configuration works")
}

impl Lone {
    /// Starts a node with an empty disk and one plain group. The node is the first of the members.
    pub fn plain(members: &[&str]) -> Self {
        Self::start(config(members, GroupKind::Plain), LoneDisk::default())
    }

    /// Starts a node on a disk, with the usual [`setup`].
    ///
    /// # Panics
    /// If the configuration is invalid.
    pub fn start(config: Config, disk: LoneDisk) -> Self {
        Self::start_with(config, disk, setup())
    }

    /// Like [`start`](Self::start), with another setup.
    ///
    /// # Panics
    /// If the configuration is invalid.
    pub fn start_with(config: Config, disk: LoneDisk, setup: Setup) -> Self {
        let node = create_node(EPOCH, &config, &setup);
        let mut lone = Self {
            config,
            setup,
            node,
            now: EPOCH,
            disk,
            hold_applies: false,
            held_applies: VecDeque::new(),
            subscriptions: Subscriptions::default(),
            catchup_inboxes: Vec::new(),
            append_replies: None,
            vote_replies: None,
            catchup_progress: None,
            polls: VecDeque::new(),
            sent: Vec::new(),
            applied: Vec::new(),
            reports: Vec::new(),
            news: Vec::new(),
            answers: BTreeMap::new(),
            requests: 0,
        };
        lone.open();
        lone
    }

    fn open(&mut self) {
        let disk = self.disk.opened();
        self.handle(Event::Opened { group: GROUP, disk });
    }

    /// Restarts the node after a power cut, which loses the held writes and the state machine.
    /// `alter` changes the disk while the node is down.
    pub fn restart_after(&mut self, alter: impl FnOnce(&mut LoneDisk)) {
        self.disk.crash();
        alter(&mut self.disk);
        self.config.seed += 1;
        self.node = create_node(self.now, &self.config, &self.setup);
        self.held_applies.clear();
        self.subscriptions = Subscriptions::default();
        self.catchup_inboxes.clear();
        (self.append_replies, self.vote_replies) = (None, None);
        self.applied.clear();
        self.open();
    }

    /// Restarts the node after a power cut.
    pub fn restart(&mut self) {
        self.restart_after(|_| {});
    }

    /// Handles an event, and everything that follows from it without delay.
    pub fn handle(&mut self, event: Event) {
        self.node.handle(self.now, event);
        self.settle();
    }

    /// Handles the disk's pending events.
    pub fn settle(&mut self) {
        loop {
            while let Some(command) = self.node.poll() {
                self.perform(command);
            }
            let Some(event) = self.confirm_poll().or_else(|| self.disk.next_event()) else {
                return;
            };
            self.node.handle(self.now, event);
        }
    }

    /// Responds to the next poll of a catchup, as the follower on a link without limits would.
    fn confirm_poll(&mut self) -> Option<Event> {
        let subject = self.catchup_progress.clone()?;
        let (sender, inbox, poll) = self.polls.pop_front()?;
        let at = self.now.as_nanos();
        let delivery = Delivery { poll, received: poll.sent, at, polled_at: at };
        let payload = Resend::Delivered { sender, delivery }.to_bytes();
        Some(Event::Received { from: Some(sender), subject, reply: Some(inbox), payload })
    }

    fn perform(&mut self, command: Command) {
        match command {
            Command::Send { to, subject, reply, payload } => self.send(to, subject, reply, payload),
            Command::Subscribe(subject) => {
                kept(self.subscriptions.add(&subject));
                if subject.as_bytes().starts_with(b"$NRG.CR.") {
                    self.catchup_inboxes.push(subject);
                }
            }
            Command::Unsubscribe(subject) => {
                kept(self.subscriptions.remove(&subject));
                self.catchup_inboxes.retain(|inbox| *inbox != subject);
            }
            Command::Apply { index, entries, .. } => {
                self.applied.push(Applied::Entries { index, entries });
                self.machine_applied(index);
            }
            Command::ApplySnapshot { index, data, .. } => {
                self.applied.push(Applied::Snapshot { index, data });
                self.machine_applied(index);
            }
            Command::ApplySnapshotPart { index, offset, part, last, .. } => {
                let through = offset + part.len() as u64;
                self.applied.push(Applied::Part { index, offset, data: part, last });
                if last {
                    self.machine_applied(index)
                } else {
                    let says = StateMachineEvent::TookPart { index, through };
                    self.report_progress(Event::Machine { group: GROUP, says });
                }
            }
            Command::Answer { id, answer } => {
                let twice = self.answers.insert(id, answer);
                assert!(twice.is_none(), "request {id} is answered twice");
            }
            Command::Report { report, .. } => self.reports.push(report),
            Command::Checkpoint { news, .. } => self.news.push(news),
            other => kept(self.disk.take(other)),
        }
    }

    fn send(&mut self, to: Destination, subject: Subject, reply: Option<Subject>, payload: Bytes) {
        let literal = |subject: &Subject| is_literal(subject.as_bytes());
        assert!(literal(&subject) && reply.as_ref().is_none_or(literal), "sends to {subject}");
        // The test plays the members of a group, and pulses pass between their servers.
        if Channel::of(subject.as_bytes()) == Some(Channel::Pulse) {
            return;
        }
        if let (Destination::Peers(peers), Ok(Resend::Poll(poll))) = (&to, Resend::decode(&payload))
        {
            return self.polls.push_back((peers[0], subject, poll));
        }
        let message = Message::read(&subject, &payload);
        if reply.as_ref().is_some_and(subject::is_catchup_progress) {
            self.catchup_progress.clone_from(&reply);
        }
        match &message {
            // A heartbeat that only announces a commit may have no reply subject.
            Message::Append(_)
                if reply.as_ref().is_some_and(|it| !subject::is_catchup_progress(it)) =>
            {
                self.append_replies.clone_from(&reply);
            }
            Message::VoteRequest(_) => self.vote_replies.clone_from(&reply),
            _ => {}
        }
        self.sent.push(Sent { to, subject, reply, message });
    }

    fn machine_applied(&mut self, through: Index) {
        self.report_progress(Event::Applied { group: GROUP, through });
    }

    fn report_progress(&mut self, event: Event) {
        self.held_applies.push_back(event);
        if !self.hold_applies {
            self.disk.queue(self.held_applies.drain(..));
        }
    }

    /// Reports everything that the state machine has received as applied.
    pub fn finish_applies(&mut self) {
        self.disk.queue(self.held_applies.drain(..));
        self.settle();
    }

    /// Advances time, and wakes the node at each of its deadlines.
    ///
    /// # Panics
    /// If the node's deadline stops advancing.
    pub fn wait(&mut self, duration: Duration) {
        let end = self.now + duration;
        let mut spins = 0;
        while let Some((at, why)) = self.node.deadline().filter(|(at, _)| *at <= end) {
            spins = if at > self.now { 0 } else { spins + 1 };
            assert!(spins < SPINS, "the node is in a busy loop for {why:?}");
            self.now = self.now.max(at);
            self.handle(Event::DeadlineReached);
        }
        self.now = end;
    }

    /// Advances time, and wakes the node only at the end, as after a clock jump or a stalled
    /// driver.
    pub fn oversleep(&mut self, duration: Duration) {
        self.now = self.now + duration;
        self.handle(Event::DeadlineReached);
    }

    /// Advances time until a condition holds.
    ///
    /// # Panics
    /// If it does not hold within a minute.
    pub fn wait_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let end = self.now + Duration::from_secs(60);
        while !holds(self) {
            let next = self.node.deadline().map(|(at, _)| at).filter(|at| *at <= end);
            let Some(at) = next else { panic!("a minute passed before {what}") };
            self.wait(at.since(self.now));
        }
    }

    /// The node's time.
    pub const fn now(&self) -> Time {
        self.now
    }

    /// The status of the group.
    pub fn status(&self) -> Status {
        self.node.status(GROUP).expect("a lone node has one group")
    }

    /// The health of the group.
    pub fn health(&self) -> Health {
        self.node.health(GROUP, self.now).expect("a lone node has one group")
    }

    /// The node itself.
    pub const fn node(&self) -> &Node {
        &self.node
    }

    /// The node's configuration.
    pub const fn config(&self) -> &Config {
        &self.config
    }

    /// The node's peer id.
    pub fn me(&self) -> PeerId {
        PeerId::from_name(&self.config.name)
    }

    fn group_name(&self) -> &GroupName {
        &self.config.groups[0].name
    }

    /// Whether the node subscribes to this subject.
    pub fn listens(&self, subject: &Subject) -> bool {
        self.subscriptions.hear(subject)
    }
}

/// Messages from peers.
impl Lone {
    /// Delivers raw bytes.
    pub fn receive(
        &mut self,
        from: Option<PeerId>,
        subject: Subject,
        reply: Option<Subject>,
        payload: Bytes,
    ) {
        self.handle(Event::Received { from, subject, reply, payload });
    }

    /// Delivers an append entry on the group's subject.
    pub fn hear(&mut self, append: &Append) {
        let (from, subject) = (append.leader(), subject::append_entry(self.group_name()));
        self.receive(Some(from), subject, Some(replies_of(from)), append.to_bytes());
    }

    /// Delivers an append entry to the current catchup.
    ///
    /// # Panics
    /// If there is no catchup.
    pub fn feed(&mut self, append: &Append) {
        let inbox = self.inbox().expect("a catchup is under way");
        self.feed_at(&inbox, append);
    }

    /// Delivers an append entry to a catchup inbox, which may be closed.
    pub fn feed_at(&mut self, inbox: &Subject, append: &Append) {
        let from = append.leader();
        let reply = Some(replies_of(from));
        self.receive(Some(from), inbox.clone(), reply, append.to_bytes());
    }

    /// Delivers a vote request.
    pub fn ask_vote(&mut self, candidate: &str, term: u64, last_term: u64, last_index: u64) {
        let candidate = PeerId::from_name(candidate);
        let request = VoteRequest {
            term: Term::new(term),
            last_term: Term::new(last_term),
            last_index: Index::new(last_index),
            candidate,
        };
        let subject = subject::vote(self.group_name());
        let reply = Some(replies_of(candidate));
        self.receive(Some(candidate), subject, reply, request.to_bytes());
    }

    /// Delivers a vote response: its term, whether it is granted, and whether the voter's log is
    /// empty.
    ///
    /// # Panics
    /// If the node has never requested votes.
    pub fn answer_vote(&mut self, peer: &str, response: (u64, bool, bool)) {
        let (term, granted, empty) = response;
        let peer = PeerId::from_name(peer);
        let response = VoteResponse { term: Term::new(term), peer, granted, empty };
        let subject = self.vote_replies.clone().expect("it has asked for votes");
        self.receive(Some(peer), subject, None, response.to_bytes());
    }

    /// Delivers a follower's acknowledgement of the records up to `index`.
    pub fn acknowledge(&mut self, peer: &str, term: u64, index: u64) {
        self.respond(peer, (term, index, true), None);
    }

    /// Delivers a follower's catchup request. `last` is the term and index of its last record.
    pub fn ask_catchup(&mut self, peer: &str, last: (u64, u64), inbox: &Subject) {
        self.respond(peer, (last.0, last.1, false), Some(inbox.clone()));
    }

    /// Delivers an append response: its term, its index, and whether it is a success.
    ///
    /// # Panics
    /// If the node has never sent an append entry.
    pub fn respond(&mut self, peer: &str, response: (u64, u64, bool), inbox: Option<Subject>) {
        let (term, index, success) = response;
        let peer = PeerId::from_name(peer);
        let (term, index) = (Term::new(term), Index::new(index));
        let response = AppendResponse { term, index, peer, success };
        let subject = self.append_replies.clone().expect("it has sent append entries");
        self.receive(Some(peer), subject, inbox, response.to_bytes());
    }

    /// Advances time until the node campaigns, and grants it these members' votes.
    ///
    /// # Panics
    /// If it does not become the leader.
    pub fn elect(&mut self, voters: &[&str]) {
        if self.status().role != Some(Role::Leader) {
            self.wait_until("it asks for votes", |lone| {
                matches!(lone.status().role, Some(Role::Candidate | Role::Leader))
            });
        }
        for voter in voters {
            self.answer_vote(voter, (self.status().term.get(), true, false));
        }
        assert_eq!(self.status().role, Some(Role::Leader), "{voters:?} have elected it");
    }
}

/// Clients and the state machine.
impl Lone {
    /// Sends a request to the group.
    pub fn request(&mut self, request: Request) -> RequestId {
        self.requests += 1;
        let id = RequestId::new(self.requests);
        self.handle(Event::Request { id, group: GROUP, request });
        id
    }

    /// Proposes an entry to a plain group.
    pub fn propose(&mut self, text: &'static str) -> RequestId {
        let [subject, header, payload] = ["", "", text].map(|text| text.as_bytes().into());
        self.request(Request::Publish { subject, header, payload })
    }

    /// The answer to a request, once the node has given it.
    pub fn answer_to(&self, id: RequestId) -> Option<&Answer> {
        self.answers.get(&id)
    }

    /// Passes the state machine's snapshot at `index` to the node.
    pub fn take_snapshot(&mut self, index: u64, data: &'static str) {
        let (index, data) = (Index::new(index), Bytes::from(data));
        self.handle(Event::SnapshotTaken { group: GROUP, index, data });
    }

    /// Passes an event of the state machine to the node.
    pub fn machine_says(&mut self, says: StateMachineEvent) {
        self.handle(Event::Machine { group: GROUP, says });
    }

    /// Reports that the state machine has received the records up to `through`, and applied those
    /// up to `applied`.
    pub fn machine_processed(&mut self, through: u64, applied: u64) {
        let (through, applied) = (Index::new(through), Index::new(applied));
        self.machine_says(StateMachineEvent::Processed { through, applied });
    }

    /// Performs a step of a checkpoint, and returns the node's updates.
    pub fn checkpoint(&mut self, step: CheckpointStep) -> Vec<CheckpointUpdate> {
        self.machine_says(StateMachineEvent::Checkpoint(step));
        self.news()
    }

    /// The checkpoint updates since the last call.
    pub fn news(&mut self) -> Vec<CheckpointUpdate> {
        std::mem::take(&mut self.news)
    }

    /// The state machine's inputs since the node started.
    pub fn applied(&self) -> &[Applied] {
        &self.applied
    }

    /// The entries that the state machine has received since the node started, in order.
    pub fn applied_texts(&self) -> Vec<String> {
        let entries = self.applied.iter().filter_map(|applied| match applied {
            Applied::Entries { entries, .. } => Some(entries),
            Applied::Snapshot { .. } | Applied::Part { .. } => None,
        });
        entries.flatten().map(text).collect()
    }

    /// Completes all held writes. Later ones are still held.
    pub fn perform_writes(&mut self) {
        self.disk.perform(usize::MAX);
        self.settle();
    }

    /// Completes the oldest held write.
    pub fn perform_one_write(&mut self) {
        self.disk.perform(1);
        self.settle();
    }

    /// Holds log writes until [`perform_writes`](Self::perform_writes).
    pub const fn hold_writes(&mut self) {
        self.disk.hold_writes = true;
    }

    /// Completes all held writes, and stops holding writes.
    pub fn release_writes(&mut self) {
        self.disk.hold_writes = false;
        self.perform_writes();
    }
}

/// The node's output. Each method that returns sent messages of one kind discards all others.
impl Lone {
    /// Takes the sent messages.
    pub fn sent(&mut self) -> Vec<Sent> {
        std::mem::take(&mut self.sent)
    }

    fn take_sent<T>(&mut self, select: fn(Message) -> Option<T>) -> Vec<T> {
        self.sent().into_iter().filter_map(|sent| select(sent.message)).collect()
    }

    /// Takes the append responses.
    pub fn responses(&mut self) -> Vec<AppendResponse> {
        self.take_sent(|message| match message {
            Message::AppendResponse(response) => Some(response),
            _ => None,
        })
    }

    /// Takes the term and index of the successful append responses, which count towards a quorum.
    pub fn acks(&mut self) -> Vec<(u64, u64)> {
        let responses = self.responses().into_iter().filter(|response| response.success);
        responses.map(|response| (response.term.get(), response.index.get())).collect()
    }

    /// Takes the vote responses.
    pub fn votes(&mut self) -> Vec<VoteResponse> {
        self.take_sent(|message| match message {
            Message::VoteResponse(response) => Some(response),
            _ => None,
        })
    }

    /// Takes the append entries, including heartbeats.
    pub fn appends(&mut self) -> Vec<AppendEntry> {
        self.take_sent(|message| match message {
            Message::Append(append) => Some(append),
            _ => None,
        })
    }

    /// Takes the reports.
    pub fn reports(&mut self) -> Vec<Report> {
        std::mem::take(&mut self.reports)
    }

    /// The inbox of the current catchup.
    pub fn inbox(&self) -> Option<Subject> {
        assert!(self.catchup_inboxes.len() <= 1, "it waits at {:?}", self.catchup_inboxes);
        self.catchup_inboxes.last().cloned()
    }

    /// The inbox at which the node, as a leader, last asked for a follower's catchup progress.
    pub fn catchup_progress(&self) -> Option<Subject> {
        self.catchup_progress.clone()
    }

    /// The term of each record in the log, and its first entry as text.
    ///
    /// # Panics
    /// If a record is not an append entry.
    pub fn log(&self) -> Vec<(u64, String)> {
        let describe = |(_, record)| {
            let entry = AppendEntry::decode(record).expect("a record is an entry");
            let first = entry.entries.iter().next();
            (entry.term.get(), first.map_or(String::new(), |part| text(&part.data)))
        };
        self.disk.log().records().map(describe).collect()
    }
}

/// The inbox of a simulated peer.
pub(crate) fn replies_of(peer: PeerId) -> Subject {
    Subject::from(format!("$NRG.R.{peer}"))
}

fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn kept<T>(done: Result<T, String>) {
    if let Err(what) = done {
        panic!("the node {what}");
    }
}
