//! TLS for clients: the server's certificate, and the check of theirs.

pub(crate) mod algorithms;
pub(crate) mod names;

use std::cell::Cell;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use jetwake::Time;
use jetwake_auth::internals::TlsSession;
use jetwake_net::internals::authorities::{
    Authorities, KEYS, Purpose, REVOKED, describe, warn_of_expiry,
};
use jetwake_net::internals::pem;
use jetwake_net::internals::verifier::{ClientPolicy, Verifier};
use ring::digest::{SHA256, digest};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{
    ClientHello, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier,
};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{
    CipherSuite, DistinguishedName, Error, ProtocolVersion, RootCertStore, ServerConfig,
};
use tokio_rustls::server::TlsStream;
use x509_parser::prelude::{X509Certificate, parse_x509_certificate};

use crate::aside;
use crate::config::ClientTls;

/// The reasons for closing a connection.
pub(crate) const NOT_PINNED: &str = "TLS Certificate Not Pinned";
const NO_CERTIFICATE: &str = "TLS Certificate Required";

/// Parts of the errors of rustls, each with a remedy.
const REMEDIES: [(&str, &str); 10] = [
    ("UnknownIssuer", "its CA must be in ca_file, and the client must send any intermediates"),
    (
        "NameConstraintViolation",
        "an issuer excludes one of its names, or constrains a kind other than DNS names and IP addresses, which is not supported",
    ),
    (
        "UnsupportedCriticalExtension",
        "issue it again without marking its policies or unknown extensions as critical",
    ),
    ("extended key usage", "issue it again with the extended key usage clientAuth"),
    ("UnsupportedCertVersion", "issue it again as X.509 version 3, by giving it any extension"),
    ("CaUsedAsEndEntity", "issue it again with CA:FALSE"),
    ("UnsupportedSignatureAlgorithm", KEYS),
    ("parse private key", KEYS),
    ("no certificates", "the client has none, or one with a key of P-521, which it must replace"),
    (
        "peer is incompatible",
        "the client must support one of the versions, cipher suites and curves of the server",
    ),
];

fn explain(error: &dyn std::fmt::Display) -> String {
    let mut text = error.to_string();
    // This error goes on to list all algorithms in hexadecimal.
    text.truncate(text.find("Context { signature_algorithm_id").unwrap_or(text.len()));
    let remedy = REMEDIES.iter().find(|(part, _)| text.contains(part));
    remedy.map_or_else(|| text.clone(), |(_, remedy)| format!("{text}: {remedy}"))
}

tokio::task_local! {
    /// The certificates that the client of the current handshake has presented, if they were refused.
    static REFUSED: Cell<String>;
}

/// Accepts the clients of a CA file, and notes whose certificate it refuses.
#[derive(Debug)]
struct ListenerPolicy {
    chains: Arc<dyn ClientCertVerifier>,
    authorities: Arc<Authorities>,
}

impl ClientPolicy for ListenerPolicy {
    fn check_client(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.authorities.lists(own, Purpose::Client, now) {
            return Ok(());
        }
        self.chains.verify_client_cert(own, intermediates, now).map(drop).inspect_err(|_| {
            _ = REFUSED.try_with(|it| it.set(presented([own].into_iter().chain(intermediates))));
        })
    }

    fn requires_certificate(&self) -> bool {
        self.chains.client_auth_mandatory()
    }

    fn issuers(&self) -> &[DistinguishedName] {
        self.chains.root_hint_subjects()
    }
}

/// Whether a certificate's key is among the pins, if there are any.
pub(crate) fn is_pinned(pins: &[[u8; 32]], certificate: Option<&CertificateDer<'_>>) -> bool {
    let parsed = || certificate.and_then(|der| parse_x509_certificate(der).ok());
    let key = || parsed().map(|(_, parsed)| digest(&SHA256, parsed.public_key().raw));
    pins.is_empty() || key().is_some_and(|key| pins.iter().any(|pin| pin == key.as_ref()))
}

fn presented<'a>(chain: impl Iterator<Item = &'a CertificateDer<'a>>) -> String {
    format!(" (presented: {})", describe(&chain.collect::<Vec<_>>()))
}

/// The server's certificates. A client gets the first that suits it, or else the first.
#[derive(Debug)]
struct Certificates(Vec<Arc<CertifiedKey>>);

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().and_then(|it| ServerName::try_from(it).ok());
        let has = |own: &CertifiedKey, name| {
            verify_server_name(&ParsedCertificate::try_from(own.end_entity_cert()?)?, name)
        };
        let suits = |own: &&Arc<CertifiedKey>| {
            own.key.choose_scheme(hello.signature_schemes()).is_some()
                && name.as_ref().is_none_or(|name| has(own, name).is_ok())
        };
        self.0.iter().find(suits).or(self.0.first()).cloned()
    }
}

/// The result of a handshake.
#[derive(Clone)]
pub(crate) struct Proof {
    /// The client's certificates, if it has presented any.
    chain: Vec<CertificateDer<'static>>,
    accepted: UnixTime,
    version: Option<ProtocolVersion>,
    suite: Option<CipherSuite>,
}

impl Proof {
    pub(crate) fn certificate(&self) -> Option<X509Certificate<'_>> {
        parse_x509_certificate(self.chain.first()?).ok().map(|(_, certificate)| certificate)
    }

    /// Names the certificates, at the end of a line in the log.
    pub(crate) fn describe(&self) -> String {
        if self.chain.is_empty() { String::new() } else { presented(self.chain.iter()) }
    }
}

/// The handshakes of the current second.
struct Rate {
    since: Instant,
    count: usize,
}

pub(crate) struct Tls {
    acceptor: TlsAcceptor,
    /// The issuers of the clients' certificates, if the server asks for any.
    authorities: Option<Arc<Authorities>>,
    /// The files of the server's certificates and of those issuers, as they were loaded.
    files: Vec<(PathBuf, Vec<CertificateDer<'static>>)>,
    rate: Mutex<Rate>,
    pub(crate) settings: ClientTls,
    /// Whether a client may also do without TLS.
    pub(crate) is_optional: bool,
}

impl Tls {
    pub(crate) fn load(tls: &ClientTls, is_optional: bool) -> Result<Self, String> {
        let provider = Arc::new(algorithms::provider(tls)?);
        let versions = algorithms::versions(tls);
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
        let builder = builder.with_protocol_versions(versions).map_err(|why| explain(&why))?;
        let (mut files, mut certificates) = (Vec::new(), Vec::new());
        let (builder, authorities) = match (&tls.ca_file, tls.verifies() || tls.verify_optional) {
            (_, false) if tls.pinned_certs.is_empty() => (builder.with_no_client_auth(), None),
            (_, false) => return Err("pinned_certs needs verify".into()),
            (None, true) => return Err("verify needs a ca_file".into()),
            (Some(file), true) => {
                let authorities = Arc::new(Authorities::load(file).map_err(|why| explain(&why))?);
                files.push((file.clone(), authorities.certificates.clone()));
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(authorities.certificates.clone());
                let verifier = WebPkiClientVerifier::builder_with_provider(
                    roots.into(),
                    Arc::clone(&provider),
                );
                let verifier =
                    if tls.verifies() { verifier } else { verifier.allow_unauthenticated() };
                let chains = verifier
                    .build()
                    .map_err(|why| explain(&format!("{}: {why}", file.display())))?;
                let policy = ListenerPolicy { chains, authorities: Arc::clone(&authorities) };
                let verifier = Verifier::new(policy, &provider);
                (builder.with_client_cert_verifier(Arc::new(verifier)), Some(authorities))
            }
        };
        let more = tls.more_certs.iter().map(|it| (&it.cert_file, &it.key_file));
        for (cert_file, key_file) in [(&tls.cert_file, &tls.key_file)].into_iter().chain(more) {
            let chain = pem::certificates(cert_file).map_err(|why| explain(&why))?;
            let key = pem::key(key_file).map_err(|why| explain(&why))?;
            files.push((cert_file.clone(), chain.clone()));
            let pair = CertifiedKey::from_der(chain, key, &provider).map_err(|why| {
                explain(&format!("{} and {}: {why}", cert_file.display(), key_file.display()))
            })?;
            certificates.push(Arc::new(pair));
        }
        let acceptor =
            Arc::new(builder.with_cert_resolver(Arc::new(Certificates(certificates)))).into();
        let rate = Mutex::new(Rate { since: Instant::now(), count: 0 });
        Ok(Self { acceptor, authorities, files, rate, settings: tls.clone(), is_optional })
    }

    /// The end of the validity of the server's first certificate.
    pub(crate) fn expires(&self) -> Option<Time> {
        let (_, chain) = self.files.iter().rfind(|(path, _)| *path == self.settings.cert_file)?;
        let (_, own) = parse_x509_certificate(chain.first()?).ok()?;
        let seconds = u64::try_from(own.validity().not_after.timestamp()).ok()?;
        Some(Time::ZERO + Duration::from_secs(seconds))
    }

    pub(crate) fn warn_of_expiry(&self, now: Time) {
        self.files.iter().for_each(|(path, certificates)| warn_of_expiry(path, certificates, now));
    }

    /// Counts a handshake, and returns their number in this second.
    fn count(&self) -> usize {
        let mut rate = self.rate.lock().unwrap_or_else(PoisonError::into_inner);
        if rate.since.elapsed() >= Duration::from_secs(1) {
            *rate = Rate { since: Instant::now(), count: 0 };
        }
        rate.count += 1;
        rate.count
    }

    /// Performs a handshake. An error is the cause of the refusal.
    pub(crate) async fn accept(
        self: &Arc<Self>,
        stream: TcpStream,
        deadline: Instant,
    ) -> Result<(TlsStream<TcpStream>, Proof), String> {
        if self.settings.connection_rate_limit.is_some_and(|most| self.count() > most) {
            return Err("connection_rate_limit is exceeded".into());
        }
        let this = Arc::clone(self);
        let handshake = async {
            // A client that is silent takes no turn.
            let _ = stream.peek(&mut [0]).await;
            aside::run(Box::pin(async move { this.shake_hands(stream).await })).await
        };
        let ended = timeout_at(deadline, handshake).await.map_err(|why| why.to_string())?;
        ended.map_err(|why| why.to_string())?
    }

    /// Performs a handshake on the current thread, for a listener that admits anyone.
    pub(crate) async fn accept_anonymous(&self, stream: TcpStream) -> Option<TlsStream<TcpStream>> {
        self.acceptor.accept(stream).await.ok()
    }

    async fn shake_hands(
        &self,
        stream: TcpStream,
    ) -> Result<(TlsStream<TcpStream>, Proof), String> {
        let handshake = async {
            let result = self.acceptor.accept(stream).await;
            result.map_err(|why| explain(&why) + &REFUSED.with(Cell::take))
        };
        let stream = REFUSED.scope(Cell::default(), handshake).await?;
        let (_, session) = stream.get_ref();
        let proof = Proof {
            chain: session.peer_certificates().unwrap_or_default().into(),
            accepted: UnixTime::now(),
            version: session.protocol_version(),
            suite: session.negotiated_cipher_suite().map(|suite| suite.suite()),
        };
        self.check_issuers(&proof).map_err(|why| why + &proof.describe())?;
        if !self.is_pinned(&proof) {
            return Err(format!("the client's key is not in pinned_certs{}", proof.describe()));
        }
        Ok((stream, proof))
    }

    fn check_issuers(&self, Proof { chain, accepted, .. }: &Proof) -> Result<(), String> {
        let authorities =
            self.authorities.as_ref().filter(|_| self.settings.verifies() || !chain.is_empty());
        authorities.map_or(Ok(()), |it| it.check(chain, Purpose::Client, *accepted))
    }

    /// Describes a handshake for a callout service. It verifies the chain again.
    pub(crate) fn session(&self, Proof { chain, accepted, version, suite }: &Proof) -> TlsSession {
        let verify = |authorities: &Arc<Authorities>| {
            authorities.verified_path(chain, Purpose::Client, *accepted).ok()
        };
        let suite = suite.and_then(|suite| suite.as_str()).unwrap_or_default();
        TlsSession {
            version: if *version == Some(ProtocolVersion::TLSv1_2) { "1.2" } else { "1.3" }.into(),
            cipher: suite.replace("TLS13_", "TLS_"),
            verified_chain: self.authorities.as_ref().and_then(verify).unwrap_or_default(),
        }
    }

    fn is_pinned(&self, proof: &Proof) -> bool {
        is_pinned(&self.settings.pinned_certs, proof.chain.first())
    }

    /// The reason to close a connection that has begun with earlier settings, if any. One without TLS has
    /// no proof.
    pub(crate) fn rejects(&self, proof: Option<&Proof>) -> Option<&'static str> {
        if proof.is_none() && self.is_optional {
            return None;
        }
        self.rejects_foreign(proof, false).or_else(|| {
            let has_certificate = proof.is_some_and(|proof| !proof.chain.is_empty());
            (self.settings.verifies() && !has_certificate).then_some(NO_CERTIFICATE)
        })
    }

    /// The reason to close a connection whose handshake, if any, another listener may have performed.
    /// The pins and the revocations always apply. The issuers apply only if it `needs_issuer`.
    pub(crate) fn rejects_foreign(
        &self,
        proof: Option<&Proof>,
        needs_issuer: bool,
    ) -> Option<&'static str> {
        let Some(proof) = proof.filter(|proof| !proof.chain.is_empty()) else {
            let needs_certificate = needs_issuer || !self.settings.pinned_certs.is_empty();
            return needs_certificate.then_some(NO_CERTIFICATE);
        };
        let is_suspect =
            self.authorities.as_ref().is_some_and(|issuers| issuers.may_revoke(&proof.chain));
        if is_suspect || needs_issuer {
            match self.check_issuers(proof) {
                Err(why) if why == REVOKED => return Some("TLS Certificate Revoked"),
                Err(_) if needs_issuer => return Some("TLS Certificate Not Trusted"),
                _ => {}
            }
        }
        (!self.is_pinned(proof)).then_some(NOT_PINNED)
    }
}
