//! The end of the router that the node's event loop uses.

use std::collections::BTreeMap;
use std::mem::{replace, take};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use jetwake::command::ClientCommand;
use jetwake::event::ClientEvent;
use jetwake::options::ClientOptions;
use jetwake_net::internals::LocalClients;
use jetwake_router::Router;
use jetwake_tokio::internals::MemoryBudget;
use tokio::time::{Instant, Sleep, sleep};

use crate::shared::Shared;

/// An account's backlog at which the node takes no more of its events, so that publishers stall.
const MAX_BACKLOG: u64 = 16 << 20;
/// The multiple of that backlog from which the node refuses requests.
const REFUSAL_FACTOR: u64 = 4;
/// The multiple of that backlog up to which the node still takes gets.
const GETS_FACTOR: u64 = 2;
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
    /// The number of accounts, from 0 on, that have had `ClientEvent::Connected`.
    connected: u32,
    pauses: Pauses,
    /// Whether this turn has had the events of the global account, and those of the others.
    has_taken: [bool; 2],
    commands: Vec<ClientCommand>,
}

/// The accounts with a large backlog, each with the end of its pause.
#[derive(Debug)]
struct Pauses {
    max_backlog: u64,
    ends: BTreeMap<u32, Pin<Box<Sleep>>>,
}

/// Whether an account's next event is one that the node takes during a pause.
fn passes(router: &Router, number: u32, takes_gets: bool) -> bool {
    router.has_node_alert(number) || takes_gets && router.has_node_get(number)
}

impl Pauses {
    /// Takes an account's events of this turn: those that fill its backlog, or all once a pause has ended.
    fn take(
        &mut self,
        router: &mut Router,
        number: u32,
        backlog: u64,
    ) -> impl Iterator<Item = ClientEvent> {
        let is_paused = backlog >= self.max_backlog
            && Instant::now()
                < self.ends.entry(number).or_insert_with(|| Box::pin(sleep(MAX_PAUSE))).deadline();
        if backlog < self.max_backlog {
            self.ends.remove(&number);
        }
        let mut room = match self.max_backlog.saturating_sub(backlog) {
            0 if !is_paused => u64::MAX,
            room => room,
        };
        let takes_gets = backlog < self.max_backlog * GETS_FACTOR;
        let next = move || {
            let event = (room > 0 || passes(router, number, takes_gets))
                .then(|| router.node_event(number))??;
            if let ClientEvent::Message(message) = &event {
                room = room.saturating_sub((message.header.len() + message.payload.len()) as u64);
            }
            Some(event)
        };
        std::iter::from_fn(next).take(MAX_EVENTS)
    }
}

/// The node's event loop while it waits.
pub(crate) struct Waiting {
    pub(crate) waker: Waker,
    /// The accounts whose messages it does not take now, each with whether it takes their gets.
    paused: BTreeMap<u32, bool>,
}

impl Waiting {
    /// Whether the router has an event that the node would take.
    pub(crate) fn is_over(&self, router: &Router) -> bool {
        router
            .busy_accounts()
            .any(|it| self.paused.get(&it).is_none_or(|takes_gets| passes(router, it, *takes_gets)))
    }
}

impl Link {
    pub(crate) fn new(shared: Arc<Shared>, cluster: &str, budget: Option<MemoryBudget>) -> Self {
        let mut options = ClientOptions::default();
        options.cluster = cluster.into();
        let names = shared.with(|state| state.router.identity().accounts.clone());
        let max_backlog =
            MemoryBudget::fit_queue(budget, MAX_BACKLOG * REFUSAL_FACTOR) / REFUSAL_FACTOR;
        let pauses = Pauses { max_backlog, ends: BTreeMap::new() };
        let (connected, has_taken, commands) = Default::default();
        Self { shared, options, names, connected, pauses, has_taken, commands }
    }
}

fn of_account(number: u32, event: ClientEvent) -> ClientEvent {
    if number == 0 { event } else { ClientEvent::OfAccount(number, event.into()) }
}

impl LocalClients for Link {
    fn options(&self) -> ClientOptions {
        self.options.clone()
    }

    fn accounts(&self) -> &[String] {
        &self.names
    }

    fn poll_ready(&mut self, context: &mut Context<'_>, backlogs: &[u64]) -> Poll<()> {
        let Pauses { max_backlog, ends: pauses } = &mut self.pauses;
        pauses.retain(|number, _| backlogs.get(*number as usize) >= Some(max_backlog));
        let paused = pauses.iter_mut().filter_map(|(number, end)| {
            let takes_gets = backlogs[*number as usize] < *max_backlog * GETS_FACTOR;
            end.as_mut().poll(context).is_pending().then_some((*number, takes_gets))
        });
        let waiting = Waiting { paused: paused.collect(), waker: context.waker().clone() };
        self.shared.with(|state| {
            state.router.note_backlog(backlogs.iter().sum());
            if waiting.is_over(&state.router) || !state.settings.is_empty() {
                return Poll::Ready(());
            }
            state.node = Some(waiting);
            Poll::Pending
        })
    }

    fn take(&mut self, backlog: u64) -> Option<Vec<ClientEvent>> {
        if replace(&mut self.has_taken[0], true) {
            return None;
        }
        self.shared.with(|state| {
            state.node = None;
            let mut events = take(&mut state.settings);
            if !events.is_empty() {
                self.names.clone_from(&state.router.identity().accounts);
                let count = self.names.len() as u32 + 1;
                let connected = |number| {
                    of_account(number, ClientEvent::Connected { max_payload: MAX_NODE_PAYLOAD })
                };
                events.extend((replace(&mut self.connected, count)..count).map(connected));
            }
            events.extend(self.pauses.take(&mut state.router, 0, backlog));
            Some(events).filter(|events| !events.is_empty())
        })
    }

    fn take_further(&mut self, backlog: &dyn Fn(u32) -> u64) -> Option<Vec<ClientEvent>> {
        if self.names.is_empty() || replace(&mut self.has_taken[1], true) {
            return None;
        }
        let mut events = Vec::new();
        self.shared.with(|state| {
            let busy = state.router.busy_accounts().filter(|it| (1..self.connected).contains(it));
            for number in busy.collect::<Vec<_>>() {
                let own = self.pauses.take(&mut state.router, number, backlog(number));
                events.extend(own.map(|event| of_account(number, event)));
            }
        });
        Some(events).filter(|events| !events.is_empty())
    }

    fn perform(&mut self, command: ClientCommand) {
        self.commands.push(command);
    }

    fn flush(&mut self) {
        self.has_taken = [false; 2];
        if !self.commands.is_empty() {
            let now = self.shared.now();
            self.shared
                .with(|state| self.commands.iter().for_each(|it| state.router.perform(now, it)));
            self.commands.clear();
        }
    }

    fn withdraw(&mut self) {
        self.shared.route(Router::withdraw_node);
    }

    fn has_events(&self) -> bool {
        self.shared.route(|router| router.busy_accounts().any(|it| it < self.connected))
    }
}

#[cfg(test)]
mod tests {
    use jetwake::Time;
    use jetwake_router::{Identity, Limits};

    use super::*;

    /// The node would refuse the messages beyond its own limit, although it can store them in turn.
    #[test]
    fn one_turn_takes_only_what_fills_the_backlog() {
        let mut router = Router::new(Identity::default(), Limits::default(), 1);
        let (subject, queue) = ("s".into(), Default::default());
        router.perform(Time::ZERO, &ClientCommand::Subscribe { subject, queue });
        let client = router.accept(Time::ZERO, None, String::new());
        let input = format!("PUB s 1000\r\n{}\r\n", "x".repeat(1000)).repeat(20);
        router.receive(Time::ZERO, client, input.as_bytes());
        let mut pauses = Pauses { max_backlog: 5000, ends: BTreeMap::new() };
        assert_eq!([0, 3000].map(|backlog| pauses.take(&mut router, 0, backlog).count()), [5, 2]);
    }

    #[tokio::test]
    async fn a_paused_account_takes_the_gets_of_other_connections() {
        let mut router = Router::new(Identity::default(), Limits::default(), 1);
        let (subject, queue) = (">".into(), Default::default());
        router.perform(Time::ZERO, &ClientCommand::Subscribe { subject, queue });
        for first in ["PUB s 0\r\n\r\n", "SUB r 1\r\n"] {
            let client = router.accept(Time::ZERO, None, String::new());
            let input = format!("{first}PUB $JS.API.DIRECT.GET.S.s r 0\r\n\r\n");
            router.receive(Time::ZERO, client, input.as_bytes());
        }
        let mut pauses = Pauses { max_backlog: 5000, ends: BTreeMap::new() };
        let taken = [10_000, 5000, 0].map(|backlog| pauses.take(&mut router, 0, backlog).count());
        assert_eq!(taken, [0, 1, 3]);
    }
}
