//! All connections of a node.
//!
//! The transport owns every connection. It passes input to the node's event loop in batches, over
//! one bounded channel. Output goes into the connection's [`Outbox`](super::Outbox), where the messages of one
//! loop iteration share a frame. The connection for NATS clients has its own queues; see
//! [`Transport::client_events`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::Destination;
use jetwake::ids::PeerId;
use jetwake::subject::Subject;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::body::{Envelope, Hello, PeerMessage, Role};
use super::frame::Kind;
use super::peer_link::PeerLink;
use super::security::Security;
use super::{
    ClientRequest, Counters, Drops, Lane, LocalClients, PeerTransport, Requester, SendError,
    TransportError, discovery, listener, nats, reload, routes, thread,
};
use crate::{Compiled, LOG};

/// Maximum concurrent handshakes.
pub const MAX_HANDSHAKES: usize = 128;

/// The transport's limits and timeouts.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// Maximum size of a message from a peer, in bytes. A larger one closes the connection.
    pub peer_message: u64,
    /// Maximum size of a request from a client, in bytes. A larger one closes the connection. This
    /// exceeds the node's own message size limit, so that most oversized messages get an error
    /// answer instead.
    pub request: u64,
    /// Maximum bytes queued for one peer, in each of the two lanes. At the limit, messages to that
    /// peer are dropped.
    pub peer_queue: usize,
    /// Maximum requests in flight for one client, and maximum requests in one frame. At the limit,
    /// the node stops reading from the client.
    pub client_requests: usize,
    /// Maximum bytes for one client, counting its requests in flight, their expected answers, and
    /// answers not yet written. At the limit, the node stops reading from the client.
    pub client_bytes: usize,
    /// Maximum size of the answer to one read, in bytes, as charged against `client_bytes`.
    pub read: usize,
    /// Maximum concurrent clients. Further clients are refused.
    pub clients: usize,
    /// Maximum batches queued for the event loop. At the limit, the node stops reading from its
    /// connections.
    pub batches: usize,
    /// Initial delay before reconnecting to a peer. It doubles up to `reconnect_max`, and each
    /// delay is multiplied by a random factor between 0.5 and 1.5.
    pub reconnect_min: Duration,
    /// Maximum reconnect delay, before the random factor.
    pub reconnect_max: Duration,
    /// Timeout for a connection's handshake, including TLS and the exchange of hellos.
    pub handshake: Duration,
    /// Idle time on a peer connection before a ping is sent. Three unanswered pings close the
    /// connection.
    pub ping: Duration,
}

impl Default for Bounds {
    fn default() -> Self {
        const MIB: usize = 1024 * 1024;
        Self {
            peer_message: 64 * MIB as u64,
            request: 8 * MIB as u64,
            peer_queue: 96 * MIB,
            client_requests: 32 * 1024,
            client_bytes: 16 * MIB,
            read: MIB,
            clients: 1024,
            batches: 64,
            reconnect_min: Duration::from_millis(50),
            reconnect_max: Duration::from_secs(1),
            handshake: Duration::from_secs(5),
            ping: Duration::from_secs(2),
        }
    }
}

/// The settings of a node's transport.
#[derive(Clone, Debug)]
pub struct TransportSettings {
    /// The server's name.
    pub name: String,
    /// The cluster's name. Connections from another cluster are refused.
    pub cluster: String,
    /// The host and port to listen on. Port 0 lets the system choose.
    pub listen: String,
    /// The names and addresses of the other servers. They are not dialed if peers are reached
    /// through a NATS server.
    pub peers: BTreeMap<String, String>,
    /// The transport between peers.
    pub way: PeerTransport,
    /// Plain TCP or TLS.
    pub security: Security,
    /// Limits and timeouts.
    pub bounds: Bounds,
    /// The seed for the jitter of reconnect delays.
    pub seed: u64,
}

/// Input from the transport to the event loop.
#[derive(Debug)]
pub enum Inbound {
    /// Messages can now be sent to this peer.
    Connected(PeerId),
    /// Messages can no longer be sent to this peer.
    Disconnected(PeerId),
    /// Messages from a peer.
    Messages {
        /// The sender; `None` if the messages came through a NATS server, which does not identify
        /// it.
        from: Option<PeerId>,
        /// The messages, in order.
        messages: Vec<PeerMessage>,
    },
    /// Requests from a client.
    Requests {
        /// The client, which receives the answers.
        client: Arc<dyn Requester>,
        /// The requests, in order.
        requests: Vec<ClientRequest>,
    },
}

/// State shared by all connections of a node.
#[derive(Debug)]
pub(super) struct Shared {
    /// The hello at the start. [`greeting`](Self::greeting) has the cluster's current name.
    pub(super) hello: Hello,
    pub(super) cluster: watch::Sender<String>,
    pub(super) security: watch::Sender<Security>,
    pub(super) bounds: Arc<Bounds>,
    pub(super) seed: u64,
    /// The peers that are dialed. Only a reload takes the write lock.
    pub(super) peers: watch::Sender<BTreeMap<PeerId, Arc<PeerLink>>>,
    /// The names of all peers, including those reached through a NATS server.
    pub(super) peer_names: watch::Sender<Vec<String>>,
    /// The peers whose hosts have refused a connection since the start.
    pub(super) refusing: watch::Sender<BTreeSet<PeerId>>,
    pub(super) dials_peers: bool,
    pub(super) drops: Arc<Drops>,
    pub(super) inbound: mpsc::Sender<Inbound>,
    pub(super) counters: Arc<Counters>,
    /// Takes the incoming routes, if the node has a NATS router.
    pub(super) routes: std::sync::OnceLock<mpsc::Sender<std::net::TcpStream>>,
    pub(super) routed: routes::Routed,
    pub(super) discovery: Option<discovery::Discovery>,
}

/// All connections of one node. Dropping it closes them.
#[derive(Debug)]
pub struct Transport {
    pub(super) shared: Arc<Shared>,
    pub(super) peer_names: watch::Receiver<Vec<String>>,
    pub(super) refusing: watch::Receiver<BTreeSet<PeerId>>,
    pub(super) nats: Option<Arc<nats::PeersLink>>,
    pub(super) clients: Option<nats::ClientsLink>,
    pub(super) local: Option<Box<dyn LocalClients>>,
    pub(super) address: SocketAddr,
    pub(super) tasks: JoinSet<()>,
}

impl Transport {
    /// Starts listening and dialing the peers. Input arrives on the returned receiver.
    ///
    /// # Errors
    /// [`TransportError::Listen`] if the address cannot be bound, [`TransportError::Nats`] if the
    /// connection to the NATS server fails.
    pub async fn start(
        settings: TransportSettings,
    ) -> Result<(Self, mpsc::Receiver<Inbound>), TransportError> {
        Self::start_with(settings, None).await
    }

    /// Like [`start`](Self::start). With a `discovery`, that finds the peers.
    pub async fn start_with(
        settings: TransportSettings,
        discovery: Option<discovery::Start>,
    ) -> Result<(Self, mpsc::Receiver<Inbound>), TransportError> {
        Self::compiled(settings, discovery).await
    }

    fn compiled(
        settings: TransportSettings,
        discovery: Option<discovery::Start>,
    ) -> Compiled<'static, Result<(Self, mpsc::Receiver<Inbound>), TransportError>> {
        Box::pin(Self::assemble(settings, discovery))
    }

    async fn assemble(
        settings: TransportSettings,
        discovery: Option<discovery::Start>,
    ) -> Result<(Self, mpsc::Receiver<Inbound>), TransportError> {
        let TransportSettings { name, cluster, listen, peers, way, security, bounds, seed } =
            settings;
        let failed = |why| TransportError::Listen { address: listen.clone(), why };
        let (mut listener, mut address) = (None, SocketAddr::from(([0; 4], 0)));
        if way != PeerTransport::External {
            let bound = listener.insert(listener::bind(&listen).await.map_err(failed)?);
            address = bound.local_addr().map_err(failed)?;
        }
        let (inbound, receiver) = mpsc::channel(bounds.batches.max(1));
        let (discovery, worker) =
            discovery.map(|it| discovery::Discovery::new(it, address)).unzip();
        let shared = Arc::new(Shared {
            discovery,
            cluster: watch::Sender::new(cluster.clone()),
            hello: Hello { name, cluster, role: Role::Peer, largest: bounds.peer_message },
            peers: watch::Sender::default(),
            peer_names: watch::Sender::default(),
            refusing: watch::Sender::default(),
            dials_peers: way == PeerTransport::Direct,
            drops: Arc::default(),
            security: watch::Sender::new(security),
            bounds: Arc::new(bounds),
            seed,
            inbound,
            counters: Arc::default(),
            routes: std::sync::OnceLock::new(),
            routed: routes::Routed::default(),
        });
        let refusing = shared.refusing.subscribe();
        shared.form(|_, _| ()).unwrap_or_else(|| shared.set_peers(peers));
        let mut peer_names = shared.peer_names.subscribe();
        peer_names.mark_changed();
        let mut tasks = JoinSet::new();
        let nats = match &way {
            PeerTransport::Direct | PeerTransport::External => None,
            PeerTransport::Nats(access) => {
                Some(nats::PeersLink::start(access, &shared, &mut tasks).await?)
            }
        };
        let dial = reload::dial_peers(Arc::clone(&shared));
        let find = worker.map(|worker| worker.run(Arc::clone(&shared)));
        let dial = async move {
            match find {
                Some(find) => _ = tokio::join!(dial, find),
                None => dial.await,
            }
        };
        match listener {
            Some(listener) if thread::is_wanted() => {
                let (listener, shared) =
                    (listener.into_std().map_err(failed)?, Arc::clone(&shared));
                let work = async move {
                    match tokio::net::TcpListener::from_std(listener) {
                        Ok(listener) => _ = tokio::join!(listener::listen(listener, shared), dial),
                        Err(why) => {
                            tracing::error!(target: LOG, "cannot listen on {address}: {why}")
                        }
                    }
                };
                tasks.spawn(thread::spawn("peers", work).map_err(failed)?);
            }
            listener => {
                if let Some(listener) = listener {
                    tasks.spawn(listener::listen(listener, Arc::clone(&shared)));
                }
                tasks.spawn(dial);
            }
        }
        tasks.spawn(reload::warn_of_expiry(Arc::clone(&shared)));
        let transport =
            Self { shared, peer_names, refusing, nats, clients: None, local: None, address, tasks };
        Ok((transport, receiver))
    }

    /// The address that the transport listens on.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// The transport's counters.
    pub fn counters(&self) -> &Arc<Counters> {
        &self.shared.counters
    }

    /// Further counts of refused requests and dropped messages.
    pub fn drops(&self) -> &Arc<Drops> {
        &self.shared.drops
    }

    /// The time at which the current certificate or its CA expires; none without TLS.
    pub fn certificate_expires(&self) -> Option<jetwake::time::Time> {
        self.shared.security.borrow().expires()
    }

    /// Queues a message for each destination peer. Delivery is not guaranteed: the message is
    /// dropped if the peer is not connected or its queue is full.
    pub fn send(
        &self,
        to: &Destination,
        subject: &Subject,
        reply: Option<&Subject>,
        payload: &Bytes,
    ) {
        if let Some(nats) = &self.nats {
            return nats.send(subject, reply, payload);
        }
        let envelope = Envelope {
            subject: subject.as_bytes(),
            reply: reply.map(|reply| &reply.as_bytes()[..]),
            payload,
        };
        let lane = lane(envelope.subject);
        let links = self.shared.peers.borrow();
        match to {
            Destination::Peers(peers) => {
                for peer in peers.iter().filter_map(|peer| links.get(peer)) {
                    self.push(peer, lane, &envelope);
                }
            }
            Destination::Subscribers => {
                for peer in links.values().filter(|peer| peer.outbox.is_open()) {
                    self.push(peer, lane, &envelope);
                }
            }
        }
    }

    /// Subscribes to a subject that is literal or has `*` as its last token. Only the NATS
    /// transport needs this: directly connected peers send regardless of subscriptions.
    pub fn subscribe(&self, subject: &Subject) {
        if let Some(nats) = &self.nats {
            nats.set_subscribed(subject, true);
        }
    }

    /// Unsubscribes from a subject.
    pub fn unsubscribe(&self, subject: &Subject) {
        if let Some(nats) = &self.nats {
            nats.set_subscribed(subject, false);
        }
    }

    /// The bytes in the queues for the peers.
    pub fn queued_bytes(&self) -> usize {
        self.shared.peers.borrow().values().map(|peer| peer.outbox.waiting()).sum()
    }

    /// Waits until everything that was sent to peers and NATS clients has been written.
    pub async fn flushed(&self) {
        if let Some(clients) = &self.clients {
            clients.flushed().await;
        }
        if let Some(nats) = &self.nats {
            return nats.flushed().await;
        }
        while self.shared.peers.borrow().values().any(|peer| peer.outbox.waiting() > 0) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    fn push(&self, peer: &PeerLink, lane: Lane, envelope: &Envelope<'_>) {
        let counters = &self.shared.counters;
        match peer.outbox.push(lane, Kind::Messages, envelope) {
            Ok(()) => counters.messages_sent.add(1),
            Err(SendError::Closed) => counters.messages_unconnected.add(1),
            Err(SendError::Full) => counters.messages_over_bound.add(1),
            Err(SendError::TooLarge) => {
                self.shared.drops.messages_unsendable.add(1);
                let subject = envelope.subject.escape_ascii();
                tracing::error!(target: LOG, peer = peer.name, %subject, "message dropped: exceeds the peer's size limit");
            }
        }
    }
}

/// Chooses the lane for a subject. Only messages to a catchup's inbox are bulk, so that consensus
/// traffic never queues behind a catchup's window.
fn lane(subject: &[u8]) -> Lane {
    let inboxes: [&[u8]; 2] = [b"$JSC.R.", b"$NRG.CR."];
    if inboxes.into_iter().any(|inbox| subject.starts_with(inbox)) {
        Lane::Bulk
    } else {
        Lane::Live
    }
}
