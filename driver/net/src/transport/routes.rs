//! Connections between the NATS routers of the nodes. They share the peers' port and certificates.
//!
//! A route begins with a fixed prefix in plain text, so that the listener can pass the socket to the
//! routers' thread before the TLS handshake. Of two nodes, the one with the lower name dials.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use jetwake::ids::PeerId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::body::Role;
use super::connection::{ConnectionError, FrameReader, write_hello};
use super::listener::admit;
use super::reload::Reloads;
use super::security::{Connection, Proof};
use super::{MAX_HANDSHAKES, Shared, Transport};
use crate::LOG;

/// Neither a frame nor a TLS record begins like this.
const MAGIC: &[u8; 8] = b"JWROUTE1";
/// Maximum time that a new member waits for its routes.
const MAX_WAIT: Duration = Duration::from_secs(3);

/// An authenticated connection to the router of a peer.
pub struct Route {
    /// The peer's name.
    pub name: String,
    /// The connection.
    pub stream: Box<dyn Connection>,
    /// The input that was read together with the handshake.
    pub input: BytesMut,
}

/// The source of a node's routes.
#[derive(Debug)]
pub struct Routes {
    shared: Arc<Shared>,
    address: SocketAddr,
    accepted: mpsc::Receiver<std::net::TcpStream>,
    successors: (mpsc::UnboundedSender<Self>, mpsc::UnboundedReceiver<Self>),
}

/// A handle that puts running [`Routes`] under a new transport. The open routes stay.
#[derive(Clone, Debug)]
pub struct Handover(mpsc::UnboundedSender<Routes>);

impl Handover {
    /// Goes on with the peers, the port and the certificates of these routes.
    pub fn pass_to(&self, successor: Routes) {
        let _ = self.0.send(successor);
    }
}

/// The transport that the routes belong to.
type Current = watch::Receiver<Arc<Shared>>;

impl Transport {
    /// Starts to accept routes. Only the result of the first call gets any.
    pub fn routes(&self) -> Routes {
        let (sender, accepted) = mpsc::channel(MAX_HANDSHAKES);
        let _ = self.shared.routes.set(sender);
        Routes {
            shared: Arc::clone(&self.shared),
            address: self.address,
            accepted,
            successors: mpsc::unbounded_channel(),
        }
    }

    /// Closes the port and all connections, for a node that has neither peers nor native clients.
    pub fn close_port(&mut self) {
        self.tasks.abort_all();
    }
}

/// The state of the routes that the rest of the transport needs.
#[derive(Debug, Default)]
pub(super) struct Routed {
    /// The peer of each open route.
    open: watch::Sender<Vec<PeerId>>,
    /// Signals that a peer's Raft connection has begun.
    pub(super) reachable: Notify,
}

impl Shared {
    /// Waits for a limited time until every peer has a route. Without one, the response of a leader
    /// on that server would not reach its client.
    pub(super) async fn await_routes(&self) {
        let peers = Vec::from_iter(self.peers.borrow().keys().copied());
        let mut open = self.routed.open.subscribe();
        let all = open.wait_for(|open| peers.iter().all(|peer| open.contains(peer)));
        let _ = timeout(MAX_WAIT, all).await;
    }
}

/// Passes an incoming connection on if it is a route, and otherwise returns it.
pub(super) async fn divert(
    stream: TcpStream,
    shared: &Shared,
) -> std::io::Result<Option<TcpStream>> {
    let Some(routes) = shared.routes.get() else { return Ok(Some(stream)) };
    let mut start = [0; MAGIC.len()];
    stream.peek(&mut start).await?;
    if start != *MAGIC {
        return Ok(Some(stream));
    }
    // If the queue is full, the peer dials again.
    let _ = routes.try_send(stream.into_std()?);
    Ok(None)
}

impl Routes {
    /// The address that the transport listens on.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the handle for a server that replaces its transport.
    pub fn handover(&self) -> Handover {
        Handover(self.successors.0.clone())
    }

    /// Keeps a route to each peer, and runs `serve` for each. Dropping the future closes them.
    pub async fn run<F>(mut self, serve: impl Fn(Route) -> F + Clone + Send + Sync + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (mut peers, mut dialed) = (self.shared.peers.subscribe(), BTreeMap::new());
        let (mut tasks, current) = (JoinSet::new(), watch::Sender::new(Arc::clone(&self.shared)));
        peers.mark_changed();
        loop {
            tokio::select! {
                Ok(()) = peers.changed() => {
                    for peer in peers.borrow_and_update().values() {
                        if self.shared.hello.name < peer.name && !dialed.contains_key(&peer.id) {
                            let dial = redial(peer.id, current.subscribe(), serve.clone());
                            dialed.insert(peer.id, tasks.spawn(dial).id());
                        }
                    }
                }
                Some(stream) = self.accepted.recv(), if tasks.len() - dialed.len() < 2 * MAX_HANDSHAKES => {
                    let (shared, current, serve) = (Arc::clone(&self.shared), current.subscribe(), serve.clone());
                    tasks.spawn(async move { run_one(&shared, current, accept(stream, &shared), &serve).await; });
                }
                Some(Ok((ended, ()))) = tasks.join_next_with_id() => {
                    dialed.retain(|_, task| *task != ended);
                    peers.mark_changed();
                }
                Some(successor) = self.successors.1.recv() => {
                    (self.shared, self.accepted) = (successor.shared, successor.accepted);
                    current.send_replace(Arc::clone(&self.shared));
                    peers = self.shared.peers.subscribe();
                    peers.mark_changed();
                }
            }
        }
    }
}

type Established = Result<(Route, Option<Proof>), ConnectionError>;

async fn redial<F: Future<Output = ()>>(
    id: PeerId,
    mut current: Current,
    serve: impl Fn(Route) -> F,
) {
    loop {
        let shared = Arc::clone(&current.borrow_and_update());
        let reachable = shared.routed.reachable.notified();
        let Some(peer) = shared.peers.borrow().get(&id).cloned() else { return };
        // The peer's Raft connection reports failures, and shows when dialing is worthwhile.
        let failed = peer.outbox.is_open() && {
            let handshake = dial(&peer.name, &peer.address, &shared);
            !run_one(&shared, current.clone(), handshake, &serve).await
        };
        let pause = if failed { shared.bounds.reconnect_max } else { shared.bounds.reconnect_min };
        let _ = timeout(pause, reachable).await;
    }
}

/// Serves a route until it ends, or its peer is no longer trusted. Returns whether it began.
async fn run_one<F: Future<Output = ()>>(
    shared: &Arc<Shared>,
    current: Current,
    handshake: impl Future<Output = Established>,
    serve: &impl Fn(Route) -> F,
) -> bool {
    let (reloads, limit) = (Reloads::from_now(shared), shared.bounds.handshake);
    match timeout(limit, handshake).await.unwrap_or(Err(ConnectionError::Timeout(limit))) {
        Ok((route, proof)) => {
            let open = OpenRoute::new(Arc::clone(shared), PeerId::from_name(&route.name));
            tokio::select! {
                () = serve(route) => {}
                () = open.unwanted(current, reloads, proof.as_ref()) => {}
            }
            true
        }
        Err(error) => {
            tracing::warn!(target: LOG, "cannot establish a route; does every node run `jetwake serve`? {error}");
            false
        }
    }
}

/// A route's entry in the [`Routed`] of its transport.
struct OpenRoute {
    shared: Arc<Shared>,
    peer: PeerId,
}

impl OpenRoute {
    fn new(shared: Arc<Shared>, peer: PeerId) -> Self {
        shared.routed.open.send_modify(|open| open.push(peer));
        Self { shared, peer }
    }

    /// Completes when the current transport no longer has the peer, or no longer trusts it.
    async fn unwanted(mut self, mut current: Current, mut reloads: Reloads, proof: Option<&Proof>) {
        let mut is_inherited = false;
        loop {
            let (mut peers, peer) = (self.shared.peers.subscribe(), self.peer);
            let has_left = async {
                // A new transport has yet to meet its peers.
                let _ = peers.wait_for(|peers| !is_inherited || peers.contains_key(&peer)).await;
                let _ = peers.wait_for(|peers| !peers.contains_key(&peer)).await;
            };
            tokio::select! {
                _ = reloads.clone().distrusted(Role::Peer, proof) => return,
                () = has_left => return,
                Ok(()) = current.changed() => {}
            }
            self = Self::new(Arc::clone(&current.borrow_and_update()), peer);
            (reloads, is_inherited) = (reloads.continued_in(&self.shared), true);
        }
    }
}

impl Drop for OpenRoute {
    fn drop(&mut self) {
        // A newer route to the same peer keeps its entry.
        let remove = |open: &mut Vec<PeerId>| _ = open.extract_if(.., |it| *it == self.peer).next();
        self.shared.routed.open.send_modify(remove);
    }
}

async fn dial(name: &str, address: &str, shared: &Shared) -> Established {
    let mut stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    stream.write_all(MAGIC).await?;
    let (route, proof) =
        greet(shared.secure(stream, Some(name), address).await?, shared, true).await?;
    if route.name != name {
        let text = format!("found server {:?}, expected {name:?}", route.name);
        return Err(ConnectionError::Identity(text));
    }
    Ok((route, proof))
}

async fn accept(stream: std::net::TcpStream, shared: &Shared) -> Established {
    let mut stream = TcpStream::from_std(stream)?;
    stream.set_nodelay(true)?;
    stream.read_exact(&mut [0; MAGIC.len()]).await?;
    let security = shared.security.borrow().clone();
    greet(security.accept(stream).await?, shared, false).await
}

/// Exchanges hellos, and checks that the other side is a peer.
async fn greet(
    (mut stream, proof): (Box<dyn Connection>, Option<Proof>),
    shared: &Shared,
    has_dialed: bool,
) -> Established {
    write_hello(&mut stream, &shared.greeting(), shared.routing().login.filter(|_| has_dialed))
        .await?;
    let mut frames = FrameReader::new(stream);
    let (hello, login) = frames.hello().await?;
    if !has_dialed {
        shared.check_login(login, proof.as_ref()).await.map_err(ConnectionError::Identity)?;
    }
    if hello.role != Role::Peer {
        return Err(ConnectionError::Identity("found a client, expected a server".into()));
    }
    admit(&hello, proof.as_ref(), shared).map_err(ConnectionError::Identity)?;
    let (stream, input) = frames.into_parts();
    Ok((Route { name: hello.name, stream, input }, proof))
}
