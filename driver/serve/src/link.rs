//! The end of the router that the node's event loop uses.

use std::mem::replace;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use jetwake::command::ClientCommand;
use jetwake::event::ClientEvent;
use jetwake::options::ClientOptions;
use jetwake_net::transport::LocalClients;
use jetwake_router::Router;
use tokio::time::{Instant, Sleep, sleep};

use crate::shared::Shared;

/// An account's backlog at which the node takes no more of its events, so that publishers stall.
const MAX_BACKLOG: u64 = 16 << 20;
/// Maximum duration of such a pause. Then the node gets the messages and refuses what exceeds its
/// own limit, so that one stream without a quorum does not block the others.
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// Maximum events of an account in one turn of the event loop, so that it stays short.
const MAX_EVENTS: usize = 1024;
/// The limit on the node's own messages. Clients accept any size, and responses to API requests
/// and gets are larger than the messages that they describe.
const MAX_NODE_PAYLOAD: u64 = 64 << 20;

#[derive(Debug)]
pub(crate) struct Link {
    shared: Arc<Shared>,
    options: ClientOptions,
    /// The names of the accounts from number 1 on.
    names: Vec<String>,
    /// The state of each account, by its number.
    accounts: Vec<Account>,
    commands: Vec<ClientCommand>,
}

/// The state of one account, as the node knows it.
#[derive(Debug, Default)]
struct Account {
    is_connected: bool,
    is_congested: bool,
    /// Whether this turn has had its events.
    has_taken: bool,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Account {
    /// The end of the pause that the backlog causes now, if any.
    fn pause(&mut self, backlog: u64) -> Option<&mut Pin<Box<Sleep>>> {
        if backlog < MAX_BACKLOG {
            self.pause = None;
            return None;
        }
        let pause = self.pause.get_or_insert_with(|| Box::pin(sleep(MAX_PAUSE)));
        Some(pause).filter(|pause| Instant::now() < pause.deadline())
    }

    /// Takes the events of this turn.
    fn take(&mut self, router: &mut Router, number: u32, backlog: u64) -> Vec<ClientEvent> {
        self.has_taken = true;
        if !replace(&mut self.is_connected, true) {
            return vec![ClientEvent::Connected { max_payload: MAX_NODE_PAYLOAD }];
        }
        let most = if self.pause(backlog).is_some() { 0 } else { MAX_EVENTS };
        let is_congested = router.is_congested();
        let change = (replace(&mut self.is_congested, is_congested) != is_congested)
            .then_some(ClientEvent::Congested(is_congested));
        change
            .into_iter()
            .chain(std::iter::from_fn(|| router.node_event(number)).take(most))
            .collect()
    }
}

/// The node's event loop while it waits.
pub(crate) struct Waiting {
    pub(crate) waker: Waker,
    is_congested: bool,
    /// The accounts whose events it does not take now, in ascending order.
    paused: Vec<u32>,
}

impl Waiting {
    /// Whether the router has an event that the node would take.
    pub(crate) fn is_over(&self, router: &Router) -> bool {
        let mut accounts = 0..=router.identity().accounts.len() as u32;
        accounts.any(|it| router.has_node_events(it) && self.paused.binary_search(&it).is_err())
            || router.is_congested() != self.is_congested
    }
}

impl Link {
    pub(crate) fn new(shared: Arc<Shared>, cluster: &str) -> Self {
        let mut options = ClientOptions::default();
        options.cluster = cluster.into();
        let names = shared.with(|state| state.router.identity().accounts.clone());
        let accounts = (0..=names.len()).map(|_| Account::default()).collect();
        Self { shared, options, names, accounts, commands: Vec::new() }
    }
}

impl LocalClients for Link {
    fn options(&self) -> ClientOptions {
        self.options.clone()
    }

    fn accounts(&self) -> &[String] {
        &self.names
    }

    fn poll_ready(&mut self, context: &mut Context<'_>, backlogs: &[u64]) -> Poll<()> {
        let (is_congested, mut paused) = (self.accounts[0].is_congested, Vec::new());
        for ((number, account), backlog) in (0..).zip(&mut self.accounts).zip(backlogs) {
            if !account.is_connected || account.is_congested != is_congested {
                return Poll::Ready(());
            }
            if account.pause(*backlog).is_some_and(|end| end.as_mut().poll(context).is_pending()) {
                paused.push(number);
            }
        }
        let waiting = Waiting { waker: context.waker().clone(), is_congested, paused };
        self.shared.with(|state| {
            if waiting.is_over(&state.router) {
                return Poll::Ready(());
            }
            state.node = Some(waiting);
            Poll::Pending
        })
    }

    fn take(&mut self, backlog: u64) -> Option<Vec<ClientEvent>> {
        let global = self.accounts.first_mut().filter(|it| !it.has_taken)?;
        let events = self.shared.with(|state| {
            state.node = None;
            global.take(&mut state.router, 0, backlog)
        });
        Some(events).filter(|events| !events.is_empty())
    }

    fn take_further(&mut self, backlog: &dyn Fn(u32) -> u64) -> Option<Vec<ClientEvent>> {
        self.accounts.get(1).filter(|it| !it.has_taken)?;
        let mut events = Vec::new();
        self.shared.with(|state| {
            for (number, account) in (0..).zip(&mut self.accounts).skip(1) {
                let own = account.take(&mut state.router, number, backlog(number));
                events.extend(own.into_iter().map(|it| ClientEvent::OfAccount(number, it.into())));
            }
        });
        Some(events).filter(|events| !events.is_empty())
    }

    fn perform(&mut self, command: ClientCommand) {
        self.commands.push(command);
    }

    fn flush(&mut self) {
        self.accounts.iter_mut().for_each(|account| account.has_taken = false);
        if !self.commands.is_empty() {
            let now = self.shared.now();
            self.shared
                .with(|state| self.commands.iter().for_each(|it| state.router.perform(now, it)));
            self.commands.clear();
        }
    }
}
