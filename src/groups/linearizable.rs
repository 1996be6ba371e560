//! Linearizable reads: each waits until Raft has confirmed the leadership, and is then answered
//! from this replica. The refusal of a conditional publish is such a read.

use alloc::collections::VecDeque;

use super::group::{Group, StateMachine};
use super::plain::Tenure;
use super::refusal;
use crate::canary::inject_bug;
use crate::cluster::configs::LINEARIZABLE;
use crate::command::Success;
use crate::event::{Query, Request};
use crate::ids::RequestId;
use crate::internal::context::Context;
use crate::internal::response::Response;
use crate::raft::ReadIndex;
use crate::wire::{ApiError, StreamConfig};

/// A group's waiting reads, in the order of their arrival, which is also the order in which they
/// become readable.
#[derive(Debug, Default)]
pub(super) struct Queries(VecDeque<(RequestId, ReadIndex, Waiting)>);

impl Queries {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[derive(Debug)]
enum Waiting {
    Query(Query),
    /// The response to a publish that expects another last message.
    Refusal(Response),
}

impl StreamConfig {
    /// Whether the stream's direct gets are linearizable.
    pub(crate) fn is_linearizable(&self) -> bool {
        self.metadata.get(LINEARIZABLE).is_some_and(|value| value != "false")
    }
}

impl Group {
    /// Queues a linearizable read, unless `max_waiting` are queued already.
    pub(super) fn begin_query(
        &mut self,
        context: &mut Context<'_>,
        (id, query): (RequestId, Query),
        max_waiting: usize,
    ) {
        let is_stream = matches!(self.machine, StateMachine::Stream(_));
        let begun = if query != Query::Barrier && !is_stream {
            Err(ApiError::BAD_REQUEST)
        } else if self.queries.0.len() >= max_waiting {
            Err(ApiError::INSUFFICIENT_RESOURCES)
        } else if let Err(error) = Tenure::of(&self.machine).check(context) {
            Err(error)
        } else {
            self.member.raft.begin_read(context).map_err(refusal)
        };
        match begun {
            Ok(read) => self.queries.0.push_back((id, read, Waiting::Query(query))),
            Err(error) => context.out.answer(id, Response::error(error)),
        }
    }

    /// Answers the reads that have become readable, and fails those whose leadership has ended.
    pub(super) fn settle_queries(&mut self, context: &mut Context<'_>) {
        self.queue_refusals(context);
        while let Some((_, read, _)) = self.queries.0.front()
            && let readable @ (Ok(true) | Err(_)) = self.member.raft.is_readable(*read)
            && let Some((id, _, waiting)) = self.queries.0.pop_front()
        {
            match (readable, waiting) {
                (Ok(_), Waiting::Query(query)) => self.answer_query(context, id, query),
                (Ok(_), Waiting::Refusal(response)) => context.out.answer(id, response),
                (Err(error), _) => context.out.answer(id, Response::error(refusal(error))),
            }
        }
    }

    /// Begins a read for each of the stream's refusals. The backlog of NATS clients bounds them.
    fn queue_refusals(&mut self, context: &mut Context<'_>) {
        let StateMachine::Stream(stream) = &mut self.machine else { return };
        while let Some((id, response)) = stream.unconfirmed.pop_front() {
            inject_bug!(context.limits, StaleRefusal, {
                context.out.answer(id, response);
                continue;
            });
            match self.member.raft.begin_read(context) {
                Ok(read) => self.queries.0.push_back((id, read, Waiting::Refusal(response))),
                Err(error) => context.out.answer(id, Response::error(refusal(error))),
            }
        }
    }

    fn answer_query(&mut self, context: &mut Context<'_>, id: RequestId, query: Query) {
        let request = match query {
            Query::Barrier => {
                let index = self.member.raft.applies().last_handed_out();
                return context.out.answer(id, Success::Readable { index }.into());
            }
            Query::Messages { first, max_messages, bytes } => {
                Request::Read { first, max_messages, bytes }
            }
            Query::Last { filter } => Request::ReadLast { filter },
        };
        self.handle_stream_request(context, id, request);
    }

    /// Fails the waiting reads of a group that closes.
    pub(super) fn close_queries(&mut self, context: &mut Context<'_>) {
        for (id, ..) in self.queries.0.drain(..) {
            context.out.answer(id, Response::error(ApiError::CLUSTER_NOT_LEADER));
        }
    }
}
