//! Establishes a connection to a NATS server: TCP, TLS and the login. For clients, it also checks that
//! the JetStream API reaches this node and no other JetStream.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::BytesMut;
use jetwake::event::{ClientEvent, ClientMessage};
use jetwake::subject::matches;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{self, ClientConfig};

use super::access::{self, NatsAccess, NatsError};
use super::codec::{self, Decoded, Dialect, Op, PING, PONG};
use super::info::Info;
use super::login::Login;
use super::probe::{self, Probe};
use super::tls;
use super::urls::{Url, Urls, shown_host};
use crate::text::printable;
use crate::transport::Connection as Socket;
use crate::transport::body::Hello;

/// The default ports of a server.
const CLIENT_PORT: u16 = 4222;
const LEAF_PORT: u16 = 7422;
/// Timeout of the probe for another JetStream on the same API subjects.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The subject of messages that only try a size. No permission denies a subject below `_R_`.
const TRIAL_SUBJECT: &str = "_R_.jetwake";
/// Silence after which a server that must use TLS is taken to have `handshake_first`.
const TLS_FIRST_DELAY: Duration = Duration::from_millis(500);
/// Maximum size of a message during the handshake.
const MAX_HANDSHAKE_MESSAGE: usize = 1024 * 1024;
/// The nats-server release whose leaf protocol this node speaks. A server may demand a minimum.
const LEAF_VERSION: &str = "2.15.3";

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
    /// The servers of this server's cluster, as its `INFO` lists them for a client. A leaf uses only
    /// configured addresses: even a single server advertises its own, which would bypass a proxy.
    pub(super) fn advertised(&self, info: &Info) -> Vec<Self> {
        let urls = info.connect_urls.iter().filter(|_| !info.is_from_leaf_port());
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
        urls.filter_map(|url| Url::parse("nats", url)).map(to_address).collect()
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
    /// The server's configuration keeps the JetStream API from the leaf.
    #[error("{0}")]
    Withheld(String),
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
        matches!(self, Self::Unavailable(_) | Self::Withheld(_))
    }

    /// The error with which a starting node gives up.
    pub(super) fn into_error(self, servers: String) -> NatsError {
        #[cfg(feature = "nats")]
        if let Some(why) = super::compat::connect_error(&self) {
            return NatsError::Connect { servers, why };
        }
        match self {
            Self::Unavailable(why) | Self::Withheld(why) | Self::Rejected(why) => {
                NatsError::Ended { servers, why }
            }
            Self::HasJetStream { api, found } => NatsError::HasJetStream { servers, api, found },
            Self::Settings(error) => error,
        }
    }
}

/// The settings for connecting to any server of one cluster.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) dialect: Dialect,
    /// Whether the connection is for peers, as opposed to clients.
    pub(super) is_for_peers: bool,
    /// The configured servers.
    pub(super) servers: Vec<Address>,
    /// Whether another JetStream in the account keeps the node from connecting. Once the node has
    /// served clients, only the JetStream of a leaf's own server does.
    pub(super) probes: bool,
    /// The JetStream domain; empty if there is none.
    domain: String,
    login: Login,
    /// Built on first use, because loading the system's roots is slow.
    tls: Option<Arc<ClientConfig>>,
    name: String,
    cluster: String,
}

impl Dialer {
    /// A dialer for the connection that serves clients. Validates the settings and their files.
    pub(super) fn for_clients(
        access: &NatsAccess,
        dialect: Dialect,
        probes: bool,
        hello: &Hello,
    ) -> Result<Self, NatsError> {
        let name = match dialect {
            Dialect::Client => format!("{} for clients", hello.name),
            Dialect::Leaf => hello.name.clone(),
        };
        // A server passes nothing between leaves of one cluster name, and refuses its own name.
        let cluster = ["jetwake", &hello.cluster].into_iter().chain(access.domain.as_deref());
        let cluster = cluster.collect::<Vec<_>>().join("-").replace(char::is_whitespace, "_");
        Ok(Self { probes, cluster, ..Self::new(access, dialect, name)? })
    }

    /// A dialer for the connection to peers. Validates the settings and their files.
    pub(super) fn for_peers(access: &NatsAccess, name: &str) -> Result<Self, NatsError> {
        access.check_prefix()?;
        match Self::new(access, Dialect::Client, name.to_owned()) {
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

    fn new(access: &NatsAccess, dialect: Dialect, name: String) -> Result<Self, NatsError> {
        let Urls { servers, user_info } = Urls::parse(&access.servers)?;
        if servers.iter().any(|url| url.scheme.starts_with("ws")) {
            return Err(NatsError::Settings("servers: WebSocket URLs are not supported"));
        }
        let to_address = |Url { scheme, host, port }: Url| Address {
            tls_name: host.clone(),
            host,
            requires_tls: scheme == "tls" || access.ca.is_some(),
            port: port.unwrap_or(if dialect == Dialect::Leaf { LEAF_PORT } else { CLIENT_PORT }),
        };
        let (tls, login) = (access.custom_tls()?.map(Arc::new), Login::new(access, user_info));
        login.prove(b"")?;
        Ok(Self {
            dialect,
            is_for_peers: false,
            servers: servers.into_iter().map(to_address).collect(),
            probes: false,
            domain: access.domain.clone().unwrap_or_default(),
            login,
            tls,
            name,
            cluster: String::new(),
        })
    }

    /// The prefix of the API's subjects, with its trailing dot.
    pub(super) fn api(&self) -> String {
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
        if link.info.is_from_leaf_port() != (self.dialect == Dialect::Leaf) {
            return Err(Failure::Rejected(String::from(match self.dialect {
                Dialect::Client => {
                    "this is the server's port for leaves, expected that for clients"
                }
                Dialect::Leaf => {
                    "this is not the server's port for leaves, which its configuration sets with \
                     `leafnodes { listen: \"127.0.0.1:7422\" }`"
                }
            })));
        }
        if !link.info.headers && !self.is_for_peers {
            return Err(Failure::Rejected("the server does not support headers".into()));
        }
        let options = self.connect_options(&link.info.nonce)?;
        link.round_trip(&format!("CONNECT {options}\r\n")).await?;
        match self.dialect {
            Dialect::Leaf => {
                self.check_api_reaches_leaf(&mut link).await?;
                // A leaf gets no 503, so it only asks if something subscribes.
                let probe = Probe::new(self.api());
                if (self.probes || link.info.jetstream)
                    && probe.is_allowed(&link.info)
                    && link.may_reach(&probe)
                    && let Some(found) = link.probe(&probe).await?
                {
                    let api = format!("{}>", probe.api);
                    return Err(Failure::Withheld(probe::second_jetstream(&api, &found)));
                }
            }
            Dialect::Client => {
                // The INFO with the account's own `max_payload` follows the first PONG.
                link.round_trip("").await?;
                if self.probes
                    && let Some(found) = link.probe(&Probe::new(self.api())).await?
                {
                    return Err(Failure::HasJetStream { api: format!("{}>", self.api()), found });
                }
            }
        }
        Ok(link)
    }

    /// Whether the server accepts a message of this size from a new leaf connection. The trial
    /// announces the message and ends the connection, so nothing is published.
    pub(super) async fn accepts(mut self, address: &Address, size: u64) -> Result<bool, Failure> {
        // Under the node's own name, the server would close the connection that serves clients.
        self.name += "-max_payload";
        let mut link = self.open(address).await?;
        let mut options = self.connect_options(&link.info.nonce)?;
        // This spares the server from listing the subscriptions of other leaves.
        options["isolate"] = true.into();
        link.round_trip(&format!("CONNECT {options}\r\n")).await?;
        link.send(format!("LMSG {TRIAL_SUBJECT} {size}\r\n").as_bytes()).await?;
        // The server may have closed the connection already.
        let _ = link.socket.shutdown().await;
        while let Ok(op) = link.next().await {
            if let Op::Error(text) = op {
                return match text.to_lowercase().contains("maximum payload") {
                    true => Ok(false),
                    false => Err(Failure::Unavailable(printable(&text).to_string())),
                };
            }
        }
        Ok(true)
    }

    /// Opens the socket, starts TLS if either side requires it, and reads the server's `INFO`.
    async fn open(&mut self, address: &Address) -> Result<Handshake, Failure> {
        let tcp = TcpStream::connect((address.host.as_str(), address.port)).await?;
        tcp.set_nodelay(true)?;
        let tls_first =
            address.requires_tls && timeout(TLS_FIRST_DELAY, tcp.peek(&mut [0])).await.is_err();
        let mut link = Handshake::new(self.dialect, Box::new(tcp));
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
        Ok(Handshake { info: link.info, ..Handshake::new(self.dialect, Box::new(socket)) })
    }

    /// The argument of `CONNECT`.
    fn connect_options(&self, nonce: &str) -> Result<Value, NatsError> {
        let mut options = match self.dialect {
            Dialect::Client => json!({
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
            }),
            // With a remote account, the server closes an earlier connection of the same node.
            Dialect::Leaf => json!({
                "name": self.name,
                "server_id": self.name,
                "cluster": self.cluster,
                "remote_account": "$G",
                "domain": self.domain,
                "version": LEAF_VERSION,
                // From this level on, a server expects the leaf to report its hop of a trace.
                "protocol": 3,
                "headers": true,
            }),
        };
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

    /// Fails if the server withholds the API. It does so silently for a subscription with
    /// wildcards, but refuses a literal one. Upstream: `addLeafNodeConnection`.
    async fn check_api_reaches_leaf(&self, link: &mut Handshake) -> Result<(), Failure> {
        let api = self.api();
        let Info { jetstream, domain, .. } = &link.info;
        if *jetstream && api == format!("$JS.{domain}.API.") {
            let why =
                format!("the server's own JetStream has the domain {domain:?}: choose another");
            return Err(Failure::Withheld(why));
        }
        let subject = format!("{api}PROBE");
        if !link.info.import.allows(subject.as_bytes()) {
            let why =
                format!("the permissions of the leaf's user must allow subscribing to {api}>");
            return Err(Failure::Withheld(why));
        }
        match link.round_trip(&format!("LS+ {subject}\r\nLS- {subject}\r\n")).await {
            Err(Failure::Rejected(why)) if why.starts_with("permissions violation") => {}
            result => {
                if api != "$JS.API." {
                    // The server may withhold these from a leaf with a domain.
                    link.info.import.deny.extend(["$JS.API.>", "$KV.>", "$OBJ.>"].map(Into::into));
                }
                return result;
            }
        }
        Err(Failure::Withheld(format!(
            "the server withholds {api}> from this leaf: add the line `default_js_domain {{ {:?}: \
             \"\" }}` to its configuration and restart it, or give jetwake a domain (--domain) if \
             the account has JetStream",
            link.info.remote_account
        )))
    }
}

fn parse_info(json: &[u8]) -> Result<Info, Failure> {
    serde_json::from_slice(json)
        .map_err(|why| Failure::Rejected(format!("invalid INFO: {}", printable(&why.to_string()))))
}

/// A connection that does not carry the node's messages yet.
pub(super) struct Handshake {
    dialect: Dialect,
    pub(super) socket: Box<dyn Socket>,
    /// Input that is not decoded yet.
    pub(super) input: BytesMut,
    /// The server's latest `INFO`.
    pub(super) info: Info,
    /// The interest that the server has reported so far.
    pub(super) interest: Vec<ClientEvent>,
    /// The server's latest error, which explains why it closes the connection.
    error: Option<String>,
}

impl Handshake {
    fn new(dialect: Dialect, socket: Box<dyn Socket>) -> Self {
        let (input, info) = (BytesMut::new(), Info::default());
        Self { dialect, socket, input, info, interest: Vec::new(), error: None }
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

    /// Publishes a message of this size that no subscriber receives. Fails if the server closes the leaf's
    /// connection because of it.
    pub(super) async fn send_trial(&mut self, size: u64) -> Result<(), Failure> {
        if self.has_subscriber(|filter| matches(filter, TRIAL_SUBJECT.as_bytes())) {
            return Ok(());
        }
        let payload = "x".repeat(usize::try_from(size).unwrap_or_default());
        self.round_trip(&format!("LMSG {TRIAL_SUBJECT} {size}\r\n{payload}\r\n")).await
    }

    fn has_subscriber(&self, fits: impl Fn(&[u8]) -> bool) -> bool {
        let is_one = |event: &ClientEvent| matches!(event, ClientEvent::Interest { subject, .. } if fits(subject));
        self.interest.iter().any(is_one)
    }

    /// Whether the server has reported a subscriber that may answer a probe.
    pub(super) fn may_reach(&self, probe: &Probe) -> bool {
        self.has_subscriber(|filter| probe.may_reach(filter))
    }

    /// Summarizes the answer of another JetStream, if there is one.
    async fn probe(&mut self, probe: &Probe) -> Result<Option<String>, Failure> {
        self.send(probe.request(self.dialect).as_bytes()).await?;
        let answer = timeout(PROBE_TIMEOUT, self.message()).await.ok().transpose()?;
        self.round_trip(&probe.end(self.dialect)).await?;
        Ok(answer.and_then(|answer| Probe::found(&answer.payload)))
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
            Op::Interest { subject, queue, present } => {
                self.interest.push(ClientEvent::Interest { subject, queue, present });
            }
            other => return Ok(Some(other)),
        }
        Ok(None)
    }

    async fn next(&mut self) -> Result<Op, Failure> {
        loop {
            match codec::decode(self.dialect, &mut self.input, MAX_HANDSHAKE_MESSAGE) {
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
