//! Questions about a stream or consumer, put to all of its members, and those of the meta group's clients.

use super::group::{Group, StateMachine};
use super::info::{Names, consumer_info, stream_info};
use crate::cluster::info_fanout::Gatherings;
use crate::cluster::info_request::{InfoRequests, Standing, Topic};
use crate::context::Context;
use crate::subject::Subject;
use crate::time::Time;
use crate::wire::{ConsumerInfo, StreamInfo};

/// Questions that wait, and what decides who answers them.
#[derive(Debug, Default)]
pub(super) struct PendingInfoRequests {
    /// Where they come; none in a group that is neither a stream's nor a consumer's.
    pub(super) subject: Option<Subject>,
    /// What they are about.
    pub(super) topic: Topic,
    pub(super) requests: InfoRequests,
    /// When the group was opened here.
    pub(super) opened: Time,
    /// Whether somebody has led it since.
    pub(super) had_leader: bool,
    /// What clients of the meta group wait for.
    pub(super) fanouts: Gatherings,
}

impl PendingInfoRequests {
    /// Those of a group of which others may ask this, if anything.
    pub(super) fn new(topic: Option<Topic>) -> Self {
        let subject = topic.as_ref().map(Topic::subject);
        Self { subject, topic: topic.unwrap_or_default(), ..Self::default() }
    }

    /// When an answer is due.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.requests.deadline().into_iter().chain(self.fanouts.deadline()).min()
    }
}

impl Group {
    /// A server asks about the stream or consumer; this one runs since `started`.
    pub(super) fn handle_info_request(
        &mut self,
        context: &mut Context<'_>,
        names: Names<'_>,
        started: Time,
        reply: Option<Subject>,
    ) {
        let Some(reply) = reply else { return };
        let leads = self.raft.leader() == Some(self.raft.me());
        // Upstream's other members of a consumer do not even listen.
        if matches!(self.machine, StateMachine::Consumer(_)) && !leads {
            return;
        }
        let (limits, timers) = (context.limits, context.timers);
        let standing = Standing {
            me: self.raft.me(),
            leader: self.raft.leader(),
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

    /// Answers the questions whose time has come. Who leads by now was asked as well.
    pub(super) fn answer_due(&mut self, context: &mut Context<'_>, names: Names<'_>) {
        let follows = self.raft.leader().is_some_and(|leader| leader != self.raft.me());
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
            StateMachine::Stream(machine) => {
                let info = stream_info(machine, &self.raft, context, names);
                StreamInfo { created, ..info }.to_bytes()
            }
            StateMachine::Consumer(machine) => {
                let (stream, name) = (stream.clone(), name.clone().unwrap_or_default());
                let info = consumer_info(machine, &self.raft, context, names);
                ConsumerInfo { stream, name, created, ..info }.to_bytes()
            }
            StateMachine::Plain(_) | StateMachine::Meta(_) => return,
        };
        context.out.publish(reply, None, payload);
    }

    /// Whether a subject is where servers ask about the stream or consumer.
    pub(super) fn is_info_subject(&self, subject: &Subject) -> bool {
        self.info.subject.as_ref() == Some(subject)
    }
}
