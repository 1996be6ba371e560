//! Changes the certificates and peers of a running transport.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use jetwake::ids::PeerId;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::body::{Hello, Role};
use super::connection::ConnectionError;
use super::discovery::Routing;
use super::outbox::Outbox;
use super::peer_link::{PeerLink, keep_connected};
use super::security::{Connection, Proof, Security};
use super::{Shared, Transport};

/// A handle that changes a running transport. It does nothing once the transport has ended.
#[derive(Clone, Debug)]
pub struct Reloader(pub(super) Weak<Shared>);

impl Transport {
    /// Returns a handle that changes the certificates and peers while the transport runs.
    pub fn reloader(&self) -> Reloader {
        Reloader(Arc::downgrade(&self.shared))
    }

    /// Returns the names of all peers on the first call, and whenever a name or address has changed since.
    pub fn changed_peers(&mut self) -> Option<Vec<String>> {
        let changed = self.peer_names.has_changed().unwrap_or(false);
        changed.then(|| self.peer_names.borrow_and_update().clone())
    }

    /// Returns the peers whose hosts have refused a connection since the start, whenever there is a new one.
    /// Each is an [`Event::ConnectionRefused`](jetwake::Event::ConnectionRefused).
    pub fn refusing_peers(&mut self) -> Vec<PeerId> {
        match self.refusing.has_changed() {
            Ok(true) => self.refusing.borrow_and_update().iter().copied().collect(),
            _ => Vec::new(),
        }
    }

    /// The names and addresses of the peers that this node dials.
    pub fn peer_addresses(&self) -> BTreeMap<String, String> {
        self.shared.peer_addresses()
    }
}

impl Reloader {
    /// Uses these certificates for new connections. An open connection is closed only if the other
    /// side's certificate is now revoked, or its CA is no longer trusted, or if it is a client's
    /// connection without TLS.
    pub fn set_security(&self, security: Security) {
        if let Some(shared) = self.0.upgrade() {
            shared.security.send_replace(security);
        }
    }

    /// Requires this cluster name of new connections. Open ones stay.
    pub fn set_cluster(&self, name: &str) {
        if let Some(shared) = self.0.upgrade() {
            shared.cluster.send_replace(name.into());
        }
    }

    /// Replaces the names and addresses of the other servers. Connections to peers whose entries
    /// are unchanged stay open.
    pub fn set_peers(&self, peers: BTreeMap<String, String>) {
        if let Some(shared) = self.0.upgrade() {
            shared.set_peers(peers);
        }
    }
}

impl Shared {
    /// This server's hello for a new connection.
    pub(super) fn greeting(&self) -> Hello {
        Hello { cluster: self.cluster.borrow().clone(), ..self.hello.clone() }
    }

    pub(super) fn set_peers(&self, peers: BTreeMap<String, String>) {
        self.set_names(peers.keys().cloned().collect());
        if self.dials_peers {
            self.set_links(peers, true);
        }
    }

    pub(super) fn set_names(&self, names: Vec<String>) {
        self.peer_names.send_if_modified(|known| {
            let changed = *known != names;
            *known = names;
            changed
        });
    }

    /// Replaces the dialed peers. If it `keeps`, the connections to unchanged addresses stay open.
    pub(super) fn set_links(&self, peers: BTreeMap<String, String>, keeps: bool) {
        let mut has_moved = false;
        self.peers.send_modify(|links| {
            let mut before = std::mem::take(links);
            for (name, address) in peers {
                let id = PeerId::from_name(&name);
                has_moved |= before.get(&id).is_some_and(|link| link.address != address);
                let kept = before.remove(&id).filter(|link| keeps && link.address == address);
                let outbox = Outbox::new(self.bounds.peer_queue);
                let dialed_in = tokio::sync::Notify::new();
                let link = || Arc::new(PeerLink { name, id, address, outbox, dialed_in });
                links.insert(id, kept.unwrap_or_else(link));
            }
        });
        self.peer_names.send_if_modified(|_| has_moved);
    }

    /// Secures a connection to a server. The caller must also check the server's name.
    pub(super) async fn secure(
        &self,
        stream: tokio::net::TcpStream,
        name: Option<&str>,
        address: &str,
    ) -> Result<(Box<dyn Connection>, Option<Proof>), ConnectionError> {
        let (security, routing) = (self.security.borrow().clone(), self.routing());
        let (stream, proof) =
            security.connect(stream, name.filter(|_| !routing.certifies_hosts)).await?;
        let checks_host = routing.certifies_hosts && !routing.accepts_any_host;
        let route = routing.routes.iter().find(|it| checks_host && it.address == address);
        if let Some((route, proof)) =
            route.zip(proof.as_ref().filter(|it| it.identity.may_name_hosts()))
        {
            let host = address.rsplit_once(':').map_or(address, |it| it.0).trim_matches(['[', ']']);
            // As in nats-server, another route's host stands in for an IP address.
            let hosts = routing.routes.iter().filter_map(|it| Some(it.address.rsplit_once(':')?.0));
            let others = hosts.filter(|_| host.parse::<std::net::IpAddr>().is_ok());
            if !others.chain([host]).chain(route.name.as_deref()).any(|it| proof.is_valid_for(it)) {
                let why = format!("the certificate is not valid for the route's host, {host:?}");
                return Err(ConnectionError::Identity(why));
            }
        }
        Ok((stream, proof))
    }

    /// Checks that a certificate belongs to the server `name`. Plain TCP has no certificate.
    pub(super) fn check_server(&self, proof: Option<&Proof>, name: &str) -> Result<(), String> {
        let Some(proof) = proof else { return Ok(()) };
        if self.routing().certifies_hosts && proof.identity.may_name_hosts() {
            return Ok(());
        }
        let mut servers = self.peer_names.borrow().clone();
        servers.push(self.hello.name.clone());
        proof.identity.check_server(name, &servers)
    }
}

/// Runs one dialing task for each peer, including peers that are added later.
pub(super) async fn dial_peers(shared: Arc<Shared>) {
    let (mut peers, mut seen, mut tasks) =
        (shared.peers.subscribe(), BTreeSet::new(), JoinSet::new());
    loop {
        for &id in peers.borrow_and_update().keys().filter(|id| seen.insert(**id)) {
            let task = keep_connected(id, Arc::clone(&shared));
            tasks.spawn(async move {
                task.await;
                id
            });
        }
        tokio::select! {
            biased;
            () = shared.inbound.closed() => return,
            Some(Ok(id)) = tasks.join_next() => { seen.remove(&id); }
            _ = peers.changed() => {}
        }
    }
}

/// Repeats the warning of an expiring certificate every day.
pub(super) async fn warn_of_expiry(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(Duration::from_hours(24)).await;
        shared.security.borrow().warn_of_expiry();
    }
}

/// The reloads since a time before a connection's handshake.
#[derive(Clone)]
pub(super) struct Reloads {
    security: watch::Receiver<Security>,
    routing: Option<watch::Receiver<Routing>>,
    login_digest: Option<Vec<u8>>,
}

impl Reloads {
    pub(super) fn from_now(shared: &Shared) -> Self {
        let routing = shared.discovery.as_ref().map(|it| it.routing.subscribe());
        let login_digest = routing.as_ref().and_then(|it| it.borrow().login_digest.clone());
        Self { security: shared.security.subscribe(), routing, login_digest }
    }

    /// Takes the settings of a transport that replaces the connection's own for a reload.
    pub(super) fn continued_in(self, shared: &Shared) -> Self {
        let mut next = Self { login_digest: self.login_digest, ..Self::from_now(shared) };
        next.security.mark_changed();
        next
    }

    /// Completes when the certificates no longer admit the connection, or it needs another login.
    ///
    /// A peer's plain connection stays when TLS is turned on, so that the servers can reload in turn.
    pub(super) async fn distrusted(self, role: Role, proof: Option<&Proof>) -> ConnectionError {
        let Self { mut security, routing, login_digest } = self;
        let is_new = |it: &Routing| it.login_digest.is_some() && it.login_digest != login_digest;
        let revoked = async {
            while security.changed().await.is_ok() {
                if let Err(why) = security.borrow_and_update().recheck(proof)
                    && (proof.is_some() || role != Role::Peer)
                {
                    return ConnectionError::Identity(why);
                }
            }
            ConnectionError::Stopping
        };
        tokio::select! {
            biased;
            why = revoked => why,
            Some(()) = async { routing?.wait_for(is_new).await.ok().map(drop) } => {
                ConnectionError::Identity("cluster.authorization has changed".into())
            }
        }
    }
}
