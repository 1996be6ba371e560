//! Info requests that other servers send to all members of a stream or consumer.

use super::group::{Group, StateMachine};
use super::info::{Names, consumer_info, stream_info};
use crate::cluster::info_request::{InfoRequests, Standing, Topic};
use crate::exchange::Presence;
use crate::internal::context::Context;
use crate::subject::Subject;
use crate::time::Time;
use crate::wire::{ConsumerInfo, StreamInfo};

/// A group's pending info requests, and the state that decides which member responds.
#[derive(Debug, Default)]
pub(crate) struct PendingInfoRequests {
    /// The subject of the requests; `None` unless the group is a stream or consumer.
    pub(crate) subject: Option<Subject>,
    /// The stream or consumer that they ask about.
    pub(crate) topic: Topic,
    pub(super) requests: InfoRequests,
    /// When the group was opened here.
    pub(crate) opened: Time,
    /// Whether the group has had a leader since then.
    pub(crate) had_leader: bool,
}

impl PendingInfoRequests {
    /// Creates the state for a group. Without a topic, it receives no info requests.
    pub(super) fn new(topic: Option<Topic>) -> Self {
        let subject = topic.as_ref().map(Topic::subject);
        Self { subject, topic: topic.unwrap_or_default(), ..Self::default() }
    }

    /// When a client created the stream or consumer, in nanoseconds since the Unix epoch.
    pub(crate) fn created(&self) -> Option<i64> {
        self.topic.created.unix_nanos().filter(|nanos| *nanos > 0)
    }

    /// The time at which the next response is due.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.requests.deadline()
    }
}

impl Group {
    /// Handles another server's info request. `started` is the time at which this node started.
    pub(super) fn handle_info_request(
        &mut self,
        context: &mut Context<'_>,
        names: Names<'_>,
        started: Time,
        reply: Option<Subject>,
    ) {
        let Some(reply) = reply else { return };
        let leads = self.member.raft.leader() == Some(self.member.raft.me());
        // In nats-server, only a consumer's leader subscribes to these requests.
        if matches!(self.machine, StateMachine::Consumer(_)) && !leads {
            return;
        }
        let (limits, timers) = (context.limits, context.timers);
        let standing = Standing {
            me: self.member.raft.me(),
            leader: self.member.raft.leader(),
            had_leader: self.info.had_leader,
            opened: self.info.opened,
            started,
        };
        let requests = &mut self.info.requests;
        let max = limits.info_requests;
        if let Some(reply) = requests.asked(context.now, reply, standing, timers.lost_quorum, max) {
            self.answer_info(context, names, reply);
        }
    }

    /// Sends the delayed responses that are due, unless another member has become the leader: it
    /// received the requests too.
    pub(super) fn answer_due(&mut self, context: &mut Context<'_>, names: Names<'_>) {
        let follows =
            self.member.raft.leader().is_some_and(|leader| leader != self.member.raft.me());
        while let Some(reply) = self.info.requests.due(context.now) {
            if !follows {
                self.answer_info(context, names, reply);
            }
        }
    }

    fn answer_info(&self, context: &mut Context<'_>, names: Names<'_>, reply: Subject) {
        let Topic { stream, consumer: name, created, .. } = &self.info.topic;
        let created = *created;
        let payload = match &self.machine {
            StateMachine::Plain(_) => {
                let leader = self.member.raft.leader().and_then(|it| names.of_peers.get(&it));
                alloc::format!("{}", serde_json::json!({ "cluster": { "leader": leader } })).into()
            }
            _ if context.out.clients.enabled => {
                let stream = self.stream_info_for_clients(context, names).map(|one| one.to_bytes());
                let consumer = || Some(self.consumer_info_for_clients(context, names)?.to_bytes());
                stream.or_else(consumer).unwrap_or_default()
            }
            StateMachine::Stream(machine) => {
                let info = stream_info(machine, &self.member.raft, context, names);
                StreamInfo { created, ..info }.to_bytes()
            }
            StateMachine::Consumer(machine) => {
                let (stream, name) = (stream.clone(), name.clone().unwrap_or_default());
                let info = consumer_info(machine, &self.member.raft, context, names);
                ConsumerInfo { stream, name, created, ..info }.to_bytes()
            }
            StateMachine::Meta(_) => return,
        };
        context.out.publish_across(reply, None, payload);
    }

    pub(crate) fn presence(&self) -> Presence {
        let (members, leader) = (self.member.raft.members().clone(), self.member.raft.leader());
        let opened = (!self.member.raft.is_opening()).then_some(self.info.opened);
        Presence { members, leader, opened, had_leader: self.info.had_leader }
    }

    /// Whether this is the subject of the group's info requests.
    pub(super) fn is_info_subject(&self, subject: &Subject) -> bool {
        self.info.subject.as_ref() == Some(subject)
    }
}
