//! Accepts and serves incoming connections from peers and clients.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use jetwake::ids::PeerId;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::body::{Hello, Role, decode_messages};
use super::client_link::ClientLink;
use super::connection::{ConnectionError, FrameReader, write_frame};
use super::discovery::{CALLER, IDENTITY, respond};
use super::frame::{FrameError, Kind};
use super::reload::Reloads;
use super::rights::Rights;
use super::security::{Connection, Proof};
use super::{Inbound, MAX_HANDSHAKES, Shared};
use crate::LOG;

/// Delay before accepting again after an error.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Age at which a pending handshake may be evicted in favour of a new one.
const EVICTION_AGE: Duration = Duration::from_secs(1);

/// TCP keepalive: the idle time before the first probe, the interval between probes, and their
/// number.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// Binds an address, and waits up to half a second if it is in use. A dropped transport closes its
/// socket only when its task next runs, and a child process holds a copy until it has started.
pub(super) async fn bind(address: &str) -> std::io::Result<TcpListener> {
    for _ in 0..20 {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
                tokio::time::sleep(Duration::from_millis(25)).await;
            }
            result => return result,
        }
    }
    TcpListener::bind(address).await
}

/// Accepts connections. Dropping the future closes all of them.
pub(super) async fn listen(listener: TcpListener, shared: Arc<Shared>) {
    let mut handshakes = Handshakes::default();
    let clients = Arc::new(Semaphore::new(shared.bounds.clients));
    let peers = Arc::new(Incoming::default());
    let mut tasks = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, address)) => {
                    let Some(displaced) = handshakes.begin() else {
                        shared.counters.connections_refused.add(1);
                        tracing::warn!(target: LOG, %address, "refused: too many concurrent handshakes");
                        continue;
                    };
                    let (shared, clients) = (Arc::clone(&shared), Arc::clone(&clients));
                    let peers = Arc::clone(&peers);
                    tasks.spawn(async move {
                        let reloads = Reloads::from_now(&shared);
                        let handshake = timeout(shared.bounds.handshake, handshake(stream, &shared));
                        let done = tokio::select! {
                            done = handshake => {
                                done.unwrap_or(Err(ConnectionError::Timeout(shared.bounds.handshake)))
                            }
                            _ = displaced => Err(ConnectionError::Displaced),
                        };
                        let ended = match done {
                            Ok(None) => return,
                            Ok(Some((accepted, proof))) => {
                                shared.counters.connections_accepted.add(1);
                                tokio::select! {
                                    biased;
                                    why = reloads.distrusted(accepted.hello.role, proof.as_ref()) => Err(why),
                                    ended = accepted.serve(address, &shared, &clients, &peers) => ended,
                                }
                            }
                            Err(error) => {
                                shared.counters.connections_refused.add(1);
                                Err(error)
                            }
                        };
                        log_closed(&shared, address, ended);
                    });
                }
                Err(error) => {
                    tracing::warn!(target: LOG, "cannot accept a connection: {error}");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(_) = tasks.join_next() => {}
        }
    }
}

fn log_closed(shared: &Shared, address: SocketAddr, ended: Result<(), ConnectionError>) {
    match ended {
        Err(ConnectionError::Frame(error)) => {
            shared.counters.frames_refused.add(1);
            tracing::warn!(target: LOG, %address, "connection closed: {error}");
        }
        Err(error @ (ConnectionError::Closed | ConnectionError::Stopping)) => {
            tracing::debug!(target: LOG, %address, "connection ended: {error}");
        }
        Err(error) => tracing::info!(target: LOG, %address, "connection ended: {error}"),
        Ok(()) => tracing::debug!(target: LOG, %address, "connection ended"),
    }
}

/// The pending handshakes with their start times, oldest first.
#[derive(Default)]
struct Handshakes(VecDeque<(Instant, oneshot::Sender<()>)>);

impl Handshakes {
    /// Registers a handshake, and returns a receiver that completes if it is evicted. At the limit
    /// the oldest handshake is evicted, so that idle connections cannot lock others out. Returns
    /// `None` if the oldest is too recent to evict, so that some handshakes of a burst can finish.
    fn begin(&mut self) -> Option<oneshot::Receiver<()>> {
        self.0.retain(|(_, handshake)| !handshake.is_closed());
        if self.0.len() >= MAX_HANDSHAKES {
            let (_, oldest) = self.0.pop_front_if(|(since, _)| since.elapsed() >= EVICTION_AGE)?;
            // The handshake may have just finished.
            let _ = oldest.send(());
        }
        let (end, displaced) = oneshot::channel();
        self.0.push_back((Instant::now(), end));
        Some(displaced)
    }
}

/// The current incoming connection of each peer.
#[derive(Default)]
struct Incoming(Mutex<BTreeMap<PeerId, Arc<Notify>>>);

impl Incoming {
    /// Registers a peer's connection and closes its previous one, which is most likely dead. The
    /// result is notified when this connection is replaced in turn.
    fn register(&self, peer: PeerId) -> Arc<Notify> {
        let replaced = Arc::new(Notify::new());
        let mut connections = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(older) = connections.insert(peer, Arc::clone(&replaced)) {
            older.notify_one();
        }
        replaced
    }
}

/// An incoming connection after its handshake.
struct Accepted {
    frames: FrameReader<ReadHalf<Box<dyn Connection>>>,
    writer: WriteHalf<Box<dyn Connection>>,
    hello: Hello,
    rights: Rights,
}

/// Returns `None` for a route, which the NATS router takes, and for a call, which ends here.
async fn handshake(
    stream: TcpStream,
    shared: &Shared,
) -> Result<Option<(Accepted, Option<Proof>)>, ConnectionError> {
    let Some(stream) = super::routes::divert(stream, shared).await? else { return Ok(None) };
    stream.set_nodelay(true)?;
    keep_alive(&stream)?;
    let ends = [stream.local_addr()?.ip(), stream.peer_addr()?.ip()];
    let security = shared.security.borrow().clone();
    let (connection, proof) = security.accept(stream).await?;
    let (reader, mut writer) = tokio::io::split(connection);
    let mut frames = FrameReader::new(reader);
    let (hello, login) = frames.hello().await?;
    match shared
        .check_login(login, proof.as_ref())
        .await
        .and_then(|()| admit(&hello, proof.as_ref(), shared))
    {
        Ok(()) if hello.name == CALLER && shared.discovery.is_some() => {
            respond(shared, &mut frames, &mut writer, proof.as_ref(), ends).await.map(|()| None)
        }
        Ok(()) => {
            let largest = match hello.role {
                Role::Peer => shared.hello.largest,
                Role::Client => shared.bounds.request,
            };
            let answer = Hello { largest, ..shared.greeting() };
            write_frame(&mut writer, Kind::Hello, &[answer]).await?;
            let rights = proof.as_ref().map_or(Rights::Full, |proof| proof.identity.rights);
            Ok(Some((Accepted { frames, writer, hello, rights }, proof)))
        }
        Err(why) => {
            write_frame(&mut writer, Kind::Refusal, &[&why]).await?;
            Err(ConnectionError::Identity(why))
        }
    }
}

/// Enables TCP keepalive. A client may stay idle indefinitely, so one that lost power would
/// otherwise hold its connection slot forever.
fn keep_alive(stream: &TcpStream) -> std::io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    Ok(sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?)
}

/// Checks the other side's cluster and, for a peer, its name and certificate.
pub(super) fn admit(hello: &Hello, proof: Option<&Proof>, shared: &Shared) -> Result<(), String> {
    let Hello { name, cluster, role, .. } = hello;
    let own = &shared.greeting().cluster;
    if cluster != own {
        return Err(format!("found a connection for cluster {cluster:?}, expected {own:?}"));
    }
    if *role == Role::Peer {
        if !shared.peers.borrow().contains_key(&PeerId::from_name(name)) {
            return Err(format!("server {name:?} is not among the peers of this node"));
        }
        shared.check_server(proof, name)?;
    }
    Ok(())
}

impl Accepted {
    async fn serve(
        self,
        address: SocketAddr,
        shared: &Arc<Shared>,
        clients: &Semaphore,
        peers: &Incoming,
    ) -> Result<(), ConnectionError> {
        let Self { mut frames, mut writer, hello, rights } = self;
        match hello.role {
            Role::Peer => {
                let peer = PeerId::from_name(&hello.name);
                tracing::debug!(target: LOG, peer = hello.name, %address, "accepted");
                let replaced = peers.register(peer);
                if let Some(link) = shared.peers.borrow().get(&peer) {
                    link.dialed_in.notify_one();
                }
                frames.set_max_item(shared.hello.largest);
                let mut known = shared.peers.subscribe();
                tokio::select! {
                    ended = receive(peer, &mut frames, &mut writer, shared) => ended,
                    () = replaced.notified() => Err(ConnectionError::Replaced),
                    _ = known.wait_for(|known| !known.contains_key(&peer)) => {
                        Err(ConnectionError::Reconfigured)
                    }
                }
            }
            Role::Client => {
                let Ok(_permit) = clients.try_acquire() else {
                    let why = format!("there are {} clients already", shared.bounds.clients);
                    write_frame(&mut writer, Kind::Refusal, &[&why]).await?;
                    return Err(ConnectionError::Identity(why));
                };
                tracing::debug!(target: LOG, client = hello.name, %address, "accepted");
                let bounds = Arc::clone(&shared.bounds);
                let link = ClientLink::new(hello.name, address, hello.largest, bounds);
                let link = link.with_rights(rights, Arc::clone(&shared.drops));
                Arc::new(link).serve(frames, writer, &shared.inbound, &shared.counters).await
            }
        }
    }
}

/// Forwards a peer's messages to the event loop. A live peer sends pings, so prolonged silence
/// closes the connection.
async fn receive(
    peer: PeerId,
    frames: &mut FrameReader<impl AsyncRead + Unpin>,
    writer: &mut (impl AsyncWrite + Unpin),
    shared: &Shared,
) -> Result<(), ConnectionError> {
    let (silence, mut last_pong) = (shared.bounds.ping * 4, Instant::now());
    let mut identity = None;
    loop {
        while let Some(frame) = frames.buffered_frame()? {
            match frame.kind {
                Kind::Messages => {
                    let messages = decode_messages(&frame)?;
                    if let [only] = &messages[..]
                        && only.subject.as_bytes() == IDENTITY
                    {
                        identity = only.payload.first_chunk().copied().map(u64::from_le_bytes);
                        continue;
                    }
                    if identity.is_some_and(|it| shared.identity().is_some_and(|own| own != it)) {
                        let why = "the peer has the data of another cluster";
                        return Err(ConnectionError::Identity(why.into()));
                    }
                    shared.counters.messages_received.add(messages.len() as u64);
                    let batch = Inbound::Messages { from: Some(peer), messages };
                    shared.inbound.send(batch).await.map_err(|_| ConnectionError::Stopping)?;
                }
                Kind::Ping => last_pong = pong(writer).await?,
                found => return Err(FrameError::Unexpected { found }.into()),
            }
        }
        let length = timeout(silence, frames.read_more())
            .await
            .unwrap_or(Err(ConnectionError::Timeout(silence)))?;
        shared.counters.bytes_received.add(length as u64);
        // On a slow link, the peer's pings wait behind its data.
        if last_pong.elapsed() >= shared.bounds.ping * 2 {
            last_pong = pong(writer).await?;
        }
    }
}

async fn pong(writer: &mut (impl AsyncWrite + Unpin)) -> Result<Instant, ConnectionError> {
    write_frame::<()>(writer, Kind::Pong, &[]).await?;
    Ok(Instant::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_have_tcp_keepalive() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        keep_alive(&stream).unwrap();
        assert!(sockopt::socket_keepalive(&stream).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&stream).unwrap(), KEEPALIVE_IDLE);
    }
}
