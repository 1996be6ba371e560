//! The router, as the connections' tasks and the node's event loop share it.
//!
//! Every use goes through [`Shared::with`], which afterwards wakes whatever the router has work for.

use std::sync::{Arc, Mutex, PoisonError};
use std::task::Waker;
use std::time::Duration;

use jetwake::Time;
use jetwake::event::ClientEvent;
use jetwake_router::{ConnectionId, Router};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep_until};

use crate::callout::Services;
use crate::guests::Guests;
use crate::link::Waiting;
use crate::login::Gate;
use crate::monitoring::requests::Reload;
use crate::operator::Authority;
use crate::refusals::Refusals;
use crate::secrets::Verified;

pub(crate) fn wall_clock() -> Time {
    Time::ZERO + std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// The wall time at the start, plus the monotonic time since.
#[derive(Clone, Copy)]
struct Clock {
    started: Time,
    origin: Instant,
}

impl Clock {
    fn now(self) -> Time {
        self.started + self.origin.elapsed()
    }
}

type Answer = dyn Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync;

pub(crate) struct State {
    pub(crate) router: Router,
    /// The task of each connection, by ID.
    tasks: Vec<Option<Waker>>,
    pub(crate) node: Option<Waiting>,
    /// The changes of settings that the node has yet to take.
    pub(crate) settings: Vec<ClientEvent>,
    /// The time for which the timer task is set.
    armed: Option<Time>,
    clock: Clock,
}

impl State {
    pub(crate) fn register(&mut self, ConnectionId(id): ConnectionId, waker: &Waker) {
        if self.tasks.len() <= id {
            self.tasks.resize(id + 1, None);
        }
        self.tasks[id].get_or_insert_with(|| waker.clone()).clone_from(waker);
    }

    /// Frees a connection's ID, and its task's memory.
    pub(crate) fn remove(&mut self, id: ConnectionId) -> Option<jetwake_router::Connection> {
        self.tasks.get_mut(id.0).map(Option::take);
        self.router.at(self.clock.now()).remove(id)
    }
}

pub(crate) struct Shared {
    state: Mutex<State>,
    /// The settings that a reload replaces.
    pub(crate) gate: watch::Sender<Arc<Gate>>,
    /// Signals that the router has monitoring requests.
    pub(crate) requested: Notify,
    /// Signals that the last client has left.
    pub(crate) emptied: Notify,
    pub(crate) verified: Verified,
    pub(crate) callouts: Option<Services>,
    /// The accounts, in operator mode.
    pub(crate) authority: Option<Arc<Authority>>,
    pub(crate) guests: Guests,
    denials: Refusals,
    pub(crate) failed_logins: Refusals,
    pub(crate) disconnections: Refusals,
    pub(crate) refused_claims: Refusals,
    rearm: Notify,
    clock: Clock,
    /// The way to the program, if it reloads for operators.
    pub(crate) reloads: Mutex<Option<mpsc::Sender<Reload>>>,
    /// Whether clients must wait, because nats-server's store is being imported.
    pub(crate) importing: watch::Sender<bool>,
    /// Answers the other servers' requests about that import.
    pub(crate) import: watch::Sender<Option<Arc<Answer>>>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").finish_non_exhaustive()
    }
}

impl Shared {
    pub(crate) fn new(
        router: Router,
        gate: Gate,
        callouts: Option<Services>,
        authority: Option<Arc<Authority>>,
    ) -> Self {
        let clock = Clock { started: wall_clock(), origin: Instant::now() };
        Self {
            verified: Verified::default(),
            callouts,
            authority,
            guests: Guests::new(),
            denials: Refusals::default(),
            failed_logins: Refusals::default(),
            disconnections: Refusals::default(),
            refused_claims: Refusals::default(),
            state: Mutex::new(State {
                router,
                settings: Vec::new(),
                tasks: Vec::new(),
                node: None,
                armed: None,
                clock,
            }),
            gate: watch::Sender::new(Arc::new(gate)),
            requested: Notify::new(),
            emptied: Notify::new(),
            rearm: Notify::new(),
            clock,
            reloads: Mutex::default(),
            importing: watch::Sender::new(false),
            import: watch::Sender::new(None),
        }
    }

    pub(crate) fn now(&self) -> Time {
        self.clock.now()
    }

    /// Uses the router at the current time.
    pub(crate) fn route<T>(&self, act: impl FnOnce(&mut Router) -> T) -> T {
        self.with(|state| act(state.router.at(self.now())))
    }

    pub(crate) fn gate(&self) -> Arc<Gate> {
        Arc::clone(&self.gate.borrow())
    }

    pub(crate) fn with<T>(&self, act: impl FnOnce(&mut State) -> T) -> T {
        let mut guard = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let result = act(&mut guard);
        let State { router, tasks, node, settings, armed, .. } = &mut *guard;
        let mut woken = Vec::new();
        while let Some(ConnectionId(id)) = router.poll() {
            woken.extend(tasks.get(id).cloned().flatten());
        }
        let node = node.take_if(|waiting| waiting.is_over(router) || !settings.is_empty());
        let (denials, notices) = (router.take_denials(), router.take_notices());
        if let Some(due) = router.deadline().filter(|due| armed.is_none_or(|armed| *due < armed)) {
            *armed = Some(due);
            self.rearm.notify_one();
        }
        if router.has_requests() {
            self.requested.notify_one();
        }
        // A task on another thread would otherwise wake only to wait for the lock.
        drop(guard);
        node.map(|waiting| waiting.waker).into_iter().chain(woken).for_each(Waker::wake);
        denials.into_iter().for_each(|text| self.denials.log(text));
        for notice in notices {
            self.authority.iter().for_each(|authority| authority.rounds.note_route());
            tracing::info!(target: crate::LOG, "{notice}");
        }
        result
    }

    /// Runs the router's timers.
    pub(crate) async fn keep_time(&self) {
        loop {
            let due = self.with(|state| {
                state.router.expire(self.now());
                state.armed = state.router.deadline();
                state.armed
            });
            let wait = due.map_or(Duration::MAX, |due| due.since(self.now()));
            tokio::select! {
                () = sleep_until(Instant::now() + wait.min(Duration::from_hours(1))) => {}
                () = self.rearm.notified() => {}
            }
        }
    }
}
