//! Has a group's leader perform a task for any server, which needs no replica.
//!
//! The [`Caller`] asks the group's servers who leads. The leader responds with its *run*, a number that
//! changes whenever it forgets which tasks it has taken. Its [`Callee`] takes a task only in that run and
//! only once, so no duplicate has an effect, and a refusal is final.

mod callee;
mod caller;
mod exchange;
pub(crate) mod lookup;
mod message;

use alloc::string::String;

use bytes::Bytes;

use self::callee::Callee;
use self::caller::Caller;
use self::message::{Message, Post};
use crate::command::Command;
use crate::event::{Address, Request, Task};
use crate::groups::Groups;
use crate::ids::{GroupId, PeerId, RequestId};
use crate::jetstream::Accounts;
use crate::subject::Subject;
use crate::time::Time;
use crate::wire::ApiError;

#[derive(Debug)]
pub(crate) struct Relay {
    post: Post,
    caller: Caller,
    callee: Callee,
}

impl Relay {
    /// Subscribes to the other servers' messages.
    pub(crate) fn start(groups: &mut Groups) -> Self {
        // A node may restart with the same seed.
        let run = groups.random.bits() ^ groups.now.as_nanos();
        let post = Post::start(&mut groups.out, groups.me);
        Self { post, caller: Caller::new(run), callee: Callee::new(run) }
    }

    pub(crate) fn begin(&mut self, groups: &mut Groups, id: RequestId, to: Address, task: Task) {
        self.caller.begin(groups, &mut self.post, id, to, task);
    }

    pub(crate) fn cancel(&mut self, groups: &mut Groups, id: RequestId) {
        self.caller.cancel(groups, &mut self.post, id);
    }

    /// Takes a state machine's response.
    pub(crate) fn served(
        &mut self,
        groups: &mut Groups,
        id: RequestId,
        result: Result<Bytes, String>,
    ) {
        self.callee.served(groups, &mut self.post, id, result);
    }

    pub(crate) fn disconnected(&mut self, groups: &mut Groups, peer: PeerId) {
        self.caller.abandon(groups, &mut self.post, |_, it| it == peer);
        self.callee.exchanges.end(|it| it.peer == peer);
    }

    pub(crate) fn listens_to(&self, subject: &Subject) -> bool {
        *subject == self.post.subject
    }

    pub(crate) fn receive(&mut self, groups: &mut Groups, from: Option<PeerId>, payload: &[u8]) {
        self.post.receive(groups, from, payload);
    }

    /// Handles one message, or starts a read of the meta group. Returns whether it did.
    pub(crate) fn run(&mut self, groups: &mut Groups, jetstream: &mut Accounts) -> bool {
        let Self { post, caller, callee } = self;
        match post.inbox.pop_front() {
            Some((from, Message::Find(group, number))) => {
                callee.locate(groups, post, from, &group, number)
            }
            Some((from, Message::Leads { search, run })) => {
                caller.found(groups, post, search, (from, run))
            }
            Some((from, Message::Perform(order))) => {
                callee.take(groups, jetstream, post, from, order)
            }
            Some((from, Message::Result(ticket, result))) => {
                caller.receive(groups, (from, ticket), result)
            }
            Some((from, Message::Cancel(ticket))) => {
                callee.exchanges.end(|it| (it.peer, it.ticket) == (from, ticket));
                callee.exchanges.review(groups, jetstream, post);
            }
            None => return caller.read_meta(groups, jetstream),
        }
        true
    }

    /// Ends the pulls and acks that can get no further reply. Call it when no command is left. Returns
    /// whether there were any.
    pub(crate) fn review(&mut self, groups: &mut Groups, jetstream: &mut Accounts) -> bool {
        self.callee.exchanges.review(groups, jetstream, &mut self.post)
    }

    /// Takes the results of tasks from the front of the outbox, until a command for the driver is there.
    pub(crate) fn intercept(&mut self, groups: &mut Groups) {
        // The driver of a node without NATS clients gets no command for them.
        let has_only_relay = groups.out.clients.is_only_for_relay;
        let is_unheard =
            |command: &Command| has_only_relay && matches!(command, Command::Client(_));
        while let Some(command) =
            groups.out.commands.pop_front_if(|next| self.awaits(next) || is_unheard(next))
        {
            if let Some(other) = self.take_result(groups, command).filter(|rest| !is_unheard(rest))
            {
                return groups.out.commands.push_front(other);
            }
        }
    }

    /// Whether a command results from a task.
    fn awaits(&self, command: &Command) -> bool {
        match command {
            Command::Outcome { id, .. } => self.caller.awaits(*id) || self.callee.awaits(*id),
            Command::Client(command) => self.callee.exchanges.awaits(command),
            _ => false,
        }
    }

    /// Takes or replaces a command that it [awaits](Self::awaits).
    fn take_result(&mut self, groups: &mut Groups, command: Command) -> Option<Command> {
        let Self { post, caller, callee } = self;
        match command {
            Command::Outcome { id, outcome, .. } if caller.awaits(id) => {
                caller.meta_was_read(groups, post, outcome.is_ok());
                None
            }
            Command::Outcome { id, outcome, .. } => callee.decided(groups, post, id, outcome),
            Command::Client(command) => callee.exchanges.intercept(command).map(Command::Client),
            other => Some(other),
        }
    }

    /// Whether [`run`](Self::run) has work.
    pub(crate) fn is_due(&self) -> bool {
        !self.post.inbox.is_empty() || self.caller.must_read_meta()
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.caller.deadline().into_iter().chain(self.callee.deadline()).min()
    }

    pub(crate) fn deadline_reached(&mut self, groups: &mut Groups) {
        self.caller.deadline_reached(groups, &mut self.post);
        self.callee.deadline_reached(groups, &mut self.post);
    }
}

/// Returns a test for whether another server's message concerns the relay of a shard.
pub(crate) fn concerns(payload: &[u8]) -> impl Fn(&Relay, &Groups) -> bool + use<> {
    let message = postcard::from_bytes::<(PeerId, Message)>(payload).map(|(_, message)| message);
    move |Relay { caller, callee, .. }, groups| match &message {
        Ok(Message::Find(name, _)) => {
            groups.names.get(name).is_some_and(|id| Some(*id) != groups.meta)
        }
        Ok(Message::Leads { search, .. }) => caller.searches.contains_key(search),
        Ok(Message::Perform(order)) => order.run == callee.run,
        Ok(Message::Result((run, _), _)) => *run == caller.run,
        Ok(Message::Cancel(_)) => true,
        Err(_) => false,
    }
}

/// Submits a request whose outcome the relay intercepts.
fn submit(
    groups: &mut Groups,
    jetstream: &mut Accounts,
    group: GroupId,
    request: Request,
) -> RequestId {
    let id = groups.out.submitted.unused_id();
    groups.out.submitted.insert(id, group, &request);
    jetstream.request(groups, id, group, request);
    id
}

fn bad_request(why: impl Into<String>) -> ApiError {
    ApiError { description: why.into().into(), ..ApiError::BAD_REQUEST }
}
