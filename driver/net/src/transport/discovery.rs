//! Runs a [`Formation`]: makes its calls, stores its roster, and gives the transport its peers.

mod call;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use jetwake::internals::formation::{Formation, Roster, Route, TICK};
use jetwake::time::Time;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_rustls::rustls::crypto::SupportedKxGroup;

pub(super) use self::call::{CALLER, respond};
use super::security::Proof;
use super::{Inbound, Reloader, Shared, Transport};
use crate::LOG;
use crate::text::printable;

/// The subject of the first message on a peer's connection, which has the identity of its cluster.
pub(super) const IDENTITY: &[u8] = b"$JW.CLUSTER";

/// Checks a `USER:PASSWORD`. It may block.
pub type CheckLogin = Arc<dyn Fn(&str) -> bool + Send + Sync>;
/// Checks that a certificate, in DER, names the user of the routes.
pub type CheckCertificate = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;
/// Writes a roster durably. It may block.
pub type StoreRoster = Arc<dyn Fn(&Roster) -> Result<(), String> + Send + Sync>;

/// The settings with which a server finds and admits the others.
#[derive(Clone, Default)]
pub struct Routing {
    /// The addresses that the server dials first.
    pub routes: Vec<Route>,
    /// The `HOST` or `HOST:PORT` that the server announces, if not the one that it listens on.
    pub advertise: Option<String>,
    /// The `USER:PASSWORD` for outgoing connections.
    pub login: Option<String>,
    /// The check of incoming connections, if they need a login.
    pub check_login: Option<CheckLogin>,
    /// The check that replaces that one, if certificates name the user.
    pub check_certificate: Option<CheckCertificate>,
    /// A digest of what those checks expect. A reload that changes it ends the open connections.
    pub login_digest: Option<Vec<u8>>,
    /// Whether a certificate that names hosts may lack that of its route.
    pub accepts_any_host: bool,
    /// Whether certificates name hosts instead of servers, unless `jetwake certify` made them.
    pub certifies_hosts: bool,
    /// The groups for the key exchange of TLS, unless all are allowed.
    pub curves: Option<Vec<&'static dyn SupportedKxGroup>>,
    /// See [`Formation::allow_return`].
    pub returns_after_removal: bool,
}

/// Leaves out the password.
impl std::fmt::Debug for Routing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Routing").field(&self.routes).finish()
    }
}

/// The argument of [`Transport::start_with`].
pub struct Start {
    /// The state of the search for the cluster.
    pub formation: Formation,
    /// The routes, and their logins.
    pub routing: Routing,
    /// Makes a changed roster durable.
    pub store: StoreRoster,
}

#[derive(Debug)]
pub(super) enum Job {
    Call(String),
    Store(Box<Roster>),
}

#[derive(Debug)]
pub(super) struct Discovery {
    formation: Mutex<Formation>,
    pub(super) routing: watch::Sender<Routing>,
    pub(super) identity: watch::Sender<Option<u64>>,
    /// The formation has one job at a time for each address, and one for the disk.
    jobs: mpsc::UnboundedSender<Job>,
    started: Instant,
    listens: std::net::SocketAddr,
}

/// The half of a [`Discovery`] that performs its jobs.
pub(super) struct Worker {
    jobs: mpsc::UnboundedReceiver<Job>,
    store: StoreRoster,
}

impl Discovery {
    pub(super) fn new(start: Start, listens: std::net::SocketAddr) -> (Self, Worker) {
        let (Start { mut formation, routing, store }, (jobs, queue)) =
            (start, mpsc::unbounded_channel());
        formation.set_routes(routing.routes.clone());
        if routing.returns_after_removal {
            formation.allow_return();
        }
        let (identity, routing) =
            (watch::Sender::new(formation.identity()), watch::Sender::new(routing));
        let (formation, started) = (Mutex::new(formation), Instant::now());
        (
            Self { formation, routing, identity, jobs, started, listens },
            Worker { jobs: queue, store },
        )
    }

    fn lock(&self) -> MutexGuard<'_, Formation> {
        self.formation.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shared {
    /// Gives the formation an input, if there is one, and performs its next step.
    pub(super) fn form<T>(&self, input: impl FnOnce(&mut Formation, Time) -> T) -> Option<T> {
        let discovery = self.discovery.as_ref()?;
        let (mut formation, now) = (discovery.lock(), Time::ZERO + discovery.started.elapsed());
        let result = input(&mut formation, now);
        let (step, identity) = (formation.step(now), formation.identity());
        if discovery.identity.send_if_modified(|own| std::mem::replace(own, identity) != identity) {
            // The open connections have not announced this identity.
            self.set_links(step.peers, false);
        } else if step.peers != self.peer_addresses() {
            self.set_links(step.peers, true);
        }
        self.set_names(step.servers);
        for warning in step.warnings {
            tracing::warn!(target: LOG, "{}", printable(&warning));
        }
        for job in
            step.calls.into_iter().map(Job::Call).chain(step.store.map(Box::new).map(Job::Store))
        {
            // Sending fails only after the transport has ended.
            let _ = discovery.jobs.send(job);
        }
        Some(result)
    }

    pub(super) fn peer_addresses(&self) -> BTreeMap<String, String> {
        self.peers.borrow().values().map(|peer| (peer.name.clone(), peer.address.clone())).collect()
    }

    pub(super) fn routing(&self) -> Routing {
        self.discovery.as_ref().map(|it| it.routing.borrow().clone()).unwrap_or_default()
    }

    pub(super) fn identity(&self) -> Option<u64> {
        *self.discovery.as_ref()?.identity.borrow()
    }

    /// Checks the login of an incoming connection.
    pub(super) async fn check_login(
        &self,
        login: Option<String>,
        proof: Option<&Proof>,
    ) -> Result<(), String> {
        if let Some(check) = self.routing().check_certificate {
            let why = "the certificate does not name the user of cluster.authorization, as verify_and_map requires";
            return proof
                .is_some_and(|it| check(&it.certificate))
                .then_some(())
                .ok_or_else(|| why.into());
        }
        let Some(check) = self.routing().check_login else { return Ok(()) };
        let login = login.ok_or(
            "expected the user and password of cluster.authorization: a server gives them in its \
             routes, and a tool in JETWAKE_ROUTE_LOGIN",
        )?;
        let is_valid = tokio::task::spawn_blocking(move || check(&login)).await.unwrap_or(false);
        is_valid
            .then_some(())
            .ok_or_else(|| "wrong user or password for cluster.authorization".into())
    }
}

impl Worker {
    pub(super) async fn run(mut self, shared: Arc<Shared>) {
        let mut tasks = JoinSet::new();
        loop {
            tokio::select! {
                Some(job) = self.jobs.recv() => {
                    tasks.spawn(perform(job, Arc::clone(&shared), Arc::clone(&self.store)));
                    continue;
                }
                Some(_) = tasks.join_next() => {}
                () = tokio::time::sleep(TICK) => {}
            }
            if shared.form(|formation, _| formation.is_opening()) == Some(true) {
                // The node has no timer yet. If its queue is full, it is about to run anyway.
                let _ =
                    shared.inbound.try_send(Inbound::Messages { from: None, messages: Vec::new() });
            }
        }
    }
}

async fn perform(job: Job, shared: Arc<Shared>, store: StoreRoster) {
    match job {
        Job::Call(address) => {
            let result = call::call(&shared, &address).await;
            shared.form(|formation, now| formation.called(now, &address, result));
        }
        Job::Store(roster) => {
            // The first roster lets the meta group open, which may then serve within milliseconds.
            if shared.form(|formation, _| formation.is_opening()) == Some(true) {
                shared.await_routes().await;
            }
            let result =
                tokio::task::spawn_blocking(move || store(&roster).map(|()| *roster)).await;
            let result = result.unwrap_or_else(|why| Err(why.to_string()));
            shared.form(|formation, now| formation.stored(now, result));
        }
    }
}

impl Transport {
    /// Gives the formation an input, if the transport has one.
    pub fn form<T>(&self, input: impl FnOnce(&mut Formation, Time) -> T) -> Option<T> {
        self.shared.form(input)
    }
}

impl Reloader {
    /// Replaces the routes and logins.
    pub fn set_routing(&self, routing: Routing) {
        let Some(shared) = self.0.upgrade() else { return };
        if let Some(discovery) = &shared.discovery {
            let routes = routing.routes.clone();
            discovery.routing.send_replace(routing);
            shared.form(|formation, _| formation.set_routes(routes));
        }
    }
}

/// An address of this machine for clients, if a server listens on all of them.
pub fn own_address() -> Option<std::net::IpAddr> {
    let all = if_addrs::get_if_addrs().ok()?.into_iter().filter(|it| !it.is_link_local());
    all.map(|it| it.ip()).min_by_key(|ip| (ip.is_loopback(), ip.is_ipv6()))
}
