//! Passes a driver's events to the serving side of a catchup.

use alloc::string::ToString;

use super::{Config, Snapshot, host_of, next_command};
use crate::command::Command;
use crate::config::ConfigError;
use crate::event::Event;
use crate::ids::{Index, PeerId};
use crate::internal::context::Host;
use crate::stream::catchup::leader::{Reach, Server};
use crate::subject::{Kind, Subject};
use crate::time::Time;
use crate::wire::CatchupState;

/// Serves a store's messages to several followers at once. See [the contract](super).
///
/// A request for a later snapshot waits for [`advance`](Self::advance). An invalid one is dropped.
#[derive(Debug)]
pub struct Leader {
    host: Host,
    me: PeerId,
    sync: Subject,
    server: Server,
    current: Snapshot,
}

impl Leader {
    /// Creates a leader whose store has the messages of `current`.
    ///
    /// # Errors
    /// [`ConfigError`] names a limit or timer that is zero.
    pub fn new(config: Config, current: Snapshot) -> Result<Self, ConfigError> {
        let mut host = host_of(&config)?;
        let Config { me, sync, group, .. } = config;
        host.out.subscribe(group, sync.clone());
        Ok(Self { host, me, sync, server: Server::new(group), current })
    }

    /// Records that messages were added or removed, under a higher index.
    /// Call it before a read's result shows that.
    pub fn advance(&mut self, now: Time, current: Snapshot) {
        self.current = current;
        self.server.applied(&mut self.host.context(now), reach(&self.current));
        self.settle(now);
    }

    /// Handles a sync request, an ack, the result of a read, or the deadline.
    pub fn handle(&mut self, now: Time, event: Event) {
        let (me, sync) = (self.me, self.sync.clone());
        let (server, context) = (&mut self.server, &mut self.host.context(now));
        match event {
            Event::Received { from, subject, reply: Some(inbox), payload } if subject == sync => {
                let request = server.decode(context, from, &subject, &payload);
                if let Some(request) = request.filter(|it| it.of.is_none_or(|of| of == me)) {
                    server.start(context, from, &request, inbox, reach(&self.current));
                }
            }
            Event::Received { subject, payload, .. } => {
                if let Some(Kind::SyncAck { token, bytes: Some(bytes) }) = Kind::borrowed(&subject)
                {
                    server.handle_ack(context, token, bytes, &payload);
                }
            }
            Event::Read { load, messages, next } => {
                server.handle_read(context, load, &messages, next)
            }
            Event::LoadFailed { load, failure } => {
                server.handle_read_failed(context, load, &failure.to_string());
            }
            Event::MessagesLost { load, lost } => {
                server.handle_read_failed(context, load, &lost.damage.to_string());
            }
            Event::DeadlineReached => server.handle_deadline(context),
            _ => {}
        }
        self.settle(now);
    }

    /// Returns the next command.
    pub fn poll(&mut self) -> Option<Command> {
        next_command(&mut self.host)
    }

    /// The earliest timeout of a follower, or `None` if none is being served.
    pub fn deadline(&self) -> Option<Time> {
        self.server.deadline()
    }

    /// The bytes that are being read or await an ack, for all followers.
    pub const fn bytes_in_flight(&self) -> u64 {
        self.host.budget.total()
    }

    /// Ends the catchups that have sent everything, and resumes those that waited for the budget.
    fn settle(&mut self, now: Time) {
        let (context, Snapshot { index, state, .. }) = (&mut self.host.context(now), &self.current);
        let end = |served| CatchupState { applied: *index, served, state: state.clone() };
        loop {
            while let Some(served) = self.server.next_ending() {
                self.server.finish(context, served.map(|served| end(served).to_bytes()));
            }
            let Some((_, token)) = context.budget.woken() else { return };
            self.server.budget_available(context, token);
        }
    }
}

/// Without a log, any later record may still be applied.
const fn reach(current: &Snapshot) -> Reach {
    Reach { log: Index::MAX, applied: current.index, last: current.state.last }
}
