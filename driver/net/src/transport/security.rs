//! Authentication: mutual TLS 1.3 with certificates from the cluster's certificate authority (CA).
//!
//! A server's certificate must belong to the name that the server gives, whether it dials or is
//! dialed. A client may have any name; its certificate sets its rights. Without TLS a name is not
//! verified, and every client has all rights.

use std::fmt;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use jetwake::time::Time;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{self, CertificateError, ClientConfig, ServerConfig, version};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::authorities::{Authorities, KEYS, Purpose};
use super::discovery::Routing;
use super::expiry::Expiry;
use super::identity::Identity;
use super::pem;
use super::tls::{TlsError, TlsFiles};
use super::trust::{ANY_SERVER, REVOCATIONS, Trust, explain};
use super::verifier::{ClientPolicy, ServerPolicy, Verifier};
use crate::{LOG, wall_clock};

/// The security of connections: plain TCP or mutual TLS.
#[derive(Clone)]
pub enum Security {
    /// Plain TCP, without authentication: anyone who can reach the port is trusted.
    Plaintext,
    /// Mutual TLS.
    Tls(Tls),
}

/// A loaded TLS configuration.
#[derive(Clone)]
pub struct Tls {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    verifier: Arc<Verifier<Trust>>,
    authorities: Arc<Authorities>,
    expiries: [Expiry; 2],
    /// The identity in this side's certificate, and the certificate's path.
    own: Arc<(Identity, PathBuf)>,
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Plaintext => "Plaintext",
            Self::Tls(_) => "Tls",
        })
    }
}

/// An established byte stream, with or without TLS.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

impl Security {
    /// Reads and checks the files. Logs a warning if the certificate or its CA expires within 30
    /// days.
    ///
    /// # Errors
    /// [`TlsError`] names the file. An expired or revoked certificate is an error.
    pub fn load(files: &TlsFiles) -> Result<Self, TlsError> {
        Self::load_for(files, None)
    }

    /// Like [`load`](Self::load), within the restrictions of a server's routes.
    pub fn load_for(files: &TlsFiles, routing: Option<&Routing>) -> Result<Self, TlsError> {
        let mut provider = crate::crypto::provider();
        provider.kx_groups = routing.and_then(|it| it.curves.clone()).unwrap_or(provider.kx_groups);
        let provider = Arc::new(provider);
        let authorities = Arc::new(Authorities::load(&files.ca)?);
        let trust = Trust::new(&files.ca, Arc::clone(&authorities))?;
        let chain = pem::certificates(&files.certificate)?;
        let key = pem::key(&files.key)?;
        let expiries = Expiry::of(files, &chain, &authorities.certificates)?;
        let now = wall_clock();
        expiries.iter().try_for_each(|expiry| expiry.check(now))?;
        check_own(files, &trust, &chain)?;
        let own = Identity::of(&chain[0])
            .map_err(|why| TlsError::file(&files.certificate, "a valid certificate", why))?;
        let own = Arc::new((own, files.certificate.clone()));
        let pair = |why| TlsError::Pair {
            certificate: files.certificate.clone(),
            key: files.key.clone(),
            why,
        };
        let verifier = Arc::new(Verifier::new(trust, &provider));
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&version::TLS13])
            .map_err(pair)?
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(pair)?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&version::TLS13])
            .map_err(pair)?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_auth_cert(chain, key)
            .map_err(pair)?;
        let (acceptor, connector) = (Arc::new(server).into(), Arc::new(client).into());
        let security = Self::Tls(Tls { acceptor, connector, verifier, authorities, expiries, own });
        security.warn_of_expiry();
        Ok(security)
    }

    /// The time at which the certificate or its CA expires, whichever is first; none without TLS.
    pub fn expires(&self) -> Option<Time> {
        self.expiries().iter().map(|expiry| expiry.at).min()
    }

    /// Checks that peers would accept this side's certificate as that of the server `name`.
    pub fn check_server(&self, name: &str, peers: &[String]) -> Result<(), TlsError> {
        let Self::Tls(tls) = self else { return Ok(()) };
        let (own, path) = &*tls.own;
        own.check_server(name, peers)
            .map_err(|why| TlsError::file(path, "this server's certificate", why))
    }

    pub(super) fn warn_of_expiry(&self) {
        self.expiries().iter().for_each(|expiry| expiry.warn(wall_clock()));
    }

    fn expiries(&self) -> &[Expiry] {
        match self {
            Self::Plaintext => &[],
            Self::Tls(tls) => &tls.expiries,
        }
    }

    /// The server's side of a new connection. Under TLS it also returns the client's certificate.
    pub(super) async fn accept(
        &self,
        stream: TcpStream,
    ) -> std::io::Result<(Box<dyn Connection>, Option<Proof>)> {
        match self {
            Self::Plaintext => Ok((Box::new(stream), None)),
            Self::Tls(tls) => {
                let stream = tls.acceptor.accept(stream).await?;
                let proof = Proof::new(tls, stream.get_ref().1.peer_certificates(), None)?;
                Ok((Box::new(stream), Some(proof)))
            }
        }
    }

    /// The client's side of a new connection. The server's certificate must contain `name`. Without
    /// one, the caller checks the certificate's names.
    pub(super) async fn connect(
        &self,
        stream: TcpStream,
        name: Option<&str>,
    ) -> std::io::Result<(Box<dyn Connection>, Option<Proof>)> {
        match self {
            Self::Plaintext => Ok((Box::new(stream), None)),
            Self::Tls(tls) => {
                let name = ServerName::try_from(name.unwrap_or(ANY_SERVER).to_owned())
                    .map_err(std::io::Error::other)?;
                let stream = tls.connector.connect(name.clone(), stream);
                let stream = stream.await.map_err(in_handshake)?;
                let proof = Proof::new(tls, stream.get_ref().1.peer_certificates(), Some(name))?;
                Ok((Box::new(stream), Some(proof)))
            }
        }
    }

    /// Verifies the certificate of an open connection again, as of the time of its handshake: a
    /// peer that has renewed its certificate since then keeps its connections.
    pub(super) fn recheck(&self, proof: Option<&Proof>) -> Result<(), String> {
        let Self::Tls(Tls { verifier, authorities, .. }) = self else { return Ok(()) };
        let Some(Proof { certificate, intermediates, dialed, verified, .. }) = proof else {
            return Err("this node now requires TLS".into());
        };
        let trust = verifier.policy();
        let checked = match dialed {
            None => trust.check_client(certificate, intermediates, *verified),
            Some(name) => trust.check_server(certificate, intermediates, name, *verified),
        };
        checked.map_err(|error| explain(&error).unwrap_or_else(|| error.to_string()))?;
        let chain = [std::slice::from_ref(certificate), intermediates].concat();
        let check = |purpose| authorities.check(&chain, purpose, *verified);
        check(Purpose::Client).or_else(|why| check(Purpose::Server).map_err(|_| why))
    }
}

/// Reports at once why the other side would reject a node's or client's own certificate.
fn check_own(
    files: &TlsFiles,
    trust: &Trust,
    chain: &[CertificateDer<'_>],
) -> Result<(), TlsError> {
    use CertificateError::{
        BadSignature, Other, Revoked, UnknownIssuer,
        UnsupportedSignatureAlgorithmContext as Algorithm,
        UnsupportedSignatureAlgorithmForPublicKeyContext as KeyAlgorithm,
    };
    let Some((own, intermediates)) = chain.split_first() else { return Ok(()) };
    let (certificate, ca) = (&files.certificate, files.ca.display());
    match trust.check_client(own, intermediates, UnixTime::now()) {
        Err(rustls::Error::InvalidCertificate(Revoked)) => {
            let why = format!("it is revoked in {ca}");
            return Err(TlsError::file(certificate, "a valid certificate", why));
        }
        Err(why @ rustls::Error::InvalidCertRevocationList(_)) => {
            return Err(TlsError::file(&files.ca, REVOCATIONS, why));
        }
        Err(rustls::Error::InvalidCertificate(Algorithm { .. } | KeyAlgorithm { .. })) => {
            return Err(TlsError::file(certificate, "a supported signature", KEYS));
        }
        Err(rustls::Error::InvalidCertificate(Other(why))) => {
            tracing::warn!(target: LOG, "a server with {ca} refuses {}: {why}", certificate.display());
        }
        // Not an error: the other side's CA file may differ from this one.
        Err(rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature)) => {
            let certificate = certificate.display();
            tracing::warn!(target: LOG, "{certificate} is from another certificate authority (CA) than {ca}");
        }
        _ => {}
    }
    Ok(())
}

/// Adds a hint to a handshake error. A node without TLS reads the start of the handshake as an
/// invalid frame, and closes the connection.
fn in_handshake(error: std::io::Error) -> std::io::Error {
    match error.kind() {
        ErrorKind::UnexpectedEof => std::io::Error::new(
            error.kind(),
            "the other side ended the TLS handshake: does it run with --insecure-plaintext?",
        ),
        _ => error,
    }
}

/// The other side's certificate, verified by a handshake.
pub(super) struct Proof {
    pub(super) identity: Identity,
    pub(super) certificate: CertificateDer<'static>,
    intermediates: Vec<CertificateDer<'static>>,
    /// The name that this side dialed; none if it accepted the connection.
    dialed: Option<ServerName<'static>>,
    verified: UnixTime,
}

impl Proof {
    pub(super) fn is_valid_for(&self, host: &str) -> bool {
        let certificate = rustls::server::ParsedCertificate::try_from(&self.certificate).ok();
        let pair = certificate.zip(ServerName::try_from(host).ok());
        pair.is_some_and(|(certificate, host)| {
            rustls::client::verify_server_name(&certificate, &host).is_ok()
        }) || self.identity.has_wildcard_for(host)
    }

    fn new(
        tls: &Tls,
        chain: Option<&[CertificateDer<'static>]>,
        dialed: Option<ServerName<'static>>,
    ) -> std::io::Result<Self> {
        let Some([certificate, intermediates @ ..]) = chain else {
            return Err(std::io::Error::other("the other side presented no certificate"));
        };
        let identity = Identity::of(certificate).map_err(std::io::Error::other)?;
        let check =
            |purpose| tls.authorities.check(chain.unwrap_or_default(), purpose, UnixTime::now());
        let checked = match dialed {
            Some(_) => check(Purpose::Server),
            None if identity.rights.marker().is_some() => {
                check(Purpose::Client).or_else(|_| check(Purpose::Server))
            }
            None => check(Purpose::Client),
        };
        checked.map_err(std::io::Error::other)?;
        Ok(Self {
            identity,
            certificate: certificate.clone(),
            intermediates: intermediates.to_vec(),
            dialed,
            verified: UnixTime::now(),
        })
    }
}

/// Whether this server name is valid in a certificate: a DNS name, and not an IP address.
pub fn can_be_certified(name: &str) -> bool {
    name.parse::<IpAddr>().is_err() && ServerName::try_from(name).is_ok()
}
