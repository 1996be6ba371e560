//! TLS for clients: the server's certificate, and the check of theirs.

use std::cell::Cell;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jetwake::Time;
use jetwake_net::transport::authorities::{
    Authorities, Purpose, REVOKED, describe, warn_of_expiry,
};
use jetwake_net::transport::pem;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    DigitallySignedStruct, DistinguishedName, Error, RootCertStore, ServerConfig, SignatureScheme,
    crypto,
};
use tokio_rustls::server::TlsStream;

use crate::config::ClientTls;
use crate::error::ServeError;

const KEYS: &str = "keys must be RSA with 2,048 bits or more, P-256, P-384 or Ed25519, and ECDSA must not use SHA-512";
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
    ("peer is incompatible", "the client must support TLS 1.3"),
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

/// A verifier that notes whose certificate it refuses.
#[derive(Debug)]
struct Naming(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for Naming {
    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.verify_client_cert(own, intermediates, now).inspect_err(|_| {
            _ = REFUSED.try_with(|it| it.set(presented([own].into_iter().chain(intermediates))));
        })
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

fn presented<'a>(chain: impl Iterator<Item = &'a CertificateDer<'a>>) -> String {
    format!(" (presented: {})", describe(&chain.collect::<Vec<_>>()))
}

/// A client's certificates, and the time at which they were accepted.
pub(crate) struct Proof(Vec<CertificateDer<'static>>, UnixTime);

pub(crate) struct Tls {
    acceptor: TlsAcceptor,
    /// The issuers of the clients' certificates, if they need any.
    authorities: Option<Authorities>,
    /// The files of the server's certificate and of those issuers, as they were loaded.
    files: Vec<(PathBuf, Vec<CertificateDer<'static>>)>,
    /// Whether the handshake precedes `INFO`.
    pub(crate) is_first: bool,
    pub(crate) timeout: Duration,
}

impl Tls {
    pub(crate) fn load(tls: &ClientTls) -> Result<Self, ServeError> {
        let invalid = |why: &dyn std::fmt::Display| ServeError::setting("tls", explain(why));
        let provider = Arc::new(crypto::ring::default_provider());
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
        let builder = builder.with_safe_default_protocol_versions().map_err(|why| invalid(&why))?;
        let (builder, authorities) = match (&tls.ca_file, tls.verify) {
            (_, false) => (builder.with_no_client_auth(), None),
            (None, true) => return Err(invalid(&"verify needs a ca_file")),
            (Some(file), true) => {
                let authorities = Authorities::load(file).map_err(|why| invalid(&why))?;
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(authorities.certificates.clone());
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build();
                let verifier =
                    verifier.map_err(|why| invalid(&format!("{}: {why}", file.display())))?;
                (builder.with_client_cert_verifier(Arc::new(Naming(verifier))), Some(authorities))
            }
        };
        let chain = pem::certificates(&tls.cert_file).map_err(|why| invalid(&why))?;
        let key = pem::key(&tls.key_file).map_err(|why| invalid(&why))?;
        let mut files = vec![(tls.cert_file.clone(), chain.clone())];
        files.extend(
            tls.ca_file.clone().zip(authorities.as_ref().map(|it| it.certificates.clone())),
        );
        let config = builder.with_single_cert(chain, key).map_err(|why| {
            invalid(&format!("{} and {}: {why}", tls.cert_file.display(), tls.key_file.display()))
        })?;
        let acceptor = Arc::new(config).into();
        Ok(Self {
            acceptor,
            authorities,
            files,
            is_first: tls.handshake_first,
            timeout: tls.timeout,
        })
    }

    pub(crate) fn warn_of_expiry(&self, now: Time) {
        self.files.iter().for_each(|(path, certificates)| warn_of_expiry(path, certificates, now));
    }

    /// Performs a handshake. An error is the cause of the refusal.
    pub(crate) async fn accept(
        &self,
        stream: TcpStream,
    ) -> Result<(TlsStream<TcpStream>, Option<Proof>), String> {
        let handshake = async {
            self.acceptor
                .accept(stream)
                .await
                .map_err(|why| explain(&why) + &REFUSED.with(Cell::take))
        };
        let stream = REFUSED.scope(Cell::default(), handshake).await?;
        let Some(authorities) = &self.authorities else { return Ok((stream, None)) };
        let proof = Proof(
            stream.get_ref().1.peer_certificates().unwrap_or_default().into(),
            UnixTime::now(),
        );
        authorities
            .check(&proof.0, Purpose::Client, proof.1)
            .map_err(|why| why + &presented(proof.0.iter()))?;
        Ok((stream, Some(proof)))
    }

    pub(crate) fn revokes(&self, Proof(chain, time): &Proof) -> bool {
        let check = |it: &Authorities| it.check(chain, Purpose::Client, *time);
        self.authorities.as_ref().is_some_and(|it| check(it).is_err_and(|why| why == REVOKED))
    }
}
