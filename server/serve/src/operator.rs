//! Operator mode: the accounts and users are those of signed JWTs. `jetwake-auth` decides about them.
//!
//! Invariant: a change reaches the logins and the router together, under the router's lock.

mod backlog;
mod books;
mod directory;
mod login;
mod pack;
mod resolver;
mod responses;
mod roster;
mod rounds;
mod unsaved;
mod writer;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jetwake::Time;
use jetwake_auth::internals::{KeyKind, PublicKey, Registry};
use tokio::sync::watch;
use tokio::time::Instant;

pub(crate) use self::books::Books;
pub(crate) use self::login::log_in;
pub(crate) use self::roster::Roster;
use self::rounds::Rounds;
use self::unsaved::{Faults, Unsaved};
use self::writer::Writer;
use crate::LOG;
use crate::config::Config;
use crate::config::operator::{OperatorMode, RESOLVER};
use crate::error::ServeError;
use crate::shared::{Shared, State, wall_clock};

/// The longest time between two readings of the wall clock. It limits the effect of a step.
const MAX_SLEEP: Duration = Duration::from_secs(10);
/// Maximum time for which a push or a login waits for the node. `nsc` waits a second for its responses.
const MAX_NODE_DELAY: Duration = Duration::from_millis(700);
/// The time between two attempts to store the changes that the resolver's directory lacks.
const STORE_AGAIN: Duration = Duration::from_secs(1);
/// The time before an operator's expiry from which the log warns of it.
const EXPIRY_NOTICE: Duration = Duration::from_hours(30 * 24);
/// The time after which the write of one account counts as failed.
const MAX_WRITE: Duration = Duration::from_secs(5);

/// Waits until the node has taken the published accounts, so that their JetStream responds.
async fn await_node(shared: &Shared) {
    let is_behind = |state: &mut State| !state.settings.is_empty() || state.router.awaits_node();
    let deadline = Instant::now() + MAX_NODE_DELAY;
    while shared.with(is_behind) && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Keeps the router's stamps near the wall time.
async fn tell_time(shared: &Shared) {
    loop {
        shared.route(|router| router.set_wall_time(shared.now(), wall_clock()));
        tokio::time::sleep(MAX_SLEEP).await;
    }
}

fn warn_of_expiry(registry: &Registry) {
    for warning in registry.operators_expiring(wall_clock(), EXPIRY_NOTICE) {
        tracing::warn!(target: LOG, "{warning}");
    }
}

/// The accounts as logins see them.
pub(crate) struct Standing {
    pub(crate) registry: Arc<Registry>,
    mode: OperatorMode,
    /// The next time at which an account or an activation begins or ends.
    next_change: Option<Time>,
}

impl Standing {
    /// Whether an account is valid, and has the same JWT and the same operators as earlier.
    fn keeps(&self, earlier: &Self, now: Time, account: &str) -> bool {
        let key = PublicKey::parse(KeyKind::Account, account);
        let claims =
            key.and_then(|key| self.registry.account(key).zip(earlier.registry.account(key)));
        self.mode.trust == earlier.mode.trust
            && claims
                .is_some_and(|(new, old)| Arc::ptr_eq(new, old) && self.registry.is_valid(now, new))
    }
}

/// The accounts of a server in operator mode.
pub(crate) struct Authority {
    standing: watch::Sender<Arc<Standing>>,
    /// Its holder may read the directory, so the threads for connections never take it.
    office: Mutex<Office>,
    writer: tokio::sync::Mutex<Writer>,
    /// The reason why a restart would undo a change, if it would.
    storage_fault: watch::Sender<Option<String>>,
    pub(crate) rounds: Rounds,
    is_clustered: bool,
}

/// What one change at a time works with.
pub(crate) struct Office {
    pub(crate) books: Books,
    pub(crate) roster: Roster,
}

impl Authority {
    /// Reads and completes the resolver's directory, if the configuration has an operator.
    pub(crate) fn open(config: &Config) -> Result<Option<Arc<Self>>, ServeError> {
        let Some(mode) = &config.operator else { return Ok(None) };
        config.check_operators(None)?;
        let books = Books::open(mode)?;
        books.warn_of_streams_without_account(config.accounts.keys());
        let standing = Standing {
            registry: Arc::clone(&books.registry),
            mode: mode.clone(),
            next_change: None,
        };
        Ok(Some(Arc::new(Self {
            standing: watch::Sender::new(Arc::new(standing)),
            office: Mutex::new(Office { books, roster: Roster::default() }),
            writer: tokio::sync::Mutex::default(),
            storage_fault: watch::Sender::new(None),
            rounds: Rounds::default(),
            is_clustered: config.is_clustered(),
        })))
    }

    pub(crate) fn standing(&self) -> Arc<Standing> {
        Arc::clone(&self.standing.borrow())
    }

    pub(crate) fn office(&self) -> MutexGuard<'_, Office> {
        self.office.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The reason why the health check fails: no operator is valid, or the directory lacks a change.
    pub(crate) fn health_problem(&self) -> Option<String> {
        let standing = self.standing();
        let faults = Vec::from_iter(standing.registry.operator_faults(wall_clock()));
        match faults.first() {
            Some(fault) if faults.len() == standing.mode.trust.operators.len() => {
                Some(format!("{fault}, and reload"))
            }
            _ => self.storage_fault.borrow().as_ref().map(|fault| format!("{RESOLVER}: {fault}")),
        }
    }

    /// Tells the health check whether the directory lacks a change. The caller holds the office.
    fn report_storage(&self, books: &Books) {
        self.storage_fault.send_replace(books.storage_fault());
    }

    /// Gives the present books to the logins, the router and the node.
    pub(crate) fn publish(&self, shared: &Shared, Office { books, roster }: &mut Office) {
        let now = wall_clock();
        let standing = Standing {
            registry: Arc::clone(&books.registry),
            mode: books.mode.clone(),
            next_change: books.registry.next_change(now),
        };
        let (update, earlier) = (roster.prepare(shared, now, books), self.standing());
        // The old accounts are freed after the router's lock.
        let _replaced = shared.with(|state| {
            update.apply(state, |account| standing.keeps(&earlier, now, account));
            self.standing.send_replace(Arc::new(standing))
        });
        self.report_storage(books);
    }

    /// Answers the resolver's requests, and follows the clock.
    pub(crate) async fn run(self: Arc<Self>, shared: Arc<Shared>) {
        tokio::join!(
            resolver::run(&shared, &self),
            self.follow_changes(&shared),
            self.keep_storing(),
            self.repeat_warnings(),
            tell_time(&shared)
        );
    }

    async fn repeat_warnings(&self) {
        loop {
            tokio::time::sleep(Duration::from_hours(24)).await;
            warn_of_expiry(&self.standing().registry);
        }
    }

    /// Works with the books on another thread. Returns `None` if the server stops.
    async fn with_books<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut Books) -> T + Send + 'static,
    ) -> Option<T> {
        let this = Arc::clone(self);
        let work = move || {
            let books = &mut this.office().books;
            let result = work(books);
            this.report_storage(books);
            result
        };
        tokio::task::spawn_blocking(work).await.ok()
    }

    /// Writes the selected accounts. Returns all accounts whose change the directory has failed to take.
    async fn store(self: &Arc<Self>, select: fn(&Unsaved) -> Vec<PublicKey>) -> Option<Faults> {
        let mut writer = self.writer.lock().await;
        for key in self.with_books(move |books| select(&books.unsaved)).await? {
            let this = Arc::clone(self);
            if writer.run(MAX_WRITE, move || this.write(key)).await.is_err() {
                self.with_books(Books::note_stall).await?;
                break;
            }
        }
        self.with_books(|books| books.unsaved.faults().clone()).await
    }

    /// Does not hold the office meanwhile, so that rights end while the disk hangs.
    fn write(&self, key: PublicKey) {
        let Some(write) = self.office().books.plan_write(key) else { return };
        let result = write.run();
        self.office().books.unsaved.note_result(&write, result);
    }

    /// Stores the changes of a reload, and those whose write has failed.
    async fn keep_storing(self: &Arc<Self>) {
        let (mut standings, mut faults) =
            (self.standing.subscribe(), self.storage_fault.subscribe());
        loop {
            let is_due_again = async {
                faults.wait_for(Option::is_some).await.map(drop).ok();
                tokio::time::sleep(STORE_AGAIN).await;
            };
            tokio::select! {
                _ = standings.changed() => {}
                () = is_due_again => {}
            }
            self.store(Unsaved::keys).await;
        }
    }

    /// Publishes the books again when an account or an activation begins or ends, and after an import.
    async fn follow_changes(self: &Arc<Self>, shared: &Arc<Shared>) {
        let (mut standings, mut importing) =
            (self.standing.subscribe(), shared.importing.subscribe());
        loop {
            let due = standings.borrow_and_update().next_change;
            let wait = async {
                let Some(due) = due else { return std::future::pending().await };
                while let Some(rest) = Some(due.since(wall_clock())).filter(|rest| !rest.is_zero())
                {
                    tokio::time::sleep(rest.min(MAX_SLEEP)).await;
                }
            };
            tokio::select! {
                _ = standings.changed() => continue,
                _ = importing.changed() => {}
                () = wait => {}
            }
            let (this, shared) = (Arc::clone(self), Arc::clone(shared));
            if tokio::task::spawn_blocking(move || this.publish(&shared, &mut this.office()))
                .await
                .is_err()
            {
                return;
            }
        }
    }
}
