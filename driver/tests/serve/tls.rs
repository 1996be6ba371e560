//! The keys of `tls`, and the users that certificates name.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{
    CertificateParams, DistinguishedName, DnType, DnValue, Issuer, KeyPair, PublicKeyData, SanType,
};
use rustix::process::Signal;
use sha2::{Digest, Sha256};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::crypto::ring::{cipher_suite, kx_group};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::support::{PATIENCE, Run, assert_contains, certify, hex, jetwake, utf8};
use crate::{REFUSED, Raw, Servers};

pub(crate) type Secure = StreamOwned<ClientConnection, TcpStream>;

/// Servers with certificates, and the keys of a `tls` block that name them.
pub(crate) fn certified() -> (Servers, String) {
    let servers = Servers::new();
    certify(&servers.path("certs"), "localhost other").succeeds();
    let files =
        format!("ca_file: {:?}, {}", servers.path("certs/ca.pem"), pair(&servers, "localhost"));
    (servers, files)
}

fn pair(servers: &Servers, name: &str) -> String {
    format!("cert_file: '{0}/{name}.pem', key_file: '{0}/{name}.key'", utf8(&servers.path("certs")))
}

pub(crate) fn dial(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

fn line(stream: &mut impl Read) -> io::Result<String> {
    BufReader::with_capacity(1, stream)
        .lines()
        .next()
        .unwrap_or(Err(io::ErrorKind::UnexpectedEof.into()))
}

/// The TLS settings of a client.
pub(crate) struct Client {
    roots: RootCertStore,
    provider: CryptoProvider,
    name: &'static str,
    own: Option<(CertificateDer<'static>, KeyPair)>,
}

impl Client {
    pub(crate) fn new(servers: &Servers) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(servers.path("certs/ca.pem")).unwrap()).unwrap();
        Self {
            roots,
            provider: jetwake_net::internals::crypto::provider(),
            name: "localhost",
            own: None,
        }
    }

    /// A client whose certificate has these names, as in `O=Acme/CN=app/dns=app.test`.
    pub(crate) fn named(servers: &Servers, names: &str) -> Self {
        let mut own = CertificateParams::default();
        own.distinguished_name = DistinguishedName::new();
        for (kind, value) in names.split('/').map(|it| it.split_once('=').unwrap()) {
            let text = value.try_into().unwrap();
            let mut attribute = |oid| own.distinguished_name.push(DnType::from_oid(oid), value);
            match kind {
                "CN" => attribute(&[2, 5, 4, 3]),
                "T61" | "BMP" => {
                    let value = match kind {
                        "T61" => DnValue::TeletexString(value.try_into().unwrap()),
                        _ => DnValue::BmpString(value.try_into().unwrap()),
                    };
                    own.distinguished_name.push(DnType::CommonName, value);
                }
                "O" => attribute(&[2, 5, 4, 10]),
                "title" => attribute(&[2, 5, 4, 12]),
                "DC" => attribute(&[0, 9, 2342, 19_200_300, 100, 1, 25]),
                "email" => own.subject_alt_names.push(SanType::Rfc822Name(text)),
                "dns" => own.subject_alt_names.push(SanType::DnsName(text)),
                _ => own.subject_alt_names.push(SanType::URI(text)),
            }
        }
        let [ca, ca_key] = ["certs/ca.pem", "certs/ca.key"]
            .map(|it| std::fs::read_to_string(servers.path(it)).unwrap());
        let issuer = Issuer::from_ca_cert_pem(&ca, KeyPair::from_pem(&ca_key).unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        Self {
            own: Some((own.signed_by(&key, &issuer).unwrap().into(), key)),
            ..Self::new(servers)
        }
    }

    pub(crate) fn secure(&self, stream: TcpStream) -> Secure {
        let config = ClientConfig::builder_with_provider(Arc::new(self.provider.clone()));
        let config = config
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(self.roots.clone());
        let config = match &self.own {
            Some((own, key)) => config
                .with_client_auth_cert(
                    vec![own.clone()],
                    PrivateKeyDer::Pkcs8(key.serialize_der().into()),
                )
                .unwrap(),
            None => config.with_no_client_auth(),
        };
        StreamOwned::new(
            ClientConnection::new(config.into(), self.name.try_into().unwrap()).unwrap(),
            stream,
        )
    }

    /// Logs in with these fields, after the `INFO`.
    pub(crate) fn connect(&self, servers: &Servers, fields: &str) -> io::Result<Secure> {
        let mut stream = dial(&servers.address(0));
        line(&mut stream)?;
        let mut stream = self.secure(stream);
        write!(stream, "CONNECT {{{fields}\"verbose\":false}}\r\nPING\r\n")?;
        let answer = line(&mut stream)?;
        if answer == "PONG" { Ok(stream) } else { Err(io::Error::other(answer)) }
    }
}

#[tokio::test]
async fn a_certificate_names_its_user_as_in_nats_server() {
    let (mut servers, files) = certified();
    let cases = [
        ("CN=app", "CN=app"),
        ("CN=app/uri=spiffe:app", "spiffe:app"),
        ("CN=app/uri=spiffe:app/dns=app.test", "app.test"),
        ("dns=app.test/email=no@app.test/email=me@app.test", "me@app.test"),
        ("O=Acme/CN=a", "CN=a,O=Acme"),
        ("CN=a/O=Acme", "O=Acme,CN=a"),
        ("O=Acme, Inc./CN=b", r"o = Acme\, Inc. , cn=\62"),
        ("CN=c/title=x/O=A+B", r"CN=c,O=A\+B"),
        ("CN=d/title=x/DC=org", "CN=d,DC=org"),
        ("T61=teletex", "CN=teletex"),
        ("BMP=wide", "CN=wide"),
    ];
    let users = cases
        .iter()
        .enumerate()
        .map(|(at, (_, user))| format!("{{ user: '{user}', permissions {{ publish: u{at} }} }}\n"));
    let users = users.collect::<String>()
        + "{ user: 'CN=both', password: p }, { user: 'CN=web', connection_types: websocket }";
    let conf = format!(
        "tls {{ {files}, verify_and_map: true }}\nauthorization {{ users: [{users}] }}\nallow_non_tls: true"
    );
    servers.start(0, &conf, &[]).await;
    let claim = r#""user":"CN=app","#;
    for (at, (names, _)) in cases.iter().enumerate() {
        let mut stream = Client::named(&servers, names).connect(&servers, claim).expect(names);
        write!(stream, "PUB u{at} 0\r\n\r\nPING\r\n").unwrap();
        assert_eq!(line(&mut stream).unwrap(), "PONG", "{names}");
    }
    for names in ["CN=App", "CN=app/O=Other", "CN=a,O=Acme", "CN=app.test", "CN=both", "CN=web"] {
        assert_contains(
            Client::named(&servers, names).connect(&servers, claim).expect_err(names),
            REFUSED,
        );
    }
    servers.logs(0, "CN=App").await;
    Client::named(&servers, "CN=both").connect(&servers, r#""pass":"p","#).unwrap();
    Client::new(&servers).connect(&servers, claim).unwrap_err();
    assert_eq!(Raw::connect(&servers.address(0), claim, "PING|").await.line().await, REFUSED);
}

#[tokio::test]
async fn a_certificate_alone_makes_no_operator_and_no_mapped_user() {
    let (mut servers, files) = certified();
    servers.start(0, &format!("tls {{ {files}, verify: true }}"), &[]).await;
    let fields = r#""headers":true,"no_responders":true,"#;
    let mut stream = Client::named(&servers, "CN=app").connect(&servers, fields).unwrap();
    for subject in
        ["$SYS.REQ.SERVER.PING.RELOAD", "$SYS.REQ.SERVER.PING.KICK", "$JS.API.SERVER.REMOVE"]
    {
        write!(stream, "SUB r 1\r\nPUB {subject} r 0\r\n\r\n").unwrap();
        let response = [(); 5].map(|()| line(&mut stream).unwrap());
        assert_eq!(response[1], "NATS/1.0 503", "{subject}");
    }
    servers.stop(0);
    let conf = format!(
        "tls {{ {files}, verify_and_map: true }}\naccounts {{ SYS {{}} }}\nsystem_account: SYS"
    );
    servers.start(0, &conf, &[]).await;
    assert_contains(Client::named(&servers, "CN=app").connect(&servers, "").unwrap_err(), REFUSED);
}

#[tokio::test]
async fn a_certificate_in_the_ca_file_needs_no_issuer() {
    let (mut servers, _) = certified();
    let [listed, sibling] = ["CN=a", "CN=b"].map(|names| Client::named(&servers, names));
    let text = BASE64_STANDARD.encode(&listed.own.as_ref().unwrap().0);
    let (file, pair) = (servers.path("listed.pem"), pair(&servers, "localhost"));
    let pem = format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
    std::fs::write(&file, pem).unwrap();
    servers.start(0, &format!("tls {{ ca_file: {file:?}, {pair}, verify: true }}"), &[]).await;
    listed.connect(&servers, "").unwrap();
    sibling.connect(&servers, "").unwrap_err();
}

#[tokio::test]
async fn versions_suites_and_curves_restrict_the_handshake() {
    let (mut servers, files) = certified();
    let offers = [
        (cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, kx_group::SECP256R1),
        (cipher_suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, kx_group::SECP256R1),
        (cipher_suite::TLS13_AES_128_GCM_SHA256, kx_group::X25519),
    ];
    for (keys, expected) in [
        ("", [true; 3]),
        ("min_version: '1.3'", [false, false, true]),
        ("cipher_suites: [TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305]", [false, true, true]),
        ("cipher_suites: [TLS_RSA_WITH_AES_128_CBC_SHA]", [false, false, true]),
        ("curve_preferences: [CurveP521, CurveP256]", [true, true, false]),
    ] {
        servers.start(0, &format!("tls {{ {files}\n{keys} }}"), &[]).await;
        let admitted = offers.map(|(suite, curve)| {
            let mut client = Client::new(&servers);
            (client.provider.cipher_suites, client.provider.kx_groups) = (vec![suite], vec![curve]);
            client.connect(&servers, "").is_ok()
        });
        assert_eq!(admitted, expected, "{keys}");
        servers.stop(0);
    }
}

#[tokio::test]
async fn clients_start_tls_first_later_or_never_as_the_keys_allow() {
    let (mut servers, files) = certified();
    let (client, address) = (Client::new(&servers), servers.address(0));
    for (first, is_optional) in [("auto", false), ("auto", true), ("false", true)] {
        servers
            .start(
                0,
                &format!(
                    "tls {{ {files}, handshake_first: {first} }}\nallow_non_tls: {is_optional}"
                ),
                &[],
            )
            .await;
        client.connect(&servers, "").unwrap();
        let mut plain = dial(&address);
        let info = line(&mut plain).unwrap();
        assert_eq!(
            ["tls_available", "tls_required"].map(|it| info.contains(it)),
            [is_optional, !is_optional]
        );
        plain.write_all(b"PING\r\n").unwrap();
        assert_eq!(line(&mut plain).is_ok_and(|it| it == "PONG"), is_optional);
        servers.stop(0);
    }
    servers.start(0, &format!("tls {{ {files}, handshake_first: '1h' }}"), &[]).await;
    assert_contains(line(&mut client.secure(dial(&address))).unwrap(), "INFO ");
    servers.start(1, "tls {}\nallow_non_tls: true", &[]).await;
    assert_contains(line(&mut dial(&servers.address(1))).unwrap(), "tls_available");
}

#[tokio::test]
async fn only_pinned_keys_connect_or_stay_after_a_reload() {
    let (mut servers, files) = certified();
    let clients =
        [Client::named(&servers, "CN=a"), Client::named(&servers, "CN=a"), Client::new(&servers)];
    servers.start(0, &format!("tls {{ {files}, verify: optional }}"), &[]).await;
    let [mut kept, mut other, mut unnamed] =
        clients.each_ref().map(|it| it.connect(&servers, "").unwrap());
    let stranger =
        Client { own: Client::named(&certified().0, "CN=a").own, ..Client::new(&servers) };
    stranger.connect(&servers, "").unwrap_err();

    let pin = hex(&Sha256::digest(clients[0].own.as_ref().unwrap().1.subject_public_key_info()));
    servers.configure(0, &format!("tls {{ {files}, verify: optional, pinned_certs: ['{pin}'] }}"));
    servers.process(0).signal(Signal::HUP);
    for stream in [&mut other, &mut unnamed] {
        assert_eq!(line(stream).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
    kept.write_all(b"PING\r\n").unwrap();
    assert_eq!(line(&mut kept).unwrap(), "PONG");
    assert_eq!(clients.map(|it| it.connect(&servers, "").is_ok()), [true, false, false]);
}

#[tokio::test]
async fn a_client_gets_the_certificate_with_its_name_at_a_limited_rate() {
    let (mut servers, _) = certified();
    let [first, second] = ["localhost", "other"].map(|name| pair(&servers, name));
    servers
        .start(
            0,
            &format!("tls {{ certs: [{{{first}}}, {{{second}}}], connection_rate_limit: 2 }}"),
            &[],
        )
        .await;
    for name in ["localhost", "other"] {
        Client { name, ..Client::new(&servers) }.connect(&servers, "").expect(name);
    }
    assert!((0..100).any(|_| Client::new(&servers).connect(&servers, "").is_err()));
    servers.logs(0, "connection_rate_limit is exceeded").await;
}

#[tokio::test]
async fn the_monitor_serves_https_without_asking_for_a_certificate() {
    let (mut servers, files) = certified();
    let (https, conf) = (servers.address(3), servers.file(0, "conf"));
    let text =
        format!("listen: {}\nhttps: {https}\ntls {{ {files}, verify: true }}", servers.address(0));
    std::fs::write(&conf, text).unwrap();
    servers.launch(
        0,
        &mut jetwake(&["serve", "--until-stdin-closes", "--in-memory", "-c", utf8(&conf)]),
    );
    servers.logs(0, "Server is ready").await;
    let mut stream = Client::new(&servers).secure(dial(&https));
    write!(stream, "GET /healthz HTTP/1.1\r\n\r\n").unwrap();
    assert_eq!(line(&mut stream).unwrap(), "HTTP/1.1 200 OK");
}

#[test]
fn a_guard_that_would_not_hold_is_refused() {
    let (servers, files) = certified();
    for (text, expected) in [
        ("tls { FILES, min_version: '1.1' }", ":1: tls.min_version: expected"),
        ("tls { FILES, cipher_suites: [] }", "found an empty list"),
        ("tls { FILES, cipher_suites: [AES] }", ":1: tls: cipher_suites: found the unknown"),
        ("tls { FILES, curve_preferences: [CurveP521] }", "expected X25519"),
        ("tls { FILES, pinned_certs: [ab] }", "64 hexadecimal digits"),
        ("tls { FILES, pinned_certs: [PIN] }", "pinned_certs needs verify"),
        ("tls { FILES, ocsp_peer { verify: true } }", "tls.ocsp_peer: `jetwake serve` cannot"),
        ("tls { FILES, verify: true }, allow_non_tls: true, host: 0.0.0.0", "need no credentials"),
        ("tls { FILES, verify: optional }, host: 0.0.0.0", "need no credentials"),
        ("tls {}", "expected a cert_file"),
        ("cluster { tls { FILES, pinned_certs: [PIN] } }", "pinned_certs: routes cannot"),
        ("https_port: 8443", "https: needs a tls block"),
        ("tls { FILES }, https_port: 8443, http_port: 8222", "cannot be used with http"),
        ("authorization { users: [{ user: a, proxy_required: true }] }", "cannot enforce"),
        ("authorization { users: [{ user: a, clients: [TCP] }] }", "such as STANDARD"),
        ("websocket { port: -1 }", "or no_tls"),
        ("tls { FILES, verify: true }, websocket { PLAIN, host: 0.0.0.0 }", ":1: websocket: host:"),
        ("websocket { PLAIN, allowed_origins: [example.com] }", "expected a URL"),
        ("websocket { PLAIN, jwt_cookie: a }", "websocket: jwt_cookie: expected an operator"),
        ("websocket { PLAIN, no_auth_user: a }", "websocket: no_auth_user: there is no"),
        ("websocket { PLAIN, headers { Upgrade: a } }", "is reserved"),
        (r#"websocket { PLAIN, headers { A: "a\r\nB: b" } }"#, "not a valid header"),
        ("websocket { PLAIN, authorization { token: '' } }", "an empty token"),
        (
            "websocket { PLAIN, authorization { token: t } }, authorization { users: [{user: a}] }",
            "has a list of users",
        ),
    ] {
        let text = text.replace("PLAIN", "port: -1, no_tls: true").replace("PIN", &"ab".repeat(32));
        std::fs::write(servers.file(0, "conf"), text.replace("FILES", &files)).unwrap();
        let ended = jetwake(&["serve", "-t", "-c", utf8(&servers.file(0, "conf"))]).run();
        assert_contains(ended.result().expect_err(&text), expected);
    }
}
