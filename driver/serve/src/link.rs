//! The end of the router that the node's event loop uses.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use jetwake::command::ClientCommand;
use jetwake::event::ClientEvent;
use jetwake::options::ClientOptions;
use jetwake_net::transport::LocalClients;
use tokio::time::{Instant, Sleep, sleep};

use crate::shared::Shared;

/// The node's backlog at which it takes no more events, so that publishers stall.
const MAX_BACKLOG: u64 = 16 << 20;
/// Maximum duration of such a pause. Then the node gets the messages and refuses what exceeds its
/// own limit, so that one stream without a quorum does not block the others.
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// Maximum events in one turn of the event loop, so that it stays short.
const MAX_EVENTS: usize = 1024;
/// The limit on the node's own messages. Clients accept any size, and responses to API requests
/// and gets are larger than the messages that they describe.
const MAX_NODE_PAYLOAD: u64 = 64 << 20;

#[derive(Debug)]
pub(crate) struct Link {
    shared: Arc<Shared>,
    options: ClientOptions,
    is_connected: bool,
    is_congested: bool,
    /// Whether this turn has had its events.
    has_taken: bool,
    commands: Vec<ClientCommand>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Link {
    pub(crate) fn new(shared: Arc<Shared>, cluster: &str) -> Self {
        let mut options = ClientOptions::default();
        options.cluster = cluster.into();
        Self {
            shared,
            options,
            is_connected: false,
            is_congested: false,
            has_taken: false,
            commands: Vec::new(),
            pause: None,
        }
    }

    /// The end of the pause that the backlog causes now, if any.
    fn pause(&mut self, backlog: u64) -> Option<&mut Pin<Box<Sleep>>> {
        if backlog < MAX_BACKLOG {
            self.pause = None;
            return None;
        }
        let pause = self.pause.get_or_insert_with(|| Box::pin(sleep(MAX_PAUSE)));
        Some(pause).filter(|pause| Instant::now() < pause.deadline())
    }
}

impl LocalClients for Link {
    fn options(&self) -> ClientOptions {
        self.options.clone()
    }

    fn poll_ready(&mut self, context: &mut Context<'_>, backlog: u64) -> Poll<()> {
        if let Some(pause) = self.pause(backlog) {
            ready!(pause.as_mut().poll(context));
        }
        self.shared.with(|state| {
            let router = &state.router;
            if !self.is_connected
                || router.has_node_events()
                || router.is_congested() != self.is_congested
            {
                return Poll::Ready(());
            }
            state.node = Some((context.waker().clone(), self.is_congested));
            Poll::Pending
        })
    }

    fn take(&mut self, backlog: u64) -> Option<Vec<ClientEvent>> {
        if !std::mem::replace(&mut self.is_connected, true) {
            return Some(vec![ClientEvent::Connected { max_payload: MAX_NODE_PAYLOAD }]);
        }
        if std::mem::replace(&mut self.has_taken, true) {
            return None;
        }
        let most = if self.pause(backlog).is_some() { 0 } else { MAX_EVENTS };
        let mut events = Vec::new();
        self.shared.with(|state| {
            state.node = None;
            if state.router.is_congested() != self.is_congested {
                self.is_congested ^= true;
                events.push(ClientEvent::Congested(self.is_congested));
            }
            events.extend(std::iter::from_fn(|| state.router.node_event()).take(most));
        });
        Some(events).filter(|events| !events.is_empty())
    }

    fn perform(&mut self, command: ClientCommand) {
        self.commands.push(command);
    }

    fn flush(&mut self) {
        self.has_taken = false;
        if !self.commands.is_empty() {
            let now = self.shared.now();
            self.shared
                .with(|state| self.commands.iter().for_each(|it| state.router.perform(now, it)));
            self.commands.clear();
        }
    }
}
