//! One attempt to reach a hub, from the socket to the end of the connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use jetwake_net::nkey;
use jetwake_router::{Connect, Greeting, Leafnodes, Remote};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::tls;
use super::url::HubUrl;
use crate::config::leaves::{HubTls, RemoteSettings, Signer};
use crate::login::{Evidence, Party};
use crate::shared::Shared;
use crate::socket::{Pump, Registered};
use crate::websocket::{Framed, upgrade};

/// Maximum bytes of a hub's first `INFO`, and of a credentials file.
const MAX_GREETING: u64 = 64 << 10;
const MAX_CREDENTIALS: u64 = 1 << 20;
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

async fn open(shared: &Shared, settings: &RemoteSettings, url: &HubUrl) -> Result<Greeted, String> {
    let connected =
        timeout(settings.dial_timeout, TcpStream::connect((&*url.host, url.port))).await;
    let mut tcp =
        connected.map_err(|_| "dial_timeout has passed")?.map_err(|why| why.to_string())?;
    let _ = tcp.set_nodelay(true);
    let (address, limit) = (tcp.peer_addr().ok(), settings.first_info_timeout);
    let mut own: HubTls = settings.tls.clone().unwrap_or_default();
    if own.settings.pinned_certs.is_empty() {
        // As in nats-server, the listener's pins apply to hubs too.
        let gate = shared.gate();
        let of_listener = gate.leaves.settings.listener.as_ref().and_then(|own| own.tls.as_ref());
        own.settings.pinned_certs =
            of_listener.map(|tls| tls.pinned_certs.clone()).unwrap_or_default();
    }
    let wants_tls = url.requires_tls || settings.tls.is_some();
    if url.is_websocket || own.settings.handshake_first {
        let mut stream: Box<dyn Duplex> = match wants_tls {
            true => Box::new(tls::connect(own, &url.tls_name, tcp).await?),
            false => Box::new(tcp),
        };
        if url.is_websocket {
            let upgraded =
                timeout(limit, upgrade::request(&mut stream, &url.to_string(), &url.path)).await;
            upgraded.map_err(|_| "WebSocket: the hub has not responded")??;
            stream = Box::new(Framed::to_server(stream, || "Client Closed"));
        }
        let greeting = read_greeting(&mut stream, limit).await?;
        return Ok(Greeted { stream, address, greeting });
    }
    let greeting = read_greeting(&mut tcp, limit).await?;
    let stream: Box<dyn Duplex> = match (wants_tls, greeting.tls_required) {
        (_, true) => Box::new(tls::connect(own, &url.tls_name, tcp).await?),
        (true, false) => return Err("the hub has no TLS on this port".into()),
        (false, false) => Box::new(tcp),
    };
    Ok(Greeted { stream, address, greeting })
}

/// The credentials for a hub that has sent this nonce.
fn log_in(settings: &RemoteSettings, url: &HubUrl, nonce: &str) -> Result<Connect, String> {
    let mut login = Connect::default();
    let named = [url].into_iter().chain(&settings.urls).find(|url| url.user.is_some());
    if let Some(HubUrl { user, password, .. }) = named {
        login.user.clone_from(user);
        login.pass.clone_from(password);
        login.auth_token = user.clone().filter(|_| password.is_none());
    }
    let signature = match &settings.signer {
        None => return Ok(login),
        Some(Signer::Seed(seed)) => {
            let (key, signature) =
                nkey::sign(seed, nonce.as_bytes()).ok_or("nkey: expected a seed")?;
            login.nkey = Some(key);
            signature
        }
        Some(Signer::Credentials(file)) => {
            let fault = |why: &dyn std::fmt::Display| format!("{}: {why}", file.display());
            let opened = std::fs::File::open(file).map_err(|why| fault(&why))?;
            let text = std::io::read_to_string(std::io::Read::take(opened, MAX_CREDENTIALS));
            let text = text.map_err(|why| fault(&why))?;
            let sign = |(jwt, seed): (&str, &str)| {
                Some((jwt.into(), nkey::sign(seed, nonce.as_bytes())?.1))
            };
            let signed = nkey::split_credentials(&text).and_then(sign);
            let (jwt, signature) =
                signed.ok_or_else(|| fault(&"expected a user JWT and an nkey seed"))?;
            login.jwt = Some(jwt);
            signature
        }
    };
    login.sig = Some(BASE64_URL_SAFE_NO_PAD.encode(signature));
    Ok(login)
}

/// Dials a hub, and hands the connection to the router.
async fn connect(
    shared: &Arc<Shared>,
    settings: &RemoteSettings,
    url: &HubUrl,
) -> Result<(Arc<Registered>, Box<dyn Duplex>), String> {
    let account = &settings.account;
    let user = shared.user_of_remote(account).ok_or("this server does not have the account")?;
    let Greeted { stream, address, greeting } = open(shared, settings, url).await?;
    let mut remote = Remote::default();
    remote.login = log_in(settings, url, &greeting.nonce)?;
    remote.is_hub = settings.is_hub;
    remote.is_websocket = url.is_websocket;
    remote.deny_imports.clone_from(&settings.deny_imports);
    remote.deny_exports.clone_from(&settings.deny_exports);
    remote.isolates = settings.isolates;
    remote.requests_isolation = settings.requests_isolation;
    let id = shared
        .route(|router| Leafnodes(router).connect(shared.now(), address, greeting, remote, user));
    Ok((Registered::new(Arc::clone(shared), id), stream))
}

/// Serves one connection until it ends, or until the remote is `removed`.
pub(super) async fn attempt(
    shared: &Arc<Shared>,
    settings: &RemoteSettings,
    url: &HubUrl,
    removed: &mut watch::Receiver<()>,
) -> Outcome {
    let connected = tokio::select! {
        connected = connect(shared, settings, url) => connected,
        _ = removed.changed() => return Outcome::default(),
    };
    let (connection, stream) = match connected {
        Ok(connected) => connected,
        Err(why) => return Outcome { failure: Some(why), ..Outcome::default() },
    };
    let evidence = Evidence { party: Party::Hub(settings.account.clone()), ..Evidence::default() };
    let mut pump = Pump::new(&connection, stream);
    let end_on_removal = async {
        let _ = removed.changed().await;
        connection.close(super::REMOVED);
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
