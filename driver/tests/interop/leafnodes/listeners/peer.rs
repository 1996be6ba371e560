//! A client or a leaf node that speaks the protocol by hand, over TCP or WebSocket.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tungstenite::{ClientRequestBuilder, HandshakeError, Message, WebSocket};

use crate::support::PATIENCE;

/// The kinds of connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Client,
    WebClient,
    Leaf,
    WebLeaf,
}

/// What a peer presents. An empty text is nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Offer {
    /// The path of its certificate and key in the directory of keys, without their extensions.
    pub(super) certificate: &'static str,
    /// Fields of its `CONNECT`, each with a comma at its end.
    pub(super) fields: &'static str,
    pub(super) origin: &'static str,
    pub(super) cookie: &'static str,
    pub(super) has_only_tls_1_2: bool,
}

trait Duplex: Read + Write {}

impl<S: Read + Write> Duplex for S {}

enum Transport {
    Plain(Box<dyn Duplex>),
    Framed(Box<WebSocket<Box<dyn Duplex>>>),
}

pub(super) struct Peer {
    transport: Transport,
    input: Vec<u8>,
}

/// An error is the server's refusal. Its silence is none, and fails the test.
fn unless_refused<T>(result: io::Result<T>) -> Option<T> {
    let is_silence =
        |error: &io::Error| [ErrorKind::WouldBlock, ErrorKind::TimedOut].contains(&error.kind());
    assert!(!result.as_ref().is_err_and(is_silence), "the server does not respond");
    result.ok()
}

fn as_io(error: tungstenite::Error) -> io::Error {
    match error {
        tungstenite::Error::Io(error) => error,
        other => io::Error::other(other),
    }
}

fn secure(stream: Box<dyn Duplex>, keys: &Path, offer: Offer) -> Box<dyn Duplex> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(keys.join("ca.pem")).unwrap()).unwrap();
    let versions = match offer.has_only_tls_1_2 {
        true => &[&tokio_rustls::rustls::version::TLS12][..],
        false => tokio_rustls::rustls::DEFAULT_VERSIONS,
    };
    let builder =
        ClientConfig::builder_with_provider(Arc::new(jetwake_net::internals::crypto::provider()));
    let builder = builder.with_protocol_versions(versions).unwrap().with_root_certificates(roots);
    let config = if offer.certificate.is_empty() {
        builder.with_no_client_auth()
    } else {
        let file = |extension| keys.join(offer.certificate).with_extension(extension);
        let chain = vec![CertificateDer::from_pem_file(file("pem")).unwrap()];
        builder
            .with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(file("key")).unwrap())
            .unwrap()
    };
    let session = ClientConnection::new(config.into(), "localhost".try_into().unwrap()).unwrap();
    Box::new(StreamOwned::new(session, stream))
}

impl Peer {
    /// Connects, and reads the `INFO`. `is_wss` says whether the port for WebSocket has TLS.
    pub(super) fn open(
        kind: Kind,
        address: &str,
        is_wss: bool,
        keys: &Path,
        offer: Offer,
    ) -> Option<Self> {
        let socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut stream: Box<dyn Duplex> = Box::new(socket.try_clone().unwrap());
        let path = match kind {
            Kind::Client | Kind::Leaf => {
                let mut peer = Self { transport: Transport::Plain(stream), input: Vec::new() };
                if peer.line()?.contains(r#""tls_required":true"#) {
                    peer.transport = Transport::Plain(secure(Box::new(socket), keys, offer));
                }
                return Some(peer);
            }
            Kind::WebClient => "",
            Kind::WebLeaf => "leafnode",
        };
        if is_wss {
            stream = secure(stream, keys, offer);
        }
        let mut request =
            ClientRequestBuilder::new(format!("ws://localhost/{path}").parse().unwrap());
        for (name, value) in [("Origin", offer.origin), ("Cookie", offer.cookie)] {
            if !value.is_empty() {
                request = request.with_header(name, value);
            }
        }
        let upgraded = tungstenite::client(request, stream).map_err(|error| match error {
            HandshakeError::Interrupted(_) => ErrorKind::WouldBlock.into(),
            HandshakeError::Failure(error) => as_io(error),
        });
        let (framed, _) = unless_refused(upgraded)?;
        let mut peer = Self { transport: Transport::Framed(Box::new(framed)), input: Vec::new() };
        peer.line().map(|_| peer)
    }

    /// Returns the peer if the server admits it.
    pub(super) fn log_in(mut self, offer: Offer) -> Option<Self> {
        let fields = offer.fields;
        self.send(&format!("CONNECT {{{fields}\"version\":\"2.15.4\",\"verbose\":false}}\r\n"))?;
        self.is_served().then_some(self)
    }

    /// Whether the server responds to a `PING`, and does not end the connection.
    pub(super) fn is_served(&mut self) -> bool {
        self.send("PING\r\n").is_some() && self.verdict().is_some_and(|line| line == "PONG")
    }

    /// The next `PONG` or error.
    pub(super) fn verdict(&mut self) -> Option<String> {
        std::iter::from_fn(|| self.line()).find(|line| line == "PONG" || line.starts_with("-ERR"))
    }

    fn send(&mut self, text: &str) -> Option<()> {
        unless_refused(match &mut self.transport {
            Transport::Plain(stream) => stream.write_all(text.as_bytes()),
            Transport::Framed(framed) => {
                framed.send(Message::binary(text.to_owned())).map_err(as_io)
            }
        })
    }

    fn line(&mut self) -> Option<String> {
        while self.input.last() != Some(&b'\n') {
            match &mut self.transport {
                // One byte at a time, because TLS may follow the line.
                Transport::Plain(stream) => {
                    let mut byte = [0];
                    unless_refused(stream.read_exact(&mut byte))?;
                    self.input.extend(byte);
                }
                Transport::Framed(framed) => match unless_refused(framed.read().map_err(as_io))? {
                    Message::Close(_) => return None,
                    message => self.input.extend(message.into_data()),
                },
            }
        }
        let end = self.input.iter().position(|byte| *byte == b'\n')?;
        Some(String::from_utf8_lossy(self.input.drain(..=end).as_slice()).trim_end().into())
    }
}
