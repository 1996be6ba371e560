//! A core with its disk in memory, as a member of real servers' groups. It receives all their Raft
//! traffic, and the test decides whether it sends.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use async_nats::{Client, Subscriber};
use bytes::Bytes;
use futures_util::StreamExt;
use jetwake::command::{Command, Outcome, Report};
use jetwake::config::{GroupConfig, GroupKind};
use jetwake::event::{Event, RecoveryStatus, Request};
use jetwake::ids::{GroupId, GroupName, RequestId};
use jetwake::memory::{Log, MemoryDisk};
use jetwake::node::Node;
use jetwake::status::Status;
use jetwake::subject::{Kind, Subject};
use jetwake::wire::VoteResponse;
use jetwake_tokio::internals::Clock;
use tokio::task::JoinHandle;

use super::bed::{ELECTION_MAX, ELECTION_MIN, HEARTBEAT, name};
use crate::support::{core_config, ensure, eventually};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Voice {
    /// The member's messages are dropped.
    Mute,
    Speaks,
}

/// The node, its disk, and a record of what it did.
pub(crate) struct State {
    node: Node,
    clock: Clock,
    disk: MemoryDisk,
    groups: Vec<GroupName>,
    interest: BTreeSet<Subject>,
    /// The inboxes of the first group's candidates.
    candidates: BTreeSet<Subject>,
    pub(crate) voice: Voice,
    unsent: Vec<(Subject, Option<Subject>, Bytes)>,
    /// The number of votes that it granted and denied in the first group.
    pub(crate) granted: u64,
    pub(crate) denied: u64,
    /// The number of messages that arrived on `$NRG.marker`.
    pub(crate) markers: usize,
    /// The reasons for the last messages that it refused.
    pub(crate) refusals: VecDeque<String>,
    /// The outcome of the last submitted request.
    outcome: Option<Outcome>,
}

impl State {
    fn handle(&mut self, event: Event) {
        let (now, mut next) = (self.clock.now(), Some(event));
        while let Some(event) = next {
            self.node.handle(now, event);
            while let Some(command) = self.node.poll() {
                if let Some(command) = self.disk.perform(command) {
                    self.perform(command);
                }
            }
            next = self.disk.poll();
        }
    }

    fn perform(&mut self, command: Command) {
        match command {
            Command::Send { subject, reply, payload, .. } => {
                if self.candidates.contains(&subject)
                    && let Ok(vote) = VoteResponse::decode(&payload)
                {
                    *(if vote.granted { &mut self.granted } else { &mut self.denied }) += 1;
                }
                if self.voice == Voice::Speaks {
                    self.unsent.push((subject, reply, payload));
                }
            }
            Command::Subscribe(subject) => drop(self.interest.insert(subject)),
            Command::Unsubscribe(subject) => drop(self.interest.remove(&subject)),
            Command::Apply { group, index, .. } | Command::ApplySnapshot { group, index, .. } => {
                self.node.handle(self.clock.now(), Event::Applied { group, through: index });
            }
            Command::Report { report: Report::Refused { why, .. }, .. } => {
                self.refusals.push_front(why);
                self.refusals.truncate(8);
            }
            Command::Outcome { outcome, .. } => self.outcome = Some(outcome),
            Command::Report { .. } | Command::Checkpoint { .. } | Command::Answer { .. } => {}
            other => panic!("unexpected from a plain group: {other:?}"),
        }
    }

    fn receive(&mut self, message: async_nats::Message) {
        self.markers += usize::from(message.subject.as_str() == "$NRG.marker");
        let subject = Subject::from(message.subject.to_string());
        let reply = message.reply.map(|reply| Subject::from(reply.to_string()));
        let subscribed = self.interest.contains(&subject)
            || subject.with_last_wildcard().is_some_and(|all| self.interest.contains(&all));
        match Kind::borrowed(&subject).filter(|_| subscribed) {
            None => return,
            Some(Kind::Vote(group)) if group == self.groups[0].as_str() => {
                self.candidates.extend(reply.clone());
            }
            Some(_) => {}
        }
        self.handle(Event::Received { from: None, subject, reply, payload: message.payload });
    }

    /// The status of a group, by its position in the list that the member started with.
    pub(crate) fn status(&self, group: u32) -> Status {
        self.node.status(GroupId(group)).expect("a configured group")
    }

    /// The first group's log.
    pub(crate) fn log(&self) -> &Log {
        self.disk.log(&self.groups[0]).expect("the group is open")
    }
}

/// A node that runs until it is dropped.
pub(crate) struct Member {
    state: Arc<Mutex<State>>,
    task: JoinHandle<()>,
}

impl Drop for Member {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A client of the system account, and its subscription to the traffic of all groups.
pub(crate) struct Listener(Client, Subscriber);

impl Listener {
    pub(crate) async fn new(system: Client) -> Self {
        let messages = system.subscribe("$NRG.>").await.expect("a subscription");
        system.flush().await.expect("the server responds");
        Self(system, messages)
    }

    /// Starts an observer with this name in groups of the bed's first three servers. It first
    /// receives the messages that the listener has buffered.
    pub(crate) fn join(self, own_name: &str, groups: &[&str], voice: Voice) -> Member {
        let groups: Vec<_> = groups.iter().map(|it| GroupName::new(*it).expect(it)).collect();
        let plain = |group: &GroupName| GroupConfig {
            name: group.clone(),
            members: (0..3).map(name).collect(),
            kind: GroupKind::Plain,
        };
        let mut config = core_config(own_name, groups.iter().map(plain).collect());
        (config.timers.election_min, config.timers.election_max) = (ELECTION_MIN, ELECTION_MAX);
        config.timers.heartbeat = HEARTBEAT;
        let (mut setup, clock) = (jetwake::Setup::default(), Clock::start());
        let ids = (0..).map(GroupId).take(groups.len());
        setup.shared.extend(ids.map(|group| jetwake::node::SharedGroup { group, sync: None }));
        let mut state = State {
            node: Node::start(clock.now(), config, &setup).expect("a valid configuration"),
            clock,
            disk: MemoryDisk::new(),
            groups: groups.clone(),
            interest: BTreeSet::new(),
            candidates: BTreeSet::new(),
            voice,
            unsent: Vec::new(),
            granted: 0,
            denied: 0,
            markers: 0,
            refusals: VecDeque::new(),
            outcome: None,
        };
        state.handle(Event::Generations(state.disk.generations()));
        for (group, name) in (0..).map(GroupId).zip(&groups) {
            let mut disk = state.disk.open(group, name);
            if voice == Voice::Mute {
                // A mute member promises nothing, so it has nothing to recover.
                disk.standing = RecoveryStatus::Whole;
            }
            state.handle(Event::Opened { group, disk });
            let request = Request::Observe { observer: true };
            state.handle(Event::Request { id: RequestId::new(1), group, request });
        }
        let state = Arc::new(Mutex::new(state));
        Member { task: tokio::spawn(self.run(Arc::clone(&state))), state }
    }

    async fn run(self, state: Arc<Mutex<State>>) {
        let Self(client, mut messages) = self;
        let lock = || state.lock().expect("the node did not panic");
        loop {
            let unsent = std::mem::take(&mut lock().unsent);
            for (subject, reply, payload) in unsent {
                let subject = subject.to_string();
                let sent = match reply {
                    Some(to) => client.publish_with_reply(subject, to.to_string(), payload).await,
                    None => client.publish(subject, payload).await,
                };
                sent.expect("a valid message");
            }
            let wait = {
                let state = lock();
                state.node.deadline().map_or(HEARTBEAT, |(when, _)| when.since(state.clock.now()))
            };
            tokio::select! {
                message = messages.next() => {
                    let Some(message) = message else { return };
                    lock().receive(message);
                }
                () = tokio::time::sleep(wait) => {
                    let mut state = lock();
                    if state.node.deadline().is_some_and(|(when, _)| when <= state.clock.now()) {
                        state.handle(Event::DeadlineReached);
                    }
                }
            }
        }
    }
}

impl Member {
    /// Locks the node between two events.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the node did not panic")
    }

    /// Submits a request to the first group, and waits for its outcome.
    pub(crate) async fn submit(&self, request: Request) -> Outcome {
        self.state().handle(Event::Submit { id: RequestId::new(2), group: GroupId(0), request });
        self.until("an outcome", |state| state.outcome.is_some()).await;
        self.state().outcome.take().expect("an outcome")
    }

    pub(crate) async fn until(&self, expected: &str, holds: impl Fn(&State) -> bool) {
        eventually(expected, async || {
            let state = self.state();
            ensure(holds(&state), (state.status(0), state.refusals.clone()))
        })
        .await;
    }

    /// Waits until it may vote and acknowledge in a group.
    pub(crate) async fn recovers(&self, group: u32) {
        self.until("recovery", |state| state.status(group).standing == RecoveryStatus::Whole).await;
    }
}
