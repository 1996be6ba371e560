//! The ports for clients and leaf nodes.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use jetwake_router::{Identity, Limits, Listener};
use rustix::net::{AddressFamily, SocketType, sockopt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::LOG;
use crate::config::Config;
use crate::config::leaves::LEAFNODES;
use crate::error::ServeError;
use crate::handshake::{serve_client, serve_leaf, serve_websocket};
use crate::login::{Gate, check_stays_mapped};
use crate::reload::{check_stays_closed, describe};
use crate::server::most_sockets;
use crate::shared::Shared;
use crate::socket_threads::SocketThreads;

/// The length of the queue of connections that wait to be accepted.
const BACKLOG: i32 = 4096;

pub(crate) struct Listeners {
    standard: std::net::TcpListener,
    websocket: Option<std::net::TcpListener>,
    leaves: Option<std::net::TcpListener>,
    pub(crate) addresses: Addresses,
}

#[derive(Clone, Copy)]
pub(crate) struct Addresses {
    pub(crate) standard: SocketAddr,
    pub(crate) websocket: Option<SocketAddr>,
    pub(crate) leaves: Option<SocketAddr>,
}

/// Listens on all addresses of IPv4 and IPv6, as Go does for `0.0.0.0`.
fn bind_both(port: u16) -> std::io::Result<(std::net::TcpListener, SocketAddr)> {
    let socket = rustix::net::socket(AddressFamily::INET6, SocketType::STREAM, None)?;
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
    sockopt::set_ipv6_v6only(&socket, false)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))?;
    let (listener, address) = listen(socket.into())?;
    Ok((listener, (Ipv4Addr::UNSPECIFIED, address.port()).into()))
}

fn listen(listener: std::net::TcpListener) -> std::io::Result<(std::net::TcpListener, SocketAddr)> {
    rustix::net::listen(&listener, BACKLOG)?;
    listener.set_nonblocking(true)?;
    listener.local_addr().map(|address| (listener, address))
}

fn bind(config: &Config) -> Result<(std::net::TcpListener, SocketAddr), ServeError> {
    if config.nats_defaults
        && config.host == "0.0.0.0"
        && let Ok(both) = bind_both(config.port)
    {
        return Ok(both);
    }
    std::net::TcpListener::bind((&*config.host, config.port))
        .and_then(listen)
        .map_err(ServeError::io(format!("listen on {}:{}", config.host, config.port)))
}

/// The monitor's port, if there is one.
pub(crate) fn bind_monitor(
    config: &Config,
) -> Result<Option<(std::net::TcpListener, SocketAddr)>, ServeError> {
    let Some(address) = &config.http else { return Ok(None) };
    let port = address.strip_prefix("0.0.0.0:").filter(|_| config.nats_defaults);
    if let Some(both) = port.and_then(|port| bind_both(port.parse().ok()?).ok()) {
        return Ok(Some(both));
    }
    let bound = std::net::TcpListener::bind(address).and_then(listen);
    bound.map(Some).map_err(ServeError::io(format!("listen on {address}")))
}

impl Listeners {
    pub(crate) fn bind(config: &Config) -> Result<Self, ServeError> {
        let (standard, address) = bind(config)?;
        let (websocket, second) = config.for_websocket().as_ref().map(bind).transpose()?.unzip();
        if let (Some(own), Some(address)) = (&config.websocket, second) {
            let scheme = if own.tls.is_some() { "wss" } else { "ws" };
            tracing::info!(target: LOG, "Listening for websocket clients on {scheme}://{address}");
        }
        let (leaves, third) = config.for_leaves().as_ref().map(bind).transpose()?.unzip();
        if let Some(address) = third {
            tracing::info!(target: LOG, "Listening for leafnode connections on {address}");
        }
        Ok(Self {
            standard,
            websocket,
            leaves,
            addresses: Addresses { standard: address, websocket: second, leaves: third },
        })
    }

    /// Accepts clients until it is dropped.
    pub(crate) async fn accept(self, shared: Arc<Shared>, threads: &SocketThreads) {
        let sockets = Arc::new(Semaphore::new(most_sockets().min(1 << 24)));
        tokio::join!(
            accept(Some(self.standard), &sockets, &shared, threads, serve_client),
            accept(self.websocket, &sockets, &shared, threads, serve_websocket),
            accept(self.leaves, &sockets, &shared, threads, serve_leaf),
        );
    }
}

async fn accept<F: Future<Output = ()> + Send + 'static>(
    listener: Option<std::net::TcpListener>,
    sockets: &Arc<Semaphore>,
    shared: &Arc<Shared>,
    threads: &SocketThreads,
    serve: fn(Arc<Shared>, TcpStream, SocketAddr) -> F,
) {
    let Some(listener) = listener else { return };
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(target: LOG, "cannot accept clients: {error}"),
    };
    while let Ok(socket) = Arc::clone(sockets).acquire_owned().await {
        match listener.accept().await {
            Ok((stream, address)) => {
                let _ = shared.importing.subscribe().wait_for(|importing| !importing).await;
                let address = SocketAddr::new(address.ip().to_canonical(), address.port());
                let _ = stream.set_nodelay(true);
                let shared = Arc::clone(shared);
                threads.serve(stream, move |stream| async move {
                    serve(shared, stream, address).await;
                    drop(socket);
                });
            }
            Err(error) => {
                tracing::warn!(target: LOG, "cannot accept a client: {error}");
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

impl Addresses {
    /// The router's view of the listeners, given its view so far.
    pub(crate) fn describe(
        self,
        config: &Config,
        gate: &Gate,
        identity: Identity,
    ) -> Result<(Identity, Limits), ServeError> {
        let (mut identity, mut limits) = describe(config, gate, self.standard, identity)?;
        identity.leaves = config.leaf_settings(self.leaves);
        let budget = config.memory_budget()?;
        limits.memory_budget = budget.map(|budget| budget.bytes.try_into().unwrap_or(usize::MAX));
        if let (Some(address), Some(view), Some(websocket)) =
            (self.websocket, config.for_websocket(), &gate.websocket)
        {
            let (mut own, _) = describe(&view, &websocket.gate, address, identity.clone())?;
            (own.host, own.port) = (address.ip().to_string(), address.port());
            // The router meets these clients after their handshakes, so their timeout gets no extra.
            identity.websocket = Some(Listener::new(own, &view.limits));
        }
        Ok((identity, limits))
    }

    /// The configuration that a reload can apply. A listener for WebSocket or leaves keeps its address, and all
    /// its settings if the new configuration has none. The memory budget stays.
    pub(crate) fn reloadable(self, current: &Config, new: &Config) -> Result<Config, ServeError> {
        let websocket = new.websocket.clone().or_else(|| current.websocket.clone());
        let websocket = websocket.zip(self.websocket).map(|(mut own, address)| {
            own.host = Some(address.ip().to_string());
            own
        });
        let mut leaves = new.leaves.clone();
        let listener = leaves.listener.take().or_else(|| current.leaves.listener.clone());
        leaves.listener = listener.zip(self.leaves).map(|(mut own, address)| {
            own.host = Some(address.ip().to_string());
            own
        });
        leaves.default_domains.clone_from(&current.leaves.default_domains);
        let new = Config { websocket, leaves, max_memory: current.max_memory, ..new.clone() };
        check_stays_mapped(current, &new)?;
        let views = [
            ("websocket", current.for_websocket().zip(new.for_websocket())),
            (LEAFNODES, current.for_leaves().zip(new.for_leaves())),
        ];
        for (key, views) in views {
            let Some((before, after)) = views else { continue };
            check_stays_closed(&before, &after)
                .and_then(|()| check_stays_mapped(&before, &after))
                .map_err(|why| new.refuse(key, why.to_string()))?;
        }
        Ok(new)
    }
}

/// The URL at which a client on this machine reaches an address.
pub(crate) fn local_url(scheme: &str, mut address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    format!("{scheme}://{address}")
}
