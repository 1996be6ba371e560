//! The outgoing connection to one peer: dialing, pings and reconnects.
//!
//! A node dials each of its peers and sends on that connection. It receives on the connection that
//! the peer dialed, so simultaneous dials need no tie-breaking.

use std::sync::Arc;
use std::time::Duration;

use jetwake::ids::PeerId;
use jetwake::internals::Random;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::body::{Envelope, Hello, Role};
use super::connection::{ConnectionError, FrameReader, write_frame, write_hello};
use super::discovery::IDENTITY;
use super::frame::{FrameError, Kind};
use super::outbox::Outbox;
use super::reload::Reloads;
use super::security::{Connection, Proof, Security};
use super::{Inbound, Shared};
use crate::LOG;

/// Number of unanswered pings after which a connection is considered dead.
const MISSED_PINGS: u32 = 3;

/// A peer, connected or not.
#[derive(Debug)]
pub(super) struct PeerLink {
    pub(super) name: String,
    pub(super) id: PeerId,
    pub(super) address: String,
    pub(super) outbox: Outbox,
    /// Signals that the peer has dialed this node, and so is running.
    pub(super) dialed_in: Notify,
}

/// An outgoing connection after its handshake.
pub(crate) struct Dialed {
    pub(crate) frames: FrameReader<ReadHalf<Box<dyn Connection>>>,
    pub(crate) writer: WriteHalf<Box<dyn Connection>>,
    /// The other side's hello.
    pub(crate) hello: Hello,
}

/// Connects to an address and exchanges hellos. The other side's certificate must contain `name`,
/// or with nats-server's defaults the address's host.
pub(crate) async fn dial(
    security: &Security,
    name: &str,
    address: &str,
    own: &Hello,
) -> Result<Dialed, ConnectionError> {
    let takes_host = std::env::var("JETWAKE_NATS_DEFAULTS")
        .is_ok_and(|it| ["true", "1", "yes", "on"].contains(&&*it.to_lowercase()));
    let secured = security.connect(connect(address).await?, (!takes_host).then_some(name)).await?;
    let host = address.rsplit_once(':').map_or(address, |it| it.0).trim_matches(['[', ']']);
    let proof = secured.1.as_ref().filter(|_| takes_host);
    let names_host = proof.is_some_and(|it| it.identity.may_name_hosts() && it.is_valid_for(host));
    if !names_host && proof.is_some_and(|it| !it.is_valid_for(name)) {
        let why = format!("the certificate is valid for neither {name:?} nor {host:?}");
        return Err(ConnectionError::Identity(why));
    }
    let login = std::env::var("JETWAKE_ROUTE_LOGIN").ok().filter(|login| !login.is_empty());
    let (dialed, proof) = exchange_hellos(secured, own, login).await?;
    // A caller that dials by host accepts any server there. One that dials by name compares the
    // name in the hello itself.
    if let Some(proof) = proof.filter(|_| !names_host && dialed.hello.name == name) {
        proof.identity.check_server(name, &[]).map_err(ConnectionError::Identity)?;
    }
    Ok(dialed)
}

async fn connect(address: &str) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true).map(|()| stream)
}

pub(super) async fn exchange_hellos(
    (connection, proof): (Box<dyn Connection>, Option<Proof>),
    own: &Hello,
    login: Option<String>,
) -> Result<(Dialed, Option<Proof>), ConnectionError> {
    if let Some(client) = proof.as_ref().filter(|proof| !proof.identity.is_server) {
        let text = format!("found the client {:?}, expected a server", client.identity.common_name);
        return Err(ConnectionError::Identity(text));
    }
    let (reader, mut writer) = tokio::io::split(connection);
    write_hello(&mut writer, own, login).await?;
    let mut frames = FrameReader::new(reader);
    let (hello, _) = frames.hello().await?;
    if hello.cluster != own.cluster {
        let (found, expected) = (&hello.cluster, &own.cluster);
        let text = format!("found a server of cluster {found:?}, expected {expected:?}");
        return Err(ConnectionError::Identity(text));
    }
    frames.set_max_item(own.largest);
    Ok((Dialed { frames, writer, hello }, proof))
}

/// Keeps a peer connected at its current address while it is among the node's peers. One task
/// serves all of a peer's links in turn, so that `Connected` and `Disconnected` stay in order.
pub(super) async fn keep_connected(id: PeerId, shared: Arc<Shared>) {
    let mut peers = shared.peers.subscribe();
    loop {
        let Some(link) = peers.borrow().get(&id).cloned() else { return };
        let mut connected = false;
        let is_current = |current: &Arc<PeerLink>| Arc::ptr_eq(current, &link);
        tokio::select! {
            () = link.redial(&shared, &mut connected) => return,
            _ = peers.wait_for(|peers| !peers.get(&id).is_some_and(is_current)) => {}
        }
        link.outbox.close();
        if connected {
            let why = ConnectionError::Reconfigured;
            if shared.peers.borrow().get(&id).is_none_or(|new| new.address != link.address) {
                tracing::info!(target: LOG, peer = link.name, address = link.address, "disconnected: {why}");
            }
            if !report(&shared, id, false).await {
                return;
            }
        }
    }
}

/// Reports that a peer's connection has begun or ended. Returns whether the node still runs.
async fn report(shared: &Shared, peer: PeerId, is_connected: bool) -> bool {
    let change = if is_connected { Inbound::Connected(peer) } else { Inbound::Disconnected(peer) };
    let runs = shared.inbound.send(change).await.is_ok();
    shared.form(|formation, _| formation.set_connected(peer, is_connected));
    runs
}

impl PeerLink {
    /// Connects and reconnects until the node stops. `connected` tracks the state last reported to
    /// the event loop.
    async fn redial(&self, shared: &Shared, connected: &mut bool) {
        let bounds = &shared.bounds;
        let mut random = Random::new(shared.seed ^ u64::from_le_bytes(*self.id.as_bytes()));
        let mut pause = bounds.reconnect_min;
        let mut failures = 0_u32;
        loop {
            let reloads = Reloads::from_now(shared);
            let attempt = timeout(bounds.handshake, self.dial(shared)).await;
            let was_down = matches!(&attempt, Ok(Err(ConnectionError::Io(error)))
                if error.kind() == std::io::ErrorKind::ConnectionRefused);
            if was_down {
                shared.refusing.send_if_modified(|peers| peers.insert(self.id));
            }
            match attempt.unwrap_or(Err(ConnectionError::Timeout(bounds.handshake))) {
                Ok((dialed, proof)) => {
                    tracing::info!(target: LOG, peer = self.name, address = self.address, "connected");
                    (failures, pause) = (0, bounds.reconnect_min);
                    self.outbox.open(dialed.hello.largest);
                    shared.routed.reachable.notify_waiters();
                    if !report(shared, self.id, true).await {
                        return;
                    }
                    *connected = true;
                    let ended = tokio::select! {
                        ended = self.serve(dialed, shared) => ended,
                        ended = reloads.distrusted(Role::Peer, proof.as_ref()) => ended,
                    };
                    self.outbox.close();
                    tracing::warn!(target: LOG, peer = self.name, address = self.address, "connection lost: {ended}");
                    if !report(shared, self.id, false).await {
                        return;
                    }
                    *connected = false;
                }
                Err(error) => {
                    failures = failures.saturating_add(1);
                    self.log_failure(failures, &error);
                }
            }
            tokio::select! {
                () = sleep(random.duration(pause / 2..pause * 3 / 2)) => {}
                () = self.dialed_in.notified(), if was_down => {}
            }
            pause = (pause * 2).min(bounds.reconnect_max);
        }
    }

    /// Logs a failed attempt: as a warning if `failures` is a power of two, otherwise at debug
    /// level.
    fn log_failure(&self, failures: u32, error: &ConnectionError) {
        let (peer, address) = (&self.name, &self.address);
        if failures.is_power_of_two() {
            tracing::warn!(target: LOG, peer, address, failures, "cannot connect: {error}");
        } else {
            tracing::debug!(target: LOG, peer, address, failures, "cannot connect: {error}");
        }
    }

    async fn dial(&self, shared: &Shared) -> Result<(Dialed, Option<Proof>), ConnectionError> {
        let stream = connect(&self.address).await?;
        let secured = shared.secure(stream, Some(&self.name), &self.address).await?;
        let (mut dialed, proof) =
            exchange_hellos(secured, &shared.greeting(), shared.routing().login).await?;
        if dialed.hello.name != self.name {
            let (found, expected) = (&dialed.hello.name, &self.name);
            let text = format!("found server {found:?}, expected {expected:?}");
            return Err(ConnectionError::Identity(text));
        }
        shared.check_server(proof.as_ref(), &self.name).map_err(ConnectionError::Identity)?;
        if let Some(payload) = &shared.identity().map(u64::to_le_bytes) {
            let message = Envelope { subject: IDENTITY, reply: None, payload };
            write_frame(&mut dialed.writer, Kind::Messages, &[message]).await?;
        }
        Ok((dialed, proof))
    }

    async fn serve(&self, mut dialed: Dialed, shared: &Shared) -> ConnectionError {
        let sent = |length| shared.counters.bytes_sent.add(length as u64);
        tokio::select! {
            error = self.watch(&mut dialed.frames, shared.bounds.ping) => {
                if matches!(error, ConnectionError::Frame(_)) {
                    shared.counters.frames_refused.add(1);
                }
                error
            }
            written = self.outbox.write_to(dialed.writer, sent) => {
                written.err().map_or(ConnectionError::Stopping, Into::into)
            }
        }
    }

    /// Sends pings until the peer stops answering or the connection fails.
    async fn watch(
        &self,
        frames: &mut FrameReader<ReadHalf<Box<dyn Connection>>>,
        ping: Duration,
    ) -> ConnectionError {
        let mut missed = 0;
        loop {
            match timeout(ping, frames.next_frame()).await {
                Ok(Ok(frame)) if frame.kind == Kind::Pong => missed = 0,
                Ok(Ok(frame)) => return FrameError::Unexpected { found: frame.kind }.into(),
                Ok(Err(error)) => return error,
                Err(_) if missed == MISSED_PINGS => {
                    return ConnectionError::Timeout(ping * MISSED_PINGS);
                }
                Err(_) => {
                    missed += 1;
                    self.outbox.push_empty(Kind::Ping);
                }
            }
        }
    }
}
