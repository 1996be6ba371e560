//! Establishes a connection to a NATS server: TCP, TLS and the login. For clients, it also checks that
//! no other JetStream answers in the account.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::BytesMut;
use jetwake::event::ClientMessage;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{self, ClientConfig};

use super::access::{self, NatsAccess, NatsError};
use super::codec::{self, Decoded, Op, PING, PONG};
use super::login::Login;
use super::probe;
use super::tls;
use super::urls::{Url, Urls, shown_host};
use crate::text::printable;
use crate::transport::Connection as Socket;

/// The default port of a server.
const CLIENT_PORT: u16 = 4222;
/// Timeout of the probe for another JetStream on the same API subjects.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Silence after which a server that must use TLS is taken to have `handshake_first`.
const TLS_FIRST_DELAY: Duration = Duration::from_millis(500);
/// Maximum size of a message during the handshake.
const MAX_HANDSHAKE_MESSAGE: usize = 1024 * 1024;

/// The fields of `INFO` that a connection uses.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Info {
    pub(super) max_payload: u64,
    headers: bool,
    tls_required: bool,
    tls_available: bool,
    /// The text that a holder of an nkey signs.
    nonce: String,
    /// The client addresses of the server's cluster.
    connect_urls: Vec<String>,
    /// A port for leaf nodes has one of these two.
    leafnode_urls: Vec<String>,
    info_on_connect: bool,
}

/// The address of one NATS server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Address {
    host: String,
    port: u16,
    /// The name that the server's certificate must have.
    tls_name: String,
    requires_tls: bool,
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", shown_host(&self.host), self.port)
    }
}

impl Address {
    /// The servers of this server's cluster, as its `INFO` lists them.
    pub(super) fn advertised(&self, info: &Info) -> Vec<Self> {
        let to_address = |Url { host, port, .. }: Url| {
            // Servers advertise IP addresses, which their certificates seldom have.
            let is_ip = host.parse::<IpAddr>().is_ok();
            let tls_name = if is_ip { self.tls_name.clone() } else { host.clone() };
            Self {
                host,
                port: port.unwrap_or(CLIENT_PORT),
                tls_name,
                requires_tls: self.requires_tls,
            }
        };
        info.connect_urls.iter().filter_map(|url| Url::parse("nats", url)).map(to_address).collect()
    }
}

/// The reason why an attempt to connect failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The server may be available later.
    #[error("{0}")]
    Unavailable(String),
    /// The server and this node's settings do not fit each other.
    #[error("{0}")]
    Rejected(String),
    #[error("the account has JetStream, which answers at {api} ({found})")]
    HasJetStream { api: String, found: String },
    #[error(transparent)]
    Settings(#[from] NatsError),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            // A server whose TLS handshake times out says so in plain text.
            None | Some(rustls::Error::InvalidMessage(_)) => Self::Unavailable(error.to_string()),
            Some(_) => Self::Rejected(format!("TLS: {error}{}", access::hint(&error))),
        }
    }
}

impl Failure {
    /// Whether a starting node that serves clients should keep trying.
    pub(super) const fn is_temporary(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }

    /// The error with which a starting node gives up.
    pub(super) fn into_error(self, servers: String) -> NatsError {
        match self {
            Self::Unavailable(why) | Self::Rejected(why) => NatsError::Ended { servers, why },
            Self::HasJetStream { api, found } => NatsError::HasJetStream { servers, api, found },
            Self::Settings(error) => error,
        }
    }
}

/// The settings for connecting to any server of one cluster.
#[derive(Clone)]
pub(super) struct Dialer {
    /// Whether the connection is for peers, as opposed to clients.
    pub(super) is_for_peers: bool,
    /// The configured servers.
    pub(super) servers: Vec<Address>,
    /// Whether another JetStream in the account keeps the node from connecting. That ends once the node
    /// has served clients.
    pub(super) probes: bool,
    /// The JetStream domain; empty if there is none.
    domain: String,
    login: Login,
    /// Built on first use, because loading the system's roots is slow.
    tls: Option<Arc<ClientConfig>>,
    name: String,
}

impl Dialer {
    /// A dialer for the connection that serves clients. Validates the settings and their files.
    pub(super) fn for_clients(
        access: &NatsAccess,
        probes: bool,
        name: &str,
    ) -> Result<Self, NatsError> {
        Ok(Self { probes, ..Self::new(access, format!("{name} for clients"))? })
    }

    /// A dialer for the connection to peers. Validates the settings and their files.
    pub(super) fn for_peers(access: &NatsAccess, name: &str) -> Result<Self, NatsError> {
        access.check_prefix()?;
        match Self::new(access, name.to_owned()) {
            Ok(dialer) => Ok(Self { is_for_peers: true, ..dialer }),
            // A key that cannot sign is a failed login, whose error also names the servers.
            Err(NatsError::File { path, why })
                if access.credentials.is_none() && why.kind() == io::ErrorKind::InvalidData =>
            {
                let why = format!("{}: {why}", path.display());
                Err(NatsError::Ended { servers: access.shown_servers(), why })
            }
            Err(error) => Err(error),
        }
    }

    fn new(access: &NatsAccess, name: String) -> Result<Self, NatsError> {
        let Urls { servers, user_info } = Urls::parse(&access.servers)?;
        if servers.iter().any(|url| url.scheme.starts_with("ws")) {
            return Err(NatsError::Settings("servers: WebSocket URLs are not supported"));
        }
        let to_address = |Url { scheme, host, port }: Url| Address {
            tls_name: host.clone(),
            host,
            requires_tls: scheme == "tls" || access.ca.is_some(),
            port: port.unwrap_or(CLIENT_PORT),
        };
        let (tls, login) = (access.custom_tls()?.map(Arc::new), Login::new(access, user_info));
        login.prove(b"")?;
        Ok(Self {
            is_for_peers: false,
            servers: servers.into_iter().map(to_address).collect(),
            probes: false,
            domain: access.domain.clone().unwrap_or_default(),
            login,
            tls,
            name,
        })
    }

    /// The prefix of the API's subjects, with its trailing dot.
    fn api(&self) -> String {
        if self.domain.is_empty() { "$JS.API.".into() } else { format!("$JS.{}.API.", self.domain) }
    }

    /// Connects to a server, and logs in.
    pub(super) async fn dial(
        &mut self,
        to: &Address,
        limit: Duration,
    ) -> Result<Handshake, Failure> {
        let timed_out = |_| Err(Failure::Unavailable("timed out".into()));
        timeout(limit, self.log_in(to)).await.unwrap_or_else(timed_out)
    }

    async fn log_in(&mut self, address: &Address) -> Result<Handshake, Failure> {
        let mut link = self.open(address).await?;
        if link.info.info_on_connect || !link.info.leafnode_urls.is_empty() {
            let why = "this is the server's port for leaves, expected that for clients";
            return Err(Failure::Rejected(why.into()));
        }
        if !link.info.headers && !self.is_for_peers {
            return Err(Failure::Rejected("the server does not support headers".into()));
        }
        let options = self.connect_options(&link.info.nonce)?;
        link.round_trip(&format!("CONNECT {options}\r\n")).await?;
        // The INFO with the account's own `max_payload` follows the first PONG.
        link.round_trip("").await?;
        if self.probes
            && let Some(found) = link.probe(&self.api()).await?
        {
            return Err(Failure::HasJetStream { api: format!("{}>", self.api()), found });
        }
        Ok(link)
    }

    /// Opens the socket, starts TLS if either side requires it, and reads the server's `INFO`.
    async fn open(&mut self, address: &Address) -> Result<Handshake, Failure> {
        let tcp = TcpStream::connect((address.host.as_str(), address.port)).await?;
        tcp.set_nodelay(true)?;
        let tls_first =
            address.requires_tls && timeout(TLS_FIRST_DELAY, tcp.peek(&mut [0])).await.is_err();
        let mut link = Handshake::new(Box::new(tcp));
        if tls_first {
            // The server may only have been slow, so a failure is no rejection.
            let secured = self.start_tls(address, link).await;
            link = secured.map_err(|why| Failure::Unavailable(why.to_string()))?;
        }
        let Op::Info(json) = link.next().await? else {
            return Err(Failure::Rejected("not a NATS server: expected INFO".into()));
        };
        link.info = parse_info(&json)?;
        if tls_first || !(address.requires_tls || link.info.tls_required) {
            return Ok(link);
        }
        if !link.info.tls_required && !link.info.tls_available {
            return Err(Failure::Rejected("the server does not offer TLS on this port".into()));
        }
        self.start_tls(address, link).await
    }

    async fn start_tls(&mut self, to: &Address, link: Handshake) -> Result<Handshake, Failure> {
        let config = match self.tls.take() {
            Some(config) => config,
            None => Arc::new(tls::config(None, None).map_err(NatsError::from)?),
        };
        self.tls = Some(Arc::clone(&config));
        let name = ServerName::try_from(to.tls_name.clone())
            .map_err(|why| Failure::Rejected(format!("TLS: {why}")))?;
        let socket = TlsConnector::from(config).connect(name, link.socket).await?;
        // Input that arrived before TLS is discarded.
        Ok(Handshake { info: link.info, ..Handshake::new(Box::new(socket)) })
    }

    /// The argument of `CONNECT`.
    fn connect_options(&self, nonce: &str) -> Result<Value, NatsError> {
        let mut options = json!({
                "name": self.name,
                "lang": "rust",
                "version": env!("CARGO_PKG_VERSION"),
                "protocol": 1,
                "verbose": false,
                "pedantic": false,
                // A node needs neither its own messages to peers, nor a status if none subscribes.
                "echo": !self.is_for_peers,
                "headers": true,
                "no_responders": !self.is_for_peers,
        });
        let proof = self.login.prove(nonce.as_bytes())?;
        if let Some(signature) = &proof.signature {
            options["sig"] = BASE64_URL_SAFE_NO_PAD.encode(signature).into();
        }
        for (key, value) in json!(proof).as_object().into_iter().flatten() {
            if !value.is_null() {
                options[key] = value.clone();
            }
        }
        Ok(options)
    }
}

fn parse_info(json: &[u8]) -> Result<Info, Failure> {
    serde_json::from_slice(json)
        .map_err(|why| Failure::Rejected(format!("invalid INFO: {}", printable(&why.to_string()))))
}

/// A connection that does not carry the node's messages yet.
pub(super) struct Handshake {
    pub(super) socket: Box<dyn Socket>,
    /// Input that is not decoded yet.
    pub(super) input: BytesMut,
    /// The server's latest `INFO`.
    pub(super) info: Info,
    /// The server's latest error, which explains why it closes the connection.
    error: Option<String>,
}

impl Handshake {
    fn new(socket: Box<dyn Socket>) -> Self {
        let (input, info) = (BytesMut::new(), Info::default());
        Self { socket, input, info, error: None }
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.socket.write_all(bytes).await?;
        self.socket.flush().await
    }

    /// Sends operations, and waits until the server has processed them.
    async fn round_trip(&mut self, operations: &str) -> Result<(), Failure> {
        self.send(&[operations.as_bytes(), PING].concat()).await?;
        while self.step().await? != Some(Op::Pong) {}
        Ok(())
    }

    /// Summarizes the answer of another JetStream, if there is one.
    async fn probe(&mut self, api: &str) -> Result<Option<String>, Failure> {
        self.send(probe::request(api).as_bytes()).await?;
        let answer = timeout(PROBE_TIMEOUT, self.message()).await.ok().transpose()?;
        self.round_trip(probe::END).await?;
        Ok(answer.and_then(|answer| probe::found(&answer.payload)))
    }

    async fn message(&mut self) -> Result<ClientMessage, Failure> {
        loop {
            if let Some(Op::Message(message, _)) = self.step().await? {
                return Ok(message);
            }
        }
    }

    /// Reads one operation, and returns it unless this function has handled it.
    async fn step(&mut self) -> Result<Option<Op>, Failure> {
        match self.next().await? {
            Op::Info(json) => self.info = parse_info(&json)?,
            Op::Ping => self.send(PONG).await?,
            Op::Error(text) => self.error = Some(printable(&text).to_lowercase()),
            other => return Ok(Some(other)),
        }
        Ok(None)
    }

    async fn next(&mut self) -> Result<Op, Failure> {
        loop {
            match codec::decode(&mut self.input, MAX_HANDSHAKE_MESSAGE) {
                Ok(Decoded::Op(op)) => return Ok(op),
                Ok(Decoded::Missing(length)) => self.input.reserve(length.max(4096)),
                Err(why) => return Err(Failure::Rejected(why.to_string())),
            }
            let read = self.socket.read_buf(&mut self.input).await;
            if matches!(read, Ok(1..)) {
                continue;
            }
            let is_temporary =
                |text: &str| ["timeout", "maximum"].iter().any(|it| text.contains(it));
            return Err(match (self.error.take(), read) {
                (Some(text), _) if is_temporary(&text) => Failure::Unavailable(text),
                (Some(text), _) => Failure::Rejected(text),
                (None, Err(error)) => error.into(),
                (None, Ok(_)) => Failure::Unavailable("the server closed the connection".into()),
            });
        }
    }
}
