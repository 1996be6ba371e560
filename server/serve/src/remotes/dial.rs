//! One attempt to reach a hub, from the socket to the end of the connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use jetwake_router::{Greeting, Remote};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::login::{log_in, names_in};
use super::tls;
use super::url::HubUrl;
use crate::config::leaves::{HubTls, RemoteSettings};
use crate::login::{Evidence, Hub, Party, leaf_user};
use crate::shared::Shared;
use crate::socket::{Pump, Registered};
use crate::websocket::{Framed, upgrade};

/// Maximum bytes of a hub's first `INFO`.
const MAX_GREETING: u64 = 64 << 10;
const NO_ACCOUNT: &str = "this server does not have the account";
const TLS_DROPPED: &str = "the hub has required TLS before, and now offers none: turn its TLS on \
    again, or restart this server to log in without TLS";
const SILENT: &str = "the hub has sent no INFO; if it has tls.handshake_first, so must the remote";

trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Duplex for S {}

/// The end of an attempt.
#[derive(Default)]
pub(super) struct Outcome {
    /// The cause, unless the handshake was complete.
    pub(super) failure: Option<String>,
    /// The addresses of the hub's cluster.
    pub(super) discovered: Vec<String>,
    pub(super) retry_delay: Duration,
}

/// A socket after the hub's first `INFO`.
struct Greeted {
    stream: Box<dyn Duplex>,
    address: Option<SocketAddr>,
    greeting: Greeting,
    /// See [`Hub::certificate`].
    certificate: Option<CertificateDer<'static>>,
}

/// A connection that the router knows.
struct Dialled {
    connection: Arc<Registered>,
    stream: Box<dyn Duplex>,
    hub: Hub,
}

/// Checks the files of a remote, so that the server does not start with one that can never connect.
pub(crate) fn check(settings: &RemoteSettings) -> Result<(), String> {
    settings.tls.iter().try_for_each(|own| tls::load(own, false).map(drop))
}

/// Reads one line, and nothing beyond it.
async fn read_greeting(
    stream: impl AsyncRead + Unpin,
    limit: Duration,
) -> Result<Greeting, String> {
    let (mut reader, mut line) =
        (BufReader::with_capacity(1, stream.take(MAX_GREETING)), Vec::new());
    let read = timeout(limit, reader.read_until(b'\n', &mut line)).await.map_err(|_| SILENT)?;
    match read.map_err(|why| why.to_string())? {
        0 => Err("the hub has closed the connection".into()),
        _ => Ok(Greeting::parse(&line)?),
    }
}

/// Opens a socket. `has_required_tls` says whether any server of the hub has ever required TLS.
async fn open(
    shared: &Shared,
    settings: &RemoteSettings,
    url: &HubUrl,
    has_required_tls: &mut bool,
) -> Result<Greeted, String> {
    let connected =
        timeout(settings.dial_timeout, TcpStream::connect((&*url.host, url.port))).await;
    let mut tcp =
        connected.map_err(|_| "dial_timeout has passed")?.map_err(|why| why.to_string())?;
    let _ = tcp.set_nodelay(true);
    let (address, limit) = (tcp.peer_addr().ok(), settings.first_info_timeout);
    let mut own: HubTls = settings.tls.clone().unwrap_or_default();
    let has_own_pins = !own.settings.pinned_certs.is_empty();
    if !has_own_pins {
        own.settings.pinned_certs = shared.gate().leaves.settings.pins().into();
    }
    let (is_first, mut certificate) = (own.settings.handshake_first, None);
    let secure = async |tcp| {
        let stream = tls::connect(own, &url.tls_name, tcp).await?;
        let chain = stream.get_ref().1.peer_certificates().filter(|_| !has_own_pins);
        certificate = chain.and_then(<[_]>::first).cloned();
        Ok::<_, String>(Box::new(stream))
    };
    // As in nats-server, one `wss://` applies to all URLs. A WebSocket's `INFO` describes another port.
    let is_wss = |url: &HubUrl| url.is_websocket && url.requires_tls;
    let wants_tls = url.requires_tls || settings.tls.is_some() || settings.urls.iter().any(is_wss);
    if url.is_websocket || is_first {
        let mut stream: Box<dyn Duplex> = match wants_tls {
            true => secure(tcp).await?,
            false => Box::new(tcp),
        };
        if url.is_websocket {
            let upgraded =
                timeout(limit, upgrade::request(&mut stream, &url.to_string(), &url.path)).await;
            upgraded.map_err(|_| "WebSocket: the hub has not responded")??;
            stream = Box::new(Framed::to_server(stream, || "Client Closed"));
        }
        let greeting = read_greeting(&mut stream, limit).await?;
        return Ok(Greeted { stream, address, greeting, certificate });
    }
    let greeting = read_greeting(&mut tcp, limit).await?;
    *has_required_tls |= greeting.tls_required;
    let stream: Box<dyn Duplex> = match (wants_tls, greeting.tls_required) {
        (_, true) => secure(tcp).await?,
        (true, false) => return Err("the hub has no TLS on this port".into()),
        (false, false) if *has_required_tls => return Err(TLS_DROPPED.into()),
        (false, false) => Box::new(tcp),
    };
    Ok(Greeted { stream, address, greeting, certificate })
}

/// Dials a hub, and hands the connection to the router.
async fn connect(
    shared: &Arc<Shared>,
    settings: &RemoteSettings,
    url: &HubUrl,
    has_required_tls: &mut bool,
) -> Result<Dialled, String> {
    let account = &settings.account;
    // The account is checked again below, because it may change while the hub responds.
    leaf_user::of_remote(shared, account, &[]).ok_or(NO_ACCOUNT)?;
    let Greeted { stream, address, greeting, certificate } =
        open(shared, settings, url, has_required_tls).await?;
    let mut remote = Remote::default();
    remote.login = log_in(settings, url, &greeting.nonce)?;
    let names = names_in(&remote.login);
    remote.is_hub = settings.is_hub;
    remote.is_websocket = url.is_websocket;
    remote.deny_imports.clone_from(&settings.deny_imports);
    remote.deny_exports.clone_from(&settings.deny_exports);
    remote.isolates = settings.isolates;
    remote.requests_isolation = settings.requests_isolation;
    let id = shared.route(|router| {
        let user = leaf_user::of_remote(shared, account, &names)?;
        Some(router.connect_leaf(shared.now(), address, greeting, remote, user))
    });
    let connection = Registered::new(Arc::clone(shared), id.ok_or(NO_ACCOUNT)?);
    let hub = Hub { account: account.clone(), names, certificate };
    Ok(Dialled { connection, stream, hub })
}

/// Serves one connection until it ends, or until the remote is `removed`.
pub(super) async fn attempt(
    shared: &Arc<Shared>,
    settings: &RemoteSettings,
    url: &HubUrl,
    has_required_tls: &mut bool,
    removed: &mut watch::Receiver<()>,
) -> Outcome {
    let connected = tokio::select! {
        connected = connect(shared, settings, url, has_required_tls) => connected,
        _ = removed.changed() => return Outcome::default(),
    };
    let Dialled { connection, stream, hub } = match connected {
        Ok(connected) => connected,
        Err(why) => return Outcome { failure: Some(why), ..Outcome::default() },
    };
    let evidence = Evidence { party: Party::Hub(hub), ..Evidence::default() };
    let mut pump = Pump::new(&connection, stream);
    let end_on_removal = async {
        let _ = removed.changed().await;
        shared.route(|router| router.withdraw(connection.id, super::REMOVED));
        std::future::pending().await
    };
    tokio::select! {
        () = pump.run(Some(&evidence)) => {}
        () = end_on_removal => {}
    }
    shared.route(|router| {
        let Some(ended) = router.connection(connection.id) else { return Outcome::default() };
        let Some(leaf) = ended.leaf() else { return Outcome::default() };
        let reason = ended.closed().unwrap_or("the hub has closed the connection");
        Outcome {
            failure: (!leaf.has_joined())
                .then(|| leaf.error.clone().unwrap_or_else(|| reason.into())),
            discovered: leaf.urls.clone(),
            retry_delay: leaf.retry_delay,
        }
    })
}
